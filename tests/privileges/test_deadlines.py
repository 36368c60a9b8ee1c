"""An owner's code in a shared process has a deadline, beside which the work of all other owners goes on."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait

import pytest
import recovery
from bare import Bare
from buckets import offload
from conftest import SCRATCH
from probe import Running, fails, within
from waiting import wait_until

pytestmark = pytest.mark.coldfront
SITE_SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.drain_ms": "500ms", "coldfront.auto_maintenance": "off"}
SHORT = "coldfront.owner_code_timeout = '2s'"
ON = "coldfront.auto_maintenance = on"

FUNCTION = "CREATE OR REPLACE FUNCTION f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {} RETURN i; END$$"
SLEEPS = "PERFORM pg_sleep(1000);"
HANGS = {
    "sleep": SLEEPS,
    "loop": "LOOP END LOOP;",
    "catch": """PERFORM set_config('statement_timeout', '0', false);
                LOOP BEGIN LOOP BEGIN PERFORM pg_sleep(1000); EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP;
                     EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP;""",
    "exit": "PERFORM set_config('exit_on_error', 'on', true); RAISE 'the end';",
}
COLUMNS = "ts timestamptz NOT NULL DEFAULT '2020-01-01', v int"
TIER = "CALL coldfront.tier_table('{}', time_column => 'ts', hot_period => '30 days')"
ROLLUP = "CALL coldfront.create_rollup('{}', $$SELECT date_trunc('day', ts, 'UTC') AS day, sum({}) AS n FROM {} GROUP BY 1$$)"
HAS_PASSED = "SELECT 1 FROM coldfront.last_pass WHERE table_name = %s AND succeeded_at IS NOT NULL"
OVERDUE = "SELECT problem, remedy FROM coldfront._check_overdue()"
# Each has a constant call, which planning evaluates, and one for each row.
PLACES = {
    "in_index": "CREATE INDEX ON {0} ((f(v) + f(1)))",
    "in_predicate": "CREATE INDEX ON {0} (v) WHERE f(v) > f(0)",
    "in_statistics": "CREATE STATISTICS {0}_s ON (f(v) + f(1)) FROM {0}",
    "in_constraint": "ALTER TABLE {0} ADD CHECK (f(v) > f(0))",
    "in_domain": "ALTER TABLE {0} ADD w checked DEFAULT 1",
    "in_default": "ALTER TABLE {0} ADD w int DEFAULT f(1)",
    "in_generated": "ALTER TABLE {0} ADD w int GENERATED ALWAYS AS (f(v) + f(1)) STORED",
    "in_policy": "CREATE POLICY p ON {0} USING (f(v) > f(0)); ALTER TABLE {0} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
    "in_trigger": "CREATE TRIGGER t AFTER INSERT OR DELETE ON {0} FOR EACH ROW WHEN (f(1) = 1) EXECUTE FUNCTION fires()",
}
WITHOUT_PLPGSQL = {
    "sql": "public.wrapped(v)",
    "sleep": "pg_sleep(1000)",
    "lock": "set_config('lock_timeout', '0', true), pg_advisory_xact_lock(1)",
    "query": """query_to_xml('SELECT count(*) FROM (SELECT generate_series(1, 1e15) AS n) AS g
                               WHERE EXISTS (SELECT FROM pg_am WHERE oid::int < n OFFSET 0)', true, true, '')""",
}


@pytest.fixture
def bare() -> Iterator[Bare]:
    """Automatic maintenance begins when a test has defined its objects."""
    with Bare(SCRATCH / f"deadlines-{os.getpid()}", **SITE_SETTINGS) as made:
        add_roles(made)
        yield made


def add_roles(bare: Bare) -> None:
    run(bare, None, "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; GRANT CREATE ON SCHEMA public TO app, other")
    run(bare, "app", FUNCTION.format(""))


def run(bare: Bare, user: str | None, *statements: str, **options: str) -> None:
    with bare.connect(**({"user": user} if user else {}), **options) as db:
        for statement in statements:
            db.execute(statement)


def configure(bare: Bare, *settings: str) -> None:
    run(bare, None, *(f"ALTER SYSTEM SET {setting}" for setting in settings), "SELECT pg_reload_conf()")


