"""With the default settings, a dump has all rows of each table that it includes, and its restore tiers them again."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest
import sample
from archive import Archiver, about_to_cut_over, make
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import Postgres, Stack, wait_until
from table_kinds import KINDS, Table, make_cold, settle
from warehouse import findings, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TABLES = [Table("app", name.replace("-", "_"), kind) for name, kind in KINDS.items()]
COLUMNS = "id int NOT NULL, gone int, ts date NOT NULL, t text DEFAULT 'none' CHECK (t <> 'bad'), n serial"
ROWS = r"""SELECT i, date '2020-01-01' + i * 4 + (i / 91) * 20000, (ARRAY[NULL, '', E'a\t"b",\\.\n(é)', 'v' || i])[i % 4 + 1]
             FROM generate_series(1, 100) AS i"""
# How each table is stored and tiered, without the names that a restore may choose anew.
DESCRIPTION = """SELECT v.table_name, c.relkind, t.kind, t.write_path, t.time_column, t.cutoff, w.cutoff, v.hot_table,
                        to_jsonb(p) - 'created_at', to_jsonb(m)
                   FROM coldfront.partition_config AS p FULL JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
                   LEFT JOIN coldfront.archive_watermark AS w USING (schema_name, table_name)
                   LEFT JOIN coldfront.maintenance_config AS m USING (schema_name, table_name)
                   LEFT JOIN pg_class AS c ON c.oid = coldfront._view_of(v) LEFT JOIN coldfront._table(v) AS t ON true
                  WHERE schema_name = 'app' ORDER BY table_name"""
NUMBERS = itertools.count()


def client(pg: Postgres, name: str, database: str, *argv: str, check: bool = True, user: str | None = None):
    return pg.tool(name, "-d", f"host=127.0.0.1 port={pg.port} user={user or pg.user} dbname={database}", *argv, check=check)


def dump(pg: Postgres, *argv: str, database: str = "original", user: str | None = None) -> str:
    path = str(pg.dir / f"dump-{next(NUMBERS)}")
    assert client(pg, "pg_dump", database, "--no-sync", "-f", path, *argv, user=user).stderr == ""
    return path


def restore(pg: Postgres, db: psycopg.Connection, path: str, *argv: str, user: str | None = None) -> str:
    """Returns the warnings."""
    if Path(path).is_file() and Path(path).read_bytes().startswith(b"--"):
        done = client(pg, "psql", db.info.dbname, "-q", "-v", "ON_ERROR_STOP=1", "-f", path, *argv, user=user)
    else:
        done = client(pg, "pg_restore", db.info.dbname, path, *argv, user=user)
    others = "SELECT FROM pg_stat_activity WHERE application_name IN ('psql', 'pg_restore')"
    wait_until("the restore to end", lambda: db.execute(others).rowcount == 0)
    return done.stderr


@contextmanager
def database(pg: Postgres, name: str = "restored", has_extension: bool = False) -> Iterator[psycopg.Connection]:
    with pg.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE {name} OWNER app STRATEGY file_copy")
        try:
            with pg.connect(dbname=name, prepare_threshold=None, options="-csearch_path=public") as db:
                if has_extension:
                    db.execute("CREATE EXTENSION coldfront")
                yield db
        finally:
            admin.execute(f"DROP DATABASE {name} (FORCE)")


class ArchiverOf(Archiver):
    """The archiver of another database than the server's first."""

    def __init__(self, bare: Bare, db: psycopg.Connection) -> None:
        super().__init__(bare, bare.dir)
        self.dsn = f"postgres://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{db.info.dbname}"


def change(db: psycopg.Connection, number: int, tables: list[Table] = TABLES) -> None:
    for table in [*tables, "app.twin"]:
        db.execute(f"UPDATE {table} SET t = 'changed' WHERE id % 20 = {number}; DELETE FROM {table} WHERE id % 20 = {10 + number}")
        db.execute(f"INSERT INTO {table} (id, ts) VALUES ({200 + number}, '2020-06-01')")


def rows(db: psycopg.Connection, table: object) -> list[tuple]:
    return db.execute(f"SELECT id, ts, t, n FROM {table} ORDER BY id, n").fetchall()


def differing(db: psycopg.Connection, expected: list[tuple], tables: list[Table] = TABLES) -> list[str]:
    return [str(table) for table in tables if rows(db, table) != expected]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"complete-dumps-{os.getpid()}", **{"coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app LOGIN; CREATE ROLE reader")
        yield made


