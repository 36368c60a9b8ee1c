"""Tests the plan of `make qualify` against this repository, and its runner on the stand-ins of scratch_clone.py."""

from __future__ import annotations

import os
import re
import signal
import sys
from contextlib import suppress

import psutil
import pytest
from scratch_clone import Clone
from stack import REPO, wait_until

sys.path += [str(REPO / folder) for folder in ("ops", "tests/external", "tests/torture")]

import suites  # noqa: E402
import tortures  # noqa: E402
from qualify import checkout, plan  # noqa: E402
from qualify.sources import Sources, is_product  # noqa: E402

BUILD_MINUTES = 15
DRIVERS = {"torture": tortures.SUITES, "test-external": suites.SUITES}
# Only the targets that are left out use these.
UNUSED = ("tests/bench/", "tests/external/guest/", "tests/external/spock/", "tests/data/generate.py")
HANG = 'sleep 100 & echo $! >"$HOME/pid"; wait'


@pytest.fixture(scope="module")
def own_files() -> dict[str, set[str]]:
    sources = Sources()
    return {run.name: sources.own_files(run) for run in plan.RUNS}


@pytest.fixture
def clone(tmp_path) -> Clone:
    return Clone.create(tmp_path)


def test_each_target_and_suite_is_run_or_excluded():
    called = {re.match(r"\S+( WHAT=\w+)?", run.arguments)[0] for run in plan.RUNS}
    existing = [*checkout.targets() - DRIVERS.keys(), *(f"{target} WHAT={name}" for target, names in DRIVERS.items() for name in names)]
    assert sorted([*called, *plan.LEFT_OUT, *plan.NOT_TESTS]) == sorted(existing), "add the target or the suite to ops/qualify/plan.py"
    assert len({run.name for run in plan.RUNS}) == len(plan.RUNS)


def test_the_estimates_fit_into_six_hours():
    assert sum(run.minutes for run in plan.RUNS) + BUILD_MINUTES <= 6 * 60


def test_each_run_sets_known_parameters_and_the_seed_if_there_is_one():
    """The driver of the suites refuses an unknown parameter itself, in the dry runs of `own_files`."""
    recipes = dict(re.findall(r"^([\w-]+):((?:.+\n)+?)(?=[\w-]+:|\n)", (REPO / "Makefile").read_text(), re.MULTILINE))
    for run in plan.RUNS:
        given = dict(re.findall(r"\b([A-Z_]+)=(\S*)", run.arguments))
        if run.target in DRIVERS:
            offered = {*given, *DRIVERS[run.target][given["WHAT"]].defaults}
        else:
            offered = set(re.findall(r"\b([A-Z_]+)[=)]", recipes[run.target]))
        assert given.keys() <= offered, run.name
        assert run.has_seed == ("SEED" in offered), run.name


def test_each_topic_runs_on_each_version():
    topics = {path.parent.name for path in REPO.glob("tests/*/test_*.py")}
    for version in (16, 17, 18):
        run_there = [topic for run in plan.RUNS if run.versions == (version,) and run.target in ("test", "test-long") for topic in run.topics]
        assert sorted(run_there) == sorted(topics if version == 18 else topics - {"repository"})


@pytest.mark.slow
def test_each_file_of_the_tests_belongs_to_a_run(own_files):
    """A file that no run depends on either never runs, or could change without voiding a result."""
    used = {path for name, files in own_files.items() if name not in ("lint", "repository") for path in files}
    tests = [path for path in own_files["repository"] if path.startswith("tests/") and not path.endswith(".md")]
    assert [path for path in tests if path not in used and not path.startswith((*UNUSED, "tests/repository/"))] == []


@pytest.mark.slow
@pytest.mark.parametrize(("path", "depend"), [
    ("docs/limits.md", set()),
    ("README.md", set()),
    ("tests/torture/keys/torture_keys.py", {"lint", "torture-keys"}),
    ("tests/rollups/" + min(path.name for path in REPO.glob("tests/rollups/test_*.py")),
     {"lint", "assertions", "tests-16-queries", "tests-17-queries", "tests-18-queries"}),
])  # fmt: skip
def test_a_file_voids_only_the_runs_that_use_it(own_files, path, depend):
    assert {name for name, files in own_files.items() if path in files} == depend | {"repository"}


