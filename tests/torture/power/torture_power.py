"""Cuts the power while every kind of table is written, tiered and compacted, and verifies that no acknowledged row is lost.

Three quarters of the cuts hit a primary with the default warehouse, its synchronous standby, or both. A failover follows
some of them. The others hit SeaweedFS as docker/compose.yml sets it up, alone or together with its server. Each has a file
system of its own on a loop device, and each round continues from the last. The run stops at the first failure, keeps its
disk images and exits with 1.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import subprocess
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import recovery  # noqa: E402
import twin_load  # noqa: E402
from bare import INSTALL  # noqa: E402
from disk import Disk  # noqa: E402
from stack import LOCAL, Postgres, SeaweedFS, Stack, wait_until  # noqa: E402
from twin_load import TABLES, Load, verify, verify_in_service  # noqa: E402

SETTINGS = {"shared_buffers": "32MB", "max_wal_size": "256MB", "wal_keep_size": "512MB", "wal_level": "replica", "coldfront.drain_ms": "1s"}
# The comparison on the standby can take long, and must not be canceled by the replay.
SETTINGS["max_standby_streaming_delay"] = "-1"
Victim = tuple[Postgres | SeaweedFS, Disk]


class Run:
    def __init__(self, seed: int) -> None:
        self.chance, self.dir = random.Random(seed), LOCAL / "tests" / f"torture_power-{os.getpid()}"
        self.acknowledged: set[int] = set()
        self.lost_canaries = 0

    def cut(self, primary: Postgres, victims: list[Victim]) -> None:
        """Cuts the power of the victims at a random moment of the load. They are left stopped."""
        load = Load(primary, TABLES, self.chance.randrange(1 << 32))
        with load.running(), killed_on_error(primary):
            wait_until("a commit", lambda: load.acknowledged or load.failures, 300)
            time.sleep(self.chance.uniform(0, 8))
            load.is_in_outage = True
            for program, _ in victims:
                process = program.daemon.process()
                process.suspend()
                for child in process.children(recursive=True):
                    with suppress(psutil.NoSuchProcess):
                        child.suspend()
            for _, disk in victims:
                disk.cut()
            for program, _ in victims:
                # The disk fails the removal of the server's lock file, which a power cut would leave too.
                with suppress(OSError):
                    program.kill()
            for program, disk in victims:
                self.lost_canaries += disk.restart()
                # A primary that is still running needs them to finish its statements.
                if all(other is not primary for other, _ in victims):
                    program.start()
        self.acknowledged |= load.acknowledged

    def servers(self, cuts: int) -> Iterator[str]:
        with Disk(self.dir / "first") as primary_disk, Disk(self.dir / "second") as standby_disk:
            primary, standby = (server_on(disk, self.dir) for disk in (primary_disk, standby_disk))
            try:
                primary.init()
                os.sync()
                primary.start()
                primary.ensure_database()
                with primary.connect() as db:
                    db.execute(INSTALL)
                twin_load.create(primary, TABLES)
                follow(primary, standby)
                for kind in itertools.islice(itertools.cycle(["primary", "standby", "both", "primary", "both", "failover"]), cuts):
                    victims = {"primary": [(primary, primary_disk)], "standby": [(standby, standby_disk)]}
                    self.cut(primary, victims.get(kind, victims["primary"] + victims["standby"]))
                    if kind == "failover":
                        primary, standby, primary_disk, standby_disk = standby, primary, standby_disk, primary_disk
                        shutil.rmtree(standby.data)
                        primary.start(300)
                        # A statement could be canceled by the WAL that the server is still replaying.
                        primary.tool("pg_ctl", "promote", "--timeout=300", "-D", str(primary.data))
                        follow(primary, standby)
                    primary.start(300)
                    standby.start(300)
                    with primary.connect() as db:
                        recovery.wait_for_replay(db, standby)
                    verify(primary, TABLES, self.acknowledged)
                    verify(standby, TABLES, self.acknowledged)
                    yield kind
                verify_in_service(primary, TABLES, self.acknowledged)
            finally:
                primary.kill()
                standby.kill()

    def store(self, cuts: int) -> Iterator[str]:
        self.acknowledged = set()
        with Disk(self.dir / "store") as store_disk, Disk(self.dir / "server") as server_disk:
            stack = Stack(self.dir / "stack", SETTINGS)
            stack.weed.dir.mkdir()
            stack.weed.dir, stack.pg.data = store_disk.path, server_disk.path / "data"
            # This is what the service sync-volume does.
            (store_disk.path / "data").mkdir()
            subprocess.run(["chattr", "+S", store_disk.path / "data"], check=True)
            with stack:
                os.sync()
                twin_load.create(stack.pg, TABLES)
                for kind in itertools.islice(itertools.cycle(["store", "store and server"]), cuts):
                    self.cut(stack.pg, [(stack.weed, store_disk), (stack.pg, server_disk)][: 1 if kind == "store" else 2])
                    stack.weed.start()
                    stack.pg.start(300)
                    forget_cache(stack.pg)
                    verify(stack.pg, TABLES, self.acknowledged)
                    yield kind
                verify_in_service(stack.pg, TABLES, self.acknowledged)


@contextmanager
def killed_on_error(server: Postgres) -> Iterator[None]:
    """The load cannot end while its commits wait for a standby or a store that was not started again."""
    try:
        yield
    except Exception:
        with suppress(OSError):
            server.kill()
        raise


def server_on(disk: Disk, directory: Path) -> Postgres:
    """The log and the sockets stay outside the disk."""
    home = directory / f"{disk.path.name}-home"
    home.mkdir()
    server = Postgres(home, Path("/tmp"), {}, dict(SETTINGS))
    if server.account is not None:
        os.chown(home, server.account.pw_uid, server.account.pw_gid)
    server.data = disk.path / "data"
    return server


def follow(primary: Postgres, standby: Postgres) -> None:
    """Makes a new synchronous standby."""
    primary.tool("pg_basebackup", "-h", "127.0.0.1", "-p", str(primary.port), "-U", primary.user, "-c", "fast", "-R", "-D", str(standby.data))
    standby.start(300)
    with primary.connect() as db:
        db.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        db.execute("SELECT pg_reload_conf()")
        wait_until("a synchronous standby", lambda: db.execute("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'").fetchone())


def forget_cache(server: Postgres) -> None:
    """The engine's cache would hide an object that the store has lost."""
    server.stop()
    shutil.rmtree(server.data / "coldfront/pgsql_tmp", ignore_errors=True)
    server.start(300)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cuts", type=int, default=200)
    parser.add_argument("--only", choices=["servers", "store"], help="give all cuts to one of the two parts")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("mounting loop devices needs root")
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    run, passed, failures = Run(options.seed), Counter(), 0
    of_store = {"servers": 0, "store": options.cuts, None: options.cuts // 4}[options.only]
    try:
        for part, cuts in (run.servers, options.cuts - of_store), (run.store, of_store):
            for kind in part(cuts) if cuts else []:
                passed[kind] += 1
                print(f"cut {passed.total()}, {kind}: all {len(run.acknowledged)} acknowledged transactions are there", flush=True)
        assert run.lost_canaries >= options.cuts / 2, "the cuts have not lost unsynced writes"
        shutil.rmtree(run.dir)
    except Exception:
        traceback.print_exc()
        print(f"disks kept in {run.dir}", file=sys.stderr)
        failures = 1
    kinds = ", ".join(f"{kind}: {count}" for kind, count in passed.items())
    counts = f"{passed.total()} of {options.cuts} cuts ({kinds}), {run.lost_canaries} unsynced files lost"
    print(f"torture of power: {counts}, {failures} failures, seed {options.seed}")
    return failures


if __name__ == "__main__":
    sys.exit(main())
