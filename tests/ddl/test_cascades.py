"""Drops that reach real tables through dependencies, DETACH with foreign keys, and ANALYZE beside other sessions' locks."""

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
    with Bare(SCRATCH / f"cascades-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with session(bare) as connection:
        yield connection


FILL = "INSERT INTO t (id) VALUES (1), (2); SELECT coldfront.drain('t'); INSERT INTO t (id) VALUES (3)"
PARTITION = "CREATE TABLE t PARTITION OF p DEFAULT USING iceberg"
# The objects that lead to t, the statement that drops them, and what undrop_table() needs afterward.
CASCADES = {
    "inheritance": (
        "CREATE TABLE p (id int CHECK (id > 0)); CREATE TABLE m () INHERITS (p) USING iceberg;CREATE TABLE t (v serial) INHERITS (m) USING iceberg",
        "DROP TABLE IF EXISTS missing, p CASCADE",
        "",
    ),
    "typed": ("CREATE TYPE r AS (id int); CREATE TABLE t OF r USING iceberg", "DROP TYPE r CASCADE", ""),
    "domain of a partition key": (
        f"CREATE DOMAIN d AS int; CREATE TABLE p (id d) PARTITION BY LIST (id); {PARTITION}",
        "DROP DOMAIN d CASCADE",
        "CREATE DOMAIN d AS int;",
    ),
    "collation of a partition key": (
        f"""CREATE COLLATION c FROM "C"; CREATE TABLE p (id int, v text) PARTITION BY LIST (v COLLATE c); {PARTITION}""",
        "DROP COLLATION c CASCADE",
        "",
    ),
    "column of a partition key's function": (
        "CREATE TABLE o (a int, b int); CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN $1 + (SELECT count(b) FROM o);"
        f"CREATE TABLE p (id int) PARTITION BY LIST (f(id)); {PARTITION}",
        "ALTER TABLE o DROP b CASCADE",
        "",
    ),
    "owner": ("CREATE TABLE t (id int PRIMARY KEY, v serial) USING iceberg", "DROP OWNED BY CURRENT_USER", ""),
}


def registered(db: psycopg.Connection) -> int:
    return value(db, "SELECT count(*) FROM coldfront.tiered_views WHERE schema_name = current_schema")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("case", CASCADES)
def test_a_table_that_a_cascade_has_dropped_can_be_restored(db, case):
    (objects, drop, needs), name = CASCADES[case], value(db, "SELECT current_schema")
    db.execute(f"SET ROLE {name}; {objects}; RESET ROLE; {FILL}; SET ROLE {name}")
    if "CASCADE" in drop:
        fails(db, drop.replace("CASCADE", ""), "2BP01")
    with db.transaction(force_rollback=True):
        db.execute(drop)
    assert value(db, "SELECT sum(id) FROM t") == 6
    db.execute(f"{drop}; {needs} RESET ROLE")
    assert (value(db, "SELECT to_regclass('t')"), registered(db)) == (None, 0)
    db.execute(f"SELECT coldfront.undrop_table('{name}', 't')")
    assert value(db, "SELECT sum(id) FROM t") == 6


def test_a_cascade_needs_only_the_ownership_of_what_it_names(db):
    name = value(db, "SELECT current_schema")
    db.execute(f"CREATE TYPE r AS (id int); CREATE TABLE p OF r; CREATE TABLE t () INHERITS (p) USING iceberg; {FILL}")
    db.execute(f"SET ROLE {name}")
    for drop in ("DROP TABLE p CASCADE", "DROP TYPE r CASCADE", "DROP OWNED BY SESSION_USER"):
        fails(db, drop, "42501")
    db.execute(f"RESET ROLE; ALTER TYPE r OWNER TO {name}")
    db.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL ROLE {name}; DROP OWNED BY {name} CASCADE; COMMIT")
    assert registered(db) == 0


def test_the_drop_of_coldfront_is_refused_without_waiting_for_a_table(bare, db):
    db.execute(f"CREATE TABLE t (id int) USING iceberg; {FILL}")
    with bare.connect() as other, other.transaction():
        other.execute(f'LOCK coldfront_delta."{value(db, "SELECT current_schema")}.t" IN ACCESS SHARE MODE')
        db.execute("SET lock_timeout = '10s'")
        fails(db, "DROP EXTENSION coldfront CASCADE", "0A000")


def test_the_tables_of_an_extension_go_with_it(db):
    name = value(db, "SELECT current_schema")
    db.execute(f"CREATE EXTENSION citext; CREATE TABLE t (id int) USING iceberg; {FILL}")
    for part in ("TABLE t", f'FOREIGN TABLE coldfront_cold."{name}.t"', f'TABLE coldfront_delta."{name}.t"'):
        db.execute(f"ALTER EXTENSION citext ADD {part}")
    fails(db, "DROP TABLE t", "2BP01")
    fails(db, "DROP EXTENSION coldfront CASCADE", "0A000")
    db.execute("DROP EXTENSION citext")
    db.execute(f"SELECT coldfront.undrop_table('{name}', 't')")
    assert value(db, "SELECT sum(id) FROM t") == 6


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", FORMS)
def test_a_cascade_drops_columns_and_then_the_table(bare, db, tmp_path, form):
    name = value(db, "SELECT current_schema")
    db.execute(f"""CREATE SCHEMA {name}_types; SET search_path = {name}, {name}_types; CREATE COLLATION c FROM "C";
        CREATE TYPE {name}_types.mood AS ENUM ('a'); CREATE TYPE {name}_types.pair AS (m mood, n int)""")
    create(db, Archiver(bare, tmp_path), form, "m mood, p pair, v text COLLATE c, n int", "'a', '(a,1)', 'x', id")
    for drop in (f"DROP SCHEMA {name}_types CASCADE", "DROP COLLATION c CASCADE"):
        db.execute(f"UPDATE t SET n = n + 1 WHERE id = 1; UPDATE twin SET n = n + 1 WHERE id = 1; {drop}")
        assert_same(db)
    db.execute(f"ALTER TABLE t OWNER TO {name}")
    db.execute(f"DROP OWNED BY {name}")
    assert value(db, "SELECT count(*) FROM coldfront.dropped_tables WHERE schema_name = current_schema") == 1


def test_a_cascade_drops_the_last_column(db):
    db.execute(f"CREATE DOMAIN d AS int; CREATE TABLE t (id d) USING iceberg; {FILL}")
    db.execute("DROP DOMAIN d CASCADE; SELECT coldfront.drain('t')")
    assert db.execute("TABLE t").fetchall() == [()] * 3


def test_a_cascade_finds_the_children_that_appear_while_it_waits(bare, db):
    name = value(db, "SELECT current_schema")
    db.execute("CREATE TABLE p (id int); CREATE TABLE first () INHERITS (p) USING iceberg")
    with bare.connect() as other:
        db.execute("BEGIN; CREATE TABLE second () INHERITS (p) USING iceberg; ALTER TABLE first NO INHERIT p")
        drop = Running(other, f"DROP TABLE {name}.p CASCADE")
        with bare.connect() as watcher:
            waits_for(watcher, drop.pid, "Lock")
        db.execute("COMMIT")
        drop.works()
    assert (registered(db), value(db, "SELECT count(*) FROM first")) == (1, 0)


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize(("leaves", "shops"), [("iceberg", "heap"), ("heap", "iceberg"), ("iceberg", "iceberg")])
@pytest.mark.parametrize("option", ["", "CONCURRENTLY"])
def test_a_partitioned_partition_that_keys_refer_to_is_detached(db, leaves, shops, option):
    name = value(db, "SELECT current_schema")
    db.execute(f"""SET ROLE {name}; CREATE TABLE area (code int PRIMARY KEY) PARTITION BY LIST (code);
        CREATE TABLE west PARTITION OF area FOR VALUES IN (1, 2) PARTITION BY LIST (code);
        CREATE TABLE one PARTITION OF west FOR VALUES IN (1) USING {leaves};
        CREATE TABLE rest PARTITION OF west DEFAULT USING {leaves};
        CREATE TABLE shop (area int REFERENCES area, second int REFERENCES area) USING {shops};
        INSERT INTO area VALUES (1), (2); INSERT INTO shop VALUES (NULL, 2), (NULL, NULL); RESET ROLE;
        SELECT coldfront.drain(table_name::regclass) FROM coldfront.tiered_views WHERE schema_name = '{name}';
        SET ROLE {name}; SET default_transaction_isolation = 'repeatable read'""")
    detach = f"ALTER TABLE area DETACH PARTITION west {option}"
    assert "(second)=(2)" in fails(db, detach, "23503").diag.message_detail
    db.execute("DELETE FROM shop WHERE second = 2")
    db.execute(detach)
    fails(db, "INSERT INTO shop VALUES (1, NULL)", "23503")
    assert (value(db, "SELECT count(*) FROM area"), db.execute("DELETE FROM west").rowcount) == (0, 2)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("command", ["ANALYZE (VERBOSE off{})", "VACUUM (ANALYZE{})"])
def test_analyze_skips_locked_and_dropped_tables(bare, db, command):
    name, warnings = value(db, "SELECT current_schema"), []
    db.execute("SET client_min_messages = warning; CREATE TABLE h (id int)")
    for table in "abc":
        db.execute(f"CREATE TABLE {table} USING iceberg AS SELECT 1 AS id; SELECT coldfront.drain('{table}')")
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    analyzed = f"SELECT string_agg(right(tablename, 1), '' ORDER BY tablename) FROM pg_stats WHERE tablename LIKE '{name}._'"
    with bare.connect(options=f"-c search_path={name}") as other, bare.connect() as watcher:
        other.execute("BEGIN; LOCK a")
        Running(db, f"{command.format(', SKIP_LOCKED')} a, c").works()
        assert len([text for text in warnings if '"a" --- lock not available' in text]) == 1
        assert value(db, f"{analyzed} AND schemaname = 'coldfront_cold'") == "c"
        other.execute("ROLLBACK; BEGIN; LOCK h IN SHARE MODE")
        analyze = Running(db, f"{command.format('')} h, b, a")
        waits_for(watcher, analyze.pid, "Lock")
        other.execute("DROP TABLE b; COMMIT")
        analyze.works()
    assert len([text for text in warnings if '"b" --- relation no longer exists' in text]) == 1
    assert value(db, f"{analyzed} AND schemaname = 'coldfront_cold'") == "ac"
