"""Statements avoid work on cold rows that their results do not need, as for the rows that an OFFSET discards."""

import os
import re

import orders
import pytest
from conftest import SCRATCH
from orders import COLD, TIERED, time_of
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FORMS = [*TIERED, "iceberg"]
PAGE = "SELECT * FROM orders {} ORDER BY ts {order}, id {order} LIMIT 20 OFFSET {}"
INDEX = "SET LOCAL coldfront.force_plan = index"


@pytest.fixture(scope="module")
def shop():
    with orders.Shop(SCRATCH / f"avoided-work-{os.getpid()}") as shop:
        for form in "heap", *FORMS:
            orders.create(shop, form)
        yield shop


def built_rows(shop, form: str, query: str) -> int:
    """Returns how many rows the engine has read from Parquet pages for a query that runs no scan."""
    with shop.session(form) as db, shop.counting() as work:
        plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, COSTS OFF) {query}"))
    assert work.queries == 0, plan
    return sum(int(rows) for rows in re.findall(r"Rows From Pages: (\d+)", plan))


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("order", ["ASC", "DESC"])
def test_a_deep_page_reads_only_its_own_rows(shop, form, order):
    query = PAGE.format("", 7000, order=order)
    assert shop.compare(form, query).queries == 0
    assert built_rows(shop, form, query) < 100


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_pages_among_hot_and_deleted_rows(shop, form):
    """The new versions of updated rows come between the cold rows, so the offset ends within a batch of partial rows."""
    changes = f"{INDEX}; UPDATE orders SET note = 'changed' WHERE id % 97 = 0; DELETE FROM orders WHERE id % 101 = 0"
    for order in "ASC", "DESC":
        for condition in "", "WHERE customer <> 3", f"WHERE ts > {time_of(500)} AND note <> 'D403'":
            for offset in 64, 96, 1100, 4321, 8900:
                shop.compare(form, PAGE.format(condition, offset, order=order), changes)


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT id, 1 / length(coalesce(note, '')) FROM orders ORDER BY ts, id LIMIT 5 OFFSET 3000",
        "SELECT o FROM orders AS o WHERE length(o::text) % 2 = 0 ORDER BY ts, id LIMIT 5 OFFSET 300",
        "SELECT id, note FROM orders ORDER BY ts, id OFFSET 8800",
        "SELECT id, note FROM orders ORDER BY ts, id LIMIT 5 OFFSET 300 FOR UPDATE",
        "SELECT * FROM (SELECT id, note FROM orders ORDER BY ts OFFSET 302 FETCH FIRST 4 ROWS WITH TIES) AS s ORDER BY id",
        "SELECT c.id, o.* FROM customers AS c, LATERAL (SELECT * FROM orders WHERE customer = c.id ORDER BY ts LIMIT 2 OFFSET 90 * c.id) AS o",
    ],
)
def test_other_shapes_get_whole_rows(shop, query):
    for form in FORMS:
        shop.compare(form, query, INDEX)


@pytest.mark.parametrize("form", ["by_rows", "iceberg"])
def test_a_prepared_statement_keeps_its_index(shop, form):
    with shop.session(form) as db:
        db.execute("SET ROLE NONE; BEGIN; DROP INDEX orders_token_idx")
        db.execute("PREPARE day AS SELECT * FROM orders WHERE ts >= $1 AND ts < $2 ORDER BY token DESC LIMIT 5")
        with shop.counting() as work:
            for first in range(300, COLD, 900):
                assert len(db.execute(f"EXECUTE day({time_of(first)}, {time_of(first + 450)})").fetchall()) == 5
        db.execute("ROLLBACK")
    assert work.queries == 0


def test_filling_a_unique_column_does_not_look_up_the_other_keys(shop):
    with shop.session("by_rows") as db:
        db.execute("SET ROLE NONE; BEGIN; ALTER TABLE orders ADD serial int UNIQUE")
        with shop.counting() as work:
            db.execute("UPDATE orders SET serial = id WHERE id <= 300")
        assert work.requests < 30
        db.execute("SAVEPOINT filled")
        for change in "serial = 7", "serial = 5000, id = 400":
            fails(db, f"UPDATE orders SET {change} WHERE id = 301", "23505")
            db.execute("ROLLBACK TO filled")
        db.execute("ROLLBACK")
