"""Erasing deleted rows. The judges are a search of all stored bytes for a marker, and a heap twin."""

from __future__ import annotations

import itertools
import os
import re
import secrets
import shutil
import threading
import time
from contextlib import contextmanager

import lake
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from mesh import Mesh
from probe import Running, fails, write_small_files
from recovery import promote, run_program, standby_of, wait_for_replay
from stack import wait_until
from table_kinds import KINDS, Table, drain, make_cold
from traces import Traces, lake_files, warehouse_files

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {"coldfront.drain_ms": "0", "autovacuum": "off", "coldfront.engine_cache_size_mb": "32", "wal_receiver_status_interval": "1"}
ERASE = "CALL coldfront.erase_deleted_rows('t')"
NUMBERS = itertools.count(1)
EVERYWHERE = {"data file", "manifest", "heap", "statistics"}
both_catalogs = pytest.mark.parametrize("site", ["embedded", "rest"], indirect=True)
rest = pytest.mark.parametrize("site", ["rest"], indirect=True)


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"erasure-{os.getpid()}", **STACK_SETTINGS) as server:
        yield server


@pytest.fixture
def site(request):
    return request.getfixturevalue("own_stack" if getattr(request, "param", "embedded") == "rest" else "bare")


class Case:
    """The table t of an ordinary role, whose rows 1 and 2 have a marker. Row 1 is cold, and row 2 is hot where a table can have that."""

    def __init__(self, site, admin: psycopg.Connection, db: psycopg.Connection, directory) -> None:
        self.site, self.admin, self.db, self.schema = site, admin, db, f"erasure_{next(NUMBERS)}"
        self.archiver, self.compactor = Archiver(site, directory), Compactor(site, directory)
        # It sorts first, so it is a bound of its files and of the statistics.
        self.marker = "!" + secrets.token_hex(6)
        self.traces, self.notes = Traces(site, self.marker, f"{self.schema}/"), []
        admin.execute(f"CREATE ROLE {self.schema} IN ROLE coldfront_admin; CREATE SCHEMA {self.schema} AUTHORIZATION {self.schema}")
        admin.execute(f"SET search_path = {self.schema}")
        db.execute(f"SET ROLE {self.schema}; SET search_path = {self.schema}; SET statement_timeout = '3min'")
        db.add_notice_handler(lambda notice: self.notes.append(notice.message_primary))

    def create(self, kind: str = "wal") -> Case:
        self.table = Table(self.schema, "t", KINDS[kind])
        columns = "id int NOT NULL, v text, ts date NOT NULL DEFAULT '2020-06-01'"
        self.admin.execute(f"SET ROLE {self.schema}; {self.table.create(columns)}; CREATE TABLE twin ({columns}); RESET ROLE")
        self.both("INSERT INTO {t} VALUES (1, '{marker}'); INSERT INTO {t} VALUES (2, '{marker}', '2100-01-01')")
        self.both("INSERT INTO {t} SELECT i, md5(i::text), date '2020-06-01' + i % 2 * 30000 FROM generate_series(3, 60) AS i")
        make_cold(self.admin, self.archiver, [self.table])
        self.db.execute("CREATE INDEX by_v ON t (v)")
        self.db.execute("ANALYZE t")
        self.admin.execute(f"REVOKE coldfront_admin FROM {self.schema}")
        return self

    def both(self, statement: str) -> None:
        self.db.execute(statement.format(t="t", marker=self.marker))
        self.db.execute(statement.format(t="twin", marker="other"))

    def delete(self) -> None:
        self.both("UPDATE {t} SET v = 'changed' WHERE id = 2; DELETE FROM {t} WHERE id = 1")

    def compare(self, db: psycopg.Connection | None = None) -> None:
        rows = [(db or self.db).execute(f"SELECT * FROM {self.schema}.{name} ORDER BY id").fetchall() for name in ("t", "twin")]
        assert rows[0] == rows[1]

    def erase(self, call: str = ERASE) -> None:
        self.db.execute(call)
        # Reading comes first, because it fills the cache and the indexes again.
        self.compare()
        assert self.traces.places() == set()

    def iceberg(self):
        return lake.catalog(self.site.environment()).load_table((self.schema, "t"))

    def directory(self):
        query = "SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE (table_namespace, table_name) = (%s, 't')"
        return self.site.warehouse / self.admin.execute(query, [self.schema]).fetchone()[0].split("/")[-2]

    @contextmanager
    def unchanged(self):
        before = lake_files(self.site, f"{self.schema}/")
        yield
        assert lake_files(self.site, f"{self.schema}/") == before


