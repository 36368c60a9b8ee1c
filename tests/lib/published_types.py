"""A column of each type with its difficult values, and what a reader of the published table must get."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from uuid import UUID

import psycopg
from bare import INSTALL, Bare
from published import load, location_of, new_directory, new_reader

_numbers = itertools.count(1)
ROWS = 6
TEXT = "CASE WHEN num_nulls({0}) = 0 THEN concat({0}) END"
TYPES = """
    CREATE EXTENSION vector;
    CREATE TYPE mood AS ENUM ('sad', 'très "bien"');
    CREATE TYPE pair AS (n int, gone int, "Odd name" text, list int[]);
    ALTER TYPE pair DROP ATTRIBUTE gone;
    CREATE TYPE outer_pair AS (inner_pair pair, mood mood, amount numeric);
    CREATE TYPE twins AS (a int, "A" int);
    CREATE DOMAIN price AS numeric(12, 2) CHECK (VALUE > 0);
    CREATE DOMAIN row_of_ints AS int[];
"""


@dataclass(frozen=True)
class Kind:
    """`oracle` makes the published value of the heap's. A tiered or Iceberg table would refuse a kind that is `heap_only`."""

    name: str
    type: str
    iceberg: str
    values: tuple[str, ...]
    oracle: str = "{0}"
    heap_only: bool = False


def _text(name: str, *values: str, type: str = "", heap_only: bool = False) -> Kind:
    return Kind(f"a_{name}", type or name, "string", values, TEXT, heap_only)


def _finite(last: str) -> str:
    return f"CASE {{0}} WHEN 'infinity' THEN '{last}' WHEN '-infinity' THEN '0001-01-01' ELSE {{0}} END"


