"""A partition of a list has all its rows, as on a heap table, or a statement that names it is refused."""

from __future__ import annotations

import os
import subprocess

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

BRANCH = """CREATE TABLE {0}_{1} PARTITION OF {0} FOR VALUES IN ({2}) PARTITION BY RANGE (ts);
            CREATE TABLE {0}_{1}_old PARTITION OF {0}_{1} FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
            CREATE TABLE {0}_{1}_new PARTITION OF {0}_{1} FOR VALUES FROM ('2021-01-01') TO (MAXVALUE);"""
ON_A_BRANCH = [
    "SELECT count(*) FROM {}_eu",
    "SELECT count(*) FROM {}_eu WHERE ts < '2020-12-01'",
    "SELECT count(*) FROM (TABLE {0}_eu UNION ALL TABLE {0}_us) AS both_regions",
    "SELECT (SELECT max(id) FROM {}_eu WHERE ts < '2021-01-01')",
    "WITH changed AS (UPDATE {}_eu SET id = -id RETURNING id) SELECT sum(id) FROM changed",
    "WITH gone AS (DELETE FROM {}_eu RETURNING id) SELECT count(*) FROM gone",
]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"list-partitions-{os.getpid()}") as made:
        with made.connect() as db:
            db.execute("CREATE ROLE owner; GRANT ALL ON SCHEMA public TO owner; CREATE ROLE stranger; CREATE ROLE admin IN ROLE coldfront_admin")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as session:
        session.execute("SET ROLE owner; SET search_path = public; DROP TABLE IF EXISTS ev, heap")
        for table in "ev", "heap":
            session.execute(f"CREATE TABLE {table} (gone int, id int, region text, ts date NOT NULL) PARTITION BY LIST (region); ALTER TABLE {table} DROP gone")
            session.execute(BRANCH.format(table, "eu", "'eu', NULL") + BRANCH.format(table, "us", "'us'"))
            session.execute(f"""INSERT INTO {table} SELECT i, 'eu', CASE WHEN i <= 90 THEN '2020-06-01' ELSE current_date END FROM generate_series(1, 100) AS i;
                                INSERT INTO {table} VALUES (0, 'us', current_date)""")
        yield session


def tier(db, arguments: str) -> None:
    db.execute(f"CALL coldfront.tier_table('ev', hot_period => '90 days'{arguments})")
    db.execute("CALL coldfront.archive_now('ev')")
    assert db.execute("SELECT cold_rows FROM coldfront.status").fetchall() == [(90,)]


def agree(db, *statements: str) -> None:
    for statement in statements:
        assert db.execute(statement.format("ev")).fetchall() == db.execute(statement.format("heap")).fetchall(), statement


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("arguments", ["", ", retention_period => '99 years'"])
def test_without_a_method_each_partition_keeps_its_rows(db, arguments):
    tier(db, arguments)
    agree(db, *ON_A_BRANCH, "TABLE {}")
    fails(db, "INSERT INTO ev VALUES (1, 'asia', '2020-06-01')", "23514")


@pytest.mark.slow
def test_a_statement_that_would_miss_cold_rows_is_refused(db):
    db.execute("PREPARE of_us AS SELECT count(*) FROM ev_us; EXECUTE of_us")
    tier(db, ", method => 'partitions'")
    merge = "MERGE INTO {}_eu USING (SELECT 1) AS s (id) ON s.id = ev_eu.id WHEN MATCHED THEN DELETE"
    for statement in *ON_A_BRANCH, merge, "COPY (TABLE {}_eu) TO STDOUT":
        assert "Name public.ev instead" in fails(db, statement.format("ev"), "0A000").diag.message_hint
    agree(db, "TABLE {}_us", "TABLE ONLY {}_eu", "INSERT INTO {}_eu VALUES (101, 'eu', current_date) RETURNING id", "TABLE {} ORDER BY id")
    db.execute("EXECUTE of_us; SET debug_parallel_query = on; TABLE ev_us; RESET debug_parallel_query")
    agree(db, "INSERT INTO {} VALUES (-1, 'us', '2020-06-01') RETURNING id")
    fails(db, "EXECUTE of_us", "0A000")
    agree(db, "WITH gone AS (DELETE FROM {} WHERE ts < '2021-01-01' RETURNING id) SELECT sum(id) FROM gone", *ON_A_BRANCH)


