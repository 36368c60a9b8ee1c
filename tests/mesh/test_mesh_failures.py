"""Members of a mesh fail over, lose slots, are copied, rebuilt and cut off. Every writer finishes, and the mesh either
repairs itself or names a remedy that works. The tests share three servers, and each leaves them connected.
"""

from __future__ import annotations

import os
import signal
from contextlib import closing
from types import SimpleNamespace

import psycopg
import pytest
from archive import Archiver, make
from conftest import SCRATCH
from mesh import Mesh
from network import SUBNET, Network, inside
from probe import Running, fails
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]
SERVERS = range(3)
SHORT_WINDOW = "SET coldfront.peer_alive_window_ms = '2s'"


class JoinedOnce(Mesh):
    def join(self) -> None:
        self.join_all(1, 0)
        self.join_all(2, 1)
        self.settle()


@pytest.fixture(scope="module")
def mesh(request):
    failed = request.session.testsfailed
    # Without these timeouts, PostgreSQL never closes a dead replication connection.
    with JoinedOnce(SCRATCH / f"mesh-failures-{os.getpid()}", len(SERVERS), wal_sender_timeout="0", wal_receiver_timeout="0") as mesh:
        yield mesh
        mesh.stack.keep = request.session.testsfailed > failed


def run(mesh: Mesh, server: int, sql: str, *params) -> list[tuple]:
    with mesh.connect(server, options="-c statement_timeout=120s") as db:
        cursor = db.execute(sql, params or None)
        return cursor.fetchall() if cursor.description else []


def findings(db: psycopg.Connection) -> list[tuple[str, str]]:
    return db.execute("SELECT problem, remedy FROM coldfront.check() WHERE part = 'mesh'").fetchall()


def remedy_of(db: psycopg.Connection, problem: str) -> str:
    return wait_until(f"check() to report that {problem}", lambda: [remedy for found, remedy in findings(db) if problem in found])[0]


def await_trouble_with(mesh: Mesh, server: int, peer: str) -> str:
    """Returns a server's trouble with a peer, once it has none with any other. A short window can expire for a slow peer too."""
    with mesh.connect(server) as db:
        return wait_until(f"trouble with {peer} alone", lambda: (found := dict(mesh.troubles(db))).keys() == {peer} and found[peer])


def arrives(mesh: Mesh, table: str, servers=SERVERS) -> None:
    for server in servers:
        wait_until(f"{table} to appear", lambda server=server: run(mesh, server, "SELECT to_regclass(%s)", table)[0][0], tail=mesh.servers[server].log)


@pytest.fixture
def table(mesh, request) -> str:
    name = request.node.name.removeprefix("test_")[:30]
    run(mesh, 0, f"CREATE TABLE {name} (id bigserial, server int) USING iceberg; SELECT coldfront.set_write_path('public', '{name}', 'lake')")
    arrives(mesh, name)
    return name


def assert_locks_work(mesh: Mesh, table: str) -> None:
    """Each server's writer keeps that of the next server waiting, and no ID repeats."""
    mesh.settle()
    for server in SERVERS:
        with mesh.connect(server) as holder, mesh.connect((server + 1) % 3) as waiter:
            assert findings(holder) == []
            with holder.transaction():
                holder.execute(f"INSERT INTO {table} (server) VALUES (%s)", [server])
                waiter.execute("SET lock_timeout = '100ms'")
                fails(waiter, f"DELETE FROM {table}", "55P03")
    assert run(mesh, 0, f"SELECT count(*) = count(DISTINCT id) FROM {table}") == [(True,)]


