"""A batch of deletions does not pay for the earlier ones, and a scan that skips those finds each row that comes back."""

import os

import pytest
from cold_indexes import Twins
from conftest import SCRATCH
from delta_work import delta_reads
from orders import Shop

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS, BATCH = 8000, 150
OLDEST = f"DELETE FROM @ WHERE id IN (SELECT id FROM @ ORDER BY id LIMIT {BATCH})"
FIRST = "SELECT id FROM @ ORDER BY id LIMIT 3"


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"batched-deletes-{os.getpid()}") as shop:
        yield shop


def session(shop):
    return shop.connect(options="-c search_path=s -c coldfront.force_plan=index")


@pytest.fixture
def t(shop):
    with session(shop) as db:
        db.execute("CREATE SCHEMA s")
        t = Twins(db, "t").create("id int PRIMARY KEY, day int", f"SELECT i, i / 70 FROM generate_series(1, {ROWS}) AS i")
        db.execute("CREATE INDEX ON t (day, id); ANALYZE t")
        yield t
        db.execute("DROP SCHEMA s CASCADE")


def delete_oldest(t: Twins, batches: int = 4) -> None:
    for _ in range(batches):
        t.both(OLDEST)
    for _ in range(2):
        t.compare(FIRST)


@pytest.mark.slow(keep=["range"])
@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM @ WHERE id > {start} AND id <= {end}",
        "DELETE FROM @ WHERE id <= {end}",
        OLDEST,
        OLDEST.replace("BY id", "BY day DESC, id DESC"),
    ],
    ids=["range", "below", "oldest", "newest"],
)
def test_a_batch_reads_few_tombstones_of_earlier_ones(t, statement):
    for start in range(0, 30 * BATCH, BATCH):
        with delta_reads(t.db) as reads:
            t.both(statement.format(start=start, end=start + BATCH))
    assert reads.tuples < 8 * BATCH
    t.compare("SELECT * FROM @ ORDER BY id")


def test_deleted_rows_are_not_requested_again(t):
    delete_oldest(t, 10)
    counts = t.usage(FIRST)
    assert counts["Seeks"] == 1 and counts["Rows From Copies"] + counts["Rows From Pages"] < BATCH


def test_a_purge_keeps_its_index_although_the_statistics_count_the_deleted_rows(shop, t):
    t.db.execute("SET coldfront.force_plan = off")
    with shop.counting() as work:
        for end in range(BATCH, ROWS // 2 - BATCH, BATCH):
            t.both(f"DELETE FROM @ WHERE id <= {end}")
    assert work.queries == 0


def test_rows_come_back_after_a_rollback(t):
    delete_oldest(t)
    with t.db.transaction(force_rollback=True):
        delete_oldest(t)
        with t.db.transaction(force_rollback=True):
            delete_oldest(t)
        t.compare(FIRST)
    t.compare(FIRST)


def test_rows_come_back_with_an_earlier_snapshot_of_the_lake(t):
    (snapshot,) = t.db.execute("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current").fetchone()
    delete_oldest(t)
    t.write("INSERT INTO @ VALUES (5, 0)")
    delete_oldest(t, 0)
    t.db.execute("SELECT coldfront.rollback_table('t', %s::bigint)", [snapshot])
    assert t.db.execute(FIRST.replace("@", "t")).fetchall() == [(1,), (2,), (3,)]


def test_a_drain_may_put_rows_among_the_deleted_ones(shop, t):
    with session(shop) as other:
        for key in 7, 3:
            delete_oldest(t)
            Twins(other, "t").write(f"INSERT INTO @ VALUES ({key}, 0)")
            t.compare(FIRST)


def test_older_snapshots_still_see_the_rows(shop, t):
    delete_oldest(t)
    with session(shop) as other, other.transaction():
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        (name,) = other.execute("SELECT pg_export_snapshot()").fetchone()
        delete_oldest(t)
        with t.db.transaction():
            t.db.execute(f"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{name}'")
            assert t.compare(FIRST)[0] == (b"%d" % (4 * BATCH + 1),)
    with t.db.transaction():
        t.db.execute("DECLARE d NO SCROLL CURSOR FOR SELECT id FROM t ORDER BY id LIMIT 3")
        delete_oldest(t)
        assert t.db.execute("FETCH d").fetchone() == (8 * BATCH + 1,)
