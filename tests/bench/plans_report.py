"""Summarizes the results of plans.py, and compares them with the goals."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import asdict, dataclass
from statistics import geometric_mean, mean

from forced_plans import shape
from plans_timing import ALLOWANCE_MS, FACTOR_MAX, Result, describe

STATEMENTS_MIN = 500
REGRET_MAX, HOT_RATIO_MAX = 1.15, 1.15
ESTIMATE_FACTOR_MAX, GOOD_ESTIMATES_MIN = 2, 0.95


def factor_between(one: float, other: float) -> float:
    """The planner rounds its estimates up to one row."""
    return max(one, other, 1) / max(min(one, other), 1)


def has_good_estimate(result: Result) -> bool:
    is_as_close = factor_between(result.estimate, result.true_rows) <= factor_between(result.heap_estimate, result.true_rows)
    return is_as_close or factor_between(result.estimate, result.heap_estimate) <= ESTIMATE_FACTOR_MAX


def is_above_heap(result: Result) -> bool:
    return result.distance == "near" and result.is_far_slower_than(result.heap)


@dataclass
class Summary:
    statements: int
    regret: float
    above_best: int
    heap_ratio: float
    above_heap: int
    good_estimates: float
    hot_ratio: float | None
    failed: int


def summarize(results: list[Result]) -> Summary:
    # A table USING iceberg has no hot rows.
    hot_ratios = [result.planned.ms / result.hot_baseline.ms for result in results if result.hot_baseline and result.kind != "iceberg"]
    return Summary(
        statements=len(results),
        regret=geometric_mean(result.regret for result in results),
        above_best=sum(result.is_far_slower_than(result.best) for result in results),
        heap_ratio=geometric_mean(result.planned.ms / result.heap.ms for result in results),
        above_heap=sum(map(is_above_heap, results)),
        good_estimates=mean(map(has_good_estimate, results)),
        hot_ratio=geometric_mean(hot_ratios) if hot_ratios else None,
        failed=sum(bool(result.faults) for result in results),
    )


def place(result: Result) -> str:
    return f"{result.kind}, {result.distance}"


def summarize_by(results: list[Result], key: Callable[[Result], str]) -> dict[str, Summary]:
    groups = defaultdict(list)
    for result in results:
        groups[key(result)].append(result)
    return {name: summarize(members) for name, members in groups.items()}


def print_table(title: str, summaries: dict[str, Summary]) -> None:
    headings = ["statements", "regret", "above best", "to heap", "above heap", "estimates", "hot rows", "failed"]
    print(f"\n{title:30}" + "".join(f"{heading:>12}" for heading in headings))
    for name, row in summaries.items():
        hot = f"{row.hot_ratio:.2f}" if row.hot_ratio else "-"
        cells = [row.statements, f"{row.regret:.2f}", row.above_best, f"{row.heap_ratio:.2f}", row.above_heap, f"{row.good_estimates:.1%}", hot, row.failed]
        print(f"{name:30}" + "".join(f"{cell:>12}" for cell in cells))


def print_result(result: Result) -> None:
    rows = f"{result.true_rows} rows, estimated as {result.estimate} and on the heap as {result.heap_estimate}"
    print(f"{result.statement.name} on {place(result)}: regret {result.regret:.2f}; {rows}\n  {result.statement.sql[:600]}")
    for variant, timing in result.timings.items():
        ms = f"{'>' if timing.is_canceled else ''}{timing.ms:.2f}"
        plan = shape(timing.plan)[:240] if timing.variant == variant else f"as {timing.variant}"
        print(f"  {variant:8}{ms:>10} ms  cost {result.costs[variant]:<10.0f} {plan}")
    print(f"  {'heap':8}{result.heap.ms:10.2f} ms  {'':15} {shape(result.heap.plan)[:240]}")


def print_worst(title: str, results: list[Result], badness: Callable[[Result], float], count: int) -> None:
    """Shows each statement only where it is worst."""
    worst: dict[str, Result] = {}
    for result in sorted(results, key=badness, reverse=True):
        worst.setdefault(result.statement.name, result)
    if worst and count:
        print(f"\n--- {title}: {min(count, len(worst))} of {len(worst)} statements")
    for result in list(worst.values())[:count]:
        print_result(result)


def print_report(results: list[Result], count: int) -> None:
    def excess(result: Result, other_ms: float) -> float:
        return result.planned.ms / (FACTOR_MAX * other_ms + ALLOWANCE_MS)

    regretted = [result for result in results if result.regret > REGRET_MAX]
    print_worst("Slower than the best plan", regretted, lambda result: excess(result, result.best.ms), count)
    print_worst("Far slower than the heap", list(filter(is_above_heap, results)), lambda result: excess(result, result.heap.ms), count)
    misjudged = [result for result in results if not has_good_estimate(result)]
    print_worst("Worse estimates than the heap's", misjudged, lambda result: factor_between(result.estimate, result.heap_estimate), count)
    first = [result for result in results if result.distance == results[0].distance]
    print_table(f"family ({results[0].distance})", summarize_by(first, lambda result: f"{result.statement.family}, {result.kind}"))
    print_table(f"period ({results[0].distance})", summarize_by(first, lambda result: f"{result.statement.period}, {result.kind}"))
    print_table("table and distance", summarize_by(results, place))
    print(f'\nRatios are geometric means. "Above" means more than {FACTOR_MAX} times plus {ALLOWANCE_MS} ms; for the heap, only with the store near.')
    if reused := sum(result.has_near_times for result in results):
        print(f"{reused} of {len(results) - len(first)} far results have the near times, because their plans were the same and did not ask the store.")


def verdict(results: list[Result], analyzed_by_hand: list[str]) -> tuple[str, bool]:
    """Returns the last line and whether all goals are met. Each figure is that of the worst kind of table and distance."""
    groups = summarize_by(results, place).values()
    statements, regret = min(group.statements for group in groups), max(group.regret for group in groups)
    above_best, above_heap = max(group.above_best for group in groups), max(group.above_heap for group in groups)
    estimates, failed = min(group.good_estimates for group in groups), max(group.failed for group in groups)
    goals = {f"regret {regret:.2f}": regret <= REGRET_MAX, f"{above_best} above the best plan": not above_best}
    if any(result.distance == "near" for result in results):
        goals[f"{above_heap} above the heap"] = not above_heap
    goals[f"{estimates:.1%} good estimates"] = estimates >= GOOD_ESTIMATES_MIN
    if hot_ratios := [group.hot_ratio for group in groups if group.hot_ratio]:
        goals[f"hot rows {max(hot_ratios):.2f}"] = max(hot_ratios) <= HOT_RATIO_MAX
    goals[f"ANALYZE by hand on {'/'.join(analyzed_by_hand)}" if analyzed_by_hand else "automatic statistics"] = not analyzed_by_hand
    goals[f"{failed} failed"] = not failed
    met, missed = (", ".join(goal for goal, is_met in goals.items() if is_met == wanted) or "none" for wanted in (True, False))
    caveat = f" (the goals are for at least {STATEMENTS_MIN})" if statements < STATEMENTS_MIN else ""
    return f"plans: {statements} statements{caveat}; met: {met}; missed: {missed}", all(goals.values())


def as_json(results: list[Result]) -> dict:
    def entry(result: Result) -> dict:
        copied = ["kind", "distance", "true_rows", "heap_estimate", "estimate", "regret", "has_near_times", "faults"]
        return {
            **asdict(result.statement),
            **{name: getattr(result, name) for name in copied},
            "best": result.best.variant,
            "heap": describe(result.heap),
            "hot_baseline": result.hot_baseline and describe(result.hot_baseline),
            "variants": {variant: {"cost": result.costs[variant], **describe(timing)} for variant, timing in result.timings.items()},
        }

    return {"summary": {name: asdict(summary) for name, summary in summarize_by(results, place).items()}, "results": list(map(entry, results))}
