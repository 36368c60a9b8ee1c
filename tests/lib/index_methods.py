"""Statements that give a table an index of every access method, including those of contrib modules and pgvector."""

from __future__ import annotations

import random

# The schema is on no search path, so the operators of these extensions do not change the meaning of a query.
INSTALL_METHODS = "CREATE SCHEMA methods; GRANT USAGE ON SCHEMA methods TO PUBLIC; " + "; ".join(
    f"CREATE EXTENSION {name} SCHEMA methods" for name in ("bloom", "btree_gin", "btree_gist", "pg_trgm", "vector")
)
VECTOR = "(ARRAY[coalesce({number}, 0), 1]::methods.vector(2)) methods.vector_l2_ops"
# These need only the columns that every table has: `number` is an integer, `text` a text, and `ts` a date or a timestamp.
INDEXES = [
    "btree ({number})",
    "hash ({number})",
    "brin (ts, {number})",
    "gin ({number}, ts)",
    "gist (ts, {number})",
    "spgist ({text})",
    "bloom ({number}, {text})",
    "gin ({text} methods.gin_trgm_ops)",
    f"hnsw ({VECTOR})",
    f"ivfflat ({VECTOR}) WITH (lists = 1)",
]


def create_indexes(table: str, number: str, text: str, dice: random.Random, more: tuple[str, ...] = ()) -> tuple[list[str], list[str]]:
    """Returns the statements to run before the table has cold rows, and those to run afterward."""
    statements = [f"CREATE INDEX ON {table} USING {index.format(number=number, text=text)}" for index in [*INDEXES, *more]]
    dice.shuffle(statements)
    return statements[::2], statements[1::2]
