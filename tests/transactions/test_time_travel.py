"""Listing, reading and restoring past states, on both kinds of catalog. Heap copies and PyIceberg are the judges."""

import json
from pathlib import Path

import pytest
import test_lake_writes
from archive import make
from examples import blocks
from probe import Running, fails, waits_for
from stack import REPO

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
server, t = test_lake_writes.server, test_lake_writes.t
both_paths = pytest.mark.parametrize("path", ["lake", "wal"])
# These tests exercise code that does not depend on the catalog.
embedded = pytest.mark.parametrize("server", ["embedded"], indirect=True)
rest = pytest.mark.parametrize("server", ["rest"], indirect=True)
INSERT = "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')"
ROWS = [(1, "a"), (2, "b"), (3, "c")]


def commit(t, sql: str) -> int:
    """Runs a transaction, drains it if necessary, and returns the ID of the resulting snapshot."""
    t.db.execute(sql)
    t.db.execute("SELECT coldfront.drain('t') WHERE coldfront._write_path(%s) = 'wal'", [f"{t.schema}.t"])
    return t.rows("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current")[0][0]


def at(snapshot: object) -> str:
    return f"coldfront.at_snapshot(NULL::t, {snapshot})"


def rollback(arguments: object) -> str:
    return f"SELECT coldfront.rollback_table('t', {arguments})"


def states(t) -> list[int]:
    return [row[0] for row in t.rows("SELECT snapshot_id FROM coldfront.snapshots('t')")]


def create_role(t) -> str:
    t.db.execute(f"CREATE ROLE {t.schema}; GRANT USAGE ON SCHEMA {t.schema} TO {t.schema}")
    return t.schema


@pytest.mark.slow
@both_paths
def test_every_committed_state_can_be_read_and_restored(t, path):
    t.create(partition="bucket(2, id)", path=path)
    assert states(t) == []
    history = []
    for sql in (
        "INSERT INTO t SELECT i, 'a' FROM generate_series(1, 9) AS i",
        "UPDATE t SET v = 'b' WHERE id < 3; DELETE FROM t WHERE id = 5",
        "DELETE FROM t; INSERT INTO t VALUES (10, 'c')",
    ):
        history.append((commit(t, sql), t.rows("SELECT now()")[0][0], t.rows()))
    assert states(t) == [snapshot for snapshot, _, _ in history]
    for snapshot, time, rows in history:
        assert t.rows(f"SELECT * FROM {at(snapshot)} ORDER BY id") == rows
        assert t.rows(f"SELECT * FROM coldfront.as_of(NULL::t, '{time}') ORDER BY id") == rows
    for intermediate in {snapshot.snapshot_id for snapshot in t.iceberg().snapshots()} - set(states(t)):
        fails(t.db, f"SELECT * FROM {at(intermediate)}", "42704")
        fails(t.db, rollback(intermediate), "42704")
    for number, copies in ((1, False), (0, False), (1, True), (2, True), (1, True)):
        snapshot, time, rows = history[number]
        assert t.rows(rollback(f"p_as_of => '{time}', p_copy_files => {copies}")) == [(snapshot,)]
        t.check(rows)


@pytest.mark.slow
@both_paths
def test_rollback_is_transactional_and_can_be_undone(t, path):
    t.create(path=path)
    first = commit(t, INSERT)
    commit(t, "TRUNCATE t; INSERT INTO t VALUES (4, 'd'), (5, 'e')")
    t.db.execute(f"ALTER TABLE t OWNER TO {create_role(t)}; SET ROLE {t.schema}")
    t.db.execute("DELETE FROM t WHERE id = 4; INSERT INTO t VALUES (6, 'f')")
    before = t.rows()
    with t.server.connect() as other:
        other.execute(f"SET search_path = {t.schema}")
        t.db.execute(f"BEGIN; SAVEPOINT s; {rollback(first)}; ROLLBACK TO s")
        assert t.rows() == before
        t.db.execute(rollback(first))
        assert (t.rows(), other.execute("TABLE t ORDER BY id").fetchall()) == (ROWS, before)
        t.db.execute("ROLLBACK")
        assert t.rows() == before
        other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        t.db.execute(rollback(first))
        assert (t.rows(), other.execute("TABLE t ORDER BY id").fetchall()) == (ROWS, before)
        fails(other, "DELETE FROM t WHERE id = 5", "40001")
        other.execute("ROLLBACK")
        assert t.rows("SELECT operation FROM coldfront.snapshots('t') WHERE is_current") == [("rollback",)]
        t.db.execute(f"BEGIN; {rollback(states(t)[-2])}; UPDATE t SET v = 'own' WHERE id = 5")
        writer = Running(other, "UPDATE t SET v = v || '!'")
        with t.server.connect() as watcher:
            waits_for(watcher, other.info.backend_pid, "Lock")
        t.db.execute("COMMIT")
        writer.works()
    commit(t, "RESET ROLE")
    t.check([(5, "own!"), (6, "f!")])


