"""The archiver's pass: partitions move to Iceberg, the view shows every row exactly once, and what cannot be right is
refused by name."""

from __future__ import annotations

import json
import re
import subprocess
import threading
import urllib.error
import urllib.request
from contextlib import contextmanager

import psycopg
import pytest
from archive import COLUMNS, Archiver, about_to_cut_over, bound, content, cutoff, fill, left_overs, make, month, partitions
from metrics import scrape
from probe import fails
from stack import PG_HOME, free_port, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]


def register(archiver: Archiver, name: str, *more: str, code: int = 0):
    options = more or ("--hot-period", "1 month", "--premake", "1")
    return archiver.call("register", "--table", name, *options, code=code)


@pytest.mark.slow
def test_months_move_and_nothing_changes_for_readers(db, schema, archiver):
    name = make(db, schema, "events", [-4, -3, -2, -1, 0])
    before = content(db, name)
    register(archiver, name)
    archiver.run(name)
    assert content(db, name) == before
    assert cutoff(db, schema, "events").startswith(bound(db, -1))
    hot = f'"{schema}"."_events"'
    assert len(partitions(db, hot)) == 3, "last month, this one, and the one made ahead"
    assert db.execute(f"SELECT count(*) FROM {hot}").fetchone() == (400,)
    assert left_overs(db, schema) == []
    refused = archiver.call("register", "--table", f"{schema}._events", "--retention-period", "1 month", code=1)
    assert f"{schema}._events holds the hot rows of {schema}.events" in refused.stderr
    again = archiver.run(name)
    assert "exported" not in again.stderr
    assert content(db, name) == before
    fill(db, hot, 1, 5)
    assert len(content(db, name)) == len(before) + 5


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", ["Quoted Name", "dotted.name", "x" * 63, "select", 'qu"ote', "año"])
def test_names(db, schema, archiver, table):
    if '"' in table:
        name = f'"{schema}"."{table.replace(chr(34), chr(34) * 2)}"'
        db.execute(f"CREATE TABLE {name} ({COLUMNS}) PARTITION BY RANGE (ts)")
        db.execute(f"CREATE TABLE {schema}.p PARTITION OF {name} FOR VALUES FROM ('{bound(db, -3)}') TO ('{bound(db, -2)}')")
        fill(db, name, -3, 50)
    else:
        name = make(db, schema, table, [-3], rows=50)
    before = content(db, name)
    register(archiver, name)
    archiver.run(name)
    assert content(db, name) == before
    assert cutoff(db, schema, table).startswith(bound(db, -2))
    archiver.run(name)
    db.execute("SET client_min_messages = warning")
    db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, table])
    assert db.execute(f"SELECT count(*) FROM {name}").fetchone() == (0,), "the hot table has its name back"


@pytest.mark.slow
def test_an_empty_partition(db, schema, archiver):
    name = make(db, schema, "t", [-3, -2], rows=0)
    register(archiver, name)
    archiver.run(name)
    assert cutoff(db, schema, "t").startswith(bound(db, -1))
    assert content(db, name) == []


REFUSED = {
    "a DEFAULT partition for NULL": ("ALTER TABLE {t} ALTER ts DROP NOT NULL; CREATE TABLE {s}.rest PARTITION OF {t} DEFAULT", ["rest", "NULL"]),
    "an unlogged partition": ("ALTER TABLE {s}.p99_t SET UNLOGGED", ["p99_t", "unlogged"]),
    "a foreign key to a partition": (
        "ALTER TABLE {t} ADD PRIMARY KEY (id, ts); CREATE TABLE {s}.child (id bigint, ts timestamptz,"
        " CONSTRAINT child_fk FOREIGN KEY (id, ts) REFERENCES {s}.p99_t)",
        ["child_fk"],
    ),
    "forced row security of a partition": ("ALTER TABLE {s}.p99_t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", ["security"]),
    "a trigger on a partition": (
        "CREATE FUNCTION {s}.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';"
        " CREATE TRIGGER my_trigger BEFORE INSERT ON {s}.p99_t FOR EACH ROW EXECUTE FUNCTION {s}.f()",
        ["my_trigger"],
    ),
    "an unsupported type": ("ALTER TABLE {t} ADD COLUMN a regclass", ['"a"', "regclass"]),
    "a domain of one": ("CREATE DOMAIN {s}.dom AS regclass; ALTER TABLE {t} ADD COLUMN a {s}.dom", ['"a"']),
    "a unique index beside the key": ("CREATE UNIQUE INDEX only_id ON {s}.p99_t (id)", ["only_id", "ts"]),
    "a view on a partition": ("CREATE VIEW {s}.one AS SELECT * FROM {s}.p99_t", ["one", "p99_t"]),
    "a function on a partition": (
        "CREATE FUNCTION {s}.f() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM {s}.p99_t; END",
        ["f()", "p99_t"],
    ),
}


@pytest.mark.parametrize("what", REFUSED)
def test_registration_refuses_by_name(db, schema, archiver, what):
    name = make(db, schema, "t", [-3], rows=3)
    sql, words = REFUSED[what]
    db.execute(sql.format(s=schema, t=name))
    done = register(archiver, name, code=1)
    for word in words:
        assert word in done.stderr, done.stderr
    assert db.execute("SELECT count(*) FROM coldfront.partition_config WHERE schema_name = %s", [schema]).fetchone() == (0,)


@pytest.mark.slow
def test_registration_refuses_lifecycles_that_do_not_fit(db, schema, archiver):
    name = make(db, schema, "t", [-3], rows=3)
    for options, word in [
        (("--hot-period", "2 months", "--retention-period", "2 months"), "not longer"),
        (("--hot-period", "2 months", "--expiration", "detach"), "detach"),
        (("--hot-period", "2 months", "--id-scheme", "snowflake"), "bigint"),
        (("--hot-period", "2 months", "--sub-partition-source", f"{schema}.t.id"), "LIST"),
        (("--hot-period", "2 months", "--sub-partition-source", f"{schema}.t.nosuch"), "nosuch"),
        (("--hot-period", "2 monts"), "2 monts"),
        (("--hot-period", "-2 months"), "positive"),
        (("--retention-period", "0"), "positive"),
        (("--id-epoch", "yesterdy"), "yesterdy"),
        (("--part-mode", "id"), "needs an id scheme"),
        (("--part-mode", "time", "--id-scheme", "uuidv7"), "takes no id scheme"),
        (("--premake", "1001"), "1000"),
        (("--premake", "-1"), "1000"),
    ]:
        assert word in register(archiver, name, *options, code=2).stderr
    db.execute(f"CREATE TABLE {schema}.plain (id int); CREATE TABLE {schema}.h (id int) PARTITION BY HASH (id)")
    assert "not a partitioned table" in register(archiver, f"{schema}.plain", code=1).stderr
    assert "RANGE" in register(archiver, f"{schema}.h", code=1).stderr
    assert "does not exist" in register(archiver, f"{schema}.nosuch", code=2).stderr
    register(archiver, name)
    assert "already" in register(archiver, name, code=2).stderr
    assert "monts" in archiver.call("set", "--table", name, "--hot-period", "2 monts", code=2).stderr
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="between 0 and 1000"):
        db.execute("UPDATE coldfront.partition_config SET premake = 2000 WHERE schema_name = %s", [schema])
    assert "noon" in archiver.call("restore", "--table", name, "--from", "noon", code=2).stderr
    other = make(db, schema, "T", [-3], rows=3)
    assert "only in case" in register(archiver, other, code=1).stderr


