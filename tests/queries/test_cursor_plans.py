"""A cursor, and a page with a window function, read what the same query with LIMIT would read."""

from __future__ import annotations

import os

import pytest
import shop_tables
from conftest import SCRATCH
from forced_plans import explain, nodes, uses_cold_index
from probe import fails
from shop_tables import KINDS, ROWS, engine_rows, trial

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SORTED = {
    "newest": "SELECT ts FROM orders ORDER BY ts DESC",
    "oldest": "SELECT * FROM orders ORDER BY id",
    "without_index": "SELECT * FROM orders ORDER BY amount DESC, id",
}


@pytest.fixture(scope="module")
def bare():
    with shop_tables.server(SCRATCH / f"cursor-plans-{os.getpid()}") as started:
        yield started


def outcomes(bare, kind, *statements):
    with trial(bare, kind) as db:
        return [cursor.fetchall() if (cursor := db.execute(statement)).description else cursor.rowcount for statement in statements]


def assert_like_heap(bare, kind, *statements):
    assert outcomes(bare, kind, *statements) == outcomes(bare, "heap", *statements)


@pytest.mark.parametrize("kind", KINDS)
def test_a_cursor_finds_its_rows_through_an_index(bare, kind):
    with trial(bare, kind) as db:
        for condition in "customer = 7", "id = 7":
            assert uses_cold_index(explain(db, f"DECLARE c CURSOR FOR SELECT * FROM orders WHERE {condition}")), condition
    assert_like_heap(bare, kind, "DECLARE c CURSOR FOR SELECT * FROM orders WHERE id = 7", "FETCH ALL c", "FETCH BACKWARD ALL c")


@pytest.mark.slow(keep=4)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("query", SORTED)
def test_a_sorted_cursor_does_not_sort_the_cold_rows_for_its_first_page(bare, kind, query):
    declare = f"DECLARE c CURSOR FOR {SORTED[query]}"
    with trial(bare, kind) as db:
        sorts = [node for node in nodes(explain(db, declare)) if node["Node Type"] == "Sort"]
        assert not any(node.get("Tier") in ("cold", "both") for sort in sorts for node in nodes(sort))
    assert_like_heap(bare, kind, declare, "FETCH 100 c", "FETCH BACKWARD 3 c", f"MOVE {ROWS - 5000} c", "FETCH ALL c")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind", KINDS)
def test_the_row_of_such_a_cursor_can_be_changed(bare, kind):
    changes = ["FETCH c", "UPDATE orders SET amount = 0 WHERE CURRENT OF c", "FETCH c", "DELETE FROM orders WHERE CURRENT OF c"]
    for query in "SELECT id FROM orders ORDER BY id", "SELECT id FROM orders ORDER BY id DESC":
        assert_like_heap(bare, kind, f"DECLARE c CURSOR FOR {query}", *changes, "FETCH 5 c", "SELECT count(*), sum(amount) FROM orders")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
def test_a_cursor_between_two_large_writes_sees_only_the_first(bare, kind):
    # The first call leaves a cached plan from a time at which the transaction had not written to the lake.
    function = "CREATE FUNCTION opened(c refcursor) RETURNS void LANGUAGE plpgsql AS 'BEGIN OPEN c FOR SELECT id, amount FROM orders ORDER BY id; END'"
    write = "UPDATE orders SET amount = amount + 1 WHERE id % 2 = 0"
    cursors = ["SELECT opened('cached')", "DECLARE fresh CURSOR FOR SELECT id, amount FROM orders ORDER BY id"]
    fetches = ["FETCH ALL first", "FETCH ALL cached", "FETCH ALL fresh"]
    assert_like_heap(bare, kind, function, "SELECT opened('first')", "FETCH 5 first", write, *cursors, write, *fetches)


LARGE_WRITE = "UPDATE orders SET amount = amount + 1 WHERE id % 3 = 0"
MIGRATIONS = {
    "other_table": ["CREATE TABLE z (i int) USING iceberg", "ALTER TABLE z ADD y int"],
    "column": ["ALTER TABLE orders ADD x int DEFAULT 7"],
    # The second large write removes the rows that the cursor sees as tombstones.
    "rows": ["ALTER TABLE orders ADD x int", LARGE_WRITE, "DELETE FROM orders WHERE id IN (2, 30001)"],
}


