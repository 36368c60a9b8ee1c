"""A promoted standby or the result of pg_upgrade removes nothing until it has taken over, and can become independent."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from every_table import CALL, LEFT, create_tables
from probe import fails
from stack import PG_HOME, Postgres, Stack, wait_until
from stored import change, differences
from warehouse import files, findings, maintain, new_database, started

pytestmark = pytest.mark.coldfront

# With this interval, the tests decide when marks are written and when time has passed.
SETTINGS = {"autovacuum": "off", "fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s", "coldfront.mark_interval": "1h"}
RUNNING, DOUBT, INDEPENDENCE = "was still running", "which may still be needed", "SELECT coldfront.make_independent()"
PURGE = "SELECT coldfront.drop_iceberg_table('public', 't', true)"
_numbers = count()


@pytest.fixture
def original(request: pytest.FixtureRequest) -> Iterator[Postgres]:
    place = SCRATCH / f"successors-{os.getpid()}-{next(_numbers)}"
    with Bare(place, **SETTINGS | {"coldfront.warehouse": str(place / "pg/lake")} | getattr(request, "param", {})) as made:
        with made.connect() as db:
            fill(db)
        yield made.pg


def fill(db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE t (id int, v text) USING iceberg; CREATE TABLE t_was (id int, v text)")
    change(db, "t", "INSERT INTO {} SELECT i, 'secret' FROM generate_series(1, 100) AS i")
    db.execute("SELECT coldfront.drain('t')")


def holds(db: psycopg.Connection, condition: str) -> None:
    wait_until(condition, lambda: db.execute(f"SELECT {condition}").fetchone()[0])


def mark(db: psycopg.Connection) -> None:
    """Does what the background worker does twice in each interval."""
    db.execute("SELECT coldfront._note_run()")
    db.execute("SELECT coldfront._renew_mark()")


def pass_a_day(db: psycopg.Connection) -> None:
    db.execute("UPDATE coldfront.server_run SET compared_at = compared_at - interval '1 day'")
    db.execute("UPDATE coldfront.predecessor SET seen_at = seen_at - interval '1 day'")


@contextmanager
def successor(original: Postgres, kind: str = "promotion", **settings: str) -> Iterator[tuple[Postgres, psycopg.Connection]]:
    """Starts a successor that cannot see its running original, as on another machine."""
    if kind == "promotion":
        server = original.base_backup("staging", "--no-sync", "-R", **settings)
    original.stop()
    if kind == "pg_upgrade":
        server = Postgres(original.dir.parent / kind, original.run_dir, {}, original.settings)
        server.init()
        server.configure()
        options = ["-b", PG_HOME / "bin", "-d", original.data, "-D", server.data, "-s", original.run_dir, "-U", server.user, "--no-sync"]
        subprocess.run([PG_HOME / "bin/pg_upgrade", *options], cwd=server.dir, check=True, **server.run_as())
    with started(server) as copy:
        copy.execute("SELECT pg_promote() WHERE pg_is_in_recovery()")
        holds(copy, "server = coldfront._server_id() FROM coldfront.server_identity")
        holds(copy, "NOT coldfront._uses_marks() OR (coldfront._this_run()).compared_at IS NOT NULL")
        original.start()
        with original.connect() as db:
            holds(db, "NOT coldfront._uses_marks() OR (coldfront._this_run()).compared_at IS NOT NULL")
        yield server, copy


def mask(db: psycopg.Connection) -> None:
    change(db, "t", "UPDATE {} SET v = 'masked'")
    db.execute("SELECT coldfront.drain('t')")


def assert_intact(server: Postgres, tables: tuple[str, ...] = ("t",)) -> None:
    """Reads the tables after a restart, which empties the engine's cache."""
    server.stop()
    server.start()
    with server.connect() as db:
        assert {table: found for table in tables if (found := differences(db, table))} == {}
        assert [problem for severity, problem, _ in findings(db, "tables") if severity == "error"] == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["promotion", "pg_upgrade"])
def test_a_rehearsal_removes_nothing_and_becomes_independent(original: Postgres, kind: str) -> None:
    before = files(original.dir / "lake/public")
    with successor(original, kind) as (server, copy), original.connect() as db:
        mask(copy)
        pass_a_day(copy)
        assert DOUBT in maintain(server, copy, "public.t").stderr and DOUBT in str(fails(copy, PURGE, "55000"))
        mark(db)
        mark(copy)
        assert findings(db, "tables") == []
        ((problem, remedy),) = [(problem, remedy) for _, problem, remedy in findings(copy, "copies") if RUNNING in problem]
        remedy = remedy.splitlines()[0].removeprefix("-- In a copy: ")
        assert copy.execute(remedy).fetchone() == (1,) and copy.execute(remedy).fetchone() == (0,)
        maintain(server, copy, "public.t")
        assert differences(copy, "t") == [] and findings(copy, "copies") == findings(copy, "tables") == []
        copy.execute(PURGE)
    assert files(original.dir / "lake/public") >= before
    assert_intact(original)


