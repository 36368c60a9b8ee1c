"""Replicates pgbench from a server without ColdFront to Iceberg tables while the subscriber is killed, and compares the rows.

    torture_subscription.py [--seconds N] [--kills N] [--rate N] [--seed S]

It then measures how fast a backlog is applied to heap tables, to Iceberg tables and to tiered tables whose rows are hot.
Those need a time column, so their baseline "dated" is the heap tables with the same column.
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import fresh_cluster  # noqa: E402
from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from stack import LOCAL, PG_HOME, Postgres, wait_until  # noqa: E402

TABLES = [f"pgbench_{name}" for name in ("accounts", "branches", "tellers", "history")]
# The part of its command line that identifies each kind of process.
VICTIMS = {"server": "", "engine": "coldfront-engine", "apply worker": "logical replication apply"}
BACKLOG = 40_000
HISTORY = "SELECT count(*) FROM pgbench_history"


def pgbench(server: Postgres, database: str, *options: str) -> list[str]:
    return [str(PG_HOME / "bin/pgbench"), "-h", "127.0.0.1", "-p", str(server.port), "-U", server.user, *options, database]


def value(server: Postgres, database: str, sql: str):
    with server.connect(dbname=database) as db:
        return db.execute(sql).fetchone()[0]


def content(server: Postgres, database: str) -> list:
    return [value(server, database, f"SELECT (count(*), sum(hashtext(t::text)))::text FROM {table} AS t") for table in TABLES]


def subscribe(bare: Bare, source: Postgres, kind: str) -> None:
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {kind}")
    subprocess.run(pgbench(bare.pg, kind, "-q", "-i", "-I", "tp"), check=True, capture_output=True)
    with bare.connect(dbname=kind) as db:
        db.execute("CREATE EXTENSION coldfront")
        for table in TABLES:
            if kind == "iceberg":
                db.execute(f"ALTER TABLE {table} SET ACCESS METHOD iceberg")
            elif kind in ("dated", "tiered"):
                db.execute(f"ALTER TABLE {table} ADD seen timestamptz DEFAULT now()")
            if kind == "tiered":
                db.execute(f"CALL coldfront.tier_table('{table}', 'seen', '1 day')")
        address = f"host=127.0.0.1 port={source.port} user={source.user} dbname={source.dbname}"
        db.execute(f"CREATE SUBSCRIPTION {kind} CONNECTION '{address}' PUBLICATION everything")
        wait_until("the initial copy", lambda: db.execute("SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel").fetchone()[0], 300, bare.pg.log)


def kill(bare: Bare, victim: str) -> bool:
    if victim == "server":
        bare.pg.kill()
        bare.pg.start()
        return True
    with suppress(psutil.Error):
        for process in bare.pg.daemon.process().children(recursive=True):
            if VICTIMS[victim] in " ".join(process.cmdline()):
                process.kill()
                return True
    return False


def catch_up(bare: Bare, source: Postgres, kind: str) -> float:
    began, rows = time.monotonic(), value(source, source.dbname, HISTORY)
    wait_until("the subscriber to catch up", lambda: value(bare.pg, kind, HISTORY) == rows, 600, bare.pg.log)
    return time.monotonic() - began


def switch(bare: Bare, kind: str, state: str) -> None:
    with bare.connect(dbname=kind) as db:
        db.execute(f"ALTER SUBSCRIPTION {kind} {state}")


def apply_rate(bare: Bare, kind: str, backlog: tuple[str, str]) -> int:
    """Watches the position in the WAL, because counting the rows would take time from the subscriber."""
    position, times = "SELECT bool_or(received_lsn - %s::pg_lsn >= %s) FROM pg_stat_subscription WHERE subname = %s", []
    with bare.connect() as db:
        switch(bare, kind, "ENABLE")
        deadline = time.monotonic() + 600
        for lsn, beyond in zip(backlog, (1, 0), strict=True):
            while not db.execute(position, [lsn, beyond, kind]).fetchone()[0]:
                assert time.monotonic() < deadline, f"the subscription {kind} has not caught up"
                time.sleep(0.01)
            times.append(time.monotonic())
    return round(BACKLOG / (times[1] - times[0]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--rate", type=int, default=100, help="the publisher's transactions per second")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    chosen = parser.parse_args()
    rng, directory = random.Random(chosen.seed), LOCAL / "tests" / f"torture-subscription-{os.getpid()}"
    os.umask(0o022)
    with Bare(directory, wal_level="replica", wal_retrieve_retry_interval="200ms", max_worker_processes="16") as bare:
        source = Postgres(directory / "source", bare.run_dir, {}, {"shared_preload_libraries": "", "wal_level": "logical", "fsync": "off"})
        fresh_cluster.init(source)
        source.start()
        try:
            source.ensure_database()
            subprocess.run(pgbench(source, source.dbname, "-q", "-i", "-s", "5"), check=True, capture_output=True)
            with source.connect() as db:
                db.execute("CREATE PUBLICATION everything FOR ALL TABLES")
            subscribe(bare, source, "iceberg")
            command = pgbench(source, source.dbname, "-n", "-c", "2", "-R", str(chosen.rate), "-T", str(chosen.seconds))
            with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
                for number in range(1, chosen.kills + 1):
                    time.sleep(chosen.seconds / (chosen.kills + 1) * rng.uniform(0.8, 1))
                    victim = rng.choice(list(VICTIMS))
                    behind = value(source, source.dbname, HISTORY) - wait_until("the server", lambda: value(bare.pg, "iceberg", HISTORY), 120, bare.pg.log)
                    wait_until(f"a process of the kind {victim}", lambda victim=victim: kill(bare, victim), 120, bare.pg.log)
                    print(f"kill {number}, {victim}: the subscriber was {behind} transactions behind", flush=True)
            lag, transactions = catch_up(bare, source, "iceberg"), value(source, source.dbname, HISTORY)
            is_equal = load.returncode == 0 and content(source, source.dbname) == content(bare.pg, "iceberg")
            switch(bare, "iceberg", "DISABLE")
            for kind in ("heap", "dated", "tiered"):
                subscribe(bare, source, kind)
                switch(bare, kind, "DISABLE")
            start = value(source, source.dbname, "SELECT pg_current_wal_flush_lsn()")
            subprocess.run(pgbench(source, source.dbname, "-n", "-M", "prepared", "-t", str(BACKLOG)), check=True, capture_output=True)
            end = value(source, source.dbname, "SELECT pg_current_wal_flush_lsn()")
            rates = {kind: apply_rate(bare, kind, (start, end)) for kind in ("heap", "dated", "tiered", "iceberg")}
            bare.keep = not is_equal
        finally:
            source.kill()
    outcome = f"{transactions} transactions, {chosen.kills} kills, caught up {lag:.1f} s after the end, rows {'equal' if is_equal else 'DIFFERENT'}"
    print(f"torture-subscription: {outcome}; a backlog is applied at {rates} transactions per second; seed {chosen.seed}")
    return 0 if is_equal else 1


if __name__ == "__main__":
    leave(main())
