"""Whatever happens in a rehearsal or a clone, its original keeps its rows, its writes and its names, and is told the right calls."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from every_table import CALL
from probe import fails
from stack import Postgres, Stack
from stored import change, differences
from test_successors import INDEPENDENCE, RUNNING, SETTINGS, assert_intact, holds, mark, pass_a_day, successor
from warehouse import clone, findings, started

pytestmark = pytest.mark.coldfront

TAKE_OVER = "SELECT coldfront.take_over()"
PURGE = "SELECT coldfront.drop_iceberg_table('public', '{}', true)"
UNDROP = "SELECT coldfront.undrop_table('public', '{}')"
RELEASE = "SELECT coldfront.release_iceberg_table('public', '{}')"
ADOPT = "SELECT coldfront.adopt_iceberg_table('public', '{}', p_writable => true)"
LAKE_NAME = "SELECT (parse_ident(iceberg_table))[3] FROM coldfront.{} WHERE table_name = %s"
_numbers = count()


@pytest.fixture
def directory() -> Iterator[Postgres]:
    place = SCRATCH / f"rehearsals-{os.getpid()}-{next(_numbers)}"
    with Bare(place, **SETTINGS | {"coldfront.warehouse": str(place / "pg/lake")}) as made:
        yield made.pg


@pytest.fixture
def rest(private_stack: Stack) -> Postgres:
    private_stack.pg.stop()
    private_stack.pg.settings.update(SETTINGS)
    private_stack.pg.start()
    return private_stack.pg


def fill(server: Postgres, *tables: str, path: str = "wal") -> None:
    with server.connect() as db:
        for table in tables:
            db.execute(f"CREATE TABLE {table} (id int, v text) USING iceberg; CREATE TABLE {table}_was (id int, v text)")
            db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [table, path])
            change(db, table, "INSERT INTO {} SELECT i, 'real' FROM generate_series(1, 100) AS i")
            if path == "wal":
                db.execute("SELECT coldfront.drain(%s)", [table])


@contextmanager
def rehearsal(original: Postgres, kind: str, beside: str) -> Iterator[psycopg.Connection]:
    """Starts a successor, and lets it find that its original is "running" or "stopped"."""
    with successor(original, kind) as (_, copy):
        if beside == "running":
            with original.connect() as db:
                mark(db)
            mark(copy)
        else:
            original.stop()
            mark(copy)
            pass_a_day(copy)
            mark(copy)
            holds(copy, "coldfront._has_confirmed_succession()")
        yield copy


def paste_remedies(db: psycopg.Connection) -> list[str]:
    """Runs the remedies about tables and copies as they are printed, and returns the calls in them."""
    remedies = [remedy for part in ("tables", "copies") for _, _, remedy in findings(db, part) if CALL.search(remedy)]
    for remedy in remedies:
        db.execute(remedy)
    return CALL.findall("\n".join(remedies))


def lake_name(db: psycopg.Connection, table: str, view: str = "tiered_views") -> str:
    return db.execute(LAKE_NAME.format(view), [table]).fetchone()[0]


# Nothing shorter covers the remedies of a rehearsal, so this test is not marked as slow.
@pytest.mark.slow
def test_a_rehearsal_undoes_no_commit_of_its_running_original(rest: Postgres) -> None:
    fill(rest, "t", "gone")
    with rest.connect() as db:
        db.execute("DROP TABLE gone")
    with rehearsal(rest, "promotion", "running") as copy, rest.connect() as db:
        change(db, "t", "INSERT INTO {} VALUES (101, 'later')")
        db.execute("SELECT coldfront.drain('t')")
        (undo,) = (call for call in paste_remedies(copy) if "'database'" in call)
        for statement in undo, UNDROP.format("gone"):
            assert RUNNING in str(fails(copy, statement, "55000"))
        db.execute(UNDROP.format("gone"))
        change(db, "t", "DELETE FROM {} WHERE id = 1")
        db.execute("SELECT coldfront.drain('t')")
        assert differences(db, "t") == differences(db, "gone") == findings(db, "tables") == []

        # The same history is a failover if the former primary is stopped at last.
        rest.stop()
        copy.execute("ALTER SYSTEM SET coldfront.mark_interval = '1s'")
        copy.execute("SELECT pg_reload_conf()")
        holds(copy, "coldfront._predecessor_seen_at(true) IS NULL")
        copy.execute(undo)
        copy.execute(TAKE_OVER)
        assert differences(copy, "t") == findings(copy, "tables") == []
        with started(rest) as former:
            paste_remedies(former)
            assert lake_name(former, "t") == "t"
        change(copy, "t", "DELETE FROM {} WHERE id = 2")
        copy.execute("SELECT coldfront.drain('t')")
        assert differences(copy, "t") == findings(copy, "tables") == []


@pytest.mark.slow(keep=["directory-running"])
@pytest.mark.parametrize(("lake", "beside"), [("directory", "running"), ("directory", "stopped"), ("rest", "stopped")])
def test_no_detour_makes_an_inherited_table_a_rehearsal_s_own(request: pytest.FixtureRequest, lake: str, beside: str) -> None:
    original, tables = request.getfixturevalue(lake), ("undropped", "adopted", "released", "taken", "dropped")
    fill(original, *tables)
    with rehearsal(original, "promotion", beside) as copy:
        copy.execute("DROP TABLE undropped, adopted, dropped")
        adopted, dropped = (lake_name(copy, table, "dropped_tables") for table in ("adopted", "dropped"))
        copy.execute(UNDROP.format("undropped"))
        copy.execute(ADOPT.format(adopted))
        if lake == "rest":
            assert TAKE_OVER in fails(copy, RELEASE.format("released"), "55000").diag.message_hint
        else:
            copy.execute(RELEASE.format("released"))
            copy.execute(ADOPT.format("released"))
        if beside == "running":
            with original.connect() as db:
                assert findings(db, "tables") == []
        copy.execute("SELECT coldfront.take_over('public', 'taken')")
        copy.execute("CREATE TABLE own (id int) USING iceberg")
        copy.execute("DROP TABLE own")
        copy.execute(UNDROP.format("own"))
        assert copy.execute(INDEPENDENCE).fetchone() == (4,)
        for table in "undropped", adopted, "released", "taken", "own":
            copy.execute(PURGE.format(table))
        if lake == "rest":
            fails(copy, f"SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.{dropped}')", "55000")
        else:
            copy.execute(ADOPT.format(dropped))
            fails(copy, PURGE.format(dropped), "55000")
    if lake == "rest":
        with started(original) as db:
            db.execute("SELECT coldfront.take_over(schema_name, table_name, 'database') FROM coldfront.tiered_views")
    assert_intact(original, tables)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["promotion", "clone"])
def test_the_release_of_all_tables_does_not_end_the_doubt(directory: Postgres, kind: str) -> None:
    fill(directory, "t")
    if kind == "clone":
        directory.stop()
    with started(clone(directory, kind)) if kind == "clone" else rehearsal(directory, kind, "stopped") as copy:
        copy.execute(RELEASE.format("t"))
        # The background worker does this.
        copy.execute("SELECT coldfront._confirm_empty_database()")
        assert copy.execute("SELECT coldfront._doubt_of_origin()").fetchone() != (None,)
        copy.execute(INDEPENDENCE)
        copy.execute(ADOPT.format("t"))
        fails(copy, PURGE.format("t"), "55000")
    assert_intact(directory)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pg_upgrade", "promotion"])
def test_the_original_undoes_what_a_rehearsal_has_written_to_a_rest_catalog(rest: Postgres, kind: str) -> None:
    changes = {
        "inserted": "INSERT INTO inserted VALUES (0, 'test')",
        "updated": "UPDATE updated SET v = 'masked'",
        "raw": "SELECT coldfront.raw_query('DELETE FROM ice.public.raw WHERE id > 50')",
    }
    fill(rest, *changes, path="lake")
    with rehearsal(rest, kind, "stopped") as copy:
        for table, statement in changes.items():
            copy.execute(statement)
            assert differences(copy, table) != []
    with started(rest) as db:
        assert [table for table in changes if differences(db, table)] == []
        # It could as well be a former primary, whose successor's rows must stay.
        assert len([call for call in paste_remedies(db) if "'database'" in call]) == len(changes)
        (call,) = (call for call in CALL.findall(fails(db, TAKE_OVER, "55000").diag.message_hint) if "schema_name" in call)
        db.execute(f"{call} FROM coldfront.tiered_views")
        for table in changes:
            change(db, table, "DELETE FROM {} WHERE id = 1")
    assert_intact(rest, tuple(changes))


@pytest.mark.slow
def test_the_original_is_not_told_to_become_a_copy_after_a_rehearsal(directory: Postgres) -> None:
    fill(directory, "t")
    with rehearsal(directory, "pg_upgrade", "stopped") as copy:
        copy.execute("DELETE FROM t")
        copy.execute("SELECT coldfront.drain('t')")
    with started(directory) as db:
        independence, take_over = paste_remedies(db)
        assert independence == INDEPENDENCE and lake_name(db, "t") == "t"
        db.execute(take_over)
        assert differences(db, "t") == findings(db, "tables") == findings(db, "copies") == []


@pytest.mark.slow
def test_an_original_keeps_writing_although_its_clone_has_started_first(rest: Postgres) -> None:
    fill(rest, "t", path="lake")
    rest.stop()
    with started(clone(rest, "clone")) as copy:
        holds(copy, "(coldfront._this_run()).compared_at IS NOT NULL")
        with started(rest) as db:
            holds(db, "(coldfront._this_run()).compared_at IS NOT NULL OR coldfront._has_yielded()")
            change(db, "t", "DELETE FROM {} WHERE id = 1")
            db.execute("ALTER TABLE t ALTER id TYPE bigint")
            assert findings(db, "tables") == []
            # The other one may be the same server after a move, and need the files.
            fails(db, PURGE.format("t"), "55000")
            fails(copy, "DELETE FROM t", "55000")
            assert copy.execute(INDEPENDENCE).fetchone() == (1,)
            db.execute(*paste_remedies(db))
            assert differences(db, "t") == findings(db, "copies") == []
            db.execute("DROP TABLE t")


def migrate(db: psycopg.Connection, name: str) -> list[str]:
    """Creates a table of each kind, and returns their names in the lake."""
    db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT 1 AS id")
    db.execute(f"CREATE TABLE {name}_rows (id int PRIMARY KEY, ts timestamptz NOT NULL)")
    db.execute(f"CALL coldfront.tier_table('{name}_rows', 'ts', '30 days', method => 'rows')")
    db.execute(f"CREATE TABLE {name}_parts (id int, ts timestamptz NOT NULL) PARTITION BY RANGE (ts)")
    db.execute(f"CALL coldfront.tier_table('{name}_parts', 'ts', '30 days', method => 'partitions')")
    db.execute("SELECT coldfront._tier_prepare('public', %s)", [f"{name}_parts"])
    db.execute("SELECT coldfront._tier_convert('public', %s)", [f"{name}_parts"])
    return [lake_name(db, name + ending) for ending in ("", "_rows", "_parts")]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["backup", "promotion"])
def test_a_migration_that_a_copy_has_tried_runs_in_the_original(rest: Postgres, kind: str) -> None:
    fill(rest, "t")
    with started(rest.base_backup(kind, "--no-sync")) if kind == "backup" else rehearsal(rest, kind, "running") as copy, rest.connect() as db:
        migrate(copy, "early")
        assert copy.execute(INDEPENDENCE).fetchone() == (1,)
        migrate(copy, "late")
        for name in "early", "late":
            assert migrate(db, name) == [name, f"{name}_rows", f"{name}_parts"]
            assert copy.execute(f"TABLE {name}").fetchall() == db.execute(f"TABLE {name}").fetchall() == [(1,)]


@pytest.mark.slow
def test_a_backup_that_has_taken_over_gives_its_tables_plain_names(rest: Postgres) -> None:
    fill(rest, "t", "u")
    server = rest.base_backup("restored", "--no-sync")
    rest.stop()
    with started(server) as db:
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'u', false)")
        db.execute(TAKE_OVER)
        db.execute("CREATE TABLE fresh (id int) USING iceberg")
        assert lake_name(db, "fresh") == "fresh"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_undone", [False, True], ids=["committed", "rolled back"])
def test_a_call_for_one_table_does_not_open_the_others_to_a_clone_s_session(rest: Postgres, is_undone: bool) -> None:
    fill(rest, "t", "u", path="lake")
    rest.stop()
    with started(clone(rest, "clone")) as copy:
        with copy.transaction(force_rollback=is_undone):
            copy.execute("SELECT coldfront.take_over('public', 't', 'lake')")
        for statement in "ALTER TABLE u DROP v", "DELETE FROM u":
            fails(copy, statement, "55000")
    with started(rest) as db:
        change(db, "u", "INSERT INTO {} VALUES (0, 'later')")
        assert differences(db, "u") == []
