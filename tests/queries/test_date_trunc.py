"""The engine's `date_trunc` and local times remember their last range, and still equal PostgreSQL's in any order of the rows."""

import os

import pytest
from conftest import SCRATCH
from orders import Shop
from probe import is_one_engine_query

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

UNITS = ["second", "minute", "hour", "day", "week", "month", "quarter", "year"]
# These have changes at midnight or by half an hour, a skipped day, and offsets with minutes or seconds.
ZONES = ["UTC", "America/New_York", "America/Sao_Paulo", "America/Havana", "Australia/Lord_Howe", "Pacific/Apia", "Asia/Kathmandu", "<-03>3:07"]
# Changes of those zones, ends of months, and the time from which the engine repeats a zone's rules.
DAYS = """2024-03-10, 2024-11-03, 2017-10-15, 2018-02-18, 2024-04-06, 2024-10-05, 2011-12-30, 1985-12-31, 1883-11-18, 1970-01-01, 2000-02-29,
          2100-03-01, 2024-07-01, 2500-01-01, 2900-01-01, 2824-11-03, 12024-03-10, 0001-01-01, 0005-03-01 BC, 4700-01-01 BC"""
INSTANTS = f"""
    SELECT (day || ' UTC')::timestamptz + step * interval '30 minutes' - early * interval '1 microsecond' AS at
      FROM unnest('{{{DAYS}}}'::text[]) AS day, generate_series(-30, 60) AS step, generate_series(0, 1) AS early
    UNION ALL SELECT NULL"""


@pytest.fixture(scope="module")
def db():
    with Shop(SCRATCH / f"date-trunc-{os.getpid()}", jit="off") as bare, bare.connect(prepare_threshold=None) as db:
        db.execute("SET TimeZone = 'UTC'; CREATE TABLE heap (id serial, at timestamptz); CREATE TABLE lake (id integer, at timestamptz) USING iceberg")
        for order in ("at", "at DESC", "md5(at::text)"):
            db.execute(f"INSERT INTO heap (at) SELECT at FROM ({INSTANTS}) AS x ORDER BY {order}")
        db.execute("INSERT INTO lake SELECT * FROM heap ORDER BY id")
        db.execute("SELECT coldfront.drain('lake')")
        yield db


@pytest.mark.parametrize("zone", ZONES)
def test_every_unit_around_the_changes_of_a_zone(db, zone):
    db.execute("SELECT set_config('TimeZone', %s, false)", [zone])
    values = [f"date_trunc('{unit}', at)" for unit in UNITS] + ["date_trunc('day', at, 'Europe/Berlin')", "at::timestamp"]
    # The aggregates keep the functions from being left to PostgreSQL.
    query = f"SELECT id, {', '.join(f'min({value})' for value in values)} FROM {{}} GROUP BY id ORDER BY id"
    plan = "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, VERBOSE) " + query.format("lake")))
    assert is_one_engine_query(plan) and plan.count("coldfront_date_trunc(") == len(UNITS) + 1 and "Fallback" not in plan, plan
    results = [db.execute(query.format(table), binary=True).pgresult for table in ("lake", "heap")]
    found, expected = ([[done.get_value(row, at) for at in range(done.nfields)] for row in range(done.ntuples)] for done in results)
    assert found == expected
