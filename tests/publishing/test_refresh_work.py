"""Tests how much a refresh reads and writes, and that it keeps nobody else from working."""

from __future__ import annotations

import itertools
import os
import random
import threading
import time
from collections import Counter
from pathlib import Path

import pytest
from bare import INSTALL, Bare
from buckets import WRITE, create_events, create_files
from conftest import SCRATCH
from probe import Running
from published import assert_whole, load, location_of, new_directory, publish
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
RARELY = "every => '1 hour'"


@pytest.fixture(scope="module")
def site(bucket_store):
    # A refresh exports again the rows that a drain, a pass or a compaction has moved, so none runs unless a test starts it.
    settings = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    with Bare(SCRATCH / f"refresh-work-{os.getpid()}", **settings) as made:
        yield made


@pytest.fixture
def db(site):
    name = f"work{next(_numbers)}"
    with site.connect() as admin:
        admin.execute(f"CREATE DATABASE {name}")
        admin.execute(f"ALTER DATABASE {name} SET search_path = public")
    with site.connect(dbname=name) as session:
        session.execute(INSTALL)
        yield session


@pytest.fixture
def place(site, db):
    return new_directory(site, db.info.dbname)


@pytest.fixture
def bucket(db, bucket_store):
    bucket_store.give_key(db, [*WRITE, "s3:DeleteObject"])
    return bucket_store.new_bucket()


def create(db, name: str = "t", rows: int = 20_000) -> None:
    db.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, n int, v text)")
    append(db, name, 0, rows)


def append(db, name: str, after: int, rows: int) -> None:
    db.execute(f"INSERT INTO {name} SELECT i, i, md5(i::text) FROM generate_series({after + 1}, {after + rows}) AS i")


def limit_steps(db, rows: int) -> None:
    db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.pass_batch_rows = {rows}")


def objects(place: str) -> set[Path]:
    return set(Path(place).glob("public/*/*/*"))


def summaries(db, table: str = "t") -> list:
    return [snapshot.summary for snapshot in load(None, location_of(db, table)).snapshots()]


def added_rows(db, table: str = "t") -> list[int]:
    return [int(summary["added-records"]) for summary in summaries(db, table)]


def pages_read(db, place: str) -> int:
    """Refreshes, and returns how many pages of `t` that has used. Those of its visibility map count too."""

    def count() -> int:
        # A worker reports its counts when it ends.
        workers = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_type LIKE 'coldfront publishing%'"
        wait_until("the worker to end", lambda: not db.execute(workers).rowcount)
        db.execute("SELECT pg_stat_force_next_flush()")
        return db.execute("SELECT heap_blks_read + heap_blks_hit FROM pg_statio_user_tables WHERE relname = 't'").fetchone()[0]

    before = count()
    publish(db, place)
    return count() - before


def lose_wal(db) -> None:
    db.execute("SELECT pg_switch_wal()")
    db.execute("CHECKPOINT")


def is_data_upload(request, table: str = "t") -> bool:
    return request.method == "PUT" and f"/public/{table}/" in request.path and request.path.endswith(".parquet")