def table(name: str, rows: int = 3, method: str = "heap") -> str:
    return f"CREATE TABLE {name} ({COLUMNS}) USING {method}; INSERT INTO {name} (v) SELECT generate_series(1, {rows})"


def await_row(db, what: str, query: str, *parameters: object) -> tuple:
    return wait_until(what, lambda: db.execute(query, parameters or None).fetchone(), 90)


def await_other_s_work(bare: Bare, name: str = "sound", **options: str) -> None:
    """Another owner creates tables, which get a pass, a drain and a compaction."""
    run(bare, "other", table(name), TIER.format(name), table(f"{name}_i", method="iceberg"), **options)
    with bare.connect(**options) as db:
        await_row(db, "the drain of the other owner", f"SELECT 1 FROM coldfront.snapshots('{name}_i')")
        await_row(db, "the pass of the other owner", HAS_PASSED, name)
        compacted = "SELECT 1 FROM coldfront.maintenance_run WHERE (table_name, task) = (%s, 'compact') AND succeeded_at IS NOT NULL"
        await_row(db, "the compaction of the other owner", compacted, f"{name}_i")


def add_database(bare: Bare) -> None:
    run(bare, None, "CREATE DATABASE second")
    run(bare, None, "CREATE EXTENSION coldfront; GRANT CREATE ON SCHEMA public TO other", dbname="second")


@pytest.mark.slow
def test_others_go_on_beside_functions_that_sleep_in_every_place(bare: Bare) -> None:
    add_database(bare)
    trigger = "CREATE FUNCTION fires() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM public.f(1); RETURN NULL; END$$"
    run(bare, "app", "CREATE DOMAIN checked AS int CHECK (f(VALUE) > f(0))", trigger)
    for name, definition in PLACES.items():
        run(bare, "app", table(name), definition.format(name), TIER.format(name), table(f"{name}_i", method="iceberg"), definition.format(f"{name}_i"))
    partitioned = f"""CREATE TABLE in_key ({COLUMNS}) PARTITION BY RANGE ((v + f(1)));
                      CREATE TABLE leaf PARTITION OF in_key FOR VALUES FROM (0) TO (9) USING iceberg; INSERT INTO in_key (v) VALUES (1)"""
    by_partitions = f"""CREATE TABLE ranges ({COLUMNS}) PARTITION BY RANGE (ts); CREATE INDEX ON ranges ((v + f(1)));
                        CREATE TABLE ranges_old PARTITION OF ranges FOR VALUES FROM ('2020-01-01') TO ('2020-02-01'); INSERT INTO ranges (v) VALUES (1)"""
    tier_ranges = TIER.format("ranges").replace(")", ", method => 'partitions')")
    run(bare, "app", partitioned, by_partitions, tier_ranges, table("source"), ROLLUP.format("in_rollup", "public.f(v)", "source"))
    writes = "; ".join(f"INSERT INTO {name}_i (v) VALUES (4)" for name in PLACES)
    run(bare, "app", f"{writes}; INSERT INTO in_key (v) VALUES (2); {FUNCTION.format(SLEEPS)}")
    configure(bare, ON)
    with within(55, "the work of the other owner"):
        await_other_s_work(bare)
        await_other_s_work(bare, dbname="second")
    with bare.connect() as db:
        await_row(db, "a failed pass", "SELECT 1 FROM coldfront.archive_failure WHERE error ~ 'did not return in time'")
        _, remedy = await_row(db, "the report", rf"{OVERDUE} WHERE problem ~ 'on public.in_.* function public.f\(integer\)'")
        configure(bare, "coldfront.auto_maintenance = off")
        assert "pg_sleep" in db.execute(remedy).fetchone()[0]
        db.execute("DROP FUNCTION f CASCADE")
        assert db.execute(OVERDUE).fetchall() == []


