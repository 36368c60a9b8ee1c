"""A parallel scan of a hot tier skips the longest range of dead pages, and returns the rows on both sides of it once."""

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

PARALLEL = "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0; SET enable_material = off"
QUERY = "SELECT count(*), sum(id) FROM t"
REPEATED = f"SELECT q.* FROM (VALUES (1), (2)) AS v (n) LEFT JOIN ({QUERY} OFFSET 0) AS q ON count + n > 0"


def pages_read(db, query):
    plan = db.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]
    return plan["Shared Hit Blocks"] + plan["Shared Read Blocks"]


def pages_of_parallel_scan(db, query):
    """The node's own count leaves out what new workers read from the catalogs."""
    nodes = [db.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]]
    for node in nodes:
        nodes += node.get("Plans", [])
    (scan,) = (node for node in nodes if node["Node Type"] == "Seq Scan" and node["Parallel Aware"])
    return scan["Shared Hit Blocks"] + scan["Shared Read Blocks"]


def test_a_parallel_scan_skips_dead_pages():
    with Bare(SCRATCH / f"parallel-dead-pages-{os.getpid()}", autovacuum="off") as bare, bare.connect(prepare_threshold=None) as db:
        db.execute("CREATE TABLE t AS SELECT 0 AS id, '' AS pad, now() - interval '1 year' AS ts")
        db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
        db.execute("CALL coldfront.archive_now('t')")
        # These are 1,000 pages, of which four near the ends keep a row.
        db.execute("INSERT INTO t SELECT i, repeat('x', 1800), now() FROM generate_series(1, 4000) AS i")
        kept = [0, 1, 200, 3800, 4000]
        db.execute("DELETE FROM t WHERE id <> ALL (%s)", [kept])
        wait_until("the pages to be skipped", lambda: pages_read(db, "SELECT ctid FROM t") < 200)
        db.execute(PARALLEL)
        for workers in 0, 2:
            db.execute(f"SET max_parallel_workers = {workers}")
            assert db.execute(REPEATED).fetchall() == [(len(kept), sum(kept))] * 2
            assert pages_of_parallel_scan(db, QUERY) < 400 and pages_of_parallel_scan(db, REPEATED) < 800
        db.execute("VACUUM t")
        db.execute("INSERT INTO t SELECT i, repeat('x', 1800), now() FROM generate_series(5001, 6000) AS i")
        kept += range(5001, 6001)
        assert db.execute(QUERY).fetchone() == (len(kept), sum(kept))
