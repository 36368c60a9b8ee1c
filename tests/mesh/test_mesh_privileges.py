"""A server applies the definitions of its peers as a superuser, and ordinary roles gain nothing from that."""

from __future__ import annotations

import itertools
import os

import canaries
import pytest
from archive import Archiver
from conftest import SCRATCH
from mesh import Mesh
from probe import Running
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]
NUMBERS = itertools.count()
UNPRIVILEGED = """CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                      ASSERT NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user), 'runs as a superuser'; RETURN 1; END$$"""


@pytest.fixture(scope="module")
def mesh():
    with Mesh(SCRATCH / f"mesh-privileges-{os.getpid()}", 2, **{"coldfront.drain_ms": "1h", "coldfront.commit_wait": "local"}) as mesh:
        for server in range(2):
            with mesh.connect(server) as db:
                db.execute(f"CREATE ROLE app; CREATE ROLE other; CREATE ROLE third; GRANT CREATE ON DATABASE {db.info.dbname} TO app")
        yield mesh


@pytest.fixture
def servers(mesh):
    """A superuser's sessions on both servers, in a new schema."""
    schema = f"s{next(NUMBERS)}"
    with mesh.connect(0) as first, mesh.connect(1) as second:
        for db in first, second:
            db.execute(f"CREATE SCHEMA {schema}; GRANT ALL ON SCHEMA {schema} TO PUBLIC; SET search_path = {schema}")
        yield first, second


def run_as(role: str, statements: str, *sessions) -> None:
    for db in sessions:
        db.execute(f"SET ROLE {role}; {statements}; RESET ROLE")


def value(db, query: str):
    return db.execute(query).fetchone()[0]


def trouble(sender, receiver) -> str | None:
    """Waits for the latest definition of the schema's table, and returns why it could not be applied."""
    definition = "FROM coldfront.mesh_relations WHERE description ->> 'schema' = current_schema"
    version = value(sender, f"SELECT max(version) {definition}")
    wait_until("the definition", lambda: value(receiver, f"SELECT max(version) {definition}") == version)
    receiver.execute("SELECT coldfront._merge_relations()")
    return value(receiver, f"SELECT trouble {definition}")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_owner_known", [True, False])
def test_a_generated_column_does_not_run_as_a_superuser(servers, is_owner_known):
    first, second = servers
    owner = f"owner{next(NUMBERS)}"
    for db in servers if is_owner_known else [first]:
        db.execute(f"CREATE ROLE {owner}")
    run_as("app", UNPRIVILEGED, *servers)
    run_as(owner, "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (a + one()) STORED) USING iceberg", first)
    assert trouble(*servers) == (None if is_owner_known else f"there is no role {owner}")
    assert value(second, "SELECT to_regclass('t')") == ("t" if is_owner_known else None)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("column", ["text DEFAULT current_setting('port')", "with_default"])