@pytest.mark.slow
def test_a_refresh_of_a_published_table_evaluates_no_index(keyed_site, bucket_store) -> None:
    add_roles(keyed_site)
    run(keyed_site, "app", table("t"), "CREATE INDEX ON t ((v + f(1)))", TIER.format("t"), "CALL coldfront.archive_now('t')")
    with keyed_site.connect() as db:
        offload(db, bucket_store.new_bucket(), "t", more="publish => '1 second'")
        run(keyed_site, "app", "DELETE FROM t WHERE v = 1", FUNCTION.format(HANGS["exit"]))
        await_row(db, "the refresh", "SELECT 1 FROM coldfront.published_tables WHERE (state, row_count) = ('ok', 2)")


@pytest.mark.slow
@pytest.mark.parametrize("hang", HANGS)
def test_the_rebuild_of_an_empty_index_does_not_stop_the_drains(bare: Bare, hang: str) -> None:
    rows = "INSERT INTO t (v) SELECT generate_series(1, 3000)"
    run(bare, "app", table("t", 0, "iceberg"), "CREATE INDEX i ON t ((repeat(md5(v::text), 14) || f(1)))", rows, "SELECT coldfront.drain('t')")
    with bare.connect(user="app") as app:
        is_empty = "SELECT coldfront._tables_with_unused_space() = 't'::regclass"
        with bare.connect() as db:
            wait_until("the empty table", lambda: app.execute("VACUUM t") and db.execute(is_empty).fetchone())
    run(bare, "app", FUNCTION.format(HANGS[hang]))
    configure(bare, SHORT, ON)
    wait_until("the rebuild to fail", lambda: any(text in bare.pg.log.read_text() for text in ("upkeep of the lake failed", "FATAL:  the end")))
    await_other_s_work(bare)


@pytest.mark.slow
def test_an_erasure_that_waits_does_not_stop_the_compactor(bare: Bare) -> None:
    run(bare, "app", table("t", method="iceberg"))
    with bare.connect(user="app") as idle, bare.connect(user="app") as app, bare.connect() as db:
        idle.execute("BEGIN; SELECT pg_current_xact_id()")
        erasure = Running(app, "CALL coldfront.erase_deleted_rows('t', max_wait => '7 days')")
        await_row(db, "the erasure", "SELECT 1 FROM pg_stat_activity WHERE application_name ~ '^coldfront-compactor'")
        run(bare, "other", table("sound", method="iceberg"))
        configure(bare, ON)
        await_row(db, "the compaction", "SELECT 1 FROM coldfront.maintenance_run WHERE (table_name, task) = ('sound', 'compact')")
        assert erasure.running
        idle.execute("COMMIT")
        erasure.works()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("expression", WITHOUT_PLPGSQL)
def test_code_without_a_procedural_function_has_a_deadline(bare: Bare, expression: str) -> None:
    run(bare, "app", "CREATE FUNCTION wrapped(int) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT pg_sleep(1000) IS NULL FROM pg_am'", table("t"))
    configure(bare, SHORT)
    with bare.connect() as holder, bare.connect() as db:
        holder.execute("SELECT pg_advisory_lock(1)")
        db.execute("SELECT coldfront._enter_own_session('coldfront-compactor')")
        error = fails(db, "SELECT coldfront._as_owner('t'::regclass, %s)", "57014", params=[f"SELECT {WITHOUT_PLPGSQL[expression]} FROM public.t"])
        assert "did not return in time" in str(error)
        assert db.execute("SELECT 1").fetchone() == (1,)
        with bare.connect() as operator:
            assert operator.execute(db.execute(OVERDUE).fetchone()[1]).fetchall()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("command", ["REINDEX TABLE t", "REINDEX TABLE CONCURRENTLY t", "VACUUM FULL t", "VACUUM (ANALYZE) t"])
def test_the_deadline_applies_where_postgresql_becomes_the_owner(bare: Bare, command: str) -> None:
    run(bare, "app", table("t"), "CREATE INDEX ON t (f(v))", FUNCTION.format(HANGS["catch"]))
    configure(bare, SHORT)
    with bare.connect() as db:
        db.execute("SELECT coldfront._enter_own_session('coldfront-archiver')")
        assert "did not return in time" in str(fails(db, command, "57014"))
        assert "public.f(integer)" in db.execute(OVERDUE).fetchone()[0]


