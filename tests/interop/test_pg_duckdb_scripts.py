"""Statements of scripts that were written for ColdFront on pg_duckdb and Spock."""

from __future__ import annotations

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from conftest import SCRATCH
from mesh import Mesh
from probe import create, fails
from stack import wait_until

pytestmark = pytest.mark.coldfront
COLUMNS = json.dumps([{"name": "id", "type": "bigint"}, {"name": "ts", "type": "timestamptz"}])
SNOWFLAKE_EPOCH_S = 1_672_531_200


def value(db: psycopg.Connection, sql: str, *params: object) -> object:
    return db.execute(sql, params or None).fetchone()[0]


def engine(db: psycopg.Connection, sql: str) -> list[dict]:
    return [row for (row,) in db.execute("SELECT * FROM duckdb.query(%s)", [sql])]


def test_insert_select_from_pglocal(db, schema):
    create(db, schema, "t", "id bigint, u uuid, n numeric(6,2)")
    db.execute("CREATE TABLE source (id int, u uuid, n numeric, unused money)")
    ref = f'"ice"."{schema}"."t"'
    insert = f"INSERT INTO {ref} SELECT id, u, n FROM pglocal.{schema}.source"
    with pytest.raises(psycopg.Error, match="pglocal"):
        db.execute("SELECT duckdb.raw_query(%s)", [insert])
    db.execute("SELECT coldfront.ensure_pg_attached()")
    assert value(db, "SELECT coldfront._exec_iceberg_with_claim(%s, %s)", ref, insert) == 0
    with db.transaction():
        db.execute("INSERT INTO source SELECT g, gen_random_uuid(), nullif(g, 5) / 4.0, 1 FROM generate_series(1, 1000) AS g")
        assert value(db, "SELECT coldfront._exec_iceberg_with_claim(%s, %s)", ref, insert) == 1000
    assert db.execute("TABLE t ORDER BY 1").fetchall() == db.execute("SELECT id, u, n FROM source ORDER BY 1").fetchall()
    merge = f"MERGE INTO {ref} AS t USING pglocal.{schema}.source ON t.id = source.id AND source.id > 10 WHEN MATCHED THEN DELETE"
    db.execute("SELECT duckdb.raw_query(%s)", [merge])
    with db.transaction(force_rollback=True):
        db.execute("SELECT duckdb.raw_query(%s)", [insert])
        assert value(db, "SELECT count(*) FROM t") == 1010
    assert value(db, "SELECT count(*) FROM t") == 10


def test_names_in_pglocal(db, schema):
    create(db, schema, "cold", "id int")
    db.execute("""CREATE TABLE "Odd one" AS SELECT 1 AS id; CREATE VIEW v AS SELECT 1 AS id; INSERT INTO cold VALUES (1)""")
    db.execute("SELECT coldfront.ensure_pg_attached()")
    for query in (
        'FROM pglocal.{s}."Odd one"', 'SELECT a.id FROM "pglocal"."{s}".V a JOIN PGLOCAL.{s}.v AS b USING (id)',
        "SELECT v.id FROM pglocal.{s}.v WHERE v.id = 1",
        "SELECT pglocal.{s}.v.id FROM pglocal.{s}.v, pglocal.{s}.cold", "SELECT 1 AS id /* pglocal.a.b */ WHERE 'pglocal.a.b' > ''",
    ):  # fmt: skip
        assert engine(db, query.format(s=schema)) == [{"id": 1}], query
    fails(db, "SELECT duckdb.query('FROM pglocal.public.missing')", "42P01")
    for statement in ("INSERT INTO {} VALUES (1)", "DELETE FROM {}", "UPDATE {} SET id = 2", "CREATE VIEW w AS FROM {}"):
        fails(db, "SELECT duckdb.raw_query(%s)", "0A000", params=[statement.format(f"pglocal.{schema}.v")])


def test_pglocal_has_the_privileges_of_the_caller(db, schema):
    db.execute(f"""
        CREATE ROLE {schema} IN ROLE coldfront_admin; GRANT USAGE ON SCHEMA {schema} TO {schema};
        CREATE TABLE hidden (id int); CREATE TABLE mine AS SELECT generate_series(1, 3) AS id; GRANT SELECT ON mine TO {schema};
        ALTER TABLE mine ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON mine USING (id = 2);
        SET ROLE {schema}; SELECT coldfront.ensure_pg_attached()""")
    assert engine(db, f"FROM pglocal.{schema}.mine") == [{"id": 2}]
    fails(db, f"SELECT duckdb.query('FROM pglocal.{schema}.hidden')", "42501")


