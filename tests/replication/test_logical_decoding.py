"""Replication slots, publications and the other consumers of writes get from a cold table what they get from a heap table."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.bulk_rows": "10"}
COLUMNS = "id integer, ts date, v text"
ROWS = "SELECT i, date '2020-01-01' + i, 'new' FROM generate_series({}, {}) AS i"
PARTITIONED = f"""
    CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (ts);
    CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
    CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO ('2100-01-01');
    ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE t_old REPLICA IDENTITY FULL"""
FORMS = ["wal", "lake", "rows", "partitions"]
# Stops at the 30th row while another session holds the lock.
GATE = "CASE WHEN {} = 30 THEN pg_advisory_xact_lock_shared(1)::text ELSE '' END"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"decoding-{os.getpid()}", **SETTINGS) as server:
        yield server


@pytest.fixture
def here(bare) -> Iterator[psycopg.Connection]:
    with bare.connect() as db:
        db.execute(f"CREATE TABLE heap ({COLUMNS}); ALTER TABLE heap REPLICA IDENTITY FULL")
        yield db
        db.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        db.execute("DROP PUBLICATION IF EXISTS p")
        if db.execute("SELECT FROM coldfront.partition_config").rowcount:
            db.execute("CALL coldfront.untier_table('t')")
        db.execute("DROP TABLE IF EXISTS heap, t, copied CASCADE")
    # PyIceberg's paths in a partitioned table are too long for the base backups of later tests.
    for file in bare.warehouse.glob("*/data/*=*/*.parquet"):
        file.unlink()


def make(bare: Bare, db: psycopg.Connection, form: str, directory) -> None:
    """Creates the table t, and gives it and the table heap 120 rows, which are cold in t."""
    if form == "partitions":
        db.execute(PARTITIONED)
    else:
        db.execute(f"CREATE TABLE t ({COLUMNS}) USING {'heap' if form == 'rows' else 'iceberg'}; ALTER TABLE t REPLICA IDENTITY FULL")
    db.execute(f"INSERT INTO t {ROWS.format(1, 120)}; INSERT INTO heap {ROWS.format(1, 120)}")
    if form in ("rows", "partitions"):
        db.execute(f"CALL coldfront.tier_table('t', 'ts', '30 days', method => '{form}')")
        Archiver(bare, directory).run("public.t")
    elif form == "lake":
        db.execute("SELECT coldfront.set_write_path('public', 't', 'lake')")
    elif form == "wal":
        db.execute("SELECT coldfront.drain('t')")
    assert db.execute("SELECT lake_rows FROM coldfront.table_size('t')").fetchone() == (120,)


def slot(plugin: str = "test_decoding") -> str:
    return f"SELECT pg_create_logical_replication_slot('s', '{plugin}')"


def decoded(db: psycopg.Connection) -> list[str]:
    """Consumes the slot, and returns the changes of all tables without their names."""
    lines = db.execute("SELECT data FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data LIKE 'table %'")
    return sorted(line.split(": ", 1)[1] for (line,) in lines)


def sent(db: psycopg.Connection) -> str:
    """Consumes the slot, and returns one letter for each change of the publication p."""
    changes = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
    return "".join(kind for (kind,) in db.execute(f"SELECT chr(get_byte(data, 0)) FROM {changes}") if kind in "IUD")


def bypasses_heap(db: psycopg.Connection) -> bool:
    db.execute(f"TRUNCATE t; INSERT INTO t {ROWS.format(1, 50)}")
    return db.execute("SELECT (pg_stat_file(pg_relation_filepath('t'))).size = 0").fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_a_slot_gets_the_changes_of_a_heap_table_and_nothing_else(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    here.execute(f"COPY ({ROWS.format(201, 220)}) TO '{bare.run_dir}/rows.csv'")
    here.execute(f"COPY (SELECT id + 200 AS id, ts, v FROM heap) TO '{bare.run_dir}/rows.parquet'")
    here.execute(slot())
    for statement in (
        "UPDATE {} SET v = 'all'",
        "INSERT INTO {} VALUES (0, '2020-01-01', 'one')",
        "UPDATE {} SET v = 'one' WHERE id = 7",
        "DELETE FROM {} WHERE id = 8",
        f"INSERT INTO {{}} {ROWS.format(121, 150)}",
        f"COPY {{}} FROM '{bare.run_dir}/rows.csv'",
        f"COPY {{}} FROM '{bare.run_dir}/rows.parquet'",
        "DELETE FROM {} WHERE id >= 0",
    ):
        here.execute(statement.format("heap"))
        expected = decoded(here)
        here.execute(statement.format("t"))
        if form in ("wal", "rows"):
            here.execute("SELECT coldfront.drain('t')")
        assert decoded(here) == expected != [], statement


def test_create_table_as_is_decoded(here):
    here.execute(slot())
    here.execute(f"CREATE TABLE copied (id, ts, v) USING iceberg AS {ROWS.format(1, 50)}")
    found = decoded(here)
    here.execute(f"INSERT INTO heap {ROWS.format(1, 50)}")
    assert found == decoded(here)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["rows", "partitions"])
def test_moving_rows_between_the_tiers_is_not_decoded(bare, here, form, tmp_path):
    here.execute(slot())
    make(bare, here, form, tmp_path)
    here.execute("CALL coldfront.untier_table('t')")
    assert [change[:6] for change in decoded(here)] == ["INSERT"] * 240


def test_a_deletion_without_a_replica_identity_is_still_decoded(here):
    here.execute("CREATE TABLE t USING iceberg AS SELECT generate_series(1, 20) AS id")
    here.execute(slot())
    here.execute("DELETE FROM t WHERE id = 1")
    assert decoded(here) == ["DELETE: (no-tuple-data)"]


def test_only_a_slot_that_expects_the_table_slows_its_writes_down(bare, here):
    here.execute(f"CREATE TABLE t ({COLUMNS}) USING iceberg; CREATE PUBLICATION p FOR TABLE heap")
    here.execute(slot("pgoutput"))
    here.execute("SELECT pg_create_physical_replication_slot('physical')")
    with bare.connect(dbname="template1") as elsewhere:
        elsewhere.execute("SELECT pg_create_logical_replication_slot('elsewhere', 'test_decoding', true)")
        assert bypasses_heap(here)
        elsewhere.execute("SELECT pg_drop_replication_slot('elsewhere')")
    here.execute("SELECT pg_create_logical_replication_slot('all', 'test_decoding')")
    assert not bypasses_heap(here)


@pytest.mark.parametrize("form", ["wal", "lake"])
def test_a_new_slot_waits_for_a_write_that_it_cannot_decode(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    with bare.connect() as writer, bare.connect() as reader:
        writer.execute(f"BEGIN; INSERT INTO t {ROWS.format(121, 150)}")
        creation = Running(reader, slot())
        waits_for(here, creation.pid, "Lock")
        writer.execute("COMMIT")
        creation.works()
    assert (decoded(here), here.execute("SELECT count(*) FROM t").fetchone()) == ([], (150,))


@contextlib.contextmanager
def published_meanwhile(bare: Bare, db: psycopg.Connection, statement: str) -> Iterator[Running]:
    db.execute("CREATE PUBLICATION p")
    db.execute(slot("pgoutput"))
    db.execute("SELECT pg_advisory_lock(1)")
    with bare.connect() as writer:
        write = Running(writer, statement)
        waits_for(db, write.pid, "Lock")
        db.execute("ALTER PUBLICATION p ADD TABLE t")
        db.execute("SELECT pg_advisory_unlock(1)")
        yield write


@pytest.mark.parametrize("form", ["wal", "lake"])
def test_an_insert_serves_a_publication_that_appears_while_it_runs(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    with published_meanwhile(bare, here, f"INSERT INTO t (id, v) SELECT i, {GATE.format('i')} FROM generate_series(1, 50) AS i") as write:
        write.works()
    assert (sent(here), here.execute("SELECT count(*) FROM t").fetchone()) == ("I" * 50, (170,))


def test_an_update_fails_if_a_publication_appears_while_it_runs(bare, here, tmp_path):
    make(bare, here, "wal", tmp_path)
    with published_meanwhile(bare, here, f"UPDATE t SET v = {GATE.format('id')}") as write:
        write.fails("40001")
    assert (sent(here), here.execute("SELECT DISTINCT v FROM t").fetchall()) == ("", [("new",)])


def test_a_transaction_notices_a_publication_between_its_statements(bare, here, tmp_path):
    make(bare, here, "wal", tmp_path)
    here.execute("CREATE PUBLICATION p")
    here.execute(slot("pgoutput"))
    with bare.connect() as writer:
        writer.execute("BEGIN; UPDATE t SET v = 'before'")
        here.execute("ALTER PUBLICATION p ADD TABLE t")
        writer.execute("DELETE FROM t WHERE id > 100; COMMIT")
    assert sent(here) == "D" * 20


@pytest.mark.parametrize("form", ["wal", "lake"])
def test_a_slot_gets_the_rows_that_a_rollback_changes(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    here.execute("INSERT INTO t VALUES (1, NULL, 'twice'), (1, NULL, 'twice'); INSERT INTO heap SELECT * FROM t WHERE v = 'twice'")
    here.execute("SELECT coldfront.drain('t') WHERE %s", [form == "wal"])
    current = "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current"
    (snapshot,) = here.execute(current).fetchone()
    here.execute("DELETE FROM t WHERE id = 2; UPDATE t SET v = 'changed' WHERE id = 3; INSERT INTO t VALUES (1, NULL, 'twice'), (0, NULL, NULL)")
    here.execute("CREATE TABLE copied AS TABLE t")
    here.execute(slot())
    here.execute("SELECT coldfront.rollback_table('t', %s)", [snapshot])
    found = decoded(here)
    assert here.execute("TABLE t ORDER BY 1, 2").fetchall() == here.execute("TABLE heap ORDER BY 1, 2").fetchall()
    here.execute("ALTER TABLE copied REPLICA IDENTITY FULL; DELETE FROM copied WHERE v IS DISTINCT FROM 'new'")
    here.execute("INSERT INTO copied SELECT * FROM heap WHERE id IN (2, 3) OR v = 'twice'")
    assert found == decoded(here)


def test_a_rollback_of_a_published_table_fires_no_trigger_and_can_be_undone(here):
    here.execute("""CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, x float8, y float8 GENERATED ALWAYS AS (x * 2) STORED, j json)
        USING iceberg; INSERT INTO t (x, j) VALUES (0.1, '{}'), (0.2, '[]'); SELECT coldfront.drain('t')""")
    current, rows = "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current", "SELECT t::text FROM t ORDER BY id"
    (first,), before = here.execute(current).fetchone(), here.execute(rows).fetchall()
    here.execute("UPDATE t SET x = x + 2e-17 WHERE id = 1; INSERT INTO t DEFAULT VALUES")
    after = here.execute(rows).fetchall()
    here.execute("""CREATE FUNCTION pg_temp.skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER skip BEFORE INSERT OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION pg_temp.skip(); ALTER TABLE t ENABLE ALWAYS TRIGGER skip;
        CREATE PUBLICATION p FOR TABLE t WITH (publish = 'insert, update')""")
    here.execute(slot("pgoutput"))
    fails(here, f"SELECT coldfront.rollback_table('t', {first})", "55000")
    here.execute("ALTER PUBLICATION p SET (publish = 'insert, delete')")
    here.execute(f"SET LOCAL extra_float_digits = 0; SELECT coldfront.rollback_table('t', {first})")
    assert (sent(here), here.execute(rows).fetchall()) == ("DDI", before)
    here.execute("SELECT coldfront.rollback_table('t', (array_agg(snapshot_id))[count(*) - 1]) FROM coldfront.snapshots('t')")
    assert (sent(here), here.execute(rows).fetchall()) == ("DII", after)


def test_a_function_that_writes_during_such_a_rollback_keeps_its_foreign_keys(here):
    function = "CREATE OR REPLACE FUNCTION pg_temp.put() RETURNS boolean SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN {}; RETURN true; END'"
    here.execute(f"""ALTER TABLE heap ADD PRIMARY KEY (id); CREATE TABLE copied (id int REFERENCES heap) USING iceberg; {function.format("NULL")};
        CREATE TABLE t (id int PRIMARY KEY) USING iceberg; INSERT INTO t VALUES (1); SELECT coldfront.drain('t')""")
    (snapshot,) = here.execute("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current").fetchone()
    here.execute("DELETE FROM t; ALTER TABLE t ADD CHECK (pg_temp.put()) NOT VALID; CREATE PUBLICATION p FOR TABLE t")
    here.execute(function.format("INSERT INTO public.copied SELECT generate_series(1, 100)"))
    fails(here, f"SELECT coldfront.rollback_table('t', {snapshot})", "23503")


def test_a_rollback_does_not_read_the_delta_again_for_each_key(here):
    here.execute("""CREATE TABLE t (id int PRIMARY KEY, v text) USING iceberg; CREATE PUBLICATION p FOR TABLE t;
        INSERT INTO t SELECT generate_series(1, 200), 'old'; SELECT coldfront.drain('t')""")
    (snapshot,) = here.execute("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current").fetchone()
    here.execute("UPDATE t SET v = 'new' WHERE id <= 100")
    scans = "SELECT sum(seq_scan) FROM pg_stat_xact_all_tables WHERE schemaname = 'coldfront_delta'"
    with here.transaction():
        (before,) = here.execute(scans).fetchone()
        here.execute("SELECT coldfront.rollback_table('t', %s)", [snapshot])
        assert here.execute(scans).fetchone()[0] - before < 30
    assert here.execute("SELECT v, count(*) FROM t GROUP BY v").fetchall() == [("old", 200)]


def test_raw_sql_cannot_change_rows_that_a_slot_would_miss(bare, here, tmp_path):
    make(bare, here, "wal", tmp_path)
    here.execute(slot())
    delete = "'DELETE FROM ice.public.t WHERE id = 1'"
    for call in (f"raw_query({delete})", f"""_exec_iceberg_with_claim('"ice"."public"."t"', {delete})"""):
        fails(here, f"SELECT coldfront.{call}", "55000")
    here.execute("BEGIN; DELETE FROM t WHERE id = 2; SELECT coldfront.drain('t')")
    here.execute("SELECT coldfront.raw_query('SELECT count(*) FROM ice.public.t'); COMMIT")
    here.execute(f"SELECT pg_drop_replication_slot('s'); SELECT coldfront.raw_query({delete})")
    assert here.execute("SELECT count(*) FROM t").fetchone() == (118,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "partitions"])
def test_another_program_cannot_change_rows_that_are_decoded(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    (name,) = here.execute("SELECT (parse_ident(iceberg_table))[3] FROM coldfront.tiered_views").fetchone()
    publication = "CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)"
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(("public", name))
        row = table.scan(limit=1).to_arrow()
        for start, end in (slot(), "SELECT pg_drop_replication_slot('s')"), (publication, "DROP PUBLICATION p"):
            here.execute(start)
            with pytest.raises(Exception, match="would miss that"):
                table.append(row)
            table.transaction().set_properties(harmless=start).commit_transaction()
            here.execute(end)
        table.append(row)
    assert here.execute("SELECT count(*) FROM t").fetchone() == (121,)


def test_the_mark_of_a_direct_write_reaches_no_plugin(here):
    here.execute(f"CREATE TABLE t ({COLUMNS}) USING iceberg; CREATE PUBLICATION p")
    here.execute(slot("pgoutput"))
    assert bypasses_heap(here)
    here.execute("SELECT pg_logical_emit_message(true, 'own', 'text')")
    changes = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p', 'messages', 'on')"
    assert here.execute(f"SELECT count(*) FROM {changes} WHERE chr(get_byte(data, 0)) = 'M'").fetchone() == (1,)


def test_no_role_can_forge_that_mark(here):
    here.execute(slot())
    # This cast yields a byte that is no valid UTF-8.
    for end in """(-1)::"char"::char(1)""", "''", "repeat('0', 16)":
        here.execute(f"SELECT pg_logical_emit_message(true, 'coldfront bypass ' || {end}, 't')")
    assert here.execute("SELECT FROM pg_logical_slot_get_binary_changes('s', NULL, NULL) WHERE position('message' IN data) = 1").rowcount == 3


def create_standby_slot(here: psycopg.Connection, there: psycopg.Connection) -> None:
    creation = Running(there, slot())
    wait_until("the slot", lambda: here.execute("SELECT pg_log_standby_snapshot()") and not creation.running)
    creation.works()


def await_replay(here: psycopg.Connection, there: psycopg.Connection) -> None:
    (position,) = here.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
    wait_until("the replay", lambda: there.execute("SELECT pg_last_wal_replay_lsn() >= %s", [position]).fetchone()[0])


@pytest.mark.slow
@pytest.mark.parametrize("reports", [True, False])
def test_a_slot_on_a_standby_gets_all_changes(bare, here, reports):
    here.execute(f"CREATE TABLE t ({COLUMNS}) USING iceberg")
    options = ["-C", "-S", "standby"] if reports else []
    standby = bare.pg.base_backup(f"standby-{reports}", "-R", *options, hot_standby_feedback="on", wal_receiver_status_interval="1s")
    standby.start()
    try:
        with standby.connect() as there:
            wait_until("the feedback", lambda: here.execute("SELECT FROM pg_stat_replication WHERE replay_lsn IS NOT NULL").rowcount)
            wait_until("the choice", lambda: bypasses_heap(here) == reports)
            await_replay(here, there)
            create_standby_slot(here, there)
            wait_until("the slot's feedback", lambda: not reports or here.execute("SELECT FROM pg_replication_slots WHERE catalog_xmin IS NOT NULL").rowcount)
            here.execute(f"INSERT INTO t {ROWS.format(51, 100)}")
            here.execute("SELECT coldfront.drain('t'); UPDATE t SET v = 'all'")
            here.execute("SELECT coldfront.drain('t'); DELETE FROM t")
            await_replay(here, there)
            assert [change[:6] for change in decoded(there)] == ["DELETE"] * 100 + ["INSERT"] * 50 + ["UPDATE"] * 100
    finally:
        standby.kill()
        wait_until("the sender to end", lambda: not here.execute("SELECT FROM pg_stat_replication").rowcount)


@pytest.mark.slow
def test_a_slot_that_the_primary_could_not_see_fails_instead_of_skipping_rows(bare, here):
    here.execute(f"CREATE TABLE t ({COLUMNS}) USING iceberg")
    standby = bare.pg.base_backup("absent", "-R")
    standby.start()
    try:
        with standby.connect() as there:
            create_standby_slot(here, there)
        standby.stop()
        wait_until("the sender to end", lambda: not here.execute("SELECT FROM pg_stat_replication").rowcount)
        here.execute(f"BEGIN; INSERT INTO t {ROWS.format(1, 50)}; ROLLBACK; INSERT INTO t VALUES (1)")
        (position,) = here.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
        here.execute(f"INSERT INTO t {ROWS.format(1, 50)}")
        standby.start()
        with standby.connect() as there:
            await_replay(here, there)
            assert there.execute("SELECT FROM pg_logical_slot_get_changes('s', %s, NULL) WHERE data LIKE 'table %%'", [position]).rowcount == 1
            assert "public.t" in str(fails(there, "SELECT pg_logical_slot_get_changes('s', NULL, NULL)", "55000"))
    finally:
        standby.kill()
        wait_until("the sender to end", lambda: not here.execute("SELECT FROM pg_stat_replication").rowcount)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["wal", "lake", "rows", "partitions"])
def test_the_other_consumers_see_all_rows_of_a_large_statement(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    here.execute(f"COPY heap TO '{bare.run_dir}/rows.parquet'; CREATE TEMP TABLE seen (what text)")
    here.execute("""CREATE FUNCTION pg_temp.note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO seen SELECT concat_ws(' ', TG_OP, TG_ARGV[0], count(*), sum(id), min(v)) FROM changed; RETURN NULL; END$$""")
    outcomes = []
    for table in ("heap", "t"):
        here.execute(f"CREATE TEMP VIEW low AS SELECT * FROM {table} WHERE id < 150 WITH CHECK OPTION")
        fails(here, f"INSERT INTO low {ROWS.format(121, 150)}", "44000")
        fails(here, "UPDATE low SET id = id + 30", "44000")
        returned = [
            sorted(here.execute(f"{statement} RETURNING id, v"))
            for statement in (f"INSERT INTO low {ROWS.format(121, 149)}", "UPDATE low SET v = 'changed'", "DELETE FROM low WHERE id > 9")
        ]
        for event, side in (("INSERT", "NEW"), ("UPDATE", "OLD"), ("UPDATE", "NEW"), ("DELETE", "OLD")):
            here.execute(f"CREATE TRIGGER {event}_{side} AFTER {event} ON {table} REFERENCING {side} TABLE changed EXECUTE FUNCTION pg_temp.note({side})")
        for statement in (f"COPY {table} FROM '{bare.run_dir}/rows.parquet'", f"UPDATE {table} SET v = 'last'", f"DELETE FROM {table}"):
            here.execute(statement)
        outcomes.append((returned, sorted(here.execute("DELETE FROM seen RETURNING what"))))
        here.execute("DROP VIEW low")
    here.execute("DROP FUNCTION pg_temp.note CASCADE")
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize("form", ["wal", "lake"])
def test_foreign_keys_see_all_rows_of_a_large_statement(bare, here, form, tmp_path):
    make(bare, here, form, tmp_path)
    here.execute(f"COPY (SELECT id + 1 AS id, ts, v FROM heap) TO '{bare.run_dir}/rows.parquet'")
    here.execute("ALTER TABLE heap ADD PRIMARY KEY (id); ALTER TABLE t ADD CONSTRAINT parent FOREIGN KEY (id) REFERENCES heap")
    for statement in (f"INSERT INTO t {ROWS.format(1, 121)}", "UPDATE t SET id = id + 1", f"COPY t FROM '{bare.run_dir}/rows.parquet'"):
        fails(here, statement, "23503")
    here.execute("ALTER TABLE t DROP CONSTRAINT parent, ADD PRIMARY KEY (id)")
    here.execute("ALTER TABLE heap ADD FOREIGN KEY (id) REFERENCES t ON DELETE CASCADE")
    here.execute("DELETE FROM t")
    assert here.execute("TABLE heap").fetchall() == []


ROLLED_BACK_DDL = {
    "rewrite": "ALTER TABLE t ALTER v TYPE integer USING length(v)",
    "savepoints": """SAVEPOINT a; CREATE TABLE one (LIKE heap); SAVEPOINT b; CREATE TABLE two (LIKE heap); ALTER TABLE heap RENAME v TO w;
                     RELEASE b; SAVEPOINT c; ALTER TABLE heap DROP ts; ROLLBACK TO a""",
    "only a child writes": """SAVEPOINT kept; ALTER TABLE heap ALTER v SET NOT NULL; RELEASE kept; SAVEPOINT a; SAVEPOINT b;
                              CREATE TABLE one (LIKE heap); CREATE TABLE two (LIKE heap); RELEASE b; ROLLBACK TO a""",
}


@pytest.mark.parametrize("ddl", ROLLED_BACK_DDL)
def test_changes_after_rolled_back_ddl_have_the_columns_of_their_time(bare, here, tmp_path, ddl):
    """VACUUM frees the TIDs of the rolled-back catalog rows for the later statements of the same transaction. Whether a wrong
    column results depends on the pages, but a server with assertions notices each reuse."""
    make(bare, here, "wal", tmp_path)
    here.execute("VACUUM FULL pg_attribute")
    here.execute(slot())
    with bare.connect() as migration, migration.transaction():
        migration.execute(f"ALTER TABLE heap RENAME id TO id0; {ROLLED_BACK_DDL[ddl]}")
        here.execute("VACUUM (INDEX_CLEANUP ON) pg_attribute")
        for n in range(100):
            migration.execute(f"INSERT INTO heap VALUES ({n}, NULL, 'x'); ALTER TABLE heap RENAME id{n} TO id{n + 1}")
    expected = [f"table public.heap: INSERT: id{n}[integer]:{n} ts[date]:null v[text]:'x'" for n in range(100)]
    changes = "SELECT array_agg(data) FROM pg_logical_slot_peek_changes('s', NULL, NULL, 'stream-changes', %s) WHERE data ^@ %s"
    assert here.execute(changes, ["off", "table"]).fetchone() == (expected,)
    # Each change is now spilled to disk, or streamed before the commit.
    here.execute("SET debug_logical_replication_streaming = immediate")
    assert here.execute(changes, ["off", "table"]).fetchone() == (expected,)
    assert len(here.execute(changes, ["on", "streaming change"]).fetchone()[0]) == len(expected)
