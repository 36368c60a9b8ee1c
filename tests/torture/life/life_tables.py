"""The tables of the application, and the statements that it sends."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass
from datetime import datetime, timedelta

# Retention runs at unknown moments, so the application leaves the rows alone that it could reach after one step of the clock.
USED_DAYS, COMPARED_DAYS, RETENTION_DAYS, STEP_DAYS_MAX = 300, 350, 400, 45
HISTORY_DAYS, INITIAL_ROWS, ACCOUNTS = 600, 1500, 40
COLUMNS = "id bigint NOT NULL, ts timestamptz NOT NULL, account int, amount numeric(12,2), note text"
NAMES = "id, ts, account, amount, note"
LISTS = ("even", "odd")
_ids = itertools.count(INITIAL_ROWS + 1)


@dataclass(frozen=True)
class Table:
    name: str
    # The arguments of tier_table(), apart from the hot period. An Iceberg table has none.
    tiering: str | None = None
    expires: bool = False
    has_key: bool = True
    is_partitioned: bool = False
    # The application partitions it by the list of accounts first, and also uses those partitions by name.
    has_lists: bool = False

    @property
    def key(self) -> str:
        return "id, ts, account" if self.has_lists else "id, ts"

    def definition(self) -> str:
        plain = f"CREATE TABLE {self.name} ({COLUMNS}{f', PRIMARY KEY ({self.key})' if self.has_key else ''})"
        return f"{plain} PARTITION BY LIST (account)" if self.has_lists else plain

    def lists(self) -> dict[str, str]:
        """Returns the statements that create the list partitions, by their names."""
        accounts = {f"{self.name}_{name}": tuple(range(rest, ACCOUNTS, 2)) for rest, name in enumerate(LISTS) if self.has_lists}
        return {name: f"CREATE TABLE {name} PARTITION OF {self.name} FOR VALUES IN {values}" for name, values in accounts.items()}

    def on_primary(self, now: datetime, years: int) -> list[str]:
        index = f"CREATE INDEX ON {self.name} (account)"
        if self.tiering is None:
            return [f"{self.definition()} USING iceberg", index]
        if not self.is_partitioned:
            return [self.definition(), index]
        months = (1,) if self.has_lists else (1, 5, 9)
        starts = [f"{year}-{month:02}-01" for year in range(now.year - 2, now.year + years + 2) for month in months]
        statements = [self.definition()] if self.has_lists else []
        for parent, creation in (self.lists() or {self.name: self.definition()}).items():
            statements.append(f"{creation} PARTITION BY RANGE (ts)")
            for at, (low, high) in enumerate(itertools.pairwise(starts)):
                statements.append(f"CREATE TABLE {parent}_{at} PARTITION OF {parent} FOR VALUES FROM ('{low}') TO ('{high}')")
        return [*statements, index]

    def load(self, now: datetime) -> str:
        rows = f"i, timestamptz '{now}' - i * interval '{HISTORY_DAYS} days' / {INITIAL_ROWS}, i % {ACCOUNTS}, i / 4.0, 'row ' || i"
        return f"INSERT INTO {self.name} ({NAMES}) SELECT {rows} FROM generate_series(1, {INITIAL_ROWS}) AS i"


TABLES = [
    Table("direct"),
    Table("on_path_lake"),
    Table("without_key", has_key=False),
    Table("by_rows", "time_column => 'ts', method => 'rows'", expires=True),
    Table("by_partitions", "time_column => 'ts', method => 'partitions'", expires=True, is_partitioned=True),
    Table("by_lists", "time_column => 'ts'", is_partitioned=True, has_lists=True),
    Table("by_writes", "time_column => 'xmin'"),
]


def statement(chance: random.Random, table: Table, now: datetime) -> str:
    """Returns a statement on recent rows, on old ones, or on both."""
    name, account = chance.choice([table.name, *table.lists()]), chance.randrange(ACCOUNTS)
    moment = now - timedelta(days=chance.choice([0, chance.uniform(0, USED_DAYS - 10)]))
    used = f"ts >= '{now - timedelta(days=USED_DAYS)}'"
    some = f"account = {account} AND id % 3 = {chance.randrange(3)} AND {used}"
    oldest = f"SELECT {NAMES} FROM {name} WHERE account = {account} AND {used} ORDER BY ts, id LIMIT 1"
    new_rows = ", ".join(f"({next(_ids)}, '{moment}', {chance.randrange(ACCOUNTS)}, {chance.randrange(1000)}, 'new')" for _ in range(chance.randint(1, 8)))
    choices = [
        f"INSERT INTO {table.name} ({NAMES}) VALUES {new_rows}",
        f"INSERT INTO {table.name} ({NAMES}) VALUES {new_rows} RETURNING id",
        f"UPDATE {name} SET amount = amount + 1, note = 'changed' WHERE {some} RETURNING id, amount",
        f"UPDATE {name} SET ts = '{moment}' WHERE {some} AND id % 4 = 0",
        f"DELETE FROM {name} WHERE {some} AND id % 5 = {chance.randrange(5)} RETURNING id",
        f"SELECT account, count(*), sum(amount), max(ts) FROM {name} WHERE {used} GROUP BY 1",
        oldest,
    ]
    if table.has_key:
        choices += [
            f"INSERT INTO {name} ({NAMES}) {oldest}",
            f"INSERT INTO {name} ({NAMES}) {oldest} ON CONFLICT ({table.key}) DO UPDATE SET amount = excluded.amount + 2 RETURNING amount",
        ]
    return chance.choice(choices)
