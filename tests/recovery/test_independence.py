"""No kind of copy harms its original, with either catalog, and make_independent() gives it tables of its own.

A month is simulated by maintenance without any grace period, which removes whatever would be removed by then.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count

import fresh_cluster
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from every_table import CALL, LEFT, archive, create_tables
from probe import create, fails
from stack import Postgres, Stack, wait_until
from stored import change, differences
from warehouse import clone, files, findings, maintain, new_database, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s", "coldfront.mark_interval": "2s"}
WRITABLE = [table for table in LEFT if table != "read_only"]
DRAIN = "SELECT coldfront.drain(coldfront._view_of(v)) FROM coldfront.tiered_views AS v WHERE coldfront._write_path(foreign_table) = 'wal'"
INDEPENDENCE = "SELECT coldfront.make_independent();"
_numbers = count(100)


@pytest.fixture(scope="module")
def embedded() -> Iterator[Postgres]:
    place = SCRATCH / f"independence-{os.getpid()}"
    with Bare(place, **SETTINGS, **{"coldfront.warehouse": str(place / "pg/lake")}) as made:
        with made.connect() as db:
            create_tables(made.pg, db)
        yield made.pg


@pytest.fixture(scope="module")
def rest() -> Iterator[Postgres]:
    made = Stack(SCRATCH / f"independence-rest-{os.getpid()}", settings=SETTINGS)
    fresh_cluster.init(made.pg)
    with made:
        with made.connect() as db:
            create_tables(made.pg, db)
        made.pg.give_secrets = made.give_secrets
        yield made.pg


def pass_two_beats(db: psycopg.Connection) -> None:
    beat = "SELECT coalesce((coldfront._this_run()).beat, 0)"
    (before,) = db.execute(beat).fetchone()
    wait_until("two more marks", lambda: db.execute(beat).fetchone()[0] >= before + 2)


@contextmanager
def copied(original: Postgres, kind: str) -> Iterator[tuple[Postgres, psycopg.Connection]]:
    name = f"copy_{next(_numbers)}"
    if kind in ("clone", "backup"):
        with original.connect() as db:
            wait_until("the first mark", lambda: db.execute("SELECT (coldfront._this_run()).compared_at").fetchone()[0])
            server = clone(original, name) if kind == "clone" else original.base_backup(name, "--no-sync")
            pass_two_beats(db)
        with started(server) as copy:
            yield server, copy
        return
    with original.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE {original.dbname if kind == 'template' else 'template0'}")
        admin.execute(f"ALTER DATABASE {name} SET search_path = public")
        try:
            if kind == "dump":
                address = ["-h", "127.0.0.1", "-p", str(original.port), "-U", original.user]
                source = f"dbname={original.dbname} options='-c coldfront.dump_cold_rows=off'"
                original.tool("psql", *address, "-v", "ON_ERROR_STOP=1", name, input=original.tool("pg_dump", *address, source).stdout)
            with original.connect(dbname=name) as copy:
                if kind == "dump" and hasattr(original, "give_secrets"):
                    original.give_secrets(copy)
                yield original, copy
        finally:
            admin.execute(f"DROP DATABASE {name} (FORCE)")


def write(db: psycopg.Connection, table: str) -> None:
    """Inserts two old rows, and updates and deletes earlier ones."""
    one, other = next(_numbers), next(_numbers)
    with db.transaction():
        change(
            db,
            table,
            f"INSERT INTO {{0}} SELECT i, ts, 'v' FROM {table}_was, unnest(ARRAY[{one}, {other}]) AS i WHERE id = 3",
            "UPDATE {} SET v = v || '+' WHERE id = 3",
            f"DELETE FROM {{}} WHERE id >= 100 AND id < {one} AND id % 2 = 0",
        )


def assert_equal_twins(db: psycopg.Connection) -> None:
    assert {table: found for table in LEFT if (found := differences(db, table))} == {}


def live_a_month(server: Postgres, db: psycopg.Connection) -> None:
    for table in WRITABLE:
        write(db, table)
    db.execute(DRAIN)
    archive(server, db.info.dbname)
    wait_until("the first interval to pass", lambda: not db.execute("SELECT coldfront._is_new_run()").fetchone()[0])
    maintain(server, db, None)
    for table in WRITABLE:
        write(db, table)


def try_to_harm(server: Postgres, copy: psycopg.Connection) -> None:
    refused = psycopg.errors.ObjectNotInPrerequisiteState
    for table in WRITABLE:
        with suppress(refused):
            write(copy, table)
        fails(copy, f"DROP TABLE {table}", "55000")
    with suppress(refused):
        copy.execute(DRAIN)
    archive(server, copy.info.dbname, check=False)
    assert "belongs to another database" in maintain(server, copy, None, check=False).stderr


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["clone", "backup", "template", "dump"])
@pytest.mark.parametrize("catalog", ["embedded", "rest"])
def test_a_month_on_both_sides(request: pytest.FixtureRequest, catalog: str, kind: str) -> None:
    original = request.getfixturevalue(catalog)
    with copied(original, kind) as (server, copy), original.connect() as db:
        try_to_harm(server, copy)
        assert_equal_twins(db)
        # A server that has yielded may be the original after all, and must choose.
        remedy = findings(copy, "tables")[0][2]
        assert INDEPENDENCE in remedy and remedy.startswith("--") == (kind == "clone")
        before = files(original.dir / "lake/public")
        copy.execute(f"SET ROLE keeper; {INDEPENDENCE} RESET ROLE")
        assert files(original.dir / "lake/public") >= before
        assert_equal_twins(copy)
        assert copy.execute(INDEPENDENCE).fetchone() == (0,)
        # With the embedded catalog, the copy has written metadata files beside those of the original.
        db.execute("SELECT coldfront.dismiss_copies()")
        live_a_month(original, db)
        live_a_month(server, copy)
        assert_equal_twins(copy)
        assert findings(copy, "tables") == findings(copy, "copies") == findings(copy, "files") == []
        for table in WRITABLE:
            copy.execute("SELECT coldfront.drop_iceberg_table('public', %s, true)", [table])
        assert_equal_twins(db)
        # This reads every file, whereas a query may be served from the engine's cache.
        original.tool("coldfront-compactor", "--dsn", f"postgres://{original.user}@127.0.0.1:{original.port}/{original.dbname}", "verify", "--all")


@pytest.mark.slow
@pytest.mark.parametrize("catalog", ["embedded", "rest"])
def test_a_month_of_the_original_leaves_a_template_copy_its_rows(request: pytest.FixtureRequest, catalog: str) -> None:
    original = request.getfixturevalue(catalog)
    with copied(original, "template") as (server, copy), original.connect() as db:
        live_a_month(original, db)
        assert_equal_twins(copy)
        assert findings(copy, "tables") == []
        live_a_month(server, copy)
        assert_equal_twins(copy)
        assert_equal_twins(db)


def raw(statement: str) -> str:
    return f"SELECT coldfront.raw_query($${statement}$$)"


def head(db: psycopg.Connection) -> list[tuple]:
    state = "coldfront._lake_head(iceberg_table), coldfront._describe_lake_table(iceberg_table)"
    return db.execute(f"SELECT {state} FROM coldfront.tiered_views ORDER BY iceberg_table").fetchall()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["template", "clone"])
def test_a_copy_changes_no_table_of_a_rest_catalog(rest: Postgres, kind: str) -> None:
    with copied(rest, kind) as (_, copy), rest.connect() as db:
        before, later = head(db), f"later_{kind}"
        for statement in (
            "DELETE FROM lake",
            "INSERT INTO lake VALUES (1)",
            "UPDATE adopted SET v = 'x'",
            "TRUNCATE lake",
            "ALTER TABLE lake ADD w int",
            "COPY lake (id) FROM PROGRAM 'seq 3'",
            "SELECT coldfront.set_write_path('public', 'lake', 'wal')",
            raw("DELETE FROM ice.public.lake"),
            raw("DELETE FROM ice.public.read_only"),
            raw("ALTER TABLE ice.public.lake RENAME TO renamed"),
            raw("DROP TABLE ice.public.lake"),
            raw("DROP TABLE ice_drop_purge.public.lake"),
        ):
            assert "make_independent" in fails(copy, statement, "55000").diag.message_hint, statement
        change(copy, "wal", "DELETE FROM {} WHERE id = 3")
        fails(copy, "SELECT coldfront.drain('wal')", "55000")
        # A refusal that is caught leaves nothing for the commit.
        copy.execute("DO $do$ BEGIN PERFORM coldfront.raw_query('DELETE FROM ice.public.lake'); EXCEPTION WHEN OTHERS THEN END $do$")
        assert head(db) == before

        create(copy, "public", f"own_{kind}", "id int")
        (own,) = copy.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE table_name = %s", [f"own_{kind}"]).fetchone()
        copy.execute(raw(f"INSERT INTO {own} SELECT id FROM ice.public.lake"))
        copy.execute(f"DELETE FROM own_{kind}; SELECT coldfront.release_iceberg_table('public', 'own_{kind}')")
        db.execute(raw(f"CREATE TABLE ice.public.{later} AS SELECT 1 AS id"))
        hint = fails(copy, raw(f"DELETE FROM ice.public.{later}"), "55000").diag.message_hint
        copy.execute(hint.partition(": ")[2].rstrip("."))
        copy.execute(raw(f"DELETE FROM ice.public.{later}"))

        for table in "lake", "read_only":
            copy.execute(CALL.search(fails(copy, raw(f"DELETE FROM ice.public.{table}"), "55000").diag.message_hint)[0])
            assert differences(copy, table) == []
        change(copy, "lake", "DELETE FROM {}")
        copy.execute(INDEPENDENCE)
        assert_equal_twins(copy)
        # The former name still refers to the table of the original.
        fails(copy, raw("DELETE FROM ice.public.lake"), "55000")
        assert head(db) == before
        assert_equal_twins(db)


def test_the_copy_of_a_reader_takes_nothing_from_the_writer(rest: Postgres) -> None:
    with rest.connect() as db:
        create(db, "public", "watched", "id int")
        with new_database(rest, "reports") as reader:
            rest.give_secrets(reader)
            reader.execute("SELECT coldfront.adopt_iceberg_table('public', 'watched')")
        db.execute("CREATE DATABASE next_reports TEMPLATE reports")
        db.execute("DROP DATABASE reports")
        with rest.connect(dbname="next_reports") as copy:
            copy.execute("SELECT coldfront.take_over()")
        assert db.execute("INSERT INTO watched VALUES (1)").rowcount == 1
        db.execute("DROP DATABASE next_reports (FORCE)")
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'watched', true)")


def test_a_copy_writes_to_a_rest_catalog_once_it_has_taken_over(rest: Postgres) -> None:
    with rest.connect() as db:
        create(db, "public", "handed", "id int")
        db.execute("INSERT INTO handed VALUES (1)")
    with copied(rest, "template") as (_, copy), rest.connect() as db:
        warnings = []
        copy.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        pass_two_beats(db)
        take_over = CALL.findall(fails(copy, "DELETE FROM handed", "55000").diag.message_hint)[1]
        copy.execute(f"BEGIN; {take_over}; DELETE FROM handed; ROLLBACK")
        assert any("may still be in use" in warning for warning in warnings)
        fails(copy, "DELETE FROM handed", "55000")
        copy.execute(take_over)
        copy.execute("DELETE FROM handed")
        fails(db, "INSERT INTO handed VALUES (2)", "55000")
        copy.execute("INSERT INTO handed VALUES (3)")
        copy.execute("SELECT coldfront.drop_iceberg_table('public', 'handed', true)")
        # The former owner has got a table of its own.
        db.execute("INSERT INTO handed VALUES (2)")
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'handed', true)")


@pytest.mark.slow
def test_independence_keeps_the_definition_and_can_be_rolled_back(embedded: Postgres) -> None:
    layout = "SELECT coldfront._dumped_layout('public.shaped'), coldfront._lake_property(iceberg_table, 'write.delete.mode') FROM coldfront._entry_of('shaped')"
    with copied(embedded, "template") as (_, source):
        source.execute("""
            CREATE TYPE pair AS (a int, b text);
            CREATE TABLE shaped (id int PRIMARY KEY, gone int, ts date, p pair, grid int[][], e real[], n int, twice int GENERATED ALWAYS AS (id * 2) STORED)
                USING iceberg WITH (partition_by = 'year(ts)', sort_by = 'id');
            INSERT INTO shaped SELECT i, i, date '2020-01-01' + i * 9, (i, 'b')::pair, '{{1, 2}}', ARRAY[i, 1], i FROM generate_series(1, 100) AS i""")
        for statement in (
            "SELECT coldfront.drain('shaped')",
            "ALTER TABLE shaped DROP gone, ADD late int DEFAULT 7, ALTER n TYPE bigint",
            "SELECT coldfront._set_lake_property(iceberg_table, 'write.delete.mode', 'merge-on-read') FROM coldfront._entry_of('shaped')",
            "INSERT INTO coldfront.vector_config VALUES ('public', 'shaped', 'e', 2, 1)",
            "CALL coldfront.vector_train('public', 'shaped', 'e')",
            "CALL coldfront.create_rollup('yearly', $$SELECT date_trunc('year', ts::timestamp) AS year, count(*) AS n FROM shaped GROUP BY 1$$)",
            "CALL coldfront.refresh_rollup('yearly')",
            "DELETE FROM shaped WHERE id = 5; UPDATE shaped SET late = 8 WHERE id = 6; CREATE TABLE shaped_was AS TABLE shaped",
            "ALTER TABLE shaped ENABLE ROW LEVEL SECURITY",
        ):
            source.execute(statement)
        expected, name = source.execute(layout).fetchone(), source.info.dbname
        source.close()
        with embedded.connect(dbname="postgres") as admin:
            admin.execute(f"CREATE DATABASE shaped TEMPLATE {name}")
            with embedded.connect(dbname="shaped", options="-c search_path=public") as copy, embedded.connect(dbname="shaped") as reader:
                call = "SELECT coldfront.make_independent('public', 'shaped')"
                fails(copy, "SELECT coldfront.make_independent('public')", "22023")
                fails(copy, "SELECT coldfront.make_independent('public', 'shaped_was')", "42P01")
                fails(copy, f"BEGIN READ ONLY; {call}", "25006")
                copy.execute("ROLLBACK")
                assert "READ COMMITTED" in fails(copy, f"BEGIN ISOLATION LEVEL REPEATABLE READ; {call}", "25001").diag.message_hint
                copy.execute("ROLLBACK")
                before = files(embedded.dir / "lake/public")
                copy.execute(f"BEGIN; {call}; ROLLBACK")
                wait_until("the new files to be removed", lambda: files(embedded.dir / "lake/public") == before)
                assert differences(reader, "public.shaped") == []
                reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
                copy.execute(call)
                fails(reader, "TABLE public.shaped", "40001")
                reader.execute("ROLLBACK")
                assert differences(reader, "public.shaped") == [] and copy.execute(layout).fetchone() == expected
                assert copy.execute("SELECT sum(n) FROM yearly").fetchone() == (99,)
                fails(copy, "INSERT INTO shaped (id) VALUES (7)", "23505")
                assert copy.execute("SELECT prunes FROM coldfront.vector_indexes()").fetchall() == [(True,)]
            admin.execute("DROP DATABASE shaped (FORCE)")