@pytest.mark.slow
def test_a_writer_waits_only_for_a_peer_that_responds(mesh, table):
    with mesh.connect(0) as holder, mesh.connect(1) as waiter, mesh.connect(1) as watcher:
        with holder.transaction():
            holder.execute(f"INSERT INTO {table} (server) VALUES (0)")
            waiting = Running(waiter, f"INSERT INTO {table} (server) VALUES (1)")
            beats, latest = set(), "SELECT xmin::text FROM coldfront.claim_acks WHERE node = -1"
            wait_until("two heartbeats", lambda: beats.update(watcher.execute(latest)) or len(beats) > 1)
            assert waiting.ended is None
        waiting.works()
        # Both streams to the third server stay up, but it cannot respond.
        run(mesh, 2, "ALTER TABLE coldfront.claims DISABLE TRIGGER on_claim_apply")
        try:
            waiter.execute(f"{SHORT_WINDOW}; INSERT INTO {table} (server) VALUES (1)")
            assert await_trouble_with(mesh, 1, "server3") == "it does not respond"
        finally:
            run(mesh, 2, "ALTER TABLE coldfront.claims ENABLE REPLICA TRIGGER on_claim_apply")
        waiter.execute(f"INSERT INTO {table} (server) VALUES (1)")
    assert_locks_work(mesh, table)


@pytest.mark.slow
def test_failover_that_loses_wal(mesh, table):
    """The peers have read beyond the standby's WAL, which also lacks a definition, a commit and the advance of a sequence."""
    run(mesh, 1, f"INSERT INTO {table} (server) VALUES (1)")
    standby = mesh.copy(1, "-R")
    run(mesh, 1, "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal() FROM generate_series(1, 3)")
    run(mesh, 1, f"INSERT INTO {table} (server) SELECT 1 FROM generate_series(1, 100)")
    run(mesh, 0, "CREATE TABLE missed (id int) USING iceberg")
    arrives(mesh, "missed")
    with closing(mesh.connect(1, autocommit=False)) as lost, mesh.connect(0) as healthy:
        lost.execute(f"INSERT INTO {table} (server) VALUES (-1)")
        waiting = Running(healthy, f"INSERT INTO {table} (server) VALUES (0)")
        former = mesh.fail_over(1, standby)
        waiting.works(120)
    arrives(mesh, "missed")
    with mesh.connect(1) as db:
        fails(db, f"INSERT INTO {table} (server) VALUES (1)", "55000")
        [(remedy,)] = db.execute("SELECT remedy FROM coldfront.check() WHERE problem LIKE '%commits that this database lacks%'")
        db.execute(remedy)
    assert_locks_work(mesh, table)
    assert run(mesh, 2, f"SELECT count(*), min(server) FROM {table}") == [(105, 0)]

    former.start()
    with former.connect() as db:
        wait_until("the former primary to disconnect", lambda: len([1 for problem, _ in findings(db) if "former primary" in problem]) == 2)
        assert db.execute("SELECT count(*) FROM pg_replication_slots").fetchone() == (0,)
    former.kill()
    mesh.settle()


@pytest.mark.slow
def test_failover_to_another_address(mesh, table):
    standby, former = mesh.copy(2, "-R"), mesh.servers[2]
    former.kill()
    standby.start()
    mesh.servers[2] = standby
    with standby.connect() as db:
        db.execute("SELECT pg_promote()")
        assert "mesh_join_all" in remedy_of(db, "does not reach this server")
    mesh.join_all(2, 0)
    assert_locks_work(mesh, table)


@pytest.mark.slow
def test_the_mesh_recovers_from_an_invalidated_slot(mesh, table):
    mesh.lose_slot(0, 1)
    try:
        run(mesh, 0, f"{SHORT_WINDOW}; CREATE TABLE meanwhile (id int) USING iceberg")
        # The checkpoint can invalidate the third server's slot too, which that server then replaces.
        await_trouble_with(mesh, 0, "server2")
    finally:
        mesh.servers[1].start()
    run(mesh, 1, "CREATE TABLE afterwards (id int) USING iceberg")
    for name in (table, "meanwhile", "afterwards"):
        arrives(mesh, name)
    assert_locks_work(mesh, table)


