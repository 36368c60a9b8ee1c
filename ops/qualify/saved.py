"""Copies the records of a qualification between the cache and a file in the repository.

The cache belongs to one machine, which may be gone before the qualification is complete. With the file, any other machine
continues it, and any clone of a release can print its report. The logs are too large for that, and stay in the cache.
"""

from __future__ import annotations

import json

from . import checkout, records
from .records import Record
from .sources import SAVED_RESULTS

FILE = checkout.ROOT / SAVED_RESULTS


def line_of(record: Record) -> str:
    place = {"version": checkout.version(), "attempt": record.directory.name}
    return json.dumps(place | record.fields() | {"explanation": record.explanation}, ensure_ascii=False) + "\n"


def save() -> int:
    """Writes the attempts that have passed or failed, in place of those of an earlier version, and returns their number."""
    lines = [line_of(record) for record in records.attempts() if record.is_finished]
    FILE.write_text("".join(lines), encoding="utf-8")
    return len(lines)


def load() -> None:
    """Adds the saved attempts and explanations that the cache lacks."""
    for line in FILE.read_text(encoding="utf-8").splitlines() if FILE.exists() else []:
        fields = json.loads(line)
        version, attempt, explanation = (fields.pop(name) for name in ("version", "attempt", "explanation"))
        if version != checkout.version():
            continue
        record = Record(records.home() / fields["run"] / attempt, **fields)
        if not record.file.exists():
            record.directory.mkdir(parents=True, exist_ok=True)
            record.save()
        if explanation and not record.explanation:
            record.explanation_file.write_text(explanation + "\n", encoding="utf-8")
