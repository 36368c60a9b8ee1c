"""Values that change easily on their way through the lake: decimals below one, trailing spaces, whole rows with dropped
columns, and text that depends on settings. A heap table with the same rows is the oracle."""

from __future__ import annotations

import gzip
import os
from decimal import Decimal

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.bulk_rows": "20", "coldfront.engine_wait_ms": "60s"}
FORMS = ["wal", "lake", "by_rows", "by_partitions"]
COLUMNS = """id int NOT NULL, ts date NOT NULL, gone text, r numeric(3,3), long numeric(18,18), longest numeric(38,38),
    rs numeric(2,2)[], b bpchar, c char(4), v varchar, d public.code, bs bpchar[], also_gone int8,
    f float8, bytes bytea, span interval, days daterange, tags text[], pair public.pair"""
ROWS = r"""VALUES
    (1, '2020-03-01', 'x', 0.5, 0.25, 0.125, '{0.5,-0.01}', 'a  ', 'a', 'a ', 'a', '{"a ",b}', 1,
     0.1234567890123456, '\x00ff', '-1 day -02:00', '[2020-01-02,2020-03-04)', '{a,NULL,"NULL"}', '(1,"{NULL}")'),
    (2, '2020-03-02', NULL, -0.025, -0.5, -0.25, '{}', 'a', 'b', 'b  ', 'b', '{" "}', NULL,
     1e-300, '\x5c', '-1 mon +1 day', 'empty', '{NULL}', '(2,{})'),
    (3, '2020-03-03', 'x', 0, 0, 0, '{0}', ' ', '', '', '', '{}', 1, 0, '', '0', '(,)', '{}', '(3,{})'),
    (4, '2020-03-04', 'x', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL),
    (5, '2090-01-01', 'x', 0.5, 0.75, 0.5, '{0.1}', 'a ', 'a', 'a', 'a', '{"c  "}', 1, 0.1, 'a', '1 day', '(,)', '{b}',
     '(5,{})')"""
ODD_SETTINGS = """SET array_nulls = off; SET datestyle = 'SQL, DMY'; SET intervalstyle = sql_standard;
    SET extra_float_digits = -10; SET bytea_output = escape; SET xmloption = document;
    SET standard_conforming_strings = off"""


def create(db: psycopg.Connection, form: str) -> None:
    method = {"by_partitions": "PARTITION BY RANGE (ts)", "by_rows": "", "heap": ""}.get(form, "USING iceberg")
    db.execute(f"CREATE SCHEMA {form}")
    db.execute(f"CREATE TABLE {form}.t ({COLUMNS}) {method}")
    if form == "by_partitions":
        db.execute(f"CREATE TABLE {form}.old PARTITION OF {form}.t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
        db.execute(f"CREATE TABLE {form}.new PARTITION OF {form}.t FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')")
    db.execute(f"INSERT INTO {form}.t {ROWS}")
    if form.startswith("by_"):
        db.execute(f"CALL coldfront.tier_table('{form}.t', time_column => 'ts', hot_period => '30 days', method => '{form.removeprefix('by_')}')")
    elif form != "heap":
        db.execute("SELECT coldfront.drain(%s)", [f"{form}.t"])
    if form == "lake":
        db.execute("SELECT coldfront.set_write_path('lake', 't', 'lake')")


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"exact-values-{os.getpid()}", **SETTINGS) as made, made.connect() as db:
        db.execute("CREATE DOMAIN code AS char(3); CREATE TYPE pair AS (n int, list text[]); CREATE ROLE guest")
        db.execute("CREATE FUNCTION is_complete(anyelement) RETURNS boolean LANGUAGE sql AS 'SELECT $1 IS NOT NULL'")
        for form in ("heap", *FORMS):
            create(db, form)
        Archiver(made, made.dir).call("run")
        for form in ("heap", *FORMS):
            db.execute(f"ALTER TABLE {form}.t DROP gone, DROP also_gone")
        for form in FORMS:
            assert db.execute(f'SELECT count(*) >= 4 FROM coldfront_cold."{form}.t"').fetchone() == (True,)
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(prepare_threshold=None) as connection:
        yield connection


@pytest.fixture(scope="module")
def files(bare):
    directory = bare.dir / "files"
    directory.mkdir()
    directory.chmod(0o777)
    return directory


def rows(db: psycopg.Connection, query: str) -> list[str]:
    return sorted(map(repr, db.execute(query)))


