"""Lets a test skip on an older PostgreSQL, if it names what that version lacks. `run.py` allows no other skip."""

from __future__ import annotations

import subprocess

import pytest
from stack import PG_HOME

REASON = "needs PostgreSQL"


def major() -> int:
    printed = subprocess.run([PG_HOME / "bin/pg_config", "--version"], capture_output=True, text=True, check=True).stdout
    return int(printed.split()[1].partition(".")[0])


def require(version: int, feature: str) -> None:
    if major() < version:
        pytest.skip(f"{REASON} {version} for {feature}")
