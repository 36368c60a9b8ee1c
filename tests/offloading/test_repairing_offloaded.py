"""Tests that the loss of a stub file or of an object is found and can be repaired, and gives up no rows."""

from __future__ import annotations

import gzip
import json
import shutil
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from pathlib import Path

import psycopg
import pytest
import recovery
from bare import Bare
from buckets import READ, Store, bucket_and_key, create_files, empty_caches, expire_bucket, large_files, offload, stub_files
from probe import describe, fails
from stack import wait_until
from stored import differences
from warehouse import findings

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


@dataclass
class Offloaded:
    """The table `facts`, whose only data file is in a bucket."""

    site: Bare
    store: Store
    db: psycopg.Connection
    bucket: str
    stub: Path
    url: str
    content: bytes

    @property
    def file(self) -> str:
        return str(self.stub.with_suffix(".parquet"))

    def repair(self, source: object = None) -> str:
        return self.db.execute("SELECT coldfront.repair_file(%s, %s)", [self.file, source and str(source)]).fetchone()[0]

    def refusal(self, source: object, state: str) -> str:
        return describe(fails(self.db, "SELECT coldfront.repair_file(%s, %s)", state, params=[self.file, source and str(source)]))

    def put(self, url: str, content: bytes) -> None:
        self.store.cloud.s3.put_object(**bucket_and_key(url), Body=content)

    def get(self, url: str) -> bytes:
        return self.store.cloud.s3.get_object(**bucket_and_key(url))["Body"].read()

    def damaged_content(self) -> bytes:
        return self.content[:5000] + bytes([self.content[5000] ^ 1]) + self.content[5001:]

    def lose(self, loss: str) -> None:
        if "deleted stub" in loss:
            self.stub.unlink()
        if "damaged stub" in loss:
            self.stub.write_text(self.stub.read_text().replace("files/2", "files/3"))
        if "deleted object" in loss:
            self.store.cloud.s3.delete_object(**bucket_and_key(self.url))
        if "damaged object" in loss:
            self.put(self.url, self.damaged_content())

    def replicate(self) -> str:
        """Returns the root of a replica, which has the same keys."""
        replica = self.store.new_bucket().removesuffix("/cold")
        self.put(f"{replica}/{bucket_and_key(self.url)['Key']}", self.content)
        return replica

    def directory(self, name: str, content: bytes) -> Path:
        """Returns a new directory that has one file."""
        path = self.site.dir / "copy" / name
        path.parent.mkdir(parents=True)
        path.write_bytes(content)
        return self.site.dir / "copy"

    def renew_list(self) -> None:
        self.db.execute("SELECT coldfront._plan_lists('now')")
        self.db.execute("SELECT coldfront._write_lists()")

    def is_whole(self) -> bool:
        empty_caches(self.site.pg)
        with self.site.connect() as db:
            return differences(db, "facts") == findings(db, "files") == []


@pytest.fixture
def t(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        (file,) = large_files(keyed_site.pg)
        content = file.read_bytes()
        offload(db, bucket)
        ((stub, url),) = stub_files(keyed_site.pg).items()
        yield Offloaded(keyed_site, bucket_store, db, bucket, stub, url, content)


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["deleted stub", "damaged stub"])
def test_a_stub_file_is_repaired_from_each_source(t, loss):
    intact = t.stub.read_bytes()
    backup = t.directory(str(t.stub.relative_to(t.site.pg.data)), intact)
    renamed = shutil.copyfile(t.stub, backup / "saved.stub")
    for source in None, backup, backup / "coldfront/warehouse", backup / t.stub.relative_to(t.site.pg.data), renamed, t.url, t.bucket:
        t.lose(loss)
        assert t.repair(source) == "restored and sent"
        assert (t.stub.read_bytes(), large_files(t.site.pg)) == (intact, [])
    assert t.is_whole()


@pytest.mark.slow
def test_a_standby_and_its_primary_repair_each_other(t):
    with recovery.standby_of(t.site) as standby, standby.connect() as reader:
        (own,) = stub_files(standby)
        t.lose("deleted stub")
        assert t.repair(standby.data) == "restored and sent"
        recovery.wait_for_replay(t.db, standby)
        own.unlink()
        assert reader.execute("SELECT coldfront.repair_file(%s, %s)", [str(own), str(t.site.pg.data)]).fetchone() == ("restored",)
        assert own.read_bytes() == t.stub.read_bytes()
        assert differences(reader, "facts") == differences(t.db, "facts") == []


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["deleted object", "damaged object"])
def test_an_object_is_repaired_from_each_source(t, loss):
    replica, key = t.replicate(), bucket_and_key(t.url)["Key"]
    directory = t.directory(key, t.content)
    for source in replica, f"{replica}/cold", f"{replica}/{key}", directory, directory / key:
        t.lose(loss)
        assert t.repair(source) == "restored and sent"
        # Backups name this very object.
        assert (t.get(t.url), large_files(t.site.pg)) == (t.content, [])
    assert t.is_whole()


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["deleted stub, deleted object", "damaged stub, deleted object", "deleted object, key that only reads"])
def test_a_file_returns_to_the_disk_if_its_object_cannot(t, loss):
    replica = t.replicate()
    t.lose(loss)
    if "only reads" in loss:
        t.store.give_key(t.db, READ)
    assert t.repair(replica) == "restored and sent"
    assert Path(t.file).read_bytes() == t.content
    t.store.give_key(t.db)
    offload(t.db, t.bucket)
    assert large_files(t.site.pg) == []
    assert t.is_whole()


