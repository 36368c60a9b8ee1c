"""Routine work takes no lock that cancels the readers of a standby, and the other steps of a pass wait for them."""

from __future__ import annotations

import os
import re
import subprocess
from collections import Counter

import pytest
import recovery
from archive import Archiver, make
from bare import Bare
from conftest import SCRATCH
from probe import Running, waits_for
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# The standby keeps its default delay, because the pruning of any heap page briefly waits for a running scan. The readers of
# these tests stay open until replay has caught up, so a lasting conflict still cancels them.
SETTINGS = {"hot_standby_feedback": "on", "wal_receiver_status_interval": "1s", "wal_keep_size": "1GB"}
COLUMNS = "id int, day date, amount int"
ROWS = "SELECT i, current_date - i, i % 7 FROM generate_series(0, 299) AS i"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"unseen-{os.getpid()}", autovacuum="off", **SETTINGS, **{"coldfront.drain_ms": "0"}) as bare, recovery.standby_of(bare) as standby:
        with bare.connect() as db:
            wait_until("feedback", lambda: value(db, "SELECT count(backend_xmin) FROM pg_stat_replication"))
        yield bare, standby


@pytest.fixture
def db(site):
    with site[0].connect() as connection:
        yield connection
        connection.execute("SET client_min_messages = warning; DROP SCHEMA public CASCADE; CREATE SCHEMA public")


@pytest.fixture
def archiver(site, tmp_path):
    return Archiver(site[0], tmp_path)


def value(db, query: str):
    return db.execute(query).fetchone()[0]


def tier(db, archiver, is_partitioned: bool = False) -> None:
    """Creates `t` with 100 hot days, and its heap twin `h`."""
    db.execute(f"CREATE TABLE h ({COLUMNS}); INSERT INTO h {ROWS}")
    db.execute(f"CREATE TABLE t ({COLUMNS}, PRIMARY KEY (id))" + " PARTITION BY HASH (id)" * is_partitioned)
    for part in range(2 * is_partitioned):
        db.execute(f"CREATE TABLE t{part} PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER {part})")
    db.execute("INSERT INTO t TABLE h; CREATE INDEX ON t (day); CALL coldfront.tier_table('t', 'day', '100 days')")
    archiver.run("public.t")


def let_days_pass(db, archiver, days: int) -> None:
    before = value(db, "SELECT cold_rows FROM coldfront.status WHERE relation::text = 't'")
    db.execute(f"UPDATE coldfront.partition_config SET hot_period = hot_period - interval '{days} days'")
    archiver.run("public.t", COLDFRONT_ARCHIVER_LOCK_WAIT_S="5")
    assert value(db, "SELECT cold_rows FROM coldfront.status WHERE relation::text = 't'") == before + days


def locks_in_wal(bare: Bare, db, start: str) -> list[str]:
    end = value(db, "SELECT pg_logical_emit_message(true, 'test', '')")
    listing = bare.pg.tool("pg_waldump", "-p", str(bare.pg.data / "pg_wal"), "-s", start, "-e", end, "-r", "Standby").stdout
    return [value(db, f"SELECT {relation}::regclass::text") for relation in re.findall(r"desc: LOCK .* rel (\d+)", listing)]


def started_dump(server, dsn: str) -> subprocess.Popen:
    command = [server.home / "bin/pg_dump", "-d", dsn]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd="/", **server.run_as())


