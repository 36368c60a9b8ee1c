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
# No statement on a heap table calls these casts, and their author need not own the table.
CASTS = """
    CREATE TYPE mood AS ENUM ('fine'); CREATE TYPE pair AS (a int, b int);
    DO $do$DECLARE v record; BEGIN
        FOR v IN SELECT row_number() OVER () AS n, * FROM (
            SELECT own, other FROM unnest('{mood,pair}'::text[]) AS own, unnest('{text,json,jsonb}'::text[]) AS other
            UNION ALL VALUES ('text', 'mood'), ('text', 'pair')) AS c (source, target)
        LOOP
            EXECUTE format('CREATE FUNCTION cast_%s(%s) RETURNS %s IMMUTABLE LANGUAGE plpgsql AS %L', v.n, v.source, v.target,
                           $$BEGIN RAISE LOG 'the canary ran as % in a cast', current_user; RETURN NULL; END$$);
            EXECUTE format('CREATE CAST (%s AS %s) WITH FUNCTION cast_%s', v.source, v.target, v.n);
        END LOOP;
    END$do$"""
FOLDED = "cardinality('{\"{1}\"}'::ints[]::nested[])"


def reports(log: Path, since: int = 0) -> list[str]:
    """Returns each report after an offset of a server's log, with the statements that led to it."""
    with log.open(errors="replace") as file:
        file.seek(since)
        return re.findall(r"the canary ran as .*(?:\n(?:\t.*|.* (?:CONTEXT|STATEMENT):  .*))*", file.read())
