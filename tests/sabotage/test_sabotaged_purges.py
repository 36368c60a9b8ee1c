"""A purge and the engine's removal of staged files do not believe their records of what is no longer needed."""

from __future__ import annotations

import os
from collections.abc import Iterator

import lake
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from file_sabotage import SETTINGS, Victim
from probe import create, fails
from stack import Stack, wait_until
from warehouse import findings, metadata_file, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

STACK_SETTINGS = SETTINGS
PURGE = "SELECT coldfront.drop_iceberg_table('public', '{}', true)"


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"sabotaged-purges-{os.getpid()}", **SETTINGS) as made:
        yield made


@pytest.fixture
def t(bare: Bare) -> Iterator[Victim]:
    with bare.connect() as db:
        yield Victim(bare, db)


def expire(db: psycopg.Connection) -> str:
    """Runs the tasks of the background worker as if the window had passed, and returns what check() says about them."""
    db.execute("UPDATE coldfront.kept_table SET retry_at = '-infinity'")
    db.execute("SET LOCAL coldfront.recovery_window = 0; SELECT coldfront._purge_expired_tables()")
    db.execute("SELECT coldfront._finish_drops()")
    return " ".join(problem for _, problem, _ in findings(db, "warehouse") if "dropped table" in problem)


def register(db: psycopg.Connection, name: str, metadata: object) -> None:
    db.execute("INSERT INTO coldfront_catalog.iceberg_tables VALUES ('ice', 'public', %s, %s, NULL, 'TABLE')", [name, str(metadata)])


@pytest.mark.slow
def test_a_dropped_table_whose_record_names_a_live_one(t: Victim) -> None:
    dropped, uuid = Victim(t.bare, t.db), str(t.iceberg().metadata.table_uuid)
    t.db.execute(f"DROP TABLE {dropped.name}")
    record = "UPDATE coldfront.kept_table SET (table_uuid, iceberg_table, stored_as) = (%s, %s, %s) WHERE table_name = %s"
    right = t.db.execute("SELECT table_uuid, iceberg_table, stored_as FROM coldfront.kept_table WHERE table_name = %s", [dropped.name]).fetchone()
    # A relation has no UUID between take_over() and its next commit.
    t.db.execute("UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE table_name = %s", [t.name])
    for wrong, cause in ((uuid, t.reference, t.reference), f"public.{t.name} uses them"), ((right[0], t.reference, t.reference), "another table"):
        t.db.execute(record, [*wrong, dropped.name])
        assert cause in expire(t.db)
        t.assert_intact()
    t.db.execute(record, [*right, dropped.name])
    assert expire(t.db) == "" and not dropped.files()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_dropped", [False, True], ids=["live", "within the window"])
def test_a_pending_drop_that_names_the_files_of_another_table(t: Victim, is_dropped: bool) -> None:
    head, uuid, before = str(metadata_file(t.db, t.name)), str(t.iceberg().metadata.table_uuid), t.files()
    t.db.execute(f"DROP TABLE {t.name}" if is_dropped else f"UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE table_name = '{t.name}'")
    queue = "INSERT INTO coldfront.pending_drop (iceberg_table, purge, table_uuid, metadata_location) VALUES ('ice.public.gone', true, %s, %s)"
    for claimed, cause in (uuid, "of the catalog needs"), ("00000000-0000-4000-8000-000000000000", "belongs to the table with the UUID"):
        t.db.execute(queue, [claimed, head])
        t.db.execute("SELECT coldfront._finish_drops()")
        ((_, problem, remedy),) = [found for found in findings(t.db, "warehouse") if "gone" in found[1]]
        assert cause in problem and t.files() == before
        t.db.execute(remedy)
    if is_dropped:
        t.db.execute("SELECT coldfront.undrop_table('public', %s)", [t.name])
    t.assert_intact()


