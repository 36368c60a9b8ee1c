"""Measures what grows with the size and the age of a table, and fails if a cost grows faster than its job.

    scale.py [all|large|kills|ordinary|offload|files|updates|years|width]...      BENCH_SHORT=1 selects sizes that take about five minutes

large    tiers a table of payments by rows beside an application; BENCH_ROWS lists the sizes
kills    repeats that at the first size, and kills the server at random, on average once a minute
ordinary tiers a small table of payments with a pass that deletes its rows
offload  offloads the tiered payments of the first size to a store that is 30 ms away
files    compares statements on 3,000 and 100,000 data files
updates  updates 100,000 random cold rows, ten for each drain
years    writes for four short recovery windows with 300 sessions, through retention, a failover and a wraparound
width    compares 450 with 1,800 partitions, and 125 with 500 tables
The answers are compared with those of a heap table. Prints a table and writes JSON under .local/bench/.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import scale_age  # noqa: E402
import scale_first_pass  # noqa: E402
import scale_offload  # noqa: E402
import scale_years  # noqa: E402
from scale_figures import FIGURES, IS_SHORT  # noqa: E402
from stack import LOCAL  # noqa: E402
from stamp import write_results  # noqa: E402

PARTS = {
    "large": scale_first_pass.large,
    "kills": scale_first_pass.kills,
    "ordinary": scale_first_pass.ordinary,
    "offload": scale_offload.offload,
    "files": scale_age.files,
    "updates": scale_age.updates,
    "years": scale_years.years,
    "width": scale_age.width,
}


def main(names: list[str]) -> int:
    if not set(names) <= {"all", *PARTS}:
        print(__doc__)
        return 0 if names == ["--help"] else 2
    os.umask(0o022)
    for name in PARTS if names in ([], ["all"]) else names:
        PARTS[name](LOCAL / "bench" / f"scale-{os.getpid()}")
    write_results(LOCAL / "bench" / "scale.json", {"results": [vars(figure) for figure in FIGURES]})
    missed = [figure.what for figure in FIGURES if not figure.is_met]
    print(f"{len(FIGURES) - len(missed)} figures met{' in the short form' * IS_SHORT}; missed: {'; '.join(missed) or 'none'}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
