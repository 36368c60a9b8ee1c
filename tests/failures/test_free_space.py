"""Bulk work stays above the floor of free space, says what it waits for, and finds a way that fits."""

from __future__ import annotations

import os
import threading
from contextlib import contextmanager

import pytest
import recovery
from compact import Compactor
from conftest import SCRATCH
from probe import fails
from small_disks import MB, OWNER, LowestFree, Site
from stack import wait_until

pytestmark = [
    pytest.mark.coldfront,
    pytest.mark.privileged,
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root"),
]
SMALL_WAL = {"max_wal_size": "48MB", "min_wal_size": "48MB"}
# Two thirds of each row are hexadecimal digits, so the lake needs a third of the table's size, which is more than expected.
EVENTS = """
    CREATE TABLE events (id bigint, ts timestamptz NOT NULL, body text, PRIMARY KEY (id, ts)) {partitioning};
    {partitions}
    INSERT INTO events SELECT i, now() - interval '730 days' * (1 - i::float8 / {rows}),
                              (SELECT string_agg(md5(i || '-' || n), '') FROM generate_series(1, 20) AS n) || repeat('-', 320)
                         FROM generate_series(1, {rows}) AS i;
    ANALYZE events"""
PAYMENTS = """
    CREATE TABLE events (id bigint, token uuid NOT NULL DEFAULT gen_random_uuid(), customer int, ts timestamptz NOT NULL, amount numeric(12, 2), body text);
    INSERT INTO events (id, customer, ts, amount, body)
    SELECT i, random() * {rows} / 200, now() - interval '730 days' * (1 - i::float8 / {rows}), (random() * 50000)::int / 100.0, 'order ' || i
      FROM (SELECT generate_series(1, {rows})) AS s (i);
    ALTER TABLE events ADD PRIMARY KEY (id), ADD UNIQUE (token);
    CREATE INDEX ON events (customer, ts);
    ANALYZE events"""
DIGEST = "SELECT count(*), sum(id), sum(hashtext(body)::bigint) FROM events"
TIER = "CALL coldfront.tier_table('events', 'ts', hot_period => '90 days')"
PASS = "CALL coldfront.archive_now('events')"


def site_of(request, size_mb=1000, **settings) -> Site:
    return Site(SCRATCH / f"space-{os.getpid()}-{request.node.originalname}", size_mb * MB, **{**SMALL_WAL, **settings})


def load(site, rows, script=EVENTS, partitioning="", partitions=""):
    """Returns the owner's connection, the notices that it receives, and the digest of the rows."""
    db, told = site.stack.enter_context(site.bare.connect(user=OWNER)), []
    db.add_notice_handler(lambda notice: told.append(f"{notice.message_primary} {notice.message_detail}"))
    db.execute(script.format(rows=rows, partitioning=partitioning, partitions=partitions))
    db.execute("VACUUM events")
    with site.bare.connect() as admin:
        admin.execute("CHECKPOINT")
    return db, told, db.execute(DIGEST).fetchone()


def value(db, query):
    return db.execute(query).fetchone()[0]


@contextmanager
def another_application(site):
    """It inserts into a table of its own, and none of its statements may fail."""
    stop, errors = threading.Event(), []

    def work():
        try:
            with site.bare.connect() as db:
                db.execute("CREATE TABLE IF NOT EXISTS other (note text)")
                while not stop.wait(0.05):
                    db.execute("INSERT INTO other VALUES (repeat('x', 100))")
        except Exception as error:
            errors.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not errors


def tier_in_little_room(site, db, told, digest, sizes):
    """`sizes` returns the size of the disks and their free space, given what the primary uses."""
    standby, standby_disk = site.start_standby()
    size, free = sizes(site.disk.usage.used)
    site.disk.resize(size)
    site.disk.leave(free)
    standby_disk.resize(size)
    # The standby has yet to fill its directory of WAL.
    if filler := next(site.disk.path.glob("filler"), None):
        standby_disk.leave(standby_disk.usage.free - filler.stat().st_size)
    with another_application(site), LowestFree(site.disk) as lowest, LowestFree(standby_disk) as lowest_on_standby:
        db.execute("SELECT FROM coldfront.advise('90 days', '1 MB')")
        db.execute(TIER)
        assert sum("move in a slower way" in notice for notice in told) == 2, told
        db.execute(PASS)
        assert db.execute(DIGEST).fetchone() == digest
        with site.bare.connect() as admin:
            recovery.wait_for_replay(admin, standby)
    with standby.connect() as reader:
        assert reader.execute(DIGEST).fetchone() == digest
    print(f"\ndisk {size / MB:.0f} MB, free at first {free / MB:.0f}, at least {lowest.bytes / MB:.0f}, on the standby {lowest_on_standby.bytes / MB:.0f}")
    assert lowest.bytes >= site.disk.floor and lowest_on_standby.bytes > 0
    assert value(db, "SELECT cold_rows FROM coldfront.status") > 0.85 * digest[0]


