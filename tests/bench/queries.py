"""Runs a benchmark's queries in three alternating ways: in DuckDB on Iceberg tables, on heap tables with the usual
indexes, and through PostgreSQL on the same Iceberg tables.

    queries.py tpch|tpch-tiered|tpcds|clickbench        BENCH_SCALE=0.5 BENCH_ROUNDS=3 BENCH_QUERIES=1,6 BENCH_TIMEOUT=20

With tpch-tiered, `orders` and `lineitem` are tiered tables whose last two years are hot and have the heap's indexes, and
the other tables are heap tables. DuckDB still reads all rows from Iceberg.

A query that times out is counted at the timeout. Every ColdFront result must match the heap's. The program prints
a table, writes JSON under .local/bench/, and ends with the geometric mean of ColdFront's times relative to
DuckDB's.
"""

from __future__ import annotations

import math
import os
import sys
import threading
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import duckdb
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import clicks  # noqa: E402
import tpcds  # noqa: E402
import tpch  # noqa: E402
from archive import Archiver, tier_by_years  # noqa: E402
from probe import create  # noqa: E402
from stack import LOCAL, Stack  # noqa: E402
from stamp import write_results  # noqa: E402
from tpcds import open_duckdb  # noqa: E402

SCALE = float(os.environ.get("BENCH_SCALE", 0.5))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", 3))
TIMEOUT = float(os.environ.get("BENCH_TIMEOUT", 20))
CHOSEN = [int(number) for number in os.environ.get("BENCH_QUERIES", "").split(",") if number]
INDEXES = [
    "region (r_regionkey)", "nation (n_nationkey)", "part (p_partkey)", "supplier (s_suppkey)", "partsupp (ps_partkey, ps_suppkey)",
    "customer (c_custkey)", "orders (o_orderkey)", "lineitem (l_orderkey, l_linenumber)",
]  # fmt: skip
MORE_INDEXES = ["partsupp (ps_suppkey)", "orders (o_custkey)", "lineitem (l_partkey, l_suppkey)", "lineitem (l_suppkey)"]


@dataclass
class Suite:
    """Tables with their columns, rows by the name of their table in `generator`, queries by number, indexes of the heap."""

    tables: dict[str, str]
    queries: dict[int, str]
    generator: duckdb.DuckDBPyConnection
    keys: list[str]
    indexes: list[str]


def suite(name: str) -> Suite:
    if name == "clickbench":
        generator = open_duckdb()
        generator.execute(clicks.rows(int(SCALE * 1_000_000)))
        return Suite({"hits": clicks.COLUMNS}, clicks.QUERIES, generator, [], ["hits (counterid, eventdate)", "hits (userid)"])
    generator = tpcds.open_generator(name)
    if name == "tpcds":
        generator.execute(f"CALL dsdgen(sf = {SCALE})")
        tables = tpcds.tables(generator)
        return Suite(tables, tpcds.queries(generator), generator, [], tpcds.indexes(tables))
    generator.execute(f"CALL dbgen(sf = {SCALE})")
    return Suite(tpch.TABLES, tpch.QUERIES, generator, INDEXES, MORE_INDEXES)


def attach(stack: Stack, endpoint: str | None = None, client: duckdb.DuckDBPyConnection | None = None) -> duckdb.DuckDBPyConnection:
    """DuckDB as a client of the same catalog and store."""
    weed, client = stack.weed, client or open_duckdb()
    for name in ("avro", "httpfs", "iceberg"):
        client.execute(f"LOAD {name}")
    endpoint = endpoint or weed.s3_endpoint.removeprefix("http://")
    client.execute(
        f"CREATE SECRET (TYPE s3, KEY_ID '{weed.access_key}', SECRET '{weed.secret_key}', REGION '{weed.region}',"
        f" ENDPOINT '{endpoint}', URL_STYLE 'path', USE_SSL false)"
    )
    client.execute(
        f"CREATE SECRET catalog (TYPE iceberg, CLIENT_ID '{weed.access_key}', CLIENT_SECRET '{weed.secret_key}',"
        f" OAUTH2_SERVER_URI '{weed.token_url}', OAUTH2_SCOPE 'catalog')"
    )
    client.execute(
        f"ATTACH '{weed.warehouse}' AS ice (TYPE iceberg, ENDPOINT '{weed.catalog_uri}', SECRET catalog, ACCESS_DELEGATION_MODE 'none')"
    )
    client.execute("USE ice.lake")
    return client


