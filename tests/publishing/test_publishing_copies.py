"""Tests that only the publisher of a location, its successor, or a server that has taken it over changes what readers see."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from probe import describe, fails
from published import assert_whole, index_of, load, new_directory, publish, read_with_duckdb
from stack import PG_HOME, Postgres, wait_until
from warehouse import clone, findings, hide_move, started

pytestmark = pytest.mark.coldfront
HOURLY, TAKE_OVER = "every => '1 hour'", "take_over => true"
# With this interval, the wait of a new server outlasts the test.
PATIENT = {"coldfront.mark_interval": "1h"}
# Where the warehouse is, and the access method of the table. This decides where the server leaves its marks.
SETUPS = ["private-heap", "shared-iceberg", "shared-heap", "private-iceberg"]
ROWS = "SELECT i AS id, i % 7 AS n, md5(i::text) AS v FROM generate_series(1, 300) AS i"
_numbers = itertools.count()


class Site(Bare):
    def __init__(self, setup):
        directory = SCRATCH / f"published-copies{next(_numbers)}-{os.getpid()}"
        lake, self.method = setup.split("-")
        settings = {"coldfront.mark_interval": "1s", "coldfront.maintenance_naptime": "1s", "coldfront.auto_maintenance": "off"}
        super().__init__(directory, **settings, **{"coldfront.warehouse": str(directory / "pg/lake")} if lake == "shared" else {})
        self.location = new_directory(self)

    def publish_table(self):
        with self.connect() as db:
            db.execute(f"CREATE TABLE t USING {self.method} AS {ROWS}")
            publish(db, self.location, "t", HOURLY)
            await_marks(db)

    def shown(self, location=None):
        """Returns everything that a reader could get."""
        root = Path(location or self.location)
        return {path: path.read_bytes() for path in root.rglob("*") if path.is_file() and path.parent != root / "runs"}

    def copy(self, kind, **settings):
        copy = clone(self.pg, f"clone{next(_numbers)}") if kind == "clone" else recovery.base_backup(self, *["-R"] * (kind == "standby"))
        copy.settings |= settings
        return copy


@pytest.fixture
def site(request):
    failed = request.session.testsfailed
    with Site(getattr(request, "param", SETUPS[0])) as made:
        yield made
        made.keep = request.session.testsfailed > failed


def await_marks(db, count=1):
    def beat():
        return db.execute("SELECT coalesce(max(beat), 0) FROM coldfront._this_run() WHERE compared_at IS NOT NULL").fetchone()[0]

    # A beat is committed before its mark is written.
    last = wait_until("a mark", beat, 120) + count
    wait_until("later marks", lambda: beat() > last, 120)


def await_refresh(db, location):
    wait_until("the end of the wait", lambda: not any("could not refresh" in message for message in publish(db, location)), 120)


def assert_refused(db, location, tables=None):
    return describe(fails(db, "CALL coldfront.publish(%s, %s)", "55000", params=[location, tables]))


def follow_remedies(db):
    """Pastes each remedy, and each call that its text recommends to a copy."""
    for _, _, remedy in findings(db, "published"):
        db.execute(remedy if remedy.startswith("CALL") else re.search(r"In a copy, run (CALL .*\))", remedy)[1])


@contextmanager
def rehearsed(site, copy):
    """Starts a copy beside its original. A promoted standby would know that it is one if it saw that run on its machine."""
    site.pg.stop()
    with started(copy) as db:
        if db.execute("SELECT pg_is_in_recovery()").fetchone()[0]:
            recovery.promote(copy)
        db.execute("SELECT coldfront._record_identity()")
        site.pg.start()
        yield db


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["backup", "clone"])
@pytest.mark.parametrize("site", SETUPS, indirect=True)
def test_a_copy_publishes_only_at_a_location_of_its_own(site, kind):
    site.publish_table()
    copy, own = site.copy(kind), new_directory(site, "own")
    site.pg.stop()
    before = site.shown()
    with started(copy) as staging:
        staging.execute(f"CREATE TABLE fresh AS {ROWS}")
        assert "take_over" in assert_refused(staging, site.location, "{fresh}")
        assert staging.execute("SELECT state FROM coldfront.published_tables").fetchall() == [("inherited",)]
        publish(staging, own, "fresh", HOURLY)
        follow_remedies(staging)
        assert findings(staging, "published") == []
        # The script that has set up the original runs here too.
        assert_refused(staging, site.location, "{t}")
        staging.execute("SELECT coldfront.make_independent()")
        assert_refused(staging, site.location, "{t}")
        staging.execute("UPDATE fresh SET v = 'masked'")
        await_refresh(staging, own)
        assert_whole(staging, None, "fresh")
    assert site.shown() == before
    with started(site.pg) as db:
        db.execute("DELETE FROM t WHERE id < 5")
        publish(db, site.location)
        assert_whole(db, None, "t")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["backup", "clone", "standby"])
@pytest.mark.parametrize("site", SETUPS[:3], indirect=True)
def test_an_independent_copy_leaves_the_location(site, kind):
    site.publish_table()
    before = site.shown()
    with rehearsed(site, site.copy(kind, **PATIENT)) as staging:
        staging.execute("SELECT coldfront.make_independent()")
        assert staging.execute("TABLE coldfront.published_tables").fetchall() == []
        assert_refused(staging, site.location, "{t}")
    assert site.shown() == before


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["clone", "standby"])
def test_a_copy_from_before_the_publication_does_not_take_its_location(site, kind):
    with site.connect() as db:
        db.execute(f"CREATE TABLE early AS {ROWS}")
    with rehearsed(site, site.copy(kind)) as staging:
        site.publish_table()
        before = site.shown()
        assert_refused(staging, site.location, "{early}")
    assert site.shown() == before


@pytest.mark.slow
def test_a_rehearsal_of_a_failover_neither_refreshes_nor_removes_the_tables(site):
    site.publish_table()
    other = new_directory(site, "other")
    with site.connect() as db:
        publish(db, other, "t", HOURLY)
        await_marks(db)
    before = site.shown(), site.shown(other)
    with rehearsed(site, site.copy("standby", **PATIENT)) as staging:
        staging.execute("UPDATE t SET v = 'masked'")
        assert "still" in publish(staging, site.location)[-1]
        staging.execute("CALL coldfront.unpublish(%s, keep_objects => true)", [site.location])
        # It must go on hearing its original.
        assert staging.execute("SELECT coldfront._last_mark(p) FROM coldfront._predecessors() AS p").fetchone()[0]
        staging.execute("CALL coldfront.unpublish(%s)", [other])
        follow_remedies(staging)
    assert (site.shown(), site.shown(other)) == before


@pytest.mark.slow
@pytest.mark.parametrize("site", SETUPS, indirect=True)
def test_a_standby_that_lacks_the_last_refresh_succeeds_its_primary(site):
    site.publish_table()
    standby = site.copy("standby")
    with site.connect() as db:
        db.execute("TRUNCATE t; CREATE TABLE lost AS SELECT 1 AS id")
        publish(db, site.location, "lost")
        db.execute("UPDATE coldfront.publish_object SET removed_at = removed_at - interval '2 hours'")
        publish(db, site.location)
    site.pg.stop()
    with started(standby) as db:
        recovery.promote(standby)
        db.execute("UPDATE t SET v = 'later' WHERE id = 3")
        # Nobody calls the procedure after a failover, and the next attempt would come in a minute.
        has_succeeded = "UPDATE coldfront.publish_location SET pause = '0' RETURNING pointed_by = coldfront._owner_id()"
        wait_until("the successor", lambda: db.execute(has_succeeded).fetchone()[0], 120)
        publish(db, site.location)
        assert_whole(db, None, "t")
        assert list(index_of(None, site.location)["tables"]) == ["public.t"]
        assert not [path for path in site.shown() if "lost" in path.parts]
        with started(site.pg) as former:
            assert_refused(former, site.location)
            follow_remedies(former)
        assert_whole(db, None, "t")


@pytest.mark.slow
def test_the_result_of_pg_upgrade_goes_on_publishing(site):
    site.publish_table()
    site.pg.stop()
    new = Postgres(site.dir / "new", site.run_dir, {}, site.pg.settings)
    new.init()
    new.configure()
    options = ["-b", PG_HOME / "bin", "-d", site.pg.data, "-D", new.data, "-s", site.run_dir, "-U", new.user, "--no-sync"]
    done = subprocess.run([PG_HOME / "bin/pg_upgrade", *options], cwd=new.dir, capture_output=True, text=True, **new.run_as())
    assert done.returncode == 0, done.stdout + done.stderr
    with started(new) as db:
        db.execute("UPDATE t SET v = 'later' WHERE id = 3; DELETE FROM t WHERE id = 4")
        await_refresh(db, site.location)
        assert_whole(db, None, "t")


@pytest.mark.slow
@pytest.mark.parametrize("call", ["publish", "take_over"])
@pytest.mark.parametrize("kind", ["backup", "clone"])
@pytest.mark.parametrize("site", SETUPS[:3], indirect=True)
def test_the_server_that_has_last_taken_over_publishes(site, kind, call):
    def take_over(db):
        if call == "take_over":
            db.execute("SELECT coldfront.take_over()")
        publish(db, site.location, more=TAKE_OVER * (call == "publish"))

    site.publish_table()
    copy = site.copy(kind)
    with site.connect() as db:
        db.execute("DELETE FROM t WHERE id > 100")
        publish(db, site.location)
        await_marks(db)
    site.pg.stop()
    with started(copy) as restored:
        take_over(restored)
        assert_whole(restored, None, "t")
        if restored.execute("SELECT coldfront._leaves_marks()").fetchone()[0]:
            await_marks(restored)
        restored.execute("UPDATE t SET v = 'later' WHERE id = 3")
        publish(restored, site.location)
        assert_whole(restored, None, "t")
        with started(site.pg) as db:
            assert_refused(db, site.location)
            assert "does not refresh" in findings(db, "published")[0][1]
            assert_whole(restored, None, "t")
            take_over(db)
            assert_refused(restored, site.location)
            assert_whole(db, None, "t")


@pytest.mark.slow
def test_taking_over_from_a_running_publisher_gives_a_warning(site):
    site.publish_table()
    messages = []
    with started(site.copy("backup", **PATIENT)) as staging:
        staging.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        staging.execute("SELECT coldfront.take_over()")
    assert [message for message in messages if "may still be in use" in message]


@pytest.mark.slow
def test_a_clone_with_all_identifiers_of_its_running_original_publishes_nothing(site):
    site.publish_table()
    before = site.shown()
    with site.connect() as db, started(site.copy("clone", **PATIENT)) as staging:
        hide_move(staging)
        staging.execute("TRUNCATE t")
        await_marks(db)
        staging.execute("UPDATE coldfront.publish_location SET pause = '0'")
        staging.execute("SELECT coldfront._note_run(); COMMIT; SELECT coldfront._renew_mark()")
        assert_refused(staging, site.location)
    assert site.shown() == before


@pytest.mark.slow
def test_a_location_that_is_gone_does_not_stop_the_others_after_a_reboot(site):
    site.publish_table()
    other = new_directory(site, "other")
    with site.connect() as db:
        publish(db, other, "t", HOURLY)
        await_marks(db)
    site.pg.stop()
    Path(site.location).rename(new_directory(site, "former"))
    Path(site.location).touch()
    (marks,) = Path(other, "runs").iterdir()
    marks.write_bytes(b"\0damaged")
    with started(site.pg) as db:
        db.execute("UPDATE coldfront.publish_location SET mount = 'former'; DELETE FROM t WHERE id = 1")
        await_refresh(db, other)
        assert len(read_with_duckdb(None, f"{other}/public/t")) == 299


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["template", "dump"])
def test_a_copy_of_the_database_publishes_nothing_until_it_takes_over(site, kind):
    site.publish_table()
    name, before = site.pg.dbname, site.shown()
    with site.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE staging TEMPLATE {name if kind == 'template' else 'template0'}")
    with site.connect() as db, site.connect(dbname="staging", options="-csearch_path=public") as copy:
        if kind == "dump":
            site.pg.tool("psql", "-d", copy.info.dsn, "-v", "ON_ERROR_STOP=1", input=site.pg.tool("pg_dump", "-d", db.info.dsn).stdout)
        copy.execute("UPDATE t SET v = 'masked'")
        # After a failover, the call is made in each database.
        copy.execute("SELECT coldfront.take_over()")
        assert_refused(copy, site.location, "{t}")
        assert site.shown() == before and any(site.location in str(row) for row in copy.execute("SELECT * FROM coldfront.check()"))
        publish(copy, site.location, more=TAKE_OVER)
        assert_refused(db, site.location)
        follow_remedies(db)
        assert_whole(copy, None, "t")


@pytest.mark.slow
def test_an_earlier_index_of_its_own_does_not_stop_the_publisher(site):
    site.publish_table()
    earlier = site.shown()
    with site.connect() as db:
        for key in 1, 2, 3:
            db.execute("DELETE FROM t WHERE id = %s", [key])
            publish(db, site.location)
        for path, content in earlier.items():
            path.write_bytes(content)
        publish(db, site.location)
        assert_whole(db, None, "t")
        foreign = {"publisher": "1/2/00000001/3", "token": "t", "refresh": 90, "tables": {"no name": "", "a.b.c": ""}}
        Path(site.location, "publication.json").write_text(json.dumps(foreign))
        assert_refused(db, site.location)
        publish(db, site.location, more=TAKE_OVER)
        assert index_of(None, site.location)["refresh"] == 91


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("options", [[], ["--inserts"]], ids=["copy", "inserts"])
def test_a_move_by_dump_keeps_the_choices_and_drop_database_warns(site, options):
    with site.connect(dbname="postgres") as admin:
        for statement in "DATABASE former", "DATABASE moved", "DATABASE unrelated", "ROLE app":
            admin.execute(f"CREATE {statement}")
        with site.connect(dbname="former", options="-csearch_path=public") as db:
            db.execute(f"CREATE EXTENSION coldfront; CREATE TABLE t AS {ROWS}; CREATE TABLE passed AS {ROWS}; CREATE TABLE renamed AS {ROWS}")
            # pg_dump creates this view after the primary key, and so after the rows.
            db.execute("ALTER TABLE t ADD PRIMARY KEY (id); CREATE MATERIALIZED VIEW u AS SELECT id, n FROM t GROUP BY id")
            publish(db, site.location, "t,u,passed,renamed", """every => '36 hours', types => '{"t.v": "omit", "t.n": "text", "u.n": "omit"}'""")
            db.execute("ALTER TABLE renamed RENAME TO elsewhere")
            publish(db, site.location)
            db.execute("ALTER TABLE t RENAME v TO secret; ALTER TABLE t RENAME n TO m; ALTER TABLE passed OWNER TO app")
            # A role that may read each table of the extension, but not the locations, still gets the rest.
            db.execute("GRANT SELECT ON ALL TABLES IN SCHEMA public TO app; GRANT SELECT ON coldfront.dumped_location TO app")
            assert site.location not in site.pg.tool("pg_dump", "-d", db.info.dsn, "--role=app").stdout
            db.execute("REVOKE ALL ON coldfront.dumped_location FROM app")
            dump = site.pg.tool("pg_dump", "-d", db.info.dsn, "--role=pg_read_all_data", *options).stdout
        warnings = []
        admin.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        admin.execute("DROP DATABASE unrelated")
        admin.execute("DROP DATABASE former")
        assert warnings == ["coldfront: the tables that this database has published stay at their locations"]
    with site.connect(dbname="moved", options="-csearch_path=public") as db:
        site.pg.tool("psql", "-d", db.info.dsn, "-v", "ON_ERROR_STOP=1", input=dump)
        shown = "SELECT relation, state, every = '36 hours' FROM coldfront.published_tables"
        assert db.execute(shown).fetchall() == [("public.t", "inherited", True), ("public.u", "inherited", True)]
        db.execute("DELETE FROM t WHERE id > 1; ALTER TABLE t RENAME secret TO hidden; ALTER MATERIALIZED VIEW u RENAME n TO hidden")
        publish(db, site.location, more=TAKE_OVER)
        assert load(None, f"{site.location}/public/t").scan().to_arrow().to_pylist() == [{"id": 1, "m": "1"}]
        assert load(None, f"{site.location}/public/u").schema().column_names == ["id"]
        assert list(index_of(None, site.location)["tables"]) == ["public.t", "public.u"]
        assert {path.parts[-3] for path in site.shown() if path.parent != Path(site.location)} == {"t", "u"}
        # Any role may load that part of a dump, but only a superuser is believed.
        (row,) = db.execute("SELECT (coldfront._dumped_locations() || '{\"url\": \"/elsewhere\"}')::text").fetchone()
        db.execute("SET ROLE app")
        db.execute("INSERT INTO coldfront.dumped_location VALUES (%s)", [row])
        db.execute("RESET ROLE")
        assert db.execute(shown).fetchall() == [("public.t", "ok", True), ("public.u", "ok", True)]


def test_a_table_of_release_0_6_needs_a_take_over_which_a_dry_run_does_not_make(site):
    former = Path(site.location, "public/t/publisher.json")
    former.parent.mkdir(parents=True)
    former.write_text("{}")
    for directory in former.parents[0], former.parents[1], former.parents[2]:
        directory.chmod(0o777)
    with site.connect() as db:
        db.execute(f"CREATE TABLE t AS {ROWS}")
        assert_refused(db, site.location, "{t}")
        publish(db, site.location, "t", f"{TAKE_OVER}, dry_run => true")
        assert site.shown() == {former: b"{}"} and not db.execute("TABLE coldfront.published_tables").rowcount
        publish(db, site.location, "t", TAKE_OVER)
        assert_whole(db, None, "t")


@pytest.mark.slow
def test_a_rehearsal_that_has_seen_its_original_run_does_not_succeed_it(site):
    site.publish_table()
    with rehearsed(site, site.copy("standby")) as staging:
        staging.execute("UPDATE t SET v = 'masked'")
        wait_until("two marks of the original", lambda: staging.execute("SELECT FROM coldfront.predecessor WHERE last_mark > first_mark").rowcount, 120)
        site.pg.stop()
        before = site.shown()
        wait_until("its silence", lambda: staging.execute("SELECT coldfront._predecessor_seen_at(true) IS NULL").fetchone()[0], 120)
        await_marks(staging, 5)
        assert "still" in publish(staging, site.location)[-1]
        assert site.shown() == before
        publish(staging, site.location, more=TAKE_OVER)
        staging.execute("DELETE FROM t WHERE id < 5")
        publish(staging, site.location)
        assert_whole(staging, None, "t")


@pytest.mark.slow
def test_a_delayed_standby_does_not_revive_an_ended_location(site):
    site.publish_table()
    standby = site.copy("standby")
    with site.connect() as db:
        db.execute("CALL coldfront.unpublish(%s)", [site.location])
    site.pg.stop()
    with started(standby) as db:
        recovery.promote(standby)
        is_refused = "UPDATE coldfront.publish_location SET pause = '0' RETURNING is_displaced"
        wait_until("the refusal", lambda: db.execute(is_refused).fetchone()[0], 120)
    assert site.shown() == {}


@pytest.mark.slow
def test_a_location_from_a_dump_is_taken_over_only_by_name(site):
    site.publish_table()
    with site.connect() as db, Bare(site.dir / "staging") as other, other.connect() as staging:
        other.pg.tool("psql", "-d", staging.info.dsn, "-v", "ON_ERROR_STOP=1", input=site.pg.tool("pg_dump", "-d", db.info.dsn).stdout)
        staging.execute("SELECT coldfront.take_over()")
        assert "take_over" in assert_refused(staging, site.location)


def test_a_database_without_the_state_keeps_the_omissions_of_the_former_publisher(site):
    site.publish_table()
    with site.connect() as db:
        publish(db, site.location, more="""types => '{"t.v": "omit"}'""")
        db.execute("CALL coldfront.unpublish(%s, keep_objects => true)", [site.location])
        fails(db, f"CALL coldfront.publish(%s, {TAKE_OVER})", "55000", params=[site.location])
        publish(db, site.location, "t", TAKE_OVER)
    assert load(None, f"{site.location}/public/t").schema().column_names == ["id", "n"]


@pytest.mark.slow
def test_an_older_backup_keeps_a_later_omission(site):
    site.publish_table()
    backup = site.copy("backup")
    with site.connect() as db:
        publish(db, site.location, more="""types => '{"t.v": "omit"}'""")
    site.pg.stop()
    with started(backup) as db:
        db.execute("SELECT coldfront.take_over()")
        await_refresh(db, site.location)
    assert load(None, f"{site.location}/public/t").schema().column_names == ["id", "n"]