@pytest.mark.slow(keep=1)
@pytest.mark.postgres(17, "MERGE with NOT MATCHED BY SOURCE")
@both_paths
def test_a_past_state_behaves_like_a_heap_copy(t, path):
    t.create("id int, v varchar(5), n numeric(6,2), j jsonb", path=path)
    old = commit(t, "INSERT INTO t SELECT i, i % 3, i / 7.0, to_jsonb(i) FROM generate_series(1, 20) AS i")
    t.db.execute("CREATE TABLE copy AS TABLE t")
    t.db.execute("DELETE FROM t WHERE id < 5; INSERT INTO t VALUES (30)")
    listed = states(t)
    t.db.execute("BEGIN; UPDATE t SET n = 0 WHERE id = 9")
    assert states(t) == listed
    join = "SELECT count(*), sum(p.n - t.n) FROM $p AS p FULL JOIN t USING (id)"
    plan = str(t.rows("EXPLAIN (VERBOSE) " + join.replace("$p", at(old))))
    assert "FULL JOIN" in plan and "AT (VERSION" in plan
    for pushdown in ("on", "off"):
        t.db.execute(f"SET coldfront.whole_queries = {pushdown}")
        for sql in (
            join,
            "SELECT p, pg_typeof(v), * FROM $p AS p WHERE id = 2",
            "SELECT v, count(*) FROM $p GROUP BY v ORDER BY v",
            "SELECT * FROM $p EXCEPT TABLE t ORDER BY id",
            "WITH w AS (SELECT id FROM $p ORDER BY id LIMIT 6) SELECT id FROM t WHERE id IN (TABLE w) ORDER BY id",
            "SELECT (SELECT n FROM $p WHERE id = i) FROM generate_series(1, 9) AS i",
        ):
            assert t.rows(sql.replace("$p", at(old))) == t.rows(sql.replace("$p", "copy")), sql
    t.db.execute("COMMIT; RESET coldfront.whole_queries")
    t.db.execute(f"INSERT INTO t SELECT * FROM {at(old)} WHERE id NOT IN (SELECT id FROM t)")
    t.db.execute(f"UPDATE t SET n = p.n FROM {at(old)} AS p WHERE p.id = t.id AND p.n <> t.n")
    t.db.execute(f"MERGE INTO t USING {at(old)} AS p ON p.id = t.id WHEN NOT MATCHED BY SOURCE THEN DELETE")
    assert t.rows() == t.rows("TABLE copy ORDER BY id")


@embedded
def test_the_point_can_be_any_expression(t):
    t.create()
    snapshots = [commit(t, f"INSERT INTO t VALUES ({i})") for i in range(6)]
    each, counts = "FROM coldfront.snapshots('t') AS s", [(i + 1,) for i in range(6)]
    assert t.rows(f"SELECT (SELECT count(*) FROM coldfront.as_of(NULL::t, committed_at)) {each}") == counts
    assert t.rows(f"SELECT count(*) {each}, {at('snapshot_id')} GROUP BY snapshot_id ORDER BY 1") == counts
    t.db.execute(f"SET plan_cache_mode = force_generic_plan; PREPARE p AS SELECT count(*) FROM {at('$1')}")
    assert [t.rows(f"EXECUTE p({snapshot})")[0] for snapshot in snapshots] == counts
    t.db.execute(f"CREATE VIEW old AS SELECT * FROM {at(snapshots[0])}; ALTER TABLE t ADD k int")
    for source in ("old", at("(TABLE w)"), at("(TABLE w) + 0 * random()::int"), at("(TABLE w)") + " WITH ORDINALITY"):
        assert t.rows(f"WITH w AS (SELECT snapshot_id {each} LIMIT 1) SELECT id FROM {source}") == [(0,)]
    assert '"id" = ' in str(t.rows(f"EXPLAIN (VERBOSE) SELECT * FROM {at('(SELECT 1)')} WHERE id = 1"))


