"""DDL at REPEATABLE READ on a table whose definition another session has changed after the snapshot was taken."""

from __future__ import annotations

import os

import pytest
from conftest import SCRATCH
from probe import fails
from twin_tables import KINDS, OLD, outcome, server

# Each change is followed by one that undoes it.
CHANGES = {
    "grant": "GRANT SELECT, UPDATE (k) ON t TO PUBLIC; REVOKE ALL ON t FROM PUBLIC",
    "definition": "ALTER TABLE t ALTER k SET DEFAULT 1; ALTER TABLE t ALTER k DROP DEFAULT; ALTER TABLE t ADD CONSTRAINT c CHECK (k < 0)"
    "; ALTER TABLE t DROP CONSTRAINT c",
}
STATEMENTS = [
    "CLUSTER t USING t_pkey",
    "TRUNCATE t",
    "ALTER TABLE t RENAME TO u; CREATE VIEW t AS TABLE u",
    "ALTER TABLE t RENAME k TO l",
    "ALTER TABLE t ALTER k TYPE bigint",
    "ALTER TABLE t ALTER k TYPE text",
    "ALTER TABLE t ADD z int DEFAULT 3, DROP k",
    "ALTER TABLE t SET (fillfactor = 50)",
    "ALTER TABLE t ALTER k SET NOT NULL; CREATE UNIQUE INDEX ON t (k, ts)",
    "ALTER TABLE t ENABLE ROW LEVEL SECURITY, OWNER TO pg_monitor; REVOKE ALL ON t FROM PUBLIC",
    "GRANT SELECT ON t TO PUBLIC; DROP TABLE t; CREATE TABLE t ()",
]


@pytest.fixture(scope="module")
def site():
    rows = f"SELECT i, date {OLD} AS ts, -i FROM generate_series(1, 5) AS i"
    with server(SCRATCH / f"ddl-after-snapshot-{os.getpid()}", "id int, ts date, k int, PRIMARY KEY (id, ts)", rows) as bare:
        yield bare


@pytest.mark.slow(keep=["wal-definition"])
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("kind", KINDS)
def test_ddl_sees_each_definition_once(site, kind, change):
    with site.connect() as db, site.connect() as other:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for schema in "heap", kind:
            other.execute(f"SET search_path = {schema}; {CHANGES[change]}")
        # PostgreSQL rejects these two for a partitioned table.
        statements = [it for it in STATEMENTS if kind != "by_partitions" or not ("CLUSTER" in it or "fillfactor" in it)]
        expected, found = ({it: outcome(db, schema, it, "TABLE t") for it in statements} for schema in ("heap", kind))
        assert found == expected
        db.execute("ROLLBACK")


def test_ddl_finds_a_table_under_its_new_name(site):
    with site.connect() as db, site.connect() as other:
        other.execute("CREATE TABLE first USING iceberg AS SELECT 1 AS n")
        other.execute("SELECT coldfront.drain('first')")
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        other.execute("ALTER TABLE first RENAME TO second")
        db.execute("ALTER TABLE second ADD m int DEFAULT 2; ALTER TABLE second RENAME TO third; COMMIT")
        assert other.execute("TABLE third").fetchall() == [(1, 2)]


@pytest.mark.parametrize("statement", ["DROP TABLE newer", "ALTER TABLE newer SET ACCESS METHOD heap"])
def test_the_removal_of_a_newer_iceberg_table_asks_for_a_retry(site, statement):
    with site.connect() as db, site.connect() as other:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        other.execute("CREATE TABLE newer (n int) USING iceberg")
        fails(db, statement, "40001")
        db.execute(f"ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; {statement}; COMMIT")


def test_the_queries_of_the_application_keep_their_snapshot(site):
    with site.connect() as db, site.connect() as other:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        other.execute("CREATE TABLE later (); GRANT SELECT ON wal.t TO PUBLIC")
        db.execute("CLUSTER wal.t USING t_pkey")
        assert not db.execute("SELECT FROM pg_class WHERE relname = 'later'").rowcount
        db.execute("COMMIT")
