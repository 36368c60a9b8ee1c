"""Key lookups in a table with many files prune the irrelevant files and return the same rows as a heap table."""

from __future__ import annotations

import lake
import psycopg
import pyarrow
import pytest
from probe import create
from pyarrow import parquet

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLUMNS = "id bigint, name text, day date, at timestamptz, moment timestamp, code uuid, raw bytea, kind integer, price numeric(10,2)"
FILES, ROWS = 12, 20
# Names in a file are alike in their first 16 bytes, the last of which is half a character: what writers keep of them as bounds.
ROW = (
    "SELECT i, CASE WHEN i % 10 <> 9 THEN chr(97 + i::integer / {rows}) || 'ääääääää' || i END, date '1969-12-20' + i::integer,"
    " timestamptz '1969-12-25 00:00+00' + i * interval '1 hour', timestamp '1969-12-25' + i * interval '1 hour', md5(i::text)::uuid,"
    " decode(lpad(to_hex(i % 256), 2, '0') || repeat('00ff', i::integer % 12), 'hex'), i % 7, i * 0.25 FROM generate_series({first}, {last}) AS i"
)
KEYS = [
    "id = 17", "id = 239", "id = -1", "id = 17::smallint", "id = 18.0", "id IN (3, 77, 300)", "id = ANY (ARRAY[5, NULL, 199]::bigint[])", "id < 4",
    "id >= 237", "id > 20 AND id <= 23", "300 > id AND 238 <= id", "id = NULL", "id BETWEEN 59 AND 61", "id IS NULL", "kind = 3 AND id < 30",
    "id = 3 OR id = 120", "name = (SELECT name FROM k.heap WHERE id = 41)", "name = 'aääääääää5'", "name IN ('aääääääää5', 'bääääääää21', '')",
    "name = ''", "name = 'b'", "name > 'b' AND id = 27", "name LIKE 'b%' AND id < 43", "name = 'bäääääää'", "day = '1969-12-31'",
    "day < '1969-12-22'", "day > 'infinity'", "day < 'infinity' AND id = 9", "at = '1969-12-25 05:00+00'", "at < '1969-12-25 03:00+00'",
    "at > '1970-01-03 20:00+00'", "at > '-infinity' AND id = 4", "moment = '1969-12-31 23:00'",
    "moment BETWEEN '1969-12-31 22:00' AND '1970-01-01 02:00'", "code = md5('100')::uuid", "code IN (md5('7')::uuid, md5('238')::uuid)",
    "raw = '\\x05'", "raw = '\\x0a00ff00ff00ff00ff00ff00ff00ff00ff00ff00ff'", "raw IN ('\\x00', '\\x0100ff')", "price = 5",
    "id = 17 AND name IS NULL", "id = 19 AND name IS NULL",
]  # fmt: skip


def rows(part: int) -> str:
    return ROW.format(rows=ROWS, first=part * ROWS, last=part * ROWS + ROWS - 1)


@pytest.fixture(scope="module")
def pg(own_stack, gates):
    with own_stack.connect() as db:
        db.execute("CREATE SCHEMA k")
        create(db, "k", "cold", COLUMNS)
        db.execute(f"CREATE TABLE k.heap ({COLUMNS})")
        for part in range(FILES):
            db.execute(f"INSERT INTO k.heap {rows(part)}")
            db.execute(f"INSERT INTO k.cold {rows(part)}")
    return own_stack


@pytest.fixture
def db(pg):
    with pg.connect() as session:
        yield session


def files(db: psycopg.Connection, query: str) -> int:
    """Data files that the engine read for a query."""
    ((found,),) = db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {query}").fetchall()
    return next(iter(numbers(found, "Engine Files")))


def numbers(node, key: str) -> list:
    if isinstance(node, list):
        return [number for part in node for number in numbers(part, key)]
    if isinstance(node, dict):
        return [value for name, value in node.items() if name == key] + [number for part in node.values() for number in numbers(part, key)]
    return []


def same(db: psycopg.Connection, query: str) -> None:
    """The query, which names the table `cold`, has the heap's rows."""
    expected, found = (sorted(map(str, db.execute(text))) for text in (query.replace("k.cold", "k.heap"), query))
    assert found == expected, query


