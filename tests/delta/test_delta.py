"""On the `wal` write path, rows are written to PostgreSQL first and drained to the lake exactly once."""

from __future__ import annotations

import itertools
import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import lake
import psycopg
import pytest
from compact import Compactor
from probe import Running, create, drop, fails, kill_engine, wait_for_engine, waits_for
from pyiceberg.table import Table
from stack import Stack, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# Rows are drained when a test says so.
STACK_SETTINGS = {"coldfront.drain_ms": "0"}
NAMES = itertools.count(1)
COLUMNS = "id bigint, v text, n numeric(12,2), ts timestamptz"
ROWS = "SELECT g, 'v' || g % 7, g / 4.0, timestamptz '2024-01-01' + g * interval '1 hour' FROM generate_series({}, {}) AS g"


@pytest.fixture
def db(own_stack, gates):
    with own_stack.connect() as db:
        yield db
    gates.reset()


@pytest.fixture
def t(own_stack, db):
    """An empty relation on the path wal."""
    schema = f"d{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    create(db, schema, "t", COLUMNS)
    db.execute("SELECT coldfront.set_write_path(%s, 't', 'wal')", [schema])
    yield f"{schema}.t"
    drop(own_stack, schema, "t")


def insert(db: psycopg.Connection, table: str, first: int, last: int) -> None:
    db.execute(f"INSERT INTO {table} {ROWS.format(first, last)}")


def drain(db: psycopg.Connection, table: str) -> int:
    return db.execute("SELECT coldfront.drain(%s)", [table]).fetchone()[0]


def in_lake(stack: Stack, db: psycopg.Connection, table: str) -> list[int]:
    """What another engine reads."""
    schema, name = table.split(".")
    reference = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE (schema_name, table_name) = (%s, %s)", [schema, name]).fetchone()[0]
    return sorted(load(stack, reference).scan(selected_fields=("id",)).to_arrow()["id"].to_pylist())


def load(stack: Stack, reference: str) -> Table:
    return lake.load(lake.catalog(stack.environment()), reference)


QUERIES = [
    "SELECT * FROM {t} ORDER BY id",
    "SELECT count(*), sum(id), min(ts), max(n), avg(n) FROM {t}",
    "SELECT v, count(*), sum(n) FROM {t} WHERE id > 7 GROUP BY v ORDER BY v",
    "SELECT count(*) FROM {t} WHERE v = 'v3' AND n > 1",
    "SELECT id FROM {t} WHERE ts >= '2024-01-01 20:00+00' ORDER BY ts DESC LIMIT 3",
    "SELECT id FROM {t} ORDER BY v, id DESC LIMIT 4 OFFSET 2",
    "SELECT a.id, b.id FROM {t} AS a JOIN {t} AS b ON b.id = a.id + 20 ORDER BY 1",
    "SELECT id, (SELECT count(*) FROM {t} AS o WHERE o.v = t.v AND o.id < t.id) FROM {t} AS t WHERE id % 5 = 0 ORDER BY id",
    "SELECT g FROM generate_series(1, 45) AS g WHERE NOT EXISTS (SELECT FROM {t} WHERE id = g) ORDER BY g",
    "SELECT count(*) FROM {t} WHERE false",
]


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
def test_files_and_delta_are_one(db, t, isolation):
    db.execute(f"CREATE TABLE {t}_heap AS SELECT * FROM {t}")
    for first, last, drained in [(1, 20, 20), (21, 30, 0), (31, 40, 20)]:
        for table in (t, f"{t}_heap"):
            insert(db, table, first, last)
        if drained:
            assert drain(db, t) == drained
        with db.transaction():
            db.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
            for query in QUERIES:
                assert db.execute(query.format(t=t)).fetchall() == db.execute(query.format(t=f"{t}_heap")).fetchall(), query
    assert drain(db, t) == 0


