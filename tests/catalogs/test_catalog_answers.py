"""Commits and reads against a catalog that refuses, throttles, hides tables or hangs, and that other programs' branches share."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from email.utils import formatdate

import lake
import pyarrow as pa
import pytest
import recovery
from bare import Bare
from catalog_proxy import CatalogProxy, commit_to, is_commit, names, publication_of
from catalog_rules import ANSWERS, error
from cloud import Response
from conftest import SCRATCH
from probe import Running, create, describe, fails, within
from pyiceberg.table import Table
from pyiceberg.table.update import UpgradeFormatVersionUpdate
from pyiceberg.transforms import IdentityTransform
from stack import Stack, wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

JOINT = "INSERT INTO heap DEFAULT VALUES; "
_numbers = itertools.count()


class Case:
    """A table on the write path lake with one row, and its heap twin. Its commits are lone unless they begin with JOINT."""

    def __init__(self, stack: Stack, proxy: CatalogProxy) -> None:
        self.stack, self.proxy, self.db, self.name = stack, proxy, stack.connect(), f"t{next(_numbers)}"
        self.warnings: list[str] = []
        self.db.add_notice_handler(lambda notice: notice.severity == "WARNING" and self.warnings.append(notice.message_primary))
        create(self.db, "public", self.name, "id bigint, v int")
        self.db.execute(f"CREATE TABLE twin.{self.name} (id bigint, v int)")
        self.both("INSERT INTO {0} VALUES (0, 0)")
        self.insert = f"INSERT INTO {self.name} VALUES (-1, 0)"

    def both(self, statement: str) -> None:
        self.db.execute("; ".join(statement.format(f"{schema}.{self.name}") for schema in ("public", "twin")))

    def table(self) -> Table:
        return recovery.iceberg_table(self.stack, self.name)

    def ids(self) -> list[int]:
        return [row["id"] for row in recovery.iceberg_rows(self.table())]

    def commits(self) -> int:
        return sum(request.path.endswith("/transactions/commit") for request in list(self.proxy.seen))

    def assert_like_twin(self) -> None:
        self.both("DELETE FROM {0} WHERE id % 5 = 0")
        assert recovery.rows(self.db, self.name) == recovery.iceberg_rows(self.table()) == recovery.rows(self.db, f"twin.{self.name}")


def loop(count: int, statements: str) -> str:
    return f"DO $$ BEGIN FOR i IN 1..{count} LOOP {statements}; END LOOP; END $$"


def commit_to_branch(table: Table, branch: str | None = "audit") -> None:
    if branch:
        table.manage_snapshots().create_branch(table.current_snapshot().snapshot_id, branch).commit()
    table.append(pa.Table.from_pylist(table.scan(limit=1).to_arrow().to_pylist(), table.schema().as_arrow()), branch=branch)


@pytest.fixture(scope="module")
def site() -> Iterator[tuple[Stack, CatalogProxy]]:
    with recovery.proxied_stack(SCRATCH / f"answers-{os.getpid()}", {"coldfront.drain_ms": "0", "coldfront.recovery_window": "0"}) as (stack, proxy):
        with stack.connect() as db:
            db.execute("CREATE TABLE heap (); CREATE SCHEMA twin")
        yield stack, proxy


@pytest.fixture
def t(site: tuple[Stack, CatalogProxy]) -> Iterator[Case]:
    case = Case(*site)
    case.proxy.seen.clear()
    with case.db:
        yield case
        case.proxy.reset()


@pytest.mark.slow
def test_the_size_of_a_commit_does_not_depend_on_its_statements(t: Case) -> None:
    t.proxy.rules.body_max_bytes = 8000
    t.both(loop(35, "INSERT INTO {0} VALUES (i, 0), (-i, 0); UPDATE {0} SET v = v + 1 WHERE id IN (0, i - 1)"))
    table = t.table()
    assert not t.warnings and len(table.snapshots()) == 2
    stored = {key.rpartition("/")[2] for key in lake.objects(f"public/{t.name}/", t.stack.environment()) if key.endswith(".parquet")}
    listed = [entry for manifest in table.current_snapshot().manifests(table.io) for entry in manifest.fetch_manifest_entry(table.io, False)]
    assert stored == {entry.data_file.file_path.rpartition("/")[2] for entry in listed}
    t.assert_like_twin()


@pytest.mark.slow
def test_a_commit_stays_small_with_many_new_columns(t: Case) -> None:
    t.proxy.rules.body_max_bytes = 8000
    t.both(loop(33, "EXECUTE format('ALTER TABLE {0} ADD c%s int; INSERT INTO {0} (id, c%1$s) VALUES (%1$s, 7)', i)"))
    assert not t.warnings
    t.assert_like_twin()


@pytest.mark.slow
@pytest.mark.parametrize(
    "statements",
    [
        "ALTER TABLE {0} RENAME v TO w; ALTER TABLE {0} RENAME w TO v; EXECUTE format('ALTER TABLE {0} ADD c%s int', i)",
        "ALTER TABLE {0} ADD c int; INSERT INTO {0} VALUES (i, 0, 7); ALTER TABLE {0} DROP c",
        "ALTER TABLE {0} DROP v; ALTER TABLE {0} ADD v int; INSERT INTO {0} VALUES (i, 7); ALTER TABLE {0} ALTER v TYPE bigint",
    ],
    ids=["renamed", "dropped", "replaced"],
)
def test_a_commit_stays_small_with_many_replaced_definitions(t: Case, statements: str) -> None:
    t.proxy.rules.body_max_bytes = 3500
    t.both(loop(9, statements))
    assert not t.warnings
    t.both("ALTER TABLE {0} ADD c int")
    t.assert_like_twin()


def test_a_condensed_commit_keeps_the_layouts_of_its_files(t: Case) -> None:
    t.proxy.reject(lambda request: request.body.count(b"set-default-spec") > 1, 413)
    with t.db.transaction():
        t.both("ALTER TABLE {0} ADD c int")
        for column in "v", "c", "v":
            t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = '{column}', sort_by = '{column}')")
            t.both("INSERT INTO {0} VALUES (1, 2, 3)")
    assert not t.warnings and [field.name for field in t.table().spec().fields] == ["v"]
    assert t.table().scan("c = 3 and v = 2").to_arrow().num_rows == 3
    t.assert_like_twin()


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["staged", "appended", "too large"])
def test_a_republished_rollback_moves_no_rows(t: Case, cause: str) -> None:
    drain = f"SELECT coldfront.drain('{t.name}')"
    t.both("INSERT INTO {0} SELECT generate_series(1, 20), 0; DELETE FROM {0} WHERE id = 4")
    snapshot = t.table().current_snapshot().snapshot_id
    t.db.execute(f"DELETE FROM {t.name} WHERE id < 10")
    t.db.execute("SELECT coldfront.set_write_path('public', %s, 'wal')", [t.name])
    t.proxy.answer(publication_of(t.name), ANSWERS["maintenance"])
    with t.db.transaction():
        t.db.execute(f"SELECT coldfront.rollback_table('{t.name}', {snapshot})")
        t.both("INSERT INTO {0} VALUES (77, 0)")
        t.db.execute(drain)
    t.both("UPDATE {0} SET v = 99 WHERE id IN (2, 12); DELETE FROM {0} WHERE id IN (3, 13)")
    if cause == "staged":
        commit_to_branch(t.table(), None)
    elif cause == "appended":
        t.table().append(pa.Table.from_pylist([{"id": 88, "v": 0}], t.table().schema().as_arrow()))
        t.db.execute(f"INSERT INTO twin.{t.name} VALUES (88, 0)")
    t.proxy.reset()
    t.proxy.reject(lambda request: request.body.count(b'"add-snapshot"') > 1, 413)
    t.db.execute("SELECT coldfront.set_write_path('public', %s, 'lake')", [t.name])
    t.assert_like_twin()


@pytest.mark.slow
def test_take_over_after_another_program_took_the_ids_of_a_layout(t: Case) -> None:
    t.proxy.answer(publication_of(t.name), ANSWERS["maintenance"])
    with t.db.transaction():
        t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'id', sort_by = 'id')")
        t.both("INSERT INTO {0} VALUES (1, 500), (2, 501), (2, 502); DELETE FROM {0} WHERE v = 502")
    t.table().update_spec().add_identity("v").commit()
    t.table().update_sort_order().desc("v", IdentityTransform()).commit()
    t.proxy.reset()
    t.db.execute("SELECT coldfront.take_over('public', %s, 'database')", [t.name])
    table = t.table()
    assert t.db.execute(f"SELECT id FROM {t.name} WHERE v = 500").fetchall() == [(1,)]
    assert [task.file.sort_order_id for task in table.scan("v = 500").plan_files()] == [None]
    assert [(field.source_id, field.field_id) for field in table.spec().fields] == [(1, 1001)]
    assert [field.source_id for field in table.sort_order().fields] == [1]
    t.assert_like_twin()


@pytest.mark.slow
def test_a_condensed_commit_keeps_its_vector_index(t: Case) -> None:
    recovery.create_table(t.db, "items", "id int, embedding real[]", "lake")
    t.db.execute("INSERT INTO coldfront.vector_config (schema_name, table_name, column_name, nlist, nprobe) VALUES ('public', 'items', 'embedding', 2, 1)")
    with t.db.transaction():
        t.db.execute(loop(65, "INSERT INTO items VALUES (i, ARRAY[i, 1])"))
        t.db.execute("CALL coldfront.vector_train('public', 'items', 'embedding')")
    table = recovery.iceberg_table(t.stack, "items")
    (centroids,) = (value for value in table.properties.values() if value.endswith(".parquet"))
    assert len(table.snapshots()) == 1 and table.io.new_input(centroids).exists() and len(recovery.iceberg_rows(table)) == 65


def test_a_recorded_commit_that_is_too_large_is_condensed(t: Case) -> None:
    t.proxy.rules.body_max_bytes = 3000
    load = loop(8, "INSERT INTO {0} VALUES (i, 0)")
    text = describe(fails(t.db, load.format(t.name), "55000"))
    assert "length limit exceeded (413" in text and "retr" not in text
    t.both(load)
    assert not t.warnings and len(t.ids()) == 9
    t.assert_like_twin()


@pytest.mark.slow
def test_take_over_keeps_a_pending_commit_of_several_steps(t: Case) -> None:
    t.proxy.reject(lambda request: publication_of(t.name)(request) and b"restored-snapshot" not in request.body, 400)
    with t.db.transaction():
        t.both("ALTER TABLE {0} ADD extra int; ALTER TABLE {0} ALTER v TYPE bigint")
        t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'extra', sort_by = 'id')")
        t.both(loop(5, "INSERT INTO {0} VALUES (i, 1e12, i), (-i - 1, 0, i); DELETE FROM {0} WHERE id = i - 2"))
    fails(t.db, t.insert, "55000")
    t.db.execute("SELECT coldfront.take_over('public', %s, 'database')", [t.name])
    t.proxy.reset()
    t.assert_like_twin()


@pytest.mark.slow
def test_pending_commits_in_format_version_3(t: Case) -> None:
    # DuckDB puts a Puffin file next to its data file, and SeaweedFS accepts none in the bucket of its catalog.
    lake.s3(t.stack.environment()).create_bucket(Bucket="vectors")
    t.table().transaction().set_properties({"write.data.path": "s3://vectors/t"}).commit_transaction()
    t.both("DELETE FROM {0}; INSERT INTO {0} SELECT generate_series(1, 20), 0")
    table = t.table()
    table.catalog.commit_table(table, (), (UpgradeFormatVersionUpdate(format_version=3),))
    t.proxy.reject(lambda request: request.body.count(b'"add-snapshot"') > 1, 413)
    t.both("UPDATE {0} SET v = 1 WHERE id < 4; DELETE FROM {0} WHERE id IN (2, 6)")
    assert not t.warnings
    t.proxy.reject(lambda request: publication_of(t.name)(request) and b"restored-snapshot" not in request.body, 400)
    t.both("UPDATE {0} SET v = 2 WHERE id > 16; DELETE FROM {0} WHERE id IN (7, 18)")
    fails(t.db, t.insert, "55000")
    t.db.execute("SELECT coldfront.take_over('public', %s, 'database')", [t.name])
    t.proxy.reset()
    t.assert_like_twin()


@pytest.mark.parametrize("prefix", ["", JOINT], ids=["lone", "joint"])
def test_a_forbidden_property_fails_its_transaction(t: Case, prefix: str) -> None:
    statement = f"{prefix}SELECT duckdb.raw_query($$CALL set_iceberg_table_properties(ice.public.{t.name}, {{'%s': 's3://lake/x'}})$$)"
    assert "'write.data.path' (409 FailedToSetProperties)" in str(fails(t.db, statement % "write.data.path", "55000"))
    assert t.commits() == 1
    t.db.execute(statement % "allowed")
    assert t.table().properties["allowed"] == "s3://lake/x"


def test_other_refusals_are_no_conflicts(t: Case) -> None:
    t.db.execute("SELECT duckdb.raw_query('CREATE TABLE ice.public.guarded (id int)')")
    t.proxy.rules.protected.add("guarded")
    assert "ProtectedTabular" in str(fails(t.db, "SELECT duckdb.raw_query('DROP TABLE ice.public.guarded')", "55000"))
    for answer, state, text in [("location", "55000", "409 LocationAlreadyTaken"), ("maintenance", "58030", "503 MaintenanceModeError")]:
        t.proxy.reset()
        t.proxy.answer(lambda request: request.method == "POST", ANSWERS[answer])
        for statement in ("CREATE TABLE fresh (id int) USING iceberg", "SELECT duckdb.raw_query('CREATE TABLE ice.public.fresh (id int)')"):
            failure = fails(t.db, statement, state)
            assert text in failure.diag.message_primary and not failure.diag.message_detail


@pytest.mark.slow
def test_a_refusal_of_a_commit_that_was_applied(t: Case) -> None:
    for answer in ANSWERS.values():
        t.proxy.interfere = lambda request, moment, answer=answer: answer if is_commit(request) and moment == "after" else None
        t.db.execute(t.insert)
    assert t.ids() == [-1] * len(ANSWERS) + [0]


def test_a_joint_commit_is_published_after_maintenance_mode(t: Case) -> None:
    t.proxy.rules.in_maintenance = True
    assert "maintenance mode" in str(fails(t.db, t.insert, "58030"))
    t.both("INSERT INTO {0} VALUES (1, 1)")
    assert "503 MaintenanceModeError" in t.warnings[0]
    wait_until("the worker to put off the publication", lambda: "an earlier commit" in t.stack.pg.log.read_text())
    assert t.commits() == 2
    fails(t.db, t.insert, "58030")
    t.proxy.reset()
    t.assert_like_twin()


@pytest.mark.slow
@pytest.mark.parametrize(("method", "status", "has_date"), [("POST", 429, False), ("POST", 503, True), ("GET", 500, False)])
def test_trouble_that_passes_is_waited_out(t: Case, method: str, status: int, has_date: bool) -> None:
    end = int(time.time()) + 3
    answer = error(status, "Busy", "busy", formatdate(end, usegmt=True) if has_date else None)
    t.proxy.answer(lambda request: request.method == method and time.time() < end, answer)
    t.db.execute(t.insert)
    assert t.ids() == [-1, 0] and t.commits() <= (2 if has_date else 8)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "answer", "state"),
    [
        ("INSERT INTO {0} VALUES (1, 1)", error(503, "Busy", "busy", 15), "57014"),
        ("INSERT INTO {0} VALUES (1, 1)", error(502, "BadGateway", "no upstream"), "08007"),
        (JOINT + "DELETE FROM {0}", error(502, "BadGateway", "no upstream"), "57014"),
    ],
    ids=["rejected", "in doubt", "reserving"],
)
def test_statement_timeout_ends_a_commit(t: Case, statement: str, answer: Response, state: str) -> None:
    t.proxy.answer(commit_to(t.name), answer)
    t.db.execute(f"BEGIN; {statement.format(t.name)}; SET LOCAL statement_timeout = '1s'")
    with within(5, "the COMMIT"):
        fails(t.db, "COMMIT", state)
    t.proxy.reset()
    t.assert_like_twin()


def test_a_cancel_leaves_a_publication_to_the_worker(t: Case) -> None:
    trap = t.proxy.trap(publication_of(t.name), "before")
    running = Running(t.db, JOINT + t.insert)
    trap.wait()
    with within(5, "the cancellation"):
        t.db.cancel()
        running.works()
    assert "later" in t.warnings[0]
    wait_until("the publication", lambda: t.ids() == [-1, 0])


def test_a_hidden_table_keeps_its_pending_commit(t: Case) -> None:
    t.db.execute("SELECT duckdb.raw_query('CREATE TABLE ice.public.unregistered (id int)')")
    t.proxy.reject(publication_of("unregistered"), 403)
    t.db.execute(JOINT + "SELECT duckdb.raw_query('INSERT INTO ice.public.unregistered VALUES (1)')")
    t.proxy.rules.hidden |= {"unregistered", t.name}
    failure = fails(t.db, t.insert, "42P01")
    assert "404 NoSuchTableException" in failure.diag.message_detail and "privileges" in failure.diag.message_hint
    recover = """SELECT coldfront._recover_commit('"ice"."public"."unregistered"', false)"""
    wait_until("a recovery", lambda: t.db.execute(recover).fetchone()[0])
    t.proxy.reset()
    wait_until("a recovery", lambda: t.db.execute(recover).fetchone()[0])
    assert recovery.iceberg_rows(recovery.iceberg_table(t.stack, "unregistered")) == [{"id": 1}]


def test_a_warehouse_that_is_recreated(t: Case) -> None:
    raw = f"SELECT duckdb.raw_query('DESCRIBE ice.public.{t.name}')"
    t.db.execute(raw)
    t.proxy.rules.warehouse = "gone"
    fails(t.db, t.insert, "42704")
    t.proxy.reset()
    for statement in (t.insert, raw, "CREATE TABLE recreated (id int) USING iceberg"):
        t.proxy.rules.recreate_warehouse()
        t.db.execute(statement)


def test_snapshots_are_removed_one_by_one(t: Case) -> None:
    for _ in range(3):
        t.db.execute(t.insert)
    recovery.run_program(t.stack.pg, "compactor", "run", "--table", f"public.{t.name}", "--task", "expire", "--older-than-hours", "0")
    assert len(t.table().snapshots()) == 1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("prefix", "branch"), [("", "audit"), (JOINT, "audit"), (JOINT, None)], ids=["lone", "joint", "staged"])
def test_a_commit_to_a_branch_is_a_concurrent_commit(t: Case, prefix: str, branch: str | None) -> None:
    t.db.execute(f"BEGIN; {prefix}{t.insert}")
    commit_to_branch(t.table(), branch)
    fails(t.db, "COMMIT", "40001")
    trap = t.proxy.trap(publication_of(t.name), "before")
    running = Running(t.db, prefix + t.insert)
    trap.wait()
    commit_to_branch(t.table(), branch)
    trap.release()
    running.works() if prefix else running.fails("40001")
    assert t.ids() == ([-1, 0] if prefix else [0])


@pytest.mark.slow
def test_a_commit_to_a_branch_in_the_embedded_lake() -> None:
    with Bare(SCRATCH / f"branch-{os.getpid()}", fsync="off") as bare, bare.connect() as db, sql_catalog(bare.pg) as catalog:
        create(db, "public", "t", "id bigint")
        db.execute("INSERT INTO t VALUES (1)")
        db.execute("BEGIN; INSERT INTO t VALUES (2)")
        commit_to_branch(catalog.load_table("public.t"))
        fails(db, "COMMIT", "40001")
        db.execute("INSERT INTO t VALUES (3)")
        assert db.execute("SELECT sum(id) FROM t").fetchone() == (4,)


@pytest.mark.slow
def test_the_compactor_waits_for_the_publication_of_a_new_token(t: Case) -> None:
    recovery.create_partitioned(t.stack.pg, "renewed", "id bigint NOT NULL, ts timestamptz NOT NULL", [-6, 0], hot_months=2)
    t.db.execute("INSERT INTO renewed VALUES (1, now() - interval '6 months')")
    waiting = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'coldfront-compactor' AND wait_event_type = 'Lock'"
    trap = t.proxy.trap(lambda request: publication_of("renewed")(request) and b'"append"' in request.body, "before")
    with ThreadPoolExecutor() as pool:
        archiving = pool.submit(recovery.archive, t.stack.pg, "renewed")
        try:
            trap.wait()
            compacting = pool.submit(recovery.run_program, t.stack.pg, "compactor", "run", "--table", "public.renewed", "--task", "compact")
            wait_until("the compactor to wait or fail", lambda: compacting.done() or t.db.execute(waiting).fetchone())
        finally:
            trap.release()
        compacting.result()
        archiving.result()


@pytest.mark.slow
def test_the_programs_rebuild_a_commit_that_a_branch_overtakes(t: Case) -> None:
    recovery.create_partitioned(t.stack.pg, "events", "id bigint NOT NULL, ts timestamptz NOT NULL", [-6, -4, 0], hot_months=5)
    t.db.execute("INSERT INTO events VALUES (1, now() - interval '6 months'), (2, now() - interval '4 months')")
    recovery.archive(t.stack.pg, "events")
    t.db.execute("UPDATE coldfront.partition_config SET hot_period = '2 months'")
    for _ in range(5):
        t.db.execute(t.insert)
    handing_over = """SELECT 1 FROM pg_stat_activity WHERE state = 'active'
        AND (query LIKE 'SELECT coldfront._commit_to_lake%' OR (application_name, query) = ('coldfront-archiver', 'COMMIT'))"""
    for name, program, *options in [("events", "archiver"), (t.name, "compactor", "--task", "compact")]:
        trap = t.proxy.trap(lambda request, name=name: names(request, name) and t.db.execute(handing_over).fetchone(), "before")
        with ThreadPoolExecutor() as pool:
            done = pool.submit(recovery.run_program, t.stack.pg, program, "run", "--table", f"public.{name}", *options)
            trap.wait()
            try:
                commit_to_branch(recovery.iceberg_table(t.stack, name))
            finally:
                trap.release()
            done.result()
    assert [row["id"] for row in recovery.iceberg_rows(recovery.iceberg_table(t.stack, "events"))] == [1, 2]
    assert len(list(t.table().scan().plan_files())) == 1 and len(t.ids()) == 6
