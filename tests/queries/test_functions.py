"""Each entry of the table of functions is pushed down, and gives the values and the errors of a heap table."""

import itertools
import math
import os

import function_table
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH

pytestmark = pytest.mark.coldfront

# The engine itself must handle the first values of each type, unless PostgreSQL raises an error for them.
ORDINARY, ROWS = 4, 16
FLOATS = "0.5 2 -2.5 7.25 0 -0.25 0.1 3.5 NaN Infinity -Infinity"
TIMESTAMPS = ["2024-03-31 00:59:59.999999", "2024-10-27 01:30", "1969-12-31 23:59:58.25", "2021-01-03 12:00", "0044-03-15 10:00 BC", "4714-11-25 BC"]
TIMESTAMPS += ["2024-01-31", "2000-01-01", "1900-01-01 00:00:00.000001", "9999-12-31 23:59:59.5", "40000-02-29", "246952-12-31"]
# Each type of the table has a column type and values.
TYPES = {
    "bool": ("boolean", ["t", "f", "t", "t"]),
    "int2": ("smallint", "1 2 -7 3 0 -1 32767 -32768 200".split()),
    "int4": ("integer", "1 2 -7 3 0 -1 2147483647 -2147483648 40000 16777217".split()),
    "int8": ("bigint", "1 2 -7 3 0 -1 9223372036854775807 -9223372036854775808 9007199254740993 2147483648".split()),
    "float4": ("real", f"{FLOATS} 3e38 1e-45 2147483648 123456.7".split()),
    "float8": ("double precision", f"{FLOATS} 1e308 5e-324 2147483647.5 1700000000.1234565".split()),
    "numeric": ("numeric(20, 3)", "1.5 120 -7.25 0.005 0 -60 -0.5 99999999999999999.999 59.999 2147483647.5".split()),
    "stored_numeric": ("numeric", "1.50 120 -7.25 0.005 0.000 -60 -0.5 NaN Infinity 1e30 0.333333333333333333 1.5 0.95".split()),
    "text": (
        'text COLLATE "en-x-icu"',
        ["1", "a_b c", "Éa 42", "-12", "", " 7 ", "ΟΔΟΣ Straße İ", "e\u0301😀 \u212a", "1e3", "0x1F", "true", "٣\v", "a\\", "%", "99999999999"],
    ),
    "bpchar": ("char(4)", ["a", "abcd", " b", "é", ""]),
    "uuid": ("uuid", [f"{digit * 8}-0000-4000-8000-00000000000a" for digit in "0f87"]),
    "anyenum": ("mood", ["sad", "very happy", "sad", "NULL"]),
    "date": ("date", ["2024-02-29", "1969-12-31", "2021-01-03", "2024-12-30", "0001-01-01 BC", "0001-01-01", "5874897-12-31"]),
    "timestamp": ("timestamp", TIMESTAMPS),
    "timestamptz": ("timestamptz", TIMESTAMPS),
    "interval": (
        "interval",
        ["1 day", "30 days", "-1 year +2 mons 3 days -04:05:06.7", "24 hours", "1 mon", "0", "-00:00:00.000001", "1 year", "178000000 years", "infinity"],
    ),
    "inet": ("inet", "10.1.2.3 10.0.0.0/8 ::1 10.1.2.3/8 0.0.0.0/0 ::/0 ::ffff:10.1.2.3 ::10.1.2.3 2001:db8::/32 2001:db8::1 11.0.0.0/7".split()),
    "jsonb": (
        "jsonb",
        [
            '{"1": [1, {"a": 2.50}], "a": {"b": null}, "a_b c": "x\\n"}',
            '[1, "1", [1, 2], {"a": 2.5}]',
            "2.5",
            "true",
            *["null", '"1"', "[]", "{}", "2.50", "1e30", '{"a": {}}', "[[1]]", "[2.5, null]", '[{"a": 2.50}, 1]', "1"],
        ],
    ),
    "_text": ("text[]", ["{1}", "{1,-1,a}", '{"a_b c",NULL,"NULL","\\"\\\\",""}', "{}", "{a,b}", "{NULL}", "{{1,a},{b,c}}", "[0:1]={1,a}", '{" 1"}', "{+1,0}"]),
    "_int4": ("integer[]", ["{1}", "{2,1,2}", "{-7,NULL}", "{}", "{{1,2},{3,4}}", "[2:2]={3}"]),
    "_float8": ("float8[]", ["{0.1}", "{2,NULL,-2.5e-7}", "{NaN,Infinity,-Infinity}", "{}", "{1e308,5e-324}", "{{1},{2}}"]),
    "_numeric": ("numeric[]", ["{1.50}", "{2,NULL,-0.005}", "{1e30}", "{}", "{NaN}"]),
    "_bool": ("boolean[]", ["{t}", "{f,NULL,t}", "{f}", "{}"]),
    "pair": ("pair", ["(a,1.5)", '("a ""b"" \\\\ ,)",)', '("",-0.1)', "(,)", "(é,NaN)"]),
    "bytea": ("bytea", ["\\x61", "\\x", "\\x00ff", "\\x80c3"]),
    "cidr": ("cidr", "10.1.2.3/32 10.0.0.0/8 ::1/128 2001:db8::/32 0.0.0.0/0 ::ffff:10.1.2.3/128".split()),
    "json": (
        "json",
        [
            ' {"1":[1 ,{"a":2.50 }],"a":1, "a" : {"b": null}, "a_b c": "x\\n\\u00e9"} ',
            '[1E2, "1", [1,  2], null]',
            "2.5",
            '"a"',
            *["null", "[]", "{}", '{"a": "\\u0000", "1": 1}', '["\\ud83d\\ude00"]', '["a", "\\ud83d"]'],
        ],
    ),
    # These are for the casts from text.
    "formatted": (
        "text",
        [
            *["2024-02-29", "2024-10-27T02:30:59.5+05:30", "A0EEBC99-9c0b-4ef8-bb6d-6bb9bd380a11", '{"b": 1, "a": [1e2]}', "2024-10-27 02:30"],
            *["2024-03-31 02:30:00.123456", "1969-12-31 23:59:59.25Z", "0001-01-01 00:00:00-15", "2023-02-29", "2024-01-01 24:00", "0000-01-01"],
            *["2024-01-01 10:00:00.1234567", "2024-01-01 10:00+16", "2016-12-31 23:59:60", "2024-01-01 10:00.5", "{a0eebc99-9c0b4ef8-bb6d6bb9-bd380a11}"],
        ],
    ),
    "_enum": ("mood[]", ["{sad}", '{"very happy",sad}', '{"NULL",NULL}', "{}"]),
}
VARIANTS = {
    "numeric": ["numeric", "stored_numeric"],
    "varchar": ["text"],
    "anyarray": ["_text", "_int4", "_enum"],
    "anynonarray": ["int8"],
    "anyelement": ["int4", "timestamptz"],
    "anycompatible": ["int4", "text"],
}
CONSTANTS = {"int4": ["1", "0", "3"], "int8": ["7"], "float8": ["0.5", "0.07", "1", "0"], "text": ["' '", "'a_'"]}
FAILING_KEYS = """
    CREATE FUNCTION failing_keys(query text, keys integer[]) RETURNS TABLE (key integer, state text, message text) LANGUAGE plpgsql AS $$
    BEGIN
        FOREACH key IN ARRAY keys LOOP
            BEGIN
                EXECUTE replace(query, '$keys', quote_literal(ARRAY[key]));
            EXCEPTION WHEN data_exception OR feature_not_supported THEN
                state := SQLSTATE;
                RETURN NEXT;
            END;
        END LOOP;
    END $$"""


