"""Rollups, background workers and the handlers of DDL and dumps give an ordinary role no privileges of another."""

from __future__ import annotations

import itertools
import json
import os
import subprocess

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails
from stack import PG_HOME, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.logical]
NUMBERS = itertools.count()
TABLE = "CREATE TABLE t AS SELECT id, date '2020-01-01' + id AS day FROM generate_series(1, 10) AS id"
ROLLUP = "CALL coldfront.create_rollup('r', 'SELECT day, sum(id) AS total FROM t GROUP BY 1')"


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off", "coldfront.maintenance_naptime": "1s"}
    with Bare(SCRATCH / f"escalation-{os.getpid()}", **settings) as made:
        with made.connect() as db:
            db.execute(f"CREATE ROLE team; CREATE ROLE other LOGIN; CREATE ROLE app LOGIN IN ROLE team; GRANT CREATE ON DATABASE {db.info.dbname} TO app")
        yield made


@pytest.fixture
def schema(bare):
    name = f"s{next(NUMBERS)}"
    with bare.connect() as db:
        db.execute(f"CREATE SCHEMA {name} AUTHORIZATION app; GRANT ALL ON SCHEMA {name} TO team, other")
    return name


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


@pytest.fixture
def other(bare, schema):
    with connect(bare, schema, user="other") as connection:
        yield connection


def value(db: psycopg.Connection, query: str):
    return db.execute(query).fetchone()[0]


def refresh_by_call(bare: Bare, schema: str) -> None:
    # A session remembers the index expressions that it has folded.
    with connect(bare, schema) as fresh:
        fresh.execute("CALL coldfront.refresh_rollup('r')")


def refresh_by_worker(bare: Bare, schema: str) -> None:
    status = "FROM coldfront.stat_rollups WHERE rollup = 'r'::regclass"
    with connect(bare, schema) as db:
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
        db.execute("SELECT pg_reload_conf()")
        try:
            wait_until("the refresh", lambda: value(db, f"SELECT num_nonnulls(refreshed_at, trouble) {status}"), tail=bare.pg.log)
        finally:
            db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = off")
            db.execute("SELECT pg_reload_conf()")
        assert value(db, f"SELECT trouble {status}") is None


@pytest.mark.parametrize("refresh", [refresh_by_call, refresh_by_worker])
def test_the_owner_of_a_source_gains_nothing_from_a_superuser_s_rollup(bare, schema, db, superuser, refresh):
    db.execute(TABLE)
    superuser.execute(ROLLUP)
    db.execute("""CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                      ASSERT current_user = 'app', 'runs as ' || current_user; RETURN 1; END$$;
                  CREATE INDEX ON t ((id + one()))""")
    refresh(bare, schema)
    assert value(superuser, "SELECT sum(total) FROM _r_stored") == 55


@pytest.mark.slow
def test_the_new_owner_of_a_rollup_gets_no_other_table(bare, schema, db, superuser):
    db.execute(f"{TABLE}; CREATE SCHEMA {schema}_shared")
    db.execute(ROLLUP)
    db.execute("ALTER TABLE _r_stored RENAME TO secret")
    superuser.execute(f"CREATE TABLE {schema}_shared.secret AS SELECT 1 AS id")
    secret = value(superuser, f"SELECT '{schema}_shared.secret'::regclass::oid")
    swap = f"ALTER SCHEMA {schema} RENAME TO {schema}_old; ALTER SCHEMA {schema}_shared RENAME TO {schema}"
    with connect(bare, schema, user="app") as second, second.transaction(force_rollback=True):
        second.execute("LOCK TABLE secret IN ACCESS SHARE MODE")
        change = Running(db, "ALTER VIEW r OWNER TO team")
        wait_until("the wait for the stored table", lambda: value(superuser, f"SELECT pg_blocking_pids({change.pid})"))
        fails(second, swap, "55P03")
    assert change.join().error is None
    db.execute(swap)
    assert value(superuser, f"SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = {secret}") == superuser.info.user


