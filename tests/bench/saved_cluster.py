"""Loads the cluster of a benchmark that changes its tables, and saves a copy of it from which later runs start."""

from __future__ import annotations

import hashlib
import inspect
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from everyday import Database


def load_or_restore(database: Callable[..., Database], keeps_copy: bool) -> None:
    """Leaves a stopped cluster with newly loaded tables. `database` makes its object, and passes its keywords on.

    The lake has absolute paths, so a copy is put back to be used. It serves each build that has the same SQL scripts.
    """
    loader = database()
    directory = loader.dir
    # A copy expires with the week, before the cutoff can advance.
    sources = {inspect.getfile(type(loader)), inspect.getfile(Database)}
    recipe = "".join(Path(source).read_text() for source in sorted(sources)) + loader.pg.extension_script() + time.strftime("%G%V")
    saved = directory.with_suffix(f".{hashlib.sha256(recipe.encode()).hexdigest()[:8]}")
    print(f"{'restoring' if saved.exists() else 'loading'} the tables in {directory}", flush=True)
    if loader.pg.daemon.process() is not None:
        sys.exit(f"another server is running in {directory}")
    shutil.rmtree(directory)
    if saved.exists():
        subprocess.run(["cp", "-a", saved, directory], check=True)
    else:
        # Old segments of the WAL would otherwise be a large part of the copy.
        with database(keep=True, wal_recycle="off"):
            pass
        if keeps_copy:
            for outdated in directory.parent.glob(f"{directory.name}.*"):
                shutil.rmtree(outdated)
            subprocess.run(["cp", "-a", directory, directory.with_suffix(".part")], check=True)
            directory.with_suffix(".part").rename(saved)
