"""Renders ops/monitoring/coldfront.json for the documentation, using the metrics of a server under load.

    dashboard.py docs/images/dashboard.svg        BENCH_SECONDS=150
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import time
from html import escape
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from archive import make  # noqa: E402
from probe import create  # noqa: E402
from prometheus import MONITORING, Prometheus  # noqa: E402
from stack import LOCAL, Stack, free_ports, wait_until  # noqa: E402

SECONDS = int(os.environ.get("BENCH_SECONDS", 150))
STEP = 2
COLUMN, ROW, UNIT = 48, 20, 8  # points for each unit of Grafana's grid
COLOURS = ["#2a78b5", "#d9822b", "#3d9958", "#c23b3b", "#7d5ba6", "#8c6d46", "#d36ba6", "#777777"]
CONFIG = """
[archiver]
dsn = "postgres:///{database}"
schedule = "*/20 * * * * *"
metrics_listen = "127.0.0.1:{archiver}"
[compactor]
dsn = "postgres:///{database}"
metrics_listen = "127.0.0.1:{compactor}"
[compactor.schedule]
compact = "*/30 * * * * *"
rewrite-manifests = "15 * * * * *"
expire = "45 * * * * *"
"""


def work(stack: Stack, until: float) -> None:
    """A bit of everything."""
    with stack.connect() as db:
        db.execute("SET client_min_messages = warning; CREATE SCHEMA shop")
        create(db, "shop", "orders", "id bigint, placed timestamptz, total numeric(12,2)")
        db.execute("SELECT coldfront.set_write_path('shop', 'orders', 'wal')")
        create(db, "shop", "customers", "id bigint, name text")
        db.execute("INSERT INTO shop.customers SELECT g, 'customer ' || g FROM generate_series(1, 10000) AS g")
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, snapshot_age) VALUES ('shop', 'customers', '0')")
        make(db, "shop", "events", [-4, -3, -2, -1, 0], rows=2000)
        db.execute("INSERT INTO coldfront.partition_config (schema_name, table_name, period, hot_period) VALUES ('shop', 'events', 'monthly', '1 month')")
        turn = 0
        while time.monotonic() < until:
            turn += 1
            for at in range(40):
                db.execute("INSERT INTO shop.orders VALUES (%s, now(), %s)", [turn * 1000 + at, at])
            db.execute("SELECT count(*), sum(total) FROM shop.orders").fetchall()
            db.execute("SELECT name, sum(total) FROM shop.orders AS o JOIN shop.customers AS c ON c.id = o.id % 10000 GROUP BY name").fetchall()
            if turn % 5 == 0:
                db.execute("INSERT INTO shop.customers VALUES (%s, 'new')", [10000 + turn])
                db.execute("UPDATE shop.events SET v = 'seen' WHERE id = %s", [turn])


def series(prometheus: Prometheus, query: str, began: float, ended: float) -> list[dict]:
    return prometheus.ask("query_range", query=query, start=began, end=ended, step=STEP)["result"]


def panel(drawn: dict, lines: list[tuple[str, list]], began: float, ended: float) -> str:
    grid = drawn["gridPos"]
    left, top, width, height = grid["x"] * COLUMN + 4, grid["y"] * ROW + 4, grid["w"] * COLUMN - 8, grid["h"] * ROW - 8
    out = [f'<text x="{left + 6}" y="{top + 15}" font-weight="bold">{escape(drawn["title"])}</text>']
    if drawn["type"] == "row":
        return out[0]
    out.insert(0, f'<rect x="{left}" y="{top}" width="{width}" height="{height}" fill="white" stroke="#ccc"/>')
    values = [float(value) for _, points in lines for _, value in points if value not in ("NaN", "+Inf", "-Inf")]
    largest = max([*values, 0]) or 1
    floor, size = top + height - 30, height - 60
    most = f"up to {max([*values, 0]):.3g} {drawn['fieldConfig']['defaults'].get('unit', '')}".removesuffix(" short")
    out.append(f'<text x="{left + width - 6}" y="{top + 15}" text-anchor="end" fill="#777">{most}</text>')
    for at, (name, points) in enumerate(lines[: len(COLOURS)]):
        placed = [f"{left + 6 + (float(t) - began) / (ended - began) * (width - 12):.0f},{floor - max(float(v), 0) / largest * size:.0f}"
                  for t, v in points if v not in ("NaN", "+Inf", "-Inf")]  # fmt: skip
        out.append(f'<polyline fill="none" stroke="{COLOURS[at]}" stroke-width="1.5" points="{" ".join(placed)}"/>')
        x, y = left + 6 + (at % 4) * (width - 12) / 4, top + height - 17 + 11 * (at // 4)
        out.append(f'<text x="{x:.0f}" y="{y:.0f}" font-size="9" fill="{COLOURS[at]}">{escape(name[: int((width - 12) / 4 / 5.5)])}</text>')
    return "".join(out)


def draw(prometheus: Prometheus, began: float, ended: float) -> str:
    panels = json.loads((MONITORING / "coldfront.json").read_text())["panels"]
    height = max(p["gridPos"]["y"] + p["gridPos"]["h"] for p in panels) * ROW + 8
    out = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {24 * COLUMN} {height}" font-family="sans-serif" font-size="11">',
           f'<rect width="{24 * COLUMN}" height="{height}" fill="#f4f5f5"/>']  # fmt: skip
    for drawn in panels:
        lines = []
        for target in drawn.get("targets", []):
            query = re.sub(r"\$(instance|table)", ".*", target["expr"].replace("$__rate_interval", "20s"))
            for found in series(prometheus, query, began, ended):
                label = re.sub(r"\{\{(\w+)\}\}", lambda gap, of=found["metric"]: of.get(gap[1], ""), target.get("legendFormat", ""))
                lines.append((label.strip(), found["values"]))
        out.append(panel(drawn, lines, began, ended))
    return "\n".join(out) + "\n</svg>\n"


def main(target: str) -> int:
    directory, ports = LOCAL / "bench" / f"dashboard-{os.getpid()}", free_ports(["engine", "archiver", "compactor"])
    directory.mkdir(parents=True)
    config = directory / "coldfront.toml"
    config.write_text(CONFIG.format(database="coldfront", **ports))
    settings = {"coldfront.engine_metrics_listen": f"127.0.0.1:{ports['engine']}", "coldfront.supervise": "engine, archiver, compactor",
                "coldfront.config_file": str(config), "coldfront.drain_ms": "5000", "coldfront.maintenance_naptime": "2"}  # fmt: skip
    with Stack(directory / "stack", settings=settings) as stack, Prometheus(directory, list(ports.values()), every_s=STEP) as prometheus:
        began = time.time()
        work(stack, time.monotonic() + SECONDS)
        wait_until("Prometheus to have it all", lambda: bool(series(prometheus, "up", began, time.time())))
        Path(target).write_text(draw(prometheus, began, time.time()))
    shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(sys.argv[1]))
