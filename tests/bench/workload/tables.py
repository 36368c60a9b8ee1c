"""A year of a shop's rows, of which the last quarter is hot, with the same keys, indexes and policies in each layout.

As PostgreSQL requires, the keys of the partitioned layouts also include created_at. An item has its order's time, so that
it can refer to such a key.
"""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path

import psycopg
from archive import Archiver
from bare import INSTALL
from everyday import CITIES, CUTOFF, MONTHS, YEAR_MS, Database, below, one_of, pick
from metrics import engine_requests, scrape
from ports import free_port
from write_clock import tiering_call

# Each layout is a schema. Its time is divided by that of the same tables without ColdFront.
BASELINES = {"iceberg": "heap", "rows": "heap", "xmin": "heap", "partitions": "partitioned"}
PARTITIONED = ("partitioned", "partitions")
ROWS_MIN = 10_000
MONTHLY_ROWS_MIN = 100_000
TENANTS = 5
# A sample divides a table that is tiered by xmin, so it needs a margin to keep the whole last quarter hot.
HOT_FRACTION = 0.255
START = datetime.fromisoformat(MONTHS[0]).replace(tzinfo=UTC)


@dataclass(frozen=True)
class Table:
    """Besides id and created_at, it has `columns`, whose values are expressions of the id `i`."""

    share: float
    columns: dict[str, tuple[str, str]]
    rows_per_moment: int = 1


TABLES = {
    "orders": Table(0.2, {
        "customer_id": ("bigint NOT NULL", "1 + i % $customers"),
        "status": ("varchar(20) NOT NULL", one_of(1, "delivered,delivered,delivered,shipped,paid,pending")),
        "total": ("numeric(12,2) NOT NULL", f"(500 + {below(2, 90_000, 2)}) * 0.01"),
        "city": ("varchar(80) NOT NULL", one_of(3, CITIES)),
        "details": ("jsonb", f"jsonb_build_object('payment', {one_of(4, 'card,paypal,invoice')}, 'note', repeat(md5(i::text), 4))"),
    }),
    "items": Table(0.4, {
        "order_id": ("bigint NOT NULL", "(i + 1) / 2"),
        "sku": ("varchar(20) NOT NULL", f"'sku' || {below(5, 900, 2)}"),
        "quantity": ("integer NOT NULL", f"1 + {below(6, 5, 2)}"),
    }, rows_per_moment=2),
    "events": Table(0.2, {
        "device_id": ("bigint NOT NULL", "1 + i % $devices"),
        "value": ("integer NOT NULL", below(7, 1000)),
    }),
    "jobs": Table(0.1, {
        "priority": ("integer NOT NULL", below(8, 3)),
        "state": ("varchar(20) NOT NULL", "CASE WHEN i > $jobs - 240 THEN 'ready' ELSE 'done' END"),
        "attempts": ("integer NOT NULL", "0"),
    }),
    "invoices": Table(0.1, {
        "tenant_id": ("integer NOT NULL", f"1 + i % {TENANTS}"),
        "token": ("varchar(32) NOT NULL", "md5(i::text)"),
        "amount": ("numeric(12,2) NOT NULL", f"{below(9, 90_000)} * 0.01"),
    }),
    "documents": Table(0.05, {
        "body": ("text NOT NULL", "(SELECT string_agg(md5(i || '/' || j), '') FROM generate_series(1, 25) AS j)"),
    }),
}  # fmt: skip

# These stay heap tables in all layouts.
SMALL_TABLES = f"""
CREATE TABLE customers (id bigint PRIMARY KEY, name varchar(80) NOT NULL);
INSERT INTO customers SELECT i, {pick("i", "Ana,Émile,li,Zoë,Omar,Øystein,Bob")} || ' ' || i FROM generate_series(1, $customers) AS i;
CREATE TABLE devices (id bigint PRIMARY KEY, name varchar(80) NOT NULL);
INSERT INTO devices SELECT i, 'device ' || i FROM generate_series(1, $devices) AS i;
"""

# Django defers its foreign keys, and the other clients do not.
RULES = """
ALTER TABLE orders ADD FOREIGN KEY (customer_id) REFERENCES customers DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE items ADD FOREIGN KEY (order_id[, created_at]) REFERENCES orders ON DELETE CASCADE;
ALTER TABLE events ADD FOREIGN KEY (device_id) REFERENCES devices;
ALTER TABLE invoices ADD UNIQUE (token[, created_at]), ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON invoices USING (tenant_id = current_setting('app.tenant')::integer);
CREATE INDEX ON orders (created_at, id);
CREATE INDEX ON orders (customer_id, created_at);
CREATE INDEX ON items (order_id);
CREATE INDEX ON events (created_at);
CREATE INDEX ON events (device_id, created_at);
CREATE INDEX ON documents (created_at);
CREATE INDEX ON jobs (created_at);
CREATE INDEX ON jobs (priority, id) WHERE state = 'ready';
CREATE INDEX ON invoices (tenant_id, created_at);
"""


def with_keys(sql: str, layout: str) -> str:
    return sql.replace("[, created_at]", ", created_at" if layout in PARTITIONED else "")


