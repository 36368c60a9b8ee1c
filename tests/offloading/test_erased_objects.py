"""Tests that check() reports what an erasure has left in a bucket until it has gone. The servers live in the past."""

from __future__ import annotations

import itertools
import os
import re
import shlex
from datetime import timedelta

import psycopg
import pytest
import recovery
from bare import Bare
from buckets import WRITE, bucket_and_key, create_files, expire_bucket, offload, running_store, stub_files
from cloud import store_error
from conftest import SCRATCH
from published import location_of, read_with_duckdb
from stack import wait_until
from stepped_clock import set_back
from stored import change, differences
from traces import Traces, decoded
from warehouse import clone, findings, maintain, started

pytestmark = pytest.mark.coldfront
_numbers = itertools.count()
# It sorts first, so it is a bound in the manifests.
MARKER = "!secret"
DAILY = "publish => '1 day'"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with running_store(tmp_path_factory.mktemp("minio"), has_other_clocks=True) as made:
        yield made


class Site(Bare):
    """A server without background work, whose table `facts` has the marker in row 1."""

    def __init__(self, store):
        settings = {"coldfront.mark_interval": "0", "coldfront.auto_maintenance": "off", "wal_sender_timeout": "0"}
        super().__init__(SCRATCH / f"erased{next(_numbers)}-{os.getpid()}", **settings)
        self.store, self.bucket, self.clock = store, store.new_bucket(), set_back(self, 1000)

    def run(self, *statements, server=None):
        with (server or self.pg).connect() as db:
            for statement in statements:
                db.execute(statement)

    def offload(self, more="", deletes=True):
        with self.connect() as db:
            if more and deletes:
                self.store.give_key(db, [*WRITE, "s3:DeleteObject"])
            offload(db, self.bucket, more=more)

    def erase(self, server=None):
        self.run("DELETE FROM facts WHERE id = 1", "DELETE FROM facts_was WHERE id = 1", "CALL coldfront.erase_deleted_rows('facts')", server=server)

    def wait_days(self, days, *others):
        """Does what the marks worker would."""
        self.clock.step(days)
        for server in *others, self.pg:
            self.run("SELECT coldfront._plan_lists('now')", "SELECT coldfront._write_lists()", "SELECT coldfront._follow_erasures(false)", server=server)

    def expire(self, server=None):
        expire_bucket(server or self.pg, "--oldest-backup", self.clock.now().date() - timedelta(days=7))

    def let_backups_expire(self, *others):
        for days in 1, 1, 1, 20:
            self.wait_days(days, *others)
        for server in *others, self.pg:
            self.expire(server)

    def reports(self, text=""):
        with self.connect() as db:
            return [(problem, remedy) for _, problem, remedy in findings(db, "erasures") if text in problem]

    def follow(self, remedy):
        for line in remedy.splitlines():
            if dismissal := re.search(r"call (coldfront.dismiss_server.*)\.$", line):
                self.run(f"SELECT {dismissal[1]}")
            elif line.endswith(";"):
                self.run(line)
            else:
                recovery.run_program(self.pg, "compactor", *shlex.split(line)[1:])

    def erase_partly(self):
        with pytest.raises(psycopg.errors.IoError, match="still have them"):
            self.erase()

    def published_reports(self):
        with self.connect() as db:
            return [remedy for _, problem, remedy in findings(db, "published") if "erased rows" in problem]

    def with_marker(self, below="files"):
        read = self.store.cloud.s3.get_object
        return {url for url in self.store.objects(self.bucket, below) if MARKER.encode() in decoded(url, read(**bucket_and_key(url))["Body"].read())}

    def recorded(self):
        with self.connect() as db:
            for table in "erasure", "erasure_remnant", "erased_object":
                assert MARKER not in str(db.execute(f"SELECT t::text FROM coldfront.{table} AS t").fetchall())
            return {url for (url,) in db.execute("SELECT url FROM coldfront.erased_object")}

    def cached_traces(self):
        """Offloads the table, and reads it until the cache on disk has the marker."""
        traces = Traces(self, MARKER)
        assert "data file" in traces.places()
        self.offload()
        self.pg.stop()
        self.pg.start()
        self.run("SELECT max(v || n) FROM facts")
        wait_until("the cache to have the row", lambda: "cache" in traces.on_server(self.pg))
        return traces

    def publishes_the_row(self):
        with self.connect() as db:
            return MARKER in str(read_with_duckdb(self.store, location_of(db, "facts")))


