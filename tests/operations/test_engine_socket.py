"""The socket and the disposable files of the engine are where no backup tool is troubled by them."""

from __future__ import annotations

import os
import shutil
import socket
import stat
from pathlib import Path

import fresh_cluster
import pytest
from bare import Bare
from cold_indexes import prewarm
from conftest import SCRATCH
from probe import engine_of, is_gone
from stack import Postgres, wait_until

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"socket-{os.getpid()}", **{"coldfront.engine_wait_ms": "60s"}) as made:
        yield made


def socket_of(server: Postgres) -> Path:
    """Returns the socket of the server's engine, once that has answered a new session."""
    with server.connect() as db:
        assert db.execute("SELECT count(*) FROM coldfront._scan_lake('SELECT 1 AS n')").fetchone() == (1,)
    arguments = engine_of(server.daemon.process()).cmdline()
    return server.data / arguments[arguments.index("--socket") + 1]


def backed_up(directory: Path) -> list[Path]:
    """Lists what WAL-G would archive. It skips the exact name pgsql_tmp, but not names that begin with it."""
    found = []
    for parent, directories, files in os.walk(directory):
        directories[:] = [name for name in directories if name != "pgsql_tmp"]
        found += [Path(parent, name) for name in directories + files]
    return found


def test_a_backup_meets_no_socket_and_no_disposable_file(bare):
    with bare.connect() as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY) USING iceberg; INSERT INTO t SELECT generate_series(1, 100)")
        db.execute("SELECT coldfront.drain('t')")
        prewarm(db, "t_pkey")
    path, state = socket_of(bare.pg), bare.pg.data / "coldfront"
    assert path.parent == bare.run_dir and stat.S_IMODE(path.stat().st_mode) == 0o600
    assert list(state.glob("pgsql_tmp/index/*.run")) and (state / "pgsql_tmp/spill").is_dir()
    assert [path for path in backed_up(bare.pg.data) if path.is_socket()] == []
    assert [path for path in backed_up(state) if {"pgsql_tmp_cache", "pgsql_tmp_index", "spill"} & set(path.relative_to(state).parts)] == []


def test_former_directories_lose_only_their_blocks_and_indexes(bare):
    state, disk = bare.pg.data / "coldfront", bare.pg.dir / "other-disk"
    ours = [state / "pgsql_tmp_cache/foyer-storage-direct-fs-00000000", disk / f"{1:032x}-{2:032x}-{3:032x}.run"]
    others = [disk / "2024-01-notes.run", state / "spill/events/data/1.parquet"]
    bare.pg.stop()
    for path in ours + others:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.parent.chmod(0o777)
        path.touch()
    (state / "pgsql_tmp_index").symlink_to(disk)
    try:
        bare.pg.start()
        socket_of(bare.pg)
        assert [path for path in ours + others if path.exists()] == others and not ours[0].parent.exists()
    finally:
        (state / "pgsql_tmp_index").unlink()
        shutil.rmtree(state / "spill")


@pytest.mark.slow
@pytest.mark.parametrize("mode", [0o700, 0o750], ids=oct)
def test_the_group_can_read_the_state_if_it_can_read_the_cluster(mode):
    server = Bare(SCRATCH / f"group-{os.getpid()}", **{"coldfront.engine_wait_ms": "60s"})
    fresh_cluster.init(server.pg)
    server.pg.data.chmod(mode)
    with server:
        socket_of(server.pg)
        state = server.pg.data / "coldfront"
        modes = [stat.S_IMODE((state / name).stat().st_mode) for name in (".", "journal", "pgsql_tmp", "lock")]
        assert modes == [mode, mode, mode, mode & 0o666]


def test_a_copy_with_the_same_port_has_its_own_engine(bare):
    """The copy listens on another loopback address and has no socket of its own, so that of its engine is in /tmp."""
    copy = bare.pg.base_backup("copy", "--no-sync", listen_addresses="127.0.0.2", unix_socket_directories="")
    copy.port = bare.pg.port
    copy.connect = lambda **options: Postgres.connect(copy, host="127.0.0.2", **options)
    original = socket_of(bare.pg)
    try:
        copy.start()
        own = socket_of(copy)
        assert own.parent == Path("/tmp") and own.name != original.name and own.is_socket()
    finally:
        copy.stop()
    assert not own.exists() and socket_of(bare.pg) == original


def test_an_engine_whose_socket_was_removed_is_replaced(bare):
    path = socket_of(bare.pg)
    engine = engine_of(bare.pg.daemon.process())
    path.unlink()
    assert socket_of(bare.pg) == path and is_gone(engine)


def test_a_place_that_is_taken_is_passed_over(bare):
    path = socket_of(bare.pg)
    bare.pg.stop()
    path.mkdir()
    try:
        bare.pg.start()
        assert socket_of(bare.pg) == Path("/tmp", path.name)
    finally:
        bare.pg.stop()
        path.rmdir()
        bare.pg.start()


def test_the_sockets_that_a_crash_has_left_are_cleared_away(bare, monkeypatch):
    path, former = socket_of(bare.pg), bare.pg.data / "coldfront/pgsql_tmp_engine.sock"
    monkeypatch.chdir(former.parent)  # The whole path may be too long for a socket.
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(former.name)
    former.chmod(0o777)
    engine = engine_of(bare.pg.daemon.process())
    engine.kill()
    wait_until("the engine to end", lambda: is_gone(engine))
    assert socket_of(bare.pg) == path and not former.exists()
