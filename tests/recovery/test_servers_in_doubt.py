"""A template copy never speaks for its server, and a server in doubt keeps making partitions and can always take over."""

from __future__ import annotations

import psycopg
import pytest
import recovery
from every_table import CALL
from probe import fails
from stack import Stack, wait_until
from test_successors import INDEPENDENCE, SETTINGS, fill, holds, mask
from warehouse import clone, findings, started

pytestmark = [pytest.mark.coldfront, pytest.mark.slow]
PUBLIC = {"options": "-csearch_path=public"}


def copy_database(server, name="staging"):
    with server.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE {server.dbname}")


def restart(server, **settings):
    server.stop()
    server.settings.update(SETTINGS | settings)
    server.start()


def test_a_template_copy_that_has_its_own_files_does_not_end_a_real_failover(private_stack: Stack) -> None:
    restart(private_stack.pg)
    with recovery.followed_by_failover(private_stack), private_stack.connect() as db:
        fill(db)
        db.execute("CREATE TABLE old USING iceberg AS SELECT 1 AS id")
        db.close()
        copy_database(private_stack.pg)
        with private_stack.pg.connect(dbname="staging", **PUBLIC) as copy:
            assert copy.execute(INDEPENDENCE).fetchone() == (2,)
    with private_stack.connect() as db, private_stack.pg.connect(dbname="staging", **PUBLIC) as copy:
        mask(db)
        # Its check() asks whether it is a copy or the successor.
        copy.execute(INDEPENDENCE)
        mask(db)
        db.execute("ALTER TABLE t ADD c int")


def test_a_template_copy_does_not_turn_a_moved_server_into_a_clone(private_stack: Stack) -> None:
    server = private_stack.pg
    restart(server)
    with server.connect() as db:
        fill(db)
        db.execute("CREATE TABLE first USING iceberg AS SELECT 1 AS id; CREATE TABLE second USING iceberg AS SELECT 1 AS id")
    copy_database(server)
    with server.connect() as db:
        # The copy gets this table's files without a call.
        db.execute("DROP TABLE first")
    server.stop()
    moved = clone(server, "moved")
    with started(moved) as db, moved.connect(dbname="staging", **PUBLIC) as copy:
        db.execute("SELECT coldfront.take_over()")
        mask(db)
        db.execute("DROP TABLE second")
        assert copy.execute("SELECT count(*) FROM second").fetchone() == (1,)
        # This is the remedy of its check().
        try:
            copy.execute(INDEPENDENCE)
        except psycopg.errors.ObjectNotInPrerequisiteState as refusal:
            (first,) = CALL.findall(refusal.diag.message_hint)
            copy.execute(first)
            copy.execute(INDEPENDENCE)
        mask(db)


@pytest.mark.parametrize("keep", ["database", "lake"])
def test_a_moved_server_that_has_lost_commits_can_take_over(private_stack: Stack, keep: str) -> None:
    """A volume that is replicated asynchronously lacks the last commits, but no mark."""
    server = private_stack.pg
    restart(server)
    with server.connect() as db:
        fill(db)
        db.execute("SELECT coldfront._note_run()")
        db.execute("SELECT coldfront._renew_mark()")
        moved = clone(server, "moved")
        db.execute("INSERT INTO t VALUES (0, 'lost')")
        db.execute("SELECT coldfront.drain('t')")
    server.kill()
    with started(moved) as db:
        refusal = fails(db, "SELECT coldfront.take_over()", "55000")
        assert "'database'" in refusal.diag.message_hint
        db.execute("SELECT coldfront.take_over('public', 't', %s)", [keep])
        assert db.execute("SELECT coldfront._why_maybe_copy() IS NOT NULL").fetchone() == (True,)
        db.execute("SELECT coldfront.take_over()")
        assert db.execute("DELETE FROM t WHERE id = 0").rowcount == (keep == "lake")
        mask(db)
        assert findings(db, "copies") == findings(db, "tables") == []


@pytest.mark.parametrize("event", ["move", "former primary runs on"])
def test_a_server_that_waits_for_a_call_still_makes_partitions(private_stack: Stack, event: str) -> None:
    server = private_stack.pg
    restart(server, **{"coldfront.auto_maintenance": "off", "coldfront.mark_interval": "2s"})
    with server.connect() as db:
        fill(db)
    recovery.create_partitioned(server, "events", "id int, ts timestamptz NOT NULL", [-4, -2, 0])
    recovery.archive(server, "events")
    before = recovery.iceberg_table(private_stack, "events").metadata_location
    if event == "move":
        server.stop()
        other = clone(server, "moved")
    else:
        other = server.base_backup("promoted", "--no-sync", "-R")
        server.stop()
    with started(other) as db:
        if event != "move":
            db.execute("SELECT pg_promote()")
            holds(db, "server = coldfront._server_id() FROM coldfront.server_identity")
            server.start()
            holds(db, "count(first_mark) > 0 FROM coldfront.predecessor")
            server.kill()
            # It was cut off from its clients, but not from the lake, for two hours.
            db.execute("UPDATE coldfront.predecessor SET first_mark = first_mark - interval '2 hours'")
        db.execute("INSERT INTO events VALUES (1, now() - interval '2 months')")
        db.execute("UPDATE coldfront.partition_config SET premake = 2, hot_period = '1 day', is_automatic = true")
        db.execute("DELETE FROM coldfront.last_pass")
        recovery.maintain_often(db)
        is_made = "SELECT coldfront._has_partition_for(c, now() + '1 month') FROM coldfront.partition_config AS c"
        wait_until("the next partition", lambda: db.execute(is_made).fetchone()[0], 15)
        holds(db, "count(*) > 0 FROM coldfront.last_pass")
        assert recovery.iceberg_table(private_stack, "events").metadata_location == before


def test_a_clone_becomes_independent_although_the_template_has_no_tables_left(private_stack: Stack) -> None:
    server = private_stack.pg
    restart(server)
    with server.connect() as db:
        fill(db)
    copy_database(server, "green")
    with server.connect(dbname="green", **PUBLIC) as green, server.connect() as db:
        assert green.execute(INDEPENDENCE).fetchone() == (1,)
        db.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")
    server.stop()
    staging = clone(server, "staging")
    with started(staging) as db, staging.connect(dbname="green", **PUBLIC) as green:
        assert db.execute(INDEPENDENCE).fetchone() == (0,)
        green.execute(fails(green, INDEPENDENCE, "55000").diag.message_hint.split('"')[1])
        assert green.execute(INDEPENDENCE).fetchone() == (1,)
        mask(green)
