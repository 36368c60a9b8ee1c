"""The endpoint serves a table under its own name only if that is whole, and is this server's own."""

from __future__ import annotations

import itertools
import os

import duckdb
import pytest
from bare import Bare
from buckets import create_events, create_files
from conftest import SCRATCH
from published import new_directory, publish
from pyiceberg.exceptions import NoSuchTableError
from recovery import standby_of, wait_for_replay
from rest_endpoint import PASSWORD, Endpoint, running
from warehouse import clone, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
ANALYST = f"CREATE ROLE analyst LOGIN PASSWORD '{PASSWORD}'"
TABLE = "CREATE TABLE t AS SELECT 1 AS id, 2 AS n, 'a' AS v"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"publishing-endpoint-{os.getpid()}", scram_iterations="1") as bare:
        with bare.connect() as db:
            db.execute(ANALYST)
        yield bare


@pytest.fixture(scope="module")
def endpoint(site):
    with running(site.pg) as made:
        yield made


@pytest.fixture
def schema():
    return f"s{next(_numbers)}"


@pytest.fixture
def location(site, schema):
    return new_directory(site, schema)


@pytest.fixture
def db(site, schema):
    with site.connect() as connection:
        connection.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}; GRANT USAGE ON SCHEMA {schema} TO analyst")
        connection.execute(f"ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT SELECT ON TABLES TO analyst")
        yield connection


def served(endpoint: Endpoint, schema: str) -> set[str]:
    names = {table["name"] for table in endpoint.ask(f"namespaces/{schema}/tables").json().get("identifiers", [])}
    for name in names | {"t", "t_cold"}:
        statuses = [endpoint.ask(f"namespaces/{schema}/tables/{name}", method=method).status_code for method in ("GET", "HEAD")]
        assert statuses == ([200, 204] if name in names else [404, 404]), name
    return names


def assert_whole(endpoint: Endpoint, db, schema: str, table: str = "t") -> None:
    expected = db.execute(f"SELECT id, n, v FROM {table} ORDER BY id").fetchall()
    with endpoint.duckdb() as reader:
        assert reader.execute(f"SELECT id, n, v FROM app.{schema}.{table} ORDER BY id").fetchall() == expected
    rows = endpoint.pyiceberg().load_table((schema, table)).scan().to_arrow().to_pylist()
    assert sorted((row["id"], row["n"], row["v"]) for row in rows) == expected


@pytest.mark.slow
def test_a_tiered_table_has_its_name_only_while_it_is_published(endpoint, db, schema, location):
    create_events(db, "t", rows=600)
    assert served(endpoint, schema) == {"t_cold"}
    with pytest.raises(NoSuchTableError, match=r"coldfront.publish\(\)"):
        endpoint.pyiceberg().load_table((schema, "t"))
    with endpoint.duckdb() as reader, pytest.raises(duckdb.CatalogException):
        reader.execute(f"FROM app.{schema}.t")
    publish(db, location, "t", "every => '1 hour'")
    db.execute("DELETE FROM t WHERE id % 7 = 0; UPDATE t SET v = 'changed' WHERE id % 50 = 0")
    publish(db, location)
    assert served(endpoint, schema) == {"t", "t_cold"}
    assert_whole(endpoint, db, schema)
    db.execute("CALL coldfront.unpublish(%s)", [location])
    assert served(endpoint, schema) == {"t_cold"}
    db.execute("CREATE TABLE t_cold (id int)")
    assert served(endpoint, schema) == set()


