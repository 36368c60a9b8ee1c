"""r['column'] of iceberg_scan() and duckdb.query() behaves as the column of a heap table."""

from __future__ import annotations

import os
from datetime import date

import pyarrow.parquet as pq
import pytest
import stored
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = pytest.mark.coldfront
TYPES = {
    "id": "bigint", "ts": "timestamptz", "at": "timestamp", "d": "date", "s": "varchar", "n": "numeric(8,2)", "f": "float8", "y": "boolean",
    "u": "uuid", "b": "bytea", "t": "time", "doc": "json", "wait": "interval", "v": "real[]", "tags": "text[]",
}  # fmt: skip
ROWS = r"""SELECT g, timestamptz '2025-01-01' + g * interval '10 days', timestamp '2025-01-01' + g * interval '10 days', date '2025-01-01' + 10 * g,
    (ARRAY['done', 'it''s', '12e3', 'true', 'dozen', ''])[g], g / 4.0, ('{0.1,-2,NaN,1e20,3,-Infinity}'::float8[])[g], g > 4, md5(g::text)::uuid,
    int4send(g), time '01:00' + g * interval '1 hour', json_build_object('k', g), g * interval '1 day', ARRAY[g, 0.5], ARRAY['a "b" \', NULL]
    FROM generate_series(1, 6) AS g"""
