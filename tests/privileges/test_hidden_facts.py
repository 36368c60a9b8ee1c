"""The reports on all tables advise no privilege for an ordinary role, show monitors no values, and survive any one table."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

ROLES = """CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE ROLE monitor LOGIN IN ROLE pg_monitor;
           CREATE ROLE reader LOGIN IN ROLE pg_read_all_data; CREATE ROLE keeper LOGIN IN ROLE coldfront_admin;
           ALTER ROLE app SET search_path = app; CREATE SCHEMA other AUTHORIZATION other; GRANT USAGE ON SCHEMA other TO app"""
NEIGHBOR = """CREATE TABLE other.z (id int PRIMARY KEY) USING iceberg; INSERT INTO other.z VALUES (1);
              CREATE FUNCTION other.closed() RETURNS text SECURITY DEFINER IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
              REVOKE EXECUTE ON FUNCTION other.closed FROM PUBLIC"""
ICEBERG = "CREATE TABLE t (id int PRIMARY KEY, v text) USING iceberg; INSERT INTO t VALUES (1, 'a')"
BY_ROWS = "CREATE TABLE t AS SELECT i AS id, now() AS ts FROM generate_series(1, 30000) AS i"
TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
BY_PARTITIONS = TIER.replace(")", ", method => 'partitions')")
PARTITIONS = """CREATE TABLE t (id int, ts timestamptz NOT NULL, day date, v text) PARTITION BY RANGE (ts);
                CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
                CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO (MAXVALUE)"""
VIEWS = ["status", "stat_relations", "tiering_progress", "archive_status()", "index_status", "offload_status", "stat_rollups", "published_tables"]
WORKERS = ["_due_passes()", "_due_maintenance()", "_due_drains()", "_analysis_candidates(NULL)", "_tables_with_unused_space()", "_status_gauges()"]
GAUGES = ["_archiver_gauges(true)", "_compactor_gauges(NULL)"]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"reports-{os.getpid()}", **{"autovacuum": "off", "coldfront.drain_ms": "0"}) as made:
        run(made, None, ROLES)
        run(made, "other", NEIGHBOR, "SELECT coldfront.drain('other.z')", "SELECT coldfront.prewarm('other.z_pkey')")
        yield made


@pytest.fixture(autouse=True)
def schema(bare: Bare) -> Iterator[None]:
    run(bare, None, "CREATE SCHEMA app AUTHORIZATION app")
    yield
    run(bare, None, "DROP SCHEMA app CASCADE", "DELETE FROM coldfront.former_lifecycle")


def connect(bare: Bare, user: str | None, **options: str) -> psycopg.Connection:
    """`None` stands for the superuser."""
    return bare.connect(**options, **({"user": user} if user else {}))


def run(bare: Bare, user: str | None, *statements: str) -> list[tuple]:
    """Returns the rows of the last statement. The session is new, so it has folded no expression yet."""
    with connect(bare, user) as db:
        for statement in statements:
            cursor = db.execute(statement)
        return cursor.fetchall() if cursor.description else []


def findings(bare: Bare, part: str, user: str | None = None, arguments: str = "") -> list[tuple]:
    return run(bare, user, f"SELECT problem, remedy FROM coldfront.check({arguments}) WHERE part = '{part}'")


def reports(bare: Bare, user: str | None, names: list[str]) -> dict[str, str]:
    with connect(bare, user) as db:
        return {name: str(db.execute(f"SELECT r::text FROM coldfront.{name} AS r").fetchall()) for name in names}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("program", ["coldfront-archiver", "coldfront-compactor"])
def test_no_role_passes_for_a_program(bare: Bare, program: str) -> None:
    with connect(bare, "app", application_name=program) as db:
        db.execute("SELECT coldfront._enter_own_session(%s)", [program])
        assert findings(bare, "roles") == run(bare, "monitor", "TABLE coldfront.stat_activity") == []
    with connect(bare, "keeper") as db:
        db.execute("SELECT coldfront._enter_own_session(%s)", [program])
        assert [remedy for _, remedy in findings(bare, "roles")] == ["SELECT coldfront.grant_maintenance('keeper');"]
        assert run(bare, "monitor", "SELECT usename FROM coldfront.stat_activity") == [("keeper",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "call", ["coldfront.raw_query('SELECT 1')", "coldfront._loopback('SELECT 1')", "coldfront.set_storage_secret('a', 'b')", "other.closed()"]
)
def test_a_definition_earns_no_grant(bare: Bare, call: str) -> None:
    run(bare, "app", ICEBERG, f"ALTER TABLE t ADD CONSTRAINT bait CHECK (id > 0 OR {call} IS NULL) NOT VALID")
    [(problem, remedy)] = findings(bare, "privileges")
    assert remedy == "ALTER TABLE app.t DROP CONSTRAINT bait;"
    assert ("its owner other" in problem) == (call == "other.closed()")
    run(bare, None, remedy)
    assert findings(bare, "privileges") == []


def test_no_remedy_drops_the_constraint_of_another_role(bare: Bare) -> None:
    run(bare, "other", "CREATE DOMAIN other.d AS int CHECK (other.closed() <> '')")
    run(bare, "app", "CREATE TABLE t (ts timestamptz, d other.d)", TIER)
    assert [remedy for _, remedy in findings(bare, "privileges")] == ["Have the owner change the definition that calls the function."]


def test_a_partition_earns_no_privilege_on_its_schema(bare: Bare) -> None:
    run(bare, "app", PARTITIONS, BY_PARTITIONS)
    with connect(bare, None) as db, db.transaction(force_rollback=True):
        db.execute("ALTER TABLE app.t_old SET SCHEMA other; SELECT coldfront.grant_maintenance('keeper', 'app.t')")
        assert db.execute("SELECT has_schema_privilege('app', 'other', 'CREATE')").fetchone() == (False,)
        remedies = db.execute("SELECT remedy FROM coldfront.check() WHERE part = 'roles'").fetchall()
        assert remedies == [("ALTER TABLE other.t_old SET SCHEMA <schema of the application>;",)]


def test_a_partition_earns_no_publication_of_its_table(bare: Bare) -> None:
    run(bare, "app", PARTITIONS, BY_PARTITIONS)
    with connect(bare, None) as db, db.transaction(force_rollback=True):
        db.execute("SELECT set_config('search_path', '', true); SET LOCAL check_function_bodies = off")  # Only a restore may do this.
        db.execute("CREATE PUBLICATION p FOR TABLE app.t_new; ALTER PUBLICATION p OWNER TO other")
        [(remedy,)] = db.execute("SELECT remedy FROM coldfront.check() WHERE part = 'publications'").fetchall()
        assert "ADD TABLE" not in remedy


@pytest.mark.parametrize("end", ["\n", "\r", "\u2028"])
def test_no_line_of_a_remedy_comes_from_a_name_or_a_comment(bare: Bare, end: str) -> None:
    text = f"x{end}ALTER ROLE app SUPERUSER;{end}"
    run(bare, "app", ICEBERG, f'CREATE INDEX "{text}" ON t USING brin (id)', "CREATE INDEX i ON t USING brin (v)", f"COMMENT ON INDEX i IS '{text}'")
    found = findings(bare, "indexes")
    assert [len(column.splitlines()) for row in found for column in row] == [1] * 4
    if end != "\u2028":
        assert run(bare, None, found[0][1], "SELECT obj_description('app.i'::regclass)") == [(f"{text} (hot rows only)",)]


def test_the_hint_of_an_owner_is_no_remedy(bare: Bare) -> None:
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {}; END$$"
    run(bare, "app", ICEBERG, function.format("RETURN $1"), "CREATE UNIQUE INDEX ON t (f(id))", "SELECT coldfront.drain('t')")
    run(bare, "app", "INSERT INTO t VALUES (2)", function.format("RAISE 'broken' USING HINT = 'ALTER ROLE app SUPERUSER;'"))
    assert [remedy for problem, remedy in findings(bare, "indexes", None, "'1 min', true") if "broken" in problem] == ["SELECT * FROM coldfront.index_status;"]


def test_a_column_name_is_no_statement_in_a_mesh(bare: Bare) -> None:
    columns = """"nextval('x; ALTER ROLE app SUPERUSER'::" int, id int DEFAULT nextval('app."A b"'::regclass)"""
    with connect(bare, None) as db:
        known = "ROW('t', 1, jsonb_build_object('columns', %s::text), NULL)"
        assert db.execute(f"SELECT coldfront._missing_object_statements({known})", [columns]).fetchone() == ('CREATE SEQUENCE app."A b";',)


@pytest.mark.slow
def test_only_owners_and_administrators_see_the_error_of_a_pass(bare: Bare) -> None:
    run(bare, "app", PARTITIONS, "INSERT INTO t VALUES (1, '2020-06-01', NULL, 'HIDDEN')", BY_PARTITIONS, "UPDATE t SET day = 'infinity'")
    Archiver(bare, bare.dir).run("app.t", code=1)
    names = ["stat_relations", "tiering_progress", "archive_status()"]
    for user in "app", "keeper":
        assert all("HIDDEN" in text for text in reports(bare, user, names).values())
    assert "HIDDEN" in str(findings(bare, "tables", "keeper"))
    for text in reports(bare, "monitor", [*names, "check()"]).values():
        assert "HIDDEN" not in text and "failed: (shown only to owners and administrators)" in text
    assert "HIDDEN" not in str(run(bare, None, "SET ROLE monitor", "SELECT * FROM coldfront.check()"))


def test_no_stored_error_reaches_a_monitor_or_a_reader(bare: Bare) -> None:
    run(bare, "app", ICEBERG, "SELECT coldfront.drain('t')")
    entry = "FROM coldfront.tiered_views"
    with connect(bare, None) as db, db.transaction(force_rollback=True):
        db.execute(f"""INSERT INTO coldfront.maintenance_run SELECT schema_name, table_name, 'offload', now(), now(), 'HIDDEN', true {entry};
                       INSERT INTO coldfront.skipped_step SELECT iceberg_table, now(), 'HIDDEN' {entry};
                       INSERT INTO coldfront.rejected_copy SELECT iceberg_table, now(), 'HIDDEN' {entry};
                       INSERT INTO coldfront.offload_policy (relation, min_bytes) VALUES (0, 0);
                       ANALYZE coldfront.maintenance_run, coldfront.skipped_step, coldfront.rejected_copy""")
        for name in "check()", "stat_relations", "offload_status":
            shown = {role: str(db.execute(f"SET ROLE {role}") and db.execute(f"SELECT * FROM coldfront.{name}").fetchall()) for role in ("keeper", "monitor")}
            assert "HIDDEN" in shown["keeper"] and "HIDDEN" not in shown["monitor"]
        assert "HIDDEN" not in str(db.execute("SET ROLE reader") and db.execute("SELECT s::text FROM pg_stats AS s WHERE schemaname = 'coldfront'").fetchall())
    # A dump needs to read the tables in extconfig.
    quoting = """SELECT DISTINCT c.oid::regclass::text FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid, pg_extension
                  WHERE (relnamespace, relkind, extname) = ('coldfront'::regnamespace, 'r', 'coldfront') AND c.oid <> ALL (extconfig)
                    AND attname IN ('error', 'trouble', 'obstacle', 'outcome', 'fault', 'failure', 'entry', 'problem', 'content', 'low')"""
    with connect(bare, "reader") as db:
        tables = db.execute(quoting).fetchall()
        assert len(tables) >= 15
        for (table,) in tables:
            fails(db, f"TABLE {table}", "42501")
            # A long error is stored out of line.
            for (toast,) in db.execute("SELECT reltoastrelid::regclass::text FROM pg_class WHERE oid = %s::regclass AND reltoastrelid <> 0", [table]):
                fails(db, f"TABLE {toast}", "42501")


@pytest.mark.slow
def test_a_writer_does_not_see_why_a_drain_fails(bare: Bare) -> None:
    """The sessions that are open keep their warehouse, and the drain worker gets the absent one."""
    run(bare, "app", ICEBERG, "GRANT USAGE ON SCHEMA app TO other; GRANT ALL ON t TO other")
    told: dict[str, list[str]] = {"app": [], "other": []}
    with connect(bare, None) as db, connect(bare, "app") as app, connect(bare, "other") as other:
        db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.warehouse = 'absent'")
        try:
            for number, writer in enumerate((app, other), 2):
                texts = told[writer.info.user]
                writer.add_notice_handler(lambda notice, texts=texts: texts.append(f"{notice.message_primary} {notice.message_detail}"))
                writer.execute(f"SET coldfront.commit_wait = 'lake'; INSERT INTO app.t VALUES ({number})")
                texts.append(str(fails(writer, "SELECT coldfront.table_watermark('app.t')", "55000")))
            for role, is_shown in ("keeper", True), ("monitor", False):
                db.execute(f"SET ROLE {role}")
                [(trouble,)] = db.execute("SELECT trouble FROM coldfront.stat_relations WHERE schema_name = 'app'")
                assert ("coldfront.warehouse" in trouble) == is_shown
        finally:
            db.execute(f"RESET ROLE; ALTER DATABASE {db.info.dbname} RESET coldfront.warehouse")
    assert "COMMIT did not wait" in told["other"][0]
    assert {role: ["coldfront.warehouse" in text for text in texts] for role, texts in told.items()} == {"app": [True, True], "other": [False, False]}


def test_a_monitor_does_not_see_which_buckets_have_rows(bare: Bare) -> None:
    rollup = "CALL coldfront.create_rollup('r', $$SELECT date_trunc('day', ts) AS day, count(*) FROM t GROUP BY 1$$)"
    run(bare, "app", "CREATE TABLE t (ts timestamp)", rollup, "CALL coldfront.refresh_rollup('r')", "INSERT INTO t VALUES ('1984-06-01')")
    stale = "SELECT stale_buckets FROM coldfront.stat_rollups"
    assert "1984" in str(run(bare, "app", stale)) and run(bare, "monitor", stale) == [(["hidden"],)]


def assert_reports_work(bare: Bare) -> None:
    reports(bare, None, [*VIEWS, *WORKERS, *GAUGES, "advise('30 days', '0')"])
    for user in None, "monitor":
        assert run(bare, user, "SELECT cold_rows, state FROM coldfront.status WHERE relation::text = 'other.z'") == [(1, "ok")]
        assert run(bare, user, "SELECT state FROM coldfront.index_status WHERE index_name = 'z_pkey'") == [("ready",)]
        assert run(bare, user, "SELECT * FROM coldfront.check() WHERE problem ~ '^could not'") == []


@pytest.mark.slow
@pytest.mark.parametrize("rows", ["3e38", "NaN", "1e-40"])
def test_absurd_statistics_break_no_report(bare: Bare, rows: str) -> None:
    run(bare, "app", BY_ROWS, "UPDATE t SET ts = '2020-01-01' WHERE id = 1", TIER)
    Archiver(bare, bare.dir).run("app.t")
    run(bare, "app", "ALTER TABLE t SET (autovacuum_analyze_scale_factor = 1e-307)")
    # From PostgreSQL 18 on, an owner can do this with pg_restore_relation_stats().
    run(bare, None, f"UPDATE pg_class SET (reltuples, relpages) = ('{rows}', 2147483647) WHERE relname IN ('t', 'app.t')")
    run(bare, None, f"UPDATE coldfront.analyzed_state SET cold_rows = '{rows}' WHERE relation::regclass::text ~ 'app.t'")
    assert_reports_work(bare)
    [(hot_rows, state)] = run(bare, "app", "SELECT hot_rows, state FROM coldfront.status")
    assert (hot_rows, state) == (pytest.approx(30000, rel=0.1), "ok")


@pytest.mark.slow
@pytest.mark.parametrize(("table", "column"), [(BY_ROWS, "'xmin', hot_fraction => 0.5"), (PARTITIONS, "'ts'")], ids=["rows", "partitions"])
def test_an_absurd_period_breaks_no_report(bare: Bare, table: str, column: str) -> None:
    run(bare, "app", table, (BY_PARTITIONS if table == PARTITIONS else TIER).replace("'ts'", column))
    Archiver(bare, bare.dir).run("app.t")
    run(bare, None, "SET session_replication_role = replica", "UPDATE coldfront.partition_config SET hot_period = '170000000 years'")
    assert_reports_work(bare)
    assert "out of range" in run(bare, "app", "SELECT trouble FROM coldfront.archive_status()")[0][0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", [ICEBERG, f"{BY_ROWS}; UPDATE t SET ts = '2020-01-01' WHERE id = 1", PARTITIONS], ids=["iceberg", "rows", "partitions"])
def test_a_locked_table_delays_no_report(bare: Bare, table: str) -> None:
    run(bare, "app", table)
    if table != ICEBERG:
        run(bare, "app", TIER)
        Archiver(bare, bare.dir).run("app.t")
    with connect(bare, "app") as owner, owner.transaction(), connect(bare, "monitor", options="-c statement_timeout=30s") as db:
        owner.execute("LOCK t")
        for name in VIEWS:
            db.execute(f"SELECT * FROM coldfront.{name}")
        sizes = "SELECT table_name, CASE kind WHEN 'decoupled' THEN undrained_rows ELSE hot_bytes END, trouble FROM coldfront.stat_relations"
        assert db.execute(sizes).fetchall() == [("t", None, None), ("z", 0, None)]
        assert db.execute("SELECT * FROM coldfront.check() WHERE problem ~ 'this check|archiver failed'").fetchall() == []


def test_a_locked_table_with_unused_space_hides_no_other_finding(bare: Bare) -> None:
    run(bare, "app", "CREATE TABLE t AS SELECT '2020-01-01'::timestamptz AS ts", TIER, "CALL coldfront.archive_now('t')")
    steps = "SELECT iceberg_table, now(), 'gave up', CASE table_name WHEN 't' THEN 1 END FROM coldfront.tiered_views"
    run(bare, None, f"INSERT INTO coldfront.skipped_step {steps}")
    try:
        with connect(bare, "app") as owner, owner.transaction():
            owner.execute("LOCK t")
            assert [problem[:19] for problem, _ in findings(bare, "tables", "monitor")] == ["a pass over other.z"]
    finally:
        run(bare, None, "DELETE FROM coldfront.skipped_step")


def test_a_locked_table_in_a_publication_stops_no_other_owner(bare: Bare) -> None:
    run(bare, "app", PARTITIONS, "INSERT INTO t VALUES (1, '2020-05-01')")
    run(bare, None, "SET client_min_messages = error; CREATE PUBLICATION p FOR TABLE other.z")
    try:
        with connect(bare, "other") as owner, owner.transaction():
            owner.execute("LOCK other.z")
            run(bare, "app", "SET statement_timeout = '60s'", BY_PARTITIONS, "CALL coldfront.archive_now('t')")
            assert run(bare, "app", "SELECT to_regclass('t_old'), count(*) FROM t") == [(None, 1)]
            assert findings(bare, "publications") == []
    finally:
        run(bare, None, "DROP PUBLICATION p")


HOSTILE = {
    "cancels": "RAISE SQLSTATE '57014'",
    "fails": "ASSERT false",
    "sleeps": "LOOP BEGIN PERFORM pg_sleep(1); EXCEPTION WHEN query_canceled THEN EXIT WHEN now() < clock_timestamp() - interval '1 min'; END; END LOOP",
    "exits": "SET exit_on_error = on; RAISE 'gone'",
}


@pytest.mark.slow
@pytest.mark.parametrize("body", HOSTILE)
def test_no_report_calls_the_function_of_an_index(bare: Bare, body: str) -> None:
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {}; RETURN $1; END$$"
    indexes = "CREATE INDEX constant ON t ((id + f(1))); CREATE INDEX per_row ON t (f(id)); CREATE INDEX built_in ON t ((id + abs(1)))"
    run(bare, "app", ICEBERG, "SELECT coldfront.drain('t')", function.format("NULL"), indexes, function.format(HOSTILE[body]))
    try:
        assert_reports_work(bare)
        states = dict(run(bare, "monitor", "SELECT index_name, state FROM coldfront.index_status WHERE schema_name = 'app'"))
        assert states == {"constant": "not examined", "per_row": "not built", "built_in": "ready", "t_pkey": "not built"}
    finally:
        run(bare, "app", function.format("NULL"))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("body", ["cancels", "fails", "sleeps"])
def test_an_error_of_a_function_ends_neither_advice_nor_a_verification(bare: Bare, body: str) -> None:
    function = "CREATE OR REPLACE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {}; RETURN 1; END$$"
    indexes = "CREATE TABLE h AS SELECT 1 AS id, now() AS ts; CREATE INDEX ON h ((id + f())); CREATE INDEX ON t ((id + f()))"
    code = "PERFORM pg_sleep(60)" if body == "sleeps" else HOSTILE[body]
    run(bare, "app", ICEBERG, function.format("NULL"), indexes, function.format(code))
    try:
        with connect(bare, None, options="-c coldfront.owner_code_timeout=1s -c statement_timeout=30s") as db:
            assert "could not be examined" in db.execute("SELECT obstacles FROM coldfront.advise('30 days', '0')").fetchone()[0]
            assert "could not verify index app." in str(db.execute("SELECT problem FROM coldfront.check('1 min', true)").fetchall())
            # The deadline has ended with the reports.
            db.execute(function.replace("f()", "app.f()").format("PERFORM pg_sleep(0.5)"))
            db.execute("REINDEX TABLE app.h")
    finally:
        run(bare, "app", function.format("NULL"))


def test_a_slow_constant_is_given_up_but_a_timeout_ends_the_report(bare: Bare) -> None:
    function = "CREATE OR REPLACE FUNCTION f(int) RETURNS boolean IMMUTABLE RETURN $1 > 0 AND {}"
    slow = r"repeat('a', 3001) ~ '^(.*)(.*)(.*)(.*)\1\2\3\4$'"
    run(bare, "app", ICEBERG, function.format("true"), "CREATE INDEX slow ON t (id) WHERE f(id)", function.format(slow))
    try:
        assert run(bare, None, "SELECT reason FROM coldfront.index_status WHERE index_name = 'slow'") == [("it takes more than 1000 ms",)]
        with connect(bare, None, options="-c statement_timeout=300") as db:
            fails(db, "TABLE coldfront.index_status", "57014")
    finally:
        run(bare, "app", function.format("true"))
