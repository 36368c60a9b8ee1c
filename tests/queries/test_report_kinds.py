"""Reports on arrays, grouping sets and conditions in aggregates run in the engine for every kind of table, and the heap rows
of a join reach the engine from parallel workers."""

import os
import re

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running
from recovery import standby_of
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TIERED = ("by_rows", "by_partitions")
LAYOUTS = ("decoupled", *TIERED)
COLUMNS = """id integer, at date NOT NULL, g integer, mood mood, tags text[], codes smallint[], keys uuid[], moods mood[], reals float8[],
    prices numeric(6,2)[], odd integer[], n numeric, price numeric(12,2), props jsonb"""
KEY = "00000000-0000-0000-0000-00000000000"
FILL = r"""
    INSERT INTO heap.t SELECT i, CASE i % 4 WHEN 0 THEN date '2100-01-01' ELSE '2020-01-01' END + i % 28, nullif(i % 5, 4), (enum_range(NULL::mood))[i % 3],
        (ARRAY['{}', '{a}', '{a,b,a}', '{b,NULL}', '{NULL}', '{"NULL","","x,\"{}''",A}'])[i % 7]::text[],
        (ARRAY['{}', '{1}', '{1,2,-3}', '{2,NULL}', '{0,3}', array_fill(1, '{70}')::text, '{3}', '{2,1}'])[i % 9]::smallint[],
        ARRAY[lpad((i % 3)::text, 32, '0')::uuid], (ARRAY['{sad}', '{glad,sad}'])[i % 3]::mood[],
        (ARRAY['{NaN,1.5}', '{Infinity,NULL}'])[i % 3]::float8[], ARRAY[i % 3, 0.5],
        (ARRAY['{1,2}', '{{1,2},{3,4}}', '[0:1]={5,1}'])[1 + i % 3]::integer[],
        (ARRAY[0, 1.50, -0.001, 999999999999999999, -99999999.0000000001, 2.000000000000, 7, 7, 7, 7])[i % 11], (i - 500) * 1.01,
        jsonb_build_object('k', i % 101, 'list', jsonb_build_array(i % 2, 'x'))
    FROM generate_series(1, 1000) AS i"""
OTHERS = """
    CREATE TABLE lines AS SELECT i AS id, i % 1000 AS t_id, i % 500 AS part, nullif(i % 9, 0)::numeric(3,1) AS tiny, (i * -1.001)::numeric(9,3) AS short,
        (i * 1e11 + 0.01)::numeric(18,2) AS long, (i * 1e20)::numeric(30,5) AS huge, date '2020-01-01' AS day FROM generate_series(1, 62000) AS i;
    CREATE INDEX ON lines (part);
    CREATE TABLE parts AS SELECT i::bigint AS id, i % 250 AS size FROM generate_series(0, 499) AS i;
    ANALYZE lines, parts"""
PARALLEL = "SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0; SET cpu_tuple_cost = 1"
SELF_JOIN = "SELECT a.g, count(*), sum(b.price) FROM t AS a JOIN t AS b ON a.id = b.id + 4 GROUP BY 1"
LINES = "SELECT count(DISTINCT g), count(*), sum(tiny), sum(short), sum(long), sum(huge), max(day)::text FROM t JOIN lines ON t_id = t.id"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"report-kinds-{os.getpid()}", fsync="off", jit="off", autovacuum="off") as bare, bare.connect() as db:
        db.execute("".join(f"CREATE SCHEMA {name};" for name in ("heap", *LAYOUTS)) + "CREATE TYPE mood AS ENUM ('sad', 'glad')")
        db.execute(f"""
            CREATE TABLE heap.t ({COLUMNS}); CREATE TABLE decoupled.t ({COLUMNS}) USING iceberg; CREATE TABLE by_rows.t ({COLUMNS});
            CREATE TABLE by_partitions.t ({COLUMNS}) PARTITION BY RANGE (at);
            CREATE TABLE by_partitions.old PARTITION OF by_partitions.t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
            CREATE TABLE by_partitions.new PARTITION OF by_partitions.t FOR VALUES FROM ('2020-02-01') TO ('2200-01-01');
            {FILL}; {OTHERS}""")
        for layout in LAYOUTS:
            db.execute(f"INSERT INTO {layout}.t TABLE heap.t")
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
        warnings = []
        db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        yield db
        assert warnings == []


