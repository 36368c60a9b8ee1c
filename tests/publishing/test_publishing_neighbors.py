"""Tests that a table or a call holds up only the tables that someone has published together with it."""

from __future__ import annotations

import itertools
import os

import pytest
from bare import Bare
from buckets import WRITE, offload
from conftest import SCRATCH
from probe import fails
from published import assert_whole, location_of, new_directory, publish, read_with_duckdb
from stack import wait_until
from warehouse import new_database

pytestmark = pytest.mark.coldfront
SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.owner_code_timeout": "1s"}
TABLE = "CREATE TABLE {} AS SELECT 1 AS id, 2 AS n, 'first' AS v"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"publishing-neighbors-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE other LOGIN")
        yield made


@pytest.fixture
def db(site, bucket_store):
    name = f"db{next(_numbers)}"
    with new_database(site.pg, name) as made:
        bucket_store.give_key(made, [*WRITE, "s3:DeleteObject"])
        made.execute("GRANT CREATE ON SCHEMA public TO other")
        yield made
    with site.connect() as admin:
        admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.fixture
def other(site, db):
    with site.connect(dbname=db.info.dbname, user="other") as session:
        yield session


@pytest.fixture
def location(db, other, bucket_store):
    """The default policy has published `sales` and `theirs` there."""
    db.execute(TABLE.format("sales USING iceberg"))
    other.execute("CREATE TABLE theirs USING iceberg AS SELECT 1 AS id, '{1}'::int[] AS a")
    offload(db, bucket_store.new_bucket(), more="publish => '1 second'")
    return db.execute("SELECT url FROM coldfront.publish_location").fetchone()[0]


def states(db):
    return dict(db.execute("SELECT split_part(relation, '.', 2), state FROM coldfront.published_tables").fetchall())


def await_sale(db, store):
    db.execute("INSERT INTO sales VALUES (2, 3, 'second')")
    wait_until("the new row", lambda: len(read_with_duckdb(store, location_of(db, "sales"))) == 2, 90)


@pytest.mark.slow
def test_a_failed_table_of_the_default_policy_stays_behind(db, other, location, bucket_store):
    other.execute("INSERT INTO theirs VALUES (2, '{{1}, {2}}')")
    await_sale(db, bucket_store)
    assert states(db) == {"sales": "ok", "theirs": "failed"}
    assert read_with_duckdb(bucket_store, location_of(db, "theirs"), "id") == [(1,)]
    other.execute("UPDATE theirs SET a = '{2}' WHERE id = 2")
    publish(db, location)
    assert_whole(db, bucket_store, "theirs", "id, a")


@pytest.mark.slow
def test_a_locked_table_of_the_default_policy_is_awaited_for_a_minute(db, other, location, bucket_store):
    with other.transaction():
        other.execute("LOCK theirs")
        wait_until("the lock to be met", lambda: db.execute("SELECT FROM coldfront.publish_location WHERE failure ? 'since'").rowcount)
        assert "failed" not in states(db).values()
        db.execute("UPDATE coldfront.publish_location SET failure = failure || jsonb_build_object('since', now() - interval '1 minute')")
        await_sale(db, bucket_store)
        assert states(db) == {"sales": "ok", "theirs": "failed"}
    wait_until("the table to catch up", lambda: states(db)["theirs"] == "ok")


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual columns")
def test_a_slow_expression_fails_only_its_table(db, other, location, bucket_store):
    other.execute("CREATE TABLE slow (id int, n int GENERATED ALWAYS AS (length(md5(repeat('x', id)))) VIRTUAL) USING iceberg")
    other.execute("INSERT INTO slow SELECT 50000000 FROM generate_series(1, 2000)")
    wait_until("the deadline", lambda: states(db).get("slow") == "failed", 120)
    await_sale(db, bucket_store)
    assert states(db) == {"sales": "ok", "theirs": "ok", "slow": "failed"}


@pytest.mark.slow
def test_a_call_that_waits_for_a_table_holds_up_no_other_location(site, db, other):
    here, there = (new_directory(site, f"{db.info.dbname}-{name}") for name in ("here", "there"))
    other.execute(TABLE.format("locked"))
    db.execute(TABLE.format("free"))
    publish(db, here, "locked")
    publish(db, there, "free")
    with other.transaction():
        other.execute("LOCK locked")
        fails(db, f"""CALL coldfront.publish('{here}', types => '{{"locked.n": "bigint"}}')""", "55P03")
    with site.connect(dbname=db.info.dbname) as holder, holder.transaction():
        db.execute("UPDATE coldfront.publish_location SET (requested, ended_at) = (requested + 1, NULL) WHERE url = %s", [here])
        holder.execute("SELECT coldfront._lock_location(%s)", [here])
        db.execute("INSERT INTO free VALUES (2, 3, 'second'); SET statement_timeout = '60s'")
        publish(db, there)
    assert_whole(db, None, "free")


def test_row_security_does_not_wait_for_the_period(site, db):
    db.execute(TABLE.format("t"))
    publish(db, new_directory(site, db.info.dbname), "t", "every => '1 day'")
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    wait_until("the objects to go", lambda: not list((site.run_dir / db.info.dbname).glob("public/t/*/*")))


def test_no_file_takes_the_name_of_a_later_table(db, location):
    for name in "public/later", "archive":
        fails(db, f"COPY (SELECT 1) TO '{location}/{name}' (FORMAT csv)", "42501")
