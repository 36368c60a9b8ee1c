"""Creates data directories by copying the result of one initdb, which takes a fraction of the time."""

from __future__ import annotations

import functools
import hashlib
import os
import secrets
import shutil
import subprocess
import sys
from pathlib import Path

import stack
from stack import LOCAL, PG_HOME, Postgres


def init(server: Postgres) -> None:
    """Works like `server.init()`."""
    if (server.data / "PG_VERSION").exists():
        return
    server.dir.mkdir(parents=True, exist_ok=True)
    if server.account is not None:
        os.chown(server.dir, server.account.pw_uid, server.account.pw_gid)
    shutil.rmtree(server.data, ignore_errors=True)
    subprocess.run(["cp", "-a", _template(), server.data], check=True)
    _renumber(server.data / "global/pg_control")
    # The header of the WAL has the system identifier too.
    server.tool("pg_resetwal", str(server.data))


@functools.cache
def _template() -> Path:
    """It is kept for later runs, until PostgreSQL or the arguments of initdb change."""
    recipe = f"{PG_HOME} {(PG_HOME / 'bin/postgres').stat().st_ctime_ns} {os.geteuid()} {Path(stack.__file__).read_text()}"
    kept = LOCAL / "initdb" / hashlib.sha256(recipe.encode()).hexdigest()[:16]
    if not kept.exists():
        made = Postgres(kept.with_suffix(f".{os.getpid()}"), kept, {}, {})
        made.init()
        for segment in (made.data / "pg_wal").glob("0*"):
            segment.unlink()
        try:
            made.dir.rename(kept)
        except OSError:  # Another worker was faster.
            shutil.rmtree(made.dir)
    return kept / "data"


def _renumber(control: Path) -> None:
    """Gives the cluster its own system identifier. ColdFront would otherwise take it for a copy of the others."""
    content = bytearray(control.read_bytes())
    # The position of the checksum depends on the major version.
    end = next(at for at, crc in enumerate(_checksums(content), 1) if at > 200 and content[at : at + 4] == crc)
    content[:8] = (secrets.randbits(62) | 1 << 62).to_bytes(8, sys.byteorder)
    content[end : end + 4] = _checksums(content)[end - 1]
    control.write_bytes(content)


def _checksums(content: bytearray) -> list[bytes]:
    """Returns the CRC-32C of each prefix of the first sector."""
    crc, found = 0xFFFFFFFF, []
    for byte in content[:512]:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
        found.append((crc ^ 0xFFFFFFFF).to_bytes(4, sys.byteorder))
    return found
