"""Turns the plain descriptions in the code into Markdown."""

import re

# PostgreSQL's style puts literal text in double quotes. Qualified names and command-line options need no quotes.
CODE = re.compile(r"""`([^`]+)`|"([^"]+)"|((?<!\w)'[^']+'|\bcoldfront\.\w+(?:\(\))?|--[a-z][a-z-]+|<[=#-]>|PG\*)""")


def markdown(description: str | None, subject: str) -> str:
    if not description:
        raise ValueError(f"{subject} has no description in the code")
    marked = CODE.sub(lambda found: f"`{found[1] or found[2] or found[3]}`", description.strip())
    return marked.removesuffix(".") + "."


def code_list(names: list[str], conjunction: str = "and") -> str:
    *first, last = (f"`{name}`" for name in names)
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def link(text: str, page: str) -> str:
    return f"[{text}]({page})" if page else text


def other_values(values: list[str], description: str) -> str:
    """Lists the values of a setting or an option, unless its description names them all."""
    return "" if all(f"`{value}`" in description for value in values) else f"The values are {code_list(values)}."