@pytest.fixture
def case(site, tmp_path):
    with site.connect() as admin, site.connect() as db:
        made = Case(site, admin, db, tmp_path)
        yield made
    with site.connect() as admin:
        admin.execute("DELETE FROM coldfront.partition_config WHERE schema_name = %s", [made.schema])


def statement_in(error: psycopg.Error) -> str:
    return re.search(r"(SELECT|CALL) .*;", error.diag.message_hint).group()


@pytest.mark.slow(keep=["wal-rest", "rows-embedded"])
@both_catalogs
@pytest.mark.parametrize("kind", KINDS)
def test_nothing_is_left_of_deleted_rows(case, kind):
    case.create(kind)
    case.db.execute("SELECT * FROM t")
    case.delete()
    expected = EVERYWHERE | {"index"} | ({"cache"} if not isinstance(case.site, Bare) else set())
    assert case.traces.places() == expected
    case.erase()
    recovery = "can still restore" if isinstance(case.site, Bare) else "cannot read the cold rows"
    copies = "other tables and databases" if isinstance(case.site, Bare) else "a copy of this database"
    assert all(loss in " ".join(case.notes) for loss in ("time travel and rollback", recovery, copies))
    assert case.notes[-1].endswith(f"{case.schema}.t are erased")
    assert case.admin.execute("SELECT count(*) > 0 FROM pg_stats WHERE tablename LIKE %s", [f"{case.schema}.t%"]).fetchone() == (True,)
    case.both("DELETE FROM {t} WHERE id = 4; INSERT INTO {t} VALUES (100, 'new')")
    assert case.db.execute("SELECT id FROM t WHERE v = md5('6')").fetchall() == [(6,)]
    case.compare()
    assert case.admin.execute("SELECT problem FROM coldfront.check() WHERE severity = 'error'").fetchall() == []
    run_program(case.site.pg, "compactor", "verify", "--table", f"{case.schema}.t{'_old' * (kind in ('partitioned-wal', 'partitioned-rows'))}")


@pytest.mark.slow
def test_a_dry_run_and_refusals_change_nothing(case):
    case.create("lake").delete()
    db, admin = case.db, case.admin
    with case.unchanged():
        db.execute("CALL coldfront.erase_deleted_rows('t', dry_run => true)")
        assert re.search(r"1 of the \d data files .* would be rewritten.*would lose its snapshots so far \(\d\).*VACUUM FULL", " ".join(case.notes))
        fails(db, "CALL coldfront.erase_deleted_rows('twin')", "42809")
        fails(db, "CALL coldfront.erase_deleted_rows(NULL)", "22023")
        fails(db, "CALL coldfront.erase_deleted_rows('t', max_wait => '0')", "22023")
        with db.transaction(force_rollback=True):
            fails(db, ERASE, "25001")
        admin.execute(f"CREATE ROLE {case.schema}_other; GRANT ALL ON SCHEMA {case.schema} TO PUBLIC; GRANT ALL ON t TO PUBLIC")
        admin.execute(f"SET ROLE {case.schema}_other")
        fails(admin, ERASE, "42501")
        admin.execute("RESET ROLE")
        reader = case.site.connect()
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        error = fails(db, "CALL coldfront.erase_deleted_rows('t', max_wait => '1s')", "55006")
        assert f"process {reader.info.backend_pid} " in error.diag.message_primary
    admin.execute(statement_in(error))
    assert case.traces.places() >= EVERYWHERE - {"heap"}
    case.erase()
    assert db.execute("SELECT is_current FROM coldfront.snapshots('t')").fetchall() == [(True,)]


