"""What indexes ask of a REST catalog and an object store, and what happens when those fail."""

import pytest
from cold_indexes import SETTINGS, Twins, prewarm, status
from probe import Running, kill_engine, within
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {**SETTINGS, "coldfront.engine_cache_size_mb": "0"}
PAGE = "SELECT * FROM @ ORDER BY n LIMIT 3"


@pytest.fixture
def db(own_stack, gates):
    with own_stack.connect() as connection:
        yield connection
    gates.reset()


def table(db, name: str) -> Twins:
    return Twins(db, name).create("id int, n int", "SELECT i, -i FROM generate_series(1, 50) AS i")


@pytest.mark.slow
def test_a_row_costs_one_round_of_requests_and_an_absent_key_none(own_stack, gates, db):
    rows = "SELECT 2 * i, md5(i || 'a') || md5(i || 'b'), md5(i || 'c') || md5(i || 'd') FROM generate_series(1, 70000) AS i"
    t = Twins(db, "far").create("id int, a text, b text", rows)
    t.both("ALTER TABLE @ ADD PRIMARY KEY (id)")
    kill_engine(own_stack)
    # This reads the manifests and the footer.
    assert t.usage("SELECT * FROM @ WHERE id = 2")["Rows From Pages"] == 1
    before = gates.store.pieces
    t.compare_indexed("SELECT * FROM @ WHERE id = 70001")
    assert gates.store.pieces == before

    # No request is answered until those for both columns have arrived, and there are no others.
    gates.store.hang()
    with own_stack.connect() as other:
        running = Running(other, "SELECT * FROM far WHERE id = 80000")
        wait_until("both requests", lambda: gates.store.waiting == 2, 5)
        gates.store.open()
        assert running.works().fetchall() == db.execute("SELECT * FROM far_heap WHERE id = 80000").fetchall()
    assert gates.store.pieces == before + 2
    prewarm(db, "far_pkey")
    gates.store.close()
    assert t.compare_indexed("SELECT * FROM @ WHERE id = 120000")["Rows From Copies"] == 1


def test_create_index_survives_the_engine(own_stack, gates, db):
    t = table(db, "killed")
    kill_engine(own_stack)
    db.execute("SELECT coldfront.ensure_attached()")
    gates.store.hold(b".parquet")
    with own_stack.connect() as other:
        running = Running(other, "CREATE INDEX ON killed (n)")
        wait_until("the build to read a file", gates.store.held.is_set)
        kill_engine(own_stack)
        gates.store.open()
        running.works()
    t.compare_indexed(PAGE)


def test_a_canceled_build(own_stack, gates, db):
    t = table(db, "slow")
    db.execute("CREATE INDEX slow_n ON slow (n); REINDEX TABLE slow")
    kill_engine(own_stack)
    gates.store.hold(b".parquet")
    with own_stack.connect() as other:
        running = Running(other, "SELECT coldfront.prewarm('slow_n')")
        wait_until("the build to read a file", gates.store.held.is_set)
        other.cancel()
        running.fails("57014")
    gates.store.open()
    t.compare_indexed(PAGE)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("part", "fault"), [("catalog", "close"), ("catalog", "hang"), ("store", "close"), ("store", "hang")])
def test_ddl_and_the_status_during_an_outage(own_stack, gates, db, part, fault):
    t = table(db, f"{part}_{fault}")
    t.both("CREATE INDEX @_id ON @ (id); CREATE INDEX @_both ON @ (id, n)")
    kill_engine(own_stack)
    db.execute("SELECT coldfront.ensure_attached()")
    getattr(getattr(gates, part), fault)()
    with within(4, "DROP INDEX and REINDEX"):
        t.both("REINDEX INDEX @_id")
        t.both("DROP INDEX @_id")
    t.both("CREATE INDEX @_n ON @ (n)")
    assert status(db, f"{t.name}_n").state == "unknown"
    gates.reset()
    wait_until("the outage to end", lambda: prewarm(db, f"{t.name}_n"))
    t.compare_indexed(PAGE)
