"""Publications of all tables and of schemas send the user's tables to real subscribers, and none of the extension's."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import create, describe, fails
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "wal_retrieve_retry_interval": "100ms", "max_worker_processes": "16"}
EXTENSION = "CREATE EXTENSION coldfront"
PLAIN = "CREATE TABLE plain (id integer PRIMARY KEY)"
TABLE = "CREATE TABLE t (id integer PRIMARY KEY, v text)"
PARTITIONED = """
    CREATE TABLE pt (id integer, ts date, v text, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts);
    CREATE TABLE pt_old PARTITION OF pt FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
    CREATE TABLE pt_new PARTITION OF pt FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')"""
ROWS = "INSERT INTO pt VALUES (1, '2020-02-02', 'old'), (2, '2020-03-03', 'old'), (3, '2090-01-01', 'new')"
TIER = "CALL coldfront.tier_table('pt', hot_period => '30 days'{})"
RESTORING = "SELECT set_config('search_path', '', false); SET check_function_bodies = off"
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"published-{os.getpid()}", **SETTINGS) as server:
        yield server


@pytest.fixture
def main(bare) -> Iterator[psycopg.Connection]:
    """The database that the archiver serves."""
    with bare.connect() as db:
        yield db
        db.execute("DROP PUBLICATION IF EXISTS p")
        if db.execute("SELECT FROM coldfront.partition_config").rowcount:
            db.execute("CALL coldfront.untier_table('pt')")
        db.execute("DROP TABLE IF EXISTS pt")


def database(bare: Bare, *statements: str) -> psycopg.Connection:
    name = f"d{next(NUMBERS)}"
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {name} TEMPLATE template0")
    db = bare.connect(dbname=name, options="-c search_path=public")
    for statement in statements:
        db.execute(statement)
    return db


def notices(db: psycopg.Connection, statement: str) -> str:
    found: list[str] = []

    def note(notice: psycopg.errors.Diagnostic) -> None:
        found.append(f"{notice.severity}: {notice.message_primary} {notice.message_detail} {notice.message_hint}")

    db.add_notice_handler(note)
    db.execute(statement)
    db.remove_notice_handler(note)
    return "\n".join(found)


def findings(db: psycopg.Connection) -> list[tuple[str, str]]:
    return db.execute("SELECT problem, remedy FROM coldfront.check() WHERE part = 'publications'").fetchall()


@contextlib.contextmanager
def subscribed(bare: Bare, source: psycopg.Connection, target: psycopg.Connection, warning: str = "", streams: bool = False):
    """Subscribes to p, and yields a function that waits until a query has the same result on both sides."""
    source.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname={source.info.dbname}"
    address += " options=''-c debug_logical_replication_streaming=immediate''" if streams else ""
    told = notices(target, f"CREATE SUBSCRIPTION s CONNECTION '{address}' PUBLICATION p WITH (create_slot = false, streaming = on)")
    try:
        assert warning in told if warning else not told
        wait_until("the copies", lambda: not target.execute("SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'").rowcount, 60, bare.pg.log)
        yield lambda rows: wait_until(rows, lambda: sorted(target.execute(rows)) == sorted(source.execute(rows)), 60, bare.pg.log)
        assert target.execute("SELECT sum(apply_error_count + sync_error_count) FROM pg_stat_subscription_stats").fetchone() == (0,)
    finally:
        target.execute("DROP SUBSCRIPTION s")


@pytest.mark.slow
@pytest.mark.parametrize("streams", [False, True])
def test_creating_the_extension_does_not_stop_a_subscription(bare, streams):
    with database(bare, PLAIN, "CREATE PUBLICATION p FOR ALL TABLES") as source, database(bare, PLAIN, TABLE) as target:
        with subscribed(bare, source, target, streams=streams) as same:
            source.execute(EXTENSION)
            source.execute(f"{TABLE} USING iceberg; INSERT INTO t VALUES (1, 'a'), (2, 'b'); SELECT coldfront.drain('t')")
            target.execute("ALTER SUBSCRIPTION s REFRESH PUBLICATION")
            for change in ("SELECT", "UPDATE t SET v = 'c' WHERE id = 1", "DELETE FROM t WHERE id = 2", "TRUNCATE t, coldfront.damaged_file"):
                source.execute(f"{change}; INSERT INTO plain SELECT count(*) FROM plain")
                source.execute("SELECT coldfront.drain('t')")
                same("TABLE t")
                same("TABLE plain")


@pytest.mark.slow
def test_a_subscriber_with_the_extension_keeps_its_own_registry(bare):
    setup = EXTENSION, f"{TABLE} USING iceberg"
    with database(bare, *setup, "INSERT INTO t VALUES (1, 'a')", "SELECT coldfront.drain('t')") as source, database(bare, *setup) as target:
        assert notices(source, "CREATE PUBLICATION p FOR ALL TABLES") == ""
        with subscribed(bare, source, target) as same:
            for db in (source, target):
                db.execute("CREATE TABLE later (id integer) USING iceberg")
            source.execute("UPDATE t SET v = 'b'")
            same("TABLE t")
            assert target.execute("SELECT srrelid::regclass::text FROM pg_subscription_rel").fetchall() == [("t",)]
            assert findings(source) == []


