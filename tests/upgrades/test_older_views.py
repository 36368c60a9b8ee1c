"""The writable views of earlier releases become tables, and keep their rows and everything that refers to them.

The stored clusters have plain views. `hide` builds the others as those releases did, so that this also runs on other versions.
"""

from __future__ import annotations

import gzip
import os
from collections.abc import Iterator

import psycopg
import pytest
import stored
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import wait_until
from stored import change, differences

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

CONVERT = "CALL coldfront.convert_older_tables()"
COLUMNS = "id bigint NOT NULL, v text DEFAULT 'new' CONSTRAINT short CHECK (length(v) < 9), twice bigint GENERATED ALWAYS AS (id * 2) STORED"
IDENTITY = "Numbers an identity column."


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"older-views-{os.getpid()}", **stored.SETTINGS) as server:
        with server.connect() as db:
            db.execute("CREATE ROLE app")
        yield server


@pytest.fixture
def db(bare: Bare, request) -> Iterator[psycopg.Connection]:
    """Provides a database whose table `t` has cold rows and undrained changes, and is still a view."""
    name = f"views_{abs(hash(request.node.name))}"
    with bare.connect() as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE template0")
    with bare.connect(dbname=name) as db:
        db.execute(f"""CREATE EXTENSION coldfront; CREATE TABLE t ({COLUMNS}) USING iceberg; CREATE TABLE t_was ({COLUMNS});
                       CREATE SEQUENCE t_was_id START 500 OWNED BY t_was.id; ALTER TABLE t_was ALTER id SET DEFAULT nextval('t_was_id')""")
        change(db, "t", "INSERT INTO {} SELECT i, 'cold' FROM generate_series(1, 100) AS i")
        db.execute("SELECT coldfront.drain('t')")
        change(db, "t", "UPDATE {} SET v = 'changed' WHERE id < 10", "DELETE FROM {} WHERE id > 90", "INSERT INTO {} VALUES (200)")
        hide(db)
        db.execute("GRANT SELECT, INSERT, UPDATE (v) ON t TO app; GRANT ALL ON t_was, t_was_id TO app")
        yield db


def unguarded(db: psycopg.Connection, statements: str) -> None:
    db.execute("""SELECT coldfront._unguarded('coldfront_cold."public.t"'::regclass, %s)""", [statements])


def hide(db: psycopg.Connection) -> None:
    unguarded(
        db,
        f"""ALTER TABLE public.t RENAME TO "public.t"; ALTER TABLE public."public.t" SET SCHEMA coldfront_base;
            CREATE SEQUENCE public.t_id START 500; COMMENT ON SEQUENCE public.t_id IS '{IDENTITY}';
            ALTER TABLE coldfront_base."public.t" ALTER id SET DEFAULT nextval('public.t_id'), REPLICA IDENTITY FULL;
            CREATE VIEW public.t AS TABLE coldfront_base."public.t"; ALTER SEQUENCE public.t_id OWNED BY public.t.id;
            ALTER VIEW public.t ALTER id SET DEFAULT nextval('public.t_id'); ALTER VIEW public.t ALTER v SET DEFAULT 'new'""",
    )


def kind(db: psycopg.Connection, relation: str) -> str:
    return db.execute("SELECT relkind FROM pg_class WHERE oid = %s::regclass", [relation]).fetchone()[0]


def assert_works_for_the_application(db: psycopg.Connection, table: str) -> None:
    assert differences(db, "t") == []
    db.execute("SET ROLE app")
    change(db, "t", "INSERT INTO {} (v) VALUES ('after')", "UPDATE {} SET v = 'again' WHERE id IN (1, 50)")
    assert fails(db, "INSERT INTO t VALUES (1, 'far too long')", "23514").diag.constraint_name == "short"
    fails(db, "UPDATE t SET id = 0", "42501")
    db.execute("RESET ROLE")
    assert db.execute("SELECT coldfront.drain(%s)", [table]).fetchone()[0] > 0
    assert differences(db, "t") == []
    assert db.execute("SELECT problem FROM coldfront.check() WHERE severity = 'error'").fetchall() == []


def test_a_view_becomes_a_table_with_all_that_it_had(db):
    db.execute("""CREATE VIEW report AS SELECT count(*) FROM t; CREATE FUNCTION twice_of(r t) RETURNS bigint RETURN r.twice;
                  COMMENT ON VIEW t IS 'kept'; CREATE TABLE log (id bigint); GRANT INSERT ON log TO app;
                  CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (NEW.id); RETURN NULL; END'""")
    unguarded(
        db,
        """CREATE TRIGGER note AFTER INSERT ON coldfront_base."public.t" FOR EACH ROW EXECUTE FUNCTION public.note();
           COMMENT ON CONSTRAINT short ON coldfront_base."public.t" IS 'why'""",
    )
    db.execute(CONVERT)
    assert (kind(db, "t"), db.execute("""SELECT to_regclass('coldfront_base."public.t"')""").fetchone()[0]) == ("r", None)
    assert db.execute("SELECT (TABLE report), twice_of(t), obj_description('t'::regclass) FROM t WHERE id = 200").fetchall() == [(91, 400, "kept")]
    assert db.execute("SELECT obj_description(oid) FROM pg_constraint WHERE conrelid = 't'::regclass AND conname = 'short'").fetchall() == [("why",)]
    assert_works_for_the_application(db, "t")
    assert db.execute("TABLE log").fetchall() == [(500,)]
    change(db, "t", "ALTER TABLE {} ADD PRIMARY KEY (id)", "INSERT INTO {} VALUES (50) ON CONFLICT (id) DO UPDATE SET v = 'upsert'")
    assert differences(db, "t") == []


