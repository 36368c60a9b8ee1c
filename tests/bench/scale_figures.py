"""The figures of scale.py, and the ways in which its parts measure."""

from __future__ import annotations

import os
import statistics
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

import psycopg

IS_SHORT = os.environ.get("BENCH_SHORT", "") not in ("", "0")


@dataclass
class Figure:
    what: str
    value: float
    at_most: float | None
    at_least: float | None
    detail: str

    @property
    def is_met(self) -> bool:
        return (self.at_most is None or self.value <= self.at_most) and (self.at_least is None or self.value >= self.at_least)


FIGURES: list[Figure] = []


def record(what: str, value: float, detail: str = "", at_most: float | None = None, at_least: float | None = None) -> None:
    FIGURES.append(figure := Figure(what, value, at_most, at_least, detail))
    goal = f"<= {at_most}" if at_most is not None else f">= {at_least}" if at_least is not None else ""
    print(f"{what:72} {value:9.2f} {goal:>8} {'' if figure.is_met else 'MISSED':6} {detail}", flush=True)


def record_growth(what: str, before_ms: float, after_ms: float, at_most: float) -> None:
    record(what, after_ms / before_ms, f"{before_ms:.2f} and {after_ms:.2f} ms", at_most=at_most)


def elapsed_ms(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) * 1000


def median_ms(db: psycopg.Connection, statements: Iterable[str]) -> float:
    return statistics.median(elapsed_ms(lambda sql=sql: db.execute(sql, prepare=False)) for sql in statements)


def size_of(directory: Path) -> int:
    """Files may vanish while they are counted."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                total += os.lstat(os.path.join(parent, name)).st_size
            except FileNotFoundError:
                pass
    return total


def value(db: psycopg.Connection, query: str) -> object:
    return db.execute(query, prepare=False).fetchall()[0][0]
