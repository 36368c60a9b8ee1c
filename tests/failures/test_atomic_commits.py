"""With a REST catalog, heap and lake stay consistent through kills, outages, failovers, recovery and copies.

Each table `t` has a heap twin `twin.t`, which is changed in the same transaction. PyIceberg judges what is published.
Starting a server is the expensive step, so one kill or one copy serves several tables. test_drops.py covers DROP TABLE.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime

import psycopg
import pytest
import recovery
from archive import month
from catalog_proxy import CatalogProxy, commit_to, names, publication_of
from cloud import forward
from conftest import SCRATCH
from every_table import CALL
from probe import Running, create, fails, kill_engine
from recovery import PENDING_TAG, cold_rows, drain, iceberg_rows, iceberg_table, rows
from stack import Stack, wait_until
from warehouse import started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

COLUMNS = "id bigint NOT NULL, ts timestamptz NOT NULL, v int"
HOT, COLD = month(0), month(-4)
UPDATE, DELETE = "UPDATE {0} SET v = v + 1 WHERE id <= 10", "DELETE FROM {0} WHERE id <= 60"
TO_HEAP, TO_LAKE = f"UPDATE {{0}} SET ts = {HOT} WHERE id <= 40", f"UPDATE {{0}} SET ts = {COLD} WHERE id > 90"
RENAME, ADD_COLUMN = "ALTER TABLE {0} RENAME v TO w", "ALTER TABLE {0} ADD COLUMN extra int DEFAULT 7"
DRAIN = "SELECT coldfront.drain('{0}')"
_numbers = itertools.count(1000)


def insert(key: int) -> str:
    return f"INSERT INTO {{0}} VALUES ({key}, {COLD}, 0)"


def joint(statement: str, *tables: str) -> str:
    """Returns a transaction that runs a statement on tables and on their twins."""
    return "; ".join(statement.format(f"{schema}.{table}") for table in tables for schema in ("public", "twin"))


def findings(db: psycopg.Connection, table: str) -> str:
    found = db.execute("SELECT concat_ws(' | ', severity, problem, remedy) FROM coldfront.check('1 min') WHERE strpos(problem, %s) > 0", [table])
    return "\n".join(line for (line,) in found)


def assert_like_twins(db: psycopg.Connection, *tables: str) -> None:
    for table in tables:
        assert rows(db, table) == rows(db, f"twin.{table}"), table


@contextmanager
def expect_warning(db: psycopg.Connection) -> Iterator[None]:
    severities = []
    db.add_notice_handler(lambda notice: severities.append(notice.severity))
    yield
    assert "WARNING" in severities


class Site:
    """A separate database for one test."""

    def __init__(self, stack: Stack, proxy: CatalogProxy) -> None:
        self.stack, self.proxy = stack, proxy
        stack.pg.dbname = f"test_{next(_numbers)}"
        stack.pg.ensure_database()
        stack.install_extension()
        self.db = stack.connect()
        self.db.execute("CREATE SCHEMA twin")

    def table(self, kind: str = "lake") -> str:
        """Creates a "lake", "wal", "created", "tiered" or "unarchived" table with 100 rows, of which the first 60 are old.

        A "created" one comes from create_iceberg_table(), and has the path lake."""
        name = f"{kind}_{next(_numbers)}"
        if kind in ("lake", "wal"):
            recovery.create_table(self.db, name, COLUMNS, kind)
        elif kind == "created":
            create(self.db, "public", name, COLUMNS.replace(" NOT NULL", ""))
        else:
            recovery.create_partitioned(self.stack.pg, name, COLUMNS, [-4, 0])
        self.db.execute(f"CREATE TABLE twin.{name} ({COLUMNS})")
        self.db.execute(joint(f"INSERT INTO {{0}} SELECT i, CASE WHEN i <= 60 THEN {COLD} ELSE {HOT} END, i FROM generate_series(1, 100) i", name))
        drain(self.db, name)
        if kind == "tiered":
            recovery.archive(self.stack.pg, name)
        return name

    def begin(self, statement: str) -> Running:
        return Running(self.stack.connect(), statement)

    def kill(self, victim: str) -> None:
        if victim == "engine":
            kill_engine(self.stack)
        else:
            self.stack.pg.kill()
        self.proxy.reset()
        self.stack.pg.start()
        self.reconnect()

    def reconnect(self) -> None:
        self.db.close()
        self.db = self.stack.connect()

    def append_with_pyiceberg(self, table: str) -> None:
        row = {"id": next(_numbers), "ts": datetime(2020, 1, 1, tzinfo=UTC), "v": 0}
        recovery.append(iceberg_table(self.stack, table), row)
        self.db.execute(f"INSERT INTO twin.{table} VALUES (%(id)s, %(ts)s, %(v)s)", row)

    def published(self, table: str) -> list[dict]:
        return iceberg_rows(iceberg_table(self.stack, table))

    def wait_until_published(self, db: psycopg.Connection, table: str) -> None:
        expected = cold_rows(db, table, f"twin.{table}")
        wait_until(f"PyIceberg to see the rows of {table}", lambda: self.published(table) == expected, 30, self.stack.pg.log)
        wait_until(f"the tag of {table} to be removed", lambda: PENDING_TAG not in iceberg_table(self.stack, table).refs(), 30, self.stack.pg.log)

    def assert_healthy(self, *tables: str, db: psycopg.Connection | None = None) -> None:
        """The tables are right at once, the lake catches up without help, and further changes work."""
        db = db or self.db
        assert_like_twins(db, *tables)
        for table in tables:
            self.wait_until_published(db, table)
            db.execute(joint("UPDATE {0} SET id = -id WHERE abs(id) = 50", table))
            drain(db, table)
        assert_like_twins(db, *tables)
        assert db.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall() == []


@pytest.fixture(scope="module")
def servers(request) -> Iterator[tuple[Stack, CatalogProxy]]:
    failed = request.session.testsfailed
    with recovery.proxied_stack(SCRATCH / f"atomic-{os.getpid()}", {"coldfront.drain_ms": "0", "wal_keep_size": "64MB"}) as (stack, proxy):
        yield stack, proxy
        stack.keep = request.session.testsfailed > failed


@pytest.fixture
def site(servers) -> Iterator[Site]:
    made = Site(*servers)
    yield made
    made.proxy.reset()
    made.stack.pg.start()
    with made.stack.connect(dbname="postgres") as admin:
        admin.execute(f"DROP DATABASE {made.stack.pg.dbname} WITH (FORCE)")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("victim", ["server", "engine"])
def test_a_kill_during_the_publication_of_dml_ddl_and_drains(site: Site, victim: str, moment: str) -> None:
    changes = {site.table("tiered"): f"{TO_HEAP}; {TO_LAKE}", **{site.table(): change for change in (insert(101), "TRUNCATE {0}", RENAME, ADD_COLUMN)}}
    drained, lone = site.table("wal"), site.table("created")
    site.db.execute(joint(f"{UPDATE}; {insert(101)}", drained))
    before = {table: rows(site.db, table) for table in changes}
    statements = {**{table: joint(change, table) for table, change in changes.items()}, drained: DRAIN.format(drained), lone: UPDATE.format(lone)}
    running = {}
    for table, statement in statements.items():
        trap = site.proxy.trap(publication_of(table), moment)
        running[table] = site.begin(statement)
        trap.wait()
    site.kill(victim)
    outcomes = {table: statement.join().error and statement.error.sqlstate for table, statement in running.items()}
    # The catalog decides a transaction that changed only one lake table. The commit record decides the others.
    if moment == "after":
        site.db.execute(UPDATE.format(f"twin.{lone}"))
    assert_like_twins(site.db, *statements)
    assert [table for table in changes if rows(site.db, table) == before[table]] == []
    if victim == "engine":
        assert outcomes == {**dict.fromkeys(statements), lone: "08007"}
    site.assert_healthy(*statements)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["server", "engine"])
def test_a_kill_during_create_table(site: Site, victim: str) -> None:
    def creation(name: str) -> str:
        columns = '[{"name": "id", "type": "bigint"}, {"name": "ts", "type": "timestamptz"}, {"name": "v", "type": "integer"}]'
        return f"SELECT coldfront.create_iceberg_table('public', '{name}', '{columns}'); CREATE TABLE twin.{name} ({COLUMNS}); {joint(insert(50), name)}"

    running = {}
    for moment, marker in itertools.product(["before", "after"], [b"assert-create", b"add-snapshot"]):
        name = f"new_{next(_numbers)}"
        trap = site.proxy.trap(lambda request, name=name, marker=marker: names(request, name) and marker in request.body, moment)
        running[name] = site.begin(creation(name))
        trap.wait()
    site.kill(victim)
    for name, statement in running.items():
        statement.join()
        if site.db.execute("SELECT to_regclass(%s)", [name]).fetchone() == (None,):
            assert statement.error
            site.db.execute(creation(name))
    site.assert_healthy(*running)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_kill_during_the_commits_of_archiver_and_compactor(site: Site, moment: str) -> None:
    archived, compacted = site.table("unarchived"), site.table()
    site.db.execute(joint(f"{insert(101)}; {UPDATE}", compacted))
    programs = [
        ["archiver", "run", "--table", f"public.{archived}"],
        ["compactor", "run", "--table", f"public.{compacted}", "--task", "compact", "--min-input-files", "2"],
    ]
    traps = [site.proxy.trap(lambda request, name=name: names(request, name) and b"add-snapshot" in request.body, moment) for name in (archived, compacted)]
    with ThreadPoolExecutor() as pool:
        for program in programs:
            pool.submit(recovery.run_program, site.stack.pg, *program, check=False)
        for trap in traps:
            trap.wait()
        site.kill("server")
    assert_like_twins(site.db, archived, compacted)
    for program in programs:
        recovery.run_program(site.stack.pg, *program)
    assert len(site.published(archived)) == 60
    assert len(iceberg_table(site.stack, compacted).inspect.data_files()) == 1
    site.assert_healthy(archived, compacted)


@pytest.mark.slow
def test_an_update_waits_for_the_commit_of_a_compactor_that_has_lost_its_lock(site: Site) -> None:
    table = site.table("wal")
    site.db.execute(joint(insert(101), table))
    drain(site.db, table)
    trap = site.proxy.trap(publication_of(table), "before")
    arguments = ["compactor", "run", "--table", f"public.{table}", "--task", "compact", "--min-input-files", "2"]
    with ThreadPoolExecutor() as pool:
        pool.submit(recovery.run_program, site.stack.pg, *arguments, check=False)
        trap.wait()
        site.db.execute("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE state = 'idle in transaction'")
        update = site.begin(joint(UPDATE, table))
        wait_until("the UPDATE to wait", lambda: site.db.execute("SELECT pg_blocking_pids(%s)", [update.pid]).fetchone()[0])
        trap.release()
    update.works()
    drain(site.db, table)
    site.assert_healthy(table)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["server", "engine"])
def test_a_tag_without_a_commit_is_removed(site: Site, victim: str) -> None:
    table = site.table()
    trap = site.proxy.trap(commit_to(table), "after")
    statement = site.begin(joint(DELETE, table))
    trap.wait()
    assert PENDING_TAG in iceberg_table(site.stack, table).refs()
    site.kill(victim)
    assert statement.join().error
    assert len(rows(site.db, table)) == 100
    site.assert_healthy(table)


@pytest.mark.slow
def test_a_foreign_append_and_a_delayed_request_around_a_crash(site: Site) -> None:
    changes = {site.table(): change for change in (insert(101), UPDATE, DELETE)}
    traps = [site.proxy.trap(publication_of(table), "before") for table in changes]
    for (table, change), trap in zip(changes.items(), traps, strict=True):
        site.begin(joint(change, table))
        trap.wait()
        site.append_with_pyiceberg(table)
    site.kill("server")
    for table, trap in zip(changes, traps, strict=True):
        site.wait_until_published(site.db, table)
        assert forward(site.proxy.port, trap.request)[0] == 409
    assert [len(rows(site.db, table)) for table in changes] == [102, 101, 41]
    site.assert_healthy(*changes)


@pytest.mark.slow
def test_a_catalog_that_goes_away_after_the_commit_record(site: Site) -> None:
    table = site.table("tiered")
    trap = site.proxy.trap(publication_of(table), "before")
    with expect_warning(site.db):
        statement = Running(site.db, joint(TO_HEAP, table))
        trap.wait()
        site.proxy.reject(lambda _: True, 503)
        trap.drop()
        statement.works()
    assert len(site.published(table)) == 60
    site.proxy.reset()
    site.assert_healthy(table)
    assert len(site.published(table)) == 20


@pytest.mark.slow
def test_a_catalog_that_refuses_a_committed_change(site: Site) -> None:
    table, other = site.table(), site.table()
    site.proxy.reject(publication_of(table), 400)
    with expect_warning(site.db):
        site.db.execute(joint(DELETE, table))
    assert (len(rows(site.db, table)), len(site.published(table))) == (40, 100)
    fails(site.db, insert(101).format(table), "55000")
    site.db.execute(joint(UPDATE, other))
    wait_until("check() to name the cause", lambda: "rejected by the test" in findings(site.db, table), 10)
    # The files of the pending commit look like orphans.
    arguments = ["--table", f"public.{table}", "--older-than-hours", "0", "--orphan-age-hours", "0", "--i-know"]
    assert recovery.run_program(site.stack.pg, "compactor", "run", *arguments, check=False).returncode == 1
    site.kill("server")
    site.assert_healthy(table, other)


@pytest.mark.slow
def test_several_tables_in_a_catalog_without_transactions(site: Site) -> None:
    site.db.execute("""SELECT coldfront.set_catalog_properties('{"rest.transactions-enabled": "false"}')""")
    site.proxy.reject(lambda request: request.path.endswith("/transactions/commit"), 404)
    tables = [site.table(), site.table()]
    site.db.execute(joint(UPDATE, *tables))
    publications = itertools.count(1)
    trap = site.proxy.trap(lambda request: b"add-snapshot" in request.body and next(publications) == 2, "before")
    site.begin("; ".join(map(DELETE.format, tables)))
    trap.wait()
    wait_until("one table to be published", lambda: sorted(len(site.published(table)) for table in tables) == [40, 100])
    site.kill("server")
    site.db.execute("; ".join(DELETE.format(f"twin.{table}") for table in tables))
    site.assert_healthy(*tables)


@pytest.mark.slow
def test_a_synchronous_failover(site: Site) -> None:
    unpublished, published, unreplicated, lone = site.table(), site.table(), site.table("tiered"), site.table()
    site.db.execute(DELETE.format(f"twin.{lone}"))
    with recovery.standby_of(site.stack, synchronous=True) as standby:
        for table, statement, moment in [
            (unpublished, joint(DELETE, unpublished), "before"),
            (published, joint(RENAME, published), "after"),
            (lone, DELETE.format(lone), "after"),
        ]:
            trap = site.proxy.trap(publication_of(table), moment)
            site.begin(statement)
            trap.wait()
        standby.kill()
        mover = site.begin(joint(TO_HEAP, unreplicated))
        waiting = "SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = %s"
        wait_until("the move to wait for the standby", lambda: site.db.execute(waiting, [mover.pid]).fetchone()[0])
        recovery.fail_over(site.stack, standby)
    site.proxy.reset()
    site.reconnect()
    site.assert_healthy(unreplicated, unpublished, published, lone)
    assert [len(site.published(table)) for table in (unpublished, unreplicated)] == [40, 60]


@pytest.mark.slow
def test_a_restarted_primary_does_not_publish_what_its_synchronous_standby_lacks(site: Site) -> None:
    table = site.table()
    with recovery.standby_of(site.stack, synchronous=True) as standby:
        standby.kill()
        site.begin(joint(DELETE, table))
        wait_until("the commit to wait for the standby", lambda: recovery.waits_for_standby(site.db))
        site.kill("server")
        assert len(rows(site.db, table)) == 40
        site.db.execute("SET statement_timeout = '1s'")
        fails(site.db, f"BEGIN; {UPDATE.format(table)}", "55000", "57014")
        recovery.fail_over(site.stack, standby)
    site.reconnect()
    assert len(rows(site.db, table)) == 100
    site.assert_healthy(table)


@pytest.mark.slow
def test_a_standby_that_lags(site: Site) -> None:
    tables = moved, drained, renamed = site.table("tiered"), site.table("wal"), site.table()
    site.db.execute(joint(f"{UPDATE}; {insert(101)}", drained))
    with recovery.standby_of(site.stack) as standby, standby.connect() as reader:
        reader.execute("SELECT pg_wal_replay_pause()")
        wait_until("replay to pause", lambda: reader.execute("SELECT pg_get_wal_replay_pause_state() = 'paused'").fetchone()[0])
        for statement in (joint(TO_HEAP, moved), joint(TO_LAKE, moved), DRAIN.format(drained), joint(RENAME, renamed)):
            site.db.execute(statement)
            assert_like_twins(reader, *tables)
        reader.execute("SELECT pg_wal_replay_resume()")
        recovery.wait_for_replay(site.db, standby)
        assert [rows(reader, table) for table in tables] == [rows(site.db, f"twin.{table}") for table in tables]


@pytest.mark.slow
def test_a_failover_that_loses_commits(site: Site) -> None:
    tables = moved, renamed, drained, inherited = site.table("tiered"), site.table(), site.table("wal"), site.table("wal")
    site.db.execute(joint(insert(101), inherited))
    with recovery.standby_of(site.stack) as standby:
        standby.kill()
        for statement in (joint(TO_HEAP, moved), joint(TO_LAKE, moved), joint(RENAME, renamed), joint(insert(102), drained, inherited)):
            site.db.execute(statement)
        drain(site.db, drained)
        drain(site.db, inherited)
        recovery.fail_over(site.stack, standby)
    site.reconnect()
    db = site.db
    assert_like_twins(db, *tables)
    assert [table for table in tables if "take_over" not in findings(db, table)] == []
    for table in (moved, renamed):
        assert "take_over" in fails(db, UPDATE.format(table), "55000").diag.message_hint
        db.execute("SELECT coldfront.take_over('public', %s, p_keep => 'database')", [table])
    db.execute(joint(RENAME, renamed))
    for table in (drained, inherited):
        db.execute(joint(insert(4000), table))
        fails(db, DRAIN.format(table), "55000")
        assert_like_twins(db, table)
        assert "'database'" in fails(db, f"SELECT coldfront.take_over('public', '{table}')", "55000").diag.message_hint
        # The lake has row 102. Row 4000 must stay too.
        db.execute("SELECT coldfront.take_over('public', %s, 'lake')", [table])
        db.execute(insert(102).format(f"twin.{table}"))
        drain(db, table)
    site.assert_healthy(*tables)


@pytest.mark.slow
def test_point_in_time_recovery_undoes_accidents(site: Site) -> None:
    accidents = {site.table(kind): DELETE for kind in ("lake", "wal", "tiered")} | {site.table(): "TRUNCATE {0}", site.table(): "DROP TABLE {0}"}
    backup = recovery.base_backup(site.stack)
    site.db.execute(joint(UPDATE, *accidents))
    position = recovery.wal_position(site.db)
    for table, accident in accidents.items():
        site.db.execute(accident.format(table))
        if not accident.startswith("DROP"):
            drain(site.db, table)
    recovery.run_program(site.stack.pg, "compactor", "run", "--all", "--min-input-files", "2")
    recovery.archive_wal(site.stack)
    site.stack.pg.kill()
    with recovery.recovered(site.stack, backup, position) as server, server.connect() as db:
        assert_like_twins(db, *accidents)
        recovery.promote(server)
        *kept, dropped = accidents
        # The catalog has that table under another name, so nothing may advise giving it up.
        (call,) = CALL.findall(fails(db, f"SELECT coldfront.make_independent('public', '{dropped}')", "58P01").diag.message_hint)
        assert call in findings(db, dropped) and "drop_iceberg_table" not in findings(db, dropped)
        db.execute(call)
        drain(db, dropped)
        for table in kept:
            assert "take_over" in findings(db, table)
            db.execute("SELECT coldfront.take_over('public', %s)", [table])
            drain(db, table)
        site.assert_healthy(*accidents, db=db)


@pytest.mark.slow
def test_a_base_backup_beside_its_original(site: Site) -> None:
    tables = restored, accepted = site.table(), site.table()
    backup = recovery.base_backup(site.stack)
    for table in tables:
        site.db.execute(f"DELETE FROM {table}")
    with started(backup) as copy:
        assert_like_twins(copy, *tables)
        fails(copy, insert(101).format(restored), "55000")
        assert "take_over" in findings(copy, restored)
        assert (rows(site.db, restored), findings(site.db, restored)) == ([], "")
        fails(copy, f"SELECT coldfront.take_over('public', '{restored}', p_keep => 'both')", "22023")
        copy.execute(f"BEGIN; SELECT coldfront.take_over('public', '{restored}', p_keep => 'database'); ROLLBACK")
        assert site.published(restored) == []
        copy.execute(CALL.search(fails(copy, f"SELECT coldfront.take_over('public', '{restored}')", "55000").diag.message_hint)[0])
        copy.execute("SELECT coldfront.take_over('public', %s, p_keep => 'lake')", [accepted])
        copy.execute(f"DELETE FROM twin.{accepted}")
        site.assert_healthy(*tables, db=copy)
    # Now the original is the one that lacks commits.
    assert rows(site.db, restored) == []
    fails(site.db, insert(101).format(restored), "55000")


@pytest.mark.slow
def test_a_template_copy_follows_its_original_until_a_joint_commit(site: Site) -> None:
    table = site.table("created")
    site.db.close()
    with site.stack.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE staging TEMPLATE {site.stack.pg.dbname}")
        site.reconnect()
        with site.stack.connect(dbname="staging") as copy:
            site.db.execute(insert(101).format(table))
            assert len(rows(copy, table)) == 101
            site.db.execute(f"{insert(101).format(f'twin.{table}')}; {joint(DELETE, table)}")
            assert len(rows(copy, table)) in (100, 101)
            fails(copy, f"TRUNCATE {table}", "55000")
        admin.execute("DROP DATABASE staging WITH (FORCE)")
    site.assert_healthy(table)
