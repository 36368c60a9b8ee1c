"""Query shapes that the engine gets wrong or cannot run give the result of heap tables, for an ordinary role."""

import os
from pathlib import Path

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from metrics import scrape, series
from ports import free_port
from probe import is_one_engine_query

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

METRICS = f"127.0.0.1:{free_port()}"
MODES = ["lake", "wal", "tiered"]
TABLES = {
    "t": (
        'id int, g int, a int, s text COLLATE "en-x-icu", n numeric(6,2), d date, at timestamp',
        """VALUES (1, 1, 10, 'ab', 1.50, date '2025-01-01', timestamp '2025-01-05'), (2, 1, NULL, 'cd', 2.50, NULL, NULL),
                  (3, 2, 30, 'Ef', 3.50, '2025-03-01', '2025-03-05'), (4, 2, 0, 'gh', 4.50, '2025-04-01', '2025-04-05')""",
    ),
    "r": ("id int, g int, a int", "VALUES (1, 1, NULL), (2, 1, 7), (3, 1, 5)"),
    "far": (
        "id int, d date, i interval, j jsonb, b boolean",
        "VALUES (1, date '0044-03-15 BC', interval '1 day', jsonb '1.0', NULL::boolean), (2, '999999-01-01', '24 hours', '1', NULL)",
    ),
    "big": ("id int, v text", "SELECT i, 'v' || i FROM generate_series(1, 20000) AS i"),
}
OTHERS = """
    CREATE TABLE h AS SELECT * FROM (VALUES (1, 1), (2, 2), (3, 1)) AS v(g, k);
    CREATE TABLE names AS SELECT 1 AS g, 'upper'::text AS "Name", 'lower'::text AS name;
    CREATE TABLE w AS SELECT * FROM (VALUES (1, 'ab'), (2, 'cd')) AS v(id, s);
    CREATE TABLE periods AS SELECT date 'infinity' AS until;
    CREATE FUNCTION choose(test boolean, i int) RETURNS int LANGUAGE sql IMMUTABLE RETURN CASE WHEN test THEN i END;
    CREATE FUNCTION rows_from(low int) RETURNS TABLE (g int, a int) LANGUAGE sql STABLE AS 'SELECT g, a FROM t WHERE id >= low';
    CREATE FUNCTION secrets() RETURNS SETOF int LANGUAGE sql STABLE AS 'SELECT a FROM secret';
    CREATE VIEW first_names AS SELECT s FROM t ORDER BY s LIMIT 2;
    CREATE VIEW newest AS SELECT id FROM t ORDER BY id DESC;
    CREATE VIEW guarded AS SELECT sum(a * 100000000) FILTER (WHERE a < 20) AS total FROM t"""
GUARDED = "SELECT sum(a * 100000000) FILTER (WHERE a < 20) FROM t"


def cases():
    groups = (Path(__file__).parents[1] / "data/pushdown.sql").read_text().split("\n-- case: ")[1:]
    return {name: lines for name, *lines in (group.strip().splitlines() for group in groups)}


