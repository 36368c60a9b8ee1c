"""No periodic job is in the way of a DBA, even while the engine on which it waits does not respond."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
from collections.abc import Iterator

import psutil
import psycopg
import pytest
import server_kinds
from bare import Bare
from conftest import SCRATCH
from probe import Running
from stack import REPO, Postgres, Stack, free_port, wait_until

pytestmark = pytest.mark.coldfront

JOBS = set(re.findall(r'\bjob\("(\w+)"', (REPO / "extension/src/worker/jobs.rs").read_text()))
SETTINGS = server_kinds.BUSY | {"max_worker_processes": "20", "log_min_messages": "debug1"}
# A standby would otherwise end whatever is in the way of its replay.
STANDBY = {"coldfront.engine_metrics_listen": "", "max_standby_streaming_delay": "-1"}
READ = "PERFORM coldfront._as_owner('public.read'::regclass, 'SELECT sum(id) FROM public.read')"
# Privileged code may not take an advisory lock itself.
PAUSE = "PERFORM coldfront._as_owner('public.read'::regclass, 'SELECT pg_advisory_xact_lock_shared(1)')"
# For each job, a function that it calls, and what that does instead after a pause. The drain and the archiver then do
# their real work. The steps of the other jobs are too short to be caught, so they read a table instead.
STAND_INS = {
    "drain": ("_upkeep_tasks", "RETURN"),
    "maintenance": ("_forget_dropped_rollups", "RETURN false"),
    "statistics": ("_analyze_if_due", READ),
    "verification": ("_verify_some", READ),
    "indexes": ("_prepare_all_indexes", READ),
    "metrics": ("_archiver_gauges", READ),
    "status": ("_status_gauges", READ),
    "marks": ("_note_run", READ),
    "publishing": ("_due_locations", READ),
}
TABLES = ["written", "read", "maintained"]
# The job "maintenance" first refreshes the rollups, and then runs the archiver.
MAINTENANCE = {
    "a pass": [
        "CREATE TABLE public.maintained (ts timestamptz NOT NULL); INSERT INTO public.maintained VALUES ('2020-01-01')",
        "CALL coldfront.tier_table('public.maintained', 'ts', '30 days')",
    ],
    "a refresh": [
        """CREATE FUNCTION public.pause() RETURNS boolean IMMUTABLE LANGUAGE plpgsql SET lock_timeout = 0
               AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN true; END'""",
        "CREATE TABLE public.maintained USING iceberg AS SELECT timestamptz '2020-01-01' AS ts",
        "SELECT coldfront.drain('public.maintained')",
        "CALL coldfront.create_rollup('public.r', $$SELECT date_trunc('hour', ts, 'UTC'), count(*) FROM public.maintained WHERE public.pause() GROUP BY 1$$)",
    ],
}
WORKERS = """SELECT CASE backend_type WHEN 'client backend' THEN 'maintenance' ELSE substr(backend_type, 11) END FROM pg_stat_activity AS a
              WHERE datname = 'coldfront' AND (backend_type LIKE 'coldfront %' OR application_name = 'coldfront-archiver auto')"""
PAUSED = WORKERS + " AND wait_event = 'advisory'"
IN_THE_WAY = WORKERS + f""" AND wait_event_type = 'Extension'
    AND EXISTS (SELECT FROM pg_locks JOIN pg_class AS c ON c.oid = relation WHERE pid = a.pid AND relname = ANY (ARRAY{TABLES}))"""
_numbers = itertools.count()


def started(server: Postgres, start: int) -> set[str]:
    return set(re.findall(r'starting background worker process "coldfront (\w+)"', server.log.read_bytes()[start:].decode()))


def signal_engine(server: Postgres, number: int) -> None:
    for process in server.daemon.process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.name().startswith("coldfront-engin"):
                process.send_signal(number)


