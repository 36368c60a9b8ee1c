"""Rolling back to a savepoint undoes later writes and keeps earlier ones, as it does for a heap table."""

from __future__ import annotations

import psycopg
import pytest
from probe import create

pytestmark = pytest.mark.coldfront


@pytest.fixture
def t(db):
    """Three rows in two files."""
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    create(db, schema, "t", "id bigint, v text")
    db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    db.execute("INSERT INTO t VALUES (3, 'c')")
    db.execute("CREATE TABLE audit (what text)")
    return "t"


def rows(db: psycopg.Connection) -> list[tuple]:
    return db.execute("SELECT id, v FROM t ORDER BY id, v").fetchall()


def test_a_handled_error_leaves_the_outer_transaction(db, t):
    """What psycopg's nested blocks and Django's nested atomic() do."""
    with db.transaction():
        db.execute("INSERT INTO audit VALUES ('accepted')")
        with pytest.raises(ValueError), db.transaction():
            db.execute("INSERT INTO t VALUES (4, 'undone')")
            raise ValueError
        db.execute("INSERT INTO t VALUES (5, 'kept')")
    assert db.execute("SELECT what FROM audit").fetchall() == [("accepted",)]
    assert rows(db) == [(1, "a"), (2, "b"), (3, "c"), (5, "kept")]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_changes_of_own_rows_are_kept(db, t, isolation):
    with db.transaction():
        db.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        db.execute("INSERT INTO t VALUES (4, 'new'), (5, 'new'), (6, 'new')")
        db.execute("UPDATE t SET v = 'once' WHERE id = 5")
        db.execute("UPDATE t SET v = v || ' more' WHERE id = 5")
        db.execute("DELETE FROM t WHERE id IN (1, 4)")
        for marks in ("", "!"):
            with db.transaction(force_rollback=True):
                db.execute("DELETE FROM t")
                assert rows(db) == []
            assert rows(db) == [(2, "b"), (3, "c"), (5, "once more"), (6, f"new{marks}")]
            db.execute("UPDATE t SET v = v || '!' WHERE id = 6")
    assert rows(db) == [(2, "b"), (3, "c"), (5, "once more"), (6, "new!!")]


def test_a_loop_over_cold_rows_goes_on_after_each_error(db, t):
    """The loop's cursor, and in the second round what the transaction had written, stay as they were."""
    block = """DO $$ DECLARE r record; BEGIN
        FOR r IN SELECT id FROM t ORDER BY id LOOP
            BEGIN
                INSERT INTO t VALUES (r.id + 10, 'loop');
                IF r.id % 2 = 0 THEN RAISE EXCEPTION 'even'; END IF;
            EXCEPTION WHEN raise_exception THEN INSERT INTO audit VALUES (r.id::text);
            END;
        END LOOP; END $$"""
    with db.transaction():
        db.execute(block)
        db.execute(block)
    assert [row[0] for row in rows(db)] == [1, 2, 3, 11, 11, 13, 13, 21, 23]
    assert db.execute("SELECT what FROM audit ORDER BY what").fetchall() == [("2",), ("2",)]


def test_errors_after_many_statements(db, t):
    db.execute("""DO $$ BEGIN FOR i IN 1 .. 30 LOOP BEGIN
        INSERT INTO t VALUES (100 + i, 'many'); IF i % 8 = 0 THEN RAISE EXCEPTION 'eighth'; END IF;
        EXCEPTION WHEN raise_exception THEN NULL; END; END LOOP; END $$""")
    assert [row[0] for row in rows(db)[3:]] == [100 + i for i in range(1, 31) if i % 8]


@pytest.mark.slow
def test_an_error_of_the_engine_is_caught(db, t):
    with db.transaction():
        db.execute("INSERT INTO t VALUES (4, 'before')")
        with pytest.raises(psycopg.Error), db.transaction():
            db.execute("SELECT duckdb.raw_query('SELECT error(''no'')')")
        db.execute("INSERT INTO t VALUES (5, 'after')")
    assert [row[0] for row in rows(db)] == [1, 2, 3, 4, 5]


def test_updates_across_files_survive_a_later_rollback(db, t):
    db.execute("BEGIN; INSERT INTO audit VALUES ('kept'); UPDATE t SET v = 'x'; UPDATE t SET v = 'y' WHERE id = 2")
    db.execute("SAVEPOINT s; INSERT INTO t VALUES (4, 'undone'); ROLLBACK TO s; COMMIT")
    assert rows(db) == [(1, "x"), (2, "y"), (3, "x")] and db.execute("SELECT * FROM audit").fetchall() == [("kept",)]


def test_tables_that_a_savepoint_takes_back(db, t):
    """Also where the one before it has rows of this transaction."""
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    with db.transaction():
        db.execute("INSERT INTO t VALUES (4, 'kept')")
        with db.transaction(force_rollback=True):
            create(db, schema, "u", "id bigint")
    assert db.execute("SELECT to_regclass('u')").fetchone() == (None,)
    assert len(rows(db)) == 4
