"""A single-node Trino on loopback, and the operations of `lib/exchange.py` in its SQL dialect."""

from __future__ import annotations

import base64
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import requests
from exchange import SCHEMA, Filter, Lake
from ports import free_port
from stack import LOCAL, wait_until
from type_matrix import BY_NAME, COLUMNS, TRANSFORMS, WIDTH, Column

HOME = LOCAL / "trino"
JVM = "-Xmx2G -XX:+UseG1GC -XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=256M -Dfile.encoding=UTF-8 -Djdk.attach.allowAttachSelf=true"
HEADERS = {"X-Trino-User": "test", "X-Trino-Time-Zone": "UTC", "X-Trino-Client-Capabilities": "PARAMETRIC_DATETIME"}
# Trino 434 fails on these transforms of binary values, and turns an infinite partition value into zero.
UNWRITABLE = {"identity": ["f4", "f8"], "bucket": ["bin"], "truncate": ["bin"]}


def _configuration(lakes: dict[str, Lake], port: int) -> dict[str, dict[str, object]]:
    env, pg = lakes["rest"].server.environment(), lakes["embedded"].server.pg
    connector = {
        "connector.name": "iceberg",
        "fs.hadoop.enabled": "false",
        "fs.native-s3.enabled": "true",
        "s3.endpoint": env["S3_ENDPOINT"],
        "s3.region": env["S3_REGION"],
        "s3.path-style-access": "true",
        "s3.aws-access-key": env["S3_ACCESS_KEY"],
        "s3.aws-secret-key": env["S3_SECRET_KEY"],
        "iceberg.expire_snapshots.min-retention": "0s",
        "iceberg.remove_orphan_files.min-retention": "0s",
    }
    return {
        "config": {
            "coordinator": "true",
            "node.environment": "test",
            "node.id": "node0",
            "node.bind-ip": "127.0.0.1",
            "node.internal-address": "127.0.0.1",
            "http-server.http.port": port,
            "http-server.log.enabled": "false",
            "discovery.uri": f"http://127.0.0.1:{port}",
        },
        "catalog/rest": {
            **connector,
            "iceberg.catalog.type": "rest",
            "iceberg.rest-catalog.uri": env["CATALOG_URI"],
            "iceberg.rest-catalog.warehouse": env["WAREHOUSE"],
            "iceberg.rest-catalog.security": "OAUTH2",
            "iceberg.rest-catalog.oauth2.credential": f"{env['S3_ACCESS_KEY']}:{env['S3_SECRET_KEY']}",
        },
        "catalog/embedded": {
            **connector,
            "iceberg.catalog.type": "jdbc",
            "iceberg.jdbc-catalog.catalog-name": "ice",
            "iceberg.jdbc-catalog.driver-class": "org.postgresql.Driver",
            "iceberg.jdbc-catalog.connection-url": f"jdbc:postgresql://127.0.0.1:{pg.port}/{pg.dbname}?currentSchema=coldfront_catalog",
            "iceberg.jdbc-catalog.connection-user": pg.user,
            "iceberg.jdbc-catalog.default-warehouse-dir": pg.settings["coldfront.warehouse"],
        },
    }


@contextmanager
def running(directory: Path, lakes: dict[str, Lake]) -> Iterator[str]:
    """Starts Trino with a catalog for each lake, and provides its URL."""
    port, log, server = free_port(), directory / "trino.log", HOME / "opt/trino-server"
    for part in ("etc/catalog", "plugin"):
        (directory / part).mkdir(parents=True)
    (directory / "plugin/iceberg").symlink_to(server / "plugin/iceberg")
    for name, properties in _configuration(lakes, port).items():
        (directory / f"etc/{name}.properties").write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    command = [HOME / "bin/java", *JVM.split(), "-Dconfig=etc/config.properties", "-cp", server / "lib/*", "io.trino.server.TrinoServer"]
    env = {**os.environ, "AWS_EC2_METADATA_DISABLED": "true"}
    with open(log, "w") as out, subprocess.Popen(command, cwd=directory, env=env, stdout=out, stderr=out) as process:
        try:
            wait_until("Trino to start", lambda: process.poll() is not None or "SERVER STARTED" in log.read_text(), 600, log)
            assert process.poll() is None, log.read_text()
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def _literal(column: Column, value: object) -> str:
    if isinstance(value, bytes):
        return f"X'{value.hex()}'"
    text = str(value).replace("inf", "Infinity") if isinstance(value, float) else value
    return "NULL" if value is None else f"CAST('{text}' AS {column.trino})"


