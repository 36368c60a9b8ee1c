"""Tiering by partitions loses no key or constraint: neither that of one partition, nor one that an exclusion checks."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator

import psycopg
import pytest
from archive import Archiver, about_to_cut_over
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days'{})"
BY_PARTITIONS = ", method => 'partitions'"
PARTITIONS = """CREATE TABLE t_old PARTITION OF {0} FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
    CREATE TABLE t_new PARTITION OF {0} FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')"""
COLUMNS = "id int, ts date, region text DEFAULT 'eu', twice int GENERATED ALWAYS AS (id * 2) STORED"
ROW = "INSERT INTO t VALUES (1, '2020-02-02')"
ONE_LEVEL = f"CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (ts); {PARTITIONS.format('t')}; {ROW}"
TWO_LEVELS = f"""CREATE TABLE t ({COLUMNS}) PARTITION BY LIST (region);
    CREATE TABLE t_eu PARTITION OF t FOR VALUES IN ('eu') PARTITION BY RANGE (ts); {PARTITIONS.format("t_eu")}; {ROW}"""
numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"partition-rules-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "1h"}) as made:
        with made.connect() as db:
            db.execute("""CREATE ROLE app IN ROLE coldfront_admin; CREATE EXTENSION btree_gist;
                CREATE FUNCTION public.keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'""")
        yield made


@pytest.fixture
def schema(bare) -> str:
    name = f"s{next(numbers)}"
    with bare.connect() as admin:
        admin.execute(f"CREATE SCHEMA {name} AUTHORIZATION app")
    return name


def connect(bare: Bare, schema: str) -> psycopg.Connection:
    return bare.connect(options=f"-c search_path={schema},public -c role=app")


@pytest.fixture
def db(bare, schema) -> Iterator[psycopg.Connection]:
    with connect(bare, schema) as opened:
        yield opened


@pytest.fixture
def archiver(bare, tmp_path) -> Archiver:
    return Archiver(bare, tmp_path)


def tier(db: psycopg.Connection, archiver: Archiver, schema: str, arguments: str = ", retention_period => '99 years'") -> str:
    """Archives the rows that are due, and returns the method."""
    db.execute(TIER.format(arguments))
    archiver.run(f"{schema}.t")
    return db.execute("SELECT method FROM coldfront.tiering_progress WHERE schema_name = current_schema").fetchone()[0]


def exists(db: psycopg.Connection, table: str) -> bool:
    return db.execute("SELECT to_regclass(%s) IS NOT NULL", [table]).fetchone()[0]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("tree", "part"), [(ONE_LEVEL, "t_old"), (TWO_LEVELS, "t_eu")], ids=["leaf", "branch"])
def test_the_rules_of_a_partition_hold_for_its_cold_rows(db, archiver, schema, tree, part):
    db.execute(f"""{tree}; CREATE UNIQUE INDEX ON {part} (id, ts);
        ALTER TABLE {part} ADD CHECK (id > 0), ALTER id SET NOT NULL""")
    assert tier(db, archiver, schema) == "rows"
    assert db.execute("SELECT lake_rows FROM coldfront.table_size('t_old')").fetchone() == (1,)
    fails(db, ROW, "23505")
    assert db.execute(f"{ROW} ON CONFLICT DO NOTHING").rowcount == 0
    fails(db, "UPDATE t SET id = -1", "23514")
    fails(db, "UPDATE t SET id = NULL", "23502")


@pytest.mark.slow
@pytest.mark.parametrize("change", ["ALTER region TYPE text", "RENAME region TO area", "DROP region"])
def test_a_pass_that_waited_for_a_change_of_columns_lets_writes_go_on(bare, db, archiver, schema, change):
    db.execute(ONE_LEVEL.replace("region text", "region varchar"))
    db.execute(TIER.format(BY_PARTITIONS))
    # This converts the table. Its partition t_old is still hot.
    archiver.pause_at("opened", "run", "--table", f"{schema}.t").kill()
    with bare.connect() as admin, bare.connect() as runner:
        (attempt,) = admin.execute("SELECT attempt_id FROM coldfront.archive_attempt WHERE schema_name = %s", [schema]).fetchone()
        with db.transaction():
            db.execute(ROW)
            step = Running(runner, f"SELECT coldfront._attempt_watch({attempt}, '{schema}.t_old'::regclass)")
            waits_for(admin, step.pid, "Lock")
            db.execute(f"ALTER TABLE t {change}")
        step.fails("XX001")
    db.execute(ROW)
    archiver.run(f"{schema}.t")
    assert db.execute("SELECT count(*), (SELECT lake_rows FROM coldfront.table_size('t')) FROM t").fetchone() == (3, 3)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["ALTER region TYPE varchar", "RENAME region TO area", "DROP region"])
