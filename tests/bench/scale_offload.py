"""The part of scale.py that offloads a large tiered table to MinIO, with default settings."""

from __future__ import annotations

import random
import shutil
import tempfile
import threading
import time
from pathlib import Path

import psycopg
from bare import Bare
from buckets import Store, empty_caches, rounds, running_store
from scale_figures import IS_SHORT, elapsed_ms, median_ms, record, record_growth, size_of, value
from scale_first_pass import CHECKSUM, MEGABYTE, SETTLE_S, SIZES, Checkouts, by_key, disk_use, load, of_customers

DISTANCE_S = 0.03
REPORTS = [
    "SELECT date_trunc('month', created_at, 'UTC'), currency, count(*), sum(amount) FROM payments GROUP BY 1, 2",
    "SELECT merchant, sum(amount) FROM payments WHERE status = 'refunded' GROUP BY 1 ORDER BY 2 DESC LIMIT 10",
    "SELECT count(*), avg(amount) FROM payments WHERE created_at BETWEEN now() - interval '400 days' AND now() - interval '370 days'",
]


def warm_times(db: psycopg.Connection, rows: int) -> dict[str, float]:
    """Each lookup has a new key, so only the blocks of the files are cached for it, and not its unpacked pages."""
    db.execute("SELECT coldfront.prewarm('payments')")

    def lookups() -> dict[str, list[str]]:
        return {"one row by its key": by_key("id", [*random.sample(range(rows * 4 // 5), 1000)]), "the rows of a customer": of_customers(rows)}

    for statements in REPORTS, *lookups().values():
        median_ms(db, statements)
    reports = {f"report {number}": [report] * 7 for number, report in enumerate(REPORTS, 1)}
    return {what: median_ms(db, statements) for what, statements in (reports | lookups()).items()}


def offload_under_load(bare: Bare, store: Store, rows: int) -> tuple[float, int, list[Exception]]:
    """Returns the seconds of the call, the number of statements beside it, and the errors of those."""
    errors: list[Exception] = []
    is_over, count = threading.Event(), 0

    def use_cold_rows() -> None:
        nonlocal count
        with bare.connect() as db:
            while not is_over.wait(0.05):
                key, count = random.randrange(rows * 4 // 5), count + 1
                choices = [f"UPDATE payments SET status = 'seen' WHERE id = {key}", f"SELECT * FROM payments WHERE id = {key}", REPORTS[2]]
                try:
                    db.execute(random.choice(choices))
                except psycopg.Error as error:
                    errors.append(error)

    user = threading.Thread(target=use_cold_rows)
    with bare.connect() as db, Checkouts(bare, rows) as checkouts:
        user.start()
        try:
            ms = elapsed_ms(lambda: db.execute("CALL coldfront.offload(%s)", [store.new_bucket()]))
        finally:
            is_over.set()
            user.join()
        assert checkouts.is_alive(), "a checkout has failed"
    return ms / 1000, count + 2 * len(checkouts.times_ms), errors


def backup_bytes(bare: Bare) -> int:
    backup = bare.pg.base_backup("backup", "--no-sync", "--wal-method=none", "--no-manifest")
    size = size_of(backup.dir)
    shutil.rmtree(backup.dir)
    return size


def offload(directory: Path) -> None:
    rows = SIZES[-1 if IS_SHORT else 0]
    with tempfile.TemporaryDirectory(dir=directory.parent) as objects, running_store(Path(objects)) as store, Bare(directory) as bare, bare.connect() as db:
        store.give_key(db)
        empty, empty_backup, table = size_of(bare.pg.data / "base"), backup_bytes(bare), load(bare, rows)
        db.execute("CALL coldfront.tier_table('payments', time_column => 'created_at', hot_period => '90 days')")
        db.execute("CALL coldfront.archive_now('payments')")
        db.execute("SELECT coldfront.prewarm(indexrelid) FROM pg_index WHERE indrelid = 'payments'::regclass")
        time.sleep(SETTLE_S)
        before, store.delay_s = warm_times(db, rows), DISTANCE_S
        record("a base backup before offloading, against the table", (backup_bytes(bare) - empty_backup) / table.bytes)

        seconds, count, errors = offload_under_load(bare, store, rows)
        record("failed statements while the files are offloaded", len(errors), f"of {count} {errors[:1] or ''}", at_most=0)
        moved = int(str(value(db, "SELECT bucket_bytes FROM coldfront.offload_status"))) / MEGABYTE
        record("MB/s of offloading", moved / seconds, f"{moved:.0f} MB in {seconds:.0f} s")
        time.sleep(SETTLE_S)
        for what, ms in warm_times(db, rows).items():
            record_growth(f"{what} with the store 30 ms away, against before", before[what], ms, at_most=1.2)
        disk = disk_use(bare, empty)
        disk["indexes"] -= size_of(bare.pg.data / "coldfront/pgsql_tmp/cache")
        parts = ", ".join(f"{name} {used / MEGABYTE:.0f} MB" for name, used in disk.items())
        record("the server without its cache, against the table", sum(disk.values()) / table.bytes, parts, at_most=None if IS_SHORT else 0.22)
        record("a base backup, against the table", (backup_bytes(bare) - empty_backup) / table.bytes, at_most=None if IS_SHORT else 0.15)
        assert value(db, CHECKSUM.format(rows)) == table.checksum

        empty_caches(bare.pg)
        with bare.connect() as reader:
            store.delay_s = 10 * DISTANCE_S
            store.times.clear()
            reader.execute(by_key("id", [rows // 2])[0])
            record("round trips in sequence for one row, with an empty cache", rounds(store.times), f"{len(store.times)} requests", at_most=3)