def test_an_erasure_gives_way_to_a_transaction_that_waits_for_it(case):
    """The erasure would otherwise wait for that transaction until max_wait has passed."""
    case.create("partitions-wal").delete()
    with case.site.connect() as untiering:
        untiering.execute("BEGIN; SELECT pg_current_xact_id()")
        erasure = Running(case.db, "CALL coldfront.erase_deleted_rows('t', max_wait => '1 hour')")
        waits = "SELECT FROM pg_stat_activity WHERE query ~ '_erasure_blocker' AND pid <> pg_backend_pid()"
        wait_until("the erasure to wait", lambda: case.admin.execute(waits).rowcount)
        untiering.execute(f"CALL coldfront.untier_table('{case.schema}.t'); COMMIT")
        assert f"process {untiering.info.backend_pid} waits for the erasure" in str(erasure.fails("40P01"))
    case.compare()


@pytest.mark.slow
def test_a_copy_does_not_erase_the_files_of_its_original(tmp_path):
    with Bare(SCRATCH / f"erasure-copy-{os.getpid()}", **STACK_SETTINGS) as site:
        with site.connect() as admin, site.connect() as db:
            case = Case(site, admin, db, tmp_path).create("lake")
            case.delete()
        with site.connect(dbname="postgres") as admin:
            admin.execute(f"CREATE DATABASE copy TEMPLATE {site.pg.dbname}")
        with site.connect(dbname="copy") as copy, case.unchanged():
            for arguments in ("", ", dry_run => true"):
                error = fails(copy, f"CALL coldfront.erase_deleted_rows('{case.schema}.t'{arguments})", "55000")
                assert "belongs to another database" in error.diag.message_primary


@pytest.mark.slow
@pytest.mark.parametrize("how", ["TRUNCATE {t}", "DELETE FROM {t}"])
def test_an_emptied_table_keeps_no_statistics(case, how):
    case.create().both(how)
    assert case.traces.places() >= EVERYWHERE
    case.erase()


@pytest.mark.slow
def test_history_files_are_given_up(case):
    case.create("lake").delete()
    for number in range(135):
        case.both(f"INSERT INTO {{t}} VALUES ({100 + number}, 'more')")
    assert list(case.directory().glob("history-*"))
    (first,) = case.db.execute("SELECT snapshot_id FROM coldfront.snapshots('t') LIMIT 1").fetchone()
    assert case.traces.places() >= EVERYWHERE
    case.erase()
    assert not list(case.directory().glob("history-*")) and len(list(case.directory().glob("*.metadata.json"))) == 1
    fails(case.db, f"SELECT * FROM coldfront.at_snapshot(NULL::t, {first})", "42704")
    for number in range(15):
        case.both(f"INSERT INTO {{t}} VALUES ({300 + number}, 'later')")
    assert case.db.execute("SELECT count(*) FROM coldfront.snapshots('t')").fetchone() == (16,)
    run_program(case.site.pg, "compactor", "run", "--table", f"{case.schema}.t")
    case.compare()


@pytest.mark.slow
@rest
def test_tags_go_and_branches_and_shared_files_are_refused(case):
    case.create("lake")
    table = case.iceberg()
    old = table.current_snapshot().snapshot_id
    table.manage_snapshots().create_tag(old, "audit").create_branch(old, "staging").commit()
    case.delete()
    with case.unchanged():
        assert '"staging"' in fails(case.db, ERASE, "55000").diag.message_primary
    case.iceberg().manage_snapshots().remove_branch("staging").commit()
    case.iceberg().transaction().set_properties({"write.data.path": f"{table.location()}-elsewhere"}).commit_transaction()
    with case.unchanged():
        assert "outside its location" in fails(case.db, ERASE, "55000").diag.message_primary
    case.iceberg().transaction().remove_properties("write.data.path").set_properties({"gc.enabled": "false"}).commit_transaction()
    with case.unchanged():
        error = fails(case.db, ERASE, "55000")
    case.admin.execute(statement_in(error))
    assert case.traces.places() >= EVERYWHERE
    case.erase()
    assert any("its tags (audit)" in note for note in case.notes)
    table = case.iceberg()
    assert list(table.refs()) == ["main"] and table.scan().to_arrow().num_rows == 59


