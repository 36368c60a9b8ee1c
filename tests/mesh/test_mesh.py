"""Three servers write the same cold tables. No row is lost, no client sees a conflict, and all writers make progress
when processes are killed, paused or cancelled.
"""

from __future__ import annotations

import os
import signal
import threading
from contextlib import contextmanager

import lake
import psycopg
import pyarrow as pa
import pytest
from archive import Archiver, cutoff, make
from conftest import SCRATCH
from mesh import Mesh
from probe import Running, create, fails
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
SERVERS = range(3)


@pytest.fixture(scope="module")
def mesh(request):
    failed = request.session.testsfailed
    with Mesh(SCRATCH / f"mesh-{os.getpid()}", len(SERVERS), **{"coldfront.commit_wait": "local"}) as mesh:
        yield mesh
        mesh.stack.keep = request.session.testsfailed > failed


@pytest.fixture
def db(mesh):
    """A connection to each server."""
    sessions = [mesh.connect(server) for server in SERVERS]
    for session in sessions:
        session.execute("SET client_min_messages = error")
    yield sessions
    for session in sessions:
        session.close()


def there(session: psycopg.Connection, name: str) -> bool:
    return session.execute("SELECT to_regclass(%s) IS NOT NULL", [name]).fetchone()[0]


@pytest.fixture
def table(db, request):
    """A table of its own, made on the first server and known to all."""
    name = request.node.name.removeprefix("test_")[:40]
    db[0].execute("CREATE SCHEMA IF NOT EXISTS m")
    create(db[0], "m", name, "server int, n int")
    for session in db:
        wait_until(f"m.{name} to appear", lambda session=session: there(session, f"m.{name}"))
    return f"m.{name}"


def reference(table: str) -> str:
    return '"ice"."{}"."{}"'.format(*table.split("."))


def columns(session: psycopg.Connection, table: str) -> list[str]:
    return [column.name for column in session.execute(f"SELECT * FROM {table} LIMIT 0", prepare=False).description]


def rows(session: psycopg.Connection, table: str) -> list[tuple]:
    return session.execute(f"SELECT server, n FROM {table} ORDER BY 1, 2").fetchall()


def waits_for_turn(watcher: psycopg.Connection, pid: int) -> None:
    # Between two looks the backend waits for its loopback.
    sql = "SELECT count(*) FROM pg_stat_activity WHERE pid = %s AND wait_event = 'ColdfrontTurn'"
    wait_until(f"backend {pid} to wait for its turn", lambda: watcher.execute(sql, [pid]).fetchone()[0])


@pytest.mark.slow
def test_relations_are_the_same_everywhere(mesh, db):
    for session in db:
        session.execute("CREATE ROLE mesh_app LOGIN")
    db[1].execute("CREATE SCHEMA shop")
    create(db[1], "shop", "orders", "id bigint, placed timestamptz, v text")
    for server, session in enumerate(db):
        wait_until("the table to appear", lambda session=session: there(session, "shop.orders"))
        session.execute("INSERT INTO shop.orders VALUES (%s, now(), 'first')", [server])
    assert [session.execute("SELECT array_agg(id ORDER BY id) FROM shop.orders").fetchone()[0] for session in db] == [[0, 1, 2]] * 3
    known = {session.execute("SELECT table_uuid FROM coldfront.tiered_views WHERE schema_name = 'shop'").fetchone() for session in db}
    assert len(known) == 1 and (None,) not in known
    # Peers that apply a definition in the same microsecond must still stamp their commits with different names.
    low_bits = "SELECT extract(epoch FROM created_at) * 1000000 % 1024 FROM coldfront.tiered_views WHERE schema_name = 'shop'"
    assert [db[server].execute(low_bits).fetchone() for server in (0, 2)] == [(1,), (3,)]
    db[2].execute("GRANT SELECT (id), UPDATE ON shop.orders TO mesh_app")
    granted = "SELECT has_table_privilege('mesh_app', 'shop.orders', 'UPDATE') AND has_column_privilege('mesh_app', 'shop.orders', 'id', 'SELECT')"
    for session in db:
        wait_until("the grants to arrive", lambda session=session: session.execute(granted).fetchone()[0])
    db[2].execute("SELECT coldfront.drop_iceberg_table('shop', 'orders', true)")
    for session in db:
        wait_until("the table to go", lambda session=session: not there(session, "shop.orders"))
        assert session.execute("SELECT count(*) FROM coldfront.tiered_views WHERE schema_name = 'shop'").fetchone() == (0,)