@pytest.mark.slow(keep=24)
@pytest.mark.parametrize("condition", KEYS)
def test_key_conditions_return_the_rows_of_a_heap(db, condition):
    same(db, f"SELECT * FROM k.cold WHERE {condition}")


def test_few_files_are_read(db):
    for condition in ("id = 17", "name = 'aääääääää5'", "day = '1970-01-02'", "id IN (3, 4, 5)"):
        assert files(db, f"SELECT price FROM k.cold WHERE {condition}") == 1, condition
    assert files(db, "SELECT price FROM k.cold WHERE id IN (3, 239)") == 2
    assert files(db, "SELECT price FROM k.cold WHERE id = -5") == 0


def test_a_warm_row_costs_one_request_to_the_catalog(db, gates):
    query = "SELECT name, price FROM k.cold WHERE id = 133"
    for _ in range(3):
        db.execute(query)
    before = gates.catalog.pieces, gates.store.pieces
    assert len(db.execute(query).fetchall()) == 1
    assert gates.catalog.pieces - before[0] <= 1 and gates.store.pieces == before[1]


def test_prepared_and_joined(db):
    db.execute("PREPARE by_key (bigint, text) AS SELECT id, name FROM k.cold WHERE id = $1 OR id = $1 + 1 AND name = $2")
    db.execute("SET plan_cache_mode = force_generic_plan")
    db.execute("PREPARE one (bigint) AS SELECT id, day FROM k.cold WHERE id = $1")
    assert [len(db.execute(f"EXECUTE one ({key})").fetchall()) for key in ("7", "700", "NULL", "239")] == [1, 0, 0, 1]
    same(db, "SELECT h.id, c.day FROM k.heap AS h, LATERAL (SELECT day FROM k.cold AS c WHERE c.id = h.id * 13 OFFSET 0) AS c WHERE h.id < 9")
    same(db, "SELECT a.name, b.name FROM k.cold AS a JOIN k.cold AS b ON b.id = a.id + 1 WHERE a.id = 12")


def test_every_statement_sees_the_newest_state(pg, db):
    create(db, "k", "moving", "id bigint, v text")
    by_key = "SELECT v FROM k.moving WHERE id = 1"
    assert db.execute(by_key).fetchall() == []
    db.execute("INSERT INTO k.moving VALUES (1, 'first'), (2, 'second')")
    with pg.connect() as other:
        assert db.execute(by_key).fetchall() == [("first",)]
        with other.transaction():
            other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert other.execute(by_key).fetchall() == [("first",)]
            db.execute("UPDATE k.moving SET v = 'changed' WHERE id = 1")
            assert other.execute(by_key).fetchall() == [("first",)]
            assert db.execute(by_key).fetchall() == [("changed",)]
        assert other.execute(by_key).fetchall() == [("changed",)]
        with other.transaction():
            other.execute("UPDATE k.moving SET v = 'mine' WHERE id = 1")
            assert (other.execute(by_key).fetchall(), db.execute(by_key).fetchall()) == ([("mine",)], [("changed",)])
    db.execute("DELETE FROM k.moving WHERE id = 1")
    assert db.execute(by_key).fetchall() == []
    assert db.execute("SELECT v FROM k.moving WHERE id = 2").fetchall() == [("second",)]


@pytest.mark.slow
def test_rows_that_the_write_path_wal_has_changed(db):
    """What is in the delta, and what it says of the files, goes for chosen files too."""
    create(db, "k", "small", "id bigint, v text")
    db.execute("CREATE TABLE k.small_heap (id bigint, v text)")
    for table in ("k.small", "k.small_heap"):
        for part in range(4):
            db.execute(f"INSERT INTO {table} SELECT i, 'v' || i FROM generate_series({part * 10}, {part * 10 + 9}) AS i")
        db.execute(f"DELETE FROM {table} WHERE id = 12")
    db.execute("SELECT coldfront.set_write_path('k', 'small', 'wal')")
    queries = [f"SELECT * FROM {{}} WHERE id = {key}" for key in (3, 11, 12, 14, 15, 35, 50)]
    queries += ["SELECT count(*), min(v) FROM {} WHERE id IN (3, 12, 14, 15, 50)", "SELECT v FROM {} WHERE id BETWEEN 13 AND 21"]
    for change in (
        "UPDATE {} SET v = 'new' WHERE id = 14",
        "DELETE FROM {} WHERE id = 15",
        "INSERT INTO {} VALUES (50, 'fresh')",
        "UPDATE {} SET v = v || '+' WHERE id IN (14, 50, 3)",
    ):
        for table in ("k.small", "k.small_heap"):
            db.execute(change.format(table))
        for query in queries:
            expected, found = (sorted(map(str, db.execute(query.format(table)))) for table in ("k.small_heap", "k.small"))
            assert found == expected, (change, query)
    assert files(db, "SELECT v FROM k.small WHERE id = 35") == 1


