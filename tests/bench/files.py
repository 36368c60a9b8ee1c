"""Loads TPC-H's `lineitem` from Parquet files on the object store into an Iceberg table, with COPY and with DuckDB.

Both read the same files and commit to the same REST catalog, in alternating rounds. ColdFront's time includes COMMIT.
Prints a table and writes JSON under .local/bench/.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import time

from bench import LOCAL, report
from queries import attach

# isort: split
import lake
import tpcds
import tpch
from stack import Stack

CHECK = "SELECT count(*), sum(l_extendedprice), max(l_comment), sum(length(l_comment)), min(l_shipdate) FROM {}"
CONSTRAINTS = {
    "coldfront": "",
    "checked": ", CHECK (l_orderkey > 0)",
    "computed": ", CHECK (l_extendedprice * (1 - l_discount) >= 0)",
    "keyed": ", CHECK (l_quantity > 0), CHECK (l_shipdate <= l_receiptdate), PRIMARY KEY (l_orderkey, l_linenumber)",
}


def seconds(client, statement: str) -> float:
    began = time.perf_counter()
    client.execute(statement)
    return time.perf_counter() - began


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", nargs="?", choices=["all"], help=argparse.SUPPRESS)
    parser.add_argument("--scale", type=float, default=0.5, help="TPC-H's scale factor (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with Stack(LOCAL / "bench" / f"files-{os.getpid()}") as stack, stack.connect() as db:
        lake.s3(stack.environment()).create_bucket(Bucket="files")
        db.execute("SET statement_timeout = 0; CREATE SCHEMA lake; SET search_path = lake")
        create = f"CREATE TABLE {{}} ({tpch.TABLES['lineitem']}{{}}) USING {{}}"
        db.execute(create.format("shape", "", "iceberg"))
        generator = tpcds.open_generator("tpch")
        generator.execute(f"CALL dbgen(sf = {args.scale})")
        client = attach(stack, client=generator)
        for part in range(4):
            client.execute(f"COPY (FROM memory.main.lineitem WHERE l_orderkey % 4 = {part}) TO 's3://files/{part}.parquet'")
        files, times = "s3://files/*.parquet", {name: [] for name in ("duckdb", *CONSTRAINTS)}
        expected = client.execute(CHECK.format(f"'{files}'")).fetchone()
        for round_ in range(args.rounds):
            client.execute(f"CREATE TABLE theirs{round_} AS FROM memory.main.lineitem LIMIT 0")
            times["duckdb"].append(seconds(client, f"INSERT INTO theirs{round_} FROM '{files}'"))
            for name, constraints in CONSTRAINTS.items():
                db.execute(create.format(f"{name}{round_}", constraints, "iceberg"))
                times[name].append(seconds(db, f"COPY {name}{round_} FROM '{files}'"))
            for table in (f"{name}{round_}" for name in ("theirs", *CONSTRAINTS)):
                assert client.execute(CHECK.format(table)).fetchone() == expected, f"DuckDB reads other rows from {table}"
        db.execute(create.format("heap", "", "heap"))
        times["heap"] = [seconds(db, f"COPY heap FROM '{files}'")]
    medians = {name: statistics.median(values) for name, values in times.items()}
    print(f"{expected[0]} rows:", ", ".join(f"{name} {value:.2f} s" for name, value in medians.items()))
    cases = [
        ("coldfront", "an Iceberg table", 1.25),
        ("checked", "one with a CHECK constraint", 2),
        ("computed", "one with arithmetic in a constraint", 2),
        ("keyed", "one with constraints and a primary key", 2),
        ("heap", "a heap table", None),
    ]
    common = {"against": "DuckDB (lower is better)", "rows": expected[0], "seconds": times}
    report([{"what": f"Parquet into {what}", "ratio": medians[name] / medians["duckdb"], "goal": goal, **common} for name, what, goal in cases], "files")
    return 0


if __name__ == "__main__":
    sys.exit(main())