def test_a_write_is_an_ordinary_transaction(own_stack, db, t):
    """Savepoints, caught errors, COPY, two writers at once, PREPARE; and nothing of it needs the engine."""
    db.execute(f"BEGIN; INSERT INTO {t} (id) VALUES (1); SAVEPOINT a; INSERT INTO {t} (id) VALUES (2)")
    with own_stack.connect() as other:
        other.execute(f"INSERT INTO {t} (id) VALUES (3)")
    db.execute(f"ROLLBACK TO a; INSERT INTO {t} (id) VALUES (4)")
    db.execute(f"DO $$ BEGIN INSERT INTO {t} (id) VALUES (5); PERFORM 1 / 0; EXCEPTION WHEN division_by_zero THEN INSERT INTO {t} (id) VALUES (6); END $$")
    with db.cursor().copy(f"COPY {t} (id, v) FROM STDIN") as copy:
        copy.write(b"7\tseven\n8\t\\N\n")
    assert [row[0] for row in db.execute(f"SELECT id FROM {t} ORDER BY id")] == [1, 3, 4, 6, 7, 8]
    db.execute("COMMIT")
    assert db.execute(f"INSERT INTO {t} (id, v) VALUES (9, 'x') RETURNING v || id").fetchone() == ("x9",)
    assert drain(db, t) == 7
    assert in_lake(own_stack, db, t) == [1, 3, 4, 6, 7, 8, 9]


def test_what_the_lake_cannot_hold_is_refused_at_once(db, t):
    """Or it would stop every later drain."""
    fails(db, f"INSERT INTO {t} (id, n) VALUES (1, 1), (2, 'NaN')", "22003")
    fails(db, f"INSERT INTO {t} (ts) VALUES ('infinity')", "22008")
    assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (0,)