@pytest.mark.slow
def test_a_table_that_the_catalog_has_under_a_second_name(t: Victim) -> None:
    before, raw = t.files(), "SELECT coldfront.raw_query('DROP TABLE ice_drop_purge.public.{}')"
    register(t.db, "second", metadata_file(t.db, t.name))
    for statement in PURGE.format(t.name), raw.format(t.name):
        assert "the table public.second of the catalog needs" in str(fails(t.db, statement, "XX001"))
    t.assert_intact()
    t.db.execute(f"DROP TABLE {t.name}")
    assert "the table public.second of the catalog needs" in expire(t.db) and t.files() == before
    t.db.execute("DELETE FROM coldfront_catalog.iceberg_tables WHERE table_name = 'second'")
    assert expire(t.db) == "" and not t.files()


def test_a_table_whose_manifest_names_the_file_of_another(t: Victim) -> None:
    borrower = Victim(t.bare, t.db)
    with borrower.undone():
        with sql_catalog(t.bare.pg) as catalog:
            catalog.load_table(("public", borrower.name)).add_files([str(t.data_files()[0])])
        borrower.own_files()
        assert f"the table public.{t.name} of the catalog needs" in str(fails(t.db, PURGE.format(borrower.name), "XX001"))
    borrower.assert_intact()
    t.db.execute(PURGE.format(borrower.name))
    t.assert_intact()


@pytest.mark.slow
def test_a_rest_catalog_is_not_asked_to_purge_the_location_of_a_live_table(own_stack: Stack) -> None:
    """This catalog chooses each location itself, so the test changes the database's record of the live table."""
    with own_stack.connect() as db:
        for table in "stays", "goes":
            db.execute(f"CREATE TABLE {table} USING iceberg AS SELECT 1 AS id")
            db.execute("SELECT coldfront.drain(%s)", [table])
        stays, goes = (lake.catalog(own_stack.environment()).load_table(("public", name)).location() for name in ("stays", "goes"))
        move = "UPDATE coldfront.lake_state SET metadata = replace(metadata, %s, %s) WHERE iceberg_table ~ 'stays'"
        db.execute(move, [stays, f"{goes}/inner"])
        assert "public.stays keeps its files in" in str(fails(db, PURGE.format("goes"), "XX001"))
        db.execute(move, [f"{goes}/inner", stays])
        assert db.execute("TABLE goes").fetchall() == [(1,)]
        db.execute(PURGE.format("goes"))
        assert db.execute("TABLE stays").fetchall() == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("site", ["bare", "own_stack"])
def test_a_journal_that_has_lost_its_commit(request: pytest.FixtureRequest, site: str) -> None:
    """A second link keeps the very file, which is the only one that the engine would trust."""
    server = request.getfixturevalue(site).pg
    saved = server.data / "coldfront/saved"
    with server.connect() as db:
        create(db, "public", "staged", "id bigint")
        with db.transaction():
            db.execute("INSERT INTO staged SELECT generate_series(1, 1000)")
            (journal,) = (server.data / "coldfront/journal").iterdir()
            saved.hardlink_to(journal)
    server.stop()
    lines = saved.read_text().splitlines(keepends=True)
    kept = [line for line in lines if not line.startswith('"committing"\t')]
    assert len(kept) == len(lines) - 1
    saved.write_text("".join(kept))
    saved.rename(journal)
    server.start()
    with server.connect() as db:
        create(db, "public", "later", "id bigint")
        wait_until("the journal to be settled", lambda: not journal.exists(), 60)
    dsn = f"postgres://{server.user}@127.0.0.1:{server.port}/{server.dbname}"
    server.tool("coldfront-compactor", "--dsn", dsn, "verify", "--table", "public.staged")
    with server.connect() as db:
        assert db.execute("SELECT sum(id) FROM staged").fetchone() == (500500,)
        # The journal of the embedded lake leaves all files to the compactor, so there is no contradiction to report.
        assert ("public.staged" in str(findings(db, "files"))) == (site == "own_stack")
