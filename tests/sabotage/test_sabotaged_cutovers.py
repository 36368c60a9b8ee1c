"""Late steps and falsified bookkeeping of an archive attempt do not change the rows of a table that is tiered by partitions."""

from __future__ import annotations

import os

import psycopg
import pytest
from archive import about_to_cut_over, bound, left_overs, make, month
from bare import Bare
from conftest import SCRATCH
from probe import fails, kill_engine
from sabotaged import assert_equals_twin, both, problems, value
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

OWN = "WHERE schema_name = current_schema()"
ATTEMPT = f"SELECT attempt_id FROM coldfront.archive_attempt {OWN}"
LAKE = f"(SELECT iceberg_table FROM coldfront.tiered_views {OWN})"
CHANGE = f"UPDATE {{}} SET v = 'changed' WHERE id = 3 AND ts > {month(-3)} AND ts < {month(-2)}"
# The cutover does not read a range of this size again.
ENLARGE = f"INSERT INTO {{}} (id, ts, v) SELECT 1000 + i, {month(-3)}, repeat('x', 1900) FROM generate_series(1, 2400) AS i"


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"sabotaged-cutovers-{os.getpid()}", autovacuum="off") as bare:
        yield bare


@pytest.fixture
def table(db, schema, archiver):
    """The first month is cold, and the second, in the partition p98_t, is due."""
    name = make(db, schema, "t", [-4, -3, 0], rows=20)
    db.execute("CREATE TABLE twin AS TABLE t")
    archiver.call("register", "--table", name, "--hot-period", "3 months", "--premake", "0")
    archiver.run(name)
    db.execute(f"UPDATE coldfront.partition_config SET hot_period = '1 month' {OWN}")
    yield name
    db.execute("DROP TABLE t")


def stop_at(db: psycopg.Connection, archiver, table: str, point: str) -> int:
    archiver.pause_at(point, "run", "--table", table).kill()
    return value(db, ATTEMPT)


def assert_next_pass_succeeds(db: psycopg.Connection, archiver, table: str) -> None:
    assert_equals_twin(db)
    archiver.run(table)
    assert_equals_twin(db)
    assert (value(db, "SELECT to_regclass('p98_t')"), left_overs(db, value(db, "SELECT current_schema()"))) == (None, [])
    assert "the archiver failed" not in problems(db)


@pytest.mark.slow
def test_a_copy_that_was_skipped_is_not_cut_over(db, archiver, table):
    attempt = stop_at(db, archiver, table, "purged")
    db.execute(f"SELECT coldfront._attempt_exported({attempt}, 20)")
    for step in f"_attempt_flip({attempt})", f"_attempt_verify({attempt}, 0, 0)", f"_attempt_flip({attempt})":
        fails(db, f"SELECT coldfront.{step}", "XX001")
    rows, checksum = db.execute(f"SELECT row_count, checksum FROM coldfront._attempt_replay({attempt}, true)").fetchone()
    for figures in "0, 0", f"{rows}, {checksum}":
        fails(db, f"SELECT coldfront._attempt_verify({attempt}, {figures})", "XX001")
    db.execute(f"UPDATE coldfront.archive_attempt SET is_verified = true {OWN}")
    fails(db, f"SELECT coldfront._attempt_flip({attempt})", "XX001")
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_late_steps_leave_a_verified_copy_alone(db, archiver, table):
    attempt = stop_at(db, archiver, table, "verified")
    both(db, CHANGE)
    for step in "purge({})", "snapshot({})", "copy({}, 'TABLE {}.p98_t')", "exported({}, 0)", "drop({})":
        db.execute(f"BEGIN ISOLATION LEVEL {'READ COMMITTED' if step[0] in 'ped' else 'REPEATABLE READ'}")
        fails(db, "SELECT coldfront._attempt_" + step.format(attempt, value(db, "SELECT current_schema()")), "55000")
        db.execute("ROLLBACK")
    assert value(db, "SELECT coldfront._purge_invisible(current_schema(), 't')") == 0
    db.execute(f"SELECT coldfront._attempt_replay({attempt}, false)")
    db.execute(f"SELECT coldfront._attempt_note_snapshot({attempt}), coldfront._attempt_flip({attempt})")
    for phase, state in ("cut_over", "55000"), ("watching", "XX001"):
        db.execute(f"UPDATE coldfront.archive_attempt SET phase = '{phase}', seal = NULL {OWN}")
        fails(db, f"SELECT coldfront._attempt_purge({attempt})", state)
    db.execute(f"UPDATE coldfront.archive_attempt SET phase = 'cut_over' {OWN}")
    assert_next_pass_succeeds(db, archiver, table)


def test_stale_bounds_and_pieces_do_not_reach_below_the_cutoff(db, schema, archiver, table):
    fails(db, f"SELECT coldfront._attempt_open('{schema}', 't', '{bound(db, -4)}')", "55000")
    attempt = stop_at(db, archiver, table, "watched")
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert value(db, f"SELECT coldfront._attempt_copy({attempt}, $$SELECT * FROM {schema}.twin WHERE ts < {month(-3)}$$)") == 0
    db.execute("COMMIT")
    db.execute(f"UPDATE coldfront.archive_attempt SET lower_bound = '-infinity' {OWN}")
    fails(db, f"SELECT coldfront._attempt_purge({attempt})", "XX001")
    assert_next_pass_succeeds(db, archiver, table)


