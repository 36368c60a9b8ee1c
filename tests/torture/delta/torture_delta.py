"""Kills the server, engine, drains and store while writers modify rows on the `wal` write path. Each acknowledged
row must appear exactly once, with its latest values, on the primary, on a standby, in a restored backup and,
after a drain, to another Iceberg reader. A REPEATABLE READ transaction must see one state throughout.

    torture_delta.py [--rounds N] [--seed S] [--writers N]

The last line reports the number of rounds and failures. The exit status is 1 if any round failed.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import threading
import time
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import lake  # noqa: E402
from leave import leave  # noqa: E402
from probe import create, drop, kill_drain, kill_engine  # noqa: E402
from stack import LOCAL, Stack, patience, wait_until  # noqa: E402
from witnesses import WRONG, Copies, LongReader  # noqa: E402

TABLE = "torture.t"
# What is killed: everything of the server, as by the kernel; the engine; the process that drains, after which the server starts
# anew by itself; the object store with its catalog.
VICTIMS = ["server", "drain", "engine", "store"]
# A backup is restored with the WAL that the server has.
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "200", "wal_keep_size": "2GB"}
# A table is looked at in the lake, and made anew, after so many rounds: each drain leaves a snapshot.
ROUNDS_OF_A_TABLE = 12
# Writers keep to rows of their own, so that each knows what is there; but for one, which all of them count up.
SHARE = 1_000_000
COUNTER = -1


class Writer:
    """One writer's rows, `id` and `n`, over all rounds of a table."""

    def __init__(self, number: int, seed: int) -> None:
        self.chance = random.Random(f"{seed} {number}")
        self.next = number * SHARE
        self.rows: dict[int, int] = {}
        # A change of which nobody heard whether it was committed: the row, and what it becomes.
        self.doubt: tuple[int, int | None] | None = None
        self.counted = 0
        self.changes = 0
        self.miscounted: str | None = None

    def choose(self) -> tuple[str, int, int | None]:
        """A statement, the row that it is about, and what that becomes."""
        kind = self.chance.choice(["insert", "insert", "update", "delete", "count"]) if self.rows else "insert"
        if kind == "insert":
            self.next += 1
            return f"INSERT INTO {TABLE} VALUES ({self.next}, 0)", self.next, 0
        if kind == "count":
            return f"UPDATE {TABLE} SET n = n + 1 WHERE id = {COUNTER}", COUNTER, None
        row = self.chance.choice(sorted(self.rows))
        if kind == "update":
            return f"UPDATE {TABLE} SET n = n + 1 WHERE id = {row}", row, self.rows[row] + 1
        return f"DELETE FROM {TABLE} WHERE id = {row}", row, None

    def run(self, db: psycopg.Connection, statement: str) -> int:
        """Now and then behind a savepoint to which everything else was rolled back."""
        if self.chance.random() < 0.8:
            return db.execute(statement).rowcount
        with db.transaction():
            db.execute("SAVEPOINT s")
            db.execute(f"INSERT INTO {TABLE} VALUES ({self.next}, -1)")
            db.execute(f"UPDATE {TABLE} SET n = -1 WHERE id BETWEEN {self.next - 2} AND {self.next}")
            db.execute("ROLLBACK TO s")
            return db.execute(statement).rowcount

    def apply(self, row: int, becomes: int | None) -> None:
        if row == COUNTER:
            self.counted += 1
        elif becomes is None:
            self.rows.pop(row, None)
        else:
            self.rows[row] = becomes

    def work(self, stack: Stack, stop: threading.Event) -> None:
        """Until it is stopped, or the server goes away."""
        try:
            with stack.connect() as db:
                while not stop.is_set():
                    statement, row, becomes = self.choose()
                    self.doubt = (row, becomes)
                    try:
                        changed = self.run(db, statement)
                    except psycopg.Error as error:
                        if db.closed or (error.sqlstate or "57P").startswith("57P"):
                            return
                        # Rolled back: engine or store were away, or a drain that was killed has to be finished first.
                        self.doubt = None
                        continue
                    if changed != 1:
                        self.miscounted = f"{statement} changed {changed} rows"
                    self.apply(row, becomes)
                    self.doubt = None
                    self.changes += 1
        except psycopg.Error:
            pass  # it could not connect, or not say goodbye

    def trouble(self, found: dict[int, list[int]]) -> str | None:
        """What is wrong with the rows that a reader found. A change in doubt is settled by them."""
        if self.doubt is not None:
            row, becomes = self.doubt
            if row != COUNTER and found.get(row) == (None if becomes is None else [becomes]):
                self.apply(row, becomes)
            self.doubt = None
        wrong = {row for row in self.rows.keys() | found.keys() if found.get(row) != ([self.rows[row]] if row in self.rows else None)}
        told = [self.miscounted] if self.miscounted else []
        self.miscounted = None
        return ", ".join(told + [f"row {row} is {found.get(row)}, not {self.rows.get(row)}" for row in sorted(wrong)]) or None


