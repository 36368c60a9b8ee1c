"""Prints the demo's output, and draws the same lines as the picture in the README."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from datetime import timedelta
from html import escape

HEADING, COMMAND, RESULT = "#f2cc60", "#79c0ff", "#e6edf3"
FONTS = "DejaVu Sans Mono, Menlo, Consolas, monospace"
FONT_PX, CHARACTER_PX, LINE_PX, MARGIN_PX = 14, 8.5, 18, 20


def cell_text(value: object) -> str:
    if isinstance(value, timedelta):
        return f"{value.days} days"
    return "" if value is None else str(value)


class Transcript:
    def __init__(self) -> None:
        self.lines: list[tuple[str, str]] = []

    def add(self, color: str, text: str) -> None:
        self.lines.append((color, text))
        print(f"\033[1m{text}\033[0m" if color == HEADING and sys.stdout.isatty() else text)

    def heading(self, text: str) -> None:
        if self.lines:
            self.add(RESULT, "")
        self.add(HEADING, text)

    def command(self, prompt: str, statement: str) -> None:
        for line in f"{statement};".splitlines():
            self.add(COMMAND, f"{prompt} {line}")
            prompt = " " * len(prompt)

    def table(self, names: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        """Prints a result much as psql does, with figures aligned to the right."""
        cells = [[cell_text(value) for value in row] for row in rows]
        widths = [max(map(len, column)) for column in zip(names, *cells, strict=True)]

        def line(row: Sequence[str]) -> str:
            padded = [cell.rjust(width) if cell[:1].isdigit() else cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
            return f" {' | '.join(padded)}".rstrip()

        self.add(RESULT, line(names))
        self.add(RESULT, "+".join("-" * (width + 2) for width in widths))
        for row in cells:
            self.add(RESULT, line(row))

    def as_svg(self) -> str:
        width = round(max(len(text) for _, text in self.lines) * CHARACTER_PX) + 2 * MARGIN_PX
        height = len(self.lines) * LINE_PX + 2 * MARGIN_PX
        parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"',
            f'     font-family="{FONTS}" font-size="{FONT_PX}">',
            f'<rect width="{width}" height="{height}" rx="8" fill="#161b22"/>',
        ]
        for number, (color, text) in enumerate(self.lines):
            baseline = MARGIN_PX + FONT_PX + number * LINE_PX
            parts.append(f'<text x="{MARGIN_PX}" y="{baseline}" fill="{color}" xml:space="preserve">{escape(text)}</text>')
        return "\n".join([*parts, "</svg>\n"])