@pytest.mark.slow
def test_a_table_whose_cold_rows_do_not_fit_beside_it(request):
    with site_of(request) as site:
        db, told, digest = load(site, 160_000)
        before = value(db, "SELECT pg_total_relation_size('events')")
        tier_in_little_room(site, db, told, digest, lambda used: (used + 114 * MB, 114 * MB))
        assert value(db, "SELECT pg_total_relation_size('events')") < before / 4
        with site.bare.connect() as admin:
            assert value(admin, "SELECT rows_shrunk FROM coldfront.row_pass") > 0


@pytest.mark.slow
@pytest.mark.parametrize("rows, digits, room_mb", [(60_000, 20, 14), (9_000, 200, 25)], ids=["in the heap", "in TOAST"])
def test_a_heap_shrinks_after_fewer_than_half_of_its_rows_have_moved(request, rows, digits, room_mb):
    with site_of(request, 400) as site:
        db, _, digest = load(site, rows, EVENTS.replace("(1, 20)", f"(1, {digits})"))
        site.disk.leave(site.disk.floor + room_mb * MB)
        db.execute(TIER)
        db.execute(PASS)
        assert db.execute(DIGEST).fetchone() == digest
        with site.bare.connect() as admin:
            assert value(admin, "SELECT rows_shrunk FROM coldfront.row_pass") > 0


@pytest.mark.slow
def test_the_whole_wal_of_a_standby_is_reserved_on_a_small_disk(request):
    """A standby can keep max_wal_size more WAL than its primary, which here is more than the disk has free."""
    with site_of(request, 400, max_wal_size="1GB") as site, site.bare.connect() as admin:
        db, _, digest = load(site, 5000)
        admin.execute("SELECT pg_create_physical_replication_slot('standby', true)")
        db.execute(TIER)
        assert "lower max_wal_size" in str(fails(db, PASS, "53100", "55000")) and db.execute(DIGEST).fetchone() == digest


@pytest.mark.slow
def test_wal_that_a_slot_retains_counts_in_full(request):
    with site_of(request, 400) as site, site.bare.connect() as admin:
        db, _, _ = load(site, 60_000)
        db.execute(TIER)
        db.execute(PASS)
        admin.execute("SELECT pg_create_physical_replication_slot('forgotten', true)")
        site.disk.leave(site.disk.floor + 110 * MB)
        assert "untiering public.events needs about" in str(fails(db, "CALL coldfront.untier_table('events')", "53100"))
        admin.execute("SELECT pg_drop_replication_slot('forgotten')")
        db.execute("CALL coldfront.untier_table('events')")


@pytest.mark.slow
@pytest.mark.parametrize("place", ["disk", "bucket"])
def test_a_large_table_that_fills_most_of_its_disk(request, place):
    store = request.getfixturevalue("bucket_store") if place == "bucket" else None
    with site_of(request, 6000, max_wal_size="128MB") as site:
        if store:
            with site.bare.connect() as admin:
                store.give_key(admin)
                admin.execute("CALL coldfront.offload(%s)", [store.new_bucket()])
        db, told, digest = load(site, int(os.environ.get("SPACE_ROWS", 11_500_000)), PAYMENTS)
        size = value(db, "SELECT pg_total_relation_size('events')") / 0.7
        tier_in_little_room(site, db, told, digest, lambda _: (size, 0.15 * size))
        states = "SELECT count(*) FROM coldfront.index_status WHERE state = 'building'"
        wait_until("the indexes of the cold rows", lambda: value(db, states) == 0, 1200)
        print(f"the table had {0.7 * size / MB:.0f} MB, and the disk ends {site.disk.usage.used / size:.0%} full")
        assert site.disk.usage.used <= (0.4 if store else 0.55) * size


