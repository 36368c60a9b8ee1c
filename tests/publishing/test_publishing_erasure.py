"""When erase_deleted_rows() returns, neither the objects of a published table nor its state have an erased value."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest
from bare import Bare
from buckets import create_events, create_files
from conftest import SCRATCH
from probe import fails
from published import assert_whole, new_directory, publish
from stack import wait_until
from traces import decoded
from warehouse import files, findings, new_database

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
# It sorts first, so it is a bound in the manifests.
MARKER = "!secret"
ERASE = "CALL coldfront.erase_deleted_rows('t')"
KINDS = {
    "heap": lambda db: create_events(db, "t", rows=600, tier=False),
    "tiered": lambda db: create_events(db, "t", rows=600),
    "iceberg": lambda db: create_files(db, "t", files=2, rows=300),
}


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"publishing-erasure-{os.getpid()}") as bare:
        with bare.connect() as db:
            db.execute("CREATE ROLE app")
        yield bare


@pytest.fixture
def db(site):
    with new_database(site.pg, f"d{next(_numbers)}") as connection:
        yield connection


@pytest.fixture
def location(site, db):
    return new_directory(site, db.info.dbname)


def marked(location: str) -> set[str]:
    return {path.name for path in files(Path(location)) if MARKER.encode() in decoded(path.name, path.read_bytes())}


def is_in_database(site: Bare, db) -> bool:
    db.execute("CHECKPOINT")
    (oid,) = db.execute("SELECT oid FROM pg_database WHERE datname = current_database()").fetchone()
    return any(MARKER.encode() in path.read_bytes() for path in files(site.pg.data / f"base/{oid}"))


def publish_marker(db, location: str, tables: str = "t") -> None:
    """The marker is in an old and a recent row, and in the files of two snapshots."""
    db.execute(f"UPDATE t SET v = '{MARKER}' WHERE id IN (2, 599)")
    publish(db, location, tables, "every => '1 hour'")
    db.execute("UPDATE t SET n = -1 WHERE id = 2")
    publish(db, location)
    assert {name.rpartition(".")[2] for name in marked(location)} == {"parquet", "avro"}


def state_of(db, table: str = "t") -> str:
    return db.execute("SELECT state FROM coldfront.published_tables WHERE relation = %s", [f"public.{table}"]).fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_no_object_has_an_erased_value(site, db, location, kind):
    KINDS[kind](db)
    db.execute("ALTER TABLE t OWNER TO app")
    publish_marker(db, location)
    publish(db, f"{location}-second", "t", "every => '1 hour'")
    db.execute("DELETE FROM t WHERE id = 2")
    publish(db, location)
    db.execute("UPDATE t SET v = 'masked' WHERE id = 599")
    assert is_in_database(site, db)
    db.execute("SET ROLE app").execute(ERASE).execute("RESET ROLE")
    assert (marked(location), marked(f"{location}-second"), is_in_database(site, db)) == (set(), set(), False)
    assert_whole(db, None, "t")
    assert findings(db, "published") == []


@pytest.mark.slow(keep=["column"])
@pytest.mark.parametrize(
    "removal",
    ["ALTER TABLE t DROP v", "TRUNCATE t", "ALTER TABLE t ALTER v TYPE text USING 'masked'"],
    ids=["column", "truncation", "rewrite"],
)
def test_values_that_a_definition_has_removed_are_erased(db, location, removal):
    KINDS["heap"](db)
    publish_marker(db, location)
    db.execute(removal).execute(ERASE)
    assert marked(location) == set()
    assert_whole(db, None, "t", "id, n")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tiered", "iceberg"])
def test_a_first_export_has_no_deleted_row_and_no_dropped_column(db, location, kind):
    KINDS[kind](db)
    db.execute(f"ALTER TABLE t ADD ssn text; UPDATE t SET ssn = '{MARKER}', v = CASE id WHEN 2 THEN '{MARKER}' ELSE v END")
    db.execute("SELECT coldfront.drain('t')").execute("ALTER TABLE t DROP ssn; DELETE FROM t WHERE id = 2")
    publish(db, location, "t")
    assert marked(location) == set()
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_the_erasure_of_a_partition_reaches_its_table(db, location):
    KINDS["heap"](db)
    db.execute("CREATE TABLE parent (LIKE t) PARTITION BY LIST (id); ALTER TABLE parent ATTACH PARTITION t DEFAULT")
    publish_marker(db, location, "parent")
    db.execute(f"ALTER TABLE parent DETACH PARTITION t; DELETE FROM t WHERE v = '{MARKER}'").execute(ERASE)
    assert marked(location) == set()
    assert_whole(db, None, "parent")


@pytest.mark.slow
def test_the_former_name_of_a_table_is_withdrawn(db, location):
    KINDS["heap"](db)
    publish_marker(db, location)
    db.execute(f"DELETE FROM t WHERE v = '{MARKER}'; ALTER TABLE t RENAME TO renamed")
    db.execute("CALL coldfront.erase_deleted_rows('renamed')")
    assert (files(Path(location, "public")), state_of(db)) == (set(), "withdrawn")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("failing", ["t", "neighbor"])
def test_a_table_that_cannot_be_refreshed_is_withdrawn(db, location, failing):
    KINDS["heap"](db)
    db.execute("ALTER TABLE t ADD a int[]; CREATE TABLE neighbor AS TABLE t")
    publish_marker(db, location, "t,neighbor")
    db.execute(f"DELETE FROM t WHERE v = '{MARKER}'; UPDATE {failing} SET a = '{{{{1}}}}' WHERE id = 5").execute(ERASE)
    assert (marked(location), state_of(db)) == (set(), "failed")
    assert not Path(location, "public/t/metadata/version-hint.text").exists()
    db.execute(f"UPDATE {failing} SET a = NULL")
    publish(db, location)
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_a_locked_neighbor_delays_an_erasure_only_for_max_wait(site, db, location):
    KINDS["heap"](db)
    db.execute("CREATE TABLE neighbor AS TABLE t")
    publish_marker(db, location, "t,neighbor")
    db.execute(f"DELETE FROM t WHERE v = '{MARKER}'")
    # The call itself would first wait for the transaction with the lock, so this begins with the later step.
    with site.connect(dbname=db.info.dbname) as holder, holder.transaction():
        holder.execute("LOCK public.neighbor")
        db.execute("SELECT coldfront._request_purge('t')")
        wait_until("the withdrawal", lambda: db.execute("SELECT coldfront._is_purged('t', true)").fetchone()[0])
        assert marked(location) == set()
    publish(db, location)
    assert_whole(db, None, "t")


@pytest.mark.slow
def test_an_error_does_not_keep_an_erased_value(site, db, location):
    db.execute(f"CREATE TABLE t AS SELECT '{MARKER}' AS v, '{{{{1}}}}'::int[] AS a")
    assert MARKER in str(fails(db, f"CALL coldfront.publish('{location}', '{{t}}')", "2202E"))
    db.execute("DELETE FROM t; ALTER TABLE t ENABLE ROW LEVEL SECURITY").execute(ERASE)
    assert not is_in_database(site, db)


@pytest.mark.slow
def test_a_purged_table_is_withdrawn_by_the_next_refresh(db, location):
    KINDS["iceberg"](db)
    publish_marker(db, location)
    db.execute("DROP TABLE t")
    publish(db, location)
    assert marked(location)
    db.execute("SELECT coldfront.purge_dropped_table('public', 't')")
    publish(db, location)
    assert (marked(location), state_of(db)) == (set(), "withdrawn")


@pytest.mark.slow
def test_an_erasure_fails_while_objects_cannot_be_removed(db, location):
    KINDS["heap"](db)
    publish_marker(db, location)
    db.execute(f"DELETE FROM t WHERE v = '{MARKER}'")
    directory = Path(location, "public/t/published-files")
    directory.chmod(0o500)
    try:
        assert "still have them" in str(fails(db, ERASE, "58030"))
        assert marked(location)
        (remedy,) = [remedy for _, problem, remedy in findings(db, "published") if "erased rows" in problem]
    finally:
        directory.chmod(0o700)
    db.execute(remedy)
    assert (marked(location), findings(db, "published")) == (set(), [])
    assert_whole(db, None, "t")