@pytest.mark.slow
def test_a_refresh_reads_only_the_pages_that_the_wal_names(db, place):
    create(db)
    publish(db, place, "t", RARELY)
    assert pages_read(db, place) == 0
    db.execute("SELECT FROM t WHERE id % 50 = 0 FOR UPDATE")
    db.execute("VACUUM FREEZE t")
    assert pages_read(db, place) == 0
    db.execute("UPDATE t SET n = 0 WHERE id = 7")
    assert pages_read(db, place) == 2
    assert added_rows(db) == [20_000, 1]
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_without_the_wal_the_visibility_map_finds_the_changes(db, place):
    create(db)
    db.execute("VACUUM FREEZE t")
    publish(db, place, "t", RARELY)
    lose_wal(db)
    assert pages_read(db, place) == 1
    for statement in "UPDATE t SET n = 0 WHERE id = 7", "DELETE FROM t WHERE id IN (7, 9) OR id > 15000":
        db.execute(statement)
        db.execute("VACUUM FREEZE t")
        lose_wal(db)
        assert pages_read(db, place) > 100
        assert_whole(db, None, "t")
    assert added_rows(db) == [20_000, 1, 0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change", ["never vacuumed", "unlogged", "rewritten"])
def test_changes_that_neither_the_wal_nor_a_newer_map_page_shows(db, place, change):
    create(db)
    db.execute(f"ALTER TABLE t SET (autovacuum_enabled = off), SET {'UN' * (change == 'unlogged')}LOGGED")
    publish(db, place, "t", RARELY)
    db.execute("UPDATE t SET n = 0 WHERE id = 7; DELETE FROM t WHERE id = 9")
    if change == "never vacuumed":
        lose_wal(db)
    elif change == "rewritten":
        db.execute("VACUUM FULL t")
    publish(db, place)
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_only_new_rows_are_written(site, db, place):
    """Even an older transaction that stays open must not make each refresh repeat the rows of the one before."""
    names = "plain", "events", "facts"
    create_events(db, "plain", tier=False)
    create_events(db, "events")
    create_files(db, "facts")
    publish(db, place, ",".join(names), RARELY)
    with site.connect(dbname=db.info.dbname) as old, old.transaction():
        old.execute("SELECT pg_current_xact_id()")
        for first in 10_000, 10_010:
            for name in names:
                columns, values = ("id", "i") if name == "facts" else ("id, ts", "i, now()")
                db.execute(f"INSERT INTO {name} ({columns}) SELECT {values} FROM generate_series({first}, {first + 9}) AS i")
            publish(db, place)
    before = objects(place)
    publish(db, place)
    assert objects(place) == before
    for name in names:
        assert added_rows(db, name)[1:] == [10, 10]
        assert_whole(db, None, name)


def test_a_published_heap_table_stays_as_it_was(db, place):
    create(db, rows=100)
    query = """SELECT xmin::text, relam, relfilenode, relhastriggers, relhasrules, relreplident, (SELECT count(*) FROM pg_replication_slots)
                 FROM pg_class WHERE oid = 't'::regclass"""
    before = db.execute(query).fetchone()
    publish(db, place, "t", RARELY)
    assert db.execute(query).fetchone() == before


@pytest.mark.slow
def test_merges_bound_the_files_and_the_rows_written_for_an_update(db, place):
    create(db, rows=10_000)
    publish(db, place, "t", RARELY)
    chance, rounds, updates = random.Random(1), 70, 150
    for _ in range(rounds):
        db.execute("UPDATE t SET n = n + 1 WHERE id = ANY (%s)", [chance.sample(range(1, 10_001), updates)])
        publish(db, place)
        deletes = db.execute("SELECT data_file FROM coldfront.publish_object WHERE kind = 'deletes' AND NOT is_removed").fetchall()
        assert max(Counter(deletes).values(), default=0) <= 8
    assert max(int(summary["total-data-files"]) for summary in summaries(db)) <= 24
    assert rounds * updates < sum(added_rows(db)[1:]) <= 4 * rounds * updates
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_files_that_have_filled_their_steps_are_not_merged_for_ever(db, place):
    limit_steps(db, 1000)
    create(db, rows=11_000)
    publish(db, place, "t", RARELY)
    assert int(summaries(db)[0]["total-data-files"]) >= 9
    before = objects(place)
    publish(db, place)
    assert objects(place) == before
    db.execute("DELETE FROM t WHERE id % 2 = 0")
    for _ in range(2):
        publish(db, place)
    assert summaries(db)[-1]["total-delete-files"] == "0"
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_a_refresh_gives_way_to_a_migration(site, db, bucket, bucket_store):
    create(db, rows=100)
    is_uploading, may_go_on = threading.Event(), threading.Event()

    def hold(request) -> None:
        if is_data_upload(request):
            is_uploading.set()
            may_go_on.wait()

    with bucket_store.failing(hold), site.connect(dbname=db.info.dbname) as caller:
        try:
            call = Running(caller, f"CALL coldfront.publish('{bucket}', '{{t}}', {RARELY})")
            wait_until("the upload", is_uploading.is_set)
            db.execute("SET lock_timeout = '20s'; ALTER TABLE t ALTER n TYPE int USING -n")
        finally:
            may_go_on.set()
        call.works()
    assert_whole(db, bucket_store, "t")


@pytest.mark.slow
def test_a_refresh_waits_for_a_reindex_instead_of_failing(site, db, place):
    db.execute("CREATE TABLE t (id int, n int, v text STORAGE external); INSERT INTO t VALUES (1, 1, repeat('x', 9000))")
    with site.connect(dbname=db.info.dbname) as caller, site.connect(dbname=db.info.dbname) as indexer:
        with indexer.transaction():
            indexer.execute("REINDEX TABLE t")
            call = Running(caller, f"CALL coldfront.publish('{place}', '{{t}}', {RARELY})")
            wait_until("an attempt", lambda: db.execute("SELECT FROM coldfront.publish_location WHERE ended_at IS NOT NULL").rowcount)
        call.works()
    assert_whole(db, None, "t")


def test_a_build_does_not_hold_back_vacuum(site, db, bucket, bucket_store):
    limit_steps(db, 1000)
    create(db, rows=5000)
    create(db, "other", rows=100)
    sizes = []

    def delete_and_vacuum(request) -> None:
        if is_data_upload(request):
            with site.connect(dbname=db.info.dbname) as other:
                other.execute("DELETE FROM other")
                other.execute("VACUUM other")
                sizes.append(other.execute("SELECT pg_relation_size('other')").fetchone()[0])

    with bucket_store.failing(delete_and_vacuum):
        publish(db, bucket, "t", RARELY)
    assert sizes[0] > 0 and sizes[-1] == 0


@pytest.mark.slow
def test_a_table_that_takes_up_each_step_lets_a_new_one_be_built(site, db, bucket, bucket_store):
    create(db, rows=100)
    create(db, "later", rows=100)
    publish(db, bucket, "t", RARELY)
    steps = itertools.count(1)

    def take_a_whole_step(request) -> None:
        if is_data_upload(request) and next(steps) < 4:
            with site.connect(dbname=db.info.dbname) as other:
                other.execute("UPDATE t SET n = n + 1")
            time.sleep(4.1)

    db.execute("UPDATE t SET n = 0")
    with bucket_store.failing(take_a_whole_step):
        publish(db, bucket, "later")
    assert next(steps) <= 3
    assert_whole(db, bucket_store, "later")
