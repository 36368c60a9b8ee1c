"""What identifies a row and its version while it moves: xmin, ctid and the position of a cursor."""

from __future__ import annotations

import itertools
import os
from contextlib import suppress
from dataclasses import replace

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails, insert_in_engine
from table_forms import FORMS, NEW, OLD, connect, create

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
VERSIONS = "SELECT id, xmin::text FROM {t} ORDER BY id"
SAVE = "UPDATE {t} SET v = %s WHERE id = %s AND xmin = %s::xid RETURNING xmin::text"
CONTENT = "SELECT id, v FROM {t} ORDER BY id"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"identity-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "1h"}) as made:
        yield made


@pytest.fixture
def make(bare):
    with bare.connect() as admin, connect(bare) as db:
        yield lambda form, has_key=False: create(bare, admin, db, form, has_key)


def refused(t, sql, *values, state="0A000"):
    fails(t.db, sql.format(t=t.name), state, params=values or None)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", FORMS)
def test_xmin_is_a_row_version(make, form):
    t = make(form, has_key=True)
    # PostgreSQL cannot return xmin from an INSERT into a partitioned table.
    returned = "pg_current_xact_id()::xid" if form == "partitions" else "xmin"
    inserted = [t.rows(f"INSERT INTO {{t}} VALUES (%s, 0) RETURNING id, {returned}::text", row)[0] for row in (1, 2)]
    t.cool()
    assert t.rows(VERSIONS) == inserted
    seen = [inserted[0][1]]
    # The last two changes repeat earlier values.
    for value in 20, 0, 0:
        seen.append(t.value(SAVE, value, 1, seen[-1]))
        t.drain()
        assert [t.rows(SAVE, 99, 1, stale) for stale in seen[:-1]] == [[]] * (len(seen) - 1)
    assert t.rows("SELECT id FROM {t} WHERE xmin::text::bigint > %s", int(seen[-2])) == [(1,)]
    t.compact()
    assert t.rows(VERSIONS) == [(1, seen[-1]), inserted[1]]
    upsert = "INSERT INTO {t} AS old_row VALUES (2, 5) ON CONFLICT (id, ts) DO UPDATE SET v = 5 WHERE old_row.xmin = %s::xid"
    assert [t.run(upsert, version).rowcount for version in (seen[0], inserted[1][1])] == [0, 1]
    assert t.rows("DELETE FROM {t} WHERE id = 1 AND xmin = %s::xid RETURNING xmin::text", seen[-1]) == [(seen[-1],)]


def test_bulk_writes_change_xmin(make):
    t = make("lake")
    t.run("INSERT INTO {t} VALUES (1, 0), (2, 0)")
    seen = [t.rows(VERSIONS)]
    for _ in range(3):
        t.run("UPDATE {t} SET v = 0 WHERE id = 1")
        seen.append(t.rows(VERSIONS))
    assert len({rows[0] for rows in seen}) == 4 and len({rows[1] for rows in seen}) == 1
    version = t.value(SAVE, 1, 1, seen[-1][0][1])
    t.run("INSERT INTO {t} VALUES (3, 0)")
    assert t.rows(VERSIONS)[0] == (1, version)
    # This statement has too many rows to record their versions.
    t.run("WITH gone AS (DELETE FROM {t}) INSERT INTO {t} SELECT generate_series(1, 10001), 1")
    assert t.rows(SAVE, 9, 1, version) == []


def test_changes_that_bypass_postgresql_change_xmin(make):
    t = make("wal", has_key=True)
    t.admin.execute(insert_in_engine("public", t.name, f"SELECT 1, 0, DATE {OLD}"))
    seen = [t.rows(VERSIONS)]
    first = t.value("SELECT snapshot_id FROM coldfront.snapshots('{t}') WHERE is_current")
    for value in 1, 0:
        t.admin.execute("SELECT coldfront.raw_query(%s)", [f"UPDATE ice.public.{t.name} SET v = {value}"])
        seen.append(t.rows(VERSIONS))
    seen.append([(1, t.value(SAVE, 7, 1, seen[-1][0][1]))])
    assert len({rows[0] for rows in seen}) == 4
    t.admin.execute("SELECT coldfront.rollback_table(%s, %s::bigint)", [t.name, first])
    assert t.rows(VERSIONS) == seen[0]