@pytest.mark.slow
def test_what_depends_on_the_table_comes_along(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], "id bigint NOT NULL, ts timestamptz NOT NULL, v text DEFAULT 'none', d float8, n numeric(12,3), s serial", rows=20)
    role = f"{schema}_reader"
    db.execute(f"CREATE ROLE {role}; GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT SELECT (id), UPDATE (v) ON {name} TO {role}")
    db.execute(f"CREATE ROLE {role}_owner; GRANT CREATE ON SCHEMA {schema} TO {role}_owner; ALTER TABLE {name} OWNER TO {role}_owner")
    db.execute(f"COMMENT ON TABLE {name} IS 'all of it'; COMMENT ON COLUMN {name}.v IS 'a word'")
    db.execute(f"CREATE VIEW {schema}.counts WITH (security_barrier) AS SELECT count(*) AS n, max(ts) AS m FROM {name}")
    db.execute(f"CREATE FUNCTION {schema}.total() RETURNS bigint STABLE BEGIN ATOMIC SELECT count(*) FROM {name}; END")
    before = db.execute(f"SELECT * FROM {schema}.counts").fetchone()
    register(archiver, name)
    archiver.run(name)
    assert db.execute(f"SELECT * FROM {schema}.counts").fetchone() == before
    assert db.execute(f"SELECT {schema}.total()").fetchone() == (40,)
    assert db.execute("SELECT reloptions FROM pg_class WHERE oid = %s::regclass", [f"{schema}.counts"]).fetchone()[0]
    oid = db.execute("SELECT %s::regclass::oid", [name]).fetchone()[0]
    assert db.execute("SELECT obj_description(%s, 'pg_class'), col_description(%s, 3)", [oid, oid]).fetchone() == ("all of it", "a word")
    assert db.execute("SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = %s", [oid]).fetchone() == (f"{role}_owner",)
    db.execute(f"SET ROLE {role}")
    assert db.execute(f"SELECT count(id) FROM {name}").fetchone() == (40,)
    fails(db, f"SELECT n FROM {name}", "42501")
    db.execute("RESET ROLE")
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (1000, now())")
    assert db.execute(f"SELECT v, s FROM {name} WHERE id = 1000").fetchone() == ("none", 41)


@pytest.mark.slow
def test_generated_and_identity_columns(db, schema, archiver):
    loud = f"CREATE OR REPLACE FUNCTION {schema}.loud(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT upper($1) || '{{}}' $$"
    db.execute(loud.format(""))
    columns = f"id bigint GENERATED ALWAYS AS IDENTITY, ts timestamptz NOT NULL, v text, d float8, n numeric(12,3), g text GENERATED ALWAYS AS ({schema}.loud(v)) STORED"
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {name} ({columns}, CHECK (n > -1)) PARTITION BY RANGE (ts)")
    db.execute(f"CREATE TABLE {schema}.p PARTITION OF {name} FOR VALUES FROM ('{bound(db, -3)}') TO ('{bound(db, -2)}')")
    db.execute(f"INSERT INTO {name} (ts, v, n) SELECT {month(-3)}, 'v' || i, i FROM generate_series(1, 30) AS i")
    sql = f"SELECT id, g, n FROM {name} ORDER BY id"
    before = db.execute(sql).fetchall()
    register(archiver, name)
    archiver.run(name)
    assert db.execute(sql).fetchall() == before
    db.execute(f"INSERT INTO {name} (ts, v, n) VALUES (now(), 'new', 1)")
    assert db.execute(f"SELECT id, g FROM {name} WHERE v = 'new'").fetchone() == (31, "NEW")
    db.execute(loud.format("!"))
    archiver.call("restore", "--table", name, "--from", bound(db, -3))
    assert db.execute(sql).fetchall() == [*before, (31, "NEW", 1)]


@pytest.mark.slow
def test_keys_of_other_types_and_odd_bounds(db, stack, schema, tmp_path):
    archiver = Archiver(stack, tmp_path, "-c%20quote_all_identifiers%3Don")
    for key in ("timestamp", "date"):
        name = f"{schema}.t_{key}"
        db.execute(f"CREATE TABLE {name} (id bigint, ts {key} NOT NULL, v text, d float8, n numeric(12,3)) PARTITION BY RANGE (ts)")
        db.execute(f"CREATE TABLE {name}_old PARTITION OF {name} FOR VALUES FROM (MINVALUE) TO ('0044-03-15 BC')")
        db.execute(f"CREATE TABLE {name}_1 PARTITION OF {name} FOR VALUES FROM ('0044-03-15 BC') TO ('{bound(db, -2)}')")
        db.execute(f"CREATE TABLE {name}_9 PARTITION OF {name} FOR VALUES FROM ('{bound(db, 5)}') TO ('infinity')")
        fill(db, name, -3, 40)
        before = content(db, name)
        register(archiver, name)
        archiver.run(name)
        assert content(db, name) == before
        assert cutoff(db, schema, f"t_{key}").startswith(bound(db, -2))


@pytest.mark.slow
def test_rows_that_iceberg_cannot_hold_stay_and_are_named(db, schema, archiver):
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {name} ({COLUMNS}) PARTITION BY RANGE (ts)")
    db.execute(f"CREATE TABLE {name}_old PARTITION OF {name} FOR VALUES FROM (MINVALUE) TO ('{bound(db, -2)}')")
    db.execute(f"INSERT INTO {name} VALUES (1, '-infinity', 'always'), (2, '2020-01-01', 'once')")
    good = make(db, schema, "good", [-3], rows=10)
    register(archiver, name)
    register(archiver, good)
    done = archiver.call("run", code=None)
    assert done.returncode == 1 and "infinite" in done.stderr and '"ts"' in done.stderr, done.stderr
    assert [row[0] for row in db.execute(f"SELECT id FROM {name} ORDER BY id").fetchall()] == [1, 2]
    assert cutoff(db, schema, "good").startswith(bound(db, -2)), "the other table had its turn"
    status = "SELECT trouble FROM coldfront.archive_status() WHERE schema_name = %s ORDER BY table_name DESC"
    (trouble,), (none,) = db.execute(status, [schema]).fetchall()
    assert "infinite" in trouble and trouble in archiver.call("status").stdout and none is None
    db.execute(f"DELETE FROM {schema}._t WHERE id = 1")
    archiver.run(name)
    assert [row[0] for row in db.execute(f"SELECT id FROM {name}").fetchall()] == [2]
    assert db.execute(status, [schema]).fetchall() == [(None,), (None,)]


@pytest.mark.slow
def test_changes_during_an_export_are_replayed(db, schema, archiver):
    """Rows without a key, equal rows, rows that move in and out, NULLs, a TRUNCATE."""
    name = make(db, schema, "t", [-3, -2, 0], rows=300)
    hot = f"{schema}._t"
    register(archiver, name)
    for point in ("exported", "verified", "locked"):
        register_again = content(db, name)
        assert register_again
        paused = archiver.pause_at(point, "run", "--table", name)
        if point != "locked":
            db.execute(f"INSERT INTO {hot} SELECT * FROM {hot} WHERE id < 20 AND ts < {month(-1)}")
            db.execute(f"DELETE FROM {hot} WHERE ctid IN (SELECT ctid FROM {hot} WHERE id < 10 LIMIT 5)")
            db.execute(f"UPDATE {hot} SET d = NULL, v = 'changed' WHERE id BETWEEN 30 AND 50")
            db.execute(f"UPDATE {hot} SET ts = ts + ({month(0)} - {month(-3)}) WHERE id = 60 AND ts < {month(-1)}")
        before = content(db, name) if point != "locked" else None
        paused.kill()
        if before is not None:
            assert content(db, name) == before
    before = content(db, name)
    archiver.run(name)
    assert content(db, name) == before
    assert left_overs(db, schema) == []


@pytest.mark.slow
def test_a_partition_is_written_during_an_export_whatever_its_columns_are_called(db, schema, archiver):
    """Words that only PL/pgSQL keeps for itself, words of SQL, quotes and dollars."""
    words = ["coldfront sign", "coldfront net", "c1", "generate_series", "filename", "begin", "by", "declare", "execute", "foreach", "if", "loop", "strict", "while", "old", "new", "select", "Case", "a b", 'q"uote', "$body$", "$f$", "d.ot", "%1$s", "back\\slash", "x" * 63]
    quoted = ['"' + word.replace('"', '""') + '"' for word in words]
    name = make(db, schema, "t", [-3, 0], f"{COLUMNS}, {' int, '.join(quoted)} int", rows=100)
    whole = f"SELECT id, ts, v, n, {', '.join(quoted)} FROM {name} ORDER BY id, ts".replace("%", "%%")
    register(archiver, name)
    paused = archiver.pause_at("exported", "run", "--table", name)
    hot = f"{schema}._t"
    for column in quoted:
        assert db.execute(f"UPDATE {hot} SET {column} = id WHERE id % 7 = 3".replace("%", "%%"), []).rowcount == 28
    db.execute(f"DELETE FROM {hot} WHERE id = 4")
    db.execute(f"INSERT INTO {hot} (id, ts, {', '.join(quoted)}) SELECT 1000, {month(-3)}, {', '.join('5' for _ in quoted)}")
    paused.kill()
    before = db.execute(whole, []).fetchall()
    archiver.run(name)
    assert db.execute(whole, []).fetchall() == before and left_overs(db, schema) == []


