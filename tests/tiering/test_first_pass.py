"""The first pass over a large table writes a new heap. Whatever happens meanwhile, the table stays equal to its heap twin."""

from __future__ import annotations

import os
import random
import threading

import psutil
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from first_pass import COLUMNS, OWN_TABLES, ROWS, SETTINGS, TIER, new_twins, server, session
from pairs import outcome
from probe import Running, fails, waits_for
from recovery import iceberg_table, standby_of, wait_for_replay
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical, pytest.mark.lake_path]


@pytest.fixture(scope="module")
def stack():
    with server(SCRATCH / f"first-pass-{os.getpid()}") as bare:
        yield bare


@pytest.fixture
def twins(stack, tmp_path):
    with new_twins(stack, tmp_path) as made:
        yield made


@pytest.mark.slow
def test_no_row_is_deleted_and_the_space_returns(stack, twins):
    size = "SELECT pg_table_size('t'), pg_indexes_size('t')"
    before = twins.db.execute(size).fetchone()
    definition = "SELECT indexrelid, pg_get_indexdef(indexrelid), indisvalid FROM pg_index WHERE indrelid = 't'::regclass ORDER BY 1"
    indexes = twins.db.execute(definition).fetchall()
    twins.finish()
    assert all(now < was * 0.65 for now, was in zip(twins.db.execute(size).fetchone(), before, strict=True))
    assert twins.db.execute(definition).fetchall() == indexes
    assert twins.db.execute("SELECT pg_stat_get_tuples_deleted('t'::regclass)").fetchone() == (0,)
    for key in 1, 10:
        twins.run(f"INSERT INTO @ (id) VALUES ({key})")
    twins.run("UPDATE @ SET note = note || 'x' WHERE id <= 200")
    twins.db.execute("VACUUM FULL t")
    twins.compare()


CHANGES = [
    "UPDATE @ SET n = n + 1 WHERE id % 97 = {0}",
    "UPDATE @ SET ts = current_date WHERE id % 301 = {0}",
    "UPDATE @ SET ts = current_date - 200 WHERE id % 290 = {0} * 10",
    "UPDATE @ SET id = -id WHERE id % 403 = {0}",
    "UPDATE @ SET n = 'NaN' WHERE id % 499 = {0}",
    "DELETE FROM @ WHERE id % 89 = {0}",
    "DELETE FROM @ WHERE id = 101 + {0} * 100",
    "INSERT INTO @ (id, ts) SELECT 10000 + {0} * 100 + i, current_date - i * 5 FROM generate_series(0, 40) AS i",
    "INSERT INTO @ (id, ts) VALUES (4990 - {0}, current_date), (20000 + {0}, '2001-01-01') ON CONFLICT (id) DO UPDATE SET n = 0",
    "MERGE INTO @ USING (VALUES (7 + {0})) AS s (k) ON id = k WHEN MATCHED THEN DELETE",
    "BEGIN; DELETE FROM @ WHERE id % 5 = 0; SAVEPOINT s; DELETE FROM @; ROLLBACK",
    "BEGIN; SAVEPOINT s; UPDATE @ SET kind = 0 WHERE id = 30; ROLLBACK TO s; UPDATE @ SET kind = {0} WHERE id = 30; COMMIT",
]


@pytest.mark.slow
def test_changes_between_all_steps(stack, twins):
    twins.advance_cutoff()
    with session(stack) as clerk:
        for number in range(30):
            for change in CHANGES:
                twins.run(change.format(number), clerk)
            with clerk.cursor() as cursor:
                for name in "ht":
                    with cursor.copy(f"COPY {name} (id, ts) FROM STDIN") as copy:
                        copy.write(f"{30000 + number}\t2002-02-02\n")
            # Later rows take the places of the deleted ones.
            twins.db.execute("VACUUM t")
            twins.compare(clerk)
            if (phase := twins.step()) == "ready":
                break
        assert phase == "ready"
        for change in CHANGES:
            twins.run(change.format(31), clerk)
        assert twins.step("_finish_first_pass") == "moving rows"
        twins.compare(clerk)
    twins.finish()


