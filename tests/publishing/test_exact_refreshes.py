"""Tests that each refresh has exactly the rows of one snapshot, in all tables of its location."""

from __future__ import annotations

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import pytest
from bare import Bare
from buckets import create_events
from conftest import SCRATCH
from published import assert_whole, index_of, load, new_directory, new_reader, publish
from stack import REPO
from wraparound import EPOCH, end_of_epoch, next_xid, skip_to, use_xids_until

sys.path.append(str(REPO / "tests/torture/publish"))

from torture_publish import run  # noqa: E402

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
RARELY = "every => '1 hour'"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"exact-refreshes-{os.getpid()}", max_prepared_transactions="1", autovacuum="off") as made:
        yield made


@pytest.fixture
def db(site):
    with site.connect() as session:
        yield session


@pytest.fixture
def place(site, db, request):
    location = new_directory(site, request.node.originalname)
    yield location
    db.execute("CALL coldfront.unpublish(%s)", [location])


def refresh_and_compare(db, place: str, *tables: str) -> None:
    publish(db, place)
    for table in tables:
        assert_whole(db, None, table)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["directory", "bucket"])
def test_a_seeded_run_with_upkeep_kills_and_a_failover(where, request):
    """The short form of `make torture WHAT=publish`."""
    store = request.getfixturevalue("bucket_store") if where == "bucket" else None
    counts = run(SCRATCH / f"publish-{where}-{os.getpid()}", seed=len(where), refreshes=20, store=store, calm_steps=4)
    assert (counts["kills"], counts["failovers"]) == (3, 1) and counts["transactions"] > 20


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("ending", ["COMMIT", "PREPARE TRANSACTION 'p'"])
def test_a_subtransaction_that_reuses_a_tid_and_ends_after_a_refresh(site, db, place, ending):
    """It has overflowed, its page does not change again, and its row is frozen before the next refresh."""
    db.execute("DROP TABLE IF EXISTS reused, busy; CREATE TABLE reused AS SELECT i AS id, i AS n, 'old' AS v FROM generate_series(1, 9) AS i")
    db.execute("CREATE TABLE busy ()")
    publish(db, place, "reused", RARELY)
    with site.connect() as writer:
        (tid,) = db.execute("DELETE FROM reused WHERE id = 5 RETURNING ctid::text").fetchone()
        db.execute("VACUUM reused")
        writer.execute("BEGIN;" + "SAVEPOINT s; INSERT INTO busy DEFAULT VALUES;" * 70 + "SAVEPOINT s")
        assert writer.execute("INSERT INTO reused VALUES (50, 0, 'new') RETURNING ctid::text").fetchone() == (tid,)
        writer.execute("DELETE FROM reused WHERE id = 6")
        if ending != "COMMIT":
            writer.execute(ending)
        refresh_and_compare(db, place, "reused")
        writer.execute("COMMIT" if ending == "COMMIT" else "COMMIT PREPARED 'p'")
    refresh_and_compare(db, place, "reused")
    (tid,) = db.execute("DELETE FROM reused WHERE id = 1 RETURNING ctid::text").fetchone()
    db.execute("VACUUM reused")
    assert db.execute("INSERT INTO reused VALUES (10, 0, 'frozen') RETURNING ctid::text").fetchone() == (tid,)
    db.execute("VACUUM FREEZE reused")
    refresh_and_compare(db, place, "reused")


@pytest.mark.slow
def test_a_reload_of_old_rows_arrives_whole(db, place):
    """dbt's strategy delete+insert. The deletion is drained, while the new rows wait in the heap for a pass."""
    create_events(db, "model", rows=2000)
    publish(db, place, "model", RARELY)
    recent = "ts > now() - interval '120 days'"
    db.execute(f"DELETE FROM model WHERE {recent}; INSERT INTO model SELECT id, ts, -n, v FROM model_was WHERE {recent}")
    for statement in "SELECT coldfront.drain('model')", "CALL coldfront.archive_now('model')":
        db.execute(statement)
        refresh_and_compare(db, place, "model")


def test_the_deleted_cold_rows_of_an_untiered_table_go(db, place):
    """No row returns, so the heap does not change."""
    create_events(db, "untiered", rows=500, tier=False)
    db.execute("DELETE FROM untiered WHERE ts BETWEEN now() - interval '40 days' AND now() - interval '20 days'")
    db.execute("CALL coldfront.tier_table('untiered', 'ts', '30 days')")
    db.execute("CALL coldfront.archive_now('untiered')")
    publish(db, place, "untiered", RARELY)
    db.execute("DELETE FROM untiered WHERE ts < now() - interval '30 days'")
    db.execute("CALL coldfront.untier_table('untiered')")
    refresh_and_compare(db, place, "untiered")