@pytest.mark.slow
def test_orphans_go_unless_another_program_may_commit_them(case):
    case.create("lake")
    data = case.directory() / "data"
    source = next(path for path in data.iterdir() if case.traces.in_lake({path.name: path.read_bytes()}))
    case.delete()
    for name in ("0a1b2c3d-0000-4000-8000-00000000000f.parquet", "0a1b2c3d-0000-4000-8000-00000000001f.parquet#1", "old.parquet", "00000-0-spark.parquet"):
        shutil.copy(source, data / name)
    os.utime(data / "old.parquet", (time.time() - 4000,) * 2)
    with case.unchanged():
        error = fails(case.db, ERASE, "55000")
    assert "00000-0-spark.parquet" in error.diag.message_primary
    case.erase(statement_in(error))


@pytest.mark.slow
def test_rows_above_the_cutoff_and_unfinished_ranges(case):
    case.create("partitions-lake")
    name = f"{case.schema}.t"
    case.archiver.pause_at("restored", "restore", "--table", name, "--from=-infinity").kill()
    case.delete()
    case.archiver.pause_at("exported", "run", "--table", name).kill()
    with case.unchanged():
        assert "being archived" in fails(case.db, ERASE, "55000").diag.message_primary
    case.archiver.call("set", "--table", name, "--enabled", "false")
    assert case.traces.places() >= EVERYWHERE
    case.erase()


@pytest.mark.slow
def test_rollups_and_the_summary(case):
    case.create("rows")
    case.db.execute("CREATE INDEX ON t (id)")
    case.db.execute("CALL coldfront.create_rollup('daily', 'SELECT ts, v, count(*) AS n FROM t GROUP BY 1, 2')")
    case.db.execute("CALL coldfront.create_rollup('firsts', 'SELECT ts, min(v) AS v FROM daily GROUP BY 1')")
    case.db.execute("CALL coldfront.refresh_rollup('firsts')")
    case.db.execute("CREATE STATISTICS pairs (mcv) ON v, ts FROM t; ANALYZE t")
    case.delete()
    case.both("DELETE FROM {t} WHERE id = 60")
    summary = "SELECT columns FROM coldfront.lake_summary WHERE iceberg_table LIKE %s", [f'%"{case.schema}"%']
    drain(case.admin, case.table)
    assert "60" in case.admin.execute(*summary).fetchone()[0]
    case.admin.execute("ALTER VIEW firsts OWNER TO CURRENT_USER")
    error = fails(case.db, ERASE, "42501")
    assert case.traces.places() >= EVERYWHERE
    case.admin.execute(statement_in(error))
    assert case.traces.places() == set()
    assert "60" not in case.admin.execute(*summary).fetchone()[0]
    assert case.db.execute("SELECT sum(n) FROM daily").fetchone() == (58,)


@pytest.mark.slow
@both_catalogs
def test_a_standby_follows(case):
    case.create()
    with standby_of(case.site) as standby, standby.connect() as reader:
        reader.execute(f"SELECT coldfront.prewarm('{case.schema}.by_v'), count(v) FROM {case.schema}.t")
        if isinstance(case.site, Bare):
            # The primary has removed such a file after a failed COMMIT.
            data = standby.data / case.directory().relative_to(case.site.pg.data) / "data"
            shutil.copy(next(data.iterdir()), data / "stray.parquet")
        case.delete()
        assert case.traces.places() >= EVERYWHERE
        assert case.traces.on_server(standby) >= {"heap", "index"} | (set() if isinstance(case.site, Bare) else {"cache"})
        fails(reader, f"CALL coldfront.erase_deleted_rows('{case.schema}.t')", "25006")
        case.erase()
        wait_for_replay(case.admin, standby)
        wait_until("the standby's engine to follow", lambda: not list((standby.data / "coldfront/erasures").iterdir()))
        case.compare(reader)
        if isinstance(case.site, Bare):
            assert warehouse_files(standby) == warehouse_files(case.site.pg)
            # A standby writes its buffers only at a restartpoint, which needs a new checkpoint.
            promote(standby)
            case.compare(reader)
        assert case.traces.on_server(standby) == set()


