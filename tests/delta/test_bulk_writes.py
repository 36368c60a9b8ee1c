"""Large statements on the `wal` write path, and the DELETE of whole files. A heap table is the oracle."""

from __future__ import annotations

import os
import re
from concurrent.futures import ThreadPoolExecutor

import pyarrow.parquet
import pytest
from archive import Archiver, bound, content, make
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import Running, fails, kill_engine, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.bulk_rows": "200"}
UPDATE = "UPDATE {t} SET n = n + 1 WHERE id % 2 = 0"
DELETE_FILES = "DELETE FROM {t} WHERE part < 2"


def load(first: int, count: int = 1000) -> str:
    return f"INSERT INTO {{t}} SELECT g, g % 4, 0, 'v' || g FROM generate_series({first}, {first + count - 1}) AS g"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"bulk-{os.getpid()}", **SETTINGS) as made:
        made.connect().execute("CREATE ROLE app").connection.close()
        yield made


@pytest.fixture
def db(bare):
    """The tables `t` and `heap` have the rows 1 to 2000. Those of `t` are in four files."""
    with bare.connect() as db:
        db.execute("CREATE TABLE heap (id int, part int, n int, v text)")
        db.execute("CREATE TABLE t (LIKE heap) USING iceberg WITH (partition_by = 'part'); GRANT ALL ON t, heap TO app")
        both(db, load(1, 2000))
        yield db
    with bare.connect() as db:
        db.execute("DROP TABLE IF EXISTS t, heap")


@pytest.fixture
def other(bare, db):
    with bare.connect() as other:
        other.execute("SET lock_timeout = '30s'")
        yield other


def both(db, *statements: str, tables=("heap", "t")) -> None:
    """Runs statements on both tables and compares their results. One that names no table runs once."""
    for statement in statements:
        cursors = [db.execute(statement.format(t=name)) for name in tables[: 1 + ("{t}" in statement)]]
        results = [(c.statusmessage, c.description and sorted(c.fetchall(), key=repr)) for c in cursors]
        assert results[0] == results[-1], statement


def same(db) -> None:
    both(db, "TABLE {t}", "SELECT count(*) FROM {t}", "SELECT sum(id), sum(n) FROM {t}", "SELECT * FROM {t} WHERE id = 1998")


def undrained(db, table: str = "t") -> int:
    return db.execute("SELECT coalesce(undrained_rows, 0) FROM coldfront.stat_relations WHERE table_name = %s", [table]).fetchone()[0]


MERGE = """MERGE INTO {t} AS t USING generate_series(1001, 3000) AS g ON id = g
    WHEN MATCHED AND g % 2 = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET n = g WHEN NOT MATCHED THEN INSERT VALUES (g, 9, 9, 'm')"""


@pytest.mark.slow
def test_large_statements_bypass_the_delta(db):
    for statement in (
        load(5001) + " RETURNING *",
        "INSERT INTO {t} SELECT g, 1, 0, repeat('wide', 10000) FROM generate_series(7001, 7010) AS g",
        UPDATE + " RETURNING id, n",
        *([MERGE] if db.info.server_version >= 170000 else []),
        "DELETE FROM {t} WHERE id % 3 = 0 RETURNING v",
        DELETE_FILES,
    ):
        both(db, "UPDATE {t} SET n = -n - 1 WHERE id IN (4, 1998)", "DELETE FROM {t} WHERE id = 8", load(9001, 3))
        assert undrained(db) > 0
        both(db, "BEGIN; SET LOCAL ROLE app", statement)
        same(db)
        db.execute("RESET ROLE")
        assert undrained(db) < 250
        db.execute("SET LOCAL ROLE app; COMMIT")
        assert undrained(db) == 0
        same(db)


def test_the_threshold_counts_written_rows(db):
    both(db, load(3001, 100_000) + " WHERE g < 3200")
    assert undrained(db) == 199
    both(db, "SET coldfront.bulk_rows = 0", load(4001))
    assert undrained(db) == 1199
    db.execute("RESET coldfront.bulk_rows")
    for table in "heap", "t":
        with db.cursor().copy(f"COPY {table} (id) FROM STDIN") as copy:
            copy.write("7\n" * 200)
    assert undrained(db) == 0
    same(db)


def test_create_table_as_writes_little_wal(db):
    (start,) = db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
    db.execute("BEGIN; CREATE TABLE made USING iceberg AS SELECT g, repeat('x', 900) FROM generate_series(1, 10000) AS g")
    assert db.execute("DELETE FROM made WHERE g = 1").rowcount == 1
    db.execute("COMMIT")
    assert db.execute("SELECT pg_current_wal_insert_lsn() - %s::pg_lsn", [start]).fetchone()[0] < 2_000_000
    assert db.execute("SELECT count(*), min(g) FROM made").fetchone() == (9999, 2)


