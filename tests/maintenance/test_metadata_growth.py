"""Frequent commits take linear space, while every state of the recovery window keeps its files, on both catalogs.

The tests of one catalog share a table and run in order. `make bench WHAT=growth` is the long version."""

import json
import os
import shutil
import time

import lake
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running
from pyiceberg.table import StaticTable

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {"coldfront.drain_ms": "0"}
EVERYTHING_NOW = ("--orphan-age-hours", "0", "--i-know")


class Trickle:
    """A table whose n-th state has the rows 1 to n."""

    def __init__(self, server):
        self.server, self.db, self.is_embedded = server, server.connect(), isinstance(server, Bare)
        self.snapshots, self.metadata_files = {}, {}
        self.db.execute("CREATE TABLE t (id bigint) USING iceberg")
        self.grow(3)
        tag = {"action": "set-snapshot-ref", "ref-name": "audit", "type": "tag", "snapshot-id": self.snapshots[3]}
        branch = {**tag, "ref-name": "side", "type": "branch", "snapshot-id": self.snapshots[2]}
        self.value("SELECT coldfront._write_lake_table(iceberg_table, %s) FROM coldfront.tiered_views", json.dumps([{"metadata": tag}, {"metadata": branch}]))
        self.grow(133)

    def value(self, sql, *parameters):
        return self.db.execute(sql, parameters or None).fetchone()[0]

    def grow(self, count):
        for _ in range(count):
            rows = len(self.snapshots) + 1
            self.db.execute("INSERT INTO t VALUES (%s)", [rows])
            self.db.execute("SELECT coldfront.drain('t')")
            self.snapshots[rows] = self.value("SELECT coldfront._lake_head(iceberg_table) FROM coldfront.tiered_views")
            self.metadata_files[rows] = self.metadata_file()

    def metadata_file(self):
        return self.value("SELECT max(metadata_location) FROM coldfront_catalog.iceberg_tables")

    def files(self):
        if self.is_embedded:
            return {name: (self.server.warehouse / name).stat().st_size for name in self.server.files()}
        return lake.objects("", self.server.environment())

    def foreign_view(self):
        if self.is_embedded:
            return StaticTable.from_metadata(self.metadata_file())
        return lake.catalog(self.server.environment()).load_table("public.t")

    def has_state(self, rows, db=None):
        query = f"SELECT r['s']::bigint FROM coldfront.query('SELECT sum(id)::bigint AS s FROM ice.public.t AT (VERSION => {self.snapshots[rows]})') AS r"
        try:
            assert (db or self.db).execute(query).fetchone()[0] == sum(range(rows + 1))
        except psycopg.Error as error:
            assert error.sqlstate == "72000", error
            return False
        return True

    def maintain(self, *argv, check=True):
        pg = self.server.pg
        return pg.tool("coldfront-compactor", "--dsn", f"postgres://{pg.user}@127.0.0.1:{pg.port}/{pg.dbname}", "run", "--all", *argv, check=check)


@pytest.fixture(scope="module")
def embedded():
    with Bare(SCRATCH / f"growth-{os.getpid()}", fsync="off", **STACK_SETTINGS) as bare:
        yield Trickle(bare)


@pytest.fixture(scope="module")
def rest(gates):
    return Trickle(gates.stack)


@pytest.fixture(params=["embedded", "rest"])
def table(request):
    return request.getfixturevalue(request.param)


@pytest.mark.slow
def test_a_drain_takes_bounded_space(table):
    before = sum(table.files().values())
    table.grow(24)
    assert (sum(table.files().values()) - before) / 24 < 200e6 / 8640
    seen = table.foreign_view()
    assert max(len(seen.snapshots()), len(seen.history()), len(seen.metadata.metadata_log), len(seen.current_snapshot().manifests(seen.io))) < 16
    assert sorted(seen.scan().to_arrow()["id"].to_pylist()) == list(table.snapshots)
    assert {name: seen.scan(snapshot_id=seen.refs()[name].snapshot_id).to_arrow().num_rows for name in ("audit", "side")} == {"audit": 3, "side": 2}
    assert seen.snapshot_by_id(table.snapshots[1])
    assert {snapshot.snapshot_id for snapshot in lake.history(seen)[1] + seen.snapshots()} == set(table.snapshots.values())
    assert "auto_maintenance = on" in table.value("SELECT remedy FROM coldfront.check() WHERE problem ~ 'small files'")


@pytest.mark.slow
def test_maintenance_keeps_every_state_of_the_window(table):
    table.maintain("--task", "compact")
    table.grow(12)
    before = set(table.files())
    table.maintain(*EVERYTHING_NOW)
    assert not {name for name in before - set(table.files()) if table.is_embedded or not name.endswith(".metadata.json")}
    assert all(table.has_state(rows) for rows in (1, 4, 130))
    listed = table.value("SELECT array_agg(r['snapshot_id']::bigint) FROM coldfront.query('SELECT * FROM iceberg_snapshots(ice.public.t)') AS r")
    assert set(listed) >= set(table.snapshots.values())
    assert set(listed) == set(table.value("SELECT array_agg(snapshot_id) FROM coldfront.snapshots('t')"))
    then = table.value("SELECT committed_at FROM coldfront.snapshots('t') WHERE snapshot_id = %s", table.snapshots[50])
    assert table.value("SELECT max(id) FROM coldfront.as_of(NULL::t, %s)", then) == 50
    assert table.value("SELECT coldfront._lake_has_snapshot(iceberg_table, %s) FROM coldfront.tiered_views", table.snapshots[4])
    assert table.value("SELECT count(*) FROM coldfront.check() WHERE problem ~ 'small files'") == 0


