"""Rows that get lost between a backend and the engine stay where they were: in drains, batches and restores."""

from __future__ import annotations

import os

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from lossy_socket import behind_proxy, losing_batches
from probe import fails
from sabotaged import assert_equals_twin, both, problems, value
from stack import PG_HOME, Stack

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLUMNS = "id int PRIMARY KEY, ts timestamptz, note text"
# The old rows fill three batches.
ROWS = "INSERT INTO {} SELECT i, current_date - CASE WHEN i <= 2500 THEN 100 ELSE 0 END, repeat('x', 1000) FROM generate_series(1, 2600) AS i"
TIER = "CALL coldfront.tier_table('t', 'ts', '30 days')"
SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0"}
ENGINE = PG_HOME / "bin/coldfront-engine"


@pytest.fixture(scope="module")
def stack():
    bare = Bare(SCRATCH / f"sabotaged-drains-{os.getpid()}", **SETTINGS)
    with behind_proxy(bare, ENGINE):
        yield bare


@pytest.fixture
def tables(db, schema):
    db.execute(f"CREATE TABLE t ({COLUMNS}); CREATE TABLE twin ({COLUMNS})")
    both(db, ROWS)
    yield
    db.execute("DROP TABLE t")


def assert_drain_refuses(server, db, table: str) -> None:
    with losing_batches(server), server.connect() as session:
        assert "2600 rows left PostgreSQL" in fails(session, f"SELECT coldfront.drain('{table}')", "XX001").diag.message_detail
    assert "could not verify the rows" in problems(db)
    assert_equals_twin(db)
    assert value(db, "SELECT coldfront.drain('t')") == 2600
    assert_equals_twin(db)
    assert "could not verify" not in problems(db)


def create_iceberg_table(db) -> None:
    db.execute(f"CREATE TABLE t ({COLUMNS}) USING iceberg; CREATE TABLE twin ({COLUMNS})")
    both(db, ROWS)


def test_a_drain_misses_a_lost_batch(stack, db, schema):
    create_iceberg_table(db)
    assert_drain_refuses(stack, db, f"{schema}.t")


@pytest.mark.slow
def test_a_drain_to_a_rest_catalog_misses_a_lost_batch():
    server = Stack(SCRATCH / f"sabotaged-rest-{os.getpid()}", settings=dict(SETTINGS))
    with behind_proxy(server, ENGINE), server.connect() as db:
        create_iceberg_table(db)
        assert_drain_refuses(server, db, "t")


@pytest.mark.slow
def test_a_batch_of_a_pass_misses_a_lost_batch(stack, db, schema, archiver: Archiver, tables):
    db.execute(TIER)
    with losing_batches(stack):
        assert "XX001" in archiver.run(f"{schema}.t", code=1).stderr
    assert "could not verify the rows" in problems(db)
    assert_equals_twin(db)
    archiver.run(f"{schema}.t")
    assert value(db, f'SELECT count(*) FROM coldfront_cold."{schema}.t"') == 2500
    assert_equals_twin(db)
    assert "could not verify" not in problems(db)


def test_wrong_tids_and_positions_lose_no_row(db, schema, tables):
    db.execute(TIER)
    fails(db, """SELECT coldfront._drain_rows('t'::regclass, '{"(0,1)", "(0,1)"}')""", "40001")
    # These are a due row, a hot one, and two that do not exist.
    rows = """ARRAY(SELECT ctid FROM t WHERE id IN (1, 2600)) || '{"(0,200)", "(99999,1)"}'::tid[]"""
    (tids,) = db.execute(f"SELECT ({rows})::text").fetchone()
    for moved in 1, 0:
        assert value(db, f"SELECT moved FROM coldfront._drain_rows('t'::regclass, '{tids}')") == moved
    for end in 99999, 3, 3, 0:
        db.execute(f"SELECT coldfront._pack_rows('t'::regclass, {end})")
    assert_equals_twin(db)


def test_shrinking_misses_a_copy_that_is_gone(db, schema, tables):
    """An index function removes the copy of a row right after it has been stored."""
    db.execute(f"""
        CREATE FUNCTION remove(number int) RETURNS void LANGUAGE plpgsql AS 'BEGIN DELETE FROM {schema}.t WHERE id = number; END';
        CREATE FUNCTION saboteur(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
            PERFORM {schema}.remove(id) WHERE current_setting('test.sabotage', true) = 'on';
            RETURN id;
        END $$;
        CREATE INDEX ON t (saboteur(id)); {TIER}; SET test.sabotage = on""")
    fails(db, "SELECT coldfront._pack_rows('t'::regclass, 99999)", "XX001")
    db.execute("RESET test.sabotage; SELECT coldfront._pack_rows('t'::regclass, 99999)")
    assert_equals_twin(db)


@pytest.mark.slow
def test_untiering_misses_lost_deletions(stack, db, schema, archiver, tables):
    db.execute(TIER)
    archiver.run(f"{schema}.t")
    assert value(db, f'SELECT count(*) FROM coldfront_cold."{schema}.t"') == 2500
    with losing_batches(stack), stack.connect() as session:
        assert "but 0 left" in fails(session, f"CALL coldfront.untier_table('{schema}.t')", "XX001").diag.message_detail
    assert "untiering failed" in problems(db)
    assert_equals_twin(db)
    db.execute("CALL coldfront.untier_table('t')")
    assert_equals_twin(db)
    assert "untiering failed" not in problems(db)
