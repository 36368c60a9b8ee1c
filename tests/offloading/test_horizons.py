"""Tests that expire-bucket gives up only the backups of its own server. No worker runs, so the tests leave the lists."""

from __future__ import annotations

import gzip
import itertools
import json
import os
import re
import socket
from datetime import date, timedelta

import pytest
import recovery
from bare import Bare
from buckets import bucket_and_key, create_events, create_files, expire_bucket, offload, running_store, stub_files
from cloud import store_error
from conftest import SCRATCH
from probe import fails
from server_kinds import QUIET
from stack import wait_until
from stepped_clock import DAY_S, set_back
from stored import differences
from warehouse import clone, findings, hide_move, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with running_store(tmp_path_factory.mktemp("minio"), has_other_clocks=True) as made:
        yield made


class Site(Bare):
    """A server whose table `facts` has the objects `first`."""

    def __init__(self, store):
        super().__init__(SCRATCH / f"horizons{next(_numbers)}-{os.getpid()}", wal_sender_timeout="0", wal_receiver_timeout="0", **QUIET)
        self.store, self.bucket, self.clock, self.first = store, store.new_bucket(), set_back(self, 1000), set()
        # No test then runs across midnight.
        self.clock.step((36 - self.clock.now().hour) / 24)

    def day(self, days_ago=0):
        return self.clock.now().date() - timedelta(days=days_ago)

    def wait_days(self, days, *others):
        self.clock.step(days)
        for server in *others, self.pg:
            leave_lists(server)

    def backup(self, *options):
        copy = recovery.base_backup(self, *options)
        copy.variables = self.clock.variables
        return copy

    def give_up_objects(self):
        """Only the backups then need the first objects. The table has new ones."""
        with self.connect() as db:
            offload(db, None)
            offload(db, self.bucket)
        assert not self.first & set(stub_files(self.pg).values())

    def expire(self, days, *options, on=None, **more):
        return expire_bucket(on or self.pg, "--oldest-backup", self.day(days), *options, **more)

    def has_first_objects(self):
        found = self.first & set(self.store.objects(self.bucket))
        assert found in (self.first, set())
        return bool(found)

    def reboot(self):
        with self.connect() as db:
            db.execute("UPDATE coldfront.offload_bucket SET owner = coldfront._owner_id() || '/before the reboot'")
        leave_lists(self.pg)

    def dismiss_former_self(self):
        """The remedy must be no statement, because an identical clone of a stopped server gets the same one."""
        (remedy,) = self.remedies("before a reboot")
        with self.connect() as db:
            db.execute("SELECT " + re.fullmatch(r"Make sure .* clone .* Only if .*, call (.*)\.", remedy)[1])

    def remedies(self, text):
        with self.connect() as db:
            return [remedy for _, problem, remedy in findings(db, "buckets") if text in problem]


def leave_lists(server):
    with server.connect() as db:
        db.execute("SELECT coldfront._plan_lists('now')")
        db.execute("SELECT coldfront._write_lists()")


@pytest.fixture
def site(store, request):
    failed = request.session.testsfailed
    with Site(store) as made:
        with made.connect() as db:
            store.give_key(db)
            create_files(db, "facts", files=1)
            offload(db, made.bucket)
        made.first = set(stub_files(made.pg).values())
        made.wait_days(10)
        yield made
        made.keep = request.session.testsfailed > failed


@pytest.mark.slow
@pytest.mark.parametrize("production", ["has no job yet", "has a job", "has left the path"])
def test_the_job_of_a_copy_spares_the_backups_of_production(site, production):
    backup, copy = site.backup(), site.backup()
    with started(copy) as staging:
        offload(staging, site.store.new_bucket())
        staging.execute("SELECT coldfront.make_independent()")
        if production == "has left the path":
            with site.connect() as db:
                offload(db, None)
        else:
            site.give_up_objects()
        for _ in range(2):
            site.wait_days(10, copy)
        if production != "has no job yet":
            site.expire(30)
        site.expire(3, on=copy)
        with started(backup) as db:
            assert differences(db, "facts") == []
        site.expire(3)
        assert not site.has_first_objects()


@pytest.mark.slow
def test_a_copy_keeps_the_backups_that_it_shares_with_its_original(site):
    site.give_up_objects()
    site.wait_days(10)
    copy = site.backup()
    with started(copy):
        leave_lists(copy)
        site.wait_days(31, copy)
        site.expire(3)
        assert site.has_first_objects()
        assert "backup job of that server" in site.remedies(str(copy.data))[0]
        site.expire(50, on=copy)
        site.expire(3)
        assert site.has_first_objects()
        refused = site.expire(3, on=copy, check=False)
        assert (refused.returncode, "copied or restored" in refused.stderr, site.has_first_objects()) == (1, True, True)
        site.expire(3)
        assert not site.has_first_objects()


