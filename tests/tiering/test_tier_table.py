"""coldfront.tier_table() takes a table as it is, and its statements keep giving the results of a heap table."""

from __future__ import annotations

import os

import psycopg
import pytest
import recovery
from applications import APPLICATIONS
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import wait_until
from warehouse import started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical, pytest.mark.lake_path]

TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
ROWS = "SELECT t::text FROM t ORDER BY id"
# The lake cannot store the NaN of row 7, and row 9 has no timestamp.
EVENTS = """CREATE TABLE t (id int PRIMARY KEY, gone int, ts timestamptz, kind int, note text, until numeric(9,2));
    ALTER TABLE t DROP gone; CREATE INDEX ON t (kind, ts); CREATE INDEX ON t (ts);
    INSERT INTO t SELECT i, CASE WHEN i <> 9 THEN {now} - (5000 - i) * interval '1 hour' END, i % 500,
        CASE WHEN i % 1000 = 0 THEN (SELECT string_agg(md5(k::text), '') FROM generate_series(1, 400) AS k) ELSE 'note ' || i END,
        CASE i WHEN 7 THEN numeric 'NaN' END FROM generate_series(1, 5000) AS i;
    ANALYZE t"""


def value(db: psycopg.Connection, sql: str):
    return db.execute(sql).fetchone()[0]


def cold_rows(db: psycopg.Connection, table: str = "t") -> int:
    return value(db, f"SELECT lake_rows FROM coldfront.table_size('{table}')")


class Twins:
    """The same tables in the test's schema and in another one, where they stay heap tables."""

    def __init__(self, db: psycopg.Connection, heap: psycopg.Connection) -> None:
        self.db, self.heap, self.now = db, heap, f"timestamptz '{value(db, 'SELECT now()')}'"

    def outcome(self, db: psycopg.Connection, sql: str):
        try:
            cursor = db.execute(sql.replace("{now}", self.now))
        except psycopg.Error as error:
            return error.sqlstate
        rows = [repr(row) for row in cursor] if cursor.description else cursor.rowcount
        return rows if "ORDER BY" in sql or not cursor.description else sorted(rows)

    def create(self, *statements: str) -> None:
        for db in (self.db, self.heap):
            db.execute(f"GRANT USAGE ON SCHEMA {value(db, 'SELECT current_schema')} TO PUBLIC")
            for sql in statements:
                db.execute(sql.replace("{now}", self.now))

    def agree(self, *statements: str) -> None:
        for sql in statements:
            assert self.outcome(self.db, sql) == self.outcome(self.heap, sql), sql


@pytest.fixture
def twins(stack, db, schema):
    with stack.connect() as heap:
        heap.execute(f"CREATE SCHEMA {schema}_heap; SET search_path = {schema}_heap")
        yield Twins(db, heap)
        heap.execute(f"RESET ROLE; DROP SCHEMA {schema}_heap CASCADE")


@pytest.fixture
def tiered(twins, archiver, schema):
    twins.create(EVENTS)
    twins.db.execute(TIER)
    archiver.run(f"{schema}.t")
    return twins


def notices(db: psycopg.Connection, sql: str) -> str:
    found = []
    db.add_notice_handler(lambda notice: found.append(f"{notice.message_primary}\n{notice.message_detail}"))
    db.execute(sql)
    return "\n".join(found)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("name", APPLICATIONS)
def test_the_tables_of_applications(twins, db, schema, archiver, name):
    application = APPLICATIONS[name]
    table = application.table
    twins.create(*application.definition)
    db.execute(application.conversion)
    if application.method:
        archiver.run(f"{schema}.{table}")
        progress = "SELECT method, phase FROM coldfront.tiering_progress WHERE schema_name = current_schema"
        assert db.execute(progress).fetchall() == [(application.method, "done")]
    else:
        db.execute(f"SELECT coldfront.drain('{table}')")
    sizes = "coldfront.tiered_views, coldfront.table_size(quote_ident(table_name))"
    assert value(db, f"SELECT sum(lake_rows) FROM {sizes} WHERE schema_name = current_schema") > 800
    keys = f"SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = '{table}'::regclass"
    twins.agree(keys, f"TABLE {table}", *application.statements, f"TABLE {table}")
    if application.method:
        db.execute(f"CALL coldfront.untier_table('{table}')")
        assert value(db, "SELECT count(*) FROM coldfront.tiered_views WHERE schema_name = current_schema") == 0
        twins.agree(keys, f"TABLE {table}")


