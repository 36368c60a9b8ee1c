"""Tables move between the embedded lake and a REST catalog as documented, without moving their files."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Iterator
from pathlib import Path

import lake
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from examples import blocks
from probe import create, fails
from pyiceberg.catalog import Catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.table import Table
from stack import REPO, SeaweedFS, Stack, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

PAGE = REPO / "docs/guides/shared-lakes.md"
TABLES = ["plain", "recent", "events"]
COLUMNS = "id bigint, ts timestamptz, v text"
MONTHS = ["2025-01-01", "2025-02-01", "2025-03-01"]


class Moving(Bare):
    """A cluster whose warehouse is a table bucket, where SeaweedFS's catalog can have the tables as well."""

    def __init__(self, directory: Path, stack: Stack) -> None:
        self.stack, self.bucket = stack, f"moving-{os.getpid()}"
        stack.weed.shell(f"s3tables.bucket -create -name {self.bucket} -account admin")
        self.env = {**stack.environment(), "WAREHOUSE": self.bucket}
        # It cannot make one of a directory that is there already.
        lake.catalog(self.env).create_namespace("public")
        super().__init__(directory, **{"coldfront.warehouse": f"s3://{self.bucket}", "coldfront.drain_ms": "0"})

    def follow(self, text: str, rest: RestCatalog) -> None:
        """Runs the one block of the page that has this text, on this database and catalog."""
        [block] = [block.text for block in blocks(PAGE) if block.language == "python" and text in block.text]
        names = {"DATABASE app": f"DATABASE {self.pg.dbname}", "https://catalog.example.com": self.env["CATALOG_URI"]}
        names |= {"= 'lake'": f"= '{self.bucket}'", "s3://bucket/lake": f"s3://{self.bucket}"}
        for printed, ours in names.items():
            block = block.replace(printed, ours)
        with self.connect(autocommit=False) as db:
            exec(block, {"db": db, "rest": rest})


class Registering(RestCatalog):
    """SeaweedFS 4.48 registers a table as an empty one. Its own shell can tell it what the metadata file says."""

    weed: SeaweedFS

    def register_table(self, identifier: str, metadata_location: str, overwrite: bool = False) -> Table:
        namespace, name = identifier.split(".")
        with self._load_file_io(self.properties, metadata_location).new_input(metadata_location).open() as file:
            metadata = json.loads(file.read())
        described = self.weed.dir / "registered.json"
        described.write_text(json.dumps({"iceberg": {"tableUuid": metadata["table-uuid"]}, "fullMetadata": metadata}))
        table = f"-bucket {self.properties['warehouse']} -namespace {namespace} -name {name}"
        self.weed.shell(f"s3tables.table -create -account admin {table} -metadata {described}")
        return self.load_table(identifier)


@pytest.fixture(scope="module")
def bare(stack: Stack) -> Iterator[Moving]:
    with Moving(SCRATCH / f"moves-{os.getpid()}", stack) as made:
        yield made


@pytest.fixture
def rest(bare: Moving) -> RestCatalog:
    catalog = lake.catalog(bare.env, Registering)
    catalog.weed = bare.stack.weed
    return catalog


def fill(db: psycopg.Connection, archiver: Archiver) -> None:
    for table in TABLES[:2]:
        create(db, "public", table, COLUMNS)
    db.execute("SELECT coldfront.set_write_path('public', 'recent', 'wal')")
    db.execute(f"CREATE TABLE events ({COLUMNS}) PARTITION BY RANGE (ts)")
    for begin, end in itertools.pairwise(MONTHS):
        db.execute(f"CREATE TABLE \"{begin}\" PARTITION OF events FOR VALUES FROM ('{begin}') TO ('{end}')")
    for table in TABLES:
        db.execute(f"CREATE TABLE {table}_twin ({COLUMNS})")
        for name in (table, f"{table}_twin"):
            db.execute(f"INSERT INTO {name} SELECT i, '2025-01-01'::timestamptz + i * interval '1 hour', 'v' || i FROM generate_series(1, 1000) AS i")
    archiver.call("register", "--table", "public.events", "--hot-period", "1 month", "--premake", "1")
    archiver.call("run")


def write(db: psycopg.Connection, number: int) -> None:
    """Adds, changes and deletes rows of each table and its twin; new ones have higher numbers."""
    for table in TABLES:
        db.execute(f"INSERT INTO {table}_twin SELECT {number} + i, now(), 'new' FROM generate_series(1, 10) AS i")
        db.execute(f"INSERT INTO {table} SELECT * FROM {table}_twin WHERE id > {number}")
        for name in (table, f"{table}_twin"):
            db.execute(f"UPDATE {name} SET v = v || '+' WHERE id % 7 = 0")
            db.execute(f"DELETE FROM {name} WHERE id = (SELECT min(id) FROM {name})")


def check(db: psycopg.Connection) -> None:
    for table in TABLES:
        rows = [db.execute(f"SELECT * FROM {name} ORDER BY id, ts, v").fetchall() for name in (table, f"{table}_twin")]
        assert rows[0] == rows[1], table