@pytest.mark.slow
def test_work_that_does_not_fit_waits_and_goes_on_later(request, tmp_path):
    with site_of(request, 400, **{"coldfront.auto_maintenance": "off"}) as site, site.bare.connect() as admin:
        db, told, digest = load(site, 30_000)

        def lacks_space(work, subject):
            site.disk.leave(site.disk.floor + MB)
            with LowestFree(site.disk) as lowest:
                message = work()
            assert subject in message and "must keep 20 MB" in message, message
            assert lowest.bytes >= site.disk.floor - MB
            assert db.execute(DIGEST).fetchone() == digest
            site.disk.leave(site.disk.usage.total)

        def first_pass():
            db.execute(TIER)
            assert any("is going to wait for free disk space" in notice for notice in told), told
            message = str(fails(db, PASS, "55000"))
            assert admin.execute("SELECT FROM coldfront.check() WHERE problem ~ 'must keep 20 MB'").rowcount == 1
            return message

        lacks_space(first_pass, "moving rows of public.events needs about")
        db.execute(PASS)
        lacks_space(lambda: str(fails(db, "CALL coldfront.untier_table('events')", "53100")), "untiering public.events")
        assert value(db, "SELECT phase FROM coldfront.tiering_progress") == "done"

        db.execute("DELETE FROM events WHERE id % 4 = 0")
        db.execute("SELECT coldfront.drain('events')")
        digest, compactor = db.execute(DIGEST).fetchone(), Compactor(site.bare, tmp_path)
        lacks_space(lambda: compactor.compact("public.events", code=1).stderr, "compacting public.events")
        lacks_space(lambda: str(fails(db, "CALL coldfront.erase_deleted_rows('events')", "53100")), "needs about")
        db.execute("CALL coldfront.erase_deleted_rows('events')")
        db.execute("CALL coldfront.untier_table('events')")
        assert db.execute(DIGEST).fetchone() == digest


def test_a_rollup_waits_for_room(request):
    with site_of(request, 400, **{"coldfront.maintenance_naptime": "1s", "coldfront.min_free_space": "150MB"}) as site, site.bare.connect() as db:
        db.execute("CREATE TABLE hits USING iceberg AS SELECT timestamptz '2020-01-01Z' + i * interval '1 hour' AS ts FROM generate_series(1, 99) AS i")
        site.disk.leave(100 * MB)
        db.execute("CALL coldfront.create_rollup('daily', $$SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n FROM hits GROUP BY 1$$)")
        waiting = "SELECT count(*) FROM coldfront.stat_rollups WHERE trouble ~ 'refreshing public.daily needs about'"
        wait_until("the refresh to wait", lambda: value(db, waiting))
        stored = f"SELECT count(*) FROM {value(db, 'SELECT stored_table::text FROM coldfront.rollup_view')}"
        assert (value(db, stored), value(db, "SELECT sum(n) FROM daily")) == (0, 99)
        site.disk.leave(site.disk.usage.total)
        wait_until("the refresh", lambda: value(db, stored) and not value(db, waiting))


@pytest.mark.slow
def test_partitions_that_cannot_be_copied(request):
    partitions = """
        CREATE TABLE old PARTITION OF events FOR VALUES FROM (MINVALUE) TO (date_trunc('month', now() - interval '200 days'));
        CREATE TABLE new PARTITION OF events FOR VALUES FROM (date_trunc('month', now() - interval '200 days')) TO (date_trunc('month', now() + '1 year'));"""
    with site_of(request, 400, **{"coldfront.auto_maintenance": "off"}) as site:
        db, told, digest = load(site, 60_000, partitioning="PARTITION BY RANGE (ts)", partitions=partitions)
        site.disk.leave(site.disk.floor + 8 * MB)
        db.execute(TIER.replace(")", ", retention_period => '99 years', dry_run => true)"))
        assert any("each is tiered by rows" in notice and "the copy of the largest partition needs" in notice for notice in told), told
        db.execute(TIER.replace(")", ", method => 'partitions')"))
        assert "archiving the next partitions of public.events needs about" in str(fails(db, PASS, "55000"))
        site.disk.leave(site.disk.usage.total)
        db.execute(PASS)
        site.disk.leave(site.disk.floor + 8 * MB)
        assert "bringing back cold rows of public.events" in str(fails(db, "CALL coldfront.untier_table('events')", "53100"))
        assert db.execute(DIGEST).fetchone() == digest


