"""A clone has all identifiers of its original, so only the marks in their shared lake tell the two apart."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH, Gates
from every_table import CALL
from probe import create, fails, within
from stack import REPO, Postgres, Stack, wait_until
from warehouse import clone, files, findings, hide_move, maintain, metadata_file, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s", "shared_buffers": "16MB"}
# With this interval, only the start and the compactor leave marks.
RARELY = {"coldfront.mark_interval": "1h"}
OFTEN = {"coldfront.mark_interval": "1s"}
STACK_SETTINGS = SETTINGS | OFTEN
FOREIGN, RIVAL = "belongs to another database", "another server with the same identifiers"
MOVED = "on another machine or in another directory"
PURGE = "SELECT coldfront.drop_iceberg_table('public', 't', true)"
_numbers = count()


@pytest.fixture
def bare(request: pytest.FixtureRequest) -> Iterator[Bare]:
    place = SCRATCH / f"clones-{os.getpid()}-{next(_numbers)}"
    settings = {**SETTINGS, "coldfront.warehouse": str(place / "pg/lake"), **getattr(request, "param", RARELY)}
    with Bare(place, **settings) as made:
        with made.connect() as db:
            create(db, "public", "t", "id bigint")
            db.execute("INSERT INTO t VALUES (1)")
        yield made


def holds(db: psycopg.Connection, condition: str) -> None:
    wait_until(condition, lambda: db.execute(f"SELECT {condition}").fetchone()[0])


def has_marked(db: psycopg.Connection) -> None:
    holds(db, "(coldfront._this_run()).compared_at IS NOT NULL")


def pass_interval(db: psycopg.Connection) -> None:
    has_marked(db)
    db.execute("UPDATE coldfront.server_run SET compared_at = compared_at - interval '1 day'")


def restart(server: Postgres, **settings: str) -> None:
    server.stop()
    server.settings.update(settings)
    server.start()


def total(server: Postgres) -> int:
    """Reads the table after a restart, which empties the engine's cache."""
    restart(server)
    with server.connect() as db:
        return db.execute("SELECT sum(id) FROM t").fetchone()[0]


def assert_removes_orphans(server: Postgres, db: psycopg.Connection) -> None:
    (name,) = db.execute("SELECT (parse_ident(iceberg_table))[3] FROM coldfront.tiered_views").fetchone()
    orphan = metadata_file(db, name).with_name("orphan.avro")
    shutil.copy(metadata_file(db, name), orphan)
    maintain(server, db, "public.t")
    assert not orphan.exists() and findings(db, "copies") == findings(db, "tables") == []


@pytest.mark.slow
@pytest.mark.parametrize("bare", [{}], indirect=True)
@pytest.mark.parametrize("answer", ["make_independent", "take_over"])
def test_a_clone_of_a_stopped_server_removes_nothing_until_it_is_told(bare: Bare, answer: str) -> None:
    """It looks like a server whose volume has moved."""
    bare.pg.stop()
    server, before = clone(bare.pg, "clone"), files(bare.pg.dir / "lake/public")
    with started(server) as copy:
        copy.execute("DELETE FROM t")
        assert MOVED in maintain(server, copy, "public.t").stderr and MOVED in str(fails(copy, PURGE, "55000"))
        ((_, problem, _),) = findings(copy, "copies")
        copy.execute(next(call for call in CALL.findall(problem) if answer in call))
        assert findings(copy, "copies") == []
        copy.execute(PURGE)
    assert (files(bare.pg.dir / "lake/public") >= before) == (answer == "make_independent")


