"""Unique keys are checked through the indexes of cold rows, mostly without a request, and as on a heap."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing

import psutil
import psycopg
import pytest
from archive import Archiver
from conftest import SCRATCH
from key_twins import Twins, icu_server
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare():
    with icu_server(SCRATCH / f"key-checks-{os.getpid()}") as made:
        yield made


@pytest.fixture
def twins(bare) -> Iterator[Twins]:
    with closing(Twins(bare)) as made:
        yield made


EVEN = "SELECT 2 * i FROM generate_series(1, 2000) AS i"
ALL = "INSERT INTO @ SELECT generate_series(1, {}) ON CONFLICT DO NOTHING"
# As in version 7, the first half rises. The bounds of a file ignore the second.
RISING_UUID = "rpad(lpad(i::text, 12, '0'), 32, '7')::uuid"
# A column, its key, its values, and other spellings of the same keys.
KEYS = [
    ("smallint", "k DESC", "i - 20", None),
    ("uuid", "k", "md5(i::text)::uuid", None),
    ("text", "k", "'é' || i", None),
    ("char(8)", "k", "i", "i || ' '"),
    ("bpchar", "k", "i || '  '", "i"),
    ("bytea", "k", "int4send(i)", None),
    ("numeric(9, 2)", "k", "i / 4.0 - 3", None),
    ("real", "k", "CASE i WHEN 2 THEN 'NaN' ELSE i - 4.0::real END", "CASE i WHEN 2 THEN 'NaN' ELSE -(4.0::real - i) END"),
    ("timestamptz", "k", "to_timestamp((i - 9) * 1e8)", None),
    ("numeric", "k", "i", "i * 1.000"),
    ("citext", "k", "'é' || i", "'É' || i"),
    ("text COLLATE any_case", "k", "'é' || i", "'É' || i"),
    ("varchar(9)", "lower(k)", "'é' || i", "'É' || i"),
    ("interval", "k", "i * interval '1 day'", "i * interval '24 hours'"),
    ("jsonb", "k", "to_jsonb(i)", "to_jsonb(i * 1.0)"),
    ("int[]", "k", "ARRAY[i, NULL]", None),
    ("int", "(k / 8), (k::bit(3))", "i", None),
]


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize(("column", "key", "value", "other"), KEYS, ids=[key[0] for key in KEYS])
def test_equal_keys_are_found_through_the_index(twins, column, key, value, other):
    twins.create(f"k {column}, n int", f"SELECT {value}, i FROM generate_series(2, 40, 2) AS i", f"CREATE UNIQUE INDEX ON @ ({key})")
    insert = f"INSERT INTO @ SELECT {other or value}, 0 FROM generate_series"
    assert twins.same(f"{insert}(6, 6) AS i") == "23505"
    with twins.counting() as work:
        found = twins.same(f"{insert}(1, 44) AS i ON CONFLICT ({key.removesuffix(' DESC')}) DO UPDATE SET n = -@.n RETURNING n")
    assert sum(n < 0 for (n,) in found) == 20
    assert work["seeks"] and not work["queries"]


def test_nulls_and_labels_are_keys(twins):
    twins.create("a int, b mood, UNIQUE NULLS NOT DISTINCT (a, b)", "VALUES (NULL, 'sad'::mood), (1, NULL), (NULL, NULL), (1, 'glad')")
    rows = "SELECT * FROM unnest('{NULL, 1, 2}'::int[]) AS a, unnest('{NULL, sad, glad}'::mood[]) AS b"
    assert twins.same(f"INSERT INTO @ {rows} ON CONFLICT DO NOTHING") == 5


def test_rows_with_the_same_hash_are_compared(twins):
    # PostgreSQL's hash of a numeric ignores its sign.
    twins.create("k numeric PRIMARY KEY", "VALUES (1), (2)")
    assert twins.db.execute("SELECT hash_numeric_extended(1, 0) = hash_numeric_extended(-1, 0)").fetchone()[0]
    assert twins.served("SELECT * FROM @ WHERE k = -1") == []
    assert twins.same("INSERT INTO @ VALUES (-1), (1), (2), (-2) ON CONFLICT DO NOTHING RETURNING k") == [(-1,), (-2,)]


@pytest.mark.parametrize(("column", "value", "key"), [("bigint", "i", "(k)"), ("uuid", RISING_UUID, "(k)"), ("int", "i", "(k) WHERE k > 5")])
def test_rising_keys_need_no_index(twins, column, value, key):
    twins.create(f"k {column}", f"SELECT {value} FROM generate_series(1, 100) AS i", f"CREATE UNIQUE INDEX ON @ {key}")
    with twins.counting() as work:
        for first in range(101, 200, 10):
            assert twins.same(f"INSERT INTO @ SELECT {value} FROM generate_series({first}, {first + 9}) AS i") == 10
    assert set(work) == {"covers"} and work["covers"] <= 2
    assert twins.same(f"INSERT INTO @ SELECT {value} FROM generate_series(100, 100) AS i") == "23505"


def test_keys_hold_without_space_for_indexes(twins):
    twins.create("k int PRIMARY KEY", EVEN)
    admin = twins.connect(role="none")

    def resize(size: str) -> None:
        admin.execute(f"ALTER SYSTEM SET coldfront.index_size_mb = {size}")
        admin.execute("SELECT pg_reload_conf()")
        wait_until("the reload", lambda: twins.db.execute("SHOW coldfront.index_size_mb").fetchone() == (size,))

    resize("0")
    try:
        with twins.counting() as work:
            assert twins.same("INSERT INTO @ SELECT generate_series(4001, 4100)") == 100
            assert twins.same("INSERT INTO @ VALUES (3), (4) ON CONFLICT DO NOTHING") == 1
        assert work == {"covers": 1, "queries": 2}
    finally:
        resize("-1")


def test_new_keys_of_a_tiered_table_need_no_request(bare, twins, tmp_path):
    with bare.connect() as db:
        db.execute("CREATE TABLE tiered (k int PRIMARY KEY, ts date NOT NULL DEFAULT now()); INSERT INTO tiered SELECT generate_series(1, 99), '2020-01-01'")
        db.execute("CALL coldfront.tier_table('tiered', time_column => 'ts', hot_period => '30 days')")
        Archiver(bare, tmp_path).run("public.tiered")
        with twins.counting() as work:
            db.execute("INSERT INTO tiered VALUES " + ", ".join(f"({k})" for k in range(100, 120)))
            with db.cursor().copy("COPY tiered (k) FROM STDIN") as copy:
                copy.write("".join(f"{k}\n" for k in range(120, 140)))
        assert not work
        with twins.counting() as work:
            assert db.execute("INSERT INTO tiered VALUES (99) ON CONFLICT DO NOTHING").rowcount == 0
        assert work["seeks"] == 1


@pytest.mark.parametrize("column", ["int", "citext"])
def test_filters_answer_for_absent_keys(twins, column):
    twins.create(f"k {column} PRIMARY KEY", EVEN)
    with twins.counting() as work:
        assert twins.same("INSERT INTO @ SELECT generate_series(1, 3999, 2)") == 2000
    assert work.total() < 60
    twins.change()
    assert twins.same(ALL.format(300)) == 0


def test_keys_that_pass_the_filters_are_asked_for_once_and_in_batches(twins):
    twins.create("k int PRIMARY KEY", "SELECT generate_series(1, 2000)")
    twins.change("DELETE FROM @ WHERE k BETWEEN 100 AND 499")
    db = twins.db
    with twins.counting() as work:
        db.execute("INSERT INTO t VALUES (499) ON CONFLICT DO NOTHING")
        db.execute("INSERT INTO t VALUES " + ", ".join(f"({k})" for k in range(100, 200)))
        db.execute("SET plan_cache_mode = force_generic_plan")
        db.execute("INSERT INTO t VALUES " + ", ".join(["(%s)"] * 100), [str(k) for k in range(200, 300)], prepare=True)
        with db.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write("".join(f"{k}\n" for k in range(300, 400)))
    assert (work["seeks"], work["queries"]) == (4, 0)
    with pytest.raises(psycopg.errors.UniqueViolation, match="line 21"), db.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("".join(f"{k}\n" for k in [*range(400, 420), 7, 420]))


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("column", ["int", "citext"])
@pytest.mark.parametrize("damage", ["zeroed", "truncated", "removed"])
def test_a_damaged_filter_admits_no_duplicate(twins, column, damage):
    others = twins.files()
    twins.create(f"k {column} PRIMARY KEY", EVEN)
    assert twins.same("INSERT INTO @ VALUES (301), (303)") == 2
    opened = {file.path for file in psutil.Process(twins.db.info.backend_pid).open_files()}
    (path,) = (path for path in twins.files() - others if str(path.resolve()) in opened)
    if damage == "removed":
        path.unlink()
    else:
        path.write_bytes(bytes(path.stat().st_size if damage == "zeroed" else 0))
    assert twins.same(ALL.format(50)) == 25
    twins.db = twins.connect()
    assert twins.same(ALL.format(100)) == 25


@pytest.mark.slow
@pytest.mark.parametrize("column", ["int", "numeric"])
def test_repeated_probes_get_a_large_index_built(twins, column):
    twins.create(f"k {column}", "SELECT 2 * i FROM generate_series(1, 101000) AS i")
    # Such a load would build an index that preceded it.
    twins.change("ALTER TABLE @ ADD PRIMARY KEY (k)", "REINDEX TABLE @")
    with twins.counting() as work:
        assert twins.same(ALL.format(1000)) == 500
    # Each of the 500 duplicates would take a query. One seek can answer many of them, because they ascend.
    assert work["queries"] < 300 and work["seeks"] > 0
    # From now on, the index answers all of them.
    with twins.counting() as work:
        assert twins.same(ALL.format(3000)) == 1000
    assert work["queries"] == 0 and work["seeks"] > 0
