"""An Iceberg table with a heap twin, and ways to falsify what the steps that remove its files rely on."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import psycopg
from bare import Bare
from probe import create
from pyiceberg.manifest import write_manifest_list
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Operation, Snapshot, Summary
from pyiceberg.table.update import AddSnapshotUpdate, SetSnapshotRefUpdate
from recovery import run_program
from stack import wait_until
from warehouse import files, metadata_file, sql_catalog

SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s", "shared_buffers": "16MB"}
AT_ONCE = ["--min-input-files", "2", "--manifests-max", "1", "--older-than-hours", "0", "--orphan-age-hours", "0", "--i-know"]
WAITS = "SELECT count(*) FROM pg_stat_activity WHERE application_name ~ '^coldfront-compactor' AND wait_event_type = 'Lock'"
_numbers = count()


class Victim:
    """A table with three data files, each in its own manifest."""

    def __init__(self, bare: Bare, db: psycopg.Connection) -> None:
        self.bare, self.db, self.name = bare, db, f"victim{next(_numbers)}"
        create(db, "public", self.name, "id bigint")
        db.execute(f"CREATE TABLE {self.name}_twin (id bigint)")
        for first, last in (1, 100), (101, 150), (151, 180):
            self.write(f"INSERT INTO {{}} SELECT generate_series({first}, {last})")
        (self.reference,) = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE table_name = %s", [self.name]).fetchone()
        self.directory = Path(self.iceberg().location())

    def write(self, statement: str) -> None:
        for table in self.name, f"{self.name}_twin":
            self.db.execute(statement.format(table))

    def files(self) -> set[Path]:
        return files(self.directory)

    def iceberg(self) -> Table:
        with sql_catalog(self.bare.pg) as catalog:
            return catalog.load_table(("public", self.name))

    def data_files(self) -> list[Path]:
        """Returns the current data files, largest first."""
        tasks = sorted(self.iceberg().scan().plan_files(), key=lambda task: -task.file.record_count)
        return [Path(task.file.file_path) for task in tasks]

    def run(self, task: str, *options: str) -> subprocess.CompletedProcess:
        if task == "auto":
            return run_program(self.bare.pg, "compactor", "auto", check=False)
        return run_program(self.bare.pg, "compactor", "run", "--table", f"public.{self.name}", "--task", task, *(options or AT_ONCE), check=False)

    def run_interrupted(self, task: str, sabotage: Callable[[], object], *options: str, lock: str | None = None) -> subprocess.CompletedProcess:
        """Calls `sabotage` while the task waits for the table's write lock, or for the lock that a statement takes."""
        with ThreadPoolExecutor() as pool, self.bare.connect(autocommit=False) as holder:
            holder.execute(lock or f"SELECT coldfront._claim_iceberg_external('{self.reference}')")
            running = pool.submit(self.run, task, *options)
            wait_until("the compactor to wait", lambda: self.db.execute(WAITS).fetchone()[0] or running.done(), 120)
            assert not running.done(), running.result().stderr
            sabotage()
            holder.rollback()
            return running.result()

    @contextmanager
    def replaced(self, function: str, body: str) -> Iterator[None]:
        """Gives a function of the extension another body in PL/pgSQL."""
        (definition,) = self.db.execute("SELECT pg_get_functiondef(%s::regproc)", [function]).fetchone()
        self.db.execute(f"{definition.split('LANGUAGE')[0]} LANGUAGE plpgsql AS $$BEGIN {body}; END$$")
        try:
            yield
        finally:
            self.db.execute(definition)

    def problems(self) -> str:
        """Returns what check() says about the compactor's work on the table."""
        query = "SELECT string_agg(problem, ' ') FROM coldfront.check('1 min') WHERE starts_with(problem, %s)"
        return self.db.execute(query, [f"the compactor failed on public.{self.name}:"]).fetchone()[0] or ""

    def assert_refused(self, done: subprocess.CompletedProcess, cause: str) -> None:
        assert done.returncode == 1 and cause in done.stderr, done.stderr
        assert cause in self.problems()

    def assert_intact(self) -> None:
        """PyIceberg reads every file, whereas a query may be served from the engine's cache."""
        expected = self.db.execute(f"SELECT id FROM {self.name}_twin ORDER BY 1").fetchall()
        assert self.db.execute(f"SELECT id FROM {self.name} ORDER BY 1").fetchall() == expected
        assert sorted(self.iceberg().scan().to_arrow()["id"].to_pylist()) == [id for (id,) in expected]

    def assert_recovers(self, task: str, *options: str) -> None:
        self.assert_intact()
        done = self.run(task, *options)
        assert done.returncode == 0 and "nothing to do" not in done.stderr, done.stderr
        assert self.problems() == ""
        self.assert_intact()

    def commit_manifests(self, change: Callable[[list], list], **totals: str) -> None:
        """Commits a snapshot with the current summary and a changed list of the current manifests, as another program."""
        with sql_catalog(self.bare.pg) as catalog:
            table = catalog.load_table(("public", self.name))
            parent, id, sequence = table.current_snapshot(), table.metadata.new_snapshot_id(), table.metadata.next_sequence_number()
            path = str(metadata_file(self.db, self.name).with_name(f"snap-{id}.avro"))
            with write_manifest_list(2, table.io.new_output(path), id, parent.snapshot_id, sequence, "deflate") as writer:
                writer.add_manifests(change([type(manifest)(*manifest._data) for manifest in parent.manifests(table.io)]))
            fields = {name: value for name, value in parent.summary.additional_properties.items() if name.startswith("total-")}
            summary = Summary(Operation.APPEND, **fields | totals)
            snapshot = Snapshot(snapshot_id=id, parent_snapshot_id=parent.snapshot_id, sequence_number=sequence, manifest_list=path, summary=summary)
            main = SetSnapshotRefUpdate(ref_name="main", type="branch", snapshot_id=id)
            catalog.commit_table(table, (), (AddSnapshotUpdate(snapshot=snapshot), main))
        self.own_files()

    def own_files(self) -> None:
        for path in self.directory, *self.directory.rglob("*"):
            os.chown(path, self.bare.pg.data.stat().st_uid, -1)

    @contextmanager
    def undone(self) -> Iterator[None]:
        """Takes back the commits of the block."""
        before = metadata_file(self.db, self.name)
        yield
        self.db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s WHERE table_name = %s", [str(before), self.name])

    @contextmanager
    def short_manifest_list(self) -> Iterator[str]:
        """The current manifest list lacks a manifest. Yields what a refusal says."""
        with self.undone():
            self.commit_manifests(lambda manifests: manifests[:-1])
            yield "-files, but its manifest list"

    @contextmanager
    def short_manifest(self) -> Iterator[str]:
        """A manifest has fewer files than its manifest list and the summary count."""

        def overcount(manifests: list) -> list:
            # The eighth field is added_files_count.
            manifests[0][7] += 1
            return manifests

        with self.undone():
            self.commit_manifests(overcount, **{"total-data-files": "4"})
            yield "has 1 files, but its manifest list counts 2"

    @contextmanager
    def misnamed_file(self) -> Iterator[str]:
        """A data file has another name than in its manifest, and so looks like an orphan."""
        path = self.data_files()[0]
        renamed = path.rename(path.with_name("misnamed.parquet"))
        yield f"needs {path}, which is missing"
        renamed.rename(path)
