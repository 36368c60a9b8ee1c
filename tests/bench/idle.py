"""Measures the share of a core that an idle server uses.

    idle.py      BENCH_TABLES tables (1,000), BENCH_SECONDS of measurement (310, which includes a sweep of all tables)

Each table has a row in the embedded lake. All settings are the defaults. The measurement begins when the drains and the
first automatic maintenance have ended.
"""

from __future__ import annotations

import os
import sys
import time

import psutil
from bench import LOCAL, Bare
from stack import wait_until

TABLES = int(os.environ.get("BENCH_TABLES", 1000))
SECONDS = int(os.environ.get("BENCH_SECONDS", 310))
GOAL = 0.01
IS_SETTLED = """SELECT (SELECT count(*) FROM coldfront.maintenance_run WHERE task = 'compact' AND NOT failed) = %s
                   AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type IN ('coldfront maintenance', 'autovacuum worker'))"""


def processor_seconds(server: psutil.Process) -> float:
    """Adds up a process and its descendants. The time of one that has exited is part of its parent's."""
    while True:
        try:
            family = {server, *server.children(recursive=True)}
            times = [process.cpu_times() for process in family]
            if family == {server, *server.children(recursive=True)}:
                return sum(own.user + own.system + own.children_user + own.children_system for own in times)
        except psutil.NoSuchProcess:
            if not server.is_running():
                raise


def prepare(bare: Bare) -> None:
    with bare.connect() as db:
        for number in range(TABLES):
            db.execute(f"CREATE TABLE t{number} (id bigint PRIMARY KEY, note text) USING iceberg; INSERT INTO t{number} VALUES (1, 'row')")
        wait_until("the drains", lambda: time.sleep(5) or not db.execute("SELECT sum(undrained_rows) FROM coldfront.stat_relations").fetchone()[0], 3600)
        print(f"{TABLES} tables are drained", flush=True)
        wait_until("the first maintenance", lambda: time.sleep(1) or db.execute(IS_SETTLED, [TABLES]).fetchone()[0], 3600, bare.pg.log)
        wait_until("the last maintenance", lambda: time.sleep(5) or not db.execute("SELECT FROM coldfront._due_maintenance()").rowcount, 3600)
        db.execute("VACUUM ANALYZE")
        db.execute("CHECKPOINT")


def main() -> None:
    os.umask(0o022)
    with Bare(LOCAL / "bench" / f"idle-{os.getpid()}", wal_level="replica") as bare:
        prepare(bare)
        print(f"measuring for {SECONDS} s", flush=True)
        server = bare.pg.daemon.process()
        before, began = processor_seconds(server), time.monotonic()
        time.sleep(SECONDS)
        share = (processor_seconds(server) - before) / (time.monotonic() - began)
    print(f"idle: {share:.2%} of a core with {TABLES} tables (goal: under {GOAL:.0%})")
    sys.exit(share >= GOAL)


if __name__ == "__main__":
    main()
