"""The tables of create_iceberg_table() and of adoption, and the foreign tables behind them."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from ddl_forms import SETTINGS, session, value
from probe import create, fails
from stack import PG_HOME

pytestmark = pytest.mark.coldfront
ROWS = [(1, "one"), (2, "two"), (3, "three")]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"created-adopted-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with session(bare) as connection:
        yield connection


def schema_of(db: psycopg.Connection) -> str:
    return value(db, "SELECT current_schema")


def make(db: psycopg.Connection, origin: str) -> None:
    """Gives the table t ROWS in the lake. Its origin is "created", "adopted" or "read-only"."""
    create(db, schema_of(db), "t", "id bigint, v text")
    db.execute("INSERT INTO t VALUES (1, 'one'), (2, 'two'), (3, 'three')")
    if origin != "created":
        db.execute("SELECT coldfront.release_iceberg_table(current_schema, 't')")
        db.execute("SELECT coldfront.adopt_iceberg_table(current_schema, 't', p_writable => %s)", [origin == "adopted"])


def rows(db: psycopg.Connection) -> list[tuple]:
    return db.execute("TABLE t ORDER BY id").fetchall()


def outcome(db: psycopg.Connection, sql: str) -> tuple | str:
    try:
        cursor = db.execute(sql)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.statusmessage, cursor.description and sorted(cursor)


def refuses_copy(db: psycopg.Connection, table: str, error: type[psycopg.Error]) -> None:
    with pytest.raises(error), db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
        copy.write("4\tfour\n")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("origin", ["created", "adopted"])
def test_a_key_an_upsert_an_index_and_a_policy_work_as_on_a_heap(db, origin):
    def refusals(*statements: str) -> list[str]:
        found = []
        for statement in statements:
            cold, heap = (outcome(db, statement.replace("@", table)) for table in ("t", "twin"))
            assert cold == heap, statement
            found += [cold] * isinstance(cold, str)
        return found

    make(db, origin)
    role = schema_of(db)
    assert db.execute("SELECT relkind, relreplident FROM pg_class WHERE oid = 't'::regclass").fetchone() == ("r", "f")
    assert value(db, "SELECT coldfront._write_path(current_schema || '.t')") == "lake"
    db.execute("CREATE TABLE twin AS TABLE t")
    assert refusals(
        "INSERT INTO @ VALUES (1, 'again')",
        "ALTER TABLE @ ADD PRIMARY KEY (id)",
        "DELETE FROM @ WHERE v = 'again'",
        "ALTER TABLE @ ADD PRIMARY KEY (id)",
        "INSERT INTO @ VALUES (2, 'again')",
        "INSERT INTO @ VALUES (NULL, 'none')",
    ) == ["23505", "23505", "23502"]
    assert not refusals(
        "INSERT INTO @ AS r VALUES (2, '!'), (4, 'four') ON CONFLICT (id) DO UPDATE SET v = r.v || excluded.v RETURNING *",
        "INSERT INTO @ VALUES (3, 'again'), (5, 'five') ON CONFLICT DO NOTHING RETURNING *",
        "CREATE INDEX ON @ (v)",
        "SET enable_seqscan = off",
        "SELECT id FROM @ WHERE v IN ('one', 'two', 'two!', 'five')",
        "RESET enable_seqscan",
        f"ALTER TABLE @ ENABLE ROW LEVEL SECURITY; CREATE POLICY odd ON @ USING (id % 2 = 1); GRANT ALL ON @ TO {role}",
    )
    db.execute(f"SET ROLE {role}")
    assert refusals("TABLE @", "UPDATE @ SET v = upper(v) RETURNING *", "INSERT INTO @ VALUES (6, 'six')", "DELETE FROM @ WHERE id < 3") == ["42501"]
    db.execute("RESET ROLE")
    assert not refusals("TABLE @")
    assert rows(db) == [(2, "two!"), (3, "THREE"), (4, "four"), (5, "FIVE")]


def test_an_adopted_table_stays_in_the_lake(bare, db):
    make(db, "adopted")
    for change in "SET ACCESS METHOD heap", "SET UNLOGGED":
        assert "adopted" in fails(db, f"ALTER TABLE t {change}", "0A000").diag.message_primary
    assert rows(db) == ROWS
    files = bare.files()
    db.execute("DROP TABLE t")
    assert value(db, "SELECT purge_after FROM coldfront.dropped_tables WHERE schema_name = current_schema") is None
    assert files <= bare.files()
    db.execute("SELECT coldfront.undrop_table(current_schema, 't')")
    assert rows(db) == ROWS
    fails(db, "ALTER TABLE t SET ACCESS METHOD heap", "0A000")


@pytest.mark.parametrize("origin", ["created", "adopted"])
def test_a_cascade_drops_a_created_table_but_no_adopted_one(db, origin):
    make(db, origin)
    schema = schema_of(db)
    if origin == "adopted":
        fails(db, f"DROP SCHEMA {schema} CASCADE", "0A000")
    else:
        db.execute(f"DROP SCHEMA {schema} CASCADE")
        db.execute(f"CREATE SCHEMA {schema}")
        db.execute("SELECT coldfront.undrop_table(current_schema, 't')")
    assert rows(db) == ROWS


def test_statements_for_a_view_do_not_accept_a_table(db):
    make(db, "created")
    for statement in "ALTER VIEW t ALTER v SET DEFAULT 'new'", "ALTER VIEW t RENAME TO u", "COMMENT ON VIEW t IS 'rows'", "DROP VIEW t":
        fails(db, statement, "42809")


@pytest.mark.parametrize("origin", ["created", "adopted"])
def test_the_foreign_table_takes_no_write_trigger_constraint_or_default(db, origin):
    make(db, origin)
    cold = f'coldfront_cold."{schema_of(db)}.t"'
    db.execute("CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
    for statement in (
        f"INSERT INTO {cold} VALUES (4, 'four')",
        f"UPDATE {cold} SET v = 'changed'",
        f"WITH gone AS (DELETE FROM {cold}) SELECT",
        f"TRUNCATE {cold}",
        f"CREATE TRIGGER skip BEFORE INSERT ON {cold} FOR EACH ROW EXECUTE FUNCTION skip()",
        f"ALTER FOREIGN TABLE {cold} ADD CHECK (id > 0)",
        f"ALTER FOREIGN TABLE {cold} ALTER id SET NOT NULL",
        f"ALTER FOREIGN TABLE {cold} ALTER v SET DEFAULT 'new'",
    ):
        assert "foreign table" in fails(db, statement, "0A000").diag.message_primary, statement
    refuses_copy(db, cold, psycopg.errors.FeatureNotSupported)
    assert rows(db) == db.execute(f"TABLE {cold} ORDER BY id").fetchall() == ROWS


def test_a_read_only_table_refuses_each_change(db):
    make(db, "read-only")
    for statement in (
        "INSERT INTO t VALUES (4, 'four')",
        "UPDATE t SET v = 'changed'",
        "DELETE FROM t",
        "TRUNCATE t",
        "ALTER TABLE t ADD w int",
        "ALTER TABLE t DROP v",
        "ALTER TABLE t ALTER id TYPE numeric",
        "ALTER TABLE t ALTER v SET DEFAULT 'new'",
        "ALTER TABLE t RENAME v TO w",
        "ALTER TABLE t ADD PRIMARY KEY (id)",
        "ALTER TABLE t SET ACCESS METHOD iceberg",
        "DROP TABLE t",
    ):
        assert "adopted read-only" in fails(db, statement, "25006").diag.message_primary, statement
    refuses_copy(db, "t", psycopg.errors.ReadOnlySqlTransaction)
    assert rows(db) == ROWS


def test_a_read_only_table_can_be_copied_and_analyzed(db):
    make(db, "read-only")
    db.execute("CREATE TABLE alike (LIKE t INCLUDING ALL); INSERT INTO alike TABLE t")
    assert db.execute("SELECT id, v FROM alike ORDER BY id").fetchall() == ROWS
    with db.cursor().copy("COPY t TO STDOUT") as copy:
        assert sorted(copy.rows()) == [(str(number), name) for number, name in ROWS]
    db.execute("ANALYZE t")
    analyzed = "SELECT attname, n_distinct FROM pg_stats WHERE schemaname = 'coldfront_cold' AND tablename = current_schema || '.t'"
    assert sorted(db.execute(analyzed)) == [("id", -1), ("v", -1)]


def test_a_statement_on_the_path_lake_leaves_nothing_in_postgresql(db):
    create(db, schema_of(db), "t", "id bigint, v text")
    merge = "MERGE INTO t USING (VALUES (2), (3), (9)) AS s (id) ON t.id = s.id WHEN MATCHED AND s.id = 2 THEN DELETE"
    merge += " WHEN MATCHED THEN UPDATE SET v = 'merged' WHEN NOT MATCHED THEN INSERT VALUES (s.id)"
    statements = ["INSERT INTO t SELECT generate_series(1, 3)", "INSERT INTO t VALUES (4)", "UPDATE t SET v = 'x' WHERE id = 4"]
    statements += ["DELETE FROM t WHERE id = 1", merge]
    with db.transaction():
        for statement in statements:
            db.execute(statement)
        parts = "SELECT size FROM pg_class, pg_stat_file(pg_relation_filepath(oid)) WHERE oid IN ('t'::regclass, coldfront._delta(current_schema || '.t'))"
        assert db.execute(parts).fetchall() == [(0,), (0,)]
    assert db.execute("TABLE t ORDER BY id").fetchall() == [(3, "merged"), (4, "x"), (9, None)]


@pytest.mark.slow
@pytest.mark.parametrize("path", ["lake", "wal"])
def test_a_table_keeps_its_rows_and_definition_through_a_move_and_a_dump(bare, db, path, tmp_path):
    def state(server: psycopg.Connection) -> list:
        server.execute("CREATE TEMPORARY TABLE copied (LIKE moved.t INCLUDING ALL); INSERT INTO copied DEFAULT VALUES")
        found = [server.execute(query).fetchall() for query in ("TABLE moved.t ORDER BY id", "SELECT v FROM copied")]
        server.execute("DROP TABLE copied")
        return found

    db.execute(f"CREATE DATABASE dumped_{path}")
    db.execute(f"CREATE DATABASE restored_{path}")
    with bare.connect(dbname=f"dumped_{path}") as source, bare.connect(dbname=f"restored_{path}") as target:
        source.execute("CREATE EXTENSION coldfront; CREATE SCHEMA moved")
        create(source, "public", "t", "id bigint")
        source.execute("INSERT INTO t VALUES (1), (2); ALTER TABLE t ADD n serial, ADD v text DEFAULT 'new' CHECK (v <> '')")
        source.execute("SELECT coldfront.set_write_path('public', 't', %s)", [path])
        source.execute("INSERT INTO t VALUES (3); UPDATE t SET v = 'changed' WHERE id = 1; ALTER TABLE t SET SCHEMA moved")
        expected = [[(1, 1, "changed"), (2, 2, "new"), (3, 3, "new")], [("new",)]]
        assert state(source) == expected
        for options, server in (["--include-foreign-data=coldfront"], target), (["--clean", "--if-exists"], source):
            script = tmp_path / "dump.sql"
            script.write_text(bare.pg.tool("pg_dump", "-d", source.info.dsn, *options).stdout)
            subprocess.run([PG_HOME / "bin/psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-d", server.info.dsn, "-f", script], check=True)
            assert state(server) == expected
            fails(server, "INSERT INTO moved.t (v) VALUES ('')", "23514")


@pytest.mark.slow
@pytest.mark.parametrize("path", ["lake", "wal"])
def test_a_dropped_table_comes_back_with_the_same_parts_and_runs_no_code(bare, db, path):
    def dump() -> list[str]:
        script = bare.pg.tool("pg_dump", "-d", db.info.dsn, "-s", "-t", f"{s}.*", "-t", f"coldfront_*.{s}?t*").stdout
        return [line for line in script.splitlines() if "restrict" not in line]

    s, messages = schema_of(db), []
    create(db, s, "t", "id bigint, gone int, v text")
    db.execute(f"""
        CREATE FUNCTION loud() RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RAISE WARNING 'ran'; RETURN true; END$$;
        ALTER TABLE t DROP gone, ADD n serial, ADD twice bigint GENERATED ALWAYS AS (id * 2) STORED, ALTER v SET DEFAULT 'new';
        ALTER TABLE t ADD CHECK (loud()), ADD CHECK (id > 0) NOT VALID, ALTER id SET NOT NULL; ALTER TABLE t SET (fillfactor = 70);
        CREATE INDEX ON t (id); COMMENT ON TABLE t IS 'kept'; GRANT SELECT (v) ON t TO PUBLIC;
        SELECT coldfront.set_write_path(current_schema, 't', '{path}'); INSERT INTO t VALUES (1)""")
    before = dump()
    db.execute("DROP TABLE t")
    db.add_notice_handler(lambda notice: messages.append(notice.message_primary))
    db.execute("SELECT coldfront.undrop_table(current_schema, 't')")
    assert (dump(), messages) == (before, [])
    db.execute("INSERT INTO t VALUES (2)")
    assert db.execute("TABLE t ORDER BY id").fetchall() == [(1, "new", 1, 2), (2, "new", 2, 4)]


def test_a_column_of_an_adopted_table_does_not_go_with_its_type(db):
    make(db, "created")
    db.execute("CREATE DOMAIN label AS text; SELECT coldfront.release_iceberg_table(current_schema, 't')")
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema, 't', NULL, true, jsonb_build_object('v', current_schema || '.label'))")
    fails(db, "DROP DOMAIN label CASCADE", "0A000")
    assert rows(db) == ROWS