@pytest.mark.slow
@pytest.mark.parametrize("sign", ["link", "later metadata"])
def test_a_standby_spares_a_warehouse_that_may_be_shared(case, sign):
    case.create().delete()
    with standby_of(case.site) as standby:
        warehouse = standby.data / "coldfront/warehouse"
        later = warehouse / case.directory().name / ("data/later.parquet" if sign == "link" else "00099-later.metadata.json")
        later.touch()
        if sign == "link":
            warehouse.symlink_to(warehouse.rename(standby.dir / "elsewhere"))
        case.erase()
        wait_for_replay(case.admin, standby)
        assert later.exists() and "an erasure leaves 1 other files" in standby.log.read_text()


@pytest.mark.slow
@both_catalogs
@pytest.mark.parametrize("point", ["rewritten", "committed", "expired", "listed", "removing"])
def test_a_second_call_completes_a_killed_one(case, point):
    case.create().delete()
    assert case.traces.places() >= EVERYWHERE
    paused = case.compactor.pause_at(point, "erase", "--table", f"{case.schema}.t")
    paused.kill()
    if point == "expired":
        case.site.pg.kill()
        case.site.pg.start()
        case.db = case.site.connect(options=f"-c search_path={case.schema}")
    case.compare()
    case.erase()


@pytest.mark.slow
@both_catalogs
@pytest.mark.parametrize("kind", ["wal", "lake"])
def test_writers_and_readers_continue(case, kind):
    case.create(kind).delete()
    assert case.traces.places() >= EVERYWHERE
    stop, errors, rounds = threading.Event(), [], []

    def write(first: int) -> None:
        with case.site.connect(options=f"-c search_path={case.schema} -c statement_timeout=2min") as db:
            for number in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count(first, 2)):
                change = f"INSERT INTO {{t}} VALUES ({number + 100}, 'new'); UPDATE {{t}} SET v = '{number}' WHERE id = {number % 50 + 4}"
                try:
                    db.execute(f"{change.format(t='t')}; {change.format(t='twin')}")
                    assert db.execute("SELECT (SELECT count(*) FROM t) = (SELECT count(*) FROM twin)").fetchone() == (True,)
                    rounds.append(number)
                except (psycopg.Error, AssertionError) as error:
                    errors.append(error)

    writers = [threading.Thread(target=write, args=(first,), daemon=True) for first in range(2)]
    for writer in writers:
        writer.start()
    try:
        for _ in range(2):
            case.db.execute(ERASE)
    finally:
        stop.set()
        for writer in writers:
            writer.join(150)
    assert errors == [] and len(rounds) > 2
    assert case.traces.places() == set()
    case.compare()


@pytest.mark.slow
@both_catalogs
def test_the_uncommitted_files_of_a_writer_stay(case):
    case.create().delete()
    case.db.execute("DROP INDEX by_v")
    drain(case.admin, case.table)
    write_small_files(case.admin, case.schema, "t")
    is_waiting = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'coldfront-compactor' AND query ~ '_erasure_blocker'"
    has_expired = "SELECT array_agg(summary ->> 'coldfront.task') = '{erase}' FROM coldfront.snapshots('t')"
    with case.site.connect() as reader, case.site.connect(options=f"-c search_path={case.schema}") as writer:
        # The writer begins while the erasure waits for the reader, so only the later waits can protect it.
        reader.execute("BEGIN; SELECT 1")
        call = Running(case.db, ERASE)
        wait_until("the first wait", lambda: case.admin.execute(is_waiting).fetchone())
        before = set(lake_files(case.site, f"{case.schema}/"))
        writer.execute("BEGIN")
        writer.execute("INSERT INTO t SELECT i, md5(i::text) FROM generate_series(101, 520100) AS i")
        wait_until("a complete file", lambda: any(name.endswith(".parquet") for name in set(lake_files(case.site, f"{case.schema}/")) - before))
        reader.execute("COMMIT")
        wait_until("the snapshots to expire", lambda: case.admin.execute(has_expired).fetchone()[0])
        wait_until("the second wait", lambda: case.admin.execute(is_waiting).fetchone())
        writer.execute("COMMIT")
        call.works(120)
    assert case.db.execute("SELECT count(DISTINCT v) FROM t WHERE id > 100").fetchone() == (520_000,)
    assert case.traces.places() == set()


