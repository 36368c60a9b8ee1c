"""Engine SQL returns the same values as an ordinary SELECT."""

from __future__ import annotations

import lake
import pytest
from probe import create, fails

pytestmark = pytest.mark.coldfront

COLUMNS = {
    "i": ("integer", "-7"), "b": ("bigint", "9007199254740993"), "n": ("numeric(20,2)", "123456789012345678.25"), "d": ("double precision", "1.5"),
    "nan": ("double precision", "NaN"), "inf": ("real", "-Infinity"), "t": ("text", 'a "b" \\ ä'), "y": ("boolean", "true"), "x": ("bytea", "\\x00ff"),
    "day": ("date", "2024-02-29"), "at": ("timestamp", "2024-01-01 01:01:01.5"), "u": ("uuid", "00000000-0000-0000-0000-00000000000a"), "none": ("text", None),
}  # fmt: skip


def test_values_are_those_of_select(db):
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    create(db, schema, "t", ", ".join(f"{name} {kind}" for name, (kind, _) in COLUMNS.items()))
    db.execute(f"INSERT INTO t VALUES ({', '.join(['%s'] * len(COLUMNS))})", [value for _, value in COLUMNS.values()])
    shown = ", ".join(f"r ->> '{name}'" for name in COLUMNS)
    expected = db.execute(f"SELECT {', '.join(f'{name}::text' for name in COLUMNS)} FROM t").fetchone()
    assert db.execute(f"SELECT {shown} FROM iceberg_scan('ice.{schema}.t') AS r").fetchone() == expected
    kinds = "jsonb_typeof(r['n']), jsonb_typeof(r['y']), jsonb_typeof(r['nan'])"
    kinds = db.execute(f"SELECT {kinds} FROM iceberg_scan('ice.{schema}.t') AS r").fetchone()
    assert kinds == ("number", "boolean", "string")


@pytest.mark.parametrize(("query", "expected"), [
    ("SELECT [1, NULL] AS v", "[1, null]"), ("SELECT {'a': 1.25, 'b': ['x']} AS v", '{"a": 1.25, "b": ["x"]}'), ("SELECT map {'k': 2} AS v", '{"k": 2}'),
    ("SELECT INTERVAL '1 month 2 days' AS v", "1 mon 2 days"),
    ("SELECT 170141183460469231731687303715884105727 // 10 AS v", "17014118346046923173168730371588410572"),
    ("SELECT 'a'::ENUM ('a', 'b') AS v", "a"), ("SELECT 255::utinyint AS v", "255"),
])  # fmt: skip
def test_types_that_no_column_has(db, query, expected):
    assert db.execute("SELECT r ->> 'v' FROM duckdb.query(%s) AS r", [query]).fetchone() == (expected,)


def test_raw_query_shows_values_and_its_writes_are_seen(db):
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    create(db, schema, "t", "id bigint, at date")
    notices = []
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with db.transaction():
        db.execute("SELECT duckdb.raw_query(%s)", [f"INSERT INTO ice.{schema}.t VALUES (1, '2024-02-29')"])
        assert db.execute("SELECT count(*) FROM t").fetchone() == (1,)
        notices.clear()
        db.execute("SELECT duckdb.raw_query(%s)", [f"SELECT id, \"at\", 1.5::float AS f, [\"at\"] AS l FROM ice.{schema}.t"])
    assert notices == ['1 | 2024-02-29 | 1.5 | ["2024-02-29"]']


def test_the_lake_of_a_transaction_with_one_snapshot(stack, db, schema):
    create(db, schema, "t", "id bigint")
    scan = f"SELECT count(*) FROM iceberg_scan('ice.{schema}.t')"
    with stack.connect(autocommit=False) as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        assert other.execute(scan).fetchone() == (0,)
        db.execute("INSERT INTO t VALUES (1)")
        assert other.execute(scan).fetchone() == (0,)
    assert db.execute(scan).fetchone() == (1,)


@pytest.mark.slow
def test_beside_pg_duckdb(stack):
    """Which has a schema of this name, and such functions in it; they stay as they are."""
    with stack.connect(dbname="postgres") as admin:
        admin.execute("CREATE DATABASE beside")
    with stack.connect(dbname="beside") as db:
        db.execute("CREATE SCHEMA duckdb; CREATE FUNCTION duckdb.query(query text) RETURNS text LANGUAGE sql AS $$ SELECT 'theirs' $$")
        stack.install_extension(dbname="beside")
        assert db.execute("SELECT duckdb.query('SELECT 1')").fetchone() == ("theirs",)
        assert db.execute("SELECT r -> 'n' FROM coldfront.query('SELECT 1 AS n') AS r").fetchone() == (1,)
        db.execute("DROP EXTENSION coldfront")
        assert db.execute("SELECT duckdb.query('SELECT 1')").fetchone() == ("theirs",)
    with stack.connect(dbname="postgres") as admin:
        admin.execute("DROP DATABASE beside")


