"""A past state is a heap copy from that time on which the later migrations have run, or it is refused."""

import pytest
import test_lake_writes
from probe import fails
from stack import wait_until
from test_time_travel import at, commit, embedded, rollback, states

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
server, t = test_lake_writes.server, test_lake_writes.t
COLUMNS = "id int, price numeric(8,2), seen timestamp, code char(4), note varchar(9)"
ROWS = "SELECT i, i / 4.0, '2024-01-01'::timestamp + i * interval '1 day', 'c' || i, 'n' FROM generate_series(1, 9) AS i"


def set_drain_interval(t, value: str) -> None:
    t.db.execute(f"ALTER SYSTEM SET coldfront.drain_ms = '{value}'")
    t.db.execute("SELECT pg_reload_conf()")
    wait_until("the setting", lambda: t.rows("SHOW coldfront.drain_ms") == [(value,)])


@pytest.fixture(autouse=True)
def without_drains(t):
    set_drain_interval(t, "0")
    yield
    with t.server.connect() as db:
        db.execute("ALTER SYSTEM RESET coldfront.drain_ms")
        db.execute("SELECT pg_reload_conf()")


def texts(t, source: str) -> list[tuple]:
    return t.rows(f"SELECT r::text FROM {source} AS r ORDER BY 1")


def with_copy(t, columns: str = COLUMNS, rows: str = ROWS) -> int:
    t.create(columns, path="wal")
    return commit(t, f"INSERT INTO t {rows}; CREATE TABLE copy AS TABLE t")


def now(t) -> str:
    return t.rows("SELECT clock_timestamp()::text")[0][0]


def as_of(time: str) -> str:
    return f"coldfront.as_of(NULL::t, '{time}')"


def refuses(t, time: str) -> None:
    fails(t.db, f"SELECT count(*) FROM {as_of(time)}", "72000")
    fails(t.db, rollback(f"p_as_of => '{time}'"), "72000")


# The setting makes a small table behave like a large one.
@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("defers", "deleted"), [("off", "id = 1"), ("off", "true"), ("on", "id = 1")])
def test_changes_that_keep_the_values_keep_them_at_any_size(t, defers, deleted):
    old = with_copy(t)
    commit(t, f"DELETE FROM t WHERE {deleted}; SET coldfront.defer_defaults = {defers}; SET TimeZone = 'UTC'")
    for change in (
        "ADD k int NOT NULL DEFAULT 7, ADD cost numeric(4,1) DEFAULT 1.5, ADD empty int",
        "ALTER price TYPE numeric, ALTER cost TYPE numeric, ALTER note TYPE varchar(9) COLLATE \"C\"",
        "ALTER seen TYPE timestamptz",
        "ALTER code TYPE bpchar",
        "RENAME price TO amount",
    ):
        t.db.execute(f"ALTER TABLE t {change}; ALTER TABLE copy {change}")
        assert texts(t, at(old)) == texts(t, "copy"), change
    t.db.execute(rollback(old))
    assert texts(t, "t") == texts(t, "copy")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "change",
    [
        "ALTER price TYPE bigint USING price * 100",
        "DROP price, ADD price float8 DEFAULT random()",
        "DROP price, ADD price int GENERATED ALWAYS AS (id * 2) STORED",
    ],
)
@embedded
def test_a_column_that_a_rewrite_has_computed_is_refused(t, change):
    old = with_copy(t)
    t.db.execute(f"BEGIN; ALTER TABLE t {change}; ALTER TABLE t RENAME price TO cents; SAVEPOINT s")
    fails(t.db, f"SELECT * FROM {at(old)}", "0A000")
    t.db.execute("ROLLBACK TO s; COMMIT")
    converted, rows = states(t)[-1], texts(t, "t")
    commit(t, "DELETE FROM t")
    for pushdown in ("on", "off"):
        t.db.execute(f"SET coldfront.whole_queries = {pushdown}")
        for query in ("* FROM {}", "count(cents) FROM {}", "id FROM {} WHERE cents > 0", "count(*) FROM {} WHERE cents IS NULL"):
            assert '"cents"' in str(fails(t.db, "SELECT " + query.format(at(old)), "0A000"))
        assert t.rows(f"SELECT id, code FROM {at(old)} ORDER BY 1") == t.rows("SELECT id, code FROM copy ORDER BY 1")
    assert texts(t, at(converted)) == rows
    fails(t.db, rollback(old), "0A000")
    t.db.execute("ALTER TABLE t DROP cents; ALTER TABLE copy DROP price")
    t.db.execute(rollback(old))
    assert texts(t, "t") == texts(t, "copy")


