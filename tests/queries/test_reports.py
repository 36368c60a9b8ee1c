"""The engine orders strings under linguistic collations, takes percentiles of any numeric, and runs the reports on tiered
tables that gain nothing from an aggregation for each tier. Generated columns stand in for their expressions."""

import os
import re
import subprocess

import psycopg
import pyarrow
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

LAYOUTS = ("decoupled", "by_rows", "by_partitions")
ROWS = 12_000
PLAN = "plan text GENERATED ALWAYS AS (props ->> 'plan') STORED"
COLUMNS = f"""id integer, at date NOT NULL, g integer, word text COLLATE "en-x-icu", s text, code char(6), n numeric, props jsonb, {PLAN},
    seats integer GENERATED ALWAYS AS ((props ->> 'seats')::integer) STORED,
    load float8 GENERATED ALWAYS AS ((props ->> 'load')::float8) STORED,
    tier text GENERATED ALWAYS AS (coalesce(props ->> 'tier', 'none')) STORED,
    short varchar(2) GENERATED ALWAYS AS (props ->> 'padded') STORED"""
# Some of these differ only in their bytes, and others sort differently in Czech or as numbers.
WORDS = ["a", "A", "ä", "a\u0308", "a\u200b", "b", "B", "ch", "cz", "h", "Z", "", " a", "_b", "-", "10", "9"]
WORDS += ["ß", "ss", "Ω", "😀", '"\\', "NULL", "\ufdfa" * 30, None]
FILL = f"""
    INSERT INTO heap.t SELECT i, CASE i %% 4 WHEN 0 THEN date '2100-01-01' ELSE '2020-01-01' END + i %% 28, i %% 7, w, w || i * 7919 %% 5003, left(w, 3),
        CASE WHEN i %% 7 <> 3 THEN (i * i %% 1009 - 400) / 7.0 * ('{{1,1e30,1e-25}}'::numeric[])[1 + i %% 3] END,
        jsonb_build_object('plan', ('{{free,pro}}'::text[])[i %% 3], 'seats', i %% 5, 'load', ('{{-0,1.5}}'::text[])[1 + i %% 2], 'padded', 'x   ')
    FROM generate_series(1, {ROWS}) AS i, LATERAL (SELECT (%s::text[])[1 + i * 31 %% 101 %% {len(WORDS)}]) AS words (w)"""
COLLATIONS = """
    CREATE COLLATION numbers (provider = icu, locale = 'en-u-kn-ka-shifted-ks-level1');
    CREATE COLLATION libc (provider = libc, locale = 'en_US.UTF-8');
    CREATE COLLATION tailored (provider = icu, locale = 'en', rules = '&Z < a');
    CREATE COLLATION caseless (provider = icu, locale = 'en-u-ks-level2', deterministic = false)"""


@pytest.fixture(scope="module")
def bare():
    bare = Bare(SCRATCH / f"reports-{os.getpid()}", fsync="off", jit="off")
    locales = bare.dir / "locales"
    locales.mkdir(parents=True)
    subprocess.run(["localedef", "-i", "en_US", "-f", "UTF-8", locales / "en_US.UTF-8"], check=True)
    bare.pg.variables["LOCPATH"] = f"{locales}:/usr/lib/locale"
    with bare, bare.connect() as db:
        db.execute("".join(f"CREATE SCHEMA {name};" for name in ("heap", *LAYOUTS)) + COLLATIONS)
        db.execute(f"""
            CREATE TABLE heap.t ({COLUMNS}); CREATE TABLE decoupled.t ({COLUMNS}) USING iceberg; CREATE TABLE by_rows.t ({COLUMNS});
            CREATE TABLE by_partitions.t ({COLUMNS}) PARTITION BY RANGE (at);
            CREATE TABLE by_partitions.old PARTITION OF by_partitions.t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
            CREATE TABLE by_partitions.new PARTITION OF by_partitions.t FOR VALUES FROM ('2020-02-01') TO ('2200-01-01')""")
        db.execute(FILL, [WORDS])
        for layout in LAYOUTS:
            db.execute(f"INSERT INTO {layout}.t SELECT id, at, g, word, s, code, n, props FROM heap.t")
            if layout == "decoupled":
                db.execute("SELECT coldfront.drain('decoupled.t')")
            else:
                db.execute(f"CALL coldfront.tier_table('{layout}.t', time_column => 'at', hot_period => '30 days', method => '{layout.removeprefix('by_')}')")
                Archiver(bare, bare.dir).run(f"{layout}.t")
            db.execute(f"ANALYZE {layout}.t")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        yield db


