"""Raw SQL must not remove a row that its transaction changes too. After the commit, the table could not be read."""

import os

import psycopg
import pytest
from conftest import SCRATCH
from orders import Shop
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 2000
RAW = "coldfront.raw_query('UPDATE ice.s.t SET n = 7 WHERE id = {}')"
# These are bulk writes, which leave row 1 alone.
LARGE = ["UPDATE t SET n = 1 WHERE id > 1", "DELETE FROM t WHERE id + 0 > 1"]


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"raw-removals-{os.getpid()}") as shop:
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect(options="-c search_path=s -c coldfront.bulk_rows=1000") as db:
        db.execute("CREATE SCHEMA s; CREATE TABLE t (id int PRIMARY KEY, n int) USING iceberg")
        db.execute(f"INSERT INTO t SELECT i, 0 FROM generate_series(1, {ROWS}) AS i")
        db.execute("SELECT coldfront.drain('t')")
        yield db
        db.execute("DROP SCHEMA s CASCADE")


def totals(db: psycopg.Connection) -> tuple:
    return db.execute("SELECT count(*), sum(n) FROM t").fetchone()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change, expected", [(LARGE[0], (ROWS, ROWS + 6)), (LARGE[1], (1, 7))], ids=["update", "delete"])
def test_after_a_bulk_write_raw_sql_can_change_only_the_other_rows(db, change, expected):
    db.execute(f"BEGIN; {change}; SAVEPOINT raw")
    fails(db, f"SELECT {RAW.format(ROWS)}", "55000")
    db.execute(f"ROLLBACK TO raw; SELECT {RAW.format(1)}; COMMIT")
    assert totals(db) == expected


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("moment", ["BEFORE", "AFTER"])
def test_the_trigger_of_a_bulk_write_cannot_remove_one_of_its_rows(db, moment):
    db.execute(f"""CREATE FUNCTION rewrite() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM {RAW.format(ROWS)}; RETURN NULL; END$$;
                   CREATE TRIGGER rewrite {moment} UPDATE OR DELETE ON t EXECUTE FUNCTION rewrite()""")
    for change in LARGE:
        fails(db, change, "55000")
    assert totals(db) == (ROWS, 0)


def test_a_cursor_cannot_change_a_row_that_raw_sql_has_removed(db):
    db.execute("BEGIN; DECLARE c CURSOR FOR SELECT * FROM t WHERE id < 9 ORDER BY id FOR UPDATE; FETCH 1 FROM c")
    fails(db, f"SELECT {RAW.format(1)}; UPDATE t SET n = 1 WHERE CURRENT OF c; COMMIT", "55000")
    db.execute("ROLLBACK")
    assert totals(db) == (ROWS, 0)
