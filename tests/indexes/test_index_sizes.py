"""The indexes that tier_table() builds for a large table take few bytes for each row, and answer as those of a heap do."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from cold_indexes import SETTINGS, Twins, files, status
from conftest import SCRATCH
from probe import kill_engine
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.slow]

ROWS = int(os.environ.get("INDEX_SIZE_ROWS", "160000"))
CUSTOMERS = ROWS // 200
PAYMENTS = f"""
CREATE TABLE payments_heap (id bigint PRIMARY KEY, token uuid UNIQUE, customer int, ts timestamptz NOT NULL, amount int);
SELECT setseed(0.5);
INSERT INTO payments_heap
SELECT i, md5(i::text)::uuid, random() * {CUSTOMERS}, timestamptz '2020-01-01' + interval '730 days' * (i + random()) / {ROWS}, i % 997
  FROM generate_series(0, {ROWS} - 1) AS i;
CREATE INDEX ON payments_heap (ts); CREATE INDEX ON payments_heap (customer, ts);
CREATE TABLE payments (LIKE payments_heap INCLUDING ALL);
INSERT INTO payments TABLE payments_heap;
ANALYZE payments, payments_heap
"""
# The most bytes for each cold row. With whole keys and a filter for each unique index, these take 34 together.
BYTES_MAX = {"payments_pkey": 0.1, "payments_token_key": 5.5, "payments_ts_idx": 1.8, "payments_customer_ts_idx": 3.8}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"index-sizes-{os.getpid()}", autovacuum="off", **SETTINGS) as made, made.connect() as db:
        db.execute(PAYMENTS)
        db.execute("CALL coldfront.tier_table('payments', time_column => 'ts', hot_period => '30 days')")
        Archiver(made, made.dir).run("public.payments")
        wait_until("the builds", lambda: all(status(db, index).state == "ready" for index in BYTES_MAX), 300)
        wait_until("the merges", lambda: len(files(made.pg, "*.run")) == len(BYTES_MAX) and not files(made.pg, "*.tmp"), 300)
        yield made


@pytest.fixture
def t(bare) -> Iterator[Twins]:
    with bare.connect() as db:
        yield Twins(db, "payments")


def value(t: Twins, query: str):
    return t.db.execute(query).fetchone()[0]


def test_a_cold_row_takes_at_most_twelve_bytes_of_index(bare, t):
    sizes = {index: status(t.db, index).bytes / ROWS for index in BYTES_MAX}
    print(sizes)
    assert all(0 < sizes[index] < most for index, most in BYTES_MAX.items()), sizes
    assert sum(path.stat().st_size for path in files(bare.pg)) < 12 * ROWS


def test_the_planner_learns_that_keys_come_from_the_data_files(t):
    def cost(query: str) -> float:
        return value(t, f"EXPLAIN (FORMAT JSON) {query}")[0]["Plan"]["Total Cost"]

    t.db.execute("SET coldfront.force_plan = 'index'")
    keys, rows = (f"SELECT {columns} FROM payments WHERE customer = 7" for columns in ("ts", "ts, amount"))
    before = cost(keys) / cost(rows)
    assert t.usage(keys)["Rows From Pages"] > 100
    assert cost(keys) / cost(rows) > before


def compare_lookups(t: Twins, seed: int) -> None:
    rng = random.Random(seed)
    t.db.execute("SET coldfront.force_plan = 'index'")
    for _ in range(5):
        row = rng.randrange(ROWS // 2)
        token, customer, ts = t.db.execute(f"SELECT token, customer, ts FROM payments_heap WHERE id >= {row} ORDER BY id LIMIT 1").fetchone()
        # No prefix tells this key from that of the row.
        beside = f"{token.int ^ 1:032x}"
        for query in (
            f"* FROM @ WHERE token = '{token}'",
            f"* FROM @ WHERE token = '{beside}'",
            f"token FROM @ WHERE token > '{token}' ORDER BY token LIMIT 30",
            f"id FROM @ WHERE token <= '{beside}' ORDER BY token DESC LIMIT 30",
            f"ts FROM @ WHERE customer = {customer} ORDER BY ts DESC",
            f"* FROM @ WHERE customer = {customer} AND ts > '{ts}' ORDER BY ts LIMIT 20",
            f"* FROM @ WHERE (customer, ts) < ({customer}, '{ts}') ORDER BY customer DESC, ts DESC LIMIT 300",
            f"id FROM @ WHERE ts >= '{ts}'::timestamptz + interval '1 microsecond' ORDER BY ts LIMIT 700",
            f"id FROM @ WHERE token = '{beside}' OR customer = {customer} AND ts < '{ts}' ORDER BY amount, id",
        ):
            t.compare_indexed(f"SELECT {query}")
    t.compare_indexed("SELECT * FROM @ ORDER BY ts LIMIT 20 OFFSET 20000")
    t.db.execute("RESET coldfront.force_plan")


def test_lookups_agree_with_a_heap_before_and_after_changes(bare, t):
    compare_lookups(t, 1)
    t.write("DELETE FROM @ WHERE id % 50 = 3 AND id < 60000")
    t.write("UPDATE @ SET customer = customer + 1 WHERE id % 200 = 4 AND id < 60000")
    kill_engine(bare)
    compare_lookups(t, 2)
    assert value(t, "SELECT count(*) FROM coldfront.check('5 min', p_verify_indexes => true) WHERE problem LIKE 'index %'") == 0
    assert all(status(t.db, index).damaged_files == 0 for index in BYTES_MAX)


def test_a_key_is_a_duplicate_only_if_all_of_it_is_equal(t):
    insert = "INSERT INTO @ SELECT {}, {}, 0, now(), 0 FROM generate_series(70000, 70399) AS i ON CONFLICT DO NOTHING"
    same, beside = "md5(i::text)::uuid", "(left(md5(i::text), 24) || '00000000')::uuid"
    t.both(insert.format("-i", same))
    t.both(insert.format("i", beside))
    assert t.compare("SELECT count(*) FROM @ WHERE id < 0") == [(b"0",)]
    t.both(insert.format("-i", beside))
    assert t.compare("SELECT count(*) FROM @ WHERE id < 0") == [(b"400",)]
    with pytest.raises(psycopg.errors.UniqueViolation):
        t.db.execute("INSERT INTO payments VALUES (-1, md5('71000')::uuid, 0, now(), 0)")
    t.both("DELETE FROM @ WHERE id = 71000")
    t.both("INSERT INTO @ VALUES (71000, md5('71000')::uuid, 0, '2100-01-01', 0)")
