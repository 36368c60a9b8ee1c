"""Tests the embedded lake, which needs no external catalog or object store."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from psycopg.types.json import Jsonb
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

COLUMNS = [{"name": "id", "type": "bigint"}, {"name": "note", "type": "text"}]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"embedded-{os.getpid()}", fsync="off") as made:
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with bare.connect() as connection:
        yield connection


def make(db: psycopg.Connection, name: str, rows: int = 0) -> str:
    db.execute("SELECT coldfront.create_iceberg_table('public', %s, %s)", [name, Jsonb(COLUMNS)])
    if rows:
        db.execute(f"INSERT INTO {name} SELECT i, 'row ' || i FROM generate_series(1, {rows}) AS i")
    return name


def one(db: psycopg.Connection, query: str) -> tuple:
    return db.execute(query).fetchone()


def test_a_table_from_creation_to_drop(bare: Bare, db: psycopg.Connection) -> None:
    make(db, "orders", 20_000)
    assert one(db, "SELECT count(*), sum(id), max(note) FROM orders") == (20_000, 200_010_000, "row 9999")
    assert db.execute("UPDATE orders SET note = 'changed' WHERE id % 1000 = 0").rowcount == 20
    assert db.execute("DELETE FROM orders WHERE id > 19000").rowcount == 1000
    with pytest.raises(psycopg.errors.DivisionByZero), db.transaction():
        db.execute("DELETE FROM orders")
        assert one(db, "SELECT count(*) FROM orders") == (0,)
        db.execute("SELECT 1 / 0")
    expected = (19_000, 19)
    assert one(db, "SELECT count(*), count(*) FILTER (WHERE note = 'changed') FROM orders") == expected
    bare.pg.stop()
    bare.pg.start()
    with bare.connect() as again:
        assert one(again, "SELECT count(*), count(*) FILTER (WHERE note = 'changed') FROM orders") == expected
        again.execute("SELECT coldfront.drop_iceberg_table('public', 'orders', true)")
        assert one(again, "SELECT count(*) FROM coldfront_catalog.iceberg_tables") == (0,)
        wait_until("the dropped table's files to go", lambda: not bare.files())


def test_heap_and_lake_commit_as_one(db: psycopg.Connection, bare: Bare) -> None:
    make(db, "a", 10)
    make(db, "b", 10)
    db.execute("CREATE TABLE heap (n int)")
    before = bare.files()
    with bare.connect(autocommit=False) as writer:
        writer.execute("INSERT INTO heap VALUES (1)")
        writer.execute("DELETE FROM a WHERE id > 5")
        writer.execute("UPDATE b SET note = 'x'")
        state = "SELECT (SELECT count(*) FROM heap), (SELECT count(*) FROM a), (SELECT count(*) FROM b WHERE note = 'x')"
        assert one(writer, state) == (1, 5, 10)
        assert one(db, state) == (0, 10, 0)
        writer.rollback()
    assert one(db, state) == (0, 10, 0)
    wait_until("what was rolled back to go", lambda: bare.files() == before)


def test_a_snapshot_keeps_its_state(db: psycopg.Connection, bare: Bare) -> None:
    make(db, "kept", 100)
    with bare.connect(autocommit=False) as reader:
        reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        assert one(reader, "SELECT 1") == (1,)
        db.execute("DELETE FROM kept WHERE id <= 50")
        assert one(db, "SELECT count(*) FROM kept") == (50,)
        assert one(reader, "SELECT count(*) FROM kept") == (100,)
        with pytest.raises(psycopg.errors.SerializationFailure):
            reader.execute("DELETE FROM kept")


def test_a_writer_that_comes_second_is_told_to_retry(db: psycopg.Connection, bare: Bare) -> None:
    """Another program changes the catalog between a statement and its COMMIT."""
    make(db, "contested", 3)
    place = "SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 'contested'"
    (old,) = one(db, place)
    db.execute("INSERT INTO contested VALUES (4, 'd')")
    (new,) = one(db, place)
    with bare.connect(autocommit=False) as writer:
        writer.execute("INSERT INTO contested VALUES (5, 'e')")
        db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s WHERE metadata_location = %s", [old, new])
        with pytest.raises(psycopg.errors.SerializationFailure):
            writer.commit()
    assert one(db, "SELECT count(*) FROM contested") == (3,)


def test_half_a_configuration_is_refused(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("SET coldfront.warehouse = 'lake'")
        with pytest.raises(psycopg.errors.UndefinedObject, match="coldfront.catalog_url is empty"):
            make(db, "nowhere")


def test_only_the_warehouse_is_opened(bare: Bare, db: psycopg.Connection) -> None:
    """Also for whoever may write the catalog."""
    make(db, "near", 1)
    outside = bare.dir / "outside.metadata.json"
    outside.write_text("{}")
    outside.chmod(0o644)
    db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s WHERE table_name = 'near'", [str(outside)])
    with pytest.raises(psycopg.Error, match=f"{outside} is not in the warehouse"):
        db.execute("SELECT * FROM near")
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="Cannot access file"):
        db.execute(f"SELECT duckdb.raw_query('SELECT * FROM read_text(''{outside}'')')")


def test_a_warehouse_that_cannot_be_written_is_told(db: psycopg.Connection) -> None:
    db.execute("SET coldfront.warehouse = '/proc/no/such/lake'")
    ((problem, remedy),) = db.execute("SELECT problem, remedy FROM coldfront.check() WHERE problem LIKE '%%(coldfront.warehouse)'").fetchall()
    assert "/proc/no/such/lake" in problem and remedy.startswith("install -d")
    db.execute("RESET coldfront.warehouse")


def test_a_table_is_dropped_and_made_in_one_transaction(db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE again (id int) USING iceberg; INSERT INTO again VALUES (1)")
    for force_rollback, rows in ((True, [(1,)]), (False, [(2,)])):
        with db.transaction(force_rollback=force_rollback):
            db.execute("DROP TABLE again")
            db.execute("CREATE TABLE again (id int) USING iceberg; INSERT INTO again VALUES (2)")
            db.execute("CREATE TABLE never (id int) USING iceberg; INSERT INTO never VALUES (2)")
            db.execute("DROP TABLE never")
        assert db.execute("SELECT * FROM again").fetchall() == rows
    db.execute("SELECT coldfront.drain('again')")
    assert one(db, "SELECT id, to_regclass('never') FROM again") == (2, None)
    db.execute("DROP TABLE again")
