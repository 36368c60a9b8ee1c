"""All flights out of New York in 2013, in a table that PostgreSQL serves and Iceberg stores, then in a tiered one.

demo.py DIRECTORY, which holds flights.csv and airlines.csv. Connects by PGHOST, PGPORT, PGUSER and PGDATABASE.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import psycopg

import tiered

COLUMNS = [
    ("year", "smallint"), ("month", "smallint"), ("day", "smallint"),
    ("dep_time", "smallint"), ("sched_dep_time", "smallint"), ("dep_delay", "smallint"),
    ("arr_time", "smallint"), ("sched_arr_time", "smallint"), ("arr_delay", "smallint"),
    ("carrier", "char(2)"), ("flight", "integer"), ("tailnum", "varchar(6)"),
    ("origin", "char(3)"), ("dest", "char(3)"), ("air_time", "smallint"), ("distance", "integer"),
    ("hour", "smallint"), ("minute", "smallint"), ("time_hour", "timestamp"),
]  # fmt: skip


class Demo:
    def __init__(self, db: psycopg.Connection):
        self.db = db

    def say(self, text: str) -> None:
        print(f"\n\033[1m{text}\033[0m" if sys.stdout.isatty() else f"\n# {text}")

    def run(self, sql: str) -> psycopg.Cursor:
        """Show a statement, run it, and show what it gave and how long that took."""
        print("  " + sql.replace("\n", "\n  ") + ";")
        started = time.monotonic()
        cursor = self.db.execute(sql)
        elapsed_ms = (time.monotonic() - started) * 1000
        if cursor.description:
            self.table([column.name for column in cursor.description], cursor.fetchall())
        print(f"    -> {cursor.statusmessage}, {elapsed_ms:,.0f} ms")
        return cursor

    def value(self, sql: str):
        return self.db.execute(sql).fetchone()[0]

    def table(self, names: list[str], rows: list[tuple]) -> None:
        cells = [names, *(["" if value is None else str(value) for value in row] for row in rows)]
        widths = [max(len(row[i]) for row in cells) for i in range(len(names))]
        for row in cells:
            print("    " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())

    def copy(self, table: str, path: Path, options: str) -> None:
        sql = f"COPY {table} FROM STDIN WITH ({options})"
        print(f"  {sql};   -- {path.name}, {path.stat().st_size / 1e6:.0f} MB")
        started = time.monotonic()
        with self.db.cursor() as cursor, open(path, "rb") as data:
            with cursor.copy(sql) as copy:
                while block := data.read(1 << 16):
                    copy.write(block)
            print(f"    -> {cursor.statusmessage}, {(time.monotonic() - started) * 1000:,.0f} ms")


def create_and_load(demo: Demo, data: Path) -> None:
    demo.say("Create an Iceberg table, partitioned by month, and an ordinary table")
    demo.run("CREATE EXTENSION coldfront")
    columns = ",\n    ".join(", ".join(map(" ".join, COLUMNS[i : i + 4])) for i in range(0, len(COLUMNS), 4))
    demo.run(f"CREATE TABLE flights (\n    {columns}\n) USING iceberg WITH (partition_by = 'month(time_hour)')")
    demo.run("CREATE TABLE airlines (carrier char(2) PRIMARY KEY, name text NOT NULL)")
    demo.say("Load both tables with COPY")
    demo.copy("flights", data / "flights.csv", "FORMAT csv, HEADER, NULL 'NA'")
    demo.copy("airlines", data / "airlines.csv", "FORMAT csv, HEADER")
    demo.say("New rows move to Iceberg in the background; drain() moves any remaining ones now")
    demo.run("SELECT coldfront.drain('flights')")


def read(demo: Demo) -> None:
    demo.say("Query the Iceberg table with ordinary SQL")
    demo.run("SELECT count(*), min(time_hour), max(time_hour), count(DISTINCT dest) FROM flights")
    demo.run(
        "SELECT date_trunc('month', time_hour) AS month, count(*) AS flights, round(avg(dep_delay), 1) AS mean_delay_min\n"
        "FROM flights GROUP BY 1 ORDER BY 1"
    )
    demo.say("Join it with the heap table")
    demo.run(
        "SELECT a.name, count(*) AS flights, round(avg(f.arr_delay), 1) AS mean_delay_min\n"
        "FROM flights f JOIN airlines a USING (carrier) WHERE f.dest = 'LAX' AND f.time_hour >= '2013-06-01'\n"
        "GROUP BY a.name ORDER BY flights DESC LIMIT 5"
    )
    demo.say("EXPLAIN shows which part of a query is pushed down to the engine")
    demo.run("EXPLAIN (COSTS OFF) SELECT dest, max(distance) FROM flights WHERE month = 7 AND dep_delay > 60 GROUP BY dest")


def write(demo: Demo) -> None:
    demo.say("Update, delete and insert rows")
    demo.run("UPDATE flights SET dep_delay = 0 WHERE dep_delay < 0 AND month = 1")
    demo.run("DELETE FROM flights WHERE dep_time IS NULL")
    demo.run("INSERT INTO flights (year, month, day, carrier, flight, origin, dest, time_hour)\n"
             "VALUES (2013, 12, 31, 'ZZ', 1, 'JFK', 'SFO', '2013-12-31 23:00') RETURNING carrier, flight, time_hour")  # fmt: skip
    demo.say("A transaction that is rolled back leaves nothing behind")
    demo.run("BEGIN")
    demo.run("DELETE FROM flights WHERE time_hour >= '2013-12-24'")
    demo.run("SELECT count(*) FROM flights")
    demo.run("ROLLBACK")
    demo.run("SELECT count(*) FROM flights")


def roll_up(demo: Demo) -> None:
    demo.say("A rollup stores a report by day; the server refreshes it every minute")
    demo.run("CALL coldfront.create_rollup('flights_daily', $$\n"
             "    SELECT time_hour::date AS day, origin, count(*) AS flights, max(dep_delay) AS worst_delay_min\n"
             "    FROM flights GROUP BY 1, 2 $$)")  # fmt: skip
    demo.run("CALL coldfront.refresh_rollup('flights_daily')")
    report = "SELECT * FROM flights_daily WHERE day = '2013-07-04' ORDER BY origin"
    demo.run(report)
    demo.say("It is exact even before the next refresh, because a read computes the days that have changed")
    demo.run("UPDATE flights SET dep_delay = 60 WHERE time_hour::date = '2013-07-04' AND origin = 'JFK' AND dep_delay > 60")
    demo.run("SELECT rollup, stale_buckets::text FROM coldfront.stat_rollups")
    demo.run(report)


def show_files(demo: Demo) -> None:
    demo.say("Other Iceberg clients can open the table through its metadata file")
    demo.run("SELECT coldfront.drain('flights')")
    demo.run("SELECT table_name, metadata_location FROM coldfront_catalog.iceberg_tables")


def main(data: Path) -> None:
    with psycopg.connect(autocommit=True) as db:
        demo = Demo(db)
        create_and_load(demo, data)
        read(demo)
        write(demo)
        roll_up(demo)
        show_files(demo)
        tiered.create_and_load(demo, COLUMNS, data)
        tiered.archive(demo)
        tiered.write(demo)
        tiered.expire(demo)
        flights, trips, hot = (demo.value(f"SELECT count(*) FROM {table}") for table in ("flights", "trips", "_trips"))
    demo.say("This server is temporary. To explore its tables in psql, run `make demo PSQL=1`")
    print(f"demo: {flights} rows in the Iceberg table; {hot} hot and {trips - hot} cold rows in the tiered table")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
