"""Tests that the heap rows of a report reach the engine unchanged if they are read a page at a time, and that many hot rows do."""

from __future__ import annotations

import os

import pytest
from conftest import SCRATCH
from orders import Shop
from recovery import run_program

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# The columns differ in their alignment, each has NULLs of its own, and the last ones are younger than some rows.
WIDE = """
    CREATE TABLE wide (k int, flag boolean, small smallint, big bigint, gone numeric, day date, local timestamp, moment timestamptz,
                       token uuid, ratio real, word varchar(40), packed text, far text, amount numeric(9,2), last bigint);
    ALTER TABLE wide ALTER far SET STORAGE EXTERNAL;
    INSERT INTO wide
    SELECT i % 5, nullif(i, 3) % 2 = 0, nullif(i % 7, 6) - 3, (nullif(i % 11, 10) - 5) * 3000000000, i, date '2025-03-28' + nullif(i % 6, 5),
           timestamp '2025-03-29 22:00' + nullif(i % 13, 0) * interval '30 min', timestamptz '2025-03-29 21:00Z' + nullif(i % 17, 0) * interval '30 min',
           md5(nullif(i % 3, 2)::text)::uuid, i / 8.0, repeat('é', nullif(i % 19, 18)), repeat('ab', i % 23 * i % 50 * 90),
           CASE WHEN i % 40 = 0 THEN repeat(md5(i::text), 100) ELSE nullif(i % 9, 8)::text END, nullif(i % 29, 1) / 4.0, i
      FROM generate_series(1, 600) AS i;
    ALTER TABLE wide DROP gone, ADD added int DEFAULT 7, ADD named text DEFAULT 'a default that is long', ADD absent int;
    INSERT INTO wide (k, small, big, last, added, named) VALUES (1, -32768, -9223372036854775808, 0, 8, NULL), (2, 32767, 9223372036854775807, -1, NULL, '');
    INSERT INTO wide (k, day, local, moment) VALUES (3, 'infinity', 'infinity', 'infinity'), (4, '-infinity', '-infinity', '-infinity');
    DELETE FROM wide WHERE last BETWEEN 100 AND 200 OR last % 31 = 0; UPDATE wide SET ratio = -ratio WHERE last % 37 = 0;
    CREATE TABLE heap_keys AS SELECT k FROM generate_series(0, 4) AS k; CREATE TABLE keys USING iceberg AS TABLE heap_keys;
    SELECT coldfront.drain('keys')"""
COMPARED = {
    "small": ["0", "-32768", "32767::smallint", "40000", "-3000000000"],
    "big": ["0::smallint", "3000000000", "9223372036854775807", "-9223372036854775807 - 1"],
    "day": ["date '2025-03-30'", "timestamp '2025-03-30 00:00'", "timestamp '2025-03-30 00:01'", "timestamptz '2025-03-30 22:00Z'", "date 'infinity'"],
    "local": ["timestamp '2025-03-30 02:30'", "date '2025-03-30'", "timestamptz '2025-03-30 01:00Z'"],
    "moment": ["timestamptz '2025-03-30 01:00Z'", "date '2025-03-30'", "timestamp '2025-03-30 02:30'", "date '-infinity'"],
    "added": ["7", "(SELECT 8)", "nullif(1, 1)"],
}
OTHER_CONDITIONS = [
    "word = ''",
    "word = 'ééé'",
    "word IN ('é', 'éé', NULL)",
    "packed = repeat('ab', 1980)",
    "far = repeat(md5('40'), 100)",
    "named = 'a default that is long'",
    "token = md5('1')::uuid",
    "small IN (-1, 2) AND big < 0",
    "small <> ALL ('{1, 2}')",
    "small > ANY ('{1, 2}')",
    "small > 0 AND word LIKE 'éé%' AND flag",
    "absent IS NULL AND (small = 1 OR big = 0)",
]
DOCUMENT = r"""CASE i % 12 WHEN 0 THEN NULL WHEN 1 THEN '["a", 1]' WHEN 2 THEN '"a"' WHEN 3 THEN '{}' WHEN 4 THEN '{"a": null, "bb": true}'
                    WHEN 5 THEN '{"a": 1e60, "bb": false}' WHEN 6 THEN '{"a": "\u0001\"\\\n/é\u007f", "k\"": -0.050}' WHEN 7 THEN '{"a": [1.0, {"x": 2}]}'
                    WHEN 8 THEN jsonb_build_object('a', 1e-50, 'pad', repeat('x', 9000))
                    ELSE jsonb_build_object('a', 'v' || i % 4, 'bb', jsonb_build_object('a', i % 3), 'n', i, 'k"', i % 2) END"""
