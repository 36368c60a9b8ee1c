"""The commands and options of the programs, from their help. The descriptions are in each crate's cli.rs."""

import os
import re
import subprocess

from . import pages
from .product import PROGRAMS, Product
from .prose import code_list, markdown

NAMES = ("archiver", "compactor", "endpoint", "engine")
BUILT_IN = {"help", "-h, --help", "-V, --version"}


def usage(program: str, *command: str) -> str:
    # The help would show the values of the program's own variables.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COLDFRONT_")}
    return subprocess.check_output([PROGRAMS / f"coldfront-{program}", *command, "-h"], text=True, env=environment | {"NO_COLOR": "1"})


def entries(text: str, *headings: str) -> dict[str, str]:
    """Returns the terms below some headings of a help text. A description follows its term on the same line or on the next."""
    sections = "\n".join(text.partition(f"\n{heading}:\n")[2].partition("\n\n")[0] for heading in headings)
    lines = (line.strip().partition("  ") for line in re.sub(r"\n {10}", "  ", sections).splitlines() if line)
    return {term: description.strip() for term, _, description in lines if term not in BUILT_IN}


def option(term: str, text: str) -> list[str]:
    note = r"\[(default|env|possible values): ([^]]*)\]"
    notes = dict(re.findall(note, text))
    description = markdown(re.sub(note, "", text), term)
    if values := notes.get("possible values"):
        description += f" The values are {code_list(values.split(', '))}."
    default = markdown(notes["default"], term).removesuffix(".") if "default" in notes else ""
    return [f"`{re.sub(' <.*>', ' …', term)}`", default, description]


def options(described: dict[str, str]) -> str:
    rows = [option(term, text) for term, text in described.items()]
    if any(default for _, default, _ in rows):
        return pages.table(["Option", "Default", "Description"], rows)
    return pages.table(["Option", "Description"], ([term, description] for term, _, description in rows))


def commands(program: str, described: dict[str, str]) -> str:
    parts = []
    first_with: dict[str, str] = {}
    for command, description in described.items():
        text = usage(program, command)
        synopsis = text.partition("Usage: ")[2].splitlines()[0]
        parts += [f"### {program} {command}", f"`{synopsis}`", markdown(description, command)]
        if own := entries(text, "Arguments", "Options"):
            first = first_with.setdefault(options(own), command)
            parts.append(options(own) if first == command else f"The options are those of `{first}`.")
        if defaults := text.partition("\nDefaults: ")[2]:
            parts.append("The defaults are " + re.sub(r"(--[a-z-]+(?: '[^']*'| \w+)?)", r"`\1`", " ".join(defaults.split())))
    return "\n\n".join(parts)


def blocks(_product: Product) -> dict[str, str]:
    found = {}
    for program in NAMES:
        text = usage(program)
        found[f"{program} options"] = options(entries(text, "Options", "General options"))
        if described := entries(text, "Commands"):
            found[f"{program} commands"] = commands(program, described)
    return found