def test_no_stub_file_names_an_object_that_the_lists_have_given_up(t):
    backup = t.directory(t.stub.name, t.stub.read_bytes())
    offload(t.db, None)
    Path(t.file).unlink()
    assert t.repair(backup) == "restored and sent"
    assert (Path(t.file).read_bytes(), stub_files(t.site.pg)) == (t.content, {})


@pytest.mark.slow
def test_an_unfit_source_changes_nothing(t):
    create_files(t.db, "other", files=1)
    offload(t.db, t.bucket)
    ((other_stub, other_url),) = (item for item in stub_files(t.site.pg).items() if item[0] != t.stub)
    replica, name = t.store.new_bucket(), Path(t.file).name
    backup = t.directory(t.stub.name, t.stub.read_bytes())
    t.put(f"{replica}/damaged/{name}", t.damaged_content())
    t.put(f"{replica}/renamed/{name}", t.get(other_url))
    t.lose("deleted object")
    t.store.seen.clear()
    assert "is missing" in t.refusal(None, "XX001")
    assert f"the object {t.url} is missing" in t.refusal(backup, "XX001")
    assert "another file" in t.refusal(other_stub, "XX001")
    for source in "damaged", "renamed":
        assert "is damaged" in t.refusal(f"{replica}/{source}/{name}", "XX001")
    for source in replica, other_url, f"{t.bucket.removesuffix('/cold')}?x/{name}":
        assert "has no copy" in t.refusal(source, "58030")
    assert t.store.writes() == []
    assert not [request for request in t.store.seen if other_url.endswith(request.path)]
    assert list(t.stub.parent.glob("pgsql_tmp*")) == large_files(t.site.pg) == []


def test_only_a_reader_of_server_files_passes_a_source(t):
    t.lose("deleted stub")
    t.db.execute("CREATE ROLE keeper IN ROLE coldfront_admin; CREATE ROLE app; ALTER TABLE facts OWNER TO app; SET ROLE app")
    t.refusal(None, "42501")
    t.db.execute("SET ROLE keeper")
    for source in t.url, t.bucket, t.site.pg.data:
        t.refusal(source, "42501")
    assert t.repair() == "restored and sent"


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["deleted stub", "damaged stub"])
def test_rows_are_not_given_up_while_their_object_is_intact(t, loss):
    def discard(*options):
        return recovery.run_program(t.site.pg, "compactor", "discard-file", "--table=public.facts", f"--file={t.file}", *options, check=False)

    t.lose(loss)
    assert ["needs no copy" in problem for _, problem, _ in findings(t.db, "files")] == [True]
    for done in discard("--dry-run"), discard():
        assert (done.returncode, done.stdout) == (1, "")
        assert f"intact in {t.url}" in done.stderr
    with t.store.failing(lambda _: (403, {}, b"")):
        assert discard().returncode == 1
    t.lose("damaged object")
    assert "loses 2000 rows" in discard().stdout


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", ["live", "dropped"])
def test_a_deleted_stub_file_keeps_its_object_in_the_lists(t, table):
    if table == "dropped":
        t.db.execute("DROP TABLE facts")
    t.lose("deleted stub")
    t.renew_list()
    newest = max(t.store.objects(t.bucket, "servers"))
    assert json.loads(gzip.decompress(t.get(newest)))["keys"] == [t.url.removeprefix(t.bucket + "/")]
    assert expire_bucket(t.site.pg, "--oldest-backup", date.today()).returncode == 0
    assert t.repair() == "restored and sent"
    assert stub_files(t.site.pg) == {t.stub: t.url}


@contextmanager
def verifying(t, per_day):
    t.db.execute(f"ALTER SYSTEM SET coldfront.bucket_verification_per_day = '{per_day}'")
    t.db.execute("SELECT pg_reload_conf()")
    with t.site.connect() as db:
        wait_until("the setting", lambda: db.execute("SHOW coldfront.bucket_verification_per_day").fetchone() == (per_day,))
        t.store.seen.clear()
        yield db


def test_damaged_content_is_found_in_the_background(t):
    replica = t.replicate()
    t.lose("damaged object")
    t.db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', 'facts', false)")
    recovery.maintain_often(t.db)
    damaged = "SELECT path FROM coldfront.damaged_file"
    wait_until("the finding", lambda: t.db.execute(damaged).fetchall() == [(t.file,)])
    assert t.repair(replica) == "restored and sent"
    wait_until("the end of the finding", lambda: t.db.execute(damaged).fetchall() == [])


@pytest.mark.slow
@pytest.mark.parametrize(("per_day", "objects"), [("0", 0), ("4MB", 1), ("1000TB", 3)])
def test_the_background_reads_objects_within_its_budget(t, per_day, objects):
    create_files(t.db, "other", files=2)
    offload(t.db, t.bucket)
    with verifying(t, per_day) as db:
        for _ in range(5):
            db.execute("SELECT coldfront._verify_some(60)")
    reads = [request.path for request in t.store.seen if request.method == "GET"]
    assert len(reads) == len(set(reads)) == objects


@pytest.mark.slow
def test_a_standby_reads_no_objects_in_the_background(t):
    with recovery.standby_of(t.site) as standby, standby.connect() as reader:
        t.store.seen.clear()
        reader.execute("SELECT coldfront._verify_some(60)")
    assert {request.method for request in t.store.seen} == {"HEAD"}
