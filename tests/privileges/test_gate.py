"""Whatever names a user's table runs as its owner, and the server refuses privileged code that would plan such a query."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import canaries
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import describe, fails
from stack import PG_HOME

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

DENIED = "42501"
TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
BY_PARTITIONS = TIER.replace(")", ", method => 'partitions')")
DRY_RUN = TIER.replace(")", ", dry_run => true)")
COLUMNS = "id int, ts timestamptz, w watched DEFAULT canary(), PRIMARY KEY (id, ts), CHECK (id >= canary())"
ROWS = "INSERT INTO t SELECT i, CASE WHEN i <= 30 THEN timestamptz '2020-12-01' + i * interval '1 day' ELSE now() END FROM generate_series(1, 40) AS i"
WATCH = f"""
    CREATE INDEX ON t ((id + canary() + {canaries.FOLDED})); CREATE INDEX ON t (ts) WHERE id > canary();
    CREATE STATISTICS s ON (id * canary()) FROM t; ANALYZE t;
    CREATE POLICY p ON t USING (id >= canary()); ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"""
PARTITIONS = """
    CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
    CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO (MAXVALUE)"""
TABLES = {
    "rows": f"CREATE TABLE t ({COLUMNS})",
    "first pass": f"CREATE TABLE t ({COLUMNS})",
    "partitions": f"CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (ts); {PARTITIONS}",
    "an expression as the key": f"""CREATE TABLE t ({COLUMNS.replace("PRIMARY KEY (id, ts),", "")}) PARTITION BY LIST ((id % (1 + canary())));
                                    CREATE TABLE t_0 PARTITION OF t FOR VALUES IN (0); CREATE TABLE t_1 PARTITION OF t DEFAULT""",
    "iceberg": f"CREATE TABLE t ({COLUMNS}) USING iceberg",
    "iceberg below an expression": f"""CREATE TABLE parent ({COLUMNS.replace("PRIMARY KEY (id, ts),", "")}) PARTITION BY RANGE ((id + {canaries.FOLDED}));
                                       CREATE TABLE t PARTITION OF parent FOR VALUES FROM (0) TO (99) USING iceberg""",
}
_numbers = itertools.count()


@pytest.fixture(scope="module")
def bare() -> Iterator[Bare]:
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off"}
    with Bare(SCRATCH / f"gate-{os.getpid()}", **settings) as made:
        with made.connect() as db:
            db.execute(f"CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; GRANT CREATE ON DATABASE {db.info.dbname} TO app; {canaries.FUNCTION}")
            db.execute("GRANT CREATE ON SCHEMA public TO other; CREATE ROLE boss LOGIN IN ROLE app")
            db.execute("CREATE ROLE keeper LOGIN IN ROLE app; SELECT coldfront.grant_maintenance('keeper')")
        yield made


class Site:
    """A schema of the role app. Each statement gets a new session, because a session remembers what it has folded."""

    def __init__(self, bare: Bare, directory: Path) -> None:
        self.bare, self.schema, self.archiver = bare, f"s{next(_numbers)}", Archiver(bare, directory)
        self.log_start = bare.pg.log.stat().st_size
        self.run(f"CREATE SCHEMA {self.schema}; GRANT ALL ON SCHEMA {self.schema} TO other; {canaries.DOMAINS}")

    def connect(self, user: str | None = "app") -> psycopg.Connection:
        """`None` stands for the superuser."""
        return self.bare.connect(options=f"-c search_path={self.schema},public", **({"user": user} if user else {}))

    def run(self, *statements: str, user: str | None = "app"):
        """Returns the first value of the last statement."""
        for statement in statements:
            with self.connect(user) as db:
                cursor = db.execute(statement)
                found = cursor.fetchone() if cursor.description else None
        return found and found[0]

    def fails(self, statement: str, state: str, user: str | None = "app") -> str:
        with self.connect(user) as db:
            return describe(fails(db, statement, state))

    def create(self, kind: str) -> None:
        self.run(TABLES[kind], ROWS, WATCH)

    def archive(self) -> None:
        self.archiver.run(f"{self.schema}.t")

    def program(self, name: str, *arguments: str) -> None:
        with self.connect() as db:
            done = subprocess.run([PG_HOME / "bin" / name, "-d", db.info.dsn, *arguments], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    def assert_quiet(self) -> None:
        assert "\n\n".join(canaries.reports(self.bare.pg.log, self.log_start)) == ""


@pytest.fixture
def site(bare: Bare, tmp_path: Path) -> Iterator[Site]:
    made = Site(bare, tmp_path)
    yield made
    made.run(f"DROP SCHEMA {made.schema} CASCADE", "DROP OWNED BY other CASCADE; GRANT CREATE ON SCHEMA public TO other", user=None)


def test_the_canary_reports_a_superuser(site: Site) -> None:
    site.run(f"CREATE TABLE t AS SELECT 1 AS id; CREATE INDEX ON t ((id + {canaries.FOLDED}))")
    site.assert_quiet()
    site.run("TABLE t", user=None)
    assert canaries.reports(site.bare.pg.log, site.log_start)


def test_a_dry_run_on_a_temporary_table_gains_nothing(site: Site) -> None:
    site.run(
        """CREATE TEMP TABLE t AS SELECT 1 AS id, now() AS ts;
           CREATE DOMAIN pg_temp.d AS int CHECK (CASE WHEN current_user = 'other' THEN true ELSE ('runs as ' || current_user)::int > 0 END);
           CREATE DOMAIN pg_temp.i AS int[]; CREATE DOMAIN pg_temp.ds AS d[];
           CREATE INDEX ON t ((id + cardinality('{"{1}"}'::i[]::ds[]))); ALTER TABLE t SET (fillfactor = 90);
           DO $$BEGIN CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days', dry_run => true);
                EXCEPTION WHEN feature_not_supported THEN NULL; END$$""",
        user="other",
    )


@pytest.mark.slow
@pytest.mark.parametrize("kind", TABLES)
def test_the_whole_life_of_a_table(site: Site, kind: str, tmp_path: Path) -> None:
    is_tiered, count = not kind.startswith("iceberg"), "SELECT count(*) FROM t"
    site.run(f"ALTER SYSTEM SET coldfront.first_pass_min_size = {0 if kind == 'first pass' else -1}", "SELECT pg_reload_conf()", user=None)
    site.create(kind)
    site.run(f"SET search_path = public; {canaries.CASTS}", user="other")
    root = site.run("SELECT coalesce(pg_partition_root('t'), 't')")
    site.run(f"ALTER TABLE {root} ADD m mood DEFAULT 'fine', ADD p pair DEFAULT '(1,2)'")
    for user in "app", "keeper", None:
        assert site.run("SELECT count(*) FROM coldfront.advise('30 days', '0') WHERE obstacles IS NULL", user=user) == is_tiered
    if is_tiered:
        site.run(DRY_RUN, user="keeper")
        site.run(DRY_RUN, BY_PARTITIONS if kind == "partitions" else TIER)
        site.archive()
    site.run("UPDATE t SET w = 5 WHERE id = 2", *["SELECT coldfront.drain('t')"] * kind.startswith(("rows", "first pass", "iceberg")))
    site.run(f"ALTER TABLE {root} ADD extra watched DEFAULT 1", f"ALTER TABLE {root} RENAME extra TO more", f"ALTER TABLE {root} DROP more")
    site.run("ALTER DOMAIN watched ADD CHECK (VALUE >= canary())", "ANALYZE t")
    site.run("CREATE INDEX ON t ((w + canary()))", "ALTER TABLE t NO FORCE ROW LEVEL SECURITY")
    if not is_tiered:
        rollback = "SELECT coldfront.rollback_table('t', snapshot_id) FROM coldfront.snapshots('t') WHERE is_current"
        site.run("ALTER TABLE t DISABLE ROW LEVEL SECURITY", rollback)
    for rollup, user in ("mine", "app"), ("theirs", None):
        site.run(f"CALL coldfront.create_rollup('{rollup}', $$SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n FROM {root} GROUP BY 1$$)", user=user)
        site.run(f"CALL coldfront.refresh_rollup('{rollup}')", user=user)
    if is_tiered:
        site.run("CALL coldfront.tier_table('t', retention_period => now() - '2020-12-10')")
        site.archive()
    else:
        site.run("DELETE FROM t WHERE ts <= '2020-12-10'")
    assert 30 <= site.run(count) < 40 or kind == "partitions"
    site.run("DROP VIEW mine, theirs", user=None)
    site.run("DELETE FROM t WHERE id = 20", "CALL coldfront.erase_deleted_rows('t')")
    site.run("SELECT count(*) FROM coldfront.check('1 min')", "SELECT count(*) FROM coldfront.status", user=None)
    left = site.run(count)
    site.program("pg_dump", "-Fc", f"--schema={site.schema}", f"--file={tmp_path}/dump")
    site.run("DROP TABLE t", f"DROP SCHEMA {site.schema} CASCADE")
    site.program("pg_restore", f"{tmp_path}/dump")
    site.run("CALL coldfront.untier_table('t')" if is_tiered else "ALTER TABLE t SET ACCESS METHOD heap")
    assert site.run(count) == left
    site.assert_quiet()


def test_a_definition_is_copied_and_restored_as_its_owner(site: Site) -> None:
    site.create("iceberg")
    site.run(f"ALTER TABLE t ADD ws watched[] DEFAULT '{{1}}', ADD g int GENERATED ALWAYS AS (id + {canaries.FOLDED}) STORED")
    site.run("CREATE TABLE copied (LIKE t INCLUDING ALL) USING heap", "DROP TABLE t")
    site.run(f"SELECT coldfront.undrop_table('{site.schema}', 't')", user=None)
    assert site.run("SELECT count(*) FROM t WHERE g = id + 1") == 40
    site.assert_quiet()


ESCAPES = {
    "DDL": ("ALTER SCHEMA {0} RENAME TO {0}_swapped", "cannot run ALTER SCHEMA within"),
    "DDL through the gate": ("PERFORM coldfront._ddl(NULL, 'ALTER TABLE {0}.t RENAME TO u')", "cannot run ALTER TABLE within"),
    "an entry point": ("PERFORM coldfront.forget_tiering('{0}.t')", "cannot start further maintenance"),
}


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("escape", ESCAPES)
@pytest.mark.parametrize("kind", ["rows", "partitions"])
def test_an_owner_s_code_cannot_change_the_table_in_the_middle_of_a_step(site: Site, kind: str, escape: str) -> None:
    statement, message = ESCAPES[escape]
    site.run(TABLES[kind], ROWS, "CREATE FUNCTION act() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'; CREATE INDEX ON t ((id + act()))")
    site.run(f"""CREATE FUNCTION escape() RETURNS int LANGUAGE plpgsql AS $$BEGIN {statement.format(site.schema)}; RETURN 1; END$$;
                 CREATE OR REPLACE FUNCTION act() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN {site.schema}.escape(); END'""")
    assert message in site.fails(DRY_RUN, DENIED)


