"""ADD COLUMN … DEFAULT writes no data file in a lake without other clients, and no route loses the default.

A heap table is the oracle, and PyIceberg judges what the files hold.
"""

import os
import uuid
from collections.abc import Iterator

import psycopg
import pyarrow as pa
import pytest
from archive import Archiver
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import fails
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.types import IntegerType

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"coldfront.drain_ms": "0"}

DEFAULTS = {
    "boolean": "true", "smallint": "-7", "bigint": "9223372036854775807", "real": "0.1", "float8": "0.30000000000000004",
    "double precision": "-1e300", "numeric(12,2)": "-0.05", "numeric(38,0)": "-12345678901234567890123456789012345678",
    "numeric": "1.50", "text": """'it''s "é" \\n'""", "varchar(3)": "''", "char(3)": "'a'", "bytea": r"'\x00ff0a5c'",
    "uuid": "'f0000000-0000-0000-0000-000000000007'", "date": "'0001-01-02'", "time": "'01:02:03.000004'",
    "timestamp": "'1969-12-31 23:59:59.5'", "timestamptz": "'9999-01-01 00:00:00.000001+02'", "interval": "'1 mon -2 days'",
    "jsonb": """'{"a": [1]}'""", "mood": "'ok'", "amount": "3",
}  # fmt: skip
LISTS = {
    "text[]": "'{}'", "varchar[]": """'{"a,b",NULL,"NULL"," ","q\\"\\\\"}'""", "int[]": "'[0:1][1:2]={{1,2},{3,NULL}}'", "boolean[]": "'{t,f}'",
    "numeric(6,2)[]": "'{-0.05}'", "date[]": "'{2020-01-01,infinity}'", "timestamptz[]": "'{2020-01-01 00:00+02}'", "float8[]": "'{0.1,NaN}'",
    "uuid[]": "'{f0000000-0000-0000-0000-000000000007}'", "bytea[]": r"ARRAY['\x00ff'::bytea]", "mood[]": "'{ok}'",
    "real[]": "'{0.1,NULL,NaN,-Infinity,1e-40}'",
}  # fmt: skip
OTHER_READER = "GRANT SELECT ON coldfront_catalog.iceberg_tables TO shop"
NO_OTHER_READER = "REVOKE ALL ON coldfront_catalog.iceberg_tables FROM shop"
ROWS = "INSERT INTO {0} SELECT i, 'v' || i FROM generate_series(1, 9) AS i"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"deferred-defaults-{os.getpid()}", fsync="off", autovacuum="off", **SETTINGS) as made:
        with made.connect() as db:
            db.execute("CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN amount AS int; CREATE ROLE shop")
        yield made