def test_any_role_sees_only_the_tables_of_users_in_a_publication_of_all(bare):
    with database(bare, EXTENSION, f"{TABLE} USING iceberg", "CREATE TABLE coldfront.mine ()", "CREATE PUBLICATION p FOR ALL TABLES") as db:
        db.execute("CREATE ROLE anyone; SET ROLE anyone")
        assert db.execute("SELECT tablename FROM pg_publication_tables ORDER BY 1").fetchall() == [("mine",), ("t",)]


def test_the_claims_of_a_mesh_reach_only_its_peers(bare):
    with database(bare, EXTENSION, "CREATE PUBLICATION p FOR ALL TABLES", "CREATE PUBLICATION coldfront_news FOR TABLE coldfront.damaged_file") as db:
        db.execute("SELECT pg_create_logical_replication_slot('s', 'pgoutput', true)")
        db.execute("TRUNCATE coldfront.damaged_file")
        changes = "SELECT FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', %s)"
        assert [db.execute(changes, [name]).rowcount > 0 for name in ("p", "coldfront_news", "p")] == [False, True, False]
        db.execute("SELECT pg_drop_replication_slot('s')")


@pytest.mark.slow
def test_a_subscription_never_writes_to_the_tables_of_the_extension(bare):
    """The publication names those tables, as a publication of all tables does on a server with an earlier release."""
    publication = "CREATE PUBLICATION p FOR TABLES IN SCHEMA public, coldfront, coldfront_catalog"
    own = "SELECT (SELECT count(*) FROM coldfront.tiered_views), (SELECT count(*) FROM coldfront.server_identity), count(*) FROM pg_subscription_rel"
    with database(bare, EXTENSION, PLAIN, publication) as source, database(bare, EXTENSION, PLAIN) as target:
        with subscribed(bare, source, target, "ignores the internal tables") as same:
            assert "coldfront.tiered_views" in notices(target, "ALTER SUBSCRIPTION s REFRESH PUBLICATION")
            target.execute("ALTER SUBSCRIPTION s DISABLE")
            wait_until("the worker to stop", lambda: not target.execute("SELECT FROM pg_stat_subscription WHERE pid IS NOT NULL").rowcount)
            # An earlier release has let the subscription have these.
            target.execute("""INSERT INTO pg_subscription_rel SELECT oid, name::regclass, state, '0/1' FROM pg_subscription,
                (VALUES ('coldfront.tiered_views', 'r'), ('coldfront.server_identity', 'd')) AS t (name, state)""")
            # ALTER SUBSCRIPTION would remove them before the worker does.
            target.execute("UPDATE pg_subscription SET subenabled = true")
            source.execute("CREATE SCHEMA other; CREATE TABLE other.t (id integer) USING iceberg; INSERT INTO plain VALUES (1)")
            target.execute("SELECT pg_reload_conf()")
            same("TABLE plain")
            assert target.execute(own).fetchone() == (0, 1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tables", "method"),
    [
        ("TABLES IN SCHEMA public", "rows"),
        ("ALL TABLES", "rows"),
        ("ALL TABLES WITH (publish_via_partition_root)", "partitions"),
        ("TABLES IN SCHEMA public WITH (publish_via_partition_root)", "partitions"),
    ],
)
def test_a_published_table_is_tiered_without_stopping_its_subscriber(bare, main, tables, method, tmp_path):
    main.execute(f"{PARTITIONED}; {ROWS}; CREATE PUBLICATION p FOR {tables}")
    with database(bare, PARTITIONED) as target, subscribed(bare, main, target) as same:
        told = notices(main, TIER.format(", retention_period => '99 years'"))
        assert f"is tiered by {method}" in told and ("publication p" in told) == (method == "rows")
        assert "WARNING" not in told
        Archiver(bare, tmp_path).run("public.pt")
        assert main.execute("SELECT count(*) FROM coldfront.tiered_views").fetchone() == (1,) and findings(main) == []
        for change in ("UPDATE pt SET v = 'cold' WHERE id = 1", "CALL coldfront.untier_table('pt')", "DELETE FROM pt WHERE id = 2"):
            main.execute(change)
            same("TABLE pt")


