"""Tests adopting Iceberg tables from other programs: type mapping, writability and release."""

from __future__ import annotations

import datetime
import itertools
import uuid

import foreign
import lake
import pyarrow as pa
import pytest
from probe import fails
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.sorting import SortField, SortOrder
from pyiceberg.transforms import BucketTransform, DayTransform, IdentityTransform, VoidTransform
from pyiceberg.types import (
    BinaryType,
    BooleanType,
    DateType,
    DecimalType,
    DoubleType,
    FixedType,
    FloatType,
    IntegerType,
    ListType,
    LongType,
    MapType,
    NestedField,
    StringType,
    StructType,
    TimestampType,
    TimestamptzType,
    TimeType,
    UUIDType,
)  # fmt: skip

pytestmark = pytest.mark.coldfront
_names = itertools.count(1)

PLAIN = Schema(NestedField(1, "id", LongType(), required=True), NestedField(2, "k", IntegerType()), NestedField(3, "s", StringType()))


def rows(start: int, count: int = 5) -> pa.Table:
    ids = range(start, start + count)
    fields = [pa.field("id", pa.int64(), nullable=False), pa.field("k", pa.int32()), pa.field("s", pa.string())]
    return pa.table([pa.array(ids, pa.int64()), pa.array([i % 3 for i in ids], pa.int32()), [f"s{i}" for i in ids]], schema=pa.schema(fields))


@pytest.fixture
def made(db, env):
    """Makes a table of the lake; it goes afterwards, and so does its relation."""
    catalog, tables = lake.catalog(env), []
    db.execute("SET client_min_messages = warning")

    def make(schema: Schema = PLAIN, *content: pa.Table, namespace: tuple[str, ...] = ("elsewhere",), **options):
        for level in range(len(namespace)):
            catalog.create_namespace_if_not_exists(namespace[: level + 1])
        name = f"a{next(_names)}"
        options = {"properties": {"format-version": "2"}, **options}
        tables.append(catalog.create_table((*namespace, name), schema, **options))
        for part in content:
            tables[-1].append(part)
        return name, tables[-1]

    yield make
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    for (name,) in db.execute("SELECT table_name FROM coldfront.tiered_views WHERE schema_name = %s", [schema]).fetchall():
        db.execute("SELECT coldfront.release_iceberg_table(%s, %s)", [schema, name])
    for table in tables:
        catalog.drop_table(table.name())


def adopt(db, name: str, more: str = "") -> None:
    db.execute(f"SELECT coldfront.adopt_iceberg_table(current_schema()::text, %s, 'elsewhere'{more})", [name])


def by_pyiceberg(table) -> list[tuple]:
    table.refresh()
    return sorted(tuple(row.values()) for row in table.scan().to_arrow().to_pylist())


def test_a_table_is_read_written_and_released(db, made):
    name, table = made(PLAIN, rows(0), rows(5))
    adopt(db, name)
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == by_pyiceberg(table)
    error = fails(db, f"INSERT INTO {name} VALUES (10)", "25006")
    assert name in error.diag.message_primary and "p_writable => true" in error.diag.message_hint
    for statement in (
        f"UPDATE {name} SET k = 1", f"DELETE FROM {name}", f"TRUNCATE {name}", f"ALTER TABLE {name} ADD COLUMN x int", f"ALTER TABLE {name} RENAME s TO t",
        f"SELECT coldfront.drop_iceberg_table(current_schema()::text, '{name}', true)",
        f"SELECT coldfront.set_write_path(current_schema()::text, '{name}', 'wal')",
    ):  # fmt: skip
        fails(db, statement, "25006")
    fails(db, f"SELECT coldfront.adopt_iceberg_table('public', '{name}', 'elsewhere')", "42710")

    db.execute("SELECT coldfront.release_iceberg_table(current_schema()::text, %s)", [name])
    assert db.execute("SELECT to_regclass(%s)", [name]).fetchone() == (None,)
    adopt(db, name, ", true")
    db.execute(f"INSERT INTO {name} VALUES (100, 7, 'new'), (101, NULL, NULL)")
    db.execute(f"UPDATE {name} SET s = upper(s) WHERE id BETWEEN 3 AND 6; DELETE FROM {name} WHERE k = 0")
    fails(db, f"INSERT INTO {name} VALUES (NULL)", "23502")
    found = db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall()
    assert len(found) == 8 and found == by_pyiceberg(table)


