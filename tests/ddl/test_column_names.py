"""Every column name that a heap table accepts works on every kind of table, and other engines can read the result."""

from __future__ import annotations

import os

import duckdb
import pytest
from archive import Archiver
from compact import Compactor
from conftest import SCRATCH
from pyiceberg.table import StaticTable
from stack import LOCAL
from table_kinds import Table, settle
from twin_tables import KINDS, NEW, OLD, SCHEMAS, assert_like_heap, server
from warehouse import conflicts_allowed, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

KEPT = [
    "filename", "file_row_number", "file_index", "rowid", "CTID", "a", "é", "key_hash", "successor", "file_path", "pos", "$path",
    "coldfront sign", "coldfront_no_columns", "_cf_vec_list_a", "month_ts_2", "year_ts_2", "day_ts_2",
]  # fmt: skip
# The last name is the alias that the column "a" would get.
ALIASED = ["FileName", "A", "É", "ID", "_file", "_pos", "_row_id", "tags.element", "a_d24ec4f1a98c"]
NAMES = KEPT + ALIASED
COLUMNS = "id int, ts date, tags int[], " + ", ".join(f'"{name}" int' for name in NAMES)
VALUES = ", ".join(f"i + {100 * number}" for number in range(len(NAMES)))
ROWS = f"SELECT i, CASE WHEN i <= 20 THEN date {OLD} ELSE {NEW} END AS ts, ARRAY[i], {VALUES} FROM generate_series(1, 25) AS i"
CHANGES = [
    'UPDATE t SET "A" = a, a = "A", file_row_number = -filename WHERE filename % 3 = 0 RETURNING *',
    'DELETE FROM t WHERE "FileName" % 7 = 0 RETURNING rowid, _pos',
    f'INSERT INTO t (id, ts, filename, "ID", _file) SELECT -id, {OLD}, -filename, a, "É" FROM t WHERE id < 3',
]
QUERIES = [
    "TABLE t",
    'SELECT sum(a), sum("A"), min(filename), max("FileName"), max(file_row_number), count(_file), sum(a_d24ec4f1a98c) FROM t',
    'SELECT x.filename, y."FileName", y."ID" FROM t AS x JOIN t AS y ON x.a % 100 = y."A" % 100 WHERE x.filename < 9',
    """SELECT '"filename"' || filename, rowid FROM t WHERE file_row_number > 110 ORDER BY "É" DESC LIMIT 9""",
]


@pytest.fixture(scope="module")
def site():
    with server(SCRATCH / f"column-names-{os.getpid()}", COLUMNS, ROWS) as bare:
        yield bare


@pytest.fixture
def db(site):
    with site.connect() as session:
        yield session


def metadata_of(db, schema: str) -> str:
    query = "SELECT coldfront._metadata_location(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = %s"
    return db.execute(query, [schema]).fetchone()[0]


@pytest.mark.slow(keep=["by_rows"])
@pytest.mark.parametrize("kind", KINDS)
def test_reads_writes_and_migrations_match_the_heap(db, kind):
    assert_like_heap(
        db,
        kind,
        *QUERIES,
        *CHANGES,
        *QUERIES,
        'ALTER TABLE t ADD "FILENAME" text DEFAULT \'x\', ADD _deleted int[] DEFAULT \'{1}\', DROP a',
        'ALTER TABLE t RENAME pos TO "RowId"',
        "ALTER TABLE t RENAME _row_id TO a",
        'ALTER TABLE t ALTER "A" TYPE bigint',
        *QUERIES,
        'ALTER TABLE t ALTER "ID" TYPE text',
        "TABLE t",
    )