def test_the_product_includes_whatever_is_not_known():
    assert all(map(is_product, ["Cargo.lock", "extension/sql/order.txt", "ops/dev/env.sh", "tests/data/stack-0.1.0.tar.xz", "new_crate/src/lib.rs"]))
    assert not any(map(is_product, ["CHANGELOG.md", "docs/images/demo.svg", "engine/tests/main.rs", "tests/data/pushdown.sql", "ops/qualify/plan.py"]))


def test_results_are_recorded_and_hold_in_a_new_clone(clone):
    assert "Not qualified. 0 of 2" in clone.make("qualify-report", fails=True)
    # Neither way to pass a parameter may reach a run.
    assert clone.qualify("ONLY=f*", "ROUNDS=1", PROFILE="debug") == ["first"]
    [[_, seed]], [record] = clone.calls(), clone.attempts("first")
    assert (record["outcome"], record["seed"]) == ("passed", int(seed))
    assert "output of first" in (record["directory"] / "log").read_text()
    assert (clone.path / ".local/pg18/lib/coldfront.so").read_text().startswith("release 0")

    clone.git("clone", "--quiet", ".", "../other")
    other = Clone(clone.path.parent / "other")
    assert other.qualify(IN_second="sleep 0.5; test -e .local/other-version") == ["second"]
    assert other.attempts("second")[0]["seconds"] >= 0.5
    assert clone.qualify() == []
    report = clone.make("qualify-report")
    assert re.search(rf"\| first \| 18 \| `make first` \| passed \| {seed} \| \d+ s \| `first/{record['directory'].name}/log` \|", report)
    assert "Qualified. 2 of 2" in report and "| `make emulated` | It needs an emulator. |" in report and "* The runs are small." in report


def test_saved_results_hold_on_another_machine(clone, tmp_path):
    clone.append("ops/qualify/plan.py", 'RUNS[1] = Run("second", "second", 1, files=("*",))\n')
    clone.qualify(fails=True, IN_first="false")
    failed_call = clone.calls()[0]
    (clone.attempts("first")[0]["directory"] / "explanation.txt").write_text("The disk was full.\n")
    assert "saved 2 attempts" in clone.make("qualify-save")
    clone.commit()

    other = Clone(tmp_path / "machine/clone")
    clone.git("clone", "--quiet", ".", str(other.path))
    assert other.records != clone.records
    other.qualify()
    assert other.calls() == [failed_call]
    assert "saved 3 attempts" in other.make("qualify-save")
    assert "| The disk was full. | on another machine |" in other.make("qualify-report")

    other.append("extension/src/lib.rs")
    assert "Not qualified. 0 of 2" in other.make("qualify-report", fails=True)
    other.append("extension/coldfront.control", "default_version = '1.3.0'\n", mode="w")
    assert "saved 0 attempts" in other.make("qualify-save")


def test_a_change_voids_only_the_results_that_depend_on_it(clone):
    clone.qualify()
    for name, text, repeated in [
        ("docs/page.md", "\n", []),
        ("tests/new.py", "\n", []),
        ("nohup.out", "\n", []),
        ("Makefile", "# A comment.\n", []),
        ("tests/second.py", "\n", ["second"]),
        ("tests/cases.sql", "\n", ["first"]),
        ("Makefile", "ROUNDS = 5\n", ["first"]),
        ("extension/src/new.rs", "\n", ["first", "second"]),
    ]:
        clone.append(name, text)
        assert clone.qualify() == repeated, name
    (clone.path / "nohup.out").unlink()
    clone.commit()
    assert clone.qualify() == []


def test_results_are_kept_across_a_small_fix_on_request(clone):
    clone.qualify()
    older = clone.attempts("first")[0]["commit"]
    clone.append("extension/src/lib.rs")
    clone.commit()
    assert "name the runs" in clone.make("qualify-keep", fails=True)
    assert "kept the results of 1 runs: first" in clone.make("qualify-keep", "AFFECTED=second")
    assert clone.qualify(fails=True, IN_second="false") == ["second"]

    clone.append("extension/src/lib.rs")
    assert "kept the results of 0 runs" in clone.make("qualify-keep", "AFFECTED=first"), "a failure hides the success before it"
    clone.make("qualify-keep", "AFFECTED=second")
    (clone.attempts("second")[-1]["directory"] / "explanation.txt").write_text("The fix was wrong.\n")
    assert clone.qualify() == ["second"]
    report = clone.make("qualify-report")
    assert "Of those, 1 ran on older sources." in report and f"| `make first` | passed on the older commit {older} |" in report


