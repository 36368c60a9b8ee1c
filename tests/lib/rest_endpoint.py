"""Runs `coldfront-endpoint` on loopback, and connects clients to it."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import duckdb
import requests
from ports import free_port
from pyiceberg.catalog.rest import RestCatalog
from stack import LOCAL, PG_HOME, Postgres, wait_until

PASSWORD = "pass: w+rd&=%41"


class Endpoint:
    def __init__(self, port: int, database: str) -> None:
        self.port, self.url = port, f"http://127.0.0.1:{port}/{database}"

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def ask(self, path: str, role: str = "analyst", password: str = PASSWORD, method: str = "GET", **options) -> requests.Response:
        return requests.request(method, f"{self.url}/v1/{path}", auth=(role, password), timeout=60, **options)

    def log_in(self, role: str = "analyst", password: str = PASSWORD) -> requests.Response:
        form = {"grant_type": "client_credentials", "client_id": role, "client_secret": password}
        return requests.post(f"{self.url}/v1/oauth/tokens", form, timeout=60)

    def accepts(self, token: str) -> bool:
        status = requests.get(f"{self.url}/v1/config", headers={"Authorization": f"Bearer {token}"}, timeout=60).status_code
        assert status in (200, 401)
        return status == 200

    def pyiceberg(self, role: str = "analyst", **properties: str) -> RestCatalog:
        return RestCatalog("app", uri=self.url, auth={"type": "basic", "basic": {"username": role, "password": PASSWORD}}, **properties)

    def duckdb(self, role: str = "analyst") -> duckdb.DuckDBPyConnection:
        """Returns a DuckDB that has attached the catalog as `app`."""
        reader = new_duckdb()
        reader.execute(f"CREATE SECRET (TYPE iceberg, CLIENT_ID '{role}', CLIENT_SECRET '{PASSWORD}', OAUTH2_SERVER_URI '{self.url}/v1/oauth/tokens')")
        reader.execute(f"ATTACH 'app' AS app (TYPE iceberg, ENDPOINT '{self.url}', ACCESS_DELEGATION_MODE 'none')")
        return reader


def new_duckdb() -> duckdb.DuckDBPyConnection:
    reader = duckdb.connect(config={"extension_directory": str(LOCAL / "duckdb/extensions"), "autoinstall_known_extensions": False, "threads": 1})
    return reader.execute("LOAD httpfs; LOAD avro; LOAD iceberg")


@contextmanager
def running(server: Postgres, *options: str) -> Iterator[Endpoint]:
    """Starts the program, which logs to `endpoint.log` in the server's directory."""
    endpoint, log = Endpoint(free_port(), server.dbname), server.dir / "endpoint.log"
    command = [PG_HOME / "bin/coldfront-endpoint", "--listen", f"127.0.0.1:{endpoint.port}", *options, "serve"]
    variables = {"COLDFRONT_ENDPOINT_DSN": f"postgres://127.0.0.1:{server.port}", "COLDFRONT_ENDPOINT_LOG": "trace"}
    with log.open("a") as out, subprocess.Popen(command, stderr=out, env=variables) as process:
        try:
            wait_until("the endpoint", endpoint.is_listening, 60, log)
            yield endpoint
        finally:
            process.terminate()
    assert process.returncode == 0
