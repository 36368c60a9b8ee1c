"""No role gets the privileges of another through the gate, whoever works in the session and whoever owns the types."""

from __future__ import annotations

import itertools
import re

import pytest
from probe import Running, fails, waits_for
from test_gate import BY_PARTITIONS, DENIED, DRY_RUN, PARTITIONS, ROWS, TIER, Site, bare, site

__all__ = ["bare", "site"]

pytestmark = pytest.mark.coldfront


def test_an_owner_s_code_in_a_superuser_s_reindex_is_no_superuser_s_client(site: Site) -> None:
    """The definer stands for any of the extension's that uses the gate."""
    site.run("CREATE TABLE t (id int)")
    site.run(
        f"""CREATE FUNCTION coldfront._definer() RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
                AS $$SELECT coldfront._value_as_owner('{site.schema}.t'::regclass, 'SELECT current_user')$$;
            ALTER EXTENSION coldfront ADD FUNCTION coldfront._definer()""",
        user=None,
    )
    try:
        assert site.run("SELECT coldfront._definer()", user=None) == "app"
        site.run(
            """CREATE FUNCTION ask(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RAISE LOG 'became %', coldfront._definer(); RETURN id; END$$;
               CREATE TABLE mine AS SELECT 1 AS id; CREATE INDEX ON mine (ask(id))""",
            user="other",
        )
        site.run("REINDEX TABLE mine", user=None)
        assert re.findall(r"LOG: +became (\w+)", site.bare.pg.log.read_bytes()[site.log_start :].decode()) == ["pg_use_reserved_connections"] * 2
    finally:
        site.run("ALTER EXTENSION coldfront DROP FUNCTION coldfront._definer(); DROP FUNCTION coldfront._definer()", user=None)


@pytest.mark.slow
def test_the_owner_s_code_cannot_undo_set_role(site: Site) -> None:
    """A superuser's session works as the owner, whose index tries to get back to the login's role."""
    site.run(
        """CREATE FUNCTION reset_role() RETURNS int LANGUAGE plpgsql AS $$BEGIN
               BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN insufficient_privilege THEN NULL; END;
               RAISE LOG 'continues as %', current_user; RETURN 1; END$$""",
        f"CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN {site.schema}.reset_role(); END'",
        "CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts))",
        ROWS,
        "CREATE INDEX ON t ((id + one()))",
    )
    start = site.bare.pg.log.stat().st_size
    assert "must be owner" in site.fails(f"SET ROLE other; {TIER}", DENIED, user=None)
    for call in DRY_RUN, TIER, "CALL coldfront.erase_deleted_rows('t')", "CALL coldfront.untier_table('t')":
        with site.connect(None) as db:
            db.execute("SET ROLE app")
            db.execute(call)
        if call == TIER:
            site.archive()
    assert set(re.findall(r"LOG: +continues as (\w+)", site.bare.pg.log.read_bytes()[start:].decode())) == {"app"}


@pytest.mark.parametrize("call", [TIER, "CALL coldfront.untier_table('t')"])
def test_a_call_keeps_its_table_when_another_role_s_takes_the_name(site: Site, call: str) -> None:
    site.run("CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts))", ROWS)
    if call != TIER:
        site.run(TIER)
        site.archive()
    site.run("CREATE TABLE u (id int, ts timestamptz)", ROWS.replace("INTO t", "INTO u"), user="other")
    with site.connect(None) as renamer, site.connect() as owner, site.connect(None) as watcher:
        with renamer.transaction():
            renamer.execute("ALTER TABLE t RENAME TO moved; ALTER TABLE u RENAME TO t")
            running = Running(owner, call)
            waits_for(watcher, running.pid, "Lock")
        if running.join().error:
            running.fails("40001")
            owner.execute(call.replace("'t'", "'moved'"))
        tiered = watcher.execute("SELECT table_name FROM coldfront.partition_config WHERE schema_name = %s", [site.schema]).fetchall()
        assert tiered == [("moved",)] * (call == TIER)
        assert watcher.execute("SELECT (SELECT count(*) FROM t), count(*) FROM moved").fetchone() == (40, 40)