HOT, COLD = 15_000, 5_000


@pytest.fixture(scope="module")
def site():
    with Shop(SCRATCH / f"sent-pages-{os.getpid()}") as made:
        with made.connect(options="-c search_path=public") as db:
            db.execute(WIDE)
        yield made


@pytest.fixture
def db(site):
    with site.connect(prepare_threshold=None, options="-c search_path=public -c timezone=Europe/Berlin") as session:
        yield session


def compare(db, statement: str, table: str, twin: str) -> str:
    """Returns the plan, in which the engine must have run the statement to its end."""

    def answer(name):
        return sorted(db.execute(f"SELECT r::text FROM ({statement.replace('{t}', name)} OFFSET 0) AS r").fetchall())

    assert answer(table) == answer(twin), statement
    plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {statement.replace('{t}', table)}"))
    assert "Engine Fallback" not in plan, plan
    return plan


def compare_join(db, outputs: str, condition: str = "true") -> str:
    plan = compare(db, f"SELECT {outputs}, count(*) FROM wide JOIN {{t}} USING (k) WHERE {condition} GROUP BY {outputs}", "keys", "heap_keys")
    assert "join, aggregate)" in plan, plan
    return plan


def test_each_column_is_found_behind_those_that_precede_it(db):
    columns = ["flag", "small", "big", "token", "ratio", "word", "packed", "far", "amount", "last", "added", "named", "absent"]
    for outputs in *columns, ", ".join(reversed(columns)):
        compare_join(db, outputs)
    compare_join(db, "day, local, moment", "last > 0")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("column", COMPARED)
def test_comparisons_select_the_rows_that_postgresql_does(db, column):
    for value in COMPARED[column]:
        for operator in "<", "<=", "=", ">=", ">":
            # The engine repeats a condition, so only the count of the scan shows whether that has let too many rows pass.
            condition = f"{column} {operator} {value}"
            plan = compare(db, f"SELECT count(*), sum(last) FROM wide JOIN {{t}} USING (k) WHERE {condition} AND last IS NOT NULL", "keys", "heap_keys")
            (rows,) = db.execute(f"SELECT count(*) FROM wide WHERE {condition} AND last IS NOT NULL").fetchone()
            assert "SELECT" in value or "nullif" in value or f"Seq Scan on wide (actual rows={rows} " in plan.replace(".00 ", " "), (condition, plan)


def test_other_conditions(db):
    for condition in OTHER_CONDITIONS:
        compare_join(db, "last", condition)


@pytest.mark.parametrize("condition", ["true", "last IS NULL"], ids=["later rows", "first rows"])
def test_a_value_that_the_engine_cannot_take_ends_the_scan_within_a_page(db, condition):
    statement = f"SELECT r::text FROM (SELECT day, count(*) FROM wide JOIN {{}} USING (k) WHERE {condition} GROUP BY day) AS r ORDER BY 1"
    assert db.execute(statement.format("keys")).fetchall() == db.execute(statement.format("heap_keys")).fetchall()


def test_the_rows_count_as_read(db):
    counter = "SELECT seq_tup_read FROM pg_stat_xact_user_tables WHERE relname = 'wide'"
    (rows,) = db.execute("SELECT count(*) FROM wide").fetchone()
    with db.transaction():
        (before,) = db.execute(counter).fetchone()
        db.execute("SELECT count(*) FROM wide JOIN keys USING (k) WHERE small = 1")
        assert db.execute(counter).fetchone() == (before + rows,)


