"""Short statements need the engine only for the cold rows that they return or change. A heap table is the oracle."""

import os

import lake
import orders
import psycopg
import pyarrow as pa
import pytest
from conftest import SCRATCH
from orders import COLD, NEW, OLD, ROWS, TIERED, time_of
from probe import Running, fails, waits_for
from recovery import run_program, standby_of
from stack import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
FORMS = [*TIERED, "iceberg"]
NEWEST = "SELECT id FROM orders ORDER BY ts DESC, id DESC LIMIT 20"
POLICY = "SET LOCAL ROLE NONE; ALTER TABLE orders ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON orders USING (customer < 5); SET LOCAL ROLE shop"
GENERIC = "SET LOCAL plan_cache_mode = force_generic_plan; PREPARE q AS "
HOT_WRITES = [
    f"INSERT INTO orders (ts) VALUES ({NEW})",
    f"INSERT INTO orders (id, ts) VALUES (9500, {time_of(9500)}), (20000, {NEW}) ON CONFLICT ON CONSTRAINT orders_pkey DO UPDATE SET note = 'x'",
    f"INSERT INTO items VALUES (9501, {time_of(9501)})",
    "UPDATE orders SET note = 'x' WHERE id = 9502",
    "UPDATE orders SET note = 'x' WHERE id = 30000",
    "UPDATE orders SET note = 'x' WHERE id IN (9503, 9504)",
    "UPDATE orders SET note = 'x' WHERE ts > now() - interval '1 day' AND customer = 5",
    "DELETE FROM orders WHERE id = 9506",
    "SELECT note FROM orders WHERE id = 9507 FOR UPDATE",
]
# The condition on the time is not in the outermost WHERE clause, or the table is not in the outermost FROM clause.
REPORTS = [
    'SELECT sum(r) FROM (SELECT rank() OVER (ORDER BY note COLLATE "en-x-icu") AS r FROM orders WHERE ts > {0}) AS ranked',
    "WITH recent AS (SELECT id FROM orders WHERE ts > {0}) SELECT mode() WITHIN GROUP (ORDER BY id DESC) FROM recent",
    'SELECT min(note COLLATE "en-x-icu") FROM (SELECT note, ts FROM orders) AS v WHERE ts > {0}',
    "SELECT o.id, count(*) FROM customers AS c JOIN orders AS o ON o.customer = c.id AND ts > {0} GROUP BY o.id, c.id ORDER BY 1",
    "SELECT count(o.id) FROM customers AS c LEFT JOIN orders AS o ON o.customer = c.id AND ts > {0}",
    "SELECT count(*) FROM orders AS a JOIN orders AS b USING (id) WHERE a.ts > {0} AND b.ts > {0}",
    "SELECT count(*) FROM orders WHERE ts > {0} AND id > (SELECT avg(id) FROM orders WHERE ts > {0})",
]
ONLY_HOT = [
    *(("", report.format("now() - interval '1 day'")) for report in REPORTS),
    *((GENERIC + report.format("$1"), "EXECUTE q(now())") for report in REPORTS),
    *(("", statement) for statement in HOT_WRITES),
    ("", NEWEST),
    ("", f"{NEWEST} FOR UPDATE SKIP LOCKED"),
    (POLICY, NEWEST),
    ("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "DELETE FROM orders WHERE id = 9500"),
    ("", "SELECT id FROM orders ORDER BY id DESC LIMIT 20 OFFSET 40"),
    ("", "SELECT id FROM orders ORDER BY invoice DESC NULLS LAST LIMIT 20"),
    ("", "SELECT max(id), max(ts) FROM orders"),
    ("", f"SELECT id FROM orders WHERE id > {COLD + 1} ORDER BY id LIMIT 20"),
    ("", f"SELECT id FROM orders WHERE (ts, id) > ({time_of(9500)}, 9500) ORDER BY ts, id LIMIT 20"),
    ("", "SELECT id FROM orders WHERE (ts, id) < (SELECT ts, id FROM orders WHERE id = 9500) ORDER BY ts DESC, id DESC LIMIT 20"),
    ("", "SELECT o.id FROM customers AS c, LATERAL (SELECT id FROM orders WHERE customer = c.id ORDER BY ts DESC LIMIT 3) AS o WHERE c.id < 10 ORDER BY 1"),
    ("", "SELECT o.id, c.name FROM orders AS o LEFT JOIN customers AS c ON c.id = o.customer ORDER BY o.id DESC LIMIT 20"),
    ("", "SELECT o.note FROM picks AS p JOIN orders AS o USING (id) WHERE p.n = 340"),
    ("", "SELECT count(*) FROM orders WHERE invoice = 9500"),
    (GENERIC + "SELECT note FROM orders WHERE id = ANY ($1)", "EXECUTE q('{9500, 9600, NULL}')"),
    (GENERIC + "SELECT id FROM orders WHERE customer = $1 ORDER BY ts DESC LIMIT $2", "EXECUTE q(3, 20)"),
]
# These leave undrained rows before, among and after the cold ones.
CHANGES = f"""UPDATE orders SET note = 'changed' WHERE id IN (2, 8995); DELETE FROM orders WHERE id IN (3, 8997);
              INSERT INTO orders (id, ts, customer) VALUES (-1, {NEW}, 1), (40000, {time_of(8990)}, 1)"""
PAGES = [
    "SELECT id, note FROM orders WHERE id < 9010 ORDER BY ts DESC, id DESC LIMIT 30",
    "SELECT id, note FROM orders ORDER BY id DESC LIMIT 30 OFFSET 990",
    "SELECT id, note FROM orders ORDER BY id LIMIT 20 FOR UPDATE SKIP LOCKED",
    "SELECT invoice FROM orders ORDER BY invoice DESC LIMIT 20 FOR SHARE",
    "SELECT id FROM orders ORDER BY customer DESC, id LIMIT 20 FOR UPDATE",
    f"SELECT id FROM orders WHERE (ts, id) < ({time_of(8996)}, 8996) ORDER BY ts DESC, id DESC LIMIT 20 FOR UPDATE",
    f"SELECT id FROM orders WHERE id >= {COLD} ORDER BY id LIMIT 3",
]
# The engine cannot apply these limits, so the scan has to continue, also among equal keys.
LONG_PAGES = [
    "SELECT token FROM orders WHERE token IS NOT NULL ORDER BY token DESC LIMIT 20",
    "SELECT id FROM orders WHERE id % 49 = (random() * 0)::int ORDER BY invoice DESC NULLS LAST LIMIT 30",
    "SELECT id FROM orders WHERE id % 499 = (random() * 0)::int ORDER BY ts DESC LIMIT 18 FOR UPDATE",
    "SELECT count(DISTINCT id), count(*) FROM (SELECT id FROM orders WHERE id % 499 = (random() * 0)::int ORDER BY customer LIMIT 30 FOR UPDATE) AS page",
    "SELECT note FROM orders ORDER BY note LIMIT 20 FOR UPDATE",
    "SELECT c.id, o.id FROM customers AS c"
    " LEFT JOIN LATERAL (SELECT id FROM orders WHERE customer = c.id AND id < 9005 ORDER BY ts DESC LIMIT 2) AS o ON true ORDER BY 1, 2",
]
BATCHES = [
    "DELETE FROM orders WHERE id IN (SELECT id FROM orders WHERE ts < '2021-01-01' ORDER BY id LIMIT 200) RETURNING id",
    "UPDATE orders AS o SET invoice = p.n FROM picks AS p WHERE o.id = p.id RETURNING o.id, o.invoice",
    "UPDATE orders AS o SET invoice = p.n FROM picks AS p WHERE o.ts = p.ts RETURNING o.id, o.invoice",
    "DELETE FROM orders AS o USING picks AS p WHERE (o.token, o.note) = (p.token, p.note) RETURNING o.id",
    f"MERGE INTO orders AS o USING picks AS p ON o.id = p.id WHEN MATCHED THEN UPDATE SET invoice = p.n WHEN NOT MATCHED THEN INSERT (ts) VALUES ({NEW})",
]
DRAIN = "SELECT coldfront.drain('orders') WHERE coldfront._write_path(current_schema || '.orders') = 'wal'"
JOINS = ["nestloop", "hashjoin", "mergejoin"]


def only(join):
    return "; ".join(f"SET LOCAL enable_{other} = off" for other in JOINS if other != join)


@pytest.fixture(scope="module")
def shop():
    with orders.Shop(SCRATCH / f"short-statements-{os.getpid()}") as shop:
        for form in "heap", *FORMS:
            orders.create(shop, form)
        yield shop


@pytest.mark.slow(keep=33)
@pytest.mark.parametrize("form", TIERED)
@pytest.mark.parametrize("before, statement", ONLY_HOT)
def test_hot_rows_need_no_engine(shop, form, before, statement):
    assert shop.compare(form, statement, before).requests == 0


@pytest.mark.slow(keep=12)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("statement", PAGES)
def test_a_top_n_query_fetches_few_cold_rows(shop, form, statement):
    work = shop.compare(form, statement, CHANGES)
    assert work.queries <= 2 and work.rows < COLD / 4


@pytest.mark.slow(keep=9)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("statement", LONG_PAGES)
def test_a_sorted_scan_continues(shop, form, statement):
    shop.compare(form, statement, "SET LOCAL enable_sort = off")


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("condition", ["invoice = id", "id = invoice"])
def test_a_column_that_equals_the_sort_key_does_not_change_the_order(shop, form, condition):
    shop.compare(form, f"SELECT id FROM orders WHERE {condition} ORDER BY id DESC LIMIT 5 FOR UPDATE", f"UPDATE orders SET invoice = 1 WHERE id = {ROWS}")
    shop.compare(form, f"SELECT max(id) FROM orders WHERE {condition}", f"UPDATE orders SET invoice = 1 WHERE id = {ROWS}")


@pytest.mark.parametrize("form", FORMS)
def test_a_loop_has_no_side_effects_beyond_its_limit(shop, form):
    jobs = "SELECT id FROM picks WHERE n > 0 AND pg_try_advisory_xact_lock(7, n::int) OFFSET 0"
    take = f"SELECT FROM ({jobs}) AS p, LATERAL (SELECT FROM orders WHERE id = p.id LIMIT 1 FOR SHARE) AS o LIMIT 2"
    shop.compare(form, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND classid = 7", take)


@pytest.mark.slow(keep=7)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("join", JOINS)
@pytest.mark.parametrize("statement", BATCHES)
def test_keys_reach_the_scan_in_batches(shop, form, join, statement):
    work = shop.compare(form, statement, only(join))
    assert work.queries <= 6 and work.rows < COLD / 4


@pytest.mark.parametrize("form", FORMS)
def test_tids_from_a_subquery_restrict_the_scan(shop, form):
    work = shop.compare(form, "DELETE FROM orders WHERE (tableoid, ctid) IN (SELECT tableoid, ctid FROM orders WHERE id % 97 = 0) RETURNING id")
    assert work.queries <= 4 and work.rows < COLD / 4


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("memory", ["4MB", "64kB"])
def test_a_loop_that_reads_ahead_can_start_again(shop, form, memory):
    loop = "SELECT o.id FROM picks AS p JOIN orders AS o ON o.ts = p.ts WHERE p.n > c.id * 100 ORDER BY p.n, o.id LIMIT 12 FOR SHARE OF o"
    shop.compare(form, f"SELECT ARRAY({loop}) FROM customers AS c WHERE id < 5 ORDER BY id", f"{only('nestloop')}; SET LOCAL work_mem = '{memory}'")
    large = "SELECT count(*), sum(o.id), count(o.ctid) FROM customers AS c JOIN orders AS o ON o.customer = c.id WHERE c.id < 4"
    shop.compare(form, large, f"{only('nestloop')}; SET LOCAL work_mem = '{memory}'")


@pytest.mark.parametrize("workers", [2, 0])
def test_a_hot_tier_is_scanned_in_parallel(shop, workers):
    free = "; ".join(f"SET {name} = 0" for name in ("parallel_setup_cost", "parallel_tuple_cost", "min_parallel_table_scan_size"))
    query = "SELECT count(*), sum(length(note)) FROM orders"
    with shop.session("by_rows") as db:
        db.execute(free)
        assert "Parallel Seq Scan on orders" in str(db.execute(f"EXPLAIN {query}").fetchall())
    shop.compare("by_rows", query, f"{free}; SET max_parallel_workers = {workers}")
    # At this level, the same plan runs without any parallel scan.
    shop.compare("by_rows", query, f"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; {free}")


@pytest.mark.parametrize("form", TIERED)
def test_hot_rows_do_not_wait_for_a_drain(shop, form):
    with shop.session(form, "none") as draining, draining.transaction(force_rollback=True):
        draining.execute(f"UPDATE orders SET note = 'x' WHERE id = 1; {DRAIN}")
        for statement in HOT_WRITES:
            shop.compare(form, statement, "SET LOCAL lock_timeout = '1ms'")
        with shop.session(form) as db:
            fails(db, "SET lock_timeout = '1ms'; UPDATE orders SET note = 'x' WHERE id = 2", "55P03")


@pytest.mark.parametrize("form", ["by_rows", "iceberg"])
def test_nobody_queues_behind_background_work(shop, form):
    with shop.session(form, "none") as worker, shop.session(form, "none") as db, shop.session(form, autocommit=False) as idle:
        idle.execute("UPDATE orders SET note = 'x' WHERE id = 1")
        (reference,) = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = %s", [form]).fetchone()
        waiting = Running(worker, f"SELECT coldfront._drain_changes('{reference}')")
        waits_for(db, waiting.pid, "Lock")
        shop.compare(form, "UPDATE orders SET note = 'x' WHERE id = 2", "SET LOCAL lock_timeout = '1ms'")
        assert waiting.running
        idle.rollback()
        waiting.works()


@pytest.mark.parametrize(
    "change", ["UPDATE orders SET note = 'x' WHERE id = 50000", f"INSERT INTO orders VALUES (50000, {NEW}) ON CONFLICT (id) DO UPDATE SET note = 'x'"]
)
def test_a_writer_follows_a_hot_row_into_the_lake(shop, own, change):
    with shop.session("own_by_rows", "none") as mover, shop.session("own_by_rows") as db, shop.connect() as watcher:
        db.execute(f"DELETE FROM orders WHERE id = 50000; INSERT INTO orders VALUES (50000, {OLD})")
        with mover.transaction():
            mover.execute("SELECT coldfront._drain_rows('orders'::regclass, rows) FROM coldfront._due_rows('orders'::regclass, 0, 10)")
            writer = Running(db, change)
            waits_for(watcher, writer.pid, "Lock")
        assert writer.works().rowcount == 1
        assert db.execute("SELECT note FROM orders WHERE id >= 50000 AND id < 50001").fetchall() == [("x",)]


def test_a_locked_row_stays_hot(shop, own):
    move = "SELECT coldfront._drain_rows('orders'::regclass, rows) FROM coldfront._due_rows('orders'::regclass, 0, 10)"
    is_cold = 'SELECT FROM coldfront_cold."own_by_rows.orders" WHERE id = 50001'
    with shop.session("own_by_rows", "none") as db, shop.session("own_by_rows") as child:
        db.execute(f"SET lock_timeout = '10s'; INSERT INTO orders VALUES (50001, {NEW})")
        with child.transaction(force_rollback=True):
            child.execute("INSERT INTO items VALUES (50001)")
            db.execute(f"UPDATE orders SET ts = {OLD} WHERE id = 50001")
            db.execute(move)
            assert db.execute(is_cold).rowcount == 0
        db.execute(move)
        assert db.execute(is_cold).rowcount == 1
        assert db.execute("DELETE FROM orders WHERE id = 50001").rowcount == 1


@pytest.mark.slow
@pytest.mark.parametrize("key", ["ALTER TABLE t ADD FOREIGN KEY (id, ts) REFERENCES other", "ALTER TABLE other ADD FOREIGN KEY (id, ts) REFERENCES t"])
def test_a_cutover_holds_no_lock_while_it_waits_for_a_related_table(shop, key):
    with shop.session("public", "none") as db, shop.session("public", "none") as idle:
        db.execute(f"""CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts); CREATE TABLE other (LIKE t INCLUDING ALL);
                       CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
                       CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO ('2100-01-01');
                       INSERT INTO t VALUES (1, {OLD}); INSERT INTO other TABLE t; {key}""")
        db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => 'partitions')")
        with idle.transaction():
            idle.execute("TABLE other")
            archiver = Running(db, "", lambda *_: run_program(shop.pg, "archiver", "run", "--table", "public.t"))
            waiting = "SELECT wait_event FROM pg_stat_activity WHERE query LIKE 'SELECT coldfront._attempt%' AND wait_event_type = 'Lock'"
            assert wait_until("the cutover to wait", lambda: db.execute(waiting).fetchone()) == ("virtualxid",)
        archiver.works()
        assert db.execute("SELECT tableoid::regclass::text FROM t").fetchall() == [("_t_cold",)]
        db.execute("DROP TABLE t, other")


@pytest.fixture(scope="module")
def own(shop):
    """Tables that tests may change for good."""
    for form in TIERED:
        orders.create(shop, f"own_{form}", form)


def test_a_locking_top_n_query_continues_with_the_latest_cold_rows(shop, own):
    with shop.session("own_by_partitions") as db, shop.session("own_by_partitions") as other, shop.connect() as watcher:
        with other.transaction():
            other.execute(f"UPDATE orders SET note = 'latest' WHERE id = {COLD}")
            page = Running(db, f"SELECT id, note FROM orders WHERE id <= {COLD + 1} ORDER BY ts DESC LIMIT 2 FOR UPDATE")
            waits_for(watcher, page.pid, "Lock")
        assert page.works().fetchall() == [(COLD + 1, f"BcD{COLD + 1}"), (COLD, "latest")]


def assert_is_greatest(db, key):
    assert db.execute(f"SELECT id FROM orders WHERE id = {key}").fetchall() == [(key,)]
    assert db.execute("SELECT id FROM orders ORDER BY id DESC LIMIT 1").fetchall() == [(key,)]
    with pytest.raises(psycopg.errors.UniqueViolation), db.transaction():
        db.execute(f"INSERT INTO orders VALUES ({key}, {OLD})")


@pytest.mark.slow
@pytest.mark.parametrize("form", TIERED)
def test_bounds_follow_every_commit(shop, own, form):
    schema = f"own_{form}"

    def is_known_absent(key):
        with shop.counting() as work:
            assert db.execute(f"SELECT FROM orders WHERE id = {key}").fetchall() == []
        return work.requests == 0

    with shop.session(schema, "none") as db:
        with db.transaction():
            db.execute(f"UPDATE orders SET id = 60000 WHERE id = 1; {DRAIN}")
            assert_is_greatest(db, 60000)
        assert_is_greatest(db, 60000)
        assert is_known_absent(60001)
        run_program(shop.pg, "compactor", "run", "--table", f"{schema}.orders", "--task", "compact", "--min-input-files", "2")
        assert is_known_absent(60001)

        with sql_catalog(shop.pg) as catalog:
            table = catalog.load_table(f"{schema}.orders")
            row = table.scan(row_filter="id = 2").to_arrow()
            table.append(row.set_column(0, row.field(0), pa.array([70000])).drop_columns("token"))
        assert_is_greatest(db, 70000)
        db.execute("ALTER SYSTEM SET coldfront.drain_ms = 200")
        db.execute("SELECT pg_reload_conf()")
        wait_until("a worker to refresh the summary", lambda: is_known_absent(70001))
        db.execute("ALTER SYSTEM RESET coldfront.drain_ms")
        db.execute("SELECT pg_reload_conf()")
        # The requests of a late worker would count in the next test.
        stopped = "SELECT count(*) = 0 AND current_setting('coldfront.drain_ms') = '0' FROM pg_stat_activity WHERE backend_type = 'coldfront drain'"
        wait_until("the workers to stop", lambda: db.execute(stopped).fetchone()[0])
        assert_is_greatest(db, 70000)

        with shop.session(schema) as old:
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            db.execute(f"DELETE FROM orders WHERE ts < {NEW}; {DRAIN}")
            assert old.execute("SELECT id FROM orders WHERE id = 70000").fetchall() == [(70000,)]
        assert db.execute("SELECT count(*) FROM orders").fetchone() == (ROWS - COLD,)


def test_bounds_are_hidden(shop):
    with shop.session("public", "pg_read_all_data") as db:
        assert db.execute("SELECT * FROM coldfront.lake_summary").fetchall() == []


@pytest.mark.slow
def test_a_standby_learns_of_the_commits_of_other_programs(private_stack):
    orders.create(private_stack, "by_rows")
    with private_stack.connect() as db, standby_of(private_stack) as standby, standby.connect() as reader:
        table = lake.catalog(private_stack.environment()).load_table(("by_rows", "orders"))
        row = table.scan(row_filter="id = 2").to_arrow()
        db.execute("ALTER SYSTEM SET coldfront.drain_ms = 100")
        db.execute("SELECT pg_reload_conf()")
        # A refresh that the primary has asked for may find the first row.
        for key in 70000, 70001:
            table.append(row.set_column(0, row.field(0), pa.array([key])).drop_columns("token"))
            wait_until("the standby to find the row", lambda key=key: reader.execute(f"SELECT FROM by_rows.orders WHERE id = {key}").rowcount)
