"""The rows that another program writes beyond the cutoff of a tiered table are reported, and never deleted."""

import datetime
import os
import uuid

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails
from warehouse import findings, maintain, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"foreign-rows-{os.getpid()}") as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as db:
        yield db
        db.execute("DROP TABLE t, twin")


def create(bare, db, method: str) -> None:
    """Makes 2020 cold, and leaves 2022 hot."""
    db.execute("CREATE TABLE twin (id int NOT NULL, ts date NOT NULL); INSERT INTO twin VALUES (1, '2020-05-05'), (2, '2022-05-05')")
    db.execute("CREATE TABLE t (LIKE twin)" + " PARTITION BY RANGE (ts)" * (method == "partitions"))
    for year in (2020, 2022) * (method == "partitions"):
        db.execute(f"CREATE TABLE t_{year} PARTITION OF t FOR VALUES FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
    db.execute("INSERT INTO t TABLE twin")
    db.execute(f"CALL coldfront.tier_table('t', 'ts', age(date '2021-06-01'), method => '{method}')")
    Archiver(bare, bare.dir).run("public.t")


def append(bare, db, key: int, year: int = 2022) -> None:
    (name,) = db.execute("SELECT (parse_ident(iceberg_table))[3] FROM coldfront.tiered_views").fetchone()
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(("public", name))
        table.append(pa.Table.from_pylist([{"id": key, "ts": datetime.date(year, 6, 6)}], table.schema().as_arrow()))
    db.execute("INSERT INTO twin VALUES (%s, %s)", [key, datetime.date(year, 6, 6)])


def remedies(db) -> list[str]:
    return [remedy for _, problem, remedy in findings(db, "tables") if "which no query sees" in problem]


def assert_has_all_rows_after_a_pass(bare, db) -> None:
    Archiver(bare, bare.dir).run("public.t")
    assert sorted(db.execute("TABLE t")) == sorted(db.execute("TABLE twin")) and remedies(db) == []


@pytest.mark.slow
def test_a_pass_by_partitions_stops_at_them_also_after_compaction(bare, db):
    create(bare, db, "partitions")
    for key in 3, 4:
        append(bare, db, key)
    maintain(bare.pg, db, "public.t")
    Archiver(bare, bare.dir).run("public.t")
    assert "would be lost" in str(fails(db, "CALL coldfront.untier_table('t')", "55000"))
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    assert "would be lost" in Archiver(bare, bare.dir).run("public.t", code=1).stderr
    (remedy,) = remedies(db)
    db.execute(remedy)
    assert_has_all_rows_after_a_pass(bare, db)


@pytest.mark.slow
def test_they_are_not_deleted_with_the_copies_of_an_attempt(bare, db):
    create(bare, db, "partitions")
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    (attempt,) = db.execute("SELECT coldfront._attempt_open('public', 't', '2023-01-01')").fetchone()
    append(bare, db, 3)
    refusal = fails(db, f"SELECT coldfront._attempt_purge({attempt})", "55000")
    db.execute(refusal.diag.message_hint.split("the table: ")[1])
    assert_has_all_rows_after_a_pass(bare, db)


@pytest.mark.slow
@pytest.mark.parametrize("rewrite", ["compaction", "new column"])
def test_a_rewrite_during_an_attempt_does_not_make_them_copies(bare, db, rewrite):
    create(bare, db, "partitions")
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    (attempt,) = db.execute("SELECT coldfront._attempt_open('public', 't', '2023-01-01')").fetchone()
    db.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT coldfront._attempt_copy({attempt}, 'TABLE public.t_2022'); COMMIT")
    for key in 3, 4:
        append(bare, db, key)
    if rewrite == "compaction":
        # The copy is outdated now, and must not come back with the other program's rows.
        db.execute("UPDATE t SET id = 5 WHERE id = 2; UPDATE twin SET id = 5 WHERE id = 2")
        maintain(bare.pg, db, "public.t")
    else:
        db.execute("ALTER TABLE t ADD n int DEFAULT 7; ALTER TABLE twin ADD n int DEFAULT 7; SELECT coldfront.fill_columns('t')")
    assert "beyond its cutoff" in str(fails(db, "ALTER TABLE t ALTER id TYPE text USING id + 1", "55000"))
    assert "would be lost" in str(fails(db, "CALL coldfront.untier_table('t')", "55000"))
    assert "would be lost" in Archiver(bare, bare.dir).run("public.t", code=1).stderr
    refusal = fails(db, "SELECT coldfront._attempt_purge(max(attempt_id)) FROM coldfront.archive_attempt", "55000")
    db.execute(refusal.diag.message_hint.split("the table: ")[1])
    assert_has_all_rows_after_a_pass(bare, db)


def register(bare, db, key: int, day: datetime.date, name: str = "{}.parquet") -> None:
    """Adds a file that is named as releases before 0.7.0 named theirs."""
    (table_name,) = db.execute("SELECT (parse_ident(iceberg_table))[3] FROM coldfront.tiered_views").fetchone()
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(("public", table_name))
        schema = pa.schema(field.remove_metadata() for field in table.schema().as_arrow())
        with table.io.new_output(path := f"{table.location()}/data/{name.format(uuid.uuid4())}").create() as file:
            pq.write_table(pa.Table.from_pylist([{"id": key, "ts": day}], schema), file)
        table.add_files([path])
    db.execute("INSERT INTO twin VALUES (%s, %s)", [key, day])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["{}.parquet", "{}-cf0123456789ab.parquet"], ids=["random", "of another table"])