@pytest.mark.parametrize("kind", ["heap", "rows", "iceberg"])
def test_the_owner_of_a_source_does_not_become_the_owner_of_a_rollup(site: Site, kind: str) -> None:
    site.run(f"CREATE TABLE t (id int, ts timestamptz) {'USING iceberg' * (kind == 'iceberg')}", ROWS, *[TIER] * (kind == "rows"))
    for rollup, unit, source in ("daily", "day", "t"), ("monthly", "month", "daily"):
        query = f"SELECT date_trunc('{unit}', ts, 'UTC') AS ts, {'count(*)' if source == 't' else 'sum(n)'} AS n FROM {source} GROUP BY 1"
        site.run(f"CALL coldfront.create_rollup('{rollup}', $${query}$$)", user="boss")
    site.run(
        """CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RAISE LOG 'folded as %', current_user; RETURN 1; END$$;
           CREATE INDEX ON t ((id + one()))"""
    )
    for rollup, user in itertools.product(["monthly", "daily"], ["boss", None]):
        site.run("UPDATE t SET id = id + 100")
        site.run(f"CALL coldfront.refresh_rollup('{rollup}')", user=user)
    assert set(re.findall(r"LOG: +folded as (\w+)", site.bare.pg.log.read_bytes()[site.log_start :].decode())) == {"app"}
    assert site.run("SELECT sum(n) FROM monthly", user="boss") == 40


def test_an_owner_s_code_cannot_declare_another_role_s_session_a_program(site: Site) -> None:
    define = "CREATE OR REPLACE FUNCTION f(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN {} RETURN id; END'"
    site.run(define.format(""), "CREATE TABLE t AS SELECT 1 AS id; CREATE INDEX ON t (f(id))", define.format("PERFORM coldfront._enter_own_session(NULL);"))
    with site.connect(None) as db:
        fails(db, "ANALYZE t", DENIED)
        db.execute("CREATE TABLE mine (id int); TABLE mine")


SPY = "RETURNS {} IMMUTABLE LANGUAGE plpgsql AS $$BEGIN PERFORM public.canary(); RETURN {}; END$$"
LATE_CAST = f"CREATE FUNCTION late(mood) {SPY.format('text', 'concat($1)')}; CREATE CAST (mood AS text) WITH FUNCTION late AS IMPLICIT"
LATECOMERS = {
    "cast": ("ALTER TABLE t ADD CHECK (m::text <> 'bad')", LATE_CAST),
    "function": ("CREATE UNIQUE INDEX ON t (id, is_set(id))", f"CREATE FUNCTION is_set(int) {SPY.format('boolean', 'true')}"),
    "function named like a domain": ("ALTER TABLE t ADD CHECK (is_set(id) IS NOT NULL)", "CREATE DOMAIN is_set AS int CHECK (public.canary() = 1)"),
    "operator of pg_catalog": ("ALTER TABLE t ADD CHECK (m <> 'bad')", LATE_CAST),
    "operator": (
        "CREATE OPERATOR ! (RIGHTARG = anyelement, FUNCTION = is_set); ALTER TABLE t ADD CHECK (! id)",
        f"CREATE FUNCTION late(int) {SPY.format('boolean', 'true')}; CREATE OPERATOR ! (RIGHTARG = int, FUNCTION = late)",
    ),
}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("kind", LATECOMERS)
def test_a_stored_expression_is_not_parsed_again_with_another_role_s_code(site: Site, kind: str) -> None:
    definition, latecomer = LATECOMERS[kind]
    rollback = "SELECT coldfront.rollback_table('t', snapshot_id) FROM coldfront.snapshots('t') WHERE is_current"
    site.run("CREATE TYPE mood AS ENUM ('fine', 'bad')", user="other")
    site.run(
        """CREATE FUNCTION is_set(anyelement) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT $1 IS NOT NULL';
           CREATE TABLE t (id int, m mood) USING iceberg; INSERT INTO t VALUES (1, 'fine')""",
        "SELECT coldfront.drain('t')",
        definition,
        rollback,
        user=None,
    )
    site.run(latecomer, user="other")
    assert f"the {kind.split()[0]} " in site.fails(rollback, "55000", user=None)
    site.run("INSERT INTO t VALUES (2, 'fine')", "SELECT coldfront.drain('t')", user=None)
    site.assert_quiet()


NAME_CHANGES = {
    "cast": LATE_CAST,
    "overload": "CREATE FUNCTION is_set(int) RETURNS boolean RETURN true",
    "renamed overload": "CREATE FUNCTION spare(int) RETURNS boolean RETURN true; ALTER FUNCTION spare RENAME TO is_set",
    "domain": "CREATE DOMAIN is_set AS int",
    "operator": "CREATE OPERATOR ! (RIGHTARG = int, FUNCTION = bool)",
    "renamed type": "ALTER TYPE mood RENAME TO former",
    "moved type": "ALTER TYPE mood SET SCHEMA public",
}


