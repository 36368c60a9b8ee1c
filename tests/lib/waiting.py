"""Waiting for a condition with a deadline. Tests import these names from `stack`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import psutil


class StackError(RuntimeError):
    """Something did not start or stop; the message carries the end of its log."""


class WaitExpired(StackError):
    """The condition of `wait_until` did not become true in time."""


def patience(seconds: float) -> float:
    """A time limit that is meant for a machine with nothing else to do, longer where others have its cores."""
    return seconds * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


def wait_until(what: str, condition: Callable[[], object], timeout_s: float = 60.0, tail: Path | None = None) -> object:
    """Poll `condition` until it is truthy; an exception counts as "not yet" and is shown if time runs out."""
    began = time.monotonic()
    pause, last = 0.01, None
    while True:
        try:
            value = condition()
            if value:
                return value
            last = value
        except StackError:
            raise
        except Exception as error:  # a server that is still starting answers in many ways
            last = error
        if time.monotonic() - began > patience(timeout_s):
            expired = WaitExpired(f"gave up after {time.monotonic() - began:.0f} s waiting for {what}; last state: {last!r}{log_tail(tail)}")
            if isinstance(last, Exception):
                raise expired from last
            raise expired
        time.sleep(pause)
        pause = min(pause * 1.5, 0.25)


def log_tail(path: Path | None, lines: int = 25) -> str:
    if path is None or not path.exists():
        return ""
    text = path.read_text(errors="replace").splitlines()[-lines:]
    return f"\n--- end of {path}\n" + "\n".join(text)


def has_exited(process: psutil.Process) -> bool:
    """A zombie without other threads holds no files or locks. The init process of a container can take seconds to reap it."""
    try:
        return not process.is_running() or (process.status() == psutil.STATUS_ZOMBIE and process.num_threads() <= 1)
    except psutil.NoSuchProcess:
        return True