@pytest.fixture(scope="module")
def stack() -> Iterator[Stack]:
    with Stack(SCRATCH / f"jobs-{os.getpid()}", SETTINGS | {"coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}) as made:
        yield made


def replace_function(db: psycopg.Connection, name: str, statement: str) -> None:
    query = "SELECT pg_get_function_arguments(%(f)s::regproc), pg_get_function_result(%(f)s::regproc)"
    arguments, result = db.execute(query, {"f": f"coldfront.{name}"}).fetchone()
    db.execute(f"""CREATE OR REPLACE FUNCTION coldfront.{name}({arguments}) RETURNS {result} LANGUAGE plpgsql SET lock_timeout = 0
                       AS $$BEGIN {PAUSE}; {statement}; END$$""")


def give_work(db: psycopg.Connection, maintenance: str) -> None:
    for job, stand_in in STAND_INS.items():
        if (job, maintenance) != ("maintenance", "a refresh"):
            replace_function(db, *stand_in)
    for table in "written", "read":
        db.execute(f"CREATE TABLE public.{table} USING iceberg AS SELECT generate_series(1, 1000) AS id")
        db.execute(f"SELECT coldfront.drain('public.{table}')")
    db.execute("INSERT INTO public.written TABLE public.read")
    db.execute("SELECT coldfront._wake_publisher()")
    for statement in MAINTENANCE[maintenance]:
        db.execute(statement)


def await_each_job(what: str, query: str, sessions: list[psycopg.Connection]) -> None:
    def is_complete() -> bool:
        if missing := JOBS - {job for db in sessions for (job,) in db.execute(query)}:
            raise LookupError(missing)
        return True

    wait_until(f"each job to {what}", is_complete)


@pytest.fixture(params=MAINTENANCE)
def busy(request: pytest.FixtureRequest) -> Iterator[tuple[Postgres, Postgres]]:
    """A primary and its standby, on which a worker of each job has locked a table and waits for the engine."""
    assert set(STAND_INS) == JOBS
    settings = SETTINGS | {"coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}
    with Bare(SCRATCH / f"jobs-busy{next(_numbers)}-{os.getpid()}", **settings) as bare, bare.connect() as db:
        db.execute("SELECT pg_advisory_lock(1)")
        give_work(db, request.param)
        standby = bare.pg.base_backup("standby", "-R", "--no-sync", **STANDBY)
        standby.start()
        try:
            with standby.connect() as replica:
                replica.execute("SELECT pg_advisory_lock(1)")
                await_each_job("pause", PAUSED, [db, replica])
                for server, session in (bare.pg, db), (standby, replica):
                    wait_until("the engine", lambda session=session: session.execute("SELECT sum(id) FROM public.read"))
                    signal_engine(server, signal.SIGSTOP)
                    session.execute("SELECT pg_advisory_unlock(1)")
                await_each_job("wait for the engine", IN_THE_WAY, [db, replica])
            db.close()
            yield bare.pg, standby
        finally:
            standby.kill()


def await_replay(primary: psycopg.Connection, standby: Postgres) -> None:
    (position,) = primary.execute("SELECT pg_current_wal_lsn()").fetchone()
    with standby.connect(dbname="postgres") as db:
        wait_until("the replay", lambda: db.execute("SELECT pg_last_wal_replay_lsn() >= %s", [position]).fetchone()[0], 30, standby.log)


@pytest.mark.slow
def test_each_job_runs_despite_transaction_timeout(stack: Stack) -> None:
    standby = stack.pg.base_backup("standby", "-R", "--no-sync", **{"coldfront.engine_metrics_listen": ""})
    with stack.connect() as db:
        if db.info.server_version >= 170000:
            db.execute("SET transaction_timeout = 0")
            db.execute(f"ALTER DATABASE {db.info.dbname} SET transaction_timeout = '1ms'")
        start = stack.pg.log.stat().st_size
        standby.start()
        try:
            for _ in range(2):
                since = stack.pg.log.stat().st_size, standby.log.stat().st_size
                db.execute("SELECT coldfront._wake_publisher()")
                wait_until("each job", lambda since=since: started(stack.pg, since[0]) | started(standby, since[1]) >= JOBS)
        finally:
            standby.kill()
            db.execute(f"ALTER DATABASE {db.info.dbname} RESET ALL; ALTER DATABASE {db.info.dbname} SET search_path = public")
    assert len(JOBS) >= 8 and "transaction timeout" not in stack.pg.log.read_bytes()[start:].decode() + standby.log.read_text()


def test_each_job_gives_way_to_alter_table(busy: tuple[Postgres, Postgres]) -> None:
    primary, standby = busy
    with primary.connect() as db:
        for table in TABLES:
            db.execute(f"SET lock_timeout = '30s'; ALTER TABLE public.{table} ENABLE ROW LEVEL SECURITY")
        await_replay(db, standby)


@pytest.mark.slow
def test_each_job_gives_way_to_drop_database(busy: tuple[Postgres, Postgres]) -> None:
    primary, standby = busy
    with primary.connect(dbname="postgres") as admin:
        # PostgreSQL waits only five seconds for the sessions, which a busy machine can exceed.
        assert any(Running(admin, f"DROP DATABASE {primary.dbname}").join().error is None for _ in range(8)), admin.execute(WORKERS).fetchall()
        await_replay(admin, standby)


@pytest.mark.slow
@pytest.mark.parametrize("busy", ["a pass"], indirect=True)
def test_no_job_delays_a_shutdown(busy: tuple[Postgres, Postgres]) -> None:
    for server in reversed(busy):
        server.daemon.signal(signal.SIGINT)
        assert "database system is shut down" in server.log.read_text()
