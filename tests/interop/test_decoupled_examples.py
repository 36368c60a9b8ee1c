"""The examples of decoupled mode for ColdFront on pg_duckdb run unchanged, on one server and in a mesh."""

from __future__ import annotations

import os
from collections.abc import Iterator

import psycopg
import pytest
from conftest import SCRATCH
from mesh import Mesh
from probe import fails
from stack import wait_until

pytestmark = pytest.mark.coldfront

Sessions = tuple[psycopg.Connection, psycopg.Connection]
CREATE = """SELECT coldfront.create_iceberg_table(
    'public', 'events',
    '[
      {"name":"id", "type":"bigint"},
      {"name":"ts", "type":"timestamptz"},
      {"name":"status", "type":"text"},
      {"name":"data", "type":"jsonb"}
    ]'::jsonb,
    '{month(ts)}'
)"""
RELEASE = "SELECT coldfront.release_iceberg_table('public', 'orders')"


@pytest.fixture(scope="module", params=["server", "mesh"])
def sessions(request: pytest.FixtureRequest) -> Iterator[Sessions]:
    """The session that runs the examples, and another one, which is on the other server of a mesh."""
    if request.param == "server":
        stack = request.getfixturevalue("own_stack")
        with stack.connect() as db, stack.connect() as other:
            yield db, other
    else:
        with Mesh(SCRATCH / f"decoupled-examples-{os.getpid()}", 2) as mesh, mesh.connect(0) as db, mesh.connect(1) as other:
            for session in db, other:
                session.execute("SELECT coldfront.ensure_replicated()")
            yield db, other


def all_see(sessions: Sessions, query: str, expected: list[tuple]) -> None:
    db, other = sessions
    assert db.execute(query).fetchall() == expected
    wait_until(f"{expected} from {query}", lambda: other.execute(query).fetchall() == expected)


def kind_of(table: str) -> str:
    return f"SELECT relkind FROM pg_class WHERE (relnamespace, relname) = ('public'::regnamespace, '{table}')"


@pytest.mark.slow(keep=["server"])
def test_a_created_table(sessions: Sessions) -> None:
    db, other = sessions
    db.execute(CREATE)
    all_see(sessions, kind_of("events"), [("r",)])
    select = "SELECT id, status, data->>'k' FROM events WHERE id = 1"
    db.execute("""INSERT INTO events VALUES (1, now(), 'ok', '{"k":1}')""")
    all_see(sessions, select, [(1, "ok", "1")])
    db.execute("UPDATE events SET status = 'done' WHERE id = 1")
    all_see(sessions, select, [(1, "done", "1")])
    db.execute("DELETE FROM events WHERE id = 1")
    all_see(sessions, select, [])

    db.execute("CREATE TEMP TABLE source AS SELECT generate_series(2, 3) AS id")
    db.execute("INSERT INTO events SELECT id, now(), 'selected' FROM source")
    other.execute("INSERT INTO events SELECT i, now(), 'generated' FROM generate_series(4, 4) AS i")
    db.execute("WITH added AS (INSERT INTO events VALUES (5, now(), 'nested')) SELECT 1")
    with db.cursor().copy("COPY events (id, ts, status) FROM STDIN") as copy:
        copy.write_row([6, "2020-01-01", "copied"])
    db.execute("""MERGE INTO events USING (SELECT id * 5 - 8 AS id FROM source) AS s ON events.id = s.id
                  WHEN MATCHED THEN UPDATE SET status = 'merged' WHEN NOT MATCHED THEN INSERT VALUES (s.id, now(), 'added')""")
    with db.transaction(force_rollback=True):
        db.execute("INSERT INTO events VALUES (8, now()); UPDATE events SET status = 'undone'")
        db.execute("SELECT duckdb.raw_query('DELETE FROM ice.public.events WHERE id = 2')")
        assert db.execute("SELECT count(*), min(id) FROM events WHERE status = 'undone'").fetchone() == (6, 3)
    expected = [(2, "merged"), (3, "selected"), (4, "generated"), (5, "nested"), (6, "copied"), (7, "added")]
    all_see(sessions, "SELECT id, status FROM events ORDER BY id", expected)

    for session in sessions:
        session.execute("SELECT coldfront.ensure_attached()")
        session.execute("SELECT duckdb.raw_query('SELECT status FROM ice.public.events WHERE id = 2')")
    all_see(sessions, "SELECT count(*) FROM iceberg_scan('ice.public.events') r WHERE r['status'] = 'merged'", [(1,)])
    all_see(sessions, "SELECT sum(r['id']::bigint) FROM duckdb.query('SELECT * FROM ice.public.events') AS t(r)", [(27,)])
    fails(db, "SELECT * FROM ice.public.events", "0A000")
    fails(db, "DROP VIEW events", "42809")

    db.execute("SELECT coldfront.drop_iceberg_table('public', 'events', true)")
    all_see(sessions, kind_of("events"), [])
    db.execute(CREATE)
    all_see(sessions, kind_of("events"), [("r",)])
    all_see(sessions, "TABLE events", [])
    db.execute("SELECT coldfront.drop_iceberg_table('public', 'events', false)")
    all_see(sessions, kind_of("events"), [])


def test_an_adopted_table(sessions: Sessions) -> None:
    db, other = sessions
    for statement in (
        'CREATE SCHEMA IF NOT EXISTS ice."lake"',
        "CREATE TABLE ice.lake.orders (id BIGINT, meta VARCHAR)",
        """INSERT INTO ice.lake.orders VALUES (1, '{"k":1}')""",
    ):
        db.execute("SELECT duckdb.raw_query(%s)", [statement])

    db.execute("SELECT coldfront.adopt_iceberg_table('public', 'orders', 'lake')")
    all_see(sessions, kind_of("orders"), [("v",)])
    all_see(sessions, "TABLE orders", [(1, '{"k":1}')])
    for session in sessions:
        assert fails(session, "DELETE FROM orders", "25006").diag.message_primary == 'coldfront: "public.orders" is adopted read-only'
        fails(session, "SELECT coldfront.adopt_iceberg_table('public', 'orders', 'lake')", "42710")
    fails(db, "DROP VIEW orders", "0A000")
    db.execute(RELEASE)
    all_see(sessions, kind_of("orders"), [])

    db.execute("""SELECT coldfront.adopt_iceberg_table('public', 'orders', 'lake', p_writable => true, p_types => '{"meta":"jsonb"}'::jsonb)""")
    all_see(sessions, kind_of("orders"), [("r",)])
    other.execute("""INSERT INTO orders VALUES (2, '{"k":2}')""")
    all_see(sessions, "SELECT id, meta->>'k' FROM orders ORDER BY id", [(1, "1"), (2, "2")])
    db.execute(RELEASE)
    all_see(sessions, kind_of("orders"), [])
    assert db.execute("SELECT count(*) FROM iceberg_scan('ice.lake.orders')").fetchone() == (2,)