def test_a_definition_waits_for_its_owner(servers, column):
    first, second = servers
    owner, heir = f"owner{next(NUMBERS)}", f"owner{next(NUMBERS)}"
    first.execute(f"CREATE ROLE {owner}; CREATE ROLE {heir}")
    run_as("app", "CREATE DOMAIN with_default AS text DEFAULT current_setting('port')", *servers)
    run_as(owner, "CREATE TABLE t (id bigserial, at timestamptz DEFAULT now(), n int DEFAULT 0) USING iceberg; GRANT SELECT ON t TO app", first)
    assert trouble(*servers) == f"there is no role {owner}"
    assert value(second, "SELECT to_regclass('t')") is None
    second.execute(f"CREATE ROLE {owner}")
    assert trouble(*servers) is None
    assert value(second, "SELECT relowner::regrole::text FROM pg_class WHERE oid = 't'::regclass") == owner

    first.execute(f"ALTER TABLE t OWNER TO {heir}; REVOKE SELECT ON t FROM app")
    assert trouble(*servers) == f"there is no role {heir}"
    assert not value(second, "SELECT has_table_privilege('app', 't', 'SELECT')")
    run_as(heir, f"ALTER TABLE t ADD late {column}", first)
    assert trouble(*servers) == f"there is no role {heir}"
    assert len(second.execute("TABLE t").description) == 3
    second.execute(f"CREATE ROLE {heir}")
    assert trouble(*servers) is None
    assert len(second.execute("TABLE t").description) == 4


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["table", "tiered"])
def test_the_whole_life_of_a_table_in_a_mesh(mesh, servers, kind, tmp_path):
    """tests/privileges/test_gate.py has the steps that a mesh does not replicate."""
    first, second = servers
    schema, starts = value(first, "SELECT current_schema"), [server.log.stat().st_size for server in mesh.servers]
    for db in servers:
        db.execute(f"{canaries.FUNCTION.replace('CREATE', 'CREATE OR REPLACE')}; SET search_path = {schema}, public")
    run_as("app", canaries.DOMAINS, *servers)
    columns = f"id int CHECK (id >= {canaries.FOLDED}), ts timestamptz, ws watched[] DEFAULT '{{1}}', g int GENERATED ALWAYS AS (id + canary()) STORED"

    def step(statements: str) -> None:
        run_as("app", statements, first)
        assert trouble(*servers) is None

    if kind == "tiered":
        run_as(
            "app",
            f"CREATE TABLE t ({columns}) PARTITION BY RANGE (ts); CREATE TABLE old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')",
            first,
        )
        run_as("app", "INSERT INTO t VALUES (1, '2020-06-01')", first)
        first.execute("CALL coldfront.tier_table('t', hot_period => '30 days')")
        Archiver(mesh.stack, tmp_path).run(f"{schema}.t")
    else:
        step(f"CREATE TABLE t ({columns}) USING iceberg; INSERT INTO t VALUES (1, '2020-06-01')")
        first.execute("SELECT coldfront.set_write_path('t', 'lake')")
        assert trouble(*servers) is None
    step(f"ALTER TABLE t ADD more watched[] DEFAULT '{{1}}', ADD CHECK (g > {canaries.FOLDED})")
    step(f"CREATE INDEX ON t ((id + {canaries.FOLDED})) WHERE id > canary(); CREATE POLICY p ON t USING ('{{1}}'::watched[] IS NOT NULL)")
    step("ALTER TABLE t RENAME more TO less; ALTER TABLE t ALTER less SET DEFAULT '{2}'; GRANT SELECT ON t TO other")
    second.execute("SET ROLE app")
    wait_until("the row", lambda: second.execute("SELECT id, g FROM t").fetchall() == [(1, 2)])
    second.execute("RESET ROLE")
    first.execute("CALL coldfront.untier_table('t')" if kind == "tiered" else "DROP TABLE t")
    wait_until("the removal", lambda: value(second, "SELECT to_regclass('t')") is None)
    assert [report for server, start in zip(mesh.servers, starts, strict=True) for report in canaries.reports(server.log, start)] == []


def test_a_definition_names_only_what_its_owner_could_name_here(servers):
    first, second = servers
    function = "CREATE SCHEMA closed; CREATE FUNCTION closed.f() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"
    second.execute(f"{function}; REVOKE ALL ON FUNCTION closed.f FROM PUBLIC")
    run_as("app", f"{function}; CREATE TABLE t (id int) USING iceberg; CREATE TRIGGER f BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION closed.f()", first)
    for verb, name in ("execute", "function closed.f()"), ("use", "schema closed"):
        assert trouble(*servers) == f"its owner app may not {verb} {name}, which belongs to {second.info.user} here"
        assert value(second, "SELECT count(*) FROM pg_trigger WHERE tgname = 'f'") == 0
        second.execute(f"GRANT ALL ON {name} TO app")
    assert trouble(*servers) is None