def test_a_failure_keeps_its_seed_and_stays_in_the_report(clone):
    assert clone.qualify(fails=True, IN_first="false") == ["first", "second"]
    failed_call = clone.calls()[0]
    assert "tidy" in clone.calls_file.read_text()
    assert "| **failed** |" in clone.make("qualify-report", fails=True)

    clone.qualify(IN_first="echo '=== 2 timed out; running them again, alone'")
    assert clone.calls() == [failed_call]
    report = clone.make("qualify-report", fails=True)
    assert "Not qualified. 2 of 2" in report and "| passed; earlier failures: 1; tests repeated after a timeout: 2 |" in report
    assert "It passed without any change" in report and "without an explanation: 1" in report

    (clone.attempts("first")[0]["directory"] / "explanation.txt").write_text("The disk\nwas full.\n")
    clone.append("extension/src/lib.rs")
    clone.qualify()
    report = clone.make("qualify-report")
    assert f"| failed | {failed_call[1]} | It passed with a changed product. | The disk was full. |" in report and "without an explanation" not in report


def test_a_budget_starts_only_what_ends_in_time(clone):
    assert clone.qualify("MINUTES=0.5") == []
    assert clone.qualify("MINUTES=1.03", WHILE_BUILDING="sleep 2") == [], "the build has used up the time"
    assert clone.qualify("MINUTES=5") == ["second"]
    clone.qualify()
    clone.append("extension/src/lib.rs")
    assert clone.qualify("MINUTES=0.9") == ["first", "second"], "measured durations replace the estimates"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda number: number.name)
def test_an_interrupted_run_is_repeated(clone, number):
    # A background job of a script ignores SIGINT, so the runner must go on to SIGKILL.
    clone.append("ops/qualify/runner.py", "CLEANUP_S = 1\n")
    make, pid_file = clone.start("qualify", IN_second=HANG), clone.path.parent / "pid"
    wait_until("the second run", lambda: pid_file.exists() and pid_file.read_text(), 60)
    hanging = psutil.Process(int(pid_file.read_text()))
    try:
        [runner] = psutil.Process(make.pid).children()
        runner.send_signal(number)
        make.communicate(timeout=60)
        if number == signal.SIGKILL:
            assert "still in progress" in clone.make("qualify", fails=True)
            os.killpg(os.getpgid(hanging.pid), signal.SIGKILL)
        wait_until("the end of the run", lambda: has_ended(hanging), 10)
    finally:
        with suppress(psutil.NoSuchProcess):
            hanging.kill()
    assert clone.qualify() == ["second"]
    assert [record["outcome"] for record in clone.attempts("second")] == ["interrupted", "passed"]


def has_ended(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def test_a_run_that_hangs_fails(clone):
    clone.append("ops/qualify/runner.py", "PATIENCE, ALLOWANCE_S = 0, 1\n")
    clone.qualify("ONLY=second", fails=True, IN_second="sleep 100")
    assert "| **timed out** |" in clone.make("qualify-report", fails=True)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("file", ["extension/src/lib.rs", "tests/second.py", ".local/pg18/lib/coldfront.so"])
def test_a_change_during_a_run_voids_it(clone, file):
    printed = clone.make("qualify", "ONLY=second", fails=True, IN_second=f"echo >>{file}")
    assert f"changed during the run: {'the installed build' if file.startswith('.local') else file}" in printed
    clone.git("restore", ".")
    assert clone.qualify("ONLY=second") == ["second"]


def test_refusals(clone):
    assert "no run matches 'third'" in clone.make("qualify", "ONLY=first third", fails=True)
    assert "no compiler" in clone.make("qualify", fails=True, WHILE_BUILDING="echo no compiler; false")
    clone.append("ops/qualify/plan.py", 'RUNS[1] = Run("second", "second", 1, needs_commit=True)\n')
    clone.append("extension/src/lib.rs")
    assert "uncommitted changes" in clone.make("qualify", "ONLY=second", fails=True)
    clone.append("Makefile", "torture-new: install\n")
    for target in ("qualify", "qualify-report"):
        assert "neither runs nor excludes these targets: torture-new" in clone.make(target, fails=True)
    assert clone.attempts("*") == []
