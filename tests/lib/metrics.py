"""Reads the metrics that the engine and the other programs serve."""

from __future__ import annotations

import re
import urllib.request
from collections.abc import Iterator

from stack import Postgres

LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


def scrape(source: Postgres | str | int) -> str:
    """Takes a server with `coldfront.engine_metrics_listen`, an address, or a port of this machine."""
    if isinstance(source, Postgres):
        source = source.settings["coldfront.engine_metrics_listen"]
    address = f"127.0.0.1:{source}" if isinstance(source, int) else source
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as answer:
        return answer.read().decode()


def series(text: str, name: str, **labels: str) -> Iterator[tuple[dict[str, str], float]]:
    """Returns the labels and the value of each series of `coldfront_<name>` that has at least these labels."""
    for listed, value in re.findall(rf"^coldfront_{name}(\{{.*\}})? (\S+)$", text, re.MULTILINE):
        own = dict(LABEL.findall(listed))
        if own.items() >= labels.items():
            yield own, float(value)


def total(text: str, name: str, **labels: str) -> float:
    """Adds up those series. The metric must exist, so that a wrong name cannot pass for a zero."""
    assert any(series(text, name)), f"there is no metric coldfront_{name}"
    return sum(value for _, value in series(text, name, **labels))


def engine_counter(source: Postgres | str | int, name: str, **labels: str) -> int:
    return int(total(scrape(source), f"engine_{name}_total", **labels))


def engine_requests(text: str, *skipped: str) -> int:
    """Counts all requests but those of the skipped kinds. Seeks have counters of their own, which include those that no worker has handled."""
    statements = sum(value for labels, value in series(text, "engine_statements_total") if labels["kind"] not in ("seek", *skipped))
    return int(statements + total(text, "engine_index_seeks_total") + total(text, "engine_index_declined_seeks_total"))
