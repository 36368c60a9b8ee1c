"""Executes the runs that have no passing result, one at a time."""

from __future__ import annotations

import fcntl
import math
import os
import random
import re
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from . import checkout, records
from .records import FAILED, PASSED, TIMED_OUT, VOID, Record
from .report import duration
from .run import Run
from .sources import Sources, is_product

# A run that takes this many times its estimate, plus the allowance, has hung. The allowance covers first downloads and builds.
PATIENCE, ALLOWANCE_S = 3, 3600
# This is the time that interrupted tests get to stop their servers.
CLEANUP_S = 60
TAIL_LINES = 25


class Refusal(Exception):
    """The qualification cannot begin or go on."""


def say(text: str) -> None:
    print(f"qualify: {text}", flush=True)


def tail(log: Path) -> str:
    return "\n".join(log.read_text(errors="replace").splitlines()[-TAIL_LINES:])


def stop(process: subprocess.Popen[bytes]) -> None:
    """Ends all processes of a command. SIGINT comes first, because the tests then remove their servers and mounts."""
    deadline = time.monotonic() + CLEANUP_S
    with suppress(ProcessLookupError):
        try:
            os.killpg(process.pid, signal.SIGINT)
            while time.monotonic() < deadline:
                process.poll()
                os.killpg(process.pid, 0)
                time.sleep(0.05)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def seed_for(run: Run) -> int | None:
    """Keeps the seed of a failure until it passes, because another seed would only avoid the fault."""
    if not run.has_seed:
        return None
    earlier = records.finished(run)
    return earlier[-1].seed if earlier and earlier[-1].has_failed and earlier[-1].seed else random.randrange(1, 1 << 30)


def obstacle(run: Run) -> str | None:
    if run.needs_root and os.geteuid() != 0:
        return "it must run as root"
    if run.needs_commit and any(map(is_product, checkout.uncommitted())):
        return "it builds the last commit, and the product has uncommitted changes"
    return None


class Runner:
    def __init__(self, minutes: float | None) -> None:
        self.deadline = time.monotonic() + (math.inf if minutes is None else minutes * 60)
        records.home().mkdir(parents=True, exist_ok=True)
        # Clones share their build directory, and tests that compete for processors time out.
        self.lock = os.open(records.home().parent / "lock", os.O_CREAT | os.O_RDWR, 0o644)
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refusal("another qualification, or a run that it started, is still in progress") from None

    def execute(self, command: list[str], log: Path, limit_s: float | None = None) -> str:
        # The shell holds the lock even if this process is killed. It does not pass it on, because servers may outlive a run.
        holder = ["bash", "-c", f'"$@" {self.lock}>&-; exit', "qualify", *command]
        with log.open("ab") as file:
            process = subprocess.Popen(
                holder, cwd=checkout.ROOT, env=checkout.environment(), pass_fds=[self.lock], start_new_session=True,
                stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.STDOUT,
            )  # fmt: skip
        try:
            return PASSED if process.wait(limit_s) == 0 else FAILED
        except subprocess.TimeoutExpired:
            return TIMED_OUT
        finally:
            if process.returncode is None:
                stop(process)

    def build(self, run: Run) -> None:
        """Builds before the run begins, so that its duration is that of its tests. An unchanged build takes seconds."""
        log = records.home() / "build.log"
        log.write_text("")
        for command in [["make", "install"], *(["ops/dev/other-version.sh", str(version)] for version in run.versions if version != 18)]:
            if self.execute(command, log) != PASSED:
                raise Refusal(f"`{' '.join(command)}` failed; {log} ends with:\n{tail(log)}")

    def fits(self, run: Run) -> bool:
        return time.monotonic() + records.expected_s(run) <= self.deadline

    def attempt(self, run: Run) -> Record | None:
        """Returns nothing if the run does not fit into the remaining time, before or after its build."""
        if not self.fits(run):
            return None
        sources = Sources()
        key = sources.key(run)
        self.build(run)
        if not self.fits(run):
            return None
        record = records.begin(run, key, seed_for(run), checkout.installed_build())
        say(f"{run.name}: about {duration(records.expected_s(run))}; the log is {record.log}")
        started = time.monotonic()
        try:
            outcome = self.execute(run.command(record.seed), record.log, run.minutes * 60 * PATIENCE + ALLOWANCE_S)
            record.seconds = round(time.monotonic() - started, 1)
            record.repeated = sum(map(int, re.findall(rb"(?m)^=== (\d+) timed out; running them again", record.log.read_bytes())))
            after = Sources()
            if outcome == PASSED and (after.key(run), checkout.installed_build()) != (key, record.build):
                outcome = VOID
                say(f"{run.name}: changed during the run: {', '.join(after.changes(sources, run)) or 'the installed build or the Makefile'}")
            record.outcome = outcome
            record.save()
        finally:
            if run.cleanup:
                self.execute(["make", run.cleanup], record.log, CLEANUP_S)
        return record

    def complete(self, runs: list[Run]) -> bool:
        """Returns whether each run has passed, or only lacked the time to begin."""
        sources = Sources()
        results = {run: records.result(run, sources.key(run)) for run in runs}
        # Known failures come last, so that they cannot use up every time budget.
        waiting = [run for run in runs if not results[run]] + [run for run, result in results.items() if result and result.has_failed]
        say(f"{len(runs) - len(waiting)} of {len(runs)} runs have passed; each build writes to {records.home() / 'build.log'}")
        is_good = True
        for run in waiting:
            if reason := obstacle(run):
                say(f"{run.name}: not started, because {reason}")
                is_good = False
            elif record := self.attempt(run):
                say(f"{run.name}: {record.outcome} after {duration(record.seconds)}")
                if record.has_failed:
                    print(tail(record.log), flush=True)
                is_good &= record.outcome == PASSED
            else:
                say(f"{run.name}: not started, because it would not end in time")
                is_good &= results[run] is None
        return is_good
