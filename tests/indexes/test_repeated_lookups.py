"""Lookups that a transaction repeats with foreseeable keys share their requests, and still see each change."""

import os

import pytest
from bare import Bare
from cold_indexes import SETTINGS, Twins
from conftest import SCRATCH
from orders import Shop
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
PARENTS = 3000
LOOP = """CREATE OR REPLACE FUNCTION look_up_@(keys int[], change text DEFAULT NULL) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    key int;
BEGIN
    FOREACH key IN ARRAY keys LOOP
        RETURN QUERY SELECT format('%s: %s', key, array_agg(c ORDER BY id)) FROM @ AS c WHERE parent = key;
        EXECUTE coalesce(change, 'SELECT') USING key;
    END LOOP;
END $$"""


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"repeated-lookups-{os.getpid()}") as shop:
        yield shop


@pytest.fixture
def children(shop):
    """A parent has up to three children, in two files. The parent 500 has more of them than the first batch has rows."""
    with shop.connect() as db:
        db.execute("CREATE SCHEMA s; SET search_path = s")
        Twins(db, "parents").create("id int PRIMARY KEY", f"SELECT generate_series(1, {PARENTS})")
        children = Twins(db, "children").create("id int PRIMARY KEY, parent int, note text, tags int[]")
        for half in 0, 1:
            rows = f"generate_series(1, {PARENTS}) AS p, generate_series(1, CASE p WHEN 500 THEN 90 ELSE p % 4 END) AS n WHERE n % 2 = {half}"
            children.write(f"INSERT INTO @ SELECT 100 * p + n, p, nullif(repeat('x', p % 300), 'xx'), ARRAY[p, n] FROM {rows}")
        for child, parent in ("children", "parents"), ("children_heap", "parents_heap"):
            db.execute(f"CREATE INDEX ON {child} (parent); ALTER TABLE {child} ADD FOREIGN KEY (parent) REFERENCES {parent} ON DELETE CASCADE")
        children.both(LOOP)
        db.execute("ANALYZE children, parents")
        yield children
        db.execute("DROP SCHEMA s CASCADE")


def requests(shop, t: Twins, query: str) -> int:
    with shop.counting() as work:
        t.compare(query)
    assert work.queries == 0
    return work.requests


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("condition", ["id BETWEEN 200 AND 900", "id IN (SELECT id FROM @ ORDER BY id * 7919 % 3001 LIMIT 300)"])
def test_a_cascading_delete_needs_few_requests(shop, children, condition):
    with shop.counting() as work:
        Twins(children.db, "parents").both(f"DELETE FROM @ WHERE {condition}")
    assert work.requests < 40
    children.compare("SELECT * FROM @ ORDER BY id")
    children.write("DELETE FROM @ WHERE false")
    children.compare("SELECT * FROM @ ORDER BY id")


@pytest.mark.slow
def test_an_index_may_have_only_the_first_column_of_the_foreign_key(shop, children):
    """The key of a partitioned table includes its time column, which the index of the referencing table often lacks."""
    db, rows = children.db, f"FROM generate_series(1, {PARENTS}) AS i"
    orders = Twins(db, "orders").create("id int, day int, PRIMARY KEY (id, day)", f"SELECT i, i / 100 {rows}")
    items = Twins(db, "items").create("id int, day int", f"SELECT i, i / 100 {rows}")
    for suffix in "", "_heap":
        db.execute(f"CREATE INDEX ON items{suffix} (id); ALTER TABLE items{suffix} ADD FOREIGN KEY (id, day) REFERENCES orders{suffix} ON DELETE CASCADE")
    db.execute("ANALYZE orders, items")
    with shop.counting() as work:
        orders.both("DELETE FROM @ WHERE id % 10 = 0")
    assert work.requests < 40
    items.compare("SELECT * FROM @ ORDER BY id")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("keys", ["generate_series(1, 700)", f"generate_series({PARENTS - 300}, {PARENTS + 300})", "generate_series(2, 1400) / 2"])