def _value(column: Column, value: object) -> object:
    kind = type(column.values[0])
    if value is None or kind in (bool, int, str):
        return value
    if kind in (date, time, datetime):
        return kind.fromisoformat(value.replace(" UTC", "Z"))
    return {bytes: base64.b64decode, float: float, Decimal: Decimal, UUID: UUID}[kind](value)


class Trino:
    def __init__(self, url: str, where: Lake, name: str) -> None:
        self.url, self.name = url, name
        self.http = requests.Session()
        self.http.trust_env = False
        self.http.headers.update({**HEADERS, "X-Trino-Catalog": where.name, "X-Trino-Schema": SCHEMA})

    def execute(self, statement: str) -> list[list]:
        """Runs a statement in which braces stand for the table."""
        page, rows = self.http.post(f"{self.url}/v1/statement", statement.format(self.name).encode(), timeout=300).json(), []
        while "nextUri" in page:
            page = self.http.get(page["nextUri"], timeout=300).json()
            rows += page.get("data", [])
        assert "error" not in page, f"{statement[:200]}: {page['error']['message']}: {page['error']['failureInfo'].get('cause', {}).get('message')}"
        return rows

    def create(self, transform: str) -> None:
        term = {"identity": "{}", "bucket": f"bucket({{}}, {WIDTH})", "truncate": f"truncate({{}}, {WIDTH})"}.get(transform, transform + "({})")
        terms = [term.format(name) for name in TRANSFORMS[transform] if name not in UNWRITABLE.get(transform, [])]
        columns = ", ".join(f"{column.name} {column.trino}" for column in COLUMNS)
        self.execute(f"CREATE TABLE {{}} (id integer, {columns}) WITH (partitioning = ARRAY{terms})")

    def insert(self, rows: list[tuple]) -> None:
        self.execute("INSERT INTO {} VALUES " + ", ".join(f"({key}, {', '.join(map(_literal, COLUMNS, values))})" for key, *values in rows))

    def delete(self, keys: tuple[int, ...]) -> None:
        self.execute(f"DELETE FROM {{}} WHERE id IN {keys}")

    def renumber(self, keys: tuple[int, ...]) -> None:
        self.execute(f"UPDATE {{}} SET id = id + 100 WHERE id IN {keys}")

    def maintain(self) -> None:
        self.execute('SELECT * FROM "{}$manifests"')
        for procedure in ("optimize", "expire_snapshots(retention_threshold => '0s')", "remove_orphan_files(retention_threshold => '0s')"):
            self.execute(f"ALTER TABLE {{}} EXECUTE {procedure}")

    def rows(self) -> list[tuple]:
        # The protocol would round a real to its shortest decimal form.
        columns = ", ".join(f"CAST({column.name} AS double)" if column.trino == "real" else column.name for column in COLUMNS)
        return [(key, *map(_value, COLUMNS, values)) for key, *values in self.execute(f"SELECT id, {columns} FROM {{}}")]

    def keys(self, filters: list[Filter]) -> list[list[int]]:
        conditions = [f"{name} {test} {'' if value is None else _literal(BY_NAME[name], value)}" for name, test, value in filters]
        found = self.execute(" UNION ALL ".join(f"SELECT {index}, id FROM {{0}} WHERE {text}" for index, text in enumerate(conditions)))
        return [[key for branch, key in found if branch == index] for index in range(len(filters))]