@pytest.mark.parametrize("original", [{"coldfront.mark_interval": "1s"}], indirect=True)
def test_a_failover_removes_files_only_after_a_take_over(original: Postgres) -> None:
    """The former primary may only be stopped, however long it is silent."""
    with successor(original) as (server, db):
        holds(db, "seen_at IS NOT NULL FROM coldfront.predecessor")
        original.kill()
        mask(db)
        holds(db, "has_marked AND NOT coldfront._doubts_succession() FROM coldfront.server_identity")
        before = files(original.dir / "lake/public")
        assert DOUBT in maintain(server, db, "public.t").stderr and files(original.dir / "lake/public") >= before
        ((_, problem, _),) = findings(db, "copies")
        assert DOUBT in problem
        db.execute("SELECT coldfront.take_over('public', 't')")
        independence, take_over = CALL.findall(fails(db, PURGE, "55000").diag.message_hint)
        assert independence == INDEPENDENCE
        db.execute(take_over)
        maintain(server, db, "public.t")
        assert before - files(original.dir / "lake/public") and differences(db, "t") == [] and findings(db, "copies") == []
        with started(original) as former:
            assert "belongs to another database" in str(fails(former, PURGE, "55000"))


@pytest.mark.slow
def test_a_successor_changes_a_rest_catalog_only_once_its_predecessor_is_silent(private_stack: Stack) -> None:
    original, drain = private_stack.pg, "SELECT coldfront.drain('t')"
    original.stop()
    original.settings.update(SETTINGS)
    original.start()
    with original.connect() as db:
        fill(db)
    with successor(original) as (_, copy), original.connect() as db:
        change(copy, "t", "INSERT INTO {} SELECT i, 'large' FROM generate_series(101, 15000) AS i", "UPDATE {} SET v = 'masked'")
        assert "may still be running" in str(fails(copy, drain, "55000"))
        assert [problem for severity, problem, _ in findings(copy, "tables") if severity == "error"] == []
        pass_a_day(copy)
        mark(db)
        mark(copy)
        for statement in drain, "DROP TABLE t", "ALTER TABLE t ADD c int", "SELECT coldfront.raw_query('DELETE FROM ice.public.t')":
            assert RUNNING in str(fails(copy, statement, "55000")), statement
        mask(db)
        assert differences(db, "t") == differences(copy, "t") == []
        # No failover leaves the former primary running for a day, so its later silence proves nothing.
        copy.execute("UPDATE coldfront.predecessor SET first_mark = first_mark - interval '1 day'")
        pass_a_day(copy)
        assert RUNNING in str(fails(copy, drain, "55000"))
        copy.execute("CREATE TABLE u USING iceberg AS TABLE t")
        assert ("public.t",) not in copy.execute("SELECT coldfront._due_drains()").fetchall()
        copy.execute("UPDATE coldfront.predecessor SET first_mark = last_mark")
        assert ("public.t",) in copy.execute("SELECT coldfront._due_drains()").fetchall()


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "has_seen_original"), [("promotion", False), ("promotion", True), ("pg_upgrade", False)])
def test_no_database_of_a_rehearsal_changes_a_rest_catalog_once_one_is_independent(private_stack: Stack, kind: str, has_seen_original: bool) -> None:
    original, drain = private_stack.pg, "SELECT coldfront.drain('t')"
    original.stop()
    # Without marks, the original counts as silent at once.
    original.settings.update(SETTINGS | {"coldfront.mark_interval": "0"})
    original.start()
    with original.connect() as db, new_database(original, "other") as other:
        fill(db)
        private_stack.give_secrets(other)
        other.execute("CREATE TABLE u USING iceberg AS SELECT 1 AS id")
        # A closed database infers what it is only when the test opens it.
        db.execute(f"ALTER DATABASE other ALLOW_CONNECTIONS {not has_seen_original}")
    with successor(original, kind) as (server, copy):
        # The session remembers that it may change this owner's tables.
        copy.execute("BEGIN; ALTER TABLE t ADD c int; ROLLBACK")
        if not has_seen_original:
            original.stop()
        with server.connect(dbname="postgres") as admin:
            admin.execute("CREATE DATABASE twin TEMPLATE other")
            admin.execute("ALTER DATABASE other ALLOW_CONNECTIONS true")
        with server.connect(dbname="twin") as twin:
            assert twin.execute(INDEPENDENCE).fetchone() == (1,)
        assert copy.execute("SELECT coldfront._defers_to_predecessor()").fetchone() == (False,)
        with server.connect(dbname="other") as other:
            assert other.execute(INDEPENDENCE).fetchone() == (1,)
        change(copy, "t", "INSERT INTO {} SELECT i, 'large' FROM generate_series(101, 15000) AS i", "UPDATE {} SET v = 'masked'")
        for statement in drain, "ALTER TABLE t ADD c int", PURGE:
            assert INDEPENDENCE in fails(copy, statement, "55000").diag.message_hint
        assert "changes stay in PostgreSQL" in str(findings(copy, "copies"))
        assert copy.execute("SELECT coldfront._due_drains()").fetchall() == []
        assert copy.execute(INDEPENDENCE).fetchone() == (1,)
        mask(copy)
        assert differences(copy, "t") == findings(copy, "copies") == []
    assert_intact(original)


