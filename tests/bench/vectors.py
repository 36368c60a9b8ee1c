"""Measures the recall and the time of vector search on cold rows, beside pgvector's IVFFlat on a heap table.

Each data set is loaded into both kinds of table, and both indexes get one cluster for each square root of the rows.
NumPy computes the true neighbors. The program prints a line for each number of probes, writes JSON and a plot under
.local/bench/, and ends with the speed at a recall@10 of 0.95. It exits with 1 if an exact search is wrong or if that
recall is not reached.

examples:
  make bench WHAT=vectors                  both data sets
  vectors.py real                          the embeddings of WordNet only
  vectors.py --rows 100000 generated       a smaller generated set
"""

from __future__ import annotations

import argparse
import json
import math
import os
import struct
import sys
import time
from html import escape
from statistics import mean, median

import psycopg
from stamp import STAMP, caption, write_results
from vector_data import DIMENSIONS, LOCAL, generated, numpy, real

from bare import Bare  # isort: skip

K, RECALL = 10, 0.95
QUERIES, EXACT_EVERY = 100, 15
PROBES = (1, 2, 4, 8, 16, 24, 32, 40, 48, 64, 96, 128)
SYSTEMS = {"cold": ("ColdFront", "coldfront.vector_nprobe", "#2a78b5"), "heap": ("pgvector IVFFlat", "ivfflat.probes", "#d98324")}
SETTINGS = {"shared_buffers": "4GB", "maintenance_work_mem": "2GB", "max_wal_size": "16GB", "fsync": "off", "coldfront.auto_maintenance": "off"}
PANEL_WIDTH, HEIGHT, LEFT, TOP, BOTTOM = 450, 320, 50, 40, 45


def load(db: psycopg.Connection, rows: numpy.ndarray) -> dict[str, float]:
    """Returns the seconds that building each index took."""
    db.execute(f"CREATE EXTENSION vector; CREATE UNLOGGED TABLE heap (id integer, e vector({DIMENSIONS}))")
    with db.cursor().copy("COPY heap FROM STDIN (FORMAT binary)") as copy:
        copy.write(b"PGCOPY\n\xff\r\n\0" + bytes(8))
        for number, row in enumerate(rows):
            copy.write(struct.pack("!hiiihh", 2, 4, number, 4 + 4 * DIMENSIONS, DIMENSIONS, 0) + row.astype(">f4").tobytes())
        copy.write(b"\xff\xff")
    db.execute("CREATE TABLE cold USING iceberg AS TABLE heap")
    db.execute("VACUUM ANALYZE heap")
    lists, seconds = math.isqrt(len(rows)), {}
    db.execute("INSERT INTO coldfront.vector_config VALUES ('public', 'cold', 'e', %s, 1)", [lists])
    # pgvector samples 50 rows for each list too.
    for table, statement in (
        ("cold", f"CALL coldfront.vector_train('public', 'cold', 'e', p_sample => {50 * lists})"),
        ("heap", f"CREATE INDEX ON heap USING ivfflat (e vector_cosine_ops) WITH (lists = {lists})"),
    ):
        started = time.perf_counter()
        db.execute(statement)
        seconds[table] = time.perf_counter() - started
        print(f"{SYSTEMS[table][0]}: {lists} clusters in {seconds[table]:.1f} s", flush=True)
    return seconds


def search(db: psycopg.Connection, queries: list[str], truth: list[set[int]], with_exact: bool) -> dict[str, dict[str, float]]:
    """Runs the systems in turns. The first of two passes warms the caches, and exact searches are spread over the second."""
    for is_timed in False, True:
        runs: dict[str, list[tuple[float, float]]] = {}
        for at, (query, nearest) in enumerate(zip(queries, truth, strict=True)):
            for system in [*SYSTEMS, *["exact"] * (with_exact and is_timed and at % EXACT_EVERY == 0)]:
                db.execute(f"SET coldfront.vector_probe = {system != 'exact'}")
                sql = f"SELECT id FROM {'heap' if system == 'heap' else 'cold'} ORDER BY e <=> %s::vector LIMIT {K}"
                started = time.perf_counter()
                found = db.execute(sql, [query]).fetchall()
                runs.setdefault(system, []).append((time.perf_counter() - started, len(nearest & {number for (number,) in found}) / K))
        with_exact = with_exact and mean(recall for _, recall in runs["cold"]) >= RECALL
    return {system: {"recall": mean(recall for _, recall in done), "ms": 1000 * median(took for took, _ in done)} for system, done in runs.items()}


def measure(name: str, rows: numpy.ndarray, vectors: numpy.ndarray) -> dict:
    print(f"{name}: {len(rows)} vectors of {DIMENSIONS} dimensions", flush=True)
    # Rows that tie with the tenth within the rounding error are as good as it.
    truth = [set(numpy.flatnonzero(scores >= numpy.partition(scores, -K)[-K] - 1e-6).tolist()) for scores in vectors @ rows.T]
    queries = [json.dumps(vector.tolist()) for vector in vectors]
    with Bare(LOCAL / "bench" / f"vectors-{os.getpid()}", **SETTINGS) as bare, bare.connect() as db:
        result = {"name": name, "rows": len(rows), "build_s": load(db, rows), "cold": [], "heap": []}
        db.execute("SET enable_seqscan = off")
        for probes in PROBES:
            db.execute("; ".join(f"SET {setting} = {probes}" for _, setting, _ in SYSTEMS.values()))
            # The exact search runs beside the first approximate one that has enough recall.
            points = search(db, queries, truth, with_exact="exact" not in result)
            print(f"{probes:4} probes" + "".join(f"   {name}: recall {at['recall']:.3f}, {at['ms']:6.1f} ms" for name, at in points.items()), flush=True)
            for table in SYSTEMS:
                result[table].append({"probes": probes, **points.pop(table)})
            result |= points
            if all(result[table][-1]["recall"] >= 0.97 for table in SYSTEMS):
                break
    return result


