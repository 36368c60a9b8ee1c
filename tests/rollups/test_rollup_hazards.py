"""A rollup leaks no hidden row, and neither breaks nor holds up other work."""

from __future__ import annotations

import os
import re

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from rollup_tables import COLUMNS, DAILY, ROWS, SETTINGS, Source, computed_rows, create, status
from table_kinds import HEAP, HOT_SINCE
from waiting import wait_until

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"rollup-hazards-{os.getpid()}", **SETTINGS, **{"coldfront.maintenance_naptime": "1s"}) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("ROLLBACK; RESET ROLE; DELETE FROM coldfront.partition_config")


@pytest.mark.slow
def test_retention_does_not_lock_new_partitions(bare, db):
    t = Source(bare, db, "partitions-wal")
    db.execute(f"CREATE TABLE {t}_far PARTITION OF {t} FOR VALUES FROM ('2200-01-01') TO ('2201-01-01'); DELETE FROM {t} WHERE id = 5")
    db.execute(f"UPDATE coldfront.partition_config SET retention_period = {HOT_SINCE.format('2020-12-01')}")
    with bare.connect() as writer, db.transaction():
        assert db.execute(f"SELECT coldfront._expire_cold('public', '{t}')").fetchone() == (304,)
        writer.execute(f"SET lock_timeout = '2s'; INSERT INTO {t} VALUES (0, '2200-02-02', 1, 1)")
    for _ in range(2):
        assert db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone() == (1000,)
        t.refresh()


@pytest.mark.parametrize("source", ["{}", "pg_temp.inlined()"])
@pytest.mark.parametrize("condition", ["k <<< ANY ('{1}')", "k <<< 1"])
def test_conditions_see_no_hidden_rows_or_statistics(bare, db, source, condition):
    t = Source(bare, db, HEAP)
    db.execute(f"""BEGIN; CREATE ROLE tenant; GRANT SELECT ON {t} TO tenant; ALTER VIEW {t.daily} OWNER TO tenant; ANALYZE _{t.daily}_stored;
        ALTER TABLE {t} ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON {t} USING (k = 1);
        CREATE FUNCTION is_same(int, int) RETURNS bool LANGUAGE plpgsql STABLE COST 1e-45 AS 'BEGIN ASSERT $1 = $2; RETURN true; END';
        CREATE OPERATOR <<< (FUNCTION = is_same, LEFTARG = int, RIGHTARG = int, RESTRICT = scalarltsel);
        CREATE FUNCTION pg_temp.inlined() RETURNS SETOF {t.daily} LANGUAGE sql STABLE AS 'TABLE {t.daily}';
        CREATE ROLE guest; GRANT SELECT ON {t.daily} TO guest; SET ROLE guest""")
    assert db.execute(f"SELECT count(*) FROM {source.format(t.daily)} WHERE {condition}").fetchone() == (200,)


def test_other_forms_of_reading(bare, db):
    t = Source(bare, db)
    db.execute(f"DELETE FROM {t} WHERE id > 990; CREATE VIEW {t}_plain AS {DAILY.format(t)}; CREATE TEMP TABLE keys AS SELECT 1 AS k")
    for query in (
        "SELECT min(day), max(day) FROM {}",
        "SELECT r FROM keys JOIN {} AS r USING (k) ORDER BY 1 FOR UPDATE OF keys",
        "UPDATE keys SET k = r.k FROM {} AS r WHERE r.k = keys.k AND day = '2020-10-01' RETURNING total",
        "SELECT sum(total) FROM keys, LATERAL (SELECT * FROM {} AS r WHERE r.k = keys.k ORDER BY day DESC LIMIT 3) AS latest",
        "SELECT sum(n) FROM {0} WHERE day = (SELECT max(day) FROM {0})",
    ):
        assert db.execute(query.format(t.daily)).fetchall() == db.execute(query.format(f"{t}_plain")).fetchall()


