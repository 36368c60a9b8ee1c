"""Decides which cases `make test` leaves to `make test-long`, by the rules in tests/long_tests.txt."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

RULES_FILE = Path(__file__).resolve().parents[1] / "long_tests.txt"


@dataclass(frozen=True)
class Rule:
    """The cases whose names begin with `pattern` are long, except for `kept` cases of each test function."""

    pattern: re.Pattern[str]
    kept: int


def rules(text: str) -> list[Rule]:
    lines = [re.fullmatch(r"(.+?)(?: keep (\d+))?", line) for line in text.splitlines() if line and not line.startswith("#")]
    return [Rule(re.compile(line[1]), int(line[2] or 0)) for line in lines]


def values(name: str) -> set[tuple[int, str]]:
    """Returns the parameters of a case as its name shows them, with their positions."""
    return set(enumerate(name.partition("[")[2].removesuffix("]").split("-")))


def sample(names: list[str], count: int) -> list[str]:
    """Chooses cases that have as many different values as possible.

    Ties are broken by a hash of the name, so that all workers agree, but different tests do not all keep their first case.
    """
    left, chosen, seen = sorted(names, key=lambda name: zlib.crc32(name.encode())), [], set()
    while left and len(chosen) < count:
        best = max(left, key=lambda name: len(values(name) - seen))
        left.remove(best)
        chosen.append(best)
        seen |= values(best)
    return chosen


def select(names: Iterable[str], all_rules: list[Rule]) -> set[str]:
    """Returns the long cases among names of the form file::function[parameters]. The first matching rule applies."""
    matched: dict[tuple[Rule, str], list[str]] = defaultdict(list)
    for name in names:
        if rule := next((rule for rule in all_rules if rule.pattern.match(name)), None):
            matched[rule, name.partition("[")[0]].append(name)
    return {name for (rule, _), cases in matched.items() for name in set(cases) - set(sample(cases, rule.kept))}
