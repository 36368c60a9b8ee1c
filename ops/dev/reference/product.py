"""The installed product, which the generators ask."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from bare import Bare  # type: ignore[import-not-found]
from psycopg.rows import TupleRow
from stack import LOCAL, PG_HOME  # type: ignore[import-not-found]

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS: Path = PG_HOME / "bin"

Connection = psycopg.Connection[TupleRow]


@dataclass(frozen=True)
class Product:
    # A superuser's connection to a new database with the extension.
    db: Connection
    # Opens another such connection.
    connect: Callable[[], Connection]


@contextmanager
def running_product() -> Iterator[Product]:
    # The tests change the first two for all their servers, but the manual describes the defaults.
    settings = {
        "coldfront.auto_maintenance": "on",
        "coldfront.partitioned_write_path": "wal",
        "coldfront.maintenance_naptime": "1h",
        "coldfront.drain_ms": "0",
        "coldfront.engine_wait_ms": "60s",
        "fsync": "off",
    }
    with Bare(LOCAL / f"tests/reference-{os.getpid()}", **settings) as server, server.connect() as db:
        yield Product(db, server.connect)
