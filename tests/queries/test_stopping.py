"""No pattern takes exponential time, and a canceled statement stops using the engine."""

from __future__ import annotations

import itertools
import os
import time

import psutil
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, engine_of, fails, is_one_engine_query
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
MANY = "repeat('%a', 20)"
# DuckDB backtracks for GLOB, and only raw SQL can use it.
UNSTOPPABLE = f"SELECT * FROM duckdb.query($$SELECT count(*) FROM range(60, 61) t(i) WHERE repeat('a', i) GLOB '{'*a' * 20}?b'$$)"
STUCK = "SELECT problem FROM coldfront.check() WHERE part = 'engine' AND problem LIKE '%was canceled%'"


def twins(db, name: str, columns: str, rows: str, params=None) -> None:
    db.execute(f"CREATE TABLE heap_{name} ({columns}); CREATE TABLE cold_{name} ({columns}) USING iceberg")
    db.execute(f"INSERT INTO heap_{name} {rows}", params)
    db.execute(f"INSERT INTO cold_{name} TABLE heap_{name}")
    db.execute(f"SELECT coldfront.drain('cold_{name}')")


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"stopping-{os.getpid()}", fsync="off", **{"coldfront.engine_memory_total_mb": "512MB", "coldfront.engine_threads": "2"}) as made:
        with made.connect() as db:
            rows = f"VALUES (repeat('a', 60), {MANY} || '_b'), (repeat('a', 60) || 'xb', {MANY} || '_b'), (NULL, '%'), ('a', NULL)"
            twins(db, "short", "v text, p text", rows)
            twins(db, "numbers", "i int", "SELECT generate_series(1, 200000)")
            arrays = "(SELECT array_agg(i) FROM generate_series(1, 200000) AS i) AS s (a)"
            twins(db, "long", "v text, a int[], j jsonb", f"SELECT repeat('a', 4000000), a, to_jsonb(a) FROM {arrays}")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(options="-c statement_timeout=60s") as connection:
        yield connection


def engine(bare) -> psutil.Process:
    return wait_until("the engine to run", lambda: engine_of(bare.pg.daemon.process()))


def cpu_seconds(process: psutil.Process) -> float:
    return sum(process.cpu_times()[:2])


def wait_for_work(bare) -> None:
    process = engine(bare)
    before = cpu_seconds(process)
    wait_until("the engine to work", lambda: cpu_seconds(process) > before + 0.5)


def wait_for_rest(bare, db) -> None:
    """The engine must come to rest without the help of a restart."""
    process = engine(bare)

    def rests() -> bool:
        before = cpu_seconds(process)
        time.sleep(0.4)
        return cpu_seconds(process) - before < 0.02

    wait_until("the engine to rest", rests, 20)
    assert db.execute(STUCK).fetchall() == []


def assert_pushed_down(db, query: str) -> None:
    plan = "\n".join(row[0][:200] for row in db.execute(f"EXPLAIN (VERBOSE) {query}"))
    assert is_one_engine_query(plan), plan


def assert_as_on_heap(db, query: str) -> None:
    assert_pushed_down(db, query.replace("@_", "cold_"))
    assert db.execute(query.replace("@_", "cold_")).fetchall() == db.execute(query.replace("@_", "heap_")).fetchall()


@pytest.mark.parametrize(
    "condition",
    [
        f"v LIKE {MANY} || '_b'",
        f"v NOT LIKE {MANY} || '_b'",
        f"v ILIKE upper({MANY}) || '_B'",
        f"v LIKE {MANY} || '\\_b'",
        f"v LIKE {MANY} || '#_b' ESCAPE '#'",
        f"v LIKE ANY (ARRAY[{MANY} || '_b', {MANY} || '_c'])",
        f"v NOT ILIKE ALL (ARRAY[{MANY} || '_b', {MANY} || '_c'])",
        "v LIKE p",
        "v NOT ILIKE p",
        "v ~ (repeat('.*a', 20) || '.b')",
        "v ~ (repeat('a.*', 20) || 'b')",
        "v SIMILAR TO repeat('%a', 20) || '_b'",
    ],
)
def test_a_pattern_with_many_wildcards(db, condition):
    assert_as_on_heap(db, f"SELECT count(*), sum(length(v)) FROM @_short WHERE {condition}")
    assert_as_on_heap(db, f"SELECT count(*) FILTER (WHERE {condition}), count({condition}) FROM @_short")


def test_a_parameter_with_many_wildcards(db):
    db.execute("SET plan_cache_mode = force_generic_plan; PREPARE search AS SELECT length(v) FROM cold_short WHERE v LIKE $1")
    assert db.execute(f"EXECUTE search({MANY} || '_b')").fetchall() == [(62,)]


def test_all_short_patterns(db):
    def words(letters: str, most: int) -> list[str]:
        return ["".join(word) for length in range(most + 1) for word in itertools.product(letters, repeat=length)]

    patterns = [word for word in words("aé%_\\", 5) if (len(word) - len(word.rstrip("\\"))) % 2 == 0]
    long = "a" * 40
    twins(db, "texts", "v text", "SELECT unnest(%s::text[])", [[*words("aé%\\", 4), f"{long}aéb", f"x{long}"]])
    twins(db, "patterns", "p text", "SELECT unnest(%s::text[])", [[*patterns, f"%{long}_b", f"%{long}", f"%{long}%b"]])
    assert_as_on_heap(db, 'SELECT p, count(*), sum(ascii(v) + length(v)) FROM @_texts JOIN @_patterns ON v LIKE p GROUP BY p ORDER BY p COLLATE "C"')
    fails(db, "SELECT count(*) FROM cold_texts WHERE v LIKE '%\\'", "22025")


