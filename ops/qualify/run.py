"""The description of one run of a qualification."""

from __future__ import annotations

import shlex
from dataclasses import dataclass


@dataclass(frozen=True)
class Run:
    name: str
    # The arguments of `make`. A seed replaces {seed}.
    arguments: str
    # An estimate for two cores, which the last measured duration replaces.
    minutes: float
    # Patterns for the files that it reads, as far as neither its commands nor their imports name them.
    files: tuple[str, ...] = ()
    # The topics of the integration tests that it runs.
    topics: tuple[str, ...] = ()
    # The major versions of PostgreSQL that it uses.
    versions: tuple[int, ...] = (18,)
    needs_root: bool = False
    # It builds the last commit instead of the working tree.
    needs_commit: bool = False
    # A target that stops what the run leaves running.
    cleanup: str | None = None

    @property
    def target(self) -> str:
        return self.arguments.split()[0]

    @property
    def has_seed(self) -> bool:
        return "{seed}" in self.arguments

    def command(self, seed: int | None) -> list[str]:
        return ["make", *shlex.split(self.arguments.format(seed=seed))]
