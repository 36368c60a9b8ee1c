"""ALTER EXTENSION UPDATE produces the same objects as a new installation and preserves their contents."""

from __future__ import annotations

import re

import lake
import psycopg
import pytest
import stored
from extension_objects import objects
from probe import Running, fails, waits_for
from stack import REPO, StackError, wait_until
from stored import RELEASES, pretend_release

pytestmark = [pytest.mark.coldfront, pytest.mark.logical, pytest.mark.lake_path]
UPDATE = "ALTER EXTENSION coldfront UPDATE"


@pytest.fixture
def database(stack, request):
    """Makes databases with the extension, which can await an update."""
    made = []

    def make(awaits_update: bool = False) -> psycopg.Connection:
        name = f"upgrade_{len(made)}"
        with stack.connect(dbname="postgres") as admin:
            admin.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
            admin.execute(f"CREATE DATABASE {name}")
        made.append(stack.connect(dbname=name))
        made[-1].execute("CREATE EXTENSION coldfront")
        if awaits_update:
            pretend_release(made[-1])
        return made[-1]

    yield make
    for connection in made:
        connection.close()
    with stack.connect(dbname="postgres") as admin:
        for number in range(len(made)):
            admin.execute(f"DROP DATABASE upgrade_{number} WITH (FORCE)")


def test_the_library_is_of_the_version_that_the_extension_installs():
    control = re.search(r"default_version = '(.*)'", (REPO / "extension/coldfront.control").read_text())
    cargo = re.search(r'^version = "(.*)"', (REPO / "Cargo.toml").read_text(), re.MULTILINE)
    assert control.group(1) == cargo.group(1)


def test_each_stored_release_reaches_the_current_version_in_one_step(stack):
    assert {path.name for path in stored.archive("stack", "").parent.glob("stack-*")} == {stored.archive("stack", release).name for release in RELEASES}
    with stack.connect() as db:
        ((current,),) = db.execute("SELECT version FROM pg_available_extension_versions WHERE name = 'coldfront'").fetchall()
        paths = db.execute("SELECT path FROM pg_extension_update_paths('coldfront') WHERE path IS NOT NULL")
        assert {path for (path,) in paths} == {f"{release}--{current}" for release in RELEASES}


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_an_update_makes_what_an_installation_makes(database, release):
    with stored.single_server(release) as server, server.connect() as old:
        old.execute(UPDATE)
        updated = {re.sub(r",(app|keeper)=\w+/\w+", "", line) for line in objects(old)}
    installed = set(objects(database()))
    assert (sorted(updated - installed), sorted(installed - updated)) == ([], [])


def add_to_extension(db: psycopg.Connection, signature: str, definition: str) -> None:
    db.execute(f"CREATE FUNCTION coldfront.{signature} RETURNS {definition}; ALTER EXTENSION coldfront ADD FUNCTION coldfront.{signature}")


