"""Writes at random to each kind of table, and compares its rollups with their queries after every step. See README.md."""

from __future__ import annotations

import argparse
import itertools
import math
import os
import random
import threading
import time
import traceback
import warnings
from collections import Counter, deque
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import psycopg
import recovery
from bare import Bare
from rollup_tables import ROWS, SETTINGS, Source
from stack import LOCAL, Stack
from table_kinds import ALL_KINDS, KINDS, settle

# A new table keeps the number of files, and so the cost of a step, small. A new server frees their space.
STEPS_PER_TABLE, STEPS_PER_SERVER = {"wal": 240, "lake": 80}, 3360
# The second server uses a REST catalog, and then one in this many.
REST_EVERY = 15
DIFFERENCES_MAX = 5
START, DAYS, COLD_DAYS, IDS = datetime(2020, 10, 1, tzinfo=UTC), 200, 92, 1000
OTHER_ROLLUPS = [
    "SELECT (ts AT TIME ZONE 'Europe/Berlin')::date AS b, count(DISTINCT k), min(v) FROM {} WHERE v % 7 <> 0 GROUP BY 1",
    "SELECT date_bin('50 hours', ts, '2020-01-01Z') AS b, percentile_disc(0.5) WITHIN GROUP (ORDER BY v) FROM {} GROUP BY 1 HAVING count(*) > 1",
    "SELECT id / 25 AS b, sum(v), max(ts) FROM {} GROUP BY 1",
]
# A session can lose against the other, and a refresh does not queue for the lock that creating a trigger needs.
CONFLICTS = {"40001", "40P01", "55P03"}


