"""Runs the tar archive from a read-only directory, as the guide describes it, with a PostgreSQL that has no file of ColdFront."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import moved_postgres
import psycopg
import pytest
import stack
from bare import Bare
from conftest import SCRATCH
from stack import REPO, wait_until
from stored import pretend_release

pytestmark = [pytest.mark.coldfront, pytest.mark.postgres(18, "extension_control_path")]
GUIDE = (REPO / "docs/guides/install.md").read_text()
MAINTENANCE = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}


def guide_lines(start: str, opt: Path) -> list[str]:
    lines = re.findall(rf"^{start}.*", GUIDE, flags=re.MULTILINE)
    assert lines, start
    return [line.replace("/opt", str(opt)) for line in lines]


@pytest.fixture(scope="module")
def opt() -> Iterator[Path]:
    """Stands for /opt, with the unpacked archive."""
    made = SCRATCH / f"tar-{os.getpid()}"
    options = {"OUT": str(made), "FORMATS": "tar", "COMPRESSION": "none"}
    subprocess.run([REPO / "ops/package/package.sh"], env=os.environ | options, check=True)
    subprocess.run(["sh", "-ec", *guide_lines("tar ", made)], cwd=made, check=True)
    subprocess.run(["chmod", "-R", "a-w", made], check=True)
    yield made
    subprocess.run(["chmod", "-R", "u+w", made], check=True)
    shutil.rmtree(made)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Bare:
    """A server that is not started yet, in a plain installation of its own."""
    bare = Bare(SCRATCH / f"{request.node.name}-{os.getpid()}", fsync="off", **MAINTENANCE)
    home = bare.dir / "postgresql"
    moved_postgres.install(home)
    bare.pg.home = home
    monkeypatch.setattr(stack, "PG_HOME", home)
    monkeypatch.setattr(bare.pg, "extension_installed", lambda: True)
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=os.pathsep)
    return bare


def tier_and_compact(server: Bare, db: psycopg.Connection) -> None:
    """This needs all three programs, and DuckDB's extensions."""

    def wait_for(query: str) -> None:
        wait_until(query, lambda: db.execute(query).rowcount > 0, 120, server.pg.log)

    for (directory,) in db.execute("SELECT setting FROM pg_config WHERE name IN ('BINDIR', 'PKGLIBDIR', 'SHAREDIR')"):
        assert Path(directory).is_relative_to(server.dir.resolve())
    db.execute("CREATE TABLE t (id int PRIMARY KEY, at timestamptz NOT NULL)")
    db.execute("INSERT INTO t SELECT i, CASE WHEN i <= 900 THEN '2020-01-01' ELSE now() END FROM generate_series(1, 1000) AS i")
    db.execute("CALL coldfront.tier_table('t', time_column => 'at', hot_period => '90 days')")
    # The next pass resets rows_moved.
    wait_for("""SELECT FROM coldfront.tiering_progress WHERE phase = 'done' AND (SELECT count(*) FROM coldfront_cold."public.t") = 900""")
    db.execute("DELETE FROM t WHERE id <= 400")
    db.execute("SELECT coldfront.drain('t')")
    wait_for("SELECT FROM coldfront.snapshots('t') WHERE operation = 'replace'")
    assert db.execute("SELECT id FROM t ORDER BY id").fetchall() == [(i,) for i in range(401, 1001)]
    assert db.execute("SELECT count(*) FROM coldfront.query('FROM ice.public.t')").fetchone() == (500,)
    assert db.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall() == []


@pytest.mark.slow
def test_the_archive_works_through_search_paths(opt: Path, server: Bare) -> None:
    server.pg.settings.update(re.fullmatch(r"(\w+) = '(.*)'", line).groups() for line in guide_lines(r"\w+_path = ", opt))
    with server, server.connect() as admin:
        admin.execute("CREATE DATABASE released")
        with server.connect(dbname="released", options="-c search_path=public") as db:
            db.execute("CREATE EXTENSION coldfront")
            pretend_release(db)
            # This is what the databases of the releases have stored.
            db.execute("UPDATE pg_proc SET probin = '$libdir/coldfront' WHERE probin LIKE '%coldfront'")
            db.execute("ALTER EXTENSION coldfront UPDATE")
            tier_and_compact(server, db)


@pytest.mark.slow
def test_the_archive_works_through_symbolic_links(opt: Path, server: Bare) -> None:
    assert Path(subprocess.check_output(["pg_config", "--pkglibdir"], text=True)).is_relative_to(server.dir.resolve())
    subprocess.run(["sh", "-ec", "\n".join(guide_lines("ln ", opt))], check=True)
    with server, server.connect() as db:
        tier_and_compact(server, db)
