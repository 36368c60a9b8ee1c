"""The compactor loses the session that holds a table's locks, while another of its sessions commits to the embedded catalog."""

from __future__ import annotations

import os
import subprocess

import pytest
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import Running
from stack import wait_until

pytestmark = pytest.mark.coldfront
SESSIONS = "FROM pg_stat_activity WHERE application_name = 'coldfront-compactor'"
CHANGE = "UPDATE t SET v = 'new' WHERE id = 1; DELETE FROM t WHERE id = 4"
# Each of these stops the commit at another step, after the compactor has last confirmed that it holds its locks.
OBSTACLES = {
    "before its statement": "LOCK TABLE coldfront.excused_commit IN SHARE MODE",
    "during its statement": "SELECT FROM coldfront_catalog.iceberg_tables FOR UPDATE",
}


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    with Bare(SCRATCH / f"lost-locks-{os.getpid()}", **settings) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        connection.execute("CREATE TABLE t (id integer, v text) USING iceberg")
        for ids in ("1, 2", "3, 4"):
            connection.execute(f"INSERT INTO t SELECT generate_series({ids}), 'old'; SELECT coldfront.drain('t')")
        yield connection
        connection.execute("DROP TABLE t")


@pytest.mark.parametrize(("step", "loss"), [("before its statement", "terminated"), ("during its statement", "terminated"), ("during its statement", "killed")])
def test_a_late_commit_does_not_replace_the_files_of_changed_rows(bare, db, step, loss):
    compactor = Compactor(bare, bare.dir)
    command = compactor.command("run", "--table", "public.t", "--task", "compact", "--min-input-files", "2")
    with bare.connect(autocommit=False) as obstacle, bare.connect() as writer:
        obstacle.execute(OBSTACLES[step])
        process = subprocess.Popen(command, env=compactor.environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until("the commit to wait", lambda: db.execute(f"SELECT {SESSIONS} AND wait_event_type = 'Lock'").rowcount)
        holder = f"{SESSIONS} AND state = 'idle in transaction'"
        assert db.execute(f"SELECT {holder}").rowcount == 1
        if loss == "killed":
            process.kill()
        else:
            db.execute(f"SELECT pg_terminate_backend(pid) {holder}")
        wait_until("the locks to be released", lambda: not db.execute(f"SELECT {holder}").rowcount)

        change = Running(writer, CHANGE)
        is_blocked = "SELECT cardinality(pg_blocking_pids(%s)) > 0"
        wait_until("the change to end or wait", lambda: not change.running or db.execute(is_blocked, [change.pid]).fetchone()[0])
        obstacle.rollback()
        assert change.join().error is None
    process.wait(60)
    wait_until("the compactor's sessions to end", lambda: not db.execute(f"SELECT {SESSIONS}").rowcount)

    expected = [(1, "new"), (2, "old"), (3, "old")]
    assert sorted(db.execute("TABLE t")) == expected
    compactions = db.execute("SELECT FROM coldfront.snapshots('t') WHERE operation = 'replace'").rowcount
    assert compactions == (step == "during its statement")
    db.execute("SELECT coldfront.drain('t')")
    assert sorted(db.execute("TABLE t")) == expected