@pytest.mark.slow
def test_the_recorded_versions_are_bounded(make):
    t, stored = make("wal"), "SELECT sum(length(versions)) / 12 FROM coldfront.row_version WHERE relation = %s::oid"
    table = t.value("SELECT '{t}'::regclass::oid")
    t.run("SET coldfront.bulk_rows = 0")
    for value in 1, 2:
        t.run("INSERT INTO {t} SELECT generate_series(1, 40000), %s", value)
        t.drain()
    assert 65536 <= t.admin.execute(stored, [table]).fetchone()[0] < 66000
    assert t.value("SELECT count(DISTINCT xmin::text) FROM {t} WHERE v = 2") == 1
    t.run("SET ROLE pg_read_all_data")
    assert t.rows("TABLE coldfront.row_version") == []
    t.run("SET ROLE app")
    t.admin.execute(f"DROP TABLE {t.name}")
    make("lake", has_key=True).run("INSERT INTO {t} VALUES (1)")
    assert t.admin.execute(stored, [table]).fetchone() == (None,)


def test_a_cold_ctid_names_one_row_in_every_transaction(make):
    t = make("heap")
    t.admin.execute(f"DROP TABLE {t.name}; CREATE TABLE {t.name} (id int) USING iceberg WITH (partition_by = 'id')")
    t.admin.execute(f"INSERT INTO {t.name} SELECT generate_series(1, 100); GRANT ALL ON {t.name} TO app")
    t.drain()
    t.run("CREATE TEMPORARY TABLE even AS SELECT ctid AS place FROM {t} WHERE id % 2 = 0")
    # The offset identifies the file too. The block number alone would collide among a few thousand files.
    assert t.value("SELECT count(DISTINCT (place::text::point)[1]) FROM even") > 40
    assert t.run("DELETE FROM {t} WHERE ctid IN (TABLE even)").rowcount == 50
    assert t.rows("SELECT id % 2, count(*) FROM {t} GROUP BY 1") == [(1, 50)]


STALE = [
    "DELETE FROM {t} WHERE ctid = %s::tid",
    "UPDATE {t} SET v = 9 WHERE ctid = ANY (ARRAY[%s::tid])",
    "DELETE FROM {t} WHERE ctid::text <> %s",
    "DELETE FROM {t} WHERE ctid NOT IN (SELECT unnest(ARRAY[%s::tid]))",
    "DELETE FROM {t} USING unnest(ARRAY[%s::tid]) AS place WHERE place = ctid",
    "SELECT * FROM (SELECT ctid AS place, id FROM {t}) AS shown WHERE place = %s::tid",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", FORMS)
def test_the_ctid_of_a_row_that_has_moved_is_refused(bare, make, form):
    t = make(form)
    t.cool()
    in_heap = t.value("INSERT INTO {t} VALUES (1, 0) RETURNING ctid::text")
    t.cool()
    in_file = t.value("SELECT ctid::text FROM {t}")
    t.admin.execute(f"VACUUM {t.name}")
    t.run("INSERT INTO {t} VALUES (2, 0)")
    for statement in STALE:
        refused(t, statement, in_heap)
    with connect(bare) as other:
        fails(other, STALE[0].format(t=t.name), "0A000", params=[in_heap])
        assert other.execute(f"SELECT id FROM {t.name} WHERE ctid = %s::tid", [in_file]).fetchall() == [(1,)]
    t.cool()
    t.compact()
    for statement in STALE:
        refused(t, statement, in_file)
    assert t.rows(CONTENT) == [(1, 0), (2, 0)]


THROUGH_SUBQUERIES = [
    "SELECT id FROM (SELECT ctid AS place, id FROM {t}) AS shown JOIN saved USING (place)",
    "SELECT id FROM (SELECT ctid::text AS place, id FROM {t}) AS shown JOIN saved ON shown.place = saved.place::text",
    "WITH a AS MATERIALIZED (SELECT ctid, id FROM {t}), b AS (TABLE a) SELECT id FROM b WHERE ctid IN (TABLE saved)",
    "SELECT id FROM (SELECT min(ctid) AS place, id FROM {t} GROUP BY id) AS shown WHERE EXISTS (SELECT FROM saved WHERE place = shown.place)",
    "SELECT 1 FROM (SELECT ctid FROM {t} GROUP BY ctid UNION SELECT ctid FROM {t}) AS shown JOIN saved ON shown.ctid = place",
    "SELECT 1 FROM saved WHERE place IN (SELECT ctid FROM {t})",
    "SELECT 1 FROM saved WHERE place = ANY (ARRAY(SELECT ctid FROM {t}))",
    "SELECT 1 FROM (SELECT ctid FROM {t} INTERSECT SELECT DISTINCT place FROM saved) AS both_sides",
    "SELECT count(*) FROM (SELECT ctid FROM {t} EXCEPT TABLE saved) AS others",
    "WITH RECURSIVE r (place) AS (SELECT ctid FROM {t} UNION TABLE r) SELECT 1 FROM r JOIN saved USING (place)",
    "SELECT id FROM {t}, saved WHERE place = CASE WHEN id > 0 THEN {t}.ctid END",
    "SELECT id FROM {t}, saved WHERE CASE {t}.ctid WHEN place THEN true END",
    "SELECT id FROM {t}, saved WHERE coalesce({t}.ctid::text, '') = place::text",
    "SELECT id FROM {t}, saved WHERE pg_temp.unchanged({t}.ctid) = place",
    "SELECT id FROM (SELECT first_value(ctid) OVER (PARTITION BY id) AS place, id FROM {t}) AS shown JOIN saved USING (place)",
    "SELECT id FROM (SELECT ctid AS place, id FROM {t} UNION ALL SELECT ctid, 0 FROM saved) AS shown JOIN saved USING (place) WHERE id > 0",
    "SELECT 1 FROM saved WHERE place IN (SELECT ctid FROM {t} UNION SELECT '(9,1)')",
    "SELECT 1 FROM (SELECT greatest(ctid, NULL) FROM {t} INTERSECT TABLE saved) AS both_sides",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "rows", "partitions"])
