"""Times the reports of a dashboard on a tiered table, an Iceberg table and a heap table, and on TimescaleDB's columnstore.

    dashboards.py [--rows N] [--turns N] [--only REGEX] [--timescale PREFIX] [--keep] [--explain]

Each call has new parameters, and rows are added between the turns. A time is the processor time of the backend, its parallel
workers and the engine. The answers must equal those of the heap. All settings are the defaults, apart from shared_buffers.
TimescaleDB gets chunks of 30 days, which are compressed by tenant unless they have rows of the last 36 days.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
from bench import LOCAL, Bare, report
from clocks import processor_ms, wait_until_asleep
from dashboards_data import COLUMNS, DAYS, DEVICE_TABLE, HOT_DAYS, INDEXES, REPORTS, ROWS, parameters

KINDS = ["tiered", "iceberg"]
SETTINGS = {"shared_buffers": "2GB"}
# The reports have run this often before they are timed. The first run is shown by itself.
WARM_UP_TURNS = 4
ADDED_ROWS = 200
# A shorter report cannot pay for a request to the engine, so it does not count as the worst.
SHORT_MS = 3
TIMESCALE = f"""
    ALTER TABLE events SET (timescaledb.enable_columnstore, timescaledb.segmentby = 'tenant', timescaledb.orderby = 'ts DESC');
    SELECT compress_chunk(c) FROM show_chunks('events', older_than => interval '{HOT_DAYS} days') AS c"""


@dataclass
class Layout:
    server: Bare
    db: psycopg.Connection
    ms: dict[str, list[float]] = field(default_factory=dict)

    def run(self, name: str, values: dict) -> list[tuple]:
        """Parallel workers have exited by the end, so their time is that of the postmaster's children, in ticks."""
        postmaster, backend = self.server.pg.daemon.process(), self.db.info.backend_pid
        pids = [backend, *(child.pid for child in postmaster.children(recursive=True) if child.is_running() and is_engine(child.pid))]

        def clock() -> float:
            wait_until_asleep([backend])
            exited = postmaster.cpu_times()
            return sum(processor_ms(pids).values()) + (exited.children_user + exited.children_system) * 1000

        before = clock()
        rows = self.db.execute(REPORTS[name][1], values).fetchall()
        self.ms.setdefault(name, []).append(clock() - before)
        return rows

    def time_of(self, name: str) -> float:
        return statistics.geometric_mean(self.ms[name][WARM_UP_TURNS:])


