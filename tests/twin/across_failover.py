"""Runs twin scripts on tables without a time column, after a failover and a wraparound of transaction IDs.

The tables of all scripts are loaded and tiered shortly before the end of an epoch, on a temporary server. Its standby takes over,
and passes 2^32. A pass must then leave the same rows hot. After each script, two more passes move the rest.
"""

from __future__ import annotations

import argparse
import itertools
import os
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "lib"))

import modes  # noqa: E402
from run import Mismatch, Side, Totals, final_state, say, step  # noqa: E402
from script import parse  # noqa: E402

# isort: split
# on_embedded.py puts tests/lib first on the path, which has another run.py.
from bare import Bare  # noqa: E402
from leave import leave  # noqa: E402
from on_embedded import environment  # noqa: E402
from recovery import followed_by_failover  # noqa: E402
from stack import LOCAL  # noqa: E402
from wraparound import EPOCH, SHORT_STEP, skip_to, use_xids_until  # noqa: E402
from write_clock import HOT_PERIODS, aging  # noqa: E402

TIMEOUT_S = 120
# A script has only one attempt here, so no background drain may end its snapshots.
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}


class Case:
    """A script in one mode. It has its own schemas, because the tables of all cases exist together."""

    def __init__(self, number: int, path: Path, mode: str, totals: Totals) -> None:
        self.name, self.script, self.totals = f"{path.name} [{mode}]", parse(path), totals
        self.oracle, self.mode = modes.Heap(), modes.MODES[mode]()
        for each in self.oracle, self.mode:
            each.schema += f"_{number}"

    def attempt(self, work: Callable[[Side, Side], None]) -> bool:
        try:
            with closing(Side(self.oracle, TIMEOUT_S)) as heap, closing(Side(self.mode, TIMEOUT_S)) as other:
                work(heap, other)
            return True
        except modes.Refused as refused:
            self.totals.skipped += 1
            say(f"skipped {self.name}: {refused}")
        except (Mismatch, modes.SetUpError, ConnectionError) as error:
            self.totals.failed += 1
            say(f"FAILED  {self.name}\n{error}")
        return False

    def set_up(self, heap: Side, other: Side) -> None:
        heap.set_up(self.script)
        other.set_up(self.script)

    def archive(self, other: Side, days_later: int) -> None:
        tiered = f"SELECT schema_name || '.' || table_name FROM coldfront.partition_config WHERE schema_name = '{self.mode.schema}'"
        for (name,) in self.mode.must(other.admin, tiered).rows:
            self.mode.must(other.admin, aging(name, days_later))
            self.mode.archiver("run", "--table", name)

    def compare(self, heap: Side, other: Side) -> None:
        self.archive(other, days_later=1)
        self.mode.check_division(other.admin, self.script)
        for statement in self.script.body:
            step(self.script, statement, heap, other, self.totals)
        final_state(self.script, heap, other)

    def finish(self, heap: Side, other: Side) -> None:
        for _ in range(2):
            self.archive(other, days_later=31)
            final_state(self.script, heap, other)
        heap.tear_down(self.script)
        other.tear_down(self.script)
        self.totals.passed += 1
        say(f"ok      {self.name}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--dir", type=Path, default=HERE)
    parser.add_argument("files", nargs="*", type=Path)
    arguments, totals = parser.parse_args(), Totals()
    files = arguments.files or sorted(arguments.dir.rglob("*.sql"))
    if not files:
        parser.error(f"no *.sql in {arguments.dir}")
    cases = [Case(number, path, mode, totals) for number, (path, mode) in enumerate(itertools.product(files, HOT_PERIODS))]
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    with Bare(LOCAL / "tests" / f"twin-failover-{os.getpid()}", **SETTINGS) as bare:
        os.environ.update(environment(bare))
        skip_to(bare, EPOCH - SHORT_STEP)
        with followed_by_failover(bare):
            cases = [case for case in cases if case.attempt(case.set_up)]
        skip_to(bare, EPOCH - 10)
        with bare.connect() as db:
            use_xids_until(db, EPOCH)
        for case in cases:
            if case.attempt(case.compare):
                case.attempt(case.finish)
        bare.keep = totals.failed > 0
    say(f"{totals.statements} statements compared after a failover and a wraparound")
    say(f"{totals.passed} passed, {totals.failed} failed, {totals.skipped} skipped")
    return 1 if totals.failed else 0


if __name__ == "__main__":
    leave(main())
