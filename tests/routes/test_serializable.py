"""SERIALIZABLE finds the conflicts of a heap table and no others, wherever the rows are and however they move."""

from __future__ import annotations

import itertools
import os

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
NUMBERS = itertools.count()
BEGIN = "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1"
COLUMNS = "id int PRIMARY KEY, ts date NOT NULL DEFAULT '2020-03-01', v int DEFAULT 0"
TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
BY_KEY, BY_SCAN, BY_AGGREGATE = "SELECT v FROM t WHERE id = {}", "SELECT v FROM t WHERE id + 0 = {}", "SELECT sum(v) FROM t"
UPDATE, DELETE = "UPDATE t SET v = v + 1 WHERE id = {}", "DELETE FROM t WHERE id = {}"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"serializable-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "1h"}) as made:
        yield made


@pytest.fixture
def sessions(bare):
    """Three sessions with a schema of their own, which has the heap table flag."""
    schema = f"s{next(NUMBERS)}"
    options = f"-c search_path={schema}"
    with bare.connect(options=options) as a, bare.connect(options=options) as b, bare.connect(options=options) as c:
        c.execute(f"CREATE SCHEMA {schema}; CREATE TABLE flag AS SELECT 0 AS n")
        yield a, b, c


def create(db, method="iceberg", rows=20, columns=COLUMNS):
    db.execute(f"CREATE TABLE t ({columns}) USING {method}; INSERT INTO t (id) SELECT generate_series(1, {rows})")


def drain(db):
    db.execute("SELECT coldfront.drain('t')")


def archive(db, bare, tmp_path):
    Archiver(bare, tmp_path).run(db.execute("SELECT current_schema || '.t'").fetchone()[0])


def failures(*steps) -> int:
    """Runs pairs of a session and a statement or function, and counts the sessions that get a serialization failure."""
    failed = set()
    for db, step in steps:
        if db not in failed:
            try:
                step(db) if callable(step) else db.execute(step)
            except psycopg.errors.SerializationFailure as error:
                assert "read/write dependencies" in str(error)
                failed.add(db)
                db.execute("ROLLBACK")
    return len(failed)


def read_then_write(sessions, read, write, move=lambda _: None) -> int:
    """The reader changes the flag, which the writer has read. That is a cycle if the write affects the read."""
    reader, writer, other = sessions
    return failures(
        (reader, BEGIN), (reader, read), (other, move), (writer, f"{BEGIN}; TABLE flag"), (writer, write),
        (reader, "UPDATE flag SET n = n + 1; COMMIT"), (writer, "COMMIT"),
    )  # fmt: skip


def write_then_read(sessions, read, write, before=lambda _: None, after=lambda _: None) -> int:
    """The same cycle, but the reader uses the table only when the writer has committed."""
    reader, writer, other = sessions
    return failures(
        (reader, BEGIN), (other, before), (writer, f"{BEGIN}; TABLE flag"), (writer, f"{write}; COMMIT"), (other, after),
        (reader, read), (reader, "UPDATE flag SET n = n + 1; COMMIT"),
    )  # fmt: skip


@pytest.mark.parametrize("form", ["heap", "cold", "tiered"])
def test_different_keys_do_not_conflict(sessions, bare, tmp_path, form):
    a, b, c = sessions
    create(c, "iceberg" if form == "cold" else "heap")
    if form == "cold":
        drain(c)
    elif form == "tiered":
        c.execute(TIER)
        archive(c, bare, tmp_path)
    c.execute("CREATE TABLE child (id int REFERENCES t)")
    statements = [UPDATE, DELETE, f"{BY_KEY}; {UPDATE}", f"{BY_KEY} FOR UPDATE; {UPDATE}; {UPDATE}", f"{BY_KEY}00; {UPDATE}"]
    statements += ["INSERT INTO t VALUES ({}) ON CONFLICT (id) DO UPDATE SET v = 1", "INSERT INTO child VALUES ({}); " + UPDATE]
    for row, sql in enumerate(statements, 1):
        steps = [(a, BEGIN), (b, BEGIN), (a, BY_KEY.format(8)), (b, BY_KEY.format(18))]
        steps += [(a, sql.replace("{}", str(row))), (b, sql.replace("{}", str(row + 10)))]
        assert failures(*steps, (a, BY_KEY.format(9)), (a, "COMMIT"), (b, "COMMIT")) == 0, sql


@pytest.mark.parametrize("read", [BY_KEY, BY_SCAN, BY_AGGREGATE, "SELECT FROM t WHERE id = {} AND v = 0 LIMIT 1"])
def test_a_change_of_a_cold_row_conflicts_with_its_readers(sessions, read):
    create(sessions[2])
    drain(sessions[2])
    for row, write in (1, UPDATE), (5, DELETE):
        assert read_then_write(sessions, read.format(row), write.format(row)) == 1
        assert write_then_read(sessions, read.format(row + 1), write.format(row + 1)) == 1
        assert write_then_read(sessions, read.format(row + 2), write.format(row + 2), after=drain) == 1


@pytest.mark.parametrize("read", [BY_KEY, BY_SCAN, BY_AGGREGATE])
def test_a_drain_between_a_read_and_a_change_hides_nothing(sessions, read):
    create(sessions[2])
    for row, write in (30, UPDATE), (40, DELETE):
        sessions[2].execute(f"INSERT INTO t VALUES ({row})")
        assert read_then_write(sessions, read.format(row), write.format(row), drain) == 1
        sessions[2].execute(f"INSERT INTO t VALUES ({row + 1})")
        assert write_then_read(sessions, read.format(row + 1), write.format(row + 1), drain, drain) == 1