@pytest.mark.slow
def test_large_statements_on_the_path_wal(db):
    db[0].execute("CREATE SCHEMA IF NOT EXISTS m; CREATE TABLE m.loaded (n int) USING iceberg")
    for session in db[:2]:
        wait_until("the table to appear", lambda session=session: there(session, "m.loaded"))
        session.execute("BEGIN; INSERT INTO m.loaded SELECT 1 FROM generate_series(1, 10000)")
    for session in db[:2]:
        session.execute("COMMIT")
        assert session.execute("SELECT coldfront.drain('m.loaded')").fetchone() == (0,)
    assert db[0].execute("UPDATE m.loaded SET n = 2").rowcount == 20000
    assert db[1].execute("DELETE FROM m.loaded WHERE n = 2").rowcount == 20000
    assert db[0].execute("TABLE m.loaded").fetchall() == []
    db[0].execute("DROP TABLE m.loaded")


@pytest.mark.slow
def test_columns_compare_alike_everywhere(mesh, db):
    for session in db:
        session.execute("CREATE SCHEMA IF NOT EXISTS m; CREATE COLLATION m.ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    db[0].execute("CREATE TABLE m.collated (v text COLLATE m.ci DEFAULT 'a' NOT NULL, w varchar(9) COLLATE \"C\") USING iceberg")
    for session in db:
        wait_until("the table to appear", lambda session=session: there(session, "m.collated"))
        session.execute("INSERT INTO m.collated (w) VALUES ('B')")
        assert session.execute("SELECT count(*) > 0 FROM m.collated WHERE v = 'A' AND w < 'a'").fetchone() == (True,)
    db[0].execute("DROP TABLE m.collated")


def found(session: psycopg.Connection) -> list[tuple[str, str]]:
    """What coldfront.check() has to say of servers and their replication."""
    return session.execute("SELECT part, problem FROM coldfront.check() WHERE part IN ('mesh', 'publications', 'replication')").fetchall()


@pytest.mark.slow
def test_table_is_dropped_and_made_in_one_transaction(mesh, db, table):
    db[1].execute(f"INSERT INTO {table} VALUES (1, 1)")
    db[0].execute(f"BEGIN; DROP TABLE {table}; CREATE TABLE {table} (n int, w text) USING iceberg; INSERT INTO {table} VALUES (1, 'new'); COMMIT")
    for session in db:
        wait_until("the new table", lambda session=session: there(session, table) and columns(session, table) == ["n", "w"])
        wait_until("its row", lambda session=session: session.execute(f"TABLE {table}", prepare=False).fetchall() == [(1, "new")])


@pytest.mark.slow
def test_dropped_table_goes_when_its_reader_has_ended(mesh, db, table):
    with mesh.connect(2) as reader:
        reader.autocommit = False
        assert rows(reader, table) == []
        db[0].execute("SELECT coldfront.drop_iceberg_table('m', %s, true)", [table.partition(".")[2]])
        trouble = "SELECT count(*) FROM coldfront.mesh_relations WHERE iceberg_table = %s AND trouble IS NOT NULL"
        wait_until("the drop to be put off", lambda: db[2].execute(trouble, [reference(table)]).fetchone()[0])
        assert [problem for part, problem in found(db[2]) if reference(table) in problem]
        reader.commit()
        wait_until("the table to go", lambda: not there(db[2], table))
    assert [found(session) for session in db] == [[], [], []]


@pytest.mark.slow
def test_writers_of_all_servers_take_turns(mesh, db, table):
    """Each transaction reads the highest number and adds the next one, so that a lost turn would repeat one."""
    errors, turns, writers, name = [], 4, 2, reference(table)

    def work(server: int) -> None:
        try:
            with mesh.connect(server) as session:
                for _ in range(turns):
                    insert = f"INSERT INTO {name} SELECT {server}, coalesce(max(n), 0) + 1 FROM {name}"
                    session.execute("SELECT coldfront._exec_iceberg_with_claim(%s, %s)", [name, insert])
        except psycopg.Error as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(server,)) for server in SERVERS for _ in range(writers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(300)
    assert errors == [] and not any(thread.is_alive() for thread in threads)
    for session in db:
        assert session.execute(f"SELECT count(*), max(n), count(DISTINCT n) FROM {table}").fetchone() == (len(threads) * turns,) * 3


@contextmanager
def uploading(session: psycopg.Connection, watcher: psycopg.Connection, table: str):
    """Runs the block while a COPY that has not taken the write lock is streaming its rows to the engine."""
    session.execute("SET coldfront.iceberg_async_parquet = on")
    staging = "SELECT count(*) FROM pg_locks WHERE pid = %s AND locktype = 'advisory' AND mode = 'ShareLock'"
    with session.cursor().copy(f"COPY {table} FROM STDIN") as copy:
        copy.write("9\t9\n" * 100_000)
        wait_until("the upload to begin", lambda: watcher.execute(staging, [session.info.backend_pid]).fetchone()[0])
        yield


@pytest.mark.slow
def test_others_commit_during_an_upload(mesh, db, table):
    with mesh.connect(0) as loader:
        with uploading(loader, db[0], table):
            for server in (0, 1):
                db[server].execute(f"SET lock_timeout = '30s'; INSERT INTO {table} VALUES ({server}, 1)")
            lake.catalog(mesh.stack.environment()).load_table(table).append(pa.table({name: pa.array([5], pa.int32()) for name in ("server", "n")}))
        expected = [(0, 1), (1, 1), (5, 1), (9, 100_000)]
        counts = f"SELECT server, count(*) FROM {table} GROUP BY 1 ORDER BY 1"
        assert db[2].execute(counts).fetchall() == expected
        # These rows were not checked against the new constraint.
        with pytest.raises(psycopg.errors.SerializationFailure), uploading(loader, db[0], table):
            db[1].execute(f"DELETE FROM {table} WHERE server = 9; ALTER TABLE {table} ADD CHECK (n <> 9)")
        assert db[2].execute(counts).fetchall() == expected[:3]


@pytest.mark.slow
def test_writers_obey_constraints_made_elsewhere(mesh, db, table):
    """At once, and where a reader keeps the server from following the change."""
    for n in range(5):
        db[0].execute(f"ALTER TABLE {table} ADD CONSTRAINT c{n} CHECK (n <> {n})")
        with pytest.raises((psycopg.errors.CheckViolation, psycopg.errors.SerializationFailure)):
            db[1].execute(f"INSERT INTO {table} VALUES (1, {n})")
    with mesh.connect(1) as reader:
        reader.autocommit = False
        reader.execute(f"TABLE {table}")
        db[0].execute(f"ALTER TABLE {table} ADD COLUMN note text NOT NULL DEFAULT 'none'")
        error = fails(db[1], f"INSERT INTO {table} VALUES (1, 9)", "40001")
        assert table in error.diag.message_primary and "coldfront.check()" in error.diag.message_hint
    wait_until("the column to appear", lambda: "note" in columns(db[1], table))
    db[1].execute(f"INSERT INTO {table} VALUES (1, 9)")
    assert db[0].execute(f"TABLE {table}").fetchall() == [(1, 9, "none")]


@pytest.mark.slow
def test_ddl_does_not_wait_for_the_ddl_of_another_table(mesh, db, table):
    other = f"{table}_2"
    create(db[0], *other.split("."), "n int")
    with mesh.connect(0) as session, session.transaction():
        session.execute(f"ALTER TABLE {other} ADD COLUMN a int")
        db[0].execute(f"SET lock_timeout = '60s'; ALTER TABLE {table} ADD COLUMN b int")
    wait_until("the columns to appear", lambda: "b" in columns(db[1], table) and there(db[1], other) and "a" in columns(db[1], other))


@pytest.mark.slow
def test_maintenance_settings_follow_their_table(db, table):
    db[0].execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, min_input_files) VALUES ('m', %s, 7)", [table[2:]])
    setting = f"SELECT min_input_files FROM coldfront.maintenance_config WHERE table_name = '{table[2:]}'"
    for column in ("a", "b"):
        db[0].execute(f"ALTER TABLE {table} ADD COLUMN {column} int")
        wait_until("the column to appear", lambda column=column: column in columns(db[1], table))
    assert db[1].execute(setting).fetchall() == [(7,)]
    db[0].execute(f"DROP TABLE {table}")
    wait_until("the table to go", lambda: not there(db[1], table))
    assert db[1].execute(setting).fetchall() == []


