"""Measures searches that match ten rows through each kind of GIN index, and the size of the indexes' cold parts.

A search may take 5 times the heap's time plus 10 ms, and the cold part may have half the size of the heap's index.
Every row shares a key with nine others, which are spread over the whole table, so pruning cannot help. One such group also
has a rare word. A time is the median of the searches for different keys, each of which runs once, after prewarm().
The answers are compared with the heap's. The program writes JSON under .local/bench/, and exits with 1 if a goal is missed.

examples:
  make bench WHAT=searches                          10 million rows in each kind of table
  BENCH_ROWS=1000000 make bench WHAT=searches       BENCH_SHORT=1 selects 200,000
  searches.py --kinds rows --classes array,pg_trgm  load only this kind of table, and only the columns of these indexes
"""

from __future__ import annotations

import argparse
import hashlib
import os
import random
import statistics
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from string import Template

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import cold_indexes  # noqa: E402
from bare import Bare  # noqa: E402
from forced_plans import explain, shape, uses_cold_index  # noqa: E402
from layouts import HEAP, KINDS, copy_rows, create_like_heap, list_of, move_to_lake, session, time_of_row  # noqa: E402
from leave import leave  # noqa: E402
from scale_figures import FIGURES, IS_SHORT, elapsed_ms, record, value  # noqa: E402
from stack import LOCAL  # noqa: E402
from stamp import write_results  # noqa: E402

MATCHES, RUNS, BUDGET_MS = 10, 15, 3000
FACTOR_MAX, ALLOWANCE_MS, SIZE_RATIO_MAX = 5, 10, 0.5
# These only shorten the load.
SETTINGS = {"fsync": "off", "wal_level": "replica", "maintenance_work_mem": "1GB"}
# The row has a `key`, and one of a few `common` values that follows from it. The key 0 has the rare word.
COLUMNS = {
    "props": "jsonb_build_object('order', key, CASE key WHEN 0 THEN 'zanzibar' ELSE 'shop' END, common)",
    "tags": "ARRAY[key, -1 - common]",
    "words": "('w' || key || ' c' || common || CASE key WHEN 0 THEN ' zanzibar' ELSE '' END)::tsvector",
    "name": "CASE key WHEN 0 THEN 'to zanzibar' ELSE left(md5(key::text), 10) END",
}
COMMON_VALUES = 7
# This prime scatters neighboring keys. It exceeds any number of keys, so it has no divisor in common with that.
SCATTER = 2654435761


@dataclass(frozen=True)
class OperatorClass:
    column: str
    name: str
    searches: dict[str, str]


CONTAINMENT = {"a key": """props @> '{"order": $key}'""", "a key and a common value": """props @> '{"order": $key, "shop": $common}'"""}
CLASSES = {
    "jsonb_ops": OperatorClass("props", "jsonb_ops", {**CONTAINMENT, "a rare word": "props ? 'zanzibar'"}),
    "jsonb_path_ops": OperatorClass("props", "jsonb_path_ops", {**CONTAINMENT, "a path": "props @@ '$$.order == $key'"}),
    "array": OperatorClass("tags", "array_ops", {"a key": "tags && ARRAY[$key]", "a key and a common value": "tags @> ARRAY[$key, -1 - $common]"}),
    "tsvector": OperatorClass(
        "words", "tsvector_ops", {"a key": "words @@ 'w$key'", "a key and a common value": "words @@ 'w$key & c$common'", "a prefix": "words @@ 'zanz:*'"}
    ),
    "pg_trgm": OperatorClass("name", "gin_trgm_ops", {"a key of common trigrams": "name LIKE '%$digest%'", "a rare word": "name ILIKE '%Zanzibar%'"}),
}


def load(bare: Bare, sessions: dict[str, psycopg.Connection], rows: int, columns: list[str]) -> None:
    keys = f"SELECT i, (i * {SCATTER} % {rows // MATCHES})::integer AS key FROM (SELECT generate_series(1, {rows})) AS numbers (i)"
    values = ", ".join(f"{COLUMNS[column]} AS {column}" for column in columns)
    generated = f"SELECT i AS id, {time_of_row(rows)} AS ts, {values} FROM (SELECT *, key % {COMMON_VALUES} AS common FROM ({keys}) AS keys) AS rows"
    for layout, db in sessions.items():
        began = time.monotonic()
        db.execute(f"CREATE SCHEMA {layout}")
        if layout == HEAP:
            db.execute(f"CREATE EXTENSION pg_trgm SCHEMA public; CREATE UNLOGGED TABLE items AS {generated}")
        else:
            create_like_heap(db, layout, "items")
            copy_rows(db, layout, "items")
            move_to_lake(bare.pg, db, layout, "items")
        db.execute("VACUUM ANALYZE items")
        print(f"loaded {layout} in {time.monotonic() - began:.0f} s", flush=True)


