"""Times the queries of tests/lib/everyday.sql in DuckDB on local Parquet files, on indexed heap tables, on decoupled
tables, and on tables that are tiered by partitions ("tiered") and by rows, with a quarter of their rows hot.
All tables have the same indexes, and nothing is prewarmed. The lake is the embedded one.

Every answer is compared with the heap's. The program prints a line for each query, writes JSON under .local/bench/,
and ends with the geometric means. It exits with 1 after a wrong answer or an error, or if the heap timed out and left
nothing to compare with. Any other query that times out is counted at the timeout and marked with ">".

examples:
  make bench WHAT=everyday                      all queries on 5 million rows
  BENCH_SCALE=0.1 make bench WHAT=everyday      the same on a tenth of the rows
  everyday.py --list                            the names of the queries
  everyday.py --rows 20000 grafana lastpoint    the queries whose names contain one of these words
  everyday.py --rows 20000 --explain json       also print the plans
  everyday.py --keep --on tiered function       keep the tables, so that the next run need not load them
"""

from __future__ import annotations

import argparse
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from pathlib import Path
from statistics import geometric_mean

import duckdb
import psycopg
import pyarrow

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from cold_indexes import PREWARM  # noqa: E402
from everyday import DIMENSION_NAMES, QUERIES, TABLES, TYPES, Answer, Database, Query, answer, difference, plan  # noqa: E402
from stack import LOCAL  # noqa: E402
from stamp import write_results  # noqa: E402
from tpcds import open_duckdb  # noqa: E402

DEFAULT_ROWS = 5_000_000
SYSTEMS = ("duckdb", "heap", "decoupled", "tiered", "by_rows")
RATIOS = (("decoupled", "duckdb"), ("decoupled", "heap"), ("tiered", "heap"), ("by_rows", "heap"))
# DuckDB reads the other types under PostgreSQL's names.
DUCKDB_TYPES = {"numeric": "decimal(18,6)", "jsonb": "json", "inet": "text", "log_level": "text", "order_status": "text"}
MACROS = """
CREATE MACRO fahrenheit(celsius) AS celsius::double * 1.8 + 32;
CREATE MACRO time_floor(moment, seconds) AS to_timestamp(floor(epoch(moment) / seconds) * seconds);
CREATE MACRO is_internal(address) AS address LIKE '10.%' OR address LIKE '192.168.%';
CREATE MACRO exchange_rate(wanted) AS (SELECT rate FROM currencies WHERE code = wanted);
CREATE MACRO orders_between(since, before) AS TABLE
    SELECT status, total FROM orders WHERE created_at >= since::timestamptz AND created_at < before::timestamptz;
CREATE MACRO status_class(status) AS CASE WHEN status >= 500 THEN 'server error' WHEN status >= 400 THEN 'client error' ELSE 'success' END;
CREATE MACRO latency_band(ms) AS CASE WHEN ms < 50 THEN 'fast' WHEN ms < 500 THEN 'normal' ELSE 'slow' END;
CREATE MACRO net_amount(total, discount) AS CASE WHEN discount IS NULL THEN total ELSE round(greatest(total - discount, 0), 2) END;
CREATE MACRO is_business_hour(moment) AS isodow(moment) <= 5 AND hour(moment) BETWEEN 9 AND 17;
CREATE MACRO mask_address(address) AS regexp_replace(address, '[0-9]+$', 'x');
"""

# Returns the seconds that a query took, without the conversion to Python's values, and its answer unless it timed out.
Runner = Callable[[Query], tuple[float, Answer | None]]


def write_parquet(heap: psycopg.Connection, client: duckdb.DuckDBPyConnection, table: str, file: Path) -> None:
    described = "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 ORDER BY attnum"
    columns = dict(heap.execute(described, [table]).fetchall())
    values = ", ".join(f"to_json({name})" if kind.endswith("[]") else name for name, kind in columns.items())
    order = TABLES[table].time_column if table in TABLES else "1"
    csv, unfinished = file.with_suffix(".csv"), file.with_suffix(".part")
    with open(csv, "wb") as out, heap.cursor().copy(f"COPY (SELECT {values} FROM {table} ORDER BY {order}) TO STDOUT (FORMAT csv)") as rows:
        out.writelines(rows)
    kinds = {name: DUCKDB_TYPES.get(kind, kind) for name, kind in columns.items()}
    client.execute(f"COPY (FROM read_csv('{csv}', auto_detect = false, header = false, columns = {kinds})) TO '{unfinished}' (FORMAT parquet)")
    unfinished.rename(file)
    csv.unlink()


