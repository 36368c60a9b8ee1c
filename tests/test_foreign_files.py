"""Adopted tables whose files are valid Iceberg, but not as ColdFront writes them: reads by key must agree with full scans."""

from __future__ import annotations

import os

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import fails
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.transforms import IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StringType

pytestmark = pytest.mark.coldfront
ROWS = pa.table({"id": [1, 2, 3], "s": ["a", "a", "a"]})


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"foreign_files-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        with made.connect() as db:
            db.execute("CREATE TABLE creates_the_namespace (id int) USING iceberg")
        yield made


@pytest.fixture
def catalog(bare):
    uri = f"postgresql+psycopg://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
    # The server's user has to write to the directories that pyiceberg creates.
    umask = os.umask(0)
    yield SqlCatalog("ice", uri=uri, warehouse=str(bare.warehouse))
    os.umask(umask)


def adopt(db, name, path):
    db.execute("SELECT coldfront.adopt_iceberg_table('public', %s, p_writable => true)", [name])
    db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [name, path])


def assert_rows(db, name, rows):
    assert sorted(db.execute(f"TABLE {name}")) == rows
    assert [row for key in range(1, 5) for row in db.execute(f"SELECT * FROM {name} WHERE id = {key}")] == rows
    assert sorted(db.execute(f"SELECT * FROM {name} WHERE id IN (1, 2, 3, 4) LIMIT 9")) == rows


@pytest.mark.parametrize("path", ["wal", "lake"])
@pytest.mark.parametrize("scheme", ["file://", "file:"])
def test_local_paths_with_a_scheme(bare, catalog, tmp_path, scheme, path):
    name = f"{path}_{len(scheme)}"
    table = catalog.create_table(("public", name), ROWS.schema, location=f"{scheme}{bare.warehouse}/public/{name}")
    table.append(ROWS)
    with bare.connect() as db:
        adopt(db, name, path)
        db.execute(f"DELETE FROM {name} WHERE id = 1")
        # The second round changes a row of a file that the engine wrote.
        for value in "bc":
            assert db.execute(f"UPDATE {name} SET s = '{value}' WHERE id = 2").rowcount == 1
            rows = [(2, value), (3, "a")]
            assert_rows(db, name, rows)
            if path == "wal":
                db.execute(f"SELECT coldfront.drain('{name}')")
                assert_rows(db, name, rows)
        assert sorted(table.refresh().scan().to_arrow()["s"].to_pylist()) == ["a", "c"]
        compactor = Compactor(bare, tmp_path)
        compactor.compact(f"public.{name}", "--min-input-files", "2", "--delete-files", "1")
        compactor.expire_all(f"public.{name}")
        compactor.orphans_now(f"public.{name}")
        assert_rows(db, name, rows)


@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_column_that_only_the_partition_has(bare, catalog, path):
    name = f"partitioned_{path}"
    schema = Schema(NestedField(1, "id", LongType()), NestedField(2, "s", StringType()))
    table = catalog.create_table(("public", name), schema, partition_spec=PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "s")))
    file = f"{table.location()}/ids.parquet"
    pq.write_table(ROWS.select(["id"]).cast(table.schema().select("id").as_arrow()), file)
    sizes = {"record_count": len(ROWS), "file_size_in_bytes": os.path.getsize(file)}
    entry = DataFile.from_args(content=DataFileContent.DATA, file_path=file, file_format=FileFormat.PARQUET, partition=Record("a"), **sizes)
    entry.spec_id = table.spec().spec_id
    with table.transaction() as change, change.update_snapshot().fast_append() as append:
        append.append_data_file(entry)
    with bare.connect() as db:
        adopt(db, name, path)
        assert db.execute(f"SELECT id FROM {name} WHERE s = 'a'").rowcount == 3
        db.execute(f"UPDATE {name} SET id = 4 WHERE id = 1")
        rows = [(2, "a"), (3, "a"), (4, "a")]
        assert_rows(db, name, rows)
        if path == "wal":
            db.execute(f"SELECT coldfront.drain('{name}')")
        assert_rows(db, name, rows)


def test_changes_that_were_recorded_without_the_scheme(bare, catalog):
    """Release 0.2.0 did so for rows that it found by key."""
    catalog.create_table("public.released", ROWS.schema, location=f"file://{bare.warehouse}/public/released").append(ROWS)
    with bare.connect() as db:
        adopt(db, "released", "wal")
        db.execute("DELETE FROM released WHERE id = 1")
        db.execute("""UPDATE coldfront_delta."public.released" SET filename = replace(filename, 'file://', ''); DELETE FROM coldfront.delta_base""")
        fails(db, "TABLE released", "55000")
        assert db.execute("SELECT coldfront.set_aside_conflicts('released')").fetchone() == (None,)
        assert_rows(db, "released", [(2, "a"), (3, "a")])
