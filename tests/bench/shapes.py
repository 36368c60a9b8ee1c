"""Looks for ordinary statements that are much slower on tables with cold rows than on heap tables.

It takes the statements of the benchmarks everyday and application and those of shapes.sql, and wraps each as applications do.
Each such case runs at two sizes, with default settings and without prewarming, and its answers must equal those of a heap twin.
The program lists the worst cases, writes JSON under .local/bench/ and ends with one line of figures. It exits with 1 after a
wrong answer or an error. tests/README.md defines the figures.

examples:
  make bench WHAT=shapes                                all cases on 300,000 and 3 million rows, which takes hours
  shapes.py --keep --sample 0                           load the tables, and run only the cases that every sample has
  shapes.py --keep --sample 40 --seed 2                 40 more cases, which gives every figure
  shapes.py --rows 20000 --runs 1 --kinds rows,iceberg  compare all answers quickly
  shapes.py --keep --rows 300000 --wrappers page,fdw --statements keyset,pages --explain all
  shapes.py --list --families quotients                 the cases, with their SQL
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import shapes_cases  # noqa: E402
from cloud import Stub, provider_variables  # noqa: E402
from everyday import Database  # noqa: E402
from layouts import list_of  # noqa: E402
from leave import leave  # noqa: E402
from saved_cluster import load_or_restore  # noqa: E402
from shapes_report import Report, as_json, heading, is_slow, line  # noqa: E402
from shapes_statements import FAMILIES, SOURCES  # noqa: E402
from shapes_tables import KINDS, SUITES, Suite  # noqa: E402
from shapes_timing import BATCHES, CLOCKS, Limits, Result, Timer  # noqa: E402
from shapes_wrappers import WRAPPERS  # noqa: E402
from stack import LOCAL  # noqa: E402
from stamp import write_results  # noqa: E402

BATCH_ROWS = 500
# The batches must find cold rows in the smallest table, which has a little more than this share of all rows in the lake.
DELETED_SHARE_MAX = 0.1
# The loaders turn these off.
DEFAULT_SETTINGS = {"fsync": "on", "coldfront.auto_maintenance": "on"}


def sizes(text: str) -> list[int]:
    return sorted({int(size) for size in text.split(",")})


def parse_options() -> argparse.Namespace:
    wrappers = "wrappers:\n" + "\n".join(f"  {wrapper.name:14}{wrapper.description}" for wrapper in WRAPPERS.values())
    parser = argparse.ArgumentParser(description=__doc__, epilog=wrappers, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rows", type=sizes, default="300000,3000000", help="the rows of the large tables together, at one or two sizes (default: %(default)s)")
    add("--kinds", type=list_of(KINDS), default=["rows"], help=f"some of {','.join(KINDS)} (default: rows)")
    add("--families", type=list_of(FAMILIES), default=FAMILIES, help=f"some of {', '.join(FAMILIES)}; only application needs a second cluster")
    add("--wrappers", type=list_of(WRAPPERS), default=list(WRAPPERS), help="some of the wrappers below; the cases that they are compared with are added")
    add("--statements", type=lambda text: text.split(","), default=[], metavar="WORDS", help="the statements whose names contain one of these words")
    add("--sample", type=int, metavar="N", help="draw this many of the selected cases, and add those that the figures need")
    add("--seed", type=int, default=1, help="selects the sample (default: 1)")
    add("--runs", type=int, default=9, help="the most runs of a case (default: 9)")
    add("--budget", type=float, default=0.2, help="the seconds after its first run from which a case gets no more runs (default: 0.2)")
    add("--timeout", type=float, default=20, help="the seconds after which a run is canceled, and counts with the time that it has had (default: 20)")
    add("--clock", choices=CLOCKS, default="processor", help="the time that decides the lists, the budget and the last line (default: processor)")
    add("--worst", type=int, default=15, help="the length of each list (default: 15)")
    add("--explain", choices=["slow", "all"], help="print the plans of these cases, and put them into the JSON file")
    add("--verbose", "-v", action="store_true", help="print the times of every case")
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="change a setting of the server; may be repeated")
    add("--before", action="append", default=[], metavar="SQL", help="run this first on the tables with cold rows; may be repeated")
    add("--keep", action="store_true", help="keep a copy of the loaded tables in .local/bench/shapes-*, for this week's builds with the same SQL scripts")
    add("--list", action="store_true", help="print the selected cases and exit")
    options = parser.parse_args()
    for word in options.statements:
        if not any(word in source.name for source in SOURCES):
            parser.error(f'no statement has "{word}" in its name; see --list')
    if min(options.runs, options.worst, options.budget, options.timeout) <= 0 or (options.sample or 0) < 0:
        parser.error("--runs, --worst, --budget and --timeout must be positive, and --sample must not be negative")
    if not all("=" in setting for setting in options.set):
        parser.error("--set needs NAME=VALUE")
    options.cases = shapes_cases.select(options.families, options.wrappers, options.statements, options.sample, options.seed)
    if not options.cases:
        parser.error("no case matches the options; see --list")
    options.suites = [suite for suite in SUITES if any(case.source.suite is suite for case in options.cases)]
    rows_min = max(suite.rows_min for suite in options.suites)
    if len(options.rows) > 2 or options.rows[0] < rows_min:
        parser.error(f"--rows takes one or two sizes, of at least {rows_min} rows")
    return options


def cluster(suite: Suite, rows: int, options: argparse.Namespace) -> partial[Database]:
    name = "-".join(["shapes", suite.name, str(rows), *(options.kinds if options.keep else [str(os.getpid())])])
    return partial(suite.cluster, LOCAL / "bench" / name, rows, tuple(suite.twins[kind][0] for kind in options.kinds))


def show(result: Result, timer: Timer, options: argparse.Namespace) -> None:
    if result.fault:
        print(f"FAILED {result.name} on {result.kind} at {result.rows} rows: {result.fault}\n  {result.case.source.sql}", flush=True)
        return
    is_explained = options.explain == "all" or (options.explain == "slow" and is_slow(result, options.clock))
    if options.verbose or is_explained or result.ours.is_canceled or result.heap.is_canceled:
        print(line(result, result.ratio(options.clock) if result.has_ratio else None), flush=True)
    if is_explained and not result.ours.is_canceled:
        timer.explain(result)
        print(*result.ours.plans, "\nOn the heap:", *result.heap.plans, "", sep="\n", flush=True)


def measure(options: argparse.Namespace, results: list[Result]) -> None:
    batch_rows = min(BATCH_ROWS, int(options.rows[0] * DELETED_SHARE_MAX / BATCHES))
    limits = Limits(options.runs, options.budget * 1000, options.timeout * 1000, options.clock, batch_rows)
    settings = DEFAULT_SETTINGS | dict(setting.split("=", 1) for setting in options.set)
    clusters = [(suite, cluster(suite, rows, options)) for rows in options.rows for suite in options.suites]
    # The largest loads begin first, so that they overlap with the others.
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda entry: load_or_restore(entry[1], options.keep), reversed(clusters)))
    if settings["fsync"] == "on":
        # The first commits would otherwise wait for the loaded files to reach the disk.
        os.sync()
    for suite, database in clusters:
        cases, began = [case for case in options.cases if case.source.suite is suite], time.monotonic()
        with database(**settings) as server:
            title = f"{len(cases)} cases of {suite.name} at {server.rows} rows"
            print(heading(title) if options.verbose or options.explain else title, flush=True)
            timer = Timer(suite, server, options.kinds, limits)
            timer.prepare(options.before)
            for result in timer.measure_all(cases):
                results.append(result)
                show(result, timer, options)
        print(f"they took {time.monotonic() - began:.0f} s", flush=True)


def main() -> int:
    options = parse_options()
    if options.list:
        for case in options.cases:
            script = case.wrapper.script(case.source)
            print(f"{case.name:54}{' '.join('; '.join([*script.before, *script.timed]).split())}")
        return 0
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    # The servers must not look for an identity of the machine.
    os.environ.update(provider_variables(Stub(lambda request: (404, {}, b""))))
    results: list[Result] = []
    counted = {case for case, is_counted in options.cases.items() if is_counted}
    file = LOCAL / "bench" / f"shapes-{time.strftime('%Y%m%dT%H%M%S')}.json"
    try:
        measure(options, results)
    finally:
        # A run that ends early still leaves what it has measured.
        reports = {clock: Report(results, counted, clock) for clock in CLOCKS}
        chosen = {name: value for name, value in vars(options).items() if name not in ("cases", "suites")}
        summaries = {clock: report.summary() for clock, report in reports.items()}
        write_results(file, {"options": chosen, "summary": summaries, "cases": list(map(as_json, results))})
    reports[options.clock].print_lists(options.worst)
    for report in reports.values():
        report.print_figures()
    print(f"\nwritten to {file}\n{reports[options.clock].last_line()}")
    return int(any(result.fault for result in results))


if __name__ == "__main__":
    leave(main())
