"""Tiers a table without a time column while transaction IDs wrap around and the primary is killed.

The rows were written around the end of the previous epoch, and are frozen. Each of them is due until the counter passes its xmin
again, and looks new from then on. The writers aim at the rows for which that has just happened, because a pass may have taken them.
"""

from __future__ import annotations

import bisect
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
from bare import Bare
from ledger_load import CREATE, EXPECTED, IS_RIGHT, Load, query
from recovery import archive, fail_over, standby_of
from stack import wait_until
from wraparound import EPOCH, next_xid, skip_to
from write_clock import aging, counting, hot_ids, tiering_call

TABLE = "public.t"
# The table is written by one transaction for this many rows, and a pass has about this many batches.
ROWS_PER_XID, BATCHES = 10, 20


class AimedLoad(Load):
    # The standby is read-only until it has been promoted.
    expected = EXPECTED | {"25006"}

    def __init__(self, bare: Bare, rows: int, seed: int, xids: list[int]) -> None:
        self.xids = xids
        super().__init__(bare, rows, seed)

    def choose_row(self, db: psycopg.Connection, rng: random.Random) -> int:
        passed = bisect.bisect_left(self.xids, next_xid(db) - EPOCH)
        group = passed - rng.randint(1, 4) if passed < len(self.xids) else rng.randrange(len(self.xids))
        return rng.randrange(group % len(self.xids) + 1, self.rows + 1, len(self.xids))


def create_frozen_rows(bare: Bare, rows: int) -> list[int]:
    """Returns the transactions that wrote them. The rows of each are spread over the heap, so that every batch has some."""
    groups = rows // ROWS_PER_XID
    skip_to(bare, EPOCH - groups // 3)
    with bare.connect() as db:
        # The free space keeps a new version in the page of the old one.
        db.execute(CREATE.format(rows).replace("note text)", "note text) WITH (fillfactor = 45)"))
        rewrite = "UPDATE t SET amount = amount WHERE id = ANY (%s::bigint[]) RETURNING pg_current_xact_id()::text::bigint"
        xids = [db.execute(rewrite, [list(range(first, rows + 1, groups))]).fetchone()[0] for first in range(1, groups + 1)]
        db.execute("ANALYZE t")
    skip_to(bare, xids[0] + EPOCH)
    return xids


def pass_a_month_later(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute(aging(TABLE))
    archive(bare.pg, "t")


def tier_across_failover(bare: Bare, load: AimedLoad, hot_period: str) -> None:
    """The primary is killed during a pass, after the end of the epoch."""

    def run_passes() -> None:
        while (done := archive(primary, "t", check=False)).returncode == 0:
            pass
        assert is_killed, done.stderr

    primary, is_killed = bare.pg, False
    with ThreadPoolExecutor(1) as pool, standby_of(bare, synchronous=True) as standby, bare.connect() as db:
        db.execute(tiering_call(TABLE, hot_period, hot_fraction=0.1))
        assert next_xid(db) < 2 * EPOCH, "the epoch has ended before the load began"
        passes = pool.submit(run_passes)
        try:
            load.start()
            wait_until("the end of the epoch", lambda: next_xid(db) > load.xids[len(load.xids) // 2] + EPOCH, 600)
        finally:
            is_killed = True
            fail_over(bare, standby)
        passes.result()


def misplaced_rows(bare: Bare, hot_period: str) -> list[str]:
    """Without writers, all rows must become cold, and an update must make a row hot unless the hot period is zero."""
    for _ in range(3):
        pass_a_month_later(bare)
    with bare.connect() as db:
        updated = sorted(row for (row,) in db.execute("UPDATE t SET note = 'new' WHERE id % 100 = 0 RETURNING id"))
        archive(bare.pg, "t")
        hot, expected = hot_ids(db, TABLE), [] if hot_period == "0" else updated
    return [] if hot == expected else [f"these rows are in the wrong tier: {sorted(set(hot) ^ set(expected))[:10]}"]


def run(directory: Path, rows: int, hot_period: str, first_pass_min_size: str, rng: random.Random) -> tuple[list[str], str]:
    """Returns the violations and a report."""
    settings = {"auto_maintenance": "off", "engine_wait_ms": "60s", "pass_batch_rows": str(rows // BATCHES), "first_pass_min_size": first_pass_min_size}
    with Bare(directory, fsync="off", **{f"coldfront.{name}": value for name, value in settings.items()}) as bare:
        xids = create_frozen_rows(bare, rows)
        load, violations = AimedLoad(bare, rows, rng.randrange(1 << 30), xids), []
        try:
            tier_across_failover(bare, load, hot_period)
            cold, _ = query(bare, counting(TABLE))
            with bare.connect() as db:
                passes = 0
                while passes < 3 or next_xid(db) <= xids[-1] + EPOCH:
                    pass_a_month_later(bare)
                    passes += 1
                    if query(bare, IS_RIGHT) != (True,):
                        violations.append("wrong sums after the failover")
        finally:
            load.stop()
        violations += misplaced_rows(bare, hot_period) + load.violations(kills=1)
        bare.keep = bool(violations)
    return violations, f"hot period {hot_period}: {len(load.acknowledged)} writes across a wraparound, failover with {cold} of {rows} rows cold"
