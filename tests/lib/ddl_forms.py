"""Gives a table t each of the forms that ColdFront has, for tests that compare DDL on it with the heap table twin."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from archive import Archiver
from bare import Bare

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0"}
FORMS = ["wal", "lake", "rows", "partitions"]
MONTH = "date_trunc('month', now() AT TIME ZONE 'UTC')"


def value(db: psycopg.Connection, sql: str):
    return db.execute(sql).fetchone()[0]


@contextmanager
def session(bare: Bare) -> Iterator[psycopg.Connection]:
    """A superuser's connection to a new schema, in which the role of the same name can create objects."""
    with bare.connect() as db:
        name = f"s{db.info.backend_pid}"
        db.execute(f"CREATE ROLE {name}; CREATE SCHEMA {name}; GRANT ALL ON SCHEMA {name} TO {name}")
        db.execute(f"SET search_path = {name}; SET TimeZone = 'UTC'")
        yield db


def create(db: psycopg.Connection, archiver: Archiver, form: str, columns: str, values: str) -> None:
    """Rows 1 to 4 are cold, and row 5 is in PostgreSQL if the form allows it. `values` are expressions of their id."""
    schema, columns = value(db, "SELECT current_schema"), f"id integer, ts timestamptz NOT NULL, {columns}"
    db.execute(f"""CREATE TABLE twin ({columns});
        INSERT INTO twin SELECT id, {MONTH} - (id < 5)::integer * interval '3 months', {values}
                           FROM generate_series(1, 5) AS id""")
    if form == "rows":
        db.execute(f"CREATE TABLE t ({columns}); INSERT INTO t TABLE twin")
        db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '40 days')")
    elif form == "partitions":
        db.execute(f"CREATE TABLE t ({columns}) PARTITION BY RANGE (ts)")
        for ago in (3, 0):
            low, high = (value(db, f"SELECT {MONTH} - interval '{months} months'") for months in (ago, ago - 1))
            db.execute(f"CREATE TABLE t{ago} PARTITION OF t FOR VALUES FROM ('{low}') TO ('{high}')")
        db.execute("INSERT INTO t TABLE twin")
        archiver.call("register", "--table", f"{schema}.t", "--hot-period", "1 month", "--premake", "0")
    else:
        db.execute(f"CREATE TABLE t ({columns}) USING iceberg")
        db.execute("INSERT INTO t SELECT * FROM twin WHERE id < 5")
        db.execute("SELECT coldfront.drain('t')")
        if form == "lake":
            db.execute(f"SELECT coldfront.set_write_path('{schema}', 't', 'lake')")
        db.execute("INSERT INTO t SELECT * FROM twin WHERE id = 5")
    if form in ("rows", "partitions"):
        archiver.run(f"{schema}.t")
    assert value(db, "SELECT lake_rows FROM coldfront.table_size('t')") >= 4


def assert_same(db: psycopg.Connection, query: str = "SELECT r::text FROM {} AS r ORDER BY id") -> None:
    assert db.execute(query.format("t")).fetchall() == db.execute(query.format("twin")).fetchall()
