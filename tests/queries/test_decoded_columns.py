"""Tests that reports find their columns decoded from their third run on, and that this changes no answer."""

from __future__ import annotations

import os

import metrics
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from stack import free_port
from warehouse import maintain

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 9000
# Each gives a column that repeats its values and one that does not, except for the first two.
VALUES = {
    "boolean": "i % 3 = 0",
    "numeric(4,1)": "i % 999 - 500.5",
    "smallint": "i - 4000",
    "bigint": "i * -987654321987",
    "real": "CASE i % 7 WHEN 1 THEN 'NaN' WHEN 2 THEN '-0' ELSE i / 8.0::real END",
    "double precision": "CASE i % 7 WHEN 1 THEN 'NaN' WHEN 2 THEN '-Infinity' ELSE i / 8.0::float8 END",
    "numeric(9,2)": "i / -4.0",
    "numeric(18,3)": "i * 12345678.125",
    "numeric(30,4)": "i * -1234567890123456789.0625",
    "date": "date '1965-01-01' + i",
    "time": "time '00:00' + i * interval '1 s'",
    "timestamp": "timestamp '1969-12-31' + i * interval '1 min'",
    "timestamptz": "timestamptz '2025-03-01' + i * interval '1 hour'",
    "uuid": "md5(i::text)",
    "text": "repeat('é', i % 9) || i",
    "bytea": "decode(left(md5(i::text), i % 17 * 2), 'hex')",
}
DOCUMENT = """CASE i % 10 WHEN 0 THEN NULL WHEN 1 THEN '["a", 1]' WHEN 2 THEN '"a"' WHEN 3 THEN '{}' WHEN 4 THEN '{"a": null}'
              ELSE jsonb_build_object('a', 'v' || i % 4, 'b', jsonb_build_object('a', i % 3), 'n', i, 'k"', i % 2) END"""


@pytest.fixture(scope="module")
def site():
    settings = {"coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}", "coldfront.engine_memory_total_mb": "128"}
    with Bare(SCRATCH / f"decoded-columns-{os.getpid()}", **settings) as made:
        yield made


@pytest.fixture
def db(site):
    with site.connect(prepare_threshold=None, options="-c search_path=public") as session:
        yield session
        session.execute("DROP TABLE t, heap")


def create(db, columns: str, rows: int = ROWS) -> None:
    db.execute(f"CREATE TABLE heap AS SELECT i AS id, {columns} FROM generate_series(1, {rows}) AS i")
    db.execute("CREATE TABLE t USING iceberg AS TABLE heap")
    recovery.drain(db, "t")


def change(db, statement: str) -> None:
    db.execute(f"{statement.replace('{t}', 'heap')}; {statement.replace('{t}', 't')}")


def compare(site, db, statement: str) -> None:
    """The runs read the file, decode it for the cache, and find it there."""

    def answer(table):
        return sorted(db.execute(f"SELECT r::text FROM ({statement.replace('{t}', table)} OFFSET 0) AS r").fetchall())

    expected = answer("heap")
    assert answer("t") == answer("t") == expected, statement
    before = [metrics.engine_counter(site.pg, f"column_cache_{name}") for name in ("hits", "loads")]
    assert answer("t") == expected, statement
    hits, loads = (metrics.engine_counter(site.pg, f"column_cache_{name}") for name in ("hits", "loads"))
    assert hits > before[0] and loads == before[1], statement


def cached_bytes(site) -> float:
    return metrics.total(metrics.scrape(site.pg), "engine_column_cache_bytes")


