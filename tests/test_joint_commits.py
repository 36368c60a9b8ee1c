"""Rows that change tiers while somebody reads: a statement sees the lake as it was when its snapshot of PostgreSQL was taken."""

from __future__ import annotations

import itertools
import random
import threading
from decimal import Decimal

import psycopg
import pytest
from archive import Archiver, about_to_cut_over, bound, make
from probe import Running, create, waits_for
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
# A commit that waits for a standby which does not exist has committed in the lake, and is visible to nobody yet.
STACK_SETTINGS = {"synchronous_standby_names": "nobody", "synchronous_commit": "local"}
NAMES = itertools.count(1)


@pytest.fixture
def db(own_stack):
    with own_stack.connect() as db:
        db.execute("SET TimeZone = 'UTC'; SET client_min_messages = warning")
        yield db


@pytest.fixture
def name(own_stack, db, tmp_path):
    """Rows 1 to 10 in each of three months; the oldest month is cold."""
    schema = f"j{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    table = make(db, schema, "events", [-2, -1, 0], columns="id bigint NOT NULL, ts timestamptz NOT NULL, v text, d double precision, n numeric(12,3)", rows=10).replace('"', "")
    db.execute(f"UPDATE {table} SET id = id + 100 * (extract(month FROM ts)::int)")
    archiver = Archiver(own_stack, tmp_path)
    archiver.call("register", "--table", table, "--hot-period", "1 month", "--premake", "1")
    archiver.run(table)
    yield table
    db.rollback()
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 'events', true)", [schema])
    db.execute("DELETE FROM coldfront.partition_config WHERE schema_name = %s", [schema])


@pytest.fixture
def other(own_stack):
    with own_stack.connect() as other:
        other.execute("SET TimeZone = 'UTC'")
        yield other


def to_cold(db: psycopg.Connection, name: str, rows: int = 3) -> str:
    return f"UPDATE {name} SET ts = '{bound(db, -2)} 12:00+00' WHERE id IN (SELECT id FROM {name} WHERE ts >= '{bound(db, 0)} 00:00+00' ORDER BY id LIMIT {rows})"


def to_hot(db: psycopg.Connection, name: str, rows: int = 3) -> str:
    return f"UPDATE {name} SET ts = '{bound(db, 0)} 12:00+00' WHERE id IN (SELECT id FROM {name} WHERE ts < '{bound(db, -1)} 00:00+00' ORDER BY id LIMIT {rows})"


