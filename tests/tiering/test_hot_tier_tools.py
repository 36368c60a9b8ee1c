"""The hot tier of a table that is tiered by rows can be checked, measured and shrunk while it is in use."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"hot-tools-{os.getpid()}", autovacuum="off") as made:
        with made.connect() as db:
            db.execute("SET search_path = public; CREATE EXTENSION amcheck; CREATE EXTENSION pgstattuple; CREATE EXTENSION pgrowlocks")
            db.execute("CREATE ROLE owner IN ROLE pg_stat_scan_tables; CREATE ROLE other; GRANT ALL ON SCHEMA public TO owner")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as session:
        session.execute("SET ROLE owner; SET search_path = public")
        yield session


def value(db, sql):
    return db.execute(sql).fetchone()[0]


def create(db, table: str, hot_rows: int) -> None:
    """Creates a tiered table with 100 cold rows."""
    db.execute(f"""CREATE TABLE {table} (id int PRIMARY KEY, day date, note text);
                   INSERT INTO {table} SELECT i, current_date - 999 * (i <= 0)::int, repeat('x', 100) FROM generate_series(-99, {hot_rows}) AS i;
                   CALL coldfront.tier_table('{table}', 'day', '30 days')""")
    db.execute(f"CALL coldfront.archive_now('{table}')")


def test_the_hot_rows_are_measured_and_checked(bare, db):
    create(db, "t", 50)
    db.execute("DELETE FROM t WHERE id = 1")
    for argument in "'t'", "'t'::regclass":
        assert db.execute(f"SELECT tuple_count, dead_tuple_count FROM pgstattuple({argument})").fetchone() == (49, 1)
    assert value(db, "SELECT table_len = pg_relation_size('t') FROM pgstattuple_approx('t')")
    with bare.connect() as other, other.transaction():
        other.execute("SELECT FROM public.t WHERE id = 2 FOR UPDATE")
        assert value(db, "SELECT modes FROM pgrowlocks('t')") == ["For Update"]
    fails(db, "SELECT verify_heapam('t')", "42501")
    db.execute("RESET ROLE")
    assert db.execute("SELECT * FROM verify_heapam('t')").fetchall() == []
    fails(db, "SELECT * FROM verify_heapam('t', startblock => 999)", "22023")
    fails(db, "SELECT * FROM pgstattuple('absent')", "42P01")
    # The table has its cold rows again after each call, also after one that has failed.
    assert value(db, "SELECT count(*) FROM t") == value(db, "SELECT count(*) FROM (SELECT FROM t FOR SHARE) AS locked") == 149


def damage_a_row(bare, db, table: str) -> None:
    """Gives the last row more attributes than the table has. The page is changed in the file, so it needs a new checksum."""
    db.execute("RESET ROLE; CHECKPOINT")
    path = bare.pg.data / value(db, f"SELECT pg_relation_filepath('{table}')")
    db.execute("CREATE EXTENSION IF NOT EXISTS pageinspect")
    block, start = db.execute(f"""SELECT block, lp_off FROM (SELECT pg_relation_size('{table}')::int / 8192 - 1) AS last (block),
                                         heap_page_items(get_raw_page('{table}', block)) WHERE lp_flags = 1 ORDER BY lp DESC LIMIT 1""").fetchone()
    page = bytearray(value(db, f"SELECT get_raw_page('{table}', {block})"))
    page[start + 18] = 99
    page[8:10] = db.execute("SELECT page_checksum(%s, %s)", [bytes(page), block]).fetchone()[0].to_bytes(2, "little", signed=True)
    bare.pg.stop()
    with path.open("r+b") as file:
        file.seek(block * 8192)
        file.write(page)
    bare.pg.start()


def test_a_damaged_hot_row_is_found(bare, db):
    create(db, "damaged", 5)
    damage_a_row(bare, db, "damaged")
    with bare.connect() as admin:
        assert "number of attributes 99" in value(admin, "SELECT msg FROM public.verify_heapam('public.damaged')")
    where = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname=coldfront"
    report = bare.pg.tool("pg_amcheck", "--schema=public", "--no-dependent-indexes", where, check=False)
    assert report.returncode == 2 and 'heap table "coldfront.public.damaged"' in report.stdout, report


@pytest.mark.slow
def test_the_owner_shrinks_a_bloated_hot_tier(bare, db):
    create(db, "bloated", 10000)
    db.execute("UPDATE bloated SET note = note || 'y' WHERE id > 0; DELETE FROM bloated WHERE id > 0 AND id % 4 > 0")
    state = "SELECT md5(string_agg(b::text, '' ORDER BY id)), pg_relation_size('bloated'), pg_indexes_size('bloated') FROM bloated AS b"
    rows, heap, indexes = db.execute(state).fetchone()
    call = "CALL coldfront.shrink_hot_tier('bloated')"
    fails(db, f"SELECT 1; {call}", "25001")
    db.execute("SET ROLE other")
    fails(db, call, "42501")
    db.execute("SET ROLE owner; ALTER TABLE bloated SET (vacuum_truncate = off)")
    assert "vacuum_truncate" in str(fails(db, call, "55000"))
    db.execute("ALTER TABLE bloated RESET (vacuum_truncate)")
    # A rewrite, which would block the application, would give the table another file.
    file = value(db, "SELECT pg_relation_filenode('bloated')")
    db.execute(call)
    after = db.execute(state).fetchone()
    assert after[0] == rows and after[1] < heap / 4 and after[2] < indexes / 2
    assert value(db, "SELECT pg_relation_filenode('bloated')") == file


def test_other_tables_are_not_shrunk(db):
    db.execute("CREATE TABLE parted (day date) PARTITION BY RANGE (day)")
    fails(db, "CALL coldfront.shrink_hot_tier('parted')", "55000")
    db.execute("CALL coldfront.tier_table('parted', 'day', '30 days', premake => 1)")
    fails(db, "CALL coldfront.shrink_hot_tier('parted')", "0A000")
    fails(db, "CALL coldfront.shrink_hot_tier(NULL)", "42809")
