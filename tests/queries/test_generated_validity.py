"""A generated column stands in for its expression only where both are known to be equal."""

from __future__ import annotations

import os

import pyarrow as pa
import pytest
from bare import Bare
from conftest import SCRATCH
from pairs import FORMS, Pair
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
PRICE = "j jsonb, price int GENERATED ALWAYS AS ((j ->> 'p')::numeric) STORED"
INSERT = """INSERT INTO @ (j, ts) VALUES ('{"p": 1.75}', '2020-03-01'), ('{"p": 2.25}', '2100-01-01')"""
WIDEN = "ALTER TABLE @ ALTER price TYPE numeric"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"generated-validity-{os.getpid()}", **{"coldfront.drain_ms": "0"}) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("DELETE FROM coldfront.partition_config")


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS[:4])
@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_column_that_once_held_a_coerced_value(bare, db, form, moment):
    t = Pair(bare, db, form, PRICE, INSERT, *[WIDEN] * (moment == "before"))
    t.run(*[WIDEN] * (moment == "after"))
    assert t.same("SELECT ((j ->> 'p')::numeric)::text FROM @") == [("1.75",), ("2.25",)]


def test_a_scale_that_is_removed_without_a_rewrite(bare, db):
    t = Pair(bare, db, "wal", PRICE.replace("int", "numeric(9, 1)"), INSERT)
    t.run(WIDEN)
    assert t.same("SELECT ((j ->> 'p')::numeric)::text FROM @") == [("1.75",), ("2.25",)]


