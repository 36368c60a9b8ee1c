"""A table without a time column is tiered by the time since each row was written."""

import os

import first_pass
import pytest
from archive import Archiver
from conftest import SCRATCH
from orders import Shop
from pairs import outcome
from probe import fails
from recovery import iceberg_table
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare():
    with Shop(SCRATCH / f"write-time-{os.getpid()}") as bare:
        yield bare


class Twins:
    """The table `t` and the heap table `h`. In a statement, `@` stands for either."""

    def __init__(self, bare, db):
        self.bare, self.db = bare, db

    def create(self, definition="(id int PRIMARY KEY, note text, n numeric(9, 2))"):
        self.same(f"CREATE TABLE @ {definition}", "INSERT INTO @ SELECT i, 'row ' || i FROM generate_series(1, 1000) AS i")

    def same(self, *statements):
        for statement in statements:
            expected = self.db.execute(statement.replace("@", "h"))
            expected = sorted(expected, key=repr) if expected.description else expected.statusmessage
            assert outcome(self.db, statement.replace("@", "t")) == expected, statement

    def tier(self, arguments="hot_period => '30 days'"):
        self.db.execute(f"CALL coldfront.tier_table('t', {arguments})")
        self.archive()

    def archive(self, days_later=0):
        self.db.execute("UPDATE coldfront.write_clock SET noted_at = noted_at - make_interval(days => %s)", [days_later])
        assert "does not match" not in Archiver(self.bare, self.bare.dir).run("public.t").stderr
        self.same("SELECT t::text FROM @ AS t", "SELECT count(*), max(note) FROM @", "SELECT id FROM @ ORDER BY id DESC LIMIT 150")

    def hot(self, db=None):
        return [row[0] for row in (db or self.db).execute('SELECT id FROM t EXCEPT SELECT id FROM coldfront_cold."public.t" ORDER BY 1')]


