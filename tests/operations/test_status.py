"""coldfront.status agrees with a heap table that has the same rows, and answers while the lake does not."""

from __future__ import annotations

import os

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from examples import Block, Terminal
from probe import engine_of
from psycopg.rows import namedtuple_row

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLUMNS = "(id bigint, ts timestamptz, note text, PRIMARY KEY (id, ts))"
# There are 8,000 rows that are 300 days old, 2,000 of 150 days and 2,000 of today.
ROWS = """SELECT i, now() - CASE WHEN i <= 8000 THEN 300 WHEN i <= 10000 THEN 150 ELSE 0 END * interval '1 day', repeat('note ', 20)
            FROM generate_series(1, 12000) AS i"""


@pytest.fixture(scope="module")
def bare():
    settings = {"fsync": "off", "autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.partitioned_write_path": "wal"}
    with Bare(SCRATCH / f"status-{os.getpid()}", **settings) as server:
        with server.connect() as admin:
            admin.execute("CREATE ROLE app LOGIN; CREATE SCHEMA app AUTHORIZATION app; CREATE ROLE stranger LOGIN")
            admin.execute("CREATE ROLE watcher LOGIN IN ROLE pg_monitor; ALTER ROLE app SET search_path = app")
            admin.execute(f"CREATE TABLE public.twin {COLUMNS}; INSERT INTO public.twin {ROWS}")
        yield server


@pytest.fixture
def db(bare):
    with bare.connect(user="app") as owner:
        yield owner
        owner.execute("DROP TABLE IF EXISTS t")


def status(db, wait: str = "1 minute"):
    """Returns the only row, so a partition that is listed by itself fails the test."""
    [row] = db.cursor(row_factory=namedtuple_row).execute("SELECT * FROM coldfront.table_status(%s)", [wait]).fetchall()
    return row


def assert_figures(db, hot_rows: int, cold_rows: int) -> None:
    row = status(db)
    assert (row.hot_rows, row.cold_rows, row.state) == (hot_rows, cold_rows, "ok")
    (heap_bytes,) = db.execute("SELECT pg_total_relation_size('public.twin')").fetchone()
    assert row.cold_bytes > 0
    assert row.hot_bytes + row.cold_bytes + row.saved_bytes == pytest.approx(heap_bytes * (hot_rows + cold_rows) / 12000, rel=0.15)


def run_pass(bare) -> None:
    Terminal(bare.pg, bare.pg.dbname).run([Block("a pass", "sh", "coldfront-archiver run --table app.t", None)])


@pytest.mark.slow
@pytest.mark.parametrize(("method", "shape"), [("rows", "plain"), ("rows", "new heap"), ("rows", "partitioned"), ("partitions", "partitioned")])
def test_the_figures_of_a_tiered_table_follow_passes_and_deletions(bare, db, method, shape):
    db.execute(f"CREATE TABLE t {COLUMNS} {'PARTITION BY RANGE (ts)' if shape == 'partitioned' else ''}")
    if shape == "partitioned":
        for start, end in (400, 280), (280, 130), (130, -100):
            db.execute(f"CREATE TABLE t_{start} PARTITION OF t FOR VALUES FROM (current_date - {start}) TO (current_date - ({end}))")
    elif shape == "new heap":
        db.execute("SET coldfront.first_pass_min_size = 0")
    db.execute(f"INSERT INTO t {ROWS}; ANALYZE t")
    db.execute(f"CALL coldfront.tier_table('t', 'ts', '200 days', method => '{method}')")
    row = status(db)
    assert (row.hot_period.days, row.hot_rows, row.cold_rows, row.saved_bytes) == (200, 12000, 0, 0)
    assert row.state == ("moving" if shape == "new heap" else "waiting")
    run_pass(bare)
    assert_figures(db, 4000, 8000)
    assert status(db).saved_bytes > 1_000_000

    db.execute("CALL coldfront.tier_table('t', hot_period => '50 days')")
    run_pass(bare)
    assert_figures(db, 2000, 10000)

    db.execute("DELETE FROM t WHERE id <= 3000")
    db.execute("SELECT coldfront.drain(table_name::text::regclass) FROM coldfront.tiered_views")
    assert_figures(db, 2000, 7000)


@pytest.mark.slow
def test_the_saving_of_an_iceberg_table_comes_from_its_statistics(db):
    db.execute(f"CREATE TABLE t {COLUMNS} USING iceberg; INSERT INTO t {ROWS}")
    db.execute("SELECT coldfront.drain('t')")
    assert status(db).saved_bytes is None
    db.execute("ANALYZE t")
    assert_figures(db, 0, 12000)


def test_the_view_shows_the_retention_period(db):
    db.execute(f"CREATE TABLE t {COLUMNS}")
    for arguments, shown in ("'ts', '50 days'", None), ("'ts', retention_period => '2 years'", "2 years"), ("hot_period => '60 days'", "2 years"):
        db.execute(f"CALL coldfront.tier_table('t', {arguments})")
        assert db.execute("SELECT retention_period::text FROM coldfront.status").fetchall() == [(shown,)]


def test_who_may_watch(bare, db):
    db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
    with bare.connect(user="watcher") as watcher, bare.connect(user="stranger") as stranger:
        watcher.execute("SET default_transaction_read_only = on")
        assert status(watcher).relation == "app.t"
        assert watcher.execute("SELECT * FROM coldfront.check('1 minute')").fetchall() == []
        assert stranger.execute("TABLE coldfront.status").fetchall() == []
        # Verifying indexes discards files, and reports the values of duplicate keys.
        for role in db, watcher:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                role.execute("SELECT coldfront.check('1 minute', true)")