@pytest.mark.parametrize("bare", [{}], indirect=True)
def test_a_server_on_another_machine_is_in_doubt_unless_it_has_no_tables(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute(PURGE)
        db.execute("UPDATE coldfront.server_identity SET machine = 'other'")
    restart(bare.pg)
    with bare.connect() as db:
        holds(db, "coldfront._doubt_of_origin() IS NULL")
        create(db, "public", "t", "id bigint")
        db.execute("UPDATE coldfront.server_identity SET machine = 'other'")
        assert MOVED in str(fails(db, PURGE, "55000"))


@pytest.mark.slow
@pytest.mark.parametrize("bare", [OFTEN], indirect=True)
def test_a_snapshot_of_a_running_server_becomes_a_copy(bare: Bare) -> None:
    with bare.connect() as db:
        has_marked(db)
        server = clone(bare.pg, "clone")
        db.execute("INSERT INTO t VALUES (2)")
        # The second beat shows that the first one has been written.
        holds(db, f"(coldfront._this_run()).beat > {db.execute('SELECT (coldfront._this_run()).beat').fetchone()[0] + 1}")
        with started(server) as copy:
            assert FOREIGN in maintain(server, copy, "public.t", check=False).stderr
            refusal = fails(copy, PURGE, "55000").diag
            assert CALL.findall(findings(copy, "tables")[0][2])[0] == "SELECT coldfront.make_independent()"
            copy.execute(next(call for call in CALL.findall(refusal.message_hint) if "make_independent" in call))
            # The clone has left no mark, so the original goes on.
            assert_removes_orphans(bare.pg, db)
            assert copy.execute("TABLE t").fetchall() == [(1,)]
    assert total(bare.pg) == 3


@pytest.mark.slow
def test_a_clone_waits_for_the_next_mark_of_its_original(bare: Bare) -> None:
    restart(bare.pg)
    with bare.connect() as db:
        has_marked(db)
        server = clone(bare.pg, "clone")
        with started(server) as copy:
            hide_move(copy)
            assert "postponed until the server has run" in maintain(server, copy, "public.t").stderr
            db.execute("INSERT INTO t VALUES (2)")
            before = files(bare.pg.dir / "lake/public")
            assert "cannot account for" in maintain(server, copy, "public.t", check=False).stderr
            assert files(bare.pg.dir / "lake/public") >= before
            assert RIVAL in maintain(bare.pg, db, "public.t", check=False).stderr
            pass_interval(copy)
            assert FOREIGN in maintain(server, copy, "public.t", check=False).stderr
    # The original stays the owner when it starts after its clone.
    assert total(bare.pg) == 3
    with bare.connect() as db:
        assert RIVAL in str(fails(db, PURGE, "55000"))
        ((_, problem, remedy),) = findings(db, "copies")
        assert RIVAL in problem
        db.execute(*CALL.findall(remedy))
        pass_interval(db)
        assert_removes_orphans(bare.pg, db)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["original", "clone"])
def test_both_sides_of_a_stopped_server_remove_nothing(bare: Bare, first: str) -> None:
    """The server that starts later takes itself for the copy, which may be wrong."""
    bare.pg.stop()
    server = clone(bare.pg, "clone")
    earlier, later = (bare.pg, server) if first == "original" else (server, bare.pg)
    with started(earlier) as one:
        pass_interval(one)
        with started(later) as other:
            db, copy = (one, other) if first == "original" else (other, one)
            hide_move(copy)
            db.execute("INSERT INTO t VALUES (2)")
            copy.execute("DELETE FROM t")
            before = files(bare.pg.dir / "lake/public")
            assert FOREIGN in maintain(later, other, "public.t", check=False).stderr
            assert RIVAL in maintain(earlier, one, "public.t", check=False).stderr
            independence, dismissal = CALL.findall(fails(one, PURGE, "55000").diag.message_hint)
            assert files(bare.pg.dir / "lake/public") >= before
            assert CALL.findall(findings(one, "copies")[0][1]) == [independence, dismissal]
            assert copy.execute(independence).fetchone() == (1,)
            db.execute(dismissal if first == "original" else CALL.search(findings(db, "tables")[0][1])[0])
            for side, connection in (bare.pg, db), (server, copy):
                connection.execute("INSERT INTO t VALUES (10)")
                maintain(side, connection, "public.t")
                pass_interval(connection)
                assert_removes_orphans(side, connection)
            assert (total(bare.pg), total(server)) == (13, 10)


