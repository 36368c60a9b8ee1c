"""Mistakes in a lifecycle: values that are not ids of its scheme, and invalid values in an imported file."""

from __future__ import annotations

import os

import pytest
from archive import Archiver, bound, make, partitions
from bare import Bare
from conftest import SCRATCH
from probe import describe, fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
UNIX = "extract(epoch FROM now())"
MISMATCH = "column k of public.log does not contain"
RETENTION = ("--retention-period", "1 year")
TIERED = ("--hot-period", "2 months", *RETENTION)
REGISTER = ("register", "--table", "public.log", "--id-scheme", "snowflake")


@pytest.fixture(scope="module")
def stack():
    with Bare(SCRATCH / f"lifecycle-{os.getpid()}", fsync="off") as made:
        yield made


@pytest.fixture
def db(stack):
    with stack.connect() as db:
        yield db
        db.execute("SELECT coldfront.drop_iceberg_table(schema_name, table_name, true) FROM coldfront.tiered_views")
        db.execute("DELETE FROM coldfront.partition_config; DROP TABLE IF EXISTS log")


def log(db, upper: object, kind: str = "bigint") -> None:
    db.execute(f"CREATE TABLE log (k {kind} NOT NULL) PARTITION BY RANGE (k)")
    db.execute(f"CREATE TABLE log_1 PARTITION OF log FOR VALUES FROM (MINVALUE) TO ({upper})")


def snowflake(db, months: int) -> int:
    return db.execute("SELECT coldfront._time_to_key(%s, 'bigint', '2023-01-01+00')::bigint", [bound(db, months)]).fetchone()[0]


@pytest.mark.parametrize("value", [UNIX, f"{UNIX} * 1e3", f"{UNIX} * 1e6", f"{UNIX} * 1e9", "42", "20260101120000"])
def test_other_numbers_are_refused_at_registration(db, archiver: Archiver, value):
    log(db, f"{value} * 1.1")
    db.execute(f"INSERT INTO log VALUES ({value})")
    assert MISMATCH in archiver.call(*REGISTER, *TIERED, "--part-mode", "id", code=2).stderr
    assert MISMATCH in archiver.call(*REGISTER, *RETENTION, "--id-epoch", "2010-11-04", code=2).stderr


def test_an_empty_table_is_judged_by_its_bounds(db, archiver):
    log(db, 2000000000000)
    assert MISMATCH in archiver.call(*REGISTER, *TIERED, code=2).stderr
    assert "nanoseconds for Unix times" in archiver.call("register", "--table", "public.log", *TIERED, code=2).stderr


def test_random_uuids_are_refused(db, archiver):
    log(db, "MAXVALUE", "uuid")
    db.execute("INSERT INTO log SELECT gen_random_uuid() FROM generate_series(1, 20)")
    assert "version 4" in archiver.call("register", "--table", "public.log", "--id-scheme", "uuidv7", *RETENTION, code=2).stderr


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("periods", [RETENTION, TIERED], ids=["heap", "tiered"])
def test_a_pass_leaves_a_registered_table_unchanged(db, archiver, periods):
    log(db, snowflake(db, -20))
    archiver.call(*REGISTER, *periods)
    db.execute(f"INSERT INTO log VALUES ({UNIX} * 1000), ({snowflake(db, -21)})")
    for options in ((), ("--dry-run",)):
        assert MISMATCH in archiver.call("run", *options, code=1).stderr
    assert (partitions(db, "log"), db.execute("SELECT count(*) FROM log").fetchone()) == (["log_1"], (2,))
    assert MISMATCH in str(db.execute("SELECT problem FROM coldfront.check()").fetchall())
    archiver.call("set", "--table", "public.log", "--retention-period", "none")


@pytest.mark.slow
def test_values_that_are_already_cold_do_not_expire(db, archiver):
    log(db, snowflake(db, -20))
    archiver.call(*REGISTER, *TIERED)
    archiver.call("run")
    db.execute(f"INSERT INTO log VALUES ({UNIX} * 1000)")
    assert MISMATCH in archiver.call("run", code=1).stderr
    assert db.execute("SELECT count(*) FROM log").fetchone() == (1,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("periods", [RETENTION, TIERED], ids=["heap", "tiered"])
def test_real_ids_expire_and_a_dry_run_shows_their_dates(db, archiver, periods):
    log(db, snowflake(db, -20))
    db.execute(f"INSERT INTO log VALUES (1 << 22), ({snowflake(db, -21)})")
    archiver.call(*REGISTER, *periods, "--id-epoch", "2023-01-01 00:00+00")
    plan = archiver.call("run", "--dry-run").stdout
    for months in (-20, -12) if periods == TIERED else (-20,):
        assert f"{snowflake(db, months)} ({bound(db, months)} 00:00:00 UTC)" in plan
    archiver.call("run")
    assert db.execute("TABLE log").fetchall() == []


@pytest.mark.slow
@pytest.mark.parametrize("periods", [RETENTION, TIERED], ids=["heap", "tiered"])
def test_old_ids_expire_only_once_their_epoch_is_named(db, archiver, periods):
    log(db, snowflake(db, -20))
    db.execute(f"INSERT INTO log VALUES ({snowflake(db, -21)})")
    archiver.call(*REGISTER, *periods)
    assert "needs the epoch" in archiver.call("run", code=1).stderr
    assert db.execute("SELECT count(*) FROM log").fetchone() == (1,)
    # The table still gets the partitions for new rows.
    with db.transaction(force_rollback=True):
        db.execute(f"INSERT INTO log VALUES ({snowflake(db, 1)})")
    archiver.call("set", "--table", "public.log", "--id-epoch", "2023-01-01 00:00+00")
    archiver.call("run")
    assert db.execute("TABLE log").fetchall() == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("epoch", "is_named"), [("2025-01-01", True), ("2023-01-01", False)])
