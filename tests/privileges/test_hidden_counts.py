"""Neither EXPLAIN nor the cumulative statistics tell a role whether a row that it cannot see has a value."""

import os

import pytest
from conftest import SCRATCH
from orders import Shop
from shop_tables import executed

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
VIEW = "CREATE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE mine(code); GRANT SELECT ON v TO clerk"
FROM_VIEW = "SELECT id FROM v WHERE code = '{}'"
WAYS = {
    "one column": (f"{VIEW}; GRANT SELECT (id) ON t TO clerk", FROM_VIEW),
    "narrow parent": (f"{VIEW}; CREATE TABLE parent (id int); ALTER TABLE t INHERIT parent; GRANT SELECT ON parent TO clerk", FROM_VIEW),
    "function": (
        "CREATE FUNCTION f(text) RETURNS SETOF int SECURITY DEFINER LANGUAGE sql AS 'SELECT id FROM t WHERE code = $1 AND mine(code)'",
        "SELECT f('{}')",
    ),
}


@pytest.fixture(scope="module")
def db():
    with Shop(SCRATCH / f"hidden-counts-{os.getpid()}") as shop, shop.connect() as db:
        db.execute("""CREATE ROLE clerk;
                      CREATE FUNCTION mine(text) RETURNS boolean STABLE LANGUAGE plpgsql AS $$BEGIN RETURN $1 <> 'secret'; END$$;
                      CREATE TABLE t (id int, code text) USING iceberg;
                      INSERT INTO t SELECT i, CASE WHEN i % 50 = 0 THEN 'secret' ELSE 'z' || i END FROM generate_series(1, 300) AS i""")
        db.execute("SELECT coldfront.drain('t')")
        db.execute("DELETE FROM t WHERE id % 3 = 1")
        yield db


def counts(db, query):
    read = "SELECT pg_stat_get_xact_tuples_returned('t'::regclass)"
    [(before,)] = db.execute(read)
    shown = [value for node in executed(db, query) for name, value in node.items() if name.startswith(("Engine Rows", "Engine Files", "Rows"))]
    return shown, db.execute(read).fetchone()[0] - before


@pytest.mark.parametrize("way", WAYS)
def test_a_role_with_a_part_of_the_table_learns_nothing_of_the_rest(db, way):
    preparation, query = WAYS[way]
    with db.transaction(force_rollback=True):
        db.execute(preparation)
        assert counts(db, query.format("secret")) != counts(db, query.format("sebra"))
        db.execute("SET LOCAL ROLE clerk")
        assert counts(db, query.format("secret")) == counts(db, query.format("sebra"))


@pytest.mark.parametrize("clause", ["", "LIMIT 1", "FOR UPDATE"])
def test_the_searches_of_the_delta_do_not_depend_on_hidden_rows(db, clause):
    def searches(value):
        read = "SELECT sum(idx_scan), sum(seq_tup_read) FROM pg_stat_xact_all_tables WHERE schemaname = 'coldfront_delta'"
        before = db.execute(read).fetchone()
        assert db.execute(f"{FROM_VIEW.format(value)} {clause}").fetchall() == []
        return [after - earlier for after, earlier in zip(db.execute(read).fetchone(), before, strict=True)]

    with db.transaction(force_rollback=True):
        db.execute(f"{VIEW}; GRANT UPDATE ON v TO clerk; SET LOCAL ROLE clerk")
        searches("first")
        assert searches("secret") == searches("sebra")