READS = [
    "TABLE t",
    "SELECT count(*), count(ts), min(ts), max(ts), sum(kind), max(length(note)) FROM t",
    "SELECT kind % 7, count(*), avg(id) FROM t WHERE ts < {now} - interval '100 days' GROUP BY 1",
    "SELECT id FROM t ORDER BY ts LIMIT 12",
    "SELECT id FROM t ORDER BY ts DESC, id LIMIT 900",
    "SELECT id FROM t WHERE ts > {now} - interval '1 day'",
    "SELECT id FROM t WHERE ts > now() - interval '3 days 30 minutes' AND kind > 450",
    "SELECT id FROM t WHERE ts IS NULL OR until IS NOT NULL",
    "SELECT x FROM t AS x (a, b) WHERE a IN (3, 4999)",
    "SELECT a.id, b.id FROM t AS a JOIN t AS b ON a.kind = b.kind AND b.ts > {now} - interval '2 days' WHERE a.id < 600",
    "SELECT k, (SELECT max(id) FROM t WHERE kind = k) FROM generate_series(1, 4) AS k",
    "SELECT DISTINCT kind / 100 FROM t",
    "SELECT count(*) FROM t JOIN (SELECT id, kind FROM t GROUP BY id) AS g USING (id)",
    "SELECT id, rank() OVER (PARTITION BY kind ORDER BY id) FROM t WHERE kind < 3 ORDER BY 1",
    "SELECT id FROM t WHERE kind = 5 FOR SHARE",
]
WRITES = [
    "INSERT INTO t VALUES (1, {now})",
    "INSERT INTO t VALUES (6000, {now} - interval '5 years', 1, 'late', 'NaN'), (6001, {now} - interval '4 years', 2, '', 1)",
    "INSERT INTO t VALUES (2, {now}), (4990, {now}) ON CONFLICT (id) DO UPDATE SET ts = excluded.ts, kind = 0",
    "UPDATE t SET note = 'changed' WHERE kind = 11 RETURNING id",
    "UPDATE t SET note = note || '!' WHERE kind IN (11, 12) OR ts > {now} - interval '2 hours'",
    "UPDATE t SET ts = ts - interval '1 year' WHERE id = 4995",
    "UPDATE t SET id = 4000 WHERE id = 4996",
    "DELETE FROM t USING generate_series(20, 22) AS k WHERE kind = k",
    "MERGE INTO t USING (VALUES (30), (4980), (7000)) AS s (id) ON s.id = t.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id)",
    "DELETE FROM t WHERE id BETWEEN 100 AND 1500",
]


@pytest.mark.slow
def test_statements_give_the_results_of_a_heap(tiered, db, schema, archiver):
    assert 4250 <= cold_rows(db) <= 4280
    tiered.agree(*READS, *WRITES, *READS)
    db.execute("SELECT coldfront.drain('t')")
    # Other engines see the updated cold rows, and no hot ones.
    assert value(db, f"""SELECT count(*) FROM coldfront_cold."{schema}.t" WHERE note LIKE 'changed%'""") == 7
    tiered.agree(*READS)
    archiver.run(f"{schema}.t")
    assert db.execute(f'SELECT id FROM coldfront_cold."{schema}.t" WHERE id > 4900 ORDER BY 1').fetchall() == [(4995,), (6001,)]
    tiered.agree(*READS)


def test_hot_rows_keep_their_indexes(tiered, db):
    def plan(sql: str) -> str:
        return "\n".join(line for (line,) in db.execute(f"EXPLAIN (COSTS OFF) {sql}".replace("{now}", tiered.now)))

    recent = plan("SELECT * FROM t WHERE ts > {now}")
    assert "t_ts_idx" in recent and "Engine" not in recent
    db.execute("SET enable_seqscan = off")
    assert "t_kind_ts_idx" in plan("UPDATE t SET note = '' WHERE kind = 5")
    assert "aggregate" in plan("SELECT kind, count(*) FROM t GROUP BY 1").split("Engine Work")[1]
    for setting in ("enable_indexscan", "enable_bitmapscan"):
        db.execute(f"RESET enable_indexscan; SET {setting} = off")
        tiered.agree(*READS, "UPDATE t SET kind = kind + 1 WHERE kind BETWEEN 450 AND 460 RETURNING id")


