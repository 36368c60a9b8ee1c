"""A unique key or another constraint that another program's rows violate is reported, and no row is lost."""

import datetime
import os

import psycopg
import pyarrow as pa
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from waiting import wait_until
from warehouse import findings, maintain, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
OLD, RECENT = datetime.date(2020, 5, 5), datetime.date(2022, 5, 5)


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"foreign-duplicates-{os.getpid()}", **{"coldfront.drain_ms": "1h"}) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as db:
        yield db
        db.execute("DROP TABLE IF EXISTS t")


def append(bare, db, *rows: tuple) -> None:
    (name,) = db.execute("SELECT (parse_ident(iceberg_table))[3] FROM coldfront.tiered_views").fetchone()
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(("public", name))
        schema = table.schema().as_arrow()
        table.append(pa.Table.from_pylist([dict(zip(schema.names, row, strict=True)) for row in rows], schema))


def reports(db) -> list[tuple]:
    return [found for found in findings(db, "tables") if "another program has added" in found[1]]


def after_round(db) -> str:
    """Does the work of the background worker, and returns the problems."""
    db.execute("SELECT coldfront._check_keys(t, true) FROM coldfront._key_check_candidates() AS t")
    return " ".join(problem for _, problem, _ in reports(db))


def create_tiered(bare, db) -> None:
    db.execute("CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE, ts date NOT NULL)")
    db.execute("INSERT INTO t VALUES (1, 'cold', %s), (2, 'hot', %s)", [OLD, RECENT])
    db.execute("CALL coldfront.tier_table('t', 'ts', age(date '2021-06-01'), method => 'rows')")
    Archiver(bare, bare.dir).run("public.t")
    assert after_round(db) == ""


def test_a_drain_sets_rows_aside_for_each_key(bare, db):
    db.execute("CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE) USING iceberg; INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, NULL)")
    append(bare, db, (1, "a"), (4, "b"), (5, None), (6, "c"))
    db.execute("SELECT coldfront.drain('t')")
    assert sorted(db.execute("TABLE t")) == [(1, "a"), (2, "b"), (3, None), (5, None), (6, "c")]
    problems = [problem for _, problem, _ in findings(db, "tables") if "the same keys" in problem]
    assert sorted(problem.split("ones: ")[1].split(".")[0] for problem in problems) == ["(id) = (1)", "(v) = (b)"]
    snapshot = problems[0].split("and snapshot ")[1].split()[0]
    assert db.execute(f"SELECT FROM coldfront.at_snapshot(NULL::t, {snapshot})").rowcount == 4
    assert after_round(db) == ""


# The type, the index, our value, an equal one, and a distinct one.
KEYS = {
    "plain": ("text", "(v)", "a", "a", None),
    "nulls": ("text", "(v) NULLS NOT DISTINCT", None, None, "a"),
    "scale": ("numeric", "(v)", "1.0", "1.00", "1.01"),
    "citext": ("citext", "(v)", "a", "A", "b"),
    "collation": ("text COLLATE folded", "(v)", "a", "A", "b"),
    "expression": ("text", "(lower(v))", "a", "A", "b"),
    "partial": ("text", "(v) WHERE id <> 2", "a", "a", "a"),
}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_drained", [False, True], ids=["undrained", "cold"])
@pytest.mark.parametrize(("column", "index", "ours", "equal", "distinct"), KEYS.values(), ids=KEYS)
def test_keys_are_compared_as_in_the_index(bare, db, column, index, ours, equal, distinct, is_drained):
    try:
        db.execute("CREATE EXTENSION IF NOT EXISTS citext;" * (column == "citext"))
        db.execute("CREATE COLLATION IF NOT EXISTS folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)" * ("folded" in column))
    except psycopg.errors.FeatureNotSupported as error:
        pytest.skip(str(error))
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, v {column}) USING iceberg; CREATE UNIQUE INDEX u ON t {index}")
    db.execute("INSERT INTO t VALUES (1, %s)", [ours])
    db.execute("SELECT coldfront.drain('t') WHERE %s", [is_drained])
    append(bare, db, (2, distinct))
    assert after_round(db) == ""
    append(bare, db, (3, equal))
    # A drain recognizes identical values in a key on plain columns, and leaves the other duplicates to the check.
    db.execute("SELECT coldfront.drain('t') WHERE %s", [ours != equal])
    assert "public.t that violate the unique index u. The first duplicate key is (" in after_round(db)
    ((severity, _, remedy),) = reports(db)
    db.execute(remedy)
    assert severity == "error" and len(reports(db)) == 1 and db.execute("TABLE t").rowcount == 3
    db.execute(f"DELETE FROM t WHERE id = 3; {remedy}")
    assert reports(db) == []


