"""Tests that offload() refuses what it cannot do, with the reason and without any change, and that its dry run changes nothing."""

from __future__ import annotations

import os
import subprocess

import pytest
import recovery
from bare import Bare
from buckets import READ, create_files, large_files, offload, stub_files
from conftest import SCRATCH
from every_table import CALL
from ports import free_port
from probe import describe, fails
from stored import differences
from warehouse import clone, findings, started

pytestmark = pytest.mark.coldfront
STATE = "SELECT (SELECT count(*) FROM coldfront.offload_policy), (SELECT count(*) FROM coldfront.buckets)"


@pytest.fixture(scope="module")
def site(bucket_store):
    with Bare(SCRATCH / f"refusals-{os.getpid()}") as made:
        with made.connect() as db:
            create_files(db, "facts")
            db.execute("CREATE ROLE app LOGIN; ALTER TABLE facts OWNER TO app; CREATE VIEW plain AS SELECT 1")
        yield made


@pytest.fixture
def db(site, bucket_store):
    """Every test must leave the database as it was."""
    with site.connect() as made:
        bucket_store.give_key(made)
        yield made
        assert made.execute(STATE).fetchone() == (0, 0)
        assert stub_files(site.pg) == {}


@pytest.mark.parametrize(
    ("arguments", "state", "reason"),
    [
        ("'/mnt/cold'", "22023", "must be a URL"),
        ("'https://user:password@example.invalid/cold'", "22023", "must be a URL"),
        ("'s3://key:password@bucket/cold'", "22023", "must be a URL"),
        ("'s3://bucket/a/../b'", "22023", "must be a URL"),
        ("''", "22023", "must be a URL"),
        ("'s3://x--table-s3'", "0A000", "table bucket"),
        ("'s3://lake', older_than => '-1 day'", "22023", "older_than"),
        ("'s3://lake', publish => '0'", "22023", "publish"),
        ("'s3://lake', min_size => '-1 MB'", "22023", "min_size"),
        ("'s3://lake', min_size => 'large'", "22023", "invalid size"),
        ("'s3://lake', dry_run => NULL", "22004", "dry_run"),
        ("NULL, older_than => '1 day'", "22023", "needs a bucket"),
        ("NULL, publish => '1 hour'", "22023", "needs a bucket"),
        ("'s3://lake', 'plain'", "42809", "plain is not a table"),
    ],
)
def test_wrong_arguments(db, arguments, state, reason):
    message = describe(fails(db, f"CALL coldfront.offload({arguments})", state))
    assert reason in message
    assert "password" not in message


@pytest.mark.slow(keep=4)
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("no such bucket", "has no such bucket"),
        ("read-only key", "does not allow"),
        ("write-only key", "does not allow"),
        ("key that cannot list", "does not allow"),
        ("wrong secret", "rejected the credentials"),
        ("no store", "does not answer"),
        ("other cloud", "configured credentials"),
    ],
)
def test_a_bucket_that_cannot_be_used(db, bucket_store, fault, reason):
    bucket = {"no such bucket": "s3://absent/cold", "other cloud": "az://container/cold"}.get(fault) or bucket_store.new_bucket()
    rights = {"read-only key": READ, "write-only key": ["s3:PutObject", "s3:ListBucket"], "key that cannot list": ["s3:PutObject", "s3:GetObject"]}
    if fault in rights:
        bucket_store.give_key(db, rights[fault])
    elif fault in ("wrong secret", "no store"):
        db.execute(
            "SELECT coldfront.set_storage_secret('cloud-key', 'hidden', %s)",
            [bucket_store.url if fault == "wrong secret" else f"http://127.0.0.1:{free_port()}"],
        )
    with pytest.raises(Exception, match=reason) as refusal:
        offload(db, bucket)
    assert bucket.split("/")[2] in str(refusal.value)
    assert "hidden" not in str(refusal.value)
    assert differences(db, "facts") == []


def test_a_database_without_credentials(db):
    db.execute("DELETE FROM coldfront.storage_secret")
    assert "set_storage_secret" in describe(fails(db, "CALL coldfront.offload('s3://lake')", "42704"))


def test_only_an_administrator_on_a_primary_outside_of_a_transaction(site, db):
    with site.connect(user="app") as owner:
        fails(owner, "CALL coldfront.offload('s3://lake', 'facts')", "42501")
        assert owner.execute("SELECT relation::text FROM coldfront.offload_status").fetchall() == []
    with recovery.standby_of(site) as standby, standby.connect() as reader:
        fails(reader, "CALL coldfront.offload('s3://lake')", "25006")
    db.execute("BEGIN")
    fails(db, "CALL coldfront.offload('s3://lake')", "25001", "2D000")
    db.execute("ROLLBACK")


