"""A table of any kind beside its heap twin. In a statement, `@` stands for the name of either."""

from __future__ import annotations

import itertools

import psycopg
from archive import Archiver
from bare import Bare
from table_kinds import ALL_KINDS, Table, make_cold, settle

FORMS = ["wal", "lake", "rows", "partitions-wal", "partitions-lake"]
# The column by which every table can be tiered. Its default makes a row cold.
TIME = "ts date NOT NULL DEFAULT '2020-03-01'"
_numbers = itertools.count(1)


def outcome(db: psycopg.Connection, sql: str) -> list[tuple] | str:
    """Returns the sorted rows, the command tag, or the SQLSTATE."""
    try:
        cursor = db.execute(sql, prepare=False)
    except psycopg.Error as error:
        return error.sqlstate
    return sorted(cursor.fetchall(), key=repr) if cursor.description else cursor.statusmessage


class Pair:
    def __init__(self, bare: Bare, db: psycopg.Connection, form: str, columns: str, *statements: str) -> None:
        """Creates both tables with the columns and TIME. The statements run before the rows become cold."""
        self.db, self.archiver, name = db, Archiver(bare, bare.dir), f"pair{next(_numbers)}"
        self.cold, self.heap = Table("public", name, ALL_KINDS[form]), Table("public", f"{name}_heap", ALL_KINDS[form].twin())
        for table in self.cold, self.heap:
            db.execute(table.create(f"{columns}, {TIME}"))
        self.run(*statements)
        make_cold(db, self.archiver, [self.cold])

    def __str__(self) -> str:
        return self.cold.name

    def run(self, *statements: str, db: psycopg.Connection | None = None) -> None:
        for statement, table in itertools.product(statements, (self.heap, self.cold)):
            (db or self.db).execute(statement.replace("@", table.name), prepare=False)

    def same(self, statement: str, db: psycopg.Connection | None = None) -> list[tuple] | str:
        """Runs a statement on both tables, and returns the outcome that they must share."""
        expected, found = (outcome(db or self.db, statement.replace("@", table.name)) for table in (self.heap, self.cold))
        assert found == expected, f"{statement}\nheap: {expected}\ncold: {found}"
        return found

    def settle(self) -> None:
        settle(self.db, self.archiver, self.cold)
