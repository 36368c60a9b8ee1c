"""Scans skip the pages that a drain has emptied, and find each row that is stored there later."""

import os

import pytest
from conftest import SCRATCH
from orders import Shop
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

ROWS = 2000
QUERIES = ["SELECT sum(n * n) FROM t", "SELECT n FROM t WHERE n > 0 AND random() < 2", "SELECT n FROM t WHERE n > 0 AND ctid IS NOT NULL"]


@pytest.fixture(scope="module")
def bare():
    with Shop(SCRATCH / f"dead-pages-{os.getpid()}") as bare:
        yield bare


@pytest.fixture
def db(bare):
    """The table has 500 pages of rows that wait for a drain."""
    with bare.connect(prepare_threshold=None) as db:
        db.execute("""DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, n int, pad text) USING iceberg;
                      ALTER TABLE t SET (vacuum_truncate = off)""")
        db.execute(f"INSERT INTO t SELECT i, 0, repeat('x', 1800) FROM generate_series(1, {ROWS}) AS i")
        yield db


def pages_read(db, query):
    plan = db.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]
    return plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]


def drain_until_skipped(db):
    db.execute("SELECT coldfront.drain('t')")
    assert db.execute("SELECT pg_relation_size('t') / 8192").fetchone()[0] >= 500
    wait_until("the pages to be skipped", lambda: max(pages_read(db, query) for query in QUERIES) < 100)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO t VALUES (0, 1)",
        "INSERT INTO t VALUES (0, 1) ON CONFLICT DO NOTHING",
        "COPY t (id, n) FROM PROGRAM 'echo 0,1' (FORMAT csv)",
        "UPDATE t SET n = 1 WHERE id = 5",
        # The second statement moves the rows of a bulk write to the heap part.
        "SET LOCAL coldfront.bulk_rows = 1; UPDATE t SET pad = '' WHERE id < 9; RESET coldfront.bulk_rows; UPDATE t SET n = 1 WHERE id = 5",
    ],
)
def test_a_new_row_in_a_skipped_page_is_found(bare, db, write):
    drain_until_skipped(db)
    # New rows then go to the first page.
    db.execute("VACUUM t")
    with bare.connect() as writer, writer.transaction():
        writer.execute(write)
        assert writer.execute(QUERIES[0]).fetchall() == [(1,)]
        # These scans see no row in the page, and must not take it for dead.
        assert [db.execute(query).fetchall() for query in QUERIES] == [[(0,)], [], []]
    assert [db.execute(query).fetchall() for query in QUERIES] == [[(1,)]] * 3


def test_an_older_snapshot_keeps_its_rows(bare, db):
    with bare.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        db.execute("DELETE FROM t")
        for _ in range(2):
            assert db.execute("SELECT count(*) FROM t").fetchone() == (0,)
        assert old.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)


def test_rows_between_dead_pages_are_found_in_one_scan(db):
    kept = [1, 128, 129, 700, 1500, ROWS]
    db.execute("DELETE FROM t WHERE id <> ALL (%s)", [kept])
    wait_until("the pages to be skipped", lambda: pages_read(db, QUERIES[2]) < 250)
    for query in "SELECT id FROM t WHERE random() < 2", "SELECT id FROM t WHERE ctid IS NOT NULL", "SELECT DISTINCT id FROM t":
        assert sorted(id for (id,) in db.execute(query)) == kept


@pytest.mark.slow
def test_rows_that_were_stored_while_the_table_was_a_heap_are_found(db):
    db.execute("CREATE TABLE h AS SELECT id, pad, now() - interval '1 year' AS ts FROM t LIMIT 0")
    db.execute("CALL coldfront.tier_table('h', time_column => 'ts', hot_period => '30 days')")
    db.execute("CALL coldfront.archive_now('h')")
    db.execute("INSERT INTO h SELECT id, pad, now() FROM t; DELETE FROM h")
    wait_until("the pages to be skipped", lambda: pages_read(db, "SELECT ctid FROM h") < 100)
    db.execute("CALL coldfront.untier_table('h')")
    db.execute("VACUUM (TRUNCATE off) h")
    db.execute("INSERT INTO h VALUES (1, '', now())")
    db.execute("CALL coldfront.tier_table('h', time_column => 'ts', hot_period => '30 days')")
    assert db.execute("SELECT id FROM h WHERE ctid IS NOT NULL").fetchall() == [(1,)]


@pytest.mark.slow
def test_a_copy_of_a_template_with_the_oid_of_a_dropped_one_has_its_rows(bare):
    with bare.connect() as db:
        db.execute("CREATE DATABASE original")
        with bare.connect(dbname="original") as original:
            original.execute("""CREATE EXTENSION IF NOT EXISTS coldfront;
                                CREATE TABLE t AS SELECT repeat('x', 1800) AS pad, now() AS ts FROM generate_series(1, 400)""")
            original.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
            original.execute("CALL coldfront.archive_now('t')")
        for _ in range(2):
            db.execute("CREATE DATABASE staging TEMPLATE original OID 90000")
            with bare.connect(dbname="staging") as staging:
                assert staging.execute("SELECT count(ctid) FROM t").fetchone() == (400,)
                staging.execute("DELETE FROM t")
                wait_until("the pages to be skipped", lambda: pages_read(staging, "SELECT ctid FROM t") < 50)
            db.execute("DROP DATABASE staging (FORCE)")


def test_the_drain_worker_reads_a_backlog_only_to_drain_it(bare):
    """Only the COMMIT starts a worker. One that had just found the table empty would count the new rows for its metrics."""
    with bare.connect() as db:
        db.execute("CREATE TABLE backlog (pad text) USING iceberg; SET coldfront.commit_wait = 'lake'")
        db.execute(f"INSERT INTO backlog SELECT repeat('x', 1800) FROM generate_series(1, {ROWS})")
        # A worker reports its statistics when it exits.
        wait_until("the worker to exit", lambda: db.execute("SELECT FROM pg_stat_activity WHERE backend_type = 'coldfront drain'").rowcount == 0)
        [(rows_read,)] = db.execute("SELECT seq_tup_read FROM pg_stat_user_tables WHERE relid = 'backlog'::regclass")
        assert ROWS <= rows_read < 2 * ROWS
