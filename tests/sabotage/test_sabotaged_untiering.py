"""The last step of untiering or of a restore gives up no cold row, whatever the recorded progress says."""

from __future__ import annotations

import os

import pytest
from archive import bound, make
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from sabotaged import assert_equals_twin, both, value

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

OWN = "WHERE schema_name = current_schema()"
LAKE = f"WHERE iceberg_table = (SELECT iceberg_table FROM coldfront.tiered_views {OWN})"
UNTIER = "CALL coldfront.untier_table('t')"
REMOVE = "SELECT coldfront._for_owner('t'::regclass, '_remove_cold_tier')"
RESTORE = "SELECT settled_by FROM coldfront._restore_rows('t', '-infinity')"
EMPTY_SUMMARY = f"UPDATE coldfront.lake_summary SET rows = 0 {LAKE}"


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"sabotaged-untiering-{os.getpid()}", autovacuum="off", **{"coldfront.drain_ms": "0"}) as bare:
        yield bare


@pytest.fixture
def by_rows(db, schema, archiver):
    db.execute("""
        CREATE TABLE t (id int PRIMARY KEY, ts timestamptz);
        INSERT INTO t SELECT i, current_date - CASE WHEN i <= 80 THEN 100 ELSE 0 END FROM generate_series(1, 100) AS i;
        CREATE TABLE twin AS TABLE t;
        CALL coldfront.tier_table('t', 'ts', '30 days')""")
    archiver.run(f"{schema}.t")
    return f"{schema}.t"


@pytest.fixture
def by_partitions(db, schema, archiver):
    name = make(db, schema, "t", [-4, -3, 0], rows=20)
    db.execute("CREATE TABLE twin AS TABLE t")
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "0")
    archiver.run(name)


