"""SQL text as a tree whose nodes know how they can be simplified, and the shrinker that uses this."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace


class Node:
    """A piece of SQL. Each replacement in `simpler` keeps the query deterministic, though not necessarily valid.

    A node may occur several times in a tree, such as a divisor and its guard. All its occurrences then shrink together.
    """

    def __init__(self, *parts: Sql, simpler: Iterable[Sql] = (), is_query: bool = False):
        self.parts, self.simpler, self.is_query = parts, list(simpler), is_query

    def __str__(self) -> str:
        return "".join(map(str, self.parts))

    def walk(self) -> Iterator[Node]:
        yield self
        for part in self.parts:
            if isinstance(part, Node):
                yield from part.walk()


Sql = Node | str


def optional(*parts: Sql) -> Node:
    return Node(*parts, simpler=[""])


def listed(items: Iterable[Sql], separator: str = ", ") -> Node:
    return Node(*[part for item in items for part in (separator, item)][1:])


@dataclass
class Query:
    """A statement and the way to run it."""

    tree: Node
    ordered: bool = False
    # Every plan raises the same run-time errors, so an error that only the heap raises is a difference too.
    certain_errors: bool = False
    prelude: list[str] = field(default_factory=list)
    parameter_types: list[str] = field(default_factory=list)
    # The parameter values of each execution.
    executions: list[list[str]] = field(default_factory=list)

    def statements(self) -> list[str]:
        sql = str(self.tree)
        if not any(f"${number + 1}" in sql for number in range(len(self.parameter_types))):
            return [*self.prelude, sql]
        executions = [f"EXECUTE q({', '.join(values)})" for values in self.executions]
        return [*self.prelude, f"PREPARE q({', '.join(self.parameter_types)}) AS {sql}", *executions]


def shrink(query: Query, still_fails: Callable[[Query], bool], attempts: int) -> Query:
    """Simplifies the query from the root downwards, in place, until nothing helps or the attempts are used up."""
    tried = {tuple(query.statements())}

    def accepts(candidate: Query) -> bool:
        text = tuple(candidate.statements())
        if text in tried or len(tried) > attempts:
            return False
        tried.add(text)
        return still_fails(candidate)

    for setting in [statement for statement in query.prelude if statement.startswith("SET")]:
        candidate = replace(query, prelude=[other for other in query.prelude if other != setting])
        query = candidate if accepts(candidate) else query
    before = None
    while before != str(query.tree):
        before = str(query.tree)
        inner = sorted((node for node in query.tree.walk() if node.is_query), key=lambda node: len(str(node)))
        query = next(filter(accepts, (replace(query, tree=node, ordered=False) for node in inner)), query)
        for node in query.tree.walk():
            original = node.parts
            for at, replacement in enumerate(node.simpler):
                node.parts = (replacement,)
                if accepts(query):
                    del node.simpler[at:]
                    break
                node.parts = original
    return query