def test_a_table_that_another_database_archives_to(db, made):
    name, table = made(PLAIN, rows(0), properties={"format-version": "2", "coldfront.owner": "another"})
    error = fails(db, f"SELECT coldfront.adopt_iceberg_table(current_schema()::text, '{name}', 'elsewhere', true)", "55000")
    assert name in error.diag.message_primary and "without p_writable" in error.diag.message_hint
    adopt(db, name)
    db.execute("SELECT coldfront.release_iceberg_table(current_schema()::text, %s)", [name])
    table.refresh()
    assert table.properties["coldfront.owner"] == "another"


def test_a_partitioned_table_can_be_adopted(db, made):
    schema = Schema(*PLAIN.fields, NestedField(4, "at", TimestampType()))
    spec = PartitionSpec(
        PartitionField(4, 1000, DayTransform(), "at_day"),
        PartitionField(2, 1001, IdentityTransform(), "k"),
        PartitionField(1, 1002, BucketTransform(4), "id_bucket"),
    )

    def content(start: int) -> pa.Table:
        days = [datetime.datetime(2025, 12, 30) + datetime.timedelta(hours=11 * i) for i in range(20)]
        return rows(start, 20).append_column("at", pa.array(days, pa.timestamp("us")))

    name, table = made(schema, content(0), partition_spec=spec)
    adopt(db, name, ", true")
    db.execute(f"INSERT INTO {name} SELECT id + 100, k, s, at + interval '5 days' FROM {name}")
    db.execute(f"UPDATE {name} SET k = 5, at = '1969-12-31 23:59' WHERE id % 7 = 0; DELETE FROM {name} WHERE at BETWEEN '2026-01-01' AND '2026-01-02'")
    found = db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall()
    assert len(found) > 30 and found == by_pyiceberg(table)
    assert (
        table.scan(row_filter="k == 5 and at < '1970-01-01T00:00:00'").to_arrow().num_rows
        == db.execute(f"SELECT count(*) FROM {name} WHERE k = 5 AND at < '1970-01-01'").fetchone()[0]
        > 0
    )


def test_a_table_that_evolved_with_equality_deletes(db, made):
    name, table = made(PLAIN, rows(0), rows(5))
    foreign.delete_equal(table, pa.table({"id": pa.array([3, 8], pa.int64())}), {"id": 1})
    with table.update_schema(allow_incompatible_changes=True) as update:
        update.update_column("k", LongType())
        update.rename_column("s", "label")
    with table.update_schema() as update:
        update.add_column("s", IntegerType())
    adopt(db, name, ", true")
    expected = [(i, i % 3, f"s{i}", None) for i in range(10) if i not in (3, 8)]
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == expected
    assert db.execute(f"SELECT id FROM {name} WHERE k = 2 AND label > 's3' ORDER BY id").fetchall() == [(5,)]
    db.execute(f"UPDATE {name} SET k = 5000000000, s = 1 WHERE id = 4; ALTER TABLE {name} ADD COLUMN more text DEFAULT 'x'")
    assert db.execute(f"SELECT * FROM {name} WHERE id = 4").fetchall() == [(4, 5000000000, "s4", 1, "x")]


def test_iceberg_types_map_to_postgresql_types(db, made):
    kinds = {
        "b": (BooleanType(), "boolean"), "i": (IntegerType(), "integer"), "l": (LongType(), "bigint"), "f": (FloatType(), "real"),
        "d": (DoubleType(), "double precision"), "n": (DecimalType(12, 3), "numeric(12,3)"), "day": (DateType(), "date"),
        "t": (TimeType(), "time without time zone"),
        "ts": (TimestampType(), "timestamp without time zone"), "tz": (TimestamptzType(), "timestamp with time zone"), "s": (StringType(), "text"),
        "u": (UUIDType(), "uuid"), "x": (BinaryType(), "bytea"), "fx": (FixedType(4), "bytea"),
        "v": (ListType(100, FloatType(), element_required=False), "real[]"),
    }  # fmt: skip
    name, _ = made(Schema(*[NestedField(at, column, kind) for at, (column, (kind, _)) in enumerate(kinds.items(), 1)]))
    adopt(db, name)
    types = "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0"
    assert dict(db.execute(types, [name]).fetchall()) == {column: kind for column, (_, kind) in kinds.items()}
    db.execute("SELECT coldfront.release_iceberg_table(current_schema()::text, %s)", [name])
    for wrong, state in ('{"n": "bigint"}', "42846"), ('{"none": "text"}', "42703"), ('{"s": "regclass"}', "0A000"):
        fails(db, f"SELECT coldfront.adopt_iceberg_table(current_schema()::text, '{name}', 'elsewhere', p_types => '{wrong}')", state)
    name, _ = made(Schema(NestedField(1, "s", StringType()), NestedField(2, "i", IntegerType())))
    adopt(db, name, """, true, '{"s": "jsonb", "i": "smallint"}'""")
    db.execute(f"""INSERT INTO {name} (s, i) VALUES ('{{"a": [1]}}', 5)""")
    assert db.execute(f"SELECT s -> 'a', pg_typeof(i)::text FROM {name}").fetchone() == ([1], "smallint")