@pytest.mark.slow
def test_each_server_of_a_mesh_erases_its_own_traces(tmp_path):
    with Mesh(SCRATCH / f"erasure-mesh-{os.getpid()}", 2, **STACK_SETTINGS) as mesh, mesh.connect(0) as admin, mesh.connect(0) as db, mesh.connect(1) as peer:
        case = Case(mesh.stack, admin, db, tmp_path)
        peer.execute(f"CREATE ROLE {case.schema}; CREATE SCHEMA {case.schema} AUTHORIZATION {case.schema}")
        case.create()
        wait_until("the index", lambda: peer.execute(f"SELECT to_regclass('{case.schema}.by_v')").fetchone()[0])
        peer.execute(f"ANALYZE {case.schema}.t")
        case.delete()
        assert case.traces.places() >= EVERYWHERE
        case.erase()
        assert any("repeat the call there" in note for note in case.notes)
        assert case.traces.on_server(mesh.servers[1]) >= {"statistics", "cache"}
        peer.execute(f"CALL coldfront.erase_deleted_rows('{case.schema}.t')")
        assert peer.execute(f"SELECT * FROM {case.schema}.t ORDER BY id").fetchall() == db.execute("SELECT * FROM twin ORDER BY id").fetchall()
        assert case.traces.on_server(mesh.servers[1]) == set()
        case.both("DELETE FROM {t} WHERE id = 4")
        case.compare()


@pytest.mark.slow
def test_the_command_needs_a_superuser(case):
    case.create().delete()
    case.admin.execute(f"CREATE ROLE {case.schema}_program LOGIN; SELECT coldfront.grant_maintenance('{case.schema}_program')")
    case.admin.execute(f"GRANT USAGE ON SCHEMA {case.schema} TO PUBLIC")
    erase = "erase", "--table", f"{case.schema}.t"
    dsn = f"postgres://{case.schema}_program@127.0.0.1:{case.site.pg.port}/{case.site.pg.dbname}"
    with case.unchanged():
        assert "needs a superuser" in case.site.pg.tool("coldfront-compactor", "--dsn", dsn, *erase, check=False, timeout=120).stderr
    assert case.traces.places() >= EVERYWHERE
    assert run_program(case.site.pg, "compactor", *erase).stdout.endswith("are erased\n")
    assert case.traces.places() == set()


@pytest.mark.slow
def test_a_password_is_no_obstacle_and_a_cancel_locks_the_role_again(case):
    case.create().delete()
    rules = case.site.pg.data / "pg_hba.conf"
    usual = rules.read_text()
    can_log_in = "SELECT 1 FROM pg_roles WHERE rolname = 'coldfront_auto_maintenance' AND rolcanlogin"
    compactor = "SELECT 1 FROM pg_stat_activity WHERE usename = 'coldfront_auto_maintenance'"
    with case.site.connect() as reader:
        try:
            rules.write_text("local all all scram-sha-256\n")
            case.admin.execute("SELECT pg_reload_conf()")
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            call = Running(case.db, ERASE)
            wait_until("the compactor to log in", lambda: case.admin.execute(compactor).fetchone())
            case.admin.execute("SELECT pg_cancel_backend(%s)", [call.pid])
            call.fails("57014")
            assert case.admin.execute(can_log_in).fetchone() is None
            wait_until("the compactor to end", lambda: not case.admin.execute(compactor).fetchone())
            reader.execute("COMMIT")
            case.db.execute(ERASE)
            assert case.admin.execute(can_log_in).fetchone() is None
        finally:
            rules.write_text(usual)
            case.admin.execute("SELECT pg_reload_conf()")
    wait_until("the usual rules", lambda: case.site.connect().close() is None)
    assert case.traces.places() == set()