@pytest.mark.slow
@pytest.mark.parametrize(("method", "path"), [("rows", None), ("partitions", "lake"), ("partitions", "wal")])
def test_a_subscriber_gets_the_deletion_of_every_expired_row(bare, main, method, path, tmp_path):
    """All rows of the cold tier's files expire, so without a publication nothing would have to read them."""
    archiver = Archiver(bare, tmp_path)
    main.execute(f"{PARTITIONED}; {ROWS}; INSERT INTO pt SELECT i, date '2020-01-01' + i % 300, 'old' FROM generate_series(4, 3000) AS i")
    main.execute("CREATE PUBLICATION p FOR TABLE pt WITH (publish_via_partition_root)")
    with database(bare, PARTITIONED) as target, subscribed(bare, main, target) as same:
        main.execute(TIER.format(f", method => '{method}'"))
        archiver.run("public.pt")
        if path:
            main.execute("SELECT coldfront.set_write_path('public', 'pt', %s)", [path])
        main.execute("UPDATE pt SET v = 'undrained' WHERE id = 1")
        same("TABLE pt")
        assert target.execute("SELECT count(*) FROM pt").fetchone() == (3000,)
        main.execute("CALL coldfront.tier_table('pt', retention_period => '1 year')")
        assert '"rows":2999' in archiver.run("public.pt").stderr
        assert main.execute("SELECT id FROM pt").fetchall() == [(3,)]
        same("TABLE pt")


@pytest.mark.slow
@pytest.mark.parametrize("tables", ["ALL TABLES", "TABLES IN SCHEMA public", "TABLE pt", "TABLE pt_new"])
def test_a_publication_of_archived_partitions_is_refused(bare, main, tables, tmp_path):
    publish = f"CREATE PUBLICATION p FOR {tables}"
    main.execute(f"{PARTITIONED}; {ROWS}; {publish}")
    assert "publication p" in describe(fails(main, TIER.format(", method => 'partitions'"), "0A000"))
    main.execute("DROP PUBLICATION p")
    main.execute(TIER.format(", method => 'partitions'"))
    fails(main, publish, "0A000")
    # A dump of an earlier release can have such a publication.
    archiver, warning = Archiver(bare, tmp_path), "publication p sends the rows of the tiered table public.pt under the names of its partitions"
    archiver.run("public.pt")
    assert warning in notices(main, f"{RESTORING}; {publish.replace(' pt', ' public.pt')}; RESET ALL")
    fails(main, "SELECT coldfront._attempt_open('public', 'pt', '2100-01-01')", "0A000")
    ((problem, remedy),) = findings(main)
    assert warning in problem
    main.execute(remedy)
    assert findings(main) == [] and main.execute("SELECT tablename FROM pg_publication_tables").fetchall() == [("pt",)]
    fails(main, "ALTER PUBLICATION p SET (publish_via_partition_root = false)", "0A000")


def test_an_owner_restores_such_a_publication_and_its_remedy_spares_a_subscriber(bare, main):
    main.execute(f"CREATE ROLE restorer; GRANT CREATE ON SCHEMA public TO restorer; GRANT CREATE ON DATABASE {main.info.dbname} TO restorer")
    main.execute(f"SET ROLE restorer; {PARTITIONED}")
    main.execute(TIER.format(", method => 'partitions'"))
    main.execute(f"{RESTORING}; CREATE PUBLICATION p FOR TABLE public.pt; RESET ALL; RESET ROLE")
    with database(bare, PARTITIONED) as target, subscribed(bare, main, target) as same:
        ((_, remedy),) = findings(main)
        assert "publish_via_partition_root" in remedy and "REFRESH PUBLICATION" in remedy
        main.execute(remedy)
        main.execute(ROWS)
        same("TABLE pt")


@pytest.mark.slow
def test_an_ordinary_owner_tiers_a_table_that_a_new_subscriber_then_copies(bare, main, tmp_path):
    main.execute("CREATE SCHEMA closed; CREATE TABLE closed.t (id integer) USING iceberg")
    main.execute("CREATE ROLE keeper IN ROLE coldfront_admin; GRANT CREATE ON SCHEMA public TO keeper")
    main.execute(f"GRANT CREATE ON DATABASE {main.info.dbname} TO keeper; SET ROLE keeper; {PARTITIONED}; {ROWS}")
    main.execute(TIER.format(", method => 'partitions'"))
    Archiver(bare, tmp_path).run("public.pt")
    fails(main, "CREATE PUBLICATION p FOR TABLE pt", "0A000")
    main.execute("CREATE PUBLICATION p FOR TABLE pt WITH (publish_via_partition_root); RESET ROLE; DROP SCHEMA closed CASCADE")
    with database(bare, PARTITIONED) as target, subscribed(bare, main, target) as same:
        same("TABLE pt")


@pytest.mark.slow
def test_the_tables_of_create_iceberg_table_are_published_without_a_key(bare):
    with database(bare, EXTENSION) as source:
        create(source, "public", "t", "id integer, v text")
        source.execute("INSERT INTO t VALUES (1, 'a'), (2, 'b')")
        assert notices(source, "CREATE PUBLICATION p FOR ALL TABLES") == ""
        create(source, "public", "u", "id integer")
        assert findings(source) == []
        with database(bare, TABLE, "CREATE TABLE u (id integer)") as target, subscribed(bare, source, target) as same:
            source.execute("INSERT INTO t VALUES (3, 'c'); UPDATE t SET v = 'changed' WHERE id = 1; DELETE FROM t WHERE id = 2; INSERT INTO u VALUES (1)")
            same("TABLE t ORDER BY id")
            same("TABLE u")
