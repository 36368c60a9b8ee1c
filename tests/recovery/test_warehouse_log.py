"""The default warehouse goes through the WAL, so a standby has the files of its primary, whichever program wrote them."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pyarrow as pa
import pytest
import recovery
import stored
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import Postgres, wait_until
from stored import change, differences
from warehouse import files, findings, maintain, metadata_file, sql_catalog, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {**recovery.SETTINGS, "coldfront.drain_ms": "0"}
INSERT = "INSERT INTO {{}} SELECT i, md5(i::text) FROM generate_series({}, {}) AS i".format
CHANGES = ["UPDATE {} SET v = v || '+' WHERE id % 3 = 0", "DELETE FROM {0} WHERE id = (SELECT min(id) FROM {0})"]
RELOCATION_LOCK = "coldfront._database_key('coldfront_relocation')"
_numbers = itertools.count(1)


def contents(server: Postgres) -> dict[Path, bytes]:
    root = server.data / "coldfront/warehouse"
    return {file.relative_to(root): file.read_bytes() for file in files(root)}


def create(db: psycopg.Connection, name: str, rows: int = 50, key: str = "PRIMARY KEY") -> None:
    """Creates a table with a data file, a delete file and undrained changes, and its heap twin."""
    db.execute(f"CREATE TABLE {name} (id int {key}, v text) USING iceberg; CREATE TABLE {name}_was (LIKE {name})")
    change(db, name, INSERT(1, rows))
    for _ in range(2):
        db.execute("SELECT coldfront.drain(%s)", [name])
        change(db, name, *CHANGES)


@contextmanager
def cluster(**settings: str) -> Iterator[Bare]:
    with Bare(SCRATCH / f"warehouse-log-{os.getpid()}-{next(_numbers)}", **{**SETTINGS, **settings}) as made:
        yield made


class Pair:
    """A primary, and a standby in another directory that was made before any table."""

    def __init__(self, primary: Bare, standby: Postgres) -> None:
        self.primary, self.standby = primary.pg, standby

    def assert_in_step(self, db: psycopg.Connection, *tables: str) -> None:
        # The engine removes the files of a rollback after the statement has returned.
        recovery.wait_for_replay(db, self.standby)
        wait_until("the standby to have the files of the primary", lambda: contents(self.standby) == contents(self.primary))
        with self.standby.connect() as reader:
            assert {table: differences(reader, table) for table in tables} == dict.fromkeys(tables, [])


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with cluster() as primary, recovery.standby_of(primary) as standby:
        yield Pair(primary, standby)


@pytest.fixture
def db(pair: Pair) -> Iterator[psycopg.Connection]:
    with pair.primary.connect() as connection:
        yield connection


def test_a_standby_in_another_directory_reads_its_own_files(pair: Pair, db: psycopg.Connection) -> None:
    create(db, "plain")
    pair.assert_in_step(db, "plain")
    hidden = pair.primary.data / "coldfront/hidden"
    change(db, "plain", INSERT(100, 110))
    db.execute("SELECT coldfront.drain('plain')")
    recovery.wait_for_replay(db, pair.standby)
    (pair.primary.data / "coldfront/warehouse").rename(hidden)
    try:
        with pair.standby.connect() as reader:
            assert differences(reader, "plain") == []
            assert reader.execute("SELECT v = md5('104') FROM plain WHERE id = 104").fetchall() == [(True,)]
            assert reader.execute("SELECT count(*) FROM coldfront.snapshots('plain')").fetchone()[0] >= 3
            assert reader.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall() == []
    finally:
        hidden.rename(pair.primary.data / "coldfront/warehouse")


@pytest.mark.slow
def test_a_standby_checks_and_dumps_its_own_files(pair: Pair, db: psycopg.Connection) -> None:
    create(db, "checked")
    pair.assert_in_step(db, "checked")
    arguments = ["-h", "127.0.0.1", "-p", str(pair.standby.port), "-U", pair.standby.user, "--include-foreign-data=coldfront", pair.standby.dbname]
    assert pair.standby.tool("pg_dump", *arguments).stdout.count(db.execute("SELECT v FROM checked WHERE id = 7").fetchone()[0]) >= 2
    directory = pair.standby.data / "coldfront/warehouse" / metadata_file(db, "checked").parent.name
    moved = (directory / "data").rename(directory / "moved")
    with pair.standby.connect() as reader:
        found = findings(reader, "files")
    moved.rename(directory / "data")
    assert [severity for severity, *_ in found] == ["error"] and findings(db, "files") == []


@pytest.mark.slow
def test_maintenance_and_purges_reach_the_standby(pair: Pair, db: psycopg.Connection) -> None:
    before = set(contents(pair.primary))
    create(db, "kept")
    db.execute("SELECT coldfront.drain('kept'); SELECT coldfront.take_over('public', 'kept')")
    written = set(contents(pair.primary))
    maintain(pair.primary, db, "public.kept")
    assert written - set(contents(pair.primary)), "maintenance removed no file"
    pair.assert_in_step(db, "kept")
    directory = metadata_file(db, "kept").parent.name
    db.execute("SELECT coldfront.drop_iceberg_table('public', 'kept', true)")
    pair.assert_in_step(db)
    assert set(contents(pair.standby)) == before and not (pair.standby.data / "coldfront/warehouse" / directory).exists()


def test_files_that_no_commit_needs_leave_the_standby(pair: Pair, db: psycopg.Connection) -> None:
    create(db, "large", key="")
    db.execute("SET coldfront.bulk_rows = 100")
    with db.transaction(force_rollback=True):
        change(db, "large", INSERT(1000, 2000))
        # A commit of another session sends the WAL so far.
        with pair.primary.connect() as other:
            pair.assert_in_step(other, "large")
        staged = set(contents(pair.standby))
    pair.assert_in_step(db, "large")
    assert staged - set(contents(pair.standby)), "no file was logged before the commit"
    with db.transaction():
        with db.transaction(force_rollback=True):
            change(db, "large", INSERT(1000, 2000))
        change(db, "large", INSERT(3000, 4000))
    pair.assert_in_step(db, "large")


@pytest.mark.slow
def test_history_files_and_merged_manifests_reach_the_standby(pair: Pair, db: psycopg.Connection) -> None:
    create(db, "busy")
    db.execute("SELECT coldfront.set_write_path('public', 'busy', 'lake')")
    db.execute("DO $$ BEGIN FOR i IN 1001..1140 LOOP INSERT INTO busy VALUES (i); INSERT INTO busy_was VALUES (i); COMMIT; END LOOP; END $$")
    pair.assert_in_step(db, "busy")
    assert any(file.name.startswith("history-") for file in contents(pair.standby))


@pytest.mark.slow
def test_the_commits_of_other_programs_reach_the_standby(pair: Pair, db: psycopg.Connection) -> None:
    create(db, "shared")
    db.execute("SELECT coldfront.drain('shared')")
    with sql_catalog(pair.primary) as catalog:
        table = catalog.load_table("public.shared")
        with table.transaction() as both:
            for number in (900, 901):
                both.append(pa.Table.from_pylist([{"id": number, "v": "theirs"}], table.schema().as_arrow()))
    db.execute("INSERT INTO shared_was VALUES (900, 'theirs'), (901, 'theirs'), (902, 'raw')")
    db.execute("SELECT coldfront.raw_query($$INSERT INTO ice.public.shared VALUES (902, 'raw')$$)")
    db.execute("SELECT coldfront.raw_query('CREATE TABLE ice.public.scratch (id int)')")
    pair.assert_in_step(db, "shared")
    before = set(contents(pair.primary))
    db.execute("SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.scratch')")
    wait_until("the purge", lambda: before - set(contents(pair.primary)))
    pair.assert_in_step(db, "shared")


def logged_bytes(server: Postgres, start: str, end: str) -> int:
    """Returns the size of ColdFront's records between two positions, as pg_waldump counts it."""
    listing = server.tool("pg_waldump", "-p", str(server.data / "pg_wal"), "-s", start, "-e", end, "-r", "custom207").stdout
    return sum(map(int, re.findall(r"len \(rec/tot\): *\d+/ *(\d+)", listing)))


