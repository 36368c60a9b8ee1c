"""The rules of long_tests.txt and newer_features.txt name existing tests, and the former keep cases that differ."""

from __future__ import annotations

import itertools
import re

import long_cases
import versions
from stack import REPO

FORMS, CATALOGS = ("view", "real", "rows"), ("rest", "embedded")
PRODUCT = [f"test_a.py::test_b[{form}-{catalog}]" for form, catalog in itertools.product(FORMS, CATALOGS)]


def test_the_kept_cases_have_every_value():
    kept = set(PRODUCT) - long_cases.select(PRODUCT, long_cases.rules(r"test_a.py::test_b\b keep 3"))
    assert len(kept) == 3
    assert {value for name in kept for _, value in long_cases.values(name)} == {*FORMS, *CATALOGS}


def test_the_first_matching_rule_applies():
    rules = long_cases.rules("# A comment.\ntest_a.py::test_b.*rest\n\ntest_a.py::test_b\\b keep 2")
    long = long_cases.select([*PRODUCT, "test_a.py::test_b_2"], rules)
    assert len(long) == 4 and {name for name in PRODUCT if "rest" in name} < long <= set(PRODUCT)


def test_no_rule_outlives_its_test():
    sources = {path.name: path.read_text() for path in (REPO / "tests").rglob("test_*.py")}
    named = re.findall(r"^(test_\w+\.py)::(\w+)\\b", long_cases.RULES_FILE.read_text(), re.MULTILINE)
    assert named and [(file, test) for file, test in named if f"def {test}(" not in sources.get(file, "")] == []


def test_no_newer_feature_outlives_its_test():
    sources = {path.name: path.read_text() for path in (REPO / "tests").rglob("test_*.py")}
    named = [re.match(r"(test_\w+\.py)::(\w*)", pattern).groups() for _, _, pattern in versions.features()]
    assert named and [(file, test) for file, test in named if f"def {test}" not in sources.get(file, "")] == []
