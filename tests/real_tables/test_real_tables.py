"""Real tables: keys, triggers and row security on cold rows, and the paths around the planner."""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
import row_pairs
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from psycopg.pq import TransactionStatus
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.logical]

_, *PARTS = re.split(r"^-- case: (.*)\n", (Path(__file__).parents[1] / "data/real_tables.sql").read_text(), flags=re.M)
CASES = dict(zip(PARTS[::2], PARTS[1::2], strict=True))
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "1h", "wal_level": "replica", "max_prepared_transactions": "2"}
DRAIN = "SELECT coldfront.drain(format('%%I.%%I', schema_name, table_name)) FROM coldfront.tiered_views WHERE schema_name = %s"
numbers = itertools.count()


@pytest.fixture(scope="module")
def bare(request) -> Iterator[Bare]:
    failed = request.session.testsfailed
    with Bare(SCRATCH / f"real-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app")
        yield made
        made.keep = request.session.testsfailed > failed


@pytest.fixture
def connect(bare):
    """Opens connections that share a new schema, which has the drained table t."""
    schema, opened = f"s{next(numbers)}", []

    def connect() -> psycopg.Connection:
        opened.append(bare.connect(options=f"-c search_path={schema}"))
        return opened[-1]

    db = connect()
    db.execute(f"CREATE SCHEMA {schema}; CREATE TABLE t (id integer PRIMARY KEY, v integer) USING iceberg")
    db.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 5) AS g")
    drain(db)
    yield connect
    for connection in opened:
        connection.close()


def drain(db: psycopg.Connection, table: str = "t") -> int:
    return db.execute("SELECT coldfront.drain(%s)", [table]).fetchone()[0]


def rows(db: psycopg.Connection, table: str = "t") -> list[tuple]:
    return db.execute(f"SELECT * FROM {table} ORDER BY 1", prepare=False).fetchall()


def outcome(db: psycopg.Connection, sql: str) -> object:
    try:
        cursor = db.execute(sql, prepare=False)
    except psycopg.Error as error:
        return error.sqlstate, error.sqlstate == "23505" and "violates" in str(error) and (error.diag.constraint_name, error.diag.message_detail)
    return cursor.statusmessage, cursor.description and sorted(map(repr, cursor.fetchall()))


def play(bare: Bare, script: str, method: str) -> list:
    """Runs a script as an ordinary role. Returns the outcome of each statement, and then the rows of each table."""
    schema, found, drained = f"s{next(numbers)}", [], 0
    with bare.connect() as admin, bare.connect(options=f"-c search_path={schema}") as db:
        admin.execute(f"CREATE SCHEMA {schema} AUTHORIZATION app")
        db.execute(f"SET ROLE app; SET default_table_access_method = {method}")
        for sql in filter(None, script.splitlines()):
            found.append((sql, outcome(db, sql.replace("{method}", method))))
            if db.info.transaction_status == TransactionStatus.IDLE:
                drained += sum(count for (count,) in admin.execute(DRAIN, [schema]))
        assert (drained > 0) == (method == "iceberg")
        tables = db.execute("SELECT relname FROM pg_class WHERE relnamespace = %s::regnamespace AND relkind = 'r' ORDER BY 1", [schema]).fetchall()
        return found + [(table, outcome(db, f"TABLE ONLY {table}")) for (table,) in tables]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("case", CASES)
def test_statements_behave_as_on_a_heap(bare, case):
    expected, found = (play(bare, CASES[case], method) for method in ("heap", "iceberg"))
    with bare.connect() as db:
        # An earlier version lacks some syntax, and must then reject it on both kinds of table.
        mistakes = ("42601", "42P01", "42703") if db.info.server_version >= 180000 else ()
    assert not [sql for sql, result in expected if result[0] in mistakes], "the script has a mistake"
    assert [(step, other) for step, other in itertools.zip_longest(expected, found) if step != other][:8] == []


@pytest.mark.slow
def test_concurrent_statements_behave_as_on_a_heap(bare):
    assert list(row_pairs.differences(bare, every=67)) == []