MOVES = {"to cold": to_cold, "to hot": to_hot}


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES)
def test_a_transaction_with_one_snapshot_reads_the_lake_of_its_time(db, other, name, move):
    """Whether it has read the lake before the move or comes to it afterwards, and however often."""
    whole = f"SELECT id, ts FROM {name} ORDER BY id"
    before = db.execute(whole).fetchall()
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute(MOVES[move](other, name))
    after = other.execute(whole).fetchall()
    assert after != before
    assert db.execute(whole).fetchall() == before
    assert db.execute(f"SELECT count(*), sum(id), min(ts) FROM {name}").fetchone() == (len(before), sum(row[0] for row in before), min(row[1] for row in before))
    other.execute(MOVES[move](other, name, 2))
    assert db.execute(f"SELECT a.id, b.ts FROM {name} a JOIN {name} b USING (id) ORDER BY 1").fetchall() == before
    with pytest.raises(psycopg.errors.SerializationFailure):
        db.execute(f"UPDATE {name} SET v = 'late' WHERE ts < '{bound(other, -1)} 00:00+00'")
    db.execute("ROLLBACK")
    assert db.execute(whole).fetchall() == other.execute(whole).fetchall() != after


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES)
def test_a_cursor_comes_to_the_lake_late(db, other, name, move):
    before = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    db.execute(f"BEGIN; DECLARE c CURSOR FOR SELECT id, ts FROM {name}")
    got = db.execute("FETCH 1 FROM c").fetchall()
    other.execute(MOVES[move](other, name))
    got += db.execute("FETCH ALL FROM c").fetchall()
    assert sorted(got) == before
    # The next statement sees the move.
    assert db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall() == other.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall() != before
    db.execute("ROLLBACK")


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["statement", "cursor", "transaction"])
def test_a_row_that_is_copied_and_then_deleted(own_stack, db, other, name, reader):
    """In two transactions, of which one changes the lake alone: there is one copy at least at all times, and a reader sees one."""
    db.execute(f"CREATE FUNCTION {name}_waits() RETURNS boolean LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(77); RETURN true; END'")
    whole = f"SELECT id, ts FROM {name}"
    before = sorted(db.execute(whole).fetchall())
    hot, cold = f"ts >= '{bound(db, 0)} 00:00+00'", f"ts < '{bound(db, -1)} 00:00+00'"
    with own_stack.connect() as gate:
        gate.execute("SELECT pg_advisory_lock(77)")
        if reader == "statement":
            reading = Running(db, f"{whole} WHERE {name}_waits()")
            waits_for(gate, reading.pid, "Lock")
        elif reader == "cursor":
            db.execute(f"BEGIN; DECLARE c CURSOR FOR {whole}")
            got = db.execute("FETCH 1 FROM c").fetchall()
        else:
            db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for row, (to, gone) in enumerate([(-2, hot), (0, cold)], 1):
            other.execute(f"INSERT INTO {name} (id, ts) SELECT id, '{bound(gate, to)} 13:00+00' FROM {name} WHERE {gone} AND id % 100 = {row}")
            other.execute(f"DELETE FROM {name} WHERE {gone} AND id % 100 = {row} AND ts::time <> '13:00'")
        gate.execute("SELECT pg_advisory_unlock(77)")
    if reader == "statement":
        got = reading.works().fetchall()
    else:
        got = got + db.execute("FETCH ALL FROM c").fetchall() if reader == "cursor" else db.execute(whole).fetchall()
        db.execute("COMMIT")
    assert sorted(got) == before != sorted(db.execute(whole).fetchall())


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("own", ["UPDATE {b} SET v = 'x' WHERE id = -1", "SELECT FROM {b} WHERE id = 1 FOR UPDATE"])
def test_a_cursor_is_not_moved_on_by_its_transaction(db, other, own):
    """It comes to the second table after its transaction has taken the write lock of that."""
    schema = f"j{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    for table in "ab":
        create(db, schema, table, "id bigint,v text")
        db.execute(f"INSERT INTO {schema}.{table} SELECT i, '{table}' FROM generate_series(1, 5) AS i")
    db.execute(f"BEGIN; DECLARE c CURSOR FOR SELECT v, id FROM {schema}.a UNION ALL SELECT v, id FROM {schema}.b")
    got = db.execute("FETCH 1 FROM c").fetchall()
    with other.transaction():
        other.execute(f"DELETE FROM {schema}.a WHERE id = 5; INSERT INTO {schema}.b VALUES (6, 'a')")
    db.execute(own.format(b=f"{schema}.b"))
    got += db.execute("FETCH ALL FROM c").fetchall()
    assert sorted(got) == [(table, number) for table in "ab" for number in range(1, 6)]
    db.execute("COMMIT")
    for table in "ab":
        db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, table])


def test_who_waited_compares_what_is_there_then(own_stack, db, other):
    """Rows of the table and of others, as if the statement had begun after the wait."""
    schema = f"j{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.heap (id bigint)")
    create(db, schema, "cold", "id bigint,v text")
    db.execute(f"INSERT INTO {schema}.cold SELECT 1, 'x'; INSERT INTO {schema}.heap VALUES (2)")
    with other.transaction():
        other.execute(f"DELETE FROM {schema}.heap; INSERT INTO {schema}.cold SELECT 2, 'moved'; UPDATE {schema}.cold SET v = 'y' WHERE id = 1")
        waiting = Running(db, f"DELETE FROM {schema}.cold AS c WHERE id IN (SELECT id FROM {schema}.heap) OR EXISTS (SELECT FROM {schema}.cold AS o WHERE o.id = c.id AND o.v < c.v)")
        with own_stack.connect() as watcher:
            waits_for(watcher, waiting.pid, "Lock")
    assert waiting.works().rowcount == 0
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 'cold', true)", [schema])


SAME_ROW = "DELETE FROM {t} AS a USING {t} AS b WHERE a.id = b.id AND "


