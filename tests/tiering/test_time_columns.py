"""Every usual form of time can tier a table, and a migration can convert or drop the time column."""

import os

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from pairs import outcome
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

# The hour keeps each row on its day when it is rounded or converted to another time zone.
AGE = "date_trunc('day', now(), 'UTC') + interval '6 hours' - CASE WHEN i <= 80 THEN 200 - i ELSE 100 - i END * interval '1 day'"
SECONDS = "extract(epoch FROM {})"
FORMS = {
    "double precision": SECONDS,
    "real": SECONDS,
    "numeric": SECONDS,
    "numeric(20, 3)": SECONDS + " * 1e3",
    "bigint": SECONDS + " * 1e9",
    "microseconds": SECONDS + " * 1e6",
    "moment": "{}",
}


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"time-columns-{os.getpid()}", fsync="off", autovacuum="off") as bare, bare.connect() as db:
        db.execute("CREATE DOMAIN stamp AS timestamptz; CREATE DOMAIN moment AS stamp CHECK (VALUE > '1990-01-01'); CREATE DOMAIN microseconds AS bigint")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        db.execute("DROP TABLE IF EXISTS t, h CASCADE")
        db.notices = []
        db.add_notice_handler(lambda notice: db.notices.append(f"{notice.message_primary} {notice.message_detail} {notice.message_hint}"))
        yield db


def create(db, type_name, value):
    """The first 80 of 100 rows are due."""
    db.execute(f"""CREATE TABLE h (id int PRIMARY KEY, ts {type_name}); CREATE INDEX ON h (ts); CREATE TABLE t (LIKE h INCLUDING ALL);
                   INSERT INTO h SELECT i, {value.format(AGE)} FROM generate_series(1, 100) AS i; INSERT INTO t TABLE h""")


def tier(bare, db, arguments="hot_period => '30 days'"):
    db.execute(f"CALL coldfront.tier_table('t', {arguments})")
    Archiver(bare, bare.dir).run("public.t")


def same(db, *statements):
    for statement in statements:
        expected = db.execute(statement.replace("@", "h"))
        assert outcome(db, statement.replace("@", "t")) == (sorted(expected, key=repr) if expected.description else expected.statusmessage), statement


def cold_rows(db):
    return db.execute('SELECT count(*) FROM coldfront_cold."public.t"').fetchone()[0]


def compare_ranges(db):
    same(db, "SELECT t::text FROM @ AS t", "SELECT id FROM @ ORDER BY ts DESC, id LIMIT 30", "SELECT count(*), min(ts)::text FROM @")
    for (value,) in db.execute("SELECT ts::text FROM h WHERE id IN (40, 80, 90)").fetchall():
        same(db, *(f"SELECT id FROM @ WHERE ts {operator} '{value}'" for operator in ("=", ">=", "<")))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("type_name", FORMS)
def test_a_time_column_is_found_and_bounds_the_cold_rows(bare, db, type_name):
    create(db, type_name, FORMS[type_name])
    tier(bare, db)
    assert any("the time column of public.t is ts" in notice for notice in db.notices)
    assert cold_rows(db) == 80
    compare_ranges(db)
    recent = db.execute("SELECT ts::text FROM h WHERE id = 90").fetchone()[0]
    plan = str(db.execute(f"EXPLAIN (VERBOSE) SELECT count(*) FROM t WHERE ts >= '{recent}'").fetchall())
    assert "Hot Scan on public.t" in plan and "Engine" not in plan, plan
    # A real cannot hold the time of midnight exactly.
    shown = next(line for (line,) in db.execute("EXPLAIN DELETE FROM t") if "Cutoff" in line).partition("Cutoff: ts before ")[2]
    (error,) = db.execute("SELECT extract(epoch FROM %s::timestamptz - date_trunc('day', now() - interval '30 days', 'UTC'))", [shown]).fetchone()
    assert abs(error) <= (64 if type_name == "real" else 0), shown
    same(db, f"UPDATE @ SET ts = '{recent}' WHERE id = 70", "DELETE FROM @ WHERE id = 71")
    tier(bare, db, "hot_period => '150 days', retention_period => '190 days'")
    db.execute("DELETE FROM h WHERE id < (SELECT min(id) FROM t)")
    assert cold_rows(db) == 40
    compare_ranges(db)
    db.execute("CALL coldfront.untier_table('t')")
    same(db, "TABLE @")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("type_name", ["double precision", "numeric"])
