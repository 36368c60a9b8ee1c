"""A TLS endpoint on loopback in front of a server of the tests."""

from __future__ import annotations

import select
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


def certify(directory: Path) -> ssl.SSLContext:
    def request(name: str, *options: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-out", f"{name}.pem", "-subj", f"/CN={name}", *options]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)

    directory.mkdir(parents=True, exist_ok=True)
    request("ca")
    request("server", "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "subjectAltName=IP:127.0.0.1,IP:127.0.0.2", "-addext", "basicConstraints=CA:FALSE")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    return context


@contextmanager
def tls_endpoint(port: int, directory: Path) -> Iterator[int]:
    """Yields the port of the endpoint. Its certificate is signed by a new authority, `ca.pem` in the directory."""
    context = certify(directory)

    def relay(connection: socket.socket, *_) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError), context.wrap_socket(connection, server_side=True) as client, socket.create_connection(("127.0.0.1", port)) as server:
            while True:
                for source in select.select([client, server], [], [])[0]:
                    # The buffer is larger than a TLS record, so no decrypted bytes stay hidden from select.
                    if not (data := source.recv(65536)):
                        return
                    (server if source is client else client).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), relay) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield listener.server_address[1]
        finally:
            listener.shutdown()
