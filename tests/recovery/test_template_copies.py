"""A template copy gets files of its own without a call, and so does a database that such a copy has replaced."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest
import stored
from bare import Bare
from conftest import SCRATCH
from every_table import CALL
from probe import create, fails
from stack import Postgres, Stack
from stored import change, differences
from warehouse import create_twins, files, findings, metadata_file, new_database

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

PURGE = "SELECT coldfront.drop_iceberg_table('public', 't', true)"
INDEX = "SELECT prunes, clusters, rows_unassigned FROM coldfront.vector_indexes()"
# Unlike take_over(), these tell no other database, as release 0.6.0 did not.
SILENT_TAKE_OVER = """SELECT coldfront._take_files(iceberg_table, NULL) FROM coldfront.tiered_views WHERE table_name = '{0}';
    SELECT coldfront._note_token(iceberg_table), coldfront._give_token(iceberg_table) FROM coldfront.tiered_views WHERE table_name = '{0}'"""


@pytest.fixture(scope="module")
def server() -> Iterator[Postgres]:
    place = SCRATCH / f"template-copies-{os.getpid()}"
    # A background drain in one database would add files that the other one does not know, and cannot purge.
    settings = {"coldfront.warehouse": str(place / "pg/lake"), "coldfront.mark_interval": "0", "coldfront.drain_ms": "0"}
    with Bare(place, **settings) as made:
        yield made.pg


@contextmanager
def template_copy(server: Postgres, template: str) -> Iterator[tuple[psycopg.Connection, psycopg.Connection]]:
    """Connects to a database and to its new copy, and drops both."""
    with server.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE next TEMPLATE {template}")
        try:
            with server.connect(dbname=template, options="-csearch_path=public") as db, server.connect(dbname="next", options="-csearch_path=public") as copy:
                yield db, copy
        finally:
            for name in template, "next":
                admin.execute(f"DROP DATABASE {name} (FORCE)")


def purge_in_a_third_database(db: psycopg.Connection) -> None:
    """Lets the server remember that the other databases own all their tables."""
    db.execute("CREATE TABLE third USING iceberg AS SELECT 1 AS id")
    db.execute("SELECT coldfront.drop_iceberg_table('public', 'third', true)")


def create_vectors(server: Postgres, last_change: str) -> None:
    with new_database(server, "app") as db:
        db.execute("CREATE TABLE t (id int, e real[]) USING iceberg; CREATE TABLE t_was (LIKE t)")
        change(db, "t", "INSERT INTO {} SELECT i, ARRAY[i, 1] FROM generate_series(1, 100) AS i")
        db.execute("INSERT INTO coldfront.vector_config VALUES ('public', 't', 'e', 2, 1)")
        db.execute("CALL coldfront.vector_train('public', 't', 'e')")
        change(db, "t", last_change)


def test_a_table_with_a_vector_index_gets_its_own_files(server: Postgres) -> None:
    create_vectors(server, "DELETE FROM {} WHERE id = 5")
    with template_copy(server, "app") as (db, copy):
        shared = metadata_file(db, "t").parents[1]
        db.execute(PURGE)
        assert files(shared) == set() and differences(copy, "t") == findings(copy, "tables") == []
        assert copy.execute(INDEX).fetchone() == (True, 2, 0)


@pytest.mark.slow
def test_a_copy_becomes_independent_although_its_index_cannot_be_trained(server: Postgres) -> None:
    create_vectors(server, "UPDATE {} SET e = NULL")
    with template_copy(server, "app") as (_, copy):
        hints = []
        copy.add_notice_handler(lambda notice: hints.extend(CALL.findall(notice.message_hint or "")))
        assert copy.execute("SELECT coldfront.make_independent()").fetchone() == (1,)
        assert differences(copy, "t") == []
        change(copy, "t", "UPDATE {} SET e = ARRAY[id, 1]")
        copy.execute(*hints)
        assert copy.execute(INDEX).fetchone() == (True, 2, 0)


def test_an_owner_in_another_warehouse_keeps_its_rows_after_a_silent_take_over(server: Postgres) -> None:
    with new_database(server, "app") as db:
        create_twins(db, "t")
    with template_copy(server, "app") as (db, copy), server.connect() as third:
        copy.execute(SILENT_TAKE_OVER.format("t"))
        purge_in_a_third_database(third)
        shared = metadata_file(copy, "t").parents[1]
        copy.execute(PURGE)
        assert files(shared) == set() and metadata_file(db, "t").exists()
        assert differences(db, "t") == findings(db, "tables") == []


@pytest.mark.slow
def test_an_owner_in_a_rest_catalog_keeps_its_rows_after_a_silent_take_over(private_stack: Stack) -> None:
    with new_database(private_stack.pg, "app") as db:
        private_stack.give_secrets(db)
        create_twins(db, "t")
    with template_copy(private_stack.pg, "app") as (db, copy), private_stack.connect() as third:
        copy.execute(SILENT_TAKE_OVER.format("t"))
        purge_in_a_third_database(third)
        copy.execute(PURGE)
        assert differences(db, "t") == findings(db, "tables") == []


@pytest.mark.slow
def test_a_second_writer_of_a_rest_catalog_keeps_sharing_its_table(private_stack: Stack) -> None:
    with private_stack.connect() as db, new_database(private_stack.pg, "writer") as writer:
        private_stack.give_secrets(writer)
        create(db, "public", "t", "id int")
        db.execute("SELECT coldfront.release_iceberg_table('public', 't')")
        for database in db, writer:
            database.execute("SELECT coldfront.adopt_iceberg_table('public', 't', p_writable => true)")
        for database in db, writer:
            database.execute("SELECT coldfront._separate_copies(iceberg_table) FROM coldfront.tiered_views")
        names = "SELECT iceberg_table FROM coldfront.tiered_views"
        assert db.execute(names).fetchall() == writer.execute(names).fetchall() == [('"ice"."public"."t"',)]


@pytest.mark.slow
def test_an_owner_that_awaits_its_update_keeps_its_rows() -> None:
    purge = "SELECT coldfront.drop_iceberg_table('kept', 'direct', true)"
    with stored.embedded("0.6.0") as old, template_copy(old.pg, old.pg.dbname) as (db, copy):
        copy.execute("ALTER EXTENSION coldfront UPDATE")
        copy.execute(SILENT_TAKE_OVER.format("direct"))
        assert "it needs ALTER EXTENSION" in str(fails(copy, purge, "55000"))
        db.execute("ALTER EXTENSION coldfront UPDATE")
        copy.execute(purge)
        assert differences(db, "kept.direct") == []
