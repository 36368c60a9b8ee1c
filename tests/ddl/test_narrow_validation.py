"""A partial index and a CHECK constraint fetch only the cold rows and columns that they need, and fail as on a heap table."""

import os

import psycopg
import pytest
from cold_indexes import Twins
from conftest import SCRATCH
from orders import Shop

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 3000


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"narrow-validation-{os.getpid()}") as shop, shop.connect() as db:
        t = Twins(db, "t").create("gone int, id int, state text, note text NOT NULL, n int")
        t.both("ALTER TABLE @ DROP gone")
        # The second file has no open row.
        rows = "SELECT i, CASE WHEN i % 100 = 0 AND i < 2000 THEN 'open' WHEN i % 7 > 0 THEN 'paid' END, i, i % 100"
        for first, last in (1, 2000), (2001, ROWS):
            t.write(f"INSERT INTO @ {rows} FROM generate_series({first}, {last}) AS i")
        t.write("DELETE FROM @ WHERE id = 500")
        db.execute("CREATE FUNCTION below(int, int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN $1 < $2; END'")
        yield shop


@pytest.fixture
def t(shop):
    with shop.connect() as db, db.transaction(force_rollback=True):
        yield Twins(db, "t")


def outcome(t: Twins, statement: str) -> str | None:
    """Returns the SQLSTATE that both tables raise."""
    found = set()
    for table in t.name, t.heap:
        try:
            with t.db.transaction(force_rollback=True):
                t.db.execute(statement.replace("@", table))
            found.add(None)
        except psycopg.DatabaseError as error:
            found.add(error.sqlstate)
    (sqlstate,) = found
    return sqlstate


@pytest.mark.parametrize(("key", "predicate"), [("id", "state = 'open'"), ("(id + 1)", "state IN ('open', 'new') AND n < 50")])
def test_a_partial_index_fetches_only_its_rows(shop, t, key, predicate):
    with shop.counting() as work:
        t.both(f"CREATE INDEX ON @ ({key}) WHERE {predicate}")
    assert work.rows < 100
    t.compare_indexed(f"SELECT * FROM @ WHERE {key} IN (100, 101, 500, 501) AND {predicate} ORDER BY id")


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("CREATE INDEX ON @ ((1 / n)) WHERE state = 'paid' AND id < 2000", None),
        ("CREATE INDEX ON @ ((1 / n)) WHERE state = 'open'", "22012"),
        ("CREATE INDEX ON @ (id) WHERE 1 / n > 0 AND state IS NULL", "22012"),
        ("ALTER TABLE @ ADD CHECK (length(note) < 4)", "23514"),
        ("ALTER TABLE @ ADD CHECK (length(state) = 4)", None),
        ("ALTER TABLE @ ADD CHECK (below(id, 3000))", "23514"),
        ("ALTER TABLE @ ADD CHECK (abs(id) <> 500)", None),
        ("ALTER TABLE @ ADD CHECK (1 / n >= 0 OR id > 0)", "22012"),
        ("ALTER TABLE @ ADD CHECK (n = 0 OR 1 / n >= 0)", None),
        ("ALTER TABLE @ ADD CHECK (below(id, 9000)), ADD CHECK (id < 3000)", "23514"),
        ("ALTER TABLE @ ADD CHECK (below(id, 9000)), ALTER state SET NOT NULL", "23502"),
        ("ALTER TABLE @ ADD top int DEFAULT 3000 CHECK (below(id, top))", "23514"),
        ("ALTER TABLE @ ADD top int DEFAULT 3001 CHECK (below(id, top))", None),
        ("ALTER TABLE @ ADD CHECK (@::text !~ 'open')", "23514"),
        ("ALTER TABLE @ ADD CHECK (tableoid = '@'::regclass)", None),
        ("UPDATE @ SET n = -1 WHERE id = 9; ALTER TABLE @ ADD CHECK (sign(n) >= 0)", "23514"),
    ],
)
def test_the_same_rows_fail(t, statement, sqlstate):
    assert outcome(t, statement) == sqlstate


@pytest.mark.parametrize(("predicate", "sqlstate"), [("x < y", "42P22"), ("js = js", "42883"), ("x < y COLLATE \"C\"", None)])
def test_a_comparison_can_fail(t, predicate, sqlstate):
    columns = 'id int, x text COLLATE "C", y text COLLATE "POSIX", js json[]'
    compared = Twins(t.db, "compared").create(columns, "VALUES (1, 'a', 'b', ARRAY[json '1'])")
    assert outcome(compared, f"CREATE INDEX ON @ (id) WHERE {predicate}") == sqlstate


def test_a_check_with_a_function_reads_and_tests_each_row_once(shop, t):
    t.db.execute("CREATE SEQUENCE calls")
    with shop.counting() as work:
        t.db.execute("ALTER TABLE t ADD CHECK (id + nextval('calls') > 0)")
    assert t.db.execute("SELECT currval('calls')").fetchone() == (ROWS - 1,) and work.rows < ROWS + 10