def test_a_saved_ctid_is_checked_against_that_of_a_subquery(make, form):
    t = make(form)
    t.run("INSERT INTO {t} VALUES (2, 0)")
    t.cool()
    t.run("INSERT INTO {t} VALUES (1, 0)")
    t.run("CREATE TEMP TABLE saved AS SELECT ctid AS place FROM {t} WHERE id = 1")
    t.run("CREATE FUNCTION pg_temp.unchanged(tid) RETURNS tid LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'")
    for statement in THROUGH_SUBQUERIES:
        assert t.rows(statement) == [(1,)], statement
    both = "WITH u AS (SELECT tableoid AS o, ctid AS c FROM {t} UNION ALL SELECT tableoid, ctid FROM saved)"
    assert t.value(both + " SELECT count(*) FROM u JOIN (SELECT o, unnest(array_agg(c)) AS c FROM u GROUP BY o) AS d USING (o, c)") == 3
    t.cool()
    for statement in THROUGH_SUBQUERIES:
        refused(t, statement)


@pytest.mark.slow
def test_a_statement_can_compare_the_ctid_of_a_table_with_that_of_its_hot_partition(make):
    t = make("partitions")
    t.run("INSERT INTO {t} VALUES (0, 0)")
    t.cool()
    t.run(f"INSERT INTO {{t}} SELECT generate_series(1, 3), 0, {NEW}")
    t.admin.execute(f"GRANT ALL ON {t.name}_new TO app")
    place = t.value("SELECT ctid::text FROM {t} WHERE id = 2")
    for condition in "ctid = %s::tid", "ctid::text = %s", "ctid IN (%s::tid, '(9,1)')":
        assert t.rows("SELECT id FROM {t}_new WHERE " + condition, place) == [(2,)]
    for statement in (
        "SELECT id FROM (SELECT ctid, id FROM {t}_new) AS shown JOIN (SELECT ctid FROM {t} WHERE id = 2) AS other USING (ctid)",
        "SELECT id FROM {t}_new WHERE (tableoid, ctid) IN (SELECT tableoid, ctid FROM {t} WHERE id IN (0, 2))",
        "SELECT id FROM {t} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {t}_new WHERE id = 2))",
        "SELECT id FROM {t} WHERE ctid IN (SELECT ctid FROM {t}_new WHERE id = 2)",
        "SELECT id FROM {t}_new WHERE ctid NOT IN (SELECT ctid FROM {t} WHERE id IN (1, 3))",
        "SELECT count(ctid) FROM {t} WHERE id < 2 EXCEPT SELECT count(ctid) FROM {t}_new",
        "DELETE FROM {t}_new WHERE ctid IN (SELECT ctid FROM {t} WHERE id = 2) RETURNING id",
    ):
        assert t.rows(statement) == [(2,)], statement
    refused(t, "SELECT ctid FROM {t}_new EXCEPT SELECT ctid FROM {t}")


