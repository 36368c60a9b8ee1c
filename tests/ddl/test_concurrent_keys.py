"""CREATE UNIQUE INDEX CONCURRENTLY blocks no writer, and becomes valid only if no two rows of either tier share a key."""

from contextlib import ExitStack

import psycopg
import pytest
import test_deferred_defaults
from probe import Running, fails
from stack import wait_until
from test_deferred_defaults import Twins

pytestmark = pytest.mark.coldfront
bare, t = test_deferred_defaults.bare, test_deferred_defaults.t
BUILD = "CREATE UNIQUE INDEX CONCURRENTLY k ON t (id)"
VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('k')"


class Sessions(ExitStack):
    def __init__(self, t: Twins):
        super().__init__()
        self.t = t
        t.create()
        t.db.execute("SET lock_timeout = '20s'")

    def open(self, sql: str = "") -> psycopg.Connection:
        db = self.enter_context(self.t.bare.connect())
        db.execute(f"SET search_path = {self.t.schema}; SET lock_timeout = '60s'")
        db.execute(f"BEGIN; {sql}" if sql else "SELECT")
        return db

    def await_blocker(self, build: Running, *blockers: psycopg.Connection) -> None:
        sql = "SELECT pg_blocking_pids(%s) && %s::int[]"
        pids = [db.info.backend_pid for db in blockers]
        wait_until("the build to wait", lambda: not build.running or self.t.db.execute(sql, [build.pid, pids]).fetchone()[0])
        assert build.running, build.error

    def hold_when_ready(self, sql: str) -> tuple[Running, psycopg.Connection, psycopg.Connection]:
        """Returns a build that waits before its last scan for two transactions. The first has a row that the index lacks."""
        first = self.open("INSERT INTO t VALUES (50)")
        build = Running(self.open(), sql)
        self.await_blocker(build, first)
        unindexed, other = self.open("INSERT INTO t VALUES (100)"), self.open("INSERT INTO t VALUES (51)")
        first.execute("COMMIT")
        self.await_blocker(build, unindexed, other)
        return build, unindexed, other


def test_writers_go_on_and_the_key_covers_cold_rows(t: Twins) -> None:
    with Sessions(t) as sessions:
        locker = sessions.open("UPDATE t SET v = 'locked' WHERE id = 1")
        build = Running(sessions.open(), BUILD)
        sessions.await_blocker(build, locker)
        t.db.execute("INSERT INTO t VALUES (10); UPDATE t SET v = 'new' WHERE id = 2; DELETE FROM t WHERE id = 3")
        locker.execute("COMMIT")
        build.works()
    assert t.db.execute(VALID).fetchall() == [(True,)]
    fails(t.db, "INSERT INTO t VALUES (4)", "23505")
    t.db.execute("REINDEX INDEX CONCURRENTLY k")
    t.db.execute("INSERT INTO t VALUES (3)")


def test_an_existing_duplicate_leaves_no_index(t: Twins) -> None:
    t.create()
    t.db.execute("INSERT INTO t VALUES (1)")
    assert fails(t.db, BUILD, "23505").diag.message_detail == "Key (id)=(1) is duplicated."
    assert t.db.execute(VALID).fetchall() == []


def test_a_block_or_a_function_builds_at_once(t: Twins) -> None:
    t.create()
    for sql in f"BEGIN; {BUILD}; COMMIT", f"DO 'BEGIN {BUILD}; END'":
        t.db.execute(sql)
        fails(t.db, "INSERT INTO t VALUES (1)", "23505")
        t.db.execute("DROP INDEX k")


def test_a_duplicate_that_a_drain_hides_from_its_writer_and_from_the_build(t: Twins) -> None:
    with Sessions(t) as sessions:
        build, unindexed, other = sessions.hold_when_ready(BUILD)
        fails(t.db, "INSERT INTO t VALUES (1)", "23505")
        late = sessions.open("INSERT INTO t VALUES (100)")
        unindexed.execute("COMMIT")
        t.drain()
        other.execute("COMMIT")
        sessions.await_blocker(build, late)
        late.execute("COMMIT")
        build.fails("23505")
    t.drain()
    for reindex in "REINDEX INDEX k", "REINDEX INDEX CONCURRENTLY k":
        fails(t.db, reindex, "23505")
    assert t.db.execute(VALID).fetchall() == [(False,)]


def test_a_row_that_is_drained_during_the_last_scan_is_no_duplicate_of_itself(t: Twins) -> None:
    with Sessions(t) as sessions:
        t.db.execute("""CREATE FUNCTION slow(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql
                        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(id) WHERE id = 100; RETURN id; END'""")
        build, unindexed, other = sessions.hold_when_ready(BUILD.replace("(id)", "(slow(id))"))
        unindexed.execute("COMMIT")
        gate = sessions.open()
        gate.execute("SELECT pg_advisory_lock(100)")
        other.execute("COMMIT")
        sessions.await_blocker(build, gate)
        t.drain()
        gate.execute("SELECT pg_advisory_unlock(100)")
        build.works()
    fails(t.db, "INSERT INTO t VALUES (100)", "23505")
