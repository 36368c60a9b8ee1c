"""Definitions that report if PostgreSQL evaluates them with an administrator's privileges.

The function belongs to a superuser, as a built-in one does, so that nothing can recognize it as the code of a table's owner. It
only writes to the log, because the extension catches some errors.
"""

from __future__ import annotations

import re
from pathlib import Path

FUNCTION = """
    CREATE FUNCTION public.canary() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
        IF pg_catalog.pg_has_role('coldfront_admin', 'USAGE') THEN RAISE LOG 'the canary ran as %', current_user; END IF;
        RETURN 1; END$$"""
# The cast has no function, but its folding checks the constraint of the inner domain.
DOMAINS = """
    CREATE DOMAIN watched AS int CHECK (VALUE + public.canary() IS DISTINCT FROM -1);
    CREATE DOMAIN ints AS int[]; CREATE DOMAIN nested AS watched[]"""
FOLDED = "cardinality('{\"{1}\"}'::ints[]::nested[])"


def reports(log: Path, since: int = 0) -> list[str]:
    """Returns each report after an offset of a server's log, with the statements that led to it."""
    with log.open(errors="replace") as file:
        file.seek(since)
        return re.findall(r"the canary ran as .*(?:\n(?:\t.*|.* (?:CONTEXT|STATEMENT):  .*))*", file.read())
