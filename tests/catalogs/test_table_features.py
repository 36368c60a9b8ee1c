"""What other engines and services do to a table: unknown types and transforms, copy-on-write, and the removal of history."""

# ruff: noqa: F811

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Callable

import psycopg
import pytest
from archive import COLUMNS, content, make
from bare import Bare
from cloud import KEY, REGION, SECRET, Cloud, Request, Response, as_json
from hosted_catalog import Catalog, S3Tables
from probe import create, fails
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.table import StaticTable
from test_cloud_services import Lake, cloud, lake, server  # noqa: F401
from warehouse import findings, metadata_file

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
NESTED = {"type": "struct", "fields": [{"id": 4, "name": "member", "required": False, "type": "geography"}]}


def attach(lake: Lake, catalog: Catalog) -> Catalog:
    lake.attach(catalog)
    lake.call("set_storage_secret", KEY, SECRET, catalog.cloud.store.url)
    return catalog


@pytest.fixture(params=["embedded", "rest"])
def catalog(lake: Lake, cloud: Cloud, request: pytest.FixtureRequest) -> Catalog | None:
    return attach(lake, Catalog(cloud)) if request.param == "rest" else None


def editor(lake: Lake, catalog: Catalog | None) -> Callable[[Callable[[dict], None]], None]:
    """Creates the table t. Returns a function that changes its original metadata in a way that PyIceberg does not support."""
    create(lake.db, "public", "t", "id bigint, v text", ["bucket(4, id)"])
    lake.db.execute("INSERT INTO t SELECT i, 'v' FROM generate_series(1, 9) i; DELETE FROM t WHERE id > 3")
    original = catalog._table if catalog else metadata_file(lake.db, "t")

    def edit(change: Callable[[dict], None]) -> None:
        def respond(*arguments: object) -> Response:
            change((response := json.loads(original(*arguments)[2]))["metadata"])
            return as_json({**response, "metadata-location": f"{response['metadata-location']}{uuid.uuid4()}"})

        if catalog:
            catalog._table = respond
            return
        change(metadata := json.loads(original.read_text()))
        (file := original.with_name(f"9-{uuid.uuid4()}.metadata.json")).write_text(json.dumps(metadata))
        lake.db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s", [str(file)])

    return edit


def add_column(kind: object, is_current: bool = True) -> Callable[[dict], None]:
    def change(metadata: dict) -> None:
        fields = [*metadata["schemas"][-1]["fields"], {"id": 3, "name": "extra", "required": False, "type": kind}]
        metadata["schemas"].append({"type": "struct", "schema-id": 9, "fields": fields})
        metadata |= {"format-version": 3, "next-row-id": 0, "last-column-id": 4} | ({"current-schema-id": 9} if is_current else {})

    return change


def assert_readable(db: psycopg.Connection) -> None:
    assert sorted(db.execute("TABLE t")) == [(1, "v"), (2, "v"), (3, "v")]
    assert db.execute("SELECT id FROM t WHERE id = 2").fetchall() == [(2,)]
    assert db.execute("SELECT coldfront.query('SELECT id FROM ice.public.t WHERE id > 2 AND v = ''v''')").fetchall() == [({"id": 3},)]


@pytest.mark.slow
def test_unknown_types_leave_the_other_columns_readable(lake: Lake, catalog: Catalog | None) -> None:
    db, edit = lake.db, editor(lake, catalog)
    edit(add_column("geography", is_current=False))
    assert_readable(db)
    for kind in "geometry(srid:4326)", "geography", "unknown", NESTED, "variant":
        edit(add_column(kind))
        assert_readable(db)
        for statement in "INSERT INTO t VALUES (4)", "DELETE FROM t WHERE id = 1", "TRUNCATE t", "ALTER TABLE t ADD other int":
            assert 'column "extra"' in str(fails(db, statement, "0A000"))
    assert db.execute("SELECT coldfront.query('SELECT count(extra) AS n FROM ice.public.t')").fetchone() == ({"n": 0},)

    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    for kind in "variant", NESTED, "timestamp_ns":
        lake.call("release_iceberg_table", "public", "t")
        edit(add_column(kind))
        assert "extra" in str(fails(db, "SELECT coldfront.adopt_iceberg_table('public', 't', p_writable => true)", "0A000"))
        warnings.clear()
        lake.call("adopt_iceberg_table", "public", "t")
        assert 'column "extra"' in "".join(warnings)
        assert_readable(db)


