"""Tests ALTER TABLE and TRUNCATE on decoupled tables: privileges, restrictions and the effect on other engines.
twin/ddl-columns.sql compares their results with a heap table.
"""

from __future__ import annotations

import lake
import pytest
from probe import create, fails
from psycopg.types.json import Json

pytestmark = pytest.mark.coldfront


@pytest.fixture(params=["lake", "wal"])
def table(db, schema, request):
    """A relation t with 10 rows, on both write paths."""
    db.execute("SET client_min_messages = warning")
    create(db, schema, "t", "id bigint, v text, n integer", ["bucket(4, id)"])
    db.execute("SELECT coldfront.set_write_path(%s, 't', %s)", [schema, request.param])
    db.execute("INSERT INTO t SELECT i, 'v' || i, i FROM generate_series(1, 10) AS i")
    yield f"{schema}.t"
    db.execute("RESET ROLE")
    for (name,) in db.execute("SELECT table_name FROM coldfront.tiered_views WHERE schema_name = %s", [schema]).fetchall():
        db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, name])


def seen(env, name: str) -> tuple[list[str], int]:
    """Columns and rows by another engine."""
    content = lake.catalog(env).load_table(tuple(name.split("."))).scan().to_arrow()
    return content.column_names, content.num_rows


def path(db, schema: str) -> str:
    return db.execute("SELECT coldfront._write_path(foreign_table) FROM coldfront.tiered_views WHERE schema_name = %s", [schema]).fetchone()[0]


@pytest.mark.slow(keep=1)
def test_other_engines_see_the_columns(db, env, schema, table):
    before = path(db, schema)
    db.execute("ALTER TABLE t RENAME v TO label; ALTER TABLE t DROP n; ALTER TABLE t ADD n text, ADD size bigint DEFAULT 3")
    assert path(db, schema) == before
    if before == "wal":
        db.execute("SELECT coldfront.drain('t')") if db.execute("SELECT coldfront._has_rows(coldfront._delta(%s))", [table]).fetchone()[0] else None
    assert seen(env, table) == (["id", "label", "n", "size"], 10)
    assert db.execute("SELECT count(label), count(n), sum(size) FROM t").fetchone() == (10, 0, 30)


@pytest.mark.slow(keep=1)
def test_a_column_in_place_of_one_that_was_added_last(db, env, table):
    """In one transaction: to the lake the table is for a moment what it was before."""
    db.execute("ALTER TABLE t ADD a int DEFAULT 1")
    db.execute("BEGIN; ALTER TABLE t DROP a; ALTER TABLE t ADD b text DEFAULT 'new'; COMMIT")
    db.execute("ALTER TABLE t ADD c int DEFAULT 2")
    db.execute("BEGIN; ALTER TABLE t DROP c; ALTER TABLE t ADD d int DEFAULT 3; ALTER TABLE t DROP d; COMMIT")
    assert db.execute("SELECT DISTINCT b FROM t").fetchall() == [("new",)]
    assert seen(env, table)[0] == ["id", "v", "n", "b"]


@pytest.mark.slow(keep=1)
def test_alter_and_truncate_require_their_privileges(db, schema, table):
    db.execute(f"CREATE ROLE changes; CREATE ROLE empties; GRANT USAGE ON SCHEMA {schema} TO changes, empties; GRANT SELECT, TRUNCATE ON t TO empties")
    try:
        db.execute("SET ROLE empties")
        for statement in "ALTER TABLE t ADD x int", "ALTER TABLE t RENAME v TO w", "ALTER TABLE t ALTER v SET DEFAULT 'x'":
            fails(db, statement, "42501")
        db.execute("TRUNCATE t")
        assert db.execute("SELECT count(*) FROM t").fetchone() == (0,)
        db.execute("RESET ROLE; ALTER TABLE t ADD s bigserial; ALTER TABLE t OWNER TO changes; SET ROLE changes")
        assert db.execute("INSERT INTO t (id, v) VALUES (11, 'x') RETURNING s").fetchone() == (1,), "it may use the sequence"
        db.execute("ALTER TABLE t ADD x int DEFAULT 1 NOT NULL, ALTER v SET NOT NULL; ALTER TABLE t RENAME x TO y; ALTER TABLE t DROP y")
        owners = db.execute("SELECT DISTINCT relowner::regrole::text FROM pg_class WHERE relname = %s AND relkind IN ('r', 'f')", [table]).fetchall()
        assert owners == [("changes",)], "what the statement made anew is the owner's"
    finally:
        db.execute("RESET ROLE; ALTER TABLE t OWNER TO CURRENT_USER; DROP OWNED BY changes, empties; DROP ROLE changes, empties")


