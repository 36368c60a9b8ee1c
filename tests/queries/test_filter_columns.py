"""The engine does not read a column for a filter that all files pass, and it computes correlated aggregates once."""

import os
from contextlib import ExitStack

import pytest
from bare import Bare
from conftest import SCRATCH
from forced_plans import nodes
from scans import counts

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def db():
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        # A column that is found decoded causes no reads.
        patch.setenv("COLDFRONT_TEST_COLUMN_CACHE_KB", "0")
        bare = stack.enter_context(Bare(SCRATCH / f"filter-columns-{os.getpid()}"))
        db = stack.enter_context(bare.connect(prepare_threshold=None))
        # Reads are counted in blocks of 256 kB, so each random column must fill several.
        db.execute("""CREATE TABLE heap AS SELECT i % 7 AS kind, abs(hashint8extended(i, 0) / 2) AS noise, abs(hashint8extended(nullif(i, 5), 1) / 2) AS gap
                        FROM generate_series(1, 100000) AS i;
                      CREATE TABLE lake USING iceberg AS TABLE heap""")
        db.execute("SELECT coldfront.drain('lake')")
        yield db


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT kind, count(*) FROM {} WHERE {} GROUP BY 1",
        "SELECT count(*) FROM {} WHERE kind = 3 AND {}",
        "SELECT kind FROM {} WHERE kind IN (1, 5) AND {}",
        "SELECT 1 FROM {} WHERE {}",
    ],
)
def test_a_filter_reads_its_column_only_if_it_may_exclude_a_row(db, query):
    def reads(condition):
        assert sorted(db.execute(query.format("lake", condition))) == sorted(db.execute(query.format("heap", condition)))
        found = counts(db, query.format("lake", condition))
        return found["requests"] + found["hits"]

    assert reads("true") == reads("noise >= 0") < reads(f"noise >= {2**60}")
    assert reads("true") < reads("gap > 0"), "the bounds pass, but the row with a NULL does not"


def test_a_column_that_is_also_returned_keeps_its_values(db):
    query = "SELECT kind, sum(noise) FROM {} WHERE noise >= 0 AND kind < 7 GROUP BY 1 ORDER BY 1"
    assert db.execute(query.format("lake")).fetchall() == db.execute(query.format("heap")).fetchall()


def test_a_correlated_aggregate_does_not_fetch_its_rows(db):
    """The volatile function keeps the outer query in PostgreSQL, so only the foreign scan can aggregate in the engine."""
    query = "SELECT (SELECT sum(gap) FROM lake WHERE kind = i % 7) FROM generate_series(1, 100) AS i WHERE random() < 2"
    plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]
    (scan,) = (node for node in nodes(plan) if "Engine Rows" in node)
    assert scan["Engine Rows Kept For All Scans"] == 7 and scan["Engine Rows"] < 20
