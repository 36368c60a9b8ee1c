"""What a DDL handler leaves for after the statement must not hold a table's entry, whose names may by then mean another table."""

from __future__ import annotations

import re

from stack import REPO

SOURCES = [re.sub(r"//.*", "", path.read_text()) for path in (REPO / "extension/src/ddl").rglob("*.rs")]
DEFINITION = re.compile(r"^(?:pub\S* )?(?:struct|enum) (\w+)[^{;]*\{(.*?)^\}", re.DOTALL | re.MULTILINE)

# The name of a variant begins its line.
TYPE = re.compile(r"\S *\b([A-Z]\w+)")


def types_in(root: str) -> set[str]:
    """Returns the types that a type contains at any depth. All definitions with the same name count."""
    definitions = [found for text in SOURCES for found in DEFINITION.findall(text)]
    reached, waiting = set(), [root]
    while waiting:
        reached.add(name := waiting.pop())
        waiting += {inner for own, body in definitions if own == name for inner in TYPE.findall(body)} - reached
    return reached


def test_the_plan_of_a_statement_holds_no_entry():
    reached = types_in("Plan")
    assert {"NewOwner", "FormerName"} <= reached
    assert not reached & {"Table", "Entry"}
