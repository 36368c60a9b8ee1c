"""Loads the engine from 1 to 200 sessions with reports, lookups and paused cursors, at 256 MiB and at the default limit.

    many_sessions.py      BENCH_SESSIONS ("1 20 200"), BENCH_ROWS (600,000), BENCH_LIMITS_MB ("256 0")

Each case begins with a new engine. Its peak is the highest resident size that is not shared with files. A failed statement ends
the run.
"""

from __future__ import annotations

import os
import statistics
import sys
import time
from contextlib import ExitStack

import psutil
import psycopg
from bench import LOCAL, Bare
from engine_load import LOOKUP, REPORT, at_once, load, pause_cursor
from peak import Peak
from probe import engine_of

SESSIONS = [int(count) for count in os.environ.get("BENCH_SESSIONS", "1 20 200").split()]
ROWS = int(os.environ.get("BENCH_ROWS", 600_000))
PEAK_GOAL, TIME_GOAL = 1.25, 1.2
# The manual states these costs in addition to the limit.
SESSION_MB, CURSOR_MB = 1, 2


def timed(db: psycopg.Connection, query: str) -> float:
    began = time.monotonic()
    db.execute(query).fetchall()
    return time.monotonic() - began


def reports(bare: Bare, count: int) -> str:
    return f"the last ended after {max(at_once(bare, count, lambda db, _: timed(db, REPORT))):.1f} s"


def look_up(db: psycopg.Connection, customer: int, uses_index: bool = True) -> float:
    """The planner would scan so small a table."""
    db.execute("SET enable_seqscan = off" if uses_index else "SET coldfront.cold_indexes = off")
    return timed(db, LOOKUP.format(customer))


def lookups(bare: Bare, count: int) -> str:
    return f"the last ended after {max(at_once(bare, count, look_up)):.1f} s"


def scans(bare: Bare, count: int) -> str:
    return f"the last ended after {max(at_once(bare, count, lambda db, number: look_up(db, number, uses_index=False))):.1f} s"


def cursors(bare: Bare, count: int) -> str:
    with ExitStack() as stack:
        for _ in range(count):
            pause_cursor(stack.enter_context(bare.connect()))
        return f"a report then took {timed(stack.enter_context(bare.connect()), REPORT):.1f} s"


def mixture(bare: Bare, count: int) -> str:
    def work(db: psycopg.Connection, number: int) -> float | None:
        if number % 10 == 9:
            pause_cursor(db)
            time.sleep(2)
        elif number % 10 == 8:
            db.execute(REPORT)
        else:
            return statistics.median(look_up(db, number + step) for step in range(3))
        return None

    return f"the median lookup took {1000 * statistics.median(filter(None, at_once(bare, count, work))):.0f} ms"


def restart(bare: Bare) -> psutil.Process:
    bare.pg.stop()
    bare.pg.start()
    with bare.connect() as db:
        db.execute(LOOKUP.format(0))
    return engine_of(bare.pg.daemon.process())


def measure(bare: Bare) -> bool:
    """Returns whether all goals are met."""
    restart(bare)
    with bare.connect() as db:
        (limit_mb,) = db.execute("SELECT pg_size_bytes(current_setting('coldfront.engine_memory_total_mb')) >> 20").fetchone()
        timed(db, REPORT)
        ratios = [max(at_once(bare, 20, lambda own, _: timed(own, REPORT))) / sum(timed(db, REPORT) for _ in range(20)) for _ in range(3)]
    ratio = statistics.median(ratios)
    print(f"\n{limit_mb} MiB: 20 reports at once take {ratio:.2f} times as long as one after the other (goal: {TIME_GOAL})", flush=True)
    is_met = ratio <= TIME_GOAL
    for case in reports, lookups, scans, cursors, mixture:
        for count in SESSIONS:
            with Peak(restart(bare), interval=0.01) as peak:
                outcome = case(bare, count)
            stated_mb = count * SESSION_MB + {cursors: count, mixture: count // 10}.get(case, 0) * CURSOR_MB
            share = (peak.mib - stated_mb) / limit_mb
            memory = f"peak {peak.mib:5.0f} MiB, or {share:5.2f} of the limit without {stated_mb:3} MiB for the sessions"
            print(f"{case.__name__:8} {count:4} sessions: {memory}; {outcome}", flush=True)
            is_met &= share <= PEAK_GOAL
    return is_met


def main() -> None:
    os.umask(0o022)
    settings = {"max_connections": str(max(SESSIONS) + 30)}
    with Bare(LOCAL / "bench" / f"sessions-{os.getpid()}", **settings) as bare:
        with bare.connect() as db:
            load(db, ROWS)
        outcomes = []
        for total_mb in os.environ.get("BENCH_LIMITS_MB", "256 0").split():
            bare.pg.settings["coldfront.engine_memory_total_mb"] = total_mb
            outcomes.append(measure(bare))
    sys.exit(not all(outcomes))


if __name__ == "__main__":
    main()