@pytest.mark.slow
def test_an_update_replaces_and_drops_routines_without_a_step_of_its_own(database):
    db = database()
    installed, kept = objects(db), db.execute("SELECT 'coldfront._node'::regproc::oid").fetchone()
    for name in "_runs_dump", "_peer_window":
        db.execute(f"ALTER FUNCTION coldfront.{name} RENAME TO {name}_gone")
    add_to_extension(db, "_runs_dump()", "text RETURN 'another result'")
    add_to_extension(db, "_peer_window(p_gone int)", "interval RETURN interval '0'")
    add_to_extension(db, "_row_hash(p_ambiguous point, p_in_grants point)", "int RETURN 1")
    add_to_extension(db, "_fired()", "trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
    db.execute("CREATE TRIGGER gone BEFORE INSERT ON coldfront.tiered_views FOR EACH ROW EXECUTE FUNCTION coldfront._fired()")
    db.execute("CREATE VIEW public.dependent AS SELECT coldfront._runs_dump(), coldfront._node()")
    pretend_release(db)
    assert "dependent" in fails(db, UPDATE, "2BP01").diag.message_detail
    db.execute("DROP VIEW public.dependent; CREATE VIEW public.dependent AS SELECT coldfront._node()")
    db.execute(UPDATE)
    assert set(objects(db)) ^ set(installed) == set()
    assert db.execute("SELECT 'coldfront._node'::regproc::oid FROM public.dependent").fetchone() == kept


@pytest.mark.slow
def test_a_database_that_was_not_updated_says_what_to_run(stack, database):
    db = database(awaits_update=True)
    error = fails(db, "SELECT coldfront.ensure_attached()", "55000")
    assert RELEASES[-1] in str(error) and UPDATE in error.diag.message_hint
    stack.install_extension(dbname=db.info.dbname)  # as `make up` does
    db.execute("SELECT coldfront.ensure_attached()")


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["ALTER EXTENSION coldfront UPDATE", "DROP EXTENSION coldfront"])
@pytest.mark.parametrize("first", ["partition_config", "stat_relations"])
def test_a_change_of_the_extension_does_not_deadlock_with_a_reader(stack, database, statement, first):
    db = database(awaits_update="UPDATE" in statement)
    with stack.connect(dbname=db.info.dbname) as reader, stack.connect() as watcher:
        with reader.transaction():
            reader.execute(f"LOCK coldfront.{first} IN ACCESS SHARE MODE")
            change = Running(db, statement)
            waits_for(watcher, change.pid, "Lock")
            reader.execute("LOCK coldfront.tiered_views, coldfront.partition_config, coldfront.stat_relations IN ACCESS SHARE MODE")
        change.works()


@pytest.mark.slow
def test_an_update_reports_a_function_that_maintenance_may_not_call(database):
    db, hints = database(awaits_update=True), []
    db.add_notice_handler(lambda notice: hints.append(notice.message_hint))
    with db.transaction(force_rollback=True):
        db.execute("""SET LOCAL search_path = public; CREATE ROLE lacking;
                      CREATE FUNCTION f() RETURNS int IMMUTABLE RETURN 1; REVOKE EXECUTE ON FUNCTION f FROM PUBLIC;
                      CREATE TABLE t (ts timestamptz CHECK (f() = 1)) PARTITION BY RANGE (ts); ALTER TABLE t OWNER TO lacking;
                      INSERT INTO coldfront.partition_config (schema_name, table_name, period) VALUES ('public', 't', 'monthly');
                      ALTER EXTENSION coldfront UPDATE""")
    assert "ALTER TABLE public.t DROP CONSTRAINT t_check;" in hints


def test_an_update_that_has_nothing_to_do_locks_nothing(database):
    db = database()
    with db.transaction():
        db.execute("ALTER EXTENSION coldfront UPDATE")
        assert not db.execute("SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'AccessExclusiveLock'").rowcount


@pytest.mark.slow
def test_an_update_finally_joins_the_queue(stack, database):
    db = database(awaits_update=True)
    with stack.connect(dbname=db.info.dbname) as reader:
        with reader.transaction():
            reader.execute("LOCK coldfront.tiered_views IN ACCESS SHARE MODE")
            update = Running(db, "ALTER EXTENSION coldfront UPDATE")
            queued = "SELECT FROM pg_locks WHERE pid = %s AND locktype = 'relation' AND NOT granted"
            wait_until("the update to queue", lambda: reader.execute(queued, [update.pid]).rowcount, 60)
        update.works()


