"""The same orders in a heap table and in each form of table, with a count of the engine's work."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
import versions
from bare import Bare
from metrics import engine_requests, scrape, total
from ports import free_port
from recovery import run_program

COLLATION = "en-US-x-icu" if versions.has_icu() else "C.utf8"
TIERED = ["by_rows", "by_partitions"]
COLD, ROWS = 9000, 10000
OLD, NEW = "timestamptz '2020-01-01'", "timestamptz '2090-01-01'"


def time_of(order: int) -> str:
    """Three orders share each time."""
    return f"{OLD if order <= COLD else NEW} + interval '{order // 3} minutes'"


def create(site, schema: str, form: str | None = None) -> None:
    """Creates `orders`, whose first COLD rows are old, and two heap tables."""
    form = form or schema
    is_partitioned = form == "by_partitions"
    key, clause = ("id, ts", "PARTITION BY RANGE (ts)") if is_partitioned else ("id", "USING iceberg" * (form == "iceberg"))
    with site.connect() as db:
        db.execute("DO 'BEGIN CREATE ROLE shop; EXCEPTION WHEN duplicate_object THEN END'")
        db.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
        db.execute(f"""CREATE TABLE orders (id bigserial, ts timestamptz NOT NULL, customer int, invoice int, token uuid,
                                            note text COLLATE "{COLLATION}", PRIMARY KEY ({key})) {clause}""")
        if is_partitioned:
            db.execute("CREATE TABLE old PARTITION OF orders FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
            db.execute("CREATE TABLE new PARTITION OF orders FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')")
        db.execute(f"""INSERT INTO orders (ts, customer, invoice, token, note)
                       SELECT CASE WHEN i <= {COLD} THEN {OLD} ELSE {NEW} END + i / 3 * interval '1 minute', i % 10, nullif(i, i / 2000 * 2000),
                              lpad(to_hex(i), 32, '8')::uuid, substr('aBcD', i % 4 + 1) || i FROM generate_series(1, {ROWS}) AS i""")
        for columns in "ts, id", "customer, ts", "invoice", "token", "note":
            db.execute(f"CREATE INDEX ON orders ({columns})")
        db.execute("CREATE TABLE customers AS SELECT i AS id, 'c' || i AS name FROM generate_series(0, 11) AS i; ALTER TABLE customers ADD PRIMARY KEY (id)")
        db.execute("CREATE TABLE picks AS SELECT row_number() OVER () AS n, id::int, ts, token, note FROM orders WHERE id % 29 = 0")
        db.execute("INSERT INTO picks (n) VALUES (0); ALTER TABLE picks ADD PRIMARY KEY (n); CREATE INDEX ON picks (id)")
        db.execute(f"CREATE TABLE items (id bigint, ts timestamptz, FOREIGN KEY ({key}) REFERENCES orders)")
        db.execute(f"GRANT USAGE ON SCHEMA {schema} TO shop; GRANT ALL ON orders, orders_id_seq, customers, picks, items TO shop")
        if form in TIERED:
            method = "partitions" if is_partitioned else "rows"
            db.execute(f"CALL coldfront.tier_table('orders', time_column => 'ts', hot_period => '90 days', method => '{method}')")
            run_program(site.pg, "archiver", "run", "--table", f"{schema}.orders")
        elif form == "iceberg":
            db.execute("SELECT coldfront.drain('orders')")
        db.execute("ANALYZE orders, customers, picks")


@dataclass
class Work:
    requests: int = 0
    queries: int = 0
    rows: int = 0


class Shop(Bare):
    """Nothing runs in the background unless a test enables it, so the counts are exact."""

    def __init__(self, directory: Path, **more: str) -> None:
        self.metrics = f"127.0.0.1:{free_port()}"
        settings = {"auto_maintenance": "off", "drain_ms": "0", "engine_wait_ms": "60s", "engine_metrics_listen": self.metrics}
        # A worker reports metrics to the engine at this interval even without maintenance, and ANALYZE samples cold rows.
        settings["maintenance_naptime"] = "1d"
        super().__init__(directory, fsync="off", autovacuum="off", **{f"coldfront.{name}": value for name, value in settings.items()}, **more)

    def session(self, schema: str, role: str = "shop", **options: object) -> psycopg.Connection:
        return self.connect(options=f"-c search_path={schema} -c role={role}", prepare_threshold=None, **options)

    def totals(self) -> tuple[int, int, int]:
        text = scrape(self.metrics)
        # A backend does not wait for the requests that end its reads, so they could count for the next statement.
        requests = engine_requests(text, "rollback", "undo", "settle")
        return requests, int(total(text, "engine_statements_total", kind="query")), int(total(text, "engine_rows_sent_total"))

    @contextmanager
    def counting(self) -> Iterator[Work]:
        before, work = self.totals(), Work()
        yield work
        work.requests, work.queries, work.rows = (now - then for now, then in zip(self.totals(), before, strict=True))

    def compare(self, schema: str, statement: str, before: str = "") -> Work:
        """Runs a statement in a new session, compares its rows with the heap's, and rolls it back."""
        found = {}
        for name in "heap", schema:
            with self.session(name) as db, db.transaction(force_rollback=True):
                db.execute(before)
                with self.counting() as work:
                    result = db.execute(statement)
                rows = result.fetchall() if result.description else []
                found[name] = result.statusmessage, rows if statement.startswith("SELECT") and "ORDER BY" in statement else sorted(rows, key=repr)
        assert found[schema] == found["heap"]
        return work
