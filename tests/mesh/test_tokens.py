"""Every server honors every watermark: mesh peers, their standbys, and servers that only share the lake.

Periodic drains are off and cached metadata lasts ten minutes, so a read finds a row only because of its watermark.
The failover at the end changes the servers for good.
"""

from __future__ import annotations

import itertools
import os
import sys
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg
import pytest
from catalog_proxy import CatalogProxy, publication_of
from conftest import SCRATCH
from mesh import Mesh
from probe import Running, create, fails, within
from stack import REPO, Postgres, wait_until

sys.path.insert(0, str(REPO / "ops/routing"))

from router import Router  # noqa: E402

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"coldfront.drain_ms": "0", "coldfront.head_refresh_ms": "10min", "coldfront.watermark_timeout_ms": "60s", "max_prepared_transactions": "2"}
SETTINGS["coldfront.commit_wait"] = "local"
EPOCH = 10**12
NAMES = itertools.count(1)


@dataclass
class Servers:
    mesh: Mesh
    # The two members, and a standby of each.
    a: Postgres
    b: Postgres
    heir: Postgres
    b_standby: Postgres

    def outsider(self) -> psycopg.Connection:
        """A database that is in no mesh."""
        return self.b.connect(dbname="outside")

    def table(self, path: str = "wal") -> str:
        """Creates a table that the application's role may use, and lets all readers cache its empty state."""
        name = f"t{next(NAMES)}"
        with self.a.connect() as db, self.outsider() as outsider:
            with db.transaction():
                create(db, "public", name, "id int")
                db.execute(f"SELECT coldfront.set_write_path('public', '{name}', '{path}'); GRANT ALL ON {name} TO app")
            outsider.execute("SELECT coldfront.adopt_iceberg_table('public', %s, 'public')", [name])
            assert ids(outsider, name) == []
        for server in (self.b, self.b_standby):
            with server.connect(user="app") as db:
                wait_until(f"{name} to arrive", lambda db=db: ids(db, name) == [])
        return name


def dsn(user: str, *servers: Postgres) -> str:
    hosts, ports = ",".join("127.0.0.1" for _ in servers), ",".join(str(server.port) for server in servers)
    return f"host={hosts} port={ports} dbname={servers[0].dbname} user={user} connect_timeout=60"


@pytest.fixture(scope="module")
def servers(request):
    failed = request.session.testsfailed
    with Mesh(SCRATCH / f"marks-{os.getpid()}", 2, **SETTINGS) as mesh:
        for number in (0, 1):
            with mesh.connect(number) as db:
                db.execute("CREATE ROLE app LOGIN")
        made = Servers(mesh, *mesh.servers, *(server.base_backup("standby", "-R", "--no-sync") for server in mesh.servers))
        with mesh.connect(1) as db:
            db.execute("SELECT coldfront.mesh_join('server1', %s)", [dsn(made.a.user, made.a, made.heir) + " target_session_attrs=primary"])
            db.execute("CREATE DATABASE outside")
        with made.outsider() as db:
            db.execute("CREATE EXTENSION coldfront; ALTER DATABASE outside SET search_path = public")
            mesh.stack.give_secrets(db)
        try:
            loopback = made.a.settings["coldfront.loopback_dsn"].replace(f"port={made.a.port}", f"port={made.heir.port}")
            made.heir.settings.update({"cluster_name": "heir", "coldfront.loopback_dsn": loopback})
            made.heir.start()
            made.b_standby.start()
            yield made
            mesh.stack.keep = request.session.testsfailed > failed
        finally:
            made.heir.kill()
            made.b_standby.kill()


@pytest.fixture
def a(servers):
    with servers.a.connect(user="app") as db:
        yield db


@pytest.fixture
def b(servers):
    with servers.b.connect(user="app") as db:
        yield db


@pytest.fixture
def admin(servers):
    with servers.a.connect() as db:
        yield db


def value(db: psycopg.Connection, sql: str) -> object:
    return db.execute(sql).fetchone()[0]


def ids(db: psycopg.Connection, table: str, token: str | None = None) -> list[int]:
    with db.transaction():
        if token:
            db.execute("SELECT coldfront.at_least(%s)", [token])
        return [number for (number,) in db.execute(f"SELECT id FROM {table} ORDER BY id")]


