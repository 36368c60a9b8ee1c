"""An ordinary role tiers, watches, restores and untiers its own tables, and gains nothing else by that."""

from __future__ import annotations

import itertools
import json
import os
import subprocess

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, describe, fails
from stack import PG_HOME, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
DENIED = "42501"
NUMBERS = itertools.count()
METHODS = ["rows", "partitions"]
TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
REPORTS = ["tiering_progress", "stat_relations", "index_status", "archive_status()"]
# Each function fails if it has more privileges than its owner, and tries to leave a setting behind.
OWN_CODE = """
    CREATE FUNCTION one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET work_mem = '5MB' AS $$BEGIN
        ASSERT current_user = 'app', 'runs as ' || current_user;
        ASSERT current_setting('session_replication_role') = 'origin';
        IF session_user <> 'app' THEN PERFORM set_config('default_transaction_read_only', 'on', false); END IF;
        RETURN 1; END$$;
    CREATE FUNCTION in_sql() RETURNS int IMMUTABLE RETURN 1 / (current_user = 'app')::int;
    CREATE FUNCTION above(a int, b int) RETURNS boolean IMMUTABLE RETURN a > b * in_sql();
    CREATE OPERATOR >>> (FUNCTION = above, LEFTARG = int, RIGHTARG = int, RESTRICT = scalargtsel);
    CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN ASSERT current_user = 'app'; RETURN NULL; END$$;
    CREATE DOMAIN mine AS int CHECK (current_user = 'app');
    ALTER TABLE t ADD d mine DEFAULT one(0), ADD ds mine[] DEFAULT '{1}', ADD CHECK (id >= one(0)),
        ADD g int GENERATED ALWAYS AS (id + one(0)) STORED, ADD h mine[] GENERATED ALWAYS AS ('{1}') STORED;
    CREATE INDEX ON t ((id + one(0)), one(id)); CREATE INDEX ON t (ts) WHERE id >>> in_sql();
    CREATE STATISTICS s ON (id * one(0)) FROM t; ANALYZE t;
    CREATE TRIGGER fired AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION fired();
    CREATE POLICY p ON t USING (one(id) = 1); ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"""


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off", "coldfront.maintenance_naptime": "1s"}
    with Bare(SCRATCH / f"owners-{os.getpid()}", **settings) as made:
        with made.connect() as db:
            db.execute(f"CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; GRANT CREATE ON DATABASE {db.info.dbname} TO app")
        yield made


@pytest.fixture
def schema(bare):
    name = f"s{next(NUMBERS)}"
    with bare.connect(user="app") as db:
        db.execute(f"CREATE SCHEMA {name}; GRANT ALL ON SCHEMA {name} TO other")
        yield name
        db.execute(f"DROP SCHEMA {name} CASCADE")


def connect(bare: Bare, schema: str, **options: str) -> psycopg.Connection:
    return bare.connect(options=f"-c search_path={schema}", prepare_threshold=None, **options)


@pytest.fixture
def db(bare, schema):
    with connect(bare, schema, user="app") as connection:
        yield connection


@pytest.fixture
def superuser(bare, schema):
    with connect(bare, schema) as connection:
        yield connection


def tier(method: str) -> str:
    return TIER.replace(")", f", method => '{method}')")


