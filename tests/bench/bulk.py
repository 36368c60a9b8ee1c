"""Compares large writes to a decoupled table with the same writes to a heap table without indexes.

The decoupled table has twelve monthly partitions in the embedded lake. Its times and WAL include the drain.
Prints a table and writes JSON under .local/bench/.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from pathlib import Path

from bench import LOCAL, report

# isort: split
from bare import Bare
from probe import engine

COLUMNS = "id bigint, at timestamp, ms int, path text"
STATEMENTS = {
    "INSERT … SELECT": """
        INSERT INTO {table} SELECT g, timestamp '2025-01-01' + (g - 1) * (interval '8759 hours' / {rows}), g % 997, '/page/' || g % 5000
        FROM (SELECT generate_series(1, {rows}) AS g) AS series""",
    "MERGE of 1000 rows": """
        MERGE INTO {table} AS t USING changes AS c ON t.id = c.id
        WHEN MATCHED THEN UPDATE SET ms = -1 WHEN NOT MATCHED THEN INSERT VALUES (c.id, '2025-12-31', -2, '/new')""",
    "DELETE of three months": "DELETE FROM {table} WHERE at < '2025-04-01'",
    "UPDATE of a tenth": "UPDATE {table} SET ms = 0 WHERE id % 10 = 0",
}


def peak_mib(pid: int) -> float:
    """Returns the peak resident memory of a process, including the shared buffers that it has used."""
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def measure(server: Bare, table: str, statement: str, drain: bool) -> tuple[dict, tuple]:
    """Runs a statement in a new session. Returns its costs, and its row count with a checksum of the table."""
    with server.connect() as db:
        db.execute("SET statement_timeout = 0")
        db.execute("CHECKPOINT")
        engine_pid = engine(server).pid
        # This resets the peak to the current size.
        Path(f"/proc/{engine_pid}/clear_refs").write_text("5")
        lsn = db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()[0]
        began = time.perf_counter()
        count = db.execute(statement).rowcount
        if drain:
            db.execute("SELECT coldfront.drain(%s)", [table])
        costs = {
            "seconds": time.perf_counter() - began,
            "wal_mib": int(db.execute("SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), %s)", [lsn]).fetchone()[0]) / 2**20,
            "backend_mib": peak_mib(db.info.backend_pid),
            "engine_mib": peak_mib(engine_pid),
        }
        return costs, (count, *db.execute(f"SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {table} AS t").fetchone())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", nargs="?", choices=["all"], help=argparse.SUPPRESS)
    parser.add_argument("--rows", type=int, default=3_000_000, help="rows to load (default: %(default)s)")
    parser.add_argument("--write-path", choices=["wal", "lake"], default="wal")
    args = parser.parse_args()
    if args.rows < 1000:
        parser.error("--rows must be at least 1000")
    results = []
    with Bare(LOCAL / "bench" / f"bulk-{os.getpid()}") as server:
        with server.connect() as db:
            db.execute(f"CREATE TABLE heap ({COLUMNS}) WITH (autovacuum_enabled = off)")
            db.execute(f"CREATE TABLE cold ({COLUMNS}) USING iceberg WITH (partition_by = 'month(at)')")
            db.execute("SELECT coldfront.set_write_path('public', 'cold', %s)", [args.write_path])
            # Nine tenths of the keys exist, and they are spread over all partitions.
            db.execute(f"CREATE TABLE changes AS SELECT g::bigint * {args.rows} / 900 AS id FROM generate_series(1, 1000) AS g")
            db.execute("ANALYZE changes")
        for what, sql in STATEMENTS.items():
            heap, expected = measure(server, "heap", sql.format(table="heap", rows=args.rows), False)
            cold, actual = measure(server, "cold", sql.format(table="cold", rows=args.rows), args.write_path == "wal")
            assert actual == expected, f"{what}: the decoupled table has {actual}, but the heap table has {expected}"
            for table, costs in ("heap", heap), ("cold", cold):
                print(f"{what:24} {table}", *(f"{name} {value:8.2f}" for name, value in costs.items()), sep="  ", flush=True)
            common = {"against": "heap table (lower is better)", "rows": args.rows, "heap": heap, "cold": cold}
            results.append({"what": f"{what}, time", "ratio": cold["seconds"] / heap["seconds"], "goal": 1.0, **common})
            if what.startswith("INSERT"):
                results.append({"what": f"{what}, WAL", "ratio": cold["wal_mib"] / heap["wal_mib"], "goal": 0.05, **common})
    report(results, f"bulk-{args.write_path}-{args.rows}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
