"""Adopted tables whose files are valid Iceberg, but not as ColdFront writes them: reads by key must agree with full scans."""

from __future__ import annotations

import gzip
import json
import os
import shutil
import stat
import struct
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from deletion_vector import write_deletion_vector
from probe import fails
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat, write_manifest_list
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.transforms import IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StringType

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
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


@pytest.mark.slow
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


def test_gzipped_metadata_outside_the_metadata_directory(bare, catalog, tmp_path):
    table = catalog.create_table("public.gzipped", ROWS.schema)
    plain = Path(table.metadata_location)
    packed = Path(table.location()) / plain.name.replace(".metadata.json", ".gz.metadata.json")
    packed.write_bytes(gzip.compress(plain.read_bytes()))
    catalog.drop_table("public.gzipped")
    shutil.rmtree(plain.parent)
    table = catalog.register_table("public.gzipped", str(packed))
    with bare.connect() as db:
        # The orphan task reads the metadata of all other tables.
        Compactor(bare, tmp_path).orphans_now("public.creates_the_namespace")
        adopt(db, "gzipped", "lake")
        db.execute("INSERT INTO gzipped VALUES (1, 'a')")
        assert_rows(db, "gzipped", [(1, "a")])
    assert table.refresh().scan().to_arrow().num_rows == 1


def test_new_metadata_files_follow_the_table_property(bare, catalog):
    elsewhere = f"{bare.warehouse}/elsewhere"
    table = catalog.create_table("public.apart", ROWS.schema, properties={"write.metadata.path": elsewhere})
    with bare.connect() as db:
        adopt(db, "apart", "lake")
        db.execute("INSERT INTO apart VALUES (1, 'a')")
    assert table.refresh().scan().to_arrow().num_rows == 1
    assert table.metadata_location.startswith(elsewhere) and table.current_snapshot().manifest_list.startswith(elsewhere)


def test_table_that_was_upgraded_from_format_version_1(bare, catalog, tmp_path):
    table = catalog.create_table("public.upgraded", ROWS.schema, properties={"format-version": "1"})
    table.append(ROWS)
    table.transaction().upgrade_table_version(2).commit_transaction()
    with bare.connect() as db:
        adopt(db, "upgraded", "lake")
        assert_rows(db, "upgraded", [(1, "a"), (2, "a"), (3, "a")])
        db.execute("UPDATE upgraded SET s = 'b' WHERE id = 2")
        assert sorted(table.refresh().scan().to_arrow()["s"].to_pylist()) == ["a", "a", "b"]
        Compactor(bare, tmp_path).compact("public.upgraded", "--min-input-files", "2")
        assert_rows(db, "upgraded", [(1, "a"), (2, "b"), (3, "a")])


def test_a_default_acl_shares_new_files_with_a_group(bare, catalog):
    location = bare.warehouse / "public/shared"
    location.mkdir(parents=True)
    # This is `setfacl -d -m u::rwx,g::rwx,o::rwx`: a version, and a tag, permissions and an unused ID for each class.
    os.setxattr(location, "system.posix_acl_default", struct.pack("<I" + "HHi" * 3, 2, 0x01, 7, -1, 0x04, 7, -1, 0x20, 7, -1))
    catalog.create_table("public.shared", ROWS.schema, location=str(location))
    with bare.connect() as db:
        adopt(db, "shared", "lake")
        db.execute("INSERT INTO shared VALUES (1, 'a')")
    assert any(location.rglob("*.parquet")) and [path for path in location.rglob("*") if not path.stat().st_mode & stat.S_IRGRP] == []


def test_deletion_vectors_hide_their_rows(bare, catalog):
    """PyIceberg cannot commit to format version 3, so the test edits the metadata file. PyIceberg still judges the result."""
    table = catalog.create_table("public.vectors", ROWS.schema)
    table.append(ROWS)
    (task,) = table.scan().plan_files()
    manifest = write_deletion_vector(table, task.file.file_path, [0, 2])
    snapshot = table.current_snapshot()
    manifests = [*snapshot.manifests(table.io), manifest]
    with write_manifest_list(2, table.io.new_output(snapshot.manifest_list), snapshot.snapshot_id, None, 1, "deflate") as writer:
        writer.add_manifests(manifests)
    path = Path(table.metadata_location)
    path.write_text(json.dumps(json.loads(path.read_text()) | {"format-version": 3, "next-row-id": 0}))
    assert table.refresh().scan().to_arrow()["id"].to_pylist() == [2]
    with bare.connect() as db:
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'vectors')")
        assert_rows(db, "vectors", [(2, "a")])
        assert db.execute("SELECT count(*), min(id), max(id) FROM vectors").fetchall() == [(1, 2, 2)]
