"""The summary of a cold tier follows the commits to a REST catalog that bypass PostgreSQL. No worker helps here."""

import lake
import orders
import pyarrow as pa
import pytest
from archive import Archiver
from probe import fails
from recovery import run_program

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {"coldfront.drain_ms": "0"}
REFRESH = "SELECT coldfront._refresh_summary(coldfront._table_ref('by_rows', 'orders'))"


@pytest.fixture(scope="module")
def db(own_stack):
    orders.create(own_stack, "by_rows")
    with own_stack.connect(options="-c search_path=by_rows") as db:
        yield db


def assert_is_trusted(db, gates) -> None:
    db.execute("SELECT sum(id) FROM orders")
    gates.catalog.close()
    try:
        assert db.execute("SELECT FROM orders WHERE id = 90000").rowcount == 0
    finally:
        gates.catalog.open()


@pytest.mark.parametrize(("key", "look"), [(70000, "SELECT count(*) FROM orders"), (70001, "SELECT coldfront.at_least('orders', {})")])
def test_a_commit_that_one_session_has_seen_counts_for_all(own_stack, db, gates, key, look):
    table = lake.catalog(own_stack.environment()).load_table(("by_rows", "orders"))
    row = table.scan(row_filter="id = 2").to_arrow()
    table.append(row.set_column(0, row.field(0), pa.array([key])).drop_columns("token"))
    with own_stack.connect(options="-c search_path=by_rows") as other:
        other.execute(look.format(table.metadata.last_sequence_number))
    assert db.execute(f"SELECT FROM orders WHERE id = {key}").rowcount == 1
    fails(db, f"INSERT INTO orders VALUES ({key}, now())", "23505")
    db.execute(REFRESH)
    assert_is_trusted(db, gates)
    assert db.execute(f"SELECT FROM orders WHERE id = {key}").rowcount == 1


@pytest.mark.parametrize("look", ["SELECT sum(id) FROM keyed", "SELECT coldfront.at_least('keyed', {})"])
def test_a_key_that_a_session_has_seen_is_taken_at_once(own_stack, db, look):
    db.execute("DROP TABLE IF EXISTS keyed")
    db.execute("CREATE TABLE keyed (id bigint PRIMARY KEY) USING iceberg; INSERT INTO keyed VALUES (0)")
    db.execute("SELECT coldfront.drain('keyed')")
    table = lake.catalog(own_stack.environment()).load_table(("by_rows", "keyed"))
    with own_stack.connect(options="-c search_path=by_rows") as other:
        # Each refusal renews the session's cache of absent keys just before the next commit.
        for key in range(1, 6):
            table.append(pa.table({"id": [key]}, schema=table.schema().as_arrow()))
            other.execute(look.format(table.metadata.last_sequence_number))
            fails(db, f"INSERT INTO keyed VALUES ({key})", "23505")


def test_own_commits_keep_the_summary_and_need_no_refresh(own_stack, db, gates):
    def assert_is_current() -> None:
        assert_is_trusted(db, gates)
        # A measurement would correct this count.
        db.execute(f"UPDATE coldfront.lake_summary SET rows = 12345; {REFRESH}")
        assert db.execute("SELECT DISTINCT rows FROM coldfront.lake_summary").fetchall() == [(12345,)]

    db.execute("UPDATE orders SET note = 'x' WHERE id BETWEEN 10 AND 5000")
    db.execute("SELECT coldfront.drain('orders')")
    assert_is_current()
    run_program(own_stack.pg, "compactor", "run", "--table", "by_rows.orders")
    assert db.execute("SELECT operation FROM coldfront.snapshots('orders') WHERE is_current").fetchone() == ("replace",)
    assert_is_current()


def test_the_summary_has_the_rows_of_a_cutover_when_it_commits(own_stack, db, tmp_path):
    db.execute("""CREATE TABLE t (id int, ts date, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts);
                  CREATE TABLE t1 PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01'); INSERT INTO t VALUES (1, '2020-01-05');
                  CALL coldfront.tier_table('t', hot_period => '1 month')""")
    Archiver(own_stack, tmp_path).pause_at("cut_over", "run", "--table", "by_rows.t").kill()
    assert db.execute("SELECT rows FROM coldfront.lake_summary WHERE iceberg_table = coldfront._table_ref('by_rows', 't')").fetchall() == [(1,)]
    assert db.execute("SELECT FROM t WHERE id = 1").rowcount == 1
