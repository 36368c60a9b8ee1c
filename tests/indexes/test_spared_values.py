"""A count takes only positions from an index, and a selective filter takes whole rows only for its matches."""

import os
import re

import pytest
from archive import Archiver
from cold_indexes import Twins, prewarm
from conftest import SCRATCH
from orders import Shop
from table_kinds import KINDS, Table, make_cold

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 6000
COLUMNS = "id int, ts date, shop int, price numeric(6,1), name text, load float8, tags int[], body jsonb"
# A tenth of the rows is hot.
SOURCE = f"""SELECT i, date '2020-01-01' + CASE WHEN i % 10 = 3 THEN 500 ELSE 0 END + i / 20, nullif(i % 7, 6), i % 50 / 10.0, 'n' || i % 11,
                    i * 7919 % 100, ARRAY[i, 1], jsonb_build_object('n', i, 'text', repeat('x', 100)) FROM generate_series(1, {ROWS}) AS i"""
COUNT = "SELECT count(*) FROM @ WHERE "


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"spared-values-{os.getpid()}") as shop, shop.connect() as db:
        tables = [Table("public", kind.replace("-", "_"), KINDS[kind]) for kind in ("wal", "rows", "partitions-wal")]
        for table in tables:
            db.execute(f"{table.create(COLUMNS)}; CREATE TABLE {table}_heap ({COLUMNS})")
            Twins(db, table.name).both(f"INSERT INTO @ {SOURCE}")
            db.execute("; ".join(f"CREATE INDEX ON {table} ({key})" for key in ("id", "shop", "price DESC", "name, ts")))
        make_cold(db, Archiver(shop, shop.dir), tables)
        db.execute("ANALYZE wal, rows, partitions_wal")
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect(options="-c coldfront.force_plan=index") as db:
        yield db


def work(t: Twins, query: str) -> dict[str, int]:
    """Compares the results, and returns the counts of the scan."""
    t.compare(query)
    plan = "\n".join(line for (line,) in t.db.execute(f"EXPLAIN (ANALYZE) {query.replace('@', t.name)}"))
    return {name: sum(map(int, re.findall(rf"{name}: (\d+)", plan))) for name in ("Rows Counted", "Engine Rows", "Engine Bytes")}


def is_counted(t: Twins, condition: str) -> bool:
    counts = work(t, COUNT + condition)
    return counts["Rows Counted"] > 0 and counts["Engine Rows"] == 0


@pytest.mark.parametrize("table", ["wal", "rows", "partitions_wal"])
def test_a_count_needs_no_rows_unless_its_ranges_are_too_wide(db, table):
    t = Twins(db, table)
    exact = ["shop = 2", "shop IS NULL", "shop IN (1, 2, NULL, 2)", "id > 100 AND id <= 900", "price < 1.2", "name = 'n3' AND ts >= '2020-02-01'"]
    assert [condition for condition in exact if not is_counted(t, condition)] == []
    wide = ["price < 1.25", "price = 1.21", "name LIKE 'n1_'", "shop = 2 AND load < 50", "name = 'n3' AND ts > timestamp '2020-02-01 12:00'"]
    assert [condition for condition in wide if is_counted(t, condition)] == []
    t.compare("SELECT s, (SELECT count(*) FROM @ WHERE shop = s) FROM (VALUES (1), (NULL), (9), (2)) AS v (s)")


def test_the_planner_chooses_to_count(db):
    db.execute("RESET coldfront.force_plan")
    prewarm(db, "rows_shop_idx")
    assert is_counted(Twins(db, "rows"), "shop = 2")


def test_a_count_sees_each_kind_of_removed_row(shop, db):
    t = Twins(db, "changed").create("id int, shop int", "SELECT i, i % 3 FROM generate_series(1, 3000) AS i")
    db.execute("CREATE INDEX ON changed (shop); ANALYZE changed")
    t.write("DELETE FROM @ WHERE id % 5 = 0")
    assert is_counted(t, "shop = 1")
    with shop.connect(options="-c coldfront.force_plan=index") as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM changed LIMIT 1")
        t.both("DELETE FROM @ WHERE id % 100 = 1; UPDATE @ SET shop = 2 - shop / 2 WHERE id % 100 = 2")
        assert is_counted(t, "shop = 1") and is_counted(Twins(old, "changed"), "shop = 1")
        t.write("DELETE FROM @ WHERE id = 4")
        assert is_counted(t, "shop = 1") and is_counted(Twins(old, "changed"), "shop = 1")
    with db.transaction(force_rollback=True):
        db.execute("SET LOCAL coldfront.bulk_rows = 200")
        t.both("DELETE FROM @ WHERE id > 2000")
        assert is_counted(t, "shop = 1")


def test_a_count_obeys_policies(db):
    t = Twins(db, "rows")
    with db.transaction(force_rollback=True):
        db.execute("CREATE ROLE counter")
        t.both("GRANT SELECT ON @ TO counter; ALTER TABLE @ ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON @ USING (load < 30)")
        db.execute("SET LOCAL ROLE counter")
        t.compare(COUNT + "shop = 2")


def test_a_count_reads_the_abridged_keys_at_the_ends_of_its_ranges(db):
    t = Twins(db, "tokens").create("token bigint", "SELECT hashint8extended(i / 2, 0) FROM generate_series(1, 132000) AS i")
    db.execute("CREATE INDEX ON tokens (token); ANALYZE tokens")
    prewarm(db, "tokens_token_idx")
    low, high = (db.execute(f"SELECT token FROM tokens_heap ORDER BY 1 OFFSET {rank} LIMIT 1").fetchone()[0] for rank in (1000, 3000))
    for condition in f"token > {low} AND token < {high}", f"token BETWEEN {low} AND {high}", f"token BETWEEN {low + 1} AND {high - 1}":
        assert is_counted(t, condition)


@pytest.mark.parametrize("table", ["rows", "partitions_wal"])
@pytest.mark.parametrize("rest", ["ORDER BY id + 0", "ORDER BY id DESC LIMIT 70", "ORDER BY id LIMIT 30 OFFSET 100"])
def test_only_the_matches_of_a_filter_are_fetched_whole(db, table, rest):
    t = Twins(db, table)
    with db.transaction(force_rollback=True):
        t.both("DELETE FROM @ WHERE id % 13 = 0; UPDATE @ SET load = 99 - load WHERE id % 170 = 0")
        # A whole row has over 150 bytes.
        counts = work(t, f"SELECT * FROM @ WHERE id BETWEEN 100 AND 2500 AND load > 90 {rest}")
        assert 0 < counts["Engine Bytes"] < 70 * counts["Engine Rows"]


def test_matches_that_exceed_a_reply_keep_their_order(db):
    t = Twins(db, "wide").create("id int, load int, body text", "SELECT i, i % 10, repeat(md5(i::text), 1000 * (i % 10 / 9)) FROM generate_series(1, 900) AS i")
    db.execute("CREATE INDEX ON wide (id); ANALYZE wide")
    t.compare_indexed("SELECT * FROM @ WHERE id < 800 AND load = 9 ORDER BY id DESC LIMIT 75")
