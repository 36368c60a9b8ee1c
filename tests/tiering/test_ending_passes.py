"""A pass by rows ends beside overlapping long transactions, and although a step that it can do without keeps failing."""

from __future__ import annotations

import os
import stat

import pytest
from compact import Compactor
from conftest import SCRATCH
from first_pass import OWN_TABLES, new_twins, server

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
IMPATIENT = {"COLDFRONT_ARCHIVER_LOCK_WAIT_S": "1"}
BEGIN = "COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT"
SKIPPED = "SELECT problem FROM coldfront.check() WHERE problem ~ 'gave up a step'"


@pytest.fixture(scope="module")
def stack():
    with server(SCRATCH / f"ending-{os.getpid()}") as bare:
        yield bare


@pytest.fixture
def twins(stack, tmp_path):
    with new_twins(stack, tmp_path) as made:
        yield made


def phase(twins) -> str:
    return twins.db.execute("SELECT phase FROM coldfront.row_pass").fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("min_size, cause", [(0, "could not read the table afterward"), (-1, "still needs the rows")], ids=["new heap", "shrinking"])
def test_overlapping_transactions_on_other_tables(stack, twins, min_size, cause):
    """Each run finds a transaction that outlasts it, and that is older than the last change of the table."""
    twins.archiver.dsn += f"%20-c%20coldfront.first_pass_min_size%3D{min_size}"
    twins.db.execute("SELECT coldfront._for_owner('t'::regclass, '_discard_first_pass')")
    (size,) = twins.db.execute("SELECT pg_relation_size('t')").fetchone()
    with stack.connect() as report:
        for run in range(8):
            report.execute(BEGIN)
            twins.run(f"INSERT INTO @ (id, ts) VALUES ({10000 + run}, current_date)")
            done = twins.archiver.run("s.t", code=None, **IMPATIENT)
            if phase(twins) in ("rebuilding indexes", "done") or twins.db.execute("SELECT pg_relation_size('t')").fetchone()[0] < size / 2:
                break
            assert cause in done.stderr and "busy" not in done.stderr, done.stderr
        else:
            pytest.fail(f"the pass is still in the phase {phase(twins)}")
    twins.finish()


def add_failing_index(twins, failure: str) -> None:
    """The function works for the application, whose search path has the schema."""
    body = f"BEGIN IF current_setting('search_path') NOT LIKE 's, %' THEN {failure}; END IF; RETURN helper(x); END"
    twins.db.execute("CREATE FUNCTION helper(x int) RETURNS int IMMUTABLE RETURN x")
    twins.db.execute("CREATE FUNCTION fold(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN x; END'")
    twins.db.execute("CREATE INDEX folded ON t (fold(kind))")
    twins.db.execute(f"CREATE OR REPLACE FUNCTION fold(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $${body}$$")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("failure, is_one_run", [("PERFORM helper(x)", True), ("RAISE out_of_memory", False)], ids=["42883", "53200"])
def test_an_index_that_cannot_be_built(stack, twins, failure, is_one_run):
    add_failing_index(twins, failure)
    runs = [twins.archiver.run("s.t", code=None)]
    while runs[-1].returncode != 0 and not is_one_run and len(runs) < 12:
        runs.append(twins.archiver.run("s.t", code=None))
    assert runs[-1].returncode == 0, runs[-1].stderr
    assert "could not build index s.folded" in runs[0].stderr
    twins.finish()
    with stack.connect() as admin:
        assert admin.execute(SKIPPED).rowcount == 1
        assert admin.execute("SELECT count(*) FROM pg_index WHERE indrelid = 's.t'::regclass AND NOT indisvalid").fetchone() == (0,)
    assert phase(twins) == "done"


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["giving up", "a migration"])
def test_a_discarded_first_pass_returns_the_space_of_its_copies(stack, twins, tmp_path, cause):
    def files() -> set:
        return set(stack.warehouse.rglob("*.parquet"))

    others = files()
    twins.advance_to("building indexes")
    copies = files() - others
    with stack.connect() as admin:
        if cause == "giving up":
            admin.execute("SELECT coldfront._give_up_first_pass('s.t', coldfront._first_pass_id('s.t'), 'the disk is full')")
        else:
            twins.run("ALTER TABLE @ ADD x int")
        twins.finish()
        twins.run("DELETE FROM @ WHERE id % 10 > 0")
        admin.execute("SELECT coldfront.drain('s.t')")
        recoverable = files() - copies
        admin.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM s.h")
        Compactor(stack, tmp_path).run("s.t", "expire")
    assert copies and recoverable - others and files() == recoverable
    twins.compare()


@pytest.mark.slow
def test_an_outage_does_not_cost_the_copies(stack, twins):
    twins.advance_cutoff()
    twins.step()
    mode = stat.S_IMODE(stack.warehouse.stat().st_mode)
    stack.warehouse.chmod(0)
    try:
        for _ in range(4):
            twins.archiver.run("s.t", code=1)
    finally:
        stack.warehouse.chmod(mode)
    assert twins.db.execute(OWN_TABLES).fetchone()[0] > 0
    twins.finish()
    assert twins.db.execute("SELECT pg_stat_get_tuples_deleted('t'::regclass), (SELECT count(*) FROM coldfront.skipped_step)").fetchone() == (0, 0)


def test_errors_with_progress_between_them_do_not_add_up(stack, twins):
    twins.advance_cutoff()
    count = "SELECT coldfront._count_pass_error('t', coldfront._first_pass_id('t'), %s)"
    for statement, expected in ("_first_pass_step", [1, 1, 1]), ("_finish_first_pass", [1, 2, 3]):
        assert [twins.step() and twins.db.execute(count, [statement]).fetchone()[0] for _ in expected] == expected
        twins.advance_to("ready")
