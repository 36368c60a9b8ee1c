"""The statistics of cold rows appear and stay current by themselves, and survive an outage of the lake."""

import os
import re
from contextlib import contextmanager
from pathlib import Path

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import engine_of
from recovery import standby_of
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

ROUND = "SELECT coldfront._analyze_if_due(relation) FROM coldfront._analysis_candidates(NULL)"
SETTINGS = {"fsync": "off", "autovacuum": "off", "wal_level": "replica", "coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1s"}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"auto-analysis-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as db:
        yield db


def estimate(db, query):
    db.execute("SET coldfront.whole_queries = off")
    return db.execute(f"EXPLAIN (FORMAT JSON) {query}").fetchone()[0][0]["Plan"]["Plan Rows"]


def write(db, table, statement):
    db.execute(statement)
    db.execute(f"SELECT coldfront.drain('{table}'), pg_stat_force_next_flush()")


def load(db, table, first, last):
    write(db, table, f"INSERT INTO {table} SELECT i, 'a' FROM generate_series({first}, {last}) AS i")


def analyses(db, table):
    """Runs a round of the worker, and returns how often the table has been analyzed."""
    db.execute(ROUND)
    return db.execute("SELECT pg_stat_get_analyze_count(%s::regclass)", [f'coldfront_cold."public.{table}"']).fetchone()[0]


@contextmanager
def worker(bare, db):
    db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
    db.execute("SELECT pg_reload_conf()")
    try:
        yield
    finally:
        db.execute("ALTER SYSTEM RESET coldfront.auto_maintenance")
        bare.pg.stop()
        bare.pg.start()


@pytest.mark.slow
def test_the_worker_analyzes_tables_and_views_for_standbys_too(bare, db):
    tables = ["loaded", "adopted"]
    for table in tables:
        db.execute(f"CREATE TABLE {table} (id int, kind text) USING iceberg")
        load(db, table, 1, 2000)
    db.execute("SELECT coldfront.release_iceberg_table('public', 'adopted')")
    db.execute("SELECT coldfront.adopt_iceberg_table('public', 'adopted')")
    with standby_of(bare) as standby, standby.connect() as reader:

        def estimates():
            return [estimate(reader, f"SELECT * FROM {table} WHERE kind = 'a'") for table in tables]

        assert max(estimates()) < 100
        with worker(bare, db):
            wait_until("the statistics", lambda: min(estimates()) >= 2000)


@pytest.mark.slow
def test_the_worker_gives_way_while_the_engine_hangs(bare, db):
    db.execute("CREATE TABLE stuck (id int, kind text) USING iceberg")
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', 'stuck', false)")
    # The worker would wait for the engine at an earlier table, if any were a candidate.
    db.execute(f"{ROUND}; UPDATE coldfront.analyzed_state SET checked_at = now() + '1 day' WHERE cold_rows > 0")
    load(db, "stuck", 1, 2000)
    holder = "SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE relation = 'stuck'::regclass AND backend_type ~ 'statistics'"
    engine = engine_of(bare.pg.daemon.process())
    engine.suspend()
    with worker(bare, db):
        try:
            wait_until("the worker's lock", lambda: db.execute(holder).fetchone())
            with db.transaction():
                db.execute("SET LOCAL statement_timeout = '30s'; LOCK stuck")
        finally:
            engine.resume()
        assert db.execute("SELECT relation FROM coldfront.analyzed_state WHERE has_failed").fetchall() == []
        wait_until("the statistics", lambda: estimate(db, "SELECT * FROM stuck WHERE kind = 'a'") == 2000)


def test_a_table_is_due_after_a_tenth_of_its_rows_or_a_new_definition(db):
    db.execute("CREATE TABLE due (id int, kind text) USING iceberg")
    assert analyses(db, "due") == 0
    load(db, "due", 1, 5000)
    assert analyses(db, "due") == 1
    load(db, "due", 5001, 5300)
    assert analyses(db, "due") == 1
    write(db, "due", "UPDATE due SET kind = 'b' WHERE id <= 300")
    assert analyses(db, "due") == 2
    db.execute("CREATE INDEX ON due (upper(kind))")
    assert analyses(db, "due") == 3
    assert 250 < estimate(db, "SELECT * FROM due WHERE upper(kind) = 'B'") < 350
    db.execute("ALTER TABLE due SET (autovacuum_enabled = off)")
    load(db, "due", 6001, 9000)
    assert db.execute("SELECT * FROM coldfront._analysis_candidates(NULL) WHERE named = 'due'::regclass").fetchall() == []


