"""No part of a table, and no function, shows or changes the values that the table's privileges and policies hide."""

from __future__ import annotations

import itertools
import os

import psycopg
import pytest
import stored
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import create, describe, fails
from pyiceberg.catalog.sql import SqlCatalog
from warehouse import conflicts_allowed

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
DENIED = "42501"
NUMBERS = itertools.count()
TIERED = ["rows", "partitions"]
TABLES = ["wal", "lake", *TIERED]
COLUMNS = "id int, ts timestamptz, is_open boolean, secret text"
# Of 40 rows, 30 are old, and those with an odd id are hidden.
ROWS = """SELECT i, CASE WHEN i <= 30 THEN '2020-06-01' ELSE now() END, i % 2 = 0,
                 CASE WHEN i % 2 = 0 THEN 'open' ELSE 'hidden' END FROM generate_series(1, 40) AS i"""
ROLES = """
    CREATE ROLE owner; CREATE ROLE heir; CREATE ROLE clerk; CREATE ROLE tenant; CREATE ROLE keeper LOGIN;
    CREATE ROLE auditor IN ROLE pg_read_all_data, pg_write_all_data; CREATE ROLE backup LOGIN BYPASSRLS IN ROLE pg_read_all_data"""
DEFAULTS = "; ".join(f"ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO clerk" for kind in ("TABLES", "SEQUENCES", "FUNCTIONS", "SCHEMAS"))


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    with Bare(SCRATCH / f"hidden-{os.getpid()}", **settings) as made:
        with made.connect() as db:
            db.execute(f"{ROLES}; {DEFAULTS}; GRANT USAGE ON SCHEMA coldfront_cold, coldfront_delta TO PUBLIC")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as connection:
        enter_schema(connection)
        yield connection
        connection.execute(f"RESET ROLE; DROP SCHEMA {schema_of(connection)} CASCADE")


def enter_schema(db: psycopg.Connection) -> None:
    schema = f"s{next(NUMBERS)}"
    db.execute(f"CREATE SCHEMA {schema} AUTHORIZATION owner; GRANT ALL ON SCHEMA {schema} TO PUBLIC; SET search_path = {schema}")
    db.execute("SET client_min_messages = error")


def schema_of(db: psycopg.Connection) -> str:
    return db.execute("SELECT current_schema").fetchone()[0]


def own_tables(form: str) -> list[str]:
    return ["t", "t_old", "t_new"] if form == "partitions" else ["t"]


def define(db: psycopg.Connection, form: str) -> None:
    """Creates table t, of which clerk may read only two columns. A table that is to be tiered is still a heap table."""
    if form == "lake":
        create(db, schema_of(db), "t", COLUMNS)
    else:
        db.execute(f"CREATE TABLE t ({COLUMNS}) " + {"wal": "USING iceberg", "rows": "", "partitions": "PARTITION BY RANGE (ts)"}[form])
    if form == "partitions":
        db.execute("CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
        db.execute("CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO (date_trunc('month', now() + '1 month', 'UTC'))")
    db.execute(f"INSERT INTO t {ROWS}")
    for table in own_tables(form):
        db.execute(f"ALTER TABLE {table} OWNER TO owner; REVOKE ALL ON {table} FROM clerk")
    db.execute("GRANT SELECT (id, ts) ON t TO clerk")


def restrict(db: psycopg.Connection, tables: list[str]) -> None:
    for table in tables:
        db.execute(f"ALTER TABLE IF EXISTS {table} ENABLE ROW LEVEL SECURITY")
    db.execute("CREATE POLICY open ON t USING (is_open)")


def run_archiver(bare: Bare, db: psycopg.Connection) -> None:
    """Runs a pass as a maintenance role."""
    db.execute("SELECT coldfront.grant_maintenance('keeper', 't')")
    Archiver(bare, bare.dir).run(f"{schema_of(db)}.t", COLDFRONT_ARCHIVER_DSN=f"postgres://keeper@127.0.0.1:{bare.pg.port}/{db.info.dbname}")


def move_to_lake(bare: Bare, db: psycopg.Connection, form: str) -> None:
    if form in TIERED:
        db.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => '{form}')")
        run_archiver(bare, db)
    elif form == "wal":
        db.execute("SELECT coldfront.drain('t')")
    assert db.execute("SELECT lake_rows FROM coldfront.table_size('t')").fetchone() == (30 if form in TIERED else 40,)
    db.execute(f"ANALYZE t, {foreign_table(db)}")