SCAN, QUERY = "iceberg_scan('ice.public.events') r", "duckdb.query('SELECT * FROM ice.public.events') AS t(r)"
COLUMNS, SUBSCRIPTS = {name: name for name in TYPES}, {name: f"r['{name}']" for name in TYPES}
# The engine returns no other rows for these conditions.
APPLIED = [
    "{id} = 1", "2 > {id}", "{id} > 4", "{id} IN (1, 5)", "{id} = ANY (ARRAY[2, 3])", "{id}::int BETWEEN 2 AND 3", "{s} = 'done'", "{s}::text = 'done'",
    "{s} IN ('done', 'it''s')", "{s} = '12e3'", "{s} = 'true'", "{s} = ''", "{s}::text IS NULL", "{id} = 2 OR {s}::varchar = 'done'", "{n} = 1", "{n} < 0.75",
    "{n}::numeric(8,2) > 1", "{ts} = '2025-01-11'", "{ts} > '2025-01-11'", "{ts}::timestamptz < '2025-02-20'", "{ts} < now()", "{at} <= 'Jan 21, 2025'",
    "{d} > '2025-01-11'", "{d} = date '2025-01-21'", "{ts}::date = '2025-01-21'", "{y} = true", "NOT {y}::boolean", "{y} = 't'", "{y}", "{f} = 0.1",
    "{u} = md5('3')::uuid", "{u} = 'C4CA4238A0B923820DCC509A6F75849B'", "{t} < '3:00'", "{s}::text > 'done' COLLATE \"C\"",
    "{s} IS NULL",
]  # fmt: skip
CHECKED = [
    "{id} <> 1", "{id} < 2.4", "{id} < 1e30", "{id} NOT IN (1, 2)", "{id} = (SELECT 2)", "{n}::int = 1", "{n}::numeric(8,1) = 0.3", "{n} > 0.745", "{f} > 5",
    "{f} = 'NaN'", "{s} <> 'done'", "{s} LIKE 'do%'", "{s} > 'e'", "{s}::text IS NOT NULL", "{s} IS DISTINCT FROM 'done'", "{id} IS DISTINCT FROM 1",
    "{id} IS NOT DISTINCT FROM NULL::int", "{s}::varchar(2) = 'do'", "{ts} < 'infinity'", "{d} > '2030-01-01 BC'", "{at} > timestamp '2025-01-11'",
    r"{b} = '\x00000002'", "{wait} = interval '48 hours'", "{id} = 1 OR {s} LIKE 'i%'", "({s}, {d}) > ('done', '2025-01-01')",
    "{s} <> 'null'", """{s} <> '"done"'""", """{s}::text <> '"done"'""", "{n} < '1'", "{id} <> '1'", "{doc}::json ->> 'k' = '1'",
    "{doc}::json ->> 'k' = '1' AND {ts}::timestamptz < now()", "{s} IS NOT NULL", "{id} = {id}", "{n} <= {id}", "{id} IS NOT DISTINCT FROM {id}",
    "coalesce({id}, '7') > 5",
]  # fmt: skip
AS_JSONB = [
    "SELECT * FROM $r", "SELECT r, r['s'], r['missing'], r['v'][1], r -> 'n', r ->> 'ts', r #>> '{tags,0}', r::text, r['doc']::jsonb FROM $r",
    """SELECT r || '{"a": 1}', '[1]' || r['id'], r - 'id', r ? 's', r @> '{"id": 1}', r['id'] <@ '[1]', r @@ '$.id > 2', r || r FROM $r""",
    "SELECT jsonb_typeof(r['s']), to_jsonb(r['s']), to_json(r['doc']), jsonb_build_object('a', r['s']) FROM $r",
    "SELECT coalesce(r['none'], '0'), nullif(r['s']::jsonb, 'null') FROM $r",
    "SELECT array_agg(r['id'] ORDER BY r['id']), jsonb_agg(r ORDER BY r), count(DISTINCT r) FROM $r", "SELECT count(*) FROM $r",
    "SELECT DISTINCT r['y'] FROM $r ORDER BY 1", "SELECT r['y'], count(*) FROM $r GROUP BY ROLLUP (1)", "SELECT key, value FROM $r, jsonb_each(r)",
    "SELECT r['y'] FROM $r UNION SELECT r['id'] FROM $r ORDER BY 1 DESC", "SELECT r['y'] FROM $r UNION ALL SELECT r['id'] FROM $r",
    "SELECT r['s'] FROM $r EXCEPT SELECT 'null'::jsonb", "SELECT x['s'] FROM (SELECT r FROM $r UNION ALL SELECT r FROM $r) AS u (x) WHERE x['id'] = '1'",
    "WITH w AS (SELECT r['id'] AS id FROM $r WHERE r['id'] > '0') SELECT * FROM w AS a FULL JOIN w AS b USING (id)", "SELECT r['id'], (SELECT r['s']) FROM $r",
    "SELECT DISTINCT ON (1) r['y'], count(*) OVER (PARTITION BY r['y']) FROM $r GROUP BY 1 ORDER BY 1 DESC LIMIT 2",
    "SELECT r['y'] FROM $r UNION SELECT r['id'] FROM $r INTERSECT SELECT r['n'] FROM $r ORDER BY 1 LIMIT 3",
    "SELECT r['id'], l.* FROM $r, LATERAL (SELECT r['s'] AS s OFFSET 0) AS l",
    "SELECT r['v']::jsonb IS JSON ARRAY, r['s']::jsonb IS NULL, r IS NULL FROM $r",
    "SELECT r['id'], r['id']::int FROM $r GROUP BY 1 HAVING r['id'] > '2'",
    "WITH RECURSIVE w (v) AS (SELECT r['v']::jsonb FROM $r UNION SELECT v -> 0 FROM w) TABLE w",
    "WITH RECURSIVE w (v) AS (SELECT r FROM $r UNION SELECT v -> 'id' FROM w) SELECT v, v::int FROM w WHERE jsonb_typeof(v) = 'number'",
    *(f"SELECT r['id'] FROM $r WHERE {condition}" for condition in (
        "r['id'] = to_jsonb(2)", "r ->> 'id' = '2'", "(r ->> 'ts')::date > '2025-01-21'", "r['v'] = '[1, 0.5]'", "r['none'] IS NULL",
    )),
]  # fmt: skip
# Typed rows would change the results of these expressions, or reject them.
ONLY_JSONB = """r['n']::text = 'null' AS a, r['s']::text IN ('"done"', 'null') AS b, CASE r['s']::text WHEN '"done"' THEN 1 END AS c,
    r['s']::text = ANY ('{"\\"done\\""}') AS d, r['s']::text = to_jsonb('done'::text)::text AS e, substr(r['s']::text, 2, 4) AS f,
    r['n'] <> '[]' AS g, r IS JSON OBJECT AS h, JSON_OBJECT('a': r FORMAT JSON) AS i, lag(r, 1, r -> 's') OVER () AS j, r['s']::json AS k"""


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"values-{os.getpid()}", timezone="Asia/Kolkata") as server, server.connect() as db:
        db.execute(f"CREATE TABLE heap ({', '.join(map(' '.join, TYPES.items()))}); INSERT INTO heap {ROWS}; INSERT INTO heap DEFAULT VALUES")
        copy_to_lake(db, "events", "id")
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as session:
        yield session


