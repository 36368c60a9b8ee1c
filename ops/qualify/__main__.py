"""Runs the qualification, prints its report, or saves or keeps its results. CONTRIBUTING.md describes all four."""

from __future__ import annotations

import argparse
import signal
import sys
from fnmatch import fnmatchcase

from . import checkout, plan, records, saved
from .report import Report
from .run import Run
from .runner import Refusal, Runner, say
from .sources import Sources


def check_plan() -> None:
    known, existing = {run.target for run in plan.RUNS} | {call.split()[0] for call in plan.LEFT_OUT} | plan.NOT_TESTS, checkout.targets()
    if unknown := sorted(existing - known):
        raise Refusal(f"ops/qualify/plan.py neither runs nor excludes these targets: {', '.join(unknown)}")
    if missing := sorted(known - existing):
        raise Refusal(f"ops/qualify/plan.py names targets that do not exist: {', '.join(missing)}")


def select(patterns: list[str]) -> list[Run]:
    for pattern in patterns:
        if not any(fnmatchcase(run.name, pattern) for run in plan.RUNS):
            raise Refusal(f"no run matches '{pattern}'; the runs are: {' '.join(run.name for run in plan.RUNS)}")
    return [run for run in plan.RUNS if any(fnmatchcase(run.name, pattern) for pattern in patterns or ["*"])]


def qualify(patterns: list[str], minutes: float | None) -> bool:
    runs, runner = select(patterns), Runner(minutes)
    # A background job starts with SIGINT ignored, and would pass that on to the tests. `nohup` must keep its effect.
    for number in [signal.SIGINT, signal.SIGTERM] + [signal.SIGHUP] * (signal.getsignal(signal.SIGHUP) != signal.SIG_IGN):
        signal.signal(number, signal.default_int_handler)
    is_good = runner.complete(runs)
    report, path = Report(), records.home() / "report.md"
    path.write_text(report.markdown())
    say(f"{report.summary()} The report is {path}")
    return is_good


def keep(affected: list[str]) -> None:
    if not affected:
        raise Refusal("name the runs that the change can affect in AFFECTED=; the results of all others are kept")
    sources, repeated = Sources(), select(affected)
    kept = [run.name for run in plan.RUNS if run not in repeated and records.keep(run, sources.key(run))]
    say(f"kept the results of {len(kept)} runs: {' '.join(kept)}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="qualify", description=__doc__)
    parser.add_argument("--only", default="", help="patterns for the names of runs, separated by spaces or commas")
    parser.add_argument("--minutes", type=float, help="start no run that is expected to end later than this")
    parser.add_argument("--report", action="store_true", help="print the report, and fail unless the sources are qualified")
    parser.add_argument("--save", action="store_true", help="write the results to the repository, for other machines")
    parser.add_argument("--keep", metavar="AFFECTED", help="keep the results on older sources, except for the runs with these patterns")
    options = parser.parse_args()
    try:
        check_plan()
        saved.load()
        if options.save:
            say(f"saved {saved.save()} attempts; commit {saved.FILE.relative_to(checkout.ROOT)}")
            return 0
        if options.keep is not None:
            keep(options.keep.replace(",", " ").split())
            return 0
        if not options.report:
            return 0 if qualify(options.only.replace(",", " ").split(), options.minutes) else 1
        report = Report()
        print(report.markdown(), end="")
        return 0 if report.is_qualified else 1
    except Refusal as refusal:
        print(f"qualify: {refusal}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("qualify: interrupted; `make qualify` continues with the run that was in progress", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())
