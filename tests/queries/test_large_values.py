"""Rows pass through the engine in batches that are bounded by their expanded size, however little space they take in a file.

Each table expands to well above the engine's memory limit, and has a heap twin.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import psycopg
import pyarrow.parquet as pq
import pytest
from archive import Archiver
from bare import Bare
from cold_indexes import is_served, usage
from compact import Compactor
from conftest import SCRATCH
from forced_plans import VARIANTS
from peak import Peak
from probe import fails, wait_for_engine
from waiting import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
LIMIT_MB = 256
ENGINE_MB, BACKEND_MB = 1.25 * LIMIT_MB, 200
SETTINGS = {
    "coldfront.engine_memory_total_mb": f"{LIMIT_MB}MB",
    "coldfront.engine_threads": "2",
    "coldfront.drain_ms": "0",
    "default_toast_compression": "lz4",
    "jit": "off",
}
# The type and the value of the column `d` in the row `id`, and the number of rows.
STORED = {
    "equal": ("text", "repeat('terms ', 35000)", 2000),
    "skewed": ("text", "CASE WHEN id BETWEEN 1000 AND 1120 THEN id || repeat('large ', 533000) ELSE id::text END", 50_000),
    "huge": ("bytea", "convert_to(id || repeat('x', 10000000), 'UTF8')", 40),
    "noise": ("bytea", "int4send(id) || (SELECT string_agg(sha512(int4send(g)), '') FROM generate_series(1, 16000) g)", 400),
    "jsonb": ("jsonb", "jsonb_build_object('id', id % 2, 'text', repeat('terms ', 50000))", 1400),
    "texts": ("text[]", "ARRAY[id::text, repeat('terms ', 50000)]", 1400),
    "numbers": ("int[]", "array_fill(id, ARRAY[50000])", 600),
}
# Each of these values takes 10 MB.
LARGEST = {
    "noise": ("bytea", "int4send(id) || (SELECT string_agg(sha512(int4send(g)), '') FROM generate_series(1, 156000) g)", 30),
    "numbers": ("int[]", "array_fill(id, ARRAY[2500000])", 6),
}
# PostgreSQL refuses a default that it cannot compress to the size of a page.
DEFAULTS = {"default": ("repeat('terms ', 50000)", 1500), "huge default": ("repeat('0123456789', 180000)", 250)}
# The engine can neither compute this nor group the rows for it, so all values reach the backend.
DIGEST = "SELECT count(*), sum(hash_record_extended(ROW(id, d, random() < 2), 0)) FROM @"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"large-values-{os.getpid()}", **SETTINGS) as made:
        yield made


class Twins:
    """The table `t`, and the heap table `h` with the same rows."""

    def __init__(self, bare: Bare, db: psycopg.Connection, schema: str) -> None:
        self.bare, self.db, self.table = bare, db, f"{schema}.t"

    @contextmanager
    def bounded(self, what: str, engine_mb: float = ENGINE_MB) -> Iterator[None]:
        engine = Path(f"/proc/{wait_for_engine(self.bare).pid}")
        # This resets the kernel's record of the peak.
        (engine / "clear_refs").write_text("5")
        with Peak(psutil.Process(self.db.info.backend_pid)) as backend:
            yield
        peak_mb = int(re.findall(r"VmHWM:\s+(\d+)", (engine / "status").read_text())[0]) / 1024
        print(f"{what[:90]}: engine {peak_mb:.0f} MB, backend {backend.mib:.0f} MB")
        assert peak_mb <= engine_mb, what
        assert backend.mib <= BACKEND_MB, what

    def run(self, statement: str) -> psycopg.Cursor:
        with self.bounded(statement):
            return self.db.execute(statement.replace("@", "t"), prepare=False)

    def both(self, statement: str) -> None:
        assert self.run(statement).statusmessage == self.db.execute(statement.replace("@", "h")).statusmessage

    def compare(self, query: str, plan: str = "planned") -> None:
        self.db.execute(VARIANTS[plan])
        assert self.run(query).fetchall() == self.db.execute(query.replace("@", "h"), prepare=False).fetchall(), query
        self.db.execute(VARIANTS["planned"])

    def create(self, kind: str, value: str, rows: int, clause: str = "USING iceberg") -> None:
        columns = f"id int, ts date NOT NULL DEFAULT '2020-01-01', n int DEFAULT 0, d {kind}"
        self.db.execute(f"CREATE TABLE t ({columns}) {clause}; CREATE TABLE h ({columns}); CREATE INDEX ON t (id)")
        if "PARTITION" in clause:
            self.db.execute("CREATE TABLE old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
        self.db.execute(f"INSERT INTO h (id, d) SELECT id, {value} FROM generate_series(1, {rows}) id")
        self.run("INSERT INTO @ TABLE h")
        if "iceberg" in clause:
            self.run("SELECT coldfront.drain('t')")

    def add_default(self, value: str, rows: int) -> None:
        self.create("text", "NULL", rows)
        self.both("ALTER TABLE @ DROP d")
        self.both(f"ALTER TABLE @ ADD d text DEFAULT {value}")

    def compact(self) -> None:
        """The compactor's row groups are limited by their stored size, so one of them then has all rows."""
        with self.bounded("compaction"):
            Compactor(self.bare, self.bare.dir).compact(self.table, "--rewrite-all")

    def read(self) -> None:
        self.compare(DIGEST, "scan")
        self.db.execute("SELECT coldfront.prewarm('t_id_idx')")
        self.compare(f"{DIGEST} WHERE id <= 2000", "index")
        self.db.execute(VARIANTS["index"])
        assert is_served(usage(self.db, "SELECT d FROM t WHERE id = 7"))
        self.db.execute(VARIANTS["planned"])

    def change(self) -> None:
        self.both("UPDATE @ SET n = n + 1 WHERE id < 2000")
        self.run("SELECT coldfront.drain('t')")
        self.compare("WITH gone AS (DELETE FROM @ WHERE id % 7 = 0 RETURNING d) SELECT sum(hash_record_extended(ROW(d), 0)) FROM gone")
        self.run("SELECT coldfront.drain('t')")
        self.compare(f"{DIGEST} WHERE n = 1")


