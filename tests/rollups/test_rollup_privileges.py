"""The stored table of a rollup shows a role nothing that it could not compute from the source."""

from __future__ import annotations

import os

import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails
from rollup_tables import DAILY, SETTINGS, Source, computed_rows, status
from table_kinds import HEAP, HOT_SINCE

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

POLICY = "ALTER TABLE {0} ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON {0} USING (k = 1)"
REVOKE = "REVOKE SELECT ON {0} FROM keeper, guest; GRANT SELECT (ts, k) ON {0} TO keeper, guest"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"rollup-privileges-{os.getpid()}", **SETTINGS) as server:
        with server.connect() as db:
            db.execute(f"""CREATE ROLE keeper; CREATE ROLE guest; CREATE ROLE auditor IN ROLE pg_read_all_data;
                CREATE ROLE backup BYPASSRLS IN ROLE pg_read_all_data;
                GRANT CREATE ON SCHEMA public TO keeper; GRANT CREATE ON DATABASE {db.info.dbname} TO keeper;
                CREATE FUNCTION is_same(int, int) RETURNS bool LANGUAGE plpgsql STABLE AS 'BEGIN ASSERT $1 = $2; RETURN true; END';
                CREATE OPERATOR <<< (FUNCTION = is_same, LEFTARG = int, RIGHTARG = int, RESTRICT = scalarltsel)""")
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection


@pytest.fixture
def t(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"""GRANT SELECT ON {t} TO keeper, guest; ALTER VIEW {t.daily} OWNER TO keeper; ALTER VIEW {t.monthly} OWNER TO keeper;
                   GRANT SELECT ON {t.daily}, _{t.daily}_stored, _{t.monthly}_stored TO guest""")
    yield t
    db.execute(f"RESET ROLE; DROP TABLE {t} CASCADE")


def statistics(db, t: Source) -> list[int]:
    views = "pg_stats", "pg_stats_ext", "pg_stats_ext_exprs"
    return [db.execute(f"SELECT count(n_distinct) FROM {view} WHERE tablename ~ '_{t.daily}_stored'", prepare=True).fetchone()[0] for view in views]


@pytest.mark.parametrize(("restriction", "role"), [("policy", "keeper"), ("policy", "guest"), ("policy", "auditor"), ("revoke", "keeper"), ("revoke", "guest")])
def test_stored_rows_and_statistics_follow_the_source(bare, db, t, restriction, role):
    stored = f"_{t.daily}_stored"
    db.execute(f"CREATE INDEX ON {stored} ((k + 0)); CREATE STATISTICS ON n, (k * 1) FROM {stored}; ANALYZE {stored}")
    db.execute(f"SET ROLE {role}; PREPARE early AS TABLE {stored}")
    assert db.execute("EXECUTE early").rowcount == 600
    assert statistics(db, t) == {"keeper": [5, 1, 1], "guest": [4, 0, 0], "auditor": [5, 0, 0]}[role]
    with bare.connect() as admin:
        admin.execute({"policy": POLICY, "revoke": REVOKE}[restriction].format(t))
    for statement in "EXECUTE early", f"COPY {stored} TO STDOUT", f"TABLE _{t.monthly}_stored", f"DELETE FROM {stored}":
        fails(db, statement, "42501")
    for expression in "k", "k + 0", "k * 1":
        fails(db, f"SELECT FROM {stored} WHERE {expression} <<< 1", "42501")
    assert statistics(db, t) == [0, 0, 0]


def test_a_restricted_owner_cannot_alter_the_stored_table(db, t):
    stored, replace = f"_{t.daily}_stored", f"CREATE OR REPLACE VIEW {t.daily} AS TABLE _{t.daily}_stored"
    db.execute(f"{POLICY.format(t)}; SET ROLE keeper; CREATE TABLE parent (LIKE {stored}) PARTITION BY LIST (k)")
    for statement in (
        f"CREATE UNIQUE INDEX ON {stored} (total)",
        f"ALTER TABLE {stored} ADD CHECK (k = 1)",
        f"ALTER TABLE parent ATTACH PARTITION {stored} DEFAULT",
        f"CREATE STATISTICS ON (k + 1) FROM {stored}",
        f"CREATE PUBLICATION p FOR TABLE {stored}",
        replace,
    ):
        assert "stores rollup" in str(fails(db, statement, "42501"))
    db.execute(f"RESET ROLE; {replace}; SET ROLE keeper")
    fails(db, f"TABLE {t.daily}", "42501")
    db.execute(f"DROP VIEW {t.daily} CASCADE; DROP TABLE parent")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", ["decoupled", "rows"])
