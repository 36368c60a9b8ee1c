"""Renders the upper part of ops/monitoring/coldfront.json for the documentation, using the metrics of a server under load.

    dashboard.py docs/images/dashboard.svg        BENCH_SECONDS=90
"""

from __future__ import annotations

import json
import math
import os
import re
import shutil
import sys
import time
from html import escape
from itertools import takewhile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from prometheus import MONITORING, Prometheus  # noqa: E402
from stack import LOCAL, Stack, free_port, wait_until  # noqa: E402

SECONDS = int(os.environ.get("BENCH_SECONDS", 90))
STEP = 2
COLUMN, ROW = 44, 19  # Points for each unit of Grafana's grid.
FIRST_OMITTED_SECTION = "Archiver"
COLORS = ["#2a78b5", "#d9822b", "#3d9958", "#c23b3b", "#7d5ba6", "#8c6d46"]
# The suffixes for Grafana's units.
SUFFIXES = {"none": "", "short": "", "ops": "/s", "rowsps": "/s", "bytes": "B", "Bps": "B/s"}
LEGEND_CHARACTER_WIDTH = 6.4
ORDERS = """INSERT INTO orders SELECT g, now() - (200000 - g) * interval '3 min', g % 1000, g % 977, 'Delivered to door ' || g % 50
              FROM generate_series(1, 200000) AS g"""

# A legend, and points whose time runs from 0 to 1.
Line = tuple[str, list[tuple[float, float]]]


def prepare(stack: Stack) -> None:
    with stack.connect() as db:
        db.execute("CREATE TABLE orders (id bigint PRIMARY KEY, placed timestamptz NOT NULL, customer int, total numeric(12,2), note text)")
        db.execute(f"{ORDERS}; ANALYZE orders")
        db.execute("CREATE TABLE visits (ts timestamptz, customer int) USING iceberg")
        db.execute("CALL coldfront.create_rollup('hourly', $$SELECT date_trunc('hour', ts, 'UTC'), count(*) FROM visits GROUP BY 1$$)")
        db.execute("SET coldfront.first_pass_min_size = 0")
        db.execute("CALL coldfront.tier_table('orders', 'placed', '30 days')")


def work(stack: Stack, until: float) -> None:
    """Lets the archiver move the old orders, beside inserts, lookups and reports."""
    with stack.connect() as db:
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
        db.execute("SELECT pg_reload_conf()")
        turn = 0
        while time.monotonic() < until:
            turn += 1
            db.execute("INSERT INTO visits SELECT now(), generate_series(1, 40)")
            db.execute("SELECT * FROM orders WHERE id = %s", [turn * 997 % 200000])
            db.execute("SELECT customer, sum(total) FROM orders GROUP BY customer")
            time.sleep(0.5)


def lines_of(prometheus: Prometheus, panel: dict, began: float, ended: float) -> list[Line]:
    lines = []
    for target in panel.get("targets", []):
        query = re.sub(r"\$(instance|table)", ".*", target["expr"].replace("$__rate_interval", "20s"))
        for found in prometheus.ask("query_range", query=query, start=began, end=ended, step=STEP)["result"]:
            label = re.sub(r"\{\{(\w+)\}\}", lambda gap, of=found["metric"]: of.get(gap[1], ""), target["legendFormat"])
            if points := [((at - began) / (ended - began), float(value)) for at, value in found["values"] if math.isfinite(float(value))]:
                lines.append((label.strip(), points))
    return lines


def formatted(value: float, unit: str) -> str:
    if unit == "percentunit":
        return f"{value:.0%}"
    if unit == "s":
        return f"{value * 1000:.0f} ms" if 0 < value < 1 else f"{value:.3g} s"
    base, prefixes = (1024, [" ", " Ki", " Mi", " Gi"]) if unit in ("bytes", "Bps") else (1000, ["", " K", " M", " G"])
    power = next(power for power in range(len(prefixes)) if abs(value) < 999.5 * base**power)
    return f"{round(value / base**power, 2):.3g}{prefixes[power]}{SUFFIXES[unit]}"


