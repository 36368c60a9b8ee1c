"""The suites of `make torture`: long runs with faults or many sessions.

Two programs stay outside this folder: the compactor's is exempt from the linter, and the tests import that of `pairs`.
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from driver import PYTHON, Suite, main  # noqa: E402


def program(path: str, options: str) -> str:
    return f"{PYTHON} {path} {options} --seed {{SEED}}"


SUITES = {
    "archiver": Suite(
        "Kills processes while partitions move to Iceberg.",
        program("tests/torture/torture.py", "--rounds {ROUNDS=200}"),
    ),
    "commits": Suite(
        "Kills processes and fails over while transactions move money between the heap and a REST catalog, which also sends random "
        "errors and has a foreign writer. VICTIM is server, backend, engine, catalog or answers.",
        program("tests/torture/commits/torture_commits.py", "--rounds {ROUNDS=1000} [--failovers {FAILOVERS}] [--victim {VICTIM}]"),
    ),
    "compactor": Suite(
        "Kills the compactor during concurrent writes.",
        program("tests/torture_compactor/torture.py", "--rounds {ROUNDS=100} --inserts {INSERTS=5000}"),
    ),
    "crowd": Suite(
        "Checks that none of many writers on three servers starves.",
        PYTHON + " tests/torture/mesh/crowd.py --seconds {SECONDS=600}",
    ),
    "delta": Suite(
        "Kills the server, the engine, drains and the store during writes on the path wal, with a standby and a backup.",
        program("tests/torture/delta/torture_delta.py", "--rounds {ROUNDS=100}"),
    ),
    "embedded": Suite(
        "Kills a server while it commits to the heap and the embedded lake. VICTIM is server, backend or engine.",
        program("tests/torture/commits/torture_commits.py", "--catalog embedded --rounds {ROUNDS=100} [--victim {VICTIM}]"),
    ),
    "histories": Suite(
        "Checks tokens and bounded staleness on three servers and a standby while processes are killed.",
        program("tests/torture/histories/histories.py", "--seconds {SECONDS=600}"),
    ),
    "keys": Suite(
        "Kills processes and damages indexes while 16 writers upsert the same keys, and compares the indexes with scans.",
        program("tests/torture/keys/torture_keys.py", "--rounds {ROUNDS=300}"),
    ),
    "life": Suite(
        "Simulates years in production with overlapping actions of a DBA, and compares with a plain server. An empty SECONDS runs one site.",
        "ops/dev/test-tools.sh && "
        + program("tests/torture/life/torture_life.py", "[--seconds {SECONDS=1800}] [--rounds {ROUNDS}] [--actions {ACTIONS}] [--small-disks{SMALL_DISKS?}]"),
    ),
    "mesh": Suite(
        "Kills, fails over, rebuilds and disconnects three servers that write one table. WRITE_PATH is lake, wal or both.",
        program("tests/torture/mesh/torture.py", "--rounds {ROUNDS=50} [--path {WRITE_PATH}]"),
    ),
    "migrations": Suite(
        "Compares PostgreSQL, PyIceberg and DuckDB with a heap table after each step of a random migration. CATALOG is rest, embedded or default.",
        "COLDFRONT_CASE_LIMIT_S=0 DDL_STEPS={STEPS=300} DDL_SEED={SEED} " + PYTHON + " -m pytest -q tests/ddl/test_random_migrations.py [-k {CATALOG}]",
    ),
    "outage": Suite(
        "Runs pgbench on hot rows while the lake is down and other sessions are idle in transactions.",
        PYTHON + " tests/torture/outage/torture_outage.py --seconds {SECONDS=600} [--rate {RATE}]",
    ),
    "pairs": Suite(
        "Compares pairs of concurrent statements on cold tables and heap tables. PART is changes or joins.",
        PYTHON + " tests/lib/row_pairs.py [--part {PART}] [--every {EVERY}]",
    ),
    "power": Suite(
        "Cuts the power of a primary, its standby and an object store, each on a loop device, as root. ONLY is servers or store.",
        program("tests/torture/power/torture_power.py", "--cuts {CUTS=200} [--only {ONLY}]"),
    ),
    "publish": Suite(
        "Refreshes published tables during writes, upkeep, kills and failovers, and checks each refresh with DuckDB and PyIceberg.",
        program("tests/torture/publish/torture_publish.py", "--refreshes {REFRESHES=10000} [--seconds {SECONDS}] [--bucket{BUCKET?}]"),
    ),
    "recovery": Suite(
        "Recovers to random points in time, and compares the tables with heap twins. CATALOG is default, embedded or rest.",
        program("tests/torture/recovery/torture_recovery.py", "--points {POINTS=20} [--catalog {CATALOG}]"),
    ),
    "steps": Suite(
        "Calls the steps of tiering in random orders and with outdated arguments, mixed with writes, DDL and kills. No order may change the rows.",
        program("tests/torture/steps/torture_steps.py", "--orders {ORDERS=2000}"),
    ),
    "subscription": Suite(
        "Replicates pgbench to Iceberg tables while the subscriber is killed, and measures the rate.",
        program("tests/torture/subscription/torture_subscription.py", "--seconds {SECONDS=600} [--kills {KILLS}] [--rate {RATE}]"),
    ),
    "tiering": Suite(
        "Tiers and untiers a large table under a write load and kills. PART is time, xmin, zero, or failover, which kills the primary "
        "while transaction IDs wrap around.",
        program("tests/torture/tiering/torture_tiering.py", "[--part {PART}] [--rows {ROWS}] [--kills {KILLS}]"),
    ),
}

if __name__ == "__main__":
    sys.exit(main("torture", SUITES, sys.argv[1:]))
