"""A server that joins a mesh of an earlier release commits as its members do."""

import os

import pytest
from conftest import SCRATCH
from mesh import Mesh

pytestmark = pytest.mark.coldfront


def test_a_new_member_does_not_change_an_older_mesh():
    with Mesh(SCRATCH / f"older-mesh-{os.getpid()}", 2) as mesh, mesh.connect(0) as member, mesh.connect(1) as newcomer:

        def marks() -> list[int]:
            return [db.execute("SELECT 1 FROM pg_publication WHERE pubname = 'coldfront_durable'").rowcount for db in (member, newcomer)]

        assert marks() == [1, 1]
        newcomer.execute("SELECT coldfront.mesh_leave()")
        assert marks() == [1, 0]
        member.execute("DROP PUBLICATION coldfront_durable")
        mesh.join()
        assert marks() == [0, 0]
