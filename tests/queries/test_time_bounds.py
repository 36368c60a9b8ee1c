"""A column that is compared with a value of another date or time type limits what the engine reads and returns."""

import itertools
import os

import pytest
from conftest import SCRATCH
from forced_plans import nodes
from orders import Shop

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TYPES = {"d": "date", "ts": "timestamp", "tz": "timestamptz"}
PAIRS = [(column, TYPES[other]) for column, other in itertools.permutations(TYPES, 2)]
# Local times at which the clock skips or repeats an hour, half an hour, midnight or a whole day.
CHANGES = {
    "America/New_York": ["2021-03-14 02:00", "2021-11-07 01:00", "2600-03-09 02:00"],
    "Australia/Lord_Howe": ["2021-10-03 02:00", "2021-04-04 01:30"],
    "America/Sao_Paulo": ["2017-10-15 00:00", "2018-02-17 23:00"],
    "Pacific/Apia": ["2011-12-30 00:00"],
    "AAA-100BBB,M3.2.0,M11.1.0": ["2021-03-14 02:00"],
}
EXTREMES = {"date": ["5874897-12-31", "294277-01-01"], "timestamp": ["294276-12-31 23:59:59.999999"], "timestamptz": ["294276-12-31 23:59:59+00"]}


@pytest.fixture(scope="module")
def bare():
    with Shop(SCRATCH / f"time-bounds-{os.getpid()}", timezone="UTC") as bare, bare.connect() as db:
        db.execute("""CREATE TABLE heap AS SELECT row_number() OVER () AS id, t::date AS d, t AS ts, t::timestamptz AS tz
                        FROM (SELECT c + n * interval '15 min' FROM unnest(%s::timestamp[]) AS c, generate_series(-500, 200) AS n
                              UNION ALL VALUES (NULL::timestamp), ('4714-11-24 BC'), ('200000-01-01')) AS v (t)""".replace(
            "%s", f"'{{{','.join(itertools.chain(*CHANGES.values()))}}}'"))
        db.execute("""INSERT INTO heap (id, d) VALUES (-1, '5874897-12-31'), (-2, '294277-01-01');
                      CREATE TABLE lake USING iceberg AS TABLE heap;
                      CREATE TABLE events_heap AS SELECT i AS id, t::date AS d, t AS ts, t::timestamptz AS tz
                        FROM generate_series(1, 6000) AS i,
                             LATERAL (SELECT CASE WHEN i <= 200 THEN localtimestamp ELSE '2022-01-01' END - i * interval '3 hours') AS v (t);
                      CREATE TABLE events AS TABLE events_heap""")
        db.execute("SELECT coldfront.drain('lake')")
        db.execute("CALL coldfront.tier_table('events', time_column => 'tz', hot_period => '30 days')")
        db.execute("CALL coldfront.archive_now('events')")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        yield db


def cold_scan(db, statement):
    plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}").fetchone()[0][0]["Plan"]
    (scan,) = (node for node in nodes(plan) if "Engine Rows" in node)
    return scan


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("zone", CHANGES)
def test_the_engine_agrees_with_a_heap_where_the_clock_changes(db, zone):
    db.execute(f"SET TimeZone = '{zone}'")
    for column, kind in PAIRS:
        steps = ["-1 day", "0", "1 day"] if kind == "date" else ["-1 us", "0", "15 min", "1 hour", "75 min", "30 hours"]
        values = [f"('{time}'::{kind} + interval '{step}')::{kind}" for time in CHANGES[zone] for step in steps]
        values += [f"'{value}'::{kind}" for value in ["infinity", "-infinity", "4714-11-30 BC", *EXTREMES[kind]]]
        values.append(f"nullif(now(), now())::{kind}")
        tests = [f"({test}) IS {truth}" for value in values for test, truth in [
            (f"{column} < {value}", "TRUE"), (f"{value} < {column}", "FALSE"), (f"{column} = {value}", "TRUE"), (f"{column} <> {value}", "TRUE")]]
        query = f"SELECT {', '.join(f'sum(id) FILTER (WHERE {test})' for test in tests)} FROM "
        found, expected = (dict(zip(tests, db.execute(query + table).fetchone(), strict=True)) for table in ("lake", "heap"))
        assert found == expected
    scan = cold_scan(db, query + "lake")
    assert scan["Engine Rows"] == 1 and "Engine Fallback" not in scan


