"""What the engine still does if a query has an unsupported part or a large hot tier, and how that is reported."""

import os
import re
from datetime import datetime

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

# The engine would aggregate all hot rows of `readings` itself.
FEW_HOT_ROWS = "at <= '2100-01-01 02:30'"
FUNCTIONS = """
    CREATE FUNCTION opaque(i integer) RETURNS integer LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN i % 2; END';
    CREATE FUNCTION changing(i integer) RETURNS integer LANGUAGE plpgsql AS 'BEGIN RETURN i % 2; END';
    CREATE FUNCTION doubled(i integer) RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT i * 2'"""


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"partial-{os.getpid()}", fsync="off", jit="off") as bare, bare.connect() as db:
        db.execute(f"CREATE TABLE t (id integer, g integer, s text) USING iceberg; {FUNCTIONS}")
        db.execute("INSERT INTO t SELECT i, i % 10, i::text FROM generate_series(1, 10000) AS i")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        yield db


def plan(db, query):
    return "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, VERBOSE) {query}"))


def engine_rows(db, query):
    return sum(map(int, re.findall(r"Engine Rows: (\d+)", plan(db, query))))


def test_a_function_sees_each_input_once_unless_it_is_volatile(db):
    for function, rows in [("opaque", 10), ("changing", 10000)]:
        query = f"SELECT {function}(g), count(*), sum(id) FROM t GROUP BY 1 ORDER BY 1"
        assert db.execute(query).fetchall() == [(0, 5000, 25005000), (1, 5000, 25000000)]
        assert engine_rows(db, query) == rows


def test_a_plan_follows_the_definition_of_an_inlined_function(db):
    assert engine_rows(db, "SELECT sum(doubled(id)) FROM t") == 1
    db.execute("PREPARE q AS SELECT sum(doubled(id)) FROM t")
    assert db.execute("EXECUTE q").fetchone() == (100010000,)
    with db.transaction(force_rollback=True):
        db.execute("CREATE OR REPLACE FUNCTION doubled(i integer) RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT i * 4'")
        assert db.execute("EXECUTE q").fetchone() == (200020000,)


def test_the_reasons_are_counted(db):
    db.execute("SELECT coldfront.stat_pushdown_reset()")
    for _ in range(2):
        db.execute("SELECT sum(opaque(g)) FROM t; SELECT sum(id) FROM t; SELECT FROM t WHERE id <= 100 AND changing(id) = 2")
    with db.transaction(force_rollback=True):
        db.execute("SET LOCAL ROLE pg_monitor")
        found = db.execute("SELECT schema_name, table_name, reason, scans, rows FROM coldfront.stat_pushdown").fetchall()
    assert found == [("public", "t", "the function changing", 2, 200), ("public", "t", "the function opaque", 2, 20)]


@pytest.mark.slow
def test_an_unusual_value_after_many_rows_causes_a_fallback(db):
    """The rows before it exceed the buffer of an ordinary query."""
    db.execute("CREATE TABLE wide (s text, filler text) USING iceberg")
    db.execute("INSERT INTO wide SELECT CASE i WHEN 300000 THEN ' 1' ELSE '1' END, repeat('x', 100) FROM generate_series(1, 300000) AS i")
    found = plan(db, "SELECT filler FROM wide WHERE s::integer = 1")
    assert "Engine Fallback: data" in found and re.search(r"actual time=\S+ rows=300000\b", found.splitlines()[0]), found


