"""Rollups with other engines, standbys, backups, a mesh, subscriptions, dumps and the maintenance worker."""

from __future__ import annotations

import copy
import json
import os
from datetime import UTC, datetime

import lake
import psycopg
import pyarrow as pa
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from foreign import delete_equal
from mesh import Mesh
from metrics import scrape
from ports import free_port
from rollup_tables import COLUMNS, DAILY, MONTHLY, SETTINGS, Source, computed_rows, create, status
from table_kinds import HEAP, HOT_SINCE
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical, pytest.mark.lake_path]

STACK_SETTINGS = SETTINGS
HUNDRED_DAYS = "INSERT INTO t SELECT now() - i * interval '1 day', 1, 1 FROM generate_series(0, 99) AS i"
SUMS = "SELECT sum(n), (SELECT sum(n) FROM monthly) FROM daily"
FREEZE = "SELECT coldfront.freeze_restored_buckets('{}')".format
ROW = {"id": -1, "ts": datetime(2020, 11, 11, 11, tzinfo=UTC), "k": 1, "v": 1}


@pytest.fixture(scope="module")
def bare():
    settings = SETTINGS | {
        "max_prepared_transactions": "0",
        "coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}",
        "coldfront.maintenance_naptime": "1s",
        # An automatic refresh would wait for ANALYZE, and could fail with a lock timeout.
        "autovacuum": "off",
    }
    with Bare(SCRATCH / f"rollup-operations-{os.getpid()}", **settings) as server:
        yield server


@pytest.fixture(params=["bare", "own_stack"])
def site(request):
    return request.getfixturevalue(request.param)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lake", "rows"])
def test_commits_of_another_engine(site, kind):
    with site.connect() as db, site.connect() as earlier:
        t = Source(site, db, kind)
        db.execute(f"UPDATE {t} SET v = 0 WHERE id = 5")
        recovery.drain(db, str(t))
        assert computed_rows(db, f"TABLE {t.daily}") == 3
        t.refresh()
        earlier.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE {t.daily}")
        table = recovery.iceberg_table(site, str(t))
        first = table.current_snapshot().snapshot_id
        recovery.append(table, ROW)
        assert computed_rows(db, f"TABLE {t.daily}") == 3
        t.check()
        assert t.differences(earlier) == []
        earlier.execute("COMMIT")
        for change in (
            lambda: table.delete("id = -1"),
            lambda: delete_equal(table, pa.table({"id": [7]}), {"id": 1}),
            lambda: table.refresh().manage_snapshots().rollback_to_snapshot(first).commit(),
        )[: 3 if kind == "lake" else 1]:
            before = db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone()
            change()
            assert db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone() != before
            t.check()
        assert computed_rows(db, f"TABLE {t.daily}") == 0


def test_a_table_that_only_another_engine_writes(own_stack):
    catalog, rows = lake.catalog(own_stack.environment()), pa.Table.from_pylist([ROW])
    catalog.create_namespace_if_not_exists("public")
    table = catalog.create_table("public.theirs", rows.schema)
    with own_stack.connect() as db:
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'theirs')")
        create(db, "theirs_daily", DAILY.format("theirs"))
        for count in 1, 2:
            table.append(rows)
            assert db.execute("SELECT n, total FROM theirs_daily").fetchall() == [(count, count)]
            db.execute("CALL coldfront.refresh_rollup('theirs_daily')")
            assert computed_rows(db, "TABLE theirs_daily") == 0


@pytest.mark.slow
def test_a_partition_is_created_and_archived_between_refreshes(own_stack):
    with own_stack.connect() as db:
        t = Source(own_stack, db, "partitions-wal")
        t.check("DROP TABLE $t_new")
        db.execute(f"CREATE TABLE {t}_brief PARTITION OF {t} FOR VALUES FROM ('2021-01-01') TO ('2021-02-01')")
        db.execute(f"INSERT INTO {t} VALUES (0, '2021-01-10', 1, 1)")
        db.execute(f"UPDATE coldfront.partition_config SET hot_period = {HOT_SINCE.format('2021-02-01')} WHERE table_name = '{t}'")
        t.archiver.run(str(t.table))
        assert db.execute(f"SELECT to_regclass('{t}_brief')").fetchone() == (None,)
        assert t.differences() == []
        assert computed_rows(db, f"TABLE {t.daily}") == 1
        t.check()


