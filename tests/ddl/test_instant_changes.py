"""A change of columns that leaves the rows of a heap table alone leaves the data files and older snapshots alone too.

If it cannot, it says so first.
"""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from exchange import SCHEMA, Lake, both_catalogs
from outside_twin import Table
from probe import Running, fails, waits_for
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
ROWS = "SELECT r::text FROM @ AS r ORDER BY id"
CHANGES = [
    "ADD plain text",
    "ADD flag boolean NOT NULL DEFAULT true",
    "ALTER ts TYPE timestamptz",
    "ALTER n TYPE numeric",
    "ALTER code TYPE text",
    "DROP code, ADD code int",
]


@pytest.fixture(scope="module")
def lakes(own_stack):
    settings = {"fsync": "off", "coldfront.drain_ms": "0"}
    with both_catalogs(own_stack, "-instant") as made, Bare(SCRATCH / f"instant-{os.getpid()}", **settings) as bare:
        with sql_catalog(bare.pg) as catalog:
            yield {**made, "default": Lake("default", bare, catalog)}


@pytest.fixture
def t(request, lakes):
    table = Table(lakes[getattr(request, "param", "default")], rows=0)
    with table.db:
        table.run("SET coldfront.defer_defaults = on; ALTER TABLE @ ADD ts timestamp, ADD n numeric(12,2), ADD code varchar(9)")
        table.run("INSERT INTO @ SELECT i, timestamp '2020-01-01' + i * interval '1 day', i, i FROM generate_series(1, 30) AS i")
        yield table


def second_session(t: Table):
    db = t.lake.server.connect(prepare_threshold=None)
    db.execute(f"SET search_path = {SCHEMA}; SET TimeZone = 'UTC'")
    return db


def agree(db, name: str, *queries: str) -> None:
    for query in queries:
        ours, heap = (db.execute(query.replace("@", table)).fetchall() for table in (name, f"{name}_heap"))
        assert ours == heap, query


def announced(t: Table, statement: str) -> list[tuple[str, str]]:
    """Runs a statement, and returns the columns that its notices name, each with the reason."""
    notices, before = [], t.files()
    prefix = f"coldfront: {SCHEMA}.{t.name} stays locked while its cold rows are rewritten for column "

    def note(notice) -> None:
        notices.append((notice.message_primary.removeprefix(prefix).strip('"'), notice.message_detail))

    t.db.add_notice_handler(note)
    t.run(statement, drains=False)
    t.db.remove_notice_handler(note)
    assert t.files().isdisjoint(before) if notices else t.files() == before
    t.agree(ROWS)
    return notices


@pytest.mark.slow
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
@pytest.mark.parametrize("has_undrained_changes", [False, True])
def test_an_older_snapshot_gets_the_rows_of_a_heap_table(t, has_undrained_changes):
    with second_session(t) as old:
        for number, change in enumerate(CHANGES, 1):
            t.run(f"DELETE FROM @ WHERE id = {number}; UPDATE @ SET n = 0 WHERE id = 10 + {number}", drains=not has_undrained_changes)
            with old.transaction():
                old.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT")
                t.run(f"ALTER TABLE @ {change}", drains=False)
                t.run(f"DELETE FROM @ WHERE id = 20 + {number}", drains=number % 2 == 0)
                agree(old, t.name, ROWS, "SELECT count(*), sum(n), max(ts) FROM @")
                agree(old, t.name, "UPDATE @ AS r SET n = n + 1 WHERE id = 30 RETURNING r::text")
    t.run("SELECT")
    t.seen()


