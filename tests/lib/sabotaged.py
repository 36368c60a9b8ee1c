"""What the tests of falsified bookkeeping compare: the table t with its heap twin, and the report of check()."""

from __future__ import annotations

import psycopg


def value(db: psycopg.Connection, sql: str):
    return db.execute(sql).fetchone()[0]


def both(db: psycopg.Connection, statement: str) -> None:
    """Runs a statement on t and on its twin, which `{}` stands for."""
    for name in "t", "twin":
        db.execute(statement.format(name))


def assert_equals_twin(db: psycopg.Connection) -> None:
    rows, expected = (db.execute(f"SELECT md5(r::text) FROM {name} AS r ORDER BY 1").fetchall() for name in ("t", "twin"))
    assert len(rows) == len(expected) > 0
    assert rows == expected


def problems(db: psycopg.Connection) -> str:
    return value(db, "SELECT coalesce(string_agg(problem, E'\\n'), '') FROM coldfront.check() WHERE part = 'tables'")
