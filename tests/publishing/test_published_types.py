"""Tests that other engines get the values of every type, and what happens to those that Iceberg cannot hold."""

from __future__ import annotations

import math
import os
from decimal import Decimal
from pathlib import Path

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import describe, fails
from published import load, location_of, new_reader, publish
from published_types import KINDS, ROWS, STORABLE, TYPES, as_read, assert_rows, create, expected, insert, new_database
from pyiceberg.expressions import EqualTo, GreaterThanOrEqual, IsNaN, IsNull, LessThan

pytestmark = pytest.mark.coldfront
HOURLY = "every => '1 hour'"
ORDERED = [kind for kind in KINDS if not kind.name.startswith("a_") and not kind.iceberg.startswith(("list", "struct"))]


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"published-types-{os.getpid()}") as made:
        yield made


@pytest.fixture
def place(site):
    with new_database(site) as made:
        yield made


@pytest.fixture(scope="module")
def matrix(site):
    """Each row of `plain` arrives in a refresh of its own, so that the bounds of its file are its values."""
    with new_database(site) as (db, lake):
        db.execute(TYPES)
        create(db, "plain", KINDS)
        for row in range(ROWS):
            insert(db, "plain", KINDS, row)
        publish(db, lake, "plain", HOURLY)
        db.execute("TRUNCATE plain")
        for row in range(ROWS):
            insert(db, "plain", KINDS, row)
            publish(db, lake)
        yield db, lake


def assert_same(db, table, kinds):
    wanted = expected(db, "plain", kinds)
    for reader, found in as_read(db, table).items():
        # PyIceberg 0.12 turns a NULL list of structs into an empty one, whoever has written it.
        found["pairs"] = [value or None if reader == "PyIceberg" else value for value in found["pairs"]]
        assert {name: found[name] for name in wanted} == wanted, reader


def status(db, column):
    return db.execute(f"SELECT {column} FROM coldfront.published_tables").fetchone()[0]


def type_of(db, column):
    return str(load(None, location_of(db, "t")).schema().find_type(column))


@pytest.mark.slow
def test_a_heap_table_arrives_with_every_type(matrix):
    db, _ = matrix
    assert_same(db, "plain", KINDS)
    schema = load(None, location_of(db, "plain")).schema()
    assert [kind.name for kind in KINDS if not str(schema.find_type(kind.name)).startswith(kind.iceberg)] == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", ["tiered", "decoupled"])
def test_cold_rows_arrive_as_those_of_a_heap(matrix, table):
    db, lake = matrix
    create(db, table, STORABLE, "USING iceberg" * (table == "decoupled"))
    for row in range(ROWS):
        insert(db, table, STORABLE, row)
    if table == "tiered":
        db.execute("CALL coldfront.tier_table('tiered', 'ts', '30 days')")
        db.execute("CALL coldfront.archive_now('tiered')")
    else:
        db.execute("SELECT coldfront.drain('decoupled')")
    assert db.execute("SELECT lake_bytes > 0 FROM coldfront.table_size(%s)", [table]).fetchone() == (True,)
    publish(db, lake, table)
    assert_same(db, table, STORABLE)


def test_duckdb_sums_the_numbers(matrix):
    db, _ = matrix
    names = ["i2", "i8", "an_oid", "n5", "n18", "n", "n60", "rounded", "cash", "a_price"]
    sums = db.execute(f"SELECT {', '.join(f'sum({name}::text::numeric)' if name != 'cash' else 'sum(cash::numeric)' for name in names)} FROM plain").fetchall()
    with new_reader(None) as reader:
        assert reader.execute(f"SELECT {', '.join(f'sum({name})' for name in names)} FROM iceberg_scan('{location_of(db, 'plain')}')").fetchall() == sums


