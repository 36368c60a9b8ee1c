"""Lost files are found by the compactor's `verify` and by coldfront.check(), and can be given up."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import lake
import psycopg
import pyarrow.parquet
import pytest
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from metrics import scrape
from ports import free_port
from probe import create, fails
from sample import program
from stack import Stack, wait_until
from warehouse import files, findings, maintain, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

ALL = set(range(1, 301))


class Table:
    """A table with three data files of 100 rows. The second one has a delete file for row 150."""

    def __init__(self, bare: Bare, db: psycopg.Connection) -> None:
        self.bare, self.db = bare, db
        create(db, "public", "t", "id int")
        inserts = [f"INSERT INTO t SELECT generate_series({first}, {first + 99})" for first in (1, 101, 201)]
        _, second, _, deletes = (self.written_by(statement) for statement in [*inserts, "DELETE FROM t WHERE id = 150"])
        self.paths = {"data file": second["parquet"], "manifest": second["avro"], "old list": second["list"]}
        self.paths |= {"delete file": deletes["parquet"], "manifest list": deletes["list"]}

    def written_by(self, statement: str) -> dict[str, Path]:
        before = files(self.bare.warehouse)
        self.db.execute(statement)
        return {"list" if p.name.startswith("snap") else p.suffix[1:]: p for p in files(self.bare.warehouse) - before}

    def run(self, code: int, *argv: str) -> str:
        done = program(self.bare.pg, self.db, "compactor", *argv, "--table=public.t", check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def ids(self) -> list[int]:
        return [id for (id,) in self.db.execute("TABLE t ORDER BY id")]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
    with Bare(SCRATCH / f"verify-{os.getpid()}", **settings) as made:
        yield made


@pytest.fixture
def t(bare: Bare) -> Iterator[Table]:
    with bare.connect() as db:
        yield Table(bare, db)
    with bare.connect() as db:
        db.execute("SELECT coldfront.drop_iceberg_table('public', 't', true)")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "length", "loss"),
    [
        ("data file", None, "loses 100 rows, of which 1 are known to be deleted.\n  id: from 101 to 200"),
        ("data file", 50, "it has 50 bytes"),
        ("manifest", None, "loses 1 data files with 100 rows"),
        ("manifest", 50, "is damaged"),
        ("delete file", None, "loses 1 deletes"),
    ],
)
def test_a_lost_file_is_reported_and_discarded(t: Table, kind: str, length: int | None, loss: str) -> None:
    path = t.paths[kind]
    os.truncate(path, length) if length else path.unlink()
    [(severity, problem, _)] = findings(t.db, "files")
    assert severity == "error" and f"{kind} {path} of public.t" in problem
    before = files(t.bare.warehouse)
    assert loss in t.run(0, "discard-file", f"--file={path}", "--dry-run")
    assert f"{kind} {path}" in t.run(1, "verify") and files(t.bare.warehouse) == before
    assert loss in t.run(0, "discard-file", f"--file={path}")
    left = sorted(ALL if kind == "delete file" else ALL - set(range(101, 201)))
    assert t.ids() == left and t.db.execute("SELECT count(*) FROM t").fetchone() == (len(left),)
    with sql_catalog(t.bare.pg) as catalog:
        assert sorted(catalog.load_table("public.t").scan().to_arrow()["id"].to_pylist()) == left
    assert "0 missing" in t.run(0, "verify") and findings(t.db, "files") == []
    maintain(t.bare.pg, t.db, "public.t")
    assert t.ids() == left


@pytest.mark.slow
def test_a_flipped_bit_stays_reported_until_it_is_repaired(t: Table) -> None:
    path = t.paths["data file"]
    intact = path.read_bytes()
    path.write_bytes(intact[:40] + bytes([intact[40] ^ 1]) + intact[41:])
    t.run(0, "verify")
    for options in ["--checksums"], []:
        assert "checksum mismatch" in t.run(1, "verify", *options)
        assert "checksum mismatch" in findings(t.db, "files")[0][1]
    path.write_bytes(intact)
    assert "0 without checksums" in t.run(0, "verify", "--checksums", "--row-counts")
    assert findings(t.db, "files") == []


@pytest.mark.slow
def test_row_counts_reveal_another_file_of_the_same_size(t: Table) -> None:
    path = t.paths["data file"]
    size = path.stat().st_size
    pyarrow.parquet.write_table(pyarrow.table({"id": [1]}), path, store_schema=False, write_statistics=False)
    other = path.read_bytes()
    footer = len(other) - 8 - int.from_bytes(other[-8:-4], "little")
    path.write_bytes(other[:footer] + bytes(size - len(other)) + other[footer:])
    assert "1 without checksums" in t.run(0, "verify", "--checksums")
    assert "1 rows instead of 100" in t.run(1, "verify", "--row-counts")


@pytest.mark.slow
def test_only_lost_files_are_discarded(t: Table) -> None:
    assert "it is intact" in t.run(1, "discard-file", f"--file={t.paths['data file']}")
    assert "has no file" in t.run(2, "discard-file", "--file=/unknown")
    t.paths["data file"].chmod(0)
    assert "could not verify" in t.run(1, "verify", "--checksums")
    t.run(1, "discard-file", f"--file={t.paths['data file']}")
    t.paths["data file"].chmod(0o600)
    t.paths["old list"].unlink()
    assert "current snapshot does not need it" in t.run(1, "verify") and findings(t.db, "files")[0][0] == "warning"
    assert "not affected" in t.run(0, "discard-file", f"--file={t.paths['old list']}")
    assert t.ids() == sorted(ALL - {150}) and "0 missing" in t.run(0, "verify")
    t.paths["manifest list"].unlink()
    assert "names all other files" in t.run(1, "discard-file", f"--file={t.paths['manifest list']}")


def test_undrained_changes_to_a_lost_file_are_kept(t: Table) -> None:
    t.db.execute("SELECT coldfront.set_write_path('public', 't', 'wal')")
    t.db.execute("UPDATE t SET id = -id WHERE id IN (1, 101); DELETE FROM t WHERE id IN (2, 102)")
    t.bare.pg.stop()
    t.paths["data file"].unlink()
    t.bare.pg.start()
    with t.bare.connect() as t.db:
        fails(t.db, "TABLE t", "58030")
        t.run(0, "discard-file", f"--file={t.paths['data file']}")
        assert t.ids() == [-101, -1, *range(3, 101), *range(201, 301)]


@pytest.mark.slow
def test_serve_verifies_on_a_schedule_and_exports_the_result(t: Table, tmp_path: Path) -> None:
    compactor, address, config = Compactor(t.bare, tmp_path), f"127.0.0.1:{free_port()}", tmp_path / "config.toml"
    config.write_text(f'[compactor]\nmetrics_listen = "{address}"\n[compactor.schedule]\nverify = "* * * * * *"\n')

    def exports(count: int) -> bool:
        return f'damaged_files{{table="public.t",task="verify"}} {count}\n' in scrape(address)

    with subprocess.Popen(compactor.command(f"--config={config}", "serve"), env=compactor.environment()) as process:
        try:
            wait_until("the metric to appear", lambda: exports(0))
            t.paths["data file"].unlink()
            wait_until("the loss to be found", lambda: exports(1))
        finally:
            process.kill()


@pytest.mark.slow
def test_a_lost_object_of_a_rest_catalog(own_stack: Stack, tmp_path: Path) -> None:
    # check() looks for lost files only for a limited time, which the tables of other tests could use up.
    db, schema, env, compactor = own_stack.connect(), "public", own_stack.environment(), Compactor(own_stack, tmp_path)
    create(db, schema, "t", "id int")
    db.execute(f"INSERT INTO {schema}.t VALUES (1)")
    [path] = [task.file.file_path for task in lake.catalog(env).load_table(f"{schema}.t").scan().plan_files()]
    db.execute(f"INSERT INTO {schema}.t VALUES (2)")
    compactor.call("verify", f"--table={schema}.t", "--checksums", "--row-counts")
    _, _, bucket, key = path.split("/", 3)
    lake.s3(env).delete_object(Bucket=bucket, Key=key)
    assert path in str(findings(db, "files")) and path in compactor.call("verify", f"--table={schema}.t", code=1).stdout
    compactor.call("discard-file", f"--table={schema}.t", f"--file={path}")
    assert db.execute(f"TABLE {schema}.t").fetchall() == [(2,)]
    compactor.call("verify", f"--table={schema}.t")


@pytest.mark.slow
def test_an_object_is_repaired_from_a_good_copy(own_stack: Stack, tmp_path: Path) -> None:
    db, env, compactor = own_stack.connect(), own_stack.environment(), Compactor(own_stack, tmp_path)
    repair, store, backup = "SELECT coldfront.repair_file(%s, %s)", lake.s3(env), own_stack.pg.dir / "backup"
    create(db, "public", "mended", "id int")
    db.execute("INSERT INTO mended SELECT generate_series(1, 100)")
    table = lake.catalog(env).load_table("public.mended")
    ((data,), (manifest,)) = [task.file.file_path for task in table.scan().plan_files()], table.current_snapshot().manifests(table.io)
    for path, is_missing in (data, False), (manifest.manifest_path, False), (data, True):
        _, _, bucket, key = path.split("/", 3)
        intact = store.get_object(Bucket=bucket, Key=key)["Body"].read()
        damaged = intact[:40] + bytes([intact[40] ^ 1]) + intact[41:]
        store.delete_object(Bucket=bucket, Key=key) if is_missing else store.put_object(Bucket=bucket, Key=key, Body=damaged)
        compactor.call("verify", "--table=public.mended", "--checksums", code=1)
        assert "coldfront.repair_file()" in str(findings(db, "files"))
        (copy := backup / key).parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(damaged)
        for source, state in (None, "XX001"), (str(backup), "XX001"), (str(backup / "elsewhere"), "58030"):
            with pytest.raises(psycopg.Error) as refusal:
                db.execute(repair, [path, source])
            assert refusal.value.sqlstate == state, refusal.value
        copy.write_bytes(intact)
        assert [db.execute(repair, [path, str(backup)]).fetchone()[0] for _ in range(2)] == ["restored", "intact"]
        assert store.get_object(Bucket=bucket, Key=key)["Body"].read() == intact and "mended" not in str(findings(db, "files"))
    assert db.execute("SELECT sum(id) FROM mended").fetchone() == (5050,)


def test_check_reports_a_low_limit_on_open_files(bare: Bare) -> None:
    with bare.connect() as db:
        assert findings(db, "limits") == []
        subprocess.run(["prlimit", f"--pid={db.info.backend_pid}", "--nofile=256"], check=True, **bare.pg.run_as())
        assert "256 open files" in findings(db, "limits")[0][1]
