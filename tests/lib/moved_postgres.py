"""Installs PostgreSQL in another directory, without any file of ColdFront."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

from stack import PG_HOME


def install(home: Path) -> None:
    """Fills bin, lib and share in `home`, which may already have other files."""
    ours = shutil.ignore_patterns("*coldfront*", "*duckdb*")
    for name in ("bin", "lib", "share"):
        shutil.copytree(PG_HOME / name, home / name, symlinks=True, copy_function=os.symlink, ignore=ours, dirs_exist_ok=True)

    # A mere copy of conda's build would still use the original directories. Their names are padded so that conda can replace them.
    def move(found: re.Match[bytes]) -> bytes:
        path = bytes(home) + found[1]
        assert len(path) < len(found[0]), f"{home} is too long"
        return path.ljust(len(found[0]), b"\0")

    for name in ("bin/postgres", "bin/pg_config"):
        (home / name).unlink()
        (home / name).write_bytes(re.sub(re.escape(bytes(PG_HOME)) + rb"(/bin|/lib|/share)\0+", move, (PG_HOME / name).read_bytes()))
        (home / name).chmod(0o755)