class Twins:
    """The table `t`, which an ordinary role owns, and the heap table `h`."""

    def __init__(self, bare: Bare, db: psycopg.Connection, schema: str):
        self.bare, self.db, self.schema = bare, db, schema
        db.execute(f"CREATE SCHEMA {schema} AUTHORIZATION shop; SET search_path = {schema}, public")

    def create(self) -> None:
        self.db.execute("CREATE TABLE h (id int, v text); CREATE TABLE t (id int, v text) USING iceberg")
        self.both("ALTER TABLE {0} OWNER TO shop", ROWS)
        self.drain()

    def both(self, *statements: str) -> None:
        for sql in statements:
            self.db.execute(f"{sql.replace('{0}', 'h')}; {sql.replace('{0}', 't')}")

    def drain(self) -> None:
        self.db.execute("SELECT coldfront.drain('t')")

    def alter(self, change: str) -> int:
        """Returns the number of data files that the statement has written."""
        before = self.bare.files()
        self.both(f"SET ROLE shop; ALTER TABLE {{0}} {change}; RESET ROLE")
        return sum(name.endswith(".parquet") for name in self.bare.files() - before)

    def agree(self, *queries: str) -> None:
        for sql in queries or ["SELECT r::text FROM {0} AS r ORDER BY id"]:
            assert self.db.execute(sql.replace("{0}", "t")).fetchall() == self.db.execute(sql.replace("{0}", "h")).fetchall(), sql

    def raw(self, sql: str) -> list:
        return [row for (row,) in self.db.execute("SELECT coldfront.query(%s)", [sql.replace("{0}", f"ice.{self.schema}.t")])]

    def change_raw(self, sql: str) -> None:
        self.db.execute("SELECT coldfront.raw_query(%s)", [sql.replace("{0}", f"ice.{self.schema}.t")])

    def compact(self) -> str:
        return Compactor(self.bare, self.bare.dir).compact(f"{self.schema}.t").stderr

    def iceberg(self, name: str = "t"):
        """Logs in as a superuser, whom ColdFront cannot foresee."""
        pg = self.bare.pg
        uri = f"postgresql+psycopg://{pg.user}@127.0.0.1:{pg.port}/{pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
        return SqlCatalog("ice", uri=uri, warehouse=str(self.bare.warehouse)).load_table((self.schema, name))

    def hidden(self, name: str = "t") -> list[str]:
        """Returns the columns of the heap table that another engine does not see."""
        seen = self.iceberg(name).schema().column_names
        return [column.name for column in self.db.execute("TABLE h LIMIT 0").description if column.name not in seen]

    def stored(self, column: str) -> list:
        return self.iceberg().scan().to_arrow().sort_by("id")[column].to_pylist()


@pytest.fixture
def t(bare: Bare) -> Iterator[Twins]:
    with bare.connect(prepare_threshold=None) as db:
        yield Twins(bare, db, f"twins_{uuid.uuid4().hex[:12]}")


@pytest.mark.slow
def test_each_type_has_its_default_before_and_after_compaction(t: Twins) -> None:
    t.create()
    columns = [(f"c{n}", kind, value) for n, (kind, value) in enumerate(DEFAULTS.items())]
    assert t.alter(", ".join(f"ADD {name} {kind} DEFAULT {value}" for name, kind, value in columns)) == 0
    t.both(f"UPDATE {{0}} SET {', '.join(f'{name} = NULL' for name, _, _ in columns)} WHERE id = 1", "UPDATE {0} SET v = 'new' WHERE id = 2")
    t.drain()
    t.agree()
    for name, kind, value in columns:
        t.agree(f"SELECT count(*), count({name}), (SELECT sum(id) FROM {{0}} WHERE {name} = ({value})::{kind}),"
                f" (SELECT sum(id) FROM {{0}} WHERE {name} IS NULL) FROM {{0}}")  # fmt: skip
    as_text = "SELECT CAST(COLUMNS(*) AS VARCHAR) FROM {0} ORDER BY id"
    raw = t.raw(as_text)
    assert t.hidden() == [name for name, _, _ in columns]
    t.compact()
    t.agree()
    assert t.raw(as_text) == raw
    assert t.stored("c0") == [None, *[True] * 8] and not t.hidden()
    assert "nothing to do" in t.compact()


