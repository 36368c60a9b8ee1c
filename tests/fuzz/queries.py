"""Compares random queries on cold tables with the same queries on heap tables, in rounds that each have new tables and views."""

from __future__ import annotations

import argparse
import itertools
import os
import random
import re
import shutil
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext

import calls
import psycopg
import smith
from bare import Bare
from dataset import USER, Dataset, prepare
from oracle import SERVER_SETTINGS, Oracle, Verdict
from recovery import followed_by_failover
from selects import Select, Selects
from stack import LOCAL
from tree import Query, shrink
from wraparound import end_of_epoch, skip_to, use_xids_until
from write_clock import HOT_PERIODS

SOURCES = ["generator", "sqlsmith"]
QUERIES_PER_ROUND, ROUNDS_MIN, VIEWS = 1500, 4, 12
# Undrained rows stay undrained, and plans do not change during a round. A parallel plan would not keep the order of UNION ALL.
SETTINGS = {"fsync": "off", "jit": "off", "autovacuum": "off", "max_parallel_workers_per_gather": "0", "coldfront.drain_ms": "0"}
INTERRUPTED = threading.Event()


def interrupt(*_) -> None:
    """Ends the run, which stops its server. The flag is needed because libpq's notice callback swallows exceptions."""
    INTERRUPTED.set()
    raise KeyboardInterrupt


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--queries", type=int, help="the number of random queries to compare")
    parser.add_argument("--source", choices=SOURCES, help="by default, every fourth query comes from SQLsmith")
    parser.add_argument("--shrink", type=int, default=150, metavar="N", help="the number of attempts to simplify each query that differs")
    parser.add_argument("--replay", metavar="ROUND/SOURCE/NUMBER", help="run only this query of the seed, as a difference names it")
    parser.add_argument("--wait", action="store_true", help="keep the server running at the end, until Enter is pressed")


def summary(counts: Counter) -> str:
    return (
        f"{counts['queries']} queries ({counts['sqlsmith']} from SQLsmith), {counts['pushed']} pushed down, {counts['with rows']} of those returned rows, "
        f"{counts['fell back']} fell back, {counts['discarded']} more discarded, {counts['crashes']} crashes, {counts['differed']} differed"
    )


@contextmanager
def across_wraparound_and_failover(bare: Bare) -> Iterator[None]:
    """The transaction IDs wrap around while the block creates its tables, and a standby then takes over."""
    with bare.connect() as db:
        end = end_of_epoch(db)
        skip_to(bare, end - 60)
        with followed_by_failover(bare):
            yield
            use_xids_until(db, end)


