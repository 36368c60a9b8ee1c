"""Programs that read a table in ranges of ctid, or take a sample of it, get its cold rows too.

The methods of PeerDB and Airbyte are written in SQL here. DuckDB and postgres_fdw run themselves, with their defaults.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise

import duckdb
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import LOCAL, wait_until
from table_kinds import ALL_KINDS, HEAP, HOT_SINCE, Table, drain, make_cold
from twin_tables import NEW, OLD, SETTINGS

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

COLUMNS = "id int NOT NULL, ts date NOT NULL, v text"
TABLES = {name: Table("app", name.replace("-", "_"), kind) for name, kind in ({"heap": HEAP} | ALL_KINDS).items()}
WITH_BLOCKS = [name for name in TABLES if name != "heap"]
# The cold rows have no block, and the others fill several.
ROWS = "INSERT INTO {} SELECT i, {}, repeat('v', 100) FROM generate_series({}, {}) AS i"
IDS = [*range(1, 7), *range(8, 3401)]
BLOCKS = "SELECT pg_relation_size(to_regclass(%s)) / current_setting('block_size')::int"
STORED_BYTES = "SELECT size FROM pg_stat_file(pg_relation_filepath(%s))"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"ranges-{os.getpid()}", **SETTINGS, autovacuum="off") as made:
        with made.connect() as db:
            db.execute("CREATE SCHEMA app; CREATE ROLE reader LOGIN; GRANT USAGE ON SCHEMA app TO reader")
            for table in TABLES.values():
                db.execute(f"{table.create(COLUMNS)}; {ROWS.format(table, OLD, 1, 3000)}")
            make_cold(db, Archiver(made, made.dir), list(TABLES.values()))
            for table in TABLES.values():
                db.execute(f"{ROWS.format(table, NEW, 3001, 3400)}; DELETE FROM {table} WHERE id = 7; UPDATE {table} SET v = 'new' WHERE id = 8")
            db.execute("GRANT SELECT ON ALL TABLES IN SCHEMA app TO reader")
            db.execute("VACUUM ANALYZE")
        yield made


@pytest.fixture(scope="module")
def admin(bare) -> Iterator[psycopg.Connection]:
    with bare.connect() as db:
        yield db


@pytest.fixture
def db(bare) -> Iterator[psycopg.Connection]:
    with bare.connect(user="reader") as reader:
        yield reader


def column(db: psycopg.Connection, query: str, *arguments: object) -> list:
    return [row[0] for row in db.execute(query, arguments or None)]


def refusal(db: psycopg.Connection, query: str, *arguments: object) -> str:
    with pytest.raises(psycopg.errors.FeatureNotSupported) as error:
        column(db, query, *arguments)
    return str(error.value)


@contextmanager
def exported_snapshot(bare: Bare) -> Iterator[tuple[psycopg.Connection, str]]:
    with bare.connect(user="reader") as db:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        yield db, column(db, "SELECT pg_export_snapshot()")[0]


def peerdb_ranges(db: psycopg.Connection, table: str) -> list[tuple[str, str, str]]:
    """Divides the blocks of each leaf into at most three ranges, none of which is open. A leaf without blocks is skipped."""
    if column(db, "SELECT relkind = 'p' FROM pg_class WHERE oid = to_regclass(%s)", table)[0]:
        children = column(db, "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = to_regclass(%s)", table)
        return [found for child in children for found in peerdb_ranges(db, child)]
    (blocks,) = column(db, BLOCKS, table)
    bounds = sorted({part * blocks // 3 for part in range(4)})
    return [(table, f"({first},0)", f"({end - 1},65535)") for first, end in pairwise(bounds)]


def peerdb_read(bare: Bare, snapshot: str, ranges: list[tuple[str, str, str]]) -> list[int]:
    """Reads each range in a session of its own."""
    found = []
    for leaf, first, last in ranges:
        with bare.connect(user="reader") as db:
            db.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '{snapshot}'")
            found += column(db, f"SELECT id FROM ONLY {leaf} WHERE ctid BETWEEN %s AND %s", first, last)
    return sorted(found)


def airbyte_read(db: psycopg.Connection, table: str) -> list[int]:
    """Reads two blocks at a time in one transaction, and leaves the last range open."""
    bounds = [f"({block},0)" for block in range(0, column(db, BLOCKS, table)[0] + 1, 2)]
    query = f"SELECT id, ctid::text FROM {table} WHERE ctid > %s::tid"
    with db.transaction():
        db.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        closed = [found for pair in pairwise(bounds) for found in column(db, f"{query} AND ctid <= %s::tid", *pair)]
        return sorted(closed + column(db, query, bounds[-1]))


@pytest.mark.parametrize("kind", WITH_BLOCKS)
def test_the_methods_of_peerdb_and_airbyte_copy_every_row(bare, db, kind):
    with exported_snapshot(bare) as (first, snapshot):
        assert peerdb_read(bare, snapshot, peerdb_ranges(first, str(TABLES[kind]))) == IDS
    assert airbyte_read(db, str(TABLES[kind])) == IDS


def test_a_table_that_appears_as_a_view_is_not_taken_for_empty(bare, admin):
    admin.execute("CREATE TABLE app.read_only USING iceberg AS SELECT 1 AS id")
    admin.execute("SELECT coldfront.release_iceberg_table('app', 'read_only')")
    admin.execute("SELECT coldfront.adopt_iceberg_table('app', 'read_only'); GRANT SELECT ON app.read_only TO reader")
    with exported_snapshot(bare) as (first, snapshot), pytest.raises(psycopg.errors.UndefinedColumn):
        peerdb_read(bare, snapshot, peerdb_ranges(first, "app.read_only"))


@pytest.mark.parametrize("kind", ["wal", "rows", "partitions-wal"])
def test_any_division_into_ranges_returns_each_row_once(db, kind):
    table, places = TABLES[kind], ["(0,1)", "(0,2)", "(1,0)", "(2,1)", "(3,17)", "(4,291)", "(5,32767)", "(6,65535)"]
    for below, above in ("ctid < {}", "ctid >= {}"), ("ctid <= {}", "{} < ctid"), ("NOT ctid > {} OR id < 0", "ctid > {} OR id < 0"):
        bounds = [f"'{place}'" for place in ["(0,0)", *places, "(4294967295,65535)"]]
        ranges = [f"({above.format(low)}) AND ({below.format(high)})" for low, high in pairwise(bounds)]
        assert sorted(found for each in ranges for found in column(db, f"SELECT id FROM {table} WHERE {each}")) == IDS, below
    blocks = "(SELECT format('(%s,0)', n)::tid, format('(%s,0)', n + 5)::tid FROM generate_series(0, 95, 5) AS n) AS b (low, high)"
    for query in [
        f"SELECT id FROM {table} JOIN {blocks} ON ctid BETWEEN low AND high",
        f"SELECT id FROM {blocks}, LATERAL (SELECT id FROM {table} WHERE ctid >= low AND ctid < high OFFSET 0) AS part",
        f"SELECT id FROM {table} WHERE ctid < (SELECT tid '(99,0)')",
    ]:
        assert sorted(column(db, query)) == IDS, query
    assert column(db, f"SELECT id FROM {table} WHERE ctid > (SELECT NULL::tid)") == []


@pytest.mark.parametrize("kind", ["rows", "partitions-wal"])
def test_a_later_range_reads_nothing(db, kind):
    plan = column(db, f"EXPLAIN (ANALYZE) SELECT id FROM {TABLES[kind]} WHERE ctid >= '(2,0)' AND ctid < '(3,0)'")
    assert {"never executed" in line for line in plan if "Scan" in line} == {True}, plan


def test_a_missing_row_of_an_outer_join_is_in_no_range(db):
    assert column(db, "SELECT i FROM unnest('{6, 7}'::int[]) AS i LEFT JOIN app.rows AS t ON id = i WHERE t.ctid < '(99,0)'") == [6]


@pytest.mark.parametrize("kind", ["wal", "rows", "partitions-lake"])
def test_ranges_select_the_rows_to_change(admin, kind):
    with admin.transaction(force_rollback=True):
        delete = f"DELETE FROM {TABLES[kind]} WHERE ctid >= (SELECT %s::tid) AND ctid < %s AND id %% 2 = 0 RETURNING id"
        assert sorted(column(admin, delete, "(2,0)", "(99,0)") + column(admin, delete, "(0,0)", "(2,0)")) == [n for n in IDS if n % 2 == 0]
        assert sorted(column(admin, f"SELECT id FROM {TABLES[kind]} WHERE ctid < '(99,0)'")) == [n for n in IDS if n % 2]


@pytest.mark.parametrize("kind", ["wal", "rows", "partitions-wal"])
def test_a_client_cannot_continue_after_the_ctid_of_a_row(bare, db, kind):
    for last in column(db, f"SELECT ctid FROM {TABLES[kind]} WHERE id IN (100, 3100)"):
        assert "as the bound of a range" in refusal(db, f"SELECT id FROM {TABLES[kind]} WHERE ctid > %s", last)
        # Airbyte resumes an interrupted load in this way.
        with bare.connect(user="reader") as later:
            assert "as the bound of a range" in refusal(later, f"SELECT ctid::text FROM {TABLES[kind]} WHERE ctid > %s", last)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["wal", "rows", "partitions-wal"])
def test_rows_may_move_between_the_ranges(bare, admin, kind):
    table = Table("app", f"moving_{TABLES[kind].name}", ALL_KINDS[kind])
    admin.execute(f"{table.create(COLUMNS)}; {ROWS.format(table, OLD, 1, 300)}")
    archiver = Archiver(bare, bare.dir)
    if table.kind.is_partitioned:
        admin.execute(f"CREATE TABLE {table}_older PARTITION OF {table} FOR VALUES FROM ('2001-01-01') TO ('2020-01-01')")
    if table.kind.tiering:
        admin.execute(f"CALL coldfront.tier_table('{table}', 'ts', {HOT_SINCE.format('2020-01-01')}, method => '{table.kind.tiering}')")
        archiver.run(str(table))

    def read(first: int, end: int) -> list[int]:
        with bare.connect() as db:
            return column(db, f"SELECT id FROM {table} WHERE ctid >= '({first},0)' AND ctid < '({end},0)'")

    before = read(0, 2), read(2, 99)
    if table.kind.tiering:
        archiver.call("set", "--table", str(table), "--hot-period", "1 year")
        archiver.run(str(table))
    else:
        drain(admin, table)
    assert sorted(before[0] + read(2, 99)) == sorted(before[1] + read(0, 2)) == list(range(1, 301))


def test_ranges_are_refused_with_a_snapshot_from_before_the_tiering(bare, admin):
    table = Table("app", "overtaken", ALL_KINDS["rows"])
    admin.execute(f"{table.create(COLUMNS)}; GRANT SELECT ON {table} TO reader; {ROWS.format(table, OLD, 1, 300)}")
    with exported_snapshot(bare) as (_, snapshot):
        assert 0 < len(peerdb_read(bare, snapshot, [(str(table), "(0,0)", "(1,65535)")])) < 300
        admin.execute(f"CALL coldfront.tier_table('{table}', 'ts', '1 year')")
        with pytest.raises(psycopg.errors.SerializationFailure, match="tiered after the snapshot"):
            peerdb_read(bare, snapshot, [(str(table), "(2,0)", "(99,65535)")])


@pytest.mark.slow
def test_a_partition_that_is_archived_after_the_snapshot_is_not_skipped(bare, admin):
    table = Table("app", "late", ALL_KINDS["partitions-wal"])
    admin.execute(f"{table.create(COLUMNS)}; {ROWS.format(table, OLD, 1, 10)}")
    admin.execute(f"CREATE TABLE app.late_older PARTITION OF {table} FOR VALUES FROM ('2001-01-01') TO ('2020-01-01')")
    admin.execute(f"INSERT INTO {table} VALUES (0, '2001-02-03')")
    admin.execute(f"CALL coldfront.tier_table('{table}', 'ts', make_interval(days => current_date - '2020-02-01'), method => 'partitions')")
    archiver = Archiver(bare, bare.dir)
    archiver.run(str(table))
    admin.execute("GRANT SELECT ON ALL TABLES IN SCHEMA app TO reader")
    with exported_snapshot(bare) as (first, snapshot):
        archiver.call("set", "--table", str(table), "--hot-period", "1 year")
        archiver.run(str(table), COLDFRONT_ARCHIVER_LOCK_WAIT_S="1")
        assert column(admin, "SELECT to_regclass('app.late_old')") == [None]
        # PeerDB takes a partition that has been dropped since its snapshot for empty.
        with pytest.raises(psycopg.errors.SerializationFailure, match="cutoff moved"):
            peerdb_read(bare, snapshot, peerdb_ranges(first, "app._late_cold"))


def test_no_size_is_zero_although_the_heap_part_has_no_page(admin, db):
    admin.execute("CREATE TABLE app.numbers (id int) USING iceberg; GRANT SELECT ON app.numbers TO reader; CREATE TABLE app.empty (id int)")
    admin.execute("INSERT INTO app.numbers SELECT generate_series(1, 5)")
    admin.execute("SELECT coldfront.drain('app.numbers')")
    admin.execute("CREATE VIEW app.sizes AS SELECT pg_relation_size('app.numbers'); GRANT SELECT ON app.sizes TO reader")
    admin.execute("CREATE FUNCTION app.bytes() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN PG_RELATION_SIZE('app.numbers'); END $$")
    sizes = """SELECT pg_relation_size(%(t)s), pg_relation_size(%(t)s, 'main'), pg_table_size(%(t)s) - maps, pg_total_relation_size(%(t)s) - maps
                 FROM (SELECT pg_relation_size(%(t)s, 'fsm') + pg_relation_size(%(t)s, 'vm')) AS other_forks (maps)"""
    for vacuum in "VACUUM (TRUNCATE, ANALYZE)", "VACUUM FULL":
        wait_until("the truncation", lambda v=vacuum: admin.execute(f"{v} app.numbers") and column(admin, STORED_BYTES, "app.numbers") == [0])
        assert db.execute(sizes, {"t": "app.numbers"}).fetchone() == (8192,) * 4
        assert column(db, "SELECT relpages FROM pg_class WHERE oid = 'app.numbers'::regclass") == [1]
    assert column(db, "TABLE app.sizes") == column(db, "SELECT app.bytes()") == [8192]
    admin.execute("""CREATE FUNCTION app.quoted(regclass) RETURNS bigint LANGUAGE sql AS 'SELECT PG_RELATION_SIZE($1)';
                     CREATE FUNCTION app.parsed(regclass) RETURNS bigint RETURN pg_relation_size($1, 'main');
                     CREATE FUNCTION app.nested() RETURNS bigint RETURN app.quoted('app.numbers');
                     CREATE FUNCTION app.listed() RETURNS SETOF bigint STABLE LANGUAGE sql AS 'TABLE app.sizes'""")
    for call in "quoted('app.numbers')", "parsed('app.numbers')", "nested()", "listed()":
        assert column(db, f"SELECT * FROM app.{call}") == [8192], call
    assert db.execute(sizes, {"t": "app.empty"}).fetchone() == (0,) * 4
    assert db.execute(sizes, {"t": "4000000000"}).fetchone() == (None,) * 4
    assert column(db, "SELECT pg_relation_size('app.rows')") == column(admin, STORED_BYTES, "app.rows")
    with admin.transaction(force_rollback=True), pytest.raises(psycopg.errors.InsufficientPrivilege, match="pg_table_size"):
        admin.execute("REVOKE EXECUTE ON FUNCTION pg_table_size FROM PUBLIC; SET ROLE reader; SELECT pg_table_size('app.numbers')")


@pytest.mark.parametrize("method", ["SYSTEM", "BERNOULLI"])
@pytest.mark.parametrize("kind", WITH_BLOCKS)
def test_a_sample_has_rows_of_both_tiers_and_repeats(admin, db, kind, method):
    def sample(percent: float, seed: float, session: psycopg.Connection = db) -> list[int]:
        return sorted(column(session, f"SELECT id FROM {TABLES[kind]} TABLESAMPLE {method} (%s) REPEATABLE (%s)", percent, seed))

    assert (sample(100, 1), sample(0, 1)) == (IDS, [])
    half = sample(50, 1)
    assert half == sample(50, 1, admin) != sample(50, 2)
    assert set(sample(20, 1)) <= set(half) <= set(IDS) and len(set(half)) == len(half)
    # The names of the files are random. Each margin is more than six standard deviations.
    assert abs(len(half) - 1700) < (1500 if method == "SYSTEM" else 200)


@pytest.mark.parametrize("kind", ["wal", "rows", "partitions-wal"])
def test_a_sample_is_the_same_in_every_plan(admin, kind):
    table = TABLES[kind]
    sampled = f"{table} AS t TABLESAMPLE BERNOULLI (30) REPEATABLE (5)"
    with admin.transaction(force_rollback=True):
        admin.execute(f"CREATE UNIQUE INDEX ON {table} (id, ts)")
        rows = sorted(column(admin, f"SELECT id FROM {sampled}"))
        assert column(admin, f"SELECT id FROM {sampled} ORDER BY id LIMIT 5") == rows[:5]
        assert [n for n in range(1, 13) if column(admin, f"SELECT id FROM {sampled} WHERE id = {n} AND ts = {OLD}")] == [n for n in rows if n < 13]
        assert sorted(column(admin, f"SELECT id FROM {sampled} WHERE id < 99 FOR UPDATE")) == [n for n in rows if n < 99]
        admin.execute("SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off")
        assert sorted(column(admin, f"SELECT id FROM generate_series(1, 30) AS i JOIN {sampled} ON id = i")) == [n for n in rows if n <= 30]
        lateral = f"SELECT (SELECT count(*) FROM {table} TABLESAMPLE BERNOULLI (p) REPEATABLE (5)) FROM unnest('{{100, 0, 30}}'::real[]) AS p"
        assert column(admin, lateral) == [len(IDS), 0, len(rows)]
        admin.execute(f"UPDATE {table} SET v = NULL WHERE id % 3 = 0")
        assert sorted(column(admin, f"SELECT id FROM {table} TABLESAMPLE SYSTEM (100)")) == IDS
    unseeded = f"SELECT id FROM {table} TABLESAMPLE BERNOULLI (50) WHERE id < 3000 ORDER BY id"
    assert column(admin, unseeded) != column(admin, unseeded)


def test_a_sample_checks_its_arguments_and_follows_policies(admin):
    for clause, state in ("SYSTEM (101)", "2202H"), ("BERNOULLI (NULL)", "2202H"), ("SYSTEM (1) REPEATABLE (NULL)", "2202G"), ("system_rows (5)", "0A000"):
        with admin.transaction(force_rollback=True), pytest.raises(psycopg.DatabaseError) as error:
            admin.execute(f"CREATE EXTENSION tsm_system_rows; SELECT FROM app.lake TABLESAMPLE {clause}")
        assert error.value.sqlstate == state
    with admin.transaction(force_rollback=True):
        admin.execute("ALTER TABLE app.rows ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON app.rows USING (id % 1100 = 0); SET LOCAL ROLE reader")
        for clause in "TABLESAMPLE SYSTEM (100)", "WHERE ctid < '(99,0)'":
            assert sorted(column(admin, f"SELECT id FROM app.rows {clause}")) == [1100, 2200, 3300]


def test_duckdb_reads_every_kind_of_table(bare):
    with duckdb.connect(config={"extension_directory": str(LOCAL / "duckdb/extensions"), "autoinstall_known_extensions": False}) as duck:
        duck.execute(f"LOAD postgres_scanner; ATTACH 'host=127.0.0.1 port={bare.pg.port} user=reader dbname={bare.pg.dbname}' AS pg (TYPE postgres)")
        # The second setting makes these small tables as many tasks as large ones are by default.
        for setting in "RESET pg_pages_per_task", "SET pg_pages_per_task = 2":
            duck.execute(setting)
            for table in TABLES.values():
                assert [found for (found,) in duck.execute(f"SELECT id FROM pg.{table} ORDER BY id").fetchall()] == IDS, (setting, table)


def test_postgres_fdw_reads_and_analyzes_every_kind_of_table(bare, admin):
    with admin.transaction(force_rollback=True):
        admin.execute(f"""
            CREATE EXTENSION postgres_fdw;
            CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{bare.pg.port}', dbname '{bare.pg.dbname}');
            CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'reader');
            CREATE SCHEMA far;
            IMPORT FOREIGN SCHEMA app FROM SERVER far INTO far""")
        # It takes a sample only of a table that has more rows than it needs, which are 300 times this target.
        admin.execute("SET LOCAL default_statistics_target = 3")
        for table in TABLES.values():
            assert column(admin, f"SELECT id FROM far.{table.name} ORDER BY id") == IDS, table
            admin.execute(f"ANALYZE far.{table.name}")
            statistics = """SELECT reltuples, histogram_bounds::text::int[] FROM pg_class JOIN pg_stats ON (schemaname, tablename) = ('far', relname)
                             WHERE oid = %s::regclass AND attname = 'id'"""
            rows, bounds = admin.execute(statistics, [f"far.{table.name}"]).fetchone()
            assert abs(rows - len(IDS)) < 10 and bounds[0] < 100 and bounds[-1] > 3300, (table, rows, bounds)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("name", ["awaiting", "awaiting_old"])
def test_a_partition_may_get_its_cold_tier_between_two_ranges(bare, name):
    with bare.connect() as admin:
        admin.execute(f"""DROP TABLE IF EXISTS awaiting; CREATE TABLE awaiting ({COLUMNS}) PARTITION BY RANGE (ts);
                          CREATE TABLE awaiting_old PARTITION OF awaiting FOR VALUES FROM ('1990-01-01') TO ('2025-01-01');
                          {ROWS.format("awaiting", OLD, 1, 1000)}""")
        with bare.connect() as earlier:
            earlier.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
            admin.execute("CALL coldfront.tier_table('awaiting', 'ts', '30 days')")
            fails(earlier, f"SELECT id FROM {name} WHERE ctid >= '(5,0)'", "40001")
        with bare.connect() as reader:
            for condition in "ctid <= '(2,5)'", "(ctid::text::point)[0] < 2":
                fails(reader, f"DELETE FROM {name} WHERE {condition}", "0A000")
            first = reader.execute(f"SELECT id FROM {name} WHERE ctid < '(5,0)'").fetchall()
            admin.execute("CALL coldfront.archive_now('awaiting')")
            second = reader.execute(f"SELECT id FROM {name} WHERE ctid >= '(5,0)'").fetchall()
        assert sorted(first + second) == [(number,) for number in range(1, 1001)]
