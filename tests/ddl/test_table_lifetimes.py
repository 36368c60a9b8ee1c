"""Cold tables that are created and filled, or filled and dropped, in one transaction, as migration tools do it."""

from __future__ import annotations

import lake
import psycopg
import pytest
from probe import create

pytestmark = pytest.mark.coldfront


@pytest.fixture
def made(db):
    """Drops what a test leaves; returns the schema's name."""
    db.execute("SET client_min_messages = warning")
    name = db.execute("SELECT current_schema()").fetchone()[0]
    yield name
    db.rollback()
    for (table,) in db.execute("SELECT table_name FROM coldfront.tiered_views WHERE schema_name = %s", [name]).fetchall():
        db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [name, table])


def drop(db, schema: str, table: str, purge: bool) -> None:
    db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, %s)", [schema, table, purge])


def test_a_table_is_created_and_filled(db, made):
    with db.transaction():
        create(db, made, "t", "id int")
        db.execute("INSERT INTO t VALUES (1), (2)")
        db.execute("UPDATE t SET id = 3 WHERE id = 2")
    assert db.execute("SELECT id FROM t ORDER BY id").fetchall() == [(1,), (3,)]


def test_rows_are_written_beside_a_drop_with_its_files(db, made):
    for table in ("t", "u"):
        create(db, made, table, "id int")
    with db.transaction():
        db.execute("INSERT INTO t VALUES (1)")
        db.execute("INSERT INTO u VALUES (1)")
        drop(db, made, "t", True)
    assert db.execute("SELECT id FROM u").fetchall() == [(1,)]
    with db.transaction():
        drop(db, made, "u", True)
        create(db, made, "v", "id int")
    assert db.execute("SELECT to_regclass('u'), to_regclass('v') IS NOT NULL").fetchone() == (None, True)


MAKE = "CREATE TABLE t (id int, v text) USING iceberg"


@pytest.mark.slow
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_table_is_dropped_and_made_anew(db, made, path):
    """As often as one likes; rolled back, the first one is as it was."""
    db.execute(f"CREATE TABLE t (id int) USING iceberg; SELECT coldfront.set_write_path('{made}', 't', '{path}'); INSERT INTO t VALUES (1)")
    with db.transaction(force_rollback=True):
        db.execute("DROP TABLE t")
        db.execute(MAKE)
        db.execute("INSERT INTO t VALUES (2, 'b')")
    assert db.execute("SELECT * FROM t").fetchall() == [(1,)]
    with db.transaction():
        for row in (2, 3):
            db.execute("DROP TABLE t")
            db.execute(f"{MAKE}; SELECT coldfront.set_write_path('{made}', 't', '{path}')")
            db.execute(f"INSERT INTO t VALUES ({row}, 'b')")
        with db.transaction(force_rollback=True):
            db.execute("DROP TABLE t")
    db.execute("INSERT INTO t VALUES (4, 'c')")
    assert db.execute("SELECT * FROM t ORDER BY id").fetchall() == [(3, "b"), (4, "c")]
    with db.transaction():
        db.execute("DROP TABLE t")
        db.execute(MAKE)
    assert db.execute("SELECT * FROM t").fetchall() == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_table_is_made_and_dropped(db, made, path, env):
    """What else the transaction writes stays."""
    create(db, made, "other", "id int")
    with db.transaction():
        db.execute("INSERT INTO other VALUES (1)")
        db.execute(f"{MAKE}; SELECT coldfront.set_write_path('{made}', 't', '{path}')")
        db.execute("INSERT INTO t VALUES (1, 'a')")
        db.execute("INSERT INTO other VALUES (2)")
        with db.transaction(force_rollback=True):
            db.execute("DROP TABLE t")
        assert db.execute("SELECT * FROM t").fetchall() == [(1, "a")]
        db.execute("DROP TABLE t")
        assert db.execute("SELECT count(*) FROM other").fetchone() == (2,)
    with db.transaction():
        db.execute(MAKE)
        db.execute("DROP TABLE t")
    assert db.execute("SELECT to_regclass('t')").fetchone() == (None,)
    assert db.execute("SELECT id FROM other ORDER BY id").fetchall() == [(1,), (2,)]
    db.execute("SELECT coldfront.purge_dropped_table(schema_name, table_name) FROM coldfront.dropped_tables WHERE schema_name = %s", [made])
    assert [name for _, name in lake.catalog(env).list_tables(made)] == ["other"]


@pytest.mark.slow
@pytest.mark.parametrize("look", [
    "SELECT coldfront.adopt_iceberg_table('{0}', 'typo')",
    "SELECT * FROM coldfront.query('SELECT * FROM ice.{0}.typo')",
    "SELECT * FROM coldfront.query($$SELECT * FROM iceberg_table_properties('ice.{0}.typo')$$)",
    "SELECT coldfront.raw_query('DROP TABLE IF EXISTS ice.{0}.typo')",
    "SELECT coldfront.raw_query('CREATE TABLE ice.{0}.typo (id int)')",
])  # fmt: skip
def test_a_namespace_that_was_missing_can_be_made(stack, db, made, look):
    """Somebody reads meanwhile, and goes on."""
    create(db, made, "t", "id int")
    db.execute("INSERT INTO t SELECT generate_series(1, 3)")
    later = f"{made}_later"
    db.execute(f"CREATE SCHEMA {later}")
    with stack.connect() as reader:
        reader.execute(f"BEGIN; DECLARE c CURSOR FOR SELECT id FROM {made}.t")
        assert len(reader.execute("FETCH 1 FROM c").fetchall()) == 1
        for _ in range(2):
            try:
                db.execute(look.format(later))
            except psycopg.Error as error:
                assert error.sqlstate in ("3F000", "42P01"), error
        create(db, later, "u", "id int")
        db.execute(f"INSERT INTO {later}.u VALUES (1)")
        assert db.execute(f"SELECT id FROM {later}.u").fetchall() == [(1,)]
        assert len(reader.execute("FETCH ALL FROM c").fetchall()) == 2
        assert len(reader.execute(f"SELECT id FROM {made}.t").fetchall()) == 3
        reader.execute("COMMIT")
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 'u', true)", [later])


def test_a_value_of_an_enum_is_renamed_in_the_files(db, made):
    db.execute("CREATE TYPE mood AS ENUM ('sad', 'happy'); CREATE TABLE moods (id int, m mood, many mood[]) USING iceberg")
    db.execute("INSERT INTO moods VALUES (1, 'happy', '{sad,happy}'); SELECT coldfront.drain('moods')")
    db.execute("ALTER TYPE mood RENAME VALUE 'happy' TO 'glad'")
    assert db.execute("SELECT id, many::text FROM moods WHERE m = 'glad'").fetchall() == [(1, "{sad,glad}")]
    db.execute("DROP TABLE moods")
    db.execute("ALTER TYPE mood RENAME VALUE 'glad' TO 'merry'")


def test_windows_over_all_rows_of_a_new_table(db, made):
    """DuckDB met an internal error now and then where files had no rows yet."""
    db.execute("CREATE TABLE new (id int) USING iceberg")
    for start in range(0, 60, 2):
        db.execute("INSERT INTO new VALUES (%s), (%s)", [start, start + 1])
        assert db.execute("SELECT max(id) OVER (), count(*) OVER () FROM new").fetchall() == [(start + 1, start + 2)] * (start + 2)
    db.execute("DROP TABLE new")
