"""Each way in which PostgreSQL reaches the rows of a table finds all of them once, or is refused. docs/internals/routes.md lists them."""

from __future__ import annotations

import os

import pytest
import twin_tables
from conftest import SCRATCH
from twin_tables import KINDS, NEW, OLD, assert_like_heap, only_join, outcome

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

ROWS = f"SELECT i AS id, CASE WHEN i <= 30 THEN date {OLD} ELSE {NEW} END AS ts, 'v' || i % 7 AS v FROM generate_series(1, 40) AS i"
EVENTS = {
    "INSERT": ("INSERT INTO t SELECT id + 100, ts, v FROM u WHERE id % 10 = 0", "new.id - 100"),
    "UPDATE": ("UPDATE t SET v = 'changed' WHERE id % 10 = 0", "old.id"),
    "DELETE": ("DELETE FROM t WHERE id % 10 = 0", "old.id"),
}
ACTIONS = [
    "UPDATE u SET v = v || '+' WHERE u.id = {}",
    "DELETE FROM u WHERE u.id = {}",
    "(INSERT INTO u SELECT -id, ts, v FROM u WHERE u.id = {0}; UPDATE u SET v = NULL WHERE u.id = {0} - 1)",
]


@pytest.fixture(scope="module")
def db():
    columns = "id int, ts date NOT NULL, v text, PRIMARY KEY (id, ts)"
    with twin_tables.server(SCRATCH / f"routes-{os.getpid()}", columns, ROWS, ("t", "u")) as bare, bare.connect() as connection:
        yield connection


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("kind", KINDS)
def test_rules_act_as_on_a_heap(db, kind, event):
    statement, key = EVENTS[event]
    variants = [("DO ALSO", "hashjoin"), ("DO INSTEAD", "mergejoin"), (f"WHERE {key} > 15 DO INSTEAD", "hashjoin"), ("DO ALSO", "nestloop")]
    for number, (rule, method) in enumerate(variants):
        for action in ACTIONS if number == 0 else [ACTIONS[number - 1]]:
            create = f"CREATE RULE r AS ON {event} TO t {rule} {action.format(key)}"
            assert_like_heap(db, kind, create, only_join(method), statement, "TABLE t", "TABLE u")


@pytest.mark.parametrize("kind", KINDS)
def test_writes_that_set_no_command_tag(db, kind):
    unread = "WITH w AS (UPDATE u SET v = t.v || '!' FROM t WHERE t.id = u.id + 1) DELETE FROM t WHERE id < 5"
    assert_like_heap(db, kind, only_join("hashjoin"), unread, "TABLE t", "TABLE u")
    assert_like_heap(db, kind, "CREATE RULE r AS ON INSERT TO t DO ALSO DELETE FROM u", f"INSERT INTO t VALUES (0, {NEW})", "TABLE u")


def test_a_row_is_matched_twice_after_a_drain_of_its_transaction(db):
    trigger = """CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER keep BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION keep()"""
    twice = "UPDATE t SET v = 'twice' FROM generate_series(1, 6) AS i WHERE id = (i + 1) / 2"
    # The first transaction leaves stubs behind, which the drain in the second deletes.
    assert_like_heap(db, "lake", trigger, twice)
    assert_like_heap(db, "lake", trigger, "UPDATE t SET v = 'once' WHERE id = 2", twice, "TABLE t")


@pytest.mark.parametrize("kind", KINDS)
def test_instead_of_triggers(db, kind):
    view = """CREATE VIEW w AS SELECT * FROM t WHERE id <> 9;
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END';
        CREATE TRIGGER keep INSTEAD OF UPDATE OR DELETE ON w FOR EACH ROW EXECUTE FUNCTION keep()"""
    assert_like_heap(db, kind, view, "UPDATE w SET v = 'new' RETURNING *", "DELETE FROM w USING u WHERE u.id = w.id + 1 RETURNING *")


@pytest.mark.parametrize("kind", KINDS)
def test_commands_that_copy_rows(db, kind):
    assert_like_heap(db, kind, "CREATE TABLE copied AS TABLE t", "TABLE copied", "SELECT * INTO TEMP again FROM t", "TABLE again")
    assert_like_heap(db, kind, "CREATE MATERIALIZED VIEW m AS TABLE t", "DELETE FROM t WHERE id % 2 = 0", "REFRESH MATERIALIZED VIEW m", "TABLE m")
    assert_like_heap(db, kind, "SELECT cardinality(xpath('//id', table_to_xml('t', true, false, '')))")
    assert_like_heap(db, kind, "DECLARE c SCROLL CURSOR FOR SELECT id FROM t", "MOVE ALL IN c", "FETCH BACKWARD ALL FROM c")
    assert_like_heap(db, kind, "SET LOCAL debug_parallel_query = on; SET LOCAL parallel_setup_cost = 0", "SELECT v, count(*) FROM t GROUP BY v")
    assert_like_heap(db, kind, "CREATE INDEX ON t (v, id)", "SET LOCAL enable_seqscan = off", "SELECT min(id), max(id) FROM t WHERE v = 'v1'")
    with db.cursor().copy(f"COPY {kind}.t TO STDOUT") as copy:
        assert sorted(int(row[0]) for row in copy.rows()) == list(range(1, 41))


