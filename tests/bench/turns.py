"""Measures the cost of mesh write locks, and the gain from uploading before the lock is taken.

    turns.py [locks|uploads|all]      BENCH_SECONDS for each measurement of throughput

locks    compares the locks with a single server, and with writers that rely only on the catalog's compare-and-swap.
uploads  compares bulk writers with and without coldfront.iceberg_async_parquet, in alternating rounds. The store's
         packets are delayed by 30 ms per round trip, in a private network namespace, which needs root.

Three servers on one machine, with one catalog and one object store. Prints a table and a line of ratios, and writes JSON
under .local/bench/.
"""

from __future__ import annotations

import os
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import psycopg
from bench import LOCAL, SECONDS, alternate, report
from mesh import Mesh
from network import far_away, inside, ip
from probe import create
from stack import wait_until

SERVERS, WRITERS, CLAIMS = 3, 2, 200
ROUND_TRIP_S = 0.030
LOAD_ROWS = int(os.environ.get("BENCH_LOAD_ROWS", 50_000))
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


def share(mesh: Mesh, table: str, columns: str, servers: int = SERVERS) -> None:
    with mesh.connect(0) as db:
        create(db, "public", table, columns)
    for server in range(servers):
        with mesh.connect(server) as db:
            wait_until("the table", lambda db=db: db.execute("SELECT to_regclass(%s)", [table]).fetchone()[0])


def load(mesh: Mesh, servers: int, setting: str) -> float:
    """Returns the rows per second that six writers, spread over some of the servers, load into a new table."""
    table = f"loaded_{time.monotonic_ns()}"
    share(mesh, table, "id bigint, ts timestamptz, amount double precision, note text", servers)
    start = threading.Barrier(SERVERS * WRITERS + 1)

    def write(server: int) -> int:
        with mesh.connect(server, options=f"-c coldfront.iceberg_async_parquet={setting}") as session:
            try:
                session.execute(f"SELECT count(*) FROM {table}")
            finally:
                start.wait()
            rows, end = 0, time.monotonic() + SECONDS / 2
            while time.monotonic() < end:
                rows += session.execute(f"INSERT INTO {table} TABLE source").rowcount
            return rows

    with ThreadPoolExecutor(SERVERS * WRITERS) as pool:
        written = pool.map(write, [writer % servers for writer in range(SERVERS * WRITERS)])
        start.wait()
        began, _ = time.monotonic(), psutil.cpu_percent()
        rows = sum(written)
    seconds, busy = time.monotonic() - began, psutil.cpu_percent()
    with mesh.connect(0) as db:
        assert db.execute(f"SELECT count(*) FROM {table}").fetchone() == (rows,)
    load_ms = seconds * LOAD_ROWS / rows * 1000
    print(f"servers: {servers}, async: {setting:3} {rows / seconds:9.0f} rows/s, one load every {load_ms:.0f} ms, CPUs {busy:3.0f}% busy", flush=True)
    return rows / seconds


def compare(mesh: Mesh, servers: int, where: str) -> dict:
    first, last = alternate(lambda: load(mesh, servers, "on"), lambda: load(mesh, servers, "off"))
    what = f"six bulk writers on {where}, uploading first"
    return {"what": what, "against": "locking first", "ratio": first / last, "goal": 3.0, "ours_per_s": first, "other_per_s": last}


def uploads() -> list[dict]:
    with inside(None):
        ip("link set lo up")
        # Automatic compaction would hold the write lock during some of the rounds.
        settings = {"coldfront.drain_ms": "10s", "coldfront.auto_maintenance": "off"}
        with Mesh(LOCAL / "bench" / f"uploads-{os.getpid()}", SERVERS, **settings) as mesh:
            weed = mesh.stack.weed
            secret = [weed.access_key, weed.secret_key, f"http://{far_away(weed.ports['s3'], ROUND_TRIP_S)}", weed.region]
            for server in range(SERVERS):
                with mesh.connect(server) as db:
                    db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", secret)
                    db.execute(f"""CREATE TABLE source AS SELECT g AS id, timestamptz '2025-01-01' + g * interval '1 s' AS ts, random() AS amount,
                                   md5(g::text) AS note FROM generate_series(1::bigint, {LOAD_ROWS}) AS g""")
                    db.execute("VACUUM ANALYZE source")
            on_three = compare(mesh, SERVERS, "three servers")
            with mesh.connect(0) as db:
                db.execute("SELECT coldfront.mesh_leave()")
            return [on_three, compare(mesh, 1, "one server")]


def locks() -> list[dict]:
    with Mesh(LOCAL / "bench" / f"mesh-{os.getpid()}", SERVERS) as mesh:
        share(mesh, "t", "server int")
        of_three, (turns, _) = claim(mesh), commits(mesh)
        for server in range(SERVERS):
            with mesh.connect(server) as db:
                db.execute("SELECT coldfront.mesh_leave()")
        of_one, (swaps, refused) = claim(mesh), commits(mesh)
    return [
        {"what": "write lock on a single server, ms", "against": "no lock", "ratio": of_one, "goal": 0.2},
        {"what": "write lock on three servers, ms", "against": "no lock", "ratio": of_three, "goal": None},
        {"what": "INSERTs a second, six writers on three servers", "against": f"compare-and-swap, {refused:.0f} refused", "ratio": turns / swaps,
         "goal": None, "ours_per_s": turns, "other_per_s": swaps},
    ]  # fmt: skip


def main() -> int:
    parts = {"locks": [locks], "uploads": [uploads], "all": [locks, uploads]}.get(sys.argv[1] if sys.argv[1:] else "all")
    if parts is None:
        sys.exit(__doc__)
    results = [result for part in parts for result in part()]
    report(results, "mesh")
    print("turns: " + "; ".join(f"{result['what']}: {result['ratio']:.2f}" for result in results))
    return 0


if __name__ == "__main__":
    sys.exit(main())