@pytest.fixture
def troubled(bare, db):
    """Gives the server a problem, and the tables of two owners the same three. Yields a superuser's session."""
    with bare.connect() as admin:
        admin.execute("CREATE ROLE neighbor LOGIN; CREATE SCHEMA neighbor AUTHORIZATION neighbor; CREATE ROLE lacking")
        admin.execute("GRANT SELECT ON coldfront.storage_secret TO lacking; ALTER ROLE neighbor SET search_path = neighbor")
        admin.execute("CREATE FUNCTION public.closed(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN 1; END'")
        for role in "app", "neighbor":
            with bare.connect(user=role) as owner:
                owner.execute("CREATE TABLE t (id int CHECK (public.closed(id) > 0)) USING iceberg; INSERT INTO t VALUES (1)")
                owner.execute("SELECT coldfront.drain('t')")
                owner.execute("CREATE INDEX ON t USING brin (id)")
            columns = "schema_name, table_name, task, started_at, finished_at, outcome, failed"
            admin.execute(f"INSERT INTO coldfront.maintenance_run ({columns}) VALUES ('{role}', 't', 'compact', now(), now(), 'no luck', true)")
        admin.execute("REVOKE EXECUTE ON FUNCTION public.closed FROM PUBLIC")
        yield admin
        admin.execute("DROP TABLE app.t, neighbor.t")
        admin.execute("DROP FUNCTION public.closed; DROP OWNED BY lacking, neighbor; DROP ROLE neighbor, lacking")


def findings(db) -> list[tuple]:
    return db.execute("SELECT part, problem, remedy FROM coldfront.check('1 minute')").fetchall()


def test_an_owner_checks_only_its_own_tables(bare, db, troubled):
    everything = findings(troubled)
    assert "roles" in [part for part, _, _ in everything]
    own = [finding for finding in everything if finding[0] != "roles" and "app.t" in finding[1]]
    assert [part for part, _, _ in own] == ["tables", "indexes", "privileges"]
    with troubled.transaction(), bare.connect(user="stranger") as stranger:
        troubled.execute("LOCK TABLE neighbor.t")
        assert findings(stranger) == []
        with db.transaction():
            assert findings(db) == own
            assert db.execute("SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation::regclass::text LIKE 'neighbor.%'").fetchall() == []
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        db.execute("CREATE MATERIALIZED VIEW stored AS SELECT * FROM coldfront.check()")


def test_a_trigger_does_not_get_the_findings_of_an_administrator_who_deletes(db, troubled):
    troubled.execute("CREATE TABLE app.parent AS SELECT 1 AS id; ALTER TABLE app.parent ADD PRIMARY KEY (id); GRANT REFERENCES ON app.parent TO PUBLIC")
    db.execute("""CREATE TABLE seen (problem text); CREATE TABLE child (id int REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
                  CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql AS
                      'BEGIN INSERT INTO app.seen SELECT problem FROM coldfront.check() UNION ALL SELECT NULL; RETURN OLD; END';
                  CREATE TRIGGER look BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION look()""")
    troubled.execute("DELETE FROM app.parent")
    assert db.execute("TABLE seen").fetchall() == [(None,)]
    troubled.execute("DROP TABLE app.child, app.parent, app.seen")


def test_a_role_with_its_own_grant_checks_everything(bare, troubled):
    troubled.execute("GRANT EXECUTE ON FUNCTION coldfront.check(interval) TO stranger")
    try:
        with bare.connect(user="stranger") as stranger, bare.connect(user="watcher") as watcher:
            assert findings(stranger) == findings(watcher) != []
    finally:
        troubled.execute("REVOKE EXECUTE ON FUNCTION coldfront.check(interval) FROM stranger")


def test_neither_a_lock_nor_a_hanging_engine_blocks_the_view(bare, db):
    db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
    db.execute("SELECT coldfront.drain('t')")
    with bare.connect() as other, other.transaction():
        other.execute("LOCK TABLE app.t")
        assert status(db).state == "locked"
    engine = engine_of(bare.pg.daemon.process())
    engine.suspend()
    try:
        with bare.connect(user="app") as fresh:
            row = status(fresh, "200 ms")
    finally:
        engine.resume()
    assert (row.cold_rows, row.cold_bytes, row.saved_bytes, row.state) == (1, None, None, "unreachable")
    assert status(db).state == "ok"


def test_a_table_that_has_lost_its_metadata_is_not_ok(bare, db):
    db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id; SELECT coldfront.drain('t')")
    assert status(db).state == "ok"
    files = {path: path.with_suffix(".away") for path in bare.warehouse.rglob("*.metadata.json")}
    for path, away in files.items():
        path.rename(away)
    try:
        assert status(db).state in ("damaged", "unreachable")
        [(_, problem, remedy)] = findings(db)
        assert "app.t" in problem and "/" not in problem + remedy
    finally:
        for path, away in files.items():
            away.rename(path)


def test_a_failed_pass_shows(bare, db):
    db.execute("CREATE TABLE t AS SELECT now() - interval '1 year' AS ts")
    db.execute("CALL coldfront.tier_table('t', 'ts', '50 days')")
    bare.warehouse.chmod(0)
    try:
        with pytest.raises(AssertionError, match="a pass failed"):
            run_pass(bare)
    finally:
        bare.warehouse.chmod(0o700)
    assert status(db).state == "failing"
