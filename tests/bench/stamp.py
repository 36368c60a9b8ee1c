"""Writes the results of a benchmark together with the version and the commit that it measured."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

REPO = Path(__file__).resolve().parents[2]


def _commit() -> str:
    """The hash ends with "-dirty" if tracked files have changes."""
    described = subprocess.run(["git", "describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"], cwd=REPO, capture_output=True, text=True)
    return described.stdout.strip() or "unknown"


# `make bench` has just built this tree, which may change again while the benchmark runs.
STAMP = {"version": re.search(r"default_version = '(.+)'", (REPO / "extension/coldfront.control").read_text())[1], "commit": _commit()}


def caption(stamped: dict) -> str:
    return f"ColdFront {stamped['version']}, commit {stamped['commit']}"


def write_results(file: Path, results: dict) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(STAMP | results, indent=2, default=str) + "\n")


if __name__ == "__main__":
    print(caption(STAMP))