def test_lists_structs_and_maps_read_as_jsonb(db, made):
    inner = StructType(NestedField(4, "a", LongType()), NestedField(5, "b", ListType(6, StringType(), element_required=False)))
    schema = Schema(
        NestedField(1, "id", LongType()), NestedField(2, "tags", ListType(3, StringType(), element_required=False)), NestedField(7, "inner", inner),
        NestedField(8, "sizes", MapType(9, StringType(), 10, LongType(), value_required=False)),
    )  # fmt: skip
    content = [
        {"id": 1, "tags": ["a", None, "it's"], "inner": {"a": 5, "b": ["x"]}, "sizes": [("s", 1), ("l", None)]},
        {"id": 2, "tags": [], "inner": {"a": None, "b": None}, "sizes": []}, {"id": 3, "tags": None, "inner": None, "sizes": None},
    ]  # fmt: skip
    name, table = made(schema)
    table.append(pa.Table.from_pylist(content, schema=table.schema().as_arrow()))
    adopt(db, name)
    expected = [
        (1, ["a", None, "it's"], {"a": 5, "b": ["x"]}, {"s": 1, "l": None}), (2, [], {"a": None, "b": None}, {}), (3, None, None, None),
    ]  # fmt: skip
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == expected
    for condition, found in {
        "tags @> '[\"a\"]'": 1, "tags IS NULL": 3, "(t.inner ->> 'a')::int = 5": 1, "sizes = '{}'": 2, "jsonb_array_length(tags) = 0": 2,
    }.items():  # fmt: skip
        assert db.execute(f"SELECT id FROM {name} AS t WHERE {condition}").fetchall() == [(found,)], condition
    assert db.execute(f"SELECT count(tags), max(id) FROM {name}").fetchone() == (2, 3)
    assert db.execute(f"SELECT tags, count(*) FROM {name} GROUP BY tags ORDER BY 2, 1").fetchall() == [([], 1), (["a", None, "it's"], 1), (None, 1)]
    assert db.execute(f"SELECT a.id FROM {name} AS a JOIN {name} AS b USING (id, tags) ORDER BY 1").fetchall() == [(1,), (2,)]
    db.execute("SELECT coldfront.release_iceberg_table(current_schema()::text, %s)", [name])
    error = fails(db, f"SELECT coldfront.adopt_iceberg_table(current_schema()::text, '{name}', 'elsewhere', true)", "0A000")
    assert "tags, inner, sizes" in error.diag.message_primary
    fails(db, f"""SELECT coldfront.adopt_iceberg_table(current_schema()::text, '{name}', 'elsewhere', p_types => '{{"tags": "text"}}')""", "42846")


def test_format_version_1_is_only_read(db, made):
    name, table = made(PLAIN, rows(0), properties={"format-version": "1"})
    error = fails(db, f"SELECT coldfront.adopt_iceberg_table(current_schema()::text, '{name}', 'elsewhere', true)", "0A000")
    assert name in error.diag.message_primary
    adopt(db, name)
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == by_pyiceberg(table)


def test_a_sorted_table_is_writable(db, made):
    name, table = made(PLAIN, rows(0), sort_order=SortOrder(SortField(1, IdentityTransform())))
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema()::text, %s, 'elsewhere', true)", [name])
    db.execute(f"INSERT INTO {name} VALUES (99, 9, 'b'), (98, 9, 'a')")
    assert table.refresh().scan("id > 90").to_arrow()["id"].to_pylist() == [98, 99]


