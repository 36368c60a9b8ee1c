"""Generates the statements of plans.py.

A statement depends only on the seed, the size of the tables and its name, so a selection repeats those of a full run.
Every answer is small and is the same under any plan: each order is total, and large selections are aggregated or limited.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta

import plans_data as data
from layouts import CUTOFF, END, START

# Successive statements of a family take these periods in turn.
PERIODS = ["both", "cold", "hot", "both", "cold"]


@dataclass(frozen=True)
class Query:
    columns: str
    # The FROM and WHERE clauses, whose number of rows the planner has to estimate.
    source: str
    rest: str = ""
    # The statement around the query, which takes the place of the braces.
    outer: str = "{}"


@dataclass(frozen=True)
class Statement:
    name: str
    family: str
    period: str
    sql: str
    source: str
    is_ordered: bool

    @property
    def is_write(self) -> bool:
        return not self.sql.startswith("SELECT")


class Dice(random.Random):
    """Draws the constants and conditions of one statement. The alias `e` stands for events, and `o` for orders."""

    def __init__(self, seed: str, period: str, events: int) -> None:
        super().__init__(seed)
        self.period, self.events = period, events

    def pick(self, *choices):
        return self.choice(choices)

    def rank(self, limit: int) -> int:
        """Every order of magnitude is equally likely."""
        return int((limit + 1) ** self.random())

    def ranks(self, limit: int, count_max: int) -> str:
        return ", ".join(str(self.randint(1, limit)) for _ in range(1 + self.rank(count_max)))

    def bounds(self) -> tuple[datetime, datetime]:
        return CUTOFF if self.period == "hot" else START, CUTOFF if self.period == "cold" else END

    def row(self, rows: int) -> int:
        """Returns the ID of a row in the period."""
        first, last = (int(rows * (bound - START).total_seconds() / (END - START).total_seconds()) for bound in self.bounds())
        return self.randint(first + 2, last - 1)

    def whole_period(self, alias: str = "e") -> str:
        return {"hot": f"{alias}.ts >= '{CUTOFF}'", "cold": f"{alias}.ts < '{CUTOFF}'", "both": "true"}[self.period]

    def during(self, alias: str = "e", whole: float = 0.5, shortest: timedelta = timedelta(days=3)) -> str:
        """Selects the whole period with the probability `whole`, and otherwise a part of it."""
        if self.random() < whole:
            return self.whole_period(alias)
        first, last = self.bounds()
        length = shortest * ((last - first) / shortest) ** self.random()
        if self.period == "both":
            first, last = max(first, CUTOFF - length), min(last, CUTOFF + length)
        low = first + (last - first - length) * self.random()
        return f"{alias}.ts >= '{low:%F %T}+00' AND {alias}.ts < '{low + length:%F %T}+00'"

    def any_range(self) -> str:
        """Selects between one event and all of the period."""
        return self.during(whole=0.1, shortest=(END - START) / self.events)

    def report_range(self, alias: str = "e") -> str:
        return self.during(alias, whole=0.15, shortest=timedelta(hours=12))

    def tenant(self) -> str:
        return f"e.tenant = {self.randint(1, data.TENANTS)}"

    def device(self) -> str:
        return f"e.device = {self.rank(data.DEVICES)}"

    def user(self, alias: str = "e") -> str:
        return f"{alias}.user_id = {self.rank(data.USERS)}"

    def word(self) -> str:
        return data.word(self.rank(data.WORDS))

    def btree(self) -> str:
        low = self.rank(data.USERS)
        return self.pick(
            self.tenant(), self.device(), self.device(), self.user(),
            f"e.device IN ({self.ranks(data.DEVICES, 50)})",
            f"e.user_id BETWEEN {low} AND {low + self.rank(low)}",
            f"e.status >= 500 AND e.duration_ms > {self.rank(30_000)}",
        )  # fmt: skip

    def unindexed(self) -> str:
        return self.pick(f"e.kind = '{self.choice(data.EVENT_KINDS)}'", "e.status <> 200", f"e.value < {self.rank(1000)}", "e.duration_ms > 10000")

    def tags(self) -> str:
        one, other = (f"'tag{self.rank(data.TAGS)}'" for _ in range(2))
        return self.pick(f"e.tags @> ARRAY[{one}]", f"e.tags @> ARRAY[{one}, 'tag1']", f"e.tags && ARRAY[{one}, {other}]")

    def props(self) -> str:
        campaign = self.rank(data.CAMPAIGNS)
        return self.pick(
            f"""e.props @> '{{"campaign": {campaign}}}'""",
            f"""e.props @> '{{"campaign": {campaign}, "browser": "{self.choice(data.BROWSERS)}"}}'""",
            f"e.props @@ '$.campaign == {campaign}'",
        )

    def events_where(self, condition: str) -> Query:
        """Summarizes or lists the matching events."""
        source = f"events e WHERE {condition}"
        return self.pick(
            Query("count(*)", source),
            Query("count(*), avg(e.value), max(e.duration_ms)", source),
            Query("e.kind, count(*), sum(e.duration_ms)", source, "GROUP BY 1"),
            Query("e.*", source, f"ORDER BY e.ts DESC LIMIT {self.pick(10, 50, 200)}"),
            Query("e.id, e.ts, e.message", source, "ORDER BY e.value DESC, e.id LIMIT 100"),
        )

    def orders_where(self, condition: str) -> Query:
        source = f"orders o WHERE {condition} AND {self.during('o', whole=0.7)}"
        return self.pick(Query("count(*), sum(o.total)", source), Query("o.*", source, "ORDER BY o.total DESC, o.id LIMIT 20"))


FAMILIES: dict[str, Callable[[Dice], Query]] = {}


def family(function: Callable[[Dice], Query]) -> Callable[[Dice], Query]:
    FAMILIES[function.__name__] = function
    return function


@family
def lookup(d: Dice) -> Query:
    keys = ", ".join(str(d.row(d.events)) for _ in range(d.rank(500)))
    reference = hashlib.md5(str(d.row(d.events // data.EVENTS_PER_ORDER)).encode()).hexdigest()[:12]
    return d.pick(
        Query("e.*", f"events e WHERE e.id = {d.row(d.events)}"),
        Query("e.id, e.kind, e.props", f"events e WHERE e.id IN ({keys})"),
        Query("o.*", f"orders o WHERE lower(o.reference) = '{reference}' AND {d.whole_period('o')}"),
        Query("e.*", f"events e WHERE e.user_id = {d.randint(1000, 10_000)} AND {d.whole_period()}"),
    )


@family
def time_range(d: Dice) -> Query:
    return d.events_where(d.any_range())


@family
def one_index(d: Dice) -> Query:
    return d.events_where(f"{d.btree()} AND {d.during()}")


@family
def no_index(d: Dice) -> Query:
    return d.events_where(f"{d.unindexed()} AND {d.report_range()}")


@family
def dated_value(d: Dice) -> Query:
    """The frequency of these values differs between old and new rows."""
    condition = d.pick(f"e.tenant = {data.FORMER_TENANT}", "e.kind = 'legacy'", "e.kind = 'beta'", "e.user_id IS NULL", "e.tags @> '{v1}'")
    if d.random() < 0.2:
        return d.orders_where(f"o.state = '{d.pick('imported', 'open')}'")
    return d.events_where(f"{condition} AND {d.during()}")


@family
def newest(d: Dice) -> Query:
    condition = d.pick(d.tenant(), d.tenant(), d.device(), d.user(), d.unindexed(), "true")
    order = d.pick("e.ts DESC", "e.ts DESC", "e.id DESC", "e.ts")
    return Query("e.*", f"events e WHERE {condition} AND {d.during(whole=0.8)}", f"ORDER BY {order} LIMIT {d.pick(1, 20, 50, 500)}")


@family
def extremes(d: Dice) -> Query:
    source = f"events e WHERE {d.pick(d.btree(), d.device(), 'true')} AND {d.during()}"
    return d.pick(Query("min(e.ts), max(e.ts)", source), Query("max(e.id)", source), Query("1", source, outer="SELECT EXISTS ({})"))


@family
def deep_offset(d: Dice) -> Query:
    condition, share = d.pick(("true", 0.3), ("true", 0.3), ("e.tenant = 2", 0.05), ("e.device = 3", 0.02))
    offset = 25 * d.rank(int(d.events * share * (0.1 if d.period == "hot" else 1)) // 25)
    rest = f"ORDER BY {d.pick('e.id', 'e.ts', 'e.ts DESC')} LIMIT 25 OFFSET {offset}"
    return Query(d.pick("e.*", "e.id, e.ts, e.kind"), f"events e WHERE {condition} AND {d.whole_period()}", rest)


@family
def series(d: Dice) -> Query:
    unit, condition = d.pick(("day", d.device()), ("month", d.tenant()), ("week", d.btree()))
    return Query(f"date_trunc('{unit}', e.ts), count(*), avg(e.value)", f"events e WHERE {condition} AND {d.during()}", "GROUP BY 1 ORDER BY 1")


@family
def dashboard(d: Dice) -> Query:
    source = f"events e WHERE {d.report_range()}"
    return d.pick(
        Query("date_trunc('hour', e.ts), count(*), avg(e.value)", source, "GROUP BY 1 ORDER BY 1 LIMIT 200"),
        Query("e.kind, count(*), count(*) FILTER (WHERE e.status >= 500)", source, "GROUP BY 1"),
        Query("e.device, sum(e.duration_ms)", source, "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10"),
        Query("e.tenant, count(DISTINCT e.user_id)", source, "GROUP BY 1"),
    )


@family
def either(d: Dice) -> Query:
    arms = [d.device(), d.user(), d.btree(), f"e.id = {d.row(d.events)}", f"{d.tenant()} AND {d.user()}", d.tags(), d.props()]
    return d.events_where(f"({' OR '.join(d.sample(arms, d.pick(2, 2, 3)))}) AND {d.during(whole=0.7)}")


@family
def several_indexes(d: Dice) -> Query:
    conditions = [d.tenant(), f"e.device = {d.rank(100)}", f"e.user_id = {d.rank(100)}", d.tags(), d.props()]
    return d.events_where(f"{' AND '.join(d.sample(conditions, d.pick(2, 2, 2, 3)))} AND {d.during(whole=0.8)}")


@family
def gin_array(d: Dice) -> Query:
    return d.events_where(f"{d.tags()} AND {d.during(whole=0.7)}")


@family
def gin_jsonb(d: Dice) -> Query:
    if d.random() < 0.6:
        return d.events_where(f"{d.props()} AND {d.during(whole=0.7)}")
    one, other = (f"option{d.rank(data.TAGS)}" for _ in range(2))
    return d.orders_where(d.pick(f"o.details ? '{one}'", f"o.details ?| '{{{one},{other}}}'", f"""o.details @> '{{"{one}": true, "country": "DE"}}'"""))


@family
def gin_text(d: Dice) -> Query:
    search = d.pick(d.word(), d.word(), f"{d.word()} & {data.word(d.rank(10))}", f"{d.word()} | {d.word()}", f"{d.word()[:4]}:*")
    return d.orders_where(f"to_tsvector('english', o.note) @@ to_tsquery('english', '{search}')")


@family
def gin_trigram(d: Dice) -> Query:
    search = d.pick(f"LIKE '%{d.word()}%'", f"ILIKE '%{d.word().upper()[1:]}%'", f"LIKE '{d.word()}%'", f"~ '({d.word()}|{d.word()})$'")
    return d.events_where(f"e.message {search} AND {d.during(whole=0.7)}")


@family
def join_report(d: Dice) -> Query:
    devices, tenants = "JOIN devices d ON d.id = e.device", "JOIN tenants t ON t.id = e.tenant"
    return d.pick(
        Query("d.site, count(*), avg(e.value)", f"events e {devices} WHERE {d.report_range()}", "GROUP BY 1"),
        Query("t.plan, d.model, sum(e.duration_ms)", f"events e {devices} {tenants} WHERE {d.unindexed()} AND {d.report_range()}", "GROUP BY 1, 2"),
        Query("u.country, count(*)", f"events e LEFT JOIN users u ON u.id = e.user_id WHERE {d.btree()} AND {d.during()}", "GROUP BY 1"),
    )


@family
def join_filter(d: Dice) -> Query:
    """The condition is on the small table, so the planner cannot know whether it selects common keys."""
    join = d.pick(
        f"users u ON u.id = e.user_id WHERE u.email = 'user{d.rank(data.USERS)}@example.com'",
        f"devices d ON d.id = e.device WHERE d.site = {d.rank(data.SITES)}",
        f"devices d ON d.id = e.device WHERE d.id <= {d.rank(20)}",
        f"tenants t ON t.id = e.tenant WHERE t.name = 'tenant {d.rank(data.FORMER_TENANT)}'",
    )
    source = f"events e JOIN {join} AND {d.during()}"
    return d.pick(Query("e.kind, count(*), avg(e.value)", source, "GROUP BY 1"), Query("e.id, e.ts, e.message", source, "ORDER BY e.ts DESC LIMIT 50"))


@family
def join_large(d: Dice) -> Query:
    condition = d.pick(d.user("o"), f"o.product = {d.rank(data.PRODUCTS)}", d.device(), d.any_range(), d.report_range("o"))
    source = f"orders o JOIN events e ON e.id = o.event_id WHERE {condition} AND {d.whole_period()} AND {d.whole_period('o')}"
    return d.pick(Query("e.kind, count(*), sum(o.total)", source, "GROUP BY 1"), Query("o.id, o.total, e.props", source, "ORDER BY o.ts DESC LIMIT 30"))


@family
def subquery(d: Dice) -> Query:
    of_device, site = f"FROM events e WHERE e.device = d.id AND {d.during()}", f"d.site = {d.rank(data.SITES)}"
    has_order = f"EXISTS (SELECT FROM orders o WHERE o.event_id = e.id AND {d.whole_period('o')})"
    return d.pick(
        Query("d.id, last.*", f"devices d, LATERAL (SELECT e.ts, e.value {of_device} ORDER BY e.ts DESC LIMIT {d.pick(1, 3)}) last WHERE {site}"),
        Query("count(*)", f"devices d WHERE {site} AND {d.pick('', 'NOT ')}EXISTS (SELECT {of_device})"),
        Query("count(*), sum(e.value)", f"events e WHERE {d.btree()} AND {d.during()} AND {d.pick('', 'NOT ')}{has_order}"),
    )


@family
def array_report(d: Dice) -> Query:
    return d.pick(
        Query("tag, count(*)", f"events e, unnest(e.tags) AS tag WHERE {d.report_range()}", "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20"),
        Query("unnest(e.tags), count(*)", f"events e WHERE {d.report_range()}", "GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20"),
        Query("count(*)", f"events e WHERE 'tag{d.rank(data.TAGS)}' = ANY (e.tags) AND {d.report_range()}"),
    )


@family
def numeric_report(d: Dice) -> Query:
    source = f"events e WHERE {d.report_range()}"
    return d.pick(Query("sum(e.amount)", source), Query("e.kind, e.status, count(*), avg(e.amount)", source, "GROUP BY ROLLUP (1, 2)"))


@family
def nested_report(d: Dice) -> Query:
    having = f"GROUP BY 1 HAVING bool_or(e.kind = 'view') AND bool_or({d.unindexed()})"
    funnel = Query("e.user_id", f"events e WHERE {d.report_range()}", having, "SELECT count(*) FROM ({}) AS s")
    step = "e.value - lag(e.value) OVER (PARTITION BY e.device ORDER BY e.ts) AS step"
    return d.pick(funnel, funnel, Query(step, f"events e WHERE {d.btree()} AND {d.during()}", outer="SELECT max(step) FROM ({}) AS s"))


@family
def batched_delete(d: Dice) -> Query:
    source = f"events e WHERE {d.pick('true', d.tenant(), d.device())} AND {d.during()}"
    outer = f"DELETE FROM events WHERE {d.whole_period('events')} AND id IN ({{}}) RETURNING id"
    return Query("e.id", source, f"ORDER BY {d.pick('e.id', 'e.ts')} LIMIT {d.pick(10, 100, 1000)}", outer)


def without_empty_conditions(sql: str) -> str:
    return sql.replace(" AND true", "").replace("WHERE true AND", "WHERE").replace(" WHERE true", "")


def generate(seed: int, count: int, events: int) -> list[Statement]:
    """The families take turns. The writes come last, because they leave dead rows although they are rolled back."""
    statements = []
    for position in range(count):
        number, turn = divmod(position, len(FAMILIES))
        name, period = list(FAMILIES)[turn], PERIODS[(number + turn) % len(PERIODS)]
        query = FAMILIES[name](Dice(f"{seed}/{name}/{number}", period, events))
        sql = query.outer.format(f"SELECT {query.columns} FROM {query.source} {query.rest}".strip())
        is_ordered = "ORDER BY" in query.rest and query.outer == "{}"
        statements.append(Statement(f"{name}/{number}", name, period, without_empty_conditions(sql), without_empty_conditions(query.source), is_ordered))
    return sorted(statements, key=lambda statement: statement.is_write)
