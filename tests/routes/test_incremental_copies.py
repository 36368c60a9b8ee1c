"""Programs that select the rows whose xmin is not below a saved position get every changed row, as from a heap table."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import insert_in_engine
from recovery import run_program
from table_forms import OLD, connect, create
from wraparound import skip_to

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
POSITION = "SELECT pg_snapshot_xmin(pg_current_snapshot())::xid::text::bigint"
CONDITIONS = ["xmin::text::bigint >= %s", "age(xmin) <= age(%s::text::xid)"]
# This is more than a statement records the versions of.
MANY = 12000


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"incremental-{os.getpid()}", fsync="off", autovacuum="off") as made:
        skip_to(made, (1 << 31) + 1000)
        yield made


@pytest.fixture
def make(bare):
    with bare.connect() as admin, connect(bare) as db:
        yield lambda form: create(bare, admin, db, form, has_key=False)


def changed_since(t, position: int) -> tuple:
    """Returns the least and the greatest ID, and the number of rows."""
    (found,) = {t.rows(f"SELECT min(id), max(id), count(*) FROM {{t}} WHERE {condition}", position)[0] for condition in CONDITIONS}
    assert t.value("SELECT max(xmin::text::bigint) FROM {t}") < t.value("SELECT pg_current_xact_id()::xid::text::bigint")
    return found


@pytest.mark.slow
@pytest.mark.parametrize("form", ["heap", "wal", "lake", "rows", "partitions"])
def test_large_statements_are_found_and_older_rows_are_not(make, form):
    t = make(form)
    cool = t.cool if form != "heap" else lambda: None
    t.run("INSERT INTO {t} SELECT generate_series(1, %s), 0", 2 * MANY)
    cool()
    position = t.value(POSITION)
    t.run("INSERT INTO {t} SELECT generate_series(-%s::int, -1), 0", MANY)
    cool()
    assert changed_since(t, position) == (-MANY, -1, MANY)
    position = t.value(POSITION)
    t.run("UPDATE {t} SET v = 1 WHERE id > %s", MANY)
    cool()
    assert changed_since(t, position) == (MANY + 1, 2 * MANY, MANY)
    if form != "heap":
        t.compact()
        assert changed_since(t, position)[1] == 2 * MANY


def test_a_rollback_counts_as_a_change(make):
    t = make("wal")
    t.run("INSERT INTO {t} VALUES (1, 0)")
    t.drain()
    first = t.value("SELECT snapshot_id FROM coldfront.snapshots('{t}') WHERE is_current")
    t.run("UPDATE {t} SET v = 1")
    t.drain()
    position = t.value(POSITION)
    t.admin.execute("SELECT coldfront.rollback_table(%s, %s::bigint)", [t.name, first])
    assert changed_since(t, position) == (1, 1, 1)
    position = t.value(POSITION)
    t.run("INSERT INTO {t} SELECT generate_series(2, %s + 1), 0", MANY)
    assert changed_since(t, position) == (2, MANY + 1, MANY)


def test_the_rows_of_an_unknown_writer_are_always_found(make):
    t = make("wal")
    t.admin.execute(insert_in_engine("public", t.name, f"SELECT 1, 0, DATE {OLD}"))
    for condition in CONDITIONS:
        assert t.rows(f"SELECT id FROM {{t}} WHERE {condition}", t.value(POSITION)) == [(1,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_earlier_values_from_an_unknown_writer_count_as_a_change(make, is_compacted):
    t = make("wal")
    t.run("INSERT INTO {t} VALUES (1, 0)")
    t.drain()
    for value in 1, 0:
        position = t.value(POSITION)
        t.admin.execute("SELECT coldfront.raw_query(%s)", [f"UPDATE ice.public.{t.name} SET v = {value}"])
        if is_compacted:
            run_program(t.bare.pg, "compactor", "run", "--table", f"public.{t.name}", "--task", "compact", "--rewrite-all")
        for condition in CONDITIONS:
            assert t.rows(f"SELECT v FROM {{t}} WHERE {condition}", position) == [(value,)]


def test_earlier_values_count_as_a_change_with_a_rest_catalog_and_the_path_lake(stack):
    name = f"changed_back_{os.getpid()}"
    with stack.connect() as db:
        db.execute(f"CREATE TABLE public.{name} (v int) USING iceberg; SELECT coldfront.set_write_path('public', '{name}', 'lake')")
        # A transaction without an ID records no version.
        db.execute(f"SELECT pg_current_xact_id(); INSERT INTO public.{name} VALUES (0)")
        for value in 1, 0:
            position = db.execute(POSITION).fetchone()
            db.execute("SELECT coldfront.raw_query(%s)", [f"UPDATE ice.public.{name} SET v = {value}"])
            for condition in CONDITIONS:
                assert db.execute(f"SELECT v FROM public.{name} WHERE {condition}", position).fetchall() == [(value,)]
        db.execute("SELECT coldfront.drop_iceberg_table('public', %s, true)", [name])