@pytest.mark.slow
def test_standby_and_promotion(own_stack):
    with own_stack.connect() as db:
        t = Source(own_stack, db, "partitions-lake")
        with recovery.standby_of(own_stack) as standby, standby.connect() as reader:
            assert computed_rows(reader, f"TABLE {t.daily}") == 0
            db.execute(f"UPDATE {t} SET v = 0 WHERE id IN (5, 905)")
            recovery.wait_for_replay(db, standby)
            assert computed_rows(reader, f"TABLE {t.daily}") == 6
            assert t.differences(reader) == []
            recovery.promote(standby)
            t.db = reader
            t.check("DELETE FROM $t WHERE id = 800")


@pytest.mark.slow
@pytest.mark.parametrize("options", ["off", "auto"], ids=["references", "cold_rows"])
def test_dump_keeps_frozen_buckets(bare, options):
    target, dump = f"copy_{options}", str(bare.run_dir / "dump")
    address = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    with bare.connect() as db:
        t = Source(bare, db, "partitions-wal")
        db.execute(f"UPDATE coldfront.partition_config SET retention_period = now() - '2020-12-01' WHERE table_name = '{t}'")
        t.archiver.run(str(t.table))
        db.execute(f"DELETE FROM {t} WHERE id = 400")
        db.execute(f"CREATE DATABASE {target}")
    bare.pg.tool("pg_dump", *address, "-Fc", "-f", dump, f"dbname={bare.pg.dbname} options=-ccoldfront.dump_cold_rows={options}")
    for clean in [], ["--clean", "--if-exists"]:
        bare.pg.tool("pg_restore", *address, "-d", target, *clean, dump)
        with bare.connect(dbname=target) as db:
            counts = f"SELECT sum(n), (SELECT count(*) FROM {t}) FROM {t.monthly}"
            assert db.execute(counts).fetchone() == (999, 694)
            t.refresh(db)
            db.execute(f"DELETE FROM {t} WHERE id = 900")
            assert db.execute(counts).fetchone() == (998, 693)
            assert 0 < computed_rows(db, f"TABLE {t.daily}") <= 3


@pytest.mark.slow
@pytest.mark.parametrize("role", ["coldfront", "reporter"])
def test_a_dump_of_one_schema_keeps_its_rollups(bare, role):
    name, dump = f"partial_{role}", str(bare.run_dir / "dump")
    address = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    with bare.connect() as db:
        if role != bare.pg.user:
            db.execute(f"CREATE ROLE {role}; GRANT CREATE ON DATABASE {bare.pg.dbname} TO {role}")
        db.execute(f"SET ROLE {role}; CREATE SCHEMA {name}; SET search_path = {name}")
        db.execute("CREATE TABLE t AS SELECT now() - i * interval '1 day' AS ts, 1 AS k, 1 AS v FROM generate_series(0, 99) AS i")
        create(db, "daily", DAILY.format("t"))
        create(db, "monthly", MONTHLY.format("daily"))
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '50 days')")
        db.execute("CALL coldfront.archive_now('t')")
        bare.pg.tool("pg_dump", *address, f"--schema={name}", "-Fc", "-f", dump, bare.pg.dbname)
        db.execute(f"DROP SCHEMA {name} CASCADE")
        bare.pg.tool("pg_restore", *address, f"--role={role}", "--no-owner", "-d", bare.pg.dbname, dump)
        counts = "SELECT count(*), (SELECT sum(n) FROM daily), (SELECT sum(n) FROM monthly) FROM t"
        assert db.execute(counts).fetchone() == (51, 100, 100)
        db.execute("CALL coldfront.tier_table('t', 'ts', retention_period => '20 days')")
        db.execute("CALL coldfront.archive_now('t')")
        assert db.execute(counts).fetchone() == (21, 100, 100)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["heap", "iceberg"])
