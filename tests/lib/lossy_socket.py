"""A proxy between a test server's backends and its engine, which loses batches of rows on request.

Each side accepts only the server's own user, so the proxy is a program that runs as that user."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

# See common/core/src/frame.rs.
INPUT_OPEN, INPUT_DATA = 7, 8


@contextmanager
def behind_proxy(server, engine: Path) -> Iterator[None]:
    """Starts a `Bare` or a `Stack` whose engine listens on another socket than the one that its backends use."""
    path, wrapper = server.pg.run_dir / "engine.sock", server.dir / "engine"
    real = path.with_suffix(".real")
    server.dir.mkdir(parents=True, exist_ok=True)
    # The first two arguments are --socket and its path.
    wrapper.write_text(f'#!/bin/sh\nshift 2\nexec "{engine}" --socket "{real}" "$@"\n')
    wrapper.chmod(0o755)
    server.pg.settings.update({"coldfront.engine_socket": str(path), "coldfront.engine_path": str(wrapper)})
    with server, subprocess.Popen([sys.executable, "-I", __file__, path, real], stdout=subprocess.PIPE) as proxy:
        try:
            assert proxy.stdout.readline() == b"listening\n"
            yield
        finally:
            proxy.kill()


@contextmanager
def losing_batches(server) -> Iterator[None]:
    """In the sessions that first use the engine meanwhile, the first batch of each input does not arrive."""
    flag = server.pg.run_dir / "engine.lossy"
    flag.touch()
    try:
        yield
    finally:
        flag.unlink()


def forward(source: socket.socket, target: socket.socket, is_lossy: bool) -> None:
    frames, previous = source.makefile("rb"), None
    with suppress(OSError):
        while length := frames.read(4):
            body = frames.read(int.from_bytes(length, "little"))
            if not (is_lossy and (previous, body[0]) == (INPUT_OPEN, INPUT_DATA)):
                target.sendall(length + body)
            if body[0] in (INPUT_OPEN, INPUT_DATA):
                previous = body[0]
        target.shutdown(socket.SHUT_RDWR)


def serve(path: str, real: str) -> None:
    # The server's user may not be able to start this interpreter, so the proxy gives up root's privileges itself.
    os.setuid(os.stat(os.path.dirname(path)).st_uid)
    os.umask(0o177)
    listener = socket.create_server(path, family=socket.AF_UNIX)
    print("listening", flush=True)
    while True:
        backend, engine = listener.accept()[0], socket.socket(socket.AF_UNIX)
        while engine.connect_ex(real) != 0:
            time.sleep(0.05)
        for arguments in (backend, engine, Path(path).with_suffix(".lossy").exists()), (engine, backend, False):
            threading.Thread(target=forward, args=arguments, daemon=True).start()


if __name__ == "__main__":
    serve(*sys.argv[1:])
