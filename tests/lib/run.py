"""Runs the integration tests in parallel. A skipped test counts as a failure.

If every failure was a timeout (see outcomes.py), those tests run once more, alone, and `flaky: NAME` goes to a file for the last
lines of `make test`. Any other failure is final, because a second run would hide a race.

    run.py [--workers N] [--flaky FILE] [pytest's own arguments]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
SOME_TESTS_FAILED = 1
# More timeouts than this, in more files, indicate a real fault. A file's tests fail together if their fixture does.
AGAIN_AT_MOST, FILES_AGAIN_AT_MOST = 15, 2


def pytest(arguments: list[str], failed: Path) -> int:
    environment = {**os.environ, "COLDFRONT_FAILED_TESTS": str(failed)}
    return subprocess.run([sys.executable, str(HERE / "leave.py"), "-p", "outcomes", *arguments], env=environment).returncode


def file_of(test: str) -> str:
    return test.split("::")[0]


def timed_out(failed: Path) -> list[str]:
    """Returns the failed tests if all of them timed out. They are sorted by file, so that shared fixtures are set up once."""
    failures = [json.loads(line) for line in failed.read_text().splitlines()] if failed.exists() else []
    return sorted(dict(failures), key=file_of) if all(is_timeout for _, is_timeout in failures) else []


def by_accident(failed: list[str]) -> bool:
    return len(failed) <= AGAIN_AT_MOST or len({file_of(name) for name in failed}) <= FILES_AGAIN_AT_MOST


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    # Most tests wait for a lock, a kill or a store rather than for a processor.
    parser.add_argument("--workers", type=int, default=(os.cpu_count() or 1) + 2, help="the number of parallel workers (default: %(default)s)")
    parser.add_argument("--flaky", type=Path, default=Path(os.devnull), help="the file that lists tests that passed only when rerun")
    parser.add_argument("--rootdir", type=Path, default=HERE.parent, help="the directory that test names are relative to")
    known, arguments = parser.parse_known_args()
    root = f"--rootdir={known.rootdir}"
    with tempfile.TemporaryDirectory() as directory:
        known.flaky.write_text("")
        first, second = Path(directory, "first"), Path(directory, "second")
        status = pytest([root, "-n", str(known.workers), "--dist", "loadgroup", "--durations=40", *(arguments or ["tests"])], first)
        again = timed_out(first)
        if status != SOME_TESTS_FAILED or not again or not by_accident(again):
            return status
        print(f"=== {len(again)} timed out; running them again, alone", flush=True)
        status = pytest([root, *(f"{known.rootdir}/{name}" for name in again)], second)
        if status == 0:
            known.flaky.write_text("".join(f"flaky: {name}\n" for name in again))
        return status


if __name__ == "__main__":
    sys.exit(main())
