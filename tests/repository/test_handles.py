"""The rules of extension/src/pg/memory.rs, which keep safe code from using freed memory, as far as signatures show them."""

from __future__ import annotations

import re

import pytest
from stack import REPO

SOURCES = {str(path.relative_to(REPO)): path.read_text() for path in (REPO / "extension/src").rglob("*.rs")}
HANDLE = r"\b(?:Tree|List|Slot|OwnedSlot|Rel|OpenRel|Tuple|Descriptor|Builder)\b"
SIGNATURE = re.compile(r"""(unsafe )?(?:extern "C-unwind" )?fn (\w+)<('\w+)[^(]*\((.*?)\)\s*(?:->\s*([^{;]*))?[{;]\n""", re.DOTALL)


def invented_lifetimes(text: str) -> list[str]:
    """Returns the safe functions whose result has a lifetime that no argument has."""
    found = SIGNATURE.findall(text)
    return [name for is_unsafe, name, lifetime, arguments, result in found if not is_unsafe and lifetime in result and lifetime not in arguments]


def test_no_safe_function_invents_a_lifetime():
    assert invented_lifetimes("fn made<'a>(table: Rel<'_>) -> Tree<'a> {\n") == ["made"]
    assert [(path, name) for path, text in SOURCES.items() for name in invented_lifetimes(text)] == []


@pytest.mark.parametrize(
    ("file", "function"),
    [("memory.rs", "in_temporary_context<T>("), ("memory.rs", "run<T>(&mut self"), ("memory.rs", "reset("), ("tree/build.rs", "current(")],
)
def test_it_is_unsafe_to_free_a_context_or_to_build_without_a_handle(file, function):
    assert f"pub unsafe fn {function}" in SOURCES[f"extension/src/pg/{file}"]


def test_no_thread_local_variable_is_declared_with_a_handle():
    blocks = [(path, block) for path, text in SOURCES.items() for block in re.findall(r"thread_local! \{(.*?)^\s*\}", text, re.DOTALL | re.MULTILINE)]
    declared = [(path, kind) for path, block in blocks for kind in re.findall(r"static \w+: (.*?) =", block, re.DOTALL)]
    assert len(declared) > 100 and [(path, kind) for path, kind in declared if re.search(HANDLE, kind)] == []