def written(db: psycopg.Connection, *statements: str) -> str:
    for statement in statements:
        db.execute(statement)
    return value(db, "SELECT coldfront.last_watermark()")


def times_out(db: psycopg.Connection, token: str) -> str:
    with within(10, "the timeout"):
        return fails(db, f"SET LOCAL coldfront.watermark_timeout_ms = 200; SELECT coldfront.at_least('{token}')", "57014").diag.message_detail


@contextmanager
def replay_paused(standby: Postgres):
    with standby.connect() as db:
        db.execute("SELECT pg_wal_replay_pause()")
        wait_until("replay to pause", lambda: value(db, "SELECT pg_get_wal_replay_pause_state() = 'paused'"))
        try:
            yield
        finally:
            db.execute("SELECT pg_wal_replay_resume()")


@pytest.mark.slow
def test_a_peer_and_its_standby_ask_for_a_drain(servers, a, b):
    t = servers.table()
    token = written(a, f"INSERT INTO {t} VALUES (1)")
    assert token.endswith("-wal") and ids(b, t) == []
    assert ids(b, t, token) == [1]
    with servers.b_standby.connect(user="app") as standby:
        assert ids(standby, t, written(a, f"INSERT INTO {t} VALUES (2)")) == [1, 2]
    with servers.b.connect(user="app", options=f"-c coldfront.min_watermark={written(a, f'INSERT INTO {t} VALUES (3)')}") as db:
        assert value(db, f"SELECT count(*) FROM {t}") == 3
    with servers.b.connect(user="app", options=f"-c coldfront.min_watermark={written(a, f'INSERT INTO {t} VALUES (4)')}") as db:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert value(db, f"SELECT count(*) FROM {t}") == 4
    b.execute(f"SET coldfront.min_watermark = '{written(a, f'INSERT INTO {t} VALUES (5)')}'")
    assert b.execute(f"DELETE FROM {t}").rowcount == 5


def test_a_transaction_snapshot_is_taken_after_the_wait(servers, a, b):
    """A snapshot that misses a commit of its own server also misses the later ones of other servers."""
    t = servers.table("lake")
    with servers.b.connect() as early, servers.b.connect() as other:
        early.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        other.execute(f"INSERT INTO {t} VALUES (1)")
        token = written(a, f"INSERT INTO {t} VALUES (2)")
        fails(early, f"SELECT coldfront.at_least('{token}')", "40001")
        early.execute("ROLLBACK")
        b.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL coldfront.min_watermark = '{token}'")
        other.execute(f"INSERT INTO {t} VALUES (3)")
        assert ids(b, t) == [1, 2, 3]


def test_a_lagging_standby_of_a_peer_waits_for_its_own_primary(servers, a, b):
    t = servers.table()
    with servers.b_standby.connect(user="app") as standby:
        with replay_paused(servers.b_standby):
            b.execute(f"INSERT INTO {t} VALUES (1)")
            b.execute(f"SELECT coldfront.table_watermark('{t}')")
            token = written(a, "SET coldfront.commit_wait = 'lake'", f"INSERT INTO {t} VALUES (2)")
            assert "lacks an earlier commit" in times_out(standby, token)
            number = value(a, f"SELECT coldfront.table_watermark('{t}')")
            fails(standby, f"SET LOCAL coldfront.watermark_timeout_ms = 50; SELECT coldfront.at_least('{t}', {number})", "57014")
        assert ids(standby, t, token) == [1, 2]


def test_a_server_outside_the_mesh_waits_for_the_drain_that_has_the_rows(servers, a, admin):
    t = servers.table()
    with servers.outsider() as outsider, servers.a.connect() as slow:
        slow.execute(f"BEGIN; INSERT INTO {t} VALUES (1)")
        first = written(a, f"INSERT INTO {t} VALUES (2)")
        assert "on its own schedule" in times_out(outsider, first)
        admin.execute(f"SELECT coldfront.drain('{t}')")
        late = written(slow, "COMMIT")
        assert ids(outsider, t, first) == [2]
        times_out(outsider, late)
        reading = Running(outsider, t, lambda db, table: ids(db, table, f"{first},{late}"))
        admin.execute(f"SELECT coldfront.drain('{t}')")
        assert reading.works() == [1, 2]


