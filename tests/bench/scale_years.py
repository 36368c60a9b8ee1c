"""The part of scale.py in which one table lives through several recovery windows, on a store that counts requests.

The window lasts minutes instead of a week, and a *day* is a seventh of it. The server's own worker compacts and expires
at that pace. It looks for orphans only once in a real day, so the benchmark starts the daily tasks on files itself.
The first window fills the history. The verdict compares the second one with the fourth.
"""

from __future__ import annotations

import random
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import lake
import psycopg
from archive import Archiver
from compact import Compactor
from distant_store import DistantStore
from recovery import fail_over, standby_of, wait_for_replay, wal_position
from scale_figures import IS_SHORT, elapsed_ms, record, value
from stack import Stack, wait_until
from wraparound import install_xid_skipping, skip_xids

WINDOW_S, ROWS, SESSIONS = (21, 100_000, 30) if IS_SHORT else (105, 1_000_000, 300)
DAYS_PER_WINDOW, UPDATES_PER_DRAIN, DRAINS_PER_REPORT, FILES = 7, 10, 10, 20
BUCKET = "years"
SETTINGS = {
    "max_connections": str(SESSIONS + 50),
    "hot_standby_feedback": "on",
    "coldfront.lakekeeper_endpoint": "",
    "coldfront.warehouse": f"s3://{BUCKET}",
    "coldfront.drain_ms": "0",
    "coldfront.maintenance_naptime": "1s",
    "coldfront.recovery_window": f"{WINDOW_S}s",
    "coldfront.pass_batch_rows": str(ROWS // FILES),
}
CREATE = f"""
CREATE TABLE twin (id bigint PRIMARY KEY, token uuid UNIQUE DEFAULT gen_random_uuid(), customer integer, amount integer, day date);
CREATE INDEX ON twin (customer);
INSERT INTO twin (id, customer, amount, day)
SELECT i, random() * {ROWS} / 20, random() * 1e6, current_date - 1000 + i * 1000 / {ROWS} FROM generate_series(0, {ROWS} - 1) AS i;
CREATE TABLE aged (LIKE twin INCLUDING ALL); INSERT INTO aged TABLE twin
"""
CHECKSUM = "SELECT (count(*), sum(amount::bigint * (id % 1000)), min(day))::text FROM {}"


class Life:
    """The application, and what each of its operations has cost in the current window."""

    def __init__(self, stack: Stack, store: DistantStore) -> None:
        self.stack, self.store, self.next_key = stack, store, ROWS
        self.costs: dict[str, list[float]] = defaultdict(list)
        self.connect()

    def connect(self) -> None:
        self.db = self.stack.connect()
        self.sessions = [self.stack.connect() for _ in range(SESSIONS)]
        for session in self.sessions:
            session.execute("SELECT FROM aged WHERE id = 0")

    def measure(self, what: str, work: Callable[[], object]) -> None:
        requests, position = len(self.store.paths), wal_position(self.db)
        self.costs[f"{what}, ms"].append(elapsed_ms(work))
        self.costs[f"{what}, requests"].append(len(self.store.paths) - requests)
        self.costs[f"{what}, KB of WAL"].append((wal_position(self.db) - position) / 1000)

    def change(self, what: str, statement: str) -> None:
        session = self.sessions[self.next_key % SESSIONS]
        self.measure(what, lambda: session.execute(statement.replace("@", "aged"), prepare=False))
        session.execute(statement.replace("@", "twin"))

    def write(self) -> None:
        self.next_key += 1
        self.change("a new key", f"INSERT INTO @ (id, amount, day) VALUES ({self.next_key}, 1, current_date)")
        keys = ", ".join(map(str, random.sample(range(ROWS), UPDATES_PER_DRAIN)))
        self.change("ten updates", f"UPDATE @ SET amount = amount + 1 WHERE id IN ({keys})")
        self.measure("a drain", lambda: self.db.execute("SELECT coldfront.drain('aged')"))
        if self.next_key % DRAINS_PER_REPORT == 0:
            self.measure("a report", lambda: self.db.execute("SELECT amount % 7, count(*) FROM aged GROUP BY 1"))

    def live_through_a_day(self) -> None:
        self.store.paths.clear()
        end = time.monotonic() + WINDOW_S / DAYS_PER_WINDOW
        while time.monotonic() < end:
            self.write()
        self.measure("ANALYZE", lambda: self.db.execute("ANALYZE aged"))
        tasks = ("--task", "orphans", "--orphan-age-hours", str(WINDOW_S / 3600), "--i-know")
        Compactor(self.stack, self.stack.dir).run("public.aged", "metadata", *tasks, code=None)

    def live_through_a_window(self, each_day: Callable[[], object] = lambda: None) -> dict[str, float]:
        """Returns the median of each cost, and the size of the lake at the end."""
        self.costs.clear()
        for _ in range(DAYS_PER_WINDOW):
            each_day()
            self.live_through_a_day()
        assert value(self.db, CHECKSUM.format("aged")) == value(self.db, CHECKSUM.format("twin"))
        objects = lake.objects("", {**self.stack.environment(), "WAREHOUSE": BUCKET})
        figures = {what: statistics.median(costs) for what, costs in self.costs.items()}
        drains = len(self.costs["a drain, ms"])
        # The history holds one window of drains, whose number depends on the speed of the machine.
        return {**figures, "objects for each drain": len(objects) / drains, "KB of them": sum(objects.values()) / drains / 1000, "drains": drains}

    def enforce_retention(self) -> None:
        """Removes the oldest tenth of the rows, first while a row that stays is locked."""
        self.db.execute("CALL coldfront.tier_table('aged', retention_period => '900 days')")
        archiver = Archiver(self.stack, self.stack.dir)
        position = wal_position(self.db)
        with self.stack.connect(autocommit=False) as locker:
            locker.execute(f"SELECT FROM aged WHERE id = {ROWS // 2} FOR KEY SHARE")
            archiver.run("public.aged", code=None, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1")
        oldest = "SELECT min(day) FROM aged HAVING min(day) > current_date - 940"
        day = wait_until("the retention", lambda: archiver.run("public.aged", code=None) and value(self.db, oldest))
        # The short form has so few rows that the pass's own records dominate.
        written, limit = wal_position(self.db) - position, None if IS_SHORT else 50
        record("years: bytes of WAL for each expired row", written / self.db.execute("DELETE FROM twin WHERE day < %s", [day]).rowcount, at_most=limit)


def create(stack: Stack, db: psycopg.Connection) -> DistantStore:
    weed, store = stack.weed, DistantStore(stack.weed.ports["s3"])
    weed.shell(f"s3.bucket.create -name {BUCKET}")
    db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", [weed.access_key, weed.secret_key, f"http://{store.endpoint}", weed.region])
    db.execute(CREATE)
    db.execute("CALL coldfront.tier_table('aged', time_column => 'day', hot_period => '30 days')")
    wait_until("the first pass", lambda: value(db, "SELECT bool_and(phase = 'done') FROM coldfront.row_pass"), 600)
    return store


def years(directory: Path) -> None:
    with Stack(directory, SETTINGS) as stack:
        with stack.connect() as db:
            life = Life(stack, create(stack, db))
        with standby_of(stack) as standby:
            life.live_through_a_window()
            life.enforce_retention()
            wait_for_replay(life.db, standby)
            fail_over(stack, standby)
        life.connect()
        early = life.live_through_a_window()
        install_xid_skipping(stack, life.db)
        life.live_through_a_window(lambda: skip_xids(stack, life.db))
        late = life.live_through_a_window()
        for what in [what for what in early if what != "drains"]:
            # One request, millisecond or kilobyte more or less is no growth.
            record(f"years: {what}", (late[what] + 1) / (early[what] + 1), f"{early[what]:.1f} and {late[what]:.1f}", at_most=1.5)
        record("years: drains in the last window", late["drains"])
        delete_files = float(str(value(life.db, "SELECT delete_files FROM coldfront.maintenance_status()")))
        record("years: delete files at the end", delete_files, at_most=1000)
        problems = life.db.execute("SELECT problem FROM coldfront.check() WHERE severity = 'error' OR part = 'scale'").fetchall()
        record("years: errors and limits that check() reports", len(problems), "; ".join(problem for (problem,) in problems), at_most=0)