def test_a_partition_that_was_detached_and_altered_can_be_written_and_is_kept(db, archiver, schema, change):
    db.execute(f"{ONE_LEVEL}; {TIER.format(BY_PARTITIONS)}")
    archiver.pause_at("cut_over", "run", "--table", f"{schema}.t").kill()
    # The session has planned the trigger's function for the former columns.
    with db.transaction(force_rollback=True):
        db.execute("INSERT INTO t_old VALUES (7, '2020-03-03')")
    db.execute(f"ALTER TABLE t_old {change}")
    db.execute("TRUNCATE t_old; INSERT INTO t_old VALUES (7, '2020-03-03'), (8, '2020-03-03'); UPDATE t_old SET id = -id; DELETE FROM t_old WHERE id = -8")
    assert "are kept" in archiver.run(f"{schema}.t", code=1).stderr
    assert db.execute("SELECT id FROM t_old").fetchall() == [(-7,)]


@pytest.mark.slow
def test_a_change_that_could_not_be_captured_is_exported_again(bare, db, archiver, schema):
    db.execute(f"{ONE_LEVEL}; {TIER.format(BY_PARTITIONS)}")
    archiver.pause_at("verified", "run", "--table", f"{schema}.t").kill()
    db.execute("""ALTER TABLE t DETACH PARTITION t_old; ALTER TABLE t_old RENAME region TO area; UPDATE t_old SET area = 'us';
        ALTER TABLE t_old RENAME area TO region; ALTER TABLE t ATTACH PARTITION t_old FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')""")
    with bare.connect() as admin:
        replay = f"SELECT coldfront._attempt_replay(attempt_id, false) FROM coldfront.archive_attempt WHERE schema_name = '{schema}'"
        assert "other columns" in str(fails(admin, replay, "XX001"))
    archiver.run(f"{schema}.t")
    assert db.execute("SELECT region FROM _t_cold").fetchall() == [("us",)]


OBSTACLES = {
    "CREATE UNIQUE INDEX own ON t_old (id, ts)": "key own",
    "CREATE UNIQUE INDEX own ON t_eu (ts) WHERE id > 0": "key own",
    "ALTER TABLE t ADD UNIQUE (id, ts, region); ALTER TABLE t_old ADD CONSTRAINT own UNIQUE (id, ts)": "key own",
    "ALTER TABLE t ADD UNIQUE (id, ts, region); CREATE UNIQUE INDEX own ON t_old (id, ts, region) NULLS NOT DISTINCT": "key own",
    "ALTER TABLE t_old ADD CONSTRAINT own EXCLUDE USING gist (ts WITH =, id WITH <>)": "constraint own",
    "ALTER TABLE t_new ADD CONSTRAINT own CHECK (id > 0)": "constraint own",
    "ALTER TABLE t_old ADD CONSTRAINT own CHECK (ts >= '2020-02-01')": "constraint own",
    "ALTER TABLE t_old ADD CONSTRAINT own CHECK (id > 0); ALTER TABLE t_new ADD CONSTRAINT own CHECK (id > 0)": "constraint own",
    "ALTER TABLE t_eu ALTER id SET NOT NULL": "NOT NULL for column id",
    "ALTER TABLE t_old ALTER twice SET EXPRESSION AS (id * 3)": "expression of column twice",
    "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1); ALTER TABLE t_eu ADD CONSTRAINT own FOREIGN KEY (id) REFERENCES p": "foreign key own",
    "CREATE TRIGGER own BEFORE INSERT ON t_eu FOR EACH ROW EXECUTE FUNCTION keep()": "trigger own",
    "CREATE TRIGGER own BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION keep(); ALTER TABLE t_old DISABLE TRIGGER own": "trigger own",
}  # fmt: skip


@pytest.mark.postgres(17, "SET EXPRESSION")
def test_each_rule_of_a_partition_is_an_obstacle(db):
    db.execute(TWO_LEVELS)
    for statement, words in OBSTACLES.items():
        with db.transaction(force_rollback=True):
            db.execute(statement)
            assert words in fails(db, TIER.format(BY_PARTITIONS), "0A000").diag.message_detail, statement


