"""Reads a published table as an engine on another machine does, with nothing but its location."""

from __future__ import annotations

import json
from pathlib import Path

import duckdb
import psycopg
from bare import Bare
from buckets import Store, bucket_and_key, messages_of
from cloud import KEY, REGION, SECRET
from pyiceberg.table import StaticTable
from rest_endpoint import new_duckdb


def publish(db: psycopg.Connection, location: str, tables: str | None = None, more: str = "") -> list[str]:
    """Returns the messages of the call, after its refresh. `tables` has names that are separated by commas."""
    return messages_of(db, f"CALL coldfront.publish(%s, %s{more and ', ' + more})", [location, tables and f"{{{tables}}}"])


def new_directory(site: Bare, name: str = "lake") -> str:
    """Returns a location that the server may write to, and which goes with the site."""
    return str(site.run_dir / name)


def location_of(db: psycopg.Connection, table: str) -> str:
    query = "SELECT published_location FROM coldfront.published_tables WHERE to_regclass(relation) = %s::regclass"
    return db.execute(query, [table]).fetchone()[0]


def read_object(store: Store | None, url: str) -> bytes:
    """Here and below, `store` is None for a directory."""
    return store.cloud.s3.get_object(**bucket_and_key(url))["Body"].read() if store else Path(url).read_bytes()


def index_of(store: Store | None, location: str) -> dict:
    return json.loads(read_object(store, f"{location}/publication.json"))


def metadata_file(store: Store | None, location: str) -> str:
    return f"{location}/metadata/v{int(read_object(store, f'{location}/metadata/version-hint.text'))}.metadata.json"


def s3_properties(store: Store | None) -> dict[str, str]:
    return {"s3.endpoint": store.cloud.url, "s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.region": REGION} if store else {}


def properties_of(store: Store | None, location: str) -> dict[str, str]:
    return load(store, location).properties


def load(store: Store | None, location: str) -> StaticTable:
    """Takes the location of a table, or one of its metadata files."""
    return StaticTable.from_metadata(location, s3_properties(store))


def new_reader(store: Store | None) -> duckdb.DuckDBPyConnection:
    reader = new_duckdb()
    if store:
        reader.execute(f"CREATE SECRET (TYPE s3, KEY_ID '{KEY}', SECRET '{SECRET}', ENDPOINT '127.0.0.1:{store.cloud.port}', URL_STYLE 'path', USE_SSL false)")
    return reader


def read_with_duckdb(store: Store | None, location: str, columns: str = "id, n, v") -> list[tuple]:
    with new_reader(store) as reader:
        return reader.execute(f"SELECT {columns} FROM iceberg_scan('{location}') ORDER BY id").fetchall()


def read_with_pyiceberg(store: Store | None, location: str, columns: str = "id, n, v") -> list[tuple]:
    names = columns.split(", ")
    rows = load(store, location).scan(selected_fields=tuple(names)).to_arrow().to_pylist()
    return [tuple(row[name] for name in names) for row in sorted(rows, key=lambda row: row["id"])]


def assert_whole(db: psycopg.Connection, store: Store | None, table: str, columns: str = "id, n, v") -> None:
    """Checks that both readers get the rows that PostgreSQL has now."""
    location, expected = location_of(db, table), db.execute(f"SELECT {columns} FROM {table} ORDER BY id").fetchall()
    assert read_with_duckdb(store, location, columns) == expected, f"DuckDB reads other rows of {table}"
    assert read_with_pyiceberg(store, location, columns) == expected, f"PyIceberg reads other rows of {table}"