def test_the_trigger_of_a_view_finds_a_row_of_a_partition_by_its_ctid(make):
    t = make("partitions")
    t.run("INSERT INTO {t} VALUES (0, 0)")
    t.cool()
    t.run(f"INSERT INTO {{t}} VALUES (1, 0, {NEW}), (2, 0, {NEW})")
    t.admin.execute(f"""
        CREATE VIEW {t.name}_shown AS SELECT ctid AS place, id FROM {t.name};
        CREATE FUNCTION {t.name}_remove() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM {t.name} WHERE ctid = OLD.place; RETURN OLD; END';
        CREATE TRIGGER remove INSTEAD OF DELETE ON {t.name}_shown FOR EACH ROW EXECUTE FUNCTION {t.name}_remove();
        DELETE FROM {t.name}_shown WHERE id = 2""")
    assert t.rows(CONTENT) == [(0, 0), (1, 0)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", FORMS)
def test_a_ctid_stays_valid_in_its_transaction(make, form):
    t = make(form)
    t.run("INSERT INTO {t} VALUES (1, 0), (1, 0), (2, 0)")
    t.cool()
    for row in 3, 4:
        with t.db.transaction():
            place = t.value("INSERT INTO {t} VALUES (%s, 0) RETURNING ctid::text", row)
            t.run("INSERT INTO {t} VALUES (2, 0)")
            for _ in range(2):
                place = t.value("UPDATE {t} SET v = v + 1 WHERE ctid = %s::tid RETURNING ctid::text", place)
        t.drain()
        t.admin.execute(f"VACUUM {t.name}")
    t.run("INSERT INTO {t} VALUES (1, 0)")
    assert t.run("DELETE FROM {t} WHERE id = 1 AND ctid NOT IN (SELECT min(ctid) FROM {t} GROUP BY id)").rowcount == 2
    t.run("DELETE FROM {t} AS a USING {t} AS b WHERE a.id = b.id AND a.ctid > b.ctid")
    assert t.run("UPDATE {t} SET v = 1 WHERE ctid = ANY (ARRAY(SELECT ctid FROM {t} WHERE id = 2))").rowcount == 1
    assert t.rows(CONTENT) == [(1, 0), (2, 1), (3, 2), (4, 2)]


def test_beyond_128_gigabytes_an_old_ctid_selects_no_other_row(bare, make):
    t = make("rows", has_key=True)
    t.run("INSERT INTO {t} VALUES (0, 0)")
    t.cool()
    path = t.admin.execute("SELECT current_setting('data_directory') || '/' || pg_relation_filepath(%s)", [t.name]).fetchone()[0]
    t.admin.execute(f"ALTER TABLE {t.name} SET (autovacuum_enabled = off)")
    t.admin.execute(f"VACUUM {t.name}")
    # The files are sparse, and a new session inserts into the last page.
    segments = [path, *(f"{path}.{number}" for number in range(1, 129))]
    for segment in segments:
        with open(segment, "ab") as file:
            file.truncate(8192 if segment == segments[-1] else 1 << 30)
            os.fchown(file.fileno(), os.stat(path).st_uid, -1)
    with connect(bare) as writer, connect(bare) as other:
        (place,) = writer.execute(f"INSERT INTO {t.name} VALUES (1, 0, {NEW}) RETURNING ctid::text").fetchone()
        assert t.admin.execute("SELECT coldfront._stored_ctid(%s::tid, %s::regclass)::text", [place, t.name]).fetchone() == (f"({1 << 24},1)",)
        # One in 54 former tuples at this place had the same value. The key spares a scan.
        query = f"SELECT id FROM {t.name} WHERE id = 1 AND ts = {NEW} AND ctid = %s::tid"
        fails(other, query, "0A000", params=[place])
        assert writer.execute(query, [place]).fetchall() == [(1,)]
    # The drop would read every page.
    for segment in segments:
        os.truncate(segment, 0)
    with bare.connect() as admin:
        admin.execute(f"DROP TABLE {t.name}")


def test_a_hot_row_keeps_its_ctid_while_others_move(make):
    t = make("rows")
    t.run(f"INSERT INTO {{t}} VALUES (1, 0, {NEW}), (2, 0, {NEW}), (3, 0, {OLD})")
    assert t.value("SELECT id FROM {t} WHERE ctid = '(0,2)'") == 2
    place = t.value("SELECT ctid::text FROM {t} WHERE id = 1")
    t.cool()
    assert t.rows("DELETE FROM {t} WHERE ctid = %s::tid RETURNING id", place) == [(1,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "rows"])
def test_any_session_distinguishes_tuples_that_reuse_a_tid(bare, make, form):
    """A table editor behind a connection pool reads a ctid in one session, and uses it in another."""
    t, moved = make(form), []
    with connect(bare) as db:
        other = replace(t, db=db)
        for row in 1, 2, 3:
            place = t.value("INSERT INTO {t} VALUES (%s, 0) RETURNING ctid::text", row)
            for condition in "ctid = %s::tid", "ctid::text = %s", "ctid IN (%s::tid, NULL)", "ctid IN (SELECT %s::tid)", "ctid::text IN (%s, '')":
                assert other.rows(f"SELECT id FROM {{t}} WHERE {condition}", place) == [(row,)]
            for session, stale in itertools.product((t, other), moved):
                refused(session, STALE[0], stale)
            change = "UPDATE {t} SET v = v + 1 WHERE ctid = %s::tid"
            assert [other.run(change, place).rowcount for _ in range(2)] == [1, 0]
            moved += [place, t.value("SELECT ctid::text FROM {t} WHERE id = %s", row)]
            t.cool()
            t.admin.execute(f"VACUUM {t.name}")
    assert t.rows(CONTENT) == [(1, 1), (2, 1), (3, 1)]
    deleted = t.value("INSERT INTO {t} VALUES (4, 0) RETURNING ctid::text")
    t.run("DELETE FROM {t} WHERE id = 4")
    t.admin.execute(f"VACUUM {t.name}")
    assert t.run(STALE[0], deleted).rowcount == 0
    t.run("INSERT INTO {t} VALUES (5, 0)")
    # The place is reused only if no snapshot has held VACUUM back.
    with suppress(psycopg.errors.FeatureNotSupported):
        assert t.run(STALE[0], deleted).rowcount == 0


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "rows", "partitions"])
def test_an_outdated_ctid_is_refused_in_outer_joins_and_policies(make, form):
    t = make(form)
    t.run("INSERT INTO {t} VALUES (1, 0), (2, 0)")
    place = t.value("SELECT ctid::text FROM {t} WHERE id = 2")
    t.admin.execute(f"CREATE FUNCTION {t.name}_at(tid) RETURNS SETOF int STABLE LANGUAGE sql AS 'SELECT id FROM {t.name} WHERE ctid = $1'")
    queries = [
        f"SELECT b.id FROM {{t}} AS a LEFT JOIN {{t}} AS b ON b.ctid = '{place}' WHERE a.id = 1",
        f"SELECT b.id FROM {{t}} AS a LEFT JOIN (SELECT id FROM {{t}} WHERE ctid IN ('{place}', '(9,0)')) AS b ON true WHERE a.id = 1",
        f"SELECT b FROM {{t}} AS a LEFT JOIN {{t}}_at('{place}') AS b ON true WHERE a.id = 1",
        f"SELECT id + 1 FROM {{t}} AS a WHERE NOT EXISTS (SELECT FROM {{t}} AS b WHERE b.ctid = '{place}' AND b.id = a.id)",
    ]
    assert [t.value(query) for query in queries] == [2] * len(queries)
    t.cool()
    for query in queries:
        refused(t, query)
    t.admin.execute(f"CREATE POLICY one ON {t.name} USING (ctid = '{place}'); ALTER TABLE {t.name} ENABLE ROW LEVEL SECURITY")
    refused(t, CONTENT)