def test_retention_does_not_guess_the_epoch_of_snowflake_ids(db, archiver, epoch, is_named):
    """With the default epoch, each ID that counts from 2025 would seem two years older."""
    db.execute("CREATE TABLE log (k bigint PRIMARY KEY)")
    ids = "INSERT INTO log SELECT (extract(epoch FROM now() - i * interval '1 day' - %s::timestamptz) * 1000)::bigint << 22 FROM unnest(%s::int[]) AS i"
    db.execute(ids, [epoch, [*range(300), 500]])
    call = "CALL coldfront.tier_table('log', 'k', '30 days', retention_period => '1 year', time_unit => 'snowflake'{})"
    if is_named:
        assert "id_epoch" in describe(fails(db, call.format(""), "22023"))
    db.execute(call.format(f", id_epoch => '{epoch}'" * is_named))
    archiver.call("run")
    assert db.execute("SELECT count(*) FROM log").fetchone() == (300,)
    assert db.execute("SELECT hot_rows < 70, cold_rows > 230 FROM coldfront.status").fetchone() == (True, True)
    db.execute("CALL coldfront.untier_table('log')")


@pytest.mark.parametrize("ages", [[-3000], [-3000, -731]], ids=["future", "future and recent"])
def test_ids_of_another_generator_do_not_confirm_the_default_epoch(db, ages):
    db.execute("CREATE TABLE log (k bigint PRIMARY KEY)")
    ids = "INSERT INTO log SELECT (extract(epoch FROM now() - i * interval '1 day' - %s::timestamptz) * 1000)::bigint << 22 FROM unnest(%s::int[]) AS i"
    db.execute(ids, ["2025-01-01", [*range(300), *ages]])
    call = "CALL coldfront.tier_table('log', 'k', '30 days', retention_period => '1 year', time_unit => 'snowflake')"
    assert "id_epoch" in describe(fails(db, call, "22023"))


@pytest.mark.parametrize(("newest", "column"), [("1200000000", "NULL"), ("1400000000000000000", "'k'")], ids=["serial", "snowflake"])
def test_retention_does_not_take_ids_for_unix_times(db, newest, column):
    """These would be seconds from 2008, and nanoseconds from 2014."""
    log(db, "MAXVALUE")
    db.execute(f"INSERT INTO log SELECT {newest} - i FROM generate_series(1, 9) AS i")
    call = f"CALL coldfront.tier_table('log', {column}, '30 days'{{}})".format
    retention = ", retention_period => '1 year'"
    assert "time_unit" in describe(fails(db, call(retention), "22023"))
    db.execute(call(""))
    assert "time_unit" in describe(fails(db, call(retention), "22023"))
    (unit,) = db.execute("SELECT id_scheme FROM coldfront.partition_config").fetchone()
    db.execute(call(f"{retention}, time_unit => '{unit}', dry_run => true"))
    db.execute(f"INSERT INTO log VALUES ({UNIX} * coldfront._per_second('{unit}'))")
    db.execute(call(retention))


@pytest.mark.parametrize("column", ["update_id", '"creatorId"', "candidate"])
def test_a_part_of_a_word_does_not_make_an_id_a_time(db, column):
    log(db, "MAXVALUE")
    db.execute(f"INSERT INTO log VALUES (1200000000); ALTER TABLE log RENAME k TO {column}")
    assert "time_unit" in describe(fails(db, "CALL coldfront.tier_table('log', NULL, '30 days', '1 year')", "22023"))


@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_the_archiver_sets_no_retention_on_a_guessed_unit(db, archiver, method):
    log(db, 1300000000)
    db.execute(f"INSERT INTO log VALUES (1200000000); CALL coldfront.tier_table('log', NULL, '30 days', method => '{method}')")
    assert "time_unit" in archiver.call("set", "--table", "public.log", *RETENTION, code=2).stderr
    db.execute("CALL coldfront.tier_table('log', retention_period => '1 year', time_unit => 'seconds')")
    for period in "none", "2 years":
        archiver.call("set", "--table", "public.log", "--retention-period", period)


