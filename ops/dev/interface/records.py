"""The format of a record, and the comparison of two records.

A record has one line for each subject, such as a setting or a flag. The properties on which a program may rely follow
the subject, as in `setting coldfront.drain_ms | context sighup | default 10000 | unit ms`.
"""

from pathlib import Path

Record = dict[str, set[str]]

SEPARATOR = " | "
# Each context permits all that the earlier ones do.
CONTEXTS = ["context postmaster", "context sighup", "context superuser", "context user"]
# This property is a demand on the program, so it is its addition that breaks one.
REQUIRES = "requires "


def path(version: str) -> Path:
    return Path(__file__).resolve().parents[3] / f"tests/data/interface-{version}.txt"


def render(record: Record) -> str:
    return "".join(SEPARATOR.join([subject, *sorted(record[subject])]) + "\n" for subject in sorted(record))


def parse(text: str) -> Record:
    return {subject: set(properties) for subject, *properties in (line.split(SEPARATOR) for line in text.splitlines())}


def breaks(earlier: Record, later: Record) -> set[str]:
    """Returns each subject that is gone, and each property that a remaining subject has lost or now demands."""
    found = earlier.keys() - later.keys()
    for subject in earlier.keys() & later.keys():
        before, after = earlier[subject], later[subject]
        narrower = {context for number, context in enumerate(CONTEXTS) if after.intersection(CONTEXTS[number:])}
        lost = {item for item in before - after - narrower if not item.startswith(REQUIRES)}
        demanded = {f"now {item}" for item in after - before if item.startswith(REQUIRES)}
        found |= {subject + SEPARATOR + item for item in lost | demanded}
    return found
