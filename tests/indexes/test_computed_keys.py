"""Indexes whose keys PostgreSQL computes give the answers of a heap, and are discarded when those keys could change."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import pytest
from cold_indexes import usage
from conftest import SCRATCH
from key_twins import Twins, icu_server
from probe import Running, kill_engine
from recovery import base_backup, discard
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare():
    with icu_server(SCRATCH / f"computed-keys-{os.getpid()}") as made:
        yield made


@pytest.fixture
def twins(bare) -> Iterator[Twins]:
    with closing(Twins(bare)) as made:
        yield made


NAMES = "SELECT i, (ARRAY['a', 'B', 'ä', 'Z', 'A', '_b', U&'a\\0308'])[i % 7 + 1] || i / 7 FROM generate_series(1, 3000) AS i"
FUNCTION = "CREATE OR REPLACE FUNCTION {}(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = pg_catalog AS $$BEGIN {}; END$$"


def test_an_expression_serves_lookups_joins_and_new_files(twins):
    twins.create("id int, name varchar(20)", NAMES, "CREATE INDEX ON @ (lower(name))", "CREATE INDEX ON @ ((id / 10) DESC, id)")
    twins.change("ANALYZE @")
    assert len(twins.served("SELECT * FROM @ WHERE lower(name) = 'a7' ORDER BY id")) == 2
    twins.change("UPDATE @ SET name = 'A7' WHERE id = 1", "DELETE FROM @ WHERE id = 49", "INSERT INTO @ VALUES (0, NULL)")
    for condition in "lower(name) IN ('a7', 'z9')", "lower(name) IS NULL", "lower(name) LIKE 'z42%'", "id / 10 = 4 AND id > 45", "id / 10 BETWEEN 3 AND 4":
        assert twins.served(f"SELECT * FROM @ WHERE {condition} ORDER BY id")
    assert twins.served("SELECT v, (SELECT id FROM @ WHERE lower(name) = v) FROM unnest('{b3, z4, none}'::text[]) AS v")
    assert twins.same("SELECT * FROM @ WHERE upper(name) = 'A7' ORDER BY id")


@pytest.mark.parametrize("key", ["lower(name)", "(id % 100)"])
def test_an_expression_serves_its_order(twins, key):
    twins.create("id int, name varchar(20)", f"{NAMES} UNION ALL VALUES (NULL::int, NULL)", f"CREATE INDEX ON @ ({key}, id)", "CREATE INDEX ON @ ((-id), id)")
    twins.same("UPDATE @ SET name = upper(name) WHERE id % 9 = 0")
    for order in f"{key}, id", f"{key} DESC, id DESC":
        assert twins.served(f"SELECT id FROM @ ORDER BY {order} LIMIT 40")
    assert twins.served(f"SELECT min({key}), max({key}) FROM @")
    twins.db.execute("SET coldfront.cold_indexes = off; SET enable_sort = off")
    assert twins.same(f"SELECT id FROM @ WHERE id % 50 = (random() * 0)::int ORDER BY {key}, id LIMIT 40 FOR UPDATE")


@pytest.mark.parametrize("index", ["(lower(name)) INCLUDE (id, name)", "(name) INCLUDE (id) WHERE id % 2 = 1"])
def test_included_columns_need_no_data_file(bare, twins, index):
    twins.create("id int, name text, other int", NAMES, f"CREATE INDEX ON @ {index}")
    condition = "lower(name) = 'a7' AND name = 'a7' AND id % 2 = 1"
    assert twins.served(f"SELECT id, name FROM @ WHERE {condition}") == [(49, "a7")]
    kill_engine(bare)
    for columns, from_pages in ("id, name", 0), ("other", 1):
        assert min(1, usage(twins.db, f"SELECT {columns} FROM t WHERE {condition}")["Rows From Pages"]) == from_pages


@pytest.mark.parametrize("column", ["citext", "text COLLATE any_case"])
def test_a_hash_serves_equality(twins, column):
    twins.create(f"id int, name {column}", NAMES, "CREATE INDEX ON @ (name, id)")
    assert len(twins.served("SELECT * FROM @ WHERE name = 'A7' ORDER BY id DESC LIMIT 5")) == 2
    assert twins.served("SELECT * FROM @ WHERE name IN ('Ä7', 'z9') ORDER BY id")
    assert twins.same("SELECT * FROM @ WHERE name > 'b' ORDER BY name, id LIMIT 9")


def test_a_partial_index_serves_a_job_queue(twins):
    rows = "SELECT i, i % 7, CASE WHEN i % 100 = 0 THEN 'ready' ELSE 'done' END FROM generate_series(1, 3000) AS i"
    twins.create("id int PRIMARY KEY, priority int, state text", rows, "CREATE INDEX ON @ (priority, id) WHERE state = 'ready'")
    first = "SELECT id FROM @ WHERE state = 'ready' ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED"
    assert twins.served(first) == [(700,)]
    other = twins.connect()
    with other.transaction():
        for table in "th":
            other.execute(first.replace("@", table))
        assert twins.served(first) == [(1400,)]
    for _ in range(3):
        for _ in range(10):
            assert twins.same(f"UPDATE @ SET state = 'done' WHERE id = ({first}) RETURNING id")
        twins.change()
    assert twins.served(first) == []
    assert twins.same("SELECT id FROM @ WHERE priority = 3 ORDER BY id LIMIT 2") == [(3,), (10,)]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(("column", "order"), [("text", ""), ("char(9)", ""), ('varchar COLLATE "sv-x-icu"', "DESC"), ("text COLLATE any_case", "")])
def test_sort_keys_serve_ranges_and_order(twins, column, order):
    twins.create(f"id int, name {column}", f"{NAMES} UNION ALL VALUES (0, NULL), (-1, '')", f"CREATE INDEX ON @ (name {order}, id {order})")
    for condition in "true", "name > 'ä1'", "name <= 'ä1'", "name >= 'A20' AND name < 'z'", "(name, id) > ('a3', 21)":
        for direction in "ASC", "DESC":
            assert twins.served(f"SELECT * FROM @ WHERE {condition} ORDER BY name {direction}, id {direction} LIMIT 30")
    assert twins.same('SELECT * FROM @ ORDER BY name COLLATE "C", id LIMIT 30')


def test_runs_survive_renames_a_concurrent_reindex_and_a_restart(bare, twins):
    twins.db.execute(FUNCTION.format("f", "RETURN -n"))
    twins.create("id int, name text", NAMES, "CREATE UNIQUE INDEX @_key ON @ (f(id), lower(name))")
    assert twins.served("SELECT * FROM @ WHERE f(id) = -7")
    # Only a user's REINDEX discards the runs.
    twins.db.execute("ALTER FUNCTION f RENAME TO g")
    twins.change("ALTER TABLE @ RENAME id TO number", "ALTER INDEX @_key RENAME TO @_other")
    twins.db.execute("SELECT coldfront._enter_own_session('coldfront-archiver')")
    twins.change("REINDEX INDEX CONCURRENTLY @_other")
    bare.pg.stop()
    bare.pg.start()
    twins.db = twins.connect()
    assert twins.is_served("SELECT * FROM @ WHERE g(number) = -7") and "Seeks: 1\n" in twins.plan


@pytest.mark.parametrize("body", ["plpgsql", "inlined", "nested"])
def test_a_changed_function_discards_the_runs(twins, body):
    inlined = "CREATE OR REPLACE FUNCTION {}(n int) RETURNS int IMMUTABLE {}"
    define, name = inlined if body == "inlined" else FUNCTION, "inner_f" if body == "nested" else "f"
    twins.db.execute(FUNCTION.format("f", f"RETURN {twins.schema}.inner_f(n)"))
    twins.db.execute(define.format(name, "RETURN n + 1"))
    twins.create("id int, name text", NAMES, "CREATE UNIQUE INDEX ON @ (f(id))")
    assert twins.served("SELECT id FROM @ WHERE f(id) = 8") == [(7,)]
    assert twins.same("INSERT INTO @ VALUES (5000), (5001)") == 2
    twins.change()
    twins.connect().execute(f"{define.format(name, 'RETURN -n')}; REINDEX TABLE h")
    assert twins.same("INSERT INTO @ VALUES (7)") == "23505"
    assert twins.served("SELECT id FROM @ WHERE f(id) = -8") == [(8,)]


def test_a_changed_collation_version_discards_the_runs(twins):
    twins.db.execute("CREATE COLLATION changing (provider = icu, locale = 'und')")
    twins.create("id int, name text COLLATE changing", NAMES, "CREATE INDEX ON @ (name)")
    last = "SELECT name FROM @ ORDER BY name DESC LIMIT 3"
    before, admin = twins.served(last), twins.connect(role="none")
    # Another locale stands in for another library. The identity has only the collation's OID and actual version.
    column = "colllocale" if admin.info.server_version >= 170000 else "colliculocale"
    admin.execute(f"UPDATE pg_collation SET {column} = 'sv' WHERE collname = 'changing'")
    twins.db = twins.connect()
    twins.db.execute("REINDEX TABLE h")
    assert twins.served(last) != before


def test_a_rollback_brings_back_computed_keys(twins):
    twins.create("id int, name text", NAMES, "CREATE UNIQUE INDEX ON @ (md5(name))")
    before = twins.snapshot()
    twins.db.execute("DELETE FROM t WHERE id = 7")
    twins.change()
    with twins.db.transaction(force_rollback=True):
        twins.db.execute("INSERT INTO t VALUES (0, 'a1')")
    twins.db.execute(f"SELECT coldfront.rollback_table('t', {before})")
    assert twins.same("INSERT INTO @ VALUES (0, 'a1')") == "23505"
    assert twins.served("SELECT id FROM @ WHERE md5(name) = md5('a1')") == [(7,)]


def test_an_expression_may_fail_for_deleted_rows(twins):
    twins.create("code text", "SELECT CASE WHEN i % 500 = 0 THEN 'none' ELSE i::text END FROM generate_series(1, 3000) AS i")
    twins.same("DELETE FROM @ WHERE code = 'none'")
    twins.same("CREATE UNIQUE INDEX ON @ ((code::int))")
    assert twins.same("INSERT INTO @ VALUES ('07')") == "23505"
    with twins.counting() as work:
        assert twins.same("INSERT INTO @ VALUES ('0499'), ('500'), ('0501') ON CONFLICT DO NOTHING") == 1
    assert work["declined"] == work["queries"] == 4, "the keys were computed again"
    twins.change()
    assert len(twins.served("SELECT * FROM @ WHERE code::int IN (499, 500, 501) ORDER BY 1")) == 3


@pytest.mark.slow
def test_a_function_with_source_text_needs_its_own_search_path(twins):
    # citext has a replace() of its own, which ignores the case.
    twins.db.execute("CREATE FUNCTION host_of(e citext) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN replace(e, 'WWW.', ''); END$$")
    twins.create("id int, e citext", "SELECT i, 'www.s' || i FROM generate_series(1, 500) AS i", "CREATE UNIQUE INDEX ON @ (host_of(e))")
    for compare in twins.same, twins.served:
        assert compare("SELECT id FROM @ WHERE host_of(e) = 's7'") == [(7,)]
        assert twins.same("INSERT INTO @ VALUES (0, 'www.s8')") == "23505"
        twins.db.execute("ALTER FUNCTION host_of SET search_path = public")


def test_keys_are_computed_as_the_owner_and_without_the_settings_of_the_reader(twins):
    guard = "IF n = 9 AND (current_user <> 'app' OR 'information_schema' = ANY (current_schemas(false))) THEN RAISE 'wrong context'; END IF"
    twins.db.execute(FUNCTION.format("f", f"{guard}; RAISE NOTICE '%', n; RETURN -n"))
    twins.create("id int", "SELECT generate_series(1, 300)", "CREATE UNIQUE INDEX ON @ (f(id))", "CREATE UNIQUE INDEX ON @ ((int4send(id)::text))")
    twins.db, notices = twins.connect(role="none"), set()
    twins.db.add_notice_handler(lambda notice: notices.add(notice.message_primary))
    twins.db.execute(f"SET search_path = information_schema, {twins.schema}; SET bytea_output = escape; SET default_transaction_read_only = on")
    assert twins.is_served("SELECT * FROM @ WHERE f(id) = -7") and notices == {"7"}
    as_text = "SELECT * FROM @ WHERE int4send(id)::text = '\\x00000007'"
    twins.db.execute(as_text.replace("@", "t"))
    twins.db = twins.connect()
    assert twins.same(as_text) == [(7,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("key", "body", "setting", "has_runs"),
    [
        ("f(id)", "RETURN to_timestamp(n * 86400)::date - date '1970-01-01'", "TimeZone = 'America/New_York'", True),
        ("f(id)", "RETURN hashtext(int4send(n)::text)", "bytea_output = escape", True),
        ("f(id)", "RETURN n + length(current_setting('application_name'))", "application_name = another_reader", False),
        ("hashtext(point(id / 7.0, 0)::text)", "RETURN n", "extra_float_digits = -10", True),
    ],
)
def test_the_settings_of_a_reader_do_not_reach_the_keys_of_others(twins, key, body, setting, has_runs):
    twins.db.execute(f"SET TimeZone = 'UTC'; {FUNCTION.format('f', body)}")
    twins.create("id int", "SELECT generate_series(1, 600)", f"CREATE UNIQUE INDEX ON @ ({key})")
    (value,) = twins.db.execute(f"SELECT {key} FROM h WHERE id = 8").fetchone()
    lookup = f"SELECT id FROM @ WHERE {key} = {value}"
    # As behind a pooler, the next client gets the same session.
    with twins.db.transaction(force_rollback=True):
        twins.db.execute(f"SET LOCAL {setting}")
        assert twins.is_served(lookup) == has_runs
        twins.db.execute("INSERT INTO t VALUES (1000), (1001)")
    assert twins.same("INSERT INTO @ VALUES (600), (1)") == twins.same("INSERT INTO @ VALUES (600)") == "23505"
    assert twins.same(lookup) == [(8,)] and twins.is_served(lookup) == has_runs


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("column", "value", "label"), [("e", "{}", "s"), ("d[]", "ARRAY[{}]", "s[1]::e"), ("c", "ROW({})::c", "(s).label")])
def test_labels_that_are_rolled_back_leave_no_wrong_keys(twins, column, value, label):
    twins.db.execute("CREATE TYPE e AS ENUM ('a', 'b', 'c'); CREATE DOMAIN d AS e; CREATE TYPE c AS (label e)")
    rows = f"SELECT i, {value.format('chr(97 + i % 3)::e')} FROM generate_series(1, 600) AS i"
    twins.create(f"id int, s {column}", rows, f"CREATE UNIQUE INDEX ON @ (id) WHERE {label} = 'a'")
    with twins.db.transaction(force_rollback=True):
        for old, new in ("a", "x"), ("b", "a"), ("x", "b"):
            twins.db.execute(f"ALTER TYPE e RENAME VALUE '{old}' TO '{new}'")
        assert twins.same(f"SELECT id FROM @ WHERE {label} = 'b' AND id = 3") == [(3,)]
    assert twins.served(f"SELECT id FROM @ WHERE {label} = 'a' AND id = 3") == [(3,)]
    assert twins.same("INSERT INTO @ SELECT * FROM h WHERE id = 6") == "23505"


def test_prewarm_computes_the_keys_that_have_failed(twins):
    twins.db.execute(FUNCTION.format("f", "RETURN -n"))
    twins.create("id int", "SELECT generate_series(1, 300)", "CREATE UNIQUE INDEX @_key ON @ (f(id))")
    lookup = "SELECT * FROM @ WHERE f(id) = -7"
    twins.db.execute("REVOKE ALL ON FUNCTION f FROM public, app; SET ROLE none")
    assert not twins.is_served(lookup)
    twins.db.execute("GRANT ALL ON FUNCTION f TO public; SELECT coldfront.prewarm('t_key')")
    assert twins.served(lookup) == [(7,)]


@pytest.mark.parametrize("key", ["(true)", "(0)", "(1)", "(2), g"])
def test_a_key_can_be_a_constant(twins, key):
    twins.create("id int, g int", "VALUES (1, 0), (2, 0)")
    assert twins.same(f"CREATE UNIQUE INDEX ON @ ({key})") == "23505"
    twins.change("DELETE FROM @ WHERE id = 2", f"CREATE UNIQUE INDEX ON @ ({key})")
    assert twins.same("INSERT INTO @ VALUES (3, 0)") == "23505"


def test_the_engine_searches_for_duplicates(twins):
    twins.create("id int PRIMARY KEY, name text", NAMES)
    admin = twins.connect(role="none")
    first, rows = admin.execute("SELECT coldfront._duplicates_query('t_pkey', false), coldfront._duplicates_query('t_pkey', true)").fetchone()
    assert "GROUP BY" in str(admin.execute(f"EXPLAIN VERBOSE {first}").fetchall())
    assert admin.execute(rows).fetchall() == []


def test_the_status_includes_sort_keys_once_they_are_used(twins):
    twins.create("id int, name text", NAMES, "CREATE INDEX ON @ (name)")
    status = f"SELECT state FROM coldfront.index_status WHERE schema_name = '{twins.schema}'"
    equal, ordered = "SELECT * FROM @ WHERE name = 'a7'", "SELECT * FROM @ ORDER BY name LIMIT 3"
    assert twins.served(ordered) and twins.db.execute(status).fetchall() == [("ready",)]
    twins.change("INSERT INTO @ VALUES (0, 'a7')")
    assert twins.is_served(equal) and twins.db.execute(status).fetchall() == [("partial",)]
    assert twins.served(ordered) and twins.db.execute(status).fetchall() == [("ready",)]


@pytest.mark.slow
def test_a_worker_computes_large_files_and_gives_way(bare, twins):
    sleep = "PERFORM pg_sleep(0.2) FROM pg_db_role_setting WHERE setconfig::text ~ 'slow' AND current_query() IS NULL"
    twins.db.execute(FUNCTION.format("f", f"IF n % 1000 = 0 THEN {sleep}; END IF; RETURN -n"))
    twins.create("id int", "SELECT generate_series(1, 101000)")
    # Such a load would build an index that preceded it.
    twins.change("CREATE UNIQUE INDEX ON @ (f(id))", "REINDEX TABLE @")
    lookup, admin, standby = "SELECT * FROM @ WHERE f(id) = -7", twins.connect(role="none"), base_backup(bare, "-R")
    admin.execute("ALTER DATABASE icu SET tests.slow = on")
    assert not twins.is_served(lookup)
    sleeping = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'coldfront index' AND wait_event = 'PgSleep'"
    wait_until("the worker", lambda: admin.execute(sleeping).fetchone())
    Running(twins.connect(), "BEGIN; LOCK t; COMMIT").works()
    (worker,) = wait_until("the worker to start over", lambda: admin.execute(sleeping).fetchone())
    assert admin.execute(f"SELECT pg_terminate_backend({worker}, 30000)").fetchone()[0]
    admin.execute("ALTER DATABASE icu RESET tests.slow")
    standby.settings["coldfront.engine_metrics_listen"] = ""
    try:
        standby.start()
        with standby.connect() as db:
            wait_until("the replay", lambda: not db.execute("SELECT 1 FROM pg_db_role_setting WHERE setconfig::text ~ 'slow'").fetchone())
        for server in bare, standby:
            twins.db = twins.connect(server=server)
            twins.db.execute("SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'ISO, DMY'; SET extra_float_digits = 3")
            assert not twins.is_served(lookup)
            wait_until("the index", lambda: twins.is_served(lookup))
            assert twins.same(lookup) == [(7,)]
    finally:
        discard(standby)