@pytest.mark.slow
def test_the_search_for_a_long_string_takes_linear_time(db):
    wanted = "repeat('a', 1000000) || 'b'"
    for expression, value in [
        (f"strpos(v, {wanted})", 0),
        (f"length(replace(v, {wanted}, 'x'))", 4_000_000),
        (f"length(split_part(v, {wanted}, 1))", 4_000_000),
        (f"(v LIKE '%' || {wanted} || '%')::int", 0),
        (f"(v LIKE '%' || {wanted} || '%a')::int", 0),
        ("ascii(translate(v, repeat('b', 1000000) || 'aa', repeat('c', 1000000) || 'de'))", ord("d")),
    ]:
        query = f"SELECT max({expression}) FROM cold_long"
        assert_pushed_down(db, query)
        assert db.execute(query).fetchone() == (value,)


def test_functions_give_the_same_results_in_slices(db):
    twins(db, "wide", "i int, v text", "SELECT i, CASE WHEN i % 7 > 0 THEN repeat(md5((i % 50)::text), i % 50) END FROM generate_series(1, 3000) AS i")
    results = "regexp_replace(v, '[0-9]+', '#', 'g'), regexp_count(v, 'a'), (v ~ 'a[0-9]b')::int, replace(v, 'a', 'é'), md5(repeat(v, 30))"
    assert_as_on_heap(db, f"SELECT i, md5(concat({results})) FROM @_wide GROUP BY 1, 2 ORDER BY 1")


def test_results_beyond_the_memory_limit_are_computed_in_parts(db):
    """The values of one chunk take twice the engine's memory."""
    query = "SELECT max(length(replace(lpad(i::text, 1000, 'a'), 'a', repeat('b', 1000)))) FROM cold_numbers WHERE i <= 1100"
    assert_pushed_down(db, query)
    assert db.execute(query).fetchone() == (999 * 1000 + 1,)


@pytest.mark.slow(keep=["cancel"])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT count(*) FROM cold_long WHERE v LIKE '%' || repeat('a_', 100000) || 'b%'",
        "SELECT count(*) FROM cold_long WHERE a @> a",
        "SELECT count(*) FROM cold_long WHERE j @> j",
        "SELECT count(*) FROM cold_long WHERE j @? '$[*] ? (exists ($[*] ? (exists ($[*] ? (@ < 0)))))'",
        "SELECT max(md5(CASE WHEN i % 2 = 0 THEN v END)) FROM cold_numbers, cold_long",
        "SELECT count(*) FROM cold_numbers, cold_long WHERE CASE WHEN i % 2 = 0 THEN v END ~ '[ab]{200}[cd]'",
        "SELECT count(*) FROM cold_numbers AS a, cold_numbers AS b, cold_numbers AS c WHERE a.i + b.i + c.i = 0",
    ],
)
@pytest.mark.parametrize("how", ["cancel", "terminate"])
def test_a_long_function_obeys(bare, db, query, how):
    assert_pushed_down(db, query)
    with bare.connect() as other:
        statement = Running(other, query)
        wait_for_work(bare)
        db.execute(f"SELECT pg_{how}_backend(%s)", [statement.pid])
        statement.fails("57014", "57P01")
        wait_for_rest(bare, db)


@pytest.mark.slow
def test_the_end_of_a_transaction_stops_the_search_for_further_rows(bare, db):
    with bare.connect() as other:
        rows = "SELECT a.i FROM cold_numbers AS a JOIN cold_numbers AS b ON a.i / 100000 = b.i / 100000 AND (a.i | b.i) / 480 = 0"
        other.execute(f"BEGIN; DECLARE c CURSOR FOR {rows}; FETCH 1 FROM c; ROLLBACK")
        wait_for_rest(bare, db)


@pytest.mark.slow
def test_a_statement_that_cannot_be_stopped_ends_with_a_restart_that_fails_no_other(bare, db):
    with bare.connect() as reader, bare.connect() as busy:
        reader.execute("BEGIN; DECLARE c CURSOR FOR SELECT i FROM cold_numbers; FETCH 1 FROM c")
        with bare.connect(options="-c statement_timeout=2s") as culprit:
            fails(culprit, UNSTOPPABLE, "57014")
        began = time.monotonic()
        (problem,) = wait_until("the report", lambda: db.execute(STUCK).fetchone())
        assert f"of role {db.info.user} in database" in problem and "still running" in problem
        assert any(os.getpriority(os.PRIO_PROCESS, thread.id) == 19 for thread in engine(bare).threads())
        # The open cursor postpones the restart beyond its usual time.
        wait_until("the restart to be due", lambda: time.monotonic() - began > 13)
        assert "still running" in db.execute(STUCK).fetchone()[0]
        is_over = False

        def work(connection, query) -> None:
            while not is_over:
                assert connection.execute(query).fetchone() == (200_000,)

        reports = Running(busy, "SELECT count(DISTINCT i) FROM cold_numbers", work)
        assert reader.execute("MOVE ALL FROM c").rowcount == 199_999
        reader.execute("COMMIT")
        try:
            wait_until("the restart", lambda: "restarted itself" in db.execute(STUCK).fetchone()[0], 120)
        finally:
            is_over = True
        reports.works()
        assert reader.execute("SELECT count(*) FROM cold_numbers WHERE i % 2 = 0").fetchone() == (100_000,)
        assert all(os.getpriority(os.PRIO_PROCESS, thread.id) < 19 for thread in engine(bare).threads())
