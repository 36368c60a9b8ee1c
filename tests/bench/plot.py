"""Plots the results of queries.py for the documentation, comparing each query's time with DuckDB's.

    plot.py .local/bench/tpch-….json docs/images/tpch.svg
"""

from __future__ import annotations

import json
import math
import sys
from html import escape
from pathlib import Path

from stamp import caption

WIDTH, HEIGHT, LEFT, TOP, BOTTOM = 900, 300, 50, 30, 40
COLOURS = {"ours": "#2a78b5", "heap": "#b9bec4"}
NAMES = {"ours": "ColdFront", "heap": "heap, with its indexes"}


def draw(measured: dict, title: str) -> str:
    """Bars on a logarithmic scale that begin at DuckDB's time."""
    queries = measured["queries"]
    ratios = {name: [query[name] / query["duckdb"] for query in queries] for name in ("heap", "ours")}
    low, high = 0.125, max(4.0, *(max(values) for values in ratios.values()))
    scale = (HEIGHT - TOP - BOTTOM) / math.log(high / low)
    step = (WIDTH - LEFT - 10) / len(queries)

    def y(ratio: float) -> float:
        return HEIGHT - BOTTOM - scale * math.log(max(ratio, low) / low)

    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="11">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/><text x="{LEFT}" y="16" font-size="13">{escape(title)}</text>',
    ]
    for tick in (0.25, 0.5, 1, 2, 5, 10, 20, 50, 100, 200):
        if tick < high:
            line = "#444" if tick == 1 else "#ddd"
            out.append(f'<line x1="{LEFT}" x2="{WIDTH - 10}" y1="{y(tick):.1f}" y2="{y(tick):.1f}" stroke="{line}"/>')
            out.append(f'<text x="{LEFT - 6}" y="{y(tick) + 4:.1f}" text-anchor="end">{tick:g} ×</text>')
    for place, (name, values) in enumerate(ratios.items()):
        for at, ratio in enumerate(values):
            top, bottom = sorted((y(ratio), y(1)))
            x, width = LEFT + step * (at + 0.1 + 0.4 * place), step * 0.4
            out.append(f'<rect x="{x:.1f}" y="{top:.1f}" width="{width:.1f}" height="{max(bottom - top, 1):.1f}" fill="{COLOURS[name]}"/>')
        out.append(f'<rect x="{560 + 100 * place}" y="8" width="9" height="9" fill="{COLOURS[name]}"/>')
        out.append(f'<text x="{573 + 100 * place}" y="16">{NAMES[name].split(",")[0]}</text>')
    out.append(f'<text x="{WIDTH - 10}" y="{HEIGHT - 8}" text-anchor="end" fill="#666">{caption(measured)}</text>')
    every = math.ceil(len(queries) / 33)
    for at, query in enumerate(queries):
        if at % every == 0:
            out.append(f'<text x="{LEFT + step * (at + 0.5):.1f}" y="{HEIGHT - BOTTOM + 15}" text-anchor="middle">{query["query"]}</text>')
    out.append(f'<text x="{LEFT}" y="{HEIGHT - 8}">Time of each query as a multiple of DuckDB\'s on the same Iceberg tables; lower is better.</text></svg>')
    return "\n".join(out) + "\n"


def main(source: str, target: str) -> int:
    measured = json.loads(Path(source).read_text())
    name = {"tpch": "TPC-H", "tpcds": "TPC-DS", "clickbench": "ClickBench"}[Path(source).name.split("-")[0]]
    size = f"{measured['scale']:g} million rows" if name == "ClickBench" else f"scale factor {measured['scale']:g}"
    Path(target).write_text(draw(measured, f"{name}, {size}"))
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
