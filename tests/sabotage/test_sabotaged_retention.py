"""Retention deletes only what the lifecycle and the actual rows or bounds allow at the time."""

from __future__ import annotations

import os

import pytest
from archive import make
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from sabotaged import assert_equals_twin, problems, value
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

OWN = "WHERE schema_name = current_schema()"
EXPIRE = "SELECT coldfront._expire_rows(current_schema(), 't')"


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"sabotaged-retention-{os.getpid()}", autovacuum="off", **{"coldfront.drain_ms": "0"}) as bare:
        yield bare


@pytest.fixture
def by_rows(db, schema):
    """Rows 1 to 10 have expired, and rows 11 to 90 are due. The twin lacks the expired ones."""
    db.execute("""
        CREATE TABLE t (id int PRIMARY KEY, ts timestamptz, born timestamptz DEFAULT '2001-01-01');
        INSERT INTO t SELECT i, current_date - CASE WHEN i <= 10 THEN 900 WHEN i <= 90 THEN 100 ELSE 0 END FROM generate_series(1, 100) AS i;
        CREATE TABLE twin AS SELECT * FROM t WHERE id > 10""")
    yield f"{schema}.t"
    db.execute("DROP TABLE t")


def tier(db) -> None:
    db.execute("CALL coldfront.tier_table('t', 'ts', '30 days', '1 year')")


@pytest.mark.slow
def test_retention_waits_for_the_first_pass(db, archiver, by_rows):
    db.execute("SET coldfront.first_pass_min_size = 0")
    tier(db)
    assert (value(db, "SELECT coldfront._hides_lake('t')"), value(db, EXPIRE), value(db, "SELECT count(*) FROM t")) == (True, 0, 100)
    archiver.run(by_rows)
    assert_equals_twin(db)


def test_a_disabled_lifecycle_deletes_nothing(db, by_rows):
    tier(db)
    for is_enabled, rows in (False, 0), (True, 10):
        db.execute(f"UPDATE coldfront.partition_config SET enabled = {is_enabled} {OWN}")
        assert value(db, EXPIRE) == rows
    assert_equals_twin(db)


@pytest.mark.slow
def test_another_time_column_deletes_nothing(db, archiver, by_rows):
    tier(db)
    db.execute(f"UPDATE coldfront.partition_config SET time_column = 'born' {OWN}")
    fails(db, EXPIRE, "XX001")
    archiver.run(by_rows, code=1)
    assert "tiered by column ts" in problems(db) and value(db, "SELECT count(*) FROM t") == 100
    db.execute(f"UPDATE coldfront.partition_config SET time_column = 'ts' {OWN}")
    archiver.run(by_rows)
    assert_equals_twin(db)


def test_a_longer_period_that_commits_first_saves_the_rows(stack, db, schema, by_rows):
    tier(db)
    with stack.connect() as session:
        with db.transaction():
            db.execute(f"UPDATE coldfront.partition_config SET retention_period = '10 years' {OWN}")
            expiry = Running(session, f"SELECT coldfront._expire_rows('{schema}', 't')")
            waits_for(db, expiry.pid, "Lock")
        expiry.fails("40001")
    assert value(db, "SELECT count(*) FROM t") == 100


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Merge on read")
def test_a_wrong_bound_in_a_manifest_removes_no_file(stack, db, schema, archiver, by_rows):
    db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
    archiver.run(by_rows)

    def record_upper_bound(bound: bytes | None) -> bytes:
        with sql_catalog(stack.pg) as catalog:
            table = catalog.load_table((schema, "t"))
            field = table.schema().find_field("ts").field_id
            (task,) = table.scan().plan_files()
            former, task.file.upper_bounds[field] = task.file.upper_bounds[field], bound or task.file.lower_bounds[field]
            table.delete()
            with table.transaction() as change, change.update_snapshot().fast_append() as append:
                append.append_data_file(task.file)
        return former

    right = record_upper_bound(None)
    db.execute(f"UPDATE coldfront.partition_config SET retention_period = '1 year' {OWN}")
    assert "XX001" in archiver.run(by_rows, code=1).stderr
    assert "beyond the bounds" in problems(db) and value(db, "SELECT count(*) FROM t") == 100
    record_upper_bound(right)
    archiver.run(by_rows)
    assert_equals_twin(db)


def test_a_partition_is_checked_again_under_its_lock(stack, db, schema, archiver):
    name = make(db, schema, "t", [-6, 0], rows=20)
    archiver.call("register", "--table", name, "--retention-period", "3 months", "--premake", "0")
    expire = f"SELECT coldfront._expire_partition('{schema}', 't', '{schema}.{{}}'::regclass)"
    fails(db, expire.format("p98_t"), "55000")
    with stack.connect() as session:
        with db.transaction():
            db.execute("LOCK ONLY p99_t IN ACCESS SHARE MODE; LOCK ONLY t IN ACCESS SHARE MODE")
            expiry = Running(session, expire.format("p99_t"))
            waits_for(db, expiry.pid, ("Lock", "Extension", "Timeout"))
            db.execute("CREATE TABLE kept (LIKE t) PARTITION BY RANGE (ts); ALTER TABLE t DETACH PARTITION p99_t")
            db.execute("ALTER TABLE kept ATTACH PARTITION p99_t DEFAULT")
        expiry.fails("55000")
    assert value(db, "SELECT count(*) FROM kept") == 20