@pytest.mark.parametrize("kind", KINDS)
def test_commands_that_validate_rows(db, kind):
    for state, *statements in [
        ("23514", "ALTER TABLE t ADD CHECK (id > 1)"),
        ("23514", "ALTER TABLE t ADD CONSTRAINT c CHECK (id > 1) NOT VALID", "ALTER TABLE t VALIDATE CONSTRAINT c"),
        ("23502", "UPDATE t SET v = NULL WHERE id = 1", "ALTER TABLE t ALTER v SET NOT NULL"),
        ("23505", "DELETE FROM t WHERE id > 30", "CREATE UNIQUE INDEX ON t (v, ts)"),
        ("23503", "DELETE FROM u WHERE id = 1", "ALTER TABLE t ADD FOREIGN KEY (id, ts) REFERENCES u"),
    ]:
        assert outcome(db, kind, *statements)[-1] == outcome(db, "heap", *statements)[-1] == state, statements


def test_partitions_are_validated(db):
    parent = "CREATE TABLE p (LIKE t) PARTITION BY RANGE (id)"
    for statements in [
        (parent, "ALTER TABLE p ATTACH PARTITION t FOR VALUES FROM (2) TO (99)"),
        (parent, "ALTER TABLE p ATTACH PARTITION t DEFAULT", "CREATE TABLE first PARTITION OF p FOR VALUES FROM (1) TO (2)"),
    ]:
        assert outcome(db, "wal", *statements)[-1] == "23514"


RANGES = [
    "SELECT t.id FROM t WHERE ctid >= '(0,0)' AND ctid < '(9,0)'",
    "SELECT t.id FROM t WHERE ctid BETWEEN '(0,0)' AND '(9,0)' OR ctid BETWEEN '(10,0)' AND '(99,0)'",
    "SELECT t.id FROM t WHERE NOT '(9,0)' <= ctid",
    "SELECT t.id FROM t WHERE ctid < (SELECT format('(%s,0)', relpages + 1)::tid FROM pg_class WHERE oid = 't'::regclass)",
    "SELECT t.id FROM t JOIN (VALUES (tid '(0,0)', tid '(5,0)'), ('(5,0)', '(9,0)')) AS b (low, high) ON t.ctid BETWEEN low AND high",
    "SELECT t.id FROM u LEFT JOIN t ON t.id = u.id AND (t.ctid < '(9,0)' OR u.v IS NULL)",
    "SELECT t.id FROM t WHERE v IS NULL OR EXISTS (SELECT FROM generate_series(1, 9) AS i WHERE t.ctid < format('(%s,0)', i)::tid)",
    "SELECT count(*) FILTER (WHERE ctid < '(9,0)') FROM t",
    "UPDATE t SET v = NULL WHERE ctid < '(9,0)' OR id < 0",
    "SELECT t.id FROM t TABLESAMPLE SYSTEM (100)",
]
# These compare the value that a statement returns, which is no block number.
REFUSED_RANGES = [
    "SELECT FROM t WHERE ctid < ANY ('{\"(9,0)\"}')",
    "SELECT FROM t WHERE (ctid, id) < ('(9,0)', 0)",
    "SELECT FROM t WHERE (ctid::text::point)[0] < 9",
    "SELECT FROM (SELECT ctid AS place FROM t OFFSET 0) AS s WHERE place < '(9,0)'",
    "SELECT FROM (SELECT ctid AS place FROM t UNION ALL SELECT ctid FROM u) AS s WHERE place < '(9,0)'",
    "WITH s AS MATERIALIZED (SELECT ctid AS place FROM t) SELECT FROM s WHERE place < '(9,0)'",
]
COMPARISONS = [
    "DELETE FROM t AS a USING t AS b WHERE (a.v, a.ts) = (b.v, b.ts) AND a.ctid > b.ctid",
    "DELETE FROM t AS a WHERE id < 0 OR EXISTS (SELECT FROM t AS b WHERE (a.v, a.ts) = (b.v, b.ts) AND b.ctid < a.ctid)",
    "DELETE FROM t AS a WHERE a.ctid > (SELECT min(b.ctid) FROM t AS b WHERE (a.v, a.ts) = (b.v, b.ts))",
    "DELETE FROM t USING (SELECT v, ts, min(ctid) AS kept FROM t GROUP BY 1, 2) AS s WHERE (t.v, t.ts) = (s.v, s.ts) AND t.ctid > kept",
    "DELETE FROM t USING heap.u WHERE u.ctid < '(9,0)' AND u.id = t.id AND t.id > 14",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["wal", "by_rows", "by_partitions"])
def test_ranges_of_blocks_cover_cold_rows_or_are_refused(db, kind):
    assert [statement for statement in REFUSED_RANGES if outcome(db, kind, statement) != ["0A000"]] == []
    for statement in RANGES + COMPARISONS:
        assert_like_heap(db, kind, statement, "SELECT v, ts FROM t")


def test_a_block_number_is_refused_also_if_only_hot_partitions_are_read(db):
    assert outcome(db, "by_partitions", f"SELECT id FROM t WHERE ts >= {NEW} AND (ctid::text::point)[0] < 9") == ["0A000"]


@pytest.mark.parametrize("kind", ["wal", "by_rows"])
def test_an_index_that_is_not_ready_hides_no_changed_row(db, kind):
    pause = "UPDATE pg_index SET indisready = false WHERE indrelid = 't'::regclass; SET LOCAL enable_seqscan = off"
    changes = [f"UPDATE t SET v = '{value}' WHERE id BETWEEN 3 AND 5" for value in ("once", "twice")]
    reads = [f"SELECT v FROM t WHERE id = 4 AND ts = {OLD}", "SELECT v FROM t WHERE id < 9", "SELECT id FROM t ORDER BY id LIMIT 5"]
    assert_like_heap(db, kind, pause, *changes, *reads)
