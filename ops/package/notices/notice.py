"""A notice, and the layout of a file of notices."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass
from pathlib import Path

TEXTS = Path(__file__).with_name("texts")
RULE = "=" * 79


@dataclass(frozen=True)
class Notice:
    name: str
    license: str
    texts: tuple[str, ...]
    # Lines that the texts do not have, such as the holder of the copyright for a standard text.
    remarks: tuple[str, ...] = ()


def stored_text(name: str) -> str:
    return (TEXTS / f"{name}.txt").read_text(encoding="utf-8")


def render(own_license: str, sections: dict[str, list[Notice]]) -> str:
    """Prints each text once, because hundreds of crates have the same ones."""
    numbered: dict[str, tuple[int, str]] = {}
    introduction = "ColdFront's binaries contain the software below. Each entry refers to numbered texts at the end of this file."
    parts = [own_license.strip(), textwrap.fill(introduction, len(RULE))]
    for heading, notices in sections.items():
        parts.append(f"{RULE}\n{heading}\n{RULE}")
        for notice in notices:
            numbers = {numbered.setdefault(" ".join(text.split()), (len(numbered) + 1, text))[0] for text in notice.texts}
            lines = [f"License: {notice.license}", *notice.remarks, f"Texts: {', '.join(map(str, sorted(numbers)))}"]
            parts.append("\n  ".join([notice.name, *lines]))
    parts += [f"{RULE}\nText {number}\n{RULE}\n\n" + text.strip("\n") for number, text in numbered.values()]
    return "\n\n".join(parts) + "\n"
