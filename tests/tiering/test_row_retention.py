"""Retention deletes the expired rows of a table that is tiered by rows, in both tiers, and no others."""

from __future__ import annotations

import os

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
RETAIN = "CALL coldfront.tier_table('t', retention_period => '1 year')"
# Rows 1 to 10 have expired, rows 11 to 20 are cold, and the others are hot.
ROWS = "SELECT i, now() - CASE WHEN i <= 10 THEN 900 WHEN i <= 20 THEN 100 ELSE 0 END * interval '1 day' FROM generate_series(1, 30) AS i"
KEPT = list(range(11, 31))


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"row-retention-{os.getpid()}", fsync="off", **{"coldfront.drain_ms": "0"}) as bare:
        with bare.connect() as db:
            db.execute("CREATE ROLE keeper LOGIN IN ROLE coldfront_admin")
            db.execute("CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'fired'; END$$")
        yield bare


@pytest.fixture
def db(stack):
    with stack.connect() as db:
        db.execute("DROP SCHEMA IF EXISTS s CASCADE; DELETE FROM coldfront.partition_config")
        db.execute("CREATE SCHEMA s AUTHORIZATION keeper; SET search_path = s, public; SET ROLE keeper")
        yield db


@pytest.fixture
def archiver(stack, tmp_path):
    return Archiver(stack, tmp_path, "-c%20role%3Dkeeper")


def ids(db: psycopg.Connection) -> list[int]:
    return [number for (number,) in db.execute("SELECT id FROM t ORDER BY id")]


@pytest.mark.slow
def test_both_tiers_expire_without_triggers_or_policies(db, archiver):
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, ts timestamptz, n numeric(9,2)); INSERT INTO t {ROWS}")
    # The lake cannot store row 0, and row 31 has no age. An inheritance child has no lifecycle.
    db.execute(f"INSERT INTO t VALUES (0, '2001-01-01', 'NaN'), (31, NULL, 0); {TIER}")
    archiver.run("s.t")
    db.execute("CREATE TABLE heir () INHERITS (t); INSERT INTO heir VALUES (32, '2001-01-01'); UPDATE t SET n = 1 WHERE id IN (1, 11)")
    db.execute("CREATE TRIGGER r AFTER DELETE ON t FOR EACH ROW EXECUTE FUNCTION refuse(); CREATE TRIGGER s BEFORE DELETE ON t EXECUTE FUNCTION refuse()")
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    told = []
    db.add_notice_handler(lambda notice: told.append(notice.message_primary))
    db.execute(RETAIN.replace(")", ", dry_run => true)"))
    (day,) = db.execute("SELECT (now() AT TIME ZONE 'UTC' - interval '1 year')::date").fetchone()
    assert told == [f"coldfront: s.t would be tiered by rows; the next pass deletes the rows from before {day} 00:00 UTC"]
    assert "would delete" not in archiver.call("run", "--dry-run").stdout
    fails(db, RETAIN.replace("1 year", "29 days"), "22023")
    archiver.call("set", "--table", "s.t", "--retention-period", "1 year")
    assert f"would delete the rows whose ts is before {day}" in archiver.call("run", "--dry-run").stdout
    assert "_expire_rows" in archiver.call("run", "--print-sql").stdout
    archiver.run("s.t")
    db.execute("RESET ROLE; SELECT coldfront.drain('t')")
    assert ids(db) == [*KEPT, 31, 32]
    assert db.execute('SELECT min(id), count(*) FROM coldfront_cold."s.t"').fetchone() == (11, 10)


