"""A change of type for which PostgreSQL keeps its rows writes no data file, even if Iceberg has no promotion for it.

A heap table is the oracle for PostgreSQL's scans and lookups, and for PyIceberg and DuckDB.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import psycopg
import pyarrow as pa
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from exchange import SCHEMA, Lake, both_catalogs
from outside_twin import Table
from probe import Running, fails, waits_for
from waiting import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
CONVERT = "ALTER TABLE @ ALTER ts TYPE timestamptz, ALTER n TYPE numeric, ALTER part TYPE numeric"
BEFORE = {"id": "int", "ts": "timestamp", "n": "decimal(12, 2)", "part": "decimal(2, 2)"}
AFTER = {"id": "int", "ts": "timestamptz", "n": "string", "part": "string"}
QUERIES = [
    "SELECT r::text FROM @ AS r ORDER BY id",
    "SELECT min(ts), max(ts), count(ts), count(n), sum(n), max(part) FROM @",
    "SELECT id, ts FROM @ WHERE ts >= '2020-01-03 00:00+02' AND ts < '2020-01-06' ORDER BY id",
    "SELECT id FROM @ WHERE ts = '2020-01-05' OR ts IS NULL ORDER BY id",
    "SELECT id FROM @ WHERE ts IN ('2020-01-03', '2020-01-08') ORDER BY id",
    "SELECT id FROM @ WHERE ts IS NOT NULL ORDER BY ts DESC LIMIT 2",
    "SELECT id FROM @ WHERE n > 9 ORDER BY id",
    "SELECT id, n::text, part::text FROM @ WHERE n = 7.5 OR part = 0.1 ORDER BY id",
    "SELECT id FROM @ WHERE n IS NULL ORDER BY id",
    "SELECT count(*) FROM @ AS a JOIN @ AS b ON a.ts = b.ts AND a.n = b.n WHERE b.id < 5",
    "SELECT date_trunc('day', ts), count(*) FROM @ GROUP BY 1 ORDER BY 1",
]


@pytest.fixture(scope="module")
def lakes(own_stack):
    settings = {"fsync": "off", "coldfront.drain_ms": "0"}
    with both_catalogs(own_stack, "-converted") as made, Bare(SCRATCH / f"converted-{os.getpid()}", **settings) as bare:
        with sql_catalog(bare.pg) as catalog:
            yield {**made, "default": Lake("default", bare, catalog)}


def filled(lake: Lake, rows: int = 9) -> Table:
    t = Table(lake, rows=0)
    t.run("ALTER TABLE @ ADD ts timestamp, ADD n numeric(12,2), ADD part numeric(2,2)")
    t.run(f"INSERT INTO @ SELECT i, timestamp '2020-01-01' + i % 999 * interval '1 day', nullif(i, 4) * 2.5 - 5, (i % 9 - 4) / 10.0"
          f" FROM generate_series(1, {rows}) AS i")  # fmt: skip
    return t


@pytest.fixture
def t(request, lakes):
    table = filled(lakes[getattr(request, "param", "default")])
    with table.db:
        table.db.execute("SET coldfront.defer_defaults = on")
        yield table


def with_lakes(*names: str):
    return pytest.mark.parametrize("t", names, indirect=True)


def raw(t: Table, sql: str) -> list:
    return [row for (row,) in t.db.execute("SELECT coldfront.query(%s)", [sql.replace("@", f"ice.{SCHEMA}.{t.name}")])]


def change_raw(t: Table, sql: str) -> None:
    t.db.execute("SELECT coldfront.raw_query(%s)", [sql.replace("@", f"ice.{SCHEMA}.{t.name}")])


def agree_in_each_plan(t: Table) -> None:
    for setting in "SET LOCAL TimeZone = 'Asia/Tokyo'", "SET LOCAL enable_seqscan = off":
        with t.db.transaction():
            t.db.execute(setting)
            t.agree(*QUERIES)


@pytest.mark.slow
@with_lakes("rest", "embedded", "default")
def test_all_readers_agree_before_and_after_compaction(t):
    t.run("CREATE UNIQUE INDEX ON @ (ts); CREATE UNIQUE INDEX ON @ (n)")
    t.db.execute(f"ALTER TABLE {t.name} SET (sort_by = 'ts DESC')")
    t.run("INSERT INTO @ VALUES (10, '0001-01-03'), (11, '9999-12-30 23:59:59.999999'), (12, NULL)")
    before = t.files()
    t.run(CONVERT)
    assert t.files() == before
    t.run("INSERT INTO @ VALUES (13, '2021-01-01 00:00+09', 100.25, 0.75); UPDATE @ SET id = 14 WHERE id = 2")
    # Without another reader, a decimal has no stand-in.
    assert t.types() == (BEFORE if t.lake.name != "default" else {"id": "int", "ts": "timestamp"}) and t.files() > before
    for _ in "before", "after":
        t.seen()
        agree_in_each_plan(t)
        for duplicate in "'2020-01-04', NULL", "NULL, 7.5":
            fails(t.db, f"INSERT INTO {t.name} VALUES (15, {duplicate})", "23505")
        t.compact()
        assert t.types() == AFTER
    table = t.load()
    assert [key.source_id for key in table.sort_order().fields] == [table.schema().find_field("ts").field_id]


@pytest.mark.slow
@with_lakes("rest", "embedded")
def test_other_engines_go_on_writing_the_former_type(t):
    t.run(CONVERT)
    t.run("INSERT INTO @ VALUES (10, '2021-01-01', 1.25, 0.25), (11, '2021-01-02', 2.25, NULL)")
    assert t.db.execute("SELECT FROM coldfront.check('1 min') WHERE problem ~ %s", [rf"former type of .*ts.* in {SCHEMA}\.{t.name} "]).rowcount == 1
    table = t.load()
    row = table.scan("id = 10").to_arrow().to_pylist()[0]
    table.append(pa.Table.from_pylist([{**row, "id": 12}], table.schema().as_arrow()))
    t.load().delete("id = 1 or id = 11")
    change_raw(t, "UPDATE @ SET n = n + 1, ts = ts + INTERVAL 1 HOUR WHERE id = 3")
    t.db.execute("INSERT INTO @ SELECT 12, ts, n, part FROM @ WHERE id = 10; DELETE FROM @ WHERE id IN (1, 11);"
                 "UPDATE @ SET n = n + 1, ts = ts + '1h' WHERE id = 3".replace("@", f"{t.name}_heap"))  # fmt: skip
    assert t.seen() and t.types() == BEFORE
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="until its data files have the column"):
        change_raw(t, "ALTER TABLE @ ADD COLUMN extra int")
    t.compact()
    assert t.seen() and t.types() == AFTER


@pytest.mark.slow(keep=1)
@with_lakes("rest", "embedded")
@pytest.mark.parametrize("value", ["1.5", "12345678901.25", "'NaN'"])
def test_a_value_that_the_former_type_cannot_hold_fills_the_files(t, value):
    t.run(CONVERT)
    t.run(f"INSERT INTO @ (id, n) VALUES (10, {value})")
    assert t.seen() and t.types() == AFTER


def test_without_other_readers_any_value_leaves_the_files_alone(t):
    t.run(CONVERT)
    before = t.files()
    t.run("INSERT INTO @ (id, n) VALUES (10, 1.5), (11, 'NaN')")
    assert t.seen() == ["id", "ts"] and t.files() > before
    for change in (lambda: t.load().delete("id = 1")), (lambda: change_raw(t, "UPDATE @ SET id = 0 WHERE id = 1")):
        with pytest.raises(Exception, match="until its data files have the"):
            change()
    assert raw(t, "SELECT CAST(max(ts) AS VARCHAR) AS last FROM @") == [{"last": "2020-01-10 00:00:00"}]
    t.db.execute("SELECT coldfront.release_iceberg_table(%s, %s)", [SCHEMA, t.name])
    assert t.types() == AFTER
    assert t.load().scan().to_arrow().sort_by("id")["n"].to_pylist()[-3:] == ["17.50", "1.5", "NaN"]


@pytest.mark.slow(keep=["rest-9"])
@pytest.mark.parametrize(("lake", "rows", "kept"), [("rest", 9, []), ("default", 9, ["ts"]), ("rest", 300_001, ["ts", "n"])])
def test_only_a_small_table_is_rewritten_at_once(lakes, lake, rows, kept):
    t = filled(lakes[lake], rows)
    with t.db:
        for column, kind in ("ts", "timestamptz"), ("n", "numeric"):
            before = t.files()
            t.run(f"ALTER TABLE @ ALTER {column} TYPE {kind}")
            assert (t.files() == before) == (column in kept)
        t.agree(*QUERIES[1:5], "SELECT ts FROM @ ORDER BY ts DESC LIMIT 3", "SELECT sum(id) FROM @ WHERE n BETWEEN 9 AND 99.5")


def test_another_time_zone_needs_a_rewrite(t):
    t.db.execute("SET TimeZone = 'Asia/Tokyo'")
    before = t.files()
    t.run(CONVERT)
    assert t.seen() and t.types() == AFTER and t.files().isdisjoint(before)


def partitioned(t: Table, *layouts: str) -> None:
    """Gives the table data files and delete files under each layout."""
    for number, terms in enumerate(layouts, 1):
        t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = '{terms}')")
        t.run(f"INSERT INTO @ SELECT {number}00 + i, timestamp '202{number}-03-01' + i / 2 * interval '1 month' FROM generate_series(0, 3) AS i")
        t.run(f"DELETE FROM @ WHERE id = {number}00")


def files_read(t: Table, condition: str) -> int:
    (plan,) = t.db.execute(f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) SELECT sum(id) FROM {t.name} WHERE {condition}").fetchone()
    return int(re.search(r"'Engine Files': (\d+)", str(plan))[1])


def partition_sources(t: Table) -> list[str]:
    table = t.load()
    return [table.schema().find_column_name(field.source_id) for field in table.spec().fields]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("t", "layouts"), [("rest", ["ts", "month(ts)"]), ("embedded", ["day(ts)", "bucket(2, id), ts"]), ("default", ["bucket(4, ts)"])], indirect=["t"]
)
def test_a_partition_column_is_converted_without_new_files(t, layouts):
    partitioned(t, *layouts)
    sources = partition_sources(t)
    for number, kind in enumerate(["timestamptz", "timestamp"]):
        before = t.files()
        t.run(f"ALTER TABLE @ ALTER ts TYPE {kind}")
        assert t.files() == before
        t.run(f"INSERT INTO @ VALUES (2{number}, '203{number}-01-01'); UPDATE @ SET n = {number} WHERE id = 102 + {number}")
        for is_revealed in False, True:
            assert t.seen() and (t.types()["ts"] == kind) == is_revealed and partition_sources(t) == sources
            t.agree(*QUERIES[:5], "SELECT ts FROM @ WHERE ts IS NOT NULL ORDER BY ts DESC LIMIT 4")
            assert files_read(t, f"ts = '203{number}-01-01'") == 1
            moment = f"203{number}-01-01T00:00:00" + "+00:00" * (t.types()["ts"] == "timestamptz")
            assert t.load().scan(f"ts = '{moment}'").to_arrow()["id"].to_pylist() == [20 + number]
            t.compact()


@pytest.mark.slow
@with_lakes("rest", "embedded")
def test_a_rollback_brings_back_files_of_the_former_partition_spec(t):
    partitioned(t, "month(ts)")
    current = f"SELECT snapshot_id FROM coldfront.snapshots('{t.name}') WHERE is_current"
    (old,) = t.db.execute(current).fetchone()
    t.run("ALTER TABLE @ ALTER ts TYPE timestamptz")
    t.compact()
    t.db.execute("SELECT coldfront.rollback_table(%s, %s)", [t.name, old])
    assert "ts" in t.seen()
    t.run("DELETE FROM @ WHERE id = 101")
    assert "ts" in t.seen()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("option", ["partition_by = 'day(ts), k'", "partition_by = 'day(ts)', sort_by = 'k, ts'"])
def test_the_layout_of_a_table_with_a_converted_column_can_change(t, option):
    t.run("ALTER TABLE @ ALTER ts TYPE timestamptz; ALTER TABLE @ ADD k int DEFAULT 5")
    before = t.files()
    t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'year(ts)')")
    assert t.files() == before
    t.run("INSERT INTO @ VALUES (10, '2030-01-01'), (11, '2030-01-02'); DELETE FROM @ WHERE id = 1")
    # Column k cannot stay hidden, so the statement reveals both.
    t.db.execute(f"ALTER TABLE {t.name} SET ({option})")
    assert t.seen()[-1] == "k" and t.types()["ts"] == "timestamptz" and partition_sources(t)[0] == "ts"


@pytest.mark.slow
def test_past_states_dropped_tables_and_dumps_have_the_values(t):
    (old,) = t.db.execute("SELECT snapshot_id FROM coldfront.snapshots(%s) WHERE is_current", [t.name]).fetchone()
    t.run(CONVERT)
    t.compact()
    t.run("ALTER TABLE @ ALTER ts TYPE timestamp")
    notices = []
    t.db.add_notice_handler(lambda notice: notices.append(notice.severity))
    past = t.db.execute(f"SELECT r::text FROM coldfront.at_snapshot(NULL::{t.name}, {old}) AS r ORDER BY id").fetchall()
    assert past == t.db.execute(QUERIES[0].replace("@", f"{t.name}_heap")).fetchall()
    t.db.execute("SELECT coldfront.rollback_table(%s, %s)", [t.name, old])
    assert t.seen() and "WARNING" not in notices
    t.run("ALTER TABLE @ ALTER ts TYPE timestamptz")
    t.db.execute(f"DROP TABLE {t.name}")
    t.db.execute("SELECT coldfront.undrop_table(%s, %s)", [SCHEMA, t.name])
    t.agree(*QUERIES)
    pg = t.lake.server.pg
    dump = pg.tool("pg_dump", "-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user, "--data-only", "--include-foreign-data=coldfront",
                   f"--table-and-children={SCHEMA}.{t.name}", pg.dbname)  # fmt: skip
    assert "9\t2020-01-10 00:00:00+00\t17.50\t-0.40\n" in dump.stdout


def test_the_statement_reads_no_data_file_for_the_keys(t):
    t.run("ALTER TABLE @ ADD UNIQUE (n), ADD UNIQUE (ts); CREATE INDEX ON @ (part)")
    (file,) = (Path(url.removeprefix("file://")) for url in t.files())
    aside = file.rename(file.with_suffix(".aside"))
    try:
        t.run(CONVERT)
    finally:
        aside.rename(file)
    t.agree(*QUERIES)


@pytest.mark.parametrize("change", ["ADD UNIQUE (n)", "ALTER part TYPE numeric(1,0)"])
def test_the_other_commands_of_the_statement_are_validated(t, change):
    t.run("UPDATE @ SET n = 1 WHERE id < 3; ALTER TABLE @ ADD UNIQUE (part)")
    for name in f"{t.name}_heap", t.name:
        fails(t.db, f"ALTER TABLE {name} ALTER ts TYPE timestamptz, {change}", "23505")


def test_files_are_pruned_by_the_former_field(t):
    """Each new row has a partition of its own, so the compactor does not merge the files."""
    t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'id')")
    t.run("INSERT INTO @ VALUES (10, '2030-01-01')")
    t.run(CONVERT)
    t.run("INSERT INTO @ VALUES (11, '2040-01-01')")
    for _ in "before", "after":
        assert files_read(t, "ts BETWEEN '2029-01-01' AND '2031-01-01'") == 1
        t.compact()


def test_the_time_zone_of_raw_sql_changes_no_value(t):
    t.run(CONVERT)
    t.db.execute("SELECT coldfront.raw_query('SET TimeZone = ''America/Lima''')")
    t.agree(*QUERIES[:6])


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_a_tiered_table_goes_on_archiving(lakes, method):
    bare, is_partitioned = lakes["default"].server, method == "partitions"
    with bare.connect(prepare_threshold=None) as db:

        def both(sql: str) -> None:
            ours, heap = (db.execute(sql.replace("@", name)) for name in ("t", "h"))
            assert not ours.description or ours.fetchall() == heap.fetchall(), sql

        db.execute(f"CREATE SCHEMA by_{method}; SET search_path = by_{method}; SET TimeZone = 'UTC'; SET coldfront.defer_defaults = on")
        db.execute("CREATE TABLE h (id int, ts timestamp NOT NULL, seen timestamp, n numeric(12,2) CHECK (n > 0), PRIMARY KEY (id, ts))")
        db.execute(f"CREATE TABLE t (LIKE h INCLUDING ALL) {'PARTITION BY RANGE (ts)' * is_partitioned}")
        for name, first, end in [("old", "2020-01-01", "2021-01-01"), ("new", "2021-01-01", "2100-01-01")] * is_partitioned:
            db.execute(f"CREATE TABLE {name} PARTITION OF t FOR VALUES FROM ('{first}') TO ('{end}')")
        both("INSERT INTO @ VALUES (1, '2020-02-01', '2020-02-02', 1), (2, '2020-03-01', NULL, 2.5), (3, '2090-01-01', '2091-01-01', 3)")
        db.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => '{'partitions' if is_partitioned else 'rows'}')")
        Archiver(bare, bare.dir).run(f"by_{method}.t")
        before = bare.files()
        both(f"ALTER TABLE @ ALTER seen TYPE timestamptz, ALTER n TYPE numeric {'' if is_partitioned else ', ALTER ts TYPE timestamptz'}")
        assert not any(name.endswith(".parquet") for name in bare.files() - before)
        both("INSERT INTO @ VALUES (4, '2020-04-01', '2020-04-01 01:00+05', 0.125); UPDATE @ SET n = n / 3 WHERE id = 1")
        fails(db, "INSERT INTO t VALUES (2, '2020-03-01')", "23505")
        Archiver(bare, bare.dir).run(f"by_{method}.t")
        db.execute("SELECT coldfront.drain('t')")
        for statement in "SELECT", "CALL coldfront.untier_table('t')":
            db.execute(statement)
            both("SELECT r::text FROM @ AS r ORDER BY id")
            both("SELECT count(*), sum(n), max(seen) FROM @ WHERE ts < '2020-03-15'")


def tiered(db, table: str) -> None:
    db.execute(f"""SET TimeZone = 'UTC'; CREATE TABLE {table} (day date NOT NULL, seen timestamp UNIQUE);
                   INSERT INTO {table} SELECT '2020-01-01', timestamp '2020-01-01' + i * interval '1 hour' FROM generate_series(1, 50) AS i;
                   CALL coldfront.tier_table('{table}', 'day', '30 days')""")
    db.execute(f"CALL coldfront.archive_now('{table}')")


def test_the_index_of_a_converted_column_is_built_in_the_background(lakes):
    with lakes["default"].server.connect() as db:
        tiered(db, "reindexed")
        db.execute("ALTER TABLE reindexed ALTER seen TYPE timestamptz")
        state = "SELECT state FROM coldfront.index_status WHERE table_name = 'reindexed'"
        wait_until("the index", lambda: db.execute(state).fetchall() == [("ready",)])
        fails(db, "INSERT INTO reindexed VALUES (current_date, '2020-01-01 05:00+00')", "23505")


def test_a_migration_does_not_deadlock_with_the_drain_of_the_compactor(lakes):
    site = lakes["default"].server
    with site.connect() as db, site.connect() as compactor, site.connect() as watcher:
        tiered(db, "migrated")
        db.execute("DELETE FROM migrated WHERE seen < '2020-01-02'")
        db.execute("SET deadlock_timeout = '10ms'; BEGIN; ALTER TABLE migrated ALTER day SET DEFAULT current_date")
        drain = Running(compactor, "SELECT coldfront._drain_changes(iceberg_table) FROM coldfront.tiered_views WHERE table_name = 'migrated'")
        waits_for(watcher, drain.pid, "Lock")
        db.execute("ALTER TABLE migrated ADD note text; COMMIT")
        drain.works()
        assert db.execute("SELECT count(*), count(note) FROM migrated").fetchone() == (27, 0)