def test_the_restore_of_a_view_alone_loses_no_bucket_that_was_frozen_since(bare, method):
    name, dump = f"alone_{method}", str(bare.run_dir / "dump")
    address = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user, "-d", bare.pg.dbname]
    with bare.connect() as db:
        db.execute(f"CREATE SCHEMA {name}; SET search_path = {name}")
        db.execute("CREATE TABLE t AS SELECT now() - i * interval '1 day' AS ts, 1 AS k, 1 AS v FROM generate_series(0, 99) AS i")
        create(db, "daily", DAILY.format("t"))
        db.execute(f"ALTER TABLE _daily_stored SET ACCESS METHOD {method}")
        bare.pg.tool("pg_dump", *address, f"--schema={name}", "-Fc", "-f", dump)
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '50 days')")
        db.execute("CALL coldfront.archive_now('t')")
        bare.pg.tool("pg_restore", *address, "--clean", "-t", "daily", dump)
        with pytest.raises(psycopg.errors.UndefinedObject):
            db.execute("CALL coldfront.refresh_rollup('daily')")
        assert db.execute("SELECT sum(n) FROM _daily_stored WHERE day < (SELECT min(ts) - interval '1 day' FROM t)").fetchone() == (49,)


def label(db, view: str, stored: str, source: str, **frozen: int) -> bool:
    """Returns whether the label has made the view a rollup."""
    text = json.dumps({"kind": "rollup", "stored_table": stored, "source": source} | frozen)
    db.execute(f"SECURITY LABEL FOR coldfront ON VIEW {view} IS '{text}'")
    return db.execute(f"SELECT FROM coldfront.rollup_view WHERE rollup = '{view}'::regclass").fetchall() != []


def test_a_label_makes_no_rollup_that_stops_other_roles(bare):
    with bare.connect() as db, db.transaction(force_rollback=True):
        db.execute("CREATE ROLE writer; CREATE SCHEMA w AUTHORIZATION writer; SET ROLE writer; SET search_path = w")
        db.execute("CREATE TABLE t (ts timestamptz, k int, v int) USING iceberg; CREATE TABLE s1 (); CREATE TABLE s2 ()")
        db.execute("CREATE VIEW v1 AS TABLE s1; CREATE VIEW v2 AS SELECT FROM s2, v1; CREATE OR REPLACE VIEW v1 AS SELECT FROM s1, v2")
        assert [label(db, "v1", "w.s1", "w.v2"), label(db, "v2", "w.s2", "w.v1"), label(db, "v1", "w.s1", "w.v2")] == [False, True, False]

        [(delta,)] = db.execute("SELECT oid FROM pg_class WHERE relname = 'w.t' AND relnamespace = 'coldfront_delta'::regnamespace")
        db.execute(f"CREATE VIEW parts AS SELECT '{delta}'::regclass FROM t")
        assert not label(db, "parts", 'coldfront_delta."w.t"', "w.t")

        db.execute(f"CALL coldfront.create_rollup('daily', $${DAILY.format('t')}$$)")
        [(query,)] = db.execute("SELECT replace(pg_get_viewdef('daily'), '_daily_stored', 's3')")
        db.execute(f"CREATE TABLE s3 (LIKE _daily_stored); CREATE VIEW v3 AS {query}")
        assert label(db, "v3", "w.s3", "w.t", frozen_below=-(2**63), frozen_until=-(2**63))
        assert db.execute("SELECT trouble FROM coldfront.stat_rollups WHERE rollup = 'v3'::regclass").fetchone() == (None,)