@embedded
def test_past_states_require_privileges(t):
    t.create()
    old, role = commit(t, INSERT), create_role(t)
    t.db.execute(f"SET ROLE {role}")
    for source in (at(old), "coldfront.snapshots('t')"):
        fails(t.db, f"SELECT count(*) FROM {source}", "42501")
    t.db.execute(f"RESET ROLE; GRANT SELECT (id), INSERT, DELETE, TRUNCATE ON t TO {role}; SET ROLE {role}")
    assert states(t) == [old]
    t.db.execute(f"RESET ROLE; SELECT coldfront.grant_time_travel('t', '{role}'); SET ROLE {role}")
    assert t.rows(f"SELECT sum(id) FROM {at(old)} AS p FULL JOIN t USING (id)") == [(6,)]
    for sql in (
        "SELECT * FROM $p",
        "SELECT p FROM $p AS p",
        "SELECT count(*) FROM $p GROUP BY v",
        "SELECT id FROM $p AS p WHERE EXISTS (SELECT WHERE p.v = 'a')",
        "SELECT j FROM ($p AS p CROSS JOIN (SELECT 1) AS o) AS j",
        "SELECT id FROM $p AS p NATURAL JOIN (SELECT 'a' AS v) AS o",
        "SELECT v FROM $p WITH ORDINALITY",
        rollback(old),
    ):
        fails(t.db, sql.replace("$p", at(old)), "42501")
    t.db.execute(f"BEGIN; RESET ROLE; REVOKE ALL ON FUNCTION coldfront.at_snapshot FROM PUBLIC; SET ROLE {role}")
    fails(t.db, f"SELECT id FROM {at(old)}", "42501")
    t.db.execute("ROLLBACK")


def test_past_states_have_the_current_columns(t):
    t.create("id int, v text, gone int")
    old, notices = commit(t, INSERT), []
    t.db.execute("ALTER TABLE t RENAME v TO w; ALTER TABLE t DROP gone, ALTER id TYPE bigint; ALTER TABLE t ADD k int DEFAULT 7")
    expected = [(*row, 7) for row in ROWS]
    assert t.rows(f"SELECT id, w, k FROM {at(old)} ORDER BY id") == expected
    t.db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    t.db.execute(rollback(old))
    assert '"gone"' in notices[0]
    assert t.rows("SELECT id, w, k FROM t ORDER BY id") == expected


@embedded
def test_newer_constraints_block_a_rollback_and_hide_no_past_rows(t):
    t.db.execute("CREATE DOMAIN d AS int")
    t.create("id int, v text, k d")
    old = commit(t, "INSERT INTO t VALUES (-1, NULL, -1)")
    t.db.execute("DELETE FROM t")
    for state, change, undo in (
        ("23502", "TABLE t ALTER v SET NOT NULL", "TABLE t ALTER v DROP NOT NULL"),
        ("23514", "TABLE t ADD CONSTRAINT c CHECK (id > 0)", "TABLE t DROP CONSTRAINT c"),
        ("23514", "DOMAIN d ADD CONSTRAINT c CHECK (VALUE > 0)", "DOMAIN d DROP CONSTRAINT c"),
        ("0A000", "TABLE t ADD g int GENERATED ALWAYS AS (id + 1) STORED", "TABLE t DROP g"),
    ):
        t.db.execute(f"ALTER {change}; SET coldfront.whole_queries = off")
        both = f"(SELECT * FROM {at(old)} UNION ALL TABLE t) AS u"
        assert t.rows(f"SELECT id FROM {both} WHERE id < 0 AND v IS NULL") == [(-1,)]
        t.db.execute("RESET coldfront.whole_queries")
        fails(t.db, rollback(old), state)
        t.db.execute(f"ALTER {undo}")
    t.db.execute(f"ALTER TABLE t ALTER id SET NOT NULL, ADD CHECK (id < 0); {rollback(old)}")
    t.check([(-1, None, -1)])


