"""The options of CREATE TABLE. No catalog lists them, so they come from the comments of the modules that parse them."""

import re

from . import pages
from .product import ROOT, Product

# Each module, with a pattern for the places where its code names options.
PARSERS = {"extension/src/ddl/layout.rs": r'"\w+" if is_plain', "extension/src/ddl/copy/files/create.rs": r"const (?:SOURCES|FILE_OPTIONS): [^=]*=[^;]*"}


def blocks(_product: Product) -> dict[str, str]:
    rows = []
    for path, pattern in PARSERS.items():
        source = (ROOT / path).read_text()
        described = re.findall(r"^//! \* (`.*?`): (.*)", source.replace("\n//!   ", " "), re.MULTILINE)
        parsed = set(re.findall(r'"(\w+)"', " ".join(re.findall(pattern, source))))
        if parsed != {name for names, _ in described for name in re.findall(r"\w+", names)}:
            raise ValueError(f"the comment at the top of {path} must describe exactly these options: {sorted(parsed)}")
        rows += described
    return {"table options": pages.table(["Option", "Description"], rows)}
