"""A scan that cannot know how many rows PostgreSQL will keep asks the engine for few more than those."""

from __future__ import annotations

import os

import pytest
import shop_tables
from archive import Archiver
from conftest import SCRATCH
from shop_tables import COLD_ROWS, KINDS, ROWS, SCHEMAS, engine_rows, executed, trial
from table_kinds import Table, make_cold

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

FUNCTION = "CREATE FUNCTION divides(int, int) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $2 % $1 = 0; END'"
LOCAL_CONDITIONS = ["divides(3, customer)", "shop < 15 AND customer NOT IN (SELECT id FROM by_rows.orders WHERE customer = 7)"]


@pytest.fixture(scope="module")
def bare():
    with shop_tables.server(SCRATCH / f"local-conditions-{os.getpid()}") as started:
        with started.connect() as db:
            db.execute(FUNCTION)
        yield started


def outcomes(bare, kind, *statements):
    with trial(bare, kind) as db:
        return [cursor.fetchall() if (cursor := db.execute(statement)).description else cursor.rowcount for statement in statements]


def assert_like_heap(bare, kind, *statements):
    assert outcomes(bare, kind, *statements) == outcomes(bare, "heap", *statements)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
def test_a_sorted_cursor_that_is_read_to_its_end_gets_few_rows_twice(bare, kind):
    with trial(bare, kind) as db:
        assert engine_rows(db, "DECLARE c CURSOR FOR SELECT * FROM orders ORDER BY amount DESC, id") < 1.1 * (ROWS if kind == "iceberg" else COLD_ROWS)
    # Each batch ends among rows with equal keys.
    declare = "DECLARE c CURSOR FOR SELECT shop, id FROM orders ORDER BY shop"
    [(_, found), (_, expected)] = [outcomes(bare, it, declare, "FETCH ALL c") for it in (kind, "heap")]
    assert sorted(found) == sorted(expected) and [shop for shop, _ in found] == [shop for shop, _ in expected]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", KINDS)
def test_top_rows_stop_early_below_a_condition_that_stays_in_postgres(bare, kind):
    pages = [f"SELECT * FROM orders WHERE {condition} ORDER BY amount DESC, id LIMIT 20" for condition in LOCAL_CONDITIONS]
    with trial(bare, kind) as db:
        for page in pages:
            assert engine_rows(db, page) < 1000, page
    # These use up several batches, and all of them.
    rare = [f"SELECT * FROM orders WHERE divides({divisor}, id) ORDER BY amount DESC, id LIMIT 20" for divisor in (50, 5000)]
    assert_like_heap(bare, kind, "DELETE FROM orders WHERE customer = 9", *pages, *rare)


def test_top_rows_of_a_table_without_indexes_stop_early_too(bare):
    with trial(bare, "iceberg") as db:
        db.execute("DROP INDEX orders_ts_idx, orders_customer_idx")
        assert engine_rows(db, "SELECT code FROM orders WHERE divides(3, customer) ORDER BY amount LIMIT 20") < 1000
        # The engine can apply this condition, so it returns only the result.
        assert engine_rows(db, "SELECT code FROM orders WHERE customer % 1000 = 3 ORDER BY amount LIMIT 20") == 20


@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
@pytest.mark.slow(keep=["iceberg"])
def test_large_values_are_sent_only_for_the_rows_that_pass_in_postgres(bare, kind):
    body = "(SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 60) AS j)"
    with bare.connect() as db:
        table = Table(kind, "letters", SCHEMAS[kind])
        db.execute(table.create("id int, ts date NOT NULL, body text"))
        db.execute(f"INSERT INTO {table} SELECT i, '2020-01-01', {body} FROM generate_series(1, 2500) AS i")
        make_cold(db, Archiver(bare, bare.dir), [table])
        db.execute(f"ANALYZE {table}")
    with trial(bare, kind) as db:
        db.execute("DELETE FROM letters WHERE id = 1000")
        # No row passes, a few do, and too many to name.
        for divisor in 5000, 500, 1:
            query = f"SELECT id, body FROM letters WHERE divides({divisor}, id)"
            expected = f"SELECT i, {body} FROM generate_series({divisor}, 2500, {divisor}) AS i WHERE i <> 1000"
            assert sorted(db.execute(query)) == db.execute(expected).fetchall()
            assert divisor == 1 or sum(node.get("Engine Bytes", 0) for node in executed(db, query)) < 1_000_000
        assert db.execute("UPDATE letters SET body = left(body, 5) WHERE divides(500, id) RETURNING length(body)").fetchall() == [(5,)] * 4


def test_the_subquery_of_a_cursor_sends_no_row_ids(bare):
    declare = "DECLARE c CURSOR FOR SELECT id FROM orders WHERE customer = 7 AND id NOT IN (SELECT shop FROM iceberg.orders) ORDER BY id"
    with trial(bare, "by_rows") as db:
        assert sum(node.get("Engine Bytes", 0) for node in executed(db, declare)) < 10 * ROWS
    assert_like_heap(bare, "by_rows", "DELETE FROM orders WHERE id = 4008", declare, "FETCH ALL c")