@pytest.mark.slow
def test_default_that_only_one_server_can_compute(mesh, db, table):
    """The others keep their columns, and must not write with them."""
    db[0].execute("CREATE SEQUENCE m.numbers")
    db[0].execute(f"ALTER TABLE {table} ADD COLUMN number bigint DEFAULT nextval('m.numbers')")
    problem, name = "SELECT remedy FROM coldfront.check() WHERE problem LIKE %s", [f"%{table.split('.')[1]}%"]
    remedy = "CREATE SEQUENCE m.numbers;"
    wait_until("the problem to be known", lambda: db[1].execute(problem, name).fetchone() == (remedy,))
    for statement in (f"INSERT INTO {table} VALUES (1, 1)", f"DELETE FROM {table}", f"ALTER TABLE {table} ADD COLUMN other int"):
        fails(db[1], statement, "40001")
    db[1].execute(remedy)
    wait_until("the column to appear", lambda: "number" in columns(db[1], table))
    db[1].execute(f"INSERT INTO {table} VALUES (1, 1)")
    assert db[0].execute(f"TABLE {table}").fetchall() == [(1, 1, 1)]


@pytest.mark.slow
def test_what_a_server_could_not_follow_is_not_undone(mesh, db, table):
    """It lacks a role, or a sequence; then something else is granted there, which makes it look for changes."""
    db[0].execute(f"CREATE ROLE only_here; GRANT SELECT ON {table} TO only_here")
    late = "SELECT trouble FROM coldfront.mesh_relations WHERE iceberg_table = %s"
    granted = "SELECT has_table_privilege('only_here', %s, 'SELECT'), has_table_privilege('everywhere', %s, 'SELECT')"
    db[0].execute("CREATE ROLE everywhere")
    db[1].execute("CREATE ROLE everywhere")
    wait_until("the missing role to be noticed", lambda: "only_here" in (db[1].execute(late, [reference(table)]).fetchone()[0] or ""))
    db[1].execute(f"GRANT SELECT ON {table} TO everywhere")
    wait_until("the grant to arrive", lambda: db[0].execute(granted, [table, table]).fetchone()[1])
    assert db[0].execute(granted, [table, table]).fetchone() == (True, True)
    db[0].execute(f"CREATE SEQUENCE m.only_here; ALTER TABLE {table} ADD COLUMN number bigint DEFAULT nextval('m.only_here')")
    wait_until("the missing sequence to be noticed", lambda: "m.only_here" in (db[1].execute(late, [reference(table)]).fetchone()[0] or ""))
    create(db[1], "m", "after_that", "id int")
    db[1].execute("GRANT SELECT ON m.after_that TO everywhere")
    wait_until("the other table to appear", lambda: there(db[0], "m.after_that"))
    assert columns(db[0], table) == ["server", "n", "number"]