@pytest.fixture
def t(bare, request):
    schema = re.sub(r"\W", "_", request.node.name)[-60:].lower()
    with bare.connect() as db:
        db.execute(f'CREATE SCHEMA s{schema}; SET search_path = s{schema}')
        yield Twins(bare, db, f"s{schema}")
        db.execute("DROP TABLE h")


@pytest.mark.slow
@pytest.mark.parametrize("shape", STORED)
def test_stored_values_are_read(t, shape):
    t.create(*STORED[shape])
    t.read()


@pytest.mark.slow
@pytest.mark.parametrize("shape", STORED)
def test_stored_values_are_changed(t, shape):
    t.create(*STORED[shape])
    t.change()


@pytest.mark.slow
@pytest.mark.parametrize("shape", STORED)
def test_a_large_row_group_is_read(t, shape):
    t.create(*STORED[shape])
    t.compact()
    t.both("DELETE FROM @ WHERE id % 11 = 3")
    t.run("SELECT coldfront.drain('t')")
    t.read()
    t.compare(f"{DIGEST} WHERE id % 3 = 1 AND id > 20", "scan")


@pytest.mark.slow
@pytest.mark.parametrize("shape", DEFAULTS)
def test_defaults_are_read(t, shape):
    t.add_default(*DEFAULTS[shape])
    t.read()
    t.compare("SELECT max(md5(d || CASE WHEN random() < 2 THEN id END)) FROM @ WHERE id <= 6000")


@pytest.mark.slow
@pytest.mark.parametrize("shape", DEFAULTS)
def test_defaults_are_changed(t, shape):
    t.add_default(*DEFAULTS[shape])
    t.change()


@pytest.mark.slow
@pytest.mark.parametrize("shape", DEFAULTS)
def test_defaults_are_filled(t, shape):
    t.add_default(*DEFAULTS[shape])
    t.run("SELECT coldfront.fill_columns('t')")
    t.compact()
    t.read()


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
@pytest.mark.parametrize("shape", STORED)
def test_tiering_and_untiering(t, shape, method):
    t.create(*STORED[shape], clause="PARTITION BY RANGE (ts)" if method == "partitions" else "")
    t.db.execute(f"CALL coldfront.tier_table('t', 'ts', '30 days', method => '{method}')")
    with t.bounded("the pass"):
        Archiver(t.bare, t.bare.dir).run(t.table)
    assert t.db.execute("SELECT cold_rows FROM coldfront.status WHERE relation = 't'::regclass").fetchone() == (STORED[shape][2],)
    t.run("CALL coldfront.untier_table('t')")
    t.compare(DIGEST)


@pytest.mark.slow
@pytest.mark.parametrize("index", ["USING hash (d)", "(md5(d))", "(left(d, 9)) INCLUDE (n)"])
def test_an_index_on_large_values_is_built(t, index):
    t.create(*STORED["skewed"])
    t.compact()
    t.run(f"CREATE INDEX large ON @ {index}")
    t.run("SELECT coldfront.prewarm('large')")
    t.compare("SELECT id FROM @ WHERE d = '77' AND md5(d) = md5('77') AND left(d, 9) = '77'", "index")


