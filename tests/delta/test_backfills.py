"""Large updates and deletes of tables with keys, indexes and foreign keys. A heap table is the oracle."""

from __future__ import annotations

import os
import random
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, kill_engine, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"coldfront.drain_ms": "0", "coldfront.bulk_rows": "200", "max_prepared_transactions": "2", "autovacuum": "off"}
ROWS, COLD_ROWS = 1200, 1000
TABLES = f"""
    CREATE TABLE @_owners (id int PRIMARY KEY);
    INSERT INTO @_owners SELECT generate_series(0, 9);
    CREATE TABLE @ (id int PRIMARY KEY, day date NOT NULL, owner int REFERENCES @_owners, code text, n int, note text, tags int[]) {{using}};
    CREATE UNIQUE INDEX @_code ON @ (lower(code));
    CREATE INDEX ON @ (n); CREATE INDEX ON @ (note); CREATE INDEX ON @ USING gin (tags); CREATE INDEX ON @ ((100 / (n + 1)));
    CREATE TABLE @_items (parent int REFERENCES @ ON DELETE CASCADE);
    INSERT INTO @ SELECT i, current_date - 400 * (i <= {COLD_ROWS})::int, i % 10, 'c' || i, 0 FROM generate_series(1, {ROWS}) AS i"""
BACKFILL = "UPDATE @ SET n = n + 1, note = 'filled ' || id, tags = ARRAY[id % 7]"
# A statement writes its first 100 cold rows to the delta.
LATE_ROW = 900


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"backfills-{os.getpid()}", **SETTINGS) as made:
        made.connect().execute("CREATE ROLE app; GRANT CREATE ON DATABASE coldfront TO app").connection.close()
        yield made


def session(bare, schema: str = "s"):
    db = bare.connect()
    db.execute(f"SET ROLE app; SET search_path = {schema}; SET lock_timeout = '30s'")
    return db


@pytest.fixture
def kind():
    return "rows"


@pytest.fixture
def db(bare, kind):
    """The tables `t` and `h` have the same rows. At least the first thousand of `t` are cold."""
    with session(bare) as db:
        db.execute("CREATE SCHEMA s")
        db.execute(TABLES.format(using="").replace("@", "h"))
        db.execute(TABLES.format(using="USING iceberg" * (kind == "iceberg")).replace("@", "t"))
        if kind == "iceberg":
            db.execute("SELECT coldfront.drain('t')")
        else:
            db.execute("CALL coldfront.tier_table('t', %s)" % ("'day', '30 days'" if kind == "rows" else "'xmin', '30 days', hot_fraction => 0.1"))
            db.execute("CALL coldfront.archive_now('t')")
        yield db
    with bare.connect() as db:
        db.execute("DROP SCHEMA s CASCADE")


@pytest.fixture
def other(bare, db):
    with session(bare) as other:
        yield other


def outcome(db, statement: str):
    try:
        cursor = db.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.statusmessage, cursor.description and sorted(cursor.fetchall(), key=repr)


def both(db, *statements: str) -> None:
    """Runs statements on both tables, and compares their results. One that names no table runs once."""
    for statement in statements:
        if "@" not in statement:
            db.execute(statement)
        else:
            expected = db.execute(statement.replace("@", "h"))
            assert outcome(db, statement.replace("@", "t")) == (expected.statusmessage, expected.description and sorted(expected, key=repr)), statement


def both_fail(db, statement: str, state: str) -> None:
    for table in "ht":
        with db.transaction(force_rollback=True):
            fails(db, statement.replace("@", table), state)


def same(db) -> None:
    both(db, "TABLE @", "TABLE @_items", "SELECT count(*), sum(n) FROM @", f"SELECT * FROM @ WHERE id = {LATE_ROW}")
    both(db, f"SELECT id FROM @ WHERE note = 'filled {LATE_ROW}'", "SELECT id FROM @ WHERE tags && '{3}'", "SELECT id FROM @ ORDER BY id DESC LIMIT 400")


def written(db) -> int:
    """Returns how many cold rows have ever been changed through the delta, as far as this session knows."""
    db.execute("SELECT pg_stat_force_next_flush()")
    query = "SELECT n_tup_ins FROM pg_stat_all_tables WHERE schemaname = 'coldfront_delta' AND relname LIKE 's.t%'"
    return db.execute(query).fetchone()[0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["rows", "xmin", "iceberg"])
def test_a_backfill_bypasses_the_delta(db):
    both(db, "BEGIN", BACKFILL + " RETURNING id, n")
    same(db)
    db.execute("COMMIT")
    same(db)
    assert written(db) == 100
    assert db.execute("SELECT lake_rows FROM coldfront.table_size('t')").fetchone()[0] >= COLD_ROWS - 100
    both_fail(db, f"INSERT INTO @ (id, day) VALUES ({LATE_ROW}, current_date)", "23505")