def test_a_failed_assertion_does_not_stop_the_replication(servers):
    first, second = servers
    run_as("app", UNPRIVILEGED, first)
    run_as("app", "CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN ASSERT false, 'not here'; END$$", second)
    run_as("app", "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (a + one()) STORED) USING iceberg", first)
    assert trouble(*servers) == "not here"


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "code",
    [
        "LOOP BEGIN PERFORM pg_sleep(1000); EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP;",
        "RAISE query_canceled;",
        "PERFORM set_config('exit_on_error', 'on', true); RAISE 'the end';",
    ],
    ids=["hang", "cancel", "exit"],
)
def test_a_function_that_does_not_return_does_not_stop_the_replication(servers, code):
    first, second = servers
    owner = f"owner{next(NUMBERS)}"
    for db, body in (first, ""), (second, code):
        db.execute(f"CREATE ROLE {owner}")
        run_as(owner, f"CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {body} RETURN 1; END$$", db)
    run_as(owner, "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (a + one()) STORED) USING iceberg", first)
    run_as("other", "CREATE TABLE sound (a int) USING iceberg", first)
    wait_until("the next definition", lambda: value(second, "SELECT to_regclass('sound')"))
    assert value(second, "SELECT to_regclass('t')") is None
    first.execute("DROP TABLE t")
    troubles = "SELECT count(trouble) FROM coldfront.mesh_relations WHERE description ->> 'schema' = current_schema"
    wait_until("the drop", lambda: not value(second, troubles))


def problems(db, role: str, pattern: str) -> str:
    with db.transaction():
        db.execute(f"SET LOCAL ROLE {role}")
        return str(db.execute("SELECT problem, remedy FROM coldfront.check() WHERE problem ~ %s", [pattern]).fetchall())


@pytest.mark.slow
def test_a_monitor_does_not_see_why_a_definition_was_not_applied(servers):
    first, second = servers
    for db, body in (first, ""), (second, "RAISE 'HIDDEN';"):
        run_as("app", f"CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {body} RETURN 1; END$$", db)
    run_as("app", "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (a + one()) STORED) USING iceberg", first)
    assert "HIDDEN" in trouble(*servers)
    assert "HIDDEN" in problems(second, "coldfront_admin", "could not apply")
    shown = problems(second, "pg_monitor", "")
    assert "could not apply" in shown and "HIDDEN" not in shown
    second.execute("CREATE OR REPLACE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'")
    assert trouble(*servers) is None


@pytest.mark.slow
def test_a_monitor_does_not_see_the_greatest_value_of_a_serial_column(servers):
    first, second = servers
    run_as("app", "CREATE TABLE t (id bigserial) USING iceberg", first)
    assert trouble(*servers) is None
    greatest = str(value(second, "INSERT INTO t VALUES (nextval('t_id_seq') + 4711) RETURNING id"))
    second.execute("SELECT coldfront.drain('t')")
    assert greatest in problems(second, "coldfront_admin", "will repeat values")
    shown = problems(second, "pg_monitor", "")
    assert "will repeat values" in shown and greatest not in shown
    second.execute("SELECT setval('t_id_seq', %s)", [int(greatest)])


def test_triggers_fire_for_what_a_default_writes(servers):
    first, second = servers
    audited = """CREATE TABLE audited (is_seen boolean); GRANT INSERT ON audited TO app;
                 CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.is_seen := true; RETURN NEW; END$$;
                 CREATE TRIGGER see BEFORE INSERT ON audited FOR EACH ROW EXECUTE FUNCTION see()"""
    writers = """CREATE FUNCTION writes() RETURNS int BEGIN ATOMIC INSERT INTO audited VALUES (false); SELECT 1; END;
                 CREATE FUNCTION hides() RETURNS int STABLE RETURN writes()"""
    run_as("other", audited, *servers)
    run_as("app", writers, *servers)
    run_as("app", "CREATE TABLE t (a int) USING iceberg", first)
    run_as("app", "ALTER TABLE t ADD b int DEFAULT hides()", first)
    assert trouble(*servers) is None
    assert value(second, "SELECT bool_and(is_seen) FROM audited") is True


