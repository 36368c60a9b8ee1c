"""Tests offloading and publishing to Azure and Google Cloud Storage, and buckets with Object Lock, archive classes, disabled keys or a distance."""

from __future__ import annotations

import os
import re
import time

import pytest
import recovery
import stepped_clock
from azurite import ACCOUNT, running_azurite
from bare import Bare
from buckets import create_events, create_files, empty_caches, large_files, offload, rounds, stub_files
from cloud import KEY, REGION, SECRET, store_error
from conftest import SCRATCH
from probe import describe, fails
from published import location_of, new_reader, publish
from pyiceberg.catalog.noop import NoopCatalog
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.serializers import FromInputFile
from pyiceberg.table import StaticTable
from stack import wait_until
from stored import change, differences
from warehouse import findings, maintain, started

pytestmark = pytest.mark.coldfront
BLOCK_BYTES = 256 << 10


def offload_and_restore(site, bucket):
    """The main case: files leave, are rewritten and return, and an earlier backup stays whole."""
    with site.connect() as db:
        create_events(db, "events")
        offload(db, bucket, more="publish => '1 hour'")
        assert large_files(site.pg) == []
        assert all(url.startswith(bucket) for url in stub_files(site.pg).values())
        backup = recovery.base_backup(site)
    empty_caches(site.pg)
    with site.connect() as db:
        change(db, "events", "DELETE FROM {} WHERE id % 3 <> 0")
        db.execute("SELECT coldfront.drain('events')")
        maintain(site.pg, db, "public.events")
        recovery.run_program(site.pg, "compactor", "verify", "--checksums")
        (today,) = db.execute("SELECT current_date::text").fetchone()
        assert "removed 0 objects" in recovery.run_program(site.pg, "compactor", "expire-bucket", "--oldest-backup", today).stdout
        offload(db, None)
        assert differences(db, "events") == db.execute("SELECT * FROM coldfront.check('1 min')").fetchall() == []
    with started(backup) as restored:
        assert differences(restored, "events") == []


@pytest.mark.slow
def test_azure(bucket_store, tmp_path):
    with running_azurite(tmp_path) as azure, Bare(SCRATCH / f"offload-azure-{os.getpid()}") as site:
        with site.connect() as db:
            db.execute("SELECT coldfront.set_storage_secret_azure(%s)", [azure.connection_string()])
        offload_and_restore(site, f"az://{azure.container}/cold")


class AzuriteIO(PyArrowFileIO):
    """PyIceberg's own reader cannot be told the port of the emulator together with the account in a URL."""

    def __init__(self, azure):
        super().__init__()
        self.fs_by_scheme = lambda *_: azure.files

    @staticmethod
    def parse_location(location, properties=None):
        # Iceberg for Java accepts no shorter form.
        container, key = re.fullmatch(rf"abfss://(\w+)@{ACCOUNT}\.dfs\.[\w.]+/(.+)", location).groups()
        return "abfss", container, f"{container}/{key}"


@pytest.mark.slow
def test_tables_are_published_on_azure(bucket_store, tmp_path):
    with running_azurite(tmp_path) as azure, Bare(SCRATCH / f"publish-azure-{os.getpid()}") as site, site.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret_azure(%s)", [azure.connection_string()])
        create_events(db, "events", rows=1000)
        io, location = AzuriteIO(azure), f"az://{azure.container}/shared"

        def assert_whole():
            directory = f"{location_of(db, 'events')}/metadata"
            url = f"{directory}/v{int(io.new_input(f'{directory}/version-hint.text').open().read())}.metadata.json"
            table = StaticTable(("events",), FromInputFile.table_metadata(io.new_input(url)), url, io, NoopCatalog("none"))
            rows = table.scan(selected_fields=("id", "v")).to_arrow().to_pylist()
            assert sorted((row["id"], row["v"]) for row in rows) == db.execute("SELECT id, v FROM events ORDER BY id").fetchall()

        publish(db, location, "events", "every => '1 hour'")
        assert_whole()
        for statement in "UPDATE events SET v = 'changed' WHERE id % 100 = 0", "ALTER TABLE events DROP n":
            db.execute(statement)
            publish(db, location)
            assert_whole()
        for name in azure.names():
            azure.files.delete_file(name)
        publish(db, location)
        assert_whole()
        long_form = location_of(db, "events").removesuffix("/public/events")
        assert "overlaps" in describe(fails(db, "CALL coldfront.publish(%s, '{events}')", "22023", params=[long_form]))
        db.execute("CALL coldfront.unpublish(%s)", [location])
        assert azure.names() == []


