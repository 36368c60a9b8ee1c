"""What transactions write to the lake on both kinds of catalog. PyIceberg reads the result."""

from __future__ import annotations

import itertools
import json
import random
import uuid
from pathlib import Path

import lake
import psycopg
import pytest
from bare import Bare
from damage import flipped
from probe import Running, fails, waits_for
from pyiceberg.table import StaticTable

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module", params=["embedded", "rest"])
def server(request, stack):
    if request.param == "rest":
        yield stack
    else:
        with Bare(stack.dir / "lake_writes") as bare:
            yield bare


class Lake:
    """A session with a schema of its own, and the table t in it."""

    def __init__(self, server, db: psycopg.Connection) -> None:
        self.server, self.db, self.schema = server, db, f"writes_{next(NUMBERS)}"
        self.ref = f'"ice"."{self.schema}"."t"'
        db.execute(f"CREATE SCHEMA {self.schema}; SET search_path = {self.schema}")

    def create(self, columns: str = "id int, v text", partition: str = "", path: str = "lake") -> None:
        self.db.execute(f"CREATE TABLE t ({columns}) USING iceberg" + (f" WITH (partition_by = '{partition}')" if partition else ""))
        self.db.execute("SELECT coldfront.set_write_path(%s, 't', %s)", [self.schema, path])

    def rows(self, sql: str = "SELECT * FROM t ORDER BY 1, 2") -> list[tuple]:
        return self.db.execute(sql).fetchall()

    def raw(self, sql: str) -> None:
        self.db.execute("SELECT coldfront.raw_query(%s)", [sql.replace("$t", self.ref)])

    def write(self, *actions: object) -> int:
        return self.db.execute("SELECT coldfront._write_lake_table(%s, %s)", [self.ref, json.dumps(actions)]).fetchone()[0]

    def iceberg(self):
        if isinstance(self.server, Bare):
            sql = f"SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_namespace = '{self.schema}' AND table_name = 't'"
            return StaticTable.from_metadata(self.rows(sql)[0][0])
        return lake.load(lake.catalog(self.server.environment()), self.ref)

    def operations(self) -> list[str]:
        return [snapshot.summary.operation.value for snapshot in sorted(self.iceberg().snapshots(), key=lambda s: s.sequence_number)]

    def files(self) -> set[str]:
        """Returns the base names of the table's data files, delete files and manifests in the warehouse."""
        if isinstance(self.server, Bare):
            paths = [path for path in self.server.files() if path.startswith(self.iceberg().location().rsplit("/", 1)[1])]
        else:
            paths = lake.objects(f"{self.schema}/t/", self.server.environment())
        return {path.rsplit("/", 1)[1] for path in paths if path.endswith((".parquet", ".avro"))}

    def check(self, expected: list[tuple]) -> None:
        """Both readers return these rows, and the table refers to every file."""
        assert self.rows() == expected
        assert sorted(tuple(row.values()) for row in self.iceberg().scan().to_arrow().to_pylist()) == expected
        table = self.iceberg()
        manifests = {manifest.manifest_path: manifest for snapshot in table.snapshots() for manifest in snapshot.manifests(table.io)}
        data = [entry.data_file.file_path for manifest in manifests.values() for entry in manifest.fetch_manifest_entry(table.io)]
        lists = [snapshot.manifest_list for snapshot in table.snapshots()]
        assert self.files() == {path.rsplit("/", 1)[1] for path in [*lists, *manifests, *data]}


@pytest.fixture
def t(server):
    with server.connect() as db:
        yield Lake(server, db)


@pytest.mark.slow(keep=1)
def test_each_statement_is_a_snapshot_and_only_the_last_becomes_current(t):
    t.create()
    t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c'); UPDATE t SET v = 'x' WHERE id = 1; DELETE FROM t WHERE id = 2")
    t.check([(1, "x"), (3, "c")])
    assert t.operations() == ["append", "overwrite", "delete"]
    assert [entry.snapshot_id for entry in t.iceberg().history()] == [t.iceberg().current_snapshot().snapshot_id]


def test_a_merge_with_several_actions_is_one_snapshot(t):
    t.create()
    t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    t.db.execute(
        "MERGE INTO t USING (VALUES (1), (2), (4)) AS s (id) ON t.id = s.id WHEN MATCHED AND t.id = 1 THEN DELETE"
        " WHEN MATCHED THEN UPDATE SET v = 'x' WHEN NOT MATCHED THEN INSERT VALUES (s.id, 'd')"
    )
    t.check([(2, "x"), (3, "c"), (4, "d")])
    assert t.operations() == ["append", "overwrite"]