@pytest.mark.slow
def test_arrays_have_their_defaults_before_and_after_compaction(t: Twins) -> None:
    t.create()
    t.both("CREATE INDEX ON {0} (id)")
    assert t.alter(", ".join(f"ADD c{n} {kind} DEFAULT {value}" for n, (kind, value) in enumerate(LISTS.items()))) == 0
    t.both("UPDATE {0} SET c0 = '{x}', c2 = NULL WHERE id = 1", "CREATE INDEX ON {0} USING gin (c1)")
    t.drain()
    assert t.raw("SELECT count(*) AS n FROM {0}") == [{"n": 9}]
    for change in "UPDATE {0} SET v = 'raw'", "ALTER TABLE {0} ADD COLUMN extra int":
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="until its data files have the column"):
            t.change_raw(change)
    for _ in "before", "after":
        t.agree()
        t.agree("SELECT count(c2), sum(cardinality(c0)), count(*) FILTER (WHERE c0 = '{}'), count(*) FILTER (WHERE ' ' = ANY (c1)) FROM {0}")
        with t.db.transaction():
            t.db.execute("SET LOCAL enable_seqscan = off")
            t.agree("SELECT r::text FROM {0} AS r WHERE id = 4", "SELECT count(*) FROM {0} WHERE c1 @> '{\"a,b\"}'")
        t.compact()
    assert t.stored("c0") == [["x"], *[[]] * 8] and "nothing to do" in t.compact()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "column", ["real DEFAULT 'NaN'", "float8 DEFAULT '-Infinity'", "date DEFAULT '0044-03-15 BC'", "timestamptz DEFAULT '12000-01-01'", "real[] DEFAULT '{}'"]
)
def test_defaults_that_raw_sql_cannot_be_shown(t: Twins, column: str) -> None:
    t.create()
    assert t.alter(f"ADD c {column}") == 0
    t.both("CREATE INDEX ON {0} (id)", "CREATE INDEX ON {0} (c)", "INSERT INTO {0} VALUES (10, 'a', NULL), (11, 'b', DEFAULT)")
    t.drain()
    assert t.raw("SELECT * FROM {0} WHERE id = 1") == [{"id": 1, "v": "v1"}]
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="until its data files have the column"):
        t.change_raw("UPDATE {0} SET v = 'raw'")
    for _ in "before", "after":
        t.agree()
        for setting in "on", "off":
            with t.db.transaction():
                t.db.execute(f"SET LOCAL enable_seqscan = {setting}")
                t.agree("SELECT r::text FROM {0} AS r WHERE id = 4", f"SELECT sum(id) FROM {{0}} WHERE c = {column.partition('DEFAULT')[2]}")
        t.compact()
    assert t.raw("SELECT count(c) AS n FROM {0}") == [{"n": 10}] and not t.hidden()


def test_columns_whose_names_differ_only_in_case(t: Twins) -> None:
    t.create()
    assert t.alter("ADD \"V\" int DEFAULT 1, ADD filename text DEFAULT 'f'") == 0
    for _ in "before", "after":
        t.both("INSERT INTO {0} SELECT max(id) + 1, 'a', 2, 'b' FROM {0}")
        t.drain()
        t.agree()
        t.compact()
    names = t.iceberg().schema().column_names
    assert len({name.lower() for name in names}) == 4 and t.stored(names[2]) == [*[1] * 9, 2, 2]


@pytest.mark.slow
def test_queries_keys_and_later_changes_of_the_column(t: Twins) -> None:
    t.create()
    assert t.alter("ADD n int NOT NULL DEFAULT 5, ADD f real DEFAULT 0.1, ADD m mood DEFAULT 'sad'") == 0
    t.both("INSERT INTO {0} VALUES (10, 'a', 3), (11, 'b', 4)", "CREATE UNIQUE INDEX ON {0} (n, id)")
    t.drain()
    t.agree(*(f"SELECT {what} FROM {{0}} {rest}" for what, rest in (
        ("min(n), max(n), count(n)", ""), ("id", "ORDER BY n DESC, id LIMIT 2"), ("count(*)", "WHERE n > 4"), ("count(*)", "WHERE n <> 5"),
        ("v", "WHERE (n, id) = (5, 3)"), ("count(*)", "WHERE n IN (SELECT id FROM {0} WHERE v = 'v5')"), ("n, count(*)", "GROUP BY 1 ORDER BY 1"),
    )))  # fmt: skip
    fails(t.db, "INSERT INTO t VALUES (3, 'again')", "23505")
    fails(t.db, "ALTER TABLE t ADD CHECK (n < 5)", "23514")
    t.both("DELETE FROM {0} WHERE n < 4")
    t.drain()
    for change in "ALTER n SET DEFAULT 6", "RENAME n TO k", "ALTER k TYPE bigint, ALTER f TYPE float8", "DROP k, ADD k int":
        assert t.alter(change) == 0
        t.agree()
    assert t.raw("SELECT DISTINCT f = 0.1::FLOAT::DOUBLE AS is_exact FROM {0}") == [{"is_exact": True}]
    t.alter("ALTER f TYPE text")
    t.db.execute("ALTER TYPE mood RENAME VALUE 'sad' TO 'low'")
    t.agree()
    t.db.execute("BEGIN; ALTER TABLE t ADD z int DEFAULT 1; ROLLBACK")
    t.alter("ADD z int")
    t.agree()


