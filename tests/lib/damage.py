"""Damages the files of a warehouse directory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg


def flip(path: Path, bit: int) -> None:
    with path.open("r+b") as file:
        file.seek(bit // 8)
        (byte,) = file.read(1)
        file.seek(bit // 8)
        file.write(bytes([byte ^ 1 << bit % 8]))


@contextmanager
def flipped(path: Path, bit: int) -> Iterator[None]:
    intact = path.read_bytes()
    flip(path, bit)
    try:
        yield
    finally:
        path.write_bytes(intact)


def forget_files(db: psycopg.Connection, table: str) -> None:
    """Empties the engine's cache and a table's indexes, which is much quicker than a restart."""
    assert db.execute("SELECT coldfront._erase_caches(table_uuid) FROM coldfront.tiered_views WHERE table_name = %s", [table]).rowcount == 1


def kind_of(path: Path) -> str:
    kinds = {"*.metadata.json": "metadata", "snap-*": "list", "history-*": "history", "*.avro": "manifest"}
    kinds |= {"*-deletes.parquet": "deletes", "*-centroids.parquet": "centroids", "*.parquet": "data"}
    return next(kind for pattern, kind in kinds.items() if path.match(pattern))
