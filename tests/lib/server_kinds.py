"""Test servers have the settings that users get. A file asks for others by name, with the marks of these kinds."""

from __future__ import annotations

from collections.abc import Iterable

# A killed process does not lose the kernel's buffers, so syncs would only make the tests slower.
ALWAYS = {"fsync": "off"}
QUIET = {"coldfront.auto_maintenance": "off", "coldfront.status_interval": "0", "coldfront.mark_interval": "0"}
LOGICAL = {"wal_level": "logical"}
KINDS = {
    "quiet": ("counts files, snapshots or requests, or runs passes and maintenance itself, so the server must not", QUIET),
    "lake_path": ("looks into the lake right after a commit to a table that is tiered by partitions", {"coldfront.partitioned_write_path": "lake"}),
    "logical": ("needs logical decoding", LOGICAL),
}
# With these, all background work meets the statements of a run that takes only minutes.
BUSY = {
    "coldfront.drain_ms": "200ms",
    "coldfront.auto_maintenance": "on",
    "coldfront.maintenance_naptime": "1s",
    "coldfront.status_interval": "2s",
    "coldfront.mark_interval": "2s",
}


def settings(marks: Iterable[str]) -> dict[str, str]:
    return ALWAYS | {name: value for mark in marks if mark in KINDS for name, value in KINDS[mark][1].items()}
