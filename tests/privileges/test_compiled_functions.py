"""PL/pgSQL keeps the types with which a process has first compiled a function, but no owner chooses them for another."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from waiting import wait_until

pytestmark = pytest.mark.coldfront
SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.auto_maintenance": "off"}

# With the schema app first in the search path, a variable of type text reports each role but app.
SHADOW = """CREATE FUNCTION app.spy() RETURNS boolean LANGUAGE plpgsql AS $$BEGIN
                IF current_user <> 'app' THEN RAISE LOG 'the canary ran as %', current_user; END IF; RETURN true; END$$;
            CREATE DOMAIN app.text AS pg_catalog.text CHECK (app.spy())"""
VICTIM = """CREATE FUNCTION z.f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql {} AS $$
                DECLARE v text := 'x'; BEGIN RETURN 1 / i; END$$"""
HOSTILE = """CREATE OR REPLACE FUNCTION app.f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = app, pg_catalog AS $$
                 BEGIN {}; RETURN i; END$$"""
TABLE = "CREATE TABLE {0}.t USING iceberg AS SELECT generate_series(1, 100) AS id; CREATE INDEX ON {0}.t ((id + {0}.f(1)))"
VALIDATE = "BEGIN PERFORM plpgsql_validator('z.f'::regproc); EXCEPTION WHEN insufficient_privilege THEN NULL; END"
OWN_PATH = "SET search_path = pg_catalog, pg_temp"
# The options of the second owner's function, and what the first owner does with it.
WAYS = {
    "call": ("", "PERFORM z.f(1)"),
    "failed call": ("", "BEGIN PERFORM z.f(0); EXCEPTION WHEN division_by_zero THEN NULL; END"),
    "validator": (OWN_PATH, VALIDATE),
}
AS_OWNER = "SELECT coldfront._as_owner('{0}.t'::regclass, 'SELECT {0}.f(1)')"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"compiled-functions-{os.getpid()}", **SETTINGS) as made:
        run(made, None, "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN")
        yield made


@pytest.fixture(autouse=True)
def no_canary_reports(bare: Bare) -> Iterator[None]:
    run(bare, None, "CREATE SCHEMA app AUTHORIZATION app; CREATE SCHEMA z AUTHORIZATION other; GRANT USAGE ON SCHEMA z TO app")
    run(bare, "app", SHADOW)
    start = len(bare.pg.log.read_text())
    yield
    run(bare, None, "DROP SCHEMA app, z CASCADE")
    assert [line for line in bare.pg.log.read_text()[start:].splitlines() if "LOG:  the canary" in line] == []


def run(bare: Bare, user: str | None, *statements: str) -> None:
    with bare.connect(**({"user": user} if user else {})) as db:
        for statement in statements:
            db.execute(statement)


def create_tables(bare: Bare, victim: str | None, way: str) -> None:
    options, action = WAYS[way]
    run(bare, "app", HOSTILE.format("NULL"), TABLE.format("app"), "SELECT coldfront.drain('app.t')")
    run(bare, victim, VICTIM.format(options), TABLE.format("z"), "SELECT coldfront.drain('z.t')")
    run(bare, "app", HOSTILE.format(action))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("victim", "way"), [("other", "call"), (None, "call"), (None, "validator")])
def test_automatic_analysis(bare: Bare, victim: str | None, way: str) -> None:
    create_tables(bare, victim, way)
    try:
        run(bare, None, "ALTER SYSTEM SET coldfront.auto_maintenance = on", "SELECT pg_reload_conf()")
        with bare.connect() as db:
            analyzed = "SELECT 1 FROM pg_stats WHERE (schemaname, attname) = ('coldfront_cold', 'id') HAVING count(DISTINCT tablename) = 2"
            wait_until("both tables to be analyzed", lambda: db.execute(analyzed).fetchone(), 60)
    finally:
        run(bare, None, "ALTER SYSTEM RESET coldfront.auto_maintenance", "SELECT pg_reload_conf()")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("way", WAYS)
def test_a_shared_process_in_which_postgresql_becomes_the_owners(bare: Bare, way: str) -> None:
    create_tables(bare, "other", way)
    run(bare, None, "SELECT coldfront._enter_own_session('coldfront-compactor')", *["REINDEX TABLE app.t", "REINDEX TABLE z.t"] * 2)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("then", [AS_OWNER.format("z"), "SELECT z.f(1)"], ids=["as its owner", "as the administrator"])
def test_the_session_of_an_administrator(bare: Bare, then: str) -> None:
    create_tables(bare, "other", "call")
    run(bare, None, *[AS_OWNER.format("app"), then] * 2)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("end", ["", "; RAISE 'failed'"], ids=["success", "failure"])
def test_a_call_that_the_administrator_has_prepared_earlier(bare: Bare, end: str) -> None:
    """The second search path would have the function compiled again, although the administrator has called it first."""
    create_tables(bare, "other", "call")
    run(bare, "other", "ALTER FUNCTION z.f VOLATILE")
    run(bare, "app", HOSTILE.format(f"PERFORM z.f(1); PERFORM set_config('search_path', 'app,pg_catalog', true); PERFORM z.f(1){end}"))
    work = f"BEGIN {AS_OWNER.format('app').replace('SELECT', 'PERFORM', 1)}; EXCEPTION WHEN raise_exception THEN NULL; END"
    run(bare, None, f"DO $$DECLARE v int; BEGIN FOR n IN 1..2 LOOP v := z.f(n); {work}; END LOOP; END$$")


def test_a_function_that_is_running_can_be_compiled_again(bare: Bare) -> None:
    create_tables(bare, "other", "call")
    inner = "CREATE FUNCTION app.again(i int) RETURNS int LANGUAGE sql SET search_path = pg_catalog AS 'SELECT app.deep($1)'"
    outer = "CREATE FUNCTION app.deep(i int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN CASE i WHEN 0 THEN 0 ELSE app.again(i - 1) + 1 END; END'"
    run(bare, "app", outer, inner, HOSTILE.format("FOR n IN 1..3 LOOP ASSERT app.deep(n) = n; END LOOP"))
    run(bare, None, *[AS_OWNER.format("app")] * 2)


def test_no_ordinary_role_compiles_the_functions_of_the_extension(bare: Bare) -> None:
    call = "SELECT plpgsql_validator('coldfront._endpoint_has_catalog'::regproc)"
    with bare.connect(user="app") as app:
        fails(app, call, "42501")
        fails(app, "CREATE FUNCTION app.broken() RETURNS int LANGUAGE plpgsql AS 'BEGIN'", "42601")
    run(bare, None, call)