def test_rows_in_the_delta_are_kept(db, t):
    insert(db, t, 1, 3)
    fails(db, f'DROP TABLE coldfront_delta."{t}"', "0A000")
    fails(db, f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT coldfront.drain('{t}')", "25001")
    db.execute("ROLLBACK")
    assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (3,)


CHANGES = [
    "UPDATE {t} SET v = 'x', n = n + 1 WHERE id % 3 = 0",
    "UPDATE {t} SET id = id + 100 WHERE v = 'x' AND id < 10",
    "DELETE FROM {t} WHERE id IN (SELECT id FROM {t} WHERE id % 5 = 0)",
    "UPDATE {t} AS a SET v = b.v || '!' FROM {t} AS b WHERE b.id = a.id + 1",
    "UPDATE {t} SET n = 0 WHERE v LIKE '%!'",
    "DELETE FROM {t} WHERE n = 0 AND id > 15",
    "INSERT INTO {t} SELECT id + 1000, v, n, ts FROM {t} WHERE id % 7 = 1",
]


@pytest.mark.slow
@pytest.mark.parametrize("drained", ["before", "between", "never"])
def test_changes_are_those_of_a_heap(own_stack, db, t, drained):
    insert(db, t, 1, 20)
    if drained != "never":
        drain(db, t)
    insert(db, t, 21, 25)
    db.execute(f"CREATE TABLE {t}_heap AS SELECT * FROM {t}")
    for number, change in enumerate(CHANGES):
        counts = [db.execute(change.format(t=table)).rowcount for table in (t, f"{t}_heap")]
        assert counts[0] == counts[1], change
        for query in QUERIES:
            assert db.execute(query.format(t=t)).fetchall() == db.execute(query.format(t=f"{t}_heap")).fetchall(), (change, query)
        if drained == "between" and number % 2:
            drain(db, t)
    drain(db, t)
    ids = [row[0] for row in db.execute(f"SELECT id FROM {t}_heap ORDER BY id")]
    assert in_lake(own_stack, db, t) == ids == [row[0] for row in db.execute(f"SELECT id FROM {t} ORDER BY id")]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("where", ["files", "delta"])
def test_writers_meet_at_a_row(own_stack, db, t, where):
    """On another row nobody waits; on the same one the second goes on with what the first has left."""
    insert(db, t, 1, 4)
    if where == "files":
        drain(db, t)
    with own_stack.connect() as other, own_stack.connect() as watcher:
        db.execute(f"BEGIN; UPDATE {t} SET n = 100 WHERE id = 1; DELETE FROM {t} WHERE id = 2; SELECT FROM {t} WHERE id = 3 FOR UPDATE")
        other.execute(f"UPDATE {t} SET n = 40 WHERE id = 4")
        waiting = Running(other, f"UPDATE {t} SET n = n + 1 WHERE id = 1")
        waits_for(watcher, waiting.pid, "Lock")
        db.execute("COMMIT")
        assert waiting.works().rowcount == 1
        db.execute(f"BEGIN; UPDATE {t} SET v = 'gone' WHERE id = 1; UPDATE {t} SET n = 30 WHERE id = 3")
        waiting = Running(other, f"DELETE FROM {t} WHERE v <> 'gone' RETURNING id, n")
        waits_for(watcher, waiting.pid, "Lock")
        db.execute("COMMIT")
        assert sorted(waiting.works().fetchall()) == [(3, 30), (4, 40)]
        assert db.execute(f"SELECT id, v, n FROM {t}").fetchall() == [(1, "gone", 101)]
        db.execute(f"BEGIN; UPDATE {t} SET v = 'kept' WHERE id = 1; SAVEPOINT s; DELETE FROM {t}; ROLLBACK TO s")
        waiting = Running(other, f"SELECT v, n FROM {t} FOR UPDATE")
        waits_for(watcher, waiting.pid, "Lock")
        db.execute("COMMIT")
        assert waiting.works().fetchall() == [("kept", 101)]
        other.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM {t}")
        db.execute(f"UPDATE {t} SET n = 7")
        fails(other, f"UPDATE {t} SET n = 8", "40001")
        other.execute("ROLLBACK")
    drain(db, t)
    assert db.execute(f"SELECT id, v, n FROM {t}").fetchall() == [(1, "kept", 7)]


@pytest.mark.slow
def test_no_update_is_lost(own_stack, db, t):
    """Four sessions count, while drains move the counters."""
    insert(db, t, 1, 3)
    db.execute(f"UPDATE {t} SET n = 0")
    turns, errors = 6, []

    def count(row: int) -> None:
        with own_stack.connect() as session:
            for _ in range(turns):
                try:
                    session.execute(f"UPDATE {t} SET n = n + 1 WHERE id = {row % 3 + 1}")
                except psycopg.Error as error:
                    errors.append(error)

    counters = [threading.Thread(target=count, args=(row,)) for row in range(4)]
    for counter in counters:
        counter.start()
    while any(counter.is_alive() for counter in counters):
        drain(db, t)
    assert errors == []
    assert db.execute(f"SELECT id, n FROM {t} ORDER BY id").fetchall() == [(1, 2 * turns), (2, turns), (3, turns)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("reader", ["cursor", "transaction"])
def test_a_drain_changes_nothing_for_those_who_read(own_stack, db, t, reader):
    insert(db, t, 1, 5)
    drain(db, t)
    insert(db, t, 6, 9)
    with own_stack.connect() as other:
        if reader == "cursor":
            db.execute(f"BEGIN; DECLARE c CURSOR FOR SELECT id FROM {t}")
        else:
            db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        drain(other, t)
        insert(other, t, 10, 12)
        drain(other, t)
        rows = db.execute("FETCH ALL FROM c" if reader == "cursor" else f"SELECT id FROM {t}").fetchall()
    assert sorted(row[0] for row in rows) == list(range(1, 10))
    db.execute("COMMIT")
    assert db.execute(f"SELECT count(*), count(DISTINCT id) FROM {t}").fetchone() == (12, 12)


def test_readers_and_writers_beside_drains(own_stack, db, t):
    """Each reader sees all rows of a transaction, or none, and each of them once."""
    done, wrong = threading.Event(), []

    def write(writer: int) -> None:
        with own_stack.connect() as session:
            for turn in range(60):
                session.execute(f"INSERT INTO {t} (id, v) SELECT {writer * 1000 + turn}, g FROM generate_series(1, 3) AS g")

    def read() -> None:
        with own_stack.connect() as session:
            while not done.is_set():
                wrong.extend(session.execute(f"SELECT id, count(*) FROM {t} GROUP BY id HAVING count(*) <> 3").fetchall())

    writers = [threading.Thread(target=write, args=(writer,)) for writer in range(3)]
    readers = [threading.Thread(target=read) for _ in range(2)]
    for thread in writers + readers:
        thread.start()
    moved = 0
    while any(writer.is_alive() for writer in writers):
        moved += drain(db, t)
    moved += drain(db, t)
    done.set()
    for thread in writers + readers:
        thread.join()
    assert wrong == [] and moved == 3 * 60 * 3
    assert len(in_lake(own_stack, db, t)) == moved


COMMIT = b"/transactions/commit"


def kill_server(stack: Stack) -> None:
    stack.pg.kill()
    stack.pg.start()


def kill_engine_alone(stack: Stack) -> None:
    kill_engine(stack)
    wait_for_engine(stack)


@pytest.mark.slow
@pytest.mark.parametrize("kill", [kill_server, kill_engine_alone])
@pytest.mark.parametrize("reached", [True, False], ids=["the lake has committed", "the lake has not heard of it"])
def test_a_drain_that_is_killed(own_stack, db, gates, t, kill: Callable[[Stack], None], reached: bool):
    """The rows are there once at every moment, and after the next drain too, whoever asks."""
    insert(db, t, 1, 5)
    drain(db, t)
    insert(db, t, 6, 9)
    (gates.catalog.hold_answer if reached else gates.catalog.hold)(COMMIT)
    victim = own_stack.connect()
    draining = Running(victim, f"SELECT coldfront.drain('{t}')")
    assert gates.catalog.held.wait(30)
    whole = f"SELECT count(*), count(DISTINCT id), sum(id) FROM {t}"
    kill(own_stack)
    gates.catalog.close()
    gates.reset()
    draining.join(60)
    with own_stack.connect() as after:
        assert after.execute(whole).fetchone() == (9, 9, 45)
        insert(after, t, 10, 11)
        assert after.execute(whole).fetchone() == (11, 11, 66)
        assert drain(after, t) == 2
        assert after.execute(whole).fetchone() == (11, 11, 66)
        assert in_lake(own_stack, after, t) == list(range(1, 12))
        insert(after, t, 12, 12)
        assert drain(after, t) == 1
        assert in_lake(own_stack, after, t) == list(range(1, 13))


@pytest.mark.slow
def test_writers_that_queue_behind_its_drain_do_not_starve_the_compactor(own_stack, db, t, tmp_path):
    for first in range(1, 30, 5):
        insert(db, t, first, first + 4)
        drain(db, t)
    compactor = Compactor(own_stack, tmp_path)
    reference = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = %s", [t.split(".")[0]]).fetchone()[0]
    with own_stack.connect() as holder, own_stack.connect() as writer, ThreadPoolExecutor() as pool:
        with holder.transaction():
            # The compactor gets the lock on the rows at once, and then waits for this one in its drain.
            db.execute(f"DELETE FROM {t} WHERE id = 2")
            holder.execute("SELECT coldfront._share_lock(hashtextextended('coldfront_commit:' || %s, 0))", [reference])
            compaction = pool.submit(compactor.compact, t)
            compactor.waits_for_turn(db)
            update = Running(writer, f"UPDATE {t} SET n = 1 WHERE id = 1")
            waits_for(db, update.pid, "Lock")
        compaction.result()
        assert update.works().rowcount == 1
    assert len(list(load(own_stack, reference).scan().plan_files())) == 1


@pytest.mark.slow
def test_the_compactor_knows_changed_rows(own_stack, db, t, tmp_path):
    """They are known by where they stand in the files that it replaces."""
    for first in range(1, 30, 5):
        insert(db, t, first, first + 4)
        drain(db, t)
    db.execute(f"UPDATE {t} SET v = 'new' WHERE id % 2 = 0; DELETE FROM {t} WHERE id % 3 = 0")
    rows = db.execute(f"SELECT * FROM {t} ORDER BY id").fetchall()
    compactor = Compactor(own_stack, tmp_path)
    reference = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = %s", [t.split(".")[0]]).fetchone()[0]
    with own_stack.connect() as other:
        other.execute("SELECT coldfront._drain_changes(%s)", [reference])
        db.execute(f"UPDATE {t} SET n = 1 WHERE id = 1")
        fails(other, f"SELECT coldfront._claim_iceberg_external('{reference}')", "55006")
    files = len(list(load(own_stack, reference).scan().plan_files()))
    compactor.compact(t)
    assert len(list(load(own_stack, reference).scan().plan_files())) < files
    rows = [(*row[:2], 1, row[3]) if row[0] == 1 else row for row in rows]
    assert db.execute(f"SELECT * FROM {t} ORDER BY id").fetchall() == rows
    db.execute(f"DELETE FROM {t} WHERE id = 2")
    drain(db, t)
    assert in_lake(own_stack, db, t) == [row[0] for row in rows if row[0] != 2]


def test_back_to_the_path_lake(own_stack, db, t):
    schema, name = t.split(".")
    insert(db, t, 1, 9)
    with own_stack.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        db.execute("SELECT coldfront.set_write_path(%s, %s, 'lake')", [schema, name])
        # Neither the files of its time nor the delta have the rows.
        fails(old, f"SELECT * FROM {t}", "40001")
    db.execute(f"UPDATE {t} SET v = 'x' WHERE id < 3")
    assert db.execute(f"SELECT count(*), count(*) FILTER (WHERE v = 'x') FROM {t}").fetchone() == (9, 2)
    assert in_lake(own_stack, db, t) == list(range(1, 10))
    fails(db, f"SELECT coldfront.drain('{t}')", "55000")
    fails(db, f"SELECT coldfront.set_write_path('{schema}', '{name}', 'fast')", "22023")
    fails(db, f"SELECT coldfront.set_write_path('{schema}', 'none', 'wal')", "42P01")


@pytest.mark.slow
def test_a_standby_that_lags_behind(own_stack, db, t):
    """The lake has what it has yet to replay: it does not count rows twice."""
    insert(db, t, 1, 5)
    drain(db, t)
    insert(db, t, 6, 9)
    standby = own_stack.pg.base_backup("standby", "-R")
    standby.start()
    try:
        with standby.connect() as reader:
            count = f"SELECT count(*) FROM {t}"
            wait_until("the standby to read", lambda: reader.execute(count).fetchone() == (9,))
            reader.execute("SELECT pg_wal_replay_pause()")
            wait_until("replay to pause", lambda: reader.execute("SELECT pg_get_wal_replay_pause_state() = 'paused'").fetchone()[0])
            drain(db, t)
            assert reader.execute(count).fetchone() == (9,)
            assert sorted(reader.execute(f"SELECT id FROM {t}")) == [(n,) for n in range(1, 10)]
            reader.execute("SELECT pg_wal_replay_resume()")
            wait_until("the standby to read", lambda: reader.execute(count).fetchone() == (9,))
    finally:
        standby.kill()


@pytest.mark.slow
def test_create_table_using_iceberg(own_stack, db):
    """As PostgreSQL makes a table: serial, defaults, CHECK, LIKE, AS SELECT."""
    schema = f"d{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
    db.execute(
        "CREATE TABLE a (id bigserial, ts timestamptz NOT NULL DEFAULT now(), v varchar(9) DEFAULT 'x', w int GENERATED ALWAYS AS (length(v)) STORED,"
        " CONSTRAINT short CHECK (v <> 'bad')) USING iceberg WITH (partition_by = 'month(ts), bucket(4, id)')"
    )
    assert db.execute("INSERT INTO a (v) VALUES ('one'), (DEFAULT) RETURNING id, v, w").fetchall() == [(1, "one", 3), (2, "x", 1)]
    assert fails(db, "INSERT INTO a (v) VALUES ('bad')", "23514").diag.constraint_name == "short"
    fails(db, "INSERT INTO a (ts) VALUES (NULL)", "23502")
    db.execute("CREATE TABLE IF NOT EXISTS a (other int) USING iceberg")
    db.execute("CREATE TABLE b (LIKE a) USING iceberg")
    db.execute("INSERT INTO b SELECT * FROM a")
    assert db.execute("CREATE TABLE c USING iceberg AS SELECT id, v FROM b").statusmessage == "SELECT 2"
    assert db.execute("SELECT * FROM c ORDER BY id").fetchall() == [(1, "one"), (2, "x")]
    assert drain(db, f"{schema}.c") == 2
    assert in_lake(own_stack, db, f"{schema}.c") == [1, 2]
    db.execute("BEGIN; CREATE TABLE d (id int) USING iceberg; ROLLBACK")
    for refused in ("TABLE d (id int, EXCLUDE (id WITH =))", "TEMP TABLE d (id int)", "TABLE d (id regclass)"):
        message = fails(db, f"CREATE {refused} USING iceberg", "0A000").diag.message_primary
        assert not re.search(r"table \d", message), "a table has a name"
    assert db.execute("SELECT table_name FROM coldfront.tiered_views WHERE schema_name = %s ORDER BY 1", [schema]).fetchall() == [("a",), ("b",), ("c",)]
    for table in "abc":
        db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, table])
    assert db.execute("SELECT relname FROM pg_class WHERE relnamespace = %s::regnamespace", [schema]).fetchall() == []
    db.execute("RESET search_path")


