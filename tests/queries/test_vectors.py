"""Vector search on cold rows: exact search, indexes, and what happens to an index when its table changes."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator

import psycopg
import pyarrow
import pytest
from archive import Archiver, tier_by_years
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import Running, fails, waits_for
from pyarrow import parquet
from warehouse import files, maintain, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

DIMENSIONS, ROWS = 256, 3200
# Eight groups, each of which is a little larger than the smallest row group of an index.
SOURCE = f"""
SELECT setseed(0.5);
CREATE TABLE source AS
SELECT id, timestamptz '2020-01-01' + (id * 37 % 1400) * interval '1 day' AS at, id % 101 AS tag,
       ARRAY(SELECT (CASE WHEN d % 8 = id % 8 THEN 1 ELSE 0 END + random() / 2) * (1 + id % 3)
               FROM generate_series(1, {DIMENSIONS}) AS d)::vector({DIMENSIONS}) AS e
  FROM generate_series(1, {ROWS}) AS id;
INSERT INTO source SELECT id, '2020-06-01', 5, NULL FROM generate_series(-20, -1) AS id;
INSERT INTO source VALUES (0, '2020-06-01', 0, array_fill(0, ARRAY[{DIMENSIONS}]));
CREATE TABLE tags AS SELECT tag, 'tag ' || tag AS label FROM generate_series(0, 100) AS tag
"""
COLUMNS = f"id integer, at timestamptz NOT NULL, tag integer, e vector({DIMENSIONS})"
QUERY = "[" + ",".join(str(1.25 if d % 8 == 3 else 0.25) for d in range(1, DIMENSIONS + 1)) + "]"
NEAREST = "SELECT id FROM {t} ORDER BY e <=> '{q}' LIMIT 10"
SEARCHES = [
    NEAREST,
    "SELECT id, e <-> '{q}' AS distance FROM {t} ORDER BY distance LIMIT 5 OFFSET 3",
    "SELECT * FROM {t} ORDER BY '{q}' <#> e, id LIMIT 4",
    "SELECT id FROM {t} WHERE tag < 50 ORDER BY cosine_distance(e, '{q}') LIMIT 3",
    "SELECT id FROM {t} WHERE e <-> '{q}' < 2.4 ORDER BY e <-> '{q}' LIMIT 5",
    "SELECT id FROM {t} WHERE -(e <#> '{q}') * 2 - 1 >= 3 ORDER BY e <#> '{q}' LIMIT 5",
    "SELECT id, e <=> (SELECT e FROM {t} WHERE id = 11) FROM {t} WHERE id <> 11 ORDER BY 2 LIMIT 5",
    "SELECT id, label FROM {t} JOIN tags USING (tag) WHERE label LIKE 'tag 1%' ORDER BY e <=> '{q}' LIMIT 3",
    "WITH near AS MATERIALIZED (" + NEAREST + ") SELECT count(*), sum(id) FROM near",
    "SELECT * FROM search_{t}('{q}', 6)",
]
EXACT_SEARCHES = [
    "SELECT id FROM {t} WHERE e <-> '{q}' < 2.3 ORDER BY e <-> '{q}' LIMIT 100",
    "SELECT id FROM {t} ORDER BY e <-> '{q}' DESC NULLS LAST LIMIT 3",
    "SELECT id FROM {t} WHERE id < 3 ORDER BY e <=> '{q}', id LIMIT 30",
    "SELECT id FROM {t} ORDER BY e <=> NULL, id LIMIT 3",
    "SELECT id FROM {t} WHERE 1 - (e <=> '{q}') > 0.972 ORDER BY e <=> '{q}' LIMIT 100",
    "SELECT id FROM {t} WHERE e <=> '{q}' > 0.03 ORDER BY e <=> '{q}' LIMIT 3",
    "SELECT id FROM {t} WHERE initcap(tag::text) = '7' ORDER BY e <=> '{q}' LIMIT 20",
    "SELECT a.id, b.id FROM {t} AS a JOIN {t} AS b ON b.id = a.id + 1 ORDER BY a.e <=> '{q}' LIMIT 3",
    "SELECT s.id, n.id FROM source AS s, LATERAL (SELECT id FROM {t} ORDER BY e <-> s.e LIMIT 2) AS n WHERE s.id IN (1, 2) ORDER BY 1, 2",
    "SELECT id FROM {t} ORDER BY e <=> '{q}' LIMIT 0",
]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    settings = {"coldfront.drain_ms": "0", "coldfront.engine_memory_limit_mb": "128"}
    with Bare(SCRATCH / f"vectors-{os.getpid()}", fsync="off", **settings) as made:
        with made.connect() as db:
            db.execute("CREATE EXTENSION vector")
            db.execute(SOURCE)
            add_function(db, "source")
        yield made


@pytest.fixture
def db(bare: Bare) -> Iterator[psycopg.Connection]:
    with bare.connect() as connection:
        yield connection


def add_function(db: psycopg.Connection, table: str) -> None:
    body = f"SELECT id FROM {table} ORDER BY e <=> query LIMIT n"
    db.execute(f"CREATE FUNCTION search_{table}(query vector, n integer) RETURNS SETOF integer LANGUAGE sql STABLE AS '{body}'")


def train(db: psycopg.Connection, table: str, column: str = "e") -> None:
    db.execute("INSERT INTO coldfront.vector_config VALUES ('public', %s, %s, 12, 3) ON CONFLICT DO NOTHING", [table, column])
    db.execute("CALL coldfront.vector_train('public', %s, %s, p_sample => 400, p_iterations => 3)", [table, column])


def trained(db: psycopg.Connection, table: str) -> None:
    db.execute(f"CREATE TABLE {table} ({COLUMNS}) USING iceberg; INSERT INTO {table} TABLE source")
    train(db, table)


def status(db: psycopg.Connection, table: str) -> dict:
    db.execute("CALL coldfront.vector_status('public', %s)", [table])
    return db.execute("SELECT to_jsonb(s) FROM cf_vector_status AS s").fetchone()[0]


def plan(db: psycopg.Connection, sql: str, table: str) -> str:
    return "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, VERBOSE, COSTS OFF) " + sql.format(t=table, q=QUERY)))


def probed(db: psycopg.Connection, sql: str, table: str) -> int | None:
    """The number of clusters that a search in the engine has probed, or None if it was exact."""
    text = plan(db, sql, table)
    assert "Engine SQL" in text and "ORDER BY coldfront_" in text and "Engine Fallback" not in text, text
    found = re.search(r"Engine Clusters Probed: (\d+)", text)
    return found and int(found[1])


def assert_like_heap(db: psycopg.Connection, sql: str, table: str, heap: str = "source") -> None:
    assert db.execute(sql.format(t=table, q=QUERY)).fetchall() == db.execute(sql.format(t=heap, q=QUERY)).fetchall(), sql


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["decoupled", "tiered"])
def test_searches_are_exact_until_an_index_is_trained(bare, db, kind, tmp_path):
    if kind == "tiered":
        tier_by_years(db, Archiver(bare, tmp_path), "public.tiered", COLUMNS, "at", "TABLE source", range(2020, 2024), "2022-01-01")
    else:
        db.execute(f"CREATE TABLE decoupled ({COLUMNS}) USING iceberg; INSERT INTO decoupled TABLE source; SELECT coldfront.drain('decoupled')")
    add_function(db, kind)
    db.execute(f"CREATE ROLE reads_{kind}; GRANT SELECT ON {kind}, source, tags TO reads_{kind}")
    db.execute("INSERT INTO coldfront.vector_config VALUES ('public', %s, 'e', 12, 3)", [kind])
    for is_trained in False, True:
        db.execute(f"SET ROLE reads_{kind}")
        for sql in SEARCHES + EXACT_SEARCHES:
            assert_like_heap(db, sql, kind)
        assert [sql for sql in SEARCHES if (probed(db, sql, kind) is not None) != is_trained] == []
        assert "dimensions" in str(fails(db, f"SELECT id FROM {kind} ORDER BY e <=> '[1,2]' LIMIT 1", "22000"))
        fails(db, f"SELECT id FROM {kind} ORDER BY e <=> (SELECT e FROM source) LIMIT 1", "21000")
        fails(db, f"CALL coldfront.vector_train('public', '{kind}', 'e')", "42501")
        fails(db, "TABLE coldfront.vector_centroids", "42501")
        db.execute("RESET ROLE")
        if not is_trained:
            train(db, kind)
    assert_like_heap(db, "SELECT * FROM {t} ORDER BY id", kind)
    if kind == "tiered":
        db.execute("CREATE INDEX ON _tiered USING ivfflat (e vector_cosine_ops) WITH (lists = 2); SET enable_seqscan = off; SET ivfflat.probes = 1")
        assert "Index Scan using" in plan(db, NEAREST, kind) and probed(db, NEAREST, kind) == 3
        # The archiver assigns the rows of a partition that becomes cold.
        before = status(db, kind)
        db.execute("UPDATE coldfront.partition_config SET hot_period = hot_period - interval '1 year' WHERE table_name = 'tiered'")
        Archiver(bare, tmp_path).run("public.tiered")
        after = status(db, kind)
        assert after["rows_total"] > before["rows_total"] and after["rows_unassigned"] == before["rows_unassigned"] == 1


@pytest.mark.slow
def test_a_search_reads_few_clusters_and_more_if_it_needs_them(db):
    trained(db, "probes")
    found = status(db, "probes")
    assert (found["prunes"], found["generation"], found["rows_total"], found["rows_unassigned"]) == (True, 1, ROWS + 21, 1)
    (centroids,) = db.execute("SELECT count(*) FROM coldfront.vector_centroids WHERE table_name = 'probes'").fetchone()
    assert found["clusters_occupied"] == found["clusters"] == centroids
    assert 0.1 < found["probe_fraction"] < 0.7 and found["advice"] is None
    assert probed(db, NEAREST, "probes") == 3
    # Rows of another group are found although they are in none of the nearest clusters.
    for sql in "SELECT id FROM {t} WHERE id % 8 = 6 AND tag = 5 ORDER BY e <=> '{q}' LIMIT 4", NEAREST.replace("LIMIT 10", f"LIMIT {ROWS}"):
        assert_like_heap(db, sql, "probes")
    db.execute("SET coldfront.vector_nprobe = 1")
    assert probed(db, NEAREST, "probes") == 1 and probed(db, NEAREST.replace("LIMIT 10", "LIMIT 1000"), "probes") in (2, 4, 8)
    # The rows within this distance are in all clusters.
    within = "SELECT count(*) FROM (SELECT FROM {t} WHERE e <-> '{q}' < 9 ORDER BY e <-> '{q}' LIMIT 400) AS near"
    assert db.execute(within.format(t="probes", q=QUERY)).fetchone() == (400,)
    # The search is approximate: the longest vector points elsewhere, and only an exact search finds it.
    db.execute("INSERT INTO probes SELECT 9999, at, tag, e * array_fill(100, ARRAY[vector_dims(e)])::vector FROM source WHERE id = 6")
    largest = f"SELECT id FROM probes ORDER BY e <#> '{QUERY}' LIMIT 1"
    assert db.execute(largest).fetchone() == (9999,), "undrained rows are always read"
    db.execute("SELECT coldfront.drain('probes')")
    assert db.execute(largest).fetchone() != (9999,)
    db.execute("SET coldfront.vector_probe = off")
    assert db.execute(largest).fetchone() == (9999,) and probed(db, NEAREST, "probes") is None
    db.execute("RESET coldfront.vector_probe; RESET coldfront.vector_nprobe; SET plan_cache_mode = force_generic_plan")
    db.execute("PREPARE near(vector, bigint) AS SELECT id FROM probes ORDER BY e <=> $1 LIMIT $2")
    assert probed(db, "EXECUTE near('{q}', 3)", "") == 3 and probed(db, "EXECUTE near('{q}', NULL)", "") is None
    for row in 1, 2:
        (vector,) = db.execute("SELECT e FROM source WHERE id = %s", [row]).fetchone()
        assert db.execute(f"EXECUTE near('{vector}', 1)").fetchone() == (row,)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_writes_keep_the_index_current(bare, db, path, tmp_path):
    table, twin = f"written_{path}", f"twin_{path}"
    trained(db, table)
    db.execute(f"SELECT coldfront.set_write_path('public', '{table}', '{path}'); CREATE TABLE {twin} AS TABLE source")
    for change in (
        "UPDATE {t} SET e = '{q}' WHERE id = 6",
        "UPDATE {t} SET tag = -1 WHERE id % 16 = 3",
        "DELETE FROM {t} WHERE id % 16 = 11",
        "MERGE INTO {t} AS t USING source AS s ON t.id = s.id + 5000 WHEN NOT MATCHED AND s.id % 4 = 3"
        " THEN INSERT VALUES (s.id + 5000, s.at, s.tag, s.e + '{q}')",
    ):
        with db.transaction():
            assert db.execute(change.format(t=table, q=QUERY)).rowcount == db.execute(change.format(t=twin, q=QUERY)).rowcount
            assert_like_heap(db, NEAREST, table, twin)
    Compactor(bare, tmp_path).compact(f"public.{table}", "--min-input-files", "2")
    maintain(bare.pg, db, f"public.{table}")
    found = status(db, table)
    assert found["rows_unassigned"] == 1 and found["probe_fraction"] < 0.7 and probed(db, NEAREST, table) == 3
    assert_like_heap(db, NEAREST, table, twin)
    assert_like_heap(db, "SELECT * FROM {t} ORDER BY id", table, twin)


@pytest.mark.slow
def test_rows_that_exceed_the_writer_s_memory_are_sorted_as_a_whole(bare, db):
    rows = "SELECT id, tag % 2 AS part, repeat(md5(id::text), 200) AS note, (e::real[])[1:8] AS e FROM source"
    db.execute(f"CREATE TABLE wide USING iceberg WITH (partition_by = 'part') AS {rows}; SELECT coldfront.drain('wide')")
    before = bare.files()
    train(db, "wide")
    written = [name for name in bare.files() - before if name.endswith(".parquet") and "centroids" not in name]
    clusters = [parquet.ParquetFile(bare.warehouse / name).read()["_cf_vec_list_e"].to_pylist() for name in written]
    assert len(clusters) == 2 and all(ids == sorted(ids, key=lambda id: (id is None, id)) for ids in clusters)
    assert db.execute("TABLE wide ORDER BY id").fetchall() == db.execute(f"{rows} ORDER BY id").fetchall()


@pytest.mark.slow
def test_training_is_transactional_and_overtakes_no_writer(bare, db):
    trained(db, "again")
    (first,) = db.execute("SELECT snapshot_id FROM coldfront.snapshots('again') WHERE is_current").fetchone()
    before = bare.files()
    with db.transaction(force_rollback=True):
        train(db, "again")
        assert probed(db, NEAREST, "again") == 3
    assert status(db, "again")["generation"] == 1 and bare.files() == before
    with bare.connect(autocommit=False) as updater, bare.connect(autocommit=False) as loader, bare.connect(autocommit=False) as reader:
        reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM again")
        updater.execute("UPDATE again SET tag = -7 WHERE id = 7")
        training = Running(bare.connect(), "CALL coldfront.vector_train('public', 'again', 'e', 6, 100, 2)")
        waits_for(db, training.pid, "Lock")
        updater.commit()
        training.works()
        assert_like_heap(reader, NEAREST, "again")
        # These files are written with one generation and committed after the next.
        loader.execute("SET coldfront.bulk_rows = 100; INSERT INTO again SELECT id + 5000, at, tag, e + e FROM source WHERE id % 8 = 3")
        train(db, "again")
        loader.commit()
    assert db.execute("SELECT count(*), count(*) FILTER (WHERE tag = -7) FROM again").fetchone() == (ROWS + 21 + ROWS // 8, 1)
    assert db.execute(f"SELECT id > 5000 FROM again ORDER BY e <#> '{QUERY}' LIMIT 1").fetchone() == (True,)
    db.execute("SELECT coldfront.rollback_table('again', %s)", [first])
    found = status(db, "again")
    assert (found["generation"], found["nlist"], found["rows_unassigned"]) == (3, 6, ROWS + 1) and "unassigned" in found["advice"]
    assert_like_heap(db, NEAREST, "again")


@pytest.mark.slow
def test_an_index_follows_its_column_and_its_table(bare, db):
    trained(db, "old")
    names = "SELECT array_agg(r ->> 'column_name') FROM coldfront.query('DESCRIBE ice.public.old') AS r"
    configured = "SELECT array_agg(column_name::text) FROM coldfront.vector_config WHERE table_name = t.table_name"
    entry = f"SELECT vec_columns, ({configured}) FROM coldfront.tiered_views AS t WHERE table_name = 'new'"
    db.execute("ALTER TABLE old RENAME e TO v; ALTER TABLE old RENAME TO new; ALTER TABLE new ADD w vector(2) DEFAULT '[1,2]'")
    # Raw SQL does not see the new column until the data files have its default.
    assert db.execute(names).fetchone()[0] == ["id", "at", "tag", "v", "_cf_vec_list_v"]
    db.execute("DROP TABLE new")
    assert db.execute("SELECT count(*) FROM coldfront.vector_config WHERE table_name = 'new'").fetchone() == (0,)
    db.execute("SELECT coldfront.undrop_table('public', 'new')")
    assert db.execute(entry).fetchone() == (["v"], ["v"]) and probed(db, NEAREST.replace(" e ", " v "), "new") == 3
    train(db, "new", "w")
    assert db.execute("SELECT count(*) FROM new WHERE w = '[1,2]'").fetchone() == (ROWS + 21,)
    assert db.execute("SELECT column_name, prunes FROM coldfront.vector_indexes('public', 'new')").fetchall() == [("v", True), ("w", False)]
    db.execute("CALL coldfront.vector_untrain('public', 'new', 'v')")
    assert probed(db, NEAREST.replace(" e ", " v "), "new") is None
    db.execute("ALTER TABLE new DROP w")
    assert db.execute(entry).fetchone() == ([], ["v"])
    assert db.execute("SELECT count(v) FROM new").fetchone() == (ROWS + 1,)
    (uuid,) = db.execute("SELECT table_uuid FROM coldfront.tiered_views WHERE table_name = 'new'").fetchone()
    db.execute("SELECT coldfront.drop_iceberg_table('public', 'new', true)")
    assert [name for name in bare.files() if "/old" in name or uuid in name] == []


def test_training_refuses_before_it_writes(db):
    db.execute("CREATE TABLE odd (id integer, e real[], taken real[], _cf_vec_list_taken integer) USING iceberg")
    configure, call = "INSERT INTO coldfront.vector_config VALUES ('public', '{}', '{}', {}, 2)", "CALL coldfront.vector_train('public', 'odd', {})"
    for arguments, state in (("source", "e", 2), "42P01"), (("odd", "f", 2), "42703"), (("odd", "id", 2), "42804"), (("odd", "e", 1), "23514"):
        fails(db, configure.format(*arguments), state)
    assert "vector_config" in str(fails(db, call.format("'e'"), "55000"))
    db.execute(configure.format("odd", "e", 2))
    db.execute(configure.format("odd", "taken", 2))
    fails(db, call.format("'taken'"), "42701")
    fails(db, call.format("'e', p_sample => 1"), "22023")
    assert "no vector" in str(fails(db, call.format("'e'"), "55000"))
    db.execute("INSERT INTO odd (e) VALUES ('{1,2}'), ('{1,2,3}')")
    assert "dimensions" in str(fails(db, call.format("'e'"), "55000"))
    fails(db, "BEGIN ISOLATION LEVEL REPEATABLE READ; " + call.format("'e'"), "25001")


def test_columns_of_type_real_array_take_the_operands_of_pgvector(db):
    columns = '[{"name": "id", "type": "integer"}, {"name": "e", "type": "vector(3)"}]'
    db.execute("SELECT coldfront.create_iceberg_table('public', 'reals', %s)", [columns])
    db.execute("INSERT INTO reals VALUES (1, '[1,2,3]'::vector), (2, '{3,0,4}'), (3, coldfront.to_vector('[-1,0,0]')), (4, NULL)")
    for operator in "<=>", "<->", "<#>":
        expected = db.execute(f"SELECT id, e::vector {operator} '[3,1,4]' FROM (TABLE reals OFFSET 0) AS r ORDER BY 2").fetchall()
        for operand in "'[3,1,4]'", "'{3,1,4}'", "ARRAY[3,1,4]", "ARRAY[3,1,4]::real[]", "'[3,1,4]'::vector", "'[3,1,4]'::halfvec":
            sql = f"SELECT id, e {operator} {operand} FROM reals ORDER BY 2 LIMIT 9"
            assert db.execute(sql).fetchall() == expected and probed(db, sql.replace("{3,1,4}", "{{3,1,4}}"), "") is None
        for value in "[3,1,4]", [3.0, 1.0, 4.0]:
            assert db.execute(f"SELECT id, e {operator} %s FROM reals ORDER BY 2 LIMIT 9", [value]).fetchall() == expected
    for operand, state in ("'[1,2]'", "22000"), ("ARRAY[1,NULL,2]", "22004"), ("'[1,x,2]'", "22P02"):
        fails(db, f"SELECT id FROM reals ORDER BY e <=> {operand} LIMIT 1", state)


def test_adoption_hides_the_clusters_of_another_program(bare, db):
    vectors = pyarrow.list_(pyarrow.float32())
    schema = pyarrow.schema([("_cf_vec_list_e", pyarrow.int32()), ("id", pyarrow.int32()), ("e", vectors)])
    rows = [{"_cf_vec_list_e": n, "id": n, "e": [1, n]} for n in range(4)]
    db.execute("CREATE TABLE namespace_maker (id integer) USING iceberg")
    with sql_catalog(bare.pg, warehouse=f"file://{bare.warehouse}") as catalog:
        catalog.create_table("public.theirs", schema).append(pyarrow.Table.from_pylist(rows, schema))
        subprocess.run(["chown", "-R", f"--reference={bare.pg.data}", bare.warehouse], check=True)
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'theirs', p_writable => true)")
        assert db.execute("SELECT * FROM theirs WHERE id = 1").fetchall() == [(1, [1, 1])]
        assert db.execute("SELECT vec_columns FROM coldfront.tiered_views WHERE table_name = 'theirs'").fetchone() == (["e"],)

        def clusters() -> dict[int, int | None]:
            return {row["id"]: row["_cf_vec_list_e"] for row in catalog.load_table("public.theirs").scan().to_arrow().to_pylist()}

        db.execute("UPDATE theirs SET e = '{-1,0}' WHERE id = 1; UPDATE theirs SET id = 20 WHERE id = 2")
        assert clusters() == {0: 0, 1: None, 20: None, 3: 3}
        train(db, "theirs")
        nearest = "SELECT centroid_id FROM coldfront.vector_centroids WHERE table_name = 'theirs' ORDER BY centroid <=> t.e LIMIT 1"
        assert clusters() == dict(db.execute(f"SELECT t.id, ({nearest}) FROM theirs AS t").fetchall())
    db.execute("SELECT coldfront.release_iceberg_table('public', 'theirs'), coldfront.adopt_iceberg_table('public', 'theirs')")
    assert db.execute("SELECT count(*) FROM coldfront.vector_config WHERE table_name = 'theirs'").fetchone() == (0,)
    fails(db, "CALL coldfront.vector_train('public', 'theirs', 'e')", "25006")


@pytest.mark.slow
def test_an_index_moves_with_its_warehouse_and_its_loss_costs_only_time(bare):
    old, new = bare.pg.dir / "old", bare.pg.dir / "new"
    with bare.connect() as db:
        db.execute("CREATE DATABASE moved")
    with bare.connect(dbname="moved", options=f"-csearch_path=public -ccoldfront.warehouse={old}") as db:
        db.execute(f"CREATE EXTENSION coldfront; CREATE EXTENSION vector; {SOURCE}")
        trained(db, "docs")
    old.rename(new)
    (centroids,) = [path for path in files(new) if "centroids" in path.name]
    content = centroids.read_bytes()
    with bare.connect(dbname="moved", options=f"-csearch_path=public -ccoldfront.warehouse={new}") as db:
        db.execute("SELECT coldfront.relocate_warehouse(%s)", [str(old)])
        centroids.rename(new / "aside")
        assert probed(db, NEAREST, "docs") is None and "missing" in status(db, "docs")["advice"]
        db.execute(f"INSERT INTO docs VALUES (9999, now(), 0, '{QUERY}'); SELECT coldfront.drain('docs')")
        (new / "aside").rename(centroids)
        assert centroids.read_bytes() == content and probed(db, NEAREST, "docs") == 3
        assert db.execute(NEAREST.format(t="docs", q=QUERY)).fetchone() == (9999,)


def test_an_index_in_a_rest_catalog(stack):
    with stack.connect() as db:
        db.execute("CREATE TABLE public.rest_vectors USING iceberg AS SELECT n AS id, ARRAY[cos(n), sin(n)]::real[] AS e FROM generate_series(1, 60) AS n")
        for _ in range(2):
            train(db, "rest_vectors")
        sql = "SELECT id FROM rest_vectors ORDER BY e <=> '[1,0]' LIMIT 2"
        assert db.execute(sql).fetchall() == [(44,), (25,)] and probed(db, sql, "") == 3
        db.execute("CALL coldfront.vector_untrain('public', 'rest_vectors', 'e'); INSERT INTO rest_vectors VALUES (0, '{1,0}')")
        assert db.execute(sql).fetchall() == [(0,), (44,)] and probed(db, sql, "") is None
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'rest_vectors', true)")