@pytest.mark.slow(keep=["text"])
@pytest.mark.parametrize("kind", VALUES)
def test_each_type(site, db, kind):
    value = f"(SELECT ({VALUES[kind]})::{kind} FROM (SELECT {{}}) AS s (i))"
    create(db, f"{value.format('nullif(i, 77)')} AS many, {value.format('nullif(i % 40, 7)')} AS few, NULL::{kind} AS none")
    change(db, "DELETE FROM {t} WHERE id BETWEEN 2040 AND 2050 OR id % 1000 = 0")
    compare(site, db, "SELECT id, many, few, none FROM {t}")
    for column, key in ("many", 4100), ("few", 11):
        (constant,) = db.execute(f"SELECT format('%L::{kind}', {column}) FROM heap WHERE id = {key}").fetchone()
        for condition in f"= {constant}", f"<> {constant}", f">= {constant}", f"< {constant}", "IS NULL":
            compare(site, db, f"SELECT id, many, few FROM {{t}} WHERE {column} {condition} OR id = 1")
            if db.execute(f"SELECT FROM heap WHERE {column} {condition}").rowcount:
                compare(site, db, f"SELECT count(*), sum(id), count(many) FROM {{t}} WHERE {column} {condition} AND id > 3")
    db.execute("CREATE INDEX ON t ((id % 25))")
    db.execute("SELECT coldfront.prewarm(indexrelid::regclass) FROM pg_index WHERE indrelid = 't'::regclass")
    db.execute("SET coldfront.force_plan = index")
    listed = "SELECT id, many, few, none FROM {t} WHERE id % 25 = 2"
    assert "Cold Index" in str(db.execute(f"EXPLAIN {listed.format(t='t')}").fetchall())
    compare(site, db, listed)


@pytest.mark.slow
def test_changes_and_older_snapshots(site, db):
    create(db, "i % 5 AS n, 'kind ' || i % 3 AS kind")
    report = "SELECT kind, count(*), sum(n) FROM {t} WHERE n > 0 AND id BETWEEN 100 AND 8000 GROUP BY kind"
    compare(site, db, report)
    with site.connect(options="-c search_path=public") as older:
        older.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE heap; TABLE t")
        for statement in "UPDATE {t} SET n = n + 7 WHERE id % 11 = 0", "DELETE FROM {t} WHERE kind = 'kind 1' AND id > 2000":
            change(db, statement)
            compare(site, db, report)
            recovery.drain(db, "t")
            compare(site, db, report)
        compare(site, older, report)
    maintain(site.pg, db, "public.t")
    compare(site, db, report)
    for statement in "ALTER n TYPE bigint", "ADD extra int DEFAULT 3", "RENAME n TO former", "RENAME extra TO n":
        change(db, f"ALTER TABLE {{t}} {statement}")
        compare(site, db, "SELECT * FROM {t} WHERE id % 7 = 0")
    compare(site, db, report)


@pytest.mark.slow
def test_members_of_documents(site, db):
    create(db, f"{DOCUMENT} AS doc")
    for use in "doc ->> 'a'", "doc -> 'b' ->> 'a'", "doc #>> '{b,a}'", "doc ? 'a'", "doc ?| '{n,x}'", "doc ->> 'k\"'", "doc ->> 0", "doc #>> '{1}'":
        compare(site, db, f"SELECT {use}, count(*) FROM {{t}} GROUP BY 1")
    for condition in "doc @> '{\"a\": \"v1\"}'", "doc @> '{\"b\": {\"a\": 2}}'", "doc @> '[1]'", "doc ->> 'a' IS NULL", "doc IS NULL":
        compare(site, db, f"SELECT count(*), sum((doc ->> 'n')::int) FROM {{t}} WHERE {condition}")
        # These need the whole document too.
        compare(site, db, f"SELECT doc FROM {{t}} WHERE {condition} ORDER BY id")
        compare(site, db, f"SELECT max(length(d::text)) FROM (SELECT doc FROM {{t}} WHERE {condition} UNION ALL SELECT doc -> 'b' FROM {{t}}) AS u (d)")


def test_a_function_does_not_fail_on_the_values_of_other_rows(site, db):
    """The first run of each is left out, because DuckDB's reader applies a filter to deleted rows too."""
    create(db, "(ARRAY['1', '20', 'x'])[1 + i % 3] AS digits, i % 4 AS n, jsonb_build_object('id', i, 'v', (ARRAY['a', '5'])[1 + i % 2]) AS doc")
    change(db, "DELETE FROM {t} WHERE digits = 'x'")
    for report in (
        "SELECT count(*) FROM {t} WHERE digits::int > 5",
        "SELECT sum((doc ->> 'v')::int) FROM {t} WHERE n IN (1, 3)",
        "SELECT sum(100 / n), max(ln(n::float8)) FROM {t} WHERE n <> 0",
    ):
        db.execute(report.format(t="t"))
        before = metrics.engine_counter(site.pg, "pushdown_fallbacks")
        compare(site, db, report)
        assert metrics.engine_counter(site.pg, "pushdown_fallbacks") == before, report