@contextmanager
def held_before_its_commit(db, stack, schema, archiver, name):
    """A pass over an already tiered table that has taken its snapshot and waits for the claim, which goes in the end."""
    register(archiver, name, "--hot-period", "3 months")
    archiver.run(name)
    archiver.call("set", "--table", name, "--hot-period", "1 month")
    with stack.connect() as holder:
        holder.execute("BEGIN")
        holder.execute(CLAIM, [schema])
        run = subprocess.Popen(archiver.command("run", "--table", name), stderr=subprocess.PIPE, text=True, env=archiver.environment())
        wait_until("the export to wait for the claim", lambda: waiting_for_claims(db), 60)
        yield run
        holder.execute("ROLLBACK")


CLAIM = "SELECT coldfront._claim_iceberg_external(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = %s AND table_name = 't'"


def waiting_for_claims(db) -> int:
    return db.execute("SELECT count(*) FROM pg_locks WHERE locktype IN ('advisory', 'virtualxid') AND NOT granted").fetchone()[0]


@pytest.mark.slow
def test_changes_after_the_snapshot_of_an_export_are_replayed(db, stack, schema, archiver):
    """What the lake stores in another form than the heap has to be found again: zeros, padding, JSON."""
    columns = f"{COLUMNS}, c char(5) DEFAULT 'c', j jsonb DEFAULT '{{\"b\":[1.0],\"a\":null}}', f real DEFAULT '-0'"
    name = make(db, schema, "t", [-4, -3, 0], columns, rows=100)
    whole = f"SELECT id, ts, v, d::text, n, c, j, f FROM {name} ORDER BY 1, 2"
    with held_before_its_commit(db, stack, schema, archiver, name) as run:
        month_3 = f"ts < {month(-2)} AND ts >= {month(-3)}"
        assert db.execute(f"DELETE FROM {schema}._t WHERE id BETWEEN 10 AND 19 AND {month_3}").rowcount == 10
        assert db.execute(f"UPDATE {schema}._t SET v = 'changed' WHERE id BETWEEN 20 AND 29 AND {month_3}").rowcount == 10
        db.execute(f"INSERT INTO {schema}._t (id, ts, c, j, f) VALUES (1000, {month(-3)}, '', 'null', '-0')")
        before = db.execute(whole).fetchall()
    said = run.communicate(timeout=120)[1]
    assert run.returncode == 0 and '"changes":31' in said, said
    assert db.execute(whole).fetchall() == before and left_overs(db, schema) == []


@pytest.mark.slow
def test_many_deletes_during_an_export_find_their_rows(db, stack, schema, archiver):
    """More keys than are named one by one, with rows between them, and of equal rows only some."""
    name = make(db, schema, "t", [-4, -3, 0], rows=2500)
    month_3 = f"ts < {month(-2)} AND ts >= {month(-3)}"
    db.execute(f"INSERT INTO {name} SELECT * FROM {name} WHERE {month_3} AND id <= 100")
    with held_before_its_commit(db, stack, schema, archiver, name) as run:
        assert db.execute(f"DELETE FROM {schema}._t WHERE id % 2 = 0 AND id > 100 AND {month_3}").rowcount == 1200
        assert db.execute(f"DELETE FROM {schema}._t WHERE ctid IN (SELECT min(ctid) FROM {schema}._t WHERE id <= 100 AND {month_3} GROUP BY id)").rowcount
        before = content(db, name)
    said = run.communicate(timeout=120)[1]
    assert run.returncode == 0 and "exporting again" not in said, said
    assert content(db, name) == before and left_overs(db, schema) == []


