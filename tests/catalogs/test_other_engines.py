"""With the defaults, the commits suit every catalog, and the files every reader."""

# ruff: noqa: F811

from __future__ import annotations

import datetime
import json
import uuid

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from catalog_rules import error
from cloud import KEY, REGION, SECRET, Cloud, Request, Response
from hosted_catalog import Catalog, S3Tables
from probe import create, fails
from pyiceberg.avro.file import AvroFile
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.table import StaticTable
from pyiceberg.table.snapshots import Operation, Summary
from test_cloud_services import Lake, cloud, lake, server  # noqa: F401
from test_table_features import attach
from warehouse import findings, metadata_file

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
LARGE = "SELECT i AS id, md5(i::text) AS v FROM generate_series(1, 20000) AS i"


def other_program(cloud: Cloud, catalog: Catalog) -> RestCatalog:
    catalog.credentials = lambda _: {}
    catalog.namespaces.add("public")
    options = {"s3.endpoint": cloud.url, "s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.region": REGION}
    return RestCatalog("other", uri=catalog.url, warehouse=catalog.warehouse, **options)


def encodings(table) -> set[str]:
    groups = (pq.read_metadata(table.io.new_input(task.file.file_path).open()).row_group(0) for task in table.scan().plan_files())
    return {encoding for group in groups for at in range(group.num_columns) for encoding in group.column(at).encodings}


@pytest.mark.slow
@pytest.mark.parametrize("also", ["", "INSERT INTO heap VALUES (1);"], ids=["alone", "with a heap write"])
def test_a_catalog_that_takes_one_snapshot_in_a_commit(lake: Lake, cloud: Cloud, also: str) -> None:
    def respond(request: Request) -> Response:
        return error(409, "CommitFailedException", "Requirement failed") if request.body.count(b"add-snapshot") > 1 else original(request)

    catalog = attach(lake, Catalog(cloud))
    original, catalog.respond = catalog.respond, respond
    create(lake.db, "public", "t", "id bigint")
    lake.db.execute("CREATE TABLE heap (id int)")
    lake.db.execute(f"BEGIN; {also} INSERT INTO t VALUES (1), (9); INSERT INTO t VALUES (2); DELETE FROM t WHERE id = 9; COMMIT")
    lake.db.execute("INSERT INTO t VALUES (3)")
    assert catalog.rows("t") == sorted(lake.db.execute("TABLE t")) == [(1,), (2,), (3,)]


@pytest.mark.slow
def test_the_table_of_another_program_gets_no_delete_files(lake: Lake, cloud: Cloud) -> None:
    catalog, rows = attach(lake, Catalog(cloud)), pa.table({"id": [1, 2, 3]})
    other = other_program(cloud, catalog)
    for name, properties, delete_files in ("plain", {}, "0"), ("merging", {"write.delete.mode": "merge-on-read"}, "1"):
        other.create_table(f"public.{name}", rows.schema, properties=properties).append(rows)
        lake.db.execute(f"SELECT coldfront.adopt_iceberg_table('public', '{name}', p_writable => true)")
        lake.db.execute(f"DELETE FROM {name} WHERE id = 2")
        assert catalog.rows(name) == [(1,), (3,)]
        assert catalog.tables["public", name].current_snapshot().summary["total-delete-files"] == delete_files


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("mode, delete_files", [(None, "1"), ("copy-on-write", "0")])
def test_a_new_table_says_whether_it_has_delete_files(lake: Lake, cloud: Cloud, mode: str | None, delete_files: str) -> None:
    catalog = attach(lake, Catalog(cloud))
    lake.call("set_catalog_properties", {"default-write-mode": mode} if mode else {})
    create(lake.db, "public", "t", "id bigint")
    lake.db.execute("INSERT INTO t VALUES (1), (2)")
    lake.db.execute("DELETE FROM t WHERE id = 2")
    table = catalog.tables["public", "t"]
    assert table.properties.get("write.delete.mode") == (None if mode else "merge-on-read")
    assert table.current_snapshot().summary["total-delete-files"] == delete_files


@pytest.mark.slow
def test_another_engine_reads_the_default_of_a_new_column(lake: Lake) -> None:
    lake.db.execute("CREATE TABLE t USING iceberg AS SELECT generate_series(1, 10) AS id; SELECT coldfront.drain('t')")
    lake.db.execute("ALTER TABLE t ADD c int NOT NULL DEFAULT 5")
    assert StaticTable.from_metadata(str(metadata_file(lake.db, "t"))).schema().column_names == ["id"]
    lake.compactor.compact("public.t")
    assert StaticTable.from_metadata(str(metadata_file(lake.db, "t"))).scan().to_arrow()["c"].to_pylist() == [5] * 10