@pytest.mark.slow
@pytest.mark.postgres(18, "NOT ENFORCED")
def test_a_rule_that_changes_nothing_is_no_obstacle(db, archiver, schema):
    db.execute(f"""{TWO_LEVELS}; ALTER TABLE t ADD UNIQUE (id, ts, region), ADD CHECK (id > 0);
        ALTER TABLE t_old ADD CHECK (ts >= '2020-01-01' AND ts < '2021-01-01'), ADD CHECK (region = 'eu'), ADD CHECK (id >= 0),
            ADD CHECK (id > 5) NOT ENFORCED, ALTER ts SET NOT NULL, ALTER id SET DEFAULT 7, ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON t_old USING (id > 5);
        CREATE UNIQUE INDEX ON t_old (region, twice, ts, id); CREATE INDEX ON t_old (id)""")
    assert tier(db, archiver, schema, BY_PARTITIONS) == "partitions"
    assert not exists(db, "t_old")
    fails(db, ROW, "23505")


@pytest.mark.slow
def test_a_later_rule_keeps_its_partition_once_that_is_due(db, archiver, schema):
    db.execute(f"""{ONE_LEVEL}; DROP TABLE t_new;
        CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2099-01-01') TO ('2100-01-01')""")
    assert tier(db, archiver, schema) == "partitions"
    partition = "CREATE TABLE t_{0} PARTITION OF t FOR VALUES FROM ('{0}-01-01') TO ('{1}-01-01')"
    db.execute(f"{partition.format(2021, 2022)}; CREATE UNIQUE INDEX ON t_new (id, ts)")
    assert tier(db, archiver, schema) == "partitions"
    assert not exists(db, "t_2021")

    row = "INSERT INTO t VALUES (1, '2022-02-02')"
    db.execute(f"{partition.format(2022, 2023)}; CREATE UNIQUE INDEX own ON t_2022 (id, ts); {row}")
    assert "key own exists only on" in archiver.run(f"{schema}.t", code=1).stderr
    fails(db, row, "23505")
    db.execute("CREATE UNIQUE INDEX ON t (id, ts)")
    archiver.run(f"{schema}.t")
    assert not exists(db, "t_2022")
    fails(db, row, "23505")


def test_a_rule_that_comes_during_a_pass_stops_the_cutover(db, archiver, schema):
    db.execute(f"{ONE_LEVEL}; {TIER.format(BY_PARTITIONS).replace('30 days', '99 years')}")
    archiver.run(f"{schema}.t")
    db.execute(TIER.format(""))
    with about_to_cut_over(db, archiver, f"{schema}.t") as (reader, going):
        db.execute("CREATE UNIQUE INDEX own ON t_old (id, ts)")
        reader.rollback()
        assert "key own exists only on" in going.communicate(timeout=60)[1]
    fails(db, ROW, "23505")


STAYS = f"""CREATE TABLE t (room int, ts date, during daterange, note text) PARTITION BY RANGE (ts); {PARTITIONS.format("t")};
    INSERT INTO t VALUES (1, '2020-03-01', '[2020-03-01,2020-03-10)'), (1, '2020-03-01', '[2020-03-10,2020-03-20)')"""
STAY = "INSERT INTO t VALUES ({}, '2020-03-01', '[2020-03-{},2020-03-{})')"
TEMPORAL_KEY = "PRIMARY KEY (room, ts, during WITHOUT OVERLAPS)"
EXCLUSIONS = {
    "primary key": TEMPORAL_KEY,
    "deferred key": "UNIQUE (room, ts, during WITHOUT OVERLAPS) INITIALLY DEFERRED",
    "exclusion": "EXCLUDE USING gist ((room + 0) WITH =, ts WITH =, during WITH &&) WHERE (room > 0)",
}


@pytest.mark.slow
@pytest.mark.postgres(18, "WITHOUT OVERLAPS")
@pytest.mark.parametrize(("what", "path"), [*((what, "lake") for what in EXCLUSIONS), ("primary key", "wal")])
def test_an_exclusion_holds_for_cold_rows(db, archiver, schema, what, path):
    db.execute(f"{STAYS}; ALTER TABLE t ADD {EXCLUSIONS[what]}")
    assert tier(db, archiver, schema) == "partitions"
    db.execute(f"SELECT coldfront.set_write_path('{schema}', 't', '{path}')")
    fails(db, "INSERT INTO t TABLE t", "23P01")
    fails(db, STAY.format(1, 19, 25), "23P01")
    fails(db, "UPDATE t SET during = '[2020-03-01,2020-03-11)' WHERE lower(during) = '2020-03-01'", "23P01")
    if what != "deferred key":
        assert db.execute(f"{STAY.format(1, 19, 25)} ON CONFLICT DO NOTHING").rowcount == 0
    db.execute(f"{STAY.format(1, 20, 25)}; {STAY.format(2, 11, 25)}")
    assert db.execute("UPDATE t SET note = 'seen'").rowcount == 4
    db.execute(f"DELETE FROM t WHERE room = 1 AND lower(during) = '2020-03-10'; {STAY.format(1, 11, 19)}")
    db.execute("REINDEX TABLE t")
    db.execute("CALL coldfront.untier_table('t')")
    assert db.execute("SELECT count(*) FROM t").fetchone() == (4,)


