"""An engine with mounts of its own uses no local file that differs from what the backend finds at the same path."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest
import sandbox
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.privileged]


@pytest.fixture(scope="module")
def site():
    """The engine finds the directory `substitute` in place of `private`, as with systemd's PrivateTmp."""
    with Bare(SCRATCH / f"copy-sandbox-{os.getpid()}", **sandbox.SETTINGS) as bare:
        made = SimpleNamespace(bare=bare)
        for name in ("shared", "private", "substitute", "read_only"):
            setattr(made, name, bare.dir / name)
            (bare.dir / name).mkdir()
            (bare.dir / name).chmod(0o777)
        mounts = f"mount --bind {made.substitute} {made.private}\nmount -o bind,ro {made.read_only} {made.read_only}"
        with sandbox.sandboxed_engine(bare.pg, mounts):
            yield made


@pytest.fixture
def db(site):
    with site.bare.connect() as connection:
        connection.execute("CREATE TEMP TABLE t (id int)")
        yield connection


def is_refused(db, statement: str) -> None:
    error = fails(db, statement, "55000")
    assert "does not see the same" in error.diag.message_primary and "PrivateTmp" in error.diag.message_hint


def test_a_shared_directory_works(site, db):
    db.execute(f"COPY (SELECT 1 AS id) TO '{site.shared}/new/a.parquet'")
    for path in ("new/a.parquet", "new/*.parquet"):
        assert db.execute(f"COPY t FROM '{site.shared}/{path}'").rowcount == 1


def test_nothing_is_written_to_a_private_directory(site, db):
    link = site.bare.dir / "link"
    link.symlink_to(site.private)
    for path in (f"{site.private}/a.parquet", f"{site.private}/new/a.parquet", f"file://{site.private}/a.csv", f"{link}/a.parquet"):
        is_refused(db, f"COPY (SELECT 1 AS id) TO '{path}'")
    assert [*site.substitute.glob("a.*"), *site.substitute.glob("new")] == []


def test_nothing_is_read_from_a_private_directory(site, db):
    (site.private / "b.jsonl").write_text('{"id": 1}\n')
    (site.substitute / "b.jsonl").write_text('{"id": 2}\n')
    links = site.shared / "links"
    links.mkdir()
    (links / "b.jsonl").symlink_to(site.private / "b.jsonl")
    for path in (site.private / "b.jsonl", site.private / "*.jsonl", links / "b.jsonl", links / "*.jsonl"):
        is_refused(db, f"COPY t FROM '{path}' (FORMAT jsonl)")
    is_refused(db, f"CREATE TABLE loaded () WITH (load_from = '{site.private}/b.jsonl')")


def test_a_read_only_directory_has_a_hint(site, db):
    error = fails(db, f"COPY (SELECT 1 AS id) TO '{site.read_only}/a.parquet'", "58030")
    assert "ReadWritePaths" in error.diag.message_hint


def test_a_warehouse_in_a_private_directory_is_refused(site, db):
    db.execute(f"SET coldfront.warehouse = '{site.private}/lake'")
    is_refused(db, "CREATE TABLE lost USING iceberg AS SELECT 1 AS id")
    assert not (site.substitute / "lake").exists()
