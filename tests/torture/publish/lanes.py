"""Writers that know which rows each of their transactions leaves.

A *lane* owns some IDs of its tables, and runs one transaction at a time. Each stores a new token in a table that is published
with the others. The tokens of a refresh therefore say which rows its snapshot had, without asking PostgreSQL.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psycopg

# The values of n and v by ID, for each table.
State = dict[str, dict[int, tuple[int, str]]]
AGE_DAYS_MAX = 360
# A snapshot lists at most 64 subtransactions of a session.
MANY_SAVEPOINTS = 70
_tokens = itertools.count(1)


def copy_of(state: State) -> State:
    return {table: dict(rows) for table, rows in state.items()}


class Lane:
    def __init__(self, number: int, tables: list[str], seed: int, counts: Counter[str], tokens: str = "tokens") -> None:
        self.number, self.tables, self.counts, self.tokens = number, tables, counts, tokens
        self.chance, self.ids = random.Random(f"{seed}-{number}"), itertools.count(number * 10_000_000)
        # A crash takes the token of unlogged tables away together with their rows.
        self.states: dict[int, State] = {0: {}}
        self.state: State = {}
        self.committed = 0

    def forget_before(self, token: int) -> None:
        for former in [former for former in list(self.states) if 0 < former < token]:
            del self.states[former]

    def recover(self, db: psycopg.Connection) -> None:
        """Ends a transaction that a crash has left prepared."""
        if db.execute("SELECT FROM pg_prepared_xacts WHERE gid = %s", [f"lane{self.number}"]).rowcount:
            db.execute(f"COMMIT PREPARED 'lane{self.number}'")

    @contextmanager
    def transaction(self, db: psycopg.Connection, prepared_s: float | None = None) -> Iterator[None]:
        token = next(_tokens)
        db.execute("BEGIN")
        try:
            swap = f"INSERT INTO {self.tokens} AS t VALUES (%s, %s, 0) ON CONFLICT (id) DO UPDATE SET token = excluded.token, former = t.token RETURNING former"
            self.state = copy_of(self.states[db.execute(swap, [self.number, token]).fetchone()[0]])
            yield
            self.states[token] = self.state
            if prepared_s is None:
                db.execute("COMMIT")
            else:
                db.execute(f"PREPARE TRANSACTION 'lane{self.number}'")
                time.sleep(prepared_s)
                ending = self.chance.choice(["COMMIT", "COMMIT", "ROLLBACK"])
                db.execute(f"{ending} PREPARED 'lane{self.number}'")
                self.counts["prepared transactions"] += 1
                if ending == "ROLLBACK":
                    return
            self.committed = token
            self.counts["transactions"] += 1
        finally:
            if db.info.transaction_status in (psycopg.pq.TransactionStatus.INTRANS, psycopg.pq.TransactionStatus.INERROR):
                db.execute("ROLLBACK")

    def rows(self, table: str) -> dict[int, tuple[int, str]]:
        return self.state.setdefault(table, {})

    def text(self) -> str:
        """A few values are stored out of line."""
        return self.chance.randbytes(3000 if self.chance.random() < 0.02 else self.chance.randint(1, 40)).hex()

    def insert(self, db: psycopg.Connection, table: str, count: int, age_days: int | None = None) -> None:
        rows = {next(self.ids): (self.chance.randrange(1000), self.text()) for _ in range(count)}
        ages = [self.chance.randrange(AGE_DAYS_MAX) * self.chance.randrange(2) if age_days is None else age_days for _ in rows]
        db.execute(
            f"INSERT INTO {table} (id, ts, n, v) SELECT i, now() - a * interval '1 day', n, v"
            " FROM unnest(%s::int[], %s::int[], %s::int[], %s::text[]) AS r (i, a, n, v)",
            [list(rows), ages, *map(list, zip(*rows.values(), strict=True))],
        )
        self.rows(table).update(rows)

    def change(self, db: psycopg.Connection, table: str, most: int = 30) -> None:
        """Runs one statement. Neighbors are chosen more often than not, so that whole pages become empty or stay untouched."""
        chance, rows = self.chance, self.rows(table)
        kind, count = chance.choice(["insert", "delete", "hot", "text", "move", "lock"]), chance.choice([1, 1, min(3, most), most])
        if kind == "insert" or len(rows) < 40:
            return self.insert(db, table, count)
        ids, first = list(rows), chance.choice([chance.randrange(len(rows) - count), len(rows) - count])
        ids = ids[first : first + count] if chance.random() < 0.7 else chance.sample(ids, count)
        if kind == "delete" or len(rows) > 250:
            statement, change = f"DELETE FROM {table}", None
        elif kind == "hot":
            statement, change = f"UPDATE {table} SET n = n + 1", lambda n, v: (n + 1, v)
        elif kind == "text":
            text = self.text()
            statement, change = f"UPDATE {table} SET v = '{text}'", lambda n, _: (n, text)
        elif kind == "move":
            statement, change = f"UPDATE {table} SET n = -n, ts = now() - interval '{chance.randrange(AGE_DAYS_MAX)} days'", lambda n, v: (-n, v)
        else:
            db.execute(f"SELECT FROM {table} WHERE id = ANY (%s) FOR KEY SHARE", [ids])
            return None
        found = db.execute(f"{statement} WHERE id = ANY (%s)", [ids]).rowcount
        assert found == len(ids), f"{statement} has found {found} of {ids}"
        for key in ids:
            former = rows.pop(key) if change is None else rows[key]
            if change:
                rows[key] = change(*former)
        return None

    def in_savepoint(self, db: psycopg.Connection, work: Callable[[], None]) -> None:
        before = copy_of(self.state)
        db.execute("SAVEPOINT s")
        work()
        if self.chance.random() < 0.3:
            db.execute("ROLLBACK TO s")
            self.state = before
        db.execute("RELEASE s")

    def write(self, db: psycopg.Connection, longest_s: float = 0) -> None:
        """Runs a transaction on two tables, which may stay open for a while."""
        chance, tables = self.chance, self.chance.choices(self.tables, k=2)
        is_prepared = longest_s and chance.random() < 0.4
        with self.transaction(db, chance.uniform(0, longest_s) if is_prepared else None):
            if longest_s and chance.random() < 0.3:
                for _ in range(MANY_SAVEPOINTS):
                    db.execute(f"SAVEPOINT s; UPDATE {self.tokens} SET former = former WHERE id = {self.number}; RELEASE s")
                self.counts["overflows"] += 1
            for table in tables:
                self.change(db, table)
                self.in_savepoint(db, lambda table=table: self.change(db, table))
                time.sleep(chance.uniform(0, 0 if is_prepared else longest_s / 2))