@pytest.mark.slow
def test_serial_columns_number_rows_on_each_server(mesh, db, request):
    db[0].execute("CREATE SCHEMA IF NOT EXISTS m; CREATE ROLE numbering")
    db[0].execute("CREATE TABLE m.numbered (id bigserial, made_by int) USING iceberg")
    db[0].execute("GRANT INSERT ON m.numbered TO numbering; GRANT USAGE ON SEQUENCE m.numbered_id_seq TO numbering")
    db[1].execute("CREATE ROLE numbering")
    may_number = "SELECT to_regclass('m.numbered_id_seq') IS NOT NULL AND has_sequence_privilege('numbering', 'm.numbered_id_seq', 'USAGE')"
    wait_until("the sequence to be granted", lambda: db[1].execute(may_number).fetchone()[0])
    db[2].execute("CREATE ROLE numbering")
    db[0].execute("ALTER TABLE m.numbered OWNER TO numbering")
    owner = "SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = to_regclass('m.numbered_id_seq')"
    wait_until("the sequence to change hands", lambda: db[1].execute(owner).fetchone() == ("numbering",))
    for session in db:
        wait_until("the table to appear", lambda session=session: there(session, "m.numbered"))
    for _ in range(2):
        for server, session in enumerate(db):
            session.execute("INSERT INTO m.numbered (made_by) VALUES (%s)", [server])
        db[0].execute("ALTER TABLE m.numbered ADD COLUMN IF NOT EXISTS note text")
        for session in db:
            wait_until("the column to appear", lambda session=session: "note" in columns(session, "m.numbered"))
    expected = [(start + n, server) for server, start in enumerate((1, 2 * 10**12, 3 * 10**12)) for n in range(2)]
    everywhere = "SELECT id, made_by FROM m.numbered ORDER BY id"
    for session in db:
        wait_until("all rows to be in the lake", lambda session=session: session.execute(everywhere).fetchall() == expected)
    assert "will repeat values" not in str(found(db[2]))
    db[2].execute("ALTER SEQUENCE m.numbered_id_seq RESTART")  # This is its state on a rebuilt server.
    [(remedy,)] = db[2].execute("SELECT remedy FROM coldfront.check() WHERE problem LIKE '%will repeat values%'")
    db[2].execute(remedy)
    assert db[2].execute("SELECT nextval('m.numbered_id_seq')").fetchone() == (3 * 10**12 + 2,)
    db[0].execute("DROP TABLE m.numbered")
    for session in db:
        wait_until("the sequence to go", lambda session=session: not there(session, "m.numbered_id_seq"))