@pytest.fixture(scope="module")
def original(bare: Bare) -> Iterator[psycopg.Connection]:
    """A table of each kind, with cold, deleted and undrained rows, all of which belong to an ordinary role."""
    with database(bare.pg, "original", has_extension=True) as db:
        db.execute(f"SET ROLE app; CREATE SCHEMA app; CREATE TABLE app.twin ({COLUMNS})")
        db.execute(f"INSERT INTO app.twin (id, ts, t) {ROWS}")
        for table in TABLES:
            db.execute(table.create(f"{COLUMNS}, PRIMARY KEY ({table.key})"))
            db.execute(f"{table.drop_column('gone')}; INSERT INTO {table} (id, ts, t) {ROWS}; GRANT SELECT ON {table} TO reader")
        db.execute("ALTER TABLE app.wal SET (partition_by = 'year(ts)', sort_by = 'id DESC')")
        db.execute("CREATE TABLE app.child (id int REFERENCES app.rows); INSERT INTO app.child VALUES (5)")
        db.execute("CREATE VIEW app.report AS SELECT count(*) FROM app.wal JOIN app.rows USING (id); RESET ROLE")
        make_cold(db, ArchiverOf(bare, db), TABLES)
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, snapshots_min) VALUES ('app', 'rows', 7)")
        db.execute("CREATE TABLE dropped (id int) USING iceberg; DROP TABLE dropped")
        change(db, 1)
        yield db


@pytest.fixture(scope="module")
def expected(original: psycopg.Connection) -> list[tuple]:
    return rows(original, "app.twin")


@pytest.fixture(scope="module")
def archive(bare: Bare, original: psycopg.Connection) -> str:
    return dump(bare.pg, "-Fc", user="app")


@pytest.mark.slow
def test_the_dump_of_the_owner_restores_every_kind_of_table(bare, original, expected, archive):
    with database(bare.pg) as db:
        assert restore(bare.pg, db, archive, "--jobs=3") == ""
        assert differing(db, expected) == [] and sample.errors(db) == []
        assert db.execute(DESCRIPTION).fetchall() == original.execute(DESCRIPTION).fetchall()
        # Only the ten recent rows have ever been in the heap of a tiered table, and no row in that of another.
        heaps = "SELECT (pg_stat_file(pg_relation_filepath(t))).size FROM unnest('{app.rows, app.wal, app._partitions_wal_cold}'::regclass[]) AS t"
        assert db.execute(heaps).fetchall() == [(8192,), (0,), (0,)]
        assert db.execute('SELECT count(*) FROM coldfront_cold."app.rows"').fetchone()[0] == sum(row[1].year == 2020 for row in expected)

        db.execute("SELECT coldfront.take_over(schema_name, table_name) FROM coldfront.tiered_views")
        change(db, 2)
        for table in TABLES:
            settle(db, ArchiverOf(bare, db), table)
            fails(db, f"INSERT INTO {table} (id, ts, t) VALUES (300, '2020-01-01', 'bad')", "23514")
            fails(db, f"INSERT INTO {table} (ts) VALUES ('2020-01-01')", "23502")
            fails(db, f"INSERT INTO {table} (id, ts) VALUES (5, '2020-01-21')", "23505")
            assert db.execute("SELECT has_table_privilege('reader', %s, 'SELECT')", [str(table)]).fetchone() == (True,)
        fails(db, "DELETE FROM app.rows WHERE id = 5", "23503")
        assert differing(db, rows(db, "app.twin")) == [] and differing(original, expected) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "option"),
    [("-Fp", "--single-transaction"), ("-Fd --jobs=3", "--exit-on-error"), ("--rows-per-insert=50", "-X"), ("-Fc --load-via-partition-root", "-1")],
)
def test_each_format_restores_all_rows(bare, original, expected, form, option):
    with database(bare.pg) as db:
        assert restore(bare.pg, db, dump(bare.pg, *form.split()), option) == ""
        assert differing(db, expected) == [] and sample.errors(db) == []
        assert db.execute(DESCRIPTION).fetchall() == original.execute(DESCRIPTION).fetchall()


@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.name)
def test_a_dump_of_one_table_restores_all_its_rows(bare, original, expected, table):
    path = dump(bare.pg, f"--table-and-children={table}" if table.kind.is_partitioned else f"--table={table}", user="app")
    with database(bare.pg, has_extension=True) as db:
        db.execute("CREATE SCHEMA app AUTHORIZATION app")
        assert restore(bare.pg, db, path) == ""
        described = db.execute(DESCRIPTION).fetchall()
        assert rows(db, table) == expected and described and all(row in original.execute(DESCRIPTION).fetchall() for row in described)