@pytest.mark.slow
def test_a_transaction_that_keeps_a_claim_holds_up_its_table_only(db, stack, schema, archiver):
    name, other = (make(db, schema, table, [-4, -3, 0], rows=20) for table in "tu")
    register(archiver, name, "--hot-period", "3 months")
    archiver.run(name)
    archiver.call("set", "--table", name, "--hot-period", "1 month")
    register(archiver, other)
    with stack.connect(autocommit=False) as idle:
        idle.execute(CLAIM, [schema])
        said = archiver.call("run", code=1, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1").stderr
    assert "idle in pg_stat_activity" in said and "exporting again" not in said, said
    assert cutoff(db, schema, "u").startswith(bound(db, -2)) and not cutoff(db, schema, "t").startswith(bound(db, -2))
    archiver.run(name)


@pytest.mark.slow
def test_what_a_killed_archiver_waits_for_in_the_server_ends(db, stack, schema, archiver):
    name = make(db, schema, "t", [-4, -3], rows=10)
    with held_before_its_commit(db, stack, schema, archiver, name) as run:
        run.kill()
        run.communicate()
        wait_until("its session to end", lambda: not waiting_for_claims(db), 30)
    archiver.run(name)
    assert len(content(db, name)) == 20


@pytest.mark.slow
def test_a_truncate_during_an_export(db, schema, archiver):
    name = make(db, schema, "t", [-3], rows=300)
    register(archiver, name)
    paused = archiver.pause_at("exported", "run", "--table", name)
    db.execute(f"TRUNCATE {schema}.p99_t")
    paused.kill()
    archiver.run(name)
    assert content(db, name) == []


@pytest.mark.slow
def test_two_archivers_do_no_harm(db, schema, archiver):
    name = make(db, schema, "t", [-3], rows=50)
    before = content(db, name)
    register(archiver, name)
    paused = archiver.pause_at("exported", "run", "--table", name)
    done = archiver.run(name)
    assert "another archiver works on it" in done.stderr
    paused.kill()
    archiver.run(name)
    assert content(db, name) == before


@pytest.mark.parametrize("expiration", ["drop", "detach"])
def test_partitions_only_with_no_engine_and_no_catalog(db, stack, schema, tmp_path, expiration):
    nothing = "-c%20coldfront.lakekeeper_endpoint=%20-c%20coldfront.warehouse="
    archiver = Archiver(stack, tmp_path, nothing)
    name = make(db, schema, "t", [-5, -4, -1], rows=5)
    register(archiver, name, "--retention-period", "2 months", "--premake", "2", "--expiration", expiration)
    archiver.run(name)
    left = db.execute("SELECT relname FROM pg_class WHERE relname IN ('p99_t', 'p98_t') AND relnamespace = %s::regnamespace", [schema]).fetchall()
    assert len(left) == (2 if expiration == "detach" else 0)
    assert len(partitions(db, name)) == 4, "last month, this one, two ahead"
    assert len(content(db, name)) == 5


def test_premake_goes_by_range_and_heals(db, schema, archiver):
    name = make(db, schema, "t", [-1], rows=0)
    # Takes a name that premake would use, and half of the present month.
    half = f"({month(0)} + interval '10 days')"
    taken = db.execute(f"SELECT 't_p' || to_char({month(0)}, 'YYYYMM')").fetchone()[0]
    low, high = db.execute(f"SELECT {month(0)}::text, {half}::text").fetchone()
    db.execute(f"CREATE TABLE {schema}.{taken} (id int)")
    db.execute(f"CREATE TABLE {schema}.first_days PARTITION OF {name} FOR VALUES FROM ('{low}') TO ('{high}')")
    register(archiver, name, "--premake", "3")
    archiver.run(name)
    assert len(partitions(db, name)) == 2 + 1 + 3
    db.execute(f"INSERT INTO {name} (id, ts) SELECT 1, {month(0)} + i * interval '1 day' FROM generate_series(0, 100) AS i")
    assert "made" not in archiver.run(name).stderr


@pytest.mark.slow
@pytest.mark.parametrize("period, unit", [("weekly", "week"), ("daily", "day"), ("hourly", "hour")])
def test_other_periods(db, schema, archiver, period, unit):
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {name} ({COLUMNS}) PARTITION BY RANGE (ts)")
    register(archiver, name, "--period", period, "--hot-period", f"2 {unit}s", "--premake", "2")
    for back in (4, 3, 2):
        begin = f"date_trunc('{unit}', now()) - {back} * interval '1 {unit}'"
        low, high = db.execute(f"SELECT ({begin})::text, ({begin} + interval '1 {unit}')::text").fetchone()
        db.execute(f"CREATE TABLE {schema}.b{back} PARTITION OF {name} FOR VALUES FROM ('{low}') TO ('{high}')")
        db.execute(f"INSERT INTO {name} SELECT i, {begin} + i * interval '1 second', 'x' FROM generate_series(1, 20) AS i")
    before = content(db, name)
    archiver.run(name)
    assert content(db, name) == before
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone()[0] in (0, 20)
    assert len(partitions(db, f"{schema}._t")) in (3, 4)


@pytest.mark.slow
@pytest.mark.parametrize("scheme, kind", [("snowflake", "bigint"), ("uuidv7", "uuid")])
def test_time_ordered_ids(db, schema, archiver, scheme, kind):
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {name} (id {kind} PRIMARY KEY, v text) PARTITION BY RANGE (id)")
    key = f"coldfront._time_to_key({{}}, '{kind}', '2023-01-01 00:00:00+00')"
    for back in (3, 2, 0):
        low, high = (db.execute(f"SELECT {key.format(month(-back + add) + '::timestamptz')}").fetchone()[0] for add in (0, 1))
        db.execute(f"CREATE TABLE {schema}.p{back} PARTITION OF {name} FOR VALUES FROM ('{low}') TO ('{high}')")
        stamp = f"({month(-back)} + i * interval '1 hour')::timestamptz"
        db.execute(f"INSERT INTO {name} SELECT {key.format(stamp)}::{kind}, 'v' || i FROM generate_series(1, 100) AS i")
    before = db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall()
    assert "scheme" in register(archiver, name, "--hot-period", "1 month", code=2).stderr
    register(archiver, name, "--hot-period", "1 month", "--id-scheme", scheme, "--premake", "1")
    archiver.run(name)
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == before
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone() == (100,)
    shown = next(line for line in archiver.call("status").stdout.splitlines() if schema in line)
    assert cutoff(db, schema, "t") in shown, shown
    archiver.call("restore", "--table", name, "--from", "2022-11-01")  # before there were ids
    assert db.execute(f"SELECT * FROM {name} ORDER BY id").fetchall() == before
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone() == (300,)
    archiver.run(name)
    db.execute(f"INSERT INTO {schema}._t SELECT {key.format('now()')}::{kind}, 'now'")


@pytest.mark.slow
def test_a_two_level_tree(db, schema, archiver):
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {schema}.regions (code text); INSERT INTO {schema}.regions VALUES ('eu'), ('us'), ('a, b')")
    db.execute(f"CREATE TABLE {name} (region text NOT NULL, {COLUMNS}) PARTITION BY LIST (region)")
    db.execute(f"CREATE SCHEMA {schema}_eu; CREATE TABLE {schema}_eu.eu PARTITION OF {name} FOR VALUES IN ('eu') PARTITION BY RANGE (ts)")
    db.execute(f"CREATE TABLE {schema}.us PARTITION OF {name} FOR VALUES IN ('us') PARTITION BY RANGE (ts)")
    # One value in months, the other with a partition of two months: the cutoff passes where both have a bound.
    for child, low, high in [("eu", -4, -3), ("eu", -3, -2), ("eu", -2, -1), ("us", -4, -2), ("us", -2, 0)]:
        parent = f"{schema}_eu.eu" if child == "eu" else f"{schema}.us"
        db.execute(f"CREATE TABLE {schema}.{child}{-low} PARTITION OF {parent} FOR VALUES FROM ('{bound(db, low)}') TO ('{bound(db, high)}')")
        db.execute(f"INSERT INTO {name} SELECT '{child}', i, {month(low)} + i * interval '1 hour', 'x' FROM generate_series(1, 50) AS i")
    sql = f"SELECT * FROM {name} ORDER BY region, ts"
    before = db.execute(sql).fetchall()
    register(archiver, name, "--hot-period", "1 month", "--premake", "1", "--sub-partition-source", f"{schema}.regions.code")
    archiver.run(name)
    assert db.execute(sql).fetchall() == before
    assert cutoff(db, schema, "t").startswith(bound(db, -2))
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone() == (100,)
    for region in ("eu", "nowhere"):
        fails(db, f"INSERT INTO {name} (region, id, ts) VALUES ('{region}', 1, '2099-01-01')", "23514")
    db.execute(f"INSERT INTO {schema}._t (region, id, ts) VALUES ('a, b', 1, now())")
    db.execute(f"CREATE TABLE {schema}_eu.eu_p{bound(db, -3)[:7].replace('-', '')} ()")  # the name is taken
    archiver.call("restore", "--table", name, "--from", bound(db, -3))
    assert db.execute(f"SELECT * FROM {name} WHERE region <> 'a, b' ORDER BY region, ts").fetchall() == before
    assert cutoff(db, schema, "t").startswith(bound(db, -3))


@pytest.mark.slow
def test_a_lifecycle_goes_with_its_table(db, schema, archiver):
    """A table that is not tiered yet may be dropped, alone or with others; one whose drop is undone keeps its lifecycle."""
    for table in ("t", "u"):
        register(archiver, make(db, schema, table, [-3, 0], rows=5))
    known = "SELECT table_name FROM coldfront.partition_config WHERE schema_name = %s ORDER BY 1"
    db.execute(f"BEGIN; DROP TABLE {schema}.t, {schema}.u; ROLLBACK")
    assert db.execute(known, [schema]).fetchall() == [("t",), ("u",)]
    db.execute(f"DROP TABLE {schema}.p99_t")  # a partition
    assert db.execute(known, [schema]).fetchall() == [("t",), ("u",)]
    db.execute(f"DROP TABLE {schema}.t CASCADE")
    assert db.execute(known, [schema]).fetchall() == [("u",)]
    archiver.run(f"{schema}.u")
    fails(db, f"DROP TABLE {schema}._u CASCADE", "0A000")
    assert db.execute(known, [schema]).fetchall() == [("u",)]


@pytest.mark.slow
def test_retention_deletes_cold_rows(db, schema, archiver):
    name = make(db, schema, "t", [-6, -5, -3, -2, 0], rows=20)
    register(archiver, name, "--hot-period", "1 month")
    archiver.run(name)
    assert len(content(db, name)) == 100
    archiver.call("set", "--table", name, "--retention-period", "4 months")
    archiver.run(name)
    assert len(content(db, name)) == 60
    assert db.execute(f"SELECT min(ts) >= {month(-4)} FROM {name}").fetchone() == (True,)


@pytest.mark.slow
@pytest.mark.parametrize("what, meanwhile", [("run", "none"), ("_expire_cold", "none"), ("run", "taken over")])
def test_what_changes_while_expiry_waits_for_a_writer(db, stack, schema, archiver, what, meanwhile):
    """What holds after the wait decides whether anything is deleted."""
    name = make(db, schema, "t", [-6, -5, -3, 0], rows=20)
    register(archiver, name)
    archiver.run(name)
    before = content(db, name)
    archiver.call("set", "--table", name, "--retention-period", "4 months")
    with stack.connect(autocommit=False) as writer:
        writer.execute(CLAIM, [schema])
        command = archiver.command("run", "--table", name)
        if what != "run":
            command = [str(PG_HOME / "bin" / "psql"), "-X", archiver.dsn, "-c", f"SELECT coldfront.{what}('{schema}', 't')"]
        going = subprocess.Popen(command, env=archiver.environment(), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        wait_until("it to wait for the claim", lambda: waiting_for_claims(db), 60)
        if meanwhile == "none":
            archiver.call("set", "--table", name, "--retention-period", "none")
        else:
            alter = "SELECT coldfront._exec_iceberg_with_claim(iceberg_table, format('ALTER TABLE %%s SET (''coldfront.owner'' = ''x'')', iceberg_table)) FROM coldfront.tiered_views WHERE schema_name = %s"
            writer.execute(alter, [schema])
        writer.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == (meanwhile != "none") and ("belongs to another database" in said) == (meanwhile != "none"), said
    assert content(db, name) == before
    archiver.call("take-over", "--table", name)


@pytest.mark.slow
def test_restore_of_a_single_old_row(db, schema, archiver):
    """The decades after it are one partition, which takes rows and is archived like others."""
    name = make(db, schema, "t", [-3, 0], rows=20)
    db.execute(f"CREATE TABLE {schema}.old PARTITION OF {name} FOR VALUES FROM (MINVALUE) TO ('{bound(db, -3)}')")
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (1000, '1970-01-15')")
    before = content(db, name)
    register(archiver, name)
    archiver.run(name)
    had = len(partitions(db, f"{schema}._t"))
    db.execute("UPDATE coldfront.archive_watermark SET archived_partitions = NULL WHERE schema_name = %s", [schema])
    archiver.call("restore", "--table", name, "--from=-infinity")
    assert content(db, name) == before and len(partitions(db, f"{schema}._t")) == had + 3
    db.execute(f"INSERT INTO {schema}._t (id, ts) VALUES (1001, '1990-01-01'), (1002, '1970-01-31 23:59'), (1003, '1970-02-01')")
    before = content(db, name)
    archiver.run(name)
    assert content(db, name) == before and len(partitions(db, f"{schema}._t")) == had


@pytest.mark.slow
def test_restore(db, schema, archiver):
    name = make(db, schema, "t", [-5, -4, -3, 0], rows=50)
    before = content(db, name)
    register(archiver, name)
    assert "has not been archived yet" in archiver.call("restore", "--table", name, "--from=-infinity", code=2).stderr
    archiver.run(name)
    early = archiver.call("restore", "--table", name, "--from", bound(db, -4), "--to", bound(db, -3), code=2)
    assert "no gap" in early.stderr and bound(db, -2) in early.stderr
    assert "archives them again" in archiver.call("restore", "--table", name, "--from", bound(db, -4)).stdout
    assert content(db, name) == before
    assert cutoff(db, schema, "t").startswith(bound(db, -4))
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone() == (150,)
    foreign = db.execute("SELECT foreign_table FROM coldfront.tiered_views WHERE schema_name = %s", [schema]).fetchone()[0]
    assert db.execute(f'SELECT count(*) FROM coldfront_cold."{foreign}"').fetchone() == (50,)
    archiver.run(name)
    assert content(db, name) == before
    assert cutoff(db, schema, "t").startswith(bound(db, -2))
    # Periods before the first row get no partitions, and what is written there stays cold.
    archiver.call("set", "--table", name, "--enabled", "false")
    assert "archives them again" not in archiver.call("restore", "--table", name, "--from=-infinity").stdout
    assert cutoff(db, schema, "t").startswith(bound(db, -5))
    fill(db, name, -7, 1)
    assert len(content(db, name)) == len(before) + 1
    nothing = archiver.call("restore", "--table", name, "--from", bound(db, -6), code=2)
    assert f"{name.replace(chr(34), '')} has no cold rows from {bound(db, -6)}" in nothing.stderr


@pytest.mark.slow
@pytest.mark.postgres(17, "transaction_timeout", cases=["transaction_timeout"])
@pytest.mark.parametrize("timeout", ["statement_timeout", "transaction_timeout"])
def test_timeouts_of_applications_do_not_end_a_restore(db, stack, schema, tmp_path, timeout):
    archiver = Archiver(stack, tmp_path, f"-c%20{timeout}%3D700")
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    archiver.run(name)
    with stack.connect(autocommit=False) as reader:
        reader.execute(f"SELECT count(*) FROM {name}")
        going = subprocess.Popen(archiver.command("restore", "--table", name, "--from", bound(db, -3)), env=archiver.environment(), stderr=subprocess.PIPE, text=True)
        late = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'coldfront-archiver' AND query ~ '_restore' AND clock_timestamp() - xact_start > '1 s')"
        wait_until("it to take longer", lambda: going.poll() is not None or db.execute(late).fetchone()[0])
    said = going.communicate(timeout=60)[1]
    assert going.returncode == 0, said


@pytest.mark.slow
def test_a_restored_dump(private_stack, tmp_path):
    """Taken while a range is archived, restored by several sessions, with a table that could not be registered any more."""
    archiver, pg = Archiver(private_stack, tmp_path), private_stack.pg
    where, file = ["-h", "127.0.0.1", "-p", str(pg.port), "-U", pg.user], str(private_stack.run_dir / "dump")
    configured = "SELECT c::text FROM coldfront.partition_config AS c UNION ALL SELECT w::text FROM coldfront.archive_watermark AS w UNION ALL SELECT m::text FROM coldfront.maintenance_config AS m ORDER BY 1"
    with private_stack.connect() as db:
        db.execute("CREATE SCHEMA s")
        name, logs = make(db, "s", "events", [-4, -3, 0], rows=20), make(db, "s", "logs", [-1, 0], rows=0)
        register(archiver, name, "--hot-period", "3 months")
        register(archiver, logs, "--retention-period", "1 year")
        archiver.run(name)
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, sort_by) VALUES ('s', 'events', '{id}')")
        db.execute("CREATE TABLE s.rest PARTITION OF s.logs DEFAULT")
        archiver.call("set", "--table", name, "--hot-period", "1 month")
        paused = archiver.pause_at("replayed", "run", "--table", name)
        pg.tool("pg_dump", *where, "-Fc", "-f", file, f"dbname={pg.dbname} options=-ccoldfront.dump_cold_rows=off")
        paused.kill()
        db.execute("CREATE DATABASE copy")
        pg.tool("pg_restore", *where, "--exit-on-error", "-j", "4", "-d", "copy", file)
        expected = db.execute(configured).fetchall()
    private_stack.install_extension(dbname="copy")
    with private_stack.connect(dbname="copy") as db:
        assert len(expected) == 4 and db.execute(configured).fetchall() == expected
        archiver.dsn = archiver.dsn.removesuffix(pg.dbname) + "copy"
        archiver.call("take-over", "--table", name)
        db.execute("ALTER TABLE s.events RENAME COLUMN n TO m")
        assert db.execute("UPDATE s.events SET m = 1 WHERE id = 1").rowcount == 3
        archiver.run(name)
        assert cutoff(db, "s", "events").startswith(bound(db, -2)) and left_overs(db, "s") == []