def test_lost_acks_hang_nobody(mesh, db, table):
    """They are asked for again."""
    db[0].execute("CREATE TABLE m.lost (ticket bigint)")
    db[0].execute("""
        CREATE FUNCTION m.lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO m.lost VALUES (new.ticket); RETURN NULL; END $$;
        CREATE TRIGGER lose BEFORE INSERT ON coldfront.claim_acks FOR EACH ROW EXECUTE FUNCTION m.lose();
        ALTER TABLE coldfront.claim_acks ENABLE ALWAYS TRIGGER lose""")
    try:
        with mesh.connect(0) as session:
            writer = Running(session, f"INSERT INTO {table} VALUES (0, 1)")
            wait_until("acks to be lost", lambda: db[0].execute("SELECT count(*) > 0 FROM m.lost").fetchone()[0])
            waits_for_turn(db[0], writer.pid)
            db[0].execute("DROP TRIGGER lose ON coldfront.claim_acks")
            writer.works()
    finally:
        db[0].execute("DROP TRIGGER IF EXISTS lose ON coldfront.claim_acks; DROP FUNCTION m.lose; DROP TABLE m.lost")
    assert rows(db[1], table) == [(0, 1)]


@pytest.mark.slow
def test_waiter_is_cancelled(mesh, db, table):
    with mesh.connect(0) as holder, mesh.connect(1) as waiter, mesh.connect(2) as next_one:
        holder.autocommit = False
        holder.execute(f"INSERT INTO {table} VALUES (0, 1)")
        waiting = Running(waiter, f"INSERT INTO {table} VALUES (1, 1)")
        waits_for_turn(db[1], waiting.pid)
        next_one.execute("SET lock_timeout = '200ms'")
        fails(next_one, f"INSERT INTO {table} VALUES (2, 1)", "55P03")
        waiter.cancel()
        waiting.fails("57014")
        next_one.execute("RESET lock_timeout")
        patient = Running(next_one, f"INSERT INTO {table} VALUES (2, 2)")
        waits_for_turn(db[2], patient.pid)
        holder.commit()
        patient.works()
        waiter.execute(f"INSERT INTO {table} VALUES (1, 2)")
    assert rows(db[0], table) == [(0, 1), (1, 2), (2, 2)]


@pytest.mark.slow
def test_deadlock_between_servers(mesh, db, table):
    create(db[0], "m", "second", "server int, n int")
    wait_until("the second table to appear", lambda: there(db[1], "m.second"))
    with mesh.connect(0) as older, mesh.connect(1) as younger:
        older.autocommit = younger.autocommit = False
        older.execute(f"INSERT INTO {table} VALUES (0, 1)")
        younger.execute("INSERT INTO m.second VALUES (1, 1)")
        waiting = Running(older, "INSERT INTO m.second VALUES (0, 1)")
        waits_for_turn(db[0], waiting.pid)
        fails(younger, f"INSERT INTO {table} VALUES (1, 1)", "40P01")
        younger.rollback()
        waiting.works()
        older.commit()
    assert rows(db[2], table) == rows(db[2], "m.second") == [(0, 1)]


@pytest.mark.slow
def test_holder_is_killed(mesh, db, table):
    """kill -9 of a backend restarts its server; the claim that it leaves behind keeps nobody."""
    holder = mesh.connect(1, autocommit=False)
    holder.execute(f"INSERT INTO {table} VALUES (1, 1)")
    with mesh.connect(2) as other:
        waiting = Running(other, f"INSERT INTO {table} VALUES (2, 1)")
        waits_for_turn(db[2], waiting.pid)
        os.kill(holder.info.backend_pid, signal.SIGKILL)
        waiting.works(120)
    holder.close()
    mesh.servers[1].wait_ready()
    with mesh.connect(1) as again:
        again.execute(f"INSERT INTO {table} VALUES (1, 2)")
    assert rows(db[0], table) == [(1, 2), (2, 1)]


