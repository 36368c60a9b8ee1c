"""Only the database that owns a table removes its files. A copy is not the owner; the result of a failover or of pg_upgrade is."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import psycopg
import pytest
import stored
from bare import Bare
from conftest import SCRATCH
from damage import flip
from probe import create, fails
from stack import PG_HOME, Postgres, wait_until
from warehouse import files, findings, maintain, metadata_file, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

FOREIGN = "belongs to another database"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    place = SCRATCH / f"owner-{os.getpid()}"
    with Bare(place, **{"fsync": "off", "coldfront.engine_wait_ms": "60s", "coldfront.warehouse": str(place / "pg/lake")}) as made:
        yield made


def fill(server: Bare | Postgres, *tables: str, dbname: str = "coldfront") -> None:
    with server.connect(dbname=dbname) as db:
        for table in tables:
            create(db, "public", table, "id bigint")
            db.execute(f"INSERT INTO public.{table} SELECT generate_series(1, 100)")


def assert_removes_nothing(server: Postgres, db: psycopg.Connection, table: str, was_owner: bool = False) -> None:
    directory = metadata_file(db, table).parents[1]
    before = files(directory)
    db.execute(f"DELETE FROM public.{table} WHERE id > 10")
    assert FOREIGN in maintain(server, db, f"public.{table}", check=False).stderr
    for statement in (f"DROP TABLE public.{table}", f"SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.{table}')"):
        assert FOREIGN in str(fails(db, statement, "55000"))
    take_over = f"SELECT coldfront.take_over('public', '{table}')"
    remedy = next(remedy for _, problem, remedy in findings(db, "tables") if take_over in problem)
    assert "SELECT coldfront.make_independent();" in remedy and remedy.startswith("--") == was_owner
    assert files(directory) >= before


def assert_owns(server: Postgres, db: psycopg.Connection, table: str) -> None:
    directory = metadata_file(db, table).parents[1]
    maintain(server, db, f"public.{table}")
    db.execute(f"DROP TABLE public.{table}")
    db.execute("SELECT coldfront.purge_dropped_table('public', %s)", [table])
    assert not directory.exists()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["template", "dump"])
def test_a_copy_in_the_same_cluster(bare: Bare, kind: str) -> None:
    table, pg = f"by_{kind}", bare.pg
    fill(bare, table, "adopted")
    with bare.connect() as db:
        db.execute("SELECT coldfront.release_iceberg_table('public', 'adopted')")
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'adopted', p_writable => true)")
    with bare.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE {table} TEMPLATE {pg.dbname if kind == 'template' else 'template0'}")
    if kind == "dump":
        address = ["-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user]
        dump = pg.tool("pg_dump", *address, f"dbname={pg.dbname} options=-ccoldfront.dump_cold_rows=off").stdout
        pg.tool("psql", *address, "-v", "ON_ERROR_STOP=1", table, input=dump)
    with bare.connect() as db, bare.connect(dbname=table) as copy:
        for name in table, "adopted":
            db.execute(f"INSERT INTO {name} VALUES (0)")
            assert_removes_nothing(pg, copy, name)
            copy.execute("SELECT coldfront.drop_iceberg_table('public', %s, false)", [name])
            assert db.execute(f"SELECT sum(id) FROM {name}").fetchone() == (5050,)
            assert_owns(pg, db, name)
        copy.close()
        db.execute(f"DROP DATABASE {table} (FORCE)")


@pytest.mark.slow
def test_the_call_after_a_move_leaves_a_template_copy_a_copy(bare: Bare) -> None:
    fill(bare, "shared", "restored")
    with bare.connect() as db:
        db.execute("DROP TABLE restored")
    with bare.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE staging TEMPLATE {bare.pg.dbname}")
        with bare.connect() as db, bare.connect(dbname="staging") as copy:
            for database in db, copy:
                database.execute("UPDATE coldfront.server_identity SET machine = 'other'; SELECT coldfront.take_over()")
                assert findings(database, "copies") == []
            db.execute("SELECT coldfront.undrop_table('public', 'restored')")
            copy.execute("SELECT coldfront.take_over()")
            assert FOREIGN in str(fails(copy, "SELECT coldfront.purge_dropped_table('public', 'restored')", "55000"))
            assert_removes_nothing(bare.pg, copy, "shared")
            copy.close()
            admin.execute("DROP DATABASE staging (FORCE)")
            for table in "shared", "restored":
                assert_owns(bare.pg, db, table)


def test_a_copy_does_not_purge_a_table_that_was_away_during_its_drop(bare: Bare) -> None:
    fill(bare, "away")
    with bare.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE away TEMPLATE {bare.pg.dbname}")
        with bare.connect(dbname="away") as copy:
            directory = metadata_file(copy, "away").parents[1]
            moved = directory.rename(directory.with_name("unmounted"))
            copy.execute("DROP TABLE away")
            moved.rename(directory)
            assert FOREIGN in str(fails(copy, "SELECT coldfront.purge_dropped_table('public', 'away')", "55000"))
        admin.execute("DROP DATABASE away (FORCE)")


@pytest.mark.slow
def test_a_base_backup_removes_nothing_until_it_takes_over(bare: Bare) -> None:
    fill(bare, "drill")
    server = bare.pg.base_backup("drill", "--no-sync")
    # A stopped original may be started again.
    bare.pg.stop()
    with started(server) as copy:
        assert_removes_nothing(server, copy, "drill")
        fill(server, "its_own")
        assert_owns(server, copy, "its_own")
        copy.execute("SELECT coldfront.take_over('public', 'drill')")
        bare.pg.start()
        with bare.connect() as db:
            assert_removes_nothing(bare.pg, db, "drill", was_owner=True)
        assert_owns(server, copy, "drill")


@pytest.mark.slow
def test_a_damaged_owner_mark_stops_removals_until_it_is_written_again(bare: Bare) -> None:
    fill(bare, "marked")
    with bare.connect() as db:
        take_over = "SELECT coldfront.take_over('public', 'marked')"
        db.execute(take_over)
        (uuid,) = db.execute("SELECT table_uuid FROM coldfront.tiered_views WHERE table_name = 'marked'").fetchone()
        mark = bare.pg.dir / f"lake/coldfront/owners/metadata/{uuid}.stats"
        assert mark.read_text().startswith('{"coldfront-checksum":')
        # This bit is in the checksum itself, so the mark still has the right name.
        flip(mark, 8 * len('{"coldfront-checksum":"'))
        assert_removes_nothing(bare.pg, db, "marked", was_owner=True)
        db.execute(take_over)
        maintain(bare.pg, db, "public.marked")


@pytest.mark.slow
def test_a_copy_does_not_become_the_owner_by_adopting_a_table(bare: Bare) -> None:
    release = "SELECT coldfront.release_iceberg_table('public', %s)"
    ways = {"released": release, "spared": "SELECT coldfront.drop_iceberg_table('public', %s, false)"}
    fill(bare, *ways)
    with bare.connect() as db:
        # An adopted table has no token.
        for table in ways:
            db.execute(release, [table])
            db.execute("SELECT coldfront.adopt_iceberg_table('public', %s, p_writable => true)", [table])
        server = bare.pg.base_backup("adopting", "--no-sync")
        fill(bare, "registered")
        with started(server) as copy:
            for table, way in ways.items():
                copy.execute(way, [table])
            register = "INSERT INTO coldfront_catalog.iceberg_tables VALUES ('ice', 'public', 'registered', %s, NULL, 'TABLE')"
            copy.execute(register, [str(metadata_file(db, "registered"))])
            for table in [*ways, "registered"]:
                db.execute(f"INSERT INTO {table} VALUES (1)")
                assert FOREIGN in str(fails(copy, f"SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.{table}')", "55000"))
                copy.execute("SELECT coldfront.adopt_iceberg_table('public', %s)", [table])
                assert FOREIGN in maintain(server, copy, f"public.{table}", check=False).stderr
                assert db.execute(f"SELECT sum(id) FROM {table}").fetchone() == (5051,)
                assert_owns(bare.pg, db, table)


@pytest.mark.slow
def test_an_interrupted_drop_spares_a_table_that_a_backup_has_taken_over(bare: Bare) -> None:
    fill(bare, "rescued")
    server = bare.pg.base_backup("rescue", "--no-sync")
    bare.kill_after_commit_record("SET coldfront.recovery_window = 0; DROP TABLE rescued")
    with started(server) as copy:
        copy.execute("CREATE ROLE keeper IN ROLE coldfront_admin; SET ROLE keeper")
        copy.execute("SELECT coldfront.take_over('public', 'rescued'); RESET ROLE")
        bare.pg.start()
        with bare.connect() as db:
            assert db.execute("SELECT to_regclass('rescued')").fetchone() == (None,)
            wait_until("the drop to be given up", lambda: not db.execute("TABLE coldfront.pending_drop").fetchall())
        assert copy.execute("SELECT sum(id) FROM rescued").fetchone() == (5050,)


@pytest.mark.slow
def test_a_base_backup_of_0_2_0_is_a_copy_once_the_original_is_updated() -> None:
    with stored.embedded("0.2.0", **{"coldfront.engine_wait_ms": "60s"}) as old:
        old.pg.stop()
        old.pg.settings["coldfront.warehouse"] = str(old.warehouse.rename(old.pg.dir / "lake"))
        old.pg.start()
        with started(old.pg.base_backup("earlier", "--no-sync")) as copy, old.connect() as db:
            for database in copy, db:
                database.execute("ALTER EXTENSION coldfront UPDATE")
            assert FOREIGN in str(fails(copy, "DROP TABLE kept.direct", "55000"))
            assert stored.differences(db, "kept.direct") == []
            db.execute("DROP TABLE kept.direct")


@pytest.mark.slow
def test_a_standby_that_is_promoted_beside_its_primary_is_a_copy(bare: Bare) -> None:
    fill(bare, "beside")
    server = bare.pg.base_backup("beside", "--no-sync", "-R")
    with started(server) as copy:
        copy.execute("SELECT pg_promote()")
        assert_removes_nothing(server, copy, "beside")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["failover", "pg_upgrade"])
def test_a_successor_owns_the_tables_and_the_former_server_does_not(bare: Bare, kind: str) -> None:
    table, old = f"by_{kind}", bare.pg
    fill(bare, table)
    if kind == "failover":
        new = old.base_backup(kind, "--no-sync", "-R")
        old.kill()
    else:
        old.stop()
        new = Postgres(bare.dir / kind, bare.run_dir, {}, old.settings)
        new.init()
        new.configure()
        options = ["-b", PG_HOME / "bin", "-d", old.data, "-D", new.data, "-s", bare.run_dir, "-U", new.user, "--no-sync"]
        subprocess.run([PG_HOME / "bin/pg_upgrade", *options], cwd=new.dir, check=True, **new.run_as())
    with started(new) as db:
        db.execute("SELECT pg_promote() WHERE pg_is_in_recovery()")
        marked = "SELECT has_marked AND server = coldfront._server_id() FROM coldfront.server_identity"
        wait_until("the owner marks to change", lambda: db.execute(marked).fetchone()[0], tail=new.log)
        old.start()
        with bare.connect() as former:
            assert_removes_nothing(old, former, table, was_owner=True)
        db.execute("SELECT coldfront.take_over()")
        assert_owns(new, db, table)


def test_a_base_backup_does_not_drop_a_table_of_a_rest_catalog(stack, db, schema) -> None:
    create(db, schema, "t", "id bigint")
    db.execute("INSERT INTO t VALUES (1)")
    server = stack.pg.base_backup("not-the-owner", "--no-sync", **{"coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"})
    with started(server) as copy:
        assert FOREIGN in str(fails(copy, f"DROP TABLE {schema}.t", "55000"))
        assert FOREIGN in maintain(server, copy, f"{schema}.t", check=False).stderr
        copy.execute("SELECT coldfront.drop_iceberg_table(%s, 't', false)", [schema])
    assert db.execute("TABLE t").fetchall() == [(1,)]
