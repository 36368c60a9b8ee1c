"""Tests coldfront.offload() with the default settings and a key that cannot delete: under load, with backups and copies, and back."""

from __future__ import annotations

import threading

import pytest
import recovery
from buckets import add_file, create_events, create_files, empty_caches, large_files, offload, stub_files
from probe import Running, fails
from stack import wait_until
from stored import change, differences
from warehouse import clone, findings, maintain, metadata_file, started

pytestmark = pytest.mark.coldfront


def problems(db):
    return db.execute("SELECT * FROM coldfront.check('1 min')").fetchall()


def placement(db, table):
    return db.execute("SELECT local_bytes, bucket_bytes FROM coldfront.offload_status WHERE relation = %s::regclass", [table]).fetchone()


@pytest.mark.slow
def test_files_leave_a_primary_and_its_standby_under_load(keyed_site, bucket_store):
    site, bucket, errors, stop = keyed_site, bucket_store.new_bucket(), [], threading.Event()

    def work(server, statement):
        with server.connect() as db:
            while not stop.is_set():
                try:
                    statement(db)
                except Exception as error:
                    errors.append(error)

    def update(db):
        with db.transaction():
            change(db, "events", "UPDATE {0} SET n = n + 1 WHERE id = (SELECT sum(n) * 37 % 5000 + 1 FROM {0})")

    def compare(db):
        assert db.execute("SELECT (SELECT sum(n + length(v)) FROM events) = (SELECT sum(n + length(v)) FROM events_was)").fetchone()[0]

    with site.connect() as db:
        create_events(db, "events")
        create_files(db, "facts")
        with recovery.standby_of(site) as standby:
            workers = [threading.Thread(target=work, args=job) for job in ((site, update), (site, compare), (standby, compare))]
            assert large_files(standby)
            for worker in workers:
                worker.start()
            try:
                messages = offload(db, bucket)
            finally:
                stop.set()
                for worker in workers:
                    worker.join()
            assert errors == []
            assert f"of data files are in {bucket}" in messages[-1]
            recovery.wait_for_replay(db, standby)
            assert large_files(site.pg) == large_files(standby) == []
            assert set(stub_files(site.pg).values()) == set(stub_files(standby).values()) == set(bucket_store.objects(bucket))
            empty_caches(standby)
            with standby.connect() as reader:
                assert differences(reader, "events") == differences(reader, "facts") == []
    empty_caches(site.pg)
    with site.connect() as db:
        assert differences(db, "events") == differences(db, "facts") == []
        assert problems(db) == []
        recovery.run_program(site.pg, "compactor", "verify", "--checksums")
        local, offloaded = placement(db, "events")
        assert offloaded > 5 * local
        assert db.execute("SELECT in_bucket = pg_size_pretty(%s::bigint) FROM coldfront.status WHERE relation = 'events'::regclass", [offloaded]).fetchone()[0]


