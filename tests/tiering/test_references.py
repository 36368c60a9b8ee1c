"""Tests foreign keys of tiered tables during archiving, restores and concurrent sessions. A twin script covers
single statements.
"""

from __future__ import annotations

import threading

import psycopg
import pytest
from archive import bound, content, make, partitions
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture
def events(stack, db, archiver):
    """A tiered table whose rows have parents, with cold rows in two months."""
    schema = db.execute("SELECT current_schema()").fetchone()[0]
    db.execute("CREATE TABLE parent (id bigint PRIMARY KEY); INSERT INTO parent SELECT generate_series(1, 99)")
    name = make(db, schema, "events", [-4, -3, -1, 0], rows=20)
    db.execute(f"ALTER TABLE {name} ADD FOREIGN KEY (id) REFERENCES parent ON DELETE CASCADE")
    archiver.call("register", "--table", name, "--hot-period", "2 months")
    archiver.run(name)
    yield name
    # Restoring a dump of it reads the lake, which not every test that restores one can.
    with stack.connect() as after:
        after.execute("SET client_min_messages = warning")
        if after.execute("SELECT EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = %s AND table_name = 'events')", [schema]).fetchone()[0]:
            after.execute("SELECT coldfront.drop_iceberg_table(%s, 'events', true)", [schema])


@pytest.mark.slow
def test_rows_keep_their_parents_on_the_way_to_the_lake_and_back(db, archiver, events):
    db.execute("DELETE FROM parent WHERE id IN (3, 4)")
    assert db.execute(f"SELECT count(*) FROM {events}").fetchone() == (4 * 18,)
    archiver.call("restore", "--table", events, "--from", bound(db, -3))
    db.execute("DELETE FROM parent WHERE id = 5")
    assert db.execute(f"SELECT count(*) FROM {events}").fetchone() == (4 * 17,)
    archiver.run(events)
    assert not [name for name in partitions(db, events.replace('."', '."_')) if name == "p98_events"]
    before = content(db, events)
    with pytest.raises(psycopg.errors.ForeignKeyViolation, match="events_id_fkey"):
        db.execute(f"INSERT INTO {events} (id, ts) VALUES (3, '{bound(db, -4)}')")
    db.execute("ALTER TABLE parent RENAME id TO number; ALTER TABLE parent RENAME TO ancestor")
    db.execute(f"INSERT INTO {events} (id, ts) VALUES (98, '{bound(db, -4)}'); DELETE FROM ancestor WHERE number = 98")
    assert content(db, events) == before
    db.execute("ALTER TABLE ancestor RENAME TO parent")
    archiver.call("set", "--table", events, "--enabled", "false")
    archiver.call("restore", "--table", events, "--from=-infinity")
    db.execute("SELECT coldfront.drop_iceberg_table(current_schema(), 'events', false)")
    db.execute("DELETE FROM parent WHERE number < 20")
    assert db.execute(f"SELECT count(*) FROM {events}").fetchone() == (4,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_parent_that_goes_while_a_cold_child_comes(stack, db, events, level):
    cold = bound(db, -4)
    with stack.connect(autocommit=False) as writer, stack.connect() as remover:
        remover.execute(f"SET search_path = {events.split('.')[0]}")
        remover.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT count(*) FROM events")
        writer.execute(f"INSERT INTO {events} (id, ts, v) VALUES (50, '{cold}', 'late')")
        outcome = []

        def remove() -> None:
            try:
                remover.execute("DELETE FROM parent WHERE id = 50")
                remover.execute("COMMIT")
            except psycopg.Error as error:
                outcome.append(error.sqlstate)

        thread = threading.Thread(target=remove)
        thread.start()
        waits = "SELECT wait_event_type = 'Lock' FROM pg_stat_activity WHERE pid = %s"
        wait_until("the parent's lock", lambda: db.execute(waits, [remover.info.backend_pid]).fetchone()[0])
        writer.commit()
        thread.join()
    left = db.execute(f"SELECT (SELECT count(*) FROM parent WHERE id = 50), (SELECT count(*) FROM {events} WHERE id = 50)").fetchone()
    assert (outcome, left) == (([], (0, 0)) if level == "READ COMMITTED" else (["40001"], (1, 1)))


def test_a_child_of_a_parent_that_is_going(stack, db, events):
    with stack.connect(autocommit=False) as remover, stack.connect() as writer:
        remover.execute(f"DELETE FROM {events.split('.')[0]}.parent WHERE id = 50")
        outcome = []

        def write() -> None:
            try:
                writer.execute(f"INSERT INTO {events} (id, ts) VALUES (50, '{bound(db, -4)}')")
            except psycopg.Error as error:
                outcome.append(error.sqlstate)

        thread = threading.Thread(target=write)
        thread.start()
        waits = "SELECT wait_event_type = 'Lock' FROM pg_stat_activity WHERE pid = %s"
        wait_until("the child's writer", lambda: db.execute(waits, [writer.info.backend_pid]).fetchone()[0])
        remover.commit()
        thread.join()
    assert outcome == ["23503"]


@pytest.mark.slow
def test_a_dump_is_restored_without_the_lake(stack, db, events):
    """Its credentials are in no dump, so cold rows cannot be looked at before somebody has set them."""
    db.execute("CREATE TABLE second (id bigint PRIMARY KEY); INSERT INTO second SELECT generate_series(1, 99)")
    db.execute(f"ALTER TABLE {events} ADD CONSTRAINT to_second FOREIGN KEY (id) REFERENCES second")
    keys = "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'f' AND conrelid = to_regclass(%s) ORDER BY 1"
    hot = events.replace('."', '."_')
    expected = db.execute(keys, [hot]).fetchall()
    address, dump = ["-h", "127.0.0.1", "-p", str(stack.pg.port), "-U", stack.pg.user], str(stack.pg.dir / "references.sql")
    # The dump has a commit whose publication the worker has not yet confirmed.
    pending = "SELECT pg_export_snapshot() FROM coldfront.lake_state WHERE iceberg_table = %s AND request IS NOT NULL"
    with stack.connect() as exporter:

        def export() -> tuple | None:
            db.execute(f"UPDATE {events} SET v = 'both tiers' WHERE id = 1")
            exporter.execute("ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ")
            return exporter.execute(pending, [f'"ice".{events}']).fetchone()

        (snapshot,) = wait_until("an unconfirmed commit", export)
        stack.pg.tool("pg_dump", *address, "--snapshot", snapshot, "-f", dump, f"dbname={stack.pg.dbname} options=-ccoldfront.dump_cold_rows=off")
    with stack.connect(dbname="postgres") as admin:
        admin.execute("CREATE DATABASE references_copy")
        try:
            said = stack.pg.tool("psql", *address, "-q", "-f", dump, "references_copy").stderr
            with stack.connect(dbname="references_copy") as copy:
                copy.execute(f"SET search_path = {events.split('.')[0]}")
                found = copy.execute(keys, [hot]).fetchall()
                assert len(expected) == 2 and found == expected, said
                # One that goes and comes again is looked at as ever. With the pending commit, any ALTER needs the lake.
                copy.execute("DELETE FROM coldfront.lake_state")
                copy.execute(f"ALTER TABLE {events} DROP CONSTRAINT to_second")
                with pytest.raises(psycopg.Error, match="credentials"):
                    copy.execute(f"ALTER TABLE {events} ADD CONSTRAINT to_second FOREIGN KEY (id) REFERENCES second")
        finally:
            admin.execute("DROP DATABASE references_copy WITH (FORCE)")