@pytest.mark.slow
def test_a_shared_lake_gets_delta_encoding_only_on_request(lake: Lake, cloud: Cloud) -> None:
    catalog = attach(lake, Catalog(cloud))
    other = other_program(cloud, catalog)
    lake.db.execute(f"CREATE TABLE t USING iceberg AS {LARGE}")
    for setting in None, "true", "false":
        if setting:
            lake.call("_set_lake_property", '"ice"."public"."t"', "coldfront.parquet.delta-encoding", setting)
            lake.compactor.compact("public.t", "--rewrite-all")
        assert ("DELTA_BINARY_PACKED" in encodings(other.load_table("public.t"))) == (setting == "true")
        assert lake.db.execute("SELECT count(*), sum(id) FROM t").fetchone() == (20000, 200010000)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options, feature",
    [({"use_dictionary": False, "column_encoding": "BYTE_STREAM_SPLIT"}, "BYTE_STREAM_SPLIT"), ({"compression": "lz4"}, "LZ4")],
    ids=["encoding", "codec"],
)
def test_a_valid_file_that_the_engine_cannot_decode(lake: Lake, cloud: Cloud, options: dict, feature: str) -> None:
    catalog = attach(lake, Catalog(cloud))
    rows = pa.table({"id": list(range(1000))}, pa.schema([pa.field("id", pa.int64(), metadata={"PARQUET:field_id": "1"})]))
    table = other_program(cloud, catalog).create_table("public.t", pa.schema([("id", pa.int64())]))
    table.append(rows)
    pq.write_table(rows, buffer := pa.BufferOutputStream(), **options)
    # PyArrow writes only the codec LZ4_RAW. Spark labels the same bytes as LZ4, and this is that field of the footer.
    content = buffer.getvalue().to_pybytes().replace(b"\x02id\x15\x0e", b"\x02id\x15\x0a")
    with table.io.new_output(path := f"{table.location()}/data/foreign.parquet").create() as file:
        file.write(content)
    with table.transaction() as change, change.update_snapshot().overwrite() as snapshot:
        (old,) = (task.file for task in table.scan().plan_files())
        snapshot.delete_data_file(old)
        fields = {"content": old.content, "file_format": old.file_format, "partition": old.partition, "record_count": 1000}
        snapshot.append_data_file(type(old).from_args(file_path=path, file_size_in_bytes=len(content), **fields))
    lake.db.execute("SELECT coldfront.adopt_iceberg_table('public', 't', p_writable => true)")
    refusal = fails(lake.db, "SELECT sum(id) FROM t", "0A000")
    assert feature in refusal.diag.message_primary
    command = refusal.diag.message_hint.split("coldfront-compactor ")[1].split(",")[0]
    lake.compactor.call(*command.replace("<table>", "public.t").split())
    assert lake.db.execute("SELECT sum(id) FROM t").fetchone() == (499500,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("first", ["DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES (0)", "UPDATE t SET id = 0 WHERE id = 1"])
def test_rows_keep_distinct_ids_after_an_upgrade_to_format_version_3(lake: Lake, first: str) -> None:
    create(lake.db, "public", "t", "id bigint")
    lake.db.execute("INSERT INTO t SELECT generate_series(1, 100)")
    metadata = json.loads((original := metadata_file(lake.db, "t")).read_text()) | {"format-version": 3, "next-row-id": 0}
    (upgraded := original.with_name(f"9-{uuid.uuid4()}.metadata.json")).write_text(json.dumps(metadata))
    lake.db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s", [str(upgraded)])
    for statement in first, "INSERT INTO t SELECT generate_series(101, 150)", "UPDATE t SET id = -id WHERE id = 7":
        lake.db.execute(statement)
        metadata = json.loads(metadata_file(lake.db, "t").read_text())
        (snapshot,) = (it for it in metadata["snapshots"] if it["snapshot-id"] == metadata["current-snapshot-id"])
        with AvroFile(PyArrowFileIO().new_input(snapshot["manifest-list"])) as file:
            manifests = [dict(zip((field.name for field in file.schema.fields), record, strict=False)) for record in file]
        ranges = [(it["first_row_id"], it["added_rows_count"] + it["existing_rows_count"]) for it in manifests if it["content"] == 0]
        ids = [start + offset for start, count in ranges for offset in range(count)]
        assert len(set(ids)) == len(ids) and max(ids) < metadata["next-row-id"], statement


@pytest.mark.slow
def test_a_table_bucket_stays_below_its_limit(lake: Lake, cloud: Cloud) -> None:
    catalog = attach(lake, S3Tables(cloud))
    lake.call("set_catalog_properties", {"rest.signing-name": "s3tables", "rest.signing-region": REGION, "rest.sigv4-enabled": True})
    create(lake.db, "public", "t", "id bigint")
    lake.db.execute("INSERT INTO t VALUES (1)")
    snapshots = catalog.tables["public", "t"].snapshots
    short = {"summary": Summary(Operation.APPEND), "manifest_list": "s3://lake/list"}
    snapshots[:0] = [snapshots[0].model_copy(update={"snapshot_id": number, **short}) for number in range(1, 50_000)]
    assert "coldfront.drain_ms" in fails(lake.db, "INSERT INTO t VALUES (2)", "53400").diag.message_hint
    assert ["warning"] == [severity for severity, problem, _ in findings(lake.db, "tables") if "50000 snapshots" in problem]
    del snapshots[:-1]
    lake.db.execute("INSERT INTO t VALUES (3)")
    assert catalog.rows("t") == [(1,), (3,)]


@pytest.mark.slow
def test_a_pass_keeps_a_file_that_is_named_by_a_random_uuid(lake: Lake, cloud: Cloud) -> None:
    db, other = lake.db, other_program(cloud, attach(lake, Catalog(cloud)))
    db.execute("CREATE TABLE t (id int, ts date NOT NULL) PARTITION BY RANGE (ts)")
    for year in 2020, 2022:
        db.execute(f"CREATE TABLE t_{year} PARTITION OF t FOR VALUES FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
    db.execute("INSERT INTO t VALUES (1, '2020-05-05'), (2, '2022-05-05')")
    db.execute("CALL coldfront.tier_table('t', 'ts', age(date '2021-06-01'), method => 'partitions')")
    lake.archiver.run("public.t")
    (attempt,) = db.execute("SELECT coldfront._attempt_open('public', 't', '2023-01-01')").fetchone()
    table = other.load_table("public.t")
    with table.io.new_output(path := f"{table.location()}/data/{uuid.uuid4()}.parquet").create() as file:
        pq.write_table(pa.table({"id": pa.array([3], pa.int32()), "ts": [datetime.date(2022, 6, 6)]}), file)
    table.add_files([path])
    db.execute(fails(db, f"SELECT coldfront._attempt_purge({attempt})", "55000").diag.message_hint.split("the table: ")[1])
    assert sorted(db.execute("SELECT id FROM t")) == [(1,), (2,), (3,)]


@pytest.mark.slow
def test_another_program_adds_a_key_to_a_tiered_table(lake: Lake, cloud: Cloud) -> None:
    db, other = lake.db, other_program(cloud, attach(lake, Catalog(cloud)))
    db.execute("CREATE TABLE t (id int PRIMARY KEY, ts date NOT NULL); INSERT INTO t SELECT generate_series(1, 1000), '2020-01-01'")
    db.execute("CALL coldfront.tier_table('t', 'ts', '30 days')")
    lake.archiver.run("public.t")
    db.execute("INSERT INTO t VALUES (80000, '2100-01-01')")
    table = other.load_table("public.t")
    old = table.scan(limit=1).to_arrow().to_pylist()[0]
    table.append(pa.Table.from_pylist([old | {"id": 70000}, old | {"id": 80000}], table.schema().as_arrow()))
    assert db.execute("SELECT FROM t WHERE id = 70000").rowcount == 1
    # Each refusal renews the session's cache of absent keys just before the next commit.
    for key in range(70001, 70005):
        table.append(pa.Table.from_pylist([old | {"id": key}], table.schema().as_arrow()))
        fails(db, f"INSERT INTO t VALUES ({key}, '2100-01-01')", "23505")
    (problem,) = db.execute("SELECT problem FROM coldfront.check('1 minute', true) WHERE part = 'indexes'").fetchone()
    assert "t_pkey" in problem and "violate" in problem