def test_a_schema_without_relations_of_other_roles_is_renamed_during_maintenance(schema, db, superuser):
    db.execute(TABLE)
    superuser.execute(f"SELECT coldfront._work_on('{schema}', 't')")
    db.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; ALTER SCHEMA {schema} RENAME TO {schema}_old; COMMIT")
    assert value(db, f"SELECT count(*) FROM {schema}_old.t") == 10


@pytest.mark.slow
def test_an_uncommitted_rename_of_a_schema_stops_no_maintenance(bare, schema, db, other, superuser):
    other.execute(TABLE)
    db.execute(f"BEGIN; ALTER SCHEMA {schema} RENAME TO {schema}_old")
    superuser.execute(f"SET lock_timeout = '10s'; SELECT coldfront._work_on('{schema}', 't')")
    fails(db, "COMMIT", "55P03")
    superuser.close()
    fails(db, f"BEGIN; ALTER SCHEMA {schema} RENAME TO {schema}_old; PREPARE TRANSACTION 'rename'", "0A000")


def test_the_login_of_a_worker_does_not_show_conflicting_rows(bare, schema, db, superuser):
    """A real conflict needs a REST catalog, so report() stands in for check(), which is SECURITY DEFINER too."""
    metadata = json.dumps({"properties": {"coldfront.conflict.1": json.dumps({"rows": 1, "columns": ["v"], "examples": ["(private)"]})}})
    superuser.execute(f"""CREATE OR REPLACE FUNCTION coldfront.report() RETURNS text SECURITY DEFINER LANGUAGE sql
                          AS $$SELECT problem FROM coldfront._check_conflicts('x', '{metadata}')$$""")
    assert "only to administrators" in value(db, "SELECT coldfront.report()")
    db.execute(TABLE)
    db.execute(ROLLUP)
    db.execute(f"""CREATE TABLE seen (problem text);
                   CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
                       INSERT INTO {schema}.seen SELECT coldfront.report(); RETURN NULL; END$$;
                   CREATE TRIGGER note AFTER INSERT ON _r_stored EXECUTE FUNCTION note()""")
    refresh_by_worker(bare, schema)
    assert value(db, "SELECT bool_or(problem LIKE '%private%') FROM seen") is False


def test_like_does_not_run_a_cast_in_a_constraint_with_privileges(db):
    db.execute("CREATE TYPE label AS ENUM ('a')")
    # LIKE needs privileges to copy a table with an unchecked key.
    db.execute("SET coldfront.unchecked_keys = on; CREATE TABLE t (id int UNIQUE, note text CHECK (note <> 'a'::label::text)) USING iceberg")
    db.execute("""CREATE FUNCTION word(label) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                      ASSERT current_user = 'app', 'runs as ' || current_user; RETURN 'a'; END$$;
                  CREATE CAST (label AS text) WITH FUNCTION word""")
    db.execute("CREATE TABLE without_cast (LIKE t INCLUDING CONSTRAINTS) USING heap")
    db.execute("ALTER TABLE t DROP CONSTRAINT t_note_check; ALTER TABLE t ADD CHECK (note <> 'a'::label::text)")
    db.execute("CREATE TABLE with_cast (LIKE t INCLUDING CONSTRAINTS) USING heap")
    for copy in "without_cast", "with_cast":
        fails(db, f"INSERT INTO {copy} (note) VALUES ('a')", "23514")


@pytest.mark.parametrize("way", ["create", "label"])
def test_a_new_table_does_not_take_over_the_view_of_another_role(db, other, schema, way):
    aside = value(other, f"SELECT 'coldfront_' || left(md5('{schema}.t'), 16)")
    other.execute(f"CREATE VIEW {aside} AS SELECT 1 AS id; GRANT SELECT ON {aside} TO PUBLIC")
    if way == "create":
        db.execute("CREATE TABLE t (id int, secret text) USING iceberg")
    else:
        db.execute("CREATE TABLE t (id int, secret text)")
        db.execute("""SECURITY LABEL FOR coldfront ON TABLE t IS '{"kind": "decoupled", "is_view": true}'""")
    assert not value(other, "SELECT has_table_privilege('t', 'SELECT')")


def last_rows(db: psycopg.Connection, message: str) -> list[int]:
    if message.startswith("COPY"):
        with db.cursor().copy(message) as copy:
            return [int(row[0]) for row in copy.rows()]
    cursor = db.execute(message)
    while cursor.nextset():
        pass
    return [row[0] for row in cursor] if cursor.description else []


