"""A lifecycle and a registry entry apply only to the table for which they were stored, whichever has the name now."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import count

import psycopg
import pytest
from archive import Archiver, make
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from stack import wait_until
from stored import differences, pretend_release

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days', retention_period => '60 days', method => 'rows')"
TYPED = "CREATE TYPE pg_temp.shape AS (id int, ts timestamptz); CREATE TABLE t OF pg_temp.shape"
INSERT = """INSERT INTO coldfront.partition_config (schema_name, table_name, period, hot_period, retention_period, time_column, makes_partitions)
            VALUES ('public', 't', 'daily', '30 days', '60 days', 'ts', false)"""
ROWS = "SELECT i AS id, now() - i * interval '1 day' AS ts FROM generate_series(1, 400) AS i"
RESTORING = "SET check_function_bodies = off; SET search_path = ''"
STRAY = "stored for another table of that name"
_numbers = count()


@pytest.fixture(scope="module")
def stack() -> Iterator[Bare]:
    with Bare(SCRATCH / f"stray-{os.getpid()}", fsync="off", **{"coldfront.engine_wait_ms": "60s"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app; CREATE ROLE other; GRANT CREATE ON SCHEMA public TO app, other")
        yield made


@pytest.fixture
def db(stack: Bare) -> Iterator[psycopg.Connection]:
    with stack.connect() as db:
        yield db
        db.execute("RESET ALL; DROP TABLE IF EXISTS t, t_was, u; DELETE FROM coldfront.partition_config")


def lifecycles(db: psycopg.Connection) -> list[str]:
    return [name for (name,) in db.execute("SELECT schema_name || '.' || table_name FROM coldfront.partition_config")]


def problems(db: psycopg.Connection) -> list[tuple[str, str]]:
    return db.execute("SELECT problem, remedy FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()


def take_the_name(db: psycopg.Connection) -> None:
    db.execute(f"SET ROLE other; CREATE TABLE t AS {ROWS}; CREATE TABLE t_was AS TABLE t; RESET ROLE")


def end_session(db: psycopg.Connection, session: psycopg.Connection) -> None:
    pid = session.info.backend_pid
    session.close()
    wait_until("the session to end", lambda: not db.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).rowcount)


@pytest.mark.parametrize("end", ["", "SET default_transaction_read_only = on", "DISCARD TEMP", "DISCARD ALL"])
def test_a_lifecycle_goes_with_a_temporary_type(stack: Bare, db: psycopg.Connection, archiver: Archiver, end: str) -> None:
    session = stack.connect()
    for statement in "SET ROLE app", f"{TYPED} PARTITION BY RANGE (ts)", TIER, end:
        session.execute(statement)
    end_session(db, session)
    take_the_name(db)
    archiver.call("run")
    assert differences(db, "t") == [] and lifecycles(db) == []


@pytest.mark.postgres(17, "the setting event_triggers", cases=["SET event_triggers"])
@pytest.mark.parametrize(
    "drop",
    [
        "DROP TABLE t",
        "DROP OWNED BY app",
        "DROP TYPE shape CASCADE",
        "SET session_replication_role = replica; DROP TABLE t",
        "SET event_triggers = off; DROP TABLE t",
    ],
)
def test_a_lifecycle_goes_with_a_table_that_has_had_no_pass(db: psycopg.Connection, drop: str) -> None:
    db.execute("SET ROLE app; CREATE TYPE shape AS (id int, ts timestamptz); CREATE TABLE t OF shape; RESET ROLE")
    db.execute(INSERT)
    db.execute(drop)
    db.execute("DROP TYPE IF EXISTS shape; GRANT CREATE ON SCHEMA public TO app")
    assert lifecycles(db) == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("role", ["origin", "replica"])
def test_a_lifecycle_follows_its_table(db: psycopg.Connection, archiver: Archiver, role: str) -> None:
    db.execute(f"CREATE TABLE t AS {ROWS}; CREATE SCHEMA a; SET session_replication_role = {role}; {INSERT}")
    db.execute("ALTER TABLE t RENAME TO u; ALTER TABLE u SET SCHEMA a; ALTER SCHEMA a RENAME TO b; ALTER TABLE b.u RENAME ts TO at; RESET ALL")
    take_the_name(db)
    archiver.call("run")
    assert lifecycles(db) == ["b.u"] and differences(db, "t") == [] and problems(db) == []
    assert db.execute("SELECT count(*) FROM b.u").fetchone() == (60,)
    db.execute("DROP SCHEMA b CASCADE")


@pytest.mark.parametrize("rename", ["ALTER TABLE u RENAME {} TO {}", "ALTER TYPE shape RENAME ATTRIBUTE {} TO {} CASCADE"])
def test_a_lifecycle_follows_a_column_that_is_renamed_from_above(db: psycopg.Connection, archiver: Archiver, rename: str) -> None:
    """No row is due, so there is no cold tier that would follow the column."""
    db.execute(f"""CREATE TYPE shape AS (id int, ts timestamptz, born timestamptz);
                   CREATE TABLE u {"OF shape" if "TYPE" in rename else "(LIKE shape)"} PARTITION BY LIST (id);
                   CREATE TABLE t PARTITION OF u DEFAULT PARTITION BY LIST (id); CREATE TABLE t0 PARTITION OF t DEFAULT;
                   INSERT INTO t SELECT i, now(), now() - interval '30 years' FROM generate_series(1, 400) AS i; {TIER}""")
    db.execute(f"{rename.format('ts', 'at')}; {rename.format('born', 'ts')}")
    archiver.call("run")
    assert db.execute("SELECT count(*), (SELECT time_column FROM coldfront.partition_config) FROM t").fetchone() == (400, "at")
    db.execute("DROP TABLE u; DROP TYPE shape")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("cause", ["restored without its table", "restored without triggers", "renamed in the catalog"])
def test_a_stray_lifecycle_deletes_nothing(db: psycopg.Connection, archiver: Archiver, cause: str) -> None:
    if cause == "renamed in the catalog":
        db.execute(f"CREATE TABLE t AS {ROWS}; {INSERT}")
        db.execute("UPDATE pg_class SET relname = 'u' WHERE oid = 't'::regclass; UPDATE pg_type SET typname = 'u' WHERE typrelid = 'u'::regclass")
    elif cause == "restored without triggers":
        db.execute(f"ALTER TABLE coldfront.partition_config DISABLE TRIGGER bind_table; {RESTORING}; {INSERT}; RESET ALL")
        db.execute("ALTER TABLE coldfront.partition_config ENABLE ALWAYS TRIGGER bind_table")
    else:
        db.execute(f"{RESTORING}; {INSERT}; RESET ALL")
    take_the_name(db)
    # A rename of the table that has the name does not give it the lifecycle.
    db.execute("ALTER TABLE t RENAME TO v; ALTER TABLE v RENAME TO t")
    assert STRAY in archiver.run("public.t", code=1).stderr
    fails(db, "SELECT coldfront._expire_rows('public', 't')", "XX001")
    assert differences(db, "t") == [] and [STRAY in problem for problem, _ in problems(db)] == [True]
    # The new owner's lifecycle has none of the former settings.
    db.execute("SET ROLE other")
    db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
    db.execute("RESET ROLE")
    archiver.run("public.t")
    assert differences(db, "t") == [] and problems(db) == []


def test_a_table_that_takes_the_name_while_a_step_waits(stack: Bare, db: psycopg.Connection) -> None:
    name = make(db, "public", "t", [-6, 0], rows=10)
    db.execute("INSERT INTO coldfront.partition_config (schema_name, table_name, period, retention_period) VALUES ('public', 't', 'monthly', '2 months')")
    with stack.connect(autocommit=False) as migration, stack.connect() as archiver:
        expire = "SELECT coldfront._expire_partition('public', 't', {})"
        (old_leaf,) = db.execute("SELECT 'p99_t'::regclass::oid").fetchone()
        migration.execute(f"ALTER TABLE {name} RENAME TO u; ALTER TABLE p99_t RENAME TO old_u; ALTER TABLE p98_t RENAME TO new_u")
        make(migration, "public", "t", [-6, 0], rows=10)
        (new_leaf,) = migration.execute("SELECT 'p99_t'::regclass::oid").fetchone()
        step = Running(archiver, expire.format(old_leaf))
        waits_for(db, step.pid, "Lock")
        migration.commit()
        assert "has no lifecycle" in str(step.fails("P0002"))
        assert "has no lifecycle" in str(fails(archiver, expire.format(new_leaf), "P0002"))
    assert db.execute("SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM u)").fetchone() == (20, 20)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["iceberg", "tiered"])
def test_a_registry_entry_goes_with_a_temporary_type(stack: Bare, db: psycopg.Connection, archiver: Archiver, kind: str) -> None:
    session = stack.connect()
    session.execute(f"SET ROLE app; {TYPED} {'USING iceberg' * (kind == 'iceberg')}; INSERT INTO t {ROWS}")
    session.execute(TIER if kind == "tiered" else "SELECT coldfront.drain('t')")
    archiver.call("run")
    end_session(db, session)
    take_the_name(db)
    assert db.execute("SELECT (coldfront._entry_of('t')).iceberg_table").fetchone() == (None,) and lifecycles(db) == []
    wait_until("the worker to remove the entry", lambda: not db.execute("TABLE coldfront.tiered_views").rowcount, tail=stack.pg.log)
    assert problems(db) == [] and differences(db, "t") == []
    ((schema, purge_after),) = db.execute("SELECT schema_name, purge_after FROM coldfront.dropped_tables WHERE obstacle LIKE '%temporary%'").fetchall()
    assert purge_after is None
    db.execute("SELECT coldfront.purge_dropped_table(%s, 't')", [schema])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("successor", ["before the update", "after the update"])
def test_the_update_binds_only_lifecycles_that_have_their_table(stack: Bare, db: psycopg.Connection, successor: str) -> None:
    name = f"earlier_{next(_numbers)}"
    db.execute(f"CREATE DATABASE {name}")
    db.execute(f"ALTER DATABASE {name} SET search_path = public")
    with stack.connect(dbname=name) as old:
        old.execute("CREATE EXTENSION coldfront; GRANT CREATE ON SCHEMA public TO other")
        for table in "u", "t":
            old.execute(f"CREATE TABLE {table} AS {ROWS}")
            old.execute(f"{RESTORING}; {INSERT}; RESET ALL".replace("'t'", f"'{table}'"))
        # Release 0.5.0 knew the table of a lifecycle only by its name.
        old.execute("DELETE FROM coldfront.lifecycle_table")
        pretend_release(old, "0.5.0")
        old.execute("DROP TABLE t")
        assert sorted(lifecycles(old)) == ["public.t", "public.u"]
        if successor == "before the update":
            take_the_name(old)
        warnings = []
        old.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        old.execute("ALTER EXTENSION coldfront UPDATE")
        assert ["public.t" in warning for warning in warnings if "lifecycle" in warning] == [True], warnings
        if successor == "after the update":
            take_the_name(old)
        stack.pg.tool("coldfront-archiver", "--dsn", f"postgres://{stack.pg.user}@127.0.0.1:{stack.pg.port}/{name}", "run", check=False)
        assert differences(old, "t") == [] and old.execute("SELECT count(*) FROM u").fetchone() == (60,)
        for _, remedy in problems(old):
            old.execute(remedy)
        assert lifecycles(old) == ["public.u"]