@pytest.mark.slow
def test_a_copy_leaves_the_member_alone(mesh, table):
    """The copy starts while the member is down, so its subscriptions find their slots free."""
    copy = mesh.copy(1)
    mesh.servers[1].stop(signal.SIGQUIT)
    run(mesh, 0, f"{SHORT_WINDOW}; CREATE TABLE taken (id int) USING iceberg")
    copy.start()
    with copy.connect() as db:
        assert "coldfront.mesh_leave()" in remedy_of(db, "is a copy")
        mesh.servers[1].start()
        arrives(mesh, "taken")
        arrives(mesh, table)
        own = ["copy", f"host=127.0.0.1 port={copy.port} dbname=coldfront user=coldfront"]
        assert "coldfront.node is 2" in str(fails(db, "SELECT coldfront.mesh_join_all(%s, %s, %s, %s)", "55000", params=[*mesh.names()[0], *own]))
        independence = f"SELECT coldfront.make_independent('public', '{table}')"
        assert independence in fails(db, f"TRUNCATE {table}", "55000").diag.message_hint
        assert "SELECT coldfront.mesh_leave()" in fails(db, independence, "55000").diag.message_hint
        db.execute("SELECT coldfront.set_storage_secret('other', 'keys', %s)", [mesh.stack.weed.s3_endpoint])
        db.execute("SELECT coldfront.mesh_leave()")
        assert findings(db) == []
        db.execute("SET coldfront.node = 4")
        assert "copies of each other" in str(fails(db, "SELECT coldfront.mesh_join(%s, %s)", "55000", params=mesh.names()[1]))
        mesh.stack.give_secrets(db)
        db.execute(independence)
        db.execute(f"TRUNCATE {table}")
    copy.kill()
    assert_locks_work(mesh, table)


@pytest.mark.slow
def test_rebuilt_server_rejoins_the_mesh(mesh, table, tmp_path):
    with mesh.connect(2) as db:
        db.execute(f"INSERT INTO {table} (server) VALUES (2), (2)")
        db.execute(f"DELETE FROM {table} WHERE id = 3000000000001")
        make(db, "public", "events", [-3, -2, 0], rows=5)
    archiver = Archiver(SimpleNamespace(pg=mesh.servers[2]), tmp_path)
    archiver.call("register", "--table", "public.events", "--hot-period", "1 month", "--premake", "0")
    archiver.run("public.events")
    wait_until("the cold rows", lambda: run(mesh, 0, "SELECT count(*) FROM events") == [(10,)])
    with mesh.connect(0) as db:
        assert "mesh_leave" in fails(db, "SELECT coldfront.take_over('public', 'events')", "55000").diag.message_hint
        mesh.rebuild(2)
        assert "mesh_join_all" in remedy_of(db, "has not joined this server")
        db.execute(f"INSERT INTO {table} (server) VALUES (0)")
    mesh.join_all(2, 0)
    with mesh.connect(2) as db:
        assert db.execute(f"INSERT INTO {table} (server) VALUES (2) RETURNING id > 3000000000001").fetchone() == (True,)
        assert "take_over" in fails(db, "DELETE FROM events", "25006").diag.message_hint
    with mesh.connect(0) as db:
        db.execute(remedy_of(db, "tiered table of a former server 3").partition(" run ")[2])
    for server in SERVERS:
        wait_until("the table to be writable", lambda server=server: run(mesh, server, "INSERT INTO events (id, ts) VALUES (0, now()) RETURNING 1"))
    assert run(mesh, 1, "SELECT count(*) FROM events") == [(13,)]
    assert [run(mesh, server, "SELECT relkind FROM pg_class WHERE oid = 'events'::regclass") for server in SERVERS] == [[("r",)]] * len(SERVERS)
    run(mesh, 2, "DROP TABLE events")
    assert_locks_work(mesh, table)


