"""Gives the tables of a twin script an index on each column that can have one, and counts those that its statements use."""

from __future__ import annotations

from modes import Heap, identifier, literal
from script import Script
from session import Session


def create(mode: Heap, admin: Session, script: Script, prewarms: bool) -> None:
    """Some types and values cannot be indexed. The oracle gets the same indexes, because they limit the size of values."""
    for table in script.tables:
        name = f"{mode.schema}.{table.name}"
        for column in table.columns:
            if admin.run(statement := f"CREATE INDEX ON {name} ({identifier(column.name)})").error not in ("", "42704", "42883", "54000"):
                mode.must(admin, statement)
        mode.must(admin, f"ANALYZE {name}")
        mode.must(admin, f"REINDEX TABLE {name}")
        if prewarms:
            # The cached pages belong to the table, and outlast the index that has loaded them.
            column = identifier(table.columns[0].name)
            admin.run(f"CREATE INDEX copier ON {name} ({column} DESC); SELECT coldfront.prewarm('{mode.schema}.copier'); DROP INDEX {mode.schema}.copier")


def count_used(mode: Heap, admin: Session) -> int:
    """After REINDEX, only a statement that uses an index builds it."""
    return int(mode.must(admin, f"SELECT count(*) FROM coldfront.index_status WHERE schema_name = {literal(mode.schema)} AND bytes > 0").rows[0][0])