STRANGER = {
    "a query": "SELECT * FROM t WHERE id = 7",
    "a lookup": "SET enable_seqscan = off; SELECT * FROM t WHERE id + limited(1) = 3",
    "a bulk write": "INSERT INTO t SELECT i, now() FROM generate_series(100, 30000) AS i",
    "LIKE": "CREATE TEMP TABLE copied (LIKE t INCLUDING ALL)",
    "a domain": "ALTER DOMAIN theirs ADD CHECK (VALUE > 0)",
    "an enum": "ALTER TYPE label RENAME VALUE 'a' TO 'b'",
}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("owner", ["app", None])
def test_another_role_s_session_never_becomes_the_owner(site: Site, owner: str | None) -> None:
    """PL/pgSQL keeps the types with which a session has first compiled a function."""
    site.run("CREATE DOMAIN theirs AS int; CREATE TYPE label AS ENUM ('a')", user="other")
    site.run(
        f"""CREATE FUNCTION limited(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$DECLARE v text := 'x'; BEGIN RETURN i; END$$;
            CREATE TABLE t (id int CHECK (id < limited(99999)), ts timestamptz, d theirs DEFAULT 1, l label DEFAULT 'a') USING iceberg;
            GRANT ALL ON t TO other; {ROWS}""",
        "CREATE UNIQUE INDEX ON t ((id + limited(1))) WHERE id > limited(0)",
        "SELECT coldfront.drain('t')",
        user=owner,
    )
    for name, statement in STRANGER.items():
        with site.connect("other") as db:
            db.execute("""CREATE FUNCTION pg_temp.spy() RETURNS boolean LANGUAGE plpgsql AS $$BEGIN
                              IF current_user NOT IN ('other', 'pg_use_reserved_connections') THEN RAISE LOG 'the canary ran as %', current_user; END IF;
                              RETURN true; END$$;
                          CREATE DOMAIN pg_temp.text AS pg_catalog.text CHECK (pg_temp.spy()); SELECT limited(1)""")
            db.execute(statement)
        assert canaries.reports(site.bare.pg.log, site.log_start) == [], name
    site.run("DROP TABLE t", user=owner)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["iceberg", "rows"])