@pytest.mark.slow
def test_ordinary_rows_of_a_large_row_group_are_copied_in_large_batches(t):
    """The writer ends a row group by the memory of its batches, most of which is overhead if they have only a few rows."""
    numbers = ", ".join(f"0 AS n{at}" for at in range(20))
    t.db.execute("CREATE TABLE h ()")
    t.db.execute(f"CREATE TABLE t USING iceberg AS SELECT id, repeat('x', 1000) AS d, {numbers} FROM generate_series(1, 70000) AS id")
    t.db.execute("SELECT coldfront.drain('t'); CREATE INDEX ON t (id)")

    def largest_new_group(change) -> int:
        before = set(t.bare.warehouse.rglob("*.parquet"))
        change()
        footers = [pq.read_metadata(file) for file in set(t.bare.warehouse.rglob("*.parquet")) - before]
        return max(footer.row_group(0).num_rows for footer in footers)

    def delete(key: int) -> None:
        t.db.execute(f"DELETE FROM t WHERE id = {key}; SELECT coldfront.drain('t')")

    assert largest_new_group(t.compact) == 70_000
    t.db.execute(f"""SELECT coldfront.raw_query($$ALTER TABLE ice.{t.table} SET ('write.delete.mode' = 'copy-on-write')$$)""")
    from_large, from_small = largest_new_group(lambda: delete(1)), largest_new_group(lambda: delete(2))
    assert from_large > 0.85 * from_small
    assert t.db.execute("SELECT count(*), sum(id) FROM t WHERE d = repeat('x', 1000)").fetchone() == (69_998, sum(range(3, 70_001)))


@pytest.mark.slow
def test_many_wide_columns(t):
    t.create("text", "NULL", 1000)
    t.both("ALTER TABLE @ " + ", ".join(f"ADD c{at} text DEFAULT repeat('{at % 10}', 4000)" for at in range(100)))
    query = "SELECT sum(hash_record_extended(ROW(a, random() < 2), 0)) FROM @ AS a WHERE id > 0"
    t.compare(query, "index")
    t.compare(query, "scan")
    t.both("UPDATE @ SET n = 1")
    t.run("SELECT coldfront.drain('t')")
    t.compare(query, "scan")


ENLARGING = {
    "repeat": "SELECT repeat(d, 1000) FROM @ WHERE id > 1",
    "concatenation": "SELECT d || repeat('constant', 25000) FROM @ WHERE id > 1",
    "constant": "SELECT id, repeat('constant', 25000) FROM @ WHERE id > 1",
    "aggregate": "SELECT max(md5(repeat(d, 1000))) FROM @ WHERE id > 1",
    "filter": "SELECT count(*) FROM @ WHERE id > 1 AND md5(repeat(left(d, 200), 1000)) > '8'",
    "hash_join": "SELECT a.id, b.d FROM @ AS a JOIN @ AS b ON a.n = b.n WHERE b.id = 1",
    "range_join": "SELECT a.id, b.d FROM @ AS a JOIN @ AS b ON a.id >= b.id WHERE b.id = 1",
    "join_filter": "SELECT a.id, upper(b.d) FROM @ AS a JOIN @ AS b ON a.n = b.n AND (a.id + b.id) % 2 = 0 WHERE b.id < 3",
}


@pytest.mark.slow(keep=["repeat"])
@pytest.mark.parametrize("name", ENLARGING)
def test_queries_that_enlarge_values(t, name):
    t.create("text", "CASE id WHEN 1 THEN repeat('terms ', 35000) ELSE rpad(id::text, 200, 'ab') END", 2100)
    t.compare(f"SELECT sum(hash_record_extended(q, 0)) FROM ({ENLARGING[name]} OFFSET 0) AS q", "engine")


@pytest.mark.slow(keep=["replace(d, left(d, 1), '{}')"])
@pytest.mark.parametrize(
    "value",
    ["d || '{}'", "replace(d, 'k', '{}')", "replace(d, left(d, 1), '{}')", "overlay(d PLACING '{}' FROM 1)", "array_to_string(string_to_array(d, 'k'), '{}')"],
)
def test_a_large_constant_is_not_copied_for_a_whole_dictionary(t, value):
    t.create("text", "'k' || id % 1000", 2000)
    length = f"octet_length({value.format('constant' * 50_000)})"
    t.compare(f"SELECT max({length}) FROM @ WHERE id < 5", "engine")
    t.compare(f"SELECT count(*) FROM (SELECT FROM @ WHERE {length} > 9 LIMIT 3) AS q", "engine")


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["equal", "skewed", "huge"])
def test_analyzed_values_are_not_grouped_ahead_of_an_aggregate(t, shape):
    t.create(*STORED[shape])
    t.run("ANALYZE @")
    t.compare("SELECT sum(hash_record_extended(ROW(id, d), 0)) FROM @")


