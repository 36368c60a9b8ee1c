"""Measures what a rollup costs to refresh, to read, and for the writers of its table.

    rollups.py [all|iceberg|rows|partitions]      BENCH_ROWS rows (1 million) and ten times as many, BENCH_SECONDS for inserts

The tables get a row every two seconds up to the present, and have an hourly rollup for each of 50 tenants. Tiered tables keep
two days hot, and have an index on the time. Automatic maintenance is off, so that only the measured refreshes run.
"""

from __future__ import annotations

import os
import re
import sys
from functools import partial

from bench import LOCAL, ROWS, SECONDS, Bare, alternate, report, timed

KINDS = ["iceberg", "rows", "partitions"]
COLUMNS = "ts timestamptz NOT NULL, tenant integer, ms integer"
QUERY = "SELECT date_trunc('hour', ts, 'UTC') AS hour, tenant, count(*) AS n, avg(ms) AS mean, max(ms) AS slowest FROM {} GROUP BY 1, 2"
INSERT = "INSERT INTO {} SELECT now() - g * interval '{}', g % 50, g % 997 FROM generate_series({}, 1, -1) AS g"
READS = {"all rows": "TABLE {}", "a report": "SELECT tenant, sum(n) FROM {} WHERE hour > now() - interval '7 days' GROUP BY 1"}


def load(bare: Bare, db, name: str, kind: str, rows: int) -> None:
    db.execute(f"CREATE TABLE {name} ({COLUMNS}) " + {"iceberg": "USING iceberg", "partitions": "PARTITION BY RANGE (ts)"}.get(kind, ""))
    if kind == "partitions":
        for day, (start, end) in enumerate([(-2 - rows // 43_200 - 2, -2), (-2, 2)]):
            db.execute(f"CREATE TABLE {name}_{day} PARTITION OF {name} FOR VALUES FROM (current_date + {start}) TO (current_date + {end})")
    db.execute(INSERT.format(name, "2 seconds", rows))
    if kind == "iceberg":
        db.execute("SELECT coldfront.drain(%s)", [name])
    elif kind != "heap":
        db.execute(f"CALL coldfront.tier_table('{name}', 'ts', '2 days', method => '{kind}', period => 'daily')")
        bare.pg.tool("coldfront-archiver", "--dsn", address(bare), "run", "--table", f"public.{name}")
        db.execute(f"CREATE INDEX ON {name} (ts)")


def address(bare: Bare) -> str:
    return f"postgres://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}"


def rate(bare: Bare, statement: str) -> float:
    script = bare.run_dir / "script.sql"
    script.write_text(statement + ";\n")
    return float(re.search(r"tps = ([\d.]+)", bare.pg.tool("pgbench", "-n", "-T", str(SECONDS), "-f", str(script), address(bare)).stdout)[1])


def measure(bare: Bare, db, kind: str, full_refresh_s: float) -> list[dict]:
    small, large, plain, results = f"{kind}_small", f"{kind}_large", f"{kind}_plain", []
    for name, rows in (small, ROWS), (large, 10 * ROWS), (plain, ROWS):
        load(bare, db, name, kind, rows)
    for name in small, large:
        db.execute("CALL coldfront.create_rollup(%s, %s)", [f"{name}_hourly", QUERY.format(name)])
        seconds = timed(db, f"CALL coldfront.refresh_rollup('{name}_hourly')")
        print(f"{name}: the first fill took {seconds:.2f} s", flush=True)
    db.execute("VACUUM ANALYZE")

    def add(what: str, against: str, goal: float, ours: float, other: float) -> None:
        print(f"{kind}, {what}: {ours:.5g}; {against}: {other:.5g}", flush=True)
        results.append({"what": f"{kind}, {what}", "against": against, "ratio": ours / other, "goal": goal, "ours": ours, "other": other})

    def refresh(name: str) -> float:
        db.execute(INSERT.format(name, "1 ms", 1000))
        return timed(db, f"CALL coldfront.refresh_rollup('{name}_hourly')")

    large_s, small_s = alternate(partial(refresh, large), partial(refresh, small), 7)
    add(f"time of a refresh at {10 * ROWS} rows", f"{ROWS} rows", 1.5, large_s, small_s)
    add("time of a refresh", "REFRESH MATERIALIZED VIEW", 0.05, small_s, full_refresh_s)
    db.execute(f"CREATE TABLE {kind}_copy AS {QUERY.format(small)} ORDER BY 1; CREATE INDEX ON {kind}_copy (hour); ANALYZE {kind}_copy")
    assert sorted(db.execute(f"TABLE {small}_hourly")) == sorted(db.execute(f"TABLE {kind}_copy"))
    for what, query in READS.items():
        reads = [partial(timed, db, query.format(name)) for name in (f"{small}_hourly", f"{kind}_copy")]
        add(f"time to read {what}", "a plain table", 2, *alternate(*reads, 31))
    for what, statement in {"single rows": "INSERT INTO {} VALUES (now(), 1, 1)", "1000 rows": INSERT.format("{}", "1 ms", 1000)}.items():
        add(f"rate of inserts of {what}", "no rollup", 0.95, *alternate(*(partial(rate, bare, statement.format(name)) for name in (small, plain))))
    return results


def main() -> None:
    chosen = sys.argv[1] if len(sys.argv) > 1 else "all"
    os.umask(0o022)
    settings = {"wal_level": "replica", "timezone": "UTC", "coldfront.auto_maintenance": "off"}
    with Bare(LOCAL / "bench" / f"rollups-{os.getpid()}", **settings) as bare, bare.connect(prepare_threshold=None) as db:
        load(bare, db, "heap", "heap", ROWS)
        db.execute(f"ANALYZE heap; CREATE MATERIALIZED VIEW whole AS {QUERY.format('heap')}")
        full_refresh_s = min(timed(db, "REFRESH MATERIALIZED VIEW whole") for _ in range(3))
        results = [result for kind in (KINDS if chosen == "all" else [chosen]) for result in measure(bare, db, kind, full_refresh_s)]
    report(results, "rollups")
    print("rollups: " + ", ".join(f"{result['ratio']:.2f}" for result in results))


if __name__ == "__main__":
    main()
