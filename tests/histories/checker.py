"""Checks a history of client reads and writes for consistency violations.

Each key has one writer, which increments its version in two rows within one transaction. The version that a
reader sees therefore identifies the writes visible to it. All timestamps come from one clock.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Write:
    key: int
    version: int
    began: float
    # When it was acknowledged; None if nobody heard what became of it.
    ended: float | None = None
    token: str | None = None


@dataclass
class Read:
    session: int
    server: str
    # What was acknowledged before has to be there: on the server that writes, and on another one what went straight to the lake.
    is_current: bool
    began: float
    ended: float
    # The keys that it was about, and for each the versions of the rows that there were.
    keys: range
    found: dict[int, list[int]]
    # The write for whose token the reader asked.
    wanted: Write | None = None


@dataclass
class History:
    writes: list[Write] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)


def violations(history: History) -> list[str]:
    """Sentences about what was seen and must not be."""
    by_key: dict[int, list[Write]] = {}
    for write in history.writes:
        by_key.setdefault(write.key, []).append(write)
    seen: dict[int, dict[int, int]] = {}
    told = []
    for read in sorted(history.reads, key=lambda read: read.began):
        where = f"session {read.session} on the {read.server}"
        before = seen.setdefault(read.session, {})
        for key, versions in read.found.items():
            if len(versions) != 2 or versions[0] != versions[1]:
                told.append(f"{where} saw a part of a transaction: key {key} is {versions}")
                continue
            now, writes = versions[0], by_key.get(key, [])
            if now > max((write.version for write in writes if write.began <= read.ended), default=0):
                told.append(f"{where} saw version {now} of key {key} before it was written")
            if now < before.get(key, 0):
                told.append(f"{where} went back from version {before[key]} of key {key} to {now}")
            acknowledged = max((write.version for write in writes if write.ended is not None and write.ended <= read.began), default=0)
            if read.is_current and now < acknowledged:
                told.append(f"{where} saw version {now} of key {key} after {acknowledged} was acknowledged")
            if read.wanted and read.wanted.key == key and now < read.wanted.version:
                told.append(f"{where} asked for version {read.wanted.version} of key {key} by its token and saw {now}")
            before[key] = max(before.get(key, 0), now)
        told += [f"{where} did not find key {key}" for key in read.keys if key not in read.found]
    return told
