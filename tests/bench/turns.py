"""Measures the cost of mesh write locks, compared with a single server and with writers that rely only on the
catalog's compare-and-swap.

    turns.py      BENCH_SECONDS for each measurement of throughput

Three servers on one machine, with one catalog and one object store. Prints a table and writes JSON under .local/bench/.
"""

from __future__ import annotations

import os
import statistics
import sys
import threading
import time

import psycopg
from bench import LOCAL, SECONDS, report
from mesh import Mesh
from probe import create
from stack import wait_until

SERVERS, WRITERS, CLAIMS = 3, 2, 200
REFERENCE = '"ice"."public"."t"'


def milliseconds(session: psycopg.Connection, statement: str) -> float:
    """Of a transaction with nothing but this."""
    taken = []
    for _ in range(CLAIMS):
        began = time.perf_counter()
        with session.transaction():
            session.execute(statement)
        taken.append((time.perf_counter() - began) * 1000)
    return statistics.median(taken)


def claim(mesh: Mesh) -> float:
    """What a claim adds to a transaction of the first server."""
    with mesh.connect(0) as session:
        return milliseconds(session, f"SELECT coldfront._claim_iceberg_lock('{REFERENCE}')") - milliseconds(session, "SELECT 1")


def commits(mesh: Mesh) -> tuple[float, float]:
    """INSERTs of one row a second, by writers on all servers, and how many of them were refused and tried again."""
    done, refused, end = [0], [0], time.monotonic() + SECONDS
    counting = threading.Lock()

    def write(server: int) -> None:
        with mesh.connect(server) as session:
            while time.monotonic() < end:
                try:
                    session.execute("INSERT INTO t VALUES (%s)", [server])
                    counter = done
                except psycopg.errors.SerializationFailure:
                    counter = refused
                with counting:
                    counter[0] += 1

    threads = [threading.Thread(target=write, args=(server,)) for server in range(SERVERS) for _ in range(WRITERS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return done[0] / SECONDS, refused[0] / SECONDS


def main() -> int:
    with Mesh(LOCAL / "bench" / f"mesh-{os.getpid()}", SERVERS) as mesh:
        with mesh.connect(0) as db:
            create(db, "public", "t", "server int")
        for server in range(SERVERS):
            with mesh.connect(server) as db:
                wait_until("the table", lambda db=db: db.execute("SELECT to_regclass('t')").fetchone()[0])
        of_three, (turns, _) = claim(mesh), commits(mesh)
        for server in range(SERVERS):
            with mesh.connect(server) as db:
                db.execute("SELECT coldfront.mesh_leave()")
        of_one, (swaps, refused) = claim(mesh), commits(mesh)
    report([
        {"what": "write lock on a single server, ms", "against": "no lock", "ratio": of_one, "goal": 0.2},
        {"what": "write lock on three servers, ms", "against": "no lock", "ratio": of_three, "goal": None},
        {"what": "INSERTs a second, six writers on three servers", "against": f"compare-and-swap, {refused:.0f} refused", "ratio": turns / swaps,
         "goal": None, "ours_per_s": turns, "other_per_s": swaps},
    ], "mesh")  # fmt: skip
    return 0


if __name__ == "__main__":
    sys.exit(main())
