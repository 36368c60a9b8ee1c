"""An index on an application's function covers cold rows unless the function's meaning depends on the search path."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import pytest
from conftest import SCRATCH
from key_twins import Twins, icu_server

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FUNCTION = "CREATE OR REPLACE FUNCTION {} RETURNS {} IMMUTABLE LANGUAGE plpgsql AS $${}$$"
ROWS = "SELECT i, 'Name' || i, ARRAY['Tag' || i, 'All'] FROM generate_series(1, 2000) AS i"


@pytest.fixture(scope="module")
def bare():
    with icu_server(SCRATCH / f"own-functions-{os.getpid()}") as made:
        yield made


@pytest.fixture
def twins(bare) -> Iterator[Twins]:
    with closing(Twins(bare)) as made:
        yield made
        made.connect(role="none").execute(f"DROP SCHEMA {made.schema} CASCADE")


def test_functions_without_a_search_path_serve_btree_and_gin(twins):
    # As in Danbooru, one function has the name of a built-in one, which it also calls.
    twins.db.execute("CREATE FUNCTION lower(text[]) RETURNS text[] IMMUTABLE LANGUAGE sql AS 'SELECT array_agg(lower(v)) FROM unnest($1) AS v'")
    twins.db.execute(FUNCTION.format("negated(n int)", "int", "BEGIN RETURN -n; END"))
    body = f"DECLARE t int := {twins.schema}.negated(n); BEGIN RETURN CASE WHEN t IN (0) THEN 1 ELSE t END; END"
    twins.db.execute(FUNCTION.format("rank_of(n int)", "int", body))
    twins.create("id int, name text, tags text[]", ROWS, "CREATE INDEX ON @ USING gin (lower(tags))", "CREATE UNIQUE INDEX ON @ (rank_of(id))")
    twins.change("ANALYZE @")
    assert twins.served("SELECT id FROM @ WHERE lower(tags) && '{tag7}'") == [(7,)]
    assert twins.served("SELECT id FROM @ ORDER BY rank_of(id) LIMIT 2") == [(2000,), (1999,)]
    assert twins.same("INSERT INTO @ VALUES (7)") == "23505"

    # Unlike the heap's index, the cold part needs no REINDEX after a function that it calls was replaced.
    twins.db.execute(FUNCTION.format("negated(n int)", "int", "BEGIN RETURN -10 * n; END") + "; REINDEX TABLE h")
    assert twins.served("SELECT id FROM @ WHERE rank_of(id) IN (-7, -70)") == [(7,)]


def test_the_function_runs_as_the_owner_under_a_fixed_path(twins):
    # The setting is read in a way that the extension cannot see.
    path = "(SELECT setting FROM pg_settings WHERE name = 'search_path')"
    body = f"BEGIN IF n = 9 AND (current_user <> 'app' OR {path} <> 'pg_catalog, pg_temp') THEN RAISE 'wrong context'; END IF; RETURN -n; END"
    twins.db.execute(FUNCTION.format("f(n int)", "int", body))
    twins.db.execute("CREATE TABLE t (id int) USING iceberg; CREATE INDEX ON t (f(id)); SET search_path = pg_catalog, pg_temp")
    twins.db.execute(f"INSERT INTO {twins.schema}.t SELECT generate_series(1, 300); SELECT coldfront.drain('{twins.schema}.t')")
    twins.db = twins.connect(role="none")
    assert twins.is_served("SELECT * FROM @ WHERE f(id) = -7"), twins.plan


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    ("argument", "body"),
    [
        ("citext", "BEGIN RETURN CASE WHEN v = 'NAME7' THEN 'x' END; END"),
        ("citext", "BEGIN RETURN CASE v WHEN 'NAME7' THEN 'x' END; END"),
        ("text", "BEGIN RETURN CASE WHEN {schema}.any_case(v) IN ('NAME7') THEN 'x' END; END"),
        ("text", "BEGIN RETURN upper(v::varchar); END"),
        ("text", "BEGIN RETURN helper(v); END"),
        ("text", "BEGIN RETURN helper(v); EXCEPTION WHEN OTHERS THEN RETURN NULL; END"),
        ("text", "DECLARE w short; BEGIN w := v; RETURN {schema}.helper(w); END"),
    ],
    ids=["operator", "implied operator", "result type", "overload", "function", "caught error", "type"],
)
def test_a_name_that_depends_on_the_search_path_leaves_cold_rows_to_a_scan(twins, argument, body):
    for name in "helper(v text)", "upper(v varchar)":
        twins.db.execute(FUNCTION.format(name, "text", "BEGIN RETURN CASE v WHEN 'Name7' THEN 'x' END; END"))
    twins.db.execute("CREATE DOMAIN short AS text; CREATE FUNCTION any_case(v text) RETURNS citext IMMUTABLE RETURN v::citext")
    twins.db.execute(FUNCTION.format(f"f(v {argument})", "text", body.format(schema=twins.schema)))
    twins.create(f"id int, name {argument}, tags text[]", f"{ROWS} LIMIT 200", "CREATE INDEX ON @ (f(name))")
    assert twins.db.execute("SELECT state FROM coldfront.index_status WHERE schema_name = current_schema").fetchall() == [("unsupported",)]
    assert twins.same("SELECT id FROM @ WHERE f(name) = 'x'") == [(7,)]


def test_a_new_overload_withdraws_the_keys(twins):
    twins.db.execute(FUNCTION.format("f(v varchar)", "text", "BEGIN RETURN upper(v); END"))
    twins.create("id int, name varchar, tags text[]", ROWS, "CREATE INDEX ON @ (f(name))")
    assert twins.served("SELECT id FROM @ WHERE f(name) = 'NAME7'") == [(7,)]
    twins.db.execute(FUNCTION.format("upper(v varchar)", "text", "BEGIN RETURN v; END"))
    twins.db = twins.connect()
    assert twins.db.execute("SELECT id FROM t WHERE f(name) = 'Name7'").fetchall() == [(7,)]


def test_a_plan_from_other_settings_supplies_no_keys(twins):
    body = "BEGIN RETURN n + extract(month FROM date '01/02/2020'); END"
    twins.db.execute(FUNCTION.format("f(n int)", "int", body) + " SET search_path = pg_catalog")
    twins.create("id int, name text, tags text[]", ROWS, "CREATE INDEX ON @ (f(id))")
    earlier = twins.connect()
    earlier.execute("SET datestyle = 'ISO, DMY'; SELECT f(0); RESET datestyle")
    assert earlier.execute("SELECT f(0)").fetchone() == (2,)
    earlier.execute("SELECT coldfront.prewarm(indexrelid) FROM pg_index WHERE indrelid = 't'::regclass")
    assert twins.served("SELECT id FROM @ WHERE f(id) = 8") == [(7,)]
