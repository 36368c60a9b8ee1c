"""Frees the shared memory of a server that is killed.

PostgreSQL frees it only when it starts again in the same data directory, and most servers of the tests never do. Each
would leave a megabyte in /dev/shm and one of the kernel's 4,096 System V segments, until no server could start.
"""

from __future__ import annotations

import contextlib
import ctypes
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

IPC_RMID = 0


@contextlib.contextmanager
def freed_afterward(pids: Iterable[int]) -> Iterator[None]:
    """The block must kill these processes."""
    maps = ""
    for pid in pids:
        with contextlib.suppress(OSError):
            maps += Path(f"/proc/{pid}/maps").read_text(errors="replace")
    yield
    for file in set(re.findall(r" (/dev/shm/PostgreSQL\.\d+)$", maps, re.MULTILINE)):
        Path(file).unlink(missing_ok=True)
    # The identifier of a segment takes the place of the inode.
    for segment in set(re.findall(r" (\d+) +/SYSV", maps)):
        ctypes.CDLL(None).shmctl(int(segment), IPC_RMID, None)
