"""Writes at random to each kind of table, and compares its rollups with their queries after every step. See README.md."""

from __future__ import annotations

import argparse
import os
import random
import threading
import warnings
from collections import Counter, deque
from datetime import UTC, datetime, timedelta

import psycopg
import recovery
from bare import Bare
from rollup_tables import SETTINGS, Source
from stack import LOCAL, Stack
from table_kinds import KINDS, settle

# A new table keeps the number of files, and so the cost of a step, small.
STEPS_PER_TABLE = 150
START, DAYS, COLD_DAYS, IDS = datetime(2020, 10, 1, tzinfo=UTC), 200, 92, 1000
THIRD_ROLLUPS = [
    "SELECT (ts AT TIME ZONE 'Europe/Berlin')::date AS b, count(DISTINCT k), min(v) FROM {} WHERE v % 7 <> 0 GROUP BY 1",
    "SELECT date_bin('50 hours', ts, '2020-01-01Z') AS b, percentile_disc(0.5) WITHIN GROUP (ORDER BY v) FROM {} GROUP BY 1 HAVING count(*) > 1",
    "SELECT id / 25 AS b, sum(v), max(ts) FROM {} GROUP BY 1",
]
# A write can lose against the other session, and a transaction that has written to the lake cannot be prepared.
EXPECTED = {"40001", "40P01", "0A000"}