@pytest.mark.slow
def test_before_triggers_and_joins_do_not_prevent_that(db):
    db.execute("CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.note := OLD.code; RETURN CASE WHEN OLD.id % 9 > 0 THEN NEW END; END'")
    both(db, "CREATE TRIGGER touch BEFORE UPDATE ON @ FOR EACH ROW EXECUTE FUNCTION touch()", BACKFILL)
    same(db)
    assert written(db) < 120
    both(db, "UPDATE @ SET n = o.id FROM @_owners AS o WHERE o.id = owner AND @.id % 9 > 0")
    same(db)
    assert written(db) < 240


@pytest.mark.slow
def test_a_large_delete_fires_its_foreign_keys(db):
    both(db, "INSERT INTO @_items SELECT generate_series(1, 1200, 50)", "CREATE TABLE @_kept (parent int REFERENCES @)")
    both(db, f"INSERT INTO @_kept VALUES ({LATE_ROW})")
    both_fail(db, "DELETE FROM @", "23503")
    before = written(db)
    both(db, f"DELETE FROM @ WHERE id <> {LATE_ROW} AND id % 5 < 4")
    same(db)
    assert written(db) - before <= 125


@pytest.mark.slow
def test_after_triggers_get_every_row(db):
    both(db, "CREATE TABLE @_log (old text, new text)")
    for table in "ht":
        db.execute(f"CREATE FUNCTION {table}_log() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO {table}_log VALUES (OLD, NEW); RETURN NULL; END'")
    both(db, "CREATE TRIGGER log AFTER UPDATE OR DELETE ON @ FOR EACH ROW EXECUTE FUNCTION @_log()", BACKFILL)
    both(db, "SELECT coldfront.drain('t')", "DELETE FROM @ WHERE id % 3 > 0", "TABLE @_log")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("change", "state"),
    [("id = 899", "23505"), ("id = 950", "23505"), ("code = 'C899'", "23505"), ("owner = 77", "23503"), ("n = -1", "22012"),
     ("note = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 200) AS i)", "54000"), ("id = 5000", "23503")],
)  # fmt: skip
def test_one_row_of_a_backfill_violates_a_constraint(db, change, state):
    both(db, f"INSERT INTO @_items VALUES ({LATE_ROW})")
    column, value = change.split(" = ", 1)
    both_fail(db, f"UPDATE @ SET {column} = CASE id WHEN {LATE_ROW} THEN {value} ELSE {column} END", state)
    same(db)


@pytest.mark.slow
def test_rows_that_change_a_key_or_their_tier_take_the_other_way(db):
    moves = "id = id + 5000 * (id % 50 = 0)::int, day = day + 400 * (id % 50 = 1)::int, owner = (owner + (id % 50 = 2)::int) % 10"
    both(db, f"{BACKFILL}, {moves}")
    same(db)
    assert written(db) <= 160
    both(db, "SELECT id FROM @ WHERE day >= current_date", "INSERT INTO @ (id, day, code) VALUES (900, current_date, 'new')")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_the_keys_of_a_pending_backfill_are_taken(db, level):
    both(db, f"BEGIN ISOLATION LEVEL {level}", BACKFILL)
    both_fail(db, f"INSERT INTO @ (id, day) VALUES ({LATE_ROW}, current_date)", "23505")
    both_fail(db, f"INSERT INTO @ (id, day, code) VALUES (5000, current_date, 'C{LATE_ROW}')", "23505")
    for statement in (
        "INSERT INTO @ SELECT * FROM @ ON CONFLICT DO NOTHING",
        "INSERT INTO @ SELECT * FROM @ WHERE id % 3 = 0 ON CONFLICT (id) DO UPDATE SET n = @.n + excluded.n",
        "UPDATE @ SET n = (SELECT count(*) FROM @) WHERE id % 100 = 0",
        "WITH counted AS MATERIALIZED (SELECT count(*) FROM @) DELETE FROM @ WHERE id > (TABLE counted) - 400",
        f"INSERT INTO @_items VALUES ({LATE_ROW})",
    ):
        both(db, "SAVEPOINT a", statement)
        same(db)
        both_fail(db, "INSERT INTO @ (id, day) VALUES (700, current_date)", "23505")
        db.execute("ROLLBACK TO a")
        same(db)
    db.execute("COMMIT")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["rows", "iceberg"])