@pytest.mark.slow(keep=1)
def test_what_stands_in_the_way(db, env, table):
    for statement in "ALTER TABLE t ADD x regclass", "ALTER TABLE t DROP id":
        assert "t" in fails(db, statement, "0A000").diag.message_primary
    db.execute("CREATE VIEW above AS SELECT id, v FROM t")
    assert "above" in fails(db, "ALTER TABLE t DROP v", "2BP01").diag.message_detail
    db.execute("ALTER TABLE t ADD w text; DROP VIEW above")
    assert db.execute("SELECT * FROM t WHERE id = 1").fetchall() == [(1, "v1", 1, None)]


@pytest.mark.slow(keep=1)
def test_any_change_of_type_keeps_the_order_of_the_columns(db, table):
    db.execute("ALTER TABLE t ALTER v TYPE integer USING length(v), ALTER n TYPE smallint; INSERT INTO t VALUES (99, 5, 6)")
    assert db.execute("SELECT * FROM t WHERE id IN (1, 99) ORDER BY id").fetchall() == [(1, 2, 1), (99, 5, 6)]
    assert db.execute("SELECT relkind FROM pg_class WHERE oid = 't'::regclass").fetchone() == ("r",)


@pytest.mark.slow(keep=1)
def test_privileges_comments_and_sequences_stay(db, schema, table):
    db.execute("CREATE ROLE reads; GRANT SELECT (id), UPDATE ON t TO reads; COMMENT ON TABLE t IS 'of all'; COMMENT ON COLUMN t.id IS 'a key'")
    db.execute("ALTER TABLE t ADD number bigserial; ALTER TABLE t DROP v")
    assert db.execute(
        "SELECT obj_description('t'::regclass), col_description('t'::regclass, 1), has_column_privilege('reads', 't', 'id', 'SELECT'),"
        " has_table_privilege('reads', 't', 'SELECT')"
    ).fetchone() == ("of all", "a key", True, False)
    db.execute("INSERT INTO t (id) VALUES (11); TRUNCATE t RESTART IDENTITY; INSERT INTO t (id) VALUES (12)")
    assert db.execute("SELECT id, number FROM t").fetchall() == [(12, 1)]
    db.execute("DROP OWNED BY reads; DROP ROLE reads; ALTER TABLE t DROP number")
    assert db.execute("SELECT to_regclass('t_number_seq')").fetchone() == (None,)


def test_several_tables_at_once(db, table):
    db.execute("CREATE TABLE plain AS SELECT 1 AS id; TRUNCATE plain, t")
    assert db.execute("SELECT (SELECT count(*) FROM plain), (SELECT count(*) FROM t)").fetchone() == (0, 0)


def test_types_that_were_made_here(db, schema):
    """By their names, which the twin scripts do not create."""
    db.execute("CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy'); CREATE DOMAIN positive AS integer CHECK (VALUE > 0); CREATE DOMAIN code AS char(4)")
    columns = [
        {"name": "id", "type": f"{schema}.positive"},
        {"name": "m", "type": f"{schema}.mood"},
        {"name": "c", "type": f"{schema}.code"},
        {"name": "ms", "type": f"{schema}.mood[]"},
    ]
    db.execute("SELECT coldfront.create_iceberg_table(%s, 'moods', %s::jsonb)", [schema, Json(columns)])
    try:
        db.execute("INSERT INTO moods VALUES (1, 'happy', 'ab', '{sad,NULL}'), (2, 'sad', NULL, '{}'), (3, NULL, 'abcd', NULL)")
        assert db.execute("SELECT id, m::text, c || '|', ms::text FROM moods WHERE m >= 'ok' OR m IS NULL ORDER BY m").fetchall() == [
            (1, "happy", "ab|", "{sad,NULL}"),
            (3, None, "abcd|", None),
        ]
        assert db.execute("SELECT octet_length(c) FROM moods WHERE id = 1").fetchone() == (4,)
        fails(db, "INSERT INTO moods VALUES (0)", "23514")
        fails(db, "INSERT INTO moods (m) VALUES ('angry')", "22P02")
    finally:
        db.execute("SET client_min_messages = warning; SELECT coldfront.drop_iceberg_table(current_schema()::text, 'moods', true)")


