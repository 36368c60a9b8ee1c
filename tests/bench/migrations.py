"""Runs usual migrations on a tiered table and on a heap table, each under a write load.

    migrations.py      BENCH_ROWS ("1000000 10000000"), BENCH_ONLY (a regular expression for the statements)

The wait is the longest transaction of a writer during a migration and in the second after it. The space is the largest growth
of the data directory in that time, with temporary files. It omits the WAL. The migrations build on each other, so a
selection must include what its statements need. The statements of one migration are one transaction. FEW(n) stands for the nth
range of cold rows that is one row short of coldfront.bulk_rows, the largest that goes through PostgreSQL. That needs 100,000 rows.
"""

from __future__ import annotations

import os
import random
import re
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg
from bench import LOCAL, Bare
from probe import postmaster

SIZES = [int(rows) for rows in os.environ.get("BENCH_ROWS", "1000000 10000000").split()]
MB = 1 << 20
TABLE = """
    CREATE TYPE @_state AS ENUM ('new', 'paid');
    CREATE TABLE @_customers AS SELECT generate_series(0, 9999) AS id;
    ALTER TABLE @_customers ADD PRIMARY KEY (id);
    CREATE TABLE @ (id bigint, ts timestamptz NOT NULL, customer int, amount numeric(12,2), code varchar(20), seen timestamp, state @_state, note text);
    INSERT INTO @ SELECT i, now() - interval '730 days' * (1 - i::float8 / {rows}), (hashint8(i) & 2147483647) % 10000, i % 50000 / 100.0,
                         'c' || i % 977, '2020-01-01', CASE i % 100 WHEN 0 THEN 'new' ELSE 'paid' END::@_state, 'order ' || i
                    FROM (SELECT generate_series(1::bigint, {rows})) AS s (i);
    ALTER TABLE @ ADD PRIMARY KEY (id);
    CREATE INDEX ON @ (customer, ts);
    CREATE SEQUENCE @_ids START {rows};
    SELECT nextval('@_ids')"""
MIGRATIONS = [
    "ALTER TABLE @ ADD remark text",
    "ALTER TABLE @ ADD locked boolean NOT NULL DEFAULT false",
    "ALTER TABLE @ ADD tags text[] NOT NULL DEFAULT '{}'",
    "ALTER TABLE @ ADD extra jsonb DEFAULT '{}'",
    "ALTER TABLE @ ADD created timestamptz NOT NULL DEFAULT now()",
    "ALTER TABLE @ ADD twice numeric GENERATED ALWAYS AS (amount * 2) VIRTUAL",
    "ALTER TABLE @ DROP twice",
    "ALTER TABLE @ RENAME remark TO comment",
    "ALTER TABLE @ ALTER locked SET DEFAULT true",
    "ALTER TABLE @ ALTER locked DROP NOT NULL",
    "ALTER TABLE @ ALTER customer SET NOT NULL",
    "ALTER TABLE @ ALTER code TYPE varchar(40)",
    "ALTER TABLE @ ALTER code TYPE text",
    "ALTER TABLE @ ALTER amount TYPE numeric(16,2)",
    "ALTER TABLE @ ALTER seen TYPE timestamptz",
    "ALTER TABLE @ ALTER amount TYPE numeric",
    "ALTER TABLE @ ALTER customer TYPE bigint",
    "ALTER TABLE @ ADD CONSTRAINT @_positive CHECK (amount >= 0) NOT VALID",
    "ALTER TABLE @ VALIDATE CONSTRAINT @_positive",
    "ALTER TABLE @ ADD CONSTRAINT @_known FOREIGN KEY (customer) REFERENCES @_customers NOT VALID",
    "ALTER TABLE @ VALIDATE CONSTRAINT @_known",
    "ALTER TABLE @ DROP CONSTRAINT @_known",
    "CREATE INDEX @_code ON @ (code)",
    "CREATE UNIQUE INDEX CONCURRENTLY @_note ON @ (note)",
    "DROP INDEX CONCURRENTLY @_code",
    "ALTER TYPE @_state ADD VALUE 'void'",
    "ALTER TYPE @_state RENAME VALUE 'new' TO 'open'",
    "ALTER TABLE @ ADD token uuid DEFAULT gen_random_uuid()",
    "UPDATE @ SET comment = 'filled' WHERE id <= (SELECT max(id) / 2 FROM @)",
    "DO $$ BEGIN FOR b IN 1..ROWS / 2 BY 20000 LOOP UPDATE @ SET code = 'x' WHERE id BETWEEN b AND b + 19999; COMMIT; END LOOP; END $$",
    "DELETE FROM @ WHERE id <= (SELECT max(id) / 10 FROM @)",
    "UPDATE @ SET code = 'y' WHERE FEW(0)",
    "ALTER TABLE @ ADD plan text; UPDATE @ SET plan = 'a' WHERE FEW(1); UPDATE @ SET plan = 'b' WHERE FEW(1)",
    "ALTER TABLE @ ADD region text; UPDATE @ SET region = 'eu'; ALTER TABLE @ ALTER region SET DEFAULT 'eu', ALTER region SET NOT NULL",
    "ALTER TABLE @ ADD deleted boolean NOT NULL DEFAULT false; CREATE UNIQUE INDEX @_live ON @ (note) WHERE NOT deleted",
    "ALTER TABLE @ ADD origin text; UPDATE @ SET origin = 'a' WHERE FEW(2); UPDATE @ SET origin = 'b' WHERE FEW(2)",
    "ALTER TABLE @ ADD old_note text; UPDATE @ SET old_note = note, note = upper(note) WHERE FEW(3); UPDATE @ SET note = concat(note, '.') WHERE FEW(3)",
    "ALTER TABLE @ ADD batch int; CREATE TEMP TABLE moved AS SELECT * FROM @ WHERE FEW(4); DELETE FROM @ WHERE FEW(4); INSERT INTO @ TABLE moved",
]


