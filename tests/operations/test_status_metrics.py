"""The engine exports coldfront.status and the result of check(), and their collection is in nobody's way."""

from __future__ import annotations

import os
import re
import select
import socket

import pytest
from bare import Bare
from conftest import SCRATCH
from gate import Gate
from metrics import scrape
from psycopg.rows import dict_row
from stack import free_port, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
HTTP = f"127.0.0.1:{free_port()}"
DUE = "status_due_timestamp_seconds"


def metric(name: str, database: str = "coldfront", **more: str) -> float | None:
    labels = ",".join(f'{key}="{value}"' for key, value in {"database": database, **more}.items())
    found = re.search(rf"^coldfront_{name}{{{re.escape(labels)}}} (\S+)$", scrape(HTTP), re.MULTILINE)
    return found and float(found[1])


def await_state(table: str, state: str, database: str = "coldfront") -> None:
    pattern = rf'_state{{database="{database}",table="public.{table}",state="(\w+)"}} 1'
    wait_until(f"the state {state}", lambda: re.findall(pattern, scrape(HTTP)) == [state])


def await_change(name: str) -> None:
    before = metric(name)
    wait_until(f"a change of {name}", lambda: metric(name) != before)


def configure(db, name: str, value: object) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.{name} = '{value}'")
    db.execute("SELECT pg_reload_conf()")


@pytest.fixture(scope="module")
def bare():
    settings = {"engine_metrics_listen": HTTP, "maintenance_naptime": "1", "status_interval": "1", "drain_ms": "500"}
    settings = {f"coldfront.{name}": value for name, value in settings.items()}
    with Bare(SCRATCH / f"status-metrics-{os.getpid()}", autovacuum="off", **settings) as made:
        with made.connect() as db:
            db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
            db.execute("SELECT coldfront.drain('t')")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection


def test_the_gauges_equal_the_view_until_the_table_is_dropped(db):
    db.execute("CREATE TABLE tiered AS SELECT now() AS ts")
    db.execute("CALL coldfront.tier_table('tiered', 'ts', '1 day')")
    await_state("tiered", "waiting")
    rows = db.cursor(row_factory=dict_row).execute("SELECT * FROM coldfront.table_status('1 min')").fetchall()
    assert [(row["hot_rows"], row["cold_rows"]) for row in rows] == [(0, 1), (1, 0)]
    for row in rows:
        for name in "hot_rows", "cold_rows", "cold_bytes", "saved_bytes":
            assert metric(f"status_{name}", table=f"public.{row['relation']}") == row[name]
    assert metric("status_hot_bytes", table="public.tiered") == rows[1]["hot_bytes"]
    assert metric("status_hot_period_seconds", table="public.tiered") == 86400
    assert metric("status_check_errors") == metric("status_unhealthy", table="public.t") == 0
    db.execute("DROP TABLE tiered")
    wait_until("the removal of the series", lambda: "public.tiered" not in scrape(HTTP))


@pytest.mark.slow
def test_a_label_keeps_the_backslashes_and_quotes_of_a_name(db):
    name = r'"a\\b\"'
    db.execute(f"CREATE TABLE {name} AS SELECT now() - interval '9 days' AS ts")
    db.execute("CALL coldfront.tier_table(%s, 'ts', '1 day')", [name])
    configure(db, "auto_maintenance", "on")
    # The first series comes from the database, and the second from the archiver's own recorder.
    for series in "status_cold_rows", "archiver_rows_total":
        wait_until(series, lambda series=series: metric(series, table=r"public.\"a\\\\b\\\"") == 1)
    configure(db, "auto_maintenance", "off")
    db.execute(f"DROP TABLE {name}")


def test_an_error_of_check_is_counted_until_it_is_repaired(bare):
    bare.warehouse.chmod(0o500)
    try:
        wait_until("the error", lambda: metric("status_check_errors"))
    finally:
        bare.warehouse.chmod(0o700)
    wait_until("the repair", lambda: metric("status_check_errors") == 0)


@pytest.mark.slow
def test_a_locked_table_is_neither_healthy_nor_an_error(db):
    db.execute("CREATE TABLE busy (ts timestamptz PRIMARY KEY)")
    db.execute("CALL coldfront.tier_table('busy', 'ts', '1 day')")
    with db.transaction():
        db.execute("LOCK t, busy")
        await_state("t", "locked")
        assert metric("status_unhealthy", table="public.t") is None
        assert metric("status_check_errors") == 0
        await_change("engine_report_due_timestamp_seconds")
    db.execute("DROP TABLE busy")


