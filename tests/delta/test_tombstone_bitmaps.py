"""A batched DELETE stores one tombstone for up to 64 neighbors. Each reader and writer must treat them as single rows."""

import os

import pytest
from cold_indexes import Twins
from conftest import SCRATCH
from orders import Shop
from probe import Running, fails, waits_for
from pyiceberg.catalog.sql import SqlCatalog
from warehouse import conflicts_allowed

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 1000
# The first rows of a statement get tombstones of their own. Multiples of 7 stay, so each bitmap has gaps.
BATCH = "DELETE FROM @ WHERE id <= 700 AND id % 7 <> 0"
DELETED, GONE, KEPT = 600, 500, 497
DELTA = 'coldfront_delta."s.t"'


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"tombstone-bitmaps-{os.getpid()}") as shop:
        yield shop


def session(shop, **options):
    return shop.connect(options="-c search_path=s", **options)


@pytest.fixture
def t(shop):
    with session(shop) as db:
        db.execute("CREATE SCHEMA s")
        yield Twins(db, "t").create("id int PRIMARY KEY, v int", f"SELECT i, i FROM generate_series(1, {ROWS}) AS i")
        db.execute("DROP SCHEMA s CASCADE")


def compare_all(t: Twins) -> None:
    for plan in "off", "index":
        t.db.execute(f"SET coldfront.force_plan = {plan}")
        t.compare("SELECT count(*), sum(v) FROM @")
        t.compare("SELECT * FROM @ WHERE id > 0 ORDER BY id")
        t.compare("SELECT i, (SELECT v FROM @ WHERE id = i) FROM generate_series(1, 1000, 37) AS i")
        t.compare("SELECT id FROM @ WHERE id BETWEEN 440 AND 520 ORDER BY id FOR UPDATE")


def test_neighbors_share_a_tombstone_and_count_as_rows(t):
    t.both(BATCH)
    assert t.db.execute(f"SELECT count(*) FROM {DELTA}").fetchone()[0] < DELETED / 5
    compare_all(t)
    # This leaves two bitmaps for the same positions, and single tombstones among them.
    t.both("UPDATE @ SET v = -v WHERE id % 49 = 0")
    t.both("DELETE FROM @ WHERE id % 2 = 0 OR id > 800")
    t.both("INSERT INTO @ SELECT i, 0 FROM generate_series(1, 1000, 3) AS i ON CONFLICT DO NOTHING")
    t.db.execute(f"REINDEX TABLE {DELTA}")
    compare_all(t)
    t.db.execute("SELECT coldfront.drain('t')")
    compare_all(t)


def test_the_status_and_the_drain_count_each_row(t):
    t.both(BATCH)
    assert t.db.execute(f"SELECT rows FROM coldfront._delta_status('{DELTA}'::regclass)").fetchone() == (DELETED,)
    assert t.db.execute("SELECT coldfront.drain('t')").fetchone() == (DELETED,)


@pytest.mark.slow(keep=["COMMIT"])
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_writers_wait_only_for_the_deleted_rows(shop, t, end):
    statements = [f"UPDATE t SET v = 0 WHERE id = {GONE}", f"INSERT INTO t VALUES ({GONE + 1}, 0) ON CONFLICT DO NOTHING"]
    with session(shop) as deleter, session(shop) as first, session(shop) as second:
        deleter.execute(f"BEGIN; {BATCH.replace('@', 't')}")
        assert t.db.execute(f"UPDATE t SET v = 0 WHERE id = {KEPT}").rowcount == 1
        fails(t.db, f"SELECT FROM t WHERE id = {GONE} FOR KEY SHARE NOWAIT", "55P03")
        waiters = [Running(db, statement) for db, statement in zip((first, second), statements, strict=True)]
        for db in first, second:
            waits_for(t.db, db.info.backend_pid, "Lock")
        deleter.execute(end)
        for waiter in waiters:
            waiter.works()
    changed = [id for (id,) in t.db.execute("SELECT id FROM t WHERE v = 0 ORDER BY id")]
    assert changed == [KEPT, GONE + 1 if end == "COMMIT" else GONE]