@pytest.mark.slow
@pytest.mark.parametrize(
    "change, statement, deleted",
    [
        ("SET d = -1 WHERE id = {cold}", SAME_ROW + "a.d < b.d AND a.id = (SELECT min(id) FROM {t} WHERE ts < '{until}')", 0),
        ("SET d = -1 WHERE id = {cold}", "DELETE FROM {t} WHERE d < {t}_d(id) OR id = {cold} + 1", 1),
        ("SET d = -1, ts = '{old}' WHERE id = {hot}", SAME_ROW + "(a.d < b.d AND a.id = {hot} OR a.id = {hot} + 1)", 1),
    ],
    ids=["value of a sub-select", "stable function", "became cold meanwhile"],
)
def test_rows_of_now_are_not_compared_with_old_ones(own_stack, db, other, name, change, statement, deleted):
    """Who waited goes on as if it had begun afterwards, or begins anew where it cannot."""
    db.execute(f"UPDATE {name} SET d = 0; CREATE FUNCTION {name}_d(bigint) RETURNS float8 STABLE LANGUAGE sql AS 'SELECT d FROM {name} WHERE id = $1'")
    until, old = bound(db, -1), f"{bound(db, -2)} 12:00+00"
    cold, hot = (db.execute(f"SELECT min(id) FROM {name} WHERE ts {side}").fetchone()[0] for side in (f"< '{until}'", f">= '{bound(db, 0)}'"))
    values = {"t": name, "cold": cold, "hot": hot, "until": until, "old": old}
    with other.transaction():
        other.execute(f"UPDATE {name} SET v = 'x' WHERE id = {hot + 1}; UPDATE {name} {change.format(**values)}")
        waiting = Running(db, statement.format(**values))
        with own_stack.connect() as watcher:
            waits_for(watcher, waiting.pid, "Lock")
    waiting.join()
    assert waiting.error is None or waiting.error.sqlstate == "40001"
    left = 30 if waiting.error else 30 - deleted
    assert db.execute(f"SELECT count(*), count(*) FILTER (WHERE d < 0) FROM {name}").fetchone() == (left, 1)


@pytest.mark.slow
def test_a_row_that_became_cold_while_another_was_waited_for(own_stack, db, other, name):
    """As on a partitioned heap table, the statement cannot follow a row to another partition."""
    first = db.execute(f"SELECT min(id) FROM {name} WHERE ts >= '{bound(db, 0)}'").fetchone()[0]
    with other.transaction():
        other.execute(f"UPDATE {name} SET v = 'x' WHERE id = {first + 1}; UPDATE {name} SET ts = '{bound(db, -2)} 12:00+00' WHERE id = {first}")
        waiting = Running(db, f"UPDATE {name} SET n = 7 WHERE id IN ({first}, {first + 1})")
        with own_stack.connect() as watcher:
            waits_for(watcher, waiting.pid, "Lock")
    waiting.fails("40001")
    assert db.execute(f"UPDATE {name} SET n = 7 WHERE id IN ({first}, {first + 1})").rowcount == 2


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["UPDATE {t} SET v = 'x' WHERE id = {id}", "DELETE FROM {t} WHERE id = {id}", "SELECT FROM {t} WHERE id = {id} FOR UPDATE"], ids=["update", "delete", "lock"])
def test_a_row_whose_commit_is_under_way_is_waited_for(own_stack, db, other, name, statement):
    """It has left the lake, and is not seen in the heap yet."""
    row = db.execute(f"SELECT min(id) FROM {name} WHERE ts < '{bound(db, -1)}'").fetchone()[0]
    other.execute("SET synchronous_commit = on")
    moving = Running(other, f"UPDATE {name} SET ts = '{bound(db, 0)} 12:00+00' WHERE id = {row}")
    with own_stack.connect() as watcher:
        waits_for(watcher, moving.pid, "SyncRep")
        waiting = Running(db, statement.format(t=name, id=row))
        waits_for(watcher, waiting.pid, "Lock")
        watcher.execute("SELECT pg_cancel_backend(%s)", [moving.pid])
    assert waiting.works().rowcount == 1


@pytest.mark.slow
@pytest.mark.parametrize("old", ["'{old}'", "now() - interval '90 days'", "$1"], ids=["constant", "stable", "parameter"])
def test_a_move_to_the_cold_tier_is_not_in_the_way_of_a_cold_writer(own_stack, db, other, name, old):
    """It takes the lock of the cold table first, as everybody does, and that of its hot row afterwards."""
    old_time = f"{bound(db, -2)} 12:00+00"
    hot, cold = (db.execute(f"SELECT {which}(id) FROM {name} WHERE ts {side}").fetchone()[0] for which, side in (("min", f">= '{bound(db, 0)}'"), ("max", f"< '{bound(db, -1)}'")))
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute(f"PREPARE move (timestamptz) AS UPDATE {name} SET ts = {old.format(old=old_time)} WHERE id = {hot}")
    with other.transaction():
        other.execute(f"UPDATE {name} SET v = 'x' WHERE id = {cold}")
        moving = Running(db, f"EXECUTE move ('{old_time}')")
        with own_stack.connect() as watcher:
            waits_for(watcher, moving.pid, "Lock")
        assert other.execute(f"UPDATE {name} SET v = 'x' WHERE id = {hot}").rowcount == 1
    assert moving.works().rowcount == 1
    assert db.execute(f"SELECT ts < '{bound(other, -1)}', v FROM {name} WHERE id = {hot}").fetchone() == (True, "x")
    db.execute("DISCARD ALL")