@pytest.mark.slow
def test_long_work_whose_calls_return_is_not_canceled(bare: Bare) -> None:
    run(bare, "app", table("t", 300), "CREATE INDEX ON t (f(v))", FUNCTION.format("PERFORM pg_sleep(0.02);"))
    configure(bare, SHORT)
    run(bare, None, "SELECT coldfront._enter_own_session('coldfront-archiver auto')", "REINDEX TABLE t")


def test_a_client_has_no_deadline_and_cannot_change_that_of_others(bare: Bare) -> None:
    configure(bare, "coldfront.owner_code_timeout = '1s'")
    run(bare, "app", table("t", 1), FUNCTION.format("PERFORM pg_sleep(1.5);"), "CREATE INDEX ON t (f(v))")
    with bare.connect(user="app") as app:
        fails(app, "SET coldfront.owner_code_timeout = '1h'", "42501")


@pytest.mark.slow
def test_slow_functions_of_many_tables_do_not_take_every_turn(bare: Bare) -> None:
    """No call is late, but the work on each table would take ten minutes."""
    for number in range(3):
        name = f"slow{number}"
        run(bare, "app", table(name, 6000), ROLLUP.format(f"{name}_daily", "public.f(v)", name))
    run(bare, "app", FUNCTION.format("PERFORM pg_sleep(0.1);"))
    configure(bare, SHORT, ON)
    await_other_s_work(bare)
    with bare.connect() as db:
        postponed = "SELECT 1 FROM coldfront.rollup_state WHERE error ~ 'other long work' HAVING count(*) = 2"
        await_row(db, "the other rollups to wait", postponed)
        assert db.execute("SELECT error FROM coldfront.rollup_state WHERE error !~ 'other long work'").fetchall() == []


@pytest.mark.slow
def test_rollups_of_built_in_functions_do_not_take_every_turn(bare: Bare) -> None:
    """Each page takes a few milliseconds, so nothing stalls, but each refresh would take minutes."""
    run(bare, "app", f"CREATE TABLE wide ({COLUMNS}) WITH (fillfactor = 10); INSERT INTO wide (v) SELECT generate_series(1, 100000)")
    for number in range(3):
        run(bare, "app", ROLLUP.format(f"slow{number}", "length(md5(repeat(v::text, 100000)))", "wide"))
    configure(bare, SHORT, ON)
    await_other_s_work(bare)


@pytest.mark.slow
def test_a_round_that_does_not_end_is_reported(bare: Bare) -> None:
    run(bare, "app", table("t", 100, "iceberg"), "CREATE INDEX ON t (f(v))", "SELECT coldfront.drain('t')")
    run(bare, "app", FUNCTION.format(SLEEPS))
    configure(bare, "coldfront.owner_code_timeout = '1h'", ON)
    with bare.connect() as db:
        late = "SELECT remedy FROM coldfront.check() WHERE part = 'overdue' AND problem ~ 'round of the statistics workers'"
        assert db.execute(late).fetchone() is None
        (remedy,) = wait_until("the report", lambda: db.execute(OVERDUE).fetchone() and db.execute(late).fetchone(), 180)
        [(pid, *_, event)] = db.execute(remedy).fetchall()
        assert event == "PgSleep"
        db.execute(FUNCTION.format(""))
        db.execute("SELECT pg_terminate_backend(%s)", [pid])
        wait_until("the next round", lambda: not db.execute(late).fetchone())


@pytest.mark.slow
def test_a_pass_with_slow_functions_steps_aside(bare: Bare) -> None:
    for name in "slow0", "slow1", "slow2":
        run(bare, "app", "SET coldfront.first_pass_min_size = 0", table(name, 6000), f"UPDATE {name} SET ts = now() WHERE v > 5000")
        run(bare, "app", "SET coldfront.first_pass_min_size = 0", f"CREATE INDEX ON {name} (f(v))", TIER.format(name))
    run(bare, "app", FUNCTION.format("IF current_setting('application_name') ~ 'archiver' THEN PERFORM pg_sleep(0.1); END IF;"))
    configure(bare, SHORT, ON)
    add_database(bare)
    with bare.connect() as db:
        await_row(db, "the other passes to wait", "SELECT 1 FROM coldfront.archive_failure WHERE error ~ 'other long work' HAVING count(*) = 2")
        await_other_s_work(bare)
        await_other_s_work(bare, dbname="second")