def create(db, archiver, mode, table):
    """The row with id 3 is hot or undrained, where the mode has such rows."""
    columns, rows = TABLES[table]
    create = f"CREATE TABLE {table} ({columns}, day date NOT NULL DEFAULT '2020-01-01')"
    if mode == "tiered":
        db.execute(f"{create} PARTITION BY RANGE (day)")
        db.execute(f"CREATE TABLE {table}_old PARTITION OF {table} FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
        db.execute(f"CREATE TABLE {table}_new PARTITION OF {table} FOR VALUES FROM ('2020-02-01') TO ('2200-01-01')")
    else:
        db.execute(create if mode == "heap" else f"{create} USING iceberg")
    db.execute(f"INSERT INTO {table} SELECT * FROM ({rows}) AS v(id) WHERE id <> 3")
    if mode == "wal":
        db.execute("SELECT coldfront.drain(%s)", [table])
    db.execute(f"INSERT INTO {table} SELECT *, '2100-01-01' FROM ({rows}) AS v(id) WHERE id = 3")
    if mode == "lake":
        db.execute("SELECT coldfront.set_write_path(current_schema(), %s, 'lake')", [table])
    if mode == "tiered":
        archiver.call("register", "--table", f"tiered.{table}", "--hot-period", "1 month", "--premake", "0")
        archiver.run(f"tiered.{table}")
        assert db.execute(f"SELECT count(*) FROM _{table} WHERE id <> 3").fetchone() == (0,)


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    settings = {"fsync": "off", "jit": "off", "coldfront.drain_ms": "0", "coldfront.engine_metrics_listen": METRICS}
    with Bare(SCRATCH / f"pushdown-{os.getpid()}", **settings) as bare, bare.connect(prepare_threshold=None) as db:
        archiver = Archiver(bare, tmp_path_factory.mktemp("pushdown"))
        db.execute("CREATE ROLE app")
        for mode in ["heap", *MODES]:
            db.execute(f"CREATE SCHEMA {mode}; SET search_path = {mode}")
            for table in TABLES:
                create(db, archiver, mode, table)
            db.execute(f"SET check_function_bodies = off; {OTHERS}")
            db.execute(f"GRANT USAGE ON SCHEMA {mode} TO app; GRANT ALL ON ALL TABLES IN SCHEMA {mode} TO app")
            db.execute("CREATE VIEW secret AS SELECT * FROM r; CREATE VIEW secret_names AS SELECT s FROM t ORDER BY s LIMIT 2")
        db.execute("SET ROLE app")
        yield db


def run(db, mode, script, setting):
    """The rows, as text, of each statement of one transaction, up to the SQLSTATE of the first that fails."""
    results = []
    db.execute(f"BEGIN; SET LOCAL {setting}; DEALLOCATE ALL; SET LOCAL search_path = {mode}")
    try:
        for statement in script.split("; "):
            done = db.execute(statement).pgresult
            results.append((done.command_status, [[done.get_value(row, at) for at in range(done.nfields)] for row in range(done.ntuples)]))
    except psycopg.Error as error:
        results.append(error.sqlstate)
    db.execute("ROLLBACK")
    return results


def how_it_runs(db, script):
    *before, last = script.split("; ")
    _, lines = run(db, "lake", "; ".join([*before, f"EXPLAIN ANALYZE {last}"]), "plan_cache_mode = force_generic_plan")[-1]
    plan = b"\n".join(line for (line,) in lines).decode()
    if "Engine Fallback" in plan:
        return "fallback"
    return "pushed" if is_one_engine_query(plan) else plan


@pytest.mark.slow
@pytest.mark.parametrize("case", cases())
def test_result_is_that_of_the_heap(app, case):
    differences = []
    for line in cases()[case]:
        script, _, note = line.partition(" -- ")
        settings = ["plan_cache_mode = force_generic_plan", "transaction_isolation = 'repeatable read'", "coldfront.whole_queries = off"]
        for setting in settings:
            expected = run(app, "heap", script, setting)
            assert expected[-1] == note if note[:1].isdigit() else isinstance(expected[-1], tuple), (script, expected)
            differences += [f"{script}: {mode}, {setting}: {found!s:.300}" for mode in MODES if (found := run(app, mode, script, setting)) != expected]
        if note in ("pushed", "fallback") and (found := how_it_runs(app, script)) != note:
            differences.append(f"{line}: {found}")
    assert not differences, "\n".join(differences)


@pytest.mark.slow
def test_long_and_deep_conditions(app):
    nested = "id = 1"
    for level in range(1000):
        nested = f"(id = {level} OR {nested})" if level % 2 else f"(id <> {level} AND {nested})"
    numbers = range(0, 3000, 3)
    conditions = [
        nested,
        " OR ".join(f"(id = {i} AND v = 'v{i}')" for i in range(2000)),
        " OR ".join(f"id BETWEEN {i} AND {i + 1}" for i in numbers),
        " AND ".join(f"id <> {i}" for i in numbers),
        f"id IN {tuple(numbers)}",
        f"id IN {(*numbers, 1)}",
        f"id::numeric IN {(*numbers, 1)}",
        f"id NOT IN ({', '.join(map(str, numbers))}, NULL)",
        f"""v IN ({", ".join(f"'v{i}'" for i in numbers)}, '"\\''é', NULL)""",
        f"""day IN ({", ".join(f"'{year}-01-01'" for year in range(1000, 2050))}, 'infinity')""",
    ]
    for condition in conditions:
        query = f"SELECT count(*), sum(id) FROM big WHERE id < 1000 AND ({condition})"
        expected = run(app, "heap", query, "jit = off")
        assert isinstance(expected[0], tuple)
        for mode in MODES:
            assert run(app, mode, query, "jit = off") == expected, (mode, condition[:50])
        # The engine's planning time grows with the square of the number of operands.
        ((_, lines),) = run(app, "lake", f"EXPLAIN (VERBOSE) {query}", "jit = off")
        (sql,) = (line for (line,) in lines if b"Engine SQL" in line)
        assert sql.count(b" OR ") + sql.count(b" AND ") < 300


def test_fallbacks_are_counted(app):
    def counts():
        return {labels["cause"]: count for labels, count in series(scrape(METRICS), "engine_pushdown_fallbacks_total")}

    for cause, script in {
        "bind": "SELECT count(*) FROM t LEFT JOIN r ON r.id = t.id OR t.a = ANY ('{}')",
        "data": GUARDED,
        "parameter": "PREPARE p(date) AS SELECT max(coalesce(d, $1)) FROM t; EXECUTE p('infinity')",
        "heap_rows": "SELECT count(*) FROM t JOIN periods ON d < until",
    }.items():
        before = counts()
        run(app, "lake", script, "plan_cache_mode = force_generic_plan")
        assert counts() == {**before, cause: before[cause] + 1}


def test_a_fallback_keeps_the_snapshot_and_the_writes_of_its_transaction(stack, db, schema):
    create(db, None, "lake", "t")
    create(db, None, "lake", "r")
    with db.transaction(), stack.connect() as other:
        db.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; INSERT INTO r VALUES (9)")
        assert db.execute("SELECT sum(a) FROM t").fetchone() == (40,)
        other.execute(f"INSERT INTO {schema}.t (id, a) VALUES (5, 1)")
        assert db.execute(GUARDED).fetchone() == (1000000000,)
        assert len(db.execute("SELECT * FROM t").fetchall()) == 4
    assert db.execute("SELECT max(id) FROM r").fetchone() == (9,)


def test_other_scans_of_a_statement_survive_a_fallback(stack, db, schema):
    create(db, None, "lake", "t")
    scan = "SELECT sum(a::float8)::bigint FROM t"
    with db.transaction(), stack.connect() as other:
        db.execute(f"DECLARE c NO SCROLL CURSOR FOR {scan} UNION ALL {GUARDED} UNION ALL {scan}")
        assert db.execute("FETCH 1 FROM c").fetchall() == [(40,)]
        other.execute(f"INSERT INTO {schema}.t (id, a) VALUES (5, 1)")
        assert db.execute("FETCH ALL FROM c").fetchall() == [(1000000000,), (40,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_cursor", [False, True])
def test_an_overflow_at_the_end_of_a_large_result_causes_a_fallback(db, is_cursor):
    rows = 20000
    db.execute("CREATE TABLE t (id int, p numeric(36,18), w numeric(38,0), s text) USING iceberg; SET statement_timeout = '2min'")
    db.execute("SELECT coldfront.set_write_path(current_schema(), 't', 'lake')")
    db.execute(f"INSERT INTO t SELECT i, 2, 1, 'x' FROM generate_series(1, {rows - 2}) AS i UNION ALL VALUES (-1, 150, 9e37, 'x'), (0, 150, 9e37, 'x')")
    # The result is larger than the engine's buffer.
    for rest in [
        "FROM t WHERE p * p > 1",
        "FROM t WHERE coalesce(w, p) > 0",
        "FROM t JOIN (SELECT id, w AS v FROM t) AS u USING (id) WHERE w + v > 0",
        ", p * q FROM t JOIN (SELECT id, p AS q FROM t) AS u USING (id)",
        ", sum(w) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t",
        ", sum(p) * max(p) FROM t GROUP BY id, s",
    ]:
        query = f"SELECT lpad(s, 1000) {rest}"
        with db.transaction():
            if is_cursor:
                db.execute(f"DECLARE c NO SCROLL CURSOR FOR {query}")
            assert db.execute("MOVE ALL IN c" if is_cursor else query).rowcount == rows, query


@pytest.mark.slow
def test_a_result_without_room_for_its_spool_causes_a_fallback():
    query = "SELECT lpad(t.s, 1000), t.id * u.id FROM t JOIN t AS u USING (id) WHERE t.id + u.id > 0"

    def cause_of_fallback(bare, limit):
        with bare.connect(options=f"-c client_min_messages=debug1 -c temp_file_limit={limit}") as db:
            messages = []
            db.add_notice_handler(lambda notice: messages.append(f"{notice.message_primary} {notice.message_detail}"))
            assert db.execute(query).rowcount == 10000
            return " ".join(messages)

    with Bare(SCRATCH / f"spool-{os.getpid()}") as bare:
        with bare.connect() as db:
            db.execute("CREATE TABLE t USING iceberg AS SELECT id, 'x' AS s FROM generate_series(1, 10000) AS id")
            db.execute("SELECT coldfront.drain('t')")
        assert "temp_file_limit" in cause_of_fallback(bare, "1MB")
        bare.pg.stop()
        bare.pg.settings["coldfront.min_free_space"] = "1000TB"
        bare.pg.start()
        assert "is full" in cause_of_fallback(bare, "-1")


def test_a_cursor_leaves_only_what_may_fail_to_postgresql(app):
    join = "DECLARE c CURSOR FOR SELECT t.a + 1 FROM t JOIN r USING (id) WHERE"
    assert how_it_runs(app, f"{join} t.n * r.a > 1 AND t.id % 2 = 0") == "pushed"
    assert how_it_runs(app, f"{join} t.a * r.a > 1 ORDER BY t.id") == "pushed"
    assert "Join" in how_it_runs(app, f"{join} t.a * r.a > 1").replace("Nested Loop", "Join")


@pytest.mark.slow
def test_a_top_n_sort_does_not_filter_below_an_outer_join(db):
    db.execute("CREATE TABLE t (id int) USING iceberg; CREATE TABLE h AS SELECT generate_series(0, 31999, 4) AS id")
    db.execute("SELECT coldfront.set_write_path(current_schema(), 't', 'lake')")
    for file in range(8):
        db.execute("INSERT INTO t SELECT %s * 4000 + generate_series(0, 3999)", [file])
    for join, order, first in [("LEFT", "DESC", 31996), ("LEFT", "NULLS FIRST", 0), ("FULL", "DESC", 31999), ("FULL", "NULLS FIRST", 0)]:
        assert db.execute(f"SELECT t.id FROM h {join} JOIN t ON t.id = h.id ORDER BY 1 {order} LIMIT 1").fetchall() == [(first,)]


def test_explain_names_the_argument_type_of_an_unsupported_aggregate(app):
    with app.transaction(force_rollback=True):
        app.execute("SET LOCAL search_path = lake")
        plan = [line.strip() for (line,) in app.execute("EXPLAIN (VERBOSE) SELECT bit_xor(a::smallint) FROM t")]
    assert "Engine Does Not Answer Because Of: the aggregate bit_xor(smallint)" in plan
