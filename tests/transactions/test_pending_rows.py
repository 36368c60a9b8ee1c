"""On the write path `lake`, triggers and functions read the rows that their statement has written so far."""

from __future__ import annotations

import pytest
from probe import create

pytestmark = pytest.mark.coldfront


def test_triggers_see_the_rows_of_copy(db, schema):
    create(db, schema, "t", "id int")
    db.execute("CREATE TABLE seen (timing text, n bigint)")
    db.execute("CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO seen SELECT TG_WHEN, count(*) FROM t; RETURN NEW; END'")
    for timing in ("BEFORE", "AFTER"):
        db.execute(f"CREATE TRIGGER note_{timing} {timing} INSERT ON t FOR EACH ROW EXECUTE FUNCTION note()")
    with db.cursor().copy("COPY t FROM STDIN") as copy:
        copy.write("1\n2\n")
    assert db.execute("SELECT * FROM seen ORDER BY n").fetchall() == [("BEFORE", 0), ("BEFORE", 1), ("AFTER", 2), ("AFTER", 2)]


def test_an_exception_block_that_writes_sees_the_rows(db, schema):
    for table in "tu":
        create(db, schema, table, "id int")
    db.execute("""CREATE FUNCTION f(divisor int) RETURNS int LANGUAGE plpgsql AS
        'BEGIN INSERT INTO u VALUES (1); RETURN (SELECT count(*) FROM t) / divisor; EXCEPTION WHEN division_by_zero THEN RETURN -1; END'""")
    db.execute("INSERT INTO t SELECT f(divisor) FROM unnest(ARRAY[1, 0, 1]) AS divisor")
    assert db.execute("SELECT id FROM t ORDER BY id").fetchall() == [(-1,), (0,), (2,)]
    assert db.execute("SELECT count(*) FROM u").fetchone() == (2,)
