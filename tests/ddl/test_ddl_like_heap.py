"""Utility statements give the same results on cold tables as on heap tables, for an ordinary owner and a grantee.

A script has one step per line. It runs once on heap tables and once on cold ones, and the rows, command tags and SQLSTATEs are
compared. A step that must fail begins with `!`, DRAIN moves all rows to the lake, and COPY takes its data after `<<`.
"""

from __future__ import annotations

import itertools
import os

import lake
import psycopg
import pytest
from archive import Archiver
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

NUMBERS = itertools.count()
TABLE = """
    CREATE TABLE a (id int, v int); INSERT INTO a VALUES (1, 30), (2, 10), (3, 20)
    DRAIN
"""

# These run on both write paths.
ROW_SCRIPTS = {
    "copy": TABLE
    + r"""
        COPY a FROM STDIN << 4\t40
        ALTER TABLE a ADD who text DEFAULT current_user, ADD CONSTRAINT small CHECK (id < 100)
        !COPY a (id) FROM STDIN << 100
        !COPY a (nope) FROM STDIN << 1
        COPY a (id) FROM STDIN (ON_ERROR ignore) << x\n9
        SET ROLE guest
        !COPY a (id) FROM STDIN << 5
        SET ROLE app; GRANT INSERT (id), SELECT (id) ON a TO guest; SET ROLE guest
        COPY a (id) FROM STDIN WHERE a.id > 5 << 5\n6
        !COPY a FROM STDIN << 7\t7\tx
        !COPY a TO STDOUT
        SET ROLE app; GRANT INSERT (v, who) ON a TO guest; SET ROLE guest
        COPY a FROM STDIN << 7\t7\tx
        SET ROLE app; BEGIN READ ONLY
        !COPY a (id) FROM STDIN << 8
        ROLLBACK; SET ROLE app
        ALTER TABLE a DROP v, ADD twice int GENERATED ALWAYS AS (id * 2) STORED
        COPY a FROM STDIN << 10\ty
        COPY a TO STDOUT
        TABLE a
    """,
    "domains": TABLE
    + """
        CREATE DOMAIN seven AS int DEFAULT 7; CREATE DOMAIN required AS int NOT NULL; CREATE DOMAIN given AS int CHECK (VALUE IS NOT NULL)
        CREATE DOMAIN amount AS int; CREATE DOMAIN price AS amount; CREATE DOMAIN item AS int
        !ALTER TABLE a ADD r required
        !ALTER TABLE a ADD g given
        ALTER TABLE a ADD d seven, ADD p price, ADD items item[]
        TABLE a
        UPDATE a SET p = -1 WHERE id = 1
        !ALTER DOMAIN amount ADD CHECK (VALUE > 0)
        DRAIN
        !ALTER DOMAIN amount ADD CHECK (VALUE > 0)
        !ALTER DOMAIN amount SET NOT NULL
        !ALTER DOMAIN price ADD NOT NULL
        !ALTER DOMAIN item ADD CHECK (VALUE > 0)
        ALTER DOMAIN amount ADD CONSTRAINT positive CHECK (VALUE > 0) NOT VALID
        ALTER DOMAIN amount ADD CHECK (VALUE < 9 AND current_user = 'app')
        !ALTER DOMAIN amount VALIDATE CONSTRAINT positive
        DELETE FROM a WHERE id = 1; UPDATE a SET p = 1; REVOKE SELECT ON a FROM app
        ALTER DOMAIN amount VALIDATE CONSTRAINT positive; ALTER DOMAIN amount SET NOT NULL
        GRANT SELECT ON a TO app; TRUNCATE a
        ALTER TABLE a ADD r required
    """,
    "repeatable read": TABLE
    + """
        INSERT INTO a VALUES (4, 40); UPDATE a SET v = 0 WHERE id = 1
        BEGIN ISOLATION LEVEL REPEATABLE READ; TRUNCATE a; ROLLBACK
        BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE a; ALTER TABLE a ADD w int DEFAULT 1; ANALYZE a; TABLE a; COMMIT
        INSERT INTO a VALUES (5, 50); DELETE FROM a WHERE id = 2
        BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE a; TRUNCATE a; TABLE a; INSERT INTO a VALUES (6, 60); TABLE a; COMMIT
        DRAIN
        TABLE a
    """,
    "vectors": TABLE
    + """
        ALTER TABLE a ADD e real[]
        INSERT INTO a VALUES (4, 40, '{1.5,NULL}'); UPDATE a SET e = '{}' WHERE id = 1
        BEGIN; ALTER TABLE a ADD f real[], ADD n int DEFAULT 1, ADD g real[]; ALTER TABLE a RENAME g TO h
        INSERT INTO a VALUES (5); TABLE a; SELECT count(f) FROM a; COMMIT
        UPDATE a SET f = '{2}', h = '{3}' WHERE id = 2; ALTER TABLE a ADD z text
        DRAIN
        TABLE a
    """,
    "whole-row check": TABLE
    + """
        ALTER TABLE a ADD CHECK (a IS NOT NULL)
        !INSERT INTO a VALUES (4, NULL)
        !UPDATE a SET v = NULL
        UPDATE a SET v = v + 1
        !ALTER TABLE a ADD CHECK (a::text <> '(1,31)')
        ALTER TABLE a RENAME TO "B'.*"; ALTER TABLE "B'.*" ADD w int DEFAULT 0
        !INSERT INTO "B'.*" VALUES (4, 4, NULL)
        CREATE TABLE c (s text, CHECK (c IS NOT NULL AND s <> 'c.*'))
        !INSERT INTO c VALUES ('c.*')
        !INSERT INTO c VALUES (NULL)
    """,
    "no columns": r"""
        CREATE TABLE z (); CREATE TABLE y AS SELECT FROM generate_series(1, 3); CREATE TABLE x (LIKE z, i int)
        DRAIN
        INSERT INTO z DEFAULT VALUES; INSERT INTO z TABLE y; TABLE z; ANALYZE z; INSERT INTO x VALUES (1) RETURNING *
        COPY z FROM STDIN << \n
        COPY z TO STDOUT
        ALTER TABLE z ADD i int DEFAULT 1; TABLE z
        ALTER TABLE z DROP i, ADD "I" text; TABLE z
        ALTER TABLE z DROP "I"; INSERT INTO z DEFAULT VALUES; TABLE z; DELETE FROM z; DROP TABLE z
    """,
}

