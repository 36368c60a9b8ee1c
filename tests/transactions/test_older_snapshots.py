"""A snapshot that precedes DDL, a drain or a pass reads and writes what it would on a heap table, or fails with 40001."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from bare import Bare
from conftest import SCRATCH
from pairs import FORMS, Pair, outcome
from probe import Running, fails, waits_for
from stack import REPO

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
BEGIN = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
ROWS = "INSERT INTO @ SELECT i, 'a' || i, 'b' || i, 0 FROM generate_series(1, 300) AS i"
COLUMNS = "id int, a text, b text, n int"
CHANGES = {
    "exchange": "ALTER TABLE @ RENAME a TO c; ALTER TABLE @ RENAME b TO a; ALTER TABLE @ RENAME c TO b",
    "replace": "ALTER TABLE @ DROP a; ALTER TABLE @ ADD a text",
    "rename": "ALTER TABLE @ RENAME b TO z",
    "add": "ALTER TABLE @ ADD y int",
}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"older-snapshots-{os.getpid()}", **{"coldfront.drain_ms": "0"}) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("ROLLBACK; DELETE FROM coldfront.partition_config")


@pytest.fixture
def old(bare):
    with bare.connect() as connection:
        yield connection


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_an_older_snapshot_reads_all_rows_after_column_changes(bare, db, old, form):
    t = Pair(bare, db, form, COLUMNS, ROWS, "CREATE INDEX ON @ (id)")
    for name, change in CHANGES.items():
        old.execute(BEGIN)
        t.run(change)
        if name in ("exchange", "rename") or outcome(old, f"TABLE {t}") != "40001":
            assert len(t.same("SELECT * FROM @", old)) == 300
            t.same("SELECT * FROM @ WHERE id = 5", old)
            t.same("SELECT a, count(*) FROM @ WHERE a IS DISTINCT FROM 'a7' GROUP BY a", old)
            if outcome(old, f"UPDATE {t} SET n = n + 1 WHERE id < 9") != "40001":
                old.execute(f"UPDATE {t.heap} SET n = n + 1 WHERE id < 9")
        assert outcome(old, "COMMIT") in ("COMMIT", "ROLLBACK", "40001")
        t.same("TABLE @")


def test_a_key_that_is_newer_than_the_snapshot(bare, db, old):
    t = Pair(bare, db, "wal", "id int, a text", "INSERT INTO @ VALUES (5, 'old')")
    t.run("INSERT INTO @ VALUES (5, 'new')")
    old.execute(BEGIN)
    t.run("DELETE FROM @ WHERE a = 'old'", "CREATE UNIQUE INDEX ON @ (id)")
    old.execute("SET enable_seqscan = off")
    assert t.same("SELECT a FROM @ WHERE id = 5", old) == [("new",), ("old",)]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["wal", "rows", "partitions-wal"])
def test_a_drain_fails_only_a_transaction_that_conflicts(bare, db, old, form):
    t = Pair(bare, db, form, COLUMNS, ROWS, "CREATE UNIQUE INDEX ON @ (id, ts)")
    t.run("UPDATE @ SET n = 1 WHERE id IN (10, 11, 12)", "INSERT INTO @ VALUES (400), (401)")
    old.execute(BEGIN)
    t.run("DELETE FROM @ WHERE id IN (100, 12)", "UPDATE @ SET n = 2 WHERE id = 101")
    t.settle()
    for statement in "DELETE FROM @ WHERE id = 200", "UPDATE @ SET n = n + 5 WHERE id IN (201, 10, 400)", "DELETE FROM @ WHERE id IN (11, 401)":
        assert t.same(statement, old).startswith(statement[:6])
        t.same("TABLE @", old)
    t.same("SELECT * FROM @ WHERE id IN (10, 11, 400, 401)", old)
    for row, table in ((row, table) for row in (100, 101, 12) for table in (t.heap, t.cold)):
        old.execute("SAVEPOINT s")
        fails(old, f"UPDATE {table} SET n = 9 WHERE id = {row}", "40001")
        old.execute("ROLLBACK TO s")
    old.execute("COMMIT")
    t.same("TABLE @")
    t.settle()
    t.same("TABLE @")


def test_drained_rows_of_a_cursor_and_equal_rows(bare, db, old):
    t = Pair(bare, db, "wal", "id int, n int", "INSERT INTO @ VALUES (0, 0)")
    t.run("INSERT INTO @ VALUES (21, 0), (1, 0), (1, 0)")
    old.execute(BEGIN)
    t.run("INSERT INTO @ VALUES (1, 0)")
    t.settle()
    t.run("DECLARE @_cursor CURSOR FOR SELECT * FROM @ WHERE id = 21 FOR UPDATE; FETCH @_cursor", db=old)
    for statement in *["UPDATE @ SET n = n + 1"] * 2, "DELETE FROM @":
        assert t.same(f"{statement} WHERE CURRENT OF @_cursor", old).endswith(" 1")
        t.same("TABLE @", old)
    assert t.same("UPDATE @ SET n = 5 WHERE id = 1", old) == "UPDATE 2"
    old.execute("COMMIT")
    t.same("TABLE @")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("bulk_rows", [0, 1])
def test_a_large_load_neither_hides_a_conflict_nor_causes_one(bare, db, old, bulk_rows):
    t = Pair(bare, db, "wal", "id int, n int", "INSERT INTO @ VALUES (0, 0)")
    t.run("INSERT INTO @ VALUES (21, 0), (22, 0)")
    old.execute(BEGIN)
    change = f"SET coldfront.bulk_rows = {bulk_rows}; UPDATE @ SET n = n WHERE id = 21; RESET coldfront.bulk_rows"
    for statement in "SELECT", change, "INSERT INTO @ SELECT generate_series(100, 70100)":
        t.run(statement)
        t.settle()
    if not bulk_rows:
        assert t.same("UPDATE @ SET n = 1 WHERE id = 22", old) == "UPDATE 1"
    fails(old, f"UPDATE {t} SET n = 1 WHERE id = 21", "40001")


def test_a_drained_row_whose_values_have_other_bytes_in_the_lake(bare, db, old):
    t = Pair(bare, db, "wal", "id int, x real, y float8, q tsquery", "INSERT INTO @ VALUES (0)")
    t.run("INSERT INTO @ VALUES (1, '-0', '-0', 'a'::tsquery && 'b' && ('c & d'))")
    old.execute(BEGIN)
    t.settle()
    assert t.same("DELETE FROM @ WHERE id = 1", old) == "DELETE 1"


@pytest.mark.parametrize(
    "change, expected",
    [("UPDATE @ SET n = 1 WHERE id = 5", [(5,)]), ("DELETE FROM @ WHERE id = 5; INSERT INTO @ VALUES (5)", "40001")],
    ids=["kept", "replaced"],
)
def test_a_key_lock_after_a_drain(bare, db, old, change, expected):
    t = Pair(bare, db, "wal", "id int PRIMARY KEY, a text, b text, n int", ROWS)
    old.execute(BEGIN)
    t.run(change)
    t.settle()
    for table in t.heap, t.cold:
        old.execute("SAVEPOINT s")
        assert outcome(old, f"SELECT id FROM {table} WHERE id = 5 FOR KEY SHARE") == expected
        old.execute("ROLLBACK TO s")


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_a_stable_function_that_waits_for_a_change_of_columns(bare, db, old, form):
    t = Pair(bare, db, form, COLUMNS, ROWS)
    t.run("CREATE FUNCTION @_a() RETURNS text STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT a FROM @ WHERE id = 5); END'")
    db.execute("BEGIN")
    t.run(CHANGES["exchange"])
    old.execute("CREATE TEMPORARY TABLE seen (cold text, heap text)")
    waiting = Running(old, f"INSERT INTO seen SELECT {t}_a(), {t.heap.name}_a()")
    with bare.connect() as watcher:
        waits_for(watcher, waiting.pid, "Lock")
    db.execute("COMMIT")
    waiting.works()
    assert old.execute("TABLE seen").fetchall() == [("b5", "b5")]


@pytest.mark.slow
def test_a_pass_spares_a_row_that_a_waiting_statement_is_going_to_change(bare, db, old):
    t = Pair(bare, db, "rows", "id int PRIMARY KEY, n int", "INSERT INTO @ SELECT i, 0, '2020-01-01' FROM generate_series(1, 9) AS i")
    db.execute(f"INSERT INTO {t} VALUES (950, 0, '2100-01-01'), (951, 0, '2100-01-01')")
    with bare.connect() as holder:
        holder.execute(f"BEGIN; SELECT FROM {t} WHERE id = 950 FOR UPDATE")
        waiting = Running(old, f"UPDATE {t} SET n = 1 WHERE id IN (950, 951)")
        waits_for(db, waiting.pid, "Lock")
        db.execute(f"UPDATE {t} SET ts = '2020-01-01' WHERE id = 951; SET lock_timeout = '1s'")
        t.archiver.run(str(t.cold), code=None)
        holder.execute("COMMIT")
    waiting.works()
    assert db.execute(f"SELECT sum(n), count(*) FROM {t}").fetchone() == (2, 11)


@pytest.mark.slow
def test_a_newly_tiered_partitioned_table_locks_single_rows(bare, db, old):
    db.execute("CREATE TABLE locked (id int, n int, ts date NOT NULL) PARTITION BY RANGE (ts)")
    for year in 2020, 2100:
        db.execute(f"CREATE TABLE locked_{year} PARTITION OF locked FOR VALUES FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
        db.execute(f"INSERT INTO locked SELECT {year} * 10 + i, 0, '{year}-06-01' FROM generate_series(0, 9) AS i")
    (default,) = db.execute("SELECT boot_val FROM pg_settings WHERE name = 'coldfront.partitioned_write_path'").fetchone()
    db.execute(f"ALTER DATABASE coldfront SET coldfront.partitioned_write_path = {default}; SET coldfront.partitioned_write_path = {default}")
    db.execute("CALL coldfront.tier_table('locked', 'ts', '30 days', premake => 0)")
    Pair(bare, db, "wal", "id int").archiver.run("public.locked")
    db.execute("ALTER DATABASE coldfront RESET coldfront.partitioned_write_path")
    with bare.connect() as holder:
        holder.execute("BEGIN; UPDATE locked SET n = n + 1 WHERE id = 20207")
        db.execute("SET lock_timeout = '5s'; SELECT FROM locked ORDER BY id LIMIT 1 FOR UPDATE")
        waiting = Running(old, "UPDATE locked SET n = n + 1 WHERE id = (SELECT 20207)")
        waits_for(db, waiting.pid, "Lock")
        holder.execute("COMMIT")
    waiting.works()
    assert db.execute("SELECT n FROM locked WHERE id = 20207").fetchone() == (2,)

    def advice() -> list[str]:
        return [remedy for (remedy,) in db.execute("SELECT remedy FROM coldfront.check() WHERE problem LIKE 'only one%public.locked,%'")]

    assert advice() == []
    db.execute("SELECT coldfront.set_write_path('public', 'locked', 'lake')")
    db.execute(*advice())
    assert advice() == []


@pytest.mark.slow(keep=["rows"])
@pytest.mark.parametrize("form", ["wal", "rows", "partitions-wal"])
def test_a_new_serial_column_numbers_the_oldest_rows_first(bare, db, form):
    t = Pair(bare, db, form, "id int", "INSERT INTO @ SELECT i, date '2020-01-01' + i FROM generate_series(1, 500) AS i")
    t.run("INSERT INTO @ VALUES (501, '2100-01-01')", "ALTER TABLE @ ADD number serial")
    assert t.same("SELECT count(*) FROM @ WHERE number = id") == [(501,)]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["rows", "partitions-wal"])
def test_a_saved_ctid_after_the_end_of_tiering(bare, db, form):
    t = Pair(bare, db, form, COLUMNS, ROWS)
    (saved,) = db.execute(f"SELECT ctid::text FROM {t} WHERE id = 5").fetchone()
    db.execute(f"CALL coldfront.untier_table('{t}')")
    fails(db, f"SELECT id FROM {t} WHERE ctid = '{saved}'", "0A000")
    (present,) = db.execute(f"SELECT ctid::text FROM {t} WHERE id = 5").fetchone()
    assert db.execute(f"SELECT id FROM {t} WHERE ctid = '{present}'").fetchall() == [(5,)]


@pytest.mark.slow
def test_a_key_check_of_an_earlier_transaction_does_not_count_as_a_read():
    """In this round, a transaction only checks keys, and the next one of its session reads the table after a renaming of columns."""
    arguments = "--statements 0 --seed 9 --first-round 1 --kind rows --sessions 256".split()
    run = subprocess.run([sys.executable, REPO / "tests/fuzz/fuzz.py", *arguments], capture_output=True, text=True, timeout=600)
    assert run.returncode == 0, run.stdout + run.stderr
