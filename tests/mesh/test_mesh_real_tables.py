"""Two servers share real tables: their keys hold across both, and their definitions follow each other."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import SCRATCH
from mesh import Mesh
from probe import create, fails
from stack import wait_until

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def mesh():
    settings = {"coldfront.drain_ms": "1h", "coldfront.commit_wait": "local", "max_prepared_transactions": "1"}
    with Mesh(SCRATCH / f"mesh-real-{os.getpid()}", 2, **settings) as mesh:
        for server in range(2):
            with mesh.connect(server) as db:
                db.execute("CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app")
                db.execute("CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.owner := current_user; RETURN NEW; END$$")
        yield mesh


@pytest.fixture
def servers(mesh):
    with mesh.connect(0) as first, mesh.connect(1) as second:
        yield first, second


def follows(first, second, table: str) -> None:
    """Waits until both servers have the same definition, and retries it as the background worker would."""
    describe = "SELECT coldfront._describe_relation(iceberg_table) FROM coldfront.tiered_views WHERE table_name = %s"

    def agree() -> bool:
        second.execute("SELECT coldfront._merge_relations()")
        return first.execute(describe, [table]).fetchall() == second.execute(describe, [table]).fetchall()

    wait_until(f"the definition of {table}", agree)


@pytest.mark.slow
def test_keys_hold_across_servers(mesh, servers):
    first, second = servers
    first.execute("CREATE TABLE counters (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text UNIQUE, n integer) USING iceberg")
    follows(first, second, "counters")

    def count(server: int) -> None:
        with mesh.connect(server) as db:
            for name in "abcabc":
                db.execute("INSERT INTO counters (name, n) VALUES (%s, 1) ON CONFLICT (name) DO UPDATE SET n = counters.n + 1", [name])

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(count, range(2)))
    for db, other, name in (first, second, "d"), (second, first, "e"):
        db.execute("INSERT INTO counters (name, n) VALUES (%s, 0)", [name])
        fails(other, f"INSERT INTO counters (name) VALUES ('{name}')", "23505")
    assert second.execute("SELECT name, n FROM counters ORDER BY 1").fetchall() == [("a", 4), ("b", 4), ("c", 4), ("d", 0), ("e", 0)]
    assert first.execute("SELECT id > 2e12 FROM counters WHERE name > 'c' ORDER BY name").fetchall() == [(False,), (True,)]


@pytest.mark.slow
def test_a_constraint_is_refused_while_it_could_miss_undrained_rows(servers):
    first, second = servers
    first.execute("CREATE TABLE checked (a integer, b integer) USING iceberg; ALTER TABLE checked ADD CONSTRAINT later CHECK (b > 0) NOT VALID")
    follows(first, second, "checked")
    second.execute("INSERT INTO checked VALUES (NULL, 1)")
    commands = ["ALTER a SET NOT NULL", "ADD CHECK (b > 1)", "ADD c integer NOT NULL", "ADD c integer DEFAULT 0 CHECK (c > b)"]
    for command in *commands, "VALIDATE CONSTRAINT later":
        assert "undrained rows" in str(fails(first, f"ALTER TABLE checked {command}", "55000"))
    first.execute("SELECT coldfront.set_write_path('checked', 'lake')")
    follows(first, second, "checked")
    for command in commands:
        fails(first, f"ALTER TABLE checked {command}", "23514" if "CHECK" in command else "23502")
    first.execute("ALTER TABLE checked ALTER b SET NOT NULL, VALIDATE CONSTRAINT later; SELECT coldfront.set_write_path('checked', 'wal')")
    follows(first, second, "checked")
    fails(second, "INSERT INTO checked VALUES (1, NULL)", "23502")


def test_a_rollback_and_a_prepared_transaction_leave_no_rows_behind(servers):
    first, second = servers
    first.execute("CREATE TABLE undone (a integer) USING iceberg; INSERT INTO undone VALUES (1); SELECT coldfront.drain('undone')")
    follows(first, second, "undone")
    second.execute("INSERT INTO undone VALUES (2)")
    first.execute("SELECT coldfront.rollback_table('undone', (SELECT snapshot_id FROM coldfront.snapshots('undone') WHERE is_current))")
    assert second.execute("TABLE undone").fetchall() == [(1,)]
    prepare = "BEGIN; SET LOCAL coldfront.commit_wait = {}; INSERT INTO undone VALUES (3); PREPARE TRANSACTION 'p'"
    fails(second, prepare.format("auto"), "0A000")
    second.execute(prepare.format("local"))
    second.execute("COMMIT PREPARED 'p'")


@pytest.mark.slow
def test_policies_triggers_and_columns_follow_and_undrained_rows_stay(servers):
    first, second = servers
    first.execute("SET ROLE app; CREATE TABLE notes (a integer, b integer, c text, owner name) USING iceberg; RESET ROLE")
    follows(first, second, "notes")
    second.execute("INSERT INTO notes VALUES (1, 2, 'dropped', 'nobody'); CREATE VIEW firsts AS SELECT a FROM notes")
    first.execute("""ALTER TABLE notes RENAME a TO x; ALTER TABLE notes RENAME b TO a; ALTER TABLE notes RENAME x TO b; ALTER TABLE notes DROP c;
        ALTER TABLE notes ADD c integer NOT NULL DEFAULT 3, ADD CHECK (c > 0) NOT VALID, ALTER a TYPE bigint; CREATE INDEX ON notes (c);
        CREATE TRIGGER stamp BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION stamp();
        CREATE POLICY own ON notes USING (owner = current_user); ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    follows(first, second, "notes")
    assert second.execute("SELECT b, a, c, (TABLE firsts) FROM notes").fetchall() == [(1, 2, 3, 1)]
    second.execute("SET ROLE app; INSERT INTO notes (b) VALUES (5)")
    assert second.execute("SELECT b, owner FROM notes").fetchall() == [(5, "app")]
    second.execute("RESET ROLE; DROP POLICY own ON notes")
    follows(second, first, "notes")
    assert first.execute("SELECT count(*) FROM pg_policy").fetchone() == (0,)


