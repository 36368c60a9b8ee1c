"""Searches everything that a server and its lake store for a value, without the help of ColdFront."""

from __future__ import annotations

import gzip
import io
import zlib
from collections.abc import Iterator

import lake
import pyarrow as pa
import pyarrow.parquet as pq
import zstandard
from bare import Bare
from stack import Postgres, Stack

SYNC_BYTES = 16


def _avro_blocks(content: bytes) -> Iterator[bytes]:
    """The last bytes of an Avro file also follow its header and each of its blocks, which begin with two numbers."""
    header, *blocks, _ = content.split(content[-SYNC_BYTES:])
    for block in blocks:
        for _ in range(2):
            block = block[next(at for at, byte in enumerate(block) if byte < 128) + 1 :]
        if b"deflate" in header:
            block = zlib.decompress(block, -zlib.MAX_WBITS)
        elif b"zstandard" in header:
            block = zstandard.ZstdDecompressor().decompressobj().decompress(block)
        else:
            assert b"snappy" not in header
        yield block


def decoded(name: str, content: bytes) -> bytes:
    """Returns the bytes of a file of the lake, followed by what its compression hides."""
    if name.endswith(".parquet"):
        try:
            return content + repr(pq.read_table(io.BytesIO(content)).to_pydict()).encode()
        except pa.ArrowInvalid:
            return content
    if name.endswith(".avro"):
        return content + b"".join(_avro_blocks(content))
    return content + gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content


def lake_files(site: Stack | Bare, prefix: str = "") -> dict[str, bytes]:
    if isinstance(site, Bare):
        return warehouse_files(site.pg)
    env = site.environment()
    store = lake.s3(env)
    return {key: store.get_object(Bucket=env["WAREHOUSE"], Key=key)["Body"].read() for key in lake.objects(prefix, env)}


def warehouse_files(server: Postgres) -> dict[str, bytes]:
    root = server.data / "coldfront/warehouse"
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


class Traces:
    """Finds a marker. The cache has compressed files, so it is also searched for parts of those that ever had the marker."""

    def __init__(self, site: Stack | Bare, marker: str, prefix: str = "") -> None:
        self.site, self.marker, self.prefix = site, marker.encode(), prefix
        self.excerpts = {self.marker}

    def in_lake(self, files: dict[str, bytes]) -> set[str]:
        found = {name for name, content in files.items() if self.marker in decoded(name, content)}
        self.excerpts |= {self._pages(files[name]) for name in found if name.endswith(".parquet")}
        return {"manifest" if name.endswith(".avro") else "data file" if ".parquet" in name else "metadata" for name in found}

    def _pages(self, content: bytes) -> bytes:
        """Returns the compressed bytes that must change when the marker is removed."""
        file = pq.ParquetFile(io.BytesIO(content))
        column = next(at for at, name in enumerate(file.schema.names) if self.marker in repr(file.read([name]).to_pydict()).encode())
        chunk = file.metadata.row_group(0).column(column)
        start = chunk.dictionary_page_offset or chunk.data_page_offset
        return content[start : start + chunk.total_compressed_size]

    def on_server(self, server: Postgres) -> set[str]:
        with server.connect() as db:
            db.execute("CHECKPOINT")
            (oid,) = db.execute("SELECT oid FROM pg_database WHERE datname = current_database()").fetchone()
            statistics = "SELECT 'statistics' FROM pg_statistic AS s WHERE strpos(s::text, %s) > 0"
            found = {place for (place,) in db.execute(statistics, [self.marker.decode()])}
        disposable = server.data / "coldfront/pgsql_tmp"
        for place, directory in {"heap": server.data / f"base/{oid}", "index": disposable / "index", "cache": disposable / "cache"}.items():
            # The segments of the cache are sparse.
            contents = (path.read_bytes() for path in directory.glob("*") if path.is_file() and path.stat().st_blocks > 0)
            found |= {place for content in contents if any(excerpt in content for excerpt in self.excerpts)}
        return found

    def places(self) -> set[str]:
        return self.in_lake(lake_files(self.site, self.prefix)) | self.on_server(self.site.pg)