@pytest.mark.slow
def test_google_cloud_storage_with_the_identity_of_the_machine(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret_identity('gcp', %s, NULL, %s)", [REGION, bucket_store.cloud.store.url])
    offload_and_restore(keyed_site, bucket_store.new_bucket().replace("s3:", "gs:"))


@pytest.mark.slow
def test_tables_are_published_on_google_cloud_storage(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret_identity('gcp', %s, NULL, %s)", [REGION, bucket_store.cloud.store.url])
        create_events(db, "events", rows=1000)
        for statement in "SELECT", "DELETE FROM events WHERE id % 100 = 0":
            db.execute(statement)
            publish(db, bucket.replace("s3:", "gs:"), "events", "every => '1 hour'")
            with new_reader(None) as reader:
                address = f"ENDPOINT '127.0.0.1:{bucket_store.cloud.port}', URL_STYLE 'path', USE_SSL false"
                reader.execute(f"CREATE SECRET (TYPE gcs, KEY_ID '{KEY}', SECRET '{SECRET}', REGION '{REGION}', {address})")
                rows = reader.execute(f"SELECT id, v FROM iceberg_scan('{location_of(db, 'events')}') ORDER BY id").fetchall()
            assert rows == db.execute("SELECT id, v FROM events ORDER BY id").fetchall()


def locked_bucket(store):
    bucket = store.new_bucket(ObjectLockEnabledForBucket=True)
    rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    store.cloud.s3.put_object_lock_configuration(Bucket=bucket.split("/")[2], ObjectLockConfiguration=rule)
    return bucket


def require_digest(request):
    """S3 refuses this in a bucket with a default retention, whereas MinIO does not always."""
    has_digest = any(name.lower() == "content-md5" or name.lower().startswith("x-amz-checksum-") for name in request.headers)
    return store_error(400, "InvalidRequest") if request.method == "PUT" and not has_digest else None


@pytest.mark.slow
def test_a_bucket_with_a_default_retention(keyed_site, bucket_store):
    with bucket_store.failing(require_digest):
        offload_and_restore(keyed_site, locked_bucket(bucket_store))


def warehouse_in(bucket, **settings):
    return Bare(SCRATCH / f"s3-warehouse-{os.getpid()}", **{"coldfront.warehouse": bucket, **settings})


@pytest.mark.slow
def test_a_warehouse_with_a_default_retention_takes_small_and_multipart_uploads(bucket_store):
    with bucket_store.failing(require_digest), warehouse_in(locked_bucket(bucket_store)) as site, site.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [KEY, SECRET, bucket_store.url])
        create_files(db, "facts")
        long_text = "(SELECT string_agg(md5(i || '-' || n), '') FROM generate_series(1, 100) AS n)"
        change(db, "facts", f"INSERT INTO {{}} SELECT i, 0, {long_text} FROM generate_series(10000, 22000) AS i")
        db.execute("SELECT coldfront.drain('facts')")
        assert [request for request in bucket_store.seen if "partNumber" in request.query]
        assert differences(db, "facts") == []


@pytest.mark.slow
@pytest.mark.parametrize("place", ["offloaded", "warehouse"])
@pytest.mark.parametrize(
    ("status", "code", "problem", "remedy"),
    [(403, "InvalidObjectState", "archive class", "Restore the object"), (400, "KMS.DisabledException", "encryption key", "Enable the key")],
)
def test_an_object_that_cannot_be_read_is_reported_with_its_cause(bucket_store, place, status, code, problem, remedy):
    bucket = bucket_store.new_bucket()
    with warehouse_in(bucket if place == "warehouse" else "") as site:
        with site.connect() as db:
            db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [KEY, SECRET, bucket_store.url])
            create_files(db, "facts")
            if place == "offloaded":
                offload(db, bucket)
        empty_caches(site.pg)

        def respond(request):
            if not request.path.endswith(".parquet"):
                return None
            # S3 answers HEAD for an archived object, and for one whose key is disabled.
            if request.method == "HEAD":
                _, headers, _ = bucket_store.forward(request)
                is_archived = code == "InvalidObjectState"
                marker = {"X-Amz-Storage-Class": "DEEP_ARCHIVE"} if is_archived else {"X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id": "former"}
                return 200, {**headers, **marker}, b""
            return store_error(status, code)

        with bucket_store.failing(respond), site.connect() as db:
            message = describe(fails(db, "SELECT sum(length(v)) FROM facts", "57000"))
            assert (problem in message, remedy in message, "credentials" in message) == (True, True, False)
            assert problem in str(db.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall())
            assert recovery.run_program(site.pg, "compactor", "verify", check=False).returncode != 0
        with site.connect() as db:
            assert differences(db, "facts") == db.execute("SELECT * FROM coldfront.check('1 min')").fetchall() == []


