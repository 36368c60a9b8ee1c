"""The servers that live beside production for several rounds, and use its buckets."""

from __future__ import annotations

import itertools
import random
import shutil
import threading
from datetime import datetime, timedelta

import journal
import psycopg
import recovery
from life_tables import ACCOUNTS, NAMES, TABLES, USED_DAYS, Table
from stack import Postgres, wait_until

# A cache would hide the loss of an object, and the archive belongs to production.
SETTINGS = {"archive_mode": "off", "shared_buffers": "16MB", "coldfront.engine_cache_size_mb": "0"}
# Production has no row with this note, and none with a negative key.
MASKED = "masked"
TABLES_MIN = 3
UNLISTED = """
    SELECT error FROM coldfront.offload_bucket AS b
     WHERE NOT coldfront._has_left_bucket(b) AND (owner = coldfront._lister_id() AND listed_at IS NOT NULL) IS NOT TRUE"""
OBSTACLES = """
    SELECT FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock'
     UNION ALL SELECT FROM pg_database WHERE datname = current_database() AND NOT datallowconn"""
_ids = itertools.count(1, 1000)


def remove(server: Postgres) -> None:
    server.kill()
    shutil.rmtree(server.data, ignore_errors=True)


class Staging:
    """A copy with the key of its original. Each of its tables has a heap twin, which gets the same changes."""

    def __init__(self, server: Postgres, owner: str, path: str, rounds: int) -> None:
        self.server, self.owner, self.path, self.rounds_left = server, owner, path, rounds
        server.settings |= SETTINGS
        self.lock = threading.Lock()
        self.stopped_until: datetime | None = None

    def as_owner(self) -> psycopg.Connection:
        return self.server.connect(user=self.owner)

    def has_lists(self) -> bool:
        """A server is unprotected until it has left its lists. One that could not does not try again for minutes."""
        with self.server.connect() as db:
            wait_until("the lists of a copy", lambda: all(error for (error,) in db.execute(UNLISTED)), tail=self.server.log)
            return not db.execute(UNLISTED).rowcount

    def make_twins(self) -> list[journal.Reading]:
        """Returns what the copy has inherited, for a comparison with production's history."""
        with self.as_owner() as db, db.transaction():
            for table in TABLES:
                db.execute(f"CREATE TABLE {table.name}_was AS TABLE {table.name}")
            return [journal.read(db, "a new staging copy", table, *journal.last_entry(db, table)) for table in TABLES]

    @staticmethod
    def tables(db: psycopg.Connection) -> list[Table]:
        known = {table.name: table for table in TABLES}
        twins = db.execute("SELECT left(tablename, -4) FROM pg_tables WHERE schemaname = 'public' AND tablename ~ '_was$' ORDER BY 1")
        return [known.get(name, Table(name)) for (name,) in twins.fetchall()]

    def change(self, chance: random.Random, now: datetime) -> None:
        with self.as_owner() as db:
            tables = self.tables(db)
            for table in chance.sample(tables, TABLES_MIN):
                first, some = next(_ids), f"ts >= '{now - timedelta(days=USED_DAYS)}' AND account % 4 = {chance.randrange(4)}"
                # A twin lacks the defaults of migrated columns, so these rows have all columns.
                row = f"jsonb_build_object('id', -i, 'ts', '{now - timedelta(days=250)}', 'account', i % {ACCOUNTS}, 'note', '{MASKED}')"
                rows = f"SELECT r.* FROM generate_series({first}, {first + 300}) AS i, jsonb_populate_record(NULL::{table.name}_was, {row}) AS r"
                with db.transaction():
                    for name in table.name, f"{table.name}_was":
                        db.execute(f"INSERT INTO {name} {rows}")
                        db.execute(f"UPDATE {name} SET note = '{MASKED}' WHERE {some}")
                        db.execute(f"DELETE FROM {name} WHERE {some} AND id % 3 = 0")
            name = table.name
            if chance.random() < 0.3:
                # As with a migration that is tried here first, production has not published this name yet.
                new = f"staged{first}"
                db.execute(f"CREATE TABLE {new}_was AS SELECT {NAMES} FROM {name}_was WHERE id < 0; CREATE TABLE {new} USING iceberg AS TABLE {new}_was")
            if chance.random() < 0.5 and len(tables) > TABLES_MIN:
                db.execute(f"DROP TABLE {name} CASCADE; DROP TABLE {name}_was")
            else:
                db.execute(f"CALL coldfront.erase_deleted_rows('{name}')")

    def compare(self, now: datetime) -> None:
        with self.as_owner() as db:
            for table in self.tables(db):
                since = journal.compared_since(table, now)
                found, expected = (db.execute(journal.DIGEST.format(name), [since]).fetchone() for name in (table.name, f"{table.name}_was"))
                assert found == expected, f"{table.name} in {self.server.dir} has the count and checksum {found} instead of {expected}"

    def start(self) -> None:
        self.server.start()
        self.stopped_until = None


class LateStandby:
    """A standby with a slot, whose replay is paused for weeks."""

    def __init__(self, server: Postgres, slot: str) -> None:
        self.server, self.slot = server, slot
        # With feedback, it would hold up the passes and the vacuums of the primary.
        server.settings |= SETTINGS | {"hot_standby_feedback": "off"}
        # A slot does not show how far its standby has replayed, so the primary must have seen the standby itself.
        self.is_protected = False

    def catch_up_and_pause(self, primary: psycopg.Connection) -> None:
        """It must not pause while a transaction has locked a table, or while the database is being copied."""
        with self.server.connect() as db:

            def is_readable() -> bool:
                db.execute("SELECT pg_wal_replay_resume()")
                recovery.wait_for_replay(primary, self.server)
                db.execute("SELECT pg_wal_replay_pause()")
                wait_until("the pause", lambda: db.execute("SELECT pg_get_wal_replay_pause_state() = 'paused'").fetchone()[0])
                return not db.execute(OBSTACLES).rowcount

            wait_until("a pause without locks", lambda: db.broken or primary.broken or is_readable())

    def is_streaming(self, primary: psycopg.Connection) -> bool:
        query = "SELECT FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = %s AND replay_lsn IS NOT NULL"
        return bool(primary.execute(query, [self.slot]).rowcount)