LAST = "9999-12-31 23:59:59.999999"
KINDS = [
    Kind("bool", "bool", "boolean", ("t", "f")),
    Kind("i2", "int2", "int", ("-32768", "32767", "0")),
    Kind("i4", "int4", "int", ("-2147483648", "2147483647", "0")),
    Kind("i8", "int8", "long", ("-9223372036854775808", "9223372036854775807", "0")),
    Kind("an_oid", "oid", "long", ("4294967295", "0")),
    Kind("f4", "real", "float", ("NaN", "-Infinity", "-0", "1e-45", "3.4e38"), "{0}::float8"),
    Kind("f8", "float8", "double", ("NaN", "Infinity", "-0", "5e-324", "-1.7e308")),
    Kind("n5", "numeric(5,2)", "decimal(5, 2)", ("-999.99", "999.99", "1.28", "-1.29")),
    Kind("n18", "numeric(18,18)", "decimal(18, 18)", ("-0." + "9" * 18, "0", "1e-18")),
    Kind("n38", "numeric(38,0)", "decimal(38, 0)", ("9" * 38, "-" + "9" * 38, "128", "-1")),
    Kind("n", "numeric", "decimal(38, 6)", ("1", "-12.50", "1e25", "0.000001", "0")),
    Kind("n60", "numeric(60,3)", "decimal(38, 3)", ("1.5", "-1e30")),
    Kind("rounded", "numeric(5,-3)", "decimal(38, 0)", ("99999000", "-1000")),
    Kind("cash", "money", "decimal(38, 2)", ("-92233720368547758.08", "92233720368547758.07", "0.01"), "{0}::numeric"),
    Kind("txt", "text", "string", ("", "é" * 3000, "\U0010ffff" * 20, "a" * 16 + "z", "a\n\t'\\")),
    Kind("vc", "varchar(4)", "string", ("ab  ", "")),
    Kind("padded", "char(4)", "string", ("ab", "", " a"), "{0}::text"),
    Kind("bin", "bytea", "binary", ("", "\\x00", "\\x" + "ff" * 40, "\\x80")),
    Kind("day", "date", "date", ("0001-01-01", "9999-12-31", "1969-12-31", "1582-10-10")),
    Kind("clock", "time", "time", ("00:00", "23:59:59.999999")),
    Kind("stamp", "timestamp", "timestamp", ("0001-01-01", LAST, "1969-12-31 23:59:59.999999")),
    Kind("stamptz", "timestamptz", "timestamptz", ("0001-01-01", LAST, "2020-06-01 12:00+05:45")),
    Kind("endless_day", "date", "date", ("infinity", "-infinity", "2020-01-01"), _finite("9999-12-31"), True),
    Kind("endless", "timestamp", "timestamp", ("infinity", "-infinity", "2020-01-01"), _finite(LAST), True),
    Kind("endless_tz", "timestamptz", "timestamptz", ("infinity", "-infinity"), _finite(LAST), True),
    Kind("midnight", "time", "time", ("24:00", "12:00"), "least({0}, '23:59:59.999999') + ({0} - {0})", True),
    Kind("guid", "uuid", "uuid", ("0" * 32, "f" * 32, "7" + "f" * 31, "8" + "0" * 31)),
    Kind("a_price", "price", "decimal(12, 2)", ("0.01", "9999999999.99")),
    Kind("ints", "int[]", "list<int>", ("{}", "{1,NULL,3}", "{NULL}")),
    Kind("shifted", "int[]", "list<int>", ("[0:1]={1,2}", "{3}", "[-5:-5]={NULL}")),
    Kind("reals", "real[]", "list<float>", ("{}", "{1.5,NULL,NaN}"), "{0}::float8[]"),
    Kind("texts", "text[]", "list<string>", ('{"",NULL,"NULL","a,b"}', "{}")),
    Kind("numbers", "numeric[]", "list<decimal(38, 3)>", ("{1,NULL}", "{2.125}")),
    Kind("coins", "money[]", "list<decimal(38, 2)>", ("{1.25,NULL}",), "{0}::numeric[]"),
    Kind("guids", "uuid[]", "list<uuid>", ("{" + "f" * 32 + ",NULL}", "{}")),
    Kind("stamps", "timestamptz[]", "list<timestamptz>", ("{2020-01-01,NULL}",)),
    Kind("blobs", "bytea[]", "list<binary>", ('{"\\\\xff",NULL}',)),
    Kind("moods", "mood[]", "list<string>", ("{sad,NULL}",), "{0}::text[]"),
    Kind("matrix", "row_of_ints[]", "list<list<int>>", ('{"{1,2}",NULL,"{}"}', "{}"), "to_jsonb({0})"),
    Kind("a_pair", "pair", "struct", ('(1,x,"{1,NULL}")', "(,,)"), "to_jsonb({0})"),
    Kind("pairs", "pair[]", "list<struct", ('{"(1,x,{2})",NULL,"(,,)"}',), "to_jsonb({0})"),
    Kind("nested", "outer_pair", "struct", ('("(1,x,)",sad,1.5)', "(,,)"), "to_jsonb({0})"),
    Kind("embedding", "vector(3)", "list<float>", ("[1,-2.5,0]",), "{0}::real[]"),
    Kind("half", "halfvec", "list<float>", ("[1,-2.5]",), "{0}::real[]"),
    Kind("int_vector", "int2vector", "list<int>", ("1 2",), "{0}::int2[]::int[]", True),
    _text("mood", "sad", 'très "bien"'),
    _text("twins", "(1,2)", heap_only=True),
    _text("sparsevec", "{1:1.5}/4"),
    _text("json", '{"a":  1, "a": 2}', "null", '"\\u0000"'),
    _text("jsonb", '{"é": [1e100, null]}', "null"),
    _text("jsonpath", "$.a[*] ? (@ > 1)"),
    _text("interval", "1 year -2 days 03:04:05.678", "0", "-178000000 years"),
    _text("timetz", "24:00+15:59"),
    _text("bpchar", "a  "),
    _text("name", "é"),
    _text("char", "a", "\\377", type='"char"'),
    _text("bit", "101", type="bit(3)"),
    _text("varbit", "", "1"),
    _text("inet", "127.0.0.1", "::1/64"),
    _text("cidr", "127.0.0.0/8"),
    _text("macaddr", "08:00:2b:01:02:03"),
    _text("macaddr8", "08:00:2b:01:02:03:04:05"),
    _text("int4range", "empty", "[1,)"),
    _text("numrange", "(1.50,NaN]"),
    _text("daterange", "[2020-01-01,infinity)"),
    _text("tstzrange", "[2020-01-01 10:00+02,)"),
    _text("int8multirange", "{}", "{[1,2),[5,7)}"),
    _text("tsvector", "a:1A b"),
    _text("tsquery", "a & !b"),
    _text("point", "(0.1,NaN)"),
    _text("line", "{1,2,3}"),
    _text("lseg", "[(0,0),(1,1)]"),
    _text("box", "(1,1),(0,0)"),
    _text("path", "[(0,0),(1,1)]"),
    _text("polygon", "((0,0),(1,1),(1,0))"),
    _text("circle", "<(0,0),1>"),
    _text("pg_lsn", "FFFFFFFF/FFFFFFFF"),
    _text("refcursor", "c", heap_only=True),
    _text("tid", "(1,2)", heap_only=True),
    _text("xid", "7", heap_only=True),
    _text("xid8", "18446744073709551615", heap_only=True),
    _text("cid", "7", heap_only=True),
    _text("pg_snapshot", "10:20:15", heap_only=True),
]
STORABLE = [kind for kind in KINDS if not kind.heap_only]


