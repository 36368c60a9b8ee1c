"""Runs the hints and remedies about copies, restores, dumps and damaged files as they are printed, on every kind of table.

The last test finds each function of the extension that prints such a command, and fails if no test is listed for it.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import fresh_cluster
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from catalog_rules import error
from conftest import SCRATCH
from every_table import CALL, LEFT, TIERED, create_tables
from probe import fails
from recovery import proxied_stack
from stack import PG_HOME, REPO, Postgres, Stack
from stored import change, differences
from warehouse import files, findings, metadata_file, started
from ways_out import DROP, assert_left, errors, parts, session

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
WRITABLE = [table for table in LEFT if table != "read_only"]
DRAIN = "SELECT coldfront.drain(coldfront._view_of(v)) FROM coldfront.tiered_views AS v WHERE coldfront._write_path(foreign_table) = 'wal'"


@pytest.fixture
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"hints-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            create_tables(made.pg, db)
        yield made


@pytest.fixture
def embedded(bare: Bare) -> Postgres:
    return bare.pg


@pytest.fixture
def rest() -> Iterator[Postgres]:
    made = Stack(SCRATCH / f"hints-rest-{os.getpid()}", settings=SETTINGS)
    fresh_cluster.init(made.pg)
    with made:
        with made.connect() as db:
            create_tables(made.pg, db)
        yield made.pg


def shell(server: Postgres, command: str, dbname: str = "coldfront") -> subprocess.CompletedProcess:
    """Runs a command line as the server's user, with the connection in the environment."""
    account = server.run_as()
    account["env"] |= {"PATH": f"{PG_HOME / 'bin'}:{os.environ['PATH']}", "PGHOST": "127.0.0.1", "PGPORT": str(server.port)}
    account["env"] |= {"PGUSER": server.user, "PGDATABASE": dbname}
    return subprocess.run(command, shell=True, capture_output=True, text=True, cwd="/", timeout=300, **account)


def succeeds(server: Postgres, command: str, dbname: str = "coldfront") -> str:
    done = shell(server, command, dbname)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stderr


def differing(db: psycopg.Connection) -> list[str]:
    return [table for table in LEFT if differences(db, table)]


@contextmanager
def database(server: Postgres, template: str) -> Iterator[psycopg.Connection]:
    with server.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE other TEMPLATE {template}")
        with server.connect(dbname="other", options="-c search_path=public", prepare_threshold=None) as db:
            yield db
        admin.execute("DROP DATABASE other (FORCE)")


@pytest.mark.slow
@pytest.mark.parametrize("catalog", ["embedded", "rest"])
def test_each_call_that_a_copy_is_offered(request: pytest.FixtureRequest, catalog: str) -> None:
    server = request.getfixturevalue(catalog)
    with database(server, server.dbname) as copy:
        copy.execute("SET ROLE keeper")
        checked = " ".join(problem for problem, _ in errors(copy))
        for table in WRITABLE:
            give_up, independence, take_over = CALL.findall(fails(copy, DROP.format(table=table), "55000").diag.message_hint)
            assert take_over in checked
            with copy.transaction(force_rollback=True):
                copy.execute(give_up)
                assert_left(copy, table, LEFT[table] | ({3, 4} if table == "parted" else set()))
            with copy.transaction(force_rollback=True):
                copy.execute(independence)
                assert differences(copy, table) == []
        for call in CALL.findall(checked):
            copy.execute(call)
        assert errors(copy) == []
        for table in WRITABLE:
            change(copy, table, "DELETE FROM {} WHERE id = 3")
        copy.execute(DRAIN)
        assert differing(copy) == []


