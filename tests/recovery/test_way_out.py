"""Each hint and remedy about lost files, or about the files of another database, works on every kind of table.

The statements are taken from the messages, and the rows that they leave are compared with a heap twin. Each scenario
starts from a saved data directory, and all routes but the last one of a test are rolled back.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from every_table import CALL, LEFT, TIERED, archive, create_tables
from probe import fails
from stack import Postgres
from stored import differences
from warehouse import files, metadata_file, started
from ways_out import (
    ALL,
    DROP,
    KEEP,
    PURGE,
    RELEASE,
    SALVAGE,
    UNTIER,
    assert_is_ordinary,
    assert_left,
    errors,
    parts,
    session,
    take_route,
    try_routes,
)

pytestmark = pytest.mark.coldfront

SETTINGS = {"autovacuum": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"way-out-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            create_tables(made.pg, db)
        # After a clean shutdown, no recovery writes the files again.
        made.pg.stop()
        subprocess.run(["cp", "-a", made.pg.data, made.dir / "saved"], check=True)
        yield made


def reset(bare: Bare) -> None:
    bare.pg.kill()
    bare.pg.settings.pop("coldfront.warehouse", None)
    shutil.rmtree(bare.pg.data)
    subprocess.run(["cp", "-a", bare.dir / "saved", bare.pg.data], check=True)


def newest_files(db: psycopg.Connection) -> list[Path]:
    return [metadata_file(db, part) for part in parts(db)]


class Loss:
    """A server that has lost files of all its tables, and what check() has said about them."""

    def __init__(self, bare: Bare, kind: str) -> None:
        self.kind, self.server = kind, bare.pg
        reset(bare)
        bare.pg.start()
        with bare.connect() as db:
            if kind == "cached":
                assert errors(db) == [] and not any(differences(db, table) for table in LEFT)
            for file in newest_files(db):
                file.unlink() if kind == "metadata" else shutil.rmtree(file.parent)
            self.findings = errors(db)

    def finding(self, part: str) -> tuple[str, str]:
        (found,) = [(problem, remedy) for problem, remedy in self.findings if re.search(rf"public\.{part}\b", problem)]
        return found


@pytest.fixture(scope="module", params=["cached", "directory", "metadata"])
def loss(bare: Bare, request: pytest.FixtureRequest) -> Loss:
    return Loss(bare, request.param)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", LEFT)
def test_every_route_leads_out_of_a_loss(loss: Loss, table: str) -> None:
    with session(loss.server) as db:
        try_routes(db, table, DROP, PURGE, KEEP, UNTIER, SALVAGE, RELEASE)
        if loss.kind == "directory" and table in TIERED:
            assert CALL.search(fails(db, UNTIER.format(table=table), "58P01").diag.message_hint)
        found = {part: loss.finding(part) for part in parts(db, table)}
        for problem, _ in found.values():
            assert ("may still be copied out" in problem) == (loss.kind == "cached")
            for call in CALL.findall(problem):
                with db.transaction(force_rollback=True):
                    db.execute(call)
        for _, remedy in found.values():
            db.execute(remedy)
        if loss.kind == "metadata" and table != "read_only":
            assert differences(db, table) == []
            assert db.execute(f"SELECT count(*) FROM {table}").fetchone() == (len(ALL),)
            return
        assert_left(db, table, LEFT[table])
        if loss.kind == "cached":
            copied = [row for part in found for row in db.execute(f"TABLE {part}_rescued")]
            assert sorted(copied) == db.execute(f"TABLE {table}_was ORDER BY id").fetchall()
        if table in TIERED:
            assert_is_ordinary(db, table)


@pytest.mark.slow
def test_the_remedy_depends_on_what_the_engine_can_still_read(bare: Bare) -> None:
    reset(bare)
    with started(bare.pg), session(bare.pg) as db:
        # The engine has the metadata of all tables now, but none of their rows.
        assert errors(db) == []
        metadata_file(db, "by_rows").unlink()
        shutil.rmtree(metadata_file(db, "wal").parent)
        (_, salvage), (problem, give_up) = errors(db)
        assert "some rows may still be copied out" in problem
        db.execute("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC")
        db.execute(salvage + give_up)
        assert db.execute("SELECT has_table_privilege('public', 'by_rows_rescued', 'SELECT')").fetchone() == (False,)
        assert_left(db, "by_rows", ALL)
        assert_left(db, "wal", LEFT["wal"])
        assert db.execute("SELECT count(*) FROM by_rows_rescued").fetchone() == (len(ALL),)
        assert errors(db) == []


@pytest.mark.slow
def test_untiering_saves_the_rows_that_the_engine_has_cached(bare: Bare) -> None:
    with session(Loss(bare, "cached").server) as db:
        for table in "by_rows", "parted":
            db.execute(UNTIER.format(table=table))
            assert_left(db, table, ALL)
            assert_is_ordinary(db, table)


@pytest.mark.slow
def test_every_table_survives_the_loss_of_all_files_but_its_metadata(bare: Bare) -> None:
    reset(bare)
    with started(bare.pg), session(bare.pg) as db:
        for file in files(bare.warehouse):
            if file.suffix in (".avro", ".parquet"):
                file.unlink()
        for problem, _ in errors(db):
            db.execute(CALL.findall(problem)[-1])
        assert parts(db) == []
        for table in LEFT:
            assert_left(db, table, LEFT[table])
        for table in TIERED:
            assert_is_ordinary(db, table)


@pytest.mark.slow
def test_dependent_objects_do_not_block_the_way_out(bare: Bare) -> None:
    reset(bare)
    with started(bare.pg), session(bare.pg) as db:
        notices = []
        db.add_notice_handler(lambda notice: notices.append(notice.message_hint or ""))
        for table in TIERED:
            key = "id, ts" if table == "by_partitions" else "id"
            db.execute(f"CREATE TABLE {table}_child AS SELECT * FROM {table}_was WHERE id IN (3, 11)")
            db.execute(f"ALTER TABLE {table}_child ADD FOREIGN KEY ({key}) REFERENCES {table}")
            # The cold rows can still be brought back, so the key must not lose them.
            fails(db, PURGE.format(table=table), "23503")
        db.execute("CREATE VIEW report AS TABLE wal; CREATE POLICY hidden ON wal USING (false)")
        db.execute("ALTER TABLE wal ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        db.execute("CALL coldfront.create_rollup('daily', $$SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n FROM by_rows GROUP BY 1$$)")
        db.execute("CALL coldfront.refresh_rollup('daily')")
        for file in newest_files(db):
            shutil.rmtree(file.parent)
        for table in TIERED:
            try_routes(db, table, KEEP)
            notices.clear()
            take_route(db, table, PURGE)
            (validate,) = set(re.findall(r"ALTER TABLE \S+ VALIDATE CONSTRAINT \w+", " ".join(notices)))
            fails(db, validate, "23503")
            fails(db, f"DELETE FROM {table} WHERE id = 11", "23503")
            db.execute(f"DELETE FROM {table}_child WHERE id = 3; {validate}")
        assert db.execute("SELECT sum(n) FROM daily").fetchone() == (len(LEFT["by_rows"]),)
        refusal = fails(db, KEEP.format(table="wal"), "2BP01").diag
        assert "view public.report" in refusal.message_detail and "CASCADE" not in refusal.message_hint
        db.execute("DROP VIEW report")
        take_route(db, "wal", KEEP)
        db.execute("SELECT coldfront.drop_iceberg_table(schema_name, table_name, false) FROM coldfront.tiered_views WHERE is_writable")
        db.execute(RELEASE.format(part="read_only"))
        assert errors(db) == [] and db.execute("TABLE coldfront.partition_config").fetchall() == []
        # The name of the lost Iceberg table is free again.
        db.execute("CALL coldfront.tier_table('by_rows', 'ts', '40 days')")
        archive(bare.pg)
        assert_left(db, "by_rows", LEFT["by_rows"])


@pytest.mark.slow
def test_an_intact_cold_tier_of_rows_is_dropped_or_kept(bare: Bare) -> None:
    reset(bare)
    with started(bare.pg), session(bare.pg) as db:
        db.execute("SET ROLE NONE; CREATE ROLE stranger IN ROLE coldfront_admin; SET ROLE stranger")
        fails(db, PURGE.format(table="by_rows"), "42501")
        db.execute("SET ROLE keeper")
        directories = [metadata_file(db, part).parent for part in parts(db, "parted")]
        take_route(db, "parted", PURGE)
        assert not any(directory.exists() for directory in directories)
        db.execute(KEEP.format(table="by_rows"))
        adopt = fails(db, "SELECT coldfront.undrop_table('public', 'by_rows')", "55000").diag.message_hint
        db.execute(CALL.search(adopt)[0])
        (kept,) = parts(db, r"by_rows_dropped\w+")
        assert db.execute(f"TABLE by_rows UNION ALL TABLE {kept} ORDER BY id").fetchall() == db.execute("TABLE by_rows_was ORDER BY id").fetchall()
        for table in "by_rows", "parted":
            assert_is_ordinary(db, table)


@pytest.fixture(scope="module")
def copy(bare: Bare) -> Iterator[Postgres]:
    """A restored base backup that shares the warehouse directory with its running original."""
    reset(bare)
    bare.pg.settings["coldfront.warehouse"] = str(bare.warehouse.rename(bare.pg.dir / "lake"))
    with started(bare.pg) as db:
        db.execute("SELECT coldfront._await_relocation()")
        server = bare.pg.base_backup("copy", "--no-sync")
        with started(server):
            yield server


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", LEFT)
def test_every_route_leads_out_of_a_copy(bare: Bare, copy: Postgres, table: str) -> None:
    before = files(bare.pg.dir / "lake")
    with session(copy) as db:
        try_routes(db, table, PURGE, KEEP, UNTIER, *([RELEASE] if table in TIERED else []))
        if table in ("by_rows", "parted"):
            assert CALL.search(fails(db, UNTIER.format(table=table), "55000").diag.message_hint)
        take_route(db, table, DROP)
        if table in TIERED:
            assert_is_ordinary(db, table)
            db.execute(DROP.format(table=table))
    with bare.connect() as original:
        assert differences(original, table) == [] and files(bare.pg.dir / "lake") >= before