@pytest.mark.slow
def test_an_older_snapshot_reads_a_tiered_table(t):
    name = f"{t.name}_tiered"
    t.db.execute(f"CREATE TABLE {name} AS TABLE {t.name}_heap; ALTER TABLE {name} ADD PRIMARY KEY (id), ALTER ts SET NOT NULL")
    t.db.execute(f"CREATE TABLE {name}_heap AS TABLE {name}; CALL coldfront.tier_table('{name}', 'ts', '30 days')")
    t.db.execute(f"CALL coldfront.archive_now('{name}')")
    with second_session(t) as old:
        for number, change in enumerate(CHANGES, 1):
            for table in name, f"{name}_heap":
                t.db.execute(f"UPDATE {table} SET n = 0 WHERE id = {number}; INSERT INTO {table} VALUES (100 + {number}, '2090-01-01')")
            with old.transaction():
                old.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT")
                for table in name, f"{name}_heap":
                    t.db.execute(f"ALTER TABLE {table} {change}; DELETE FROM {table} WHERE id = 20 + {number}")
                agree(old, name, ROWS, "SELECT count(*), sum(n), max(ts) FROM @", f"SELECT r::text FROM @ AS r WHERE id = 20 + {number}")
                with old.transaction(force_rollback=True):
                    fails(old, f"INSERT INTO {name} VALUES (30, '2020-01-01')", "23505")


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
@pytest.mark.parametrize("change", ["DROP code, ADD code text", "RENAME code TO label", "ALTER ts TYPE timestamptz"])
def test_columns_that_change_after_a_rollback_has_released_the_lock(t, change):
    t.run("ALTER TABLE @ ADD PRIMARY KEY (id)")
    with second_session(t) as old:
        old.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s; TABLE {t.name}; ROLLBACK TO s")
        t.run(f"ALTER TABLE @ {change}")
        for statement in "TABLE @", "SELECT * FROM @ WHERE id = 3", "UPDATE @ SET id = id + 100":
            fails(old, statement.replace("@", t.name), "40001")
            old.execute("ROLLBACK TO s")
        old.execute("ROLLBACK")
    t.agree(ROWS)


@pytest.mark.parametrize("change", ["DROP code, ADD code text", "RENAME code TO label"])
def test_a_rollback_does_not_matter_if_the_columns_changed_before_the_first_read(t, change):
    with second_session(t) as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        t.run(f"ALTER TABLE @ {change}")
        old.execute(f"SAVEPOINT s; TABLE {t.name}; ROLLBACK TO s")
        agree(old, t.name, ROWS)
        old.execute("COMMIT")


def test_a_transaction_may_roll_back_its_own_changes_of_columns(t):
    t.db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    t.run("ALTER TABLE @ ADD first int DEFAULT 1", drains=False)
    with t.db.transaction(force_rollback=True):
        t.run("ALTER TABLE @ DROP code", drains=False)
        t.agree(ROWS)
    t.agree(ROWS)
    t.db.execute("COMMIT")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("change", ["ADD z int", "DROP code", "ALTER ts TYPE timestamptz"])
def test_other_engines_keep_the_updated_cold_rows_of_a_tiered_table(t, change):
    name = f"{t.name}_tiered"
    t.db.execute(f"CREATE TABLE {name} AS TABLE {t.name}_heap; ALTER TABLE {name} ADD PRIMARY KEY (id), ALTER ts SET NOT NULL")
    t.db.execute(f"CALL coldfront.tier_table('{name}', 'ts', '30 days')")
    t.db.execute(f"CALL coldfront.archive_now('{name}')")
    t.db.execute(f"UPDATE {name} SET n = 0 WHERE id < 4")
    t.db.execute(f"ALTER TABLE {name} {change}")
    rows = t.lake.catalog.load_table((SCHEMA, name)).scan(selected_fields=("id", "n")).to_arrow().to_pylist()
    assert sorted((row["id"], row["n"]) for row in rows) == [(key, key * (key >= 4)) for key in range(1, 31)]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "value"), [("float4[]", "'{-0,1}'"), ("float8[]", "'{-0,NULL}'"), ("tsquery[]", "ARRAY['a&(b&c)'::tsquery]")])
def test_a_backfill_of_values_that_the_lake_normalizes_can_be_changed_again(t, kind, value):
    t.run(f"INSERT INTO @ SELECT generate_series(31, 30000); ALTER TABLE @ ADD x {kind}")
    t.run(f"UPDATE @ SET x = {value}; DELETE FROM @ WHERE id % 1000 = 8")
    t.agree("SELECT count(x), sum(id) FROM @")


def test_a_stable_function_that_has_waited_for_the_lock_answers(t):
    t.db.execute(f"CREATE FUNCTION {t.name}_sum() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(id) FROM {t.name}); END'")
    t.run("DELETE FROM @ WHERE id > 3", drains=False)
    with second_session(t) as reader, second_session(t) as watcher:
        t.db.execute(f"BEGIN; ALTER TABLE {t.name} ADD flag boolean DEFAULT true")
        call = Running(reader, f"SELECT 1 / ({t.name}_sum() = 6)::int")
        waits_for(watcher, call.pid, "Lock")
        t.db.execute("COMMIT")
        call.works()


