"""ColdFront and another engine take turns changing one table, and both must then return the rows that a model has."""

from __future__ import annotations

import operator
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import UUID

import audit
import lake
import pyarrow as pa
import type_matrix
from bare import Bare
from compact import Compactor
from pyiceberg import expressions
from pyiceberg.catalog import Catalog
from pyiceberg.io.pyarrow import ArrowScan
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.sorting import SortDirection, SortField, SortOrder
from pyiceberg.transforms import IdentityTransform, parse_transform
from pyiceberg.types import IntegerType, NestedField
from stack import LOCAL, Stack
from type_matrix import BY_NAME, COLUMNS, TRANSFORMS, WIDTH
from warehouse import sql_catalog

SCHEMA = "interop"
NAMES = ["id", *BY_NAME]
# A column, an operator and a value.
Filter = tuple[str, str, object]
OPERATORS = {"=": operator.eq, "<": operator.lt, ">=": operator.ge}


@dataclass
class Lake:
    name: str
    server: Stack | Bare
    catalog: Catalog


@contextmanager
def both_catalogs(stack: Stack, suffix: str = "") -> Iterator[dict[str, Lake]]:
    """Provides the stack's REST catalog, and an embedded catalog whose warehouse is in the same object store."""
    rest, weed, bucket = lake.catalog(stack.environment()), stack.weed, f"interop-{os.getpid()}{suffix}"
    lake.s3(stack.environment()).create_bucket(Bucket=bucket)
    store = {key: value for key, value in rest.properties.items() if key.startswith(("s3.", "py-io"))}
    with Bare(LOCAL / "tests" / bucket, **{"fsync": "off", "coldfront.warehouse": f"s3://{bucket}/lake"}) as bare:
        with bare.connect() as db:
            db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [weed.access_key, weed.secret_key, weed.s3_endpoint])
        for server in (stack, bare):
            with server.connect() as db:
                db.execute(f"CREATE SCHEMA IF NOT EXISTS {SCHEMA}; CREATE TABLE IF NOT EXISTS {SCHEMA}.creates_the_namespace (id int) USING iceberg")
        with sql_catalog(bare.pg, warehouse=f"s3://{bucket}/lake", **store) as embedded:
            yield {"rest": Lake("rest", stack, rest), "embedded": Lake("embedded", bare, embedded)}