def test_a_merge_that_has_waited_takes_the_action_for_the_new_row(connect):
    db, other = connect(), connect()
    merge = """MERGE INTO t USING (VALUES (1)) AS s (id) ON t.id = s.id WHEN MATCHED AND v < 50 THEN UPDATE SET v = v + 1
        WHEN MATCHED THEN UPDATE SET v = v + 2 WHEN NOT MATCHED THEN INSERT VALUES (1, 0)"""
    for change, expected in ("UPDATE t SET v = v + 100", 103), ("DELETE FROM t", 0), ("UPDATE t SET id = 9", 0):
        other.execute(f"BEGIN; {change} WHERE id = 1")
        waiting = Running(db, merge)
        waits_for(connect(), waiting.pid, "Lock")
        other.execute("COMMIT")
        waiting.works()
        assert rows(db)[0] == (1, expected)
        drain(db)


def test_a_row_lock_is_no_change(connect):
    db, other = connect(), connect()
    for session, key in (db, 1), (other, 2), (db, 2), (other, 1):
        session.execute(f"BEGIN; SELECT FROM t WHERE id = {key} FOR SHARE NOWAIT")
    other.execute("COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    db.execute("SELECT FROM t WHERE id = 1 FOR UPDATE")
    waiting = Running(other, "UPDATE t SET v = 0 WHERE id = 1; COMMIT")
    waits_for(connect(), waiting.pid, "Lock")
    db.execute("COMMIT")
    waiting.works()
    assert (rows(db)[0], drain(db)) == ((1, 0), 1)


def test_rows_leave_the_heap_part_and_reads_are_pushed_down(connect):
    db = connect()
    db.execute("INSERT INTO t VALUES (6, 6); UPDATE t SET v = 0 WHERE id = 1; SELECT FROM t WHERE id = 2 FOR UPDATE")
    query = "SELECT v > 2, sum(v) FROM t GROUP BY 1 ORDER BY 1"
    assert "sum(" in str(db.execute(f"EXPLAIN (VERBOSE) {query}").fetchall()).split("Engine SQL")[1]
    assert db.execute(query).fetchall() == [(False, 2), (True, 18)]
    assert db.execute("SELECT undrained_rows FROM coldfront.stat_relations WHERE schema_name = current_schema").fetchall() == [(2,)]
    assert drain(db) == 2
    db.execute("VACUUM (TRUNCATE) t")
    assert db.execute("SELECT (pg_stat_file(pg_relation_filepath('t'))).size, lake_bytes > 0 FROM coldfront.table_size('t')").fetchone() == (0, True)
    assert db.execute(query).fetchall() == [(False, 2), (True, 18)]
    past = "SELECT count(*) FROM coldfront.at_snapshot(NULL::t, (SELECT snapshot_id FROM coldfront.snapshots('t') ORDER BY committed_at LIMIT 1))"
    assert db.execute(past).fetchone() == (5,)
    with db.cursor().copy("COPY t TO STDOUT") as copy:
        assert len(list(copy.rows())) == 6


def test_the_background_worker_drains_a_real_table(connect):
    db = connect()
    db.execute("SET coldfront.commit_wait = lake; INSERT INTO t VALUES (6, 6)")
    assert drain(db) == 0


def test_a_locked_table_does_not_keep_others_from_being_drained(connect):
    db, locker = connect(), connect()
    db.execute("CREATE TABLE u (id integer) USING iceberg")
    with locker.transaction():
        locker.execute("LOCK t")
        db.execute("SET statement_timeout = '60s'; SET coldfront.commit_wait = lake; INSERT INTO u VALUES (1)")
    assert drain(db, "u") == 0


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE UNIQUE INDEX ON t ((t IS NULL))",
        "CREATE UNIQUE INDEX ON t (v) WHERE t IS NOT NULL",
        "ALTER TABLE t ADD EXCLUDE (v WITH =)",
        "ALTER TABLE t SET UNLOGGED, SET ACCESS METHOD iceberg",
        "SELECT * FROM t WHERE (ctid::text::point)[0] < 9",
        "CREATE TRIGGER repack_trigger AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "CREATE TEMPORARY TABLE u (id integer) USING iceberg",
    ],
)
def test_what_cannot_cover_cold_rows_is_refused(connect, sql):
    db = connect()
    fails(db, sql, "0A000")
    assert rows(db) == [(n, n) for n in range(1, 6)]


