"""A partition, a value or a heap that a pass cannot deal with stops only itself, and is reported."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

YEAR = "FOR VALUES FROM ('{0}-01-01') TO ('{0}-12-31')".format
EVENTS = f"""CREATE TABLE e (id int, ts date NOT NULL, until date) PARTITION BY RANGE (ts);
             CREATE TABLE expired PARTITION OF e {YEAR(1990)}; CREATE TABLE early PARTITION OF e {YEAR(2020)}"""
LATE = f"CREATE TABLE late PARTITION OF e {YEAR(2024)}; INSERT INTO e VALUES (1, '1990-06-01'), (2, '2020-06-01'), (3, '2024-06-01')"
TIER = "CALL coldfront.tier_table('e', time_column => 'ts', hot_period => '90 days', retention_period => '30 years', method => '{}')"
PASS = "CALL coldfront.archive_now('e')"
INCOMPRESSIBLE = "(SELECT string_agg(md5(k || '.' || i), '') FROM generate_series(1, 300) AS k)"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"leftovers-{os.getpid()}", autovacuum="off") as made:
        with made.connect() as db:
            db.execute("CREATE ROLE owner; GRANT ALL ON SCHEMA public TO owner")
            db.execute("CREATE FOREIGN DATA WRAPPER broken; CREATE SERVER far FOREIGN DATA WRAPPER broken; GRANT USAGE ON FOREIGN SERVER far TO owner")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as session:
        session.execute("SET ROLE owner; SET search_path = public; DROP TABLE IF EXISTS e")
        yield session


def value(db, sql: str):
    return db.execute(sql).fetchone()[0]


def told(db, sql: str) -> str:
    notices = []

    def note(notice):
        notices.append(f"{notice.severity}: {notice.message_primary} {notice.message_detail}")

    db.add_notice_handler(note)
    db.execute(sql)
    db.remove_notice_handler(note)
    return "\n".join(notices)


def reports(bare) -> tuple[str, str]:
    with bare.connect() as admin:
        state = value(admin, "SELECT state FROM coldfront.status WHERE relation = 'public.e'::regclass")
        return state, value(admin, "SELECT coalesce(string_agg(problem, ' '), '') FROM coldfront.check() WHERE problem LIKE '%public.e%'")


def cold_rows(db, *tables: str) -> list[int]:
    return [value(db, f"SELECT lake_rows FROM coldfront.table_size('{table}')") for table in tables]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "ddl"),
    [
        ("is unlogged", f"CREATE UNLOGGED TABLE odd PARTITION OF e {YEAR(2022)}; INSERT INTO e VALUES (0, '2022-06-01')"),
        ("is stored in Iceberg already", f"CREATE TABLE odd PARTITION OF e {YEAR(2022)} USING iceberg"),
        ("is a foreign table", f"CREATE FOREIGN TABLE odd PARTITION OF e {YEAR(1991)} SERVER far"),
        (
            "has a lifecycle of its own",
            f"CREATE TABLE odd (LIKE e); CALL coldfront.tier_table('odd', 'until', '1 year'); ALTER TABLE e ATTACH PARTITION odd {YEAR(2022)}",
        ),
    ],
    ids=["unlogged", "iceberg", "foreign", "tiered"],
)
def test_a_partition_that_cannot_be_tiered_is_left_out(bare, db, reason, ddl):
    db.execute(f"{EVENTS}; {TIER.format('rows')}")
    problem = f"partition public.odd is left out of the tiering of public.e, because it {reason}"
    assert f"WARNING: coldfront: {problem}" in told(db, ddl)
    assert told(db, LATE) == ""
    db.execute("CALL coldfront.tier_table('e', hot_period => '60 days')")
    assert problem in told(db, PASS)
    assert cold_rows(db, "early", "late") == [1, 1] and value(db, "SELECT count(*) FROM expired") == 0
    state, problems = reports(bare)
    assert state == "partial" and problem in problems
    db.execute("DROP FOREIGN TABLE odd" if "foreign" in reason else "DROP TABLE odd")
    assert told(db, PASS) == "" and reports(bare) == ("ok", "")
    assert db.execute("SELECT id FROM e ORDER BY id").fetchall() == [(2,), (3,)]


@pytest.mark.slow
def test_a_partition_with_a_lifecycle_of_its_own_is_not_archived(db):
    db.execute(f"{EVENTS}; {TIER.format('partitions')}")
    db.execute("CREATE TABLE odd (LIKE e); INSERT INTO odd VALUES (0, '1991-06-01'); CALL coldfront.tier_table('odd', 'until', '1 year')")
    warnings = told(db, f"ALTER TABLE e ATTACH PARTITION odd {YEAR(1991)}")
    with pytest.raises(Exception, match="public.odd has a lifecycle of its own"):
        db.execute(PASS)
    assert "public.odd has a lifecycle of its own" in warnings and value(db, "SELECT count(*) FROM odd") == 1
    db.execute("CALL coldfront.untier_table('odd')")
    db.execute(PASS)
    assert value(db, "SELECT count(*) FROM e") == 0


def test_nor_does_it_expire_with_the_other_partitions(bare, db):
    db.execute("CREATE TABLE odd (id int, ts date NOT NULL, until date); CALL coldfront.tier_table('odd', 'until', '1 year')")
    db.execute(f"{EVENTS}; ALTER TABLE e ATTACH PARTITION odd {YEAR(1991)}")
    register = "INSERT INTO coldfront.partition_config (schema_name, table_name, period, {}) VALUES ('public', 'e', 'monthly', '30 years')".format
    with bare.connect() as admin, admin.transaction(force_rollback=True):
        with admin.transaction(force_rollback=True):
            fails(admin, register("hot_period"), "42710")
        admin.execute(register("retention_period"))
        assert admin.execute("SELECT name FROM coldfront._expired_partitions('public', 'e')").fetchall() == [("public.expired",)]


def test_ddl_on_other_tables_scans_no_whole_catalog(db):
    read = "SELECT sum(seq_tup_read + idx_tup_fetch) FROM pg_stat_xact_sys_tables WHERE relname IN ('pg_class', 'pg_inherits')"

    def add_partitions(table: str, count: int) -> None:
        db.execute(f"CREATE TABLE {table} (k int) PARTITION BY LIST (k)")
        db.execute("".join(f"CREATE TABLE {table}{k} PARTITION OF {table} FOR VALUES IN ({k});" for k in range(count)))

    def rows_read(table: str) -> int:
        before = value(db, read)
        add_partitions(table, 10)
        return value(db, read) - before

    with db.transaction(force_rollback=True):
        db.execute(f"{EVENTS}; {TIER.format('rows')}")
        few = min(rows_read("a"), rows_read("b"))
        add_partitions("c", 200)
        assert rows_read("d") < few + 1000


@pytest.mark.slow
def test_retention_and_remedies_spare_a_partition_with_a_lifecycle_of_its_own(bare, db):
    db.execute(f"""{EVENTS}; {LATE}; {TIER.format("rows")}; CREATE FOREIGN TABLE far PARTITION OF e {YEAR(2010)} SERVER far;
                   CREATE TABLE held (LIKE e); INSERT INTO held VALUES (-1, '1901-06-01'), (0, '1980-06-01');
                   CALL coldfront.tier_table('held', 'ts', '1 year', '99 years');
                   ALTER TABLE e ATTACH PARTITION held FOR VALUES FROM (MINVALUE) TO ('1990-01-01')""")
    with bare.connect() as admin:
        for (remedy,) in admin.execute("SELECT remedy FROM coldfront.check() WHERE problem ~ 'left out'").fetchall():
            admin.execute(remedy)
    db.execute(PASS)
    db.execute("CALL coldfront.archive_now('held')")
    assert value(db, "SELECT relispartition FROM pg_class WHERE oid = 'far'::regclass")
    db.execute("DROP FOREIGN TABLE far")
    assert db.execute("SELECT id FROM e ORDER BY id").fetchall() == [(0,), (2,), (3,)]


def test_a_pass_by_partitions_that_has_stopped_deletes_no_rows_on_another_server(bare, db):
    db.execute(f"{EVENTS}; {LATE}; {TIER.format('partitions')}")
    with bare.connect() as admin:
        admin.execute(f"""SET search_path = public; CREATE TABLE remote AS SELECT 0 AS id, date '1980-06-01' AS ts, NULL::date AS until;
            SELECT coldfront._tier_prepare('public', 'e'), coldfront._tier_convert('public', 'e'); CREATE EXTENSION postgres_fdw;
            CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{bare.pg.port}', dbname '{bare.pg.dbname}');
            CREATE USER MAPPING FOR owner SERVER other OPTIONS (user '{bare.pg.user}', password_required 'false');
            CREATE FOREIGN TABLE far PARTITION OF _e {YEAR(1980)} SERVER other OPTIONS (table_name 'remote'); ALTER TABLE far OWNER TO owner""")
        assert "public.far is not a table" in str(fails(db, PASS, "55000"))
        admin.execute("DROP EXTENSION postgres_fdw CASCADE")
        assert value(admin, "SELECT count(*) FROM remote") == 1


@pytest.mark.slow
def test_an_error_in_one_partition_stops_neither_the_others_nor_the_retention(bare, db):
    db.execute(f"{EVENTS}; {LATE}; {TIER.format('rows')}; ALTER TABLE early ADD EXCLUDE (id WITH =)")
    assert "partition public.early: " in str(fails(db, PASS, "55000"))
    assert cold_rows(db, "late") == [1] and db.execute("SELECT id FROM e ORDER BY id").fetchall() == [(2,), (3,)]
    assert reports(bare)[0] == "failing"


def test_the_first_pass_over_one_partition_does_not_stop_the_retention_of_the_others(db):
    db.execute(f"{EVENTS}; {LATE}; INSERT INTO e SELECT 2, '2020-06-01' FROM generate_series(1, 5000); {TIER.format('rows')}")
    db.execute("RESET ROLE; SET coldfront.first_pass_min_size = 0; SELECT coldfront._for_owner('early'::regclass, '_advance_row_cutoff')")
    assert value(db, "SELECT coldfront._hides_lake('early')")
    assert value(db, "SELECT coldfront._expire_rows('public', 'e')") == 1


@pytest.mark.slow
def test_rows_expire_although_a_value_stops_the_archiving_of_partitions(db):
    db.execute(f"{EVENTS}; {LATE}; CREATE TABLE first PARTITION OF e {YEAR(1980)}; CREATE TABLE second PARTITION OF e {YEAR(1985)}")
    db.execute(TIER.format("partitions").replace("30 years", "99 years"))
    db.execute("INSERT INTO e VALUES (-1, '1980-06-01', NULL), (0, '1985-06-01', 'infinity'); UPDATE e SET until = 'infinity' WHERE id = 2")
    fails(db, PASS, "55000")
    db.execute(TIER.format("partitions"))
    for _ in range(2):
        fails(db, PASS, "55000")
        assert db.execute("SELECT id FROM e ORDER BY id").fetchall() == [(2,), (3,)]
    db.execute("UPDATE e SET until = NULL")
    db.execute(PASS)
    assert db.execute("SELECT id FROM _e_cold ORDER BY id").fetchall() == [(2,), (3,)]


@pytest.mark.slow
@pytest.mark.parametrize("has_had_pass", [False, True])
@pytest.mark.parametrize("kind", ["foreign", "tiered"])
def test_rows_expire_beside_a_partition_that_stops_the_archiving(db, kind, has_had_pass):
    db.execute(f"CREATE TABLE e (id int, ts date NOT NULL, until date) PARTITION BY RANGE (ts); {TIER.format('partitions')}")
    if has_had_pass:
        db.execute(PASS)
    if kind == "foreign":
        db.execute(f"CREATE FOREIGN TABLE odd PARTITION OF {'_e' if has_had_pass else 'e'} {YEAR(1980)} SERVER far")
    else:
        db.execute("CREATE TABLE odd (LIKE e); INSERT INTO odd VALUES (0, '1980-06-01'); CALL coldfront.tier_table('odd', 'until', '1 year')")
        db.execute(f"ALTER TABLE e ATTACH PARTITION odd {YEAR(1980)}")
    db.execute(f"CREATE TABLE expired PARTITION OF e {YEAR(1990)}; CREATE TABLE early PARTITION OF e {YEAR(2020)}; {LATE}")
    assert "public.odd" in str(fails(db, PASS, "55000"))
    assert kind == "foreign" or value(db, "SELECT count(*) FROM odd") == 1
    db.execute("DROP FOREIGN TABLE odd" if kind == "foreign" else "DROP TABLE odd")
    assert db.execute("SELECT id FROM e ORDER BY id").fetchall() == [(2,), (3,)]
    db.execute(PASS)
    assert db.execute("SELECT id FROM _e_cold ORDER BY id").fetchall() == [(2,), (3,)]


@pytest.mark.slow
@pytest.mark.parametrize("has_had_pass", [False, True])
def test_an_unlogged_partition_keeps_only_itself_and_later_ones_from_being_archived(db, has_had_pass):
    db.execute(f"{EVENTS}; {TIER.format('partitions')}")
    if has_had_pass:
        db.execute(PASS)
    assert "will stop at it" in told(db, f"CREATE UNLOGGED TABLE odd PARTITION OF e {YEAR(2022)}")
    db.execute(f"CREATE TABLE earlier PARTITION OF e {YEAR(2021)}; INSERT INTO e VALUES (1, '1990-06-01'), (2, '2021-06-01'), (3, '2022-06-01')")
    assert "public.odd is unlogged" in str(fails(db, PASS, "55000"))
    assert db.execute("SELECT id FROM _e_cold").fetchall() == [(2,)]
    assert told(db, "ALTER TABLE odd SET LOGGED") == ""
    db.execute(PASS)
    assert db.execute("SELECT id FROM _e_cold ORDER BY id").fetchall() == [(2,), (3,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("staying", "state"), [(10, "ok"), (100, "partial")])
def test_rows_that_iceberg_cannot_store_are_counted(bare, db, staying, state):
    db.execute(f"""{EVENTS}; CREATE TABLE recent PARTITION OF e FOR VALUES FROM ('2021-01-01') TO (MAXVALUE);
                   INSERT INTO e SELECT i, '2020-06-01', CASE WHEN i <= {staying} THEN date 'infinity' END FROM generate_series(1, 100) AS i;
                   INSERT INTO e VALUES (0, current_date, 'infinity')""")
    count = f"Iceberg cannot store a value in about {staying} of the rows that are due"
    saved, losses, command = db.execute("SELECT saved_bytes, losses, command FROM coldfront.advise(min_size => '0')").fetchone()
    assert count in losses and (saved > 0) == (staying < 100)
    report = told(db, command.replace(");", ", dry_run => true)"))
    assert count in report and f"about {100 - staying} of its 101 rows are due" in report
    assert count in fails(db, TIER.format("partitions"), "0A000").diag.message_detail
    assert "tiered by rows" in told(db, command.replace(");", ", retention_period => '30 years')"))
    db.execute(PASS)
    found, problems = reports(bare)
    assert (found, "100 old rows" in problems, cold_rows(db, "early")) == (state, staying == 100, [100 - staying])
    db.execute("UPDATE e SET until = NULL")
    db.execute(PASS)
    assert reports(bare) == ("ok", "")


def with_toast(db, recent_values: int) -> str:
    """Tiers a table of 4 MB, and returns what the pass has said. Only some of its 500 recent rows have a TOAST value."""
    db.execute(f"""CREATE TABLE e AS SELECT i AS id, current_date - 999 * (i <= 4500)::int AS ts, repeat('x', 750) AS note,
                       CASE WHEN i > 5000 - {recent_values} THEN {INCOMPRESSIBLE} END AS body FROM generate_series(1, 5000) AS i;
                   CREATE TEMPORARY TABLE heap AS TABLE e; CALL coldfront.tier_table('e', 'ts', '90 days')""")
    report = told(db, PASS)
    assert value(db, "SELECT count(*) FROM ((TABLE e EXCEPT ALL TABLE heap) UNION ALL (TABLE heap EXCEPT ALL TABLE e)) AS differences") == 0
    return report


@pytest.mark.slow
def test_space_is_returned_if_only_recent_rows_have_toast_values(bare, db):
    assert with_toast(db, 20) == ""
    assert value(db, "SELECT pg_table_size('e') < pg_table_size('heap') / 3") and reports(bare) == ("ok", "")


@pytest.mark.slow
def test_a_shrink_that_gives_up_is_reported(bare, db):
    reason = "would enlarge its TOAST table by more than the heap gains"
    assert reason in with_toast(db, 500)
    assert value(db, "SELECT pg_table_size('e') < pg_table_size('heap') * 1.05")
    db.execute(PASS)
    state, problems = reports(bare)
    assert state == "partial" and reason in problems
    db.execute("UPDATE e SET body = NULL WHERE id > 4500")
    assert told(db, "CALL coldfront.shrink_hot_tier('e')") == "" and reports(bare) == ("ok", "")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("recent", ["i > 360", "i <= 40"])
def test_the_space_of_a_few_large_values_is_returned_or_reported(bare, db, recent):
    db.execute(f"""CREATE TABLE e (id int, ts date, body text STORAGE EXTERNAL) WITH (fillfactor = 50);
                   INSERT INTO e SELECT i, current_date - 999 * (NOT {recent})::int, repeat('x', 30000) FROM generate_series(1, 400) AS i;
                   UPDATE e SET body = body || 'y' WHERE id = 1; CALL coldfront.tier_table('e', 'ts', '90 days')""")
    report = told(db, PASS)
    # Packing does not move the first row, whose new value ends the TOAST table.
    if recent == "i <= 40":
        assert "TOAST table is still in use" in report and reports(bare)[0] == "partial"
        db.execute("VACUUM FULL e")
    assert value(db, "SELECT pg_table_size('e') < 3e6") and reports(bare) == ("ok", "")


def test_partitions_are_dropped_beside_an_expired_foreign_one(bare, db):
    db.execute(f"{EVENTS}; {LATE}")
    with bare.connect() as admin:
        admin.execute("""INSERT INTO coldfront.partition_config (schema_name, table_name, period, retention_period)
                         VALUES ('public', 'e', 'monthly', '30 years')""")
    db.execute(f"CREATE FOREIGN TABLE odd PARTITION OF e {YEAR(1980)} SERVER far")
    db.execute(PASS)
    assert db.execute("SELECT to_regclass('odd')::text, to_regclass('expired')").fetchone() == ("odd", None)


def test_a_table_that_became_a_partition_does_not_expire_by_the_period_of_its_parent(db):
    db.execute(f"{EVENTS}; {LATE}; {TIER.format('partitions')}; CREATE TABLE above (LIKE e) PARTITION BY RANGE (ts)")
    db.execute("CALL coldfront.tier_table('above', 'ts', '1 day', '1 year', method => 'rows')")
    db.execute(f"CREATE FOREIGN TABLE odd PARTITION OF e {YEAR(1980)} SERVER far")
    db.execute("ALTER TABLE above ATTACH PARTITION e FOR VALUES FROM ('1970-01-01') TO ('2025-01-01')")
    fails(db, PASS, "55000")
    assert db.execute("TABLE early UNION ALL TABLE late").rowcount == 2
    db.execute("DROP TABLE above")


def test_the_partitions_of_a_row_tiered_partition_keep_its_period(db):
    db.execute(f"CREATE TABLE above (id int, ts date NOT NULL, until date) PARTITION BY RANGE (ts); {EVENTS}; {LATE}")
    db.execute(f"{TIER.format('rows')}; CALL coldfront.tier_table('above', 'ts', '1 day', '1 year', method => 'rows')")
    db.execute(f"CREATE FOREIGN TABLE odd PARTITION OF e {YEAR(1980)} SERVER far")
    db.execute("ALTER TABLE above ATTACH PARTITION e FOR VALUES FROM ('1970-01-01') TO ('2025-01-01')")
    fails(db, PASS, "55000")
    assert db.execute("TABLE expired UNION ALL TABLE early UNION ALL TABLE late").rowcount == 2
    db.execute("DROP TABLE above")


def test_a_tiered_partition_is_dropped_without_a_warning(db):
    db.execute(f"{EVENTS}; {TIER.format('rows')}")
    db.execute(PASS)
    assert told(db, "DROP TABLE early") == ""