def compared_plans(db, query, layouts=LAYOUTS):
    """Checks that each layout returns the heap's rows, including the scales of numerics, and returns its plan."""
    arrange = list if "ORDER BY" in query else sorted
    # PostgreSQL expects one row from a self-join on two columns, and its nested loops would then take minutes.
    with db.transaction(force_rollback=True):
        db.execute("SET search_path = heap, public; SET enable_nestloop = off")
        expected, plans = arrange(map(repr, db.execute(query))), []
    for layout in layouts:
        db.execute(f"SET search_path = {layout}, public")
        plans.append("\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, VERBOSE, COSTS OFF, TIMING OFF, BUFFERS OFF) {query}")))
        assert arrange(map(repr, db.execute(query))) == expected, plans[-1]
    return plans


def assert_reduced(db, query, layouts=LAYOUTS):
    """Checks that the engine returns few rows, and needs no hot rows for that."""
    plans = compared_plans(db, query, layouts)
    for plan in plans:
        assert "Engine Fallback" not in plan and "UNION ALL BY NAME" not in plan, plan
        assert sum(map(int, re.findall(r"Engine Rows: (\d+)", plan))) <= 100, plan
    return plans


@pytest.mark.slow(keep=8)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT x, count(*) FROM t, unnest(tags) AS x GROUP BY 1",
        "SELECT x, y, sum(id) FROM t, unnest(tags) AS x, unnest(codes) AS y WHERE x <> 'b' AND g > 0 GROUP BY 1, 2",
        "SELECT size, count(*) FROM t CROSS JOIN unnest(codes) AS x JOIN parts ON parts.id = x GROUP BY 1",
        "SELECT x, count(*), count(size) FROM t LEFT JOIN parts USING (id) JOIN unnest(codes) AS x ON x > g GROUP BY 1",
        "SELECT x, place, count(*) FROM t, unnest(tags) WITH ORDINALITY AS u (x, place) GROUP BY 1, 2",
        "SELECT x, place, count(*) FROM t LEFT JOIN unnest(tags) WITH ORDINALITY AS u (x, place) ON true GROUP BY 1, 2",
        "SELECT count(*) FROM t LEFT JOIN unnest(codes) AS x ON true",
        "SELECT k, m, count(r), sum(p) FROM t, unnest(keys) AS k, unnest(moods) AS m, unnest(reals) AS r, unnest(prices) AS p GROUP BY 1, 2",
        "SELECT x, key, count(e.value) FROM t, jsonb_array_elements_text(props -> 'list') AS x, jsonb_each(props) AS e GROUP BY 1, 2",
        "SELECT unnest(tags), count(*) FROM t GROUP BY 1",
        "SELECT unnest(codes) + g AS x, g, avg(price) FROM t WHERE id > 9 GROUP BY x, g HAVING min(id) > 12 ORDER BY 3 DESC, 1, 2 LIMIT 5",
        "SELECT count(*) FROM t WHERE id IN (SELECT id FROM parts) GROUP BY unnest(moods)",
        "SELECT DISTINCT unnest(tags) FROM t",
        "SELECT x, count(*) FROM (SELECT unnest(reals) AS x FROM t) AS s GROUP BY 1",
    ],
)
def test_unnest_is_aggregated_in_the_engine(db, query):
    assert all("LATERAL" not in plan for plan in assert_reduced(db, query))


