"""A subscription copies into every kind of table, and changes its cold rows. test_documents.py runs the guide."""

from __future__ import annotations

import os

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from stack import wait_until

pytestmark = pytest.mark.coldfront

COLUMNS = "id int, ts timestamptz, v text, PRIMARY KEY (id, ts)"
TABLES = {
    "by_rows": [f"CREATE TABLE by_rows ({COLUMNS})", "CALL coldfront.tier_table('by_rows', 'ts', '30 days')"],
    "by_partitions": [
        f"CREATE TABLE by_partitions ({COLUMNS}) PARTITION BY RANGE (ts)",
        "CREATE TABLE earlier PARTITION OF by_partitions FOR VALUES FROM (MINVALUE) TO (now() - interval '50 days')",
        "CREATE TABLE later PARTITION OF by_partitions FOR VALUES FROM (now() - interval '50 days') TO (MAXVALUE)",
        "CALL coldfront.tier_table('by_partitions', 'ts', '30 days')",
    ],
    "in_lake": [f"CREATE TABLE in_lake ({COLUMNS}) USING iceberg", "SELECT coldfront.set_write_path('public', 'in_lake', 'lake')"],
}
CHANGES = [
    "SELECT",
    "UPDATE {0} SET v = 'once' WHERE id IN (1, 99); UPDATE {0} SET v = v || ' more' WHERE id > 97; DELETE FROM {0} WHERE id IN (2, 90)",
    "UPDATE {0} SET ts = now() WHERE id = 91; UPDATE {0} SET ts = now() - interval '1 year' WHERE id = 3; INSERT INTO {0} VALUES (0, '2020-01-01')",
    "TRUNCATE {0}; INSERT INTO {0} VALUES (5, '2020-01-01')",
]


def test_all_changes_reach_both_tiers(tmp_path):
    with Bare(SCRATCH / f"subscriptions-{os.getpid()}", fsync="off", wal_retrieve_retry_interval="100ms") as bare, bare.connect() as replica:
        replica.execute("CREATE DATABASE source")
        with bare.connect(dbname="source") as source:
            for table, statements in TABLES.items():
                source.execute(f"CREATE TABLE {table} ({COLUMNS})")
                source.execute(f"INSERT INTO {table} SELECT i, now() - i * interval '1 day', i FROM generate_series(1, 100) AS i")
                replica.execute("; ".join(statements))
            archiver = Archiver(bare, tmp_path)
            archiver.call("run")
            source.execute("CREATE PUBLICATION p FOR ALL TABLES")
            source.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
            address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname=source"
            replica.execute(f"CREATE SUBSCRIPTION s CONNECTION '{address}' PUBLICATION p WITH (create_slot = false)")
            rows = " UNION ALL ".join(f"SELECT '{table}', * FROM {table}" for table in TABLES) + " ORDER BY 1, 2"
            for change in CHANGES:
                source.execute("; ".join(change.format(table) for table in TABLES))
                wait_until("the replica to catch up", lambda: replica.execute(rows).fetchall() == source.execute(rows).fetchall(), 60, bare.pg.log)
                archiver.call("run")
                assert all(replica.execute("SELECT lake_rows FROM coldfront.table_size(%s)", [table]).fetchone()[0] for table in TABLES)
            assert replica.execute("SELECT apply_error_count + sync_error_count FROM pg_stat_subscription_stats").fetchone() == (0,)
