"""Calls the steps of both methods of tiering in random orders, and compares the table with a heap table after each.

    torture_steps.py [--orders N] [--seed S]

Each order begins with a new table, over which a pass gets some way. Random actions follow: the next step of that pass or of a
second one, any other step with the arguments that one of them has, writes, DDL, tier_table(), untier_table() and kills. A pass
then runs to its end, because a wrong step may only prepare a loss. Any step may fail, but none may change the rows.

Order number n has the seed S + n, so `--orders 1` with the seed of a failure repeats it.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from passes import BY_PARTITIONS, BY_ROWS, BY_ROWS_OF_0_5, Pass  # noqa: E402
from probe import kill_engine  # noqa: E402
from stack import LOCAL  # noqa: E402

SETTINGS = {
    "fsync": "off",
    "lock_timeout": "1s",
    "coldfront.auto_maintenance": "off",
    "coldfront.first_pass_min_size": "0",
    "coldfront.pass_batch_rows": "200",
}
ACTIONS = 8
TABLES = {
    "rows": ("", "time_column => 'ts'"),
    "xmin": ("", "time_column => 'xmin'"),
    "partitions": ("PARTITION BY RANGE (ts)", "method => 'partitions', premake => 0"),
}
MONTH = "date_trunc('month', current_date) - interval '{} months'"
PARTITIONS = [(MONTH.format(7), MONTH.format(5)), (MONTH.format(5), MONTH.format(3)), (MONTH.format(3), MONTH.format(-2))]
TIME = "current_date - CASE WHEN i % 5 = 0 THEN 0 ELSE 110 + i % 80 END"
# In these statements, @ stands for either table, and # for a random number.
WRITES = [
    f"INSERT INTO @ (id, ts, note) SELECT i, {TIME}, 'new' FROM generate_series(1000 + #, 1009 + #) AS i ON CONFLICT DO NOTHING",
    "UPDATE @ SET note = note || '#' WHERE id % 17 = # % 17",
    "UPDATE @ SET ts = current_date - # % 190 WHERE id % 31 = # % 31 AND id < 1000",
    "DELETE FROM @ WHERE id % 23 = # % 23",
]
DDL = [
    "ALTER TABLE @ ADD IF NOT EXISTS added int DEFAULT #",
    "ALTER TABLE @ DROP IF EXISTS added",
    "ALTER TABLE @ ALTER id TYPE bigint",
    "CREATE INDEX IF NOT EXISTS @_note ON @ (note)",
    "DROP INDEX IF EXISTS @_note",
    f"TRUNCATE @; INSERT INTO @ (id, ts) SELECT i, {TIME} FROM generate_series(1, 200) AS i",
]
MAINTENANCE = ["VACUUM t", "VACUUM FULL t", "REINDEX TABLE t", "SELECT coldfront.drain('t')"]
WEIGHTS = {"next step": 24, "any step": 32, "write": 16, "ddl": 8, "maintain": 4, "tier": 9, "untier": 4, "kill": 3}
DIFFERENCE = "SELECT count(*), sum(hashtext(r::text)) FROM {} AS r"


class Changed(Exception):
    pass


class Order:
    def __init__(self, bare: Bare, db: psycopg.Connection, seed: int, counts: Counter[str]) -> None:
        self.bare, self.db, self.chance, self.counts = bare, db, random.Random(seed), counts
        self.kind = self.chance.choices(list(TABLES), [4, 1, 3])[0]
        self.log = [f"tiered by {self.kind}"]
        is_old = db.execute("SELECT extversion = '0.5.0' FROM pg_extension WHERE extname = 'coldfront'").fetchone()[0]
        self.steps = BY_PARTITIONS if self.kind == "partitions" else BY_ROWS | (BY_ROWS_OF_0_5 if is_old else {})
        self.passes = [self.new_pass(), self.new_pass()]

    def run(self) -> None:
        self.create()
        self.tier()
        for _ in range(self.chance.randrange(14)):
            self.next_step(0)
        for action in self.chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=ACTIONS):
            getattr(self, action.replace(" ", "_"))()
            self.compare()
        last = self.chance.choice([self.passes[0], self.new_pass()])
        for step in last.script:
            if not self.take(last, step):
                break
        self.compare()

    def new_pass(self) -> Pass:
        return Pass(self.bare, self.steps, self.counts)

    def create(self) -> None:
        # An order can end between a cutover and the drop of its partitions, which then are tables of their own.
        self.db.execute("DROP TABLE IF EXISTS t, h CASCADE; DROP TABLE IF EXISTS t_0, t_1, t_2")
        self.db.execute(f"CREATE TABLE t (id int, ts timestamptz, note text, PRIMARY KEY (id, ts)) {TABLES[self.kind][0]}")
        self.db.execute("CREATE TABLE h (LIKE t INCLUDING ALL)")
        for number, (lower, upper) in enumerate(PARTITIONS if self.kind == "partitions" else []):
            self.db.execute(f"CREATE TABLE t_{number} PARTITION OF t FOR VALUES FROM ({lower}) TO ({upper})")
        self.on_both(f"INSERT INTO @ SELECT i, {TIME}, repeat('row', 20) FROM generate_series(1, 300) AS i")

    def attempt(self, statement: str) -> None:
        self.log.append(statement)
        with suppress(psycopg.Error):
            self.db.execute(statement)

    def on_both(self, statement: str) -> None:
        statement = statement.replace("#", str(self.chance.randrange(1000)))
        self.log.append(statement)
        # Both tables keep their rows if either refuses the statement.
        with suppress(psycopg.Error), self.db.transaction():
            if len({self.db.execute(statement.replace("@", name)).rowcount for name in "ht"}) > 1:
                raise Changed("the statement has found other rows")

    def take(self, taker: Pass, step: str) -> bool:
        self.log.append(f"{step} {({name: value for name, value in taker.known.items() if value is not None})}")
        self.counts["steps"] += 1
        try:
            taker.take(self.db, step)
        except psycopg.Error as error:
            self.log.append(f"    {error.sqlstate} {error.diag.message_primary}")
            return False
        return True

    def compare(self) -> None:
        try:
            found, expected = (self.db.execute(DIFFERENCE.format(name)).fetchone() for name in "th")
        except psycopg.Error as error:
            raise Changed(f"the table cannot be read: {error}") from error
        if found != expected:
            raise Changed(f"the table has {found[0]} rows that differ from the {expected[0]} of its twin")

    def next_step(self, number: int | None = None) -> None:
        number = self.chance.choice([0, 0, 1]) if number is None else number
        step = next(self.passes[number].script, None)
        if step is None:
            self.passes[number] = self.new_pass()
        else:
            self.take(self.passes[number], step)

    def any_step(self) -> None:
        self.take(self.chance.choices(self.passes, [4, 1])[0], self.chance.choice(list(self.steps)))

    def write(self) -> None:
        self.on_both(self.chance.choice(WRITES))

    def ddl(self) -> None:
        self.on_both(self.chance.choice(DDL))

    def maintain(self) -> None:
        self.attempt(self.chance.choice(MAINTENANCE))

    def tier(self) -> None:
        days = self.chance.choice([30, 30, 60, 150])
        self.attempt(f"CALL coldfront.tier_table('t', {TABLES[self.kind][1]}, hot_period => '{days} days')")

    def untier(self) -> None:
        self.attempt("CALL coldfront.untier_table('t')")
        if self.chance.random() < 0.8:
            self.compare()
            self.tier()

    def kill(self) -> None:
        """Kills a process before the next step has committed."""
        victim = self.chance.choices(["backend", "engine", "server"], [5, 3, 2])[0]
        self.counts["kills"] += 1
        self.db.execute("BEGIN")
        self.next_step()
        self.log.append(f"kill the {victim}")
        if victim == "engine":
            kill_engine(self.bare)
        elif victim == "server":
            self.bare.pg.kill()
            self.bare.pg.start()
        else:
            with self.bare.connect() as admin:
                admin.execute("SELECT pg_terminate_backend(%s, 60000)", [self.db.info.backend_pid])
        with suppress(psycopg.Error):
            self.db.execute("COMMIT")
        self.db.close()
        self.db = connect(self.bare)


def connect(bare: Bare) -> psycopg.Connection:
    return bare.connect(prepare_threshold=None)


def run(directory: Path, seeds: range) -> tuple[Counter[str], list[str]]:
    """Returns what the orders have done, and a description of each that has changed the rows."""
    counts, failures = Counter[str](), []
    # Dropped tables and their files would slow down the later orders.
    for first in range(0, len(seeds), 100):
        with Bare(directory.with_name(f"{directory.name}-{first}"), **SETTINGS) as bare:
            db = connect(bare)
            for seed in seeds[first : first + 100]:
                order = Order(bare, db, seed, counts)
                try:
                    order.run()
                except Changed as change:
                    failures.append("\n    ".join([f"seed {seed}: {change}", *order.log]))
                    print(failures[-1], flush=True)
                db = order.db
            db.close()
    return counts, failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--orders", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    chosen = parser.parse_args()
    os.umask(0o022)
    counts, failures = run(LOCAL / "tests" / f"torture-steps-{os.getpid()}", range(chosen.seed, chosen.seed + chosen.orders))
    done = ", ".join(f"{counts[what]} {what}" for what in ("steps", "exchanges", "cutovers", "kills"))
    print(f"torture-steps: {chosen.orders} orders with {done}; {len(failures)} changed the rows, seed {chosen.seed}")
    return 1 if failures else 0


if __name__ == "__main__":
    leave(main())
