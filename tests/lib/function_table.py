"""Reads the table of functions that are pushed down. The manual lists them, through ops/dev/reference."""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REQUIREMENTS = {
    "deterministic": "a deterministic collation",
    "orderable": "a type that the engine can sort",
    "discrete": "no floating-point type",
    "ordered": "`ORDER BY` or `DISTINCT`",
    "enum": "an enum",
    "scalar": "an integer, a string, a UUID or an enum",
    "defaults": "no further arguments",
}
NAMES = "abcd"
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


def requirements(entry: Entry, names: dict[int, str]) -> str:
    parts = [REQUIREMENTS[word] for word in entry.properties if word in REQUIREMENTS]
    for number, name in names.items():
        if restrictions := entry.restrictions(number):
            words = {"=const": "", "=nonempty": " that is not empty", "=short": " of 1 to 256 bytes"}
            words |= {"=path": " that is a supported path", "=predicate": " that is a supported predicate"}
            parts.append(f"a constant `{name}`" + " and".join(words.get(word, f" {word[:2]} {word[2:]}") for word in restrictions))
    return ", ".join(parts)


def without_special_cases(found: list[Entry]) -> list[Entry]:
    """Omits the entries for constant arguments if another entry accepts any argument of the same call."""
    general = [entry for entry in found if not any(entry.restrictions(number) for number in entry.used)]
    covered = {(entry.signature, entry.syntax) for entry in general}
    return [entry for entry in found if entry in general or (entry.signature, entry.syntax) not in covered]


def tables() -> str:
    lines = []
    for section, members in itertools.groupby(without_special_cases(entries()), lambda entry: entry.section):
        rows: dict[tuple[str, str], list[str]] = {}
        for entry in members:
            names = dict(zip(entry.used, NAMES, strict=False))
            types = ", ".join(entry.parameters[number - 1] for number in entry.used)
            rows.setdefault((entry.example(names).replace("|", r"\|"), requirements(entry, names)), []).append(types)
        examples: dict[tuple[str, str], list[str]] = {}
        for (example, required), overloads in rows.items():
            examples.setdefault((f"`{'; '.join(overloads)}`" if any(overloads) else "", required), []).append(f"`{example}`")
        lines += [f"### {section}\n", "| Examples | Arguments |", "|---|---|"]
        lines += [f"| {', '.join(alike)} | {types}{required and f', with {required}'} |" for (types, required), alike in examples.items()]
        lines.append("")
    return "\n".join(lines)