@pytest.mark.slow
def test_expired_files_are_removed_whole(stack, db, archiver):
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, ts timestamptz); {TIER}")
    for numbers, day in ("-10000, 0", "2001-01-01"), ("11, 30", "2002-01-01"):
        db.execute(f"INSERT INTO t SELECT i, '{day}' FROM generate_series({numbers}) AS i")
        archiver.run("s.t")
    files = {name for name in stack.files() if name.endswith(".parquet")}
    db.execute("CALL coldfront.tier_table('t', retention_period => now() - '2001-06-01')")
    archiver.run("s.t")
    assert ids(db) == KEPT
    assert {name for name in stack.files() if name.endswith(".parquet")} <= files
    db.execute("RESET ROLE")
    assert db.execute("""SELECT pg_relation_size('coldfront_delta."s.t"')""").fetchone() == (0,)


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["", "PARTITION BY HASH (id)"])
def test_foreign_keys_are_respected(db, archiver, layout):
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, ts timestamptz, parent int REFERENCES t) {layout}")
    for number in range(2 if layout else 0):
        db.execute(f"CREATE TABLE t{number} PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER {number})")
    db.execute(f"INSERT INTO t {ROWS}; UPDATE t SET parent = id - 1 WHERE id BETWEEN 2 AND 10")
    db.execute("CREATE TABLE guard (id int REFERENCES t DEFERRABLE INITIALLY DEFERRED); CREATE TABLE item (id int REFERENCES t ON DELETE CASCADE)")
    db.execute("INSERT INTO guard VALUES (3); INSERT INTO item VALUES (4), (14)")
    db.execute(f"{TIER}; {RETAIN}")
    assert "23503" in archiver.run("s.t", code=1).stderr
    assert len(ids(db)) == 30
    db.execute("DELETE FROM guard")
    archiver.run("s.t")
    assert (ids(db), db.execute("TABLE item").fetchall()) == (KEPT, [(14,)])


@pytest.mark.slow
def test_referenced_rows_expire_in_batches(stack, db, tmp_path):
    db.execute("CREATE TABLE t (id int PRIMARY KEY, ts timestamptz); CREATE TABLE guard (id int REFERENCES t)")
    db.execute(f"INSERT INTO t {ROWS}; UPDATE t SET ts = ts + id * interval '1 minute'; INSERT INTO guard VALUES (8); {TIER}; {RETAIN}")
    archiver = Archiver(stack, tmp_path, "-c%20role%3Dkeeper%20-c%20coldfront.pass_batch_rows%3D3")
    assert "23503" in archiver.run("s.t", code=1).stderr
    assert ids(db) == [7, 8, 9, 10, *KEPT]
    db.execute("DELETE FROM guard")
    archiver.run("s.t")
    assert ids(db) == KEPT


def test_values_that_are_no_times_do_not_expire(db, archiver):
    db.execute("CREATE TABLE t (id int, ts bigint); CALL coldfront.tier_table('t', 'ts', '30 days', '1 year', 'seconds')")
    db.execute("INSERT INTO t VALUES (1, 1), (2, 2)")
    assert "does not contain Unix times" in archiver.run("s.t", code=1).stderr
    archiver.call("set", "--table", "s.t", "--retention-period", "none")
    fails(db, RETAIN, "22023")
    assert ids(db) == [1, 2]


@pytest.mark.postgres(17, "infinite intervals")
def test_an_infinite_period_ends_retention(db, archiver):
    db.execute(f"CREATE TABLE t (id int, ts timestamptz); INSERT INTO t {ROWS}; {TIER}; {RETAIN}")
    fails(db, RETAIN.replace("1 year", "-infinity"), "22023")
    db.execute(RETAIN.replace("1 year", "infinity"))
    assert db.execute("SELECT retention_period FROM coldfront.partition_config").fetchall() == [(None,)]
    archiver.run("s.t")
    assert ids(db) == list(range(1, 31))


def test_the_server_deletes_by_itself(stack, db):
    db.execute(f"CREATE TABLE t (id int, ts timestamptz); INSERT INTO t {ROWS}; {TIER}; {RETAIN}; RESET ROLE")
    db.execute("ALTER SYSTEM SET coldfront.maintenance_naptime = '1s'")
    db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
    db.execute("SELECT pg_reload_conf()")
    try:
        wait_until("rows to expire", lambda: ids(db) == KEPT, tail=stack.pg.log)
    finally:
        db.execute("ALTER SYSTEM RESET ALL")
        db.execute("SELECT pg_reload_conf()")
