"""What an owner's tools read in the catalogs: the number of rows, the list of tables, and their definitions."""

from __future__ import annotations

import os

import pytest
import sqlalchemy
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from table_kinds import KINDS, Table, make_cold, settle
from twin_tables import NEW, OLD, SETTINGS

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TABLES = [Table("app", name.replace("-", "_"), KINDS[name]) for name in ("wal", "rows", "partitions-wal", "lake", "partitioned-rows")]
INSERT = "INSERT INTO {} SELECT generate_series({}), {}"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"shown-catalogs-{os.getpid()}", **SETTINGS) as bare, bare.connect() as admin:
        admin.execute("CREATE ROLE app LOGIN; CREATE SCHEMA AUTHORIZATION app; SET ROLE app")
        for table in TABLES:
            admin.execute(table.create("id int, ts date"))
            admin.execute(f"{INSERT.format(table, '1, 90', OLD)}; {INSERT.format(table, '91, 100', NEW)}")
            admin.execute(f"ANALYZE {table}")
        admin.execute("RESET ROLE")
        make_cold(admin, Archiver(bare, bare.dir), TABLES)
        yield bare


@pytest.fixture
def db(site):
    with site.connect(user="app") as session:
        yield session


def reltuples(db, table: Table | str) -> float:
    return db.execute("SELECT reltuples FROM pg_class WHERE oid = %s::regclass", [str(table)]).fetchone()[0]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("table", TABLES, ids=str)
def test_reltuples_counts_all_rows(site, db, table):
    assert reltuples(db, table) == 100
    for statement in "ANALYZE {}", "VACUUM {}", "CREATE INDEX ON {} (id)", "REINDEX TABLE {}", "VACUUM FULL {}":
        db.execute(statement.format(table))
        assert reltuples(db, table) == 100, statement
    with db.transaction(force_rollback=True):
        db.execute(f"TRUNCATE {table}")
    db.execute(f"DELETE FROM {table} WHERE id <= 20; UPDATE {table} SET id = -id WHERE id <= 30")
    with site.connect() as admin:
        settle(admin, Archiver(site, site.dir), table)
    assert reltuples(db, table) == 80
    db.execute(INSERT.format(table, "101, 120", NEW))
    db.execute(f"ANALYZE {table}")
    assert reltuples(db, table) == 100


def test_autovacuum_and_the_planner_keep_the_count_of_the_heap_part(db):
    (stored,) = db.execute("SELECT to_jsonb(c) -> 'reltuples' FROM pg_class AS c WHERE oid = 'app.rows'::regclass").fetchone()
    assert (stored,) == db.execute(f"SELECT count(*) FROM app.rows WHERE ts = {NEW}").fetchone()


def test_the_usual_quick_count_works_if_all_rows_are_cold(db):
    db.execute("CREATE TABLE app.counted AS SELECT generate_series(1, 2500) AS id")
    db.execute("CALL coldfront.tier_table('app.counted', hot_period => '0')")
    db.execute("CALL coldfront.archive_now('app.counted')")
    db.execute("VACUUM ANALYZE app.counted")
    assert db.execute("SELECT to_jsonb(c) -> 'relpages' FROM pg_class AS c WHERE relname = 'counted'").fetchone() == (0,)
    count = "SELECT round(reltuples / relpages * (pg_relation_size(oid) / 8192)) FROM pg_class WHERE oid = %s::regclass"
    assert db.execute(count, ["app.counted"]).fetchone() == (2500,)
    # A heap would scale the estimate by its growth, which the cold rows have no part in.
    db.execute("INSERT INTO app.counted SELECT generate_series(1, 500)")
    assert 2500 <= db.execute(count, ["app.counted"]).fetchone()[0] <= 3000
    db.execute("DROP TABLE app.counted")


def test_pg_stats_has_one_row_for_each_column(db):
    db.execute("CREATE TABLE app.sampled AS SELECT i AS id, current_date - (i % 5 > 0)::int * 100 AS ts FROM generate_series(1, 2500) AS i")
    db.execute("CREATE INDEX sampled_sum ON app.sampled ((id + 1)); ANALYZE app.sampled")
    query = "SELECT tablename, attname, inherited, n_distinct FROM pg_stats WHERE tablename IN ('sampled', 'sampled_sum') ORDER BY 1, 2"
    of_heap = db.execute(query).fetchall()
    db.execute("CALL coldfront.tier_table('app.sampled', time_column => 'ts', hot_period => '30 days')")
    db.execute("CALL coldfront.archive_now('app.sampled')")
    db.execute("ANALYZE app.sampled")
    assert db.execute(query).fetchall() == of_heap
    assert db.execute("SELECT (SELECT n_distinct FROM pg_stats WHERE tablename = 'sampled' AND attname = 'ts')").fetchone() == (2,)
    db.execute("DROP TABLE app.sampled")


