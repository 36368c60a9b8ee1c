"""The files of the extension have no import cycles. test_layers.py checks the order of their folders."""

from __future__ import annotations

import re
from graphlib import CycleError, TopologicalSorter

import pytest
from test_layers import FILES, code, module_of, read_tree


def paths_in(name: str, text: str) -> list[list[str]]:
    """Returns the absolute paths that a file mentions, including those that begin with an imported name."""
    tokens = re.findall(r"\w+|::|\S", code(text))
    scopes, imported, found, at = [module_of(name)], {}, [], 0
    while at < len(tokens) - 1:
        if tokens[at].isidentifier() and tokens[at + 1] == "::":
            is_import = tokens[at - 1] == "use"
            paths, at = read_tree(tokens, at, imported.get(tokens[at], scopes[-1]))
            found += paths
            if is_import:
                imported |= {path[-1]: path[:-1] for path in paths}
            continue
        if tokens[at] == "{":
            scopes.append([*scopes[-1], tokens[at - 1]] if tokens[at - 2] == "mod" else scopes[-1])
        elif tokens[at] == "}":
            scopes.pop()
        at += 1
    return found


def find_cycle(files: dict[str, str]) -> list[str]:
    """Returns the files of one cycle, or nothing. Deparsing is as recursive as the queries are, so it is exempt."""
    file_of = {tuple(module_of(name)): name for name in files}

    def owner(path: list[str]) -> str:
        return (file_of.get(tuple(path)) or owner(path[:-1])) if path else "lib.rs"

    checked = [name for name in files if name != "lib.rs" and not name.startswith("deparse/")]
    try:
        TopologicalSorter({name: {owner(path) for path in paths_in(name, files[name])} - {name} for name in checked}).prepare()
    except CycleError as error:
        return error.args[1][1:]
    return []


def test_files_have_no_import_cycle():
    assert find_cycle(FILES) == [], "move what they share to a file that imports none of them"


@pytest.mark.parametrize(
    "files",
    [
        {"m/a.rs": "use super::b;", "m/b.rs": "use crate::m::{c::{self, C}};", "m/c.rs": "fn f() { super::a::g::<u8>() }"},
        {"m/mod.rs": "mod a; pub use a::A;", "m/a.rs": "use super::LIMIT;"},
        {"m/a.rs": "mod b; fn f() { b::g() }", "m/a/b.rs": "use super::*;"},
        {"m/a.rs": "use crate::m; fn f() { m::b::g() }", "m/b.rs": "use super::a::f;"},
    ],
)
def test_a_cycle_is_found(files):
    assert sorted(find_cycle(files)) == sorted(files)


def test_declarations_and_comments_are_not_imports():
    assert find_cycle({"m/mod.rs": "mod a; // a::f() calls this.", "m/a.rs": "use super::g; mod tests { use super::*; }"}) == []