def test_raw_sql_and_copy_on_write_keep_the_default(t: Twins) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    assert t.db.execute(f"SELECT count(*) FROM iceberg_scan('ice.{t.schema}.t') AS r WHERE r['n'] = 5").fetchone() == (9,)
    assert t.raw("SELECT count(n) AS n, max(n) AS top, (SELECT count(*) FROM {0} WHERE n IS NULL) AS nulls FROM {0}") == [{"n": 9, "top": 5, "nulls": 0}]
    assert t.raw("SELECT sum(n)::INT AS n FROM iceberg_scan('{0}')") == [{"n": 45}]
    t.change_raw("UPDATE {0} SET v = 'raw' WHERE id = 1")
    t.change_raw("INSERT INTO {0} (id, v) VALUES (10, 'raw')")
    t.change_raw("INSERT INTO {0} SELECT 11, v, n FROM {0} WHERE id = 3")
    t.db.execute("UPDATE h SET v = 'raw' WHERE id = 1; INSERT INTO h VALUES (10, 'raw', NULL), (11, 'v3', 5)")
    t.agree()
    t.change_raw("ALTER TABLE {0} ADD COLUMN extra int")
    assert t.iceberg().schema().column_names == ["id", "v", "extra"]
    assert all(field.initial_default is None for schema in t.iceberg().schemas().values() for field in schema.fields)
    t.change_raw("ALTER TABLE {0} SET ('write.delete.mode' = 'copy-on-write', 'write.metadata.metrics.default' = 'none')")
    t.both("DELETE FROM {0} WHERE id = 2")
    t.drain()
    t.agree()
    t.compact()
    assert t.stored("n") == [*[5] * 8, None, 5]


@pytest.mark.slow
def test_past_states_dropped_tables_and_dumps_have_the_default(t: Twins) -> None:
    t.create()
    (old,) = t.db.execute("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current").fetchone()
    t.alter("ADD n int NOT NULL DEFAULT 5")
    t.compact()
    assert t.db.execute(f"SELECT sum(n) FROM coldfront.at_snapshot(NULL::t, {old})").fetchone() == (45,)
    for copies in True, False:
        t.db.execute(f"SELECT coldfront.rollback_table('t', {old}, p_copy_files => {copies})")
        t.agree()
        assert t.hidden() == ([] if copies else ["n"])
    t.db.execute("DROP TABLE t")
    t.db.execute("SELECT coldfront.undrop_table(%s, 't')", [t.schema])
    t.agree()
    assert t.hidden() == ["n"]
    pg = t.bare.pg
    dump = pg.tool("pg_dump", "-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user, "--data-only", "--include-foreign-data=coldfront",
                   f"--table={t.schema}.t", pg.dbname)  # fmt: skip
    assert "9\tv9\t5\n" in dump.stdout


def test_an_unforeseen_client_can_append_but_not_lose_the_default(t: Twins) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    table = t.iceberg()
    table.append(pa.Table.from_pylist([{"id": 10, "v": "x"}], table.schema().as_arrow()))
    t.db.execute("INSERT INTO h VALUES (10, 'x')")
    with pytest.raises(Exception, match="until its data files have the default of n"):
        t.iceberg().delete("id = 1")
    t.agree()
    t.compact()
    t.iceberg().delete("id = 1")
    t.db.execute("DELETE FROM h WHERE id = 1")
    t.agree()