@pytest.mark.slow
def test_a_lock_outlives_its_savepoint(own_stack, db, other, name):
    """What the engine has read for it stays true, so that later statements miss nothing."""
    cold = f"ts < '{bound(db, -1)} 00:00+00'"
    change = f"UPDATE {name} SET v = v || '!' WHERE {cold}"
    with db.transaction():
        with db.transaction(force_rollback=True):
            db.execute(f"SELECT FROM {name} WHERE {cold} FOR UPDATE")
        waiting = Running(other, change)
        with own_stack.connect() as watcher:
            waits_for(watcher, waiting.pid, "Lock")
        assert db.execute(change).rowcount == 10
    assert waiting.works().rowcount == 10
    assert db.execute(f"SELECT count(*) FROM {name} WHERE v LIKE '%!!'").fetchone() == (10,)


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES)
def test_between_the_two_commits(own_stack, db, other, name, move):
    """The commit waits for a standby: others go on with the state before, also those who begin now."""
    whole = f"SELECT id, ts FROM {name} ORDER BY id"
    before = db.execute(whole).fetchall()
    total = f"SELECT count(*), sum(id), count(DISTINCT id), max(ts) FROM {name}"
    expected = db.execute(total).fetchone()
    statement = MOVES[move](other, name)
    other.execute("SET synchronous_commit = on")
    head = "SELECT coldfront._lake_head(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = %s"
    old = db.execute(head, [name.split(".")[0]]).fetchone()
    moving = Running(other, statement)
    waits_for(db, moving.pid, "SyncRep")
    assert db.execute(head, [name.split(".")[0]]).fetchone() == old
    assert db.execute(whole).fetchall() == before
    assert db.execute(total).fetchone() == expected
    db.execute("PREPARE q AS " + total)
    for _ in range(7):
        assert db.execute("EXECUTE q").fetchone() == expected
    assert db.execute(f"SELECT id, ts FROM {name} ORDER BY ts, id LIMIT 4").fetchall() == sorted(before, key=lambda row: (row[1], row[0]))[:4]
    db.execute("SELECT pg_cancel_backend(%s)", [moving.pid])  # it stops waiting; the commit stands
    moving.join()
    assert moving.error is None
    assert db.execute(whole).fetchall() != before
    assert db.execute(total).fetchone()[:3] == expected[:3]


def test_a_table_without_any_snapshot(db, other):
    """Its first rows came after the reader's snapshot: for the reader there are none, in aggregates neither."""
    schema = f"j{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.log (id bigint)")
    create(db, schema, "cold", "id bigint,v text")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    with other.transaction():
        other.execute(f"INSERT INTO {schema}.log VALUES (1)")
        other.execute(f"INSERT INTO {schema}.cold VALUES (1, 'x')")
    for _ in range(2):
        assert db.execute(f"SELECT * FROM {schema}.cold").fetchall() == []
        assert db.execute(f"SELECT count(*), max(id) FROM {schema}.cold WHERE id > 0").fetchone() == (0, None)
        assert db.execute(f"SELECT * FROM {schema}.log").fetchall() == []
    db.execute("COMMIT")
    assert db.execute(f"SELECT l.id, c.v FROM {schema}.log l JOIN {schema}.cold c USING (id)").fetchall() == [(1, "x")]
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 'cold', true)", [schema])


