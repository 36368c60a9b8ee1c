"""Gives the tables of a twin script to an ordinary role, with the definitions of lib/canaries.py."""

from __future__ import annotations

from modes import Heap, identifier, literal
from script import Script
from session import Session

import canaries  # isort: skip

ROLE = "twin_owner"


def prepare(admin: Session) -> None:
    """Creates what all scripts share, unless an earlier run has left it."""
    if admin.run("SELECT to_regprocedure('public.canary()')").rows == [(None,)]:
        Heap().must(admin, f"{canaries.FUNCTION}; SET LOCAL search_path = public; {canaries.DOMAINS}")
    if admin.run(f"SELECT to_regrole('{ROLE}')").rows == [(None,)]:
        Heap().must(admin, f"CREATE ROLE {ROLE}")


def hand_over(mode: Heap, admin: Session, script: Script) -> None:
    """Leaves `admin` with the owner's role, because a superuser's own statements run the canaries as that superuser."""
    mode.must(admin, f"ALTER SCHEMA {mode.schema} OWNER TO {ROLE}")
    relations = f"FROM pg_class WHERE relnamespace = {literal(mode.schema)}::regnamespace AND relkind IN ('r', 'p')"
    for (name,) in mode.must(admin, f"SELECT relname {relations}").rows:
        mode.must(admin, f"ALTER TABLE {mode.schema}.{identifier(name)} OWNER TO {ROLE}")
    mode.must(admin, f"SET ROLE {ROLE}; SET search_path = public")
    for table in script.tables:
        name = f"{mode.schema}.{table.name}"
        expression = f"canary() + {canaries.FOLDED}"
        mode.must(admin, f"ALTER TABLE {name} ADD CONSTRAINT canary CHECK ({expression} > 0)")
        mode.must(admin, f"CREATE INDEX {table.name}_canary ON {name} (({expression}))")