def text(x: float, y: float, content: str, attributes: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def stat(field: dict, lines: list[Line], width: int, height: int) -> str:
    [(_, points)] = lines
    value = points[-1][1]
    shown = field["mappings"][0]["options"][f"{value:.0f}"] if "mappings" in field else {"text": formatted(value, field["unit"]), "color": "#222"}
    return text(width / 2, height - 15, shown["text"], f'text-anchor="middle" font-size="26" fill="{shown["color"]}"')


def legend(names: list[str], width: int, y: int) -> str:
    out, x = "", 8
    for name, color in zip(names, [*COLORS, "#666"], strict=False):
        length = len(name) * LEGEND_CHARACTER_WIDTH
        if x + length > width:
            x, y = 8, y + 13
        out += text(x, y, name, f'font-size="10" fill="{color}"')
        x += length + 12
    return out


def graph(field: dict, lines: list[Line], width: int, height: int) -> str:
    names = [name for name, _ in lines]
    if len(lines) > len(COLORS):
        lines = sorted(lines, key=lambda line: -sum(value for _, value in line[1]))[: len(COLORS)]
        names = [*(name for name, _ in lines), f"({len(names) - len(lines)} more)"]
    values = [0, *(value for _, points in lines for _, value in points)]
    low, high = min(values), max(values) or 1
    left, right, top, bottom = 72, width - 8, 32, height - 36
    out = legend(names, width, bottom + 17)
    for y, value in (top, high), (bottom, low):
        out += f'<path d="M{left} {y}H{right}" stroke="#e2e2e2"/>'
        out += text(left - 5, y + 3, formatted(value, field["unit"]), 'text-anchor="end" font-size="10" fill="#666"')
    for (_, points), color in zip(lines, COLORS, strict=False):
        placed = (f"{left + at * (right - left):.0f},{bottom - (value - low) / (high - low) * (bottom - top):.0f}" for at, value in points)
        out += f'<polyline fill="none" stroke="{color}" stroke-width="1.5" points="{" ".join(placed)}"/>'
    return out


def draw_panel(panel: dict, lines: list[Line]) -> str:
    grid = panel["gridPos"]
    left, top, width, height = grid["x"] * COLUMN + 4, grid["y"] * ROW + 4, grid["w"] * COLUMN - 8, grid["h"] * ROW - 8
    if panel["type"] == "row":
        return text(left + 2, top + 12, panel["title"], 'font-weight="bold" font-size="13"')
    frame = f'<rect width="{width}" height="{height}" fill="white" stroke="#ccc"/>' + text(8, 17, panel["title"], 'font-weight="bold"')
    content = {"stat": stat, "timeseries": graph}[panel["type"]](panel["fieldConfig"]["defaults"], lines, width, height)
    return f'<g transform="translate({left} {top})">{frame}{content}</g>'


def draw(prometheus: Prometheus, began: float, ended: float) -> str:
    panels = json.loads((MONITORING / "coldfront.json").read_text())["panels"]
    panels = list(takewhile(lambda panel: panel["title"] != FIRST_OMITTED_SECTION, panels))
    height = max(p["gridPos"]["y"] + p["gridPos"]["h"] for p in panels) * ROW
    out = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {24 * COLUMN} {height}" font-family="DejaVu Sans, sans-serif" font-size="11">',
           f'<rect width="{24 * COLUMN}" height="{height}" fill="#f4f5f5"/>']  # fmt: skip
    out += [draw_panel(panel, lines_of(prometheus, panel, began, ended)) for panel in panels]
    return "\n".join(out) + "\n</svg>\n"


def main(target: str) -> int:
    directory, port = LOCAL / "bench" / f"dashboard-{os.getpid()}", free_port()
    directory.mkdir(parents=True)
    settings = {"engine_metrics_listen": f"127.0.0.1:{port}", "maintenance_naptime": "5", "status_interval": "5", "auto_maintenance": "off"}
    settings = {f"coldfront.{name}": value for name, value in settings.items()}
    with Stack(directory / "stack", settings=settings) as stack, Prometheus(directory, [port], every_s=STEP) as prometheus:
        prepare(stack)
        wait_until("the first report", lambda: prometheus.ask("query", query="coldfront_status_hot_rows > 0")["result"])
        began = time.time()
        work(stack, time.monotonic() + SECONDS)
        Path(target).write_text(draw(prometheus, began, time.time()))
    shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(sys.argv[1]))
