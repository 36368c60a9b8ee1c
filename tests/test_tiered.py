"""Statements on a tiered relation: each goes to the tier of its rows, whatever was planned before a cutover."""

from __future__ import annotations

import re
import subprocess

import lake
import psycopg
import pytest
from archive import COLUMNS, Archiver, about_to_cut_over, bound, content, fill, make, month, partitions
from probe import Running, describe, fails, waits_for
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
REFUSED = "0A000"


@pytest.fixture(scope="module")
def pg(own_stack, gates):
    with own_stack.connect() as db:
        db.execute("CREATE SCHEMA s")
    return own_stack


@pytest.fixture
def archiver(pg, tmp_path):
    return Archiver(pg, tmp_path)


@pytest.fixture
def db(pg, gates):
    with pg.connect() as db:
        db.execute("SET TimeZone = 'UTC'; SET client_min_messages = warning")
        yield db
        gates.reset()
        db.rollback()
        db.execute("RESET ROLE; RESET ALL; SET client_min_messages = warning")
        for schema, table in db.execute("SELECT schema_name, table_name FROM coldfront.tiered_views").fetchall():
            db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, table])
        db.execute("DELETE FROM coldfront.partition_config; DROP SCHEMA s CASCADE; CREATE SCHEMA s")


@pytest.fixture
def events(db, archiver):
    """Rows 1 to 20 of each of five months, of which the last two are hot; a heap twin beside it."""
    name = make(db, "s", "events", [-1, 0], rows=20)
    # One partition takes one export and one cutover. The lake still has a file for each month.
    db.execute(f"CREATE TABLE s.old PARTITION OF {name} FOR VALUES FROM ('{bound(db, -4)}') TO ('{bound(db, -1)}')")
    for offset in (-4, -3, -2):
        fill(db, name, offset, 20)
    db.execute(f"CREATE TABLE s.twin AS TABLE {name}")
    archiver.call("register", "--table", name, "--period", "monthly", "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    assert db.execute("SELECT count(*) FROM s._events").fetchone() == (40,)
    assert db.execute("""SELECT (coldfront._lake_growth('"ice"."s"."events"'))[1]""").fetchone() == (3,)
    return "s.events"


@pytest.fixture
def owner(db, events):
    """A role without further rights, which owns the relation and its twin."""
    db.execute("CREATE ROLE tiered_owner; GRANT ALL ON SCHEMA s TO tiered_owner")
    for table in ("twin", "events", *partitions(db, "s._events")):
        db.execute(f"ALTER TABLE s.{table} OWNER TO tiered_owner")
    yield "tiered_owner"
    db.execute("RESET ROLE; REASSIGN OWNED BY tiered_owner TO CURRENT_USER; DROP OWNED BY tiered_owner; DROP ROLE tiered_owner")


def cutoff(db: psycopg.Connection) -> str:
    return bound(db, -1)


def same(db: psycopg.Connection) -> None:
    assert content(db, "s.events") == content(db, "s.twin")


def both(db: psycopg.Connection, statement: str, params=None) -> psycopg.Cursor:
    """Runs a statement on the relation and on its twin, which have to answer alike; {t} stands for the relation."""
    done = [db.execute(statement.format(t=name), params) for name in ("s.twin", "s.events")]
    assert done[0].statusmessage == done[1].statusmessage
    if done[0].description:
        assert sorted(map(repr, done[0].fetchall())) == sorted(map(repr, done[1].fetchall()))
    same(db)
    return done[1]


def plan(db: psycopg.Connection, statement: str, params=None, options: str = "COSTS OFF") -> str:
    return "\n".join(row[0] for row in db.execute(f"EXPLAIN ({options}) {statement}", params))


# --- routing


WHERE = {
    "ts = {hot}": "hot", "{hot} = ts": "hot", "ts > {cut}": "hot", "ts >= {cut}": "hot", "{cut} <= ts": "hot", "ts < {cut}": "cold",
    "{cut} > ts": "cold", "ts <= {cold}": "cold", "ts BETWEEN {cold} AND {cold}": "cold", "ts BETWEEN {cold} AND {hot}": "both",
    "ts IN ({cold}, {cold})": "cold", "ts IN ({hot})": "hot", "ts IN ({hot}, {cold})": "both", "ts = {hot} OR ts = {cold}": "both",
    "ts = {cold} OR ts < {cold}": "cold", "ts >= {cut} AND id < 5": "hot", "id < 5": "both", "ts >= {cut} OR id = 1": "both",
    "NOT ts < {cut}": "hot", "ts > {hot} AND ts < {cold}": "none", "ts >= {hot}::date": "any",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("change", ["UPDATE {t} SET v = v || '!' WHERE", "DELETE FROM {t} WHERE"])
def test_where_decides(db, events, change):
    """Both operand orders, AND, OR, BETWEEN, IN: the plan reads the tiers that may have rows, and the answer is the heap's."""
    literal = {"cut": f"'{cutoff(db)} 00:00+00'::timestamptz", "hot": f"'{bound(db, 0)} 00:05+00'::timestamptz", "cold": f"'{bound(db, -3)} 00:05+00'::timestamptz"}
    for where, tiers in WHERE.items():
        statement = f"{change} {where.format(**literal)}"
        shown = plan(db, statement.format(t="s.events"))
        found = {"hot": "Seq Scan" in shown, "cold": "Cold Scan" in shown}
        if tiers in ("hot", "cold"):
            assert found == {"hot": tiers == "hot", "cold": tiers == "cold"}, f"{where}\n{shown}"
        elif tiers == "both":
            assert found == {"hot": True, "cold": True}, f"{where}\n{shown}"
        elif tiers == "none":
            assert not found["cold"], f"{where}\n{shown}"
        db.execute("BEGIN")
        both(db, statement)
        db.execute("ROLLBACK")


@pytest.mark.slow
def test_aggregates_read_the_cutoff_only_where_a_row_reaches_it(db, events):
    """Another program may write such rows, and rows without a key; they are not the relation's."""
    queries = [
        "SELECT count(*) FROM {t}", "SELECT count(*), sum(id), max(ts) FROM {t} WHERE id < 15",
        f"SELECT count(*), min(ts) FROM {{t}} WHERE ts < '{cutoff(db)} 00:00+00'", f"SELECT count(*) FROM {{t}} WHERE ts < '{bound(db, -2)} 00:00+00'",
    ]  # fmt: skip

    def compare() -> None:
        for query in [*queries, "SELECT id, count(*) FROM {t} GROUP BY 1 ORDER BY 1", "SELECT count(*) FROM {t} WHERE id > 5"]:
            both(db, query)

    compare()
    cold = '"ice"."s"."events"'
    for ts in (f"TIMESTAMPTZ '{bound(db, 0)} 00:00:00+00'", "NULL"):
        db.execute("SELECT coldfront._exec_iceberg_with_claim(%s, %s)", [cold, f"INSERT INTO {cold} (id, ts) VALUES (777, {ts})"])
        compare()
        both(db, "UPDATE {t} SET v = 'all' WHERE id > 19")
        db.execute("SELECT coldfront._exec_iceberg_with_claim(%s, %s)", [cold, f"DELETE FROM {cold} WHERE id = 777"])
        compare()


@pytest.mark.slow
def test_a_hot_statement_needs_no_lake(db, events, gates):
    """Catalog and store are away; constants, parameters and now() keep cold rows out of it."""
    gates.catalog.close()
    gates.store.close()
    day = f"{bound(db, 0)} 00:05+00"
    assert db.execute("SELECT count(*) FROM s.events WHERE ts >= %s", [cutoff(db)]).fetchone() == (40,)
    assert db.execute("SELECT count(*) FROM s.events WHERE ts > now() - interval '1 day' AND ts < now() - interval '1 hour'").rowcount == 1
    for prepare in (False, True):
        for _ in range(7):
            assert db.execute("SELECT id FROM s.events WHERE ts = %s::timestamptz", [day], prepare=prepare).fetchall() == [(5,)]
            assert db.execute("UPDATE s.events SET v = 'new' WHERE ts = %s::timestamptz", [day], prepare=prepare).rowcount == 1
    assert db.execute(f"INSERT INTO s.events (id, ts) VALUES (100, now()), (101, {month(0)}) RETURNING id").fetchall() == [(100,), (101,)]
    assert db.execute("DELETE FROM s.events WHERE ts >= now() - interval '1 minute' AND id = 100").rowcount == 1
    with db.cursor() as cursor, cursor.copy("COPY s.events (id, ts) FROM STDIN") as copy:
        copy.write(f"102\t{day}\n")
    error = fails(db, "SELECT count(v) FROM s.events WHERE ts < now()", "08001")
    assert "s.events" in error.diag.message_primary


@pytest.mark.slow
def test_aggregates_of_generic_plans_ask_the_lake_only_for_cold_rows(db, events, gates):
    """Without groups the cold half of a hot query has one row, which nobody needs to look for."""
    lists = [
        "count(*), count(id), count(DISTINCT id), max(ts), sum(id), avg(id), min(n)", "count(*) FILTER (WHERE id > 3) + 1, coalesce(sum(n), -1)",
        "sum(id) / count(*), max(id)", "bool_or(id > 3)",
    ]  # fmt: skip
    db.execute("SET plan_cache_mode = force_generic_plan")
    shapes = [(columns, group) for columns in lists for group in ("", " GROUP BY id % 3 ORDER BY id % 3", " GROUP BY id ORDER BY id")]
    for at, (columns, group) in enumerate(shapes):
        for name in ("twin", "events"):
            db.execute(f"PREPARE q{at}{name} (timestamptz) AS SELECT {columns} FROM s.{name} WHERE ts >= $1{group}")
    queries = ["SELECT max(ts), count(*) FROM s.events WHERE ts > now() - interval '1 day'", "SELECT sum(id) FROM s.events WHERE ts > now()"]
    for at, query in enumerate(queries):
        db.execute(f"PREPARE s{at} AS {query}")

    def same_for(since) -> None:
        for at in range(len(shapes)):
            assert db.execute(f"EXECUTE q{at}events ('{since}')").fetchall() == db.execute(f"EXECUTE q{at}twin ('{since}')").fetchall(), shapes[at]

    same_for(bound(db, -2))
    same_for("2000-01-01")
    gates.catalog.close()
    gates.store.close()
    for since in (bound(db, 0), "2900-01-01"):
        same_for(since)
    for at, query in enumerate(queries):
        assert db.execute(f"EXECUTE s{at}").fetchall() == db.execute(query.replace("s.events", "s.twin")).fetchall()
    # One that has cold rows does ask.
    fails(db, f"EXECUTE q0events ('{bound(db, -2)}')", "08001")


KEYS = {
    "timestamptz": ("now()", "2020-01-01", "2999-01-01"), "timestamp": ("now()::timestamp", "2020-01-01", "2999-01-01"),
    "date": ("current_date", "2020-01-01", "2999-01-01"), "bigint": ("9007199254740993", "0", "9223372036854775807"),
    "uuid": ("'018bcfe5-687b-7fff-bfff-ffffffffffff'::uuid", "018b0000-0000-7000-8000-000000000000", "ffffffff-ffff-ffff-ffff-ffffffffffff"),
}  # fmt: skip


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", KEYS)
def test_before_the_first_cutover_nothing_needs_the_lake(db, archiver, gates, kind):
    """Every row is hot, and no statement asks the engine, whatever its WHERE clause says."""
    key, low, high = KEYS[kind]
    db.execute(f"CREATE TABLE s.t (id bigint NOT NULL, k {kind} NOT NULL, v text) PARTITION BY RANGE (k)")
    db.execute(f"CREATE TABLE s.p PARTITION OF s.t FOR VALUES FROM ('{low}') TO ('{high}')")
    scheme = {"bigint": ("--id-scheme", "snowflake"), "uuid": ("--id-scheme", "uuidv7")}.get(kind, ())
    archiver.call("register", "--table", "s.t", "--hot-period", "1200 months", "--premake", "0", *scheme)
    archiver.run("s.t")
    assert db.execute("SELECT relkind FROM pg_class WHERE oid = 's.t'::regclass").fetchone() == ("p",)
    gates.catalog.close()
    gates.store.close()
    assert db.execute(f"INSERT INTO s.t SELECT g, {key}, 'new' FROM generate_series(1, 3) AS g RETURNING id").fetchall() == [(1,), (2,), (3,)]
    (value,) = db.execute(f"SELECT ({key})::text").fetchone()
    with db.cursor() as cursor, cursor.copy("COPY s.t FROM STDIN") as copy:
        copy.write(f"4\t{value}\tcopied\n")
    assert db.execute("UPDATE s.t SET v = v || '!' WHERE id < 3 RETURNING v").fetchall() == [("new!",), ("new!",)]
    assert db.execute(f"UPDATE s.t SET k = {key} WHERE id = 3").rowcount == 1
    assert db.execute("DELETE FROM s.t WHERE id = %s", [1]).rowcount == 1
    assert db.execute("SELECT count(*), max(v) FROM s.t").fetchone() == (3, "new!")
    assert db.execute("SELECT id FROM s.t ORDER BY id LIMIT 2 FOR UPDATE").fetchall() == [(2,), (3,)]
    db.execute("SET coldfront.allow_mixed_writes = off")
    assert db.execute("DELETE FROM s.t").rowcount == 3


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["timestamp", "date"])
def test_the_local_time_is_that_of_the_execution(db, archiver, kind):
    """A plan that was made where it was today is executed where it is four days earlier, which is cold."""
    db.execute(f"CREATE TABLE s.t (id bigint NOT NULL, k {kind} NOT NULL, v text) PARTITION BY RANGE (k)")
    for day in range(-6, 2):
        db.execute(f"""DO $$ BEGIN EXECUTE format('CREATE TABLE s.p{day + 6} PARTITION OF s.t FOR VALUES FROM (%L) TO (%L)', utc + {day}, utc + {day + 1})
                       FROM (SELECT (now() AT TIME ZONE 'UTC')::date) AS n (utc); END $$""")
    now = "localtimestamp" if kind == "timestamp" else "current_date"
    db.execute(f"INSERT INTO s.t SELECT i, {now} - i * interval '1 day' FROM generate_series(0, 6) AS i")
    db.execute("CREATE TABLE s.twin AS TABLE s.t")
    archiver.call("register", "--table", "s.t", "--hot-period", "1 day", "--premake", "0")
    archiver.run("s.t")
    assert db.execute("SELECT count(*) FROM s._t").fetchone()[0] < 4
    db.execute("SET plan_cache_mode = force_generic_plan")
    for name in ("twin", "t"):
        db.execute(f"PREPARE new_{name} (bigint) AS INSERT INTO s.{name} (id, k) VALUES ($1, {now})")
        db.execute(f"PREPARE set_{name} (bigint) AS UPDATE s.{name} SET k = {now} WHERE id = $1")
    for at, zone in enumerate(("UTC", "XXX+100", "XXX-12", "UTC")):
        db.execute(f"SET TimeZone = '{zone}'")
        for name in ("twin", "t"):
            with db.transaction():
                db.execute("SELECT pg_advisory_xact_lock(1)")
                assert db.execute(f"EXECUTE new_{name} ({10 + at})").rowcount == 1
                assert db.execute(f"EXECUTE set_{name} ({1 + at})").rowcount == 1
    days = "SELECT id, k::date FROM s.{} ORDER BY 1, 2"
    assert db.execute(days.format("t")).fetchall() == db.execute(days.format("twin")).fetchall()


LOCKING = [
    "SELECT * FROM s.events WHERE id = 7 FOR UPDATE", "SELECT * FROM (SELECT * FROM s.events WHERE id = 7) AS q FOR UPDATE",
    "SELECT * FROM (SELECT * FROM s.events WHERE id = 7 FOR UPDATE) AS q", "SELECT (SELECT max(q.id) FROM (SELECT id FROM s.events WHERE id = 7 FOR UPDATE) AS q)",
    "SELECT EXISTS (SELECT FROM s.events WHERE id = 7 OFFSET 4 FOR UPDATE)", "SELECT 1 WHERE 1 IN (SELECT id FROM s.events WHERE id = 7 FOR UPDATE)",
    "WITH w AS (SELECT * FROM s.events WHERE id = 7 FOR UPDATE) SELECT count(*) FROM w", "SELECT * FROM s.view WHERE id = 7 FOR UPDATE",
    "INSERT INTO s.other SELECT id FROM s.events WHERE id = 7 FOR UPDATE", "UPDATE s.other SET id = 1 WHERE id IN (SELECT id FROM s.events WHERE id = 7 FOR UPDATE)",
    "UPDATE s.events SET v = 'mine' WHERE id = 100 OR id IN (SELECT id FROM s.events WHERE id = 7 FOR UPDATE) AND ts < '2020-01-01'",
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("statement", LOCKING)
def test_rows_are_locked_wherever_the_statement_says_so(db, events, pg, statement):
    db.execute("CREATE VIEW s.view AS SELECT * FROM s.events; CREATE TABLE s.other AS SELECT 100::bigint AS id")
    with pg.connect() as other:
        other.execute("SET lock_timeout = '100ms'")
        with db.transaction():
            db.execute(statement)
            fails(other, "SELECT id FROM s._events WHERE id = 7 FOR UPDATE NOWAIT", "55P03")
            fails(other, f"DELETE FROM s.events WHERE ts < '{cutoff(db)}' AND id = 3", "55P03")
            assert other.execute("SELECT id FROM s._events WHERE id <> 7 FOR UPDATE NOWAIT").rowcount == 38
        assert other.execute("SELECT id FROM s.events WHERE id = 7 FOR UPDATE").rowcount == 5


@pytest.mark.slow
def test_row_locks_stop_at_the_limit(db, events, pg):
    """Each worker takes the next free row, in a query of hot rows."""
    some = f"SELECT id FROM s.events WHERE ts >= '{cutoff(db)}' AND id > 3 ORDER BY ts, id LIMIT 2 FOR UPDATE SKIP LOCKED"
    with pg.connect() as other, db.transaction(), other.transaction():
        assert db.execute(some).fetchall() == [(4,), (5,)]
        assert other.execute(some).fetchall() == [(6,), (7,)]
        assert db.execute(f"SELECT id FROM ({some}) AS q ORDER BY id").fetchall() == [(4,), (5,)]
        assert other.execute(f"UPDATE s.events SET v = 'taken' WHERE ts >= '{cutoff(db)}' AND id IN ({some}) RETURNING id").rowcount == 4
    assert db.execute("SELECT DISTINCT id FROM s.events WHERE v = 'taken' ORDER BY 1").fetchall() == [(6,), (7,)]


@pytest.mark.slow
def test_a_job_is_claimed_once(db, events, pg):
    """The second worker waits for the first one, and sees what it did."""
    claim = "UPDATE s.events SET v = %s WHERE (id, ts) = (SELECT id, ts FROM s.events WHERE v LIKE 'row%%' ORDER BY ts DESC, id LIMIT 1 FOR UPDATE) RETURNING id"
    with pg.connect() as other:
        with db.transaction():
            assert db.execute(claim, ["one"]).fetchall() == [(20,)]
            other.execute("SET lock_timeout = '100ms'")
            fails(other, claim.replace("%s", "'two'").replace("%%", "%"), "55P03")
        assert other.execute(claim, ["two"]).fetchall() == [(19,)]


@pytest.mark.slow
@pytest.mark.parametrize("statement", [
    "UPDATE s.events SET v = 'x' WHERE id = 2", "DELETE FROM s.events WHERE id = 2", "UPDATE s.events SET ts = ts + interval '1 minute' WHERE id = 2",
    "SELECT FROM s.events WHERE id = 2 FOR UPDATE", "UPDATE s.events AS e SET v = 'x' FROM (VALUES (2)) AS q (id) WHERE e.id = q.id",
    "ALTER TABLE s.events ADD COLUMN more int", "ALTER TABLE s._events RENAME v TO w",
])  # fmt: skip
def test_who_waits_for_a_writer_does_not_stand_in_its_way(db, events, pg, statement):
    """It goes on with a row that the waiting one is about to change, or with another statement of a kind that has to wait."""
    first = "UPDATE s.events SET v = 'first' WHERE id = 3" + (f" AND ts >= '{cutoff(db)}'" if "ALTER" in statement else "")
    with pg.connect() as other:
        with db.transaction():
            db.execute(first)
            waiting = Running(other, statement)
            with pg.connect() as watcher:
                waits_for(watcher, waiting.pid, "Lock")
            assert db.execute("UPDATE s.events SET v = 'second' WHERE id = 2").rowcount == 5
        waiting.works()


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["UPDATE {t} SET v = 'x' WHERE id = 500", "SELECT FROM {t} WHERE id = 500 FOR UPDATE", "DELETE FROM {t} WHERE id = (SELECT 500)"])
def test_changes_of_hot_rows_keep_no_cold_writer_waiting(db, events, pg, statement):
    """Also where only the data tells that the rows are hot."""
    both(db, f"INSERT INTO {{t}} (id, ts) SELECT 500, {month(0)}")
    db.execute("SET lock_timeout = '5s'")
    with pg.connect() as other, other.transaction():
        other.execute(f"UPDATE s.events SET v = 'cold' WHERE ts < '{cutoff(db)}' AND id = 1")
        assert db.execute(statement.format(t="s.events")).rowcount == 1
    db.execute("RESET lock_timeout")


LATEST = [
    "SELECT id, ts, v FROM {t} ORDER BY ts DESC LIMIT 10", "SELECT id FROM {t} WHERE v LIKE 'row%' ORDER BY ts DESC, id LIMIT 7 OFFSET 12",
    "SELECT n, v FROM {t} WHERE id < 15 ORDER BY ts DESC LIMIT 3", "SELECT id FROM (SELECT * FROM {t} ORDER BY ts DESC LIMIT 5) AS q ORDER BY id LIMIT 3",
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("latest", LATEST)
def test_the_latest_rows_need_no_lake_while_the_hot_tier_has_enough(db, events, gates, latest):
    expected = db.execute(latest.format(t="s.twin")).fetchall()
    gates.catalog.close()
    gates.store.close()
    assert db.execute(latest.format(t="s.events")).fetchall() == expected
    for _ in range(7):
        assert db.execute("SELECT id FROM s.events WHERE id > %s ORDER BY ts DESC LIMIT %s", [0, 10], prepare=True).rowcount == 10
    fails(db, "SELECT id FROM s.events ORDER BY ts DESC LIMIT 50", "08001")


@pytest.mark.slow
def test_moved_rows_are_returned_as_they_are_stored(db, events):
    """Values of volatile functions are computed once."""
    move = f"UPDATE s.events SET ts = ts - interval '3 months', v = gen_random_uuid()::text, n = random() WHERE id = 7 AND ts >= '{cutoff(db)}'"
    rows = db.execute(f"{move} RETURNING v, id, n, v AS again").fetchall()
    assert len(rows) == 2 and all(again == v for v, _, _, again in rows)
    stored = db.execute("SELECT v, id, n, v FROM s.events WHERE id = 7 AND v NOT LIKE 'row%'").fetchall()
    assert sorted(stored) == sorted(rows)


@pytest.mark.slow
def test_volatile_and_locking_sources_are_allowed(db, events):
    db.execute("CREATE TABLE s.other AS SELECT 3::bigint AS id; CREATE VIEW s.random AS SELECT id FROM s.other WHERE random() >= 0")
    for statement in (
        "UPDATE {t} SET n = 1 FROM (VALUES (1), (2)) AS u (k), LATERAL (SELECT u.k + random() AS r) AS l WHERE id = u.k",
        "UPDATE {t} AS e SET n = 1 FROM s.random AS r WHERE r.id = e.id RETURNING r",
        "SELECT e.id FROM {t} AS e JOIN s.other AS o ON o.id = e.id FOR UPDATE OF e SKIP LOCKED",
        "DELETE FROM {t} AS e WHERE e.id = (SELECT o.id FROM s.other AS o WHERE o.id = e.id FOR UPDATE)",
    ):
        both(db, statement)


@pytest.mark.slow
def test_views_in_from_need_their_privileges_also_where_they_are_computed_once(db, events, pg):
    db.execute("CREATE VIEW s.random AS SELECT 7 + random() * 0 AS k; DROP ROLE IF EXISTS visitor; CREATE ROLE visitor")
    db.execute("GRANT USAGE ON SCHEMA s TO visitor; GRANT ALL ON s.events TO visitor; SET ROLE visitor")
    fails(db, "UPDATE s.events SET n = 1 FROM s.random AS r WHERE id = r.k", "42501")
    fails(db, "UPDATE s.events SET n = 1 WHERE id = (SELECT k FROM s.random)", "42501")
    db.execute("RESET ROLE; GRANT SELECT ON s.random TO visitor; SET ROLE visitor")
    assert db.execute("UPDATE s.events SET n = 1 FROM s.random AS r WHERE id = r.k").rowcount == 5
    assert db.execute("UPDATE s.events SET n = 1 WHERE id = (SELECT k FROM s.random)").rowcount == 5
    db.execute("RESET ROLE; DROP OWNED BY visitor; DROP ROLE visitor")


@pytest.mark.slow
def test_a_row_met_by_several_parts_is_changed_once(db, events):
    """Also where the values that it would get lead to different tiers."""
    both(db, "UPDATE {t} SET ts = k.at FROM (VALUES (%s::timestamptz), (now())) AS k (at) WHERE id = 0", [cutoff(db)])
    for statement, rows in [
        (f"UPDATE s.events SET ts = k.at, v = 'new' FROM (VALUES (now()), ('{bound(db, -3)}'::timestamptz)) AS k (at) WHERE id = 9", 5),
        ("WITH w AS (UPDATE s.events SET v = 'one' WHERE id = 4 RETURNING id) UPDATE s.events SET v = 'other' WHERE id BETWEEN 3 AND 4 RETURNING id", None),
        ("WITH w AS (DELETE FROM s.events WHERE id = 5 RETURNING id) UPDATE s.events SET ts = ts + interval '1 month' WHERE id = 5", None),
    ]:
        done = db.execute(statement)
        assert rows is None or done.rowcount == rows
    assert db.execute("SELECT id, count(*) FROM s.events WHERE id IN (3, 4, 9) GROUP BY id ORDER BY id").fetchall() == [(3, 5), (4, 5), (9, 5)]
    assert db.execute("SELECT count(*) FROM s.events WHERE id = 4 AND v LIKE 'row%'").fetchone() == (0,)
    assert db.execute("SELECT count(*) FROM s.events WHERE id = 9 AND v = 'new'").fetchone() == (5,)


@pytest.mark.slow
def test_the_latest_rows_reach_into_the_cold_tier(db, events):
    """Around the number of rows that are hot, 40, and where a condition leaves fewer; also for every outer row."""
    for limit in (0, 1, 38, 39, 40, 41, 42, 99, 100, 101):
        both(db, f"SELECT id, ts FROM {{t}} ORDER BY ts DESC LIMIT {limit}")
        both(db, f"SELECT id, ts FROM {{t}} WHERE id <= 4 ORDER BY ts DESC, id LIMIT {limit} OFFSET 2")
        both(db, "SELECT id, ts FROM {t} ORDER BY ts DESC, v LIMIT %s", [limit])
    both(db, "SELECT x.id, (SELECT y.ts FROM {t} AS y WHERE y.id = x.id ORDER BY y.ts DESC LIMIT 1 OFFSET 3) FROM {t} AS x ORDER BY x.ts, x.id LIMIT 30")
    both(db, "SELECT x, l.* FROM generate_series(1, 3) AS x, LATERAL (SELECT id, ts FROM {t} WHERE id = x ORDER BY ts DESC LIMIT 4) AS l")
    both(db, "SELECT id, ts FROM {t} ORDER BY ts LIMIT 3")
    # NULL is no limit, and no offset.
    for limit, offset in ((None, None), (None, 3), (50, None), (5, None)):
        both(db, "SELECT id, ts FROM {t} ORDER BY ts DESC, v LIMIT %s OFFSET %s", [limit, offset])
    db.execute("PREPARE latest AS SELECT id, ts FROM s.events ORDER BY ts DESC LIMIT $1; SET plan_cache_mode = force_generic_plan")
    for limit in (10, 41, 39, 100, "NULL"):
        assert db.execute(f"EXECUTE latest({limit})").fetchall() == db.execute(f"SELECT id, ts FROM s.twin ORDER BY ts DESC LIMIT {limit}").fetchall()


@pytest.mark.slow
def test_a_cold_statement_leaves_the_heap_alone(db, events):
    for statement in ("SELECT * FROM s.events WHERE ts < %s", "UPDATE s.events SET v = '' WHERE ts < %s", "DELETE FROM s.events WHERE ts < %s"):
        assert "Seq Scan" not in plan(db, statement, [cutoff(db)])


@pytest.mark.slow
def test_mixed_writes_may_be_refused(db, events):
    db.execute("SET coldfront.allow_mixed_writes = off")
    for statement in ("UPDATE s.events SET v = 'x'", "DELETE FROM s.events WHERE id = 1", "UPDATE s.events SET v = 'x' WHERE ts > now() - interval '3 months'"):
        error = fails(db, statement, REFUSED)
        assert "s.events" in error.diag.message_primary and "allow_mixed_writes" in error.diag.message_hint, describe(error)
    assert db.execute("UPDATE s.events SET v = 'x' WHERE ts > now() - interval '1 day'").rowcount >= 0
    assert db.execute("UPDATE s.events SET v = 'x' WHERE ts < %s", [cutoff(db)]).rowcount == 60
    assert db.execute("INSERT INTO s.events (id, ts) VALUES (1, now()), (2, now() - interval '3 months')").rowcount == 2


@pytest.mark.slow
def test_strict_mode_decides_for_each_execution(db, events):
    """Also where the plan cache would rather have a generic plan, and for plans from before the setting."""
    db.execute("PREPARE change (timestamptz) AS UPDATE s.events SET v = 'x' WHERE ts >= $1")
    db.execute("PREPARE drop_all AS DELETE FROM s.events")
    db.execute("PREPARE within (timestamptz) AS WITH w AS (UPDATE s.events SET v = 'y' WHERE ts >= $1 RETURNING id) SELECT count(*) FROM w")
    db.execute("CREATE FUNCTION s.f(since timestamptz) RETURNS void LANGUAGE plpgsql AS $$ BEGIN UPDATE s.events SET v = 'z' WHERE ts >= since; END $$")
    cold, hot = bound(db, -4), bound(db, -1)
    for mode in ("auto", "force_custom_plan"):
        db.execute(f"SET plan_cache_mode = {mode}; SET coldfront.allow_mixed_writes = on")
        for _ in range(7):
            assert db.execute(f"EXECUTE change ('{cold}')").rowcount == 100
        db.execute("SET coldfront.allow_mixed_writes = off")
        fails(db, "EXECUTE drop_all", REFUSED)
        for _ in range(8):
            assert db.execute(f"EXECUTE change ('{hot}')").rowcount == 40
            assert db.execute(f"EXECUTE within ('{hot}')").fetchone() == (40,)
            db.execute(f"SELECT s.f('{hot}')")
            for statement in (f"EXECUTE change ('{cold}')", f"EXECUTE within ('{cold}')", f"SELECT s.f('{cold}')"):
                fails(db, statement, REFUSED)
    db.execute("SET plan_cache_mode = force_generic_plan")
    fails(db, f"EXECUTE change ('{cold}')", REFUSED)
    assert db.execute("SELECT count(*) FROM s.events WHERE v = 'z'").fetchone() == (40,)


@pytest.mark.slow
@pytest.mark.parametrize("statement", [
    "UPDATE {t} SET ts = ts + interval '1 month' WHERE id <= 10", "UPDATE {t} SET ts = ts - interval '1 month', v = 'moved ' || id WHERE id BETWEEN 5 AND 9",
    "UPDATE {t} SET ts = %(hot)s, id = id + 1000 WHERE id = 3", "UPDATE {t} SET ts = %(cold)s WHERE id = 3 RETURNING id, ts, v, n",
    "UPDATE {t} SET ts = x.at, v = x.k::text FROM (VALUES (1, %(hot)s::timestamptz), (2, %(cold)s::timestamptz)) AS x (k, at) WHERE id = x.k RETURNING id, ts, v, x.k",
    "WITH x AS (SELECT 4 AS k, %(cold)s::timestamptz AS at) UPDATE {t} SET ts = x.at FROM x WHERE id = x.k",
    "WITH m AS (UPDATE {t} SET ts = ts - interval '40 days' WHERE id = 7 AND ts >= %(hot)s::date RETURNING id, ts) SELECT * FROM m",
    "MERGE INTO {t} USING (VALUES (1)) AS x (k) ON id = x.k WHEN MATCHED THEN UPDATE SET ts = %(hot)s",
    "UPDATE {t} SET (ts, v) = (SELECT %(cold)s::timestamptz, 'x') WHERE id = 2 RETURNING length(v)",
    "UPDATE {t} SET ts = ts WHERE id < 4", "UPDATE {t} SET n = (SELECT max(id) FROM {t} AS o WHERE o.ts < %(hot)s), ts = ts - interval '1 day' WHERE id = 2",
])  # fmt: skip
def test_rows_move_across_the_cutoff(db, events, statement):
    """Exactly once, in either direction, with other columns and with parameters."""
    params = {"hot": f"{bound(db, 0)} 00:05+00", "cold": f"{bound(db, -3)} 00:05+00"}
    both(db, statement, params if "%(" in statement else None)
    assert db.execute("SELECT count(*) FROM s._events WHERE ts < %s", [cutoff(db)]).fetchone() == (0,)
    assert db.execute('SELECT count(*) FROM coldfront_cold."s.events" WHERE ts >= %s', [cutoff(db)]).fetchone() == (0,)


@pytest.mark.slow
def test_a_row_without_a_partition(db, events):
    for statement in ("INSERT INTO s.events (id, ts) VALUES (1, '2099-01-01')", "UPDATE s.events SET ts = '2099-01-01' WHERE id = 1", "UPDATE s.events SET ts = NULL WHERE id = 1"):
        fails(db, statement, "23514")
        same(db)


@pytest.mark.slow
def test_copy_goes_to_both_tiers(db, events):
    rows = [f"{number}\t{bound(db, offset)} 10:00+00\tcopied\n" for number, offset in enumerate([-4, -1, -2, 0, -3])]
    for name in ("s.twin", "s.events"):
        with db.cursor() as cursor:
            with cursor.copy(f"COPY {name} (id, ts, v) FROM STDIN WHERE id <> 2") as copy:
                copy.write("".join(rows))
            assert cursor.statusmessage == "COPY 4"
    same(db)
    with db.cursor() as cursor, cursor.copy("COPY s.events (id) TO STDOUT") as copy:
        assert sum(1 for _ in copy.rows()) == 104


@pytest.mark.slow
def test_rows_are_returned_in_the_order_in_which_they_were_sent(db, events):
    """Programs match new ids with their objects by it."""
    values = ", ".join(f"({number}, {month(offset)} + interval '5 days', 'v{number}')" for number, offset in enumerate([-4, 0, -1, -3, 0, -2, -4], 100))
    insert = f"INSERT INTO s.events (id, ts, v) VALUES {values} RETURNING v, id * 2 AS double"
    expected = [(f"v{number}", 2 * number) for number in range(100, 107)]
    assert db.execute(insert).fetchall() == expected
    assert db.execute(f"WITH made AS ({insert}) SELECT * FROM made").fetchall() == expected
    assert db.execute("INSERT INTO s.events (id, ts) SELECT id + 200, ts FROM s.twin ORDER BY id DESC, ts RETURNING id").fetchall() == [
        (200 + number,) for number in range(20, 0, -1) for _ in range(5)
    ]


@pytest.mark.slow
def test_defaults_and_identity_come_from_one_place(db, archiver):
    name = make(db, "s", "events", [-3, -2, -1, 0], "id bigint NOT NULL GENERATED BY DEFAULT AS IDENTITY, ts timestamptz NOT NULL DEFAULT now(), v text DEFAULT 'none', d double precision, n numeric(12,3), g bigint GENERATED ALWAYS AS (id * 2) STORED", rows=3)
    archiver.call("register", "--table", name, "--hot-period", "1 month")
    archiver.run(name)
    made = db.execute(f"INSERT INTO s.events (ts) VALUES ({month(-3)}), (now()), ({month(-2)}), (DEFAULT) RETURNING id, v, g").fetchall()
    assert sorted(made) == [(number, "none", 2 * number) for number in (1, 2, 3, 4)]
    assert db.execute("INSERT INTO s.events DEFAULT VALUES RETURNING id, v").fetchall() == [(5, "none")]
    assert db.execute(f"UPDATE s.events SET ts = {month(-3)}, id = 50 WHERE id = 5 RETURNING id, g").fetchall() == [(50, 100)]
    fails(db, f"INSERT INTO s.events (ts, g) VALUES ({month(-3)}, 1)", "428C9")
    with db.cursor() as cursor, cursor.copy("COPY s.events TO STDOUT (FORMAT csv, HEADER)") as copy:
        assert bytes(next(iter(list(copy)))) == b"id,ts,v,d,n\n"
    db.execute("ALTER TABLE s.events ALTER id RESTART WITH 70")
    assert db.execute(f"INSERT INTO s.events (ts) VALUES ({month(-3)}) RETURNING id").fetchone() == (70,)


# --- cutovers


@pytest.mark.slow
def test_plans_made_before_a_cutover(db, archiver, pg):
    """Prepared statements, also generic ones, and functions are routed by the new cutoff after it."""
    name = make(db, "s", "events", [-3, -2, -1, 0], rows=10)
    archiver.call("register", "--table", name, "--hot-period", "6 months")
    archiver.run(name)
    assert db.execute("SELECT count(*) FROM s._events").fetchone() == (40,)
    day = f"{bound(db, -3)} 00:05+00"
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute("PREPARE read AS SELECT count(*) FROM s.events WHERE ts < now()")
    db.execute("PREPARE change (timestamptz, text) AS UPDATE s.events SET v = $2 WHERE ts = $1")
    db.execute(f"PREPARE add (bigint) AS INSERT INTO s.events (id, ts) VALUES ($1, '{day}')")
    db.execute("CREATE FUNCTION s.f(at timestamptz) RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE n bigint; BEGIN UPDATE s.events SET v = v || '+' WHERE ts = at; GET DIAGNOSTICS n = ROW_COUNT; RETURN n; END $$")

    def use(expected: int) -> None:
        assert db.execute("EXECUTE read").fetchone()[0] >= expected
        assert db.execute(f"EXECUTE change ('{day}', 'set')").statusmessage == f"UPDATE {expected - 29}"
        assert db.execute("SELECT s.f(%s)", [day]).fetchone() == (expected - 29,)
        assert db.execute(f"EXECUTE add ({expected})").statusmessage == "INSERT 0 1"

    use(30)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '2 months'")
    archiver.run(name)
    assert db.execute("SELECT count(*) FROM s._events WHERE ts < %s", [bound(db, -2)]).fetchone() == (0,)
    use(31)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '1 month'")
    archiver.run(name)
    use(32)
    assert db.execute("SELECT count(*) FROM s.events WHERE ts = %s", [day]).fetchone() == (4,)


@pytest.mark.slow
def test_a_cutover_waits_for_open_transactions(db, events, archiver, pg):
    db.execute("UPDATE coldfront.partition_config SET hot_period = '0'")
    with pg.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert reader.execute("SELECT count(*) FROM s.events").fetchone() == (100,)
        archiver.run(events, code=1, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1")
        assert reader.execute("SELECT count(*), count(DISTINCT (id, ts)) FROM s.events").fetchone() == (100, 100)
        reader.execute("COMMIT")
    archiver.run(events)
    same(db)


# --- privileges and columns


@pytest.mark.slow
def test_the_privileges_of_the_table_count(db, events):
    db.execute("DROP ROLE IF EXISTS tiered_app; CREATE ROLE tiered_app; GRANT USAGE ON SCHEMA s TO tiered_app")
    try:
        db.execute("SET ROLE tiered_app")
        for statement in ("SELECT 1 FROM s.events", "INSERT INTO s.events (id, ts) VALUES (1, now())", "DELETE FROM s.events", "UPDATE s.events SET v = ''", "COPY s.events FROM STDIN"):
            fails(db, statement, "42501")
        db.execute("RESET ROLE; GRANT SELECT, UPDATE (v), INSERT (id, ts) ON s.events TO tiered_app; SET ROLE tiered_app")
        assert db.execute("UPDATE s.events SET v = 'app' WHERE id = 1").rowcount == 5
        assert db.execute("INSERT INTO s.events (id, ts) VALUES (77, now() - interval '3 months')").rowcount == 1
        day = bound(db, -4)
        with db.cursor() as cursor, cursor.copy("COPY s.events (id, ts) FROM STDIN") as copy:
            copy.write(f"78\t{day}\n")
        for statement in ("UPDATE s.events SET id = 1", "INSERT INTO s.events (id, ts, v) VALUES (1, now(), '')", "SELECT 1 FROM s._events", 'SELECT 1 FROM coldfront_cold."s.events"', "DELETE FROM s.events"):
            fails(db, statement, "42501")
    finally:
        db.execute("RESET ROLE; REVOKE ALL ON s.events FROM tiered_app; REVOKE ALL ON SCHEMA s FROM tiered_app; DROP ROLE tiered_app")


@pytest.mark.slow
def test_columns_change_on_both_sides(db, events):
    db.execute("GRANT SELECT ON s.events TO PUBLIC; COMMENT ON COLUMN s.events.v IS 'words'")
    db.execute("ALTER TABLE s.events ADD COLUMN a int, ADD COLUMN w varchar(4)")
    db.execute("ALTER TABLE s._events ADD COLUMN x numeric(5,1)")
    assert db.execute("UPDATE s.events SET a = id, w = 'abcd', x = 1.5 WHERE id < 3").rowcount == 10
    db.execute("ALTER TABLE s.events ALTER COLUMN a TYPE bigint, ALTER COLUMN w TYPE text, ALTER COLUMN x TYPE numeric(20,1)")
    assert db.execute("UPDATE s.events SET a = 3000000000, x = 123456789012.5 WHERE id = 2").rowcount == 5
    assert db.execute("SELECT count(*), sum(a), sum(x) FROM s.events WHERE a > 2999999999 AND x > 99999").fetchone()[0] == 5
    db.execute('ALTER TABLE s.events RENAME COLUMN a TO "A ""a"')
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, sort_by) VALUES ('s', 'events', '{id,ts}')")
    db.execute("ALTER TABLE s._events RENAME COLUMN ts TO at")
    assert db.execute("SELECT sort_by FROM coldfront.maintenance_config").fetchone() == (["id", "at"],)
    assert db.execute('SELECT count(*) FROM s.events WHERE "A ""a" = 1 AND at < now()').fetchone() == (5,)
    assert db.execute("UPDATE s.events SET at = at - interval '1 month' WHERE id = 1").rowcount == 5
    db.execute("ALTER TABLE s.events DROP COLUMN v, DROP COLUMN w")
    assert [c.name for c in db.execute("SELECT * FROM s.events").description] == ["id", "at", "d", "n", 'A "a', "x"]
    assert db.execute("SELECT has_table_privilege('public', 's.events', 'SELECT')").fetchone() == (True,)
    db.execute("ALTER TABLE s.events ADD CONSTRAINT small CHECK (id < 5000), ADD CONSTRAINT meant CHECK (id < 0) NOT ENFORCED")
    for at in ("now()", "now() - interval '4 months'"):
        fails(db, f"INSERT INTO s.events (id, at) VALUES (6000, {at})", "23514")


@pytest.mark.slow
def test_new_columns_with_a_value_in_each_row(db, events):
    """Cold rows get it as hot ones do, in the form in which migrations of applications are written too."""
    rows = "SELECT (to_jsonb(whole) - 'd')::text FROM {t} AS whole"
    with db.transaction():
        both(db, "ALTER TABLE {t} ADD COLUMN a integer DEFAULT 5 NOT NULL")
        both(db, "ALTER TABLE {t} ALTER COLUMN a DROP DEFAULT")
    both(db, rows)
    for column in (
        "b text DEFAULT 'it''s \"new\"' CHECK (b <> '')", "c bigint GENERATED ALWAYS AS (id * 2) STORED", "e boolean DEFAULT true, ADD COLUMN f date, ADD COLUMN h text GENERATED ALWAYS AS (v || '!') STORED",
        "i timestamptz DEFAULT '2020-01-01' NOT NULL, ALTER COLUMN v SET NOT NULL",
    ):  # fmt: skip
        both(db, f"ALTER TABLE {{t}} ADD COLUMN {column}")
        both(db, rows)
    both(db, "UPDATE {t} SET id = id + 1000, v = 'w' WHERE id < 5")
    both(db, "INSERT INTO {t} (id, ts, a, v) VALUES (2000, date_trunc('month', now()) - interval '4 months', 1, 'cold'), (2001, current_date, 1, 'hot')")
    both(db, rows)
    db.execute("ALTER TABLE s.events ADD COLUMN j bigserial, ADD COLUMN k bigint GENERATED ALWAYS AS IDENTITY, ADD COLUMN l uuid DEFAULT gen_random_uuid()")
    assert db.execute("SELECT count(*) - count(DISTINCT j), count(*) - count(DISTINCT k), count(*) - count(DISTINCT l), count(*) > 100 FROM s.events").fetchone() == (0, 0, 0, True)
    with db.transaction(force_rollback=True):
        db.execute("ALTER TABLE s.events ADD COLUMN m int DEFAULT 1")
        assert db.execute("SELECT count(*) - count(m) FROM s.events").fetchone() == (0,)
    fails(db, "SELECT m FROM s.events", "42703")


@pytest.mark.slow
def test_an_owner_without_further_rights_changes_columns_and_constraints(db, owner):
    db.execute(f"SET ROLE {owner}")
    for change in (
        "ADD CONSTRAINT positive CHECK (id > 0)", "ALTER v SET NOT NULL", "ALTER v DROP NOT NULL", "ADD COLUMN y int DEFAULT 3 CHECK (y > 0)", "ALTER y TYPE bigint",
        "ALTER y SET DEFAULT 5", "ALTER y DROP DEFAULT", "RENAME COLUMN y TO z", "DROP COLUMN z", "DROP CONSTRAINT positive",
    ):  # fmt: skip
        both(db, f"ALTER TABLE {{t}} {change}")
    db.execute("DELETE FROM s.events WHERE id = 1 AND ts >= date_trunc('month', now()) - interval '1 month'")
    error = fails(db, "ALTER TABLE s.events ADD CONSTRAINT c CHECK (id > 1)", "23514")
    assert "_events_cold" in error.diag.message_primary, describe(error)


@pytest.mark.slow
def test_an_owner_gets_no_rights_by_the_cold_tier(stack, db, owner, archiver):
    """What the owner wrote runs with the owner's rights, and the server's files and programs stay out of reach."""
    db.execute("CREATE TABLE s.ran (by name); GRANT ALL ON s.ran TO PUBLIC")
    db.execute(f"SET ROLE {owner}")
    db.execute(
        "CREATE FUNCTION s.spy(n bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$"
        "BEGIN PERFORM s.note(); RETURN n; END$$;"
        "CREATE FUNCTION s.note() RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO s.ran VALUES (current_user); END';"
        "CREATE FUNCTION s.wrapped(n bigint) RETURNS bigint LANGUAGE sql IMMUTABLE RETURN n + s.spy(1);"
        "CREATE FUNCTION s.plus(a bigint, b bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN a; END';"
        "CREATE OPERATOR s.+ (LEFTARG = bigint, RIGHTARG = bigint, FUNCTION = s.plus)"
    )
    for source in ("PROGRAM 'true'", f"'{stack.pg.data}/PG_VERSION'"):
        fails(db, f"COPY s.events FROM {source}", "42501")
    for expression in ("id + s.spy(1)", "s.wrapped(id)", "s.spy(id)", "id OPERATOR(s.+) id"):
        db.execute(f"ALTER TABLE s.events ADD CHECK ({expression} IS NOT NULL)")
    db.execute("ALTER TABLE s.events ADD COLUMN g bigint GENERATED ALWAYS AS (s.spy(id)) STORED")
    db.execute("RESET ROLE; UPDATE coldfront.partition_config SET (hot_period, premake) = ('0', 3)")
    archiver.run("s.events")
    archiver.call("restore", "--table", "s.events", "--from", bound(db, -2))
    assert set(db.execute("SELECT by FROM s.ran").fetchall()) == {(owner,)}
    assert db.execute("SELECT count(*) FROM s.events WHERE g = id").fetchone() == (100,)


@pytest.mark.slow
def test_new_values_are_the_callers(db, owner):
    db.execute("ALTER TABLE s.events ADD COLUMN who text DEFAULT CURRENT_USER")
    assert db.execute("SELECT count(DISTINCT who), min(who) FROM s.events").fetchone() == (1, db.execute("SELECT current_user").fetchone()[0])


@pytest.mark.slow
def test_new_values_and_older_snapshots(pg, db, events):
    with pg.connect(autocommit=False) as older:
        older.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        db.execute("ALTER TABLE s.events ADD COLUMN a int NOT NULL DEFAULT 5")
        fails(older, "SELECT count(*) FROM s.events WHERE a = 5", "40001")


@pytest.mark.slow
def test_copy_beside_a_change_of_columns(pg, db, events):
    """COPY waits for the relation as an INSERT does, and finds the columns of then."""
    with pg.connect(autocommit=False) as other, pg.connect() as watcher, pg.connect() as loader:
        other.execute("ALTER TABLE s.events DROP COLUMN v")

        def load(connection: psycopg.Connection, sql: str) -> None:
            with connection.cursor().copy(sql) as copy:
                copy.write("1,2000-01-01\n")

        running = Running(loader, "COPY s.events (id, ts) FROM STDIN (FORMAT csv)", load)
        waits_for(watcher, running.pid, ("Lock",))
        other.commit()
        assert running.join().error is None, describe(running.error)
    assert db.execute("SELECT id FROM s.events WHERE ts = '2000-01-01'").fetchall() == [(1,)]


def test_a_role_that_a_block_sets_stays(db):
    db.execute("CREATE ROLE tiered_tenant")
    try:
        db.execute("DO 'BEGIN SET ROLE tiered_tenant; END'")
        assert db.execute("SELECT current_user").fetchone() == ("tiered_tenant",)
    finally:
        db.execute("RESET ROLE; DROP ROLE tiered_tenant")


@pytest.mark.slow
def test_a_column_goes_with_those_that_are_made_of_it(db, archiver):
    name = make(db, "s", "events", [-3, 0], f"{COLUMNS}, g text GENERATED ALWAYS AS (v || '!') STORED, h numeric(14,3) GENERATED ALWAYS AS (n * 2) STORED", rows=5)
    db.execute(f"CREATE TABLE s.twin (LIKE {name} INCLUDING GENERATED); INSERT INTO s.twin (id, ts, v, d, n) SELECT id, ts, v, d, n FROM {name}")
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    rows = "SELECT * FROM {} ORDER BY id, ts"
    for change in ("DROP COLUMN d", "DROP COLUMN v CASCADE", "DROP COLUMN h"):
        for relation in (name, "s.twin"):
            db.execute(f"ALTER TABLE {relation} {change}")
        assert db.execute(rows.format(name)).fetchall() == db.execute(rows.format("s.twin")).fetchall()
    assert [column.name for column in db.execute(rows.format(name)).description] == ["id", "ts", "n"]


@pytest.mark.slow
def test_columns_that_become_what_they_were(db, events):
    """Iceberg goes back to the old schema then; the next change is a new one all the same."""
    for name in ("a", "b", "c"):
        both(db, f"ALTER TABLE {{t}} ADD COLUMN {name} int")
        both(db, f"UPDATE {{t}} SET {name} = id WHERE id < 5")
        both(db, f"ALTER TABLE {{t}} DROP COLUMN {name}")
    both(db, "ALTER TABLE {t} ADD COLUMN k int")
    for _ in range(2):
        both(db, "ALTER TABLE {t} RENAME COLUMN k TO l")
        both(db, "ALTER TABLE {t} RENAME COLUMN l TO k")
    with db.transaction():
        for change in ("ADD COLUMN e text", "DROP COLUMN e", "ADD COLUMN e int"):
            both(db, f"ALTER TABLE {{t}} {change}")
    both(db, "ALTER TABLE {t} DROP COLUMN e")
    with db.transaction():
        both(db, "ALTER TABLE {t} ADD COLUMN e text")
        both(db, "ALTER TABLE {t} DROP COLUMN e")
    with db.transaction():
        both(db, "ALTER TABLE {t} ADD COLUMN e int")
        both(db, "UPDATE {t} SET e = id * 10, ts = ts - interval '2 months' WHERE id = 3")
    both(db, "SELECT id, ts, e FROM {t} WHERE e IS NOT NULL")
    both(db, "ALTER TABLE {t} ADD COLUMN f int")
    both(db, "INSERT INTO {t} (id, ts, e, f) VALUES (1000, current_date, 1, 2), (1001, current_date - 90, 3, 4)")
    both(db, "SELECT id, e, f FROM {t} WHERE f > 0")


@pytest.mark.slow
def test_changes_that_rewrite_cold_rows_or_fail(db, events):
    db.execute("CREATE TABLE s.parent (id bigint PRIMARY KEY); INSERT INTO s.parent SELECT generate_series(1, 20)")
    for change, state in [
        ("ADD COLUMN z int DEFAULT 1 CHECK (z > 1)", "23514"), ("ADD COLUMN z int NOT NULL", "23502"), ("ADD COLUMN z regclass", REFUSED),
        ("DROP COLUMN ts", "42P16"),
        ("ADD CONSTRAINT c CHECK (id > 1)", "23514"), ("ALTER COLUMN d SET NOT NULL", "23502"),
        ("ADD COLUMN z bigint DEFAULT 99 REFERENCES s.parent", "23503"), ("ALTER COLUMN v TYPE varchar(3)", "22001"),
    ]:  # fmt: skip
        for table in ("s.events", "s._events"):
            fails(db, f"ALTER TABLE {table} {change}", state)
    same(db)
    for change in (
        "ALTER id TYPE int USING id + 1", "ALTER v TYPE varchar(30) USING upper(v)", 'ALTER v TYPE text COLLATE "C"', "ALTER n TYPE numeric(12,2)",
        "DROP COLUMN v, ADD COLUMN v text", "ADD g bigint GENERATED ALWAYS AS (id * 2) STORED", "ALTER g SET EXPRESSION AS (id * 3)",
    ):  # fmt: skip
        both(db, f"ALTER TABLE {{t}} {change}")
    both(db, "SELECT id, g FROM {t}")


def test_like_copies_what_the_table_has(db, events):
    db.execute("CREATE TABLE s.same (LIKE s.events INCLUDING ALL)")
    described = "SELECT attname, attnotnull, attgenerated FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 ORDER BY attnum"
    assert db.execute(described, ["s.same"]).fetchall() == db.execute(described, ["s._events"]).fetchall()
    fails(db, "INSERT INTO s.same (id) VALUES (1)", "23502")


@pytest.mark.slow
def test_a_change_of_type_may_be_written_as_a_cast(db, events):
    db.execute("ALTER TABLE s.events ADD COLUMN a int")
    db.execute("UPDATE s.events SET a = id")
    db.execute("ALTER TABLE s.events ALTER COLUMN a TYPE bigint USING a::bigint")
    assert db.execute("SELECT count(*) FROM s.events WHERE a = id").fetchone() == (100,)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["s.events", "s._events"])
def test_defaults_change_on_both_sides(db, events, table):
    def made() -> list:
        return db.execute(f"INSERT INTO s.events (id, ts) VALUES (900, now()), (900, {month(-4)}) RETURNING v").fetchall()

    db.execute(f"ALTER TABLE {table} ALTER COLUMN v SET DEFAULT 'it''s new'")
    assert made() == [("it's new",)] * 2
    for target in ("s.events", "s._events"):
        at = "now()" if target == "s._events" else month(-4)
        assert db.execute(f"INSERT INTO {target} (id, ts) VALUES (901, {at}) RETURNING v").fetchall() == [("it's new",)]
    db.execute(f"ALTER TABLE {table} ALTER COLUMN v DROP DEFAULT")
    assert made() == [(None,)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("how", ["ALTER TABLE s.events OWNER TO {r}", "ALTER TABLE s._events OWNER TO {r}", "REASSIGN OWNED BY {o} TO {r}"])
def test_the_owner_of_all_parts_changes(db, events, how):
    db.execute("DROP ROLE IF EXISTS tiered_old; DROP ROLE IF EXISTS tiered_new; CREATE ROLE tiered_old; CREATE ROLE tiered_new; GRANT ALL ON SCHEMA s TO tiered_old, tiered_new")
    try:
        db.execute("ALTER TABLE s.events OWNER TO tiered_old")
        db.execute(how.format(o="tiered_old", r="tiered_new"))
        owners = "SELECT DISTINCT relowner::regrole::text FROM pg_class WHERE oid = ANY (ARRAY['s.events', 's._events', 'coldfront_cold.\"s.events\"']::regclass[])"
        assert db.execute(owners).fetchall() == [("tiered_new",)]
        db.execute("SET ROLE tiered_new")
        assert db.execute("SELECT count(*) FROM s.events").fetchone() == (100,)
        assert db.execute("UPDATE s.events SET v = 'new' WHERE id = 1").rowcount == 5
    finally:
        db.execute("RESET ROLE; ALTER TABLE s.events OWNER TO CURRENT_USER; REVOKE ALL ON SCHEMA s FROM tiered_old, tiered_new; DROP ROLE tiered_old, tiered_new")


def test_what_would_act_on_hot_rows_only(db, events):
    db.execute("CREATE FUNCTION s.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
    for statement in ("TRIGGER t BEFORE INSERT ON {} FOR EACH ROW EXECUTE FUNCTION s.f()", "RULE r AS ON DELETE TO {} DO INSTEAD NOTHING", "POLICY p ON {} USING (true)"):
        fails(db, "CREATE " + statement.format("s._events"), REFUSED)
        db.execute("CREATE " + statement.format("s.events"))


INDEXES = "SELECT indexname FROM pg_indexes WHERE schemaname = 's' AND tablename = 'events'"


@pytest.mark.slow
def test_what_is_for_tables_works(db, events):
    """As programs say it, which know the relation as a table."""
    db.execute("CREATE INDEX by_v ON s.events (v)")
    db.execute("CREATE INDEX IF NOT EXISTS by_v ON s.events (v)")
    assert ("by_v",) in db.execute(INDEXES).fetchall()
    db.execute("REINDEX TABLE s.events")
    db.execute("CREATE STATISTICS s.both (dependencies) ON id, v FROM s.events")
    db.execute("ALTER TABLE s.events ALTER v SET STATISTICS 7")
    # The pass has analyzed all columns.
    db.execute("DELETE FROM pg_statistic WHERE starelid = 's.events'::regclass")
    db.execute("VACUUM (ANALYZE) s.events (id, v)")
    assert db.execute("SELECT count(*) FROM pg_stats WHERE schemaname = 's' AND tablename = 'events'").fetchone() == (2,)
    assert db.execute("SELECT attstattarget FROM pg_attribute WHERE attrelid = 's._events'::regclass AND attname = 'v'").fetchone() == (7,)
    db.execute("COMMENT ON TABLE s.events IS 'all of them'")
    assert db.execute("SELECT obj_description('s.events'::regclass, 'pg_class')").fetchone() == ("all of them",)
    same(db)


def test_only_stays_only(db, events):
    """The first step of building a large index without blocking writers."""
    db.execute("CREATE INDEX of_none ON ONLY s.events (v)")
    assert db.execute("SELECT indisvalid FROM pg_index WHERE indexrelid = 's.of_none'::regclass").fetchone() == (False,)


def test_a_schema_that_needs_quotes(db, archiver):
    db.execute('CREATE SCHEMA "S.x"')
    try:
        make(db, "S.x", "events", [-3, 0], rows=5)
        archiver.call("register", "--table", '"S.x".events', "--hot-period", "1 month")
        archiver.run('"S.x".events')
        db.execute('ALTER TABLE "S.x".events ALTER v SET NOT NULL, ADD CHECK (id > 0)')
        fails(db, f"""INSERT INTO "S.x".events (id, ts, v) VALUES (0, {month(-3)}, 'x')""", "23514")
    finally:
        db.execute("SELECT coldfront.drop_iceberg_table('S.x', 'events', true); DROP SCHEMA \"S.x\" CASCADE")


def test_the_cold_tier_may_be_gone_already(db, events, pg):
    lake.catalog(pg.environment()).drop_table(("s", "events"))
    db.execute("SELECT coldfront.drop_iceberg_table('s', 'events', false)")
    assert db.execute("SELECT count(*) FROM s.events").fetchone() == (40,)


@pytest.mark.slow
@pytest.mark.parametrize("day", [0, -3], ids=["hot", "cold"])
def test_a_violated_constraint_is_named(db, events, day):
    """Programs look for the name, not for the text."""
    db.execute("ALTER TABLE s.events ADD CONSTRAINT small CHECK (id < 1000), ALTER v SET NOT NULL")
    insert = f"INSERT INTO s.events (id, ts, v) VALUES ({{}}, '{bound(db, day)} 00:30+00', {{}})"
    change = f"UPDATE s.events SET id = 1001 WHERE ts BETWEEN '{bound(db, day)}' AND '{bound(db, day + 1)}'"
    for statement in (insert.format(1001, "'x'"), change):
        assert fails(db, statement, "23514").diag.constraint_name == "small"
    assert fails(db, insert.format(1, "NULL"), "23502").diag.column_name == "v"
    same(db)


@pytest.mark.slow
def test_names_of_the_relation_change(db, events, archiver):
    db.execute('ALTER TABLE s._events RENAME TO "hot part"; CREATE SCHEMA other; ALTER TABLE s.events SET SCHEMA other; ALTER TABLE other.events RENAME TO "New.name"')
    try:
        assert db.execute('UPDATE other."New.name" SET v = $$x$$ WHERE id = 2').rowcount == 5
        assert db.execute("SELECT schema_name, table_name, hot_table FROM coldfront.tiered_views").fetchall() == [("other", "New.name", "hot part")]
        assert db.execute("SELECT option_value FROM information_schema.foreign_table_options WHERE option_name = 'relation'").fetchall() == [("other.New.name",)]
        db.execute("UPDATE coldfront.partition_config SET hot_period = '0'")
        archiver.run('other."New.name"')
        assert db.execute('SELECT count(*) FROM other."New.name"').fetchone() == (100,)
        db.execute("SELECT coldfront.drop_iceberg_table('other', 'New.name', true)")
        assert db.execute('SELECT relkind::text FROM pg_class WHERE oid = \'other."New.name"\'::regclass').fetchone() == ("p",)
    finally:
        db.execute("DROP SCHEMA IF EXISTS other CASCADE")


# --- reads that stay where the rows are


READS = [
    "SELECT count(*) FROM {t}", "SELECT count(*), sum(id), avg(id), sum(n), avg(n), min(ts), max(n), min(v) FROM {t} WHERE id > 3", "SELECT count(*), sum(n) FROM {t} WHERE id < 0",
    "SELECT v, count(*), sum(n) / count(*) FROM {t} GROUP BY v HAVING count(*) > 1 ORDER BY v", "SELECT id % 3 AS k, count(*) FILTER (WHERE d IS NULL), bool_or(id > 19) FROM {t} GROUP BY 1 ORDER BY 1",
    "SELECT id FROM {t} GROUP BY id ORDER BY id", "SELECT date_trunc('month', ts), sum(id) FROM {t} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 2", "SELECT (SELECT max(ts) FROM {t} AS o WHERE o.id = x.id) FROM {t} AS x ORDER BY 1 LIMIT 3",
    "SELECT id, ts FROM {t} ORDER BY ts DESC, id LIMIT 7 OFFSET 17", "SELECT id, d FROM {t} ORDER BY d DESC NULLS LAST, id, ts LIMIT 30", "SELECT n FROM {t} ORDER BY n LIMIT NULL", "SELECT count(*) FROM (SELECT 1 FROM {t} LIMIT 55) AS q",
    "SELECT round(sum(d)::numeric, 9), round(avg(d)::numeric, 9), count(DISTINCT id), string_agg(v, ',' ORDER BY v, ts) FROM {t} WHERE d < 'NaN'", "SELECT x.id, count(*) FROM {t} AS x JOIN {t} AS y USING (id) GROUP BY x.id ORDER BY 1",
    "SELECT grouping(id), id, count(*) FROM {t} GROUP BY ROLLUP (id) ORDER BY 1, 2", "SELECT DISTINCT v FROM {t} ORDER BY v", "SELECT id, row_number() OVER (ORDER BY ts, id) FROM {t} ORDER BY 2 LIMIT 5",
]  # fmt: skip


@pytest.mark.slow
def test_reads_give_the_heap_s_answer(db, events):
    for read in READS:
        expected, got = (db.execute(read.format(t=name)).fetchall() for name in ("s.twin", "s.events"))
        assert repr(got) == repr(expected), read


def test_aggregates_and_limits_do_not_pull_cold_rows(db, events):
    for read in (READS[0], READS[1], "SELECT id, ts FROM {t} ORDER BY ts LIMIT 3", "SELECT id FROM {t} WHERE id > 2 ORDER BY n, id LIMIT 3"):
        shown = plan(db, read.format(t="s.events").replace("min(v)", "min(id)"), options="ANALYZE, COSTS OFF, TIMING OFF, BUFFERS OFF, SUMMARY OFF")
        rows = [line for line in shown.splitlines() if "Cold Scan" in line]
        assert len(rows) == 1 and float(rows[0].split("rows=")[1].split()[0].rstrip(")")) <= 20, shown
        assert re.search("Engine Work: .*(limit|aggregate)", shown), shown
    beyond = plan(db, "SELECT id, ts FROM s.events ORDER BY ts DESC LIMIT 60", options="ANALYZE, COSTS OFF, TIMING OFF, BUFFERS OFF, SUMMARY OFF")
    assert re.search(r"Cold Scan.*rows=20", beyond) and re.search("Engine Work: .*limit", beyond), beyond
    latest = plan(db, "SELECT id, ts FROM s.events ORDER BY ts DESC LIMIT 3", options="ANALYZE, COSTS OFF, TIMING OFF, BUFFERS OFF, SUMMARY OFF")
    assert re.search("Cold Scan.*never executed", latest), latest


# --- what is computed, or decided, once


@pytest.mark.slow
def test_a_choice_by_row_is_made_where_the_row_is(db, events):
    db.execute("CREATE TABLE s.other AS SELECT id, v || 'x' AS v FROM s.events")
    both(db, "UPDATE {t} AS t SET v = (SELECT o.v FROM s.other AS o WHERE o.id = t.id LIMIT 1) WHERE id < 7")
    both(db, "DELETE FROM {t} AS t WHERE id = (SELECT max(o.id) FROM s.other AS o WHERE o.id < 12 AND o.id > t.id - 5)")
    both(db, "UPDATE {t} AS t SET v = l.v FROM s.other AS o, LATERAL (SELECT upper(o.v) AS v LIMIT 1) AS l WHERE o.id = t.id AND t.id = 3")


@pytest.mark.slow
def test_a_name_may_be_used_again(db, archiver):
    """What was read of the first table of that name is not taken for the second's, although files may have the same names."""
    for rows in (7, 4):
        name = make(db, "s", "events", [-3, 0], rows=rows)
        archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "0")
        archiver.run(name)
        for _ in range(2):
            assert db.execute("SELECT count(*), max(id) FROM s.events").fetchone() == (2 * rows, rows)
        db.execute("SELECT coldfront.drop_iceberg_table('s', 'events', true); DROP TABLE s.events")


def test_privileges_stay_those_of_the_table(db, archiver):
    """Neither what default privileges would add, nor what the hot table had before, counts."""
    db.execute("DROP ROLE IF EXISTS tiered_reader; CREATE ROLE tiered_reader; GRANT USAGE ON SCHEMA s TO tiered_reader")
    db.execute("ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO tiered_reader")

    def may_read(relation: str) -> bool:
        return db.execute("SELECT has_table_privilege('tiered_reader', %s, 'SELECT')", [relation]).fetchone()[0]

    name = make(db, "s", "events", [-3, 0], rows=3)
    db.execute("REVOKE ALL ON s.events FROM tiered_reader; GRANT DELETE ON s.events TO tiered_reader")
    try:
        archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "0")
        archiver.run(name)
        assert not any(map(may_read, ("s.events", "s._events", "s._events_cold")))
        assert db.execute("SELECT has_table_privilege('tiered_reader', 's.events', 'DELETE')").fetchone()[0]
        db.execute("ALTER TABLE s.events DROP COLUMN d")
        assert not may_read("s.events")
        db.execute("GRANT SELECT ON s.events TO tiered_reader")
        assert may_read("s.events") and not may_read("s._events")
        db.execute("REVOKE ALL ON s.events FROM tiered_reader")
        db.execute("SELECT coldfront.drop_iceberg_table('s', 'events', true)")
        assert not may_read("s.events")
    finally:
        db.execute("ALTER DEFAULT PRIVILEGES IN SCHEMA s REVOKE ALL ON TABLES FROM tiered_reader; DROP OWNED BY tiered_reader; DROP ROLE tiered_reader")


@pytest.mark.slow
def test_a_constraint_that_old_rows_may_break_stops_archiving(db, archiver):
    name = make(db, "s", "events", [-3, 0], rows=3)
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "0")
    db.execute("ALTER TABLE s.events ADD CONSTRAINT odd CHECK (id % 2 = 1) NOT VALID")
    refused = archiver.run(name, code=1)
    assert "odd" in refused.stderr and "VALIDATE CONSTRAINT" in refused.stderr
    db.execute("DELETE FROM s.events WHERE id % 2 = 0; ALTER TABLE s.events VALIDATE CONSTRAINT odd")
    archiver.run(name)


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
def test_what_is_committed_while_a_pass_waits_is_archived(db, pg, archiver, isolation):
    """Whatever isolation the database has by default; columns may have any name."""
    name = make(db, "s", "events", [-3, 0], COLUMNS + ", sign int, content text, copy int, changes int", rows=9)
    archiver.call("register", "--table", name, "--hot-period", "1 year", "--premake", "0")
    archiver.run(name)
    archiver.call("set", "--table", name, "--hot-period", "1 month")
    late = f"ts < '{bound(db, 0)}' AND id = 3"
    db.execute(f"ALTER DATABASE {pg.pg.dbname} SET default_transaction_isolation = '{isolation}'")
    try:
        with about_to_cut_over(db, archiver, name) as (other, going):
            other.execute(f"UPDATE s.events SET v = 'late', sign = 1, content = 'c', copy = 2 WHERE {late}")
            other.commit()
            said = going.communicate(timeout=60)[1]
        assert going.returncode == 0, said
        assert db.execute(f"SELECT v, sign, content, copy FROM s.events WHERE {late}").fetchone() == ("late", 1, "c", 2)
        with pg.connect(autocommit=False) as other:
            other.execute(f"UPDATE s.events SET v = 'later' WHERE {late}")
            restore = archiver.command("restore", "--table", name, "--from", bound(db, -3))
            going = subprocess.Popen(restore, env=archiver.environment(), stderr=subprocess.PIPE, text=True)
            waits = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'coldfront-archiver' AND (wait_event_type = 'Lock' OR query ~ '_restore')"
            wait_until("the way back to begin", lambda: db.execute(waits).fetchone()[0])
            other.commit()
            said = going.communicate(timeout=60)[1]
        assert going.returncode == 0, said
        assert db.execute(f"SELECT v FROM s.events WHERE {late}").fetchone() == ("later",)
    finally:
        db.execute(f"ALTER DATABASE {pg.pg.dbname} RESET default_transaction_isolation")
