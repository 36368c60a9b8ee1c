"""Helpers for tables without a time column, which are tiered by the time since a row was last written."""

from __future__ import annotations

import psycopg

# All suites use these names for the two kinds of such a table.
HOT_PERIODS = {"xmin": "30 days", "zero": "0"}


def tiering_call(table: str, hot_period: str, hot_fraction: float = 0.5) -> str:
    """The fraction has no effect with a hot period of zero."""
    return f"CALL coldfront.tier_table('{table}', time_column => 'xmin', hot_period => '{hot_period}', hot_fraction => {hot_fraction})"


def aging(table: str, days: int = 31) -> str:
    """Returns the statement that lets time pass for a table. By default, all rows that the last pass has seen become due."""
    return f"UPDATE coldfront.write_clock SET noted_at = noted_at - interval '{days} days' WHERE schema_name || '.' || table_name = '{table}'"


def counting(table: str) -> str:
    """Returns the query for the number of cold rows and the number of all rows."""
    return f'SELECT (SELECT count(*) FROM coldfront_cold."{table}"), (SELECT count(*) FROM {table})'


def is_divided(cold: int, total: int, hot_period: str, hot_fraction: float = 0.5) -> bool:
    """Whether a first pass has moved the share of the rows that it should. A large table is divided by a sample."""
    return cold == total if hot_period == "0" else abs(cold - total * (1 - hot_fraction)) < 1 + total // 50


def check_division(db: psycopg.Connection, table: str, hot_period: str, hot_fraction: float = 0.5) -> None:
    cold, total = db.execute(counting(table)).fetchone()
    assert is_divided(cold, total, hot_period, hot_fraction), f"{cold} of the {total} rows of {table} are cold"


def hot_ids(db: psycopg.Connection, table: str) -> list[int]:
    return [row[0] for row in db.execute(f'SELECT id FROM {table} EXCEPT ALL SELECT id FROM coldfront_cold."{table}" ORDER BY 1')]
