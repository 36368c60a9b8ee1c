"""Gives a server, its engine and its programs a wall clock that a test can step ahead by days."""

from __future__ import annotations

import struct
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

from bare import Bare
from stack import PG_HOME

DAY_S = 86400


class Clock:
    """The wall clock of the servers whose environment has `variables`."""

    def __init__(self, library: Path, file: Path, offset_s: int) -> None:
        self.library, self.file, self.offset_s = library, file, offset_s
        self.variables = {"LD_PRELOAD": str(library), "COLDFRONT_CLOCK_FILE": str(file)}
        file.write_bytes(struct.pack("q", offset_s))

    def now(self) -> datetime:
        return datetime.fromtimestamp(int(time.time()) + self.offset_s, UTC)

    def step(self, days: float) -> None:
        self.offset_s = min(0, self.offset_s + round(days * DAY_S))
        # The servers have mapped the file, so it must not be truncated.
        with self.file.open("r+b") as file:
            file.write(struct.pack("q", self.offset_s))


def set_back(site: Bare, days: int) -> Clock:
    """Lets a server that has not started yet live in the past.

    The clock never passes the real time. The kernel dates files by its own clock, and the compactor would otherwise take the
    files of a running transaction for old orphans."""
    library = site.dir / "stepped_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, Path(__file__).with_suffix(".c")], check=True)
    clock = Clock(library, site.dir / "clock", -days * DAY_S)
    site.pg.variables = clock.variables
    # The server starts the engine without LD_PRELOAD, and snapshots with the real time would never expire.
    engine = site.dir / "engine"
    engine.write_text(f'#!/bin/sh\nLD_PRELOAD={library} exec {PG_HOME}/bin/coldfront-engine "$@"\n')
    engine.chmod(0o755)
    site.pg.settings["coldfront.engine_path"] = str(engine)
    return clock