@pytest.mark.slow(keep=["column-by_rows"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("migration", MIGRATIONS)
def test_a_cursor_of_a_migration_uses_indexes_and_misses_later_writes(bare, kind, migration):
    before, declare = MIGRATIONS[migration], "DECLARE {} CURSOR FOR SELECT id, amount FROM orders ORDER BY id"
    with trial(bare, kind) as db:
        db.execute("; ".join(before))
        assert uses_cold_index(explain(db, declare.format("c")))
    cursors = [declare.format("early"), declare.format("late"), "FETCH 5 early"]
    assert_like_heap(bare, kind, *before, *cursors, LARGE_WRITE, "DELETE FROM orders WHERE id = 8", "FETCH ALL early", "FETCH 50 late")


@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
def test_a_cursor_fetches_only_its_first_page_after_its_table_was_altered(bare, kind):
    with trial(bare, kind) as db:
        db.execute("SELECT * FROM orders ORDER BY id LIMIT 1; ALTER TABLE orders ADD x int")
        db.execute("DECLARE c CURSOR FOR SELECT * FROM orders ORDER BY id")
        for first, rows in (1, 100), (101, 900):
            with bare.counting() as work:
                assert [row[0] for row in db.execute(f"FETCH {rows} c")] == list(range(first, first + rows))
            assert work.requests > 0 and work.queries == 0, first


# This changes the Iceberg table, but none of its rows.
DESCRIBE = """SELECT coldfront._set_lake_property('"ice"."iceberg"."{}"', 'comment', 'new')"""
DECLARE = "DECLARE c CURSOR FOR SELECT id FROM orders ORDER BY id"


@pytest.mark.parametrize(
    "steps, rows",
    [
        (["ALTER TABLE orders ADD x int", DECLARE, "FETCH 5 c"], 3000),
        ([DECLARE, DESCRIBE.format("orders"), "FETCH 5 c"], 3000),
        ([DECLARE, "SAVEPOINT a", DESCRIBE.format("orders"), "FETCH 5 c", "ROLLBACK TO a"], 3000),
    ],
    ids=["altered", "described", "rolled back"],
)
def test_a_cursor_misses_a_raw_write_between_two_fetches(bare, steps, rows):
    with trial(bare, "iceberg") as db:
        for step in steps:
            db.execute(step)
        db.execute("SELECT coldfront.raw_query('DELETE FROM ice.iceberg.orders WHERE id % 500 = 0')")
        assert db.execute(f"FETCH {rows} c").fetchall() == [(id,) for id in range(6, rows + 6)]


def test_a_cursor_misses_the_commits_of_others_after_its_transaction_has_changed_the_definition(bare):
    with bare.connect(options="-c search_path=iceberg") as other, trial(bare, "iceberg") as db:
        other.execute("CREATE TABLE events (id int PRIMARY KEY) USING iceberg; INSERT INTO events SELECT generate_series(1, 3000)")
        other.execute("SELECT coldfront.drain('events')")
        db.execute(DECLARE.replace("orders", "events"))
        other.execute("SELECT coldfront.raw_query('DELETE FROM ice.iceberg.events WHERE id % 500 = 0')")
        db.execute(DESCRIBE.format("events"))
        assert db.execute("FETCH ALL c").fetchall() == [(id,) for id in range(1, 3001)]


@pytest.mark.parametrize("kind", KINDS)
def test_a_column_cannot_be_renamed_under_an_open_cursor(bare, kind):
    rename = "ALTER TABLE orders RENAME shop TO store"
    with trial(bare, kind) as db:
        db.execute("DECLARE c CURSOR FOR SELECT id, shop FROM orders ORDER BY id; FETCH 5 c; SAVEPOINT a")
        fails(db, rename, "55006")
        db.execute("ROLLBACK TO a")
        assert db.execute("FETCH 1000 c").fetchall() == [(id, id % 20) for id in range(6, 1006)]
        db.execute(f"CLOSE c; {rename}")


@pytest.mark.slow(keep=["column-by_rows"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("migration", ["nothing", "column"])
def test_a_cursor_that_starts_within_a_savepoint_outlives_its_rollback(bare, kind, migration):
    queries = {
        "sorted": "SELECT id, amount FROM orders ORDER BY amount, id",
        "report": "SELECT customer, count(*) FROM orders GROUP BY 1 ORDER BY 1",
        # The engine reads the rows that PostgreSQL has sent only after the rollback.
        "mixed": "SELECT a.id FROM orders AS a, shops AS b, shops AS c WHERE a.shop = b.id AND b.id <> c.id",
    }
    cursors = [f"DECLARE {name} CURSOR FOR {query}" for name, query in queries.items()]
    inner = ["SAVEPOINT a", "SAVEPOINT b", *(f"MOVE 5 {name}" for name in queries), "CREATE TABLE z (i int) USING iceberg"]
    rollbacks = ["ROLLBACK TO b", "CREATE TABLE z (i int) USING iceberg", "ROLLBACK TO a"]
    assert_like_heap(bare, kind, *MIGRATIONS.get(migration, []), *cursors, *inner, *rollbacks, "FETCH ALL sorted", "FETCH ALL report", "MOVE ALL mixed")


@pytest.mark.parametrize("kind", KINDS)
def test_a_page_with_a_window_function_stops_early(bare, kind):
    page = "SELECT id, lag(amount) OVER (ORDER BY id) FROM orders ORDER BY id LIMIT 50"
    with trial(bare, kind) as db:
        assert uses_cold_index(explain(db, page)) and engine_rows(db, page) < 500
        # These need all rows, and stay with the engine.
        for window in "count(*) OVER ()", "percent_rank() OVER (ORDER BY id)", "lag(id) OVER (ORDER BY amount)":
            assert not uses_cold_index(explain(db, f"SELECT id, {window} FROM orders ORDER BY id LIMIT 50"))
    assert_like_heap(bare, kind, page)


@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
def test_a_sorted_cursor_on_a_report_stays_in_the_engine(bare, kind):
    reports = ["DISTINCT shop FROM orders", "s.id, sum(amount) FROM shops AS s JOIN orders ON shop = s.id GROUP BY 1"]
    with trial(bare, kind) as db:
        assert [engine_rows(db, f"DECLARE c CURSOR FOR SELECT {report} ORDER BY 1") for report in reports] == [20, 20]


@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
@pytest.mark.parametrize("direction", ["ASC", "DESC"])
def test_a_page_with_counts_reads_only_its_rows(bare, kind, direction):
    notes = "CREATE TEMP TABLE notes AS SELECT i AS id, i % 50 AS customer FROM generate_series(1, 120) AS i; CREATE INDEX ON notes (customer); ANALYZE notes"
    page = f"SELECT o.*, count(n.id) FROM orders AS o LEFT JOIN notes AS n USING (customer) GROUP BY o.id ORDER BY o.id {direction} LIMIT 20"
    assert_like_heap(bare, kind, notes, page)
    with trial(bare, kind) as db:
        db.execute(notes)
        plan = explain(db, page)
        assert not any(node.get("Custom Plan Provider") == "ColdFront" or node["Node Type"] in ("Sort", "Foreign Scan") for node in nodes(plan)), plan
