"""Repeatedly kills, pauses, disconnects or cancels a process while three servers write one table.

    torture.py [--rounds N] [--seed S] [--victims V,…] [--path lake|wal]

Each round has one victim and two writers per server. The writers insert rows in transactions of one or two
statements, some of which also increment a shared row. Every writer must finish. Every server must then have each
acknowledged row exactly once, and no others except those of an interrupted COMMIT. The shared row must reflect
every increment. A conflict is an error unless servers were paused or disconnected. The last line reports the
number of failed rounds, and the exit status is 1 if there were any. The seed reproduces the victims and delays.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from leave import leave  # noqa: E402
from mesh import Mesh  # noqa: E402
from probe import create, engine_of  # noqa: E402
from stack import LOCAL, PG_HOME, Postgres, StackError, wait_until  # noqa: E402

SERVERS, WRITERS, TURNS = 3, 2, 4
VICTIMS = ["nobody", "backend", "postmaster", "shutdown", "engine", "stopped", "cancel", "late news", "cut off", "compactor"]
# A server that nobody hears of for so long is passed over. What it wrote meanwhile may meet others' in the catalog.
SILENT = ["stopped", "cut off"]
PATIENCE_S = 300
# A stopped server is taken for dead after this long, and goes on a little later.
WINDOW_MS, STOPPED_S = 4_000, 6
CONFLICT = "40001"
SHARED = "server = -1"


class Violation(AssertionError):
    """What must never be seen."""


class Writer(threading.Thread):
    """Adds rows (server, writer, n), and remembers what it was told of each."""

    def __init__(self, mesh: Mesh, server: int, number: int, seed: str):
        super().__init__(daemon=True)
        self.mesh, self.server, self.number, self.rng = mesh, server, number, random.Random(seed)
        self.acknowledged: set[tuple[int, int, int]] = set()
        self.in_doubt: set[tuple[int, int, int]] = set()
        self.additions = self.additions_in_doubt = 0
        self.errors: Counter[str] = Counter()
        self.pid = 0

    def connect(self) -> psycopg.Connection:
        session = wait_until("the server to come back", lambda: self.mesh.connect(self.server, autocommit=False), PATIENCE_S)
        self.pid = session.info.backend_pid
        return session

    def run(self) -> None:
        session, n = self.connect(), 0
        while len(self.acknowledged) < TURNS:
            rows = {(self.server, self.number, n + i) for i in range(self.rng.choice([1, 1, 2]))}
            n, commits, adds = n + len(rows), False, self.rng.random() < 0.3
            try:
                if adds:
                    session.execute(f"UPDATE torture.t SET n = n + 1 WHERE {SHARED}")
                for row in rows:
                    session.execute("INSERT INTO torture.t VALUES (%s, %s, %s)", row)
                commits = True
                session.commit()
                self.acknowledged |= rows
                self.additions += adds
            except psycopg.Error as error:
                lost = session.closed or error.sqlstate in (None, "08007", "58000")
                self.errors[error.sqlstate or "connection lost"] += 1
                if commits and lost:
                    self.in_doubt |= rows
                    self.additions_in_doubt += adds
                try:
                    session.rollback()
                except psycopg.Error:
                    session.close()
                    session = self.connect()
        session.close()


def signal_backend(server: Postgres, pid: int, number: int) -> None:
    """Only a child of that server: the backend may have ended, and its number be another process's."""
    process = server.daemon.process()
    for child in process.children() if process else []:
        if child.pid == pid:
            child.send_signal(number)


def part(servers: list[Postgres], seconds: float) -> None:
    """What these would hear of the others waits for so long."""
    workers = [child for server in servers for child in server.daemon.process().children() if "replication apply worker" in "".join(child.cmdline())]
    for worker in workers:
        worker.suspend()
    time.sleep(seconds)
    for worker in workers:
        worker.resume()


def compact(server: Postgres) -> None:
    """Whatever there is."""
    environment = {**os.environ, "COLDFRONT_COMPACTOR_DSN": f"postgres://{server.user}@127.0.0.1:{server.port}/{server.dbname}"}
    program = [PG_HOME / "bin/coldfront-compactor", "run", "--table", "torture.t", "--min-input-files", "2"]
    done = subprocess.run(program, env=environment, capture_output=True, text=True)
    if done.returncode:
        raise Violation(f"the compactor failed: {done.stdout}{done.stderr}")


def strike(mesh: Mesh, victim: str, writers: list[Writer], rng: random.Random) -> None:
    time.sleep(rng.uniform(0.1, 2))
    writer = rng.choice(writers)
    server = mesh.servers[writer.server]
    try:
        if victim == "backend":
            signal_backend(server, writer.pid, signal.SIGKILL)
        elif victim == "cancel":
            signal_backend(server, writer.pid, signal.SIGINT)
        elif victim == "engine":
            found = engine_of(server.daemon.process())
            if found:
                found.kill()
        elif victim == "postmaster":
            server.kill()
            server.start()
        elif victim == "shutdown":
            server.stop(signal.SIGQUIT)
            server.start()
        elif victim == "late news":
            part([server], 1)
        elif victim == "cut off":
            part(rng.choice([[server], mesh.servers]), STOPPED_S)
        elif victim == "compactor":
            compact(server)
        elif victim == "stopped":
            family = mesh.pause(writer.server)
            time.sleep(STOPPED_S)
            mesh.resume(family)
    except psutil.NoSuchProcess:
        pass  # it was quicker


