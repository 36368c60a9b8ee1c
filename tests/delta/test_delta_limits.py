"""Statements on both sides of the limits of a batch, a row and a table's columns."""

from __future__ import annotations

import os

import pytest
from archive import Archiver, make
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
MIB = 1024 * 1024


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"limits-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["wal", "lake"])
@pytest.mark.parametrize(("rows", "width"), [(65_537, 1), (30, 100_000), (3, 3 * MIB)])
def test_changes_that_exceed_a_batch(db, path, rows, width):
    t = f"{path}_{rows}"
    db.execute(f"CREATE TABLE {t} (id bigint, v text) USING iceberg")
    db.execute(f"SELECT coldfront.set_write_path('public', '{t}', '{path}'); CREATE TEMP TABLE heap (id bigint, v text)")
    for statement in (
        f"INSERT INTO {{}} SELECT g, '' FROM generate_series(1, {rows}) AS g",
        f"UPDATE {{}} SET v = repeat('x', CASE id WHEN 1 THEN 0 ELSE {width} END)",
        "DELETE FROM {} WHERE id % 8 = 2",
    ):
        assert db.execute(statement.format(t)).rowcount == db.execute(statement.format("heap")).rowcount
        if path == "wal":
            db.execute(f"SELECT coldfront.drain('{t}')")
        summary = "SELECT count(*), sum(id), sum(id * hashtext(v)) FROM "
        assert db.execute(summary + t).fetchone() == db.execute(summary + "heap").fetchone()


@pytest.mark.slow
def test_a_row_that_could_not_be_drained_is_refused(db):
    db.execute("CREATE TABLE large (a text, b text) USING iceberg")
    half = f"repeat(repeat('x', {MIB}), 130)"
    fails(db, f"INSERT INTO large VALUES (repeat(repeat('x', {MIB}), 300))", "54000")
    with db.transaction(force_rollback=True):
        db.execute(f"INSERT INTO large VALUES ({half})")
        fails(db, f"UPDATE large SET b = {half}", "54000")
    assert db.execute("SELECT coldfront.drain('large')").fetchone() == (0,)


@pytest.mark.slow
def test_the_archiver_identifies_a_row_that_is_too_large(bare, db, tmp_path):
    name = make(db, "public", "events", [-4], rows=20)
    db.execute(f"UPDATE events SET v = repeat(repeat('x', {MIB}), 257) WHERE id = 17")
    archiver = Archiver(bare, tmp_path)
    archiver.call("register", "--table", name, "--period", "monthly", "--hot-period", "1 month")
    failed = archiver.run(name, code=1)
    assert "larger than 256 MiB; the failing row has id = 17, ts = " in failed.stdout + failed.stderr
    assert db.execute("SELECT count(*) FROM events").fetchone() == (20,)


def test_a_table_with_as_many_columns_as_a_heap_table(db):
    columns = ", ".join(f"c{number} int" for number in range(1600))
    db.execute(f"CREATE TABLE wide ({columns}) USING iceberg")
    db.execute("INSERT INTO wide (c0, c1599) VALUES (1, 2)")
    db.execute("SELECT coldfront.drain('wide')")
    db.execute("UPDATE wide SET c1599 = 3")
    assert db.execute("SELECT c0, c1599 FROM wide").fetchall() == [(1, 3)]