@pytest.mark.slow
def test_joining_is_refused_before_it_changes_anything(mesh, table):
    join, (first, second, third) = "SELECT coldfront.mesh_join_all(%s, %s, %s, %s)", mesh.names()
    with mesh.connect(2) as db:
        db.execute("SELECT coldfront.mesh_leave()")
        fails(db, join, "22023", params=[*first, third[0], first[1]])
        assert "already named" in str(fails(db, join, "08001", params=[*first, second[0], third[1]]))
        with db.transaction(force_rollback=True):
            db.execute("SELECT pg_current_xact_id()")
            fails(db, join, "25001", params=[*first, *third])
        family = mesh.pause(1)
        try:
            db.execute(SHORT_WINDOW)
            assert "mesh_leave('server2')" in fails(db, join, "08001", params=[*first, *third]).diag.message_hint
        finally:
            mesh.resume(family)
            db.execute("RESET ALL")
        assert db.execute("SELECT (SELECT count(*) FROM pg_subscription), count(*) FROM pg_replication_slots").fetchone() == (0, 0)
        assert run(mesh, 0, "SELECT count(*) FROM pg_replication_slots") == [(1,)]
        for _ in range(2):
            db.execute(join, [*first, *third])
    assert_locks_work(mesh, table)


def test_a_member_follows_a_take_over_while_its_table_is_in_use(mesh, table):
    (reference,) = run(mesh, 0, "SELECT iceberg_table FROM coldfront.tiered_views WHERE table_name = %s", table)[0]
    with mesh.connect(1) as reader, reader.transaction():
        reader.execute(f"TABLE {table}")
        run(mesh, 0, "SELECT coldfront.take_over('public', %s)", table)
        token = run(mesh, 0, "SELECT coldfront._last_token(%s)", reference)
        wait_until("the new token", lambda: run(mesh, 1, "SELECT coldfront._last_token(%s)", reference) == token)
        assert run(mesh, 1, "SELECT coldfront._require_lake_owner(%s)", reference) == token


@pytest.mark.slow
@pytest.mark.privileged
@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
def test_network_partition_is_reported_and_loses_no_row(mesh, table, monkeypatch):
    """This is the last test, because it moves each server to a network namespace. All of them still reach the lake."""
    try:
        network = Network(len(SERVERS), [mesh.stack.weed.ports["s3"], mesh.stack.weed.ports["iceberg"]])
    except PermissionError as error:
        pytest.skip(f"this machine does not let us create network namespaces: {error}")
    with closing(network):
        for at, server in enumerate(mesh.servers):
            server.stop()
            server.settings["listen_addresses"] = "*"
            with open(server.data / "pg_hba.conf", "a") as rules:
                rules.write(f"host all all {SUBNET} trust\n")
            with inside(network.hosts[at]):
                server.start()
        names = [(name, dsn.replace("127.0.0.1", network.address(at))) for at, (name, dsn) in enumerate(mesh.names())]
        monkeypatch.setattr(mesh, "names", lambda: names)
        monkeypatch.setattr(mesh, "connect", lambda server, **more: mesh.servers[server].connect(host=str(mesh.stack.run_dir), **more))
        Mesh.join(mesh)
        with mesh.connect(0, autocommit=False) as holder:
            holder.execute(f"INSERT INTO {table} (server) VALUES (-1)")
            network.cut_off(0)
            run(mesh, 1, f"{SHORT_WINDOW}; INSERT INTO {table} (server) VALUES (1)")
            run(mesh, 1, f"{SHORT_WINDOW}; CREATE TABLE apart (id int) USING iceberg")
            with pytest.raises(psycopg.errors.SerializationFailure):
                holder.commit()
        run(mesh, 0, f"{SHORT_WINDOW}; INSERT INTO {table} (server) VALUES (0)")
        assert len(run(mesh, 0, "SELECT name FROM coldfront.mesh_status() WHERE trouble IS NOT NULL")) == 2
        network.connect(0)
        arrives(mesh, "apart")
        assert_locks_work(mesh, table)
        assert run(mesh, 2, f"SELECT count(*), min(server) FROM {table}") == [(5, 0)]
