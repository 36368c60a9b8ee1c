"""Tests the demo, its check for prerequisites, and the list of files that are exempt from lint."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest
from stack import REPO

# The files that existed before the linter was introduced. Never add to this list.
PREDATE_THE_LINTER = """
    tests/bench/archive.py tests/bench/bench.py tests/bench/compact.py
    tests/conftest.py tests/fuzz/fuzz.py tests/fuzz/grammar.py tests/lib/archive.py tests/lib/compact.py
    tests/lib/foreign.py tests/lib/gate.py tests/lib/lake.py tests/lib/leave.py tests/lib/probe.py tests/lib/program.py
    tests/lib/stack.py tests/test_archiver.py tests/test_archiver_crashes.py tests/test_busy_tables.py
    tests/test_cancel.py tests/test_compactor.py tests/test_compactor_crash.py tests/test_compactor_faults.py
    tests/test_compactor_foreign.py tests/test_concurrent_writers.py tests/test_engine_killed.py tests/test_errors.py
    tests/test_explain.py tests/test_export.py tests/test_faults.py tests/test_joint_commits.py tests/test_memory.py
    tests/test_names.py tests/test_outages.py tests/test_privileges.py tests/test_settings.py tests/test_stack.py
    tests/test_supervise.py tests/test_tiered.py tests/test_writers.py tests/torture/torture.py
    tests/torture_compactor/torture.py tests/twin/modes.py tests/twin/run.py tests/twin/script.py tests/twin/session.py
    tests/twin/test_harness.py
""".split()


def test_the_lint_exemptions_can_only_shrink():
    exempt = (REPO / "ops/dev/python-without-lint.txt").read_text().split()
    assert set(exempt) <= set(PREDATE_THE_LINTER), "new Python files must pass the linter"
    assert [name for name in exempt if not (REPO / name).exists()] == [], "remove deleted files from the list"


@pytest.mark.parametrize("cargo", [None, "1.63.0", "1.1000.0"])
def test_make_demo_names_all_missing_prerequisites_before_fetching_anything(tmp_path, cargo):
    shutil.copytree(REPO / "ops/dev", tmp_path / "ops/dev")
    for name in ("Makefile", "Cargo.toml"):
        shutil.copy(REPO / name, tmp_path)
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in "bash cut dirname grep id make readlink sed setpriv sort uname".split():
        (programs / name).symlink_to(shutil.which(name))
    if cargo:
        (programs / "cargo").write_text(f"#!/bin/sh\necho cargo {cargo}\n")
        (programs / "cargo").chmod(0o755)
    before = set(tmp_path.iterdir())

    done = subprocess.run(["make", "demo"], cwd=tmp_path, env={"PATH": str(programs), "HOME": str(tmp_path)}, capture_output=True, text=True)

    assert done.returncode != 0
    assert re.findall(r"apt-get install (\S+)", done.stderr) == ["build-essential", "g++", "clang", "git", "python3-venv"]
    assert "Node.js 26 or later" in done.stderr
    assert re.search(r"micromamba +bash .*install.sh", done.stderr)
    assert bool(re.search(r"Rust \S+ or later +curl .*rustup", done.stderr)) == (cargo != "1.1000.0")
    assert set(tmp_path.iterdir()) == before


@pytest.mark.slow
def test_the_demo_runs_on_its_own_server_and_removes_it(tmp_path):
    data = REPO / ".local/flights"
    picture = tmp_path / "demo.svg"
    sample = (data / "flights.csv").read_text().splitlines(keepends=True)[::100]
    (tmp_path / "flights.csv").write_text("".join(sample))
    elsewhere = {"PGHOST": str(tmp_path), "PGSERVICE": "absent", "COLDFRONT_ARCHIVER_DSN": f"postgres:///absent?host={tmp_path}", "PSQL": "1"}
    typed = f"\\o {tmp_path}/settings\nSELECT name FROM pg_settings WHERE sourcefile LIKE '%auto.conf';\n"
    environment = {**os.environ, **elsewhere, "PICTURE": str(picture)}

    done = subprocess.run([REPO / "ops/demo/demo.sh", tmp_path], env=environment, input=typed, capture_output=True, text=True)

    assert done.returncode == 0, done.stdout + done.stderr
    assert "(0 rows)" in (tmp_path / "settings").read_text()
    assert "psql -h /tmp/coldfront-demo." in done.stdout and "PSQL=1" not in done.stdout
    lines = done.stdout.splitlines()
    assert len(lines) <= 50 and max(map(len, lines)) <= 100, "the story should fit on two screens"
    # The demo treats 2014-01-02 as today, and keeps 30 days hot.
    cold = sum(line.split(",")[-1] < "2013-12-03" for line in sample[1:])
    hot = len(sample) - 1 - cold
    assert lines[-1] == f"demo: {hot + cold} rows in the published table; {hot} hot and {cold} cold rows in the tiered table"
    drawn = "".join(ElementTree.parse(picture).getroot().itertext()).strip()
    assert "coldfront.tier_table(" in drawn and drawn in done.stdout
    assert not Path(re.search(r"/tmp/coldfront-demo\.\w+", done.stdout)[0]).exists()
