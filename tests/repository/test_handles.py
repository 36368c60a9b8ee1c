"""The bounds of `in_temporary_context()` keep PostgreSQL's pointers from outliving their memory, except in these ways."""

from __future__ import annotations

import re

from stack import REPO

SOURCES = {path.relative_to(REPO): path.read_text() for path in (REPO / "extension/src").rglob("*.rs")}
HANDLE = r"\b(?:Tree|List|Slot|OwnedSlot|Rel|OpenRel|Tuple|Field|Descriptor|Builder)\b"


def test_no_thread_local_variable_is_declared_with_a_handle():
    blocks = [(path, block) for path, text in SOURCES.items() for block in re.findall(r"thread_local! \{(.*?)^\s*\}", text, re.DOTALL | re.MULTILINE)]
    declared = [(path, kind) for path, block in blocks for kind in re.findall(r"static \w+: (.*?) =", block, re.DOTALL)]
    assert len(declared) > 100 and [(path, kind) for path, kind in declared if re.search(HANDLE, kind)] == []


def test_the_bounds_are_not_asserted_away():
    assert [path for path, text in SOURCES.items() if re.search(r"in_temporary_context\(\s*AssertUnwindSafe", text)] == []
    memory = next(text for path, text in SOURCES.items() if path.match("pg/memory.rs"))
    # The build proves that no handle meets these bounds.
    assert "pub fn in_temporary_context<T: Send>(f: impl FnOnce() -> T + UnwindSafe)" in memory


def test_no_type_claims_to_be_send():
    assert [path for path, text in SOURCES.items() if re.search(r"unsafe impl\b[^{]*\bSend for", text)] == []
