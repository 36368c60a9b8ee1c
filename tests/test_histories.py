"""Runs a short consistency check while processes are killed, and verifies that the checker detects violations."""

from __future__ import annotations

import sys

import pytest
from stack import REPO

sys.path.insert(0, str(REPO / "tests/histories"))

import histories  # noqa: E402
from checker import History, Read, Write, violations  # noqa: E402

STACK_SETTINGS = histories.SETTINGS
WRITES = [Write(1, 1, began=0, ended=1), Write(1, 2, began=2, ended=3), Write(1, 3, began=8, ended=None)]


def read(session: int, is_current: bool, at: float, *versions: int, wanted: Write | None = None) -> Read:
    return Read(session, "server", is_current, at, at + 0.5, range(1, 2), {1: list(versions)} if versions else {}, wanted)


@pytest.mark.parametrize(
    ("reads", "told"),
    [
        ([read(1, True, 1.5, 1, 1), read(1, True, 2.5, 2, 2), read(1, True, 4, 2, 2), read(1, True, 9, 3, 3)], ""),
        ([read(1, False, 9, 1, 1), read(2, False, 9, 2, 2), read(3, False, 9, 1, 1), read(1, False, 9.5, 3, 3)], ""),
        ([read(1, False, 4, 2, 2, wanted=WRITES[1])], ""),
        ([read(1, True, 4, 1, 1)], "after 2 was acknowledged"),
        ([read(1, False, 4, 1, 1, wanted=WRITES[1])], "by its token"),
        ([read(1, False, 4, 2, 2), read(1, False, 5, 1, 1)], "went back"),
        ([read(1, False, 4, 2, 1)], "a part of a transaction"),
        ([read(1, False, 4, 2, 2, 2)], "a part of a transaction"),
        ([read(1, False, 4, 3, 3)], "before it was written"),
        ([read(1, False, 4)], "did not find"),
    ],
)
def test_the_checker(reads, told):
    found = violations(History(WRITES, reads))
    assert len(found) == bool(told) and told in "".join(found)


@pytest.mark.coldfront
def test_a_short_run(own_stack):
    """The short form of `make histories`."""
    made = histories.run(own_stack, seconds=5, seed=1, readers=6)
    assert made.kills and any(read.wanted for read in made.history.reads)
    assert {read.server for read in made.history.reads} == {"primary", "standby", "other server"}
    assert histories.verdict(made) == []