@pytest.mark.slow
def test_a_copy_of_the_database_leaves_the_lake_alone(private_stack, tmp_path):
    """What the original archives after the copy was made stands beyond the copy's cutoff."""
    archiver, copy, dbname = Archiver(private_stack, tmp_path), Archiver(private_stack, tmp_path), private_stack.pg.dbname
    copy.dsn = copy.dsn.removesuffix(dbname) + "copy"
    foreign, drop = "belongs to another database", "SELECT coldfront.drop_iceberg_table('s', 'events', {})"
    with private_stack.connect() as db:
        db.execute("CREATE SCHEMA s")
        name = make(db, "s", "events", [-4, -3, -2, 0], rows=20)
        register(archiver, name, "--hot-period", "3 months")
        archiver.run(name)
    with private_stack.connect(dbname="postgres") as admin:
        admin.execute(f"CREATE DATABASE copy TEMPLATE {dbname}")
    with private_stack.connect() as db, private_stack.connect(dbname="copy") as other:
        assert foreign in copy.run(name, code=1).stderr
        # Away from the original it is known as a copy when that one has archived.
        other.execute("UPDATE coldfront.lake_token SET noted_by = 'another cluster'")
        archiver.call("set", "--table", name, "--hot-period", "1 month")
        archiver.run(name)
        expected = content(db, name)
        assert foreign in copy.run(name, code=1).stderr
        assert foreign in copy.call("restore", "--table", name, "--from=-infinity", code=1).stderr
        assert foreign in fails(other, drop.format(True), "55000").diag.message_primary
        assert content(db, name) == expected and len(expected) == 80

        copy.call("take-over", "--table", name, "--keep", "lake")
        copy.run(name)
        assert content(other, name) == expected
        assert foreign in archiver.run(name, code=1).stderr
        db.execute(drop.format(False))
        assert content(other, name) == expected