def assert_untiers(db, call: str = UNTIER) -> None:
    db.execute(call)
    assert value(db, f"SELECT count(*) FROM coldfront.tiered_views {OWN}") == 0
    assert_equals_twin(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("call", [UNTIER, f"DO $$BEGIN {UNTIER}; END$$"], ids=["batches", "rewrite"])
def test_false_progress_and_a_false_summary_lose_no_row(db, by_rows, call):
    assert db.execute(EMPTY_SUMMARY).rowcount == 1
    assert db.execute(f"UPDATE coldfront.row_pass SET phase = 'restoring rows', settled_by = 3 {LAKE}").rowcount == 1
    db.execute("CALL coldfront.tier_table('t', hot_period => '200 days')")
    db.execute(f"SELECT coldfront._for_owner('t'::regclass, '_lower_row_cutoff'); {REMOVE}")
    assert value(db, "SELECT coldfront._is_real('t')")
    assert_untiers(db, call)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("call", [UNTIER, f"DO $$BEGIN {UNTIER}; END$$"], ids=["batches", "rewrite"])
def test_a_cutoff_that_hides_the_cold_rows_does_not_give_them_up(db, by_rows, call):
    db.execute("SELECT coldfront._write_row_cutoff('t', '-infinity')")
    hint = fails(db, call, "XX001").diag.message_hint
    db.execute(hint.removeprefix("As a superuser, run ").removesuffix("."))
    assert_untiers(db, call)


@pytest.mark.slow
def test_batches_that_find_no_row_do_not_run_without_end(db, by_rows):
    definition = value(db, "SELECT pg_get_functiondef('coldfront._restore_batch(oid, text)'::regprocedure)")
    db.execute(f"{definition.split('LANGUAGE')[0]} LANGUAGE sql AS 'SELECT 0::bigint, true'")
    try:
        assert "find none" in str(fails(db, UNTIER, "XX001"))
    finally:
        db.execute(definition)
    assert value(db, f"SELECT count(*) FROM coldfront.check('1 min') WHERE problem LIKE '%%{by_rows} %%find none%%'") == 1
    assert_equals_twin(db)
    assert_untiers(db)


@pytest.mark.slow
def test_a_writer_of_cold_rows_does_not_deadlock_with_the_drain_of_an_untiering(stack, db, schema, by_partitions):
    """A block cannot commit the drain before it waits for the table."""
    oldest = "DELETE FROM {} WHERE id = (SELECT min(id) FROM twin)"
    both(db, oldest)
    with stack.connect(options=f"-c search_path={schema}") as holder, stack.connect(options=f"-c search_path={schema}") as caller:
        holder.execute("BEGIN; LOCK t IN ROW EXCLUSIVE MODE")
        untiering = Running(caller, f"DO $$BEGIN {UNTIER}; END$$")
        waits_for(db, untiering.pid, ("Lock", "Timeout"))
        both(holder, oldest)
        holder.execute("COMMIT")
        untiering.works()
    assert_equals_twin(db)


def test_a_rewrite_that_loses_a_row_is_undone(db, by_rows):
    db.execute(f"""
        CREATE FUNCTION lose_row() RETURNS event_trigger LANGUAGE plpgsql AS $$
        BEGIN
            IF NOT coldfront._is_real('{by_rows}') THEN
                DELETE FROM {by_rows} WHERE id = 1;
            END IF;
        END $$;
        CREATE EVENT TRIGGER lose_row ON ddl_command_end WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION lose_row()""")
    try:
        assert "has only 99 of its 100 rows" in str(fails(db, f"DO $$BEGIN {UNTIER}; END$$", "XX001"))
    finally:
        db.execute("DROP EVENT TRIGGER lose_row")
    assert value(db, f"SELECT count(*) FROM coldfront.check('1 min') WHERE problem LIKE '%%{by_rows} %%has only 99 of its 100 rows'") == 1
    assert_equals_twin(db)
    assert_untiers(db)


@pytest.mark.slow
def test_an_old_snapshot_cannot_remove_the_cold_tier(stack, db, schema, archiver, by_rows):
    """That snapshot sees an empty lake and a finished restore, but a pass has moved the rows again."""
    while value(db, RESTORE) is None:
        pass
    with stack.connect(options=f"-c search_path={schema}") as late:
        late.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        db.execute("SELECT coldfront._drain_hot_tier('t'::regclass)")
        fails(late, REMOVE, "25001")
        late.execute("ROLLBACK")
    db.execute(REMOVE)
    assert value(db, f'SELECT count(*) FROM coldfront_cold."{by_rows}"') == 80
    assert_untiers(db)


def test_a_missing_registry_entry_does_not_give_up_the_cold_rows(db, by_rows):
    db.execute(f"BEGIN; DELETE FROM coldfront.tiered_views {OWN}")
    fails(db, REMOVE, "XX001")
    db.execute("ROLLBACK")
    assert_untiers(db)


@pytest.mark.slow
def test_steps_of_an_earlier_untiering_do_not_harm_a_new_tier(db, archiver, by_rows):
    assert_untiers(db)
    db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
    archiver.run(by_rows)
    fails(db, "SELECT coldfront._untier_step('t', 0, NULL, false)", "55000")
    for step in REMOVE, "SELECT coldfront._restore_rows('t', 'infinity')", REMOVE, RESTORE, RESTORE:
        db.execute(step)
        assert_equals_twin(db)
    assert_untiers(db)


@pytest.mark.slow
def test_an_untiering_that_was_called_off_takes_no_further_step(db, by_rows):
    begin, step = "SELECT coldfront._begin_untiering('t')", "SELECT coldfront._untier_step('t', {}, NULL, false)"
    first = value(db, begin)
    db.execute("ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t")
    assert value(db, begin) == first
    db.execute(f"CALL coldfront.tier_table('t', 'ts', '30 days'); UPDATE coldfront.partition_config SET enabled = false {OWN}")
    fails(db, step.format(first), "55000")
    second = value(db, begin)
    fails(db, step.format(first), "55000")
    assert value(db, f'SELECT count(*) FROM coldfront_cold."{by_rows}"') == 80
    db.execute(step.format(second))
    assert_untiers(db)


@pytest.mark.slow
def test_partitions_come_back_up_to_the_real_cutoff(db, by_partitions):
    db.execute(f"UPDATE coldfront.archive_watermark SET cutoff = '{bound(db, -3)}' {OWN}")
    assert_untiers(db)


@pytest.mark.slow
def test_partitions_come_back_despite_a_false_summary(db, by_partitions):
    assert db.execute(EMPTY_SUMMARY).rowcount == 1
    assert_untiers(db)