def test_numbers_that_are_no_times_keep_their_order(bare, db, type_name):
    create(db, type_name, SECONDS)
    same(db, "INSERT INTO @ VALUES (101, 'NaN'), (102, 'Infinity'), (103, '-Infinity'), (104, NULL), (105, -1e30), (106, 0)")
    tier(bare, db, "'ts', '30 days'")
    assert cold_rows(db) == 83
    compare_ranges(db)
    db.execute("CALL coldfront.untier_table('t')")
    compare_ranges(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("type_name", "value", "change", "cold"),
    [
        ("integer", SECONDS, "bigint", 80),
        ("integer", SECONDS, "double precision", 80),
        ("double precision", SECONDS, "bigint USING ts + CASE id WHEN 40 THEN 200 * 86400 ELSE 0 END", 79),
        ("timestamp", "{}", "timestamptz", 80),
        ("timestamptz", "{}", "moment", 80),
        ("date", "{}", "timestamp", 80),
    ],
)
def test_a_conversion_keeps_the_time_column(bare, db, type_name, value, change, cold):
    create(db, type_name, value)
    tier(bare, db)
    same(db, "UPDATE @ SET id = 0 WHERE id = 1", "SET timezone = 'America/Los_Angeles'", f"ALTER TABLE @ ALTER ts TYPE {change}")
    compare_ranges(db)
    tier(bare, db, "'ts'")
    assert cold_rows(db) == cold
    tier(bare, db, "hot_period => '10 days'")
    assert cold_rows(db) == cold + 9
    compare_ranges(db)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["DROP ts", "ALTER ts TYPE timestamptz USING to_timestamp(ts)", "DROP ts, ADD ts text DEFAULT 'x'"])
def test_a_table_that_loses_its_time_column_stays_tiered(bare, db, change):
    create(db, "integer", SECONDS)
    tier(bare, db)
    same(db, f"ALTER TABLE @ {change}", "TABLE @")
    assert any("has lost its time column" in notice for notice in db.notices)
    tier(bare, db, "'xmin'")
    assert cold_rows(db) == 80
    tier(bare, db, "hot_fraction => 0")
    assert cold_rows(db) == 100
    same(db, "TABLE @")


def test_retention_needs_its_time_column(bare, db):
    create(db, "date", "{}")
    tier(bare, db, "'ts', '30 days', '10 years'")
    assert "retention" in str(fails(db, "ALTER TABLE t DROP ts", "0A000"))
    compare_ranges(db)


@pytest.mark.slow
def test_a_conversion_to_another_unit_cannot_mislead_retention(bare, db):
    create(db, "bigint", SECONDS + " * 1e3")
    tier(bare, db, "'ts', '30 days', '10 years'")
    for type_name in "bigint", "double precision":
        assert "retention" in str(fails(db, f"ALTER TABLE t ALTER ts TYPE {type_name} USING ts / 1000", "0A000"))
    compare_ranges(db)


