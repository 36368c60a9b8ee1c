"""Runs a statement on all layouts in turns, with the same parameters, and compares its answers and effects with the heap's."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field

import psycopg
from everyday import Query, difference

from .client import Client, Run
from .statements import Statement, parameters
from .tables import TABLES, Shop


@dataclass
class Result:
    """For each layout, `seconds` has the time of each run, and `requests` has the engine's requests per run for each batch."""

    seconds: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    requests: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    faults: dict[str, str] = field(default_factory=dict)
    plans: dict[str, list[str]] = field(default_factory=dict)


def fault_of(statement: Statement, expected: Run, found: Run) -> str | None:
    """The heap's own run is checked too, because a statement that finds nothing by mistake would measure nothing."""
    if found.tags != expected.tags and not found.error:
        return f"the command tags are {found.tags} instead of {expected.tags}"
    outcome = found.sqlstate or ("nothing" if any(tag.endswith(" 0") for tag in found.tags) else None)
    if outcome != statement.expect or found.tags != expected.tags:
        return f"expected {statement.expect or 'rows'}, but got {outcome or 'rows'} after {found.tags}. {found.error or ''}"
    for number, (step, wanted, answer) in enumerate(zip(statement.steps, expected.answers, found.answers, strict=False), 1):
        if wrong := difference(Query(statement.name, step, step), wanted, answer):
            return f"step {number}: {wrong}"
    return None


class Comparison(ExitStack):
    """Writes are committed, so a Shop serves only one Comparison that writes."""

    def __init__(self, shop: Shop, timeout_s: float = 120) -> None:
        super().__init__()
        self.shop, self.timeout_s = shop, timeout_s
        self.runs: Counter[str] = Counter()
        self.admin = self.enter_context(shop.session("public"))
        self.clients = {layout: Client(self.connect(layout), layout) for layout in shop.layouts}
        self.rivals = {layout: self.connect(layout) for layout in shop.layouts}

    def connect(self, layout: str) -> psycopg.Connection:
        options = f"-c search_path={layout} -c statement_timeout={math.ceil(self.timeout_s * 1000)}"
        return self.enter_context(self.shop.connect(user="shop", prepare_threshold=None, options=options))

    def next_parameters(self, statement: Statement) -> dict[str, object]:
        self.runs[statement.name] += 1
        return parameters(self.shop, statement.name, self.runs[statement.name], self.runs.total())

    def run_batch(self, statement: Statement, layout: str, batch: list[dict], explain: bool) -> tuple[list[Run], int]:
        with ExitStack() as held:
            if statement.rival:
                held.enter_context(self.rivals[layout].transaction())
                self.rivals[layout].execute(statement.rival)
            before = self.shop.engine_requests()
            runs = [self.clients[layout].run(statement, values, explain) for values in batch]
            return runs, self.shop.engine_requests() - before

    def measure(self, statement: Statement, batches: Iterable[int], budget_s: float = math.inf, explain: bool = False) -> Result:
        """`batches` gives the number of runs in each turn. A layout stops when it fails or has used its budget.

        A write then stops on all layouts, so that they keep the same rows.
        """
        result, layouts = Result(), list(self.clients)
        for turn, size in enumerate(batches):
            batch, runs, first = [self.next_parameters(statement) for _ in range(size)], {}, turn % len(layouts)
            for layout in layouts[first:] + layouts[:first]:
                runs[layout], requests = self.run_batch(statement, layout, batch, explain)
                result.seconds[layout] += [run.seconds for run in runs[layout]]
                result.requests[layout].append(requests / size)
                result.plans[layout] = runs[layout][-1].plans
            for layout in layouts:
                for expected, found in zip(runs["heap"], runs[layout], strict=True):
                    if fault := fault_of(statement, expected, found):
                        result.faults.setdefault(layout, fault)
            stopped = [layout for layout in layouts if layout in result.faults or sum(result.seconds[layout]) > budget_s]
            if "heap" in stopped or (stopped and statement.written):
                break
            layouts = [layout for layout in layouts if layout not in stopped]
        result.faults = self.differences(statement.written) | result.faults
        return result

    def differences(self, tables: Iterable[str]) -> dict[str, str]:
        """Compares all rows, including those that policies hide, and describes the first table that differs in each layout."""
        faults: dict[str, str] = {}
        for table in tables:
            checksum = "SELECT count(*), sum(hash_record_extended(t, 0))::text FROM {}.{} AS t"
            sums = {layout: self.admin.execute(checksum.format(layout, table)).fetchone() for layout in self.clients}
            for layout, found in sums.items():
                if found != sums["heap"]:
                    faults.setdefault(layout, f"the row count and checksum of {table} are {found} instead of {sums['heap']}")
        return faults

    def differences_after_drain(self) -> dict[str, str]:
        """A table that is tiered by partitions writes to the lake at commit, so it has nothing to drain."""
        for layout in {"iceberg", "rows", "xmin"} & self.clients.keys():
            for table in TABLES:
                self.admin.execute("SELECT coldfront.drain(%s)", [f"{layout}.{table}"])
        return self.differences(self.shop.sizes)
