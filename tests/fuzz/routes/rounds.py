"""The rounds of a run, each with new tables and a few scenes, and the report of a difference."""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import subprocess
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from typing import TextIO

import psycopg
from archive import Archiver
from bare import Bare
from index_methods import INSTALL_METHODS, create_indexes
from oracle import CRASH
from queries import INTERRUPTED, interrupt
from stack import LOCAL
from table_kinds import ALL_KINDS, HEAP, KINDS, Table, make_cold, settle
from waiting import WaitExpired, wait_until

from routes.scenes import OWNER, USER, Definition, Scene
from routes.statements import NOTES, Statements, Step
from routes.terms import COLUMNS, IDS, NAMES, Relation, Terms
from routes.twins import TIMED_OUT, Difference, Outcome, Side, Twins

STATEMENTS_PER_ROUND, STATEMENTS_PER_SCENE, FINDINGS_MAX = 400, 50, 50
# Most transactions are rolled back, which keeps rows cold without drains. So is one that leaves a table with another size than these.
COMMIT_SHARE, SETTLE_SHARE, SIZES = 0.3, 0.3, range(IDS - 3, 2 * IDS)
SETTINGS = {
    "fsync": "off",
    "jit": "off",
    "autovacuum": "off",
    "coldfront.drain_ms": "0",
    "coldfront.auto_maintenance": "off",
    "coldfront.recovery_window": "0",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--routes", type=int, help="the number of random statements on tables with rules, views, triggers and policies")
    parser.add_argument("--kind", choices=[*ALL_KINDS, "heap"], help="the only kind of table, except for statements and queries; heap checks the generator")
    parser.add_argument("--first-round", type=int, default=0, metavar="N", help="begin --routes, --sessions or --searches with this round of the seed")


def summary(counts: Counter) -> str:
    return f"{counts['statements']} statements on routes ({counts['failed']} failed on both sides, {counts['refused']} refused)"


class RoundEnded(Exception):
    """The two sides may no longer have the same rows."""


class Round:
    """The seed, the number of the round and the option --kind determine everything in it."""

    def __init__(self, bare: Bare, log: TextIO, arguments: argparse.Namespace, number: int):
        self.bare, self.log, self.arguments, self.number = bare, log, arguments, number
        self.dice = random.Random(f"{arguments.seed}/{number}")
        self.terms, self.archiver = Terms(self.dice), Archiver(bare, bare.dir)
        # Three rounds have all kinds, and the next three combine them differently.
        order = random.Random(f"{arguments.seed}/kinds/{number // 3}").sample(list(KINDS), len(KINDS))
        rotation = [order[at % len(order)] for at in range(number % 3, 9, 3)]
        self.kinds = dict(zip("abc", [arguments.kind] * 3 if arguments.kind in ALL_KINDS else rotation, strict=True)) | {"h": "heap"}
        kinds = {name: ALL_KINDS.get(kind, HEAP) for name, kind in self.kinds.items()}
        heap = Side(bare, [Table(f"heap{number}", name, kind.twin()) for name, kind in kinds.items()])
        cold = Side(bare, [Table(f"cold{number}", name, kind.twin() if arguments.kind == "heap" else kind) for name, kind in kinds.items()])
        cold.is_verbose, cold.obeys_settings = arguments.verbose, arguments.kind != "heap"
        self.twins, self.relations = Twins(heap, cold), []
        self.definitions: list[Definition] = []
        self.remarks: dict[str, str] = {}

    def require(self, side: Side, sql: str) -> None:
        if (outcome := side.run(sql)).state:
            self.check(Difference(sql, Outcome("must succeed"), outcome))

    def maintain(self, what: str, work, *arguments) -> None:
        """Runs something that only the cold side needs."""
        if self.arguments.verbose:
            print(f"-- {what}", flush=True)
        try:
            work(self.twins.cold.db, self.archiver, *arguments)
        except (psycopg.Error, AssertionError, subprocess.TimeoutExpired) as error:
            self.check(Difference(f"-- {what}", Outcome("must succeed"), Outcome(state="failed", message=str(error))))

    def create_tables(self) -> None:
        terms, sides = self.terms, self.twins.sides
        for side in sides:
            self.require(side, f"CREATE SCHEMA {side.schema} AUTHORIZATION {OWNER}; GRANT USAGE ON SCHEMA {side.schema} TO {USER}")
            self.require(side, f"SET ROLE {OWNER}; CREATE TABLE log (entry text); {NOTES}")
        later = []
        for pair in zip(*(side.tables for side in sides), strict=True):
            name, kind, key = pair[0].name, pair[0].kind, pair[0].key if terms.chance(0.6) else None
            self.relations.append(Relation(name, 0, key, is_table=True, is_partitioned=kind.is_partitioned))
            columns, rows = [f"{column} {sql}" for column, sql in COLUMNS.items()], [terms.row(row_id) for row_id in range(1, IDS + 1)]
            rows += [] if key else self.dice.sample(rows, 2)
            if has_gap := terms.chance(0.4):
                columns.insert(self.dice.randint(0, len(columns)), "gone integer DEFAULT 1")
            self.remarks[name] = f"{name} is {self.kinds[name]}{' with a key' * bool(key)}{' and a dropped column' * has_gap}"
            is_analyzed = terms.chance(0.5)
            for side, table in zip(sides, pair, strict=True):
                self.require(side, table.create(", ".join(columns + [f"PRIMARY KEY ({key})"] * bool(key))))
                self.require(side, f"INSERT INTO {name} ({NAMES}) VALUES {', '.join(rows)}")
                rows.reverse()
                early, late = create_indexes(name, "k", "s", random.Random(f"{self.arguments.seed}/{self.number}/{name}"), ("brin (id)",))
                self.require(side, "; ".join(early))
                later.append((side, "; ".join(late)))
                later += [(side, table.drop_column("gone"))] * has_gap + [(side, f"GRANT ALL ON {name} TO {USER}")] + [(side, f"ANALYZE {name}")] * is_analyzed
        self.require(self.twins.cold, "RESET ROLE")
        self.maintain("the first drains and archive passes", make_cold, self.twins.cold.tables)
        self.require(self.twins.cold, f"SET ROLE {OWNER}")
        for side, sql in later + [(side, f"GRANT ALL ON log, versions, marks TO {USER}; RESET ROLE") for side in sides]:
            self.require(side, sql)

    def drop_tables(self) -> None:
        cold = self.twins.cold
        for table in cold.tables:
            if table.kind.path:
                self.require(cold, f"DROP TABLE {table} CASCADE")
        self.require(cold, f"DELETE FROM coldfront.partition_config WHERE schema_name = '{cold.schema}'")
        self.require(cold, f"DROP SCHEMA {cold.schema}, {self.twins.heap.schema} CASCADE")

    def run(self, statements: int) -> None:
        try:
            self.create_tables()
            while self.twins.counts["statements"] < statements:
                self.scene(min(statements, self.twins.counts["statements"] + STATEMENTS_PER_SCENE))
            if not self.arguments.wait:
                self.drop_tables()
        except RoundEnded:
            pass
        finally:
            for side in self.twins.sides:
                side.db.close()

    def define(self, sql: str) -> bool:
        """Commits a statement only if both sides accept it."""
        self.twins.both(Step("BEGIN", False))
        self.check(found := self.twins.both(Step(sql, False)))
        self.check(self.twins.both(Step("COMMIT" if found else "ROLLBACK", False)))
        return found

    def scene(self, until: int) -> None:
        for definition in Scene(self.terms, self.relations).definitions:
            if self.define(definition.create):
                self.definitions.append(definition)
        statements = Statements(self.terms)
        while self.twins.counts["statements"] < until:
            if INTERRUPTED.is_set():
                raise KeyboardInterrupt
            self.transaction(statements.transaction())
        while self.definitions and not (self.arguments.wait and self.twins.counts["statements"] >= self.arguments.routes):
            self.define(self.definitions.pop().drop)

    def transaction(self, steps: list[Step]) -> None:
        twins, terms = self.twins, self.terms
        commits, settled = terms.chance(COMMIT_SHARE), [table for table in twins.cold.tables if terms.chance(SETTLE_SHARE)]
        if found := self.with_crash(twins.play(steps), steps):
            self.report(*self.shrink(found))
        if found or not (commits and twins.is_open and all(twins.sizes[name] in SIZES for name in self.kinds)):
            return twins.roll_back()
        steps.append(Step("COMMIT", False))
        self.check(twins.both(steps[-1]), steps)
        for table in settled:
            self.maintain(f"drain or archive {table}", settle, table)
        self.check(twins.compare(steps), steps)

    def shrink(self, found: Difference) -> tuple[Difference, list[Definition]]:
        """Tries the transaction without its steps and definitions. Nothing is committed, so every attempt has the same rows."""
        twins, counts = self.twins, self.twins.counts.copy()
        begin, *steps = found.steps
        kept, attempts = [*self.definitions, *steps], 0
        groups = [self.definitions, [step for step in steps[:-1] if step.is_statement], *([part] for part in reversed(kept))]
        # Each attempt would take as long as the statement timeout.
        for group in groups if found.cold.state != TIMED_OUT else []:
            fewer = [part for part in kept if not any(part is each for each in group)]
            if len(fewer) == len(kept) or (attempts := attempts + 1) > self.arguments.shrink:
                continue
            twins.roll_back()
            drops = [Step(each.drop) for each in reversed(self.definitions) if each not in fewer]
            steps = [part for part in fewer if isinstance(part, Step)]
            again = self.with_crash(twins.play([begin, *drops, *steps]), steps)
            if again and again.symptom == found.symptom:
                found, kept = replace(again, steps=[begin, *steps]), fewer
        twins.counts = counts
        return found, [part for part in kept if isinstance(part, Definition)]

    def with_crash(self, found: Difference | None, steps: list[Step]) -> Difference | None:
        """Adds what the log says about a crash, which a fallback can hide from the client, and reconnects after one."""
        is_lost, crash = any(side.db.closed for side in self.twins.sides), CRASH.search(self.log.read())
        if is_lost and not crash:
            # The server accepts connections until it has noticed the crash. A FATAL error leaves no such line.
            with suppress(WaitExpired):
                crash = wait_until("the crash to be logged", lambda: CRASH.search(self.log.read()), 5)
        if not crash and not is_lost:
            return found
        wait_until("the server to recover", self.reconnect, 180, self.bare.pg.log)
        self.log.read()
        return replace(found or Difference("-- unknown", Outcome(), Outcome(), steps), crash=crash[0] if crash else "the connection was lost")

    def reconnect(self) -> bool:
        for side in self.twins.sides:
            side.db.close()
            side.connect()
        return not self.twins.cold.run("SELECT coldfront.query('SELECT 1')").state

    def check(self, found: Difference | bool | None, steps: list[Step] = ()) -> None:
        """Ends the round after a difference or a crash that cannot be rolled back."""
        if found := self.with_crash(found if isinstance(found, Difference) else None, steps):
            self.report(replace(found, steps=steps), self.definitions)
            raise RoundEnded

    def report(self, found: Difference, definitions: list[Definition]) -> None:
        counts, arguments = self.twins.counts, self.arguments
        counts["crashes" if found.crash else "differed"] += 1
        kind = f" --kind {arguments.kind}" if arguments.kind else ""
        replay = f"--seed {arguments.seed}{kind} --first-round {self.number} --routes {max(1, counts['statements'])}"
        print(f"--- {f'crash ({found.crash})' if found.crash else 'differs'}: {replay}\n-- {', '.join(self.remarks.values())}")
        for sql in [*(definition.create for definition in definitions), *(step.sql for step in found.steps)]:
            print(f"{sql};")
        if not found.steps or found.steps[-1].sql != found.sql:
            print(f"at:   {found.sql}")
        print(f"heap: {found.heap.describe(found.cold)}\ncold: {found.cold.describe(found.heap)}", flush=True)


def run(arguments: argparse.Namespace) -> Counter:
    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    counts, refusals, failures, number = Counter(), {}, {}, arguments.first_round
    with Bare(LOCAL / "tests" / f"fuzz-routes-{os.getpid()}", **SETTINGS) as bare, bare.pg.log.open(errors="replace") as log:
        with bare.connect() as db:
            db.execute(f"{INSTALL_METHODS}; CREATE ROLE {OWNER}; CREATE ROLE {USER}")
        while counts["statements"] < arguments.routes and counts["crashes"] + counts["differed"] < FINDINGS_MAX:
            current = Round(bare, log, arguments, number)
            current.run(min(STATEMENTS_PER_ROUND, arguments.routes - counts["statements"]))
            counts += current.twins.counts
            refusals, failures, number = current.twins.refusals | refusals, current.twins.failures | failures, number + 1
            findings = f"{counts['crashes']} crashes, {counts['differed']} differed"
            print(f"fuzz: after round {current.number} ({', '.join(current.kinds.values())}): {summary(counts)}, {findings}", flush=True)
            if not current.twins.counts["statements"]:
                break
        if counts["crashes"]:
            print(f"fuzz: the server log is kept as {shutil.copy(bare.pg.log, bare.dir.with_suffix('.log'))}")
        if arguments.wait:
            input(f"psql -h 127.0.0.1 -p {bare.pg.port} -U {bare.pg.user} has the schemas heap{number - 1} and cold{number - 1}. Press Enter to stop.\n")
    for message, sql in sorted(refusals.items()):
        print(f"refused: {message}\n    {sql}")
    for state, example in sorted(failures.items()):
        print(f"failed on both sides: {state} {example[:300]}")
    return counts