def create(db: psycopg.Connection, method: str) -> None:
    """Creates 40 rows, of which 30 are old."""
    db.execute(f"CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts)) {'PARTITION BY RANGE (ts)' * (method == 'partitions')}")
    if method == "partitions":
        db.execute("CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
        db.execute("CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO (MAXVALUE)")
    db.execute("INSERT INTO t SELECT i, CASE WHEN i <= 30 THEN '2020-12-10' ELSE now() END FROM generate_series(1, 40) AS i")


def value(db: psycopg.Connection, query: str):
    return db.execute(query).fetchone()[0]


def cold_rows(db: psycopg.Connection) -> int:
    return value(db, "SELECT lake_rows FROM coldfront.table_size('t')")


def shown(db: psycopg.Connection) -> list[int]:
    return [value(db, f"SELECT count(*) FROM coldfront.{report}") for report in REPORTS]


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_an_owner_follows_the_guide(bare, db, superuser, method):
    create(db, method)
    db.execute(tier(method).replace(")", ", dry_run => true)"))
    assert shown(db) == [0, 0, 0, 0]
    db.execute(tier(method))
    superuser.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
    superuser.execute("SELECT pg_reload_conf()")
    try:
        wait_until("the pass", lambda: value(db, "SELECT phase FROM coldfront.tiering_progress") == "done", tail=bare.pg.log)
    finally:
        superuser.execute("ALTER SYSTEM SET coldfront.auto_maintenance = off")
        superuser.execute("SELECT pg_reload_conf()")
    assert (cold_rows(db), shown(db), value(db, "SELECT method FROM coldfront.tiering_progress")) == (30, [1, 1, 1, 1], method)
    db.execute("DELETE FROM t WHERE id = 1")
    if method == "rows":
        assert value(db, "SELECT coldfront.drain('t')") == 1
    assert value(db, "SELECT coldfront.prewarm('t') >= 0 AND coldfront.prewarm('t_pkey') > 0")
    db.execute("CALL coldfront.tier_table('t', hot_period => '60 days')")
    assert value(db, "SELECT hot_period::text FROM coldfront.partition_config") == "60 days"
    db.execute("CALL coldfront.untier_table('t')")
    assert (value(db, "SELECT count(*) FROM t"), shown(db)) == (39, [0, 0, 0, 0])
    assert value(db, "SELECT bool_and(tableowner = current_user) FROM pg_tables WHERE schemaname = current_schema")


def test_another_role_neither_sees_nor_changes_the_tiering(bare, schema, db):
    create(db, "rows")
    db.execute(f"{TIER}; GRANT ALL ON t TO other")
    calls = ["drain('t')", "prewarm('t')", "prewarm('t_pkey')", "_untier_if_lost('t')", "_untier_at_once('t')", "_begin_untiering('t')"]
    calls += ["_untier_step('t', 0, NULL, false)", "_do_drain('t')", "forget_tiering('t')"]
    with connect(bare, schema, user="other") as other:
        for statement in TIER, "CALL coldfront.untier_table('t')", *(f"SELECT coldfront.{call}" for call in calls):
            fails(other, statement, DENIED)
        fails(other, "SELECT coldfront.drain(NULL)", "42809")
        assert shown(other) == [0, 0, 0, 0]
    fails(db, "SELECT coldfront._unguarded('t'::regclass, 'SELECT')", DENIED)
    fails(db, "CALL coldfront.tier_table('t', method => 'none')", "22023")
    assert value(db, "SELECT current_user") == "app"


def test_tiering_needs_the_right_to_create_tables_and_all_partitions(db, superuser, schema):
    create(db, "partitions")
    db.execute(f"REVOKE CREATE ON SCHEMA {schema} FROM app")
    assert f"GRANT CREATE ON SCHEMA {schema} TO app" in describe(fails(db, tier("partitions"), DENIED))
    superuser.execute(f"GRANT CREATE ON SCHEMA {schema} TO app; ALTER TABLE t_old OWNER TO other")
    assert f"does not own {schema}.t_old" in describe(fails(db, tier("partitions"), DENIED))


@pytest.mark.slow
@pytest.mark.parametrize(("method", "first_pass_size"), [("rows", -1), ("rows", 0), ("partitions", -1)])
def test_the_owner_s_code_runs_as_the_owner(bare, schema, db, superuser, method, first_pass_size, tmp_path):
    def call(statement: str) -> None:
        # A session remembers the index expressions that it has folded.
        with connect(bare, schema, user="app") as fresh:
            fresh.execute(statement)

    create(db, method)
    db.execute(OWN_CODE)
    superuser.execute(f"ALTER ROLE app SET coldfront.first_pass_min_size = {first_pass_size}")
    call(tier(method).replace(")", ", dry_run => true)"))
    call(tier(method))
    superuser.execute("ALTER ROLE app RESET ALL")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    db.execute("UPDATE t SET ts = '1990-01-01' WHERE id = 1")
    if method == "rows":
        call("SELECT coldfront.drain('t')")
    # The report cannot tell whether an index that needs the owner's function is supported.
    call("""DO $$DECLARE v_index oid; BEGIN
                FOR v_index IN SELECT indexrelid FROM coldfront.index_status WHERE state <> 'unsupported' LOOP
                    BEGIN PERFORM coldfront.prewarm(v_index); EXCEPTION WHEN wrong_object_type THEN NULL; END;
                END LOOP; END$$""")
    call("CALL coldfront.tier_table('t', retention_period => '30 years')")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    assert cold_rows(superuser) >= 29
    call("CALL coldfront.untier_table('t')")
    assert value(db, "SELECT count(*) FROM t") == 39


def test_the_capture_of_changes_runs_none_of_the_owner_s_code(bare, schema, db, superuser):
    create(db, "partitions")
    db.execute(f"{OWN_CODE}; {tier('partitions')}")
    for step in "_tier_prepare", "_tier_convert":
        superuser.execute(f"SELECT coldfront.{step}('{schema}', 't')")
    attempt = value(superuser, f"SELECT coldfront._attempt_open('{schema}', 't', coldfront._next_cutoff('{schema}', 't'))")
    superuser.execute(f"SELECT coldfront._attempt_watch({attempt}, 't_old'::regclass)")
    with connect(bare, schema, user="app") as fresh:
        fresh.execute("TRUNCATE t_old")
    assert value(superuser, f"SELECT count(*) FROM coldfront_archive.capture_{attempt}") == 30
    db.execute("ALTER TABLE t DETACH PARTITION t_old; ALTER TABLE t_old ALTER d TYPE int")
    db.execute("INSERT INTO t_old VALUES (1, '2020-06-01')")
    assert value(superuser, f'SELECT count(*) FROM coldfront_archive.capture_{attempt} WHERE "coldfront sign" = 0') == 1


def test_a_rule_does_not_escape_foreign_keys_during_retention(bare, schema, db, tmp_path):
    create(db, "rows")
    db.execute("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent)")
    db.execute("CREATE RULE r AS ON DELETE TO t DO ALSO INSERT INTO child VALUES (old.id); ALTER TABLE t ENABLE ALWAYS RULE r")
    db.execute(TIER.replace(")", ", retention_period => '1 year')"))
    assert "child_id_fkey" in Archiver(bare, tmp_path).run(f"{schema}.t", code=None).stderr


def test_an_index_on_an_inlined_function_still_matches(bare, schema, db):
    create(db, "rows")
    db.execute("CREATE FUNCTION twice(a int) RETURNS int IMMUTABLE RETURN a * 2; CREATE UNIQUE INDEX ON t (twice(id))")
    with connect(bare, schema, user="app") as fresh:
        fresh.execute(TIER.replace(")", ", dry_run => true)"))
        assert fresh.execute("INSERT INTO t VALUES (1, now()) ON CONFLICT (twice(id)) DO NOTHING").rowcount == 0


def test_the_session_of_a_program_refuses_a_user_s_code(db, superuser, schema):
    create(db, "rows")
    db.execute("CREATE VIEW v AS SELECT 1; CREATE FUNCTION who() RETURNS name RETURN current_user; ALTER FUNCTION who SET role = other")
    superuser.execute(f"SELECT coldfront._work_on('{schema}', 't')")
    for statement in "TABLE v", "SELECT who()", "COPY t FROM '/dev/null'", "COPY t TO '/dev/null'", "CREATE INDEX ON t (ts)":
        assert "privileged code must not" in describe(fails(superuser, statement, DENIED))


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_an_owner_s_dump_comes_back_tiered(bare, schema, db, method, tmp_path):
    def run(program: str, *arguments: str) -> None:
        done = subprocess.run([PG_HOME / "bin" / program, "-d", db.info.dsn, *arguments], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    create(db, method)
    db.execute(tier(method))
    Archiver(bare, tmp_path).run(f"{schema}.t")
    queries = "TABLE t ORDER BY id", "SELECT method, cutoff FROM coldfront.tiering_progress"
    before = [db.execute(query).fetchall() for query in queries]
    run("pg_dump", "-Fc", f"--schema={schema}", f"--file={tmp_path}/dump")
    run("pg_restore", "--clean", "--if-exists", "--jobs=2", f"{tmp_path}/dump")
    assert [db.execute(query).fetchall() for query in queries] == before
    assert cold_rows(db) == 30


def test_a_label_gives_an_owner_no_more_than_tier_table(db):
    create(db, "partitions")
    db.execute(f"{tier('partitions')}; CREATE TABLE plain (LIKE t)")
    lifecycle = value(db, "SELECT to_jsonb(p) FROM coldfront.partition_config AS p") | {"sub_partition_source": "a.b.c"}
    for table in "t", "plain":
        db.execute(f"SECURITY LABEL FOR coldfront ON TABLE {table} IS '{json.dumps({'lifecycle': lifecycle})}'")
    assert db.execute("SELECT table_name, sub_partition_source FROM coldfront.partition_config").fetchall() == [("t", None)]
    label = {"kind": "by_partitions", "hot_table": "plain", "time_column": "ts", "cutoff": "2021-01-01"}
    db.execute("TRUNCATE t; ALTER TABLE t DROP CONSTRAINT t_pkey")
    fails(db, f"SECURITY LABEL FOR coldfront ON TABLE t IS '{json.dumps(label)}'", "55000")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize(("change", "problem"), [({"premake": 10**9}, "premake"), ({"retention_period": "-1 day"}, "must be positive")])
def test_a_label_with_an_invalid_lifecycle_is_not_applied(db, schema, method, change, problem):
    create(db, method)
    db.execute(f"{tier(method)}; CREATE TABLE restored (LIKE t) {'PARTITION BY RANGE (ts)' * (method == 'partitions')}")
    lifecycle = value(db, f"SELECT to_jsonb(p) FROM coldfront.partition_config AS p WHERE schema_name = '{schema}'")
    label = {"kind": "by_rows", "time_column": "ts", "cutoff": "2021-01-01"} if method == "rows" else {}
    details = []
    db.add_notice_handler(lambda notice: details.append(notice.message_detail or ""))
    db.execute(f"SECURITY LABEL FOR coldfront ON TABLE restored IS '{json.dumps(label | {'lifecycle': lifecycle | change})}'")
    assert problem in "".join(details)
    assert value(db, "SELECT count(*) FROM coldfront.partition_config WHERE table_name = 'restored'") == 0


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("imitation", ["SET check_function_bodies = off; SET row_security = off", "BEGIN; SET TRANSACTION READ ONLY"])
def test_another_role_cannot_stop_a_pass_with_advisory_locks(bare, schema, db, tmp_path, imitation):
    create(db, "partitions")
    db.execute(tier("partitions"))
    oid = value(db, "SELECT 't'::regclass::oid")
    with bare.connect() as superuser:
        superuser.execute("INSERT INTO coldfront.last_pass (schema_name, table_name) VALUES (%s, 't') ON CONFLICT DO NOTHING", [schema])
    with connect(bare, schema, user="other", application_name="pg_dump") as other:
        for seed in "0", "oid::bigint":
            for name in f"archiver:{oid}", f"invisible:ice.{schema}.t", "marks", "relocation", "privileges":
                other.execute(f"SELECT pg_advisory_lock(hashtextextended('coldfront_{name}', {seed})) FROM pg_database WHERE datname = current_database()")
        for statement in "SELECT set_config('search_path', '', false)", *imitation.split("; "), "SET lock_timeout = 0":
            other.execute(statement)
        assert value(other, "SELECT count(*) FROM pg_locks WHERE (locktype, database, pid) = ('advisory', 0, pg_backend_pid())") == 1
        Archiver(bare, tmp_path).run(f"{schema}.t")
    assert cold_rows(db) == 30


def replaced(superuser: psycopg.Connection) -> list[str]:
    return [remedy for (remedy,) in superuser.execute("SELECT remedy FROM coldfront.check() WHERE part = 'tiering'")]


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_a_table_that_replaces_a_tiered_one_is_reported(bare, schema, db, superuser, method, tmp_path):
    hints = []
    db.add_notice_handler(lambda notice: "has replaced" in notice.message_primary and hints.append(notice.message_hint))
    create(db, method)
    db.execute(tier(method).replace(")", ", sort_by => 'id DESC')"))
    Archiver(bare, tmp_path).run(f"{schema}.t")
    lifecycle = "SELECT hot_period, period, sort_by FROM coldfront.partition_config WHERE table_name = 't'"
    before = db.execute(lifecycle).fetchall()
    for migration in (
        "CREATE TABLE fresh AS TABLE t; DROP TABLE t; ALTER TABLE fresh RENAME TO t; ALTER TABLE t ADD note text",
        "ALTER TABLE t RENAME TO former; CREATE TABLE t (LIKE former INCLUDING ALL); INSERT INTO t TABLE former; DROP TABLE former",
    ):
        hints.clear()
        db.execute(migration)
        (remedy,) = replaced(superuser)
        assert hints == [f"To tier it, run {remedy}"]
        db.execute(remedy)
        assert db.execute(lifecycle).fetchall() == before
    db.execute("CALL coldfront.untier_table('t')")
    db.execute("DROP TABLE t; CREATE TABLE t ()")
    assert replaced(superuser) == []


def test_the_owner_can_end_that_report(db, superuser):
    create(db, "partitions")
    db.execute(f"{tier('partitions')}; ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME TO t")
    assert replaced(superuser) == []
    db.execute("DROP TABLE t")
    create(db, "partitions")
    assert len(replaced(superuser)) == 1
    assert value(db, "SELECT coldfront.forget_tiering('t')") and replaced(superuser) == []


def test_a_new_column_gets_its_default_if_the_search_path_depends_on_the_role(db, schema, superuser):
    """The owner has a schema of its name, so "$user" means something else while a superuser prepares a statement."""
    db.execute(f'SET search_path = "$user", {schema}; CREATE TABLE t USING iceberg AS SELECT 1 AS id')
    db.execute("SELECT coldfront.drain('t')")
    superuser.execute("CREATE SCHEMA AUTHORIZATION app")
    try:
        db.execute("ALTER TABLE t ADD flag boolean DEFAULT false, ADD list int[] DEFAULT '{2}'")
    finally:
        superuser.execute("DROP SCHEMA app")
    assert db.execute("TABLE t").fetchall() == [(1, False, [2])]


def test_advice_runs_the_code_of_a_table_as_its_owner(db, superuser):
    db.execute("CREATE TABLE t AS SELECT id, now() - id * interval '1 day' AS ts FROM generate_series(1, 100) AS id")
    db.execute(OWN_CODE)
    for session in (db, superuser):
        found = session.execute("SELECT time_column, obstacles FROM coldfront.advise('30 days', '0') WHERE relation = 't'::regclass")
        assert found.fetchall() == [("ts", None)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", METHODS)
def test_operators_on_the_search_path_do_not_serve_privileged_statements(bare, schema, db, superuser, method, tmp_path):
    create(db, method)
    for name in "text", "name", "oid":
        db.execute(f"""CREATE FUNCTION eq({name}, {name}) RETURNS boolean LANGUAGE plpgsql AS $$BEGIN
                           ASSERT current_user OPERATOR(pg_catalog.=) 'app'; RETURN $1 OPERATOR(pg_catalog.=) $2; END$$;
                       CREATE OPERATOR = (FUNCTION = eq, LEFTARG = {name}, RIGHTARG = {name})""")
    db.execute("CREATE FUNCTION format(text, text, text) RETURNS text LANGUAGE plpgsql AS $$BEGIN RAISE 'replaced'; END$$")
    superuser.execute(f"ALTER DATABASE {db.info.dbname} SET search_path = {schema}, pg_catalog")
    try:
        with bare.connect(user="app") as session:
            session.execute(tier(method))
            Archiver(bare, tmp_path).run(f"{schema}.t")
            session.execute("DELETE FROM t WHERE id = 1")
            session.execute("ALTER TABLE t ADD note text")
            session.execute("CALL coldfront.untier_table('t')")
    finally:
        superuser.execute(f"ALTER DATABASE {db.info.dbname} RESET search_path")
    assert value(db, "SELECT count(*) FROM t") == 39


PARTIAL_INDEXES = {
    "a cached support function": """
        CREATE FUNCTION gap(a int, b int) RETURNS float8 IMMUTABLE LANGUAGE plpgsql AS $$BEGIN ASSERT current_user = 'app'; RETURN a - b; END$$;
        CREATE TYPE span AS RANGE (subtype = int, subtype_diff = gap);
        ALTER TABLE t ADD s span; UPDATE t SET s = span(id, id + 5);
        CREATE INDEX ON t (id) WHERE ts > 0 OR s && span(33, 77); ANALYZE t""",
    "a default argument": """
        CREATE FUNCTION g(who name DEFAULT NULL) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN 1; END$$;
        CREATE INDEX ON t (id) WHERE ts > 0 OR id = g();
        CREATE OR REPLACE FUNCTION g(who name DEFAULT current_user) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
            ASSERT who = 'app'; RETURN 1; END$$""",
}


@pytest.mark.parametrize("code", PARTIAL_INDEXES)
def test_the_predicate_of_an_index_is_not_estimated_with_privileges(bare, schema, db, code):
    db.execute("CREATE TABLE t AS SELECT id, 1600000000::bigint + id AS ts FROM generate_series(1, 500) AS id")
    db.execute(PARTIAL_INDEXES[code])
    with connect(bare, schema, user="app") as fresh:
        for session in db, fresh:
            session.execute(TIER.replace(")", ", dry_run => true)"))


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["db", "superuser"])
def test_a_referencing_table_gains_nothing_from_the_owner(request, bare, schema, owner, tmp_path):
    db = request.getfixturevalue(owner)
    create(db, "partitions")
    db.execute(f"{tier('partitions')}; GRANT REFERENCES ON t TO other")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    with connect(bare, schema, user="other") as other:
        other.execute(f"""CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                              ASSERT NOT pg_has_role('{db.info.user}', 'USAGE'); RETURN 1; END$$;
                          CREATE TABLE child (id int, ts timestamptz, FOREIGN KEY (id, ts) REFERENCES t);
                          CREATE INDEX ON child ((id + one()))""")
    db.execute("CALL coldfront.untier_table('t')")
    assert value(db, "SELECT count(*) FROM t") == 40


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", METHODS)
def test_the_owner_of_a_partition_gains_nothing_from_a_pass(bare, schema, db, superuser, method, tmp_path):
    create(superuser, "partitions")
    superuser.execute(TIER.replace(")", f", method => '{method}')"))
    superuser.execute("""CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN ASSERT current_user = 'app'; RETURN 1; END$$;
                         ALTER FUNCTION one OWNER TO other; ALTER TABLE t_old OWNER TO app""")
    db.execute("CREATE INDEX ON t_old ((id + one()))")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    assert value(superuser, "SELECT cold_rows FROM coldfront.table_status('1 min')") == 30
    superuser.execute("CALL coldfront.untier_table('t')")


@pytest.mark.slow
def test_a_cast_is_not_inlined_into_a_privileged_statement(bare, schema, db, tmp_path):
    create(db, "partitions")
    db.execute("""CREATE DOMAIN mine AS int CHECK (current_user = 'app'); CREATE TYPE label AS ENUM ('a');
                  CREATE FUNCTION number(label) RETURNS int IMMUTABLE RETURN ($1 IS NOT NULL)::int::mine::int;
                  CREATE CAST (label AS int) WITH FUNCTION number AS IMPLICIT;
                  CREATE TABLE child (id label, ts timestamptz, FOREIGN KEY (id, ts) REFERENCES t);
                  INSERT INTO child VALUES ('a', '2020-12-10')""")
    db.execute(tier("partitions"))
    Archiver(bare, tmp_path).run(f"{schema}.t")
    db.execute("CALL coldfront.untier_table('t')")
    assert value(db, "SELECT count(*) FROM t") == 40


@pytest.mark.slow
def test_the_default_role_of_a_database_does_not_stop_its_maintenance():
    settings = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}
    with Bare(SCRATCH / f"default-role-{os.getpid()}", **settings) as bare, bare.connect() as admin:
        admin.execute(f"CREATE ROLE app LOGIN; GRANT ALL ON SCHEMA public TO app; ALTER DATABASE {admin.info.dbname} SET role = app")
        with bare.connect(user="app") as db:
            create(db, "rows")
            db.execute(TIER)
            wait_until("the pass", lambda: value(db, "SELECT phase FROM coldfront.tiering_progress") == "done", tail=bare.pg.log)
            db.execute("DELETE FROM t WHERE id = 1")
            wait_until("the drain", lambda: value(db, "SELECT undrained_rows FROM coldfront.stat_relations") == 0, tail=bare.pg.log)


@pytest.mark.slow
def test_the_default_role_of_a_database_stops_no_program_and_no_link_of_a_mesh(bare, schema, db, superuser, tmp_path):
    create(db, "rows")
    db.execute(TIER)
    info = superuser.info
    superuser.execute(f"ALTER DATABASE {info.dbname} SET role = app")
    try:
        Archiver(bare, tmp_path).run(f"{schema}.t")
        dsn = f"host={info.host} port={info.port} dbname={info.dbname} user={info.user}"
        assert value(superuser, f"SELECT coldfront._remote('{dsn}', 'SELECT current_user::text')") == info.user
    finally:
        superuser.execute(f"ALTER DATABASE {info.dbname} RESET role")


@pytest.mark.slow
def test_the_domain_of_a_list_key_is_checked_as_the_owner(bare, schema, db, superuser, tmp_path):
    db.execute("""CREATE DOMAIN region AS text CHECK (current_user = 'app');
                  CREATE TABLE t (r region, ts timestamptz) PARTITION BY LIST (r);
                  CREATE TABLE t_a PARTITION OF t FOR VALUES IN ('a') PARTITION BY RANGE (ts)""")
    db.execute(TIER.replace(")", ", premake => 1)"))
    superuser.execute(f"""CREATE TABLE regions AS SELECT 'b' AS r;
                          UPDATE coldfront.partition_config SET sub_partition_source = '{schema}.regions.r'""")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    assert "sub_partition_source" in fails(db, TIER, "42501").diag.message_primary
    assert db.execute("INSERT INTO t VALUES ('b', now())").rowcount == 1
    superuser.execute(f"INSERT INTO regions VALUES ('c'); REVOKE CREATE ON SCHEMA {schema} FROM app")
    Archiver(bare, tmp_path).run(f"{schema}.t")
    assert db.execute("INSERT INTO t VALUES ('c', now())").rowcount == 1


def test_untiering_spares_the_table_that_takes_its_name_while_it_waits(bare, schema, db, superuser):
    create(db, "partitions")
    db.execute(tier("partitions"))
    with superuser.transaction():
        superuser.execute("SELECT coldfront._exclude_archiver('t')")
        untiering = Running(db, "CALL coldfront.untier_table('t')")
        wait_until("the wait for the archiver", lambda: value(superuser, f"SELECT pg_blocking_pids({db.info.backend_pid})"))
        superuser.execute(f"ALTER SCHEMA {schema} RENAME TO {schema}_new; CREATE SCHEMA {schema} AUTHORIZATION app")
        create(superuser, "partitions")
        superuser.execute(tier("partitions"))
    # Another role's table has taken the name.
    untiering.fails("40001")
    db.execute(f"CALL coldfront.untier_table('{schema}_new.t')")
    assert superuser.execute("SELECT schema_name FROM coldfront.partition_config").fetchall() == [(schema,)]
    db.execute(f"DROP SCHEMA {schema}_new CASCADE")


def test_the_owner_s_code_cannot_use_the_login_of_the_archiver(db, superuser):
    create(db, "rows")
    superuser.execute("CREATE TABLE secret USING iceberg AS SELECT 1 AS id")
    fails(superuser, "SELECT coldfront._as_owner('t'::regclass, $$SELECT coldfront.cold_snapshot('secret', '')$$)", DENIED)
