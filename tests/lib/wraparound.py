"""Advances the transaction IDs of a running server, which must have no standby, so that they wrap around in seconds."""

from __future__ import annotations

import subprocess

import psycopg
from bare import Bare
from stack import PG_HOME, REPO, Stack, wait_until

EPOCH = 1 << 32
STEP = 800_000_000
# PostgreSQL stops assigning IDs shortly before the oldest unfrozen one has an age of 2^31.
STEP_MAX = 1_500_000_000
# This many IDs can be skipped without freezing, and freezing uses far fewer.
SHORT_STEP = 1_000_000


def install_xid_skipping(site: Stack | Bare, db: psycopg.Connection) -> None:
    # The headers of conda's PostgreSQL include a file that newer C libraries lack.
    (site.dir / "xlocale.h").write_text("#include <locale.h>\n")
    headers = [f"-I{path}" for path in (PG_HOME / "include/server", PG_HOME / "include", site.dir)]
    subprocess.run(["cc", "-shared", "-fPIC", "-D_GNU_SOURCE", *headers, "-o", site.dir / "xid.so", REPO / "tests/data/next_xid.c"], check=True)
    db.execute(f"CREATE FUNCTION public.set_next_xid(bigint) RETURNS void LANGUAGE c AS '{site.dir}/xid.so'")
    db.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")


def next_xid(db: psycopg.Connection) -> int:
    """Returns the next ID with its epoch, without using one."""
    return db.execute("SELECT coldfront._next_transaction_id()").fetchone()[0]


def end_of_epoch(db: psycopg.Connection) -> int:
    return (next_xid(db) // EPOCH + 1) * EPOCH


def skip_xids(site: Stack | Bare, db: psycopg.Connection, count: int = STEP) -> None:
    """Skips about a fifth of all IDs by default, and freezes every database as autovacuum would have."""
    db.execute("SELECT public.set_next_xid(%s)", [next_xid(db) + count])
    _freeze(site, db)


def _freeze(site: Stack | Bare, db: psycopg.Connection) -> None:
    for (name,) in db.execute("SELECT datname FROM pg_database").fetchall():
        with site.connect(dbname=name) as each:
            each.execute("SELECT pg_current_xact_id()")
            each.execute("VACUUM (FREEZE)")


def skip_to(site: Stack | Bare, target: int) -> None:
    """Makes `target`, which includes an epoch, the next ID. All rows are frozen on the way, unless it is short."""

    def is_frozen() -> bool:
        # The snapshot of a background worker can keep a vacuum from freezing everything.
        (age,) = db.execute("SELECT max(age(datfrozenxid)) FROM pg_database").fetchone()
        if age > SHORT_STEP:
            _freeze(site, db)
        return age <= SHORT_STEP

    with site.connect() as db:
        if db.execute("SELECT to_regproc('public.set_next_xid')").fetchone() == (None,):
            install_xid_skipping(site, db)
        assert next_xid(db) <= target, "transaction IDs cannot go back"
        while (distance := target - next_xid(db)) > SHORT_STEP:
            skip_xids(site, db, min(distance - SHORT_STEP, STEP_MAX))
            wait_until("all databases to be frozen", is_frozen)
            # A checkpoint truncates pg_subtrans, which must not span half of all IDs either.
            db.execute("CHECKPOINT")
        db.execute("SELECT public.set_next_xid(%s)", [target - 1])
        # Snapshots follow the last transaction that has ended, and recovery begins at the last checkpoint.
        db.execute("SELECT pg_current_xact_id()")
        db.execute("CHECKPOINT")


def use_xids_until(db: psycopg.Connection, target: int) -> None:
    """Commits ordinary transactions until `target` has been passed. A standby can follow these."""
    while next_xid(db) <= target:
        db.execute("SELECT pg_current_xact_id()")
