"""INSERT … ON CONFLICT looks up the cold keys of many rows with one request, and has the results of a heap table."""

import os

import pytest
from archive import Archiver
from cold_indexes import Twins
from conftest import SCRATCH
from orders import Shop
from probe import Running, waits_for
from table_kinds import KINDS, Table, make_cold

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = 2000
COLUMNS = "gone int, n serial, id int, ts date, note text, UNIQUE (id, ts)"
# The keys have no order. A third of them are new, and some are NULL.
SOURCE = f"SELECT nullif(i * 7919 % 3001, i), date '2020-03-01', 'new' FROM generate_series(1, {ROWS}) AS i"
INSERT = f"INSERT INTO @ (id, ts, note) {SOURCE}"
NUMBERED = f"INSERT INTO @ (n, id, ts, note) SELECT 0, s.* FROM ({SOURCE}) AS s"
ALL = "SELECT * FROM @ ORDER BY id, n"


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"batched-conflicts-{os.getpid()}") as shop, shop.connect() as db:
        tables = [Table("public", kind.replace("-", "_"), KINDS[kind]) for kind in ("wal", "rows", "partitions-wal")]
        for table in tables:
            db.execute(f"{table.create(COLUMNS)}; CREATE TABLE {table}_heap ({COLUMNS})")
            twins = Twins(db, table.name)
            twins.both("ALTER TABLE @ DROP gone")
            twins.both(f"INSERT INTO @ (id, ts, note) SELECT i, '2020-03-01', 'old' FROM generate_series(1, {ROWS}) AS i")
        make_cold(db, Archiver(shop, shop.dir), tables)
        yield shop


@pytest.fixture
def db(shop):
    with shop.connect() as db:
        yield db


def requests(shop, t: Twins, statement: str, before: str = "", level: str = "READ COMMITTED") -> int:
    with t.db.transaction(force_rollback=True):
        t.db.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        t.both(f"DELETE FROM @ WHERE id IN (7, 1917); UPDATE @ SET id = 5000 WHERE id = 833; {before}")
        with shop.counting() as work:
            t.compare(statement)
        t.compare(ALL)
    return work.requests


@pytest.mark.parametrize("table", ["wal", "rows", "partitions_wal"])
@pytest.mark.parametrize("action", ["DO NOTHING", "(id, ts) DO UPDATE SET note = @.note || excluded.note"])
def test_keys_in_any_order_share_requests(shop, db, table, action):
    assert requests(shop, Twins(db, table), f"{NUMBERED} ON CONFLICT {action} RETURNING id, note") < 20


def test_repeated_keys_and_a_transaction_snapshot(shop, db):
    assert requests(shop, Twins(db, "wal"), f"{NUMBERED}, (VALUES (1), (2)) AS v ON CONFLICT DO NOTHING", level="REPEATABLE READ") < 20


def test_a_sequence_is_read_ahead_only_if_nothing_can_notice(shop, db):
    t = Twins(db, "rows")
    assert requests(shop, t, f"{INSERT} ON CONFLICT DO NOTHING RETURNING n, id") < 20
    assert requests(shop, t, f"{INSERT} LIMIT 100 ON CONFLICT DO NOTHING RETURNING n, lastval()") > 50


@pytest.mark.parametrize(
    ("before", "statement"),
    [
        ("", "WITH i AS ({} RETURNING n) SELECT n, lastval() FROM i"),
        ("", "{} RETURNING n, (SELECT lastval() WHERE n > 0)"),
        ("", "{} RETURNING n, drawn(n)"),
        ("", "{} RETURNING n::newest"),
        ("ALTER TABLE @ ADD CHECK (n = lastval()) NOT VALID", "{} RETURNING n"),
        ("CREATE VIEW @_new AS SELECT * FROM @ WHERE n = lastval() WITH CHECK OPTION", "{} RETURNING n"),
        ("ALTER TABLE @ ADD m bigint GENERATED ALWAYS AS (drawn(n)) STORED", "{} RETURNING n, m"),
        ("CREATE INDEX ON @ ((1 / (n >= drawn(n))::int))", "{} RETURNING n"),
        ("CREATE TRIGGER late AFTER INSERT ON @ FOR EACH ROW WHEN (NEW.n <> lastval()) EXECUTE FUNCTION fail()", "{} RETURNING n"),
    ],
)
def test_code_between_two_rows_sees_the_number_of_its_row(db, before, statement):
    with db.transaction(force_rollback=True):
        db.execute("CREATE DOMAIN newest AS int CHECK (VALUE = lastval())")
        db.execute("CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'")
        body = "BEGIN RETURN CASE WHEN $1 > 0 THEN lastval() ELSE 0 END; END"
        db.execute(f"CREATE FUNCTION drawn(int) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS '{body}'")
        t = Twins(db, "drawing").create("id int PRIMARY KEY, n serial", "SELECT generate_series(1, 60, 2), 0")
        if before:
            t.both(before)
        target = "@_new" if "VIEW" in before else "@"
        t.compare(statement.format(f"INSERT INTO {target} (id) SELECT i FROM generate_series(60, 1, -1) AS i ON CONFLICT DO NOTHING"))