@pytest.mark.slow
def test_an_owner_gets_one_long_build_of_built_in_functions(bare: Bare) -> None:
    """Nothing stalls and no function of the owner runs, but each build would take many minutes."""
    for name in "ab":
        run(bare, "app", table(name, 0), f"CREATE INDEX {name}_index ON {name} (md5(repeat(v::text, 500000)))")
        # An owner gets the same from a canceled CREATE INDEX CONCURRENTLY.
        run(bare, None, f"UPDATE pg_index SET indisvalid = false, indisready = false WHERE indexrelid = '{name}_index'::regclass")
        run(bare, "app", f"INSERT INTO {name} (v) SELECT generate_series(1, 200000)")
    configure(bare, "coldfront.owner_code_timeout = '1s'")
    with ThreadPoolExecutor() as pool, bare.connect() as first, bare.connect() as second:
        builds = []
        for db, name in (first, "a"), (second, "b"):
            db.execute("SELECT coldfront._enter_own_session('coldfront-archiver auto')")
            builds.append(pool.submit(db.execute, f"REINDEX INDEX {name}_index"))
        ended, _ = wait(builds, 120, FIRST_COMPLETED)
        first.cancel()
        second.cancel()
    assert ["other long work" in str(build.exception()) for build in ended] == [True]


@pytest.mark.slow
def test_many_locked_tables_cost_a_round_one_wait(bare: Bare) -> None:
    for user, name in ("app", "a"), ("app", "b"), ("app", "c"), ("other", "sound"):
        run(bare, user, table(name), TIER.format(name))
    with bare.connect() as db, bare.connect(user="app") as app, app.transaction():
        app.execute("LOCK a, b, c")
        recovery.run_program(bare.pg, "archiver", "auto")
        assert db.execute("SELECT count(*) FROM coldfront.archive_failure").fetchone() == (1,)
        assert db.execute(HAS_PASSED, ["sound"]).fetchone()


@pytest.mark.slow
def test_a_rollup_that_steps_aside_in_every_round_does_not_take_the_turn_of_the_programs(bare: Bare) -> None:
    """As with the defaults, each refresh is longer than the timeout, and has ended before the next round."""
    run(bare, "app", table("slow", 80), ROLLUP.format("slow_daily", "public.f(v)", "slow"))
    run(bare, "app", FUNCTION.format("PERFORM pg_sleep(0.025); IF i = 80 THEN RAISE 'still due'; END IF;"))
    run(bare, "other", table("sound"), TIER.format("sound"), table("sound_i", method="iceberg"), "SELECT coldfront.drain('sound_i')")
    configure(bare, "coldfront.owner_code_timeout = '1s'", "coldfront.maintenance_naptime = '6s'", ON)
    with bare.connect() as db:
        await_row(db, "the pass of the other owner", HAS_PASSED, "sound")
        await_row(db, "the compaction of the other owner", "SELECT 1 FROM coldfront.maintenance_run WHERE table_name = 'sound_i'")


@pytest.mark.slow
def test_a_long_batch_of_a_rollup_steps_aside_without_a_place(bare: Bare) -> None:
    """The high timeout stands for built-in functions, whose time does not count while they read pages."""
    run(bare, "app", table("slow"), ROLLUP.format("slow_daily", "public.f(v)", "slow"), FUNCTION.format(SLEEPS))
    configure(bare, "coldfront.owner_code_timeout = '1h'", ON)
    await_other_s_work(bare)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["LOCK {}", "TRUNCATE {}", "DROP TABLE {}", "ALTER TABLE {} ADD w int"], ids=["lock", "truncate", "drop", "alter"])
