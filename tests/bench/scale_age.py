"""The parts of scale.py that grow one dimension each: data files, updates, partitions and tables."""

from __future__ import annotations

import random
import statistics
import subprocess
import time
from pathlib import Path

import psycopg
from archive import Archiver
from bare import Bare
from recovery import iceberg_table
from scale_figures import IS_SHORT, elapsed_ms, median_ms, record, record_growth, size_of, value
from stack import wait_until

MANUAL = {"coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
FILE_COUNTS = (1000, 10_000) if IS_SHORT else (3000, 100_000)
FILE_ROWS, FILES_PER_COMMIT, ROUNDS = 10, 1000, 21
UPDATES, UPDATED_TABLE_ROWS = (5000, 1_000_000) if IS_SHORT else (100_000, 5_000_000)
UPDATES_PER_DRAIN = 10
PARTITION_COUNTS, TABLE_COUNTS = ((10, 40), (15, 60)) if IS_SHORT else ((450, 1800), (125, 500))
WIDE_COLUMNS = "id bigint PRIMARY KEY, token uuid UNIQUE DEFAULT gen_random_uuid(), part integer, ts timestamptz, " + ", ".join(
    f"c{number} integer DEFAULT random() * 1000" for number in range(16)
)


def costs_of_files(bare: Bare, db: psycopg.Connection, files: int) -> dict[str, float]:
    moment = "timestamptz '2020-01-01' + ({}) * interval '1 minute'"
    one_file = f"SELECT count(*), sum(c1) FROM wide WHERE ts BETWEEN {moment.format('{0}')} AND {moment.format('{0} + 3')}"
    times: dict[str, list[float]] = {"a query of one file": [], "a drain that empties a file": [], "a session's first key check after a drain": []}
    with bare.connect() as writer:
        for round_ in range(-3, ROUNDS):
            file = files - 10 - 20 * (round_ + 3)
            db.execute(f"DELETE FROM wide WHERE id BETWEEN {file * FILE_ROWS} AND {(file + 1) * FILE_ROWS - 1}")
            drain = elapsed_ms(lambda: db.execute("SELECT coldfront.drain('wide')"))
            writer.execute("BEGIN")
            check = elapsed_ms(lambda file=file: writer.execute(f"INSERT INTO wide (id, part) VALUES ({file * FILE_ROWS}, 0)"))
            writer.execute("ROLLBACK")
            query = median_ms(db, (one_file.format(random.randrange(files) * FILE_ROWS) for _ in range(5)))
            for taken, ms in zip(times.values(), (query, drain, check), strict=True):
                taken += [ms] * (round_ >= 0)
    return {what: statistics.median(taken) for what, taken in times.items()}


def files(directory: Path) -> None:
    """Partitions make many tiny files quickly. No statement names the partition column, so nothing is pruned by it."""
    with Bare(directory, **MANUAL) as bare, bare.connect() as db:
        db.execute(f"SET statement_timeout = 0; CREATE TABLE wide ({WIDE_COLUMNS}) USING iceberg WITH (partition_by = 'part')")
        costs, written = [], 0
        for count in FILE_COUNTS:
            db.execute("ALTER TABLE wide SET (partition_by = 'part')")
            for first in range(written * FILE_ROWS, count * FILE_ROWS, FILES_PER_COMMIT * FILE_ROWS):
                db.execute(
                    f"INSERT INTO wide (id, part, ts) SELECT i, i / {FILE_ROWS}, timestamptz '2020-01-01' + i * interval '1 minute'"
                    f" FROM generate_series({first}, {first + FILES_PER_COMMIT * FILE_ROWS - 1}) AS i"
                )
                db.execute("SELECT coldfront.drain('wide')")
            written = count
            db.execute("ALTER TABLE wide RESET (partition_by); ANALYZE wide; SELECT coldfront._prepare_indexes('wide')")
            wait_until("the indexes", lambda: value(db, "SELECT bool_and(state = 'ready') FROM coldfront.index_status"), 600)
            # Autovacuum may not have removed the drained rows from the heap part yet.
            db.execute("VACUUM wide")
            costs.append(costs_of_files(bare, db, count))
            assert value(db, "SELECT count(*) FROM wide") == (count - len(costs) * (ROUNDS + 3)) * FILE_ROWS
        for what in costs[0]:
            record_growth(f"{FILE_COUNTS[1]:,} against {FILE_COUNTS[0]:,} files: {what}", costs[0][what], costs[1][what], 2)


def data_files(bare: Bare) -> dict[str, int]:
    return {task.file.file_path: task.file.record_count for task in iceberg_table(bare, "aged").scan().plan_files()}


def query_times(db: psycopg.Connection) -> dict[str, float]:
    starts = [random.randrange(UPDATED_TABLE_ROWS) for _ in range(200)]
    return {
        "a row by its key": median_ms(db, (f"SELECT * FROM aged WHERE id = {start}" for start in starts)),
        "a report on a few rows": median_ms(db, (f"SELECT sum(amount) FROM aged WHERE n BETWEEN {start} AND {start + 999}" for start in starts)),
        "a report on all rows": median_ms(db, ["SELECT amount % 7, count(*), max(n) FROM aged GROUP BY 1"] * 15),
    }


def updates(directory: Path) -> None:
    """Drains follow each other at once, so the worker looks for work every second instead of every minute. The table has 20 files."""
    settings = {"coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1s", "coldfront.pass_batch_rows": str(UPDATED_TABLE_ROWS // 20)}
    with Bare(directory, **settings) as bare, bare.connect() as db:
        db.execute("SET statement_timeout = 0; CREATE TABLE twin (id bigint PRIMARY KEY, n bigint, amount integer, token uuid, day date)")
        rows = f"SELECT i, i, random() * 1e6, gen_random_uuid(), date '2020-01-01' + i / 5000 FROM generate_series(0, {UPDATED_TABLE_ROWS} - 1) AS i"
        db.execute(f"INSERT INTO twin {rows}; CREATE TABLE aged (LIKE twin INCLUDING ALL); INSERT INTO aged TABLE twin")
        db.execute("CALL coldfront.tier_table('aged', time_column => 'day', hot_period => '30 days')")
        wait_until("the first pass", lambda: value(db, "SELECT bool_and(phase = 'done') FROM coldfront.row_pass"), 600)
        wait_for_maintenance(db)
        before, files_before, stored = [query_times(db), query_times(db)][1], data_files(bare), size_of(bare.warehouse)
        for drains in range(1, UPDATES // UPDATES_PER_DRAIN + 1):
            keys = random.sample(range(UPDATED_TABLE_ROWS), UPDATES_PER_DRAIN)
            for table in "aged", "twin":
                db.execute(f"UPDATE {table} SET amount = amount + 1 WHERE id = ANY (%s)", [keys])
            db.execute("SELECT coldfront.drain('aged')")
            if drains * UPDATES_PER_DRAIN == 3000:
                wait_for_maintenance(db)
                files_now = data_files(bare)
                rewritten = sum(rows for name, rows in files_before.items() if name not in files_now)
                record("share of the rows that 3,000 updates have rewritten", rewritten / UPDATED_TABLE_ROWS, at_most=0.1)
        wait_for_maintenance(db)
        record(f"KB that each of {UPDATES:,} updates adds to the warehouse", (size_of(bare.warehouse) - stored) / UPDATES / 1000, at_most=20)
        # The updates came much faster than an application's, and autovacuum has yet to remove the last of their old versions.
        is_vacuumed = "SELECT sum(n_dead_tup) < 1000 FROM pg_stat_all_tables WHERE relname IN ('aged', 'public.aged')"
        wait_until("autovacuum", lambda: value(db, is_vacuumed), 180)
        record("delete files at the end", float(str(value(db, "SELECT delete_files FROM coldfront.maintenance_status()"))), at_most=1000)
        for what, ms in [query_times(db), query_times(db)][1].items():
            record_growth(f"after {UPDATES:,} updates: {what}", before[what], ms, 1.5)
        checksum = "SELECT (count(*), sum(amount::bigint * (id % 1000)))::text FROM {}"
        assert value(db, checksum.format("aged")) == value(db, checksum.format("twin"))


def wait_for_maintenance(db: psycopg.Connection) -> None:
    time.sleep(2)
    is_idle = (
        "SELECT NOT EXISTS (SELECT FROM coldfront._due_maintenance())"
        " AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'coldfront-compactor auto')"
    )
    wait_until("the compactor", lambda: value(db, is_idle), 600)


def first_pass_ms(bare: Bare, db: psycopg.Connection, method: str, partitions: int) -> float:
    name = f"by_{method}_{partitions}"
    db.execute(f"CREATE TABLE {name} (id bigint, day date NOT NULL, PRIMARY KEY (id, day)) PARTITION BY RANGE (day)")
    for age in range(partitions):
        db.execute(f"CREATE TABLE {name}_{age} PARTITION OF {name} FOR VALUES FROM (current_date - {age}) TO (current_date - {age} + 1)")
    db.execute(f"INSERT INTO {name} SELECT i, current_date - i % {partitions} FROM generate_series(1, {partitions * 10}) AS i")
    db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'day', hot_period => '2 days', period => 'daily', method => '{method}')")
    archiver = Archiver(bare, bare.dir)
    command = archiver.command("run", "--table", f"public.{name}")
    taken = elapsed_ms(lambda: subprocess.run(command, env=archiver.environment(), capture_output=True, check=True))
    assert value(db, f"SELECT count(*) FROM {name}") == partitions * 10
    return taken / partitions


def width(directory: Path) -> None:
    """The server has as many locks as check() recommends for that many partitions."""
    with Bare(directory, max_locks_per_transaction="512", **MANUAL) as bare, bare.connect() as db:
        for method in "rows", "partitions":
            few, many = (first_pass_ms(bare, db, method, count) for count in PARTITION_COUNTS)
            record_growth(f"{PARTITION_COUNTS[1]:,} against {PARTITION_COUNTS[0]} partitions: the first pass by {method}, for each", few, many, 1.5)
    with Bare(directory, **MANUAL) as bare, bare.connect() as db:
        times = []
        for count in TABLE_COUNTS:
            for number in range(count):
                db.execute(f"CREATE TABLE IF NOT EXISTS t{number} (id bigint) USING iceberg; INSERT INTO t{number} VALUES (1)")
            times.append(median_ms(db, (f"SELECT coldfront.drain('t{number}')" for number in range(count))))
        record_growth(f"{TABLE_COUNTS[1]} against {TABLE_COUNTS[0]} tables: a drain", times[0], times[1], 1.5)