@pytest.mark.slow
def test_unknown_transforms_are_ignored(lake: Lake, catalog: Catalog | None) -> None:
    db, edit = lake.db, editor(lake, catalog)
    edit(lambda metadata: metadata["partition-specs"][-1]["fields"][0].update(transform="zorder[4]"))
    assert_readable(db)
    assert "zorder[4]" in str(fails(db, "INSERT INTO t VALUES (4)", "0A000"))

    orders = [{"order-id": 1, "fields": [{"source-ids": [1, 2], "transform": "zorder", "direction": "asc", "null-order": "nulls-first"}]}]
    edit(lambda metadata: metadata.update({"sort-orders": orders, "default-sort-order-id": 1}))
    assert_readable(db)
    assert db.execute("UPDATE t SET v = 'v'").rowcount == 3
    assert_readable(db)
    stored = catalog.tables["public", "t"].model_dump_json() if catalog else metadata_file(db, "t").read_text()
    assert "true-definition" not in stored and (catalog or json.loads(stored)["sort-orders"] == orders)


@pytest.mark.slow
def test_manifests_with_unknown_types_and_transforms(lake: Lake) -> None:
    def replaced(text: bytes) -> bytes:
        # The lengths stay, so the headers of the manifests remain valid.
        return text.replace(b"bucket[4]", b"zorder[4]").replace(b'"timestamptz"', b'"geometry(a)"')

    db = lake.db
    create(db, "public", "t", "id bigint, extra timestamptz", ["bucket(4, id)"])
    db.execute("INSERT INTO t SELECT generate_series(1, 9), now(); DELETE FROM t WHERE id > 3")
    lake.call("release_iceberg_table", "public", "t")
    original = metadata_file(db, "t")
    for manifest in original.parent.glob("*.avro"):
        # The manifests of another engine have at most the copied checksum of another file.
        manifest.write_bytes(re.sub(rb"(coldfront-checksum.)\w{16}", rb"\g<1>" + b"0" * 16, replaced(manifest.read_bytes())))
    # The new UUID bypasses the engine's cache.
    metadata = json.loads(replaced(original.read_bytes())) | {"format-version": 3, "next-row-id": 0, "table-uuid": str(uuid.uuid4())}
    (file := original.with_name("9-other.metadata.json")).write_text(json.dumps(metadata))
    db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s", [str(file)])
    lake.call("adopt_iceberg_table", "public", "t")
    assert sorted(db.execute("SELECT * FROM t WHERE id IN (2, 3, 4)")) == [(2,), (3,)]


def create_copied(lake: Lake, mode: str, path: str) -> None:
    for name, method in ("heap", "heap"), ("t", "iceberg"):
        lake.db.execute(f"CREATE TABLE {name} (id int, v text, tags int[]) USING {method}")
        lake.db.execute(f"INSERT INTO {name} SELECT i, 'v', ARRAY[i, NULL] FROM generate_series(1, 40) i")
    lake.call("drain", "t")
    lake.call("set_write_path", "public", "t", path)
    lake.call("raw_query", f"ALTER TABLE ice.public.t SET ('write.{mode}.mode' = 'copy-on-write')")


@pytest.mark.slow
@pytest.mark.parametrize("mode, path", [("delete", "wal"), ("update", "lake"), ("merge", "wal")])
def test_copy_on_write(lake: Lake, catalog: Catalog | None, mode: str, path: str) -> None:
    db, drain = lake.db, "SELECT coldfront.drain('t')" if path == "wal" else "SELECT"
    create_copied(lake, mode, path)
    for script in [
        "DELETE FROM {0} WHERE id = 1",
        "UPDATE {0} SET v = 'a' WHERE id < 5; UPDATE {0} SET v = v || 'b' WHERE id < 9",
        "MERGE INTO {0} USING (VALUES (9), (99)) s (n) ON id = n WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (n)",
        "DELETE FROM {0} WHERE id = 10; {1}; DELETE FROM {0} WHERE id = 11",
        "DELETE FROM {0} WHERE id = 12; SAVEPOINT s; DELETE FROM {0} WHERE id = 13; {1}; ROLLBACK TO s",
        "DECLARE c CURSOR FOR SELECT FROM {0} WHERE id IN (14, 15) FOR UPDATE" + "; FETCH c; DELETE FROM {0} WHERE CURRENT OF c" * 2,
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; ALTER TABLE {0} RENAME v TO w; DELETE FROM {0} WHERE id = 16",
    ]:
        for name in "heap", "t":
            db.execute(f"BEGIN; {script.format(name, drain)}; COMMIT")
        db.execute(drain)
        assert sorted(db.execute("TABLE t")) == sorted(db.execute("TABLE heap")), script
    table = None if catalog else StaticTable.from_metadata(str(metadata_file(db, "t")))
    rows = catalog.rows("t") if catalog else sorted(tuple(row.values()) for row in table.scan().to_arrow().to_pylist())
    assert rows == sorted(db.execute("TABLE heap"))
    metadata = catalog.tables["public", "t"] if catalog else table.metadata
    assert {snapshot.summary["total-delete-files"] for snapshot in metadata.snapshots} == {"0"}