@pytest.mark.slow
@pytest.mark.parametrize("production", ["has no job yet", "has a job", "keeps a day", "has left the path"])
def test_a_clone_of_a_running_machine_spares_the_backups_of_production(site, production):
    day, backup = site.day(), site.backup()
    if production == "has left the path":
        with site.connect() as db:
            offload(db, site.store.new_bucket())
    else:
        site.give_up_objects()
    arguments, release = ([3, "--keep-at", day], ["--release", day]) if production == "keeps a day" else ([40], [])
    for _ in range(2):
        site.wait_days(10)
        if production != "has no job yet":
            site.expire(*arguments, at_once=False)
    copy = clone(site.pg, "clone")
    copy.variables = site.clock.variables
    with started(copy) as staging:
        # It has its original's boot and mount, and nothing says that it has been recovered.
        hide_move(staging)
        staging.execute("UPDATE coldfront.offload_bucket SET owner = coldfront._lister_id()")
        assert staging.execute("SELECT coldfront._why_maybe_copy()").fetchone() == (None,)
        for _ in range(5):
            site.expire(3, *release, on=copy, at_once=False)
            assert site.has_first_objects()
            site.wait_days(1, copy)
        with started(backup) as db:
            assert differences(db, "facts") == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("server", ["leaves lists", "has left all buckets"])
def test_a_date_takes_effect_when_a_later_run_confirms_it(site, server):
    if server == "leaves lists":
        site.give_up_objects()
    else:
        with site.connect() as db:
            offload(db, None)
    site.wait_days(10)
    # The second date is mistyped.
    for days, pause in (40, 7), (0, 7), (40, 7), (3, 2), (3, 2):
        done = site.expire(days, at_once=False)
        assert site.has_first_objects()
        site.wait_days(pause)
    assert "earlier backups stay until" in done.stdout
    done = site.expire(3, at_once=False)
    if server == "has left all buckets":
        assert site.has_first_objects() and "--at-once" in done.stdout
        site.expire(3)
    assert not site.has_first_objects()


@pytest.mark.slow
@pytest.mark.parametrize("copy", ["stays", "is dropped", "outlives its original", "gets its name", "names the bucket"])
def test_a_template_copy_needs_no_job_of_its_own(site, copy):
    def is_listing(db):
        db.execute("SELECT coldfront._plan_lists('now')")
        db.execute("SELECT coldfront._write_lists()")
        return len({url.split("/")[-2] for url in site.store.objects(site.bucket, "servers")}) > 1

    with site.connect(dbname="postgres") as admin:
        admin.execute("CREATE DATABASE twin TEMPLATE coldfront")
        with site.connect(dbname="twin", options="-csearch_path=public") as twin:
            assert not is_listing(twin)
            fails(twin, "SELECT coldfront._state_horizon(NULL, 0, '{}', '{}')", "55000")
            if copy == "outlives its original":
                admin.execute("DROP DATABASE coldfront WITH (FORCE)")
                assert is_listing(twin)
                return
            if copy == "gets its name":
                twin.close()
                admin.execute("ALTER DATABASE coldfront RENAME TO former")
                admin.execute("ALTER DATABASE twin RENAME TO coldfront")
                with site.connect() as db:
                    assert is_listing(db)
                return
            twin.execute("SELECT coldfront.make_independent()")
            if copy == "names the bucket":
                offload(twin, site.bucket)
                assert is_listing(twin) and set(stub_files(site.pg).values()) > site.first
                return
            site.give_up_objects()
            for _ in range(2):
                site.wait_days(20)
                assert not is_listing(twin)
            create_events(twin, "events")
            site.pg.tool("coldfront-compactor", "--dsn", f"postgres://{site.pg.user}@127.0.0.1:{site.pg.port}/twin", "run", "--all", "--task", "offload")
            status = twin.execute("SELECT bucket_bytes, trouble ~ 'template copy' FROM coldfront.offload_status").fetchall()
            assert status == [(0, True)] * 2
            assert findings(twin, "buckets") == differences(twin, "facts") == []
        if copy == "is dropped":
            admin.execute("DROP DATABASE twin WITH (FORCE)")
    site.expire(3)
    assert not site.has_first_objects() and site.remedies("the server") == []


