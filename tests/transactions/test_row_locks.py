"""Row locks on the write path `wal`: FOR SHARE is shared, and a lock is not a change."""

from __future__ import annotations

import itertools
import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for

pytestmark = pytest.mark.coldfront
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"locks-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        yield made


@pytest.fixture(params=["heap", "drained", "undrained"])
def sessions(request, bare):
    """Three sessions whose search path has a table t."""
    schema = f"s{next(NUMBERS)}"
    with bare.connect() as a, bare.connect() as b, bare.connect() as c:
        for db in (a, b, c):
            db.execute(f"CREATE SCHEMA IF NOT EXISTS {schema}; SET search_path = {schema}; SET lock_timeout = '60s'")
        a.execute(f"CREATE TABLE t (id int, v int) USING {'heap' if request.param == 'heap' else 'iceberg'}")
        a.execute("INSERT INTO t SELECT i, 0 FROM generate_series(1, 200) AS i")
        if request.param == "drained":
            a.execute("SELECT coldfront.drain('t')")
        yield a, b, c


def is_blocked(db, sql):
    fails(db, f"SET LOCAL lock_timeout = '20ms'; {sql}", "55P03")


def test_share_locks_block_only_writers(sessions):
    a, b, c = sessions
    a.execute("BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE")
    b.execute("BEGIN; SELECT FROM t WHERE id = 2 FOR SHARE")
    a.execute("SELECT FROM t WHERE id = 2 FOR KEY SHARE")
    b.execute("SELECT FROM t WHERE id = 1 FOR SHARE")
    a.execute("COMMIT")
    for sql in ("UPDATE t SET v = 1 WHERE id = 1", "DELETE FROM t WHERE id = 2", "SELECT FROM t WHERE id = 1 FOR UPDATE"):
        is_blocked(c, sql)
    assert c.execute("UPDATE t SET v = 1 WHERE id = 3").rowcount == 1


def test_a_lock_is_no_conflict_at_repeatable_read(sessions):
    a, b, c = sessions
    a.execute("BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE")
    b.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    waiting = Running(b, "UPDATE t SET v = 1 WHERE id = 1")
    waits_for(c, waiting.pid, "Lock")
    a.execute("COMMIT")
    assert waiting.works().rowcount == 1
    a.execute("UPDATE t SET v = 1 WHERE id = 2")
    fails(b, "SELECT FROM t WHERE id = 2 FOR SHARE", "40001")


def test_a_waiter_locks_the_row_that_the_holder_leaves(sessions):
    a, b, c = sessions
    locking = ["SELECT FROM t WHERE id = {} FOR UPDATE", "UPDATE t SET v = 1 WHERE id = {}"]
    for row, (first, end) in enumerate(itertools.product(locking, ["COMMIT", "ROLLBACK"]), 1):
        a.execute("BEGIN; " + first.format(row))
        with b.transaction():
            waiting = Running(b, f"SELECT v FROM t WHERE id = {row} FOR SHARE")
            waits_for(c, waiting.pid, "Lock")
            a.execute(f"UPDATE t SET v = 5 WHERE id = {row}; {end}")
            assert waiting.works().fetchall() == [(5 if end == "COMMIT" else 0,)]
            is_blocked(c, f"DELETE FROM t WHERE id = {row}")


def test_many_locks_do_not_fill_the_lock_table(sessions):
    a, b, _ = sessions
    a.execute("BEGIN; SAVEPOINT s; SELECT FROM t FOR UPDATE")
    assert b.execute("SELECT count(*) FROM pg_locks WHERE locktype = 'tuple'").fetchone()[0] <= 32
    for row in (1, 200):
        is_blocked(b, f"SELECT FROM t WHERE id = {row} FOR SHARE")
    a.execute("ROLLBACK TO s")
    assert b.execute("UPDATE t SET v = 1 WHERE id IN (SELECT id FROM t FOR UPDATE)").rowcount == 200


@pytest.mark.parametrize("sessions", ["heap", "drained"], indirect=True)
def test_a_rollback_to_a_savepoint_releases_the_table(sessions):
    a, b, _ = sessions
    a.execute("BEGIN; SAVEPOINT s; SAVEPOINT inner_one; UPDATE t SET v = 1 WHERE id = 1; RELEASE inner_one; ROLLBACK TO s")
    b.execute("ALTER TABLE t ADD w int DEFAULT 7")
    a.execute("UPDATE t SET v = w WHERE id = 1")
    assert a.execute("SELECT v FROM t WHERE id = 1").fetchall() == [(7,)]
    a.execute("ROLLBACK TO s")
    b.execute("TRUNCATE t; INSERT INTO t VALUES (1, 2)")
    assert a.execute("UPDATE t SET v = v + w RETURNING v").fetchall() == [(9,)]


@pytest.mark.parametrize("sessions", ["drained"], indirect=True)
def test_rows_stay_in_place_for_what_survives_a_rollback_to_a_savepoint(sessions):
    a, b, _ = sessions
    undone = "SAVEPOINT s; UPDATE t SET v = 1 WHERE id = 1; ROLLBACK TO s"
    for kept in [
        f"{undone}; UPDATE t SET v = 2 WHERE id = 2; {undone}",
        f"SELECT FROM t; {undone}; UPDATE t SET v = 2 WHERE id = 2; {undone}",
        "DECLARE c CURSOR FOR TABLE t FOR UPDATE; SAVEPOINT s; FETCH c; ROLLBACK TO s",
    ]:
        b.execute("INSERT INTO t VALUES (0, 0)")
        a.execute(f"BEGIN; {kept}")
        is_blocked(b, "SELECT coldfront.drain('t')")
        a.execute("COMMIT")


@pytest.mark.parametrize("sessions", ["undrained"], indirect=True)
def test_a_drain_inside_a_statement_does_not_make_it_skip_rows(sessions):
    a, _, _ = sessions
    fails(a, "UPDATE t SET v = 1 + CASE id WHEN 100 THEN coldfront.drain('t') ELSE 0 END", "55006")
    fails(a, "DECLARE c CURSOR FOR TABLE t FOR UPDATE; SELECT coldfront.drain('t'); FETCH ALL c", "55006")
