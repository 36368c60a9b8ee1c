"""Times the statements that Django, Rails, SQLAlchemy and Prisma send (tests/data/application/) on indexed heap tables, on
tables USING iceberg, and on tables that are tiered by rows, by xmin and by partitions. The baseline of the last is the same
partitioned table without tiering. The lake is the embedded one, and fsync, drains and automatic maintenance are on.

The layouts take turns with the same parameters, which change with each run. A time is the median after six runs for warming
up. The requests to the engine per run are the median of the turns, because background work adds its own to some turns.
"hot" marks a statement that needs only hot rows, and "~" one that used up its budget while it was warming up.

Every answer, and every table after a write, is compared with the heap's. The program writes JSON under .local/bench/, ends
with one line of ratios, and exits with 1 after a difference, an error or a timeout.

examples:
  make bench WHAT=application                      all statements on 2 million rows
  BENCH_SCALE=0.1 make bench WHAT=application      the same on a tenth of the rows
  application.py --rows 20000 --explain keyset     the statements whose names contain this word, with their plans
  application.py --on xmin --hot                   hot rows without a time column, where the goal is a ratio of 1.15
  application.py --keep --on rows --hot            keep the tables, so that the next run need not load them
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from cold_indexes import PREWARM  # noqa: E402
from saved_cluster import load_or_restore  # noqa: E402
from stack import LOCAL  # noqa: E402
from stamp import write_results  # noqa: E402
from workload import BASELINES, ROWS_MIN, STATEMENTS, Comparison, Result, Shop, Statement  # noqa: E402
from workload.tables import TABLES  # noqa: E402

DEFAULT_ROWS = 2_000_000
# PostgreSQL considers a generic plan in the sixth run of a prepared statement.
WARM_UP = [1, 2, 3]
BATCH = 5
# More rounds would use up the ready jobs and the spare rows.
ROUNDS_MAX = 10


@contextmanager
def open_shop(options: argparse.Namespace) -> Iterator[Shop]:
    directory = LOCAL / "bench" / ("-".join(["application", str(options.rows), *options.on]) if options.keep else f"run-{os.getpid()}")
    load_or_restore(partial(Shop, directory, options.rows, options.on), options.keep)
    # The first commits would otherwise wait for the loaded files to reach the disk.
    os.sync()
    settings = {"fsync": "on", "coldfront.auto_maintenance": "on", **dict(setting.split("=", 1) for setting in options.set)}
    with Shop(directory, options.rows, options.on, **settings) as shop:
        if options.write_path and "partitions" in options.on:
            with shop.connect() as db:
                db.execute("SELECT coldfront.set_write_path('partitions', name, %s) FROM unnest(%s::text[]) AS name", [options.write_path, list(TABLES)])
        if options.prewarm:
            with shop.connect() as db:
                db.execute(PREWARM, [list(options.on), list(TABLES)])
        yield shop


def condense(statement: Statement, result: Result) -> dict:
    seconds = {layout: median(times[sum(WARM_UP) :] or times) for layout, times in result.seconds.items()}
    sound = seconds.keys() - result.faults.keys()
    return {
        "statement": statement.name,
        "hot": statement.hot,
        "seconds": seconds,
        "ratios": {layout: seconds[layout] / seconds[base] for layout, base in BASELINES.items() if {layout, base} <= sound},
        "requests": {layout: median(counts[len(WARM_UP) :] or counts) for layout, counts in result.requests.items()},
        "seconds_by_run": result.seconds,
        "requests_by_turn": result.requests,
        "faults": result.faults,
    }


def cell(entry: dict, layout: str) -> str:
    if layout not in BASELINES:
        return f"{entry['seconds'][layout] * 1000:.3f}"
    if layout not in entry["ratios"]:
        return "-"
    rough = "~" if len(entry["seconds_by_run"][layout]) <= sum(WARM_UP) else ""
    return f"{'hot ' if layout in entry['hot'] else ''}{rough}{entry['ratios'][layout]:.2f} {entry['requests'][layout]:7.1f}"


def line(name: str, cells: dict[str, str]) -> str:
    return f"{name:42}" + "".join(text.rjust(22 if layout in BASELINES else 14) for layout, text in cells.items())


def print_faults(faults: dict[str, str]) -> None:
    for layout, fault in faults.items():
        print(f"  FAILED on {layout}: {fault}", flush=True)


def summarize(entries: list[dict]) -> dict[str, dict]:
    """A table USING iceberg has no hot tier, so all its statements form one group."""
    groups = {}
    for layout in BASELINES:
        for is_hot in (True, False):
            if members := [entry for entry in entries if layout in entry["ratios"] and (layout in entry["hot"]) == is_hot]:
                ratios = [entry["ratios"][layout] for entry in members]
                name = layout if layout == "iceberg" else f"{layout} {'hot' if is_hot else 'other'}"
                asking = sum(entry["requests"][layout] > 0 for entry in members)
                groups[name] = {"geomean": geometric_mean(ratios), "max": max(ratios), "statements": len(members), "with_requests": asking}
    return groups


def describe(name: str, group: dict) -> str:
    asking = f" ({group['with_requests']} of {group['statements']} ask the engine)" if name.endswith("hot") else ""
    return f"{name} {group['geomean']:.2f}/{group['max']:.2f}{asking}"


def run(comparison: Comparison, statement: Statement, options: argparse.Namespace) -> dict:
    entry = condense(statement, comparison.measure(statement, WARM_UP + [BATCH] * options.rounds, options.budget))
    print(line(statement.name, {layout: cell(entry, layout) for layout in comparison.clients}), flush=True)
    if options.explain:
        explained = comparison.measure(statement, [1], explain=True)
        entry["faults"] = explained.faults | entry["faults"]
        for layout, plans in explained.plans.items():
            print(f"\n{statement.name} on {layout}:", *plans, "", sep="\n")
    print_faults(entry["faults"])
    return entry


def parse_options() -> argparse.Namespace:
    parser, env = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter), os.environ.get
    parser.add_argument("words", nargs="*", metavar="WORD", help="run the statements whose names contain a word (default: BENCH_QUERIES, with commas, or all)")
    rows = round(DEFAULT_ROWS * float(env("BENCH_SCALE", 1)))
    parser.add_argument("--rows", type=int, default=rows, help="rows of the large tables together (default: 2 million times BENCH_SCALE)")
    parser.add_argument("--rounds", type=int, default=env("BENCH_ROUNDS", "5"), help=f"timed turns of {BATCH} runs (default: BENCH_ROUNDS or 5)")
    parser.add_argument("--budget", type=float, default=5, help="seconds after which a statement gets no more turns on a layout (default: 5)")
    parser.add_argument("--timeout", type=float, default=env("BENCH_TIMEOUT", "120"), help="seconds for one step (default: BENCH_TIMEOUT or 120)")
    parser.add_argument("--on", action="append", choices=list(BASELINES), help="load and run only this layout and the baselines; may be repeated")
    parser.add_argument("--hot", action="store_true", help="run only the statements that need only hot rows")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="change a setting of the server; may be repeated")
    parser.add_argument("--write-path", choices=["lake", "wal"], help="change the write path of the tables that are tiered by partitions")
    parser.add_argument("--prewarm", action=argparse.BooleanOptionalAction, help="build the indexes and fill the cache first (default: no)")
    parser.add_argument("--explain", action="store_true", help="print PostgreSQL's plans")
    parser.add_argument("--keep", action="store_true", help="keep and reuse a copy of the loaded tables in .local/bench/application-ROWS-*")
    parser.add_argument("--list", action="store_true", help="print the statements' names and the methods by which they are hot, and exit")
    options = parser.parse_args()
    options.on = tuple(layout for layout in BASELINES if layout in (options.on or BASELINES))
    offered = {name: statement for name, statement in STATEMENTS.items() if not options.hot or set(statement.hot) & set(options.on)}
    words = options.words or [word for word in env("BENCH_QUERIES", "").split(",") if word] or [""]
    for word in words:
        if not any(word in name for name in offered):
            parser.error(f'no statement matches "{word}" and the other options; see --list')
    if options.rows < ROWS_MIN or not 1 <= options.rounds <= ROUNDS_MAX or min(options.timeout, options.budget) <= 0:
        parser.error(f"--rows must be at least {ROWS_MIN}, --rounds between 1 and {ROUNDS_MAX}, and --timeout and --budget positive")
    if not all("=" in setting for setting in options.set):
        parser.error("--set needs NAME=VALUE")
    options.statements = [statement for name, statement in offered.items() if any(word in name for word in words)]
    return options


def main() -> int:
    options = parse_options()
    if options.list:
        print("\n".join(f"{statement.name:42}{' '.join(statement.hot)}".rstrip() for statement in options.statements))
        return 0
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    with open_shop(options) as shop, Comparison(shop, options.timeout) as comparison:
        print(line(f"{options.rows} rows", {layout: layout for layout in shop.layouts}))
        print(line("statement", {layout: "ratio requests" if layout in BASELINES else "ms" for layout in shop.layouts}))
        entries = [run(comparison, statement, options) for statement in options.statements]
        differences = comparison.differences_after_drain()
        print_faults({f"{layout} after the last drain": fault for layout, fault in differences.items()})
    groups, failed = summarize(entries), sum(bool(entry["faults"]) for entry in entries) + bool(differences)
    file = LOCAL / "bench" / f"application-{time.strftime('%Y%m%dT%H%M%S')}.json"
    document = {"rows": options.rows, "rounds": options.rounds, "settings": options.set, "summary": groups, "differences": differences, "statements": entries}
    write_results(file, document)
    print(f"written to {file}")
    print(f"geomean/max: {', '.join(describe(*group) for group in groups.items())}; {len(entries)} statements, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
