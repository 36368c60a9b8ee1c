"""A session that has run the output of pg_dump keeps its settings. Its later statements work as in any other session."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import PG_HOME, REPO

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

PREAMBLE = "SELECT pg_catalog.set_config('search_path', '', false); SET check_function_bodies = false; SET xmloption = content; SET row_security = off"
COLUMNS = "id int, ts timestamptz NOT NULL"
TABLES = {
    "iceberg": f"CREATE TABLE t ({COLUMNS}) USING iceberg",
    "rows": f"CREATE TABLE t ({COLUMNS})",
    "partitions": f"""CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (ts);
                      CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
                      CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2020-02-01') TO ('2100-01-01')""",
}


@pytest.fixture(scope="module")
def bare(request: pytest.FixtureRequest) -> Iterator[Bare]:
    with Bare(SCRATCH / f"dump-settings-{os.getpid()}", **{"coldfront.auto_maintenance": "off"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app")
        yield made
        made.keep = request.session.testsfailed > 0


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with bare.connect() as connection:
        yield connection
        connection.execute("DROP TABLE IF EXISTS t")


def create(bare: Bare, kind: str, directory: Path) -> None:
    with bare.connect(user="app") as owner:
        owner.execute(f"{TABLES[kind]}; INSERT INTO t VALUES (1, '2020-01-02')")
        if kind == "iceberg":
            owner.execute("SELECT coldfront.drain('t')")
        else:
            owner.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days', method => '{kind}')")
            Archiver(bare, directory).run("public.t")


def after_a_dump(bare: Bare, user: str, **options: str) -> psycopg.Connection:
    session = bare.connect(user=user, **options)
    session.execute(PREAMBLE)
    return session


def errors(db: psycopg.Connection) -> list[tuple[str, str]]:
    return db.execute("SELECT problem, remedy FROM coldfront.check() WHERE severity = 'error'").fetchall()


def kept(db: psycopg.Connection) -> int:
    return db.execute("SELECT count(*) FROM coldfront.dropped_tables WHERE table_name = 't'").fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("user", ["coldfront", "app"])
@pytest.mark.parametrize("kind", TABLES)
def test_a_table_is_dropped_whole(bare: Bare, db: psycopg.Connection, kind: str, user: str, tmp_path: Path) -> None:
    create(bare, kind, tmp_path)
    before = kept(db)
    with after_a_dump(bare, user) as session:
        session.execute("DROP TABLE public.t")
    assert errors(db) == [] and kept(db) == before + 1
    if kind == "iceberg":
        db.execute("SELECT coldfront.undrop_table('public', 't')")
        assert db.execute("SELECT id FROM t").fetchall() == [(1,)]
        db.execute("DROP TABLE t")
    db.execute(TABLES["iceberg"])


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("user", ["coldfront", "app"])
def test_partitions_and_constraints_reach_the_right_tier(bare: Bare, db: psycopg.Connection, user: str, tmp_path: Path) -> None:
    create(bare, "partitions", tmp_path)
    with after_a_dump(bare, user) as session:
        session.execute("CREATE TABLE public.t_2100 PARTITION OF public.t FOR VALUES FROM ('2100-01-01') TO ('2101-01-01')")
        session.execute("ALTER TABLE public.t DETACH PARTITION public.t_2100")
        session.execute("ALTER TABLE public.t ATTACH PARTITION public.t_2100 FOR VALUES FROM ('2100-01-01') TO ('2101-01-01')")
        session.execute("INSERT INTO public.t VALUES (2, '2100-06-01')")
        fails(session, "ALTER TABLE public._t ADD CHECK (id > 1)", "23514")
    assert db.execute("SELECT id FROM t ORDER BY id").fetchall() == [(1,), (2,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("purges", [False, True])
@pytest.mark.parametrize("kind", ["iceberg", "rows"])
def test_what_an_interrupted_restore_has_left_can_be_removed(bare: Bare, db: psycopg.Connection, kind: str, purges: bool, tmp_path: Path) -> None:
    create(bare, kind, tmp_path)
    before = kept(db)
    with after_a_dump(bare, "coldfront", application_name="pg_restore") as session:
        session.execute("DROP TABLE public.t")
    ((_, remedy),) = errors(db)
    assert remedy[:-1] in fails(db, TABLES["iceberg"], "42P07").diag.message_hint
    db.execute(f"{TABLES['partitions']}; DROP TABLE t")
    db.execute(remedy.replace("false", "true") if purges else remedy)
    assert errors(db) == [] and kept(db) == before + (not purges)
    db.execute(TABLES["iceberg"])


@pytest.mark.slow
@pytest.mark.parametrize("cold_rows", ["on", "off"])
@pytest.mark.parametrize("kind", TABLES)
def test_a_plain_dump_replaces_the_table(bare: Bare, db: psycopg.Connection, kind: str, cold_rows: str, tmp_path: Path) -> None:
    """Without a recovery window, an ordinary DROP TABLE would remove the files to which the dump refers."""
    create(bare, kind, tmp_path)
    dump = [PG_HOME / "bin/pg_dump", "--clean", f"--dbname={db.info.dsn} options=-ccoldfront.dump_cold_rows={cold_rows}", "-f", tmp_path / "dump"]
    subprocess.run(dump, check=True)
    restore = [PG_HOME / "bin/psql", "-Xq", "-vON_ERROR_STOP=1", db.info.dsn, "-c", "SET coldfront.recovery_window = 0", "-f", tmp_path / "dump"]
    subprocess.run(restore, check=True, stdout=subprocess.DEVNULL)
    assert db.execute("SELECT id FROM t").fetchall() == [(1,)] and errors(db) == []


@pytest.mark.slow
@pytest.mark.postgres(18, "DROP EXPRESSION on more than one level of partitions", cases=["tiered"])
@pytest.mark.parametrize("user", ["superuser", "owner"])
@pytest.mark.parametrize("mode", ["real", "tiered", "rows"])
def test_the_twin_scripts_for_ddl(db: psycopg.Connection, mode: str, user: str) -> None:
    variables = {"TWIN_DSN": "", "PGHOST": db.info.host, "PGPORT": str(db.info.port), "PGUSER": db.info.user, "PGDATABASE": db.info.dbname}
    command = [sys.executable, REPO / "tests/twin/after_dump.py", mode, user, PREAMBLE]
    subprocess.run(command, env=os.environ | variables | {"PG_BIN": str(PG_HOME / "bin")}, check=True)
    assert db.execute("SELECT * FROM coldfront.check()").fetchall() == []


def test_no_ordinary_role_takes_the_name_of_what_a_restore_has_left(bare: Bare, db: psycopg.Connection) -> None:
    db.execute(f"CREATE SCHEMA s; GRANT CREATE, USAGE ON SCHEMA s TO app; GRANT CREATE ON DATABASE {db.info.dbname} TO app")
    db.execute("CREATE TABLE s.t USING iceberg AS SELECT 1 AS id")
    with after_a_dump(bare, "coldfront", application_name="pg_restore") as session:
        session.execute("DROP TABLE s.t")
    with bare.connect(user="app") as other:
        other.execute("CREATE SCHEMA mine; CREATE VIEW mine.t AS SELECT 0 AS id; CREATE VIEW s.v AS SELECT 0 AS id")
        other.execute("CREATE TYPE s.pair AS (id int); CREATE TABLE s.h (id int CONSTRAINT key UNIQUE)")
        for statement in "ALTER TYPE s.pair RENAME TO t", "ALTER TABLE s.h RENAME CONSTRAINT key TO t":
            fails(other, statement, "42P07")
        for statement in "CREATE VIEW s.t AS SELECT 0 AS id", "CREATE TABLE s.t ()", "ALTER VIEW s.v RENAME TO t", "ALTER VIEW mine.t SET SCHEMA s":
            fails(other, statement, "42P07")
        db.execute("DROP SCHEMA s CASCADE")
        db.execute(fails(other, "ALTER SCHEMA mine RENAME TO s", "42P07").diag.message_hint.partition(" run ")[2].rstrip("."))
        other.execute("ALTER SCHEMA mine RENAME TO s; DROP SCHEMA s CASCADE")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["_t", "_t_cold"])
def test_tiering_does_not_take_the_name_of_what_a_restore_has_left(bare: Bare, db: psycopg.Connection, name: str, tmp_path: Path) -> None:
    db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT 1 AS id, now() AS ts")
    with after_a_dump(bare, "coldfront", application_name="pg_restore") as session:
        session.execute(f"DROP TABLE public.{name}")
    with bare.connect(user="app") as owner:
        owner.execute(f"{TABLES['partitions']}; CALL coldfront.tier_table('t', hot_period => '30 days', method => 'partitions')")
    with db.transaction(force_rollback=True):
        refusal = fails(db, "SELECT coldfront._tier_prepare('public', 't'), coldfront._tier_convert('public', 't')", "42P07")
    db.execute(refusal.diag.message_hint.partition(" run ")[2].rstrip("."))
    Archiver(bare, tmp_path).run("public.t")


@pytest.mark.slow
def test_the_rules_of_the_hot_tier_cover_the_cold_rows(bare: Bare, db: psycopg.Connection, tmp_path: Path) -> None:
    create(bare, "partitions", tmp_path)
    db.execute("INSERT INTO t VALUES (NULL, '2020-01-03')")
    with after_a_dump(bare, "app") as session:
        fails(session, "ALTER TABLE public._t ALTER id SET NOT NULL", "23502")
        session.execute("ALTER TABLE public._t ADD CONSTRAINT large CHECK (id > 3) NOT VALID")
        fails(session, "ALTER TABLE public._t VALIDATE CONSTRAINT large", "23514")
    db.execute("ALTER TABLE t DROP CONSTRAINT large")


@pytest.mark.slow
def test_a_change_of_the_configuration_is_checked(bare: Bare, db: psycopg.Connection, tmp_path: Path) -> None:
    create(bare, "partitions", tmp_path)
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name) VALUES ('public', 't') ON CONFLICT DO NOTHING")
    with after_a_dump(bare, "coldfront") as session:
        fails(session, "UPDATE coldfront.partition_config SET retention_period = '1 day' WHERE table_name = 't'", "22023")
        fails(session, "UPDATE coldfront.maintenance_config SET compact_schedule = 'often' WHERE table_name = 't'", "22023")