class Table:
    """A table on the path wal, its writers, and what has to be there."""

    def __init__(self, stack: Stack, seed: int, writers: int) -> None:
        self.stack = stack
        self.writers = [Writer(number, seed) for number in range(writers)]
        # Counts that were committed without an answer.
        self.unheard = 0
        with stack.connect() as db:
            db.execute("CREATE SCHEMA IF NOT EXISTS torture")
            create(db, "torture", "t", "id bigint, n bigint")
            db.execute(f"INSERT INTO {TABLE} VALUES ({COUNTER}, 0)")
            db.execute("SELECT coldfront.set_write_path('torture', 't', 'wal')")
            self.reference = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = 'torture'").fetchone()[0]

    @property
    def changes(self) -> list[int]:
        return [writer.changes for writer in self.writers]

    def rows(self) -> list[tuple[int, int]]:
        with self.stack.connect() as db:
            return db.execute(f"SELECT id, n FROM {TABLE}").fetchall()

    def wait_for_commit(self, share: float) -> None:
        """Until so much of a drain's commit has passed, going by how long the one before took."""
        end = time.monotonic() + patience(60)
        committing = """SELECT count(*) = 2 FROM pg_locks, unnest(ARRAY['coldfront_commit:', 'coldfront_iceberg:']) AS kind
                         WHERE granted AND (classid::bigint << 32 | objid::bigint) = hashtextextended(kind || %s, 0)"""
        with self.stack.connect() as db:

            def until(under_way: bool) -> float:
                while db.execute(committing, [self.reference]).fetchone() != (under_way,):
                    assert time.monotonic() < end, "no drain commits"
                    time.sleep(0.001)
                return time.monotonic()

            until(False)
            took = -until(True) + until(False)
            until(True)
            time.sleep(took * share)

    def in_lake(self) -> list[tuple[int, int]]:
        """After a last drain, as another program reads it."""

        def drain() -> bool:
            with self.stack.connect() as db:
                db.execute("SELECT coldfront.drain(%s)", [TABLE])
                return not db.execute("SELECT coldfront._has_rows(coldfront._delta(%s))", [TABLE]).fetchone()[0]

        wait_until("the last drain", drain)
        table = lake.load(lake.catalog(self.stack.environment()), self.reference).scan().to_arrow()
        return list(zip(table["id"].to_pylist(), table["n"].to_pylist(), strict=True))

    def trouble(self, found: list[tuple[int, int]]) -> str | None:
        shares: list[dict[int, list[int]]] = [{} for _ in self.writers]
        for row, n in found:
            if row != COUNTER:
                shares[row // SHARE].setdefault(row, []).append(n)
        told = [self.miscounted([n for row, n in found if row == COUNTER])]
        told += [writer.trouble(share) for writer, share in zip(self.writers, shares, strict=True)]
        return "; ".join(filter(None, told)) or None

    def miscounted(self, found: list[int]) -> str | None:
        """What is wrong with the row that all writers count up, before their doubts are settled."""
        heard = self.unheard + sum(writer.counted for writer in self.writers)
        doubts = sum(writer.doubt == (COUNTER, None) for writer in self.writers)
        if len(found) != 1 or not heard <= found[0] <= heard + doubts:
            return f"the counter is {found}, not {heard}, or up to {doubts} more"
        self.unheard += found[0] - heard
        return None


def strike(stack: Stack, victim: str) -> None:
    if victim == "server":
        stack.pg.kill()
        stack.pg.start()
    elif victim == "engine":
        kill_engine(stack)
    elif victim == "store":
        stack.weed.kill()
        stack.weed.start()
    else:
        wait_until("a drain", lambda: kill_drain(stack))


def torture(stack: Stack, rounds: int, seed: int, writers: int = 4) -> int:
    """Returns how many rounds went wrong, with the looks into the lake."""
    chance = random.Random(seed)
    failures = 0
    for turn in range(rounds):
        if turn % ROUNDS_OF_A_TABLE == 0:
            table = Table(stack, seed + turn, writers)
            copies = Copies(stack, TABLE, turn)
        told = [one_round(stack, table, VICTIMS[turn % len(VICTIMS)], chance, is_late=turn // len(VICTIMS) % 2 == 0)]
        if turn + 1 == rounds or (turn + 1) % ROUNDS_OF_A_TABLE == 0:
            told.append(f"on the standby: {table.trouble(copies.on_standby()) or 'whole'}")
            told.append(f"restored: {table.trouble(copies.restored()) or 'whole'}")
            copies.close()
            told.append(f"in the lake: {table.trouble(table.in_lake()) or 'whole'}")
            drop(stack, "torture", "t")
        print(f"round {turn}: {'; '.join(told)}", flush=True)
        failures += sum(not one.endswith("whole") for one in told)
    return failures


def one_round(stack: Stack, table: Table, victim: str, chance: random.Random, is_late: bool) -> str:
    """Kills something while the writers work, at any time or in the middle of a commit to the lake; says how that was, and ends
    with "whole" if nothing is wrong."""
    stop = threading.Event()
    before = table.changes
    threads = [threading.Thread(target=writer.work, args=(stack, stop), daemon=True) for writer in table.writers]
    for thread in threads:
        thread.start()
    reader = LongReader(stack, TABLE)
    wait_until("changes by each writer", lambda: all(now > was for now, was in zip(table.changes, before, strict=True)))
    if is_late:
        table.wait_for_commit(chance.uniform(0.7, 1.2))
    else:
        time.sleep(chance.uniform(0, 0.5))
    strike(stack, victim)
    stop.set()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive(), f"a writer is stuck after the {victim} was killed"
    found = wait_until("the server to answer", lambda: (table.rows(),))[0]
    seen = reader.ends()
    wrong = table.trouble(found) or (seen if WRONG in seen else None)
    when = "in a drain's commit" if is_late else "at any time"
    return f"{victim} killed {when}, {sum(table.changes)} changes, {len(found)} rows, a long reader {seen}: {wrong or 'whole'}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--writers", type=int, default=4)
    options = parser.parse_args()
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    with Stack(LOCAL / "tests" / f"torture_delta-{os.getpid()}", settings=SETTINGS) as stack:
        failures = torture(stack, options.rounds, options.seed, options.writers)
        stack.keep = failures > 0
    print(f"torture of the delta: {options.rounds} rounds, {failures} failures, seed {options.seed}")
    return 1 if failures else 0


if __name__ == "__main__":
    leave(main())
