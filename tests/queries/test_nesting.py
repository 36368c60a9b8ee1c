"""Nested expressions and queries cost about as much as on a heap table, and large flat ones are still pushed down."""

from __future__ import annotations

import itertools
import os
import re
import subprocess

import duckdb
import function_table
import psutil
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import engine_of, within
from test_functions import ORDINARY, TYPES, examples

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
DEPTH = 30
# The SQL of a form that doubles its operand is largest just below the limit, at about this depth.
BELOW_LIMIT = 7
COLUMNS = "id int, at timestamptz NOT NULL, n numeric(12, 2), any_n numeric, f float8, v text, ok bool, span interval, list int[]"
ROWS = """SELECT i, date_trunc('day', now()) - i * interval '8 days', i / 4.0, round(i / 3.0, i % 3), i / 2.0, 'v' || i, nullif(i % 3, 0) = 1,
    i * interval '1 hour', ARRAY[i, 1] FROM generate_series(1, 40) AS i"""
TABLES = ["iceberg", "by_rows", "by_partitions"]
CLAUSES = {"iceberg": "USING iceberg", "by_partitions": "PARTITION BY RANGE (at)"}
# `@` is the operand, and `#` is the level.
FORMS = {
    "id": [
        "nullif(@, 0)",
        "nullif(#, @)",
        "CASE @ WHEN 0 THEN 1 WHEN # THEN 0 ELSE id END",
        "CASE WHEN @ > # THEN id END",
        "CASE WHEN id > 2 THEN @ END",
        "coalesce(@, #)",
        "greatest(@, #)",
        "(@ + 1)",
        "list[@]",
        "(ARRAY[@, 1])[1]",
        "twice(@)",
        "length(to_char(to_timestamp(@), 'YYYY-MM-DD HH24:MI:SS Month'))",
        "(SELECT max(id) FROM t WHERE id <= @)",
        "(@ + (SELECT min(id) FROM t))",
        "(SELECT regr_slope(id + @, id)::int FROM t)",
        "(SELECT stddev(id + @)::int FROM t)",
    ],
    "(SELECT max(id) FROM t)": ["nullif(@, id)"],
    "n": ["nullif(@, #)", "greatest(@, 1, 2.5, n)", "least(@, any_n)", "coalesce(@, 1.5)", "CASE WHEN @ > 1 THEN n ELSE 0.5 END", "(@ / 2)", "(@ / n)"],
    "any_n": ["(@ + n)", "(@::text::numeric * 1)", "round(@ % 7, 1)", "abs(-@)", "CASE WHEN @ / n > 1 THEN any_n / n ELSE 2 END"],
    "f": ["nullif(@, #)", "greatest(@, f)"],
    "v": ["nullif(@, 'v#')", "replace(v, @, 'x')", "substring(@ FROM 'v[0-9]*')", "(regexp_match(@, '(v)([0-9]*)'))[1]", "lower(upper(@))"],
    "ok": [
        "(NOT @)",
        "(@ IS NOT TRUE)",
        "(@ IS NULL)",
        "(@ IS DISTINCT FROM ok)",
        "(id > # OR (id < 35 AND @))",
        "(@ IN (true, NULL))",
        "(@ = ANY (ARRAY[ok]))",
        "(@ <= ANY (ARRAY[ok, id > #, true]))",
        "(@::text LIKE ANY (ARRAY['t%', '%x']))",
        "(@::int = ANY (list))",
        "((@, id) > (false, #))",
    ],
    "(id IN (1, 2, 3))": ["nullif(@, false)"],
    "(reverse(v) = v)": ["(@ = ANY (ARRAY[ok, true]))", "(greatest(@::int::numeric, n) > 3)"],
    "at": ["(@ + span)", "date_trunc('hour', @)", "(@ + interval '1 month 1 day 1 hour')", "(at + (@ - at))", "@::date::timestamptz"],
    "span": ["(@ + span)", "(-@)", "(at - (at - @))"],
}
PLACES = {
    "filter": "SELECT count(*), sum(id) FROM t WHERE {} IS NOT NULL",
    "scan": "SELECT id FROM t WHERE {} IS NOT NULL FOR SHARE",
    "output": "SELECT id, {} AS value FROM t ORDER BY id LIMIT 100",
    "key": "SELECT count(*) FROM t GROUP BY {}",
    "argument": "SELECT count({}) FROM t",
    "order": "SELECT id FROM t ORDER BY {}, id LIMIT 100",
}
QUERIES = [
    "SELECT nullif(c, #) AS c FROM (@) AS s",
    "SELECT CASE c WHEN 0 THEN 1 WHEN # THEN 0 END AS c FROM (@) AS s",
    "SELECT max(c) AS c FROM (@) AS s GROUP BY c",
    "SELECT max(c) OVER (PARTITION BY c) AS c FROM (@) AS s",
    "SELECT DISTINCT ON (c) c + 1 AS c FROM (@) AS s",
    "SELECT DISTINCT c + 1 AS c FROM (@) AS s",
    "SELECT c + 1 AS c FROM (@) AS s ORDER BY 1 LIMIT 20",
    "SELECT c + c - c AS c FROM (@) AS s OFFSET 0",
    "(@) UNION SELECT id + # FROM t",
    "SELECT id AS c FROM t WHERE id IN (@)",
    "SELECT max(id) AS c FROM t WHERE id IN (@)",
    "SELECT id AS c FROM t WHERE EXISTS (@)",
    "SELECT c FROM (@) AS s FULL JOIN (SELECT id AS c FROM t) AS u USING (c)",
    "WITH w AS (@) SELECT a.c FROM w AS a JOIN w AS b ON a.c = b.c",
    "WITH w AS MATERIALIZED (@) SELECT c + c - c AS c FROM w",
]
LINKS = ["SELECT a.c FROM @ AS a JOIN @ AS b ON a.c = b.c", "SELECT max(c) AS c FROM @ GROUP BY c", "SELECT nullif(c, 0) AS c FROM @"]