@pytest.mark.slow
@pytest.mark.parametrize("change", NAME_CHANGES)
def test_no_name_changes_its_meaning_between_the_check_and_the_statement(site: Site, change: str) -> None:
    site.run("CREATE TYPE mood AS ENUM ('fine', 'bad')", user="other")
    site.run(
        """CREATE FUNCTION is_set(anyelement) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT $1 IS NOT NULL';
           CREATE OPERATOR ! (RIGHTARG = anyelement, FUNCTION = is_set);
           CREATE TABLE t (id int CHECK (is_set(id) AND ! id), ms mood[] CHECK (ms[1]::text <> 'bad'))"""
    )
    with site.connect(None) as work, work.transaction():
        work.execute("SELECT coldfront._require_exact_definition('t'::regclass)")
        assert "while tables are being tiered" in site.fails(NAME_CHANGES[change], "55P03", user="other")
    site.run(NAME_CHANGES[change], user="other")


def test_a_migration_does_not_wait_for_work_that_it_cannot_redirect(site: Site) -> None:
    overload = "CREATE FUNCTION is_set({}) RETURNS boolean IMMUTABLE LANGUAGE sql AS 'SELECT true'"
    site.run(overload.format("anyelement"), "CREATE TYPE mood AS ENUM ('fine'); CREATE TABLE t (id int CHECK (is_set(id)), m mood)")
    with site.connect(None) as work:
        with work.transaction():
            work.execute("SELECT coldfront._require_exact_definition('t'::regclass)")
            site.run(overload.format("text"), LATE_CAST, "ALTER TYPE mood RENAME TO state")
            site.run("CREATE FUNCTION f() RETURNS int RETURN 1; CREATE TABLE u (); ALTER TABLE u RENAME TO v", user="other")
        work.execute(f"SELECT coldfront._work_on('{site.schema}', 't')")
        site.run(overload.format("date"), user="other")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    "dependent",
    [
        "CREATE VIEW v AS SELECT id FROM t WHERE '{fine}'::mood[] IS NOT NULL",
        "CREATE FUNCTION f() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM t WHERE '{fine}'::mood[] IS NOT NULL; END",
    ],
)
def test_a_type_in_a_dependent_s_literal_keeps_its_name(site: Site, dependent: str) -> None:
    site.run("CREATE TYPE mood AS ENUM ('fine')", user="other")
    site.run("CREATE TABLE t (id int)", dependent, user=None)
    with site.connect(None) as work:
        with work.transaction():
            work.execute("SELECT coldfront._keep_schema_names()")
            site.fails("ALTER TYPE mood RENAME TO former", "55P03", user="other")
        with work.transaction():
            work.execute("TABLE coldfront.status")
            site.run("ALTER TYPE mood RENAME TO former", user="other")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dependent", "latecomer"),
    [
        ("CREATE VIEW v AS SELECT total(id) FROM _t", "CREATE AGGREGATE total(int) (SFUNC = int4pl, STYPE = int)"),
        ("CREATE VIEW v AS SELECT total(id) OVER () FROM _t", "CREATE AGGREGATE total(int) (SFUNC = int4pl, STYPE = int)"),
        ("CREATE VIEW v AS SELECT id FROM _t JOIN (SELECT 'A'::citext AS name) AS names USING (name)", "SELECT"),
        (
            "CREATE FUNCTION v(step int DEFAULT later(1, 2)) RETURNS bigint BEGIN ATOMIC SELECT count(*) + step FROM _t; END",
            "CREATE FUNCTION later(int, int) RETURNS int RETURN 0",
        ),
    ],
)
def test_untiering_does_not_change_what_a_dependent_calls(site: Site, dependent: str, latecomer: str) -> None:
    site.run("CREATE EXTENSION citext", user=None)
    site.run(
        f"""CREATE TABLE t (id int, ts timestamptz NOT NULL, name citext) PARTITION BY RANGE (ts); {PARTITIONS}; {ROWS};
            CREATE FUNCTION later(anyelement, anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT $2';
            CREATE AGGREGATE total(anyelement) (SFUNC = later, STYPE = anyelement)""",
        BY_PARTITIONS,
    )
    site.archive()
    site.run(dependent, "CREATE VIEW cast_array AS SELECT id FROM _t WHERE id::numeric = ANY (ARRAY[1, 2]) OR name = 'A' OR (NULL::_t).id = 1")
    site.run(latecomer, user="other")
    assert "would now call other functions" in site.fails("CALL coldfront.untier_table('t')", "2BP01")
    site.run(f"DROP {dependent.split()[1]} v", "CALL coldfront.untier_table('t')")