def test_a_prepared_statement_follows_the_cutoff(tiered, db, schema, archiver):
    db.execute(f"PREPARE recent AS SELECT count(*) FROM t WHERE ts > '{value(db, 'SELECT ts FROM t WHERE id = 4500')}'")
    assert value(db, "EXECUTE recent") == 500
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 hour')")
    archiver.run(f"{schema}.t")
    assert cold_rows(db) > 4950
    assert value(db, "EXECUTE recent") == 500


@pytest.mark.slow
def test_the_space_is_returned(twins, db, schema, archiver):
    twins.create(EVENTS)
    size = "SELECT pg_relation_size('t'), pg_indexes_size('t')"
    before = db.execute(size).fetchone()
    db.execute(TIER)
    archiver.run(f"{schema}.t")
    assert [after < was / 3 for after, was in zip(db.execute(size).fetchone(), before, strict=True)] == [True, True]
    db.execute("CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA public; SELECT bt_index_check(indexrelid) FROM pg_index WHERE indrelid = 't'::regclass")
    twins.agree(*READS)


@pytest.mark.slow
def test_changes_of_the_definition(tiered, db, schema, archiver):
    for sql in (f"SELECT coldfront.set_write_path('{schema}', 't', 'lake')",
                f"SELECT coldfront.release_iceberg_table('{schema}', 't')", "SELECT * FROM coldfront.as_of(NULL::t, now())"):  # fmt: skip
        fails(db, sql, "0A000")
    for sql in ("ALTER TABLE t ADD extra int DEFAULT 3", "ALTER TABLE t ALTER kind TYPE bigint", "CREATE UNIQUE INDEX ON t (kind)",
                "ALTER TABLE t ADD CHECK (id > 4000)", "ALTER TABLE t ALTER extra TYPE text",
                "ALTER TABLE t ALTER ts TYPE timestamp", "VACUUM FULL t"):  # fmt: skip
        tiered.agree(sql, "TABLE t", READS[1])
    tiered.agree("ALTER TABLE t RENAME ts TO at", "ALTER TABLE t RENAME TO u")
    archiver.run(f"{schema}.u")
    assert cold_rows(db, "u") > 4250
    tiered.agree("TABLE u", "TRUNCATE u", "TABLE u", "DROP TABLE u")
    assert value(db, "SELECT count(*) FROM coldfront.partition_config WHERE schema_name = current_schema") == 0