@pytest.mark.slow
def test_stopped_server_loses_its_turn(mesh, db, table):
    """Others go on without it. When it comes back in the middle of another's turn, its own transaction is refused."""
    with mesh.connect(0) as stopped, mesh.connect(1) as other:
        stopped.autocommit = other.autocommit = False
        stopped.execute(f"INSERT INTO {table} VALUES (0, 1)")
        family = mesh.pause(0)
        try:
            other.execute("SET coldfront.peer_alive_window_ms = '3s'")
            other.execute(f"INSERT INTO {table} VALUES (1, 1)")
        finally:
            mesh.resume(family)
        taken_back = "SELECT count(*) FROM coldfront.claim_acks WHERE iceberg_table = %s AND is_taken_back"
        wait_until("the news to arrive", lambda: db[0].execute(taken_back, [reference(table)]).fetchone()[0])
        with pytest.raises(psycopg.errors.SerializationFailure, match="lost its write lock"):
            stopped.commit()
        other.commit()
        stopped.execute(f"INSERT INTO {table} VALUES (0, 2)")
        stopped.commit()
    assert rows(db[2], table) == [(0, 2), (1, 1)]


@pytest.mark.slow
def test_catalog_refuses_who_cannot_know(mesh, db, table):
    """The stopped server commits before it has heard of anything."""
    with mesh.connect(0) as stopped, mesh.connect(1) as other:
        stopped.autocommit = False
        stopped.execute(f"INSERT INTO {table} VALUES (0, 1)")
        family = mesh.pause(0)
        try:
            other.execute("SET coldfront.peer_alive_window_ms = '3s'")
            other.execute(f"INSERT INTO {table} VALUES (1, 1)")
        finally:
            mesh.resume(family)
        with pytest.raises(psycopg.errors.SerializationFailure):
            stopped.commit()
    assert rows(db[2], table) == [(1, 1)]


@pytest.mark.slow
def test_cold_rows_of_a_tiered_relation_are_read_everywhere(mesh, db, tmp_path):
    db[0].execute("CREATE SCHEMA tiers")
    columns = "id bigint NOT NULL, ts timestamptz NOT NULL, v text, d double precision, n numeric(12,3)"
    name = make(db[0], "tiers", "events", [-2, -1, 0], columns=columns, rows=5).replace('"', "")
    archiver = Archiver(mesh.stack, tmp_path)
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    cold = db[0].execute(f"SELECT count(*), min(ts), max(ts) FROM {name} WHERE ts < %s::timestamptz", [cutoff(db[0], "tiers", "events")]).fetchone()
    assert cold[0] > 0
    for session in db[1:]:
        wait_until("the cold rows to appear", lambda session=session: session.execute(f"SELECT count(*), min(ts), max(ts) FROM {name}").fetchone() == cold)
        fails(session, f"DELETE FROM {name}", "25006")
    assert "former server" not in str(found(db[0]) + found(db[1]))
    with db[1].transaction(force_rollback=True):
        db[1].execute("ALTER SUBSCRIPTION coldfront_1 RENAME TO former_member")
        assert "tiers.events is a tiered table of a former server 1" in str(found(db[1]))
    db[0].execute("SELECT coldfront.drop_iceberg_table('tiers', 'events', true)")
    for session in db[1:]:
        wait_until("them to go", lambda session=session: not there(session, name))


def test_credentials_reach_all(mesh, db):
    weed = mesh.stack.weed
    db[1].execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => 'elsewhere')", [weed.access_key, weed.secret_key, weed.s3_endpoint])
    region = "SELECT payload -> 'S3' ->> 'region' FROM coldfront.storage_secret WHERE purpose = 'storage'"
    assert [session.execute(region).fetchone() for session in db] == [("elsewhere",)] * 3
    db[0].execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", [weed.access_key, weed.secret_key, weed.s3_endpoint, weed.region])
    assert [session.execute(region).fetchone() for session in db] == [(weed.region,)] * 3
    properties = "SELECT payload::text FROM coldfront.storage_secret WHERE purpose = 'properties'"
    for value in ('{"header.x-team": "a"}', "{}"):
        db[2].execute("SELECT coldfront.set_catalog_properties(%s)", [value])
        assert [session.execute(properties).fetchone() for session in db] == [(value,)] * 3


def test_half_a_configuration_is_refused(mesh, db, table):
    db[0].execute("SET coldfront.loopback_dsn = ''")
    assert "coldfront.loopback_dsn" in str(fails(db[0], f"INSERT INTO {table} VALUES (0, 1)", "55000"))
    db[0].execute("RESET coldfront.loopback_dsn")
    name, dsn = mesh.names()[1]
    db[0].execute("SET coldfront.node = 2")
    assert "coldfront.node" in str(fails(db[0], "SELECT coldfront.mesh_join(%s, %s)", "55000", params=[name, dsn]))
    db[0].execute("RESET coldfront.node")
    assert rows(db[0], table) == []