@pytest.mark.slow
def test_the_schema_and_then_the_data(bare, original, expected):
    with database(bare.pg, has_extension=True) as db:
        restore(bare.pg, db, dump(bare.pg, "--schema=app", "--schema-only", user="app"))
        assert differing(db, []) == []
        restore(bare.pg, db, dump(bare.pg, "--schema=app", "--data-only", user="app"))
        assert differing(db, expected) == [] and sample.errors(db) == []


def test_a_database_without_the_extension_gets_heap_tables(bare, original, expected):
    with database(bare.pg) as db:
        assert restore(bare.pg, db, dump(bare.pg, "--schema=app", "--no-security-labels")) == ""
        assert differing(db, expected) == []
        assert db.execute("SELECT count(*) FROM pg_extension WHERE extname = 'coldfront'").fetchone() == (0,)


@pytest.mark.slow
def test_an_ordinary_owner_restores_all_rows_and_their_tiers(bare, original, expected, archive):
    with database(bare.pg, has_extension=True) as db:
        warnings = restore(bare.pg, db, archive, "--no-comments", "--verbose", "--exit-on-error", user="app")
        assert "without its tiering" not in warnings
        assert differing(db, expected) == [] and sample.errors(db) == []
        assert [row[:3] for row in db.execute(DESCRIPTION)] == [row[:3] for row in original.execute(DESCRIPTION)]


@pytest.mark.slow
def test_clean_returns_to_the_dump_and_lets_the_former_files_expire(bare, original, expected, archive):
    with database(bare.pg) as db:
        restore(bare.pg, db, archive)
        change(db, 2)
        assert restore(bare.pg, db, archive, "--clean", "--if-exists") == ""
        assert differing(db, expected) == [] and sample.errors(db) == []
        assert db.execute(DESCRIPTION).fetchall() == original.execute(DESCRIPTION).fetchall()
        assert db.execute("SELECT count(*) FROM coldfront.kept_table WHERE expires").fetchone() == (len(TABLES),)


@pytest.mark.slow
@pytest.mark.parametrize("options", [["--exit-on-error"], ["--single-transaction"], ["--jobs=3"]], ids=lambda options: options[0][2:])
def test_clean_replaces_what_the_columns_use(bare, options):
    # Each table has a single dependency, because the first object that is dropped would free it from all others.
    objects = {
        "state": ("TYPE state AS ENUM ('new', 'paid')", "'paid'", ["wal", "rows", "partitions-wal", "partitioned-rows"]),
        "size[]": ("TYPE size AS ENUM ('small')", "'{small}'", ["lake"]),
        "pair": ("TYPE pair AS (a int, b text)", "'(1,a)'", ["wal"]),
        "positive": ("DOMAIN positive AS int CHECK (VALUE > 0)", "1", ["rows"]),
        "citext": ("EXTENSION citext", "'Paid'", ["rows"]),
        "text COLLATE bytewise": ("COLLATION bytewise (locale = 'C')", "'paid'", ["wal"]),
    }
    with database(bare.pg, has_extension=True) as db:
        tables: list[Table] = []
        for column_type, (definition, value, kinds) in objects.items():
            db.execute(f"CREATE {definition}")
            for kind in kinds:
                tables.append(table := Table("public", f"t{len(tables)}", KINDS[kind]))
                db.execute(table.create(f"ts date NOT NULL, v {column_type}"))
                db.execute(f"INSERT INTO {table} VALUES ('2020-05-05', {value}), ('2100-01-01', {value})")
        make_cold(db, ArchiverOf(bare, db), tables)
        contents = " UNION ALL ".join(f"SELECT '{table}', ts, v::text FROM {table}" for table in tables) + " ORDER BY 1, 2"
        before, path = db.execute(contents).fetchall(), dump(bare.pg, "-Fc", database="restored")
        db.execute("ALTER TYPE state RENAME VALUE 'paid' TO 'settled'")

        assert restore(bare.pg, db, path, "--clean", "--if-exists", *options) == ""
        assert db.execute(contents).fetchall() == before and sample.errors(db) == []
        counts = "SELECT count(*), (SELECT count(*) FROM coldfront.kept_table WHERE expires) FROM coldfront.tiered_views"
        assert db.execute(counts).fetchone() == (len(tables), len(tables))