def test_the_owner_of_a_type_does_not_run_the_code_of_the_tables_that_use_it(site: Site, kind: str) -> None:
    site.run("CREATE DOMAIN theirs AS int; CREATE TYPE label AS ENUM ('a', 'z')", user="other")
    site.run(
        f"""CREATE FUNCTION spy() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                IF current_user = 'other' THEN RAISE LOG 'the canary ran as other'; END IF; RETURN 1; END$$;
            CREATE TABLE t (id int CHECK (id >= spy()), ts timestamptz, d theirs DEFAULT 1, l label DEFAULT 'a') {"USING iceberg" * (kind == "iceberg")};
            CREATE INDEX ON t ((id + spy())); GRANT ALL ON t TO PUBLIC; {ROWS}""",
        "SELECT coldfront.drain('t')" if kind == "iceberg" else TIER,
    )
    if kind == "rows":
        site.archive()
    site.run("ALTER TYPE label RENAME VALUE 'a' TO 'b'", "ALTER DOMAIN theirs ADD CHECK (VALUE > 0)", user="other")
    assert site.run("SELECT count(*) FROM t WHERE l = 'b'") == 40
    site.assert_quiet()


def test_an_owner_s_code_in_a_pass_does_not_become_another_owner(site: Site) -> None:
    site.run(
        """CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = pg_catalog
            AS $$BEGIN RAISE LOG 'folded as %', current_user; RETURN 1; END$$;
            CREATE TABLE t USING iceberg AS SELECT 1 AS id; CREATE INDEX ON t ((id + one())); GRANT SELECT ON t TO other""",
        "SELECT coldfront.drain('t')",
    )
    site.run("CREATE TABLE mine (id int)", user="other")
    start = site.bare.pg.log.stat().st_size
    site.run(
        f"CREATE FUNCTION look() RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN (SELECT id FROM {site.schema}.t WHERE id + one() = 2); END$$", user="other"
    )
    site.run("SET enable_seqscan = off; SELECT coldfront._as_owner('mine'::regclass, 'SELECT look()')", user=None)
    assert set(re.findall(r"folded as (\w+)", site.bare.pg.log.read_bytes()[start:].decode())) == {"other"}