@pytest.mark.slow(keep=["n38"])
@pytest.mark.parametrize("kind", ORDERED, ids=lambda kind: kind.name)
def test_conditions_skip_only_files_without_matching_rows(matrix, kind):
    db, _ = matrix
    location, oracle = location_of(db, "plain"), kind.oracle.format(kind.name)
    table, collation = load(None, location), ' COLLATE "C"' * (kind.iceberg == "string")
    values = db.execute(f"SELECT id, {oracle} FROM plain WHERE {kind.name} IS NOT NULL").fetchall()
    nans = {row for row, value in values if value != value}

    def scanned(condition):
        return set(table.scan(condition, selected_fields=("id",)).to_arrow()["id"].to_pylist())

    assert scanned(IsNull(kind.name)) == set(range(len(values), ROWS))
    assert not nans or scanned(IsNaN(kind.name)) == nans
    with new_reader(None) as reader:
        for row, value in (pair for pair in values if pair[0] not in nans):
            literal = format(value, f".{table.schema().find_type(kind.name).scale}f") if isinstance(value, Decimal) else value
            for operator, condition in ("=", EqualTo), ("<", LessThan), (">=", GreaterThanOrEqual):
                query = f"SELECT id FROM plain WHERE {oracle} {operator} (SELECT {oracle}{collation} FROM plain WHERE id = {row})"
                wanted = {found for (found,) in db.execute(query)} - nans
                found = reader.execute(f"SELECT id FROM iceberg_scan('{location}') WHERE {kind.name} {operator} ?", [literal])
                assert {found for (found,) in found.fetchall()} - nans == wanted, ("DuckDB", operator, value)
                # PyIceberg takes this for a number below all floats.
                if value != -math.inf:
                    assert scanned(condition(kind.name, literal)) - nans == wanted, ("PyIceberg", operator, value)
    assert len(table.scan(EqualTo(kind.name, literal)).plan_files()) == 1


@pytest.mark.slow
def test_times_outside_the_common_years_keep_their_values(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int, day date, stamp timestamp)")
    db.execute("INSERT INTO t VALUES (1, '4713-01-01 BC', '4713-01-01 BC'), (2, '5874897-12-31', '200000-12-31')")
    publish(db, lake, "t", HOURLY)
    query = "SELECT day - date '2000-01-01', extract(epoch FROM stamp)::bigint FROM {} ORDER BY id"
    with new_reader(None) as reader:
        assert reader.execute(query.format(f"iceberg_scan('{location_of(db, 't')}')")).fetchall() == db.execute(query.format("t")).fetchall()
    assert status(db, "adjusted_rows") == 0


@pytest.mark.slow
def test_adjusted_rows_are_counted_while_they_exist(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int, day date, list int[], days date[])")
    db.execute("INSERT INTO t SELECT generate_series(10, 99)")
    db.execute("INSERT INTO t VALUES (1, 'infinity', '[2:2]={1}', NULL), (2, NULL, '[0:0]={1}', NULL), (3, NULL, NULL, '{-infinity}')")
    for statement, count in ("SELECT", 3), ("DELETE FROM t WHERE id = 2", 2), ("UPDATE t SET days = NULL WHERE id = 3", 1), ("SELECT", 1), ("TRUNCATE t", 0):
        db.execute(statement)
        publish(db, lake, "t", HOURLY)
        assert status(db, "adjusted_rows") == count


@pytest.mark.slow
def test_a_numeric_gets_the_scale_that_its_values_need(place):
    db, lake = place
    db.execute("CREATE TABLE t (id serial, n numeric)")
    for value, scale in ("7", 0), ("1.50", 2), ("0.5", 2), ("(1 / 2.0) * (5 / 2.0)", 2), ("1e17", 2), ("1 / 3.0", 20):
        db.execute(f"INSERT INTO t (n) VALUES ({value})")
        publish(db, lake, "t", HOURLY)
        assert type_of(db, "n") == f"decimal(38, {scale})"
        assert_rows(db, "t")