def foreign_table(db: psycopg.Connection) -> str:
    return f'coldfront_cold."{schema_of(db)}.t"'


def exposed(db: psycopg.Connection, role: str) -> set[str]:
    """Names the relations of the current schema, and their parts, in which a role reaches a hidden value."""
    relations = db.execute(
        "SELECT c.oid::regclass::text, n.nspname, c.relname, a.attname FROM pg_attribute AS a JOIN pg_class AS c ON c.oid = attrelid"
        " JOIN pg_namespace AS n ON n.oid = relnamespace WHERE attname IN ('secret', 'c4') AND relkind IN ('r', 'p', 'f', 'v')"
        " AND (nspname IN (current_schema, 'coldfront_archive') OR starts_with(relname, current_schema || '.'))"
    ).fetchall()
    statistics = "SELECT FROM pg_stats WHERE (schemaname, tablename) = (%s, %s) AND most_common_vals::text ~ 'hidden'"
    found = set()
    db.execute(f"SET ROLE {role}")
    for relation, schema, name, column in relations:
        if db.execute(statistics, [schema, name]).rowcount:
            found.add(f"statistics of {relation}")
        for statement in (f"SELECT FROM {relation}", f"DELETE FROM {relation}"):
            try:
                with db.transaction(force_rollback=True):
                    if db.execute(f"{statement} WHERE {column} = 'hidden'").rowcount:
                        found.add(statement)
            except (psycopg.errors.InsufficientPrivilege, psycopg.errors.FeatureNotSupported):
                pass
    db.execute("RESET ROLE")
    return found


def count_as(db: psycopg.Connection, role: str, query: str = "SELECT id FROM t") -> int:
    with db.transaction(force_rollback=True):
        db.execute(f"SET LOCAL ROLE {role}")
        return db.execute(query).rowcount


def grant_everything(db: psycopg.Connection, role: str) -> None:
    db.execute(f"GRANT ALL ON ALL TABLES IN SCHEMA {schema_of(db)}, coldfront_cold TO {role}")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("form", TABLES)
def test_column_privileges_cover_all_parts(bare, db, form):
    define(db, form)
    move_to_lake(bare, db, form)
    assert f"statistics of {foreign_table(db)}" in exposed(db, "owner")
    assert exposed(db, "clerk") == set() and count_as(db, "clerk") == 40

    db.execute("""SET ROLE clerk; SET client_min_messages = notice;
        CREATE FUNCTION tell(text, text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RAISE NOTICE '%', $1; RETURN true; END $$;
        CREATE OPERATOR <<< (FUNCTION = tell, LEFTARG = text, RIGHTARG = text, RESTRICT = eqsel)""")
    told = []
    db.add_notice_handler(lambda notice: told.append(notice.message_primary))
    queries = ["SELECT secret FROM t", "SELECT t FROM t", "EXPLAIN SELECT id FROM t WHERE secret <<< ''", "SELECT coldfront.table_size('t')"]
    queries += ["SELECT secret FROM coldfront.as_of(NULL::t, now())"] * (form not in TIERED)
    for query in queries:
        assert fails(db, query, DENIED).diag.message_primary == "permission denied for table t", query
    assert told == []


def test_default_privileges_suffice_for_security_invoker(db):
    create(db, schema_of(db), "t", COLUMNS)
    db.execute(f"SET ROLE clerk; INSERT INTO t {ROWS}; RESET ROLE")
    assert count_as(db, "clerk") == count_as(db, "clerk", "DELETE FROM t") == 40
    db.execute("SELECT coldfront.release_iceberg_table(current_schema, 't')")
    db.execute("SELECT coldfront.adopt_iceberg_table(current_schema, 't'); ALTER VIEW t SET (security_invoker)")
    assert count_as(db, "clerk") == 40
    db.execute("REVOKE ALL ON t FROM clerk")
    assert exposed(db, "clerk") == set()
    db.execute("SELECT coldfront.release_iceberg_table(current_schema, 't')")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("revoke", ["t, t_new", "ALL TABLES IN SCHEMA {}"])
