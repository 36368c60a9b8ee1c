"""Reads layout.toml, which assigns each setting and function to a block of the manual."""

import re
import tomllib
from collections.abc import Iterable
from pathlib import Path

from .prose import markdown

LAYOUT = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())


def groups(kind: str, public_names: Iterable[str]) -> dict[str, dict[str, str]]:
    """Returns the names in each block, each with the page that explains it, or with an empty string."""
    found: dict[str, dict[str, str]] = LAYOUT[kind]
    if missing := sorted(set(public_names).difference(*found.values())):
        raise ValueError(f"add these {kind} to ops/dev/reference/layout.toml: {missing}")
    return {f"{kind} {group}": names for group, names in found.items()}


def description(name: str, text: str | None) -> str:
    """Returns the part of a description that the manual shows, in Markdown."""
    return " ".join(re.split(r"(?<=\.)\s+", markdown(text, name))[: LAYOUT["sentences"].get(name)])
