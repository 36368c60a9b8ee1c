"""Tests that a published table follows the definition of its original, and that no object keeps what was dropped or omitted."""

from __future__ import annotations

import itertools
import json
import os
import uuid
from pathlib import Path

import pyarrow.parquet as parquet
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from published import index_of, load, location_of, new_reader, publish
from published_types import as_read, assert_rows, new_database
from warehouse import findings, metadata_file

pytestmark = pytest.mark.coldfront
HOURLY = "every => '1 hour'"
KINDS = "heap", "tiered", "iceberg"
SECRET = "hunter2"
OMIT = """types => '{"t.secret": "omit"}'"""


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"published-definitions-{os.getpid()}", **{"coldfront.auto_maintenance": "off"}) as made:
        yield made


@pytest.fixture
def place(site):
    with new_database(site) as made:
        yield made


def create(db, kind, columns, values):
    """Half of the rows of a tiered table are cold."""
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, ts date NOT NULL, {columns}) {'USING iceberg' * (kind == 'iceberg')}")
    db.execute(f"INSERT INTO t SELECT i, '2020-01-01', {values} FROM generate_series(1, 20) AS i")
    if kind == "tiered":
        db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
        db.execute("CALL coldfront.archive_now('t')")
    db.execute(f"INSERT INTO t SELECT i, current_date, {values} FROM generate_series(21, 40) AS i")
    if kind == "iceberg":
        db.execute("SELECT coldfront.drain('t')")


def after(db, lake, statements, query=""):
    db.execute(statements)
    publish(db, lake)
    assert_rows(db, "t", query)


def data_files(db):
    return {task.file.file_path for task in load(None, location_of(db, "t")).scan().plan_files()}


def objects_with(lake, text):
    """Looks into the rows of the data files, and into the bounds of the manifests that any metadata file names."""
    found = []
    for path in filter(Path.is_file, Path(lake).rglob("*")):
        content = str(parquet.read_table(path).to_pylist()) if path.suffix == ".parquet" else str(path.read_bytes())
        if path.name.endswith(".metadata.json"):
            table = load(None, str(path))
            manifests = [manifest for snapshot in table.snapshots() for manifest in snapshot.manifests(table.io)]
            content += str([entry.data_file.lower_bounds for manifest in manifests for entry in manifest.fetch_manifest_entry(table.io)])
        found += [path.name] * (text in content)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_renames_and_columns_of_nulls_change_only_the_schema(place, kind):
    db, lake = place
    create(db, kind, "a int, b varchar(9)", "i, 'b' || i")
    publish(db, lake, "t", HOURLY)
    files = data_files(db)
    after(db, lake, "ALTER TABLE t RENAME a TO x; ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME x TO b")
    after(db, lake, "ALTER TABLE t ADD c text, ADD d int[], ALTER a TYPE text")
    assert data_files(db) == files
    after(db, lake, "UPDATE t SET c = 'new', d = '{1}' WHERE id IN (1, 40)")


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_new_values_without_new_rows_arrive(place, kind):
    db, lake = place
    create(db, kind, "a int, b text", "i, i")
    publish(db, lake, "t", HOURLY)
    for change in (
        "ADD c int DEFAULT 7",
        "ADD d int DEFAULT 8; ALTER TABLE t ALTER d DROP DEFAULT",
        "ALTER a TYPE bigint",
        "ALTER b TYPE numeric USING b::numeric / 4",
        "ALTER c TYPE int USING c + id",
        "DROP d, ADD d int",
    ):
        after(db, lake, f"ALTER TABLE t {change}")


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_changes_of_a_type_arrive(place, kind):
    db, lake = place
    db.execute("CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE TYPE pair AS (n int, mood mood)")
    create(db, kind, "mood mood, pair pair", "'sad', (i, 'glad')::pair")
    publish(db, lake, "t", HOURLY)
    query, files = "SELECT id, ts, mood::text, to_jsonb(pair) AS pair FROM t", data_files(db)
    after(db, lake, "ALTER TYPE mood ADD VALUE 'new' BEFORE 'sad'", query)
    assert data_files(db) == files
    # The attributes of a type cannot change while cold rows have it.
    attributes = ["pair ADD ATTRIBUTE more text", "pair RENAME ATTRIBUTE n TO m"] * (kind == "heap")
    for change in "mood RENAME VALUE 'sad' TO 'blue'", "mood RENAME VALUE 'glad' TO 'sad'", *attributes:
        after(db, lake, f"ALTER TYPE {change}", query)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("kind", "way"), [*itertools.product(KINDS, ["dropped", "omitted"]), ("heap", "attribute")])
