"""Runs TPC-H once on more data than the engine has memory, with the default limits.

    large.py        BENCH_SCALE=10

DuckDB generates the rows and writes them to the lake directly, which takes about 3 GB at scale factor 10. It then runs
each query too, without the engine's memory limit, and every result must match.

Automatic maintenance is off, because DuckDB does not retry a commit that a compaction has overtaken. The compactor runs once
after the load instead.
"""

from __future__ import annotations

import math
import os
import sys
import time
from decimal import Decimal
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import tpcds  # noqa: E402
import tpch  # noqa: E402
from bulk import peak_mib  # noqa: E402
from probe import create, engine  # noqa: E402
from queries import attach  # noqa: E402
from recovery import run_program  # noqa: E402
from stack import LOCAL, Stack  # noqa: E402

SCALE = int(os.environ.get("BENCH_SCALE", 10))


def load(stack: Stack) -> None:
    with stack.connect() as db:
        db.execute("CREATE SCHEMA lake")
        for table, columns in tpch.TABLES.items():
            create(db, "lake", table, columns)
    for step in range(SCALE):
        with tpcds.open_generator("tpch") as generator:
            generator.execute(f"CALL dbgen(sf = {SCALE}, children = {SCALE}, step = {step})")
            attach(stack, client=generator)
            for table in tpch.TABLES:
                generator.execute(f"INSERT INTO ice.lake.{table} FROM memory.main.{table}")


def is_same(ours: object, theirs: object) -> bool:
    """DuckDB computes quotients as floats, and does not pad `char` values."""
    if isinstance(ours, Decimal) and isinstance(theirs, float):
        return math.isclose(ours, theirs)
    return ours.rstrip() == theirs.rstrip() if isinstance(ours, str) else ours == theirs


def timed(connection, query: str) -> tuple[float, list]:
    began = time.perf_counter()
    rows = connection.execute(query).fetchall()
    return time.perf_counter() - began, [value for row in rows for value in row]


def main() -> int:
    with Stack(LOCAL / "bench" / f"run-{os.getpid()}" / "stack", {"coldfront.auto_maintenance": "off"}) as stack:
        load(stack)
        run_program(stack.pg, "compactor", "run", "--all")
        total, baseline, wrong = 0.0, 0.0, []
        with stack.connect() as db, attach(stack) as client:
            db.execute("SET search_path = lake; SET statement_timeout = 0")
            print(f"seconds at scale {SCALE}\nquery    DuckDB      ours  peak MiB")
            for number, query in tpch.QUERIES.items():
                (ours, values), (theirs, expected) = timed(db, query), timed(client, query)
                if len(values) != len(expected) or not all(map(is_same, values, expected)):
                    wrong.append(number)
                total, baseline, peak = total + ours, baseline + theirs, peak_mib(engine(stack).pid)
                print(f"{number:5} {theirs:9.2f} {ours:9.2f} {peak:9.0f}", flush=True)
    print(f"{total:.0f} s, DuckDB {baseline:.0f} s, the engine's peak memory {peak:.0f} MiB, different results: {wrong or 'none'}")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
