"""Engine SQL returns the same values as an ordinary SELECT."""

from __future__ import annotations

import pytest
from probe import create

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
