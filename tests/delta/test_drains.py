"""Tests the conditions that trigger a drain: age, row count, size, and a COMMIT that waits for the lake."""

from __future__ import annotations

import itertools
import re
import sys
import threading
import time

import lake
import psycopg
import pytest
from metrics import scrape
from probe import Running, create, drop
from stack import REPO, Stack, free_port, wait_until

sys.path.insert(0, str(REPO / "tests/torture/delta"))

from torture_delta import torture  # noqa: E402

pytestmark = pytest.mark.coldfront
# Nothing is old enough to be drained for its age alone.
HTTP = f"127.0.0.1:{free_port()}"
STACK_SETTINGS = {"coldfront.drain_ms": "1h", "coldfront.engine_metrics_listen": HTTP}
NAMES = itertools.count(1)
STATUS = "SELECT undrained_rows, undrained_bytes, undrained_for IS NOT NULL, drain_held_up_by, drains, drain_seconds > 0 FROM coldfront.stat_relations"


@pytest.fixture
def db(own_stack):
    with own_stack.connect() as db:
        yield db


@pytest.fixture
def t(own_stack, db):
    """An empty relation on the path wal."""
    schema = f"r{next(NAMES)}"
    db.execute(f"CREATE SCHEMA {schema}")
    create(db, schema, "t", "id bigint, v text")
    db.execute("SELECT coldfront.set_write_path(%s, 't', 'wal')", [schema])
    yield f"{schema}.t"
    drop(own_stack, schema, "t")


@pytest.fixture
def setting(own_stack):
    """Sets settings of the server for one test."""

    def change(*statements: str) -> None:
        with own_stack.connect() as db:
            for statement in (*statements, "SELECT pg_reload_conf()"):
                db.execute(statement)

    changed = []

    def set_to(name: str, value: str) -> None:
        changed.append(name)
        change(f"ALTER SYSTEM SET {name} = '{value}'")

    yield set_to
    change(*(f"ALTER SYSTEM RESET {name}" for name in changed))


def in_lake(stack: Stack, table: str) -> int:
    """Rows that another engine reads."""
    with stack.connect() as db:
        reference = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = %s", [table.split(".")[0]]).fetchone()[0]
    return lake.load(lake.catalog(stack.environment()), reference).scan(selected_fields=("id",)).to_arrow().num_rows


def status(db: psycopg.Connection, table: str) -> tuple:
    return db.execute(f"{STATUS} WHERE schema_name = %s", [table.split(".")[0]]).fetchone()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "limit", "width"), [("coldfront.drain_rows", "50", 1), ("coldfront.drain_mb", "1MB", 30_000)])
def test_a_large_delta_is_drained_without_delay(own_stack, db, t, setting, name, limit, width):
    db.execute(f"INSERT INTO {t} SELECT g, 'x' FROM generate_series(1, 10) AS g")
    rows, size, is_dated, holders, drains, _ = status(db, t)
    assert (rows, is_dated, holders, drains) == (10, True, None, 0) and 10 * 30 < size < 10 * 200
    setting(name, limit)
    wait_until("the setting", lambda: db.execute(f"SHOW {name}").fetchone()[0] == limit)
    db.execute(
        f"INSERT INTO {t} SELECT g, string_agg(md5(g::text || i), '') FROM generate_series(11, 60) AS g, generate_series(1, {width} / 32 + 1) AS i GROUP BY g"
    )
    wait_until("a drain", lambda: status(db, t) == (0, 0, False, None, 1, True))
    assert in_lake(own_stack, t) == 60