@pytest.mark.slow
def test_indexes_drains_compaction_and_other_engines(site, db):
    indexes = ['CREATE UNIQUE INDEX by_alias ON t ("ID", ts)', 'CREATE INDEX computed ON t ((filename + "FileName"))']
    for schema in SCHEMAS:
        db.execute("; ".join([f"SET search_path = {schema}", *indexes, *CHANGES]))
    db.execute("""ALTER TABLE wal.t SET (sort_by = '"A" DESC', partition_by = 'bucket(2, "ID")')""")
    reader = duckdb.connect(config={"extension_directory": str(LOCAL / "duckdb/extensions"), "autoinstall_known_extensions": False})
    reader.execute("LOAD avro; LOAD iceberg")
    expected = db.execute(f"SELECT * FROM heap.t WHERE ts = {OLD} ORDER BY id").fetchall()
    for kind in KINDS:
        settle(db, Archiver(site, site.dir), Table(kind, "t", SCHEMAS[kind]))
        location = metadata_of(db, kind)
        assert reader.execute("SELECT * FROM iceberg_scan(?) WHERE ts < '2021-01-01' ORDER BY id", [location]).fetchall() == expected
        read = StaticTable.from_metadata(location).scan("ts < '2021-01-01'").to_arrow().sort_by("id")
        assert [tuple(row.values()) for row in read.to_pylist()] == expected
        assert [name for name in NAMES if name not in read.column_names[: 3 + len(KEPT)]] == ALIASED
        assert [name.rpartition("_")[0] for name in read.column_names[3 + len(KEPT) :]] == ALIASED
        view = db.execute("SELECT content FROM coldfront.trino_setup() WHERE name = %s", [f"{kind}.t"]).fetchone()[0]
        assert all(f'"{name}"' in view for name in read.column_names)

        Compactor(site, site.dir).compact(f"{kind}.t")
        db.execute(f"ANALYZE {kind}.t; SELECT coldfront.prewarm('{kind}.by_alias'), coldfront.prewarm('{kind}.computed')")
        upsert = 'INSERT INTO t SELECT * FROM t WHERE id = 4 ON CONFLICT ("ID", ts) DO UPDATE SET _pos = 0 RETURNING *'
        assert_like_heap(db, kind, *QUERIES, upsert, 'SELECT * FROM t WHERE filename + "FileName" = 1808')


@pytest.mark.slow
def test_a_dump_restores_the_names(site, db):
    db.execute("CREATE DATABASE restored")
    dump, address = str(site.pg.dir / "dump"), f"host=127.0.0.1 port={site.pg.port} user={site.pg.user}"
    site.pg.tool("pg_dump", "-d", f"{address} dbname={site.pg.dbname}", "--no-sync", "-Fc", "-f", dump)
    site.pg.tool("pg_restore", "-d", f"{address} dbname=restored", "-e", dump)
    with site.connect(dbname="restored") as restored:
        for kind in KINDS:
            assert_like_heap(restored, kind, *QUERIES)
            assert metadata_of(restored, kind)


def test_adoption_restores_the_names(db):
    db.execute("CREATE TABLE released USING iceberg AS TABLE heap.t")
    db.execute("SELECT coldfront.release_iceberg_table('public', 'released')")
    db.execute("SELECT coldfront.adopt_iceberg_table('public', 'released')")
    query = "SELECT to_jsonb(r) FROM {} AS r ORDER BY id"
    assert db.execute(query.format("released")).fetchall() == db.execute(query.format("heap.t")).fetchall()


def test_conflicts_are_set_aside_beside_columns_of_the_same_names(site, db):
    db.execute('CREATE TABLE moved (rowid int, filename text, "FileName" text, coldfront_old_row int) USING iceberg')
    db.execute("INSERT INTO moved VALUES (1, 'a', 'b', 2); SELECT coldfront.drain('moved')")
    db.execute("UPDATE moved SET filename = 'new'")
    with sql_catalog(site.pg) as catalog, conflicts_allowed(db):
        table = catalog.load_table("public.moved")
        table.overwrite(table.scan().to_arrow())
    (aside,) = db.execute("SELECT coldfront.set_aside_conflicts('moved')::text").fetchone()
    old = {"rowid": 1, "filename": "a", "FileName": "b", "coldfront_old_row": 2}
    assert db.execute(f"SELECT coldfront_old_row1, rowid, filename FROM {aside}").fetchall() == [(old, 1, "new")]
