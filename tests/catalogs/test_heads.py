"""Within coldfront.head_refresh_ms, reads send no catalog requests but still see every commit of this server."""

from __future__ import annotations

import pytest
from probe import create

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {"coldfront.head_refresh_ms": "10min"}


def test_reads_do_without_the_catalog(own_stack, gates):
    with own_stack.connect() as db:
        db.execute("CREATE SCHEMA h; SET search_path = h")
        for table in ("t", "u"):
            create(db, "h", table, "id bigint, v text")
            db.execute(f"INSERT INTO {table} SELECT i, 'v' || i FROM generate_series(1, 100) AS i")
        queries = {"SELECT v FROM t WHERE id = 7": ("v7",), "SELECT count(*) FROM t JOIN u USING (id)": (100,), "SELECT sum(id) FROM u": (5050,)}
        for query, answer in queries.items():
            assert db.execute(query).fetchone() == answer
        gates.catalog.close()
        for query, answer in queries.items():
            assert db.execute(query).fetchone() == answer
        gates.catalog.open()
        db.execute("UPDATE t SET v = 'new' WHERE id = 7; DELETE FROM u WHERE id > 10")
        assert db.execute("SELECT v FROM t WHERE id = 7").fetchone() == ("new",)
        assert db.execute("SELECT count(*) FROM t JOIN u USING (id)").fetchone() == (10,)


def test_rows_by_their_keys_after_a_write(own_stack, gates):
    """What the catalog told the writer is older than what it tells the reader."""
    with own_stack.connect() as db:
        db.execute("CREATE SCHEMA k; SET search_path = k")
        create(db, "k", "t", "id bigint, v text")
        for number in (1, 2, 3):
            db.execute(f"INSERT INTO t VALUES ({number}, 'v{number}')")
        assert db.execute("SELECT v FROM t WHERE id = 3").fetchone() == ("v3",)
        gates.catalog.close()
        for number in (1, 2, 3):
            assert db.execute(f"SELECT v FROM t WHERE id = {number}").fetchone() == (f"v{number}",)
        gates.catalog.open()
