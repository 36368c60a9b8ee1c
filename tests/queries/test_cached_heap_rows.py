"""Tests that reports take the all-visible pages of a heap from the engine's cache, and that this changes no answer."""

from __future__ import annotations

import os
import random
import re

import metrics
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from probe import engine_of
from published import new_directory
from stack import free_port

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
HOT, COLD = 30_000, 2_000
# The filler gives the hot rows about 1,000 pages.
ROWS = f"""SELECT i AS id, CASE WHEN i <= {COLD} THEN timestamptz '2020-01-01Z' ELSE '2090-01-01Z' END + i * interval '1 min' AS ts,
                  nullif(i % 7, 6)::smallint - 3 AS shop, date '1999-12-20' + i / 1000 AS day, (i % 100)::numeric(9,2) AS amount,
                  'kind ' || nullif(i % 9, 8) AS kind, md5((i % 5)::text)::uuid AS site, jsonb_build_object('a', i % 4, 'b', i % 3) AS doc,
                  repeat('x', 120) AS filler FROM generate_series(1, {COLD + HOT}) AS i"""
REPORT = "SELECT shop, sum(amount), sum(id) FROM {t} GROUP BY shop"
CONDITIONS = [
    "ts > '2020-01-02Z' AND ts < '2090-01-20 03:00Z'",
    "shop = -2",
    "shop IN (-3, 2, NULL) AND id <= 29000",
    "shop > -2 AND kind = 'kind 2'",
    "kind IN ('kind 1', 'none')",
    "site = md5('3')::uuid AND day >= '2000-01-01'",
    "day < 'infinity' AND day > '-infinity' AND id > -9223372036854775807",
    "kind LIKE '%4' OR kind IS NULL",
    "doc @> '{\"a\": 1}'",
]


