"""The relations that random statements run on, and what happens to them in between: cutovers, drains, compaction."""

from __future__ import annotations

import os
import random
import subprocess
import tempfile
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import psycopg
from archive import Archiver
from stack import PG_HOME, Stack
from write_clock import HOT_PERIODS, aging, check_division, tiering_call

# The built-in operator classes for the containment operators that the grammar uses.
OTHER_INDEXES = ("gin (ta, j)", "gist (ra)", "spgist (ip)")


class Table:
    """`t` of the session's schema, all rows in Iceberg, each COMMIT a commit there."""

    path = "lake"
    # Of the steps; each write adds files, which make all statements slower.
    events_share = 0.045

    def __init__(self, stack: Stack, db: psycopg.Connection, schema: str, dice: random.Random):
        self.stack, self.db, self.schema, self.dice = stack, db, schema, dice
        self.archiver = Archiver(stack, Path(tempfile.gettempdir()))

    def make(self, columns: str, bounds: list[str]) -> None:
        self.db.execute(f"CREATE TABLE t ({columns}) USING iceberg WITH (partition_by = 'month(ts)')")
        self.db.execute(f"SELECT coldfront.set_write_path('{self.schema}', 't', '{self.path}')")

    def loaded(self) -> None:
        """After the first rows."""

    def events(self) -> list[Callable[[], None]]:
        return [self.compact]

    def compact(self) -> None:
        command = [PG_HOME / "bin/coldfront-compactor", "run", "--table", f"{self.schema}.t"]
        subprocess.run(command, env={**os.environ, "COLDFRONT_COMPACTOR_DSN": self.archiver.dsn}, check=True, capture_output=True)


class Wal(Table):
    """The same with rows that were written lately in PostgreSQL."""

    path = "wal"
    events_share = 0.015

    def loaded(self) -> None:
        self.drain()

    def events(self) -> list[Callable[[], None]]:
        return [self.drain, self.drain, self.drain, self.compact]

    def drain(self) -> None:
        self.db.execute("SELECT coldfront.drain('t')")


class Tiered(Table):
    """Monthly partitions, of which the older ones are in Iceberg; the cutoff moves forwards and back."""

    def make(self, columns: str, bounds: list[str]) -> None:
        self.bounds = bounds
        partitioned(self.db, columns, bounds)
        self.archiver.call("register", "--table", f"{self.schema}.t", "--hot-period", "3 months", "--premake", "2")

    def loaded(self) -> None:
        self.archive()

    def events(self) -> list[Callable[[], None]]:
        return [self.archive, self.archive, self.restore, *[self.compact] * 6]

    def archive(self) -> None:
        months = self.dice.choice([1, 2, 3, 4])
        self.db.execute("UPDATE coldfront.partition_config SET hot_period = make_interval(months => %s) WHERE schema_name = %s", [months, self.schema])
        self.archiver.run(f"{self.schema}.t")

    def restore(self) -> None:
        cutoff = self.db.execute("SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = %s", [self.schema]).fetchone()[0]
        below = [low for low in self.bounds if low < cutoff[:10]]
        if below:
            self.archiver.call("restore", "--table", f"{self.schema}.t", "--from", below[-1])


class Rows(Wal):
    """One table without partitions, of which the older rows are in Iceberg; the cutoff moves forwards."""

    events_share = 0.03

    def make(self, columns: str, bounds: list[str]) -> None:
        self.db.execute(f"CREATE TABLE t ({columns})")

    def loaded(self) -> None:
        self.archive()

    def events(self) -> list[Callable[[], None]]:
        return [self.archive, *super().events()]

    def archive(self) -> None:
        self.db.execute(f"CALL coldfront.tier_table('t', 'ts', '{self.dice.choice([1, 2, 3, 4])} months')")
        self.archiver.run(f"{self.schema}.t")


class Xmin(Rows):
    """One table without a time column. Each pass comes up to a month after the last one."""

    hot_period = HOT_PERIODS["xmin"]

    def loaded(self) -> None:
        self.db.execute(tiering_call("t", self.hot_period))
        self.archiver.run(f"{self.schema}.t")
        check_division(self.db, f"{self.schema}.t", self.hot_period)

    def events(self) -> list[Callable[[], None]]:
        return [self.archive, self.freeze, *super().events()]

    def archive(self) -> None:
        self.db.execute(aging(f"{self.schema}.t", self.dice.choice([0, 16, 31])))
        self.archiver.run(f"{self.schema}.t")

    def freeze(self) -> None:
        self.db.execute("VACUUM (FREEZE) t")


class Zero(Xmin):
    """The same with a hot period of zero, so that each drain moves all rows."""

    hot_period = HOT_PERIODS["zero"]


def partitioned(db: psycopg.Connection, columns: str, bounds: list[str]) -> None:
    db.execute(f"CREATE TABLE t ({columns}) PARTITION BY RANGE (ts)")
    for low, high in pairwise(bounds):
        db.execute(f"CREATE TABLE p_{low.replace('-', '_')} PARTITION OF t FOR VALUES FROM ('{low}') TO ('{high}')")


MODES = {"tiered": Tiered, "decoupled": Table, "wal": Wal, "rows": Rows, "xmin": Xmin, "zero": Zero}