def is_engine(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/comm").read_text().startswith("coldfront-engin")
    except OSError:
        return False


@contextmanager
def timescale_server(directory: Path, prefix: Path) -> Iterator[Bare]:
    server = Bare(directory, **SETTINGS, shared_preload_libraries="timescaledb", **{"timescaledb.telemetry_level": "off"})
    server.pg.home, server.pg.run_dir = prefix, directory / "pg"
    server.pg.init()
    server.pg.start()
    try:
        server.pg.ensure_database()
        yield server
    finally:
        server.pg.stop()


def load(db: psycopg.Connection, name: str, rows: int, now: datetime) -> None:
    print(f"loading {name}", flush=True)
    db.execute(f"CREATE SCHEMA {name}; {DEVICE_TABLE}; CREATE TABLE events ({COLUMNS}) {'USING iceberg' * (name == 'iceberg')}")
    if name == "timescale":
        db.execute("CREATE EXTENSION timescaledb SCHEMA public")
        db.execute("SELECT create_hypertable('events', by_range('ts', interval '30 days'), create_default_indexes => false)")
    if name in KINDS:
        db.execute("INSERT INTO events TABLE heap.events")
    else:
        db.execute(f"INSERT INTO events {ROWS}", {"start": now - timedelta(days=DAYS), "step": timedelta(days=DAYS) / rows, "first": 0, "last": rows - 1})
    for columns in INDEXES:
        db.execute(f"CREATE INDEX ON events ({columns})")
    if name == "timescale":
        db.execute(TIMESCALE)
    elif name == "tiered":
        db.execute(f"CALL coldfront.tier_table('events', 'ts', '{HOT_DAYS} days')")
        db.execute("CALL coldfront.archive_now('events')")
    if name in KINDS:
        db.execute("SELECT coldfront.drain('events')")
    db.execute("VACUUM ANALYZE events")


def open_layout(server: Bare, name: str, rows: int, now: datetime) -> Layout:
    db = server.connect(options=f"-c search_path={name},public -c client_min_messages=warning", prepare_threshold=None)
    if not db.execute("SELECT to_regclass('events')").fetchone()[0]:
        load(db, name, rows, now)
    if name in KINDS:
        db.execute("SELECT coldfront.prewarm(indexrelid::regclass) FROM pg_index WHERE indrelid = 'events'::regclass")
    return Layout(server, db)


def is_same(expected: list[tuple], found: list[tuple]) -> bool:
    """Sums of floats depend on the order of their rows."""
    pairs = (pair for rows in zip(expected, found, strict=False) for pair in zip(*rows, strict=True))
    return len(expected) == len(found) and all(math.isclose(a, b) if isinstance(a, float) else a == b for a, b in pairs)


def take_turn(layouts: dict[str, Layout], names: list[str], turn: int, now: datetime) -> None:
    # These numbers are new even in tables that an earlier run has kept.
    first, step = time.time_ns() // 1000, timedelta(microseconds=1)
    added = {"start": now - first * step + timedelta(seconds=turn), "step": step, "first": first, "last": first + ADDED_ROWS}
    for layout in layouts.values():
        layout.db.execute(f"INSERT INTO events {ROWS}", added)
    for name in names:
        answers = {kind: layout.run(name, parameters(name, turn, now)) for kind, layout in layouts.items()}
        for kind in KINDS:
            assert is_same(answers["heap"], answers[kind]), f"{name} has another answer on the {kind} table, with {parameters(name, turn, now)}"


def summarize(layouts: dict[str, Layout], names: list[str], rows: int) -> list[dict]:
    print(f"{'milliseconds':22}" + "".join(f"{kind:>11}" for kind in layouts) + "".join(f"{'first ' + kind:>15}" for kind in KINDS))
    for name in names:
        times = "".join(f"{layout.time_of(name):11.1f}" for layout in layouts.values())
        print(f"{name:22}{times}" + "".join(f"{layouts[kind].ms[name][0]:15.1f}" for kind in KINDS))
    results = []
    for kind in KINDS:
        for other in (name for name in layouts if name not in KINDS):
            ratio = statistics.geometric_mean(layouts[kind].time_of(name) / layouts[other].time_of(name) for name in names)
            goal = (0.35 if rows > 1_000_000 else 0.5) if other == "timescale" else None
            results.append({"what": f"{kind} table, {rows:,} rows", "against": other, "ratio": ratio, "goal": goal})
        longer = [(layouts[kind].time_of(name) / layouts["heap"].time_of(name), name) for name in names if layouts[kind].time_of(name) > SHORT_MS]
        ratio, worst = max(longer, default=(0, "none"))
        results.append({"what": f"{kind} table, worst report: {worst}", "against": "heap", "ratio": ratio, "goal": 1})
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=4_000_000)
    parser.add_argument("--turns", type=int, default=20, help="timed calls of each report")
    parser.add_argument("--only", default="", help="select reports by their names")
    parser.add_argument("--timescale", type=Path, help="the prefix of a PostgreSQL installation that has TimescaleDB")
    parser.add_argument("--keep", action="store_true", help="leave the loaded tables for the next run on the same day")
    parser.add_argument("--explain", action="store_true", help="print the plans on the tiered table and on the Iceberg table")
    chosen = parser.parse_args()
    now = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    directory = LOCAL / "bench" / f"dashboards-{chosen.rows}-{now.date() if chosen.keep else os.getpid()}"
    names = [name for name in REPORTS if re.search(chosen.only, name)]
    with ExitStack() as stack:
        server = stack.enter_context(Bare(directory, **SETTINGS))
        server.keep = chosen.keep
        layouts = {name: open_layout(server, name, chosen.rows, now) for name in ("heap", *KINDS)}
        if chosen.timescale:
            peer = stack.enter_context(timescale_server(directory / "timescale", chosen.timescale.resolve()))
            layouts["timescale"] = open_layout(peer, "timescale", chosen.rows, now)
        for turn in range(WARM_UP_TURNS + chosen.turns):
            take_turn(layouts, names, turn, now)
        for name, kind in ((name, kind) for name in names for kind in KINDS if chosen.explain):
            plan = layouts[kind].db.execute(f"EXPLAIN (ANALYZE, TIMING OFF, BUFFERS OFF) {REPORTS[name][1]}", parameters(name, 1, now))
            print(f"\n{name}, {kind}:", *(line for (line,) in plan), sep="\n")
        # A server that is killed would have to replay the load.
        server.pg.stop()
    report(summarize(layouts, names, chosen.rows), "dashboards")


if __name__ == "__main__":
    main()