@embedded
def test_a_replaced_column_is_refused_without_its_mark(t):
    old = with_copy(t)
    t.db.execute("ALTER TABLE t ALTER price TYPE bigint USING price * 100")
    t.write({"remove_properties": [key for key in t.iceberg().properties if "values-after" in key]})
    fails(t.db, f"SELECT price FROM {at(old)}", "0A000")


@embedded
def test_a_rollback_does_not_empty_a_column(t):
    old = with_copy(t)
    t.db.execute("ALTER TABLE t ADD moved varchar(9)")
    for step in ("UPDATE t SET moved = note", "DELETE FROM t; ALTER TABLE t DROP note; ALTER TABLE t RENAME moved TO note"):
        t.db.execute(step)
        assert "would lose its values" in str(fails(t.db, rollback(old), "55000"))


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    "ending",
    [
        "SELECT",
        "SELECT coldfront.drain('t')",
        "TRUNCATE t",
        "ALTER TABLE t ALTER note TYPE int USING 1",
        "SET coldfront.bulk_rows = 2; INSERT INTO t (id) SELECT generate_series(20, 29)",
        "DELETE FROM t WHERE id = 10",
    ],
)
def test_a_time_that_undrained_commits_precede_is_refused(t, ending):
    with_copy(t)
    before = now(t)
    t.db.execute("INSERT INTO t (id) VALUES (10)")
    behind = now(t)
    t.db.execute(ending)
    refuses(t, behind)
    commit(t, "INSERT INTO t (id) VALUES (11)")
    after, ids = now(t), t.rows("SELECT id FROM t ORDER BY 1")
    commit(t, "INSERT INTO t (id) VALUES (12)")
    refuses(t, behind)
    assert t.rows(f"SELECT id FROM {as_of(before)} ORDER BY 1") == t.rows("SELECT id FROM copy ORDER BY 1")
    t.db.execute(rollback(f"p_as_of => '{after}'"))
    assert t.rows("SELECT id FROM t ORDER BY 1") == ids


@embedded
def test_a_restart_forgets_when_changes_committed_but_not_that_they_did(t):
    with_copy(t)
    t.db.execute("CREATE TABLE idle USING iceberg AS TABLE t; SELECT coldfront.drain('idle')")
    t.db.execute("DELETE FROM t WHERE id = 1")
    time = now(t)
    t.server.pg.stop()
    t.server.pg.start()
    with t.server.connect(options=f"-c search_path={t.schema}") as t.db:
        refuses(t, time)
        commit(t, "INSERT INTO t (id) VALUES (10)")
        refuses(t, time)
        t.db.execute("TRUNCATE idle")
        assert texts(t, f"coldfront.as_of(NULL::idle, '{time}')") == texts(t, "copy")


@embedded
def test_only_a_query_accepts_the_usual_delay_of_a_drain(t):
    with_copy(t)
    with t.server.connect() as holder:
        holder.execute(f"BEGIN; SELECT FROM {t.schema}.t WHERE id = 1 FOR UPDATE")
        t.db.execute("INSERT INTO t (id) VALUES (10)")
        time = now(t)
        set_drain_interval(t, "1h")
        warnings = []
        t.db.add_notice_handler(lambda notice: warnings.append((notice.severity, notice.message_primary)))
        assert texts(t, as_of(time)) == texts(t, "copy")
        ((severity, message),) = warnings
        assert severity == "WARNING" and "lacks the changes from" in message
        holder.execute("ROLLBACK")
    assert str(states(t)[0]) in fails(t.db, rollback(f"p_as_of => '{time}'"), "72000").diag.message_hint
