"""The engine admits only what it can hold, and its queue waits for no client."""

from __future__ import annotations

import os
from contextlib import ExitStack, contextmanager

import pytest
from bare import Bare
from conftest import SCRATCH
from engine_load import JOIN, LOOKUP, REPORT, at_once, load, pause_cursor
from metrics import engine_counter, scrape, total
from ports import free_port
from probe import Running, fails, waits_for
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS, PORT = 400_000, free_port()
# It runs for hours.
ENDLESS = "SELECT count(*) FROM sales AS a JOIN sales AS b ON a.amount / 500 = b.amount / 500 AND a.token || a.token || a.token < b.token || b.token || b.token"
# So does this. With 350 its hash table takes 70% of the memory, and with 520 it takes 95%.
LARGE = "SELECT count(*) FROM sales AS a JOIN sales AS b ON a.amount / 1000 = b.amount / 1000 AND rpad(a.token, {0}, 'x') < rpad(b.token, {0}, 'y')"


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "coldfront.engine_memory_total_mb": "256MB", "coldfront.engine_metrics_listen": f"127.0.0.1:{PORT}"}
    with Bare(SCRATCH / f"queue-{os.getpid()}", **settings) as made:
        with made.connect() as db:
            load(db, ROWS)
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection


@pytest.fixture(scope="module")
def expected(bare):
    with bare.connect(options="-c coldfront.whole_queries=off") as db:
        db.execute("CREATE TEMPORARY TABLE sales AS TABLE sales")
        return db.execute(REPORT).fetchall()


def queued() -> float:
    return total(scrape(PORT), "engine_queued_statements")


def cancel(statement: Running) -> None:
    wait_until("the statement to end", lambda: statement.connection.cancel() or not statement.running)
    statement.fails("57014")


def waits_in_queue(db, statement: Running) -> None:
    waits_for(db, statement.pid, "ColdfrontQueue" if db.info.server_version >= 170000 else "Extension")


@contextmanager
def occupied(bare, count=10):
    """Starts endless reports. Each further one waits twice as long as the last, so a report behind them waits for minutes."""
    with ExitStack() as stack:
        for _ in range(count):
            stack.callback(cancel, Running(stack.enter_context(bare.connect()), ENDLESS))
        wait_until("the reports to queue", lambda: queued() >= count - 4)
        yield


@pytest.mark.slow
def test_many_reports_at_once(bare, expected):
    before = engine_counter(PORT, "repeated_statements")
    assert at_once(bare, 12, lambda db, _: db.execute(REPORT).fetchall()) == [expected] * 12
    assert engine_counter(PORT, "repeated_statements") > before


def test_the_wait_can_be_seen_and_canceled_and_others_pass_it(bare, db, expected):
    with occupied(bare), bare.connect() as waiting:
        report = Running(waiting, REPORT)
        waits_in_queue(db, report)
        assert {token for _, token in db.execute(LOOKUP.format(7))}
        assert db.execute("SELECT sum(amount) FROM sales WHERE id = 1234").fetchone() == (234,)
        assert len(db.execute("SELECT * FROM sales ORDER BY id DESC LIMIT 3").fetchall()) == 3
        db.execute("UPDATE sales SET amount = amount + 1000 WHERE id = 1000")
        assert db.execute("SELECT coldfront.drain('sales')").fetchone()[0] > 0
        assert report.running
        cancel(report)
        waiting.execute("SET statement_timeout = 200")
        fails(waiting, REPORT, "57014")
    assert db.execute(REPORT).fetchall() == expected
    assert queued() == 0


@pytest.mark.slow
def test_paused_cursors_starve_nobody_and_lose_no_row(bare, db, expected):
    before = engine_counter(PORT, "parked_streams")
    with ExitStack() as stack:
        cursors = [stack.enter_context(bare.connect()) for _ in range(10)]
        first_rows = [pause_cursor(cursor) for cursor in cursors]
        assert db.execute(REPORT).fetchall() == expected
        assert engine_counter(PORT, "parked_streams") > before
        for cursor, first in list(zip(cursors, first_rows, strict=True))[::9]:
            ids = [row[0] for row in first + cursor.execute("FETCH ALL FROM paused").fetchall()]
            assert sorted(ids) == list(range(1, ROWS + 1))


@pytest.mark.slow
def test_a_session_does_not_wait_for_its_own_cursors(db, expected):
    with db.transaction():
        for number in range(10):
            db.execute(f"DECLARE c{number} CURSOR FOR {JOIN}; FETCH 1 FROM c{number}")
        assert db.execute(REPORT).fetchall() == expected
        assert db.execute("MOVE ALL FROM c0").rowcount == ROWS - 1