def test_argument_names_of_set_storage_secret(db):
    calls = [
        "'k', 's', 'h:1', 'r', 'vhost', false",
        "'k'::varchar, 's'::name, 'h:1', 'r', 'vhost', false",
        "key => 'k', secret => 's', endpoint => 'h:1', region => 'r', url_style => 'vhost', use_ssl => false",
        "p_key_id => 'k', p_secret => 's', p_endpoint => 'h:1', p_region => 'r', p_url_style => 'vhost', p_use_ssl => false",
        "'k'::text, 's', 'h:1', 'r', p_use_ssl => false, p_url_style => 'vhost'",
    ]
    expected = {"key": "k", "secret": "s", "endpoint": "h:1", "region": "r", "url_style": "vhost", "use_ssl": False}
    for arguments in calls:
        with db.transaction(force_rollback=True):
            db.execute(f"SELECT coldfront.set_storage_secret({arguments})")
            assert value(db, "SELECT payload FROM coldfront.storage_secret WHERE purpose = 'storage'") == {"S3": expected}, arguments


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize(("arguments", "in_lake"), [
    ("", 1), (", '{month(ts)}'", 1), (", p_write_path => 'lake'", 1), (", p_write_path => 'wal'", 0), (", '{month(ts)}', 'wal'", 0),
])  # fmt: skip
def test_the_write_path_of_a_new_table(db, schema, arguments, in_lake):
    db.execute(f"SELECT coldfront.create_iceberg_table(current_schema(), 't', '{COLUMNS}'{arguments})")
    with db.transaction():
        db.execute("INSERT INTO t VALUES (1, now())")
        assert (value(db, "SELECT count(*) FROM t"), len(engine(db, f"FROM ice.{schema}.t"))) == (1, in_lake)
    db.execute("DROP TABLE t")


def test_an_unknown_write_path(db, schema):
    for path in "heap", None:
        fails(db, "SELECT coldfront.create_iceberg_table(%s, 't', %s, p_write_path => %s)", "22023", params=[schema, COLUMNS, path])


def test_async_active_follows_the_setting(db):
    assert value(db, "SELECT coldfront._iceberg_async_active()") is False
    db.execute("SET coldfront.iceberg_async_parquet = on; SET coldfront.iceberg_bakery_patch = on")
    assert value(db, "SELECT coldfront._iceberg_async_active()") is True


def test_snowflake_ids_are_unique_and_ascending(stack, db, schema):
    db.execute(f"CREATE ROLE {schema}")

    def draw(_: int) -> list[int]:
        with stack.connect() as session:
            session.execute(f"SET coldfront.node = 7; SET ROLE {schema}")
            return value(session, "SELECT array_agg(snowflake.nextval()) FROM generate_series(1, 10000)")

    began = time.time()
    with ThreadPoolExecutor(3) as pool:
        drawn = list(pool.map(draw, range(3)))
    ids = {number for numbers in drawn for number in numbers}
    assert len(ids) == 30000 and all(numbers == sorted(numbers) for numbers in drawn)
    assert {number >> 12 & 1023 for number in ids} == {7}
    assert began - 1 < (min(ids) >> 22) / 1000 + SNOWFLAKE_EPOCH_S and (max(ids) >> 22) / 1000 + SNOWFLAKE_EPOCH_S < time.time() + 1
    # To the function, a position in the future is a clock that was set back.
    ahead = value(db, "SELECT setval('coldfront.snowflake_position', (last_value + (60000 << 12)) | 4095) FROM coldfront.snowflake_position")
    assert value(db, "SELECT snowflake.nextval()") == (ahead + 1) << 10
    db.execute("SELECT setval('coldfront.snowflake_position', 1)")


def test_a_schema_named_snowflake_is_left_alone(stack, db):
    db.execute("CREATE DATABASE flakes")
    with stack.connect(dbname="flakes") as other:
        other.execute("CREATE SCHEMA snowflake; CREATE EXTENSION coldfront")
        assert value(other, "SELECT to_regproc('snowflake.nextval')") is None
    db.execute("DROP DATABASE flakes (FORCE)")


@pytest.mark.slow
def test_acknowledgments_name_their_server():
    with Mesh(SCRATCH / f"ack_names-{os.getpid()}", 2) as mesh, mesh.connect(0) as writer, mesh.connect(0) as watcher:
        create(writer, "public", "t", "id int")
        peers = watcher.execute("SELECT name FROM coldfront.mesh_servers WHERE node <> coldfront._node()").fetchall()
        assert len(peers) == 1
        with writer.transaction():
            writer.execute("INSERT INTO t VALUES (1)")
            acks = "SELECT DISTINCT ack_from_name FROM coldfront.claim_acks JOIN coldfront.claims USING (ticket, iceberg_table) WHERE claim_acks.node > 0"
            assert wait_until("an acknowledgment", lambda: watcher.execute(acks).fetchall()) == peers
