"""Lists the pages of Parquet files, which PyArrow does not show, and creates a table whose pages matter."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

import pyarrow.parquet as pq

PAYMENTS = "id bigint PRIMARY KEY, ts timestamptz NOT NULL, reference uuid, customer int, amount numeric(12,2), state text"
DATA_PAGE, STRUCT = 0, 12


def payments(rows: int) -> str:
    """Returns a query for rows that are all older than a month."""
    return (
        "SELECT i, timestamptz '2024-01-01' + i * interval '1 s' + abs(hashint4(i) % 1000) * interval '1 ms', md5(i::text)::uuid,"
        " abs(hashint4(i) % 20000), abs(hashint4(-i) % 100000) / 100.0, (ARRAY['paid', 'open', 'refunded', NULL])[1 + abs(hashint8(i) % 4)]"
        f" FROM generate_series(1, {rows}) AS i"
    )


def _header(data: bytes, at: int) -> tuple[list[int], int]:
    """Returns the numbers of a struct in Thrift's compact protocol, and its end. Our page headers have only numbers and structs."""
    numbers = []
    while kind := data[at] & 15:
        at += 1
        if kind == STRUCT:
            _, at = _header(data, at)
        elif kind > 2:
            length = next(n for n in range(10) if data[at + n] < 128) + 1
            numbers.append(sum((byte & 127) << 7 * n for n, byte in enumerate(data[at : at + length])) >> 1)
            at += length
    return numbers, at + 1


def page_sizes(path: Path) -> dict[str, list[int]]:
    """Returns the unpacked size of each data page, by column."""
    data, metadata, sizes = path.read_bytes(), pq.read_metadata(path), defaultdict(list)
    for group in range(metadata.num_row_groups):
        for chunk in map(metadata.row_group(group).column, range(metadata.num_columns)):
            at = chunk.dictionary_page_offset or chunk.data_page_offset
            end = at + chunk.total_compressed_size
            while at < end:
                (kind, unpacked, packed), at = _header(data, at)
                at += packed
                if kind == DATA_PAGE:
                    sizes[chunk.path_in_schema].append(unpacked)
    return sizes
