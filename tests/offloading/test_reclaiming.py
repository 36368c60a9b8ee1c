"""Tests that expire-bucket removes the objects that nothing needs, and keeps all others. The servers live in the past, and their clock jumps."""

from __future__ import annotations

import itertools
import os
from datetime import timedelta

import pytest
import recovery
from bare import Bare
from buckets import bucket_and_key, create_files, empty_caches, expire_bucket, offload, running_store, stub_files
from cloud import store_error
from compact import Compactor
from conftest import SCRATCH
from probe import fails
from published import location_of, read_with_duckdb
from stack import wait_until
from stepped_clock import set_back
from stored import change, differences
from warehouse import clone, findings, maintain, started

pytestmark = pytest.mark.coldfront
_numbers = itertools.count()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with running_store(tmp_path_factory.mktemp("minio"), has_other_clocks=True) as made:
        yield made


class Site(Bare):
    """A server with the offloaded table `facts`."""

    def __init__(self, store):
        super().__init__(SCRATCH / f"reclaiming{next(_numbers)}-{os.getpid()}", wal_sender_timeout="0", **{"coldfront.mark_interval": "1s"})
        self.store, self.bucket, self.clock = store, store.new_bucket(), set_back(self, 1000)

    def today(self):
        return self.clock.now().date()

    def wait_days(self, days, *others):
        """The servers then leave their daily lists by themselves."""
        self.clock.step(days)
        has_listed = "SELECT listed_at > now() - interval '1 hour' FROM coldfront.buckets WHERE url = %s"
        for server in self.pg, *others:
            with server.connect() as db:
                wait_until("a new list", lambda db=db: db.execute(has_listed, [self.bucket]).fetchone()[0], 60, server.log)

    def rewrite(self):
        """Replaces all files, and returns the objects of the new ones."""
        with self.connect() as db:
            change(db, "facts", "UPDATE {} SET n = n + 1")
            db.execute("SELECT coldfront.drain('facts')")
            maintain(self.pg, db, "public.facts")
        recovery.run_program(self.pg, "compactor", "offload")
        return self.used()

    def used(self):
        return set(stub_files(self.pg).values())

    def objects(self):
        return set(self.store.objects(self.bucket))

    def backup(self):
        copy = recovery.base_backup(self)
        copy.variables = self.clock.variables
        return copy

    def expire(self, *options, **more):
        return expire_bucket(self.pg, "--oldest-backup", self.today() - timedelta(days=7), *options, **more)


@pytest.fixture
def site(store, request):
    failed = request.session.testsfailed
    with Site(store) as made:
        with made.connect() as db:
            store.give_key(db)
            create_files(db, "facts")
            offload(db, made.bucket)
        yield made
        made.keep = request.session.testsfailed > failed


def is_whole(server):
    with started(server) as db:
        return differences(db, "facts") == []


@pytest.mark.slow
def test_objects_go_with_their_backups(site):
    yearly, day, first = site.backup(), site.today(), site.used()
    site.wait_days(20)
    given_up = site.rewrite()
    site.wait_days(20)
    old = site.backup()
    site.wait_days(20)
    retained = site.rewrite()
    site.wait_days(20)
    site.wait_days(20)
    recent = site.backup()
    site.wait_days(3)
    current, everything = site.rewrite(), site.objects()
    assert first | given_up | retained | current <= everything

    plan = site.expire("--keep-at", day, "--dry-run").stdout
    assert all(url in plan for url in given_up)
    assert site.objects() == everything
    site.expire("--keep-at", day)
    assert site.objects() == everything - set(plan.split())
    assert first | retained | current <= site.objects()
    # A later run remembers the day.
    site.expire()
    assert first <= site.objects()

    with site.connect() as db:
        assert differences(db, "facts") == []
    with started(old) as db:
        assert "lacks" in str(findings(db, "buckets") or wait_until("the survey", lambda: findings(db, "buckets")))
        assert "given up the backups" in str(findings(db, "buckets"))
    assert is_whole(recent)
    assert is_whole(yearly)


