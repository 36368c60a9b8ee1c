"""Provides DuckDB's extensions without `iceberg` and `avro`, which only raw SQL may need."""

from __future__ import annotations

import contextlib

from stack import LOCAL

SOURCE, TARGET = LOCAL / "duckdb/extensions", LOCAL / "duckdb/without-iceberg"


def settings() -> dict[str, str]:
    """Returns the server settings that select them."""
    for file in SOURCE.rglob("*.duckdb_extension"):
        if file.stem not in ("iceberg", "avro"):
            link = TARGET / file.relative_to(SOURCE)
            link.parent.mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(FileExistsError):
                link.symlink_to(file)
    return {"coldfront.engine_extension_dir": str(TARGET)}
