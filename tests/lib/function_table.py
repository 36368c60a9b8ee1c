"""Reads the table of functions that are pushed down. The manual lists them, through ops/dev/reference."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Constants for the arguments of type `jsonpath`, by their restriction.
PREDICATES = [
    *(f"@ {operator} {constant}" for operator in ["==", "!=", "<", ">="] for constant in ["2.5", '"1"', "null", "true"]),
    '@.a == 2.5 || @[0] <= 1', '!(@[*] > 1) && exists (@.a)', '!(@ starts with "1") || @."a_b c" starts with "x"', "exists (@.a ? (@.b == null))",
]  # fmt: skip
JSON_PATHS = {
    "=path": ["$", "$.a", "$.a.b", '$."1"[*].a', "$[0][0]", "$[2][1]", "$[*][*]", "$[*] ? ($[0] == 1)", *(f"$ ? ({test})" for test in PREDICATES[::3])],
    "=predicate": [test.replace("@", "$", 1).replace("(@.a)", "($.a)").replace("| @", "| $") for test in PREDICATES],
}


@dataclass(frozen=True)
class Entry:
    section: str
    signature: str
    syntax: str
    properties: tuple[str, ...]

    @property
    def parameters(self) -> list[str]:
        return re.findall(r"\w+", self.signature)[1:]

    @property
    def used(self) -> list[int]:
        """The numbers of the arguments that the example leaves open."""
        return sorted({int(number) for number in re.findall(r"\$(\d)", self.syntax)})

    def restrictions(self, number: int) -> list[str]:
        return [word[2:] for word in self.properties if word.startswith(f"${number}")]

    def example(self, arguments: dict[int, str]) -> str:
        return re.sub(r"\$(\d)", lambda found: arguments[int(found[1])], self.syntax)


def entries() -> list[Entry]:
    found, section = [], ""
    for line in (ROOT / "extension/src/deparse/functions.txt").read_text().splitlines():
        if line.startswith("## "):
            section = line[3:]
        elif line and not line.startswith("#"):
            signature, syntax, _, *rest = line.split("; ")
            found.append(Entry(section, signature, syntax, tuple(" ".join(rest).split())))
    return found
