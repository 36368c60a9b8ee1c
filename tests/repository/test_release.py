"""Tests `make release` on the stand-ins of scratch_clone.py, and the hosted workflow."""

from __future__ import annotations

import gzip
import re
import subprocess

import pytest
from scratch_clone import Clone
from stack import REPO

WORKFLOW = REPO / ".github/workflows/ci.yml"


@pytest.fixture
def clone(tmp_path) -> Clone:
    made = Clone.create(tmp_path)
    made.qualify()
    return made


def refusal(clone: Clone, **variables: str) -> str:
    printed = clone.make("release", fails=True, **variables)
    assert clone.git("tag") == "" and list(clone.path.glob(".local/release/*")) == []
    return printed


def test_a_release_has_packages_checksums_and_a_tag(clone):
    # The manual may change after the qualification.
    clone.append("docs/page.md")
    clone.commit()
    clone.make("release", "PROFILE=debug")

    out = clone.path / ".local/release/1.2.3"
    files = ["coldfront-1.2.3-source.tar.gz", "package-16", "package-17", "package-18", "qualification.md"]
    assert sorted(path.name for path in out.iterdir()) == ["SHA256SUMS", *files]
    assert subprocess.check_output(["sha256sum", "--check", "SHA256SUMS"], cwd=out, text=True).splitlines() == [f"{name}: OK" for name in files]
    assert (out / "package-17").read_text() == "release tar deb rpm symbols\n"
    assert "Qualified. 2 of 2" in (out / "qualification.md").read_text()
    assert clone.git("rev-parse", "v1.2.3^{commit}") == clone.git("rev-parse", "HEAD")
    assert (out / "SHA256SUMS").read_text().strip() in clone.git("cat-file", "tag", "v1.2.3")

    data = clone.path / "tests/data"
    assert gzip.decompress((data / "coldfront--1.2.3.sql.gz").read_bytes()) == b"script\n"
    assert (data / "stored").read_text() == "1.2.3"
    clone.commit()
    assert "v1.2.3 already exists" in clone.make("release", fails=True)


@pytest.mark.parametrize("name", ["docs/page.md", "untracked.md"])
def test_a_dirty_commit_is_refused(clone, name):
    clone.append(name)
    assert re.search(rf"uncommitted changes:\n.. {name}", refusal(clone))


def test_an_unqualified_commit_is_refused(clone):
    clone.append("extension/src/lib.rs")
    clone.commit()
    assert "not qualified" in refusal(clone)
    clone.qualify(fails=True, IN_second="false")
    assert "not qualified" in refusal(clone)


def test_a_version_that_the_changelog_calls_unreleased_is_refused(clone):
    clone.append("CHANGELOG.md", "## [1.2.3] — unreleased\n## [1.2.2]\n", mode="w")
    clone.commit()
    assert "still calls it unreleased" in refusal(clone)


def test_a_failed_or_disturbed_build_leaves_no_release(clone):
    assert "package] Error" in refusal(clone, WHILE_PACKAGING="false")
    assert "changed during the build" in refusal(clone, WHILE_PACKAGING="echo >>extension/src/lib.rs")


def test_actionlint_accepts_the_workflow(tmp_path):
    lint, broken = REPO / "ops/release/lint-workflows.sh", tmp_path / "broken.yml"
    accepted = subprocess.run([lint], capture_output=True, text=True)
    assert accepted.returncode == 0, accepted.stdout + accepted.stderr
    broken.write_text(WORKFLOW.read_text().replace("matrix.version", "matrix.absent"))
    rejected = subprocess.run([lint, broken], capture_output=True, text=True)
    assert rejected.returncode == 1 and '"absent" is not defined' in rejected.stdout


def test_the_workflow_only_calls_make():
    commands = re.findall(r"\brun: (.*)", WORKFLOW.read_text())
    calls = [re.fullmatch(r"make ([\w-]+)( [A-Z]+=(\w+|\$\{\{ [\w.]+ \}\}))*", command) for command in commands]
    assert all(calls), commands
    assert {call[1] for call in calls} == {"test", "advisories", "qualify"}
    subprocess.run(["make", "--dry-run", "advisories", "qualify"], cwd=REPO, capture_output=True, check=True)