@pytest.mark.slow
def test_a_restored_backup_purges_and_restores_dropped_tables(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("; ".join(DROP.format(table=table) for table in WRITABLE))
        dropped = [name for (name,) in db.execute("SELECT table_name FROM coldfront.dropped_tables")]
    with database(bare.pg, bare.pg.dbname) as copy:
        undrop = "SELECT coldfront.undrop_table('public', '{}')".format
        (call,) = {CALL.search(fails(copy, undrop(name), "55000").diag.message_hint)[0] for name in dropped}
        copy.execute(call)
        for name in dropped:
            if name in LEFT and name not in TIERED:
                copy.execute(undrop(name))
                assert differences(copy, name) == []
                continue
            # A former cold tier may lack hot rows, so it can only be adopted.
            before = set(parts(copy))
            try:
                copy.execute(undrop(name))
            except psycopg.errors.ObjectNotInPrerequisiteState as refusal:
                copy.execute(CALL.search(refusal.diag.message_hint)[0])
            (restored,) = set(parts(copy)) - before
            twin = re.sub("_[ab]$", "", name) + "_was"
            assert copy.execute(f"SELECT FROM {restored}").rowcount > 0
            assert copy.execute(f"TABLE {restored} EXCEPT TABLE {twin}").fetchall() == []


@pytest.mark.slow
@pytest.mark.parametrize("kept", ["database", "lake"])
def test_a_catalog_that_is_ahead_of_the_database(rest: Postgres, kept: str) -> None:
    """The volume of the server returns to an earlier state, and keeps its identity."""
    with rest.connect() as db:
        db.execute(DRAIN)
    rest.stop()
    subprocess.run(["cp", "-a", rest.data, rest.dir / "saved"], check=True)
    (rest.dir / "saved/PG_VERSION").unlink()
    (rest.dir / "saved/PG_VERSION").hardlink_to(rest.data / "PG_VERSION")
    with started(rest) as db:
        for table in WRITABLE:
            with db.transaction():
                change(db, table, "DELETE FROM {} WHERE id = 3")
        db.execute(DRAIN)
    shutil.rmtree(rest.data)
    (rest.dir / "saved").rename(rest.data)
    with started(rest), session(rest) as db:
        found = errors(db)
        assert len(found) == len(WRITABLE) and all("has commits that this database lacks" in problem for problem, _ in found)
        for _, remedy in found:
            db.execute(CALL.findall(remedy)[-1].replace("'database'", f"'{kept}'"))
        for table in WRITABLE * (kept == "lake"):
            db.execute(f"DELETE FROM {table}_was WHERE id = 3")
        assert differing(db) == [] and errors(db) == []
        for table in WRITABLE:
            change(db, table, "DELETE FROM {} WHERE id = 4")
        db.execute(DRAIN)
        assert differing(db) == []


@pytest.mark.slow
def test_a_lost_data_file_is_given_up(bare: Bare) -> None:
    with session(bare.pg) as db:
        db.execute(DRAIN)
        in_lake = {}
        for table in LEFT:
            part = parts(db, table)[-1]
            (reference,) = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE table_name = %s", [part]).fetchone()
            scan = f"SELECT filename, list(id) AS ids FROM {reference} GROUP BY 1 HAVING 3 IN ids"
            ((found,),) = db.execute("SELECT coldfront._scan_lake(%s)", [scan])
            in_lake[table] = found["ids"]
            Path(found["filename"].removeprefix("file://")).unlink()
        found = findings(db, "files")
        assert len(found) == len(LEFT)
        for _, problem, repair in found:
            assert repair.startswith("SELECT coldfront.repair_file(")
            verify = "coldfront-compactor verify --table " + shlex.quote(re.search(" of (.*) is missing", problem)[1])
            assert "is missing" in shell(bare.pg, verify).stdout
            if call := CALL.search(problem):
                db.execute(call[0])
            else:
                succeeds(bare.pg, re.search("coldfront-compactor discard-file .*", problem)[0])
                succeeds(bare.pg, verify)
        assert errors(db) == []
        for table in WRITABLE:
            db.execute(f"DELETE FROM {table}_was WHERE id = ANY (%s)", [in_lake[table]])
            assert differences(db, table) == []


@pytest.mark.slow
def test_a_lost_manifest_list_is_salvaged(bare: Bare) -> None:
    with session(bare.pg) as db:
        db.execute(DRAIN)
        before = files(bare.warehouse)
        for table in WRITABLE:
            db.execute(f"DELETE FROM {table} WHERE id = 3")
        db.execute(DRAIN)
    # After a clean shutdown, no recovery writes the files again.
    bare.pg.stop()
    for file in files(bare.warehouse) - before:
        if file.suffix == ".avro":
            file.unlink()
    with started(bare.pg), session(bare.pg) as db:
        found = errors(db)
        assert len(found) == len(WRITABLE) and all("its manifest list" in problem for problem, _ in found)
        for _, remedy in found:
            db.execute(remedy)
        assert differing(db) == [] and errors(db) == []


@pytest.mark.slow
def test_the_files_that_stayed_in_a_former_data_directory(bare: Bare) -> None:
    bare.pg.stop()
    moved = Postgres(bare.pg.dir / "moved", bare.run_dir, {}, SETTINGS)
    subprocess.run(["install", "-d", *(["-o", moved.account.pw_name] if moved.account else []), moved.dir], check=True)
    subprocess.run(["cp", "-a", bare.pg.data, moved.data], check=True)
    shutil.rmtree(moved.data / "coldfront/warehouse")
    with started(moved) as db:
        ((_, _, remedy),) = findings(db, "lake")
        succeeds(moved, remedy)
        shutil.rmtree(bare.warehouse)
        with moved.connect() as again:
            assert differing(again) == []


@pytest.mark.slow
def test_the_hints_about_an_unprotected_warehouse(bare: Bare) -> None:
    bare.pg.stop()
    lake, backup = bare.warehouse.rename(bare.pg.dir / "lake"), bare.pg.dir / "backup"
    bare.pg.settings["coldfront.warehouse"] = str(lake)
    with started(bare.pg) as db:
        db.execute("SELECT coldfront._await_relocation(), pg_create_physical_replication_slot('standby')")
        ((_, _, remedy),) = findings(db, "protection")
        succeeds(bare.pg, remedy.replace("<backup directory>", str(backup)))
    shutil.rmtree(lake)
    backup.rename(lake)
    with started(bare.pg) as db:
        assert differing(db) == [] and errors(db) == []


@pytest.mark.slow
def test_the_hints_of_dumps_and_restores(bare: Bare) -> None:
    server, dump = bare.pg, shlex.quote(str(bare.pg.dir / "dump"))
    with bare.connect() as db:
        db.execute("ALTER DATABASE coldfront SET coldfront.dump_cold_rows = off")
        db.execute('CREATE VIEW of_a_part AS TABLE coldfront_cold."public.wal"')
        warnings = succeeds(server, f"pg_dump -Fc -f {dump}.references")
        assert all(f"public.{part} has in Iceberg" in warnings for part in parts(db))
        (options,) = set(re.findall("PGOPTIONS='.*'", warnings))
        assert "drop the views" in succeeds(server, f"! {options} pg_dump -Fc -f {dump} -t wal")
        db.execute("DROP VIEW of_a_part")
        assert succeeds(server, f"{options} pg_dump -Fc -f {dump} -t wal") == ""
        assert succeeds(server, f"{options} pg_dump -Fc -f {dump}") == ""

    with database(server, "template0") as db:
        succeeds(server, f"pg_restore -d other --no-security-labels {dump}")
        assert differing(db) == [] and parts(db) == []
    with database(server, "template0") as db:
        succeeds(server, "pg_dump --exclude-table-data='coldfront.*' | psql -q -v ON_ERROR_STOP=1 other")
        (remedy,) = {remedy for *_, remedy in findings(db, "restore")}
    succeeds(server, remedy.replace("<complete dump>", dump).replace("<new database>", "whole"))
    with server.connect(dbname="whole") as db:
        assert differing(db) == [] and errors(db) == []
        assert "--clean" in shell(server, f"pg_restore -d whole {dump}").stderr
        succeeds(server, f"pg_restore -d whole --clean --if-exists {dump}")
        assert differing(db) == [] and errors(db) == []


@pytest.mark.slow
def test_the_grant_of_time_travel(bare: Bare) -> None:
    with session(bare.pg) as db, bare.connect() as reader:
        reader.execute("CREATE ROLE reader; GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader; SET ROLE reader")
        db.execute(DRAIN)
        for table in set(LEFT) - set(TIERED):
            past = f"SELECT * FROM coldfront.as_of(NULL::{table}, now()) ORDER BY id"
            db.execute(CALL.search(fails(reader, past, "42501").diag.message_hint)[0])
            assert reader.execute(past).fetchall() == db.execute(f"TABLE {table}_was ORDER BY id").fetchall()


@pytest.mark.slow
def test_an_erasure_that_reaches_the_relations_of_another_owner(bare: Bare) -> None:
    with bare.connect() as admin, session(bare.pg) as db:
        for table in WRITABLE:
            query = f"SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n FROM {table} GROUP BY 1"
            admin.execute(f"CALL coldfront.create_rollup('{table}_daily', $${query}$$)")
            admin.execute(CALL.search(fails(db, f"CALL coldfront.erase_deleted_rows('{table}')", "42501").diag.message_hint)[0])
        assert differing(db) == []
        assert {path for part in parts(db) if part != "read_only" for path in metadata_file(db, part).parent.rglob("*delete*")} == set()


@pytest.mark.slow
def test_the_hints_of_an_erasure_that_is_refused(bare: Bare, tmp_path: Path) -> None:
    with bare.connect() as admin, session(bare.pg) as db:
        admin.execute("CREATE ROLE program LOGIN; SELECT coldfront.grant_maintenance('program')")
        for table in WRITABLE:
            refusal = shell(bare.pg, f"PGUSER=program coldfront-compactor erase --table public.{table}").stderr
            db.execute(CALL.search(refusal)[0])
        succeeds(bare.pg, "coldfront-archiver restore --table public.by_partitions --from=-infinity")
        Archiver(bare, tmp_path).pause_at("exported", "run", "--table", "public.by_partitions").kill()
        erase = "CALL coldfront.erase_deleted_rows('by_partitions')"
        succeeds(bare.pg, fails(db, erase, "55000").diag.message_hint.partition("or run ")[2])
        db.execute(erase)
        assert differing(db) == []


@pytest.mark.slow
def test_a_restore_that_cannot_rename_the_dropped_tables() -> None:
    with proxied_stack(SCRATCH / f"hints-proxied-{os.getpid()}", SETTINGS) as (stack, proxy), stack.connect() as db:
        create_tables(stack.pg, db)
        db.execute(DRAIN)
        dump = shlex.quote(str(stack.pg.dir / "dump"))
        succeeds(stack.pg, f"PGOPTIONS=-ccoldfront.dump_cold_rows=off pg_dump -Fc -f {dump}")
        db.execute("DROP TABLE wal, lake")
        db.execute("SELECT coldfront._finish_drops()")
        proxy.answer(lambda request: "/tables/" in request.path, error(400, "BadRequestException", "not now"))
        # pg_restore prints the server's warnings only with --verbose. Without it, check() is what reports the tables.
        warnings = succeeds(stack.pg, f"pg_restore -d coldfront --verbose --clean --if-exists {dump}")
        proxy.reset()
        calls = CALL.findall(warnings)
        assert len(calls) == 2, warnings
        with stack.connect() as restored:
            assert errors(restored) != []
            for call in calls:
                restored.execute(call)
            assert differing(restored) == []


# The SQL functions that print a command, and the tests that run it.
SUBJECTS = ["recovery/*", "lake/co*", "lake/run_marks", "lake/*_owner", "lake/warehouse_log", "maintenance/erasure"]
SUBJECTS += ["dumps/*", "lake/damaged_files", "lake/dropped_tables", "table/way_out"]
SUBJECTS += ["table/time_travel_grants", *(f"monitoring/check_{part}" for part in ("commits", "copies", "files", "warehouse"))]
COMMAND = re.compile(
    r"(SELECT|CALL|[Cc]all|with) coldfront\.(?!check\()[a-z]\w+\(|coldfront-(archiver|compactor) \w"
    r"|cp -aT|mv -T|PGOPTIONS|--[a-z-]{5}|run ALTER|^ALTER TABLE %s VALIDATE"
)
RUN_BY = {
    "_admit_erasure": "test_an_erasure_that_reaches_the_relations_of_another_owner",
    "_advice_on_file": "test_a_lost_data_file_is_given_up",
    "_check_commits": "test_a_catalog_that_is_ahead_of_the_database",
    "_check_copies": "test_a_dismissed_clone_becomes_a_copy",
    "_check_erasable": "test_the_hints_of_an_erasure_that_is_refused",
    "_check_files": "test_a_lost_data_file_is_given_up",
    "_check_lost_table": "test_the_files_that_stayed_in_a_former_data_directory",
    "_check_protection": "test_the_hints_about_an_unprotected_warehouse",
    "_check_restore": "test_the_hints_of_dumps_and_restores",
    "_check_time_travel_grant": "test_an_update_ends_time_travel_for_every_reader",
    "_check_unused_files": "test_files_of_unknown_origin_go_only_on_request",
    "_check_warehouse": "test_the_warehouse_moves_out_of_the_data_directory",
    "_describe_loss": "test_a_lost_manifest_list_is_salvaged",
    "_drain_before_drop": "test_every_route_leads_out_of_a_loss",
    "_erasure_limits": "test_an_erasure_names_the_table_that_a_restore_has_replaced",
    "_former_warehouse_limits": "test_a_move_out_removes_the_former_files_and_a_move_back_reaches_the_standby",
    "_lock_kept_table": "test_a_restored_backup_purges_and_restores_dropped_tables",
    "_lost_hint": "test_point_in_time_recovery_undoes_accidents",
    "_make_independent": "test_a_copy_leaves_the_member_alone",
    "_origin_remedy": "test_a_restored_backup_replaces_the_erased_row_once_it_has_taken_over",
    "_raise_other_owner": "test_each_call_that_a_copy_is_offered",
    "_reconcile": "test_a_base_backup_beside_its_original",
    "_refuse_existing_relation": "test_the_hints_of_dumps_and_restores",
    "_repair_call": "test_a_query_reports_damage_until_the_remedy_has_run",
    "_report_copy": "test_each_call_that_a_copy_is_offered",
    "_report_references": "test_dependent_objects_do_not_block_the_way_out",
    "_refuse_during_restore": "test_no_pass_comes_between_the_sections_of_a_dump",
    "_require_protected_warehouse": "test_a_local_directory_is_refused_beside_a_standby_until_it_is_confirmed",
    "_require_published": "test_a_catalog_that_is_ahead_of_the_database",
    "_require_writer": "test_a_copy_changes_no_table_of_a_rest_catalog",
    "_restore_dropped_table": "test_a_restore_that_cannot_rename_the_dropped_tables",
    "_restore_label": "test_the_hints_of_dumps_and_restores",
    "_restore_storage": "test_the_hints_of_dumps_and_restores",
    "_restore_tiers": "test_the_hints_of_dumps_and_restores",
    "_rival_advice": "test_a_month_on_both_sides",
    "_store_time_travel_grant": "test_an_update_ends_time_travel_for_every_reader",
    "_take_over_remedy": "test_the_original_is_not_told_to_become_a_copy_after_a_rehearsal",
    "_train_copied_index": "test_a_copy_becomes_independent_although_its_index_cannot_be_trained",
    "_warn_of_copied_server": "test_a_clone_of_a_stopped_server_removes_nothing_until_it_is_told",
    "_warn_of_incomplete_dump": "test_the_hints_of_dumps_and_restores",
    "_warn_of_live_owner": "test_take_over_warns_of_a_running_owner_and_can_be_undone",
    "_way_out": "test_every_route_leads_out_of_a_loss",
    "make_independent": "test_a_template_copy_does_not_turn_a_moved_server_into_a_clone",
    "relocate_warehouse": "test_a_relocation_needs_the_files_back",
    "undrop_table": "test_a_restored_backup_purges_and_restores_dropped_tables",
}


def test_every_function_that_prints_a_command_has_a_test() -> None:
    printing = set()
    for path in (path for pattern in SUBJECTS for path in (REPO / "extension/sql").glob(f"{pattern}.sql")):
        text = re.sub(r"(?m)^\s*--.*", "", path.read_text())
        for name, body in re.findall(r"(?s)CREATE OR REPLACE (?:FUNCTION|PROCEDURE) coldfront\.(\w+)(.*?)(?=\nCREATE |\nCOMMENT |\Z)", text):
            literals = re.findall(r"'((?:[^']|'')*)'", re.sub(r"AS '[^']*'", "", body))
            if any(COMMAND.search(literal) for literal in literals):
                printing.add(name)
    assert printing == RUN_BY.keys()
    tests = "\n".join(path.read_text() for path in (REPO / "tests").rglob("test_*.py"))
    assert [test for test in RUN_BY.values() if f"def {test}(" not in tests] == []


@pytest.mark.slow
def test_an_erasure_names_the_predecessor_of_a_renamed_table(bare: Bare) -> None:
    with session(bare.pg) as db:
        notices = []
        db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        db.execute("CREATE TABLE first USING iceberg AS SELECT 1 AS id; SELECT coldfront.drain('first')")
        for action in "SET ACCESS METHOD heap", "SET ACCESS METHOD iceberg", "RENAME TO second":
            db.execute(f"ALTER TABLE first {action}")
        db.execute("CALL coldfront.erase_deleted_rows('second')")
        assert "purge_dropped_table('public', 'first'" in " ".join(notices)
