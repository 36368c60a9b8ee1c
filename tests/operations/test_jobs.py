"""No periodic job is in the way of a DBA, even while the engine on which it waits does not respond."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
from collections.abc import Iterator

import psutil
import pytest
import server_kinds
from conftest import SCRATCH
from probe import Running
from stack import REPO, Postgres, Stack, free_port, wait_until

pytestmark = pytest.mark.coldfront

JOBS = set(re.findall(r'\bjob\("(\w+)"', (REPO / "extension/src/worker/jobs.rs").read_text()))
SETTINGS = server_kinds.BUSY | {"max_worker_processes": "20", "log_min_messages": "debug1"}
WORKERS = "SELECT backend_type FROM pg_stat_activity WHERE datname = 'busy' AND backend_type LIKE 'coldfront %' AND backend_start < now() - interval '1s'"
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


@pytest.fixture
def busy(stack: Stack) -> Iterator[Stack]:
    """The database `busy` has work for each job, and its workers wait for the engine."""
    stack.start()
    with stack.connect() as admin:
        admin.execute("CREATE DATABASE busy")
        stack.install_extension(dbname="busy")
        with stack.connect(dbname="busy") as db:
            # The lake keeps the tables of a dropped database.
            name = f"public.t{next(_numbers)}"
            db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT generate_series(1, 1000) AS id")
            db.execute(f"SELECT coldfront.drain('{name}')")
            db.execute(f"ALTER TABLE {name} RENAME TO t")
            signal_engine(stack.pg, signal.SIGSTOP)
            db.execute("INSERT INTO public.t SELECT generate_series(1, 1000)")
        wait_until("a waiting drain", lambda: ("coldfront drain",) in admin.execute(WORKERS).fetchall())
    yield stack
    stack.start()
    signal_engine(stack.pg, signal.SIGCONT)
    with stack.connect() as admin:
        admin.execute("DROP DATABASE IF EXISTS busy WITH (FORCE)")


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
                wait_until("each job", lambda since=since: started(stack.pg, since[0]) | started(standby, since[1]) >= JOBS)
        finally:
            standby.kill()
            db.execute(f"ALTER DATABASE {db.info.dbname} RESET ALL; ALTER DATABASE {db.info.dbname} SET search_path = public")
    assert len(JOBS) >= 8 and "transaction timeout" not in stack.pg.log.read_bytes()[start:].decode() + standby.log.read_text()


def test_each_job_gives_way_to_alter_table(busy: Stack) -> None:
    with busy.connect(dbname="busy") as db:
        db.execute("SET lock_timeout = '30s'; ALTER TABLE public.t ENABLE ROW LEVEL SECURITY")


def test_each_job_gives_way_to_drop_database(busy: Stack) -> None:
    with busy.connect() as admin:
        # PostgreSQL waits only five seconds for the sessions, which a busy machine can exceed.
        assert any(Running(admin, "DROP DATABASE busy").join().error is None for _ in range(8))


def test_no_job_delays_a_shutdown(busy: Stack) -> None:
    busy.pg.daemon.signal(signal.SIGINT)
    assert "database system is shut down" in busy.pg.log.read_text()
