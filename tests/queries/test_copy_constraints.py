"""COPY from Parquet into a table with constraints and keys bypasses the session, with the verdicts and errors of a heap table."""

from __future__ import annotations

import itertools
import os

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import wait_until

pytestmark = pytest.mark.coldfront
COLUMNS = "id int, k int, v text, c char(4), f float8, n numeric(8, 2)"
ROWS = """SELECT i AS id, nullif(i % 100, 7) AS k, CASE WHEN i % 50 > 0 THEN 'v' || i END AS v, 'ab'::char(4) AS c,
    CASE i WHEN 5 THEN '-0' ELSE i::float8 END AS f, (i / 4.0)::numeric(8, 2) AS n FROM generate_series({}, {}) AS i"""
FIELDS = ("sqlstate", "message_primary", "message_detail", "constraint_name", "table_name", "context")
_numbers = itertools.count()


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"constraints-{os.getpid()}", fsync="off", autovacuum="off", **{"coldfront.drain_ms": "0", "coldfront.bulk_rows": "200"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE loader IN ROLE pg_read_server_files")
            db.execute("CREATE FUNCTION noisy(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN true; END'")
        yield made


class Twins:
    """A table t in two schemas, each with its session."""

    def __init__(self, bare: Bare, db: psycopg.Connection, heap: psycopg.Connection) -> None:
        self.bare, self.db, self.heap, self.schema = bare, db, heap, f"s{next(_numbers)}"
        for session, schema, method in (db, self.schema, "iceberg"), (heap, f"{self.schema}_heap", "heap"):
            session.execute(f"CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO loader; SET search_path = {schema}, public")
            session.execute(f"SET default_table_access_method = {method}")

    def copy(self, first: int = 1, last: int = 300, query: str = ROWS) -> str:
        """Writes a file, and returns the statement that loads it."""
        path = self.bare.run_dir / f"{next(_numbers)}.parquet"
        self.heap.execute(f"COPY ({query.format(first, last)}) TO '{path}'")
        return f"COPY t FROM '{path}'"

    def agree(self, *statements: str):
        """Returns the last statement's SQLSTATE, rows or row count."""
        for statement in statements:
            outcomes = []
            for session in self.db, self.heap:
                try:
                    cursor = session.execute(statement)
                    outcomes.append([cursor.fetchall() if cursor.description else cursor.rowcount])
                except psycopg.Error as error:
                    outcomes.append([getattr(error.diag, field) for field in FIELDS])
            assert outcomes[0] == outcomes[1], statement
        return outcomes[0][0]

    def has_bypassed_heap(self) -> bool:
        """If the table has an index, only a direct load does. A deleted cold row takes one page, and a file would take three."""
        return self.db.execute("SELECT pg_relation_size('t') <= 8192").fetchone()[0]


@pytest.fixture
def twins(bare):
    with bare.connect() as db, bare.connect() as heap:
        made = Twins(bare, db, heap)
        yield made
        made.agree("RESET ROLE", "SELECT * FROM t ORDER BY id, k")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize(
    ("constraint", "verdict"),
    [
        ("CHECK (k >= 0 AND n > 0), CHECK (f >= 0), CHECK (c IN ('ab', 'cd')), PRIMARY KEY (id), UNIQUE (v), UNIQUE (k, f)", "direct"),
        ("CHECK (n * 4 = id), CHECK (v ~ '^v' AND octet_length(c) = 4), CHECK (k = 0 OR 100 / k > 0), CHECK (current_user = 'loader')", "direct"),
        ("CHECK (noisy(id))", "ordinary"),
        ("CHECK (random() < 2)", "ordinary"),
        ("UNIQUE (id) DEFERRABLE", "ordinary"),
        ("CHECK (id < 300)", "23514"),
        ("CHECK (k IS NOT NULL)", "23514"),
        ("CHECK (false)", "23514"),
        ("CHECK (length(v) < 4)", "23514"),
        ("CHECK (f::text <> '-0')", "23514"),
        ("CHECK (100 / k > 0 OR id > 0)", "22012"),
        ("CHECK (id * 10000000 > 0)", "22003"),
        ("UNIQUE (k)", "23505"),
        ("UNIQUE NULLS NOT DISTINCT (v)", "23505"),
        ("PRIMARY KEY (v)", "23502"),
    ],
)
def test_constraints_accept_and_reject_what_they_do_on_a_heap(twins, constraint, verdict):
    load = twins.copy()
    twins.agree(f"CREATE TABLE t ({COLUMNS}, {constraint}); CREATE INDEX ON t (k)", "GRANT INSERT ON t TO loader", "SET ROLE loader")
    outcome = twins.agree("SET constraint_exclusion = on", load)
    assert (outcome if outcome != 300 else "direct" if twins.has_bypassed_heap() else "ordinary") == verdict


def test_what_indexes_reject(twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS})", "CREATE UNIQUE INDEX ON t (k) WHERE id <= 100", "CREATE INDEX ON t (v)")
    assert twins.agree(twins.copy()) == 300 and twins.has_bypassed_heap()
    long = ROWS.replace("'v' || i", "(SELECT string_agg(md5(j::text), '') FROM generate_series(1, 100) AS j)")
    fails(twins.db, twins.copy(301, 600, long), "54000")
    assert twins.agree(twins.copy(100, 400)) == "23505"
    assert twins.agree("CREATE INDEX ON t ((1 / (id - 500)))", twins.copy(301, 600)) == "22012"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_keys_before_and_after_a_load(twins, path):
    twins.agree(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))")
    twins.db.execute(f"SELECT coldfront.set_write_path(current_schema, 't', '{path}')")
    twins.agree(twins.copy(), "BEGIN", "LOCK t", "DELETE FROM t WHERE id = 300", "SAVEPOINT s", twins.copy(300, 600), "ROLLBACK TO s")
    assert twins.agree(twins.copy(300, 600)) == 301 and twins.has_bypassed_heap()
    for duplicate in "INSERT INTO t VALUES (450)", twins.copy(600, 900):
        assert twins.agree("SAVEPOINT s", duplicate) == "23505"
        twins.agree("ROLLBACK TO s")
    twins.agree("INSERT INTO t VALUES (451), (601) ON CONFLICT (id) DO UPDATE SET k = -1", "SELECT * FROM t WHERE id = 452", "COMMIT")
    # Other engines see the whole transaction.
    assert path == "lake" or twins.db.execute("SELECT coldfront.drain('t')").fetchone() == (0,)
    assert twins.agree("INSERT INTO t VALUES (1000)", twins.copy(800, 1100)) == "23505"