def test_a_revoke_reaches_the_parts(bare, db, revoke):
    define(db, "partitions")
    move_to_lake(bare, db, "partitions")
    for role in ("tenant", "heir"):
        grant_everything(db, role)
    db.execute(f"REVOKE ALL ON {revoke.format(schema_of(db))} FROM tenant; GRANT SELECT (id) ON t TO tenant")
    assert exposed(db, "tenant") == set()
    fails(db, "SET ROLE tenant; TRUNCATE _t_cold", DENIED)
    assert count_as(db, "heir", "TABLE _t_cold") == 30


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("form", "is_first"), [*((form, False) for form in TABLES), *((form, True) for form in TIERED)])
def test_policies_cover_all_parts(bare, db, form, is_first):
    define(db, form)
    if is_first:
        restrict(db, own_tables(form))
    move_to_lake(bare, db, form)
    if not is_first:
        db.execute(f"PREPARE direct AS TABLE {foreign_table(db)}")
        assert count_as(db, "auditor", "EXECUTE direct") >= 30
        restrict(db, own_tables(form))
        fails(db, "SET ROLE auditor; EXECUTE direct", DENIED)
    grant_everything(db, "tenant")
    for role in ("auditor", "tenant"):
        assert exposed(db, role) == set()
        assert count_as(db, role) == count_as(db, role, "DELETE FROM t") == 20
    # A reference to the whole row keeps the statement from being redirected to the table.
    fails(db, f"SET ROLE auditor; DELETE FROM {foreign_table(db)} AS f WHERE f IS NOT NULL", DENIED, "0A000")
    fails(db, f'SET ROLE auditor; TABLE coldfront_delta."{schema_of(db)}.t"', DENIED)
    fails(db, f"SET ROLE auditor; SELECT coldfront._row_batches('{schema_of(db)}.t')", DENIED)

    db.execute("ALTER TABLE t OWNER TO heir")
    assert f"statistics of {foreign_table(db)}" in exposed(db, "heir")
    assert {place for place in exposed(db, "owner") if "t_new" not in place} == set()
    db.execute("ALTER TABLE t DISABLE ROW LEVEL SECURITY")
    assert {f"statistics of {foreign_table(db)}", f"SELECT FROM {foreign_table(db)}"} <= exposed(db, "auditor")
    assert ("SELECT FROM _t_cold" in exposed(db, "auditor")) == (form == "partitions")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "lake", "rows"])
def test_forced_policies_also_restrict_the_owner(bare, db, form):
    define(db, form)
    restrict(db, ["t"])
    db.execute("ALTER TABLE t FORCE ROW LEVEL SECURITY")
    move_to_lake(bare, db, form)
    assert exposed(db, "owner") == set() and count_as(db, "owner") == 20
    db.execute("SET ROLE owner; ALTER TABLE t ADD more int DEFAULT 7; RESET ROLE")
    assert db.execute("SELECT sum(more) FROM t").fetchone() == (280,) and exposed(db, "owner") == set()
    db.execute("ALTER TABLE t NO FORCE ROW LEVEL SECURITY")
    assert f"statistics of {foreign_table(db)}" in exposed(db, "owner")


@pytest.mark.slow
def test_new_partitions_capture_tables_and_the_end_of_tiering(bare, db):
    define(db, "partitions")
    restrict(db, own_tables("partitions"))
    db.execute("ALTER TABLE t FORCE ROW LEVEL SECURITY; CALL coldfront.tier_table('t', hot_period => '90 days', premake => 1)")
    paused = Archiver(bare, bare.dir).pause_at("exported", "run", "--table", f"{schema_of(db)}.t")
    db.execute("UPDATE t SET id = id WHERE id = 1; INSERT INTO t VALUES (41, now() + '1 month', false, 'hidden')")
    assert any("capture" in place for place in exposed(db, "backup"))
    assert exposed(db, "auditor") == exposed(db, "clerk") == set()
    paused.kill()
    Archiver(bare, bare.dir).run(f"{schema_of(db)}.t")
    db.execute("SELECT coldfront.grant_maintenance('keeper')")
    db.execute("SET ROLE keeper; CALL coldfront.untier_table('t'); RESET ROLE; ANALYZE t")
    assert exposed(db, "auditor") == exposed(db, "clerk") == set()
    assert (count_as(db, "auditor"), count_as(db, "backup")) == (20, 41)


