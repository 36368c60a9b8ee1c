"""Tests that a move which the warehouse's disk refuses or delays happens on all servers or on none."""

from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import recovery
from buckets import create_files, large_files, offload, stub_files
from probe import Running, fails
from small_disks import MB, mounted
from stack import REPO, wait_until
from stored import differences
from warehouse import started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a disk")


def placement(server):
    return {path.name: url for path, url in stub_files(server).items()}, {path.name for path in large_files(server)}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("direction", ["out", "across", "across_again"])
def test_a_stub_file_that_cannot_be_written_changes_no_server(keyed_site, bucket_store, direction):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with site.connect() as db:
        create_files(db, "facts", files=1)
        directory = large_files(site.pg)[0].parent
        if direction != "out":
            offload(db, bucket_store.new_bucket())
        if direction == "across_again":
            # A crash has left the temporary file, so only the rename is refused, which follows the record.
            (stub,) = stub_files(site.pg)
            temporary = stub.with_name(f"pgsql_tmp.{stub.name}~")
            temporary.touch()
            os.chown(temporary, stub.stat().st_uid, -1)
        with recovery.standby_of(site) as standby, standby.connect() as reader:
            before = placement(site.pg)
            directory.chmod(0o500)
            fails(db, f"CALL coldfront.offload('{bucket}', min_size => '8 kB')", "58030")
            directory.chmod(0o700)
            recovery.wait_for_replay(db, standby)
            assert placement(site.pg) == placement(standby) == before
            offload(db, None)
            recovery.wait_for_replay(db, standby)
            assert stub_files(standby) == {}
            assert differences(reader, "facts") == []


@pytest.mark.slow
def test_a_base_backup_during_a_stalled_move_is_whole(keyed_site, bucket_store):
    """The backup lists the directory before the stub file exists, and reaches the data file after it has gone."""
    site, library, stall = keyed_site, keyed_site.dir / "stalled_rename.so", keyed_site.dir / "stall"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, REPO / "tests/lib/stalled_rename.c", "-ldl"], check=True)
    stall.touch()
    stall.chmod(0o666)
    site.pg.stop()
    site.pg.variables = {"LD_PRELOAD": str(library), "STALL_FILE": str(stall)}
    site.pg.start()
    with site.connect() as db, site.connect() as caller, ThreadPoolExecutor(1) as pool:
        create_files(db, "facts", files=1)
        (data_file,) = large_files(site.pg)
        # The backup takes a directory in the order of its entries. A file before the data file keeps it busy there.
        for number in range(1000):
            (ballast := data_file.with_name(f"ballast{number}")).touch()
            if (names := os.listdir(data_file.parent)).index(ballast.name) < names.index(data_file.name):
                break
        os.truncate(ballast, 200 * MB)
        try:
            call = Running(caller, f"CALL coldfront.offload('{bucket_store.new_bucket()}', min_size => '8 kB')")
            wait_until("the stall", lambda: stall.stat().st_size, 60)
            backing_up = pool.submit(recovery.base_backup, site, "--max-rate=64M")
            wait_until("the backup to reach the directory", lambda: list(site.dir.glob(f"pg/copy*/**/{ballast.name}")), 60)
        finally:
            stall.unlink()
        call.works()
        backup = backing_up.result()
    assert large_files(backup) == [], "the move was too slow for this test"
    with started(backup) as restored:
        assert differences(restored, "facts") == []


@pytest.mark.slow
@needs_root
@pytest.mark.privileged
def test_offloading_empties_a_full_disk(keyed_site, bucket_store):
    site, bucket = keyed_site, bucket_store.new_bucket()
    with mounted(site.warehouse, 32 * MB) as disk, site.connect() as db:
        create_files(db, "facts")
        with recovery.standby_of(site) as standby, standby.connect() as reader:
            disk.leave(0)
            offload(db, bucket)
            recovery.wait_for_replay(db, standby)
            assert placement(site.pg) == placement(standby)
            assert large_files(site.pg) == differences(db, "facts") == differences(reader, "facts") == []
