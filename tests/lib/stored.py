"""Starts the servers that older releases left in tests/data, with the current library and without updating the extension."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import tarfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import psycopg
import versions
from bare import Bare
from mesh import Mesh
from stack import LOCAL, REPO, Daemon, Stack, StackError, service_account

if TYPE_CHECKING:
    from buckets import Store

# Undrained changes stay where they are until a test drains them.
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0"}
# The stub files of a stored server name this bucket.
BUCKET_NAME = "stored"
BUCKET = f"s3://{BUCKET_NAME}/cold"
# The versions that have been released, oldest first.
RELEASES = (REPO / "extension/upgrade/releases.txt").read_text().split()


def archive(kind: str, version: str) -> Path:
    return REPO / f"tests/data/{kind}-{version}.tar.xz"


def dump(version: str) -> Path:
    return REPO / f"tests/data/dump-{version}.sql.gz"


def custom_dump(version: str) -> Path:
    return REPO / f"tests/data/dump-{version}.pgdump"


def pretend_release(db: psycopg.Connection, version: str = RELEASES[-1]) -> None:
    """Makes a new database await an update. This needs no stored cluster, but its objects remain the current ones."""
    db.execute("UPDATE pg_extension SET extversion = %s WHERE extname = 'coldfront'", [version])
    # Sessions remember the version until a relation changes.
    db.execute("CREATE TEMP TABLE pretended (); DROP TABLE pretended")


def differences(db: psycopg.Connection, relation: str) -> list[tuple]:
    """Returns the rows that a relation and its heap copy do not share."""
    one, other = f"SELECT t::text FROM {relation} AS t", f"SELECT t::text FROM {relation}_was AS t"
    return db.execute(f"({one} EXCEPT ALL {other}) UNION ALL ({other} EXCEPT ALL {one})").fetchall()


def change(db: psycopg.Connection, relation: str, *statements: str) -> None:
    """Runs statements on a relation and on its heap copy. Braces stand for the name."""
    for statement in statements:
        counts = [db.execute(statement.format(name)).rowcount for name in (f"{relation}_was", relation)]
        assert counts[0] == counts[1], (statement, counts)


@contextmanager
def _emptied(directory: Path) -> Iterator[Path]:
    """Provides an empty directory, which is kept for its logs after a failure."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    yield directory
    shutil.rmtree(directory)


@contextmanager
def fixed_directory(version: str) -> Iterator[Path]:
    """Iceberg metadata has absolute paths, so an embedded lake opens only where it was written. Its users take turns."""
    directory = Path(f"/tmp/coldfront-stored-{version}")
    with open(os.open(f"{directory}.lock", os.O_CREAT | os.O_RDONLY, 0o644)) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if left := Daemon(directory / "embedded/pg/postgres.pid").process():
            raise StackError(f"an interrupted run left a server in {directory}: stop process {left.pid}")
        with _emptied(directory):
            yield directory


def _unpack(kind: str, version: str, directory: Path) -> Path:
    versions.require(18, "a stored cluster of that version")
    with tarfile.open(archive(kind, version)) as packed:
        packed.extractall(directory, filter="tar")  # This filter keeps the modes that PostgreSQL requires.
    # The engine removes the files of an index whose time of modification shows 30 days without use.
    for path in directory.glob("*/pg*/coldfront/pgsql_tmp*/**/*"):
        os.utime(path)
    if account := service_account():
        for path in [*directory.glob("*/pg*"), *directory.glob("*/pg*/**/*")]:
            os.chown(path, account.pw_uid, account.pw_gid)
    return directory / kind


def _forget_ports(directory: Path) -> dict[str, int]:
    """Makes a stack choose free ports. Returns the ports that SeaweedFS had."""
    file = directory / "stack.json"
    state = json.loads(file.read_text())
    file.write_text(json.dumps({key: value for key, value in state.items() if key.endswith(("_key", "_script"))}))
    return state["weed_ports"]


def _redirect_secrets(db: psycopg.Connection, old: dict[str, int], new: dict[str, int]) -> None:
    """Changes only the ports, so that the stored keys have to survive the update."""
    update = "UPDATE coldfront.storage_secret SET payload = replace(payload::text, %s, %s)::jsonb WHERE purpose = %s"
    for purpose, service in (("storage", "s3"), ("catalog", "iceberg")):
        db.execute(update, [f":{old[service]}", f":{new[service]}", purpose])


@contextmanager
def embedded(version: str, **settings: str) -> Iterator[Bare]:
    with fixed_directory(version) as directory, Bare(_unpack("embedded", version, directory), **{**SETTINGS, **settings}) as bare:
        yield bare


@contextmanager
def offloaded(version: str, store: Store) -> Iterator[Bare]:
    """Fills the bucket of a stored server, and starts it. The server needs a new key for that store."""
    with fixed_directory(version) as directory:
        objects = _unpack("offloaded", version, directory) / "objects"
        with suppress(store.cloud.s3.exceptions.BucketAlreadyOwnedByYou):
            store.cloud.s3.create_bucket(Bucket=BUCKET_NAME)
        for key in store.cloud.keys(BUCKET):
            store.cloud.s3.delete_object(Bucket=BUCKET_NAME, Key=key)
        for path in filter(Path.is_file, objects.rglob("*")):
            store.cloud.s3.put_object(Bucket=BUCKET_NAME, Key=str(path.relative_to(objects)), Body=path.read_bytes())
        with Bare(objects.parent, **SETTINGS) as bare:
            yield bare


@contextmanager
def standby(version: str) -> Iterator[Bare]:
    """Starts a standby that has the WAL of a release to replay, and no primary."""
    with _emptied(LOCAL / f"tests/stored-{os.getpid()}-wal") as directory, Bare(_unpack("wal", version, directory), **SETTINGS) as bare:
        yield bare


@contextmanager
def stack(version: str) -> Iterator[Stack]:
    with _emptied(LOCAL / f"tests/stored-{os.getpid()}-stack") as directory:
        old_ports = _forget_ports(_unpack("stack", version, directory))
        made = Stack(directory / "stack", SETTINGS)
        try:
            made.weed.start()
            made.pg.start()
            with made.connect() as db:
                _redirect_secrets(db, old_ports, made.weed.ports)
            yield made
        finally:
            made.kill()
        made.destroy()


def single_server(version: str) -> AbstractContextManager[Bare | Stack]:
    """The first release had no embedded lake."""
    return stack(version) if version == "0.1.0" else embedded(version)


@contextmanager
def mesh(version: str) -> Iterator[Mesh]:
    with _emptied(LOCAL / f"tests/stored-{os.getpid()}-mesh") as directory:
        old_ports = _forget_ports(_unpack("mesh", version, directory))
        # The subscriptions must not connect before they have the new ports.
        made = Mesh(directory / "mesh", 2, **SETTINGS, max_logical_replication_workers="0")
        try:
            made.stack.weed.start()
            for server, peer in zip(made.servers, (2, 1), strict=True):
                server.start()
                with server.connect() as db:
                    db.execute(f"ALTER SUBSCRIPTION coldfront_{peer} CONNECTION '{made.names()[peer - 1][1]}'")
                server.stop()
                del server.settings["max_logical_replication_workers"]
                server.start()
            with made.connect(0) as db:
                _redirect_secrets(db, old_ports, made.stack.weed.ports)
            yield made
        finally:
            made.stop()
            made.stack.kill()
        made.stack.destroy()