class Round:
    def __init__(self, site: Bare | Stack, kind: str, seed: str) -> None:
        self.site, self.random, self.recent, self.counts = site, random.Random(seed), deque(maxlen=12), Counter()
        self.t = Source(site, site.connect(), kind)
        self.kind, self.background, self.failure = self.t.table.kind, None, None
        self.third = self.t.add("third", self.random.choice(THIRD_ROLLUPS))
        self.t.db.execute(f"DELETE FROM {self.t} WHERE id % 5 > 0")
        self.t.refresh()
        self.other = site.connect()

    def run(self, sql: str) -> None:
        self.recent.append(sql)
        self.t.db.execute(sql, prepare=False)

    def time(self, days: int = DAYS) -> datetime:
        return START + timedelta(days=self.random.randrange(1, days), microseconds=self.random.choice([0, -1, self.random.randrange(86_400_000_000)]))

    def row(self) -> str:
        time = "NULL" if self.random.random() < 0.05 and not self.kind.is_partitioned else f"'{self.time()}'"
        return f"({self.random.randrange(IDS)}, {time}::timestamptz, {self.random.randrange(3)}, {self.random.randrange(100)})"

    def condition(self) -> str:
        start, first = self.time(), self.random.randrange(IDS)
        return self.random.choice([f"id BETWEEN {first} AND {first + 8}", f"ts >= '{start}' AND ts < '{start + timedelta(days=2)}'"])

    def write(self) -> None:
        t, start = self.t, self.time()
        series = f"SELECT {self.random.randrange(IDS)} + g, timestamptz '{start}' + g * interval '1 hour', g % 3, g FROM generate_series(1, 25) AS g"
        merge = f"MERGE INTO {t} AS t USING (VALUES {self.row()}) AS s (id, ts, k, v) ON t.id / 5 = s.id / 5"
        bulk = "SET LOCAL coldfront.bulk_rows = 10;"
        weights = {
            f"INSERT INTO {t} VALUES {self.row()}": 25,
            f"INSERT INTO {t} VALUES {self.row()}, {self.row()}": 8,
            f"UPDATE {t} SET v = v + 1 WHERE {self.condition()}": 15,
            f"UPDATE {t} SET ts = '{start}', id = {IDS} - id WHERE {self.condition()}": 12,
            f"DELETE FROM {t} WHERE {self.condition()}": 15,
            f"{merge} WHEN MATCHED THEN UPDATE SET ts = s.ts WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.ts, s.k, s.v)": 5,
            f"{bulk} INSERT INTO {t} {series}": 4,
            f"{bulk} UPDATE {t} SET k = (k + 1) % 3": 1,
            f"{bulk} DELETE FROM {t} WHERE ts BETWEEN '{start}' AND '{start + timedelta(days=40)}'": 2,
            f"TRUNCATE {t}; INSERT INTO {t} {series}": 0.2,
        }
        self.run(self.random.choices(list(weights), weights.values())[0])

    def copy(self) -> None:
        with self.t.db.cursor().copy(f"COPY {self.t} FROM STDIN") as copy:
            copy.write_row([self.random.randrange(IDS), self.time(), 1, 1])

    def transaction(self) -> None:
        self.run("BEGIN ISOLATION LEVEL " + self.random.choice(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]))
        self.write()
        self.in_background()
        self.run("SAVEPOINT s")
        self.write()
        self.compare()
        self.run(self.random.choice(["ROLLBACK TO s", "RELEASE s"]))
        end = self.random.choice([["COMMIT"], ["COMMIT"], ["ROLLBACK"], ["PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'"]])
        for statement in end:
            self.run(statement)

    def drain(self) -> None:
        if self.kind.path == "wal":
            self.run(f"SELECT coldfront.drain('{self.lake_name()}')")

    def lake_name(self) -> str:
        return f"{self.t}_old" if self.kind.is_partitioned and self.kind.tiering != "partitions" else str(self.t)

    def pyiceberg(self) -> None:
        # Another engine must not move the rows to which undrained changes refer.
        self.join()
        self.drain()
        table, first = recovery.iceberg_table(self.site, self.lake_name()), self.random.randrange(IDS)
        if self.random.random() < 0.7:
            recovery.append(table, {"id": first, "ts": self.time(COLD_DAYS), "k": 1, "v": 1})
        else:
            with warnings.catch_warnings(action="ignore"):
                table.delete(f"id >= {first} AND id < {first + 30}")

    def maintenance(self) -> None:
        self.join()
        settle(self.t.db, self.t.archiver, self.t.table)
        recovery.run_program(self.site.pg, "compactor", "run", "--task", "compact", "--table", f"public.{self.lake_name()}")

    def special(self) -> None:
        """Changes rows without a statement on the table."""
        self.join()
        t = self.t
        if self.kind.is_partitioned:
            self.run(f"ALTER TABLE {t} DETACH PARTITION {t}_new; DELETE FROM {t}_new WHERE id % 4 = 0")
            self.compare()
            self.run(f"ALTER TABLE {t} ATTACH PARTITION {t}_new FOR VALUES FROM ('2021-01-01') TO ('2200-01-01')")
        elif not self.kind.tiering and self.random.random() < 0.5:
            states = t.db.execute(f"SELECT snapshot_id FROM coldfront.snapshots('{t}')").fetchall()
            self.run(f"SELECT coldfront.rollback_table('{t}', {self.random.choice(states[-3:])[0]})")
        else:
            self.drain()
            self.run(f"SELECT coldfront.raw_query($$DELETE FROM ice.public.{t} WHERE {self.condition()}$$)")

    def kill(self) -> None:
        self.run(f"UPDATE {self.t} SET v = v + 1")
        self.in_background()
        threading.Event().wait(self.random.random() / 10)
        self.site.pg.kill()
        self.background.join()
        self.site.pg.start()
        self.t.db, self.other, self.failure = self.site.connect(), self.site.connect(), None

    def in_background(self) -> None:
        """Starts a refresh, which overlaps the next steps, and sometimes a write before it."""

        def work(statement: str) -> None:
            try:
                self.other.execute(statement)
                for name in self.t.monthly, self.third:
                    self.other.execute(f"CALL coldfront.refresh_rollup('{name}')")
            except psycopg.Error as error:
                self.failure = self.failure if error.sqlstate in EXPECTED else error

        first = self.random.choice([f"INSERT INTO {self.t} VALUES {self.row()}", *(f"SET coldfront.rollup_batch_rows = {n}" for n in (100, 10**4, 10**5))])
        if not (self.background and self.background.is_alive()):
            self.background = threading.Thread(target=work, args=[first])
            self.background.start()
            self.counts["refreshes"] += 1

    def join(self) -> None:
        if self.background:
            self.background.join()
        if self.failure:
            raise self.failure

    def compare(self) -> None:
        self.counts["rollup steps"] += 1
        if found := self.t.differences():
            self.counts["differed"] += 1
            print(f"fuzz: {self.kind}: surplus and missing rows {found[:6]} after", *self.recent, sep="\n    ", flush=True)

    def play(self, steps: int) -> Counter:
        weights = {self.write: 78, self.copy: 4, self.transaction: 8, self.drain: 5, self.pyiceberg: 2, self.special: 1, self.maintenance: 0.5, self.kill: 0.3}
        while self.counts["rollup steps"] < steps and not self.counts["differed"]:
            [action] = self.random.choices(list(weights), weights.values())
            self.recent.append(f"-- {action.__name__}")
            self.counts[action.__name__] += 1
            # A missed change shows only if its bucket is not stale for another reason.
            if self.random.random() < 0.5:
                self.join()
                self.in_background()
                if self.random.random() < 0.7:
                    self.join()
            try:
                action()
            except psycopg.Error as error:
                if error.sqlstate not in EXPECTED:
                    print(*self.recent, sep="\n")
                    raise
                self.counts["failed writes"] += 1
                self.run("ROLLBACK")
            self.compare()
        self.join()
        with self.other, self.t.db as db:
            if not self.counts["differed"]:
                db.execute(f"DROP VIEW {', '.join(self.t.rollups)}")
                db.execute(f"DROP TABLE {self.t}")
        return self.counts


def run(arguments: argparse.Namespace) -> Counter:
    counts, kinds = Counter(), random.Random(arguments.seed).sample(list(KINDS), len(KINDS))
    directory, settings = LOCAL / "tests" / f"fuzz-rollups-{os.getpid()}", SETTINGS | {"coldfront.auto_maintenance": "off", "jit": "off"}
    per_table = max(50, min(STEPS_PER_TABLE, arguments.rollups // len(kinds)))
    with Bare(directory, **settings) if arguments.catalog == "embedded" else Stack(directory, settings=settings) as site:
        for number, first in enumerate(range(0, arguments.rollups, per_table)):
            kind = kinds[number % len(kinds)]
            counts += Round(site, kind, f"{arguments.seed} {number}").play(min(per_table, arguments.rollups - first))
            print(f"fuzz: {kind}: {summary(counts)}, {counts['differed']} differed", flush=True)
        site.keep = counts["differed"] > 0
    return counts


def summary(counts: Counter) -> str:
    details = f"{counts['refreshes']} refreshes, {counts['pyiceberg']} by PyIceberg, {counts['kill']} kills, {counts['failed writes']} rolled back"
    return f"{counts['rollup steps']} steps with rollups ({details})"
