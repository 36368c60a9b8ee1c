"""The C and C++ libraries in DuckDB's binaries.

The list comes from DuckDB's source and from the symbols of the binaries, and holds for one version. The files in
texts/duckdb are those of the source distribution of DuckDB's Python package. The texts of the AWS libraries are from the
source distribution of `awscrt`, those of Avro and ADBC from their Python packages, and the rest from conda-forge.
They are stored here, because a build would have to download all of those for a few pages of text.
"""

from __future__ import annotations

from dataclasses import dataclass

from .notice import Notice, stored_text

DUCKDB_VERSION = "1.5.5"
EXTENSIONS = ("avro", "httpfs", "iceberg", "postgres_scanner")
APACHE = "Apache-2.0"
AMAZON = "Amazon.com, Inc. or its affiliates. All Rights Reserved."
REDIS = "(c) 2006-2015 Salvatore Sanfilippo, (c) 2015 Oran Agra, (c) 2015 Redis Labs, Inc"


@dataclass(frozen=True)
class Library:
    name: str
    license: str
    texts: tuple[str, ...]
    # The C++ namespaces and the source folders by which a test recognizes it in a binary.
    marks: tuple[str, ...] = ()
    holder: str = ""

    def notice(self) -> Notice:
        return Notice(self.name, self.license, tuple(map(stored_text, self.texts)), (f"Copyright {self.holder}",) if self.holder else ())


def vendored(folder: str, name: str, license: str, *marks: str) -> Library:
    """Describes a library in DuckDB's folder third_party."""
    return Library(name, license, (f"duckdb/{folder}",), (folder, *marks))


# Each extension has a copy of the parts of DuckDB that it uses.
IN_DUCKDB = [
    Library(f"DuckDB {DUCKDB_VERSION}", "MIT", ("duckdb/duckdb",)),
    Library("ALP", "MIT", ("duckdb/alp",)),
    Library("Apache Arrow ADBC and nanoarrow", APACHE, ("adbc", APACHE), ("adbc", "nanoarrow"), "The Apache Software Foundation"),
    vendored("parquet", "Apache Parquet format", APACHE),
    vendored("thrift", "Apache Thrift", APACHE, "apache"),
    vendored("brotli", "Brotli", "MIT"),
    vendored("concurrentqueue", "concurrentqueue", "BSD-2-Clause", "moodycamel"),
    vendored("httplib", "cpp-httplib", "MIT", "httplib_openssl"),
    Library("fast_float", "MIT", ("duckdb/fast_float",), ("fast_float",), "Daniel Lemire, João Paulo Magalhaes and contributors"),
    Library("FastPFor", APACHE, (APACHE,), ("fastpforlib",), "Daniel Lemire"),
    vendored("fmt", "fmt", "MIT"),
    vendored("fsst", "FSST", "MIT"),
    Library("HyperLogLog and SDS, from Redis", "MIT and BSD-3-Clause", ("duckdb/hyperloglog", "duckdb/redis"), ("hll",), REDIS),
    vendored("icu", "ICU", "Unicode-DFS-2016 and others"),
    vendored("jaro_winkler", "JaroWinkler", "MIT"),
    vendored("jemalloc", "jemalloc", "BSD-2-Clause"),
    Library("libpg_query", "BSD-3-Clause and PostgreSQL", ("duckdb/libpg_query", "postgresql"), ("libpgquery",)),
    vendored("lz4", "LZ4", "BSD-2-Clause"),
    Library("Mbed TLS", APACHE, (APACHE,), ("mbedtls",), "The Mbed TLS Contributors"),
    Library("Merge sort tree", "MIT", ("MIT",), holder="2022 salesforce.com, inc."),
    vendored("miniz", "miniz", "MIT"),
    vendored("pcg", "PCG", "MIT"),
    vendored("pdqsort", "pdqsort", "Zlib"),
    vendored("re2", "RE2", "BSD-3-Clause"),
    Library("robin-hood-hashing", "MIT", ("MIT",), holder="(c) 2018-2021 Martin Ankerl"),
    vendored("ska_sort", "ska_sort", "BSL-1.0"),
    vendored("skiplist", "SkipList", "MIT", "skiplistlib"),
    vendored("snappy", "Snappy", "BSD-3-Clause"),
    Library("t-digest", APACHE, ("duckdb/tdigest", APACHE), ("tdigest",)),
    vendored("utf8proc", "utf8proc", "MIT and the license of Unicode's data"),
    vendored("vergesort", "vergesort", "MIT"),
    vendored("yyjson", "yyjson", "MIT"),
    vendored("zstd", "Zstandard", "BSD-3-Clause"),
]

AWS_FOLDERS = tuple(f"aws-c-{name}" for name in ("auth", "cal", "common", "event-stream", "http", "io", "mqtt", "s3", "sdkutils"))

IN_EXTENSIONS = [
    *(Library(f"DuckDB's extension {name}", "MIT", ("duckdb/duckdb",)) for name in EXTENSIONS),
    Library("Apache Avro C", APACHE, ("avro", APACHE)),
    Library("AWS Common Runtime and s2n-tls", APACHE, ("aws", APACHE), ("aws-crt-cpp", "s2n", *AWS_FOLDERS), AMAZON),
    Library("AWS SDK for C++", APACHE, (APACHE,), holder=AMAZON),
    Library("cJSON, libcbor and ittapi", "MIT and BSD-3-Clause", ("aws-third-party",)),
    Library("CRoaring", APACHE, (APACHE,), holder="Daniel Lemire and the other authors of CRoaring"),
    Library("curl", "curl", ("curl",), ("curl",)),
    Library("Jansson", "MIT", ("jansson",)),
    Library("liblzma", "0BSD", ("liblzma",)),
    Library("OpenSSL", APACHE, (APACHE,), holder="The OpenSSL Project Authors. All Rights Reserved."),
    Library("TinyXML-2", "Zlib", ("tinyxml2",)),
    Library("zlib", "Zlib", ("zlib",)),
]

# libpq is part of postgres_scanner, and coldfront.so has inline functions from the server's headers.
POSTGRESQL = Library("PostgreSQL and libpq", "PostgreSQL", ("postgresql",))
