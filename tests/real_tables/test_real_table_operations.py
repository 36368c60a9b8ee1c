"""The operations of decoupled tables on real tables: write paths, large statements, rollbacks and conflicts."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator

import psycopg
import pyarrow.parquet
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from pyiceberg.catalog.sql import SqlCatalog
from warehouse import conflicts_allowed

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.bulk_rows": "200", "max_prepared_transactions": "1"}
numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"real-operations-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def connect(bare):
    """Opens connections that share a new schema, whose table t has the drained rows 1 to 1000."""
    schema, opened = f"o{next(numbers)}", []

    def connect() -> psycopg.Connection:
        opened.append(bare.connect(options=f"-c search_path={schema}"))
        return opened[-1]

    connect().execute(f"""CREATE SCHEMA {schema}; CREATE TABLE t (id integer PRIMARY KEY, v integer) USING iceberg;
        INSERT INTO t SELECT g, g FROM generate_series(1, 1000) AS g; SELECT coldfront.drain('t')""")
    yield connect
    for connection in opened:
        connection.close()


@pytest.fixture
def db(connect):
    return connect()


def value(db: psycopg.Connection, sql: str) -> object:
    return db.execute(sql).fetchone()[0]


def in_lake(bare: Bare, db: psycopg.Connection, table: str = "t"):
    """Returns a table as another program sees it."""
    uri = f"postgresql+psycopg://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
    return SqlCatalog("ice", uri=uri, warehouse=str(bare.warehouse)).load_table((value(db, "SELECT current_schema"), table))


def files(table) -> set[str]:
    return {task.file.file_path for task in table.scan().plan_files()}


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_the_path_lake_enforces_keys_and_commits_each_statement_as_a_snapshot(bare, db, level):
    db.execute("SELECT coldfront.set_write_path(current_schema, 't', 'lake')")
    db.execute("CREATE TABLE child (id integer REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    before = len(in_lake(bare, db).snapshots())
    db.execute(f"BEGIN ISOLATION LEVEL {level}; INSERT INTO t VALUES (1001, 0); SAVEPOINT a")
    fails(db, "INSERT INTO t VALUES (1001, 0)", "23505")
    db.execute("ROLLBACK TO a; INSERT INTO t VALUES (1001, 0), (1, 0) ON CONFLICT (id) DO UPDATE SET v = -1")
    # The deferred check of this deletion keeps its statement from being drained before COMMIT.
    db.execute("DELETE FROM t WHERE id = 2; COMMIT")
    table = in_lake(bare, db)
    assert len(table.snapshots()) == before + 3
    assert sorted(table.scan(row_filter="id < 3 OR id > 1000").to_arrow()["v"].to_pylist()) == [-1, -1]
    fails(db, "BEGIN; UPDATE t SET v = 0 WHERE id = 3; PREPARE TRANSACTION 'p'", "0A000")
    fails(db, "SELECT coldfront.drain('t')", "55000")


def test_a_large_delete_holds_its_keys_until_it_commits(connect, db):
    other = connect()
    for end, outcome in ("ROLLBACK", "23505"), ("COMMIT", None):
        db.execute("BEGIN; DELETE FROM t WHERE id % 2 = 0")
        insert = Running(other, "INSERT INTO t VALUES (1000, 0)")
        waits_for(connect(), insert.pid, "Lock")
        assert value(connect(), "SELECT max(id) FROM (SELECT id FROM t WHERE id > 990 FOR UPDATE SKIP LOCKED) AS free") == 999
        db.execute(end)
        insert.fails(outcome) if outcome else insert.works()
    db.execute("WITH gone AS (DELETE FROM t WHERE id % 2 = 1 RETURNING id) INSERT INTO t SELECT id, 0 FROM gone")
    assert db.execute("SELECT count(*), count(DISTINCT id), sum(v) FROM t").fetchone() == (501, 501, 0)


def test_a_key_covers_the_rows_that_its_transaction_has_loaded(db):
    load = "CREATE TABLE u USING iceberg AS SELECT g % {} AS id FROM generate_series(1, 1000) AS g; ALTER TABLE u ADD PRIMARY KEY (id)"
    fails(db, load.format(999), "23505")
    fails(db, load.format(1000) + "; INSERT INTO u VALUES (7)", "23505")
    db.execute(load.format(1000) + "; CREATE TABLE w (id integer) USING iceberg")
    inserted = db.execute("INSERT INTO w TABLE u RETURNING ctid::text").fetchall()
    assert len(set(inserted)) == 1000 and sorted(inserted) == sorted(db.execute("SELECT ctid::text FROM w"))


def test_widening_a_column_rewrites_no_file(bare, db):
    db.execute("CREATE TABLE child (id integer REFERENCES t, x real) USING iceberg; INSERT INTO child VALUES (1, 0.5); SELECT coldfront.drain('child')")
    db.execute("INSERT INTO t VALUES (1001, 1001)")
    before = files(in_lake(bare, db))
    db.execute("ALTER TABLE t ALTER id TYPE bigint, ALTER v TYPE bigint USING v::bigint; ALTER TABLE child ALTER id TYPE bigint, ALTER x TYPE float8")
    assert files(in_lake(bare, db)) >= before
    assert db.execute("SELECT count(*), sum(v), sum(x) FROM t LEFT JOIN child USING (id)").fetchone() == (1001, 501501, 0.5)
    for key in 5, 1001:
        fails(db, f"INSERT INTO t VALUES ({key})", "23505")
    db.execute("ALTER TABLE t ALTER v TYPE bigint USING v * 2")
    assert value(db, "SELECT sum(v) FROM t") == 2 * 501501


@pytest.mark.parametrize(
    ("constraint", "state"),
    [("ALTER TABLE u ADD CHECK (x + 1::real = 1::real)", "23514"), ("CREATE UNIQUE INDEX ON u (id) WHERE length(x::text) > 5", "23505")],
)
def test_widening_a_column_validates_the_expressions_that_use_it(db, constraint, state):
    db.execute("CREATE TABLE u (id integer CHECK (id > 0), x real) USING iceberg; INSERT INTO u VALUES (1, 1e-10), (1, 2e-10); SELECT coldfront.drain('u')")
    db.execute(f"{constraint}; ALTER TABLE u ALTER id TYPE bigint")
    fails(db, "ALTER TABLE u ALTER x TYPE float8", state)


def test_the_key_of_a_new_parent_covers_a_pending_load(db):
    db.execute("CREATE TABLE p (id integer PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE u (id integer NOT NULL) USING iceberg")
    fails(db, "INSERT INTO u SELECT generate_series(1, 500); ALTER TABLE p ATTACH PARTITION u DEFAULT; INSERT INTO p VALUES (7)", "23505")


def test_toasted_rows_of_a_large_update_can_be_deleted_in_its_transaction(db):
    db.execute("CREATE TABLE u (id integer, body text) USING iceberg")
    db.execute("INSERT INTO u SELECT g, (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 150) AS i) FROM generate_series(1, 400) AS g")
    db.execute("BEGIN; UPDATE u SET id = id + 0 * random()::integer")
    assert db.execute("DELETE FROM u WHERE id = 350").rowcount == 1
    db.execute("COMMIT")
    assert db.execute("SELECT count(*), min(length(body)) FROM u").fetchone() == (399, 4800)


def test_the_tables_of_a_dropped_schema_can_be_restored(db):
    schema = value(db, "SELECT current_schema")
    db.execute(f"""CREATE ROLE {schema}; INSERT INTO t VALUES (1001, 0);
        CREATE TABLE p (id integer) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF p DEFAULT USING iceberg""")
    fails(db, f"SET LOCAL ROLE {schema}; DROP SCHEMA {schema} CASCADE", "42501")
    fails(db, f"DROP SCHEMA {schema}", "2BP01")
    db.execute(f"ALTER SCHEMA {schema} OWNER TO {schema}; SET LOCAL ROLE {schema}; DROP SCHEMA IF EXISTS missing, {schema} CASCADE")
    assert db.execute("SELECT FROM coldfront.tiered_views WHERE schema_name = %s", [schema]).fetchall() == []
    db.execute(f"CREATE SCHEMA {schema}; SELECT coldfront.undrop_table('{schema}', 't')")
    assert value(db, "SELECT count(*) FROM t") == 1001


def test_a_rollback_cannot_violate_a_key(db):
    first = value(db, "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current")
    roll_back = f"SELECT coldfront.rollback_table('t', {first})"
    db.execute("CREATE TABLE parent AS SELECT generate_series(0, 999) AS v; ALTER TABLE parent ADD PRIMARY KEY (v)")
    db.execute("DELETE FROM t WHERE id > 1; INSERT INTO t VALUES (2000, 0); CREATE TABLE child AS SELECT 2000 AS id")
    for table, constraint, state in (
        ("t", "CHECK (v < 5)", "23514"),
        ("t", "FOREIGN KEY (v) REFERENCES parent", "23503"),
        ("child", "FOREIGN KEY (id) REFERENCES t", "23503"),
    ):
        db.execute(f"ALTER TABLE {table} ADD CONSTRAINT later {constraint}")
        fails(db, roll_back, state)
        db.execute(f"ALTER TABLE {table} DROP CONSTRAINT later")
    db.execute(roll_back)
    fails(db, "INSERT INTO t VALUES (1000, 0)", "23505")
    db.execute("INSERT INTO t VALUES (2000, 1); SELECT coldfront.drain('t')")
    duplicated = value(db, "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current")
    db.execute("DELETE FROM t WHERE id = 2000; CREATE UNIQUE INDEX ON t (v)")
    fails(db, f"SELECT coldfront.rollback_table('t', {duplicated})", "23505")


@pytest.mark.parametrize("key", ["", "ALTER TABLE t DROP CONSTRAINT t_pkey"], ids=["key", "no key"])
def test_a_conflict_takes_the_last_version_of_a_row_aside(bare, db, key):
    db.execute(key)
    db.execute("UPDATE t SET v = 0 WHERE id < 4; INSERT INTO t VALUES (1001, 0)")
    for statement in "UPDATE t SET v = -1 WHERE v = 0", "UPDATE t SET id = -2 WHERE id = 2", "DELETE FROM t WHERE id = 3", "VACUUM FULL t":
        db.execute(statement)
    table = in_lake(bare, db)
    with conflicts_allowed(db):
        table.overwrite(table.scan().to_arrow())
    aside = value(db, "SELECT coldfront.set_aside_conflicts('t')::text")
    found = db.execute(f"SELECT coldfront_operation, coldfront_old_row ->> 'id', id, v FROM {aside} ORDER BY 2").fetchall()
    assert found == [("UPDATE", "1", 1, -1), ("UPDATE", "2", -2, -1), ("DELETE", "3", None, None)]
    assert db.execute("SELECT * FROM t WHERE id < 4 OR id > 1000 ORDER BY 1").fetchall() == [(1, 1), (2, 2), (3, 3), (1001, -1)]


def test_an_old_snapshot_can_reference_a_cold_row_whose_key_has_stayed(connect, db):
    other = connect()
    db.execute("CREATE TABLE child (id integer REFERENCES t)")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    other.execute("UPDATE t SET v = 0 WHERE id < 3; DELETE FROM t WHERE id = 2")
    db.execute("INSERT INTO child VALUES (1); SAVEPOINT a")
    fails(db, "INSERT INTO child VALUES (2)", "40001")
    delete = Running(other, "DELETE FROM t WHERE id = 1")
    waits_for(connect(), delete.pid, "Lock")
    db.execute("ROLLBACK TO a; COMMIT")
    delete.fails("23503")


def test_a_released_table_keeps_its_undrained_rows_in_the_lake(bare, db):
    db.execute("DELETE FROM t WHERE id > 1; INSERT INTO t VALUES (2, 2)")
    db.execute("SELECT coldfront.release_iceberg_table(current_schema, 't')")
    assert value(db, "SELECT to_regclass('t')") is None
    assert sorted(in_lake(bare, db).scan().to_arrow()["id"].to_pylist()) == [1, 2]


def test_an_index_gives_new_files_a_bloom_filter_where_that_helps(bare, db):
    def filtered(statement: str) -> set[str]:
        before = files(in_lake(bare, db, "books"))
        db.execute(f"{statement}; INSERT INTO books SELECT 'the title number ' || g, 'one of two: ' || g % 2 FROM generate_series(1, 500) AS g")
        db.execute("SELECT coldfront.drain('books')")
        (path,) = files(in_lake(bare, db, "books")) - before
        group = pyarrow.parquet.read_metadata(path.removeprefix("file://")).row_group(0).to_dict()
        return {column["path_in_schema"] for column in group["columns"] if column["bloom_filter_length"]}

    db.execute("CREATE TABLE books (title text, genre text) USING iceberg")
    assert filtered("SELECT") == set()
    assert filtered("CREATE INDEX ON books (title); CREATE INDEX ON books (genre)") == {"title"}
    assert filtered("ALTER TABLE books RENAME title TO name") == {"name"}


def test_an_error_that_names_a_table_keeps_its_context(db):
    db.execute("CREATE TABLE checked (id integer CHECK (id > 0)) USING iceberg")
    db.execute("CREATE FUNCTION violate() RETURNS integer LANGUAGE plpgsql AS 'BEGIN INSERT INTO checked VALUES (0); RETURN 1; END'")
    error = fails(db, "DO 'BEGIN INSERT INTO checked SELECT violate(); END'", "23514").diag
    assert (error.table_name, error.constraint_name) == ("checked", "checked_id_check")
    assert [error.context.count(caller) for caller in ("function violate() line 1", "function inline_code_block")] == [1, 1]


def test_detach_checks_every_foreign_key_that_refers_to_the_partition(db):
    db.execute("""CREATE TABLE p (id integer PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF p FOR VALUES FROM (0) TO (100) USING iceberg;
        CREATE TABLE high PARTITION OF p FOR VALUES FROM (100) TO (200);
        INSERT INTO p VALUES (1), (2), (101); SELECT coldfront.drain('low');
        CREATE TABLE a (id integer REFERENCES p); CREATE TABLE b (id integer REFERENCES p);
        INSERT INTO a VALUES (101); INSERT INTO b VALUES (2), (101)""")
    fails(db, "ALTER TABLE p DETACH PARTITION low", "23503")
    db.execute("DELETE FROM b WHERE id = 2")
    db.execute("ALTER TABLE p DETACH PARTITION low")
    fails(db, "INSERT INTO a VALUES (1)", "23503")
    fails(db, "DELETE FROM p", "23503")
    assert db.execute("SELECT (SELECT count(*) FROM p), (SELECT count(*) FROM low)").fetchone() == (1, 2)
