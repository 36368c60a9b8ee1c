"""The work for each changed row does not grow with the earlier changes of its transaction, or with the number of equal rows."""

import os

import psycopg
import pytest
from cold_indexes import Twins
from conftest import SCRATCH
from delta_work import delta_reads
from metrics import engine_counter
from orders import Shop
from probe import Running, fails, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 600
SERIES = f"FROM generate_series(1, {ROWS}) AS i"
# The tombstones that a statement may read for each row.
READS_MAX = 20
UNPAIRED = """SELECT count(*) FROM coldfront._successors('t', coldfront._delta((coldfront._entry_of('t')).foreign_table)) WHERE at IS NULL"""


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"linear-work-{os.getpid()}") as shop:
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect() as db:
        db.execute("CREATE SCHEMA s; SET search_path = s")
        yield db
        db.execute("DROP SCHEMA s CASCADE")


def users(db, path: str = "wal") -> Twins:
    t = Twins(db, "t").create("id int PRIMARY KEY, u int UNIQUE, email text, gone bool, n int", f"SELECT i, i, 'U' || i, false, 0 {SERIES}")
    t.both("CREATE UNIQUE INDEX ON @ (email) WHERE NOT gone; CREATE UNIQUE INDEX ON @ (lower(email))")
    t.both("CREATE TABLE @_child (parent int REFERENCES @)")
    db.execute("SELECT coldfront.set_write_path('t', %s)", [path])
    return t


CHANGES = {
    "unique": ["UPDATE @ SET u = -u", "UPDATE @ SET u = -u"],
    "computed": ["UPDATE @ SET email = email || 'x'", "UPDATE @ SET email = rtrim(email, 'x')"],
    "again": ["DELETE FROM @", f"INSERT INTO @ (id, u, email, gone) SELECT i, i, 'U' || i, false {SERIES}"],
    "upsert": [f"INSERT INTO @ (id) SELECT i {SERIES} ON CONFLICT (id) DO UPDATE SET n = 1"],
    "foreign key": ["UPDATE @ SET n = 1 WHERE id % 2 = 0", f"INSERT INTO @_child SELECT i {SERIES}"],
    "loop": [f"DO $$BEGIN FOR i IN 1..{ROWS} LOOP UPDATE @ SET n = 1 WHERE id = i; END LOOP; END$$"],
}


@pytest.mark.slow(keep=["wal-unique"])
@pytest.mark.parametrize(("path", "name"), [("wal", name) for name in CHANGES] + [("lake", "unique"), ("lake", "computed")])
def test_key_checks_after_a_change_of_the_lake(shop, db, path, name):
    t = users(db, path)
    with shop.counting() as work, delta_reads(db) as reads:
        t.both("ALTER TABLE @ ADD x int" if path == "wal" else "UPDATE @ SET n = 1")
        for statement in CHANGES[name]:
            t.both(statement)
    assert work.queries < 30 and reads.tuples < 2 * READS_MAX * ROWS
    t.compare("SELECT * FROM @ ORDER BY id")


def test_other_commits_do_not_repeat_the_check_of_a_locked_table(shop, db):
    t = users(db)
    with shop.connect() as other, db.transaction():
        t.both("ALTER TABLE @ ADD x int; DELETE FROM @ WHERE id > 100")
        with shop.counting() as work, delta_reads(db) as reads:
            for key in range(1, 41):
                other.execute("SELECT pg_current_xact_id()")
                t.both(f"UPDATE @ SET n = 1 WHERE id = {key}")
        assert work.queries <= 1 and reads.tuples < 3 * ROWS


@pytest.mark.slow
def test_a_write_to_the_lake_does_not_read_all_earlier_delete_files(shop, db):
    t = users(db, "lake")

    def blocks_read(keys):
        before = engine_counter(shop.metrics, "cache_hits")
        for key in keys:
            t.both(f"UPDATE @ SET n = 1 WHERE id = {key}")
        return engine_counter(shop.metrics, "cache_hits") - before

    with db.transaction():
        blocks_read(range(1, 36))
        assert 0 < blocks_read(range(36, 41)) < 5 * 35
        t.compare("SELECT * FROM @ ORDER BY id")


def test_lookups_follow_the_writes_and_rollbacks_of_their_transaction(db):
    """Both savepoints reach the same number of writes, and the ascending keys are read ahead."""
    t = users(db)
    lookups = "SELECT i, (SELECT n FROM @ WHERE id = i) FROM generate_series(1, 60) AS i"
    with db.transaction():
        t.both("ALTER TABLE @ ADD x int")
        for n in 1, 2:
            with db.transaction(force_rollback=True):
                t.write(f"UPDATE @ SET n = {n} WHERE id % 3 = {n}")
                t.compare(lookups)
        t.compare(lookups)


