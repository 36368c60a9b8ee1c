"""ALTER TYPE … RENAME VALUE of an enum whose labels are in the lake."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from ddl_forms import FORMS, SETTINGS, assert_same, create, session, value
from probe import Running, fails, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"enum-labels-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with session(bare) as connection:
        yield connection


TYPES = r"""CREATE TYPE mood AS ENUM ('sad', 'ok', 'so "ok", \ NULL'); CREATE DOMAIN kept AS mood;
    CREATE TYPE pair AS (m mood[], note text)"""
MOOD = "(enum_range(NULL::mood))[id % 4]"
RENAME = "ALTER TYPE mood RENAME VALUE '{}' TO '{}'".format


def test_a_notice_comes_before_the_rewrite(bare, db):
    db.execute(f"{TYPES}; CREATE TABLE t USING iceberg AS SELECT id, {MOOD} AS m FROM generate_series(1, 8) AS id")
    db.execute("CREATE TABLE heap AS TABLE t; SELECT coldfront.drain('t')")
    before, notices = bare.files(), []
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    # A rewrite that fails at its first step has been announced already.
    with db.transaction(force_rollback=True):
        db.execute("DECLARE c CURSOR FOR TABLE t; FETCH c")
        fails(db, RENAME("ok", "fine"), "55006")
    name = value(db, "SELECT current_schema")
    expected = f'coldfront: {name}.t stays locked while its cold rows with the label "ok" are rewritten'
    assert (notices, bare.files()) == ([expected], before)
    fails(db, RENAME("ok", "sad"), "42710")
    db.execute(RENAME("ok", "fine"))
    assert notices == [expected] * 2 and bare.files() > before


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_cold_rows_follow_a_label(bare, db, tmp_path, form):
    name = value(db, "SELECT current_schema")
    db.execute(f"{TYPES}; ALTER TYPE mood OWNER TO {name}")
    values = f"{MOOD}, (enum_range(NULL::mood))[id - 1], ARRAY[{MOOD}], ARRAY[ROW(ARRAY[{MOOD}], 'ok')::pair]"
    create(db, Archiver(bare, tmp_path), form, "m mood, k kept, a mood[], p pair[]", values)
    for table in ("t", "twin"):
        db.execute(f"UPDATE {table} SET k = 'sad' WHERE id = 1; ALTER TABLE {table} ADD CHECK (id < 0) NOT VALID")
    db.execute("""CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';
        CREATE TRIGGER refuse BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION refuse();
        PREPARE t AS SELECT id FROM t WHERE m = 'ok' ORDER BY id; EXECUTE t""")
    with db.transaction(force_rollback=True):
        db.execute(RENAME("ok", "fine"))
        assert_same(db)
    assert_same(db)
    # The type's owner has no privilege on the table.
    swap = [RENAME("ok", ""), RENAME("sad", "ok"), RENAME("", "sad"), RENAME(r'so "ok", \ NULL', "NULL")]
    db.execute(f"SET LOCAL ROLE {name}; {'; '.join(swap)}")
    assert_same(db)
    assert_same(db, "SELECT m, count(*) FROM {} WHERE m <> 'sad' GROUP BY m ORDER BY m")
    assert db.execute("EXECUTE t").fetchall() == db.execute("SELECT id FROM twin WHERE m = 'ok' ORDER BY id").fetchall()


def test_keys_and_partitions_follow_a_label(db):
    db.execute(f"""{TYPES}; CREATE TABLE p (m mood PRIMARY KEY, n int) PARTITION BY LIST (m);
        CREATE TABLE t PARTITION OF p FOR VALUES IN ('sad', 'ok') USING iceberg WITH (partition_by = 'm', sort_by = 'm');
        CREATE TABLE child (m mood REFERENCES p DEFERRABLE INITIALLY DEFERRED) USING iceberg;
        INSERT INTO p VALUES ('sad', 1), ('ok', 2); SELECT coldfront.drain('t')""")
    fails(db, "INSERT INTO p VALUES ('ok', 3)", "23505")
    db.execute(f"BEGIN; INSERT INTO child VALUES ('ok'); {RENAME('ok', 'fine')}; COMMIT")
    fails(db, "INSERT INTO p VALUES ('fine', 3)", "23505")
    assert db.execute("SELECT m, n FROM p JOIN child USING (m) WHERE m = 'fine'").fetchall() == [("fine", 2)]
    db.execute(f"""CREATE TABLE new USING iceberg AS TABLE p; SELECT coldfront.drain('new'); {RENAME("fine", "good")}""")
    assert value(db, "SELECT n FROM new WHERE m = 'good'") == 2


def test_rows_that_policies_hide_follow_a_label(db):
    name = value(db, "SELECT current_schema")
    db.execute(f"""SET ROLE {name}; {TYPES}; CREATE TABLE t USING iceberg AS SELECT 'ok'::mood AS m;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; RESET ROLE; SELECT coldfront.drain('t')""")
    db.execute(f"SET LOCAL ROLE {name}; {RENAME('ok', 'fine')}")
    assert value(db, "TABLE t") == "fine"


def test_a_refused_rename_changes_nothing(db):
    name = value(db, "SELECT current_schema")
    db.execute(f"{TYPES}; CREATE TABLE t USING iceberg AS SELECT 'ok'::mood AS m; SELECT coldfront.drain('t')")
    fails(db, RENAME("missing", "x"), "22023")
    fails(db, RENAME("ok", "sad"), "42710")
    fails(db, f"SET LOCAL ROLE {name}; {RENAME('ok', 'x')}", "42501")
    fails(db, f"DECLARE c CURSOR FOR TABLE t; {RENAME('ok', 'x')}", "55006")
    assert value(db, "TABLE t") == "ok"


def test_no_snapshot_shows_a_former_label(bare, db):
    name = value(db, "SELECT current_schema")
    db.execute(f"{TYPES}; CREATE TABLE t USING iceberg AS SELECT 'ok'::mood AS m; SELECT coldfront.drain('t')")
    current = "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current"
    read, first = "SELECT m FROM coldfront.at_snapshot(NULL::t, {})".format, value(db, current)
    with bare.connect(options=f"-c search_path={name}") as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        db.execute(f"{RENAME('ok', 'fine')}; {RENAME('sad', 'ok')}")
        fails(old, "TABLE t", "40001")
        old.execute("ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        db.execute("CREATE TABLE later USING iceberg AS TABLE t")
        fails(old, RENAME("fine", "x"), "40001")
    second = value(db, current)
    db.execute(RENAME("ok", "unused"))
    db.execute("DELETE FROM t; SELECT coldfront.drain('t')")
    fails(db, read(first), "0A000")
    fails(db, f"SELECT coldfront.rollback_table('t', {first})", "0A000")
    assert value(db, read(second)) == "fine"


@pytest.mark.parametrize("change", [RENAME("ok", "fine"), "ALTER TYPE pair RENAME ATTRIBUTE note TO remark"])
def test_a_change_of_a_type_waits_for_a_table_that_is_being_created(bare, db, change):
    db.execute(TYPES)
    with bare.connect(options=f"-c search_path={value(db, 'SELECT current_schema')}") as other, bare.connect() as watcher:
        with db.transaction():
            db.execute("CREATE TABLE t (p pair) USING iceberg; INSERT INTO t VALUES (('{ok}', 'x')); SELECT coldfront.drain('t')")
            changing = Running(other, change)
            waits_for(watcher, changing.pid, "Lock")
        outcome = getattr(changing.join().error, "sqlstate", None), value(db, "SELECT p::text FROM t")
    assert outcome == ((None, "({fine},x)") if "VALUE" in change else ("0A000", "({ok},x)"))
