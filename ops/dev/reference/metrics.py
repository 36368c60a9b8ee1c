"""The tables of docs/reference/metrics.md.

They come from the lists in the source, because a running program shows a metric only once that has a value.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from .pages import table
from .product import ROOT, Product

SOURCES = [
    "engine/src/metrics.rs",
    "archiver/src/metrics.rs",
    "compactor/src/metrics.rs",
    "endpoint/src/metrics.rs",
    "common/telemetry/src/maintenance.rs",
]
# The engine describes the metrics of the REST client, which has their names.
REST_CLIENT = "common/lake/src/rest/mod.rs"
# These groups share the table of another.
JOINED = {"published": "status", "damaged": "status", "rollup": "delta"}

CONSTANT = re.compile(r"const (\w+): &str =\s*([^;]+);")
# A value of the type `Described`: a name or a constant, the labels and the help text.
DESCRIBED = re.compile(r'\(\s*(\w+|"\w+"),\s*&\[([^\]]*)\],\s*"([^"]+)",?\s*\)')
LIST_NAME = re.compile(r"(counter|gauge|histogram)s: &\[", re.IGNORECASE)


@dataclass(frozen=True, order=True)
class Metric:
    name: str
    kind: str
    labels: list[str]
    help: str


def name_of(expression: str, source: str) -> str:
    if expression.startswith('"'):
        return expression.strip('"')
    if "::" in expression:
        expression, source = expression.rpartition("::")[2], (ROOT / REST_CLIENT).read_text()
    return name_of(dict(CONSTANT.findall(source))[expression], source)


def described_in(source: str) -> Iterator[Metric]:
    for found in DESCRIBED.finditer(source):
        name = name_of(found[1], source)
        # A counter that several programs share is defined outside their lists.
        kind = "counter" if name.endswith("_total") else LIST_NAME.findall(source, 0, found.start())[-1].lower()
        yield Metric(name, kind, re.findall(r"\w+", found[2]), found[3])


def blocks(_product: Product) -> dict[str, str]:
    """The second word of a metric's name selects its table."""
    groups: dict[str, list[list[str]]] = {}
    for metric in sorted(metric for path in SOURCES for metric in described_in((ROOT / path).read_text())):
        row = [f"`{metric.name}`", metric.kind, ", ".join(f"`{label}`" for label in metric.labels), metric.help]
        group = metric.name.split("_")[1]
        groups.setdefault(JOINED.get(group, group), []).append(row)
    headings = ["Metric", "Type", "Labels", "Description"]
    return {f"{group} metrics": table(headings, rows) for group, rows in groups.items()}