@pytest.mark.slow
def test_the_lake_is_searched_again_only_after_a_change(bare, db):
    def searches() -> int:
        with db.transaction():
            calls = "SELECT coalesce(sum(calls), 0) FROM pg_stat_xact_user_functions WHERE funcname = '_cold_branch_rows'"
            (before,) = db.execute(calls).fetchone()
            db.execute("TABLE ev_us; UPDATE ev_us SET id = id; " * 5)
            return db.execute(calls).fetchone()[0] - before

    tier(db, ", method => 'partitions'")
    db.execute("RESET ROLE; SET track_functions = 'pl'; SET ROLE owner")
    # Background work can invalidate the definitions at any time.
    assert min(searches() for _ in range(3)) == 0
    insert, drain = "INSERT INTO ev VALUES (-1, 'us', '2020-06-01')", "SELECT coldfront.drain('ev')"
    with bare.connect() as other:
        for change in insert, f"{insert}; {drain}":
            other.execute(change)
            fails(db, "TABLE ev_us", "0A000")
            with db.transaction(force_rollback=True):
                db.execute("DELETE FROM ev WHERE id = -1; TABLE ev_us")
            fails(db, "TABLE ev_us", "0A000")
            other.execute(f"DELETE FROM ev WHERE id = -1; {drain}")
            db.execute("TABLE ev_us")
    for change in insert, "INSERT INTO ev SELECT -i, 'us', '2020-06-01' FROM generate_series(1, 30000) AS i":
        db.execute("TABLE ev_us")
        with db.transaction(force_rollback=True):
            db.execute(change)
            fails(db, "TABLE ev_us", "0A000")


@pytest.mark.slow
def test_a_list_partition_whose_partitions_have_all_been_archived(db):
    db.execute("DROP TABLE ev_eu_new, heap_eu_new")
    tier(db, ", method => 'partitions'")
    # This makes the planner treat it like a table that is named with ONLY.
    db.execute("ANALYZE ev")
    for statement in *ON_A_BRANCH, "MERGE INTO {}_eu USING (SELECT) AS s ON true WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (1)":
        fails(db, statement.format("ev"), "0A000")
    for table in "ev", "heap":
        fails(db, f"INSERT INTO {table}_eu VALUES (1, 'eu', current_date) RETURNING id", "23514")


@pytest.mark.slow
def test_a_new_list_partition_must_be_divided_by_time(db):
    tier(db, ", method => 'partitions'")
    for ddl in (
        "CREATE TABLE rest PARTITION OF ev DEFAULT",
        "CREATE TABLE rest PARTITION OF ev FOR VALUES IN ('asia') PARTITION BY RANGE (id)",
        "CREATE TABLE rest (LIKE ev); ALTER TABLE ev ATTACH PARTITION rest FOR VALUES IN ('asia')",
    ):
        assert fails(db, ddl, "0A000").diag.message_hint == "Create it with PARTITION BY RANGE (ts)."
    db.execute("CREATE TABLE rest PARTITION OF ev DEFAULT PARTITION BY RANGE (ts); CREATE TABLE heap_rest PARTITION OF heap DEFAULT")
    db.execute("CALL coldfront.archive_now('ev')")


def test_a_list_partition_without_a_range_level_does_not_hide_its_cold_rows(db):
    tier(db, ", method => 'partitions'")
    # Release 0.6.0 accepted it in any session.
    db.execute("SET check_function_bodies = off; CREATE TABLE rest PARTITION OF ev DEFAULT; RESET check_function_bodies")
    db.execute("TABLE rest; INSERT INTO ev VALUES (-1, 'asia', '2020-06-01'); INSERT INTO rest VALUES (-2, 'asia', current_date)")
    fails(db, "TABLE rest", "0A000")
    for statement in "DROP TABLE rest", "TRUNCATE rest", "ALTER TABLE ev DETACH PARTITION rest":
        fails(db, statement, "55000")
    db.execute("TABLE ev_us_new; DROP TABLE ev_us_new; DELETE FROM ev WHERE id = -1; TABLE rest; DROP TABLE rest")


