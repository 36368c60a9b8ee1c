"""Tests that a kill at any step of offloading, or a bucket that misbehaves, loses no file."""

from __future__ import annotations

import probe
import pytest
import recovery
from buckets import create_events, create_files, empty_caches, large_files, offload, stub_files
from cloud import Request, store_error
from compact import Compactor
from probe import Running, fails
from stack import wait_until
from stored import change, differences
from warehouse import findings, metadata_file

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


def record_policy(db, bucket):
    """Leaves the work to a compactor that the test starts."""
    db.execute("SELECT coldfront._set_offload_policy(%s, NULL, NULL, NULL, '8 kB', false, current_user::regrole)", [bucket])
    for _ in "named", "known":
        db.execute("SELECT coldfront._plan_lists('now')")
    db.execute("SELECT coldfront._write_lists()")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("victim", ["compactor", "server"])
@pytest.mark.parametrize("point", ["copied", "switched"])
@pytest.mark.parametrize("direction", ["out", "across", "back"])
def test_a_kill_at_each_step(keyed_site, bucket_store, tmp_path, direction, point, victim):
    site, first = keyed_site, bucket_store.new_bucket()
    target = {"out": first, "across": bucket_store.new_bucket(), "back": None}[direction]
    with site.connect() as db:
        create_files(db, "facts")
        contents = {path: path.read_bytes() for path in large_files(site.pg)}
        if direction != "out":
            offload(db, first)
        record_policy(db, target)
    with recovery.standby_of(site) as standby:
        paused = Compactor(site, tmp_path).pause_at(point, "offload")
        if victim == "server":
            site.pg.kill()
        paused.kill()
        site.pg.start()
        with site.connect() as db, standby.connect() as reader:
            recovery.wait_for_replay(db, standby)
            assert differences(db, "facts") == differences(reader, "facts") == []
            offload(db, target)
            recovery.wait_for_replay(db, standby)
            for server in site.pg, standby:
                assert [url.startswith(target) for url in stub_files(server).values()] == [True] * len(contents) * bool(target)
                assert sorted(path.read_bytes() for path in large_files(server)) == ([] if target else sorted(contents.values()))
            assert differences(db, "facts") == differences(reader, "facts") == []


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["engine", "server"])
def test_a_kill_while_a_pass_uploads(keyed_site, bucket_store, victim):
    site, bucket, kills = keyed_site, bucket_store.new_bucket(), []

    def kill_after_upload(request):
        if request.method == "PUT" and request.path.endswith(".parquet") and not kills:
            kills.append(bucket_store.forward(request))
            site.pg.kill() if victim == "server" else probe.kill_engine(site)

    with site.connect() as db:
        offload(db, bucket)
        create_events(db, "events", tier=False)
        db.execute("CALL coldfront.tier_table('events', 'ts', '30 days')")
        with bucket_store.failing(kill_after_upload):
            Running(db, "CALL coldfront.archive_now('events')").join(120)
    assert kills
    site.pg.start()
    with site.connect() as db:
        assert wait_until("the engine", lambda: differences(db, "events") == [])
        db.execute("CALL coldfront.archive_now('events')")
        assert stub_files(site.pg)
        assert large_files(site.pg) == differences(db, "events") == []


def is_upload(request):
    return request.method == "PUT" and request.path.endswith(".parquet")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["drops the object", "changes a byte", "refuses", "truncates"])
def test_a_file_stays_unless_its_object_is_verified(keyed_site, bucket_store, fault):
    site, bucket = keyed_site, bucket_store.new_bucket()

    def respond(request: Request):
        if is_upload(request) and fault in ("drops the object", "refuses"):
            return (200, {"Etag": '"0"'}, b"") if fault == "drops the object" else store_error(403, "AccessDenied")
        if request.method == "GET" and request.path.endswith(".parquet") and fault == "changes a byte":
            status, headers, body = bucket_store.forward(request)
            return status, headers, body[:100] + bytes([body[100] ^ 1]) + body[101:]
        if is_upload(request) and fault == "truncates":
            name, key = request.path[1:].split("/", 1)
            return 200, {"Etag": bucket_store.cloud.s3.put_object(Bucket=name, Key=key, Body=request.body[:-1])["ETag"]}, b""
        return None

    with site.connect() as db:
        create_files(db, "facts")
        before = large_files(site.pg)
        with bucket_store.failing(respond):
            error = fails(db, f"CALL coldfront.offload('{bucket}', min_size => '8 kB')", "58030")
        assert "could not move all files of public.facts" in str(error)
        assert (large_files(site.pg), stub_files(site.pg)) == (before, {})
        offload(db, bucket)
        assert large_files(site.pg) == differences(db, "facts") == []


