"""Writers that change the table `t`, and record each change in a heap table in the same transaction."""

from __future__ import annotations

import random
import threading
import time
import uuid
from contextlib import suppress

import psycopg
from bare import Bare

WRITERS = 4
# The table has thirty months of rows, of which three stay hot.
CREATE = """DROP TABLE IF EXISTS t, ledger; CREATE TABLE ledger (name uuid, id bigint, rows int, ids bigint, amount bigint);
    CREATE TABLE t (id bigserial, created timestamptz NOT NULL DEFAULT now(), account int, amount bigint NOT NULL, note text);
    INSERT INTO t (created, account, amount, note)
    SELECT now() - (1 - i / {0}.0) * interval '30 months', hashint4(i) % 50000, i % 1000, 'order ' || i % 977 FROM generate_series(1, {0}) AS i;
    ALTER TABLE t ADD PRIMARY KEY (id); CREATE INDEX ON t (account, created);
    INSERT INTO ledger SELECT NULL, NULL, count(*), sum(id), sum(amount) FROM t"""
RECORD = "WITH done AS ({} RETURNING id, amount) INSERT INTO ledger SELECT %(name)s, id, {} FROM done"
INSERT = RECORD.format("INSERT INTO t (account, amount) VALUES (%(id)s %% 50000, 5)", "1, id, amount")
UPDATE = RECORD.format("UPDATE t SET amount = amount + 1 WHERE id = %(id)s", "0, 0, 1")
DELETE = RECORD.format("DELETE FROM t WHERE id = %(id)s", "-1, -id, -amount")
IS_RIGHT = "SELECT (SELECT (count(*), sum(id), sum(amount))::text FROM t) = (SELECT (sum(rows), sum(ids), sum(amount))::text FROM ledger)"
# Only loaded rows are updated. Each must have its first amount plus one for each of its updates.
WRONG_AMOUNTS = """SELECT count(*) FROM t LEFT JOIN (SELECT id, count(*) AS updates FROM ledger WHERE rows = 0 GROUP BY id) AS u USING (id)
    WHERE id <= %s AND amount <> mod(id, 1000) + coalesce(updates, 0)"""
SLOW = """SELECT DISTINCT format('%s %s', a.wait_event, (SELECT left(query, 40) || ', ' || coalesce(wait_event, 'running') FROM pg_stat_activity
    WHERE pid = (pg_blocking_pids(a.pid))[1])) FROM pg_stat_activity AS a WHERE state = 'active' AND query LIKE 'WITH done%'
    AND query_start < now() - interval '0.7 s'"""
# A kill causes these errors.
EXPECTED = {None, "57P01", "57P02", "57P03", "58000"}


class Load:
    expected = EXPECTED

    def __init__(self, bare: Bare, rows: int, seed: int) -> None:
        self.bare, self.rows, self.is_over = bare, rows, threading.Event()
        self.acknowledged: list[uuid.UUID] = []
        self.skipped: list[int] = []
        self.errors: list[psycopg.Error] = []
        self.seconds: list[float] = []
        self.threads = [threading.Thread(target=self.write, args=[random.Random(f"{seed}/{n}")], daemon=True) for n in range(WRITERS)]
        self.threads.append(threading.Thread(target=self.explain_pauses, daemon=True))

    def start(self) -> Load:
        for thread in self.threads:
            thread.start()
        return self

    def explain_pauses(self) -> None:
        while not self.is_over.wait(0.2):
            with suppress(psycopg.Error), self.bare.connect() as db:
                while not self.is_over.wait(0.2):
                    for (cause,) in db.execute(SLOW):
                        print(f"a slow write waits for: {cause}", flush=True)

    def choose_row(self, db: psycopg.Connection, rng: random.Random) -> int:
        """One change in ten is that of an old row."""
        return rng.randint(1 if rng.random() < 0.1 else self.rows * 19 // 20, self.rows)

    def write(self, rng: random.Random) -> None:
        while not self.is_over.wait(0.2):
            try:
                with self.bare.connect() as db:
                    while not self.is_over.wait(0.01):
                        row = self.choose_row(db, rng)
                        name, began = uuid.uuid4(), time.monotonic()
                        changed = db.execute(rng.choices([INSERT, UPDATE, DELETE], [5, 4, 1])[0], {"name": name, "id": row}).rowcount
                        self.seconds.append(time.monotonic() - began)
                        if changed:
                            self.acknowledged.append(name)
                        # A statement that misses a row while it moves leaves the sums right. A deleted ID never returns.
                        elif db.execute("SELECT 1 FROM t WHERE id = %s", [row]).fetchone():
                            self.skipped.append(row)
            except psycopg.Error as error:
                self.errors.append(error)

    def stop(self) -> None:
        self.is_over.set()
        for thread in filter(threading.Thread.is_alive, self.threads):
            thread.join(120)

    def violations(self, kills: int) -> list[str]:
        found = [f"{error.sqlstate}: {error}" for error in self.errors if not kills or error.sqlstate not in self.expected]
        lost = "SELECT count(*) FROM (SELECT unnest(%s::uuid[]) EXCEPT SELECT name FROM ledger) AS lost"
        if query(self.bare, lost, self.acknowledged) != (0,) or query(self.bare, IS_RIGHT) != (True,):
            found.append("rows were lost or duplicated")
        if self.skipped:
            found.append(f"an UPDATE or a DELETE has skipped the existing rows {self.skipped[:10]}")
        if wrong := query(self.bare, WRONG_AMOUNTS, self.rows)[0]:
            found.append(f"{wrong} rows have lost or repeated an update")
        return found

    def report(self) -> str:
        times = sorted(self.seconds)
        return f"{len(times)} writes, p99 {times[len(times) * 99 // 100]:.3f} s, longest {times[-1]:.2f} s"


def query(bare: Bare, sql: str, *parameters) -> tuple:
    with bare.connect() as db:
        return db.execute(sql, parameters or None).fetchone()