@pytest.mark.slow
def test_columns_that_changed_with_it(db, other, name):
    """An old state is shown with the columns of today, as a heap shows its rows."""
    whole = f"SELECT id, ts, w FROM {name} ORDER BY id"
    before = db.execute(f"SELECT id, ts, NULL FROM {name} ORDER BY id").fetchall()
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute(to_cold(other, name))
    other.execute(f"ALTER TABLE {name} ADD COLUMN w text")
    assert db.execute(whole).fetchall() == before
    db.execute("ROLLBACK")
    # The first change of rows after one of columns: the snapshot before was written with the old columns.
    before = db.execute(whole).fetchall()
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute(to_hot(other, name))
    assert db.execute(whole).fetchall() == before
    assert db.execute(f"SELECT count(*), count(w), max(id) FROM {name} WHERE v IS NOT NULL").fetchone() == (30, 0, max(row[0] for row in before))
    db.execute("ROLLBACK")
    # Both in one transaction, and every kind of change.
    before = db.execute(f"SELECT id, ts, d::text, n, NULL FROM {name} ORDER BY id").fetchall()
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    with other.transaction():
        other.execute(f"ALTER TABLE {name} DROP COLUMN w, DROP COLUMN v, ALTER COLUMN n TYPE numeric(20,3)")
        other.execute(f"ALTER TABLE {name} RENAME COLUMN id TO number")
        other.execute(f"ALTER TABLE {name} ADD COLUMN v text")
        other.execute(to_cold(other, name).replace(" id ", " number "))
        other.execute(f"UPDATE {name} SET v = 'new', n = 12345678901234.5")
    assert db.execute(f"SELECT number, ts, d::text, n, v FROM {name} ORDER BY number").fetchall() == before
    db.execute("ROLLBACK")
    other.execute(f"ALTER TABLE {name} RENAME COLUMN number TO id")
    assert db.execute(f"SELECT count(*), count(v), sum(n) FROM {name} WHERE v = 'new'").fetchone() == (30, 30, Decimal("370370367037035.000"))


@pytest.mark.slow
def test_a_statement_under_way_at_the_first_move_after_a_new_column(db, other, name):
    """At READ COMMITTED too nobody is told to try again because of it."""
    db.execute(f"ALTER TABLE {name} ADD COLUMN w text")
    before = db.execute(f"SELECT id, ts, w FROM {name} ORDER BY id").fetchall()
    with db.transaction():
        db.execute(f"DECLARE c CURSOR FOR SELECT id, ts, w FROM {name} ORDER BY id")
        other.execute(to_cold(other, name))
        assert db.execute("FETCH ALL FROM c").fetchall() == before


@pytest.mark.slow
def test_a_cutoff_that_moved_with_it(own_stack, db, other, name, tmp_path):
    """The old state does not fit the new cutoff: the transaction is told to begin anew."""
    db.execute(f"ALTER TABLE {name} ADD COLUMN w text")
    # A cutover alone does no harm to a snapshot from the time of the pass: the lake has what the heap lost.
    before = other.execute(f"SELECT id, ts, w FROM {name} ORDER BY id").fetchall()
    archiver = Archiver(own_stack, tmp_path)
    archiver.call("set", "--table", name, "--hot-period", "1 second")
    cutoff = "SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = %s"
    old = other.execute(cutoff, [name.split(".")[0]]).fetchone()
    with about_to_cut_over(other, archiver, name) as (holder, going):
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        holder.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 0, said
    assert other.execute(cutoff, [name.split(".")[0]]).fetchone() != old
    assert db.execute(f"SELECT id, ts, w FROM {name} ORDER BY id").fetchall() == before
    db.execute("ROLLBACK")


LATE = {
    "execute": "EXECUTE q",
    "explain": "EXPLAIN (ANALYZE, COSTS off, TIMING off, SUMMARY off, BUFFERS off) EXECUTE q",
    "explain create": "EXPLAIN (ANALYZE, COSTS off, TIMING off, SUMMARY off, BUFFERS off) CREATE TEMPORARY TABLE kept AS EXECUTE q",
    "create": "CREATE TEMPORARY TABLE kept AS EXECUTE q",
    "copy": "COPY (SELECT count(*), sum(id) FROM {name}) TO STDOUT",
    "copy, nested": "COPY (WITH w AS (SELECT * FROM (SELECT id FROM {name}) AS s) SELECT count(*), sum((SELECT w.id)) FROM w) TO STDOUT",
    "copy of a view": "COPY (SELECT * FROM {name}_total) TO STDOUT",
    "copy of the relation": "COPY {name} (id) TO STDOUT",
}