def test_a_value_that_the_lake_cannot_store_is_rejected_at_once(connect):
    db = connect()
    db.execute("ALTER TABLE t ADD n numeric(5, 1)")
    fails(db, "INSERT INTO t VALUES (6, 6, 'NaN')", "22003", "22P02", "22023")
    assert drain(db) == 0


def test_a_key_is_found_while_a_drain_moves_it(connect):
    db, drainer = connect(), connect()
    db.execute("INSERT INTO t VALUES (6, 6)")
    with drainer.transaction():
        drain(drainer)
        insert, update = Running(connect(), "INSERT INTO t VALUES (6, 0)"), Running(connect(), "UPDATE t SET v = v + 1 WHERE id = 6")
        for waiting in insert, update:
            waits_for(db, waiting.pid, "Lock")
    insert.fails("23505")
    assert update.works().rowcount == 1
    assert rows(db)[5:] == [(6, 7)]


def test_keys_come_back_when_a_drain_is_rolled_back(connect):
    db = connect()
    db.execute("CREATE TABLE u (id text PRIMARY KEY) USING iceberg; INSERT INTO u VALUES ('a'), ('b')")
    drain(db, "u")
    with db.transaction(force_rollback=True):
        db.execute("DELETE FROM u WHERE id = 'a'")
        drain(db, "u")
        db.execute("INSERT INTO u SELECT g FROM generate_series(1, 40) AS g; SELECT FROM u WHERE id = 'b' FOR UPDATE")
    fails(db, "INSERT INTO u VALUES ('a')", "23505")
    assert db.execute("DELETE FROM u").rowcount == 2


def test_a_session_completes_the_index_that_another_has_built(connect):
    first, second = connect(), connect()
    first.execute("CREATE TABLE u (id text PRIMARY KEY) USING iceberg; INSERT INTO u VALUES ('a')")
    drain(first, "u")
    first.execute("INSERT INTO u SELECT g FROM generate_series(1, 40) AS g")
    drain(first, "u")
    assert second.execute("INSERT INTO u SELECT g FROM generate_series(80, 1, -1) AS g ON CONFLICT DO NOTHING").rowcount == 40
    fails(second, "INSERT INTO u VALUES ('a')", "23505")


def test_a_drain_does_not_hide_rows_from_a_deferred_check(connect):
    db = connect()
    db.execute("CREATE TABLE child (id integer REFERENCES t INITIALLY DEFERRED) USING iceberg")
    fails(db, "INSERT INTO child VALUES (99); SELECT coldfront.drain('child')", "55006")


def test_an_old_snapshot_neither_misses_keys_nor_leaves_orphans(connect):
    db = connect()
    db.execute("CREATE TABLE child (id integer REFERENCES t ON DELETE CASCADE) USING iceberg")
    insert = "INSERT INTO t VALUES ({}, 0)"
    for number, sql, state in (6, insert, "23505"), (7, f"{insert} ON CONFLICT DO NOTHING", "40001"), (8, "DELETE FROM t WHERE id = 1", "40001"):
        old = connect()
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t; TABLE child")
        db.execute(f"INSERT INTO t VALUES ({number}, 1); INSERT INTO child VALUES (1)")
        drain(db), drain(db, "child")
        fails(old, sql.format(number), state)
        old.close()
        db.execute("DELETE FROM child")
        drain(db, "child")