@pytest.mark.slow
def test_an_empty_table_of_somebody_else_is_no_left_over(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    db.execute(f"CREATE TABLE {schema}._t ()")
    register(archiver, name)
    assert "is taken" in archiver.run(name, code=1).stderr
    db.execute(f"DROP TABLE {schema}._t")
    db.execute("SELECT duckdb.raw_query(%s)", [f"CREATE TABLE ice.{schema}.t (i int)"])
    for _ in range(2):
        assert "the lake already has a table" in archiver.run(name, code=1).stderr
    db.execute("SELECT duckdb.raw_query(%s)", [f"DROP TABLE ice.{schema}.t"])
    archiver.run(name)
    assert len(content(db, name)) == 40


@pytest.mark.slow
def test_rows_where_nobody_reads_them_are_kept_and_told(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    paused = archiver.pause_at("cut_over", "run", "--table", name)
    db.execute(f"INSERT INTO {schema}.p99_t (id, ts) VALUES (777, {month(-3)})")
    paused.kill()
    assert len(content(db, name)) == 40
    done = archiver.run(name, code=1)
    assert "p99_t" in done.stderr and "kept" in done.stderr
    assert db.execute(f"SELECT count(*) FROM {schema}.p99_t").fetchone() == (21,)
    capture = re.search(r"coldfront_archive\.capture_\d+", done.stderr).group(0)
    db.execute(f"DELETE FROM {capture}")
    assert "differ from its cold rows" in archiver.run(name, code=1).stderr
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (777, {month(-3)})")
    archiver.run(name)
    assert db.execute(f"SELECT to_regclass('{schema}.p99_t')").fetchone() == (None,)


@pytest.mark.slow
def test_detached_partitions_that_somebody_dropped_are_forgotten(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    archiver.pause_at("cut_over", "run", "--table", name).kill()
    db.execute("UPDATE coldfront.archive_attempt SET snapshot_id = '1' WHERE schema_name = %s", [schema])
    assert "does not know snapshot 1" in archiver.run(name, code=1).stderr
    db.execute(f"DROP TABLE {schema}.p99_t")
    archiver.run(name)
    assert left_overs(db, schema) == []


@pytest.mark.slow
def test_dropping_the_cold_tier_gives_the_name_back(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    db.execute(f"CREATE VIEW {schema}.counts AS SELECT count(*) AS n FROM {name}")
    register(archiver, name)
    archiver.run(name)
    role = f"{schema}_late"
    db.execute(f"CREATE ROLE {role}; GRANT SELECT ON {name} TO {role}; COMMENT ON TABLE {name} IS 'later'")
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 't', true)", [schema])
    assert db.execute("SELECT relkind FROM pg_class WHERE oid = %s::regclass", [name]).fetchone() == ("p",)
    assert db.execute(f"SELECT n FROM {schema}.counts").fetchone() == (20,)
    assert db.execute("SELECT has_table_privilege(%s, %s, 'SELECT'), obj_description(%s::regclass)", [role, name, name]).fetchone() == (True, "later")
    assert db.execute("SELECT count(*) FROM coldfront.archive_watermark WHERE schema_name = %s", [schema]).fetchone() == (0,)
    register(archiver, name)
    archiver.run(name)
    assert db.execute(f"SELECT n FROM {schema}.counts").fetchone() == (20,)


@pytest.mark.slow
def test_the_way_back_to_an_ordinary_table_keeps_every_row(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    before = content(db, name)
    register(archiver, name)
    archiver.run(name)
    archiver.call("set", "--table", name, "--enabled", "false")
    archiver.call("restore", "--table", name, "--from=-infinity")
    db.execute("SELECT coldfront.drop_iceberg_table(%s, 't', false)", [schema])
    assert content(db, name) == before
    assert db.execute("SELECT relkind FROM pg_class WHERE oid = %s::regclass", [name]).fetchone() == ("p",)


@pytest.mark.slow
def test_a_long_reader_delays_the_cutover_and_writers_do_not_queue(db, stack, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    reader = stack.connect(autocommit=False)
    reader.execute(f"SELECT count(*) FROM {name}")
    env = archiver.environment()
    process = subprocess.Popen(archiver.command("run", "--table", name), env=env, stderr=subprocess.PIPE, text=True)
    try:
        process.wait(2)
        raise AssertionError(process.stderr.read())
    except subprocess.TimeoutExpired:
        pass
    db.execute("SET statement_timeout = '1s'")
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (500, now())")
    db.execute(f"SELECT count(*) FROM {name}")
    reader.commit()
    assert process.wait(60) == 0, process.stderr.read()
    assert len(content(db, name)) == 41


def test_the_command_line(db, schema, archiver, tmp_path):
    name = make(db, schema, "t", [-3, 0], rows=5)
    printed = archiver.call("register", "--table", name, "--hot-period", "3 months", "--print-sql").stdout
    assert printed.startswith("INSERT INTO coldfront.partition_config")
    db.execute(printed)
    listed = archiver.call("list").stdout
    assert f"{schema}.t" in listed and "3 mons" in listed
    assert "UPDATE" in archiver.call("set", "--table", name, "--premake", "2", "--print-sql").stdout
    archiver.call("set", "--table", name, "--premake", "2")
    yaml = archiver.call("export").stdout
    assert "premake: 2" in yaml
    assert "ON CONFLICT" in archiver.call("export", "--format", "sql").stdout
    archiver.call("remove", "--table", name)
    file = tmp_path / "lifecycles.yaml"
    file.write_text(yaml)
    assert "INSERT" in archiver.call("import", str(file), "--print-sql").stdout
    archiver.call("import", str(file))
    assert "premake: 2" in archiver.call("export").stdout
    archiver.call("set", "--table", name, "--hot-period", "1 month")
    plan = archiver.call("run", "--table", name, "--dry-run").stdout
    assert "would archive up to " + bound(db, -2) in plan and "would make" in plan
    assert db.execute("SELECT relkind FROM pg_class WHERE oid = %s::regclass", [name]).fetchone() == ("p",)
    printed = archiver.call("run", "--table", name, "--print-sql").stdout
    assert "_attempt_pieces" in printed and "_attempt_verify" in printed
    assert "_restore" in archiver.call("restore", "--table", name, "--from", "2020-01-01", "--print-sql").stdout
    assert "does not exist" in archiver.call("restore", "--table", f"{schema}.nosuch", "--from", "-infinity", code=2).stderr
    assert "1" in archiver.call("status").stdout
    assert "not registered" in archiver.call("remove", "--table", f"{schema}.nosuch", code=2).stderr
    assert "not a table name" in archiver.call("run", "--table", "nodots", code=2).stderr
    nowhere = {"COLDFRONT_ARCHIVER_DSN": "postgres://nobody@127.0.0.1:1/x"}
    assert "cannot connect to database x at 127.0.0.1:1 as nobody" in archiver.call("list", code=3, **nowhere, COLDFRONT_ARCHIVER_LOG="").stderr
    assert "wran" in archiver.call("list", code=2, COLDFRONT_ARCHIVER_LOG="wran").stderr
    assert "is registered already" in archiver.call("register", "--table", name, code=2).stderr
    config = tmp_path / "coldfront.toml"
    for text, wrong in (("[archivr]\n", "archivr"), ("dsn = 'postgres:///x'\n[archiver]\n", "dsn"), ("[archiver]\njobs = 0\n", "jobs")):
        config.write_text(text)
        assert wrong in archiver.call("--config", str(config), "list", code=2).stderr
    config.write_text(f'[archiver]\ndsn = "{archiver.dsn}"\n')
    environment = {key: value for key, value in archiver.environment().items() if key != "COLDFRONT_ARCHIVER_DSN"}
    done = subprocess.run(archiver.command("--config", str(config), "list"), capture_output=True, text=True, env=environment)
    assert f"{schema}.t" in done.stdout
    archiver.call("remove", "--table", name)


@pytest.mark.slow
def test_serve(db, schema, archiver, tmp_path):
    name = make(db, schema, "t", [-3], rows=5)
    for argv, word in [(("--schedule", "never"), "cron"), (("--schedule", "0 0 4 * * 1"), "Mon"), (("--schedule", "* * * * * *", "--time-zone", "Mars"), "time zone"), ((), "schedule")]:
        assert word in archiver.call("serve", *argv, code=2).stderr
    register(archiver, name)
    port = free_port()
    log = open(tmp_path / "serve.log", "w")
    argv = ["--schedule", "* * * * * *", "--time-zone", "Europe/Prague", "--metrics-listen", f"127.0.0.1:{port}", "serve"]
    process = subprocess.Popen(archiver.command(*argv), env=archiver.environment(), stderr=log)
    try:
        wait_until("the table to be archived", lambda: (cutoff(db, schema, "t") or "").startswith(bound(db, -2)), 60)

        def counted() -> bool:
            text = scrape(port)
            wanted = ["rows_total", "bytes_total", "phase_seconds", "lag_seconds", "last_success_timestamp_seconds"]
            counts = f'coldfront_archiver_failures_total{{table="{schema}.t"}} 0\n' in text
            return counts and all(f"coldfront_archiver_{one}" in text and f'table="{schema}.t"' in text for one in wanted)

        wait_until("the metrics", counted, 30)
    finally:
        process.terminate()
    assert process.wait(30) == 0
    lines = [json.loads(line) for line in (tmp_path / "serve.log").read_text().splitlines()]
    assert lines[-1]["fields"]["message"] == "stopping"
    archiver.call("remove", "--table", name)


def test_an_outage_is_told(archiver, tmp_path):
    port = free_port()
    argv = ["--schedule", "* * * * * *", "--metrics-listen", f"127.0.0.1:{port}", "serve"]
    with open(tmp_path / "serve.log", "w") as log:
        env = archiver.environment(COLDFRONT_ARCHIVER_DSN="postgres://nobody@127.0.0.1:1/x")
        process = subprocess.Popen(archiver.command(*argv), env=env, stderr=log)

    def told() -> bool:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz", timeout=5)
        except urllib.error.HTTPError as error:
            return error.code == 503 and b"cannot connect to database x" in error.read()
        return False

    try:
        wait_until("/healthz to tell", told, 30)
        assert re.search(r"^coldfront_archiver_failures_total [1-9]", scrape(port), re.MULTILINE)
    finally:
        process.terminate()
        process.wait(30)


def test_a_role_that_may_not_is_told_what_it_needs(db, schema, archiver):
    name = make(db, schema, "t", [-3], rows=5)
    register(archiver, name)
    db.execute(f"CREATE ROLE {schema}_stranger LOGIN")
    try:
        dsn = archiver.dsn.replace(f"{archiver.stack.pg.user}@", f"{schema}_stranger@")
        for argv in (("set", "--table", name, "--premake", "2"), ("run", "--table", name)):
            refused = archiver.call(*argv, code=1, COLDFRONT_ARCHIVER_DSN=dsn)
            assert "42501" in refused.stderr and "grant_maintenance" in refused.stderr, refused.stderr
    finally:
        db.execute(f"DROP ROLE {schema}_stranger")


# --- what is done to a table while it is tiered


@pytest.mark.slow
def test_a_partition_across_the_cutoff_gets_only_hot_rows(db, schema, archiver):
    name = make(db, schema, "t", [-5, -4], rows=20)
    register(archiver, name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    db.execute(f"CREATE TABLE {schema}.big PARTITION OF {name} FOR VALUES FROM ('{bound(db, -4)}') TO ('{bound(db, -2)}')")
    for table in ("big", "_t"):
        fails(db, f"INSERT INTO {schema}.{table} (id, ts) VALUES (1000, {month(-4)})", "23514")
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (1000, {month(-4)}), (1001, {month(-3)})")
    before = content(db, name)
    archiver.run(name)
    assert content(db, name) == before and len(before) == 42
    assert cutoff(db, schema, "t").startswith(bound(db, -2))


@pytest.mark.slow
def test_a_partition_made_across_the_bound_during_a_pass(db, stack, schema, archiver):
    """Below one value of the LIST key a range ends where, below another, a new partition goes on."""
    name = f"{schema}.t"
    db.execute(f"CREATE TABLE {name} (k text, {COLUMNS}) PARTITION BY LIST (k)")
    for value in "ab":
        db.execute(f"CREATE TABLE {schema}.{value} PARTITION OF {name} FOR VALUES IN ('{value}') PARTITION BY RANGE (ts)")
    db.execute(f"CREATE TABLE {schema}.a1 PARTITION OF {schema}.a FOR VALUES FROM ('{bound(db, -4)}') TO ('{bound(db, -3)}')")
    register(archiver, name)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '10 years' WHERE schema_name = %s", [schema])
    archiver.run(name)
    db.execute(f"INSERT INTO {name} (k, id, ts) VALUES ('a', 1, {month(-4)})")
    db.execute("UPDATE coldfront.partition_config SET hot_period = '1 month' WHERE schema_name = %s", [schema])
    with about_to_cut_over(db, archiver, name) as (other, going):
        other.execute(f"CREATE TABLE {schema}.b1 PARTITION OF {schema}.b FOR VALUES FROM ('{bound(db, -4)}') TO ('{bound(db, -2)}')")
        other.execute(f"INSERT INTO {name} (k, id, ts) VALUES ('b', 2, {month(-4)}), ('b', 3, {month(-3)})")
        other.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 1 and "b1" in said, said
    before = content(db, name)
    assert [row[0] for row in before] == [1, 2, 3]
    archiver.run(name)
    assert content(db, name) == before
    assert cutoff(db, schema, "t").startswith(bound(db, -2))
    assert db.execute(f"SELECT count(*) FROM {schema}._t").fetchone() == (0,)


@pytest.mark.slow
@pytest.mark.parametrize("what", ["constraint of the cold tier", "foreign key", "unique index", "view on a partition"])
def test_what_came_after_the_conversion_stops_archiving_by_name(db, schema, archiver, what):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    archiver.run(name)
    fill(db, name, -1, 0)
    sql, word, undo = {
        "constraint of the cold tier": (f"ALTER TABLE {schema}._t_cold ADD CONSTRAINT own CHECK (id > 0)", "own", f"ALTER TABLE {schema}._t_cold DROP CONSTRAINT own"),
        "foreign key": (
            f"ALTER TABLE {schema}._t ADD PRIMARY KEY (id, ts); CREATE TABLE {schema}.child (id bigint, ts timestamptz,"
            f" CONSTRAINT child_fk FOREIGN KEY (id, ts) REFERENCES {schema}._t)",
            "child_fk",
            f"DROP TABLE {schema}.child",
        ),
        "unique index": (f"CREATE UNIQUE INDEX only_id ON {schema}.p98_t (id)", "only_id", f"DROP INDEX {schema}.only_id"),
        "view on a partition": (f"CREATE VIEW {schema}.one AS SELECT * FROM {schema}.p98_t", "one", f"DROP VIEW {schema}.one"),
    }[what]
    db.execute(sql)
    done = archiver.run(name, code=1)
    assert word in done.stderr, done.stderr
    db.execute(undo)
    archiver.run(name)


ALTERED = {
    "ADD COLUMN extra int": "id, ts, v, d, n, extra",
    "DROP COLUMN d": "id, ts, v, n",
    "ALTER COLUMN small TYPE bigint": "id, ts, v, d, n, small",
    'RENAME COLUMN v TO "New v"': 'id, ts, "New v", d, n',
}


@pytest.mark.slow
@pytest.mark.parametrize("change", ALTERED)
def test_columns_change_while_an_attempt_is_open(db, schema, archiver, change):
    """Whatever the killed archiver left must not fail writers, nor the next pass."""
    name = make(db, schema, "t", [-3, 0], COLUMNS + ", small int", rows=20)
    register(archiver, name)
    archiver.pause_at("exported", "run", "--table", name).kill()
    columns = ALTERED[change]
    db.execute(f"ALTER TABLE {name} {change}")
    (attempt,) = db.execute("SELECT attempt_id FROM coldfront.archive_attempt WHERE schema_name = %s", [schema]).fetchone()
    for verify in (False, True):
        assert "exported again" in fails(db, f"SELECT coldfront._attempt_replay({attempt}, {verify})", "XX001").diag.message_hint
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (1000, {month(-3)}); UPDATE {name} SET n = 7 WHERE id = 3; DELETE FROM {name} WHERE id = 4")
    if change.startswith("ALTER"):
        db.execute(f"UPDATE {name} SET small = 5000000000 WHERE id = 5")
    rows = f"SELECT {columns} FROM {name} ORDER BY 1, 2"
    before = db.execute(rows).fetchall()
    archiver.run(name)
    assert [[str(value or 0) for value in row] for row in db.execute(rows).fetchall()] == [[str(value or 0) for value in row] for row in before]
    assert cutoff(db, schema, "t").startswith(bound(db, -2))
    assert left_overs(db, schema) == []


@pytest.mark.slow
def test_columns_change_under_a_pass(db, stack, schema, archiver):
    """The pass notices, and copies the range again."""
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    archiver.run(name)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '0' WHERE schema_name = %s", [schema])
    db.execute(f"CREATE TABLE {schema}.m1 PARTITION OF {schema}._t FOR VALUES FROM ('{bound(db, -2)}') TO ('{bound(db, -1)}')")
    db.execute(f"INSERT INTO {name} (id, ts) VALUES (2000, {month(-2)})")
    with about_to_cut_over(db, archiver, name) as (other, going):
        other.execute(f"ALTER TABLE {name} ADD COLUMN extra int")
        other.execute(f"UPDATE {name} SET extra = 7 WHERE id IN (3, 2000)")
        other.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 0 and "exporting again" in said, said
    assert db.execute(f"SELECT count(*) FILTER (WHERE extra = 7), count(*) FROM {name}").fetchone() == (3, 41)
    assert cutoff(db, schema, "t").startswith(bound(db, -1))
    assert left_overs(db, schema) == []


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("how", [("remove",), ("set", "--enabled", "false")])
def test_a_lifecycle_that_ends_takes_its_captures_along(db, schema, archiver, how):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    archiver.pause_at("exported", "run", "--table", name).kill()
    archiver.call(how[0], "--table", name, *how[1:])
    assert left_overs(db, schema) == []
    db.execute(f"UPDATE {name} SET v = 'changed' WHERE id = 3")
    assert len(content(db, name)) == 40


@pytest.mark.slow
@pytest.mark.parametrize("how", [("remove",), ("set", "--enabled", "false")])
def test_a_lifecycle_that_ends_stops_its_pass(db, schema, archiver, how):
    name = make(db, schema, "t", [-5, -4, -3, 0], rows=20)
    register(archiver, name, "--hot-period", "4 months")
    archiver.run(name)
    at = cutoff(db, schema, "t")
    archiver.call("set", "--table", name, "--hot-period", "1 month")
    # This keeps the pass from the view, and nobody from the partitions.
    with about_to_cut_over(db, archiver, name, "COMMENT ON TABLE {} IS 'busy'") as (other, going):
        archiver.call(how[0], "--table", name, *how[1:])
        other.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 0 and "left alone" in said, said
    assert cutoff(db, schema, "t") == at and left_overs(db, schema) == []


@pytest.mark.slow
def test_a_lifecycle_follows_the_name_of_a_table_that_is_not_tiered(db, schema, archiver):
    name = make(db, schema, "t", [-3, 0], rows=20)
    register(archiver, name)
    register(archiver, make(db, schema, "only_parts", [0], rows=5), "--premake", "1")
    other = f"{schema}_other"
    db.execute(f"CREATE SCHEMA {other}")
    db.execute(f'ALTER TABLE {name} RENAME TO "New name"; ALTER TABLE {schema}."New name" SET SCHEMA {other}; ALTER SCHEMA {other} RENAME TO {other}2')
    db.execute(f"ALTER TABLE {schema}.only_parts RENAME TO parts")
    assert db.execute("SELECT schema_name, table_name FROM coldfront.partition_config WHERE schema_name LIKE %s ORDER BY 1", [schema + "%"]).fetchall() == [
        (schema, "parts"), (f"{other}2", "New name")
    ]  # fmt: skip
    archiver.run(f'{other}2."New name"')
    assert db.execute(f'SELECT count(*) FROM {other}2."New name"').fetchone() == (40,)
    db.execute("DELETE FROM coldfront.partition_config WHERE schema_name = %s", [f"{other}2"])


@pytest.mark.slow
def test_a_new_table_under_the_name_of_a_renamed_one(db, schema, archiver):
    """The lake's table keeps the name and the rows of the old one: nothing may take it for the new one's."""
    old = make(db, schema, "events", [-3, 0], columns=COLUMNS, rows=20).replace('"', "")
    register(archiver, old)
    archiver.run(old)
    db.execute(f"ALTER TABLE {old} RENAME TO old_events; ALTER TABLE {schema}._events RENAME TO _old_events")
    archiver.run(f"{schema}.old_events")
    # A pass announces a table that it is about to make in the lake, and this one needed none.
    assert db.execute("SELECT count(*) FROM coldfront.lake_token WHERE iceberg_table LIKE %s", [f"%{schema}%"]).fetchone() == (1,)
    db.execute(f"CREATE TABLE {old} (LIKE {schema}.old_events) PARTITION BY RANGE (ts)")
    db.execute(f"ALTER TABLE {old} ALTER COLUMN ts SET NOT NULL")
    register(archiver, old)
    archiver.run(old)
    assert db.execute(f"SELECT count(*) FROM {old}").fetchone() == (0,)
    db.execute(f"SELECT coldfront.drop_iceberg_table('{schema}', 'events', true); DROP TABLE {old}")
    db.execute(f"SELECT coldfront.create_iceberg_table('{schema}', 'events', '[{{\"name\": \"id\", \"type\": \"bigint\"}}]')")
    assert db.execute(f"SELECT count(*) FROM {old}").fetchone() == (0,)
    db.execute(f"DROP TABLE {old}")
    assert db.execute(f"SELECT count(*) FROM {schema}.old_events").fetchone() == (40,)
    db.execute(f"ALTER TABLE {schema}.old_events RENAME TO events")
    archiver.run(old)
    assert db.execute(f"SELECT count(*) FROM {old}").fetchone() == (40,)


@pytest.mark.slow
def test_prepared_statements_before_during_and_after_a_pass(db, stack, schema, archiver):
    """Sessions with generic plans read and write the range all the while: each row once, each change kept."""
    name = make(db, schema, "t", [-4, -3, 0], columns=COLUMNS, rows=50).replace('"', "")
    register(archiver, name)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '10 years' WHERE schema_name = %s", [schema])
    archiver.run(name)
    day = f"({month(-4)} + interval '5 minutes')::timestamptz"
    sessions = [stack.connect() for _ in range(2)]
    try:
        for mode, session in zip(["force_generic_plan", "force_custom_plan"], sessions):
            session.execute(f"SET plan_cache_mode = {mode}")
            session.execute(f"PREPARE total AS SELECT count(*), sum(id), count(DISTINCT (id, ts)) FROM {name}")
            session.execute(f"PREPARE change (timestamptz) AS UPDATE {name} SET n = coalesce(n, 0) + 1 WHERE ts = $1 RETURNING id")
            session.execute(f"PREPARE add (timestamptz) AS INSERT INTO {name} (id, ts, v) VALUES (0, $1, 'added')")
        before, changes = db.execute(f"SELECT n FROM {name} WHERE ts = {day}").fetchone()[0], 0
        rows = 150

        def use() -> None:
            nonlocal changes, rows
            for session in sessions:
                assert session.execute(f"EXECUTE change ({day})").fetchall() == [(5,)]
                changes += 1
                session.execute(f"EXECUTE add ({day} + interval '1 hour' + {rows} * interval '1 second')")
                rows += 1
                assert session.execute("EXECUTE total").fetchone() == (rows, 3 * 1275, rows)

        use()
        db.execute("UPDATE coldfront.partition_config SET hot_period = '1 month' WHERE schema_name = %s", [schema])
        with about_to_cut_over(db, archiver, name) as (other, going):
            for _ in range(3):
                use()
            other.commit()
            use()  # beside the cutover, or after it
            said = going.communicate(timeout=120)[1]
        assert going.returncode == 0, said
        assert partitions(db, f"{schema}._t") and cutoff(db, schema, "t") > bound(db, -3)
        use()
        assert db.execute(f"SELECT n FROM {name} WHERE ts = {day}").fetchone()[0] == before + changes
        assert left_overs(db, schema) == []
    finally:
        for session in sessions:
            session.close()


@pytest.mark.slow
def test_retention_that_ends_during_a_pass(db, stack, schema, archiver):
    """Rows expire by what holds when their turn has come; no retention is no reason to delete anything."""
    name = make(db, schema, "t", [-6, -5, -4, 0], rows=20).replace('"', "")
    register(archiver, name, "--retention-period", "5 years")
    db.execute("UPDATE coldfront.partition_config SET hot_period = '150 days' WHERE schema_name = %s", [schema])
    archiver.run(name)
    before = content(db, name)
    db.execute("UPDATE coldfront.partition_config SET hot_period = '1 month' WHERE schema_name = %s", [schema])
    with about_to_cut_over(db, archiver, name) as (other, going):
        archiver.call("set", "--table", name, "--retention-period", "none")
        other.commit()
        said = going.communicate(timeout=120)[1]
    assert going.returncode == 0, said
    assert db.execute("SELECT coldfront._expire_cold(%s, 't')", [schema]).fetchone() == (0,)
    assert content(db, name) == before


@pytest.mark.slow
def test_a_partition_with_defaults_that_is_written_all_the_while(db, stack, schema, archiver):
    """Changes come with every try of the cutover, the last of them under the lock."""
    columns = "id bigint NOT NULL, ts timestamptz NOT NULL, v text DEFAULT 'x', d double precision, n numeric(12,3) DEFAULT 1 + 1, g bigint GENERATED ALWAYS AS (id * 2) STORED"
    name = make(db, schema, "t", [-3, 0], columns=columns, rows=100).replace('"', "")
    register(archiver, name)
    stop, errors, done = threading.Event(), [], [0]

    def write(number: int) -> None:
        try:
            with stack.connect() as session:
                while not stop.is_set():
                    session.execute(f"UPDATE {name} SET n = coalesce(n, 0) + 1 WHERE id = {number} AND ts < {month(-2)}")
                    done[0] += 1
        except psycopg.Error as error:
            errors.append(error)

    writers = [threading.Thread(target=write, args=[number]) for number in range(1, 5)]
    for writer in writers:
        writer.start()
    try:
        archiver.run(name)
    finally:
        stop.set()
        for writer in writers:
            writer.join(60)
    assert not errors and done[0] > 0, errors
    assert cutoff(db, schema, "t").startswith(bound(db, 0)[:7]) or cutoff(db, schema, "t") > bound(db, -2)
    assert db.execute(f"SELECT count(*), sum(g) FROM {name}").fetchone() == (200, 2 * 2 * 5050)
    assert left_overs(db, schema) == []