@pytest.mark.slow
@pytest.mark.parametrize("bare", [RARELY | {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1h"}], indirect=True)
def test_orphans_are_not_due_in_the_first_interval(bare: Bare) -> None:
    restart(bare.pg)
    with bare.connect() as db:
        db.execute("UPDATE coldfront.tiered_views SET created_at = now() - interval '2 days'")
        due = "SELECT 'expire' = ANY (tasks), 'orphans' = ANY (tasks) FROM coldfront._due_maintenance()"
        assert db.execute(due).fetchall() == [(True, False)]
        pass_interval(db)
        assert db.execute(due).fetchall() == [(True, True)]


@pytest.mark.slow
def test_a_dismissed_clone_becomes_a_copy(bare: Bare) -> None:
    restart(bare.pg)
    with bare.connect() as db:
        has_marked(db)
        server = clone(bare.pg, "clone")
        with started(server) as copy:
            has_marked(copy)
            db.execute("SELECT coldfront.dismiss_copies()")
            assert "coldfront.check()" in fails(copy, "SELECT coldfront.dismiss_copies()", "55000").diag.message_hint
            assert FOREIGN in findings(copy, "tables")[0][1]
        pass_interval(db)
        assert_removes_orphans(bare.pg, db)


@pytest.mark.slow
@pytest.mark.parametrize("bare", [{}], indirect=True)
def test_raw_sql_purges_a_table_that_has_no_relation(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("SELECT coldfront.raw_query('CREATE TABLE ice.public.scratch (id int)')")
        file = metadata_file(db, "scratch")
        db.execute("SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.scratch')")
        wait_until("the purge", lambda: not file.exists())


@pytest.mark.slow
@pytest.mark.parametrize("bare", [{}], indirect=True)
def test_newer_metadata_shows_an_original_that_leaves_no_marks(bare: Bare) -> None:
    server = clone(bare.pg, "clone", **RARELY)
    with bare.connect() as db, started(server) as copy:
        hide_move(copy)
        pass_interval(copy)
        db.execute("INSERT INTO t VALUES (2)")
        newest = metadata_file(db, "t")
        assert newest.name in maintain(server, copy, "public.t", check=False).stderr
        assert newest.name in str(fails(copy, "SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.t')", "55000"))
        ((_, problem, remedy),) = findings(copy, "copies")
        assert newest.name in problem and newest.exists()
        copy.execute(*CALL.findall(remedy))
        assert_removes_orphans(server, copy)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["restart", "crash", "failover", "new extension"])
@pytest.mark.parametrize("bare", [OFTEN], indirect=True)
def test_the_only_running_server_still_removes_orphans(bare: Bare, event: str) -> None:
    server = bare.pg.base_backup("standby", "--no-sync", "-R") if event == "failover" else bare.pg
    with bare.connect() as db:
        has_marked(db)
        # A mere copy of a metadata file is no commit. test_unaccounted_commits.py has those that a crash interrupts.
        stray = shutil.copy(metadata_file(db, "t"), metadata_file(db, "t").with_name("00099-lost.metadata.json"))
        os.chown(stray, bare.pg.data.stat().st_uid, -1)
        if event == "new extension":
            db.execute(PURGE)
            db.execute("DROP EXTENSION coldfront; CREATE EXTENSION coldfront")
            create(db, "public", "t", "id bigint")
    bare.pg.stop() if event == "restart" else bare.pg.kill()
    with started(server) as db:
        db.execute("SELECT pg_promote() WHERE pg_is_in_recovery()")
        holds(db, "NOT coldfront._is_new_run()")
        if event == "failover":
            db.execute("SELECT coldfront.take_over()")
        assert_removes_orphans(server, db)


@pytest.mark.slow
@pytest.mark.parametrize("bare", [OFTEN], indirect=True)
def test_a_damaged_mark_does_not_make_a_server_a_clone(bare: Bare) -> None:
    with bare.connect() as db:
        has_marked(db)
        warehouse = Path(db.execute("SHOW coldfront.warehouse").fetchone()[0].removeprefix("file://"))
    bare.pg.stop()
    (marks,) = (path for path in warehouse.glob("coldfront/owners/metadata/*") if b'"beat"' in path.read_bytes())
    # A higher beat than the recorded one would mean that the data directory was copied while that run went on.
    marks.write_bytes(re.sub(rb'(?<="beat": )\d', lambda digit: b"9" + digit[0], marks.read_bytes()))
    bare.pg.start()
    with bare.connect() as db:
        has_marked(db)
        assert not (bare.pg.data / "coldfront.clone").exists()


@pytest.mark.slow
@pytest.mark.parametrize("bare", [OFTEN | {"coldfront.warehouse": ""}], indirect=True)
def test_the_default_warehouse_has_no_marks(bare: Bare) -> None:
    with bare.connect() as db:
        assert_removes_orphans(bare.pg, db)
        assert db.execute("TABLE coldfront.server_run").fetchall() == [] and not (bare.warehouse / "coldfront").exists()


@pytest.mark.slow
def test_take_over_warns_of_a_running_owner_and_can_be_undone(bare: Bare) -> None:
    restart(bare.pg)
    server = bare.pg.base_backup("backup", "--no-sync")
    with bare.connect() as db, started(server) as copy:
        has_marked(db)
        hints = []
        copy.add_notice_handler(lambda notice: hints.extend([notice.message_hint] * (notice.severity == "WARNING")))
        copy.execute("SELECT coldfront.take_over('public', 't'); SELECT coldfront.take_over('public', 't')")
        ((take_back, independence),) = map(CALL.findall, hints)
        db.execute(take_back)
        assert copy.execute(independence).fetchone() == (1,)
        pass_interval(db)
        assert_removes_orphans(bare.pg, db)
        assert copy.execute("TABLE t").fetchall() == [(1,)]


@pytest.mark.slow
def test_a_clone_notices_its_original_in_an_object_store(private_stack: Stack) -> None:
    pg, weed = private_stack.pg, private_stack.weed
    weed.shell("s3.bucket.create -name clones")
    restart(pg, **RARELY, **{"coldfront.lakekeeper_endpoint": "", "coldfront.warehouse": "s3://clones"})
    with pg.connect() as db:
        create(db, "public", "t", "id bigint")
        db.execute("INSERT INTO t VALUES (1)")
        maintain(pg, db, "public.t")
        server = clone(pg, "clone")
        with started(server) as copy:
            pass_interval(copy)
            db.execute("INSERT INTO t VALUES (2)")
            assert metadata_file(db, "t").name in maintain(server, copy, "public.t", check=False).stderr
            assert RIVAL in maintain(pg, db, "public.t", check=False).stderr
            assert FOREIGN in maintain(server, copy, "public.t", check=False).stderr
            assert copy.execute("SELECT coldfront.make_independent()").fetchone() == (1,)
    assert total(pg) == 3


@pytest.mark.slow
def test_a_clone_on_another_machine_changes_no_table_of_a_rest_catalog(private_stack: Stack) -> None:
    restart(private_stack.pg, **RARELY)
    with private_stack.connect() as db:
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id; COMMIT; SELECT coldfront.drain('t')")
    private_stack.pg.stop()
    with started(clone(private_stack.pg, "clone")) as copy:
        pass_interval(copy)
        copy.execute("DELETE FROM t; INSERT INTO t SELECT generate_series(1, 15000)")
        for statement in "ALTER TABLE t ADD n int", "SELECT coldfront.drain('t')":
            assert MOVED in str(fails(copy, statement, "55000"))
        assert "changes stay in PostgreSQL" in str(findings(copy, "copies"))
        assert copy.execute("SELECT coldfront._due_drains()").fetchall() == []
        private_stack.pg.start()
        assert total(private_stack.pg) == 1
        # The same server may have moved instead.
        private_stack.pg.stop()
        copy.execute("SELECT coldfront.take_over()")
        copy.execute("SELECT coldfront.drain('t')")
        copy.execute("ALTER TABLE t ADD n int")
        assert copy.execute("SELECT count(*) FROM t").fetchone() == (15000,) and findings(copy, "copies") == []


def test_the_containers_of_the_manual_have_fixed_host_names() -> None:
    """Docker would choose another one for each new container, whose server would count as moved."""
    texts = [path.read_text() for path in (*REPO.glob("docs/**/*.md"), *REPO.glob("docker/*.yml"), REPO / "README.md")]
    commands = [command for text in texts for command in re.findall(r"docker run -(?:.*\\\n)*.*", text)]
    services = [service for text in texts for service in re.split(r"\n\n", text) if re.search(r"image: coldfront\n|<<: \*other", service)]
    assert commands and [command for command in commands if "--hostname" not in command] == []
    assert services and [service for service in services if "hostname:" not in service] == []


@pytest.mark.slow
def test_a_table_is_dropped_although_the_marks_cannot_be_read(own_stack: Stack) -> None:
    weed = own_stack.weed
    with own_stack.connect() as db:
        db.execute("CREATE TABLE oldest (id int) USING iceberg; CREATE TABLE t (id int) USING iceberg")
        has_marked(db)
        db.execute("SELECT coldfront.set_storage_secret(%s, 'wrong', %s, region => %s)", [weed.access_key, weed.s3_endpoint, weed.region])
        try:
            db.execute(PURGE)
        finally:
            own_stack.give_secrets(db)


@pytest.mark.slow
def test_a_store_that_hangs_delays_neither_the_start_nor_the_end(own_stack: Stack, gates: Gates) -> None:
    with own_stack.connect() as db:
        db.execute("CREATE TABLE t (id int) USING iceberg")
        has_marked(db)
    own_stack.pg.stop()
    gates.store.hang()
    with within(15, "the start and a write"), started(own_stack.pg) as db:
        wait_until("the worker to wait for the store", lambda: gates.store.waiting)
        db.execute("INSERT INTO t VALUES (1)")
        own_stack.pg.stop()


@pytest.mark.slow
def test_a_clone_erases_nothing(bare: Bare) -> None:
    erase = "CALL coldfront.erase_deleted_rows('t')"
    restart(bare.pg)
    with bare.connect() as db:
        has_marked(db)
        server = clone(bare.pg, "clone")
        with started(server) as copy:
            hide_move(copy)
            assert "has not run long enough" in str(fails(copy, erase, "55000"))
            db.execute("INSERT INTO t VALUES (2)")
            before = files(bare.pg.dir / "lake/public")
            assert "cannot account for" in str(fails(copy, erase, "55000"))
            # The original leaves a mark within the interval, and notices the clone too.
            assert RIVAL in str(fails(db, erase, "55000"))
            pass_interval(copy)
            assert FOREIGN in str(fails(copy, erase, "55000"))
        assert files(bare.pg.dir / "lake/public") >= before
    assert total(bare.pg) == 3