class Shop(Database):
    """A cluster whose large tables have about `rows` rows together, in the heap, in `layouts` and in their baselines."""

    def __init__(self, directory: Path, rows: int, layouts: tuple[str, ...] = tuple(BASELINES), keep: bool = False, **settings: str) -> None:
        assert rows >= ROWS_MIN, "the hot tier would be too small for the statements that are marked as hot"
        self.metrics = f"127.0.0.1:{free_port()}"
        layouts = tuple(dict.fromkeys(["heap", *(name for layout in layouts for name in (BASELINES[layout], layout))]))
        super().__init__(directory, rows, layouts, keep, **{"coldfront.engine_metrics_listen": self.metrics, **settings})
        self.sizes = {name: round(rows // 10 * 10 * table.share) for name, table in TABLES.items()}
        self.sizes |= {"customers": self.sizes["orders"] // 200, "devices": min(self.sizes["events"] // 200, 1000)}

    def step_ms(self, table: str) -> int:
        return YEAR_MS * TABLES[table].rows_per_moment // self.sizes[table]

    def time_of(self, table: str, row: int) -> datetime:
        return START + timedelta(milliseconds=(row - 1) // TABLES[table].rows_per_moment * self.step_ms(table))

    def engine_requests(self) -> int:
        """The requests that the engine has answered, except for the drain worker's reports of metrics and for rollbacks.

        A backend does not wait for the rollback that ends its reads, so that could be counted for the next statement.
        """
        return engine_requests(scrape(self.metrics), "rollback", "deltas")

    def load(self) -> None:
        with self.connect(dbname="postgres") as admin:
            admin.execute(f"DROP DATABASE {self.pg.dbname} WITH (FORCE)")
            admin.execute(f"CREATE DATABASE {self.pg.dbname} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
        with self.connect() as db:
            db.execute(INSTALL)
            db.execute("CREATE ROLE shop LOGIN")
            self.load_layout("heap")
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(self.load_layout, self.layouts[1:]))
            # The snapshot of a concurrent load would keep the archiver from returning the heap's space.
            for layout in filter(BASELINES.__contains__, self.layouts):
                self.move_to_lake(layout)
            db.execute("VACUUM ANALYZE")
            db.execute("CHECKPOINT")

    def with_sizes(self, sql: str) -> str:
        for name, size in self.sizes.items():
            sql = sql.replace(f"${name}", str(size))
        return sql

    def load_layout(self, layout: str) -> None:
        """Keys and indexes are added after the rows, which is faster."""
        with self.session(layout) as db:
            db.execute(f"CREATE SCHEMA {layout}; SET maintenance_work_mem = '256MB'; SET work_mem = '64MB'; {self.with_sizes(SMALL_TABLES)}")
            for name in TABLES:
                self.load_table(db, layout, name)
            db.execute(with_keys(RULES, layout))
            db.execute(f"GRANT USAGE ON SCHEMA {layout} TO shop; GRANT SELECT, INSERT, UPDATE, DELETE ON {', '.join(self.sizes)} TO shop")

    def move_to_lake(self, layout: str) -> None:
        with self.session(layout) as db:
            for name in TABLES:
                if layout == "iceberg":
                    db.execute("SELECT coldfront.drain(%s)", [name])
                else:
                    self.tier(db, layout, name)
                db.execute(f"ANALYZE {name}")

    def load_table(self, db: psycopg.Connection, layout: str, name: str) -> None:
        table, size = TABLES[name], self.sizes[name]
        columns = f"id bigint GENERATED BY DEFAULT AS IDENTITY (START {size + 1}), created_at timestamptz NOT NULL"
        columns += "".join(f", {column} {kind}" for column, (kind, _) in table.columns.items())
        storage = "PARTITION BY RANGE (created_at)" if layout in PARTITIONED else "USING iceberg" if layout == "iceberg" else ""
        db.execute(f"CREATE TABLE {name} ({columns}) {storage}")
        if layout in PARTITIONED:
            # With few rows, the archiver's time depends on the number of partitions, so the cold months share one.
            bounds = MONTHS if self.rows >= MONTHLY_ROWS_MIN else [MONTHS[0], *MONTHS[MONTHS.index(CUTOFF) :]]
            for first, end in pairwise(bounds):
                db.execute(f"CREATE TABLE {name}_{first[5:7]} PARTITION OF {name} FOR VALUES FROM ('{first} UTC') TO ('{end} UTC')")
        if layout == "heap":
            moment = f"timestamptz '{START}' + (i - 1) / {table.rows_per_moment} * {self.step_ms(name)} * interval '1 ms'"
            values = self.with_sizes(", ".join(value for _, value in table.columns.values()))
            db.execute(f"INSERT INTO {name} SELECT i, {moment}, {values} FROM generate_series(1::bigint, {size}) AS i")
        else:
            # A synchronized scan could start in the middle, and store the rows in another order.
            db.execute(f"SET synchronize_seqscans = off; INSERT INTO {name} TABLE heap.{name}")
        db.execute(with_keys(f"ALTER TABLE {name} ADD PRIMARY KEY (id[, created_at])", layout))

    def tier(self, db: psycopg.Connection, method: str, name: str) -> None:
        """The hot period ends early in the cutoff's month, so that the cutoff stays there for four weeks."""
        (days,) = db.execute("SELECT current_date - %s::date - 2", [CUTOFF]).fetchone()
        by_time = f"CALL coldfront.tier_table('{name}', time_column => 'created_at', hot_period => '{days} days', method => '{method}', period => 'monthly')"
        db.execute(tiering_call(name, "90 days", HOT_FRACTION) if method == "xmin" else by_time)
        archiver = Archiver(self, self.dir)
        # Archiver.run() has a timeout that is too short for millions of rows.
        done = subprocess.run(archiver.command("run", "--table", f"{method}.{name}"), env=archiver.environment(), capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        (cold,) = db.execute(f"SELECT count(*) FROM coldfront_cold.\"{method}.{name}\"").fetchone()
        assert 0.73 < cold / self.sizes[name] < 0.76, f"{method}.{name} has {cold} cold rows, which is not three quarters"
