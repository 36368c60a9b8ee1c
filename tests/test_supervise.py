"""The supervisor runs the archiver beside the engine where the settings say so."""

from __future__ import annotations

import psutil
import pytest
from archive import Archiver, bound, content, cutoff, make
from probe import is_gone, postmaster, wait_for_engine
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


def archivers(stack) -> list[psutil.Process]:
    found = []
    for child in postmaster(stack).children(recursive=True):
        try:
            if child.name().startswith("coldfront-archi") and child.status() != psutil.STATUS_ZOMBIE:
                found.append(child)
        except psutil.NoSuchProcess:
            continue
    return found


def test_the_archiver_is_supervised(own_stack, tmp_path):
    pg = own_stack
    engine = wait_for_engine(pg).pid
    resting, config = (pg.pg.data / f"{name}.toml" for name in ("resting", "working"))
    resting.write_text('[archiver]\nschedule = "0 0 0 29 2 *"\n')
    # What the URL leaves out is this server's, and the user its own.
    config.write_text(f'[archiver]\nschedule = "* * * * * *"\njobs = 1\ndsn = "postgres:///{pg.pg.dbname}"\n')
    for file in (resting, config):
        file.chmod(0o644)
    with pg.connect() as db:
        db.execute("CREATE SCHEMA sup; SET client_min_messages = warning")
        name = make(db, "sup", "events", [-3, -2, -1, 0], rows=10)
        before = content(db, name)
        archiver = Archiver(pg, tmp_path)
        archiver.call("register", "--table", name, "--hot-period", "1 month")
        db.execute(f"ALTER SYSTEM SET coldfront.config_file = '{resting}'")
        db.execute("ALTER SYSTEM SET coldfront.supervise = 'engine, archiver'")
        db.execute("SELECT pg_reload_conf()")
        idle = wait_until("the archiver to run", lambda: archivers(pg), 20, pg.pg.log)[0]
        db.execute(f"ALTER SYSTEM SET coldfront.config_file = '{config}'")
        db.execute("SELECT pg_reload_conf()")
        first = wait_until("it to follow the setting", lambda: [a for a in archivers(pg) if a.pid != idle.pid], 20, pg.pg.log)[0]
        wait_until("it to archive", lambda: (cutoff(db, "sup", "events") or "").startswith(bound(db, -1)), 60, pg.pg.log)
        assert content(db, name) == before
        first.kill()
        wait_until("it to be started again", lambda: [a for a in archivers(pg) if a.pid != first.pid], 20, pg.pg.log)
        db.execute("ALTER SYSTEM SET coldfront.supervise = 'engine'")
        db.execute("SELECT pg_reload_conf()")
        wait_until("it to be stopped", lambda: not archivers(pg), 20, pg.pg.log)
        assert is_gone(first) and wait_for_engine(pg).pid == engine, "the engine was none of that"
        assert '{"program":"archiver",' in pg.pg.log.read_text()
        db.execute(f"ALTER SYSTEM SET coldfront.local_pg_dsn = '{archiver.dsn}'")
        assert archiver.dsn not in pg.pg.log.read_text()
