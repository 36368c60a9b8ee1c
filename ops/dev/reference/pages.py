"""Finds and fills the generated blocks of the manual."""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from .product import ROOT

BLOCK = re.compile(r"^<!-- generated: ([^\n]+?) -->\n.*?^<!-- end generated -->$", re.MULTILINE | re.DOTALL)


def read() -> dict[Path, str]:
    return {page: page.read_text() for page in sorted((ROOT / "docs").rglob("*.md"))}


def stale(blocks: Mapping[str, str]) -> dict[Path, str]:
    """Returns the new text of each page that does not have these blocks yet."""
    pages = read()
    placed = {name for text in pages.values() for name in BLOCK.findall(text)}
    if missing := sorted(blocks.keys() - placed):
        raise ValueError(f"no page of the manual has a place for these generated blocks: {missing}")
    if unknown := sorted(placed - blocks.keys()):
        raise ValueError(f"nothing generates these blocks of the manual: {unknown}")

    def fill(found: re.Match[str]) -> str:
        # Without the empty line, Markdown would take the closing comment for a row of a table.
        return f"<!-- generated: {found[1]} -->\n\n{blocks[found[1]].strip()}\n\n<!-- end generated -->"

    return {page: filled for page, text in pages.items() if (filled := BLOCK.sub(fill, text)) != text}


def table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in cells) + " |"

    return "\n".join([line(headings), "|---" * len(headings) + "|", *map(line, rows)])
