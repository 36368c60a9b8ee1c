"""An Iceberg table with a heap twin, which is the oracle for PostgreSQL, PyIceberg and DuckDB."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from datetime import UTC, datetime
from decimal import Decimal
from functools import cached_property
from ipaddress import ip_interface

from compact import Compactor
from exchange import SCHEMA, Lake
from psycopg import Column
from rest_endpoint import new_duckdb

_numbers = itertools.count()


def comparable(value: object) -> object:
    """Other engines may have a `numeric` as a decimal or as text, and a time with or without its zone."""
    match value:
        case Decimal():
            return format(value, "f")
        case datetime() if value.tzinfo:
            return value.astimezone(UTC).replace(tzinfo=None)
        case float():
            return repr(value)
        case list() | tuple():
            return [comparable(element) for element in value]
    return value


# Until the files have been filled, other engines see these types as they were before a conversion.
CONVERTED = {
    "int4": lambda value: int(value) % 2**32,
    "oid": lambda value: int(value) % 2**32,
    "cidr": lambda value: ip_interface(str(value)),
    "inet": lambda value: ip_interface(str(value)),
    "bpchar": lambda value: value.rstrip(" "),
}


def in_either_type(rows: Iterable[Iterable], columns: list[Column]) -> object:
    convert = [CONVERTED.get(column.type_display.partition("(")[0], lambda value: value) for column in columns]
    return comparable([[value if value is None else change(value) for value, change in zip(row, convert, strict=True)] for row in rows])


class Table:
    """In a statement, `@` stands for either table."""

    def __init__(self, lake: Lake, rows: int = 9) -> None:
        self.lake, self.db, self.name = lake, lake.server.connect(prepare_threshold=None), f"t{next(_numbers)}"
        self.db.execute(f"CREATE SCHEMA IF NOT EXISTS {SCHEMA}; SET search_path = {SCHEMA}; SET TimeZone = 'UTC'")
        self.db.execute(f"CREATE TABLE {self.name}_heap (id int); CREATE TABLE {self.name} (id int) USING iceberg")
        self.run(f"INSERT INTO @ SELECT generate_series(1, {rows})")

    def run(self, statement: str, drains: bool = True) -> None:
        for name in self.name, f"{self.name}_heap":
            self.db.execute(statement.replace("@", name))
        if drains:
            self.db.execute("SELECT coldfront.drain(%s)", [self.name])

    def agree(self, *queries: str) -> None:
        for query in queries:
            ours, heap = (self.db.execute(query.replace("@", name)).fetchall() for name in (self.name, f"{self.name}_heap"))
            assert comparable(ours) == comparable(heap), query

    def compact(self) -> None:
        Compactor(self.lake.server, self.lake.server.dir).compact(f"{SCHEMA}.{self.name}")

    def load(self):
        return self.lake.catalog.load_table((SCHEMA, self.name))

    def files(self) -> set[str]:
        return {task.file.file_path for task in self.load().scan().plan_files()}

    def types(self) -> dict[str, str]:
        """Returns the Iceberg types of the columns that other engines see."""
        return {field.name: str(field.field_type) for field in self.load().schema().fields}

    @cached_property
    def duckdb(self):
        reader, properties = new_duckdb(), self.lake.catalog.properties
        if store := properties.get("s3.endpoint"):
            key, secret, address = properties["s3.access-key-id"], properties["s3.secret-access-key"], store.removeprefix("http://")
            reader.execute(f"CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}', ENDPOINT '{address}', URL_STYLE 'path', USE_SSL false)")
        return reader

    def seen(self) -> list[str]:
        """Returns the columns that other engines see, after comparing their values and PostgreSQL's with the heap table."""
        self.agree("SELECT r::text FROM @ AS r ORDER BY id")
        table = self.load()
        of_duckdb = self.duckdb.execute("SELECT * FROM iceberg_scan(?)", [table.metadata_location]).arrow().read_all()
        of_pyiceberg = table.scan().to_arrow()
        for found in of_pyiceberg, of_duckdb:
            names = ", ".join(f'"{name}"' for name in found.column_names)
            expected = self.db.execute(f"SELECT {names} FROM {self.name}_heap ORDER BY id")
            rows, columns = (row.values() for row in found.sort_by("id").to_pylist()), expected.description
            assert in_either_type(rows, columns) == in_either_type(expected.fetchall(), columns)
        return of_pyiceberg.column_names
