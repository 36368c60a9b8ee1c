"""What members of pg_read_all_data, pg_write_all_data and pg_monitor can do."""

from __future__ import annotations

import os

import pytest
from archive import Archiver, make
from bare import Bare
from conftest import SCRATCH
from probe import create, fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SECRET = "only-for-the-engine"
DENIED = "42501"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"roles-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE reader LOGIN IN ROLE pg_read_all_data; CREATE ROLE monitor LOGIN IN ROLE pg_monitor")
            db.execute("CREATE ROLE writer LOGIN IN ROLE pg_read_all_data, pg_write_all_data; CREATE ROLE plain LOGIN")
            db.execute("SELECT coldfront.set_catalog_token(%s)", [SECRET])
            db.execute("ANALYZE pg_user_mapping")
            db.execute("CREATE SCHEMA app; CREATE TABLE app.wal (id int, ts timestamptz) USING iceberg")
            create(db, "app", "lake", "id int, ts timestamptz")
            archiver = Archiver(made, made.dir)
            archiver.call("register", "--table", make(db, "app", "tiered", [-3, 0], rows=5), "--hot-period", "1 month")
            archiver.call("run")
        yield made


def test_read_all_data_does_not_cover_credentials(bare):
    with bare.connect(user="reader") as db:
        db.execute("CREATE TEMP VIEW own AS TABLE coldfront.storage_secret")
        for statement in (
            "TABLE coldfront.storage_secret", "TABLE own", "SELECT umoptions FROM pg_user_mapping", "SELECT m FROM pg_user_mapping AS m",
            "COPY pg_user_mapping TO STDOUT", "TABLE pg_toast.pg_toast_1418",
        ):  # fmt: skip
            fails(db, statement, DENIED)
        assert db.execute("SELECT umuser FROM pg_user_mapping").fetchall() == [(0,)]
        for relation in ("pg_user_mappings", "information_schema.user_mapping_options", "pg_stats WHERE tablename = 'pg_user_mapping'"):
            assert SECRET not in str(db.execute(f"SELECT * FROM {relation}").fetchall())
    dump = bare.pg.tool("pg_dump", "-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", "reader", bare.pg.dbname).stdout
    assert "SECURITY LABEL FOR coldfront ON TABLE" in dump and SECRET not in dump


def test_write_all_data_does_not_cover_internal_tables(bare):
    with bare.connect(user="writer") as db:
        internal = db.execute(
            "SELECT oid::regclass::text, attname FROM pg_class JOIN pg_attribute ON (attrelid, attnum) = (oid, 1)"
            " WHERE relnamespace::regnamespace::text LIKE 'coldfront%' AND (relkind = 'r' OR relname = 'storage_secret')"
        ).fetchall()
        assert {"coldfront_catalog.iceberg_tables", "coldfront.tiered_views", 'coldfront_delta."app.wal"'} < set(dict(internal))
        for table, column in internal:
            for statement in ("DELETE FROM {}", "UPDATE {} SET {} = DEFAULT", "INSERT INTO {} DEFAULT VALUES", "COPY {} FROM STDIN"):
                # Everyone may begin to restore grants, and a trigger rejects those on the tables of others.
                # Another ignores the locations of published tables, unless a superuser restores them.
                is_restore = table == "coldfront.dumped_location" and statement.startswith(("INSERT", "COPY"))
                if (table, statement[:4]) != ("coldfront.time_travel_grant", "COPY") and not is_restore:
                    fails(db, statement.format(table, column), DENIED)


@pytest.mark.parametrize("table", ["app.wal", "app.lake", "app.tiered"])
def test_both_roles_cover_cold_rows(bare, table):
    with bare.connect(user="writer") as writer, bare.connect(user="reader") as reader:
        writer.execute(f"INSERT INTO {table} (id, ts) VALUES (101, '2020-01-01'), (102, '2020-01-01')")
        writer.execute(f"UPDATE {table} SET id = 103 WHERE id = 101; DELETE FROM {table} WHERE id = 102")
        assert reader.execute(f"SELECT id FROM {table} WHERE id > 100").fetchall() == [(103,)]


def test_explicit_privileges_of_a_member_apply(bare):
    with bare.connect() as db, db.transaction(force_rollback=True):
        db.execute("GRANT SELECT ON coldfront.storage_secret TO writer; GRANT UPDATE (enabled) ON coldfront.partition_config TO writer; SET ROLE writer")
        assert SECRET in str(db.execute("TABLE coldfront.storage_secret").fetchall())
        assert db.execute("UPDATE coldfront.partition_config SET enabled = true").rowcount == 1
        fails(db, "UPDATE coldfront.partition_config SET enabled = true, created_at = now()", DENIED)


def test_pg_monitor_reads_the_stat_views(bare):
    relations = "SELECT table_name, kind, cutoff, hot_partitions, hot_bytes > 0, undrained_rows, trouble FROM coldfront.stat_relations"
    with bare.connect() as db, bare.connect(user="monitor") as monitor, bare.connect(user="plain") as plain:
        expected = db.execute(relations).fetchall()
        assert len(expected) == 3 and monitor.execute(relations).fetchall() == expected
        with db.transaction(force_rollback=True):
            db.execute("INSERT INTO app.lake VALUES (1)")
            assert monitor.execute("SELECT holds FROM coldfront.stat_activity WHERE pid = %s", [db.info.backend_pid]).fetchall() == [(["app.lake"],)]
        # Any other role sees only the tables that it owns.
        assert plain.execute(relations).fetchall() == plain.execute("SELECT coldfront._read_stat_relations()").fetchall() == []
        fails(plain, "TABLE coldfront.stat_activity", DENIED)
        fails(monitor, "TABLE coldfront.storage_secret", DENIED)
