"""Reads the processor time of other processes."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path


def processor_ms(pids: Iterable[int]) -> dict[int, float]:
    """Reads the clocks that clock_getcpuclockid() would return. Unlike the figures in /proc, they are not rounded to ticks."""
    found = {}
    for pid in pids:
        with suppress(OSError):
            found[pid] = time.clock_gettime(~pid << 3 | 2) * 1000
    return found


def wait_until_asleep(pids: Iterable[int]) -> None:
    """The clock of a running process lags by up to a tick, and a backend still runs for a moment after it has answered."""
    for pid in pids:
        with suppress(OSError):
            for _ in range(200):
                if Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "R":
                    break
                time.sleep(0.0001)