def test_no_object_keeps_what_is_no_longer_published(place, kind, way):
    db, lake = place
    db.execute("CREATE TYPE login AS (name text, password text)")
    create(db, kind, *(("login login", f"('me', '{SECRET}')::login") if way == "attribute" else ("secret text", f"'{SECRET}'")))
    publish(db, lake, "t", HOURLY)
    db.execute("DELETE FROM t WHERE id = 3")
    publish(db, lake)
    assert objects_with(lake, SECRET)
    if way == "attribute":
        after(db, lake, "ALTER TYPE login DROP ATTRIBUTE password", "SELECT id, ts, to_jsonb(login) AS login FROM t")
    elif way == "dropped":
        after(db, lake, "ALTER TABLE t DROP secret")
    else:
        publish(db, lake, None, OMIT)
        assert_rows(db, "t", "SELECT id, ts FROM t")
    assert objects_with(lake, SECRET) == objects_with(lake, "secret") == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "migration",
    [
        "ALTER TABLE t RENAME secret TO former; ALTER TABLE t ADD secret text; UPDATE t SET secret = former",
        "ALTER TABLE t DROP note; ALTER TABLE t RENAME secret TO note",
        "ALTER TABLE t RENAME secret TO other",
        "CREATE TABLE new AS SELECT id, secret, note FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t",
    ],
    ids=["replaced", "takes a name", "renamed", "rebuilt"],
)
def test_no_migration_publishes_an_omitted_column(place, migration):
    db, lake = place
    db.execute(f"CREATE TABLE t AS SELECT 1 AS id, 2 AS note, '{SECRET}' AS secret")
    publish(db, lake, "t", HOURLY + """, types => '{"t.secret": null, "t.note": "text"}'""")
    db.execute(migration)
    for _ in range(2):
        publish(db, lake)
        assert objects_with(lake, SECRET) == []


