"""Kills processes while 16 writers upsert the same 1,000 keys of a real table, which is drained and compacted all the time.

    torture_keys.py [--rounds N] [--seed S]

Each transaction adds to some keys or deletes one, and records that in a heap table. After each kill, no key may occur twice,
each key must have the recorded sum, and the record must have every acknowledged transaction.

Meanwhile the table's indexes are built, merged, evicted and damaged, and readers compare them with scans.
"""

from __future__ import annotations

import argparse
import http.client
import os
import random
import re
import subprocess
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import cold_indexes  # noqa: E402
from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from metrics import scrape  # noqa: E402
from stack import LOCAL, PG_HOME, free_port, wait_until  # noqa: E402

WRITERS, KEYS = 16, 1000
METRICS = f"127.0.0.1:{free_port()}"
SETTINGS = {"coldfront.drain_ms": "200ms", "coldfront.auto_maintenance": "off", "wal_level": "replica", "coldfront.engine_metrics_listen": METRICS}
# On a busy machine, drains would otherwise give way to the writers for most of the time between two kills.
SETTINGS |= {"coldfront.lock_queue_ms": "3s"}
# Small buffers and WAL keep restarts short.
SETTINGS |= {"shared_buffers": "32MB", "max_wal_size": "64MB"}
# The part of its command line that identifies each kind of process.
VICTIMS = {"server": "", "backend": "127.0.0.1", "engine": "coldfront-engine", "drain": "coldfront drain ", "compactor": "coldfront-compactor"}
UPSERT = """WITH done AS (INSERT INTO t SELECT id, 1 FROM unnest(%s::integer[]) AS id ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING id)
            INSERT INTO ledger SELECT %s, id, 1 FROM done"""
DELETE = "WITH done AS (DELETE FROM t WHERE id = ANY (%s::integer[]) RETURNING *) INSERT INTO ledger SELECT %s, id, -n FROM done"
INSERT = "WITH done AS (INSERT INTO t SELECT id, 1 FROM unnest(%s::integer[]) AS id RETURNING id) INSERT INTO ledger SELECT %s, id, 1 FROM done"
WRONG = """SELECT id, rows, n, total FROM (SELECT id, count(*) AS rows, sum(n) AS n FROM t GROUP BY id) AS found
             FULL JOIN (SELECT id, sum(n) AS total FROM ledger GROUP BY id) AS recorded USING (id)
            WHERE rows > 1 OR coalesce(n, 0) <> coalesce(total, 0)"""
LOOKUPS = ["id = {}", "id >= {} ORDER BY id LIMIT 20", "n <= {} / 50 ORDER BY n DESC, id DESC LIMIT 20"]
# The index of this table exceeds 1 MiB, so that limit evicts every index that was used before it.
BALLAST = """CREATE TABLE ballast (id integer, v text) USING iceberg; CREATE INDEX ballast_id ON ballast (id) INCLUDE (v);
             INSERT INTO ballast SELECT i, string_agg(md5(i || '/' || j), '') FROM generate_series(1, 900) AS i, generate_series(1, 50) AS j GROUP BY i"""
WORK = re.compile(r'^coldfront_engine_index_(builds|merges|evictions|damaged_files)_total(?:{kind="run"})? (\d+)', re.MULTILINE)
# A kill causes these errors.
EXPECTED = {None, "57P01", "57P02", "57P03", "58000"}