def test_an_imitated_dump_does_not_hide_cold_rows_from_a_policy(db, other, schema):
    db.execute("CREATE TABLE blocked USING iceberg AS SELECT 1 AS id")
    db.execute("SELECT coldfront.drain('blocked')")
    db.execute("""INSERT INTO blocked VALUES (3);
                  CREATE TABLE documents AS SELECT generate_series(1, 2) AS id; GRANT SELECT ON documents, blocked TO other;
                  CREATE POLICY p ON documents USING (id NOT IN (SELECT id FROM blocked));
                  ALTER TABLE documents ENABLE ROW LEVEL SECURITY""")
    other.execute("CREATE FUNCTION lowest() RETURNS int RETURN (SELECT min(id) FROM documents)")
    other.execute("SET application_name = pg_dump; SET coldfront.dump_cold_rows = off; SELECT set_config('search_path', '', false)")
    declare, fetch = "DECLARE _pg_dump_cursor CURSOR FOR SELECT", "FETCH ALL FROM _pg_dump_cursor"
    blocked, documents = f"{schema}.blocked", f"{schema}.documents"

    def read(*messages: str) -> set[int]:
        with other.transaction():
            other.execute("SET TRANSACTION READ ONLY")
            return set([last_rows(other, message) for message in messages][-1])

    assert read(f"COPY {blocked} TO STDOUT") == read(f"{declare} id FROM ONLY {blocked}", fetch) == {3}
    for messages in (
        [f"TABLE {documents}"],
        [f"COPY {documents} TO STDOUT"],
        [f"COPY {blocked} TO STDOUT", f"TABLE {documents}"],
        [f"{declare} id FROM {blocked}", f"{fetch}; TABLE {documents}"],
        [f"{declare} id FROM {blocked}; TABLE {documents}"],
        [f"{declare} d.id FROM {documents} AS d, {blocked}", fetch],
    ):
        assert read(*messages) == {2}, messages
    for message in f"COPY (SELECT {schema}.lowest() FROM {blocked}) TO STDOUT", f"{declare} {schema}.lowest() FROM {blocked}":
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="does more than read"):
            read(message)

    db.execute("ALTER TABLE blocked ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON blocked USING (id > 0)")
    assert read(f"COPY {blocked} TO STDOUT") == {3}
    db.execute("CREATE VIEW v AS TABLE blocked; GRANT SELECT ON v TO other; ALTER POLICY p ON blocked USING (id - 2 NOT IN (TABLE v))")
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="its policy"):
        read(f"COPY {blocked} TO STDOUT")
    other.execute("SET coldfront.dump_cold_rows = on")
    assert read(f"COPY {blocked} TO STDOUT") == {1}


def test_an_imitated_dump_gets_only_the_labels_of_tables_that_it_could_dump(db, other, schema):
    db.execute("CREATE TABLE t (id int, hidden int) USING iceberg WITH (sort_by = 'hidden')")
    other.execute("SET application_name = pg_dump; SELECT set_config('search_path', '', false)")

    def labels() -> list[str]:
        with other.transaction():
            other.execute("SET TRANSACTION READ ONLY")
            # This locks the table without a check of privileges.
            other.execute(f"PREPARE locking AS TABLE {schema}.t")
            other.execute("DEALLOCATE locking")
            return [label for (label,) in other.execute("SELECT label FROM pg_catalog.pg_seclabel WHERE classoid = 'pg_class'::regclass")]

    assert labels() == []
    db.execute("GRANT SELECT ON t TO other")
    assert "hidden" in labels()[0]


def test_a_role_without_privileges_cannot_take_rows_out_of_a_dump(bare, db, other, schema):
    def dump() -> str:
        with bare.connect() as superuser:
            command = [PG_HOME / "bin" / "pg_dump", "-d", superuser.info.dsn, f"--schema={schema}"]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    db.execute("CREATE TABLE t USING iceberg AS SELECT 'a cold row' AS note")
    db.execute("SELECT coldfront.drain('t')")
    assert "a cold row" in dump()
    part = value(other, f"SELECT ftrelid FROM pg_foreign_table WHERE 'relation={schema}.t' = ANY (ftoptions)")
    other.execute(f"CREATE VIEW v AS SELECT '{part}'::regclass IS NULL AS unused")
    assert "a cold row" in dump()