@pytest.mark.slow
def test_a_column_is_omitted_before_it_is_added(place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT 1 AS id")
    publish(db, lake, "t", HOURLY)
    assert 'coldfront: public.t has no column "secret" yet' in publish(db, lake, None, """types => '{"t.secret": "omit", "t.note": null}'""")
    publish(db, lake, None, """types => '{"t.note": "default"}'""")
    after(db, lake, f"ALTER TABLE t ADD secret text DEFAULT '{SECRET}', ADD note int DEFAULT 2", "SELECT id, note FROM t")
    assert objects_with(lake, SECRET) == []


@pytest.mark.slow
def test_an_omission_follows_a_rename_before_the_first_export(place):
    db, lake = place
    db.execute(f"CREATE TABLE t AS SELECT 1 AS id, 'NaN'::numeric AS n, '{SECRET}' AS secret")
    fails(db, f"CALL coldfront.publish(%s, '{{t}}', {HOURLY}, {OMIT})", "22003", params=[lake])
    after(db, lake, "ALTER TABLE t RENAME secret TO other; UPDATE t SET n = 1", "SELECT id, n FROM t")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_an_omission_between_two_renames_needs_no_export(place, is_rebuilt):
    db, lake = place
    db.execute(f"CREATE TABLE t AS SELECT 1 AS id, 1::numeric AS n, '{SECRET}' AS former")
    publish(db, lake, "t", HOURLY)
    db.execute("ALTER TABLE t RENAME former TO secret; UPDATE t SET n = 'NaN'")
    if is_rebuilt:
        db.execute("CREATE TABLE new AS SELECT id, secret, n FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t")
    fails(db, f"CALL coldfront.publish(%s, '{{t}}', {HOURLY}, {OMIT})", "22003", params=[lake])
    after(db, lake, "ALTER TABLE t RENAME secret TO other; UPDATE t SET n = 1", "SELECT id, n FROM t")


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual columns")
def test_virtual_columns_are_computed(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int, twice int GENERATED ALWAYS AS (2 * id) VIRTUAL); INSERT INTO t VALUES (1), (2)")
    publish(db, lake, "t", HOURLY)
    assert_rows(db, "t")
    after(db, lake, "ALTER TABLE t ALTER twice SET EXPRESSION AS (3 * id)")
    after(db, lake, "ALTER TABLE t ADD word text GENERATED ALWAYS AS ('n' || id::text) VIRTUAL")


@pytest.mark.slow
def test_a_rebuilt_table_keeps_its_place(place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT 1 AS id, 'x' AS a, 2 AS b")
    publish(db, lake, "t", HOURLY + """, types => '{"t.b": "text"}'""")
    rebuild = "CREATE TABLE new AS SELECT 5 AS id, 6 AS b, 7 AS a; DROP TABLE t; ALTER TABLE new RENAME TO t"
    after(db, lake, rebuild, "SELECT id, b::text, a FROM t")


@pytest.mark.slow
def test_a_partitioned_table_is_one_table(place):
    db, lake = place
    db.execute("""CREATE TABLE t (id int, v text) PARTITION BY RANGE (id);
                  CREATE TABLE other (gone int, v text, id int); ALTER TABLE other DROP gone; INSERT INTO other VALUES ('attached', 15)""")
    publish(db, lake, "t", HOURLY)
    assert_rows(db, "t")
    after(db, lake, "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10); INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    after(db, lake, "ALTER TABLE t ATTACH PARTITION other FOR VALUES FROM (10) TO (20); UPDATE t SET id = 12 WHERE id = 2")
    after(db, lake, "ALTER TABLE t ADD n int DEFAULT 4")
    after(db, lake, "ALTER TABLE t DETACH PARTITION low")


@pytest.mark.slow
def test_a_materialized_view_is_published_after_each_kind_of_refresh(place):
    db, lake = place
    db.execute("CREATE TABLE base AS SELECT generate_series(1, 9) AS id; CREATE MATERIALIZED VIEW t AS SELECT id, id / 4.0 AS part FROM base")
    db.execute("CREATE UNIQUE INDEX ON t (id)")
    publish(db, lake, "t", HOURLY)
    after(db, lake, "UPDATE base SET id = 20 WHERE id = 1; REFRESH MATERIALIZED VIEW CONCURRENTLY t")
    after(db, lake, "DELETE FROM base WHERE id = 2; REFRESH MATERIALIZED VIEW t")
    db.execute("REFRESH MATERIALIZED VIEW t WITH NO DATA")
    fails(db, "CALL coldfront.publish(%s)", "0A000", params=[lake])
    assert_rows(db, "t", "SELECT id, id / 4.0 AS part FROM base")


@pytest.mark.slow
def test_odd_names_of_columns(place):
    db, lake = place
    names = ["a", "A", "é", "É", "x.y", "with space", '"', "1st", "_file", "_pos", "file_path", "pos", "list.element", "filename", "file_row_number"]
    columns = ", ".join(f"""{at} AS "{name.replace('"', '""')}\"""" for at, name in enumerate(names))
    db.execute(f"CREATE TABLE t AS SELECT id, ARRAY[7] AS list, {columns} FROM generate_series(1, 9) AS id")
    publish(db, lake, "t", HOURLY)
    db.execute("DELETE FROM t WHERE id > 8")
    publish(db, lake)
    for found in as_read(db, "t").values():
        assert list(found.values())[2:] == [[at] * 8 for at in range(len(names))]
        assert [name for name, field in zip(names, list(found)[2:], strict=True) if name != field] == ["A", "É", "_file", "_pos", "list.element"]


@pytest.mark.slow
def test_odd_names_of_tables(keyed_site, bucket_store):
    names = ['"T"', "t", '"a.b"', '"é/ü"', '".."', '"a b%20#?*"', '"~2E"', '"."', "runs.metadata", '"publication.json".t']
    with keyed_site.connect() as db:
        db.execute('CREATE SCHEMA runs; CREATE SCHEMA "publication.json"')
        for at, name in enumerate(names):
            db.execute(f"CREATE TABLE {name} AS SELECT {at} AS id")
        for store, lake in (None, str(keyed_site.run_dir / "lake")), (bucket_store, bucket_store.new_bucket()):
            db.execute(f"CALL coldfront.publish(%s, %s::regclass[], {HOURLY})", [lake, names])
            index = index_of(store, lake)
            publish(db, lake)
            assert index_of(store, lake) == index
            query = "SELECT published_location FROM coldfront.published_tables WHERE (location, relation::regclass) = (%s, %s::regclass)"
            with new_reader(store) as reader:
                for at, name in enumerate(names):
                    (location,) = db.execute(query, [lake, name]).fetchone()
                    assert reader.execute(f"FROM iceberg_scan('{location}')").fetchall() == [(at,)]
                    assert load(store, location).scan().to_arrow().to_pylist() == [{"id": at}]


@pytest.mark.slow
def test_one_time_names_one_refresh_of_all_tables(place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT 0 AS id; CREATE TABLE other AS SELECT 0 AS id")
    publish(db, lake, "t,other", HOURLY)
    moments = []
    for change in "UPDATE t SET id = 1; UPDATE other SET id = 1", "ALTER TABLE t ADD n int DEFAULT 5; UPDATE t SET id = 2", "UPDATE other SET id = 3":
        db.execute(change)
        publish(db, lake)
        moments.append((index_of(None, lake)["time"], {name: db.execute(f"TABLE {name}").fetchall() for name in ("t", "other")}))
    with new_reader(None) as reader:
        for time, tables in moments:
            utc, ms = db.execute("SELECT %s::timestamptz::timestamp::text, floor(1000 * extract(epoch FROM %s::timestamptz))::bigint", [time] * 2).fetchone()
            for name, rows in tables.items():
                table = load(None, location := location_of(db, name))
                assert reader.execute(f"FROM iceberg_scan('{location}', snapshot_from_timestamp = timestamp '{utc}')").fetchall() == rows
                found = table.scan(snapshot_id=table.snapshot_as_of_timestamp(ms).snapshot_id).to_arrow().to_pylist()
                assert [tuple(row.values()) for row in found] == rows


@pytest.mark.slow
def test_the_metadata_follows_the_specification(place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT generate_series(1, 99) AS id")
    publish(db, lake, "t", HOURLY)
    after(db, lake, "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (100)")
    after(db, lake, "ALTER TABLE t ADD list int[]")
    directory = Path(location_of(db, "t"), "metadata")
    # Spark's library needs nothing but digits here.
    hint = (directory / "version-hint.text").read_text()
    assert hint.isdigit()
    metadata, table = json.loads((directory / f"v{hint}.metadata.json").read_text()), load(None, location_of(db, "t"))
    assert metadata["properties"]["gc.enabled"] == "false"
    assert metadata["last-column-id"] >= table.schema().highest_field_id
    assert [snapshot.summary.operation.value for snapshot in table.snapshots()] == ["append", "overwrite", "append"]
    for snapshot in table.snapshots():
        assert snapshot.schema_id in table.schemas()
        for manifest in snapshot.manifests(table.io):
            entries = manifest.fetch_manifest_entry(table.io)
            assert manifest.manifest_length == Path(manifest.manifest_path).stat().st_size
            assert manifest.min_sequence_number == min(entry.sequence_number for entry in entries)
            assert manifest.added_rows_count + manifest.existing_rows_count == sum(entry.data_file.record_count for entry in entries)
            assert all(entry.data_file.file_size_in_bytes == Path(entry.data_file.file_path).stat().st_size for entry in entries)


@pytest.mark.slow
def test_the_deletion_vectors_of_format_version_3_are_applied(place):
    db, lake = place
    create(db, "iceberg", "v text", "i")
    original = metadata_file(db, "t")
    upgraded = original.with_name(f"9-{uuid.uuid4()}.metadata.json")
    upgraded.write_text(json.dumps(json.loads(original.read_text()) | {"format-version": 3, "next-row-id": 0}))
    db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s", [str(upgraded)])
    for step in 7, 5:
        db.execute(f"DELETE FROM t WHERE id % {step} = 0")
        db.execute("SELECT coldfront.drain('t')")
        publish(db, lake, "t", HOURLY)
        assert_rows(db, "t")
    assert list(original.parent.parent.rglob("*.puffin"))


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual columns")
def test_a_virtual_column_has_the_expression_of_the_published_table(place):
    db, lake = place
    db.execute("""CREATE TABLE t (id int, n int GENERATED ALWAYS AS (2 * id) VIRTUAL) PARTITION BY RANGE (id);
                  CREATE TABLE part (gone int, n int GENERATED ALWAYS AS (5 * id) VIRTUAL, id int); ALTER TABLE part DROP gone;
                  ALTER TABLE t ATTACH PARTITION part DEFAULT; INSERT INTO t VALUES (1), (2)""")
    publish(db, lake, "t", HOURLY)
    assert_rows(db, "t")
    after(db, lake, "ALTER TABLE ONLY t ALTER n SET EXPRESSION AS (9 * id)")


def test_names_that_collide_with_those_of_a_reader_or_with_a_path(place):
    db, lake = place
    db.execute("""CREATE TYPE inside AS (b int); CREATE TYPE outside AS (a inside, "a.b" int);
                  CREATE TABLE t AS SELECT 1 AS id, 2 AS __filename, ROW(ROW(3), 4)::outside AS x""")
    publish(db, lake, "t", HOURLY)
    for found in as_read(db, "t").values():
        assert list(found.values()) == [[1], [2], ['("(3)",4)']]


def test_an_omission_follows_a_renamed_table(place):
    db, lake = place
    db.execute(f"CREATE TABLE t AS SELECT 1 AS id, '{SECRET}' AS secret")
    publish(db, lake, "t", f"{HOURLY}, {OMIT}")
    db.execute("ALTER TABLE t RENAME TO renamed")
    ((_, _, remedy),) = findings(db, "published")
    assert remedy.startswith("Publish the table under its new name")
    publish(db, lake, "renamed")
    assert_rows(db, "renamed", "SELECT id FROM renamed")
    assert objects_with(lake, SECRET) == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("choice", ["omit", "default"])
def test_a_rebuilt_table_does_not_publish_what_may_be_its_omitted_column(place, choice):
    db, lake = place
    db.execute(f"CREATE TABLE t AS SELECT 1 AS id, '{SECRET}' AS secret")
    publish(db, lake, "t", f"{HOURLY}, {OMIT}")
    db.execute("ALTER TABLE t RENAME secret TO other; CREATE TABLE new AS TABLE t; DROP TABLE t; ALTER TABLE new RENAME TO t")
    for more in "", """, types => '{"t.id": "bigint"}'""":
        assert '"other"' in str(fails(db, f"CALL coldfront.publish(%s{more})", "55000", params=[lake]))
    assert objects_with(lake, SECRET) == []
    publish(db, lake, more=f"""types => '{{"t.other": "{choice}"}}'""")
    assert_rows(db, "t", "SELECT id FROM t" if choice == "omit" else "")