@pytest.mark.slow(keep=8)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT x, count(*) FROM t, unnest(odd) AS x GROUP BY 1",
        "SELECT unnest(odd), count(*) FROM t GROUP BY 1",
        "SELECT 4 = ANY (odd), odd[1], odd @> '{3}', cardinality(odd), array_upper(odd, 1), count(*) FROM t GROUP BY 1, 2, 3, 4, 5",
        "SELECT unnest(tags), count(*) FROM t GROUP BY tags",
        "SELECT unnest(tags), unnest(codes), count(*) FROM t GROUP BY 1, 2",
        "SELECT unnest(tags), generate_series(1, 2), count(*) FROM t GROUP BY 1",
        "SELECT DISTINCT unnest(tags), count(*) OVER () FROM t",
        "SELECT DISTINCT ON (x) unnest(codes) AS x, id FROM t ORDER BY x, id",
        "WITH c AS (SELECT 1 AS g) SELECT * FROM (WITH d AS (TABLE c) SELECT unnest(tags), count(*) FROM t JOIN c USING (g), d GROUP BY 1) AS s",
        "SELECT x, count(*) FROM parts LEFT JOIN t ON t.id = parts.id * 3, unnest(coalesce(tags, '{z}')) AS x GROUP BY 1",
        "SELECT x, count(*) FROM t LEFT JOIN unnest(codes) AS x ON x > 1 GROUP BY 1",
        "SELECT x, count(*) FROM t LEFT JOIN (parts JOIN unnest(codes) AS x ON x = parts.id) ON true GROUP BY 1",
        "SELECT x, count(*) FROM parts LEFT JOIN (t CROSS JOIN unnest(codes) AS x) ON t.id = parts.id GROUP BY 1",
        "SELECT x, count(DISTINCT id) FROM t, unnest(tags) AS x GROUP BY 1",
        "SELECT g AS a, g AS b, count(*) FROM t GROUP BY ROLLUP (1, 2)",
        "SELECT 1 AS one, count(*), max(g) + 1 FROM t GROUP BY ROLLUP (one)",
        "SELECT count(*) FROM t GROUP BY GROUPING SETS ((), ())",
        "SELECT DISTINCT 1 FROM t GROUP BY GROUPING SETS ((), ())",
        """SELECT 1 FROM t WHERE props @> '{"k": 7}'""",
        """SELECT t::text FROM t WHERE props @> '{"k": 7}'""",
        "SELECT id FROM t WHERE 3 = ANY (odd)",
    ],
)
def test_unusual_arrays_and_forms_give_the_rows_of_the_heap(db, query):
    assert compared_plans(db, query)


@pytest.mark.parametrize("search", ["odd && '{1,8}'", "NOT odd && '{7}'", "odd <@ '{1,2,3,4}'"])
def test_a_search_that_fails_for_some_rows_of_a_batch_keeps_the_others(db, search):
    db.execute("SET coldfront.whole_queries = off")
    for plan in compared_plans(db, f"SELECT id, at, n, tags, props FROM t WHERE {search}"):
        assert "TRY(" in plan, plan