@pytest.mark.slow
def test_undrained_rows_do_not_spoil_later_tokens(servers, a, b):
    t, u, on_lake = servers.table(), servers.table(), servers.table("lake")
    with servers.outsider() as outsider:
        assert ids(outsider, on_lake, written(a, f"INSERT INTO {t} VALUES (1)", f"INSERT INTO {on_lake} VALUES (1)")) == [1]
        # In a mesh, the COMMIT of an UPDATE drains.
        assert ids(outsider, u, written(a, f"INSERT INTO {u} VALUES (1)", f"UPDATE {u} SET id = 2")) == [2]
    assert ids(b, t, written(a, f"INSERT INTO {u} VALUES (3)", "SELECT txid_current()")) == [1]


@pytest.mark.slow
def test_rows_that_never_reach_the_lake(servers, a, b):
    t = servers.table()
    assert ids(b, t, written(a, f"BEGIN; SAVEPOINT s; INSERT INTO {t} VALUES (1); ROLLBACK TO s; COMMIT")) == []
    token = written(a, f"INSERT INTO {t} VALUES (1)")
    with servers.a.connect() as other, servers.outsider() as outsider:
        other.execute(f"TRUNCATE {t}")
        assert ids(outsider, t, token) == []


def test_a_token_covers_a_prepared_transaction(servers, a, b):
    t = servers.table()
    a.execute(f"BEGIN; INSERT INTO {t} VALUES (1); PREPARE TRANSACTION 'p'")
    with servers.a.connect(user="app") as other:
        assert ids(b, t, written(other, "COMMIT PREPARED 'p'")) == [1]


def test_a_token_waits_for_a_new_table(servers, admin, b):
    with servers.b.connect() as db:
        # The peer cannot record the definition while this lock is held.
        db.execute("BEGIN; LOCK coldfront.mesh_relations IN EXCLUSIVE MODE")
        try:
            admin.execute("CREATE TABLE late (id int) USING iceberg")
            token = written(admin, "INSERT INTO late VALUES (1)")
            assert "has not arrived" in times_out(b, token)
        finally:
            db.execute("ROLLBACK")
        assert ids(db, "late", token) == [1]


@pytest.mark.slow
def test_a_commit_that_is_published_later(servers, admin, b):
    t = servers.table("lake")
    with CatalogProxy(servers.mesh.stack.weed.ports["iceberg"]) as proxy:
        proxy.reject(publication_of(t), 400)
        admin.execute(f"ALTER DATABASE {servers.a.dbname} SET coldfront.lakekeeper_endpoint = '{proxy.url}'")
        try:
            with servers.a.connect(user="app") as writer:
                token = written(writer, f"BEGIN; SELECT txid_current(); INSERT INTO {t} VALUES (1); COMMIT")
            assert "has not published" in times_out(b, token)
        finally:
            admin.execute(f"ALTER DATABASE {servers.a.dbname} RESET coldfront.lakekeeper_endpoint")
        assert ids(b, t, token) == [1]


def test_a_writer_that_hangs(servers, a, b):
    t = servers.table()
    drained = written(a, f"INSERT INTO {t} VALUES (1)")
    a.execute(f"SELECT coldfront.table_watermark('{t}')")
    undrained = written(a, f"INSERT INTO {t} VALUES (2)")
    family = servers.mesh.pause(0)
    try:
        assert ids(b, t, drained) == [1]
        assert "could not be asked" in times_out(b, undrained)
    finally:
        servers.mesh.resume(family)
    assert ids(b, t, undrained) == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize(("path", "other_path"), [("wal", "lake"), ("lake", "wal")])