@pytest.mark.slow
def test_a_dump_without_data_keeps_its_rollups(bare):
    dump = str(bare.run_dir / "dump")
    with bare.connect() as db:
        db.execute("CREATE SCHEMA empty; SET search_path = empty; CREATE TABLE t (ts timestamptz, k int, v int)")
        create(db, "daily", DAILY.format("t"))
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '50 days')")
        for _ in range(2):
            db.execute("INSERT INTO t SELECT now() - i * interval '1 day', 1, 1 FROM generate_series(0, 99) AS i")
            db.execute("CALL coldfront.archive_now('t')")
            assert db.execute("SELECT count(*), (SELECT sum(n) FROM daily) FROM t").fetchone() == (51, 100)
            assert "are frozen" in bare.pg.tool("pg_dump", "-d", db.info.dsn, "--schema=empty", "--data-only", check=False).stderr
            bare.pg.tool("pg_dump", "-d", db.info.dsn, "--schema=empty", "--schema-only", "-Fc", "-f", dump)
            db.execute("DROP SCHEMA empty CASCADE")
            bare.pg.tool("pg_restore", "-d", db.info.dsn, dump)
        db.execute("INSERT INTO t VALUES ('2020-01-01', 1, 1)")
        db.execute("CALL coldfront.archive_now('t')")
        for options in [], ["--table=empty._daily_stored"], ["--schema=empty", "--exclude-table-data=empty._daily_stored"]:
            bare.pg.tool("pg_dump", "-d", db.info.dsn, "--data-only", *options)


@pytest.mark.parametrize("setting", ["ALTER TABLE coldfront.rollup_view DISABLE TRIGGER ALL", "SET LOCAL session_replication_role = replica"])
def test_a_restore_without_triggers_replaces_the_row_of_a_label(bare, setting):
    with bare.connect() as db, db.transaction(force_rollback=True):
        db.execute("CREATE TABLE loaded (ts timestamptz, k int, v int)")
        create(db, "loaded_daily", DAILY.format("loaded"))
        db.execute(f"{setting}; INSERT INTO coldfront.rollup_view VALUES ('loaded_daily', '_loaded_daily_stored', 'loaded', 0)")
        assert db.execute("SELECT frozen_below FROM coldfront.rollup_view WHERE rollup = 'loaded_daily'::regclass").fetchall() == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--jobs=2"], ["--no-owner", "--role=keyed"], ["--clean"]], ids=" ".join)
def test_a_partial_dump_keeps_a_rollup_that_relies_on_a_primary_key(bare, options):
    dump = str(bare.run_dir / "dump")
    with bare.connect() as db:
        db.execute(f"CREATE ROLE keyed; GRANT CREATE ON DATABASE {bare.pg.dbname} TO keyed; SET ROLE keyed")
        db.execute("CREATE SCHEMA keyed; SET search_path = keyed; CREATE TABLE t (ts timestamptz PRIMARY KEY, k int, v int)")
        create(db, "daily", "SELECT date_trunc('day', ts, 'UTC') AS day, k, count(*) AS n FROM t GROUP BY 1, ts")
        create(db, "monthly", "SELECT date_trunc('month', day, 'UTC') AS month, sum(n) AS n FROM daily GROUP BY 1")
        db.execute(HUNDRED_DAYS)
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '50 days')")
        db.execute("CALL coldfront.archive_now('t')")
        bare.pg.tool("pg_dump", "-d", db.info.dsn, "--schema=keyed", "-Fc", "-f", dump)
        if "--clean" not in options:
            db.execute("DROP SCHEMA keyed CASCADE")
        assert "rollup" not in bare.pg.tool("pg_restore", "-d", db.info.dsn, *options, dump).stderr
        db.execute("CALL coldfront.refresh_rollup('monthly')")
        assert db.execute(SUMS).fetchone() == (100, 100)
        db.execute("RESET ROLE; DROP OWNED BY keyed CASCADE; DROP ROLE keyed")


