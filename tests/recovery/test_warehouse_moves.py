"""A warehouse moves between directories and buckets with its history, deletes, checksums and undrained changes."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import uuid
from collections.abc import Iterator

import lake
import psycopg
import pytest
import sample
from bare import Bare
from conftest import SCRATCH
from probe import create, fails
from stack import Stack
from warehouse import files, maintain, metadata_file, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

RELOCATE = "SELECT coldfront.relocate_warehouse(%s)"
LOCATIONS = "SELECT metadata_location FROM coldfront_catalog.iceberg_tables ORDER BY 1"


@pytest.fixture
def bare() -> Iterator[Bare]:
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
    with Bare(SCRATCH / f"warehouse-moves-{os.getpid()}", **settings) as made:
        yield made


def switch(db: psycopg.Connection, warehouse: object) -> None:
    db.execute(f"SET coldfront.warehouse = '{warehouse}'")
    db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.warehouse FROM CURRENT")


@pytest.mark.slow
def test_from_a_directory_to_a_directory_and_two_buckets(bare: Bare, stack: Stack) -> None:
    weed, s3 = stack.weed, lake.s3(stack.environment())
    first, second, buckets = bare.pg.dir / "lake", bare.pg.dir / "lake 2", [f"move-{n}-{os.getpid()}" for n in "ab"]
    access = {"s3.endpoint": weed.s3_endpoint, "s3.access-key-id": weed.access_key, "s3.secret-access-key": weed.secret_key}

    def keys(bucket: str) -> list[str]:
        return [item["Key"] for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]

    def upload() -> None:
        s3.create_bucket(Bucket=buckets[0])
        for path in files(second):
            s3.put_object(Bucket=buckets[0], Key=str(path.relative_to(second)), Body=path.read_bytes())
        shutil.rmtree(second)

    def transfer() -> None:
        s3.create_bucket(Bucket=buckets[1])
        for key in keys(buckets[0]):
            s3.put_object(Bucket=buckets[1], Key=f"x/{key}", Body=s3.get_object(Bucket=buckets[0], Key=key)["Body"].read())
            s3.delete_object(Bucket=buckets[0], Key=key)

    def history() -> dict[int, list]:
        with sql_catalog(bare.pg, **access) as catalog:
            table = catalog.load_table("public.buffered")
            ids = [snapshot.snapshot_id for snapshot in table.snapshots()]
            return {id: table.scan(snapshot_id=id).to_arrow().sort_by("id").to_pylist() for id in ids}

    with bare.connect() as db:
        stack.give_secrets(db)
        switch(db, first)
        sample.create(bare.pg, db)
        places = [str(first), str(second), f"s3://{buckets[0]}", f"s3://{buckets[1]}/x"]
        for number, move in enumerate([lambda: first.rename(second), upload, transfer]):
            before = sample.rows(db), history()
            move()
            switch(db, places[number + 1])
            [remedy] = {remedy for _, remedy in sample.errors(db)}
            assert db.execute(remedy.replace("<former warehouse>", places[number])).fetchone() == (4,)
            assert (sample.rows(db), history()) == before and sample.errors(db) == []
            report = sample.program(bare.pg, db, "compactor", "verify", "--checksums", "--row-counts").stdout
            assert report.count(" 0 without checksums") == 4
            sample.drain(db)
            sample.execute(db, f"UPDATE {{}} SET t = 'moved' WHERE id = {5 + number}")
        sample.program(bare.pg, db, "archiver", "run")
        maintain(bare.pg, db, "public.buffered")
        sample.rows(db)
        assert not first.exists() and not second.exists() and keys(buckets[0]) == []


def test_an_incomplete_copy_is_refused(bare: Bare) -> None:
    old, new = bare.pg.dir / "old", bare.pg.dir / "new"
    with bare.connect() as db:
        switch(db, old)
        for table in "a", "b":
            db.execute(f"CREATE TABLE {table} USING iceberg AS SELECT 1 AS id")
            db.execute("SELECT coldfront.drain(%s)", [table])
        locations, original = db.execute(LOCATIONS).fetchall(), files(old)
        fails(db, RELOCATE, "22023", params=[str(old)])
        with bare.connect() as stale:
            switch(db, new)
            for pattern in "*.metadata.json", "*-m0.avro", "*.parquet":
                subprocess.run(["cp", "-aT", old, new], check=True)
                for path in new.glob(f"public/b-*/*/{pattern}"):
                    path.unlink()
                assert '"b"' in str(fails(db, RELOCATE, "58030", params=[str(old)]))
                assert db.execute(LOCATIONS).fetchall() == locations and stale.execute("TABLE b").fetchall() == [(1,)]
            assert db.execute("SELECT coldfront.relocate_warehouse(%s, true)", [f"{old}/"]).fetchone() == (2,)
            fails(stale, "DELETE FROM a", "58030")
        assert db.execute(RELOCATE, [str(old)]).fetchone() == (0,) and db.execute("TABLE a").fetchall() == [(1,)]
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'a', true)")
        assert files(old) == original and [path for path in files(new) if "/a-" in str(path)] == []


@pytest.mark.slow
def test_a_long_history_and_a_dropped_table_move_too(bare: Bare) -> None:
    old, new, snapshots = bare.pg.dir / "old", bare.pg.dir / "new", "SELECT * FROM coldfront.snapshots('busy')"
    with bare.connect() as db:
        switch(db, old)
        for table, commits in ("dropped", 1), ("busy", 140):
            create(db, "public", table, "id int")
            for number in range(commits):
                db.execute(f"INSERT INTO {table} VALUES ({number})")
        db.execute("DROP TABLE dropped")
        before = db.execute(snapshots).fetchall()
        subprocess.run(["cp", "-aT", old, new], check=True)
        hidden = {path: path.rename(f"{path}.hidden") for path in [*old.rglob("*history*"), *new.rglob("*history*")]}
        assert "history file" in sample.program(bare.pg, db, "compactor", "verify", check=False).stdout
        switch(db, new)
        assert "history file" in str(fails(db, RELOCATE, "58030", params=[str(old)]))
        for path, renamed in hidden.items():
            renamed.rename(path)
        shutil.rmtree(old)
        assert db.execute(RELOCATE, [str(old)]).fetchone() == (2,)
        assert db.execute(snapshots).fetchall() == before and len(before) >= 140
        db.execute("SELECT coldfront.undrop_table('public', 'dropped')")
        assert db.execute("TABLE dropped").fetchall() == [(0,)]


def test_other_engines_apply_the_deletion_vectors_of_a_moved_table(bare: Bare) -> None:
    old, new = bare.pg.dir / "old", bare.pg.dir / "new"
    with bare.connect() as db:
        switch(db, old)
        db.execute("CREATE TABLE t USING iceberg AS SELECT generate_series(1, 1000) AS id")
        db.execute("SELECT coldfront.drain('t')")
        original = metadata_file(db, "t")
        upgraded = original.with_name(f"9-{uuid.uuid4()}.metadata.json")
        upgraded.write_text(json.dumps(json.loads(original.read_text()) | {"format-version": 3, "next-row-id": 0}))
        db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s", [str(upgraded)])
        for last in 50, 100:
            db.execute("DELETE FROM t WHERE id <= %s", [last])
            db.execute("SELECT coldfront.drain('t')")
        old.rename(new)
        switch(db, new)
        db.execute(RELOCATE, [str(old)])
        assert list(new.rglob("*.puffin")) and db.execute("SELECT count(*) FROM t").fetchone() == (900,)
    with sql_catalog(bare.pg) as catalog:
        assert catalog.load_table("public.t").scan().to_arrow().num_rows == 900