def test_table_watermarks_and_epochs(servers, a, b, admin, path, other_path):
    t = servers.table(path)
    watermark = f"SELECT coldfront.table_watermark('{t}')"
    a.execute(f"INSERT INTO {t} VALUES (1)")
    first = value(a, watermark)
    with servers.outsider() as outsider, servers.b_standby.connect(user="app") as standby:
        for reader in (b, standby, outsider):
            reader.execute(f"SELECT coldfront.at_least('{t}', {first})")
            assert (ids(reader, t), value(reader, watermark)) == ([1], first)
        admin.execute(f"CREATE TABLE heap_{t} AS SELECT 1 AS id")
        assert value(a, watermark) == first < EPOCH
        token = written(a, f"INSERT INTO {t} VALUES (2)")
        admin.execute(f"BEGIN; SELECT coldfront.set_write_path('public', '{t}', '{other_path}'); ROLLBACK")
        admin.execute(f"SELECT coldfront.set_write_path('public', '{t}', '{other_path}')")
        assert [value(db, watermark) for db in (a, b, outsider)] == [EPOCH + first + 1] * 3
        outsider.execute(f"SELECT coldfront.at_least('{t}', {first})")
        assert ids(outsider, t, token) == [1, 2]
    admin.execute(f"TRUNCATE {t}; ALTER TABLE {t} ADD COLUMN v text")
    assert value(a, watermark) // EPOCH == 1
    fails(a, f"SET LOCAL coldfront.watermark_timeout_ms = 50; SELECT coldfront.at_least('{t}', {2 * EPOCH})", "57014")
    fails(a, f"SELECT coldfront.at_least('{t}', -1)", "22023")
    assert "at_least(relation, number)" in fails(a, f"SELECT coldfront.at_least('{first}')", "22023").diag.message_primary
    admin.execute(f"REVOKE ALL ON {t} FROM app")
    for call in (watermark, f"SELECT coldfront.at_least('{t}', 1)", "SELECT coldfront._request_drains('{}')"):
        fails(a, call, "42501")


@pytest.mark.slow
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_writes_and_reads_report_one_scale(servers, a, b, admin, path):
    t = servers.table(path)
    watermark, head, served = (f"SELECT coldfront.{name}('{t}')" for name in ("table_watermark", "table_head", "served_table_watermark"))
    assert value(b, served) is None
    a.execute(f"INSERT INTO {t} VALUES (1)")
    first = value(a, watermark)
    assert ids(a, t) == [1] and value(a, head) == value(a, served) == first
    assert ids(b, t) == [] and value(b, served) < first
    b.execute(f"SELECT coldfront.at_least('{t}', {value(a, head)})")
    assert ids(b, t) == [1] and value(b, head) == value(b, served) == first
    admin.execute(f"INSERT INTO {t} VALUES (2)")
    second = value(admin, watermark)
    admin.execute("SELECT coldfront.set_write_path('public', %s, %s)", [t, "lake" if path == "wal" else "wal"])
    assert value(a, served) == first < second < EPOCH < value(a, head)
    assert ids(a, t) == [1, 2] and value(a, served) == value(a, watermark)


@pytest.mark.slow
def test_a_mesh_keeps_what_it_has_acknowledged(servers, a, admin):
    t = servers.table()

    def reaches_lake(prefix: str = "") -> bool:
        before = value(admin, f"SELECT coldfront.table_watermark('{t}')")
        a.execute(f"{prefix} INSERT INTO {t} VALUES (1)")
        return value(admin, f"SELECT coldfront.table_head('{t}')") > before

    def set_standby(name: str) -> None:
        admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        admin.execute("SELECT pg_reload_conf()")
        wait_until("the reload", lambda: value(a, "SHOW synchronous_standby_names") == name)

    problems = "SELECT count(*) FROM coldfront.check() WHERE part = 'durability'"
    for db in a, admin:
        db.execute("SELECT set_config(name, boot_val, false) FROM pg_settings WHERE name = 'coldfront.commit_wait'")
    assert reaches_lake() and value(admin, problems) == 0
    assert not reaches_lake("SET LOCAL coldfront.commit_wait = 'local';")
    try:
        set_standby("heir")
        # The standby has the row, but a DELETE on another server would skip it.
        assert reaches_lake()
    finally:
        set_standby("")


