"""Azure storage, emulated by Azurite behind TLS."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pyarrow.fs as fs
import pytest
from stack import LOCAL, free_port, wait_until
from tls import tls_endpoint

# The account that every azurite has.
ACCOUNT, KEY = "devstoreaccount1", "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="


@dataclass
class Azure:
    """The running store, with a container of its own."""

    port: int
    container: str = "lake"
    tls_port: int = 0

    def connection_string(self, key: str = KEY, port: int | None = None) -> str:
        scheme = "http" if port == self.port else "https"
        endpoint = f"{scheme}://127.0.0.1:{port or self.tls_port}/{ACCOUNT}"
        return f"DefaultEndpointsProtocol={scheme};AccountName={ACCOUNT};AccountKey={key};BlobEndpoint={endpoint};"

    @property
    def files(self) -> fs.AzureFileSystem:
        at = f"127.0.0.1:{self.port}"
        places = {"blob_storage_authority": at, "dfs_storage_authority": at, "blob_storage_scheme": "http", "dfs_storage_scheme": "http"}
        return fs.AzureFileSystem(ACCOUNT, account_key=KEY, **places)

    def names(self) -> list[str]:
        return [item.path for item in self.files.get_file_info(fs.FileSelector(self.container, recursive=True)) if item.is_file]


@contextmanager
def running_azurite(directory: Path) -> Iterator[Azure]:
    program = next(LOCAL.glob("azurite-*/node_modules/.bin/azurite-blob"), None)
    if program is None:
        pytest.skip("azurite is not installed: ops/dev/test-tools.sh")
    made = Azure(free_port())
    options = ["--blobHost", "127.0.0.1", "--blobPort", str(made.port), "--location", str(directory), "--skipApiVersionCheck", "--disableTelemetry"]
    with open(directory / "log", "w") as log, subprocess.Popen([program, *options], stdout=log, stderr=log, cwd=directory) as store:
        try:
            wait_until("azurite to listen", lambda: "successfully listens" in (directory / "log").read_text(), 60, directory / "log")
            made.files.create_dir(made.container)
            certificates = LOCAL / f"tests/certificates-{os.getpid()}"  # The server's user cannot read pytest's directories.
            with tls_endpoint(made.port, certificates) as made.tls_port, pytest.MonkeyPatch.context() as patch:
                patch.setenv("SSL_CERT_FILE", str(certificates / "ca.pem"))
                yield made
            shutil.rmtree(certificates)
        finally:
            store.terminate()
