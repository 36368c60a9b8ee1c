"""Copies a heap table into each kind of table with cold rows, for plans.py and searches.py.

Each layout is a schema. The rows span twenty months by their column `ts`, and the last two months are hot.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from itertools import pairwise

import psycopg
from recovery import run_program
from stack import Postgres, wait_until

KINDS = ["iceberg", "rows", "partitions"]
HEAP = "heap"
# Partitioning has a cost of its own, so hot statements on "partitions" are compared with plain partitions of the hot rows.
HOT_PARTITIONS = "hot_partitions"
PARTITIONED = ("partitions", HOT_PARTITIONS)
MONTHS = ["2023-05", "2023-08", "2023-11", "2024-02", "2024-05", "2024-08", "2024-11", "2024-12", "2025-01"]
BOUNDS = [datetime.strptime(month, "%Y-%m").replace(tzinfo=UTC) for month in MONTHS]
START, CUTOFF, END = BOUNDS[0], BOUNDS[-3], BOUNDS[-1]
# The cutoff advances by months, and stays where it is for this many days after the load.
STABLE_DAYS = 25


def list_of(choices: Iterable[str]) -> Callable[[str], list[str]]:
    """Returns the parser of an option that names some of the choices, separated by commas."""

    def parse(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(choices):
            raise argparse.ArgumentTypeError(f"{', '.join(sorted(unknown))} is not among {', '.join(choices)}")
        return [choice for choice in choices if choice in text.split(",")]

    return parse


def session(server: Postgres, layout: str) -> psycopg.Connection:
    return server.connect(host=str(server.run_dir), options=f"-c search_path={layout},public", prepare_threshold=None)


def time_of_row(rows: int) -> str:
    """Returns SQL for the time of the row `i`, which counts from 1."""
    return f"timestamptz '{START}' + (i - 1) * interval '{(END - START).total_seconds() / rows:.6f} seconds'"


def create_like_heap(db: psycopg.Connection, layout: str, table: str) -> None:
    storage = "PARTITION BY RANGE (ts)" if layout in PARTITIONED else "USING iceberg" if layout == "iceberg" else ""
    db.execute(f"CREATE TABLE {layout}.{table} (LIKE {HEAP}.{table}) {storage}")
    for low, high in pairwise(BOUNDS):
        if layout == "partitions" or (layout == HOT_PARTITIONS and low >= CUTOFF):
            db.execute(f"CREATE TABLE {layout}.{table}_{low:%Y_%m} PARTITION OF {layout}.{table} FOR VALUES FROM ('{low}') TO ('{high}')")


def copy_rows(db: psycopg.Connection, layout: str, table: str) -> None:
    # A synchronized scan could start in the middle, and store the rows in another order.
    db.execute("SET synchronize_seqscans = off")
    condition = f"ts >= '{CUTOFF}'" if layout == HOT_PARTITIONS else "true"
    db.execute(f"INSERT INTO {layout}.{table} SELECT * FROM {HEAP}.{table} WHERE {condition}")


def move_to_lake(server: Postgres, db: psycopg.Connection, kind: str, table: str) -> None:
    name = f"{kind}.{table}"
    if kind == "iceberg":
        db.execute("SELECT coldfront.drain(%s)", [name])
        return
    hot_days = (datetime.now(UTC) - CUTOFF).days - 2
    db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'ts', hot_period => '{hot_days} days', method => '{kind}', period => 'monthly')")
    due = db.execute(f"SELECT count(*) FROM {HEAP}.{table} WHERE ts < '{CUTOFF}'").fetchone()
    run_program(server, "archiver", "run", "--table", name)

    def is_finished() -> bool:
        is_running = db.execute("SELECT EXISTS (SELECT FROM coldfront.row_pass WHERE phase <> 'done')").fetchone()[0]
        return not is_running and db.execute(f'SELECT count(*) FROM coldfront_cold."{name}"').fetchone() == due

    # The archiver leaves the table alone if the server's own worker has begun the pass first.
    wait_until(f"the old rows of {name} to reach the lake", is_finished, 600, server.log)
