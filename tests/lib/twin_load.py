"""Every kind of table with a heap twin, and a load that writes, tiers and compacts all of them.

Each transaction changes one table and its twin alike, and enters its number in `ledger`. Any consistent state of the
database therefore has equal twins, and the ledger shows whether it has every acknowledged transaction.
"""

from __future__ import annotations

import itertools
import random
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import psutil
import psycopg
from recovery import run_program
from stack import Postgres, wait_until
from table_kinds import CUTOFF, HOT_SINCE, KINDS, Table

TABLES = [Table("public", name.replace("-", "_"), kind) for name, kind in KINDS.items()]
COLUMNS = "id bigint NOT NULL, ts date NOT NULL, v text"
WRITERS = 3
# A third of the rows is recent, and the others are old enough for the lake.
ROWS = "SELECT i, CASE i % 3 WHEN 0 THEN date '2090-01-01' ELSE date '2020-01-01' + (i % 300)::int END, md5(i::text) FROM generate_series({}, {}) AS i"
RETRIED = (psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected)
# Each transaction has the thousand IDs after its number.
_numbers = itertools.count(1000, 1000)


def on_both(db: psycopg.Connection, table: Table, statement: str) -> None:
    counts = [db.execute(statement.format(name), prepare=False).rowcount for name in (table, f"twin.{table.name}")]
    assert counts[0] == counts[1], f"{statement.format(table)} changed {counts[0]} rows instead of {counts[1]}"


def create(server: Postgres, tables: list[Table]) -> None:
    with server.connect() as db:
        db.execute("CREATE SCHEMA twin; CREATE TABLE ledger (number bigint PRIMARY KEY)")
        db.execute(f"CREATE TABLE calendar AS SELECT date '{CUTOFF}' AS day")
        for table in tables:
            # The days after the cutoff get partitions of their own, one in each round of maintenance.
            definition = table.create(f"{COLUMNS}, PRIMARY KEY ({table.key})")
            db.execute(definition.replace(f"FROM ('{CUTOFF}')", "FROM ('2026-01-01')"))
            db.execute(f"CREATE TABLE twin.{table.name} ({COLUMNS})")
            on_both(db, table, "INSERT INTO {} " + ROWS.format(1, 300))
            if table.kind.tiering:
                db.execute(f"CALL coldfront.tier_table('{table}', 'ts', {HOT_SINCE.format(CUTOFF)}, method => '{table.kind.tiering}')")
        run_program(server, "archiver", "run")
        for table in tables:
            if table.kind.path != ("lake" if table.kind.tiering == "partitions" else "wal"):
                db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [table.name, table.kind.path])


def write(db: psycopg.Connection, table: Table, chance: random.Random) -> int:
    number = next(_numbers)
    with db.transaction():
        on_both(db, table, "INSERT INTO {} " + ROWS.format(number, number + chance.choice([0, 5, 40])))
        on_both(db, table, f"UPDATE {{}} SET v = '{number}' WHERE id % 37 = {chance.randrange(37)}")
        on_both(db, table, f"DELETE FROM {{}} WHERE id % 53 = {chance.randrange(53)}")
        db.execute("INSERT INTO ledger VALUES (%s)", [number])
    return number


def maintain(server: Postgres, tables: list[Table]) -> None:
    """Lets a day pass for the tiered tables, and runs the archiver and the compactor."""
    with server.connect() as db:
        with db.transaction():
            (day,) = db.execute("UPDATE calendar SET day = day + 1 RETURNING day - 1").fetchone()
            db.execute("UPDATE coldfront.partition_config SET hot_period = make_interval(days => current_date - %s::date - 1)", [day])
        for table in (table for table in tables if table.kind.tiering):
            with db.transaction():
                if table.kind.tiering == "partitions":
                    db.execute(f"CREATE TABLE {table}_{day:%Y%m%d} PARTITION OF {table} FOR VALUES FROM ('{day}') TO (date '{day}' + 1)")
                # The writers' conditions match no such ID, so they cannot change it in the twin alone.
                if table.kind.tiering == "partitions" or not table.kind.is_partitioned:
                    on_both(db, table, f"INSERT INTO {{}} VALUES ({-next(_numbers) * 37 * 53 - 1}, '{day}', 'daily')")
    run_program(server, "archiver", "run")
    run_program(server, "compactor", "run", "--all", "--min-input-files=2")