def test_a_trigger_that_changes_the_keys(shop, db):
    db.execute("CREATE FUNCTION pg_temp.shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := NEW.id + 1; RETURN NEW; END'")
    trigger = "CREATE TRIGGER shift BEFORE INSERT ON @ FOR EACH ROW EXECUTE FUNCTION pg_temp.shift()"
    assert requests(shop, Twins(db, "wal"), f"{NUMBERED} LIMIT 200 ON CONFLICT DO NOTHING RETURNING id", trigger) < 210


@pytest.mark.parametrize(("end", "note"), [("COMMIT", "new"), ("ROLLBACK", "old")])
def test_a_key_of_a_batch_waits_for_its_deleter(shop, db, end, note):
    t = Twins(db, f"waiting_{note}").create("id int PRIMARY KEY, note text", "SELECT generate_series(1, 100), 'old'")
    with shop.connect() as other, shop.connect() as writer:
        other.execute(f"BEGIN; DELETE FROM {t.name} WHERE id = 50")
        running = Running(writer, f"INSERT INTO {t.name} SELECT generate_series(100, 1, -1), 'new' ON CONFLICT DO NOTHING")
        waits_for(db, running.pid, "transactionid")
        other.execute(end)
        assert running.join().error is None
    assert db.execute(f"SELECT count(*), min(note) FILTER (WHERE id = 50) FROM {t.name}").fetchone() == (100, note)


def test_the_trigger_of_another_partition_runs_before_the_next_row_is_read(db):
    with db.transaction(force_rollback=True):
        db.execute("""CREATE TABLE parts (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
                      CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (100) USING iceberg;
                      CREATE TABLE high PARTITION OF parts FOR VALUES FROM (100) TO (999);
                      INSERT INTO parts SELECT i, 0 FROM generate_series(1, 99, 2) AS i; SELECT coldfront.drain('low');
                      CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS
                          $$BEGIN PERFORM set_config('t.n', (current_setting('t.n')::int + 1)::text, true); RETURN NEW; END$$;
                      CREATE TRIGGER tally BEFORE INSERT ON high FOR EACH ROW EXECUTE FUNCTION tally(); SET LOCAL t.n = 0""")
        db.execute("INSERT INTO parts SELECT i, current_setting('t.n')::int FROM generate_series(1, 120) AS i ON CONFLICT DO NOTHING")
        assert db.execute("SELECT sum(n) FROM parts").fetchone() == (210,)


def test_a_partition_that_gets_no_row_is_not_locked(shop, db):
    db.execute("""CREATE TABLE halves (id int PRIMARY KEY) PARTITION BY RANGE (id);
                  CREATE TABLE lower PARTITION OF halves FOR VALUES FROM (0) TO (100) USING iceberg;
                  CREATE TABLE upper PARTITION OF halves FOR VALUES FROM (100) TO (999); INSERT INTO halves SELECT generate_series(1, 99)""")
    db.execute("SELECT coldfront.drain('lower')")
    upsert = "INSERT INTO halves SELECT i * 7 % 97 + 1 FROM generate_series(1, 50) AS i ON CONFLICT DO NOTHING"
    with shop.connect() as other:
        with db.transaction():
            assert db.execute(upsert).rowcount == 0
            locks = "SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation IN ('upper'::regclass, 'upper_pkey'::regclass)"
            assert db.execute(locks).rowcount == 0
        for change in "TRUNCATE upper", "REINDEX INDEX upper_pkey":
            with other.transaction():
                other.execute(change)
                Running(shop.connect(), upsert).works()