def load_without_frozen_ranges(bare, db, name: str, retention: str, *options: str) -> None:
    """Loads the data of a table with a retention period of 50 days, and of its rollups, into new ones."""
    dump = str(bare.run_dir / name)
    for period in "'50 days'", retention:
        db.execute(f"DROP SCHEMA IF EXISTS {name} CASCADE; CREATE SCHEMA {name}; SET search_path = {name}")
        db.execute("CREATE TABLE t (ts timestamptz, k int, v int)")
        create(db, "daily", DAILY.format("t"))
        create(db, "monthly", MONTHLY.format("daily"))
        db.execute(f"CALL coldfront.tier_table('t', 'ts', '10 days', {period})")
        if not os.path.exists(dump):
            db.execute(HUNDRED_DAYS)
            db.execute("CALL coldfront.archive_now('t')")
            # The stored rows of a bucket are stale, and another frozen one has a late row.
            db.execute("INSERT INTO t VALUES (now(), 1, 1), (now() - interval '70 days', 1, 1)")
            bare.pg.tool("pg_dump", "-d", db.info.dsn, f"--schema={name}", "-Fd", "-f", dump, *options)
    bare.pg.tool("pg_restore", "-d", db.info.dsn, "--data-only", dump)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options"), [("copied", []), ("inserted", ["--inserts"]), ("parallel", ["--data-only", "--jobs=2"])])
def test_a_restore_of_data_alone_keeps_frozen_buckets(bare, name, options):
    with bare.connect() as db:
        load_without_frozen_ranges(bare, db, name, "'50 days'", *options)
        db.execute(FREEZE("daily"))
        with db.transaction():
            db.execute("SET TRANSACTION READ ONLY")
            assert db.execute(SUMS).fetchone() == (101, 101)
        db.execute("CALL coldfront.refresh_rollup('monthly')")
        assert db.execute(SUMS).fetchone() == (101, 101)
        db.execute("DELETE FROM t")
        db.execute("CALL coldfront.refresh_rollup('monthly', force => true)")
        # Another bucket expires at midnight.
        assert db.execute(SUMS).fetchone() in [(49, 49), (50, 50)]
        db.execute(f"DROP SCHEMA {name} CASCADE")


@pytest.mark.slow
def test_restored_buckets_that_may_be_frozen_are_not_deleted(bare):
    with bare.connect() as db:
        load_without_frozen_ranges(bare, db, "doubtful", "NULL")
        for statement in SUMS, "CALL coldfront.refresh_rollup('daily')":
            with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="have not expired"):
                db.execute(statement)
        with db.transaction(force_rollback=True):
            db.execute("DELETE FROM _daily_stored; DELETE FROM _monthly_stored")
            assert db.execute(SUMS).fetchone() == db.execute("SELECT count(*), count(*) FROM t").fetchone()
        db.execute("CALL coldfront.tier_table('t', 'ts', retention_period => '50 days')")
        db.execute(FREEZE("daily"))
        db.execute("CALL coldfront.refresh_rollup('monthly')")
        assert db.execute(SUMS).fetchone() == (101, 101)
        db.execute("DROP SCHEMA doubtful CASCADE")


def test_a_restored_bucket_is_not_replaced_by_its_late_rows(bare):
    with bare.connect() as db, db.transaction(force_rollback=True):
        db.execute("CREATE SCHEMA late; SET search_path = late; CREATE TABLE t (ts timestamptz, k int, v int)")
        create(db, "daily", "SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n FROM t GROUP BY 1")
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '50 days')")
        db.execute("INSERT INTO t VALUES ('2020-01-02 12:00Z'); SELECT set_config('search_path', '', true); SET check_function_bodies = off")
        db.execute("INSERT INTO late._daily_stored VALUES ('2020-01-01Z', 7), ('2020-01-02Z', 1)")
        with db.transaction(force_rollback=True):
            db.execute(FREEZE("late.daily"))
            assert db.execute("SELECT sum(n) FROM late.daily").fetchone() == (8,)
        db.execute("UPDATE late._daily_stored SET n = 7")
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="does not match its rows"), db.transaction():
            db.execute(FREEZE("late.daily"))
        db.execute("DELETE FROM late.t")
        db.execute(FREEZE("late.daily"))
        assert db.execute("SELECT sum(n) FROM late.daily").fetchone() == (14,)


