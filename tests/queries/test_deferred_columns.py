"""Columns that a limit or a filter only passes on are read only for the rows that remain, in every kind of table and scan."""

import os

import pytest
from archive import Archiver
from compact import Compactor
from conftest import SCRATCH
from metrics import engine_counter
from orders import Shop
from scans import counts

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

LAYOUTS = ("decoupled", "by_rows", "by_partitions")
COLUMNS = "id integer, at date NOT NULL, spend numeric(10,2), token text, doc text, props jsonb, tags text[]"
# Each of the three large columns takes about eight blocks of 256 kB. A tenth of the rows is hot.
FILL = """INSERT INTO heap.t
          SELECT i, CASE WHEN i % 10 = 0 THEN current_date ELSE date '2020-01-01' + i / 100 END, i * 7919 % 3001, md5(i::text),
                 CASE WHEN i % 7 > 0 THEN noise END, jsonb_build_object('reply', noise), ARRAY[noise, NULL, 'a "b"']
          FROM generate_series(1, 3000) i,
               LATERAL (SELECT string_agg(encode(sha512(int4send(i * 16 + g)), 'hex'), '') FROM generate_series(1, 12) g) AS s (noise)"""
# A system column needs the scan Iceberg Table.
SCANS = {"planned": "*", "foreign scan": "*", "Iceberg Table": "*, tableoid > 0"}
# The rows of each result are neighbors, so that they share a page of each column.
FEW = (
    "FROM @ ORDER BY id DESC LIMIT 5",
    "FROM @ WHERE spend > 900 ORDER BY id LIMIT 3 OFFSET 2",
    "FROM @ WHERE token = md5('2001')",
    "FROM @ WHERE id = 2001",
)
OTHERS = (
    "SELECT * FROM @ ORDER BY spend, id LIMIT 200 OFFSET 30",
    "SELECT * FROM @ WHERE id > 3 ORDER BY id",
    "SELECT * FROM @ WHERE id IN (1, 14, 20, 700, 1501, 2222, 2999) OR spend = 5 ORDER BY id",
    "SELECT id, doc FROM @ WHERE id IN (1, 14, 20, 700, 1501, 2222, 2999) ORDER BY id",
    "SELECT doc, id, doc, left(doc, 3), props, props ->> 'reply' FROM @ ORDER BY spend, id LIMIT 9",
    "SELECT * FROM @ WHERE doc LIKE 'a%' ORDER BY props ->> 'reply' COLLATE \"C\" LIMIT 9",
    "SELECT *, count(*) OVER () FROM @ ORDER BY spend, id LIMIT 9",
    "SELECT a.*, b.* FROM @ a LEFT JOIN @ b ON b.id = a.id / 3 AND b.id % 2 = 0 ORDER BY a.id DESC LIMIT 30",
    "SELECT a.id, b.props FROM @ a JOIN @ b ON a.doc = b.doc WHERE a.id = 8 AND b.spend > 0",
    "SELECT * FROM (SELECT id, doc, props::text FROM @ UNION ALL SELECT -id, props::text, doc FROM @) u ORDER BY abs(id), id LIMIT 30",
    "SELECT id % 3, max(length(doc)), count(props) FROM @ WHERE spend > 100 GROUP BY 1 ORDER BY 1",
)


@pytest.fixture(scope="module")
def bare():
    with Shop(SCRATCH / f"deferred-columns-{os.getpid()}", jit="off") as bare, bare.connect() as db:
        db.execute("".join(f"CREATE SCHEMA {name};" for name in ("heap", *LAYOUTS)))
        db.execute(f"""
            CREATE TABLE heap.t ({COLUMNS}); CREATE TABLE decoupled.t ({COLUMNS}) USING iceberg; CREATE TABLE by_rows.t ({COLUMNS});
            CREATE TABLE by_partitions.t ({COLUMNS}) PARTITION BY RANGE (at);
            CREATE TABLE by_partitions.old PARTITION OF by_partitions.t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
            CREATE TABLE by_partitions.new PARTITION OF by_partitions.t FOR VALUES FROM ('2020-02-01') TO ('2200-01-01');
            {FILL}""")
        for layout in LAYOUTS:
            db.execute(f"INSERT INTO {layout}.t TABLE heap.t")
            if layout == "decoupled":
                db.execute("SELECT coldfront.drain('decoupled.t')")
            else:
                db.execute(f"CALL coldfront.tier_table('{layout}.t', 'at', '30 days', method => '{layout.removeprefix('by_')}')")
                Archiver(bare, bare.dir).run(f"{layout}.t")
            db.execute(f"ANALYZE {layout}.t")
        yield bare


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as db:
        yield db