@pytest.mark.slow
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_later_statements_and_savepoints(db, level):
    db.execute(f"BEGIN ISOLATION LEVEL {level}")
    for statement in (
        load(3001), "UPDATE {t} SET n = 7 WHERE id IN (1, 3001)", "DELETE FROM {t} WHERE id = 3002", UPDATE,
        "SAVEPOINT a", "UPDATE {t} SET n = 8 WHERE id = 1998", load(5001), DELETE_FILES, "ROLLBACK TO a",
        "DELETE FROM {t} WHERE part = 3", "SELECT * FROM {t} WHERE id > 3900 FOR UPDATE", "COMMIT",
    ):  # fmt: skip
        both(db, statement)
        same(db)
    assert undrained(db) == 0


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    "statement",
    ["SELECT coldfront.drain('t')", "TRUNCATE {t}", "ALTER TABLE {t} ADD c int DEFAULT 3", "ALTER TABLE {t} RENAME v TO w", "DROP TABLE {t}"],
)
def test_ddl_after_large_statements(db, statement):
    both(db, "BEGIN", UPDATE, load(3001), "SAVEPOINT a", statement, "ROLLBACK TO a")
    same(db)
    both(db, statement, "COMMIT")
    if not statement.startswith("DROP"):
        same(db)


def test_cursors_keep_their_state(db):
    declare = "DECLARE {t}_%d CURSOR FOR TABLE {t}"
    both(db, "BEGIN", declare % 1, UPDATE, declare % 2, "DELETE FROM {t} WHERE id = 1998", load(3001), declare % 3)
    both(db, "SELECT coldfront.drain('t')", "FETCH ALL {t}_1", "FETCH ALL {t}_2", "FETCH ALL {t}_3", "COMMIT")


def test_functions_and_triggers_see_the_rows_so_far(db):
    for name in "heap", "t":
        db.execute(f"""
            CREATE TABLE seen_{name} (n bigint);
            CREATE FUNCTION count_{name}() RETURNS bigint LANGUAGE plpgsql AS $$
                DECLARE c bigint; BEGIN c := count(*) FROM {name}; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN RETURN c; END $$;
            CREATE FUNCTION log_{name}() RETURNS trigger LANGUAGE plpgsql AS $$
                BEGIN INSERT INTO seen_{name} SELECT sum(n) FROM {name}; RETURN NULL; END $$;
            CREATE TRIGGER log AFTER UPDATE ON {name} FOR EACH ROW WHEN (NEW.id % 500 = 0) EXECUTE FUNCTION log_{name}()""")
    for step in 150, 400:
        both(db, f"INSERT INTO {{t}} SELECT g, 0, CASE g % {step} WHEN 0 THEN count_{{t}}() END FROM generate_series(1, 900) AS g")
    both(db, UPDATE, "TABLE seen_{t}")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_loaders_do_not_conflict(db, other, level):
    db.execute("DROP TABLE IF EXISTS u; CREATE TABLE u (LIKE heap) USING iceberg")
    for session, table in (db, "t"), (other, "u"):
        session.execute(f"BEGIN ISOLATION LEVEL {level}; " + load(3001).format(t=table))
    for session, table in (db, "u"), (other, "t"):
        session.execute(load(5001).format(t=table))
    other.execute("COMMIT")
    if level == "REPEATABLE READ":
        assert db.execute("SELECT (SELECT count(*) FROM t), count(*) FROM u").fetchone() == (3000, 1000)
        assert db.execute("UPDATE t SET n = 1 WHERE id = 1").rowcount == 1
    db.execute("COMMIT")
    assert db.execute("SELECT (SELECT count(*) FROM t), count(*) FROM u").fetchone() == (4000, 2000)
    assert undrained(db) == (2000 if level == "SERIALIZABLE" else 0)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK TO a"])
@pytest.mark.parametrize("statement", [UPDATE, DELETE_FILES])
def test_only_writers_of_the_same_row_wait(bare, db, other, statement, end):
    for table in "heap", "t":
        db.execute("BEGIN; SAVEPOINT a; " + statement.format(t=table))
        other.execute(f"UPDATE {table} SET n = 5 WHERE id = 1999; INSERT INTO {table} VALUES (0, 0)")
        waiter = Running(other, f"UPDATE {table} SET n = n + 10 WHERE id = 2000")
        with bare.connect() as watcher:
            waits_for(watcher, waiter.pid, "Lock")
        db.execute(end)
        waiter.works()
        db.commit()
    same(db)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("lock", ["SELECT FROM {t} WHERE id = 2000 FOR SHARE", "UPDATE {t} SET n = 50, part = 7 WHERE id = 2000"])