LOSSES = {
    "an emptied log": f"{CHANGE.format('t')}; DELETE FROM coldfront_archive.capture_{{0}}",
    "a disabled trigger": f"ALTER TABLE p98_t DISABLE TRIGGER coldfront_capture_{{0}}; {CHANGE.format('t')};"
    "ALTER TABLE p98_t ENABLE ALWAYS TRIGGER coldfront_capture_{0}",
    "an invented change": f"{CHANGE.format('t')}; INSERT INTO coldfront_archive.capture_{{0}} SELECT 1, * FROM p98_t LIMIT 1",
}


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
def test_the_seal_protects_a_large_range(db, archiver, table, loss):
    both(db, ENLARGE)
    attempt = stop_at(db, archiver, table, "verified")
    db.execute(f"{LOSSES[loss].format(attempt)}; {CHANGE.format('twin')}")
    db.execute(f"SELECT coldfront._attempt_replay({attempt}, false)")
    assert "has been altered" in str(fails(db, f"SELECT coldfront._attempt_flip({attempt})", "XX001"))
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_a_small_range_is_read_again_even_if_the_seal_is_forged(db, archiver, table):
    attempt = stop_at(db, archiver, table, "verified")
    db.execute(f"{LOSSES['an emptied log'].format(attempt)}; {CHANGE.format('twin')}")
    db.execute(f"UPDATE coldfront.archive_attempt SET capture_edits = capture_edits - 1 {OWN}")
    assert "not captured" in str(fails(db, f"SELECT coldfront._attempt_flip({attempt})", "XX001"))
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_check_reports_a_refused_cutover(db, schema, archiver, table):
    with about_to_cut_over(db, archiver, table) as (other, going):
        wait_until("the verification", lambda: value(db, f"SELECT is_verified FROM coldfront.archive_attempt {OWN}"))
        other.execute(f"SET search_path = {schema}; {LOSSES['an emptied log'].format(value(db, ATTEMPT))}; {CHANGE.format('twin')}")
        other.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 1 and "XX001" in said, said
    assert "could not verify the copy" in problems(db)
    assert_next_pass_succeeds(db, archiver, table)


def test_rows_that_leave_a_verified_copy_are_missed(db, schema, archiver, table):
    attempt = stop_at(db, archiver, table, "verified")
    db.execute(f"""SELECT coldfront._changes_are_unseen({LAKE}); DELETE FROM coldfront_cold."{schema}.t" WHERE ts > {month(-3)} AND id = 1""")
    assert "19 rows instead of 20" in str(fails(db, f"SELECT coldfront._attempt_note_snapshot({attempt})", "XX001"))
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_partitions_are_kept_while_a_file_of_their_copy_is_missing(stack, db, archiver, table):
    before = stack.files()
    stop_at(db, archiver, table, "cut_over")
    (file,) = (stack.warehouse / name for name in stack.files() - before if name.endswith(".parquet"))
    aside = file.rename(file.with_suffix(".aside"))
    kill_engine(stack)
    archiver.run(table, code=1)
    assert value(db, "SELECT count(*) FROM p98_t") == 20 and "dropping archived partitions" in problems(db)
    aside.rename(file)
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_a_partition_with_a_row_that_was_not_captured_is_kept(db, archiver, table):
    attempt = stop_at(db, archiver, table, "cut_over")
    row = f"INSERT INTO {{}} (id, ts) VALUES (777, {month(-3)})"
    db.execute(f"{row.format('p98_t')}; TRUNCATE coldfront_archive.capture_{attempt}")
    assert "XX001" in archiver.run(table, code=1).stderr
    assert value(db, "SELECT count(*) FROM p98_t") == 21 and "differ from its cold rows" in problems(db)
    both(db, row)
    assert_next_pass_succeeds(db, archiver, table)


@pytest.mark.slow
def test_cold_rows_and_columns_may_change_before_the_drop(db, archiver, table):
    stop_at(db, archiver, table, "cut_over")
    both(db, CHANGE)
    both(db, "ALTER TABLE {} RENAME v TO a")
    assert_next_pass_succeeds(db, archiver, table)


def test_only_the_attempt_s_own_partitions_are_dropped(db, archiver, table):
    stop_at(db, archiver, table, "cut_over")
    db.execute(f"UPDATE coldfront.archive_attempt SET leaves = ARRAY['twin'::regclass::oid] {OWN}")
    assert_next_pass_succeeds(db, archiver, table)


def test_a_wrong_copy_of_the_cutoff_deletes_nothing(db, archiver, table):
    db.execute(f"UPDATE coldfront.archive_watermark SET cutoff = '-infinity' {OWN}")
    assert value(db, "SELECT coldfront._purge_invisible(current_schema(), 't')") == 0
    assert "archive_watermark has the cutoff -infinity" in problems(db)
    assert_next_pass_succeeds(db, archiver, table)
    assert "archive_watermark" not in problems(db)


@pytest.mark.slow
def test_an_attempt_ends_with_the_tiering_of_its_table(db, archiver, table):
    attempt = stop_at(db, archiver, table, "verified")
    db.execute("CALL coldfront.untier_table('t')")
    archiver.call("register", "--table", table, "--hot-period", "1 month", "--premake", "0")
    assert stop_at(db, archiver, table, "purged") != attempt
    for step in "purge({})", "exported({}, 0)", "replay({}, true)", "verify({}, 0, 0)", "flip({})", "drop({})":
        assert "was abandoned" in str(fails(db, "SELECT coldfront._attempt_" + step.format(attempt), "XX001"))
    assert_next_pass_succeeds(db, archiver, table)