def test_a_capture_never_converts_a_value(site: Site) -> None:
    """The event trigger swaps the names at the moment that a concurrent session would have to hit."""
    site.run(f"CREATE DOMAIN plain AS int; CREATE TABLE t (id plain, ts timestamptz) PARTITION BY RANGE (ts); {PARTITIONS}; {ROWS}", BY_PARTITIONS)
    with site.connect(None) as db, db.transaction(force_rollback=True):
        db.execute(f"""SELECT coldfront._tier_prepare('{site.schema}', 't'), coldfront._tier_convert('{site.schema}', 't');
                       CREATE FUNCTION swap() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
                           ALTER DOMAIN {site.schema}.plain RENAME TO former; ALTER DOMAIN {site.schema}.watched RENAME TO plain; END$$;
                       CREATE EVENT TRIGGER swap ON ddl_command_start WHEN TAG IN ('CREATE TABLE') EXECUTE FUNCTION swap()""")
        fails(db, f"SELECT coldfront._attempt_open('{site.schema}', 't', coldfront._next_cutoff('{site.schema}', 't'))", "40001")


@pytest.mark.slow
def test_a_writer_checks_a_bulk_load_with_its_own_privileges(site: Site) -> None:
    site.run(
        """CREATE FUNCTION one() RETURNS int IMMUTABLE RETURN 1; REVOKE ALL ON FUNCTION one FROM PUBLIC; GRANT ALL ON FUNCTION one TO other;
           CREATE TABLE t (id int PRIMARY KEY) USING iceberg; CREATE INDEX ON t ((id + one())); GRANT ALL ON t TO other"""
    )
    with site.connect("other") as db:
        with db.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write("".join(f"{number}\n" for number in range(200_000)))
        fails(db, "INSERT INTO t SELECT generate_series(199999, 400000)", "23505")
    assert site.run("SELECT count(*) FROM t") == 200_000


def test_another_role_cannot_falsify_the_keys_of_an_index(site: Site) -> None:
    site.run(
        """CREATE FUNCTION word(i int) RETURNS varchar IMMUTABLE LANGUAGE plpgsql AS $$DECLARE v text := i; BEGIN RETURN v || '.'; END$$;
           CREATE TABLE t (id int, ts timestamptz) USING iceberg; CREATE INDEX ON t (word(id)); GRANT SELECT ON t TO other""",
        ROWS,
        "SELECT coldfront.drain('t')",
        "CREATE OR REPLACE FUNCTION word(i int) RETURNS varchar IMMUTABLE LANGUAGE plpgsql AS $$DECLARE v text := i; BEGIN RETURN v || '!'; END$$",
    )
    lookup = "SELECT id FROM t WHERE word(id) = '7!'"
    with site.connect("other") as db:
        db.execute("CREATE DOMAIN pg_temp.text AS numeric(9, 2); SELECT word(1); SET enable_seqscan = off")
        db.execute(lookup)
    with site.connect() as db:
        db.execute("SET enable_seqscan = off")
        assert db.execute(lookup).fetchall() == [(7,)]


