"""Random statements on a relation with cold rows and on its heap twin, which have to say the same.

    fuzz.py [--statements N] [--queries N] [--routes N] [--rollups N] [--sessions N] [--searches N] [--seed S] [--mode MODE] [--key TYPE] [--verbose]

This file runs the statements, queries.py the queries, routes/ the routes, rollup_steps.py the rollups, sessions.py
several sessions, and search_rounds.py the searches (see README.md).
All run unless one of the counts is given.

Two sessions, one whose search_path has a relation `t` with cold rows and one where `t` is partitioned by month and nothing more,
run the same statements: queries of all shapes, INSERT, UPDATE, DELETE, MERGE, COPY, transactions at both isolation levels with
savepoints, changes of columns. Modes are a tiered table, and a decoupled one with each write path. In between, the cutoff moves
forwards and back, rows are drained, the compactor runs. Rows (in order where they have one), command tags and SQLSTATEs are
compared, and the whole tables now and then. 0A000 and 25001 from the cold side are refusals, which are told once for each message. The seed
replays the statements, as long as the calendar month stays.
The last line says how many differed; the exit code is 1 if any did.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import server_kinds  # noqa: E402
from archive import bound  # noqa: E402
from bare import Bare  # noqa: E402
from index_methods import INSTALL_METHODS, create_indexes  # noqa: E402
from leave import leave  # noqa: E402
from recovery import followed_by_failover  # noqa: E402
from stack import LOCAL, Postgres, Stack  # noqa: E402
from wraparound import EPOCH, end_of_epoch, next_xid, skip_to, use_xids_until  # noqa: E402
from write_clock import HOT_PERIODS  # noqa: E402

import queries  # noqa: E402
import rollup_steps  # noqa: E402
import search_rounds  # noqa: E402
import sessions  # noqa: E402
from grammar import MADE, Grammar  # noqa: E402
from routes import rounds  # noqa: E402
from tables import MODES, OTHER_INDEXES, partitioned  # noqa: E402

MONTHS = range(-7, 2)
KEYS = ["timestamptz", "timestamp", "date"]
# What cannot be done; and what cannot be done in a transaction with one snapshot.
REFUSED = ("0A000", "25001")
# A shorter run, such as that of `make test`, leaves out the wraparounds and the failover, which would take most of its time.
FAILOVER_STATEMENTS_MIN = 200


@dataclass
class Outcome:
    """What a statement gave: rows as text, tag, SQLSTATE."""

    rows: list[tuple] | None = None
    tag: str | None = None
    state: str | None = None
    message: str = ""

    def compared(self, ordered: bool):
        rows = self.rows if ordered or self.rows is None else sorted(self.rows, key=repr)
        return rows, self.tag, self.state


@dataclass
class Side:
    """One of the two tables, by a session that finds it as `t`."""

    db: psycopg.Connection
    schema: str

    def configure(self) -> None:
        self.db.execute(f"SET search_path = {self.schema}, fuzz, public; SET client_min_messages = warning")

    def run(self, sql: str, copied: str | None = None) -> Outcome:
        cursor = self.db.cursor()
        try:
            if copied is not None:
                with cursor.copy(sql) as copy:
                    copy.write(copied)
                return Outcome(None, cursor.statusmessage)
            cursor.execute(sql)
        except psycopg.Error as error:
            return Outcome(state=error.sqlstate or "08006", message=str(error).splitlines()[0])
        result = cursor.pgresult
        if result is None or cursor.description is None:
            return Outcome(None, cursor.statusmessage)
        rows = [tuple(result.get_value(row, column) for column in range(result.nfields)) for row in range(result.ntuples)]
        return Outcome(rows, cursor.statusmessage)


class Fuzz:
    def __init__(self, stack: Stack, seed: int, mode: str, key: str, verbose: bool):
        self.dice, self.verbose = random.Random(f"{seed}/{mode}/{key}"), verbose
        self.heap, self.cold = (Side(stack.connect(), f"{mode}_{key}_{what}") for what in ("heap", "cold"))
        self.bounds = [bound(self.heap.db, month) for month in MONTHS]
        self.grammar = Grammar(self.dice, key, self.bounds)
        self.table = MODES[mode](stack, self.cold.db, self.cold.schema, self.dice)
        self.ran = self.differing = self.failing = 0
        self.refusals: dict[str, str] = {}
        self.failed: dict[str, str] = {}
        self.open = self.apart = False
        self.savepoints: list[dict[str, str]] = []  # the added columns, as they were at BEGIN and at each savepoint
        for side, make in ((self.heap, partitioned), (self.cold, lambda _, *shape: self.table.make(*shape))):
            side.db.execute(f"CREATE SCHEMA {side.schema}")
            side.configure()
            make(side.db, self.grammar.columns(), self.bounds)
            side.db.execute("CREATE TABLE h AS SELECT i AS id, i % 7 AS i4, 'h' || i AS t FROM generate_series(1, 60) AS i")
        early, late = create_indexes("t", "i4", "t", random.Random(f"{seed}/{mode}/{key}/indexes"), OTHER_INDEXES)
        self.cold.db.execute("; ".join(early))
        if not self.both(self.grammar.load(250)):
            raise SystemExit(f"fuzz: the first rows were refused: {self.failed | self.refusals}")
        self.table.loaded()
        self.cold.db.execute("; ".join(late))

    # --- statements

    def both(self, sql: str, ordered: bool = False, copied: str | None = None) -> bool:
        """Runs a statement on both sides and compares; whether it worked."""
        self.ran += 1
        if self.verbose:
            print(sql, flush=True)
        cold = self.cold.run(sql, copied)
        if cold.state in REFUSED:
            self.refusals.setdefault(cold.message, sql)
            self.give_up()
            return False
        heap = self.heap.run(sql, copied)
        if heap.compared(ordered) != cold.compared(ordered):
            self.differ(sql, heap, cold, ordered)
        if cold.state:
            self.failed.setdefault(f"{cold.state} {heap.message}", sql)
            self.failing += 1
        if cold.state and self.open:
            self.back()
        return cold.state is None

    def differ(self, sql: str, heap: Outcome, cold: Outcome, ordered: bool) -> None:
        self.differing += 1
        print(f"--- differs (statement {self.ran}, {'in a transaction' if self.open else 'alone'}):\n{sql}", flush=True)
        for what, mine, other in (("heap", heap, cold), ("cold", cold, heap)):
            rows = [row for row in mine.rows or [] if row not in (other.rows or [])] or (mine.rows or [] if ordered else [])
            print(f"{what}: {mine.tag} {mine.state} {mine.message} {len(mine.rows or [])} rows; {rows[:4]}", flush=True)
        self.give_up()
        self.adjust()

    def back(self) -> None:
        """After an error in a transaction: to the last savepoint, or out of it."""
        if len(self.savepoints) > 1:
            self.both(f"ROLLBACK TO s{len(self.savepoints) - 1}")
            self.grammar.extra = dict(self.savepoints[-1])
        else:
            self.give_up()

    def give_up(self) -> None:
        for side in (self.heap, self.cold):
            side.db.execute("ROLLBACK")
        if self.open:
            self.grammar.extra = self.savepoints[0]
        self.open = False

    def adjust(self) -> None:
        """After a difference the heap has the other one's rows again, if it has the same columns."""
        columns = self.grammar.stored()
        try:
            self.heap.db.execute("TRUNCATE t")
            self.heap.db.execute(f"INSERT INTO t ({columns}) SELECT {columns} FROM {self.cold.schema}.t")
        except psycopg.Error as error:
            print(f"--- the tables cannot be made equal again: {error}", flush=True)
            self.apart = True

    def whole(self) -> None:
        self.both("SELECT * FROM t", ordered=False)

    # --- what happens between statements

    def begin(self) -> None:
        # A background drain can make a transaction with one snapshot fail, which a heap does not.
        level = self.dice.choice(["READ COMMITTED", "READ COMMITTED" if Postgres.OVERRIDES else "REPEATABLE READ"])
        self.open, self.savepoints = True, [dict(self.grammar.extra)]
        self.both(f"BEGIN ISOLATION LEVEL {level}")

    def end(self) -> None:
        if self.dice.random() < 0.33:
            self.give_up()
            return
        del self.savepoints[1:]
        if self.both("COMMIT"):
            self.open = False

    def savepoint(self) -> None:
        """Another savepoint, or the end of one."""
        count = len(self.savepoints)
        roll = self.dice.random()
        if count == 1 or roll < 0.3:
            self.savepoints.append(dict(self.grammar.extra))
            self.both(f"SAVEPOINT s{count}")
            return
        at = self.dice.randint(1, count - 1)
        if roll < 0.7:
            self.both(f"ROLLBACK TO s{at}")
            self.grammar.extra = dict(self.savepoints[at])
            del self.savepoints[at + 1 :]
        else:
            self.both(f"RELEASE s{at}")
            del self.savepoints[at:]

    def change_columns(self) -> None:
        columns, alone = dict(self.grammar.extra), not self.open
        if not self.both(self.grammar.column_change()) and alone:
            self.grammar.extra = columns

    def step(self) -> None:
        """One statement, or one of the events between them."""
        roll = self.dice.random()
        if self.open and roll < 0.15:
            return self.end()
        if self.open and roll < 0.27:
            return self.savepoint()
        if not self.open and roll < 0.06:
            return self.begin()
        if not self.open and roll < 0.06 + self.table.events_share:
            return self.dice.choice(self.table.events())()
        if roll > 0.99 or (self.open and roll < 0.28):
            return self.change_columns()
        if not self.open and 0.105 < roll < 0.12:
            self.both(self.grammar.setting())
        elif not self.open and 0.12 < roll < 0.14:
            self.whole()
        elif roll > 0.97:
            self.both(f"COPY t ({self.grammar.first()}) FROM STDIN", copied=self.grammar.copied())
        else:
            self.both(*self.grammar.statement())

    def run(self, statements: int) -> None:
        told = self.ran
        while self.ran < statements and self.differing < 20 and not self.apart:
            self.step()
            if self.ran >= told + 1000:
                told = self.ran
                print(f"fuzz: {told} of {statements} statements, {self.differing} differed", flush=True)
        if self.open:
            self.give_up()
        self.whole()

    def run_across_failover(self, stack: Stack, statements: int) -> None:
        """The second quarter passes the end of an epoch, and the third the xmin of frozen rows. The last runs on a former standby."""
        self.run(statements // 4)
        end = end_of_epoch(self.heap.db)
        skip_to(stack, end - 10)
        self.run(statements // 2)
        use_xids_until(self.heap.db, end)
        first = next_xid(self.heap.db)
        for remainder in range(10):
            self.both(f"UPDATE t SET id = id WHERE id % 20 = {remainder}")
        skip_to(stack, first + EPOCH)
        with followed_by_failover(stack):
            self.table.archive()
            self.run(statements * 3 // 4)
        for side in (self.heap, self.cold):
            side.db.close()
            side.db = stack.connect()
            side.configure()
        self.table.db = self.cold.db
        self.table.archive()
        self.run(statements)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--statements", type=int, help="for each mode, and for each type of key of a tiered table")
    parser.add_argument("--rollups", type=int, help="the number of steps on tables with rollups")
    parser.add_argument("--sessions", type=int, help="the number of statements in several sessions")
    parser.add_argument("--searches", type=int, help="the number of searches through GIN and B-tree indexes")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randint(0, 2**31))
    parser.add_argument("--mode", choices=list(MODES), help="all of them if left out")
    parser.add_argument("--key", choices=KEYS, help="type of the partition column; if left out, all for a tiered table")
    parser.add_argument("--catalog", choices=["rest", "embedded"], help="if left out, rest for the statements and both for the rollups; queries always use the embedded lake")
    parser.add_argument("--background", action="store_true", help="let drains, passes, maintenance and marks run beside the statements at short intervals")
    parser.add_argument("--verbose", action="store_true")
    queries.add_arguments(parser)
    rounds.add_arguments(parser)
    arguments = parser.parse_args()
    if arguments.background:
        Postgres.OVERRIDES = server_kinds.BUSY
    wanted = arguments.statements, arguments.queries, arguments.routes, arguments.rollups, arguments.sessions, arguments.searches
    has_default_counts = all(count is None for count in wanted) and not arguments.replay
    if has_default_counts:
        arguments.statements, arguments.queries = 0 if arguments.source else 2000, 6000
        arguments.routes = 0 if arguments.source or arguments.mode else 4000
        arguments.rollups = 0 if arguments.source or arguments.mode else 900
        arguments.sessions = 0 if arguments.source or arguments.mode else 5000
        arguments.searches = 0 if arguments.source or arguments.mode else 2100
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    print(f"fuzz: seed {arguments.seed}", flush=True)
    line, differing = run_statements(arguments) if arguments.statements else (f"seed {arguments.seed}", 0)
    counts = Counter(differed=differing)
    if has_default_counts and not (arguments.source or arguments.mode or arguments.kind):
        counts += run_without_time_column(arguments)
    if arguments.rollups:
        counts += rollup_steps.run(arguments)
        line += f", {rollup_steps.summary(counts)}"
    if arguments.sessions:
        counts += sessions.run(arguments)
        line += f", {sessions.summary(counts)}"
    if arguments.searches:
        counts += search_rounds.run(arguments)
        line += f", {search_rounds.summary(counts)}"
    if arguments.routes:
        counts += rounds.run(arguments)
        line += f", {rounds.summary(counts)}"
    if not arguments.queries and not arguments.replay:
        print(f"fuzz: {line}, " + f"{counts['crashes']} crashes, " * bool(arguments.routes or arguments.searches) + f"{counts['differed']} differed")
    else:
        counts += queries.run(arguments)
        print(f"fuzz: {line}, {queries.summary(counts)}")
    return 1 if counts["differed"] or counts["crashes"] else 0


def run_without_time_column(arguments: argparse.Namespace) -> Counter:
    """Runs about one round of each part but the statements, on both kinds of table without a time column."""
    counts: Counter = Counter()
    sizes = {"rollups": 100, "sessions": 1000, "searches": 300, "routes": 400, "queries": 1000}
    for kind in HOT_PERIODS:
        for part in (rollup_steps, sessions, search_rounds, rounds, queries):
            counts += part.run(argparse.Namespace(**vars(arguments) | sizes | {"mode": kind, "kind": kind}))
    return counts


def run_statements(arguments: argparse.Namespace) -> tuple[str, int]:
    """Returns the counts for the last line, and the number of differences."""
    ran = differing = failing = 0
    refusals: dict[str, str] = {}
    failed: dict[str, str] = {}
    tables = [(mode, key) for mode in MODES for key in (KEYS if mode == "tiered" else KEYS[:1])]
    if arguments.key:
        tables = [(mode, arguments.key) for mode in MODES]
    # Drains come between statements: one in a transaction with one snapshot is a conflict that a heap does not have.
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    directory = LOCAL / "tests" / f"fuzz-{os.getpid()}"
    with Bare(directory, **settings) if arguments.catalog == "embedded" else Stack(directory, settings=settings) as stack:
        stack.connect().execute(f"{INSTALL_METHODS}; CREATE SCHEMA fuzz; SET search_path = fuzz; {MADE}")
        for mode, key in tables:
            if arguments.mode not in (None, mode):
                continue
            fuzz = Fuzz(stack, arguments.seed, mode, key, arguments.verbose)
            if mode in HOT_PERIODS and arguments.statements >= FAILOVER_STATEMENTS_MIN:
                fuzz.run_across_failover(stack, arguments.statements)
            else:
                fuzz.run(arguments.statements)
            print(f"fuzz: {mode}, {key}: {fuzz.ran} statements, {fuzz.differing} differed", flush=True)
            ran, differing, failing = ran + fuzz.ran, differing + fuzz.differing, failing + fuzz.failing
            refusals, failed = refusals | fuzz.refusals, failed | fuzz.failed
        stack.keep = differing > 0
    for message, sql in sorted(refusals.items()):
        print(f"refused: {message}\n    {sql[:160]}")
    for message, sql in sorted(failed.items()):
        print(f"failed on both sides: {message}\n    {sql[:160]}")
    return f"{ran} statements, seed {arguments.seed}, {failing} failed on both sides, {len(refusals)} kinds refused", differing


if __name__ == "__main__":
    leave(main())
