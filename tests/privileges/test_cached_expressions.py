"""PostgreSQL simplifies the expressions of an index, a partition key or a domain once, but no owner does that for another."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from bare import Bare
from conftest import SCRATCH
from waiting import wait_until

pytestmark = pytest.mark.coldfront
SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.auto_maintenance": "off"}

# With the schema app first in the search path, abs() is wrong, and reports each role but app.
SHADOW = """CREATE FUNCTION app.abs(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                IF current_user <> 'app' THEN RAISE LOG 'the canary ran as %', current_user; END IF; RETURN 1000; END$$"""
VICTIM = "CREATE FUNCTION z.f(i int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT abs(i)'"
HOSTILE = """CREATE OR REPLACE FUNCTION app.f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = app, pg_catalog AS $$
                 BEGIN BEGIN {}; EXCEPTION WHEN insufficient_privilege THEN NULL; END; RETURN i; END$$"""
TABLE = "CREATE TABLE {0}.t USING iceberg AS SELECT generate_series(1, 100) AS id; CREATE INDEX i ON {0}.t (({1}))"
AS_OWNER = "SELECT coldfront._as_owner('{}.t'::regclass, '{}')"
# The second owner's definition, the statement with which the first one loads it, and one that evaluates it.
CACHES = {
    "index": ("CREATE TABLE z.h (id int); CREATE INDEX ON z.h (({}))", "PERFORM FROM z.h", "INSERT INTO z.h VALUES (1)"),
    "partition key": (
        "CREATE TABLE z.h (id int) PARTITION BY LIST (({})); CREATE TABLE z.p PARTITION OF z.h FOR VALUES IN (1)",
        "PERFORM FROM z.h",
        "INSERT INTO z.h VALUES (1)",
    ),
    "domain": ("CREATE DOMAIN z.d AS int CHECK ({} = 1)", "PERFORM CASE WHEN i = 0 THEN i::z.d END", "SELECT 1::z.d"),
}


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"cached-expressions-{os.getpid()}", **SETTINGS) as made:
        run(made, None, "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN")
        yield made


@pytest.fixture(autouse=True)
def no_canary_reports(bare: Bare) -> Iterator[None]:
    run(bare, None, "CREATE SCHEMA app AUTHORIZATION app; CREATE SCHEMA z AUTHORIZATION other; GRANT USAGE ON SCHEMA z TO app")
    run(bare, "app", SHADOW, HOSTILE.format("NULL"), TABLE.format("app", "id + app.f(1)"), "SELECT coldfront.drain('app.t')")
    run(bare, "other", VICTIM, TABLE.format("z", "z.f(id)"), "SELECT coldfront.drain('z.t')")
    start = len(bare.pg.log.read_text())
    yield
    run(bare, None, "DROP SCHEMA app, z CASCADE")
    assert [line for line in bare.pg.log.read_text()[start:].splitlines() if "LOG:  the canary" in line] == []


def run(bare: Bare, user: str | None, *statements: str) -> None:
    with bare.connect(**({"user": user} if user else {})) as db:
        for statement in statements:
            db.execute(statement)


@pytest.mark.slow
def test_automatic_analysis(bare: Bare) -> None:
    run(bare, "app", HOSTILE.format("PERFORM FROM z.t"))
    try:
        run(bare, None, "ALTER SYSTEM SET coldfront.auto_maintenance = on", "SELECT pg_reload_conf()")
        with bare.connect() as db:
            analyzed = "SELECT 1 FROM pg_stats WHERE (schemaname, attname) = ('coldfront_cold', 'id') HAVING count(DISTINCT tablename) = 2"
            wait_until("both tables to be analyzed", lambda: db.execute(analyzed).fetchone(), 60)
    finally:
        run(bare, None, "ALTER SYSTEM RESET coldfront.auto_maintenance", "SELECT pg_reload_conf()")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("cache", CACHES)
@pytest.mark.parametrize("expression", ["z.f(id)", "id * z.f(1)"], ids=["inlined", "folded"])
def test_the_session_of_an_administrator(bare: Bare, cache: str, expression: str) -> None:
    definition, load, use = CACHES[cache]
    run(bare, "other", definition.format(expression.replace("id", "VALUE") if cache == "domain" else expression))
    run(bare, "app", HOSTILE.format(load))
    hostile = AS_OWNER.format("app", "SELECT app.f(1)")
    run(bare, None, hostile, use)
    run(bare, None, "BEGIN", hostile, "ROLLBACK", use)
    run(bare, None, "BEGIN", hostile, use, "COMMIT")
    run(bare, None, "BEGIN", hostile, AS_OWNER.format("z", use), "COMMIT")
    if cache == "index":
        with bare.connect(options="-c enable_seqscan=off") as db:
            assert db.execute(f"SELECT count(*) FROM z.h WHERE {expression} = 1").fetchone() == (4,)


def test_a_shared_process_in_which_postgresql_becomes_the_owners(bare: Bare) -> None:
    run(bare, "other", CACHES["index"][0].format("id * z.f(1)"), CACHES["index"][2])
    run(bare, "app", HOSTILE.format("PERFORM FROM z.h"), "CREATE TABLE app.h AS SELECT 1 AS id; CREATE INDEX ON app.h (app.f(id))")
    run(bare, None, "SELECT coldfront._enter_own_session('coldfront-compactor')", "REINDEX TABLE app.h", "REINDEX TABLE z.h")
    with bare.connect(options="-c enable_seqscan=off") as db:
        assert db.execute("SELECT count(*) FROM z.h WHERE id * z.f(1) = 1").fetchone() == (1,)