def compare(db, table, query, twin="heap.t", **options):
    found, expected = (db.execute(query.replace("@", name), **options).fetchall() for name in (table, twin))
    is_equal = found == expected
    assert is_equal, query


def blocks(db, query):
    found = counts(db, query)
    return found["requests"] + found["hits"]


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("scan", SCANS)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_few_rows_read_a_few_pages(db, layout, scan):
    db.execute(f"SET coldfront.whole_queries = {scan != 'foreign scan'}")
    whole = blocks(db, f"SELECT * FROM {layout}.t")
    for rest in FEW:
        query = f"SELECT {SCANS[scan]} {rest}"
        compare(db, f"{layout}.t", query)
        assert blocks(db, query.replace("@", f"{layout}.t")) <= whole / 2, query


def test_the_rows_of_an_offset_are_not_fetched_from_an_iceberg_table(db):
    query = "SELECT * FROM @ ORDER BY spend LIMIT 1 OFFSET 500"
    compare(db, "decoupled.t", query)
    assert blocks(db, query.replace("@", "decoupled.t")) <= blocks(db, "SELECT * FROM decoupled.t") / 2


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
def test_columns_that_are_used_or_repeated_keep_their_values(db, layout):
    for query in OTHERS:
        compare(db, f"{layout}.t", query)
    db.execute("SET plan_cache_mode = force_generic_plan")
    compare(db, f"{layout}.t", "SELECT * FROM @ WHERE id > %s ORDER BY spend LIMIT %s OFFSET %s", params=(9, 5, 2), prepare=True)


@pytest.mark.slow
def test_undrained_changes_and_old_snapshots(bare, db):
    db.execute("CREATE TABLE changed USING iceberg AS TABLE heap.t; CREATE TABLE twin AS TABLE heap.t")
    db.execute("SELECT coldfront.drain('changed')")
    queries = ("SELECT * FROM @ ORDER BY spend DESC, id LIMIT 12", "SELECT * FROM @ WHERE spend > 2990 ORDER BY id")
    with bare.connect() as old:
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for table in ("changed", "twin"):
            db.execute(f"""DELETE FROM {table} WHERE spend IN (2999, 2995); UPDATE {table} SET doc = 'new' WHERE spend = 2998;
                           INSERT INTO {table} (id, at, spend, doc) VALUES (0, '2020-01-01', 2997, 'added')""")
        for step in ("SELECT 1", "SELECT coldfront.drain('changed')"):
            db.execute(step)
            for query in queries:
                compare(db, "changed", query, "twin")
                compare(old, "changed", query, "twin")
    for table in ("changed", "twin"):
        db.execute(f"ALTER TABLE {table} ADD note text DEFAULT 'none', ALTER props TYPE text, ALTER id TYPE bigint")
    compare(db, "changed", queries[0], "twin")


@pytest.mark.slow
def test_small_values_of_every_type_are_fetched_for_the_top_rows(db):
    values = {
        "boolean": "i % 3 = 0", "smallint": "-i", "bigint": "hashint8extended(i, 0)", "real": "CASE i WHEN 9 THEN 'NaN' ELSE i / 7.0 END",
        "float8": "hashint8extended(i, 1)", "numeric(4,1)": "i % 999 - 500.5", "numeric(9,2)": "-i / 3.0", "numeric(18,2)": "-i * 1e10",
        "numeric(30,4)": "-i * 1e20", "numeric": "i / 7.0", "date": "date '1969-12-01' + i", "time": "time '00:00' + i * interval '1 s'",
        "timestamp": "to_timestamp(-i)", "timestamptz": "to_timestamp(i)", "uuid": "md5(i::text)", "bytea": "sha256(int4send(i))",
        "char(5)": "i % 50", "text": "repeat('é', i % 20)", "integer[]": "ARRAY[i, NULL]", "real[]": "ARRAY[i / 3.0, NULL]",
    }  # fmt: skip
    columns = ", ".join(f"CASE WHEN (i + {at}) % 11 > 0 THEN ({value})::{kind} END::{kind} AS c{at}" for at, (kind, value) in enumerate(values.items()))
    db.execute(f"CREATE TABLE narrow_heap AS SELECT i, {columns} FROM generate_series(1, 9000) i; CREATE TABLE narrow USING iceberg AS TABLE narrow_heap")
    db.execute("SELECT coldfront.drain('narrow')")
    for order in ("i", "i * 7919 % 9001"):
        compare(db, "narrow", f"SELECT t::text FROM (SELECT * FROM @ ORDER BY {order} LIMIT 40) t", "narrow_heap")


