"""The conversion of older views gives no role more than it had, and no owner can keep it from the tables of others."""

# ruff: noqa: F811

from __future__ import annotations

import psycopg
import pytest
import stored
from probe import fails
from stack import wait_until
from test_older_views import CONVERT, IDENTITY, bare, db, kind, unguarded  # noqa: F401

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

BASE = 'coldfront_base."public.t"'
AS_DUMP = "SET check_function_bodies = false; SET xmloption = content; SET row_security = off; SELECT set_config('search_path', '', false)"
FUNCTION = "CREATE OR REPLACE FUNCTION public.f() RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {}; RETURN true; END$$"


def new_role(db: psycopg.Connection) -> str:
    role = f"{db.info.dbname}_role"
    db.execute(f"CREATE ROLE {role}; GRANT CREATE ON SCHEMA public TO {role}")
    return role


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    ["ASSERT false", "RAISE query_canceled", "PERFORM pg_sleep(600)", "PERFORM set_config('exit_on_error', 'on', false); RAISE 'no'"],
    ids=["assertion", "cancellation", "sleep", "exit"],
)
def test_the_code_of_one_owner_stops_neither_the_other_conversions_nor_the_drains(bare, db, body):
    owner = new_role(db)
    db.execute(f"SET ROLE {owner}; {FUNCTION.format('NULL')}; CREATE TABLE u (id int CHECK (f())) USING iceberg; {FUNCTION.format(body)}; RESET ROLE")
    unguarded(
        db,
        f"""ALTER TABLE public.u RENAME TO "public.u"; ALTER TABLE public."public.u" SET SCHEMA coldfront_base;
            CREATE VIEW public.u AS TABLE coldfront_base."public.u"; ALTER VIEW public.u OWNER TO {owner}""",
    )
    db.execute("CREATE TABLE bystander (id int) USING iceberg; INSERT INTO bystander VALUES (1)")
    try:
        db.execute("ALTER SYSTEM SET coldfront.drain_ms = 200")
        db.execute("SELECT pg_reload_conf()")
        wait_until("the conversion", lambda: kind(db, "t") == "r", tail=bare.pg.log)
        wait_until("the drain", lambda: db.execute("SELECT FROM coldfront.snapshots('bystander')").rowcount > 0, tail=bare.pg.log)
    finally:
        db.execute("ALTER SYSTEM RESET coldfront.drain_ms")
        db.execute("SELECT pg_reload_conf()")
        db.execute(FUNCTION.format("NULL"))
        db.execute(CONVERT)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("feature", ["ALTER VIEW public.t SET (security_invoker)", "CREATE RULE keep AS ON DELETE TO public.t DO INSTEAD NOTHING"])
@pytest.mark.parametrize("privilege", ["SELECT", "SELECT (v)"])
def test_a_role_that_could_not_read_the_view_cannot_read_its_table(db, feature, privilege):
    role = new_role(db)
    unguarded(db, f"{feature}; GRANT {privilege} ON {BASE} TO {role}; GRANT SELECT ON {BASE} TO app")
    db.execute(CONVERT)
    [(table,)] = db.execute("SELECT oid::regclass::text FROM pg_class WHERE relname = 't_table'")
    db.execute(f"SET ROLE {role}")
    fails(db, f"SELECT v FROM {table}", "42501")
    db.execute("SET ROLE app; TABLE t")


def test_a_column_privilege_does_not_bypass_a_rule(db):
    unguarded(db, f"CREATE RULE keep AS ON UPDATE TO public.t DO INSTEAD NOTHING; GRANT UPDATE (v) ON {BASE} TO app")
    db.execute(f"{CONVERT}; SET ROLE app")
    fails(db, "UPDATE t_table SET v = 'x'", "42501")


def test_the_users_of_a_view_with_security_invoker_cannot_bypass_its_rule(db):
    db.execute("ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO PUBLIC")
    rule = "CREATE RULE keep AS ON DELETE TO public.t DO INSTEAD NOTHING"
    unguarded(db, f"ALTER VIEW public.t SET (security_invoker); {rule}; GRANT ALL ON {BASE} TO app")
    rows = db.execute("SELECT FROM t").rowcount
    db.execute(f"{CONVERT}; SET ROLE app")
    fails(db, "DELETE FROM t_private.t_table", "42501")
    db.execute("DELETE FROM t; INSERT INTO t (v) VALUES ('after')")
    assert db.execute("SELECT FROM t").rowcount == rows + 1
    db.execute("RESET ROLE; SELECT coldfront.drain('t_private.t_table')")
    assert db.execute("SELECT * FROM coldfront.check() WHERE severity = 'error'").fetchall() == []


def test_a_comment_does_not_make_an_identity_of_any_type(db):
    db.execute(f"SET ROLE {new_role(db)}; CREATE TABLE u (id text NOT NULL) USING iceberg; CREATE SEQUENCE s OWNED BY u.id")
    db.execute(f"COMMENT ON SEQUENCE s IS '{IDENTITY}'; {AS_DUMP}")
    db.execute("ALTER TABLE public.u ALTER id SET DEFAULT nextval('public.s')")
    db.execute("RESET ALL")
    assert db.execute("INSERT INTO u DEFAULT VALUES RETURNING id").fetchone() == ("1",)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("taken, name", [('CREATE TABLE "public.t" ()', "t_private.t_table"), ("CREATE TYPE t_table AS ENUM ()", "t_private.t_table1")])
def test_the_names_of_another_role_do_not_prevent_the_conversion(db, taken, name):
    unguarded(db, "ALTER VIEW public.t SET (security_invoker)")
    db.execute(f"SET ROLE {new_role(db)}; {taken}; RESET ROLE; {CONVERT}")
    assert kind(db, name) == "r"


def test_the_view_of_another_extension_stays_its_member(db):
    db.execute(f"ALTER EXTENSION plpgsql ADD VIEW t; ALTER EXTENSION plpgsql ADD TABLE {BASE}")
    db.execute(CONVERT)
    assert kind(db, "t") == "r"
    db.execute("ALTER EXTENSION plpgsql DROP TABLE t")


@pytest.mark.slow
def test_an_assertion_of_an_owner_does_not_prevent_the_update():
    with stored.embedded("0.2.0") as server, server.connect() as db:
        db.execute(f"{FUNCTION.format('NULL')}; {AS_DUMP}")
        db.execute('ALTER TABLE coldfront_cold."kept.direct" ADD CHECK (public.f())')
        db.execute(f"RESET ALL; {FUNCTION.format('ASSERT false')}")
        db.execute("ALTER EXTENSION coldfront UPDATE")
        assert (kind(db, "kept.direct"), kind(db, "kept.undrained")) == ("v", "r")
