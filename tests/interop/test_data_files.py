"""The Parquet files that ColdFront writes: their checksums, Bloom filters, encodings and order."""

from __future__ import annotations

import os
import random
from pathlib import Path

import audit
import duckdb
import psycopg
import pyarrow.parquet as pq
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import create, fails
from pyiceberg.transforms import IdentityTransform
from warehouse import maintain, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FLIPS = 1000


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"data_files-{os.getpid()}", fsync="off") as made:
        yield made


@pytest.fixture
def load(bare):
    with sql_catalog(bare.pg) as catalog:
        yield lambda name: catalog.load_table(("public", name))


def paths(table) -> list[Path]:
    return sorted((Path(task.file.file_path) for task in table.scan().plan_files()), key=lambda path: path.stat().st_size)


def flip(path: Path, bit: int) -> None:
    content = bytearray(path.read_bytes())
    content[bit // 8] ^= 1 << bit % 8
    path.write_bytes(content)


def empty_caches(bare) -> None:
    bare.pg.stop()
    bare.pg.start()


@pytest.mark.slow
def test_flipped_bits_give_no_wrong_row(bare, load):
    """Each partition has one flipped bit, in its data file or, for every fifth, in its delete file."""
    with bare.connect() as db:
        create(db, "public", "flipped", "part integer, id integer, amount numeric(12,2), tag text", ["part"])
        db.execute("CREATE TABLE intact (LIKE flipped); CREATE INDEX ON intact (part)")
        for name in ("flipped", "intact"):
            db.execute(f"INSERT INTO {name} SELECT i / 30, i, hashint4(i) / 100.0, md5(i::text) FROM generate_series(0, {FLIPS * 30 - 1}) AS i")
            db.execute(f"DELETE FROM {name} WHERE part % 5 = 0 AND id % 3 = 0")
    damaged = {task.file.partition[0]: Path(next(iter(task.delete_files), task.file).file_path) for task in load("flipped").scan().plan_files()}
    assert len(damaged) == FLIPS
    for part, path in damaged.items():
        # The first partitions cover each bit of the footer's length and of the magic number.
        flip(path, -1 - part if part < 64 else random.Random(part).randrange(path.stat().st_size * 8))
    empty_caches(bare)
    detected = 0
    with bare.connect() as db:
        for part, path in damaged.items():
            try:
                rows = sorted(db.execute(f"SELECT * FROM flipped WHERE part = {part}"))
            except psycopg.Error as error:
                assert path.name in str(error)
                detected += error.sqlstate == "XX001"
            else:
                assert rows == sorted(db.execute(f"SELECT * FROM intact WHERE part = {part}"))
    assert detected == FLIPS


@pytest.mark.slow
@pytest.mark.parametrize("rows", [100, 140_000])
def test_the_compactor_does_not_give_damaged_rows_a_new_checksum(bare, load, rows):
    """The larger file is uploaded in parts and read in ranges."""
    name = f"damaged_{rows}"
    total = f"SELECT count(*), max(hash), sum(length(hash)) FROM {name}"
    with bare.connect() as db:
        create(db, "public", name, "hash text")
        for count in (rows, 1):
            db.execute(f"INSERT INTO {name} SELECT encode(sha512(int4send(i)), 'hex') FROM generate_series(1, {count}) AS i")
        expected, (_, path) = db.execute(total).fetchall(), paths(load(name))
        assert (path.stat().st_size > 8 << 20) == (rows > 100)
    flip(path, path.stat().st_size * 4)
    empty_caches(bare)
    with bare.connect() as db:
        assert path.name in str(fails(db, total, "XX001"))
        refused = maintain(bare.pg, db, f"public.{name}", check=False)
        assert refused.returncode == 1 and f"{path.name} is damaged" in refused.stderr and path.exists()
        flip(path, path.stat().st_size * 4)
        assert db.execute(total).fetchall() == expected
        maintain(bare.pg, db, f"public.{name}")
        assert db.execute(total).fetchall() == expected
    (merged,) = path.parent.glob("*.parquet")
    assert b"coldfront.checksums" in pq.read_metadata(merged).metadata


def filtered_columns(path: Path) -> set[str]:
    return {name for (name,) in duckdb.sql(f"SELECT path_in_schema FROM parquet_metadata('{path}') WHERE bloom_filter_length > 0").fetchall()}


def test_keys_get_bloom_filters_that_duckdb_uses(bare, load):
    values = "i, 2 * hashint4(i)::bigint, md5(i::text), md5(i::text)::uuid, i % 3, 'a note on ' || i, sha224(int4send(i))"
    insert = f"INSERT INTO keyed SELECT {values} FROM generate_series({{}}) AS i"
    with bare.connect() as db:
        create(db, "public", "keyed", "serial bigint, account bigint, token text, uid uuid, status text, note text, digest bytea")
        db.execute(insert.format("1, 5000"))
        (path,) = paths(load("keyed"))
        assert filtered_columns(path) == {"account", "token", "uid"}
        assert not duckdb.sql(f"FROM parquet_metadata('{path}') WHERE encodings LIKE '%DELTA%'").fetchall()
        row = pq.read_table(path).to_pylist()[77]
        for column, absent in (("account", 1), ("token", "7")):
            probe = f"SELECT bloom_filter_excludes FROM parquet_bloom_probe('{path}', '{column}', {{!r}})"
            assert [duckdb.sql(probe.format(value)).fetchone()[0] for value in (row[column], absent)] == [False, True]

        prefix = "write.parquet.bloom-filter-enabled.column."
        load("keyed").transaction().set_properties({f"{prefix}serial": "true", f"{prefix}digest": "true", f"{prefix}token": "false"}).commit_transaction()
        db.execute(insert.format("5001, 5010"))
        maintain(bare.pg, db, "public.keyed")
        (path,) = paths(load("keyed"))
        assert filtered_columns(path) == {"serial", "account", "uid"}
        for column in ("serial", "account", "token", "uid"):
            assert db.execute(f"SELECT serial FROM keyed WHERE {column} = '{row[column]}'").fetchall() == [(row["serial"],)]


def test_nan_is_counted_and_found(bare, load):
    with bare.connect() as db:
        create(db, "public", "floats", "x double precision, y real")
        db.execute("INSERT INTO floats VALUES (1, 1), ('NaN', 2), (NULL, 3)")
        (task,) = load("floats").scan().plan_files()
        assert dict(task.file.nan_value_counts) == {1: 1, 2: 0}
        assert db.execute("SELECT y FROM floats WHERE x > 5").fetchall() == [(2,)]
        assert duckdb.sql(f"SELECT y FROM '{task.file.file_path}' WHERE x > 5").fetchall() == [(2,)]


def test_inserts_and_compaction_follow_the_sort_order(bare, load):
    with bare.connect() as db:
        create(db, "public", "sorted", "id integer")
        load("sorted").update_sort_order().desc("id", IdentityTransform()).commit()
        db.execute("INSERT INTO sorted VALUES (1), (NULL), (5), (3)")
        assert [pq.read_table(path)["id"].to_pylist() for path in paths(load("sorted"))] == [[5, 3, 1, None]]
        db.execute("INSERT INTO sorted VALUES (2), (4)")
        maintain(bare.pg, db, "public.sorted")
        assert [pq.read_table(path)["id"].to_pylist() for path in paths(load("sorted"))] == [[5, 4, 3, 2, 1, None]]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("path", ["lake", "wal"])
def test_partition_fields_whose_names_are_not_avro_names(bare, load, path):
    name, terms = f"names_{path}", '"event-date", day("@timestamp"), truncate(2, "1größe"), "a b", a_x20b'
    with bare.connect() as db:
        columns = 'id int, "event-date" date, "@timestamp" timestamp, "1größe" text, "a b" int, a_x20b int'
        db.execute(f"CREATE TABLE {name} ({columns}) USING iceberg WITH (partition_by = '{terms}')")
        db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [name, path])
        for statement in ("INSERT INTO {} SELECT i, '2026-01-01', '2026-01-02', 'äöü', 1, 2 FROM generate_series(1, 3) AS i", "DELETE FROM {} WHERE id = 2"):
            db.execute(statement.format(name))
            if path == "wal":
                db.execute("SELECT coldfront.drain(%s)", [name])
        assert sorted(db.execute(f"""SELECT id FROM {name} WHERE "event-date" = '2026-01-01' AND a_x20b = 2""")) == [(1,), (3,)]
        assert db.execute(f"SELECT coldfront.query('SELECT sum(id)::int AS n FROM ice.public.{name}')").fetchall() == [({"n": 4},)]
    assert audit.faults(load(name)) == set()
    assert sorted(load(name).scan("a_x20b = 2").to_arrow()["id"].to_pylist()) == [1, 3]