@pytest.mark.slow
def test_a_late_step_of_an_ordinary_pass_leaves_a_first_pass_alone(twins):
    (number,) = twins.db.execute("SELECT coldfront._first_pass_id('t')").fetchone()
    state = "SELECT phase, next_block, packed_to FROM coldfront.row_pass"
    before = twins.db.execute(state).fetchall()
    twins.db.execute("SELECT coldfront._move_rows('t', 1000)")
    for presented in number - 1, number:
        twins.db.execute("SELECT coldfront._move_rows('t', 1000, %s), coldfront._pack_next_rows('t', %s)", [presented] * 2)
        for phase in "moving rows", "copying rows":
            assert twins.db.execute("SELECT coldfront._next_row_phase('t', %s, %s)", [presented, phase]).fetchone() == (None,)
    assert twins.db.execute("SELECT in_phase FROM coldfront._begin_row_pass('t')").fetchone() == ("outdated",)
    assert twins.db.execute(state).fetchall() == before
    twins.db.execute("CALL coldfront.archive_now('t')")
    twins.run("SELECT count(*) FROM @")
    twins.finish()


@pytest.mark.slow
def test_no_ordinary_pass_begins_after_ddl_has_ended_the_first(twins):
    twins.advance_to("building indexes")
    twins.run("ALTER TABLE @ ADD a int")
    assert twins.db.execute("SELECT in_phase FROM coldfront._begin_row_pass('t')").fetchone() == ("outdated",)
    twins.db.execute(TIER)
    twins.finish()


@pytest.mark.slow
def test_a_ctid_of_the_former_heap_is_refused(stack, twins):
    former = dict(twins.db.execute("SELECT id, ctid::text FROM t WHERE id IN (3, 10, 20, 4990, 4999)").fetchall())
    twins.advance_to("ready")
    assert twins.db.execute("SELECT id FROM t WHERE ctid = %s", [former[3]]).fetchall() == [(3,)]
    twins.finish()
    with session(stack) as clerk:
        for db in twins.db, clerk:
            for at in former.values():
                fails(db, f"DELETE FROM t WHERE ctid = '{at}'", "0A000")
                fails(db, f"SELECT id FROM t WHERE ctid = '{at}'", "0A000")
        for key in former:
            (at,) = twins.db.execute("SELECT ctid::text FROM t WHERE id = %s", [key]).fetchone()
            assert clerk.execute("SELECT id FROM t WHERE ctid = %s", [at]).fetchall() == [(key,)]
    twins.compare()


def test_no_other_partition_makes_an_outdated_ctid_valid(twins):
    db = twins.db
    db.execute("CREATE TABLE parted (id int, ts timestamptz) PARTITION BY RANGE (id)")
    db.execute("CREATE TABLE old PARTITION OF parted FOR VALUES FROM (1) TO (1000); CREATE TABLE new PARTITION OF parted DEFAULT")
    db.execute("INSERT INTO parted SELECT i, current_date - CASE WHEN i % 5 = 0 OR i >= 1000 THEN 0 ELSE 100 END FROM generate_series(1, 1100) AS i")
    db.execute("SET plan_cache_mode = force_generic_plan; PREPARE find AS SELECT id FROM parted WHERE ctid = $1; EXECUTE find('(0,1)')")
    db.execute("CALL coldfront.tier_table('parted', time_column => 'ts', hot_period => '30 days', method => 'rows')")
    moved, kept = (at for (at,) in db.execute("SELECT ctid::text FROM parted WHERE id IN (3, 1002) ORDER BY id"))
    assert db.execute("SELECT ctid::text FROM new WHERE id = 1002").fetchone() == (kept,)
    assert db.execute(f"EXECUTE find('{moved}')").fetchall() == [(3,)]
    twins.archiver.run("s.parted")
    assert db.execute("SELECT max(rows_copied) FROM coldfront.row_pass").fetchone() == (800,)
    for outdated in moved, "(0,3)":
        fails(db, f"DELETE FROM parted WHERE tableoid = 'old'::regclass AND ctid = '{outdated}'", "0A000")
    for table in "parted", "new":
        assert db.execute(f"SELECT id FROM {table} WHERE ctid = '{kept}'").fetchall() == [(1002,)]
    assert db.execute(f"DELETE FROM parted WHERE ctid = ANY (ARRAY['{kept}'::tid]) RETURNING id").fetchall() == [(1002,)]
    (at,) = db.execute("SELECT ctid::text FROM parted WHERE id = 15").fetchone()
    assert db.execute("DELETE FROM parted WHERE ctid = %s AND tableoid = 'old'::regclass RETURNING id", [at]).fetchall() == [(15,)]