def test_what_another_program_commits_is_seen(pg, db):
    create(db, "k", "foreign", "id bigint, v text")
    db.execute("INSERT INTO k.foreign VALUES (1, 'ours')")
    by_key = "SELECT v FROM k.foreign WHERE id = 1 ORDER BY v"
    assert db.execute(by_key).fetchall() == [("ours",)]
    table = lake.catalog(pg.environment()).load_table(("k", "foreign"))
    table.append(table.scan().to_arrow())
    assert db.execute(by_key).fetchall() == [("ours",), ("ours",)]


def test_files_that_lack_field_ids(pg, db, tmp_path):
    """Another program registered them as they were; their columns go by name."""
    create(db, "k", "registered", "id bigint, v text")
    db.execute("INSERT INTO k.registered VALUES (1, 'ours')")
    table = lake.catalog(pg.environment()).load_table(("k", "registered"))
    path = f"{table.location()}/data/registered.parquet"
    with table.io.new_output(path).create() as file:
        parquet.write_table(pyarrow.table({"v": ["theirs"], "id": pyarrow.array([2], pyarrow.int64())}), file)
    table.add_files([path])
    for _ in range(2):
        assert db.execute("SELECT v FROM k.registered WHERE id = 2").fetchall() == [("theirs",)]
        assert db.execute("SELECT v FROM k.registered WHERE id IN (1, 2) ORDER BY id").fetchall() == [("ours",), ("theirs",)]


def test_a_file_that_is_no_table_s_may_change(pg, db):
    """Between two reads of it, a row of a table is read by its key, whose files are taken to be what they were."""
    table = lake.catalog(pg.environment()).load_table(("k", "cold"))
    path = f"{table.location()}/data/changing.parquet"
    for value in (1, 2, 3):
        with table.io.new_output(path).create(overwrite=True) as file:
            parquet.write_table(pyarrow.table({"v": [value]}), file)
        assert db.execute("SELECT r ->> 'v' FROM duckdb.query(%s) AS r", [f"SELECT v FROM read_parquet('{path}')"]).fetchone() == (str(value),)
        assert db.execute("SELECT id FROM k.cold WHERE id = 17").fetchall() == [(17,)]


def test_lookups_match_a_heap_after_columns_change(db):
    create(db, "k", "changing", "id bigint, v text, n integer")
    db.execute("CREATE TABLE k.changing_heap (id bigint, v text, n integer)")
    for change in (
        "INSERT INTO {} VALUES (1, 'a', 1), (2, 'b', 2)", "ALTER TABLE {} RENAME COLUMN v TO w", "ALTER TABLE {} ADD COLUMN v text",
        "INSERT INTO {} VALUES (3, 'c', 3, 'new')", "ALTER TABLE {} DROP COLUMN n", "ALTER TABLE {} ADD COLUMN n bigint",
        "INSERT INTO {} VALUES (4, 'd', 'newer', 4000000000)",
    ):  # fmt: skip
        for table in ("k.changing", "k.changing_heap"):
            db.execute(change.format(table))
        for query in ("SELECT * FROM {} WHERE id = 1", "SELECT * FROM {} WHERE id IN (2, 3, 4)", "SELECT count(*) FROM {} WHERE id > 1"):
            expected, found = (sorted(map(str, db.execute(query.format(table)))) for table in ("k.changing_heap", "k.changing"))
            assert found == expected, (change, query)