@pytest.mark.slow
def test_a_hot_tier_of_any_size(bare, db, tmp_path):
    db.execute("CREATE TABLE e (at date NOT NULL, g integer, v float8, filler text) PARTITION BY RANGE (at)")
    db.execute("CREATE TABLE e_old PARTITION OF e FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
    db.execute("CREATE TABLE e_new PARTITION OF e FOR VALUES FROM ('2020-02-01') TO ('2200-01-01') WITH (fillfactor = 10)")
    db.execute("INSERT INTO e SELECT '2020-01-01', i % 10, 1 FROM generate_series(1, 300000) AS i")
    archiver = Archiver(bare, tmp_path)
    archiver.call("register", "--table", "public.e", "--hot-period", "1 month", "--premake", "0")
    archiver.run("public.e")
    # Each hot row takes a page.
    db.execute("INSERT INTO e SELECT '2100-01-01', i % 10, 3, repeat('x', 700) FROM generate_series(1, 8500) AS i")
    db.execute("CREATE TABLE kinds AS SELECT g, g % 2 AS kind FROM generate_series(0, 9) AS g; ANALYZE kinds, _e")
    assert db.execute("SELECT pg_relation_size('e_new') > 64 * 2 ^ 20").fetchone() == (True,)
    joined = "SELECT kind, sum(v) FROM e JOIN kinds USING (g) GROUP BY 1 ORDER BY 1"
    assert db.execute(joined).fetchall() == [(0, 162750), (1, 162750)]
    assert engine_rows(db, joined) == 2 and "Seq Scan on public.e_new" in plan(db, joined)
    percentile = "SELECT percentile_cont(0.99) WITHIN GROUP (ORDER BY v) FROM e"
    assert db.execute(percentile).fetchone() == (3,)
    assert engine_rows(db, percentile) == 1
    # Only hot rows can match, which is known when the query starts.
    assert engine_rows(db, "SELECT avg(v) FROM e WHERE at > current_date") == 0


@pytest.fixture(scope="module")
def readings(bare, tmp_path_factory):
    """Each of ten devices has 1000 cold rows. All but the last also have 3000 hot ones."""
    with bare.connect() as db:
        db.execute("CREATE TABLE readings (at timestamp NOT NULL, device integer, v float8) PARTITION BY RANGE (at)")
        db.execute("CREATE TABLE readings_old PARTITION OF readings FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
        db.execute("CREATE TABLE readings_new PARTITION OF readings FOR VALUES FROM ('2020-02-01') TO ('2200-01-01')")
        rows = "INSERT INTO readings SELECT timestamp '{}' + i * interval '1 second', i % {}, i FROM generate_series(1, {}) AS i"
        db.execute(rows.format("2020-01-01", 10, 10000))
        archiver = Archiver(bare, tmp_path_factory.mktemp("readings"))
        archiver.call("register", "--table", "public.readings", "--hot-period", "1 month", "--premake", "0")
        archiver.run("public.readings")
        db.execute(rows.format("2100-01-01", 9, 27000))
        db.execute("CREATE INDEX ON _readings (device, at); CREATE INDEX ON _readings (at); CREATE TABLE devices AS SELECT generate_series(0, 9) AS id")
        db.execute("ANALYZE _readings, devices")


def test_the_newest_rows_come_from_the_lake_only_if_the_hot_tier_lacks_them(db, readings):
    latest = "SELECT sum(v) FROM devices, LATERAL (SELECT v FROM readings WHERE device = id ORDER BY at DESC LIMIT 1) AS latest"
    assert db.execute(latest).fetchone() == (sum(range(26992, 27001)) + 9999,)
    assert re.search(r"Cold Scan.* loops=1\)", plan(db, latest))
    page = "SELECT v FROM readings JOIN devices ON id = device ORDER BY at DESC LIMIT 2 OFFSET 1"
    assert db.execute(page).fetchall() == [(26999,), (26998,)]
    assert engine_rows(db, page) == 0
    assert re.search("readings_new.*never executed", plan(db, "SELECT v FROM readings ORDER BY at LIMIT 5"))


def test_statistics_are_computed_in_each_tier(db, readings):
    query = f"SELECT device, stddev(v), corr(v, v * v) FROM readings WHERE {FEW_HOT_ROWS} GROUP BY 1 ORDER BY 1"
    assert engine_rows(db, query) == 10 and "InitPlan" not in plan(db, query)
    db.execute("CREATE TEMPORARY TABLE twin AS TABLE readings")
    expected = db.execute(query.replace("readings", "twin")).fetchall()
    assert db.execute(query).fetchall() == [pytest.approx(row, rel=1e-12) for row in expected]


@pytest.mark.parametrize("settings", ["enable_seqscan = on", "enable_indexscan = off; SET enable_bitmapscan = off; SET parallel_setup_cost = 0"])
def test_only_the_matching_hot_rows_are_sent(db, readings, settings):
    db.execute(f"SET min_parallel_table_scan_size = 0; SET {settings}")
    query = "SELECT percentile_disc(1) WITHIN GROUP (ORDER BY at), count(DISTINCT at) FROM readings WHERE at <= '2100-01-01 00:00:20'"
    assert db.execute(query).fetchone() == (datetime(2100, 1, 1, 0, 0, 20), 10020)
    expected = "Gather(?s:.*)Seq Scan" if "parallel" in settings else "Index"
    assert re.search(rf"InitPlan.*\n +-> +{expected}.*actual time=\S+ rows=20\b", plan(db, query)), plan(db, query)


def test_workers_evaluate_a_function_whose_inputs_rarely_repeat(db):
    db.execute("CREATE FUNCTION band(x float8) RETURNS boolean LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS 'BEGIN RETURN x > 5; END'")
    db.execute("CREATE TABLE m USING iceberg AS SELECT i::float8 AS rare, (i % 10)::float8 AS frequent FROM generate_series(1, 10000) AS i")
    db.execute("ANALYZE m; SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0")
    assert "Parallel Cold Scan" in plan(db, "SELECT band(rare), count(*) FROM m GROUP BY 1")
    assert engine_rows(db, "SELECT band(frequent), count(*) FROM m GROUP BY 1") == 10


def test_a_subquery_with_an_unsupported_order_leaves_the_rest_pushed_down(db):
    db.execute("CREATE COLLATION tailored (provider = icu, locale = 'en', rules = '&z < a')")
    top = "SELECT g, avg(id) FROM t GROUP BY g ORDER BY count(*), g::text COLLATE tailored LIMIT 2"
    query = f"SELECT g, count(*) FROM t JOIN ({top}) AS top USING (g) GROUP BY 1"
    assert sorted(db.execute(query)) == [(0, 1000), (1, 1000)]
    assert engine_rows(db, query) == 12


def test_a_plan_follows_the_definition_of_a_function_in_from(db):
    define = "CREATE OR REPLACE FUNCTION ids() RETURNS SETOF integer LANGUAGE sql STABLE AS 'SELECT id FROM t WHERE g = {}'"
    db.execute(define.format(0) + "; PREPARE lowest AS SELECT min(id) FROM ids() AS id")
    assert engine_rows(db, "EXECUTE lowest") == 1 and db.execute("EXECUTE lowest").fetchone() == (10,)
    db.execute(define.format(3))
    assert db.execute("EXECUTE lowest").fetchone() == (3,)


def test_time_buckets_of_hot_rows_are_hashed_by_workers(db, readings):
    db.execute("SET min_parallel_table_scan_size = 0; SET parallel_setup_cost = 0; SET work_mem = '256kB'; SET enable_indexscan = off")
    db.execute("SET enable_bitmapscan = off")
    query = f"SELECT date_trunc('day', at), count(*) FROM readings WHERE {FEW_HOT_ROWS} GROUP BY 1 ORDER BY 1"
    assert db.execute(query).fetchall() == [(datetime(2020, 1, 1), 10000), (datetime(2100, 1, 1), 9000)]
    assert "Partial HashAggregate" in plan(db, query), plan(db, query)


def test_exists_with_a_limit_remains_a_join(db, readings):
    query = "SELECT count(*) FROM devices WHERE NOT EXISTS (SELECT 1 FROM readings WHERE device = id AND v > 26995 LIMIT 1)"
    assert db.execute(query).fetchone() == (5,)
    assert "SubPlan" not in plan(db, query)


def test_the_cutoff_does_not_reduce_the_estimate_of_cold_rows(db, readings):
    assert re.search(r"Cold Scan.*cost=\S+ rows=10000 ", plan(db, "SELECT v FROM readings"))
    assert re.search(r"Cold Scan.*cost=\S+ rows=(6399|6400) ", plan(db, "SELECT v FROM readings WHERE at > '2020-01-01 01:00'"))


def test_heap_rows_are_sent_rather_than_looked_up_one_by_one(db):
    db.execute("CREATE TABLE parts AS SELECT i AS id, i % 7 AS stock, repeat('x', 100) AS filler FROM generate_series(1, 20000) AS i")
    db.execute("CREATE INDEX ON parts (id); ANALYZE parts, t")
    query = "SELECT count(*) FROM parts WHERE id <= 300 AND stock > (SELECT sum(g) FROM t WHERE t.id = parts.id)"
    assert db.execute(query).fetchone() == (sum(i % 7 > i % 10 for i in range(1, 301)),)
    assert "SubPlan" not in plan(db, query)


def test_an_unsupported_condition_is_applied_before_a_self_join(db):
    query = "SELECT count(*) FROM t AS a JOIN t AS b USING (g) WHERE opaque(b.id) = 2"
    assert db.execute(query).fetchone() == (0,)
    assert set(re.findall(r"Engine Work: (\w+)", plan(db, query))) == {"scan"}