@pytest.fixture
def waiting(db, table):
    """The table on the write path `wal`, on all servers."""
    set_path(db, table, "wal")
    return table


def set_path(db, table: str, path: str) -> None:
    db[0].execute("SELECT coldfront.set_write_path('m', %s, %s)", [table.partition(".")[2], path])
    present = "SELECT coldfront._write_path(%s)"
    for session in db:
        wait_until(f"{table} to be on the path {path}", lambda session=session: session.execute(present, [table]).fetchone() == (path,))


def test_two_servers_with_one_number(mesh, db):
    """The one that joins is refused as long as the other one answers."""
    identity = db[0].execute("SELECT coldfront._introduce() ->> 'identity'").fetchone()[0]
    db[1].execute("SELECT coldfront._refuse_taken_node(1, 'berlin', %s)", [identity])
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="coldfront.node is 1 on both server berlin and server server1"):
        db[1].execute("SELECT coldfront._refuse_taken_node(1, 'berlin', 'another one')")


@pytest.mark.slow
def test_added_rows_wait_on_each_server(mesh, db, waiting):
    # As by the first server before there were others.
    drained = f"ALTER TABLE {reference(waiting)} SET ('coldfront.drained' = '9:1-5')"
    db[0].execute("SELECT coldfront._exec_iceberg_with_claim(%s, %s)", [reference(waiting), drained])
    with mesh.connect(0) as holder:
        holder.autocommit = False
        holder.execute(f"SELECT coldfront._claim_iceberg_lock('{reference(waiting)}')")
        for server, session in enumerate(db):
            # It waits for nobody's turn, and its own server has it at once.
            session.execute(f"INSERT INTO {waiting} VALUES ({server}, 1)")
            assert (server, 1) in rows(session, waiting)
    for session in db:
        wait_until("all rows to be in the lake", lambda session=session: rows(session, waiting) == [(0, 1), (1, 1), (2, 1)])
    set_path(db, waiting, "lake")
    db[2].execute(f"INSERT INTO {waiting} VALUES (2, 2)")
    assert (2, 2) in rows(db[0], waiting)


@pytest.mark.slow
def test_changes_of_waiting_rows_take_turns(mesh, db, waiting):
    """Each adds to the same row, with a savepoint that is rolled back in between."""
    errors, turns = [], 4
    db[1].execute(f"INSERT INTO {waiting} VALUES (-1, 0)")
    db[1].execute("SELECT coldfront.drain(%s::regclass)", [waiting])

    def work(server: int) -> None:
        try:
            with mesh.connect(server) as session:
                for turn in range(turns):
                    with session.transaction():
                        session.execute(f"SELECT n FROM {waiting} WHERE server = -1 FOR UPDATE")
                        with session.transaction(force_rollback=True):
                            session.execute(f"UPDATE {waiting} SET n = 1000 WHERE server = -1")
                        session.execute(f"INSERT INTO {waiting} VALUES ({server}, {turn})")
                        session.execute(f"UPDATE {waiting} SET n = n + 1 WHERE server = -1")
        except psycopg.Error as error:
            errors.append(error)

    threads = [threading.Thread(target=work, args=(server,)) for server in SERVERS]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(300)
    assert errors == [] and not any(thread.is_alive() for thread in threads)
    expected = [(-1, len(threads) * turns), *((server, turn) for server in SERVERS for turn in range(turns))]
    assert [rows(session, waiting) for session in db] == [expected] * 3
    db[0].execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert "READ COMMITTED" in fails(db[0], f"DELETE FROM {waiting}", "25001").diag.message_hint
    db[0].execute("ROLLBACK")