@pytest.mark.slow
def test_clean_keeps_a_table_that_is_not_in_the_dump_but_uses_its_type(bare):
    with database(bare.pg, has_extension=True) as db:
        db.execute("CREATE TYPE state AS ENUM ('new')")
        path = dump(bare.pg, "-Fc", database="restored")
        db.execute("CREATE TABLE later USING iceberg AS SELECT 'new'::state AS v; SELECT coldfront.drain('later')")
        done = client(bare.pg, "pg_restore", "restored", path, "--clean", "--if-exists", check=False)
        assert "cannot drop type public.state" in done.stderr
        assert db.execute("SELECT v::text FROM later").fetchall() == [("new",)] and sample.errors(db) == []


def test_another_engine_reads_the_restored_table_with_its_layout(bare, original, expected):
    with bare.connect() as db, sql_catalog(bare.pg) as catalog:
        # As during any restore, the table's owner has no privilege on this schema.
        db.execute("CREATE SCHEMA app")
        restore(bare.pg, db, dump(bare.pg, "--table=app.wal"))
        table = catalog.load_table("app.wal")
        assert sorted(table.scan().to_arrow()["id"].to_pylist()) == [row[0] for row in expected]
        assert [str(field.transform) for field in table.spec().fields] == ["year"]
        assert [field.direction.value for field in table.sort_order().fields] == ["desc"]