def test_a_drain_is_one_snapshot(t):
    t.create(path="wal")
    for sql in ("INSERT INTO t VALUES (1, 'old'), (2, 'old')", "UPDATE t SET v = 'new' WHERE id = 1"):
        t.db.execute(sql)
        t.db.execute("SELECT coldfront.drain('t')")
    t.check([(1, "new"), (2, "old")])
    assert t.operations() == ["append", "overwrite"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["TRUNCATE t", "DELETE FROM t"])
def test_removing_all_rows_changes_only_metadata(t, statement):
    t.create()
    t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b'); DELETE FROM t WHERE id = 1")
    before = t.files()
    t.db.execute(statement)
    t.check([])
    summary = t.iceberg().current_snapshot().summary
    assert [summary[f"total-{what}"] for what in ("records", "data-files", "delete-files")] == ["0"] * 3
    assert not [name for name in t.files() - before if name.endswith(".parquet")]


@pytest.mark.slow
def test_random_statements_and_savepoints_match_a_heap(t):
    t.create(partition="bucket(3, id)")
    t.db.execute("CREATE TABLE h (id int, v text)")
    choose, depth = random.Random(1), 0
    with t.db.transaction():
        for step in range(70):
            sql = choose.choice([
                "SAVEPOINT s", "ROLLBACK TO s; RELEASE s" if depth else "SAVEPOINT s",
                *[f"INSERT INTO $t SELECT g, 'new' FROM generate_series({step}, {step + 9}) AS s (g)"] * 2,
                f"UPDATE $t SET v = v || '{step}' WHERE id % 3 = {step % 3}", f"UPDATE $t SET id = id + 1 WHERE id % 4 = {step % 4}",
                f"DELETE FROM $t WHERE id % 5 = {step % 5}",
            ])  # fmt: skip
            t.db.execute(sql.replace("$t", "h"))
            if "$t" not in sql:
                depth += 1 if sql.startswith("SAVEPOINT") else -1
            elif choose.random() < 0.3:
                t.raw(sql)
            else:
                t.db.execute(sql.replace("$t", "t"))
            for query in ("SELECT * FROM {} ORDER BY 1, 2", "SELECT count(*), sum(a.id) FROM {0} AS a JOIN {0} AS b USING (id)"):
                assert t.rows(query.format("t")) == t.rows(query.format("h")), sql
    t.check(t.rows("SELECT * FROM h ORDER BY 1, 2"))


@pytest.mark.slow
def test_a_large_insert_that_fails_leaves_the_transaction_usable(t):
    t.create()
    with t.db.transaction():
        t.db.execute("INSERT INTO t VALUES (1, 'before')")
        with pytest.raises(psycopg.errors.DivisionByZero), t.db.transaction():
            t.db.execute("INSERT INTO t SELECT 1 / (400000 - g), md5(g::text) FROM generate_series(1, 400000) AS g")
        t.db.execute("INSERT INTO t VALUES (2, 'after')")
    t.check([(1, "before"), (2, "after")])


def test_a_pushed_down_cursor_keeps_its_uncommitted_state(t):
    t.create()
    query = "SELECT count(*) FROM t AS a JOIN t AS b USING (id)"
    with t.db.transaction():
        t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b')")
        plan = str(t.rows(f"EXPLAIN ANALYZE {query}"))
        assert "Engine Work: query" in plan and "Fallback" not in plan
        t.db.execute(f"DECLARE c NO SCROLL CURSOR FOR {query}; DELETE FROM t WHERE id = 1")
        assert (t.rows(query), t.rows("FETCH c")) == ([(1,)], [(2,)])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["lake", "wal"])
