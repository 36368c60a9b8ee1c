"""The scan of both tiers fetches no more than its statement needs, and EXPLAIN ANALYZE shows all that it has fetched."""

import os

import pytest
from conftest import SCRATCH
from forced_plans import nodes
from orders import Shop

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLD_ROWS = 5000


@pytest.fixture(scope="module")
def bare():
    with Shop(SCRATCH / f"scan-work-{os.getpid()}") as bare, bare.connect() as db:
        db.execute(f"""CREATE TABLE heap AS SELECT i AS id, 0 AS gone, i % 50 AS shop, nullif('note ' || i % 9, 'note 0') AS note, to_jsonb(i) AS doc,
                              now() - CASE WHEN i <= {COLD_ROWS} THEN interval '1 year' ELSE '0' END + i * interval '1 s' AS ts
                         FROM generate_series(1, {COLD_ROWS + 100}) AS i;
                       CREATE TABLE t AS TABLE heap; ALTER TABLE t DROP gone; ALTER TABLE heap DROP gone; CREATE INDEX ON t (shop)""")
        db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
        db.execute("CALL coldfront.archive_now('t')")
        db.execute("SELECT coldfront.prewarm('t')")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db, db.transaction(force_rollback=True):
        yield db


def scan_of(db, statement):
    plan = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}").fetchone()[0][0]["Plan"]
    (scan,) = (node for node in nodes(plan) if node.get("Custom Plan Provider") == "Iceberg Table")
    return scan


@pytest.mark.parametrize("statement", ["DELETE FROM t WHERE {}", "UPDATE t SET shop = 0 WHERE {}", "SELECT ctid FROM t WHERE {}"])
def test_the_rows_that_postgres_discards_are_counted(db, statement):
    scan = scan_of(db, statement.format("hashint4(id) = hashint4(7)"))
    assert (scan["Actual Rows"], scan["Engine Rows"]) == (1, COLD_ROWS)
    assert scan["Engine Bytes"] > 4 * COLD_ROWS and scan["Engine Files"] > 0


def test_an_unfinished_query_and_an_index_are_counted(db):
    scan = scan_of(db, "SELECT ctid FROM t WHERE id < 100 LIMIT 1")
    assert scan["Engine Rows"] > 1 and scan["Engine Files"] > 0
    db.execute("SET coldfront.force_plan = 'index'")
    scan = scan_of(db, "SELECT id FROM t WHERE shop = 7 AND hashint4(id) = hashint4(7)")
    assert scan["Seeks"] > 0 and scan["Engine Rows"] == COLD_ROWS / 50 < scan["Engine Bytes"]


def test_rows_that_go_with_their_files_are_counted_apart(db):
    db.execute("SET coldfront.bulk_rows = 1000")
    scan = scan_of(db, "DELETE FROM t WHERE ts < current_date - 100")
    assert (scan["Engine Rows"], scan["Rows Deleted Without Reading"]) == (0, COLD_ROWS)


def test_files_and_positions_are_fetched_only_for_system_columns(db):
    db.execute("SET coldfront.force_plan = 'scan'")
    plain, with_tids = (scan_of(db, f"SELECT {columns} FROM t") for columns in ("id, tableoid", "id, ctid"))
    assert "filename" not in plain["Engine SQL"] and plain["Engine Bytes"] * 5 < with_tids["Engine Bytes"]


def test_a_scan_that_may_stop_early_does_not_read_all_tombstones(db):
    db.execute("SET coldfront.force_plan = 'scan'; DELETE FROM t WHERE id > 100 AND random() < 2")
    scan = scan_of(db, "SELECT id FROM t LIMIT 1")
    assert scan["Actual Rows"] == 1 and "filename" in scan["Engine SQL"]
    assert db.execute("SELECT id FROM t LIMIT 200").rowcount == 100


@pytest.mark.parametrize("plan", ["scan", "index"])
def test_rows_without_tids_have_the_values_of_a_heap(db, plan):
    db.execute(f"SET coldfront.force_plan = '{plan}'")
    for table in "heap", "t":
        db.execute(f"DELETE FROM {table} WHERE id IN (7, 8); UPDATE {table} SET note = 'new' WHERE id = 57")
    for query in [
        "SELECT r::text, tableoid = '{0}'::regclass FROM {0} AS r WHERE shop < 9 ORDER BY id",
        "SELECT * FROM {0} WHERE shop = 7 AND note > 'note 3' ORDER BY ts DESC LIMIT 30 OFFSET 5",
        "SELECT count(*) FROM {0}",
        "WITH kept AS MATERIALIZED (SELECT * FROM {0} WHERE shop = 7) SELECT * FROM kept AS a JOIN kept AS b USING (note) ORDER BY a.id, b.id",
        "SELECT (SELECT max(note || doc) FROM {0} WHERE shop = i) FROM generate_series(6, 9) AS i",
    ]:
        assert db.execute(query.format("t")).fetchall() == db.execute(query.format("heap")).fetchall(), query

    def copied(table):
        with db.cursor().copy(f"COPY {table} TO STDOUT") as copy:
            return sorted(copy.rows(), key=lambda row: row[0])

    assert copied("t") == copied("heap")