def test_an_old_snapshot_gets_a_serialization_failure_only_after_a_rewrite(connect):
    db, old = connect(), connect()
    old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    db.execute("ALTER TABLE t ADD w integer DEFAULT 1")
    assert sorted(old.execute("TABLE t")) == sorted(db.execute("TABLE t")) != []
    old.execute("COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    db.execute("ALTER TABLE t ALTER w TYPE text")
    fails(old, "TABLE t", "40001")


def test_serializable_transactions_cannot_skew_their_writes(connect):
    first, second = connect(), connect()
    for session, other in (first, 2), (second, 1):
        session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT v FROM t WHERE id = {other}")
    first.execute("DELETE FROM t WHERE id = 1; COMMIT")
    fails(second, "DELETE FROM t WHERE id = 2; COMMIT", "40001")


def test_an_event_trigger_can_use_a_table_that_was_just_rewritten(connect):
    db = connect()
    db.execute(
        """CREATE FUNCTION meddle() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
               IF current_setting('test.armed', true) = 'on' THEN
                   SET test.armed = off; PERFORM coldfront.drain('t'); ALTER TABLE t ADD w integer DEFAULT 2; DELETE FROM t WHERE id > 2;
               END IF;
           END $$"""
    )
    with db.transaction():
        db.execute("CREATE EVENT TRIGGER meddle ON ddl_command_end EXECUTE FUNCTION meddle(); SET test.armed = on")
        db.execute("ALTER TABLE t ALTER v TYPE text; DROP EVENT TRIGGER meddle")
    drain(db)
    assert rows(db) == [(1, "1", 2), (2, "2", 2)]


def test_an_index_build_survives_a_cache_invalidation(connect):
    db, other = connect(), connect()
    db.execute("INSERT INTO t VALUES (6, 6), (7, 7)")
    db.execute(
        """CREATE FUNCTION slow(integer) RETURNS integer LANGUAGE plpgsql IMMUTABLE
               AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(7); PERFORM FROM pg_catalog.pg_cast; RETURN $1; END $$"""
    )
    other.execute("SELECT pg_advisory_lock(7)")
    build = Running(db, "CREATE INDEX ON t (slow(v))")
    waits_for(other, build.pid, "Lock")
    other.execute("GRANT SELECT ON t TO app")
    other.execute("SELECT pg_advisory_unlock(7)")
    build.works()


def test_the_foreign_table_does_not_bypass_row_security(connect):
    db = connect()
    cold = db.execute("SELECT format('coldfront_cold.%I', current_schema || '.t')").fetchone()[0]
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE ROLE reader IN ROLE pg_read_all_data; SET ROLE reader")
    assert rows(db) == []
    fails(db, f"TABLE {cold}", "42501")
    fails(db, "SELECT * FROM coldfront.as_of(NULL::t, now())", "0A000")


def test_a_foreign_key_is_not_validated_against_an_old_state(connect):
    db, old = connect(), connect()
    db.execute("CREATE TABLE child AS SELECT 1 AS id")
    old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    db.execute("DELETE FROM t WHERE id = 1")
    drain(db)
    fails(old, "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES t", "40001")


def test_a_new_key_waits_for_the_holders_of_row_locks(connect):
    db, holder = connect(), connect()
    with holder.transaction():
        holder.execute("SELECT FROM t WHERE id = 1 FOR KEY SHARE")
        db.execute("UPDATE t SET v = 99 WHERE id = 1")
        build = Running(db, "CREATE UNIQUE INDEX ON t (v)")
        waits_for(connect(), build.pid, "Lock")
    build.works()


def test_the_owner_cannot_make_alter_table_run_code_as_a_superuser(connect):
    db = connect()
    (schema,) = db.execute("SELECT current_schema").fetchone()
    db.execute(f"CREATE ROLE curious IN ROLE pg_read_all_data; GRANT ALL ON SCHEMA {schema} TO curious; ALTER TABLE t OWNER TO curious; SET ROLE curious")
    db.execute("CREATE FUNCTION who() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE '%', current_user; END $$")
    fails(db, f'CREATE TRIGGER who BEFORE TRUNCATE ON coldfront_delta."{schema}.t" EXECUTE FUNCTION who()', "42501")
    # The settings of a dump do not allow a trigger on the foreign table either.
    trigger = f'CREATE TRIGGER who BEFORE UPDATE ON coldfront_cold."{schema}.t" EXECUTE FUNCTION {schema}.who()'
    fails(db, f"SELECT set_config('search_path', '', true); {trigger}", "0A000")
    db.execute("ALTER TABLE t ADD w integer DEFAULT 1")
    assert db.execute("SELECT DISTINCT w FROM t").fetchall() == [(1,)]


def test_the_settings_of_a_dump_alone_do_not_skip_validation(connect):
    db = connect()
    table = db.execute("SELECT current_schema || '.t'").fetchone()[0]
    db.execute("UPDATE t SET v = 9")
    drain(db)
    db.execute("SET search_path = ''; SET check_function_bodies = off")
    fails(db, f"ALTER TABLE {table} ADD UNIQUE (v)", "23505")
    fails(db, f"ALTER TABLE {table} ADD FOREIGN KEY (v) REFERENCES {table}", "23503")


def test_a_session_that_looks_like_pg_dump_cannot_insert_a_duplicate(connect):
    db = connect()
    table = db.execute("SELECT current_schema || '.t'").fetchone()[0]
    db.execute("SET search_path = ''; SET application_name = pg_dump")
    db.execute("BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    fails(db, f"INSERT INTO {table} VALUES (1, 1)", "23505")


def test_a_prepared_transaction_keeps_its_row_locks_through_a_crash(bare, connect):
    db = connect()
    db.execute("BEGIN; UPDATE t SET v = 0 WHERE id = 1; SELECT FROM t WHERE id = 2 FOR SHARE; PREPARE TRANSACTION 'p'")
    bare.pg.kill()
    bare.pg.start()
    db = connect()
    assert db.execute("SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED").fetchall() == [(3,), (4,), (5,)]
    db.execute("COMMIT PREPARED 'p'")
    drain(db)
    assert rows(db)[:2] == [(1, 0), (2, 2)]


def database(bare: Bare, name: str, *statements: str) -> psycopg.Connection:
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {name}")
        db.execute(f"ALTER DATABASE {name} SET search_path = public")
    db = bare.connect(dbname=name)
    for sql in statements:
        db.execute(sql)
    return db


def client(bare: Bare, program: str, *arguments: str, options: str = "", check: bool = True):
    address = ("-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user)
    bare.pg.variables["PGOPTIONS"] = options
    try:
        return bare.pg.tool(program, *address, *arguments, check=check)
    finally:
        del bare.pg.variables["PGOPTIONS"]


@pytest.mark.slow
def test_dumps_restore_each_row_once(bare):
    original = database(
        bare,
        "original",
        "CREATE EXTENSION coldfront; CREATE TABLE t (id integer PRIMARY KEY, v integer) USING iceberg WITH (fillfactor = 90)",
        "CREATE TABLE child (id integer REFERENCES t); INSERT INTO t SELECT g, g FROM generate_series(1, 5) AS g; INSERT INTO child VALUES (3)",
        "SELECT coldfront.drain('t')",
        "UPDATE t SET v = 0 WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (6, 6)",
    )
    expected, file, references = rows(original), str(bare.run_dir / "dump"), "-c coldfront.dump_cold_rows=off"
    for name, dump, restore, options in (
        ("plain", [], [], references),
        ("inserts", ["--inserts"], [], references),
        ("parallel", [], ["--jobs=2"], references),
        ("complete", [], ["--jobs=2"], ""),
        ("with_foreign_data", ["--include-foreign-data=coldfront"], [], ""),
        ("with_both", ["--include-foreign-data=coldfront"], [], "-c coldfront.dump_cold_rows=on"),
    ):
        client(bare, "pg_dump", "-Fc", "-f", file, *dump, "original", options=options)
        with database(bare, name) as copy:
            client(bare, "pg_restore", "--exit-on-error", "-d", name, *restore, file)
            assert rows(copy) == expected, name
            fails(copy, "INSERT INTO t VALUES (4, 0)", "23505")
            fails(copy, "DELETE FROM t WHERE id = 3", "23503")
    client(bare, "pg_dump", "-Fc", "-f", file, "original")
    client(bare, "pg_restore", "--exit-on-error", "--clean", "-d", "original", file)
    assert rows(original) == expected
    client(bare, "pg_dump", "-Fc", "-f", file, "-t", "t", "original", options=references)
    with original, database(bare, "partial", "CREATE EXTENSION coldfront") as copy:
        assert "the dump lacks its cold rows" in client(bare, "pg_restore", "-d", "partial", file, check=False).stderr
        fails(copy, "TABLE t", "55000")
        copy.execute("ALTER TABLE t RESET (has_cold_rows); INSERT INTO t VALUES (1, 1)")
        assert drain(copy) == 1


@pytest.mark.slow
def test_undrop_restores_the_definition_and_the_rows(bare):
    db = database(
        bare,
        "undropped",
        """CREATE EXTENSION coldfront; CREATE TABLE parent (id integer PRIMARY KEY); INSERT INTO parent VALUES (1);
           CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY (INCREMENT 2) PRIMARY KEY, n serial UNIQUE DEFERRABLE, p integer DEFAULT 1 CHECK (p > 0),
                           s text COLLATE "C" NOT NULL, g integer GENERATED ALWAYS AS (n * 2) STORED) USING iceberg WITH (fillfactor = 90);
           ALTER TABLE t ADD FOREIGN KEY (p) REFERENCES parent NOT VALID, ENABLE ROW LEVEL SECURITY, REPLICA IDENTITY FULL, OWNER TO app;
           CREATE INDEX ON t (lower(s)); CREATE POLICY own ON t FOR SELECT TO app USING (p = 1); GRANT SELECT (s) ON t TO PUBLIC;
           CREATE CONSTRAINT TRIGGER quiet AFTER DELETE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
           COMMENT ON TABLE t IS 'kept'; INSERT INTO t (s) VALUES ('a'), ('b')""",
    )

    def state() -> tuple:
        return rows(db), [line for line in client(bare, "pg_dump", "-s", "-n", "public", "undropped").stdout.splitlines() if "restrict" not in line]

    with db:
        before = state()
        db.execute("DROP TABLE t")
        db.execute("SELECT coldfront.undrop_table('public', 't')")
        assert state() == before
        fails(db, "INSERT INTO t (n, s) VALUES (2, 'c')", "23505")
        assert db.execute("INSERT INTO t (s) VALUES ('c') RETURNING id, n").fetchone() == (7, 3)
        db.execute("SELECT FROM t FOR UPDATE")
        assert db.execute("SELECT problem FROM coldfront.check() WHERE severity = 'error'").fetchall() == []
        assert drain(db) == 1


@pytest.fixture
def logical() -> Iterator[Bare]:
    with Bare(SCRATCH / f"real-logical-{os.getpid()}", **SETTINGS | {"wal_level": "logical"}) as made:
        yield made


@pytest.mark.slow
def test_logical_replication_works_in_both_directions(logical):
    bare = logical
    table = "CREATE EXTENSION coldfront; CREATE TABLE t (id integer PRIMARY KEY, v integer, toasted text) USING iceberg"
    load = "INSERT INTO t SELECT g, g, (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 150) AS i) FROM generate_series(1, 5) AS g"
    source = database(bare, "source", table, load, "SELECT coldfront.drain('t')")
    source.execute("CREATE PUBLICATION p FOR TABLE t")
    source.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname=source"
    with source, database(bare, "target", table, f"CREATE SUBSCRIPTION s CONNECTION '{address}' PUBLICATION p WITH (create_slot = false)") as target:
        for sql in (
            "SELECT",
            "UPDATE t SET v = 0 WHERE id = 1; UPDATE t SET v = v + 1 WHERE id < 3; DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (6, 6)",
            "UPDATE t SET id = id + 10 WHERE id < 3; DELETE FROM t WHERE id IN (4, 5)",
            "TRUNCATE t; INSERT INTO t VALUES (1, 9)",
        ):
            source.execute(sql)
            drain(source)
            wait_until("the subscriber to catch up", lambda: rows(target) == rows(source), 60, bare.pg.log)
            drain(target)
        target.execute("DROP SUBSCRIPTION s")


def test_keys_hold_with_a_rest_catalog(stack, db):
    db.execute("CREATE TABLE t (id text PRIMARY KEY, v integer) USING iceberg WITH (partition_by = 'bucket(2, id)')")
    db.execute("INSERT INTO t SELECT g, 0 FROM generate_series(1, 40) AS g")
    drain(db)
    with stack.connect() as old:
        name = db.execute("SELECT current_schema || '.t'").fetchone()[0]
        old.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE {name}")
        db.execute("INSERT INTO t SELECT g, 0 FROM generate_series(40, 80) AS g ON CONFLICT (id) DO UPDATE SET v = 1")
        drain(db)
        fails(old, f"INSERT INTO {name} VALUES ('70', 0)", "23505")
    fails(db, "INSERT INTO t VALUES ('80', 0)", "23505")
    db.execute("ALTER TABLE t ADD w integer DEFAULT 2")
    assert db.execute("SELECT count(*), sum(v), sum(w) FROM t").fetchone() == (80, 1, 160)
    db.execute("SELECT coldfront.drop_iceberg_table(current_schema, 't', true)")
