"""The library leaves the databases without the extension alone, and its workers do not depend on the users' settings."""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails
from stack import wait_until

pytestmark = pytest.mark.coldfront

SETTINGS = {
    "coldfront.auto_maintenance": "on",
    "coldfront.maintenance_naptime": "1s",
    "coldfront.drain_ms": "300ms",
    "max_prepared_transactions": "1",
    "autovacuum": "off",
    "log_statement": "all",
    # The postmaster then logs each start of a worker.
    "log_min_messages": "debug1",
    "log_line_prefix": "%n %p %b|%d|",
}
UNDRAINED = "SELECT sum(undrained_rows) FROM coldfront.stat_relations"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"other-databases-{os.getpid()}", **SETTINGS) as made:
        yield made


def create_database(bare: Bare, options: str = "") -> str:
    name = f"plain{next(_numbers)}"
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {name} {options}")
    return name


def log_since(bare: Bare, start: int) -> str:
    return bare.pg.log.read_bytes()[start:].decode()


def starts_during(bare: Bare, drains: int) -> list[str]:
    """Returns the kinds of the workers that the postmaster starts until it has started so many drains."""
    start = bare.pg.log.stat().st_size

    def started() -> list[str]:
        return re.findall(r'starting background worker process "coldfront (\w+)"', log_since(bare, start))

    wait_until("the drains", lambda: started().count("drain") >= drains, tail=bare.pg.log)
    return started()


def transactions(bare: Bare, databases: list[str]) -> list[tuple[str, int]]:
    with bare.connect() as db:
        return db.execute("SELECT datname, xact_commit FROM pg_stat_database WHERE datname = ANY (%s) ORDER BY 1", [databases]).fetchall()


def await_first_visits(bare: Bare, databases: list[str]) -> None:
    wait_until("the first visits", lambda: all(count for _, count in transactions(bare, databases)), tail=bare.pg.log)
    starts_during(bare, len(databases) + 6)


