"""Tiers and untiers a large unpartitioned table under a write load, and then again while processes are killed.

    torture_tiering.py [--rows N] [--kills N] [--seed S]

The first run may not fail a write, and reports the longest one and the space before and after. In all runs, each transaction
also records its change in a heap table, from which the expected sums follow.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from probe import Running  # noqa: E402
from stack import LOCAL, wait_until  # noqa: E402

WRITERS = 4
SETTINGS = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s", "shared_buffers": "256MB", "max_wal_size": "2GB"}
# The part of its command line that identifies each kind of process.
VICTIMS = {"server": "", "engine": "coldfront-engine", "archiver": "coldfront-archiver", "backend": "[local]"}
# The table has thirty months of rows, of which three stay hot.
CREATE = """DROP TABLE IF EXISTS t, ledger; CREATE TABLE ledger (name uuid, rows int, ids bigint, amount bigint);
    CREATE TABLE t (id bigserial, created timestamptz NOT NULL DEFAULT now(), account int, amount bigint NOT NULL, note text);
    INSERT INTO t (created, account, amount, note)
    SELECT now() - (1 - i / {0}.0) * interval '30 months', hashint4(i) % 50000, i % 1000, 'order ' || i % 977 FROM generate_series(1, {0}) AS i;
    ALTER TABLE t ADD PRIMARY KEY (id); CREATE INDEX ON t (account, created);
    INSERT INTO ledger SELECT NULL, count(*), sum(id), sum(amount) FROM t"""
RECORD = "WITH done AS ({} RETURNING id, amount) INSERT INTO ledger SELECT %(name)s, {} FROM done"
INSERT = RECORD.format("INSERT INTO t (account, amount) VALUES (%(id)s %% 50000, 5)", "1, id, amount")
UPDATE = RECORD.format("UPDATE t SET amount = amount + 1 WHERE id = %(id)s", "0, 0, 1")
DELETE = RECORD.format("DELETE FROM t WHERE id = %(id)s", "-1, -id, -amount")
IS_RIGHT = "SELECT (SELECT (count(*), sum(id), sum(amount))::text FROM t) = (SELECT (sum(rows), sum(ids), sum(amount))::text FROM ledger)"
PROGRESS = "SELECT phase, percent_done, trouble FROM coldfront.tiering_progress"
SLOW = """SELECT DISTINCT format('%s %s', a.wait_event, (SELECT left(query, 40) || ', ' || coalesce(wait_event, 'running') FROM pg_stat_activity
    WHERE pid = (pg_blocking_pids(a.pid))[1])) FROM pg_stat_activity AS a WHERE state = 'active' AND query LIKE 'WITH done%'
    AND query_start < now() - interval '0.7 s'"""
# A kill causes these errors.
EXPECTED = {None, "57P01", "57P02", "57P03", "58000"}


class Load:
    def __init__(self, bare: Bare, rows: int, seed: int) -> None:
        self.bare, self.rows, self.is_over = bare, rows, threading.Event()
        self.acknowledged: list[uuid.UUID] = []
        self.errors: list[psycopg.Error] = []
        self.seconds: list[float] = []
        self.threads = [threading.Thread(target=self.write, args=[random.Random(f"{seed}/{n}")], daemon=True) for n in range(WRITERS)]
        self.threads.append(threading.Thread(target=self.explain_pauses, daemon=True))
        for thread in self.threads:
            thread.start()

    def explain_pauses(self) -> None:
        while not self.is_over.wait(0.2):
            with suppress(psycopg.Error), self.bare.connect() as db:
                while not self.is_over.wait(0.2):
                    for (cause,) in db.execute(SLOW):
                        print(f"a slow write waits for: {cause}", flush=True)

    def write(self, rng: random.Random) -> None:
        while not self.is_over.wait(0.2):
            try:
                with self.bare.connect() as db:
                    while not self.is_over.wait(0.01):
                        # One change in ten is that of an old row.
                        row = rng.randint(1 if rng.random() < 0.1 else self.rows * 19 // 20, self.rows)
                        name, began = uuid.uuid4(), time.monotonic()
                        if db.execute(rng.choices([INSERT, UPDATE, DELETE], [5, 4, 1])[0], {"name": name, "id": row}).rowcount:
                            self.acknowledged.append(name)
                        self.seconds.append(time.monotonic() - began)
            except psycopg.Error as error:
                self.errors.append(error)

    def stop(self) -> None:
        self.is_over.set()
        for thread in self.threads:
            thread.join(120)

    def violations(self, kills: int) -> list[str]:
        found = [f"{error.sqlstate}: {error}" for error in self.errors if not kills or error.sqlstate not in EXPECTED]
        lost = "SELECT count(*) FROM (SELECT unnest(%s::uuid[]) EXCEPT SELECT name FROM ledger) AS lost"
        if query(self.bare, lost, self.acknowledged) != (0,) or query(self.bare, IS_RIGHT) != (True,):
            found.append("rows were lost or duplicated")
        return found

    def report(self) -> str:
        times = sorted(self.seconds)
        return f"{len(times)} writes, p99 {times[len(times) * 99 // 100]:.3f} s, longest {times[-1]:.2f} s"


def query(bare: Bare, sql: str, *parameters) -> tuple:
    with bare.connect() as db:
        return db.execute(sql, parameters or None).fetchone()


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


def run(bare: Bare, rows: int, kills: int, rng: random.Random) -> tuple[list[str], str]:
    """Returns the violations and a report."""
    with bare.connect() as db:
        db.execute(CREATE.format(rows))
        db.execute("VACUUM ANALYZE t")
        db.execute("CHECKPOINT")
        (before,) = db.execute("SELECT pg_total_relation_size('t')").fetchone()
        load, began = Load(bare, rows, rng.randrange(1 << 30)), time.monotonic()
        wait_until("the writers to begin", lambda: len(load.seconds) > 100)
        db.execute("CALL coldfront.tier_table('t', time_column => 'created', hot_period => '3 months')")
    violations, killed, shown = [], {}, None
    while (progress := wait_until("the server", lambda: query(bare, PROGRESS), 120, bare.pg.log))[0] != "done":
        if progress != shown:
            print(f"{time.monotonic() - began:5.0f} s: {progress}", flush=True)
        shown = progress
        time.sleep(rng.uniform(0, 1) if kills else 3)
        # Each phase gets its share of the kills.
        if progress[0] != "waiting" and progress[2] is None and killed.get(progress[0], 0) < kills / 3 and kill(bare, rng.choice(list(VICTIMS))):
            killed[progress[0]] = killed.get(progress[0], 0) + 1
            time.sleep(0.3)
            if not wait_until("the server", lambda: query(bare, IS_RIGHT), 120, bare.pg.log)[0]:
                violations.append(f"wrong sums after a kill while {progress[0]}")
            # A failed pass is otherwise retried only after a pause.
            wait_until("the server", lambda: query(bare, "WITH f AS (DELETE FROM coldfront.archive_failure), p AS (DELETE FROM coldfront.last_pass) SELECT 1"))
    took = time.monotonic() - began
    load.stop()
    violations += load.violations(kills)
    if query(bare, "SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass AND NOT indisvalid") != (0,):
        violations.append("an invalid index was left")
    heap, lake = query(bare, "SELECT pg_total_relation_size('t'), lake_bytes FROM coldfront.table_size('t')")
    space = f"{before >> 20} MiB before, {heap >> 20} MiB in PostgreSQL and {lake >> 20} MiB in Iceberg after"
    return violations, f"{rows} rows in {took:.0f} s, " + (f"kills: {killed}" if kills else f"{load.report()}, {space}")


def untier(bare: Bare, rows: int, kills: int, rng: random.Random) -> tuple[list[str], str]:
    """Like run(), for the way back."""
    load, began, violations, killed = Load(bare, rows, rng.randrange(1 << 30)), time.monotonic(), [], 0
    while wait_until("the server", lambda: query(bare, "SELECT coldfront._is_real('t')"), 120, bare.pg.log)[0]:
        with bare.connect() as db:
            call = Running(db, "CALL coldfront.untier_table('t')")
            if killed < kills:
                time.sleep(rng.uniform(0, 2))
                killed += kill(bare, rng.choice(["server", "engine"]))
                with suppress(psycopg.Error):
                    db.cancel()
            call.join(3600)
        if call.error and not (kills and call.error.sqlstate in {*EXPECTED, "57014"}):
            violations.append(f"untier_table(): {call.error}")
            break
        if not wait_until("the server", lambda: query(bare, IS_RIGHT), 120, bare.pg.log)[0]:
            violations.append("wrong sums after untier_table()")
    took = time.monotonic() - began
    load.stop()
    return violations + load.violations(kills), f"back in {took:.0f} s, " + (f"{killed} kills" if kills else load.report())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=10_000_000, help="the rows of the first run; those with kills have a fifth of them")
    parser.add_argument("--kills", type=int, default=18)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    chosen = parser.parse_args()
    rng = random.Random(chosen.seed)
    os.umask(0o022)
    with Bare(LOCAL / "tests" / f"torture-tiering-{os.getpid()}", **SETTINGS) as bare:
        runs = [step(bare, chosen.rows, 0, rng) for step in (run, untier)]
        # Both kinds of first pass are killed. Small batches leave the one that writes a new heap enough steps for that.
        for settings in (["first_pass_min_size = -1"], ["first_pass_min_size = 0", "pass_batch_rows = 5000"]) if chosen.kills else ():
            with bare.connect() as db:
                for setting in settings:
                    db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.{setting}")
            runs += [step(bare, chosen.rows // 5, chosen.kills, rng) for step in (run, untier)]
        violations = [violation for found, _ in runs for violation in found]
        bare.keep = bool(violations)
    print(*violations[:10], sep="\n")
    print(f"torture-tiering: {'; '.join(report for _, report in runs)}; {len(violations)} violations, seed {chosen.seed}")
    return 1 if violations else 0


if __name__ == "__main__":
    leave(main())