@pytest.mark.slow
def test_make_up_updates_what_another_build_of_the_version_made(stack, database):
    old, new = database(), database()
    stack.give_secrets(old)
    for statement in (
        "CREATE SCHEMA kept CREATE TABLE t (id bigint, note text) USING iceberg",
        "INSERT INTO kept.t VALUES (1, 'one')",
        "CREATE ROLE upgrade_reader",
        "GRANT SELECT ON coldfront.tiered_views TO upgrade_reader",
        # As the other build had them: one that went, one with another result, none of a third.
        "CREATE FUNCTION coldfront.went() RETURNS int LANGUAGE sql RETURN 1",
        "ALTER EXTENSION coldfront ADD FUNCTION coldfront.went()",
        "ALTER EXTENSION coldfront DROP FUNCTION coldfront.release_iceberg_table(text, text)",
        "DROP FUNCTION coldfront.release_iceberg_table(text, text)",
        "CREATE FUNCTION coldfront.release_iceberg_table(p_schema text, p_name text) RETURNS int LANGUAGE sql RETURN 1",
        "ALTER EXTENSION coldfront ADD FUNCTION coldfront.release_iceberg_table(text, text)",
        "ALTER EXTENSION coldfront DROP FUNCTION coldfront.set_catalog_token",
        "DROP FUNCTION coldfront.set_catalog_token",
    ):
        old.execute(statement)
    try:
        stack.state["extension_script"] = "another build's"
        stack.install_extension(dbname=old.info.dbname)
        changed = set(objects(old)) ^ set(objects(new))
        assert {line.split(" {")[0] for line in changed} == {"rights: coldfront.tiered_views"}
        assert old.execute("SELECT * FROM kept.t").fetchall() == [(1, "one")]
    finally:
        old.execute("DROP TABLE IF EXISTS kept.t")
        old.execute("DROP OWNED BY upgrade_reader")
        old.execute("DROP ROLE upgrade_reader")


@pytest.mark.slow
@pytest.mark.postgres(18, "extension_control_path")
def test_make_up_leaves_what_it_cannot_update(stack, database):
    old = database()
    old.execute("ALTER TABLE coldfront.tiered_views DROP COLUMN table_uuid CASCADE")
    before = objects(old)
    stack.state["extension_script"] = "another build's"
    with pytest.raises(StackError, match="another build of this version made its database.*table_uuid"):
        stack.install_extension(dbname=old.info.dbname)
    assert objects(old) == before


@pytest.mark.slow
def test_an_update_asks_the_lake_which_tables_it_has():
    with stored.stack("0.1.0") as server, server.connect() as db:
        db.execute("""INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only)
                      VALUES ('kept', 'gone', '"ice"."kept"."gone"', 'kept.gone', true)""")
        db.execute(UPDATE)
        catalog = lake.catalog(server.environment())
        for name, reference, uuid in db.execute("SELECT table_name, iceberg_table, table_uuid FROM coldfront.tiered_views"):
            assert uuid == (None if name == "gone" else str(lake.load(catalog, reference).metadata.table_uuid))


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_routines_with_a_new_argument_or_result_column_keep_their_privileges_and_views(release):
    with stored.embedded(release) as server, server.connect() as db:
        db.execute("GRANT EXECUTE ON PROCEDURE coldfront.tier_table TO pg_checkpoint WITH GRANT OPTION")
        db.execute("SET search_path = public; CREATE TABLE t AS SELECT date '2020-01-01' + i AS day FROM generate_series(1, 9) AS i")
        db.execute("CREATE VIEW advice AS SELECT * FROM coldfront.advise(min_size => '0'); GRANT SELECT ON advice TO PUBLIC")
        db.execute(UPDATE)
        assert "TO pg_checkpoint WITH GRANT OPTION" in server.pg.tool("pg_dump", "--schema-only", "-d", db.info.dsn).stdout
        db.execute("ALTER TABLE t OWNER TO pg_checkpoint; SET ROLE pg_checkpoint")
        assert db.execute("SELECT has_function_privilege('coldfront.tier_table'::regproc, 'EXECUTE WITH GRANT OPTION')").fetchone() == (True,)
        assert db.execute("SELECT time_column FROM advice").fetchall() == [("day",)]
        assert db.execute("SELECT time_column, losses FROM coldfront.advise(min_size => '0')").fetchall() == [("day", None)]
