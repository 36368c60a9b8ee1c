"""Programs that copy or inspect tables get the cold rows of an ordinary owner, or fail. `make test-external WHAT=clients` runs these tests."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator

import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from stack import LOCAL, PG_HOME, REPO
from table_kinds import ALL_KINDS, Table, make_cold
from twin_tables import NEW, OLD, SETTINGS

TABLES = [Table("app", name.replace("-", "_"), ALL_KINDS[name]) for name in ("wal", "rows", "partitions-wal", "partitioned-rows", "xmin", "zero")]
IDS = list(range(1, 1001))
POSTGIS = {"extension_control_path": f"$system:{LOCAL}/postgis/share", "dynamic_library_path": f"$libdir:{LOCAL}/postgis/lib"}
READERS = {
    "ConnectorX": "import connectorx\nread = lambda query: connectorx.read_sql(url, query, return_type='arrow', partition_on='id', partition_num=3)",
    "ADBC": "from adbc_driver_postgresql import dbapi\ncursor = dbapi.connect(url).cursor()\n"
    "read = lambda query: (cursor.execute(query), cursor.fetch_arrow_table())[1]",
}
ALEMBIC = """
import sys, sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
with sa.create_engine(sys.argv[1].replace("postgresql", "postgresql+psycopg")).begin() as db:
    schema = sa.MetaData()
    schema.reflect(db, schema="app")
    assert compare_metadata(MigrationContext.configure(db, opts=dict(include_schemas=True, OPTIONS)), schema) == []
"""


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"neighbors-{os.getpid()}", **SETTINGS, **POSTGIS) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app LOGIN; CREATE SCHEMA AUTHORIZATION app; SET ROLE app")
            for table in TABLES:
                db.execute(table.create(f"id int, ts date NOT NULL, PRIMARY KEY ({table.key})"))
                db.execute(f"INSERT INTO {table} SELECT generate_series(1, 900), {OLD}")
            db.execute("RESET ROLE")
            make_cold(db, Archiver(made, made.dir), TABLES)
            for table in TABLES:
                db.execute(f"INSERT INTO {table} SELECT generate_series(901, 1000), {NEW}")
        yield made


def url(bare: Bare, role: str = "app", database: str | None = None) -> str:
    return f"postgresql://{role}@127.0.0.1:{bare.pg.port}/{database or bare.pg.dbname}"


def run(program: str, *arguments: object, check: bool = True) -> subprocess.CompletedProcess:
    environment = {**os.environ, "PATH": f"{PG_HOME}/bin:{os.environ['PATH']}"}
    command = [LOCAL / "clients/bin" / program, *map(str, arguments)]
    # After a failure, pgcopydb ends its whole process group.
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, start_new_session=True)
    assert done.returncode == 0 or not check, done.stdout + done.stderr
    return done


def copied_ids(bare: Bare, database: str) -> dict[str, list[int]]:
    with bare.connect(dbname=database) as db:
        return {table.name: [found for (found,) in db.execute(f"SELECT id FROM {table} ORDER BY id")] for table in TABLES}


@pytest.mark.parametrize("reader", READERS)
def test_a_reader_of_arrow_tables_gets_every_row(bare, reader):
    report = "print(json.dumps([sorted(read(f'SELECT * FROM {table}')['id'].to_pylist()) for table in tables]))"
    script = f"import json, sys\nurl, *tables = sys.argv[1:]\n{READERS[reader]}\n{report}"
    assert json.loads(run("python", "-c", script, url(bare), *TABLES).stdout) == [IDS] * len(TABLES)


def test_pgloader_copies_every_row(bare, tmp_path):
    with bare.connect() as db:
        db.execute("CREATE DATABASE loaded OWNER app")
    command = f"LOAD DATABASE FROM {url(bare)} INTO {url(bare, database='loaded')} INCLUDING ONLY TABLE NAMES MATCHING ~/./ IN SCHEMA 'app';"
    (tmp_path / "copy.load").write_text(command)
    run("pgloader", "--root-dir", tmp_path, tmp_path / "copy.load")
    assert copied_ids(bare, "loaded") == {table.name: IDS for table in TABLES}


def test_pgcopydb_fails_unless_it_leaves_out_the_extension(bare, tmp_path):
    def clone(database: str, *options: object) -> subprocess.CompletedProcess:
        with bare.connect() as db:
            db.execute(f"CREATE DATABASE {database}")
        if "--skip-extensions" in options:
            with bare.connect(dbname=database) as db:
                db.execute("CREATE EXTENSION coldfront")
        source, target = url(bare, bare.pg.user), url(bare, bare.pg.user, database)
        return run("pgcopydb", "clone", "--dir", tmp_path / database, "--source", source, "--target", target, *options, check=False)

    assert clone("whole").returncode != 0
    filters = ["[exclude-schema]", "coldfront", "coldfront_catalog", "coldfront_delta"]
    # This version fails on the data of any partitioned table, which its partitions have anyway.
    filters += ["[exclude-table-data]", "app.partitioned_rows", "app.partitions_wal", "app._partitions_wal"]
    (tmp_path / "filters.ini").write_text("\n".join(filters) + "\n")
    filtered = clone("filtered", "--skip-extensions", "--filters", tmp_path / "filters.ini")
    assert filtered.returncode == 0, filtered.stderr
    assert copied_ids(bare, "filtered") == {table.name: IDS for table in TABLES}


def test_a_dump_of_the_schema_can_do_without_the_extension(bare):
    options = "--schema-only", "--exclude-extension=coldfront", "--no-security-labels"
    script = bare.pg.tool("pg_dump", *options, url(bare, bare.pg.user)).stdout
    assert "CREATE TABLE app.rows" in script and not re.search("coldfront[._]|EXTENSION|iceberg|has_cold_rows", script)


def test_alembic_compares_all_schemas(bare):
    run("python", "-c", ALEMBIC.replace("OPTIONS", ""), url(bare))


def test_the_guide_has_the_filter_that_alembic_needs_as_a_superuser(bare):
    option = re.search("`(include_name=.*?)`", (REPO / "docs/guides/schema-changes.md").read_text())[1]
    assert run("python", "-c", ALEMBIC.replace("OPTIONS", ""), url(bare, bare.pg.user), check=False).returncode != 0
    run("python", "-c", ALEMBIC.replace("OPTIONS", option), url(bare, bare.pg.user))


def test_postgis_lists_a_tiered_table_once_and_finds_its_cold_rows(bare):
    with bare.connect() as db:
        db.execute("CREATE EXTENSION postgis; CREATE TABLE places (ts date NOT NULL, p geometry(Point, 4326), g geography)")
        db.execute(f"INSERT INTO places SELECT {OLD}, ST_Point(i, i, 4326), ST_Point(i, i, 4326) FROM generate_series(1, 50) AS i")
        db.execute("CALL coldfront.tier_table('places', 'ts', hot_period => '30 days')")
        db.execute("CALL coldfront.archive_now('places')")
        assert db.execute("SELECT lake_rows FROM coldfront.table_size('places')").fetchone() == (50,)
        for listing in "geometry_columns", "geography_columns":
            assert db.execute(f"SELECT f_table_schema, f_table_name FROM {listing}").fetchall() == [("public", "places")]
        assert db.execute("SELECT count(*) FROM places WHERE p && ST_MakeEnvelope(0, 0, 4.5, 4.5, 4326)").fetchone() == (4,)
        db.execute("DROP TABLE places; DROP EXTENSION postgis")