@pytest.mark.parametrize(("t", "change"), [("default", "ALTER id TYPE bigint"), ("rest", "ADD filled text DEFAULT 'x'")], indirect=["t"])
def test_an_older_snapshot_cannot_read_rewritten_rows(t, change):
    t.db.execute("RESET coldfront.defer_defaults")
    with second_session(t) as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        t.run(f"ALTER TABLE @ {change}")
        fails(old, f"TABLE {t.name}", "40001")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("first", "change"),
    [
        ("SELECT", "ADD c text DEFAULT repeat('x', 200000)"),
        ("SELECT", "ALTER ts TYPE timestamptz(6) USING ts::timestamptz"),
        ("SELECT", "ALTER n TYPE numeric USING @.n::numeric(12,2)"),
        ("CREATE EXTENSION IF NOT EXISTS citext; CREATE UNIQUE INDEX ON @ (code)", "ALTER code TYPE citext"),
        (
            "ALTER TABLE @ ADD a numeric(8,1)[][], ADD b char(2)[][]; UPDATE @ SET a = '{{1},{NaN}}', b = '{{a}}'",
            "ALTER a TYPE numeric[], ALTER b TYPE bpchar[]",
        ),
    ],
)
def test_rare_changes_are_instant_too(t, first, change):
    t.run(first)
    t.compact()
    assert not announced(t, f"ALTER TABLE @ {change}")
    for _ in "before", "after":
        t.agree("SELECT md5(r::text) FROM @ AS r ORDER BY id", "SELECT id FROM @ WHERE code = '7' OR n > 28 ORDER BY id")
        t.compact()


def test_a_cast_that_changes_values_still_applies_to_cold_rows(t):
    t.run("UPDATE @ SET n = n + 0.25, code = 'A' || id; CREATE EXTENSION IF NOT EXISTS citext; CREATE UNIQUE INDEX ON @ (code)")
    t.run("ALTER TABLE @ ALTER n TYPE numeric USING n::numeric(12,1)")
    t.run("INSERT INTO @ (id, code) VALUES (31, 'a1')")
    for name in t.name, f"{t.name}_heap":
        fails(t.db, f"ALTER TABLE {name} ALTER code TYPE citext", "23505")
    t.run("DELETE FROM @ WHERE id = 31")
    t.run("ALTER TABLE @ ALTER code TYPE citext")
    t.agree("SELECT r::text FROM @ AS r ORDER BY id", "SELECT id FROM @ WHERE code = 'a7'")
    fails(t.db, f"INSERT INTO {t.name} (id, code) VALUES (32, 'a2')", "23505")


def test_the_rewrite_of_a_numeric_that_was_stored_as_text_is_announced(t):
    t.run("ALTER TABLE @ ADD c numeric(2,4); UPDATE @ SET c = 0.0012")
    ((column, detail),) = announced(t, "ALTER TABLE @ ALTER c TYPE numeric(6,4)")
    assert column == "c" and "differently" in detail


def test_the_rewrite_of_a_numeric_partition_column_is_announced(t):
    t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'n')")
    ((column, detail),) = announced(t, "ALTER TABLE @ ALTER n TYPE numeric")
    assert column == "n" and "other partitions" in detail


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
@pytest.mark.parametrize("value", ["100.25", "100.125"])
def test_a_numeric_sort_key_is_converted_without_new_files(t, value):
    t.db.execute(f"ALTER TABLE {t.name} SET (sort_by = 'n DESC')")
    t.run("INSERT INTO @ (id, n) VALUES (31, 9.5), (32, 200)")
    assert not announced(t, "ALTER TABLE @ ALTER n TYPE numeric")
    t.run(f"INSERT INTO @ (id, n) VALUES (33, 8.25), (34, {value})")
    for _ in "before", "after":
        assert "n" in t.seen()
        t.agree("SELECT n FROM @ ORDER BY n DESC LIMIT 5", "SELECT id FROM @ WHERE n BETWEEN 9 AND 101 ORDER BY id")
        t.compact()
    table = t.load()
    assert t.types()["n"] == "string" and [key.source_id for key in table.sort_order().fields] == [table.schema().find_field("n").field_id]


@pytest.mark.parametrize("t", ["rest"], indirect=True)
def test_the_rewrites_of_an_adopted_table_are_announced(t):
    t.db.execute(f"SELECT coldfront.release_iceberg_table('{SCHEMA}', '{t.name}'); RESET coldfront.defer_defaults")
    t.db.execute(f"SELECT coldfront.adopt_iceberg_table('{SCHEMA}', '{t.name}', p_writable => true)")
    for name, change in ("c", "ADD c int DEFAULT 5"), ("ts", "ALTER ts TYPE timestamptz"):
        ((column, detail),) = announced(t, f"ALTER TABLE @ {change}")
        assert column == name and "adopted" in detail