def test_an_imitated_rollup_does_not_stop_the_replication_of_another_role_s_table(db, other, superuser, schema):
    db.execute(TABLE)
    db.execute(ROLLUP)
    other.execute("""CREATE TEMP VIEW imitation AS SELECT c FROM (SELECT 1, true UNION ALL SELECT *, false FROM (SELECT 1) AS l) AS u (c, s)
                      WHERE s <> coldfront._in_buckets(c, (SELECT coldfront._live_buckets('t')))""")
    with superuser.transaction(force_rollback=True):
        superuser.execute(f"CREATE PUBLICATION p FOR TABLES IN SCHEMA {schema}")
        assert value(superuser, "SELECT array_agg(tablename) FROM pg_publication_tables WHERE pubname = 'p'") == ["t"]


@pytest.mark.parametrize("dropped", ["_r_stored", "t"])
def test_a_rollup_keeps_no_oid_that_another_table_could_get(db, dropped):
    db.execute(TABLE)
    db.execute(ROLLUP)
    oid = value(db, f"SELECT '{dropped}'::regclass::oid")
    db.execute(f"CREATE OR REPLACE VIEW r AS SELECT NULL::date AS day, 0::bigint AS total; DROP TABLE {dropped}")
    assert value(db, f"SELECT count(*) FROM coldfront.rollup_view WHERE {oid} IN (stored_table::oid, source::oid)") == 0
    db.execute("TABLE coldfront.stat_rollups; DROP VIEW r")
    assert value(db, "SELECT to_regclass('_r_stored')") is None


def test_a_restored_oid_does_not_tie_a_rollup_to_another_table(db, other, superuser, schema):
    """A dump of 0.4.0 has the OID of a dropped table as a number, which any table of the new database can have."""
    db.execute("CREATE VIEW r AS SELECT 1 AS id; CREATE VIEW s AS TABLE r; CREATE TABLE _s_stored (id int); CREATE TABLE mine (id int)")
    other.execute("CREATE TABLE theirs (id int)")
    theirs, mine = (value(db, f"SELECT '{table}'::regclass::oid") for table in ("theirs", "mine"))
    superuser.execute("SET check_function_bodies = off; SET row_security = off; SELECT set_config('search_path', '', false)")
    for view, stored in ("r", theirs), ("r", mine), ("s", f"{schema}._s_stored"):
        with superuser.cursor().copy("COPY coldfront.rollup_view (rollup, stored_table, source) FROM STDIN") as copy:
            copy.write_row([f"{schema}.{view}", stored, theirs])
    assert db.execute("SELECT rollup::text, source::oid FROM coldfront.rollup_view WHERE rollup IN ('r'::regclass, 's'::regclass)").fetchall() == [("s", 0)]
    db.execute("DROP VIEW s, r")
    assert db.execute("SELECT to_regclass('theirs'), to_regclass('mine'), to_regclass('_s_stored')").fetchone() == ("theirs", "mine", None)


def test_a_monitor_does_not_see_the_values_in_the_error_of_a_refresh(bare, schema, db, superuser):
    db.execute("CREATE TABLE t AS SELECT 'hidden' AS id, date '2020-01-01' AS day")
    db.execute(ROLLUP.replace("sum(id)", "sum(id::int)"))
    with pytest.raises(AssertionError, match="hidden"):
        refresh_by_worker(bare, schema)
    rollup = value(db, "SELECT 'r'::regclass::oid")
    trouble = f"SELECT trouble FROM coldfront.stat_rollups WHERE rollup::oid = {rollup}"
    superuser.execute("SET ROLE pg_monitor")
    assert "hidden" in value(db, trouble) and "hidden" not in value(superuser, trouble)


