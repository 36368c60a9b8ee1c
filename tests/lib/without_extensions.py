"""Runs the engine without DuckDB's loadable extensions, which only raw SQL may need."""

from __future__ import annotations

from stack import LOCAL

EMPTY = LOCAL / "duckdb/no-extensions"


def settings() -> dict[str, str]:
    EMPTY.mkdir(parents=True, exist_ok=True)
    return {"coldfront.engine_extension_dir": str(EMPTY)}