def check_outside(db: psycopg.Connection, catalog: Catalog) -> None:
    """Others see all rows of those that are not tiered."""
    for table in TABLES[:2]:
        seen = catalog.load_table(f"public.{table}").scan().to_arrow().to_pylist()
        rows = db.execute(f"SELECT id, ts, v FROM {table}_twin").fetchall()
        assert sorted(tuple(row.values()) for row in seen) == sorted(rows), table


def maintain(archiver: Archiver, compactor: Compactor) -> None:
    archiver.call("run")
    for table in TABLES:
        compactor.run(f"public.{table}", "compact", "--min-input-files", "2", "--delete-files", "1")
        compactor.expire_all(f"public.{table}")
        compactor.orphans_now(f"public.{table}")


@pytest.mark.slow
def test_tables_move_to_a_rest_catalog_and_back(bare: Moving, rest: RestCatalog, tmp_path: Path) -> None:
    archiver, compactor, weed = Archiver(bare, tmp_path), Compactor(bare, tmp_path), bare.stack.weed
    with bare.connect() as db, bare.connect(autocommit=False) as late:
        db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [weed.access_key, weed.secret_key, weed.s3_endpoint])
        db.execute("SELECT coldfront.set_catalog_secret(%s, %s, %s)", [weed.access_key, weed.secret_key, weed.token_url])
        fill(db, archiver)
        write(db, 10000)
        files = lake.objects("", bare.env)
        late.execute("DELETE FROM plain WHERE id = 500")
        bare.follow("rest.register_table", rest)
        with pytest.raises(psycopg.errors.SerializationFailure):
            late.commit()
        wait_until("what was not committed to go", lambda: lake.objects("", bare.env) == files)
        fails(db, "INSERT INTO plain VALUES (0, now(), 'to the old catalog')", "42P01")
        db.execute(f"SET coldfront.lakekeeper_endpoint = '{bare.env['CATALOG_URI']}'; SET coldfront.warehouse = '{bare.bucket}'")
        check(db)

    with bare.connect() as db:
        check(db)
        write(db, 20000)
        check(db)
        db.execute("SELECT coldfront.drain('recent')")
        maintain(archiver, compactor)
        check(db)
        check_outside(db, rest)
        create(db, "public", "born_there", COLUMNS)
        db.execute("INSERT INTO born_there SELECT * FROM plain_twin")
        bare.follow("rest.load_table", rest)

    with bare.connect() as db:
        assert db.execute("SELECT coldfront._lake_is_embedded()").fetchone() == (True,)
        check(db)
        db.execute("DELETE FROM born_there WHERE id > 20000")
        assert db.execute("SELECT * FROM born_there EXCEPT SELECT * FROM plain").fetchall() == []
        write(db, 30000)
        check(db)
        db.execute("SELECT coldfront.drain('recent')")
        maintain(archiver, compactor)
        check(db)
        uri = f"postgresql+psycopg://{bare.pg.user}@127.0.0.1:{bare.pg.port}/{bare.pg.dbname}?options=-csearch_path%3Dcoldfront_catalog"
        access = {"s3.endpoint": weed.s3_endpoint, "s3.access-key-id": weed.access_key, "s3.secret-access-key": weed.secret_key}
        check_outside(db, SqlCatalog("ice", uri=uri, warehouse=f"s3://{bare.bucket}", **access))
        db.execute("SELECT coldfront.take_over('public', 'plain')")
        assert [problem for (problem,) in db.execute("SELECT problem FROM coldfront.check() WHERE severity = 'error'")] == []


@pytest.mark.slow
def test_to_another_bucket_of_a_rest_catalog(bare: Moving, rest: RestCatalog) -> None:
    """Continues with the tables that have just come from the REST catalog."""
    store, old, bare.bucket = lake.s3(bare.env), bare.bucket, f"{bare.bucket}-new"
    bare.stack.weed.shell(f"s3tables.bucket -create -name {bare.bucket} -account admin")
    target = lake.catalog({**bare.env, "WAREHOUSE": bare.bucket}, Registering)
    target.weed = rest.weed
    target.create_namespace("public")
    with bare.connect() as db:
        # SeaweedFS cannot register a table whose directory has the table's name and exists already.
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'born_there', true)")
        for key in lake.objects("", bare.env):
            # The catalog's own metadata files are in such directories too.
            if "-" in key.split("/")[1]:
                store.put_object(Bucket=bare.bucket, Key=key, Body=store.get_object(Bucket=old, Key=key)["Body"].read())
                store.delete_object(Bucket=old, Key=key)
        db.execute(f"SET coldfront.warehouse = 's3://{bare.bucket}'")
        assert db.execute("SELECT coldfront.relocate_warehouse(%s)", [f"s3://{old}"]).fetchone() == (3,)
    bare.follow("rest.register_table", target)
    with bare.connect() as db:
        fails(db, "SELECT coldfront.relocate_warehouse('/anywhere')", "0A000")
        check(db)
        write(db, 40000)
        db.execute("SELECT coldfront.drain('recent')")
        check_outside(db, target)
