"""The exchange of heaps refuses copies that differ from the table, whatever has made them wrong, and whenever."""

from __future__ import annotations

import os

import pytest
from conftest import SCRATCH
from first_pass import new_twins, server, session
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

COLD = 'coldfront_cold."s.t"'
# A direct write to the lake, which also keeps the pass's own count right.
IN_LAKE = f"""SELECT coldfront._claim_iceberg_lock(iceberg_table), coldfront._changes_are_unseen(iceberg_table) FROM coldfront.row_pass;
              {{}}; UPDATE coldfront.row_pass SET rows_moved = (SELECT count(*) FROM {COLD})"""
FORGET_CHANGES = "DELETE FROM {changes}"
# The phase, a statement of the application, and what a superuser does then.
CASES = {
    "skipped blocks": ("copying rows", None, "UPDATE coldfront.row_pass SET next_block = next_block + 3"),
    "blocks that are copied twice": ("copying rows", None, "UPDATE coldfront.row_pass SET next_block = 0"),
    "a skipped phase": ("copying rows", None, "UPDATE coldfront.row_pass SET phase = 'verifying rows'"),
    "a wrong count": ("ready", None, "UPDATE coldfront.row_pass SET rows_moved = rows_moved + 1"),
    "a lost insert": ("building indexes", "INSERT INTO @ (id, ts) VALUES (0, current_date)", FORGET_CHANGES),
    "a lost late insert": ("ready", "INSERT INTO @ (id, ts) SELECT -i, current_date FROM generate_series(1, 300) AS i", FORGET_CHANGES),
    "a lost late update of a hot row": ("ready", "UPDATE @ SET n = 0 WHERE id = 10", FORGET_CHANGES),
    "a lost late deletion of a cold row": ("ready", "DELETE FROM @ WHERE id = 11", FORGET_CHANGES),
    "lost block maps": ("ready", "UPDATE @ SET n = 0 WHERE id = 10", "DELETE FROM {places}"),
    "a row that the new heap lacks": ("catching up", None, "DELETE FROM {hot} WHERE id = 10"),
    "a late change of the new heap": ("ready", None, "UPDATE {hot} SET kind = kind + 1 WHERE id = 20"),
    "values that two rows have swapped": ("ready", None, "UPDATE {hot} SET n = 7.5 - n WHERE id IN (10, 20)"),
    "a row that the lake lacks": ("ready", None, IN_LAKE.format(f"DELETE FROM {COLD} WHERE id = 11")),
    "another row in the lake": ("ready", None, IN_LAKE.format(f"DELETE FROM {COLD} WHERE id = 11; INSERT INTO {COLD} (id, ts) VALUES (11, '2001-01-01')")),
    "a cutoff below the cold rows": ("ready", None, "COMMENT ON TABLE {changes} IS '2001-01-01 00:00:00+00'"),
    "a cutoff that hides the lake": ("ready", None, "COMMENT ON TABLE {changes} IS '-infinity'"),
    "lost sums": ("ready", "UPDATE @ SET n = 0 WHERE id = 11", "DELETE FROM {sums} WHERE block BETWEEN 0 AND 1000"),
}


@pytest.fixture(scope="module")
def stack():
    with server(SCRATCH / f"first-pass-sabotage-{os.getpid()}") as bare:
        yield bare


@pytest.fixture
def twins(stack, tmp_path):
    with new_twins(stack, tmp_path) as made:
        yield made


def sabotage(twins, statement: str) -> None:
    with twins.stack.connect() as admin:
        admin.execute(statement.format(**{kind: twins.own_table(kind) for kind in ("changes", "places", "hot", "sums")}))


def is_refused_and_reported(twins) -> None:
    assert "does not match the table" in twins.archiver.run("s.t").stderr
    twins.finish()
    with twins.stack.connect() as admin:
        findings = "SELECT remedy FROM coldfront.check() WHERE problem LIKE 'the first pass over s.t rejected its copies%'"
        ((remedy,),) = admin.execute(findings).fetchall()
        admin.execute(remedy)
        assert admin.execute(findings).fetchall() == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("case", CASES)
def test_wrong_copies_are_rejected(twins, case):
    phase, change, falsification = CASES[case]
    twins.advance_to(phase)
    if change:
        twins.run(change)
    sabotage(twins, falsification)
    is_refused_and_reported(twins)


@pytest.mark.slow
def test_a_lost_change_of_a_transaction_that_ran_during_the_verification(stack, twins):
    twins.advance_to("catching up")
    with session(stack, autocommit=False) as clerk:
        twins.run("SAVEPOINT s; UPDATE @ SET n = 0 WHERE id = 10", clerk)
        while twins.step() != "ready":
            pass
    sabotage(twins, FORGET_CHANGES)
    fails(twins.db, "SELECT coldfront._step_for_owner('t'::regclass, '_finish_first_pass', coldfront._first_pass_id('t'))", "XX001")
    twins.compare()
    is_refused_and_reported(twins)


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [True, False])
def test_the_heaps_are_read_again_if_the_wal_has_been_recycled(stack, twins, is_lost):
    twins.advance_to("ready")
    twins.run("UPDATE @ SET n = 0 WHERE id = 10")
    if is_lost:
        sabotage(twins, FORGET_CHANGES)
    with stack.connect() as admin:
        (segment,) = admin.execute("SELECT pg_walfile_name(pg_current_wal_insert_lsn())").fetchone()
        while (stack.pg.data / "pg_wal" / segment).exists():
            admin.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal(); CHECKPOINT")
    assert twins.step("_finish_first_pass") == "verifying rows"
    if is_lost:
        is_refused_and_reported(twins)
    else:
        assert "again" not in twins.finish()


@pytest.mark.slow
def test_another_index_under_the_name_of_a_counterpart(twins):
    twins.advance_to("ready")
    (name,) = twins.db.execute("SELECT name FROM coldfront._index_pairs('t') WHERE original = 't_kind'::regclass").fetchone()
    sabotage(twins, f"DROP INDEX coldfront_archive.{name}; CREATE INDEX {name} ON {{hot}} (id, ts)")
    assert twins.step("_finish_first_pass") == "verifying rows"
    twins.db.execute("SET enable_seqscan = off")
    twins.finish()


@pytest.mark.slow
def test_a_lake_with_moved_rows_is_not_taken_for_copies(stack, twins):
    twins.finish()
    with stack.connect() as admin:
        admin.execute("SELECT coldfront._write_row_cutoff('s.t', '-infinity')")
        hint = fails(twins.db, "SELECT coldfront._for_owner('t'::regclass, '_advance_row_cutoff')", "XX001").diag.message_hint
        twins.archiver.run("s.t", code=1)
        assert admin.execute("SELECT count(*) FROM coldfront.check() WHERE problem LIKE '%hides the rows that were moved%'").fetchone() == (1,)
        admin.execute(hint.removeprefix("As a superuser, run ").removesuffix("."))
    twins.finish()
