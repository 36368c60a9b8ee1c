"""The removal of unused directories from the default warehouse believes neither the claims nor the record of a move."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import wait_until
from stored import differences
from warehouse import create_twins, files, findings, metadata_file, new_database

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {**recovery.SETTINGS, "coldfront.drain_ms": "0", "coldfront.recovery_window": "0", "coldfront.maintenance_naptime": "1s"}
PURGE = "SELECT coldfront.purge_unused_files()"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"false-claims-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("holder", ["999999", "moved"])
def test_a_false_claim_removes_no_file_in_use(bare: Bare, holder: str) -> None:
    with new_database(bare.pg, f"as_{holder}") as db:
        create_twins(db, "t")
        before = bare.files()
        (oid,) = db.execute("SELECT oid FROM pg_database WHERE datname = current_database()").fetchone()
        (claims,) = bare.warehouse.glob(f"coldfront-claims/*/{oid}")
        forged = claims.rename(claims.with_name(holder))
        wait_until("a sweep", lambda: not forged.exists())
        assert bare.files() == before and list(claims.iterdir()) and differences(db, "t") == []


@pytest.mark.slow
def test_nothing_is_removed_while_a_database_cannot_be_examined(bare: Bare) -> None:
    with new_database(bare.pg, "dropped") as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
    with new_database(bare.pg, "locked") as holder, bare.connect() as db:
        with holder.transaction():
            holder.execute("LOCK coldfront_catalog.iceberg_tables")
            db.execute("DROP DATABASE dropped")
            assert 'database "locked" could not be examined' in str(fails(db, PURGE, "55000"))
            ((_, _, remedy),) = findings(db, "warehouse")
            assert files(directory)
        db.execute(remedy)
        assert not directory.exists() and findings(db, "warehouse") == []


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["flipped_bit", "missing_file", "link_to_the_original", "false_record"])
def test_the_former_files_stay_unless_the_copy_equals_them(bare: Bare, fault: str) -> None:
    outside = bare.pg.dir / fault
    with new_database(bare.pg, fault) as db:
        create_twins(db, "t")
        directory = metadata_file(db, "t").parent
        before, copy = files(directory), ["cp", "-aT", bare.warehouse, outside]
        subprocess.run(copy, check=True)
        victim = outside / max(directory.rglob("*.parquet"), key=lambda file: file.stat().st_size).relative_to(bare.warehouse)
        db.execute(f"SET coldfront.warehouse = '{outside}'")
        with db.transaction():
            db.execute("SELECT coldfront.relocate_warehouse(%s)", [str(bare.warehouse)])
            if fault == "flipped_bit":
                content = bytearray(victim.read_bytes())
                content[len(content) // 2] ^= 1
                victim.write_bytes(content)
            elif fault == "missing_file":
                victim.unlink()
            elif fault == "link_to_the_original":
                victim.unlink()
                victim.symlink_to(bare.warehouse / victim.relative_to(outside))
            else:
                db.execute("UPDATE coldfront.former_warehouse SET moved_to = moved_to || '/elsewhere'")
        ((severity, _, remedy),) = wait_until("the report", lambda: findings(db, "warehouse"))
        db.execute(remedy)
        assert severity == "error" and files(directory) == before
        victim.unlink(missing_ok=True)
        subprocess.run(copy, check=True)
        db.execute("UPDATE coldfront.former_warehouse SET moved_to = %s", [str(outside)])
        assert any(str(bare.warehouse) in note for (note,) in db.execute("SELECT coldfront._erasure_limits('t')"))
        db.execute(remedy)
        assert not directory.exists() and differences(db, "t") == findings(db, "warehouse") == []


@pytest.mark.privileged
def test_a_second_mount_of_the_default_warehouse_is_no_copy(bare: Bare) -> None:
    (outside := bare.pg.dir / "mounted").mkdir()
    with new_database(bare.pg, "mounted") as db:
        create_twins(db, "t")
        before = files(metadata_file(db, "t").parent)
        if subprocess.run(["mount", "--bind", bare.warehouse, outside], capture_output=True).returncode:
            pytest.skip("this machine does not allow a mount")
        try:
            db.execute(f"SET coldfront.warehouse = '{outside}'")
            db.execute("SELECT coldfront.relocate_warehouse(%s)", [str(bare.warehouse)])
            error = "SELECT error FROM coldfront.former_warehouse"
            assert "is no copy" in wait_until("the comparison", lambda: db.execute(error).fetchone()[0])
            db.execute(PURGE)
            assert all(file.exists() for file in before) and differences(db, "t") == []
        finally:
            subprocess.run(["umount", "--lazy", outside], check=True)