@pytest.mark.slow
def test_the_key_of_a_hot_row_is_reported_also_after_its_move(bare, db):
    create_tiered(bare, db)
    append(bare, db, (3, "hot", OLD))
    assert "(v)=(hot)" in after_round(db)
    for key in 4, 5, 6:
        db.execute("INSERT INTO t VALUES (%s, NULL, %s)", [key, OLD])
        db.execute("UPDATE t SET ts = ts + 1 WHERE id = 1; SELECT coldfront.drain('t')")
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    Archiver(bare, bare.dir).run("public.t")
    maintain(bare.pg, db, "public.t")
    db.execute("SELECT coldfront._check_keys('t')")
    assert "(v)=(hot)" in after_round(db) and db.execute("TABLE t").rowcount == 6


@pytest.mark.slow
def test_a_pass_sets_aside_a_row_whose_key_it_moves(bare, db):
    create_tiered(bare, db)
    append(bare, db, (3, "hot", OLD))
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    Archiver(bare, bare.dir).run("public.t")
    assert sorted(db.execute("SELECT id FROM t")) == [(1,), (2,)]
    assert any("(v) = (hot)" in problem for _, problem, _ in findings(db, "tables"))


@pytest.mark.slow
def test_a_hidden_row_is_checked_when_the_cutoff_passes_it(bare, db):
    create_tiered(bare, db)
    append(bare, db, (1, "new", RECENT))
    assert after_round(db) == ""
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    Archiver(bare, bare.dir).run("public.t")
    assert "(id)=(1)" in after_round(db)


@pytest.mark.slow
def test_the_cold_partition_is_checked(bare, db):
    db.execute("CREATE TABLE t (id int, ts date, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts)")
    db.execute("CREATE TABLE t_2020 PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01'); INSERT INTO t VALUES (1, '2020-05-05')")
    db.execute("CALL coldfront.tier_table('t', 'ts', age(date '2021-06-01'), method => 'partitions')")
    Archiver(bare, bare.dir).run("public.t")
    append(bare, db, (1, OLD))
    assert "public.t that violate the unique index t_pkey" in after_round(db)
    db.execute("DELETE FROM t;" + reports(db)[0][2])
    assert reports(db) == []