@pytest.mark.parametrize("form", ["wal", "lake", "rows"])
def test_triggers_policies_and_inlined_functions_agree_on_a_ctid(make, form):
    t = make(form)
    t.run("INSERT INTO {t} VALUES (1, 0)")
    t.cool()
    t.admin.execute(f"""
        CREATE FUNCTION {t.name}_mark() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN
            ASSERT ARRAY[NEW.ctid] = ARRAY(SELECT ctid FROM {t.name} WHERE id = NEW.id);
            DELETE FROM {t.name} WHERE id = NEW.id AND ctid::text <> NEW.ctid::text;
            UPDATE {t.name} SET v = 1 WHERE ctid = NEW.ctid; RETURN NULL; END';
        CREATE TRIGGER mark AFTER INSERT ON {t.name} FOR EACH ROW EXECUTE FUNCTION {t.name}_mark();
        CREATE FUNCTION {t.name}_at(tid) RETURNS TABLE (place tid, id int) STABLE LANGUAGE sql AS 'SELECT ctid, id FROM {t.name} WHERE ctid = $1';
        CREATE FUNCTION {t.name}_nested(tid) RETURNS SETOF int STABLE LANGUAGE sql AS 'SELECT id FROM {t.name}_at($1)'""")
    t.run("INSERT INTO {t} VALUES (2, 0)")
    place = t.value("SELECT ctid::text FROM {t} WHERE id = 2")
    assert t.value("SELECT * FROM {t}_nested(%s::tid)", place) == 2
    t.run("UPDATE {t} SET v = v + 10 FROM {t}_at(%s::tid) WHERE ctid = place", place)
    assert t.rows(CONTENT) == [(1, 0), (2, 11)]
    assert t.value("SELECT count(*) FROM {t} WHERE id < 0 OR ctid::text IN (SELECT ctid::text FROM {t})") == 2
    for blocks in "(ctid::text::point)[0]::bigint IN (0, 1)", "split_part(trim(ctid::text, '('), ',', 1)::bigint < 9", "tidlt(ctid, '(9,0)')":
        refused(t, f"SELECT FROM {{t}} WHERE {blocks}")
    assert t.value("SELECT count(*) FROM {t} WHERE (ctid::text::point)[0]::bigint % 2 IN (0, 1)") == 2
    place = t.value("SELECT ctid::text FROM {t} WHERE id = 2")
    t.admin.execute(f"CREATE POLICY one ON {t.name} USING (ctid = '{place}'); ALTER TABLE {t.name} ENABLE ROW LEVEL SECURITY")
    assert t.rows(CONTENT) == [(2, 11)]


