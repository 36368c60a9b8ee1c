"""Other clients, such as pyiceberg with its SQL catalog, can share the tables of the embedded lake."""

from __future__ import annotations

import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pyarrow as pa
import pytest
from bare import Bare
from conftest import SCRATCH
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from stack import REPO

pytestmark = pytest.mark.coldfront

COLUMNS = '[{"name": "id", "type": "bigint"}, {"name": "note", "type": "text"}]'
COMMITS = 5
ORMS = REPO / "tests/orms"
JDBC = Path("/usr/share/java/postgresql.jar")


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"clients-{os.getpid()}", fsync="off") as made:
        with made.connect() as db:
            # As docs/guides/shared-lakes.md has it.
            db.execute("CREATE ROLE etl LOGIN")
            db.execute("GRANT USAGE ON SCHEMA coldfront_catalog TO etl")
            db.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA coldfront_catalog TO etl")
        yield made


def catalog(bare: Bare) -> SqlCatalog:
    uri = f"postgresql+psycopg://etl@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
    return SqlCatalog("ice", uri=uri, warehouse=str(bare.warehouse))


def some(first: int, note: str) -> pa.Table:
    return pa.table({"id": pa.array([first], pa.int64()), "note": [note]})


def test_both_read_and_write_one_table(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("SELECT coldfront.create_iceberg_table('public', 'shared', %s)", [COLUMNS])
        db.execute("INSERT INTO shared SELECT i, 'postgresql' FROM generate_series(1, 100) AS i")
        db.execute("DELETE FROM shared WHERE id > 90")
        table = catalog(bare).load_table("public.shared")
        assert table.scan().to_arrow().num_rows == 90
        table.append(some(1000, "pyiceberg"))
        assert db.execute("SELECT count(*), max(id) FROM shared").fetchone() == (91, 1000)
        db.execute("UPDATE shared SET note = 'both' WHERE id = 1000")
        table.refresh()
        assert table.scan("id = 1000").to_arrow().to_pylist() == [{"id": 1000, "note": "both"}]


def test_a_table_of_another_program_is_read(bare: Bare) -> None:
    client = catalog(bare)
    client.create_namespace("etl")
    client.create_table("etl.made", schema=some(1, "x").schema).append(some(1, "x"))
    with bare.connect() as db:
        assert db.execute("SELECT r['note'] FROM iceberg_scan('ice.etl.made') AS r").fetchall() == [("x",)]


@pytest.mark.slow
@pytest.mark.skipif(not (JDBC.exists() and shutil.which("java")), reason="needs Java and the driver, which ops/dev/test-tools.sh installs")
def test_the_statements_of_iceberg_s_jdbc_catalog(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("SELECT coldfront.create_iceberg_table('public', 'shown', %s)", [COLUMNS])
        db.execute("INSERT INTO shown SELECT i, 'row' FROM generate_series(1, 10) AS i")
        [now] = db.execute("SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 'shown'").fetchone()
        coming = Path(now).with_name("00009-jvm.metadata.json")
        shutil.copy(now, coming)
        coming.chmod(0o644)
        url = f"jdbc:postgresql://127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?user=etl&currentSchema=coldfront_catalog"
        done = subprocess.run(["java", "-cp", str(JDBC), ORMS / "JdbcCatalog.java", url, str(coming)], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        db.execute("INSERT INTO shown VALUES (11, 'after')")
        assert db.execute("SELECT count(*), max(id) FROM shown").fetchone() == (11, 11)
        at = "SELECT previous_metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 'shown'"
        assert db.execute(at).fetchone() == (str(coming),)


@pytest.mark.slow
def test_writers_at_the_same_time_lose_nothing(bare: Bare) -> None:
    with bare.connect() as db:
        db.execute("SELECT coldfront.create_iceberg_table('public', 'busy', %s)", [COLUMNS])

    def postgresql(number: int) -> None:
        with bare.connect() as db:
            db.execute("INSERT INTO busy VALUES (%s, 'postgresql')", [number])

    def pyiceberg(number: int) -> None:
        catalog(bare).load_table("public.busy").append(some(number, "pyiceberg"))

    def write(write_one: object, first: int) -> None:
        for number in range(first, first + COMMITS):
            while True:
                try:
                    write_one(number)
                    break
                except (psycopg.errors.SerializationFailure, CommitFailedException):
                    continue

    threads = [threading.Thread(target=write, args=args, daemon=True) for args in ((postgresql, 0), (postgresql, 100), (pyiceberg, 200), (pyiceberg, 300))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(240)
    with bare.connect() as db:
        found = [number for (number,) in db.execute("SELECT id FROM busy ORDER BY id")]
    assert found == [first + i for first in (0, 100, 200, 300) for i in range(COMMITS)]