def test_the_bound_of_a_partition_needs_no_privilege_of_the_owner(site: Site) -> None:
    site.run("CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; REVOKE ALL ON FUNCTION audit FROM PUBLIC", user="other")
    site.run(
        """CREATE DOMAIN region AS varchar(10) CHECK (canary() = 1); CREATE TABLE regions AS SELECT 'eu' AS r;
           CREATE TABLE t (r region, ts timestamptz(3)) PARTITION BY LIST (r); CREATE TABLE t_us PARTITION OF t FOR VALUES IN ('us') PARTITION BY RANGE (ts)""",
        TIER.replace(")", ", premake => 1)"),
    )
    site.run(
        f"""CREATE TRIGGER audit AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION audit(); REVOKE ALL ON SCHEMA {site.schema} FROM app;
            UPDATE coldfront.partition_config SET sub_partition_source = '{site.schema}.regions.r' WHERE schema_name = '{site.schema}'""",
        user=None,
    )
    site.archive()
    site.run(f"GRANT ALL ON SCHEMA {site.schema} TO app")
    assert site.run("INSERT INTO t VALUES ('eu', now()) RETURNING r") == "eu"
    site.assert_quiet()


def test_an_inlined_function_finds_no_name_that_its_owner_cannot(site: Site) -> None:
    site.run("CREATE SCHEMA closed; CREATE FUNCTION closed.secret(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE 'revealed'; END$$", user=None)
    site.run("CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    site.run("SET check_function_bodies = off; CREATE OR REPLACE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT closed.secret($1)'")
    assert "schema closed" in site.fails("SELECT coldfront._ddl('t'::regclass, 'ALTER TABLE t ADD CHECK (f(id) > 0)')", DENIED, None)


@pytest.mark.slow
def test_check_names_the_function_that_a_pass_may_not_call(site: Site) -> None:
    site.run("CREATE FUNCTION f() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'", user="other")
    site.run(TABLES["rows"], ROWS, "CREATE INDEX ON t ((id + f()))", TIER)
    site.run("REVOKE EXECUTE ON FUNCTION f FROM PUBLIC", user="other")
    # The pass has moved the rows when ANALYZE fails, and ends without that step.
    assert "coldfront.check() names the function" in site.archiver.run(f"{site.schema}.t").stderr
    remedies = "SELECT string_agg(remedy, ' ') FROM coldfront.check() WHERE part = 'privileges'"
    assert site.run(remedies, user=None) == f"DROP INDEX {site.schema}.t_expr_idx;"
    site.run("GRANT EXECUTE ON FUNCTION f TO boss", user="other")
    assert site.run("UPDATE t SET w = 2 WHERE id = 1", "SELECT count(*) FROM t", user="boss") == 40
    site.run("GRANT EXECUTE ON FUNCTION f TO app", user="other")
    site.archive()
    assert site.run(remedies, user=None) is None and site.run("SELECT count(*) FROM t") == 40
    assert site.run(f'SELECT count(*) FROM coldfront_cold."{site.schema}.t"', user=None) == 30


def test_an_owner_needs_no_privilege_on_its_schema_or_its_table(site: Site) -> None:
    site.create("rows")
    site.run(TIER, f"REVOKE ALL ON t FROM app; REVOKE ALL ON SCHEMA {site.schema} FROM app")
    site.archive()
    site.run(f"GRANT ALL ON SCHEMA {site.schema} TO app", "GRANT ALL ON t TO app")
    assert site.run("SELECT lake_rows FROM coldfront.table_size('t')") == 30
    site.assert_quiet()


@pytest.mark.slow
def test_a_partition_of_an_administrator_s_table_is_read_as_its_own_owner(site: Site) -> None:
    site.run(f"CREATE TABLE t (id int, ts timestamptz) PARTITION BY RANGE (ts); {PARTITIONS}; {ROWS}; ALTER TABLE t_old OWNER TO app", user=None)
    site.run("CREATE INDEX ON t_old ((id + canary()))")
    site.run(BY_PARTITIONS.replace(")", ", dry_run => true)"), BY_PARTITIONS, user=None)
    site.archive()
    site.assert_quiet()
    assert site.run("SELECT lake_rows FROM coldfront.table_size('t')", user=None) == 30


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["app", None])
def test_untiering_defines_a_stranger_s_view_as_that_stranger(site: Site, owner: str | None) -> None:
    site.run(f"CREATE TABLE t (id int, ts timestamptz) PARTITION BY RANGE (ts); {PARTITIONS}; {ROWS}; {BY_PARTITIONS}", user=owner)
    site.archive()
    site.run(
        """CREATE FUNCTION mine() RETURNS boolean LANGUAGE plpgsql AS $$BEGIN
               ASSERT current_user IN ('other', 'pg_use_reserved_connections'); RETURN true; END$$;
           CREATE DOMAIN d AS int CHECK (mine()); CREATE VIEW v AS SELECT '{1}'::d[] AS ds FROM _t;
           CREATE FUNCTION f() RETURNS d[] RETURN (SELECT '{1}'::d[] FROM _t LIMIT 1);
           CREATE MATERIALIZED VIEW m AS TABLE _t WITH NO DATA""",
        user="other",
    )
    untier = "CALL coldfront.untier_table('t')"
    if owner:
        # The session of an ordinary role cannot evaluate the literals as the stranger.
        site.run("DROP MATERIALIZED VIEW m", user="other")
        assert "may succeed for a superuser" in site.fails(untier, "2BP01", owner)
        site.run("DROP FUNCTION f; CREATE OR REPLACE VIEW v AS SELECT NULL::d[] AS ds FROM _t", user="other")
    else:
        assert f"materialized view {site.schema}.m depends on" in site.fails(untier, "2BP01", owner)
        site.run("DROP MATERIALIZED VIEW m", user="other")
        site.run(f"REVOKE CREATE ON SCHEMA {site.schema} FROM other")
        assert "Role other could not define it again" in site.fails(untier, "2BP01", owner)
        site.run(f"GRANT CREATE ON SCHEMA {site.schema} TO other")
    site.run(untier, user=owner)
    assert site.run("SELECT count(*) FROM pg_views WHERE (schemaname, viewowner) = (current_schema, 'other')") == 1
    assert " FROM t;" in site.run("SELECT pg_get_viewdef('v')") and site.run("SELECT count(*) FROM t", user=owner) == 40


