"""The engine replaces DuckDB's call of Zstandard with one that reuses its context. Only speed would show if that ended."""

import subprocess

import pytest
from stack import PG_HOME

pytestmark = [pytest.mark.coldfront, pytest.mark.slow]

DECOMPRESS = "_ZN11duckdb_zstd15ZSTD_decompressEPvmPKvm"


def mentions(option, path):
    """Reads the few lines of readelf that name the function."""
    command = f"readelf --wide {option} '{PG_HOME / path}' | grep {DECOMPRESS}"
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=True).stdout.splitlines()


def test_the_library_calls_the_definition_of_the_engine():
    assert mentions("--relocs", "lib/libduckdb.so")
    (symbol,) = mentions("--dyn-syms", "bin/coldfront-engine")
    assert " UND " not in symbol