def test_what_needs_the_conversion_names_it(db):
    assert differences(db, "t") == []
    for statement in (
        "ALTER TABLE t ADD x int", "ALTER TABLE t RENAME v TO w", "TRUNCATE t", "DROP TABLE t", "CREATE TABLE copied (LIKE t)",
        'ALTER TABLE coldfront_base."public.t" DROP v CASCADE', "SELECT coldfront.set_write_path('public', 't', 'lake')",
        "SELECT coldfront.drop_iceberg_table('public', 't', true)", "SELECT * FROM coldfront.as_of(NULL::t, now())",
    ):  # fmt: skip
        assert CONVERT in fails(db, statement, "55000").diag.message_hint, statement
    assert (f"{CONVERT};",) in db.execute("SELECT remedy FROM coldfront.check()").fetchall()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "feature",
    [
        "CREATE RULE keep AS ON DELETE TO public.t DO INSTEAD NOTHING",
        'CREATE INDEX ON coldfront_base."public.t" (v)',
        "CREATE FUNCTION public.no() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';"
        "CREATE TRIGGER keep INSTEAD OF DELETE ON public.t FOR EACH ROW EXECUTE FUNCTION public.no()",
        'CREATE VIEW public.direct AS TABLE coldfront_base."public.t"',
        "CREATE TABLE public.history (former public.t[])",
        "CREATE TYPE public.pair AS (former public.t, later public.t); CREATE TABLE public.history (change public.pair)",
    ],
    ids=["rule", "index", "trigger", "dependent", "row_type", "composite"],
)
def test_a_view_that_would_lose_something_stays_in_front_of_its_table(db, feature):
    unguarded(db, f'{feature}; GRANT SELECT, DELETE ON coldfront_base."public.t" TO app')
    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    db.execute(CONVERT)
    assert (kind(db, "t"), kind(db, "t_table"), len(warnings)) == ("v", "r", 1) and "public.t_table" in warnings[0]
    assert db.execute("SELECT has_table_privilege('app', 't_table', 'SELECT, DELETE')").fetchone() == (False,)
    if "keep" in feature:
        assert db.execute("DELETE FROM t").rowcount == 0
    assert_works_for_the_application(db, "t_table")


@pytest.mark.slow
def test_a_stored_view_with_a_rule_stays_in_front_of_its_table():
    with stored.embedded("0.6.0") as server, server.connect() as db:
        db.execute("CREATE RULE keep AS ON DELETE TO kept.direct DO INSTEAD NOTHING; ALTER EXTENSION coldfront UPDATE")
        assert (kind(db, "kept.direct"), kind(db, "kept.direct_table")) == ("v", "r")
        assert db.execute("DELETE FROM kept.direct").rowcount == 0
        change(db, "kept.direct", "UPDATE {} SET v = 'after' WHERE id = 100")
        assert differences(db, "kept.direct") == []


@pytest.mark.slow
def test_the_update_removes_the_stored_values_of_former_settings():
    with stored.embedded("0.6.0") as server, server.connect() as db:
        db.execute("""
            CREATE ROLE former; ALTER ROLE former SET work_mem = '5MB';
            CREATE FUNCTION public.former() RETURNS int SET work_mem = '5MB' RETURN 1;
            UPDATE pg_db_role_setting SET setconfig = setconfig || '{coldfront.real_tables=off}' WHERE setrole = 'former'::regrole;
            UPDATE pg_proc SET proconfig = '{coldfront.delta_statement_rows=10}' WHERE proname = 'former';
            ALTER EXTENSION coldfront UPDATE""")
        found = "SELECT setconfig, public.former() FROM pg_db_role_setting WHERE setrole = 'former'::regrole"
        assert db.execute(found).fetchone() == (["work_mem=5MB"], 1)


@pytest.mark.slow
def test_a_view_of_0_2_0_with_a_rule_keeps_its_undrained_changes():
    with stored.embedded("0.2.0") as server, server.connect() as db:
        db.execute("CREATE RULE keep AS ON DELETE TO kept.undrained DO INSTEAD NOTHING; ALTER EXTENSION coldfront UPDATE")
        assert (kind(db, "kept.undrained"), differences(db, "kept.undrained")) == ("v", [])
        change(db, "kept.undrained", "UPDATE {} SET v = 'after' WHERE id = 100")
        assert db.execute("SELECT coldfront.drain('kept.undrained_table')").fetchone()[0] > 0
        assert differences(db, "kept.undrained") == []