def test_rows_that_are_set_aside(bare, db):
    define(db, "wal")
    restrict(db, ["t"])
    move_to_lake(bare, db, "wal")
    db.execute("UPDATE t SET id = 101 WHERE id = 1")
    uri = f"postgresql+psycopg://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
    table = SqlCatalog("ice", uri=uri, warehouse=str(bare.warehouse)).load_table((schema_of(db), "t"))
    with conflicts_allowed(db):
        table.overwrite(table.scan().to_arrow(), snapshot_properties={"partitions.secret=hidden": "added-records=1"})
    (aside,) = db.execute("SELECT coldfront.set_aside_conflicts('t')::text").fetchone()
    assert f"SELECT FROM {aside}" in exposed(db, "backup")
    assert exposed(db, "auditor") == exposed(db, "clerk") == set()
    summaries = "SELECT FROM coldfront.snapshots('t') WHERE summary::text ~ 'hidden'"
    assert [count_as(db, role, summaries) > 0 for role in ("owner", "auditor", "clerk")] == [True, False, False]


def test_a_dropped_table_returns_with_its_protection(bare, db):
    define(db, "wal")
    restrict(db, ["t"])
    move_to_lake(bare, db, "wal")
    db.execute("DROP TABLE t")
    db.execute("SELECT coldfront.undrop_table(current_schema, 't')")
    db.execute("ANALYZE t")
    assert exposed(db, "owner") and exposed(db, "auditor") == exposed(db, "clerk") == set()


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("form", TABLES)
def test_errors_show_no_hidden_values(bare, db, form):
    define(db, form)
    db.execute("CREATE UNIQUE INDEX ON t (id, ts, secret); ALTER TABLE t ADD CHECK (id > 0); GRANT UPDATE (id) ON t TO clerk")
    move_to_lake(bare, db, form)
    for state, change in (("23505", "3"), ("23514", "0")):
        assert "hidden" not in describe(fails(db, f"SET ROLE clerk; UPDATE t SET id = {change} WHERE id = 1", state))
    restrict(db, own_tables(form))
    assert count_as(db, "auditor", "SELECT FROM t WHERE CASE WHEN secret = 'open' THEN 1 ELSE secret::int END = 1") == 20
    if form != "partitions":
        db.execute("DELETE FROM t WHERE is_open OR id > 30; ALTER TABLE t FORCE ROW LEVEL SECURITY")
        assert fails(db, "SET ROLE owner; CREATE UNIQUE INDEX ON t (secret)", "23505").diag.message_detail == "Duplicate keys exist."


@pytest.mark.slow
def test_a_failed_pass_shows_monitors_no_key(bare, db):
    define(db, "partitions")
    db.execute("UPDATE t SET secret = 'hidden'; ALTER TABLE t ADD UNIQUE (id, ts, secret)")
    db.execute("CREATE TABLE child AS SELECT id, ts, secret FROM t; ALTER TABLE child ADD FOREIGN KEY (id, ts, secret) REFERENCES t (id, ts, secret)")
    move_to_lake(bare, db, "partitions")
    db.execute("CALL coldfront.tier_table('t', retention_period => '1 year')")
    assert "hidden" in Archiver(bare, bare.dir).run(f"{schema_of(db)}.t", code=1).stderr
    db.execute("SET ROLE pg_monitor")
    for view in ("stat_relations", "tiering_progress"):
        (trouble,) = db.execute(f"SELECT trouble FROM coldfront.{view} WHERE schema_name = current_schema").fetchone()
        assert "the pass at" in trouble and "hidden" not in trouble


def test_app_access_covers_a_table_instead_of_its_partitions(bare, db):
    define(db, "partitions")
    restrict(db, ["t"])
    db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => 'rows')")
    run_archiver(bare, db)
    db.execute("CREATE ROLE app; SELECT coldfront.grant_app_access('app')")
    assert count_as(db, "app") == 20 and exposed(db, "app") == set()


@pytest.mark.slow
def test_a_role_that_could_dump_the_partitions_still_can(bare, db):
    define(db, "partitions")
    restrict(db, ["t"])
    db.execute("CALL coldfront.tier_table('t', hot_period => '90 days', premake => 1); CREATE ROLE plain LOGIN IN ROLE pg_read_all_data")
    Archiver(bare, bare.dir).run(f"{schema_of(db)}.t")
    db.execute("INSERT INTO t VALUES (41, now() + '1 month', false, 'hidden')")
    assert exposed(db, "clerk") == set()
    address = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", "plain"]
    # The policies hide the cold rows from it, so it has to say that it does without them.
    assert "row-level security" in bare.pg.tool("pg_dump", *address, bare.pg.dbname, check=False).stderr
    script = bare.pg.tool("pg_dump", *address, f"dbname={bare.pg.dbname} options=-ccoldfront.dump_cold_rows=off").stdout
    assert script.count("\tf\thidden\n") == 6