def test_the_locks_do_not_add_up_over_the_tables(db):
    db.execute("CREATE TABLE indexed (ts timestamptz PRIMARY KEY)")
    db.execute("CALL coldfront.tier_table('indexed', 'ts', '1 day')")
    with db.transaction():
        db.execute("SELECT * FROM coldfront._status_gauges()")
        locked = db.execute("SELECT relation::regclass::text FROM pg_locks WHERE pid = pg_backend_pid() AND relation IS NOT NULL").fetchall()
    db.execute("DROP TABLE indexed")
    assert [name for (name,) in locked if "indexed" in name] == []


@pytest.mark.slow
def test_a_failed_collection_leaves_the_report_overdue(bare, db):
    def await_failure() -> None:
        def failures() -> int:
            return bare.pg.log.read_text().count("could not collect metrics")

        before = failures()
        wait_until("a failure", lambda: failures() > before)

    db.execute("ALTER FUNCTION coldfront._status_gauges RENAME TO _absent")
    try:
        await_failure()
        due = metric(DUE)
        await_failure()
        assert metric(DUE) == due > 0
    finally:
        db.execute("ALTER FUNCTION coldfront._absent RENAME TO _status_gauges")
    await_change(DUE)


@pytest.mark.slow
def test_a_silent_catalog_blocks_neither_other_workers_nor_drop_database(bare, db):
    with socket.create_server(("127.0.0.1", 0)) as catalog:
        db.execute("CREATE DATABASE silent")
        db.execute(f"ALTER DATABASE silent SET coldfront.lakekeeper_endpoint = 'http://127.0.0.1:{catalog.getsockname()[1]}'")
        db.execute("ALTER DATABASE silent SET coldfront.warehouse = 'lake'")
        with bare.connect(dbname="silent") as silent:
            silent.execute("CREATE EXTENSION coldfront")
        wait_until("a request of the worker", lambda: select.select([catalog], [], [], 0)[0])
        db.execute("UPDATE t SET id = id + 1")
        wait_until("a drain", lambda: db.execute("SELECT undrained_rows FROM coldfront.stat_relations WHERE table_name = 't'").fetchone() == (0,))
        await_change("engine_report_due_timestamp_seconds")
        assert metric(DUE, "silent")
        db.execute("DROP DATABASE silent")
    wait_until("the removal of the series", lambda: '"silent"' not in scrape(HTTP))


@pytest.mark.slow
def test_a_dead_store_shows_as_an_error(bare, db, stack):
    weed = stack.weed
    with Gate(weed.ports["s3"]) as store:
        db.execute("CREATE DATABASE remote")
        db.execute(f"ALTER DATABASE remote SET coldfront.lakekeeper_endpoint = 'http://127.0.0.1:{weed.ports['iceberg']}'")
        db.execute(f"ALTER DATABASE remote SET coldfront.warehouse = '{weed.warehouse}'")
        with bare.connect(dbname="remote") as remote, remote.transaction():
            remote.execute("CREATE EXTENSION coldfront")
            remote.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [weed.access_key, weed.secret_key, f"http://127.0.0.1:{store.port}"])
            remote.execute("SELECT coldfront.set_catalog_secret(%s, %s, %s)", [weed.access_key, weed.secret_key, weed.token_url])
        wait_until("a healthy report", lambda: metric("status_check_errors", "remote") == 0)
        store.hang()
        wait_until("the error", lambda: metric("status_check_errors", "remote"))
        db.execute("DROP DATABASE remote")


@pytest.mark.slow
def test_the_series_end_when_the_collection_is_turned_off(db):
    await_state("t", "ok")
    configure(db, "status_interval", 0)
    wait_until("the removal of the series", lambda: "coldfront_status_" not in scrape(HTTP))
    # The first report does not wait for the interval, but the second does.
    configure(db, "status_interval", "1d")
    await_state("t", "ok")
    due = metric(DUE)
    for _ in range(2):
        await_change("engine_report_due_timestamp_seconds")
    assert metric(DUE) == due
    configure(db, "status_interval", 1)