@pytest.mark.slow
@pytest.mark.parametrize("form", LATE)
def test_statements_that_lock_late_see_the_cutoff_they_waited_for(db, other, name, form):
    """PostgreSQL takes the snapshot of these before they wait; rows that came back to the heap are younger than that."""
    schema, table = name.split(".")
    expected = db.execute(f"SELECT count(*), sum(id) FROM {name}").fetchone()
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute(f"PREPARE q AS SELECT count(*), sum(id) FROM {name}")
    db.execute(f"CREATE VIEW {name}_total AS SELECT count(*), sum(id) FROM {name}")
    assert db.execute("EXECUTE q").fetchone() == expected
    cold = db.execute(f"SELECT count(*) FROM {name} WHERE ts < '{bound(db, -1)} 00:00+00'").fetchone()[0]
    assert cold == 10
    with other.transaction():
        assert other.execute("SELECT row_count FROM coldfront._restore(%s, %s, %s::timestamptz)", [schema, table, bound(other, -2)]).fetchone() == (cold,)
        late = Running(db, LATE[form].format(name=name), _copied if form.startswith("copy") else None)
        waits_for_lock = "SELECT EXISTS (SELECT FROM pg_locks WHERE pid = %s AND NOT granted)"
        wait_until("the statement to wait", lambda: other.execute(waits_for_lock, [late.pid]).fetchone()[0])
    got = late.works()
    if form == "execute":
        assert got.fetchone() == expected
    elif form.startswith("explain"):
        assert "actual rows=" in got.fetchone()[0]
    elif form == "create":
        assert db.execute("SELECT * FROM kept").fetchone() == expected
    elif form == "copy of the relation":
        assert (len(got), sum(map(int, got))) == expected
    else:
        assert got == ["\t".join(map(str, expected))]
    # The stack of snapshots is as it was.
    assert db.execute("EXECUTE q").fetchone() == expected
    db.execute("DO $$ BEGIN EXECUTE 'EXECUTE q'; EXECUTE 'EXECUTE q'; END $$")
    db.execute(f"DROP VIEW {name}_total")
    db.execute("DISCARD ALL")


@pytest.mark.slow
def test_a_snapshot_from_before_a_restore(db, other, name):
    """What came back to the heap is too young for it, and a plan for hot rows would not look into the lake: begin anew."""
    schema, table = name.split(".")
    since, until = f"ts >= '{bound(db, -2)} 00:00+00'", f"ts < '{bound(db, -1)} 00:00+00'"
    db.prepare_threshold = None
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute(f"PREPARE count_since (timestamptz) AS SELECT count(*) FROM {name} WHERE ts >= $1")
    db.execute(f"PREPARE change_since (timestamptz) AS UPDATE {name} SET v = 'x' WHERE ts >= $1")
    statements = [
        f"SELECT count(*) FROM {name} WHERE {since}",
        f"SELECT id FROM {name} WHERE {since} AND {until} FOR UPDATE",
        f"SELECT (SELECT count(*) FROM {name} WHERE {since})",
        f"WITH w AS (SELECT * FROM {name} WHERE {since}) SELECT count(*) FROM w, w AS x",
        f"UPDATE {name} SET v = 'x' WHERE {since} AND {until}",
        f"DELETE FROM {name} WHERE {since}",
        f"WITH d AS (DELETE FROM {name} WHERE {since} RETURNING id) SELECT count(*) FROM d",
        f"EXECUTE count_since ('{bound(db, -2)}')",
        f"EXECUTE change_since ('{bound(db, -2)}')",
    ]
    before = db.execute(f"SELECT count(*), count(v) FROM {name}").fetchone()
    for level in ("REPEATABLE READ", "SERIALIZABLE"):
        db.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT 1")
        if level == "REPEATABLE READ":
            other.execute("SELECT coldfront._restore(%s, %s, %s::timestamptz)", [schema, table, bound(other, -2)])
            for statement in statements:
                db.execute("SAVEPOINT s")
                with pytest.raises(psycopg.errors.SerializationFailure, match="concurrent update"):
                    db.execute(statement)
                db.execute("ROLLBACK TO s")
            # What reads nothing works, and a newer snapshot has them all.
            db.execute(f"INSERT INTO {name} (id, ts) VALUES (1000, '{bound(db, -2)} 10:00+00')")
            db.execute("COMMIT")
            continue
        assert db.execute(f"EXECUTE count_since ('{bound(db, -2)}')").fetchone() == (before[0] + 1,)
        assert db.execute(f"UPDATE {name} SET v = 'x' WHERE {since} AND {until}").rowcount == 11
        db.execute("ROLLBACK")
    assert db.execute(f"SELECT count(*), count(v) FROM {name}").fetchone() == (before[0] + 1, before[1])


