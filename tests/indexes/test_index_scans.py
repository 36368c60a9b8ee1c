"""Queries that read cold rows through an index return a heap table's rows, in its order."""

import os
import random

import orders
import pytest
from conftest import SCRATCH
from orders import TIERED, time_of
from probe import Running, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
FORMS = [*TIERED, "iceberg"]
TEXTS = ["", " ", "a", "a ", "A", "ab", "a%", "a_b", "b", "ä", "z", "\x01", "\U0010ffff"]
TIMES = ["0001-01-01", "1969-12-31 23:59:59.999999", "2000-01-01", "2021-03-28 02:30", "2021-10-31 02:30", "2021-10-31", "9999-12-31"]
OTHER_TIMES = [f"{kind} '{time}'" for kind in ("date", "timestamp", "timestamptz") for time in [*TIMES, "infinity", "-infinity", "2021-10-31 00:30+00"]]
FLOATS = ["-Infinity", "-1e30", "-0", "0", "1e-40", "0.1", "1", "Infinity", "NaN"]
INTEGERS = ["1::int2", "-40000", "40000", "3000000000", "-9223372036854775807", "9223372036854775807"]
# The values of each type, and further operands that it cannot hold.
TYPES = {
    "boolean": (["false", "true"], []),
    "smallint": ([-32768, -1, 0, 1, 255, 256, 32767], INTEGERS),
    "bigint": ([-(2**63), -1, 0, 1, 2, 3, 255, 2**32, 2**63 - 1], INTEGERS),
    "real": (FLOATS, ["0.1::float8", "1e300::float8"]),
    "float8": (FLOATS, ["0.1::real"]),
    "numeric(20,2)": (["-999999999999999999.99", "-1.01", "-1", "0", "0.01", "1", "1.01"], ["1.004", "1.005", "-1.004", "-1.006", "1e50", "'NaN'::numeric"]),
    "date": (TIMES, OTHER_TIMES),
    "timestamp": (TIMES, OTHER_TIMES),
    "timestamptz": (TIMES, OTHER_TIMES),
    "time": (["00:00", "12:00", "23:59:59.999999"], ["time '24:00'"]),
    "uuid": (["0" * 32, "0" * 31 + "1", "7" + "f" * 31, "8" + "0" * 31, "f" * 32], []),
    "bytea": ([r"\x", r"\x00", r"\x0000", r"\x00ff", r"\x01", r"\xff", r"\xffff"], []),
    'text COLLATE "C"': (TEXTS, ["'a'::name"]),
    'varchar(5) COLLATE "en-US-x-icu"': (TEXTS, []),
    'char(4) COLLATE "C"': (TEXTS, []),
    "mood": (["sad", "ok", "happy"], []),
}
DIRECTIONS = {"ASC": "DESC", "DESC": "ASC", "ASC NULLS FIRST": "DESC NULLS LAST", "DESC NULLS LAST": "ASC NULLS FIRST"}
SHORT = [
    "SELECT note FROM orders WHERE id = 77",
    "SELECT note FROM orders WHERE id IN (5, 8000, 9500, 5, NULL)",
    "SELECT id FROM orders WHERE id BETWEEN 100 AND 120",
    "SELECT id FROM orders WHERE note = 'aBcD400'",
    "SELECT id FROM orders WHERE note LIKE 'cD40%'",
    "SELECT count(*) FROM orders WHERE invoice IS NULL",
    "SELECT min(id), min(ts) FROM orders",
    "SELECT id FROM orders WHERE customer = 3 AND ts < '2021-01-01' ORDER BY ts DESC LIMIT 20",
    f"SELECT id FROM orders WHERE (ts, id) < ({time_of(700)}, 700) ORDER BY ts DESC, id DESC LIMIT 20",
    "SELECT id FROM orders WHERE invoice IN (7, 9, 8) ORDER BY id DESC LIMIT 2",
    "SELECT o.id FROM customers AS c, LATERAL (SELECT id FROM orders WHERE customer = c.id ORDER BY ts LIMIT 2) AS o",
    "SELECT o.note FROM picks AS p JOIN orders AS o USING (id) WHERE p.n < 100",
    "SELECT id FROM orders ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED",
]


@pytest.fixture(scope="module")
def shop():
    with orders.Shop(SCRATCH / f"index-scans-{os.getpid()}") as shop:
        for form in "heap", *FORMS:
            orders.create(shop, form)
        with shop.connect() as db:
            db.execute("CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy')")
        yield shop