@pytest.mark.parametrize(("column", "kind"), PAIRS)
@pytest.mark.parametrize("statement", ["UPDATE {} SET id = 0 WHERE {}", "SELECT id FROM {} WHERE {} AND random() < 2"])
def test_the_engine_returns_only_the_rows_within_a_bound(db, statement, column, kind):
    db.execute("SET TimeZone = 'America/New_York'")
    # The planner cannot fold this bound, although it is the same on every day.
    condition = f"{column} < (timestamptz '2020-02-01 12:34' + (now() - now()))::{kind}"
    with db.transaction(force_rollback=True):
        expected = db.execute(statement.format("events_heap", condition)).rowcount
        assert 0 < expected == cold_scan(db, statement.format("events", condition))["Engine Rows"] < 500


def test_a_query_skips_files_by_a_bound_of_another_type(db):
    scan = cold_scan(db, "SELECT count(DISTINCT id) FROM lake WHERE ts < timestamptz '4714-11-24 00:00+00 BC'")
    assert scan["Engine Files"] == 0 < scan["Engine Files Pruned"]


def test_a_cached_plan_follows_the_time_zone(db):
    db.execute("SET plan_cache_mode = force_generic_plan")
    for table in "heap", "lake":
        db.execute(f"PREPARE {table} (date) AS SELECT sum(id) FROM {table} WHERE (tz < $1 OR ts = $1) AND random() < 2")
    for zone, day in itertools.product(CHANGES, ["'2021-03-14'", "NULL"]):
        db.execute(f"SET TimeZone = '{zone}'")
        assert db.execute(f"EXECUTE lake({day})").fetchall() == db.execute(f"EXECUTE heap({day})").fetchall()


def test_undrained_rows_and_bounds_from_an_outer_query(db):
    query = """SELECT (SELECT array_agg(id ORDER BY id) FROM {} WHERE tz = day AND id > -9)
                 FROM (SELECT date '2021-03-01' + i FROM generate_series(1, 40) AS i) AS v (day) WHERE random() < 2"""
    with db.transaction(force_rollback=True):
        for table in "heap", "lake":
            db.execute(f"INSERT INTO {table} (id, tz) VALUES (-3, '2021-03-30'), (-4, '2021-03-30 00:01')")
        assert db.execute(query.format("lake")).fetchall() == db.execute(query.format("heap")).fetchall()
        assert "Engine Rows Kept For All Scans" in cold_scan(db, query.format("lake"))


def test_an_infinite_hot_row_is_compared_by_postgres(db):
    query = "SELECT count(DISTINCT id) FROM {} WHERE ts >= timestamptz 'infinity' OR ts <= date '-infinity'"
    with db.transaction(force_rollback=True):
        db.execute("INSERT INTO events VALUES (-1, NULL, 'infinity', now()), (-2, NULL, '-infinity', now())")
        assert db.execute(query.format("events")).fetchone() == (2,)


@pytest.mark.parametrize(("kind", "other"), list(itertools.product(TYPES.values(), repeat=2)))
def test_the_infinite_values_of_a_function_are_compared_as_in_postgres(db, kind, other):
    rows = f"SELECT unnest(ARRAY['-infinity', '2020-01-01', 'infinity']::{kind}[]) AS t"
    values = [f"{other} 'infinity'", f"{other} '-infinity'", f"current_setting('test.bound')::{other}"]
    tests = [test.format(value) for value in values for test in ["t = {}", "t <= {}", "t >= {}", "NOT (t < {})", "t = ANY (ARRAY[{}])"]]
    db.execute("SET test.bound = 'infinity'")
    for test in [*tests, "t > date '5874897-12-31'", "to_char(t, 'YYYY') IS NULL"]:
        found, expected = (db.execute(f"SELECT t::text FROM {source} WHERE {test} ORDER BY 1").fetchall() for source in (
            f"coldfront.typed_query($${rows}$$) AS x (t {kind})", f"({rows}) AS x"))
        assert found == expected, test