def test_a_new_table_is_loaded_directly_and_keeps_its_key(twins):
    twins.agree("BEGIN", f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id), CHECK (id > 0))", twins.copy(), "TRUNCATE t", twins.copy(), "COMMIT")
    assert twins.has_bypassed_heap() and twins.agree("INSERT INTO t VALUES (1)") == "23505"


def test_an_index_finds_staged_rows(twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS})", "CREATE INDEX ON t (id)", twins.copy())
    twins.db.execute("SELECT coldfront.prewarm('t_id_idx'); SET enable_seqscan = off")
    twins.agree("BEGIN", twins.copy(301, 600))
    assert twins.has_bypassed_heap()
    reads = ("SELECT * FROM t WHERE id = 400", "SELECT * FROM t ORDER BY id DESC LIMIT 3", "SELECT max(id) FROM t")
    twins.agree(*reads, "UPDATE t SET k = -1 WHERE id = 400", "DELETE FROM t WHERE id = 600", *reads, "COMMIT", *reads)


def test_rows_that_pass_through_the_session_are_still_a_bulk_write(twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS})", twins.copy(), "ALTER TABLE t ADD CHECK (id > 300) NOT VALID")
    assert twins.agree(twins.copy(301, 600)) == 300 and twins.has_bypassed_heap()


def test_concurrent_writers_cannot_duplicate_a_key(bare, twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))")
    with bare.connect(options=f"-c search_path={twins.schema}") as other:
        # The load waits for an uncommitted duplicate.
        other.execute("BEGIN; INSERT INTO t VALUES (5)")
        load = Running(twins.db, twins.copy())
        waits_for(twins.heap, load.pid, "Lock")
        other.execute("COMMIT")
        load.fails("23505")
        # An open transaction blocks no writer that it would not block on a heap.
        twins.agree("BEGIN", twins.copy(301, 600))
        other.execute("INSERT INTO t VALUES (6)")
        twins.agree("COMMIT", "BEGIN", "LOCK t IN EXCLUSIVE MODE", twins.copy(601, 900))
        insert = Running(other, "INSERT INTO t VALUES (700)")
        # Within a transaction, pg_stat_activity would keep showing its first state.
        with bare.connect() as watcher:
            waits_for(watcher, insert.pid, "Lock")
        twins.agree("COMMIT")
        insert.fails("23505")
    twins.heap.execute("INSERT INTO t VALUES (5), (6)")


@pytest.mark.parametrize("drains", [False, True])
def test_a_duplicate_that_arrives_during_the_search(bare, twins, drains):
    twins.agree(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))")
    with bare.connect(options=f"-c search_path={twins.schema}") as other:
        other.execute("BEGIN; INSERT INTO t VALUES (5)" + "; SELECT coldfront.drain('t')" * drains)
        load = Running(twins.db, twins.copy())
        # The load polls for its lock after the first search. If this misses that, the ordinary COPY has the same result.
        waiting = "SELECT wait_event = 'ColdfrontTurn' OR wait_event_type = 'Lock' FROM pg_stat_activity WHERE pid = %s"
        wait_until("the load to wait", lambda: twins.heap.execute(waiting, [load.pid]).fetchone()[0])
        other.execute("COMMIT")
        load.fails("23505")
    twins.heap.execute("INSERT INTO t VALUES (5)")


def test_a_load_blocks_no_row_lock_that_its_table_lock_admits(bare, twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))", "CREATE TABLE child (id int REFERENCES t) USING heap", twins.copy())
    twins.agree("BEGIN", "LOCK t IN SHARE ROW EXCLUSIVE MODE", twins.copy(301, 600))
    for schema in f"{twins.schema}_heap", twins.schema:
        with bare.connect(options=f"-c search_path={schema} -c lock_timeout=2s") as other:
            other.execute("INSERT INTO child VALUES (1); SELECT FROM t WHERE id = 2 FOR UPDATE")
    twins.agree("COMMIT")


def test_a_slow_search_is_not_repeated_while_writers_wait(twins):
    twins.agree(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))", "INSERT INTO t VALUES (0)")
    original = twins.heap.execute("SELECT pg_get_functiondef('coldfront._duplicates_query'::regproc)").fetchone()[0]
    twins.heap.execute(original.replace("BEGIN", "BEGIN RETURN 'SELECT 1 WHERE pg_sleep(0.6) IS NULL';", 1))
    try:
        assert twins.agree(twins.copy()) == 300 and not twins.has_bypassed_heap()
    finally:
        twins.heap.execute(original)
