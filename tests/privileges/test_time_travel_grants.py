"""Only the owner, administrators and the roles that the owner names read past states."""

from __future__ import annotations

import itertools
import os
import re

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stored import pretend_release

pytestmark = pytest.mark.coldfront
NUMBERS = itertools.count(1)
DENIED = "42501"
GRANTS = "SELECT relation::text, grantee::text FROM coldfront.time_travel_grant ORDER BY 1, 2"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"time-travel-grants-{os.getpid()}") as server:
        with server.connect() as db:
            db.execute('CREATE ROLE owner LOGIN; CREATE ROLE team; CREATE ROLE "Clerk" IN ROLE team; CREATE ROLE admin IN ROLE coldfront_admin')
        yield server


def database(bare: Bare) -> psycopg.Connection:
    name = f"grants_{next(NUMBERS)}"
    with bare.connect() as admin:
        admin.execute(f"CREATE DATABASE {name}")
    db = bare.connect(dbname=name, options="-c search_path=public")
    db.execute("CREATE EXTENSION coldfront")
    return db


def create(db: psycopg.Connection, name: str = "t") -> str:
    """Creates a table whose only row has been deleted, and returns the call that reads that row."""
    db.execute(f"CREATE TABLE {name} (id int) USING iceberg; ALTER TABLE {name} OWNER TO owner; GRANT SELECT ON {name} TO PUBLIC")
    db.execute(f"INSERT INTO {name} VALUES (1)")
    db.execute("SELECT coldfront.drain(%s)", [name])
    (snapshot,) = db.execute("SELECT snapshot_id FROM coldfront.snapshots(%s)", [name]).fetchone()
    db.execute(f"DELETE FROM {name}")
    return f"coldfront.at_snapshot(NULL::{name}, {snapshot})"


def may_read(db: psycopg.Connection, role: str, past: str) -> bool:
    db.execute(f'SET ROLE "{role}"')
    try:
        return db.execute(f"SELECT id FROM {past}").fetchall() == [(1,)]
    except psycopg.errors.InsufficientPrivilege:
        return False
    finally:
        db.execute("RESET ROLE")


def test_every_route_needs_a_grant(bare):
    with database(bare) as db:
        past = create(db)
        db.execute(f"CREATE VIEW through AS SELECT * FROM {past}; GRANT SELECT ON through TO PUBLIC")
        db.execute(f"CREATE FUNCTION inlined() RETURNS SETOF t LANGUAGE sql STABLE AS 'SELECT * FROM {past}'")
        db.execute(f"PREPARE cached AS SELECT id FROM {past}; EXECUTE cached")
        queries = [
            *(f"SELECT id FROM {source}" for source in (past, f"{past} WITH ORDINALITY", "through", "inlined()", "coldfront.as_of(NULL::t, now())")),
            f"SELECT count(*) FROM {past}",
            f"SELECT max(id) FROM {past} AS p LEFT JOIN t USING (id)",
            f"SELECT ({past}).id",
            "EXECUTE cached",
        ]
        assert may_read(db, "owner", past) and may_read(db, "admin", past)
        db.execute('SET ROLE "Clerk"')
        hints = {fails(db, query, DENIED).diag.message_hint for query in queries}
        assert db.execute("SELECT count(*) FROM coldfront.snapshots('t')").fetchone() == (1,)
        (grant,) = (re.search("SELECT .*", hint).group() for hint in hints)
        for statement in (grant, "SELECT coldfront.restrict_time_travel(false)", "INSERT INTO coldfront.time_travel_grant VALUES ('t', '-')"):
            fails(db, statement, DENIED)
        assert db.execute("INSERT INTO coldfront.time_travel_grant VALUES ('-', '-')").rowcount == 0
        db.execute(f'SET ROLE owner; {grant} SET ROLE "Clerk"')
        assert [db.execute(query).fetchall() for query in queries] == [[(1,)]] * len(queries)
        db.execute("""SET ROLE owner; SELECT coldfront.revoke_time_travel('t', 'Clerk'); SET ROLE "Clerk" """)
        fails(db, "EXECUTE cached", DENIED)


@pytest.mark.slow
def test_a_grant_follows_its_table_and_its_role(bare):
    with database(bare) as db, database(bare) as restored:
        past, other = create(db), create(db, "other")
        fails(db, "SELECT coldfront.grant_time_travel('t', 'nobody')", "42704")
        fails(db, "SELECT coldfront.grant_time_travel('pg_class', 'team')", "42809")
        db.execute("CREATE ROLE temporary; SELECT coldfront.grant_time_travel('t', r) FROM unnest('{team, temporary}'::text[]) AS r")
        assert may_read(db, "Clerk", past) and may_read(db, "temporary", past) and not may_read(db, "Clerk", other)
        db.execute("DROP ROLE temporary; CREATE ROLE temporary; ALTER TABLE t RENAME TO renamed")
        past = past.replace("NULL::t", "NULL::renamed")
        assert may_read(db, "Clerk", past) and not may_read(db, "temporary", past)

        db.execute("SELECT coldfront.restrict_time_travel(false)")
        restored.execute("GRANT CREATE ON SCHEMA public TO owner")
        # Only an administrator can open all tables, and --clean meets the rows of an earlier restore.
        for role, options, expected in ("owner", ["--no-comments"], []), *[(bare.pg.user, ["--clean", "--if-exists"], [("-", "-")])] * 2:
            server = "-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", role
            dump = bare.pg.tool("pg_dump", *server, *options, db.info.dbname, timeout=120).stdout
            bare.pg.tool("psql", *server, "-v", "ON_ERROR_STOP=1", restored.info.dbname, input=dump, timeout=120)
            assert restored.execute(GRANTS).fetchall() == [*expected, ("renamed", "team")]
        db.execute("SELECT coldfront.restrict_time_travel(true)")

        db.execute("SELECT coldfront.grant_time_travel('other', 'public'); REVOKE SELECT ON renamed FROM PUBLIC")
        assert may_read(db, "temporary", other) and not may_read(db, "Clerk", past)
        db.execute("DROP TABLE renamed")
        assert db.execute(GRANTS).fetchall() == [("other", "-")]


def test_an_update_ends_time_travel_for_every_reader(bare):
    with database(bare) as db:
        db.execute("SELECT coldfront.restrict_time_travel(false)")
        pretend_release(db)
        db.execute("ALTER EXTENSION coldfront UPDATE")
        past, hints = create(db), []
        assert not may_read(db, "Clerk", past)
        db.execute("SELECT coldfront.restrict_time_travel(false)")
        db.add_notice_handler(lambda notice: hints.append(notice.message_hint))
        db.execute("SELECT coldfront.revoke_time_travel('t', 'Clerk')")
        assert may_read(db, "Clerk", past)
        db.execute(f"SET ROLE admin; {re.search('SELECT .*', hints[0]).group()} RESET ROLE")
        assert not may_read(db, "Clerk", past)


def test_drop_owned_takes_back_a_grant(bare):
    with database(bare) as db:
        past = create(db)
        db.execute("CREATE ROLE leaver; SELECT coldfront.grant_time_travel('t', r) FROM unnest('{team, leaver}'::text[]) AS r")
        db.execute("DROP OWNED BY leaver")
        assert may_read(db, "Clerk", past) and not may_read(db, "leaver", past)
