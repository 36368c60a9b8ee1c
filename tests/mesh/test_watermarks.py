"""A read with a write's token sees that write or fails with a clear error, on the primary, a standby or a peer."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator

import lake
import psycopg
import pyarrow
import pytest
from gate import Gate
from probe import Running, create, drop, fails
from stack import Postgres, Stack, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# Rows are drained when a test says so.
STACK_SETTINGS = {"coldfront.drain_ms": "0"}
NAMES = itertools.count(1)
LAST = "SELECT coldfront.last_watermark()"


@pytest.fixture
def db(own_stack):
    with own_stack.connect() as db:
        yield db


@pytest.fixture(params=["lake", "wal"])
def t(request, own_stack, db):
    """An empty relation on each write path."""
    schema = f"w{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    create(db, schema, "t", "id bigint")
    db.execute("SELECT coldfront.set_write_path(%s, 't', %s)", [schema, request.param])
    yield f"{schema}.t"
    drop(own_stack, schema, "t")


@pytest.fixture(scope="module")
def standby(own_stack) -> Iterator[Postgres]:
    standby = own_stack.pg.base_backup("standby", "-R")
    standby.start()
    yield standby
    standby.kill()


def value(db: psycopg.Connection, sql: str, *parameters: object) -> object:
    return db.execute(sql, parameters or None).fetchone()[0]


def numbers(db: psycopg.Connection, table: str) -> tuple[int, ...]:
    """As this server knows, as the catalog has it, as this session was served."""
    return tuple(value(db, f"SELECT coldfront.{name}('{table}')") for name in ("head", "head_from_catalog", "served_watermark"))


def pause(reader: psycopg.Connection) -> None:
    reader.execute("SELECT pg_wal_replay_pause()")
    wait_until("replay to pause", lambda: value(reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'"))


@pytest.mark.slow(keep=1)
def test_numbers_grow_with_committed_changes(own_stack, db, t):
    assert value(db, f"SELECT coldfront.served_watermark('{t}')") is None
    seen = []
    for number in range(3):
        db.execute(f"INSERT INTO {t} VALUES ({number})")
        committed = value(db, f"SELECT coldfront.head_from_catalog('{t}')")
        with own_stack.connect() as reader:
            assert value(reader, f"SELECT count(*) FROM {t}") == number + 1
            head, newest, served = numbers(reader, t)
            assert committed <= served <= newest and committed <= head <= newest
        seen.append(committed)
    assert seen == sorted(set(seen))
    fails(db, "SELECT coldfront.head('pg_class')", "42P01")
    relation = value(db, "SELECT %s::regclass::oid", t)
    db.execute("SET ROLE pg_monitor")
    for name in "head", "head_from_catalog", "served_watermark":
        fails(db, f"SELECT coldfront.{name}({relation})", "42501")
    db.execute("RESET ROLE")


def test_tokens_are_compared(own_stack, db, t):
    with own_stack.connect() as fresh:
        assert value(fresh, LAST) is None
    db.execute(f"INSERT INTO {t} VALUES (1)")
    first = value(db, LAST)
    with db.transaction():
        db.execute(f"INSERT INTO {t} VALUES (2)")
        # This need not equal the first token, because a read that prunes a page advances the session's position too.
        uncommitted = value(db, LAST)
    second = value(db, LAST)
    covers = "SELECT coldfront.watermark_covers(%s, %s)"
    assert [value(db, covers, *pair) for pair in ((second, first), (first, second), (first, first), (uncommitted, second))] == [True, False, True, False]
    fails(db, covers, "22023", params=[first, "yesterday"])
    fails(db, "SET coldfront.min_watermark = 'yesterday'", "22023")
    elsewhere = "-".join(["cf2", "1", *second.split("-")[2:]])
    fails(db, covers, "22023", params=[first, elsewhere])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("read", ["SELECT sum(id) FROM {t}", "SELECT id FROM {t} WHERE id + random() > 0"], ids=["whole", "scan"])
def test_a_standby_goes_on_showing_what_it_showed(own_stack, db, standby, read):
    """The lake has a commit, and PostgreSQL waits to hear of it, when a standby reads; then it learns of the transaction."""
    schema = f"w{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    create(db, schema, "t", "id bigint")
    db.execute(f"INSERT INTO {schema}.t VALUES (1)")
    read = read.format(t=f"{schema}.t")
    with standby.connect() as reader, standby.connect() as fresh, own_stack.connect() as writer, Gate(own_stack.weed.ports["iceberg"]) as gate:
        wait_until("the standby to read", lambda: reader.execute(read).fetchall() == [(1,)])
        pause(fresh)
        writer.execute(f"SET coldfront.lakekeeper_endpoint = 'http://127.0.0.1:{gate.port}'")
        gate.hold_answer(b"/commit")
        update = Running(writer, f"UPDATE {schema}.t SET id = 2")
        assert gate.held.wait(60)
        wait_until("the standby to see the lake's commit", lambda: reader.execute(read).fetchall() == [(2,)])
        written = value(db, "SELECT pg_logical_emit_message(true, '', '')")
        fresh.execute("SELECT pg_wal_replay_resume()")
        wait_until("the standby to replay", lambda: value(fresh, "SELECT pg_last_wal_replay_lsn() >= %s", written))
        assert fresh.execute(read).fetchall() == [(2,)]
        assert reader.execute(read).fetchall() == [(2,)]
        gate.open()
        update.join()
        wait_until("the standby to see the commit", lambda: fresh.execute(read).fetchall() == [(2,)])
    drop(own_stack, schema, "t")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("how", ["SET", "transaction", "connection"])
def test_a_standby_shows_what_a_token_stands_for(db, standby, t, how):
    """It waits for it, and the snapshot is one from after the wait."""
    db.execute(f"INSERT INTO {t} VALUES (1)")
    count = f"SELECT count(*) FROM {t}"
    with standby.connect() as control:
        wait_until("the standby to read", lambda: value(control, count) == 1)
        pause(control)
        db.execute(f"INSERT INTO {t} VALUES (2)")
        token = value(db, LAST)
        options = f"-c coldfront.min_watermark={token}" if how == "connection" else ""
        with standby.connect(options=options) as reader:

            def read(reader: psycopg.Connection, sql: str) -> int:
                if how == "SET":
                    reader.execute(f"SET coldfront.min_watermark = '{token}'")
                if how == "transaction":
                    with reader.transaction():
                        reader.execute("SELECT coldfront.at_least(%s)", [token])
                        return value(reader, sql)
                return value(reader, sql)

            reading = Running(reader, count, read)
            wait_until("it to wait", lambda: value(control, "SELECT wait_event_type FROM pg_stat_activity WHERE pid = %s", reading.pid) == "Extension")
            assert reading.running
            control.execute("SELECT pg_wal_replay_resume()")
            assert reading.works() == 2
            with reader.transaction():
                reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                assert value(reader, count) == 2


def test_a_standby_that_stays_behind_says_how_far_it_is(db, standby, t):
    with standby.connect() as reader:
        pause(reader)
        db.execute(f"INSERT INTO {t} VALUES (1)")
        token = value(db, LAST)
        reader.execute("SET coldfront.watermark_timeout_ms = 50")
        error = fails(reader, f"SET coldfront.min_watermark = '{token}'", "57014")
        assert "replayed up to" in error.diag.message_detail
        fails(reader, "SELECT coldfront.at_least(%s)", "57014", params=[token])
        assert value(reader, "SHOW coldfront.min_watermark") == "", "a SET that failed leaves nothing"
        with reader.transaction():
            reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            reader.execute("SELECT 1")
            reader.execute("SELECT pg_wal_replay_resume()")
            reader.execute("SET coldfront.watermark_timeout_ms = 60000")
            with pytest.raises(psycopg.errors.SerializationFailure), reader.transaction():
                reader.execute(f"SET LOCAL coldfront.min_watermark = '{token}'")


@pytest.mark.slow(keep=1)
def test_a_session_never_goes_back(own_stack, db, standby, t):
    """On the primary and on the standby, while rows are written and drained."""
    done, wrong = threading.Event(), []

    def read(server: Postgres | Stack) -> None:
        with server.connect() as reader:
            last = 0
            while not done.is_set():
                try:
                    now = value(reader, f"SELECT count(*) FROM {t}")
                except psycopg.errors.SerializationFailure as error:
                    wrong.append(error)
                    return
                if now < last:
                    wrong.append((last, now))
                last = now

    with standby.connect() as reader:
        wait_until("the standby to know the table", lambda: value(reader, f"SELECT count(*) FROM {t}") == 0)
    readers = [threading.Thread(target=read, args=(server,)) for server in (own_stack, standby)]
    for reader in readers:
        reader.start()
    is_drained = value(db, "SELECT coldfront._write_path(%s) = 'wal'", t)
    for number in range(30):
        db.execute(f"INSERT INTO {t} VALUES ({number})")
        if is_drained and number % 5 == 0:
            db.execute("SELECT coldfront.drain(%s)", [t])
    done.set()
    for reader in readers:
        reader.join()
    assert wrong == []


@pytest.mark.slow(keep=1)
def test_what_other_programs_commit_is_seen_by_the_next_read(own_stack, db, t):
    assert value(db, f"SELECT count(*) FROM {t}") == 0
    reference = value(db, "SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = %s", t.split(".")[0])
    table = lake.load(lake.catalog(own_stack.environment()), reference)
    for number in range(1, 4):
        table.append(pyarrow.table({"id": [number]}))
        assert value(db, f"SELECT count(*) FROM {t}") == number


def test_tokens_of_the_first_format(db, standby, t):
    """They name no tables, so another server cannot wait for their undrained rows."""
    db.execute(f"INSERT INTO {t} VALUES (1)")
    _, server, timeline, position, *_, place = value(db, LAST).split("-")
    assert place == value(db, "SELECT coldfront._write_path(%s)", t)
    released = f"cf1-{server}-{timeline}-{position}-{place}"
    assert value(db, "SELECT coldfront.watermark_covers(%s, %s)", value(db, LAST), released)
    with standby.connect(options=f"-c coldfront.min_watermark={released}") as reader:
        reader.execute("SELECT")
        assert value(reader, f"SELECT count(*) FROM {t}") == 1
    db.execute(f"SET coldfront.min_watermark = 'cf1-1-{timeline}-{position}-lake'")
    fails(db, f"SET coldfront.min_watermark = 'cf1-1-{timeline}-{position}-wal'", "55000")


def test_a_standby_behind_drains_reads_its_own_state(db, standby):
    db.execute("CREATE TABLE behind (id int) USING iceberg; INSERT INTO behind VALUES (1), (2)")
    db.execute("SELECT coldfront.drain('behind'); DELETE FROM behind WHERE id = 1; INSERT INTO behind VALUES (3)")
    with standby.connect() as reader:
        reader.execute(f"SET coldfront.min_watermark = '{value(db, LAST)}'")
        pause(reader)
        try:
            for number in (4, 5):
                db.execute(f"UPDATE behind SET id = {number}")
                db.execute("SELECT coldfront.drain('behind')")
                assert reader.execute("SELECT id FROM behind ORDER BY id").fetchall() == [(2,), (3,)]
        finally:
            reader.execute("SELECT pg_wal_replay_resume()")


@pytest.mark.slow
def test_a_token_of_a_lost_state_is_refused(own_stack, db, t):
    """A standby that takes over honours the tokens of what it has received, and no others."""
    db.execute(f"INSERT INTO {t} VALUES (1)")
    kept = value(db, LAST)
    heir = own_stack.pg.base_backup(f"heir_of_{t.split('.')[0]}", "-R")
    heir.start()
    try:
        with heir.connect() as after:
            after.execute(f"SET coldfront.min_watermark = '{kept}'")
            # It hears of nothing more.
            after.execute("ALTER SYSTEM SET primary_conninfo = ''")
            after.execute("SELECT pg_reload_conf()")
            wait_until("it to be alone", lambda: value(after, "SELECT count(*) FROM pg_stat_wal_receiver") == 0)
            db.execute(f"INSERT INTO {t} VALUES (2)")
            lost = value(db, LAST)
            after.execute("RESET coldfront.min_watermark")
            assert value(after, "SELECT pg_promote()")
            after.execute(f"SET coldfront.min_watermark = '{kept}'")
            fails(after, f"SET coldfront.min_watermark = '{lost}'", "55000")
    finally:
        heir.kill()
