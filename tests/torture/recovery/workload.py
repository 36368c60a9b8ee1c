"""A random history of DML, DDL, drops, archiving and compaction. Each table `t` has a heap twin `twin.t`."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable
from typing import NamedTuple

import psycopg
import recovery
from archive import month
from stack import Postgres

COLUMNS = "id bigint NOT NULL, ts timestamptz NOT NULL, amount int"
MONTHS = 12
TIERED = {"tiered_a": "lake", "tiered_b": "wal"}


class Step(NamedTuple):
    description: str
    # Tables and twins agree at every WAL position from `start` to `end`.
    start: int
    end: int
    # The rows of the twins at `end`.
    twins: dict[str, list[dict]]


def twins(db: psycopg.Connection) -> dict[str, list[dict]]:
    names = db.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'twin' ORDER BY 1").fetchall()
    return {name: recovery.rows(db, f"twin.{name}") for (name,) in names}


def insertion(first_id: int) -> str:
    return f"INSERT INTO {{}} (id, ts, amount) SELECT i, {month(0)} - i % {MONTHS} * interval '1 month', i FROM generate_series({first_id}, {first_id + 6}) i"


def on_both(db: psycopg.Connection, table: str, statement: str) -> None:
    counts = [db.execute(statement.format(f"{schema}.{table}"), prepare=False).rowcount for schema in ("public", "twin")]
    assert counts[0] == counts[1], f"{statement.format(table)} affected {counts[0]} rows instead of {counts[1]}"


class Workload:
    """Each action returns its description."""

    def __init__(self, server: Postgres, db: psycopg.Connection, chance: random.Random) -> None:
        self.server, self.db, self.chance = server, db, chance
        self.numbers, self.ids = itertools.count(1), itertools.count(1, 7)
        self.hot_months = dict.fromkeys(TIERED, MONTHS - 4)
        # The columns that were added to each table.
        self.tables: dict[str, list[str]] = {name: [] for name in TIERED}
        self.dropped: list[str] = []
        # By default, DROP TABLE gives up if background work holds its table for a second.
        db.execute("SET lock_timeout = '5min'")
        db.execute("CREATE SCHEMA twin")
        for name, path in TIERED.items():
            recovery.create_partitioned(server, name, COLUMNS, list(range(1 - MONTHS, 1)), self.hot_months[name])
            db.execute(f"CREATE TABLE twin.{name} ({COLUMNS})")
            for _ in range(4):
                on_both(db, name, insertion(next(self.ids)))
            recovery.archive(server, name)
            recovery.set_write_path(db, name, path)
            self.create(path)

    def cycle(self) -> list[Step]:
        """Runs every kind of action at least once, in random order."""
        actions = [self.transaction, self.single_statement] * 3 + [self.alter, self.drain] * 2
        actions += [self.truncate, self.create, self.drop, self.archive, self.compact, self.switch_write_path]
        self.chance.shuffle(actions)
        return [self.step(action) for action in actions]

    def step(self, action: Callable[[], str]) -> Step:
        start = recovery.wal_position(self.db)
        description = action()
        end = recovery.wal_position(self.db)
        return Step(description, end if action == self.single_statement else start, end, twins(self.db))

    def table(self) -> str:
        return self.chance.choice(list(self.tables))

    def decoupled_table(self) -> str:
        return self.chance.choice([name for name in self.tables if name not in TIERED])

    def dml(self, table: str) -> str:
        chance = self.chance
        some, column = f"id % 4 = {chance.randrange(4)}", chance.choice(["amount", *self.tables[table]])
        update, move = f"UPDATE {{}} SET {column} = amount + 1 WHERE {some}", f"UPDATE {{}} SET ts = {month(-chance.randrange(MONTHS))} WHERE {some}"
        return chance.choice([insertion(next(self.ids))] * 2 + [update, move, f"DELETE FROM {{}} WHERE {some}"])

    def atomically(self, table: str, *statements: str) -> str:
        with self.db.transaction():
            for statement in statements:
                on_both(self.db, table, statement)
        return statements[0].format(table)

    def transaction(self) -> str:
        tables = [self.table() for _ in range(3)]
        with self.db.transaction():
            for table in tables:
                on_both(self.db, table, self.dml(table))
        return f"a transaction on {', '.join(tables)}"

    def single_statement(self) -> str:
        """Changes the twin in a separate transaction, because one that writes only to the lake commits differently."""
        table = self.table()
        statement = self.dml(table)
        on_both(self.db, table, statement)
        return f"{statement.split()[0]} on {table}"

    def alter(self) -> str:
        table, new = self.table(), f"c{next(self.numbers)}"
        columns = self.tables[table]
        kind = self.chance.choice(["add", "rename", "widen", "drop"]) if columns else "add"
        if kind == "add":
            action = f"ADD COLUMN {new} int{self.chance.choice(['', ' DEFAULT 7'])}"
            columns.append(new)
        elif kind == "rename":
            action = f"RENAME COLUMN {columns.pop()} TO {new}"
            columns.append(new)
        else:
            action = f"ALTER COLUMN {columns[0]} TYPE bigint" if kind == "widen" else f"DROP COLUMN {columns.pop()}"
        if table in TIERED or kind == "widen":
            # These changes are refused while the table has undrained rows.
            recovery.drain(self.db, table)
        return self.atomically(table, f"ALTER TABLE {{}} {action}")

    def truncate(self) -> str:
        return self.atomically(self.decoupled_table(), "TRUNCATE {}", insertion(next(self.ids)))

    def create(self, path: str | None = None) -> str:
        name = self.dropped.pop() if self.dropped and self.chance.random() < 0.5 else f"plain_{next(self.numbers)}"
        with self.db.transaction():
            recovery.create_table(self.db, name, COLUMNS, path or self.chance.choice(["lake", "wal"]))
            self.db.execute(f"CREATE TABLE twin.{name} ({COLUMNS})")
            on_both(self.db, name, insertion(next(self.ids)))
        self.tables[name] = []
        return f"CREATE TABLE {name}"

    def drop(self) -> str:
        name = self.decoupled_table()
        del self.tables[name]
        self.dropped.append(name)
        return self.atomically(name, "DROP TABLE {}")

    def drain(self) -> str:
        for table in self.tables:
            recovery.drain(self.db, table)
        return "drains"

    def switch_write_path(self) -> str:
        table, path = self.table(), self.chance.choice(["lake", "wal"])
        recovery.set_write_path(self.db, table, path)
        return f"setting the write path of {table} to {path}"

    def archive(self) -> str:
        name = self.chance.choice(list(TIERED))
        self.hot_months[name] = max(self.hot_months[name] - 1, 1)
        recovery.run_program(self.server, "archiver", "set", "--table", f"public.{name}", "--hot-period", f"{self.hot_months[name]} months")
        recovery.archive(self.server, name)
        return f"archiving {name}"

    def compact(self) -> str:
        recovery.run_program(self.server, "compactor", "run", "--all", "--min-input-files", "2", "--manifests-max", "2")
        return "compaction"
