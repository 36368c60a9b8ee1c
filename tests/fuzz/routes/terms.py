"""The relations of a scene, and random conditions, values and subqueries on them. All relations have the same columns."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from table_kinds import CUTOFF

COLUMNS = {"id": "integer NOT NULL", "k": "integer", "v": "integer DEFAULT 7", "s": "text", "ts": "date NOT NULL"}
NAMES = ", ".join(COLUMNS)
EVENTS = ("INSERT", "UPDATE", "DELETE")
# Three rows in four are cold.
DAYS = ("2020-03-01", "2020-12-31", "2020-03-01", "2090-01-01")
IDS = 9


@dataclass
class Relation:
    """What a statement must know about a table or view to be valid, and to have only one right result."""

    name: str
    # Rules and triggers write only to tables of a higher rank, and policies read only those of a lower one.
    rank: int
    key: str | None
    is_table: bool
    is_partitioned: bool
    is_writable: bool = True
    has_instead_triggers: bool = False
    has_transition_tables: bool = False
    # It has a rule or a trigger that uses other rows than the changed one.
    is_active: bool = False
    rules: set[str] = field(default_factory=set)
    # The events for which an INSTEAD rule forbids RETURNING.
    silent: set[str] = field(default_factory=set)
    # A policy or a security barrier hides the rows with this `k` from the conditions of an ordinary role.
    hidden: int | None = None

    @property
    def is_unique(self) -> bool:
        return self.key == "id"


def qualified(alias: str) -> str:
    return ", ".join(f"{alias}.{name}" for name in COLUMNS)


class Terms:
    def __init__(self, dice: random.Random):
        self.dice = dice
        self.relations: list[Relation] = []
        self.counter = 0

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def one_of(self, *choices: str) -> str:
        return self.dice.choice(choices)

    def maybe(self, probability: float, text: str) -> str:
        return text if self.chance(probability) else ""

    def weighted(self, weights: dict[Callable, float]) -> Callable:
        return self.dice.choices(list(weights), list(weights.values()))[0]

    def name(self, prefix: str) -> str:
        self.counter += 1
        return f"{prefix}{self.counter}"

    def new_ids(self) -> int:
        """Returns the first of a hundred ids that no row has."""
        self.counter += 1
        return 100 * self.counter

    def number(self) -> int:
        return self.dice.randint(1, IDS)

    def day(self) -> str:
        return f"date '{self.dice.choice(DAYS)}'"

    def row(self, row_id: int) -> str:
        k, v, s = (value if self.chance(0.92) else "NULL" for value in (self.number(), self.dice.randrange(20), f"'s{self.number()}'"))
        return f"({row_id}, {k}::int, {v}::int, {s}::text, {self.day()})"

    def rows(self, ids: list[int]) -> str:
        return f"VALUES {', '.join(map(self.row, ids))}"

    def test(self, alias: str) -> str:
        """Returns a condition on one row."""
        if self.chance(0.15):
            return f"({self.test(alias)} {self.one_of('AND', 'OR', 'OR NOT')} {self.test(alias)})"
        number = self.number()
        return self.one_of(
            f"{alias}.id = {number}",
            f"{alias}.id IN ({number}, {self.number()}, {self.number()})",
            f"{alias}.id BETWEEN {number - 2} AND {number + 2}",
            f"{alias}.id % 2 = {number % 2}",
            f"{alias}.k {self.one_of('<', '>=', '<>')} {number}",
            f"{alias}.v % 3 <> {number % 3}",
            f"{alias}.v > {alias}.k",
            f"{alias}.s {self.one_of('LIKE', 'NOT LIKE', '>')} 's{number}%'",
            f"{alias}.ts {self.one_of('<', '<', '>=')} '{CUTOFF}'",
            self.one_of(f"{alias} IS NOT NULL", f"{alias}::text NOT LIKE '%{number},s%'", f"to_jsonb({alias}) -> 'k' <> '{number}'"),
        )

    def link(self, alias: str, other: str) -> str:
        return self.one_of(f"{alias}.id = {other}.id", f"{alias}.id = {other}.k", f"{alias}.k = {other}.id")

    def subquery_test(self, alias: str, relations: list[Relation]) -> str:
        inner = self.name("x")
        source = f"FROM {self.dice.choice(relations).name} AS {inner}"
        return self.one_of(
            f"{alias}.{self.one_of('id', 'k')} {self.maybe(0.2, 'NOT ')}IN (SELECT {inner}.id {source} WHERE {self.test(inner)})",
            f"{self.maybe(0.3, 'NOT ')}EXISTS (SELECT {source} WHERE {self.link(alias, inner)})",
            f"{alias}.v {self.one_of('<', '>=')} (SELECT {self.one_of('avg', 'count', 'min')}({inner}.v) {source})",
        )

    def condition(self, *aliases: str) -> str:
        alias = self.dice.choice(aliases)
        return self.subquery_test(alias, self.relations) if self.chance(0.12) else self.test(alias)

    def value(self, aliases: list[str]) -> str:
        if not aliases or self.chance(0.1):
            return str(self.number())
        first, last = self.dice.choice(aliases), aliases[-1]
        if self.chance(0.04):
            inner = self.name("x")
            return f"(SELECT max({inner}.v) FROM {self.dice.choice(self.relations).name} AS {inner} WHERE {self.link(first, inner)})"
        return self.one_of(f"{last}.v", f"({first}.v + {last}.k) % 20", f"{first}.v % 20 + 1", f"coalesce({last}.k, 0)")

    def assignments(self, aliases: list[str], may_move: bool = False) -> str:
        """The aliases are those of the target and of the rows that it determines. Whether a new key is free depends on no order."""
        last = aliases[-1]
        choices = [f"v = {self.value(aliases)}", f"k = {self.value(aliases)}", self.one_of(f"s = {last}.s", f"s = 's' || {last}.k", "s = DEFAULT")]
        chosen = self.dice.sample(choices, self.dice.choice([1, 1, 2]))
        if may_move and self.chance(0.15):
            chosen.append(f"ts = {self.day()}")
        if may_move and self.chance(0.08):
            chosen.append(f"id = {self.one_of(f'{aliases[0]}.id % 100 + {self.new_ids()}', str(self.number()))}")
        return ", ".join(chosen)

    def unique_source(self) -> str:
        """Returns something for FROM that has each id at most once."""
        relation, inner = self.dice.choice(self.relations), self.name("x")
        if self.chance(0.15):
            return f"(SELECT * FROM ({self.rows(self.dice.sample(range(1, IDS + 3), 3))}) AS {inner} ({NAMES}))"
        if relation.is_unique and self.chance(0.85):
            return relation.name
        if self.chance(0.3):
            return f"(SELECT DISTINCT ON (id) {NAMES} FROM {relation.name} ORDER BY {NAMES})"
        return f"(SELECT id, min(k) AS k, count(v)::int AS v, max(s) AS s, min(ts) AS ts FROM {relation.name} GROUP BY id)"

    def source(self) -> str:
        relation, inner = self.dice.choice(self.relations), self.name("x")
        if self.chance(0.8):
            return relation.name
        return self.one_of(
            f"(SELECT * FROM {relation.name} AS {inner} WHERE {self.test(inner)})",
            f"(SELECT {NAMES} FROM {relation.name} ORDER BY {NAMES} LIMIT {self.number()})",
            f"(SELECT {NAMES} FROM {relation.name} UNION ALL SELECT {NAMES} FROM {self.dice.choice(self.relations).name})",
        )