@pytest.mark.slow
def test_a_released_day_and_a_dismissed_server_give_up_their_objects(site):
    day, first = site.today(), site.used()
    copy = clone(site.pg, "staging")
    copy.variables = site.clock.variables
    with started(copy) as staging:
        site.wait_days(20, copy)
        (server,) = staging.execute("SELECT server FROM coldfront.buckets").fetchone()
        site.rewrite()
        site.wait_days(20, copy)
    for _ in range(2):
        site.wait_days(20)
    site.expire()
    assert first <= site.objects(), "a silent server keeps its objects"
    with site.connect() as db:
        (remedy,) = [remedy for _, problem, remedy in findings(db, "buckets") if str(server) in problem]
        fails(db, "SELECT coldfront.dismiss_server(server) FROM coldfront.buckets", "22023")
        fails(db, "SELECT coldfront.dismiss_server(gen_random_uuid())", "42704")
        assert f"dismiss_server('{server}')" in remedy
        db.execute("SELECT coldfront.dismiss_server(%s)", [server])
        assert findings(db, "buckets") == []
    site.expire()
    assert first <= site.objects(), "the backups of that server keep them"
    assert "given up the backups" in site.expire("--keep-at", day - timedelta(days=100)).stderr
    assert "in the future" in site.expire("--keep-at", "2062-01-01", check=False).stderr
    site.wait_days(20)
    site.expire("--release", day - timedelta(days=100))
    assert site.objects() == site.used()
    empty_caches(site.pg)
    with site.connect() as db:
        assert differences(db, "facts") == []


@pytest.mark.slow
def test_a_clone_does_not_end_the_list_of_its_stopped_original(site):
    original, used = site.pg, site.used()
    original.stop()
    site.pg = clone(original, "staging")
    site.pg.variables = site.clock.variables
    with started(site.pg) as staging:
        staging.execute("SELECT coldfront.make_independent()")
        assert not used & site.rewrite()
        for _ in range(2):
            site.wait_days(20)
        assert "has been silent" in site.expire().stderr
    site.pg = original
    assert used <= site.objects()


@pytest.mark.slow
def test_a_restart_keeps_the_name_of_the_lists(site):
    site.pg.kill()
    site.pg.start()
    site.wait_days(2)
    assert len({url.split("/")[-2] for url in site.store.objects(site.bucket, "servers")}) == 1


def test_another_warehouse_setting_does_not_give_up_the_objects(site):
    used, other = site.used(), site.pg.dir / "other"
    with site.connect() as db:
        db.execute(f"ALTER DATABASE coldfront SET coldfront.warehouse = '{other}'")
    for _ in range(3):
        site.clock.step(20)
        with site.connect() as db:
            db.execute("CREATE TABLE IF NOT EXISTS other USING iceberg AS SELECT 1 AS id")
            db.execute("SELECT coldfront._plan_lists('now')")
            db.execute("SELECT coldfront._write_lists()")
    site.expire()
    assert used <= site.objects()


@pytest.mark.slow
def test_the_backup_job_needs_neither_the_servers_files_nor_a_former_bucket(site, store):
    former, site.bucket = site.bucket, store.new_bucket()
    with site.connect() as db:
        offload(db, site.bucket)
        for url in store.cloud.keys(former):
            store.cloud.s3.delete_object(Bucket=former.split("/")[2], Key=url)
        store.cloud.s3.delete_bucket(Bucket=former.split("/")[2])
        assert "has a list of the server" in str(fails(db, "SELECT coldfront.dismiss_server(gen_random_uuid())", "42704"))
    stranger = {"user": 54321, "group": 54321} if os.geteuid() == 0 else {}
    done = site.expire(check=False, **stranger)
    assert (done.returncode, f"{site.bucket}: removed 0" in done.stdout, "no longer uses" in done.stderr) == (1, True, True)
    site.expire("--bucket", site.bucket, **stranger)
    assert "may still need it" in site.expire("--forget", site.bucket, check=False).stderr
    assert "never offloaded" in site.expire("--forget", "s3://unknown/cold", check=False).stderr
    site.expire("--forget", former, "--dry-run")
    assert site.expire(check=False).returncode == 1
    site.expire("--forget", former)
    site.wait_days(2)
    assert former not in site.expire().stdout

    store.cloud.s3.create_bucket(Bucket=former.split("/")[2])
    with site.connect() as db:
        offload(db, former)
    assert f"{former}: removed 0" in site.expire().stdout


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("doubt", ["no lists", "a damaged list", "an unreadable list", "a failed listing", "a key that cannot delete", "a day in the future"])
def test_doubt_keeps_every_object(site, store, doubt):
    site.wait_days(20)
    site.rewrite()
    for _ in range(3):
        site.wait_days(20)
    before, lists = site.objects(), sorted(store.objects(site.bucket, "servers"))
    assert before > site.used()
    with site.connect() as db:
        db.execute("ALTER SYSTEM SET coldfront.mark_interval = 0")
        db.execute("SELECT pg_reload_conf()")
    if doubt == "no lists":
        for url in lists:
            store.cloud.s3.delete_object(**bucket_and_key(url))
    elif doubt == "a damaged list":
        store.cloud.s3.put_object(**bucket_and_key(lists[-1]), Body=store.cloud.s3.get_object(**bucket_and_key(lists[-1]))["Body"].read()[:-9])
    refused = {"an unreadable list": ".json.gz", "a failed listing": "servers"}.get(doubt)
    with store.failing(lambda request: store_error(403, "AccessDenied") if refused and refused in request.target else None):
        if doubt == "a day in the future":
            done = expire_bucket(site.pg, "--oldest-backup", site.today() + timedelta(days=3), check=False)
        else:
            done = site.expire(check=False, has_key=doubt != "a key that cannot delete")
    assert done.returncode != 0
    assert site.objects() == before