def assert_drained(db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE IF NOT EXISTS public.t (id int) USING iceberg")
    db.execute("INSERT INTO public.t VALUES (1)")
    wait_until("the drain", lambda: db.execute(UNDRAINED).fetchone() == (0,))


@pytest.mark.slow
def test_a_database_without_the_extension_is_visited_once(bare: Bare) -> None:
    databases = [create_database(bare) for _ in range(3)]
    await_first_visits(bare, databases)
    before = transactions(bare, databases)
    assert {"maintenance", "statistics", "verification"} <= set(starts_during(bare, 12))
    assert transactions(bare, databases) == before


@pytest.mark.slow
def test_two_phase_commits_bring_no_worker_back(bare: Bare) -> None:
    busy, idle = create_database(bare), create_database(bare)
    await_first_visits(bare, [busy, idle])
    before = transactions(bare, [idle])
    with bare.connect(dbname=busy) as db:
        db.execute("BEGIN; CREATE TABLE h (id int); PREPARE TRANSACTION 'ordinary'")
        db.execute("COMMIT PREPARED 'ordinary'")
    starts_during(bare, 6)
    assert transactions(bare, [idle]) == before


@pytest.mark.slow
@pytest.mark.parametrize("way", ["CREATE EXTENSION", "COMMIT PREPARED", "a template"])
def test_work_starts_in_a_database_that_gains_the_extension(bare: Bare, way: str) -> None:
    name = create_database(bare)
    await_first_visits(bare, [name])
    with bare.connect(dbname=name) as db:
        if way == "COMMIT PREPARED":
            db.execute("BEGIN; CREATE EXTENSION coldfront; PREPARE TRANSACTION 'installation'")
            starts_during(bare, 10)
            db.execute("COMMIT PREPARED 'installation'")
        else:
            db.execute("CREATE EXTENSION coldfront")
    with bare.connect() as db:
        if way == "a template":
            template, name = name, create_database(bare, f"TEMPLATE {name}")
            db.execute(f"DROP DATABASE {template}")
        with bare.connect(dbname=name) as gained:
            assert_drained(gained)
        db.execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_the_log_omits_only_the_credentials(bare: Bare) -> None:
    name = create_database(bare)
    start = bare.pg.log.stat().st_size
    with bare.connect(dbname=name) as db:
        db.execute("CREATE TABLE asset_catalog_items (set_catalog_id int)")
        fails(db, "DELETE FROM asset_catalog_items WHERE nothing", "42703")
        fails(db, "SELECT coldfront.set_catalog_token('hidden one')", "3F000")
        fails(db, "SELCT set_storage_secret('hidden two'", "42601")
        fails(db, "SELECT set_storage_secret('key' 'hidden three')", "42601")
        fails(db, "SELECT set_storage_secret('key', 'hidden four)", "42601")
        fails(db, "DO $$BEGIN PERFORM set_catalog_token('hidden five'); END$$", "42883")
        db.execute("CREATE FUNCTION set_catalog_token(text) RETURNS int RETURN 1")
        db.execute("SELECT set_catalog_token(%s)", ["hidden six"])
        db.execute("PREPARE again AS SELECT set_catalog_token('hidden seven')")
        db.execute("EXECUTE again")
    logged = log_since(bare, start)
    assert "statement: CREATE TABLE asset_catalog_items" in logged and "STATEMENT:  DELETE FROM asset_catalog_items" in logged
    assert [line for line in logged.splitlines() if "hidden" in line] == []


@pytest.mark.parametrize("of_victim, of_other", [(", 'set_catalog_token', 'hidden'", ""), ("", ", 'set_catalog_token', 'hidden'")])
def test_a_deadlock_logs_no_credential(bare: Bare, of_victim: str, of_other: str) -> None:
    start = bare.pg.log.stat().st_size
    with bare.connect() as victim, bare.connect() as other:
        victim.execute("SET deadlock_timeout = '10ms'; SELECT pg_advisory_lock(1)")
        other.execute("SET deadlock_timeout = '1h'; SELECT pg_advisory_lock(2)")
        waiting = Running(other, f"SELECT pg_advisory_lock(1){of_other}")
        wait_until("the wait", lambda: victim.execute("SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted").rowcount)
        fails(victim, f"SELECT pg_advisory_lock(2){of_victim}", "40P01")
        victim.execute("SELECT pg_advisory_unlock(1)")
        waiting.join()
    assert "deadlock detected" in log_since(bare, start) and "hidden" not in log_since(bare, start)


def test_the_name_of_a_credential_keeps_no_statement_out_of_the_log(bare: Bare) -> None:
    start = bare.pg.log.stat().st_size
    with bare.connect() as db:
        db.execute("CREATE TABLE jobs (note text)")
        db.execute("/* mesh_join */ DELETE FROM jobs WHERE note = 'mine'")
        fails(db, "UPDATE jobs SET nothing = 'set_catalog_token'", "42703")
    logged = log_since(bare, start)
    assert "statement: <masked> DELETE FROM jobs WHERE note = 'mine'" in logged
    assert "Statement: UPDATE jobs SET nothing = <masked>" in logged


def test_every_function_that_takes_a_credential_is_kept_out_of_the_log(bare: Bare) -> None:
    query = """SELECT DISTINCT proname FROM pg_proc
                WHERE pronamespace = 'coldfront'::regnamespace AND proname ~ '^(set_(storage|catalog)_|mesh_join)'"""
    with bare.connect() as db:
        names = [name for (name,) in db.execute(query)]
        start = bare.pg.log.stat().st_size
        for name in names:
            fails(db, f"SELECT {name}('hidden', 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12)", "42883")
    assert len(names) > 10 and "hidden" not in log_since(bare, start)


@pytest.mark.slow
def test_transaction_timeout_ends_no_worker(bare: Bare) -> None:
    with bare.connect() as db:
        if db.info.server_version < 170000:
            pytest.skip("transaction_timeout needs PostgreSQL 17")
        db.execute("SET transaction_timeout = 0")
        db.execute("ALTER SYSTEM SET transaction_timeout = '1ms'")
        db.execute("SELECT pg_reload_conf()")
        try:
            start = bare.pg.log.stat().st_size
            assert_drained(db)
            assert {"maintenance", "statistics", "verification"} <= set(starts_during(bare, 12))
        finally:
            db.execute("ALTER SYSTEM RESET transaction_timeout")
            db.execute("SELECT pg_reload_conf()")
    assert re.findall(r"coldfront \w+\|.*transaction timeout", log_since(bare, start)) == []


@pytest.mark.slow
def test_statements_on_heap_tables_keep_no_lock_on_the_extension_s_tables() -> None:
    locked = "SELECT relation::regclass::text FROM pg_locks WHERE pid = pg_backend_pid() AND relation::regclass::text LIKE 'coldfront%'"
    with Bare(SCRATCH / f"heap-statements-{os.getpid()}") as bare, bare.connect() as db:
        db.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        db.execute("CREATE TABLE h (id int); INSERT INTO h VALUES (1); TABLE h; ALTER TABLE h ADD v text; DROP TABLE h")
        db.execute("ALTER TABLE IF EXISTS h RENAME id TO key")
        assert db.execute(locked).fetchall() == []


@pytest.mark.slow
def test_the_names_of_the_extension_mean_nothing_without_it(bare: Bare) -> None:
    with bare.connect(dbname=create_database(bare)) as db:
        db.execute("CREATE EXTENSION coldfront; CREATE TABLE public.t (id int) USING iceberg")
        db.execute("DROP TABLE public.t")
        db.execute("DROP EXTENSION coldfront CASCADE; DROP SCHEMA IF EXISTS coldfront CASCADE")
        db.execute("CREATE SCHEMA coldfront; CREATE TABLE coldfront.tiered_views AS SELECT 1 AS id; CREATE ROLE writer IN ROLE pg_write_all_data")
        db.execute("CREATE TABLE public.h (id int); ALTER TABLE public.h RENAME TO g; DROP TABLE public.g")
        db.execute("SET ROLE writer; INSERT INTO coldfront.tiered_views VALUES (2); RESET ROLE")
        assert db.execute("SELECT sum(id) FROM coldfront.tiered_views").fetchone() == (3,)


@pytest.mark.slow
def test_a_round_over_many_databases_leaves_worker_slots_free(bare: Bare) -> None:
    """Two drains and one other job may be young at a time. The postmaster logs each start and each exit."""
    template = create_database(bare)
    with bare.connect(dbname=template) as db:
        db.execute("CREATE EXTENSION coldfront")
    databases = [template, *(create_database(bare, f"TEMPLATE {template}") for _ in range(7))]
    start = bare.pg.log.stat().st_size
    starts_during(bare, 4 * len(databases))
    events = re.findall(r'^(\S+) .*(starting|unregistering) background worker (?:process )?"coldfront (\w+)"', log_since(bare, start), re.MULTILINE)
    bursts, young = [], []
    for moment, event, _ in events:
        young = [began for began in young if float(moment) - began < 0.1]
        young = [*young, float(moment)] if event == "starting" else young[1:]
        bursts.append(len(young))
    assert 1 <= max(bursts) <= 3
    with bare.connect() as db:
        for name in databases:
            db.execute(f"DROP DATABASE {name}")