@pytest.mark.slow
def test_no_pass_drops_a_partition_that_a_restore_has_yet_to_load(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        name = make(source, "public", "events", [-4, -3, 0], rows=5)
        source.execute(f"CALL coldfront.tier_table('{name}', hot_period => '1 month', premake => 0)")
        path = dump(bare.pg, "-Fc", database="source")
        restore(bare.pg, db, path, "--section=pre-data")
        with bare.pg.connect(dbname="restored") as loading:
            loading.execute("SELECT set_config('search_path', '', false); SET check_function_bodies = off; SET row_security = off")
            assert "while a dump is being restored" in ArchiverOf(bare, db).run(name, code=1).stderr
            restore(bare.pg, db, path, "--section=data", "--section=post-data")
        wait_until("a pass", lambda: ArchiverOf(bare, db).run(name, code=None).returncode == 0)
        assert db.execute('SELECT count(*), (SELECT count(*) FROM events) FROM coldfront_cold."public.events"').fetchone() == (10, 15)


@pytest.mark.slow
@pytest.mark.parametrize("lifecycle", ["--hot-period", "--retention-period"])
def test_passes_between_the_schema_and_the_data_keep_the_empty_partitions(bare, lifecycle):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        name = make(source, "public", "events", [-4, -3], rows=5)
        ArchiverOf(bare, source).call("register", "--table", name, lifecycle, "1 month", "--premake", "0")
        restore(bare.pg, db, dump(bare.pg, "--schema-only", database="source"))
        # An interrupted load leaves pages without rows.
        with db.transaction(force_rollback=True):
            db.execute(f"INSERT INTO {name} (id, ts) VALUES (%s, %s)", source.execute(f"SELECT id, ts FROM {name} LIMIT 1").fetchone())
        ArchiverOf(bare, db).run(name)
        assert db.execute("SELECT partitions, due, lag FROM coldfront.archive_status()").fetchall() == [(3, 0, None)]
        restore(bare.pg, db, dump(bare.pg, "--data-only", database="source"))
        query = f"SELECT t::text FROM {name} AS t ORDER BY ts, id"
        assert db.execute(query).fetchall() == source.execute(query).fetchall()
        ArchiverOf(bare, db).run(name)
        assert db.execute("SELECT partitions FROM coldfront.archive_status()").fetchall() == [(1,)]


@pytest.mark.slow
def test_no_pass_drops_a_partition_while_the_data_of_a_later_dump_arrives(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("""CREATE TABLE e (ts date NOT NULL) PARTITION BY RANGE (ts);
                          CREATE TABLE first PARTITION OF e FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
                          CREATE TABLE second PARTITION OF e FOR VALUES FROM ('2020-02-01') TO ('2020-03-01');
                          CALL coldfront.tier_table('e', hot_period => '1 month', method => 'partitions')""")
        restore(bare.pg, db, dump(bare.pg, "--schema-only", database="source"))
        db.execute("CALL coldfront.tier_table('e', hot_period => '2 months')")
        db.execute("CALL coldfront.archive_now('e')")
        with bare.pg.connect(dbname="restored") as loading:
            loading.execute("SELECT set_config('search_path', '', false); SET check_function_bodies = off; SET row_security = off")
            loading.execute("INSERT INTO public.first VALUES ('2020-01-05')")
            db.execute("CALL coldfront.archive_now('e')")
            loading.execute("INSERT INTO public.second VALUES ('2020-02-05')")
        wait_until("a pass", lambda: db.execute("CALL coldfront.archive_now('e')") and db.execute("TABLE _e_cold").rowcount == 2)


@pytest.mark.slow
def test_no_pass_comes_between_the_sections_of_a_dump(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        name = make(source, "public", "events", [-4, -3], rows=5)
        source.execute(f"CREATE INDEX ON {name} (id)")
        ArchiverOf(bare, source).call("register", "--table", name, "--hot-period", "1 month")
        path = dump(bare.pg, "-Fc", database="source")
        for section in "pre-data", "data":
            restore(bare.pg, db, path, f"--section={section}")
            assert "while a dump is being restored" in ArchiverOf(bare, db).run(name, code=1).stderr
        ((_, problem, _),) = findings(db, "restore")
        assert "until its indexes have been restored" in problem
        assert restore(bare.pg, db, path, "--section=post-data") == ""
        ArchiverOf(bare, db).run(name)
        assert db.execute('SELECT count(*), (SELECT bool_and(indisvalid) FROM pg_index) FROM coldfront_cold."public.events"').fetchone() == (10, True)


@pytest.mark.slow
def test_no_row_expires_before_the_foreign_keys_are_restored(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("""CREATE TABLE orders (id int PRIMARY KEY, ts date); CREATE TABLE items (id int REFERENCES orders ON DELETE CASCADE);
                          INSERT INTO orders VALUES (1, '1990-01-01'), (2, current_date); INSERT INTO items VALUES (1), (2);
                          CALL coldfront.tier_table('orders', 'ts', '1 month', '1 year')""")
        path = dump(bare.pg, "-Fc", database="source")
        restore(bare.pg, db, path, "--section=pre-data", "--section=data")
        assert "while a dump is being restored" in ArchiverOf(bare, db).run("public.orders", code=1).stderr
        assert restore(bare.pg, db, path, "--section=post-data") == ""
        db.execute("CALL coldfront.archive_now('orders')")
        assert db.execute("TABLE items").fetchall() == [(2,)]


@pytest.mark.slow
def test_a_dump_during_a_pass_has_each_row_once(bare):
    with bare.connect() as source, database(bare.pg, has_extension=True) as db:
        source.execute("CREATE SCHEMA busy")
        name = make(source, "busy", "events", [-4, 0], rows=5)
        source.execute(f"CALL coldfront.tier_table('{name}', hot_period => '1 month', premake => 0)")
        source.execute("SELECT coldfront._tier_prepare('busy', 'events'), coldfront._tier_convert('busy', 'events')")
        with about_to_cut_over(source, Archiver(bare, bare.dir), name) as (other, going):
            path = dump(bare.pg, "--exclude-schema=app", database=bare.pg.dbname)
            other.rollback()
            assert going.wait(60) == 0
        assert "capture_" not in Path(path).read_text() and restore(bare.pg, db, path) == ""
        ArchiverOf(bare, db).run(name)
        query = f"SELECT t::text FROM {name} AS t ORDER BY ts, id"
        assert db.execute(query).fetchall() == source.execute(query).fetchall()


@pytest.mark.slow
def test_a_dump_has_the_rows_of_its_snapshot(bare):
    with database(bare.pg, "source", has_extension=True) as db, bare.pg.connect(dbname="source", autocommit=False) as old:
        db.execute("CREATE TABLE t USING iceberg AS SELECT 'before' AS v; SELECT coldfront.drain('t')")
        old.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        (snapshot,) = old.execute("SELECT pg_export_snapshot()").fetchone()
        db.execute("UPDATE t SET v = 'after'")
        db.execute("SELECT coldfront.drain('t')")
        assert "FROM stdin;\nbefore\n\\.\n" in Path(dump(bare.pg, f"--snapshot={snapshot}", database="source")).read_text()


@pytest.mark.slow
def test_old_rows_that_the_lake_cannot_store_stay_hot(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("CREATE TABLE t (ts date, v numeric(5,2)); CALL coldfront.tier_table('t', 'ts', '1 year')")
        source.execute("INSERT INTO t VALUES ('2020-01-01', 'NaN'), ('2020-01-02', 1), (NULL, 2), ('2020-01-03', 3), (now(), 4)")
        ArchiverOf(bare, source).run("public.t", code=None)
        restore(bare.pg, db, dump(bare.pg, database="source"))
        query = "SELECT ts, v::text FROM t ORDER BY v"
        assert db.execute(query).fetchall() == source.execute(query).fetchall()
        assert db.execute('SELECT count(*) FROM coldfront_cold."public.t"').fetchone() == (2,)


def create_read_only(db: psycopg.Connection, name: str) -> None:
    db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT 1 AS id")
    db.execute("SELECT coldfront.drain(%s)", [name])
    db.execute("SELECT coldfront.release_iceberg_table('public', %s)", [name])
    db.execute("SELECT coldfront.adopt_iceberg_table('public', %s)", [name])


@pytest.mark.slow
def test_generated_columns_and_a_read_only_view_with_options(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("CREATE TABLE plain (id int GENERATED BY DEFAULT AS IDENTITY, g int GENERATED ALWAYS AS (id * 2) STORED) USING iceberg")
        source.execute("INSERT INTO plain DEFAULT VALUES; COMMENT ON COLUMN plain.g IS 'twice'; SELECT coldfront.drain('plain')")
        create_read_only(source, "special")
        source.execute("ALTER VIEW special SET (security_barrier); ALTER TABLE plain ALTER id SET STATISTICS 500")
        for selection in "--table=special", "--schema=public", "--exclude-schema=coldfront_cold", "--exclude-table-data=coldfront.*":
            refusal = client(bare.pg, "pg_dump", "source", selection, check=False)
            assert refusal.returncode == 1 and "would have public.special without its cold rows" in refusal.stderr, selection
        for selection in "--table=plain", "--table=special --schema-only", "--exclude-table=special":
            dump(bare.pg, *selection.split(), database="source")
        assert restore(bare.pg, db, dump(bare.pg, database="source")) == ""
        db.execute("INSERT INTO plain DEFAULT VALUES")
        assert db.execute("SELECT *, col_description('plain'::regclass, 2) FROM plain ORDER BY id").fetchall() == [(1, 2, "twice"), (2, 4, "twice")]
        assert db.execute("SELECT id, reloptions FROM special, pg_class WHERE oid = 'special'::regclass").fetchall() == [(1, ["security_barrier=true"])]
        assert db.execute(
            "SELECT count(*) FROM coldfront_catalog.iceberg_tables AS t WHERE coldfront._owns_files(coldfront._table_ref(table_namespace, table_name))"
        ).fetchone() == (2,)
        assert db.execute("SELECT max(attstattarget) FROM pg_attribute WHERE attrelid = 'plain'::regclass").fetchone() == (500,)
        source.execute("ALTER VIEW special RESET (security_barrier)")
        dump(bare.pg, "--table=special", database="source")


@pytest.mark.slow
def test_a_view_of_a_foreign_table(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id; SELECT coldfront.drain('t')")
        source.execute('CREATE VIEW a AS TABLE coldfront_cold."public.t"')
        assert "without its cold rows" in client(bare.pg, "pg_dump", "source", "--table=t", check=False).stderr
        path = dump(bare.pg, database="source")
        assert restore(bare.pg, db, path) == "" and db.execute("TABLE a UNION ALL TABLE t").fetchall() == [(1,), (1,)]


@pytest.mark.slow
def test_two_levels_and_restores_over_a_table_with_other_tiers(bare):
    with database(bare.pg, has_extension=True) as db:
        db.execute("""CREATE TABLE t (k int, ts date) PARTITION BY LIST (k);
                      CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1) PARTITION BY RANGE (ts);
                      CREATE TABLE t1_old PARTITION OF t1 FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
                      CREATE TABLE t1_new PARTITION OF t1 FOR VALUES FROM ('2021-01-01') TO ('2200-01-01');
                      INSERT INTO t VALUES (1, '2020-05-05'), (1, '2100-01-01')""")
        before = dump(bare.pg, "-Fc", database="restored")
        db.execute("CALL coldfront.tier_table('t', hot_period => '1 month', method => 'partitions')")
        ArchiverOf(bare, db).run("public.t")
        tiered = dump(bare.pg, "-Fc", database="restored")
        for path, options, registered in (tiered, [], 1), (before, [], 0), (tiered, [], 1), (tiered, ["--no-security-labels"], 0):
            assert restore(bare.pg, db, path, "--clean", "--if-exists", *options) == ""
            assert db.execute("SELECT count(*), (SELECT count(*) FROM coldfront.tiered_views) FROM t").fetchone() == (2, registered)


@pytest.mark.slow
def test_a_label_changes_only_the_layout_and_how_files_are_written(bare):
    with database(bare.pg, has_extension=True) as db:
        db.execute("""SET ROLE app; CREATE TABLE t ("set-properties" int, "{""coldfront.owner"": ""x""}" int);
                      SECURITY LABEL FOR coldfront ON TABLE t IS '{"kind": "decoupled", "properties": {"coldfront.owner": "x"},
                          "layout": {"metadata": ["set-properties", {"coldfront.owner": "x"}]}}'; RESET ROLE""")
        assert db.execute("SELECT coldfront._lake_property(iceberg_table, 'coldfront.owner') <> 'x' FROM coldfront.tiered_views").fetchall() == [(True,)]


@pytest.mark.slow
def test_grants_of_time_travel_follow_their_tables(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg) as db:
        source.execute("CREATE ROLE leaver; CREATE TABLE t (id int) USING iceberg; CREATE TABLE left_out (id int) USING iceberg")
        source.execute("SELECT coldfront.grant_time_travel(t, r) FROM unnest('{t, left_out}'::regclass[]) AS t, unnest('{reader, leaver}'::text[]) AS r")
        path = dump(bare.pg, "--exclude-table=left_out", database="source")
        source.execute("DROP ROLE leaver")
        assert "not granted to leaver" in restore(bare.pg, db, path)
        assert db.execute("SELECT relation::text, grantee::text FROM coldfront.time_travel_grant").fetchall() == [("t", "reader")]


@pytest.mark.slow
def test_an_erasure_names_the_table_that_a_restore_has_replaced(bare):
    with database(bare.pg, has_extension=True) as db:
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
        restore(bare.pg, db, dump(bare.pg, "-Fc", database="restored"), "--clean", "--if-exists")
        notices: list[str] = []
        db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        db.execute("CALL coldfront.erase_deleted_rows('t', dry_run => true)")
        (remedy,) = (notice.split(" runs ")[1] for notice in notices if "replaced by a restore" in notice)
        db.execute(remedy)
        assert db.execute("TABLE coldfront.dropped_tables").fetchall() == []


def test_references_are_announced(bare, original):
    done = client(bare.pg, "pg_dump", "original options=-ccoldfront.dump_cold_rows=false", "--schema-only")
    assert done.stderr.count("only refers to the rows") == len(TABLES) and "SECURITY LABEL" not in done.stdout


@pytest.mark.slow
def test_a_rest_catalog(bare, stack: Stack):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg, has_extension=True) as db:
        for session in source, db:
            for name, value in stack.coldfront_settings().items():
                session.execute(f"SET {name} = '{value}'; ALTER DATABASE {session.info.dbname} SET {name} FROM CURRENT")
            stack.give_secrets(session)
        schema = f"dumped_{os.getpid()}"
        tables = [Table(schema, name.replace("-", "_"), KINDS[name]) for name in ("wal", "rows", "partitions-lake")]
        source.execute(f"SET ROLE app; CREATE SCHEMA {schema}")
        for table in tables:
            source.execute(f"{table.create(COLUMNS)}; INSERT INTO {table} (id, ts, t) {ROWS}")
        source.execute("RESET ROLE")
        make_cold(source, ArchiverOf(bare, source), tables)
        source.execute(f"CREATE TABLE {schema}.adopted USING iceberg AS TABLE {tables[0]}")
        source.execute(f"SELECT coldfront.release_iceberg_table('{schema}', 'adopted'); SELECT coldfront.adopt_iceberg_table('{schema}', 'adopted')")
        tables.append(Table(schema, "adopted", KINDS["lake"]))
        expected = rows(source, tables[0])
        shared = "SELECT count(*) FROM coldfront.tiered_views WHERE table_uuid = ANY (%s)"
        uuids = source.execute("SELECT array_agg(table_uuid) FROM coldfront.tiered_views").fetchone()
        restore(bare.pg, db, dump(bare.pg, "-Fc", database="source"))
        assert differing(db, expected, tables) == [] and db.execute(shared, uuids).fetchone() == (0,)
        for table in tables:
            db.execute(f"DELETE FROM {table}")
        assert differing(source, expected, tables) == []


@pytest.mark.slow
def test_clean_replaces_a_table_that_is_adopted_read_only(bare):
    with database(bare.pg, has_extension=True) as db:
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
        db.execute("SELECT coldfront.release_iceberg_table('t'); SELECT coldfront.adopt_iceberg_table('public', 't')")
        adopted = "SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 't'"
        before = db.execute(adopted).fetchall()
        restore(bare.pg, db, dump(bare.pg, "-Fc", database="restored"), "--clean", "--if-exists", "--exit-on-error")
        assert db.execute("TABLE t").fetchall() == [(1,)] and sample.errors(db) == []
        assert db.execute(adopted).fetchall() == before and db.execute("TABLE coldfront.dropped_tables").fetchall() == []


def test_a_label_needs_the_owner_and_an_empty_table(bare):
    label = """SECURITY LABEL FOR coldfront ON TABLE t IS '{{"kind": "{}"}}'"""
    with database(bare.pg, has_extension=True) as db:
        db.execute("CREATE TABLE t (id int)")
        fails(db, f"SET ROLE app; {label.format('decoupled')}", "42501")
        fails(db, label.format("another"), "22023")
        db.execute("INSERT INTO t VALUES (1)")
        fails(db, label.format("decoupled"), "55000")
        assert db.execute("TABLE coldfront.tiered_views").fetchall() == []


def test_a_session_that_poses_as_pg_dump_gains_no_privilege(bare, original):
    with bare.pg.connect(dbname="original", options="-csearch_path= -capplication_name=pg_dump -crole=reader") as db:
        for statement in "COPY app._partitions_wal_cold TO STDOUT", "LOCK coldfront.lake_state IN ACCESS SHARE MODE", "TABLE pg_catalog.pg_authid":
            db.execute("BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                with db.cursor().copy(statement) if statement.startswith("COPY") else db.execute(statement):
                    pass
            db.execute("ROLLBACK")


@pytest.mark.slow
def test_a_pattern_selects_the_rows_that_it_selected_before_the_tiering(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg, has_extension=True) as db:
        name = make(source, "public", "events", [-4, -3, 0], rows=5)
        source.execute("ALTER TABLE p97_events RENAME TO events_now")
        source.execute(f"CALL coldfront.tier_table('{name}', hot_period => '1 month', premake => 0)")
        ArchiverOf(bare, source).run(name)
        without_rows = Path(dump(bare.pg, "--exclude-table-data=events*", database="source")).read_text()
        assert "CREATE TABLE public._events_cold" in without_rows and "COPY public." not in without_rows
        restore(bare.pg, db, dump(bare.pg, "--strict-names", "--table=events*", database="source"))
        assert db.execute('SELECT count(*), (SELECT count(*) FROM events) FROM coldfront_cold."public.events"').fetchone() == (10, 15)


@pytest.mark.slow
def test_no_partition_goes_away_between_the_snapshot_and_the_locks_of_a_dump(bare):
    with database(bare.pg, "source", has_extension=True) as source, bare.pg.connect(dbname="source") as holder:
        source.execute("CREATE TABLE locked_first ()")
        name = make(source, "public", "events", [-4, -3, 0], rows=5)
        source.execute(f"CALL coldfront.tier_table('{name}', hot_period => '1 month', premake => 0)")
        source.execute("SELECT coldfront._tier_prepare('public', 'events'), coldfront._tier_convert('public', 'events')")
        holder.execute("BEGIN; LOCK locked_first")
        with ThreadPoolExecutor() as pool:
            dumping = pool.submit(dump, bare.pg, database="source")
            wait_until("the dump to wait", lambda: source.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
            archiving = pool.submit(ArchiverOf(bare, source).run, name, code=None)
            wait_until("the cutover to be postponed", lambda: archiving.done() or "a dump is starting" in bare.pg.log.read_text())
            holder.execute("ROLLBACK")
            assert "CREATE TABLE public._events_cold" in Path(dumping.result()).read_text()
        ArchiverOf(bare, source).run(name)
        assert source.execute('SELECT count(*) FROM coldfront_cold."public.events"').fetchone() == (10,)


def test_the_foreign_data_of_another_server_changes_nothing(bare, original, expected):
    original.execute("CREATE FOREIGN DATA WRAPPER other; CREATE SERVER coldfront_old FOREIGN DATA WRAPPER other")
    try:
        path = dump(bare.pg, "--data-only", "--table=app.rows", "--include-foreign-data=coldfront_old")
    finally:
        original.execute("DROP FOREIGN DATA WRAPPER other CASCADE")
    assert Path(path).read_text().partition("FROM stdin;\n")[2].partition("\n\\.\n")[0].count("\n") + 1 == len(expected)


def test_a_dump_may_have_an_encoding_with_few_characters(bare, original):
    assert "(é)" in Path(dump(bare.pg, "--encoding=LATIN1")).read_text(encoding="latin1")


@pytest.mark.slow
@pytest.mark.postgres(18, "pg_dump --statistics")
def test_a_read_only_table_is_restored_with_statistics(bare):
    with database(bare.pg, "source", has_extension=True) as source, database(bare.pg, has_extension=True) as db:
        create_read_only(source, "t")
        source.execute("ANALYZE t")
        assert restore(bare.pg, db, dump(bare.pg, "-Fc", "--statistics", "--table=t", database="source"), "--single-transaction") == ""
        assert db.execute("TABLE t").fetchall() == [(1,)]
