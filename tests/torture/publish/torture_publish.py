"""Refreshes published tables of every kind during writes, upkeep, kills and failovers, and reads each refresh with other engines.

    torture_publish.py [--refreshes N] [--seconds S] [--bucket] [--seed S]

DuckDB and PyIceberg must return the rows that the writers expect for the snapshot of that refresh; see lanes.py. Now and then
the writers pause, and the readers must equal PostgreSQL too. The seed decides the statements, but not their timing.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import published  # noqa: E402
import recovery  # noqa: E402
from bare import Bare  # noqa: E402
from buckets import WRITE, Store, running_store  # noqa: E402
from lanes import Lane  # noqa: E402
from leave import leave  # noqa: E402
from probe import engine, postmaster  # noqa: E402
from stack import LOCAL, StackError, discard, wait_until  # noqa: E402
from upkeep import ACTIONS, OWN, SHARED, TABLES, TIERED, TOKENS, Administrator, create_tables  # noqa: E402

SETTINGS = recovery.SETTINGS | {
    # A table takes several steps.
    "coldfront.pass_batch_rows": "200",
    "coldfront.auto_maintenance": "on",
    "coldfront.maintenance_naptime": "15s",
    "coldfront.mark_interval": "3s",
    "max_prepared_transactions": "4",
    "deadlock_timeout": "200ms",
}
# The transactions or actions that each lane may begin after the start of a refresh.
ALLOWANCES = (4, 1, 1, 3)
DISRUPTIONS = ("engine", "worker", "failover", "server")
# Contention, and actions on a table that is not tiered at the moment.
EXPECTED_STATES, EXPECTED_MESSAGES = ("40001", "40P01", "55P03"), "tiered|has expired|does not use the write path wal"


class Run:
    def __init__(self, site: Bare, store: Store | None, seed: int) -> None:
        self.site, self.store, self.chance, self.counts = site, store, random.Random(seed), Counter[str]()
        self.location = store.new_bucket() if store else published.new_directory(site)
        self.writers = [Lane(number, SHARED, seed, self.counts) for number in (1, 2)]
        self.unlogged = Lane(3, ["unlogged"], seed, self.counts, "unlogged_tokens")
        self.administrator = Administrator(site, Lane(4, OWN, seed, self.counts))
        self.lanes = [*self.writers, self.unlogged, self.administrator.lane]
        self.turns = {lane: threading.Lock() for lane in self.lanes}
        # The load depends on the refreshes, so that these keep up with it on any machine.
        self.allowances = dict.fromkeys(self.lanes, 0)
        self.may_write, self.is_over = threading.Event(), threading.Event()
        self.reader, self.errors, self.attempts = published.new_reader(store), Counter[str](), Counter[Callable]()
        # The metadata file of each table that was read last, and its rows.
        self.seen: dict[str, tuple[str, list[dict]]] = {}

    def prepare(self) -> None:
        with self.site.connect() as db:
            if self.store:
                self.store.give_key(db, [*WRITE, "s3:DeleteObject"])
            create_tables(db)
            for lane in self.lanes:
                with lane.transaction(db):
                    for table in lane.tables:
                        lane.insert(db, table, 200)
            for table in TIERED:
                self.administrator.tiering(db, table)
            self.may_write.set()

    def administer(self, db: psycopg.Connection) -> None:
        (action,) = self.administrator.chance.choices(list(ACTIONS), list(ACTIONS.values()))
        self.attempts[action] += 1
        action(self.administrator, db)
        self.counts[action.__name__] += 1

    def repeat(self, lane: Lane, work: Callable[[psycopg.Connection], None], pause_s: float) -> None:
        db = None
        while not self.is_over.wait(lane.chance.uniform(0, 2 * pause_s)):
            self.may_write.wait()
            if self.allowances[lane] <= 0:
                continue
            self.allowances[lane] -= 1
            try:
                with self.turns[lane]:
                    if db is None or db.closed:
                        db = self.site.connect(prepare_threshold=None, target_session_attrs="primary", options="-c lock_timeout=3s")
                    lane.recover(db)
                    work(db)
            except (psycopg.Error, StackError) as error:
                is_expected = getattr(error, "sqlstate", None) in EXPECTED_STATES or re.search(EXPECTED_MESSAGES, str(error))
                if db is not None and not db.closed and not is_expected:
                    self.errors[" ".join(str(error).split())[-400:]] += 1
        if db is not None:
            db.close()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.may_write.clear()
        try:
            with ExitStack() as held:
                for turn in self.turns.values():
                    held.enter_context(turn)
                yield
        finally:
            self.may_write.set()

    def refresh(self) -> bool:
        """Returns false while a promoted server waits for its predecessor."""
        with self.site.connect(options="-c statement_timeout=300s") as db:
            self.allowances = dict(zip(self.lanes, ALLOWANCES, strict=True))
            (began,) = db.execute("SELECT now()").fetchone()
            published.publish(db, self.location, ",".join(TABLES + TOKENS), "every => '1 hour'")
            return db.execute("SELECT every((refreshed_at >= %s) IS TRUE) FROM coldfront.published_tables", [began]).fetchone()[0]

    def read(self) -> dict[str, list[dict]]:
        """Returns the rows of the tables that publication.json names."""
        for name, file in published.index_of(self.store, self.location)["tables"].items():
            table = name.removeprefix("public.")
            if self.seen.get(table, [None])[0] != file:
                scan = published.load(self.store, file).scan().to_arrow()
                columns = [column for column in scan.column_names if column != "ts"]
                rows = sorted(scan.select(columns).to_pylist(), key=lambda row: row["id"])
                found = self.reader.execute(f"SELECT {', '.join(columns)} FROM iceberg_scan('{file}') ORDER BY id").fetchall()
                assert found == [tuple(row.values()) for row in rows], f"DuckDB and PyIceberg read other rows from {file}"
                self.seen[table] = file, rows
        return {table: rows for table, (_, rows) in self.seen.items()}

    def compare(self, acknowledged: dict[Lane, int]) -> dict[Lane, int]:
        """Checks the last refresh, which must have the transactions with these tokens, and returns its own tokens."""
        found = self.read()
        stored = {row["id"]: row["token"] for table in TOKENS for row in found[table]}
        tokens = {lane: stored.get(lane.number, 0) for lane in self.lanes}
        assert all(tokens[lane] >= token for lane, token in acknowledged.items()), "the refresh lacks a transaction that ended before the call"
        for table in TABLES:
            expected = Counter((key, *row) for lane, token in tokens.items() for key, row in lane.states[token].get(table, {}).items())
            rows = Counter((row["id"], row["n"], row["v"]) for row in found[table])
            missing, extra = ([(key, n, v[:8]) for key, n, v in some][:9] for some in (expected - rows, rows - expected))
            assert rows == expected, f"{self.seen[table][0]} lacks {missing}, and must not have {extra}"
        self.counts["refreshes"] += 1
        return tokens

    def compare_with_postgres(self) -> None:
        with self.site.connect() as db:
            for table, rows in self.read().items():
                expected = [{name: value for name, value in row.items() if name != "ts"} for row in recovery.rows(db, table)]
                assert rows == expected, f"{table} differs from PostgreSQL: {recovery.difference(rows, expected)[:2000]}"
        self.counts["comparisons with PostgreSQL"] += 1

    def lose_wal(self) -> None:
        """The next refresh has to ask the visibility map, in which VACUUM has set the bits of changed pages again."""
        with self.site.connect() as db:
            db.execute(f"VACUUM (SKIP_LOCKED) {', '.join(self.chance.sample(TABLES, 5))}")
            db.execute("SELECT pg_switch_wal()")
            db.execute("CHECKPOINT")
        self.counts["losses of WAL"] += 1

    def worker(self) -> psutil.Process | None:
        for child in postmaster(self.site).children():
            with suppress(psutil.NoSuchProcess):
                if "coldfront publishing" in "".join(child.cmdline()):
                    return child
        return None

    def fail_over(self) -> None:
        """The standby may lack the last refresh, and the transactions in it."""
        with recovery.standby_of(self.site) as standby:
            self.refresh()
            if self.chance.random() < 0.5:
                standby.stop()
                self.refresh()
            self.compare({})
            recovery.fail_over(self.site, standby)

    def kill(self, victim: str) -> None:
        """Kills a process in the middle of a refresh."""
        with ThreadPoolExecutor(1) as pool:
            call = pool.submit(self.refresh)
            worker = wait_until("the worker", lambda: self.worker() or call.done())
            time.sleep(self.chance.uniform(0, 0.3))
            with suppress(psutil.NoSuchProcess):
                if victim == "server":
                    self.site.pg.kill()
                elif process := engine(self.site) if victim == "engine" else self.worker() or worker is not True and worker:
                    process.kill()
            with suppress(psycopg.Error):
                call.result()
        self.site.pg.start()

    def step(self, disruption: str | None) -> None:
        if disruption:
            self.fail_over() if disruption == "failover" else self.kill(disruption)
            self.counts["failovers" if disruption == "failover" else "kills"] += 1
            wait_until(f"a refresh after the loss of the {disruption}", self.refresh, 120, self.site.pg.log)
            for lane in self.lanes:
                lane.committed = 0
            self.compare({})
            return
        with ExitStack() as stack:
            if is_paused := self.chance.random() < 0.1:
                stack.enter_context(self.paused())
            if self.chance.random() < 0.25:
                self.lose_wal()
            acknowledged = {lane: lane.committed for lane in self.lanes}
            assert self.refresh(), "the call has returned without a refresh"
            for lane, token in self.compare(acknowledged).items():
                lane.forget_before(token)
            if is_paused:
                self.compare_with_postgres()

    def run(self, refreshes: int, seconds: float, calm_steps: int) -> None:
        self.prepare()
        (fast, slow), disruptions, end = self.writers, itertools.cycle(DISRUPTIONS), time.monotonic() + seconds
        with ThreadPoolExecutor(len(self.lanes)) as pool, self.reader:
            threads = [
                pool.submit(self.repeat, fast, fast.write, 0.05),
                pool.submit(self.repeat, slow, lambda db: slow.write(db, longest_s=1.5), 0.1),
                pool.submit(self.repeat, self.unlogged, self.unlogged.write, 0.3),
                pool.submit(self.repeat, self.administrator.lane, self.administer, 0.1),
            ]
            try:
                for number in range(1, refreshes + 1):
                    if time.monotonic() > end or any(thread.done() for thread in threads):
                        break
                    self.step(None if number % (calm_steps + 1) else next(disruptions))
            finally:
                self.is_over.set()
            for thread in threads:
                thread.result()
            # An action that always fails would test nothing.
            idle = [action.__name__ for action in ACTIONS if self.attempts[action] >= 20 and not self.counts[action.__name__]]
            assert not idle, f"these actions have never succeeded: {idle}"
            assert self.refresh()
            self.compare({})
            self.compare_with_postgres()


def run(directory: Path, seed: int, refreshes: int, seconds: float = 1e9, store: Store | None = None, calm_steps: int = 9) -> Counter[str]:
    """Returns what has happened. It prints the unexpected errors of writers and upkeep, which kills cause too."""
    with Bare(directory, **SETTINGS) as site:
        made = Run(site, store, seed)
        try:
            made.run(refreshes, seconds, calm_steps)
        finally:
            for message, count in made.errors.most_common():
                print(f"{count} times: {message}")
        return made.counts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--refreshes", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=1e9)
    parser.add_argument("--bucket", action="store_true", help="publish in MinIO instead of a directory")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    chosen = parser.parse_args()
    os.umask(0o022)
    directory = LOCAL / "tests" / f"torture-publish-{os.getpid()}"
    with ExitStack() as stack:
        store = None
        if chosen.bucket:
            (directory / "minio").mkdir(parents=True)
            store = stack.enter_context(running_store(directory / "minio"))
        counts = run(directory / "site", chosen.seed, chosen.refreshes, chosen.seconds, store)
    discard(directory)
    print(f"torture-publish: {', '.join(f'{count} {what}' for what, count in counts.most_common())}; seed {chosen.seed}")
    return 0


if __name__ == "__main__":
    leave(main())
