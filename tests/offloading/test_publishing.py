"""Tests that other engines read a published table with nothing but its bucket, or through the endpoint."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
import recovery
from buckets import add_file, bucket_and_key, create_events, create_files, offload, stub_files
from probe import fails
from published import location_of, metadata_file, properties_of, read_with_duckdb, read_with_pyiceberg, s3_properties
from pyiceberg.exceptions import RESTError
from rest_endpoint import PASSWORD, running
from stack import wait_until
from stored import change
from warehouse import clone, findings, hide_move, maintain, new_database, started

pytestmark = pytest.mark.coldfront
SITE_SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.mark_interval": "2s"}
HOURLY, OFTEN = "publish => '1 hour'", "publish => '1 second'"


def twin_rows(db, name):
    return db.execute(f"SELECT id, n, v FROM {name}_was ORDER BY id").fetchall()


def test_a_table_outlives_its_cluster(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_events(db, "events")
        create_files(db, "facts")
        for name in "events", "facts":
            change(db, name, "UPDATE {} SET v = 'changed' WHERE id % 400 = 0", "DELETE FROM {} WHERE id = 7")
        db.execute("SELECT coldfront.drain('events')")
        messages = offload(db, bucket, more=HOURLY)
        (cold,) = db.execute("SELECT cold_rows FROM coldfront.status WHERE relation = 'events'::regclass").fetchone()
        assert cold > 5000
        expected = {location_of(db, "facts"): twin_rows(db, "facts"), location_of(db, "events"): twin_rows(db, "events")[:cold]}
    recovery.discard(keyed_site.pg)
    for location, rows in expected.items():
        assert [message for message in messages if location in message]
        assert read_with_duckdb(bucket_store, location) == read_with_pyiceberg(bucket_store, location) == rows


@pytest.mark.slow
def test_a_later_snapshot_uploads_only_what_has_changed(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket, more=HOURLY, min_size="1 GB")
        location, before = location_of(db, "facts"), bucket_store.objects(bucket)
        offload(db, bucket, more=HOURLY, min_size="1 GB")
        assert bucket_store.objects(bucket) == before
        add_file(db, "facts", 10_000)
        offload(db, bucket, more=HOURLY, min_size="1 GB")
        assert len([url for url in bucket_store.objects(bucket).keys() - before if url.endswith(".parquet")]) == 1
        assert read_with_duckdb(bucket_store, location) == twin_rows(db, "facts")
        for statement in "DELETE FROM {} WHERE id % 3 = 0", "ALTER TABLE {} ADD extra int DEFAULT 5", "TRUNCATE {}":
            change(db, "facts", statement)
            db.execute("SELECT coldfront.drain('facts')")
            maintain(keyed_site.pg, db, "public.facts")
            offload(db, bucket, more=HOURLY)
            assert read_with_duckdb(bucket_store, location) == read_with_pyiceberg(bucket_store, location) == twin_rows(db, "facts"), statement


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("has_changed", [False, True])
def test_a_publication_survives_an_engine_that_drops_it(keyed_site, bucket_store, has_changed):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
        location, offloaded = location_of(db, "facts"), set(stub_files(keyed_site.pg).values())
        # Trino then spares the data files, but not the others.
        assert properties_of(bucket_store, location)["gc.enabled"] == "false"
        for url in bucket_store.objects(bucket).keys() - offloaded:
            bucket_store.cloud.s3.delete_object(**bucket_and_key(url))
        if has_changed:
            add_file(db, "facts", 10_000)
        offload(db, bucket, more=HOURLY)
        assert read_with_pyiceberg(bucket_store, location) == twin_rows(db, "facts")
        lost = offloaded.pop()
        for url in lost, metadata_file(bucket_store, location):
            bucket_store.cloud.s3.delete_object(**bucket_and_key(url))
        assert lost in str(fails(db, f"CALL coldfront.offload('{bucket}', min_size => '8 kB', {HOURLY})", "58030"))


@pytest.mark.slow
def test_metadata_without_the_mark_of_shared_files_is_replaced(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket(), more=HOURLY)
        location = location_of(db, "facts")
        before = metadata_file(bucket_store, location)
        # Release 0.6.0 has left such rows.
        db.execute("UPDATE coldfront.published_table SET metadata = metadata #- '{properties, gc.enabled}'")
        recovery.maintain_often(db)
        wait_until("new metadata", lambda: metadata_file(bucket_store, location) != before, 60, keyed_site.pg.log)
        assert properties_of(bucket_store, location)["gc.enabled"] == "false"


def test_an_erasure_and_a_rename_do_not_wait_for_the_period(keyed_site, bucket_store):
    def publish_what_is_due():
        recovery.run_program(keyed_site.pg, "compactor", "run", "--all", "--task", "offload")

    with keyed_site.connect() as db:
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = off")
        db.execute("SELECT pg_reload_conf()")
        create_files(db, "facts")
        offload(db, bucket_store.new_bucket(), more=HOURLY)
        location = location_of(db, "facts")
        change(db, "facts", "DELETE FROM {} WHERE id = 1")
        db.execute("CALL coldfront.erase_deleted_rows('facts')")
        publish_what_is_due()
        assert read_with_duckdb(bucket_store, location) == twin_rows(db, "facts")
        db.execute("ALTER TABLE facts RENAME TO former; ALTER TABLE facts_was RENAME TO former_was")
        assert location_of(db, "former") is None
        create_files(db, "facts", files=1)
        publish_what_is_due()
        for name in "facts", "former":
            assert read_with_duckdb(bucket_store, location_of(db, name)) == twin_rows(db, name)


def test_maintenance_renews_the_snapshot_and_a_copy_leaves_it_alone(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket, more=OFTEN)
        location = location_of(db, "facts")
        db.execute(f"CREATE ROLE analyst LOGIN PASSWORD '{PASSWORD}'; GRANT SELECT ON facts TO analyst")
        with started(copy := clone(keyed_site.pg, "staging")) as staging:
            staging.execute("UPDATE facts SET v = 'masked'")
            staging.execute("SELECT coldfront.drain('facts')")
            add_file(db, "facts", 10_000)
            wait_until("the new rows", lambda: read_with_duckdb(bucket_store, location) == twin_rows(db, "facts"), 90, keyed_site.pg.log)
            ((_, problem, remedy),) = wait_until("the copy to notice", lambda: findings(staging, "buckets"), 90)
            assert "may be a clone" in problem
            assert read_with_duckdb(bucket_store, location) == twin_rows(db, "facts")
            with running(copy) as endpoint, pytest.raises(RESTError, match="another server publishes it"):
                endpoint.pyiceberg(**s3_properties(bucket_store)).load_table("public.facts")
            staging.execute(remedy.splitlines()[0].removeprefix("-- In a copy: "))
            assert findings(staging, "buckets") == []


def is_published(store, db, name):
    location = location_of(db, name)
    return location and read_with_duckdb(store, location) == twin_rows(db, name)


def refusals(db, count):
    return wait_until("the refusals", lambda: len(found := findings(db, "buckets")) == count and found, 90)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["backup", "clone"])
def test_a_copy_publishes_nothing_in_the_path_of_its_stopped_original(keyed_site, bucket_store, kind):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
    copy, own = clone(keyed_site.pg, "staging") if kind == "clone" else recovery.base_backup(keyed_site), bucket_store.new_bucket()
    keyed_site.pg.stop()
    before = bucket_store.objects(bucket, "tables")
    with started(copy) as staging:
        change(staging, "facts", "UPDATE {} SET v = 'masked'")
        create_files(staging, "fresh", files=1, rows=7)
        assert len([message for message in offload(staging, bucket, more=HOURLY) if "is not published" in message]) == 2
        offload(staging, own, more=HOURLY)
        staging.execute("SELECT coldfront.make_independent()")
        assert len([message for message in offload(staging, bucket, more=HOURLY) if "belongs to another server" in message]) == 2
        assert bucket_store.objects(bucket, "tables") == before
        offload(staging, own, more=HOURLY)
        assert is_published(bucket_store, staging, "facts") and is_published(bucket_store, staging, "fresh")
        assert findings(staging, "buckets") == []
        for _ in range(2):
            staging.execute("SELECT coldfront.take_over()")
        assert len([message for message in offload(staging, bucket, more=HOURLY) if "belongs to another server" in message]) == 2
    keyed_site.pg.start()
    with keyed_site.connect() as db:
        create_files(db, "fresh", files=1)
        wait_until("the new table", lambda: is_published(bucket_store, db, "fresh"), 90, keyed_site.pg.log)
        assert is_published(bucket_store, db, "facts")


@pytest.mark.slow
def test_the_server_that_has_last_taken_over_publishes(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket(), more=OFTEN)
        with started(recovery.base_backup(keyed_site)) as restored:
            change(restored, "facts", "DELETE FROM {} WHERE id > 100")
            restored.execute("SELECT coldfront.drain('facts')")
            for winner, loser in (restored, db), (db, restored):
                refusals(winner, 1)
                winner.execute("SELECT coldfront.take_over()")
                wait_until("its rows", lambda winner=winner: is_published(bucket_store, winner, "facts") and not findings(winner, "buckets"), 90)
                assert "another server" in refusals(loser, 1)[0][1]
            create_files(restored, "fresh", files=1, rows=7)
            refusals(restored, 2)
            assert location_of(restored, "fresh") is None


@pytest.mark.slow
def test_taking_over_from_a_running_publisher_gives_a_warning(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket(), more=HOURLY)
        wait_until("a mark", lambda: db.execute("SELECT (coldfront._this_run()).compared_at").fetchone()[0])
    copy, messages = recovery.base_backup(keyed_site), []
    copy.settings["coldfront.mark_interval"] = "1h"
    with started(copy) as staging:
        staging.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        staging.execute("SELECT coldfront.take_over()")
    assert [message for message in messages if "may still be in use" in message]


@pytest.mark.slow
def test_a_clone_with_all_identifiers_of_its_running_original_publishes_nothing(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket := bucket_store.new_bucket(), more=HOURLY)
        wait_until("a mark", lambda: db.execute("SELECT (coldfront._this_run()).compared_at").fetchone()[0])
        before = bucket_store.objects(bucket, "tables")
        # With this interval, the clone's wait outlasts the test.
        with started(clone(keyed_site.pg, "staging", **{"coldfront.mark_interval": "1h"})) as staging:
            hide_move(staging)
            staging.execute("TRUNCATE facts")
            assert [message for message in offload(staging, bucket, more=HOURLY) if "is not published" in message]
            (beat,) = db.execute("SELECT (coldfront._this_run()).beat").fetchone()
            wait_until("a later mark", lambda: db.execute("SELECT (coldfront._this_run()).beat").fetchone()[0] > beat + 1)
            staging.execute("SELECT coldfront._note_run(); COMMIT; SELECT coldfront._renew_mark()")
            assert [message for message in offload(staging, bucket, more=HOURLY) if "belongs to another server" in message]
        assert bucket_store.objects(bucket, "tables") == before


@pytest.mark.slow
def test_a_database_that_is_given_the_path_of_another_publishes_none_of_its_tables(keyed_site, bucket_store):
    bucket, copy = bucket_store.new_bucket(), recovery.base_backup(keyed_site)
    with keyed_site.connect() as db, started(copy) as staging:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
        before = bucket_store.objects(bucket, "tables")
        create_files(staging, "facts", files=1, rows=7)
        offload(staging, bucket, more=HOURLY)
        create_files(staging, "fresh", files=1, rows=7)
        refusals(staging, 2)
        assert bucket_store.objects(bucket, "tables") == before


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("call", ["offload", "take_over"])
def test_a_template_copy_does_not_publish_the_rows_that_its_original_has_erased(keyed_site, bucket_store, call):
    bucket, name = bucket_store.new_bucket(), keyed_site.pg.dbname
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
    with keyed_site.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE staging TEMPLATE {name}")
    with keyed_site.connect() as db, keyed_site.connect(dbname="staging", options="-csearch_path=public") as copy:
        change(db, "facts", "DELETE FROM {} WHERE id = 1")
        db.execute("CALL coldfront.erase_deleted_rows('facts')")
        # After a failover, the call is made in each database.
        copy.execute("SELECT coldfront.take_over()")
        wait_until("the copy's task", lambda: location_of(copy, "facts") or "template" in str(findings(copy, "buckets")), 90)
        assert not bucket_store.objects(bucket, "tables/staging")
        if call == "offload":
            create_files(copy, "fresh", files=1, rows=7)
            offload(copy, bucket, "fresh", more=HOURLY)
            assert is_published(bucket_store, copy, "fresh") and location_of(copy, "facts") is None
            assert findings(copy, "buckets") == []
            return
    with keyed_site.connect(dbname="postgres") as admin:
        admin.execute(f"ALTER DATABASE {name} RENAME TO former; ALTER DATABASE staging RENAME TO {name}")
    with keyed_site.connect() as db:
        db.execute("SELECT coldfront.take_over()")
        wait_until("the successor's rows", lambda: is_published(bucket_store, db, "facts"), 90, keyed_site.pg.log)


@pytest.mark.slow
def test_no_database_of_a_rehearsal_publishes_once_one_is_independent(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with recovery.followed_by_failover(keyed_site), keyed_site.connect() as db:
        new_database(keyed_site.pg, "other").close()
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
    with keyed_site.connect() as db, keyed_site.connect(dbname="other") as other:
        other.execute("SELECT coldfront.make_independent()")
        before = bucket_store.objects(bucket, "tables")
        change(db, "facts", "UPDATE {} SET v = 'masked'")
        assert [message for message in offload(db, bucket, more=HOURLY) if "belongs to another server" in message]
        assert bucket_store.objects(bucket, "tables") == before
        # This corrects a call on the wrong server.
        db.execute("SELECT coldfront.take_over()")
        wait_until("the new rows", lambda: is_published(bucket_store, db, "facts"), 90, keyed_site.pg.log)


@pytest.mark.slow
def test_a_template_copy_that_has_its_own_files_does_not_stop_a_successor_s_publications(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with recovery.followed_by_failover(keyed_site), keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
        db.close()
        with keyed_site.connect(dbname="postgres") as admin:
            admin.execute(f"CREATE DATABASE staging TEMPLATE {keyed_site.pg.dbname}")
        with keyed_site.connect(dbname="staging", options="-csearch_path=public") as copy:
            assert copy.execute("SELECT coldfront.make_independent()").fetchone() == (1,)
    with keyed_site.connect() as db, keyed_site.connect(dbname="staging", options="-csearch_path=public") as copy:
        has_marked = "SELECT FROM coldfront.server_identity WHERE has_marked AND server = coldfront._server_id()"
        wait_until("the mark", lambda: db.execute(has_marked).rowcount)
        copy.execute("SELECT coldfront.make_independent()")
        change(db, "facts", "UPDATE {} SET v = 'new'")
        assert [message for message in offload(db, bucket, more=HOURLY) if "another server" in message] == []
        wait_until("the new rows", lambda: is_published(bucket_store, db, "facts"), 60)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["failover", "crash"])
def test_a_successor_goes_on_publishing(keyed_site, bucket_store, event):
    bucket = bucket_store.new_bucket()
    with recovery.followed_by_failover(keyed_site) if event == "failover" else nullcontext(), keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket, more=OFTEN)
    keyed_site.pg.kill()
    keyed_site.pg.start()
    with keyed_site.connect() as db:
        add_file(db, "facts", 10_000)
        wait_until("the new rows", lambda: read_with_duckdb(bucket_store, location_of(db, "facts")) == twin_rows(db, "facts"), 120, keyed_site.pg.log)


@pytest.mark.slow
def test_a_successor_publishes_a_table_under_the_name_of_a_dropped_one(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with recovery.followed_by_failover(keyed_site), keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        create_files(db, "former", files=1, rows=7)
        offload(db, bucket, more=HOURLY)
        db.execute("DROP TABLE former, former_was")
    with keyed_site.connect() as db:
        db.execute("SELECT coldfront.take_over()")
        offload(db, bucket, more=HOURLY)
        db.execute("ALTER TABLE facts RENAME TO former; ALTER TABLE facts_was RENAME TO former_was")
        wait_until("the new name", lambda: is_published(bucket_store, db, "former"), 90, keyed_site.pg.log)


@pytest.mark.slow
def test_a_standby_serves_the_published_snapshot(keyed_site, bucket_store):
    state = "SELECT coldfront._published_state(coldfront._entry_of('facts')) -> 'metadata-location'"
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket(), more=HOURLY)
        with recovery.standby_of(keyed_site) as standby, standby.connect() as reader:
            assert reader.execute(state).fetchone() == db.execute(state).fetchone() != (None,)


def test_the_endpoint_serves_the_published_snapshot_or_says_why_not(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db, running(keyed_site.pg) as endpoint:
        create_files(db, "facts")
        db.execute(f"CREATE ROLE analyst LOGIN PASSWORD '{PASSWORD}'; GRANT SELECT ON facts TO analyst")
        catalog = endpoint.pyiceberg(**s3_properties(bucket_store))
        catalog.load_table("public.facts")
        assert [message for message in offload(db, bucket) if "unless it is published" in message]
        with pytest.raises(RESTError, match="has not been published"):
            catalog.load_table("public.facts")
        offload(db, bucket, more=HOURLY)
        table = catalog.load_table("public.facts")
        assert table.properties["gc.enabled"] == "false"
        assert all(task.file.file_path.startswith(bucket) for task in table.scan().plan_files())
        assert sorted(tuple(row.values()) for row in table.scan().to_arrow().to_pylist()) == twin_rows(db, "facts")
        offload(db, None)
        offload(db, bucket, "facts")
        db.execute("DROP TABLE facts")
        db.execute("SELECT coldfront.undrop_table('public', 'facts'); GRANT SELECT ON facts TO analyst")
        with pytest.raises(RESTError, match="has not been published"):
            catalog.load_table("public.facts")
        offload(db, None)
        assert catalog.load_table("public.facts").scan().to_arrow().num_rows == len(twin_rows(db, "facts"))
