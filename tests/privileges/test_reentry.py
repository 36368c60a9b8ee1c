"""An owner's function that runs in the middle of a statement cannot make the server misread a value."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import describe, fails

pytestmark = pytest.mark.coldfront

TABLE = "CREATE DOMAIN a AS {0}; CREATE TABLE t (id int, v a) USING iceberg; INSERT INTO t VALUES (1, '7')"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"reentry-{os.getpid()}", **{"coldfront.drain_ms": "0"}) as made:
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with bare.connect(options="-c search_path=s") as connection:
        connection.execute("DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s")
        yield connection


def during_index_build(db: psycopg.Connection, statement: str) -> None:
    db.execute(f"""CREATE FUNCTION act() RETURNS void LANGUAGE plpgsql AS $$BEGIN
                       IF current_setting('my.acts', true) = 'on' THEN PERFORM set_config('my.acts', 'off', false); {statement}; END IF; END$$;
                   CREATE FUNCTION f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM s.act(); RETURN i; END';
                   CREATE INDEX ON t (f(id)); SET my.acts = on""")


def test_a_domain_is_not_checked_against_values_of_another_type(db: psycopg.Connection) -> None:
    db.execute(TABLE.format("bigint"))
    during_index_build(db, "ALTER DOMAIN s.a ADD CHECK (VALUE = 7)")
    assert "while the type of a column is being changed" in describe(fails(db, "ALTER TABLE t ALTER v TYPE text USING 'hello'", "55006"))


def test_a_constraint_cannot_close_the_cursor_of_its_validation(db: psycopg.Connection) -> None:
    db.execute(TABLE.format("bigint"))
    db.execute("SELECT coldfront.drain('t'); CREATE FUNCTION f() RETURNS boolean LANGUAGE plpgsql AS $$BEGIN EXECUTE 'CLOSE ALL'; RETURN true; END$$")
    assert "pinned portal" in describe(fails(db, "ALTER DOMAIN a ADD CHECK (f())", "24000"))


@pytest.mark.parametrize(("tag", "statement"), [("CREATE TABLE", "ALTER TABLE t ADD w a"), ("CREATE FOREIGN TABLE", "CREATE TABLE u (w a) USING iceberg")])
def test_swapped_names_give_the_foreign_table_no_other_type(db: psycopg.Connection, tag: str, statement: str) -> None:
    """The event trigger swaps the names at the moment that a concurrent session would have to hit."""
    db.execute(f"""CREATE DOMAIN a AS bigint; CREATE DOMAIN b AS text; CREATE TABLE t (id int) USING iceberg;
                   CREATE FUNCTION swap() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
                       IF to_regtype('s.b') IS NOT NULL THEN ALTER DOMAIN s.a RENAME TO former; ALTER DOMAIN s.b RENAME TO a; END IF; END$$;
                   CREATE EVENT TRIGGER swap ON ddl_command_start WHEN TAG IN ('{tag}') EXECUTE FUNCTION swap()""")
    try:
        fails(db, statement, "40001")
    finally:
        db.execute("DROP EVENT TRIGGER swap")