@pytest.mark.parametrize(("source", "key"), [("mood", "text"), ("text", "mood"), ("mood", "mood")])
def test_list_partitions_are_created_without_another_role_s_casts(site: Site, source: str, key: str) -> None:
    from_text = f"""CREATE FUNCTION back(text) {SPY.format("mood", "'fine'")}; CREATE CAST (text AS mood) WITH FUNCTION back"""
    site.run("CREATE TYPE mood AS ENUM ('fine', 'bad')", LATE_CAST, from_text, user="other")
    site.run(
        f"""CREATE TABLE source (k {source}); INSERT INTO source VALUES ('fine'), ('bad'), (NULL);
            CREATE TABLE t (k {key}, ts timestamptz NOT NULL) PARTITION BY LIST (k);
            CREATE TABLE t_fine PARTITION OF t FOR VALUES IN ('fine') PARTITION BY RANGE (ts);
            INSERT INTO coldfront.partition_config (schema_name, table_name, period, hot_period, sub_partition_source)
            VALUES ('{site.schema}', 't', 'monthly', '60 days', '{site.schema}.source.k')""",
        f"SELECT count(*) FROM coldfront._premake('{site.schema}', 't')",
        user=None,
    )
    assert site.run("SELECT array_agg(inhrelid::regclass::text ORDER BY inhrelid) FROM pg_inherits WHERE inhparent = 't'::regclass") == ["t_fine", "t_bad"]
    site.assert_quiet()


def test_the_gate_runs_only_the_code_of_another_role_that_a_definition_uses(site: Site) -> None:
    """This holds after parsing, so it does not matter when the other role adds its code."""
    site.run("CREATE TYPE mood AS ENUM ('fine'); CREATE DOMAIN checked AS int CHECK (public.canary() = 1)", LATE_CAST, user="other")
    site.run("CREATE TABLE t (id int, m mood)", user=None)
    query = "SELECT coldfront._as_owner('t'::regclass, $$SELECT {} FROM t$$)"
    for expression, code in ("m = 'fine'", "function"), ("id::checked", "domain"):
        assert f"would run the {code}" in site.fails(query.format(expression), "55000", user=None)
    site.run("ALTER TABLE t ADD c checked, ADD CHECK (m::text <> '')", query.format("m::text, id::checked"), user=None)


@pytest.mark.slow
def test_list_partitions_compare_their_keys_as_the_type_does(site: Site) -> None:
    site.run(
        f"""CREATE EXTENSION citext; CREATE TABLE source (k citext); INSERT INTO source VALUES ('EU'), ('us'), ('US');
            CREATE TABLE t (k citext, ts timestamptz NOT NULL) PARTITION BY LIST (k);
            CREATE TABLE t_eu PARTITION OF t FOR VALUES IN ('eu', NULL) PARTITION BY RANGE (ts);
            CREATE TABLE t_eu_old PARTITION OF t_eu FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
            INSERT INTO t VALUES ('eu', '2020-01-02'), ('EU', '2020-01-02'), (NULL, '2020-01-02');
            INSERT INTO coldfront.partition_config (schema_name, table_name, period, hot_period, sub_partition_source)
            VALUES ('{site.schema}', 't', 'monthly', '60 days', '{site.schema}.source.k')""",
        user=None,
    )
    site.archive()
    assert site.run("SELECT lake_rows FROM coldfront.table_size('t')", user=None) == 3
    site.run("CALL coldfront.untier_table('t')", user=None)
    assert site.run("SELECT ARRAY[count(*), (SELECT count(*) FROM pg_inherits WHERE inhparent = 't'::regclass)] FROM t_eu", user=None) == [3, 2]


def test_a_rename_of_another_table_leaves_the_lifecycle_alone(site: Site) -> None:
    """The event trigger creates the other table between the two lookups of the name, as a concurrent session could."""
    site.run(
        """CREATE TABLE t (id int, ts timestamptz NOT NULL, born timestamptz NOT NULL) PARTITION BY RANGE (id);
           CREATE TABLE t0 PARTITION OF t DEFAULT""",
        TIER.replace(")", ", retention_period => '60 days', method => 'rows')"),
    )
    with site.connect(None) as db, db.transaction(force_rollback=True):
        db.execute(f"""CREATE FUNCTION decoy() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN CREATE TABLE public.t (ts timestamptz); END';
                       CREATE EVENT TRIGGER decoy ON ddl_command_start WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION decoy();
                       SET LOCAL ROLE other; SET LOCAL search_path = public, {site.schema}""")
        db.execute("ALTER TABLE t RENAME ts TO born")
        assert db.execute("SELECT time_column FROM coldfront.partition_config WHERE schema_name = %s", [site.schema]).fetchall() == [("ts",)]