def panel(result: dict, shift: int) -> list[str]:
    """Draws recall against a logarithmic time axis."""
    times = [point["ms"] for table in SYSTEMS for point in result[table]] + [result["exact"]["ms"]]
    low, high = math.floor(math.log10(min(times))), math.ceil(math.log10(max(times)))
    least = math.floor(10 * min(result[table][0]["recall"] for table in SYSTEMS))

    def x(ms: float) -> float:
        return round(shift + LEFT + (PANEL_WIDTH - LEFT - 25) * (math.log10(ms) - low) / (high - low), 1)

    def y(recall: float) -> float:
        return round(HEIGHT - BOTTOM - (HEIGHT - TOP - BOTTOM) * (10 * recall - least) / max(10 - least, 1), 1)

    out = [f'<text x="{shift + LEFT}" y="18" font-size="13">{result["rows"]:,} {escape(result["name"])} vectors</text>']
    for ms in (10**power for power in range(low, high + 1)):
        out.append(f'<path d="M{x(ms)} {TOP}V{HEIGHT - BOTTOM}" stroke="#ddd"/><text x="{x(ms)}" y="{HEIGHT - BOTTOM + 15}" text-anchor="middle">{ms:g}</text>')
    for recall in (tenth / 10 for tenth in range(least, 11)):
        out.append(f'<path d="M{x(10**low)} {y(recall)}H{x(10**high)}" stroke="#ddd"/>')
        out.append(f'<text x="{x(10**low) - 6}" y="{y(recall) + 4}" text-anchor="end">{recall:g}</text>')
    out.append(f'<path d="M{x(10**low)} {y(RECALL)}H{x(10**high)}" stroke="#888" stroke-dasharray="3 3"/>')
    for place, (table, (label, _, color)) in enumerate(SYSTEMS.items()):
        points = [(x(point["ms"]), y(point["recall"])) for point in result[table]]
        out.append(f'<polyline points="{" ".join(f"{a},{b}" for a, b in points)}" fill="none" stroke="{color}"/>')
        out.extend(f'<circle cx="{a}" cy="{b}" r="2.5" fill="{color}"/>' for a, b in points)
        out.append(f'<text x="{x(10**high) - 6}" y="{HEIGHT - BOTTOM - 24 + 14 * place}" text-anchor="end" fill="{color}">{label}</text>')
    at, color = x(result["exact"]["ms"]), SYSTEMS["cold"][2]
    out.append(f'<circle cx="{at}" cy="{y(1)}" r="4" fill="{color}"/><text x="{at}" y="{y(1) - 8}" text-anchor="middle" fill="{color}">exact</text>')
    return [*out, f'<text x="{shift + LEFT}" y="{HEIGHT - 8}">Recall@10 against the median time of a query in milliseconds</text>']


def draw(results: list[dict]) -> str:
    width = PANEL_WIDTH * len(results)
    out = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT + 16}" font-family="sans-serif" font-size="11">']
    out.append(f'<rect width="{width}" height="100%" fill="white"/>')
    out.append(f'<text x="{width - 10}" y="{HEIGHT + 10}" text-anchor="end" fill="#666">{caption(STAMP)}</text>')
    return "\n".join([*out, *(line for at, result in enumerate(results) for line in panel(result, at * PANEL_WIDTH)), "</svg>\n"])


def summary(result: dict) -> str | None:
    """Returns None after a failure."""
    cold, heap = (next((point for point in result[table] if point["recall"] >= RECALL), None) for table in SYSTEMS)
    if cold is None or heap is None or result["exact"]["recall"] < 1:
        return None
    speedup, ratio = result["exact"]["ms"] / cold["ms"], cold["ms"] / heap["ms"]
    return f"{result['name']}: recall {cold['recall']:.3f}, {speedup:.1f} times as fast as exact, {ratio:.2f} of IVFFlat's time"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", nargs="?", choices=("real", "generated", "all"), default="all")
    parser.add_argument("--rows", type=int, default=1_000_000, help="the size of the generated set")
    options = parser.parse_args()
    sets = {"real": lambda: real(QUERIES), "generated": lambda: generated(options.rows, QUERIES)}
    results = [measure(name, *make()) for name, make in sets.items() if options.data in (name, "all")]
    file = LOCAL / "bench" / f"vectors-{time.strftime('%Y%m%d-%H%M%S')}.json"
    write_results(file, {"results": results})
    file.with_suffix(".svg").write_text(draw([result for result in results if "exact" in result]))
    print(f"wrote {file} and {file.with_suffix('.svg')}")
    lines = [summary(result) for result in results]
    print("vectors: " + "; ".join(line or "FAILED" for line in lines))
    return 0 if all(lines) else 1


if __name__ == "__main__":
    sys.exit(main())