@embedded
@both_paths
def test_invalid_requests_for_past_states_are_refused(t, path):
    t.create(path=path)
    old = commit(t, INSERT)
    for time, state in (("'-infinity'", "72000"), ("now() + '1 hour'", "22023"), ("NULL", "22023")):
        fails(t.db, f"SELECT count(*) FROM coldfront.as_of(NULL::t, {time})", state)
        fails(t.db, rollback(f"p_as_of => {time}"), state)
    for call in ("as_of(NULL::pg_class, now())", "as_of(1, now())", "snapshots('pg_tables')", "rollback_table(0, 1)"):
        fails(t.db, f"SELECT * FROM coldfront.{call}", "42809")
    for start, state in (
        (" READ ONLY", "25006"),
        (" ISOLATION LEVEL SERIALIZABLE", "25001"),
        (f"; {INSERT}", "25001"),
        ("; DECLARE c CURSOR FOR TABLE t", "55006"),
    ):
        fails(t.db, f"BEGIN{start}; {rollback(old)}", state)
        t.db.execute("ROLLBACK")
    (task,) = t.iceberg().scan().plan_files()
    t.db.execute("TRUNCATE t")
    Path(task.file.file_path.removeprefix("file://")).unlink()
    fails(t.db, rollback(old), "58030")
    assert t.rows() == []


@embedded
def test_a_snapshot_that_is_no_longer_listed_can_be_restored(t):
    t.create()
    old = commit(t, f"{INSERT}; DELETE FROM t WHERE id = 3")
    time, snapshot = t.rows("SELECT now()")[0][0], json.loads(t.iceberg().current_snapshot().model_dump_json())
    files = {task.file.file_path for task in t.iceberg().scan().plan_files()}
    t.db.execute("TRUNCATE t")
    t.write({"metadata": {"action": "remove-snapshots", "snapshot-ids": [old]}})
    fails(t.db, f"SELECT * FROM coldfront.as_of(NULL::t, '{time}')", "72000")
    t.write({"restore": {"snapshot": snapshot}})
    assert (t.rows(), {task.file.file_path for task in t.iceberg().scan().plan_files()}) == (ROWS[:2], files)


@embedded
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_transaction_that_truncates_and_reloads_is_one_state(t, level):
    t.create(path="wal")
    first = commit(t, INSERT)
    t.db.execute(f"BEGIN ISOLATION LEVEL {level}; {INSERT}; TRUNCATE t; INSERT INTO t VALUES (4, 'd'); COMMIT")
    t.db.execute(f"{rollback(first)}; DELETE FROM t WHERE id = 3")
    assert [t.rows(f"SELECT * FROM {at(state)} ORDER BY id") for state in states(t)] == [ROWS, [(4, "d")], ROWS[:2]]


@pytest.mark.slow
@rest
def test_restored_files_survive_maintenance(t, compactor):
    t.create()
    old = commit(t, f"{INSERT}; DELETE FROM t WHERE id = 3")
    t.db.execute("DELETE FROM t")
    t.db.execute(rollback(f"{old}, p_copy_files => false"))
    compactor.expire_all(f"{t.schema}.t")
    compactor.orphans_now(f"{t.schema}.t")
    assert old not in states(t)
    t.check(ROWS[:2])


@rest
def test_history_follows_a_rollback_by_another_program(t):
    t.create()
    first, second = commit(t, INSERT), commit(t, "DELETE FROM t")
    t.iceberg().manage_snapshots().rollback_to_snapshot(first).commit()
    assert states(t) == [first, second, first]
    assert t.rows("SELECT * FROM coldfront.as_of(NULL::t, now()) ORDER BY id") == ROWS
    t.db.execute(f"SELECT coldfront.release_iceberg_table('{t.schema}', 't')")
    t.db.execute(f"SELECT coldfront.adopt_iceberg_table('{t.schema}', 't')")
    assert t.rows(f"SELECT * FROM {at(second)}") == []
    fails(t.db, rollback(second), "25006")