@pytest.fixture
def twins(bare):
    with bare.connect(prepare_threshold=None) as db:
        db.execute("DROP TABLE IF EXISTS t, h CASCADE")
        yield Twins(bare, db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", ["UPDATE @ SET n = 1 WHERE id = 5", "DELETE FROM @ WHERE id = 5", "SELECT id FROM @ WHERE id = 5 FOR UPDATE"])
def test_a_cold_row_can_be_changed_after_a_drain_that_moved_nothing(twins, statement):
    twins.create()
    twins.tier("hot_period => '0'")
    with twins.db.transaction():
        assert twins.db.execute("SELECT coldfront.drain('t')").fetchone() == (0,)
        twins.db.execute(statement.replace("@", "t"))
        twins.db.execute(statement.replace("@", "h"))
    twins.same("TABLE @")


@pytest.mark.slow
def test_a_row_moves_one_hot_period_after_its_last_change(twins):
    twins.create()
    twins.same("UPDATE @ SET n = 1 WHERE id = 5", "VACUUM FREEZE @")
    twins.tier()
    assert twins.hot() == [5, *range(902, 1001)]
    twins.same("UPDATE @ SET n = 2 WHERE id IN (7, 950)", "INSERT INTO @ VALUES (0)", "VACUUM FREEZE @")
    twins.archive(days_later=20)
    assert twins.hot() == [0, 5, 7, *range(902, 1001)]
    twins.archive(days_later=11)
    assert twins.hot() == [0, 7, 950]
    twins.archive(days_later=20)
    assert twins.hot() == []
    fails(twins.db, "INSERT INTO t VALUES (7)", "23505")
    assert twins.db.execute("SELECT phase, trouble FROM coldfront.tiering_progress").fetchall() == [("done", None)]
    assert twins.db.execute("SELECT lag FROM coldfront.archive_status()").fetchall() == [(None,)]
    twins.db.execute("CALL coldfront.untier_table('t')")
    twins.same("TABLE @")


def test_statements_on_recent_keys_need_neither_the_engine_nor_the_lock_of_drains(twins):
    twins.create()
    twins.tier()
    twins.same("VACUUM (FREEZE, ANALYZE) @")
    with twins.bare.connect() as drain, drain.transaction():
        drain.execute("SELECT coldfront._lock_for_batch('t')")
        twins.db.execute("SET lock_timeout = '20s'")
        for statement in [
            "SELECT * FROM t WHERE id = 950", "SELECT * FROM t WHERE id > 990", "SELECT * FROM t ORDER BY id DESC LIMIT 5",
            "UPDATE t SET n = 1 WHERE id = 950", "DELETE FROM t WHERE id > 995", "INSERT INTO t VALUES (2000)",
        ]:  # fmt: skip
            with twins.bare.counting() as work:
                twins.db.execute(statement)
            assert work.requests == 0, statement


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", ", PRIMARY KEY (id)", ", PRIMARY KEY (note)"])
def test_the_first_pass_follows_changes_of_copied_rows(twins, key):
    twins.create(f"(id int, note text{key})")
    twins.db.execute("SET coldfront.first_pass_min_size = 0; CALL coldfront.tier_table('t', hot_period => '30 days')")
    while first_pass.step(twins.db) != "ready":
        twins.same("SELECT count(*) FROM @", "SELECT * FROM @ WHERE id = 3")
    twins.same("DELETE FROM @ WHERE id IN (3, 999)", "INSERT INTO @ VALUES (3, 'row 3')", "UPDATE @ SET note = 'new' WHERE id = 4", "TABLE @")
    twins.archive()
    assert twins.db.execute("SELECT rows_copied FROM coldfront.row_pass").fetchone() == (898,)
    assert twins.hot() == [3, 4, *range(901, 999), 1000]


def test_a_rewrite_during_the_first_pass_does_not_make_all_rows_new(twins):
    twins.create()
    twins.db.execute("SET coldfront.first_pass_min_size = 0; CALL coldfront.tier_table('t', hot_period => '30 days')")
    first_pass.step(twins.db)
    twins.same("ALTER TABLE @ ALTER n TYPE text")
    twins.archive()
    assert twins.hot() == list(range(901, 1001))


@pytest.mark.slow
def test_a_hot_period_of_zero_shows_all_rows_to_other_engines(twins):
    def in_iceberg():
        return sorted((row["id"], row["note"]) for row in iceberg_table(twins.bare, "t").scan().to_arrow().to_pylist())

    def in_heap():
        return twins.db.execute("SELECT id, note FROM h ORDER BY 1").fetchall()

    twins.create()
    twins.tier("hot_period => '0'")
    twins.same("INSERT INTO @ VALUES (0, 'new')", "UPDATE @ SET note = 'changed' WHERE id < 3", "DELETE FROM @ WHERE id = 9")
    twins.db.execute("SELECT coldfront.drain('t')")
    assert in_iceberg() == in_heap()
    twins.same(*["UPDATE @ SET note = note || '!' WHERE id = 20"] * 2)
    # The compactor drains only the changes of cold rows.
    twins.db.execute("SELECT coldfront._drain_changes(iceberg_table) FROM coldfront.tiered_views")
    assert in_iceberg() == in_heap()
    twins.same("INSERT INTO @ VALUES (-1, 'for the worker')")
    for statement in "ALTER SYSTEM SET coldfront.drain_ms = 100", "ALTER SYSTEM RESET coldfront.drain_ms":
        twins.db.execute(statement)
        twins.db.execute("SELECT pg_reload_conf()")
        wait_until("the background drain", lambda: in_iceberg() == in_heap())
    twins.tier("hot_period => '1 day'")
    twins.same("INSERT INTO @ VALUES (-2)")
    twins.archive()
    assert twins.hot() == [-2]
    twins.tier("hot_period => '0'")
    twins.same("INSERT INTO @ VALUES (-3, 'Iceberg cannot store this', 'NaN')", "ALTER TABLE @ ALTER note TYPE varchar(30)")
    twins.db.execute("SELECT coldfront.drain('t')")
    assert twins.hot() == [-3]
    twins.db.execute("CALL coldfront.untier_table('t')")
    twins.same("SELECT t::text FROM @ AS t")


def test_each_partition_of_any_kind_is_tiered(twins):
    parts = "".join(f"; CREATE TABLE @_{n} PARTITION OF @ FOR VALUES WITH (MODULUS 2, REMAINDER {n})" for n in range(2))
    twins.create(f"(id int PRIMARY KEY, note text) PARTITION BY HASH (id){parts}")
    twins.tier("hot_period => '30 days', hot_fraction => 0.5")
    cold = 'SELECT count(*) FROM (TABLE coldfront_cold."public.t_0" UNION ALL TABLE coldfront_cold."public.t_1") AS c'
    assert twins.db.execute(cold).fetchone() == (500,)


@pytest.mark.slow
def test_a_restored_dump_has_the_same_hot_rows(twins):
    twins.create()
    twins.tier()
    server, dump = twins.bare.pg, twins.bare.pg.data.parent / "write-time.dump"
    twins.db.execute("CREATE DATABASE restored TEMPLATE template0")
    address = ["-h", "127.0.0.1", "-p", str(server.port), "-U", server.user]
    server.tool("pg_dump", *address, "-Fc", "-f", str(dump), server.dbname)
    server.tool("pg_restore", *address, "-d", "restored", str(dump))
    with twins.bare.connect(dbname="restored") as restored:
        assert twins.hot(restored) == twins.hot() == list(range(901, 1001))
        Twins(twins.bare, restored).same("TABLE @")


@pytest.mark.parametrize("argument", ["retention_period => '1 year'", "hot_fraction => 10", "time_unit => 'seconds'"])
def test_arguments_that_cannot_apply_are_refused(twins, argument):
    twins.create()
    fails(twins.db, f"CALL coldfront.tier_table('t', 'xmin', '30 days', {argument})", "22023")