def cap(bare, process):
    """Without the limit, a fault would take the machine's memory."""
    subprocess.run(["prlimit", f"--pid={process.pid}", f"--data={process.memory_info().data + 2**30}"], check=True, **bare.pg.run_as())


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"nesting-{os.getpid()}", fsync="off", jit="off") as bare, bare.connect() as db:
        db.execute("CREATE TYPE mood AS ENUM ('very happy', 'sad', 'NULL'); CREATE TYPE pair AS (label text, weight float8)")
        db.execute("CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE RETURN nullif($1, 0)")
        for name in "heap", *TABLES:
            db.execute(f"CREATE SCHEMA {name}; CREATE TABLE {name}.t ({COLUMNS}) {CLAUSES.get(name, '')}")
            for month in range(13) if name == "by_partitions" else ():
                bounds = [f"date_trunc('month', now()) + interval '{months} months'" for months in (-month, 1 - month)]
                db.execute(f"CREATE TABLE {name}.t_{month} PARTITION OF {name}.t FOR VALUES FROM ({bounds[0]}) TO ({bounds[1]})")
            db.execute(f"INSERT INTO {name}.t {ROWS}")
            db.execute(f"CREATE INDEX ON {name}.t (id)")
            if name.startswith("by_"):
                db.execute(f"CALL coldfront.tier_table('{name}.t', 'at', '2 months', method => '{name[3:]}')")
                db.execute(f"CALL coldfront.archive_now('{name}.t')")
        columns = ", ".join(f'"{name}" {definition}' for name, (definition, _) in TYPES.items())
        db.execute(f"CREATE TABLE heap.a (id int, {columns}); CREATE TABLE iceberg.a (LIKE heap.a) USING iceberg")
        for row in range(ORDINARY):
            db.execute(f"INSERT INTO heap.a VALUES (%s{', %s' * len(TYPES)})", [row, *(values[row] for _, values in TYPES.values())])
        db.execute("INSERT INTO iceberg.a TABLE heap.a")
        db.execute("SELECT coldfront.drain('iceberg.t'), coldfront.drain('iceberg.a')")
        cap(bare, engine_of(bare.pg.daemon.process()))
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        cap(bare, psutil.Process(db.info.backend_pid))
        for table in TABLES:
            db.execute(f"SELECT count(*) FROM {table}.t WHERE id > 0")
        db.execute("SET statement_timeout = '30s'")
        yield db


def nested(form, operand, depth=DEPTH):
    for level in range(1, depth + 1):
        operand = form.replace("#", str(level)).replace("@", operand)
    return operand


