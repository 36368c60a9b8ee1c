"""PyIceberg commits between PostgreSQL's commit record and the publication, and judges the rebased table."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import lake
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from compact import Compactor, strictly_valid
from foreign import delete_equal
from probe import fails
from pyiceberg.table.snapshots import Operation, Summary
from pyiceberg.table.update import AddSnapshotUpdate, SetSnapshotRefUpdate, UpgradeFormatVersionUpdate
from pyiceberg.types import LongType, StringType
from waiting import patience

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]
STACK_SETTINGS = {"coldfront.drain_ms": "0", "coldfront.engine_cache_size_mb": "0"}


def parse(rows: str) -> list[tuple]:
    """Converts "1a 2b" to [(1, "a"), (2, "b")]."""
    return sorted((int(row[0]), row[1:]) for row in rows.split())


class Table:
    def __init__(self, db, gates, schema: str):
        self.db, self.gate, self.schema, self.env = db, gates.catalog, schema, gates.stack.environment()
        self.catalog = lake.catalog(self.env)

    def create(self, *files: str, columns: str = "id int, v text", options: str = "", path: str = "lake") -> None:
        self.db.execute(f"CREATE TABLE t ({columns}) USING iceberg {options}")
        self.db.execute("SELECT coldfront.set_write_path(%s, 't', 'lake')", [self.schema])
        for rows in files:
            self.db.execute(f"INSERT INTO t VALUES {str(parse(rows))[1:-1]}")
        self.db.execute("SELECT coldfront.set_write_path(%s, 't', %s)", [self.schema, path])

    def load(self):
        return self.catalog.load_table((self.schema, "t"))

    def committing(self, statements: str):
        return self.holding(self.db.execute, f"INSERT INTO heap DEFAULT VALUES; {statements}")

    @contextmanager
    def holding(self, function, *arguments):
        """Yields the table while the publication of a joint commit is held."""
        self.gate.hold(b"add-snapshot")
        with ThreadPoolExecutor() as pool:
            commit = pool.submit(function, *arguments)
            try:
                while not self.gate.held.wait(0.05):
                    assert not commit.done(), commit.result()
                yield self.load()
            finally:
                self.gate.open()
            commit.result(patience(60))
        # On a slow machine, COMMIT may have left the publication to the worker.
        self.publish()

    def publish(self) -> None:
        self.db.execute("SELECT coldfront._publish_pending(%s)", [f'"ice"."{self.schema}"."t"'])

    def reports(self) -> list[tuple]:
        return self.db.execute("SELECT problem, remedy FROM coldfront.check('5 min') WHERE problem ~ %s", [rf"{self.schema}\.t\M"]).fetchall()

    def expect(self, rows: str, conflicts: int = 0) -> None:
        table = self.load()
        assert sorted(tuple(row.values())[:2] for row in table.scan().to_arrow().to_pylist()) == parse(rows)
        assert sorted(self.db.execute("SELECT id, v FROM t")) == parse(rows)
        assert list(table.refs()) == ["main"]
        assert sum(key.startswith("coldfront.conflict.") for key in table.properties) == conflicts


@pytest.fixture
def t(gates):
    schema = f"s{time.monotonic_ns()}"
    gates.reset()
    with gates.stack.connect() as db:
        db.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}; CREATE TABLE heap ()")
        yield Table(db, gates, schema)
    with gates.stack.connect() as db:
        db.execute(f"DROP TABLE IF EXISTS {schema}.t")


def append(table, rows: str = "9f") -> None:
    table.append(pa.Table.from_pylist([{"id": key, "v": value} for key, value in parse(rows)], table.schema().as_arrow()))


def rewrite(table) -> None:
    """Moves every row to a different file and position."""
    table.overwrite(table.scan().to_arrow().sort_by([("id", "descending")]))


def repartition(table) -> None:
    table.update_spec().add_identity("id").commit()
    rewrite(table)


UPDATE = "UPDATE t SET v = 'x' WHERE id = 2"
SEVERAL = "INSERT INTO t VALUES (6, 'n'), (7, 'n'); DELETE FROM t WHERE id IN (1, 4, 5, 6); UPDATE t SET v = 'x' WHERE id = 2"
CASES = {
    "append over append": ("INSERT INTO t VALUES (6, 'n')", append, "1a 2a 3a 4b 5b 6n 9f"),
    "append over delete": ("INSERT INTO t VALUES (6, 'n')", lambda table: table.delete(), "6n"),
    "update over an equal new row": (UPDATE, lambda table: append(table, "2a"), "1a 2a 2x 3a 4b 5b"),
    "update over delete in its file": (UPDATE, lambda table: table.delete("id = 1"), "2x 3a 4b 5b"),
    "delete over the same delete": ("DELETE FROM t WHERE id = 2", lambda table: table.delete("id < 3"), "3a 4b 5b"),
    "several over append": (SEVERAL, append, "2x 3a 7n 9f"),
    "several over new spec": (SEVERAL, repartition, "2x 3a 7n"),
    "truncate over rewrite": ("TRUNCATE t; INSERT INTO t VALUES (1, 'a')", lambda table: (append(table), rewrite(table)), "1a 9f"),
    "new column over rewrite": (f"ALTER TABLE t ADD w int; {UPDATE}", rewrite, "1a 2x 3a 4b 5b"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("ours", "theirs", "rows"), CASES.values(), ids=CASES)
def test_both_changes_apply(t, ours, theirs, rows):
    t.create("1a 2a 3a", "4b 5b")
    with t.committing(ours) as table:
        theirs(table)
    t.expect(rows)
    assert t.load().current_snapshot().parent_snapshot_id == table.current_snapshot().snapshot_id
    strictly_valid(t.env, t.schema, "t", read=False)


@pytest.mark.slow
def test_a_drain_deletes_only_as_many_equal_rows_as_it_saw(t):
    t.create("1a 1a 2a 3b", options="WITH (partition_by = 'v')", path="wal")
    t.db.execute("DELETE FROM t WHERE id = 1; UPDATE t SET v = 'c' WHERE id = 3")
    with t.committing("SELECT coldfront.drain('t')") as table:
        append(table, "1a")
        rewrite(table)
    t.expect("1a 2a 3c")


@pytest.mark.slow
def test_rows_of_all_types_are_found_after_a_schema_change(t):
    t.create(columns="id int, v text, gone int, small int, f float8, n numeric(9, 2), at timestamptz, d date, b bytea, ok bool, u uuid, list int[]")
    t.db.execute("""INSERT INTO t SELECT i, 'a', i, i, 'NaN', 1.5, now(), now(), 'x', true, gen_random_uuid(), ARRAY[i, NULL] FROM generate_series(1, 2) i;
                    INSERT INTO t VALUES (3, 'a'), (4, 'a')""")
    with t.committing("UPDATE t SET v = 'x' WHERE id IN (2, 3)") as table:
        with table.update_schema() as update:
            update.delete_column("gone").update_column("small", LongType()).rename_column("d", "day").add_column("added", StringType())
        rewrite(table)
    t.expect("1a 2x 3x 4a")


@pytest.mark.slow
def test_a_key_keeps_one_version_of_a_row_that_both_changed(t):
    t.create("1a 2a 3a 4a 5a 6a", columns="id int PRIMARY KEY, v text", path="wal")
    t.db.execute("UPDATE t SET v = 'x' WHERE id IN (1, 2, 5); DELETE FROM t WHERE id IN (3, 4)")
    with t.committing("SELECT coldfront.drain('t')") as table:
        table.delete("id <> 5")
        append(table, "1f 3f 6f")
    t.expect("1x 5x 6f", conflicts=1)
    ((problem, remedy),) = t.reports()
    theirs = table.current_snapshot().snapshot_id
    assert "Number of rows: 3." in problem and "(id) = (1), (2), (3)." in problem and f"Snapshot {theirs} has" in problem
    assert sorted(t.db.execute(f"SELECT * FROM coldfront.at_snapshot(NULL::t, {theirs})")) == parse("1f 3f 5a 6f")
    assert t.db.execute(remedy).fetchone() == (1,)


def expect_keys_set_aside(t, table, rows: str, theirs: str) -> None:
    t.expect(rows, conflicts=1)
    ((problem, remedy),) = t.reports()
    snapshot = table.current_snapshot().snapshot_id
    assert "by adding the same keys" in problem and f"snapshot {snapshot} has" in problem
    assert f"Number of rows: {len(parse(theirs))}." in problem
    assert set(parse(theirs)) <= set(t.db.execute(f"SELECT * FROM coldfront.at_snapshot(NULL::t, {snapshot})"))
    assert t.db.execute(remedy).fetchone() == (1,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("also", "rows"), [("", "1a 2n 3f"), (UPDATE.replace("2", "1"), "1x 2n 3f")], ids=["append", "update"])
def test_a_key_that_both_added_keeps_one_row(t, also, rows):
    t.create("1a", columns="id int PRIMARY KEY, v text")
    with t.committing(f"INSERT INTO t VALUES (2, 'n'); {also}") as table:
        append(table, "2f 2g 3f")
    expect_keys_set_aside(t, table, rows, "2f 2g")


def test_a_second_key_that_both_added_keeps_one_row(t):
    t.create("1a", columns="id int PRIMARY KEY, v text UNIQUE")
    with t.committing("INSERT INTO t VALUES (2, 'n')") as table:
        append(table, "3n 4f")
    expect_keys_set_aside(t, table, "1a 2n 4f", "3n")


@pytest.mark.slow
def test_a_key_that_the_other_program_adds_last_is_reported(t):
    t.create("1a", columns="id int PRIMARY KEY, v text")
    work = "SELECT coldfront._check_keys(t, true) FROM coldfront._key_check_candidates() AS t"
    t.db.execute(work)
    append(t.load(), "1f")
    t.db.execute(work)
    ((problem, remedy),) = t.reports()
    assert "t_pkey. The first duplicate key is (id)=(1)." in problem
    t.db.execute("DELETE FROM t WHERE v = 'f'")
    t.db.execute(remedy)
    assert t.reports() == []


@pytest.mark.slow
def test_a_drain_finds_a_key_that_was_added_after_its_check(t):
    t.create("1a", columns="id int PRIMARY KEY, v text", path="wal")
    t.db.execute("INSERT INTO t VALUES (2, 'n')")
    append(table := t.load(), "2f 3f 4f")
    t.db.execute("DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (3, 'n'); UPDATE t SET v = 'x' WHERE id = 4")
    t.db.execute("SELECT coldfront.drain('t')")
    t.publish()
    expect_keys_set_aside(t, table, "1a 2n 3n 4x", "2f")


@pytest.mark.slow
def test_a_key_is_found_although_its_transaction_outlasts_drains(t, own_stack):
    t.create("1a", columns="id int PRIMARY KEY, v text", path="wal")
    with own_stack.connect() as slow, slow.transaction():
        slow.execute(f"INSERT INTO {t.schema}.t VALUES (9, 'n')")
        append(t.load())
        for key in 2, 3, 4:
            t.db.execute(f"INSERT INTO t VALUES ({key}, 'a')")
            t.db.execute("SELECT coldfront.drain('t')")
    t.db.execute("SELECT coldfront.drain('t')")
    assert t.db.execute("SELECT v FROM t WHERE id + 0 = 9").fetchall() == [("n",)]
    assert "(id) = (9)." in t.reports()[0][0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_rebased", [False, True], ids=["drain", "rebase"])
def test_a_dropped_key_sets_no_row_aside_although_the_snapshot_has_it(t, own_stack, is_rebased):
    t.create("1a", columns="id int PRIMARY KEY, v text UNIQUE")
    if not is_rebased:
        append(t.load())
    t.db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    with own_stack.connect() as other:
        other.execute(f"ALTER TABLE {t.schema}.t DROP CONSTRAINT t_pkey")
    with t.committing("UPDATE t SET id = 9 WHERE id = 1; COMMIT") as table:
        if is_rebased:
            append(table)
    t.expect("9a 9f")


def append_and_lose(table) -> None:
    append(table, "7f")
    (lost,) = table.scan("id = 7").plan_files()
    table.io.delete(lost.file.file_path)
    append(table)


@pytest.mark.slow(keep=["wal"])
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_lost_file_of_theirs_does_not_keep_rows_out_of_the_lake(t, path):
    t.create("1a", columns="id int PRIMARY KEY, v text", path=path)
    if path == "wal":
        t.db.execute("INSERT INTO t VALUES (9, 'n')")
        append_and_lose(t.load())
        t.db.execute("SELECT coldfront.drain('t')")
        t.publish()
    else:
        with t.committing("INSERT INTO t VALUES (9, 'n')") as table:
            append_and_lose(table)
    t.load().delete("id = 7")
    assert sorted(t.load().scan().to_arrow()["v"].to_pylist()) == ["a", "n"]


def test_a_changed_key_does_not_hide_a_conflict(t):
    t.create("1a 2a", columns="id int PRIMARY KEY, v text")
    with t.committing("UPDATE t SET id = 7 WHERE id = 2") as table:
        table.delete("id = 2")
        append(table, "8a")
    t.expect("1a 7a 8a", conflicts=1)


@pytest.mark.postgres(18, "NOT NULL constraints that are not valid")
def test_a_unique_column_that_has_nulls_is_no_key(t):
    t.create(columns="id int UNIQUE, v text")
    t.db.execute("INSERT INTO t VALUES (NULL, 'a'), (NULL, 'b'); ALTER TABLE t ADD NOT NULL id NOT VALID")
    with t.committing("DELETE FROM t WHERE v = 'a'") as table:
        table.delete("v = 'a'")
    assert t.db.execute("TABLE t").fetchall() == [(None, "b")]


@pytest.mark.slow
def test_the_key_and_the_other_version_outlast_a_restart_and_an_expiry(t, own_stack, tmp_path):
    t.create("1a 2a", columns="id int NOT NULL UNIQUE, v text", options="WITH (partition_by = 'v')")
    t.gate.answer(b"add-snapshot", 403, times=1000)
    t.db.execute(f"INSERT INTO heap DEFAULT VALUES; {UPDATE}")
    own_stack.pg.stop()
    table = t.load()
    table.delete("id = 2")
    append(table, "2f")
    t.gate.forget_faults()
    own_stack.pg.start()
    with own_stack.connect() as t.db:
        t.db.execute(f"SET search_path = {t.schema}")
        t.publish()
        Compactor(own_stack, tmp_path).expire_all(f"{t.schema}.t")
        t.expect("1a 2x", conflicts=1)
        assert t.load().scan(snapshot_id=table.current_snapshot().snapshot_id).to_arrow().num_rows == 2


@pytest.mark.slow
def test_without_a_key_reads_fail_until_the_rows_are_corrected(t):
    t.create("1a 2a 3a")
    with t.committing("UPDATE t SET v = 'x' WHERE id > 1") as table:
        (base,) = table.scan().plan_files()
        table.delete("id = 2")
        append(table, "2f")
    for query in "TABLE t", "SELECT count(*) FROM t":
        fails(t.db, query, "55000")
    state = "SELECT state FROM coldfront.status WHERE relation = 't'::regclass"
    assert t.db.execute(state).fetchone() == ("failing",)
    ((problem, remedy),) = t.reports()
    assert "Number of rows: 1." in problem and "(id, v) = (2, a)." in problem
    t.db.execute("SET ROLE pg_monitor")
    ((for_monitoring, _),) = t.reports()
    t.db.execute("RESET ROLE")
    assert for_monitoring == problem.replace("(2, a)", "(shown only to administrators)")
    assert pq.read_table(table.io.new_input(problem.split()[-1]).open()).to_pylist() == [{"file_path": base.file.file_path, "pos": 1}]
    fails(t.db, "SELECT coldfront.dismiss_conflicts('heap')", "42P01")
    assert t.db.execute("SELECT coldfront.dismiss_conflicts('t', 1)").fetchone() == (0,)
    with t.db.transaction():
        assert t.db.execute(remedy).fetchone() == (1,)
        t.db.execute("DELETE FROM t WHERE v = 'f'")
    t.expect("1a 2x 3x")
    assert t.reports() == [] and t.db.execute(state).fetchone() == ("ok",)


@pytest.mark.slow
def test_a_change_that_subscribers_have_missed_is_reported(t):
    t.create("1a")
    t.db.execute("CREATE PUBLICATION p FOR TABLE t")
    assert t.reports() == []
    append(t.load())
    ((problem, remedy),) = t.reports()
    assert "cannot send to publication p" in problem
    t.db.execute("INSERT INTO t VALUES (2, 'n')")
    assert t.reports() == [(problem, remedy)]
    assert t.db.execute(remedy).fetchone() == (1,) and t.reports() == []
    append(t.load())
    assert len(t.reports()) == 1
    t.db.execute("DROP PUBLICATION p")
    assert t.reports() == []


@pytest.mark.slow
def test_a_rollback_that_subscribers_have_missed_is_reported(t):
    t.create("1a", "2a")
    t.db.execute("CREATE PUBLICATION q FOR TABLE t")
    table = t.load()
    table.manage_snapshots().rollback_to_snapshot(table.current_snapshot().parent_snapshot_id).commit()
    ((problem, remedy),) = t.reports()
    t.db.execute("INSERT INTO t VALUES (3, 'n')")
    assert t.reports() == [(problem, remedy)] and "cannot send to publication q" in problem
    assert t.db.execute(remedy).fetchone() == (1,) and t.reports() == []


@pytest.mark.slow
def test_equality_deletes_apply_only_to_the_old_rows(t, own_stack, tmp_path):
    t.create("1a 2a 3a 4a", columns="id int PRIMARY KEY, v text")
    with t.committing("UPDATE t SET v = 'x' WHERE id IN (2, 3); INSERT INTO t VALUES (5, 'n')") as table:
        delete_equal(table, pa.table({"id": pa.array([1, 2, 5], pa.int32())}), {"id": 1})
    assert sorted(t.db.execute("TABLE t")) == parse("3x 4a 5n")
    assert "(id) = (2)." in t.reports()[0][0]
    # PyIceberg cannot read equality deletes.
    Compactor(own_stack, tmp_path).compact(f"{t.schema}.t")
    t.expect("3x 4a 5n", conflicts=1)


@pytest.mark.slow
def test_a_rollback_revives_rows_and_files(t):
    t.create("1a 2a", "3b")
    before = t.load().current_snapshot().snapshot_id
    t.db.execute("DELETE FROM t WHERE id > 1; INSERT INTO t VALUES (4, 'n')")
    with t.committing(f"SELECT coldfront.rollback_table('t', {before}, p_copy_files => false)") as table:
        append(table)
    t.expect("1a 2a 3b 9f")


@pytest.mark.slow
def test_a_rollback_keeps_the_deletes_of_the_other_program(t):
    t.create("1a 2a 3a", "4b 5b")
    before = t.load().current_snapshot().snapshot_id
    t.db.execute("DELETE FROM t WHERE id = 2")
    with t.committing(f"SELECT coldfront.rollback_table('t', {before}, p_copy_files => false)") as table:
        delete_equal(table, pa.table({"id": pa.array([1, 4], pa.int32())}), {"id": 1})
    t.expect("2a 3a 5b")


@pytest.mark.slow
def test_a_compaction_does_not_revive_deleted_rows(t, own_stack, tmp_path):
    t.create("1a 2a 3a", "4b 5b")
    t.db.execute("DELETE FROM t WHERE id = 1")
    with t.holding(Compactor(own_stack, tmp_path).compact, f"{t.schema}.t") as table:
        table.delete("id = 2")
    t.expect("3a 4b 5b")


@pytest.mark.slow
def test_an_append_needs_no_file_of_its_base(t, own_stack):
    t.create("1a")
    t.gate.answer(b"add-snapshot", 403, times=1000)
    t.db.execute("INSERT INTO heap DEFAULT VALUES; INSERT INTO t VALUES (2, 'n'); INSERT INTO t VALUES (3, 'n')")
    # The restart empties the engine's cache.
    own_stack.pg.stop()
    table = t.load()
    base = table.current_snapshot()
    rewrite(table)
    table.maintenance.expire_snapshots().by_id(base.snapshot_id).commit()
    for path in [*(manifest.manifest_path for manifest in base.manifests(table.io)), base.manifest_list]:
        table.io.delete(path)
    t.gate.forget_faults()
    own_stack.pg.start()
    with own_stack.connect() as t.db:
        t.db.execute(f"SET search_path = {t.schema}")
        t.publish()
        t.expect("1a 2n 3n")


@pytest.mark.slow
def test_format_version_3(t):
    t.create("1a 2a 3a 4a", "5b")
    t.db.execute("DELETE FROM t WHERE id = 1")
    # SeaweedFS rejects Puffin files in the bucket of its catalog.
    lake.s3(t.env).create_bucket(Bucket="vectors")
    t.load().transaction().set_properties({"write.data.path": "s3://vectors/t"}).commit_transaction()
    with t.committing(f"{UPDATE}; DELETE FROM t WHERE id = 5") as table:
        append(table)
        t.catalog.commit_table(table, (), (UpgradeFormatVersionUpdate(format_version=3),))
    t.expect("2x 3a 4a 9f")
    # DuckDB writes this transaction. PyIceberg cannot write the format, so it commits the same manifests again.
    with t.committing("INSERT INTO t VALUES (6, 'n')") as table:
        parent, first = table.current_snapshot(), table.metadata.next_row_id
        changes = {
            "snapshot_id": 1,
            "parent_snapshot_id": parent.snapshot_id,
            "sequence_number": parent.sequence_number + 1,
            "timestamp_ms": time.time_ns() // 10**6,
            "first_row_id": first,
            "added_rows": 100,
            "summary": Summary(Operation.APPEND),
        }
        main = SetSnapshotRefUpdate(ref_name="main", type="branch", snapshot_id=1)
        t.catalog.commit_table(table, (), (AddSnapshotUpdate(snapshot=parent.model_copy(update=changes)), main))
    t.expect("2x 3a 4a 6n 9f")
    snapshot = t.load().current_snapshot()
    assert (snapshot.first_row_id, snapshot.added_rows) == (first + 100, 1)
    files = [entry.data_file for manifest in snapshot.manifests(table.io) for entry in manifest.fetch_manifest_entry(table.io)]
    assert [(file.file_format, file.record_count) for file in files if file.content] == [("PUFFIN", 2)]