@pytest.mark.slow
@pytest.mark.parametrize("other", ["none", "has the same name and address"])
def test_a_disconnected_standby_is_not_mistaken_for_another(site, other):
    with site.connect() as db:
        db.execute("ALTER SYSTEM SET wal_keep_size = '1GB'")
        db.execute("SELECT pg_reload_conf()")
    late, prompt = site.backup("-R"), site.backup("-R")
    reports = "SELECT count(replay_lsn) = %s FROM pg_stat_replication"
    try:
        if other != "none":
            prompt.start()
        with started(late), site.connect() as db:
            recovery.wait_for_replay(db, late)
            wait_until("the reports", lambda: db.execute(reports, [1 + (other != "none")]).fetchone()[0])
            site.wait_days(0.01)
        site.give_up_objects()
        for _ in range(2):
            site.wait_days(10)
        site.expire(3)
        assert site.has_first_objects()
    finally:
        prompt.kill()


@pytest.mark.slow
def test_a_standby_is_noted_although_one_with_its_name_is_known(site):
    with site.connect() as db:
        db.execute("ALTER SYSTEM SET wal_keep_size = '1GB'")
        db.execute("SELECT pg_reload_conf()")
    late, prompt = site.backup("-R"), site.backup("-R")
    reports = "SELECT count(replay_lsn) = %s FROM pg_stat_replication"
    with started(prompt), site.connect() as db:
        recovery.wait_for_replay(db, prompt)
        wait_until("the report", lambda: db.execute(reports, [1]).fetchone()[0])
        site.wait_days(0.01)
        with started(late):
            recovery.wait_for_replay(db, late)
            has_caught_up = "SELECT min(replay_lsn) = max(replay_lsn) AND count(replay_lsn) = 2 FROM pg_stat_replication"
            wait_until("the reports", lambda: db.execute(has_caught_up).fetchone()[0])
            site.wait_days(0.01)
        site.give_up_objects()
        for _ in range(2):
            recovery.wait_for_replay(db, prompt)
            site.wait_days(10)
        recovery.wait_for_replay(db, prompt)
        site.expire(3)
        assert site.has_first_objects()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("state", ["connected", "disconnected", "only a slot", "never seen by a run"])
def test_a_standby_keeps_what_it_needs(site, state):
    with site.connect() as db:
        db.execute("SELECT pg_create_physical_replication_slot('late', true)")
    standby = site.backup("-R", "--slot", "late")
    with started(standby) as late:
        with site.connect() as db:
            recovery.wait_for_replay(db, standby)
            wait_until("the standby's report", lambda: db.execute("SELECT 1 FROM pg_stat_replication WHERE replay_lsn IS NOT NULL").fetchone())
        late.execute("SELECT pg_wal_replay_pause()")
        wait_until("the pause", lambda: late.execute("SELECT pg_get_wal_replay_pause_state() = 'paused'").fetchone()[0])
        day = site.day()
        if state == "only a slot":
            standby.kill()
        site.give_up_objects()
        for _ in range(2):
            site.wait_days(10)
        if state == "disconnected":
            site.expire(100)
            standby.kill()
        elif state == "never seen by a run":
            # Its slot then says that it needs nothing from before today.
            with site.connect() as db:
                db.execute("CREATE TABLE later ()")
                (position,) = db.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
                wait_until("the slot", lambda: db.execute("SELECT 1 FROM pg_replication_slots WHERE restart_lsn >= %s", [position]).fetchone())
                standby.kill()
                wait_until("the disconnection", lambda: not db.execute("SELECT FROM pg_stat_replication").rowcount)
        assert "the slot late is behind" in site.expire(3).stderr
        assert site.has_first_objects()
        if state == "connected":
            assert differences(late, "facts") == []
            assert [problem for _, problem, _ in findings(late, "buckets") if f"only reached about {day}" in problem]
    with site.connect() as db:
        is_free = "SELECT NOT active AND NOT EXISTS (SELECT FROM pg_stat_replication) FROM pg_replication_slots"
        wait_until("the slot to be free", lambda: db.execute(is_free).fetchone()[0])
        db.execute("SELECT pg_drop_replication_slot('late')")
    site.expire(3)
    assert not site.has_first_objects()