@pytest.mark.slow
def test_columns_change_while_rows_wait_elsewhere(mesh, db, waiting):
    db[2].execute("ALTER SYSTEM SET coldfront.drain_ms = 0")
    db[2].execute("SELECT pg_reload_conf()")
    try:
        db[2].execute(f"INSERT INTO {waiting} VALUES (2, 7)")
        db[0].execute(f"ALTER TABLE {waiting} RENAME COLUMN n TO amount")
        db[0].execute(f"ALTER TABLE {waiting} ADD COLUMN note text, ADD COLUMN size int NOT NULL DEFAULT 3, DROP COLUMN server")
        for session in db:
            wait_until("the new columns", lambda session=session: columns(session, waiting) == ["amount", "note", "size"])
        assert db[2].execute(f"TABLE {waiting}").fetchall() == [(7, None, 3)]
        db[2].execute("SELECT coldfront.drain(%s::regclass)", [waiting])
        assert db[0].execute(f"TABLE {waiting}").fetchall() == [(7, None, 3)]
    finally:
        db[2].execute("ALTER SYSTEM RESET coldfront.drain_ms")
        db[2].execute("SELECT pg_reload_conf()")


@pytest.mark.slow
@pytest.mark.parametrize("names, matches", [
    ("*", True), ('ANY 1 (standby, "*")', True), ("FIRST 1 (standby,ColdFront_1)", True), ('coldfront_10, "a * b"', False),
])  # fmt: skip
def test_a_peer_must_not_be_a_synchronous_standby(mesh, db, names, matches):
    def configure(value: str) -> None:
        db[0].execute(f"ALTER SYSTEM SET synchronous_standby_names = '{value}'")
        db[0].execute("SELECT pg_reload_conf()")
        counted = "SELECT current_setting('synchronous_standby_names'), bool_or(sync_priority > 0) FROM pg_stat_replication"
        wait_until("the setting to apply", lambda: db[0].execute(counted).fetchone() == (value, matches and value != ""))

    db[0].execute("SET synchronous_commit = local")
    try:
        configure(names)
        found = db[0].execute("SELECT severity FROM coldfront.check() WHERE problem LIKE 'synchronous_standby_names%'").fetchall()
        assert found == [("error",)] * matches
        name, dsn = mesh.names()[0]
        joins = [(db[0], mesh.names()[1]), (db[1], (name, dsn))] if matches else [(db[1], (name, f"{dsn} application_name='a * b'"))]
        for session, peer in joins:
            assert "synchronous standby" in str(fails(session, "SELECT coldfront.mesh_join(%s, %s)", "55000", params=peer))
    finally:
        configure("")


@pytest.mark.slow
def test_server_leaves_and_comes_back(mesh, db, table):
    """The last test: it parts the third server from the others."""
    db[2].execute("SELECT coldfront.mesh_leave()")
    assert db[2].execute("SELECT coldfront._bakery_armed()").fetchone() == (False,)
    assert [len(session.execute("SELECT FROM coldfront.mesh_status()").fetchall()) for session in db] == [2, 2, 1]
    assert [session.execute("SELECT count(*) FROM pg_replication_slots").fetchone() for session in db] == [(1,), (1,), (0,)]
    db[0].execute(f"INSERT INTO {table} VALUES (0, 1)")
    mesh.join()
    db[2].execute(f"INSERT INTO {table} VALUES (2, 1)")
    assert rows(db[1], table) == [(0, 1), (2, 1)]


@pytest.mark.slow
def test_a_vector_index_reaches_every_server(db):
    db[0].execute("CREATE TABLE public.points USING iceberg AS SELECT n AS id, ARRAY[cos(n), sin(n)]::real[] AS e FROM generate_series(1, 60) AS n")
    db[0].execute("INSERT INTO coldfront.vector_config VALUES ('public', 'points', 'e', 6, 2); CALL coldfront.vector_train('public', 'points', 'e')")
    search = "SELECT id FROM public.points ORDER BY e <=> '[1,0]' LIMIT 1"

    def await_config(session: psycopg.Connection, expected: list[tuple]) -> None:
        config = "SELECT nprobe, generation FROM coldfront.vector_config WHERE table_name = 'points'"
        wait_until("the configuration to arrive", lambda: session.execute(config).fetchall() == expected)

    await_config(db[1], [(2, 1)])
    db[1].execute("UPDATE coldfront.vector_config SET nprobe = 3 WHERE table_name = 'points'")
    db[1].execute("INSERT INTO public.points VALUES (0, '{1,0}'); SELECT coldfront.drain('public.points')")
    await_config(db[2], [(3, 1)])
    assert db[2].execute(search).fetchall() == [(0,)] and "Clusters Probed: 3" in str(db[2].execute(f"EXPLAIN ANALYZE {search}").fetchall())
    assert db[2].execute("SELECT rows_unassigned FROM coldfront.vector_indexes('public', 'points')").fetchone() == (0,)
    await_config(db[0], [(3, 1)])
    db[0].execute("DROP TABLE public.points")
    await_config(db[2], [])
