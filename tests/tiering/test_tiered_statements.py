"""Tests typical application statements on tiered tables: unique keys, long predicates and malformed input files."""

from __future__ import annotations

import psycopg
import pytest
from archive import bound, make
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def relation(stack, tmp_path_factory):
    """Rows 1 to 20 in a cold and in a hot month, and a heap table with the same."""
    from archive import Archiver

    schema = "statements"
    with stack.connect() as db:
        db.execute(f"CREATE SCHEMA {schema}")
        columns = "id bigint, ts timestamptz, v text DEFAULT 'new', d double precision, n numeric(12,3), PRIMARY KEY (id, ts)"
        name = make(db, schema, "events", [-2, 0], columns, rows=20)
        db.execute(f"CREATE TABLE {schema}.twin (LIKE {name} INCLUDING ALL); INSERT INTO {schema}.twin TABLE {name}")
        archiver = Archiver(stack, tmp_path_factory.mktemp("archiver"))
        archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
        archiver.run(name)
        yield schema
        db.execute("DELETE FROM coldfront.partition_config WHERE schema_name = %s", [schema])


@pytest.fixture
def db(stack, relation):
    with stack.connect(autocommit=False) as db:
        db.execute(f"SET search_path = {relation}")
        db.commit()
        yield db
        db.rollback()


def both(db: psycopg.Connection, statement: str) -> None:
    """It answers on the relation as on the heap, and leaves the same rows."""
    answers = []
    for table in ("twin", "events"):
        cursor = db.execute(statement.format(t=table))
        rows = cursor.fetchall() if cursor.description else None
        content = db.execute(f"SELECT id, ts, v, n FROM {table} ORDER BY 1, 2").fetchall()
        answers.append((cursor.statusmessage, rows, content))
    assert answers[0] == answers[1]


def test_on_conflict_with_the_hot_table_s_key(db):
    now = f"'{bound(db, 0)} 00:03+00'"
    row = f"INSERT INTO {{t}} (id, ts, v) VALUES (3, {now}, 'again'), (99, {now}, 'first')"
    for statement in (
        f"{row} ON CONFLICT DO NOTHING", f"{row} ON CONFLICT (id, ts) DO NOTHING RETURNING id",
        f"{row} ON CONFLICT (ts, id) DO UPDATE SET v = {{t}}.v || '+' || excluded.v, n = excluded.id WHERE {{t}}.id = 3 RETURNING id, v, n",
        f"{row} ON CONFLICT (id, ts) DO UPDATE SET v = DEFAULT",
        f"INSERT INTO {{t}} AS e SELECT id, ts, 'copied' FROM {{t}} WHERE ts >= '{bound(db, 0)}'"
        " ON CONFLICT (id, ts) DO UPDATE SET (v, n) = ROW (excluded.v, e.n + 1)",
    ):  # fmt: skip
        both(db, statement)
    db.execute("PREPARE upsert (bigint, timestamptz) AS INSERT INTO events VALUES ($1, $2, 'p') ON CONFLICT (id, ts) DO UPDATE SET v = 'prepared'")
    for _ in range(7):
        assert db.execute(f"EXECUTE upsert (3, {now})").statusmessage == "INSERT 0 1"
    db.execute("DEALLOCATE upsert")


def test_on_conflict_asks_for_the_table_s_privileges(db):
    now = f"'{bound(db, 0)} 00:03+00'"
    db.execute("CREATE ROLE upserts; GRANT USAGE ON SCHEMA statements TO upserts; GRANT INSERT, UPDATE ON events TO upserts; SET ROLE upserts")
    db.execute(f"INSERT INTO events (id, ts) VALUES (99, {now})")
    fails(db, f"INSERT INTO events (id, ts, v) VALUES (3, {now}, 'x') ON CONFLICT (id, ts) DO UPDATE SET v = excluded.v", "42501")


def test_mixed_writes_are_off_for_rows_that_move(db):
    db.execute("SET LOCAL coldfront.allow_mixed_writes = off")
    cold, hot = (f"'{bound(db, month)} 12:00+00'" for month in (-2, 0))
    is_hot = f"ts >= '{bound(db, 0)}'"
    assert db.execute(f"UPDATE events SET ts = {hot} WHERE id = 1 AND {is_hot}").rowcount == 1
    assert db.execute(f"UPDATE events SET ts = {cold} WHERE id = 1 AND ts < '{bound(db, -1)}'").rowcount == 1
    for to, where in ((cold, is_hot), (hot, f"ts < '{bound(db, -1)}'"), ("ts - interval '1 month'", is_hot)):
        with pytest.raises(psycopg.errors.FeatureNotSupported), db.transaction():
            db.execute(f"UPDATE events SET ts = {to} WHERE id = 2 AND {where}")


@pytest.mark.parametrize("query", [
    "SELECT sum(id{more}) FROM {t}", "SELECT count(*) FROM {t} WHERE id{more} > 10", "SELECT id{more} AS x FROM {t} ORDER BY x LIMIT 3",
    "SELECT max(v) FROM {t} GROUP BY id{more} ORDER BY 1 LIMIT 2",
])  # fmt: skip
def test_long_expressions_match_a_heap(db, query):
    both(db, query.replace("{more}", " + 1" * 1000))


def test_long_lists_of_pairs(db):
    """The engine gets lists of columns, and PostgreSQL looks at the pairs."""
    pairs = ", ".join(f"({i}, 'row {i + i % 2}')" for i in range(1, 3000))
    both(db, f"SELECT id, ts FROM {{t}} WHERE (id, v) IN ({pairs}) ORDER BY 1, 2")
    either = " OR ".join(f"(id = {i} AND v = 'row {i}')" for i in range(1, 200, 2))
    both(db, f"DELETE FROM {{t}} WHERE {either}")


MISTAKES = {"a type": "1\tnot a time\tx", "too few columns": "1", "an open quote": '1\t"2026', "a bad byte": b"1\t2026-01-01\t\xff"}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_copy_says_which_line_is_wrong(db, mistake):
    good, bad = f"50\t{bound(db, 0)}\tgood\n", MISTAKES[mistake]
    told = []
    for table in ("twin", "events"):
        with pytest.raises(psycopg.Error) as caught, db.transaction(), db.cursor() as cursor:
            with cursor.copy(f"COPY {table} (id, ts, v) FROM STDIN (FORMAT csv, DELIMITER E'\\t')") as copy:
                copy.write(good * 2)
                copy.write(bad)
        told.append((caught.value.sqlstate, caught.value.diag.context.replace(table, "t")))
    assert told[0] == told[1] and "line 3" in told[1][1]
