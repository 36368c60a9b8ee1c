"""`make bench WHAT=shapes` notices a wrong answer in every wrapper, and objects to nothing else."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from stack import REPO

pytestmark = pytest.mark.coldfront


@pytest.mark.slow
def test_a_wrong_answer_fails_the_benchmark():
    # The benchmarks' modules have the same names as some of the tests' own, so they need another process.
    shapes = [sys.executable, REPO / "tests/bench/shapes.py", "--statements", "totals_by_month,totals_count"]
    cases = [line.split()[0] for line in subprocess.run([*shapes, "--list"], capture_output=True, text=True, check=True).stdout.splitlines()]
    damage = "UPDATE orders SET total = total + 0.01 WHERE id <= 20"
    # A canceled statement has no answer to compare, so neither a slow machine nor maintenance may cause one.
    patient = ["--timeout", "600", "--set", "fsync=off", "--set", "coldfront.auto_maintenance=off"]
    done = subprocess.run([*shapes, "--rows", "4000", "--runs", "1", *patient, "--before", damage], capture_output=True, text=True)
    assert done.returncode == 1 and "written to" in done.stdout, done.stdout + done.stderr
    Path(re.search(r"written to (.+)", done.stdout)[1]).unlink()
    damaged = [case for case in cases if case.startswith("totals_by_month/")]
    assert len(damaged) > 15
    assert re.findall(r"^FAILED (\S+) .*: wrong answer: row 1 is", done.stdout, re.MULTILINE) == damaged
    assert done.stdout.endswith(f"{len(cases)} measured, {len(damaged)} failed, 0 timed out\n")