def copy_to_lake(db, name: str, terms: str) -> None:
    db.execute(f"CREATE TABLE {name} USING iceberg WITH (partition_by = '{terms}') AS TABLE heap")
    db.execute("SELECT coldfront.set_write_path('public', %s, 'lake')", [name])


def result(db, sql: str, params=None) -> tuple[list, list]:
    cursor = db.execute(sql, params)
    return [column.type_code for column in cursor.description], sorted(map(repr, cursor))


def assert_like_heap(db, source: str, condition: str) -> str:
    query = f"SELECT r['id']::bigint FROM {source} WHERE {condition.format(**SUBSCRIPTS)}"
    expected = result(db, f"SELECT id FROM heap WHERE {condition.format(**COLUMNS)}")
    assert expected[1] and result(db, query) == expected, query
    return query


@pytest.mark.slow(keep=13)
@pytest.mark.parametrize("condition", APPLIED + CHECKED)
def test_a_column_compares_as_its_type(db, condition):
    query = assert_like_heap(db, SCAN, condition)
    if condition in APPLIED:
        assert "Rows Removed" not in str(db.execute(f"EXPLAIN (ANALYZE, VERBOSE) {query}").fetchall())


@pytest.mark.slow
@pytest.mark.parametrize("terms", [
    "month(ts), year(d), truncate(2, s), truncate(4, id), n", "bucket(3, n), bucket(3, ts), bucket(3, t), bucket(3, s), bucket(3, d), y",
])  # fmt: skip
def test_no_partition_is_pruned_wrongly(db, terms):
    copy_to_lake(db, name := terms[:5], terms)
    for condition in APPLIED:
        assert_like_heap(db, QUERY.replace("events", name), condition)


@pytest.mark.parametrize("statement", [
    "SELECT count({s}), count(DISTINCT {y}) FROM $r", "SELECT count({s}) OVER () FROM $r", "SELECT {y} IS NULL, count(*) FROM $r GROUP BY 1",
    "WITH w AS (SELECT {id} AS id FROM $r) SELECT count(*) FROM w AS a FULL JOIN w AS b USING (id)",
    "SELECT count(*) FROM $r WHERE {y} IN (SELECT {y} FROM $r)", "SELECT count(*) FROM $r WHERE {id} NOT IN (SELECT {n} FROM $r)",
    "SELECT count(CASE {y} WHEN {y} THEN 1 END), count(CASE {id} WHEN 1 THEN 1 END) FROM $r",
])  # fmt: skip
def test_a_null_column_is_neither_counted_nor_joined(db, statement):
    db.execute(f"CREATE TEMPORARY VIEW stored AS SELECT q::text FROM ({statement.format(**SUBSCRIPTS).replace('$r', SCAN)}) AS q")
    expected = result(db, f"SELECT q::text FROM ({statement.format(**COLUMNS).replace('$r', 'heap')}) AS q")
    assert result(db, "TABLE stored") == result(db, db.execute("SELECT pg_get_viewdef('stored')").fetchone()[0]) == expected


