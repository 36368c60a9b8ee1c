"""The functions and procedures, from pg_proc. Their descriptions are the COMMENTs in extension/sql/."""

import re
import textwrap
from dataclasses import dataclass

from psycopg.rows import class_row

from . import layout, pages
from .product import Product
from .prose import code_list, markdown

QUERY = """
SELECT proname AS name, pg_get_function_arguments(oid) AS arguments, pg_get_function_result(oid) AS result, obj_description(oid, 'pg_proc') AS description,
       ARRAY(SELECT name || ' ' || type::regtype FROM unnest(proargnames, proallargtypes, proargmodes) AS a (name, type, mode)
              WHERE mode IN ('o', 't')) AS columns
  FROM pg_proc WHERE pronamespace = 'coldfront'::regnamespace
 -- The main form of a routine comes first: it has a comment, and few arguments, but at least one.
 ORDER BY obj_description(oid, 'pg_proc') IS NULL, pronargs = 0, pronargs, oid
"""
# The domain overload_text only steers PostgreSQL's choice between two forms. A caller passes text.
SHORTER = {
    r"\bIN |, OUT .*|::[a-z ]+(\[\])?": "",
    " DEFAULT ": " = ",
    "timestamp with time zone": "timestamptz",
    "double precision": "float8",
    r"coldfront\.overload_text": "text",
}


def shorten(text: str) -> str:
    for pattern, replacement in SHORTER.items():
        text = re.sub(pattern, replacement, text)
    return text


@dataclass(frozen=True)
class Routine:
    name: str
    arguments: str
    # A procedure has none.
    result: str | None
    description: str | None
    columns: list[str]

    @property
    def signature(self) -> str:
        call = f"{self.name}({shorten(self.arguments)})"
        if self.result is None:
            return f"CALL {call}"
        return call if self.result == "void" or self.columns else f"{call} → {shorten(self.result)}"


def by_description(forms: list[Routine]) -> list[list[Routine]]:
    """A form without a comment, such as that for a regclass, joins the last described form with the same final argument, or else the first."""
    groups: dict[str | None, list[Routine]] = {}
    for form in forms:
        alike = [other for other in forms if other.description and other.arguments.split(", ")[-1] == form.arguments.split(", ")[-1]]
        groups.setdefault(form.description or (alike[-1] if alike else forms[0]).description, []).append(form)
    return list(groups.values())


def rows(forms: list[Routine], links: str) -> list[list[str]]:
    found = [["<br>".join(f"`{form.signature}`" for form in group), markdown(group[0].description, group[0].name)] for group in by_description(forms)]
    if forms[0].columns:
        found[0][1] += f" The columns are {code_list([shorten(column) for column in forms[0].columns])}."
    found[0][1] += f" {links}"
    return found


def synopsis(forms: list[Routine], links: str) -> str:
    """Opens the section of a routine that has a heading of its own."""
    # Lines may break only between arguments, so the other spaces are hidden from textwrap.
    lines = (textwrap.fill(re.sub("(?<!,) ", "~", form.signature), 100, subsequent_indent="    ").replace("~", " ") for form in forms)
    return "\n".join(["```text", *lines, "```", "", f"{markdown(forms[0].description, forms[0].name)} {links}"])


def blocks(product: Product) -> dict[str, str]:
    routines: dict[str, list[Routine]] = {}
    for routine in product.db.cursor(row_factory=class_row(Routine)).execute(QUERY):
        routines.setdefault(routine.name, []).append(routine)
    found = {}
    for block, names in layout.groups("functions", (name for name in routines if not name.startswith("_"))).items():
        if len(names) == 1:
            [(name, links)] = names.items()
            found[block] = synopsis(routines[name], links)
        else:
            found[block] = pages.table(["Function", "Description"], (row for name, links in names.items() for row in rows(routines[name], links)))
    return found