@pytest.mark.parametrize("is_urgent", [False, True], ids=["periodic", "urgent"])
def test_a_locked_table_does_not_stop_the_drains(bare: Bare, statement: str, is_urgent: bool) -> None:
    run(bare, "app", table("t", method="iceberg"), "SELECT coldfront.drain('t')")
    with bare.connect(user="app") as app, bare.connect() as db:
        (request,) = db.execute(
            "SELECT format('SELECT coldfront._request_mark(%s)', coldfront._delta(foreign_table)::oid) FROM coldfront.tiered_views"
        ).fetchone()
        app.execute(f"BEGIN; {statement.format('t')}")
        if is_urgent:
            db.execute(request)
        # Each new table causes a visit of all tables. A worker that has drained one could still get stuck afterward.
        for name in "first", "second", "third":
            run(bare, "other", table(name, method="iceberg"))
            await_row(db, "the drain of the other owner", f"SELECT 1 FROM coldfront.snapshots('{name}')")


@pytest.mark.slow
@pytest.mark.parametrize("code", [SLEEPS, "PERFORM pg_sleep(0.1);"], ids=["hanging", "slow"])
def test_two_builds_of_one_owner_do_not_stop_those_of_another(bare: Bare, code: str) -> None:
    tables = [("app", "a", "f"), ("app", "b", "f"), ("other", "sound", "g")]
    run(bare, "other", FUNCTION.format("").replace(" f(", " g("))
    for user, name, function in tables:
        run(bare, user, table(name, 110_000, "iceberg"), f"SELECT coldfront.drain('{name}')", f"CREATE INDEX {name}_index ON {name} ({function}(v))")
    # A new definition invalidates the keys, and the next lookup leaves that many to a worker.
    run(bare, "app", FUNCTION.format(f"IF session_user <> 'app' THEN {code} END IF;"))
    run(bare, "other", FUNCTION.format("NULL;").replace(" f(", " g("))
    configure(bare, "coldfront.owner_code_timeout = '5s'")
    with bare.connect() as db:
        for user, name, function in tables:
            run(bare, user, "SET enable_seqscan = off", f"SELECT * FROM {name} WHERE {function}(v) = 7")
            if user == "app":
                sleeps = "SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE relation = %s::regclass AND wait_event = 'PgSleep'"
                await_row(db, "the build to sleep", sleeps, name)
        await_row(db, "the index of the other owner", "SELECT 1 FROM coldfront.index_status WHERE index_name = 'sound_index' AND state = 'ready'")


@pytest.mark.slow
def test_an_open_transaction_does_not_stop_the_builds_of_another_owner(bare: Bare) -> None:
    run(bare, "other", FUNCTION.format("").replace(" f(", " g("))
    for user, name, function in ("app", "a", "f"), ("app", "b", "f"), ("other", "sound", "g"):
        run(bare, user, table(name, 110_000, "iceberg"), f"SELECT coldfront.drain('{name}')", f"CREATE INDEX {name}_index ON {name} ({function}(v))")
    run(bare, "app", FUNCTION.format("NULL;"))
    run(bare, "other", FUNCTION.format("NULL;").replace(" f(", " g("))
    with bare.connect() as db, bare.connect(user="app") as app:
        app.execute("BEGIN; SET enable_seqscan = off")
        for name in "ab":
            app.execute(f"LOCK {name}; SELECT * FROM {name} WHERE f(v) = 7")
        blocked = "SELECT 1 FROM pg_stat_activity WHERE (backend_type, wait_event_type) = ('coldfront index', 'Lock') HAVING count(*) = 2"
        await_row(db, "both workers to wait", blocked)
        run(bare, "other", "SET enable_seqscan = off", "SELECT * FROM sound WHERE g(v) = 7")
        await_row(db, "the index of the other owner", "SELECT 1 FROM coldfront.index_status WHERE index_name = 'sound_index' AND state = 'ready'")
        app.execute("COMMIT")


@pytest.fixture
def crowded() -> Iterator[Bare]:
    """The supervisor and the launchers leave one worker slot."""
    settings = {**SITE_SETTINGS, "max_worker_processes": "4", "coldfront.owner_code_timeout": "1s"}
    with Bare(SCRATCH / f"crowded-{os.getpid()}", **settings) as made:
        add_roles(made)
        yield made


