"""Counts what statements read from deltas."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg

READ = "SELECT sum(seq_tup_read + idx_tup_fetch)::int FROM pg_stat_xact_all_tables WHERE schemaname = 'coldfront_delta'"


@dataclass
class Reads:
    tuples: int = 0


@contextmanager
def delta_reads(db: psycopg.Connection) -> Iterator[Reads]:
    """Opens a transaction or a savepoint, because PostgreSQL resets its counters between transactions."""
    with db.transaction():
        before, reads = db.execute(READ).fetchone()[0], Reads()
        yield reads
        reads.tuples = db.execute(READ).fetchone()[0] - before