@pytest.fixture(scope="module", params=["rows", "partitions"])
def events(site, request):
    name, is_partitioned = f"by_{request.param}", request.param == "partitions"
    with site.connect(options="-c search_path=public") as db:
        db.execute(f"""CREATE TABLE {name}_was AS
                       SELECT i AS id, CASE WHEN i <= {COLD} THEN timestamptz '2020-01-01' ELSE '2090-01-01' END + i * interval '1 min' AS ts,
                              i % 7 AS shop, i / 4.0::numeric(9,2) AS part, (i % 100)::numeric(9,2) AS amount, {DOCUMENT} AS doc
                         FROM generate_series(1, {COLD + HOT}) AS i;
                       CREATE TABLE {name} (LIKE {name}_was) {"PARTITION BY RANGE (ts)" * is_partitioned}""")
        for part, low, high in [("old", "2020-01-01", "2021-01-01"), ("a", "2021-01-01", "2090-01-08"), ("b", "2090-01-08", "2100-01-01")] * is_partitioned:
            db.execute(f"CREATE TABLE {name}_{part} PARTITION OF {name} FOR VALUES FROM ('{low}') TO ('{high}')")
        db.execute(f"INSERT INTO {name} TABLE {name}_was; CREATE INDEX ON {name} (ts)")
        db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'ts', hot_period => '90 days', method => '{request.param}')")
        run_program(site.pg, "archiver", "run", "--table", f"public.{name}")
        db.execute(f"VACUUM ANALYZE {name}")
    return name


def is_whole(db, events: str, statement: str) -> bool:
    """Returns whether the engine has aggregated the hot rows too."""
    return "InitPlan" in compare(db, statement, events, f"{events}_was")


def test_the_engine_aggregates_many_hot_rows_but_not_few(db, events):
    report = "SELECT shop, sum(amount), count(*) FROM {t} WHERE ts > '2020-01-02' AND ts < '%s' GROUP BY shop"
    assert is_whole(db, events, report % "2091-01-01")
    assert not is_whole(db, events, report % "2090-01-05")
    assert is_whole(db, events, report % "2091-01-01" + " ORDER BY 2 DESC, 1 LIMIT 3")
    # The manifests and an index have these, and PostgreSQL would have to print each value for the last two.
    for outputs in "count(*), max(ts)", "sum(length(doc::text))", "sum(part)":
        assert not is_whole(db, events, f"SELECT {outputs} FROM {{t}}")


def test_a_transaction_sees_its_own_changes(db, events):
    with db.transaction(force_rollback=True):
        for change in "UPDATE {} SET shop = 9 WHERE id % 10 = 0", "DELETE FROM {} WHERE id % 13 = 0", "INSERT INTO {0} SELECT * FROM {0} WHERE id % 3 = 0":
            db.execute(f"{change.format(events)}; {change.format(f'{events}_was')}")
            assert is_whole(db, events, "SELECT shop, sum(id) FROM {t} GROUP BY shop")


def test_the_engine_still_aggregates_the_cold_rows_if_a_hot_one_cannot_be_sent(site, db, events):
    report = "SELECT shop, sum(amount), count(*) FROM {} GROUP BY shop ORDER BY shop"
    with db.transaction(force_rollback=True):
        for table in events, f"{events}_was":
            db.execute(f"UPDATE {table} SET amount = 'NaN' WHERE id = {COLD + 70}")
        with site.counting() as work:
            assert str(db.execute(report.format(events)).fetchall()) == str(db.execute(report.format(f"{events}_was")).fetchall())
    assert work.rows == 7


@pytest.mark.slow(keep=1)
def test_members_of_documents(db, events):
    for use in "doc ->> 'a'", "(doc -> 'a')::text", "doc -> 'bb' ->> 'a'", "doc #>> '{bb,a}'", "doc ? 'a'", "doc ?& '{n,a}'", "doc ->> 'k\"'":
        assert is_whole(db, events, f"SELECT {use}, count(*) FROM {{t}} GROUP BY 1")
    assert is_whole(db, events, "SELECT doc ->> 'bb', max(length(doc ->> 'a')) FROM {t} WHERE doc @> '{\"k\\\"\": 1}' OR shop < 6 GROUP BY 1")
    for uses in "max(doc ->> 'a'), max(length(doc::text))", "max(length(doc::text)), max(doc ->> 'a')", "max(doc ->> 'a'), max(doc ->> 0)":
        is_whole(db, events, f"SELECT count(DISTINCT id), {uses} FROM {{t}}")


def test_parallel_workers_send_pages_and_members(db, events):
    db.execute("SET parallel_setup_cost = 0; SET min_parallel_table_scan_size = 0; SET parallel_leader_participation = off")
    plan = compare(db, "SELECT doc ->> 'a', sum(id) FROM {t} WHERE shop < 6 GROUP BY 1", events, f"{events}_was")
    assert "Send to Engine" in plan or events == "by_partitions", plan