def plan(db, query):
    return "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, VERBOSE, COSTS OFF, TIMING OFF) {query}"))


def compared_plans(db, query, layouts=LAYOUTS):
    """Checks that each layout returns the heap's rows, including the scales of numerics, and returns its plan."""
    db.execute("SET search_path = heap, public")
    expected, plans = list(map(repr, db.execute(query))), []
    for layout in layouts:
        db.execute(f"SET search_path = {layout}, public")
        plans.append(f"{query}\n{plan(db, query)}")
        assert list(map(repr, db.execute(query))) == expected, plans[-1]
    return plans


def assert_reduced(db, query, most=100, layouts=LAYOUTS):
    for found in compared_plans(db, query, layouts):
        assert "Engine Fallback" not in found and 0 < sum(map(int, re.findall(r"Engine Rows: (\d+)", found))) <= most, found


@pytest.mark.slow
def test_strings_are_compared_in_the_engine(db):
    for collation in ['"en-x-icu"', '"cs-x-icu"', "numbers", "libc"]:
        for query in [
            "SELECT g, min(s $), max(s $), min(DISTINCT word $) FILTER (WHERE g > 1 AND word <> '') FROM t GROUP BY 1 ORDER BY 1",
            "SELECT max(code $) FROM t",
            "SELECT min(s $), max(s $) FROM t WHERE s $ > 'ch' AND (word $, id) <= ('ss', 500)",
            "SELECT count(DISTINCT m), sum(length(m)) FROM (SELECT max(s $) OVER (PARTITION BY g ORDER BY id ROWS 40 PRECEDING) FROM t) AS w (m)",
            "SELECT mode() WITHIN GROUP (ORDER BY word $), percentile_disc('{0.3,NULL,1}'::float8[]) WITHIN GROUP (ORDER BY s $ DESC) FROM t",
            "SELECT id, s FROM t WHERE g <> 2 ORDER BY s $, id LIMIT 20 OFFSET 5",
            "SELECT id, id, word FROM t ORDER BY word $ DESC NULLS LAST, id DESC LIMIT 600",
            "SELECT id FROM t ORDER BY code $ DESC, id LIMIT 500",
        ]:
            assert_reduced(db, query.replace("$", f"COLLATE {collation}"), ROWS // 2 if collation == "libc" and "LIMIT" in query else 600)


@pytest.mark.slow
def test_only_the_rows_of_the_result_count_toward_a_limit(db):
    for collation in ["numbers", "libc"]:
        for query in [
            "SELECT a.id FROM t AS a JOIN t AS b ON b.id = a.id * 50 ORDER BY a.s $, 1 LIMIT 30",
            "SELECT a.id FROM t AS a LEFT JOIN t AS b ON b.id = a.id + 3 WHERE a.id % 10 = 0 ORDER BY b.s $ NULLS FIRST, 1 LIMIT 90",
            "SELECT s, count(*) FROM t GROUP BY s HAVING sum(id) % 9 = 0 ORDER BY s $ LIMIT 10",
            "SELECT id, count(*) OVER () FROM t ORDER BY s $, id LIMIT 3",
            "SELECT DISTINCT word $ FROM t ORDER BY 1 LIMIT 9",
            "SELECT DISTINCT ON (word $) word, id FROM t ORDER BY word $, id LIMIT 9",
            "SELECT word FROM t ORDER BY word $ FETCH FIRST 2 ROWS WITH TIES",
            "SELECT s $ FROM t UNION SELECT word $ FROM t ORDER BY 1 LIMIT 40",
            "SELECT sum(id) FROM (SELECT id, g FROM t ORDER BY s $, id LIMIT 40) AS f WHERE g = 1",
            "SELECT a.id, f.id FROM t AS a, LATERAL (SELECT id FROM t WHERE g = a.g ORDER BY s $, id LIMIT 2) AS f WHERE a.id < 5 ORDER BY 1, 2",
        ]:
            for found in compared_plans(db, query.replace("$", f"COLLATE {collation}"), LAYOUTS[:2]):
                assert "Engine Fallback" not in found, found


def test_icu_orders_windows_and_aggregates(db):
    assert_reduced(db, "SELECT sum(id * r) FROM (SELECT id, rank() OVER (PARTITION BY g ORDER BY word DESC) AS r FROM t) AS w")
    assert_reduced(db, "SELECT g, array_agg(word ORDER BY word), string_agg(s, '' ORDER BY s COLLATE numbers DESC) FROM t GROUP BY 1 ORDER BY 1")


def test_other_collations_stay_in_postgresql(db):
    for query in ["SELECT id FROM t ORDER BY word COLLATE caseless, id LIMIT 3000", "SELECT max(s COLLATE tailored) FROM t WHERE word IN ('a', 'Z')"]:
        assert not any("'icu" in found for found in compared_plans(db, query))


def test_the_engine_refuses_another_version_of_a_collation(db):
    for collation in ["numbers", "libc"]:
        name = re.search(r"'((icu\d+|libc):.*?)'", plan(db, f"SELECT min(s COLLATE {collation}) FROM decoupled.t"))[1]
        for call in ["coldfront_min('a', '{}')", "coldfront_compare('a', 'b', '{}')"]:
            db.execute("SELECT coldfront.raw_query(%s)", ["SELECT " + call.format(name)])
            with pytest.raises(psycopg.errors.DataException, match="this collation"):
                db.execute("SELECT coldfront.raw_query(%s)", ["SELECT " + call.format(re.sub(r":\d+", ":1", name, count=1))])


@pytest.mark.slow
def test_ordered_sets_of_any_numeric(db):
    functions = ["percentile_disc(0)", "percentile_disc(0.77)", "percentile_disc('{1,NULL,0.1,0.3,0.55}'::float8[])", "mode()"]
    for order in ["nullif(id % 50, 3) - 20 DESC", "n", "n DESC", "(id % 90 * 0.25)::numeric(6,2) DESC"]:
        # Zeros of different scales would be a tie.
        calls = ", ".join(f"{function} WITHIN GROUP (ORDER BY {order}) FILTER (WHERE g > 0 AND id * id % 1009 <> 400)" for function in functions)
        assert_reduced(db, f"SELECT g, {calls} FROM t GROUP BY 1 ORDER BY 1")
    assert_reduced(db, "SELECT percentile_cont(0.4) WITHIN GROUP (ORDER BY n) FROM t")
    with pytest.raises(psycopg.errors.NumericValueOutOfRange):
        db.execute("SELECT percentile_disc(2) WITHIN GROUP (ORDER BY n) FROM decoupled.t WHERE id < 0")
    db.execute("CREATE TABLE public.odd USING iceberg AS SELECT unnest('{0.5,0.5,10,10.0,10.00,1,NaN}'::numeric[]) AS n")
    assert db.execute("SELECT mode() WITHIN GROUP (ORDER BY n) FROM odd WHERE n::text <> 'NaN'").fetchone() == (10,)
    assert db.execute("SELECT percentile_disc(1) WITHIN GROUP (ORDER BY n)::text FROM odd").fetchone() == ("NaN",)


@pytest.mark.slow
def test_ordered_sets_in_descending_order(db):
    for key in "n", "id / 7::float8", "CASE WHEN id % 10 = 0 THEN 'NaN' ELSE id::float8 END":
        calls = ", ".join(f"percentile_cont({fraction}) WITHIN GROUP (ORDER BY {key} DESC)" for fraction in ("0.37", "'{0,0.05,NULL,0.9,1}'::float8[]"))
        assert_reduced(db, f"SELECT g, {calls} FROM t GROUP BY 1 ORDER BY 1")
    for key in "at", "id % 100", 's COLLATE "C"':
        assert_reduced(db, f"SELECT percentile_disc(0.3) WITHIN GROUP (ORDER BY {key} DESC), mode() WITHIN GROUP (ORDER BY {key} DESC) FROM t")


RANKS = "SELECT sum(r) FROM (SELECT rank() OVER (ORDER BY sum(g)) AS r FROM t WHERE {} GROUP BY id, g) AS ranked"


def test_many_groups_and_self_joins_of_tiered_tables_run_in_the_engine(db):
    assert_reduced(db, RANKS.format("at > now() - interval '100 years'"), 1)
    assert_reduced(db, "SELECT count(*) FROM t JOIN (SELECT g, avg(id::float8) AS mean FROM t GROUP BY 1) AS a USING (g) WHERE id > mean + 0.1", 1)
    assert_reduced(db, "SELECT count(*) FROM t WHERE id > (SELECT avg(id) FROM t)", 1)
    assert_reduced(db, "WITH d AS (SELECT DISTINCT id, g FROM t) SELECT count(*) FROM d AS a JOIN d AS b ON b.id = a.id + a.g", 1)
    for found in compared_plans(db, "SELECT g, rank() OVER (ORDER BY count(*)) FROM t GROUP BY 1 ORDER BY 1", LAYOUTS[1:]):
        assert "Append" in found and "Engine Rows: 7\n" in found, found


def test_the_first_strings_of_a_tier_need_no_other_columns(db):
    assert not any("props" in found for found in compared_plans(db, "SELECT id FROM t ORDER BY word, id LIMIT 3"))


def test_a_search_of_a_tier_needs_no_other_columns(db):
    search = "SELECT {} FROM t WHERE word ILIKE '%z%' ORDER BY g, id LIMIT 3"
    assert not any('"props"' in found for found in compared_plans(db, search.format("id")))
    compared_plans(db, search.format("to_jsonb(t) - 'load'"))


def test_a_numeric_keeps_its_scale_when_it_loses_its_precision(db):
    amount = "(id % 90 * 0.25)::numeric(6,2)::numeric"
    assert_reduced(db, f"SELECT g, sum({amount}), max(coalesce(nullif({amount}, 0), 99)), min(({amount})::text COLLATE \"C\") FROM t GROUP BY 1 ORDER BY 1")
    compared_plans(db, f"SELECT x FROM (SELECT {amount} AS x FROM t UNION SELECT (g + 50)::numeric(5,1)::numeric FROM t) AS u ORDER BY 1")


def test_a_report_on_recent_rows_has_parallel_workers(bare, db):
    db.execute("CREATE TABLE recent (id integer, at date NOT NULL)")
    db.execute("INSERT INTO recent SELECT i, CASE i % 10 WHEN 0 THEN date '2020-01-01' ELSE '2100-01-01' END FROM generate_series(1, 20000) AS i")
    db.execute("CALL coldfront.tier_table('recent', time_column => 'at', hot_period => '30 days')")
    Archiver(bare, bare.dir).run("public.recent")
    db.execute("ANALYZE recent; SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0")
    query = "SELECT id % 2, count(*) FROM recent WHERE at > current_date GROUP BY 1 ORDER BY 1"
    assert db.execute(query).fetchall() == [(0, 8000), (1, 10000)]
    assert "Parallel Seq Scan" in plan(db, query)


@pytest.mark.slow
def test_a_large_tiered_table_is_collected_in_the_engine(bare, db):
    db.execute("CREATE TABLE large (id integer, at date NOT NULL) PARTITION BY RANGE (at)")
    db.execute("CREATE TABLE large_old PARTITION OF large FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
    db.execute("CREATE TABLE large_new PARTITION OF large FOR VALUES FROM ('2020-02-01') TO ('2200-01-01')")
    db.execute("INSERT INTO large SELECT i, CASE i % 11 WHEN 0 THEN date '2100-01-01' ELSE '2020-01-01' END FROM generate_series(0, 119999) AS i")
    db.execute("CALL coldfront.tier_table('large', hot_period => '30 days', method => 'partitions')")
    Archiver(bare, bare.dir).run("public.large")
    query = "SELECT id % 2, array_agg(id), string_agg(id::text, ','), jsonb_agg(id) FROM large GROUP BY 1"
    assert "Engine Rows: 2\n" in plan(db, query)
    for key, ids, text, document in db.execute(query):
        assert sorted(ids) == list(range(key, 120000, 2))
        assert ids == document == list(map(int, text.split(",")))
    assert db.execute("SELECT array_agg(id) FROM (SELECT id FROM large ORDER BY id DESC) AS s").fetchone()[0] == list(reversed(range(120000)))


def test_many_groups_of_hot_rows_need_no_engine(db):
    for found in compared_plans(db, RANKS.format("at > now()"), LAYOUTS[1:]):
        assert not re.search(r"Engine Rows: [1-9]", found), found


def test_a_generated_column_replaces_its_expression(db):
    for query in [
        "SELECT upper(props ->> 'plan'), sum((props ->> 'seats')::integer) FROM t GROUP BY props ->> 'plan' HAVING props ->> 'plan' <> 'x' ORDER BY 1",
        "SELECT avg((props ->> 'load')::float8) FROM t WHERE props ->> 'plan' = 'pro' AND (props ->> 'load')::float8 >= 0",
        "SELECT coalesce(props ->> 'tier', 'none'), count(*) FROM t GROUP BY ROLLUP (1) ORDER BY 1",
        "SELECT b.props ->> 'plan', count(*) FROM t AS a LEFT JOIN t AS b ON b.id = a.id * 2 GROUP BY 1 ORDER BY 1",
        "SELECT DISTINCT props ->> 'plan' FROM (SELECT 1 AS one, * FROM t WHERE g = 1) AS v ORDER BY 1",
        "WITH w AS (SELECT id FROM t WHERE props ->> 'plan' IS NULL) SELECT count(*) FROM w",
    ]:
        for found in compared_plans(db, query):
            assert not re.search("->>|coldfront_json", found.removeprefix(query)), found


def test_a_generated_column_that_could_differ_is_not_used(db):
    for query in [
        "SELECT coalesce(b.props ->> 'tier', 'none'), count(*) FROM t AS a LEFT JOIN t AS b ON b.id = a.id * 2 GROUP BY 1",
        "SELECT DISTINCT coalesce(props ->> 'tier', 'none') FROM (SELECT b.* FROM t AS a LEFT JOIN t AS b ON b.id = a.id * 2) AS v",
        "SELECT props ->> 'padded', (props ->> 'load')::float8 FROM t WHERE id < 9 ORDER BY id",
        "SELECT min((props ->> 'load')::float8)::text FROM t WHERE id < 4",
        "SELECT props ->> 'plan', count(*) FROM t GROUP BY props ORDER BY 1, 2",
        "SELECT (props ->> 'seats')::integer FROM t GROUP BY props ->> 'seats' ORDER BY 1",
        "SELECT plan, props ->> 'plan', count(*) FROM t GROUP BY GROUPING SETS (1, 2) ORDER BY 1, 2, 3",
        "SELECT id, (SELECT count(*) FROM t AS b WHERE b.id < 9 AND b.plan = a.props ->> 'plan') FROM t AS a WHERE id < 4 ORDER BY 1",
    ]:
        compared_plans(db, query)
    with db.transaction(force_rollback=True):
        db.execute("CREATE FUNCTION f(integer) RETURNS integer IMMUTABLE RETURN $1")
        db.execute("CREATE TABLE stale (i integer, j integer GENERATED ALWAYS AS (f(i)) STORED) USING iceberg; INSERT INTO stale VALUES (1)")
        db.execute("CREATE OR REPLACE FUNCTION f(integer) RETURNS integer IMMUTABLE RETURN -$1")
        assert db.execute("SELECT f(i), j FROM stale").fetchall() == [(-1, 1)]


def test_an_index_on_the_expression_is_still_used(db):
    with db.transaction(force_rollback=True):
        db.execute("CREATE INDEX by_plan ON by_partitions.new ((props ->> 'plan'))")
        assert "by_plan" in plan(db, "SELECT id FROM by_partitions.t WHERE props ->> 'plan' = 'rare' AND at > '2099-01-01'")


def test_the_privileges_are_those_of_the_query_as_written(db):
    db.execute("CREATE ROLE of_props; CREATE ROLE of_plan")
    for layout in LAYOUTS:
        for column in ["props", "plan"]:
            db.execute(f"RESET ROLE; GRANT USAGE ON SCHEMA {layout} TO of_{column}; GRANT SELECT ({column}) ON {layout}.t TO of_{column}")
        query = f"SELECT count(*) FROM {layout}.t WHERE props ->> 'plan' = 'pro'"
        db.execute("SET ROLE of_props")
        assert db.execute(query).fetchone() == (ROWS // 3,)
        db.execute("SET ROLE of_plan")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute(query)


@pytest.mark.parametrize("writer", ["pyiceberg", "raw_sql", "claimed"])
def test_another_writer_ends_the_use_of_generated_columns(bare, db, writer):
    document, query = '{"plan": "pro"}', f"SELECT count(*) FROM {writer} WHERE props ->> 'plan' = 'pro'"
    insert = f"INSERT INTO ice.public.{writer} VALUES ('{document}', 'wrong')"
    db.execute(f"CREATE TABLE {writer} (props jsonb, {PLAN}) USING iceberg; INSERT INTO {writer} VALUES ('{document}')")
    db.execute(f"SELECT coldfront.drain('{writer}'); PREPARE q AS {query}")
    assert "props" not in plan(db, "EXECUTE q")
    with db.transaction():
        assert db.execute("EXECUTE q").fetchone() == (1,)
        if writer == "pyiceberg":
            with sql_catalog(bare.pg) as catalog:
                catalog.load_table(f"public.{writer}").append(pyarrow.table({"props": [document]}))
            # This transaction has its locks already, so it learns too late that the plan is invalid.
            with pytest.raises(psycopg.errors.SerializationFailure), db.transaction():
                db.execute("EXECUTE q")
        elif writer == "raw_sql":
            db.execute("SELECT coldfront.raw_query(%s)", [insert])
        else:
            db.execute("SELECT coldfront._exec_iceberg_with_claim(coldfront._table_ref('public', %s), %s)", [writer, insert])
        assert db.execute("EXECUTE q").fetchone() == (2,)
    assert db.execute(query).fetchone() == (2,)
    db.execute(f"DROP TABLE {writer}")
    db.execute("SELECT coldfront.undrop_table('public', %s)", [writer])
    assert db.execute(query).fetchone() == (2,)
    db.execute(f"UPDATE {writer} SET props = props; SELECT coldfront.trust_generated_columns('{writer}')")
    assert db.execute("EXECUTE q").fetchone() == (2,) and "props" not in plan(db, "EXECUTE q")
