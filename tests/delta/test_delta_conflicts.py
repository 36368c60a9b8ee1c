"""Another program moves rows that undrained changes name by position.

The embedded catalog refuses that. Otherwise reads fail, and the changes can be recovered.
"""

from __future__ import annotations

import itertools
import os
from concurrent.futures import ThreadPoolExecutor

import lake
import pyarrow as pa
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails, waits_for
from pyiceberg.catalog.sql import SqlCatalog
from sqlalchemy.exc import DBAPIError
from warehouse import conflicts_allowed

pytestmark = pytest.mark.coldfront
STACK_SETTINGS = {"coldfront.drain_ms": "0"}
NUMBERS = itertools.count()
CHANGED = [(1, "new"), (3, "old"), (4, "new"), (5, "old"), (6, "added")]


@pytest.fixture(scope="module", params=["embedded", "rest"])
def site(request):
    """A server, and its catalog as another program sees it."""
    if request.param == "rest":
        stack = request.getfixturevalue("own_stack")
        yield stack, lake.catalog(stack.environment())
        return
    with Bare(SCRATCH / f"conflicts-{os.getpid()}", fsync="off", **STACK_SETTINGS) as bare:
        uri = f"postgresql+psycopg://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
        yield bare, SqlCatalog("ice", uri=uri, warehouse=str(bare.warehouse))


@pytest.fixture
def db(site):
    """Table t has the files (1, 2, 3) and (4, 5)."""
    with site[0].connect() as connection:
        schema = f"c{next(NUMBERS)}"
        connection.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
        connection.execute("CREATE TABLE t (id bigint, v text) USING iceberg")
        for ids in ("1, 3", "4, 5"):
            connection.execute(f"INSERT INTO t SELECT generate_series({ids}), 'old'; SELECT coldfront.drain('t')")
        yield connection


@pytest.fixture
def table(site, db):
    return site[1].load_table((db.execute("SELECT current_schema()").fetchone()[0], "t"))


def change(db):
    db.execute("UPDATE t SET v = 'new' WHERE id IN (1, 4); DELETE FROM t WHERE id = 2; INSERT INTO t VALUES (6, 'added')")


def rows(db):
    return sorted(db.execute("TABLE t"))


def set_aside(db):
    (aside,) = db.execute("SELECT coldfront.set_aside_conflicts('t')::text").fetchone()
    return aside and db.execute(f"SELECT coldfront_operation, coldfront_old_row, id, v FROM {aside} ORDER BY 1, 3").fetchall()


@pytest.mark.slow(keep=1)
def test_reads_fail_until_the_rewrite_is_rolled_back(db, table):
    change(db)
    assert rows(db) == CHANGED
    before = table.current_snapshot().snapshot_id
    with conflicts_allowed(db):
        table.overwrite(table.scan().to_arrow())
    for statement in (
        "TABLE t",
        "SELECT * FROM t WHERE id = 2",
        "SELECT count(*) FROM t",
        "SELECT count(*) FROM t JOIN t AS u USING (id)",
        "UPDATE t SET v = '' WHERE id = 2",
        "DELETE FROM t",
        "SELECT coldfront.drain('t')",
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TABLE t",
    ):
        assert "set_aside_conflicts" in fails(db, statement, "55000").diag.message_hint, statement
    table.manage_snapshots().rollback_to_snapshot(before).commit()
    assert rows(db) == CHANGED
    assert set_aside(db) is None
    assert rows(db) == CHANGED


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("expired", [False, True])
def test_only_conflicting_changes_are_set_aside(db, table, expired):
    change(db)
    older = [snapshot.snapshot_id for snapshot in table.snapshots()]
    with conflicts_allowed(db):
        table.delete("id = 3")
    if expired:
        table.maintenance.expire_snapshots().by_ids(older).commit()
    fails(db, "TABLE t", "55000")
    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    old = {key: None if expired else {"id": key, "v": "old"} for key in (1, 2)}
    assert set_aside(db) == [("DELETE", old[2], None, None), ("UPDATE", old[1], 1, "new")]
    assert "2 committed changes" in warnings[0]
    assert rows(db) == [(1, "old"), (2, "old"), (4, "new"), (5, "old"), (6, "added")]
    db.execute("TRUNCATE t")
    assert rows(db) == []


@pytest.mark.slow(keep=1)
def test_commits_that_leave_changed_rows_alone_do_no_harm(db, table):
    change(db)
    table.append(pa.table({"id": [7, 8], "v": ["theirs"] * 2}))
    assert rows(db) == [*CHANGED, (7, "theirs"), (8, "theirs")]
    table.delete("id = 7")
    assert db.execute("DELETE FROM t WHERE id = 8").rowcount == 1
    assert rows(db) == CHANGED
    with db.transaction():
        db.execute("SELECT coldfront.drain('t')")
        db.execute("DELETE FROM t WHERE id = 6")
        assert rows(db) == CHANGED[:-1]
    assert rows(db) == CHANGED[:-1]