@pytest.mark.slow
@pytest.mark.parametrize("days", [2, 30])
def test_a_report_and_a_dump_on_a_standby_outlast_passes_and_drains(site, db, archiver, days):
    bare, standby = site
    # Nobody reads the output of the dump at first, so it stops within this table, before it has read the others.
    db.execute("CREATE TABLE a AS SELECT repeat('x', 1000) FROM generate_series(1, 2000)")
    tier(db, archiver)
    db.execute(f"CREATE TABLE ice ({COLUMNS}) USING iceberg; INSERT INTO ice {ROWS}; SELECT coldfront.drain('ice')")
    recovery.wait_for_replay(db, standby)
    report = "SELECT (SELECT sum(id * amount) FROM t), (SELECT sum(id * amount) FROM ice)"
    with standby.connect() as reader, started_dump(standby, reader.info.dsn) as dump:
        wait_until("the dump", lambda: value(reader, "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^COPY public.a '"))
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        expected, start = reader.execute(report).fetchone(), value(db, "SELECT pg_current_wal_insert_lsn()")
        for day in range(days):
            let_days_pass(db, archiver, 1)
            for table in "t", "ice":
                db.execute(f"UPDATE {table} SET amount = amount + 1 WHERE id = {200 + day}; SELECT coldfront.drain('{table}')")
            db.execute("VACUUM t, ice")
            recovery.wait_for_replay(db, standby)
            assert reader.execute(report).fetchone() == expected
        script, errors = dump.communicate(timeout=120)
    assert (dump.returncode, errors) == (0, "")
    assert locks_in_wal(bare, db, start) == []

    db.execute("CREATE DATABASE restored TEMPLATE template0")
    with bare.connect(dbname="restored") as restored:
        bare.pg.tool("psql", "-d", restored.info.dsn, "-v", "ON_ERROR_STOP=1", input=script)
        for table in "t", "ice":
            assert restored.execute(f"TABLE {table} ORDER BY id").fetchall() == db.execute("TABLE h ORDER BY id").fetchall()
    db.execute("DROP DATABASE restored WITH (FORCE)")


def test_vacuum_truncates_only_on_request(site, db):
    bare, _ = site
    db.execute(f"CREATE TABLE ice ({COLUMNS}) USING iceberg; INSERT INTO ice {ROWS}; SELECT coldfront.drain('ice')")
    db.execute("UPDATE ice SET amount = 0; SELECT coldfront.drain('ice')")
    tables, start = ["ice", 'coldfront_delta."public.ice"'], value(db, "SELECT pg_current_wal_insert_lsn()")
    own = [name for (name,) in db.execute("SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relnamespace::regnamespace::text ~ '^coldfront'")]

    def is_empty() -> bool:
        db.execute(f"VACUUM ice, {', '.join(own)}")
        return all(value(db, f"SELECT coldfront._ends_with_empty_pages('{table}'::regclass, NULL)") for table in tables)

    wait_until("the standby to let the rows go", is_empty)
    assert locks_in_wal(bare, db, start) == []
    db.execute(f"VACUUM (TRUNCATE) {', '.join(tables)}")
    assert locks_in_wal(bare, db, start) == tables


# With the former cutoff, each of these would miss rows.
READS = [
    "SELECT id FROM @ WHERE day >= '{recent}'",
    "SELECT id FROM @ WHERE day >= current_date - 98",
    "SELECT amount, count(*) FROM @ GROUP BY 1",
    "SELECT amount FROM @ WHERE id = 97",
    "SELECT id FROM @ ORDER BY day DESC LIMIT 99",
    "SELECT sum(x.amount) FROM @ AS x JOIN h USING (id)",
    "SELECT id FROM h WHERE id IN (SELECT id FROM @ WHERE day >= '{recent}')",
    "SELECT * FROM recent_@()",
    "SELECT counted_@()",
]