@pytest.mark.slow
def test_a_statement_that_waits_for_a_lock_gives_up_its_place(bare, db):
    """The engine starts on the cold rows ahead of their use, and the lock's holder then needs the engine itself."""
    db.execute("CREATE TABLE tiered (ts date, token text)")
    db.execute("INSERT INTO tiered SELECT date '2020-01-01', token FROM sales; INSERT INTO tiered VALUES (current_date, 'hot')")
    db.execute("CALL coldfront.tier_table('tiered', 'ts', hot_period => '30 days')")
    db.execute("CALL coldfront.archive_now('tiered')")
    query = "SELECT count(*) FROM (SELECT token, count(*) FROM tiered GROUP BY token) AS t WHERE (SELECT pg_advisory_xact_lock_shared(1)::text = '')"
    db.execute("SELECT pg_advisory_lock(1)")
    with ExitStack() as stack:
        blocked = [Running(stack.enter_context(bare.connect()), query) for _ in range(4)]
        for statement in blocked:
            waits_for(db, statement.pid, "Lock")
        db.execute(REPORT)
        db.execute("SELECT pg_advisory_unlock(1)")
        assert [statement.works().fetchall() for statement in blocked] == [[(ROWS + 1,)]] * 4


def test_a_statement_that_starts_again_reads_the_same_state(bare, db):
    with bare.connect() as writer, writer.transaction(force_rollback=True):
        writer.execute("DELETE FROM sales WHERE id <= 10")
        with occupied(bare):
            report = Running(writer, "SELECT count(DISTINCT token) FROM sales")
            waits_in_queue(db, report)
            db.execute("INSERT INTO sales (id, token) VALUES (-1, 'later')")
        assert report.works().fetchall() == [(ROWS - 10,)]
    db.execute("DELETE FROM sales WHERE id = -1")


@pytest.mark.slow
def test_a_statement_that_fails_alone_still_fails(bare, db):
    with bare.connect() as other:
        pause_cursor(other)
        before = engine_counter(PORT, "repeated_statements", cause="memory")
        db.execute("SET temp_file_limit = '1MB'")
        fails(db, "SELECT count(DISTINCT a.token || b.token) FROM sales AS a JOIN sales AS b USING (amount)", "53200", "53400")
        assert engine_counter(PORT, "repeated_statements", cause="memory") == before + 1
        assert other.execute("MOVE ALL FROM paused").rowcount == ROWS - 10


@pytest.mark.slow
def test_a_cursor_with_endless_rows_is_parked_only_in_part(bare, db, expected):
    with ExitStack() as stack:
        endless = stack.enter_context(bare.connect())
        endless.execute("SET temp_file_limit = '60MB'")
        endless.execute(f"BEGIN; DECLARE c CURSOR FOR {ENDLESS.replace('count(*)', 'a.id, a.token, b.token')}; FETCH 10 FROM c")
        for _ in range(4):
            pause_cursor(stack.enter_context(bare.connect()))
        assert db.execute(REPORT).fetchall() == expected
        # These rows exceed its limit on spill files.
        assert endless.execute("MOVE 1200000 FROM c").rowcount == 1_200_000


@contextmanager
def beside_a_large_report(bare, width: int, used_mb: int):
    with bare.connect() as watcher, bare.connect() as connection, ExitStack() as stack:
        stack.callback(cancel, Running(connection, LARGE.format(width)))
        used = "SELECT (r ->> 'mb')::int FROM duckdb.query('SELECT sum(memory_usage_bytes)::bigint >> 20 AS mb FROM duckdb_memory()') AS r"
        wait_until("the report to take its memory", lambda: watcher.execute(used).fetchone()[0] >= used_mb)
        yield


@pytest.mark.slow
def test_a_report_in_another_database_passes_one_that_has_most_of_the_memory(bare, db):
    db.execute("CREATE DATABASE other")
    with bare.connect(dbname="other") as other:
        other.execute("CREATE EXTENSION coldfront; SET search_path = public; SET statement_timeout = '45s'")
        load(other, 300_000)
        with beside_a_large_report(bare, 350, 160):
            assert other.execute("SELECT count(DISTINCT amount) FROM sales").fetchone() == (1000,)


@pytest.mark.slow
def test_a_report_gets_its_answer_beside_one_that_has_nearly_all_memory(bare, db, expected):
    db.execute("SET statement_timeout = '60s'")
    with beside_a_large_report(bare, 520, 235):
        assert db.execute(REPORT).fetchall() == expected


def test_the_many_reports_of_one_role_do_not_exclude_another(bare, db):
    db.execute("CREATE ROLE analyst LOGIN; GRANT SELECT ON sales TO analyst")
    with occupied(bare, 16), bare.connect(user="analyst", options="-c statement_timeout=60s") as other:
        assert other.execute("SELECT count(DISTINCT amount % 1000) FROM sales").fetchone() == (1000,)
