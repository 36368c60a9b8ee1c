"""The two clusters of shapes.py, which are those of the benchmarks everyday and application, and what a wrapper must know of their tables."""

from __future__ import annotations

from dataclasses import dataclass

import everyday
from everyday import below, one_of
from workload import BASELINES, ROWS_MIN, Shop

KINDS = ("rows", "partitions", "iceberg")
# An ordinary role, which owns nothing.
ROLE = "shop"
# A document has 7 kB, and is stored out of line on the heap.
PROMPT = "(SELECT string_agg(encode(sha512(int8send(i * 55 + j)), 'hex'), '') FROM generate_series(1, 55) AS j)"
PROMPT_COLUMNS = {
    "id": ("bigint NOT NULL", "i"),
    "ts": ("timestamptz NOT NULL", "moment"),
    "request_id": ("text", "md5(i::text)"),
    "customer_id": ("integer NOT NULL", f"1 + {below(81, ':customers', 2)}"),
    "model": ("text", one_of(82, "small,medium,large", 2)),
    "tokens": ("integer", below(83, 30_000, 2)),
    "spend": ("numeric(12,4)", f"{below(84, 900_000, 2)} * 0.0001"),
    "request": ("jsonb", "jsonb_build_object('role', 'user', 'content', content)"),
}


class Reports(everyday.Database):
    """Adds the role, and a table with a large document for about every hundredth row."""

    def load(self) -> None:
        super().load()
        # The loaders demand that almost exactly a quarter of the rows is hot, which needs whole hundreds in a small table.
        share = max(round(self.rows / 100, -2), 100) / self.rows
        prompts = everyday.Table(share, "ts", f"{PROMPT} AS content", PROMPT_COLUMNS, ["UNIQUE INDEX ON {} (id, ts)", "INDEX ON {} (ts)"])
        with self.connect() as db:
            db.execute(f"CREATE ROLE {ROLE} LOGIN")
            for layout in "heap", *self.layouts:
                getattr(self, f"load_{layout}")(db, "prompts", prompts)
                db.execute(f"VACUUM ANALYZE {layout}.prompts")
                db.execute(f"GRANT USAGE ON SCHEMA {layout} TO {ROLE}")
                db.execute(f"GRANT ALL ON {', '.join(f'{layout}.{name}' for name in [*everyday.TABLES, 'prompts'])} TO {ROLE}")
            db.execute(f"GRANT SELECT ON {', '.join(everyday.DIMENSION_NAMES)} TO {ROLE}")


@dataclass(frozen=True)
class Large:
    """A table with cold rows."""

    # An indexed column whose order is that of the rows' ages.
    age: str
    # An integer that no statement changes, for the conditions of policies and subqueries.
    number: str
    # An assignment that leaves the keys alone.
    change: str
    # A small table, and the condition that joins its row `d` to this table's row `t`.
    join: tuple[str, str] | None = None


@dataclass(frozen=True)
class Suite:
    name: str
    cluster: type[everyday.Database]
    rows_min: int
    # For each kind of table, its schema and that of its heap twin.
    twins: dict[str, tuple[str, str]]
    large: dict[str, Large]
    # Each small heap table, with its primary key.
    small: dict[str, str]

    def layouts(self, kinds: list[str]) -> tuple[str, ...]:
        """The baselines come first."""
        return tuple(dict.fromkeys(self.twins[kind][side] for side in (1, 0) for kind in kinds))


EVERYDAY = Suite(
    name="everyday",
    cluster=Reports,
    rows_min=4000,
    twins={"rows": ("by_rows", "heap"), "partitions": ("tiered", "heap"), "iceberg": ("decoupled", "heap")},
    large={
        "telemetry": Large("ts", "device_id", "usage_user = usage_user / 2", ("devices", "d.id = t.device_id")),
        "logs": Large("id", "id", "duration_ms = duration_ms / 2", ("services", "d.name = t.service")),
        "orders": Large("id", "customer_id", "total = total + 1", ("customers", "d.id = t.customer_id")),
        "prompts": Large("id", "customer_id", "spend = spend + 1", ("customers", "d.id = t.customer_id")),
    },
    small={"devices": "id", "customers": "id", "products": "id", "services": "name", "currencies": "code"},
)

APPLICATION = Suite(
    name="application",
    cluster=Shop,
    rows_min=ROWS_MIN,
    twins={kind: (kind, BASELINES[kind]) for kind in KINDS},
    large={
        "orders": Large("id", "id", "total = total + 1", ("customers", "d.id = t.customer_id")),
        "items": Large("id", "id", "quantity = quantity + 1"),
        "events": Large("id", "id", "value = value + 1", ("devices", "d.id = t.device_id")),
        "jobs": Large("id", "id", "attempts = attempts + 1"),
        "invoices": Large("id", "id", "amount = amount + 1"),
        "documents": Large("id", "id", "body = upper(body)"),
    },
    small={"customers": "id", "devices": "id"},
)

SUITES = (EVERYDAY, APPLICATION)