def test_buckets_that_a_writer_could_not_compute_are_refused(db):
    db.execute("BEGIN; CREATE TABLE odd (ts timestamptz, o oid); SET LOCAL timezone_abbreviations = 'Australia'; SAVEPOINT s")
    for bucket in "date_trunc('day', ts, 'WST')", "o::int / 10":
        fails(db, "CALL coldfront.create_rollup('refused', %s)", "0A000", params=[f"SELECT {bucket} FROM odd GROUP BY 1"])
        db.execute("ROLLBACK TO s")


@pytest.mark.parametrize(
    "bucket",
    [
        "date_trunc('day', ts, 'Nowhere')",
        "date_trunc('fortnight', ts, 'UTC')",
        "date_trunc('timezone', ts, 'UTC')",
        "date_bin('0', ts, '2020-01-01Z')",
        "date_bin('1 month', ts, '2020-01-01Z')",
        "date_bin('1 day', ts, 'infinity')",
        "date_bin('9000000 days', ts, '2030-01-01Z')",
    ],
)
def test_a_mistake_in_a_replaced_view_affects_only_that_view(bare, db, bucket):
    t = Source(bare, db, HEAP)
    (text,) = db.execute(f"SELECT pg_get_viewdef('{t.daily}')").fetchone()
    db.execute(f"CREATE OR REPLACE VIEW {t.daily} AS " + re.sub(r"date_trunc\(.*?\)", bucket, text))
    assert db.execute(f"DELETE FROM {t} WHERE id = 5").rowcount == 1
    assert status(db, t.daily, "trouble") == "the view was replaced"
    db.execute(f"CREATE OR REPLACE VIEW {t.daily} AS {text}")
    t.check()
    db.execute(f"DROP TABLE {t} CASCADE")


def test_a_function_reads_the_stored_rows(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"CREATE FUNCTION pg_temp.days() RETURNS SETOF {t.daily} LANGUAGE sql STABLE AS 'TABLE {t.daily}'")
    assert computed_rows(db, "SELECT * FROM pg_temp.days()") == 0
    assert db.execute(f"DELETE FROM {t} USING pg_temp.days() AS d WHERE ts = d.day").rowcount == 200
    t.check()


def test_a_replaced_view_with_an_outer_reference_is_an_ordinary_view(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"""BEGIN; CREATE OR REPLACE VIEW {t.daily} AS SELECT day, k, n, total
        FROM (SELECT b.* FROM (SELECT 1 AS one) AS a, LATERAL (SELECT *, false AS s FROM ({DAILY.format(f"{t} WHERE k = one")}) AS live) AS b) AS parts
        WHERE s <> coldfront._in_buckets(day, (SELECT coldfront._live_buckets('_{t.daily}_stored')))""")
    assert db.execute(f"SELECT sum(n) FROM {t.daily}").fetchone() == (333,)


def test_an_endless_refresh_does_not_hold_the_worker(db):
    def sleeper() -> tuple | None:
        return db.execute("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'").fetchone()

    def configure(setting: str) -> None:
        db.execute(f"ALTER SYSTEM SET coldfront.{setting}")
        db.execute("SELECT pg_reload_conf()")

    db.execute(f"""CREATE TABLE slow ({COLUMNS}); INSERT INTO slow {ROWS};
                   CREATE FUNCTION nap(int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(600); RETURN 1; END'""")
    create(db, "slow_tens", "SELECT id / 10 AS ten, sum(nap(v)) FROM slow GROUP BY 1")
    configure("auto_maintenance = on")
    try:
        wait_until("the refresh", sleeper)
        # This is also the signal of a fast shutdown.
        assert db.execute("SELECT pg_terminate_backend(%s, 10000)", sleeper()).fetchone() == (True,)
        db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.rollup_timeout = '200ms'")
        db.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'coldfront maintenance'")
        wait_until("the timeout", lambda: "timeout" in (status(db, "slow_tens", "trouble") or ""))
    finally:
        configure("auto_maintenance = off")
        db.execute("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
