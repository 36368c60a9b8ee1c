"""Several PostgreSQL servers that share the same tables through one catalog and one object store."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import fresh_cluster
import psutil
import psycopg
import versions
from stack import Postgres, Stack, wait_until


class Mesh:
    """`with Mesh(directory, 3) as mesh: mesh.connect(0)`: a stack with more servers, which have joined each other."""

    def __init__(self, directory: Path, servers: int, **settings: str):
        self.settings = {
            "fsync": "off", "wal_retrieve_retry_interval": "200ms", "shared_buffers": "64MB", "coldfront.drain_ms": "1s",
            # A slow machine is no dead one; who tests that sets less.
            "wal_level": "logical", "coldfront.peer_alive_window_ms": "60s", "coldfront.engine_wait_ms": "60s", **settings,
        }  # fmt: skip
        self.stack = Stack(directory, settings=self.settings)
        state = self.stack.state
        self.servers = [self.stack.pg]
        self.copies: list[Postgres] = []
        for number in range(2, servers + 1):
            own = state.setdefault(f"server_{number}", {})
            given = {**self.stack.coldfront_settings(), **self.settings}
            self.servers.append(Postgres(self.stack.dir / f"pg{number}", self.stack.run_dir, own, given))
        for number, server in enumerate(self.servers, 1):
            server.settings = {
                **server.settings,
                "coldfront.node": str(number),
                "coldfront.loopback_dsn": f"host={self.stack.run_dir} port={server.port} dbname={server.dbname} user={server.user}",
            }

    def start(self) -> Mesh:
        versions.require(17, "a mesh")
        for server in self.servers:
            fresh_cluster.init(server)
        self.stack.start()
        for server in self.servers[1:]:
            server.start()
            server.ensure_database()
            with server.connect() as db:
                db.execute("CREATE EXTENSION IF NOT EXISTS coldfront")
        self.join()
        return self

    def names(self) -> list[tuple[str, str]]:
        """What each server is called, and how to reach it."""
        return [(f"server{n}", f"host=127.0.0.1 port={s.port} dbname={s.dbname} user={s.user}") for n, s in enumerate(self.servers, 1)]

    def join(self) -> None:
        for at in range(len(self.servers)):
            with self.connect(at) as db:
                for name, dsn in self.names():
                    db.execute("SELECT coldfront.mesh_join(%s, %s)", [name, dsn])
        self.settle()

    def join_all(self, server: int, member: int) -> None:
        """Joins a server to the whole mesh, given one member."""
        with self.connect(server) as db:
            db.execute("SELECT coldfront.mesh_join_all(%s, %s, %s, %s)", [*self.names()[member], *self.names()[server]])

    def settle(self) -> None:
        """Waits until no server reports trouble."""
        for at, server in enumerate(self.servers):
            with self.connect(at) as db:
                wait_until(f"server {at + 1} to be well connected", lambda db=db: not self.troubles(db), 60, server.log)

    def copy(self, server: int, *options: str) -> Postgres:
        """Takes a base backup, which has a port of its own and is not started. With -R it is a standby."""
        original = self.servers[server]
        self.copies.append(copy := original.base_backup(str(self.stack.pg.dir / f"copy{len(self.copies)}"), "--no-sync", "--no-manifest", *options))
        copy.settings["coldfront.loopback_dsn"] = original.settings["coldfront.loopback_dsn"].replace(f"port={original.port}", f"port={copy.port}")
        copy.variables = original.variables
        return copy

    def fail_over(self, server: int, standby: Postgres) -> Postgres:
        """Kills a server, promotes its standby at the same address, and returns the former primary."""
        former = self.servers[server]
        former.kill()
        standby.stop(signal.SIGQUIT)
        standby.port, former.port = former.port, standby.port
        standby.settings, former.settings = former.settings, standby.settings
        standby.start()
        with standby.connect() as db:
            db.execute("SELECT pg_promote()")
        self.servers[server] = standby
        self.copies.append(former)
        return former

    def rebuild(self, server: int) -> None:
        """Replaces a server with an empty one at the same address, which has not joined the others."""
        lost = self.servers[server]
        lost.kill()
        shutil.rmtree(lost.data)
        lost.start()
        lost.ensure_database()
        with lost.connect() as db:
            db.execute("CREATE EXTENSION coldfront")

    def lose_slot(self, server: int, peer: int) -> None:
        """Makes a server invalidate the slot of a peer, which is stopped meanwhile."""
        self.servers[peer].stop(signal.SIGQUIT)
        with self.connect(server) as db:
            db.execute("ALTER SYSTEM SET max_slot_wal_keep_size = 0")
            db.execute("SELECT pg_reload_conf()")

            def is_lost() -> bool:
                db.execute("SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal(); CHECKPOINT")
                return db.execute("SELECT wal_status = 'lost' FROM pg_replication_slots WHERE slot_name = coldfront._slot_name(%s)", [peer + 1]).fetchone()[0]

            wait_until("the slot to be invalidated", is_lost)
            db.execute("ALTER SYSTEM RESET max_slot_wal_keep_size")
            db.execute("SELECT pg_reload_conf()")

    @staticmethod
    def troubles(db: psycopg.Connection) -> list[tuple]:
        return db.execute("SELECT name, trouble FROM coldfront.mesh_status() WHERE trouble IS NOT NULL").fetchall()

    def connect(self, server: int, **kwargs) -> psycopg.Connection:
        return self.servers[server].connect(**kwargs)

    def family(self, server: int) -> list[psutil.Process]:
        process = self.servers[server].daemon.process()
        return [process, *process.children(recursive=True)] if process else []

    def pause(self, server: int) -> list[psutil.Process]:
        """Stops a server and its engine where they are; `resume` takes what this returns."""
        family = self.family(server)
        for process in family:
            try:
                process.suspend()
            except psutil.NoSuchProcess:
                pass
        return family

    @staticmethod
    def resume(family: list[psutil.Process]) -> None:
        for process in family:
            try:
                process.resume()
            except psutil.NoSuchProcess:
                pass

    def __enter__(self) -> Mesh:
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        for server in {*self.servers, *self.copies} - {self.stack.pg}:
            server.kill()

    def __exit__(self, kind, error, trace) -> None:
        self.stop()
        self.stack.__exit__(kind, error, trace)
