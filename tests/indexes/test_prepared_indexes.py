"""The indexes that statements may need are ready when a pass, a compaction, an erasure or a load ends, and no others."""

import os
import shutil
from contextlib import suppress

import pytest
from buckets import offload
from cold_indexes import directory, files, is_served, set_size, status, usage
from compact import Compactor
from conftest import SCRATCH
from orders import Shop
from probe import wait_for_engine
from stack import wait_until
from stepped_clock import set_back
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


def begun(db) -> set[str]:
    return {name[3:] for (name,) in db.execute("SELECT index_name FROM coldfront.index_status WHERE last_used IS NOT NULL")}


def assert_built(db, names: set[str]) -> None:
    """Nothing waits for a worker that starts late or finds no place, so this keeps asking for the builds that have begun."""

    def are_ready() -> bool:
        db.execute("SELECT coldfront._prepare_indexes('t', false)")
        return ready(db) == names

    assert begun(db) == names
    wait_until("the builds", are_ready, 300)


def assert_prepared(db) -> None:
    assert ready(db) >= {"device", "tags"}
    assert_built(db, set(LOOKUPS))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["rows", "partitions-wal"])
def test_a_pass_builds_what_was_used_for_the_heap(db, kind):
    """The scans are so recent that the session has not reported them yet."""
    create(db, kind)
    insert(db, 500)
    tier(db, KINDS[kind].tiering)
    use(db)
    db.execute("CALL coldfront.archive_now('t')")
    assert_prepared(db)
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
    # After a restart, the time of a file stands for the last use, and the build may have ended a second later.
    for path in files(shop.pg):
        with suppress(FileNotFoundError):
            os.utime(path, (used.timestamp(), used.timestamp()))
    engine.kill()
    wait_until("another engine", lambda: wait_for_engine(shop).pid != engine.pid)
    insert(db, 10)
    db.execute("CALL coldfront.archive_now('t')")
    assert ready(db) == {"device"}
    # The pass itself is no use, or the index would never expire.
    assert status(db, "by_device").last_used <= used


@pytest.mark.slow
def test_a_compaction_and_an_erasure(shop, db):
    create(db, "wal")
    for _ in range(2):
        insert(db, 500)
        db.execute("SELECT coldfront.drain('t')")
    use(db)
    db.execute("SELECT pg_stat_force_next_flush()")
    Compactor(shop, shop.dir).compact("s.t", "--min-input-files", "2")
    assert_prepared(db)
    db.execute("DELETE FROM t WHERE device = 8")
    db.execute("CALL coldfront.erase_deleted_rows('t')")
    assert_prepared(db)
    assert db.execute("SELECT count(*) FROM t WHERE device IN (7, 8)").fetchone() == (20,)


@pytest.mark.slow
def test_a_load(db):
    """COMMIT waits only for a limited time, and not for computed keys."""
    create(db, "wal", ["device", "own", "unused"])
    insert(db, 100_001)
    use(db, "device", "own")
    db.execute("SELECT coldfront.drain('t')")
    assert status(db, "by_device").state in ("ready", "building")
    assert_built(db, {"device", "own", "unused"})


def test_an_index_without_a_scan_needs_ample_room(db):
    """Otherwise it could evict an index that is in use."""
    create(db, "wal", ["device", "unused"])
    insert(db, 100_001)
    use(db, "device")
    set_size(db, 4)
    try:
        db.execute("SELECT coldfront.drain('t')")
        assert_built(db, {"device"})
    finally:
        set_size(db, -1)


@pytest.mark.slow
def test_a_first_pass_builds_the_indexes_without_a_history(db):
    """A user's function could hang, so its index is left out."""
    create(db, "rows", [])
    insert(db, 100_001)
    db.execute("CREATE INDEX by_n ON t (n); CREATE INDEX by_sum ON t ((n + 1)) WHERE n < 9; CREATE INDEX by_own ON t (public.twice(n)) WHERE n < 9")
    db.execute("SET coldfront.first_pass_min_size = 0")
    tier(db, "rows")
    db.execute("CALL coldfront.archive_now('t')")
    assert status(db, "by_n").state == "ready" and is_served(usage(db, "SELECT * FROM t WHERE n = 7"))
    assert_built(db, {"n", "sum"})
    assert db.execute("SELECT count(*) FROM t").fetchone() == (100_001,)


@pytest.mark.slow
def test_a_small_pass_does_not_download_a_table_for_an_index_without_a_scan(keyed_site, bucket_store):
    """A restore leaves neither statistics nor index files."""
    with keyed_site.connect() as db:
        db.execute("CREATE SCHEMA s; SET search_path = s")
        create(db, "rows", ["unused"])
        insert(db, 100_001)
        offload(db, bucket_store.new_bucket())
        tier(db, "rows")
        db.execute("CALL coldfront.archive_now('t')")
        assert begun(db) == {"unused"}
    keyed_site.pg.stop()
    shutil.rmtree(directory(keyed_site.pg))
    keyed_site.pg.start()
    with keyed_site.connect() as db:
        db.execute("SET search_path = s; SELECT pg_stat_reset()")
        assert begun(db) == set()
        insert(db, 10)
        db.execute("CALL coldfront.archive_now('t')")
        assert begun(db) == set()


@pytest.mark.slow
def test_only_thirty_days_of_statistics_without_a_scan_keep_an_index_unbuilt():
    def compact(rows: int) -> set[str]:
        insert(db, rows)
        db.execute("SELECT coldfront.drain('t')")
        Compactor(shop, shop.dir).compact("s.t", "--min-input-files", "2")
        return ready(db)

    shop = Shop(SCRATCH / f"watched-indexes-{os.getpid()}")
    clock = set_back(shop, 40)
    with shop, shop.connect() as db:
        db.execute("CREATE SCHEMA s; SET search_path = s")
        create(db, "wal", ["device", "unused"])
        insert(db, 10)
        db.execute("SELECT coldfront.drain('t')")
        assert compact(10) == set()
        clock.step(31)
        assert compact(100_001) == set()
        db.execute("SELECT pg_stat_reset_single_table_counters('by_device'::regclass)")
        assert compact(10) == {"device"}
        assert db.execute("SELECT sum(idx_scan), max(last_idx_scan) FROM pg_stat_user_indexes WHERE relid = 't'::regclass").fetchone() == (0, None)