@pytest.mark.parametrize("form", ["wal", "lake"])
def test_postgres_fdw_changes_rows_by_their_ctid(make, form):
    t = make(form)
    t.run("INSERT INTO {t} VALUES (1, 0), (2, 0)")
    t.drain()
    t.run("INSERT INTO {t} VALUES (3, 0), (4, 0)")
    info = t.admin.info
    t.admin.execute(f"""
        CREATE EXTENSION IF NOT EXISTS postgres_fdw;
        CREATE SERVER {t.name} FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '{info.host}', port '{info.port}', dbname '{info.dbname}');
        CREATE USER MAPPING FOR CURRENT_USER SERVER {t.name};
        CREATE FOREIGN TABLE far_{t.name} (id int, v int) SERVER {t.name} OPTIONS (table_name '{t.name}')""")
    # A volatile condition keeps the statement from being sent as a whole.
    t.admin.execute(f"UPDATE far_{t.name} SET v = 1 WHERE random() < 2; DELETE FROM far_{t.name} WHERE id % 2 = 0 AND random() < 2")
    assert t.rows(CONTENT) == [(1, 1), (3, 1)]


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize("form", ["heap", *FORMS])
def test_current_of_needs_no_locking_clause(make, form, has_key):
    t = make(form, has_key)
    t.run("INSERT INTO {t} SELECT generate_series(1, 4), 0")
    if form != "heap":
        t.cool()
    t.run(f"INSERT INTO {{t}} VALUES (5, 0, {OLD}), (6, 0, {NEW}), (7, 0, {NEW})")
    t.run("""DO $$
        DECLARE c CURSOR (low int) FOR SELECT id FROM {t} WHERE id > low;
        BEGIN
            FOR found_row IN c (1) LOOP
                UPDATE {t} SET v = v + 1 WHERE CURRENT OF c;
                UPDATE {t} SET v = v + id WHERE CURRENT OF c;
                IF found_row.id IN (3, 7) THEN DELETE FROM {t} WHERE CURRENT OF c; END IF;
            END LOOP;
        END $$""")
    assert t.rows(CONTENT) == [(1, 0), (2, 3), (4, 5), (5, 6), (6, 7)]
    for query in "SELECT id FROM {t}" + (" ORDER BY id" if has_key else ""), f"SELECT id FROM {{t}} WHERE ts = {NEW}":
        with t.db.transaction(force_rollback=True):
            t.run(f"DECLARE c SCROLL CURSOR FOR {query}; MOVE ALL c; MOVE BACKWARD 1 c")
            assert t.rows("FETCH 0 c") == t.rows("WITH gone AS (DELETE FROM {t} WHERE CURRENT OF c RETURNING id) TABLE gone")
    refused(t, "DECLARE c CURSOR FOR TABLE {t}; DELETE FROM {t} WHERE CURRENT OF c", state="24000")
    refused(t, "DECLARE c CURSOR FOR SELECT count(*) FROM {t}; FETCH c; DELETE FROM {t} WHERE CURRENT OF c", state="24000")