def test_a_refresh_between_the_sections_of_a_restore_hides_no_stale_bucket(bare):
    dump = str(bare.run_dir / "dump")
    with bare.connect() as db:
        db.execute("CREATE SCHEMA sections; SET search_path = sections; CREATE TABLE t AS SELECT now() AS ts, 1 AS k, 1 AS v")
        create(db, "daily", DAILY.format("t"))
        db.execute("CALL coldfront.refresh_rollup('daily')")
        with bare.connect(options="-c search_path= -c check_function_bodies=off") as restoring:
            # This also keeps the worker from refreshing the rollup.
            restoring.execute("SET row_security = off")
            db.execute("DELETE FROM t")
            assert db.execute("SELECT coldfront._rollup_awaits_restore('daily'::regclass)").fetchone() == (True,)
            bare.pg.tool("pg_dump", "-d", db.info.dsn, "--schema=sections", "-Fc", "-f", dump)
        db.execute("DROP SCHEMA sections CASCADE")
        bare.pg.tool("pg_restore", "-d", db.info.dsn, "--section=pre-data", dump)
        db.execute("CALL coldfront.refresh_rollup('daily')")
        bare.pg.tool("pg_restore", "-d", db.info.dsn, "--section=data", dump)
        assert db.execute("TABLE daily").fetchall() == []


def test_a_label_attaches_no_rollup_to_the_table_of_another_role(bare):
    with bare.connect() as db:
        db.execute("CREATE ROLE reader; CREATE SCHEMA reader AUTHORIZATION reader; CREATE TABLE shared (i int); GRANT ALL ON shared TO reader")
        db.execute("SET ROLE reader; CREATE TABLE reader.own (i int); CREATE VIEW reader.v AS TABLE reader.own UNION TABLE shared")
        for stored, source in ("reader.own", "public.shared"), ("public.shared", "reader.own"):
            assert not label(db, "reader.v", stored, source)
            db.execute("CREATE OR REPLACE VIEW reader.placeholder AS SELECT 1")
            assert not label(db, "reader.placeholder", stored, source)


@pytest.mark.slow
def test_a_restore_drops_a_stored_table_only_to_replace_it(bare):
    dump, address = str(bare.run_dir / "dump"), ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user, "-d", "cleaned"]
    with bare.connect() as db:
        db.execute("CREATE DATABASE cleaned")
    with bare.connect(dbname="cleaned", options="-c search_path=public") as db:
        db.execute("CREATE EXTENSION IF NOT EXISTS coldfront")
        t = Source(bare, db, HEAP)
        db.execute(f"ALTER TABLE _{t.daily}_stored SET ACCESS METHOD iceberg")
        bare.pg.tool("pg_dump", *address, "-Fc", "-f", dump)
        for options in ["--if-exists"], [], ["-t", t.monthly]:
            bare.pg.tool("pg_restore", *address, "--clean", *options, dump)
            assert db.execute(f"SELECT sum(n) FROM _{t.monthly}_stored").fetchone() == (1000,)
            assert t.differences() == []


@pytest.mark.slow
@pytest.mark.parametrize("keep", ["lake", "database"])
def test_take_over_by_a_backup(own_stack, keep):
    with own_stack.connect() as db:
        t = Source(own_stack, db, "lake")
        backup = recovery.base_backup(own_stack)
        t.check("DELETE FROM $t WHERE id < 10")
    try:
        backup.start()
        with backup.connect() as t.db:
            t.check("SELECT", f"SELECT coldfront.take_over('public', '$t', '{keep}')", "DELETE FROM $t WHERE id = 500")
            assert t.db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone() == ({"lake": 989, "database": 999}[keep],)
            assert computed_rows(t.db, f"TABLE {t.daily}") == 0
    finally:
        recovery.discard(backup)