@pytest.mark.slow
@pytest.mark.parametrize("server, is_partitioned", [("primary", False), ("standby", False), ("standby", True)])
def test_an_open_transaction_finds_the_rows_that_have_moved(site, db, archiver, server, is_partitioned):
    """It keeps its locks, so nothing makes PostgreSQL look at its cached plans again. Each statement has its own session."""
    bare, standby = site
    tier(db, archiver, is_partitioned)
    recent = value(db, "SELECT current_date - 98")
    for name in "ht":
        db.execute(f"CREATE FUNCTION recent_{name}() RETURNS SETOF int STABLE BEGIN ATOMIC SELECT id FROM {name} WHERE day >= '{recent}'; END")
        db.execute(f"CREATE FUNCTION counted_{name}() RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN count(*) FROM {name} WHERE day >= '{recent}'; END$$")
    recovery.wait_for_replay(db, standby)

    def read(session, statement: str) -> Counter:
        if not statement.startswith("COPY"):
            rows = Counter(session.execute(statement, prepare=True).fetchall())
            # This closes the portal. After a LIMIT it would keep a heap page pinned, which stops replay on any table.
            session.execute("SELECT", prepare=False)
            return rows
        with session.cursor().copy(statement) as copy:
            return Counter(copy.rows())

    statements = [statement.format(recent=recent) for statement in READS] + ["COPY @ TO STDOUT"] * (not is_partitioned)
    sessions = {statement: (bare.pg if server == "primary" else standby).connect(autocommit=False) for statement in statements}
    try:
        for days in 0, 5:
            let_days_pass(db, archiver, days)
            recovery.wait_for_replay(db, standby)
            for statement, session in sessions.items():
                assert read(session, statement.replace("@", "t")) == read(db, statement.replace("@", "h")), statement
    finally:
        for session in sessions.values():
            session.close()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["{}", "CREATE TEMP TABLE copied (id int); INSERT INTO copied {}"], ids=["query", "write"])
def test_rows_move_while_a_statement_is_planned(site, db, archiver, statement):
    tier(db, archiver)
    db.execute("CREATE FUNCTION pause() RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN true; END'")
    *before, statement = statement.format(f"SELECT id FROM t WHERE day >= '{value(db, 'SELECT current_date - 98')}' AND (SELECT pause())").split(";")
    db.execute("SELECT pg_advisory_lock(1)")
    with site[0].connect() as reader:
        for step in before:
            reader.execute(step)
        planning = Running(reader, statement, lambda connection, sql: connection.execute(sql).rowcount)
        waits_for(db, planning.pid, "advisory")
        let_days_pass(db, archiver, 5)
        db.execute("SELECT pg_advisory_unlock(1)")
        assert planning.works() == 99


@pytest.mark.slow
def test_a_function_is_planned_again_only_once(site, db, archiver):
    """Before PostgreSQL 18, an SQL function keeps its plan until the calling query ends."""
    tier(db, archiver)
    db.execute("CREATE FUNCTION planned() RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE 'planned'; RETURN true; END$$")
    recent = value(db, "SELECT current_date - 98")
    db.execute(f"CREATE FUNCTION counted() RETURNS bigint LANGUAGE sql AS $$SELECT count(*) FROM t WHERE day >= '{recent}' AND planned()$$")
    with site[0].connect(autocommit=False) as reader:
        plans = []
        reader.add_notice_handler(plans.append)
        reader.execute("DECLARE calls NO SCROLL CURSOR FOR SELECT counted() FROM generate_series(1, 100)")
        assert reader.execute("FETCH 10 calls").fetchall() == [(99,)] * 10
        let_days_pass(db, archiver, 5)
        assert reader.execute("FETCH 10 calls").fetchall() == [(99,)] * 10
        plans.clear()
        assert (reader.execute("FETCH 10 calls").fetchall(), plans) == ([(99,)] * 10, [])