def assert_like_heap(db: psycopg.Connection, form: str, queries: list[str], changes: str = "") -> None:
    """Compares queries on the table `t` after some changes, which are rolled back."""

    def answers(schema: str) -> dict[str, list[str]]:
        with db.transaction(force_rollback=True):
            db.execute(f"SET LOCAL search_path = {schema}, public; {changes}")
            return {query: rows(db, query) for query in queries}

    assert answers(form) == answers("heap")


@pytest.mark.parametrize("form", FORMS)
def test_a_decimal_below_one_has_its_leading_zero(db, form):
    texts = ["r::text", "r::varchar", "concat(id, 0.5)", "concat_ws(',', r, -r, abs(r))", "'' || r || -0.25", "long::text",
             "longest::text", "(r * r)::text", "(long + long)::text", "((long - long) * r)::text", "(r % 0.3)::text",
             "coalesce(r, 0.5)::text", "(CASE WHEN id = 1 THEN 0.5 ELSE r END)::text", "(id * 0.1)::numeric(2,2)::text",
             "(CASE WHEN id = 1 THEN r ELSE 1 / id::numeric END)::text", "rs[1]::text"]  # fmt: skip
    queries = [f"SELECT {text}, count(*) FROM t GROUP BY 1" for text in texts]
    queries += [
        "SELECT count(*) FROM t WHERE r::text = '0.500'",
        "SELECT string_agg(r::text, ',' ORDER BY id), max(r::text), array_agg(r ORDER BY id)::text FROM t",
        "SELECT jsonb_agg(r ORDER BY id)::text FROM t",
        "SELECT DISTINCT n::text FROM (SELECT sum(longest) FROM t UNION ALL SELECT min(r) FROM t) AS s (n)",
        "SELECT DISTINCT n::text FROM (SELECT r FROM t UNION ALL SELECT avg(r) FROM t) AS s (n)",
    ]
    assert_like_heap(db, form, queries)


def test_the_engine_formats_decimals_by_itself(db):
    plan = "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, VERBOSE) SELECT r::text FROM wal.t GROUP BY 1"))
    assert "coldfront_nested_text" in plan and "Aggregate" not in plan
    members = """{'a': [0.5::DECIMAL(20,20), -0.5::DECIMAL(20,20)], 'b': '\\", .5 é', 'c': 10.5::DECIMAL(20,1)}"""
    query = f"SELECT 0.5::DECIMAL(3,3) AS t, -0.5::DECIMAL(3,3) AS n, {members} AS j, 'a'::ENUM('a') AS unknown"
    typed = db.execute("SELECT t, n, j FROM coldfront.typed_query(%s) AS q (t text, n numeric, j jsonb)", [query])
    expected = {"a": [0.5, -0.5], "b": '\\", .5 é', "c": 10.5}
    assert typed.fetchall() == [("0.500", Decimal("-0.500"), expected)]
    assert db.execute("SELECT q -> 'j' FROM coldfront.query(%s) AS q", [query]).fetchall() == [(expected,)]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("form", FORMS)
def test_a_bpchar_keeps_its_spaces_and_is_compared_without_them(db, form):
    conditions = ["b = 'a'", "b <> 'a '", "b = ''", "b IN ('a ', 'x')", "b <> ALL ('{a}')", "b IS DISTINCT FROM 'a'", "b = c",
                  "b LIKE 'a %'", "b::text = 'a'", "b || '|' = 'a|'", "b > 'a'", "b = d", "b = v", "nullif(b, 'a') IS NULL",
                  "b IN (SELECT c FROM t)", "c IN (SELECT b FROM t WHERE id = 1)", "c IN (SELECT v FROM t WHERE id = 2)",
                  "c IN (SELECT d FROM t)", "CASE b WHEN 'a' THEN true END", "(b, id) = ('a', 1)"]  # fmt: skip
    queries = [f"SELECT count(*), sum(id) FROM t WHERE {condition}" for condition in conditions]
    queries += [
        "SELECT id, b, bs, concat(b, '|'), coalesce(b, c) FROM t",
        "SELECT id, b FROM t WHERE b = 'a'",
        "SELECT b::text, count(*) FROM t GROUP BY b",
        'SELECT count(DISTINCT b), max(b COLLATE "C")::text, sum(octet_length(b)) FROM t',
        "SELECT count(*) FROM (SELECT DISTINCT b FROM t) AS s",
        "SELECT count(*) FROM (SELECT b FROM t UNION SELECT c FROM t) AS s",
        'SELECT id, count(*) OVER (PARTITION BY b), rank() OVER (ORDER BY b COLLATE "C") FROM t',
        "SELECT x.b, y.b, count(*) FROM t AS x JOIN t AS y USING (b) GROUP BY x.id, y.id, 1, 2",
        "SELECT count(*) FROM t JOIN heap.t AS h USING (b)",
    ]
    assert_like_heap(db, form, queries)
    changes = "UPDATE t SET b = 'z   ' WHERE id = 2; UPDATE t SET v = 'y' WHERE b = 'a'; DELETE FROM t WHERE b = ''"
    assert_like_heap(db, form, ["SELECT id, b, v FROM t"], changes)


