"""Dropped databases and moved tables leave no files in the default warehouse, on the primary or on its standby."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import Postgres, wait_until
from stored import change, differences
from warehouse import create_twins, files, findings, maintain, metadata_file, new_database

pytestmark = pytest.mark.coldfront

SETTINGS = {**recovery.SETTINGS, "coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1s", "max_worker_processes": "16"}
PURGE = "SELECT coldfront.purge_unused_files()"
RELOCATE = "SELECT coldfront.relocate_warehouse(%s)"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"unused-files-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture(scope="module")
def standby(bare: Bare) -> Iterator[Postgres]:
    with recovery.standby_of(bare) as made:
        yield made


@pytest.fixture
def admin(bare: Bare, standby: Postgres) -> Iterator[psycopg.Connection]:
    with bare.connect() as db:
        yield db


def has_files(bare: Bare, standby: Postgres, directory: Path) -> list[bool]:
    with bare.connect() as db:
        recovery.wait_for_replay(db, standby)
    return [bool(files(server.data / directory.relative_to(bare.pg.data))) for server in (bare.pg, standby)]


def set_window(db: psycopg.Connection, window: str) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.recovery_window = '{window}'")
    db.execute("SELECT pg_reload_conf()")


def switch(db: psycopg.Connection, warehouse: object) -> None:
    db.execute(f"SET coldfront.warehouse = '{warehouse}'")
    db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.warehouse FROM CURRENT")


def erasure_notes(db: psycopg.Connection) -> str:
    notes: list[str] = []
    db.add_notice_handler(lambda notice: notes.append(notice.message_primary))
    db.execute("CALL coldfront.erase_deleted_rows('t', dry_run => true, no_other_writers => true)")
    return "\n".join(notes)


@pytest.mark.slow
def test_a_dropped_database_is_reported_and_removed_after_the_window(bare: Bare, standby: Postgres, admin: psycopg.Connection) -> None:
    create_twins(admin, "neighbor")
    with new_database(bare.pg, "dropped") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
    admin.execute("DROP DATABASE dropped")
    wait_until("a sweep", lambda: list(bare.warehouse.rglob("dropped-at-*")))
    ((severity, problem, _),) = findings(admin, "warehouse")
    assert severity == "warning" and directory.name in problem and has_files(bare, standby, directory) == [True, True]
    set_window(admin, "0")
    try:
        wait_until("the removal", lambda: not list(bare.warehouse.rglob("dropped-at-*")))
    finally:
        set_window(admin, "7d")
    assert has_files(bare, standby, directory) == [False, False]
    assert findings(admin, "warehouse") == differences(admin, "neighbor") == []


@pytest.mark.slow
def test_a_closed_template_keeps_the_files_of_its_dropped_original(bare: Bare, standby: Postgres, admin: psycopg.Connection) -> None:
    with new_database(bare.pg, "original") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
    admin.execute("CREATE DATABASE closed TEMPLATE original IS_TEMPLATE true ALLOW_CONNECTIONS false")
    admin.execute("DROP DATABASE original")
    assert admin.execute(PURGE).fetchone() == (0,)
    admin.execute("CREATE DATABASE third TEMPLATE closed")
    admin.execute("ALTER DATABASE closed IS_TEMPLATE false")
    admin.execute("DROP DATABASE closed")
    assert admin.execute(PURGE).fetchone() == (0,)
    with bare.connect(dbname="third", options="-csearch_path=public") as db:
        assert differences(db, "t") == []
    admin.execute("DROP DATABASE third")
    ((_, _, remedy),) = findings(admin, "warehouse")
    assert admin.execute(remedy).fetchone()[0] > 0 and has_files(bare, standby, directory) == [False, False]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("removal", ["expiry", "CALL coldfront.erase_deleted_rows('t')", "SELECT coldfront.drop_iceberg_table('public', 't', true)"])
def test_a_closed_template_gets_its_own_files_before_the_original_removes_any(bare: Bare, admin: psycopg.Connection, removal: str) -> None:
    with new_database(bare.pg, "app") as db:
        create_twins(db, "t")
        shared = set(metadata_file(db, "t").parent.rglob("*.parquet"))
    admin.execute("CREATE DATABASE frozen TEMPLATE app ALLOW_CONNECTIONS false")
    admin.execute("ALTER DATABASE frozen SET default_transaction_read_only = on")
    with bare.connect(dbname="app", options="-csearch_path=public") as db:
        db.execute("TRUNCATE t")
        maintain(bare.pg, db, "public.t") if removal == "expiry" else db.execute(removal)
    assert shared and not any(path.exists() for path in shared)
    admin.execute("DROP DATABASE app")
    admin.execute("ALTER DATABASE frozen ALLOW_CONNECTIONS true")
    with bare.connect(dbname="frozen", options="-csearch_path=public") as copy:
        assert differences(copy, "t") == findings(copy, "tables") == []
        assert copy.execute("SELECT iceberg_table FROM coldfront.tiered_views").fetchall() == [('"ice"."public"."t"',)]
    admin.execute("DROP DATABASE frozen")
    admin.execute(PURGE)


def create_original(bare: Bare) -> None:
    """An automatic run that meets a take-over would leave a warning."""
    with new_database(bare.pg, "app") as db:
        db.execute("CREATE TABLE t (id int, v text) USING iceberg; CREATE TABLE t_was (LIKE t)")
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', 't', false)")
        change(db, "t", "INSERT INTO {} SELECT i, md5(i::text) FROM generate_series(1, 200) AS i")
        db.execute("SELECT coldfront.drain('t')")
        change(db, "t", "UPDATE {} SET v = 'changed' WHERE id = 3")


@pytest.mark.slow
def test_an_original_keeps_its_rows_after_its_template_copy_has_taken_over(bare: Bare, admin: psycopg.Connection) -> None:
    create_original(bare)
    admin.execute("CREATE DATABASE next TEMPLATE app")
    with bare.connect(dbname="app", options="-csearch_path=public") as db, bare.connect(dbname="next", options="-csearch_path=public") as copy:
        # A removal in a third database lets the server remember that `app` owns all its tables.
        admin.execute("CREATE TABLE third USING iceberg AS SELECT 1 AS id; SELECT coldfront.drop_iceberg_table('public', 'third', true)")
        copy.execute("SELECT coldfront.take_over('public', 't')")
        change(db, "t", "DELETE FROM {} WHERE id % 2 = 0")
        directory = metadata_file(copy, "t").parent
        copy.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")
        assert metadata_file(db, "t").parent != directory and differences(db, "t") == findings(db, "tables") == []
    for name in "app", "next":
        admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.mark.slow
def test_an_owner_keeps_its_rows_although_only_the_mark_shows_a_take_over(bare: Bare, admin: psycopg.Connection) -> None:
    create_original(bare)
    admin.execute("CREATE DATABASE next TEMPLATE app")
    with bare.connect(dbname="app", options="-csearch_path=public") as db, bare.connect(dbname="next") as copy:
        copy.execute("SELECT coldfront.take_over('public', 't')")
        # Release 0.6.0 did not tell the former owner.
        db.execute("UPDATE coldfront.lake_token SET noted_by = DEFAULT")
        admin.execute("CREATE DATABASE third")
        copy.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")
        assert differences(db, "t") == findings(db, "tables") == []
    for name in "app", "next", "third":
        admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.mark.slow
def test_an_owner_keeps_its_rows_although_the_copy_that_takes_over_has_recorded_another(bare: Bare, admin: psycopg.Connection) -> None:
    create_original(bare)
    admin.execute("CREATE DATABASE next TEMPLATE app")
    with bare.connect(dbname="app", options="-csearch_path=public") as db, bare.connect(dbname="next") as copy:
        # An interrupted take-over by a database that has been dropped since leaves such a record.
        copy.execute(r"UPDATE coldfront.lake_token SET noted_by = regexp_replace(noted_by, '/\d+', '/99')")
        copy.execute("SELECT coldfront.take_over('public', 't')")
        copy.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")
        assert differences(db, "t") == findings(db, "tables") == []
    for name in "app", "next":
        admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.mark.slow
def test_no_table_is_taken_over_from_the_default_template() -> None:
    with Bare(SCRATCH / f"default-template-{os.getpid()}", **SETTINGS) as server:
        with server.connect(dbname="template1", options="-csearch_path=public") as template:
            template.execute("CREATE EXTENSION IF NOT EXISTS coldfront")
            create_twins(template, "t")
        with server.connect() as db:
            db.execute("CREATE DATABASE app TEMPLATE template1")
        with server.connect(dbname="app") as db:
            assert "default template" in str(fails(db, "SELECT coldfront.take_over('public', 't')", "55000"))


@pytest.mark.slow
def test_no_call_after_a_failover_takes_a_table_from_the_copy_that_has_replaced_its_original(bare: Bare, admin: psycopg.Connection) -> None:
    create_original(bare)
    admin.execute("CREATE DATABASE next TEMPLATE app")
    admin.execute("CREATE DATABASE staging TEMPLATE app")
    with bare.connect(dbname="next", options="-csearch_path=public") as successor:
        with bare.connect(dbname="app", options="-csearch_path=public") as db:
            db.execute("DROP TABLE t")
            successor.execute("SELECT coldfront.take_over('public', 't')")
            db.execute("SELECT coldfront.take_over()")
            fails(db, "SELECT coldfront.purge_dropped_table('public', 't')", "55000")
        admin.execute("DROP DATABASE app")
        with bare.connect(dbname="staging") as staging:
            # After pg_upgrade, both databases have recorded the former system identifier.
            for database in staging, successor:
                database.execute("UPDATE coldfront.lake_token SET noted_by = '1' || noted_by")
            successor.execute("SELECT coldfront.take_over()")
            staging.execute("SELECT coldfront.take_over()")
        assert differences(successor, "t") == findings(successor, "tables") == []
    for name in "next", "staging":
        admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.mark.slow
def test_removals_wait_for_a_copy_that_is_in_use_until_it_takes_over(bare: Bare, admin: psycopg.Connection) -> None:
    with new_database(bare.pg, "app") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
    admin.execute("CREATE DATABASE next TEMPLATE app")
    with bare.connect(dbname="app", options="-csearch_path=public") as db, bare.connect(dbname="next", options="-csearch_path=public") as copy:
        # An automatic run would replace the recorded failure.
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', 't', false); TRUNCATE t")
        copy.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        waiting = "stay until database next has its own: it is in use"
        assert waiting in maintain(bare.pg, db, "public.t", check=False).stderr
        assert waiting in str(findings(db, "tables"))
        assert waiting in str(fails(db, "SELECT coldfront.drop_iceberg_table('public', 't', true)", "55000"))
        assert differences(copy, "t") == []
        copy.execute("COMMIT; SELECT coldfront.take_over('public', 't')")
        db.close()
        admin.execute("DROP DATABASE app")
        admin.execute(PURGE)
        maintain(bare.pg, copy, "public.t")
        assert differences(copy, "t") == [] and metadata_file(copy, "t").parent == directory
    admin.execute("DROP DATABASE next")
    admin.execute(PURGE)


def test_files_of_unknown_origin_go_only_on_request(bare: Bare, admin: psycopg.Connection) -> None:
    create_twins(admin, "model")
    stray = bare.warehouse / "leftover"
    subprocess.run(["cp", "-a", metadata_file(admin, "model").parent, stray], check=True)
    ((_, problem, remedy),) = wait_until("the report", lambda: findings(admin, "warehouse"))
    assert "no database uses" in problem and files(stray)
    admin.execute("CREATE ROLE operator IN ROLE coldfront_admin; SET ROLE operator")
    fails(admin, remedy, "42501")
    admin.execute("RESET ROLE")
    admin.execute(remedy)
    assert not stray.exists() and findings(admin, "warehouse") == differences(admin, "model") == []


def test_a_table_that_is_being_created_keeps_its_files(bare: Bare, admin: psycopg.Connection) -> None:
    with bare.connect() as db:
        with db.transaction():
            create_twins(db, "fresh")
            with db.transaction(force_rollback=True):
                fails(db, PURGE, "25001")
            purge = Running(bare.connect(), PURGE)
            waits_for(admin, purge.pid, "Lock")
        purge.works()
        assert differences(db, "fresh") == []


@pytest.mark.slow
def test_a_move_out_removes_the_former_files_and_a_move_back_reaches_the_standby(bare: Bare, standby: Postgres) -> None:
    outside = bare.pg.dir / "outside"
    with new_database(bare.pg, "moving") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
        subprocess.run(["cp", "-aT", bare.warehouse, outside], check=True)
        switch(db, outside)
        assert db.execute(RELOCATE, [str(bare.warehouse)]).fetchone() == (1,)
        wait_until("the removal", lambda: not directory.exists())
        assert has_files(bare, standby, directory) == [False, False]
        assert differences(db, "t") == [] and "former warehouse" not in erasure_notes(db)

        # An earlier release would have left the files.
        subprocess.run(["cp", "-a", outside / directory.name, bare.warehouse], check=True)
        assert PURGE in erasure_notes(db)
        db.execute(PURGE)
        assert not directory.exists() and "former warehouse" not in erasure_notes(db)

        # This table has the long names of a warehouse outside the data directory.
        create_twins(db, "long")
        for name in directory.name, "public":
            subprocess.run(["cp", "-a", outside / name, bare.warehouse], check=True)
        switch(db, "")
        assert db.execute(RELOCATE, [str(outside)]).fetchone() == (2,)
        shutil.rmtree(outside)
        assert f"former warehouse {outside}," in erasure_notes(db)
    for server in bare.pg, standby:
        with server.connect(dbname="moving", options="-csearch_path=public") as db, bare.connect() as primary:
            recovery.wait_for_replay(primary, standby)
            assert differences(db, "t") == differences(db, "long") == findings(db, "files") == findings(db, "warehouse") == []


@pytest.mark.slow
def test_the_automatic_relocation_of_a_copied_warehouse_removes_the_former_files(bare: Bare, standby: Postgres) -> None:
    with new_database(bare.pg, "copied") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
        subprocess.run(["cp", "-aT", bare.warehouse, bare.pg.dir / "copied"], check=True)
        switch(db, bare.pg.dir / "copied")
    with bare.connect(dbname="copied", options="-csearch_path=public") as db:
        change(db, "t", "DELETE FROM {} WHERE id = 2")
        wait_until("the removal", lambda: not directory.exists())
        assert has_files(bare, standby, directory) == [False, False] and differences(db, "t") == []


@pytest.mark.slow
def test_files_that_are_renamed_while_in_use_reach_the_standby() -> None:
    """A table keeps its long names while the warehouse is a link, and gets short ones once that is in the data directory."""
    with Bare(SCRATCH / f"renamed-files-{os.getpid()}", **SETTINGS) as site, recovery.standby_of(site) as standby:
        subprocess.run(["mkdir", "-p", site.pg.dir / "disk", site.warehouse.parent], check=True, cwd="/", **site.pg.run_as())
        site.warehouse.symlink_to(site.pg.dir / "disk")
        with site.connect() as db:
            db.execute(f"SET coldfront.warehouse = '{site.pg.dir}/disk'")
            create_twins(db, "t")
            db.execute("RESET coldfront.warehouse")
            db.execute(RELOCATE, [f"{site.pg.dir}/disk"])
            assert "/metadata/" in str(metadata_file(db, "t"))
        site.warehouse.unlink()
        (site.pg.dir / "disk").rename(site.warehouse)
        with site.connect() as db, standby.connect() as reader:
            change(db, "t", "DELETE FROM {} WHERE id = 2")
            recovery.wait_for_replay(db, standby)
            assert "/metadata/" not in str(metadata_file(db, "t"))
            assert differences(reader, "t") == [] and not files(standby.data / "coldfront/warehouse/public")