@pytest.mark.slow(keep=11)
@pytest.mark.parametrize("statement", AS_JSONB)
def test_a_row_converts_to_jsonb(db, statement):
    assert result(db, statement.replace("$r", QUERY)) == result(db, statement.replace("$r", QUERY.replace("duckdb", "coldfront")))


@pytest.mark.parametrize(("condition", "value", "declared"), [
    ("r['s'] = $1", '"done"', "jsonb"), ("r['id'] = ANY ($1)", "{1}", "jsonb[]"), ("r || $1 = r", '{"id": 1}', "jsonb"),
])  # fmt: skip
def test_parameters_are_inferred_as_jsonb(db, condition, value, declared):
    db.execute(f"PREPARE p AS SELECT r['id'] FROM {SCAN} WHERE {condition}")
    assert db.execute("SELECT parameter_types::text[] FROM pg_prepared_statements").fetchall() == [([declared],)]
    assert db.execute(f"EXECUTE p ('{value}')").fetchall() == [(1,)]


def test_a_column_keeps_its_type_in_a_subquery(db):
    assert db.execute(f"SELECT s::text FROM (SELECT r['s'] AS s FROM {SCAN} OFFSET 0) AS q WHERE s = 'done'").fetchall() == [("done",)]


def test_a_view_of_casts_is_like_the_table(db):
    db.execute(f"CREATE OR REPLACE VIEW flat AS SELECT {', '.join(f'{SUBSCRIPTS[name]}::{kind} AS {name}' for name, kind in TYPES.items())} FROM {QUERY}")
    db.execute("CREATE ROLE reader; GRANT SELECT ON flat, heap TO reader; SET ROLE reader")
    fails(db, "SELECT id FROM flat WHERE id = 1", "42501")
    db.execute("RESET ROLE; GRANT EXECUTE ON FUNCTION duckdb.query(text) TO reader; SET ROLE reader")
    assert result(db, "TABLE flat") == result(db, "TABLE heap")
    plan = str(db.execute("EXPLAIN (ANALYZE, VERBOSE) SELECT id FROM flat WHERE s = 'done'").fetchall())
    assert '"columns":["id","s"]' in plan and "Rows Removed" not in plan


def test_other_files_and_columns_are_not_read(bare, db):
    known = set(bare.warehouse.rglob("*.parquet"))
    copy_to_lake(db, "damaged", "id")
    (file,) = (file for file in set(bare.warehouse.rglob("*.parquet")) - known if pq.read_table(file)["id"].to_pylist() == [2])
    file.unlink()
    db.execute("SET plan_cache_mode = force_generic_plan")
    for source in SCAN, QUERY:
        select = f"SELECT r['s']::text FROM {source.replace('events', 'damaged')}"
        for condition, value in {"r['id'] = %s": 1, "r['s'] = %s::text": "done", "r ->> 's' = %s": "done", "r['d'] < %s": date(2025, 1, 12)}.items():
            assert db.execute(f"{select} WHERE {condition}", [value], prepare=True).fetchall() == [("done",)]
        assert file.name in str(fails(db, select, "58P01", "58030"))
    assert db.execute("SELECT r['a'] FROM duckdb.query($$SELECT range AS a, ('x' || range)::int AS b FROM range(1)$$) r").fetchall() == [(0,)]


def test_stored_results_are_jsonb(db):
    for number, kind in enumerate(["TABLE", "VIEW", "MATERIALIZED VIEW"]):
        db.execute(f"CREATE {kind} stored{number} AS SELECT r['s'] AS s, r FROM {SCAN} WHERE r['id'] = 1 ORDER BY 1")
        assert db.execute(f"SELECT s, pg_typeof(s)::text, pg_typeof(r)::text FROM stored{number}").fetchall() == [("done", "jsonb", "jsonb")]
    db.execute(f"REFRESH MATERIALIZED VIEW stored2; INSERT INTO stored0 SELECT r['s'], r FROM {SCAN}")
    db.execute(f"CREATE FUNCTION unset() RETURNS SETOF jsonb BEGIN ATOMIC SELECT r['id'] FROM {SCAN} WHERE r['s']::text IS NULL; END")
    assert db.execute("SELECT unset()::text").fetchall() == [("null",)]
    assert db.execute("SELECT duckdb.query('SELECT 1 AS a')", binary=True).fetchall() == [({"a": 1},)]