@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_change_of_type_to_bpchar_keeps_the_padding(db, path):
    table = f"retyped_{path}"
    db.execute(f"CREATE TABLE {table} (b bpchar, c char(4), v varchar, cs char(2)[]) USING iceberg")
    db.execute(f"INSERT INTO {table} VALUES ('a    ', 'b', 'c ', '{{d}}'); SELECT coldfront.drain('{table}')")
    db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [table, path])
    db.execute(f"ALTER TABLE {table} ALTER b TYPE char(2), ALTER c TYPE bpchar, ALTER v TYPE bpchar, ALTER cs TYPE bpchar[]")
    db.execute(f"ALTER TABLE {table} ADD added bpchar DEFAULT 'e  '")
    if path == "wal":
        db.execute("SELECT coldfront.drain(%s)", [table])
    found = db.execute(f"SELECT * FROM {table} WHERE (b, c, v, added) = ('a', 'b', 'c', 'e')").fetchall()
    assert found == [("a ", "b   ", "c ", ["d "], "e  ")]


def test_every_write_route_keeps_the_spaces_of_a_bpchar(db, files):
    values = [f"{number}{' ' * (number % 3)}" for number in range(40)]
    pq.write_table(pa.table({"b": values}), files / "padded.parquet")
    db.execute(f"CREATE TABLE loaded (b bpchar) USING iceberg; COPY loaded FROM '{files}/padded.parquet'")
    db.execute("CREATE TABLE copied USING iceberg WITH (partition_by = 'b') AS TABLE loaded")
    db.execute("CREATE TABLE keyed (b bpchar PRIMARY KEY) USING iceberg; INSERT INTO keyed TABLE loaded")
    for table in ("loaded", "copied", "keyed"):
        db.execute("SELECT coldfront.drain(%s)", [table])
        assert sorted(value for (value,) in db.execute(f"TABLE {table}")) == sorted(values)
        assert db.execute(f"SELECT b FROM {table} WHERE b = '2'").fetchall() == [("2  ",)]
    # The keys that are absent make the session use the Bloom filters.
    db.execute("INSERT INTO keyed SELECT 'new' || i FROM generate_series(1, 40) AS i")
    for duplicate in ("2", "3 ", "4 "):
        fails(db, f"INSERT INTO keyed VALUES ('{duplicate}')", "23505")
    db.execute("INSERT INTO loaded VALUES ('1'); SELECT coldfront.drain('loaded')")
    fails(db, "CREATE UNIQUE INDEX ON loaded (b)", "23505")
    db.execute(f"COPY keyed TO '{files}/keyed.parquet'")
    assert set(values) < set(pq.read_table(files / "keyed.parquet")["b"].to_pylist())
    db.execute("CREATE TABLE widest USING iceberg AS SELECT max(c) FROM heap.t; SELECT coldfront.drain('widest')")
    assert db.execute("TABLE widest").fetchall() == [("b   ",)]


