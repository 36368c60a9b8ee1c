"""Brings the statements of everyday.sql, of the applications and of shapes.sql into one form, which the wrappers can take apart."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import everyday
from shapes_tables import APPLICATION, EVERYDAY, Suite
from workload import STATEMENTS, Statement

DEPENDENT_COLUMNS = re.compile(r"\[(, [^]]+)]")
AGGREGATES = re.compile(r"GROUP BY|SELECT DISTINCT|\b(count|sum|avg)\(", re.IGNORECASE)
# A constant can be written as a parameter, as in $'20'::INTEGER.
LIMIT = re.compile(r"\s+LIMIT (?:\$')?(\d+)'?(?:::\w+)?(?=( OFFSET \S+)?$)")


@dataclass(frozen=True)
class Source:
    """A statement before it is wrapped. Its steps have the placeholders of workload/statements.py, and neither BEGIN nor COMMIT."""

    name: str
    family: str
    suite: Suite
    steps: tuple[str, ...]
    send: str = "text"
    # This sets the tenant for a policy of the application's own.
    prelude: tuple[str, ...] = ()
    is_transaction: bool = False
    sqlstate: str | None = None
    # The tables that it can change.
    written: tuple[str, ...] = ()
    # The same query, grouped only by a primary key.
    by_key: str | None = None

    @property
    def sql(self) -> str:
        return "; ".join(self.steps)

    @property
    def is_read(self) -> bool:
        return not self.written and "FOR UPDATE" not in self.sql

    @property
    def is_query(self) -> bool:
        return self.is_read and len(self.steps) == 1

    @property
    def is_report(self) -> bool:
        return self.is_query and bool(AGGREGATES.search(self.sql))

    @property
    def is_ordered(self) -> bool:
        return everyday.Query(self.name, self.sql, "").is_ordered

    @property
    def limit(self) -> int | None:
        """The constant LIMIT of the outermost query."""
        found = LIMIT.search(self.sql)
        return found and int(found[1])

    @property
    def large(self) -> list[str]:
        """The tables with cold rows that it uses. The function orders_between() counts as its table."""
        return [name for name in self.suite.large if re.search(rf"\b{name}", self.sql)]

    @property
    def small(self) -> list[str]:
        return [name for name in self.suite.small if re.search(rf'(FROM|JOIN) "?{name}\b', self.sql)]


def of_query(query: everyday.Query, family: str) -> Source:
    spelled_out, by_key = (DEPENDENT_COLUMNS.sub(kept, query.sql) for kept in (r"\1", ""))
    written = tuple(re.findall(r"^DELETE FROM (\w+)", query.sql))
    return Source(query.name, family, EVERYDAY, (spelled_out,), written=written, by_key=by_key if by_key != spelled_out else None)


def of_application(statement: Statement) -> Source:
    """A rival's locks are left out, because they would block the wrappers that alter a table."""
    inner = [step for step in statement.steps if step not in ("BEGIN", "COMMIT")]
    prelude = tuple(step for step in inner if step.startswith("SELECT set_config("))
    return Source(
        name=f"app_{statement.name}",
        family="application",
        suite=APPLICATION,
        steps=tuple(step for step in inner if step not in prelude),
        send=statement.send,
        prelude=prelude,
        is_transaction="BEGIN" in statement.steps,
        sqlstate=statement.expect if statement.expect != "nothing" else None,
        written=tuple(statement.written),
    )


SOURCES = [
    *(of_query(query, "everyday") for query in everyday.QUERIES.values()),
    *map(of_application, STATEMENTS.values()),
    *(of_query(query, name.split("_")[0]) for name, query in everyday.parse_queries(Path(__file__).with_name("shapes.sql").read_text()).items()),
]
FAMILIES = list(dict.fromkeys(source.family for source in SOURCES))
assert len({source.name for source in SOURCES}) == len(SOURCES), "two statements have the same name"