@pytest.fixture
def site(store, request):
    failed = request.session.testsfailed
    with Site(store) as made:
        with made.connect() as db:
            store.give_key(db)
            create_files(db, "facts", files=1, rows=500)
            change(db, "facts", f"UPDATE {{}} SET v = CASE id WHEN 1 THEN '{MARKER}' ELSE v END")
            db.execute("SELECT coldfront.drain('facts')")
        yield made
        made.keep = request.session.testsfailed > failed


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("history", ["offloaded", "published", "compacted", "brought back"])
def test_objects_are_reported_until_they_have_gone(site, history):
    site.offload(DAILY if history == "published" else "")
    with site.connect() as db:
        if history == "compacted":
            change(db, "facts", "UPDATE {} SET n = n + 1")
            db.execute("SELECT coldfront.drain('facts')")
            maintain(site.pg, db, "public.facts")
            assert site.with_marker() - set(stub_files(site.pg).values())
        elif history == "brought back":
            offload(db, None)
    assert site.reports() == []
    site.erase()
    assert set() < site.with_marker() <= site.recorded()
    assert not site.recorded() & set(stub_files(site.pg).values())
    site.expire()
    ((problem, remedy),) = site.reports()
    assert "public.facts" in problem and "expire-bucket" in remedy
    day = re.search(r"oldest backup is from (\S+)", problem)[1]
    for _ in range(5):
        site.wait_days(1)
    expire_bucket(site.pg, "--oldest-backup", day)
    assert (site.reports(), site.with_marker(), site.recorded()) == ([], set(), set())
    with site.connect() as db:
        assert differences(db, "facts") == []


@pytest.mark.slow
def test_a_replaced_file_of_an_earlier_release_is_found(site, store):
    site.offload()
    (marked,) = site.with_marker()
    unmarked = re.sub(r"-cf\w+\.parquet$", ".parquet", marked)
    store.cloud.s3.copy_object(CopySource=bucket_and_key(marked), **bucket_and_key(unmarked))
    with site.connect() as db:
        create_files(db, "neighbor", files=1, rows=500)
    site.offload()
    site.erase()
    assert {marked, unmarked} <= site.recorded() and not site.recorded() & set(stub_files(site.pg).values())


@pytest.mark.slow
def test_the_list_of_a_former_primary_is_named(site):
    site.offload()
    with recovery.followed_by_failover(site):
        pass
    site.pg.variables = site.clock.variables
    site.pg.stop()
    site.pg.start()
    site.run("SELECT coldfront.take_over()")
    site.erase()
    site.let_backups_expire()
    assert site.with_marker()
    ((_, remedy),) = site.reports("the last list")
    site.follow(remedy)
    assert site.reports("the last list") == []
    site.let_backups_expire()
    assert (site.reports(), site.with_marker()) == ([], set())


@pytest.mark.slow
def test_a_running_copy_is_named_but_not_dismissed(site):
    site.offload()
    copy = clone(site.pg, "staging")
    copy.variables = site.clock.variables
    with started(copy) as staging:
        staging.execute("SELECT coldfront.make_independent()")
        site.erase()
        site.let_backups_expire(copy)
        assert site.with_marker() and "dismiss_server" not in str(site.reports())
        assert len(site.reports("still uses objects")) == 1
        site.erase(copy)
        site.let_backups_expire(copy)
    assert (site.reports(), site.with_marker()) == ([], set())


@pytest.mark.slow
def test_an_erasure_publishes_after_a_restart(site):
    site.offload(DAILY)
    site.pg.stop()
    site.pg.start()
    assert site.publishes_the_row()
    site.erase()
    assert not site.publishes_the_row()
    assert (site.with_marker("tables"), site.published_reports()) == (set(), [])