@pytest.mark.slow(keep=["wal-READ"])
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("form", ["heap", *FORMS])
def test_current_of_in_a_locking_cursor_over_hot_rows(make, form, isolation):
    t = make(form, has_key=True)
    t.run("INSERT INTO {t} VALUES (1, 0)")
    if form != "heap":
        t.cool()
    t.run(f"INSERT INTO {{t}} VALUES (2, 0, {NEW}), (3, 0, {NEW})")
    for condition, change in ("id = 2", "UPDATE {t} SET v = v + 1"), ("id > 2", "DELETE FROM {t}"):
        t.run(f"BEGIN ISOLATION LEVEL {isolation}; DECLARE c CURSOR FOR SELECT FROM {{t}} WHERE {condition} FOR UPDATE; FETCH c")
        t.run(f"UPDATE {{t}} SET v = v + 1 WHERE CURRENT OF c; {change} WHERE CURRENT OF c; COMMIT")
    assert t.rows(CONTENT) == [(1, 0), (2, 2)]


@pytest.mark.slow(keep=["wal-3", "rows-1", "partitions-3"])
@pytest.mark.parametrize("later_key", [1, 3])
@pytest.mark.parametrize("form", ["heap", *FORMS])
def test_a_stable_key_is_evaluated_when_the_scan_runs(make, form, later_key):
    t = make(form, has_key=True)
    t.run("INSERT INTO {t} VALUES (1, 0)")
    if form != "heap":
        t.cool()
    t.run(f"INSERT INTO {{t}} VALUES (2, 0, {NEW}), (3, 0, {NEW})")
    with t.db.transaction():
        t.run("SET LOCAL app.key = 2; DECLARE c CURSOR FOR SELECT id FROM {t} WHERE id = current_setting('app.key')::int FOR UPDATE")
        t.run(f"SET LOCAL app.key = {later_key}")
        assert t.rows("FETCH ALL c") == [(later_key,)]