def check(mesh: Mesh, victim: str, writers: list[Writer], path: str) -> None:
    acknowledged, in_doubt = (set().union(*(getattr(w, name) for w in writers)) for name in ("acknowledged", "in_doubt"))
    least = sum(w.additions for w in writers)
    for server in range(SERVERS if path == "wal" else 0):
        with mesh.connect(server) as db:
            db.execute("SELECT coldfront.drain('torture.t')")
    for server in range(SERVERS):
        with mesh.connect(server) as db:
            shared = db.execute(f"SELECT n FROM torture.t WHERE {SHARED}").fetchall()
            if len(shared) != 1 or not least <= shared[0][0] <= least + sum(w.additions_in_doubt for w in writers):
                raise Violation(f"server {server + 1}: the shared row is {shared} after {least} additions")
            found = Counter(db.execute(f"SELECT * FROM torture.t WHERE NOT {SHARED}").fetchall())
        twice, missing = [row for row, times in found.items() if times > 1], acknowledged - set(found)
        unasked = set(found) - acknowledged - in_doubt
        if twice or missing or unasked:
            raise Violation(f"server {server + 1}: twice {sorted(twice)}, missing {sorted(missing)}, not acknowledged {sorted(unasked)}")
    errors = sum((w.errors for w in writers), Counter())
    if errors[CONFLICT] and victim not in SILENT:
        raise Violation(f"{errors[CONFLICT]} conflicts reached a client")


def play(mesh: Mesh, victim: str, seed: str, path: str) -> str:
    rng = random.Random(seed)
    with mesh.connect(0) as db:
        db.execute("CREATE SCHEMA IF NOT EXISTS torture")
        create(db, "torture", "t", "server int, writer int, n int")
        db.execute("INSERT INTO torture.t VALUES (-1, 0, 0)")
        db.execute("SELECT coldfront.set_write_path('torture', 't', %s)", [path])
    for server in range(SERVERS):
        with mesh.connect(server) as db:
            there = "SELECT to_regclass('torture.t') IS NOT NULL AND (to_regclass('coldfront_delta.\"torture.t\"') IS NOT NULL) = (%s = 'wal')"
            wait_until("the table to appear", lambda db=db, there=there: db.execute(there, [path]).fetchone()[0])
    writers = [Writer(mesh, server, number, f"{seed}/{server}/{number}") for server in range(SERVERS) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    strike(mesh, victim, writers, rng)
    for writer in writers:
        writer.join(PATIENCE_S)
    waiting = [f"server {w.server + 1}, {dict(w.errors)}" for w in writers if w.is_alive()]
    if waiting:
        raise Violation(f"writers wait for ever: {waiting}")
    check(mesh, victim, writers, path)
    with mesh.connect(rng.randrange(SERVERS)) as db:
        db.execute("SET client_min_messages = warning; SET lock_timeout = '60s'")
        db.execute("SELECT coldfront.drop_iceberg_table('torture', 't', true)")
    for server in range(SERVERS):
        with mesh.connect(server) as db:
            wait_until("the table to go", lambda db=db: db.execute("SELECT to_regclass('torture.t') IS NULL").fetchone()[0])
    return ", ".join(f"{times} × {state}" for state, times in sum((w.errors for w in writers), Counter()).items())


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=50)
    options.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    options.add_argument("--victims", default=",".join(VICTIMS))
    options.add_argument("--path", choices=["lake", "wal"], default="lake", help="the write path of the table")
    chosen = options.parse_args()
    victims, failed = chosen.victims.split(","), 0
    directory = Path(tempfile.mkdtemp(prefix="torture-mesh-", dir=LOCAL))
    directory.chmod(0o755)
    with Mesh(directory, SERVERS, **{"coldfront.peer_alive_window_ms": str(WINDOW_MS)}) as mesh:
        for number in range(chosen.rounds):
            seed = f"{chosen.seed}/{number}"
            victim = victims[random.Random(seed).randrange(len(victims))]
            began = time.monotonic()
            try:
                outcome = play(mesh, victim, seed, chosen.path) or "no error"
            except (Violation, StackError, psycopg.Error) as error:
                failed += 1
                mesh.stack.keep = True
                print(f"round {number}, {victim}: FAILED: {error}", flush=True)
                break  # what is left would disturb the next
            print(f"round {number}, {victim}: {time.monotonic() - began:.0f} s, {outcome}", flush=True)
    print(f"torture-mesh: {number + 1} rounds, {failed} failed, seed {chosen.seed}")
    return 1 if failed else 0


if __name__ == "__main__":
    leave(main())
