"""The engine replaces DuckDB's call of Zstandard with one that reuses its context. Only speed would show if that ended."""

import os
import re
import subprocess

import pytest
from stack import PG_HOME

pytestmark = pytest.mark.coldfront

DECOMPRESS = "_ZN11duckdb_zstd15ZSTD_decompressEPvmPKvm"


def test_the_library_calls_the_definition_of_the_engine(tmp_path):
    loader = {"LD_BIND_NOW": "1", "LD_DEBUG": "bindings", "LD_DEBUG_OUTPUT": str(tmp_path / "bindings")}
    subprocess.run([PG_HOME / "bin/coldfront-engine", "--version"], env=os.environ | loader, capture_output=True, check=True)
    (binding,) = (line for log in tmp_path.iterdir() for line in log.read_text().splitlines() if DECOMPRESS in line)
    assert re.search(r"libduckdb\.so \[0\] to .*/coldfront-engine \[0\]", binding), binding