@pytest.mark.slow
def test_an_index_that_is_altered_while_the_exchange_waits_gets_a_new_counterpart(stack, twins):
    with stack.connect() as admin:
        admin.execute("SET allow_in_place_tablespaces = on; CREATE EXTENSION IF NOT EXISTS amcheck")
        admin.execute("CREATE TABLESPACE other OWNER keeper LOCATION ''")
        twins.advance_to("ready")
        (number,) = twins.db.execute("SELECT coldfront._first_pass_id('t')").fetchone()
        with session(stack, "keeper", autocommit=False) as mover:
            mover.execute("ALTER INDEX t_pkey SET TABLESPACE other")
            exchange = Running(session(stack, "keeper"), f"SELECT coldfront._step_for_owner('t'::regclass, '_finish_first_pass', {number})")
            waits_for(admin, exchange.pid, "Lock")
        assert exchange.works().fetchone() == ("verifying rows",)
        assert "again" not in twins.finish()
        admin.execute("SELECT bt_index_check(indexrelid) FROM pg_index WHERE indrelid = 's.t'::regclass")
        assert admin.execute("SELECT tablespace FROM pg_indexes WHERE indexname = 't_pkey'").fetchone() == ("other",)
        # A standby of this server would refuse a tablespace within the data directory.
        admin.execute("DROP TABLE s.t")
        admin.execute("DROP TABLESPACE other")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("statement", "count"),
    [
        ("DECLARE c CURSOR WITH HOLD FOR SELECT count(*) FROM v", "FETCH c"),
        ("CREATE TABLE made AS TABLE v", "SELECT count(*) FROM made"),
        ("REFRESH MATERIALIZED VIEW m", "SELECT count(*) FROM m"),
        ("CREATE TABLE made AS EXECUTE q", "SELECT count(*) FROM made"),
    ],
)
def test_a_utility_statement_that_waits_for_the_exchange_reads_all_rows(stack, twins, statement, count):
    twins.db.execute("CREATE VIEW v AS SELECT id FROM t; CREATE MATERIALIZED VIEW m AS TABLE v WITH NO DATA")
    twins.advance_to("ready")
    with session(stack, "keeper") as reader, stack.connect() as admin:
        reader.execute("PREPARE q AS TABLE v")
        with twins.db.transaction():
            assert twins.step("_finish_first_pass") == "moving rows"
            waiting = Running(reader, statement)
            waits_for(admin, waiting.pid, "Lock")
        waiting.works()
        assert reader.execute(count).fetchone() == (5000,)


@pytest.mark.slow
def test_analyze_does_not_sample_the_copies(twins):
    twins.advance_to("building indexes")
    twins.run("DELETE FROM @ WHERE id % 41 = 0")
    # An index gets the deleted rows, also those of a heap table, as long as the snapshot of any worker can see them.
    older = "SELECT count(*) FROM pg_stat_activity WHERE greatest(age(backend_xmin), age(backend_xid)) >= age(%s::xid8::xid)"
    (after,) = twins.db.execute("SELECT pg_current_xact_id()::text").fetchone()
    wait_until("older snapshots to end", lambda: twins.db.execute(older, [after]).fetchone() == (0,))
    for statement in "CREATE INDEX ON @ ((1 / (id % 41)))", "ANALYZE @", "VACUUM ANALYZE @":
        twins.run(statement)
    twins.finish()


