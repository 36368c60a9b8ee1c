"""OR, several indexes and GIN indexes find cold rows without a scan, and give the answers of a heap."""

import os
import random

import pytest
from cold_indexes import DAMAGES, damage, files, prewarm, status, usage
from conftest import SCRATCH
from orders import TIERED, Shop
from recovery import run_program

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FORMS = [*TIERED, "iceberg"]
COLUMNS = "id int, ts date NOT NULL, a int, b int, state text, props jsonb, tags text[], amounts numeric[], body text, pairs hstore"
ROWS = """SELECT i, CASE WHEN i % 10 = 0 THEN date '2090-01-01' ELSE '2020-01-01' END + i / 40, i % 13, i % 17, CASE WHEN i % 900 = 1 THEN 'open' END,
                 jsonb_build_object('user', i % 700, 'kind', i % 2, 'k' || i % 800, true),
                 CASE i % 1000 WHEN 1 THEN '{{}}' WHEN 2 THEN NULL WHEN 3 THEN '{{NULL}}' ELSE ARRAY['all', 't' || i % 600, 'u' || i % 7] END,
                 ARRAY[round(i % 500, i % 3)], 'common w' || i % 650 || ' v' || i % 3 || ' ' || left(md5(i::text), 8), hstore('h', (i % 750)::text)
            FROM generate_series({}, {}) AS i"""
INDEXES = {
    "by_id": "(id)",
    "by_time": "(ts)",
    "by_a": "(a)",
    "by_b": "(b)",
    "open": "(b) WHERE state = 'open'",
    "by_props": "USING gin (props)",
    "by_lists": "USING gin (tags, amounts)",
    "by_words": "USING gin (to_tsvector('simple', body))",
    "by_trigrams": "USING gin (body gin_trgm_ops)",
    "by_pairs": "USING gin (pairs)",
}
WORDS = "to_tsvector('simple', body) @@ to_tsquery('simple', '{}')"
SELECTIVE = [
    "id = 7 OR ts = '2020-02-01'",
    "id = 7 OR id = 8 OR id BETWEEN 5 AND 11 OR id = NULL",
    "id = 7 OR state = 'open'",
    "a = 3 AND b = 4",
    "id = 7 OR (a = 3 AND b = 4) OR tags @> '{t5}'",
    """props @> '{"user": 77, "kind": 1}'""",
    "props ?| '{k1,k2}'",
    "props @@ '$.user == 79'",
    "tags @> '{all,t5,u5}'",
    "'{t5}' <@ tags",
    "tags <@ '{t5}'",
    "tags = '{}'",
    "tags = '{NULL}'",
    "amounts && '{7.000}'",
    WORDS.format("common & w77"),
    WORDS.format("w77 & !v1"),
    WORDS.format("w77 <-> v1"),
    WORDS.format("w64:* & v2"),
    "body ILIKE '%C4CA4238%'",
    "body LIKE ANY ('{%c4ca42%,%c81e72%,NULL}')",
    "body %> 'c4ca4239'",
    "pairs @> 'h => 77'",
]