def test_a_drain_does_not_make_different_keys_conflict(sessions):
    create(sessions[2])
    assert read_then_write(sessions, BY_KEY.format(1), UPDATE.format(2), drain) == 0
    assert write_then_read(sessions, BY_KEY.format(3), UPDATE.format(4), after=drain) == 0


@pytest.mark.parametrize(
    ("key", "absent", "equal"),
    [("int", "50::bigint", "50"), ("numeric", "50.00", "50.0"), ("date", "timestamp '2020-01-01'", "'2020-01-01'")],
)
def test_an_absent_key_conflicts_with_its_insertion(sessions, key, absent, equal):
    a, b, c = sessions
    c.execute(f"CREATE TABLE t (id {key} PRIMARY KEY, v int) USING iceberg")
    read, insert = BY_KEY.format(absent), f"INSERT INTO t VALUES ({equal})"
    assert read_then_write(sessions, read, insert) == 1
    c.execute(DELETE.format(absent))
    assert write_then_read(sessions, read, insert, after=drain) == 1
    c.execute(DELETE.format(absent))
    assert failures((a, f"{BEGIN}; {read}"), (b, f"{BEGIN}; {read}"), (a, f"{insert}; COMMIT"), (b, insert)) == 1


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_large_statements_conflict_with_readers(sessions, path):
    _, writer, other = sessions
    create(other, rows=300, columns="id int, v int")
    drain(other)
    other.execute(f"SELECT coldfront.set_write_path(current_schema::text, 't', '{path}')")
    writer.execute("SET coldfront.bulk_rows = 10")
    for write in "INSERT INTO t SELECT generate_series(1, 50)", "UPDATE t SET v = 1", "DELETE FROM t":
        assert read_then_write(sessions, BY_AGGREGATE, write) == 1
        assert write_then_read(sessions, BY_AGGREGATE, write) == 1


def test_writers_of_different_tables_do_not_conflict_in_the_catalog(sessions):
    a, b, c = sessions
    for db, table in (a, "t"), (b, "u"):
        db.execute(f"CREATE TABLE {table} (id int) USING iceberg; TABLE {table}")
        db.execute(f"SELECT coldfront.set_write_path(current_schema::text, '{table}', 'lake')")
    c.execute("ANALYZE coldfront_catalog.iceberg_tables")
    steps = [(a, f"{BEGIN}; TABLE t; INSERT INTO t VALUES (1)"), (b, f"{BEGIN}; TABLE u; INSERT INTO u VALUES (1)")]
    assert failures(*steps, (a, "COMMIT"), (b, "COMMIT")) == 0


def test_truncate_conflicts_with_a_lookup(sessions):
    reader, writer, other = sessions
    create(other)
    drain(other)
    steps = [(writer, f"{BEGIN}; TABLE flag"), (reader, f"{BEGIN}; {BY_KEY.format(1)}; UPDATE flag SET n = 1; COMMIT")]
    assert failures(*steps, (writer, "TRUNCATE t; COMMIT")) == 1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("scan", ["indexscan", "indexonlyscan", "bitmapscan", "seqscan"])
@pytest.mark.parametrize("is_read_first", [True, False])
def test_an_archive_pass_hides_nothing(sessions, bare, tmp_path, scan, is_read_first):
    reader, _, other = sessions
    create(other, "heap")
    other.execute(TIER)
    archive(other, bare, tmp_path)
    other.execute("CREATE INDEX ON t (v); INSERT INTO t (id, v) VALUES (30, 7)")
    other.execute("VACUUM t")
    for kind in {"indexscan", "indexonlyscan", "bitmapscan", "seqscan"} - {scan, scan.replace("only", "")}:
        reader.execute(f"SET enable_{kind} = off")
    # The hot tier has the row, so the cold tier is not read.
    read, write = "SELECT v FROM t WHERE v = 7 LIMIT 1", DELETE.format(30)
    run = read_then_write if is_read_first else write_then_read
    assert run(sessions, read, write, lambda db: archive(db, bare, tmp_path)) == 1


@pytest.mark.parametrize("run", [read_then_write, write_then_read])
def test_shrinking_a_hot_tier_hides_nothing(sessions, run):
    other = sessions[2]
    create(other, "heap", rows=600)
    other.execute("UPDATE t SET ts = '2090-01-01' WHERE id = 600; DELETE FROM t WHERE id < 600")
    other.execute("VACUUM t")
    other.execute(TIER)

    def pack(db):
        place = "SELECT ctid FROM t"
        before = db.execute(place).fetchall()
        db.execute("SELECT coldfront._pack_rows('t'::regclass, 100) FROM coldfront._lock_for_batch('t')")
        assert db.execute(place).fetchall() != before

    assert run(sessions, BY_KEY.format(600), DELETE.format(600), pack) == 1


def test_a_partition_that_leaves_takes_no_reader_with_it(sessions, bare, tmp_path):
    reader, writer, other = sessions
    other.execute(
        """CREATE TABLE t (id int, ts date NOT NULL) PARTITION BY RANGE (ts);
           CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
           CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO ('2100-01-01');
           INSERT INTO t VALUES (1, '2020-03-01')"""
    )
    other.execute(TIER.replace(")", ", method => 'partitions')"))
    writer.execute(f"{BEGIN}; TABLE flag")
    reader.execute(f"{BEGIN}; SELECT FROM t WHERE ts = '2020-03-02'; UPDATE flag SET n = 1; COMMIT")
    archive(other, bare, tmp_path)
    fails(writer, "INSERT INTO t VALUES (2, '2020-03-02'); COMMIT", "40001")
    writer.execute("ROLLBACK")
    assert write_then_read(sessions, "TABLE t", DELETE.format(1)) == 1
