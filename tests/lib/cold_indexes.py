"""Compares what is read through the indexes of cold rows with a heap table, and damages the files of those indexes."""

from __future__ import annotations

import random
import re
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psycopg
from stack import Postgres

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
COUNT = re.compile(r"(Seeks|Rows From Copies|Rows From Pages|Uncovered Files): (\d+)")
DAMAGES = ["flip", "truncate", "swap", "remove"]


def usage(db: psycopg.Connection, query: str) -> Counter:
    """Runs a query, and returns the sums of what EXPLAIN ANALYZE counts for its indexes."""
    plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE) {query}", prepare=False))
    return sum((Counter({name: int(count)}) for name, count in COUNT.findall(plan)), Counter())


def is_served(counts: Counter) -> bool:
    return counts["Seeks"] > 0 and counts["Uncovered Files"] == 0


def text_rows(db: psycopg.Connection, query: str) -> list[tuple]:
    """Python's types cannot hold every value, and its NaN differs from itself."""
    result = db.execute(query, prepare=False).pgresult
    return [tuple(result.get_value(row, column) for column in range(result.nfields)) for row in range(result.ntuples)]


def status(db: psycopg.Connection, index: str):
    cursor = db.cursor(row_factory=psycopg.rows.namedtuple_row)
    (row,) = cursor.execute("SELECT * FROM coldfront.index_status WHERE indexrelid = %s::regclass", [index])
    return row


# The parameters are the schemas and the tables.
PREWARM = "SELECT coldfront.prewarm(schemaname || '.' || indexname) FROM pg_indexes WHERE schemaname = ANY (%s) AND tablename = ANY (%s)"


def prewarm(db: psycopg.Connection, index: str) -> int:
    return db.execute("SELECT coldfront.prewarm(%s)", [index]).fetchone()[0]


def set_size(db: psycopg.Connection, size_mb: int) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.index_size_mb = {size_mb}")
    db.execute("SELECT pg_reload_conf()")
    # `wait_until` would hide the loss of the connection.
    while db.execute("SELECT setting::int FROM pg_settings WHERE name = 'coldfront.index_size_mb'").fetchone() != (size_mb,):
        time.sleep(0.01)


def directory(server: Postgres) -> Path:
    return server.data / "coldfront/pgsql_tmp/index"


def files(server: Postgres, pattern: str = "*") -> set[Path]:
    return set(directory(server).glob(pattern))


def damage(paths: list[Path], how: str, rng: random.Random) -> int:
    """Changes files in place, so that open descriptors are affected too. Returns the number of those that still existed."""
    contents, count = {}, 0
    for path in paths:
        with suppress(FileNotFoundError):
            contents[path] = bytearray(path.read_bytes() or b"\0")
    for number, (path, content) in enumerate(contents.items()):
        with suppress(FileNotFoundError), path.open("r+b") as file:
            if how == "flip":
                content[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
                file.write(content)
            elif how == "truncate":
                file.truncate(rng.randrange(len(content)))
            elif how == "swap":
                file.truncate(file.write(list(contents.values())[number - 1]))
            else:
                path.unlink()
            count += 1
    return count


class Twins:
    """A real table and a heap table. In statements, `@` stands for the name of either."""

    def __init__(self, db: psycopg.Connection, name: str) -> None:
        self.db, self.name, self.heap = db, name, f"{name}_heap"

    def create(self, columns: str, rows: str | None = None, options: str = "") -> Twins:
        self.db.execute(f"CREATE TABLE {self.name} ({columns}) USING iceberg {options}; CREATE TABLE {self.heap} ({columns})")
        if rows:
            self.write(f"INSERT INTO @ {rows}")
        return self

    def both(self, statement: str) -> None:
        cold, heap = (self.db.execute(statement.replace("@", table), prepare=False).statusmessage for table in (self.name, self.heap))
        assert cold == heap, statement

    def write(self, statement: str) -> None:
        self.both(statement)
        self.db.execute("SELECT coldfront.drain(%s)", [self.name])

    def usage(self, query: str) -> Counter:
        return usage(self.db, query.replace("@", self.name))

    def compare(self, query: str) -> list[tuple]:
        cold, heap = (text_rows(self.db, query.replace("@", table)) for table in (self.name, self.heap))
        assert cold == heap, (query, len(cold), len(heap), next((pair for pair in zip(cold, heap, strict=False) if pair[0] != pair[1]), None))
        return cold

    def compare_indexed(self, query: str) -> Counter:
        self.compare(query)
        counts = self.usage(query)
        assert is_served(counts), (query, counts)
        return counts