@pytest.mark.slow(keep=1)
def test_an_old_transaction_keeps_its_rows(table):
    with table.server.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        before = reader.execute("SELECT sum(id) FROM t").fetchone()
        table.grow(10)
        assert reader.execute("SELECT sum(id) FROM t").fetchone() == before


def test_a_lost_history_file_stops_removal_but_not_writes(embedded):
    path, before = embedded.foreign_view().properties["coldfront.history.file"], set(embedded.files())
    aside = shutil.move(path, embedded.server.dir)
    embedded.grow(7)
    assert "is missing or damaged" in embedded.maintain("--task", "orphans", *EVERYTHING_NOW, check=False).stderr
    shutil.move(aside, path)
    assert before <= set(embedded.files()) and embedded.has_state(4)


@pytest.mark.slow
def test_a_restored_backup_has_the_history_and_can_purge_it(embedded):
    copy = embedded.server.pg.base_backup("copy")
    copy.start()
    try:
        with copy.connect() as db:
            db.execute("SELECT coldfront.take_over('public', 't')")
            assert embedded.has_state(4, db)
            db.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")
        assert [path for path in (copy.data / "coldfront/warehouse").rglob("*") if path.is_file()] == []
    finally:
        copy.kill()


@pytest.mark.slow
def test_a_restored_server_keeps_its_state_and_its_past(rest):
    copy, rows = rest.server.pg.base_backup("copy"), len(rest.snapshots)
    rest.grow(10)
    rest.maintain(*EVERYTHING_NOW)
    copy.start()
    try:
        with copy.connect() as db:
            assert db.execute("SELECT max(id) FROM t").fetchone() == (rows,)
            states = [row[0] for row in db.execute("SELECT snapshot_id FROM coldfront.snapshots('t')")]
            assert (states[0], states[-1]) == (rest.snapshots[1], rest.snapshots[rows])
    finally:
        copy.kill()


@pytest.mark.slow
def test_a_catalog_may_refuse_to_remove_snapshots(rest, gates):
    gates.catalog.answer(b"remove-snapshots", 400)
    rest.grow(7)
    assert gates.catalog.faults_left == 0 and rest.has_state(len(rest.snapshots))


@pytest.mark.slow
def test_a_lost_response_is_resolved_after_another_server_moved_the_snapshot(rest, gates):
    insert = "SELECT duckdb.raw_query('INSERT INTO ice.public.t VALUES (0)')"
    with Bare(SCRATCH / f"growth-other-{os.getpid()}", fsync="off", **gates.stack.coldfront_settings()) as other, other.connect() as db:
        gates.stack.give_secrets(db)
        gates.catalog.hold_answer(b"add-snapshot")
        running = Running(gates.stack.connect(), insert)
        assert gates.catalog.held.wait(60)
        for _ in range(14):
            db.execute(insert)
    gates.catalog.close()
    gates.reset()
    running.works()
    assert rest.value("SELECT count(*) FROM t WHERE id = 0") == 15


@pytest.mark.slow
def test_explicit_limits_expire_the_history(table):
    table.maintain("--task", "expire", "--older-than-hours", "0", "--retain-last", "100")
    table.maintain("--task", "orphans", *EVERYTHING_NOW)
    assert [table.has_state(rows) for rows in (3, 50, 140)] == [True, False, True]
    assert any(f"snap-{table.snapshots[140]}-" in name for name in table.files())
    assert not any(f"snap-{table.snapshots[50]}-" in name for name in table.files())


def test_the_metadata_file_that_was_current_when_the_window_began_is_kept(embedded):
    long_ago = time.time() - 8 * 86400
    for rows in range(1, 141):
        os.utime(embedded.metadata_files[rows], (long_ago, long_ago))
    for path in embedded.server.warehouse.rglob("0000*.metadata.json"):
        os.utime(path, (long_ago, long_ago))
    embedded.maintain()
    assert not os.path.exists(embedded.metadata_files[139])
    assert StaticTable.from_metadata(embedded.metadata_files[140]).scan().to_arrow().num_rows == 140


@pytest.mark.slow(keep=["embedded"])
def test_the_history_expires_with_the_window(table):
    table.db.execute("ALTER DATABASE coldfront SET coldfront.recovery_window = 0")
    table.maintain("--task", "compact", "--task", "expire", "--min-input-files", "2")
    # The tag and the branch keep the first three data files.
    assert sum(name.endswith(".parquet") for name in table.files()) == 4
    assert not any("history-" in name for name in table.files())
    table.grow(1)
    assert table.has_state(3) and not table.has_state(140) and table.has_state(len(table.snapshots))
