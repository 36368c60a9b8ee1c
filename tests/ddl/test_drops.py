"""A dropped table leaves the lake after PostgreSQL's commit record, and takes only its own files with it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import lake
import psycopg
import pyarrow as pa
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, create, fails
from stack import wait_until
from warehouse import files, findings, maintain, metadata_file, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

STACK_SETTINGS = {"coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s", "max_prepared_transactions": "1", "coldfront.recovery_window": "0"}
BACK_TO_THE_HEAP = "BEGIN; CREATE TABLE {0}_heap AS TABLE {0}; DROP TABLE {0}; COMMIT"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    place = SCRATCH / f"drops-{os.getpid()}"
    with Bare(place, **{**STACK_SETTINGS, "fsync": "off", "coldfront.warehouse": str(place / "pg/lake")}) as made:
        yield made


def fill(db: psycopg.Connection, table: str) -> None:
    create(db, "public", table, "id bigint")
    db.execute(f"INSERT INTO {table} SELECT generate_series(1, 100)")


def assert_moved_to_the_heap(server, table: str) -> None:
    with server.connect() as db:
        assert db.execute(f"SELECT sum(id), to_regclass('{table}') FROM {table}_heap").fetchone() == (5050, None)
        wait_until("the drop to be completed", lambda: not db.execute("TABLE coldfront.pending_drop").fetchall(), tail=server.pg.log)


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["hold", "hold_answer"])
@pytest.mark.parametrize("window", ["0", "7d"])
def test_a_kill_at_the_request_to_the_catalog(own_stack, gates, moment: str, window: str) -> None:
    table = f"at_{moment}_{window}"
    db = own_stack.connect()
    fill(db, table)
    db.execute(f"SET coldfront.recovery_window = '{window}'")
    getattr(gates.catalog, moment)(b"DELETE /" if window == "0" else b"/tables/rename")
    Running(db, "SET synchronous_commit = off; " + BACK_TO_THE_HEAP.format(table))
    assert gates.catalog.held.wait(60)
    own_stack.pg.kill()
    gates.catalog.close()
    gates.catalog.open()
    own_stack.pg.start()
    assert_moved_to_the_heap(own_stack, table)
    assert not lake.catalog(own_stack.environment()).table_exists(f"public.{table}")


def test_a_failed_drop_is_reported_and_spares_the_next_table_of_that_name(own_stack, gates) -> None:
    with own_stack.connect() as db:
        fill(db, "again")
        messages = []
        db.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        gates.catalog.answer(b"DELETE /", 500, times=2)
        db.execute("DROP TABLE again")
        assert "will be removed from the lake later" in messages[-1]
        db.execute("SELECT coldfront._finish_drops()")
        ((_, problem, _),) = findings(db, "warehouse")
        assert '"again" could not be removed' in problem
        fill(db, "again")
    own_stack.pg.stop()
    own_stack.pg.start()
    with own_stack.connect() as db:
        wait_until("the drop to be completed", lambda: not db.execute("TABLE coldfront.pending_drop").fetchall())
        assert db.execute("SELECT sum(id) FROM again").fetchone() == (5050,)


def test_a_repeated_drop_spares_a_table_that_has_a_new_owner(own_stack, gates) -> None:
    catalog = lake.catalog(own_stack.environment())
    with own_stack.connect() as db:
        fill(db, "taken")
        gates.catalog.answer(b"DELETE /", 500, times=1)
        db.execute("BEGIN; DROP TABLE taken; SET TRANSACTION READ ONLY; COMMIT")
        # take_over() in a restored backup does this.
        catalog.load_table("public.taken").transaction().set_properties({"coldfront.owner": "a backup"}).commit_transaction()
        db.execute("SELECT coldfront._finish_drops()")
        assert db.execute("TABLE coldfront.pending_drop").fetchall() == []
    assert len(catalog.load_table("public.taken").scan().to_arrow()) == 100


def test_a_kill_between_the_commit_record_and_the_removal_of_files(bare: Bare) -> None:
    with bare.connect() as db:
        fill(db, "killed")
        directory = metadata_file(db, "killed").parents[1]
    before = files(directory)
    bare.kill_after_commit_record(BACK_TO_THE_HEAP.format("killed"))
    assert files(directory) == before
    bare.pg.start()
    assert_moved_to_the_heap(bare, "killed")
    assert not directory.exists()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("server", ["bare", "own_stack"])
def test_a_drop_follows_its_transaction(server: str, request) -> None:
    with request.getfixturevalue(server).connect() as db:
        db.execute("SET coldfront.recovery_window = '7d'")
        db.execute("CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app")
        fill(db, "t")
        db.execute("ALTER TABLE t OWNER TO app; SET ROLE app")
        db.execute("BEGIN; DROP TABLE t; ROLLBACK")
        db.execute("BEGIN; INSERT INTO t VALUES (1); SAVEPOINT s; DROP TABLE t; ROLLBACK TO s; COMMIT")
        fails(db, "BEGIN; DROP TABLE t; PREPARE TRANSACTION 'p'", "0A000")
        db.execute("BEGIN; SAVEPOINT s; DROP TABLE t; ROLLBACK TO s; PREPARE TRANSACTION 'p'")
        db.execute("COMMIT PREPARED 'p'")
        assert db.execute("SELECT sum(id) FROM t").fetchone() == (5051,)
        db.execute("BEGIN; INSERT INTO t VALUES (1); DROP TABLE t; CREATE TABLE t USING iceberg AS SELECT 'new' AS v; COMMIT")
        assert db.execute("TABLE t").fetchall() == [("new",)]
        db.execute("DROP TABLE t; RESET ROLE")
        fill(db, "t")
        assert db.execute("SELECT sum(id) FROM t").fetchone() == (5050,)


def test_only_the_files_that_the_metadata_names_are_removed(bare: Bare) -> None:
    rows, root = pa.table({"id": [1, 2, 3]}), bare.pg.dir / "lake"
    with bare.connect() as db, sql_catalog(bare.pg, warehouse=f"file://{root}") as catalog:
        catalog.create_namespace("shop")
        old = catalog.create_table("shop.sales", rows.schema, properties={"write.metadata.previous-versions-max": "1"})
        for _ in range(3):
            old.append(rows)
        directory = Path(old.location().removeprefix("file://"))
        of_old = files(directory)
        catalog.rename_table("shop.sales", "shop.sales_old")
        catalog.create_table("shop.sales", rows.schema, properties={"gc.enabled": "false"}).append(rows)
        for path in [root, *root.rglob("*")]:
            os.chown(path, bare.pg.data.stat().st_uid, -1)
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'sales', 'shop', true)")
        of_new = files(directory) - of_old
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'sales_old', 'shop', true)")
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'sales_old', true)")
        assert files(directory) == of_new
        assert db.execute("SELECT sum(id) FROM sales").fetchone() == (6,)
        db.execute("SELECT coldfront.drop_iceberg_table('public', 'sales', true)")
        assert files(directory) == {file for file in of_new if file.suffix == ".parquet"} != set()


@pytest.mark.slow
@pytest.mark.parametrize("damage, path", [("missing", "wal"), ("truncated", "lake")])
def test_a_table_without_its_metadata_file_can_be_given_up(bare: Bare, damage: str, path: str) -> None:
    ways = ["DROP TABLE {}", "SELECT coldfront.drop_iceberg_table('public', '{}', false)", "SELECT coldfront.release_iceberg_table('public', '{}')"]
    tables = {f"{damage}_{number}": way for number, way in enumerate(ways)}
    with bare.connect() as db:
        db.execute("SET coldfront.recovery_window = '7d'")
        for table in tables:
            fill(db, table)
            db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [table, path])
            file = metadata_file(db, table)
            file.unlink() if damage == "missing" else os.truncate(file, 100)
        fill(db, "whole")
        orphan = metadata_file(db, "whole").with_name("orphan.avro")
        orphan.touch()
        maintain(bare.pg, db, "public.whole")
        assert not orphan.exists()
        # Each table has an earlier state, which saves more rows than a drop.
        last_steps = [remedy.splitlines()[-1] for *_, remedy in findings(db, "tables")]
        assert last_steps == [f"SELECT coldfront.salvage_table('public', '{table}');" for table in tables]
        for table, way in tables.items():
            db.execute(way.format(table))
        assert findings(db, "tables") == []
        fill(db, f"{damage}_0")
        db.execute("DROP TABLE whole")
