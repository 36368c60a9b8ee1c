"""Other engines see a new column only once every file has it. A heap table is the oracle for PyIceberg and DuckDB."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from exchange import SCHEMA, Lake, both_catalogs
from outside_twin import Table
from probe import fails
from stack import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def lakes(own_stack):
    with both_catalogs(own_stack, "-hidden") as made:
        yield made


@pytest.fixture(params=["rest", "embedded"])
def t(request, lakes):
    table = Table(lakes[request.param])
    with table.db:
        table.db.execute("SET coldfront.defer_defaults = on")
        yield table


@pytest.mark.slow
def test_a_large_table_is_not_rewritten_under_its_lock(lakes):
    t = Table(lakes["rest"], rows=300_001)
    with t.db:
        before = t.files()
        t.run("ALTER TABLE @ ADD locked boolean NOT NULL DEFAULT false")
        assert (t.files(), t.load().schema().column_names) == (before, ["id"])
        assert t.db.execute(f"SELECT count(*) FROM {t.name} WHERE NOT locked").fetchone() == (300_001,)
        assert t.db.execute("SELECT FROM coldfront.check('1 min') WHERE problem ~ 'do not see locked'").rowcount == 1
        t.compact()
        assert t.load().scan("locked = false").count() == 300_001


def test_a_rewrite_by_another_engine_loses_no_value(lakes):
    """A REST catalog accepts that commit, so the column is hidden only while it has nothing but its default."""
    t = Table(lakes["rest"])
    with t.db:
        t.run("SET coldfront.defer_defaults = on; ALTER TABLE @ ADD n int DEFAULT 5; INSERT INTO @ VALUES (10), (11)")
        assert t.seen() == ["id"]
        for number, statement in (10, "UPDATE @ SET n = 6 WHERE id > 7"), (9, "SELECT"):
            t.load().delete(f"id = {number}")
            t.db.execute(f"DELETE FROM {t.name}_heap WHERE id = {number}")
            t.run(statement)
            assert t.seen() == ["id", "n"]


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("change", ["SET (partition_by = 'n')", "SET (sort_by = 'n')", "DROP id"])
def test_a_column_that_cannot_stay_hidden_is_filled(t, change):
    t.run("ALTER TABLE @ ADD n int DEFAULT 5")
    t.db.execute(f"DELETE FROM {t.name} WHERE id = 1")
    t.db.execute(f"ALTER TABLE {t.name} {change}")
    t.db.execute("SELECT coldfront.drain(%s)", [t.name])
    assert t.load().scan().to_arrow()["n"].to_pylist() == [5] * 8
    assert t.db.execute(f"SELECT count(*), sum(n) FROM {t.name}").fetchone() == (8, 40)


@pytest.mark.slow
def test_the_server_fills_files_only_for_a_reader_or_on_request():
    settings = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}
    with Bare(SCRATCH / f"hidden-columns-{os.getpid()}", **settings) as bare, sql_catalog(bare.pg) as catalog:
        t = Table(Lake("default", bare, catalog))
        with t.db:
            t.db.execute(f"CREATE ROLE shop; GRANT USAGE ON SCHEMA {SCHEMA} TO shop; ALTER TABLE {t.name} OWNER TO shop")
            visited = "SELECT count(*) FROM coldfront.compacted_version NATURAL JOIN coldfront._table_versions()"
            for name, cause in ("a", f"SELECT coldfront.fill_columns('{t.name}')"), ("b", "RESET ROLE; GRANT pg_read_all_data TO shop"):
                before = t.files()
                t.run(f"ALTER TABLE @ ADD {name} int DEFAULT 5")
                wait_until("the compactor", lambda: t.db.execute(visited).fetchone()[0])
                assert t.files() == before and name not in t.seen()
                t.db.execute(f"SET ROLE shop; {cause}; RESET ROLE")
                wait_until("the column", lambda name=name: name in t.load().schema().column_names)
                t.seen()
            assert t.db.execute("SELECT coldfront.fill_columns(%s)", [t.name]).fetchone() == (None,)
            fails(t.db, f"SELECT coldfront.fill_columns('{t.name}_heap')", "42809")