def create(db: psycopg.Connection, table: str, kinds: list[Kind], options: str = "") -> None:
    db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, ts date NOT NULL, {', '.join(f'{kind.name} {kind.type}' for kind in kinds)}) {options}")


def insert(db: psycopg.Connection, table: str, kinds: list[Kind], row: int) -> None:
    """A kind has NULL in the rows after its values, and so has each in the last row."""
    values = [kind.values[row] if row < len(kind.values) else None for kind in kinds]
    psycopg.ClientCursor(db).execute(f"INSERT INTO {table} VALUES (%s, '2020-01-01'{', %s' * len(kinds)})", [row, *values])


def comparable(value: object) -> object:
    """Makes NaN equal to itself, and the two zeros different."""
    match value:
        case float() if value != value or value == 0:
            return repr(value)
        case UUID():
            return value.bytes
        case list():
            return [comparable(element) for element in value]
    return value


def expected(db: psycopg.Connection, table: str, kinds: list[Kind]) -> dict[str, list]:
    rows = db.execute(f"SELECT {', '.join(kind.oracle.format(kind.name) for kind in kinds)} FROM {table} ORDER BY id").fetchall()
    return {kind.name: comparable([row[at] for row in rows]) for at, kind in enumerate(kinds)}


def as_read(db: psycopg.Connection, table: str) -> dict[str, dict[str, list]]:
    """Returns the columns that each reader gets from a directory, in the order of the first."""
    location = location_of(db, table)
    with new_reader(None) as reader:
        reader.execute("SET TimeZone = 'UTC'; SET arrow_lossless_conversion = true")
        tables = {"DuckDB": reader.execute(f"FROM iceberg_scan('{location}')").to_arrow_table(), "PyIceberg": load(None, location).scan().to_arrow()}
    found = {}
    for name, arrow in tables.items():
        rows = sorted(arrow.to_pylist(), key=lambda row: next(iter(row.values())))
        found[name] = {column: comparable([row[column] for row in rows]) for column in arrow.column_names}
    return found


def assert_rows(db: psycopg.Connection, table: str, query: str = "") -> None:
    """Checks that both readers get the names and the values of a query, or of the whole table."""
    cursor = db.execute(f"SELECT * FROM ({query or 'TABLE ' + table}) AS q ORDER BY 1")
    rows = cursor.fetchall()
    wanted = [(column.name, comparable([row[at] for row in rows])) for at, column in enumerate(cursor.description)]
    for reader, found in as_read(db, table).items():
        assert list(found.items()) == wanted, f"{reader} reads {found} instead of {wanted}"


@contextmanager
def new_database(site: Bare, options: str = "") -> Iterator[tuple[psycopg.Connection, str]]:
    """Provides a connection and a directory to publish in."""
    name = f"db{next(_numbers)}"
    with site.connect() as admin:
        admin.execute(f"CREATE DATABASE {name} {options}")
        admin.execute(f"ALTER DATABASE {name} SET search_path = public")
        with site.connect(dbname=name, options="-c TimeZone=UTC") as db:
            db.execute(INSTALL)
            yield db, new_directory(site, name)
        admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