@pytest.mark.slow
def test_equal_rows_without_a_key(twins):
    twins.run("ALTER TABLE @ DROP CONSTRAINT @_pkey; DROP INDEX @_kind; INSERT INTO @ SELECT * FROM @ WHERE id < 100")
    twins.advance_to("catching up")
    twins.run("DELETE FROM @ WHERE ctid IN (SELECT min(ctid) FROM @ WHERE id < 50 GROUP BY id)")
    twins.finish()


@pytest.mark.slow
def test_an_open_transaction_is_followed(stack, twins):
    twins.advance_cutoff()
    with session(stack, autocommit=False) as clerk:
        twins.run("UPDATE @ SET n = 0 WHERE id <= 20; INSERT INTO @ (id, ts) VALUES (0, '2001-01-01')", clerk)
        while twins.step() != "ready":
            pass
    twins.finish()


@pytest.mark.slow
@pytest.mark.parametrize("restart", [None, "VACUUM FULL t"])
def test_writers_beside_the_archiver(stack, twins, restart):
    if restart:
        twins.advance_to("ready")
        twins.db.execute(restart)
    is_over, errors = threading.Event(), []

    def write(seed: int) -> None:
        chance = random.Random(seed)
        with session(stack) as db:
            while not is_over.wait(0.005):
                key = chance.randrange(2600) * 2 + seed
                change = chance.choice(["UPDATE @ SET kind = kind + 1 WHERE id = {}", "DELETE FROM @ WHERE id = {}"]).format(key)
                insert = f"INSERT INTO @ (id, ts) VALUES ({key}, current_date - {chance.choice([0, 99])}) ON CONFLICT DO NOTHING"
                statement = chance.choice([change, insert])
                try:
                    with db.transaction():
                        assert len({db.execute(statement.replace("@", name)).rowcount for name in "th"}) == 1, statement
                except (psycopg.Error, AssertionError) as error:
                    errors.append(error)

    writers = [threading.Thread(target=write, args=(seed,)) for seed in (0, 1)]
    [writer.start() for writer in writers]
    try:
        assert "does not match" not in twins.archiver.run("s.t").stderr
    finally:
        is_over.set()
        [writer.join() for writer in writers]
    assert errors == []
    twins.finish()


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "ALTER TABLE @ ADD more text DEFAULT 'new'",
        "ALTER TABLE @ ADD more int GENERATED ALWAYS AS (id * 2) STORED",
        "ALTER TABLE @ DROP note",
        "ALTER TABLE @ RENAME kind TO sort; ALTER TABLE @ RENAME added TO kind",
        "ALTER TABLE @ ALTER n TYPE numeric(12,1)",
        "ALTER TABLE @ ALTER added SET NOT NULL, ADD CHECK (id > 0)",
        "ALTER TABLE @ ADD UNIQUE (n)",
        "CREATE INDEX ON @ (lower(left(note, 9))) WHERE kind > 3",
        "CREATE INDEX CONCURRENTLY ON @ (n)",
        "DROP INDEX CONCURRENTLY @_kind",
        "ALTER TABLE @ ALTER note SET STORAGE MAIN",
        "DELETE FROM @ WHERE kind = 0; CREATE INDEX ON @ ((100 / kind))",
        "REINDEX TABLE @",
        "REINDEX TABLE CONCURRENTLY @",
        "VACUUM FULL @",
        "CLUSTER @ USING @_kind",
        "TRUNCATE @; INSERT INTO @ (id, ts) VALUES (1, '2001-01-01')",
        "BEGIN; TRUNCATE @; ROLLBACK",
    ],
)
def test_ddl_during_the_pass(twins, statement):
    twins.advance_to("ready")
    for part in statement.split("; ") if statement.startswith("DELETE") else [statement]:
        twins.run(part)
    twins.compare()
    twins.run("DELETE FROM @ WHERE id % 33 = 0")
    twins.finish()
    twins.run("INSERT INTO @ (id) VALUES (1)")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["CALL coldfront.untier_table('t')", "DELETE FROM coldfront.partition_config", "DROP TABLE t"])