class Round:
    def __init__(self, bare: Bare, arguments: argparse.Namespace, number: int, functions: calls.Calls):
        self.arguments, self.number, self.seed = arguments, number, f"{arguments.seed}/{number}"
        self.functions = functions
        with across_wraparound_and_failover(bare) if arguments.mode in HOT_PERIODS else nullcontext():
            self.dataset = Dataset(bare, arguments.seed, number, arguments.mode)
        self.views: list[Select] = []
        self.definitions: dict[str, str] = {}
        for at in range(VIEWS):
            view, definition = Selects(random.Random(f"{self.seed}/view/{at}"), functions, self.views, is_view=True).view(f"view{at}")
            try:
                self.dataset.create_view(view.name, definition)
            except (psycopg.errors.GroupingError, psycopg.errors.InvalidColumnReference, psycopg.errors.UndefinedFunction):
                continue  # PostgreSQL rejects a few combinations of keys, and of the types of operands.
            self.views.append(view)
            self.definitions[view.name] = definition
        self.sources = {"generator": enumerate(self.generated()), "sqlsmith": enumerate(smith.queries(bare, self.seed))}
        self.oracle = Oracle(self.dataset)
        self.counts: Counter = Counter()

    def close(self) -> None:
        self.oracle.close()

    def generated(self) -> Iterator[Query]:
        return (Selects(random.Random(f"{self.seed}/{number}"), self.functions, self.views).statement() for number in itertools.count())

    def run(self, queries: int) -> None:
        while self.counts["queries"] < queries:
            if INTERRUPTED.is_set():
                raise KeyboardInterrupt
            source = self.arguments.source or SOURCES[self.counts["queries"] % 4 == 3]
            self.check(source, *next(self.sources[source]))
            if self.counts["discarded"] > 100 + self.counts["queries"]:
                raise RuntimeError("most queries fail or time out on the heap tables; --verbose shows why")

    def replay(self, source: str, number: int) -> None:
        self.check(source, *next(itertools.islice(self.sources[source], number, None)))

    def check(self, source: str, number: int, query: Query) -> None:
        name = f"{self.number}/{source}/{number}"
        if self.arguments.verbose:
            print(f"-- {name}\n{'; '.join(query.statements())};", flush=True)
        # An empty result shows fewer faults, so only every other one is compared.
        verdict = self.oracle.judge(query, needs_rows=number % 2 == 1)
        cold = verdict.cold
        if cold is None:
            events, remark = {"discarded": 1}, verdict.heap.message or "empty or too expensive"
        else:
            pushed = "Engine Work: query" in cold.plan and not cold.fallback
            events = {"queries": 1, source: 1, "pushed": pushed, "with rows": pushed and cold.rows, "fell back": cold.fallback}
            remark = cold.fallback
        events |= {"crashes": verdict.crash, "differed": verdict.difference and not verdict.crash}
        happened = [event for event, holds in events.items() if holds]
        self.counts.update(happened)
        if self.arguments.verbose:
            print(f"-- counted as {', '.join(happened)}: {remark}", flush=True)
        if verdict.crash or verdict.difference:
            self.report(name, query, verdict)

    def report(self, name: str, query: Query, verdict: Verdict) -> None:
        def still_fails(candidate: Query) -> bool:
            nonlocal verdict
            found = self.oracle.judge(candidate)
            if found.difference == verdict.difference:
                verdict = found
            return found is verdict

        # Each attempt to shrink a crash or a timeout would take long.
        if not verdict.crash and verdict.difference != "error 57014":
            query = shrink(query, still_fails, self.arguments.shrink)
        mode = f" --mode {self.arguments.mode}" if self.arguments.mode else ""
        what = f"crash ({verdict.crash})" if verdict.crash else f"differs ({verdict.difference})"
        print(f"--- {what}, {self.dataset.mode}: --seed {self.arguments.seed}{mode} --replay {name}")
        for view in sorted(set(re.findall(r"\bview\d+", str(query.tree)))):
            print(f"-- {self.definitions[view]};")
        print(";\n".join(query.statements()) + ";", flush=True)
        if verdict.cold:
            print(f"heap: {verdict.heap.describe(verdict.cold)}\ncold: {verdict.cold.describe(verdict.heap)}", flush=True)


def run(arguments: argparse.Namespace) -> Counter:
    if arguments.source != "generator" and not shutil.which("sqlsmith"):
        raise SystemExit("fuzz: sqlsmith is not installed; install the Debian package sqlsmith, or pass --source generator")
    signal.signal(signal.SIGINT, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    counts: Counter = Counter()
    with Bare(LOCAL / "tests" / f"fuzz-queries-{os.getpid()}", **SETTINGS, **SERVER_SETTINGS) as bare:
        prepare(bare)
        smith.prepare(bare)
        with bare.connect() as db:
            functions = calls.load(db)
        if arguments.replay:
            number, source, position = arguments.replay.split("/")
            with closing(Round(bare, arguments, int(number), functions)) as current:
                current.replay(source, int(position))
            counts = current.counts
        else:
            rounds = max(1 if arguments.mode else ROUNDS_MIN, arguments.queries // QUERIES_PER_ROUND)
            for number in range(rounds):
                with closing(Round(bare, arguments, number, functions)) as current:
                    current.run((arguments.queries - counts["queries"]) // (rounds - number))
                counts += current.counts
                print(f"fuzz: after round {number} ({current.dataset.mode}): {summary(counts)}", flush=True)
        if counts["crashes"]:
            print(f"fuzz: the server log is kept as {shutil.copy(bare.pg.log, bare.dir.with_suffix('.log'))}")
        if arguments.wait:
            last = current.dataset
            input(f"psql -h 127.0.0.1 -p {bare.pg.port} -U {USER} {last.database} has the schemas {last.heap} and {last.cold}. Press Enter to stop.\n")
    return counts