@pytest.fixture(scope="module")
def db():
    settings = {"fsync": "off", "jit": "off", "timezone": "Europe/Berlin", "coldfront.drain_ms": "0"}
    with Bare(SCRATCH / f"functions-{os.getpid()}", **settings) as bare, bare.connect(prepare_threshold=None) as db:
        db.execute("CREATE TYPE mood AS ENUM ('very happy', 'sad', 'NULL'); CREATE SCHEMA heap; CREATE SCHEMA lake")
        db.execute("CREATE TYPE pair AS (label text, dropped integer, weight float8); ALTER TYPE pair DROP ATTRIBUTE dropped")
        columns = ", ".join(f'"{name}" {definition}' for name, (definition, _) in TYPES.items())
        db.execute(f"CREATE TABLE heap.v (id integer, {columns}); CREATE TABLE lake.v (LIKE heap.v) USING iceberg; {FAILING_KEYS}")
        for row in range(ROWS):
            values = [values[row] if row < len(values) else None for _, values in TYPES.values()]
            db.execute(f"INSERT INTO heap.v VALUES (%s{', %s' * len(values)})", [row, *values])
        db.execute("INSERT INTO lake.v TABLE heap.v")
        db.execute("SELECT coldfront.drain('lake.v')")
        db.fallbacks = []
        db.add_notice_handler(lambda notice: "fell back" in notice.message_primary and db.fallbacks.append(notice.message_primary))
        db.execute("SET client_min_messages = debug1")
        yield db


