"""A change of type that keeps the stored values leaves the data files alone, and still validates the cold rows as a heap table does."""

import pytest
import test_deferred_defaults
from probe import fails
from test_deferred_defaults import Twins

pytestmark = pytest.mark.coldfront
bare, t = test_deferred_defaults.bare, test_deferred_defaults.t


def change(t: Twins, sql: str) -> None:
    before = t.iceberg().current_snapshot()
    t.alter(sql)
    t.drain()
    assert t.iceberg().current_snapshot() == before, sql
    t.agree()


def rejected(t: Twins, sql: str, state: str) -> None:
    for table in "h", "t":
        fails(t.db, sql.replace("{0}", table), state)
    t.agree()


def test_a_new_collation_applies_to_cold_rows(t: Twins) -> None:
    t.create()
    t.db.execute("""CREATE COLLATION words (provider = icu, locale = 'en-US');
                    CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)""")
    t.both('ALTER TABLE {0} ALTER v TYPE text COLLATE "C", ADD UNIQUE (v), ADD CONSTRAINT {0}_c CHECK (v <> \'V3\' AND (id < 10 OR v < \'a\'))',
           "INSERT INTO {0} VALUES (10, 'V1'), (11, 'B')")  # fmt: skip
    t.drain()
    rejected(t, "ALTER TABLE {0} ALTER v TYPE text COLLATE words", "23514")
    t.both("ALTER TABLE {0} DROP CONSTRAINT {0}_c")
    rejected(t, "ALTER TABLE {0} ALTER v TYPE text COLLATE caseless", "23505")
    t.both("DELETE FROM {0} WHERE id = 10")
    t.drain()
    for collation in "words", '"C"', "caseless":
        change(t, f"ALTER v TYPE varchar COLLATE {collation}")
        t.agree("SELECT min(v), max(v), count(*) FILTER (WHERE v < 'a') FROM {0}", "SELECT id FROM {0} WHERE v = 'V2'")
    rejected(t, "INSERT INTO {0} VALUES (12, 'V2')", "23505")


@pytest.mark.slow
def test_a_change_to_a_domain_validates_cold_rows(t: Twins) -> None:
    t.create()
    t.db.execute("""CREATE DOMAIN small AS int CHECK (VALUE < 9); CREATE DOMAIN inner_small AS small; CREATE DOMAIN big AS bigint CHECK (VALUE > 0);
                    CREATE DOMAIN required AS text NOT NULL; CREATE DOMAIN short AS varchar(1); CREATE DOMAIN label AS text COLLATE "C";
                    CREATE DOMAIN padded AS char(4)""")
    t.both("UPDATE {0} SET v = NULL WHERE id = 1")
    t.drain()
    for sql, state in ("id TYPE small", "23514"), ("id TYPE inner_small", "23514"), ("v TYPE required", "23502"), ("v TYPE short", "22001"):
        rejected(t, f"ALTER TABLE {{0}} ALTER {sql}", state)
    for sql in "id TYPE amount", "id TYPE big", "id TYPE bigint", "v TYPE label", "v TYPE text USING v::text":
        change(t, f"ALTER {sql}")
        t.agree("SELECT id, v FROM {0} WHERE id > 7 OR v = 'v2' ORDER BY 1")
    # These two store other strings.
    for sql in "v TYPE char(4)", "v TYPE padded":
        t.alter(f"ALTER {sql}")
        t.drain()
        t.agree()


@pytest.mark.slow
def test_changes_that_keep_a_heap(t: Twins) -> None:
    t.create()
    t.db.execute("""CREATE DOMAIN list AS int[]; CREATE TYPE pair AS (a int, b text); CREATE DOMAIN couple AS pair;
                    CREATE DOMAIN reals AS real[]""")
    moment = "2020-01-02 03:04:05.678"
    cases = [
        ("timestamp(1)", "timestamp(4)", moment), ("timestamptz(0)", "timestamptz", moment), ("timestamp", "timestamp(6)", moment),
        ("time(1)", "time", moment), ("timetz(1)", "timetz(2)", moment), ("interval day", "interval hour", "3 days"),
        ("interval(1)", "interval", "1.25 s"), ("varbit(3)", "varbit(5)", "10"), ("bit(2)", "varbit", "10"),
        ("numeric(40,2)", "numeric", "1.5"), ("text", "bpchar", "a "), ("varchar(3)[]", "varchar[]", "{a}"),
        ("int[]", "list", "{1}"), ("int[][]", "list", "{{1},{2}}"), ("list", "int[]", "{1}"), ("pair", "couple", "(1,a)"),
        ("real[]", "reals", "{1.5}"),
    ]  # fmt: skip
    t.alter(", ".join(f"ADD c{n} {old} DEFAULT '{value}'" for n, (old, _, value) in enumerate(cases)))
    file = t.db.execute("SELECT pg_relation_filenode('h')").fetchone()
    change(t, ", ".join(f"ALTER c{n} TYPE {new}" for n, (_, new, _) in enumerate(cases)))
    assert t.db.execute("SELECT pg_relation_filenode('h')").fetchone() == file
    t.both("INSERT INTO {0} VALUES (10)")
    t.drain()
    t.agree()
    t.agree(*(f"SELECT count(DISTINCT c{n}), count(*) FILTER (WHERE c{n} = '{value}'::{new}) FROM {{0}}" for n, (_, new, value) in enumerate(cases)))


@pytest.mark.slow
def test_similar_changes_that_store_other_values(t: Twins) -> None:
    t.create()
    for old, new, value in (
        ("timestamp", "timestamp(0)", "2020-01-02 03:04:05.678"), ("char(3)", "bpchar", "a"), ("bpchar", "text", "a "),
        ("cidr", "inet", "10.0.0.1/32"), ("int", "oid", "-1"), ("numeric(9,2)[]", "numeric[]", "{1.5}"), ("char(3)[]", "bpchar[]", "{a}"),
    ):  # fmt: skip
        t.alter(f"DROP v, ADD v {old} DEFAULT '{value}'")
        assert t.alter(f"ALTER v TYPE {new}") > 0, old
        t.agree()


def test_another_equality_of_strings(t: Twins) -> None:
    t.create()
    t.both("ALTER TABLE {0} ADD UNIQUE (v)", "INSERT INTO {0} VALUES (10, 'v1 ')")
    t.drain()
    rejected(t, "ALTER TABLE {0} ALTER v TYPE bpchar", "23505")