def load(stack: Stack, suite: Suite, directory: Path) -> None:
    """The same rows into a heap, with indexes and statistics, and into Iceberg."""
    with stack.connect() as db:
        db.execute("CREATE SCHEMA heap; CREATE SCHEMA lake")
        for table, columns in suite.tables.items():
            db.execute(f"CREATE TABLE heap.{table} ({columns})")
            tpcds.copy(suite.generator, table, db, f"heap.{table}", directory / "rows.csv")
            create(db, "lake", table, columns)
            db.execute(f"INSERT INTO lake.{table} SELECT * FROM heap.{table}")
        for index in suite.keys:
            db.execute(f"CREATE UNIQUE INDEX ON heap.{index}")
        for index in suite.indexes:
            db.execute(f"CREATE INDEX ON heap.{index}")
        db.execute("VACUUM ANALYZE")


def load_tiered(stack: Stack, directory: Path) -> None:
    with stack.connect() as db:
        db.execute("CREATE SCHEMA tiered; SET client_min_messages = warning")
        archiver = Archiver(stack, directory)
        for table, key in tpch.DATES.items():
            columns = tpch.TABLES[table].replace(f"{key} date", f"{key} date NOT NULL")
            tier_by_years(db, archiver, f"tiered.{table}", columns, key, f"SELECT * FROM heap.{table}", range(1992, 2000), "1997-01-01")
        for index in INDEXES + MORE_INDEXES:
            if index.split()[0] in tpch.DATES:
                db.execute(f"CREATE INDEX ON tiered._{index}")
        db.execute("VACUUM ANALYZE")


def of_duckdb(client: duckdb.DuckDBPyConnection, query: str) -> tuple[float, list]:
    stop = threading.Timer(TIMEOUT, client.interrupt)
    stop.start()
    began = time.perf_counter()
    try:
        rows = client.execute(query).fetchall()
        return time.perf_counter() - began, rows
    except duckdb.InterruptException:
        return TIMEOUT, []
    finally:
        stop.cancel()


def of_postgres(session: psycopg.Connection, query: str) -> tuple[float, list | None]:
    began = time.perf_counter()
    try:
        rows = session.execute(query).fetchall()
        return time.perf_counter() - began, rows
    except psycopg.errors.QueryCanceled:
        return TIMEOUT, None


def measure(stack: Stack, queries: dict[int, str], search_path: str) -> list[dict]:
    client, results = attach(stack), []
    with stack.connect() as heap, stack.connect() as ours:
        for session, schema in ((heap, "heap"), (ours, search_path)):
            session.execute(f"SET search_path = {schema}; SET statement_timeout = {int(TIMEOUT * 1000)}")
        for number in CHOSEN or queries:
            query = queries[number]
            runs = {"duckdb": partial(of_duckdb, client, query), "heap": partial(of_postgres, heap, query), "ours": partial(of_postgres, ours, query)}
            taken: dict[str, list[float]] = {name: [] for name in runs}
            answers: dict[str, list | None] = {}
            for at in range(ROUNDS):
                for name in list(runs)[at % 3 :] + list(runs)[: at % 3]:
                    if taken[name] and taken[name][-1] >= TIMEOUT:
                        continue
                    seconds, answers[name] = runs[name]()
                    taken[name].append(seconds)
            best = {name: min(seconds) for name, seconds in taken.items()}
            if answers["heap"] is not None and answers["ours"] is not None:
                same = sorted(map(str, answers["ours"])) == sorted(map(str, answers["heap"]))
                # Of rows that come alike, a LIMIT takes any.
                assert same or "LIMIT" in query.upper(), f"query {number} has another answer"
            results.append({"query": number, **best, "ratio": best["ours"] / best["duckdb"], "against_heap": best["ours"] / best["heap"]})
            print("{query:5} {duckdb:9.3f} {heap:9.3f} {ours:9.3f} {ratio:8.2f}".format(**results[-1]), flush=True)
    return results


def mean(values: list[float]) -> float:
    return math.exp(sum(map(math.log, values)) / len(values))


def main(what: str) -> int:
    directory = LOCAL / "bench" / f"run-{os.getpid()}"
    with Stack(directory / "stack") as stack:
        made, is_tiered = suite(what.removesuffix("-tiered")), what.endswith("-tiered")
        load(stack, made, directory)
        if is_tiered:
            load_tiered(stack, directory)
        print(f"seconds at scale {SCALE:g}, best of {ROUNDS}\n{'query':>5} {'DuckDB':>9} {'heap':>9} {'ours':>9} {'ratio':>8}")
        results = measure(stack, made.queries, "tiered, heap" if is_tiered else "lake")
    summary = {"duckdb": mean([result["ratio"] for result in results]), "heap": mean([result["against_heap"] for result in results])}
    file = LOCAL / "bench" / f"{what}-{time.strftime('%Y%m%dT%H%M%S')}.json"
    write_results(file, {"scale": SCALE, "rounds": ROUNDS, "queries": results, "geomean": summary})
    print(f"written to {file}\ngeomean against the heap {summary['heap']:.2f}\ngeomean against duckdb {summary['duckdb']:.2f}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