@pytest.mark.parametrize("query", ["ORDER BY id DESC LIMIT 1", "ORDER BY id LIMIT 3", "ORDER BY u LIMIT 3 OFFSET 40"])
def test_the_first_rows_of_an_altered_table_come_from_the_index(db, query):
    t = users(db)
    with db.transaction():
        t.both("ALTER TABLE @ ADD x int; DELETE FROM @ WHERE id < 70; SET LOCAL coldfront.force_plan = index")
        counts = t.compare_indexed(f"SELECT * FROM @ {query}")
        t.compare(f"SELECT * FROM @ WHERE id % 7 = 0 {query}")
    assert counts["Rows From Copies"] + counts["Rows From Pages"] < ROWS * 0.9


@pytest.mark.parametrize("earlier", ["SELECT", "ALTER TABLE t ADD x int"])
def test_a_query_does_not_see_a_later_raw_write(db, earlier):
    """The loop fetches ten rows at first, and needs the lake again for its last ones."""
    Twins(db, "t").create("id int PRIMARY KEY, n int", "SELECT i, 0 FROM generate_series(1, 3000) AS i")
    db.execute("""ANALYZE t; SELECT * FROM t WHERE id = 5;
        CREATE FUNCTION walk() RETURNS SETOF int LANGUAGE plpgsql AS $$DECLARE r record; BEGIN
            FOR r IN SELECT id, n FROM t WHERE id <= 125 AND abs(id - 63) > 50 ORDER BY id LIMIT 24 LOOP
                IF r.id = 1 THEN PERFORM coldfront.raw_query('DELETE FROM ice.s.t WHERE id = 125'); END IF;
                RETURN NEXT r.id;
            END LOOP;
        END$$""")
    with db.transaction(force_rollback=True):
        db.execute(earlier)
        try:
            assert db.execute("SELECT count(*), max(id) FROM walk() AS id").fetchone() == (24, 125)
        except psycopg.errors.FeatureNotSupported:
            assert earlier != "SELECT"


@pytest.mark.parametrize(
    "change",
    ["UPDATE t SET n = 9 WHERE id = 5", "DELETE FROM t WHERE id + 0 = 5", "MERGE INTO t USING (SELECT 5 AS k) AS s ON id = k WHEN MATCHED THEN DELETE"],
)
def test_a_statement_cannot_change_a_row_that_its_own_raw_write_has_removed(db, change):
    Twins(db, "t").create("id int PRIMARY KEY, n int", "SELECT i, 0 FROM generate_series(1, 3000) AS i")
    db.execute("""CREATE FUNCTION rewrite() RETURNS trigger LANGUAGE plpgsql AS
                      $$BEGIN PERFORM coldfront.raw_query('UPDATE ice.s.t SET n = 7 WHERE id = 5'); RETURN NULL; END$$;
                  CREATE TRIGGER rewrite BEFORE UPDATE OR DELETE ON t EXECUTE FUNCTION rewrite()""")
    with pytest.raises((psycopg.errors.ObjectNotInPrerequisiteState, psycopg.errors.FeatureNotSupported)):
        db.execute(change)
    assert db.execute("SELECT count(*), sum(n) FROM t").fetchone() == (3000, 0)


def test_each_statement_sees_the_raw_writes_before_it(db):
    users(db)
    delete = "coldfront.raw_query('DELETE FROM ice.s.t WHERE id = (SELECT min(id) FROM ice.s.t)')"
    db.execute(f"""CREATE FUNCTION in_sql() RETURNS int LANGUAGE sql AS $$SELECT {delete}; SELECT id FROM t ORDER BY id LIMIT 1$$;
                   CREATE FUNCTION in_plpgsql() RETURNS int LANGUAGE plpgsql AS $$BEGIN PERFORM {delete}; RETURN min(id) FROM t; END$$""")
    with db.transaction():
        assert db.execute("SELECT in_sql(), in_plpgsql()").fetchone() == (2, 3)
        with db.transaction(force_rollback=True):
            db.execute(f"DECLARE c CURSOR FOR SELECT {delete}; FETCH c")
            assert db.execute("SELECT min(id), count(*) FROM t").fetchone() == (4, ROWS - 3)
        assert db.execute("SELECT min(id), count(*) FROM t").fetchone() == (3, ROWS - 2)


