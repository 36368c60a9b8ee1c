"""The virtual generated columns of a tiered table are computed when they are read, and the lake does not have them."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from form_twins import NEW, OLD, Forms, create_owner
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.postgres(18, "virtual generated columns")]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
TIERED = ["by_rows", "by_partitions"]
COLUMNS = """id int, gone int, twice int GENERATED ALWAYS AS (n * 2) CHECK (twice < 1000), ts date NOT NULL, n int,
    label text COLLATE "C" GENERATED ALWAYS AS (coalesce('n' || n::text, 'none')) NOT NULL,
    kept int GENERATED ALWAYS AS (n + 1) STORED, PRIMARY KEY (id, ts)"""
ROWS = f"""ALTER TABLE @t DROP gone; CREATE INDEX ON @t ((n * 2));
    INSERT INTO @t (id, ts, n) SELECT i, CASE WHEN i > 290 THEN {NEW} ELSE {OLD} END, nullif(i % 50, 7) FROM generate_series(1, 300) AS i"""
ALL = "SELECT * FROM @t ORDER BY id"
READS = [
    ALL,
    "SELECT u::text, u IS NOT NULL FROM @t AS u ORDER BY id",
    "SELECT label, count(*), sum(twice) FROM @t GROUP BY ROLLUP (label) ORDER BY 1",
    "SELECT id FROM @t WHERE twice = 8 ORDER BY id",
    "SELECT label FROM @t WHERE id = 7",
    f"SELECT sum(twice) FROM @t WHERE ts = {NEW}",
    "SELECT id, label FROM @t ORDER BY label DESC, id LIMIT 5",
    "SELECT i, label FROM generate_series(299, 302) AS i LEFT JOIN @t ON id = i ORDER BY i",
    "SELECT count(*), max(a.label) FROM @t AS a JOIN @t AS b USING (twice)",
    "SELECT id, (SELECT count(*) FROM @t AS b WHERE b.id = a.twice) FROM @t AS a WHERE id < 9 ORDER BY id",
    "SELECT twice FROM @t WHERE id < 4 ORDER BY id FOR UPDATE",
    "SELECT a.id, b.label, c.n FROM @t AS a, @t AS b, @t AS c WHERE a.id = 3 AND b.twice = a.id + 1 AND c.n = b.id ORDER BY b.id, c.id FOR UPDATE OF a",
]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"virtual-columns-{os.getpid()}", **SETTINGS) as made, made.connect() as db:
        create_owner(db)
        db.execute("CREATE ROLE guest")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(options="-c role=app -c search_path=public") as made:
        yield made


def data_files(bare: Bare) -> set[str]:
    return {name for name in bare.files() if name.endswith(".parquet")}


@pytest.mark.slow
def test_a_table_is_tiered_used_restored_and_untiered(bare, db):
    tables = Forms(bare, db, TIERED, COLUMNS, ROWS)
    for form in TIERED:
        lake = tables.lake(form)
        assert len(lake) == 290 and list(lake[0]) == ["id", "ts", "n", "kept"]
    for plan in "engine", "scan":
        db.execute(f"SET coldfront.force_plan = {plan}")
        tables.agree(*READS)
    db.execute("RESET coldfront.force_plan")
    assert all("aggregate)" in tables.plan(form, "SELECT sum(twice) FROM @t") for form in TIERED), "the engine computes the sum"
    tables.agree("ANALYZE @t", "UPDATE @t SET n = n + 1 WHERE twice = 4 AND id < 50 RETURNING *", "DELETE FROM @t WHERE label = 'n9'")
    tables.agree("UPDATE @t AS a SET n = b.twice FROM @t AS b WHERE b.id = a.id + 1 AND a.id = 30 RETURNING old.twice, new.twice, b.label")
    assert tables.agree("UPDATE @t SET n = 500 WHERE id = 1") == "23514"
    tables.agree(f"INSERT INTO @t AS u (id, ts, n) VALUES (3, {OLD}, 9) ON CONFLICT (id, ts) DO UPDATE SET n = u.twice + excluded.twice RETURNING *")
    tables.cool()
    tables.agree(*READS, "GRANT SELECT (twice) ON @t TO guest")
    with bare.connect(options="-c role=guest -c search_path=public") as guest:
        assert tables.agree("SELECT sum(twice) FROM @t", db=guest) != "42501"
        assert tables.agree("SELECT sum(twice), max(label) FROM @t", db=guest) == "42501"

    server = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    bare.pg.tool("pg_dump", *server, "-Fc", "-f", str(bare.pg.data / "all.dump"), bare.pg.dbname)
    bare.pg.tool("createdb", *server, "-T", "template0", "restored")
    bare.pg.tool("pg_restore", *server, "--exit-on-error", "-d", "restored", str(bare.pg.data / "all.dump"))
    kinds = "SELECT attname, attgenerated FROM pg_attribute WHERE attrelid = '@t'::regclass AND attgenerated <> '' ORDER BY 1"
    with bare.connect(dbname="restored", options="-c search_path=public") as restored:
        assert tables.agree(kinds, ALL, db=restored) == tables.agree(ALL)
        assert restored.execute("SELECT count(*) FROM coldfront.tiered_views").fetchone() == (2,)
    for form in TIERED:
        db.execute(f"CALL coldfront.untier_table('{tables.names[form]}')")
    tables.agree(kinds, ALL)


@pytest.mark.slow
def test_a_virtual_column_changes_no_data_file(bare, db):
    rows = f"INSERT INTO @t SELECT i, CASE WHEN i > 90 THEN {NEW} ELSE {OLD} END, i FROM generate_series(1, 100) AS i"
    tables, before = Forms(bare, db, TIERED, "id int, ts date NOT NULL, n int", rows), data_files(bare)
    # Only a cold row violates these.
    assert tables.agree("ALTER TABLE @t ADD g int GENERATED ALWAYS AS (nullif(n, 5)) NOT NULL") == "23502"
    assert tables.agree("ALTER TABLE @t ADD g int GENERATED ALWAYS AS (n - 2) CHECK (g >= 0)") == "23514"
    for change in (
        "ADD g int GENERATED ALWAYS AS (n * 3)",
        "ADD place oid GENERATED ALWAYS AS (nullif(tableoid, tableoid)) VIRTUAL, ADD plain int",
        "RENAME g TO h",
        "ALTER h SET EXPRESSION AS (100 / (n - 200))",
        "ALTER h TYPE numeric(9, 2)",
        "ALTER h SET NOT NULL",
        "RENAME n TO m",
        "DROP plain, ADD plain int GENERATED ALWAYS AS (-m)",
        "DROP h, ADD h text",
        "DROP place",
    ):
        assert tables.agree(f"ALTER TABLE @t {change}") == -1
        tables.agree(ALL)
    assert data_files(bare) == before
    assert all(list(tables.lake(form)[0]) == ["id", "ts", "m", "h"] for form in TIERED)
    tables.agree("ALTER TABLE @t ALTER h TYPE int USING id, ADD late int GENERATED ALWAYS AS (id + 1)", "UPDATE @t SET m = 0 WHERE late = 3")
    tables.cool()
    tables.agree(ALL, "ALTER TABLE @t ADD CHECK (late > 0)", "DROP TABLE @t")


def test_partitions_that_are_tiered_by_rows(bare, db):
    tables = Forms(bare, db, ["by_rows_of_partitions"], COLUMNS, ROWS)
    db.execute("SET coldfront.force_plan = engine")
    assert "aggregate)" in tables.plan("by_rows_of_partitions", "SELECT sum(twice) FROM @t")
    tables.agree(*READS, "ALTER TABLE @t ADD late int GENERATED ALWAYS AS (-n)", ALL)


def test_what_needs_stored_values(db):
    db.execute("CREATE TABLE timed (at date, day date GENERATED ALWAYS AS (at + 1))")
    assert "virtual" in fails(db, "CALL coldfront.tier_table('timed', 'day', '30 days')", "0A000").diag.message_detail
    db.execute("CREATE TABLE shared (n int, a int GENERATED ALWAYS AS (n)) USING iceberg; ALTER TABLE shared ADD b int GENERATED ALWAYS AS (n)")
    assert db.execute("SELECT count(*) FROM pg_attribute WHERE attrelid = 'shared'::regclass AND attgenerated = 's'").fetchone() == (2,)
