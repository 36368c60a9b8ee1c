"""The write path wal under routine administration: REINDEX, dumps, standbys, many databases and snapshot expiry."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
import stored
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import Running, create, fails, waits_for
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"upkeep-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection


def test_domains_that_refuse_null(db):
    db.execute("CREATE SCHEMA domains; SET search_path = domains")
    db.execute("CREATE DOMAIN required AS int NOT NULL; CREATE DOMAIN code AS char(4) CHECK (VALUE IS NOT NULL); CREATE DOMAIN nested AS code")
    db.execute("CREATE TABLE d (x required, c nested) USING iceberg")
    db.execute("INSERT INTO d VALUES (1, 'a'), (2, 'b'), (3, 'c'); SELECT coldfront.drain('d')")
    assert db.execute("DELETE FROM d WHERE x = 1").rowcount == 1
    assert db.execute("UPDATE d SET c = 'z' WHERE x = 2").rowcount == 1
    assert db.execute("SELECT x FROM d WHERE x = 3 FOR UPDATE").fetchall() == [(3,)]
    fails(db, "UPDATE d SET x = NULL", "23502")
    for _ in range(2):
        assert db.execute("SELECT * FROM d ORDER BY x").fetchall() == [(2, "z   "), (3, "c   ")]
        db.execute("SELECT coldfront.drain('d')")


@pytest.mark.slow
def test_an_extension_update_removes_domains_from_deltas():
    with stored.embedded("0.2.0") as server, server.connect() as old:
        old.execute("SET search_path = public")
        old.execute("CREATE DOMAIN code AS char(4) NOT NULL; CREATE DOMAIN short AS varchar(5) NOT NULL")
        # This library creates no table for an older extension, so the test creates the parts that the update reads.
        delta = 'coldfront_delta."public.d"'
        old.execute(f"CREATE TABLE {delta} (rowid bigint, filename text, file_row_number bigint, c code, s short)")
        old.execute(f"INSERT INTO {delta} VALUES (1, NULL, NULL, 'a', 'b')")
        old.execute(
            "INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only)"
            """ VALUES ('public', 'd', '"ice"."public"."d"', 'public.d', true)"""
        )
        old.execute("ALTER EXTENSION coldfront UPDATE")
        old.execute(f"INSERT INTO {delta} VALUES (-2, 'file', 0)")
        assert old.execute(f"SELECT c, s FROM {delta} ORDER BY rowid").fetchall() == [(None, None), ("a   ", "b")]


@pytest.mark.parametrize(
    ("t", "blocker"),
    [("unbuilt", "BEGIN; DELETE FROM unbuilt WHERE id = 9"), ("unvalidated", "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")],
)
def test_an_interrupted_reindex(bare, db, t, blocker):
    db.execute(f"CREATE TABLE {t} USING iceberg AS SELECT g AS id, '' AS v FROM generate_series(1, 200) AS g")
    db.execute(f"SELECT coldfront.drain('{t}')")
    db.execute(f"DELETE FROM {t} WHERE id = 1")
    reindex = f'REINDEX TABLE CONCURRENTLY coldfront_delta."public.{t}"'
    with bare.connect() as other:
        other.execute(blocker)
        db.execute("SET lock_timeout = '200ms'")
        fails(db, reindex, "55P03")
        other.execute("ROLLBACK")
    db.execute("RESET lock_timeout")
    db.execute(reindex)
    # Wide rows move to other pages, and so need new index entries.
    for letter in "xy":
        assert db.execute(f"UPDATE {t} SET v = repeat('{letter}', 1000)").rowcount == 199
    assert db.execute(f"SELECT id FROM {t} WHERE id = 1").fetchall() == []
    assert db.execute(f"DELETE FROM {t} WHERE id = 2").rowcount == 1
    db.execute(f"SELECT coldfront.drain('{t}')")
    assert db.execute(f"SELECT count(*), min(left(v, 1)) FROM {t}").fetchone() == (198, "y")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "first", ["TABLE busy", "TRUNCATE busy", "ANALYZE busy", "SELECT coldfront.drain('busy')", "SELECT coldfront.set_write_path('public', 'busy', 'lake')"]
)
def test_drop_table_waits_as_long_as_lock_timeout_allows(bare, db, first):
    db.execute("CREATE TABLE busy USING iceberg AS SELECT 1 AS id")
    with bare.connect() as other, bare.connect() as watcher:
        other.execute(f"BEGIN; {first}")
        fails(db, "SET LOCAL lock_timeout = '50ms'; DROP TABLE busy", "55P03")
        dropping = Running(db, "DROP TABLE busy")
        waits_for(watcher, dropping.pid, "Lock")
        other.execute("SELECT pg_sleep(1); UPDATE busy SET id = 2; COMMIT")
        dropping.works()
    assert db.execute("SELECT to_regclass('busy')").fetchone() == (None,)


def test_the_function_that_drops_a_table_outwaits_only_automatic_maintenance(bare, db):
    db.execute("CREATE TABLE maintained (id int) USING iceberg")
    drop = "SELECT coldfront.drop_iceberg_table('public', 'maintained', false)"
    with bare.connect() as other, bare.connect() as watcher:
        with other.transaction():
            other.execute("TABLE maintained")
            fails(db, drop, "55P03")
            other.execute("SELECT coldfront._enter_own_session('coldfront-compactor auto')")
            dropping = Running(db, drop)
            waits_for(watcher, dropping.pid, "Lock")
            other.execute("SELECT pg_sleep(0.5)")
        dropping.works()


def test_deleted_rows_are_found_under_a_linguistic_collation(bare, db):
    """File names contain partition values, which the database's collation orders differently from their bytes."""
    db.execute("CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
    with bare.connect(dbname="icu") as icu:
        icu.execute("CREATE EXTENSION coldfront; SET search_path = public")
        icu.execute("CREATE TABLE t (id int, p text) USING iceberg WITH (partition_by = 'p')")
        icu.execute("INSERT INTO t SELECT 1, unnest('{a,B,c,D,e,F}'::text[]); SELECT coldfront.drain('t')")
        icu.execute("DELETE FROM t")
        assert icu.execute("SELECT * FROM t WHERE id = 1 AND md5(p) <> random()::text").fetchall() == []


def test_expiry_keeps_the_state_before_a_delete_from_an_idle_table(bare, db, tmp_path):
    def metadata_file():
        return Path(db.execute("SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 'idle'").fetchone()[0])

    create(db, "public", "idle", "id bigint")
    for statement in ("INSERT INTO idle VALUES (1)", "INSERT INTO idle VALUES (2)", "DELETE FROM idle"):
        db.execute(statement)
    metadata = json.loads(metadata_file().read_text())
    ids = [entry["snapshot-id"] for entry in metadata["snapshot-log"]]
    for entry in metadata["snapshots"] + metadata["snapshot-log"]:
        if entry["snapshot-id"] in ids[:2]:
            entry["timestamp-ms"] -= 30 * DAY_MS
    metadata_file().write_text(json.dumps(metadata))
    Compactor(bare, tmp_path).run("public.idle", "expire")
    assert {entry["snapshot-id"] for entry in json.loads(metadata_file().read_text())["snapshots"]} == set(ids[1:])
    assert db.execute(f"SELECT * FROM duckdb.query('SELECT * FROM ice.public.idle AT (VERSION => {ids[1]})')").rowcount == 2


@pytest.mark.slow
def test_more_databases_than_worker_slots():
    settings = {"fsync": "off", "coldfront.drain_ms": "500", "max_worker_processes": "4"}
    with Bare(SCRATCH / f"slots-{os.getpid()}", **settings) as bare, bare.connect() as db:
        for number in range(4):
            db.execute(f"CREATE DATABASE d{number}")
        with bare.connect(dbname="d3") as last:
            last.execute("CREATE EXTENSION coldfront; SET search_path = public")
            last.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
            wait_until("a timed drain", lambda: last.execute("SELECT undrained_rows FROM coldfront.stat_relations").fetchall() == [(0,)])