@pytest.mark.slow
def test_the_tables_that_a_rehearsal_has_dropped_or_adopted_again_stay_the_original_s(original: Postgres) -> None:
    with original.connect() as db:
        db.execute("CREATE TABLE v_was AS SELECT 1 AS id")
        db.execute("""SELECT coldfront.create_iceberg_table('public', 'v', '[{"name": "id", "type": "int"}]')""")
        db.execute("INSERT INTO v VALUES (1)")
    with successor(original) as (_, copy):
        copy.execute("DROP TABLE t")
        copy.execute("SELECT coldfront.release_iceberg_table('public', 'v')")
        copy.execute("SELECT coldfront.adopt_iceberg_table('public', 'v', p_writable => true)")
        assert copy.execute(INDEPENDENCE).fetchone() == (1,)
        fails(copy, "SELECT coldfront.purge_dropped_table('public', 't')", "55000")
        copy.execute("SELECT coldfront.drop_iceberg_table('public', 'v', true)")
    assert_intact(original, ("t", "v"))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("original", [{"coldfront.mark_interval": "0"}], indirect=True)
@pytest.mark.parametrize("arguments", ["", "'public', 't'"])
def test_a_copy_that_believes_to_be_the_successor_gives_the_tables_back(original: Postgres, arguments: str) -> None:
    with successor(original) as (_, copy):
        holds(copy, "has_marked FROM coldfront.server_identity")
        assert copy.execute(f"SELECT coldfront.make_independent({arguments})").fetchone() == (1,)
        assert copy.execute(INDEPENDENCE).fetchone() == (0,)
        copy.execute(PURGE)
    assert_intact(original)


@pytest.mark.slow
def test_every_kind_of_table_is_copied_into_another_directory(original: Postgres) -> None:
    with original.connect() as db:
        create_tables(original, db)
    with successor(original, **{"coldfront.warehouse": str(original.dir / "other")}) as (server, copy):
        original.stop()
        before = files(original.dir / "lake")
        copy.execute("SET ROLE keeper")
        assert "pg_read_server_files" in fails(copy, INDEPENDENCE, "42501").diag.message_hint
        copy.execute("RESET ROLE")
        assert copy.execute(INDEPENDENCE).fetchone() == copy.execute("SELECT count(*) FROM coldfront.tiered_views").fetchone()
        assert files(original.dir / "lake") == before
        (original.dir / "lake").rename(original.dir / "gone")
        assert_intact(server, ("t", *LEFT))


@pytest.mark.slow
def test_a_copy_with_a_read_only_key_moves_to_its_default_warehouse(private_stack: Stack) -> None:
    pg, weed = private_stack.pg, private_stack.weed
    weed.shell("s3.bucket.create -name production")
    pg.stop()
    pg.settings.update(SETTINGS | {"coldfront.lakekeeper_endpoint": "", "coldfront.warehouse": "s3://production"})
    pg.start()
    with pg.connect() as db:
        fill(db)
    server = pg.base_backup("restored", "--no-sync")
    with started(server) as copy:
        copy.execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", [f"{weed.access_key}RO", weed.secret_key, weed.s3_endpoint, weed.region])
        assert "set coldfront.warehouse" in fails(copy, INDEPENDENCE, "42501").diag.message_hint
        server.settings["coldfront.warehouse"] = ""
    with started(server) as copy:
        assert copy.execute(INDEPENDENCE).fetchone() == (1,)
        mask(copy)
        maintain(server, copy, "public.t")
        assert_intact(server)
    assert_intact(pg)
