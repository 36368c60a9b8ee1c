"""Allocates free ports for test servers without colliding with concurrent test runs."""

from __future__ import annotations

import fcntl
import os
import random
import socket
import tempfile
from pathlib import Path

FIRST, LAST = 20000, 31999  # below the ephemeral range, so that no outgoing connection takes one between choice and use

_chosen: set[int] = set()
# Byte n stands for port n. A lock on it ends with its process.
_choices = os.open(Path(tempfile.gettempdir()) / f"coldfront-ports-{os.geteuid()}", os.O_CREAT | os.O_RDWR, 0o600)


def _reserve(port: int) -> bool:
    """Keeps other processes from choosing it too, before its server listens."""
    if port in _chosen:
        return False
    try:
        fcntl.lockf(_choices, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except OSError:
        return False
    _chosen.add(port)
    return True


def free_port() -> int:
    for _ in range(1000):
        port = random.randint(FIRST, LAST)
        if not _reserve(port):
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port
    raise RuntimeError(f"no free port between {FIRST} and {LAST}")


def free_ports(names: list[str]) -> dict[str, int]:
    return {name: free_port() for name in names}
