"""Combines the statements of shapes.py with its wrappers, and draws samples of these cases."""

from __future__ import annotations

import random
from dataclasses import dataclass

from shapes_statements import SOURCES, Source
from shapes_wrappers import WRAPPERS, Wrapper

# Every sample has these wrappers of these families, so that it gives all figures.
IN_EVERY_SAMPLE = {
    "keys": ("primary_key", "insert", "bypassed", "matview"),
    "totals": ("policy",),
    "quotients": ("alone",),
    "wide": ("alone",),
    "pages": ("page", "altered_page"),
    "deletes": ("alone",),
}


@dataclass(frozen=True, eq=False)
class Case:
    source: Source
    wrapper: Wrapper

    @property
    def name(self) -> str:
        return f"{self.source.name}/{self.wrapper.name}"

    @property
    def reference(self) -> Case | None:
        if self.wrapper.reference is None:
            return None
        return CASES.get(f"{self.source.name}/{self.wrapper.reference}") or CASES[f"{self.source.name}/alone"]


def generate() -> dict[str, Case]:
    """The batched deletes commit, so they come last and have no other wrapper."""
    cases = [Case(source, wrapper) for wrapper in WRAPPERS.values() for source in SOURCES if source.family != "deletes" and wrapper.applies(source)]
    cases += [Case(source, WRAPPERS["alone"]) for source in SOURCES if source.family == "deletes"]
    return {case.name: case for case in cases}


CASES = generate()


def draw(cases: list[Case], size: int, seed: int) -> list[Case]:
    """Each wrapper has its share of the sample."""
    generator, positions = random.Random(seed), {}
    for wrapper in WRAPPERS.values():
        members, offset = [case for case in cases if case.wrapper is wrapper], generator.random()
        generator.shuffle(members)
        positions |= {case: (number + offset) / len(members) for number, case in enumerate(members)}
    return sorted(cases, key=positions.get)[:size]


def select(families: list[str], wrappers: list[str], words: list[str], sample: int | None, seed: int) -> dict[Case, bool]:
    """Returns the cases to run, in their order, and whether each counts toward the shares. One that was added to the draw does not."""
    matching = [
        case
        for case in CASES.values()
        if case.source.family in families and case.wrapper.name in wrappers and any(word in case.source.name for word in words or [""])
    ]
    drawn = set(matching if sample is None else draw(matching, sample, seed))
    wanted = drawn | {case for case in matching if case.wrapper.name in IN_EVERY_SAMPLE.get(case.source.family, ())}
    wanted |= {case.reference for case in wanted}
    return {case: case in drawn for case in CASES.values() if case in wanted}