@pytest.mark.parametrize(
    "keys",
    [
        "'a' = ANY (tags), 'NULL' <> ALL (tags), mood::text = ANY (tags)",
        "g = ANY (codes), 5000000000 = ANY (codes), NULL::integer = ANY (codes), g <> ALL (codes)",
        f"'{KEY}1' = ANY (keys), keys && '{{{KEY}2}}', mood = ANY (moods), moods @> '{{glad}}'",
        r"""tags @> '{a,b}', tags @> '{}', tags @> '{NULL}', ARRAY['x,"{}'''] <@ tags, tags <@ '{a,b}'""",
        "codes && '{2,-3}', '{0}' && codes, codes && '{}', codes && '{1,NULL}'",
        "tags[1], codes[g - 1], reals[1], cardinality(tags) > 1, array_length(codes, 1) IS NULL",
    ],
)
def test_array_operators_use_the_stored_lists(db, keys):
    query = f"SELECT {keys}, sum(id) FROM t GROUP BY {keys}"
    for plan in compared_plans(db, query):
        assert "list_position" in plan and "Engine Fallback" not in plan, plan
    # With undrained rows, the engine has the text of the arrays.
    with db.transaction(force_rollback=True):
        for layout in ("heap", "decoupled"):
            db.execute(f"INSERT INTO {layout}.t (id, at, tags, codes) VALUES (-1, '2020-01-01', '{{a,b}}', '{{2}}')")
        assert "Engine Fallback" not in compared_plans(db, query, ["decoupled"])[0]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT count(*) FROM (SELECT at FROM t GROUP BY at HAVING bool_or(id = 7) OR every(price > -490)) AS s",
        "SELECT id FROM parts WHERE id IN (SELECT g FROM t GROUP BY g HAVING bool_and(id <> 7) AND bool_or(g IS NOT NULL))",
        "SELECT g > 1, count(1) FROM t GROUP BY 1",
        "SELECT mood, count(n) FROM t GROUP BY 1",
        "SELECT id % 11, sum(n), avg(n), sum(n) FILTER (WHERE g = 1), sum(n + g) FROM t GROUP BY 1",
        "SELECT g, mood, grouping(g, mood), count(*), avg(n), min(at) FROM t GROUP BY ROLLUP (g, mood)",
        "SELECT g, g + 1, coalesce(g, -1), sum(g) FROM t GROUP BY CUBE (g, g + 1) HAVING g IS NULL OR grouping(g + 1) = 0",
        "SELECT g, count(*) FROM t GROUP BY ROLLUP (g) HAVING g > 1",
        "SELECT g, count(*) FROM t WHERE g IS NOT NULL GROUP BY ROLLUP (g) ORDER BY g NULLS FIRST LIMIT 2",
        "SELECT g, count(*), avg(price), stddev(id::float8) FROM t WHERE id < 0 GROUP BY ROLLUP (g)",
        "SELECT g, mood FROM t GROUP BY DISTINCT ROLLUP (g), ROLLUP (g, mood)",
        "SELECT * FROM (SELECT at, sum(price) FROM t GROUP BY ROLLUP (at)) AS s WHERE at IS NULL",
        "SELECT size % 2, g, sum(sum(id)) OVER () FROM t JOIN parts USING (id) GROUP BY GROUPING SETS (1, 2)",
        """SELECT * FROM t WHERE props @> '{"k": 7}'""",
        """SELECT id + 1 FROM t WHERE props @> '{"k": 7}' AND tags && '{a,b}' ORDER BY at DESC, id OFFSET 1""",
        """SELECT id FROM t WHERE props @> '{"k": 7}' ORDER BY id LIMIT 5""",
        """SELECT count(*) FROM t WHERE props @> '{"k": 7}'""",
    ],
)
def test_each_tier_reduces_its_own_rows(db, query):
    assert_reduced(db, query)


@pytest.mark.parametrize("query", ["SELECT x, count(*) FROM t, unnest(tags) AS x", "SELECT unnest(tags), count(*) FROM t"])
def test_unnest_of_undrained_rows(db, query):
    with db.transaction(force_rollback=True):
        for layout in ("heap", *LAYOUTS):
            db.execute(f"UPDATE {layout}.t SET tags = '{{new}}' WHERE id < 4")
        assert_reduced(db, f"{query} GROUP BY 1")


def test_a_filter_of_hot_rows_does_not_use_the_engine(db):
    for plan in compared_plans(db, """SELECT id FROM t WHERE props @> '{"k": 7}' AND at > current_date""", TIERED):
        assert not re.search("Engine (Files|Rows): [1-9]", plan), plan