@pytest.mark.parametrize("order", ["ASC", "DESC"])
def test_ordered_keys_share_requests(shop, children, keys, order):
    assert requests(shop, children, f"SELECT look_up_@(ARRAY(SELECT {keys} ORDER BY 1 {order}))") < 50


def test_a_recursive_query_walks_back_with_few_requests(shop, children):
    step = "SELECT p.id FROM chain, LATERAL (SELECT id FROM @ WHERE id = chain.id - 1 OFFSET 0) AS p"
    query = f"WITH RECURSIVE chain (id) AS (SELECT 700 UNION ALL {step}) SELECT * FROM chain"
    assert requests(shop, Twins(children.db, "parents"), query) < 20


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("keys", ["generate_series(2900, 29, -29)", "generate_series(1, 100) * 7919 % 3001", "generate_series(29, 2900, 29)"])
def test_other_keys_cost_hardly_more_than_a_request_each(shop, children, keys):
    assert requests(shop, children, f"SELECT look_up_@(ARRAY(SELECT {keys}))") <= 103


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "change",
    [
        "DELETE FROM @ WHERE parent = $1 + 2 AND id % 2 = 1",
        "UPDATE @ SET note = 'changed' WHERE parent = $1 + 1",
        "UPDATE @ SET parent = parent + 3 WHERE parent = $1 AND id % 5 = 1",
        "INSERT INTO @ VALUES (-$1, $1 + 1)",
    ],
)
def test_rows_that_were_read_ahead_show_later_changes(children, change):
    children.compare(f"SELECT look_up_@(ARRAY(SELECT generate_series(1, 200)), $${change}$$)")
    children.write("DELETE FROM @ WHERE false")
    children.compare("SELECT * FROM @ ORDER BY id")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_commits_and_drains_between_lookups(shop, children, isolation):
    with shop.connect(options="-c search_path=s") as second, children.db.transaction():
        children.db.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        other = Twins(second, "children")
        for first, commit in (1, other.both), (41, other.write), (81, other.both), (121, other.write):
            children.compare(f"SELECT look_up_@(ARRAY(SELECT generate_series({first}, {first + 39})))")
            commit(f"DELETE FROM @ WHERE parent = {first + 41}")
            commit(f"INSERT INTO @ VALUES (-{first}, {first + 42})")


def test_a_rollback_takes_back_the_base_of_its_changes(children):
    """A tombstone without a base would have to be looked up in the files by every later reader."""
    db = children.db
    with db.transaction():
        with db.transaction(force_rollback=True):
            db.execute("DELETE FROM children WHERE id = 101")
        db.execute("DELETE FROM children WHERE id = 201")
    assert db.execute("SELECT count(snapshot_id) FROM coldfront.delta_base").fetchone() == (1,)


@pytest.mark.slow
def test_a_session_notices_new_cold_keys_and_new_indexes():
    """Its summary of the cold keys and the routines of its indexes outlast a transaction."""
    with Bare(SCRATCH / f"repeated-writes-{os.getpid()}", **SETTINGS) as bare, bare.connect() as db, bare.connect() as other:
        db.execute("CREATE TABLE t (id int PRIMARY KEY, day date NOT NULL, code int); INSERT INTO t VALUES (1, '2020-01-01', 1)")
        db.execute("CALL coldfront.tier_table('t', 'day', '30 days')")
        db.execute("CALL coldfront.archive_now('t')")
        for key in range(2, 5):
            db.execute(f"INSERT INTO t VALUES ({key}, '2020-01-02', {key})")
            other.execute("CALL coldfront.archive_now('t')")
            fails(db, f"INSERT INTO t VALUES ({key}, current_date)", "23505")
        db.execute("INSERT INTO t VALUES (5, current_date)")
        other.execute("CREATE UNIQUE INDEX CONCURRENTLY ON t (code)")
        fails(db, "INSERT INTO t VALUES (6, current_date, 3)", "23505")
        other.execute("REINDEX TABLE t")
        fails(db, "INSERT INTO t VALUES (2, current_date)", "23505")