@pytest.mark.slow
def test_transfers_balance_for_a_reader_that_names_one_refresh(site, db, place):
    db.execute("CREATE TABLE giver AS SELECT i AS id, 0 AS n FROM generate_series(0, 99) AS i")
    db.execute("CREATE TABLE taker USING iceberg AS TABLE giver")
    db.execute("SELECT coldfront.drain('taker')")
    publish(db, place, "giver,taker", RARELY)
    is_over, has_moved, indexes = threading.Event(), threading.Event(), []

    def transfer() -> None:
        with site.connect() as writer:
            while not is_over.wait(0.002):
                writer.execute(f"UPDATE giver SET n = n - 1 WHERE id = {len(indexes)}; UPDATE taker SET n = n + 1 WHERE id = {len(indexes)}")
                has_moved.set()

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(transfer)
        try:
            for _ in range(5):
                has_moved.clear()
                assert has_moved.wait(60)
                publish(db, place)
                indexes.append(index_of(None, place))
        finally:
            is_over.set()
        writer.result()
    totals = []
    with new_reader(None) as reader:
        for index in indexes:
            given, taken = (reader.execute(f"SELECT sum(n) FROM iceberg_scan('{file}')").fetchone()[0] for file in index["tables"].values())
            moment = int(datetime.fromisoformat(index["time"]).timestamp() * 1000) + 1
            tables = [load(None, str(Path(place, "public", name))) for name in ("giver", "taker")]
            at_time = [sum(table.scan(snapshot_id=table.snapshot_as_of_timestamp(moment).snapshot_id).to_arrow()["n"].to_pylist()) for table in tables]
            assert at_time == [given, taken] == [-taken, taken]
            totals.append(taken)
    assert len(set(totals)) > 1


@pytest.mark.slow
def test_transaction_ids_wrap_around():
    """Once across the end of an epoch, and then by a whole epoch, after which new rows have the xmin of exported ones."""
    with Bare(SCRATCH / f"publish-wraparound-{os.getpid()}", autovacuum="off") as site, site.connect() as db:
        place, boundary = new_directory(site), end_of_epoch(db)

        def replace_row(key: int) -> None:
            (tid,) = db.execute("DELETE FROM t WHERE id = %s RETURNING ctid::text", [key]).fetchone()
            db.execute("VACUUM t")
            assert db.execute("INSERT INTO t VALUES (%s, 0, 'new') RETURNING ctid::text", [key + 100]).fetchone() == (tid,)

        db.execute("CREATE TABLE t AS SELECT i AS id, i AS n, 'old' AS v FROM generate_series(1, 9) AS i")
        skip_to(site, boundary - 500)
        publish(db, place, "t", RARELY)
        replace_row(1)
        use_xids_until(db, boundary + 10)
        replace_row(2)
        refresh_and_compare(db, place, "t")
        assert load(None, f"{place}/public/t").current_snapshot().summary["added-records"] == "2"
        skip_to(site, boundary + 100_000)
        publish(db, place)
        refreshed = next_xid(db)
        skip_to(site, refreshed + EPOCH - 50_000)
        replace_row(3)
        skip_to(site, refreshed + EPOCH + 1000)
        refresh_and_compare(db, place, "t")


@pytest.mark.slow
def test_a_load_that_bypasses_the_wal_arrives():
    """With these settings, the rows of a table that their transaction has created or truncated are not logged, nor are hint bits."""
    site = Bare(SCRATCH / f"publish-minimal-{os.getpid()}", wal_level="minimal", max_wal_senders="0", wal_skip_threshold="0")
    with site:
        site.pg.stop()
        site.pg.tool("pg_checksums", "--disable", "-D", str(site.pg.data), check=False)
        site.pg.start()
        with site.connect() as db:
            place, rows = new_directory(site), "SELECT i AS id, {} AS n, 'v' AS v FROM generate_series(1, 2000) AS i"
            db.execute(f"CREATE TABLE t AS {rows.format(0)}")
            publish(db, place, "t", RARELY)
            for statement in f"TRUNCATE t; INSERT INTO t {rows.format(1)}", "VACUUM FREEZE t", "DELETE FROM t WHERE id % 9 = 0", "VACUUM t":
                db.execute(statement)
                refresh_and_compare(db, place, "t")
