"""Runs the engine apart from its server and with mounts of its own, as systemd does. This needs root."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from stack import PG_HOME, Daemon, Postgres, wait_until

# The server needs these settings.
SETTINGS = {"coldfront.engine_autostart": "off", "coldfront.engine_wait_ms": "60s"}


@contextmanager
def sandboxed_engine(server: Postgres, mounts: str, *options: str) -> Iterator[None]:
    """`mounts` is a shell script, whose changes of the file system tree only the engine sees."""
    if os.geteuid() != 0 or subprocess.run(["unshare", "--mount", "true"], capture_output=True).returncode != 0:
        pytest.skip("this machine does not let us create a mount namespace")
    socket, log, daemon = "coldfront/engine.sock", server.dir / "engine.log", Daemon(server.dir / "engine.pid")
    sandbox = ["unshare", "--mount", "--propagation=private", "sh", "-ec", f'{mounts}\nexec "$@"', "sh"]
    user = ["setpriv", f"--reuid={server.account.pw_uid}", f"--regid={server.account.pw_gid}", "--clear-groups"]
    engine = [PG_HOME / "bin/coldfront-engine", "--socket", socket, "--state-dir=coldfront", "--extension-dir", PG_HOME / "share/coldfront/duckdb"]
    daemon.spawn([*sandbox, *user, *engine, *options], log, cwd=server.data, env=server.run_as()["env"])
    try:
        wait_until("the engine to listen", (server.data / socket).exists, 30, log)
        yield
    finally:
        daemon.signal(signal.SIGTERM)
