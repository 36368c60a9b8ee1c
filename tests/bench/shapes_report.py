"""Reduces the results of shapes.py to its figures, and lists the worst cases."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from statistics import geometric_mean

from shapes_cases import Case
from shapes_timing import BATCHES, CLOCKS, Result, Timing

# A case is slow if it takes more than this multiple of the heap's time, plus the allowance.
FACTOR_MAX, ALLOWANCE_MS = 3, 5
SLOW_SHARE_MAX = 0.02
GROWTH_MAX = 2
# Differences below this are noise.
NOISE_MS = 1
# A query that aggregates counts as a report if the heap needs this long for it.
REPORT_MS_MIN = 10
# A first run is slow if it takes this much longer than the limit for its later runs and for the heap's first run.
FIRST_RUN_ALLOWANCE_MS = 20


def is_slow(result: Result, clock: str) -> bool:
    return result.has_ratio and result.ours.ms(clock) > FACTOR_MAX * result.heap.ms(clock) + ALLOWANCE_MS


def times(result: Result) -> str:
    def pair(clock: str) -> str:
        return f"{'>' if result.ours.is_canceled else ''}{result.ours.ms(clock):.2f} / {'>' if result.heap.is_canceled else ''}{result.heap.ms(clock):.2f}"

    return f"{pair('processor'):>22}{pair('wall'):>22}"


def line(result: Result, value: float | None, remark: str = "") -> str:
    return f"{'-' if value is None else f'{value:.2f}':>9}  {result.name:54}{result.kind:11}{times(result)}  {remark}".rstrip()


def heading(title: str) -> str:
    return f"\n{title}\n{'':76}{'processor ms / heap':>22}{'wall ms / heap':>22}"


@dataclass(frozen=True)
class Figure:
    """`values` has the ratio of each case, with the worst first."""

    key: str
    title: str
    goal: float
    values: list[tuple[float, Result]]

    def summary(self) -> dict:
        ratios = [max(ratio, 0.001) for ratio, _ in self.values]
        above = sum(ratio > self.goal for ratio in ratios)
        mean = geometric_mean(ratios) if ratios else None
        return {"goal": self.goal, "cases": len(ratios), "above": above, "worst": max(ratios, default=None), "geomean": mean}


class Report:
    """The figures by one clock. All but the growth are those of the largest size."""

    def __init__(self, results: list[Result], counted: set[Case], clock: str) -> None:
        self.results, self.counted, self.clock = results, counted, clock
        self.sizes = sorted({result.rows for result in results})
        self.by_name = {(result.name, result.kind, result.rows): result for result in results if result.has_ratio}
        self.largest = [result for result in self.by_name.values() if result.rows == self.sizes[-1]]

    def to_heap(self, result: Result) -> float:
        return result.ratio(self.clock)

    def to_reference(self, result: Result) -> float | None:
        reference = result.case.reference and self.by_name.get((result.case.reference.name, result.kind, result.rows))
        return reference and max(result.ours.ms(self.clock), NOISE_MS) / max(reference.ours.ms(self.clock), NOISE_MS)

    def is_report(self, result: Result) -> bool:
        return result.case.source.is_report and result.heap.ms(self.clock) >= REPORT_MS_MIN

    def ranked(self, value: Callable[[Result], float | None], wanted: Callable[[Result], bool] = lambda result: True) -> list[tuple[float, Result]]:
        values = [(value(result), result) for result in self.largest if wanted(result)]
        return sorted((pair for pair in values if pair[0] is not None), key=lambda pair: -pair[0])

    def figures(self) -> list[Figure]:
        def named(start: str, end: str) -> list[tuple[float, Result]]:
            return self.ranked(self.to_heap, lambda result: result.name.startswith(start) and result.name.endswith(end))

        wrapped = self.ranked(self.to_reference, lambda result: self.is_report(result) and result.case.wrapper.reference != "limit")
        pages = self.ranked(self.to_reference, lambda result: result.case.wrapper.reference == "limit")
        return [
            Figure("wrapped", "A wrapped report, to the same report alone", 1.3, wrapped),
            Figure("page", "A cursor's first page, to the same query with LIMIT", 2, pages),
            Figure("policy", "Reports under a policy", 0.5, [pair for pair in named("", "/policy") if self.is_report(pair[1])]),
            Figure("quotients", "Reports with quotients of numerics", 0.5, named("quotients_", "/alone")),
            Figure("wide", "The top rows of a wide table", 3, named("wide_", "/alone")),
            Figure("batch_1", "Batched deletes, at the first batch", 6, named("deletes_", "/batch_1")),
            Figure(f"batch_{BATCHES}", f"Batched deletes, at batch {BATCHES}", 6, named("deletes_", f"/batch_{BATCHES}")),
        ]

    def slow(self) -> list[tuple[float, Result]]:
        return self.ranked(self.to_heap, lambda result: is_slow(result, self.clock))

    def smallest(self, result: Result) -> Result | None:
        return self.by_name.get((result.name, result.kind, self.sizes[0])) if len(self.sizes) > 1 else None

    def growth(self, result: Result) -> float | None:
        """The factor by which the ratio has grown, if that is too much even after the noise is taken off the larger size's time."""
        small = self.smallest(result)
        if small and result.ours.ms(self.clock) - NOISE_MS > GROWTH_MAX * self.to_heap(small) * result.heap.ms(self.clock):
            return self.to_heap(result) / max(self.to_heap(small), 0.001)
        return None

    def first_run(self, result: Result) -> float | None:
        first = result.ours.runs[self.clock][0]
        usual = max(result.ours.ms(self.clock), result.heap.runs[self.clock][0], 0.001)
        return first / usual if first > FACTOR_MAX * usual + FIRST_RUN_ALLOWANCE_MS else None

    def summary(self) -> dict:
        counted = [result for result in self.largest if result.case in self.counted]
        return {
            "figures": {figure.key: figure.summary() for figure in self.figures()},
            "geomean": geometric_mean(max(self.to_heap(result), 0.001) for result in counted) if counted else None,
            "counted": len(counted),
            "slow": sum(is_slow(result, self.clock) for result in counted),
            "growing": len(self.ranked(self.growth)) if len(self.sizes) > 1 else None,
        }

    def print_lists(self, length: int) -> None:
        def show(title: str, values: list[tuple[float, Result]], remark: Callable[[Result], str] = lambda result: "") -> None:
            if values:
                print(heading(f"{title} ({len(values)})"), *(line(result, value, remark(result)) for value, result in values[:length]), sep="\n")

        def earlier(result: Result) -> str:
            small = self.smallest(result)
            return f"{small.ours.ms(self.clock):.2f} / {small.heap.ms(self.clock):.2f} at {small.rows} rows"

        for figure in self.figures():
            show(f"{figure.title}: above {figure.goal}", [pair for pair in figure.values if pair[0] > figure.goal])
        show(f"Over {FACTOR_MAX} times the heap plus {ALLOWANCE_MS} ms", self.slow())
        show("Ratios to the heap that more than double, by their growth", self.ranked(self.growth), earlier)
        show("Slow first runs, to the later ones", self.ranked(self.first_run), lambda result: f"first {result.ours.runs[self.clock][0]:.1f}")

    def print_figures(self) -> None:
        summary = self.summary()
        print(f"\n| {self.clock.capitalize()} time at {self.sizes[-1]} rows | Worst | Geometric mean | Above the goal | Goal |\n|---|--:|--:|--:|--:|")
        for figure in self.figures():
            if (found := figure.summary())["cases"]:
                print(f"| {figure.title} | {found['worst']:.2f} | {found['geomean']:.2f} | {found['above']} of {found['cases']} | {figure.goal} |")
        if summary["counted"]:
            share = f"{summary['slow']} of {summary['counted']} ({summary['slow'] / summary['counted']:.1%})"
            print(f"| Over {FACTOR_MAX} times the heap plus {ALLOWANCE_MS} ms | | | {share} | under {SLOW_SHARE_MAX:.0%} |")
        if summary["growing"] is not None:
            print(f"| The ratio more than doubles from {self.sizes[0]} rows | | | {summary['growing']} of {len(self.largest)} | none |")

    def last_line(self) -> str:
        summary = self.summary()
        worst = ", ".join(f"{key} {found['worst']:.2f}" for key, found in summary["figures"].items() if found["cases"])
        parts = [f"worst {worst}"] if worst else []
        if summary["counted"]:
            parts.append(f"geomean {summary['geomean']:.2f}, {summary['slow']} of {summary['counted']} slow")
        if summary["growing"] is not None:
            parts.append(f"{summary['growing']} growing")
        failed = sum(bool(result.fault) for result in self.results)
        canceled = sum(result.ours.is_canceled or result.heap.is_canceled for result in self.results)
        return "; ".join([*parts, f"{len(self.results)} measured, {failed} failed, {canceled} timed out"])


def as_json(result: Result) -> dict:
    def describe(timing: Timing) -> dict:
        runs = {f"{clock}_ms": [round(ms, 3) for ms in timing.runs[clock]] for clock in CLOCKS}
        return {**runs, "is_canceled": timing.is_canceled, "plans": timing.plans}

    script = result.case.wrapper.script(result.case.source)
    return {
        "case": result.name,
        "kind": result.kind,
        "rows": result.rows,
        "statement": result.case.source.sql,
        "steps": [*script.before, *script.timed],
        "ratios": {clock: result.ratio(clock) for clock in CLOCKS} if result.has_ratio else None,
        "fault": result.fault,
        "ours": describe(result.ours),
        "heap": describe(result.heap),
    }
