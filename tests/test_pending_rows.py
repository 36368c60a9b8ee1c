"""On the write path `lake`, triggers and functions read the rows that their statement has written so far."""

from __future__ import annotations

import pytest
from probe import create, fails

pytestmark = pytest.mark.coldfront


def test_triggers_see_the_rows_of_copy(db, schema):
    create(db, schema, "t", "id int")
    db.execute("CREATE TABLE seen (timing text, n bigint)")
    db.execute("CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO seen SELECT TG_WHEN, count(*) FROM t; RETURN NEW; END'")
    for timing in ("BEFORE", "AFTER"):
        db.execute(f'CREATE TRIGGER note_{timing} {timing} INSERT ON coldfront_cold."{schema}.t" FOR EACH ROW EXECUTE FUNCTION note()')
    with db.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("1\n2\n")
    assert db.execute("SELECT * FROM seen ORDER BY n").fetchall() == [("BEFORE", 0), ("BEFORE", 1), ("AFTER", 2), ("AFTER", 2)]


def test_an_exception_block_that_has_written_cannot_take_over_the_rows(db, schema):
    for table in "tu":
        create(db, schema, table, "id int")
    function = """CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql AS
        'BEGIN INSERT INTO u VALUES (1); RETURN (SELECT count(*) FROM t); EXCEPTION WHEN {} THEN RETURN -1; END'"""
    insert = "INSERT INTO t SELECT f() FROM generate_series(1, 2)"
    db.execute(function.format("division_by_zero"))
    assert "EXCEPTION block" in str(fails(db, insert, "0A000"))
    db.execute(function.format("feature_not_supported"))
    db.execute(insert)
    assert db.execute("SELECT id FROM t ORDER BY id").fetchall() == [(-1,), (0,)]
    assert db.execute("SELECT count(*) FROM u").fetchone() == (1,)
