"""Tiers and untiers a large unpartitioned table under a write load, and then again while processes are killed.

    torture_tiering.py [--rows N] [--kills N] [--seed S] [--part PART]

The first run may not fail a write, and reports the longest one and the space before and after. In all runs, each transaction
also records its change in a heap table, from which the expected sums follow.

The parts time, xmin and zero tier by a time column, without one, and with a hot period of zero. failover_run.py describes the last part.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import failover_run  # noqa: E402
from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from ledger_load import CREATE, EXPECTED, IS_RIGHT, Load, query  # noqa: E402
from probe import Running  # noqa: E402
from stack import LOCAL, wait_until  # noqa: E402
from write_clock import HOT_PERIODS, counting, tiering_call  # noqa: E402

SETTINGS = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s", "shared_buffers": "256MB", "max_wal_size": "2GB"}
# The part of its command line that identifies each kind of process.
VICTIMS = {"server": "", "engine": "coldfront-engine", "archiver": "coldfront-archiver", "backend": "[local]"}
PROGRESS = "SELECT phase, percent_done, trouble FROM coldfront.tiering_progress"
# Each call leaves a tenth of the rows hot, except for the last.
CALLS = {
    "time": "CALL coldfront.tier_table('t', time_column => 'created', hot_period => '3 months')",
    **{name: tiering_call("t", period, hot_fraction=0.1) for name, period in HOT_PERIODS.items()},
}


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


def run(bare: Bare, part: str, rows: int, kills: int, rng: random.Random) -> tuple[list[str], str]:
    """Returns the violations and a report."""
    with bare.connect() as db:
        db.execute(CREATE.format(rows))
        db.execute("VACUUM ANALYZE t")
        db.execute("CHECKPOINT")
        (before,) = db.execute("SELECT pg_total_relation_size('t')").fetchone()
        load, began = Load(bare, rows, rng.randrange(1 << 30)).start(), time.monotonic()
        wait_until("the writers to begin", lambda: len(load.seconds) > 100)
        db.execute(CALLS[part])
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
    cold, _ = query(bare, counting("public.t"))
    # A row that was changed meanwhile may be in either tier.
    (changed,) = query(bare, "SELECT count(DISTINCT id) FROM ledger")
    if abs(cold - rows * (1 if part == "zero" else 0.9)) > changed + rows / 100:
        violations.append(f"{cold} of {rows} rows are cold in the part {part}")
    heap, lake = query(bare, "SELECT pg_total_relation_size('t'), lake_bytes FROM coldfront.table_size('t')")
    space = f"{before >> 20} MiB before, {heap >> 20} MiB in PostgreSQL and {lake >> 20} MiB in Iceberg after"
    return violations, f"{part}: {rows} rows in {took:.0f} s, " + (f"kills: {killed}" if kills else f"{load.report()}, {space}")


def untier(bare: Bare, rows: int, kills: int, rng: random.Random) -> tuple[list[str], str]:
    """Like run(), for the way back."""
    load, began, violations, killed = Load(bare, rows, rng.randrange(1 << 30)).start(), time.monotonic(), [], 0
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


def there_and_back(directory: Path, part: str, rows: int, kills: int, rng: random.Random) -> list[tuple[list[str], str]]:
    with Bare(directory, **SETTINGS) as bare:
        runs = [run(bare, part, rows, 0, rng), untier(bare, rows, 0, rng)]
        # Both kinds of first pass are killed. Small batches leave the one that writes a new heap enough steps for that.
        for settings in (["first_pass_min_size = -1"], ["first_pass_min_size = 0", "pass_batch_rows = 5000"]) if kills else ():
            with bare.connect() as db:
                for setting in settings:
                    db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.{setting}")
            runs += [run(bare, part, rows // 5, kills, rng), untier(bare, rows // 5, kills, rng)]
        bare.keep = any(violations for violations, _ in runs)
    return runs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=10_000_000, help="the rows of the first run; those with kills have a fifth of them")
    parser.add_argument("--kills", type=int, default=18)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--part", choices=[*CALLS, "failover"], help="all of them if left out")
    chosen = parser.parse_args()
    rng = random.Random(chosen.seed)
    os.umask(0o022)
    runs = []
    for part in [chosen.part] if chosen.part else [*CALLS, "failover"]:
        directory = LOCAL / "tests" / f"torture-tiering-{os.getpid()}-{part}"
        if part in CALLS:
            runs += there_and_back(directory, part, chosen.rows, chosen.kills, rng)
            continue
        # The duration of these runs depends on the writers, which have to use one transaction ID for every ten rows.
        for number, (hot_period, first_pass_min_size) in enumerate(itertools.product(HOT_PERIODS.values(), ["-1", "0"])):
            runs.append(failover_run.run(directory.with_suffix(f".{number}"), max(10_000, chosen.rows // 200), hot_period, first_pass_min_size, rng))
            print(*runs[-1][0][:10], runs[-1][1], sep="\n", flush=True)
    violations = [violation for found, _ in runs for violation in found]
    print(*violations[:10], sep="\n")
    print(f"torture-tiering: {'; '.join(report for _, report in runs)}; {len(violations)} violations, seed {chosen.seed}")
    return 1 if violations else 0


if __name__ == "__main__":
    leave(main())
