"""Adapts MkDocs to a manual that is written to be read in the repository.

The site has the layout of the repository, so every relative link stays as it is. It contains docs/, and the files that
can be reached by links from the README. The navigation follows the index in docs/README.md, and omits the internals.
"""

# MkDocs is installed only in the environment of the site, so its types are not available to the type checker.
# ruff: noqa: ANN401

from __future__ import annotations

import importlib
import os
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
INTERNALS = "docs/internals/"
PROJECT = ["CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md"]
# A search for a setting or a function should find its definition first. The first matching beginning of a path applies.
SEARCH_WEIGHTS = {"docs/reference/settings": 4, "docs/reference/": 1.5, INTERNALS: 0.3, "docs/": 1, "README.md": 1, "": 0.2}
CODE = r"(?s:```.*?```)|`[^`\n]*`"
LINK = re.compile(rf"{CODE}|\[(?P<text>(?:[^\[\]`]|`[^`\n]*`)*)\]\((?P<path>(?![a-z]+:)[^)\s#]+)[^)\s]*\)")


def target_of(page: str, path: str) -> str:
    return os.path.normpath(Path(page).parent / path)


def links(page: str, text: str) -> list[tuple[str, str]]:
    """Returns the text and the file of each relative link outside of code."""
    return [(link["text"], target_of(page, link["path"])) for link in LINK.finditer(text) if link["path"]]


def site_files() -> list[str]:
    waiting, found = ["README.md", *PROJECT, *(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*"))], set()
    while waiting:
        name = waiting.pop()
        if name not in found and not name.startswith("..") and (ROOT / name).is_file():
            found.add(name)
            waiting += [target for _, target in links(name, (ROOT / name).read_text())] if name.endswith(".md") else []
    return sorted(found)


def navigation(pages: list[str]) -> list[dict[str, Any]]:
    """Each heading of the index becomes a section. A page appears where the index first lists it."""
    introduction, *parts = re.split(r"(?m)^## (.*)\n", (ROOT / INDEX).read_text())
    listed = {"README.md", INDEX}

    def entries(text: str) -> list[dict[str, str]]:
        new = []
        for title, page in links(INDEX, text):
            if page in pages and page.startswith("docs/") and not page.startswith(INTERNALS) and page not in listed:
                listed.add(page)
                new.append({title[0].upper() + title[1:]: page})
        return new

    sections = [{"Start": [{"ColdFront": "README.md"}, {"Contents and glossary": INDEX}, *entries(introduction)]}]
    sections += [{heading: found} for heading, text in zip(parts[::2], parts[1::2], strict=True) if (found := entries(text))]
    return [*sections, {"Project": [*PROJECT, *(page for page in pages if not page.startswith("docs/") and page not in {*listed, *PROJECT})]}]


def on_files(files: Any, config: Any) -> Any:
    file_type = importlib.import_module("mkdocs.structure.files").File
    for file in [file for file in files if file.src_dir == config.docs_dir]:
        files.remove(file)
    names = site_files()
    for name in names:
        files.append(file_type(name, str(ROOT), config.site_dir, config.use_directory_urls))
    files.append(file_type("style.css", str(Path(__file__).parent), config.site_dir, False))
    config.nav = navigation([name for name in names if name.endswith(".md")])
    return files


def indent_lists(markdown: str) -> str:
    """MkDocs needs four spaces before the further lines of a list item, and an empty line between those and the next item."""
    lines: list[str] = []
    width, is_code, has_blocks = 0, False, False
    for line in markdown.splitlines():
        if not is_code and (marker := re.match(r"(\d+\.|[*-]) ", line)):
            lines += [""] * has_blocks
            width, has_blocks = marker.end(), False
        elif width and line.startswith(" " * width):
            has_blocks |= not lines[-1]
            line = " " * 4 + line[width:]
        elif line:
            width, has_blocks = 0, False
        is_code ^= line.lstrip().startswith("```")
        lines.append(line)
    return "\n".join(lines)


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    def adapt(link: re.Match[str]) -> str:
        # A site cannot list a folder of the sources, so only the text of such a link remains.
        return link["text"] if link["path"] and (ROOT / target_of(page.file.src_uri, link["path"])).is_dir() else link[0]

    page.meta["search"] = {"boost": next(weight for start, weight in SEARCH_WEIGHTS.items() if page.file.src_uri.startswith(start))}
    return indent_lists(LINK.sub(adapt, markdown))


def on_page_content(html: str, **_: Any) -> str:
    """In a table, a bar must be escaped even within code. Unlike the repository's viewers, MkDocs keeps the backslash."""
    return re.sub(r"(?s)<td.*?</td>", lambda cell: cell[0].replace(r"\|", "|"), html)
