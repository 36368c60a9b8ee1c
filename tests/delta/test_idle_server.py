"""The background workers of an idle server visit no table, and yet they miss no work."""

from __future__ import annotations

import os

import psycopg
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from metrics import scrape
from probe import engine_of
from stack import free_port, wait_until

pytestmark = pytest.mark.coldfront
HTTP = f"127.0.0.1:{free_port()}"
SETTINGS = {"fsync": "off", "track_functions": "all", "max_prepared_transactions": "2", "autovacuum": "off"}
STACK_SETTINGS = SETTINGS
CALLS = "SELECT coalesce(sum(calls), 0) FROM pg_stat_user_functions WHERE funcname = ANY (%s)"
SCANS = "SELECT sum(seq_scan) FROM pg_stat_all_tables WHERE schemaname = 'coldfront_delta'"
UNDRAINED = "SELECT count(*) FROM coldfront.tiered_views WHERE coldfront._has_rows(coldfront._delta(foreign_table))"


def value(db: psycopg.Connection, sql: str, *parameters):
    return db.execute(sql, parameters or None).fetchone()[0]


def configure(db: psycopg.Connection, name: str, setting: object) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.{name} = '{setting}'")
    db.execute("SELECT pg_reload_conf()")


def await_calls(db: psycopg.Connection, function: str, count: int) -> None:
    goal = value(db, CALLS, [function]) + count
    wait_until(f"calls of {function}", lambda: value(db, CALLS, [function]) >= goal)


def is_quiet(db: psycopg.Connection) -> bool:
    """Returns whether three drain workers in a row have visited no table."""

    def visits() -> tuple:
        return value(db, SCANS), value(db, CALLS, ["_due_drains", "_report_deltas", "_tables_to_recover"])

    before = visits()
    await_calls(db, "_upkeep_tasks", 3)
    return visits() == before


def await_drains(db: psycopg.Connection) -> None:
    """The periodic sweep comes too late to satisfy this."""
    wait_until("the drains", lambda: value(db, UNDRAINED) == 0, 20)
    wait_until("the workers to visit no table", lambda: is_quiet(db), 20)


def stop_drains(db: psycopg.Connection) -> None:
    configure(db, "drain_ms", 0)
    wait_until("the setting", lambda: value(db, "SHOW coldfront.drain_ms") == "0")
    wait_until("the worker to end", lambda: not value(db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'coldfront drain'"))


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"idle-{os.getpid()}", **SETTINGS, **{"coldfront.engine_metrics_listen": HTTP}) as made:
        with made.connect() as db:
            for name in "abc":
                db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT 1 AS id")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        configure(connection, "drain_ms", 50)
        await_drains(connection)
        yield connection


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["INSERT INTO a VALUES (2)", "SELECT FROM a FOR UPDATE", "BEGIN; SELECT FROM a FOR UPDATE; ROLLBACK"])
def test_a_write_starts_no_sweep(db, statement):
    sweeps = value(db, CALLS, ["_due_drains"])
    db.execute(statement)
    await_drains(db)
    assert value(db, CALLS, ["_due_drains"]) == sweeps


def test_a_prepared_transaction(bare, db):
    db.execute("BEGIN; INSERT INTO a VALUES (3); PREPARE TRANSACTION 'p'")
    await_calls(db, "_upkeep_tasks", 3)
    with bare.connect() as other:
        other.execute("COMMIT PREPARED 'p'")
    await_drains(db)


def test_a_table_that_is_locked_during_a_sweep(bare, db):
    stop_drains(db)
    db.execute("INSERT INTO a VALUES (4); CREATE TABLE d USING iceberg AS SELECT 1 AS id")
    with bare.connect() as other, other.transaction():
        other.execute("LOCK a")
        configure(db, "drain_ms", 50)
        wait_until("another table's drain", lambda: value(db, "SELECT NOT coldfront._has_rows(coldfront._delta(foreign_table)) "
                                                              "FROM coldfront.tiered_views WHERE table_name = 'd'"))  # fmt: skip
    await_drains(db)


def test_an_overflow_of_the_list(db):
    stop_drains(db)
    db.execute("INSERT INTO a VALUES (5)")
    # These requests take all entries. The second write finds none that it could replace.
    db.execute("INSERT INTO b SELECT count(coldfront._request_mark(n::oid)) FROM generate_series(4000000001, 4000000600) AS n")
    assert value(db, UNDRAINED) == 2
    configure(db, "drain_ms", 50)
    await_drains(db)


def test_a_new_engine_gets_the_metrics_of_idle_tables(bare, db):
    def shown() -> bool:
        return 'table="public.c"' in scrape(HTTP)

    wait_until("the metrics", shown, 20)
    old = engine_of(bare.pg.daemon.process())
    old.kill()
    wait_until("the metrics of a new engine", lambda: engine_of(bare.pg.daemon.process()) not in (None, old) and shown(), 20)


def test_the_check_for_maintenance_visits_only_due_tables(db):
    db.execute("UPDATE coldfront.tiered_views SET created_at = now() - interval '2 min'")
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, compact_schedule) "
               "SELECT schema_name, table_name, '' FROM coldfront.tiered_views WHERE table_name <> 'a'")  # fmt: skip
    stop_drains(db)
    configure(db, "auto_maintenance", "on")
    try:
        wait_until("the setting", lambda: value(db, "SHOW coldfront.auto_maintenance") == "on")
        with db.transaction():
            own = "SELECT pg_stat_get_xact_function_calls('coldfront._is_self_maintained'::regproc)"
            due = db.execute("SELECT tasks FROM coldfront._due_maintenance()").fetchall()
            assert due in ([], [(["compact"],)]) and (value(db, own) or 0) == len(due)
    finally:
        configure(db, "auto_maintenance", "off")


@pytest.mark.slow
def test_a_crash_and_a_promotion(bare, db):
    stop_drains(db)
    db.execute("INSERT INTO a VALUES (6)")
    db.execute("BEGIN; INSERT INTO b VALUES (6); PREPARE TRANSACTION 'p'")
    standby = recovery.base_backup(bare, "-R")
    standby.settings["coldfront.engine_metrics_listen"] = ""
    try:
        standby.start()
        bare.pg.kill()
        recovery.promote(standby)
        bare.pg.start()
        for server in standby, bare.pg:
            with server.connect() as session:
                assert value(session, UNDRAINED) == 1
                configure(session, "drain_ms", 50)
                wait_until("the drain", lambda session=session: value(session, UNDRAINED) == 0, 20)
                await_calls(session, "_upkeep_tasks", 2)
                session.execute("COMMIT PREPARED 'p'")
                await_drains(session)
    finally:
        recovery.discard(standby)


@pytest.mark.slow
def test_commits_and_drops_in_a_rest_catalog(own_stack):
    with own_stack.connect() as db:
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id; CREATE TABLE u (id int) USING iceberg")
        configure(db, "drain_ms", 50)
        await_drains(db)
        db.execute("INSERT INTO t VALUES (2)")
        await_drains(db)
        assert value(db, "SELECT count(*) FROM coldfront.lake_state WHERE request IS NOT NULL") == 0
        db.execute("DROP TABLE t")
        wait_until("the drop to be completed", lambda: value(db, "SELECT count(*) FROM coldfront.pending_drop") == 0, 20)
        await_drains(db)