def test_adoption_keeps_the_default_protected(t: Twins) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    t.db.execute("SELECT coldfront.drop_iceberg_table(%s, 't', false)", [t.schema])
    (kept,) = t.db.execute("SELECT table_name FROM coldfront_catalog.iceberg_tables WHERE table_namespace = %s", [t.schema]).fetchone()
    t.db.execute("SELECT coldfront.adopt_iceberg_table(%s, %s, p_writable => true)", [t.schema, kept])
    with pytest.raises(Exception, match="until its data files have the default of n"):
        t.iceberg(kept).delete("id = 1")
    assert t.db.execute(f'SELECT sum(n) FROM "{kept}"').fetchone() == (45,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("drop", ["DROP TABLE t", "SELECT coldfront.drop_iceberg_table(current_schema, 't', false)"], ids=["expiring", "kept"])
def test_a_dropped_table_keeps_its_defaults_in_the_lake(t: Twins, drop: str) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    t.db.execute(drop)
    (kept,) = t.db.execute("SELECT table_name FROM coldfront_catalog.iceberg_tables WHERE table_namespace = %s", [t.schema]).fetchone()
    for name, next_name in (kept, "renamed"), ("renamed", kept):
        with pytest.raises(Exception, match="until its data files have the default of n"):
            t.iceberg(name).delete("id = 1")
        t.iceberg(name).catalog.rename_table((t.schema, name), (t.schema, next_name))
    t.db.execute("SELECT coldfront.adopt_iceberg_table(%s, %s, p_writable => true)", [t.schema, kept])
    t.db.execute("SELECT coldfront.release_iceberg_table(%s, %s)", [t.schema, kept])
    t.iceberg(kept).delete("id = 1")
    assert t.iceberg(kept).scan().to_arrow()["n"].to_pylist() == [5] * 8


def test_the_property_and_older_files_are_protected(t: Twins) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    with pytest.raises(Exception, match="default of n"):
        t.iceberg().transaction().remove_properties("coldfront.initial-default.3").commit_transaction()
    with pytest.raises(Exception, match="default of n"):
        t.iceberg().transaction().remove_properties("coldfront.hidden-columns").commit_transaction()
    with pytest.raises(Exception, match="default of n"):
        t.iceberg().update_schema().add_column("n", IntegerType()).commit()
    old = t.iceberg().current_snapshot().snapshot_id
    t.compact()
    t.iceberg().manage_snapshots().create_branch(old, "audit").commit()
    with pytest.raises(Exception, match="default of n"):
        t.iceberg().delete("id = 1", branch="audit")
    t.agree()


@pytest.mark.slow
def test_a_visible_column_that_files_lack(t: Twins) -> None:
    """Releases up to 0.5.0 recorded the default of a column without hiding it."""
    t.create()
    t.alter("ADD n int")
    t.db.execute(f"SELECT coldfront._set_lake_property(iceberg_table, 'coldfront.initial-default.3', '05000000'),"
                 f" coldfront._unguarded(NULL, coldfront._default_marker(foreign_table, 'n')) FROM coldfront._entry_of('{t.schema}.t')")  # fmt: skip
    t.db.execute("UPDATE h SET n = 5")
    reported = f"SELECT count(*) FROM coldfront.check('1 min') WHERE problem ~ 'read NULL instead of the default of n in {t.schema}'"
    t.both("INSERT INTO {0} VALUES (10, 'a', 6), (11, 'b', NULL)")
    t.drain()
    t.alter("ADD later int DEFAULT 1")
    t.agree()
    assert t.stored("n") == [*[None] * 9, 6, None] and t.hidden() == ["later"]
    assert t.raw("SELECT sum(n)::INT AS n FROM {0}") == [{"n": 51}] and t.db.execute(reported).fetchone() == (1,)
    with pytest.raises(Exception, match="default of n"):
        t.iceberg().delete("id = 1")
    t.compact()
    t.agree()
    assert t.stored("n") == [*[5] * 9, 6, None] and t.db.execute(reported).fetchone() == (0,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("defers", [False, True])
def test_an_adopted_table_defers_a_default_only_on_request(t: Twins, defers: bool) -> None:
    t.create()
    t.db.execute("SELECT coldfront.release_iceberg_table(%s, 't')", [t.schema])
    t.db.execute("SELECT coldfront.adopt_iceberg_table(%s, 't', p_writable => true)", [t.schema])
    t.db.execute(f"ALTER TABLE t OWNER TO shop; SET coldfront.defer_defaults = {defers}")
    assert t.alter("ADD n int DEFAULT 5") == (0 if defers else 1)
    t.both("UPDATE {0} SET n = 6 WHERE id = 1")
    t.agree()
    t.compact()
    assert t.stored("n") == [6, *[5] * 8]


def test_a_table_that_is_left_to_other_programs(t: Twins) -> None:
    t.create()
    t.alter("ADD n int DEFAULT 5")
    t.db.execute("DELETE FROM t WHERE id = 1; UPDATE t SET n = NULL WHERE id = 2")
    t.drain()
    notices = []
    t.db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with t.db.transaction(force_rollback=True):
        t.db.execute(OTHER_READER)
        t.db.execute("SELECT coldfront.drop_iceberg_table(%s, 't', false)", [t.schema])
    assert "default of n" in notices[0]
    t.db.execute("DELETE FROM t WHERE id = 3")
    t.db.execute("SELECT coldfront.release_iceberg_table(%s, 't')", [t.schema])
    assert t.stored("n") == [None, *[5] * 6]


def test_the_rows_are_updated_where_the_default_cannot_wait(t: Twins) -> None:
    t.create()
    with t.db.transaction():
        t.db.execute(OTHER_READER)
        assert t.alter("ADD c int DEFAULT 5") == 1
        t.db.execute(NO_OTHER_READER)
    assert t.stored("c") == [5] * 9
    t.db.execute("CREATE TYPE pair AS (a int, b text)")
    t.alter("ADD p pair DEFAULT '(1,x)', ADD n int DEFAULT 6, ADD large text DEFAULT repeat('x', 5000)")
    t.agree()
    assert set(t.hidden()) == {"p", "n", "large"}
    fails(t.db, "ALTER TABLE t ADD never date DEFAULT 'infinity'", "0A000")


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_tiered_tables_defer_their_defaults(t: Twins, method: str) -> None:
    is_partitioned = method == "partitions"
    t.db.execute(f"CREATE TABLE h (id int, ts date NOT NULL); CREATE TABLE t (LIKE h) {'PARTITION BY RANGE (ts)' * is_partitioned}")
    for name, first, end in [("old", "2020-01-01", "2021-01-01"), ("new", "2021-01-01", "2100-01-01")] * is_partitioned:
        t.db.execute(f"CREATE TABLE {name} PARTITION OF t FOR VALUES FROM ('{first}') TO ('{end}'); ALTER TABLE {name} OWNER TO shop")
    t.both("ALTER TABLE {0} OWNER TO shop", "INSERT INTO {0} VALUES (1, '2020-02-01'), (2, '2020-03-01'), (3, '2090-01-01')")
    t.db.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => '{'partitions' if is_partitioned else 'rows'}')")
    Archiver(t.bare, t.bare.dir).run(f"{t.schema}.t")
    assert t.alter("ADD paid boolean NOT NULL DEFAULT true") == 0
    t.agree()
    assert t.hidden() == ["paid"]
    t.db.execute("CALL coldfront.untier_table('t')")
    t.agree()