@pytest.mark.slow
@pytest.mark.parametrize("action", ["load", "drain", "compaction", "rollback_table"])
def test_a_commit_logs_little_more_than_its_new_files(pair: Pair, db: psycopg.Connection, action: str) -> None:
    name = f"sized_{action}"
    create(db, name, 2000, key="")
    db.execute("SELECT coldfront.drain(%s)", [name])
    (snapshot,) = db.execute("SELECT snapshot_id FROM coldfront.snapshots(%s) ORDER BY committed_at DESC LIMIT 1", [name]).fetchone()
    if action == "rollback_table":
        db.execute(f"TRUNCATE {name}")
    before, start = set(contents(pair.primary)), db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()[0]
    if action == "load":
        db.execute(INSERT(10_000, 90_000).format(name))
    elif action == "drain":
        db.execute(f"UPDATE {name} SET v = 'new' WHERE id = 7; SELECT coldfront.drain('{name}')")
    elif action == "compaction":
        recovery.run_program(pair.primary, "compactor", "run", "--table", f"public.{name}", "--task", "compact", "--min-input-files", "2")
    else:
        db.execute("SELECT coldfront.rollback_table(%s, %s::bigint)", [name, snapshot])
    (end,) = db.execute("SELECT pg_logical_emit_message(true, 'test', '')").fetchone()
    new = sum(len(content) for file, content in contents(pair.primary).items() if file not in before)
    assert 0 < new <= logged_bytes(pair.primary, start, end) <= 1.1 * new
    pair.assert_in_step(db)