CURSORS = [
    "SELECT id, r::text FROM {t} AS r",
    "SELECT id, r, r IS NOT NULL, (SELECT to_json(r)) FROM {t} AS r",
    "SELECT id, to_json(r) FROM (SELECT v AS other, id FROM {t}) AS r",
    "SELECT id FROM {t} ORDER BY id DESC LIMIT 3 OFFSET 1",
    "SELECT id FROM {t} ORDER BY ts, id LIMIT 4",
    "SELECT id FROM {t} WHERE id = 2 ORDER BY ts",
    "SELECT id FROM {t} ORDER BY -id",
    "SELECT id FROM (SELECT id FROM {t} ORDER BY ts DESC, id DESC LIMIT 4) AS r",
]
SORTED_CURSORS = [
    "SELECT id FROM {t} ORDER BY (SELECT 1 FROM pg_class WHERE relhasrules LIMIT 1), id",
    "SELECT id FROM (SELECT id, relhasrules FROM {t}, pg_class WHERE relname = 'pg_am') AS r ORDER BY relhasrules, id",
    "SELECT tablename FROM pg_tables WHERE tablename = 'pg_am' ORDER BY hasindexes",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["heap", *FORMS])
def test_current_of_with_whole_rows_orders_and_joins(make, form):
    t = make(form, has_key=True)
    t.admin.execute(f"CREATE INDEX ON {t.name} (ts, id); CREATE INDEX ON {t.name} ((-id)); ALTER TABLE {t.name} ADD gone int; ALTER TABLE {t.name} DROP gone")
    t.run("INSERT INTO {t} SELECT generate_series(1, 3), 0")
    if form != "heap":
        t.cool()
    t.run(f"INSERT INTO {{t}} VALUES (4, 0, {NEW}), (5, 0, {NEW}); SET enable_sort = off; SET enable_material = off")
    for query in CURSORS:
        expected, seen = t.rows(query), []
        with t.db.transaction(force_rollback=True):
            t.run(f"DECLARE c CURSOR FOR {query}")
            while found := t.rows("FETCH c"):
                seen += found
                # The planner expects one row of the function, and repeats the scan of the table for each.
                joined = "(SELECT FROM generate_series(1, 3) AS n WHERE n % 1 = 0 OFFSET 0) AS a, pg_sleep(0)"
                assert t.value(f"UPDATE {{t}} SET v = 1 FROM {joined} WHERE CURRENT OF c RETURNING id") == found[0][0], query
        assert seen == expected if "ORDER" in query else sorted(seen) == sorted(expected), query
    for query in SORTED_CURSORS:
        with t.db.transaction():
            t.run(f"DECLARE c CURSOR FOR {query}")
            assert t.rows("FETCH ALL c") == t.rows(query) != []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["heap", *FORMS])
def test_current_of_with_a_rule_and_with_another_table(make, form):
    t, log = make(form), make("wal")
    t.run("INSERT INTO {t} VALUES (1, 0), (2, 0)")
    if form != "heap":
        t.cool()
    t.admin.execute(f"CREATE RULE log AS ON UPDATE TO {t.name} DO ALSO INSERT INTO {log.name} VALUES (old.id, new.v)")
    for locking in "", "FOR UPDATE":
        t.run(f"DECLARE c CURSOR FOR SELECT FROM {{t}} WHERE id = 2 {locking}; FETCH c; UPDATE {{t}} SET v = v + 1 WHERE CURRENT OF c")
    assert (t.rows(CONTENT), sorted(log.rows(CONTENT))) == ([(1, 0), (2, 2)], [(2, 1), (2, 2)])
    query = f"SELECT FROM {log.name} WHERE id <= (SELECT max(id) FROM {{t}})"
    refused(t, f"DECLARE c CURSOR FOR {query}; FETCH c; DELETE FROM {{t}} WHERE CURRENT OF c", state="24000")


@pytest.mark.parametrize("is_cold", [False, True])
def test_current_of_follows_an_update_but_not_a_move(make, is_cold):
    t = make("wal")
    t.run("INSERT INTO {t} VALUES (1, 0)")
    if is_cold:
        t.drain()
    begin, change = "BEGIN; DECLARE c CURSOR FOR TABLE {t}; FETCH c", "UPDATE {t} SET v = v + 1"
    t.run(begin)
    t.admin.execute(change.format(t=t.name))
    assert t.value(f"{change} WHERE CURRENT OF c RETURNING v") == 2
    t.run("COMMIT")
    if is_cold:
        t.drain()
    t.run(begin)
    t.admin.execute(change.format(t=t.name))
    t.drain()
    refused(t, f"{change} WHERE CURRENT OF c", state="40001")
    t.run("ROLLBACK")
    assert t.rows(CONTENT) == [(1, 3)]
