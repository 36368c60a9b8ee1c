"""Measures what it costs that the default warehouse goes through the WAL.

Two databases of one server take turns. One uses the default warehouse, and the other a directory on the same disk, which
is not logged. Prints a table and writes JSON under .local/bench/.
"""

from __future__ import annotations

import argparse
import os
import sys

from bench import LOCAL, alternate, report, timed

# isort: split
from bare import INSTALL, Bare
from recovery import create_table, wal_position

COLUMNS = "id bigint, ts timestamptz, device int, value double precision, note text"
# The hashes keep the files from compressing well, so that there is much to log.
ROWS = "SELECT i, timestamptz '2026-01-01' + i * interval '1 s', i % 5000, random(), md5(i::text) FROM generate_series(1, {}) AS i"


def result(what: str, against: str, ours: float, other: float, goal: float | None) -> dict:
    return {"what": what, "against": against, "ratio": ours / other, "goal": goal, "ours": ours, "other": other}


def compare(what: str, sessions: list, statement: str, repeats: int, rounds: int, goal: float | None) -> dict:
    turns = [lambda db=db: sum(timed(db, statement) for _ in range(repeats)) for db in sessions]
    return result(what, "another directory", *alternate(*turns, rounds=rounds), goal)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", nargs="?", choices=["all"], help=argparse.SUPPRESS)
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of each load (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    args = parser.parse_args()
    settings = {"fsync": "on", "wal_level": "replica", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    with Bare(LOCAL / "bench" / f"logged-{os.getpid()}", **settings) as bare, bare.connect() as logged:
        logged.execute("CREATE DATABASE other")
        logged.execute(f"ALTER DATABASE other SET coldfront.warehouse = '{bare.pg.dir}/lake'")
        with bare.connect(dbname="other", options="-csearch_path=public") as other:
            other.execute(INSTALL)
            sessions = [logged, other]
            for db in sessions:
                db.execute(f"CREATE TABLE source ({COLUMNS}); INSERT INTO source {ROWS.format(args.rows)}")
                db.execute("VACUUM FREEZE source")
                for name, path in (("loaded", "wal"), ("by_wal", "wal"), ("by_lake", "lake")):
                    create_table(db, name, COLUMNS, path)
            logged.execute("CHECKPOINT")
            start, load = wal_position(logged), "INSERT INTO loaded TABLE source"
            logged.execute(load)
            files = sum((bare.warehouse / name).stat().st_size for name in bare.files())
            insert = "INSERT INTO {} VALUES (1, now(), 1, 1, 'note')".format
            results = [
                result("WAL of a load", "its files", wal_position(logged) - start, files, 1.1),
                compare(f"time to load {args.rows:,} rows", sessions, load, 1, args.rounds, 1.1),
                compare("time of a single-row INSERT, path wal", sessions, insert("by_wal"), 200, 3 * args.rounds, 1.05),
                compare("time of a single-row INSERT, path lake", sessions, insert("by_lake"), 10, 3 * args.rounds, None),
            ]
    report(results, "logged")
    return 0


if __name__ == "__main__":
    sys.exit(main())