@pytest.mark.parametrize("form", FORMS)
def test_a_whole_row_has_no_dropped_columns(db, form):
    queries = [
        "SELECT id FROM t WHERE t IS NOT NULL",
        "SELECT id, t IS NULL, t IS NOT NULL, t IS DISTINCT FROM NULL, is_complete(t) FROM t",
        "SELECT count(*) FROM t WHERE NOT t.* IS NOT NULL",
        "SELECT id FROM t WHERE t IS NOT NULL FOR UPDATE",
        "SELECT (whole).id FROM (SELECT t AS whole FROM t) AS s WHERE whole IS NOT NULL",
        "WITH s AS (SELECT t AS whole FROM t) SELECT count(*) FILTER (WHERE whole IS NOT NULL) FROM s",
        "SELECT id FROM t WHERE EXISTS (SELECT FROM heap.t AS h WHERE h.id = t.id AND t IS NOT NULL)",
        "SELECT t::text, to_json(t)::text, hash_record(t), row_to_json(t.*)::text FROM t",
        "SELECT t::text AS shown, t IS NOT NULL, count(*) FROM t GROUP BY t HAVING t IS NOT NULL",
        "SELECT count(DISTINCT t), count(t) FROM t",
        "SELECT x.id, y.id FROM t AS x JOIN t AS y ON x = y AND x *= y AND x::text::t >= y",
        "SELECT i, t IS NULL, t IS NOT NULL, t::text FROM generate_series(3, 6) AS i LEFT JOIN t ON t.id = i",
        "SELECT x.id, to_json(y)::text FROM t AS x LEFT JOIN t AS y ON y.id = x.id + 1 WHERE y IS NOT NULL OR y IS NULL",
        "SELECT x IS NOT NULL, y IS NOT NULL, count(*) FROM t AS x FULL JOIN t AS y ON y.id = x.id + 2 GROUP BY 1, 2",
        "SELECT j IS NOT NULL, j::text FROM (t JOIN (VALUES (1), (4)) AS v (id) USING (id)) AS j",
    ]
    assert_like_heap(db, form, queries)
    assert_like_heap(db, form, ["DELETE FROM t WHERE t IS NOT NULL RETURNING t::text", "SELECT id FROM t"])
    changes = """CREATE TEMPORARY VIEW complete AS SELECT id, t AS whole FROM t WHERE t IS NOT NULL;
        CREATE TEMPORARY TABLE u AS SELECT id, NULL AS shown FROM generate_series(3, 4) AS id;
        UPDATE u SET shown = t::text FROM t WHERE t.id = u.id AND t IS NOT NULL;
        MERGE INTO u USING t ON t.id = u.id WHEN NOT MATCHED AND t IS NOT NULL THEN INSERT VALUES (t.id, t::text)"""
    queries = [
        "TABLE u",
        "SELECT id, whole::text FROM complete",
        "SELECT id, s.is_set FROM t, LATERAL (SELECT t IS NOT NULL AS is_set OFFSET 0) AS s",
        "SELECT t IS NOT NULL AS is_set, grouping(t), count(*) FROM t GROUP BY ROLLUP (t)",
        "SELECT (SELECT t IS NOT NULL) AS is_set, count(*) FROM t GROUP BY t",
        "SELECT count(*) FROM (SELECT t FROM t UNION ALL SELECT t FROM t) AS s (whole) WHERE whole IS NOT NULL",
    ]
    assert_like_heap(db, form, queries, changes)


def test_a_whole_row_of_a_partition_has_no_dropped_columns(db):
    db.execute("CREATE TABLE tree (id int, gone text, v int) PARTITION BY LIST (id); ALTER TABLE tree DROP gone")
    db.execute("CREATE TABLE leaf (gone int8, v int, id int) USING iceberg; INSERT INTO leaf VALUES (0, 2, 1), (0, NULL, 1)")
    db.execute("SELECT coldfront.drain('leaf')")
    db.execute("ALTER TABLE leaf DROP gone; ALTER TABLE tree ATTACH PARTITION leaf FOR VALUES IN (1)")
    for table, expected in (("tree", "(1,2)"), ("leaf", "(2,1)")):
        assert db.execute(f"SELECT t::text FROM {table} AS t WHERE t IS NOT NULL").fetchall() == [(expected,)]


def test_a_whole_row_of_a_past_state_has_no_dropped_columns(db):
    past = rows(db, "SELECT id, t::text FROM coldfront.as_of(NULL::wal.t, now()) AS t WHERE t IS NOT NULL")
    assert past == rows(db, "SELECT id, t::text FROM heap.t WHERE t IS NOT NULL")


@pytest.mark.parametrize("form", FORMS)
def test_settings_change_neither_reads_nor_writes(db, form):
    changes = f"""{ODD_SETTINGS}; CREATE TEMPORARY TABLE seen AS TABLE t; INSERT INTO t TABLE seen; UPDATE t SET id = id + 10;
        INSERT INTO seen TABLE t; RESET ALL"""
    assert_like_heap(db, form, ["SELECT seen::text FROM seen"], changes)


