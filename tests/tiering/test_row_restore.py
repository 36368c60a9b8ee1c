"""The cold rows of a table that is tiered by rows come back in batches, for untier_table() or a longer hot period."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import lake
import orders
import psycopg
import pyarrow as pa
import pytest
import recovery
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

UNTIER = "CALL coldfront.untier_table('t')"
LONGER = "CALL coldfront.tier_table('t', hot_period => '200 days')"
ROWS = "SELECT t::text FROM t ORDER BY id"
# The index on pace() controls the batches. With test.every, each ends after that many rows. The one that reaches the row
# test.stop waits there while another session has the advisory lock 1.
TABLE = """
    CREATE FUNCTION pace(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET lock_timeout = 0 AS $$ BEGIN
        PERFORM pg_sleep(0.21) WHERE id % nullif(current_setting('test.every', true), '')::int = 0;
        PERFORM pg_advisory_xact_lock_shared(1) WHERE id::text = current_setting('test.stop', true);
        RETURN id;
    END $$;
    CREATE TABLE t (id int, gone int, ts timestamptz, n int, note text, twice int GENERATED ALWAYS AS (2 * n) STORED);
    CREATE INDEX ON t (pace(id));
    ALTER TABLE t DROP gone, ADD PRIMARY KEY (id), ADD UNIQUE (id, ts) DEFERRABLE;
    INSERT INTO t SELECT i, date_trunc('day', now(), 'UTC') - (400 - i) * interval '24 hours', 0,
        CASE WHEN i % 100 = 1 THEN (SELECT string_agg(md5(k::text), '') FROM generate_series(1, 400) AS k) END FROM generate_series(1, 400) AS i;
    CALL coldfront.tier_table('t', 'ts', '100 days')"""
COLD = 299


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "wal_level": "logical", "autovacuum": "off", "coldfront.drain_ms": "0"}
    with Bare(SCRATCH / f"row-restore-{os.getpid()}", **settings) as server:
        with server.connect() as db:
            db.execute("CREATE EXTENSION amcheck; CREATE ROLE keeper IN ROLE coldfront_admin")
        yield server


@pytest.fixture
def owners_archiver(bare, tmp_path):
    return Archiver(bare, tmp_path, "-c%20role%3Dkeeper")


def session(bare: Bare, role: str = "keeper", **options: object) -> psycopg.Connection:
    return bare.connect(options=f"-c search_path=s,public -c role={role}", **options)


@pytest.fixture
def admin(bare, owners_archiver):
    """A superuser's session, and the tiered table of an ordinary role."""
    with session(bare, "none") as db:
        db.execute("DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s AUTHORIZATION keeper")
        db.execute(f"SET ROLE keeper; {TABLE}; RESET ROLE")
        owners_archiver.run("s.t")
        assert cold(db) == COLD
        yield db


def value(db: psycopg.Connection, sql: str):
    return db.execute(sql).fetchone()[0]


def cold(db: psycopg.Connection) -> int:
    return value(db, 'SELECT count(*) FROM coldfront_cold."s.t"')


def progress(db: psycopg.Connection) -> tuple:
    return db.execute("SELECT phase, rows_moved FROM coldfront.tiering_progress WHERE table_name = 't'").fetchone()


def assert_is_heap(db: psycopg.Connection) -> None:
    described = "SELECT amname, to_jsonb(pg_class) ->> 'reloptions' FROM pg_class JOIN pg_am AS m ON m.oid = relam WHERE pg_class.oid = 't'::regclass"
    assert db.execute(described).fetchone() == ("heap", None)
    assert value(db, "SELECT count(*) FROM pg_depend WHERE objid = 't'::regclass AND refclassid = 'pg_am'::regclass") == 0
    assert value(db, "SELECT count(*) FROM coldfront.tiered_views FULL JOIN coldfront.partition_config USING (table_name)") == 0
    db.execute("SELECT bt_index_check(indexrelid, true) FROM pg_index WHERE indrelid = 't'::regclass")


def stopped_at(admin: psycopg.Connection, db: psycopg.Connection, row: int) -> Running:
    """Begins to untier, and returns once a batch is waiting at a row."""
    admin.execute("SELECT pg_advisory_lock(1)")
    db.execute(f"SET test.stop = {row}")
    call = Running(db, UNTIER)
    waits = f"SELECT count(*) FROM pg_locks WHERE pid = {call.pid} AND NOT granted AND (locktype, classid, objid) = ('advisory', 0, 1)"
    wait_until("the batch to stop", lambda: value(admin, waits) or not call.running)
    assert call.running, call.error
    return call


@pytest.mark.slow
def test_only_an_old_snapshot_could_notice(bare, admin):
    admin.execute("UPDATE t SET n = 1 WHERE id IN (1, 2); DELETE FROM t WHERE id = 3; CREATE PUBLICATION p FOR TABLE t")
    admin.execute("CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'fired'; END$$")
    admin.execute("CREATE TRIGGER r AFTER INSERT OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION refuse(); ALTER TABLE t ENABLE ALWAYS TRIGGER r")
    admin.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    admin.execute("SELECT pg_create_logical_replication_slot('p', 'pgoutput', true)")
    rows, file = admin.execute(ROWS).fetchall(), value(admin, "SELECT pg_relation_filenode('t')")
    with session(bare) as db, session(bare, "none") as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        db.execute("SET lock_timeout = '300ms'; SET default_transaction_isolation = serializable; SET test.every = 150")
        assert f"process {old.info.backend_pid}" in str(fails(db, UNTIER, "55P03"))
        assert (progress(admin), cold(admin), admin.execute(ROWS).fetchall()) == (("restoring rows", COLD - 1), 0, rows)
        assert (old.execute(ROWS).fetchall(), value(old, "SELECT n FROM t WHERE id = 5")) == (rows, 0)
        # An idle transaction delays the last step, behind which nobody queues.
        old.execute("COMMIT; BEGIN; LOCK t IN ACCESS SHARE MODE")
        assert f"process {old.info.backend_pid}" in str(fails(db, UNTIER, "55P03"))
        old.execute("COMMIT")
        db.execute("RESET lock_timeout")
        db.execute(UNTIER)
    assert_is_heap(admin)
    assert (admin.execute(ROWS).fetchall(), value(admin, "SELECT pg_relation_filenode('t')")) == (rows, file)
    changes = "pg_logical_slot_peek_binary_changes('p', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
    assert value(admin, f"SELECT count(*) FROM {changes}") == 0
    admin.execute("DROP PUBLICATION p; SELECT pg_drop_replication_slot('p')")


@pytest.mark.slow
def test_a_crash_and_writers_lose_and_double_no_row(bare, admin):
    rows = admin.execute(ROWS).fetchall()
    db = session(bare)
    db.execute("SET test.every = 50")
    call = stopped_at(admin, db, 120)
    # Readers, and the writers of hot rows, do not wait for a batch.
    assert (admin.execute(ROWS).fetchall(), admin.execute("UPDATE t SET n = n WHERE id = 400").rowcount) == (rows, 1)
    fails(admin, "INSERT INTO t (id) VALUES (120)", "23505")
    bare.pg.kill()
    call.join()
    db.close()
    bare.pg.start()

    def write(statement: str) -> None:
        with session(bare) as writer:
            for row in range(10, 310, 20):
                assert writer.execute(statement.format(row)).rowcount == 1
                assert writer.execute("SELECT count(*), count(DISTINCT id) FROM t").fetchone() == (400, 400)

    with session(bare, "none") as checker, session(bare) as db, ThreadPoolExecutor() as pool:
        assert checker.execute(ROWS).fetchall() == rows
        assert COLD - 120 < cold(checker) == COLD - progress(checker)[1] < COLD
        db.execute("SET test.every = 50")
        call = Running(db, UNTIER)
        statements = "UPDATE t SET n = n + 1 WHERE id = {}", "INSERT INTO t (id) VALUES ({}) ON CONFLICT (id) DO UPDATE SET n = t.n + 1"
        list(pool.map(write, statements))
        call.works()
        assert checker.execute("SELECT count(ts), sum(n) FROM t").fetchone() == (400, 30)
        assert_is_heap(checker)


@pytest.mark.slow
def test_a_subscription_finds_a_row_that_comes_back_during_its_search(bare, admin):
    admin.execute("CREATE DATABASE source")
    with session(bare, "none", dbname="source") as source, session(bare) as db:
        source.execute("CREATE SCHEMA s; CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0); CREATE PUBLICATION p FOR TABLE t")
        source.execute("SELECT pg_create_logical_replication_slot('search', 'pgoutput')")
        address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname=source"
        admin.execute(f"CREATE SUBSCRIPTION search CONNECTION '{address}' PUBLICATION p WITH (create_slot = false, copy_data = false)")
        call = stopped_at(admin, db, 1)
        source.execute("UPDATE t SET n = 7")
        waits_for(admin, wait_until("the worker", lambda: value(admin, "SELECT max(pid) FROM pg_stat_subscription")), "Lock")
        admin.execute("SELECT pg_advisory_unlock(1)")
        call.works()
        wait_until("the update", lambda: value(admin, "SELECT n FROM t WHERE id = 1") == 7)
        admin.execute("DROP SUBSCRIPTION search")


@pytest.mark.slow
def test_a_transaction_untiers_at_once_and_a_copy_not_at_all(bare, admin):
    rows = admin.execute(ROWS).fetchall()
    with session(bare) as db:
        db.execute(f"BEGIN; {UNTIER}; ROLLBACK")
        fails(db, f"DO $$BEGIN {UNTIER}; RAISE 'undone'; END$$", "P0001")
    admin.close()
    with bare.connect(dbname="postgres") as outside:
        outside.execute(f"CREATE DATABASE copy TEMPLATE {bare.pg.dbname}")
    with session(bare, "none", dbname="copy") as copy, session(bare, "none") as db:
        assert "belongs to another database" in str(fails(copy, UNTIER, "55000"))
        assert (cold(db), progress(db)[0], progress(copy)[0]) == (COLD, "done", "done")
        db.execute(f"BEGIN; SET LOCAL ROLE keeper; UPDATE t SET n = n WHERE id = 2; {UNTIER}; COMMIT")
        assert_is_heap(db)
        assert db.execute(ROWS).fetchall() == rows


@pytest.mark.slow
def test_a_longer_hot_period_brings_rows_back(bare, admin, owners_archiver):
    rows, since = admin.execute(ROWS).fetchall(), value(admin, "SELECT ts FROM t WHERE id = 250")
    recent = f"SELECT count(*) FROM t WHERE ts >= '{since}'"
    # An earlier release has stored this period without bringing rows back.
    admin.execute(f"{LONGER}; UPDATE coldfront.partition_config SET restores_rows = false")
    owners_archiver.run("s.t")
    assert cold(admin) == COLD
    admin.execute(LONGER)
    assert "would restore" in owners_archiver.call("run", "--dry-run").stdout
    for point, left in ("restoring", COLD), ("restored", COLD - 100):
        owners_archiver.pause_at(point, "run").kill()
        wait_until("the session to end", lambda: not value(admin, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'coldfront-archiver'"))
        assert (cold(admin), admin.execute(ROWS).fetchall()) == (left, rows)
    # A drain puts this row above the coming cutoff, which would hide it.
    admin.execute(f"UPDATE t SET ts = '{since}' WHERE id = 1; SELECT coldfront.drain('t')")
    admin.execute("SELECT coldfront._for_owner('t'::regclass, '_lower_row_cutoff')")
    assert value(admin, recent) == 152
    owners_archiver.run("s.t")
    assert (cold(admin), value(admin, recent), progress(admin)[0]) == (COLD - 101, 152, "done")
    assert "Engine" not in str(admin.execute(f"EXPLAIN {recent}").fetchall())
    assert "would restore" not in owners_archiver.call("run", "--dry-run").stdout


def test_a_snapshot_from_before_a_batch_is_right_or_fails(bare, admin):
    admin.execute(f"{LONGER}; CREATE TABLE u (n int)")
    batch = "SELECT settled_by FROM coldfront._restore_rows('t', coldfront._restore_bound('t'))"
    recent = "SELECT count(*) FROM t WHERE ts >= '{}'".format(value(admin, "SELECT ts FROM t WHERE id = 250"))
    with session(bare, "none") as skewed, session(bare, "none") as before, session(bare, "none") as after:
        skewed.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT n FROM t WHERE id = 250")
        before.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        wait_until("the last batch", lambda: value(admin, batch))
        after.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        admin.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE u; UPDATE t SET n = 1 WHERE id = 250; COMMIT")
        fails(skewed, "INSERT INTO u VALUES (1); COMMIT", "40001")
        skewed.execute("ROLLBACK")
        # The archiver would wait for these snapshots, but not for those of a standby.
        admin.execute("SELECT coldfront._for_owner('t'::regclass, '_lower_row_cutoff')")
        fails(before, recent, "40001")
        assert (value(after, recent), value(after, "SELECT count(*) FROM t")) == (151, 400)


def test_an_earlier_restore_does_not_settle_the_other_rows(bare, admin):
    admin.execute(LONGER)
    wait_until("the last batch", lambda: value(admin, "SELECT settled_by FROM coldfront._restore_rows('t', coldfront._restore_bound('t'))"))
    with session(bare) as db, session(bare, "none") as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        admin.execute("DELETE FROM t WHERE id < 250")
        admin.execute("SELECT coldfront.drain('t')")
        db.execute("SET lock_timeout = '300ms'")
        fails(db, UNTIER, "55P03")
        assert value(old, "SELECT count(*) FROM t") == 400


@pytest.mark.slow
def test_an_invalid_key_stops_only_a_rewrite(admin, owners_archiver):
    admin.execute("CREATE UNIQUE INDEX doubtful ON t (nullif(id, 400)); UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'doubtful'::regclass")
    admin.execute("UPDATE pg_index SET indisunique = false WHERE indexrelid = 'doubtful'::regclass")
    admin.execute("ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t (id, ts) VALUES (250, now())")
    admin.execute("UPDATE pg_index SET indisunique = true WHERE indexrelid = 'doubtful'::regclass")
    fails(admin, f"DO $$BEGIN {UNTIER}; END$$", "23505")
    assert (cold(admin), value(admin, "SELECT enabled FROM coldfront.partition_config")) == (COLD, True)
    admin.execute("CALL coldfront.tier_table('t', hot_period => '200 days', retention_period => '350 days')")
    owners_archiver.run("s.t")
    assert (cold(admin), value(admin, "SELECT min(id) FROM t")) == (150, 50)
    admin.execute(UNTIER)
    assert value(admin, "SELECT count(*) FROM t") == 352
    fails(admin, "REINDEX INDEX doubtful", "23505")


@pytest.mark.slow
@pytest.mark.parametrize("untier", [UNTIER, f"DO $$BEGIN {UNTIER}; END$$"], ids=["batches", "rewrite"])
def test_rows_of_other_programs_beyond_the_cutoff_come_back(bare, admin, untier):
    times = [None, value(admin, "SELECT ts FROM t WHERE id = 300"), None]
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(("s", "t"))
        columns = pa.schema([table.schema().as_arrow().field(name) for name in ("id", "ts", "n")])
        table.append(pa.table([[501, 502, 400], times, [7, 7, 7]], schema=columns))
    admin.execute("ALTER TABLE t ADD parent int REFERENCES t INITIALLY DEFERRED, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    admin.execute("ALTER TABLE t ADD filled int DEFAULT 3")
    with session(bare) as db:
        for change in "ADD r float DEFAULT random()", "SET ACCESS METHOD heap":
            assert "another program" in str(fails(admin, f"ALTER TABLE t {change}", "55000"))
        assert "another program" in str(fails(db, untier, "23505"))
        assert value(admin, "SELECT count(*) FROM t") == 400
        admin.execute("DELETE FROM t WHERE id = 400")
        db.execute(untier)
    assert_is_heap(admin)
    assert admin.execute("SELECT id, ts FROM t WHERE twice = 14 ORDER BY 1").fetchall() == [(400, None), (501, None), (502, times[1])]
    assert value(admin, "SELECT count(*) FROM t WHERE filled = 3") == 402


@pytest.mark.slow
def test_the_ctid_of_a_restored_row_is_refused(admin, owners_archiver):
    deleted, kept, restored = (f"SELECT id FROM t WHERE ctid = '{at}'" for (at,) in admin.execute("SELECT ctid FROM t WHERE id IN (198, 199, 200) ORDER BY id"))
    admin.execute("DELETE FROM t WHERE id = 198; SELECT coldfront.drain('t')")
    assert (admin.execute(deleted).rowcount, value(admin, restored)) == (0, 200)
    admin.execute(LONGER)
    owners_archiver.run("s.t")
    fails(admin, restored, "0A000")
    assert value(admin, kept) == 199


@pytest.mark.slow
def test_a_snapshot_on_a_standby_has_all_rows_or_fails(bare, admin):
    for schema in orders.TIERED:
        orders.create(bare, schema)
    tables = {"s.t": 400, "by_rows.orders": orders.ROWS, "by_partitions.orders": orders.ROWS}
    admin.execute("DROP TABLE by_partitions.items")
    with recovery.standby_of(bare) as standby, standby.connect() as reader:
        reader.execute("ALTER SYSTEM SET hot_standby_feedback = on")
        reader.execute("SELECT pg_reload_conf()")
        wait_until("feedback", lambda: value(admin, "SELECT count(backend_xmin) FROM pg_stat_replication"))
        recovery.wait_for_replay(admin, standby)
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; SAVEPOINT s")
        admin.execute(UNTIER)
        admin.execute("CALL coldfront.untier_table('by_rows.orders'); CALL coldfront.untier_table('by_partitions.orders')")
        recovery.wait_for_replay(admin, standby)
        for statement in "COPY s.t TO '/dev/null'", *(f"SELECT count(*) FROM {table}" for table in tables):
            assert "has ended" in fails(reader, statement, "40001").diag.message_detail
            reader.execute("ROLLBACK TO s")
        reader.execute("TABLE by_rows.customers; COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert {table: value(reader, f"SELECT count(*) FROM {table}") for table in tables} == tables


@pytest.mark.slow
def test_other_engines_see_the_rows_leave(stack, db, schema, archiver):
    db.execute(TABLE)
    archiver.run(f"{schema}.t")
    rows = db.execute(ROWS).fetchall()
    db.execute(LONGER)
    archiver.run(f"{schema}.t")
    table = lake.catalog(stack.environment()).load_table((schema, "t"))
    assert sorted(row["id"] for row in recovery.iceberg_rows(table)) == list(range(1, COLD - 99))
    db.execute(UNTIER)
    assert (db.execute(ROWS).fetchall(), value(db, "SELECT coldfront._is_real('t')")) == (rows, False)


@pytest.mark.slow
def test_batches_commit_with_the_extended_protocol_too(bare, admin):
    with session(bare) as db, session(bare, "none") as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        db.execute("SET lock_timeout = '300ms'")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            db.execute(UNTIER, prepare=True)
        assert cold(admin) == 0
        old.execute("COMMIT")
        db.execute("RESET lock_timeout")
        db.execute(UNTIER, prepare=True)
    assert_is_heap(admin)
