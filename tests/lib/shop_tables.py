"""A server with the same indexed orders as a heap table and in each main form, and the shops that they refer to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from archive import Archiver
from bare import Bare
from forced_plans import nodes
from orders import Shop
from table_kinds import HEAP, Table, make_cold
from table_kinds import KINDS as FORMS

SCHEMAS = {"heap": HEAP, "iceberg": FORMS["wal"], "by_rows": FORMS["rows"], "by_partitions": FORMS["partitions-wal"], "partitioned": FORMS["partitioned-rows"]}
KINDS = list(SCHEMAS)[1:]
ROWS, COLD_ROWS = 40_000, 36_000
SHOPS = """CREATE TABLE shops (id int PRIMARY KEY, name text, rating float8, settings jsonb, notes json);
           INSERT INTO shops SELECT i, 'shop ' || i % 7, i / 3.0, jsonb_build_object('n', i), json_build_object('n', i) FROM generate_series(0, 19) AS i"""
COLUMNS = "id int, ts date, shop int, customer int, amount numeric(10,2), code text, PRIMARY KEY ({key})"
# Only the codes of shop 19 are not numbers.
ORDERS = f"""SELECT i, CASE WHEN i <= {COLD_ROWS} THEN date '2020-01-01' + i / 100 ELSE date '2090-01-01' + i / 100 END, i % 20, i % 4001,
                    i::bigint * 7919 % 100003 / 100.0, CASE WHEN i % 20 = 19 THEN 'secret' ELSE (i % 50)::text END
               FROM generate_series(1, {ROWS}) AS i"""


@contextmanager
def server(directory: Path) -> Iterator[Bare]:
    with Shop(directory) as bare:
        with bare.connect() as db:
            db.execute(SHOPS)
            tables = [Table(schema, "orders", kind) for schema, kind in SCHEMAS.items()]
            for table in tables:
                columns = COLUMNS.format(key=table.key)
                # A dropped column shifts the attribute numbers of a tier, but keeps an Iceberg table from being read directly.
                shifted = f"{table.create(f'gone int, {columns}')}; {table.drop_column('gone')}"
                db.execute(f"CREATE SCHEMA {table.schema}; {shifted if table.kind.tiering else table.create(columns)}")
                db.execute(f"CREATE INDEX ON {table} (ts); CREATE INDEX ON {table} (customer); INSERT INTO {table} {ORDERS}")
            make_cold(db, Archiver(bare, directory), tables)
            # A sample of all rows gives the same plans in every run.
            db.execute(f"SET default_statistics_target = {ROWS // 250}; ANALYZE")
        yield bare


@contextmanager
def trial(bare: Bare, kind: str) -> Iterator[psycopg.Connection]:
    """Returns a session in which `orders` is of this kind, and whose changes are rolled back."""
    with bare.connect() as db, db.transaction(force_rollback=True):
        db.execute(f"SET search_path = {kind}, public")
        yield db


def executed(db: psycopg.Connection, statement: str) -> list[dict]:
    """Returns the nodes of EXPLAIN ANALYZE."""
    return list(nodes(db.execute(f"EXPLAIN (ANALYZE, TIMING OFF, FORMAT JSON) {statement}", prepare=False).fetchone()[0][0]["Plan"]))


def engine_rows(db: psycopg.Connection, statement: str) -> int:
    """Returns how many rows the engine has sent for a statement, none of whose parts may have fallen back."""
    plan = executed(db, statement)
    assert not any("Engine Fallback" in node for node in plan), statement
    # A scan that hides its counts has sent at least the rows that it returns.
    return sum(node.get("Engine Rows", node["Actual Rows"] if "Engine Work" in node else 0) for node in plan)