def cases() -> list[tuple[str, str, str, str]]:
    """Lists each transform with each creator, once for each write path, and with alternating catalogs."""
    found = []
    for number, transform in enumerate(TRANSFORMS):
        # The table buckets of SeaweedFS reject the directory names that other engines derive from strings.
        catalogs = ["embedded"] * 2 if transform in ("identity", "truncate") else ["embedded", "rest"]
        for side, creator in enumerate(["ours", "theirs"]):
            found.append((transform, creator, catalogs[(number + side) % 2], ["wal", "lake"][(number // 2 + side) % 2]))
    return found


class ColdFront:
    def __init__(self, where: Lake, name: str, write_path: str) -> None:
        self.db, self.name, self.table, self.write_path = where.server.connect(), name, f"{SCHEMA}.{name}", write_path
        self.compactor = Compactor(where.server, where.server.dir)
        self.db.execute("SET TimeZone = 'UTC'")

    def create(self, transform: str, without: Sequence[str] = ()) -> None:
        type_matrix.create(self.db, self.table, transform, without)
        self._set_write_path()

    def adopt(self) -> None:
        self.db.execute("SELECT coldfront.adopt_iceberg_table(%s, %s, p_writable => true)", [SCHEMA, self.name])
        self._set_write_path()

    def _set_write_path(self) -> None:
        self.db.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [SCHEMA, self.name, self.write_path])

    def _drain(self) -> None:
        if self.write_path == "wal":
            self.db.execute("SELECT coldfront.drain(%s)", [self.table])

    def execute(self, statement: str) -> None:
        self.db.execute(statement.format(self.table))
        self._drain()

    def insert(self, rows: list[tuple]) -> None:
        type_matrix.insert(self.db, self.table, rows)
        self._drain()

    def delete(self, keys: tuple[int, ...]) -> None:
        self.execute(f"DELETE FROM {{}} WHERE id IN {keys}")

    def renumber(self, keys: tuple[int, ...]) -> None:
        self.execute(f"UPDATE {{}} SET id = id + 100 WHERE id IN {keys}")

    def maintain(self) -> None:
        options = "--min-input-files 2 --delete-files 1 --manifests-max 1 --older-than-hours 0 --orphan-age-hours 0 --i-know"
        self.compactor.call("run", "--table", self.table, *options.split())

    def rows(self) -> list[tuple]:
        return self.db.execute(f"TABLE {self.table}", binary=True).fetchall()

    def keys(self, filters: list[Filter]) -> Iterator[list[int]]:
        for name, test, value in filters:
            condition, arguments = (test, []) if value is None else (f"{test} %s::{BY_NAME[name].postgres}", [value])
            yield [key for (key,) in self.db.execute(f"SELECT id FROM {self.table} WHERE {name} {condition}", arguments)]


class PyIceberg:
    # PyIceberg 0.12 cannot write to tables with these partition fields.
    UNWRITABLE = {"identity": ["uid"], "bucket": ["tm"], "truncate": ["bin"]}
    PREDICATES = {"=": expressions.EqualTo, "<": expressions.LessThan, ">=": expressions.GreaterThanOrEqual}

    def __init__(self, where: Lake, name: str) -> None:
        self.catalog, self.name = where.catalog, (SCHEMA, name)

    @property
    def table(self) -> Table:
        return self.catalog.load_table(self.name)

    def create(self, transform: str, without: Sequence[str] = ()) -> None:
        names = [name for name in TRANSFORMS[transform] if name not in without]
        schema = Schema(NestedField(1, "id", IntegerType()), *(NestedField(key, c.name, c.iceberg) for key, c in enumerate(COLUMNS, 2)))
        function = parse_transform(f"{transform}[{WIDTH}]" if transform in ("bucket", "truncate") else transform)
        fields = [PartitionField(NAMES.index(name) + 1, key, function, f"{name}_part") for key, name in enumerate(names, 1000)]
        order = SortOrder(SortField(1, IdentityTransform(), SortDirection.DESC))
        self.catalog.create_table(self.name, schema, partition_spec=PartitionSpec(*fields), sort_order=order)

    def insert(self, rows: list[tuple]) -> None:
        table = self.table
        table.append(pa.Table.from_pylist([dict(zip(NAMES, row, strict=True)) for row in rows], table.schema().as_arrow()))

    def delete(self, keys: tuple[int, ...]) -> None:
        self.table.delete(expressions.In("id", keys))

    def renumber(self, keys: tuple[int, ...]) -> None:
        self.delete(keys)
        self.insert([type_matrix.row(key + 100) for key in keys])

    def maintain(self) -> None:
        self.table.maintenance.expire_snapshots().older_than(datetime.now(UTC)).commit()

    def rows(self) -> list[tuple]:
        return [tuple(row.values()) for row in self.table.scan().to_arrow().to_pylist()]

    def keys(self, filters: list[Filter]) -> Iterator[list[int]]:
        table = self.table
        for name, test, value in filters:
            predicate = expressions.IsNull(name) if value is None else self.PREDICATES[test](name, value)
            if isinstance(value, UUID):
                # PyArrow cannot compare UUIDs, so PyIceberg only chooses the files.
                scan = ArrowScan(table.metadata, table.io, table.schema(), expressions.AlwaysTrue())
                rows = scan.to_table(table.scan(predicate).plan_files()).to_pylist()
                yield [row["id"] for row in rows if row[name] and OPERATORS[test](row[name], value)]
            else:
                yield table.scan(predicate, selected_fields=("id",)).to_arrow()["id"].to_pylist()


def compare(engine, keys: set[int], filters: list[Filter]) -> None:
    rows = [type_matrix.row(key) for key in sorted(keys)]
    actual = sorted(engine.rows(), key=lambda row: row[0])
    assert actual == rows, f"{type(engine).__name__} has {set(actual) - set(rows)} and lacks {set(rows) - set(actual)}"
    wrong = []
    for (name, test, value), found in zip(filters, engine.keys(filters), strict=True):
        cells = [(row[0], row[NAMES.index(name)]) for row in rows]
        expected = [key for key, cell in cells if (cell is value if None in (cell, value) else OPERATORS[test](cell, value))]
        if sorted(found) != expected:
            wrong.append(f"{name} {test} {value!r}: {sorted(found)} instead of {expected}")
    assert not wrong, f"{type(engine).__name__}: " + "\n".join(wrong)


def take_turns(ours: ColdFront, theirs, judge: PyIceberg, transform: str) -> None:
    """Runs DML and maintenance on both sides of an empty table, and compares the rows in between."""
    columns, keys = [BY_NAME[name] for name in TRANSFORMS[transform] or BY_NAME], set()
    equal, null = [(c.name, "=", c.values[2]) for c in columns], [(c.name, "IS NULL", None) for c in columns]
    below, above = [(c.name, "<", c.values[1]) for c in columns], [(c.name, ">=", c.values[3]) for c in columns]

    def insert(engine, new: range) -> None:
        engine.insert([type_matrix.row(key) for key in new])
        keys.update(new)

    def change(engine, deleted: tuple[int, ...], updated: tuple[int, ...]) -> None:
        engine.delete(deleted)
        engine.renumber(updated)
        keys.difference_update(deleted + updated)
        keys.update(key + 100 for key in updated)

    def check(their_filters: list[Filter]) -> None:
        compare(ours, keys, equal + null + below + above)
        compare(theirs, keys, their_filters)

    insert(ours, range(15))
    assert audit.faults(judge.table) == set()
    insert(theirs, range(15, 25))
    change(ours, (0, 2, 4, 18), (1, 17))
    change(theirs, (5, 16), (3, 101))
    check(equal + null[:1])
    ours.maintain()
    change(ours, (7, 20), (8, 9))
    assert audit.faults(judge.table) == set()
    compare(theirs, keys, below)
    theirs.maintain()
    check(above)