def create(shop, schema, form, indexes=INDEXES):
    clause = {"by_partitions": "PARTITION BY RANGE (ts)", "iceberg": "USING iceberg"}.get(form, "")
    with shop.connect() as db:
        db.execute(f"CREATE SCHEMA {schema}; SET search_path = {schema}; CREATE TABLE notes ({COLUMNS}) {clause}")
        db.execute(f"GRANT USAGE ON SCHEMA {schema} TO shop; GRANT ALL ON notes TO shop")
        if form == "by_partitions":
            db.execute("CREATE TABLE old PARTITION OF notes FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
            db.execute("CREATE TABLE new PARTITION OF notes FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')")
        db.execute(f"INSERT INTO notes {ROWS.format(1, 8000)}")
        for name in indexes:
            db.execute(f"CREATE INDEX {name} ON notes {INDEXES[name]}")
        if form in TIERED:
            db.execute(f"CALL coldfront.tier_table('notes', time_column => 'ts', hot_period => '90 days', method => '{form.removeprefix('by_')}')")
            run_program(shop.pg, "archiver", "run", "--table", f"{schema}.notes")
        elif form == "iceberg":
            db.execute("SELECT coldfront.drain('notes')")
        db.execute("ANALYZE notes")
        for name in indexes:
            prewarm(db, name)


@pytest.fixture(scope="module")
def shop():
    with Shop(SCRATCH / f"bitmaps-{os.getpid()}") as shop:
        with shop.connect() as db:
            db.execute("CREATE ROLE shop; CREATE EXTENSION pg_trgm SCHEMA pg_catalog; CREATE EXTENSION hstore SCHEMA pg_catalog")
        # The oracle has no indexes, so that it does not rely on the operator classes.
        create(shop, "heap", "heap", [])
        create(shop, "iceberg", "iceberg")
        yield shop


@pytest.fixture(params=FORMS)
def form(shop, request):
    """A tiered table takes long to load, so it is created for the first case that needs it."""
    with shop.connect() as db:
        if db.execute("SELECT to_regnamespace(%s) IS NULL", [request.param]).fetchone()[0]:
            create(shop, request.param, request.param)
    return request.param


@pytest.mark.slow
def test_a_selective_condition_fetches_few_rows(shop, form):
    with shop.session(form) as db:
        for condition in SELECTIVE:
            query = f"SELECT * FROM notes WHERE {condition}"
            assert shop.compare(form, query).queries == 0, condition
            counts = usage(db, query)
            assert 0 < counts["Rows From Copies"] + counts["Rows From Pages"] <= len(db.execute(query).fetchall()) + 15, condition


@pytest.mark.slow(keep=["by_rows", "iceberg"])
def test_top_n_queries_joins_and_writes_use_bitmaps(shop, form):
    for statement in [
        f"SELECT id FROM notes WHERE {WORDS.format('w77')} ORDER BY ts DESC, id LIMIT 9",
        f"SELECT id FROM notes WHERE {WORDS.format('c4ca4238')} ORDER BY id DESC LIMIT 1",
        "SELECT count(*) FROM notes WHERE tags && '{t1,t2}'",
        "SELECT i, id FROM generate_series(1, 3) AS i JOIN notes ON tags @> ARRAY['t' || i]",
        "UPDATE notes SET a = 0 WHERE id = 7 OR tags @> '{t5}' RETURNING id",
        "DELETE FROM notes WHERE props ? 'k9' RETURNING id",
    ]:
        assert shop.compare(form, statement, "DELETE FROM notes WHERE id IN (5, 77)").queries == 0, statement


@pytest.mark.parametrize(
    "condition", ["tags @> $1::text[]", "body LIKE '%' || btrim($1, '{}') || '%'", WORDS.replace("'{}'", "'!' || btrim($1, '{}') || 'w1'")]
)
def test_an_operand_that_needs_all_rows_is_left_to_a_scan(shop, condition):
    prepare = f"SET plan_cache_mode = force_generic_plan; PREPARE search (text) AS SELECT id FROM notes WHERE {condition}"
    assert shop.compare("iceberg", "EXECUTE search ('{}')", prepare).queries == 1
    assert shop.compare("iceberg", "EXECUTE search (NULL)", prepare).queries == 0


@pytest.mark.slow
def test_damaged_files_change_no_answer(shop):
    for how in DAMAGES:
        shop.pg.stop()
        assert damage(sorted(files(shop.pg, "*.run")), how, random.Random(1))
        shop.pg.start()
        with shop.connect() as db:
            # This waits for the engine, whose counters the comparison reads.
            db.execute("SELECT count(*) FROM iceberg.notes")
        shop.compare("iceberg", "SELECT * FROM notes WHERE id = 7 OR tags @> '{all,t5}'")


def test_only_the_files_that_an_index_lacks_are_scanned(shop):
    """The second file has a deleted row whose keys cannot be computed, so it stays uncovered until the next drain."""
    with shop.connect() as db:
        db.execute("CREATE TABLE texts (id int, words text) USING iceberg")
        for rows in "SELECT i, 'w' || i FROM generate_series(1, 5000) AS i", "VALUES (0, ''''), (-1, 'w7'), (-2, 'w8')":
            db.execute(f"INSERT INTO texts {rows}")
            db.execute("SELECT coldfront.drain('texts')")
        db.execute("DELETE FROM texts WHERE id = 0")
        db.execute("CREATE FUNCTION parsed(text) RETURNS tsvector IMMUTABLE RETURN $1::tsvector; CREATE INDEX ON texts USING gin (parsed(words))")
        query = "SELECT id FROM texts WHERE parsed(words) @@ 'w7'"
        assert usage(db, query)["Uncovered Files"] == 1
        with shop.counting() as work:
            assert sorted(db.execute(query)) == [(-1,), (7,)]
        assert work.rows <= 3


def test_a_costly_expression_is_computed_only_if_the_operator_class_asks_for_a_recheck(shop):
    with shop.connect() as db:
        db.execute("""CREATE FUNCTION noisy(t text) RETURNS tsvector IMMUTABLE LANGUAGE plpgsql SET search_path = '' AS
                      $$BEGIN RAISE NOTICE 'parsed'; RETURN to_tsvector('simple', t); END$$""")
        db.execute("CREATE TABLE docs USING iceberg AS SELECT 'w' || i % 500 || ' all' AS body FROM generate_series(1, 5000) AS i")
        db.execute("SELECT coldfront.drain('docs')")
        db.execute("CREATE INDEX ON docs USING gin (noisy(body)); INSERT INTO docs VALUES ('all w7'), ('other')")
        calls = []
        db.add_notice_handler(calls.append)
        for search, rows, is_rechecked in ("w7 & all", 11, False), ("w7 | w8", 21, False), ("all <-> w7", 1, True):
            calls.clear()
            assert len(db.execute(f"SELECT FROM docs WHERE noisy(body) @@ '{search}'").fetchall()) == rows
            assert (len(calls) >= 10) == is_rechecked


def test_the_cold_part_survives_the_shrinking_of_a_drained_index(shop):
    with shop.connect() as db:
        db.execute("CREATE TABLE logs (line text) USING iceberg; CREATE INDEX by_line ON logs USING gin (line gin_trgm_ops)")
        for batch in range(20):
            db.execute(f"INSERT INTO logs SELECT md5(i || '.{batch}') FROM generate_series(1, 200) AS i")
        db.execute("SELECT coldfront.drain('logs')")
        db.execute("VACUUM logs")
        prewarm(db, "by_line")
        before = db.execute("SELECT pg_relation_size('by_line')").fetchone()
        db.execute("SELECT coldfront._return_unused_space('logs'::regclass)")
        assert db.execute("SELECT pg_relation_size('by_line')").fetchone() < before
        assert status(db, "by_line").state == "ready"


def test_a_scan_filters_by_containment_although_the_engine_cannot_read_every_value(shop):
    rows = """SELECT i AS id, jsonb_build_object('n', i) AS props, ARRAY[i]::text[] AS tags FROM generate_series(1, 3000) AS i
              UNION ALL VALUES (0, '{"n": 7.0, "big": 1e400}'::jsonb, '{{7,8},{9,NULL}}'::text[]), (-1, NULL, NULL), (-2, '[]', '[2:2]={7}')"""
    with shop.connect() as db:
        for form in "heap", "iceberg":
            db.execute(f"CREATE TABLE {form}.odd USING {form} AS {rows}; GRANT ALL ON {form}.odd TO shop")
        db.execute("SELECT coldfront.drain('iceberg.odd')")
    for condition in "tags @> '{7}'", "tags && '{9}' OR id = -1", """props @> '{"n": 7}'""", "NOT props ?| '{n}'":
        assert shop.compare("iceberg", f"DELETE FROM odd WHERE {condition} RETURNING id").rows < 10, condition


@pytest.mark.slow
def test_a_gin_index_is_smaller_than_on_a_heap(shop):
    with shop.connect() as db, db.transaction(force_rollback=True):
        for name in "by_props", "by_words", "by_trigrams":
            db.execute(f"CREATE INDEX {name} ON heap.notes {INDEXES[name]}")
            prewarm(db, f"iceberg.{name}")
            assert 0 < status(db, f"iceberg.{name}").bytes < db.execute(f"SELECT pg_relation_size('heap.{name}') / 2").fetchone()[0]


@pytest.mark.parametrize("clause", ["", "PARTITION BY RANGE (ts)"])
def test_the_dry_run_names_the_indexes_that_would_not_cover_cold_rows(shop, clause):
    with shop.connect() as db, db.transaction(force_rollback=True):
        db.execute(f"CREATE TABLE visits (ts date NOT NULL, tags text[], stay daterange) {clause}")
        db.execute("CREATE INDEX ON visits (ts); CREATE INDEX ON visits USING gin (tags); CREATE INDEX by_stay ON visits USING gist (stay)")
        notices = []
        db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        db.execute("CALL coldfront.tier_table('visits', 'ts', '90 days', dry_run => true)")
        assert "coldfront: these indexes would not cover the cold rows of public.visits: public.by_stay" in notices


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("definition", ["gist (stay)", "gin (tags, price)"])
def test_check_names_such_an_index_until_it_is_accepted(shop, definition):
    findings = "SELECT problem, remedy FROM coldfront.check() WHERE problem LIKE '%cannot cover%'"
    with shop.connect() as db:
        db.execute("CREATE EXTENSION IF NOT EXISTS btree_gin")
        db.execute("CREATE TABLE IF NOT EXISTS stays (stay daterange, tags text[], price numeric(8,2)) USING iceberg")
        db.execute(f"CREATE INDEX ON stays USING {definition}")
        ((problem, remedy),) = db.execute(findings)
        assert "index stays_" in problem
        db.execute(remedy)
        assert db.execute(findings).fetchall() == []