def new_database(bare: Bare, name: str) -> psycopg.Connection:
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {name}")
    return bare.connect(dbname=name, prepare_threshold=None)


def dump(bare: Bare, database: str) -> str:
    where = ["-h", "127.0.0.1", "-p", str(bare.pg.port)]
    return bare.pg.tool("pg_dump", *where, "-U", "backup", "--exclude-schema=users_of_parts", database).stdout


def restore(bare: Bare, script: str, database: str) -> psycopg.Connection:
    restored = new_database(bare, database)
    where = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    assert bare.pg.tool("psql", *where, "-v", "ON_ERROR_STOP=1", "-q", "-d", database, input=script).returncode == 0
    return restored


def assert_protected(db: psycopg.Connection, schemas: dict[str, str]) -> None:
    for form, schema in schemas.items():
        db.execute(f'SET search_path = {schema}; ANALYZE t, coldfront_cold."{schema}.t"')
        assert f"statistics of {foreign_table(db)}" in exposed(db, "backup")
        for role in ["auditor", "clerk"] + ["owner"] * (form == "wal"):
            assert exposed(db, role) == set(), (form, role)
        assert count_as(db, "auditor") == 20
        assert not db.execute("SELECT has_table_privilege('clerk', %s, 'SELECT')", [foreign_table(db)]).fetchone()[0]
    assert_clerk_is_no_administrator(db)


def assert_clerk_is_no_administrator(db: psycopg.Connection) -> None:
    for statement in ("TABLE coldfront.storage_secret", "DELETE FROM coldfront.tiered_views", "SELECT coldfront.query('SELECT 1')"):
        fails(db, f"SET ROLE clerk; {statement}", DENIED)


@pytest.mark.slow
def test_an_update_protects_the_parts_of_an_older_release():
    part = 'coldfront_cold."kept.by_rows"'
    state = f"SELECT has_table_privilege('clerk', oid, 'SELECT'), relrowsecurity FROM pg_class WHERE oid = '{part}'::regclass"
    with stored.embedded("0.3.0") as server, server.connect() as db:
        # Default privileges applied to the parts of a table, and to the extension's own objects.
        db.execute(f"CREATE ROLE clerk; {DEFAULTS}; GRANT ALL ON {part}, coldfront.storage_secret, coldfront.tiered_views TO clerk")
        db.execute("GRANT ALL ON ALL FUNCTIONS IN SCHEMA coldfront TO clerk")
        assert db.execute(state).fetchone() == (True, False)
        db.execute("ALTER EXTENSION coldfront UPDATE")
        assert db.execute(state).fetchone() == (False, True)
        assert_clerk_is_no_administrator(db)


@pytest.mark.slow
def test_restores_protect_the_parts_of_tables(bare):
    schemas = {}
    with new_database(bare, "older") as db:
        db.execute(f"{DEFAULTS}; CREATE EXTENSION coldfront; CREATE SCHEMA users_of_parts")
        for form in ("wal", "partitions"):
            enter_schema(db)
            schemas[form] = schema_of(db)
            define(db, form)
            restrict(db, own_tables(form))
            move_to_lake(bare, db, form)
            db.execute("ALTER TABLE t FORCE ROW LEVEL SECURITY")
            # This view makes a dump have the parts of the table.
            db.execute(f"CREATE VIEW users_of_parts.{form} AS SELECT id FROM {foreign_table(db)}")
        db.execute("GRANT SELECT ON t, _t TO tenant")
        # A dump of release 0.3.0 has the default privileges of the foreign tables.
        older_dump = dump(bare, "older") + f"GRANT ALL ON TABLE {foreign_table(db)} TO clerk; {DEFAULTS};"
        assert_protected(db, schemas)
    with restore(bare, dump(bare, "older"), "newer_copy") as db:
        assert_protected(db, schemas)
        assert db.execute("SELECT has_table_privilege('tenant', '_t', 'SELECT'), has_table_privilege('clerk', '_t', 'SELECT')").fetchone() == (True, False)
    with restore(bare, older_dump, "older_copy") as db:
        assert_protected(db, schemas)
    archive, where = str(bare.pg.data / "older.dump"), ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    bare.pg.tool("pg_dump", *where, "--format=custom", "--file", archive, "--exclude-schema=users_of_parts", "older")
    with new_database(bare, "parallel_copy") as db:
        bare.pg.tool("pg_restore", *where, "--jobs=3", "--exit-on-error", "-d", "parallel_copy", archive)
        assert_protected(db, schemas)
