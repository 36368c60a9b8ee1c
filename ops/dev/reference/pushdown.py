"""The functions that are pushed down, from extension/src/deparse/functions.txt."""

import itertools
import re

from function_table import Entry, entries  # type: ignore[import-not-found]

from . import pages
from .product import Product

# The entries that stand for a piece of syntax instead of a function.
SYNTAX = {
    "any": "`ANY`",
    "all": "`ALL`",
    "array": "`ARRAY[…]`",
    "first": "`array_agg`",
    "subscript": "subscripts",
    "row": "comparisons of rows",
    "field": "fields of composite values",
}
OPERATOR = re.compile(r"\$\d(::[a-z ]+)|\$\d (?:NOT )?(AT TIME ZONE|\S+) |^([-~])\$")
# In these sections, the support depends on the type of the argument.
BY_TYPE = {"Mathematical functions and operators", "JSON functions and operators", "Casts"}


def name_of(entry: Entry) -> str:
    function = entry.signature.partition("(")[0]
    if function in SYNTAX:
        return SYNTAX[function]
    if re.search(rf"(?<![\w:]){function}\(", entry.syntax):
        return f"`{function}`"
    # A multiplication appears only as the operand of an addition.
    if function == "interval_mul":
        return "`*`"
    if operator := OPERATOR.search(entry.syntax):
        return f"`{operator[1] or operator[2] or operator[3]}`"
    raise ValueError(f"add {function} to SYNTAX in ops/dev/reference/pushdown.py")


def needs_constants(entry: Entry) -> bool:
    return any(word.startswith("$") for word in entry.properties)


def section(title: str, members: list[Entry]) -> str:
    by_name: dict[str, list[Entry]] = {}
    for entry in members:
        by_name.setdefault(name_of(entry), []).append(entry)
    marked = {name + ("†" if all(map(needs_constants, forms)) else ""): forms for name, forms in by_name.items()}
    if title not in BY_TYPE:
        names = ", ".join(marked)
        return names[0].upper() + names[1:]
    by_types: dict[str, list[str]] = {}
    for name, forms in marked.items():
        by_types.setdefault(", ".join(sorted({f"`{form.parameters[0]}`" for form in forms})), []).append(name)
    return pages.table(["Operations", "Type of the first argument"], ([", ".join(alike), types] for types, alike in by_types.items()))


def blocks(_product: Product) -> dict[str, str]:
    sections = itertools.groupby(entries(), lambda entry: entry.section)
    return {"pushdown functions": "\n\n".join(f"### {title}\n\n{section(title, list(members))}" for title, members in sections)}
