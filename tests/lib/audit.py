"""Checks the manifests of a table against the rows of its files, using only PyIceberg and PyArrow."""

from __future__ import annotations

from collections.abc import Iterator
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.conversions import from_bytes
from pyiceberg.manifest import DataFile, DataFileContent
from pyiceberg.table import Table
from pyiceberg.types import IcebergType


def faults(table: Table) -> set[str]:
    """Describes everything in the current snapshot that would make a reader fail, or skip a file that it needs."""
    found: set[str] = set()
    partitions, deletes = {}, []
    for manifest in table.refresh().current_snapshot().manifests(table.io):
        files = [entry.data_file for entry in manifest.fetch_manifest_entry(table.io)]
        fields = table.specs()[manifest.partition_spec_id].partition_type(table.schema()).fields
        names = [table.schema().find_column_name(field.source_id) for field in table.specs()[manifest.partition_spec_id].fields]
        if manifest.partitions is None or len(manifest.partitions) != len(fields):
            found.add("no partition summaries")
        for index, (field, summary) in enumerate(zip(fields, manifest.partitions or [], strict=False)):
            values = [_plain(file.partition[index]) for file in files]
            if (None in values and not summary.contains_null) or (_ordered(values) and None in (summary.lower_bound, summary.upper_bound)):
                found.add(f"incomplete summary of {names[index]}")
            found.update(_bounds(f"summary of {names[index]}", field.field_type, summary.lower_bound, summary.upper_bound, values))
        for file in files:
            with table.io.new_input(file.file_path).open() as stream:
                rows = pq.ParquetFile(stream).read()
            partition = (manifest.partition_spec_id, repr(file.partition))
            if rows.num_rows != file.record_count:
                found.add("wrong row count")
            if file.content == DataFileContent.DATA:
                partitions[file.file_path] = partition
                found.update(_columns(table, manifest.partition_spec_id, file, rows))
            elif file.content == DataFileContent.POSITION_DELETES:
                deletes += [(path, partition) for path in rows["file_path"].unique().to_pylist()]
    return found | {"deletes in another partition" for path, partition in deletes if partitions.get(path, partition) != partition}


def _columns(table: Table, spec_id: int, file: DataFile, rows: pa.Table) -> Iterator[str]:
    for field in table.schema().fields:
        if field.name not in rows.column_names or not field.field_type.is_primitive:
            continue
        column, key = rows[field.name], field.field_id
        if pa.types.is_temporal(column.type):
            column = column.cast(f"int{column.type.bit_width}")
        values = [_plain(value) for value in column.to_pylist()]
        yield from _bounds(f"bound of {field.name}", field.field_type, (file.lower_bounds or {}).get(key), (file.upper_bounds or {}).get(key), values)
        counts = [(file.value_counts, len(values)), (file.null_value_counts, column.null_count), (file.nan_value_counts, sum(v != v for v in values))]
        if any((recorded or {}).get(key, actual) != actual for recorded, actual in counts):
            yield f"wrong count of {field.name}"
        for index, part in enumerate(table.specs()[spec_id].fields):
            if part.source_id == key and set(map(part.transform.transform(field.field_type), values)) != {_plain(file.partition[index])}:
                yield f"wrong partition of {field.name}"


def _bounds(what: str, kind: IcebergType, lower: bytes | None, upper: bytes | None, values: list) -> Iterator[str]:
    try:
        low, high = (None if bound is None else _plain(from_bytes(kind, bound)) for bound in (lower, upper))
    except ValueError:
        yield f"invalid {what}"
        return
    if not all((low is None or low <= value) and (high is None or value <= high) for value in _ordered(values)):
        yield f"wrong {what}"


def _ordered(values: list) -> list:
    return [value for value in values if value is not None and value == value]


def _plain(value: object) -> object:
    return value.bytes if isinstance(value, UUID) else value