@pytest.mark.slow
def test_check_reports_writes_that_only_one_server_has(servers, admin):
    servers.table()
    problems = "SELECT remedy FROM coldfront.check() WHERE part = 'durability'"
    admin.execute(value(admin, problems))
    assert admin.execute(problems).fetchall() == []
    admin.execute(f"ALTER DATABASE {servers.a.dbname} RESET coldfront.commit_wait")
    assert admin.execute(problems).fetchall()
    with admin.transaction(force_rollback=True):
        admin.execute(f"ALTER ROLE {servers.a.user} SET coldfront.commit_wait = 'lake'")
        assert admin.execute(problems).fetchall(), "the application's role does not wait"
        admin.execute("ALTER ROLE app SET coldfront.commit_wait = 'lake'")
        assert admin.execute(problems).fetchall() == []


def test_a_transaction_does_not_wait_for_a_drain_that_it_blocks(servers, a, b):
    t = servers.table()
    # A reader that had to wait for this row would repeat its request for a drain, and a late one would take the next row too.
    assert ids(b, t, written(a, f"BEGIN; SET LOCAL coldfront.commit_wait = 'lake'; INSERT INTO {t} VALUES (1); COMMIT")) == [1]
    token = written(a, f"INSERT INTO {t} VALUES (2)")
    with b.transaction(force_rollback=True):
        assert b.execute(f"UPDATE {t} SET id = 3").rowcount == 1
        fails(b, f"SELECT coldfront.at_least('{token}')", "25001")
    assert ids(b, t, token) == [1, 2]


@pytest.mark.slow
def test_a_hedged_read(servers):
    t = servers.table()
    router = Router(dsn("app", servers.heir, servers.b, servers.a), hedge_after_s=0.05)
    with servers.heir.connect(user="app") as db:
        wait_until("the standby to have the table", lambda: ids(db, t) == [])
    with replay_paused(servers.heir):
        assert router.write(t, f"INSERT INTO {t} VALUES (%s)", [1]).port == str(servers.b.port)
        router.dsn = dsn("app", servers.a, servers.b)
        router.write(t, f"INSERT INTO {t} VALUES (%s)", [2])
        router.dsn = dsn("app", servers.heir, servers.b)
        result = router.read(f"SELECT id FROM {t} ORDER BY id")
        assert (result.rows, result.server.port) == ([(1,), (2,)], str(servers.b.port))


@pytest.mark.slow
def test_tokens_and_acknowledged_writes_survive_the_loss_of_the_writer(servers, a, b, admin):
    waited, replicated, lost = servers.table(), servers.table(), servers.table()
    in_lake = written(a, f"BEGIN; SET LOCAL coldfront.commit_wait = 'lake'; INSERT INTO {waited} VALUES (1); COMMIT")
    admin.execute("ALTER SYSTEM SET synchronous_standby_names = 'heir'")
    admin.execute("SELECT pg_reload_conf()")
    wait_until("a synchronous standby", lambda: value(admin, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"))
    wait_until("check() to be content", lambda: value(admin, "SELECT count(*) = 0 FROM coldfront.check() WHERE part = 'durability'"))
    router = Router(dsn("app", servers.a, servers.heir, servers.b))
    router.write(replicated, f"INSERT INTO {replicated} VALUES (1)")
    [token] = router.tokens.values()
    servers.heir.kill()
    gone = written(a, "SET synchronous_commit = local", f"INSERT INTO {lost} VALUES (1)")
    servers.a.kill()

    assert ids(b, waited, in_lake) == [1]
    times_out(b, token)
    servers.heir.start()
    assert router.read(f"SELECT id FROM {replicated}").rows == [(1,)]
    with servers.heir.connect() as heir:
        assert value(heir, "SELECT pg_promote()")
        # A drain that started now would delay the new replication slot by coldfront.peer_alive_window_ms.
        slots = "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'coldfront_1' AND state = 'streaming'"
        wait_until("the peer to follow the new primary", lambda: value(heir, slots))
        # These reuse the ID of the lost transaction.
        for _ in range(20):
            heir.execute(f"INSERT INTO {lost} VALUES (2)")
    assert ids(b, replicated, token) == [1]
    fails(b, f"SELECT coldfront.at_least('{gone}')", "55000")
    assert router.write(replicated, f"INSERT INTO {replicated} VALUES (2)").port == str(servers.heir.port)
    router.dsn = dsn("app", servers.a, servers.b)
    assert router.read(f"SELECT id FROM {replicated} ORDER BY id").rows == [(1,), (2,)]
