"""Times a statement of plans.py on the heap and under each variant of its plan, and compares the answers.

A time includes planning, and is the shortest of the runs, because other work on the machine can only add to it.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field, replace

import psycopg
from forced_plans import PLANNED, VARIANTS, explain, shape, without_estimates
from layouts import HEAP, HOT_PARTITIONS, session
from plans_cluster import Cluster
from plans_statements import Statement
from psycopg import pq

# A statement may take this multiple of the best plan's time or of the heap's, plus the allowance.
FACTOR_MAX, ALLOWANCE_MS = 3, 5
# A plan runs again until it has used this time, or has this many runs.
BUDGET_MS, RUNS_MAX = 25, 7
# A forced plan is canceled this long after its multiple of the best time, which leaves room for the costs of a first run.
TIMEOUT_MARGIN_MS = 10
# A time that would miss a goal is confirmed by this many runs, unless it has used the longer budget.
CONFIRMING_RUNS, CONFIRMING_BUDGET_MS = 3, 1000
QUERY_CANCELED = b"57014"


@dataclass
class Timing:
    """The runs of one plan. All variants with that plan share the object."""

    layout: str
    variant: str
    plan: dict
    runs_ms: list[float] = field(default_factory=list)
    # The first run was canceled, so its time is a lower bound.
    is_canceled: bool = False
    store_requests: int = 0
    fault: str | None = None

    @property
    def ms(self) -> float:
        return min(self.runs_ms)

    @property
    def is_valid(self) -> bool:
        return not self.is_canceled and not self.fault


@dataclass
class Result:
    """One statement on one kind of table, at one distance."""

    statement: Statement
    kind: str
    distance: str
    true_rows: int
    heap_estimate: float
    estimate: float
    heap: Timing
    # This is only set for a statement on hot rows.
    hot_baseline: Timing | None
    timings: dict[str, Timing]
    costs: dict[str, float]
    has_near_times: bool = False

    @property
    def planned(self) -> Timing:
        return self.timings[PLANNED]

    @property
    def best(self) -> Timing:
        return min([self.planned, *(timing for timing in self.timings.values() if timing.is_valid)], key=lambda timing: timing.ms)

    @property
    def regret(self) -> float:
        return self.planned.ms / self.best.ms

    def is_far_slower_than(self, other: Timing) -> bool:
        return self.planned.ms > FACTOR_MAX * other.ms + ALLOWANCE_MS

    @property
    def faults(self) -> list[str]:
        timings = filter(None, [self.heap, self.hot_baseline, *self.timings.values()])
        return sorted({f"{timing.layout}, {timing.variant}: {timing.fault}" for timing in timings if timing.fault})


def rows_of(result: pq.abc.PGresult, is_ordered: bool) -> list[tuple]:
    rows = [tuple(result.get_value(row, column) for column in range(result.nfields)) for row in range(result.ntuples)]
    return rows if is_ordered else sorted(rows, key=repr)


class Timer:
    """Has a session for each layout, and remembers the heap's answers and the results with the store near."""

    def __init__(self, cluster: Cluster, kinds: list[str], timeout_ms: float, patience: float) -> None:
        self.cluster, self.kinds, self.timeout_ms, self.patience = cluster, kinds, timeout_ms, patience
        self.sessions: dict[str, psycopg.Connection] = {}
        self.answers: dict[str, list[tuple]] = {}
        self.near: dict[tuple[str, str], Result] = {}

    def connect(self) -> None:
        self.sessions = {layout: session(self.cluster.pg, layout) for layout in [HEAP, HOT_PARTITIONS, *self.kinds]}
        for kind in self.kinds:
            self.wake_engine(kind)

    def wake_engine(self, kind: str) -> None:
        """A new session, or one whose statement was canceled, has to connect to the engine. No timed run should pay for that."""
        self.sessions[kind].execute(f"{VARIANTS['scan']}; SELECT id FROM orders WHERE ts < '2000-01-01'")

    def explain(self, layout: str, variant: str, sql: str) -> dict:
        self.sessions[layout].execute(VARIANTS[variant])
        return explain(self.sessions[layout], sql)

    def estimate(self, layout: str, statement: Statement) -> float:
        """A plan that is pushed down would hide PostgreSQL's estimate."""
        return self.explain(layout, "scan", f"SELECT 1 FROM {statement.source}")["Plan Rows"]

    def execute(self, statement: Statement, timing: Timing, timeout_ms: float) -> pq.abc.PGresult:
        db = self.sessions[timing.layout]
        db.execute(f"{'BEGIN; ' if statement.is_write else ''}{VARIANTS[timing.variant]}; SET statement_timeout = {math.ceil(timeout_ms)}")
        self.cluster.store.paths.clear()
        began = time.perf_counter()
        result = db.pgconn.exec_(statement.sql.encode())
        timing.runs_ms.append((time.perf_counter() - began) * 1000)
        timing.store_requests += len(self.cluster.store.paths)
        if db.closed:
            raise psycopg.OperationalError(f"the connection was lost on {timing.layout}, {timing.variant}")
        # On a busy machine, a short timeout can also cancel the statement that ends it.
        reset = b"ROLLBACK" if statement.is_write else b"RESET statement_timeout"
        while db.pgconn.exec_(reset).error_field(pq.DiagnosticField.SQLSTATE) == QUERY_CANCELED:
            pass
        return result

    def run(self, statement: Statement, timing: Timing, timeout_ms: float | None = None) -> None:
        """Adds a run. The heap runs first, and defines the answer. Only a run with a timeout of its own may be canceled."""
        result = self.execute(statement, timing, timeout_ms or self.timeout_ms)
        if timeout_ms and result.error_field(pq.DiagnosticField.SQLSTATE) == QUERY_CANCELED:
            timing.is_canceled = True
            self.wake_engine(timing.layout)
        elif result.status != pq.ExecStatus.TUPLES_OK:
            timing.fault = result.error_message.decode().splitlines()[0]
        else:
            rows = rows_of(result, statement.is_ordered)
            if rows != (expected := self.answers.setdefault(statement.name, rows)):
                first = next((pair for pair in zip(rows, expected, strict=False) if pair[0] != pair[1]), None)
                timing.fault = f"wrong answer: {len(rows)} rows, and {len(expected)} on the heap; the first difference is {first}"

    def baseline(self, statement: Statement, layout: str) -> Timing:
        timing = Timing(layout, PLANNED, without_estimates(self.explain(layout, PLANNED, statement.sql)))
        self.run(statement, timing)
        self.repeat(statement, [timing], RUNS_MAX, BUDGET_MS)
        return timing

    def repeat(self, statement: Statement, timings: list[Timing], runs: int, budget_ms: float) -> None:
        """The plans take turns. The budget counts the best time for each run, so that a slow first run does not use it up."""
        for _ in range(runs):
            for timing in timings:
                if timing.is_valid and len(timing.runs_ms) < runs and len(timing.runs_ms) * timing.ms < budget_ms:
                    self.run(statement, timing)

    def plan(self, statement: Statement, kind: str) -> tuple[dict[str, Timing], dict[str, float]]:
        """Returns a timing without runs and the estimated cost for each variant."""
        timings, costs = {}, {}
        for variant in VARIANTS:
            plan = self.explain(kind, variant, statement.sql)
            new = Timing(kind, variant, without_estimates(plan))
            timings[variant] = next((timing for timing in timings.values() if timing.plan == new.plan), new)
            costs[variant] = plan["Total Cost"]
        return timings, costs

    def race(self, result: Result) -> None:
        """Times the other plans, after the chosen one has had its first run."""
        statement, planned = result.statement, result.planned
        forced = [timing for variant, timing in result.timings.items() if timing.variant == variant != PLANNED]
        best_ms = planned.ms
        for timing in forced:
            self.run(statement, timing, min(self.timeout_ms, self.patience * best_ms + TIMEOUT_MARGIN_MS))
            if timing.is_valid:
                best_ms = min(best_ms, timing.ms)
        self.repeat(statement, [planned, *(timing for timing in forced if timing.ms < self.patience * best_ms + ALLOWANCE_MS)], RUNS_MAX, BUDGET_MS)
        # The chosen plan ran first, and may have warmed the caches for its rivals.
        if result.best is not planned:
            self.repeat(statement, [planned, result.best], 2, CONFIRMING_BUDGET_MS)
        for other in result.best, result.heap:
            if result.is_far_slower_than(other):
                self.repeat(statement, [planned, other], CONFIRMING_RUNS, CONFIRMING_BUDGET_MS)

    def measure(self, statement: Statement, distance: str) -> list[Result]:
        if (statement.name, self.kinds[0]) in self.near:
            return [self.measure_again(self.near[statement.name, kind], distance) for kind in self.kinds]
        (true_rows,) = self.sessions[HEAP].execute(f"SELECT count(*) FROM {statement.source}").fetchone()
        heap, heap_estimate, results = self.baseline(statement, HEAP), self.estimate(HEAP, statement), []
        for kind in self.kinds:
            hot_baseline = None
            if statement.period == "hot":
                hot_baseline = self.baseline(statement, HOT_PARTITIONS) if kind == "partitions" else heap
            estimate = self.estimate(kind, statement)
            result = Result(statement, kind, distance, true_rows, heap_estimate, estimate, heap, hot_baseline, *self.plan(statement, kind))
            self.run(statement, result.planned)
            self.race(result)
            results.append(result)
            if distance == "near":
                self.near[statement.name, kind] = result
        return results

    def measure_again(self, near: Result, distance: str) -> Result:
        """The distance cannot change the times if the plans are the same and none of them asks the store."""
        timings, costs = self.plan(near.statement, near.kind)
        result = replace(near, distance=distance, timings=timings, costs=costs)
        self.run(result.statement, result.planned)
        is_unaffected = all(timing.plan == timings[variant].plan and not timing.store_requests for variant, timing in near.timings.items())
        if is_unaffected and result.planned.is_valid and not result.planned.store_requests:
            return replace(result, timings=near.timings, has_near_times=True)
        self.race(result)
        return result


def describe(timing: Timing) -> dict:
    """Returns the timing as the JSON file has it."""
    return {
        "ms": round(timing.ms, 3),
        "runs_ms": [round(ms, 3) for ms in timing.runs_ms],
        "is_canceled": timing.is_canceled,
        "timed_as": timing.variant,
        "store_requests": timing.store_requests,
        "shape": shape(timing.plan),
    }
