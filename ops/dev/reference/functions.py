"""The functions and procedures, from pg_proc. Their descriptions are the COMMENTs in extension/sql/."""

import re
import textwrap
from dataclasses import dataclass

from psycopg.rows import class_row

from . import layout, pages
from .product import Product
from .prose import code_list, link

QUERY = """
SELECT proname AS name, pg_get_function_arguments(oid) AS arguments, pg_get_function_result(oid) AS result, obj_description(oid, 'pg_proc') AS description,
       coalesce(proargnames[:pronargs], '{}') AS argument_names,
       ARRAY(SELECT name FROM unnest(proargnames, proargmodes) AS a (name, mode) WHERE mode IN ('o', 't')) AS columns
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
    argument_names: list[str]
    columns: list[str]

    @property
    def signature(self) -> str:
        call = f"{self.name}({shorten(self.arguments)})"
        if self.result is None:
            return f"CALL {call}"
        return call if self.result == "void" or self.columns else f"{call} → {shorten(self.result)}"


def distinct(forms: list[Routine]) -> list[Routine]:
    """Omits a form without a comment if it only takes a regclass or other types, which the page says once for all of them."""
    known = {"p_relation"}.union(*(form.argument_names for form in forms if form.description))
    return [form for form in forms if form.description or not known.issuperset(form.argument_names)]


def rows(forms: list[Routine], page: str) -> list[list[str]]:
    name = forms[0].name
    found = [[f"`{form.signature}`", layout.description(name, form.description)] for form in forms]
    if forms[0].columns:
        found[0][1] += f" The columns are {code_list(forms[0].columns)}."
    found[0][0] = link(found[0][0], page)
    return found


def synopsis(forms: list[Routine], page: str) -> str:
    """Opens the section of a routine that has a heading of its own."""
    # Lines may break only between arguments, so the other spaces are hidden from textwrap.
    lines = (textwrap.fill(re.sub("(?<!,) ", "~", form.signature), 100, subsequent_indent="    ").replace("~", " ") for form in forms)
    description = layout.description(forms[0].name, forms[0].description)
    return "\n".join(["```text", *lines, "```", "", description + (page and f" See [the guide]({page}).")])


def blocks(product: Product) -> dict[str, str]:
    routines: dict[str, list[Routine]] = {}
    for routine in product.db.cursor(row_factory=class_row(Routine)).execute(QUERY):
        routines.setdefault(routine.name, []).append(routine)
    found = {}
    for block, names in layout.groups("functions", (name for name in routines if not name.startswith("_"))).items():
        if len(names) == 1:
            [(name, page)] = names.items()
            found[block] = synopsis(distinct(routines[name]), page)
        else:
            found[block] = pages.table(["Function", "Description"], (row for name, page in names.items() for row in rows(distinct(routines[name]), page)))
    return found