SCRIPTS = {
    "identity": TABLE
    + """
        ALTER TABLE a ADD n bigint GENERATED BY DEFAULT AS IDENTITY (START WITH 1000 INCREMENT BY 10); TABLE a
        GRANT ALL ON a TO guest; SET ROLE guest; INSERT INTO a OVERRIDING USER VALUE VALUES (4, 4, 4) RETURNING n; SET ROLE app
        CREATE TABLE i (id int GENERATED BY DEFAULT AS IDENTITY, s serial); CREATE VIEW over_i AS TABLE i
        INSERT INTO i OVERRIDING USER VALUE VALUES (30, 30) RETURNING *
        INSERT INTO i OVERRIDING USER VALUE VALUES (30, 30), (DEFAULT, 31) RETURNING *
        WITH w AS (INSERT INTO over_i OVERRIDING USER VALUE SELECT g, g FROM generate_series(7, 8) AS g RETURNING *) TABLE w
        MERGE INTO i USING (VALUES (77)) AS s (x) ON id = x WHEN NOT MATCHED THEN INSERT OVERRIDING USER VALUE VALUES (x, x)
        ALTER TABLE i ALTER id RESTART WITH 100; INSERT INTO i DEFAULT VALUES
        ALTER TABLE i ALTER id SET INCREMENT BY 5; INSERT INTO i DEFAULT VALUES
        !ALTER TABLE i ALTER id SET MAXVALUE 50
        !ALTER TABLE i ALTER id SET DEFAULT 1
        !ALTER TABLE i ALTER s RESTART
        DROP VIEW over_i; ALTER TABLE i ALTER id TYPE bigint; ALTER TABLE i ALTER id RESTART WITH 5000000000; INSERT INTO i DEFAULT VALUES
        ALTER TABLE i ALTER id DROP IDENTITY; SELECT to_regclass('i_id_seq')
        !INSERT INTO i DEFAULT VALUES
        ALTER TABLE i ALTER id ADD GENERATED BY DEFAULT AS IDENTITY (INCREMENT BY -1); INSERT INTO i DEFAULT VALUES
        ALTER TABLE i RENAME id TO old; ALTER TABLE i ADD id serial; INSERT INTO i DEFAULT VALUES; SELECT old, s FROM i
        ALTER TABLE i DROP old; DROP TABLE i
    """,
    "like": """
        CREATE TABLE one (x int NOT NULL CHECK (x > 0), y int GENERATED ALWAYS AS (x * 2) STORED, n int GENERATED BY DEFAULT AS IDENTITY (START 5))
        ALTER TABLE one ADD d text DEFAULT 'd'; COMMENT ON COLUMN one.x IS 'the x'; INSERT INTO one VALUES (1)
        CREATE TABLE two (LIKE one INCLUDING ALL); INSERT INTO two (x) VALUES (1) RETURNING *; SELECT col_description('two'::regclass, 1)
        !INSERT INTO two VALUES (NULL)
        !INSERT INTO two VALUES (-1)
        CREATE TABLE plain (LIKE one) USING heap; INSERT INTO plain (x, n) VALUES (-1, 1) RETURNING *
        !INSERT INTO plain (x) VALUES (1)
        SET ROLE guest
        !CREATE TABLE three (LIKE one)
        SET ROLE app; GRANT SELECT ON one TO guest; SET ROLE guest
        CREATE TEMPORARY TABLE three (LIKE one INCLUDING ALL); INSERT INTO three (x) VALUES (2) RETURNING *
        !INSERT INTO three VALUES (-1)
        SELECT relname FROM pg_class WHERE relnamespace = pg_my_temp_schema()
    """,
    "new table": """
        BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE TABLE n (i int); INSERT INTO n VALUES (1); TABLE n
        UPDATE n SET i = 2; ANALYZE n; SELECT sum(i) FROM n; ROLLBACK
        BEGIN ISOLATION LEVEL SERIALIZABLE; CREATE TABLE n AS SELECT 1 AS i; ALTER TABLE n ADD j int DEFAULT 2
        TABLE n; TRUNCATE n; INSERT INTO n VALUES (3); COMMIT
        BEGIN; CREATE TABLE m (i int); INSERT INTO m VALUES (1); ANALYZE m; ALTER TABLE m ADD e real[] DEFAULT '{1}'; ANALYZE m; TABLE m; COMMIT
        DRAIN
        TABLE n; TABLE m
    """,
    "keys": """
        SET coldfront.unchecked_keys = on; CREATE TABLE k (id int PRIMARY KEY, u int UNIQUE, w int); INSERT INTO k VALUES (1, 1, 1)
        ALTER TABLE k ADD CONSTRAINT pair UNIQUE (w, u); RESET coldfront.unchecked_keys
        CREATE TABLE copied (LIKE k INCLUDING ALL) USING heap
        SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'copied'::regclass AND contype <> 'n'
        ALTER TABLE k DROP CONSTRAINT k_pkey
        !ALTER TABLE k DROP CONSTRAINT k_pkey
        ALTER TABLE k RENAME CONSTRAINT pair TO couple; ALTER TABLE k DROP CONSTRAINT couple; ALTER TABLE k DROP u
        !ALTER TABLE k DROP CONSTRAINT k_u_key
        ALTER TABLE k ADD CONSTRAINT given NOT NULL w; ALTER TABLE k DROP CONSTRAINT given, DROP CONSTRAINT k_id_not_null; INSERT INTO k DEFAULT VALUES
    """,
    "other utilities": TABLE
    + """
        ALTER TABLE a SET (fillfactor = 70, autovacuum_enabled = off, toast.autovacuum_enabled = off); ALTER TABLE a RESET (fillfactor)
        !ALTER TABLE a SET (fillfactor = 1)
        ALTER TABLE a ALTER v SET STORAGE PLAIN, SET WITHOUT CLUSTER
        ALTER TABLE a ADD CONSTRAINT c CHECK (v > 0) NOT VALID; ALTER TABLE a VALIDATE CONSTRAINT c; COMMENT ON TABLE a IS 'a'
        GRANT ALL ON a TO guest; SET ROLE guest
        !ALTER TABLE a SET (fillfactor = 70)
        !ALTER TABLE a RENAME CONSTRAINT c TO d
        !DROP TABLE a
        BEGIN; LOCK a; DECLARE c CURSOR FOR TABLE a; FETCH ALL c; COMMIT; CREATE MATERIALIZED VIEW mv AS TABLE a
        REFRESH MATERIALIZED VIEW mv; TRUNCATE a; TABLE mv
    """,
    "create": """
        EXPLAIN (ANALYZE, COSTS off, TIMING off, SUMMARY off, BUFFERS off) CREATE TABLE y AS SELECT 1
        EXPLAIN (ANALYZE off, COSTS off) CREATE TABLE never AS SELECT 1
        EXPLAIN (ANALYZE, COSTS off, TIMING off, SUMMARY off, BUFFERS off) CREATE MATERIALIZED VIEW mv AS SELECT 2
        CREATE TABLE pg_temp.t (i int); CREATE TABLE IF NOT EXISTS t AS SELECT 3; DROP TABLE pg_temp.t
        TABLE y; TABLE mv; TABLE t; SELECT to_regclass('never')
    """,
    "names": TABLE
    + """
        ALTER TABLE a RENAME v TO "V"; SELECT * FROM a WHERE "V" > 10
        ALTER TABLE a RENAME "V" TO v; INSERT INTO a VALUES (4, 40)
        BEGIN; ALTER TABLE a RENAME id TO "Id"; ALTER TABLE a RENAME v TO "V"; COMMIT
        ALTER TABLE a RENAME TO "A"; CREATE TABLE a AS SELECT 1
        BEGIN; ALTER TABLE a RENAME TO b; CREATE TABLE a AS SELECT 2; ALTER TABLE a RENAME TO c; CREATE TABLE a AS SELECT 3; COMMIT
        ALTER TABLE a SET SCHEMA public; CREATE TABLE a AS SELECT 4
        DRAIN
        TABLE "A"; TABLE b; TABLE c; TABLE public.a; DROP TABLE public.a, "A"; TABLE a
    """,
}