@pytest.fixture(scope="module")
def site():
    settings = {"autovacuum": "off", "coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}
    with Bare(SCRATCH / f"cached-heap-rows-{os.getpid()}", **settings) as made:
        with made.connect(options="-c search_path=public") as db:
            db.execute(f"CREATE TABLE source AS {ROWS}; CREATE TABLE heap_shops AS SELECT shop FROM generate_series(-3, 9) AS shop")
            db.execute("CREATE TABLE shops USING iceberg AS TABLE heap_shops; SELECT coldfront.drain('shops')")
        yield made


@pytest.fixture
def db(site):
    with site.connect(prepare_threshold=None, options="-c search_path=public") as session:
        session.execute("CREATE TABLE heap AS TABLE source; CREATE TABLE t AS TABLE source")
        session.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days')")
        session.execute("CALL coldfront.archive_now('t')")
        vacuum(session)
        yield session
        session.execute("RESET ALL; RESET ROLE; DROP TABLE t, heap")


def vacuum(db, table: str = "t") -> None:
    """A background worker's snapshot could keep pages from becoming all-visible, and so could a commit that is not flushed."""
    (now,) = db.execute("SELECT pg_snapshot_xmax(pg_current_snapshot())::xid").fetchone()
    older = "SELECT FROM pg_stat_activity WHERE greatest(age(backend_xmin), age(backend_xid)) > age(%s::xid)"
    recovery.wait_until("older snapshots to end", lambda: not db.execute(older, [now]).rowcount)
    db.execute("SELECT pg_logical_emit_message(true, 'test', '')")
    db.execute(f"VACUUM ANALYZE {table}")


def change(db, statement: str) -> None:
    db.execute(f"{statement.replace('{t}', 'heap')}; {statement.replace('{t}', 't')}")


def cached_pages(db, statement: str = REPORT, table: str = "t", twin: str = "heap", runs: int = 4) -> int:
    """The runs read the pages, find their LSNs, send them for the cache, and find them there."""

    def answer(name):
        return sorted(db.execute(f"SELECT r::text FROM ({statement.replace('{t}', name)} OFFSET 0) AS r").fetchall())

    expected = answer(twin)
    assert [answer(table) for _ in range(runs)] == [expected] * runs, statement
    plan = str(db.execute(f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {statement.replace('{t}', table)}").fetchall())
    assert "Engine Fallback" not in plan, plan
    return sum(map(int, re.findall(r"Heap Pages Cached: (\d+)", plan)))


def joined(db, outputs: str, condition: str = "true", table: str = "heap") -> int:
    return cached_pages(db, f"SELECT {outputs} FROM {table} JOIN {{t}} USING (shop) WHERE {condition}", "shops", "heap_shops")


@pytest.mark.slow
def test_conditions_and_indexes(db):
    vacuum(db, "heap")
    for condition in CONDITIONS:
        assert joined(db, "count(*), sum(id), min(kind), max(doc ->> 'b')", condition) > 800, condition
    db.execute("CREATE INDEX ON heap (kind, ts); CREATE INDEX ON t (ts); SET enable_seqscan = off")
    assert joined(db, "count(*), sum(id)", "kind IN ('kind 2', 'kind 3') AND ts > '2090-01-03'") > 800
    report = "SELECT shop, sum(id) FROM {t} JOIN shops USING (shop) WHERE ts > '2020-01-02' AND ts < '2090-01-18' GROUP BY shop"
    assert "t_ts_idx" in str(db.execute(f"EXPLAIN {report.format(t='t')}").fetchall())
    assert cached_pages(db, report) > 800
    # The index is faster for a few rows.
    assert joined(db, "count(*), sum(id)", "kind = 'kind 2' AND ts > '2090-01-23'") == 0


@pytest.mark.slow
def test_changes_vacuum_and_older_snapshots(site, db):
    chance, whole = random.Random(1), cached_pages(db)
    assert whole > 800
    for statement in "UPDATE {t} SET amount = 7 WHERE id = %d", "DELETE FROM {t} WHERE id = %d", "INSERT INTO {t} SELECT * FROM {t} WHERE id = %d":
        with site.connect(prepare_threshold=None, options="-c search_path=public") as older:
            older.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            with db.transaction():
                change(db, statement % chance.randint(COLD + 1, COLD + HOT - 500))
                # The other ranges need not be sent again.
                assert cached_pages(db, runs=0) > 600 and cached_pages(db) > 600
            db.execute("VACUUM t")
            assert cached_pages(older) > 600 and cached_pages(db) > 600
            older.execute("COMMIT")
        # The pages are all-visible again, with other rows than the cache has seen.
        vacuum(db)
        assert cached_pages(db) >= whole
    change(db, f"DELETE FROM {{t}} WHERE id BETWEEN {COLD + 1} AND 15000")
    vacuum(db)
    assert cached_pages(db) >= whole


def test_columns_that_change_without_their_pages(db):
    db.execute("CREATE TYPE mood AS ENUM ('good'); ALTER TABLE heap ADD mood mood; UPDATE heap SET mood = 'good'")
    db.execute("VACUUM FULL heap")
    vacuum(db, "heap")
    joined(db, "max(mood::text)")
    db.execute("ALTER TYPE mood RENAME VALUE 'good' TO 'fine'")
    joined(db, "max(mood::text)")
    for default in "NULL", "1", "2":
        with db.transaction(force_rollback=True):
            db.execute(f"ALTER TABLE heap ADD added int DEFAULT {default}")
            joined(db, "sum(added)")
    for member in "ab":
        assert cached_pages(db, f"SELECT doc ->> '{member}', sum(id) FROM {{t}} GROUP BY 1") > 800


def test_ranges_that_do_not_suit_the_cache_are_read(db):
    db.execute("""UPDATE heap SET day = 'infinity' WHERE id = 20000; UPDATE heap SET kind = repeat('x', 5000000) WHERE id = 25000;
                  CREATE INDEX by_id ON heap (id); CLUSTER heap USING by_id; DROP INDEX by_id""")
    vacuum(db, "heap")
    assert 0 < joined(db, "max(day)", "id < 19000") < 800
    assert 0 < joined(db, "max(kind)", "id < 24000") < 800
    assert joined(db, "sum(id)") > 800


def test_policies_samples_and_serializable_transactions_read_the_pages(db):
    vacuum(db, "heap")
    assert joined(db, "sum(id)") > 800
    assert joined(db, "sum(id)", table="heap TABLESAMPLE SYSTEM (50) REPEATABLE (1)") == 0
    with db.transaction():
        db.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        assert joined(db, "sum(id)") == 0
    db.execute("""CREATE ROLE reader; GRANT SELECT ON heap, shops, heap_shops TO reader; ALTER TABLE heap ENABLE ROW LEVEL SECURITY;
                  CREATE POLICY own ON heap USING (id > 100); SET ROLE reader""")
    assert joined(db, "sum(id)") == 0


def test_partitions_and_parallel_plans(db):
    db.execute("""CREATE TABLE parts (LIKE source) PARTITION BY RANGE (id); CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (16000);
                  CREATE TABLE high (gone int, LIKE source); ALTER TABLE high DROP gone; ALTER TABLE parts ATTACH PARTITION high DEFAULT;
                  INSERT INTO parts TABLE source""")
    for part in "low", "high":
        vacuum(db, part)
    assert joined(db, "sum(id), max(kind)", "shop = 1", "parts") > 800
    db.execute("SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0")
    assert joined(db, "sum(id), max(day)", table="parts") > 800
    assert cached_pages(db) > 800


@pytest.mark.slow
def test_only_matching_rows_count_as_temporary_files(db):
    db.execute("UPDATE heap SET filler = repeat('x', 1500)")
    vacuum(db, "heap")
    db.execute("SET temp_file_limit = '1MB'; SET max_parallel_workers_per_gather = 0")
    assert joined(db, "max(filler)", "id BETWEEN 7 AND 3000") > 6000


@pytest.mark.slow
def test_a_transaction_does_not_keep_the_rows_of_its_earlier_reports(site, db):
    db.execute("UPDATE heap SET filler = repeat('x', 400)")
    engine = engine_of(site.pg.daemon.process())
    with db.transaction():
        for run in range(40):
            db.execute("SELECT max(filler) FROM heap JOIN shops USING (shop)")
            if run == 4:
                before = engine.memory_info().rss
        assert metrics.engine_counter(site.pg, "received_bytes") > 40 * 12e6
        assert engine.memory_info().rss - before < 200e6


@pytest.mark.slow
def test_a_standby_notices_changes(site, db):
    with recovery.standby_of(site) as standby, standby.connect(prepare_threshold=None, options="-c search_path=public") as reader:
        assert cached_pages(reader) > 800
        change(db, "UPDATE {t} SET amount = 7 WHERE id = 8000")
        recovery.wait_for_replay(db, standby)
        assert cached_pages(reader) > 600
        vacuum(db)
        recovery.wait_for_replay(db, standby)
        assert cached_pages(reader) > 600


@pytest.mark.slow
def test_an_erasure_empties_the_cache(site, db):
    change(db, "DELETE FROM {t} WHERE id = 5")
    db.execute(f"CALL coldfront.publish('{new_directory(site, 'lake')}', tables => '{{heap}}')")
    for table in "t", "heap":
        assert cached_pages(db) > 800
        db.execute(f"CALL coldfront.erase_deleted_rows('{table}')")
        assert metrics.total(metrics.scrape(site.pg), "engine_column_cache_bytes") == 0
        vacuum(db)
