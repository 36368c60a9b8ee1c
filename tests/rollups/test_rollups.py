"""A rollup equals its query after every kind of write and DDL, and computes only what has changed."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from rollup_tables import COLUMNS, DAILY, ROWS, SETTINGS, Source, computed_rows, create, status
from table_kinds import HEAP, HOT_SINCE, KINDS, Table, make_cold, settle

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"rollups-{os.getpid()}", **SETTINGS) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("RESET ROLE; DELETE FROM coldfront.partition_config")


@pytest.fixture
def t(bare, db):
    return Source(bare, db)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_writes_keep_a_rollup_equal_to_its_query(bare, db, kind):
    t = Source(bare, db, kind)
    assert computed_rows(db, f"TABLE {t.daily}") == 0
    db.execute(f"INSERT INTO {t} VALUES (-1, '2020-10-05 01:00', 1, 1), (-2, '2021-03-05 01:00', 1, 1)")
    assert status(db, t.daily) == [f"[{day} 00:00:00+00,{day} 00:00:00+00]" for day in ("2020-10-05", "2021-03-05")]
    assert computed_rows(db, f"TABLE {t.daily}") == 6
    t.check()
    settle(db, t.archiver, t.table)
    assert status(db, t.daily) == status(db, t.monthly) == []
    with db.cursor().copy(f"COPY {t} FROM STDIN") as copy:
        copy.write("-3\t2020-11-11\t1\t1\n-4\t2021-02-02\t1\t1\n")
    t.check(
        "UPDATE $t SET ts = ts + CASE WHEN id < 500 THEN 100 ELSE -100 END * interval '1 day' WHERE id IN (50, 800)",
        "DELETE FROM $t WHERE id IN (70, 900)",
        "SET coldfront.bulk_rows = 20; UPDATE $t SET v = v + 1 WHERE id BETWEEN 100 AND 600",
        "DELETE FROM $t WHERE ts < '2021-06-01'",
        f"INSERT INTO $t {ROWS}",
        "TRUNCATE $t",
    )


@pytest.mark.slow
def test_other_ways_to_write(bare, db, t):
    (snapshot,) = db.execute(f"SELECT snapshot_id FROM coldfront.snapshots('{t}')").fetchone()
    path = bare.run_dir / "rows.parquet"
    t.check(
        f"COPY (SELECT id + 5000 AS id, ts, k, v FROM $t WHERE id < 50) TO '{path}' (FORMAT parquet)",
        f"SET coldfront.bulk_rows = 10; COPY $t FROM '{path}' (FORMAT parquet)",
        "ALTER TABLE $t ADD PRIMARY KEY (id)",
        "INSERT INTO $t VALUES (5, NULL, 1, 1), (-1, '2021-02-02', 1, 1) ON CONFLICT (id) DO UPDATE SET ts = excluded.ts",
        "MERGE INTO $t USING (VALUES (5), (400), (-2)) AS s (n) ON id = n WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (n, now())",
        f"SELECT coldfront.rollback_table('$t', {snapshot})",
        "SELECT coldfront.raw_query('DELETE FROM ice.public.$t WHERE id < 10')",
        "INSERT INTO $t SELECT 9000 + row_number() OVER (), day + interval '1 day', k, n FROM $t_daily",
        "DELETE FROM _$t_daily_stored WHERE k = 1",
        "TRUNCATE _$t_daily_stored",
        "ALTER TABLE _$t_daily_stored SET ACCESS METHOD iceberg",
        "SELECT coldfront.drain('_$t_daily_stored'); UPDATE $t SET v = 0 WHERE id = 333",
        "ALTER TABLE $t SET ACCESS METHOD heap; DELETE FROM $t WHERE id = 20",
        "DELETE FROM $t WHERE id = 30",
    )
    db.execute(f"DROP VIEW {t.daily} CASCADE")
    assert db.execute(f"SELECT * FROM coldfront.tiered_views WHERE table_name = '_{t.daily}_stored'").fetchall() == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rows", "partitions-lake"])
def test_tiering_a_table_that_has_rollups(bare, db, kind):
    t = Source(bare, db, KINDS[kind].twin())
    make_cold(db, t.archiver, [Table("public", str(t), KINDS[kind])])
    t.check("DELETE FROM $t WHERE id IN (5, 905)", "DELETE FROM $t WHERE id IN (15, 915)")
    assert computed_rows(db, f"TABLE {t.daily}") == 0
    assert db.execute(f"SELECT tgname FROM pg_trigger WHERE tgrelid = '{t}'::regclass").fetchall() == []
    t.check("CALL coldfront.untier_table('$t')", "DELETE FROM $t WHERE id = 25")


@pytest.mark.slow
def test_ddl_on_partitions(bare, db):
    t = Source(bare, db, "partitions-wal")
    attach = "ALTER TABLE $t ATTACH PARTITION $t_new FOR VALUES FROM ('2021-01-01') TO ('2200-01-01')"
    t.check(
        "UPDATE $t_new SET v = 0 WHERE id = 777",
        "SET session_replication_role = replica; DELETE FROM $t WHERE id = 600; RESET session_replication_role",
        "ALTER TABLE $t_new DISABLE TRIGGER ALL; DELETE FROM $t WHERE id = 700; ALTER TABLE $t_new ENABLE TRIGGER ALL",
        "ALTER TABLE $t DETACH PARTITION $t_new",
        attach,
        "CREATE TABLE $t_far PARTITION OF $t FOR VALUES FROM ('2200-01-01') TO ('2201-01-01'); INSERT INTO $t VALUES (1, '2200-02-02')",
        "INSERT INTO $t VALUES (1, '2200-03-03')",
        "DROP TABLE $t_far",
        "TRUNCATE $t_new",
        "CALL coldfront.untier_table('$t')",
        "DELETE FROM $t WHERE id = 7",
    )
    assert computed_rows(db, f"TABLE {t.daily}") == 0
    db.execute(f"DROP VIEW {t.daily} CASCADE")
    assert db.execute(f"SELECT tgname FROM pg_trigger, pg_partition_tree('{t}') WHERE tgrelid = relid").fetchall() == []
    assert db.execute(f"SELECT relname FROM pg_class WHERE relname ~ '^_{t}_.*stored'").fetchall() == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "bucket",
    [
        "date_trunc('hour', ts)",
        "ts::date",
        "date_trunc('week', ts::date)",
        "date_bin('15 minutes', ts AT TIME ZONE 'America/St_Johns', '2000-01-01')",
        "date_bin(7 * interval '1 minute', ts, '2000-01-01')",
        "id / (2 * 5) * 10",
    ],
)
def test_buckets_match_the_query_across_a_clock_change(bare, db, bucket):
    """At 00:01 on 7 November 2010, the clocks of this zone went back to the previous day."""
    t = Source(bare, db, HEAP)
    db.execute("SET timezone = 'America/St_Johns'")
    db.execute(f"INSERT INTO {t} SELECT -g, timestamptz '2010-11-07 00:00Z' + g * interval '5 minutes', 1, g FROM generate_series(1, 80) AS g")
    t.add("custom", f"SELECT count(DISTINCT v), {bucket} AS b, percentile_cont(0.5) WITHIN GROUP (ORDER BY v) FROM {{}} WHERE v <> 3 GROUP BY b")
    t.refresh()
    extremes = "(NULL, NULL, 1, 1), (9223372036854775807, 'infinity', 1, 1), (-9223372036854775808, '-infinity', 1, 1), (0, '250000-01-01', 1, 1)"
    t.check(*(f"UPDATE $t SET v = v + 100 WHERE id = -{n}" for n in (25, 30, 31, 43)), f"INSERT INTO $t VALUES {extremes}", "DELETE FROM $t WHERE v = 1")
    with bare.connect() as other:
        other.execute(f"DELETE FROM {t} WHERE id BETWEEN -40 AND -28")
        t.refresh(other)
    assert t.differences() == []


def test_conditions_limit_what_is_computed(db, t):
    db.execute(f"UPDATE {t} SET v = v + 1")
    assert computed_rows(db, f"SELECT * FROM {t.daily} WHERE day > '2020-12-01' AND '2020-12-03' >= day AND k IN (1, 2)") == 4
    db.execute(f"SET plan_cache_mode = force_generic_plan; PREPARE one AS SELECT * FROM {t.daily} WHERE day = $1 AND k = $2")
    assert computed_rows(db, "EXECUTE one('2020-12-01', 1)") == 1
    for where in "day < date '2020-11-01'", "day >= '2021-01-01 10:00' AND n > 1", "k = 1 OR day = '2021-01-01'", "k < ALL ('{2, 3}')":
        assert t.differences(names=[t.daily], where=where) == [], where
    for query in (
        f"SELECT count(*), sum(total) FROM {t} AS e LEFT JOIN {{}} AS r ON r.day = e.ts AND r.k = e.k",
        "SELECT (SELECT max(total) FROM {} AS r WHERE k = g) FROM generate_series(0, 2) AS g",
        "SELECT * FROM {} AS r ORDER BY day DESC, k LIMIT 2",
    ):
        assert db.execute(query.format(t.daily)).fetchall() == db.execute(query.format(f"({DAILY.format(t)})")).fetchall()


def test_a_changed_definition_is_followed(db, t):
    function = "CREATE OR REPLACE FUNCTION weight(v int) RETURNS int LANGUAGE sql IMMUTABLE RETURN v * {}"
    db.execute(function.format(2))
    t.add("weighted", "SELECT id / 100 AS b, sum(weight(v)) FROM {} GROUP BY 1 HAVING count(*) > 99")
    t.refresh()
    t.check(function.format(3), "ALTER TABLE $t RENAME ts TO at; DELETE FROM $t WHERE id = 1; ALTER TABLE $t RENAME at TO ts")
    db.execute(f"CREATE OR REPLACE VIEW {t.daily} AS {DAILY.format(t)}; DELETE FROM {t} WHERE id = 500")
    assert t.differences() == []
    fails(db, f"CALL coldfront.refresh_rollup('{t.daily}')", "42704")


def test_unsupported_queries_are_refused_with_their_cause(db, t):
    daily = DAILY.format(t)
    for query, cause in {
        DAILY.format(f"{t} JOIN pg_am ON true"): "a join",
        DAILY.format(f"{t} WHERE ts < now()"): "now is not immutable",
        DAILY.format(f"{t} WHERE k IN (SELECT 1)"): "a subquery",
        DAILY.format(f"{t} WHERE tableoid > 0"): "system column",
        daily + " LIMIT 3": "LIMIT",
        daily + "; SELECT 1": "single SELECT",
        daily.replace("count(*)", "rank() OVER ()"): "window",
        daily.replace("1, 2", "ROLLUP (1, 2)"): "GROUPING SETS",
        f"DELETE FROM {t}": "single SELECT",
        f"SELECT k, count(*) FROM {t} GROUP BY 1": "bucket",
        f"SELECT id / -5, count(*) FROM {t} GROUP BY 1": "bucket",
        f"SELECT n / 5, count(*) FROM {t.daily} GROUP BY 1": "bucket",
        f"SELECT date_bin('1 month', ts, '2020-01-01') FROM {t} GROUP BY 1": "months",
        "SELECT pid / 5 FROM pg_stat_activity GROUP BY 1": "cannot be tracked",
    }.items():
        assert cause in str(fails(db, "CALL coldfront.create_rollup('refused', %s)", "0A000", params=[query])), query
    fails(db, f"DELETE FROM {t.daily}", "55000")
    fails(db, f"DROP TABLE {t}", "2BP01")
    db.execute(f"DROP TABLE {t} CASCADE")
    assert db.execute(f"SELECT relname FROM pg_class WHERE relname ~ '^_(refused|{t})_'").fetchall() == []


def test_older_snapshots_and_cursors_keep_their_rows(bare, db, t):
    with bare.connect() as other:
        other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        before = other.execute(f"SELECT * FROM {t.daily} ORDER BY 1, 2").fetchall()
        db.execute(f"BEGIN; DECLARE early CURSOR FOR SELECT * FROM {t.daily} ORDER BY 1, 2; SAVEPOINT s")
        t.check("DELETE FROM $t WHERE id = 1", "ROLLBACK TO s", "DELETE FROM $t WHERE id = 100")
        assert db.execute("FETCH ALL early").fetchall() == before
        t.check("COMMIT")
        assert other.execute(f"SELECT * FROM {t.daily} ORDER BY 1, 2").fetchall() == before
        other.execute(f"INSERT INTO {t} VALUES (0, '2021-02-02', 1, 1); PREPARE TRANSACTION 'late'")
        t.check("SET default_transaction_isolation = 'repeatable read'", "COMMIT PREPARED 'late'")


def test_a_new_rollup_in_one_transaction(db):
    db.execute(f"BEGIN; CREATE TABLE young ({COLUMNS}); INSERT INTO young {ROWS}")
    create(db, "young_daily", DAILY.format("young"))
    db.execute("CALL coldfront.refresh_rollup('young_daily'); TRUNCATE young; COMMIT")
    assert db.execute("TABLE young_daily").fetchall() == []


def test_writers_and_refreshes_do_not_wait_for_each_other(bare, db, t):
    insert = f"INSERT INTO {t} VALUES (0, '2021-02-02', 1, 1)"
    with bare.connect() as writer:
        for session in db, writer:
            session.execute("SET lock_timeout = '5s'")
        for _ in range(5):
            writer.execute(insert)
        assert db.execute(f"SELECT count(*) FROM coldfront.rollup_change WHERE rollup = '{t.daily}'::regclass").fetchone() == (1,)
        writer.execute(f"BEGIN; {insert}")
        t.refresh()
        writer.execute("COMMIT")
        assert t.differences() == []
        writer.execute(insert)
        with db.transaction():
            t.refresh()
            writer.execute(insert)
        assert t.differences() == []


def test_the_first_refresh_waits_for_earlier_writers(bare, db, t):
    with bare.connect() as writer, bare.connect() as refresher:
        writer.execute(f"BEGIN; DELETE FROM {t} WHERE id = 5")
        refresh = Running(refresher, f"CALL coldfront.refresh_rollup('{t.add('late', DAILY)}')")
        waits_for(db, refresh.pid, "Lock")
        db.execute(f"INSERT INTO {t} VALUES (0, '2021-02-02', 1, 1)")
        writer.execute("COMMIT")
        refresh.works()
    assert t.differences() == []


def test_serializable_sees_the_conflict(bare, db, t):
    with bare.connect() as other:
        for session in db, other:
            session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT sum(n) FROM {t.daily}; INSERT INTO {t} VALUES (0, now())")
        db.execute("COMMIT")
        fails(other, "COMMIT", "40001")


def test_an_interrupted_fill_keeps_its_batches(db, t):
    name = t.add("fragile", "SELECT date_trunc('day', ts, 'UTC') AS day, sum(1000 / (id - 300)) FROM {} GROUP BY 1")
    db.execute("SET coldfront.rollup_batch_rows = 200")
    fails(db, f"CALL coldfront.refresh_rollup('{name}')", "22012")
    assert 0.5 < status(db, name, "progress") < 0.7
    assert computed_rows(db, f"SELECT * FROM {name} WHERE day > '2021-01-15'") == 0
    t.check("DELETE FROM $t WHERE id = 300")
    assert status(db, name, "progress = 1 AND lag = '0'")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rows", "partitions-wal"])
def test_retention_freezes_whole_buckets(bare, db, kind):
    t = Source(bare, db, kind)
    t.add("weekly", DAILY.replace("'day'", "'week'"))
    db.execute(f"DELETE FROM {t} WHERE id = 5")

    def contents() -> list:
        return [db.execute(f"SELECT * FROM {name} ORDER BY 1, 2").fetchall() for name in t.rollups]

    before = contents()
    db.execute("UPDATE coldfront.partition_config SET retention_period = make_interval(days => current_date - date '2020-12-01')")
    t.archiver.run(str(t.table))
    # That day is a Tuesday.
    assert db.execute(f"SELECT min(ts)::text FROM {t}").fetchone() == ("2020-11-30 00:00:00+00",)
    assert status(db, t.daily, "frozen_below") == "2020-11-30 00:00:00+00"
    db.execute(f"INSERT INTO {t} VALUES (0, '2020-10-10', 1, 1)")
    assert contents() == before
    t.refresh()
    assert contents() == before
    db.execute(f"DELETE FROM {t} WHERE ts = '2020-12-01'")
    assert t.differences(names=[t.daily], where="day >= '2020-12-01'") == []
    db.execute(f"DELETE FROM _{t.daily}_stored WHERE day < '2020-11-01'")
    assert db.execute(f"SELECT min(month)::date::text FROM {t.monthly}").fetchone() == ("2020-11-01",)


@pytest.mark.slow
def test_retention_of_a_stored_table_freezes_coarser_rollups(bare, db):
    t = Source(bare, db, "rows")
    stored = f"_{t.daily}_stored"
    db.execute(f"CALL coldfront.tier_table('{stored}', 'day', {HOT_SINCE.format('2021-01-01')})")
    t.archiver.run(f"public.{stored}")
    for table, day in (t, "2020-12-01"), (stored, "2020-11-15"):
        db.execute(f"UPDATE coldfront.partition_config SET retention_period = {HOT_SINCE.format(day)} WHERE table_name = '{table}'")
        t.archiver.run(f"public.{table}")
    t.refresh()
    assert db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone() == (1000,)
    assert db.execute(f"SELECT min(day)::date::text FROM {t.daily}").fetchone() == ("2020-11-01",)


def test_a_role_sees_what_a_view_would_show(db, t):
    db.execute(f"""CREATE ROLE analyst; CREATE ROLE reader; GRANT CREATE ON SCHEMA public TO analyst, reader;
                   CREATE VIEW plain AS {DAILY.format(t)}; GRANT SELECT ON {t} TO analyst; GRANT SELECT ON plain, {t.daily} TO reader;
                   ALTER VIEW plain OWNER TO analyst; ALTER VIEW {t.daily} OWNER TO analyst; DELETE FROM {t} WHERE id = 5""")

    def compare(statement: str, count: int) -> None:
        db.execute(f"RESET ROLE; {statement}; SET ROLE reader")
        rows = [db.execute(f"SELECT * FROM {name} ORDER BY 1, 2", prepare=True).fetchall() for name in ("plain", t.daily)]
        assert rows[0] == rows[1] and len(rows[0]) == count

    compare("SELECT", 600)
    for statement in f"TABLE _{t.daily}_stored", f"TABLE {t.monthly}", f"CALL coldfront.refresh_rollup('{t.daily}')":
        fails(db, statement, "42501")
    fails(db, "CALL coldfront.create_rollup('mine', %s)", "42501", params=[DAILY.format(t)])
    assert db.execute("TABLE coldfront.stat_rollups").fetchall() == []
    compare(f"CALL coldfront.refresh_rollup('{t.daily}'); ALTER TABLE {t} ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON {t} USING (k = 1)", 200)
    db.execute("CREATE FUNCTION is_one(k int) RETURNS bool LANGUAGE plpgsql COST 1e-45 AS 'BEGIN ASSERT k = 1; RETURN true; END'")
    assert db.execute(f"SELECT count(*) FROM {t.daily} WHERE is_one(k)").fetchone() == (200,)
    db.execute("RESET ROLE")
    assert db.execute(f"SELECT sum(n) FROM {t.monthly}").fetchone() == (333,)
    fails(db, f"CALL coldfront.refresh_rollup('{t.daily}')", "42501")
    compare(f"ALTER TABLE {t} DISABLE ROW LEVEL SECURITY", 600)
    assert computed_rows(db, f"TABLE {t.daily}") == 0
    db.execute(f"RESET ROLE; REVOKE SELECT ON {t} FROM analyst; SET ROLE reader")
    fails(db, f"TABLE {t.daily}", "42501")


def test_an_ordinary_role_owns_a_rollup(db):
    db.execute("CREATE ROLE app; CREATE SCHEMA app AUTHORIZATION app; SET ROLE app; SET search_path = app")
    db.execute(f"CREATE TABLE own ({COLUMNS}); INSERT INTO own {ROWS}")
    create(db, '"Own days"', DAILY.format("own"))
    db.execute("""CALL coldfront.refresh_rollup('"Own days"')""")
    db.execute("DELETE FROM own WHERE id = 1")
    assert db.execute('SELECT sum(n) FROM app."Own days"').fetchone() == (999,)
    assert len(status(db, '"Own days"')) == 1
    db.execute('DROP VIEW "Own days"; DROP TABLE own; DROP SCHEMA app')


@pytest.mark.slow
def test_no_row_expires_if_the_retention_changes_meanwhile(bare, db):
    t = Source(bare, db, "partitions-wal")
    retain = "UPDATE coldfront.partition_config SET retention_period = make_interval(days => current_date - date '{}')".format
    db.execute(retain("2020-12-01"))
    (expiry,) = db.execute(f"SELECT coldfront._expiry('public', '{t}')").fetchone()
    db.execute(retain("2020-11-01"))
    fails(db, f"SELECT coldfront._freeze_rollups('public', '{t}', '{expiry}', '{t}', '{expiry}')", "40001")
