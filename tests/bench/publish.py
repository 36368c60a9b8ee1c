"""Measures the first export of a published table, its refreshes under load, and what they cost its writers.

    publish.py [all|export|load]      BENCH_SCAN_ROWS rows (5 million), BENCH_LOAD_SECONDS for each load (180)

The location is a directory, so that no store's speed enters the figures. The loads run with the default period of one minute.
"""

from __future__ import annotations

import os
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from bench import LOCAL, SCAN_ROWS, Bare, alternate, report, timed
from published import location_of, new_directory
from rest_endpoint import new_duckdb
from rollups import address

LOAD_SECONDS = int(os.environ.get("BENCH_LOAD_SECONDS", 180))
COLUMNS = """id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, ts timestamptz NOT NULL, tenant integer, visitor uuid, path text,
             amount numeric(12,2), ms double precision, is_new boolean"""
INSERT = """INSERT INTO {} (ts, tenant, visitor, path, amount, ms, is_new)
            SELECT now() - g * interval '{}', (random() ^ 3 * 500)::int, md5((g / 7)::text)::uuid, '/page/' || (random() ^ 2 * 5000)::int,
                   random() * 500, random() * 900, random() < 0.2
              FROM generate_series({}, 1, -1) AS g"""
UPDATE = f"\\set id random(1, {SCAN_ROWS})\nUPDATE {{}} SET ms = ms + 1 WHERE id = :id"
# Each has its statement, its transactions a second, and the rows that one of them changes.
LOADS = {"1,000 updates": (UPDATE, 1000, 1), "30,000 inserts": (INSERT.format("{}", "1 us", 100), 300, 100)}
WRITTEN = "SELECT sum(row_count) FILTER (WHERE kind = 'data')::bigint, sum(bytes)::bigint FROM coldfront.publish_object"


def create(db, name: str) -> None:
    db.execute(f"CREATE TABLE {name} ({COLUMNS})")
    db.execute(INSERT.format(name, f"{300 * 86400 / SCAN_ROWS} seconds", SCAN_ROWS))
    db.execute(f"VACUUM ANALYZE {name}")


def result(what: str, ours: float, against: str, other: float, goal: float | None) -> dict:
    print(f"{what}: {ours:.5g}; {against}: {other:.5g}", flush=True)
    return {"what": what, "against": against, "ratio": ours / other, "goal": goal, "ours": ours, "other": other}


def require_whole(db, name: str) -> None:
    totals = "SELECT count(*), sum(id), sum(amount) FROM {}"
    with new_duckdb() as reader:
        found = reader.execute(totals.format(f"iceberg_scan('{location_of(db, name)}')")).fetchone()
    assert found == db.execute(totals.format(name)).fetchone(), f"readers get other rows of {name}"


def first_export(bare: Bare, db, name: str, heap_bytes: int) -> list[dict]:
    lake, copy = new_directory(bare), Path(new_directory(bare, "copy.parquet"))

    def export() -> float:
        if db.execute("TABLE coldfront.published_tables").fetchall():
            db.execute("CALL coldfront.unpublish(%s)", [lake])
        return timed(db, f"CALL coldfront.publish('{lake}', '{{{name}}}', every => '1 hour')")

    def by_duckdb() -> float:
        with new_duckdb() as reader:
            reader.execute(f"SET threads = {os.cpu_count()}; LOAD postgres_scanner; ATTACH '{address(bare)}' AS pg (TYPE postgres, READ_ONLY)")
            return timed(reader, f"COPY pg.events TO '{copy}' (COMPRESSION zstd)")

    def append() -> float:
        db.execute(INSERT.format(name, "1 us", 10_000))
        return timed(db, f"CALL coldfront.publish('{lake}')")

    ours, other = alternate(export, by_duckdb)
    (size,) = db.execute("SELECT bytes FROM coldfront.published_tables").fetchone()
    print(f"{name}: {SCAN_ROWS / ours:,.0f} rows and {heap_bytes / ours / 1e6:.0f} MB of heap a second", flush=True)
    results = [
        result(f"{name}, time of the first export", ours, "DuckDB copying the heap", other, 1),
        result(f"{name}, bytes", size, "DuckDB's file", copy.stat().st_size, None),
        result(f"{name}, time of a refresh after 10,000 inserts", statistics.median(append() for _ in range(5)), "the first export", ours, 0.02),
    ]
    require_whole(db, name)
    db.execute("CALL coldfront.unpublish(%s)", [lake])
    return results


def pgbench(bare: Bare, statement: str, *options: str) -> int:
    """Returns the number of transactions."""
    script = bare.run_dir / "script.sql"
    script.write_text(statement + ";\n")
    return int(re.search(r"actually processed: (\d+)", bare.pg.tool("pgbench", "-n", "-f", str(script), *options, address(bare)).stdout)[1])


def under_load(bare: Bare, db, what: str) -> list[dict]:
    statement, rate, rows = LOADS[what]
    before, lag = db.execute(WRITTEN).fetchone(), 0.0
    with ThreadPoolExecutor() as pool:
        load = pool.submit(pgbench, bare, statement.format("events"), "-c", "4", "-R", str(rate), "-T", str(LOAD_SECONDS))
        while not load.done():
            lag = max(lag, db.execute("SELECT extract(epoch FROM now() - refreshed_at)::float8 FROM coldfront.published_tables").fetchone()[0])
            time.sleep(0.5)
    db.execute("CALL coldfront.publish(%s)", [new_directory(bare)])
    require_whole(db, "events")
    changes, after = load.result() * rows, db.execute(WRITTEN).fetchone()
    print(f"{what} a second: the writers made {changes / LOAD_SECONDS:,.0f}", flush=True)
    return [
        result(f"{what} a second, longest lag in seconds", lag, "the period", 60, 1.5),
        result(f"{what} a second, rows written", after[0] - before[0], "changes", changes, 4),
        result(f"{what} a second, bytes written", after[1] - before[1], "changes", changes, None),
    ]


def loads(bare: Bare, db) -> list[dict]:
    create(db, "twin")
    db.execute("CALL coldfront.publish(%s, '{events}')", [new_directory(bare)])
    # Each run lasts one period, and so has one refresh.
    runs = [partial(pgbench, bare, UPDATE.format(name), "-T", "60") for name in ("events", "twin")]
    results = [figure for what in LOADS for figure in under_load(bare, db, what)]
    ours, other = alternate(*runs)
    return [*results, result("updates of one session in a minute", ours, "an unpublished table", other, 0.97)]


def main() -> None:
    chosen, results = sys.argv[1] if len(sys.argv) > 1 else "all", []
    os.umask(0o022)
    with Bare(LOCAL / "bench" / f"publish-{os.getpid()}", wal_level="replica", timezone="UTC") as bare, bare.connect(prepare_threshold=None) as db:
        create(db, "events")
        if chosen != "load":
            (heap_bytes,) = db.execute("SELECT pg_table_size('events')").fetchone()
            create(db, "tiered")
            db.execute("CALL coldfront.tier_table('tiered', 'ts', '30 days')")
            db.execute("CALL coldfront.archive_now('tiered')")
            results += [figure for name in ("events", "tiered") for figure in first_export(bare, db, name, heap_bytes)]
        if chosen != "export":
            results += loads(bare, db)
    report(results, "publish")


if __name__ == "__main__":
    main()
