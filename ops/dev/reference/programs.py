"""The commands and options of the programs, from their help. The descriptions are in each crate's cli.rs."""

import os
import re
import subprocess

from . import pages
from .product import PROGRAMS, Product
from .prose import markdown, other_values

NAMES = ("archiver", "compactor", "endpoint", "engine")
# The page explains these once for all programs, and once for all commands.
BUILT_IN = {"help", "-h, --help", "-V, --version", "--config <CONFIG>"}
COMMON = {"--table <TABLE>", "--all", "--dry-run", "--print-sql"}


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
        description += " " + other_values(values.split(", "), description)
    default = markdown(notes["default"], term).removesuffix(".") if "default" in notes else ""
    return [f"`{re.sub(' <.*>', ' …', term)}`", default, description]


def options(described: dict[str, str]) -> str:
    rows = [option(term, text) for term, text in described.items()]
    if any(default for _, default, _ in rows):
        return pages.table(["Option", "Default", "Description"], rows)
    return pages.table(["Option", "Description"], ([term, description] for term, _, description in rows))


def synopsis(program: str, command: str, text: str) -> str:
    """Shows what a command requires, and the common options that it takes."""
    required = text.partition(f"Usage: coldfront-{program} {command}")[2].splitlines()[0].replace(" [OPTIONS]", "")
    optional = [f"[{term}]" for term in entries(text, "Options") if term in COMMON and term.split()[0] not in required]
    return f"`{' '.join([command + required, *optional])}`"


def commands(program: str, described: dict[str, str]) -> str:
    """Returns a table of the commands, and a section for each that has options of its own."""
    rows, sections = [], []
    first_with: dict[str, str] = {}
    for command, description in described.items():
        text = usage(program, command)
        rows.append([synopsis(program, command, text), markdown(description, command)])
        own = {term: help_text for term, help_text in entries(text, "Arguments", "Options").items() if term not in COMMON}
        if own and (first := first_with.setdefault(options(own), command)) != command:
            rows[-1][1] += f" The options are those of `{first}`."
        elif own:
            sections += [f"### {program} {command}", options(own)]
        if defaults := text.partition("\nDefaults: ")[2]:
            sections.append("The defaults are " + re.sub(r"(--[a-z-]+(?: '[^']*'| \w+)?)", r"`\1`", " ".join(defaults.split())))
    return "\n\n".join([pages.table(["Command", "Description"], rows), *sections])


def blocks(_product: Product) -> dict[str, str]:
    found = {}
    for program in NAMES:
        text = usage(program)
        found[f"{program} options"] = options(entries(text, "Options", "General options"))
        if described := entries(text, "Commands"):
            found[f"{program} commands"] = commands(program, described)
    return found