@pytest.fixture(scope="module")
def mesh():
    with Mesh(SCRATCH / f"rollup-mesh-{os.getpid()}", 2, **SETTINGS) as servers:
        yield servers


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lake", "wal", "partitions-lake"])
def test_each_server_of_a_mesh_has_exact_rollups(mesh, kind):
    with mesh.connect(0) as first, mesh.connect(1) as second:
        t = Source(mesh.stack, first, kind)
        wait_until("the table", lambda: second.execute(f"SELECT to_regclass('{t}')").fetchone()[0])
        twin = copy.copy(t)
        twin.db, twin.rollups = second, {}
        twin.add("monthly", MONTHLY, twin.add("daily", DAILY))
        twin.check()
        # Only the first server can write to a tiered table.
        for writer, reader in [(t, twin), (twin, t)][: 1 if t.table.kind.tiering else 2]:
            for statement in "INSERT INTO $t VALUES (-1, '2020-11-11', 1, 1)", "UPDATE $t SET ts = '2020-10-10' WHERE id = -1", "DELETE FROM $t WHERE id = -1":
                writer.check(statement)
                assert reader.differences() == []
                recovery.drain(writer.db, str(t))
                row = f"SELECT ts FROM {t} WHERE id = -1"
                wait_until(statement, lambda row=row: first.execute(row).fetchall() == second.execute(row).fetchall())
                assert writer.differences() == []
                reader.check()
                assert computed_rows(reader.db, f"TABLE {t.daily}") == 0


def test_copy_is_direct_if_it_doubles_the_table(bare):
    with bare.connect() as db:
        t, path = Source(bare, db), bare.run_dir / "rows.parquet"
        db.execute(f"SET coldfront.bulk_rows = 2; ALTER TABLE {t} ADD CHECK (k >= 0)")
        for count, stale in (500, ["NULL"]), (5000, ["NULL", "[,]"]):
            db.execute(f"COPY (SELECT g::bigint AS id, NULL::timestamptz AS ts, g AS k, g AS v FROM generate_series(1, {count}) AS g) TO '{path}'")
            db.execute(f"COPY {t} FROM '{path}'")
            assert status(db, t.daily) == stale
            t.check()


@pytest.mark.slow
def test_a_rollup_follows_the_changes_of_a_subscription(bare):
    with bare.connect() as db:
        t = Source(bare, db, "partitions-wal")
        db.execute("CREATE DATABASE origin")
        with bare.connect(dbname="origin") as origin:
            origin.execute(f"CREATE TABLE public.{t} ({COLUMNS}); ALTER TABLE {t} REPLICA IDENTITY FULL; CREATE PUBLICATION p FOR TABLE {t}")
            origin.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
            db.execute(f"CREATE SUBSCRIPTION s CONNECTION '{origin.info.dsn}' PUBLICATION p WITH (create_slot = false, copy_data = false)")
            for statement, count in (f"INSERT INTO {t} VALUES (-1, '2020-11-11'), (-2, '2021-02-02')", 1002), (f"DELETE FROM {t}", 1000), (f"TRUNCATE {t}", 0):
                origin.execute(statement)
                wait_until(statement, lambda count=count: db.execute(f"SELECT count(*) FROM {t}").fetchone() == (count,))
                t.check()
            db.execute("DROP SUBSCRIPTION s")


@pytest.mark.slow
def test_automatic_refresh_and_metrics(bare):
    def metric(name: str, rollup: str) -> float | None:
        lines = scrape(bare.pg).splitlines()
        return next((float(line.split()[-1]) for line in lines if line.startswith(f"coldfront_rollup_{name}") and f'.{rollup}"' in line), None)

    with bare.connect() as db:
        t = Source(bare, db)
        failing = t.add("failing", "SELECT id / 10, sum(1 / v) FROM {} GROUP BY 1")
        db.execute(f"DELETE FROM {t} WHERE id = 5")
        assert status(db, t.monthly, "lag > '0'")
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
        db.execute("SELECT pg_reload_conf()")
        wait_until("the metrics", lambda: metric("failed", failing) == 1 and metric("progress", t.monthly) == 1)
        assert (status(db, t.monthly), status(db, failing, "trouble")) == ([], "division by zero")
        assert metric("stale_since", failing) > metric("stale_since", t.monthly) == 0
        assert t.differences(names=[t.daily, t.monthly]) == []
        db.execute(f"DROP VIEW {failing}")
        wait_until("the removal of the metrics", lambda: metric("failed", failing) is None)
