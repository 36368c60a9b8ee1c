"""The records of all attempts. They are kept in the cache, so that every clone finds them, and are never replaced.

Each attempt has a directory with `record.json` and `log`. Whoever has found the cause of a failure adds `explanation.txt`.
"""

from __future__ import annotations

import json
import os
import tempfile
import time
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from . import checkout
from .run import Run
from .sources import Key

PASSED, FAILED, TIMED_OUT = "passed", "failed", "timed out"
# An attempt has this outcome from its start, because nothing can be written after a kill or a power cut.
INTERRUPTED = "interrupted"
# The attempt succeeded, but its sources or the installed build changed in the meantime.
VOID = "void"


@dataclass
class Record:
    directory: Path
    run: str
    arguments: str
    seed: int | None
    product: str
    tests: str
    commit: str
    build: str
    # The time in seconds since 1970.
    started: float
    outcome: str = INTERRUPTED
    seconds: float = 0
    # The number of tests that tests/lib/run.py repeated after a timeout.
    repeated: int = 0
    # The attempt ran on the sources of `commit`, and its result was then kept for those of its key.
    is_kept: bool = False

    @property
    def key(self) -> Key:
        return Key(self.product, self.tests)

    @property
    def file(self) -> Path:
        return self.directory / "record.json"

    @property
    def explanation_file(self) -> Path:
        return self.directory / "explanation.txt"

    @property
    def log(self) -> Path:
        return self.directory / "log"

    @property
    def has_failed(self) -> bool:
        return self.outcome in (FAILED, TIMED_OUT)

    @property
    def is_finished(self) -> bool:
        return self.outcome == PASSED or self.has_failed

    @property
    def explanation(self) -> str:
        path = self.explanation_file
        return " ".join(path.read_text(encoding="utf-8").split()) if path.exists() else ""

    def fields(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if name != "directory"}

    def save(self) -> None:
        new = self.directory / "record.new"
        with new.open("w") as file:
            json.dump(self.fields(), file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        new.replace(self.file)


def home() -> Path:
    return Path(checkout.setting("$CACHE")) / "qualification" / checkout.version()


def new_directory(run: Run) -> Path:
    (home() / run.name).mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=time.strftime("%m%d-%H%M-", time.gmtime()), dir=home() / run.name))
    directory.chmod(0o755)
    return directory


def begin(run: Run, key: Key, seed: int | None, build: str) -> Record:
    record = Record(new_directory(run), run.name, run.arguments, seed, key.product, key.tests, checkout.commit(), build, time.time())
    record.save()
    return record


def keep(run: Run, key: Key) -> bool:
    """Lets the last result of a run hold for other sources, if it has passed with the same arguments. Returns whether it did."""
    last = next(reversed(finished(run)), None)
    if not last or last.outcome != PASSED or last.arguments != run.arguments or result(run, key):
        return False
    record = replace(last, directory=new_directory(run), product=key.product, tests=key.tests, started=time.time(), is_kept=True)
    if last.log.exists():
        record.log.hardlink_to(last.log)
    record.save()
    return True


def attempts(name: str = "*") -> list[Record]:
    """Returns the attempts of a run, or of all runs, with the oldest first."""
    found = [Record(path.parent, **json.loads(path.read_text())) for path in home().glob(f"{name}/*/record.json")]
    return sorted(found, key=lambda record: record.started)


def finished(run: Run) -> list[Record]:
    return [record for record in attempts(run.name) if record.is_finished]


def result(run: Run, key: Key) -> Record | None:
    """Returns the last attempt with these sources that has passed or failed."""
    return next((record for record in reversed(finished(run)) if record.key == key), None)


def expected_s(run: Run) -> float:
    measured = [record.seconds for record in finished(run) if record.outcome == PASSED and record.arguments == run.arguments]
    return measured[-1] if measured else run.minutes * 60
