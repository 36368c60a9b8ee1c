"""The ways in which shapes.py wraps a statement, and the statements for which each is valid.

A wrapper changes the statement's text, or what its names mean: the schema `{wrapped}` precedes the schema `{layout}` in the
search path, so a view or a foreign table there takes the place of the table with the same name.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from shapes_statements import LIMIT, Source
from shapes_tables import Suite
from workload.client import PARAMETER

PAGE_ROWS = 100
CHANGED_ROWS = 200
# The value of app.hidden. A policy hides the rows that have this number.
HIDDEN = 2


@dataclass(frozen=True)
class Script:
    """What one run of a case sends. Only `timed` is timed, and the answers of all steps are compared."""

    timed: tuple[str, ...]
    before: tuple[str, ...] = ()
    after: tuple[str, ...] = ()
    # The owner runs these once for the case. They can have the fields {query}, {columns}, {body} and {types}.
    objects: tuple[str, ...] = ()
    # The objects contain the first run's parameters, so all runs use those.
    has_fixed_parameters: bool = False
    # The run is a transaction with this end.
    end: str | None = None
    # The steps return the original query's rows, so that query says whether their order matters.
    returns_query: bool = False


@dataclass(frozen=True)
class Wrapper:
    name: str
    description: str
    applies: Callable[[Source], object]
    script: Callable[[Source], Script] = lambda source: Script(source.steps)
    # The owner runs these before all cases of the wrapper, and `undo` after them. The schema {wrapped} is dropped anyway.
    setup: Callable[[Suite], list[str]] = lambda suite: []
    undo: Callable[[Suite], list[str]] = lambda suite: []
    as_owner: bool = False
    # The wrapper that does the same work in the plainest way. If that is not valid for a statement, it is "alone".
    reference: str | None = "alone"


RESULT_TABLE = "CREATE TABLE wrapped_rows ({columns}) AS {query} WITH NO DATA"
RESULT_VIEW = "CREATE VIEW wrapped_query ({columns}) AS {query}"
DROP_OBJECTS = "DROP TABLE IF EXISTS wrapped_rows CASCADE; DROP VIEW IF EXISTS wrapped_query; DROP FOREIGN TABLE IF EXISTS {remote}.wrapped_query"


def cursor(source: Source) -> Script:
    return Script((f"DECLARE rows CURSOR FOR {source.sql}", "FETCH ALL FROM rows", "CLOSE rows"), end="COMMIT", returns_query=True)


def can_gain_limit(source: Source) -> bool:
    return source.is_query and source.is_ordered and not source.limit and "OFFSET" not in source.sql


def has_page(source: Source) -> bool:
    return can_gain_limit(source) or bool(source.is_query and source.limit)


def limited(source: Source) -> Script:
    return Script((f"{source.sql} LIMIT {PAGE_ROWS}",))


def page(source: Source) -> Script:
    """A query with a LIMIT and no ORDER BY is a lookup, which returns fewer rows than that."""
    steps = f"DECLARE rows CURSOR FOR {LIMIT.sub('', source.sql)}", f"FETCH {source.limit or PAGE_ROWS} FROM rows", "CLOSE rows"
    return Script(steps, end="COMMIT", returns_query=True)


def function(language: str, body: str) -> Callable[[Source], Script]:
    """The statement's parameters become arguments. The function is volatile, which is the default."""

    def script(source: Source) -> Script:
        arguments = ", ".join(found[0] for found in PARAMETER.finditer(source.sql))
        definition = f"CREATE FUNCTION wrapped_function({{types}}) RETURNS SETOF wrapped_rows LANGUAGE {language} AS $body$ {body} $body$"
        return Script((f"SELECT * FROM wrapped_function({arguments})",), objects=(RESULT_TABLE, definition), returns_query=True)

    return script


def view(source: Source) -> Script:
    return Script(("SELECT * FROM wrapped_query",), objects=(RESULT_VIEW,), has_fixed_parameters=True, returns_query=True)


def insert(source: Source) -> Script:
    return Script((f"INSERT INTO wrapped_rows {source.sql}",), after=("TABLE wrapped_rows",), objects=(RESULT_TABLE,), end="ROLLBACK")


def foreign_view(source: Source) -> Script:
    imported = "IMPORT FOREIGN SCHEMA {wrapped} LIMIT TO (wrapped_query) FROM SERVER {layout} INTO {remote}"
    return Script(("SELECT * FROM {remote}.wrapped_query",), objects=(RESULT_VIEW, imported), has_fixed_parameters=True, returns_query=True)


def foreign_tables(suite: Suite) -> list[str]:
    names = ", ".join([*suite.large, *suite.small])
    return [f"IMPORT FOREIGN SCHEMA {schema} LIMIT TO ({names}) FROM SERVER {{layout}} INTO {{wrapped}}" for schema in ("{layout}", "public")]


def works_remotely(source: Source) -> bool:
    """A remote session has neither the local settings nor the search path that these functions need."""
    return source.is_read and not source.prelude and source.name not in ("function_sql_lookup", "function_sql_table")


def table_views(suite: Suite) -> list[str]:
    return [f"CREATE VIEW {name} AS SELECT * FROM {{layout}}.{name}" for name in suite.large]


def subquery_views(suite: Suite) -> list[str]:
    views = []
    for name, table in suite.large.items():
        other = next(other for other in suite.large if other not in (name, "telemetry", "invoices"))
        few_cold_ids = f"SELECT id FROM {{layout}}.{other} WHERE id < 200 AND id % 50 = 5"
        views.append(f"CREATE VIEW {name} AS SELECT * FROM {{layout}}.{name} WHERE {table.number} NOT IN ({few_cold_ids})")
    return views


