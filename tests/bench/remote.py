"""Measures reads from an object store that is 30 ms away, beside DuckDB's own Iceberg reader, and a warm lookup by key
in the embedded lake, beside an indexed heap table.

    remote.py        BENCH_FILES=365,3650

Each table has one file of 2,000 rows for each day. Every result must match the other system's.
"""

from __future__ import annotations

import os
import random
import shutil
import statistics
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from bare import Bare  # noqa: E402
from distant_store import DistantStore  # noqa: E402
from queries import attach  # noqa: E402
from stack import LOCAL, Stack  # noqa: E402

FILES = [int(count) for count in os.environ.get("BENCH_FILES", "365,3650").split(",") if count]
DELAY_S = 0.030
FILE_ROWS = 2000
KEY_FILES = 1000
COLUMNS = "id bigint, ts timestamp, device int, amount bigint, note text"
ROWS = (
    f"SELECT g, timestamp '2015-01-01' + g * (interval '1 day' / {FILE_ROWS}), g % 50, g * 7919 % 1000, md5(g::text)"
    f" FROM generate_series(0::bigint, {{files}} * {FILE_ROWS} - 1) AS g"
)
QUERIES = {
    "aggregate": "SELECT device, count(*), sum(amount) FROM lake.{table} GROUP BY 1 ORDER BY 1",
    "newest ten rows": "SELECT * FROM lake.{table} ORDER BY ts DESC LIMIT 10",
}


def measure(store: DistantStore, label: str, connection, query: str) -> tuple[float, list]:
    store.paths.clear()
    began = time.perf_counter()
    rows = connection.execute(query).fetchall()
    seconds = time.perf_counter() - began
    files = len({path for path in store.paths if path.endswith(b".parquet")})
    print(f"  {label:28} {seconds:8.3f} s {len(store.paths):6} requests {files:6} data files", flush=True)
    return seconds, rows


def load(db, table: str, files: int) -> None:
    db.execute(f"CREATE SCHEMA IF NOT EXISTS lake; CREATE TABLE lake.{table} ({COLUMNS}) USING iceberg WITH (partition_by = 'day(ts)')")
    db.execute("SELECT coldfront.set_write_path('lake', %s, 'lake')", [table])
    db.execute(f"INSERT INTO lake.{table} {ROWS.format(files=files)}")
    db.execute("SELECT coldfront.set_write_path('lake', %s, 'wal')", [table])


def compare(stack: Stack, store: DistantStore, query: str) -> float:
    """Returns DuckDB's time divided by ColdFront's, both with empty caches."""
    with attach(stack, store.endpoint) as client:
        baseline, expected = measure(store, "DuckDB", client, query)
    times = []
    for label in ("ColdFront, empty cache", "ColdFront, after a restart"):
        stack.pg.stop()
        if not times:
            shutil.rmtree(stack.pg.data / "coldfront/pgsql_tmp/cache", ignore_errors=True)
        stack.pg.start()
        with stack.connect() as db:
            # DuckDB's time does not include its start and its ATTACH either.
            db.execute("SELECT coldfront.ensure_attached()")
            seconds, rows = measure(store, label, db, query)
        assert rows == expected, f"the results of {query} differ"
        times.append(seconds)
    return baseline / times[0]


def by_key(directory: Path) -> float:
    """Returns the median time of a lookup in the lake, divided by that in a heap table."""
    with Bare(directory) as bare, bare.connect(prepare_threshold=None) as db:
        load(db, "cold", KEY_FILES)
        db.execute("CREATE TABLE lake.heap AS TABLE lake.cold; CREATE INDEX ON lake.heap (id); ANALYZE lake.heap; CHECKPOINT")
        db.execute("SELECT coldfront.prewarm('lake.cold')")
        times, keys = {"heap": [], "cold": []}, random.Random(1)
        for _ in range(20):
            wanted, rows = keys.sample(range(KEY_FILES * FILE_ROWS), 200), {"heap": [], "cold": []}
            for table, key in ((table, key) for table in times for key in wanted):
                began = time.perf_counter()
                rows[table] += db.execute(f"SELECT * FROM lake.{table} WHERE id = {key}").fetchall()
                times[table].append(time.perf_counter() - began)
            assert rows["cold"] == rows["heap"], "the lookups have different results"
    heap, cold = (statistics.median(times[table]) for table in ("heap", "cold"))
    print(f"a warm row by key among {KEY_FILES} files: {cold * 1000:.3f} ms, and {heap * 1000:.3f} ms in an indexed heap table")
    return cold / heap


def main() -> None:
    directory, summary = LOCAL / "bench" / f"run-{os.getpid()}", []
    for files in FILES:
        with Stack(directory / f"stack-{files}") as stack:
            weed, store = stack.weed, DistantStore(stack.weed.ports["s3"])
            with stack.connect() as db:
                secret = [weed.access_key, weed.secret_key, f"http://{store.endpoint}", weed.region]
                db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", secret)
                load(db, "days", files)
            store.delay_s = DELAY_S
            for name, query in QUERIES.items():
                print(f"{name}, {files} files")
                summary.append(f"{name} of {files} files {compare(stack, store, query.format(table='days')):.1f}")
    ratio = by_key(directory / "embedded")
    print(f"times as fast as DuckDB: {', '.join(summary)}; a lookup by key takes {ratio:.1f} times as long as on the heap")


if __name__ == "__main__":
    main()