def satisfies(constant, restriction):
    return restriction[0] == "=" or (float(constant) >= float(restriction[2:]) if restriction[0] == ">" else float(constant) <= float(restriction[2:]))


def variants(entry, name):
    if name == "anyarray" and "readable" in entry.properties:
        return [*VARIANTS[name], "_float8", "_numeric", "_bool"]
    if name == "anyelement" and "enum" in entry.properties:
        return ["anyenum"]
    if "scalar" in entry.properties:
        return ["int2", "int8", "anyenum"]
    return ["text", "formatted"] if entry.signature.startswith("cast(text") else VARIANTS.get(name, [name])


def examples(entry):
    """Yields each expression, and the number of its arguments that are columns of `a` and `b`."""
    types = {number: entry.parameters[number - 1] for number in entry.used}
    choices = {}
    for number, name in types.items():
        if name == "jsonpath":
            choices[number] = [f"'{path}'::jsonpath" for path in function_table.JSON_PATHS[entry.restrictions(number)[0]]]
        elif restrictions := entry.restrictions(number):
            choices[number] = [f"{value}::{name}" for value in CONSTANTS[name] if all(satisfies(value, word) for word in restrictions)]
        else:
            alias = "b" if any(choice[0].startswith("a.") for choice in choices.values()) else "a"
            choices[number] = [f'{alias}."{variant}"' for variant in variants(entry, name)]
    for at in range(max(map(len, choices.values()), default=1)):
        arguments = {number: values[at % len(values)] for number, values in choices.items()}
        yield entry.example(arguments), any(argument.startswith("b.") for argument in arguments.values())


def query_and_keys(entry, expression, has_pair):
    """The subquery makes the engine compute the expression, which PostgreSQL might otherwise do in the select list."""
    keys = range(ROWS)
    if entry.section.startswith("Window"):
        inner = f"SELECT a.id, {expression} OVER (PARTITION BY a.bool ORDER BY a.id) FROM v a JOIN v b ON b.id = a.id % 3 WHERE a.id = ANY ($keys)"
    elif entry.section.startswith("Aggregate"):
        # A group has up to three neighboring rows.
        rows = "v g JOIN v a ON a.id BETWEEN g.id - 2 AND g.id JOIN v b ON b.id = (a.id + 1) % 4"
        inner = f"SELECT g.id, {expression} FROM {rows} WHERE g.id = ANY ($keys) GROUP BY 1"
    else:
        keys = [a + 100 * b for a, b in itertools.product(keys, keys if has_pair else [0])]
        inner = f"SELECT a.id + 100 * b.id, {expression} FROM v a, v b WHERE a.id + 100 * b.id = ANY ($keys)"
    return f"SELECT * FROM ({inner}) AS s (key, value)", list(keys)


def run(db, schema, query, keys, prefix=""):
    try:
        result = db.execute(prefix + query.replace(" v ", f" {schema}.v ").replace("$keys", f"'{{{','.join(map(str, keys))}}}'")).pgresult
    except psycopg.Error as error:
        return error.sqlstate
    rows = [tuple(result.get_value(row, at) for at in range(result.nfields)) for row in range(result.ntuples)]
    return rows if prefix else sorted(rows, key=repr)


def is_close(found, expected):
    """Sums of floats depend on the order of the rows."""

    def close(one, other):
        return one == other or (None not in (one, other) and math.isclose(float(one), float(other), rel_tol=1e-6, abs_tol=1e-12))

    return isinstance(found, list) and len(found) == len(expected) and all(close(one[1], other[1]) for one, other in zip(found, expected, strict=True))