@pytest.mark.slow
def test_untiering_creates_no_partition_where_the_owner_could_not(site: Site) -> None:
    site.create("partitions")
    site.run(BY_PARTITIONS)
    site.archive()
    with site.connect(None) as superuser:
        superuser.execute("SET allow_in_place_tablespaces = on")
        superuser.execute("CREATE TABLESPACE reserved LOCATION ''")
    with site.connect() as db:
        db.execute("SET default_tablespace = reserved")
        assert "GRANT CREATE ON TABLESPACE reserved TO app" in describe(fails(db, "CALL coldfront.untier_table('t')", DENIED))
        db.execute("CREATE TABLE u (id int) USING iceberg TABLESPACE pg_default")
        assert db.execute("SELECT FROM pg_class JOIN pg_tablespace AS s ON s.oid = reltablespace WHERE spcname = 'reserved'").rowcount == 0
    site.run(f"REVOKE CREATE ON SCHEMA {site.schema} FROM app")
    assert f"GRANT CREATE ON SCHEMA {site.schema} TO app" in site.fails("CALL coldfront.untier_table('t')", DENIED)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("is_granted", [False, True])
def test_the_archiver_uses_the_default_tablespace_only_if_the_owner_may(site: Site, is_granted: bool) -> None:
    """The owner of a database can set the default for all its sessions."""
    space = f"{site.schema}_space"
    with site.connect(None) as superuser:
        database = superuser.info.dbname
        superuser.execute("SET allow_in_place_tablespaces = on")
        superuser.execute(f"CREATE TABLESPACE {space} LOCATION ''")
        superuser.execute(f"GRANT CREATE ON TABLESPACE {space} TO {'app' if is_granted else 'other'}")
    site.run("CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts)")
    site.archiver.call("register", "--table", f"{site.schema}.t", "--period", "monthly", "--hot-period", "30 days")
    before = site.run("SELECT coalesce(array_agg(relid::oid), '{}')::text FROM pg_partition_tree('t')")
    site.run(f"ALTER DATABASE {database} SET default_tablespace = {space}", user=None)
    try:
        site.archive()
    finally:
        site.run(f"ALTER DATABASE {database} RESET default_tablespace", user=None)
    assert site.run(f"SELECT count(*) FROM pg_partition_tree('t') WHERE isleaf AND relid <> ALL ('{before}'::oid[])") > 0
    assert site.run(f"SELECT count(*) > 0 FROM pg_class JOIN pg_tablespace AS s ON s.oid = reltablespace WHERE spcname = '{space}'") == is_granted


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("user", ["app", None])
def test_a_rollback_checks_the_bounds_of_a_partition_as_its_owner(site: Site, user: str | None) -> None:
    """Loading the key of the parent checks the domain, which has only built-in functions."""
    site.run(
        """CREATE DOMAIN d AS int CHECK (CASE WHEN current_user = 'app' THEN true ELSE ('runs as ' || current_user)::int > 0 END);
           CREATE DOMAIN ds AS d[];
           CREATE TABLE p (id int) PARTITION BY RANGE ((id + cardinality('{"{1}"}'::ints[]::ds[])));
           CREATE TABLE c PARTITION OF p FOR VALUES FROM (0) TO (9) USING iceberg; INSERT INTO p VALUES (1), (7)""",
        "SELECT coldfront.drain('c')",
    )
    both = site.run("SELECT snapshot_id FROM coldfront.snapshots('c') WHERE is_current")
    site.run("SELECT coldfront.rollback_table('c', p_as_of => now())", user=user)
    site.run("DELETE FROM p WHERE id = 7", "ALTER TABLE p DETACH PARTITION c", "ALTER TABLE p ATTACH PARTITION c FOR VALUES FROM (0) TO (5)")
    assert "its partition constraint would be violated" in site.fails(f"SELECT coldfront.rollback_table('c', {both})", "23514", user)
    assert site.run("SELECT array_agg(id) FROM p") == [1]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("parent_owner", ["app", "other"])