def test_the_name_of_a_file_does_not_make_them_copies(bare, db, name):
    create(bare, db, "partitions")
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    (attempt,) = db.execute("SELECT coldfront._attempt_open('public', 't', '2023-01-01')").fetchone()
    register(bare, db, 3, datetime.date(2022, 6, 6), name)
    refusal = fails(db, f"SELECT coldfront._attempt_purge({attempt})", "55000")
    db.execute(refusal.diag.message_hint.split("the table: ")[1])
    assert_has_all_rows_after_a_pass(bare, db)


@pytest.mark.slow
def test_the_outdated_copies_of_an_earlier_release_are_deleted_on_request(bare, db):
    create(bare, db, "partitions")
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    (attempt,) = db.execute("SELECT coldfront._attempt_open('public', 't', '2023-01-01')").fetchone()
    for key, day in (2, datetime.date(2022, 5, 5)), (3, datetime.date(2022, 6, 6)):
        register(bare, db, key, day)
    db.execute("TRUNCATE twin; INSERT INTO twin TABLE t")
    refusal = fails(db, f"SELECT coldfront._attempt_purge({attempt})", "55000")
    deletion = "SELECT coldfront._changes_are_unseen(iceberg_table), coldfront._as_owner('t'::regclass, %s) FROM coldfront.tiered_views"
    db.execute(deletion, ["DELETE" + refusal.diag.message_detail.split("SELECT *")[1]])
    assert_has_all_rows_after_a_pass(bare, db)


@pytest.mark.slow
def test_a_restore_proves_only_the_files_that_it_has_read(bare, db):
    create(bare, db, "partitions")
    register(bare, db, 3, datetime.date(2020, 6, 6))
    db.execute("UPDATE coldfront.partition_config SET hot_period = '100 years'; SELECT coldfront._restore('public', 't', '-infinity')")
    db.execute("DELETE FROM t WHERE id = 3; DELETE FROM twin WHERE id = 3")
    register(bare, db, 4, datetime.date(2020, 7, 7))
    db.execute("SELECT coldfront._purge_invisible('public', 't')")
    db.execute(*remedies(db))
    assert_has_all_rows_after_a_pass(bare, db)


@pytest.mark.slow
@pytest.mark.parametrize("erases", [False, True])
def test_a_compaction_keeps_what_a_restore_has_proved(bare, db, erases):
    create(bare, db, "partitions")
    for key in 3, 4:
        append(bare, db, key, 2020)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '100 years'; SELECT coldfront._restore('public', 't', '-infinity')")
    db.execute("DELETE FROM t WHERE id = 3; DELETE FROM twin WHERE id = 3")
    maintain(bare.pg, db, "public.t")
    if erases:
        # The other program has run as another user.
        owner = bare.pg.data.stat()
        for path in (bare.pg.data / "coldfront/warehouse").rglob("*"):
            os.chown(path, owner.st_uid, owner.st_gid)
        db.execute("CALL coldfront.erase_deleted_rows('t')")
    assert_has_all_rows_after_a_pass(bare, db)


def test_a_drain_sets_aside_a_row_whose_key_it_adds(bare, db):
    db.execute("CREATE TABLE twin (id int PRIMARY KEY, ts date NOT NULL); CREATE TABLE t (LIKE twin INCLUDING ALL) USING iceberg")
    with bare.connect() as writer, writer.transaction():
        writer.execute("INSERT INTO t VALUES (3, '2020-01-01')")
        append(bare, db, 3)
    db.execute("SELECT coldfront.drain('t')")
    assert db.execute("TABLE t").fetchall() == [(3, datetime.date(2020, 1, 1))]
    ((severity, problem, remedy),) = (found for found in findings(db, "tables") if "the same keys" in found[1])
    snapshot = problem.split("and snapshot ")[1].split()[0]
    assert severity == "error" and db.execute(f"TABLE twin EXCEPT SELECT * FROM coldfront.at_snapshot(NULL::t, {snapshot})").rowcount == 0
    assert db.execute(remedy).fetchone() == (1,) and db.execute(remedy).fetchone() == (0,)


@pytest.mark.slow
def test_they_leave_the_lake_once_they_are_hot(bare, db):
    create(bare, db, "partitions")
    append(bare, db, 3)
    db.execute(*remedies(db))
    assert_has_all_rows_after_a_pass(bare, db)


def test_a_table_that_is_tiered_by_rows_reports_them_until_they_appear(bare, db):
    create(bare, db, "rows")
    assert remedies(db) == []
    append(bare, db, 3)
    assert len(remedies(db)) == 1
    db.execute("CALL coldfront.tier_table('t', hot_period => '1 month')")
    assert_has_all_rows_after_a_pass(bare, db)
