"""Tiers a year of flights, and shows what that changes and what it does not. demo.sh provides the servers.

    demo.py DATA_DIRECTORY DUCKDB_EXTENSION_DIRECTORY

With PICTURE=FILE in the environment, it also draws its output into that SVG file.
"""

from __future__ import annotations

import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb
import psycopg
from transcript import Transcript

Row = tuple[Any, ...]
Connection = psycopg.Connection[Row]

COLUMNS = """year smallint, month smallint, day smallint, dep_time smallint, sched_dep_time smallint, dep_delay smallint,
    arr_time smallint, sched_arr_time smallint, arr_delay smallint, carrier text, flight integer, tailnum text, origin text,
    dest text, air_time smallint, distance integer, hour smallint, minute smallint, departure timestamptz"""
QUERIES = [
    "SELECT carrier, avg(dep_delay) FROM flights GROUP BY 1",
    "SELECT origin, count(DISTINCT tailnum) FROM flights GROUP BY 1",
    "SELECT * FROM flights ORDER BY id DESC LIMIT 10  -- hot rows",
    "SELECT * FROM flights WHERE id = 1000  -- a cold row",
]
TOTALS = "SELECT count(*), sum(distance) FROM flights"
RUNS = 7
WAIT_MAX_SECONDS = 600


@dataclass
class Measurement:
    rows: list[Row]
    best_ms: float


def value(db: Connection, query: str) -> object:
    return db.execute(query).fetchall()[0][0]


def wait_for(db: Connection, condition: str) -> None:
    deadline = time.monotonic() + WAIT_MAX_SECONDS
    while not value(db, condition):
        if time.monotonic() > deadline:
            sys.exit(f"demo: timed out waiting for: {condition}")
        time.sleep(0.5)


def show(out: Transcript, db: Connection, statement: str, prompt: str = "=#") -> list[Row]:
    """Runs a statement, and prints it with its result."""
    out.command(prompt, statement)
    cursor = db.execute(statement)
    if cursor.description is None:
        return []
    rows = cursor.fetchall()
    out.table([column.name for column in cursor.description], rows)
    return rows


def measure(db: Connection, query: str) -> Measurement:
    seconds = []
    for _ in range(RUNS):
        started = time.perf_counter()
        rows = db.execute(query, prepare=False).fetchall()
        seconds.append(time.perf_counter() - started)
    return Measurement(sorted(rows), min(seconds) * 1000)


def load(db: Connection, data: Path) -> None:
    """Loads the flights of 2013 in the order of their departure, as if that year had just ended."""
    db.execute("CREATE EXTENSION coldfront")
    db.execute(f"CREATE TEMPORARY TABLE loaded ({COLUMNS})")
    with db.cursor().copy("COPY loaded FROM STDIN (FORMAT csv, HEADER, NULL 'NA')") as copy:
        copy.write((data / "flights.csv").read_bytes())
    db.execute("UPDATE loaded SET departure = departure + (current_date - date '2014-01-02') * interval '1 day'")
    db.execute("CREATE TABLE flights AS SELECT row_number() OVER (ORDER BY departure) AS id, * FROM loaded")
    db.execute("DROP TABLE loaded; ALTER TABLE flights ADD PRIMARY KEY (id)")
    db.execute("VACUUM ANALYZE flights")


def tier(out: Transcript, db: Connection) -> None:
    out.heading("1. Ask which tables are worth tiering")
    advice = "coldfront.advise(hot_period => '30 days', min_size => '100 kB')"
    show(out, db, f"SELECT relation, pg_size_pretty(total_bytes) AS size, time_column\nFROM {advice}")

    out.heading("2. Make one call. Old rows move to Iceberg while the table stays in use")
    # The table is a little too small to get the faster first pass of large tables by default.
    db.execute("SET coldfront.first_pass_min_size = 0")
    show(out, db, "CALL coldfront.tier_table('flights', hot_period => '30 days')")
    wait_for(db, "SELECT phase = 'done' OR trouble IS NOT NULL FROM coldfront.tiering_progress")
    if trouble := value(db, "SELECT trouble FROM coldfront.tiering_progress"):
        sys.exit(f"demo: {trouble}")
    show(out, db, "SELECT * FROM coldfront.status")


def compare_queries(out: Transcript, db: Connection, on_heap: list[Measurement]) -> None:
    out.heading("3. The same queries give the same answers")
    # The heap's index was ready when it was measured, so wait for the cold part of the index too.
    db.execute("SELECT coldfront.prewarm('flights_pkey')")
    times = []
    for query, before in zip(QUERIES, on_heap, strict=True):
        after = measure(db, query)
        if after.rows != before.rows:
            sys.exit(f"demo: tiering has changed the answer to: {query}")
        times.append((query, f"{before.best_ms:.1f} ms", f"{after.best_ms:.1f} ms"))
    out.table([f"best of {RUNS} runs, with a prewarmed index", "before", "tiered"], times)


def read_on_standby(out: Transcript, db: Connection, totals: list[Row]) -> None:
    out.heading("4. A standby has every row, because the Iceberg files go through the WAL")
    with psycopg.connect(port=os.environ["STANDBY_PORT"], autocommit=True) as standby:
        wait_for(standby, f"SELECT pg_last_wal_replay_lsn() >= '{value(db, 'SELECT pg_current_wal_lsn()')}'")
        if show(out, standby, TOTALS, "standby=#") != totals:
            sys.exit("demo: the standby has different rows")


def read_with_duckdb(out: Transcript, db: Connection, extensions: str) -> int:
    """Returns the number of rows that DuckDB finds in the published table."""
    out.heading("5. One more call publishes the table for other engines, with all its rows")
    location = f"{os.environ['PGHOST']}/lake"
    show(out, db, f"CALL coldfront.publish('{location}', tables => '{{flights}}')")
    query = f"SELECT count(*) FROM iceberg_scan('{location}/public/flights')"
    out.command("duckdb>", query)
    with duckdb.connect(config={"extension_directory": extensions, "autoinstall_known_extensions": False}) as reader:
        reader.execute("LOAD avro; LOAD iceberg")
        rows = reader.execute(query).fetchall()
    out.table(["count"], rows)
    return int(rows[0][0])


def main(data: Path, extensions: str) -> None:
    out = Transcript()
    print(f"Loading a year of flights from New York into a server in {os.environ['PGHOST']}.\n")
    with psycopg.connect(autocommit=True) as db:
        load(db, data)
        on_heap = [measure(db, query) for query in QUERIES]
        totals = db.execute(TOTALS).fetchall()
        tier(out, db)
        compare_queries(out, db, on_heap)
        read_on_standby(out, db, totals)
        published = read_with_duckdb(out, db, extensions)
        cold = value(db, "SELECT cold_rows FROM coldfront.status")
    if published != totals[0][0]:
        sys.exit(f"demo: DuckDB has found {published} of {totals[0][0]} rows")
    if picture := os.environ.get("PICTURE"):
        Path(picture).write_text(out.as_svg())
    if os.environ.get("PSQL") == "1":
        print(f"\nThe server is temporary. For another session, run `psql -h {os.environ['PGHOST']} -U postgres`.")
    else:
        print("\nThe servers are temporary. To explore the table in psql, run `make demo PSQL=1`.")
    if os.environ["PROFILE"] == "debug":
        print("This is a debug build, which is slower. For real times, add PROFILE=release.")
    print(f"demo: {published} rows in the published table; {totals[0][0] - cold} hot and {cold} cold rows in the tiered table")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
