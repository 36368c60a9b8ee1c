"""Keys and indexes hold for cold rows as they do on a heap: after rollbacks, and when an index is created."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator

import psutil
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "1h"}
PATHS = ["wal", "lake"]
KINDS = [*PATHS, "partition", "tiered by rows", "tiered by partitions"]
# Incompressible text of 32 times this many bytes.
NOISE = "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, {}) AS i)"
BUILD_CONCURRENTLY = "CREATE INDEX CONCURRENTLY number ON t ((code::int))"
IS_VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'number'::regclass"
numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"cold-keys-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            db.execute("""CREATE ROLE app IN ROLE coldfront_admin;
                CREATE FUNCTION public.is_order(kind text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE
                    AS $$BEGIN RETURN kind = 'order'; END$$;
                CREATE COLLATION public.any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
                CREATE EXTENSION citext; CREATE EXTENSION btree_gist""")
        yield made


class Tables:
    """A schema of an ordinary role, whose table t has only cold rows."""

    def __init__(self, bare: Bare, archiver: Archiver) -> None:
        self.bare, self.archiver, self.schema, self.sessions = bare, archiver, f"s{next(numbers)}", []
        with bare.connect() as admin:
            admin.execute(f"CREATE SCHEMA {self.schema} AUTHORIZATION app")
        self.db = self.connect()

    def connect(self) -> psycopg.Connection:
        self.sessions.append(self.bare.connect(options=f"-c search_path={self.schema},public -c role=app"))
        return self.sessions[-1]

    def create(self, kind: str, columns: str, rows: str) -> None:
        self.kind, self.leaf = kind, "t_old" if kind == "partition" else "t"
        definition = f"CREATE TABLE t ({columns}, ts date NOT NULL DEFAULT '2020-03-01')"
        if "partition" in kind:
            self.db.execute(f"""{definition} PARTITION BY RANGE (ts);
                CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01')
                USING {"iceberg" if kind == "partition" else "heap"}""")
        else:
            self.db.execute(f"{definition} USING {'iceberg' if kind in PATHS else 'heap'}")
        if kind == "lake":
            self.db.execute(f"SELECT coldfront.set_write_path('{self.schema}', 't', 'lake')")
        self.db.execute(f"INSERT INTO t {rows}")
        if kind.startswith("tiered"):
            method = "partitions" if "partition" in kind else "rows"
            self.db.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days', method => '{method}')")
            self.archiver.run(f"{self.schema}.t")
        else:
            self.drain()
        assert self.value(f"SELECT lake_rows FROM coldfront.table_size('{self.leaf}')") > 0

    def drain(self) -> None:
        if self.kind != "lake":
            self.db.execute(f"SELECT coldfront.drain('{self.leaf}')")

    def value(self, sql: str):
        return self.db.execute(sql).fetchone()[0]

    def snapshot(self) -> int:
        return self.value("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current")


@pytest.fixture
def tables(bare, tmp_path) -> Iterator[Tables]:
    made = Tables(bare, Archiver(bare, tmp_path))
    yield made
    for session in made.sessions:
        session.close()


def build_filter(db: psycopg.Connection) -> None:
    """Looks for absent keys within the bounds of the files, so that the session reads the filters."""
    with db.transaction(force_rollback=True):
        db.execute("INSERT INTO t SELECT i FROM generate_series(100, 140) AS i")
    assert any("pgsql_tmp/index" in file.path for file in psutil.Process(db.info.backend_pid).open_files())


def assert_taken(db: psycopg.Connection, *keys: int) -> None:
    for key in keys:
        fails(db, f"INSERT INTO t VALUES ('{key}')", "23505")
        assert db.execute(f"INSERT INTO t VALUES ('{key}') ON CONFLICT DO NOTHING").rowcount == 0


@pytest.mark.parametrize(("path", "key", "engine"), [("wal", "text", "own"), ("lake", "int", "own"), ("wal", "int", "other")])
def test_a_rollback_brings_back_the_keys_of_known_files(tables, path, key, engine):
    db = tables.db
    tables.create(path, f"id {key} PRIMARY KEY", "VALUES ('1'), ('2'), ('500'), ('900')")
    before = tables.snapshot()
    db.execute("DELETE FROM t WHERE id IN ('2', '900')")
    tables.drain()
    build_filter(db)
    if engine == "own":
        db.execute(f"SELECT coldfront.rollback_table('t', {before})")
    else:
        with sql_catalog(tables.bare.pg) as catalog:
            catalog.load_table((tables.schema, "t")).manage_snapshots().rollback_to_snapshot(before).commit()
    assert_taken(db, 2, 900)
    other = tables.connect()
    build_filter(other)
    assert_taken(other, 2, 900)
    assert tables.value("SELECT count(*) FROM t") == 4


@pytest.mark.parametrize("path", PATHS)
def test_an_abort_brings_back_the_keys_of_known_files(tables, path):
    db = tables.db
    tables.create(path, "id int PRIMARY KEY", "VALUES (1), (2), (500), (900)")
    with db.transaction():
        db.execute("DELETE FROM t WHERE id = 1")
        tables.drain()
        with db.transaction(force_rollback=True):
            db.execute("DELETE FROM t WHERE id IN (2, 900)")
            tables.drain()
            build_filter(db)
        assert db.execute("INSERT INTO t VALUES (2), (900) ON CONFLICT DO NOTHING").rowcount == 0
        raise psycopg.Rollback
    other = tables.connect()
    build_filter(other)
    for session in db, other:
        assert_taken(session, 1, 2, 900)


def test_a_deleted_key_is_free_although_the_filter_has_it(tables):
    tables.create("wal", "id int PRIMARY KEY", "VALUES (1), (2), (500)")
    tables.db.execute("DELETE FROM t WHERE id = 2")
    tables.drain()
    build_filter(tables.db)
    assert tables.db.execute("INSERT INTO t VALUES (2)").rowcount == 1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", KINDS)
def test_a_new_key_compares_and_evaluates_like_its_index(tables, kind):
    db = tables.db
    rows = "VALUES ('7 ', 'order', 'a'), ('7', 'note', 'A'), ('abc', 'note', 'b')"
    tables.create(kind, "code varchar(9), kind text, name citext", rows)
    for key in "code bpchar_ops", "code bpchar_pattern_ops", "(code || '') bpchar_ops", "name", "(name::text) COLLATE any_case":
        fails(db, f"CREATE UNIQUE INDEX ON t ({key}, ts)", "23505")
    db.execute("CREATE UNIQUE INDEX ON t (name text_ops, ts)")
    fails(db, "INSERT INTO t VALUES ('1', 'note', 'A')", "23505")
    db.execute("CREATE UNIQUE INDEX ON t (code bpchar_ops, kind, ts)")
    fails(db, "INSERT INTO t VALUES ('abc  ', 'note')", "23505")
    fails(db, "INSERT INTO t VALUES ('7', 'order')", "23505")

    db.execute("CREATE UNIQUE INDEX ON t ((code::int), ts) WHERE is_order(kind)")
    db.execute("CREATE UNIQUE INDEX ON t (kind, ts) WHERE is_order(kind) AND code::int > 100")
    fails(db, "INSERT INTO t VALUES ('07', 'order')", "23505")
    assert db.execute("INSERT INTO t VALUES ('8', 'order'), ('101', 'order'), ('x', 'note')").rowcount == 3
    upsert = "INSERT INTO t VALUES ('07', 'order') ON CONFLICT ((code::int), ts) WHERE is_order(kind) DO UPDATE SET name = 'z'"
    assert db.execute(f"{upsert} RETURNING code").fetchall() == [("7 ",)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", KINDS)
def test_a_new_index_must_accept_the_cold_rows(tables, kind):
    db = tables.db
    rows = f"VALUES ('abc', {NOISE.format(100)}, repeat('x', 9000), ARRAY[{NOISE.format(100)}], 0), ('1', '', '', NULL, 1)"
    tables.create(kind, "code text, noise text, padding text, tags text[], n int", rows)
    refused = {
        "((code::int))": "22P02",
        "USING hash ((code::int))": "22P02",
        "USING brin ((1 / n))": "22012",
        "(n) WHERE code::int > 0": "22P02",
        "(noise)": "54000",
        "(n) INCLUDE (noise)": "54000",
        "((noise || 'x'))": "54000",
        "(tags)": "54000",
        "USING gin (tags)": "54000",
    }
    for definition, state in refused.items():
        fails(db, f"CREATE INDEX ON t {definition}", state)
    fails(db, "ALTER TABLE t ADD UNIQUE (noise, ts)", "54000")
    for definition in "(padding)", "(noise) WHERE n > 0", "USING hash (noise)", "((code::int)) WHERE n > 0", "(md5(noise))":
        db.execute(f"CREATE INDEX ON t {definition}")
    assert db.execute("UPDATE t SET ts = ts + 1").rowcount == 2
    if kind.startswith("tiered"):
        db.execute("CALL coldfront.untier_table('t')")


def test_the_limit_of_an_index_row_is_that_of_a_heap(tables):
    db = tables.db
    tables.create("wal", "v text", f"SELECT {NOISE.format(300)}")
    db.execute("CREATE TABLE h USING heap AS TABLE t")
    sizes = {"btree (left(v, {}))": 2692, "gin ((ARRAY[left(v, {})]))": 2700, "gist (ts) INCLUDE (v) WHERE {} > 0": 0}
    for table in "h", "t":
        for definition, size in sizes.items():
            db.execute(f"CREATE INDEX ON {table} USING {definition.format(size)}")
            fails(db, f"CREATE INDEX ON {table} USING {definition.format(size + 1)}", "54000")


@pytest.mark.parametrize("kind", ["wal", "lake", "tiered by rows"])
def test_a_concurrent_build_must_accept_the_cold_rows(tables, kind):
    db = tables.db
    tables.create(kind, "code text", "VALUES ('abc'), ('1')")
    fails(db, BUILD_CONCURRENTLY, "22P02")
    db.execute("UPDATE t SET code = '2' WHERE code = 'abc'")
    db.execute(BUILD_CONCURRENTLY)
    db.execute("REINDEX INDEX CONCURRENTLY number")
    assert tables.value(IS_VALID)


def test_a_concurrent_build_meets_the_rows_that_reach_the_lake_meanwhile(tables):
    db = tables.db
    tables.create("lake", "code text", "VALUES ('1')")
    with db.transaction(), tables.bare.connect() as watcher:
        db.execute("INSERT INTO t VALUES ('abc')")
        build = Running(tables.connect(), BUILD_CONCURRENTLY)
        waits_for(watcher, build.pid, "Lock")
    build.fails("22P02")
    fails(db, "REINDEX INDEX number", "22P02")
    fails(db, "REINDEX INDEX CONCURRENTLY number", "22P02")
    assert not tables.value(IS_VALID)
    db.execute("DELETE FROM t WHERE code = 'abc'")
    db.execute("REINDEX INDEX number")
    assert tables.value(IS_VALID)


def test_an_attached_table_must_satisfy_the_indexes_of_its_parent(tables):
    tables.create("wal", "code text", "VALUES ('abc')")
    tables.db.execute("CREATE TABLE parent (LIKE t) PARTITION BY RANGE (ts); CREATE INDEX ON parent ((code::int))")
    fails(tables.db, "ALTER TABLE parent ATTACH PARTITION t DEFAULT", "22P02")


def test_a_deleted_row_need_not_satisfy_an_index_until_it_comes_back(tables):
    db = tables.db
    tables.create("wal", "code text", "VALUES ('abc'), ('1')")
    before = tables.snapshot()
    db.execute("DELETE FROM t WHERE code = 'abc'")
    db.execute("CREATE UNIQUE INDEX number ON t ((code::int)); INSERT INTO t VALUES ('2')")
    fails(db, "INSERT INTO t VALUES ('01')", "23505")
    db.execute("DROP INDEX number; CREATE INDEX ON t ((code::int))")
    fails(db, f"SELECT coldfront.rollback_table('t', {before})", "22P02")


GUARDED = [
    "SELECT code::int FROM t WHERE is_order(kind) GROUP BY 1",
    "SELECT DISTINCT code::int FROM t WHERE is_order(kind)",
    "SELECT sum(code::int) FILTER (WHERE is_order(kind)) FROM t",
    "SELECT sum(CASE WHEN is_order(kind) THEN 7 / n END) FROM t",
    "SELECT code::int FROM t WHERE is_order(kind) ORDER BY 1 LIMIT 1",
    "SELECT max(code::int) FROM t GROUP BY kind HAVING is_order(kind)",
    "SELECT v FROM (SELECT kind, sum(code::int) AS v FROM t GROUP BY 1) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT kind, sum(7 / n) AS v FROM t GROUP BY 1) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT DISTINCT kind, code::int AS v FROM t) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT kind, sum(code::int) OVER (PARTITION BY kind) AS v FROM t) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT kind, 7 / n AS v FROM t WHERE n + 1 > 0 UNION ALL SELECT 'note', 1) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT kind, code::int AS v FROM t UNION SELECT 'note', 1) AS s WHERE is_order(kind)",
    "SELECT v FROM (SELECT kind, sum(code::int) AS v FROM t GROUP BY 1) AS s WHERE kind = (SELECT reverse('redro'))",
    "SELECT v FROM (SELECT DISTINCT ON (kind) kind, code::int AS v FROM t ORDER BY 1, 2) AS s WHERE is_order(kind)",
    "WITH s AS (SELECT kind, sum(code::int) AS v FROM t GROUP BY 1) SELECT v FROM s WHERE is_order(kind)",
    "SELECT sum(a.code::int) FROM t AS a JOIN t AS b USING (kind) WHERE is_order(b.kind) AND is_order(a.kind)",
    "SELECT sum(code::int) FROM t JOIN (VALUES ('order'), ('note')) AS k (kind) USING (kind) WHERE is_order(k.kind)",
]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["wal", "tiered by rows", "tiered by partitions"])
def test_a_query_evaluates_no_expression_for_a_row_that_postgresql_removes(tables, kind):
    tables.create(kind, "code text, kind text, n int", "VALUES ('7', 'order', 1), ('abc', 'note', 0)")

    def outcome(query: str):
        try:
            return tables.db.execute(query).fetchall()
        except psycopg.DataError as error:
            return error.sqlstate

    assert [query for query in GUARDED if outcome(query) != [(7,)]] == []
