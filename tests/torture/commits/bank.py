"""The workload: clients that move money between accounts in heap and lake tables, and know what each account must hold.

Each writer has its own accounts in every table, and stops at the first transaction whose outcome it cannot know. After
a kill, its accounts must therefore be in one of at most two states.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import psycopg
import pyarrow as pa
import requests
from probe import describe
from pyiceberg.exceptions import CommitFailedException, RESTError
from pyiceberg.table import Table
from recovery import append, archive, create_partitioned, create_table, set_write_path
from stack import Postgres

COLUMNS = "id bigint NOT NULL, ts timestamptz NOT NULL, owner int, balance bigint"
WRITE_PATHS = {"plain_lake": "lake", "plain_wal": "wal", "tiered_lake": "lake", "tiered_wal": "wal"}
TABLES = ["heap", *WRITE_PATHS]
ALL_ACCOUNTS = " UNION ALL ".join(f"SELECT '{table}' AS name, * FROM {table}" for table in TABLES)
WRITERS, ACCOUNTS_PER_TABLE, OPENING_BALANCE = 2, 4, 1000
TOTAL = WRITERS * len(TABLES) * ACCOUNTS_PER_TABLE * OPENING_BALANCE
HOT = datetime.now(UTC).replace(day=15, hour=0, minute=0, second=0, microsecond=0)
COLD = HOT - timedelta(days=122)
RETRYABLE = ("40001", "40P01")
# The errors that a misbehaving catalog may cause in addition.
CATALOG_ERRORS = ("08007", "42704", "42P01", "55000", "58030")
BRANCH = "audit"
_ids = itertools.count(1)


class Account(NamedTuple):
    table: str
    id: int
    ts: datetime
    owner: int
    balance: int


# An account before and after a statement. None stands for an account that does not exist.
Change = tuple[Account | None, Account | None]


class Round:
    """What the clients of one round share with the thread that kills."""

    def __init__(self, tolerated: tuple[str, ...] = RETRYABLE) -> None:
        self.tolerated = tolerated
        # Until this is set, any other error counts as a failure.
        self.ending = threading.Event()
        self.commit_started = threading.Event()
        self.counts: Counter[str] = Counter()


class Owner:
    def __init__(self, number: int, seed: int) -> None:
        self.number, self.chance = number, random.Random(f"{seed}/{number}")
        self.accounts: set[Account] = set()
        # The accounts as they are if the transaction in doubt has committed.
        self.in_doubt: set[Account] | None = None

    def verify(self, accounts: list[Account]) -> None:
        found = Counter(account for account in accounts if account.owner == self.number)
        if self.in_doubt is not None and found == Counter(self.in_doubt):
            self.accounts = self.in_doubt
        expected = Counter(self.accounts)
        assert found == expected, (
            f"lost: {list(expected - found)}; unexpected or doubled: {list(found - expected)}; in doubt: {self.in_doubt and self.in_doubt ^ self.accounts}"
        )
        self.in_doubt = None


class Writer(Owner):
    def __init__(self, number: int, seed: int) -> None:
        super().__init__(number, seed)
        self.accounts = {Account(table, next(_ids), (HOT, COLD)[n % 2], number, OPENING_BALANCE) for table in TABLES for n in range(ACCOUNTS_PER_TABLE)}
        self.is_committing, self.commit_s = False, 0.05

    def plan(self, source_table: str, target_table: str) -> list[Change]:
        """Chooses a transfer. It may close its source, open its target, and move either of them to the other tier."""
        chance = self.chance
        sources = sorted(account for account in self.accounts if account.table == source_table)
        source = chance.choice(sources)
        targets = sorted(account for account in self.accounts - {source} if account.table == target_table)
        if len(sources) > 2 and chance.random() < 0.3:
            amount, debit = source.balance, (source, None)
        else:
            amount = chance.randint(1, 100)
            debit = (source, source._replace(balance=source.balance - amount, ts=chance.choice([HOT, COLD])))
        if len(targets) < 2 * ACCOUNTS_PER_TABLE and chance.random() < 0.3:
            credit = (None, Account(target_table, next(_ids), chance.choice([HOT, COLD]), self.number, amount))
        else:
            target = chance.choice(targets)
            credit = (target, target._replace(balance=target.balance + amount, ts=chance.choice([HOT, COLD])))
        # A fixed order of tables avoids deadlocks, which take a second to detect.
        return [debit, credit] if source_table <= target_table else [credit, debit]

    def transfer(self, db: psycopg.Connection, changes: list[Change], current: Round) -> None:
        result = (self.accounts - {old for old, _ in changes}) | {new for _, new in changes if new}
        try:
            with db.transaction():
                for change in changes:
                    count = apply(db, *change).rowcount
                    assert count == 1, f"{count} rows were affected by {change}"
                    if current.ending.is_set():
                        raise psycopg.Rollback
                self.is_committing, began = True, time.monotonic()
                current.commit_started.set()
            if self.is_committing:
                self.accounts = result
                current.counts["commits"] += 1
                if not current.ending.is_set():
                    self.commit_s = min(time.monotonic() - began, 0.5)
        except psycopg.Rollback:
            # psycopg lets this through if the server was killed before the rollback.
            pass
        except psycopg.Error as error:
            # Any other error promises that the transaction has been rolled back.
            if self.is_committing and (db.broken or error.sqlstate == "08007"):
                self.in_doubt = result
                current.counts["in doubt"] += 1
            tolerate(error, current)
        finally:
            self.is_committing = False

    def run(self, db: psycopg.Connection, current: Round) -> None:
        while not current.ending.is_set() and self.in_doubt is None:
            first = self.chance.choice([*WRITE_PATHS, "plain_lake", "tiered_lake"])
            second = self.chance.choice(["heap", "heap", first, self.chance.choice(TABLES)])
            self.transfer(db, self.plan(*self.chance.sample([first, second], 2)), current)


class ForeignWriter(Owner):
    """Appends empty accounts with PyIceberg, which takes none of ColdFront's locks."""

    def append(self, table: Table, current: Round) -> None:
        account = Account(table.name()[-1], next(_ids), COLD, self.number, 0)
        try:
            append(table.refresh(), account._asdict())
        except CommitFailedException:
            return
        except (OSError, RESTError, requests.RequestException):
            self.in_doubt = self.accounts | {account}
            return
        self.accounts.add(account)
        current.counts["foreign appends"] += 1

    def commit_to_branch(self, table: Table, current: Round) -> None:
        """Adds an account that no reader of the main branch may see. The branch is removed again, so that its snapshots expire."""
        account = Account(table.name()[-1], next(_ids), COLD, self.number, 1)
        with suppress(CommitFailedException, RESTError):
            if head := table.refresh().current_snapshot():
                table.manage_snapshots().create_branch(head.snapshot_id, BRANCH).commit()
                table.append(pa.Table.from_pylist([account._asdict()], table.schema().as_arrow()), branch=BRANCH)
                current.counts["branch commits"] += 1
                table.manage_snapshots().remove_branch(BRANCH).commit()