@pytest.mark.slow
def test_buckets_of_a_uuid(db, made):
    """DuckDB looks for a uuid in another bucket than Iceberg puts it into."""
    keys = [uuid.uuid5(uuid.NAMESPACE_OID, str(n)) for n in range(30)]
    content = pa.table([pa.array(range(30), pa.int64()), pa.array([key.bytes for key in keys], pa.uuid())], names=["id", "u"])
    spec = PartitionSpec(PartitionField(2, 1000, BucketTransform(16), "u_bucket"))
    name, _ = made(Schema(NestedField(1, "id", LongType()), NestedField(2, "u", UUIDType())), content, partition_spec=spec)
    adopt(db, name)
    for n, key in enumerate(keys):
        assert db.execute(f"SELECT id FROM {name} WHERE u = %s", [key]).fetchall() == [(n,)]
        assert db.execute(f"SELECT count(*), max(id) FROM {name} WHERE u = %s OR id = -1", [key]).fetchone() == (1, n)
    plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) SELECT id FROM {name} WHERE u = '{keys[0]}'").fetchone()[0][0]["Plan"]
    assert plan["Engine Files"] <= 2 < plan["Engine Files Pruned"]
    for source in (
        "iceberg_scan('{}') r WHERE r['u'] = '{}'",
        "duckdb.query($$FROM {} WHERE u = '{}'$$)",
        "coldfront.typed_scan('{}') AS r(u uuid) WHERE u = '{}'",
    ):
        assert [db.execute("SELECT 1 FROM " + source.format(f"ice.elsewhere.{name}", key)).rowcount for key in keys[:3]] == [1, 1, 1], source


def test_a_hidden_partition_field_does_not_hide_nulls_of_another_column(db, made):
    content = pa.table([pa.array([1, None], pa.int64()), pa.array([uuid.uuid4().bytes for _ in range(2)], pa.uuid())], names=["id", "u"])
    spec = PartitionSpec(PartitionField(2, 1000, BucketTransform(16), "u_bucket"))
    name, _ = made(Schema(NestedField(1, "id", LongType()), NestedField(2, "u", UUIDType())), content, partition_spec=spec)
    for condition in "id IS NULL", "id IS NOT NULL", "id = 1", "id IS NULL AND u IS NOT NULL":
        assert db.execute(f"SELECT FROM duckdb.query('FROM ice.elsewhere.{name} WHERE {condition}')").rowcount == 1, condition


def test_raw_sql_creates_a_table_with_buckets_of_a_uuid(db, made):
    other, table = made(Schema(NestedField(1, "id", LongType())))
    db.execute(f"SELECT coldfront.raw_query('CREATE TABLE ice.elsewhere.{other}_raw (id int, u uuid) PARTITIONED BY (bucket(4, u))')")
    created = table.catalog.load_table(f"elsewhere.{other}_raw")
    assert [(field.source_id, field.transform) for field in created.spec().fields] == [(2, BucketTransform(4))]
    assert not [key for key in created.properties if "bucket" in key]
    table.catalog.drop_table(f"elsewhere.{other}_raw")


@pytest.mark.parametrize("way", ["view", "insert", "delete"])
def test_raw_sql_misses_no_row_in_the_buckets_of_a_uuid(db, made, way):
    keys = [uuid.uuid5(uuid.NAMESPACE_OID, str(n)) for n in range(4)]
    content = pa.table([pa.array(range(4), pa.int64()), pa.array([key.bytes for key in keys], pa.uuid())], names=["id", "u"])
    spec = PartitionSpec(PartitionField(2, 1000, BucketTransform(16), "u_bucket"))
    name, table = made(Schema(NestedField(1, "id", LongType()), NestedField(2, "u", UUIDType())), content, partition_spec=spec)
    source = f"ice.elsewhere.{name}"

    def raw(statement: str) -> str:
        return f"SELECT coldfront.raw_query($${statement}$$)"

    if way == "view":
        db.execute(raw(f"CREATE TEMP VIEW v AS FROM {source}"))
        assert [db.execute(f"SELECT FROM duckdb.query($$FROM v WHERE u = '{key}'$$)").rowcount for key in keys] == [1] * 4
    elif way == "insert":
        copy, copied = made(Schema(NestedField(1, "id", LongType())))
        for key in keys:
            db.execute(raw(f"INSERT INTO ice.elsewhere.{copy} SELECT a FROM {source} AS s (a, b) WHERE b = '{key}'"))
        assert by_pyiceberg(copied) == [(0,), (1,), (2,), (3,)]
    else:
        for start in f"DELETE FROM {source} WHERE U", f"UPDATE {source} SET id = 9 WHERE u":
            for key in keys:
                fails(db, raw(f"{start} = '{key}'"), "0A000")
        db.execute(raw(f"DELETE FROM {source} WHERE id = 1"))
        assert [row[0] for row in by_pyiceberg(table)] == [0, 2, 3]
        assert not [key for key in table.properties if "bucket" in key]


