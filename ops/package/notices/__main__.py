"""Prints the notices. tree.sh passes the versions that it packs."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from . import libraries, rust
from .notice import render

ROOT = Path(__file__).resolve().parents[3]

parser = argparse.ArgumentParser(prog="notices", description=__doc__)
parser.add_argument("--target", required=True, help="the platform, as Rust names it")
parser.add_argument("--duckdb", required=True, help="the version of DuckDB")
parser.add_argument("--extensions", nargs="*", default=[], help="the extensions of DuckDB")
options = parser.parse_args()
if options.duckdb != libraries.DUCKDB_VERSION or not set(options.extensions) <= set(libraries.EXTENSIONS):
    sys.exit(f"package: ops/package/notices/libraries.py describes only DuckDB {libraries.DUCKDB_VERSION} with {', '.join(libraries.EXTENSIONS)}; update it")

sections = {
    "In libduckdb.so and in DuckDB's extensions": [library.notice() for library in libraries.IN_DUCKDB],
    "Only in DuckDB's extensions": [library.notice() for library in libraries.IN_EXTENSIONS],
    "In coldfront.so and in DuckDB's extension postgres_scanner": [libraries.POSTGRESQL.notice()],
    "In coldfront.so and in the programs": [rust.standard_library(ROOT), *rust.crate_notices(rust.linked_crates(ROOT, options.target))],
}
sys.stdout.buffer.write(render((ROOT / "LICENSE").read_text(encoding="utf-8"), sections).encode())
