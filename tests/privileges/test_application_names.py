"""The application name of one of ColdFront's programs makes no difference, even to the session of a superuser."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator

import psycopg
import pyarrow as pa
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from pyiceberg.catalog.sql import SqlCatalog
from stack import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1s"}
NAMES = ["coldfront-archiver", "coldfront-archiver auto", "coldfront-compactor", "coldfront-compactor auto"]
# Each program, a table in which it records its progress, and statements that make it due.
WORK = {
    "archiver": ("last_pass", ["CREATE TABLE {0} (ts timestamptz NOT NULL)", "CALL coldfront.tier_table('{0}', 'ts', '30 days')"]),
    "compactor": ("maintenance_state", ["CREATE TABLE {0} (id int) USING iceberg", *["INSERT INTO {0} VALUES (1)", "SELECT coldfront.drain('{0}')"] * 6]),
}
PAUSE = """CREATE OR REPLACE FUNCTION public.pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
               AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
           CREATE TRIGGER pause BEFORE INSERT ON coldfront.{} FOR EACH ROW
               WHEN (current_setting('application_name') = 'coldfront-{} auto') EXECUTE FUNCTION public.pause()"""
_numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"application-names-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture(params=NAMES)
def db(bare: Bare, request: pytest.FixtureRequest) -> Iterator[psycopg.Connection]:
    with bare.connect(application_name=request.param) as connection:
        yield connection


@pytest.fixture
def catalog(bare: Bare, db: psycopg.Connection, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqlCatalog]:
    """PyIceberg logs in as a superuser, with the same application name as `db`."""
    name = db.info.parameter_status("application_name")
    monkeypatch.setenv("PGAPPNAME", name)
    with sql_catalog(bare.pg) as made:
        with made.engine.connect() as session:
            assert session.exec_driver_sql("SHOW application_name").scalar() == name
        yield made


def create(db: psycopg.Connection, columns: str, rows: str) -> str:
    table = f"public.t{next(_numbers)}"
    db.execute(f"CREATE TABLE {table} ({columns}) USING iceberg; INSERT INTO {table} VALUES {rows}")
    db.execute("SELECT coldfront.drain(%s)", [table])
    return table


@pytest.mark.slow(keep=2)
def test_a_concurrent_reindex_looks_for_duplicates(db: psycopg.Connection) -> None:
    table = create(db, "id int PRIMARY KEY", "(1), (2)")
    db.execute("SELECT coldfront.raw_query(%s)", [f"INSERT INTO ice.{table} VALUES (1)"])
    fails(db, f"REINDEX INDEX CONCURRENTLY {table}_pkey", "23505")
    db.execute(f"DROP TABLE {table}")


@pytest.mark.slow(keep=2)
def test_a_deferred_default_is_protected(db: psycopg.Connection, catalog: SqlCatalog) -> None:
    table = create(db, "id int", "(1), (2)")
    db.execute(f"ALTER TABLE {table} ADD n int DEFAULT 5")
    with pytest.raises(Exception, match="until its data files have the default of n"):
        catalog.load_table(table).delete("id = 1")
    assert db.execute(f"SELECT * FROM {table} ORDER BY id").fetchall() == [(1, 5), (2, 5)]
    db.execute(f"DROP TABLE {table}")


def test_generated_values_are_distrusted(db: psycopg.Connection, catalog: SqlCatalog) -> None:
    table = create(db, "j jsonb, p text GENERATED ALWAYS AS (j ->> 'p') STORED", """('{"p": "a"}')""")
    in_lake = catalog.load_table(table)
    in_lake.append(pa.Table.from_pylist([{"j": '{"p": "b"}', "p": None}], in_lake.schema().as_arrow()))
    assert db.execute(f"SELECT j ->> 'p' FROM {table} ORDER BY 1").fetchall() == [("a",), ("b",)]
    db.execute(f"DROP TABLE {table}")


def switch_maintenance(db: psycopg.Connection, value: str) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.auto_maintenance = {value}")
    db.execute("SELECT pg_reload_conf()")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("program", WORK)
def test_stopping_maintenance_ends_only_the_sessions_of_its_program(bare: Bare, program: str) -> None:
    (progress, statements), table, name = WORK[program], f"public.t{next(_numbers)}", f"coldfront-{program}"
    with bare.connect() as db, bare.connect(application_name=name) as one, bare.connect(application_name=f"{name} auto") as other:
        db.execute("SELECT pg_advisory_lock(1)")
        for statement in PAUSE.format(progress, program), *statements:
            db.execute(statement.format(table))
        switch_maintenance(db, "on")
        try:
            paused = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory'"
            (session,) = wait_until(f"the {program} to pause", lambda: db.execute(paused).fetchone(), tail=bare.pg.log)
        finally:
            switch_maintenance(db, "off")
        running = "SELECT FROM pg_stat_activity WHERE pid = %s OR backend_type = 'coldfront maintenance'"
        wait_until("the end of the run", lambda: not db.execute(running, [session]).rowcount, tail=bare.pg.log)
        assert [namesake.execute("SELECT 1").fetchone() for namesake in (one, other)] == [(1,), (1,)]
        db.execute(f"DROP TRIGGER pause ON coldfront.{progress}; DROP TABLE {table}")