def test_cursors_see_each_row_once(db):
    queries = ["SELECT id, n FROM @", "SELECT id, n FROM @ WHERE n = 1", "SELECT id FROM @ WHERE id > 5 ORDER BY id", "SELECT id FROM @ WHERE tags && '{3}'"]
    # The bounds of the committed cold rows exclude this value.
    queries.append("SELECT id, xmin IS NULL FROM @ WHERE n = 1")
    both(db, "BEGIN", BACKFILL)
    for seqscan in "on", "off":
        both(db, f"SET LOCAL enable_seqscan = {seqscan}", *(f"DECLARE @{seqscan}{at} CURSOR FOR {query}" for at, query in enumerate(queries)))
    both(db, f"UPDATE @ SET n = 50 WHERE id = {LATE_ROW}")
    both(db, *(f"FETCH ALL @{seqscan}{at}" for at in range(len(queries)) for seqscan in ("on", "off")))
    same(db)
    db.execute("COMMIT")


@pytest.mark.slow
def test_later_statements_on_other_rows_leave_a_backfill_in_its_files(db):
    db.execute("CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END'")
    both(db, "CREATE TRIGGER other AFTER UPDATE OF code ON @ FOR EACH ROW EXECUTE FUNCTION fail()", "BEGIN", f"INSERT INTO @_items VALUES ({LATE_ROW})")
    both(db, BACKFILL + " WHERE id > 500", BACKFILL + " WHERE id <= 500", f"UPDATE @ SET n = 9 WHERE id = {ROWS}", "DELETE FROM @ WHERE id = 1100")
    both(db, "INSERT INTO @_items SELECT id FROM @", "INSERT INTO @ (id, day) VALUES (1150, current_date), (-1, current_date) ON CONFLICT DO NOTHING")
    same(db)
    db.execute("COMMIT")
    same(db)
    assert written(db) < 400


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "statements",
    [
        ["CREATE TEMP TABLE @_kept AS SELECT ctid AS at FROM @ WHERE id % 300 = 0", "UPDATE @ SET n = 7 WHERE ctid IN (TABLE @_kept)"],
        ["DECLARE @ CURSOR FOR SELECT id FROM @ WHERE id = 900", "FETCH @", *["UPDATE @ SET n = n + 1 WHERE CURRENT OF @"] * 2],
        ["DECLARE @ CURSOR FOR SELECT id FROM @ WHERE id = 900 FOR KEY SHARE", "FETCH @", *["UPDATE @ SET n = n + 1 WHERE CURRENT OF @"] * 2],
        ["DELETE FROM @ WHERE id = 900", "SELECT * FROM @ WHERE id = 900 FOR KEY SHARE", "SELECT * FROM @ WHERE id = 901 FOR UPDATE"],
        ["DELETE FROM @ WHERE n = 1"],
        ["UPDATE @ SET n = g FROM generate_series(1, 1) AS g, generate_series(1, 2) AS twice WHERE id % 2 = 0", "UPDATE @ SET n = n + 1"],
    ],
)
def test_later_statements_change_the_rows_of_a_backfill(db, statements):
    both(db, "DROP TABLE @_items", "CREATE TABLE @_items ()", "BEGIN", BACKFILL, *statements)
    same(db)
    db.execute("COMMIT")
    same(db)


def test_the_strongest_lock_of_a_transaction_counts(db, other):
    """The UPDATE locks the rows that its trigger skips, in a mode that admits references."""
    both(db, "CREATE TRIGGER skip BEFORE UPDATE ON @ FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()")
    both(db, "BEGIN", "UPDATE @ SET n = (id < 600)::int", "DELETE FROM @ WHERE n = 0")
    both_fail(other, f"SELECT FROM @ WHERE id = {LATE_ROW} FOR KEY SHARE NOWAIT", "55P03")
    db.execute("COMMIT")
    both_fail(other, f"INSERT INTO @_items VALUES ({LATE_ROW})", "23503")