def test_the_check_is_repeated_after_a_running_writer(bare, db):
    db.execute("CREATE TABLE t (id int PRIMARY KEY) USING iceberg")
    with bare.connect() as writer, writer.transaction():
        writer.execute("INSERT INTO t VALUES (1)")
        append(bare, db, (1,))
        assert after_round(db) == after_round(db) == ""
    assert "(id)=(1)" in after_round(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_drained", [False, True])
def test_an_update_does_not_hide_a_duplicate(bare, db, is_drained):
    db.execute("CREATE TABLE t (id int PRIMARY KEY, v text) USING iceberg; INSERT INTO t VALUES (1, 'a'); SELECT coldfront.drain('t')")
    append(bare, db, (1, "b"))
    db.execute("UPDATE t SET v = 'c' WHERE v = 'b'")
    db.execute("SELECT coldfront.drain('t') WHERE %s", [is_drained])
    assert "(id)=(1)" in after_round(db)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("others", [[], [(3, "other", OLD)]], ids=["file removed", "row deleted"])
def test_a_row_that_has_left_the_lake_is_reported(bare, db, others):
    create_tiered(bare, db)
    append(bare, db, (1, "theirs", OLD), *others)
    # The row becomes hot, and returns in a file that this database has appended.
    for time in RECENT, OLD:
        db.execute("UPDATE t SET ts = %s WHERE v = 'theirs'", [time])
        db.execute("SELECT coldfront.drain('t')")
        assert "(id)=(1)" in after_round(db)
        db.execute(reports(db)[0][2])
    db.execute("DELETE FROM t WHERE v = 'theirs';" + reports(db)[0][2])
    assert reports(db) == []


@pytest.mark.slow(keep=["trusted"])
@pytest.mark.parametrize("form", ["iceberg", "trusted", "rows", "partitions"])
def test_nulls_and_failed_checks_are_reported(bare, db, form):
    clause = {"rows": "", "partitions": "PARTITION BY RANGE (ts)"}.get(form, "USING iceberg")
    db.execute(f"""CREATE TABLE t (id int NOT NULL, v text CONSTRAINT short CHECK (length(v) < 3), ts date NOT NULL) {clause};
                   ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
                   CREATE ROLE of_{form}; GRANT CREATE ON SCHEMA public TO of_{form}; ALTER TABLE t OWNER TO of_{form}""")
    if form == "partitions":
        db.execute("CREATE TABLE t_2020 PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01'); ALTER TABLE t_2020 OWNER TO of_partitions")
    db.execute("INSERT INTO t VALUES (6, 'a', %s)", [OLD])
    if form in ("rows", "partitions"):
        db.execute(f"CALL coldfront.tier_table('t', 'ts', age(date '2021-06-01'), method => '{form}')")
        Archiver(bare, bare.dir).run("public.t")
    if form == "trusted":
        db.execute("ALTER TABLE t ADD CHECK (id > 5) NOT VALID; SELECT coldfront.trust_generated_columns('t')")
    append(bare, db, (1, None, OLD))
    assert after_round(db) == ""
    append(bare, db, (None, "b", OLD), (7, "long", OLD))
    db.execute("UPDATE coldfront.key_check SET paused_until = NULL")
    assert "public.t that violate the NOT NULL constraint of column id and the check constraint short, so" in after_round(db)
    ((severity, _, remedy),) = reports(db)
    db.execute(f"UPDATE t SET id = 8 WHERE v = 'b'; {remedy}")
    assert severity == "error" and "that violate the check constraint short, so" in after_round(db)
    db.execute(f"DELETE FROM t WHERE id = 7; {remedy}")
    assert reports(db) == []


def test_a_check_that_needs_its_session_is_not_reported_and_hides_no_duplicate(bare, db):
    db.execute("""CREATE FUNCTION helper(int) RETURNS bool IMMUTABLE RETURN true;
                  CREATE FUNCTION caller(int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN helper($1); END';
                  CREATE TABLE t (id int PRIMARY KEY CHECK (caller(id)), v text CHECK (v = current_setting('timezone')), ts date) USING iceberg;
                  SET timezone = 'Europe/Berlin'""")
    db.execute("INSERT INTO t VALUES (1, 'Europe/Berlin'); COMMIT; SELECT coldfront.drain('t')")
    append(bare, db, (1, "Europe/Berlin", OLD))
    report = after_round(db)
    assert "t_pkey" in report and "check constraint" not in report and "could not check" not in report


def test_a_failure_pauses_the_check_in_proportion_to_its_time(db):
    db.execute("CREATE TABLE t (id int PRIMARY KEY) USING iceberg; SELECT coldfront._postpone_key_check('t', 'too slow', 600)")
    assert db.execute("SELECT paused_until > now() + '16 hours' FROM coldfront.key_check").fetchone() == (True,)
    assert db.execute("SELECT coldfront._key_check_candidates()").rowcount == 0
    (remedy,) = (remedy for _, problem, remedy in findings(db, "tables") if problem.endswith("too slow"))
    db.execute(remedy)
    assert db.execute("SELECT error FROM coldfront.key_check").fetchone() == (None,)


def test_only_the_new_files_of_other_programs_are_checked(bare, db):
    db.execute("CREATE TABLE t (id int PRIMARY KEY) USING iceberg; INSERT INTO t VALUES (0); SELECT coldfront.drain('t')")
    rows = "SELECT rows FROM coldfront.key_check, coldfront._unchecked_files(iceberg_table, checked)"
    for keys in range(1, 4), range(4, 20000):
        assert after_round(db) == "" and db.execute(rows).fetchone() == (0,)
        assert db.execute("SELECT coldfront._key_check_candidates()").rowcount == 0
        append(bare, db, *((key,) for key in keys))
        db.execute("INSERT INTO t VALUES (%s)", [-keys[0]])
        db.execute("SELECT coldfront.drain('t')")
        assert db.execute(rows).fetchone() == (len(keys),)
        db.execute("DELETE FROM t WHERE id = %s", [-keys[0]])
        db.execute("SELECT coldfront.drain('t')")
        assert db.execute(rows.replace("rows", "have_moved")).fetchone() == (False,)
    append(bare, db, *((key,) for key in range(19999, 40000)))
    assert "(id)=(19999)" in after_round(db)


def test_an_administrator_can_repeat_the_check(bare, db):
    db.execute("CREATE ROLE admin IN ROLE coldfront_admin; CREATE TABLE t (id int PRIMARY KEY, v text) USING iceberg")
    append(bare, db, (1, "a"), (1, "b"))
    assert "(id)=(1)" in after_round(db)
    ((_, _, remedy),) = reports(db)
    db.execute(f"SET ROLE admin; {remedy} RESET ROLE")
    assert "(id)=(1)" in after_round(db)
    db.execute(f"DELETE FROM t WHERE v = 'b'; SET ROLE admin; {remedy} RESET ROLE")
    assert reports(db) == []


@pytest.mark.slow
def test_the_worker_checks_as_the_owner_and_reports_failures(bare, db):
    db.execute("""CREATE ROLE app; CREATE TABLE t (id int PRIMARY KEY, n int) USING iceberg; ALTER TABLE t OWNER TO app;
                  CREATE FUNCTION f(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN ASSERT n > 0, current_user; RETURN n; END';
                  CREATE UNIQUE INDEX ON t (f(n)); INSERT INTO t VALUES (1, 1)""")
    append(bare, db, (2, 1))
    try:
        for setting in "maintenance_naptime = 1", "auto_maintenance = on":
            db.execute(f"ALTER SYSTEM SET coldfront.{setting}")
        db.execute("SELECT pg_reload_conf()")
        wait_until("the report", lambda: any("f(n))=(1)" in problem for _, problem, _ in reports(db)))
        db.execute("DELETE FROM t WHERE id = 1")
        append(bare, db, (3, 0))
        wait_until("the failure", lambda: any(problem.endswith("added to public.t: app") for _, problem, _ in reports(db)))
    finally:
        db.execute("ALTER SYSTEM RESET ALL")
        db.execute("SELECT pg_reload_conf()")