@pytest.mark.parametrize("statement", [UPDATE, DELETE_FILES])
def test_a_large_statement_waits_for_a_locked_row(bare, db, other, statement, lock):
    for table in "heap", "t":
        other.execute("BEGIN; " + lock.format(t=table))
        waiter = Running(db, statement.format(t=table))
        with bare.connect() as watcher:
            waits_for(watcher, waiter.pid, "Lock")
        other.execute("COMMIT")
        waiter.works()
    assert undrained(db) == 0
    same(db)


def test_an_old_snapshot_cannot_change_a_replaced_row(db, other):
    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    both(db, UPDATE)
    fails(other, "UPDATE t SET n = 9 WHERE id = 2000", "40001")
    other.rollback()
    same(db)


def test_concurrent_writers_lose_no_update(bare, db):
    def run(statements):
        with bare.connect() as session:
            return sum(session.execute(statement.format(t="t")).rowcount for statement in statements)

    small = [f"UPDATE t SET n = n + 1 WHERE id = {2000 - 7 * i}; SELECT pg_sleep(0.01)" for i in range(25)]
    work = [[UPDATE] * 4, [UPDATE.replace("= 0", "= 1")] * 4, small, ["INSERT INTO t (n) SELECT 1 FROM generate_series(1, 500)"] * 4]
    with ThreadPoolExecutor(len(work)) as pool:
        assert list(pool.map(run, work)) == [4000, 4000, 25, 2000]
    assert db.execute("SELECT count(*), sum(n) FROM t").fetchone() == (4000, 10025)


@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_parallel_safe_function_sees_uncommitted_rows(db, path):
    db.execute("SELECT coldfront.set_write_path('public', 't', %s)", [path])
    function = """CREATE FUNCTION above_{t}(i int) RETURNS bigint STABLE PARALLEL SAFE LANGUAGE plpgsql
        AS 'BEGIN RETURN (SELECT count(*) FROM {t} WHERE id > i); END'"""
    both(db, "BEGIN", function, load(3001), "SET LOCAL debug_parallel_query = on")
    both(db, "SELECT above_{t}(g) FROM generate_series(1, 2) AS g", "ROLLBACK")


@pytest.mark.slow
def test_staged_files_are_not_orphans(bare, db, tmp_path):
    both(db, "BEGIN", load(3001))
    staged = bare.files()
    Compactor(bare, tmp_path).orphans_now("public.t")
    assert bare.files() >= staged
    db.execute("COMMIT")
    assert undrained(db) == 0
    same(db)


def test_a_failed_statement_leaves_nothing(db):
    fails(db, "INSERT INTO t SELECT g, 1, 1 / (g - 900) FROM generate_series(1, 1000) AS g", "22012")
    db.execute("CREATE TABLE dates (d date) USING iceberg")
    fails(db, "INSERT INTO dates SELECT CASE g WHEN 900 THEN date 'infinity' END FROM generate_series(1, 1000) AS g", "22008")
    same(db)


def test_the_rows_survive_a_restart_of_the_engine(bare, db):
    db.execute("CREATE TABLE toasted AS SELECT string_agg(md5(g::text), '') AS v FROM generate_series(1, 2000) AS g")
    both(db, "BEGIN", UPDATE, "INSERT INTO {t} SELECT g, 1, 1, v FROM toasted, generate_series(1, 40) AS g", "DROP TABLE toasted")
    kill_engine(bare)
    db.execute("COMMIT")
    assert undrained(db) == 1040
    same(db)


@pytest.mark.parametrize("statement", [UPDATE, DELETE_FILES])
def test_changes_survive_a_failure_of_the_lake_commit(db, statement):
    db.execute("ALTER TABLE coldfront_catalog.iceberg_tables ADD CONSTRAINT failing CHECK (false) NOT VALID")
    try:
        both(db, statement)
    finally:
        db.execute("ALTER TABLE coldfront_catalog.iceberg_tables DROP CONSTRAINT failing")
    assert undrained(db) == 1000
    same(db)
    db.execute("SELECT coldfront.drain('t')")
    same(db)


