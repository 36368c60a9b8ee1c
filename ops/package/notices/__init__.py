"""Writes the file `copyright` of the packages: ColdFront's license, and the notices of all software in its binaries.

The notices of the crates come from their own files, in the versions of Cargo.lock. DuckDB and its extensions are
downloaded as binaries without notices, so libraries.py lists what they contain.
"""