def test_a_column_that_can_be_fetched_in_only_one_of_its_two_forms(db):
    db.execute("""CREATE TABLE forms_heap AS SELECT id, (id % 99 / 100.0)::numeric(2,2) AS p, ARRAY[repeat(md5(id::text), 10), 'b'] AS tags
                    FROM generate_series(1, 9000) id;
                  CREATE TABLE forms USING iceberg AS TABLE forms_heap""")
    db.execute("SELECT coldfront.drain('forms'); ANALYZE forms")
    for query in (
        "SELECT count(tags), max(array_to_string(tags, ',')), sum(cardinality(tags)) FROM @ WHERE id = 5",
        "SELECT p, pt FROM (SELECT id, p, p::text AS pt FROM @ ORDER BY id LIMIT 2) x",
    ):
        compare(db, "forms", query, "forms_heap")


@pytest.mark.slow
def test_neighbors_that_are_far_larger_than_the_average_are_fetched_in_parts(db):
    db.execute("""CREATE TABLE skewed_heap AS SELECT i, i % 2 AS odd, i || repeat('x', CASE WHEN i BETWEEN 100 AND 140 THEN 1000000 ELSE 9 END) AS doc
                    FROM generate_series(1, 5000) i;
                  CREATE TABLE skewed USING iceberg AS TABLE skewed_heap""")
    db.execute("SELECT coldfront.drain('skewed')")
    for rows in ("@ WHERE odd = 1", "(SELECT * FROM @ ORDER BY i LIMIT 130) t"):
        compare(db, "skewed", f"SELECT sum(i * length(doc)::bigint), count(*) FROM {rows}", "skewed_heap")


@pytest.mark.slow
def test_row_groups_that_the_compactor_has_merged(bare, db):
    db.execute("CREATE TABLE merged (id integer, spend numeric(10,2), doc text) USING iceberg")
    for part in range(3):
        db.execute(f"INSERT INTO merged SELECT id, spend, doc FROM heap.t WHERE id % 3 = {part}")
        db.execute("SELECT coldfront.drain('merged')")
    Compactor(bare, bare.dir).compact("public.merged", "--min-input-files", "2")
    query = "SELECT id, doc FROM @ ORDER BY spend, id LIMIT 50"
    assert counts(db, query.replace("@", "merged"))["files"] == 1
    compare(db, "merged", query)


def blocks_so_far(bare):
    return engine_counter(bare.pg, "cache_hits") + engine_counter(bare.pg, "cache_misses")


@pytest.mark.slow
def test_a_policy_does_not_make_a_few_rows_cost_more(bare, db):
    """EXPLAIN hides its counts from a role to which a policy applies, so the engine's metrics measure the work."""
    db.execute("""CREATE TABLE guarded USING iceberg AS TABLE heap.t; CREATE ROLE tenant; GRANT SELECT ON guarded TO tenant;
                  ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON guarded USING (spend > 900)""")
    db.execute("SELECT coldfront.drain('guarded')")
    db.execute("ANALYZE guarded")
    whole = blocks(db, "SELECT * FROM guarded")
    for rest in ("ORDER BY id DESC LIMIT 5", "WHERE token = md5('2001')"):
        expected = db.execute(f"SELECT * FROM (SELECT * FROM heap.t WHERE spend > 900) t {rest}").fetchall()
        db.execute("SET ROLE tenant")
        before = blocks_so_far(bare)
        is_equal = db.execute(f"SELECT * FROM guarded {rest}").fetchall() == expected
        assert is_equal, rest
        assert 0 < blocks_so_far(bare) - before <= whole / 2, rest
        db.execute("RESET ROLE")
