"""The indexes that statements were using are ready when a pass, a compaction, an erasure or a load ends, and no others."""

import os

import pytest
from cold_indexes import status
from compact import Compactor
from conftest import SCRATCH
from orders import Shop
from probe import wait_for_engine
from stack import wait_until
from table_kinds import CUTOFF, HOT_SINCE, KINDS, Table

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
LOOKUPS = {"device": "device = 7", "tags": "tags @> '{7}'", "own": "public.twice(device) = 14"}
INDEXES = {"device": "(device, ts)", "tags": "USING gin (tags)", "own": "(public.twice(device))", "unused": "(n)"}


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"prepared-indexes-{os.getpid()}") as shop:
        with shop.connect() as db:
            db.execute("CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 2 * $1; END'")
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect() as db:
        db.execute("CREATE SCHEMA s; SET search_path = s")
        yield db
        db.execute("DROP SCHEMA s CASCADE")


def create(db, kind: str, indexes=tuple(INDEXES)) -> None:
    db.execute(Table("s", "t", KINDS[kind]).create("device int, ts date NOT NULL, n int, tags int[]"))
    for name in indexes:
        db.execute(f"CREATE INDEX by_{name} ON t {INDEXES[name]}")


def insert(db, rows: int, day: str = "2020-03-01") -> None:
    db.execute(f"INSERT INTO t SELECT i % 50, '{day}', i, ARRAY[i % 50] FROM generate_series(1, {rows}) AS i")


def use(db, *names: str) -> None:
    with db.transaction():
        db.execute("SET LOCAL enable_seqscan = off")
        for name in names or LOOKUPS:
            db.execute(f"SELECT n FROM t WHERE {LOOKUPS[name]} AND ts < '{CUTOFF}'")


def tier(db, method: str) -> None:
    db.execute(f"CALL coldfront.tier_table('t', 'ts', {HOT_SINCE.format(CUTOFF)}, method => '{method}')")


def ready(db) -> set[str]:
    return {name[3:] for (name,) in db.execute("SELECT index_name FROM coldfront.index_status WHERE state = 'ready'")}


@pytest.mark.parametrize("kind", ["rows", "partitions-wal"])
def test_a_pass_builds_what_was_used_for_the_heap(db, kind):
    """The scans are so recent that the session has not reported them yet."""
    create(db, kind)
    insert(db, 500)
    tier(db, KINDS[kind].tiering)
    use(db)
    db.execute("CALL coldfront.archive_now('t')")
    assert ready(db) == set(LOOKUPS)
    assert status(db, "by_unused").bytes == 0


def test_a_small_pass_after_a_restart_of_the_engine(shop, db):
    create(db, "rows", ["device", "unused"])
    insert(db, 500)
    insert(db, 5000, "2090-01-01")
    tier(db, "rows")
    db.execute("CALL coldfront.archive_now('t')")
    db.execute("SELECT coldfront.prewarm('by_device'); SELECT pg_stat_force_next_flush()")
    db.execute("SELECT pg_stat_reset()")
    used = status(db, "by_device").last_used
    engine = wait_for_engine(shop)
    engine.kill()
    wait_until("another engine", lambda: wait_for_engine(shop).pid != engine.pid)
    insert(db, 10)
    db.execute("CALL coldfront.archive_now('t')")
    assert ready(db) == {"device"}
    # The pass itself is no use, or the index would never expire.
    assert status(db, "by_device").last_used <= used


def test_a_compaction_and_an_erasure(shop, db):
    create(db, "wal")
    for _ in range(2):
        insert(db, 500)
        db.execute("SELECT coldfront.drain('t')")
    use(db)
    db.execute("SELECT pg_stat_force_next_flush()")
    Compactor(shop, shop.dir).compact("s.t", "--min-input-files", "2")
    assert ready(db) == set(LOOKUPS)
    db.execute("DELETE FROM t WHERE device = 8")
    db.execute("CALL coldfront.erase_deleted_rows('t')")
    assert ready(db) == set(LOOKUPS)
    assert db.execute("SELECT count(*) FROM t WHERE device IN (7, 8)").fetchone() == (20,)


def test_a_load(db):
    """COMMIT waits only for a limited time, and not for computed keys."""
    create(db, "wal", ["device", "own", "unused"])
    insert(db, 100_001)
    use(db, "device", "own")
    db.execute("SELECT coldfront.drain('t')")
    assert status(db, "by_device").state in ("ready", "building")
    wait_until("the builds", lambda: ready(db) == {"device", "own"})
