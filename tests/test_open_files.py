"""The engine does not keep the server's soft limit on open files."""

from __future__ import annotations

import os
import resource
from contextlib import ExitStack

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import create

pytestmark = pytest.mark.coldfront


def test_sessions_may_need_more_files_than_the_soft_limit():
    """The ratio is that of 300 sessions under the usual limit of 1024, with a margin."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as cleanup:
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, limits[1]))
        try:
            bare = cleanup.enter_context(Bare(SCRATCH / f"files-{os.getpid()}", fsync="off"))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        sessions = [cleanup.enter_context(bare.connect()) for _ in range(60)]
        create(sessions[0], "public", "t", "id int")
        sessions[0].execute("INSERT INTO t VALUES (1)")
        assert [db.execute("TABLE t").fetchall() for db in sessions] == [[(1,)]] * len(sessions)