@pytest.mark.slow
@pytest.mark.postgres(18, "WITHOUT OVERLAPS")
def test_an_exclusion_waits_for_the_removal_of_a_cold_row(bare, db, archiver, schema):
    db.execute(f"{STAYS}; ALTER TABLE t ADD {TEMPORAL_KEY}")
    tier(db, archiver, schema)
    db.execute(f"SELECT coldfront.set_write_path('{schema}', 't', 'wal')")
    with connect(bare, schema) as other, bare.connect() as watcher:
        for is_undone in True, False:
            with db.transaction(force_rollback=is_undone):
                db.execute("DELETE FROM t WHERE lower(during) = '2020-03-10'")
                insert = Running(other, STAY.format(1, 11, 12))
                waits_for(watcher, insert.pid, "Lock")
            insert.fails("23P01") if is_undone else insert.works()


@pytest.mark.slow
@pytest.mark.postgres(18, "WITHOUT OVERLAPS")
def test_a_new_exclusion_is_validated_against_cold_rows(db, archiver, schema):
    db.execute(f"{STAYS}; {STAY.format(1, 15, 16)}")
    tier(db, archiver, schema)
    for definition in EXCLUSIONS.values():
        fails(db, f"ALTER TABLE t ADD {definition}", "23P01")
    db.execute("UPDATE t SET during = 'empty' WHERE lower(during) = '2020-03-15'")
    fails(db, f"ALTER TABLE t ADD {TEMPORAL_KEY}", "23514")
    db.execute(f"DELETE FROM t WHERE isempty(during); ALTER TABLE t ADD {TEMPORAL_KEY}")
    fails(db, STAY.format(1, 15, 16), "23P01")


@pytest.mark.slow
@pytest.mark.postgres(18, "WITHOUT OVERLAPS")
def test_a_period_refers_to_cold_rows(db, archiver, schema):
    key = "FOREIGN KEY (room, ts, PERIOD during) REFERENCES t (room, ts, PERIOD during)"
    db.execute(f"{STAYS}; ALTER TABLE t ADD {TEMPORAL_KEY}; CREATE TABLE child (LIKE t, {key})")
    assert tier(db, archiver, schema) == "partitions"
    visit = STAY.replace("INTO t", "INTO child")
    db.execute(visit.format(1, "05", 15))
    fails(db, visit.format(1, 15, 21), "23503")
    fails(db, "DELETE FROM t WHERE lower(during) = '2020-03-10'", "23503")
    fails(db, "UPDATE t SET during = '[2020-03-10,2020-03-12)' WHERE lower(during) = '2020-03-10'", "23503")
    db.execute("UPDATE t SET during = '[2020-03-10,2020-03-15)' WHERE lower(during) = '2020-03-10'")
    db.execute("CALL coldfront.untier_table('t')")
    fails(db, "DELETE FROM t", "23503")


@pytest.mark.postgres(18, "WITHOUT OVERLAPS")
def test_the_periods_of_cold_rows_must_be_covered(db):
    db.execute(f"""{STAYS}; ALTER TABLE t ADD {TEMPORAL_KEY}; CREATE TABLE child (LIKE t) USING iceberg;
        INSERT INTO child VALUES (1, '2020-03-01', '[2020-03-05,2020-03-21)')""")
    db.execute("SELECT coldfront.drain('child')")
    (before,) = db.execute("SELECT snapshot_id FROM coldfront.snapshots('child') WHERE is_current").fetchone()
    add_key = "ALTER TABLE child ADD FOREIGN KEY (room, ts, PERIOD during) REFERENCES t (room, ts, PERIOD during)"
    fails(db, add_key, "23503")
    db.execute("UPDATE child SET during = '[2020-03-05,2020-03-20)'; SELECT coldfront.drain('child')")
    db.execute(add_key)
    fails(db, "DELETE FROM t WHERE lower(during) = '2020-03-10'", "23503")
    fails(db, f"SELECT coldfront.rollback_table('child', {before})", "23503")
    db.execute(STAY.format(1, 20, 21))
    db.execute(f"SELECT coldfront.rollback_table('child', {before})")