def test_xml_becomes_text_without_new_files(t):
    t.run("""ALTER TABLE @ ADD doc xml; UPDATE @ SET doc = '<?xml version="1.0" encoding="UTF-8"?>\n<a> b </a>' WHERE id < 3""")
    assert not announced(t, "ALTER TABLE @ ALTER doc TYPE text")
    t.agree("SELECT id FROM @ WHERE doc LIKE '<?xml%encoding%' ORDER BY id")
    t.seen()


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual generated columns")
@pytest.mark.parametrize("t", ["rest", "default"], indirect=True)
def test_a_virtual_column_changes_no_file(t):
    assert not announced(t, "ALTER TABLE @ ADD twice numeric GENERATED ALWAYS AS (n * 2)")
    t.run("INSERT INTO @ (id, n) VALUES (31, 1); UPDATE @ SET n = twice WHERE twice < 6; DELETE FROM @ WHERE twice = 20")
    t.run("ALTER TABLE @ ADD CHECK (twice > 0), ADD later int DEFAULT 1; ALTER TABLE @ RENAME twice TO doubled")
    queries = ROWS, "SELECT sum(doubled), count(later) FROM @", "SELECT id FROM @ WHERE doubled > 50 ORDER BY doubled DESC LIMIT 3"
    t.agree(*queries)
    assert "aggregate)" in str(t.db.execute(f"EXPLAIN SELECT sum(doubled) FROM {t.name}").fetchall())
    t.compact()
    assert t.seen() == ["id", "ts", "n", "code", "later"]
    (past,) = t.db.execute("SELECT snapshot_id FROM coldfront.snapshots(%s) WHERE is_current", [t.name]).fetchone()
    t.db.execute(f"DELETE FROM {t.name} WHERE doubled > 9")
    t.db.execute(f"ALTER TABLE {t.name} ADD CONSTRAINT small CHECK (doubled <= 9)")
    assert t.db.execute(f"SELECT max(doubled) FROM coldfront.at_snapshot(NULL::{t.name}, {past})").fetchone() == (60,)
    fails(t.db, f"SELECT coldfront.rollback_table('{t.name}', {past})", "23514")
    t.db.execute(f"ALTER TABLE {t.name} DROP CONSTRAINT small; SELECT coldfront.rollback_table('{t.name}', {past})")
    t.db.execute(f"DROP TABLE {t.name}")
    t.db.execute("SELECT coldfront.undrop_table(%s, %s)", [SCHEMA, t.name])
    t.agree(*queries)


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual generated columns")
def test_a_virtual_column_survives_large_statements_and_a_dump():
    with Bare(SCRATCH / f"instant-dump-{os.getpid()}", fsync="off") as bare, sql_catalog(bare.pg) as catalog:
        t = Table(Lake("default", bare, catalog))
        with t.db:
            t.run("SET coldfront.defer_defaults = on; ALTER TABLE @ ADD twice int GENERATED ALWAYS AS (id * 2), ADD n int")
            t.run("SET coldfront.bulk_rows = 5; INSERT INTO @ (id) SELECT generate_series(10, 99); UPDATE @ SET n = twice WHERE twice > 50")
            t.db.execute("SELECT coldfront.set_write_path(%s, 'lake')", [t.name])
            t.run("INSERT INTO @ (id) VALUES (100); UPDATE @ SET n = -twice WHERE id = 3", drains=False)
            assert t.seen() == ["id", "n"]
        server, dump = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user], str(bare.pg.data / "all.dump")
        bare.pg.tool("pg_dump", *server, "-Fc", "-f", dump, bare.pg.dbname)
        bare.pg.tool("createdb", *server, "-T", "template0", "restored")
        bare.pg.tool("pg_restore", *server, "--exit-on-error", "-d", "restored", dump)
        with bare.connect(dbname="restored", options=f"-c search_path={SCHEMA}") as restored:
            agree(restored, t.name, ROWS, "SELECT sum(twice) FROM @")


@pytest.mark.slow
@pytest.mark.postgres(18, "virtual generated columns")
@pytest.mark.parametrize("lake", ["rest", "default"])
def test_a_large_table_stores_a_virtual_column_and_says_so(lakes, lake):
    t = Table(lakes[lake], rows=0)
    with t.db:
        t.db.execute(f"ALTER TABLE {t.name} SET (partition_by = 'id')")
        t.run("INSERT INTO @ SELECT generate_series(1, 33)")
        notices = announced(t, "ALTER TABLE @ ADD twice int GENERATED ALWAYS AS (id * 2)")
        assert [column for column, _ in notices] == t.seen()[1:] == ["twice"]
        t.db.execute(f"CREATE UNIQUE INDEX ON {t.name} (twice)")