@pytest.mark.slow
def test_a_default_partition_does_not_hide_old_rows(bare, db):
    for table in "ev", "heap":
        db.execute(f"CREATE TABLE {table}_rest PARTITION OF {table}_eu DEFAULT")
    tier(db, ", method => 'partitions'")
    agree(db, "INSERT INTO {} VALUES (-1, 'eu', '2020-02-02') RETURNING id", "TABLE {}_rest")
    agree(db, "INSERT INTO {} VALUES (-2, 'eu', '2010-01-01') RETURNING id")
    for statement in "TABLE ev_rest", "COPY ev_rest TO STDOUT", "DELETE FROM ev_rest":
        rows = fails(db, statement, "0A000").diag.message_hint.split("the condition ")[1].split(". If")[0]
    assert db.execute(f"SELECT * FROM ev WHERE {rows}").fetchall() == db.execute("TABLE heap_rest").fetchall()
    for statement in "TRUNCATE ev_rest", "DROP TABLE ev_rest", "ALTER TABLE ev_eu DETACH PARTITION ev_rest":
        assert "DELETE" not in fails(db, statement, "55000").diag.message_hint
        db.execute("SET ROLE stranger")
        fails(db, statement, "42501")
        db.execute("SET ROLE owner")
    assert "which this dump would miss" in bare.pg.tool("pg_dump", "-d", db.info.dsn, "--table=ev_rest", check=False).stderr
    bare.pg.tool("pg_dump", "-d", db.info.dsn)
    with db.transaction(force_rollback=True):
        db.execute(f"DELETE FROM ev WHERE {rows}; TABLE ev_rest; DROP TABLE ev_rest")
    db.execute("CALL coldfront.archive_now('ev')")
    db.execute("CALL coldfront.untier_table('ev')")
    agree(db, "TABLE {} ORDER BY id")


@pytest.mark.slow
def test_a_renamed_list_value_does_not_give_archived_rows_to_a_default_partition(db):
    db.execute("DROP TABLE ev; CREATE TYPE region AS ENUM ('eu'); CREATE TABLE ev (id int, region region, ts date NOT NULL) PARTITION BY LIST (region)")
    db.execute(BRANCH.format("ev", "eu", "'eu'") + "CREATE TABLE ev_rest PARTITION OF ev_eu DEFAULT")
    db.execute("INSERT INTO ev SELECT i, 'eu', '2020-06-01' FROM generate_series(1, 90) AS i")
    tier(db, ", method => 'partitions'")
    db.execute("ALTER TYPE region RENAME VALUE 'eu' TO 'europe'")
    db.execute("TABLE ev_rest; TRUNCATE ev_rest; INSERT INTO ev VALUES (-1, 'europe', '2010-01-01')")
    rows = fails(db, "TABLE ev_rest", "0A000").diag.message_hint.split("the condition ")[1].split(". If")[0]
    assert db.execute(f"SELECT id FROM ev WHERE {rows}").fetchall() == [(-1,)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["text", "area"])
def test_the_ranges_of_a_dropped_list_partition_cover_no_rows_of_another(db, kind):
    db.execute("DROP TABLE ev; DROP TYPE IF EXISTS area; CREATE TYPE area AS ENUM ('eu', 'us')")
    db.execute(f"CREATE TABLE ev (id int, region {kind}, ts date NOT NULL) PARTITION BY LIST (region)")
    db.execute(BRANCH.format("ev", "eu", "'eu'") + BRANCH.format("ev", "us", "'us'"))
    db.execute("DROP TABLE ev_eu_old; CREATE TABLE ev_rest PARTITION OF ev_eu DEFAULT")
    db.execute("INSERT INTO ev SELECT i, 'us', '2020-06-01' FROM generate_series(1, 90) AS i")
    tier(db, ", method => 'partitions'")
    db.execute("DELETE FROM ev; DROP TABLE ev_us; INSERT INTO ev VALUES (-1, 'eu', '2020-06-01')")
    fails(db, "TABLE ev_rest", "0A000")


