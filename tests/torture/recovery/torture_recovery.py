"""Recovers a base backup to random points of a history, and compares every table with its heap twin.

The tables are compared while recovery is paused, after promotion, after take_over(), and after further writes, which
PyIceberg must see too. With the default warehouse, the original is deleted first, so all files come from the backup and
the WAL. Otherwise all recoveries use the same lake in random order, as when a DBA searches for the right point.
The run stops at the first failure, keeps its directory and exits with 1.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import recovery  # noqa: E402
from bare import Bare  # noqa: E402
from stack import LOCAL, Stack  # noqa: E402
from workload import TIERED, Workload, insertion, on_both, twins  # noqa: E402

# The first two are the embedded catalog, with the default warehouse and with a directory elsewhere.
CATALOGS = ["default", "embedded", "rest"]
POINTS_PER_CYCLE = 4


def compare(db: psycopg.Connection, when: str) -> None:
    expected = twins(db)
    registered = {name for (name,) in db.execute("SELECT table_name FROM coldfront.tiered_views")}
    assert registered == set(expected), f"{when}, the tables are {registered} instead of {set(expected)}"
    for name, rows in expected.items():
        found = recovery.rows(db, name)
        assert found == rows, f"{when}, {name} has {recovery.difference(found, rows)}"


def resume_service(site: Stack | Bare, db: psycopg.Connection) -> None:
    recovery.promote(site.pg)
    compare(db, "after promotion")
    if db.execute("SHOW coldfront.warehouse").fetchone() != ("",):
        db.execute("SELECT coldfront.take_over(schema_name, table_name) FROM coldfront.tiered_views")
        compare(db, "after take_over()")
    for name in twins(db):
        on_both(db, name, insertion(1_000_000))
        on_both(db, name, "UPDATE {} SET amount = -amount WHERE id % 5 = 0")
        if name in TIERED:
            # The point may lie within an archive pass, which this one completes.
            recovery.archive(site.pg, name)
        recovery.drain(db, name)
        # ColdFront cannot foresee a reader that logs in as a superuser, so a new column with a default may still be hidden.
        if db.execute("SELECT coldfront.fill_columns(%s)", [name]).fetchone() != (None,):
            recovery.run_program(site.pg, "compactor", "run", "--task", "compact", "--table", f"public.{name}")
        found, expected = recovery.iceberg_rows(recovery.iceberg_table(site, name)), recovery.cold_rows(db, name, f"twin.{name}")
        assert found == expected, f"for PyIceberg, {name} has {recovery.difference(found, expected)}"
    compare(db, "after further writes")
    errors = db.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()
    assert not errors, f"check() reports {errors}"


def recoveries(catalog: str, points: int, seed: int) -> Iterator[int]:
    """Yields the WAL position of each recovery that has passed."""
    chance, directory = random.Random(seed), LOCAL / "tests" / f"torture_recovery-{os.getpid()}-{catalog}"
    settings = {**recovery.SETTINGS, "wal_keep_size": "1GB"}
    if catalog == "embedded":
        settings["coldfront.warehouse"] = str(directory / "pg/lake")
    with Stack(directory, settings) if catalog == "rest" else Bare(directory, **settings) as site:
        with site.connect() as db:
            workload = Workload(site.pg, db, chance)
            backup = recovery.base_backup(site)
            steps = [step for _ in range(0, points, POINTS_PER_CYCLE) for step in workload.cycle()]
            compare(db, "at the end of the history")
            # However late a point is, a drop follows it.
            workload.drop()
        (directory / "history.txt").write_text("".join(f"{number}: {step.description}\n" for number, step in enumerate(steps)))
        recovery.archive_wal(site)
        recovery.discard(site.pg)
        for number, step in chance.sample(list(enumerate(steps)), points):
            position = chance.choice([step.end, step.start + int(chance.random() * (step.end - step.start))])
            print(f"{catalog}: recovering to {'the end' if position == step.end else 'the middle'} of step {number}, {step.description}", flush=True)
            with recovery.recovered(site, backup, position) as site.pg, site.connect() as db:
                assert position != step.end or twins(db) == step.twins, "recovery stopped at the wrong point"
                # DDL that is in progress at the target keeps its locks until the promotion.
                if not db.execute("SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock'").fetchone():
                    compare(db, "while recovery is paused")
                resume_service(site, db)
            yield position


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--points", type=int, default=20, help="the number of recoveries for each catalog")
    parser.add_argument("--catalog", choices=CATALOGS, help="the only catalog to test (default: all)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options = parser.parse_args()
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    passed, failures = dict.fromkeys([options.catalog] if options.catalog else CATALOGS, 0), 0
    for catalog in passed:
        try:
            for _ in recoveries(catalog, options.points, options.seed):
                passed[catalog] += 1
        except Exception:
            traceback.print_exc()
            failures += 1
    counts = ", ".join(f"{count} of {options.points} points ({catalog})" for catalog, count in passed.items())
    print(f"torture of recovery: {counts}, {failures} failures, seed {options.seed}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