@pytest.mark.parametrize("statement", [UPDATE, DELETE_FILES])
def test_a_locking_cursor_skips_rows_that_were_changed_since(db, statement):
    both(db, "BEGIN", "DECLARE {t}_1 CURSOR FOR SELECT id FROM {t} WHERE id > 1960 FOR UPDATE", statement, "FETCH ALL {t}_1", "COMMIT")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_whole_files_are_deleted_without_being_read(bare, db, path):
    db.execute("SELECT coldfront.set_write_path('public', 't', %s)", [path])
    before = bare.files()
    both(db, load(3001, 2000).replace("g % 4", "nullif(10 + g % 5, 14)"))
    files = [bare.warehouse / name for name in bare.files() - before if name.endswith(".parquet")]
    assert sum(pyarrow.parquet.read_metadata(file).num_rows for file in files) == 2000
    both(db, "DELETE FROM {t} WHERE id % 7 = 0", "DELETE FROM {t} WHERE id = 3005")
    for file in files:
        file.unlink()
    kill_engine(bare)
    for condition in "part IN (10, 12)", "part IS NULL", "part = 11 OR part > 99", "id > 1500":
        both(db, "DELETE FROM {t} WHERE " + condition)
    same(db)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_only_proven_files_are_deleted_whole(db, path):
    db.execute("SELECT coldfront.set_write_path('public', 't', %s)", [path])
    both(db, "INSERT INTO {t} SELECT nullif(g, 9), 5, 0, repeat('a', 70) || g FROM generate_series(1, 300) AS g")
    for condition in (
        "true", "id > 0", "id < 2000", "id <> 5", "part = 1 AND id % 3 = 0", "part = 1 OR id = 2", "part = 1 AND id > part",
        "part IN (1, NULL)", "part NOT IN (1, NULL)", "part IN (1, 3) AND md5(v) < '8'", "v = repeat('a', 70) || 1",
        "part = (SELECT 2)", "part = 1 AND (SELECT false)", "part = 1 AND EXISTS (SELECT FROM heap WHERE id = 2)",
    ):  # fmt: skip
        both(db, f"SELECT count(*) FROM {{t}} WHERE {condition}", "BEGIN", f"DELETE FROM {{t}} WHERE {condition}", "TABLE {t}", "ROLLBACK")
    both(db, "WITH d AS (DELETE FROM {t} WHERE part < 2) DELETE FROM {t} WHERE part IN (1, 2)")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_join_fetches_only_rows_with_matching_keys(db, path):
    db.execute("SELECT coldfront.set_write_path('public', 't', %s)", [path])
    db.execute("CREATE TEMP TABLE k AS SELECT nullif(g, 1)::bigint * 100 AS id, 'v' || g AS v FROM generate_series(1, 30) AS g; ANALYZE k")
    for join, rows in ("x.id = k.id", 19), ("x.v = k.v AND x.id > 10", 20):
        both(db, update := f"UPDATE {{t}} AS x SET n = n + 1 FROM k WHERE {join}", "BEGIN")
        plan = "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, COSTS off) " + update.format(t="t")))
        assert rows <= int(re.search(r"Scan.* on t x.* rows=(\d+)", plan)[1]) < 50, plan
        db.execute("ROLLBACK")
    for source in "k", "generate_series(1700, 2100) AS k (id)", "(VALUES (5), (-7), (NULL)) AS k (id)":
        both(db, f"INSERT INTO {{t}} (id) SELECT id FROM {source} WHERE NOT EXISTS (SELECT FROM {{t}} AS x WHERE x.id = k.id) RETURNING id")
    both(db, "DELETE FROM {t} WHERE id % 4 = -3 RETURNING id")
    both(db, "DELETE FROM {t} AS x WHERE NOT EXISTS (SELECT FROM k WHERE x.id = k.id)")
    same(db)


@pytest.mark.slow
def test_large_statements_on_a_tiered_table_bypass_the_delta(bare, db, tmp_path):
    name, archiver = make(db, "public", "events", [-4, -3, -2, -1, 0], rows=500), Archiver(bare, tmp_path)
    db.execute(f"CREATE TABLE twin AS TABLE {name}")
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    db.execute("SELECT coldfront.set_write_path('public', 'events', 'wal')")
    for statement in (
        "INSERT INTO {t} (id, ts, v) SELECT id + 10000, ts, v FROM {t} RETURNING id",
        f"DELETE FROM {{t}} WHERE ts < '{bound(db, -3)} 00:00+00'",
        "UPDATE {t} SET v = v || '!' WHERE id % 2 = 0",
        f"UPDATE {{t}} SET id = id + 20000, ts = ts - interval '40 days' WHERE ts < '{bound(db, -1)} 00:00+00'",
        "DELETE FROM {t}",
    ):
        both(db, "BEGIN", statement, tables=("twin", name))
        assert undrained(db, "events") <= 200
        db.execute("COMMIT")
        assert content(db, name) == content(db, "twin")
        assert undrained(db, "events") == 0
