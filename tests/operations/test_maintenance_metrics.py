"""The engine exports the metrics of automatic maintenance. `make test-external WHAT=alerts` tests the alerts on them."""

from __future__ import annotations

import json
import os
import re
import subprocess
from datetime import timedelta

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from metrics import scrape
from probe import engine_of
from stack import free_port, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
HTTP = f"127.0.0.1:{free_port()}"
DAY = 86400


def metric(name: str, table: str, database: str = "coldfront", **more: str) -> float | None:
    labels = ",".join(f"{key}={json.dumps(value)}" for key, value in {"database": database, "table": f"public.{table}", **more}.items())
    found = re.search(rf"^coldfront_{name}{{{re.escape(labels)}}} (\S+)$", scrape(HTTP), re.MULTILINE)
    return found and float(found[1])


def set_maintenance(db: psycopg.Connection, value: str) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.auto_maintenance = {value}")
    db.execute("SELECT pg_reload_conf()")
    if value == "off":
        idle = "SELECT count(*) = 0 AND NOT current_setting('coldfront.auto_maintenance')::bool FROM pg_stat_activity WHERE backend_type = %s"
        wait_until("maintenance to stop", lambda: db.execute(idle, ["coldfront maintenance"]).fetchone()[0])


def create(db: psycopg.Connection, table: str, clause: str = "") -> None:
    """Creates a table with rows that are 100, 50 and 0 days old."""
    db.execute(f"CREATE TABLE {table} (ts timestamptz) {clause}")
    if clause:
        db.execute(f"CREATE TABLE {table}_all PARTITION OF {table} DEFAULT")
    db.execute(f"INSERT INTO {table} SELECT now() - g * interval '50 days' FROM generate_series(0, 2) AS g; ANALYZE {table}")


def tier(db: psycopg.Connection, table: str, days: int) -> None:
    """Also makes a pass due."""
    db.execute(f"CALL coldfront.tier_table('{table}', 'ts', '{days} days', method => 'rows', period => 'daily')")


@pytest.fixture(scope="module")
def bare():
    settings = {"coldfront.engine_metrics_listen": HTTP, "coldfront.maintenance_naptime": "1", "coldfront.drain_ms": "500"}
    with Bare(SCRATCH / f"metrics-{os.getpid()}", fsync="off", **settings) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        set_maintenance(connection, "off")
        yield connection


@pytest.mark.slow
def test_runs_add_up_and_end_with_their_table(db):
    table = r'"a"",b\} c"'
    create(db, table)
    for passes, days in enumerate((70, 20), 1):
        tier(db, table, days)
        # A late report that does not know the table yet would remove its counters.
        wait_until("a report with the table", lambda: metric("archiver_failed", table) == 0)
        set_maintenance(db, "on")
        wait_until("the rows", lambda passes=passes: metric("archiver_rows_total", table) == passes)
    assert metric("archiver_phase_seconds_bucket", table, phase="export", le="+Inf") >= 2
    wait_until("the compactor", lambda: metric("compactor_runs_total", r'a",b\} c', task="compact"))
    checked = subprocess.run(["promtool", "check", "metrics"], input=scrape(HTTP), text=True, capture_output=True)
    assert checked.returncode == 0, checked.stderr
    db.execute(f"DROP TABLE {table}")
    wait_until("the removal of the series", lambda: "} c" not in scrape(HTTP))


@pytest.mark.slow
def test_the_lag_and_the_failures_of_passes_by_rows(bare, db):
    def fail_with_lag(days: int) -> None:
        bare.warehouse.chmod(0)
        try:
            set_maintenance(db, "on")
            wait_until("the failure", lambda: metric("archiver_failed", "t") == 1 and metric("archiver_failures_total", "t"))
            assert (days - 1) * DAY <= metric("archiver_lag_seconds", "t") < (days + 1) * DAY
            # The next attempt would succeed.
            set_maintenance(db, "off")
        finally:
            bare.warehouse.chmod(0o700)

    create(db, "t")
    tier(db, "t", 70)
    registered = wait_until("a series before any pass", lambda: metric("archiver_last_success_timestamp_seconds", "t"))
    assert metric("archiver_failures_total", "t") == 0
    fail_with_lag(30)
    assert metric("archiver_last_success_timestamp_seconds", "t") == registered

    tier(db, "t", 70)
    set_maintenance(db, "on")
    wait_until("a success", lambda: metric("archiver_failed", "t") == metric("archiver_lag_seconds", "t") == 0)
    set_maintenance(db, "off")
    engine = engine_of(bare.pg.daemon.process())
    engine.kill()
    wait_until("another engine", lambda: engine_of(bare.pg.daemon.process()) not in (None, engine))
    assert wait_until("its gauges", lambda: metric("archiver_last_success_timestamp_seconds", "t")) > registered

    tier(db, "t", 20)
    fail_with_lag(50)


def test_the_lag_of_a_partition_that_is_still_a_heap_table(db):
    def lag() -> timedelta | None:
        return db.execute("SELECT lag FROM coldfront.archive_status() WHERE table_name = 'p'").fetchone()[0]

    create(db, "p", "PARTITION BY RANGE (ts)")
    tier(db, "p", 70)
    assert lag().days in (29, 30)
    # The statistics still have the rows.
    db.execute("DELETE FROM p")
    set_maintenance(db, "on")
    wait_until("a pass", lambda: lag() is None)


def test_drains_are_counted(db):
    db.execute("CREATE TABLE d USING iceberg AS SELECT 1 AS id")
    wait_until("a drain", lambda: metric("delta_drains_total", "d"))
    for name in "delta_drains_total", "delta_drain_seconds_total":
        assert metric(name, "d") > 0 and f"# TYPE coldfront_{name} counter" in scrape(HTTP)


@pytest.mark.slow
def test_each_database_has_its_series_until_it_is_dropped(bare, db):
    db.execute("CREATE DATABASE other")
    with bare.connect(dbname="other") as other:
        other.execute("CREATE EXTENSION coldfront")
        other.execute("CREATE TABLE public.o USING iceberg AS SELECT 1 AS id")
    # A late report that does not know the table yet would remove the counter of its only run.
    wait_until("the gauges", lambda: metric("compactor_damaged_files", "o", "other", task="verify") == 0)
    set_maintenance(db, "on")
    wait_until("a run", lambda: metric("compactor_runs_total", "o", "other", task="compact") and metric("delta_drains_total", "o", "other"))
    assert 'database="postgres"' not in scrape(HTTP)
    db.execute("DROP DATABASE other WITH (FORCE)")
    wait_until("the removal of the series", lambda: 'database="other"' not in scrape(HTTP))


def test_the_address_need_not_be_loopback(db):
    """The configuration is not reloaded, so nothing listens there."""
    db.execute("ALTER SYSTEM SET coldfront.engine_metrics_listen = '0.0.0.0:9190'")
    db.execute("ALTER SYSTEM RESET coldfront.engine_metrics_listen")
