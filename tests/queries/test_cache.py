"""The engine's cache saves requests to the object store, also after a restart, and cannot change a result."""

from __future__ import annotations

import os
import random
import subprocess
from contextlib import contextmanager

import lake
import pytest
from metrics import engine_counter
from probe import create, fails, fill
from scans import counts
from stack import PG_HOME, free_port

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
METRICS = f"127.0.0.1:{free_port()}"
STACK_SETTINGS = {"coldfront.engine_memory_limit_mb": "256", "coldfront.engine_cache_size_mb": "24", "coldfront.engine_metrics_listen": METRICS}
ROWS = 40_000


@pytest.fixture(scope="module")
def pg(own_stack, gates):
    return own_stack.pg


def load(pg, name, rows=ROWS):
    """Fills a table by raw SQL, whose files are not cached. Returns a query that reads all of it, and the right result."""
    with pg.connect() as db:
        create(db, "public", name, "id bigint, part int, v text", ["part"])
        fill(db, "public", name, f"SELECT range, range % 4, sha256(range::VARCHAR) FROM range({rows})")
    return f"SELECT sum(id), sum(length(v)) FROM {name}", (rows * (rows - 1) // 2, rows * 64)


@contextmanager
def restarted_without_the_store(pg, gates):
    """Kills the server, which empties its memory, and starts it again while the store is unreachable."""
    pg.kill()
    gates.store.close()
    try:
        pg.start()
        yield
    finally:
        gates.store.open()


def segments(pg):
    return sorted((pg.data / "coldfront/pgsql_tmp/cache").iterdir())


def restart(pg):
    pg.stop()
    pg.start()


@pytest.mark.slow
def test_blocks_are_fetched_once_and_survive_a_restart(pg, gates):
    query, expected = load(pg, "once")
    with pg.connect() as db:
        assert counts(db, query)["requests"] >= 4
    assert engine_counter(METRICS, "cache_misses") >= 4
    before = gates.store.pieces
    for tier in ("memory", "disk"):
        with pg.connect() as db:
            found = counts(db, query)
            assert found["requests"] == 0 and found["hits"] >= 4
            assert db.execute(query).fetchone() == expected
        assert gates.store.pieces == before and engine_counter(METRICS, "cache_hits", tier=tier) >= 4
        restart(pg)


def test_what_the_engine_writes_is_cached(pg):
    with pg.connect() as db:
        create(db, "public", "written", "id bigint, v text")
        db.execute(f"INSERT INTO written SELECT g, md5(g::text) FROM generate_series(1, {ROWS}) AS g")
        db.execute("DELETE FROM written WHERE id = 7")
    restart(pg)
    with pg.connect() as db:
        assert counts(db, "SELECT sum(id), sum(length(v)) FROM written")["requests"] == 0


@pytest.mark.slow
def test_a_prewarmed_table_is_read_without_the_store(pg, gates):
    query, expected = load(pg, "warmed")
    with pg.connect() as db:
        assert db.execute("SELECT coldfront.prewarm('warmed')").fetchone()[0] > 32 * ROWS
        fails(db, "SELECT coldfront.prewarm('pg_class')", "42809")
    with restarted_without_the_store(pg, gates), pg.connect() as db:
        assert db.execute(query).fetchone() == expected


def test_a_prewarmed_index_finds_its_rows_without_the_store(pg, gates):
    with pg.connect() as db:
        db.execute("CREATE TABLE keyed (id int PRIMARY KEY, v text) USING iceberg")
        db.execute("INSERT INTO keyed SELECT i, md5(i::text) FROM generate_series(1, 70000) AS i")
        db.execute("SELECT coldfront.drain('keyed')")
        db.execute("SELECT coldfront.prewarm('keyed_pkey')")
    with restarted_without_the_store(pg, gates), pg.connect(options="-c coldfront.force_plan=index") as db:
        assert db.execute("SELECT v = md5('60000') FROM keyed WHERE id = 60000").fetchall() == [(True,)]


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["flipped", "truncated", "unreadable"])
def test_a_damaged_cache_costs_only_requests(pg, damage):
    query, expected = load(pg, damage)
    with pg.connect() as db:
        db.execute("SELECT coldfront.prewarm(%s)", [damage])
    pg.stop()
    chosen = random.Random(1)
    for path in segments(pg):
        content = bytearray(path.read_bytes())
        for _ in range(500):
            content[chosen.randrange(len(content))] ^= 1
        path.write_bytes(content[:5000] if damage == "truncated" else content)
        path.chmod(0 if damage == "unreadable" else 0o600)
    pg.start()
    with pg.connect() as db:
        assert counts(db, query)["requests"] > 0
        assert db.execute(query).fetchone() == expected
    for path in segments(pg):
        path.chmod(0o600)
    restart(pg)


@pytest.mark.slow
def test_a_table_that_is_larger_than_the_cache(pg):
    query, expected = load(pg, "large", 1_000_000)
    with pg.connect() as db:
        assert db.execute("SELECT coldfront.prewarm('large')").fetchone()[0] < 24 << 20
        assert [db.execute(query).fetchone() for _ in range(2)] == [expected] * 2
    assert sum(path.stat().st_size for path in segments(pg)) <= 24 << 20


def test_a_base_backup_leaves_the_cache_out(pg, tmp_path):
    query, _ = load(pg, "backed_up", 10)
    with pg.connect() as db:
        db.execute(query)
    command = [PG_HOME / "bin/pg_basebackup", "-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user, "-D", tmp_path, "-c", "fast", "-N"]
    subprocess.run(command, check=True, capture_output=True)
    assert segments(pg) and "pgsql_tmp" not in os.listdir(tmp_path / "coldfront")


@pytest.mark.slow
def test_raw_sql_writes_and_globs_other_objects(pg, own_stack):
    lake.s3(own_stack.environment()).create_bucket(Bucket="loose")
    with pg.connect() as db:
        for name in ("a.csv", "b.csv", "deep/c.csv", "d.parquet"):
            db.execute("SELECT duckdb.raw_query(%s)", [f"COPY (FROM range(100000)) TO 's3://loose/files/{name}'"])
        for pattern, files in {"*.csv": 2, "**/*.csv": 3, "[a].csv": 1, "d.parquet": 1}.items():
            raw = f"SELECT count(range) AS n FROM 's3://loose/files/{pattern}'"
            assert db.execute("SELECT (r ->> 'n')::int FROM duckdb.query(%s) AS r", [raw]).fetchone() == (100_000 * files,)