def restored(bare: Bare, db: psycopg.Connection, dump: str) -> psycopg.Connection:
    db.execute(f"CREATE DATABASE {db.info.dbname}_restored TEMPLATE template0")
    other = bare.connect(dbname=f"{db.info.dbname}_restored")
    bare.pg.tool("psql", "-d", other.info.dsn, "-v", "ON_ERROR_STOP=1", input=dump)
    return other


@pytest.mark.slow
def test_the_worker_converts_the_parts_of_a_restored_view(bare, db):
    with restored(bare, db, bare.pg.tool("pg_dump", "-d", db.info.dsn).stdout) as other:
        assert (kind(other, "t"), differences(other, "t")) == ("v", [])
        try:
            other.execute("ALTER SYSTEM SET coldfront.drain_ms = 200")
            other.execute("SELECT pg_reload_conf()")
            wait_until("the conversion", lambda: kind(other, "t") == "r", tail=bare.pg.log)
        finally:
            other.execute("ALTER SYSTEM RESET coldfront.drain_ms")
            other.execute("SELECT pg_reload_conf()")
        other.execute("SET ROLE app")
        change(other, "t", "INSERT INTO {} (v) VALUES ('after')")
        assert differences(other, "t") == []


@pytest.mark.slow
def test_a_view_that_was_dumped_as_a_table_keeps_its_identity(bare, db):
    """Releases 0.5.0 and 0.6.0 dumped a plain view as a table with a serial column, whose sequence has a comment."""
    db.execute(CONVERT)
    db.execute(f"""ALTER TABLE t ALTER id DROP IDENTITY; CREATE SEQUENCE t_id START 500 OWNED BY t.id; COMMENT ON SEQUENCE t_id IS '{IDENTITY}';
                   ALTER TABLE t ALTER id SET DEFAULT nextval('t_id')""")
    dump = bare.pg.tool("pg_dump", "-d", db.info.dsn).stdout
    assert dump.count('"kind": "decoupled"') == 1
    with restored(bare, db, dump.replace('"kind": "decoupled"', '"kind": "decoupled", "is_view": true')) as other:
        assert kind(other, "t") == "r"
        assert_works_for_the_application(other, "t")


@pytest.mark.slow
@pytest.mark.postgres(18, "NOT NULL NOT VALID")
def test_a_constraint_that_was_not_valid_stays_so(bare, db):
    change(db, "t", "INSERT INTO {} VALUES (300, NULL)")
    unguarded(db, """ALTER TABLE coldfront_base."public.t" ADD CONSTRAINT given NOT NULL v NOT VALID""")
    db.execute(CONVERT)
    with restored(bare, db, bare.pg.tool("pg_dump", "-d", db.info.dsn).stdout) as other:
        assert differences(other, "t") == []
    assert db.execute("SELECT convalidated FROM pg_constraint WHERE conname = 'given'").fetchall() == [(False,)]
    fails(db, "INSERT INTO t VALUES (1, NULL)", "23502")


def test_the_writers_of_a_view_with_a_rule_for_insert_keep_its_identity(db):
    unguarded(db, "CREATE TABLE public.log (v text); CREATE RULE note AS ON INSERT TO public.t DO ALSO INSERT INTO public.log VALUES (NEW.v)")
    # Up to release 0.5.0, the writers relied on this privilege.
    db.execute(f"GRANT USAGE ON SEQUENCE t_id TO PUBLIC; {CONVERT}")
    assert_works_for_the_application(db, "t_table")
    assert db.execute("SELECT has_sequence_privilege('public', 't_id', 'USAGE')").fetchone() == (False,)


@pytest.mark.slow
def test_a_dump_after_the_update_has_the_privileges_on_an_identity(bare, db):
    db.execute("GRANT USAGE ON SEQUENCE t_id TO PUBLIC; GRANT SELECT ON SEQUENCE t_id TO app")
    stored.pretend_release(db)
    db.execute("ALTER EXTENSION coldfront UPDATE")
    dump = bare.pg.tool("pg_dump", "-d", db.info.dsn, "--schema-only").stdout
    assert [line for line in dump.splitlines() if "ON SEQUENCE public.t_id " in line] == ["GRANT SELECT ON SEQUENCE public.t_id TO app;"]


@pytest.mark.slow
def test_a_view_of_a_stored_dump_can_be_published(bare, db):
    db.execute("CREATE ROLE keeper")
    with restored(bare, db, gzip.decompress(stored.dump("0.6.0").read_bytes()).decode()) as other:
        other.execute("CREATE PUBLICATION direct FOR TABLE kept.direct")
        change(other, "kept.direct", "DELETE FROM {} WHERE id = 100")