@pytest.mark.slow
def test_an_erasure_soon_after_a_restart_does_not_wait_for_the_marks(site):
    """The server watches the marks for one interval, as it does with the defaults, but a restart cannot be a clone."""
    site.offload(DAILY)
    site.pg.stop()
    site.pg.settings |= {"coldfront.mark_interval": "1h", "coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}
    site.pg.start()
    with site.connect() as db:
        wait_until("the mark of this run", lambda: db.execute("SELECT FROM coldfront.server_run").rowcount, 60, site.pg.log)
    site.pg.stop()
    site.pg.start()
    site.erase()
    assert not site.publishes_the_row() and site.with_marker("tables") == set()


def test_an_erasure_empties_the_cache_on_disk(site):
    traces = site.cached_traces()
    site.erase()
    assert "cache" not in traces.on_server(site.pg)


@pytest.mark.slow
def test_a_purge_empties_the_caches_on_disk(site):
    traces = site.cached_traces()
    standby = recovery.base_backup(site, "-R")
    standby.variables = site.clock.variables
    with started(standby):
        site.run("SELECT max(v || n) FROM facts", server=standby)
        wait_until("the standby's cache to have the row", lambda: "cache" in traces.on_server(standby))
        site.run("DROP TABLE facts", "SELECT coldfront.purge_dropped_table('public', 'facts')")
        assert "cache" not in traces.on_server(site.pg)
        wait_until("the standby to empty its cache", lambda: "cache" not in traces.on_server(standby), 60, standby.log)


def test_a_publication_is_reported_while_it_shows_the_row(site, store):
    site.offload(DAILY)
    with store.failing(lambda request: store_error(403, "AccessDenied") if "tables" in request.target else None):
        site.erase_partly()
        assert site.publishes_the_row()
        (remedy,) = site.published_reports()
    site.follow(remedy)
    assert not site.publishes_the_row()
    assert (site.with_marker("tables"), site.published_reports()) == (set(), [])
    site.let_backups_expire()
    assert (site.reports(), site.with_marker()) == ([], set())


@pytest.mark.slow
def test_published_objects_that_the_key_cannot_delete_are_reported_until_they_have_gone(site):
    site.offload(DAILY, deletes=False)
    site.erase_partly()
    assert not site.publishes_the_row()
    assert site.with_marker("tables") and len(site.published_reports()) == 1
    site.expire()
    assert site.with_marker("tables") == set() and not site.publishes_the_row()
    wait_until("the end of the report", lambda: not site.published_reports(), 60, site.pg.log)


@pytest.mark.slow
def test_a_restored_backup_replaces_the_erased_row_once_it_has_taken_over(site):
    site.offload(DAILY)
    site.pg.stop()
    site.pg = clone(site.pg, "restored")
    site.pg.variables = site.clock.variables
    with started(site.pg) as db:
        site.erase()
        assert site.publishes_the_row()
        assert db.execute("SELECT FROM coldfront.publish_object WHERE entry IS NOT NULL").rowcount == 0
        db.execute("CALL coldfront.publish(%s, take_over => true)", [f"{site.bucket}/tables/{site.pg.dbname}"])
        assert not site.publishes_the_row() and site.with_marker("tables") == set()


@pytest.mark.slow
def test_an_erasure_in_a_copy_does_not_publish(site):
    site.offload(DAILY)
    copy = clone(site.pg, "staging")
    copy.variables = site.clock.variables
    with started(copy):
        site.erase(copy)
        with copy.connect() as staging:
            assert "SELECT coldfront.dismiss_server" not in str(findings(staging, "erasures"))
    assert site.publishes_the_row()


@pytest.mark.slow
def test_a_dropped_predecessor_is_reported_until_its_objects_have_gone(site):
    site.offload()
    site.run("ALTER TABLE facts SET ACCESS METHOD heap", "DELETE FROM facts WHERE id = 1", "ALTER TABLE facts SET ACCESS METHOD iceberg")
    site.erase()
    ((_, remedy),) = site.reports("an earlier table")
    site.follow(remedy)
    assert set() < site.with_marker() <= site.recorded()
    site.let_backups_expire()
    assert (site.reports(), site.with_marker()) == ([], set())
