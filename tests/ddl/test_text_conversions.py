"""Changes of type that are instant on a heap table, although the lake stores other texts or numbers afterward, and defaults that are stored as structs."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal

import pyarrow as pa
import pytest
import test_converted_columns
from exchange import SCHEMA
from outside_twin import Table
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
lakes = test_converted_columns.lakes


@dataclass
class Case:
    former: str
    new: str
    # Each value is a literal, followed by what other engines read before and after the change.
    values: list[tuple[str, object, object]]
    # The former type cannot store this value so that it reads back equal.
    unfit: str | None = None


HALF, QUARTER = "0.5" + "0" * 37, "-0.25" + "0" * 36
CASES = {
    "inet": Case("cidr", "inet", [("10.0.0.1/32", "10.0.0.1/32", "10.0.0.1"), ("2001:db8::/32",) * 3, ("::1/128", "::1/128", "::1")]),
    "oid": Case("int", "oid", [("-1", -1, "4294967295"), ("7", 7, "7"), ("-2147483648", -(2**31), "2147483648")]),
    "int": Case("oid", "int", [("-1", "4294967295", -1), ("7", "7", 7), ("-2147483648", "2147483648", -(2**31))]),
    "padded": Case("char(3)", "bpchar", [("é", "é", "é  "), ("abc",) * 3, ("", "", "   ")], "x"),
    "fraction": Case("numeric(38,38)", "numeric", [(text, Decimal(text), text) for text in (HALF, QUARTER, "0." + "0" * 38)], "0.7"),
    "decimals": Case(
        "numeric(2,2)[]", "numeric[]",
        [("{0.50,NULL}", [Decimal("0.5"), None], ["0.50", None]), ("{}", [], []), ("{-0.25}", [Decimal("-0.25")], ["-0.25"])], "{0.7}",
    ),
}  # fmt: skip


@pytest.fixture
def t(request, lakes):
    table = Table(lakes[getattr(request, "param", "default")], rows=1)
    with table.db:
        table.db.execute("SET coldfront.defer_defaults = on")
        yield table


def fill(t: Table, case: Case) -> None:
    """Row 1 has its value only as a default, and row 4 has NULL."""
    first, second, third = (literal for literal, _, _ in case.values)
    t.run(f"ALTER TABLE @ ADD c {case.former} DEFAULT '{first}'")
    t.run(f"INSERT INTO @ VALUES (2, '{second}'), (3, '{third}'), (4, NULL)")


def outside(t: Table) -> list:
    table = t.load()
    of_duckdb = t.duckdb.execute("SELECT c FROM iceberg_scan(?) ORDER BY id", [table.metadata_location]).arrow().read_all()["c"].to_pylist()
    assert table.scan().to_arrow().sort_by("id")["c"].to_pylist() == of_duckdb
    return of_duckdb


def agree_in_each_plan(t: Table, case: Case) -> None:
    first, second, _ = (f"'{literal}'::{case.former}::{case.new}" for literal, _, _ in case.values)
    conditions = [f"c = {first}", f"c <> {second}", f"c IN ({first}, {second})", f"c > {second}", "c IS NULL", "c IS NOT NULL AND id > 1"]
    for setting in "enable_indexscan", "enable_seqscan":
        with t.db.transaction():
            t.db.execute(f"SET LOCAL {setting} = off")
            t.agree(
                "SELECT r::text FROM @ AS r ORDER BY id",
                "SELECT r::text FROM @ AS r WHERE id IN (1, 3) ORDER BY id",
                "SELECT count(c), count(DISTINCT c) FROM @",
                "SELECT id FROM @ ORDER BY c, id LIMIT 2",
                "SELECT a.id, b.id FROM @ AS a JOIN @ AS b ON a.c = b.c WHERE b.id < 3 ORDER BY 1, 2",
                *(f"SELECT {columns} FROM @ WHERE {condition} ORDER BY 1" for condition in conditions for columns in ("id", "id, format('%s', c)")),
            )


@pytest.mark.slow
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
@pytest.mark.parametrize("name", CASES)
def test_all_readers_agree_before_and_after_compaction(t, name):
    case = CASES[name]
    fill(t, case)
    has_reader = t.lake.name == "rest"
    if has_reader:
        t.compact()
    t.run("CREATE UNIQUE INDEX ON @ (id); CREATE INDEX ON @ (c)")
    before = t.files()
    t.run(f"ALTER TABLE @ ALTER c TYPE {case.new}")
    t.run("INSERT INTO @ SELECT 5, c FROM @ WHERE id = 3")
    assert t.files() > before
    former, new = ([*values, None, values[2]] for values in ([value[side] for value in case.values] for side in (1, 2)))
    assert outside(t) == former if has_reader else "c" not in t.types()
    agree_in_each_plan(t, case)
    t.compact()
    assert outside(t) == new
    agree_in_each_plan(t, case)


@pytest.mark.slow
@pytest.mark.parametrize("t", ["rest"], indirect=True)
@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case.unfit])
def test_a_value_that_the_former_type_cannot_hold_fills_the_files(t, name):
    case = CASES[name]
    fill(t, case)
    t.compact()
    t.run(f"ALTER TABLE @ ALTER c TYPE {case.new}")
    t.run(f"INSERT INTO @ VALUES (5, '{case.unfit}')")
    assert outside(t)[:3] == [new for _, _, new in case.values]
    agree_in_each_plan(t, case)


@pytest.mark.slow
@pytest.mark.parametrize("t", ["rest"], indirect=True)
def test_conversions_follow_each_other_while_another_engine_rewrites_files(t):
    fill(t, CASES["oid"])
    t.compact()
    for number, kind in enumerate(["oid", "int", "oid"], 1):
        t.run(f"ALTER TABLE @ ALTER c TYPE {kind}")
        t.run(f"INSERT INTO @ VALUES ({number}0, '-{number}'), ({number}1, NULL)")
        t.load().delete(f"id = {number}1")
        t.db.execute(f"DELETE FROM {t.name}_heap WHERE id = {number}1")
        agree_in_each_plan(t, Case("int", kind, CASES["oid"].values))
    assert outside(t)[-3:] == [-1, -2, -3]


def test_a_key_keeps_rejecting_duplicates(t):
    fill(t, CASES["inet"])
    t.run("ALTER TABLE @ ADD UNIQUE (c)")
    t.run("ALTER TABLE @ ALTER c TYPE inet")
    for value in "10.0.0.1", "::1":
        fails(t.db, f"INSERT INTO {t.name} VALUES (9, '{value}')", "23505")


@pytest.mark.slow
def test_arrays_with_a_trailer_and_domains_keep_their_values(t):
    t.db.execute(f"CREATE DOMAIN {t.name}_code AS char(3)")
    t.run("ALTER TABLE @ ADD a numeric(4,1)[], ADD b char(3)[], ADD c char(3)")
    t.run("INSERT INTO @ VALUES (2, '{{1,NaN},{NULL,2.5}}', '[0:1]={a,NULL}', 'a'), (3, '{NaN}', '{\"\",abc}', '')")
    before = t.files()
    for change in "ALTER a TYPE numeric[], ALTER b TYPE bpchar[]", f"ALTER c TYPE {t.name}_code":
        t.run(f"ALTER TABLE @ {change}")
        t.agree("SELECT r::text FROM @ AS r ORDER BY id", "SELECT id FROM @ WHERE c = 'a' OR 2.5 = ANY (a) ORDER BY id")
    assert t.files() == before
    t.run("ALTER TABLE @ ALTER c TYPE char(3)")
    for _ in "before", "after":
        t.agree("SELECT r::text FROM @ AS r ORDER BY id", "SELECT id FROM @ WHERE c = 'a'")
        t.compact()


@pytest.mark.slow
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
def test_a_composite_default_writes_no_file(t):
    pair = f"{SCHEMA}.{t.name}_pair"
    t.db.execute(f"CREATE TYPE {pair} AS (a int, b text, tags text[], price numeric(5,2), day date)")
    t.run("CREATE UNIQUE INDEX ON @ (id); INSERT INTO @ VALUES (2)")
    before, value = t.files(), f"ROW(NULL, 'x \"y', '{{p,NULL}}', 1.5, '2020-01-02')::{pair}"
    t.run(f"ALTER TABLE @ ADD c {pair} DEFAULT {value}, ADD d {pair}[] DEFAULT ARRAY[{value}, NULL], ADD e {pair} DEFAULT '(,,,,)'")
    assert t.files() == before and list(t.types()) == ["id"]
    for step in (lambda: t.run("INSERT INTO @ VALUES (3, NULL, NULL, NULL), (4, '(1,,{},,)', '{}', DEFAULT)")), t.compact, lambda: None:
        for setting in "enable_indexscan", "enable_seqscan":
            with t.db.transaction():
                t.db.execute(f"SET LOCAL {setting} = off")
                t.agree(
                    "SELECT r::text FROM @ AS r WHERE id < 9 ORDER BY id",
                    "SELECT r::text FROM @ AS r ORDER BY 1",
                    "SELECT (c).a, (c).b, sum((c).price), count(c), count(e) FROM @ GROUP BY 1, 2 ORDER BY 1, 2",
                    *(f"SELECT id FROM @ WHERE {it} ORDER BY id" for it in ("(c).a IS NULL", "(c).day > '2020-01-01'", "(c).a = 1", "e IS NULL")),
                )
        step()
    assert [row and row["b"] for row in outside(t)] == ['x "y', 'x "y', None, None]


def test_a_composite_default_that_the_lake_cannot_store_is_refused(t):
    t.db.execute(f"CREATE TYPE {t.name}_span AS (day date)")
    fails(t.db, f"ALTER TABLE {t.name} ADD c {t.name}_span DEFAULT '(infinity)'", "0A000")
    t.agree("TABLE @")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
def test_a_renamed_label_does_not_return_through_a_recorded_default(t):
    mood, pair = f"{t.name}_mood", f"{t.name}_pair"
    t.db.execute(f"CREATE TYPE {mood} AS ENUM ('a', 'b'); CREATE TYPE {pair} AS (x {mood}, y int)")
    t.run(f"ALTER TABLE @ ADD c {pair} DEFAULT '(a,1)', ADD e {mood} DEFAULT 'a', ADD f {mood} DEFAULT 'b', ADD n int DEFAULT 5")
    stale = t.load()
    for old, new in "az", "ba":
        t.db.execute(f"ALTER TYPE {mood} RENAME VALUE '{old}' TO '{new}'")
        t.agree("SELECT r::text FROM @ AS r ORDER BY id")
    assert list(t.types()) == ["id", "c", "e", "f", "n"]
    t.load().append(pa.Table.from_pylist([{"id": 2}], stale.schema().as_arrow()))
    assert t.db.execute(f"SELECT c::text, e::text, f::text FROM {t.name} ORDER BY id").fetchall() == [("(z,1)", "z", "a"), (None, None, None)]