def _copied(connection: psycopg.Connection, sql: str) -> list[str]:
    with connection.cursor().copy(sql) as copy:
        return b"".join(map(bytes, copy)).decode().splitlines()


@pytest.mark.slow
def test_every_row_once_while_rows_move(own_stack, db, name):
    """Two writers move rows to and fro; readers of each kind count."""
    seed = random.SystemRandom().randint(0, 2**31)
    print("seed", seed)
    expected = db.execute(f"SELECT count(*), sum(id), count(DISTINCT id) FROM {name}").fetchone()
    stop, errors, moved = threading.Event(), [], []

    def work(run):
        try:
            with own_stack.connect() as connection:
                connection.execute("SET TimeZone = 'UTC'")
                while not stop.is_set():
                    run(connection)
        except Exception as error:  # whatever it is, the test fails by it
            errors.append(error)
            stop.set()

    def writer(dice):
        def run(connection):
            moved.append(connection.execute(dice.choice([to_cold, to_hot])(connection, name, dice.randint(1, 4))).rowcount)

        return run

    def reader(connection):
        got = connection.execute(f"SELECT count(*), sum(id), count(DISTINCT id) FROM {name}").fetchone()
        assert got == expected, got
        ids = [row[0] for row in connection.execute(f"SELECT id FROM {name}").fetchall()]
        assert (len(ids), sum(ids), len(set(ids))) == expected, sorted(ids)

    def patient_reader(connection):
        with connection.transaction():
            connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            seen = len(moved)
            wait_until("a row to move", lambda: stop.is_set() or len(moved) > seen, 30)
            reader(connection)

    runs = [writer(random.Random(seed)), writer(random.Random(seed + 1)), reader, patient_reader]
    threads = [threading.Thread(target=work, args=[run], daemon=True) for run in runs]
    for thread in threads:
        thread.start()
    try:
        wait_until("rows to move", lambda: stop.is_set() or len(moved) >= 60, 120)
    finally:
        stop.set()
        for thread in threads:
            thread.join(60)
    assert not errors, errors
    assert sum(moved) > 0


# --- what a transaction changes itself


@pytest.mark.slow
@pytest.mark.parametrize("lock", ["", " FOR UPDATE"], ids=["read", "locked"])
def test_a_loop_that_moves_what_it_reads(db, name, lock):
    """Rows that the loop moves to the cold tier do not come again when it gets there; nor in a second loop."""
    before = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    loop = f"FOR r IN SELECT id, ts FROM {name}{lock} LOOP UPDATE {name} SET ts = r.ts - interval '40 days' WHERE id = r.id AND r.ts >= '{bound(db, 0)} 00:00+00'; n := n + 1; END LOOP;"
    db.execute(f"DO $$ DECLARE r record; n int := 0; BEGIN {loop} IF n <> 30 THEN RAISE 'read % rows', n; END IF; END $$")
    moved = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    assert [row[0] for row in moved] == [row[0] for row in before]
    assert sum(a != b for a, b in zip(before, moved)) == 10
    twice = loop.replace("40 days", "1 second").replace(f"AND r.ts >= '{bound(db, 0)} 00:00+00'", "")
    db.execute(f"DO $$ DECLARE r record; n int := 0; BEGIN {twice} {twice} IF n <> 60 THEN RAISE 'read % rows', n; END IF; END $$")
    again = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    assert [(b[1] - a[1]).total_seconds() for a, b in zip(moved, again)] == [-2] * 30


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("ids", ["id > 0", "id IN ({first}, {first} + 10000)"], ids=["both tiers", "hot row"])
def test_a_statement_does_not_change_what_its_functions_add(db, name, ids):
    db.execute(f"""CREATE FUNCTION {name}_keep(bigint) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO {name} (id, ts, v) SELECT id + 10000, ts - interval '90 days', 'kept' FROM {name} WHERE id = $1; RETURN true; END $$""")
    ids = ids.format(first=db.execute(f"SELECT min(id) FROM {name} WHERE ts >= '{bound(db, 0)}'").fetchone()[0])
    changed = db.execute(f"SELECT count(*) FROM {name} WHERE {ids}").fetchone()[0]
    assert db.execute(f"DELETE FROM {name} WHERE ({ids}) AND {name}_keep(id)").rowcount == changed > 0
    assert db.execute(f"SELECT count(*), count(*) FILTER (WHERE v = 'kept') FROM {name}").fetchone() == (30, changed)