@pytest.mark.slow
def test_what_would_miss_the_rows_of_other_servers_is_refused(servers):
    first, second = servers
    first.execute("CREATE TABLE parent (id integer PRIMARY KEY); CREATE TABLE late (id integer) USING iceberg")
    follows(first, second, "late")
    for db in servers:
        db.execute("INSERT INTO late VALUES (1)")
    fails(first, "CREATE TABLE child (id integer REFERENCES parent) USING iceberg", "0A000")
    for change in "ADD PRIMARY KEY (id)", "ALTER id TYPE text":
        fails(first, f"ALTER TABLE late {change}", "55000")
    first.execute("SELECT coldfront.set_write_path('public', 'late', 'lake')")
    follows(first, second, "late")
    fails(first, "ALTER TABLE late ADD PRIMARY KEY (id)", "23505")
    first.execute("DELETE FROM late; INSERT INTO late VALUES (1); ALTER TABLE late ADD PRIMARY KEY (id), ALTER id TYPE text")
    follows(first, second, "late")
    fails(second, "INSERT INTO late VALUES ('1')", "23505")
    fails(second, "CREATE TABLE child (id text REFERENCES late)", "0A000")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("origin", ["created", "adopted"])
def test_the_table_of_a_function_is_a_real_table_on_the_other_server(servers, origin):
    first, second = servers
    if origin == "created":
        create(first, "public", origin, "id bigint, v text")
    else:
        first.execute("SELECT coldfront.raw_query('CREATE SCHEMA IF NOT EXISTS ice.outside')")
        first.execute("SELECT coldfront.raw_query('CREATE TABLE ice.outside.adopted (id BIGINT, v VARCHAR)')")
        first.execute("SELECT coldfront.adopt_iceberg_table('public', 'adopted', 'outside', p_writable => true)")
    first.execute(f"INSERT INTO {origin} VALUES (1, 'first')")
    follows(first, second, origin)
    form = """SELECT relkind, relreplident, t.write_path FROM coldfront.tiered_views AS v, coldfront._table(v) AS t, pg_class AS c
               WHERE v.table_name = %s AND c.oid = t.real_table AND c.oid = coldfront._view_of(v)"""
    assert [db.execute(form, [origin]).fetchall() for db in servers] == [[("r", "f", "lake")]] * 2
    first.execute(f"ALTER TABLE {origin} ADD PRIMARY KEY (id)")
    follows(first, second, origin)
    fails(second, f"INSERT INTO {origin} VALUES (1, 'again')", "23505")
    second.execute(f"INSERT INTO {origin} VALUES (1, 'second'), (2, 'new') ON CONFLICT (id) DO UPDATE SET v = excluded.v")
    wait_until("the rows", lambda: first.execute(f"TABLE {origin} ORDER BY id").fetchall() == [(1, "second"), (2, "new")])
