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