def test_a_table_with_a_new_partition_spec_and_sort_order_is_writable(t, path):
    t.create(path=path)
    t.raw("INSERT INTO $t VALUES (1, 'a'), (2, 'a'), (3, 'b')")
    order = {"source-id": 1, "transform": "identity", "direction": "desc", "null-order": "nulls-last"}
    t.write(*({"metadata": update} for update in (
        {"action": "add-spec", "spec": {"fields": [{"source-id": 2, "field-id": 1000, "name": "v", "transform": "identity"}]}},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": {"order-id": 1, "fields": [order]}},
        {"action": "set-default-sort-order", "sort-order-id": -1},
    )))  # fmt: skip
    t.db.execute("INSERT INTO t VALUES (5, 'c'), (4, 'c'), (6, 'c'); UPDATE t SET v = 'd' WHERE id = 1; DELETE FROM t WHERE id = 3")
    t.db.execute(f"SELECT coldfront.set_write_path('{t.schema}', 't', 'lake')")
    t.check([(1, "d"), (2, "a"), (4, "c"), (5, "c"), (6, "c")])
    assert t.iceberg().scan("v = 'c'").to_arrow()["id"].to_pylist() == [6, 5, 4]


def test_rows_are_deleted_by_a_query(t):
    t.create()
    t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    assert t.write({"delete": {"query": f"SELECT filename, file_row_number FROM {t.ref} WHERE id > 1"}}) == 2
    t.check([(1, "a")])


@pytest.mark.slow(keep=1)
def test_columns_change_between_the_writes_of_one_transaction(t):
    with t.db.transaction():
        t.create()
        t.db.execute("INSERT INTO t VALUES (1, 'a'); ALTER TABLE t ADD x int; ALTER TABLE t DROP x; ALTER TABLE t ADD e real[] DEFAULT '{1}'")
        t.db.execute("ALTER TABLE t RENAME v TO w; INSERT INTO t VALUES (2, 'b', '{2}'); ALTER TABLE t RENAME w TO v")
    t.check([(1, "a", [1.0]), (2, "b", [2.0])])


def test_a_raw_script_gets_valid_manifests(t):
    t.create(partition="bucket(1, id)")
    t.raw("INSERT INTO $t VALUES (1, '日本語の名前'), (2, '日本語の名前'); DELETE FROM $t WHERE id = 2")
    t.check([(1, "日本語の名前")])
    assert t.iceberg().scan("v = '日本語の名前'").to_arrow().num_rows == 1


def test_duckdb_tables_commit_and_roll_back_with_lake_writes(t):
    t.create()
    t.raw(f"CREATE TABLE own_{t.schema} (id int)")
    for number, rolls_back in ((1, True), (2, False)):
        with t.db.transaction(force_rollback=rolls_back):
            t.db.execute(f"INSERT INTO t VALUES ({number}, 'a')")
            with t.db.transaction(force_rollback=True):
                t.raw(f"INSERT INTO own_{t.schema} VALUES (0)")
            t.raw(f"INSERT INTO own_{t.schema} SELECT id FROM $t")
    assert t.rows(f"SELECT coldfront.query('FROM own_{t.schema}')") == [({"id": 2},)]
    t.check([(2, "a")])


def test_errors_do_not_show_the_private_catalog(t):
    t.create()
    for sql in (f"INSERT INTO ice.{t.schema}.tt VALUES (1)", f"CREATE TABLE own (i int); INSERT INTO {t.ref} VALUES (1, 'a')"):
        with pytest.raises(psycopg.Error) as caught:
            t.raw(sql)
        assert "~" not in str(caught.value)


@pytest.mark.parametrize("server", ["rest"], indirect=True)
def test_raw_catalog_changes_wait_for_the_commit(t):
    t.create()
    catalog, new = lake.catalog(t.server.environment()), f"{t.schema}_new"
    for rolls_back in (True, False):
        with t.db.transaction(force_rollback=rolls_back):
            t.raw(f"CREATE SCHEMA ice.{new}")
            t.raw(f"USE ice.{t.schema}")
            t.raw("INSERT INTO t VALUES (1, 'a')")
            t.raw("CREATE TABLE u AS FROM t; USE memory")
            t.raw("CALL set_iceberg_table_properties($t, {'colour': 'red'})")
        found = (catalog.namespace_exists(new), catalog.table_exists((t.schema, "u")), "colour" in t.iceberg().properties)
        assert found == (not rolls_back,) * 3
    t.check([(1, "a")])
    assert catalog.load_table((t.schema, "u")).scan().to_arrow().num_rows == 1