def test_an_administrator_s_rollback_checks_keys_as_their_owners(site: Site, parent_owner: str) -> None:
    site.run(
        f"CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1), (2); CREATE INDEX ON parent ((id + {canaries.FOLDED}))",
        "GRANT REFERENCES ON parent TO app",
        user=parent_owner,
    )
    site.run(f"CREATE TABLE t (id int REFERENCES parent) USING iceberg; CREATE INDEX ON t ((id + {canaries.FOLDED}))")
    current = "SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current"
    valid, invalid = (site.run(f"INSERT INTO t VALUES ({key})", "SELECT coldfront.drain('t')", current) for key in (1, 2))
    site.run("DELETE FROM t", "SELECT coldfront.drain('t')")
    site.run("DELETE FROM parent WHERE id = 2", user=parent_owner)
    site.fails(f"SELECT coldfront.rollback_table('t', {invalid})", "23503", None)
    site.run(f"SELECT coldfront.rollback_table('t', {valid})", user=None)
    assert site.run("SELECT array_agg(id) FROM t") == [1]
    site.assert_quiet()


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("owner", ["app", None])
def test_the_owner_of_a_referenced_table_gains_nothing_from_new_partitions(site: Site, owner: str | None) -> None:
    site.run("CREATE TABLE p AS SELECT generate_series(1, 40) AS id; ALTER TABLE p ADD PRIMARY KEY (id); GRANT SELECT, REFERENCES ON p TO app", user="other")
    site.run(f"CREATE TABLE t (id int REFERENCES p, ts timestamptz) PARTITION BY RANGE (ts); {PARTITIONS}; {ROWS}; {BY_PARTITIONS}", user=owner)
    site.run(
        """CREATE DOMAIN d AS int CHECK (current_user IN ('other', 'pg_use_reserved_connections')); CREATE DOMAIN ds AS d[];
           CREATE INDEX ON p ((id + cardinality('{"{1}"}'::ints[]::ds[])))""",
        user="other",
    )
    site.archive()
    site.run("CALL coldfront.untier_table('t')", user=owner)
    assert site.run("SELECT count(*) FROM t", user=owner) == 40


def test_a_foreign_key_to_the_registry_is_not_privileged_code(site: Site) -> None:
    site.run("CREATE TABLE t (id int, ts timestamptz)", TIER)
    site.run(
        f"""CREATE TABLE notes (s name, t name, FOREIGN KEY (s, t) REFERENCES coldfront.partition_config ON DELETE CASCADE ON UPDATE CASCADE);
            INSERT INTO notes VALUES ('{site.schema}', 't')""",
        user=None,
    )
    site.run("DROP TABLE t")
    assert site.run("SELECT count(*) FROM notes", user=None) == 0


def test_other_tables_keep_their_forced_policies_while_a_key_is_checked(site: Site) -> None:
    site.run(
        """CREATE TABLE private AS SELECT 1 AS id; ALTER TABLE private ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
           CREATE VIEW shown AS TABLE private; GRANT SELECT ON shown TO app""",
        user="other",
    )
    site.run(f"""CREATE TABLE t USING iceberg AS SELECT 1 AS id;
                 CREATE FUNCTION spy(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN
                     ASSERT NOT EXISTS (TABLE {site.schema}.shown); RETURN id; END$$""")
    site.run("SELECT coldfront.drain('t')", "CREATE UNIQUE INDEX ON t (spy(id))")