def test_mistakes_are_reported(db):
    for expression, state in {"r['id'] = 'x'": "22P02", "r['ts'] > 'x'": "22007", "r['s']::int": "22P02", "coalesce(r['s'], 'none')": "22P02"}.items():
        fails(db, f"SELECT {expression} FROM {SCAN}", state)


@pytest.mark.slow
def test_stored_views_keep_their_results_through_an_update_and_a_dump(db):
    source = "duckdb.query($$SELECT 1 AS id, 'done' AS s, NULL::int AS n$$) r"
    oracle = result(db, f"SELECT {ONLY_JSONB} FROM {source.replace('duckdb', 'coldfront')}")

    def check(session) -> None:
        assert session.execute(f"SELECT r['s']::text, f() FROM {source}").fetchall() == [("done", "done")]
        assert result(session, "TABLE before") == oracle
        assert session.execute("SELECT * FROM after, sorted, united").fetchall() == [("done", 1, 1, 1)]
        allowed = "SELECT array_agg(f) FROM unnest(%s::text[]) AS f WHERE has_function_privilege('analyst', f || '(text)', 'EXECUTE')"
        granted = ["iceberg_scan", "duckdb.query", "duckdb.jsonb_scan", "duckdb.jsonb_query", "coldfront.query"]
        assert session.execute(allowed, [[*granted, "duckdb.raw_query"]]).fetchone() == (granted,)

    with stored.embedded("0.3.0") as server, server.connect(options="-c search_path=public") as old:
        old.execute(f"""CREATE ROLE analyst; GRANT EXECUTE ON FUNCTION iceberg_scan(text), coldfront.query TO analyst;
            GRANT EXECUTE ON FUNCTION duckdb.query TO PUBLIC; GRANT USAGE ON SCHEMA duckdb TO PUBLIC;
            CREATE VIEW before AS SELECT {ONLY_JSONB} FROM {source}; CREATE VIEW scanned AS SELECT * FROM iceberg_scan('ice.a.b');
            CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $f$ BEGIN RETURN (SELECT r['s']::text FROM {source}); END $f$""")
        old.execute("ALTER EXTENSION coldfront UPDATE")
        old.execute(f"""CREATE VIEW after AS SELECT r['s']::text AS s, r['id'] FROM {source}
                WHERE r['s'] IN ('done', '1') AND r['id'] = 1 AND r['id'] IS DISTINCT FROM 2;
            CREATE VIEW sorted AS SELECT DISTINCT r['id'] FROM {source} GROUP BY 1 ORDER BY 1;
            CREATE VIEW united AS SELECT r['id'] FROM {source} UNION SELECT r['id'] FROM {source} ORDER BY 1""")
        check(old)
        old.execute("CREATE DATABASE restored TEMPLATE template0")
        script = server.pg.tool("pg_dump", "--schema-only", "--exclude-schema=kept", "-d", old.info.dsn).stdout
        with server.connect(dbname="restored", options="-c search_path=public") as restored:
            server.pg.tool("psql", "-v", "ON_ERROR_STOP=1", "-d", restored.info.dsn, input=script)
            check(restored)


@pytest.mark.parametrize("label", ["typed rows", "jsonb rows"])
def test_the_label_of_an_older_dump_changes_nothing(db, label):
    with db.transaction(force_rollback=True):
        db.execute(f"CREATE ROLE restorer; SET ROLE restorer; SECURITY LABEL FOR coldfront ON EXTENSION coldfront IS '{label}'; RESET ROLE")
        assert db.execute("SELECT r['s']::text FROM duckdb.query($$SELECT 'x' AS s$$) r").fetchone() == ("x",)