def copies(suite: Suite, kind: str, prefix: str) -> list[str]:
    statement = "CREATE {0} {1}{2} AS TABLE {2}; CREATE UNIQUE INDEX ON {1}{2} ({3}); ANALYZE {1}{2}"
    return [statement.format(kind, prefix, name, key) for name, key in suite.small.items()]


def joined_views(kind: str) -> Callable[[Suite], list[str]]:
    def setup(suite: Suite) -> list[str]:
        statement = "CREATE VIEW {0} AS SELECT t.* FROM {{layout}}.{0} AS t JOIN joined_{1} AS d ON {2}"
        return copies(suite, kind, "joined_") + [statement.format(name, *table.join) for name, table in suite.large.items() if table.join]

    return setup


def can_gain_join(source: Source) -> bool:
    return source.is_read and not source.small and any(source.suite.large[name].join for name in source.large)


def without_own_policy(suite: Suite) -> list[str]:
    return [name for name in suite.large if name != "invoices"]


def add_policies(suite: Suite) -> list[str]:
    statement = "ALTER TABLE {0} ENABLE ROW LEVEL SECURITY; CREATE POLICY hide ON {0} USING ({1} <> current_setting('app.hidden')::integer)"
    return [statement.format(name, suite.large[name].number) for name in without_own_policy(suite)]


def drop_policies(suite: Suite) -> list[str]:
    return [f"DROP POLICY hide ON {name}; ALTER TABLE {name} DISABLE ROW LEVEL SECURITY" for name in without_own_policy(suite)]


def after_changes(alters: bool, updates: bool, inner: Callable[[Source], Script] = lambda source: Script(source.steps)) -> Callable[[Source], Script]:
    def script(source: Source) -> Script:
        before = [f"ALTER TABLE {name} ADD added integer" for name in source.large if alters]
        for name in source.large if updates else ():
            table = source.suite.large[name]
            before.append(f"UPDATE {name} SET {table.change} WHERE {table.age} IN (SELECT {table.age} FROM {name} ORDER BY 1 LIMIT {CHANGED_ROWS})")
        return replace(inner(source), before=tuple(before), end="ROLLBACK")

    return script


def always(source: Source) -> bool:
    return True


def is_query(source: Source) -> bool:
    return source.is_query


def has_no_own_policy(source: Source) -> bool:
    return not source.prelude


# A reference precedes the wrappers that are compared with it.
ALL = [
    Wrapper("alone", "the statement itself", always, reference=None),
    Wrapper("primary_key", "grouped only by a primary key, as ORMs do", lambda s: s.by_key, lambda s: Script((s.by_key,))),
    Wrapper("limit", f"with LIMIT {PAGE_ROWS}, if it has an order and no limit", can_gain_limit, limited, reference=None),
    Wrapper("page", "the first page of a cursor, which replaces the LIMIT", has_page, page, reference="limit"),
    Wrapper("cursor", "all rows of a cursor", is_query, cursor),
    Wrapper("view", "as the query of a view", is_query, view),
    Wrapper("table_views", "on a view of each table", always, setup=table_views),
    Wrapper("function", "in a PL/pgSQL function", is_query, function("plpgsql", "BEGIN RETURN QUERY {body}; END")),
    Wrapper("sql_function", "in an SQL function", is_query, function("sql", "{body}")),
    Wrapper("fdw", "on foreign tables of postgres_fdw, unless it is a report", lambda s: works_remotely(s) and not s.is_report, setup=foreign_tables),
    Wrapper("fdw_view", "a report as a view that postgres_fdw reads", lambda s: works_remotely(s) and s.is_report, foreign_view),
    Wrapper("insert", "in INSERT … SELECT", is_query, insert),
    Wrapper("policy", "under a policy that compares a column with a setting", has_no_own_policy, setup=add_policies, undo=drop_policies, reference=None),
    Wrapper("bypassed", "by the owner, who bypasses that policy", has_no_own_policy, setup=add_policies, undo=drop_policies, as_owner=True),
    Wrapper("matview", "with materialized views in place of its small tables", lambda s: s.is_read and s.small,
            setup=lambda suite: copies(suite, "MATERIALIZED VIEW", "")),
    Wrapper("table_join", "with a join to a small table, if it has none", can_gain_join, setup=joined_views("TABLE"), reference=None),
    Wrapper("matview_join", "with that join to a materialized view", can_gain_join, setup=joined_views("MATERIALIZED VIEW"), reference="table_join"),
    Wrapper("subquery", "with NOT IN and a subquery on another table of the same kind", always, setup=subquery_views, reference=None),
    Wrapper("altered", "in a transaction that has added a column", always, after_changes(alters=True, updates=False), as_owner=True),
    Wrapper("changed", f"in a transaction that has updated the {CHANGED_ROWS} oldest rows", always, after_changes(alters=False, updates=True)),
    Wrapper("migrated", "in a transaction that has done both", always, after_changes(alters=True, updates=True), as_owner=True),
    Wrapper("altered_page", "the first page of a cursor, in a transaction that has added a column", has_page,
            after_changes(alters=True, updates=False, inner=page), as_owner=True, reference="limit"),
]  # fmt: skip
WRAPPERS = {wrapper.name: wrapper for wrapper in ALL}