def outcome(db, schema, query):
    db.execute(f"SET search_path = {schema}, public")
    try:
        result = db.execute(query).pgresult
    except psycopg.DataError as error:
        return error.sqlstate
    return sorted((tuple(result.get_value(row, at) for at in range(result.nfields)) for row in range(result.ntuples)), key=repr)


def compare(db, table, query, what, seconds=1):
    expected = outcome(db, "heap", query)
    with within(seconds, f"{what} on {table}"):
        found = outcome(db, table, query)
    assert found == expected, what


def test_a_chain_of_nullif_in_a_condition(db):
    for table, depth in itertools.product(TABLES, (25, 60)):
        compare(db, table, f"SELECT id FROM t WHERE {nested('nullif(@, 0)', 'id', depth)} > 3", f"{depth} levels")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("table", TABLES)
def test_each_form(db, table, place):
    for operand, forms in FORMS.items():
        for form, depth in itertools.product(forms, (BELOW_LIMIT, DEPTH)):
            compare(db, table, PLACES[place].format(nested(form, operand, depth)), f"{form} at depth {depth}")


def steps(db, entry):
    """Yields a column, and a form that applies the entry to its operand and has the type of that column."""
    for expression, _ in itertools.islice(examples(entry), 2):
        expression = expression.replace('b."', 'a."')
        (description,) = db.execute(f"SELECT {expression} FROM heap.a LIMIT 0").description
        for found in re.finditer(r'a\."\w+"', expression):
            form = f"({expression[: found.start()]}(\0){expression[found.end() :]})"
            (own,) = db.execute(f"SELECT {found[0]} FROM heap.a LIMIT 0").description
            yield found[0], form if own.type_code == description.type_code else f"CASE WHEN {form} IS NOT NULL THEN {found[0]} END"


def can_nest(entry):
    """A query is needed between two calls of an aggregate, a window function or a function that returns a set."""
    returns_set = re.match(r"unnest|string_to_table|jsonb_(path_query|array_elements|array_elements_text|object_keys)\(", entry.signature + "(")
    return not (entry.section.startswith(("Aggregate", "Window")) or returns_set)


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("section", dict.fromkeys(entry.section for entry in function_table.entries() if can_nest(entry)))
def test_each_function(db, section):
    for entry in function_table.entries():
        for column, form in dict.fromkeys(steps(db, entry)) if entry.section == section and can_nest(entry) else ():
            # The result itself would double at each level.
            if form.startswith("(array_to_string"):
                form = f"left({form}, 9)"
            expression = column
            for _ in range(DEPTH):
                expression = form.replace("\0", expression)
            compare(db, "iceberg", f"SELECT count(*) FROM a WHERE {expression} IS NOT NULL", form)


def test_no_entry_calls_a_macro():
    """DuckDB would repeat the arguments, also in aggregates, which the previous test cannot nest."""
    macros = {name for (name,) in duckdb.sql("SELECT function_name FROM duckdb_functions() WHERE function_type = 'macro'").fetchall()}
    lines = (function_table.ROOT / "extension/src/deparse/functions.txt").read_text().splitlines()
    calls = {name for line in lines if line[:1].isalpha() for name in re.findall(r"(\w+)(?:\(|<<)", line.split("; ")[2])}
    assert not calls & macros


@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES)
def test_each_query(db, table):
    for form in QUERIES:
        compare(db, table, f"SELECT c FROM ({nested(form, 'SELECT id AS c FROM t')}) AS s WHERE c > 1 ORDER BY c LIMIT 50", form, 3)
    for form in LINKS:
        links = "".join(f", w{level + 1} AS ({form.replace('@', f'w{level}')})" for level in range(DEPTH))
        compare(db, table, f"WITH w0 AS (SELECT id AS c FROM t){links} SELECT c > 0 FROM w{DEPTH} WHERE c > 1 LIMIT 3", form, 3)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", TABLES)