def test_a_damaged_file_is_not_offloaded(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts")
        damaged = large_files(site.pg)[0]
        content = bytearray(damaged.read_bytes())
        content[5000] ^= 1
        damaged.write_bytes(content)
        assert damaged.name in str(fails(db, f"CALL coldfront.offload('{bucket}', min_size => '8 kB')", "58030"))
        assert large_files(site.pg) == [damaged]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("forgery", ["another object", "another bucket", "a flipped bit"])
def test_a_forged_stub_file_gives_an_error(keyed_site, bucket_store, forgery):
    site, bucket, foreign = keyed_site, bucket_store.new_bucket(), bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
    (path, url), (other, _) = list(stub_files(site.pg).items())[:2]
    text = path.read_text()
    forged = {"another object": other.read_text(), "another bucket": text.replace(bucket, foreign), "a flipped bit": text.replace("files/2", "files/3")}
    path.write_text(forged[forgery])
    empty_caches(site.pg)
    bucket_store.seen.clear()
    with site.connect() as db:
        assert url.rpartition("/")[2] in probe.describe(fails(db, "SELECT sum(length(v)) FROM facts", "XX001"))
    assert not [request for request in bucket_store.seen if foreign.split("/")[2] + "/" in request.path]


@pytest.mark.slow
def test_a_missing_object_gives_an_error_and_a_finding(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
    name, key = next(iter(stub_files(site.pg).values())).removeprefix("s3://").split("/", 1)
    bucket_store.cloud.s3.delete_object(Bucket=name, Key=key)
    empty_caches(site.pg)
    with site.connect() as db:
        assert key in probe.describe(fails(db, "SELECT sum(length(v)) FROM facts", "58030"))
        assert recovery.run_program(site.pg, "compactor", "verify", check=False).returncode != 0
        record_policy(db, bucket)
        assert [problem for _, problem, _ in findings(db, "buckets") if "lacks 1 objects" in problem]


@pytest.mark.slow
def test_lost_objects_are_found_in_the_background(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        for table in "missing", "truncated", "intact":
            create_files(db, table)
        offload(db, bucket)
        db.execute(
            "INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) SELECT schema_name, table_name, false FROM coldfront.tiered_views"
        )
        for table, damage in ("missing", bucket_store.cloud.s3.delete_object), ("truncated", bucket_store.cloud.s3.put_object):
            directory = metadata_file(db, table).parent
            name, key = next(url for path, url in stub_files(site.pg).items() if directory in path.parents).removeprefix("s3://").split("/", 1)
            damage(Bucket=name, Key=key)
        recovery.maintain_often(db)
        damaged = "SELECT table_name FROM coldfront.damaged_file JOIN coldfront.tiered_views USING (iceberg_table) ORDER BY 1"
        wait_until("the findings", lambda: db.execute(damaged).fetchall() == [("missing",), ("truncated",)])


@pytest.mark.slow
def test_a_pass_waits_for_its_bucket_and_keeps_the_rows(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        offload(db, bucket)
        create_events(db, "events", tier=False)
        db.execute("CALL coldfront.tier_table('events', 'ts', '30 days')")
        with bucket_store.failing(lambda _: store_error(403, "AccessDenied")):
            assert bucket.split("/")[2] in probe.describe(Running(db, "CALL coldfront.archive_now('events')").join(120).error)
            change(db, "events", "UPDATE {} SET n = 0 WHERE id % 10 = 0")
            assert large_files(site.pg) == differences(db, "events") == []
        db.execute("CALL coldfront.archive_now('events')")
        assert stub_files(site.pg)
        assert differences(db, "events") == []