@pytest.mark.slow
def test_a_name_that_is_archived_twice_covers_both_ranges(db):
    db.execute("DROP TABLE ev_eu_new, ev_us_new; CREATE TABLE ev_rest PARTITION OF ev_eu DEFAULT")
    tier(db, ", method => 'partitions'")
    db.execute("CREATE TABLE ev_eu_old PARTITION OF ev_eu FOR VALUES FROM ('2021-01-01') TO ('2022-01-01')")
    db.execute("INSERT INTO ev VALUES (-1, 'eu', '2021-06-01')")
    db.execute("CALL coldfront.archive_now('ev')")
    assert "'2021-01-01'" in fails(db, "DROP TABLE IF EXISTS ev_eu_old", "55000").diag.message_hint
    db.execute("TABLE ev_rest; INSERT INTO ev VALUES (-2, 'eu', '2010-01-01')")
    fails(db, "TABLE ev_rest", "0A000")


@pytest.mark.slow
def test_untiering_brings_back_the_names_and_bounds_of_partitions(db):
    db.execute("RESET ROLE; CREATE SCHEMA IF NOT EXISTS parts AUTHORIZATION owner; SET ROLE owner")
    for table in "ev", "heap":
        db.execute(f"CREATE TABLE parts.{table}_first PARTITION OF {table}_us FOR VALUES FROM (MINVALUE) TO ('2019-03-15')")
        db.execute(f"CREATE TABLE {table}_rest PARTITION OF {table}_eu DEFAULT")
    tier(db, ", method => 'partitions'")
    agree(db, "INSERT INTO {} VALUES (-1, 'us', '2019-02-02'), (-2, 'us', '2020-12-31'), (-3, 'eu', '2019-07-01') RETURNING id")
    db.execute("CREATE TABLE ev_eu_old PARTITION OF ev_eu FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
    db.execute("CALL coldfront.untier_table('ev')")
    for name in "parts.{}_first", "{}_us_old", "{}_eu_old":
        agree(db, f"TABLE {name} ORDER BY id", f"SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = '{name}'::regclass")
    db.execute("DROP TABLE IF EXISTS ev_eu_old, heap_eu_old")
    agree(db, "TABLE {} ORDER BY id")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "records",
    [
        "(DEFAULT, DEFAULT)",
        # Release 0.6.0 left this record if it archived the name for 2020, and then for January 2021.
        """('[{"schema": "public", "name": "ev_eu_old", "lower_bound": "2021-01-01", "upper_bound": "2021-02-01"}]', true)""",
    ],
    ids=["none", "overwritten"],
)
def test_a_default_partition_does_not_hide_old_rows_if_ranges_are_unknown(db, records):
    for table in "ev", "heap":
        db.execute(f"CREATE TABLE {table}_rest PARTITION OF {table}_eu DEFAULT")
    tier(db, ", method => 'partitions'")
    db.execute(f"RESET ROLE; UPDATE coldfront.archive_watermark SET (archived_partitions, has_all_names) = {records}; SET ROLE owner")
    agree(db, "INSERT INTO {} VALUES (-1, 'eu', '2010-01-01') RETURNING id")
    assert "create a partition for their range" in fails(db, "TABLE ev_rest", "0A000").diag.message_detail
    assert "DELETE" not in fails(db, "TRUNCATE ev_rest", "55000").diag.message_hint
    db.execute("CREATE TABLE ev_eu_archived PARTITION OF ev_eu FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
    db.execute("CALL coldfront.archive_now('ev')")
    rows = fails(db, "TABLE ev_rest", "0A000").diag.message_hint.split("the condition ")[1].split(". If")[0]
    agree(db, "DELETE FROM {} WHERE " + rows + " RETURNING id", "TABLE {}_rest")
    db.execute("TRUNCATE ev_rest; DROP TABLE ev_rest")
    assert db.execute("SELECT count(*) FROM ev").fetchone() == (101,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("by_older_release", [False, True])
def test_an_archived_partition_keeps_its_name_when_a_list_value_is_renamed(db, by_older_release):
    db.execute("DROP TABLE ev; DROP TYPE IF EXISTS area; CREATE TYPE area AS ENUM ('eu', 'us')")
    db.execute("CREATE TABLE ev (id int, region area, ts date NOT NULL) PARTITION BY LIST (region)")
    db.execute(BRANCH.format("ev", "eu", "'eu'") + BRANCH.format("ev", "us", "'us'"))
    db.execute("INSERT INTO ev SELECT i, (enum_range(NULL::area))[1 + (i > 60)::int], '2020-06-01' FROM generate_series(1, 90) AS i")
    tier(db, ", method => 'partitions'")
    db.execute("RESET ROLE")
    (records,) = db.execute("SELECT archived_partitions::text FROM coldfront.archive_watermark").fetchone()
    db.execute("ALTER TYPE area RENAME VALUE 'eu' TO 'it''s'")
    if by_older_release:
        db.execute("UPDATE coldfront.archive_watermark SET archived_partitions = %s", [records])
        said = []
        db.add_notice_handler(lambda notice: said.append(f"{notice.message_primary} {notice.message_detail}"))
        db.execute("DROP TABLE IF EXISTS ev_eu_old")
        db.execute("CALL coldfront.untier_table('ev')")
        assert "its rows are not removed" in said[0] and any(line.endswith("their rows: public.ev_eu_old.") for line in said)
        return
    db.execute("SET ROLE owner; ALTER TYPE area RENAME VALUE 'us' TO 'eu'")
    rows = fails(db, "DROP TABLE IF EXISTS ev_eu_old", "55000").diag.message_hint.split(" WHERE ")[1].split(". To have")[0]
    assert db.execute(f"SELECT count(*) FROM ev WHERE {rows}").fetchone() == (60,)
    db.execute("CALL coldfront.untier_table('ev')")
    assert db.execute("SELECT (SELECT count(*) FROM ev_eu_old), count(*) FROM ev_us_old").fetchone() == (60, 30)


def test_filling_a_partition_gives_an_administrator_no_privileges(db):
    db.execute("RESET ROLE; CREATE TEMP TABLE private AS SELECT 1 AS n; SET ROLE admin; CREATE TEMP TABLE own (n int)")
    fails(db, "SELECT coldfront._move_stored_values('private', 'own', 'UPDATE private SET n = 2')", "42501")
    for tables in ("own", "own", "private"), ("private", "own", "own"):
        fails(db, "SELECT coldfront._fill_for_owner('{}'::regclass, '{}'::regclass, '{}'::regclass, '', '')".format(*tables), "42501")


@pytest.mark.slow
def test_untiering_keeps_the_values_of_a_generated_column(db):
    times = "CREATE OR REPLACE FUNCTION times(int) RETURNS int IMMUTABLE RETURN $1 * {}"
    db.execute(times.format(2))
    for table in "ev", "heap":
        db.execute(f"ALTER TABLE {table} ADD g int GENERATED ALWAYS AS (times(id)) STORED, ADD d int DEFAULT 7")
    tier(db, ", method => 'partitions'")
    db.execute(times.format(3))
    db.execute("CALL coldfront.untier_table('ev')")
    agree(db, "TABLE {} ORDER BY id", "UPDATE {} SET id = -id WHERE id = 5 RETURNING *", "INSERT INTO {} VALUES (200, 'eu', '2020-06-02') RETURNING *")
    db.execute("ALTER TABLE ev DROP g; ALTER TABLE heap DROP g; DROP FUNCTION times")


@pytest.mark.slow
def test_a_late_partition_with_cold_rows_allows_foreign_keys_and_whole_dumps(bare, db):
    tier(db, ", method => 'partitions'")
    for region in "eu", "us":
        db.execute(f"DROP TABLE ev_{region}_new; CREATE TABLE late_{region} PARTITION OF ev_{region} FOR VALUES FROM ('2020-01-01') TO (MAXVALUE)")
    db.execute("TABLE late_us; INSERT INTO late_eu VALUES (1, 'eu', current_date)")
    fails(db, "TABLE late_eu", "0A000")
    fails(db, "DROP TABLE late_eu", "55000")
    db.execute("CREATE TABLE ids AS SELECT generate_series(1, 100) AS id; ALTER TABLE ids ADD PRIMARY KEY (id)")
    db.execute("ALTER TABLE ev ADD FOREIGN KEY (id) REFERENCES ids ON DELETE CASCADE; DELETE FROM ids WHERE id = 2")
    assert "which this dump would miss" in bare.pg.tool("pg_dump", "-d", db.info.dsn, "--table=late_eu", check=False).stderr
    dump = str(bare.run_dir / "dump")
    bare.pg.tool("pg_dump", "-d", db.info.dsn, "--table=ids", "--table-and-children=ev", "--inserts", "-Fc", "-f", dump)
    db.execute("DROP TABLE ev, ids")
    bare.pg.tool("pg_restore", "-d", db.info.dsn, dump)
    assert db.execute("SELECT count(*) FROM ev").fetchone() == (90,)
    db.execute("DROP TABLE ev, ids")


@pytest.mark.slow
def test_a_dump_that_would_miss_cold_rows_is_refused(bare, db):
    def dump(*options: str) -> subprocess.CompletedProcess:
        return bare.pg.tool("pg_dump", "-d", db.info.dsn, *options, check=False)

    tier(db, ", method => 'partitions'")
    for options in ["--table-and-children=ev_eu"], ["--table=ev_eu*", "--no-security-labels"], ["--table=ev", "--table=ev_eu*"]:
        refused = dump(*options)
        assert refused.returncode != 0 and "which this dump would miss" in refused.stderr
    assert "although it leaves that partition out" in dump("--exclude-table-and-children=ev_eu").stderr
    for options in [], ["--table-and-children=ev"], ["--table=ev*"]:
        assert dump(*options).stdout.count("\teu\t") == (100 if options else 200)
    for options in ["--table-and-children=ev_us"], ["--table-and-children=ev_eu", "--schema-only"], ["--table=ev_eu_new"], ["--exclude-table=ev_us*"]:
        assert dump(*options).returncode == 0


@pytest.mark.slow
def test_a_dump_without_the_data_of_a_partition_lacks_its_cold_rows(bare, db):
    def dump(*options: str) -> subprocess.CompletedProcess:
        return bare.pg.tool("pg_dump", "-d", db.info.dsn, "--exclude-table=heap*", *options, check=False)

    tier(db, ", method => 'partitions'")
    exclude = "--exclude-table-data"
    for options in [f"{exclude}=ev_eu*"], [f"{exclude}-and-children=public.ev_eu", "--table=ev*"]:
        assert "leaves the data of that partition out" in dump(*options).stderr
    for options, rows in ([f"{exclude}=ev_us*"], 100), ([f"{exclude}=ev_eu_new"], 90), ([f"{exclude}=ev_eu*", f"{exclude}=_ev_cold"], 0):
        dumped = dump(*options)
        assert (dumped.returncode, dumped.stdout.count("\teu\t")) == (0, rows)


@pytest.mark.slow
def test_a_pattern_of_a_dump_cannot_tell_an_archived_partition_from_the_other_cold_rows(bare, db):
    def dump(*options: str) -> subprocess.CompletedProcess:
        return bare.pg.tool("pg_dump", "-d", db.info.dsn, "--exclude-table=heap*", *options, check=False)

    tier(db, ", method => 'partitions'")
    db.execute("CREATE TABLE IF NOT EXISTS other ()")
    exclude = "--exclude-table-data"
    refused = [f"{exclude}=ev_eu_old"], ["--exclude-table=public.ev_*_old"], ["--table=other", "--table=ev_eu_old"]
    for options in *refused, ["--table-and-children=ev", f"{exclude}=*_old"]:
        assert "partition public.ev_eu_old of public.ev has been archived" in dump(*options).stderr
    for options, rows in ([f"{exclude}=ev_us_old"], 100), ([f"{exclude}=*_old", f"{exclude}=_ev_cold"], 10), (["--table=other", f"{exclude}=*_old"], 0):
        dumped = dump(*options)
        assert (dumped.returncode, dumped.stdout.count("\teu\t")) == (0, rows)


@pytest.mark.slow
def test_a_cold_row_needs_a_partition_for_its_value(db):
    tier(db, ", method => 'partitions'")
    for table in "ev", "heap":
        for statement in (
            "INSERT INTO {} VALUES (1, 'asia', '2020-06-01')",
            "INSERT INTO {} VALUES (1, 'asia', '2020-06-01') ON CONFLICT DO NOTHING",
            "INSERT INTO {} SELECT i, CASE i WHEN 30000 THEN 'asia' ELSE 'us' END, '2020-06-01' FROM generate_series(1, 30000) AS i",
            "UPDATE {} SET region = 'asia' WHERE id = 1",
            "UPDATE {} SET region = 'asia', ts = '2020-06-01' WHERE id = 100",
        ):
            assert f'no partition of relation "{table}" found for row' in str(fails(db, statement.format(table), "23514"))
        with pytest.raises(Exception, match="no partition of relation"), db.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            copy.write("1\tus\t2020-06-01\n2\tasia\t2020-06-01\n")
        db.execute(f"INSERT INTO {table} VALUES (-1, NULL, '2020-06-01'); UPDATE {table} SET region = 'us' WHERE id = 2")
        db.execute(BRANCH.format(table, "rest", "").replace("FOR VALUES IN ()", "DEFAULT"))
        db.execute(f"INSERT INTO {table} VALUES (-2, 'asia', '2020-06-01')")
    agree(db, "TABLE {} ORDER BY id")


@pytest.mark.slow
def test_an_untiered_partition_does_not_get_the_name_of_its_neighbor(db):
    """In UTC, each of these months begins in the one before."""
    db.execute("SET timezone = 'Europe/Berlin'; CREATE TABLE local (ts timestamptz NOT NULL) PARTITION BY RANGE (ts)")
    for month in 1, 2, 3, 4:
        db.execute(f"CREATE TABLE local_p20200{month} PARTITION OF local FOR VALUES FROM ('2020-{month}-1') TO ('2020-{month + 1}-1')")
        db.execute(f"INSERT INTO local VALUES ('2020-{month}-15')")
    db.execute("CALL coldfront.tier_table('local', 'ts', '30 days', method => 'partitions')")
    db.execute("CALL coldfront.archive_now('local')")
    assert db.execute("SELECT to_regclass('local_p202002')").fetchone() == (None,)
    db.execute("CALL coldfront.untier_table('local')")
    for month in 1, 2, 3, 4:
        assert db.execute(f"SELECT extract(month FROM ts) FROM local_p20200{month}").fetchall() == [(month,)]
    db.execute("DROP TABLE local")


@pytest.mark.slow
@pytest.mark.parametrize("bounds", ["DEFAULT", "FOR VALUES FROM ('2019-01-01') TO (MAXVALUE)"], ids=["default", "late"])
def test_a_parallel_restore_loads_a_partition_that_has_cold_rows_too(bare, bounds):
    with bare.connect() as admin:
        for name in "dumped", "restored":
            admin.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
            admin.execute(f"CREATE DATABASE {name} TEMPLATE template0")
    with bare.connect(dbname="dumped") as db, bare.connect(dbname="restored") as restored:
        db.execute("""CREATE EXTENSION coldfront; CREATE TABLE t (id int, ts date NOT NULL) PARTITION BY RANGE (ts);
                      CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01'); INSERT INTO t VALUES (1, '2020-06-01')""")
        db.execute("CALL coldfront.tier_table('t', hot_period => '90 days', method => 'partitions')")
        db.execute("CALL coldfront.archive_now('t')")
        db.execute(f"CREATE TABLE t_rest PARTITION OF t {bounds}; INSERT INTO t VALUES (2, '2019-06-01'), (3, '2999-01-01')")
        dump = str(bare.pg.dir / "parallel.dump")
        bare.pg.tool("pg_dump", "-d", db.info.dsn, "--format=custom", f"--file={dump}")
        bare.pg.tool("pg_restore", "-d", restored.info.dsn, "--jobs=2", dump)
        assert restored.execute("SELECT id FROM t ORDER BY id").fetchall() == [(1,), (2,), (3,)]
        # A session that has run a dump keeps its settings, but is no restore.
        restored.execute("SET check_function_bodies = false; SET xmloption = content; SET row_security = off; SET search_path = ''")
        fails(restored, "TRUNCATE TABLE ONLY public.t_rest;", "0A000", "55000")
