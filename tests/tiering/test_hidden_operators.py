"""NULLIF, IS DISTINCT FROM, a simple CASE and a comparison of rows cannot name their operators' schemas in their text.
Wherever ColdFront evaluates or replays such an expression, it must still mean what it does on a heap table."""

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from pairs import outcome

pytestmark = pytest.mark.coldfront


@pytest.fixture(scope="module")
def db():
    with Bare(SCRATCH / f"hidden-operators-{os.getpid()}", fsync="off") as bare, bare.connect() as db:
        db.execute("CREATE EXTENSION citext; CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
        for name, method in ("h", "heap"), ("t", "iceberg"):
            db.execute(f'CREATE TABLE {name} (id int, one int, s citext, a text, b text COLLATE ci, c text COLLATE "C") USING {method}')
            db.execute(f"INSERT INTO {name} VALUES (1, 1, 'Open', 'x', '', 'x'), (2, 1, 'OPEN', 'X', '', 'X'), (3, 1, NULL, NULL, NULL, NULL)")
        db.execute("SELECT coldfront.drain('t')")
        yield db


@pytest.mark.parametrize(
    ("key", "is_violated"),
    [
        ("(one) WHERE s IS NOT DISTINCT FROM 'open'", True),
        ("(one) WHERE s IS DISTINCT FROM 'open'", False),
        ("(one, NULLIF(s, ''))", True),
        ("(one, NULLIF(s, 'open'))", False),
        ("((one + 1), one, (CASE s WHEN 'shut' THEN 0 WHEN 'open' THEN CASE id % 1 WHEN 0 THEN 1 END END))", True),
        ("(one) WHERE (one, s) >= (1, 'open')", True),
        ("(one) WHERE (s, id) > ('open', 1)", False),
        ("(one) WHERE NULLIF(a, b) = 'x'", True),
        ("(one) WHERE NULLIF(c, '') = 'x' COLLATE ci", True),
        ("""(one) WHERE CASE a COLLATE "C" WHEN 'x' COLLATE ci THEN true END""", True),
    ],
)
def test_a_new_key_is_validated(db, key, is_violated):
    expected, found = (outcome(db, f"CREATE UNIQUE INDEX ON {name} {key}") for name in "ht")
    assert found == expected and (found == "23505") == is_violated


def test_an_undropped_table_keeps_its_rules(db):
    db.execute("""
        CREATE TABLE u (id int, s citext CHECK (s IS DISTINCT FROM 'bad'), g bool GENERATED ALWAYS AS (s IS DISTINCT FROM 'open') STORED) USING iceberg;
        CREATE UNIQUE INDEX ON u (id) WHERE s IS DISTINCT FROM 'closed'; CREATE UNIQUE INDEX ON u ((id / 100), NULLIF(s, 'closed'));
        ALTER TABLE u ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON u USING (s IS DISTINCT FROM 'secret');
        CREATE ROLE reader; GRANT SELECT ON u TO reader; INSERT INTO u VALUES (1, 'CLOSED'), (2, 'SECRET')""")
    db.execute("DROP TABLE u")
    db.execute("SELECT coldfront.undrop_table('public', 'u')")
    assert outcome(db, "INSERT INTO u VALUES (3, 'BAD')") == "23514"
    assert outcome(db, "INSERT INTO u VALUES (3, 'Secret')") == "23505"
    assert db.execute("INSERT INTO u VALUES (1, 'CLOSED'), (4, 'OPEN') RETURNING g").fetchall() == [(True,), (False,)]
    with db.transaction():
        db.execute("SET LOCAL ROLE reader")
        assert db.execute("SELECT id FROM u ORDER BY id").fetchall() == [(1,), (1,), (4,)]


def test_an_undropped_table_keeps_triggers_subqueries_and_nested_keys(db):
    db.execute("""
        CREATE TABLE v (s citext) USING iceberg; INSERT INTO v VALUES ('OPEN'); ALTER TABLE v ADD CHECK (s IS DISTINCT FROM 'bad') NOT VALID;
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER " WHEN (" BEFORE UPDATE ON v FOR EACH ROW WHEN (OLD.s IS DISTINCT FROM NEW.s) EXECUTE FUNCTION skip(') EXECUTE FUNCTION ');
        CREATE UNIQUE INDEX ON v (NULLIF(s, 'a'), NULLIF(NULLIF(s, 'a'), 'open'));
        ALTER TABLE v ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON v USING (NOT EXISTS (SELECT FROM h WHERE h.s IS NOT DISTINCT FROM v.s));
        CREATE ROLE visitor; GRANT SELECT ON v, h TO visitor""")
    db.execute("DROP TABLE v")
    db.execute("SELECT coldfront.undrop_table('public', 'v')")
    assert outcome(db, "INSERT INTO v VALUES ('BAD')") == "23514"
    db.execute("INSERT INTO v VALUES ('OPEN')")
    assert [db.execute(f"UPDATE v SET s = '{value}'").rowcount for value in ("open", "shut")] == [2, 0]
    with db.transaction():
        db.execute("SET LOCAL ROLE visitor")
        assert db.execute("TABLE v").fetchall() == []


def test_a_rollup_equals_its_query(db):
    conditions = "s IS NOT DISTINCT FROM 'open'", "CASE s WHEN 'open' THEN true END", "(one, s) >= (1, 'open')"
    counts = ", ".join(f"count(*) FILTER (WHERE {condition}) AS c{number}" for number, condition in enumerate(conditions))
    db.execute(f"CALL coldfront.create_rollup('counts', $$SELECT id / 100 AS bucket, {counts} FROM t GROUP BY 1$$)")
    db.execute("CALL coldfront.refresh_rollup('counts')")
    assert db.execute("TABLE counts").fetchall() == [(0, 2, 2, 2)]