@pytest.mark.slow
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("move", MOVES)
def test_a_cursor_does_not_see_later_changes_of_its_transaction(db, name, move, level):
    before = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    db.execute(f"BEGIN ISOLATION LEVEL {level}; DECLARE c CURSOR FOR SELECT id, ts FROM {name}; DECLARE n CURSOR FOR SELECT count(*) FROM {name}")
    db.execute(MOVES[move](db, name))
    assert sorted(db.execute("FETCH ALL FROM c").fetchall()) == before
    assert db.execute("FETCH n").fetchone() == (30,)
    # One that begins now sees the first change and not the second.
    changed = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    db.execute(f"DECLARE d CURSOR FOR SELECT id, ts FROM {name}")
    db.execute(f"DELETE FROM {name}")
    assert sorted(db.execute("FETCH ALL FROM d").fetchall()) == changed != before
    assert db.execute(f"SELECT count(*) FROM {name}").fetchone() == (0,)
    db.execute("ROLLBACK")


@pytest.mark.slow
@pytest.mark.parametrize("move", MOVES)
def test_an_insert_before_the_first_read(db, other, name, move):
    """At REPEATABLE READ rows are not mixed from two states: the old one is read, or the transaction begins anew."""
    before = db.execute(f"SELECT id FROM {name} ORDER BY id").fetchall()
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute(MOVES[move](other, name))
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (10000, '{bound(db, -2)} 00:00+00')")
    with pytest.raises(psycopg.errors.SerializationFailure):
        db.execute(f"SELECT count(*) FROM {name}")
    db.execute("ROLLBACK")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute(MOVES[move](other, name, 1))
    try:
        db.execute(f"INSERT INTO {name} (id, ts) SELECT id + 10000, ts FROM {name}")
        db.execute("COMMIT")
        before += [(row[0] + 10000,) for row in before]
    except psycopg.errors.SerializationFailure:
        db.execute("ROLLBACK")
    assert db.execute(f"SELECT id FROM {name} ORDER BY id").fetchall() == before


@pytest.mark.slow
def test_nothing_is_left_of_a_transaction_with_a_caught_error(db, other, name):
    """The next one begins as if there had been none."""
    cold = f"ts < '{bound(db, -1)} 00:00+00'"
    for _ in range(2):
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert db.execute(f"SELECT count(*) FROM {name} WHERE {cold}").fetchone() == (10,)
        db.execute(f"UPDATE {name} SET v = v || '.' WHERE {cold}")
        db.execute("DO $$ BEGIN PERFORM 1 / 0; EXCEPTION WHEN division_by_zero THEN NULL; END $$")
        db.execute("COMMIT")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    before = db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall()
    db.execute("DO $$ BEGIN PERFORM 1 / 0; EXCEPTION WHEN division_by_zero THEN NULL; END $$; COMMIT")
    other.execute(to_hot(other, name))
    assert db.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall() == other.execute(f"SELECT id, ts FROM {name} ORDER BY id").fetchall() != before


@pytest.mark.slow
def test_a_cutover_after_changes_that_a_snapshot_misses(own_stack, db, other, name, tmp_path):
    """The lake has the range as it was at the cutover, which is not what the snapshot sees of the heap."""
    archiver = Archiver(own_stack, tmp_path)
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    moved = f"UPDATE {name} SET ts = '{bound(other, 0)} 13:00+00' WHERE id = (SELECT min(id) FROM {name} WHERE ts >= '{bound(other, -1)} 00:00+00' AND ts < '{bound(other, 0)} 00:00+00')"
    assert other.execute(moved).rowcount == 1
    archiver.call("set", "--table", name, "--hot-period", "1 second")
    archiver.run(name)
    with pytest.raises(psycopg.errors.SerializationFailure, match="could not serialize"):
        db.execute(f"SELECT count(*) FROM {name}")
    db.execute("ROLLBACK")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    archiver.call("restore", "--table", name, "--from", bound(other, -1))
    with pytest.raises(psycopg.errors.SerializationFailure, match="could not serialize"):
        db.execute(f"SELECT count(*) FROM {name}")
    db.execute("ROLLBACK")
    assert db.execute(f"SELECT count(*), count(DISTINCT id) FROM {name}").fetchone() == (30, 30)