def test_async_parquet_uploads_before_it_takes_the_lock(t):
    t.create()
    with t.server.connect() as other, t.server.connect() as watcher:
        other.execute("SET coldfront.iceberg_async_parquet = on")
        with t.db.transaction():
            t.db.execute("INSERT INTO t VALUES (1, 'first')")
            second = Running(other, f"INSERT INTO {t.schema}.t VALUES (2, 'second')")
            waits_for(watcher, second.pid, "Lock")
            assert len(t.files()) == 2
        second.works()
    t.check([(1, "first"), (2, "second")])


def test_a_conflict_also_undoes_a_new_table(t):
    t.create()
    with t.server.connect() as other:
        t.db.execute("BEGIN; INSERT INTO t VALUES (1, 'lost'); CREATE TABLE u (id int) USING iceberg")
        other.execute("SELECT coldfront.raw_query(%s)", [f"INSERT INTO {t.ref} VALUES (2, 'kept')"])
    fails(t.db, "COMMIT", "40001")
    t.db.execute("CREATE TABLE u (id int) USING iceberg")
    t.check([(2, "kept")])


@pytest.mark.parametrize("server", ["rest"], indirect=True)
def test_rows_can_be_added_after_an_upgrade_to_format_version_3(t):
    t.create()
    t.write({"metadata": {"action": "upgrade-format-version", "format-version": 3}})
    with t.db.transaction():
        t.db.execute("INSERT INTO t VALUES (1, 'a')")
        t.raw("INSERT INTO $t VALUES (2, 'b')")
    assert t.rows() == [(1, "a"), (2, "b")]
    assert t.iceberg().metadata.next_row_id == 2
    t.db.execute("DROP TABLE t")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("version", [2, 3])
def test_the_files_of_raw_sql_have_checksums(t, version):
    t.create(partition="bucket(2, id)")
    if version == 3 and isinstance(t.server, Bare):
        original = Path(t.iceberg().metadata_location)
        metadata = json.loads(original.read_text()) | {"format-version": 3, "next-row-id": 0}
        (upgraded := original.with_name(f"9-{uuid.uuid4()}.metadata.json")).write_text(json.dumps(metadata))
        t.db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s WHERE table_namespace = %s", [str(upgraded), t.schema])
    elif version == 3:
        t.write({"metadata": {"action": "upgrade-format-version", "format-version": 3}})
    t.raw("INSERT INTO $t SELECT i, md5(i::text) FROM range(1, 301) AS r (i)")
    t.db.execute("INSERT INTO t VALUES (301, 'last')")
    # SeaweedFS denies the files of deletion vectors.
    deletes = version == 2 or isinstance(t.server, Bare)
    if deletes:
        t.raw("UPDATE $t SET v = 'new' WHERE id = 7")
    assert t.rows("SELECT count(*), sum(id), count(*) FILTER (WHERE v = 'new') FROM t") == [(301, 45451, int(deletes))]
    if version == 2:
        t.check(t.rows())
    dsn = f"postgres://{t.server.pg.user}@127.0.0.1:{t.server.pg.port}/{t.server.pg.dbname}"
    report = t.server.pg.tool("coldfront-compactor", "--dsn", dsn, "verify", "--checksums", "--row-counts", f"--table={t.schema}.t").stdout
    # The test has written one metadata file itself.
    assert f"0 missing or damaged, {int(version == 3 and isinstance(t.server, Bare))} without checksums" in report
    if version == 3 and deletes:
        (vector,) = Path(t.iceberg().location()).rglob("*.puffin")
        with flipped(vector, vector.read_bytes().index(b"\xd1\xd3\x39\x64") * 8 + 40):
            done = t.server.pg.tool("coldfront-compactor", "--dsn", dsn, "verify", "--checksums", f"--table={t.schema}.t", check=False)
        assert done.returncode == 1 and "the deletion vector" in done.stdout
    t.db.execute("DROP TABLE t")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("quote", ["", "'"])
def test_metadata_functions_of_raw_sql_see_the_transaction(t, quote):
    def counts() -> list[int]:
        calls = [f"SELECT * FROM iceberg_{name}({quote}ice.{t.schema}.t{quote})" for name in ("snapshots", "metadata", "scan")]
        return [t.db.execute("SELECT count(*) FROM coldfront.query(%s)", [call]).fetchone()[0] for call in calls]

    t.create()
    t.db.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    assert counts() == [1, 1, 2]
    with t.db.transaction(force_rollback=True):
        t.db.execute("INSERT INTO t VALUES (3, 'c')")
        assert counts() == [2, 2, 3]
    assert counts() == [1, 1, 2]
