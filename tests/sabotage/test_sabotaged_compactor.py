"""Compaction, expiry, the removal of orphans and an erasure refuse to act on falsified metadata, files or plans."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator

import pyarrow.parquet as pq
import pytest
from bare import Bare
from conftest import SCRATCH
from damage import flip
from file_sabotage import AT_ONCE, SETTINGS, Victim
from probe import fails
from recovery import run_program
from stack import wait_until
from warehouse import metadata_file, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

INCOMPLETE = ["short_manifest_list", "short_manifest"]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"sabotaged-compactor-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def t(bare: Bare) -> Iterator[Victim]:
    with bare.connect() as db:
        victim = Victim(bare, db)
        yield victim
        db.execute("SELECT coldfront.drop_iceberg_table(schema_name, table_name, false) FROM coldfront.tiered_views")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("fault", INCOMPLETE)
@pytest.mark.parametrize("task", ["compact", "rewrite-manifests"])
def test_no_rewrite_builds_on_an_incomplete_snapshot(t: Victim, task: str, fault: str) -> None:
    with getattr(t, fault)() as cause:
        before = t.files()
        t.assert_refused(t.run(task), cause)
        assert t.files() == before
    t.assert_recovers(task)


def test_compaction_compares_its_rows_with_the_manifests(t: Victim) -> None:
    t.write("DELETE FROM {} WHERE id IN (1, 2, 120)")
    largest, _, smallest = t.data_files()
    content, before = largest.read_bytes(), t.files()
    # A file without checksums cannot be recognized as the wrong one.
    pq.write_table(pq.read_table(smallest).replace_schema_metadata(), largest)
    t.assert_refused(t.run("compact"), "the new files have 107 rows, but those that they replace have 177")
    assert t.files() == before
    largest.write_bytes(content)
    t.assert_recovers("compact")


def test_compaction_reads_its_files_back(t: Victim) -> None:
    """The compactor calls the replaced function between writing the files and reading them."""
    before = t.files()

    def flip_a_bit() -> None:
        (path,) = t.files() - before
        content = path.read_bytes()
        path.write_bytes(content[:40] + bytes([content[40] ^ 1]) + content[41:])

    with t.replaced("coldfront._index_future_files", "PERFORM coldfront._exclusive_lock(1); RAISE division_by_zero"):
        t.assert_refused(t.run_interrupted("compact", flip_a_bit, lock="SELECT coldfront._exclusive_lock(1)"), "checksum mismatch")
    assert t.files() == before
    t.assert_recovers("compact")


@pytest.mark.slow
def test_compaction_commits_no_file_that_was_lost_while_it_waited(t: Victim) -> None:
    before = t.files()
    t.assert_refused(t.run_interrupted("compact", lambda: (t.files() - before).pop().unlink()), "is missing")
    assert t.files() == before
    t.assert_recovers("compact")


@pytest.mark.slow
def test_a_damaged_merge_of_delete_files_is_not_committed(t: Victim) -> None:
    """Only automatic runs merge delete files."""
    t.db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, delete_files, small_file_bytes) VALUES ('public', %s, 2, 0)", [t.name])
    for id in 1, 2, 3:
        t.write(f"DELETE FROM {{}} WHERE id = {id}")
    before = t.files()
    with t.replaced("coldfront._due_maintenance", f"RETURN QUERY SELECT '{t.reference}', ARRAY['compact'], ''"):
        t.run_interrupted("auto", lambda: (t.files() - before).pop().write_bytes(b"PAR1"))
        assert "has 4 bytes instead of" in t.problems() and t.files() == before
        t.assert_recovers("auto")
    assert t.iceberg().current_snapshot().summary["total-delete-files"] == "1"


@pytest.mark.slow
def test_a_compaction_ends_with_the_session_that_has_locked_its_table(t: Victim) -> None:
    """Another compactor could otherwise remove its files as orphans just after it has checked them."""
    sessions = "FROM pg_stat_activity WHERE application_name = 'coldfront-compactor'"
    head = metadata_file(t.db, t.name)

    def end_first_session() -> None:
        (pid,) = t.db.execute(f"SELECT pid {sessions} ORDER BY backend_start LIMIT 1").fetchone()
        t.db.execute("SELECT pg_terminate_backend(%s)", [pid])
        wait_until("the session to end", lambda: not t.db.execute(f"SELECT {sessions} AND pid = %s", [pid]).fetchall())

    assert t.run_interrupted("compact", end_first_session).returncode != 0
    assert metadata_file(t.db, t.name) == head
    t.assert_recovers("compact")


@pytest.mark.slow
@pytest.mark.parametrize("task", ["compact", "expire"])
def test_a_task_does_not_go_on_with_another_table_of_the_same_name(t: Victim, task: str) -> None:
    head, bind = metadata_file(t.db, t.name), "UPDATE coldfront.tiered_views SET table_uuid = %s WHERE table_name = %s"
    done = t.run_interrupted(task, lambda: t.db.execute(bind, ["00000000-0000-4000-8000-000000000000", t.name]))
    t.db.execute(bind, [str(t.iceberg().metadata.table_uuid), t.name])
    t.assert_refused(done, "was dropped, released or replaced concurrently")
    assert metadata_file(t.db, t.name) == head
    t.assert_recovers(task)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("fault", [*INCOMPLETE, "misnamed_file"])
@pytest.mark.parametrize("task", ["expire", "orphans"])
def test_nothing_is_removed_from_an_incomplete_table(t: Victim, task: str, fault: str) -> None:
    shutil.copy(t.data_files()[0], t.directory / "orphan.parquet")
    with getattr(t, fault)() as cause:
        before = t.files()
        t.assert_refused(t.run(task), cause)
        assert t.files() == before
    t.assert_recovers(task)
    assert (t.directory / "orphan.parquet").exists() == (task == "expire")


@pytest.mark.slow(keep=["expire-has"])
@pytest.mark.parametrize(("task", "fault"), [("expire", "checksum mismatch"), ("expire", "has 0 bytes"), ("orphans", "checksum mismatch")])
def test_the_files_that_a_damaged_one_has_replaced_are_kept(t: Victim, task: str, fault: str) -> None:
    assert t.run("compact").returncode == 0
    (path,) = t.data_files()
    shutil.copy(path, t.directory / "orphan.parquet")
    content, before = path.read_bytes(), t.files()
    if fault == "has 0 bytes":
        path.write_bytes(b"")
    else:
        flip(path, 320)
    if task == "orphans":
        # Only expiry reads files in which nobody has found damage.
        assert run_program(t.bare.pg, "compactor", "verify", "--checksums", "--table", f"public.{t.name}", check=False).returncode == 1
    t.assert_refused(t.run(task), fault)
    assert t.files() == before
    path.write_bytes(content)
    t.assert_recovers(task)


@pytest.mark.slow
def test_a_loss_is_not_forgotten_after_later_commits(t: Victim) -> None:
    with t.short_manifest_list() as cause:
        t.db.execute(f"INSERT INTO {t.name} VALUES (0)")
        before = t.files()
        t.assert_refused(t.run("expire"), cause)
        assert t.files() == before
    t.assert_recovers("expire")


@pytest.mark.slow
def test_a_wrong_summary_can_be_corrected(t: Victim) -> None:
    t.commit_manifests(lambda manifests: manifests, **{"total-data-files": "9"})
    t.assert_refused(t.run("expire"), "--recount")
    assert t.run("rewrite-manifests", "--recount").returncode == 0
    assert t.iceberg().current_snapshot().summary["total-data-files"] == "3"
    t.assert_recovers("expire")


@pytest.mark.slow
def test_expiry_spares_the_files_of_another_table(t: Victim) -> None:
    other = Victim(t.bare, t.db)
    with sql_catalog(t.bare.pg) as catalog:
        catalog.load_table(("public", t.name)).add_files([str(other.data_files()[0])])
    t.own_files()
    t.write("TRUNCATE {}")
    t.assert_refused(t.run("expire"), "was chosen for removal, but it is among the files of table")
    other.assert_intact()
    t.write("INSERT INTO {} VALUES (1)")
    t.assert_recovers("expire")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["short_manifest_list", "misnamed_file"])
def test_an_erasure_gives_up_nothing_of_an_incomplete_table(t: Victim, fault: str) -> None:
    erase = f"CALL coldfront.erase_deleted_rows('{t.name}', no_other_writers => true)"
    t.write("DELETE FROM {} WHERE id = 170")
    with getattr(t, fault)() as cause:
        before = t.files()
        assert cause in str(fails(t.db, erase, "XX001"))
        assert cause in t.problems() and t.files() == before
    t.assert_intact()
    t.db.execute(erase)
    t.assert_intact()
    assert len(t.iceberg().snapshots()) == 1 and t.problems() == ""


@pytest.mark.slow
def test_the_commits_of_raw_sql_pass_the_checks(t: Victim) -> None:
    for statement in "INSERT INTO {} VALUES (500)", "DELETE FROM {} WHERE id <= 100", "UPDATE {} SET id = -id WHERE id IN (101, 500)":
        t.db.execute("SELECT coldfront.raw_query(%s)", [statement.format(t.reference)])
        t.db.execute(statement.format(f"{t.name}_twin"))
    for task in "expire", "compact", "expire", "orphans":
        done = t.run(task, *AT_ONCE)
        assert done.returncode == 0, done.stderr
    t.assert_intact()