def test_a_stored_table_in_the_lake(db, t, method):
    stored = f"_{t.daily}_stored"
    if method == "decoupled":
        db.execute(f"ALTER TABLE {stored} SET ACCESS METHOD iceberg")
    else:
        db.execute(f"CALL coldfront.tier_table('{stored}', 'day', {HOT_SINCE.format('2021-01-01')}, method => '{method}')")
        t.archiver.run(f"public.{stored}")
    t.check("DELETE FROM $t WHERE id = 0")
    parts = db.execute(f"SELECT oid::regclass::text FROM pg_class WHERE relname ~ '{stored}' AND relkind IN ('r', 'p', 'f')").fetchall()
    assert len(parts) >= 3
    db.execute(f"ANALYZE {stored}; SET ROLE guest")
    assert db.execute(f"SELECT sum(n) FROM {t.daily}").fetchone() == (999,)
    db.execute(f"RESET ROLE; {POLICY.format(t)}")
    assert db.execute(f"SELECT sum(n) FROM {stored}").fetchone() == (999,)
    for role in "keeper", "auditor":
        db.execute(f"SET ROLE {role}")
        for (part,) in parts:
            fails(db, f"TABLE {part}", "42501")
        fails(db, f"SELECT FROM {stored} WHERE k <<< 1", "42501")
        assert statistics(db, t) == [0, 0, 0]
        assert db.execute(f"SELECT sum(n) FROM {t.daily}").fetchone() == (333,)


def test_privileges_on_the_columns_suffice(db, t):
    db.execute(f"{REVOKE.format(t)}; GRANT SELECT (v) ON {t} TO keeper")
    t.check("DELETE FROM $t WHERE id = 5")
    db.execute("SET ROLE guest")
    assert computed_rows(db, f"TABLE {t.daily}") == 0


def test_security_invoker_with_a_prepared_statement(db, t):
    db.execute(f"{POLICY.format(t)}; ALTER VIEW {t.daily} SET (security_invoker)")
    for role, count in ("backup", 1000), ("guest", 333), ("backup", 1000):
        db.execute(f"SET ROLE {role}")
        assert db.execute(f"SELECT sum(n) FROM {t.daily}", prepare=True).fetchone() == (count,)


@pytest.mark.postgres(18, "plans that ALTER ROLE invalidates")
def test_a_prepared_statement_follows_its_role(bare, db, t):
    db.execute(POLICY.format(t))
    for option, count in ("BYPASSRLS", 1000), ("NOBYPASSRLS", 333):
        with bare.connect() as admin:
            admin.execute(f"ALTER ROLE keeper {option}")
        assert db.execute(f"SELECT sum(n) FROM {t.daily}", prepare=True).fetchone() == (count,)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("options", [[], ["--use-set-session-authorization"]])
def test_a_dump_has_the_rows_of_a_restricted_owner(bare, db, t, options):
    copy, dump = f"copy_{len(options)}", str(bare.run_dir / "dump")
    address = ["-h", "127.0.0.1", "-p", str(bare.pg.port), "-U", bare.pg.user]
    db.execute(POLICY.format(t))
    db.execute(f"CREATE DATABASE {copy} OWNER keeper")
    bare.pg.tool("pg_dump", *address, "--role=backup", "-Fc", "-f", dump, bare.pg.dbname)
    bare.pg.tool("pg_restore", *address, "-d", copy, *options, dump)
    with bare.connect(dbname=copy) as restored:
        assert restored.execute(f"SELECT sum(n) FROM _{t.monthly}_stored").fetchone() == (1000,)
        restored.execute("SET ROLE keeper")
        fails(restored, f"TABLE _{t.daily}_stored", "42501")
        assert restored.execute(f"TABLE {t.daily} ORDER BY 1").fetchall() == restored.execute(DAILY.format(t) + " ORDER BY 1").fetchall()


def test_only_a_write_makes_buckets_stale(db, t):
    db.execute(f"GRANT INSERT ON {t} TO guest; SET ROLE guest")
    fails(db, f"SELECT coldfront._note_row(now(), '{t.daily}'::regclass::bigint)", "42883")
    db.execute(f"SELECT coldfront._note_row(); INSERT INTO {t} VALUES (0, NULL); RESET ROLE")
    assert status(db, t.daily) == ["NULL"]
    assert db.execute(f"SELECT count(pg_get_triggerdef(oid)) FROM pg_trigger WHERE tgrelid = '{t}'::regclass").fetchone() == (2,)


def test_a_role_that_may_not_call_the_functions_of_rollups(bare, db):
    t, functions = Source(bare, db), "FUNCTION coldfront._live_buckets, coldfront._in_buckets, coldfront._shows_statistics"
    db.execute(f"GRANT INSERT ON {t} TO guest; REVOKE EXECUTE ON {functions} FROM PUBLIC")
    try:
        with bare.connect(options="-c role=guest") as guest:
            guest.execute(f"INSERT INTO {t} VALUES (0, '2020-10-10', 1, 1)")
            t.check()
            fails(guest, "TABLE pg_stats", "42501")
    finally:
        db.execute(f"GRANT EXECUTE ON {functions} TO PUBLIC; DROP TABLE {t} CASCADE")