def apply(db: psycopg.Connection, old: Account | None, new: Account | None) -> psycopg.Cursor:
    if old is None:
        return db.execute(f"INSERT INTO {new.table} VALUES (%s, %s, %s, %s)", new[1:])
    if new is None:
        return db.execute(f"DELETE FROM {old.table} WHERE id = %s", [old.id])
    return db.execute(f"UPDATE {old.table} SET balance = balance + %s, ts = %s WHERE id = %s", [new.balance - old.balance, new.ts, old.id])


def tolerate(error: psycopg.Error, current: Round) -> None:
    assert error.sqlstate in current.tolerated or current.ending.is_set(), f"an error without a kill: {describe(error)}"


def check_sums(db: psycopg.Connection, current: Round) -> None:
    """Checks the total whenever a commit has started, until the round ends."""
    while not current.ending.is_set():
        if not current.commit_started.wait(0.02):
            continue
        try:
            found = db.execute(f"SELECT sum(balance), count(*) - count(DISTINCT id), pg_is_in_recovery() FROM ({ALL_ACCOUNTS}) AS a").fetchone()
            assert found[:2] == (TOTAL, 0), f"a reader saw a total of {found[0]} instead of {TOTAL}, and {found[1]} doubled rows (standby: {found[2]})"
            current.counts["sums"] += 1
        except psycopg.Error as error:
            tolerate(error, current)
        current.ending.wait(0.2)


def create_bank(server: Postgres, writers: list[Writer]) -> None:
    with server.connect() as db:
        db.execute(f"CREATE ROLE teller LOGIN; CREATE TABLE heap ({COLUMNS})")
        for table in TABLES:
            if table.startswith("tiered"):
                create_partitioned(server, table, COLUMNS, [-4, 0])
            elif table != "heap":
                create_table(db, table, COLUMNS, WRITE_PATHS[table])
            with db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                for account in sorted(account for writer in writers for account in writer.accounts if account.table == table):
                    copy.write_row(account[1:])
            if table.startswith("tiered"):
                archive(server, table)
                set_write_path(db, table, WRITE_PATHS[table])
            db.execute(f"GRANT ALL ON {table} TO teller")