@pytest.mark.slow
def test_columns_keep_their_collation(db, schema, table):
    """However the table is made; the results are those of a heap."""
    db.execute("CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")
    columns = '(id int, v text COLLATE ci, w varchar(9) COLLATE "C")'
    db.execute(f"CREATE TABLE heap {columns}; INSERT INTO heap VALUES (1, 'a', 'a'), (2, 'A', 'A'), (3, 'b', 'B'), (4, 'B', 'b')")
    db.execute(f"CREATE TABLE written {columns} USING iceberg; INSERT INTO written SELECT * FROM heap")
    db.execute("CREATE TABLE alike (LIKE heap) USING iceberg; INSERT INTO alike SELECT * FROM heap; CREATE TABLE selected USING iceberg AS SELECT * FROM heap")
    for path in "wal", "lake":
        for name in "written", "alike", "selected":
            db.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [schema, name, path])
            for query in (
                "SELECT id FROM {} WHERE v = 'a' ORDER BY id", "SELECT min(id), count(*) FROM {} GROUP BY v ORDER BY 1", "SELECT id FROM {} ORDER BY w",
                "SELECT count(DISTINCT v), count(DISTINCT w), max(w) FROM {}", "SELECT collation for (v), collation for (w) FROM {} LIMIT 1",
            ):  # fmt: skip
                assert db.execute(query.format(name)).fetchall() == db.execute(query.format("heap")).fetchall(), (path, name, query)


def test_collations_are_looked_at_first(db, schema, table):
    make = "SELECT coldfront.create_iceberg_table(%s, 'made', %s::jsonb)"
    for column, state in {"integer": "42804", "text": "42704"}.items():
        described = Json([{"name": "v", "type": column, "collation": "nowhere.none" if column == "text" else '"C"'}])
        assert '"v"' in fails(db, make, state, params=[schema, described]).diag.message_primary


def test_a_foreign_key_covers_old_and_new_rows(db, table):
    add = "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES parent"
    db.execute("CREATE TABLE parent (id bigint PRIMARY KEY); INSERT INTO parent SELECT id FROM t WHERE id > 1")
    fails(db, add, "23503")
    db.execute(f"INSERT INTO parent VALUES (1); {add}")
    fails(db, "INSERT INTO t (id) VALUES (11)", "23503")
    fails(db, "DELETE FROM parent WHERE id = 1", "23503")
    db.execute("ALTER TABLE t ADD IF NOT EXISTS id bigint REFERENCES parent")


def test_drop_cascade_drops_and_reports_what_it_does_on_a_heap(db, schema, table):
    """Takes along, and says, what it does for a heap."""
    said: list[str] = []
    db.execute("SET client_min_messages = notice")
    db.add_notice_handler(lambda notice: said.append(f"{notice.message_primary} {notice.message_detail}".replace(f"{schema}.", "")))
    notices = []
    db.execute("CREATE TABLE heap (id bigint, v text, n integer)")
    for name in "heap", "t":
        db.execute(f"CREATE VIEW above AS SELECT id FROM {name}; CREATE VIEW top AS SELECT * FROM above")
        db.execute(f"CREATE MATERIALIZED VIEW kept AS SELECT count(*) FROM {name}")
        assert "above" in fails(db, f"DROP TABLE {name}", "2BP01").diag.message_detail
        said.clear()
        db.execute(f"DROP TABLE {name} CASCADE")
        notices.append([text for text in said if "cascades" in text])
        assert db.execute("SELECT to_regclass('above'), to_regclass('top'), to_regclass('kept'), to_regclass(%s)", [name]).fetchone() == (None,) * 4
    assert notices[0] == notices[1] and len(notices[0]) == 1


def test_errors_name_the_relation(db, schema, table):
    """In the fields that drivers read, too."""
    db.execute("CREATE TABLE heap (id bigint CONSTRAINT small CHECK (id < 100), v text NOT NULL, n integer); INSERT INTO heap VALUES (1, 'v1', 1)")
    db.execute("ALTER TABLE t ADD CONSTRAINT small CHECK (id < 100), ALTER v SET NOT NULL")

    def told(statement: str, state: str, name: str) -> tuple:
        error = fails(db, statement.format(name), state).diag
        return error.schema_name, error.table_name, error.column_name, error.constraint_name, error.message_detail

    for statement, state in {
        "INSERT INTO {} VALUES (100, 'x', 1)": "23514", "INSERT INTO {} (id) VALUES (1)": "23502",
        "UPDATE {} SET id = 100 WHERE id = 1": "23514", "UPDATE {} SET v = NULL WHERE id = 1": "23502",
    }.items():  # fmt: skip
        due = told(statement, state, "heap")
        assert told(statement, state, "t") == (schema, "t", *due[2:]), statement
    assert fails(db, "INSERT INTO t (id) VALUES (1)", "23502").diag.message_primary == 'null value in column "v" of relation "t" violates not-null constraint'
    with pytest.raises(Exception) as caught, db.cursor() as cursor, cursor.copy("COPY t FROM STDIN") as copy:
        copy.write("100\tx\t1\n")
    assert (caught.value.diag.schema_name, caught.value.diag.table_name, caught.value.diag.constraint_name) == (schema, "t", "small")