def open_parquet_copy(database: Database) -> duckdb.DuckDBPyConnection:
    """DuckDB with a view of one Parquet file for each table."""
    client = open_duckdb()
    client.execute("SET TimeZone = 'UTC'; SET integer_division = true; SET parquet_metadata_cache = true; SET enable_progress_bar = false")
    with database.session("heap") as heap:
        for table in [*TABLES, *DIMENSION_NAMES]:
            # The files are in the server's directory, so that they are deleted whenever the tables are loaded again.
            file = database.pg.dir / f"{table}.parquet"
            if not file.exists():
                write_parquet(heap, client, table, file)
            client.execute(f"CREATE VIEW {table} AS FROM '{file}'")
    client.execute(TYPES + MACROS)
    return client


def from_arrow(value: object) -> object:
    return timedelta(days=value.days, microseconds=value.nanoseconds // 1000) if isinstance(value, pyarrow.MonthDayNano) else value


def in_duckdb(client: duckdb.DuckDBPyConnection, timeout_s: float, query: Query) -> tuple[float, Answer | None]:
    stop = threading.Timer(timeout_s, client.interrupt)
    stop.start()
    began = time.perf_counter()
    try:
        table = client.execute(query.duckdb_sql).to_arrow_table()
        return time.perf_counter() - began, Answer(list(zip(*(map(from_arrow, column.to_pylist()) for column in table.columns), strict=True)))
    except duckdb.InterruptException:
        return timeout_s, None
    finally:
        stop.cancel()


def in_postgres(session: psycopg.Connection, query: Query) -> tuple[float, Answer | None]:
    began = time.perf_counter()
    try:
        cursor = session.execute(query.sql)
        return time.perf_counter() - began, answer(cursor)
    except psycopg.errors.QueryCanceled:
        return time.perf_counter() - began, None


def measure(query: Query, runners: dict[str, Runner], rounds: int) -> dict:
    """The systems take turns, the heap first. One that fails or times out is not tried again."""
    seconds: dict[str, float] = {}
    faults: dict[str, str] = {}
    timeouts: list[str] = []
    names, expected = sorted(runners, key=lambda name: name != "heap"), None
    for turn in range(rounds):
        for name in names[turn % len(names) :] + names[: turn % len(names)]:
            if name in faults or name in timeouts:
                continue
            try:
                taken, found = runners[name](query)
            except (psycopg.Error, duckdb.Error) as error:
                faults[name] = f"{type(error).__name__}: {error}"
                continue
            if found is None and name in seconds:
                continue
            seconds[name] = min(taken, seconds.get(name, taken))
            if found is None:
                timeouts.append(name)
            elif name == "heap" and expected is None:
                expected = found
            elif expected is not None and (wrong := difference(query, expected, found)):
                faults[name] = wrong
    if "heap" in timeouts:
        faults["heap"] = "timed out, so no answer was compared; increase --timeout"
    ratios = {f"{ours}/{base}": seconds[ours] / seconds[base] for ours, base in RATIOS if ours in seconds and base in seconds}
    return {"query": query.name, "seconds": seconds, "ratios": ratios, "timeouts": timeouts, "faults": faults}


def line(name: str, times: list[str], ratios: list[str]) -> str:
    return f"{name:34}" + "".join(f"{cell:>11}" for cell in times) + "".join(f"{cell:>18}" for cell in ratios)


def report(result: dict) -> None:
    seconds, ratios = result["seconds"], result["ratios"]
    times = [f"{'>' if name in result['timeouts'] else ''}{seconds[name] * 1000:.1f}" if name in seconds else "-" for name in SYSTEMS]
    print(line(result["query"], times, [f"{ratios[key]:.2f}" if key in ratios else "-" for key in map("/".join, RATIOS)]), flush=True)
    for name, fault in result["faults"].items():
        print(f"  FAILED on {name}: {fault}", flush=True)


def summarize(results: list[dict]) -> tuple[dict, str]:
    """Returns the summary for the JSON file, and as a line."""
    ratios = [(result["ratios"][key], key, result["query"]) for key in map("/".join, RATIOS) for result in results if key in result["ratios"]]
    means = {key: geometric_mean(ratio for ratio, other, _ in ratios if other == key) for _, key, _ in ratios}
    worst = max((entry for entry in ratios if entry[1].endswith("/heap")), default=None)
    failed, timed_out = (sum(bool(result[kind]) for result in results) for kind in ("faults", "timeouts"))
    parts = ["geomean " + ", ".join(f"{key} {mean:.2f}" for key, mean in means.items())] if means else []
    if worst:
        parts.append("worst {1} {0:.2f} ({2})".format(*worst))
    parts.append(f"{len(results)} queries, {failed} failed, {timed_out} timed out")
    return {"geomean": means, "worst": worst and dict(zip(("ratio", "of", "query"), worst, strict=True))}, "; ".join(parts)


def run(database: Database, options: argparse.Namespace) -> list[dict]:
    with ExitStack() as opened:
        sessions = {name: opened.enter_context(database.session(name)) for name in SYSTEMS[1:] if name == "heap" or name in options.on}
        runners: dict[str, Runner] = {name: partial(in_postgres, session) for name, session in sessions.items()}
        for session in sessions.values():
            session.execute(f"SET statement_timeout = {int(options.timeout * 1000)}")
        if options.prewarm:
            with database.connect() as db:
                db.execute(PREWARM, [[name for name in sessions if name != "heap"], list(TABLES)])
        if "duckdb" in options.on:
            runners["duckdb"] = partial(in_duckdb, opened.enter_context(open_parquet_copy(database)), options.timeout)
        print(f"milliseconds on {options.rows} rows, best of {options.rounds}")
        print(line("query", list(SYSTEMS), list(map("/".join, RATIOS))))
        results = []
        for query in options.queries:
            results.append(measure(query, runners, options.rounds))
            report(results[-1])
            for name in sessions if options.explain else ():
                print(f"\n{query.name} on {name}:\n{plan(sessions[name], query.sql)}\n")
        return results


def parse_options() -> argparse.Namespace:
    parser, env = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter), os.environ.get
    parser.add_argument("words", nargs="*", metavar="WORD", help="run the queries whose names contain a word (default: BENCH_QUERIES, with commas, or all)")
    rows = round(DEFAULT_ROWS * float(env("BENCH_SCALE", 1)))
    parser.add_argument("--rows", type=int, default=rows, help="rows of the three large tables together (default: 5 million times BENCH_SCALE)")
    parser.add_argument("--rounds", type=int, default=env("BENCH_ROUNDS", "3"), help="runs of each query; the best counts (default: BENCH_ROUNDS or 3)")
    parser.add_argument("--timeout", type=float, default=env("BENCH_TIMEOUT", "60"), help="seconds for one run (default: BENCH_TIMEOUT or 60)")
    parser.add_argument("--on", action="append", choices=SYSTEMS, help="run only on the heap and on this system; may be repeated")
    parser.add_argument("--explain", action="store_true", help="print PostgreSQL's plans")
    parser.add_argument("--prewarm", action="store_true", help="build the indexes and fill the cache first")
    parser.add_argument("--keep", action="store_true", help="keep and reuse the tables in .local/bench/everyday-ROWS; delete it to load them again")
    parser.add_argument("--list", action="store_true", help="print the names of the queries and exit")
    options = parser.parse_args()
    words = options.words or [word for word in env("BENCH_QUERIES", "").split(",") if word]
    for word in words:
        if not any(word in name for name in QUERIES):
            parser.error(f'no query has "{word}" in its name; see --list')
    if options.rows < 1000 or options.rounds < 1 or options.timeout < 0.001:
        parser.error("--rows must be at least 1000, and --rounds and --timeout must be positive")
    options.queries = [query for name, query in QUERIES.items() if not words or any(word in name for word in words)]
    options.on = options.on or SYSTEMS
    return options


def main() -> int:
    options = parse_options()
    if options.list:
        print("\n".join(query.name for query in options.queries))
        return 0
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    directory = LOCAL / "bench" / (f"everyday-{options.rows}" if options.keep else f"run-{os.getpid()}")
    layouts = tuple(name for name in SYSTEMS[1:] if options.keep or name in options.on)
    print(f"preparing the tables in {directory}", flush=True)
    with Database(directory, options.rows, layouts, options.keep) as database:
        results = run(database, options)
    summary, last_line = summarize(results)
    file = LOCAL / "bench" / f"everyday-{time.strftime('%Y%m%dT%H%M%S')}.json"
    write_results(file, {"rows": options.rows, "rounds": options.rounds, "queries": results, **summary})
    print(f"written to {file}\n{last_line}")
    return int(any(result["faults"] for result in results))


if __name__ == "__main__":
    sys.exit(main())