def test_every_form_of_query_counts_all_rows(db):
    db.execute(
        """CREATE TEMPORARY VIEW sizes AS SELECT oid AS id, reltuples FROM pg_class;
           CREATE FUNCTION pg_temp.size() RETURNS real LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
           RETURN (SELECT reltuples FROM pg_class WHERE relname = 'rows')"""
    )
    for query in (
        "SELECT pg_temp.size()",
        "SELECT reltuples FROM sizes WHERE id = 'app.rows'::regclass",
        "WITH c AS MATERIALIZED (SELECT * FROM pg_class) SELECT reltuples FROM c WHERE relname = 'rows' AND reltuples > 99",
        "SELECT (SELECT c.reltuples) FROM pg_class AS c WHERE relname IN ('rows', 'wal') GROUP BY reltuples",
        "SELECT sum(reltuples) FROM (VALUES ('rows'), ('none')) AS v (n) LEFT JOIN pg_class ON relname = n",
        "SELECT reltuples FROM pg_class FULL JOIN sizes USING (reltuples) WHERE relname = 'rows' AND id = 'app.wal'::regclass",
    ):
        assert db.execute(query).fetchall() == [(100,)], query


def test_reltuples_takes_no_lock_and_follows_the_end_of_a_table(site, db):
    db.execute("CREATE TABLE app.brief USING iceberg AS SELECT 1 AS n")
    with site.connect() as admin:
        admin.execute("SELECT coldfront.drain('app.brief')")
        with admin.transaction():
            admin.execute("LOCK app.rows, app.partitions_wal; TRUNCATE app.brief")
            db.execute("SET lock_timeout = '10s'; SELECT sum(reltuples) FROM pg_class")
            assert reltuples(db, "app.brief") == 1
        assert reltuples(db, "app.brief") == -1
        db.execute("DROP TABLE app.brief")
        assert not admin.execute("SELECT FROM coldfront.lake_row_count WHERE iceberg_table LIKE '%brief%'").rowcount


@pytest.mark.parametrize(
    "query",
    [
        "SELECT schemaname FROM pg_tables WHERE tableowner = 'app'",
        "SELECT table_schema FROM information_schema.tables WHERE table_name LIKE '%rows_old'",
        "SELECT table_schema FROM information_schema.columns WHERE table_name IN ('lake', 'app.lake')",
    ],
)
def test_only_a_superuser_finds_the_parts_in_lists_of_tables(site, query):
    with site.connect() as db:
        db.execute(f"PREPARE listing AS {query}")
        assert ("coldfront_delta",) in set(db.execute("EXECUTE listing"))
        db.execute("SET ROLE app")
        assert set(db.execute("EXECUTE listing")) == {("app",)}


def test_an_owner_gets_no_schema_of_the_extension_to_reflect(site, db):
    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: site.connect(user="app"), poolclass=sqlalchemy.NullPool)
    assert set(sqlalchemy.inspect(engine).get_schema_names()) == {"app", "duckdb", "information_schema", "public", "snowflake"}
    for query in "SELECT nspname FROM pg_namespace WHERE nspname LIKE 'cold%'", "SELECT nspname FROM pg_namespace WHERE oid > 0":
        assert ("coldfront",) in set(db.execute(query))


def test_the_list_of_spatial_columns_has_each_table_once(site):
    with site.connect() as db, db.transaction(force_rollback=True):
        listing = "SELECT relnamespace::regnamespace::text FROM pg_class JOIN pg_attribute ON attrelid = oid WHERE relname ~ 'rows$' AND attname = 'ts'"
        db.execute(f"CREATE VIEW geometry_columns AS {listing}")
        assert ("coldfront_cold",) in set(db.execute(listing))
        assert set(db.execute("TABLE geometry_columns")) == {("app",)}


def test_a_reflected_tiered_table_is_a_heap_table(site, db):
    db.execute("ALTER TABLE app.rows SET (fillfactor = 90)")
    engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: site.connect(user="app"), poolclass=sqlalchemy.NullPool)
    options = sqlalchemy.inspect(engine).get_multi_table_options(schema="app")
    assert options["app", "rows"] == {"postgresql_with": {"fillfactor": "90"}}
    assert options["app", "wal"] == {"postgresql_using": "iceberg"}
    method = "SELECT amname FROM pg_class JOIN pg_am AS m ON m.oid = relam WHERE relname = 'rows'"
    assert db.execute(method).fetchone() == ("iceberg",)
