"""A program of the product in tests: run to its end, or up to a failpoint."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from pathlib import Path

import psutil
from stack import PG_HOME, Stack, wait_until
from waiting import has_exited


class Program:
    """`coldfront-<NAME>` against the database of a stack."""

    NAME: str
    # Settings of every run, without the prefix that the program's variables have.
    SETTINGS: dict[str, str] = {}

    def __init__(self, stack: Stack, directory: Path, options: str = ""):
        self.stack, self.directory = stack, directory
        query = f"?options={options}" if options else ""
        self.dsn = f"postgres://{stack.pg.user}@127.0.0.1:{stack.pg.port}/{stack.pg.dbname}{query}"
        self.prefix = f"COLDFRONT_{self.NAME.upper()}_"

    def command(self, *argv: str) -> list[str]:
        return [str(PG_HOME / "bin" / f"coldfront-{self.NAME}"), *argv]

    def environment(self, **more: str) -> dict[str, str]:
        own = {self.prefix + name: value for name, value in {"DSN": self.dsn, **self.SETTINGS}.items()}
        return {**os.environ, **own, **more}

    def call(self, *argv: str, code: int | None = 0, **env: str) -> subprocess.CompletedProcess:
        """Run it; its exit code has to be `code`, unless that is None."""
        done = subprocess.run(self.command(*argv), capture_output=True, text=True, env=self.environment(**env), timeout=180)
        done.stderr = done.stderr.replace('\\"', '"')  # the log lines are JSON
        if code is not None:
            assert done.returncode == code, f"{argv}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done

    def pause_at(self, point: str, *argv: str) -> "Paused":
        return Paused(self, point, argv)


class Paused:
    """A program that runs up to a failpoint and waits there."""

    def __init__(self, program: Program, point: str, argv: tuple[str, ...]):
        self.log = program.directory / f"{point}-{time.monotonic_ns()}.log"
        began = time.time()
        with open(self.log, "w") as out:
            env = program.environment(**{program.prefix + "PAUSE_AT": point})
            self.process = subprocess.Popen(program.command(*argv), stdout=out, stderr=out, env=env)
        wait_until(f"the {program.NAME} to pause at {point}", self._paused, 60, self.log)
        own = "SELECT pid FROM pg_stat_activity WHERE application_name = %s AND backend_start > to_timestamp(%s)"
        with program.stack.pg.connect() as db:
            pids = {pid for (pid,) in db.execute(own, [f"coldfront-{program.NAME}", began])}
        self.sessions = [process for process in psutil.process_iter() if process.pid in pids]

    def _paused(self) -> bool:
        if '"paused"' in self.log.read_text():
            return True
        assert self.process.poll() is None, f"ended with {self.process.returncode}: {self.log.read_text()}"
        return False

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(30)
        # Until its sessions have released their locks, the next run would leave the table to this one.
        wait_until("the sessions of the killed program to end", lambda: all(map(has_exited, self.sessions)))
