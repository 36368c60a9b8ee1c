"""Turns the table of functions that are pushed down into templates for expressions.py, and defines the user functions."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

import function_table
import psycopg
from function_table import Entry
from values import TYPES

# The planner inlines only `doubled`.
USER_FUNCTIONS = """
    CREATE TYPE public.pair AS (label text, weight float8);
    CREATE FUNCTION public.bucket(i int) RETURNS int LANGUAGE plpgsql IMMUTABLE STRICT AS 'BEGIN RETURN i % 3; END';
    CREATE FUNCTION public.inverse(i int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN 12 / i; END';
    CREATE FUNCTION public.doubled(i int) RETURNS int LANGUAGE sql IMMUTABLE RETURN i % 100 * 2;
    CREATE FUNCTION public.label(s text) RETURNS text LANGUAGE sql STABLE RETURN (SELECT coalesce(left(s, 1), 'none'));
    CREATE FUNCTION public.is_number(s text) RETURNS bool LANGUAGE plpgsql STABLE AS $$BEGIN RETURN s ~ '^[0-9]{1,2}$'; END$$;
    CREATE FUNCTION public.same(x anyelement) RETURNS anyelement LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN x; END';
    CREATE FUNCTION public.shown(x anyelement) RETURNS text LANGUAGE plpgsql STABLE AS 'BEGIN RETURN x::text; END'"""

# The alternatives for an argument of each type. Other types have the same name in values.py.
ARGUMENTS = {
    "int2": ["(<small> % 100)::smallint"], "int4": ["<int>"], "int8": ["<bigint>"], "float4": ["<real>"], "float8": ["<double>"],
    "bpchar": ["<text>::char(3)"], "_text": ["<texts>"], "_int4": ["<ints>"], "anyenum": ["<enum>"], "anyarray": ["<texts>", "<ints>"],
    "varchar": ["<text>"], "cidr": ["<inet>::cidr"], "json": ["<jsonb>::json"], "pair": ["ROW(<text>, <double>)::public.pair"],
    "anynonarray": ["<small>", "<text>::text"], "anyelement": ["<int>", "<numeric>", "<text>", "<timestamp>"],
}  # fmt: skip
# The casts from text get the output of their result type.
FORMATTED = {"uuid": "<uuid>::text", "date": "to_char(<date>, 'YYYY-MM-DD')", "timestamp": "to_char(<timestamp>, 'YYYY-MM-DD HH24:MI:SS.US')"}
FORMATTED["timestamptz"] = FORMATTED["timestamp"]
# Functions that can fail get arguments that do not overflow, and aggregates get floats whose sums are exact.
MODERATE = {"int4": ["<small>"], "int8": ["<small>::bigint"], "float8": ["<float>"]}
CONSTANTS = {"int4": "<k>", "int8": "<k>", "text": "<word>", "float8": "<fraction>"}
# The condition under which a function that can fail does not. The first pattern that matches the signature applies, and a
# function that matches none is left out.
GUARDS = {
    r"(int\d|float\d+|numeric_)?(div|mod)": "$2 <> 0",
    r"(round|trunc)\(numeric, int4": "",
    r"substring\(text, int4, int4": "$2 >= -1",
    r"substr\(|overlay": "$3 > 0",
    r"split_part": "$3 <> 0",
    r"make_date": "$1 <> 0 AND $3 BETWEEN 1 AND 28",
    r"set_masklen": "$2 BETWEEN -1 AND 32",

    r"sqrt": "$1 >= 0",
    r"ln|log": "$1 > 0",
    r"exp": "abs($1) < 99",
    r"d?pow": "$1 BETWEEN 0.1 AND 99 AND abs($2) < 9",
    r"asin|acos": "abs($1) <= 1",
    r"sin|cos|tan|width_bucket|to_timestamp|(int\d|float\d|numeric)\((int|float|numeric)": "abs($1) < 10000",
    r"interval_mul": "abs($2) < 10000",
    r"textlike": r"strpos($2, '\') = 0",
    r"(date|timestamp|timestamptz)_mi\(": "$1 BETWEEN '1900-01-01' AND '2100-01-01' AND $2 BETWEEN '1900-01-01' AND '2100-01-01'",
    r"cast\(text, (uuid|date|timestamp)": "",
    r"cast\(text, bool": "$1 IN ('1', 't', 'no')",
    r"cast\(text": "$1 ~ '^-?[0-9]{1,4}$'",
    r"bool\(jsonb": "jsonb_typeof($1) = 'boolean'",
    r"(int\d|float8|numeric)\(jsonb": "jsonb_typeof($1) = 'number'",
    r"jsonb_array_length": "jsonb_typeof($1) = 'array'",
    r"(int\d|float\d+)(pl|mi|mul)|numeric_(add|sub|mul)|abs|floor|ceil|trunc|round|degrees|radians|any|all|subscript": "",
    r"int2um|interval_um|json_|cast\(json|field|greatest|least|percentile_cont|(date|timestamp|timestamptz)_(pl|mi)_interval": "",
    r"date_bin|date_part|interval_(pl|mi)|extract|timezone|timestamp(tz)?(_pl_interval)?\(": "",
}
# The type of values.py for each result type, and the expression that converts to it. Adding zero removes the sign of a zero, and
# intervals become numbers because equal ones such as 30 days and 1 month are printed differently.
RESULTS = {
    "smallint": ("int", "({})::int"), "integer": ("int", "{}"), "boolean": ("bool", "{}"), "real": ("double", "({} + 0::float8)"),
    "double precision": ("double", "({} + 0)"), "timestamp without time zone": ("timestamp", "{}"), "timestamp with time zone": ("timestamptz", "{}"),
    "interval": ("numeric", "extract(epoch FROM {})"), "integer[]": ("ints", "{}"), "text[]": ("texts", "{}"),
    "character varying": ("text", "({})::text"), "json": ("text", "({})::text"), "cidr": ("inet", "({})::inet"), "level": ("enum", "{}"),
    "double precision[]": ("double", "(({})[1] + 0)"),
}  # fmt: skip
# The last digits of these depend on the order of the rows. The offset keeps round results away from the steps of `floor`.
STATISTIC, ROUNDED = re.compile(r"(avg|stddev|var|covar|corr|regr_(?!count))\w*\(float"), "floor({} * 64 + 0.3183)"
SET_RETURNING = re.compile(r"unnest|string_to_table|jsonb_object_keys|jsonb_array_elements|jsonb_path_query\(")


@dataclass
class Calls:
    """Templates by the type of their result."""

    scalars: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    # Each aggregate has a format that surrounds the call and its FILTER and OVER clauses.
    aggregates: dict[str, list[tuple[str, str]]] = field(default_factory=lambda: defaultdict(list))


def substitute(text: str, arguments: dict[int, str]) -> str:
    return re.sub(r"\$(\d)", lambda found: arguments[int(found[1])], text)


def argument_lists(entry: Entry, is_aggregate: bool) -> Iterator[dict[int, str]]:
    types = ARGUMENTS | MODERATE if is_aggregate or "raises" in entry.properties else ARGUMENTS
    choices = {}
    for number in entry.used:
        name = entry.parameters[number - 1]
        if name == "jsonpath":
            choices[number] = [f"'{path}'::jsonpath" for path in function_table.JSON_PATHS[entry.restrictions(number)[0]][1::4]]
        elif entry.restrictions(number):
            choices[number] = [CONSTANTS[name]]
        else:
            forms = ["<enum>"] if "enum" in entry.properties else types.get("anynonarray" if "scalar" in entry.properties else name, [f"<{name}>"])
            if entry.signature.startswith("cast(text") and entry.parameters[1] in FORMATTED:
                forms = [FORMATTED[entry.parameters[1]]]
            choices[number] = [re.sub(r"<(\w+)>", rf"(<\g<1>{number}>)", one) for one in forms]
    for at in range(max(map(len, choices.values()), default=1)):
        arguments = {number: values[at % len(values)] for number, values in choices.items()}
        yield arguments
        if len(arguments) > 1 and not is_aggregate and not entry.restrictions(last := entry.used[-1]):
            yield arguments | {last: arguments[last].replace("<", "<=")}


def result_type(db: psycopg.Connection, template: str) -> str:
    samples = {"k": "1", "word": "'a'", "fraction": "0.5"} | {kind: f"NULL::{one.sql}" for kind, one in TYPES.items()}
    call = re.sub(r"<=?([a-z]+)\d?>", lambda found: samples[found[1]], template)
    return db.execute(f"SELECT pg_typeof({call})::text").fetchone()[0]


def load(db: psycopg.Connection) -> Calls:
    """The table does not have result types, so PostgreSQL is asked for them. selects.py covers windows and set-returning functions."""
    calls = Calls()
    for entry in function_table.entries():
        is_aggregate, guard = entry.section.startswith("Aggregate"), ""
        if "raises" in entry.properties:
            guard = next((guard for pattern, guard in GUARDS.items() if re.match(pattern, entry.signature)), None)
        if guard is None or entry.section.startswith("Window") or SET_RETURNING.match(entry.signature):
            continue
        for arguments in argument_lists(entry, is_aggregate):
            call = entry.example(arguments)
            name = result_type(db, call)
            kind, conversion = RESULTS.get(name, (name, "{}"))
            if first := re.fullmatch(r"\((array_agg.*)\)\[1\]", call):
                call, conversion = first[1], conversion.format("({})[1]")
            if is_aggregate:
                calls.aggregates[kind].append((call, ROUNDED if STATISTIC.match(entry.signature) else conversion))
            else:
                calls.scalars[kind].append(conversion.format(f"CASE WHEN {substitute(guard, arguments)} THEN {call} END" if guard else f"({call})"))
    return calls
