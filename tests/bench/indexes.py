"""Measures how an index on cold rows scales: the time of a lookup, and the time and the engine's peak memory of the build.

    indexes.py      BENCH_ROWS rows (2 million) in 36 files, and then ten times the rows and files

The keys are scattered over all files, so that pruning cannot help. Each size gets a server of its own, which is restarted
without its index files before the build. Lookups are prepared statements of one pgbench session, with a warm cache.
"""

from __future__ import annotations

import os
import re
import shutil
import time
from pathlib import Path

from bench import LOCAL, SECONDS, Bare, report

ROWS = int(os.environ.get("BENCH_ROWS", 2_000_000))
FILES = 36
# The factor has no divisor in common with the modulus, so the keys are distinct.
KEY = "{} * 2654435761 % 4294967296"


def peak_mib(bare: Bare) -> float:
    (engine,) = (child for child in bare.pg.daemon.process().children(recursive=True) if child.name().startswith("coldfront-engin"))
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{engine.pid}/status").read_text())[1]) / 1024


def build(bare: Bare, memory_limit_mb: int) -> tuple[float, float]:
    """Returns the time and the peak memory. The cache takes an eighth of the limit, and fills with the files that are read."""
    with bare.connect() as db:
        db.execute(f"ALTER SYSTEM SET coldfront.engine_memory_limit_mb = {memory_limit_mb}")
    bare.pg.stop()
    shutil.rmtree(bare.pg.data / "coldfront/pgsql_tmp/index")
    bare.pg.start()
    with bare.connect() as db:
        began = time.perf_counter()
        db.execute("SELECT coldfront.prewarm('by_id')")
        return time.perf_counter() - began, peak_mib(bare)


def measure(rows: int, files: int) -> dict[str, float]:
    with Bare(LOCAL / "bench" / f"indexes-{os.getpid()}-{rows}", **{"coldfront.auto_maintenance": "off"}) as bare:
        with bare.connect() as db:
            db.execute("CREATE TABLE t (id bigint, part integer, v integer) USING iceberg WITH (partition_by = 'part')")
            db.execute(f"INSERT INTO t SELECT {KEY.format('i')}, i * {files} / {rows}, i % 1000 FROM (SELECT generate_series(0::bigint, {rows - 1})) AS s (i)")
            db.execute("CREATE INDEX by_id ON t (id); ANALYZE t")
        found = {"build with an 8 MiB cache, MiB": build(bare, 64)[1]}
        found["build, s"], found["build, MiB"] = build(bare, 0)
        script = bare.run_dir / "lookup.sql"
        script.write_text(f"\\set id {KEY.format(f'random(0, {rows - 1})')}\nSELECT * FROM t WHERE id = :id \\gset\n")
        address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname={bare.pg.dbname}"
        done = bare.pg.tool("pgbench", "-n", "-M", "prepared", "-T", str(SECONDS), "-f", str(script), address)
        found["lookup, ms"] = 1000 / float(re.search(r"tps = ([\d.]+)", done.stdout)[1])
    print(f"{rows} rows in {files} files: " + "; ".join(f"{name}: {value:.3f}" for name, value in found.items()), flush=True)
    return found


def main() -> None:
    os.umask(0o022)
    small, large = measure(ROWS, FILES), measure(10 * ROWS, 10 * FILES)
    goals = {"lookup, ms": 1 / 1.5, "build, MiB": 1.0}
    report([{"what": name, "against": "ten times the rows", "ratio": small[name] / large[name], "goal": goal} for name, goal in goals.items()], "indexes")
    print("at ten times the rows and files: " + "; ".join(f"{name}: {large[name] / small[name]:.2f} times" for name in small))


if __name__ == "__main__":
    main()