@pytest.mark.slow
def test_an_old_backup_and_a_destructive_copy_need_no_step(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
        backup, objects = recovery.base_backup(site), bucket_store.objects(bucket)
        with started(clone(site.pg, "staging")) as staging:
            change(staging, "facts", "UPDATE {} SET v = 'masked'")
            staging.execute("CALL coldfront.erase_deleted_rows('facts')")
            assert differences(staging, "facts") == []
            staging.execute("DROP TABLE facts")
        change(db, "facts", "DELETE FROM {} WHERE id % 3 <> 0")
        assert differences(db, "facts") == []
        db.execute("SELECT coldfront.drain('facts')")
        maintain(site.pg, db, "public.facts")
        assert not set(stub_files(site.pg).values()) & set(objects), "the files of the backup have expired"
        assert stub_files(site.pg)
        assert differences(db, "facts") == problems(db) == []
    assert objects.items() <= bucket_store.objects(bucket).items()
    with started(backup) as restored:
        assert differences(restored, "facts") == problems(restored) == []
        assert restored.execute("SELECT count(*) > 5000 FROM facts").fetchone()[0]


@pytest.mark.slow
def test_a_promoted_standby_offloads_and_untiers(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_events(db, "events")
        create_files(db, "facts")
    with recovery.followed_by_failover(site), site.connect() as db:
        offload(db, bucket)
        (former,) = db.execute("SELECT server FROM coldfront.buckets").fetchone()
    with site.connect() as db:
        add_file(db, "facts", 10_000)
        offload(db, bucket)
        assert large_files(site.pg) == []
        assert db.execute("SELECT server FROM coldfront.buckets").fetchone()[0] != former
        db.execute("CALL coldfront.untier_table('events')")
        assert differences(db, "events") == differences(db, "facts") == problems(db) == []


@pytest.mark.slow
def test_files_move_to_another_bucket_and_back(keyed_site, bucket_store):
    site, first, second = keyed_site, bucket_store.new_bucket(), bucket_store.new_bucket()
    with site.connect() as db, recovery.standby_of(site) as standby:
        create_files(db, "facts")
        create_files(db, "others")
        contents = {path: path.read_bytes() for path in large_files(site.pg)}
        offload(db, first)
        offload(db, second, "facts")
        directory = metadata_file(db, "facts").parent
        assert {(path.is_relative_to(directory), url.startswith(second)) for path, url in stub_files(site.pg).items()} == {(True, True), (False, False)}
        offload(db, None)
        assert stub_files(site.pg) == {}
        assert {path: path.read_bytes() for path in large_files(site.pg)} == contents
        recovery.wait_for_replay(db, standby)
        assert stub_files(standby) == {}
        with bucket_store.failing(), standby.connect() as reader:
            assert differences(db, "facts") == differences(reader, "others") == problems(db) == []


@pytest.mark.slow
def test_only_files_with_old_rows_leave(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_events(db, "events", tier=False)
        for hot_period in "200 days", "30 days":
            db.execute("CALL coldfront.tier_table('events', 'ts', %s)", [hot_period])
            db.execute("CALL coldfront.archive_now('events')")
        offload(db, bucket, "events", "older_than => '180 days'")
        local, offloaded = placement(db, "events")
        assert local > 0
        assert offloaded > 0
    empty_caches(site.pg)
    with site.connect() as db:
        bucket_store.seen.clear()
        recent = "SELECT count(*), sum(length(v)) FROM {} WHERE ts > now() - interval '180 days'"
        assert db.execute(recent.format("events")).fetchone() == db.execute(recent.format("events_was")).fetchone()
        assert [request.path for request in bucket_store.seen if "/files/" in request.path] == []
        assert differences(db, "events") == []


@pytest.mark.slow
def test_omitted_arguments_keep_their_values(keyed_site, bucket_store):
    bucket, megabyte = bucket_store.new_bucket(), 1024**2

    def policy_after(arguments, target=bucket):
        db.execute(f"CALL coldfront.offload(%s{arguments and ', ' + arguments})", [target])
        return db.execute("SELECT older_than::text, min_bytes FROM coldfront._offload_policy('facts'::regclass)").fetchone()

    with keyed_site.connect() as db:
        create_files(db, "facts")
        assert policy_after("") == (None, 4 * megabyte)
        assert policy_after("older_than => '1 year'") == ("1 year", 4 * megabyte)
        assert policy_after("min_size => '8 kB'") == policy_after("", None) == policy_after("'facts'") == ("1 year", 8192)
        assert stub_files(keyed_site.pg) == {}
        assert policy_after("'facts', older_than => '0'") == policy_after("'facts', min_size => NULL") == (None, 8192)
        assert large_files(keyed_site.pg) == []
        assert policy_after("'facts', min_size => '4 MB'") == (None, 4 * megabyte)
        # A call for all tables replaces the policy of a single one.
        assert policy_after("") == ("1 year", 8192)


def test_maintenance_offloads_new_files_and_new_tables(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        db.execute("ALTER SYSTEM SET coldfront.maintenance_naptime = 1")
        db.execute("SELECT pg_reload_conf()")
        offload(db, bucket)
        create_files(db, "facts")
        wait_until("the files to leave", lambda: large_files(site.pg) == [], 120, site.pg.log)
        assert differences(db, "facts") == []


@pytest.mark.slow
def test_a_pass_and_a_compaction_log_only_stub_files(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()

    def logged_bytes(since):
        query = """SELECT coalesce(sum(record_length), 0) FROM pg_get_wal_records_info('0/0'::pg_lsn + %s, pg_current_wal_flush_lsn())
                    WHERE resource_manager = 'coldfront'"""
        db.execute("SELECT pg_logical_emit_message(true, 'test', '')")
        return db.execute(query, [since]).fetchone()[0]

    with site.connect() as db:
        db.execute("CREATE EXTENSION pg_walinspect")
        offload(db, bucket)
        start = recovery.wal_position(db)
        create_events(db, "events", rows=60_000, days=90)
        written = sum(bucket_store.objects(bucket).values())
        assert large_files(site.pg) == []
        assert logged_bytes(start) < written / 5
        change(db, "events", "DELETE FROM {} WHERE id % 5 < 3")
        db.execute("SELECT coldfront.drain('events')")
        start = recovery.wal_position(db)
        maintain(site.pg, db, "public.events")
        assert large_files(site.pg) == []
        assert 0 < logged_bytes(start) < (sum(bucket_store.objects(bucket).values()) - written) / 3
        assert differences(db, "events") == []


@pytest.mark.slow
def test_an_older_snapshot_and_an_open_cursor_keep_reading(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db, site.connect() as reader:
        create_files(db, "facts", rows=20_000)
        expected = db.execute("SELECT id FROM facts_was ORDER BY id").fetchall()
        offload(db, bucket, min_size="1 GB")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE found CURSOR FOR SELECT id FROM facts")
        first = reader.execute("FETCH 10 FROM found").fetchall()
        change(db, "facts", "DELETE FROM {} WHERE id < 100")
        offload(db, bucket)
        assert large_files(site.pg) == []
        assert sorted(first + reader.execute("FETCH ALL FROM found").fetchall()) == expected
        assert reader.execute("SELECT id FROM facts ORDER BY id").fetchall() == expected


def test_a_session_can_begin_with_a_parallel_plan(keyed_site, bucket_store):
    """It then reads the buckets in parallel mode, which allows no new snapshot of the usual kind."""
    free_workers = "-c parallel_setup_cost=0 -c parallel_tuple_cost=0 -c min_parallel_table_scan_size=0"
    query = "SELECT count(*), sum(hashtext(v)) FROM {}"
    with keyed_site.connect() as db:
        create_events(db, "events")
        offload(db, bucket_store.new_bucket())
        expected = db.execute(query.format("events_was")).fetchall()
    with keyed_site.connect(options=free_workers) as db:
        assert db.execute(query.format("events")).fetchall() == expected
        assert "Gather" in str(db.execute("EXPLAIN " + query.format("events")).fetchall())


def test_a_new_bucket_waits_for_the_transactions_that_do_not_know_it(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db, site.connect() as reader:
        create_files(db, "facts")
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM facts")
        messages = []
        db.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        call = Running(db, f"CALL coldfront.offload('{bucket}', min_size => '8 kB')")
        wait_until("the call to name the reader", lambda: any(str(reader.info.backend_pid) in message for message in messages))
        assert differences(reader, "facts") == []
        assert stub_files(site.pg) == {}
        reader.execute("COMMIT")
        call.works()
        assert large_files(site.pg) == differences(reader, "facts") == []


@pytest.mark.slow
def test_hot_rows_do_not_need_the_bucket(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_events(db, "events")
        offload(db, bucket)
    empty_caches(site.pg)
    with site.connect() as db:
        with bucket_store.failing():
            change(db, "events", "UPDATE {} SET n = -1 WHERE ts > now() - interval '7 days'", "INSERT INTO {} VALUES (-1, current_date, 0, '')")
            assert "events" in str(fails(db, "SELECT sum(length(v)) FROM events", "08006", "08001", "58030", "58000"))
            assert [severity for severity, _, _ in findings(db, "buckets")] == ["error"]
            assert db.execute("SELECT state FROM coldfront.status WHERE relation = 'events'::regclass").fetchone() == ("unreachable",)
        wait_until("the outage to end", lambda: findings(db, "buckets") == [])
        assert differences(db, "events") == []


@pytest.mark.slow
def test_a_table_that_is_restored_after_a_drop_keeps_its_policy(keyed_site, bucket_store):
    def restored_after(statement):
        db.execute("DROP TABLE facts")
        db.execute(statement)
        db.execute("SELECT coldfront.undrop_table('public', 'facts')")
        assert differences(db, "facts") == []
        return db.execute("SELECT bucket, older_than::text, (trouble ~ 'no policy') IS TRUE FROM coldfront.offload_status").fetchall()

    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket := bucket_store.new_bucket(), "facts")
        # An earlier release has saved no policy.
        assert restored_after("UPDATE coldfront.kept_table SET definition = definition - 'offloading'") == [(None, None, True)]
        offload(db, bucket, "facts", "older_than => '1 day'")
        assert restored_after("SELECT") == [(bucket, "1 day", False)]
        assert restored_after(f"CALL coldfront.offload('{bucket}')") == [(bucket, None, False)]


@pytest.mark.slow
def test_an_erasure_names_the_objects_that_keep_the_rows(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
        before, messages = set(stub_files(site.pg).values()), []
        db.add_notice_handler(lambda notice: messages.append(f"{notice.message_primary} {notice.message_detail} {notice.message_hint}"))
        db.execute("CALL coldfront.erase_deleted_rows('facts')")
        assert not before & set(stub_files(site.pg).values())
        assert all(url in "\n".join(messages) for url in before), messages
        assert "expire-bucket" in "\n".join(messages)
        assert differences(db, "facts") == []