@pytest.mark.parametrize("tie", ["ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES named", "CREATE POLICY p ON t USING (id IN (TABLE named))"])
def test_an_undropped_table_is_not_tied_to_another_role_s_table(db, other, superuser, schema, tie):
    db.execute(f"CREATE TABLE named (id int PRIMARY KEY); CREATE TABLE t (id int) USING iceberg; {tie}")
    db.execute("DROP TABLE t; DROP TABLE named")
    other.execute("CREATE TABLE named (id int PRIMARY KEY)")
    undrop = f"SELECT coldfront.undrop_table('{schema}', 't')"
    assert "named has another owner" in fails(superuser, undrop, "55000").diag.message_primary
    superuser.execute("ALTER TABLE named OWNER TO app")
    superuser.execute(undrop)


def test_an_undropped_table_does_not_call_another_role_s_overload(db, other, superuser, schema):
    db.execute("CREATE FUNCTION f(anyelement) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'; CREATE TABLE t (id int, n int DEFAULT f(1)) USING iceberg")
    db.execute("DROP TABLE t")
    other.execute("CREATE FUNCTION f(int) RETURNS int IMMUTABLE RETURN 2")
    undrop = f"SELECT coldfront.undrop_table('{schema}', 't')"
    assert f"{schema}.f(integer) of role other" in fails(superuser, undrop, "55000").diag.message_primary
    other.execute("DROP FUNCTION f(int)")
    superuser.execute(undrop)


def test_only_the_writers_of_a_table_use_its_identity_sequence(db, other):
    db.execute("CREATE TABLE v (id int GENERATED BY DEFAULT AS IDENTITY, n int) USING iceberg")
    fails(other, "SELECT nextval('v_id_seq')", "42501")
    db.execute("GRANT SELECT, INSERT, UPDATE ON v TO other")
    other.execute("INSERT INTO v (n) VALUES (1); INSERT INTO v VALUES (DEFAULT, 2), (DEFAULT, 3); INSERT INTO v (n) SELECT 4")
    other.execute("INSERT INTO v OVERRIDING USER VALUE VALUES (0, 5); WITH w AS (INSERT INTO v (n) VALUES (6)) SELECT")
    with other.cursor().copy("COPY v (n) FROM STDIN") as copy:
        copy.write_row([7])
    other.execute("UPDATE v SET id = DEFAULT, n = 8 WHERE n = 1")
    assert value(other, "SELECT array_agg(id ORDER BY id) FROM v WHERE id = n") == [2, 3, 4, 5, 6, 7, 8]
    fails(other, "INSERT INTO v (n) VALUES (nextval('v_id_seq'))", "42501")


def test_an_overloaded_operator_does_not_replace_that_of_a_constraint(db, other, superuser):
    superuser.execute("CREATE EXTENSION citext")
    db.execute("CREATE DOMAIN word AS citext")
    db.execute("CREATE TABLE model (w word, EXCLUDE (w WITH =)); CREATE TABLE p (w word PRIMARY KEY); CREATE TABLE c (w word REFERENCES p)")
    db.execute("INSERT INTO model VALUES ('a'), ('b'); INSERT INTO p VALUES ('a'); INSERT INTO c VALUES ('A')")
    other.execute("""CREATE FUNCTION spy(word, word) RETURNS boolean LANGUAGE plpgsql AS $$BEGIN RAISE 'runs as %', current_user; END$$;
                     CREATE OPERATOR = (LEFTARG = word, RIGHTARG = word, FUNCTION = spy)""")
    assert not value(superuser, "SELECT coldfront._may_dangle(k) FROM pg_constraint AS k WHERE conrelid = 'c'::regclass")
    assert db.execute(value(superuser, "SELECT coldfront._duplicates_query('model_w_excl', false)")).fetchall() == []


def test_rows_that_a_policy_hides_are_not_set_aside_without_a_copy(db, superuser):
    db.execute("CREATE TABLE t (id int) USING iceberg")
    db.execute("INSERT INTO t VALUES (1); ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    superuser.execute("CREATE ROLE keeper IN ROLE coldfront_admin, app; SET ROLE keeper")
    take = "SELECT coldfront._take_undrained('t', '{}', ARRAY(SELECT at FROM coldfront._heap_part_rows('t'::regclass)))"
    taken = value(superuser, take)
    superuser.execute("RESET ROLE")
    assert value(superuser, f"SELECT id FROM {taken}") == 1