def test_nothing_is_left_of_an_abandoned_pass(stack, twins, statement):
    twins.advance_to("catching up")
    twins.db.execute(statement)
    assert twins.db.execute(OWN_TABLES).fetchone() == (0,)
    if "DROP" not in statement:
        twins.run("DELETE FROM @ WHERE id % 3 = 0")
        twins.compare()
        twins.db.execute(TIER)
        twins.finish()


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["VACUUM FULL coldfront_archive.hot_", "TRUNCATE coldfront_archive.hot_", "TRUNCATE coldfront_archive.changes_"])
def test_a_rewrite_of_its_own_tables_loses_nothing(stack, twins, statement):
    twins.advance_to("ready")
    twins.run("DELETE FROM @ WHERE id = 10")
    twins.step()
    twins.run("DELETE FROM @ WHERE id = 50")
    with stack.connect() as admin:
        admin.execute(statement + str(admin.execute("SELECT 's.t'::regclass::oid").fetchone()[0]))
    twins.finish()


@pytest.mark.slow
def test_a_pass_that_has_begun_again_is_not_finished(twins):
    twins.run("ALTER TABLE @ DROP CONSTRAINT @_pkey; DROP INDEX @_kind")
    twins.advance_to("ready")
    (number,) = twins.db.execute("SELECT coldfront._first_pass_id('t')").fetchone()
    # The archiver is about to exchange the heaps when the longer period makes the pass begin again.
    twins.db.execute(TIER.replace("30 days", "60 days"))
    for step in "_finish_first_pass", "_first_pass_step":
        assert twins.db.execute("SELECT coldfront._step_for_owner('t'::regclass, %s, %s)", [step, number]).fetchone() == ("outdated",)
    twins.db.execute("SELECT coldfront._step_for_owner('t'::regclass, '_drop_former_files', %s), coldfront._fail_first_pass('t', %s, 'late')", [number] * 2)
    assert twins.step("_finish_first_pass") == "copying rows"
    twins.compare()
    twins.finish()


@pytest.mark.slow
def test_a_writer_in_another_time_zone(twins):
    twins.run("ALTER TABLE @ ADD during tstzrange; UPDATE @ SET during = tstzrange(ts, NULL)")
    twins.advance_to("ready")
    twins.run("BEGIN; SET LOCAL timezone = 'Asia/Kolkata'; UPDATE @ SET n = 0 WHERE id < 9; COMMIT")
    twins.finish()


@pytest.mark.slow
def test_an_ordinary_pass_takes_over_if_the_new_heap_rejects_a_row(twins):
    twins.run("UPDATE @ SET note = repeat(note, 3) WHERE id = 100; ALTER TABLE @ ALTER note SET STORAGE PLAIN")
    # With so few rows, that pass does not shrink the heap, which would have to store the row again too.
    twins.run("DELETE FROM @ WHERE id > 900")
    assert twins.finish().count("row is too big") == 2


@pytest.mark.slow
def test_indexes_keep_operators_that_their_text_cannot_name(stack, twins):
    with stack.connect() as admin:
        admin.execute("CREATE EXTENSION IF NOT EXISTS citext; CREATE EXTENSION IF NOT EXISTS amcheck")
        twins.run("ALTER TABLE @ ADD state citext DEFAULT 'Open'; UPDATE @ SET state = translate(md5(id::text), 'ace', 'ACE') WHERE id % 3 = 0")
        twins.run("CREATE UNIQUE INDEX ON @ (n) WHERE state IS NOT DISTINCT FROM 'open'")
        twins.run("CREATE INDEX ON @ (NULLIF(state, '') DESC, (CASE state WHEN 'open' THEN 1 END)) INCLUDE (id) WITH (fillfactor = 50)")
        twins.finish()
        twins.run("INSERT INTO @ (id, ts, n) VALUES (9000, current_date, 2.5)")
        twins.db.execute("SET enable_seqscan = off")
        twins.run("SELECT id FROM @ WHERE (CASE state WHEN 'open' THEN 1 END) = 1 AND NULLIF(state, '') = 'OPEN' AND ts >= current_date")
        admin.execute("SELECT bt_index_check(indexrelid) FROM pg_index WHERE indrelid = 's.t'::regclass")