def test_the_values_of_another_program_stay_distrusted(bare, db):
    t = Pair(bare, db, "wal", "j jsonb, p text GENERATED ALWAYS AS (j ->> 'p') STORED", """INSERT INTO @ VALUES ('{"p": "a"}')""")
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(f"public.{t}")
        row = {**table.scan().to_arrow().to_pylist()[0], "j": '{"p": "b"}', "p": None}
        table.append(pa.Table.from_pylist([row], table.schema().as_arrow()))
    for change in "SELECT", f"ALTER TABLE {t} SET ACCESS METHOD heap", f"CALL coldfront.tier_table('{t}', 'ts', '30 days')":
        db.execute(change)
        assert db.execute(f"SELECT j ->> 'p' FROM {t} ORDER BY 1").fetchall() == [("a",), ("b",)], change


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "rows"])
def test_padding_that_another_program_stores_does_not_count(bare, db, form):
    t = Pair(bare, db, form, "c char(4)", "INSERT INTO @ VALUES ('ab')")
    queries = f"SELECT count(*) FROM {t} WHERE c = 'ab'", f"SELECT max(n) FROM (SELECT count(*) AS n FROM {t} GROUP BY c) AS groups"
    assert [db.execute(query, prepare=True).fetchone() for query in queries] == [(1,), (1,)]
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(f"public.{t}")
        table.append(pa.Table.from_pylist([{**table.scan().to_arrow().to_pylist()[0], "c": "ab  "}], table.schema().as_arrow()))
    assert [db.execute(query, prepare=True).fetchone() for query in queries] == [(2,), (2,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form, writer", [("wal", "raw"), ("rows", "pyiceberg"), ("partitions-wal", "pyiceberg")])
def test_all_statements_find_a_row_that_violates_constraints(bare, db, form, writer):
    t = Pair(bare, db, form, "a int NOT NULL, b int CHECK (b > 0)", "INSERT INTO @ VALUES (1, 1)")
    found = [
        f"SELECT b FROM {t} WHERE a IS NULL",
        f"SELECT b FROM {t} WHERE a IS NULL FOR UPDATE",
        f"SELECT b FROM {t} WHERE b < 0 FOR UPDATE",
        f"SELECT b FROM (SELECT b, ctid FROM {t} UNION ALL SELECT b, ctid FROM {t.heap.name}) AS both_tables WHERE b < 0",
    ]
    passed_over = [f"SELECT b FROM {t} WHERE {condition} FOR UPDATE" for condition in ("a IS NOT NULL", "a = a", "a NOT IN (SELECT 5)")]
    assert [db.execute(query, prepare=True).fetchall() for query in found + passed_over] == [[]] * 4 + [[(1,)]] * 3
    if int(db.info.server_version) >= 170000:
        assert "One-Time Filter: false" in str(db.execute(f"EXPLAIN {found[1]}").fetchall())
    if writer == "raw":
        db.execute(f"SELECT coldfront.raw_query($$INSERT INTO ice.public.{t} VALUES (NULL, -3, '2020-03-01')$$)")
    else:
        with sql_catalog(bare.pg) as catalog:
            table = catalog.load_table(f"public.{t}")
            table.append(pa.Table.from_pylist([{**table.scan().to_arrow().to_pylist()[0], "a": None, "b": -3}], table.schema().as_arrow()))
    assert [db.execute(query, prepare=True).fetchall() for query in found + passed_over] == [[(-3,)]] * 4 + [[(1,)]] * 3
    assert db.execute(f"SELECT count(a), count(*), max(a), current_setting('constraint_exclusion') FROM {t}").fetchone() == (1, 2, 1, "partition")
    with db.transaction(force_rollback=True):
        db.execute("SET LOCAL constraint_exclusion = on")
        assert db.execute(f"DELETE FROM {t} WHERE b < 0").rowcount == 1
    assert db.execute(f"UPDATE {t} SET a = 2, b = 2 WHERE a IS NULL").rowcount == 1


@pytest.mark.slow
def test_distrust_survives_untiering_and_a_parallel_restore(bare, db):
    t = Pair(bare, db, "rows", "j jsonb, p text GENERATED ALWAYS AS (j ->> 'p') STORED", """INSERT INTO @ VALUES ('{"p": "a"}')""")
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(f"public.{t}")
        row = {**table.scan().to_arrow().to_pylist()[0], "j": '{"p": "b"}', "p": None}
        table.append(pa.Table.from_pylist([row], table.schema().as_arrow()))
    query, expected = f"SELECT j ->> 'p' FROM public.{t} ORDER BY 1", [("a",), ("b",)]
    for change in f"CALL coldfront.untier_table('{t}')", f"CALL coldfront.tier_table('{t}', 'ts', '30 days')":
        db.execute(change)
        assert db.execute(query).fetchall() == expected, change
    t.settle()
    dump, address = str(bare.pg.dir / "generated.dump"), ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    bare.pg.tool("pg_dump", *address, "-d", db.info.dbname, "-Fc", "-f", dump)
    db.execute("CREATE DATABASE restored TEMPLATE template0")
    bare.pg.tool("pg_restore", *address, "-d", "restored", "--jobs", "2", dump)
    with bare.connect(dbname="restored") as restored:
        assert restored.execute(query).fetchall() == expected


@pytest.mark.postgres(17, "the methods of jsonpath for times", cases=["jsonb"])
@pytest.mark.postgres(18, "abbreviations that follow the session's time zone", cases=["timestamp"])
@pytest.mark.parametrize(
    "kind, expression, setting",
    [
        ("interval", "age(done, at)", "TimeZone = 'Asia/Kolkata'"),
        ("timestamp", "at AT TIME ZONE 'IST'", "TimeZone = 'Asia/Kolkata'"),
        ("jsonb", """jsonb_path_query_first(jsonb_object(ARRAY[s, '2020-01-01T12:00:00+00']), '$.word.time_tz()')""", "TimeZone = 'Asia/Kolkata'"),
        ("text", "quote_ident(s)", "quote_all_identifiers = on"),
    ],
)
def test_immutable_functions_that_follow_a_setting(bare, db, kind, expression, setting):
    columns = f"at timestamptz, done timestamptz, s text, g {kind} GENERATED ALWAYS AS ({expression}) STORED"
    t = Pair(bare, db, "wal", columns, "INSERT INTO @ VALUES ('2020-02-29 23:30Z', '2020-03-31 12:00Z', 'word')")
    db.execute(f"SET {setting}")
    assert t.same(f"SELECT ({expression})::text FROM @") != t.same("SELECT g::text FROM @")


def test_a_snapshot_from_before_the_comparison(bare, db):
    db.execute("CREATE TABLE early (ts date, j jsonb, p int GENERATED ALWAYS AS ((j ->> 'p')::numeric) STORED)")
    db.execute("""INSERT INTO early VALUES ('2100-01-01', '{"p": 1.75}'); ALTER TABLE early ALTER p TYPE numeric""")
    with bare.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        db.execute("UPDATE early SET j = j")
        db.execute("CALL coldfront.tier_table('early', 'ts', '30 days')")
        assert reader.execute("SELECT (j ->> 'p')::numeric::text FROM early").fetchall() == [("1.75",)]