@pytest.mark.slow
def test_a_parked_stream(t):
    t.create(*STORED["equal"])
    with t.bounded("the cursors"), t.db.transaction():
        for number in range(6):
            t.db.execute(f"DECLARE c{number} NO SCROLL CURSOR FOR SELECT d FROM t; MOVE 1 IN c{number}")
        t.db.execute("SELECT coldfront.drain('t'); INSERT INTO t (id) VALUES (0)")
        assert t.db.execute("MOVE ALL IN c0").rowcount == 1999


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rows.parquet", "rows.csv.zst"])
def test_copy_with_files(t, name):
    t.create(*STORED["equal"])
    url = f"file://{t.bare.run_dir}/{name}"
    t.run(f"COPY (TABLE t) TO '{url}'")
    t.db.execute("TRUNCATE t")
    t.run(f"COPY t FROM '{url}'")
    t.compare(DIGEST)


@pytest.mark.slow
def test_an_excess_fails_only_its_statement(t):
    """DuckDB does not count the strings in the states of aggregates."""
    t.add_default("repeat('terms ', 50000)", 3000)
    engine = wait_for_engine(t.bare).pid
    for _ in range(2):
        with t.bounded("the aggregate", engine_mb=2 * LIMIT_MB):
            fails(t.db, """SELECT count(m) FROM (SELECT max((d || id) COLLATE "C") AS m FROM t GROUP BY id) AS q""", "53200")
    assert wait_for_engine(t.bare).pid == engine
    wait_until("the engine has returned the memory", lambda: psutil.Process(engine).memory_info().rss < LIMIT_MB << 20)
    t.compare(DIGEST)


@pytest.mark.slow
def test_a_fetched_value_that_a_join_repeats(t):
    t.create("text", "CASE id WHEN 1 THEN repeat('terms ', 70000) ELSE rpad(id::text, 300, 'ab') END", 5000)
    t.compare("SELECT sum(hash_record_extended(q, 0)) FROM (SELECT a.n, b.d FROM @ a JOIN @ b ON a.n = b.n WHERE b.id = 1 LIMIT 2000) q")


def test_a_function_without_memory_for_its_result_does_not_end_the_engine(t):
    """The argument fits, but its copy does not. PostgreSQL then runs the query."""
    t.create("text", "repeat('a', 160000)", 1)
    engine = wait_for_engine(t.bare).pid
    t.db.execute(VARIANTS["engine"])
    assert t.db.execute("SELECT max(octet_length(split_part(repeat(d, 1000), ',', 1))) FROM t").fetchone() == (160_000_000,)
    assert wait_for_engine(t.bare).pid == engine


@pytest.mark.parametrize(
    "call",
    ["replace(d, 'a', '{}')", "replace(d, left(d, 1), '{}')", "regexp_replace(d, 'a', '{}', 'g')", r"regexp_replace(d, '(a+)', repeat('\1', 20000))"],
)
def test_a_replacement_is_measured_before_it_is_built(t, call):
    t.create("text", "CASE id WHEN 1 THEN repeat('a', 20000) WHEN 2 THEN 'a' || repeat('é', 20000) || 'a' END", 3)
    value = call.format("b" * 20_000)
    t.compare(f"SELECT count(*), max(md5({value})) FROM @ WHERE id > 1", "engine")
    t.db.execute(VARIANTS["engine"])
    with t.bounded(call):
        fails(t.db, f"SELECT max(octet_length({value})) FROM t", "53200")


@pytest.mark.slow
def test_the_largest_incompressible_values_are_changed(t):
    t.create(*LARGEST["noise"])
    t.change()


@pytest.mark.slow
def test_the_longest_arrays_are_tiered(t):
    t.create(*LARGEST["numbers"], clause="")
    t.db.execute("CALL coldfront.tier_table('t', 'ts', '30 days', method => 'rows')")
    with t.bounded("the pass"):
        Archiver(t.bare, t.bare.dir).run(t.table)
    t.run("CALL coldfront.untier_table('t')")
    t.compare(DIGEST)


@pytest.mark.slow
def test_the_longest_arrays_are_joined(t):
    t.create(*LARGEST["numbers"])
    t.compare("SELECT max(md5(array_to_string(d, ','))) FROM @", "engine")


@pytest.mark.slow
def test_long_lists_are_built_in_parts(t):
    t.create("text[]", "ARRAY(SELECT nullif(g % 99, 7) || repeat('x', g % 20) FROM generate_series(1, id / 3 * 4096 + id % 3 - 1) g)", 8)
    t.compare("SELECT id, count(*), count(e), sum(length(e)) FROM (SELECT id, unnest(d) AS e FROM @) AS q GROUP BY id ORDER BY id", "engine")
    t.compare("SELECT id, md5(array_to_string(d, ', ')) FROM @ ORDER BY id", "engine")
