"""The computed keys of cold rows follow whatever the index of a heap table follows."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from pairs import Pair, outcome
from recovery import run_program, standby_of, wait_for_replay
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
NAMES = "INSERT INTO @ SELECT i, 's' || i FROM generate_series(1, 3000) AS i"
REBUILDS = {
    "reindex": ["REINDEX TABLE @"],
    "concurrently": ["REINDEX INDEX CONCURRENTLY @_key"],
    "beside": ["CREATE UNIQUE INDEX CONCURRENTLY @_new ON @ (canon(s))", "DROP INDEX @_key"],
    "in one transaction": ["DROP INDEX @_key; CREATE UNIQUE INDEX @_key ON @ (canon(s))"],
    "vacuum full": ["VACUUM FULL @"],
    "cluster": ["CLUSTER @ USING @_key"],
}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"key-validity-{os.getpid()}", **{"coldfront.drain_ms": "0", "enable_seqscan": "off"}) as server:
        with server.connect() as db:
            db.execute("""CREATE EXTENSION citext; CREATE TABLE aliases (alias text, name text);
                CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
                CREATE FUNCTION escaped(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN i + length('a\\n'); END$$;
                CREATE FUNCTION canon(s text) RETURNS text IMMUTABLE RETURN coalesce((SELECT name FROM aliases WHERE alias = s), s)""")
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("ROLLBACK; DELETE FROM aliases")


def with_aliases(bare: Bare, db) -> Pair:
    t = Pair(bare, db, "wal", "id int, s text", NAMES)
    t.run("CREATE UNIQUE INDEX @_key ON @ (canon(s))", "ANALYZE @")
    db.execute(f"SELECT coldfront.prewarm('{t}_key')")
    assert t.same("SELECT id FROM @ WHERE canon(s) = 's5'") == [(5,)]
    return t


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("rebuild", REBUILDS)
def test_a_rebuild_computes_the_keys_again(bare, db, rebuild):
    t = with_aliases(bare, db)
    db.execute("INSERT INTO aliases VALUES ('s5', 'five')")
    t.run(*REBUILDS[rebuild])
    assert t.same("SELECT id FROM @ WHERE canon(s) = 'five'") == [(5,)]
    assert t.same("INSERT INTO @ VALUES (0, 'five')") == "23505"


def test_a_rebuild_after_a_change_of_a_text_search_configuration(bare, db):
    db.execute("CREATE TEXT SEARCH CONFIGURATION words (COPY = english)")
    key = "length(to_tsvector('words', 'the ' || s))"
    t = Pair(bare, db, "wal", "id int, s text", NAMES, f"CREATE INDEX @_key ON @ ({key}, id)")
    db.execute(f"SELECT coldfront.prewarm('{t}_key'); ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR asciiword WITH simple")
    t.run("VACUUM FULL @")
    assert t.same(f"SELECT id FROM @ WHERE {key} = 2 AND id = 5") == [(5,)]


def test_a_rebuild_while_the_engine_is_down(bare, db):
    t = with_aliases(bare, db)
    db.execute("INSERT INTO aliases VALUES ('s5', 'five'); SET coldfront.engine_wait_ms = 0")
    set_autostart = "ALTER SYSTEM SET coldfront.engine_autostart = {}".format
    for statement in set_autostart("off"), "SELECT pg_reload_conf()":
        db.execute(statement)
    try:
        wait_until("the engine to stop", lambda: isinstance(outcome(db, f"SELECT sum(id) FROM {t}"), str))
        has_rebuilt = outcome(db, f"REINDEX TABLE {t}") == "REINDEX"
    finally:
        for statement in set_autostart("on"), "SELECT pg_reload_conf()", "RESET coldfront.engine_wait_ms":
            db.execute(statement)
    wait_until("the engine to start", lambda: isinstance(outcome(db, f"SELECT sum(id) FROM {t}"), list))
    t.run(*["REINDEX TABLE @"] * (not has_rebuilt))
    assert db.execute(f"SELECT id FROM {t} WHERE canon(s) = 'five'").fetchall() == [(5,)]


def test_a_collation_that_gets_another_definition_under_its_oid(bare, db):
    db.execute("CREATE COLLATION reused (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    t = Pair(bare, db, "wal", "id int, s text COLLATE reused UNIQUE", NAMES, "INSERT INTO @ VALUES (0, 'José')")
    db.execute(f"SELECT coldfront.prewarm('{t}_s_key'); UPDATE pg_collation SET colllocale = 'und-u-ks-level1' WHERE collname = 'reused'")
    with bare.connect() as later:
        later.execute(f"REINDEX TABLE {t.heap}")
        assert t.same("INSERT INTO @ VALUES (0, 'jose')", later) == "23505"


def test_a_rebuild_that_is_rolled_back(bare, db):
    t = with_aliases(bare, db)
    db.execute("BEGIN; INSERT INTO aliases VALUES ('s5', 'five')")
    t.run("REINDEX TABLE @")
    assert t.same("SELECT id FROM @ WHERE canon(s) = 'five'") == [(5,)]
    db.execute("ROLLBACK")
    assert t.same("SELECT id FROM @ WHERE canon(s) = 's5'") == [(5,)]
    assert t.same("INSERT INTO @ VALUES (0, 's5')") == "23505"


@pytest.mark.slow
def test_a_rebuild_reaches_a_standby(bare, db):
    t = with_aliases(bare, db)
    with standby_of(bare) as standby, standby.connect() as reader:
        reader.execute(f"SELECT coldfront.prewarm('{t}_key')")
        db.execute("INSERT INTO aliases VALUES ('s5', 'five')")
        t.run("REINDEX TABLE @")
        wait_for_replay(db, standby)
        assert t.same("SELECT id FROM @ WHERE canon(s) = 'five'", reader) == [(5,)]
        reader.execute("SELECT pg_promote()")
        assert t.same("INSERT INTO @ VALUES (0, 'five')", reader) == "23505"


@pytest.mark.slow
def test_a_database_that_is_restored_with_another_locale(bare, db):
    dump, address = str(bare.pg.dir / "locale.dump"), ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user, "-d", "app"]
    create = "CREATE DATABASE app TEMPLATE template0 LOCALE_PROVIDER builtin BUILTIN_LOCALE '{}'".format
    settings = f"ALTER DATABASE app SET coldfront.warehouse = '{bare.pg.dir}/lake'; ALTER DATABASE app SET coldfront.dump_cold_rows = off"
    db.execute(create("C"))
    db.execute(settings)
    with bare.connect(dbname="app", options="-csearch_path=public") as app:
        app.execute("CREATE EXTENSION coldfront; CREATE TABLE t USING iceberg AS SELECT i AS id, 'Émile' || i AS s FROM generate_series(1, 3000) AS i")
        app.execute("SELECT coldfront.drain('t')")
        app.execute("CREATE UNIQUE INDEX x ON t (lower(s)); SELECT coldfront.prewarm('x')")
    bare.pg.tool("pg_dump", *address, "-Fc", "-f", dump)
    db.execute("DROP DATABASE app (FORCE)")
    db.execute(create("C.UTF-8"))
    db.execute(settings)
    bare.pg.tool("pg_restore", *address, dump)
    with bare.connect(dbname="app", options="-csearch_path=public") as app:
        app.execute("SELECT coldfront.take_over('public', 't'); ANALYZE t")
        assert app.execute("SELECT id FROM t WHERE lower(s) = lower('Émile5')").fetchall() == [(5,)]
        assert outcome(app, "INSERT INTO t VALUES (0, 'Émile5')") == "23505"


@pytest.mark.parametrize(
    "key, value, setting",
    [
        ("((at AT TIME ZONE 'CST')::date)", "'2020-02-02'", "TimeZone = 'Asia/Shanghai'"),
        ("quote_ident('n' || id)", "'n7'", "quote_all_identifiers = on"),
        ("escaped(id)", "10", "standard_conforming_strings = off"),
    ],
    ids=["abbreviation", "identifier", "string"],
)
def test_the_settings_of_a_reader_do_not_reach_other_sessions(bare, db, key, value, setting):
    rows = "INSERT INTO @ SELECT i, timestamptz '2020-01-01 00:00Z' + i * interval '1 hour' FROM generate_series(1, 5000) AS i"
    t = Pair(bare, db, "wal", "id int, at timestamptz", f"CREATE INDEX @_key ON @ ({key})", rows)
    t.run("ANALYZE @")
    with bare.connect() as other:
        other.execute(f"SET {setting}; SELECT id FROM {t} WHERE {key} = {value}")
        outcome(other, f"SELECT coldfront.prewarm('{t}_key')")
    assert t.same(f"SELECT id FROM @ WHERE {key} = {value}")


@pytest.mark.parametrize("build", ["REINDEX INDEX CONCURRENTLY @_key", "CREATE UNIQUE INDEX CONCURRENTLY ON @ (f(u))"])
def test_a_concurrent_build_trusts_no_equal_index(bare, db, build):
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE RETURN {}".format
    db.execute(function("$1 + 1"))
    t = Pair(bare, db, "wal", "u int", "INSERT INTO @ VALUES (2), (3)")
    t.run("CREATE UNIQUE INDEX @_key ON @ (f(u))")
    db.execute(function("$1 / 2"))
    assert t.same(build) == "23505"
    t.run("DROP TABLE @")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    "kind, first, second",
    [("name", "User5", "USER5"), ("citext", "José", "jose"), ("citext[]", "{José}", "{jose}"), ("name[]", "{User5}", "{USER5}")],
)
def test_a_key_compares_as_its_index_does(bare, db, kind, first, second):
    t = Pair(bare, db, "wal", f"a {kind} COLLATE ci UNIQUE, b {kind} COLLATE ci", f"INSERT INTO @ VALUES ('{first}', '{first}')")
    assert t.same(f"INSERT INTO @ VALUES ('{second}')") == "23505"
    t.run(f"INSERT INTO @ (b) VALUES ('{second}')")
    t.settle()
    assert t.same("CREATE UNIQUE INDEX ON @ (b)") == "23505"


@pytest.mark.slow
def test_a_rebuild_by_the_archiver_is_no_reason_to_compute_the_keys_again(bare, db):
    t = Pair(bare, db, "rows", "id int, s text", NAMES, "CREATE UNIQUE INDEX @_key ON @ (canon(s))")
    db.execute(f"SELECT coldfront.prewarm('{t}_key')")
    t.run("INSERT INTO @ SELECT i, 's' || i FROM generate_series(3001, 60000) AS i")
    file = f"SELECT pg_relation_filenode('{t}_key')"
    before = db.execute(file).fetchone()
    run_program(bare.pg, "archiver", "run", "--table", str(t.cold))
    assert t.same("SELECT id FROM @ WHERE canon(s) IN ('s5', 's5000')") == [(5,), (5000,)]
    assert db.execute(file).fetchone() != before
    assert db.execute("SELECT FROM coldfront.index_origin AS o WHERE o::text ~ ('\\m' || %s || '\\M')", before).rowcount == 1
