"""A PostgreSQL cluster with the embedded lake, which needs no REST catalog or object store."""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
from pathlib import Path

import fresh_cluster
import psycopg
from probe import Running, waits_for
from stack import Postgres, discard

INSTALL = "CREATE EXTENSION IF NOT EXISTS coldfront"


class Bare:
    """`with Bare(directory) as bare: bare.connect()`; its directory is kept when that fails."""

    def __init__(self, directory: Path, **settings: str) -> None:
        self.dir, self.keep = directory, False
        self.dir.mkdir(parents=True, exist_ok=True)
        name = hashlib.sha256(str(directory.resolve()).encode()).hexdigest()[:12]
        # A socket's name may not be long, whatever the directory's is.
        self.run_dir = Path("/tmp") / f"coldfront-{os.geteuid()}-{name}"
        self.pg = Postgres(directory / "pg", self.run_dir, {}, settings)

    @property
    def warehouse(self) -> Path:
        return self.pg.data / "coldfront/warehouse"

    def connect(self, **options: object) -> psycopg.Connection:
        return self.pg.connect(**options)

    def files(self) -> set[str]:
        """Everything in the warehouse, relative to it."""
        return {str(path.relative_to(self.warehouse)) for path in self.warehouse.rglob("*") if path.is_file()}

    def kill_after_commit_record(self, statement: str) -> None:
        """Runs a statement and kills the server between its commit record and the work that follows a commit."""
        self.pg.stop()
        # The COMMIT writes its record and then waits for a standby that does not exist.
        self.pg.settings["synchronous_standby_names"] = "absent"
        self.pg.start()
        del self.pg.settings["synchronous_standby_names"]
        with self.connect() as watcher:
            waits_for(watcher, Running(self.connect(), statement).pid, "SyncRep")
        self.pg.kill()

    def __enter__(self) -> Bare:
        self.run_dir.mkdir(exist_ok=True)
        if self.pg.account is not None:
            os.chown(self.run_dir, self.pg.account.pw_uid, self.pg.account.pw_gid)
        fresh_cluster.init(self.pg)
        self.pg.start()
        self.pg.ensure_database()
        with self.connect() as db:
            if not (self.pg.data / "standby.signal").exists():
                db.execute(INSTALL)
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: object) -> None:
        self.pg.kill()
        shutil.rmtree(self.run_dir, ignore_errors=True)
        if kind is None and not self.keep:
            discard(self.dir)
        else:
            print(f"cluster kept in {self.dir}", file=sys.stderr)