def test_copy_on_write_keeps_other_changes_drainable(lake: Lake, server: Bare) -> None:
    db = lake.db
    create_copied(lake, "delete", "wal")
    with server.connect(dbname=lake.name) as other:
        other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE public.t")
        db.execute("DELETE FROM t WHERE id = 1; SELECT coldfront.drain('t')")
        assert len(other.execute("TABLE public.t").fetchall()) == 40
        fails(other, "DELETE FROM public.t WHERE id = 2", "40001")
        other.execute("ROLLBACK; DELETE FROM public.t WHERE id = 2")
    lake.call("drain", "t")
    assert db.execute("SELECT min(id), count(*) FROM t").fetchone() == (3, 38)


@pytest.mark.slow
def test_copy_on_write_in_a_cold_tier(lake: Lake) -> None:
    db = lake.db
    name = make(db, "public", "events", [-3, 0], COLUMNS, rows=50)
    lake.archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    lake.archiver.run(name)
    lake.call("raw_query", "ALTER TABLE ice.public.events SET ('write.update.mode' = 'copy-on-write')")
    before = content(db, name)
    db.execute(f"UPDATE {name} SET v = v WHERE id % 2 = 0")
    lake.call("set_write_path", "public", "events", "lake")
    summary = StaticTable.from_metadata(str(metadata_file(db, "events"))).current_snapshot().summary
    assert (summary["deleted-records"], summary["total-delete-files"]) == ("50", "0") and content(db, name) == before


@pytest.mark.slow
def test_a_copy_does_not_bring_back_a_row_that_another_engine_deletes(lake: Lake, cloud: Cloud) -> None:
    def respond(request: Request) -> Response:
        if b"add-snapshot" in request.body:
            catalog.respond = original
            options = {"s3.endpoint": cloud.url, "s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.region": REGION}
            RestCatalog("other", uri=catalog.url, warehouse=catalog.warehouse, **options).load_table("public.t").delete("id = 2")
        return original(request)

    catalog = attach(lake, Catalog(cloud))
    catalog.credentials = lambda _: {}
    create_copied(lake, "delete", "lake")
    original, catalog.respond = catalog.respond, respond
    lake.db.execute("DELETE FROM heap WHERE id <= 2; DELETE FROM t WHERE id = 1")
    assert sorted(lake.db.execute("TABLE t")) == catalog.rows("t") == sorted(lake.db.execute("TABLE heap"))
    assert not findings(lake.db, "tables")


def write_history(db: psycopg.Connection) -> None:
    """Adds enough snapshots for three history files, and checks that each committed state can be read."""
    create(db, "public", "t", "id bigint")
    counts = [43, 86, *range(129, 144)]
    for before, count in zip([0, *counts], counts, strict=False):
        db.execute("INSERT INTO t VALUES (1);" * (count - before))
    times = db.execute("SELECT committed_at FROM coldfront.snapshots('t') ORDER BY 1").fetchall()
    assert [db.execute("SELECT count(*) FROM coldfront.as_of(NULL::t, %s)", time).fetchone()[0] for time in times] == counts


@pytest.mark.slow
def test_history_survives_a_catalog_that_clears_parents(lake: Lake, cloud: Cloud) -> None:
    catalog = attach(lake, Catalog(cloud))
    write_history(lake.db)
    oldest = catalog.tables["public", "t"].snapshots[0]
    assert oldest.sequence_number > 128 and oldest.parent_snapshot_id is None


@pytest.mark.slow
def test_a_table_bucket_gets_no_file_that_it_would_remove(lake: Lake, cloud: Cloud) -> None:
    catalog = attach(lake, S3Tables(cloud))
    lake.call("set_catalog_properties", {"rest.signing-name": "s3tables", "rest.signing-region": REGION, "rest.sigv4-enabled": True})
    write_history(lake.db)
    table = catalog.tables["public", "t"]
    assert len(table.snapshots) == 143 and not [key for key in cloud.keys(table.location) if "history" in key]
    table.properties["coldfront.history.file"] = f"{table.location}/metadata/history-1-0.avro"
    assert ["warning"] == [severity for severity, problem, _ in findings(lake.db, "tables") if "S3 Tables removes" in problem]