RANDOM = "(SELECT string_agg(sha512(int8send(i * 1000 + n)), '') FROM generate_series(1::bigint, {}) AS n)"
BLOBS = """
    CREATE TABLE events (id bigint, ts timestamptz NOT NULL, body text, blob bytea) {partitioning};
    {partitions}
    INSERT INTO events SELECT i, '2020-01-01'::timestamptz + i * interval '1 min', 'x', BLOB FROM generate_series(1, {rows}) AS i"""
OLD_PARTITION = {
    "partitioning": "PARTITION BY RANGE (ts)",
    "partitions": "CREATE TABLE old PARTITION OF events FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');",
}


@pytest.mark.slow
@pytest.mark.parametrize("room_mb", [25, 75], ids=["the files", "their WAL"])
def test_a_pass_stops_at_the_floor_when_its_rows_do_not_compress(request, room_mb):
    with site_of(request, 400, **{"coldfront.auto_maintenance": "off", "max_wal_size": "1GB"}) as site:
        db, _, digest = load(site, 1400, BLOBS.replace("BLOB", RANDOM.format(500)), **OLD_PARTITION)
        db.execute(TIER.replace(")", ", method => 'partitions')"))
        with site.bare.connect() as admin:
            # No segment of the WAL is left for reuse.
            for _ in range(6):
                admin.execute("SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()")
        site.disk.leave(site.disk.floor + (room_mb + 16) * MB)
        with another_application(site), LowestFree(site.disk) as lowest:
            assert "coldfront.min_free_space" in str(fails(db, PASS, "55000"))
        assert lowest.bytes >= site.disk.floor
        site.disk.resize(1000 * MB)
        db.execute(PASS)
        assert (value(db, "SELECT cold_rows FROM coldfront.status"), db.execute(DIGEST).fetchone()) == (1400, digest)


@pytest.mark.slow
@pytest.mark.parametrize("method, shape", [("partitions", OLD_PARTITION), ("rows", {})])
def test_untiering_stops_at_the_floor_when_its_rows_have_grown(request, method, shape):
    with site_of(request, 400, **{"coldfront.auto_maintenance": "off"}) as site:
        db, _, digest = load(site, 25_000, BLOBS.replace("BLOB", "NULL"), **shape)
        db.execute(TIER.replace(")", f", method => '{method}')"))
        db.execute(PASS)
        # The lake stores the value once, and the heap would need it for each row.
        db.execute(f"ALTER TABLE events ADD terms bytea DEFAULT '\\x{os.urandom(6000).hex()}'")
        site.disk.leave(site.disk.floor + 60 * MB)
        with another_application(site), LowestFree(site.disk) as lowest, db.transaction(force_rollback=True):
            assert "events" in str(fails(db, "CALL coldfront.untier_table('events')", "53100"))
        assert lowest.bytes >= site.disk.floor
        assert db.execute(DIGEST).fetchone() == digest


def test_the_floor_does_not_restrain_the_rest_of_a_migration(request):
    with site_of(request, 400, **{"coldfront.auto_maintenance": "off"}) as site:
        db, _, digest = load(site, 100)
        db.execute(TIER)
        site.disk.leave(site.disk.floor + 30 * MB)
        db.execute("CALL coldfront.untier_table('events'); CREATE UNLOGGED TABLE own AS SELECT repeat('x', 1000) FROM generate_series(1, 20000)")
        assert db.execute(DIGEST).fetchone() == digest


@pytest.mark.slow
def test_indexes_give_way_and_return(request):
    with site_of(request, 400) as site:
        db, _, _ = load(site, 20_000, PAYMENTS)
        db.execute(TIER)
        db.execute(PASS)
        files = site.bare.pg.data / "coldfront/pgsql_tmp/index"

        def has_files():
            assert db.execute("SELECT body FROM events WHERE id = 77").fetchall() == [("order 77",)]
            return any(files.glob("*"))

        wait_until("the indexes", has_files)
        site.disk.leave(1.5 * site.disk.floor)
        wait_until("the indexes to be removed", lambda: not has_files())
        site.disk.leave(site.disk.usage.total)
        wait_until("the indexes to return", has_files)
