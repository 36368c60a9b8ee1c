"""Creates every kind of table with cold rows, and the heap table that it must behave like.

The tables have a column `ts date`. Rows before CUTOFF belong to the cold tier, or to the older of two partitions.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import psycopg
from archive import Archiver
from waiting import wait_until
from write_clock import HOT_PERIODS, aging, check_division, tiering_call

CUTOFF = "2021-01-01"
# The hot period that puts the cutoff of a table that is tiered by rows on a given day, whatever today is.
HOT_SINCE = "make_interval(days => current_date - date '{}')"


@dataclass(frozen=True)
class Kind:
    # The write path, or None for a heap table.
    path: str | None
    # The method of tier_table().
    tiering: str | None = None
    is_partitioned: bool = False
    # The hot period of a table that is tiered by xmin instead of `ts`.
    hot_period: str | None = None

    def twin(self) -> Kind:
        return replace(self, path=None, tiering=None, hot_period=None)


HEAP = Kind(None)
KINDS = {
    "wal": Kind("wal"),
    "rows": Kind("wal", "rows"),
    "partitions-wal": Kind("wal", "partitions", is_partitioned=True),
    "lake": Kind("lake"),
    "partitioned-rows": Kind("wal", "rows", is_partitioned=True),
    "partitions-lake": Kind("lake", "partitions", is_partitioned=True),
    "partitioned-wal": Kind("wal", is_partitioned=True),
}
# The tables without a time column are not among KINDS, whose users expect `ts` to decide which rows are cold.
ALL_KINDS = KINDS | {name: Kind("wal", "rows", hot_period=period) for name, period in HOT_PERIODS.items()}


@dataclass(frozen=True)
class Table:
    schema: str
    name: str
    kind: Kind

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def key(self) -> str:
        """The columns of the primary key that this kind of table can have."""
        return "id, ts" if self.kind.is_partitioned else "id"

    def create(self, columns: str) -> str:
        """Returns the statements for the owner. A tiered table begins as a heap table."""
        using = " USING iceberg" if self.kind.path and not self.kind.tiering else ""
        if self.kind.is_partitioned:
            return (
                f"CREATE TABLE {self} ({columns}) PARTITION BY RANGE (ts);"
                f" CREATE TABLE {self}_old PARTITION OF {self} FOR VALUES FROM ('2020-01-01') TO ('{CUTOFF}'){using};"
                f" CREATE TABLE {self}_new PARTITION OF {self} FOR VALUES FROM ('{CUTOFF}') TO ('2200-01-01')"
            )
        return f"CREATE TABLE {self} ({columns}){using}"

    def drop_column(self, column: str) -> str:
        return f"ALTER TABLE {self} DROP {column}"


def make_cold(admin: psycopg.Connection, archiver: Archiver, tables: list[Table]) -> None:
    """Moves the first rows of new tables to the lake, and sets their write paths."""
    for table in tables:
        if table.kind.hot_period:
            admin.execute(tiering_call(str(table), table.kind.hot_period))
        elif table.kind.tiering:
            admin.execute(f"CALL coldfront.tier_table('{table}', 'ts', {HOT_SINCE.format(CUTOFF)}, method => '{table.kind.tiering}')")
    if any(table.kind.tiering for table in tables):
        archiver.call("run")
    for table in tables:
        if table.kind.tiering == "partitions":
            # The archiver skips a table whose pass the server has begun.
            is_gone = f"SELECT WHERE to_regclass('{table}_old') IS NULL"
            wait_until(f"the archiving of {table}", lambda is_gone=is_gone: admin.execute(is_gone).rowcount)
        elif table.kind.hot_period:
            check_division(admin, str(table), table.kind.hot_period)
        elif table.kind.path and not table.kind.tiering:
            drain(admin, table)
        if table.kind.path == "lake" or table.kind.tiering == "partitions":
            admin.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [table.schema, table.name, table.kind.path])


def drain(admin: psycopg.Connection, table: Table) -> None:
    is_in_partition = table.kind.is_partitioned and table.kind.tiering != "partitions"
    admin.execute("SELECT coldfront.drain(%s)", [f"{table}_old" if is_in_partition else str(table)])


def settle(admin: psycopg.Connection, archiver: Archiver, table: Table) -> None:
    """Moves to the lake all rows that belong there."""
    if table.kind.path == "wal":
        drain(admin, table)
    if table.kind.hot_period:
        admin.execute(aging(str(table)))
    if table.kind.tiering == "rows":
        archiver.run(str(table))
