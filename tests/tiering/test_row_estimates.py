"""The planner's estimates for a table that is tiered by rows describe the rows of both tiers."""

import os

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH

pytestmark = pytest.mark.coldfront

COLUMNS = "id int, ts date, device int, state text, closed_by int, amount numeric(8,2)"
# A year of 200 rows a day. Only old rows are "legacy", and only recent ones are "open" and lack closed_by.
ROWS = (
    "SELECT i, current_date - age, i % 199, CASE WHEN age > 300 THEN 'legacy' WHEN age < 10 THEN 'open' ELSE 'done' END,"
    " CASE WHEN age >= 10 THEN i % 7 END, i % 100 FROM generate_series(0, 72999) AS i, LATERAL (SELECT 364 - i / 200) AS a (age)"
)
CONDITIONS = [
    "ts >= current_date - 250 AND ts < current_date - 70",
    "ts >= current_date - 364 AND ts < current_date - 362",
    "ts >= current_date - 60",
    "ts < current_date - 100 AND device = 7",
    "ts < current_date - 100 AND amount < 5",
    "state = 'legacy'",
    "state = 'open'",
    "closed_by IS NULL",
    "id BETWEEN 10000 AND 30000",
]


@pytest.fixture(scope="module")
def db():
    with Bare(SCRATCH / f"row-estimates-{os.getpid()}", fsync="off") as bare, bare.connect() as db:
        db.execute(f"CREATE TABLE plain ({COLUMNS}); CREATE TABLE parted ({COLUMNS}) PARTITION BY HASH (device)")
        db.execute("; ".join(f"CREATE TABLE parted_{n} PARTITION OF parted FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2)))
        for name in "plain", "parted":
            db.execute(f"INSERT INTO {name} {ROWS}; CREATE INDEX ON {name} (ts); CREATE INDEX ON {name} (device, ts)")
            db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'ts', hot_period => '36 days', method => 'rows')")
            Archiver(bare, bare.dir).run(f"public.{name}")
        db.execute("CREATE TABLE devices AS SELECT id, id % 5 AS site FROM generate_series(0, 198) AS id; ANALYZE devices")
        yield db


@pytest.mark.parametrize("table", ["plain", "parted"])
def test_estimates_are_within_a_factor_of_two(db, table):
    ratios = {}
    for condition in CONDITIONS:
        # A row lock keeps the statement in PostgreSQL.
        ((plan,),) = db.execute(f"EXPLAIN (FORMAT JSON) SELECT FROM {table} WHERE {condition} FOR KEY SHARE")
        ratios[condition] = plan[0]["Plan"]["Plan Rows"] / db.execute(f"SELECT count(*) FROM {table} WHERE {condition}").fetchone()[0]
    assert {condition: ratio for condition, ratio in ratios.items() if not 0.5 <= ratio <= 2} == {}


def test_a_report_on_a_past_period_runs_in_the_engine(db):
    report = f"SELECT site, count(*) FROM plain JOIN devices AS d ON d.id = device WHERE {CONDITIONS[0]} GROUP BY 1"
    plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN {report}"))
    assert "Cold Index" not in plan and "count" in plan.partition("Engine SQL")[2], plan
    assert sum(count for _, count in db.execute(report)) == 180 * 200