def test_retention_is_safe_before_any_partition_has_a_cold_tier(bare, db):
    db.execute(f"""CREATE TABLE t (id int, ts bigint) PARTITION BY LIST (id); CREATE TABLE t_all PARTITION OF t DEFAULT;
                   INSERT INTO t SELECT generate_series(1, 9), {SECONDS.format("now()")} * 1e3""")
    tier(bare, db, "'ts', '30 days', '1 year'")
    assert "retention" in str(fails(db, "ALTER TABLE t DROP ts", "0A000"))
    db.execute("UPDATE t SET ts = ts / 1000 WHERE id > 1")
    assert "in seconds, not in milliseconds" in Archiver(bare, bare.dir).run("public.t", code=None).stderr
    assert db.execute("SELECT count(*) FROM t").fetchone() == (9,)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_retention_keeps_a_few_recent_rows_in_a_coarser_unit(bare, db, method):
    now = db.execute(f"SELECT {SECONDS.format('now()')}::bigint").fetchone()[0]
    db.execute(f"""CREATE TABLE t (id int, ts bigint NOT NULL) PARTITION BY RANGE (ts);
                   CREATE TABLE t_old PARTITION OF t FOR VALUES FROM (MINVALUE) TO (1600000000000);
                   CREATE TABLE t_new PARTITION OF t FOR VALUES FROM (1600000000000) TO (4000000000000);
                   INSERT INTO t SELECT generate_series(1, 9), {now} * 1e3; INSERT INTO t VALUES (10, {now}), (11, 0), (12, 1500000000)""")
    db.execute(f"CALL coldfront.tier_table('t', 'ts', '30 days', '1 year', 'milliseconds', '{method}')")
    assert "recent Unix times in seconds" in Archiver(bare, bare.dir).run("public.t", code=None).stderr
    db.execute("UPDATE t SET ts = ts * 1000 WHERE id = 10")
    Archiver(bare, bare.dir).run("public.t")
    assert db.execute("SELECT count(*), max(id) FROM t").fetchone() == (10, 10)


@pytest.mark.slow
def test_all_partitions_follow_a_conversion_to_another_unit(bare, db):
    create(db, "bigint", SECONDS + " * 1e3")
    parts = "".join(f"CREATE TABLE t_{n} PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER {n});" for n in range(2))
    db.execute(f"DROP TABLE t; CREATE TABLE t (LIKE h) PARTITION BY HASH (id); {parts} INSERT INTO t TABLE h")
    tier(bare, db)
    same(db, "ALTER TABLE @ ALTER ts TYPE bigint USING ts / 1000")
    tier(bare, db, "'xmin', '0'")
    same(db, "INSERT INTO @ VALUES (101), (102), (103)")
    db.execute("SELECT coldfront.drain('t')")
    assert db.execute("SELECT count(*) FROM coldfront._heap_part_rows('t_0'::regclass)").fetchone() == (0,)
    compare_ranges(db)


def test_the_domain_of_the_time_column_can_be_dropped(bare, db):
    db.execute("CREATE DOMAIN day AS date")
    create(db, "day", "{}")
    tier(bare, db)
    db.execute("DROP DOMAIN day CASCADE")
    same(db, "TABLE @")


def test_retention_never_deletes_by_a_guessed_column(db):
    create(db, "date", "{}")
    fails(db, "CALL coldfront.tier_table('t', hot_period => '30 days', retention_period => '60 days')", "22023")


def test_the_call_chooses_among_several_columns(db):
    db.execute(f"CREATE TABLE t AS SELECT {AGE} AS paid, {AGE} AS created FROM generate_series(1, 100) AS i")
    db.execute("CALL coldfront.tier_table('t', hot_period => '30 days')")
    assert db.execute("SELECT time_column FROM coldfront.partition_config").fetchall() == [("created",)]


def test_a_serial_key_is_no_time_even_without_rows(db):
    db.execute("CREATE TABLE t (id serial)")
    assert "sequence" in fails(db, "CALL coldfront.tier_table('t', 'id', '30 days')", "22023").diag.message_detail
    db.execute("CALL coldfront.tier_table('t', 'id', '30 days', dry_run => true)")
    assert "cannot be tiered" in db.notices[-1] and "would be tiered" not in str(db.notices)


def test_the_rows_of_inheritance_children_are_not_promised(db):
    db.execute("CREATE TABLE t (ts date); CREATE TABLE h () INHERITS (t); INSERT INTO h VALUES ('2020-01-01'), ('2020-01-02')")
    assert "each child" in fails(db, "CALL coldfront.tier_table('t', 'ts', '30 days')", "0A000").diag.message_detail
    db.execute("INSERT INTO t VALUES ('2020-01-01'); CALL coldfront.tier_table('t', 'ts', '30 days')")
    assert "for each of public.h" in str(db.notices) and "about 1 of its 1 rows" in db.notices[-1]