def differences(db: psycopg.Connection, table: Table) -> list[tuple]:
    """One statement compares both, so this also works beside the load."""
    twin = f"twin.{table.name}"
    query = f"""SELECT 'extra', * FROM (TABLE {table} EXCEPT ALL TABLE {twin}) AS t
                UNION ALL SELECT 'missing', * FROM (TABLE {twin} EXCEPT ALL TABLE {table}) AS t"""
    return db.execute(f"{query} LIMIT 5", prepare=False).fetchall()


def verify(server: Postgres, tables: list[Table], acknowledged: set[int]) -> None:
    with server.connect() as db:
        lost = acknowledged - {number for (number,) in db.execute("TABLE ledger")}
        assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged transactions are lost"
        for table in tables:
            found = differences(db, table)
            assert not found, f"{table} differs from its twin: {found}"


def verify_in_service(server: Postgres, tables: list[Table], acknowledged: set[int]) -> None:
    """Verifies that a survivor has all rows, and that it can be written and maintained without any further step."""
    verify(server, tables, acknowledged)
    with server.connect() as db:
        assert db.execute("SELECT count(*) FROM coldfront.tiered_views").fetchone() == (len(tables),)
        written = {write(db, table, random.Random(0)) for table in tables}
        maintain(server, tables)
        errors = db.execute("SELECT problem FROM coldfront.check('5 min') WHERE severity = 'error'").fetchall()
        assert not errors, f"check() reports {errors}"
    verify(server, tables, acknowledged | written)


class Activity:
    """Repeats steps in threads of their own. Any error ends the run, unless an outage has been announced."""

    def __init__(self, steps: list[Callable[[], None]], pause_s: float) -> None:
        self.failures: list[str] = []
        self.is_in_outage = False
        self.rounds = [0] * len(steps)
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(at, step, pause_s), daemon=True) for at, step in enumerate(steps)]

    def _repeat(self, at: int, step: Callable[[], None], pause_s: float) -> None:
        while not self._stop.wait(pause_s):
            try:
                step()
                self.rounds[at] += 1
            except RETRIED:
                pass
            except Exception as error:
                if isinstance(error, AssertionError) or not self.is_in_outage:
                    self.failures.append(traceback.format_exc())
                    return

    def _has_ended(self) -> bool:
        # The archiver and the compactor would wait for their server to come back.
        for child in psutil.Process().children() if self.is_in_outage else []:
            with suppress(psutil.NoSuchProcess):
                if child.name().startswith(("coldfront-archi", "coldfront-compa")):
                    child.kill()
        return not any(thread.is_alive() for thread in self._threads)

    def proceed(self, rounds: int = 1) -> None:
        """Waits until each step has been completed that many more times."""
        wanted = [count + rounds for count in self.rounds]
        wait_until("the load to proceed", lambda: self.failures or all(map(int.__ge__, self.rounds, wanted)), 600)
        assert not self.failures, self.failures[0]

    @contextmanager
    def running(self) -> Iterator[None]:
        for thread in self._threads:
            thread.start()
        try:
            yield
        finally:
            self._stop.set()
            wait_until("the load to end", self._has_ended, 900)
        assert not self.failures, self.failures[0]


class Load(Activity):
    """Writers with tables of their own, and the maintenance of all tables."""

    def __init__(self, server: Postgres, tables: list[Table], seed: int) -> None:
        self.acknowledged: set[int] = set()

        def writer(own: list[Table]) -> Callable[[], None]:
            chance, turns = random.Random(f"{seed}{own}"), itertools.cycle(own)

            def step() -> None:
                with server.connect() as db:
                    self.acknowledged.add(write(db, next(turns), chance))

            return step

        shares = [tables[first::WRITERS] for first in range(WRITERS)]
        super().__init__([*(writer(own) for own in shares if own), lambda: maintain(server, tables)], pause_s=0.2)


def reader(standby: Postgres, tables: list[Table]) -> Activity:
    """Compares the tables with their twins on a standby."""
    turns = itertools.cycle(tables)

    def step() -> None:
        with standby.connect() as db:
            table = next(turns)
            found = differences(db, table)
            assert not found, f"on the standby, {table} differs from its twin: {found}"

    return Activity([step], pause_s=0.3)
