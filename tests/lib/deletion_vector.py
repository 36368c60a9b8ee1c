"""Writes a deletion vector of format version 3, which PyIceberg can read but not write."""

from __future__ import annotations

import json
import struct
import zlib
from pathlib import Path

from pyiceberg import manifest
from pyiceberg.avro.file import AvroOutputFile
from pyiceberg.table import Table
from pyiceberg.typedef import Record
from pyroaring import BitMap64

MAGIC = b"PFA1"


class _Writer(manifest.ManifestWriterV2):
    version = 3

    def content(self) -> manifest.ManifestContent:
        return manifest.ManifestContent.DELETES

    def new_writer(self) -> AvroOutputFile:
        return AvroOutputFile(self._output_file, self._with_partition(3), "manifest_entry", metadata=self._meta | {"content": "deletes"})


def write_deletion_vector(table: Table, data_file: str, positions: list[int]) -> manifest.ManifestFile:
    """Writes a Puffin file and a manifest for the current snapshot of an unpartitioned table in a directory."""
    vector = b"\xd1\xd3\x39\x64" + BitMap64(positions).serialize()
    blob = struct.pack(">I", len(vector)) + vector + struct.pack(">I", zlib.crc32(vector))
    entry = {"type": "deletion-vector-v1", "fields": [], "snapshot-id": -1, "sequence-number": -1, "offset": len(MAGIC), "length": len(blob)}
    footer = json.dumps({"blobs": [entry | {"properties": {"referenced-data-file": data_file, "cardinality": str(len(positions))}}]}).encode()
    path = Path(data_file).with_suffix(".puffin")
    size = path.write_bytes(MAGIC + blob + MAGIC + footer + struct.pack("<II", len(footer), 0) + MAGIC)
    file = manifest.DataFile.from_args(
        _table_format_version=3,
        content=manifest.DataFileContent.POSITION_DELETES,
        file_path=str(path),
        file_format=manifest.FileFormat.PUFFIN,
        partition=Record(),
        record_count=len(positions),
        file_size_in_bytes=size,
        referenced_data_file=data_file,
        content_offset=len(MAGIC),
        content_size_in_bytes=len(blob),
    )
    snapshot, output = table.current_snapshot().snapshot_id, table.io.new_output(f"{table.location()}/metadata/vectors.avro")
    with _Writer(table.spec(), table.schema(), output, snapshot, "deflate") as writer:
        writer.add_entry(manifest.ManifestEntry.from_args(status=manifest.ManifestEntryStatus.ADDED, snapshot_id=snapshot, data_file=file))
    return writer.to_manifest_file()