def assert_sent_in_parallel(db, query, layouts=TIERED):
    plans = compared_plans(db, query, layouts)
    for plan in plans:
        assert "Parallel Custom Scan (Send to Engine)" in plan and "Engine Fallback" not in plan, plan
    return plans


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("setting", ["parallel_leader_participation = on", "parallel_leader_participation = off", "max_parallel_workers = 0"])
def test_workers_send_the_rows(db, setting):
    db.execute(f"{PARALLEL}; SET {setting}")
    for plan in assert_sent_in_parallel(db, SELF_JOIN) + assert_sent_in_parallel(db, LINES, ["decoupled"]):
        assert ("Workers Launched: 0" in plan) == setting.endswith("0"), plan
    assert_sent_in_parallel(db, "SELECT count(*), sum(short) FROM t LEFT JOIN lines ON t_id = t.id AND lines.id % 2 > 2", ["decoupled"])


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_workers_send_the_changes_of_the_transaction(db, level):
    db.execute(f"{PARALLEL}; SET parallel_leader_participation = off; BEGIN ISOLATION LEVEL {level}")
    for layout in ("heap", *TIERED):
        db.execute(f"DELETE FROM {layout}.t WHERE id < 20; UPDATE {layout}.t SET price = 1 WHERE id > 980")
    assert_sent_in_parallel(db, SELF_JOIN)
    db.execute("ROLLBACK")


def test_a_value_that_a_worker_cannot_send_causes_a_fallback(db):
    db.execute(f"{PARALLEL}; SET parallel_leader_participation = off; BEGIN; UPDATE lines SET day = 'infinity' WHERE id = 5")
    (plan,) = compared_plans(db, LINES, ["decoupled"])
    assert "Send to Engine" in plan and "Engine Fallback: heap_rows" in plan, plan
    db.execute("ROLLBACK")


def test_rescans_parameters_and_cursors(db):
    db.execute(f"{PARALLEL}; SET work_mem = '64kB'; SET plan_cache_mode = force_generic_plan")
    # The result is too large to be kept for the next scan.
    large = "SELECT a.id, b.id % 20, sum(b.price) FROM t AS a JOIN t AS b USING (mood) WHERE b.id < 60 GROUP BY 1, 2"
    for plan in assert_sent_in_parallel(db, f"SELECT i, (SELECT sum(hashint4(id + i) * sum) FROM ({large}) AS s) FROM generate_series(1, 2) AS i"):
        assert re.search(r"Gather.*loops=[23]", plan), plan
    query = SELF_JOIN.replace("GROUP", "WHERE b.id > $1 GROUP") + " ORDER BY 1"
    found = []
    for layout in ("heap", *TIERED):
        db.execute(f"SET search_path = {layout}; PREPARE {layout} AS {query}")
        with db.transaction():
            db.execute(f"DECLARE c CURSOR FOR {SELF_JOIN} ORDER BY 1")
            found.append([db.execute(step).fetchall() for step in ("FETCH 2 c", f"EXECUTE {layout} (5)", f"EXECUTE {layout} (900)", "FETCH ALL c")])
    assert found[0] == found[1] == found[2]


@pytest.mark.parametrize(("function", "sqlstate"), [("pg_cancel_backend", "57014"), ("pg_terminate_backend", "57P01")])
def test_the_transaction_survives_the_end_of_a_worker(bare, db, function, sqlstate):
    db.execute("""CREATE OR REPLACE FUNCTION public.stall(leader integer) RETURNS integer LANGUAGE plpgsql STABLE PARALLEL SAFE
        AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(5) WHERE pg_backend_pid() <> leader; RETURN 0; END'""")
    db.execute(f"{PARALLEL}; SET parallel_leader_participation = off; SET search_path = by_rows, public")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s")
    with bare.connect() as other:
        other.execute("SELECT pg_advisory_lock(5)")
        running = Running(db, SELF_JOIN.replace("GROUP", f"WHERE b.id > stall({db.info.backend_pid}) GROUP"))
        waiting = "FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        wait_until("a worker waits for the lock", lambda: other.execute(f"SELECT pid {waiting}").fetchone())
        other.execute(f"SELECT {function}(min(pid)) {waiting}")
        running.fails(sqlstate)
    db.execute("ROLLBACK TO s")
    assert_sent_in_parallel(db, SELF_JOIN)
    db.execute("COMMIT")