@pytest.mark.slow
def test_check_reports_a_warehouse_that_refuses_the_marks(bucket_store):
    with warehouse_in(bucket_store.new_bucket(), **{"coldfront.mark_interval": "1s"}) as site, site.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [KEY, SECRET, bucket_store.url])
        create_files(db, "facts")
        with bucket_store.failing(lambda request: store_error(403, "AccessDenied") if request.method == "PUT" else None):
            wait_until("the finding", lambda: "its mark could not be written" in str(findings(db, "copies")), 60)
        wait_until("the next mark", lambda: findings(db, "copies") == [], 60)


@pytest.mark.slow
def test_a_warehouse_in_a_bucket_warns_that_backups_outlive_the_window(bucket_store, monkeypatch):
    monkeypatch.setattr(bucket_store, "has_other_clocks", True)
    site = warehouse_in(bucket_store.new_bucket(), **{"coldfront.auto_maintenance": "off", "coldfront.mark_interval": "0"})
    clock = stepped_clock.set_back(site, 12)
    with site:
        with site.connect() as db:
            db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [KEY, SECRET, bucket_store.url])
            create_events(db, "events")
            backup, standby = recovery.base_backup(site), recovery.base_backup(site, "-R")
            backup.variables = standby.variables = clock.variables
            change(db, "events", "DELETE FROM {} WHERE id % 2 = 0")
            db.execute("SELECT coldfront.drain('events')")
            recovery.run_program(site.pg, "compactor", "run", "--all")
            assert findings(db, "protection") == []
            clock.step(12)
            snapshots = "SELECT count(*) FROM coldfront.snapshots('events')"
            before = db.execute(snapshots).fetchone()
            recovery.run_program(site.pg, "compactor", "run", "--all")
            assert db.execute(snapshots).fetchone() >= before
            ((_, problem, remedy),) = findings(db, "protection")
            assert "B of replaced files" in problem
            for statement in remedy.replace("<age of the oldest backup>", "7d").splitlines():
                db.execute(statement)
            wait_until("the setting", lambda: findings(db, "protection") == [])
            recovery.run_program(site.pg, "compactor", "run", "--all")
            assert db.execute(snapshots).fetchone() < before
            maintain(site.pg, db, "public.events")
        with started(backup) as restored:
            assert "recover it to a later one" in describe(fails(restored, "SELECT sum(length(v)) FROM events", "58030"))
            found = restored.execute("SELECT problem, remedy FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()
            assert found
            assert all("Replay more WAL" in problem and "drop" not in remedy.lower() for problem, remedy in found), found
        site.pg.stop()
        with started(standby) as promoted:
            promoted.execute("SELECT pg_promote()")
            found = promoted.execute("SELECT problem FROM coldfront.check('1 min') WHERE problem ~ 'lost'").fetchall()
            assert found and all("replay more wal" in problem.lower() for (problem,) in found), found


def test_a_bucket_as_the_warehouse_of_existing_tables_is_explained(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts")
        db.execute(f"ALTER DATABASE {keyed_site.pg.dbname} SET coldfront.warehouse = '{bucket_store.new_bucket()}'")
    with keyed_site.connect() as db:
        assert "coldfront.offload()" in describe(fails(db, "SELECT sum(length(v)) FROM facts", "58030"))
        found = db.execute("SELECT problem, remedy FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()
        assert found and all("coldfront.offload()" in problem and remedy for problem, remedy in found), found


@pytest.mark.slow
def test_one_row_by_its_key_takes_three_round_trips_with_an_empty_cache(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_events(db, "events", rows=300_000)
        db.execute("SELECT coldfront.prewarm('events_pkey')")
        offload(db, bucket_store.new_bucket())
        assert large_files(keyed_site.pg) == []
    empty_caches(keyed_site.pg)
    with keyed_site.connect() as db, pytest.MonkeyPatch.context() as patch:
        patch.setattr(bucket_store, "delay_s", 0.3)
        bucket_store.times.clear()
        query = "SELECT * FROM {} WHERE id = 123456"
        assert db.execute(query.format("events")).fetchall() == db.execute(query.format("events_was")).fetchall()
        assert 1 <= rounds(bucket_store.times) <= 3, [(request.method, request.headers["Range"]) for request in bucket_store.seen[-len(bucket_store.times) :]]


@pytest.mark.slow
def test_lookups_go_on_across_offloading_and_then_read_single_pages_from_the_disk_cache(keyed_site, bucket_store):
    def look_up(db, keys):
        for key in keys:
            ours, heap = (db.execute(f"SELECT * FROM {table} WHERE id = %s", [key], prepare=True).fetchall() for table in ("events", "events_was"))
            assert ours == heap

    with keyed_site.connect() as db:
        create_events(db, "events", rows=60_000)
        db.execute("SELECT coldfront.prewarm('events_pkey')")
    empty_caches(keyed_site.pg)
    with keyed_site.connect() as db, keyed_site.connect() as administrator:
        offload(administrator, bucket := bucket_store.new_bucket(), "events", "older_than => '10 years'")
        # The engine now knows the footers, so a quick lookup is the first to need the disk cache.
        look_up(db, [key for key in range(1, 55_000, 5000) for _ in range(2)])
        offload(administrator, bucket, "events", "older_than => '0'")
        assert large_files(keyed_site.pg) == []
        # The engine keeps a local file open for a second.
        time.sleep(1.1)
        look_up(db, range(1500, 55_000, 5000))
        db.execute("SELECT coldfront.prewarm('events')")
    keyed_site.pg.stop()
    keyed_site.pg.start()
    with keyed_site.connect() as db:
        bucket_store.seen.clear()
        look_up(db, range(3000, 55_000, 5000))
        assert [request.path for request in bucket_store.seen if "/files/" in request.path] == []


@pytest.mark.slow
def test_damaged_blocks_in_the_cache_do_not_outlast_a_repair(keyed_site, bucket_store):
    def damage(request):
        """Clears the whole blocks of the requests for the beginning of a file."""
        if request.method != "GET" or not request.path.endswith(".parquet"):
            return None
        status, headers, body = bucket_store.forward(request)
        blocks = len(body) // BLOCK_BYTES
        return status, headers, bytes(blocks * BLOCK_BYTES) + body[blocks * BLOCK_BYTES :] if request.headers["Range"].startswith("bytes=0-") else body

    with keyed_site.connect() as db:
        create_events(db, "events", rows=100_000, days=40, tier=False)
        db.execute("UPDATE events_was SET ts = '2020-01-01'; UPDATE events SET ts = '2020-01-01'")
        db.execute("CALL coldfront.tier_table('events', 'ts', '30 days')")
        db.execute("CALL coldfront.archive_now('events')")
        offload(db, bucket_store.new_bucket())
    empty_caches(keyed_site.pg)
    with keyed_site.connect() as db:
        with bucket_store.failing(damage):
            fails(db, "SELECT sum(length(v)) FROM events", "XX001")
        assert db.execute("SELECT sum(length(v)) FROM events").fetchone() == (32 * 100_000,)


def test_a_new_cache_directory_leaves_no_rows_in_the_former_one(keyed_site, bucket_store):
    former = keyed_site.pg.data / "coldfront/pgsql_tmp"
    with keyed_site.connect() as db:
        create_events(db, "events")
        offload(db, bucket_store.new_bucket())
        db.execute("SELECT coldfront.prewarm('events'), coldfront.prewarm('events_pkey')")
        assert list(former.glob("cache/*")) and list(former.glob("index/*"))
        db.execute(f"ALTER SYSTEM SET coldfront.engine_cache_dir = '{keyed_site.pg.data / 'pgsql_tmp_elsewhere'}'")
    keyed_site.pg.stop()
    keyed_site.pg.start()
    with keyed_site.connect() as db:
        assert differences(db, "events") == []
    assert list(former.glob("cache/*")) == list(former.glob("index/*")) == []