def test_types_that_would_mislead_keep_an_iceberg_table_from_its_name(endpoint, db, schema, location):
    db.execute("CREATE DOMAIN price AS money; CREATE TYPE item AS (n int, cost price); CREATE DOMAIN exact AS numeric(38, 2)")
    misleading = {"cash": "money", "grid": "int[]", "total": "numeric", "wide": "numeric(39)", "nested": "item"}
    misleading |= {"round": "numeric(9,-2)", "tiny": "numeric(3,5)"}
    for name, kind in (misleading | {"plain": "exact", "embedding": "real[]"}).items():
        db.execute(f"CREATE TABLE {name} (v {kind}) USING iceberg")
    assert served(endpoint, schema) == {"plain", "embedding", *(f"{name}_cold" for name in misleading)}
    db.execute("INSERT INTO cash VALUES (12.34)")
    publish(db, location, "cash", "every => '1 hour'")
    assert [str(row["v"]) for row in endpoint.pyiceberg().load_table((schema, "cash")).scan().to_arrow().to_pylist()] == ["12.34"]


@pytest.mark.slow
def test_a_published_iceberg_table_and_a_materialized_view_are_served(endpoint, db, schema, location):
    create_files(db, "t", files=1, rows=600)
    db.execute("DELETE FROM t WHERE id < 9; CREATE MATERIALIZED VIEW summary AS TABLE t")
    publish(db, location, "t,summary", "every => '1 hour'")
    assert served(endpoint, schema) == {"t", "summary"}
    assert endpoint.pyiceberg().load_table((schema, "t")).location().startswith(location)
    for table in "t", "summary":
        assert_whole(endpoint, db, schema, table)


@pytest.mark.slow
def test_privileges_and_withdrawals_apply_before_the_next_refresh(endpoint, db, schema, location):
    db.execute(TABLE)
    publish(db, location, "t", "every => '1 hour'")
    assert_whole(endpoint, db, schema)
    for change, undo in (
        ("REVOKE SELECT ON t FROM analyst; GRANT SELECT (id, n, v) ON t TO analyst", "GRANT SELECT ON t TO analyst"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "ALTER TABLE t DISABLE ROW LEVEL SECURITY"),
        ("ALTER TABLE t RENAME TO former; CREATE TABLE t (); ALTER TABLE t OWNER TO analyst", "DROP TABLE t; ALTER TABLE former RENAME TO t"),
    ):
        db.execute(change)
        assert served(endpoint, schema) == set(), change
        db.execute(undo)
        # The worker may have withdrawn the table meanwhile.
        publish(db, location, "t")
        assert served(endpoint, schema) == {"t"}, undo
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    publish(db, location, "t", "ignore_row_security => true")
    assert served(endpoint, schema) == set()


@pytest.mark.slow
def test_a_standby_serves_the_tables_and_a_copy_does_not(site, db, schema, location):
    db.execute(TABLE)
    publish(db, location, "t", "every => '1 hour'")
    with standby_of(site) as standby, running(standby) as endpoint:
        db.execute("INSERT INTO t VALUES (2)")
        publish(db, location)
        wait_for_replay(db, standby)
        assert_whole(endpoint, db, schema)
        with standby.connect() as reader:
            assert reader.execute("SELECT DISTINCT state FROM coldfront.published_tables WHERE location = %s", [location]).fetchall() == [("ok",)]
            assert reader.execute("SELECT problem FROM coldfront.check() WHERE part = 'published'").fetchall() == []
    copy = clone(site.pg, "staging")
    with started(copy) as staging, running(copy) as endpoint:
        assert served(endpoint, schema) == set()
        staging.execute(f"SET search_path = {schema}; UPDATE t SET v = 'masked'")
        publish(staging, f"{location}-staging", "t")
        assert_whole(endpoint, staging, schema)


@pytest.mark.slow
def test_published_tables_are_served_beside_a_rest_catalog(own_stack):
    with own_stack.connect() as db, running(own_stack.pg) as endpoint:
        db.execute(f"{ANALYST}; {TABLE} ; CREATE TABLE cold USING iceberg AS TABLE t; CREATE TABLE unpublished USING iceberg AS TABLE t")
        db.execute("GRANT SELECT ON t, cold, unpublished TO analyst")
        assert "uses a REST catalog" in endpoint.ask("config").text
        publish(db, str(own_stack.run_dir / "lake"), "t,cold")
        assert served(endpoint, "public") == {"t", "cold"}
        for table in "t", "cold":
            assert_whole(endpoint, db, "public", table)
