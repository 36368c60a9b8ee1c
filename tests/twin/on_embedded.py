"""Calls run.py with this program's arguments, on a temporary server with the embedded lake. --canaries needs no log here.

With --background, drains, passes and maintenance run beside the scripts at short intervals.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "lib"))

import server_kinds  # noqa: E402
from bare import Bare  # noqa: E402
from stack import LOCAL, PG_HOME  # noqa: E402


def environment(bare: Bare) -> dict[str, str]:
    pg = bare.pg
    return {"TWIN_DSN": "", "PGHOST": "127.0.0.1", "PGPORT": str(pg.port), "PGUSER": pg.user, "PGDATABASE": pg.dbname, "PG_BIN": str(PG_HOME / "bin")}


def main() -> int:
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    given = [argument for argument in sys.argv[1:] if argument != "--background"]
    is_busy = given != sys.argv[1:]
    with Bare(LOCAL / "tests" / f"twin-embedded-{os.getpid()}", fsync="off", **(server_kinds.BUSY if is_busy else {})) as bare:
        arguments = [f"--canaries={bare.pg.log}" if argument == "--canaries" else argument for argument in given]
        variables = os.environ | environment(bare) | {"TWIN_BACKGROUND": "1" * is_busy}
        status = subprocess.run([sys.executable, HERE / "run.py", *arguments], env=variables).returncode
        bare.keep = status != 0
    return status


if __name__ == "__main__":
    sys.exit(main())