@pytest.mark.slow
def test_a_cutoff_waits_for_writers(site, db, archiver):
    """A writer of hot rows has not excluded the batches."""
    tier(db, archiver)
    with site[0].connect(autocommit=False) as writer:
        writer.execute("UPDATE t SET amount = -1 WHERE id = 1")
        db.execute("UPDATE coldfront.partition_config SET hot_period = '95 days'")
        assert "gave up waiting for a lock" in archiver.run("public.t", code=1, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1").stderr


def partitioned(db, archiver) -> None:
    """Creates a tiered table with a partition that is due."""
    make(db, "public", "t", [-3, -2, 0])
    archiver.call("register", "--table", "public.t", "--hot-period", "2 months", "--premake", "0")
    archiver.run("public.t")
    db.execute("UPDATE coldfront.partition_config SET hot_period = '1 month'")


def pass_that_waits(db, archiver) -> subprocess.Popen:
    going = subprocess.Popen(archiver.command("run", "--table", "public.t"), env=archiver.environment(), stderr=subprocess.DEVNULL)
    polls = "SELECT max(query_start) FROM pg_stat_activity WHERE query ~ '^SELECT coldfront._holder_of_unseen_snapshot'"
    first = wait_until("the pass to wait", lambda: value(db, polls))
    wait_until("it to go on waiting", lambda: value(db, f"SELECT ({polls}) > '{first}'::timestamptz + '2 s'"))
    return going


@pytest.mark.slow
def test_a_cutover_waits_for_a_report_on_a_standby(site, db, archiver):
    _, standby = site
    partitioned(db, archiver)
    recovery.wait_for_replay(db, standby)
    with standby.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM t")
        going = pass_that_waits(db, archiver)
        assert value(reader, "SELECT count(*) FROM t") == 600
    assert going.wait(60) == 0
    assert value(db, "SELECT count(*) FROM _t") == 200


@pytest.mark.slow
def test_that_wait_is_bounded(site, db, archiver):
    _, standby = site
    partitioned(db, archiver)
    with standby.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        assert "reports an older snapshot" in archiver.run("public.t", COLDFRONT_ARCHIVER_LOCK_WAIT_S="2").stderr
    assert value(db, "SELECT count(*) FROM _t") == 200


@pytest.mark.slow
def test_a_cutover_waits_for_an_exported_snapshot(site, db, archiver):
    bare, _ = site
    partitioned(db, archiver)
    with bare.connect() as exporter:
        exporter.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        snapshot = value(exporter, "SELECT pg_export_snapshot()")
        going = pass_that_waits(db, archiver)
        dump = bare.pg.tool("pg_dump", "-d", db.info.dsn, "--data-only", f"--snapshot={snapshot}").stdout
    assert going.wait(60) == 0
    assert len(re.findall(r"\trow \d+\t", dump)) == 600


@pytest.mark.slow
def test_a_dump_of_the_schema_does_not_change_with_the_rows(site, db, archiver):
    bare, _ = site
    tier(db, archiver)
    db.execute("CREATE TABLE untimed AS SELECT generate_series(1, 500) AS id; CALL coldfront.tier_table('untimed', hot_period => '30 days')")

    def dump(*options: str) -> str:
        return re.sub(r"\\(un)?restrict \w+", "", bare.pg.tool("pg_dump", "-d", db.info.dsn, *options).stdout)

    schema = dump("--schema-only")
    db.execute("SELECT coldfront._set_row_cutoff('t', (current_date - 99)::text); INSERT INTO untimed SELECT generate_series(1, 500)")
    assert dump("--schema-only") == schema
    assert re.search(r'"cutoff": "2\d{3}-', whole := dump()) and '"hot_rows": 1000' in whole

    db.execute("CREATE DATABASE restored TEMPLATE template0")
    with bare.connect(dbname="restored") as restored:
        bare.pg.tool("psql", "-d", restored.info.dsn, "-v", "ON_ERROR_STOP=1", input=schema + dump("--data-only"))
        cutoff = "SELECT (coldfront._table(coldfront._entry_of('t'))).cutoff::date = current_date - 100"
        assert (value(restored, cutoff), value(restored, "SELECT count(*) FROM t")) == (True, 300)
        assert restored.execute("""SELECT count(*), (SELECT count(*) FROM coldfront_cold."public.untimed") FROM untimed""").fetchone() == (1000, 0)
    db.execute("DROP DATABASE restored WITH (FORCE)")