@pytest.mark.slow
def test_a_killed_run_is_completed_and_spares_foreign_and_published_objects(site, store, tmp_path):
    foreign = [f"{site.bucket}/{key}" for key in ("files/notes.txt", "files/2001/a.parquet", "other/a.parquet")] + [f"{site.bucket}2/files/a.parquet"]
    for url in foreign:
        store.cloud.s3.put_object(**bucket_and_key(url), Body=b"foreign")
    with site.connect() as db:
        offload(db, site.bucket, more="publish => '1 year'")
        location, published = location_of(db, "facts"), db.execute("SELECT id, n, v FROM facts_was ORDER BY id").fetchall()
    site.wait_days(20)
    with site.connect() as db:
        change(db, "facts", "DELETE FROM {} WHERE id % 4 <> 0")
        db.execute("SELECT coldfront.drain('facts')")
        maintain(site.pg, db, "public.facts")
    for _ in range(3):
        site.wait_days(20)
    program = Compactor(site, tmp_path)
    program.environment = lambda plain=program.environment, **more: plain(**more, **site.clock.variables)
    program.pause_at("removing", "expire-bucket", "--at-once", "--oldest-backup", str(site.today())).kill()
    site.expire()
    assert read_with_duckdb(store, location) == published
    for url in foreign:
        store.cloud.s3.head_object(**bucket_and_key(url))


@pytest.mark.slow
def test_check_reports_what_can_be_reclaimed(site):
    site.wait_days(20)
    with site.connect() as db:
        change(db, "facts", "INSERT INTO {} SELECT i, 0, md5(i::text) || md5(i || 'x') FROM generate_series(10000, 50000) AS i")
        db.execute("SELECT coldfront.drain('facts')")
        offload(db, site.bucket)
    site.rewrite()
    site.wait_days(20)
    with site.connect() as db:
        ((severity, problem, remedy),) = findings(db, "buckets")
        assert (severity, "no longer needs" in problem, "expire-bucket" in remedy) == ("warning", True, True)
        db.execute("UPDATE coldfront.server_identity SET machine = 'other'")
        ((_, problem, remedy),) = findings(db, "buckets")
        assert "expire-bucket removes nothing" in problem
        db.execute(remedy.splitlines()[1].removeprefix("-- In the successor: "))
        site.wait_days(20)
        site.expire()
        site.wait_days(2)
        assert findings(db, "buckets") == []
        assert db.execute("SELECT unused_bytes, expired_at < now() FROM coldfront.buckets").fetchone() == (0, True)


@pytest.mark.slow
def test_a_day_of_updates_writes_little_to_the_bucket(site, store):
    """Each step of an hour has its updates, drains and rounds of maintenance."""
    site.wait_days(2)
    store.seen.clear()
    with site.connect() as db:
        for hour in range(24):
            for key in range(3):
                change(db, "facts", f"UPDATE {{}} SET n = n + 1 WHERE id = {hour * 200 + key + 1}")
                db.execute("SELECT coldfront.drain('facts')")
            site.clock.step(1 / 24)
            recovery.run_program(site.pg, "compactor", "run", "--all")
        site.wait_days(0.01)
        assert differences(db, "facts") == []
    assert 1 <= len(store.writes()) <= 10, [request.path for request in store.writes()]


@pytest.mark.slow
def test_a_retention_policy_may_protect_the_records_of_recent_runs(site):
    def protect(request):
        is_removal = request.method == "DELETE" or "delete" in request.query
        return store_error(403, "AccessDenied") if is_removal and b"/servers/" in request.path.encode() + request.body else None

    def records():
        return {item["Key"] for item in site.store.cloud.s3.list_objects_v2(Bucket=site.bucket.split("/")[2])["Contents"] if "/servers/" in item["Key"]}

    given_up = site.used()
    site.rewrite()
    with site.store.failing(protect):
        for _ in range(2):
            site.wait_days(20)
            done = site.expire()
    protected = records()
    assert "stay until a later run" in done.stderr and not given_up & site.objects()
    site.expire()
    assert protected - records()