@pytest.mark.slow
def test_a_tiered_table_only_lists_its_snapshots(db, schema, archiver):
    name = make(db, schema, "events", [-2, 0], rows=3)
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    (snapshot,) = db.execute(f"SELECT snapshot_id FROM coldfront.snapshots('{name}') WHERE is_current").fetchone()
    fails(db, f"SELECT * FROM coldfront.as_of(NULL::{name}, now())", "0A000")
    fails(db, f"SELECT coldfront.rollback_table('{name}', {snapshot})", "0A000")
    old = f"coldfront.query('SELECT * FROM ice.{name} AT (VERSION => {snapshot}) WHERE id = 1')"
    rows = db.execute(f"SELECT e::text FROM {name} AS e ORDER BY 1").fetchall()
    db.execute(f"DELETE FROM {name} WHERE id = 1 AND ts < date_trunc('month', now())")
    db.execute(f"INSERT INTO {name} SELECT e.* FROM {old} AS r, jsonb_populate_record(NULL::{name}, r) AS e")
    assert db.execute(f"SELECT e::text FROM {name} AS e ORDER BY 1").fetchall() == rows


@embedded
def test_the_runbook_restores_the_deleted_cold_rows_of_a_tiered_table(t):
    t.db.execute("CREATE TABLE t (id bigint PRIMARY KEY, ts timestamptz NOT NULL, payload jsonb, price money)")
    t.db.execute("INSERT INTO t SELECT i, '2020-01-01', jsonb_build_object('n', i), 12.34 FROM generate_series(1, 2) AS i")
    t.db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
    t.db.execute("CALL coldfront.archive_now('t')")
    snapshot, rows = states(t)[-1], t.rows()
    t.db.execute("DELETE FROM t WHERE id = 1")
    t.db.execute("SELECT coldfront.drain('t')")
    t.db.execute("ALTER TABLE t RENAME payload TO body")
    t.db.execute("ALTER TABLE t RENAME TO events")
    ((name,),) = t.rows(f"SELECT iceberg_table FROM coldfront.tiered_views WHERE (schema_name, table_name) = ('{t.schema}', 'events')")
    [example] = [block.text for block in blocks(REPO / "docs/operations/runbooks.md") if "AT (VERSION" in block.text]
    example = example.replace("app.events", "events").replace("payload", "body").replace('"ice"."app"."events"', name)
    t.db.execute(example.replace(":snapshot_id", str(snapshot)))
    assert t.rows("SELECT * FROM events ORDER BY id") == rows


@pytest.mark.slow
def test_states_remain_available_after_they_leave_the_metadata_file(t):
    t.create()
    snapshots, time = [commit(t, INSERT)], t.rows("SELECT now()")[0][0]
    # A REST catalog would get a longer transaction as a single snapshot.
    snapshots += [commit(t, "TRUNCATE t;" * count) for count in (60, 60, 10, 8, 8)]
    assert t.iceberg().snapshot_by_id(snapshots[0]) is None
    assert states(t) == snapshots
    assert t.rows(f"SELECT * FROM coldfront.as_of(NULL::t, '{time}') ORDER BY id") == ROWS
    t.db.execute(rollback(snapshots[0]))
    assert t.rows() == ROWS


@embedded
def test_constraints_cannot_change_the_session_that_rolls_back(t):
    function = "CREATE OR REPLACE FUNCTION effect() RETURNS bool LANGUAGE plpgsql AS $$BEGIN {}; RETURN true; END$$".format
    t.db.execute(f"{function('NULL')}; CREATE DOMAIN checked AS int CHECK (effect()); CREATE TABLE t (id checked) USING iceberg")
    snapshot, before = commit(t, "INSERT INTO t VALUES (1)"), t.rows("SHOW work_mem")
    t.db.execute(function("PERFORM set_config('work_mem', '77MB', false)"))
    t.db.execute(rollback(snapshot))
    assert t.rows("SHOW work_mem") == before
    t.db.execute(function("CREATE TEMPORARY TABLE IF NOT EXISTS left_behind ()"))
    assert "security-restricted" in str(fails(t.db, rollback(snapshot), "42501"))