def differences(db, entry, query, keys):
    """Compares the rows of some keys. A fallback would hide the engine's results, so the keys are then tried in smaller groups."""
    db.fallbacks.clear()
    found, expected = run(db, "lake", query, keys), run(db, "heap", query, keys)
    if found != expected and not (entry.section.startswith("Aggregate") and "float" in entry.signature and is_close(found, expected)):
        wrong = found if isinstance(found, str) else sorted(set(found) - set(expected), key=repr)[:4]
        yield f"{query}: {wrong} instead of {sorted(set(expected) - set(found), key=repr)[:4]}"
    elif db.fallbacks and all(key % 100 < ORDINARY and key // 100 < ORDINARY for key in keys):
        # Only the locale knows whether É is a word character.
        if r"\w" in query.lower() and 2 in keys:
            yield from differences(db, entry, query, [key for key in keys if key != 2])
            return
        yield f"{query}: {db.fallbacks}"
    elif db.fallbacks:
        for group in (lambda key: key // 100 < ORDINARY, lambda key: key % 100 // ORDINARY, lambda key: key % 100 // 2):
            if len(parts := [list(part) for _, part in itertools.groupby(sorted(keys, key=group), group)]) > 1:
                yield from (difference for part in parts for difference in differences(db, entry, query, part))
                break


def check(db, entry):
    for expression, has_pair in examples(entry):
        query, keys = query_and_keys(entry, expression, has_pair)
        plan = [line.decode() for (line,) in run(db, "lake", query, keys, "EXPLAIN (VERBOSE) ")]
        if not (plan[0].startswith("Cold Scan") and any("Engine Work: query" in line for line in plan)):
            yield f"{query}: {[line for line in plan if 'Because' in line] or plan}"
            continue
        failing = {}
        if isinstance(run(db, "heap", query, keys), str):
            failing = dict(db.execute("SELECT key, state FROM failing_keys(%s, %s::integer[])", [query.replace(" v ", " heap.v "), keys]))
        yield from differences(db, entry, query, [key for key in keys if key not in failing])
        for state, key in {state: key for key, state in failing.items()}.items():
            found = run(db, "lake", query, [key])
            # PostgreSQL's average overflows in a sum of squares that it does not need.
            if found != state and not (entry.signature == "avg(float8)" and math.isfinite(float(found[0][1]))):
                yield f"{query}: {found} instead of {state} for {key}"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("section", dict.fromkeys(entry.section for entry in function_table.entries()))
def test_results_are_those_of_the_heap(db, section):
    found = [difference for entry in function_table.entries() if entry.section == section for difference in check(db, entry)]
    assert not found, "\n".join(found)


def test_window_frames_with_exclusions(db):
    calls = ["count(*)", "sum(a.id)", "min(a.int8)", "first_value(a.id / 3)", "last_value(a.id / 3)", "nth_value(a.id / 3, 2)"]
    frames = ["BETWEEN 1 PRECEDING AND 1 FOLLOWING", "BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING", "CURRENT ROW"]
    frames += ["BETWEEN 1 FOLLOWING AND 2 FOLLOWING", "BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING", "UNBOUNDED PRECEDING"]
    wrong = []
    for unit, frame, excluded in itertools.product(["ROWS", "RANGE", "GROUPS"], frames, ["CURRENT ROW", "GROUP", "TIES"]):
        order = "a.id" if unit == "ROWS" else "a.id / 3"
        values = ", ".join(f"{call} OVER w" for call in calls)
        query = f"SELECT a.id, {values} FROM v a WINDOW w AS (PARTITION BY a.id % 2 = 0 OR a.id > 8 ORDER BY {order} {unit} {frame} EXCLUDE {excluded})"
        query = f"SELECT * FROM ({query}) AS s (id, a, b, c, d, e, f) WHERE a >= 0"
        assert not any(b"WindowAgg" in line for (line,) in run(db, "lake", query, [], "EXPLAIN ")), query
        found, expected = run(db, "lake", query, []), run(db, "heap", query, [])
        wrong += [(unit, frame, excluded, one, other) for one, other in zip(found, expected, strict=True) if one != other][:1]
    assert not wrong


def test_a_prepared_statement_sees_a_new_enum_label_in_its_place(db):
    db.execute("CREATE TYPE size AS ENUM ('s', 'l'); CREATE TABLE lake.sizes USING iceberg AS SELECT unnest(enum_range(NULL::size)) AS size")
    db.execute("PREPARE sizes AS SELECT string_agg(size::text, '' ORDER BY size DESC), min(size)::text FROM lake.sizes WHERE size >= 's'; EXECUTE sizes")
    db.execute("ALTER TYPE size ADD VALUE 'm' BEFORE 'l'")
    db.execute("INSERT INTO lake.sizes VALUES ('m')")
    assert db.execute("EXPLAIN (FORMAT JSON) EXECUTE sizes").fetchone()[0][0]["Plan"]["Custom Plan Provider"] == "ColdFront"
    assert db.execute("EXECUTE sizes").fetchall() == [("lms", "s")]
    with db.transaction():
        db.execute("ALTER TYPE size ADD VALUE 'xl'")
        assert db.execute("EXECUTE sizes").fetchall() == [("lms", "s")]