def test_an_older_snapshot_sees_the_rows_but_cannot_change_them(shop, t):
    with session(shop) as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t")
        t.both(BATCH)
        assert old.execute(f"SELECT count(*), (SELECT v FROM t WHERE id = {GONE}) FROM t").fetchone() == (ROWS, GONE)
        assert old.execute(f"UPDATE t SET v = 0 WHERE id = {KEPT}").rowcount == 1
        fails(old, f"UPDATE t SET v = 0 WHERE id = {GONE}", "40001")


def test_a_foreign_key_finds_only_the_rows_that_stay(t):
    t.both(BATCH)
    t.db.execute(f"CREATE TABLE child (id int REFERENCES t); INSERT INTO child VALUES ({KEPT})")
    fails(t.db, f"INSERT INTO child VALUES ({GONE})", "23503")


def test_only_the_conflicting_rows_of_a_bitmap_are_set_aside(shop, t):
    t.both(BATCH)
    t.db.execute("ALTER TABLE t DROP CONSTRAINT t_pkey")
    t.write("INSERT INTO @ SELECT i, i FROM generate_series(2001, 2300) AS i")
    t.both("DELETE FROM @ WHERE id > 700 AND id % 5 <> 0")
    uri = f"postgresql+psycopg://{shop.pg.user}@127.0.0.1:{shop.pg.port}/{shop.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
    with conflicts_allowed(t.db):
        SqlCatalog("ice", uri=uri, warehouse=str(shop.warehouse)).load_table(("s", "t")).delete("id = 2300")
    assert "240 of the rows" in fails(t.db, "TABLE t", "55000").diag.message_detail
    (aside,) = t.db.execute("SELECT coldfront.set_aside_conflicts('t')::text").fetchone()
    found = t.db.execute(f"SELECT (coldfront_old_row ->> 'id')::int FROM {aside} WHERE coldfront_operation = 'DELETE' ORDER BY 1")
    assert found.fetchall() == [(id,) for id in range(2001, 2300) if id % 5]
    t.db.execute("DELETE FROM t_heap WHERE id > 2000; INSERT INTO t_heap SELECT i, i FROM generate_series(2001, 2299) AS i")
    t.compare("SELECT * FROM @ ORDER BY id")


@pytest.mark.slow
def test_a_restored_backup_relocates_its_bitmaps(shop, t):
    t.both(BATCH)
    copy = shop.pg.base_backup("copy", "--no-sync")
    copy.start()
    try:
        with copy.connect(options="-c search_path=s") as db:
            restored = Twins(db, "t")
            restored.both("DELETE FROM @ WHERE id > 800")
            compare_all(restored)
            db.execute("SELECT coldfront.drain('t')")
            compare_all(restored)
    finally:
        copy.kill()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("bulk_rows", [100_000, 200], ids=["bitmaps", "delete file"])
def test_an_older_snapshot_does_not_take_a_new_row_for_the_deleted_one_with_its_key(shop, t, bulk_rows):
    with session(shop) as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t")
        t.db.execute(f"SET coldfront.bulk_rows = {bulk_rows}")
        t.both(BATCH)
        t.write(f"INSERT INTO @ VALUES ({GONE}, 0)")
        assert old.execute(f"SELECT v FROM t WHERE id = {KEPT} FOR KEY SHARE").fetchone() == (KEPT,)
        fails(old, f"SELECT v FROM t WHERE id = {GONE} FOR KEY SHARE", "40001")


def test_a_batch_does_not_read_the_locks_of_earlier_ones(t):
    with t.db.transaction():
        for start in range(0, 900, 150):
            t.both(f"DELETE FROM @ WHERE id > {start} AND id <= {start + 150}")
        searched = "SELECT pg_stat_get_xact_tuples_returned('coldfront.bulk_lock_key'::regclass)"
        assert t.db.execute(searched).fetchone() == (0,)
