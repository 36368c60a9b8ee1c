"""Dumps of the parts of tables, with their cold rows or with references, restore every row once and never affect the original."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import psycopg
import pytest
import sample
from archive import content, make
from bare import Bare
from conftest import SCRATCH
from probe import fails
from stack import Postgres, Stack, wait_until
from warehouse import files, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
OPTION = "--include-foreign-data=coldfront"
SETTING = "options=-ccoldfront.dump_cold_rows=on"
REFERENCES = "options=-ccoldfront.dump_cold_rows=off"
# The dump has the parts of each table, and its cold rows in coldfront.dumped_rows.
PARTS = "parts"


def tool(pg: Postgres, name: str, database: str, *argv: str, check: bool = True):
    return pg.tool(name, "-d", f"host=127.0.0.1 port={pg.port} user={pg.user} dbname={database}", *argv, check=check)


@contextmanager
def used_parts(pg: Postgres, dbname: str) -> Iterator[None]:
    """Gives each foreign table a view in the schema users_of_parts, so that dumps have the parts of all tables."""
    with pg.connect(dbname=dbname) as db:
        db.execute("CREATE SCHEMA users_of_parts")
        for number, (name,) in enumerate(db.execute("SELECT quote_ident(foreign_table) FROM coldfront.tiered_views").fetchall()):
            db.execute(f"CREATE VIEW users_of_parts.v{number} AS TABLE coldfront_cold.{name}")
        try:
            yield
        finally:
            db.execute("DROP SCHEMA users_of_parts CASCADE")


def dump(pg: Postgres, way: str | None, *argv: str, database: str | None = None) -> str:
    path, database = str(pg.dir / f"dump-{len(list(pg.dir.glob('dump-*')))}"), database or pg.dbname
    source = f"{database} { {SETTING: SETTING, None: REFERENCES}.get(way, '') }"
    options = {OPTION: [OPTION], PARTS: ["--exclude-schema=users_of_parts"]}.get(way, [])
    with used_parts(pg, database.split()[0]) if way == PARTS else nullcontext():
        tool(pg, "pg_dump", source, "--no-sync", "-f", path, *argv, *options)
    return path


def dump_with_foreign_data(source: Bare, *argv: str, are_rows_first: bool = False) -> str:
    """Writes the script that earlier releases wrote for --include-foreign-data: the references, the layouts and the cold rows."""
    path = Path(dump(source.pg, None, *argv))
    script = path.read_text()
    with source.connect() as db:

        def block(target: str, query: str) -> str:
            with db.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
                return f"COPY {target} FROM stdin;\n{b''.join(copy).decode()}\\.\n"

        blocks = ""
        if "\nCOPY coldfront.tiered_views " in script:
            layouts = "SELECT foreign_table, coldfront._dumped_layout(foreign_table) FROM coldfront.tiered_views"
            blocks = block("coldfront.dumped_rows (foreign_table, layout)", layouts)
        for table in sample.TABLES:
            # The undrained rows are in the data of the real table already.
            real_table, cold = "_events_cold" if table == "events" else table, f'coldfront_cold."public.{table}"'
            undrained = re.search(rf"(?ms)^COPY public\.{real_table} \(id, .*?\n(.*?)^\\\.$", script)[1]
            ids = ",".join(row.partition("\t")[0] for row in undrained.splitlines())
            blocks += block(cold, f"SELECT * FROM {cold} WHERE id <> ALL ('{{{ids}}}')")
    at = script.index("\nCOPY ") + 1 if are_rows_first else script.rindex("\n\\.\n") + 4
    path.write_text(script[:at] + blocks + script[at:])
    return str(path)


def restore(pg: Postgres, db: psycopg.Connection, path: str, *argv: str) -> None:
    if Path(path).is_file() and Path(path).read_bytes().startswith(b"--"):
        done = tool(pg, "psql", db.info.dbname, "-q", "-v", "ON_ERROR_STOP=1", "-f", path, *argv)
    else:
        done = tool(pg, "pg_restore", db.info.dbname, path, *argv)
    assert done.stderr == ""
    wait_until("the restore to end", lambda: not db.execute("SELECT coldfront._is_being_restored(NULL)").fetchone()[0])


@contextmanager
def database(pg: Postgres, name: str = "restored") -> Iterator[psycopg.Connection]:
    with pg.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE {name} STRATEGY file_copy")
        try:
            with pg.connect(dbname=name, prepare_threshold=None, options="-csearch_path=public") as db:
                yield db
        finally:
            admin.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.fixture(scope="module")
def source() -> Iterator[Bare]:
    with Bare(SCRATCH / f"dumps-{os.getpid()}", **SETTINGS) as bare:
        with bare.connect() as db:
            sample.create(bare.pg, db)
            db.execute("CREATE TABLE dropped (id int) USING iceberg")
            db.execute("DROP TABLE dropped")
            db.execute("CREATE ROLE backup LOGIN IN ROLE pg_read_all_data")
        yield bare


@pytest.fixture(scope="module")
def expected(source: Bare) -> dict:
    with source.connect() as db:
        return sample.rows(db)


@pytest.fixture(scope="module")
def target() -> Iterator[Postgres]:
    with Bare(SCRATCH / f"restores-{os.getpid()}", **SETTINGS) as bare:
        yield bare.pg


def use(db: psycopg.Connection, expected: dict) -> None:
    assert sample.rows(db) == expected and sample.errors(db) == []
    sample.change(db, 3)
    sample.drain(db)
    sample.rows(db)
    fails(db, "INSERT INTO events (ts, kind) VALUES ('2025-01-02', 9)", "23503")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "form", "options"),
    [(PARTS, "-Fp", "-1"), (PARTS, "-Fc", "-j4"), (OPTION, "-Fc", "-j4"), (SETTING, "-Fp", "-X"), (SETTING, "-Fd -j2", "-j4")],
)
def test_a_restore_into_another_lake(source: Bare, target: Postgres, expected: dict, way, form, options) -> None:
    path = dump(source.pg, way, *form.split(), database=f"{source.pg.dbname} user=backup")
    with database(target) as db:
        restore(target, db, path, options)
        use(db, expected)


@pytest.mark.slow
def test_the_layout_is_restored(source: Bare, target: Postgres, expected: dict) -> None:
    with target.connect() as db, sql_catalog(target) as catalog:
        restore(target, db, dump(source.pg, PARTS, "-Fc"))
        table = catalog.load_table("public.direct")
        assert sorted(table.scan().to_arrow()["id"].to_pylist()) == [row[0] for row in expected["direct"]]
        assert {task.file.partition[0] for task in table.scan().plan_files()} == {660, 661}
        assert [field.direction.value for field in table.sort_order().fields] == ["desc"]
        sample.program(target, db, "archiver", "run")
        sample.program(target, db, "compactor", "run", "--all")
        assert sample.rows(db) == expected


def reordered(pg: Postgres, path: str, are_rows_first: bool) -> str:
    """Returns an option that makes pg_restore load the cold rows before or after all other data."""
    lines = pg.tool("pg_restore", "--list", path).stdout.splitlines()
    data = [at for at, line in enumerate(lines) if " TABLE DATA " in line]
    span = slice(data[0], data[-1] + 1)
    lines[span] = sorted(lines[span], key=lambda line: (" coldfront dumped_rows " in line) != are_rows_first)
    # A parallel restore can also add keys before it loads the cutoffs.
    lines.sort(key=lambda line: " TABLE DATA coldfront archive_watermark " in line)
    Path(f"{path}.list").write_text("\n".join(lines))
    return f"--use-list={path}.list"


@pytest.mark.slow
@pytest.mark.parametrize("are_rows_first", [True, False])
def test_a_restore_into_the_same_warehouse(source: Bare, expected: dict, are_rows_first: bool) -> None:
    path, before = dump(source.pg, PARTS, "-Fc"), files(source.warehouse)
    with database(source.pg) as db, source.connect() as original:
        restore(source.pg, db, path, reordered(source.pg, path, are_rows_first))
        use(db, expected)
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'direct', true)")
        assert sample.rows(original) == expected and before <= files(source.warehouse)


@pytest.mark.slow
def test_a_restore_into_the_same_rest_catalog(target: Postgres, stack: Stack) -> None:
    bucket = f"dumps-{os.getpid()}"
    stack.weed.shell(f"s3tables.bucket -create -name {bucket} -account admin")
    with database(target, "original") as original, database(target) as db:
        for session in original, db:
            for name, value in {**stack.coldfront_settings(), "coldfront.warehouse": bucket}.items():
                session.execute(f"SET {name} = '{value}'; ALTER DATABASE {session.info.dbname} SET {name} FROM CURRENT")
            session.execute("CREATE EXTENSION coldfront")
            stack.give_secrets(session)
        sample.create(target, original)
        expected, path = sample.rows(original), dump(target, PARTS, "-Fc", database="original")
        for are_rows_first in False, True:
            restore(target, db, path, "--clean", "--if-exists", reordered(target, path, are_rows_first))
            use(db, expected)
        restore(target, db, dump(target, SETTING, "-Fc", database="original"), "--clean", "-j4")
        use(db, expected)
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'direct', true)")
        use(original, expected)


@pytest.mark.slow
@pytest.mark.parametrize(("way", "option"), [(None, "--if-exists"), (PARTS, "-j4"), (SETTING, "-1")])
def test_clean_returns_to_the_state_of_the_dump(source: Bare, expected: dict, way: str | None, option: str) -> None:
    path = dump(source.pg, way, "-Fc")
    with database(source.pg) as db:
        restore(source.pg, db, path)
        sample.change(db, 3)
        db.execute("CREATE TABLE later USING iceberg AS SELECT 1 AS id")
        restore(source.pg, db, path, "--clean", option)
        assert sample.rows(db) == expected and db.execute("TABLE later").fetchall() == [(1,)]
        fails(db, "DROP TABLE _events CASCADE", "0A000")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("way", [None, PARTS])
def test_a_dump_that_is_replayed_in_the_original_changes_nothing(source: Bare, expected: dict, way: str | None) -> None:
    path = dump(source.pg, way, "-Fc", "--exclude-table-data=public.*")
    done = tool(source.pg, "pg_restore", source.pg.dbname, "--data-only", path, check=False)
    with source.connect() as db:
        assert "already in use" in done.stderr and sample.rows(db) == expected and sample.errors(db) == []


@pytest.mark.slow
@pytest.mark.parametrize("way", [None, PARTS])
def test_clean_spares_a_renamed_table(target: Postgres, way: str | None) -> None:
    with database(target) as db:
        # A dump drops the delta before the table if the table's schema sorts first.
        db.execute("CREATE EXTENSION coldfront; CREATE SCHEMA app")
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id; CREATE TABLE app.o USING iceberg AS SELECT 7 AS id")
        path = dump(target, way, "-Fc", database=db.info.dbname)
        db.execute("INSERT INTO t VALUES (2); INSERT INTO app.o VALUES (8); ALTER TABLE t RENAME TO renamed")
        done = tool(target, "pg_restore", db.info.dbname, "--clean", "--if-exists", path, check=False)
        assert db.execute("TABLE app.o").fetchall() == [(7,)]
        db.execute("INSERT INTO renamed VALUES (3)")
        assert db.execute("TABLE renamed ORDER BY id").fetchall() == [(1,), (2,), (3,)] and sample.errors(db) == []
        assert "now belongs to public.renamed" in done.stderr
        fails(db, "TABLE t", "42P01")


@pytest.mark.slow
@pytest.mark.parametrize("catalog", ["embedded", "rest"])
def test_clean_restores_a_dropped_table(target: Postgres, catalog: str, request: pytest.FixtureRequest) -> None:
    with database(target) as db:
        db.execute("CREATE EXTENSION coldfront; CREATE SCHEMA undone; SET search_path = undone")
        if catalog == "rest":
            stack = request.getfixturevalue("stack")
            for name, value in stack.coldfront_settings().items():
                db.execute(f"SET {name} = '{value}'; ALTER DATABASE {db.info.dbname} SET {name} FROM CURRENT")
            stack.give_secrets(db)
        db.execute("CREATE TABLE t USING iceberg AS SELECT 1 AS id")
        db.execute("SELECT coldfront.drain('t')")
        path = dump(target, None, "-Fc", database=db.info.dbname)
        db.execute("DROP TABLE t")
        restore(target, db, path, "--clean", "--if-exists")
        assert db.execute("TABLE t").fetchall() == [(1,)] and sample.errors(db) == []
        assert db.execute("TABLE coldfront.dropped_tables").fetchall() == []
        db.execute("DROP TABLE t")


@pytest.mark.slow
@pytest.mark.parametrize("way", [None, PARTS])
def test_constraints_that_are_not_valid(target: Postgres, way: str | None) -> None:
    """A dump adds them after the rows, to the hot table first if its schema sorts before coldfront_cold."""
    names = "SELECT conrelid::regclass::text, convalidated FROM pg_constraint WHERE conname = 'positive' ORDER BY 1"
    with database(target, "original") as original, database(target) as db:
        original.execute("CREATE EXTENSION coldfront; CREATE SCHEMA app")
        name = make(original, "app", "events", [-4, 0], rows=3)
        sample.program(target, original, "archiver", "register", f"--table={name}", "--hot-period=1 month", "--premake=0")
        sample.program(target, original, "archiver", "run")
        original.execute(f"ALTER TABLE {name} ADD CONSTRAINT positive CHECK (id > 0) NOT VALID")
        restore(target, db, dump(target, way, "-Fc", database="original"), "-1")
        assert (content(db, name), db.execute(names).fetchall()) == (content(original, name), original.execute(names).fetchall())


def test_nothing_is_drained_during_a_restore(source: Bare, target: Postgres) -> None:
    with database(target) as db:
        drain = "SELECT 'drained', coldfront.drain('public.buffered')"
        assert "drained|0" in tool(target, "psql", db.info.dbname, "-Atf", dump(source.pg, None), "-c", drain).stdout


@pytest.mark.slow
@pytest.mark.parametrize("has_rows", [False, True])
def test_a_dump_without_the_registry(source: Bare, expected: dict, has_rows: bool) -> None:
    option = "--exclude-table-data=coldfront.*"
    with database(source.pg) as db:
        restore(source.pg, db, dump_with_foreign_data(source, option) if has_rows else dump(source.pg, None, option))
        for table in sample.TABLES:
            if has_rows and table != "events":
                assert db.execute(f"TABLE {table} ORDER BY id").fetchall() == expected[table]
                continue
            for statement in "TABLE {}", "SELECT count(*) FROM {}", "INSERT INTO {} (ts) VALUES ('2025-01-02')":
                assert "registry entry" in str(fails(db, statement.format(table), "55000"))
        assert len(re.findall("without its registry entry", str(sample.errors(db)))) == (1 if has_rows else 4)


@pytest.mark.slow
def test_dumps_that_would_not_restore_are_refused(source: Bare) -> None:
    with used_parts(source.pg, source.pg.dbname):
        for options, message in (["--inserts"], "as INSERT"), (["--data-only", "--table=buffered"], "without its cold rows"):
            done = tool(source.pg, "pg_dump", source.pg.dbname, *options, check=False)
            assert done.returncode == 1 and message in done.stderr


@pytest.mark.slow
def test_the_option_for_foreign_data_asks_for_cold_rows_whatever_the_setting(source: Bare) -> None:
    def lines(setting: str, *options: str) -> list[str]:
        script = tool(source.pg, "pg_dump", f"{source.pg.dbname} {setting}", *options).stdout
        assert "COPY coldfront_cold." not in script
        return sorted(line for line in script.splitlines() if "restrict" not in line)

    assert lines(SETTING, OPTION) == lines(REFERENCES, OPTION) == lines(SETTING) != lines(REFERENCES)


@pytest.mark.slow
@pytest.mark.parametrize("are_rows_first", [False, True])
def test_the_foreign_data_of_an_earlier_release_is_restored(source: Bare, target: Postgres, expected: dict, are_rows_first: bool) -> None:
    with database(target) as db:
        restore(target, db, dump_with_foreign_data(source, are_rows_first=are_rows_first))
        use(db, expected)


@pytest.mark.slow
@pytest.mark.parametrize("way", [SETTING, PARTS])
def test_a_table_of_several_batches(target: Postgres, way: str) -> None:
    query = 'SELECT id, md5(v) FROM "W.i ""de" ORDER BY id'
    with database(target, "original") as original, database(target) as db:
        original.execute("CREATE EXTENSION coldfront")
        rows = "SELECT i AS id, 0 AS gone, repeat(md5(i::text), 10000) AS v FROM generate_series(1, 110) AS i"
        original.execute(f'CREATE TABLE "W.i ""de" USING iceberg AS {rows} LIMIT 0; CREATE TABLE nothing () USING iceberg')
        original.execute('ALTER TABLE "W.i ""de" DROP gone; INSERT INTO nothing DEFAULT VALUES')
        original.execute(f'INSERT INTO "W.i ""de" SELECT id, v FROM ({rows}) AS r')
        restore(target, db, dump(target, way, database="original"))
        assert db.execute(query).fetchall() == original.execute(query).fetchall()
        assert db.execute("SELECT count(*) FROM nothing").fetchone() == (1,)