@pytest.mark.slow
def test_settings_change_no_stored_value(bare, db):
    notices = []
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary) if notice.severity == "WARNING" else None)
    db.execute(ODD_SETTINGS)
    db.execute("CREATE TABLE stored USING iceberg AS TABLE heap.t; CREATE TABLE drained (LIKE heap.t) USING iceberg")
    db.execute("INSERT INTO drained TABLE heap.t")
    db.execute("SELECT coldfront.drain('drained'), coldfront.drain('stored'), coldfront.check()")
    db.execute("CREATE TABLE moved (LIKE heap.t) PARTITION BY RANGE (ts)")
    db.execute("CREATE TABLE moved_old PARTITION OF moved FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')")
    db.execute("CREATE TABLE moved_new PARTITION OF moved FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')")
    db.execute("INSERT INTO moved TABLE heap.t")
    db.execute("CALL coldfront.tier_table('moved', time_column => 'ts', hot_period => '30 days', method => 'partitions')")
    Archiver(bare, bare.dir, "-carray_nulls%3Doff%20-cextra_float_digits%3D-10").run("public.moved")
    db.execute("CALL coldfront.untier_table('moved')")
    (raw,) = db.execute("SELECT q ->> 'f' FROM coldfront.query('SELECT 0.1234567890123456::DOUBLE AS f') AS q").fetchone()
    db.execute("RESET ALL")
    for table in ("stored", "drained", "moved"):
        assert rows(db, f"SELECT t::text FROM {table} AS t") == rows(db, "SELECT t::text FROM heap.t")
    assert (raw, notices) == ("0.1234567890123456", [])


@pytest.mark.parametrize("suffix", ["parquet", "jsonl"])
@pytest.mark.parametrize("method", ["heap", "iceberg"])
@pytest.mark.parametrize("odd_side", ["TO", "FROM"])
def test_settings_change_no_value_of_a_file(db, files, suffix, method, odd_side):
    with db.transaction(force_rollback=True):
        db.execute(f"CREATE TABLE u (LIKE heap.t, setting text DEFAULT current_setting('array_nulls')) USING {method}")
        for table, side in (("wal.t", "TO"), ("u", "FROM")):
            db.execute(ODD_SETTINGS if side == odd_side else "RESET ALL")
            db.execute(f"COPY {table} {side} 'file://{files}/settings.{suffix}'")
        db.execute("RESET ALL")
        expected = f"SELECT ROW(t.*, '{'off' if odd_side == 'FROM' else 'on'}')::text FROM heap.t"
        assert rows(db, "SELECT u::text FROM u") == rows(db, expected)


@pytest.mark.slow
def test_the_extension_is_created_under_any_settings(bare, db):
    db.execute("CREATE DATABASE odd")
    with bare.connect(dbname="odd") as odd:
        notices = []
        odd.add_notice_handler(lambda notice: notices.append(notice.context))
        odd.execute(ODD_SETTINGS)
        odd.execute("CREATE EXTENSION coldfront; SET search_path = public")
        odd.execute("""CREATE TABLE "é" (n numeric(5,2) CHECK (n::text <> E'\\\\')) USING iceberg""")
        odd.execute("""INSERT INTO "é" VALUES (1.5); ALTER TABLE "é" ALTER n TYPE numeric(8,2)""")
        assert odd.execute('TABLE "é"').fetchall() == [(Decimal("1.50"),)]
        odd.execute(r"CREATE TABLE paths (p text) USING iceberg; INSERT INTO paths VALUES (E'a\\n'), (E'a\\n')")
        odd.execute("SELECT coldfront.drain('paths')")
        fails(odd, r"CREATE UNIQUE INDEX ON paths (p) WHERE p = E'a\\n'", "23505")
        # PostgreSQL itself warns about the backslash when it rebuilds the constraint, but without a context.
        assert not any(notices)
        unpinned = "SELECT proname FROM pg_proc WHERE proconfig IS NOT NULL AND 'array_nulls=on' <> ALL (proconfig)"
        assert odd.execute(unpinned).fetchall() == []


