"""The engine verifies the signatures of DuckDB's extensions once for each version of their files."""

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import kill_engine

pytestmark = pytest.mark.coldfront
ALLOWS_UNSIGNED = "SELECT r ->> 'v' FROM coldfront.query($$SELECT current_setting('allow_unsigned_extensions') AS v$$) AS r"


def test_a_restart_does_not_admit_unsigned_extensions():
    with Bare(SCRATCH / f"signatures-{os.getpid()}") as server, server.connect() as db:
        for _ in range(2):
            assert db.execute(ALLOWS_UNSIGNED).fetchone() == ("false",)
            assert "iceberg.duckdb_extension" in (server.pg.data / "coldfront/verified-extensions").read_text()
            kill_engine(server)