@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_fixed_value_of_the_wrong_length_is_refused(db, made, path):
    name, table = made(Schema(NestedField(1, "Code", FixedType(2))))
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema()::text, %s, 'elsewhere', true)", [name])
    db.execute("SELECT coldfront.set_write_path(current_schema()::text, %s, %s)", [name, path])
    db.execute(f"INSERT INTO {name} VALUES ('ab'), (NULL)")
    fails(db, f"INSERT INTO {name} VALUES ('abc')", "23514")
    fails(db, f"""UPDATE {name} SET "Code" = 'a'""", "23514")
    db.execute("SELECT coldfront.set_write_path(current_schema()::text, %s, 'lake')", [name])
    assert set(table.refresh().scan().to_arrow()["Code"].to_pylist()) == {b"ab", None}


@pytest.mark.parametrize(("column", "transform", "value"), [
    (DecimalType(12, 3), IdentityTransform(), "1.500"), (UUIDType(), BucketTransform(16), str(uuid.NAMESPACE_OID)),
    (FixedType(4), None, "abcd"), (LongType(), VoidTransform(), "7"),
])  # fmt: skip
def test_unusual_columns_and_partitions_are_writable(db, made, column, transform, value):
    options = {"partition_spec": PartitionSpec(PartitionField(2, 1000, transform, "part"))} if transform else {}
    name, table = made(Schema(NestedField(1, "id", LongType()), NestedField(2, "odd", column)), **options)
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema()::text, %s, 'elsewhere', true)", [name])
    db.execute(f"INSERT INTO {name} VALUES (1, '{value}'), (2, '{value}'); UPDATE {name} SET id = 3 WHERE id = 2")
    assert db.execute(f"SELECT id FROM {name} WHERE odd = '{value}' ORDER BY id").fetchall() == [(1,), (3,)]
    assert sorted(table.refresh().scan(selected_fields=("id",)).to_arrow()["id"].to_pylist()) == [1, 3]


def test_a_nested_namespace(db, made):
    name, table = made(PLAIN, rows(0), namespace=("elsewhere", "eu"))
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema()::text, %s, 'elsewhere.eu', true)", [name])
    db.execute(f"INSERT INTO {name} VALUES (9, 9, 'nine'); UPDATE {name} SET k = 8 WHERE id = 1")
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == by_pyiceberg(table)


def test_conditions_find_padded_values_of_other_programs(db, made):
    schema = Schema(NestedField(1, "id", LongType()), NestedField(2, "c", StringType()))
    rows = pa.table([pa.array([1, 2, 3], pa.int64()), pa.array(["ab", "ab   ", "b"])], schema=pa.schema([("id", pa.int64()), ("c", pa.string())]))
    name, _ = made(schema, rows)
    adopt(db, name, """, p_types => '{"c": "char(5)"}'""")
    for condition in ("c = 'ab'", "c IN ('ab', 'x')", "c = 'ab' AND id + 0 > 0"):
        assert db.execute(f"SELECT id FROM {name} WHERE {condition} ORDER BY id").fetchall() == [(1,), (2,)]
    assert db.execute(f"SELECT c, count(*) FROM {name} GROUP BY c ORDER BY c").fetchall() == [("ab   ", 2), ("b    ", 1)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("window", ["0", "7d"])
def test_drop_table_keeps_the_files_of_an_adopted_table(db, made, window):
    name, table = made(PLAIN, rows(1))
    adopt(db, name, ", p_writable => true")
    db.execute(f"SET coldfront.recovery_window = '{window}'; DROP TABLE {name}")
    assert db.execute("SELECT purge_after FROM coldfront.dropped_tables WHERE table_name = %s", [name]).fetchall() == [(None,)]
    db.execute("SELECT coldfront.undrop_table(current_schema(), %s)", [name])
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == by_pyiceberg(table) != []
