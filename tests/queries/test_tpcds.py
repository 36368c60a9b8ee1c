"""Each of the 99 TPC-DS queries returns the heap's result, and is fully pushed down unless it is listed here."""

from __future__ import annotations

import pytest
import tpcds
from archive import Archiver, tier_by_years
from probe import create, drop, is_one_engine_query

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SCALE = 0.01
TOGETHER = 5
# They divide where PostgreSQL needs the result before the end, and the engine might divide by zeros that a
# condition leaves out.
IN_PARTS = {36, 49, 75}


@pytest.fixture(scope="module")
def session(stack, tmp_path_factory):
    """Sessions on the heap's tables and on those of the lake, and the queries."""
    generator = tpcds.open_generator("tpcds")
    generator.execute(f"CALL dsdgen(sf = {SCALE})")
    made, file = tpcds.tables(generator), tmp_path_factory.mktemp("tpcds") / "rows.csv"
    with stack.connect() as db:
        db.execute("CREATE SCHEMA tpcds_heap; CREATE SCHEMA tpcds_lake")
        for table, columns in made.items():
            db.execute(f"CREATE TABLE tpcds_heap.{table} ({columns})")
            tpcds.copy(generator, table, db, f"tpcds_heap.{table}", file)
            create(db, "tpcds_lake", table, columns)
            db.execute(f"INSERT INTO tpcds_lake.{table} SELECT * FROM tpcds_heap.{table}")
        for index in tpcds.indexes(made):
            db.execute(f"CREATE INDEX ON tpcds_heap.{index}")
        db.execute("ANALYZE")
        yield db, tpcds.queries(generator)
        for table in made:
            drop(stack, "tpcds_lake", table)
        db.execute("DROP SCHEMA tpcds_heap, tpcds_lake CASCADE")


def compare(db, queries, first: int, search_path: str) -> dict[int, bool]:
    """Compares the answers of some queries with the heap's, and says which went to the engine as one statement."""
    whole = {}
    for number in range(first, min(first + TOGETHER, 100)):
        query = tpcds.without_limit(queries[number])
        db.execute("SET search_path = tpcds_heap")
        expected = sorted(tuple(map(str, row)) for row in db.execute(query))
        db.execute(f"SET search_path = {search_path}")
        assert sorted(tuple(map(str, row)) for row in db.execute(query)) == expected, f"query {number}"
        plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN (COSTS OFF) {query}"))
        whole[number] = is_one_engine_query(plan)
    return whole


@pytest.mark.slow
@pytest.mark.parametrize("first", range(1, 100, TOGETHER))
def test_queries_match_a_heap_and_are_pushed_down(session, first):
    whole = compare(*session, first, "tpcds_lake")
    assert {number for number, is_whole in whole.items() if not is_whole} == IN_PARTS & set(whole)


# Tables that grow, and the day of each row by a number that counts them.
FACTS = {
    "store_sales": "ss_sold_date_sk", "store_returns": "sr_returned_date_sk", "catalog_sales": "cs_sold_date_sk",
    "catalog_returns": "cr_returned_date_sk", "web_sales": "ws_sold_date_sk", "web_returns": "wr_returned_date_sk", "inventory": "inv_date_sk",
}  # fmt: skip


@pytest.fixture(scope="module")
def tiered(session, stack, tmp_path_factory):
    """The fact tables by the day of each row, older half cold; the others are the heap's."""
    db, queries = session
    db.execute("CREATE SCHEMA tpcds_tiered; SET client_min_messages = warning")
    archiver = Archiver(stack, tmp_path_factory.mktemp("tpcds"))
    columns = "SELECT string_agg(attname || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum) FROM pg_attribute"
    columns += " WHERE attrelid = %s::regclass AND attnum > 0"
    for table, number in FACTS.items():
        (stored,) = db.execute(columns, [f"tpcds_heap.{table}"]).fetchone()
        rows = f"SELECT *, coalesce(date '1900-01-02' + ({number} - 2415022)::integer, '1998-01-01') FROM tpcds_heap.{table}"
        tier_by_years(db, archiver, f"tpcds_tiered.{table}", f"{stored}, day date NOT NULL", "day", rows, range(1998, 2004), "2000-01-01")
    db.execute("ANALYZE")
    yield db, queries
    for table in FACTS:
        drop(stack, "tpcds_tiered", table)
    db.execute("DROP SCHEMA tpcds_tiered CASCADE")


@pytest.mark.slow
@pytest.mark.parametrize("first", range(1, 100, TOGETHER))
def test_queries_with_half_of_the_facts_cold(tiered, first):
    compare(*tiered, first, "tpcds_tiered, tpcds_heap")