@pytest.mark.slow
def test_a_long_build_gives_the_last_worker_slot_to_a_drain(crowded: Bare) -> None:
    run(crowded, "app", table("t", 6000, "iceberg"), "SELECT coldfront.drain('t')", "CREATE INDEX ON t (f(v)); GRANT SELECT ON t TO other")
    run(crowded, "app", FUNCTION.format("IF session_user <> 'other' THEN PERFORM pg_sleep(0.03); END IF;"))
    with crowded.connect() as db:
        sleeps = "SELECT 1 FROM pg_stat_activity WHERE (backend_type, wait_event) = ('coldfront index', 'PgSleep')"

        def look_up(query: str) -> tuple | None:
            """Each lookup by another role than the owner asks for a worker."""
            run(crowded, "other", "SET enable_seqscan = off", "SELECT * FROM t WHERE f(v) = 7")
            return db.execute(query).fetchone()

        wait_until("the build", lambda: look_up(sleeps))
        run(crowded, "other", table("sound", method="iceberg"))
        wait_until("the drain", lambda: look_up("SELECT 1 FROM coldfront.snapshots('sound')"), 60)


@pytest.mark.slow
def test_commits_that_wait_for_the_lake_give_the_last_worker_slot_to_a_round(crowded: Bare) -> None:
    run(crowded, "app", table("t", method="iceberg"))
    run(crowded, "other", table("sound"), TIER.format("sound"))
    with crowded.connect() as db, crowded.connect(user="app", options="-c coldfront.commit_wait=lake") as app:
        write = "INSERT INTO t (v) VALUES (1)"
        app.execute(write)
        configure(crowded, ON)
        wait_until("the pass", lambda: app.execute(write) and db.execute(HAS_PASSED, ["sound"]).fetchone(), 60)


def test_the_remedy_keeps_a_function_on_which_nothing_seems_to_depend(bare: Bare) -> None:
    """PostgreSQL does not record what the body of a function calls, and any owner can make the function of another overrun."""
    wrapper = "CREATE FUNCTION wrapper(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.f($1)'"
    run(bare, "other", wrapper, table("t"), "CREATE INDEX ON t (wrapper(v))")
    run(bare, "app", FUNCTION.format("PERFORM pg_sleep(i);"))
    configure(bare, "coldfront.owner_code_timeout = '1s'")
    with bare.connect() as db:
        db.execute("SELECT coldfront._enter_own_session('coldfront-archiver')")
        fails(db, "REINDEX TABLE t", "57014")
        run(bare, None, db.execute(OVERDUE).fetchone()[1])
    run(bare, "other", "INSERT INTO t (v) VALUES (0)")


@pytest.mark.slow
def test_an_operator_s_archiver_goes_on_to_the_next_table(bare: Bare) -> None:
    run(bare, "app", table("a"), "CREATE INDEX ON a ((v + f(1)))", TIER.format("a"), FUNCTION.format(HANGS["catch"]))
    run(bare, "other", table("b"), TIER.format("b"))
    configure(bare, SHORT)
    assert "did not return in time" in recovery.run_program(bare.pg, "archiver", "run", check=False).stderr
    with bare.connect() as db:
        assert db.execute(HAS_PASSED, ["b"]).fetchone()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("end", ["", "RAISE 'the end';"], ids=["commit", "abort"])
def test_a_function_cannot_release_the_locks_of_its_session(bare: Bare, end: str) -> None:
    held = "SELECT classid, objid, mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() ORDER BY 1, 2"
    count = "ASSERT (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) = 3;"
    run(bare, "app", table("t"), "CREATE INDEX ON t (f(v))", FUNCTION.format(f"PERFORM pg_advisory_lock(7), pg_advisory_unlock_all(); {count} {end}"))
    with bare.connect() as db:
        db.execute("SELECT coldfront._enter_own_session('coldfront-archiver'), coldfront._work_on('public', 't'), coldfront._session_lock(5)")
        before = db.execute(held).fetchall()
        fails(db, "REINDEX TABLE t", "P0001") if end else db.execute("REINDEX TABLE t")
        db.execute("SELECT 1")
        assert db.execute(held).fetchall() == before and len(before) == 3
        db.execute("SELECT coldfront._session_unlock(5)")
        assert len(db.execute(held).fetchall()) == 2
        db.execute("DISCARD ALL")
        fails(db, "REINDEX TABLE t", "P0004")
        assert db.execute(held).fetchall() == []
