"""Runs many writers on three servers without faults. Every row must appear once, and no writer may fail or starve.

    crowd.py [--seconds N] [--writers N]

Each writer inserts into one of two tables. The writers of a table take turns, so each of them commits about once while a
transaction waits. Three times as many commits are starvation. Unlike a time, that number does not grow when the machine
stalls. The last line reports the latencies and the number of problems. The exit status is 1 if there were any.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

from leave import leave  # noqa: E402
from mesh import Mesh  # noqa: E402
from probe import create  # noqa: E402
from stack import LOCAL, wait_until  # noqa: E402

SERVERS, TABLES = 3, ["crowd.a", "crowd.b"]


class Crowd:
    def __init__(self, mesh: Mesh) -> None:
        self.mesh, self.done = mesh, threading.Event()
        self.rows: dict[str, list[tuple[int, int, int]]] = {table: [] for table in TABLES}
        self.seconds: list[float] = []
        # The number of commits to its table during each transaction.
        self.waits: list[int] = []
        self.errors: Counter[str] = Counter()

    def write(self, server: int, writer: int) -> None:
        table, n = TABLES[writer % len(TABLES)], 0
        with self.mesh.connect(server) as db:
            while not self.done.is_set():
                n, began, commits_before = n + 1, time.monotonic(), len(self.rows[table])
                try:
                    db.execute(f"INSERT INTO {table} VALUES (%s, %s, %s)", (server, writer, n))
                except psycopg.Error as error:
                    self.errors[error.sqlstate or "connection lost"] += 1
                    continue
                self.seconds.append(time.monotonic() - began)
                # The first transaction of a session also connects to the engine and the catalog.
                if n > 1:
                    self.waits.append(len(self.rows[table]) - commits_before)
                self.rows[table].append((server, writer, n))

    def wrong(self) -> list[str]:
        told = [f"{times} × {state}" for state, times in self.errors.items()]
        for server in range(SERVERS):
            with self.mesh.connect(server) as db:
                for table, rows in self.rows.items():
                    if sorted(db.execute(f"SELECT * FROM {table}").fetchall()) != sorted(rows):
                        told.append(f"server {server + 1} does not have exactly the acknowledged rows in {table}")
        rivals = max(len({row[:2] for row in rows}) for rows in self.rows.values())
        if max(self.waits) > 3 * rivals:
            told.append(f"a transaction waited for {max(self.waits)} commits, but its table has only {rivals} writers")
        return told


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--seconds", type=float, default=600)
    options.add_argument("--writers", type=int, default=4, help="the number of writers per server")
    chosen = options.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="crowd-", dir=LOCAL))
    directory.chmod(0o755)
    with Mesh(directory, SERVERS) as mesh:
        with mesh.connect(0) as db:
            db.execute("CREATE SCHEMA crowd")
            for table in TABLES:
                create(db, *table.split("."), "server int, writer int, n int")
        for server in range(SERVERS):
            with mesh.connect(server) as db:
                wait_until("the tables to appear", lambda db=db: all(db.execute("SELECT to_regclass(%s)", [table]).fetchone()[0] for table in TABLES))
        crowd = Crowd(mesh)
        writers = [threading.Thread(target=crowd.write, args=(server, writer)) for server in range(SERVERS) for writer in range(chosen.writers)]
        for writer in writers:
            writer.start()
        time.sleep(chosen.seconds)
        crowd.done.set()
        for writer in writers:
            writer.join()
        told = crowd.wrong()
        mesh.stack.keep = bool(told)
    for sentence in told:
        print(sentence)
    took = f"{statistics.median(crowd.seconds) * 1000:.0f} ms each, {max(crowd.seconds) * 1000:.0f} ms at most"
    took += f", up to {max(crowd.waits)} commits in a wait"
    print(f"crowd: {len(crowd.seconds)} transactions, {took}, {len(told)} problems")
    return 1 if told else 0


if __name__ == "__main__":
    leave(main())
