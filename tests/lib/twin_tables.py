"""Runs statements on the same table in its main forms and on a heap table, each in its own schema of one database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from archive import Archiver
from bare import Bare
from table_kinds import HEAP, Table, make_cold
from table_kinds import KINDS as FORMS

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0"}
SCHEMAS = {"heap": HEAP, "wal": FORMS["wal"], "lake": FORMS["lake"], "by_rows": FORMS["rows"], "by_partitions": FORMS["partitions-lake"]}
KINDS = list(SCHEMAS)[1:]
OLD, NEW = "'2020-03-01'", "'2090-01-01'"


@contextmanager
def server(directory: Path, columns: str, rows: str, names: tuple[str, ...] = ("t",)) -> Iterator[Bare]:
    """Starts a server that has the tables in each of SCHEMAS. Rows whose `ts` is OLD become cold, and those with NEW do not."""
    with Bare(directory, **SETTINGS) as bare:
        with bare.connect() as db:
            tables = [Table(schema, name, kind) for schema, kind in SCHEMAS.items() for name in names]
            insert = "INSERT INTO {} SELECT * FROM ({}) AS given WHERE ts = {}"
            for table in tables:
                db.execute(f"CREATE SCHEMA IF NOT EXISTS {table.schema}; {table.create(columns)}; {insert.format(table, rows, OLD)}")
            make_cold(db, Archiver(bare, directory), tables)
            for table in tables:
                db.execute(insert.format(table, rows, NEW))
                assert table.kind == HEAP or db.execute("SELECT lake_rows > 0 FROM coldfront.table_size(%s)", [str(table)]).fetchone()[0]
        yield bare


def outcome(db: psycopg.Connection, kind: str, *statements: str) -> list:
    """Runs statements on the tables of one kind, and rolls them back. Returns the tags and rows, up to the first SQLSTATE."""
    found: list = []
    with db.transaction(force_rollback=True):
        db.execute(f"SET LOCAL search_path = {kind}, public")
        try:
            for statement in statements:
                cursor = db.execute(statement, prepare=False)
                found.append((cursor.statusmessage, sorted(map(repr, cursor)) if cursor.description else None))
        except psycopg.DatabaseError as error:
            assert error.sqlstate, error
            found.append(error.sqlstate)
    return found


def assert_like_heap(db: psycopg.Connection, kind: str, *statements: str) -> None:
    """Compares statements that all succeed on the heap."""
    expected = outcome(db, "heap", *statements)
    assert not isinstance(expected[-1], str), (statements[len(expected) - 1], expected[-1])
    assert outcome(db, kind, *statements) == expected, statements


def only_join(method: str) -> str:
    """Returns the statement that leaves the planner one join method."""
    return "; ".join(f"SET LOCAL enable_{other} = {other == method}" for other in ("nestloop", "hashjoin", "mergejoin"))