def test_an_error_in_an_array_leaves_array_nulls_off(db, files):
    (files / "bad.jsonl").write_text('{"list": [1, null]}\n{"list": ["x"]}\n')
    db.execute("CREATE TEMPORARY TABLE lists (list int[]); SET array_nulls = off")
    assert "row 2" in fails(db, f"COPY lists FROM 'file://{files}/bad.jsonl'", "22P02").diag.context
    assert db.execute("SHOW array_nulls").fetchone() == ("off",)


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("quotes.csv", b'id,name\n1,"a, b"\n2,""\n3,\n', [(1, "a, b"), (2, ""), (3, None)]),
        ("backslash.csv", b"name\nC:\\new\n\\.\n", [("C:\\new",), ("\\.",)]),
        ("greeting.jsonl", b'{"msg": "hello"}\n', [("hello",)]),
        ("packed.csv.gz", gzip.compress(b"id;name\n1;ada\n"), [(1, "ada")]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_load_from_reads_a_plain_path_like_a_url(bare, db, files, name, content, expected):
    (files / name).write_bytes(content)
    (bare.pg.data / name).write_bytes(content)
    for source in (f"file://{files / name}", files / name, files / f"{name[:3]}*{name[4:]}", name):
        with db.transaction(force_rollback=True):
            db.execute("GRANT pg_read_server_files TO guest; GRANT CREATE ON SCHEMA public TO guest; SET LOCAL ROLE guest")
            db.execute(f"CREATE TABLE u () WITH (load_from = '{source}')")
            assert db.execute("TABLE u").fetchall() == expected, source
    with db.transaction(force_rollback=True):
        db.execute("GRANT coldfront_read_files TO guest; GRANT CREATE ON SCHEMA public TO guest; SET LOCAL ROLE guest")
        fails(db, f"CREATE TABLE u () WITH (load_from = '{files / name}')", "42501")


CLEAN = 'id,name,amount\n1,"a, b",0.10\n2,,0.20\n'


@pytest.mark.parametrize(
    ("content", "notice"),
    [
        (CLEAN, None),
        (CLEAN + "\n \n", None),
        ("\n" + CLEAN.replace("\n", "\r\r\n"), None),
        ("Sales\n" + CLEAN, "begins with a title, so row 2"),
        ('"Sales, by day",,\n,,\n' + CLEAN, "begins with a title, so row 3"),
        ("Sales, 2024\n\nid;name;amount\n1;a, b;0.10\n2;;0.20\n", "begins with a title, so row 3"),
        ('id, name, amount\n1, "a, b", 0.10\n2, , 0.20\n', "spaces after the delimiters"),
        (CLEAN.replace("0.20", " 0.20 "), None),
    ],
    ids=["clean", "last lines", "blank lines", "title", "padded title", "title with a comma", "spaces", "padded number"],
)
def test_load_from_gives_the_result_of_the_clean_file(db, files, content, notice):
    (files / "sales.csv").write_bytes(content.encode())
    notices = []
    db.add_notice_handler(lambda found: notices.append(found.message_primary))
    with db.transaction(force_rollback=True):
        db.execute(f"CREATE TABLE u () WITH (load_from = '{files}/sales.csv')")
        found = db.execute("SELECT id, name, sum(amount) OVER () FROM u").fetchall()
    assert found == [(1, "a, b", Decimal("0.30")), (2, None, Decimal("0.30"))]
    assert [notice in text for text in notices] == [True] * bool(notice)


def test_what_load_from_skips_can_be_chosen(db, files):
    def load(content: str, options: str = "") -> list[tuple]:
        (files / "list.csv").write_text(content)
        notices.clear()
        with db.transaction(force_rollback=True):
            db.execute(f"CREATE TABLE u () WITH (load_from = '{files}/list.csv'{options})")
            return db.execute("TABLE u").fetchall()

    notices = []
    db.add_notice_handler(lambda found: notices.append(f"{found.message_primary} {found.message_hint}"))
    doubtful = "People,\nfirst_name,last\nAda,King\n"
    assert len(load(doubtful, ", skip_lines = 0, header = true")) == 2
    assert load(doubtful, ", skip_lines = 1") == [("Ada", "King")] and not notices
    assert load("key, b\nx, y\n", ", skip_spaces = false") == [("x", " y")]
    assert load("only\n1\n\n2\n") == [(1,), (None,), (2,)]
    assert load("a,b\n1,2\n,\n") == [(1, 2), (None, None)] and "row 3" in notices[0]
    (files / "bad.csv").write_text("Title\n\na,b\n\n1,2\n\n\nx,4\n\n")
    db.execute("CREATE TEMP TABLE pairs (a int, b int)")
    copy = f"COPY pairs FROM 'file://{files}/bad.csv' (HEADER, SKIP_LINES {{}})"
    assert "row 8" in fails(db, copy.format("1, SKIP_BLANK_LINES"), "22P02").diag.context
    fails(db, copy.format(2), "22P04")
    fails(db, copy.format(-1), "22023")