class Round:
    def __init__(self, site: Bare | Stack, kind: str, seed: str) -> None:
        self.site, self.random, self.recent, self.counts = site, random.Random(seed), deque(maxlen=12), Counter()
        self.t = Source(site, site.connect(), kind)
        self.kind, self.background, self.failure = self.t.table.kind, None, None
        # Most of a step's time goes into one query for each rollup and stale range, so few tables have all three rollups.
        daily, monthly, other = self.t.daily, self.t.monthly, self.t.add("other", self.random.choice(OTHER_ROLLUPS))
        for name in self.random.choices([[], [other], [other, monthly], [monthly, daily]], [1, 1, 2, 5])[0]:
            self.t.db.execute(f"DROP VIEW {name}")
            del self.t.rollups[name]
        self.t.db.execute(f"DELETE FROM {self.t} WHERE id % 5 > 0")
        self.drain()
        self.t.refresh()
        self.other = site.connect()

    def run(self, sql: str) -> None:
        self.recent.append(sql)
        self.t.db.execute(sql, prepare=False)

    def count(self, name: str) -> None:
        self.counts["rollups", "steps", name] += 1

    def time(self, days: int = DAYS) -> datetime:
        return START + timedelta(days=self.random.randrange(1, days), microseconds=self.random.choice([0, -1, self.random.randrange(86_400_000_000)]))

    def row(self) -> str:
        at = "NULL" if self.random.random() < 0.05 and not self.kind.is_partitioned else f"'{self.time()}'"
        return f"({self.random.randrange(IDS)}, {at}::timestamptz, {self.random.randrange(3)}, {self.random.randrange(100)})"

    def condition(self) -> str:
        start, first = self.time(), self.random.randrange(IDS)
        return self.random.choice([f"id BETWEEN {first} AND {first + 8}", f"ts >= '{start}' AND ts < '{start + timedelta(days=2)}'"])

    def write(self) -> None:
        t, start = self.t, self.time()
        series = f"SELECT {self.random.randrange(IDS)} + g, timestamptz '{start}' + g * interval '1 hour', g % 3, g FROM generate_series(1, 25) AS g"
        merge = f"MERGE INTO {t} AS t USING (VALUES {self.row()}) AS s (id, ts, k, v) ON t.id / 5 = s.id / 5"
        bulk = "SET LOCAL coldfront.bulk_rows = 10;"
        writes = [
            (30, "INSERT", f"INSERT INTO {t} VALUES {self.row()}"),
            (5, "INSERT", f"INSERT INTO {t} VALUES {self.row()}, {self.row()}"),
            (15, "UPDATE", f"UPDATE {t} SET v = v + 1 WHERE {self.condition()}"),
            (10, "UPDATE of the time", f"UPDATE {t} SET ts = '{start}', id = {IDS} - id WHERE {self.condition()}"),
            (15, "DELETE", f"DELETE FROM {t} WHERE {self.condition()}"),
            (4, "MERGE", f"{merge} WHEN MATCHED THEN UPDATE SET ts = s.ts WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.ts, s.k, s.v)"),
            (2, "bulk INSERT", f"{bulk} INSERT INTO {t} {series}"),
            (0.6, "bulk UPDATE", f"{bulk} UPDATE {t} SET k = (k + 1) % 3"),
            (1, "bulk DELETE", f"{bulk} DELETE FROM {t} WHERE ts BETWEEN '{start}' AND '{start + timedelta(days=40)}'"),
            (0.4, "TRUNCATE", f"TRUNCATE {t}; INSERT INTO {t} {self.spread()}"),
        ]
        [(_, name, statement)] = self.random.choices(writes, [weight for weight, *_ in writes])
        self.run(statement)
        self.count(name)

    def spread(self) -> str:
        return f"SELECT id::bigint, ts, k, v FROM ({ROWS}) AS r (id, ts, k, v) WHERE id % 5 = {self.random.randrange(5)}"

    def copy(self) -> None:
        with self.t.db.cursor().copy(f"COPY {self.t} FROM STDIN") as copy:
            copy.write_row([self.random.randrange(IDS), self.time(), 1, 1])

    def parquet(self) -> None:
        """Loads more rows than the table has, as the direct path requires."""
        self.join()
        path = self.site.run_dir / "rows.parquet"
        self.run(f"TRUNCATE {self.t}")
        self.t.refresh()
        self.run(f"COPY ({self.spread()}) TO '{path}'")
        self.run(f"SET LOCAL coldfront.bulk_rows = 10; COPY {self.t} FROM '{path}'")

    def transaction(self) -> None:
        self.run("BEGIN ISOLATION LEVEL " + self.random.choice(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]))
        self.write()
        self.in_background()
        self.run("SAVEPOINT s")
        self.write()
        self.compare()
        self.run(self.random.choice(["ROLLBACK TO s", "RELEASE s"]))
        if self.random.random() < 0.6 or self.site.pg.settings["max_prepared_transactions"] == "0":
            self.run(self.random.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
            return
        # A transaction that has written to the lake cannot be prepared.
        with suppress(psycopg.errors.FeatureNotSupported):
            self.run("PREPARE TRANSACTION 'p'")
            self.run("COMMIT PREPARED 'p'")
            self.count("prepared")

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
            self.count("ATTACH")
        elif not self.kind.tiering and self.random.random() < 0.5:
            states = t.db.execute(f"SELECT snapshot_id FROM coldfront.snapshots('{t}')").fetchall()
            self.run(f"SELECT coldfront.rollback_table('{t}', {self.random.choice(states[-3:])[0]})")
            self.count("rollback_table")
        else:
            self.drain()
            self.run(f"SELECT coldfront.raw_query($$DELETE FROM ice.public.{t} WHERE {self.condition()}$$)")
            self.count("raw SQL")

    def kill(self) -> None:
        self.join()
        self.run(f"UPDATE {self.t} SET v = v + 1")
        self.in_background()
        time.sleep(self.random.random() / 30)
        self.site.pg.kill()
        self.background.join()
        self.t.db.close()
        self.other.close()
        self.site.pg.start()
        self.t.db, self.other, self.failure = self.site.connect(), self.site.connect(), None

    def in_background(self) -> None:
        """Starts a refresh, which overlaps the next steps, and sometimes a write before it."""

        def work(statement: str) -> None:
            try:
                self.other.execute(statement)
                for name in names:
                    self.other.execute(f"CALL coldfront.refresh_rollup('{name}')")
            except psycopg.Error as error:
                self.failure = self.failure if error.sqlstate in CONFLICTS else error

        # A refresh includes the rollups below.
        names = [name for name in self.t.rollups if name != self.t.daily or self.t.monthly not in self.t.rollups]
        batches = [f"SET coldfront.rollup_batch_rows = {rows}" for rows in (100, 10**5)]
        [first] = self.random.choices([f"INSERT INTO {self.t} VALUES {self.row()}", *batches], [1, 1, 6])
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
        found = self.t.differences()
        self.counts["rollup steps"] += 1
        if found:
            self.counts["differed"] += 1
            print(f"fuzz: {self.kind}: surplus and missing rows {found[:6]} after", *self.recent, sep="\n    ", flush=True)

    def step(self) -> None:
        weights = {self.write: 86, self.copy: 4, self.transaction: 4, self.drain: 2 * (self.kind.path == "wal"), self.special: 1.5, self.pyiceberg: 1}
        weights |= {self.parquet: 0.5, self.maintenance: 0.5, self.kill: 0.5}
        [action] = self.random.choices(list(weights), weights.values())
        self.recent.append(f"-- {action.__name__}")
        # A missed change shows only if its bucket is not stale for another reason.
        if self.random.random() < 0.7:
            self.join()
            self.in_background()
            if self.random.random() < 0.8:
                self.join()
            else:
                self.count("concurrent refresh")
        try:
            action()
            if action not in (self.write, self.special):
                self.count(action.__name__)
        except psycopg.Error as error:
            if error.sqlstate not in CONFLICTS:
                raise
            self.counts["failed writes"] += 1
            self.run("ROLLBACK")
        self.compare()

    def play(self, steps: int) -> Counter:
        try:
            while self.counts["rollup steps"] < steps and not self.counts["differed"]:
                self.step()
            self.join()
        except Exception:
            # An error counts as a difference, but does not end a long run.
            self.counts["differed"] += 1
            print(f"fuzz: {self.kind}: {traceback.format_exc()}after", *self.recent, sep="\n    ", flush=True)
        if not self.counts["differed"]:
            with self.other, self.t.db as db:
                db.execute(f"DROP VIEW {', '.join(self.t.rollups)}")
                db.execute(f"DROP TABLE {self.t}")
        return self.counts


def server(number: int, catalog: str) -> Bare | Stack:
    directory = LOCAL / "tests" / f"fuzz-rollups-{os.getpid()}-{number}"
    settings = SETTINGS | {"jit": "off", "shared_buffers": "32MB", "deadlock_timeout": "100ms", "coldfront.auto_maintenance": "off"}
    settings |= {"coldfront.engine_threads": "1", "coldfront.engine_wait_ms": "60s"}
    # COPY has a direct path only without prepared transactions.
    settings["max_prepared_transactions"] = "0" if number % 3 == 2 else "2"
    return Bare(directory, **settings) if catalog == "embedded" else Stack(directory, settings=settings)


def run(arguments: argparse.Namespace) -> Counter:
    counts, began = Counter(), time.monotonic()
    names = [arguments.kind] if arguments.kind in ALL_KINDS else list(KINDS)
    kinds = enumerate(itertools.cycle(random.Random(arguments.seed).sample(names, len(names))))
    # Even a short run meets each kind of table, and a longer one each kind of server.
    scale = min(1, arguments.rollups / sum(STEPS_PER_TABLE[ALL_KINDS[name].path] for name in names))
    per_server = min(STEPS_PER_SERVER, max(300, arguments.rollups // 3))
    for number in itertools.count():
        if counts["rollup steps"] >= arguments.rollups or counts["differed"] >= DIFFERENCES_MAX:
            break
        catalog = arguments.catalog or ("rest" if number % REST_EVERY == 1 else "embedded")
        end = min(arguments.rollups, counts["rollup steps"] + per_server)
        with server(number, catalog) as site:
            while counts["rollup steps"] < end and not site.keep:
                table, kind = next(kinds)
                steps = min(math.ceil(STEPS_PER_TABLE[ALL_KINDS[kind].path] * scale), arguments.rollups - counts["rollup steps"])
                played = Round(site, kind, f"{arguments.seed} {table}").play(steps)
                played["rollups", "tables", kind] = played["rollups", "catalogs", catalog] = played["rollup steps"]
                counts += played
                site.keep = played["differed"] > 0
                print(f"fuzz: {time.monotonic() - began:.0f} s, {catalog}, {kind}: {summary(counts)}, {counts['differed']} differed", flush=True)
    for group in "catalogs", "tables", "steps":
        print(f"fuzz: {group}:", ", ".join(f"{count} {key[2]}" for key, count in counts.most_common() if key[:2] == ("rollups", group)))
    return counts


def summary(counts: Counter) -> str:
    foreign, kills = (counts["rollups", "steps", name] for name in ("pyiceberg", "kill"))
    details = f"{counts['refreshes']} refreshes, {foreign} by PyIceberg, {kills} kills, {counts['failed writes']} rolled back"
    return f"{counts['rollup steps']} steps with rollups ({details})"