def test_other_statements(db, table):
    chain, recent = nested("nullif(@, 0)", "id"), "at > now() - interval '99 days'"
    correlated = "true"
    # On any partitioned table, PostgreSQL itself multiplies the work at each level.
    for level in range(4 if table == "by_partitions" else DEPTH, 0, -1):
        correlated = f"r{level - 1}.id <= (SELECT max(id) FROM t AS r{level} WHERE r{level}.id = r{level - 1}.id AND {correlated})"
    names = "".join(f", LATERAL (SELECT nullif(r{level}.id, 0) AS id) AS r{level + 1}" for level in range(DEPTH))
    statements = [
        f"SELECT id FROM t WHERE {nested(f'(id = # OR ({recent} AND @))', 'id > 5')}",
        f"SELECT id FROM t WHERE {nested('((id = # OR id = # + 9) AND id < 40 OR NOT @)', recent)}",
        f"SELECT count(*) FROM t WHERE {nested('nullif(@, ctid)', 'ctid')} IS NULL",
        f"SELECT id FROM t GROUP BY id HAVING {chain.replace('id', 'max(id)')} > 3",
        f"SELECT sum({chain}) OVER (PARTITION BY {chain} % 2 ORDER BY {chain}) FROM t",
        f"SELECT DISTINCT {chain} FROM t",
        f"SELECT count(*) FROM t JOIN (SELECT id AS other FROM t) AS u ON {chain} = other",
        f"SELECT count(*) FROM t AS r0 WHERE id < 3 AND {correlated}",
        f"SELECT count(*) FROM t AS r0{names} WHERE r{DEPTH}.id > 3",
        f"SELECT id FROM t WHERE {nested('(@ IS NOT TRUE)', 'ok', 190)}",
        f"SELECT id FROM t WHERE {nested('length(to_hex(@))', 'id', 95)} = 1",
        f"UPDATE t SET n = {chain} WHERE {chain} < 30 RETURNING n",
        f"DELETE FROM t WHERE {chain} > 30 RETURNING id",
    ]
    for statement in statements:
        with db.transaction(force_rollback=True):
            compare(db, table, statement, statement[:80], 3)


@pytest.mark.slow
def test_large_flat_statements_are_pushed_down(db):
    numbers = [str(number) for number in range(50_000)]
    conditions = [
        f"id IN ({', '.join(numbers)})",
        " AND ".join(f"n + {offset} IN ({', '.join(numbers[:1000])})" for offset in range(5)),
        f"CASE id {' '.join(f'WHEN {number} THEN 1' for number in numbers[:2000])} END = 1",
        f"v <> '{'x' * 2_000_000}'",
        " OR ".join(f"nullif(v, 'v{number}') = 'v1'" for number in numbers[:190]),
        f"cardinality(ARRAY[{', '.join(['id'] * 1000)}]) > 0",
        f"{nested('(@ + 1)', 'id', 60)} > 100",
        f"{nested('nullif(@, #)', 'id', 5)} > 0",
    ]
    for condition in conditions:
        query = f"SELECT count(*) FROM t WHERE {condition}"
        assert outcome(db, "iceberg", query) == outcome(db, "heap", query)
        plan = [line for (line,) in db.execute(f"SET search_path = iceberg; EXPLAIN (VERBOSE) {query}").set_result(1)]
        assert any("Engine Work: query" in line for line in plan), condition[:100]


@pytest.mark.slow
def test_wide_forms_do_not_multiply_large_values(db):
    large = "v || repeat('x', 3000000)"
    branches = " ".join(f"WHEN 'v{number}' THEN 1" for number in range(500))
    conditions = [
        f"CASE {large} {branches} END IS NULL",
        f"{nested('nullif(@, v)', large, BELOW_LIMIT)} IS NULL",
        f"to_char(at + length({large}) * interval '1 ms', repeat('YYYY', 500)) IS NULL",
        f"({', '.join(['id'] * 1500)}) > ({', '.join(['3'] * 1500)})",
    ]
    for condition in conditions:
        compare(db, "iceberg", f"SELECT count(*) FROM t WHERE id < 5 AND {condition}", condition[:60], 5)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["force_generic_plan", "force_custom_plan"])
def test_a_large_parameter_is_not_repeated(db, mode):
    db.execute(f"SET plan_cache_mode = {mode}; SET search_path = heap")
    for number, place in enumerate(PLACES.values()):
        db.execute(f"PREPARE p{number} (text) AS {place.format(nested('nullif(@, v)', 'v || $1', BELOW_LIMIT))}".replace("LIMIT 100", "LIMIT 2"))
        compare(db, "iceberg", f"EXECUTE p{number} (repeat('x', 3000000))", place, 5)