@pytest.mark.slow(keep=1)
def test_raw_sql_cannot_change_a_changed_row(db, table):
    change(db)
    update = f"SELECT coldfront.raw_query($$UPDATE ice.{'.'.join(table.name())} SET v = 'theirs' WHERE id = {{}}$$)"
    for row in 1, 2:
        assert "undrained changes" in str(fails(db, update.format(row), "55000"))
    assert rows(db) == CHANGED
    db.execute(update.format(3))
    db.execute("SELECT coldfront.drain('t')")
    db.execute(update.format(1))
    assert rows(db) == [(1, "theirs"), (3, "theirs"), *CHANGED[2:]]


def raw(table, statement):
    return f"SELECT coldfront.raw_query($${statement.format('ice.' + '.'.join(table.name()))}$$)"


@pytest.mark.slow(keep=1)
def test_raw_sql_and_open_writers_wait_for_each_other(site, db, table):
    update = raw(table, "UPDATE {} SET v = 'theirs' WHERE id = 1")
    with site[0].connect() as other, site[0].connect() as watcher, ThreadPoolExecutor() as pool:
        with db.transaction():
            change(db)
            other.execute(raw(table, "INSERT INTO {} VALUES (7, 'theirs')"))
            refusal = pool.submit(fails, other, update, "55000")
            waits_for(watcher, other.info.backend_pid, "Lock")
        assert "undrained changes" in str(refusal.result())
        db.execute("SELECT coldfront.drain('t')")
        with other.transaction():
            other.execute(update)
            later = pool.submit(db.execute, "UPDATE t SET v = v || '!' WHERE id = 1")
            waits_for(watcher, db.info.backend_pid, "Lock")
        assert later.result().rowcount == 1
    assert rows(db) == [(1, "theirs!"), *CHANGED[1:], (7, "theirs")]


@pytest.mark.parametrize("site", ["embedded"], indirect=True)
def test_the_embedded_catalog_refuses_a_conflicting_commit(db, table):
    with db.transaction():
        change(db)
        table.append(pa.table({"id": [7], "v": ["theirs"]}))
        with pytest.raises(DBAPIError, match="while a transaction is changing it"):
            table.delete("id = 3")
    with pytest.raises(DBAPIError, match="Retry after the next drain"):
        table.delete("id = 3")
    assert rows(db) == [*CHANGED, (7, "theirs")]
    db.execute("SELECT coldfront.drain('t')")
    table.refresh().delete("id = 7")
    assert rows(db) == CHANGED


def test_an_older_snapshot_cannot_change_a_rewritten_row(db, table):
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t")
    table.delete("id = 3")
    fails(db, "UPDATE t SET v = 'new' WHERE id = 1", "40001")
    db.execute("ROLLBACK")
    assert rows(db) == [(1, "old"), (2, "old"), (4, "old"), (5, "old")]


@pytest.mark.slow(keep=1)
def test_a_position_delete_of_a_changed_row(db, table):
    """The file stays in the table, as after an UPDATE by an engine that merges on read."""
    before = table.current_snapshot().snapshot_id
    db.execute(raw(table, "UPDATE {} SET v = 'theirs' WHERE id = 1"))
    after = table.refresh().current_snapshot().snapshot_id
    table.manage_snapshots().rollback_to_snapshot(before).commit()
    change(db)
    with conflicts_allowed(db):
        table.manage_snapshots().set_current_snapshot(after).commit()
    fails(db, "SELECT * FROM t WHERE id = 1", "55000")
    assert set_aside(db) == [("UPDATE", {"id": 1, "v": "old"}, 1, "new")]
    assert rows(db) == [(1, "theirs"), *CHANGED[1:]]


def test_a_change_that_commits_after_the_rewrite(site, db, table):
    with conflicts_allowed(db), site[0].connect() as writer, writer.transaction():
        writer.execute(f"DELETE FROM {'.'.join(table.name())} WHERE id = 2")
        table.delete("id = 3")
        assert db.execute("DELETE FROM t WHERE id = 5").rowcount == 1
        assert rows(db) == [(1, "old"), (2, "old"), (4, "old")]
    fails(db, "TABLE t", "55000")


def test_changes_without_a_recorded_snapshot(db, table):
    """A restored dump has such changes, and so does a database that was updated from release 0.2.0."""
    change(db)
    db.execute("DELETE FROM coldfront.delta_base")
    assert rows(db) == CHANGED
    with conflicts_allowed(db):
        table.delete("id = 3")
    fails(db, "TABLE t", "55000")