@pytest.mark.slow
def test_a_scale_can_be_chosen_again(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int PRIMARY KEY, n numeric); INSERT INTO t VALUES (1, 1e-38)")
    publish(db, lake, "t", HOURLY)
    db.execute("DELETE FROM t; INSERT INTO t VALUES (2, 100.5)")
    assert '"default" if those values are gone' in describe(fails(db, "CALL coldfront.publish(%s)", "22003", params=[lake]))
    publish(db, lake, None, """types => '{"t.n": "default"}'""")
    assert type_of(db, "n") == "decimal(38, 1)"
    assert_rows(db, "t")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("column", "value", "state"),
    [
        ("numeric", "NaN", "22003"),
        ("int[]", "{{1},{2}}", "2202E"),
        ("numeric(5,2)", "NaN", "22003"),
        ("numeric", "-Infinity", "22003"),
        ("numeric", "1e38", "22003"),
        ("numeric", "1e-39", "22003"),
        ("numeric[]", "{1,NaN}", "22003"),
        ("real[]", "{{1},{2}}", "2202E"),
        ("timestamp", "294276-12-31", "22008"),
    ],
)
def test_an_unfit_value_fails_the_refresh_and_readers_keep_the_last_one(place, column, value, state):
    db, lake = place
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, v {column}); INSERT INTO t VALUES (1); CREATE TABLE other AS SELECT 1 AS id")
    publish(db, lake, "t,other", HOURLY)
    index = Path(lake, "publication.json").read_text()
    db.execute(f"INSERT INTO t VALUES (2, NULL), (42, '{value}'); INSERT INTO other VALUES (2)")
    message = describe(fails(db, "CALL coldfront.publish(%s)", state, params=[lake]))
    assert 'column "v" of public.t in the row with id = 42' in message
    assert "text" in message
    assert db.execute("SELECT DISTINCT state FROM coldfront.published_tables").fetchall() == [("failed",)]
    assert Path(lake, "publication.json").read_text() == index
    assert_rows(db, "t", "SELECT * FROM t WHERE id = 1")
    assert_rows(db, "other", "SELECT 1 AS id")
    publish(db, lake, None, """types => '{"t.v": "text"}'""")
    assert_rows(db, "t", "SELECT id, v::text FROM t")
    assert_rows(db, "other")


@pytest.mark.slow
def test_a_type_whose_text_changes_by_itself_must_be_omitted(place):
    db, lake = place
    db.execute("CREATE TYPE holder AS (r regproc); CREATE DOMAIN role_name AS regrole; CREATE TABLE other (id int)")
    db.execute("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    for column in "regclass", "regtype[]", "holder", "role_name", "aclitem[]", "other":
        db.execute(f"ALTER TABLE t DROP COLUMN IF EXISTS v, ADD v {column}")
        for types in "{}", '{"t.v": "text"}':
            assert "changes by itself" in describe(fails(db, "CALL coldfront.publish(%s, '{t}', types => %s)", "0A000", params=[lake, types]))
    publish(db, lake, "t", """types => '{"t.v": "omit"}'""")
    assert_rows(db, "t", "SELECT id FROM t")


@pytest.mark.slow
def test_the_settings_of_the_database_change_no_text(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int, span tstzrange, pause interval, spot point, at timestamptz)")
    db.execute("INSERT INTO t VALUES (1, '[2020-01-02,)', '1 day 2 hours', '(0.1234567890123456,1)', '2020-01-01 23:00')")
    for setting in "TimeZone = 'Asia/Kathmandu'", "DateStyle = 'German'", "IntervalStyle = 'sql_standard'", "extra_float_digits = -5":
        db.execute(f"ALTER DATABASE {db.info.dbname} SET {setting}")
    publish(db, lake, "t", HOURLY + """, types => '{"t.at": "date"}'""")
    assert_rows(db, "t", "SELECT id, span::text, pause::text, spot::text, at::date FROM t")
