"""The planner's estimates describe all rows of every kind of table, in every shape of plan. No test here runs ANALYZE on one."""

import contextlib
import os

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLUMNS = """id int, ts date, device int, site int, visit int, state text, closed_by int, amount numeric(8,2), mail text, tags text[],
             words tsvector, props jsonb"""
# A year of 100 rows a day. Only old rows are "legacy", and only recent ones are "open" and lack closed_by.
ROWS = """
    SELECT i, current_date - age, i % 200, i % 20, i / 25, state, CASE WHEN age >= 10 THEN i % 7 END, age + i % 10,
           upper(state) || i % 3, ARRAY[state, 't' || i % 50], (state || ' w' || i % 50)::tsvector, jsonb_build_object('s', state)
      FROM generate_series(0, 36499) AS i, LATERAL (SELECT 364 - i / 100) AS a (age),
           LATERAL (SELECT CASE WHEN age > 300 THEN 'legacy' WHEN age < 10 THEN 'open' ELSE 'done' END) AS s (state)"""
CONDITIONS = [
    "true",
    "ts >= current_date - 250 AND ts < current_date - 70",
    "ts >= current_date - 364 AND ts < current_date - 358",
    "ts >= current_date - 60",
    "ts >= current_date - 5",
    "ts >= current_date - 9 AND device < 20",
    "ts < current_date - 100 AND device = 7",
    "amount > 320",
    "state = 'legacy'",
    "state = 'open'",
    "state = 'legacy' OR device = 3",
    "closed_by IS NULL",
    "id BETWEEN 10000 AND 30000",
    "mail LIKE '%GACY%'",
    "lower(mail) = 'legacy1'",
    "lower(mail) = 'open1'",
    "tags @> '{legacy}'",
    "words @@ 'legacy & w7'",
    """props @> '{"s": "legacy"}'""",
]
# PostgreSQL expects each partition of a heap table to have any value, and does not apply a parent's extended statistics to it.
UNPARTITIONED_CONDITIONS = ["device = 7 AND site = 7", "visit = 77", "id IN (1, 2, 3, 4, 5, 6, 7, 8, 9, 36000)"]
QUERIES = [
    "SELECT FROM {} JOIN states USING (state)",
    "SELECT FROM {} JOIN visits USING (visit)",
    "SELECT FROM visits WHERE visit IN (SELECT visit FROM {})",
    "SELECT array_agg(id) FROM {} GROUP BY ts",
    "SELECT array_agg(id) FROM {} GROUP BY visit",
    "SELECT array_agg(ts) FROM {} GROUP BY id",
    "SELECT array_agg(id) FROM {} GROUP BY device, site",
]
TABLES = ["decoupled", "plain", "parted", "ranged"]
# A system column keeps a table from being replaced with its parts.
SHAPES = {"custom scan": "SELECT *, ctid FROM {}", "parts": "SELECT * FROM {}"}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"row-estimates-{os.getpid()}", fsync="off") as bare, bare.connect() as db:
        db.execute(f"CREATE TABLE heap ({COLUMNS}); CREATE TABLE decoupled ({COLUMNS}) USING iceberg WITH (partition_by = 'month(ts)')")
        db.execute(f"CREATE TABLE plain ({COLUMNS}); CREATE TABLE parted ({COLUMNS}) PARTITION BY HASH (device)")
        db.execute("; ".join(f"CREATE TABLE parted_{n} PARTITION OF parted FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2)))
        db.execute(f"CREATE TABLE ranged ({COLUMNS}) PARTITION BY RANGE (ts)")
        for n, bounds in enumerate([(-13, -2), (-2, 1)]):
            lower, upper = (f"date_trunc('month', current_date) + '{months} months'" for months in bounds)
            db.execute(f"CREATE TABLE ranged_{n} PARTITION OF ranged FOR VALUES FROM ({lower}) TO ({upper})")
        for name in "heap", *TABLES:
            db.execute("; ".join(f"CREATE INDEX ON {name} ({key})" for key in ("ts", "device, ts", "lower(mail)")))
            db.execute(f"CREATE STATISTICS (ndistinct, dependencies) ON device, site FROM {name}")
            db.execute(f"INSERT INTO {name} {ROWS if name == 'heap' else 'TABLE heap'}")
        db.execute("ANALYZE heap, ranged_1")
        for name, method in ("plain", "rows"), ("parted", "rows"), ("ranged", "partitions"):
            db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'ts', hot_period => '12 days', method => '{method}')")
            Archiver(bare, bare.dir).run(f"public.{name}")
        db.execute("SELECT coldfront.drain('decoupled')")
        db.execute("SELECT coldfront._analyze_if_due(relation) FROM coldfront._analysis_candidates(NULL)")
        db.execute("CREATE TABLE devices AS SELECT id, id % 5 AS zone FROM generate_series(0, 199) AS id")
        db.execute("CREATE TABLE states AS SELECT 'legacy' AS state FROM generate_series(1, 2)")
        db.execute("CREATE TABLE visits AS SELECT visit FROM generate_series(0, 1400, 2) AS visit; ANALYZE devices, states, visits")
        db.execute("CREATE ROLE reader; GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect() as db:
        yield db


def estimate(db, query):
    return db.execute(f"EXPLAIN (FORMAT JSON) {query}").fetchone()[0][0]["Plan"]["Plan Rows"]


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("table", TABLES)
def test_estimates_are_within_a_factor_of_two(db, table, shape):
    db.execute(f"SET coldfront.whole_queries = off; SET coldfront.cold_indexes = {shape == 'custom scan'}; SET ROLE reader")
    conditions = CONDITIONS + (UNPARTITIONED_CONDITIONS if table in ("decoupled", "plain") else [])
    ratios = {}
    for query in [f"SELECT * FROM {{}} WHERE {condition}" for condition in conditions] + QUERIES:
        ((actual,),) = db.execute(f"SELECT count(*) FROM ({query.replace('{}', 'heap')})")
        ratios[query] = estimate(db, query.replace("{}", f"({SHAPES[shape].format(table)}) AS t")) / actual
    assert {query: ratio for query, ratio in ratios.items() if not 0.5 < ratio < 1.9} == {}


@pytest.mark.parametrize("table", ["decoupled", "plain", "parted_0", "ranged"])
def test_correlations_follow_the_age_of_rows(db, table):
    query = "SELECT attname, correlation FROM pg_stats WHERE schemaname = 'coldfront_cold' AND tablename = %s"
    correlation = dict(db.execute(query, [f"public.{table}"]).fetchall())
    assert correlation["ts"] > 0.99 and correlation["id"] > 0.99 and abs(correlation["device"]) < 0.1


@pytest.mark.parametrize("table", ["heap", *TABLES])
@pytest.mark.parametrize("operand", ["mail", "lower(mail)"])
def test_operators_see_statistics_only_as_on_a_heap(db, table, operand):
    seen = []
    db.add_notice_handler(lambda notice: seen.append(notice.message_primary.lower()))

    def sees_old_values(change):
        with db.transaction(force_rollback=True):
            db.execute("CREATE FUNCTION tell(text, text) RETURNS bool LANGUAGE plpgsql STABLE AS $$BEGIN RAISE NOTICE '%', $1; RETURN true; END$$")
            db.execute("CREATE OPERATOR <<< (function = tell, leftarg = text, rightarg = text, restrict = scalarltsel)")
            db.execute(f"{change}; SET LOCAL client_min_messages = notice; SET LOCAL ROLE reader")
            seen.clear()
            with contextlib.suppress(psycopg.errors.InsufficientPrivilege):
                db.execute(f"EXPLAIN SELECT id FROM {table} WHERE {operand} <<< 'x'")
        return "legacy1" in seen

    assert sees_old_values("SELECT")
    assert not sees_old_values(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON {table} USING (device = 1)")
    assert not sees_old_values(f"REVOKE SELECT ON {table} FROM reader; GRANT SELECT (id) ON {table} TO reader")


def test_a_report_on_a_past_period_runs_in_the_engine(db):
    period = "ts >= current_date - 360 AND ts < current_date - 20"
    report = f"SELECT zone, count(*) FROM plain JOIN devices AS d ON d.id = device WHERE {period} GROUP BY 1"
    plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN {report}"))
    assert "Cold Index" not in plan and "aggregate" in plan.partition("Engine Work")[2], plan
    assert sum(count for _, count in db.execute(report)) == 340 * 100


@pytest.mark.parametrize("table", ["decoupled", "plain"])
def test_a_table_with_extended_statistics_can_be_changed(db, table):
    """The planner is told that such a table has children."""
    rows = "t.device = 7 AND t.site = 7"
    with db.transaction(force_rollback=True):
        for statement in [
            f"SELECT FROM {table} AS t JOIN devices AS d ON d.id = device WHERE {rows} FOR UPDATE",
            f"UPDATE {table} AS t SET closed_by = zone FROM devices AS d WHERE d.id = device AND {rows}",
            f"MERGE INTO {table} AS t USING devices AS d ON d.id = device AND {rows} WHEN MATCHED THEN DELETE",
        ]:
            assert db.execute(statement).rowcount == 183


@pytest.mark.parametrize("table", TABLES)
def test_planning_leaves_no_table_open(db, table):
    messages = []
    db.add_notice_handler(lambda notice: messages.append(notice.message_primary))
    for plan in "off", "scan":
        db.execute(f"SET coldfront.force_plan = {plan}")
        for query in QUERIES:
            db.execute(f"EXPLAIN {query.format(table)}")
    assert messages == []