@pytest.mark.slow
def test_a_commit_that_waits_for_the_lake(own_stack, db, t):
    """What is acknowledged is there for everybody, whoever brought it."""
    missing = []

    def write(writer: int) -> None:
        with own_stack.connect() as session:
            session.execute("SET coldfront.commit_wait = 'lake'")
            for turn in range(1, 4):
                session.execute(f"INSERT INTO {t} VALUES ({writer}, '{turn}')")
                token = session.execute("SELECT coldfront.last_watermark()").fetchone()[0]
                if in_lake(own_stack, t) < turn or not token.endswith("-lake"):
                    missing.append((writer, turn, token))

    writers = [threading.Thread(target=write, args=(writer,)) for writer in range(4)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
    assert missing == []
    assert in_lake(own_stack, t) == 12


@pytest.mark.slow
def test_a_commit_drains_what_it_wrote_where_drains_are_off(own_stack, db, t, setting):
    create(db, t.split(".")[0], "u", "id bigint")
    db.execute("SELECT coldfront.set_write_path(%s, 'u', 'wal')", [t.split(".")[0]])
    setting("coldfront.drain_ms", "0")
    waiting = "SELECT table_name, undrained_rows FROM coldfront.stat_relations WHERE schema_name = %s ORDER BY 1"
    with own_stack.connect() as writer:
        wait_until("the setting", lambda: writer.execute("SHOW coldfront.drain_ms").fetchone()[0] == "0")
        writer.execute(f"INSERT INTO {t.split('.')[0]}.u VALUES (1)")
        writer.execute("SET coldfront.commit_wait = 'lake'")
        for row in (1, 2):
            Running(writer, f"INSERT INTO {t} VALUES ({row}, 'a')").works()
            assert db.execute(waiting, [t.split(".")[0]]).fetchall() == [("t", 0), ("u", 1)]
    drop(own_stack, t.split(".")[0], "u")


@pytest.mark.postgres(17, "the names of an extension's wait events")
def test_the_wait_for_the_lake_can_be_given_up(own_stack, db, t):
    """An open transaction that has changed rows keeps drains waiting, and is named. The commit has happened."""
    db.execute(f"INSERT INTO {t} VALUES (1, 'a')")
    with own_stack.connect() as holder, own_stack.connect() as writer:
        holder.execute(f"BEGIN; UPDATE {t} SET v = 'b'")
        notices = []
        writer.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        writer.execute("SET coldfront.commit_wait = 'lake'")
        waiting = Running(writer, f"INSERT INTO {t} VALUES (2, 'b')")
        event = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"
        wait_until("the commit to wait", lambda: db.execute(event, [waiting.pid]).fetchone()[0] == "ColdfrontDrain")
        assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (2,)
        assert status(db, t)[3] == [holder.info.backend_pid]
        db.execute("SELECT pg_cancel_backend(%s)", [waiting.pid])
        assert waiting.works().rowcount == 1
        assert len(notices) == 1 and "the lake" in notices[0]
        waiting = Running(writer, f"INSERT INTO {t} VALUES (3, 'c')")
        wait_until("the commit to wait", lambda: db.execute(event, [waiting.pid]).fetchone()[0] == "ColdfrontDrain")
        holder.execute("COMMIT")
        waiting.works()
        assert in_lake(own_stack, t) == 3


@pytest.fixture
def drains_fail(own_stack, db):
    """Makes all drains fail until it is called again. Sessions that are open stay as they are."""
    database, commands = own_stack.pg.dbname, itertools.cycle(("SET coldfront.warehouse = 'absent'", "RESET coldfront.warehouse"))
    failing = []

    def switch() -> None:
        command = next(commands)
        db.execute(f"ALTER DATABASE {database} {command}")
        failing[:] = [True] if command.startswith("SET") else []

    yield switch
    if failing:
        switch()


def failures(db: psycopg.Connection, table: str) -> int:
    """Drains that have failed since the last one that worked."""
    found = db.execute("SELECT f.drains FROM coldfront.tiered_views AS v, coldfront._failing_drains(coldfront._delta(v.foreign_table)) AS f "
                       "WHERE v.schema_name || '.' || v.table_name = %s", [table]).fetchone()
    return found[0] if found else 0


@pytest.mark.slow
def test_drains_that_fail(own_stack, db, t, setting, drains_fail):
    """They come at their pace, are told of where one looks, and do not fill the log."""
    every = 0.2
    trouble = "SELECT trouble FROM coldfront.stat_relations WHERE schema_name || '.' || table_name = %s"
    found = "SELECT severity, remedy FROM coldfront.check() WHERE problem LIKE %s"
    db.execute(f"INSERT INTO {t} VALUES (1, 'a')")
    assert db.execute(trouble, [t]).fetchone() == (None,)
    drains_fail()
    began = time.monotonic()
    setting("coldfront.drain_ms", str(int(every * 1000)))
    wait_until("some failures", lambda: failures(db, t) >= 20)
    assert failures(db, t) <= (time.monotonic() - began) / every + 3
    told = own_stack.pg.log.read_text(errors="replace").count(f"{t} could not be drained")
    assert 1 <= told <= 8
    assert re.search("Check coldfront.warehouse", db.execute(trouble, [t]).fetchone()[0])
    assert db.execute(found, [f"%{t}%Check coldfront.warehouse%"]).fetchall() == [("error", f"SELECT coldfront.drain('{t}');")]
    drains_fail()
    wait_until("a drain that works", lambda: status(db, t)[0] == 0)
    assert db.execute(trouble, [t]).fetchone() == (None,)
    assert db.execute(found, [f"%{t}%"]).fetchall() == []


@pytest.mark.slow
def test_a_commit_whose_drain_fails(own_stack, db, t, drains_fail):
    """It has happened, says so, and does not wait for ever."""
    with own_stack.connect() as writer:
        notices = []
        writer.add_notice_handler(lambda notice: notices.append((notice.message_primary, notice.message_detail)))
        writer.execute("SET coldfront.commit_wait = 'lake'")
        drains_fail()
        for row in (1, 2):
            assert Running(writer, f"INSERT INTO {t} VALUES ({row}, 'a')").works().rowcount == 1
            message, detail = notices.pop()
            assert f"{t} could not be drained" in message and "Check coldfront.warehouse" in message
            assert "has committed" in detail and notices == []
        assert not writer.execute("SELECT coldfront.last_watermark()").fetchone()[0].endswith("-lake")
        assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (2,)
        drains_fail()
        Running(writer, f"INSERT INTO {t} VALUES (3, 'a')").works()
        assert notices == [] and in_lake(own_stack, t) == 3


def test_the_empty_string_as_a_partition_value(own_stack, db, t):
    """SeaweedFS rejects a directory named "k=", but data files have no partition directories."""
    db.execute(f"CREATE TABLE {t}_by_text (id int, k text) USING iceberg WITH (partition_by = 'k')")
    try:
        db.execute(f"INSERT INTO {t}_by_text VALUES (1, 'a'), (2, '')")
        with own_stack.connect() as writer:
            notices = []
            writer.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            writer.execute("SET coldfront.commit_wait = 'lake'")
            Running(writer, f"INSERT INTO {t}_by_text VALUES (3, 'b')").works()
            assert notices == []
        assert db.execute(f"SELECT id, k FROM {t}_by_text ORDER BY id").fetchall() == [(1, "a"), (2, ""), (3, "b")]
    finally:
        db.execute(f"DROP TABLE {t}_by_text")


@pytest.mark.postgres(17, "the names of an extension's wait events")
def test_a_session_that_waits_for_the_lake_can_be_ended(own_stack, db, t):
    db.execute(f"INSERT INTO {t} VALUES (1, 'a')")
    with own_stack.connect() as holder, own_stack.connect() as writer:
        holder.execute(f"BEGIN; UPDATE {t} SET v = 'b'")
        writer.execute("SET coldfront.commit_wait = 'lake'")
        waiting = Running(writer, f"INSERT INTO {t} VALUES (2, 'b')")
        state = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"
        wait_until("the commit to wait", lambda: db.execute(state, [waiting.pid]).fetchone() == ("ColdfrontDrain",))
        db.execute("SELECT pg_terminate_backend(%s)", [waiting.pid])
        wait_until("the session to end", lambda: db.execute(state, [waiting.pid]).fetchone() is None)
        assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (2,)


@pytest.mark.slow
def test_writers_who_leave_no_gap(own_stack, db, t, setting):
    """Some transaction has always changed rows, each for longer than a drain waits at first."""
    db.execute(f"INSERT INTO {t} SELECT g, 'x' FROM generate_series(1, 3) AS g")
    done = threading.Event()

    def write(row: int) -> None:
        with own_stack.connect() as session:
            while not done.is_set():
                with session.transaction():
                    session.execute(f"UPDATE {t} SET v = 'y' WHERE id = {row}")
                    done.wait(1)

    writers = [threading.Thread(target=write, args=(row,)) for row in (1, 2, 3)]
    for writer in writers:
        writer.start()
        done.wait(0.3)
    setting("coldfront.drain_ms", "500")
    try:
        wait_until("a drain", lambda: status(db, t)[4] > 0, 60)
    finally:
        done.set()
        for writer in writers:
            writer.join()


@pytest.mark.slow
def test_metrics_report_undrained_rows_and_drains(own_stack, db, t, setting):
    """What waits, who holds that up, and in the end the drain; and nothing any more of a relation that is gone."""

    def shown() -> dict[str, float]:
        mine = re.findall(rf'^coldfront_delta_(\w+){{database="{own_stack.pg.dbname}",table="{t}"}} (\S+)$', scrape(HTTP), re.MULTILINE)
        return {name: float(value) for name, value in mine}

    def waits_for(**wanted: float) -> dict[str, float]:
        return wait_until(f"{wanted} of {t}", lambda: (found := shown()) and found.items() >= wanted.items() and found)

    db.execute(f"INSERT INTO {t} SELECT g, 'x' FROM generate_series(1, 10) AS g")
    with own_stack.connect() as holder:
        holder.execute(f"BEGIN; UPDATE {t} SET v = 'y' WHERE id = 1")
        setting("coldfront.drain_ms", "200")
        found = waits_for(rows=10, holders=1)
        assert found["bytes"] > 300 and 0 < time.time() - found["oldest_timestamp_seconds"] < 3600 and found["drains_total"] == 0
    found = waits_for(rows=0, drains_total=1)
    assert (found["bytes"], found["holders"], found["oldest_timestamp_seconds"]) == (0, 0, 0) and found["drain_seconds_total"] > 0
    drop(own_stack, *t.split("."))
    wait_until("the removal of the series", lambda: not shown())
    with own_stack.connect() as again:
        create(again, *t.split("."), "id bigint")


@pytest.mark.slow
def test_kills_of_server_drain_engine_and_store(own_stack, setting):
    """The short form of `make torture WHAT=delta`."""
    setting("coldfront.drain_ms", "200")
    setting("wal_keep_size", "2GB")
    assert torture(own_stack, rounds=4, seed=1, writers=2) == 0
