"""The checks of a foreign key and the steps of a recursive query share their requests, and work as on a heap table."""

import os

import pytest
from archive import Archiver
from cold_indexes import Twins
from conftest import SCRATCH
from orders import Shop
from probe import Running, fails, waits_for
from table_kinds import KINDS, Table, make_cold

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 1500
COLUMNS = "gone int, id bigint, ts date, previous int, note text, UNIQUE (id, ts)"
# The keys have no order, and some are NULL.
KEYS = f"SELECT nullif(i * 7919 % {ROWS}, 0) AS id, date '2020-03-01' AS ts FROM generate_series(1, 600) AS i"
CHILD = "ts date, id int, FOREIGN KEY (ts, id) REFERENCES {} (ts, id)"
PLAIN = f"CREATE TABLE child ({CHILD})"
PARTITIONED = f"""{PLAIN} PARTITION BY HASH (id); CREATE TABLE even PARTITION OF child FOR VALUES WITH (MODULUS 2, REMAINDER 0);
                  CREATE TABLE odd (id int, ts date); ALTER TABLE child ATTACH PARTITION odd FOR VALUES WITH (MODULUS 2, REMAINDER 1)"""
LOAD = f"INSERT INTO child (id, ts) {KEYS}"


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"batched-references-{os.getpid()}") as shop, shop.connect() as db:
        tables = [Table("public", kind.replace("-", "_"), KINDS[kind]) for kind in ("wal", "rows", "partitions-wal")]
        for table in tables:
            db.execute(f"{table.create(COLUMNS)}; CREATE TABLE {table}_heap ({COLUMNS})")
            twins = Twins(db, table.name)
            twins.both("ALTER TABLE @ DROP gone")
            twins.both(f"INSERT INTO @ SELECT i, '2020-03-01', 1 + (i * 61 + 6) % {ROWS}, 'n' || i FROM generate_series(1, {ROWS}) AS i")
        make_cold(db, Archiver(shop, shop.dir), tables)
        db.execute("ANALYZE wal, rows, partitions_wal")
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect() as db:
        yield db


@pytest.mark.parametrize(
    ("parent", "child"),
    [("rows", PLAIN), ("wal", f"{PLAIN} USING iceberg"), ("partitions_wal", PLAIN), ("rows", PARTITIONED), ("wal", PLAIN[:-1] + " INITIALLY DEFERRED)")],
    ids=["heap", "iceberg", "partitioned parent", "partitioned child", "deferred"],
)
def test_the_checks_of_a_load_share_requests(shop, db, parent, child):
    with db.transaction(force_rollback=True):
        db.execute(child.format(parent))
        with shop.counting() as work:
            db.execute(f"{LOAD}; SET CONSTRAINTS ALL IMMEDIATE")
        assert work.requests < 20


def test_each_statement_of_a_transaction_shares_its_requests(shop, db):
    with db.transaction(force_rollback=True):
        db.execute(PLAIN.format("rows"))
        rows = db.execute(f"SELECT ts, id FROM ({KEYS}) AS k").fetchall()
        with shop.counting() as work:
            with db.cursor().copy("COPY child FROM STDIN") as copy:
                for row in rows[:300]:
                    copy.write_row(row)
            for first in 300, 400, 500:
                db.execute("INSERT INTO child VALUES " + ", ".join(f"('{ts}', {key})" for ts, key in rows[first : first + 100]))
        assert work.requests < 20


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change", ["DELETE FROM rows WHERE id = {}", "UPDATE rows SET id = -id WHERE id = {}"])
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_a_row_that_was_fetched_early_is_locked_and_checked_in_its_turn(shop, db, change, end):
    """The load waits for one of its parents. A later one has been fetched by then, but may still be changed."""
    keys = [key for key, _ in db.execute(KEYS)]
    db.execute(PLAIN.format("rows"))
    with shop.connect() as blocker, shop.connect() as other, shop.connect() as loader:
        blocker.execute(f"BEGIN; SELECT FROM rows WHERE id = {keys[10]} FOR UPDATE")
        loader.execute("BEGIN")
        running = Running(loader, f"{LOAD} LIMIT 40")
        waits_for(db, running.pid, "transactionid")
        fails(db, f"SELECT FROM rows WHERE id = {keys[9]} FOR UPDATE NOWAIT", "55P03")
        db.execute(f"SELECT FROM rows WHERE id = {keys[20]} FOR UPDATE NOWAIT")
        other.execute(f"BEGIN; {change.format(keys[20])}; {end}")
        blocker.execute("COMMIT")
        if end == "COMMIT":
            assert f", {keys[20]})" in running.fails("23503").diag.message_detail
        else:
            running.works()
            fails(db, f"SELECT FROM rows WHERE id = {keys[39]} FOR UPDATE NOWAIT", "55P03")
        loader.execute("ROLLBACK")
    db.execute(f"DROP TABLE child; DELETE FROM rows WHERE abs(id) = {keys[20]}; INSERT INTO rows SELECT * FROM rows_heap WHERE id = {keys[20]}")
    Archiver(shop, shop.dir).run("public.rows")


def test_a_remembered_parent_is_whole_and_shows_later_changes(db):
    t = Twins(db, "wal")
    with db.transaction(force_rollback=True):
        db.execute(f"{PLAIN.format('wal')}; {LOAD}; TRUNCATE child")
        key = db.execute(f"{KEYS} OFFSET 50").fetchone()[0]
        t.compare(f"UPDATE @ SET note = note || '!' WHERE id = {key} AND ts = '2020-03-01' RETURNING *")
        t.both(f"DELETE FROM @ WHERE id = {key}")
        assert f", {key})" in fails(db, LOAD, "23503").diag.message_detail


@pytest.mark.parametrize(
    "step",
    [
        "SELECT p.id, p.previous, p.note, n + 1 FROM chain JOIN @ AS p ON p.id = chain.previous",
        "SELECT previous::bigint, (SELECT p.previous FROM @ AS p WHERE p.id = chain.previous), note, n + 1 FROM chain",
    ],
)
def test_the_engine_follows_a_chain_of_keys(shop, db, step):
    t = Twins(db, "wal")
    query = f"WITH RECURSIVE chain AS (SELECT id, previous, note, 1 AS n FROM @ WHERE id = 5 UNION ALL {step} WHERE n < 300) TABLE chain"
    with db.transaction(force_rollback=True):
        db.execute("SET LOCAL coldfront.force_plan = index; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off")
        keys = [int(row[0]) for row in t.compare(query)]
        assert len(set(keys)) == 300 and t.usage(query)["Seeks"] < 20
        t.both(f"UPDATE @ SET previous = 77 WHERE id = {keys[40]}; DELETE FROM @ WHERE id = {keys[41]}")
        t.compare(query)
        t.both(f"DELETE FROM @ WHERE id = {keys[25]}")
        t.compare(query)