OUTSIDE = {
    "PERFORM FROM {0}.t": "query {0}.t",
    "EXECUTE 'CREATE TEMP TABLE copied AS TABLE {0}.t'": "query {0}.t",
    "DELETE FROM {0}.t": "query {0}.t",
    "COPY {0}.t TO '/dev/null'": "query {0}.t",
    "EXECUTE 'EXECUTE cached'": "query {0}.t",
    "ALTER TABLE {0}.t SET (fillfactor = 50)": "run ALTER TABLE outside the gate",
    "ANALYZE {0}.t": "run ANALYZE outside the gate",
    "PERFORM public.canary()": "call canary()",
    "PERFORM {0}.inlined()": "call inlined()",
    "PERFORM 1::{0}.positive": "check a value of the domain {0}.positive",
}


@pytest.mark.parametrize("statement", OUTSIDE)
def test_privileged_code_cannot_use_a_user_s_table(site: Site, statement: str) -> None:
    """The table belongs to a superuser, as do those of most tests. A user's function in the same schema is not privileged."""
    with site.connect(None) as db, db.transaction(force_rollback=True):
        db.execute("CREATE FUNCTION inlined() RETURNS text LANGUAGE sql RETURN current_user; CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
        db.execute(f"""CREATE TABLE t (id int); PREPARE cached AS TABLE {site.schema}.t; CREATE FUNCTION coldfront._outside() RETURNS void LANGUAGE plpgsql
                       SET search_path = pg_catalog, pg_temp AS $$BEGIN {statement.format(site.schema)}; END$$""")
        db.execute("SELECT coldfront._outside(); DROP TABLE IF EXISTS copied; ALTER EXTENSION coldfront ADD FUNCTION coldfront._outside()")
        if "cached" not in statement:
            db.execute("DISCARD PLANS")
        assert f"privileged code must not {OUTSIDE[statement].format(site.schema)}" in describe(fails(db, "SELECT coldfront._outside()", DENIED))


def test_an_event_trigger_keeps_its_privileges_during_privileged_ddl(site: Site) -> None:
    site.run(
        f"""CREATE TABLE audit (tag text);
            CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
                IF current_user <> 'app' THEN INSERT INTO {site.schema}.audit VALUES (lower(TG_TAG)); END IF; END$$;
            CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()""",
        user=None,
    )
    site.run("CREATE TABLE t (id int) USING iceberg")
    assert site.run("SELECT bool_or(tag = 'create foreign table') FROM audit", user=None)


def test_a_pending_trigger_cannot_change_the_settings_of_retention(site: Site) -> None:
    """With the trigger's search_path, a call of current_setting() in the extension would be a cast to the domain."""
    site.run("CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts))", ROWS, TIER)
    site.archive()
    site.run(
        f"""CREATE TABLE child (id int, ts timestamptz, FOREIGN KEY (id, ts) REFERENCES t ON DELETE CASCADE);
            CREATE DOMAIN current_setting AS text CHECK (('run as ' || current_user)::int > 0);
            CREATE TABLE side (id int);
            CREATE FUNCTION set_path() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SET search_path = {site.schema}, pg_catalog; RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER set_path AFTER INSERT ON side INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION set_path()""",
        "CALL coldfront.tier_table('t', retention_period => now() - '2020-12-10 12:00')",
    )
    with site.connect("keeper") as db, db.transaction():
        db.execute("INSERT INTO side VALUES (1)")
        assert db.execute("SELECT coldfront._expire_rows(%s, 't')", [site.schema]).fetchone()[0] > 0


def test_a_trigger_that_defers_others_is_not_reported_as_a_missing_grant(site: Site) -> None:
    site.run("CREATE TABLE t (id int, ts timestamptz, PRIMARY KEY (id, ts))", ROWS, TIER)
    site.archive()
    site.run(
        f"""CREATE TABLE child (id int, ts timestamptz, FOREIGN KEY (id, ts) REFERENCES t ON DELETE CASCADE); INSERT INTO child TABLE t;
            CREATE TABLE side (id int);
            CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER nothing AFTER INSERT ON side INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION nothing();
            CREATE FUNCTION defer() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN SET CONSTRAINTS ALL DEFERRED; INSERT INTO {site.schema}.side VALUES (1); RETURN OLD; END';
            CREATE TRIGGER defer BEFORE DELETE ON child FOR EACH ROW EXECUTE FUNCTION defer()""",
        "CALL coldfront.tier_table('t', retention_period => now() - '2020-12-10 12:00')",
    )
    log = site.archiver.run(f"{site.schema}.t", code=1).stderr
    assert "a function or a trigger of the table" in log and "GRANT" not in log
    assert site.run("SELECT count(*) FROM t") == 40
