"""Retention removes whole files of a table that is tiered by partitions, unless something needs their rows."""

from __future__ import annotations

import os

import pytest
from archive import make
from bare import Bare
from conftest import SCRATCH

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical, pytest.mark.lake_path]

ROWS = 3000
REFUSE = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'fired'; END$$"
TRIGGERS = """
    CREATE TRIGGER a AFTER DELETE ON t FOR EACH ROW EXECUTE FUNCTION refuse();
    CREATE TRIGGER b BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION refuse();
    CREATE TRIGGER c AFTER DELETE ON t REFERENCING OLD TABLE AS gone EXECUTE FUNCTION refuse();
    ALTER TABLE t ENABLE ALWAYS TRIGGER a, ENABLE REPLICA TRIGGER b, ENABLE ALWAYS TRIGGER c"""
# PostgreSQL cannot publish deletions with a filter on a column outside of the replica identity.
FILTERED = "CREATE PUBLICATION p FOR TABLE t WHERE (v = 'x') WITH (publish_via_partition_root)"


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"partition-retention-{os.getpid()}", autovacuum="off") as bare:
        yield bare


@pytest.fixture
def table(db, schema, archiver) -> str:
    name = make(db, schema, "t", [-6, 0], rows=ROWS)
    db.execute("ALTER TABLE t ADD PRIMARY KEY (id, ts)")
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "0")
    archiver.run(name)
    archiver.call("set", "--table", name, "--retention-period", "4 months")
    return name


def assert_expires_whole_files(db, archiver, table: str) -> None:
    (before,) = db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
    assert f'"rows":{ROWS}' in archiver.run(table).stderr
    (wal_bytes,) = db.execute("SELECT pg_current_wal_insert_lsn() - %s", [before]).fetchone()
    assert db.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)
    assert wal_bytes < 50 * ROWS, "a tombstone for each row takes many times as much"


def test_no_trigger_fires_or_makes_it_read_rows(db, archiver, table):
    db.execute(f"{REFUSE}; {TRIGGERS}")
    assert_expires_whole_files(db, archiver, table)
    with pytest.raises(Exception, match="fired"):
        db.execute("SELECT coldfront._as_owner_without_triggers('t'::regclass, 'DELETE FROM t')")


def test_a_publication_without_deletions_does_not_need_the_rows(db, archiver, table):
    db.execute(FILTERED)
    assert "replica identity" in archiver.run(table, code=1).stderr
    db.execute("ALTER PUBLICATION p SET (publish = 'insert')")
    assert_expires_whole_files(db, archiver, table)
