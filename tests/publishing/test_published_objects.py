"""Tests that a location is rebuilt after any damage, loses what no reader needs, and outlasts outages and interruptions."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import threading
from contextlib import contextmanager
from datetime import date
from pathlib import Path

import duckdb
import pytest
import small_disks
from bare import Bare
from buckets import READ, WRITE, bucket_and_key, create_events, create_files, expire_bucket, offload
from cloud import store_error
from conftest import SCRATCH
from probe import Running, describe, fails
from published import assert_whole, index_of, load, location_of, metadata_file, new_directory, publish, read_object, read_with_duckdb, s3_properties
from pyiceberg.table import StaticTable
from stack import wait_until
from warehouse import findings, new_database

pytestmark = pytest.mark.coldfront
HOURLY, DELETING = "every => '1 hour'", [*WRITE, "s3:DeleteObject"]
ROWS = "SELECT i AS id, i % 7 AS n, md5(i::text) AS v FROM generate_series(1, 300) AS i"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def site(bucket_store):
    with Bare(SCRATCH / f"published-objects-{os.getpid()}", **{"coldfront.maintenance_naptime": "1s", "coldfront.auto_maintenance": "off"}) as made:
        yield made


@pytest.fixture
def db(site, bucket_store):
    name = f"db{next(_numbers)}"
    with new_database(site.pg, name) as made:
        bucket_store.give_key(made, DELETING)
        made.execute(f"CREATE TABLE t AS {ROWS}")
        yield made
    with site.connect() as admin:
        admin.execute(f"DROP DATABASE IF EXISTS {name} (FORCE)")


def objects(store, location):
    return set(store.objects(location, ""))


def change(db, location):
    """Leaves no row in its former file."""
    db.execute("UPDATE t SET n = n + 1")
    publish(db, location)


def let_pass(db, time):
    db.execute("UPDATE coldfront.publish_object SET removed_at = removed_at - %s::interval", [time])


def await_rows(db, store, location):
    expected = db.execute("SELECT id, n, v FROM t ORDER BY id").fetchall()
    wait_until("the next refresh", lambda: read_with_duckdb(store, f"{location}/public/t") == expected, 120)


@contextmanager
def held_upload(site, db, store, location):
    """Starts a call whose upload of a data file waits until the block ends."""
    arrived, may_go_on = threading.Event(), threading.Event()

    def hold(request):
        if request.method == "PUT" and request.path.endswith(".parquet") and not arrived.is_set():
            arrived.set()
            may_go_on.wait(300)

    db.execute("UPDATE t SET n = n + 1")
    with store.failing(hold), site.connect(dbname=db.info.dbname) as caller:
        call = Running(caller, f"CALL coldfront.publish('{location}')")
        try:
            wait_until("an upload", arrived.is_set, 120)
            yield call
        finally:
            may_go_on.set()
            wait_until("the end of the call", lambda: call.ended, 120)


def cancel(db, call):
    db.execute("SELECT pg_cancel_backend(%s)", [call.pid])
    wait_until("the end of the call", lambda: call.ended)
    assert call.error.sqlstate == "57014"


@pytest.mark.slow
@pytest.mark.parametrize("harm", ["deleted", "overwritten"])
def test_the_next_refresh_rebuilds_whatever_is_lost(db, bucket_store, harm):
    location, names = bucket_store.new_bucket(), ("t", "facts")
    create_files(db, "facts", files=1, rows=600)
    offload(db, bucket_store.new_bucket())
    publish(db, location, "t,facts", HOURLY)
    for key, part in enumerate(["", ".parquet", ".avro", "/metadata/"], 1):
        db.execute(f"DELETE FROM t WHERE id = {key}; DELETE FROM facts WHERE id = {key}; DELETE FROM facts_was WHERE id = {key}")
        publish(db, location)
        for url, size in bucket_store.objects(location, "").items():
            if part in url and harm == "deleted":
                bucket_store.cloud.s3.delete_object(**bucket_and_key(url))
            elif part in url:
                bucket_store.cloud.s3.put_object(**bucket_and_key(url), Body=b"\xff" * size)
        publish(db, location)
        assert index_of(bucket_store, location)["tables"] == {f"public.{name}": metadata_file(bucket_store, location_of(db, name)) for name in names}
        for name in names:
            assert_whole(db, bucket_store, name)
    assert db.execute("TABLE facts ORDER BY id").fetchall() == db.execute("TABLE facts_was ORDER BY id").fetchall()


@pytest.mark.slow
def test_a_directory_is_rebuilt(site, db):
    location = new_directory(site)
    create_events(db, "events", rows=600)
    publish(db, location, "t,events", HOURLY)
    for harm in lambda: shutil.rmtree(location), lambda: [path.write_bytes(b"\0" * path.stat().st_size) for path in Path(location).rglob("*.*")]:
        harm()
        publish(db, location)
        for name in "t", "events":
            assert_whole(db, None, name)


@pytest.mark.slow
def test_superseded_objects_stay_for_an_hour_and_foreign_ones_for_good(db, bucket_store):
    location = bucket_store.new_bucket()
    publish(db, location, "t", HOURLY)
    first, rows = metadata_file(bucket_store, f"{location}/public/t"), read_with_duckdb(bucket_store, f"{location}/public/t")
    former = {url for url in objects(bucket_store, f"{location}/public") if not url.endswith(".text")}
    foreign = {f"{location}/{key}" for key in ("notes.txt", "public/t/data/a.parquet", "public/t2/published-files/a.parquet")}
    for url in foreign:
        bucket_store.cloud.s3.put_object(**bucket_and_key(url), Body=b"foreign")
    change(db, location)
    let_pass(db, "50 minutes")
    publish(db, location)
    assert read_with_duckdb(bucket_store, first) == rows
    let_pass(db, "11 minutes")
    publish(db, location)
    assert not former & objects(bucket_store, location)
    assert_whole(db, bucket_store, "t")
    db.execute("CALL coldfront.unpublish(%s)", [location])
    assert objects(bucket_store, location) == foreign


@pytest.mark.slow
def test_readers_get_their_hour_after_an_outage_too(db, bucket_store):
    location = bucket_store.new_bucket()
    publish(db, location, "t", HOURLY)
    first, rows = metadata_file(bucket_store, f"{location}/public/t"), read_with_duckdb(bucket_store, f"{location}/public/t")
    db.execute("UPDATE t SET n = n + 1")
    with bucket_store.failing(lambda request: store_error(403, "AccessDenied") if request.method == "PUT" and "/metadata/" in request.path else None):
        fails(db, f"CALL coldfront.publish('{location}')", "58030", "42501")
        let_pass(db, "2 hours")
        db.execute("UPDATE coldfront.publish_location SET pointed_at = pointed_at - interval '2 hours'")
        fails(db, f"CALL coldfront.publish('{location}')", "58030", "42501")
        assert read_with_duckdb(bucket_store, f"{location}/public/t") == rows
    publish(db, location)
    assert read_with_duckdb(bucket_store, first) == rows
    assert_whole(db, bucket_store, "t")


@pytest.mark.slow
def test_a_refresh_that_keeps_failing_leaves_no_files(db, bucket_store):
    location = bucket_store.new_bucket()
    publish(db, location, "t", HOURLY)
    before = objects(bucket_store, f"{location}/public")
    db.execute("UPDATE t SET n = n + 1")
    with bucket_store.failing(lambda request: store_error(403, "AccessDenied") if request.method == "PUT" and request.path.endswith(".avro") else None):
        fails(db, f"CALL coldfront.publish('{location}')", "58030", "42501")
    assert objects(bucket_store, f"{location}/public") == before
    publish(db, location)
    assert_whole(db, bucket_store, "t")


@pytest.mark.slow
def test_expire_bucket_removes_what_the_key_of_the_server_cannot(site, db, bucket_store, monkeypatch):
    bucket = bucket_store.new_bucket()
    location = f"{bucket}/tables/{db.info.dbname}"

    def expire():
        with monkeypatch.context() as patch:
            patch.setattr(site.pg, "dbname", db.info.dbname)
            expire_bucket(site.pg, "--oldest-backup", date.today())
        wait_until("check() to be silent", lambda: not findings(db, "published"), 120)

    bucket_store.give_key(db)
    assert any("cannot be removed" in message for message in offload(db, bucket, "t", "publish => '1 hour'"))
    former = {url for url in objects(bucket_store, f"{location}/public") if not url.endswith(".text")}
    change(db, location)
    let_pass(db, "2 hours")
    publish(db, location)
    ((severity, problem, _),) = findings(db, "published")
    assert severity == "warning" and "expire-bucket" in problem
    expire()
    assert not former & objects(bucket_store, location)
    assert_whole(db, bucket_store, "t")

    # A removal has just been refused when the table is withdrawn.
    change(db, location)
    let_pass(db, "2 hours")
    publish(db, location)
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; UPDATE coldfront.publish_location SET pause = '0'")
    wait_until("the withdrawal", lambda: read_object(bucket_store, f"{location}/public/t/metadata/version-hint.text") == b"0", 120)
    with pytest.raises(duckdb.Error):
        read_with_duckdb(bucket_store, f"{location}/public/t")

    assert any("have not been removed" in message for message in offload(db, None, "t"))
    expire()
    assert objects(bucket_store, f"{location}/public") == set()
    db.execute("ALTER TABLE t DISABLE ROW LEVEL SECURITY")
    offload(db, bucket, "t", "publish => '1 hour'")
    assert_whole(db, bucket_store, "t")


def test_a_key_for_one_table_reads_no_other(db, bucket_store):
    bucket = bucket_store.new_bucket()
    create_files(db, "facts", files=1, rows=600)
    create_files(db, "facts_private", files=1, rows=600)
    offload(db, bucket, more="publish => '1 hour'")
    allowed = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": [f"arn:aws:s3:::{location_of(db, 'facts').removeprefix('s3://')}/*"]}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    key = bucket_store.cloud.sts.assume_role(RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="test", Policy=policy)["Credentials"]
    limited = s3_properties(bucket_store) | {"s3.access-key-id": key["AccessKeyId"], "s3.secret-access-key": key["SecretAccessKey"]}
    limited["s3.session-token"] = key["SessionToken"]
    table = StaticTable.from_metadata(location_of(db, "facts"), limited)
    assert table.scan().to_arrow().num_rows == load(bucket_store, location_of(db, "facts")).scan().to_arrow().num_rows == 599
    others = objects(bucket_store, bucket) - objects(bucket_store, location_of(db, "facts"))
    assert {"files", "tables"} <= {url.split("/")[4] for url in others}
    for url in others:
        with pytest.raises(OSError, match="ACCESS_DENIED|[Aa]ccess denied|Forbidden"):
            table.io.new_input(url).open().read()


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["outage", "read-only key"])
def test_a_failing_store_is_reported_and_harms_nobody(db, bucket_store, fault):
    location = bucket_store.new_bucket()
    publish(db, location, "t", HOURLY)
    rows = read_with_duckdb(bucket_store, f"{location}/public/t")
    bucket_store.give_key(db, DELETING if fault == "outage" else READ)
    with bucket_store.failing(lambda _: store_error(503, "ServiceUnavailable") if fault == "outage" else None):
        db.execute("UPDATE t SET n = n + 1")
        assert location in describe(fails(db, f"CALL coldfront.publish('{location}')", "08001", "58030", "42501"))
        ((severity, _, remedy),) = findings(db, "published")
        assert severity == "error"
        assert read_with_duckdb(bucket_store, f"{location}/public/t") == rows
    bucket_store.give_key(db, DELETING)
    db.execute(remedy)
    assert findings(db, "published") == []
    assert_whole(db, bucket_store, "t")


@pytest.mark.slow
@pytest.mark.privileged
def test_a_full_disk_keeps_the_last_refresh_and_can_be_emptied(site, db):
    with small_disks.mounted(site.run_dir / "small", 64 << 20) as disk:
        location = str(disk.path / "lake")
        publish(db, location, "t", HOURLY)
        rows = read_with_duckdb(None, f"{location}/public/t")
        disk.fill()
        db.execute("UPDATE t SET n = n + 1")
        fails(db, f"CALL coldfront.publish('{location}')", "53100")
        assert read_with_duckdb(None, f"{location}/public/t") == rows
        disk.leave(32 << 20)
        publish(db, location)
        assert_whole(db, None, "t")
        disk.fill()
        db.execute("CALL coldfront.unpublish(%s)", [location])
        assert [path for path in Path(location).rglob("*") if path.is_file()] == []


def test_unpublishing_interrupts_a_refresh(site, db, bucket_store):
    publish(db, location := bucket_store.new_bucket(), "t", HOURLY)
    with held_upload(site, db, bucket_store, location):
        db.execute("CALL coldfront.unpublish(%s)", [location])
        assert objects(bucket_store, location) == set()


@pytest.mark.slow
@pytest.mark.parametrize("event", ["cancel", "crash"])
def test_a_refresh_outlasts_its_call(site, db, bucket_store, event):
    name = db.info.dbname
    publish(db, location := bucket_store.new_bucket(), "t", HOURLY)
    with held_upload(site, db, bucket_store, location) as call:
        if event == "cancel":
            cancel(db, call)
        else:
            site.pg.kill()
            site.pg.start()
    with site.connect(dbname=name, options="-csearch_path=public") as again:
        await_rows(again, bucket_store, location)


@pytest.mark.slow
@pytest.mark.parametrize("dropped", ["database", "extension"])
def test_readers_keep_the_tables_of_what_has_been_dropped(site, db, bucket_store, dropped):
    name = db.info.dbname
    publish(db, location := bucket_store.new_bucket(), "t", HOURLY)
    rows = read_with_duckdb(bucket_store, f"{location}/public/t")
    with held_upload(site, db, bucket_store, location) as call, site.connect() as admin:
        cancel(db, call)
        if dropped == "database":
            db.close()
            call.connection.close()
            admin.execute(f"DROP DATABASE {name}")
        else:
            db.execute("DROP EXTENSION coldfront")
    assert read_with_duckdb(bucket_store, f"{location}/public/t") == rows
    if dropped == "extension":
        db.execute("CREATE EXTENSION coldfront")
        bucket_store.give_key(db, DELETING)
        fails(db, f"CALL coldfront.publish('{location}', '{{t}}')", "55000")
        publish(db, location, "t", "take_over => true")
        assert_whole(db, bucket_store, "t")


@pytest.mark.slow
def test_a_refresh_does_not_undo_a_take_over_during_its_export(site, db, bucket_store):
    publish(db, location := bucket_store.new_bucket(), "t", HOURLY)
    rows, foreign = read_with_duckdb(bucket_store, f"{location}/public/t"), {"publisher": "1/2/00000001/3", "token": "t"}
    with held_upload(site, db, bucket_store, location) as call:
        bucket_store.cloud.s3.put_object(**bucket_and_key(f"{location}/publication.json"), Body=json.dumps(foreign).encode())
    assert "another server" in describe(call.error)
    assert (index_of(bucket_store, location), read_with_duckdb(bucket_store, f"{location}/public/t")) == (foreign, rows)


@pytest.mark.slow
def test_refreshes_resume_after_the_database_has_allowed_no_connections(site, db):
    location, name = new_directory(site, "closed"), db.info.dbname
    publish(db, location, "t", "every => '1 second'")
    with new_database(site.pg, "witness") as witness:
        witness.execute(f"CREATE TABLE t AS {ROWS}; ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        # Meanwhile the launcher finds the other database due.
        publish(witness, other := new_directory(site, "witness"), "t", "every => '1 second'")
        for _ in range(4):
            witness.execute("UPDATE t SET n = n + 1")
            await_rows(witness, None, other)
        witness.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")
        witness.execute("CALL coldfront.unpublish(%s)", [other])
    db.execute("UPDATE t SET n = n + 1")
    await_rows(db, None, location)
