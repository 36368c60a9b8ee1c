"""The published tables, and what an administrator does to them while they are written and refreshed."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from datetime import date

import psycopg
import recovery
from bare import Bare
from lanes import Lane

COLUMNS = "(id int, ts timestamptz NOT NULL, n int, v text, PRIMARY KEY (id, ts))"
# All writers use these, and only the administrator's lane uses the others.
SHARED = ["plain", "parted", "by_rows", "by_parts", "facts"]
OWN = ["own_heap", "own_rows", "own_facts", "on_lake"]
TIERED = {"by_rows": "rows", "by_parts": "partitions", "own_rows": "rows"}
TABLES, TOKENS = [*SHARED, *OWN, "unlogged"], ["tokens", "unlogged_tokens"]
ATTACH = "ALTER TABLE parted ATTACH PARTITION spare FOR VALUES FROM ('2300-01-01') TO (MAXVALUE)"


def create_tables(db: psycopg.Connection) -> None:
    for name in TOKENS:
        db.execute(f"CREATE {'UNLOGGED' * ('unlogged' in name)} TABLE {name} (id int PRIMARY KEY, token int, former int)")
    db.execute(f"CREATE TABLE plain {COLUMNS} WITH (fillfactor = 70); CREATE UNLOGGED TABLE unlogged {COLUMNS}")
    for name in "by_rows", "own_heap", "own_rows", "spare":
        db.execute(f"CREATE TABLE {name} {COLUMNS}")
    for name in "facts", "own_facts", "on_lake":
        db.execute(f"CREATE TABLE {name} {COLUMNS} USING iceberg")
    recovery.set_write_path(db, "on_lake", "lake")
    year = date.today().year
    starts = [f"{year + step}-{month}-01" for step in (-1, 0, 1) for month in ("01", "05", "09")]
    for name in "parted", "by_parts":
        db.execute(f"CREATE TABLE {name} {COLUMNS} PARTITION BY RANGE (ts)")
        for at, (low, high) in enumerate(itertools.pairwise(starts)):
            db.execute(f"CREATE TABLE {name}_{at} PARTITION OF {name} FOR VALUES FROM ('{low}') TO ('{high}')")


class Administrator:
    """Each method of ACTIONS may fail halfway, so none relies on what another has left."""

    def __init__(self, site: Bare, lane: Lane) -> None:
        self.site, self.lane, self.chance = site, lane, lane.chance

    def vacuum(self, db: psycopg.Connection) -> None:
        db.execute(f"VACUUM {self.chance.choice(['', 'FREEZE'])} {', '.join(self.chance.sample(TABLES + TOKENS, 4))}")

    def rewrite(self, db: psycopg.Connection) -> None:
        statements = ["VACUUM FULL {0}", "CLUSTER {0} USING {0}_pkey"]
        db.execute(self.chance.choice(statements).format(self.chance.choice(TABLES)))

    def migration(self, db: psycopg.Connection) -> None:
        changes = ["ADD IF NOT EXISTS extra int", f"ADD IF NOT EXISTS extra int DEFAULT {self.chance.randrange(99)}", "DROP IF EXISTS extra"]
        db.execute(f"ALTER TABLE {self.chance.choice(TABLES)} {self.chance.choice([*changes, 'ALTER n TYPE bigint'])}")

    def conversion(self, db: psycopg.Connection) -> None:
        """Changes each value, but not the type."""
        table = self.chance.choice(OWN)
        with self.lane.transaction(db):
            db.execute(f"ALTER TABLE {table} ALTER n TYPE bigint USING n + 7")
            self.lane.state[table] = {key: (n + 7, v) for key, (n, v) in self.lane.rows(table).items()}

    def truncation(self, db: psycopg.Connection) -> None:
        table = self.chance.choice(OWN)
        with self.lane.transaction(db):
            db.execute(self.chance.choice(["TRUNCATE", "DELETE FROM"]) + f" {table}")
            self.lane.rows(table).clear()
            if self.chance.random() < 0.7:
                self.lane.insert(db, table, 150)

    def own_writes(self, db: psycopg.Connection) -> None:
        self.lane.write(db)

    def partition(self, db: psycopg.Connection) -> None:
        """Attaches a partition with further rows, or detaches it."""
        lane = self.lane
        with lane.transaction(db):
            if db.execute("SELECT FROM pg_inherits WHERE inhrelid = 'spare'::regclass").rowcount:
                db.execute("ALTER TABLE parted DETACH PARTITION spare")
                lane.state["spare"] = lane.state.pop("parted")
                return
            db.execute("LOCK parted IN SHARE UPDATE EXCLUSIVE MODE")
            columns = "SELECT array_agg((attname, atttypid) ORDER BY attname)::text FROM pg_attribute WHERE attrelid = %s::regclass AND atttypid > 0"
            if db.execute(columns, ["spare"]).fetchone() != db.execute(columns, ["parted"]).fetchone():
                db.execute("DROP TABLE spare; CREATE TABLE spare (LIKE parted)")
                lane.rows("spare").clear()
            lane.insert(db, "spare", 20, age_days=-200_000)
            db.execute(ATTACH)
            lane.state["parted"] = lane.state.pop("spare")

    def tiering(self, db: psycopg.Connection, table: str | None = None) -> None:
        table, days = table or self.chance.choice(list(TIERED)), self.chance.choice([7, 30, 90, 200])
        db.execute(f"SET coldfront.first_pass_min_size = {self.chance.choice([0, -1])}")
        db.execute(f"CALL coldfront.tier_table('{table}', 'ts', '{days} days', method => '{TIERED[table]}')")
        db.execute(f"CALL coldfront.archive_now('{table}')")

    def untiering(self, db: psycopg.Connection) -> None:
        db.execute(f"CALL coldfront.untier_table('{self.chance.choice(list(TIERED))}')")

    def shrinking(self, db: psycopg.Connection) -> None:
        db.execute(f"CALL coldfront.shrink_hot_tier('{self.chance.choice(['by_rows', 'own_rows'])}')")

    def drain(self, db: psycopg.Connection) -> None:
        db.execute("SELECT coldfront.drain(%s)", [self.chance.choice(["facts", "own_facts", *TIERED])])

    def compaction(self, _db: psycopg.Connection) -> None:
        recovery.run_program(self.site.pg, "compactor", "run", "--all", "--task", "compact", "--min-input-files", "2")

    def rollback(self, db: psycopg.Connection) -> None:
        """Brings back rows that a refresh may have seen deleted."""
        lane, table = self.lane, self.chance.choice(["own_facts", "on_lake"])
        with lane.transaction(db):
            lane.insert(db, table, 60)
        saved = dict(lane.rows(table))
        recovery.drain(db, table)
        (snapshot,) = db.execute("SELECT snapshot_id FROM coldfront.snapshots(%s) WHERE is_current", [table]).fetchone()
        with lane.transaction(db):
            for _ in range(4):
                lane.change(db, table)
        time.sleep(self.chance.uniform(0, 1.5))
        with lane.transaction(db):
            db.execute("SELECT coldfront.rollback_table(%s, %s)", [table, snapshot])
            lane.state[table] = saved


ACTIONS: dict[Callable[[Administrator, psycopg.Connection], None], int] = {
    Administrator.vacuum: 6,
    Administrator.rewrite: 2,
    Administrator.migration: 2,
    Administrator.conversion: 1,
    Administrator.truncation: 2,
    Administrator.own_writes: 6,
    Administrator.partition: 2,
    Administrator.tiering: 5,
    Administrator.untiering: 1,
    Administrator.shrinking: 1,
    Administrator.drain: 3,
    Administrator.compaction: 3,
    Administrator.rollback: 1,
}
