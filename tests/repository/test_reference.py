"""The reference lists every setting, public function, metric and command-line option."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
from stack import PG_HOME, REPO

sys.path.insert(0, str(REPO / "ops/dev"))

from reference import generators, pages  # noqa: E402
from reference.product import running_product  # noqa: E402

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def product():
    with running_product() as running:
        yield running


@pytest.fixture
def db(product):
    return product.db


def test_no_page_is_stale(product):
    stale = pages.stale(generators.blocks(product))
    assert "".join(page.read_text() for page in stale) == "".join(stale.values()), "run `make reference`"


def undocumented(names: set[str], page: str) -> list[str]:
    code = " ".join(re.findall(r"`([^`\n]+)`", (REPO / "docs/reference" / page).read_text()))
    return sorted(names - set(re.findall(r"[\w.-]+", code)))


def test_settings(db):
    names = {name for (name,) in db.execute(r"SELECT name FROM pg_settings WHERE name ~ '^(coldfront|duckdb)\.'")}
    assert "coldfront.warehouse" in names
    assert undocumented(names, "settings.md") == []


def test_functions(db):
    names = {name for (name,) in db.execute("SELECT proname FROM pg_proc WHERE pronamespace = 'coldfront'::regnamespace AND proname !~ '^_'")}
    assert "drain" in names
    assert undocumented(names, "functions.md") == []


def test_metrics():
    """The names come from the source, because a program exposes a metric only after it has recorded a value."""
    source = "".join(path.read_text() for crate in ("archiver", "common", "compactor", "endpoint", "engine") for path in (REPO / crate).rglob("*.rs"))
    names = set(re.findall(r'"(coldfront_(?:archiver|compactor|delta|endpoint|engine|gateway|rollup|status)_\w+)"', source))
    assert "coldfront_engine_sessions" in names
    assert undocumented(names, "metrics.md") == []


@pytest.mark.parametrize("program", ["archiver", "compactor", "endpoint", "engine"])
def test_commands_and_options(program):
    def usage(*command: str) -> str:
        return subprocess.check_output([PG_HOME / f"bin/coldfront-{program}", *command, "--help"], text=True)

    listing = usage().partition("Commands:\n")[2].partition("\n\n")[0]
    commands = set(re.findall(r"^  (\S+)", listing, re.MULTILINE)) - {"help"}
    options = set(re.findall(r"--[a-z][a-z-]+", usage() + "".join(usage(command) for command in commands)))
    assert "--config" in options
    assert undocumented(commands | options, "cli.md") == []
