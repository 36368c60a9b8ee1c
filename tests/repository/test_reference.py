"""The reference is what `make reference` generates from the installed product."""

from __future__ import annotations

import re
import sys

import pytest
from stack import REPO

sys.path.insert(0, str(REPO / "ops/dev"))

from reference import generators, pages  # noqa: E402
from reference.product import running_product  # noqa: E402

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def product():
    with running_product() as running:
        yield running


@pytest.fixture
def db(product):
    return product.db


@pytest.mark.postgres(18, "what the packages and the reference pages are made for")
def test_no_page_is_stale(product):
    stale = pages.stale(generators.blocks(product))
    assert "".join(page.read_text() for page in stale) == "".join(stale.values()), "run `make reference`"


def undocumented(names: set[str], page: str) -> list[str]:
    code = " ".join(re.findall(r"`([^`\n]+)`", (REPO / "docs/reference" / page).read_text()))
    return sorted(names - set(re.findall(r"[\w.-]+", code)))


@pytest.mark.parametrize(("routine", "first"), [("tier_table", 2), ("erase_deleted_rows", 2), ("publish", 2), ("advise", 3)])
def test_each_argument_is_explained(db, routine, first):
    """PostgreSQL has no comments on arguments and result columns, so these tables are not generated."""
    section = (REPO / "docs/reference/functions.md").read_text().partition(f"### {routine}\n")[2].partition("\n#")[0]
    (names,) = db.execute("SELECT proargnames[%s:] FROM pg_proc WHERE oid = %s::regproc", [first, f"coldfront.{routine}"]).fetchone()
    assert re.findall(r"^\| `(\w+)", section, re.MULTILINE) == names


def test_metrics():
    """The names come from the source, because a program exposes a metric only after it has recorded a value."""
    source = "".join(path.read_text() for crate in ("archiver", "common", "compactor", "endpoint", "engine") for path in (REPO / crate).rglob("*.rs"))
    names = set(re.findall(r'"(coldfront_(?:archiver|compactor|delta|endpoint|engine|gateway|published|rollup|status)_\w+)"', source))
    assert "coldfront_engine_sessions" in names
    assert undocumented(names, "metrics.md") == []
