"""Reads layout.toml, which assigns each setting and function to a block of the manual."""

import tomllib
from collections.abc import Iterable
from pathlib import Path


def groups(kind: str, public_names: Iterable[str]) -> dict[str, dict[str, str]]:
    """Returns the names in each block, each with a sentence that refers to other pages, or with an empty string."""
    found: dict[str, dict[str, str]] = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())[kind]
    if missing := sorted(set(public_names).difference(*found.values())):
        raise ValueError(f"add these {kind} to ops/dev/reference/layout.toml: {missing}")
    return {f"{kind} {group}": {name: links and f"See {links}." for name, links in names.items()} for group, names in found.items()}
