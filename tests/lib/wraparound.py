"""Advances the transaction IDs of a running server, which must have no standby, so that they wrap around in seconds."""

from __future__ import annotations

import subprocess

import psycopg
from bare import Bare
from stack import PG_HOME, REPO, Stack

STEP = 800_000_000


def install_xid_skipping(site: Stack | Bare, db: psycopg.Connection) -> None:
    # The headers of conda's PostgreSQL include a file that newer C libraries lack.
    (site.dir / "xlocale.h").write_text("#include <locale.h>\n")
    headers = [f"-I{path}" for path in (PG_HOME / "include/server", PG_HOME / "include", site.dir)]
    subprocess.run(["cc", "-shared", "-fPIC", "-D_GNU_SOURCE", *headers, "-o", site.dir / "xid.so", REPO / "tests/data/next_xid.c"], check=True)
    db.execute(f"CREATE FUNCTION skip_xids(bigint) RETURNS void LANGUAGE c AS '{site.dir}/xid.so'")
    db.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")


def skip_xids(site: Stack | Bare, db: psycopg.Connection) -> None:
    """Skips about a fifth of all IDs, and freezes every database as autovacuum would have."""
    db.execute(f"SELECT skip_xids({STEP})")
    for (name,) in db.execute("SELECT datname FROM pg_database").fetchall():
        with site.connect(dbname=name) as each:
            each.execute("SELECT pg_current_xact_id()")
            each.execute("VACUUM (FREEZE)")