def test_a_dry_run_says_what_would_move(site, db, bucket_store):
    bucket = bucket_store.new_bucket()
    (size,) = db.execute("SELECT pg_size_pretty(%s::bigint)", [sum(path.stat().st_size for path in large_files(site.pg))]).fetchone()
    (message,) = offload(db, f" {bucket.replace('s3', 'S3A', 1)}//\r\n", more="dry_run => true")
    assert f"{bucket} can be used; {size} would leave the disk" in message
    assert bucket_store.objects(bucket, "") == {}


@pytest.mark.slow
def test_a_role_in_coldfront_admin_offloads_and_the_owner_sees_the_result(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        db.execute("CREATE ROLE app LOGIN; CREATE ROLE dba LOGIN IN ROLE coldfront_admin; CREATE ROLE stranger LOGIN; GRANT CREATE ON SCHEMA public TO app")
    with keyed_site.connect(user="app") as owner, keyed_site.connect(user="dba") as dba, keyed_site.connect(user="stranger") as stranger:
        create_files(owner, "facts")
        offload(dba, bucket)
        assert large_files(keyed_site.pg) == differences(owner, "facts") == []
        size = sum(bucket_store.objects(bucket).values())
        assert owner.execute("SELECT bucket, bucket_bytes FROM coldfront.offload_status").fetchall() == [(bucket, size)]
        assert stranger.execute("SELECT * FROM coldfront.offload_status").fetchall() == []
        messages = []
        owner.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        owner.execute("SELECT * FROM coldfront.advise()")
        assert [message for message in messages if "in buckets" in message]


@pytest.mark.slow
def test_a_copy_with_a_key_that_only_reads_says_what_protects_it(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
    copy = clone(keyed_site.pg, "staging")
    with started(copy) as db:
        bucket_store.give_key(db, READ)
        db.execute("SELECT coldfront._plan_lists('now')")
        db.execute("SELECT coldfront._write_lists()")
        ((severity, problem, remedy),) = findings(db, "buckets")
        assert (severity, "could not leave its list" in problem) == ("warning", True)
        # Production gets this warning after a brief outage too, so its remedy must not be a statement to paste.
        assert remedy.startswith("If this lasts")
        offload(db, None)
        assert stub_files(copy) == {}
        assert differences(db, "facts") == []


@pytest.mark.slow
def test_a_relocation_needs_the_files_back(keyed_site, bucket_store):
    target = keyed_site.pg.dir / "moved"
    relocation = f"SELECT coldfront.relocate_warehouse('{keyed_site.warehouse}')"
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket_store.new_bucket())
        with keyed_site.connect(options=f"-ccoldfront.warehouse={target}") as mover:
            (call,) = CALL.findall(fails(mover, relocation, "55000").diag.message_hint)
        db.execute(call)
    subprocess.run(["cp", "-a", keyed_site.warehouse, target], check=True)
    with keyed_site.connect(options=f"-ccoldfront.warehouse={target}") as mover, bucket_store.failing():
        assert mover.execute(relocation).fetchone() == (1,)
        assert differences(mover, "facts") == []


@pytest.mark.slow
def test_a_dump_has_the_rows_but_not_the_bucket(keyed_site, bucket_store):
    bucket, server = bucket_store.new_bucket(), keyed_site.pg
    address, dump = f"host=127.0.0.1 port={server.port} user={server.user}", str(server.dir / "dump")
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
        db.execute("CREATE DATABASE restored TEMPLATE template0")
    server.tool("pg_dump", "-Fc", "-f", dump, f"{address} dbname={server.dbname}")
    server.tool("pg_restore", "-d", f"{address} dbname=restored", dump)
    with bucket_store.failing(), keyed_site.connect(dbname="restored", options="-csearch_path=public") as db:
        assert differences(db, "facts") == []
        assert db.execute(STATE).fetchone() == (0, 0)


@pytest.mark.slow
def test_a_copy_of_the_database_reads_the_files_and_becomes_independent(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket)
    with keyed_site.connect(dbname="postgres") as admin:
        admin.execute("CREATE DATABASE twin TEMPLATE coldfront")
        with keyed_site.connect(dbname="twin", options="-csearch_path=public") as db:
            assert differences(db, "facts") == []
            assert "copied from" in describe(fails(db, "CALL coldfront.offload(NULL, 'facts')", "55000"))
            db.execute("SELECT coldfront.make_independent()")
            admin.execute("DROP DATABASE coldfront WITH (FORCE)")
            offload(db, None)
            with bucket_store.failing():
                assert differences(db, "facts") == []