@pytest.mark.slow
def test_a_migration_fills_two_columns_in_one_transaction(db):
    both(db, "BEGIN", "ALTER TABLE @ ADD a int, ADD b int", "UPDATE @ SET a = id", "UPDATE @ SET b = a + 1", "ALTER TABLE @ ALTER b SET NOT NULL", "COMMIT")
    same(db)
    assert written(db) == 200


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("end", ["PREPARE", "engine"])
def test_rows_that_cannot_reach_the_lake_get_index_entries(bare, db, end):
    both(db, "BEGIN", BACKFILL)
    if end == "PREPARE":
        both(db, "PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'")
    else:
        kill_engine(bare)
        db.execute("COMMIT")
    assert written(db) == COLD_ROWS
    db.execute("SET enable_seqscan = off")
    same(db)
    both_fail(db, f"INSERT INTO @ (id, day) VALUES ({LATE_ROW}, current_date)", "23505")
    db.execute("SELECT coldfront.drain('t')")
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("ends_first", [True, False])
def test_a_backfill_does_not_stop_references_to_its_rows(bare, db, other, ends_first):
    both(db, "BEGIN", BACKFILL)
    both(other, "BEGIN", f"INSERT INTO @_items VALUES ({LATE_ROW})", f"SELECT id FROM @ WHERE id > {LATE_ROW} FOR KEY SHARE NOWAIT")
    with session(bare) as third:
        both_fail(third, f"SELECT FROM @ WHERE id = {LATE_ROW} FOR SHARE NOWAIT", "55P03")
        if ends_first:
            other.execute("COMMIT")
        db.execute("COMMIT")
        if not ends_first:
            both_fail(third, f"SELECT FROM @ WHERE id = {LATE_ROW} FOR UPDATE NOWAIT", "55P03")
            other.execute("COMMIT")
    # The other transaction has created a stub for each row that it has locked.
    assert written(other) and (written(db) == 100 + COLD_ROWS - LATE_ROW + 1) is ends_first
    same(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize(
    "statement",
    [f"UPDATE @ SET n = n + 10 WHERE id = {LATE_ROW}", f"INSERT INTO @ (id, day) VALUES ({LATE_ROW}, current_date)",
     f"UPDATE @ SET n = n + 10 WHERE id > {LATE_ROW} AND n = 0", f"SELECT FROM @ WHERE id = {LATE_ROW} LIMIT 1 FOR UPDATE",
     f"INSERT INTO @ (id, day) VALUES ({LATE_ROW}, current_date) ON CONFLICT (id) DO UPDATE SET n = @.n + 10"],
)  # fmt: skip
def test_writers_of_the_same_row_or_key_wait(bare, db, other, statement, end):
    results = []
    for table in "ht":
        db.execute(f"BEGIN; {BACKFILL}".replace("@", table))
        # This gives the row a stub, which must not let the next writer pass.
        other.execute(f"INSERT INTO {table}_items VALUES ({LATE_ROW})")
        running = Running(other, statement.replace("@", table))
        with bare.connect() as watcher:
            waits_for(watcher, running.pid, "Lock")
        db.execute(end)
        results.append(running.join().error and running.error.sqlstate)
    assert results[0] == results[1]
    # Only ON CONFLICT waits with the lock that keeps the files of the backfill from the lake.
    assert (written(db) < 300) is (end == "ROLLBACK" or "ON CONFLICT" not in statement)
    same(db)


@pytest.mark.slow
def test_backfills_beside_other_writers_lose_nothing(bare, db):
    def work(seed: int) -> int:
        choice, added = random.Random(seed), 0
        with session(bare) as own:
            for _ in range(4 if seed == 0 else 40):
                row = choice.randint(1, COLD_ROWS)
                added += own.execute("UPDATE t SET n = n + 1" + (f" WHERE id = {row}" if seed else "")).rowcount
                own.execute(f"INSERT INTO t_items VALUES ({row})")
                assert own.execute(f"INSERT INTO t (id, day) VALUES ({row}, current_date) ON CONFLICT DO NOTHING").rowcount == 0
                if seed == 0:
                    own.execute("SELECT coldfront.drain('t')")
        return added

    with ThreadPoolExecutor(4) as pool:
        added = sum(pool.map(work, range(4)))
    assert db.execute("SELECT count(*), count(DISTINCT id), sum(n) FROM t").fetchone() == (ROWS, ROWS, added)


@pytest.mark.slow
def test_a_pass_returns_the_space_that_small_batches_have_taken(db):
    db.execute("SET coldfront.bulk_rows = 0")
    size = "SELECT pg_total_relation_size('t')"
    (before,) = db.execute(size).fetchone()
    for _ in range(2):
        for first in range(1, COLD_ROWS, 250):
            both(db, f"UPDATE @ SET n = n + 1, note = repeat(md5(id::text), 20) WHERE id BETWEEN {first} AND {first + 249}")
        db.execute("SELECT coldfront.drain('t')")
    assert written(db) == 2 * COLD_ROWS and db.execute(size).fetchone()[0] > 4 * before
    db.execute("CALL coldfront.archive_now('t')")
    assert db.execute(size).fetchone()[0] <= before
    same(db)
    files = "SELECT array_agg(pg_relation_filenode(indexrelid) ORDER BY indexrelid) FROM pg_index WHERE indrelid = 't'::regclass"
    rebuilt = db.execute(files).fetchone()
    db.execute("CALL coldfront.archive_now('t')")
    assert db.execute(files).fetchone() == rebuilt


def test_a_deletion_writes_three_wal_records(db):
    db.execute("ALTER TABLE t_items DROP CONSTRAINT t_items_parent_fkey; DELETE FROM t WHERE id = 1")
    (plan,) = db.execute("EXPLAIN (ANALYZE, WAL, FORMAT JSON) DELETE FROM t WHERE id BETWEEN 101 AND 190").fetchone()[0]
    assert 3 * 90 <= plan["Plan"]["WAL Records"] < 3.3 * 90