TIERED = r"""
    CREATE DOMAIN amount AS int; CREATE DOMAIN seven AS int DEFAULT 7; CREATE DOMAIN required AS int NOT NULL
    CREATE TABLE e (id int GENERATED BY DEFAULT AS IDENTITY, ts date NOT NULL, x amount, s text CHECK (s <> ''), PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts)
    CREATE TABLE e_old PARTITION OF e FOR VALUES FROM ('2020-01-01') TO ('2020-02-01'); INSERT INTO e (ts, x) VALUES ('2020-01-05', -1), ('2020-01-06', NULL)
    ARCHIVE
    !ALTER DOMAIN amount ADD CHECK (VALUE > 0)
    !ALTER DOMAIN amount SET NOT NULL
    !ALTER TABLE e ADD r required
    ALTER TABLE e ADD d seven, ADD vec real[], ADD n int GENERATED BY DEFAULT AS IDENTITY (START 1000 INCREMENT 10)
    ALTER TABLE e RENAME s TO "S"; ALTER TABLE e RENAME ts TO "TS"; ALTER TABLE e ALTER id RESTART WITH 50; ANALYZE e
    !ALTER TABLE e SET (fillfactor = 70)
    GRANT SELECT, INSERT ON e TO guest; SET ROLE guest
    COPY e ("TS", vec) FROM STDIN << 2020-01-07\t{1}
    INSERT INTO e (id, "TS") OVERRIDING USER VALUE VALUES (9, '2020-01-08'); TABLE e
    CREATE TABLE full_copy (LIKE e INCLUDING ALL) USING heap; CREATE TABLE plain (LIKE e) USING heap
    SELECT conrelid::regclass::text, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid IN ('full_copy'::regclass, 'plain'::regclass)
"""


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"ddl-{os.getpid()}", fsync="off", **{"coldfront.drain_ms": "0"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app; CREATE ROLE guest; GRANT ALL ON SCHEMA public TO app")
        yield made


class Side:
    """A schema in which the role app creates heap tables, or cold tables on a write path."""

    def __init__(self, bare: Bare, path: str, archiver: Archiver | None = None) -> None:
        self.path, self.archiver, self.schema = path, archiver, f"s{next(NUMBERS)}"
        self.db, self.admin = bare.connect(), bare.connect()
        self.admin.execute(f"CREATE SCHEMA {self.schema}; GRANT ALL ON SCHEMA {self.schema} TO app, guest; SET search_path = {self.schema}")
        self.db.execute(f"SET search_path = {self.schema}; SET ROLE app; SET default_table_access_method = {'heap' if path == 'heap' else 'iceberg'}")

    def __enter__(self) -> Side:
        return self

    def __exit__(self, *_: object) -> None:
        self.db.close()
        self.admin.close()

    def step(self, sql: str) -> list:
        if sql == "DRAIN":
            call = "set_write_path(schema_name, table_name, 'lake')" if self.path == "lake" else "drain(quote_ident(table_name))"
            self.admin.execute(f"SELECT coldfront.{call} FROM coldfront.tiered_views WHERE schema_name = current_schema")
        elif sql == "ARCHIVE":
            if self.archiver:
                self.archiver.call("register", "--table", f"{self.schema}.e", "--period", "monthly", "--hot-period", "3 months", "--premake", "0")
                self.archiver.run(f"{self.schema}.e")
                assert self.admin.execute("SELECT count(*) FROM _e").fetchone() == (0,)
        elif sql.startswith("COPY"):
            statement, _, data = sql.partition(" << ")
            cursor = self.db.cursor()
            with cursor.copy(statement) as copy:
                rows = copy.write(data.encode().decode("unicode_escape") + "\n") if data else sorted(map(bytes, copy))
            return [rows, cursor.rowcount]
        else:
            cursor, results = self.db.execute(sql), []
            while not results or cursor.nextset():
                results.append((cursor.statusmessage, cursor.description and sorted(cursor.fetchall(), key=repr)))
            return results
        return []

    def run(self, script: str):
        for line in filter(None, map(str.strip, script.splitlines())):
            try:
                yield line, self.step(line.lstrip("!"))
                assert not line.startswith("!"), f"{line} succeeded on {self.path}"
            except psycopg.Error as error:
                if not line.startswith("!"):
                    pytest.fail(f"{line} failed on {self.path}: {error}")
                yield line, error.sqlstate, "COPY" in line and error.diag.constraint_name


def compare(bare: Bare, script: str, path: str, archiver: Archiver | None = None) -> None:
    with Side(bare, "heap") as heap, Side(bare, path, archiver) as cold:
        for expected, found in zip(list(heap.run(script)), cold.run(script), strict=True):
            assert found == expected


@pytest.fixture
def side(bare):
    with Side(bare, "wal") as made:
        list(made.run(TABLE))
        yield made


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("name", "path"), [*itertools.product(ROW_SCRIPTS, ["wal", "lake"]), *itertools.product(SCRIPTS, ["wal"])])
def test_decoupled_tables_match_a_heap(bare, name, path):
    compare(bare, (ROW_SCRIPTS | SCRIPTS)[name], path)


