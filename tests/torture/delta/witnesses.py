"""Observers for the torture test: a long-running transaction, a standby, and a base backup restored at the end."""

from __future__ import annotations

import psycopg
from stack import Stack, wait_until

SETTINGS = {"coldfront.engine_metrics_listen": ""}
WRONG = "saw two states"
Rows = list[tuple[int, int]]


class LongReader:
    """A transaction with one snapshot."""

    def __init__(self, stack: Stack, table: str) -> None:
        self.query = f"SELECT id, n FROM {table}"
        self.db = stack.connect()
        self.db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        self.rows = self.read()

    def read(self) -> Rows | None:
        """None if it is told to begin anew, or its server is gone."""
        try:
            return sorted(self.db.execute(self.query).fetchall())
        except psycopg.Error:
            return None

    def ends(self) -> str:
        """How it was for it; wrong if it was shown another state."""
        again = self.read() if self.rows is not None else None
        self.db.close()
        if again is None:
            return "had to restart"
        return "saw a stable snapshot" if again == self.rows else f"{WRONG}: {self.rows} became {again}"


class Copies:
    """A standby, and a backup from the same time. Neither drains, nor takes the original's port for metrics."""

    def __init__(self, stack: Stack, table: str, number: int) -> None:
        self.stack, self.query = stack, f"SELECT id, n FROM {table}"
        self.standby = stack.pg.base_backup(f"standby{number}", "-R", **SETTINGS)
        self.standby.start()
        restore = f"cp {stack.pg.data}/pg_wal/%f %p"
        self.backup = stack.pg.base_backup(f"backup{number}", restore_command=restore, **SETTINGS)
        with open(self.backup.data / "postgresql.auto.conf", "a") as settings:
            settings.write("coldfront.drain_ms = 0\n")

    def on_standby(self) -> Rows:
        """What it shows once it has replayed everything, and the lake is not ahead."""
        with self.stack.connect() as db:
            end = db.execute("SELECT pg_current_wal_lsn()::text").fetchone()[0]

        def read() -> list[Rows]:
            with self.standby.connect() as db:
                has_all = db.execute("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", [end]).fetchone()[0]
                return [db.execute(self.query).fetchall()] if has_all else []

        return wait_until("the standby to catch up", read, 60, self.standby.log)[0]

    def restored(self) -> Rows:
        """What the backup shows after the server has died and all of its WAL was replayed."""
        self.stack.pg.kill()
        (self.backup.data / "recovery.signal").touch()
        self.backup.start()
        try:

            def read() -> list[Rows]:
                with self.backup.connect() as db:
                    is_over = not db.execute("SELECT pg_is_in_recovery()").fetchone()[0]
                    return [db.execute(self.query).fetchall()] if is_over else []

            return wait_until("the backup to be restored", read, 60, self.backup.log)[0]
        finally:
            self.backup.kill()
            self.stack.pg.start()

    def close(self) -> None:
        self.standby.kill()