@pytest.mark.slow
@pytest.mark.parametrize("point", ["advancing", "moving", "packing", "reindexing"])
def test_a_killed_pass_is_resumed(twins, db, schema, archiver, point):
    twins.create(EVENTS)
    db.execute(TIER)
    archiver.pause_at(point, "run", "--table", f"{schema}.t").kill()
    twins.agree("TABLE t", *WRITES)
    wait_until("the session to end", lambda: not value(db, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'coldfront-archiver'"))
    archiver.run(f"{schema}.t")
    assert cold_rows(db) > 2700
    assert value(db, "SELECT phase FROM coldfront.tiering_progress WHERE schema_name = current_schema") == "done"
    twins.agree(*READS)


@pytest.mark.slow
def test_an_old_snapshot_delays_only_the_return_of_space(stack, twins, db, schema, archiver):
    twins.create(EVENTS)
    with stack.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        for hot_period, cold in (("30 days", 4250), ("1 hour", 4950)):
            db.execute(TIER.replace("30 days", hot_period))
            assert "still needs the rows" in archiver.run(f"{schema}.t", code=1, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1").stderr
            assert cold_rows(db) > cold
        assert old.execute(f"SELECT count(*), (SELECT kind FROM {schema}.t WHERE id = 5) FROM {schema}.t").fetchone() == (5000, 5)
    archiver.run(f"{schema}.t")
    assert value(db, "SELECT heap_bytes < bytes_before / 3 FROM coldfront.tiering_progress WHERE schema_name = current_schema")


@pytest.mark.slow
def test_a_writer_that_waits_for_packing_finds_its_row(stack, twins, db, schema, archiver):
    twins.create(EVENTS)
    db.execute(TIER)
    archiver.pause_at("packing", "run", "--table", f"{schema}.t").kill()
    with stack.connect() as packer, stack.connect() as writer:
        packer.execute(f"BEGIN; SELECT coldfront._pack_rows('{schema}.t'::regclass, 100000)")
        update = Running(writer, f"UPDATE {schema}.t SET kind = -1 WHERE id = 5000")
        waits_for(db, update.pid, "Lock")
        packer.execute("COMMIT")
        update.works()
    assert value(db, "SELECT kind FROM t WHERE id = 5000") == -1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("conversion", [TIER, "ALTER TABLE t SET ACCESS METHOD iceberg; SELECT coldfront.drain('t')"])
def test_equal_rows_without_a_key_are_told_apart(stack, db, schema, archiver, conversion):
    db.execute("CREATE TABLE t (ts date, v int, n int); INSERT INTO t VALUES ('2020-01-01', 0, 0), ('2020-01-01', 0, 0)")
    db.execute(conversion)
    if conversion == TIER:
        archiver.run(f"{schema}.t")
    db.execute("INSERT INTO t VALUES ('2020-01-01', 0, 0)")
    with stack.connect() as other:
        db.execute("BEGIN; UPDATE t SET v = 1; UPDATE t SET v = v; UPDATE t SET v = v; UPDATE t SET v = 2")
        update = Running(other, f"UPDATE {schema}.t SET n = n + 1")
        with stack.connect() as watcher:
            waits_for(watcher, update.pid, "Lock")
        db.execute("COMMIT")
        update.works()
    assert db.execute("SELECT v, n FROM t").fetchall() == [(2, 1)] * 3


@pytest.mark.slow
def test_a_lifecycle_follows_its_partitioned_table(db, schema, archiver):
    db.execute("CREATE TABLE t (id int, ts date) PARTITION BY HASH (id); CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0)")
    db.execute(f"{TIER}; ALTER TABLE t RENAME ts TO day; INSERT INTO t VALUES (1, '2020-01-01')")
    archiver.run(f"{schema}.t")
    assert cold_rows(db, "t0") == 1
    fails(db, "CALL coldfront.untier_table('t0')", "55000")
    archiver.call("set", "--table", f"{schema}.t", "--premake", "3", code=1)
    assert "untier_table" in archiver.call("restore", "--table", f"{schema}.t", "--from=-infinity", code=None).stderr
    db.execute("ALTER TABLE t DETACH PARTITION t0; CALL coldfront.tier_table('t0', hot_period => '1 day')")


def test_a_dry_run_names_all_obstacles(db, schema):
    db.execute("CREATE TABLE t (ts timestamptz, source regclass, place tid, during tsrange, EXCLUDE USING gist (during WITH &&))")
    report = notices(db, TIER.replace(")", ", dry_run => true)"))
    assert all(text in report for text in ("regclass", "type tid", "exclusion constraint"))
    assert fails(db, TIER, "0A000").diag.message_detail in report
    db.execute("DROP TABLE t; CREATE TABLE t AS SELECT now() - i * interval '1 day' + '1 hour' AS ts, i AS serial FROM generate_series(1, 100) AS i")
    assert "about 70 of its 100 rows are due, which frees about" in notices(db, TIER.replace(")", ", dry_run => true)"))
    db.execute("CREATE TABLE u (ts text, m regclass)")
    assert all(text in notices(db, "CALL coldfront.tier_table('u', 'ts', '1 day', dry_run => true)") for text in ("unsupported type text", "regclass"))
    fails(db, TIER.replace("'ts'", "'serial'"), "22023")
    fails(db, TIER.replace("'ts'", "'serial', time_unit => 'seconds'"), "22023")
    fails(db, TIER.replace("'ts'", "'TS'"), "42703")
    fails(db, TIER.replace("30 days", "30"), "22023")
    fails(db, "CALL coldfront.untier_table('t')", "55000")
    db.execute(f"BEGIN; {TIER}; ROLLBACK")
    assert db.execute("SELECT coldfront._is_real('t'), count(*) FROM coldfront.partition_config WHERE schema_name = current_schema").fetchone() == (False, 0)


def test_an_administrator_must_own_the_table_but_needs_no_privilege_to_create_one(db, schema):
    db.execute(f"CREATE ROLE {schema}; GRANT USAGE ON SCHEMA {schema} TO {schema}")
    db.execute(f"CREATE TABLE t (ts timestamptz); CREATE TABLE u (LIKE t); ALTER TABLE t OWNER TO {schema}")
    db.execute(f"SET ROLE {schema}")
    fails(db, TIER, "42501")
    db.execute(f"RESET ROLE; GRANT coldfront_admin TO {schema}; SET ROLE {schema}")
    fails(db, TIER.replace("'t'", "'u'"), "42501")
    db.execute(TIER)
    db.execute(f"REVOKE SELECT ON t FROM {schema}")
    assert "permission denied for table t" in str(fails(db, "TABLE t", "42501"))
    db.execute(f"GRANT SELECT ON t TO {schema}")
    fails(db, "UPDATE coldfront.partition_config SET table_name = 'u' WHERE schema_name = current_schema", "42501")
    db.execute("CALL coldfront.untier_table('t')")


@pytest.mark.slow
def test_the_server_moves_the_rows_and_a_dump_restores_them(tmp_path):
    settings = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s", "wal_level": "logical", "fsync": "off"}
    with Bare(SCRATCH / f"tier-table-{os.getpid()}", **settings) as bare, bare.connect() as db:
        db.execute(EVENTS.replace("{now}", "now()"))
        db.execute("CREATE TABLE p (ts date) PARTITION BY RANGE (ts); CREATE TABLE p_old PARTITION OF p FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
        db.execute("INSERT INTO p VALUES ('2020-05-05'); CREATE PUBLICATION changes FOR TABLE t")
        db.execute("SELECT pg_create_logical_replication_slot('changes', 'pgoutput')")
        rows = db.execute(ROWS).fetchall()
        with bare.connect() as old:
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
            db.execute(f"{TIER}; CALL coldfront.tier_table('p', hot_period => '1 year', method => 'partitions')")
            wait_until("rows to move", lambda: cold_rows(db), tail=bare.pg.log)
            assert (old.execute(ROWS).fetchall(), value(old, "SELECT count(*) FROM t")) == (rows, 5000)
        phases = "SELECT array_agg(phase) FROM coldfront.tiering_progress"
        wait_until("both passes", lambda: value(db, phases) == ["done", "done"], tail=bare.pg.log)
        assert (cold_rows(db) > 4250, value(db, "SELECT count(*) FROM _p"), value(db, "SELECT count(*) FROM p")) == (True, 0, 1)
        # The application creates the partitions, and a subscriber must not learn that rows have moved.
        assert value(db, "SELECT count(*) FROM pg_inherits WHERE inhparent = '_p'::regclass") == 0
        changes = "pg_logical_slot_peek_binary_changes('changes', NULL, NULL, 'proto_version', '1', 'publication_names', 'changes')"
        assert value(db, f"SELECT count(*) FROM {changes}") == 0

        dump = bare.pg.tool("pg_dump", "-d", f"{db.info.dsn} options='-c coldfront.dump_cold_rows=on'").stdout
        db.execute("CREATE DATABASE restored")
        with bare.connect(dbname="restored") as restored:
            bare.pg.tool("psql", "-v", "ON_ERROR_STOP=1", "-d", restored.info.dsn, input=dump)
            assert restored.execute(ROWS).fetchall() == rows
            fails(restored, "INSERT INTO t VALUES (1)", "23505")
            restored.execute("CALL coldfront.tier_table('t', hot_period => '1 hour')")
            wait_until("a pass over the restored table", lambda: cold_rows(restored) > 4950, tail=bare.pg.log)
            assert restored.execute(ROWS).fetchall() == rows


@pytest.mark.slow
@pytest.mark.parametrize("keep", [None, "lake"])
def test_a_backup_takes_over_after_rows_have_moved(private_stack, tmp_path, keep):
    with private_stack.connect() as db:
        db.execute(EVENTS.replace("{now}", "now()"))
        db.execute(TIER)
        Archiver(private_stack, tmp_path).run("public.t")
        db.execute("CREATE ROLE blind; ALTER TABLE t OWNER TO blind, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        backup = recovery.base_backup(private_stack)
        rows = db.execute(ROWS).fetchall()
        db.execute("UPDATE t SET ts = '2020-01-01' WHERE id = 4999; CALL coldfront.tier_table('t', hot_period => '10 days')")
        Archiver(private_stack, tmp_path).run("public.t")
        rows = db.execute(ROWS).fetchall() if keep == "lake" else rows
    private_stack.pg.stop()
    with started(backup) as db:
        db.execute("SELECT coldfront.take_over('public', 't', %s)", [keep])
        assert db.execute(ROWS).fetchall() == rows
        assert (cold_rows(db) > 4700) == (keep == "lake")