@pytest.mark.slow
@pytest.mark.postgres(17, "identity columns on partitioned tables")
def test_tiered_tables_match_a_heap(bare, tmp_path):
    compare(bare, TIERED, "lake", Archiver(bare, tmp_path))


def test_explain_analyze_creates_a_cold_table(side):
    side.db.execute("EXPLAIN ANALYZE CREATE TABLE y USING iceberg AS TABLE a")
    assert side.admin.execute("SELECT coldfront.drain('y')").fetchone() == (3,)


@pytest.mark.postgres(17, "the privilege MAINTAIN")
def test_analyze_follows_the_privileges_and_settings_of_the_table(side):
    def distinct():
        query = "SELECT attname, n_distinct FROM pg_stats WHERE schemaname = 'coldfront_cold' AND tablename = current_schema || '.a'"
        return dict(side.admin.execute(query).fetchall())

    side.db.execute("SET ROLE guest; ANALYZE a; SET ROLE app")
    assert distinct() == {}
    side.db.execute("GRANT MAINTAIN ON a TO guest; SET ROLE guest; ANALYZE a (id); SET ROLE app")
    assert distinct() == {"id": -1}
    side.db.execute("CREATE TABLE h (i int) USING heap")
    for number, statement in enumerate(["ANALYZE a", "ANALYZE h, a, h", "VACUUM (ANALYZE, FREEZE) a"], 5):
        side.db.execute(f"ALTER TABLE a ALTER v SET (n_distinct = {number}); ALTER TABLE a ALTER v SET STATISTICS 5")
        side.db.execute(statement)
        assert distinct() == {"id": -1, "v": number}


