"""The planner chooses between an index, a scan and the engine by their costs, and a scan corrects a wrong estimate."""

import os

import pytest
from cold_indexes import usage
from conftest import SCRATCH
from orders import TIERED, Shop
from recovery import run_program

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FORMS = [*TIERED, "iceberg"]
# The devices below 200 have 150 rows each, and the 30,000 others one each.
ROWS = """SELECT i, CASE WHEN i > 58000 THEN timestamp '2090-01-01' ELSE '2020-01-01' END + i * interval '1 minute',
                 CASE WHEN i % 2 = 0 THEN i / 2 % 200 ELSE i + 200 END, i % 7 FROM generate_series(1, 60000) AS i"""
REPORT = "SELECT sum(v), count(*) FROM events WHERE ts >= '2020-01-05' AND ts < '{}'"


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"plan-choice-{os.getpid()}") as shop, shop.connect() as db:
        db.execute("CREATE ROLE shop IN ROLE pg_read_all_data")
        for form in "heap", *FORMS:
            clause = {"by_partitions": "PARTITION BY RANGE (ts)", "iceberg": "USING iceberg"}.get(form, "")
            db.execute(f"CREATE SCHEMA {form}; SET search_path = {form}; CREATE TABLE events (id int, ts timestamp NOT NULL, device int, v int) {clause}")
            if form == "by_partitions":
                db.execute("CREATE TABLE old PARTITION OF events FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
                db.execute("CREATE TABLE new PARTITION OF events FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')")
            db.execute(f"INSERT INTO events {ROWS}")
            if form in TIERED:
                db.execute(f"CALL coldfront.tier_table('events', time_column => 'ts', hot_period => '90 days', method => '{form.removeprefix('by_')}')")
                run_program(shop.pg, "archiver", "run", "--table", f"{form}.events")
            elif form == "iceberg":
                db.execute("SELECT coldfront.drain('events')")
            db.execute("CREATE INDEX ON events (ts); CREATE INDEX ON events (device); ANALYZE events")
        yield shop


@pytest.mark.parametrize("form", FORMS)
def test_a_report_uses_an_index_only_for_a_short_period(shop, form):
    assert shop.compare(form, REPORT.format("2020-01-05 02:00")).queries == 0
    work = shop.compare(form, REPORT.format("2020-01-20"))
    assert work.queries > 0 and work.rows < 20


@pytest.mark.parametrize("form", FORMS)
def test_a_report_on_one_device_uses_its_index(shop, form):
    assert shop.compare(form, "SELECT date_trunc('week', ts), sum(v) FROM events WHERE device = 7 GROUP BY 1 ORDER BY 1").queries == 0


@pytest.mark.parametrize("form", FORMS)
def test_a_correlated_subquery_uses_an_index_only_for_few_outer_rows(shop, form):
    query = REPORT + " AND v < (SELECT avg(v) FROM events AS peers WHERE peers.device = events.device)"
    assert shop.compare(form, query.format("2020-01-05 00:10")).queries == 0
    assert 0 < shop.compare(form, query.format("2020-01-06 06:00")).queries <= 2


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("end", ["2020-01-05 02:00", "2020-01-12"])
def test_each_plan_can_be_forced(shop, form, end):
    index, scan, engine = (shop.compare(form, REPORT.format(end), f"SET coldfront.force_plan = {plan}") for plan in ("index", "scan", "engine"))
    assert index.queries == 0 and scan.queries > 0 and engine.queries > 0
    assert scan.rows >= 120 and engine.rows < 20


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("memory", ["64kB", "64MB"])
def test_a_nested_loop_with_far_more_rows_changes_over_to_queries(shop, form, memory):
    """The planner expects one outer row and a few rows for it."""
    query = "SELECT d, sum(id * v) FROM generate_series(0, 199) AS d JOIN events ON device = d WHERE d % 1 = 0 GROUP BY 1"
    assert 0 < shop.compare(form, query, f"SET work_mem = '{memory}'").queries <= 2
    with shop.session(form) as db:
        counts = usage(db, query)
    assert 0 < counts["Rows From Copies"] + counts["Rows From Pages"] < 10000


@pytest.mark.parametrize("form", FORMS)
def test_a_bitmap_with_far_more_rows_changes_over_to_a_query(shop, form):
    """The planner cannot see the array, so both statements have the same plan."""
    query = "SELECT id, v FROM events WHERE device = ANY (ARRAY(SELECT generate_series({}))) OR ts = '2020-01-05'"
    assert shop.compare(form, query.format("1000, 1199")).queries == 0
    assert shop.compare(form, query.format("0, 199")).queries == 1