EVENTS = "id bigint, ts timestamptz, status text, n numeric(8,2), u uuid, doc jsonb, tags int[], wait interval"
CONDITIONS = {
    "id = 1": True, "status = 'done'": True, "status::text = 'done' AND id > 2": True, "ts::timestamptz >= '2025-01-03'": True, "n < 1.255": True,
    "id IN (1, 5) OR status IS NULL": True, "ts < now() - interval '1 day'": True, "doc ->> 'k' = '2'": True, "u = md5('3')::uuid": True,
    "reverse(status) = 'enod'": False, "id = (SELECT 2)": False, "tags = '{1,2}'": False, "wait = '48 hours'": False,
}  # fmt: skip


@pytest.fixture
def events(db, schema):
    create(db, schema, "events", EVENTS, ["id"])
    db.execute(
        "INSERT INTO events SELECT g, timestamptz '2025-01-01' + g * interval '1 day', (ARRAY['done', 'it''s', NULL])[g % 3 + 1], g / 4.0, md5(g::text)::uuid,"
        " jsonb_build_object('k', g), ARRAY[g, 2], g * interval '1 day' FROM generate_series(1, 6) AS g"
    )
    return f"ice.{schema}.events"


@pytest.mark.slow
def test_typed_rows_are_those_of_the_table(db, events):
    for source in f"coldfront.typed_scan('{events}')", f"coldfront.typed_query('FROM {events} -- all')":
        for condition, is_pushed in CONDITIONS.items():
            query = f"SELECT * FROM {source} AS r({EVENTS}) WHERE {condition} ORDER BY id"
            assert db.execute(query).fetchall() == db.execute(f"SELECT * FROM events WHERE {condition} ORDER BY id").fetchall() != [], condition
            plan = "".join(line for (line,) in db.execute(f"EXPLAIN (VERBOSE) {query}") if "Function Call" in line)
            assert ("NULL::text)" not in plan) == is_pushed, plan


def test_the_engine_applies_the_conditions(db, events):
    """PostgreSQL checks the conditions again, so it would have to remove every row that the engine let through."""
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute(f"PREPARE q AS SELECT id FROM coldfront.typed_scan('{events}') AS r(status text, id bigint) WHERE id = ANY ($1) OR status = $2 ORDER BY 1")
    for arguments, expected in (("'{2,3}', NULL", [2, 3]), ("NULL, 'it''s'", [1, 4]), ("'{}', 'done'", [3, 6])):
        assert [number for (number,) in db.execute(f"EXECUTE q({arguments})")] == expected
        assert "Rows Removed" not in str(db.execute(f"EXPLAIN (ANALYZE) EXECUTE q({arguments})").fetchall())
    numbered = "ROWS FROM (coldfront.typed_query('FROM range(5)') AS (range int)) WITH ORDINALITY"
    assert db.execute(f"SELECT * FROM {numbered} WHERE range = 3").fetchall() == [(3, 4)]
    assert db.execute("SELECT * FROM coldfront.typed_query('FROM range(5)', 'range > 2') AS r(range int) WHERE range < 4").fetchall() == [(3,)]


def test_a_typed_condition_prunes_files(stack, db, events):
    (damaged,) = db.execute("SELECT r ->> 'filename' FROM duckdb.query(%s) AS r", [f"SELECT filename FROM {events} WHERE id = 2"]).fetchone()
    bucket, key = damaged.removeprefix("s3://").split("/", 1)
    lake.s3(stack.environment()).delete_object(Bucket=bucket, Key=key)
    assert db.execute(f"SELECT * FROM coldfront.typed_scan('{events}') AS r(id bigint, status text) WHERE id = 3").fetchall() == [(3, "done")]


def test_declarations_of_typed_rows(db):
    row = "coldfront.typed_query($$SELECT 1 AS a, [1.5] AS l, {'x': 'y'} AS s, 'infinity'::date AS d, 'ab' AS t$$)"
    values = db.execute(f"SELECT a, l::text, s, d::text FROM {row} AS r(s jsonb, a text, l numeric[], d date)").fetchone()
    assert values == ("1", "{1.5}", {"x": "y"}, "infinity")
    db.execute("CREATE DOMAIN positive AS int CHECK (VALUE > 1)")
    for columns, state in {"t json": "22P02", "t varchar(1)": "0A000", "a positive": "0A000", "missing int": "42703", "t int": "22P02"}.items():
        fails(db, f"SELECT * FROM {row} AS r({columns})", state)
    fails(db, f"SELECT {row}", "0A000")
    assert db.execute("SELECT * FROM coldfront.typed_scan(NULL) AS r(a int)").fetchall() == []


def test_a_text_cast_of_a_jsonb_column_is_not_compared_silently(db, events):
    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_hint))
    for source in f"coldfront.iceberg_scan('{events}') r", f"coldfront.query('FROM {events}') AS t(r)":
        count = f"SELECT count(*) FROM {source} WHERE "
        for condition in "r['status']::text = 'done'", "'done' <> r['status']::varchar", "r['status']::text IN ('done', 'new')":
            assert "typed_scan" in fails(db, count + condition, "22P02").diag.message_hint
        fails(db, count + "r['status']::text = %s", "22P02", params=["done"])
        for condition in """r['status']::text = '"done"'""", """r['status'] = '"done"'""", "r ->> 'status' = 'done'", "r['id']::int < 3":
            assert db.execute(count + condition).fetchone() == (2,)
    assert warnings == []
    assert db.execute(count + "r['status']::text LIKE 'do__'").fetchone() == (0,)
    assert len(warnings) == 1 and "->>" in warnings[0]