def test_a_name_that_looks_like_an_expression_stays_a_name(servers):
    first, second = servers
    operator = """CREATE SCHEMA "x y"; CREATE FUNCTION same(int, text) RETURNS boolean IMMUTABLE RETURN true;
                  CREATE OPERATOR "x y".= (LEFTARG = int, RIGHTARG = text, FUNCTION = same);
                  SELECT set_config('search_path', current_schema || ', "x y"', false)"""
    run_as("app", operator, *servers)
    condition = "(a IS DISTINCT FROM b)"
    run_as("app", f'CREATE TABLE t (a int, b text) USING iceberg; CREATE INDEX "{condition}" ON t (a) WHERE {condition}', first)
    assert trouble(*servers) is None
    assert value(second, "SELECT indexname FROM pg_indexes WHERE schemaname = current_schema") == condition


def test_a_table_does_not_take_over_another_role_s_sequence(servers):
    first, second = servers
    run_as("other", "CREATE TABLE local (id bigserial)", second)
    run_as("app", "CREATE TABLE t (id bigint) USING iceberg; CREATE SEQUENCE local_id_seq OWNED BY t.id", first)
    assert "local_id_seq already exists" in (trouble(*servers) or "")
    assert value(second, "SELECT relowner::regrole FROM pg_class WHERE oid = 'local_id_seq'::regclass") == "other"
    second.execute("ALTER SEQUENCE local_id_seq RENAME TO moved")
    assert trouble(*servers) is None


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("revoked", "readers"), [("other, third CASCADE", []), ("third", ["other"])])
def test_a_revoke_reaches_what_was_passed_on_at_another_server(servers, revoked, readers):
    first, second = servers
    run_as("app", "CREATE TABLE t (id int) USING iceberg; GRANT SELECT ON t TO other WITH GRANT OPTION", first)
    assert trouble(*servers) is None
    run_as("other", "GRANT SELECT ON t TO third", second)
    assert trouble(second, first) is None
    run_as("app", f"REVOKE SELECT ON t FROM {revoked}", first)
    assert trouble(*servers) is None
    assert value(second, "SELECT ARRAY(SELECT r FROM unnest('{other,third}'::name[]) AS r WHERE has_table_privilege(r, 't', 'SELECT'))") == readers


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("given", "taken"), [("GRANT SELECT ON t TO {}", "DROP OWNED BY {}"), ("ALTER TABLE t OWNER TO {}", "REASSIGN OWNED BY {} TO app")])
def test_a_retired_role_loses_its_access_on_all_servers(servers, given, taken):
    first, second = servers
    role = f"retired{next(NUMBERS)}"
    for db in servers:
        db.execute(f"CREATE ROLE {role}")
    first.execute("CREATE TABLE t (id int) USING iceberg")
    for statement, may_read in (given, True), (taken, False):
        first.execute(statement.format(role))
        assert trouble(*servers) is None
        assert value(second, f"SELECT has_table_privilege('{role}', 't', 'SELECT')") == may_read


def test_an_ordinary_role_s_subscription_is_no_link(servers, tmp_path):
    first, _ = servers
    with first.transaction(force_rollback=True):
        first.execute("GRANT pg_create_subscription TO app")
        for name in "coldfront_02", "coldfront_7", "coldfront_99999999999":
            run_as("app", f"CREATE SUBSCRIPTION {name} CONNECTION 'host={tmp_path} password=x' PUBLICATION p WITH (connect = false)", first)
        for function in "_mesh_links", "_mesh_addresses":
            assert value(first, f"SELECT array_agg(node) FROM coldfront.{function}()") == [2]