@pytest.mark.slow
def test_workers_send_the_rows_on_a_standby(bare):
    with standby_of(bare) as standby, standby.connect(prepare_threshold=None) as db:
        db.execute(f"{PARALLEL}; SET parallel_leader_participation = off")
        assert all("Workers Launched: 0" not in plan for plan in assert_sent_in_parallel(db, SELF_JOIN))


def rows_of_lines(plan):
    rows, loops = re.search(r"on public.lines.*rows=([\d.]+) loops=(\d+)", plan).groups()
    return float(rows) * int(loops)


@pytest.mark.parametrize(
    ("rest", "sent"),
    [
        ("JOIN lines ON t_id = t.id WHERE (g = 1 AND lines.id < 100) OR (g = 2 AND lines.id > 61900)", 199),
        ("JOIN lines ON t_id = t.id WHERE (g = 1 AND lines.id < 100) OR g = 2", 62000),
        ("LEFT JOIN lines ON t_id = t.id WHERE (g = 1 AND lines.id < 100) OR (g = 0 AND lines.id IS NULL)", 62000),
        ("JOIN lines ON t_id = t.id JOIN parts ON parts.id = part WHERE size = 7", 248),
        ("JOIN lines ON t_id = t.id LEFT JOIN parts ON parts.id = part AND size = 7", 62000),
        ("JOIN lines ON t_id = t.id JOIN parts ON parts.id = part WHERE size = 7 AND t.id + 1 IN (SELECT t_id FROM lines)", 62000),
    ],
)
def test_only_rows_that_can_match_are_sent(db, rest, sent):
    db.execute("SET max_parallel_workers_per_gather = 0")
    # With more cold rows to join, PostgreSQL's own plan is not the cheaper one.
    copies = " ".join(f"JOIN t AS t{i} USING (id, at)" for i in range(5))
    (plan,) = compared_plans(db, f"SELECT count(*), sum(lines.id) FROM (SELECT id, t.g FROM t {copies}) AS t {rest}", ["decoupled"])
    assert "InitPlan" in plan and rows_of_lines(plan) == sent, plan


@pytest.mark.parametrize(
    ("query", "sent"),
    [
        ("SELECT count(*) FROM t AS a WHERE EXISTS (SELECT * FROM t WHERE id = a.id + 9)", {"id"}),
        ("SELECT count(DISTINCT g) FROM (SELECT * FROM (SELECT * FROM t WHERE price > 0) AS a) AS b", {"g", "price"}),
        ("WITH c AS (TABLE t) SELECT count(DISTINCT g), (SELECT max(at) FROM c) FROM c", {"g", "at"}),
        ("SELECT count(DISTINCT g), count(*) FROM (SELECT DISTINCT g, at FROM t) AS a FULL JOIN (TABLE t) AS b USING (g)", {"g", "at"}),
        ("SELECT count(*) FROM (SELECT g, at FROM t UNION SELECT g + 1, at FROM t) AS a", {"g", "at"}),
        ("SELECT g, count(DISTINCT x) FROM (TABLE t) AS a, unnest(codes) AS x GROUP BY g", {"g", "codes"}),
    ],
)
def test_only_columns_that_are_read_are_sent(db, query, sent):
    for plan in compared_plans(db, query, TIERED):
        outputs = " ".join(re.findall(r"InitPlan.*\n.*\n +Output: (.*)", plan))
        assert set(re.findall(r"\.(\w+)", outputs)) == sent and "Engine Fallback" not in plan, plan


def test_the_hot_rows_of_another_table_are_sent_through_its_index(db):
    query = "SELECT a.g, count(*) FROM t AS a JOIN by_rows.t AS b USING (g) WHERE b.id = 8 AND b.at > '2090-01-01' GROUP BY 1"
    with db.transaction(force_rollback=True):
        db.execute("CREATE INDEX ON by_rows.t (id); SET LOCAL enable_seqscan = off")
        for plan in compared_plans(db, query, TIERED):
            assert re.search(r"InitPlan.*\n.*(Index|Bitmap Heap) Scan", plan), plan
