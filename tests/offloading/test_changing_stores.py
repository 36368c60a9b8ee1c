"""Tests that a former bucket, a replaced key or another program's objects do not get in a server's way."""

from __future__ import annotations

from datetime import date
from uuid import uuid4

import pytest
import recovery
from buckets import READ, create_files, expire_bucket, large_files, offload
from cloud import store_error
from probe import fails
from stored import differences
from warehouse import findings

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


def renew_lists(db, when):
    db.execute("SELECT coldfront._plan_lists(%s)", [when])
    db.execute("SELECT coldfront._write_lists()")


def refusing(bucket):
    return lambda request: store_error(403, "InvalidAccessKeyId") if request.path.split("/")[1] == bucket.split("/")[2] else None


@pytest.mark.slow
def test_a_bucket_of_a_former_provider_is_forgotten(keyed_site, bucket_store):
    site, former, bucket, gone = keyed_site, bucket_store.new_bucket(), bucket_store.new_bucket(), uuid4()
    with site.connect() as db:
        create_files(db, "dropped", files=1)
        offload(db, former)
        db.execute("DROP TABLE dropped")
        offload(db, None)
        with bucket_store.failing(refusing(former)):
            offload(db, bucket)
            assert [severity for severity, problem, _ in findings(db, "buckets") if former in problem] == ["error"]
            db.execute("SELECT coldfront.purge_dropped_table('public', 'dropped')")
            assert findings(db, "buckets") == []
            assert expire_bucket(site.pg, "--oldest-backup", date.today(), "--bucket", bucket).returncode == 0
            bucket_store.cloud.s3.put_object(Bucket=bucket.split("/")[2], Key=f"cold/servers/{gone}/20260101000000000-00000000.json.gz")
            db.execute("SELECT coldfront.dismiss_server(%s)", [gone])
            renew_lists(db, "now")
            assert db.execute("SELECT used_bytes, trouble FROM coldfront.buckets WHERE url = %s", [former]).fetchone() == (0, None)

        # If that was only an outage, the server's last list must not keep its objects forever.
        assert not max(bucket_store.objects(former, "servers")).endswith(".dismissed")
        db.execute("UPDATE coldfront.offload_bucket SET attempted_at = now() - interval '2 days', listed_at = now() - interval '2 days'")
        before = set(bucket_store.objects(former, "servers"))
        renew_lists(db, "due")
        # Without an empty list before it, the departure would end the protection of this server's backups.
        listed, departed = sorted(set(bucket_store.objects(former, "servers")) - before)
        assert listed.endswith(".json.gz") and departed.endswith(".dismissed")


def test_a_server_with_a_key_that_only_reads_leaves_its_bucket(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket())
        bucket_store.give_key(db, READ)
        renew_lists(db, "now")
        ((_, _, remedy),) = findings(db, "buckets")
        assert "NULL to coldfront.offload()" in remedy
        offload(db, None)
        assert findings(db, "buckets") == differences(db, "facts") == []
        assert db.execute("SELECT used_bytes, trouble FROM coldfront.buckets").fetchall() == [(0, None)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("name", ["a//b", "../b", "a&#xA;b"])
def test_a_foreign_key_stops_neither_uploads_nor_expiry(keyed_site, bucket_store, name):
    site, bucket = keyed_site, bucket_store.new_bucket()

    def add_key(request):
        """MinIO refuses such keys, which Amazon S3 accepts."""
        if request.query.get("prefix") not in ("cold/files/", "cold/tables/", "cold/servers/", "cold/expiries/"):
            return None
        status, headers, body = bucket_store.forward(request)
        item = f"<Contents><Key>{request.query['prefix']}{name}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified><Size>1</Size></Contents>"
        body = body.replace(b"</IsTruncated>", b"</IsTruncated>" + item.encode())
        return status, headers | {"Content-Length": str(len(body))}, body

    with site.connect() as db, bucket_store.failing(add_key):
        create_files(db, "facts", files=1)
        offload(db, bucket)
        assert large_files(site.pg) == findings(db, "buckets") == differences(db, "facts") == []
        assert db.execute("SELECT used_bytes FROM coldfront.buckets").fetchone() == (sum(bucket_store.objects(bucket).values()),)
        assert "removed 0 objects" in expire_bucket(site.pg, "--oldest-backup", date.today()).stdout


@pytest.mark.slow
def test_a_server_in_recovery_takes_a_new_key(keyed_site, bucket_store):
    site, revoked = keyed_site, []

    def revoke(db):
        revoked.append(db.execute("SELECT payload #>> '{S3,key}' FROM coldfront.storage_secret").fetchone()[0])

    def refuse_revoked(request):
        return store_error(403, "InvalidAccessKeyId") if any(key in request.headers["Authorization"] for key in revoked) else None

    with site.connect() as db, bucket_store.failing(refuse_revoked):
        create_files(db, "facts", files=1)
        offload(db, bucket_store.new_bucket())
        db.execute("CREATE ROLE app; CREATE ROLE keeper IN ROLE coldfront_admin")
        with recovery.standby_of(site) as standby, standby.connect() as admin, standby.connect() as reader:
            revoke(db)
            fails(reader, "SELECT sum(length(v)) FROM facts", "28000")
            admin.execute("SET ROLE app")
            fails(admin, "SELECT coldfront.set_storage_secret('key', 'secret', %s)", "42501", params=[bucket_store.url])
            admin.execute("SET ROLE keeper")
            fails(admin, "SELECT coldfront._use_secret_in_recovery('', '')", "42501")
            bucket_store.give_key(admin, READ)
            assert differences(reader, "facts") == findings(reader, "buckets") == []

            # The primary's next key replaces it.
            bucket_store.give_key(db)
            recovery.wait_for_replay(db, standby)
            assert findings(reader, "buckets") == []
            revoke(db)
            assert [severity for severity, _, _ in findings(reader, "buckets")] == ["error"]