@pytest.mark.slow
def test_a_promoted_standby_needs_nothing_of_its_primary() -> None:
    with cluster() as site, recovery.standby_of(site) as standby:
        with site.connect() as db:
            create(db, "t")
            db.execute("CREATE TABLE empty (id int) USING iceberg")
            recovery.create_table(db, "direct", "id int", "lake")
            recovery.wait_for_replay(db, standby)
        with standby.connect() as blocker, standby.connect() as old, standby.connect() as db:
            blocker.execute(f"SELECT coldfront._session_lock({RELOCATION_LOCK})")
            recovery.fail_over(site, standby)
            # The relocation cannot begin, which delays writers but no reader.
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT start")
            assert differences(db, "t") == differences(old, "t") == []
            assert db.execute("SELECT count(*) FROM t WHERE id = 7").fetchone() == (1,)
            writer = Running(standby.connect(), "DELETE FROM t WHERE id = 7; DELETE FROM t_was WHERE id = 7")
            waits_for(db, writer.pid)
            blocker.execute(f"SELECT coldfront._session_unlock({RELOCATION_LOCK})")
            writer.works()
            assert differences(db, "t") == differences(old, "t") == []
            assert db.execute("SELECT count(*) FROM t WHERE id = 7").fetchone() == (0,)
            # That snapshot knows the row only by the former name of its file.
            fails(old, "DELETE FROM t WHERE id = 8", "40001")
            fails(old, "ROLLBACK TO start; INSERT INTO direct VALUES (1)", "40001")
            old.execute("ROLLBACK")
            change(db, "t", INSERT(100, 110), *CHANGES)
            db.execute("SELECT coldfront.drain('t'); SELECT coldfront.raw_query('INSERT INTO ice.public.empty VALUES (1)')")
            maintain(standby, db, "public.t")
            assert differences(db, "t") == [] and db.execute("TABLE empty").fetchall() == [(1,)]
            assert db.execute("SELECT problem FROM coldfront.check('1 min') WHERE part <> 'durability'").fetchall() == []


@pytest.mark.slow
def test_more_writers_than_worker_slots_wait_for_the_relocation() -> None:
    with cluster() as site, recovery.standby_of(site) as standby:
        with site.connect() as db:
            create(db, "t")
            recovery.wait_for_replay(db, standby)
        with standby.connect() as blocker, standby.connect() as db:
            blocker.execute(f"SELECT coldfront._session_lock({RELOCATION_LOCK})")
            recovery.fail_over(site, standby)
            slots = int(db.execute("SHOW max_worker_processes").fetchone()[0])
            writers = [Running(standby.connect(), f"DELETE FROM t WHERE id = {n}; DELETE FROM t_was WHERE id = {n}") for n in range(10, 12 + slots)]
            for writer in writers:
                waits_for(db, writer.pid, ("Extension", "Lock"))
            blocker.execute(f"SELECT coldfront._session_unlock({RELOCATION_LOCK})")
            for writer in writers:
                writer.works()
            assert differences(db, "t") == []


@pytest.mark.slow
def test_a_standby_follows_the_relocation_of_its_new_primary() -> None:
    with cluster() as site:
        with site.connect() as db:
            create(db, "t")
        promoted = recovery.base_backup(site, "-R")
        promoted.start()
        follower = promoted.base_backup("follower", "--no-sync", "-R")
        with started(follower) as reader:
            lookup = "SELECT count(*) FROM t WHERE id = 7"
            assert differences(reader, "t") == [] and reader.execute(lookup).fetchone() == (1,)
            recovery.fail_over(site, promoted)
            with promoted.connect() as db:
                change(db, "t", "DELETE FROM {} WHERE id = 7")
                Pair(site, follower).assert_in_step(db, "t")
            assert differences(reader, "t") == [] and reader.execute(lookup).fetchone() == (0,)