def test_an_accepted_unit_confirms_no_epoch(db, archiver):
    log(db, "MAXVALUE")
    db.execute("INSERT INTO log VALUES (1400000000000000000)")
    db.execute("CALL coldfront.tier_table('log', 'k', '30 days', '99 years', time_unit => 'nanoseconds')")
    archiver.call("set", "--table", "public.log", "--id-scheme", "snowflake")
    assert "needs the epoch" in describe(fails(db, "SELECT coldfront._retention_start('public', 'log')", "22023"))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("kind", "expired"), [("timestamptz", 9), ("timestamp", 9), ("date", 60)])
def test_retention_keeps_the_recent_local_times_of_a_client_in_the_west(db, archiver, kind, expired):
    db.execute(f"SET timezone = 'Etc/GMT+12'; CREATE TABLE log (ts {kind}, hours int)")
    db.execute(f"INSERT INTO log SELECT now() - h * interval '1 hour', h FROM unnest(ARRAY[0, 5, {expired}]) AS h")
    db.execute("CALL coldfront.tier_table('log', 'ts', '1 hour', retention_period => '6 hours')")
    archiver.call("run")
    assert db.execute("SELECT hours FROM log ORDER BY 1").fetchall() == [(0,), (5,)]


@pytest.mark.parametrize("has_had_pass", [False, True])
def test_untiering_warns_that_nothing_creates_partitions_any_more(db, archiver, has_had_pass):
    make(db, "public", "log", [0], rows=0)
    db.execute("CALL coldfront.tier_table('log', hot_period => '30 days', premake => 1)")
    if has_had_pass:
        archiver.call("run")
    warnings = []
    db.add_notice_handler(lambda notice: notice.severity == "WARNING" and warnings.append(notice.message_primary))
    db.execute("CALL coldfront.untier_table('log')")
    assert warnings == ["coldfront: public.log no longer gets new partitions"]


@pytest.mark.parametrize("key, value", [
    ("hot_period", "3 moons"), ("retention_period", "soon"), ("id_epoch", "2023-13-45"), ("sub_partition_source", "a..b"),
    ("sub_partition_source", "a.b.c"), ("premake", "-1"), ("hot_period", "90"),
])  # fmt: skip
def test_import_names_the_table_and_the_key(db, archiver, tmp_path, key, value):
    make(db, "public", "log", [0], rows=0)
    file = tmp_path / "in.yaml"
    file.write_text(f"tables:\n- schema: public\n  table: log\n  period: monthly\n  {key}: {value}\n")
    error = archiver.call("import", str(file), code=2).stderr.replace(str(file), "")
    assert key in error and "public.log" in error and value in error, error
    assert db.execute("TABLE coldfront.partition_config").fetchall() == []


def test_a_later_retention_period_needs_the_name_of_the_only_fitting_column(db, archiver):
    db.execute("CREATE TABLE log (created_at timestamptz DEFAULT now(), hired_on date)")
    db.execute("INSERT INTO log (hired_on) SELECT current_date - 10 * i FROM generate_series(1, 365) AS i")
    db.execute("CALL coldfront.tier_table('log', hot_period => '90 days')")
    assert "time_column" in describe(fails(db, "CALL coldfront.tier_table('log', retention_period => '1 year')", "22023"))
    assert "time_column" in archiver.call("set", "--table", "public.log", *RETENTION, code=2).stderr
    db.execute("CALL coldfront.tier_table('log', time_column => 'hired_on')")
    archiver.call("set", "--table", "public.log", *RETENTION)


@pytest.mark.parametrize(
    ("definition", "is_in_doubt"),
    [
        ("(hired_on date, created_at timestamptz)", True),
        ("(hired_on date, created_ms bigint)", True),
        ("(hired_on date, amount bigint)", False),
        ("(hired_on date NOT NULL, created_at timestamptz) PARTITION BY RANGE (hired_on); CREATE TABLE log_all PARTITION OF log DEFAULT", False),
    ],
    ids=["timestamp", "number", "alone", "key"],
)
def test_an_older_release_may_have_guessed_the_column(db, archiver, definition, is_in_doubt):
    db.execute(f"CREATE TABLE log {definition}")
    db.execute("CALL coldfront.tier_table('log', 'hired_on', '90 days')")
    retention = "CALL coldfront.tier_table('log', retention_period => '1 year')"
    with db.transaction(force_rollback=True):
        db.execute(retention)
    db.execute("UPDATE coldfront.partition_config SET is_column_guessed = NULL")
    if is_in_doubt:
        assert "time_column" in archiver.call("set", "--table", "public.log", *RETENTION, code=2).stderr
        fails(db, retention, "22023")
        db.execute("CALL coldfront.tier_table('log', hot_period => '60 days')")
        fails(db, retention, "22023")
        db.execute("CALL coldfront.tier_table('log', time_column => 'hired_on')")
    archiver.call("set", "--table", "public.log", *RETENTION)
