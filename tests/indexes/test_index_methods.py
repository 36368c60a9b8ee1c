"""Statements are planned and run with indexes of other access methods than the B-tree, and give the answers of a heap."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from table_kinds import KINDS, Table, make_cold

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

# A view has no indexes, and the write path does not change how a scan is planned.
FORMS = ["wal", "lake", "partitioned-wal", "partitions-wal", "rows", "partitioned-rows"]
# Rows from January 2020 to May 2021, so that about three in four are cold.
ROWS = "SELECT i, date '2020-01-01' + i / 2, i % 7 FROM generate_series(1, 1000) AS i"
STATEMENTS = [
    "SELECT * FROM @ WHERE ts < '2020-03-01'",
    "SELECT * FROM @ WHERE ts >= '2021-05-01' AND id > 980",
    "SELECT * FROM @ WHERE ts BETWEEN '2020-12-30' AND '2021-01-02' FOR UPDATE",
    "SELECT id FROM @ WHERE id < 900 ORDER BY id DESC LIMIT 3",
    "UPDATE @ SET v = v + 1 WHERE id < 40 OR id > 990 RETURNING *",
    "UPDATE @ SET v = -v WHERE ts > '2020-12-25' AND ts < '2021-01-05' RETURNING *",
    "DELETE FROM @ AS t USING (VALUES (5), (500), (995)) AS s (id) WHERE t.id = s.id RETURNING t.*",
    "MERGE INTO @ AS t USING (VALUES (6), (2000)) AS s (id) ON t.id = s.id"
    " WHEN MATCHED THEN UPDATE SET v = 99 WHEN NOT MATCHED THEN INSERT VALUES (s.id, '2020-06-01', 0)",
    "TABLE @",
]


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    with Bare(SCRATCH / f"index-methods-{os.getpid()}", **{"fsync": "off", "coldfront.drain_ms": "0"}) as made:
        yield made


def twins(bare: Bare, db: psycopg.Connection, name: str, form: str) -> tuple[Table, Table]:
    cold = Table("public", f"{name}_{form.replace('-', '_')}", KINDS[form])
    heap = replace(cold, name=f"{cold.name}_heap", kind=cold.kind.twin())
    for table in cold, heap:
        db.execute(f"{table.create('id integer, ts date NOT NULL, v integer')}; INSERT INTO {table} {ROWS}")
        db.execute(f"CREATE INDEX {table.name}_brin ON {table} USING brin (ts) WITH (pages_per_range = 1)")
    make_cold(db, Archiver(bare, bare.dir), [cold])
    for table in cold, heap:
        db.execute(f"CREATE INDEX ON {table} USING brin (id)")
    return cold, heap


def outcome(db: psycopg.Connection, statement: str, table: Table) -> tuple:
    cursor = db.execute(statement.replace("@", str(table)), prepare=False)
    return cursor.statusmessage, cursor.description and sorted(cursor.fetchall())


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_statements_are_planned_with_a_brin_index(bare, form):
    """The cost estimate of BRIN calls the statistics hook with a struct that it has not initialized."""
    with bare.connect() as db:
        cold, heap = twins(bare, db, "planned", form)
        for preparation in "RESET enable_seqscan", f"ANALYZE {cold}, {heap}; SET enable_seqscan = off":
            db.execute(preparation)
            for statement in STATEMENTS:
                assert outcome(db, statement, cold) == outcome(db, statement, heap), statement


def test_summarizing_a_range_is_not_an_index_build(bare):
    """BRIN reads a range of pages with the callback that otherwise fills a whole index."""
    with bare.connect() as db:
        cold, heap = twins(bare, db, "summarized", "wal")
        for table in cold, heap:
            db.execute(f"INSERT INTO {table} {ROWS}")
        assert db.execute(f"SELECT brin_summarize_new_values('{cold}_brin')").fetchone()[0] > 0
        db.execute(f"INSERT INTO {cold} {ROWS}; INSERT INTO {heap} {ROWS}")
        db.execute(f"VACUUM {cold}")
        db.execute("SET enable_seqscan = off")
        for statement in STATEMENTS:
            assert outcome(db, statement, cold) == outcome(db, statement, heap), statement


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["rows", "partitions-wal", "partitioned-rows"])
def test_brin_on_the_time_column_causes_no_warning(bare, form):
    notices = []
    with bare.connect() as db:
        db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        cold, _ = twins(bare, db, "quiet", form)
        assert [notice for notice in notices if "will not cover" in notice] == []
        for columns, is_reported in ("ts", False), ("ts, v", True), ("(v + 1)", True):
            notices.clear()
            db.execute(f"CREATE INDEX ON {cold} USING brin ({columns})")
            assert any("cannot cover" in notice for notice in notices) == is_reported, columns
        query = "SELECT remedy FROM coldfront.check('1 min') WHERE part = 'indexes' AND problem ~ %s"
        reported = [remedy.split()[3] for (remedy,) in db.execute(query, [f" of {cold}(_old|_new)? cannot cover"]).fetchall()]
        definitions = {db.execute("SELECT pg_get_indexdef(%s::regclass)", [index]).fetchone()[0].split(" USING brin ")[1] for index in reported}
        assert definitions == {"(id)", "(ts, v)", "(((v + 1)))"}