@pytest.mark.slow
def test_an_index_keeps_the_default_collation_on_a_column_with_another(stack, twins):
    other = "C" if twins.db.execute("SELECT 'a' < 'B'").fetchone()[0] else "en-x-icu"
    twins.run(f'ALTER TABLE @ ADD code text COLLATE "{other}"; UPDATE @ SET code = chr(65 + id % 23 + id % 3 / 2 * 32) || id')
    twins.run('CREATE UNIQUE INDEX ON @ (code COLLATE "default")')
    twins.finish()
    twins.run("INSERT INTO @ (id, ts, code) SELECT -id, ts, code FROM h WHERE id % 10 = 0 ON CONFLICT DO NOTHING RETURNING id")


@pytest.mark.slow
def test_a_domain_is_not_checked_against_outdated_copies(twins):
    twins.run("CREATE DOMAIN @_code AS int; ALTER TABLE @ ALTER kind TYPE @_code")
    twins.advance_to("ready")
    fails(twins.db, "ALTER DOMAIN t_code ADD CHECK (VALUE <> 3)", "23514")
    twins.run("DELETE FROM @ WHERE kind = 3")
    twins.run("ALTER DOMAIN @_code ADD CHECK (VALUE <> 3)")
    twins.finish()


@pytest.mark.slow
@pytest.mark.parametrize("method", ["trust", "scram-sha-256"])
def test_other_tables_have_their_turn_during_a_long_index_build(method):
    settings = {**SETTINGS, "fsync": "off", "coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}
    with Bare(SCRATCH / f"long-pass-{method}-{os.getpid()}", **settings) as bare, bare.connect() as db:
        (bare.pg.data / "pg_hba.conf").write_text(f"local all all {method}\nhost all all 127.0.0.1/32 {method}\n")
        db.execute("SELECT pg_reload_conf()")
        db.execute("""CREATE FUNCTION held(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
                      'BEGIN WHILE NOT pg_try_advisory_xact_lock_shared(1) LOOP PERFORM pg_sleep(0.1); END LOOP; RETURN i; END'""")
        db.execute(f"CREATE TABLE t ({COLUMNS}); INSERT INTO t {ROWS}; CREATE INDEX ON t (held(id))")
        # Few rows are old, so this table gets an ordinary pass. The exchange of a heap would wait for the snapshot of the build.
        db.execute("CREATE TABLE other AS SELECT id, now() - (id <= 10)::int * interval '5 years' AS ts FROM t")
        db.execute(f"SELECT pg_advisory_lock(1); {TIER}")
        wait_until("the build", lambda: db.execute("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").fetchone(), 60)
        db.execute(TIER.replace("'t'", "'other'"))
        finished = "SELECT count(*) FROM coldfront.row_pass WHERE phase = 'done'"
        wait_until("the pass over the other table", lambda: db.execute(finished).fetchone() == (1,), 120)
        db.execute("SELECT pg_advisory_unlock(1)")
        wait_until("both passes", lambda: db.execute(finished).fetchone() == (2,), 120)


@pytest.mark.slow
def test_writers_do_not_queue_behind_a_discard(stack, twins):
    twins.advance_to("ready")
    with session(stack, autocommit=False) as idle, session(stack) as clerk:
        twins.run("INSERT INTO @ (id) VALUES (0)", idle)
        discard = Running(stack.connect(), "UPDATE coldfront.partition_config SET enabled = false")
        halted = "SELECT FROM pg_locks WHERE pid = %s AND mode = 'AccessExclusiveLock' AND granted"
        wait_until("the discard to begin", lambda: twins.db.execute(halted, [discard.pid]).rowcount)
        clerk.execute("SET lock_timeout = '30s'")
        for key in range(1, 20):
            twins.run(f"INSERT INTO @ (id) VALUES (-{key})", clerk)
    discard.works()
    twins.compare()


@pytest.mark.slow
def test_an_invalid_index_on_the_toast_table_of_the_new_heap(stack, twins):
    twins.advance_to("ready")
    (number,) = twins.db.execute("SELECT 't'::regclass::oid").fetchone()
    with stack.connect() as admin, stack.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        admin.execute("SET lock_timeout = '50ms'")
        fails(admin, f"REINDEX TABLE CONCURRENTLY coldfront_archive.hot_{number}", "55P03")
    assert "again" not in twins.finish()


@pytest.mark.slow
def test_copies_obstruct_no_drop(twins):
    twins.db.execute("CREATE TYPE mood AS ENUM ('fine'); CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN 2 * n")
    twins.run("ALTER TABLE @ ADD mood mood; CREATE INDEX @_twice ON @ (twice(id))")
    twins.advance_to("ready")
    twins.run("DROP INDEX @_twice; ALTER TABLE @ DROP mood")
    twins.db.execute("DROP FUNCTION twice; DROP TYPE mood")
    twins.finish()


def test_predicate_locks_survive_the_exchange(stack, twins):
    twins.run("ALTER TABLE @ DROP CONSTRAINT @_pkey")
    twins.advance_to("ready")
    with session(stack) as early, session(stack) as late:
        late.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM h")
        early.execute("SET enable_seqscan = off; BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT FROM t WHERE kind = 777 AND ts >= current_date")
        early.execute("INSERT INTO h (id) VALUES (0); COMMIT")
        assert twins.step("_finish_first_pass") == "moving rows"
        fails(late, "INSERT INTO t (id, kind, ts) VALUES (0, 777, now()); COMMIT", "40001")


def test_the_copies_are_closed_to_everybody(stack, twins):
    twins.advance_to("ready")
    twins.run("DELETE FROM @ WHERE id = 1")
    with session(stack, "pg_read_all_data") as reader:
        for db in reader, twins.db:
            for kind in "hot", "changes", "places", "sums":
                assert outcome(db, f"TABLE {twins.own_table(kind)}") in ([], "42501")
    fails(twins.db, "SELECT coldfront._copy_next_blocks('t'::regclass, 0)", "42501")


@pytest.mark.slow
@pytest.mark.parametrize("point", ["advancing", "copying", "replacing"])
def test_a_killed_pass_goes_on(twins, point):
    if point == "copying":
        twins.advance_to("copying rows")
    twins.archiver.pause_at(point, "run", "--table", "s.t").kill()
    twins.run("DELETE FROM @ WHERE id % 33 = 0")
    twins.compare()
    files = {name for name in twins.stack.files() if name.endswith(".parquet")}
    twins.finish()
    if point == "replacing":
        assert len({name for name in twins.stack.files() if name.endswith(".parquet")} - files) <= 6, "the rows were copied again"


@pytest.mark.slow
@pytest.mark.parametrize("phase", ["copying rows", "ready", "moving rows"])
def test_a_crash_of_the_server(stack, twins, phase):
    twins.advance_to(phase.replace("moving rows", "ready"))
    twins.run("UPDATE @ SET n = 1 WHERE id % 33 = 0")
    if phase == "moving rows":
        twins.step("_finish_first_pass")
    stack.pg.kill()
    stack.pg.start()
    with session(stack, "keeper") as twins.db:
        twins.compare()
        twins.finish()


def test_a_snapshot_from_before_the_new_heap_gets_no_wrong_rows(stack, twins):
    twins.advance_to("ready")
    with session(stack) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM h")
        twins.run("DELETE FROM @ WHERE id <= 20")
        assert twins.step("_finish_first_pass") == "moving rows"
        fails(reader, "SELECT count(*) FROM t", "40001")
        reader.execute("ROLLBACK")
        twins.compare(reader)


@pytest.mark.slow
def test_a_standby_has_the_same_rows(stack, twins):
    with standby_of(stack) as standby, standby.connect() as copy:
        copy.execute("SET search_path = s")
        twins.advance_to("catching up")
        twins.run("UPDATE @ SET n = 1 WHERE id % 33 = 0")
        with stack.connect() as admin:
            wait_for_replay(admin, standby)
            twins.compare(copy)
            twins.finish()
            wait_for_replay(admin, standby)
        twins.compare(copy)


@pytest.mark.slow
def test_a_dump_during_the_pass(stack, twins, tmp_path):
    twins.advance_to("catching up")
    twins.run("DELETE FROM @ WHERE id % 33 = 0")
    dump = stack.pg.data.parent / "during.dump"
    connection = ["-h", "127.0.0.1", "-p", str(stack.pg.port), "-U", stack.pg.user]
    stack.pg.tool("pg_dump", *connection, "-Fc", "-f", str(dump), stack.pg.dbname)
    with stack.connect() as admin:
        admin.execute("CREATE DATABASE restored")
        stack.pg.tool("pg_restore", *connection, "--exit-on-error", "-d", "restored", str(dump))
        with stack.connect(dbname="restored") as restored:
            restored.execute("SET search_path = s")
            twins.compare(restored)
            twins.run("DELETE FROM @ WHERE id % 34 = 0", restored)
            twins.archiver.call("run", COLDFRONT_ARCHIVER_DSN=twins.archiver.dsn.replace(f"/{stack.pg.dbname}?", "/restored?"))
            twins.compare(restored)
            assert restored.execute(OWN_TABLES).fetchone() == (0,)
        admin.execute("DROP DATABASE restored (FORCE)")


@pytest.mark.slow
def test_the_pass_waits_for_a_standby(tmp_path):
    with Bare(SCRATCH / f"first-pass-standby-{os.getpid()}", **SETTINGS, **{"coldfront.pass_max_lag": "16MB"}) as bare, bare.connect() as db:
        db.execute(f"CREATE TABLE t ({COLUMNS}); INSERT INTO t {ROWS}")
        db.execute(TIER)
        archiver, checksum = Archiver(bare, tmp_path), "SELECT count(*), sum(hashtext(t::text)) FROM t"
        with standby_of(bare) as standby, standby.connect() as copy:
            expected = copy.execute(checksum).fetchone()
            receiver = psutil.Process(copy.execute("SELECT pid FROM pg_stat_wal_receiver").fetchone()[0])
            receiver.suspend()
            for _ in range(2):
                db.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
            assert 'standby "walreceiver" lacks' in archiver.run("public.t", code=None, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1").stderr
            receiver.resume()
            archiver.run("public.t")
            wait_for_replay(db, standby)
            assert copy.execute(checksum).fetchone() == expected
            assert iceberg_table(bare, "t").scan().to_arrow().num_rows == 4500


@pytest.mark.slow
def test_the_pass_waits_for_the_wal_archive(tmp_path):
    settings = {**SETTINGS, "archive_mode": "on", "archive_command": "false", "coldfront.pass_max_lag": "16MB"}
    with Bare(SCRATCH / f"first-pass-archive-{os.getpid()}", **settings) as bare, bare.connect() as db:
        db.execute(f"CREATE TABLE t ({COLUMNS}); INSERT INTO t {ROWS}")
        told = []
        db.add_notice_handler(lambda notice: told.append(notice.message_primary))
        db.execute(TIER.replace(")", ", dry_run => true)"))
        assert "of WAL, and needs about" in told[-1]
        db.execute(TIER)
        for _ in range(2):
            db.execute("SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
        archiver = Archiver(bare, tmp_path)
        assert "the WAL archive lacks" in archiver.run("public.t", code=None, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1").stderr
        assert db.execute("SELECT time_remaining > '0' FROM coldfront.tiering_progress").fetchone() == (True,)
        bare.pg.stop()
        bare.pg.settings["archive_command"] = "true"
        bare.pg.start()
        archiver.run("public.t")
        with bare.connect() as db:
            assert db.execute("SELECT time_remaining FROM coldfront.tiering_progress").fetchone() == (None,)
            assert iceberg_table(bare, "t").scan().to_arrow().num_rows == 4500