@pytest.mark.slow
def test_a_limit_that_ends_a_task_within_a_row_group(site, db):
    create(db, "i % 3 AS n, 'kind ' || i % 2 AS kind", 500_000)
    compare(site, db, "SELECT sum(id), sum(n), max(kind) FROM {t} WHERE n = 1")
    before = metrics.engine_counter(site.pg, "pushdown_fallbacks")
    for _ in range(40):
        rows = db.execute("SELECT id % 3, n, kind = 'kind ' || id % 2 FROM (SELECT * FROM t WHERE n = 1 LIMIT 5) AS s").fetchall()
        assert rows == [(1, 1, True)] * 5
    assert metrics.engine_counter(site.pg, "pushdown_fallbacks") == before


@pytest.mark.slow
def test_large_members_are_not_kept(site, db):
    create(db, "jsonb_build_object('body', repeat(md5(i::text), 20)) AS doc")
    for _ in range(4):
        before = metrics.engine_counter(site.pg, "column_cache_loads"), cached_bytes(site)
        assert db.execute("SELECT count(*) FROM t WHERE length(doc ->> 'body') = 640").fetchone() == (ROWS,)
        assert cached_bytes(site) - before[1] < 100 * ROWS
    assert metrics.engine_counter(site.pg, "column_cache_loads") == before[0]


def test_chunks_with_one_time_bucket(site, db):
    """The rows span the end of summer time. One is far from its neighbors, and one has no time."""
    create(db, "CASE i WHEN 3000 THEN '2020-01-01' ELSE timestamptz '2025-10-25 20:00Z' + nullif(i, 17000) * interval '1 s' END AS ts", 30_000)
    db.execute("SET timezone = 'Europe/Berlin'")
    for key in "date_trunc('hour', ts)", "date_trunc('day', ts)", "ts::date", "date_bin('2 hours', ts, '2025-01-01')":
        compare(site, db, f"SELECT {key}, count(*), sum(id) FROM {{t}} GROUP BY 1")


@pytest.mark.slow
def test_an_erasure_empties_the_cache(site, db):
    create(db, "md5(i::text) AS secret")
    compare(site, db, "SELECT max(secret) FROM {t} WHERE id > 1")
    assert cached_bytes(site) > 32 * ROWS
    db.execute("DELETE FROM t WHERE id = 7")
    db.execute("CALL coldfront.erase_deleted_rows('t')")
    assert cached_bytes(site) == 0


@pytest.mark.slow
def test_the_cache_gives_way_to_a_statement(site, db):
    create(db, "md5(i::text) AS v", 300_000)
    compare(site, db, "SELECT max(v) FROM {t} WHERE id > 1")
    before = cached_bytes(site)
    assert 10e6 < before <= 32 << 20
    assert db.execute("SELECT count(DISTINCT repeat(v, 20)) FROM t").fetchone() == (300_000,)
    assert cached_bytes(site) < before / 2


@pytest.mark.slow
def test_a_standby_caches_too(site, db):
    create(db, "i % 5 AS n")
    with recovery.standby_of(site) as standby, standby.connect(options="-c search_path=public") as reader:
        for statement in "DELETE FROM {t} WHERE id % 3 = 0", "UPDATE {t} SET n = 9 WHERE n = 1":
            change(db, statement)
            recovery.drain(db, "t")
            recovery.wait_for_replay(db, standby)
            report = "SELECT n, sum(id) FROM {} GROUP BY n ORDER BY n"
            assert [reader.execute(report.format("t")).fetchall() for _ in range(3)] == [db.execute(report.format("heap")).fetchall()] * 3