def plan(db, query):
    return "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, COSTS OFF) {query}"))


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("statement", SHORT)
def test_a_short_statement_runs_no_query(shop, form, statement):
    work = shop.compare(form, statement)
    assert work.queries == 0 and 0 < work.requests <= 8
    assert shop.compare(form, statement, "SET LOCAL coldfront.cold_indexes = off").queries > 0


@pytest.mark.parametrize("form", FORMS)
def test_a_lookup_is_one_request(shop, form):
    with shop.session(form) as db:
        assert "Cold Index Cond: (id = 1)" in plan(db, "SELECT * FROM orders WHERE id = 1")
        with shop.counting() as work:
            assert db.execute("SELECT note FROM orders WHERE id = 4").fetchall() == [("aBcD4",)]
    assert work.requests == 1


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("condition", ["ts BETWEEN '2019-01-01' AND '2020-06-01'", "id > 5", "customer IN (1, 2, 3, 4, 5)"])
def test_a_report_is_left_to_the_engine(shop, form, condition):
    with shop.session(form) as db:
        shown = plan(db, f"SELECT customer, count(*) FROM orders WHERE {condition} GROUP BY 1")
    assert "Engine Work" in shown and "Cold Index" not in shown


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("rest", ["", "AND id % 400 = (random() * 0)::int ORDER BY ts LIMIT 20"])
def test_a_query_takes_over_from_a_wrong_estimate(shop, form, rest):
    query = f"SELECT id FROM orders WHERE ts BETWEEN (SELECT timestamptz '2019-01-01') AND (SELECT timestamptz '2020-06-01') {rest}"
    shop.compare(form, query)
    with shop.session(form) as db:
        shown = plan(db, query)
    assert "Cold Index" in shown and "Engine Work" in shown


@pytest.mark.slow
def test_a_large_table_keeps_its_index_beside_a_scan(shop):
    with shop.connect() as db:
        db.execute("""CREATE TABLE large USING iceberg AS SELECT i AS id, -i AS v FROM generate_series(1, 200000) AS i; CREATE UNIQUE INDEX ON large (id);
                      CREATE TABLE medium USING iceberg AS SELECT i AS id FROM generate_series(1, 15000) AS i""")
        db.execute("SELECT coldfront.drain('large'), coldfront.drain('medium')")
        db.execute("SELECT coldfront.prewarm('large_id_idx')")
    with shop.connect() as db:
        query = "SELECT v, (SELECT sum(id) FROM medium) FROM large WHERE id IN (7, 150000) ORDER BY v"
        assert db.execute(query).fetchall() == [(-150000, 112507500), (-7, 112507500)]
        assert "Cold Index" in plan(db, query) and "aggregate" in plan(db, query).split("Engine Work")[1]


@pytest.mark.parametrize("tiered", TIERED)
def test_a_top_n_query_with_parameters_keeps_its_generic_plan(shop, tiered):
    found = {}
    for form in "heap", tiered:
        with shop.session(form) as db:
            db.execute("PREPARE page AS SELECT id FROM orders WHERE customer = $1 ORDER BY ts DESC LIMIT $2 OFFSET $3")
            db.execute("PREPARE filtered AS SELECT id FROM orders WHERE length(note) > $1 ORDER BY id DESC LIMIT $2 OFFSET $3")
            pages = ["3, 5, 0"] * 5 + ["4, 20, 90", "5, NULL, 0", "99, 1, 0"]
            found[form] = [db.execute(f"EXECUTE {name}({page})").fetchall() for name in ("page", "filtered") for page in pages]
            generic = dict(db.execute("SELECT name, generic_plans FROM pg_prepared_statements"))
    # A page without a limit raises the average cost of the custom plans, after which any generic plan may win.
    assert found["heap"] == found[tiered] and generic["page"] == 3 and generic["filtered"] <= 1


@pytest.mark.parametrize(("form", "times"), [*((form, "ts < '2020-06-01'") for form in FORMS), ("by_partitions", "true")])
def test_a_search_among_cold_rows_is_pushed_down(shop, form, times):
    assert shop.compare(form, f"SELECT id FROM orders WHERE {times} AND note ILIKE '%abcd120%' ORDER BY ts DESC LIMIT 20").rows <= 20


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("rest", ["AND ts < '2020-06-01' ORDER BY ts DESC", "ORDER BY ts"])
def test_many_lateral_top_n_queries_use_the_index(shop, form, rest):
    query = f"SELECT sum(o.id) FROM generate_series(1, 900) AS c, LATERAL (SELECT id FROM orders WHERE customer = c {rest} LIMIT 1) AS o"
    assert shop.compare(form, query).queries == 0