def test_the_settings_of_a_database_do_not_change_how_a_link_parses_literals(mesh, servers):
    first, _ = servers
    alter = f"ALTER DATABASE {first.info.dbname}"
    first.execute(f"{alter} SET client_encoding = SJIS; {alter} SET standard_conforming_strings = off")
    try:
        with mesh.connect(0, client_encoding="UTF8") as fresh:
            assert fresh.execute("SELECT coldfront._loopback(%s)", ["SELECT length('éé\\n')"]).fetchone() == ("4",)
    finally:
        first.execute(f"{alter} RESET client_encoding; {alter} RESET standard_conforming_strings")


def test_the_name_of_a_publication_does_not_open_the_internal_tables(servers, tmp_path):
    first, _ = servers
    with first.transaction(force_rollback=True):
        first.execute("GRANT pg_create_subscription TO app")
        run_as("app", f"CREATE SUBSCRIPTION s CONNECTION 'host={tmp_path} password=x' PUBLICATION coldfront_news WITH (connect = false)", first)
        subscription = value(first, "SELECT oid FROM pg_subscription WHERE subname = 's'")
        # A publisher has listed this table.
        first.execute(f"INSERT INTO pg_subscription_rel VALUES ({subscription}, 'coldfront.tiered_views'::regclass, 'r', '0/1')")
        run_as("app", "ALTER SUBSCRIPTION s DISABLE", first)
        assert value(first, f"SELECT count(*) FROM pg_subscription_rel WHERE srsubid = {subscription}") == 0


def test_a_link_keeps_its_tables_while_its_owner_is_no_superuser(servers):
    first, second = servers
    tables = "SELECT array_agg(srrelid ORDER BY srrelid) FROM pg_subscription_rel"
    before = value(second, tables)
    with second.transaction():
        second.execute("CREATE ROLE former_admin SUPERUSER LOGIN; ALTER SUBSCRIPTION coldfront_1 OWNER TO former_admin")
        # A starting worker examines the tables as this statement does.
        second.execute("ALTER ROLE former_admin NOSUPERUSER; ALTER SUBSCRIPTION coldfront_1 ENABLE")
        assert value(second, tables) == before
        second.execute("ALTER SUBSCRIPTION coldfront_1 OWNER TO CURRENT_USER")
    run_as("app", "CREATE TABLE t (a int) USING iceberg", first)
    assert trouble(*servers) is None


@pytest.mark.slow
def test_a_definition_leaves_alone_the_view_that_has_taken_its_name(mesh, servers, tmp_path):
    first, second = servers
    partition = "CREATE TABLE old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')"
    run_as("app", f"CREATE TABLE t (ts timestamptz) PARTITION BY RANGE (ts); {partition}; INSERT INTO t VALUES ('2020-06-01')", first)
    first.execute("CALL coldfront.tier_table('t', hot_period => '30 days')")
    Archiver(mesh.stack, tmp_path).run(f"{value(first, 'SELECT current_schema')}.t")
    assert trouble(*servers) is None
    run_as("app", "ALTER VIEW t RENAME TO moved", second)
    run_as("other", "CREATE VIEW t AS SELECT now() AS ts", second)
    run_as("app", "GRANT SELECT ON t TO third", first)
    assert trouble(*servers) is not None
    assert second.execute("SELECT relowner::regrole::text, relacl FROM pg_class WHERE oid = 't'::regclass").fetchone() == ("other", None)


def test_a_canceled_rollback_leaves_no_session_of_a_superuser_on_a_peer(mesh, servers):
    first, second = servers
    run_as("app", "CREATE TABLE t (a int) USING iceberg", first)
    assert trouble(*servers) is None
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'relation'"
    with mesh.connect(1) as watcher, second.transaction():
        run_as("app", "LOCK t", second)
        first.execute("SET ROLE app")
        rollback = Running(first, "SELECT coldfront.rollback_table('t', 1)")
        wait_until("the drain", lambda: value(watcher, waiting))
        first.cancel()
        wait_until("the end of its session", lambda: not rollback.running and not value(watcher, waiting))
