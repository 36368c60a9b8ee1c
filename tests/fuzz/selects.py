"""Random queries. Any query can be a subquery in any position, and can refer to the queries around it.

Results are deterministic by construction. Whatever depends on an order (LIMIT, DISTINCT ON, row_number, ROWS frames) gets an
order in which only indistinguishable rows tie, and a scalar subquery has at most one row whenever it is evaluated.
"""

from __future__ import annotations

import copy
import itertools
import random
from dataclasses import dataclass, field, replace

from calls import Calls
from dataset import FORBIDDEN, LARGE_TABLES, SMALL_TABLES, Table
from expressions import PARTIAL, WORDS, Column, Expressions, Scope
from tree import Node, Query, Sql, listed, optional
from values import LIST_LIMIT, ROW_LIMITS, near

DIRECTIONS = ["", "", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
JOINS = {"JOIN": 8, "LEFT JOIN": 8, "RIGHT JOIN": 2, "FULL JOIN": 2, "CROSS JOIN": 2}
SET_OPERATIONS = {"UNION ALL": 5, "UNION": 3, "EXCEPT": 2, "EXCEPT ALL": 2, "INTERSECT": 1, "INTERSECT ALL": 2}
PEER_FRAMES = [*[""] * 4, " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", " RANGE CURRENT ROW"]
PEER_FRAMES += [" GROUPS 1 PRECEDING EXCLUDE GROUP", " RANGE UNBOUNDED PRECEDING EXCLUDE TIES"]
# The bounds of RANGE and GROUPS frames, and the offsets for each type of sort key.
OFFSET_FRAMES = [
    "{0} PRECEDING", "BETWEEN {0} PRECEDING AND {1} FOLLOWING", "BETWEEN {0} PRECEDING AND {1} PRECEDING", "BETWEEN {0} FOLLOWING AND {1} FOLLOWING",
    "BETWEEN UNBOUNDED PRECEDING AND {0} PRECEDING", "BETWEEN {0} FOLLOWING AND UNBOUNDED FOLLOWING", "BETWEEN CURRENT ROW AND {0} FOLLOWING",
]  # fmt: skip
COUNTS, DURATIONS = ["0", "1", "1", "2", "100"], ["'0 sec'", "'36 hours'", "'60 days'", "'9000 hours'", "'1 month'"]
OFFSETS = dict.fromkeys(["small", "int", "bigint", "numeric", "float"], COUNTS) | dict.fromkeys(["date", "timestamp", "timestamptz"], DURATIONS)
RANKINGS = {"bigint": ["rank()", "dense_rank()"], "double": ["percent_rank()", "cume_dist()"]}
POSITIONAL = ["lag(<T>)", "lead(<T>, <k>)", "lag(<T>, <k>, <T>)", "lead(<T>, 1, <=T>)", "first_value(<T>)", "last_value(<T>)", "nth_value(<T>, <k>)"]
# Set-returning functions by the type of their result.
EXPANSIONS = [
    ("text", "string_to_table(<text>, 'b')"), ("text", "jsonb_object_keys(CASE WHEN jsonb_typeof(<jsonb1>) = 'object' THEN <jsonb1> END)"),
    ("small", "unnest(<ints>)"), ("text", "unnest(<texts>)"),
    ("jsonb", "jsonb_array_elements(CASE WHEN jsonb_typeof(<jsonb1>) = 'array' THEN <jsonb1> END)"),
    ("text", "jsonb_array_elements_text(CASE WHEN jsonb_typeof(<jsonb1>) = 'array' THEN <jsonb1> END)"),
]  # fmt: skip
ROW_FRAMES = ["UNBOUNDED PRECEDING", "2 PRECEDING", "BETWEEN 1 PRECEDING AND 1 FOLLOWING", "BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING"]
# Most faults need two or three features together, so each statement uses a few of these much more often than the others.
FEATURES = ["with", "set", "filtered", "lateral", "sublink", "window", "single", "distinct", "limit", "nulls"]
SETTINGS = {
    "SET TimeZone = 'America/New_York'": 0.1,
    "SET work_mem = '64kB'": 0.03,
    "SET coldfront.whole_queries = off": 0.02,
    "BEGIN ISOLATION LEVEL REPEATABLE READ": 0.04,
}


@dataclass
class Select:
    """A query whose columns are named c0, c1 and so on. A view or CTE also has a name."""

    sql: Node
    kinds: list[str]
    ordered: bool = False
    name: str = ""


@dataclass
class Source:
    """An item of FROM."""

    sql: Sql
    columns: list[Column]
    # Rows that agree in these expressions agree in all columns. If `unique`, no two rows do.
    key: list[Sql]
    unique: bool = False
    # Keys that only hold until an outer join adds NULLs.
    nullable_keys: list[list[Sql]] = field(default_factory=list)


def select_list(items: list[Sql]) -> Node:
    return listed(Node(item, f" AS c{at}") for at, item in enumerate(items))


class Selects(Expressions):
    """Generates one statement or view."""

    def __init__(self, dice: random.Random, calls: Calls, views: list[Select], is_view: bool = False):
        super().__init__(dice, calls, parameters=not is_view)
        self.views, self.is_view = views, is_view
        self.numbers = itertools.count(1)
        # Each join, subquery and set operation uses up one unit.
        self.budget = dice.choice([0, 1]) if is_view else self.weighted({0: 10, 1: 32, 2: 30, 3: 17, 4: 8, 6: 3})
        self.is_large = not is_view and self.chance(0.015)
        self.tables: list[Table] = []
        self.features = dice.sample(FEATURES, dice.choice([2, 3] if self.is_plain else [0, 1, 2]))

    def share(self, feature: str, usual: float) -> float:
        return 0.7 if feature in self.features else usual

    def spend(self, probability: float = 1) -> bool:
        if self.budget <= 0 or not self.chance(probability):
            return False
        self.budget -= 1
        return True

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    # --- FROM

    def table(self, table: Table | None = None) -> Source:
        if not table:
            choices = SMALL_TABLES if self.is_view else [*SMALL_TABLES, FORBIDDEN]
            if self.is_large and not any(used in LARGE_TABLES for used in self.tables):
                choices = LARGE_TABLES
            elif self.chance(self.share("nulls", 0) / 2):
                choices = [choice for choice in SMALL_TABLES if choice.nulls > 0.5 or not choice.rows]
            elif self.tables and self.chance(0.2):
                choices = self.tables
            if self.budget <= 0 and not any(used.is_cold for used in self.tables):
                choices = [choice for choice in choices if choice.is_cold] or SMALL_TABLES[:1]
            [table] = self.dice.choices(choices, [choice.weight for choice in choices])
        self.tables.append(table)
        alias = self.name("t")
        columns = [Column(f"{alias}.{name}", kind) for name, (kind, _) in table.columns.items()]
        # Arithmetic on a smallint would overflow before the guards for an integer apply.
        columns = [Column(Node(column.sql, "::int"), "int") if column.sql.endswith(".i2") else column for column in columns]
        if self.has_user_calls and "q" in table.columns:
            # These show which of two equal values a row has. That is only defined for the columns of a table.
            columns.append(Column(Node(f"public.shown({alias}.q)"), "text"))
        return Source(Node(Node(table.name, simpler=["plain"]), f" {alias}"), columns, [f"{alias}.id"], True, [[f"{alias}.u"]])

    def derived(self, sql: Sql, kinds: list[str], rename: bool = False) -> Source:
        alias = self.name("x")
        columns = [Column(f"{alias}.c{at}", kind) for at, kind in enumerate(kinds)]
        names = f"({', '.join(f'c{at}' for at in range(len(kinds)))})" if rename else ""
        return Source(Node(sql, f" {alias}{names}"), columns, [column.sql for column in columns])

    def named(self, select: Select) -> Source:
        # Shrinking changes nodes in place, and a view outlives the statement.
        body = copy.deepcopy(select.sql) if select in self.views else select.sql
        return self.derived(Node(select.name, simpler=[Node("(", body, ")")]), select.kinds)

    def tableless(self, scope: Scope) -> Source:
        scope, kinds = replace(scope, subqueries=False), ["small", self.element_kind()]
        match self.dice.randrange(4):
            case 0:
                end = str(near(self.dice, self.dice.choice(ROW_LIMITS[:4]))) if self.is_large else Node(self.leaf("small", scope), " % 6")
                return self.derived(Node("generate_series(1, ", end, ")"), ["int" if self.is_large else "small"], rename=True)
            case 1:
                return self.derived(Node("unnest(", self.array(kinds[1]), ")"), kinds[1:], rename=True)
            case 2:
                return self.derived(Node("(SELECT ", select_list([self.expression(kind, scope) for kind in kinds]), ")"), kinds)
        rows = [Node("(", listed(self.leaf(kind, scope) for kind in kinds), ")") for _ in range(self.dice.randint(1, 4))]
        return self.derived(Node("(VALUES ", listed(rows), ")"), kinds, rename=True)

    def expansion(self, scope: Scope) -> tuple[str, Node]:
        kind, template = self.dice.choice(EXPANSIONS)
        return kind, self.fill(template, replace(scope, subqueries=False), 0)

    def expanded(self, scope: Scope) -> Source:
        """Returns a subquery with a set-returning function in its select list."""
        source = self.table()
        rows = replace(scope, columns=source.columns)
        (kind, call), other = self.expansion(rows), self.dice.choice(source.columns)
        items = select_list([self.leaf("small", rows), other.sql, call])
        return self.derived(Node("(SELECT ", items, " FROM ", source.sql, self.where(rows), ")"), ["small", other.kind, kind])

    def item(self, scope: Scope) -> Source:
        if scope.ctes and self.chance(0.65):
            return self.named(self.dice.choice(scope.ctes))
        if self.spend(0.1 if {"sublink", "lateral"} & set(self.features) else 0.3):
            inner = self.query(scope)
            return self.derived(Node("(", inner.sql, ")"), inner.kinds)
        if self.views and self.spend(0.08):
            return self.named(self.dice.choice(self.views))
        if self.chance(0.03):
            return self.expanded(scope)
        return self.tableless(scope) if self.tables and self.chance(0.07) else self.table()

    def source(self, scope: Scope) -> Source:
        left = self.item(scope)
        while self.spend(0.1 if "sublink" in self.features else self.share("lateral", 0.33)):
            left = self.join(left, scope)
        return left

    def join(self, left: Source, scope: Scope) -> Source:
        join = self.weighted(JOINS)
        is_lateral = join not in ("RIGHT JOIN", "FULL JOIN") and self.chance(self.share("lateral", 0.25))
        inside = replace(scope, columns=left.columns).nested()
        if is_lateral and self.chance(0.1):
            right = self.tableless(inside)
        elif is_lateral and self.chance(0.15):
            kind, call = self.expansion(Scope(left.columns))
            right = self.derived(call, [kind], rename=True)
        elif is_lateral:
            inner = self.query(inside)
            right = self.derived(Node("(", inner.sql, ")"), inner.kinds)
        elif self.spend(0.1):
            right = self.join(self.item(scope), scope)
            right.sql = Node("(", right.sql, ")", simpler=right.sql.simpler)
        else:
            right = self.item(scope)
        both = replace(scope, columns=left.columns + right.columns)
        if join == "CROSS JOIN":
            condition = ""
        elif join == "FULL JOIN":
            # PostgreSQL needs an equality for a full join.
            sides = [self.column("small", side.columns) for side in (left, right)]
            condition = Node(" ON ", listed(sides, " = "), self.conjunct(both, 0.2)) if all(sides) else " ON true"
        elif is_lateral and self.chance(0.75):
            condition = Node(" ON true", self.conjunct(both, 0.2))
        else:
            condition = Node(" ON ", self.comparison(left.columns, right.columns), self.conjunct(both, 0.25, self.dice.choice(["AND", "AND", "OR"])))
        sql = Node(left.sql, f" {join} ", "LATERAL " * is_lateral, right.sql, condition, simpler=[left.sql, right.sql])
        return Source(sql, both.columns, left.key + right.key, left.unique and right.unique)

    # --- clauses

    def conjunct(self, scope: Scope, probability: float, word: str = "AND") -> Sql:
        return optional(f" {word} ", self.expression("bool", scope)) if self.chance(probability) else ""

    def where(self, scope: Scope) -> Sql:
        if scope.outer and self.chance(0.7):
            return optional(" WHERE ", self.comparison(scope.columns, scope.outer), self.conjunct(scope, 0.25, self.dice.choice(["AND", "AND", "OR"])))
        return self.conjunct(scope, 0.2 if self.is_plain and self.budget <= 0 else 0.5, "WHERE")

    def sort_keys(self, keys: list[Sql]) -> Node:
        return listed(Node(key, optional(self.dice.choice(DIRECTIONS))) for key in keys)

    def positions(self, kinds: list[str]) -> list[str]:
        return [str(at + 1) for at in self.dice.sample(range(len(kinds)), len(kinds))]

    def keys(self, scope: Scope, count: int) -> list[Column]:
        """Returns expressions to group, partition or sort by. Some of them may be equal."""
        keys = []
        for _ in range(count):
            kind = self.kind(scope)
            if keys and self.chance(0.1):
                keys.append(self.dice.choice(keys))
            else:
                is_column = self.chance(0.4 if self.has_user_calls else 0.75)
                keys.append(Column((is_column and self.column(kind, scope.columns)) or self.expression(kind, scope), kind))
        return keys

    def row_count(self, scope: Scope, usual: list[int]) -> Sql:
        if self.chance(0.12):
            value = self.column("small", scope.outer) or self.subquery("small", scope)
            if value:
                return Node("abs(", value, ")", simpler=["1"])
        if self.is_large or self.chance(0.06):
            usual = [*usual[:2], near(self.dice, LIST_LIMIT), *(near(self.dice, limit) for limit in ROW_LIMITS), 1_000_000, 2**31 - 1, "NULL"]
        return self.parameter(self.dice.choice(["int", "bigint"]), lambda: str(self.dice.choice(usual)))

    def limit(self, scope: Scope, probability: float) -> Sql:
        if not self.chance(probability):
            return ""
        limit = optional(" LIMIT ", self.row_count(scope, [1, 2, 3, 1, 2, 3, 5, 5, 10, 0])) if self.chance(0.85) else ""
        return Node(limit, optional(" OFFSET ", self.row_count(scope, [1, 0, 1, 2])) if not limit or self.chance(0.25) else "")

    def order(self, scope: Scope, keys: list[Sql], required: bool) -> Sql:
        if not required and not self.chance(self.share("limit", 0.1 if scope.outer else 0.2)):
            return ""
        if not required and self.exotic and self.chance(0.2):
            return optional(" ORDER BY ", self.sort_keys(keys[:1]), " FETCH FIRST 2 ROWS WITH TIES")
        return Node(" ORDER BY ", self.sort_keys(keys), self.limit(scope, 0.35 if required else 0.8), simpler=[] if required else [""])

    def group(self, rows: Scope, is_single: bool) -> tuple[Sql, Scope, list[Sql]]:
        """Returns GROUP BY and HAVING, the scope of the select list, and the expressions that identify a group, if any do."""
        keys = [] if is_single else self.keys(rows, self.dice.choice([1, 1, 2, 2, 3]))
        terms, has_sets = [key.sql for key in keys], bool(keys) and self.chance(0.25)
        clause = listed(terms)
        if has_sets:
            sets = [terms] + [self.dice.sample(terms, self.dice.randrange(len(terms))) for _ in range(self.dice.randint(1, 2))]
            explicit = Node("GROUPING SETS (", listed(Node("(", listed(one), ")") for one in sets))
            clause = Node(self.dice.choice([Node("ROLLUP (", clause), Node("CUBE (", clause), explicit]), ")", simpler=[clause])
        local = [column.sql for column in rows.columns if column.sql in terms]

        def computed(kind: str) -> Sql | None:
            if has_sets and local and kind == "small" and self.chance(0.4):
                return Node("GROUPING(", listed(local), ")")
            return self.aggregate(kind, rows)

        groups = replace(rows, columns=keys, computed=computed)
        return Node(Node(" GROUP BY ", clause) if keys else "", self.conjunct(groups, 0.2, "HAVING")), groups, [] if has_sets else terms

    def windows(self, rows: Scope, source: Source | None) -> Scope:
        """Returns a scope with window functions. Those that depend on the order of peers need the key of a source."""
        keys = self.keys(rows, 3)
        pool = [key.sql for key in keys]
        # Two such functions could order equal rows differently, and the result would show it.
        remaining = 0 if not source else 9 if source.unique else 1

        def computed(kind: str) -> Sql | None:
            nonlocal remaining
            partition, order = (self.dice.choices(pool, k=self.dice.choice(counts)) for counts in ([0, 0, 1, 2, 2], [0, 0, 1, 2]))
            call, frame = None, self.template(PEER_FRAMES) if order else ""
            if remaining and self.chance(0.7 if kind == "bigint" else 0.4):
                remaining -= 1
                order = order[: self.dice.randrange(2)] + self.dice.choice([source.key, *source.nullable_keys])
                frame = f" ROWS {self.dice.choice(ROW_FRAMES)}"
                if kind == "bigint" and self.chance(0.75):
                    call, frame = "row_number()", ""
                elif self.chance(0.6):
                    call = self.fill(self.dice.choice(POSITIONAL + ["ntile(<k>)"] * 2 * (kind == "small")), rows, 0, variable=kind)
            elif kind in RANKINGS and self.chance(0.4):
                call = self.dice.choice(RANKINGS[kind])
            elif self.chance(0.35):
                key = self.dice.choice(keys)
                unit, offsets = ("RANGE", OFFSETS[key.kind]) if key.kind in OFFSETS and self.chance(0.7) else ("GROUPS", COUNTS)
                order, frame = [key.sql], f" {unit} " + self.dice.choice(OFFSET_FRAMES).format(*self.dice.choices(offsets, k=2))
            partitioned = optional("PARTITION BY ", listed(partition)) if partition else ""
            over = Node(" OVER (", partitioned, Node(" ORDER BY ", self.sort_keys(order)) if order else "", frame, ")")
            return Node(call, over) if call else self.aggregate(kind, rows, over)

        return replace(rows, computed=computed)

    # --- queries

    def query(self, scope: Scope, kinds: list[str] | None = None, ordered: bool = False) -> Select:
        """Returns a query with columns of these types, or of any. If `ordered`, the order of its rows is defined."""
        for feature, shape in {"with": self.with_clause, "set": self.set_operation, "sorted": self.over_sorted, "filtered": self.filtered}.items():
            if self.spend(self.share(feature, 0.05)):
                # The parts of the query get the other features.
                self.features = [other for other in self.features if other != feature]
                return shape(scope, kinds, ordered)
        return self.block(scope, kinds, ordered)

    def output_kinds(self, scope: Scope) -> list[str]:
        count = self.dice.choice([1, 1, 2, 3] if self.is_plain else [1, 2, 2, 3, 3, 4])
        return [self.dice.choice(["bigint", "bigint", "numeric", "double"]) if scope.computed and self.chance(0.5) else self.kind(scope) for _ in range(count)]

    def block(self, scope: Scope, kinds: list[str] | None, ordered: bool, shape: str | None = None) -> Select:
        source = self.source(scope)
        output = rows = replace(scope, columns=source.columns)
        where, group, group_key = self.where(rows), "", []
        shapes = {"plain": 0.1 if self.has_user_calls else 0.4, "grouped": 0.17, "single": self.share("single", 0.08), "windowed": self.share("window", 0.06)}
        shape = shape or self.weighted(shapes)
        if shape in ("grouped", "single"):
            group, output, group_key = self.group(rows, shape == "single")
        if shape == "windowed" or (group and self.chance(0.08)):
            output = self.windows(output, None if group else source)
        kinds = kinds or self.output_kinds(output) + ["bool"] * (self.budget > 0 and self.chance(self.share("sublink", 0.3)))
        items = [self.expression(kind, output) for kind in kinds]
        keys, distinct = self.positions(kinds), ""
        if self.chance(self.share("distinct", 0.06)):
            distinct = optional("DISTINCT ")
        elif shape == "plain" and self.chance(0.3):
            keys = self.dice.choice([source.key, *source.nullable_keys])
        elif group_key and self.chance(0.4):
            keys = self.dice.sample(group_key, len(group_key))
        elif self.chance(0.2):
            keys = [self.keys(output, 1)[0].sql, *keys]
        has_distinct_on = not distinct and self.chance(0.06)
        if has_distinct_on:
            keys = [self.keys(output, 1)[0].sql, *keys]
            distinct = optional("DISTINCT ON (", keys[0], ") ")
        order = self.order(scope, keys, ordered or has_distinct_on)
        return Select(Node("SELECT ", distinct, select_list(items), " FROM ", source.sql, where, group, order, is_query=True), kinds, ordered)

    def filtered(self, scope: Scope, kinds: list[str] | None, ordered: bool) -> Select:
        """Filters by an aggregate or window function of a subquery, which optimizers rewrite in many ways."""
        kinds = kinds or self.output_kinds(scope)
        inner = self.block(scope, ["bigint", *kinds], False, self.dice.choice(["windowed", "windowed", "grouped"]))
        source = self.derived(Node("(", inner.sql, ")"), inner.kinds)
        where = optional(" WHERE ", source.key[0], self.dice.choice([" = ", " <= ", " <= ", " > "]), self.row_count(scope, [1, 1, 1, 2, 3]))
        order = self.order(scope, self.positions(kinds), ordered)
        return Select(Node("SELECT ", select_list(source.key[1:]), " FROM ", source.sql, where, order, is_query=True), kinds, ordered)

    def over_sorted(self, scope: Scope, kinds: list[str] | None, ordered: bool) -> Select:
        """Relies on the order of a subquery, view or CTE. PostgreSQL keeps that order unless it joins, groups or sorts the rows."""
        candidates = [select for select in scope.ctes or self.views if select.ordered]
        if candidates and self.chance(0.4):
            source = self.named(self.dice.choice(candidates))
        else:
            inner = self.query(scope, ordered=True)
            source = self.derived(Node("(", inner.sql, ")"), inner.kinds)
        output = rows = replace(scope, columns=source.columns, subqueries=False)
        if self.chance(0.25):
            output = replace(rows, computed=lambda kind: "row_number() OVER ()" if kind == "bigint" else None)
        kinds = kinds or self.output_kinds(output)
        items = select_list([self.expression(kind, output) for kind in kinds])
        return Select(Node("SELECT ", items, " FROM ", source.sql, self.conjunct(rows, 0.25, "WHERE"), self.limit(scope, 0.6), is_query=True), kinds, True)

    def set_operation(self, scope: Scope, kinds: list[str] | None, ordered: bool) -> Select:
        operation = self.weighted(SET_OPERATIONS)
        keeps_order = ordered and operation == "UNION ALL" and self.chance(0.3)
        if not keeps_order and self.chance(0.5):
            # Branches with the same FROM have rows and subplans in common.
            source = self.source(scope)
            rows = replace(scope, columns=source.columns)
            kinds, where = kinds or self.output_kinds(rows)[:2], self.where(rows)
            branches = [Node("SELECT ", select_list([self.expression(kind, rows) for kind in kinds]), " FROM ", source.sql, where) for _ in range(2)]
        else:
            first = self.query(scope, kinds, keeps_order)
            kinds, branches = first.kinds, [first.sql, self.query(scope, first.kinds, keeps_order).sql]
        body = Node("(", branches[0], f") {operation} (", branches[1], ")", simpler=[Node("(", branch, ")") for branch in branches])
        return Select(Node(body, "" if keeps_order else self.order(scope, self.positions(kinds), ordered), is_query=True), kinds, ordered)

    def with_clause(self, scope: Scope, kinds: list[str] | None, ordered: bool) -> Select:
        definitions = []
        while not definitions or self.spend(0.2):
            # The rest of the budget is for the query that reads the CTE.
            reserved, self.budget = self.budget - self.budget // 2, self.budget // 2
            cte = replace(self.query(scope, ordered=self.chance(0.2)), name=self.name("w"))
            self.budget += reserved
            definitions.append(Node(cte.name, " AS ", optional(self.dice.choice(["", "", "MATERIALIZED ", "NOT MATERIALIZED "])), "(", cte.sql, ")"))
            scope = replace(scope, ctes=(*scope.ctes, cte))
        self.budget += self.chance(0.5)
        body = self.weighted({self.block: 7, self.set_operation: 2, self.over_sorted: 1})(scope, kinds, ordered)
        return replace(body, sql=Node(optional("WITH ", listed(definitions), " "), body.sql, is_query=True))

    def subquery(self, kind: str, scope: Scope) -> Sql | None:
        if not self.spend():
            return None
        inside = scope.nested() if self.chance(0.75) else Scope(ctes=scope.ctes)
        if kind != "bool" or self.chance(0.05):
            return self.scalar(kind, inside)
        if self.chance(0.45):
            return Node("(", self.dice.choice(WORDS["not"]), "EXISTS (", self.query(inside, ["small"]).sql, "))")
        kinds = [self.kind(scope) for _ in range(1 + (self.exotic and self.chance(0.3)))]
        left = listed(self.expression(one, scope, 0) for one in kinds)
        if len(kinds) == 1 and self.chance(0.25):
            return Node("(", left, f" {self.dice.choice(WORDS['cmp'])} ", self.scalar(kinds[0], inside), ")")
        operator = self.fill(self.template(["IN", "IN", "NOT IN", "!<op> <any>"]), scope, 0)
        return Node("((", left, ") ", operator, " (", self.query(inside, kinds).sql, "))")

    def scalar(self, kind: str, scope: Scope) -> Node:
        if self.chance(0.15):
            inner = self.query(scope, [kind]).sql
            return Node("CASE WHEN (SELECT count(*) FROM (", inner, ") counted) < 2 THEN (", inner, ") END")
        source = self.source(scope)
        rows = replace(scope, columns=source.columns)
        aggregate = self.aggregate(kind, rows) if self.chance(0.75) else None
        if aggregate:
            having, groups, _ = self.group(rows, is_single=True)
            item = Node("coalesce(", aggregate, ", ", self.expression(kind, groups), ")", simpler=[aggregate]) if self.chance(0.25) else aggregate
            return Node("(SELECT ", item, " FROM ", source.sql, self.where(rows), having, ")")
        keys = self.sort_keys(self.dice.choice([["1"], source.key, *source.nullable_keys]))
        return Node("(SELECT ", self.expression(kind, rows), " FROM ", source.sql, self.where(rows), " ORDER BY ", keys, " LIMIT 1)")

    # --- statements

    def failing(self) -> Node:
        """Returns a query that evaluates an unguarded expression for exactly the rows that it selects."""
        source = self.source(Scope())
        rows = Scope(source.columns)
        guard, value = self.partial(self.dice.choice(list(PARTIAL)), rows)
        where = Node(" WHERE ", guard) if self.chance(0.5) else self.where(rows)
        if self.chance(0.25):
            return Node("SELECT ", value, ", count(*) FROM ", source.sql, where, " GROUP BY 1")
        return Node("SELECT ", self.dice.choice([value, Node("max(", value, ")")]), " FROM ", source.sql, where)

    def modification(self) -> Node:
        target = self.table(self.dice.choice([table for table in SMALL_TABLES if table.is_cold]))
        rows = Scope(target.columns)
        returning = Node(" RETURNING ", listed(column.sql for column in target.columns[:3]))
        if self.chance(0.3):
            source = self.table()
            both = Scope(target.columns + source.columns)
            update = Node(" WHEN MATCHED", self.conjunct(both, 0.8), " THEN UPDATE SET g = ", self.expression("small", both))
            delete = optional(" WHEN NOT MATCHED BY SOURCE", self.conjunct(rows, 0.8), " THEN DELETE") if self.chance(0.5) else ""
            return Node("MERGE INTO ", target.sql, " USING ", source.sql, f" ON {target.key[0]} = {source.key[0]}", update, delete, returning)
        where = optional(" WHERE ", self.subquery("bool", rows) or self.expression("bool", rows))
        if self.chance(0.5):
            return Node("DELETE FROM ", target.sql, where, returning)
        return Node("UPDATE ", target.sql, " SET g = ", self.expression("small", rows), where, returning)

    def statement(self) -> Query:
        prelude = [setting for setting, share in SETTINGS.items() if self.chance(share)]
        executions = 1 + self.chance(0.25)
        if self.chance(0.015):
            # The transaction is rolled back.
            query, prelude, executions = Query(self.modification()), ["BEGIN"], 1
        elif self.chance(0.03):
            query = Query(self.failing(), certain_errors=True)
        else:
            select = self.query(Scope(), ordered=self.chance(0.25))
            query = Query(select.sql, select.ordered)
        if self.parameters:
            prelude.append(f"SET plan_cache_mode = force_{self.dice.choice(['custom', 'generic'])}_plan")
            query.parameter_types, *query.executions = [list(column) for column in zip(*self.parameters, strict=True)][: 1 + executions]
        return replace(query, prelude=prelude)

    def view(self, name: str) -> tuple[Select, str]:
        """Returns a view and the statement that creates it."""
        select = replace(self.query(Scope(), ordered=self.chance(0.5)), name=name)
        options = self.weighted({"": 8, " WITH (security_invoker)": 1, " WITH (security_barrier)": 1})
        return select, f"CREATE VIEW {name}{options} AS {select.sql}"
