"""Measures single-row transactions on a heap table and on both write paths, and the cost of reading undrained rows."""

from __future__ import annotations

import json
import os
import re
import statistics
import subprocess
import time
from pathlib import Path

import psycopg
from stack import PG_HOME, Stack

SECONDS = int(os.environ.get("BENCH_SECONDS", 8))
COLUMNS = {"id": "bigint", "ts": "timestamptz", "v": "double precision", "s": "text"}
# Rows that stand in the files, or in the heap, when the measurement begins.
ROWS = 100_000
# Each with the numbers of clients that it is measured for.
STATEMENTS = {
    "INSERT": ("INSERT INTO single.{table} VALUES (:id + 1000000, now(), 1.5, 'a row')", (1, 16, 64)),
    "UPDATE by key": ("UPDATE single.{table} SET v = v + 1 WHERE id = :id", (1,)),
    "DELETE by key": ("DELETE FROM single.{table} WHERE id = :id", (1,)),
}
WAITING = (0, 1_000, 10_000)
READS = {"a row by key": "SELECT * FROM single.{table} WHERE id = 5000", "an aggregate": "SELECT count(*), sum(v), max(ts) FROM single.{table}"}
READ_ROWS = 1_000_000


def make(db: psycopg.Connection) -> None:
    columns = ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items())
    described = json.dumps([{"name": name, "type": kind} for name, kind in COLUMNS.items()])
    db.execute(f"CREATE SCHEMA single; CREATE TABLE single.heap ({columns}); CREATE INDEX ON single.heap (id)")
    for table in ("wal", "lake", "read"):
        db.execute("SELECT coldfront.create_iceberg_table('single', %s, %s::jsonb)", [table, described])
    for table, rows in {"heap": ROWS, "wal": ROWS, "lake": ROWS, "read": READ_ROWS}.items():
        db.execute(f"INSERT INTO single.{table} SELECT g, now(), 0, 'row ' || g FROM generate_series(1, {rows}) AS g")
    for table in ("wal", "read"):
        db.execute("SELECT coldfront.set_write_path('single', %s, 'wal')", [table])


def rate(stack: Stack, directory: Path, statement: str, clients: int) -> float:
    """Transactions per second."""
    script = directory / "statement.sql"
    script.write_text(f"\\set id random(1, {ROWS})\n{statement};\n")
    argv = ["-h", "127.0.0.1", "-p", str(stack.pg.port), "-U", stack.pg.user, "-n", "-c", str(clients), "-j", "1", "-T", str(SECONDS), "-f", str(script)]
    env = {**os.environ, "LD_LIBRARY_PATH": str(PG_HOME / "lib")}
    done = subprocess.run([str(PG_HOME / "bin/pgbench"), *argv, stack.pg.dbname], check=True, capture_output=True, text=True, env=env)
    found = re.search(r"tps = ([\d.]+)", done.stdout)
    assert found, done.stdout
    return float(found[1])


def measure(stack: Stack, directory: Path) -> list[dict]:
    with stack.connect() as db:
        make(db)
        return writes(stack, directory) + reads(db)


def writes(stack: Stack, directory: Path) -> list[dict]:
    results = []
    for what, (statement, numbers) in STATEMENTS.items():
        for clients in numbers:
            rates = {table: rate(stack, directory, statement.format(table=table), clients) for table in ("heap", "wal", "lake")}
            for other, goal in (("heap", 0.5), ("lake", None)):
                result = {"what": f"{what}, sessions: {clients}, path wal", "against": "heap" if other == "heap" else "path lake"}
                result |= {"ratio": rates["wal"] / rates[other], "goal": goal}
                results.append(result | {f"{table}_tps": tps for table, tps in rates.items()})
    return results


def reads(db: psycopg.Connection) -> list[dict]:
    """With rows in the delta, a tenth of them changed ones, against none."""

    def median_ms(query: str) -> float:
        taken = []
        for _ in range(30):
            began = time.perf_counter()
            db.execute(query.format(table="read")).fetchall()
            taken.append((time.perf_counter() - began) * 1000)
        return statistics.median(taken[5:])

    # They go on waiting.
    db.execute("ALTER SYSTEM SET coldfront.drain_ms = 0")
    db.execute("SELECT pg_reload_conf()")
    results, empty = [], {}
    for waiting, before in zip(WAITING, (0, *WAITING), strict=False):
        new = waiting - before
        if new:
            db.execute(f"INSERT INTO single.read SELECT {READ_ROWS} + g, now(), 1, 'new' FROM generate_series({before} + 1, {waiting - new // 10}) AS g")
            db.execute(f"UPDATE single.read SET v = 1 WHERE id > {READ_ROWS // 2 + before} AND id <= {READ_ROWS // 2 + before + new // 10}")
        for what, query in READS.items():
            took = median_ms(query)
            if waiting:
                result = {"what": f"{what}, {waiting:,} rows wait for a drain", "against": "none do", "ratio": empty[what] / took, "goal": 1 / 1.2}
                results.append(result | {"other_ms": empty[what], "ours_ms": took})
            else:
                empty[what] = took
    return results
