"""The library changes nothing for tables without cold rows, with or without the extension in their database."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"plain-tables-{os.getpid()}") as server:
        yield server


@pytest.mark.parametrize("options", [{}, {"dbname": "postgres"}], ids=["with the extension", "without it"])
@pytest.mark.parametrize("key", ["LIST ((id % 2))", "RANGE ((id + 1), v)", "RANGE (v, (id + 1))"])
def test_a_table_that_is_partitioned_by_an_expression(bare, options, key):
    with bare.connect(**options) as db, db.transaction(force_rollback=True):
        db.execute(f"CREATE TABLE h (id int, v int) PARTITION BY {key}; CREATE TABLE h0 PARTITION OF h DEFAULT; INSERT INTO h VALUES (1, 1)")
        db.execute("UPDATE h SET v = 2")
        db.execute("UPDATE h SET id = 2")
        db.execute("MERGE INTO h USING (VALUES (2)) AS s (k) ON id = k WHEN MATCHED THEN UPDATE SET v = v + 1")
        db.execute("ALTER TABLE h ADD added int DEFAULT 4")
        assert db.execute("DELETE FROM h RETURNING *").fetchall() == [(2, 3, 4)]