@pytest.mark.slow
def test_crash_recovery_writes_the_files_that_the_disk_has_lost() -> None:
    with cluster() as site:
        with site.connect() as db:
            create(db, "t")
        site.pg.kill()
        before = contents(site.pg)
        first, second, *_ = sorted(site.warehouse.rglob("*.parquet"))
        first.unlink()
        os.truncate(second, 10)
        with started(site.pg) as db:
            assert contents(site.pg) == before and differences(db, "t") == []


@pytest.mark.slow
@pytest.mark.parametrize("way", ["on request", "by itself"])
def test_an_updated_cluster_sends_its_earlier_files(way: str) -> None:
    tables = ["kept.direct", "kept.undrained", "kept.events"]
    with stored.embedded("0.4.0") as site:
        standby = recovery.base_backup(site, "-R")
        # This is a standby that was made before the first table.
        shutil.rmtree(standby.data / "coldfront/warehouse")
        (standby.data / "coldfront.identity").unlink()
        with site.connect() as db, started(standby) as reader:
            db.execute("ALTER EXTENSION coldfront UPDATE")
            ((_, problem, remedy),) = findings(db, "protection")
            assert "have not gone through the WAL" in problem
            fails(db, "CALL coldfront.log_warehouse('0')", "22023")
            # At this rate, the call is canceled within its first file.
            db.execute("SET statement_timeout = '200ms'")
            fails(db, "CALL coldfront.log_warehouse('1 bytes')", "57014")
            db.execute("RESET statement_timeout")
            assert len(findings(db, "protection")) == 1
            if way == "on request":
                db.execute("CREATE ROLE operator IN ROLE coldfront_admin; SET ROLE operator")
                db.execute(remedy)
                db.execute("RESET ROLE")
            else:
                recovery.maintain_often(db)
                wait_until("the files to be logged", lambda: not db.execute("TABLE coldfront.unlogged_directory").rowcount)
            assert findings(db, "protection") == []
            recovery.wait_for_replay(db, standby)
            assert {table: differences(reader, table) for table in tables} == dict.fromkeys(tables, [])
            recovery.promote(standby)
            recovery.run_program(standby, "compactor", "verify", "--checksums")


@pytest.mark.slow
def test_check_reports_a_disabled_trigger_and_its_remedy_works(pair: Pair, db: psycopg.Connection) -> None:
    db.execute("ALTER TABLE coldfront_catalog.iceberg_tables DISABLE TRIGGER follow_change; SET coldfront.bulk_rows = 100")
    create(db, "unlogged", 1000, key="")
    ((severity, _, remedy),) = findings(db, "protection")
    for statement in remedy.splitlines():
        db.execute(statement)
    assert severity == "error" and findings(db, "protection") == []
    recovery.wait_for_replay(db, pair.standby)
    with pair.standby.connect() as reader:
        assert differences(reader, "unlogged") == []
    maintain(pair.primary, db, "public.unlogged")


@pytest.mark.slow
def test_files_that_were_copied_from_another_cluster_are_reported_until_they_are_logged(pair: Pair, db: psycopg.Connection) -> None:
    db.execute("CREATE DATABASE restored")
    with cluster() as other:
        with other.connect() as source:
            create(source, "t")
        connection = ["-h", "127.0.0.1", "-U", other.pg.user, "-p"]
        dump = other.pg.tool("pg_dump", *connection, str(other.pg.port), "-d", f"dbname={other.pg.dbname} options=-ccoldfront.dump_cold_rows=off").stdout
        pair.primary.tool("psql", *connection, str(pair.primary.port), "-v", "ON_ERROR_STOP=1", "restored", input=dump)
        with pair.primary.connect(dbname="restored") as early:
            early.execute("CALL coldfront.log_warehouse()")
        subprocess.run(["cp", "-aT", other.warehouse, pair.primary.data / "coldfront/warehouse"], check=True)
    with pair.primary.connect(dbname="restored") as restored, pair.standby.connect(dbname="restored") as reader:
        ((_, _, remedy),) = findings(restored, "protection")
        restored.execute(remedy)
        recovery.wait_for_replay(db, pair.standby)
        assert findings(restored, "protection") == differences(reader, "t") == []


