"""A table of any kind with rollups, and their comparison with their queries."""

from __future__ import annotations

import itertools

import psycopg
from archive import Archiver
from table_kinds import ALL_KINDS, Kind, Table, make_cold

COLUMNS = "id bigint, ts timestamptz, k integer, v integer"
# Five rows a day, from October 2020 to April 2021. The cutoff of a tiered table is in between.
ROWS = "SELECT g, timestamptz '2020-10-01 00:00Z' + g * interval '288 minutes', g % 3, g % 100 FROM generate_series(0, 999) AS g"
DAILY = "SELECT date_trunc('day', ts, 'UTC') AS day, k, count(*) AS n, sum(v) AS total FROM {} GROUP BY 1, 2"
MONTHLY = "SELECT date_trunc('month', day, 'UTC') AS month, sum(n) AS n, max(total) AS peak FROM {} GROUP BY 1"
SETTINGS = {"fsync": "off", "timezone": "UTC", "coldfront.drain_ms": "0", "max_prepared_transactions": "2"}
_numbers = itertools.count(1)


class Source:
    """A filled table. `rollups` maps each name to its query, in which `{}` stands for the table."""

    def __init__(self, site, db: psycopg.Connection, kind: str | Kind = "wal") -> None:
        self.db, self.archiver, self.rollups = db, Archiver(site, site.dir), {}
        self.table = Table("public", f"t{next(_numbers)}", ALL_KINDS.get(kind, kind))
        db.execute(self.table.create(COLUMNS))
        db.execute(f"INSERT INTO {self} {ROWS}")
        make_cold(db, self.archiver, [self.table])
        self.daily = self.add("daily", DAILY)
        self.monthly = self.add("monthly", MONTHLY, self.daily)
        self.refresh()

    def __str__(self) -> str:
        return self.table.name

    def add(self, suffix: str, query: str, rollup: str | None = None) -> str:
        name = f"{self}_{suffix}"
        create(self.db, name, query.format(rollup or self))
        self.rollups[name] = query.format(f"({self.rollups[rollup]}) AS finer") if rollup else query
        return name

    def refresh(self, db: psycopg.Connection | None = None) -> None:
        for name in self.rollups:
            (db or self.db).execute(f"CALL coldfront.refresh_rollup('{name}')")

    def differences(self, db: psycopg.Connection | None = None, names: list[str] | None = None, where: str = "true") -> list[tuple]:
        """Compares in one statement. PostgreSQL computes the expected rows from a single scan of the table."""
        tests = [
            f"""SELECT '{name}', row, sum(sign) FROM (SELECT r::text AS row, 1 AS sign FROM {name} AS r WHERE {where}
                UNION ALL SELECT r::text, -1 FROM ({self.rollups[name].format("scanned")}) AS r WHERE {where}) AS both_sides
                GROUP BY row HAVING sum(sign) <> 0"""
            for name in names or self.rollups
        ]
        return (db or self.db).execute(f"WITH scanned AS MATERIALIZED (TABLE {self}) " + " UNION ALL ".join(tests)).fetchall()

    def check(self, *statements: str) -> None:
        """Compares after each statement, and again after a refresh, so that no statement profits from an earlier one."""
        for statement in statements or ["SELECT"]:
            self.db.execute(statement.replace("$t", str(self)))
            assert self.differences() == [], statement
            self.refresh()
            assert self.differences() == [], f"refresh after {statement}"


def create(db: psycopg.Connection, name: str, query: str) -> None:
    db.execute("CALL coldfront.create_rollup(%s, %s)", [name, query])


def status(db: psycopg.Connection, name: str, column: str = "stale_buckets"):
    return db.execute(f"SELECT {column} FROM coldfront.stat_rollups WHERE rollup = %s::regclass", [name]).fetchone()[0]


def computed_rows(db: psycopg.Connection, query: str) -> int:
    """Returns how many rows of rollups a query computes instead of reading them."""

    def count(node: dict) -> int:
        is_call = node.get("Function Name") == "_rollup_rows"
        return node["Actual Rows"] + node["Rows Removed by Filter"] if is_call else sum(map(count, node.get("Plans", [])))

    [plan] = db.execute(f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) {query}").fetchone()[0]
    assert "'_rollup_rows'" in str(plan), plan
    return count(plan["Plan"])
