"""What the server decides or does by itself for a tiered table, and the pass that an owner starts from SQL."""

from __future__ import annotations

import os

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"chosen-{os.getpid()}", **{"coldfront.engine_wait_ms": "60s"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE owner; CREATE ROLE other IN ROLE coldfront_admin; GRANT ALL ON SCHEMA public TO owner")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        connection.execute("SET ROLE owner; SET search_path = public")
        yield connection


def create(db, table: str, is_partitioned: bool = False) -> None:
    db.execute(f"CREATE TABLE {table} (id bigserial, ts date, device int) {'PARTITION BY RANGE (ts)' if is_partitioned else ''}")
    if is_partitioned:
        db.execute(f"CREATE TABLE {table}_old PARTITION OF {table} FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
    db.execute(f"INSERT INTO {table} (ts, device) SELECT date '2020-01-01' + i % 30, i % 20 FROM generate_series(1, 200) AS i")


def cold_rows(db, table: str) -> int:
    return db.execute("SELECT lake_rows FROM coldfront.table_size(%s)", [table]).fetchone()[0]


def test_an_owner_runs_a_pass_after_the_one_that_is_running(bare, db):
    table = '"-My table"'
    call = f"CALL coldfront.archive_now('{table}')"
    create(db, table)
    assert "not a tiered table" in str(fails(db, call, "55000"))
    fails(db, "CALL coldfront.archive_now(NULL)", "42809")
    db.execute(f"CALL coldfront.tier_table('{table}', 'ts', '30 days')")
    fails(db, f"SELECT 1; {call}", "25001")
    with bare.connect() as other:
        other.execute("SET ROLE other; SET search_path = public")
        fails(other, call, "42501")
        other.execute(f"RESET ROLE; SELECT coldfront._session_lock(coldfront._archiver_key('{table}'))")
        running = Running(db, call)
        wait_until("the first attempt", lambda: "while another archiver works on it" in bare.pg.log.read_text())
    running.works()
    assert cold_rows(db, table) == 200


def test_a_pass_reports_its_failure_and_respects_a_pause(db):
    create(db, "stuck", is_partitioned=True)
    db.execute("CALL coldfront.tier_table('stuck', 'ts', '30 days', method => 'partitions'); CREATE TABLE _stuck ()")
    assert "_stuck" in fails(db, "CALL coldfront.archive_now('stuck')", "55000").diag.message_primary
    db.execute("RESET ROLE; UPDATE coldfront.partition_config SET enabled = false WHERE table_name = 'stuck'")
    assert "disabled" in str(fails(db, "CALL coldfront.archive_now('stuck')", "55000"))


@pytest.mark.slow
def test_the_server_stands_in_for_an_archiver_that_does_not_run(bare, db, tmp_path):
    def is_due(change: str = "") -> bool:
        db.execute(f"{change}; RESET ROLE")
        return db.execute("SELECT FROM coldfront._due_passes() WHERE table_name = 'registered'").rowcount == 1

    create(db, "registered", is_partitioned=True)
    archiver, lifecycle = Archiver(bare, tmp_path), "UPDATE coldfront.partition_config SET {} WHERE table_name = 'registered'"
    archiver.call("register", "--table", "public.registered", "--hot-period", "30 days", "--premake", "0")
    assert not is_due()
    assert is_due(lifecycle.format("created_at = now() - interval '61 minutes'"))
    archiver.call("auto")
    assert cold_rows(db, "registered") == 200
    age = "UPDATE coldfront.last_pass SET finished_at = now() - interval '{0}', succeeded_at = now() - interval '{0}'"
    assert not is_due(age.format("24 hours"))
    assert is_due(age.format("26 hours"))
    # The server's archiver is a superuser, so it must not follow a role that does not own the table.
    assert not is_due("SET ROLE other; " + lifecycle.format("enabled = true"))
    archiver.call("set", "--table", "public.registered", "--server-fallback", "true")
    assert is_due()
    archiver.call("set", "--table", "public.registered", "--retention-period", "10 years")
    assert not is_due()


def test_the_dry_run_counts_only_whole_partitions(db):
    notices = []
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with db.transaction(force_rollback=True):
        db.execute("""SET LOCAL timezone = UTC; CREATE TABLE months (ts timestamptz NOT NULL) PARTITION BY RANGE (ts);
                      CREATE TABLE january PARTITION OF months FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
                      CREATE TABLE february PARTITION OF months FOR VALUES FROM ('2020-02-01') TO ('2020-03-01');
                      INSERT INTO months SELECT generate_series(timestamptz '2020-01-01', '2020-02-29', '1 day')""")
        db.execute("CALL coldfront.tier_table('months', hot_period => now() - '2020-02-20', dry_run => true, method => 'partitions')")
    assert "about 31 of its 60 rows are due" in str(notices)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize(
    ("change", "arguments", "order"),
    [
        ("CREATE INDEX ON s (device, ts); ANALYZE s", "", ['"device"', '"ts"']),
        ("CREATE INDEX ON s (device, ts); ANALYZE s", ", sort_by => ''", []),
        ("CREATE INDEX ON s (device, ts); CREATE INDEX ON s (ts); ANALYZE s", "", None),
        ("CREATE INDEX ON s (device); ANALYZE s", "", None),
        ("CREATE INDEX ON s (device, ts)", "", None),
    ],
)
def test_the_sort_order_is_chosen_only_if_the_indexes_leave_no_doubt(db, change, arguments, order):
    notices = []
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with db.transaction(force_rollback=True):
        create(db, "s")
        db.execute(f"{change}; CALL coldfront.tier_table('s', 'ts', '30 days'{arguments})")
        assert db.execute("SELECT sort_by FROM coldfront.partition_config WHERE table_name = 's'").fetchone() == (order,)
    assert ("is device, ts" in str(notices)) == bool(order)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_a_wrong_time_column_gets_its_real_reason(db, method):
    table = f"by_{method}"
    create(db, table, method == "partitions")
    detail = fails(db, f"CALL coldfront.tier_table('{table}', 'id', '30 days')", "22023").diag.message_detail
    assert "from a sequence" in detail and "time_unit" not in detail
    db.execute(f"CALL coldfront.tier_table('{table}', 'ts', '30 days', method => '{method}')")
    db.execute(f"CALL coldfront.archive_now('{table}')")
    assert 'column "tz"' in str(fails(db, f"CALL coldfront.tier_table('{table}', 'tz')", "42703"))