def test_changing_columns_loses_no_rule_trigger_or_option(side):
    db = side.db
    db.execute("""CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE RULE keep AS ON DELETE TO a DO INSTEAD NOTHING;
        CREATE TRIGGER keep BEFORE UPDATE ON a FOR EACH ROW EXECUTE FUNCTION skip(); ALTER TABLE a SET (fillfactor = 70)""")
    for change in "ADD w int DEFAULT 1", "ALTER v TYPE bigint", "DROP v":
        db.execute(f"ALTER TABLE a {change}")
        assert [db.execute(write).rowcount for write in ("DELETE FROM a", "UPDATE a SET id = 0")] == [0, 0]
        assert "fillfactor=70" in db.execute("SELECT reloptions FROM pg_class WHERE oid = 'a'::regclass").fetchone()[0]
    assert db.execute("TABLE a ORDER BY id").fetchall() == [(1, 1), (2, 1), (3, 1)]


@pytest.mark.parametrize("drained", [False, True])
def test_ddl_does_not_overlook_rows_that_are_newer_than_its_snapshot(side, drained):
    def begin():
        side.admin.execute("DELETE FROM a WHERE v < 0")
        side.db.execute("ROLLBACK; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        side.admin.execute("INSERT INTO a VALUES (9, -1, -1)")
        if drained:
            side.step("DRAIN")

    side.db.execute("CREATE DOMAIN amount AS int; ALTER TABLE a ADD x amount")
    for statement in "ALTER TABLE a ADD CHECK (v > 0)", "ALTER DOMAIN amount ADD CHECK (VALUE > 0)":
        begin()
        fails(side.db, statement, "40001", "23514")
    begin()
    if drained:
        fails(side.db, "ALTER TABLE a ADD w int DEFAULT 1", "40001")
    else:
        side.db.execute("ALTER TABLE a ADD w int DEFAULT 1; COMMIT")
        assert side.db.execute("SELECT DISTINCT w FROM a").fetchall() == [(1,)]
    begin()
    if drained:
        fails(side.db, "TRUNCATE a", "40001")
    else:
        side.db.execute("TRUNCATE a; COMMIT")
        assert side.db.execute("TABLE a").fetchall() == []


def test_files_that_hold_the_placeholder_of_a_list_are_read_and_compacted(bare, side, tmp_path):
    side.db.execute("ALTER TABLE a ADD e real[], ADD n int DEFAULT 5")
    side.db.execute("INSERT INTO a (id, e) VALUES (1, '{1.5}')")
    side.step("DRAIN")
    query, rows = "SELECT e, n FROM a WHERE id = 1 ORDER BY v", [(None, 5), ([1.5], 5)]
    assert side.db.execute(query).fetchall() == rows
    before = bare.files()
    Compactor(bare, tmp_path).compact(f"{side.schema}.a", "--min-input-files", "2", "--delete-files", "1")
    assert any(name.endswith(".parquet") for name in bare.files() - before)
    assert side.db.execute(query).fetchall() == rows


def test_a_rest_catalog_and_another_engine(db, env, schema):
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; CREATE TABLE t (id int) USING iceberg; INSERT INTO t VALUES (1); ANALYZE t")
    assert db.execute("TABLE t").fetchall() == [(1,)]
    db.execute("ALTER TABLE t ADD d real[]; COMMIT")
    db.execute("SELECT coldfront.set_write_path(%s, 't', 'lake')", [schema])
    db.execute("ALTER TABLE t ADD e real[], ADD n int DEFAULT 5")
    db.execute("ALTER TABLE t ADD f real[] DEFAULT '{1}'")
    db.execute('ALTER TABLE t RENAME n TO "N"')
    db.execute("INSERT INTO t VALUES (2, '{}', '{1.5}')")
    rows = lake.catalog(env).load_table((schema, "t")).scan().to_arrow().sort_by("id").to_pylist()
    assert rows == [{"id": 1, "d": None, "e": None, "N": 5, "f": [1]}, {"id": 2, "d": [], "e": [1.5], "N": 5, "f": [1]}]
    assert db.execute("TABLE t ORDER BY id").fetchall() == [tuple(row.values()) for row in rows]
    db.execute("DROP TABLE t")