def test_estimates_reach_the_rows_that_are_newer_than_the_sample(db):
    db.execute("CREATE TABLE rising (id int PRIMARY KEY, kind text) USING iceberg")
    load(db, "rising", 1, 10_000)
    db.execute(ROUND)
    load(db, "rising", 10_001, 10_800)
    # The index has only this row, which must not become the lower end of the histogram.
    db.execute("INSERT INTO rising VALUES (10801, 'a')")
    for columns in "*", "ctid":
        assert 200 < estimate(db, f"SELECT {columns} FROM rising WHERE id > 10400") < 800
        assert 40 < estimate(db, f"SELECT {columns} FROM rising WHERE id <= 80") < 160


@pytest.mark.slow
def test_an_outage_leaves_the_statistics_of_both_tiers(bare, db):
    db.execute("CREATE TABLE tiered (gone int, ts date, visit int); ALTER TABLE tiered DROP gone; CREATE INDEX ON tiered ((visit / 100))")
    # One row in a hundred stays hot.
    db.execute("INSERT INTO tiered SELECT current_date - 400 * (i < 19800)::int, i / 8 FROM generate_series(0, 19999) AS i")
    db.execute("CALL coldfront.tier_table('tiered', time_column => 'ts', hot_period => '30 days')")
    Archiver(bare, bare.dir).run("public.tiered")
    warnings = []
    bare.pg.stop()
    bare.pg.settings |= {"coldfront.engine_autostart": "off", "coldfront.engine_wait_ms": "0"}
    bare.pg.start()
    with bare.connect() as alone:
        alone.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        for statement in "ANALYZE tiered", "ANALYZE":
            alone.execute(statement)
        assert warnings.count("coldfront: could not sample the cold rows of public.tiered") == 2
        for columns in "*", "ctid":
            expected = {"ts >= current_date - 1": 200, "ts >= current_date - 1 AND visit = 2490": 8, "visit / 100 = 3": 800}
            found = {condition: estimate(alone, f"SELECT {columns} FROM tiered WHERE {condition}") for condition in expected}
            assert found == pytest.approx(expected, rel=0.3)
    bare.pg.stop()
    del bare.pg.settings["coldfront.engine_autostart"], bare.pg.settings["coldfront.engine_wait_ms"]
    bare.pg.start()


def test_the_sample_has_no_row_whose_deletion_is_not_drained_yet(db):
    db.execute("CREATE TABLE cleaned (id int, word text) USING iceberg")
    write(db, "cleaned", "INSERT INTO cleaned SELECT i, CASE WHEN i % 10 = 0 THEN '1' ELSE 'a' END FROM generate_series(1, 500) AS i")
    db.execute("DELETE FROM cleaned WHERE word = 'a'")
    db.execute("CREATE STATISTICS cleaned_numbers ON (word::int) FROM cleaned; ANALYZE cleaned")
    assert estimate(db, "SELECT FROM cleaned WHERE word = 'a'") < 5


@pytest.mark.slow
def test_rows_that_compress_well_do_not_make_the_sample_huge(bare, db):
    """The rows have 120 MB, and their file has almost nothing."""
    db.execute("CREATE TABLE pages (id int, body text) USING iceberg")
    write(db, "pages", "INSERT INTO pages SELECT i, i || repeat('<td>abc</td>', 5000) FROM generate_series(1, 2000) AS i")
    with bare.connect() as fresh:
        fresh.execute("SET default_statistics_target = 10; ANALYZE pages")
        peak_kb = int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{fresh.info.backend_pid}/status").read_text())[1])
    assert peak_kb < 120_000
    assert 500 < estimate(db, "SELECT FROM pages WHERE id < 1000") < 1500