def queries_of(condition: str, rows: int) -> list[str]:
    # The smallest keys are also common values, which jsonb_ops does not tell apart.
    keys = random.Random(condition).sample(range(COMMON_VALUES, rows // MATCHES), RUNS + 1)
    template = Template(f"SELECT * FROM items WHERE {condition}")
    return [template.substitute(key=key, common=key % COMMON_VALUES, digest=hashlib.md5(str(key).encode()).hexdigest()[:10]) for key in keys]


def search(db: psycopg.Connection, queries: list[str]) -> tuple[float, list[list[tuple]]]:
    """Returns the median time and the answers. The first query warms the session, and slow searches end early."""
    times_ms, answers = [], []
    for query in queries:
        times_ms.append(elapsed_ms(lambda query=query: answers.append(sorted(cold_indexes.text_rows(db, query)))))
        if sum(times_ms[1:]) > BUDGET_MS:
            break
    return statistics.median(times_ms[1:]), answers


def build(db: psycopg.Connection, layout: str, operator_class: OperatorClass) -> float:
    """Returns the seconds that the index took, with its cold part and its prewarming."""
    began = time.monotonic()
    db.execute(f"CREATE INDEX search ON items USING gin ({operator_class.column} {operator_class.name})")
    if layout != HEAP:
        db.execute("SELECT coldfront.prewarm('items')")
        if cold_indexes.status(db, "search").state != "unsupported":
            cold_indexes.prewarm(db, "search")
    return time.monotonic() - began


def measure(sessions: dict[str, psycopg.Connection], name: str, kinds: list[str], rows: int) -> None:
    """Only one index exists at a time, so that the planner cannot choose another class on the same column."""
    operator_class, heap = CLASSES[name], sessions[HEAP]
    heap_build_s = build(heap, HEAP, operator_class)
    heap_bytes = value(heap, "SELECT pg_relation_size('search')")
    for kind in kinds:
        db = sessions[kind]
        build_s, status = build(db, kind, operator_class), cold_indexes.status(db, "search")
        if status.state == "ready":
            detail = f"{status.bytes / 1e6:.1f} and {heap_bytes / 1e6:.1f} MB, built in {build_s:.0f} and {heap_build_s:.0f} s"
            record(f"{name}, {kind}: size to the heap's", status.bytes / heap_bytes, detail, at_most=SIZE_RATIO_MAX)
        else:
            record(f"{name}, {kind}: is ready", 0, f"{status.state}: {status.reason}", at_least=1)
        for label, condition in operator_class.searches.items():
            queries = queries_of(condition, rows)
            # The heap's index has no prewarm().
            search(heap, queries)
            (heap_ms, expected), (cold_ms, found) = search(heap, queries), search(db, queries)
            for query, heap_rows, cold_rows in zip(queries, expected, found, strict=False):
                assert len(heap_rows) == MATCHES and cold_rows == heap_rows, f"{query} on {kind}: {cold_rows}, and {heap_rows} on the heap"
            plan = explain(db, queries[0])
            detail = f"{heap_ms:.2f} ms on the heap" + ("" if uses_cold_index(plan) else f"; no cold index in {shape(plan)[:80]}")
            record(f"{name}, {kind}: {label}, ms", cold_ms, detail, at_most=round(FACTOR_MAX * heap_ms + ALLOWANCE_MS, 1))
        db.execute("DROP INDEX search")
    heap.execute("DROP INDEX search")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=os.environ.get("BENCH_ROWS", 200_000 if IS_SHORT else 10_000_000), help="default: %(default)s")
    parser.add_argument("--kinds", type=list_of(KINDS), default=KINDS, help=f"some of {','.join(KINDS)}")
    parser.add_argument("--classes", type=list_of(CLASSES), default=list(CLASSES), help=f"some of {','.join(CLASSES)}")
    options = parser.parse_args()
    if options.rows < 1000 or options.rows % MATCHES:
        parser.error(f"--rows must be a multiple of {MATCHES}, and at least 1000")
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    with Bare(LOCAL / "bench" / f"run-{os.getpid()}", **SETTINGS) as bare:
        sessions = {layout: session(bare.pg, layout) for layout in [HEAP, *options.kinds]}
        load(bare, sessions, options.rows, sorted({CLASSES[name].column for name in options.classes}))
        for name in options.classes:
            measure(sessions, name, options.kinds, options.rows)
    file = LOCAL / "bench" / f"searches-{time.strftime('%Y%m%dT%H%M%S')}.json"
    write_results(file, {"rows": options.rows, "figures": [vars(figure) for figure in FIGURES]})
    missed = sum(not figure.is_met for figure in FIGURES)
    print(f"written to {file}\nsearches: {MATCHES} of {options.rows} rows, {len(FIGURES) - missed} figures met, {missed} missed")
    return 1 if missed else 0


if __name__ == "__main__":
    leave(main())
