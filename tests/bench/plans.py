"""Measures how well the planner chooses between an index, a scan and the engine.

Generated statements run on tables USING iceberg, tiered by rows and tiered by partitions: as planned, under each value of
coldfront.force_plan, and on indexed heap tables, whose answers they must match. The regret of a statement is the time of
the chosen plan divided by that of the best one. Nothing is prewarmed, and the store is first near and then 30 ms away.
The program writes JSON under .local/bench/, ends with one line of figures, and exits with 1 if one misses its goal.

examples:
  make bench WHAT=plans                                 504 statements on 600,000 events
  BENCH_SHORT=1 make bench WHAT=plans                   120 statements on 60,000 events
  plans.py --keep /var/tmp/plans --distance near        keep the cluster, or reuse it with the build that is now installed
  plans.py --keep /var/tmp/plans --kinds rows --families either,newest
  plans.py --keep /var/tmp/plans --only newest/3 -v     one statement of the seed, with its times and plans
  plans.py --keep /var/tmp/plans --start                leave the cluster running for psql, until --stop or the next run
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import plans_report  # noqa: E402
from layouts import KINDS, list_of  # noqa: E402
from leave import leave  # noqa: E402
from plans_cluster import DELAYS_S, Cluster  # noqa: E402
from plans_statements import FAMILIES, Statement, generate  # noqa: E402
from plans_timing import Result, Timer  # noqa: E402
from scale_figures import IS_SHORT  # noqa: E402
from stack import LOCAL, StackError, psql_line  # noqa: E402
from stamp import write_results  # noqa: E402

ROWS, STATEMENTS = (60_000, 120) if IS_SHORT else (600_000, 504)
ROWS_MIN = 2000


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--rows", type=int, default=os.environ.get("BENCH_ROWS"), help=f"the number of events (default: BENCH_ROWS, that of the kept cluster, or {ROWS})")
    add("--statements", type=int, default=STATEMENTS, help="the number of statements of all families together (default: %(default)s)")
    add("--seed", type=int, default=1, help="selects the statements; the rows are always the same (default: 1)")
    add("--kinds", type=list_of(KINDS), default=KINDS, help=f"some of {','.join(KINDS)}")
    add("--families", type=list_of(FAMILIES), default=list(FAMILIES), help=f"some of {', '.join(FAMILIES)}")
    add("--periods", type=list_of(["hot", "cold", "both"]), default=["hot", "cold", "both"], help="some of hot,cold,both")
    add("--only", type=lambda text: text.split(","), metavar="NAMES", help="the statements with these names, such as newest/3,either/0")
    add("--distance", type=list_of(DELAYS_S), default=list(DELAYS_S), help="near or far; far alone takes over no near times (default: near,far)")
    add("--patience", type=float, default=2, help="cancel a forced plan after this multiple of the best time so far (default: 2)")
    add("--timeout", type=float, default=30, help="the seconds after which any other run fails (default: 30)")
    add("--statistics-wait", type=float, default=150, help="the seconds to wait for automatic statistics (default: 150)")
    add("--analyze", action="store_true", help="run ANALYZE by hand instead of waiting")
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="change a setting of the server; may be repeated")
    add("--worst", type=int, default=8, help="the number of statements to print for each goal (default: 8)")
    add("--verbose", "-v", action="store_true", help="print the times and plans of every statement")
    add("--list", action="store_true", help="print the statements and exit")
    add("--keep", type=lambda text: Path(text).resolve(), metavar="DIR", help="keep the cluster in this directory, or reuse the one that is there")
    add("--start", action="store_true", help="only start the kept cluster, with the store near")
    add("--prewarm", action="store_true", help="build the indexes and fill the caches first")
    add("--stop", action="store_true", help="only stop the kept cluster")
    options = parser.parse_args()
    if (options.start or options.stop) and not options.keep:
        parser.error("--start and --stop need --keep")
    kept = {}
    if options.keep and (options.stop or any(options.keep.glob("*"))):
        if not (options.keep / "stack.json").exists():
            parser.error(f"{options.keep} is not the directory of a kept cluster")
        kept = json.loads((options.keep / "stack.json").read_text())
    if options.rows is None:
        options.rows = kept.get("rows", ROWS)
    if options.rows < ROWS_MIN or options.patience < 1 or options.timeout <= 0:
        parser.error(f"--rows must be at least {ROWS_MIN}, --patience at least 1, and --timeout positive")
    if not all("=" in setting for setting in options.set):
        parser.error("--set needs NAME=VALUE")
    if not select_statements(options):
        parser.error("no statement matches the options; see --list")
    return options


def select_statements(options: argparse.Namespace) -> list[Statement]:
    return [
        statement
        for statement in generate(options.seed, options.statements, options.rows)
        if statement.family in options.families and statement.period in options.periods and (not options.only or statement.name in options.only)
    ]


def prepare(cluster: Cluster, options: argparse.Namespace) -> None:
    # A server that --start has left running may have the library of an earlier build.
    cluster.pg.stop()
    cluster.start()
    cluster.load(options.rows, options.kinds)
    if options.analyze:
        for kind in options.kinds:
            cluster.analyze(kind)
    else:
        cluster.wait_for_statistics(options.kinds, options.statistics_wait)


def measure(cluster: Cluster, options: argparse.Namespace, results: list[Result]) -> None:
    statements, timer = select_statements(options), Timer(cluster, options.kinds, options.timeout * 1000, options.patience)
    for distance in options.distance:
        if DELAYS_S[distance]:
            cluster.move_store(distance)
        cluster.prepare(options.kinds, options.prewarm)
        timer.connect()
        began = time.monotonic()
        for number, statement in enumerate(statements, 1):
            try:
                measured = timer.measure(statement, distance)
            except psycopg.Error as error:
                raise StackError(f"{statement.name} has failed: {error}\n{statement.sql}\nsee {cluster.pg.log}") from error
            results += measured
            for result in measured:
                if options.verbose:
                    plans_report.print_result(result)
                for fault in result.faults:
                    print(f"FAILED {statement.name} on {fault}\n  {statement.sql}", flush=True)
            if number % 100 == 0 or number == len(statements):
                print(f"{distance}: {number} of {len(statements)} statements in {time.monotonic() - began:.0f} s", flush=True)


def run(cluster: Cluster, options: argparse.Namespace) -> int:
    results: list[Result] = []
    file = LOCAL / "bench" / f"plans-{time.strftime('%Y%m%dT%H%M%S')}.json"
    by_hand = [kind for kind in options.kinds if kind in cluster.state["analyzed_by_hand"]]
    try:
        measure(cluster, options, results)
    finally:
        # A run that ends early still leaves what it has measured.
        file.parent.mkdir(exist_ok=True)
        write_results(file, {"options": vars(options), "analyzed_by_hand": by_hand, **plans_report.as_json(results)})
    plans_report.print_report(results, options.worst)
    line, is_met = plans_report.verdict(results, by_hand)
    print(f"written to {file}\n{line}")
    return 0 if is_met else 1


def main() -> int:
    options = parse_options()
    if options.list:
        print("\n".join(f"{statement.sql}; -- {statement.name}, {statement.period}" for statement in select_statements(options)))
        return 0
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    cluster = Cluster(options.keep or LOCAL / "bench" / f"run-{os.getpid()}", dict(setting.split("=", 1) for setting in options.set))
    if options.stop:
        cluster.stop()
        return 0
    stays_running = False
    try:
        prepare(cluster, options)
        if options.start:
            cluster.bypass_proxy()
            cluster.prepare(options.kinds, options.prewarm)
            print(f"The schemas are heap, {', '.join(options.kinds)}.\nPGOPTIONS='-c search_path={options.kinds[0]},public' {psql_line(cluster)}")
            stays_running = True
            return 0
        status = run(cluster, options)
    finally:
        if not stays_running:
            with suppress(psycopg.Error):
                cluster.bypass_proxy()
            cluster.stop()
    if not options.keep:
        cluster.destroy()
    return status


if __name__ == "__main__":
    try:
        leave(main())
    except StackError as error:
        sys.exit(f"plans: {error}")
