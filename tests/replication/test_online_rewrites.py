"""Another extension cannot replace the files of a table whose changes logical decoding and triggers may miss."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stored import change, differences

pytestmark = pytest.mark.coldfront

# pg_squeeze and pg_repack end in this way: they exchange the files in pg_class, and drop their copy.
EXCHANGE = """
    UPDATE pg_class AS c SET (relfilenode, relfrozenxid, relminmxid) = (o.relfilenode, o.relfrozenxid, o.relminmxid) FROM pg_class AS o
     WHERE (c.oid, o.oid) IN (('{0}'::regclass, 'copy'::regclass), ('copy'::regclass, '{0}'::regclass))"""
CATALOG, DELTA = "coldfront_catalog.iceberg_tables", 'coldfront_delta."public.ice"'


@pytest.fixture(scope="module")
def db() -> Iterator[psycopg.Connection]:
    settings = {"fsync": "off", "max_prepared_transactions": "1", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
    with Bare(SCRATCH / f"rewrites-{os.getpid()}", **settings) as made, made.connect() as db:
        db.execute("CREATE TABLE ice (id int, day date) USING iceberg; CREATE TABLE ice_was (id int, day date)")
        db.execute("CALL coldfront.create_rollup('daily', 'SELECT date_trunc(''day'', day::timestamp) AS day, count(*) AS n FROM ice GROUP BY 1')")
        yield db


def write(db: psycopg.Connection) -> None:
    change(db, "ice", "INSERT INTO {0} SELECT count(*), current_date FROM {0}")
    db.execute("SELECT coldfront.drain('ice')")


@pytest.mark.parametrize("table", [CATALOG, "coldfront.tiered_views", DELTA, "ice", "rollup"])
@pytest.mark.parametrize("transaction", ["{}", "BEGIN; SAVEPOINT s; {}; RELEASE s; DROP TABLE copy; COMMIT", "BEGIN; {}; PREPARE TRANSACTION 'p'"])
def test_a_foreign_exchange_is_refused(db: psycopg.Connection, table: str, transaction: str) -> None:
    if table == "rollup":
        (table,) = db.execute("SELECT stored_table::text FROM coldfront.rollup_view").fetchone()
    db.execute(f"DROP TABLE IF EXISTS copy; CREATE TABLE copy AS TABLE {table}")
    write(db)
    assert "VACUUM FULL" in fails(db, transaction.format(EXCHANGE.format(table)), "0A000").diag.message_hint
    assert differences(db, "ice") == []


def test_a_heap_table_can_be_exchanged(db: psycopg.Connection) -> None:
    db.execute("DROP TABLE IF EXISTS copy; CREATE TABLE plain AS SELECT 1 AS id; CREATE TABLE copy AS SELECT 2 AS id")
    db.execute(EXCHANGE.format("plain"))
    assert db.execute("TABLE plain").fetchall() == [(2,)]


@pytest.mark.parametrize(
    "statement",
    [
        f"VACUUM FULL {CATALOG}, {DELTA}, ice",
        f"CLUSTER {CATALOG} USING iceberg_tables_pkey",
        f"REINDEX TABLE {CATALOG}",
        "TRUNCATE ice, ice_was, coldfront.last_pass",
        "BEGIN; SAVEPOINT s; TRUNCATE coldfront.last_pass; ROLLBACK TO s; ALTER TABLE coldfront.last_pass SET (fillfactor = 90); COMMIT",
        "BEGIN; SAVEPOINT s; TRUNCATE coldfront.last_pass; RELEASE s; ALTER TABLE coldfront.last_pass RESET (fillfactor); COMMIT",
        "ALTER TABLE ice ALTER id TYPE bigint",
    ],
)
def test_the_rewrites_of_postgresql_work(db: psycopg.Connection, statement: str) -> None:
    write(db)
    db.execute(statement)
    write(db)
    assert differences(db, "ice") == []