def test_files_with_tombstones_at_the_same_positions(db):
    t = users(db)
    for part in range(1, 4):
        t.write(f"INSERT INTO @ (id) SELECT i + {part * ROWS} {SERIES}")
    t.both(f"DELETE FROM @ WHERE id % 7 = id / {ROWS}; SET coldfront.force_plan = index")
    for start in range(0, 4 * ROWS, ROWS):
        t.compare_indexed(f"SELECT id FROM @ WHERE id BETWEEN {start + 200} AND {start + 300} ORDER BY id")


def test_unchanged_computed_keys_need_no_request(shop, db):
    t = users(db)
    t.both("CREATE INDEX ON @ (n)")
    with shop.counting() as work:
        for n in 1, 2:
            t.both(f"UPDATE @ SET n = {n} WHERE id <= 90")
    assert work.requests < 20
    t.write("UPDATE @ SET gone = true WHERE id = 1")
    t.both("DROP INDEX @_lower_idx; UPDATE @ SET email = 'U200' WHERE id = 1")
    for _ in "undrained", "cold":
        fails(db, "UPDATE t SET gone = false WHERE id = 1", "23505")
        fails(db, "UPDATE t SET email = 'U300' WHERE id = 2", "23505")
        db.execute("SELECT coldfront.drain('t')")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("key", ["", "UNIQUE"])
@pytest.mark.parametrize("between", ["SELECT", "VACUUM FULL @", f"INSERT INTO @ SELECT NULL, 2 {SERIES}"])
def test_equal_rows_are_changed_again(db, key, between):
    t = Twins(db, "t").create(f"k int {key}, v int", f"SELECT NULL, 1 {SERIES}")
    t.both("UPDATE @ SET v = 2")
    t.both(between)
    for statement in "UPDATE @ SET v = 3", "UPDATE @ SET v = v", "UPDATE @ SET v = 4", "DELETE FROM @":
        with delta_reads(db) as reads:
            t.both(statement)
        assert reads.tuples < READS_MAX * ROWS
        assert db.execute(UNPAIRED).fetchone() == (0,)
    t.write("INSERT INTO @ VALUES (1, 1)")
    t.compare("TABLE @")


def test_tombstones_follow_equal_rows_through_savepoints_and_other_writers(shop, db):
    t = Twins(db, "t").create("v int", f"SELECT 1 {SERIES}")
    db.execute("UPDATE t SET v = 2")
    with shop.connect(options="-c search_path=s") as other:
        with db.transaction():
            with db.transaction(force_rollback=True):
                db.execute("UPDATE t SET v = 3")
            db.execute("UPDATE t SET v = v")
            db.execute("UPDATE t SET v = 4")
            waiting = Running(other, "UPDATE t SET v = v + 1")
            with shop.connect() as watcher:
                waits_for(watcher, waiting.pid, "transactionid")
        waiting.works()
    assert db.execute(UNPAIRED).fetchone() == (0,)
    t.write("DELETE FROM @ WHERE false")
    assert db.execute("SELECT v, count(*) FROM t GROUP BY v").fetchall() == [(5, ROWS)]


def test_a_tombstone_follows_a_row_that_is_frozen_after_its_group_was_read(shop, db):
    """The end of VACUUM would make the transaction forget its groups, so a cursor keeps it waiting for the last page."""
    Twins(db, "t").create("v int", "VALUES (1), (2)")
    db.execute("INSERT INTO t VALUES (7); UPDATE t SET v = 9 WHERE v = 2")
    with shop.connect() as writer, shop.connect() as cleaner, shop.connect() as watcher:
        writer.execute("BEGIN; UPDATE s.t SET v = 7 WHERE v = 1")
        db.execute(f"INSERT INTO t SELECT 100 + i {SERIES}")
        with db.transaction():
            db.execute("UPDATE t SET v = 8 WHERE v = 7")
            writer.execute("COMMIT")
            writer.execute(f"SET coldfront.whole_queries = off; BEGIN; DECLARE c CURSOR FOR SELECT v FROM s.t WHERE v = {100 + ROWS}; FETCH c")
            vacuum = Running(cleaner, "VACUUM (FREEZE) s.t")
            try:
                waits_for(watcher, vacuum.pid, "BufferPin")
                assert db.execute("UPDATE t SET v = 10 WHERE v = 7").rowcount == 1
            finally:
                writer.execute("COMMIT")
        vacuum.works()
    assert db.execute(UNPAIRED).fetchone() == (0,)