def expand(statement: str, table: str, rows: int, bulk_rows: int) -> str:
    def few(found: re.Match) -> str:
        first = rows // 5 + int(found[1]) * bulk_rows
        return f"id BETWEEN {first} AND {first + bulk_rows - 2}"

    return re.sub(r"FEW\((\d)\)", few, statement).replace("@", table).replace("ROWS", str(rows))


def unnamed_files(bare: Bare) -> Iterator[Path]:
    """Returns the temporary files that the server's processes have open, and that no directory lists."""
    for process in postmaster(bare).children(recursive=True):
        with suppress(OSError, psutil.Error):
            for link in Path(f"/proc/{process.pid}/fd").iterdir():
                target = os.readlink(link)
                if target.startswith(str(bare.pg.data)) and target.endswith(" (deleted)") and "/pg_wal/" not in target:
                    yield link


def used_bytes(bare: Bare) -> int:
    named = (Path(directory, name) for top in ("base", "coldfront") for directory, _, names in os.walk(bare.pg.data / top) for name in names)
    sizes = {}
    for path in (*named, *unnamed_files(bare)):
        with suppress(FileNotFoundError):
            found = path.stat()
            sizes[found.st_ino] = found.st_size
    return sum(sizes.values())


def measure(bare: Bare, table: str, rows: int, statement: str) -> tuple[float, int]:
    """Returns the longest wait in seconds, and the extra space in bytes."""
    stop, waits, sizes = threading.Event(), [], [used_bytes(bare)]

    def write(db: psycopg.Connection) -> None:
        while not stop.wait(0.02):
            began = time.monotonic()
            db.execute(f"INSERT INTO {table} (id, ts, customer) VALUES (nextval('{table}_ids'), now(), 1)")
            db.execute(f"UPDATE {table} SET amount = 1 WHERE id = {random.randint(1, rows)}")
            waits.append(time.monotonic() - began)

    def watch() -> None:
        while not stop.wait(0.1):
            sizes.append(used_bytes(bare))

    with bare.connect() as writer, bare.connect() as db:
        threads = [threading.Thread(target=write, args=[writer]), threading.Thread(target=watch)]
        for thread in threads:
            thread.start()
        try:
            db.execute("SET TimeZone = 'UTC'")
            (bulk_rows,) = db.execute("SHOW coldfront.bulk_rows").fetchone()
            db.execute(expand(statement, table, rows, int(bulk_rows)))
            time.sleep(1)
            assert threads[0].is_alive(), "the writer has failed"
        finally:
            stop.set()
            for thread in threads:
                thread.join()
    return max(waits), max(sizes) - sizes[0]


def run(rows: int) -> int:
    """Returns the number of migrations that miss a goal."""
    missed = 0
    with Bare(LOCAL / "bench" / f"migrations-{os.getpid()}") as bare:
        with bare.connect() as db:
            for table in "h", "t":
                db.execute(TABLE.format(rows=rows).replace("@", table))
            db.execute("CALL coldfront.tier_table('t', 'ts', hot_period => '90 days')")
            db.execute("CALL coldfront.archive_now('t')")
            db.execute("VACUUM ANALYZE h, t")
        print(f"\n{rows:,} rows\n\n| Migration | Wait on the heap | Tiered | Space on the heap | Tiered | Goals |\n|---|--:|--:|--:|--:|---|")
        for statement in filter(re.compile(os.environ.get("BENCH_ONLY", "")).search, MIGRATIONS):
            (heap_s, heap_bytes), (tiered_s, tiered_bytes) = (measure(bare, table, rows, statement) for table in "ht")
            is_met = tiered_s <= 2 * heap_s + 1 and tiered_bytes <= 1.5 * heap_bytes + 10 * MB
            figures = f"{heap_s:.2f} s | {tiered_s:.2f} s | {heap_bytes / MB:.0f} MB | {tiered_bytes / MB:.0f} MB"
            # Files store the labels of an enum, so renaming one has to rewrite those that have it.
            verdict = "met" if is_met else "exempt" if "RENAME VALUE" in statement else "missed"
            print(f"| `{statement.replace('@', 't')}` | {figures} | {verdict} |", flush=True)
            missed += verdict == "missed"
    return missed


if __name__ == "__main__":
    os.umask(0o022)
    failures = sum(run(rows) for rows in SIZES)
    print(f"\n{failures} migrations miss a goal: twice the heap's wait plus a second, and 1.5 times its space plus 10 MB")
    sys.exit(failures > 0)