def test_a_server_without_a_list_is_told_so(site):
    copy = site.backup()
    with started(copy) as restored:
        ((severity, problem, remedy),) = findings(restored, "buckets")
        assert (severity, "no current list" in problem, "mark_interval" in remedy) == ("warning", True, True)
        restored.execute("ALTER SYSTEM SET coldfront.mark_interval = '1s'")
        restored.execute("SELECT pg_reload_conf()")
        has_listed = "SELECT 1 FROM coldfront.offload_bucket WHERE owner = coldfront._lister_id() AND listed_at IS NOT NULL"
        wait_until("a list", lambda: restored.execute(has_listed).fetchone(), 60, copy.log)
        assert findings(restored, "buckets") == []


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["a copy", "the original"])
def test_a_server_in_the_same_place_is_no_former_self(site, stopped):
    """Containers of different machines often have the same host name and directory."""
    other = site.backup()
    with started(other):
        leave_lists(other)
    if stopped == "the original":
        site.pg.kill()
        site.pg = other
    with started(other) if site.pg is other else site.connect() as db:
        site.give_up_objects()
        site.reboot()
        site.wait_days(9)
        db.execute("""UPDATE coldfront.offload_bucket
                         SET survey = jsonb_set(survey, '{other_servers}', (SELECT jsonb_agg(o || jsonb_build_object('place', survey -> 'place'))
                                                                             FROM jsonb_array_elements(survey -> 'other_servers') AS o))""")
        assert sorted(remedy.split()[0] for remedy in site.remedies("has left no list")) == ["Make", "Start"]


@pytest.mark.slow
def test_the_remedies_dismiss_a_former_self_but_no_stopped_server(site):
    other = site.backup()
    with started(other):
        leave_lists(other)
    site.give_up_objects()
    site.reboot()
    site.wait_days(9)
    (advice,) = site.remedies(f"database coldfront in {socket.gethostname()}:{other.data}")
    assert advice.startswith("Start that server")
    site.dismiss_former_self()
    for _ in range(2):
        site.wait_days(10)
    site.expire(3)
    with started(other) as db:
        assert differences(db, "facts") == []


@pytest.mark.slow
def test_a_kept_day_reaches_a_bucket_that_was_unreachable(site, store):
    day, name = site.day(), site.bucket.split("/")[2]
    with site.connect() as db:
        offload(db, store.new_bucket())
    site.wait_days(20)
    with store.failing(lambda request: store_error(403, "AccessDenied") if request.path.split("/")[1] == name else None):
        assert site.expire(3, "--keep-at", day, check=False).returncode == 1
    site.expire(3, "--release", day, "--dry-run")
    site.expire(3)
    assert site.has_first_objects()
    site.expire(3, "--release", day)
    assert not site.has_first_objects()


@pytest.mark.slow
def test_a_kept_day_outlives_a_recovery_to_an_earlier_time(site):
    day, backup = site.day(), site.backup()
    site.give_up_objects()
    site.expire(3, "--keep-at", day)
    with site.connect() as db:
        (former,) = db.execute("SELECT server FROM coldfront.buckets").fetchone()
    site.pg.kill()
    site.pg = backup
    with started(backup) as db:
        site.give_up_objects()
        db.execute("SELECT coldfront.take_over(), coldfront.dismiss_server(%s)", [former])
        for _ in range(2):
            site.wait_days(10)
            site.expire(3)
        assert site.has_first_objects()
        site.expire(3, "--release", day)
        assert not site.has_first_objects()


@pytest.mark.slow
def test_a_list_without_a_place_keeps_its_objects(site, store):
    """Release 0.6.0 wrote such lists, and ended them in the same way when a server left the bucket."""
    site.give_up_objects()
    site.wait_days(10)
    keys = [url.removeprefix(f"{site.bucket}/") for url in site.first]
    for days, suffix, listed in (15, "json.gz", keys), (14, "json.gz", []), (13, "dismissed", []):
        url = f"{site.bucket}/servers/00000000-0000-0000-0000-000000000001/{site.day(days):%Y%m%d}000000000-00000000.{suffix}"
        store.cloud.s3.put_object(**bucket_and_key(url), Body=gzip.compress(json.dumps({"keys": listed, "names": []}).encode()))
    site.wait_days(10)
    site.expire(3)
    assert site.has_first_objects()
    assert len(site.remedies("whose place is unknown")) == 1
    with site.connect() as db:
        db.execute("SELECT coldfront.dismiss_server('00000000-0000-0000-0000-000000000001')")
    site.wait_days(10)
    site.expire(3)
    assert not site.has_first_objects()


@pytest.mark.slow
def test_a_kept_day_of_release_0_6_outlives_a_reboot(site, store):
    day = site.day()
    day_ms = (day - date(1970, 1, 1)).days * DAY_S * 1000
    run = json.dumps({"ran_at_ms": day_ms, "oldest_backup_ms": day_ms, "kept_days_ms": [day_ms]})
    store.cloud.s3.put_object(**bucket_and_key(f"{site.bucket}/expiries/{day:%Y%m%d}000000000-00000000.json"), Body=run.encode())
    site.give_up_objects()
    site.wait_days(10)
    site.expire(3)
    site.reboot()
    site.wait_days(10)
    site.dismiss_former_self()
    for _ in range(2):
        site.wait_days(10)
        site.expire(3)
    assert site.has_first_objects()
    site.expire(3, "--release", day)
    assert not site.has_first_objects()