def test_a_keyset_that_no_index_applies_is_pushed_down(shop):
    keyset = f"ts < (SELECT {time_of(90)}) OR (ts = (SELECT {time_of(90)}) AND id <= (SELECT 90))"
    with shop.session("iceberg") as db:
        assert "Cold Index" not in plan(db, f"SELECT id FROM orders WHERE {keyset} ORDER BY ts DESC, id DESC LIMIT 5")
        joined = "SELECT o.id FROM orders AS o, (SELECT id FROM orders WHERE id = 90) AS c WHERE o.id <= c.id ORDER BY o.id DESC LIMIT 5"
        assert shop.compare("iceberg", joined).rows < 200


@pytest.mark.slow
def test_a_write_with_keys_from_a_subquery_fails_only_if_its_own_rows_change(shop):
    orders.create(shop, "late", "by_partitions")
    with shop.session("late") as first, shop.session("late") as second, shop.connect() as watcher:
        for changed, expected in (5, 30), (29, 130):
            with first.transaction():
                first.execute(f"UPDATE orders SET invoice = invoice + 100 WHERE id = {changed}")
                waiting = Running(second, "UPDATE orders SET invoice = invoice + 1 WHERE id = (SELECT id FROM picks WHERE n = 1)")
                waits_for(watcher, waiting.pid, "Lock")
            waiting.works() if changed == 5 else waiting.fails("40001")
            assert second.execute("SELECT invoice FROM orders WHERE id = 29").fetchall() == [(expected,)]


def random_query(draw, operands, direction, has_patterns):
    def value():
        return draw.choice(operands)

    operator, small = draw.choice(["<", "<=", ">", ">="]), draw.choice(["0", "1", "2", "NULL"])
    tests = [
        f"v = {value()}",
        f"v {operator} {value()}",
        f"{value()} {operator} v",
        f"v BETWEEN {value()} AND {value()}",
        f"v IN ({value()}, {value()}, {value()})",
        f"v IS {draw.choice(['', 'NOT'])} NULL",
        f"v = {value()} AND w {operator} {small}",
        f"v IN ({value()}, {value()}) AND w IN (0, {small})",
        f"(v, w) {operator} ({value()}, {small})",
        f"(v, w, id) {operator} ({value()}, {small}, 20)",
        f"(v, id) {operator} ({value()}, 20)",
        *(f"v LIKE '{pattern}'" for pattern in ("a%", r"a\%", "a_%", "ä%") if has_patterns),
    ]
    order = draw.choice([f"v {direction}, w, id", f"v {DIRECTIONS[direction]}, w DESC, id DESC"])
    return f"SELECT id FROM $table WHERE {draw.choice(tests)} ORDER BY {order} LIMIT {draw.choice([1, 4, 200])}"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", TYPES)
def test_random_conditions_on_each_type(shop, kind):
    (values, others), draw = TYPES[kind], random.Random(kind + os.environ.get("SEED", ""))
    literals = [f"{literal}::{kind.split(' COLLATE')[0]}" for literal in ["NULL", *(f"'{value}'" for value in values)]]
    with shop.connect(prepare_threshold=None) as db:
        db.execute("SET TimeZone = 'Europe/Berlin'; SET enable_sort = off; DROP TABLE IF EXISTS expected, found")
        db.execute(f"CREATE TABLE expected (id serial, v {kind}, w int); CREATE TABLE found (LIKE expected) USING iceberg")
        db.execute(f"INSERT INTO expected (v, w) SELECT v, w FROM unnest(ARRAY[{', '.join(literals)}]) AS v, unnest('{{0,1,1,2,NULL}}'::int[]) AS w")
        for part in 0, 1:
            db.execute(f"INSERT INTO found SELECT * FROM expected WHERE id % 2 = {part}")
            db.execute("SELECT coldfront.drain('found')")
        for table in "expected", "found":
            db.execute(f"DELETE FROM {table} WHERE id % 11 = 0; UPDATE {table} SET w = 2 WHERE id % 13 = 0")
        for direction in "ASC", draw.choice(list(DIRECTIONS)[1:]):
            db.execute(f"DROP INDEX IF EXISTS by_value; CREATE INDEX by_value ON found (v {direction}, w, id)")
            served = 0
            for _ in range(int(os.environ.get("QUERIES", 40))):
                query = random_query(draw, literals + others, direction, values is TEXTS)
                found, expected = (db.execute(query.replace("$table", table)).fetchall() for table in ("found", "expected"))
                assert found == expected, query
                if served < 3:
                    shown = plan(db, query.replace("$table", "found"))
                    served += "Cold Index" in shown and "Engine Work" not in shown
            assert served == 3
