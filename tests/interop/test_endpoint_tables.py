"""DuckDB and PyIceberg read PostgreSQL's rows through the REST endpoint, and a role sees only what it may read whole."""

from __future__ import annotations

import itertools
import os

import duckdb
import first_pass
import pytest
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from examples import blocks
from exchange import both_catalogs
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import ForbiddenError, NoSuchTableError
from recovery import archive, create_partitioned, run_program, standby_of, wait_for_replay
from rest_endpoint import PASSWORD, new_duckdb, running
from stack import REPO
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
OLD_ROWS = "SELECT i, now() - CASE WHEN i <= 90 THEN interval '100 days' ELSE '0' END FROM generate_series(1, 100) AS i"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"endpoint-tables-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0", "scram_iterations": "1"}) as bare:
        with bare.connect() as db:
            for role in "analyst", "stranger", "keeper", "auditor BYPASSRLS":
                db.execute(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
        yield bare


@pytest.fixture(scope="module")
def endpoint(site):
    with running(site.pg) as started:
        yield started


@pytest.fixture
def schema():
    return f"s{next(_numbers)}"


@pytest.fixture
def db(site, schema):
    """A session in a new schema, whose new tables the role `analyst` may read."""
    with site.connect() as connection:
        connection.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC")
        connection.execute(f"ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT SELECT ON TABLES TO analyst")
        yield connection


@pytest.fixture
def sees(endpoint, schema):
    """Returns whether a role sees a table. All requests must agree, and a hidden table must look like a missing one."""

    def check(table: str, role: str = "analyst") -> bool:
        path = f"namespaces/{schema}/tables"
        is_listed = {"namespace": [schema], "name": table} in endpoint.ask(path, role).json().get("identifiers", [])
        loaded, exists = (endpoint.ask(f"{path}/{table}", role, method=method) for method in ("GET", "HEAD"))
        assert (loaded.status_code, exists.status_code) == ((200, 204) if is_listed else (404, 404)), loaded.text
        if not is_listed:
            assert loaded.text == endpoint.ask(f"{path}/absent", role).text.replace("absent", table)
        return is_listed

    return check


def write(db, statement: str) -> None:
    db.execute(statement)
    db.execute("SELECT coldfront.drain('t')")


def ids(endpoint, schema: str, table: str = "t", role: str = "analyst") -> list[int]:
    found = [key for (key,) in endpoint.duckdb(role).execute(f'SELECT id FROM app."{schema}"."{table}" ORDER BY id').fetchall()]
    assert sorted(endpoint.pyiceberg(role).load_table((schema, table)).scan().to_arrow()["id"].to_pylist()) == found
    return found


@pytest.mark.slow
def test_duckdb_and_pyiceberg_return_the_rows_of_postgresql(endpoint, db, schema):
    db.execute("CREATE TABLE t (id bigint PRIMARY KEY, at timestamp, total numeric(9, 2), note text, tags real[], gone int) USING iceberg")
    reader, catalog = endpoint.duckdb(), RestCatalog("app", uri=endpoint.url, credential=f"analyst:{PASSWORD}")
    for statement in (
        "SELECT",
        "INSERT INTO t SELECT i, date '2024-01-01' + i, i / 4.0, nullif('é' || i % 5, 'é0'), ARRAY[i, -i], i FROM generate_series(1, 500) AS i",
        "DELETE FROM t WHERE id % 7 = 0; UPDATE t SET total = -total WHERE id % 5 = 0",
        "ALTER TABLE t DROP gone; ALTER TABLE t RENAME note TO remark",
    ):
        write(db, statement)
        expected = db.execute("TABLE t ORDER BY id").fetchall()
        assert reader.execute(f"FROM app.{schema}.t ORDER BY id").fetchall() == expected
        assert sorted(tuple(row.values()) for row in catalog.load_table((schema, "t")).scan().to_arrow().to_pylist()) == expected
    assert len(expected) == 429
    assert ("app", schema, "t") in [row[:3] for row in reader.execute("SHOW ALL TABLES").fetchall()]
    assert (schema,) in catalog.list_namespaces()
    assert (catalog.list_namespaces(schema), catalog.list_tables(schema)) == ([], [(schema, "t")])


def test_duckdb_reads_a_table_that_has_changed_since_its_transaction_began(endpoint, db, schema):
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id; CREATE TABLE other (id int) USING iceberg")
    reader = endpoint.duckdb()
    reader.execute(f"BEGIN; FROM app.{schema}.other").fetchall()
    write(db, "INSERT INTO t VALUES (2)")
    assert reader.execute(f"FROM app.{schema}.t ORDER BY id").fetchall() == [(1,), (2,)]
    table = endpoint.pyiceberg().load_table((schema, "t"))
    assert table.snapshot_as_of_timestamp(table.current_snapshot().timestamp_ms) is None


@pytest.mark.slow
def test_a_role_without_the_privilege_cannot_tell_a_table_from_a_missing_one(endpoint, db, schema):
    def answers() -> list[tuple]:
        namespace = f"namespaces/{schema}"
        paths = ["config", "namespaces", f"namespaces?parent={schema}", namespace, f"{namespace}/tables", f"{namespace}/tables/t"]
        responses = [endpoint.ask(path, "stranger", method=method) for path in paths for method in ("GET", "HEAD", "DELETE")]
        return [(response.status_code, response.text, {**response.headers, "date": ""}) for response in responses]

    before = answers()
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id")
    assert ids(endpoint, schema) == [1]
    # A wait for the lock would show that the table exists.
    with db.transaction():
        db.execute("LOCK t")
        assert answers() == before
    with pytest.raises(duckdb.CatalogException, match="does not exist"):
        endpoint.duckdb("stranger").execute(f"FROM app.{schema}.t")
    with pytest.raises(NoSuchTableError):
        endpoint.pyiceberg("stranger").load_table((schema, "t"))


@pytest.mark.slow
def test_privileges_and_row_security_apply_at_once(db, schema, sees):
    db.execute("CREATE TABLE t (id int) USING iceberg; ALTER TABLE t OWNER TO keeper; CREATE TABLE heap (id int)")
    assert not sees("heap")
    for statement, role, is_visible in (
        ("REVOKE SELECT ON t FROM analyst", "analyst", False),
        ("GRANT SELECT (id), INSERT, UPDATE, DELETE ON t TO analyst", "analyst", False),
        ("CREATE ROLE readers; GRANT SELECT ON t TO readers, auditor; GRANT readers TO analyst WITH INHERIT FALSE", "analyst", False),
        ("GRANT readers TO analyst WITH INHERIT TRUE", "analyst", True),
        (f"REVOKE USAGE ON SCHEMA {schema} FROM PUBLIC", "analyst", False),
        (f"GRANT USAGE ON SCHEMA {schema} TO PUBLIC; ALTER TABLE t ENABLE ROW LEVEL SECURITY", "keeper", True),
        ("CREATE POLICY everything ON t USING (true); ALTER ROLE analyst SET row_security = off", "analyst", False),
        ("ALTER TABLE t FORCE ROW LEVEL SECURITY; ALTER ROLE analyst RESET ALL", "keeper", False),
        ("SELECT", "auditor", True),
        ("DROP TABLE t", "auditor", False),
    ):
        db.execute(statement)
        assert sees("t", role) == is_visible, statement


def test_a_privilege_on_the_foreign_table_does_not_replace_that_on_the_table(db, schema, sees):
    db.execute("""SELECT coldfront.create_iceberg_table(%s, 't', '[{"name": "id", "type": "int"}]')""", [schema])
    db.execute(f'GRANT SELECT ON coldfront_cold."{schema}.t" TO stranger')
    assert sees("t") and not sees("t", "stranger")
    db.execute("REVOKE ALL ON t FROM analyst")
    assert not sees("t")


@pytest.mark.slow
def test_a_partition_follows_its_parent(site, endpoint, db, schema, sees):
    db.execute("CREATE TABLE t (id int, ts timestamptz) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF t DEFAULT")
    db.execute(f"INSERT INTO t {OLD_ROWS}; REVOKE ALL ON part FROM analyst; GRANT SELECT ON t TO auditor; ALTER TABLE part OWNER TO keeper")
    db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
    run_program(site.pg, "archiver", "run", "--table", f"{schema}.t")
    assert ids(endpoint, schema, "part_cold") == list(range(1, 91))
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT SELECT ON part TO analyst")
    assert not sees("part_cold")
    db.execute("ALTER TABLE t DISABLE ROW LEVEL SECURITY; ALTER TABLE part ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    assert not sees("part_cold") and sees("part_cold", "auditor")


def test_the_stored_rows_of_a_rollup_need_access_to_its_source(db, sees):
    db.execute("CREATE TABLE t (ts timestamptz)")
    db.execute("CALL coldfront.create_rollup('hourly', $$SELECT date_trunc('hour', ts, 'UTC') AS hour, count(*) FROM t GROUP BY 1$$)")
    (stored,) = db.execute("SELECT tablename FROM pg_tables WHERE schemaname = current_schema AND tablename <> 't'").fetchone()
    db.execute(f"ALTER TABLE {stored} SET ACCESS METHOD iceberg; GRANT SELECT ON {stored} TO analyst")
    assert sees(stored)
    db.execute("REVOKE SELECT ON t FROM analyst")
    assert not sees(stored)


@pytest.mark.slow
def test_older_snapshots_need_the_grant_and_secrets_stay_hidden(site, endpoint, db, schema):
    write(db, "CREATE TABLE t USING iceberg AS SELECT generate_series(1, 3) AS id")
    with sql_catalog(site.pg) as catalog:
        table = catalog.load_table((schema, "t"))
        old = table.current_snapshot()
        table.manage_snapshots().create_tag(old.snapshot_id, "before").commit()
        table.transaction().set_properties({"s3.secret-access-key": "hush", "read.token": "hush", "comment": "shown"}).commit_transaction()
        table.delete("id = 2", snapshot_properties={"job-password": "hush"})
    path, past = f"namespaces/{schema}/tables/t?snapshots=all", f"FROM app.{schema}.t AT (VERSION => {old.snapshot_id}) ORDER BY id"
    response = endpoint.ask(path, headers={"X-Iceberg-Access-Delegation": "vended-credentials"})
    metadata = response.json()["metadata"]
    assert (len(metadata["snapshots"]), list(metadata["refs"]), metadata["properties"]["comment"]) == (1, ["main"], "shown")
    assert response.json()["config"] == {} and response.text.count(".metadata.json") == 1
    assert old.manifest_list not in response.text and "hush" not in response.text and "coldfront.owner" not in response.text
    with pytest.raises(duckdb.Error, match="snapshot"):
        endpoint.duckdb().execute(past)
    db.execute("SELECT coldfront.grant_time_travel('t', 'analyst')")
    assert endpoint.duckdb().execute(past).fetchall() == [(1,), (2,), (3,)]
    assert "hush" not in endpoint.ask(path).text
    # Iceberg for Java keeps the metadata that it has unless the location differs.
    assert endpoint.ask(path).json()["metadata-location"] != response.json()["metadata-location"]


def test_the_name_of_a_schema_may_have_dots(endpoint, db):
    db.execute('CREATE SCHEMA "with.two.dots"; GRANT USAGE ON SCHEMA "with.two.dots" TO analyst; SET search_path = "with.two.dots"')
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id; GRANT SELECT ON t TO analyst")
    assert ids(endpoint, "with.two.dots") == [1]
    assert endpoint.pyiceberg().table_exists("with.two.dots.t")


@pytest.mark.slow
def test_tables_have_their_names_in_postgresql(endpoint, db, schema, sees):
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id")
    name = "Odd n+me é%"
    db.execute(f'CREATE SCHEMA "Odd Place"; GRANT USAGE ON SCHEMA "Odd Place" TO analyst; ALTER TABLE t RENAME TO "{name}"')
    db.execute(f'ALTER TABLE "{name}" SET SCHEMA "Odd Place"')
    assert not sees("t")
    write(db, "CREATE TABLE t USING iceberg AS SELECT 2 AS id")
    assert (ids(endpoint, "Odd Place", name), ids(endpoint, schema)) == ([1], [2])


@pytest.mark.slow
def test_writes_are_refused(endpoint, db, schema):
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id; ALTER TABLE t OWNER TO keeper")
    catalog = endpoint.pyiceberg("keeper")
    for statement in f"DROP TABLE app.{schema}.t", "CREATE SCHEMA app.more":
        with pytest.raises(duckdb.Error, match=r"403|read-only|support"):
            endpoint.duckdb("keeper").execute(statement)
    with pytest.raises((ForbiddenError, NotImplementedError)):
        catalog.drop_table((schema, "t"))
    for path in "tables/rename", "transactions/commit", *(f"namespaces/{schema}/{end}" for end in ("tables", "tables/t", "register")):
        response = endpoint.ask(path, "keeper", method="POST", json={})
        assert (response.status_code, response.json()["error"]["type"]) == (403, "ForbiddenException")
    assert endpoint.ask(f"namespaces/{schema}/tables/t/credentials", "keeper").status_code == 406
    assert ids(endpoint, schema) == [1]


@pytest.mark.slow
def test_the_copies_of_a_first_pass_are_hidden(site, endpoint, db, schema):
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, ts timestamptz); INSERT INTO t {OLD_ROWS}; SET coldfront.first_pass_min_size = 0")
    db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
    for _ in range(2):
        first_pass.step(db)
    db.execute("DELETE FROM t WHERE id = 1")
    with sql_catalog(site.pg) as catalog:
        assert catalog.load_table((schema, "t")).scan().count() == 90
    assert ids(endpoint, schema, "t_cold") == []
    run_program(site.pg, "archiver", "run", "--table", f"{schema}.t")
    assert ids(endpoint, schema, "t_cold") == list(range(2, 91))


@pytest.mark.slow
def test_a_hot_period_of_zero_shows_all_rows_after_a_drain(site, endpoint, db, schema):
    """Two of the columns have aliases in the lake."""
    db.execute('CREATE TABLE t (id int PRIMARY KEY, "ID" int, _file text); INSERT INTO t SELECT i, -i, i FROM generate_series(1, 5) AS i')
    db.execute("CALL coldfront.tier_table('t', hot_period => '0')")
    run_program(site.pg, "archiver", "run", "--table", f"{schema}.t")
    write(db, "INSERT INTO t VALUES (6); DELETE FROM t WHERE id = 1; UPDATE t SET _file = 'changed' WHERE id = 2")
    assert ids(endpoint, schema, "t_cold") == [2, 3, 4, 5, 6]
    assert endpoint.duckdb().execute(f"FROM app.{schema}.t_cold ORDER BY id").fetchall() == db.execute("TABLE t ORDER BY id").fetchall()


@pytest.mark.slow
def test_a_table_with_rows_beyond_its_cutoff_is_unavailable(site, endpoint, db):
    create_partitioned(site.pg, "events", "id int, ts timestamptz NOT NULL", [-5, 0])
    db.execute("INSERT INTO public.events VALUES (1, now() - interval '5 months'), (2, now()); GRANT SELECT ON public.events TO analyst")
    archive(site.pg, "events")
    assert ids(endpoint, "public", "events_cold") == [1]
    # This is the first step of a restore, which leaves the rows in Iceberg.
    db.execute("SELECT coldfront._restore('public', 'events', '-infinity')")
    response = endpoint.ask("namespaces/public/tables/events_cold")
    assert response.status_code == 503 and "beyond its cutoff" in response.text
    assert endpoint.ask("namespaces/public/tables/events_cold", "stranger").status_code == 404
    archive(site.pg, "events")
    assert ids(endpoint, "public", "events_cold") == [1]


@pytest.mark.slow
def test_a_new_column_appears_once_the_files_have_it(endpoint, db, schema):
    write(db, "CREATE TABLE t USING iceberg AS SELECT 1 AS id")
    assert ids(endpoint, schema) == [1]
    db.execute("ALTER TABLE t ADD m int DEFAULT 6; SET coldfront.defer_defaults = on; ALTER TABLE t ADD n int DEFAULT 7")
    assert endpoint.pyiceberg().load_table((schema, "t")).scan().to_arrow().to_pylist() == [{"id": 1, "m": 6}]


@pytest.mark.slow
def test_a_standby_serves_its_tables(site, db, schema):
    db.execute(f"CREATE TABLE t (id int, ts timestamptz); INSERT INTO t {OLD_ROWS}")
    db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')")
    run_program(site.pg, "archiver", "run", "--table", f"{schema}.t")
    with standby_of(site) as standby, running(standby) as endpoint:
        assert ids(endpoint, schema, "t_cold") == list(range(1, 91))
        db.execute("REVOKE SELECT ON t FROM analyst")
        wait_for_replay(db, standby)
        assert endpoint.ask(f"namespaces/{schema}/tables/t_cold").status_code == 404


@pytest.mark.slow
def test_files_in_an_object_store(own_stack):
    weed = own_stack.weed
    with both_catalogs(own_stack, "-endpoint") as lakes, lakes["embedded"].server.connect() as db, running(lakes["embedded"].server.pg) as endpoint:
        write(db, f"CREATE TABLE t USING iceberg AS SELECT 1 AS id; CREATE ROLE analyst LOGIN PASSWORD '{PASSWORD}'; GRANT SELECT ON t TO analyst")
        assert weed.secret_key not in endpoint.ask("namespaces/public/tables/t").text
        reader = endpoint.duckdb()
        reader.execute(
            f"CREATE SECRET (TYPE s3, KEY_ID '{weed.access_key}', SECRET '{weed.secret_key}', REGION '{weed.region}',"
            f" ENDPOINT '127.0.0.1:{weed.ports['s3']}', URL_STYLE 'path', USE_SSL false)"
        )
        assert reader.execute("FROM app.public.t").fetchall() == [(1,)]
        store = {key: value for key, value in lakes["embedded"].catalog.properties.items() if key.startswith(("s3.", "py-io"))}
        assert endpoint.pyiceberg(**store).load_table("public.t").scan().to_arrow().to_pylist() == [{"id": 1}]


def test_the_examples_of_the_guide(site, endpoint):
    def example(part: str) -> str:
        (text,) = [block.text for block in blocks(REPO / "docs/guides/publishing.md", "The REST endpoint") if part in block.text]
        return text.replace("http://127.0.0.1:8181/app", endpoint.url)

    with site.connect() as db:
        # The guide publishes its table in a bucket. A directory needs no key.
        db.execute("CREATE TABLE orders (id bigint, customer text); INSERT INTO orders VALUES (1, 'ada')")
        db.execute(f"CALL coldfront.publish('{site.run_dir}/guide', tables => '{{orders}}')")
        for statement in example("CREATE ROLE").split(";\n"):
            db.execute(statement)
        expected = db.execute("TABLE orders").fetchall()
    assert new_duckdb().execute(example("ATTACH")).fetchall() == expected
    variables = {}
    exec(example("RestCatalog"), variables)
    assert [tuple(row.values()) for row in variables["orders"].to_pylist()] == expected


@pytest.mark.slow
def test_a_converted_column_has_its_former_type_until_the_files_have_the_new_one(site, endpoint, db, schema):
    db.execute("SET TimeZone = 'UTC'; SET coldfront.defer_defaults = on; CREATE TABLE t (ts timestamp, n numeric(9,2)) USING iceberg")
    write(db, "INSERT INTO t VALUES ('2020-01-02 03:00', 1.5)")
    # The login makes the client known as a reader.
    catalog = endpoint.pyiceberg()
    db.execute("ALTER TABLE t ALTER ts TYPE timestamptz, ALTER n TYPE numeric")
    write(db, "INSERT INTO t VALUES ('2020-01-03 04:00+01', 2.25)")
    for types in ["timestamp", "decimal(9, 2)"], ["timestamptz", "string"]:
        assert [str(field.field_type) for field in catalog.load_table((schema, "t_cold")).schema().fields] == types
        with endpoint.duckdb() as reader:
            rows = reader.execute(f"SELECT epoch(ts), CAST(n AS VARCHAR) FROM app.{schema}.t_cold ORDER BY 1").fetchall()
        assert rows == db.execute("SELECT extract(epoch FROM ts)::float8, n::text FROM t ORDER BY 1").fetchall()
        Compactor(site, site.dir).compact(f"{schema}.t")