class Load:
    def __init__(self, bare: Bare, seed: int) -> None:
        self.bare, self.is_over = bare, threading.Event()
        self.acknowledged: list[uuid.UUID] = []
        self.unexpected: list[str] = []
        self.only_inserts = False
        self.counts: Counter[str] = Counter()
        self.last_work, self.counting = Counter(), threading.Lock()
        steps = [self.write] * WRITERS + [self.read, self.read, self.disturb]
        self.threads = [threading.Thread(target=self.repeat, args=[step, random.Random(f"{seed}/{n}")], daemon=True) for n, step in enumerate(steps)]
        self.threads.append(threading.Thread(target=self.compact, daemon=True))
        for thread in self.threads:
            thread.start()

    def repeat(self, step: Callable[[psycopg.Connection, random.Random], None], rng: random.Random) -> None:
        while not self.is_over.wait(0.2):
            try:
                with self.bare.connect() as db:
                    while not self.is_over.is_set():
                        step(db, rng)
            except psycopg.Error as error:
                if error.sqlstate not in EXPECTED:
                    self.unexpected.append(f"{error.sqlstate}: {error}")
            except Exception as error:
                self.unexpected.append(repr(error))

    def write(self, db: psycopg.Connection, rng: random.Random) -> None:
        sql, count = rng.choices([(UPSERT, 3), (DELETE, 1), (INSERT, 1)], [0, 0, 1] if self.only_inserts else [8, 1, 1])[0]
        name = uuid.uuid4()
        with suppress(psycopg.errors.UniqueViolation if sql == INSERT else ()):
            # The keys are sorted, so that the writers cannot deadlock.
            if db.execute(sql, [sorted(rng.sample(range(KEYS), count)), name]).rowcount:
                self.acknowledged.append(name)

    def read(self, db: psycopg.Connection, rng: random.Random) -> None:
        lookup = rng.choice(LOOKUPS).format(rng.randrange(KEYS))
        rows = f"ARRAY(SELECT (id, n) FROM (SELECT * FROM t WHERE {lookup}) AS found)::text"
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        # The setting keeps the result of the execution that EXPLAIN describes.
        counts = cold_indexes.usage(db, f"SELECT set_config('torture.found', {rows}, true)")
        db.execute("SET LOCAL coldfront.cold_indexes = off")
        found, expected = db.execute(f"SELECT current_setting('torture.found'), {rows}", prepare=False).fetchone()
        db.execute("COMMIT")
        assert found == expected, f"{lookup}: the index has {found}, and the scan {expected}"
        self.counts["served" if cold_indexes.is_served(counts) else "declined"] += 1

    def disturb(self, db: psycopg.Connection, rng: random.Random) -> None:
        """Leaves the indexes alone for a while, so that runs accumulate and are merged. Then harms them."""
        cold_indexes.set_size(db, -1)
        self.is_over.wait(rng.uniform(0, 1))
        self.count_work()
        if rng.random() < 0.6:
            paths = sorted(cold_indexes.files(self.bare.pg, rng.choice(["*.run", "*"])))
            self.counts["damaged"] += cold_indexes.damage(rng.sample(paths, min(len(paths), 3)), rng.choice(cold_indexes.DAMAGES), rng)
        else:
            cold_indexes.prewarm(db, rng.choice(["t_pkey", "ballast_id"]))
            cold_indexes.set_size(db, 1)
            cold_indexes.prewarm(db, "ballast_id")

    def count_work(self) -> None:
        """Adds what the engine has done since the last call. What it does just before a kill is not counted."""
        with self.counting, suppress(OSError, http.client.HTTPException):
            now = Counter({name: int(count) for name, count in WORK.findall(scrape(METRICS))})
            self.counts.update(now - self.last_work if now >= self.last_work else now)
            self.last_work = now

    def compact(self) -> None:
        pg = self.bare.pg
        environment = {**os.environ, "COLDFRONT_COMPACTOR_DSN": f"postgres://{pg.user}@127.0.0.1:{pg.port}/{pg.dbname}"}
        command = [PG_HOME / "bin/coldfront-compactor", "run", "--table", "public.t", "--task", "compact", "--min-input-files", "2"]
        while not self.is_over.wait(1):
            # The compactor gives up on files whose rows keep changing, so the writers spare them during some runs.
            self.only_inserts = random.random() < 0.3
            subprocess.run(command, env=environment, capture_output=True)
            self.only_inserts = False


def kill(bare: Bare, victim: str, rng: random.Random) -> None:
    if victim == "server":
        bare.pg.kill()
        bare.pg.start()
        return

    def strike() -> bool:
        with suppress(psutil.Error):
            found = [p for p in psutil.Process().children(recursive=True) + bare.pg.daemon.process().children() if VICTIMS[victim] in " ".join(p.cmdline())]
            if found:
                rng.choice(found).kill()
            return bool(found)
        return False

    wait_until(f"a process of the kind {victim}", strike, 120, bare.pg.log)


def violations(bare: Bare, load: Load) -> list:
    acknowledged = load.acknowledged[:]
    with bare.connect() as db:
        lost = db.execute("SELECT unnest(%s::uuid[]) EXCEPT SELECT name FROM ledger", [acknowledged]).fetchall()
        return db.execute(WRONG).fetchall() + lost + load.unexpected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    chosen = parser.parse_args()
    rng, found = random.Random(chosen.seed), []
    os.umask(0o022)
    with Bare(LOCAL / "tests" / f"torture-keys-{os.getpid()}", **SETTINGS) as bare:
        with bare.connect() as db:
            db.execute("CREATE TABLE t (id integer PRIMARY KEY, n integer) USING iceberg; CREATE TABLE ledger (name uuid, id integer, n integer)")
            db.execute(f"CREATE INDEX ON t (n, id); {BALLAST}")
        load = Load(bare, chosen.seed)
        for number in range(1, chosen.rounds + 1):
            victim, before = rng.choice(list(VICTIMS)), len(load.acknowledged)
            time.sleep(rng.uniform(0, 1.5))
            load.count_work()
            kill(bare, victim, rng)
            # A writer that commits after a pause shows that the server has recovered.
            time.sleep(0.3)
            count = len(load.acknowledged) + WRITERS
            wait_until("the writers to continue", lambda count=count: len(load.acknowledged) > count, 120, bare.pg.log)
            found = violations(bare, load)
            print(f"round {number}, {victim}: {len(load.acknowledged) - before} transactions{f', FAILED: {found[:5]}' if found else ''}", flush=True)
            if found:
                break
        load.is_over.set()
        for thread in load.threads:
            thread.join(120)
        with bare.connect() as db:
            operations = [operation for (operation,) in db.execute("SELECT operation FROM coldfront.snapshots('t')")]
        load.count_work()
        found = found or violations(bare, load)
        bare.keep = bool(found)
    compactions = operations.count("replace")
    work = f"{len(load.acknowledged)} transactions, {len(operations) - compactions} drains, {compactions} compactions"
    work += (
        ", {served} lookups by index and {declined} by scan, {builds} runs built, {merges} merges, {evictions} evictions,"
        " {damaged} files damaged and {damaged_files} discarded"
    ).format_map(load.counts)
    print(f"torture-keys: {number} kills, {work}, {len(found)} violations, seed {chosen.seed}")
    return 1 if found or not load.counts["served"] else 0


if __name__ == "__main__":
    leave(main())