@pytest.mark.slow
def test_check_reports_what_base_backups_cannot_copy() -> None:
    with cluster() as site, site.connect() as db:
        create(db, "t")
        assert findings(db, "protection") == findings(db, "warehouse") == []
        (site.warehouse / "lost+found").mkdir(mode=0)
        ((_, _, remedy),) = findings(db, "protection")
        subprocess.run(remedy, shell=True, check=True, cwd="/", **site.pg.run_as())
        site.warehouse.symlink_to(site.warehouse.rename(site.pg.dir / "elsewhere"))
        ((severity, problem, _),) = findings(db, "protection")
        assert severity == "error" and "symbolic link" in problem
        db.execute("CREATE TABLE events AS SELECT date '2020-01-01' AS day")
        tier = "CALL coldfront.tier_table('events', 'day', '1 month')"
        refusal = fails(db, tier, "55000").diag
        assert "symbolic link" in refusal.message_primary
        db.execute(refusal.message_hint.split("can run ")[1])
        db.execute(tier)
        assert findings(db, "protection") == []


@pytest.mark.slow
def test_a_restore_behind_a_symbolic_link_gives_heap_tables_with_all_rows() -> None:
    with cluster() as site, site.connect() as db:
        db.execute("""CREATE TABLE t (day date NOT NULL) PARTITION BY RANGE (day);
                      CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
                      CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO (MAXVALUE);
                      INSERT INTO t VALUES ('2020-01-05'), (current_date)""")
        db.execute("CALL coldfront.tier_table('t', hot_period => '1 month', method => 'partitions')")
        db.execute("CALL coldfront.archive_now('t')")
        dump = str(site.run_dir / "dump")
        site.pg.tool("pg_dump", "-d", db.info.dsn, "-Fc", "-f", dump)
        site.warehouse.symlink_to(site.warehouse.rename(site.pg.dir / "elsewhere"))
        db.execute("CREATE DATABASE restored")
        with site.connect(dbname="restored") as restored:
            errors = site.pg.tool("pg_restore", "-d", restored.info.dsn, dump, check=False).stderr
            assert errors.count("ERROR:") == 1 and "symbolic link" in errors
            assert restored.execute("SELECT count(*), (SELECT count(*) FROM coldfront.tiered_views) FROM public.t").fetchone() == (2, 0)


@pytest.mark.slow
def test_a_local_directory_is_refused_beside_a_standby_until_it_is_confirmed() -> None:
    with cluster() as site, site.connect() as db:
        warnings: list[str] = []
        db.add_notice_handler(lambda notice: warnings.append(notice.message_primary) if notice.severity == "WARNING" else None)
        db.execute(f"SET coldfront.warehouse = '{site.pg.dir}/lake'; CREATE TABLE alone (id int) USING iceberg")
        assert warnings == findings(db, "protection") == []
        db.execute(f"ALTER DATABASE {site.pg.dbname} SET coldfront.warehouse FROM CURRENT")
        tier = "CALL coldfront.tier_table('{}', 'ts', '1 month', method => '{}', dry_run => {})".format
        for method in "rows", "partitions":
            for table in method, f"early_{method}":
                db.execute(f"CREATE TABLE {table} (ts timestamptz NOT NULL) PARTITION BY RANGE (ts)")
                db.execute(f"CREATE TABLE {table}_old PARTITION OF {table} FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
                db.execute(f"INSERT INTO {table} VALUES ('2020-01-05')")
            db.execute(tier(f"early_{method}", method, False))
        db.execute("SELECT pg_create_physical_replication_slot('standby')")
        statements = ["CREATE TABLE t (id int) USING iceberg", tier("rows", "rows", True), tier("rows", "rows", False), tier("partitions", "partitions", False)]
        statements += ["CALL coldfront.archive_now('early_rows')", "CALL coldfront.archive_now('early_partitions')"]
        refusals = [fails(db, statement, "55000").diag for statement in statements]
        assert all("a standby on another machine will lack the cold rows" in refusal.message_primary for refusal in refusals)
        assert [severity for severity, *_ in findings(db, "protection")] == ["error"]
        db.execute("CALL coldfront.tier_table('early_rows', retention_period => '99 years')")
        with db.transaction(force_rollback=True):
            db.execute("SET LOCAL coldfront.warehouse = ''; CREATE TABLE logged (id int) USING iceberg")
        db.execute(refusals[0].message_hint.split("can run ")[1])
        for statement in statements:
            db.execute(statement)
        assert findings(db, "protection") == [] and not any("warehouse" in warning for warning in warnings)