def test_a_relation_goes_with_its_delta(own_stack, db):
    schema = f"d{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    create(db, schema, "t", "id bigint")
    db.execute("SELECT coldfront.set_write_path(%s, 't', 'wal')", [schema])
    db.execute(f"INSERT INTO {schema}.t VALUES (1)")
    fails(db, f"SELECT coldfront.drop_iceberg_table('{schema}', 't', false)", "55000")
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 't', true)", [schema])
    assert db.execute("SELECT count(*) FROM pg_class WHERE relname = %s", [f"{schema}.t"]).fetchone() == (0,)


@pytest.mark.slow
def test_a_copy_of_an_older_state(own_stack, db, t):
    """The original has drained since what waited when the copy was made: nothing is counted twice."""
    schema, name = t.split(".")
    insert(db, t, 1, 5)
    drain(db, t)
    insert(db, t, 6, 9)
    copy = own_stack.pg.base_backup("copy")
    count = f"SELECT count(*) FROM {t}"
    copy.start()
    try:
        with copy.connect() as reader:
            assert reader.execute(count).fetchone() == (9,)
            db.execute(f"UPDATE {t} SET v = 'new' WHERE id = 6")
            drain(db, t)
            fails(reader, f"SELECT coldfront.drain('{t}')", "55000")
            assert reader.execute(count).fetchone() == (9,)
            assert reader.execute(f"SELECT id FROM {t} WHERE v = 'new'").fetchall() == []
        copy.kill()
        copy.start()
        with copy.connect() as reader:
            assert reader.execute(count).fetchone() == (9,)
            reader.execute("SELECT coldfront.take_over(%s, %s, 'lake')", [schema, name])
            assert reader.execute(f"SELECT count(*), count(*) FILTER (WHERE v = 'new') FROM {t}").fetchone() == (9, 1)
            aside = reader.execute("SELECT format('%%I.%%I', schemaname, tablename) FROM pg_tables WHERE schemaname = %s", [schema]).fetchone()[0]
            assert [row[0] for row in reader.execute(f"SELECT id FROM {aside} ORDER BY id").fetchall()] == [6, 7, 8, 9]
            insert(reader, t, 10, 11)
        copy.kill()
        copy.start()
        with copy.connect() as reader:
            assert reader.execute(count).fetchone() == (11,)
            assert drain(reader, t) == 2
            assert reader.execute(count).fetchone() == (11,)
    finally:
        copy.kill()
    assert db.execute(count).fetchone() == (9,)
    db.execute("SELECT coldfront.take_over(%s, %s, 'lake')", [schema, name])
    assert db.execute(count).fetchone() == (11,)


@pytest.mark.slow
def test_a_restored_dump_has_the_rows_that_waited(own_stack, db, t):
    """The server that it is from is gone; otherwise it may not go on with the same tables."""
    insert(db, t, 1, 5)
    drain(db, t)
    insert(db, t, 6, 9)
    pg = own_stack.pg
    where = ("-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user)
    dump = str(pg.data / "dump.sql")
    pg.tool("pg_dump", *where, "-f", dump, pg.dbname)
    db.execute("CREATE DATABASE restored")
    try:
        pg.tool("psql", *where, "-v", "ON_ERROR_STOP=1", "-f", dump, "restored")
        with own_stack.connect(dbname="restored") as restored:
            own_stack.give_secrets(restored)
            assert restored.execute(f"SELECT count(*), max(id) FROM {t}").fetchone() == (9, 9)
    finally:
        db.execute("DROP DATABASE restored (FORCE)")
