"""A server that the tests kill leaves no shared memory behind."""

import os
from pathlib import Path

import pytest
from bare import Bare
from conftest import SCRATCH

pytestmark = pytest.mark.coldfront


def segments():
    return [line.split()[1] for line in Path("/proc/sysvipc/shm").read_text().splitlines()]


def test_a_killed_server_leaves_no_shared_memory():
    with Bare(SCRATCH / f"leftover-{os.getpid()}") as bare:
        # The seventh line of the file has the key and the identifier of the segment.
        segment = (bare.pg.data / "postmaster.pid").read_text().splitlines()[6].split()[1]
        maps = Path(f"/proc/{bare.pg.daemon.process().pid}/maps")
        try:
            files = [Path(word) for word in maps.read_text().split() if word.startswith("/dev/shm/PostgreSQL")]
        except PermissionError:
            pytest.skip("this container hides the memory maps of other users")
        assert files and segment in segments()
    assert segment not in segments()
    assert not any(file.exists() for file in files)
