"""A rollup equals its query, whatever that depends on, and only the buckets whose rows are gone are frozen."""

from __future__ import annotations

import os
from dataclasses import replace
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from pairs import outcome
from probe import fails
from rollup_tables import DAILY, SETTINGS, Source, computed_rows, create
from table_kinds import HEAP, HOT_SINCE
from waiting import wait_until
from warehouse import sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]
BY_DAY = "SELECT date_trunc('day', ts, 'UTC') AS day, {} AS figure FROM {{}} GROUP BY 1".format
RETAIN = f"UPDATE coldfront.partition_config SET retention_period = {HOT_SINCE}".format


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"rollup-validity-{os.getpid()}", **SETTINGS) as server:
        yield server


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        connection.execute("ROLLBACK; RESET ROLE; DELETE FROM coldfront.partition_config")


def test_a_function_with_constant_arguments(bare, db):
    t = Source(bare, db, HEAP)
    db.execute("CREATE FUNCTION vat() RETURNS int LANGUAGE sql IMMUTABLE RETURN 19")
    t.add("taxed", BY_DAY("sum(v * vat())"))
    t.check("SELECT", "CREATE OR REPLACE FUNCTION vat() RETURNS int LANGUAGE sql IMMUTABLE RETURN 21")
    fails(db, "DROP FUNCTION vat()", "2BP01")


OUTER_FUNCTIONS = {
    "sql": "(v int) RETURNS int IMMUTABLE RETURN inner_$t(v) + 1",
    "plpgsql": "(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.inner_$t /* rate */ (v) + 1; END'",
    "operator": "(v int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT OPERATOR(public.###) v'",
    "default": "(v int, rate int DEFAULT inner_$t(1)) RETURNS int IMMUTABLE RETURN v * rate",
}


@pytest.mark.parametrize("outer", OUTER_FUNCTIONS)
def test_a_function_behind_a_function(bare, db, outer):
    t = Source(bare, db, HEAP)
    inner = "CREATE OR REPLACE FUNCTION inner_$t(v int) RETURNS int IMMUTABLE RETURN v * {}".format
    operator = "DROP OPERATOR IF EXISTS ### (NONE, int); CREATE OPERATOR ### (FUNCTION = inner_$t, RIGHTARG = int)"
    t.check(f"{inner(2)}; {operator}; CREATE FUNCTION outer_$t {OUTER_FUNCTIONS[outer]}")
    t.add("nested", BY_DAY(f"sum(outer_{t}(v))"))
    t.check("SELECT", inner(3))


def test_a_type_that_a_body_names(bare, db):
    t = Source(bare, db, HEAP)
    db.execute("""CREATE TYPE level AS ENUM ('a', 'b'); CREATE FUNCTION is_low(x text) RETURNS bool IMMUTABLE LANGUAGE plpgsql
                  AS $$BEGIN RETURN x::public.level < 'b'::text::public.level; END$$""")
    t.add("low", BY_DAY("count(*) FILTER (WHERE is_low(chr(97 + v % 2)))"))
    t.check("SELECT", "; ".join(f"ALTER TYPE level RENAME VALUE '{old}' TO '{new}'" for old, new in ("ac", "ba", "cb")))


RATE = "CREATE OR REPLACE FUNCTION {}(v {}) RETURNS int IMMUTABLE RETURN {}".format
NAMED_IN_BODIES = {
    "schema": (f"CREATE SCHEMA api; CREATE SCHEMA nxt; {RATE('api.rate', 'int', 2)}; {RATE('nxt.rate', 'int', 3)}",
               "RETURN api.rate(v);", "ALTER SCHEMA api RENAME TO prev; ALTER SCHEMA nxt RENAME TO api"),
    "dollar": (RATE("g$1", "int", 2), "RETURN public.g$1(v);", RATE("g$1", "int", 3)),
    "cast": (f"CREATE TYPE m AS (a int); {RATE('of_m', 'm', 2)}; CREATE CAST (m AS int) WITH FUNCTION of_m",
             "RETURN (ROW(v)::public.m)::int;", RATE("of_m", "m", 3)),
    "collation": ("CREATE COLLATION mine (provider = icu, locale = 'en')", "RETURN ('10' || v < '9' COLLATE public.mine)::int;",
                  "DROP COLLATION mine; CREATE COLLATION mine (provider = icu, locale = 'en-u-kn')"),
    "domain": ("CREATE DOMAIN dom AS int", "RETURN v::public.dom; EXCEPTION WHEN check_violation THEN RETURN 0;", "ALTER DOMAIN dom ADD CHECK (VALUE < 0)"),
    "overload": ("CREATE FUNCTION public.round(int, int) RETURNS int IMMUTABLE RETURN $1 / $2 * $2", "RETURN round(v, 5);", "SELECT"),
}  # fmt: skip


@pytest.mark.parametrize("kind", NAMED_IN_BODIES)
def test_a_rollup_follows_the_objects_that_a_function_body_names(bare, db, kind):
    t, (objects, body, change) = Source(bare, db, HEAP), NAMED_IN_BODIES[kind]
    db.execute(f"{objects}; CREATE FUNCTION by_{kind}(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $body$ BEGIN {body} END $body$")
    t.add("named", BY_DAY(f"sum(by_{kind}(v))"))
    t.check("SELECT", change)


def test_a_function_that_becomes_stable(bare, db):
    t = Source(bare, db, HEAP)
    db.execute("CREATE TABLE rates AS SELECT 2 AS rate; CREATE FUNCTION rated(v int) RETURNS int IMMUTABLE RETURN v")
    name = t.add("rated", BY_DAY("sum(rated(v))"))
    t.refresh()
    db.execute("CREATE OR REPLACE FUNCTION rated(v int) RETURNS int STABLE RETURN v * (SELECT rate FROM rates)")
    for _ in range(2):
        outcome(db, f"CALL coldfront.refresh_rollup('{name}')")
        db.execute("UPDATE rates SET rate = rate + 1")
        assert t.differences() == []


def test_a_type_and_a_text_search_configuration(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"""CREATE TYPE two AS (a int, b int); ALTER TABLE {t} ADD pair two; UPDATE {t} SET pair = (1, v);
                   CREATE TEXT SEARCH CONFIGURATION words (COPY = english)""")
    t.add("pairs", BY_DAY("count(DISTINCT pair)"))
    t.add("words", BY_DAY("sum(length(to_tsvector('words', 'the cat ' || v::text)))"))
    t.check("SELECT", "ALTER TYPE two DROP ATTRIBUTE b", "ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR asciiword WITH simple")


def test_a_forced_refresh(bare, db):
    t = Source(bare, db, HEAP)
    db.execute("CREATE TABLE factors AS SELECT 2 AS f")
    db.execute("CREATE FUNCTION hidden(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN v * (SELECT f FROM public.factors); END'")
    name = t.add("hidden", BY_DAY("sum(hidden(v))"))
    t.refresh()
    db.execute("UPDATE factors SET f = 3")
    assert t.differences() != []
    db.execute(f"CALL coldfront.refresh_rollup('{name}', force => true)")
    assert t.differences() == [] and computed_rows(db, f"TABLE {name}") == 0


@pytest.mark.parametrize(
    "figure, setting",
    [
        ("max(age(timestamptz '2021-05-31 12:00Z', ts))::text", "TimeZone = 'Asia/Kolkata'"),
        ("max(ts AT TIME ZONE 'IST')", "TimeZone = 'Asia/Kolkata'"),
        ("max((v / 7::float8)::text)", "extra_float_digits = -5"),
        ("max(int4send(v)::text)", "bytea_output = escape"),
        ("max(xmlforest(ts)::text)", "TimeZone = 'Asia/Kolkata'"),
    ],
    ids=["age", "abbreviation", "float", "bytea", "xml"],
)
def test_immutable_functions_that_follow_a_setting(bare, db, figure, setting):
    t = Source(bare, db, HEAP)
    query = BY_DAY(figure)
    if outcome(db, f"CALL coldfront.create_rollup('{t}_set', $${query.format(t)}$$)") != "0A000":
        t.rollups[f"{t}_set"] = query
        t.check("SELECT", f"SET {setting}", "RESET ALL")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rows", "partitions-wal"])
def test_retention_freezes_no_bucket_whose_rows_stay(bare, db, kind):
    t = Source(bare, db, kind)
    t.add("quarterly", DAILY.replace("'day'", "'quarter'"))
    t.check("INSERT INTO $t VALUES (-1, '2020-02-02', 1, 1)")
    db.execute(RETAIN("2020-12-03"))
    t.archiver.run(str(t.table))
    db.execute(f"UPDATE {t} SET v = 1000 WHERE ts = '2020-10-26'; INSERT INTO {t} VALUES (-2, '2020-05-05', 1, 1)")
    for _ in range(2):
        assert {row.split(",")[0] for _, row, _ in t.differences(names=[t.daily])} == {'("2020-02-02 00:00:00+00"'}
        assert db.execute(f"SELECT sum(n), max(peak) >= 1000 FROM {t.monthly}").fetchone() == (1002, True)
        t.refresh()


def test_retention_of_a_partition_freezes_the_rollups_of_its_parent(bare, db):
    db.execute("""CREATE TABLE listed (ts timestamptz NOT NULL, k int, v int) PARTITION BY LIST (k);
                  CREATE TABLE listed_1 PARTITION OF listed FOR VALUES IN (1); INSERT INTO listed VALUES ('2020-03-03', 1, 5)""")
    create(db, "listed_daily", DAILY.format("listed"))
    db.execute("CALL coldfront.refresh_rollup('listed_daily')")
    db.execute("CALL coldfront.tier_table('listed_1', time_column => 'ts', hot_period => '30 days', retention_period => '2 years')")
    for _ in range(2):
        Archiver(bare, bare.dir).run("public.listed_1")
    db.execute("CALL coldfront.refresh_rollup('listed_daily')")
    assert db.execute("SELECT (SELECT count(*) FROM listed), sum(total) FROM listed_daily").fetchone() == (0, 5)


@pytest.mark.slow
@pytest.mark.parametrize("family", ["partitions", "children"])
def test_retention_waits_for_the_other_rows_of_a_bucket(bare, db, family):
    parent, expiring, other = f"{family}_all", f"{family}_1", f"{family}_2"
    partitioning = "PARTITION BY LIST (k)" * (family == "partitions")
    db.execute(f"CREATE TABLE {parent} (ts timestamptz NOT NULL, k int, v int) {partitioning}")
    for k, name in (1, expiring), (2, other):
        db.execute(f"CREATE TABLE {name} " + (f"PARTITION OF {parent} FOR VALUES IN ({k})" if partitioning else f"() INHERITS ({parent})"))
    db.execute(f"""INSERT INTO {expiring} VALUES ('2020-03-01', 1, 1), ('2020-03-03', 1, 1), ('2020-03-05', 1, 1);
                   INSERT INTO {other} VALUES ('2020-03-02', 2, 10), ('2020-03-05 23:00', 2, 10)""")
    create(db, f"{parent}_daily", DAILY.format(parent))
    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))

    def expire(name: str) -> tuple:
        Archiver(bare, bare.dir).run(f"public.{name}")
        db.execute(f"UPDATE {parent} SET v = v + 10 WHERE k = 2")
        return db.execute(f"SELECT (SELECT count(*) FROM {parent}), sum(total) FROM {parent}_daily").fetchone()

    tier = "CALL coldfront.tier_table(%s, time_column => 'ts', hot_period => '30 days', retention_period => '2 years')"
    db.execute(tier, [expiring])
    assert any("will not expire" in warning for warning in warnings)
    assert expire(expiring) == (3, 43)
    db.execute(tier, [other])
    assert expire(other) == (1, 43) and expire(expiring) == (0, 43)


def test_retention_of_a_table_that_is_not_tiered_freezes_only_what_it_drops(bare, db):
    db.execute("CREATE TABLE plain (ts timestamptz NOT NULL, k int, v int) PARTITION BY RANGE (ts)")
    for name, start, end in ("gone", "2020-01-01", "2020-02-01"), ("spanning", "2020-02-01", "2100-01-01"):
        db.execute(f"CREATE TABLE plain_{name} PARTITION OF plain FOR VALUES FROM ('{start}') TO ('{end}')")
        db.execute(f"INSERT INTO plain VALUES ('{start}', 1, 1)")
    create(db, "plain_daily", DAILY.format("plain"))
    db.execute("""INSERT INTO coldfront.partition_config (schema_name, table_name, period, premake, retention_period)
                  VALUES ('public', 'plain', 'monthly', 0, '2 years')""")
    Archiver(bare, bare.dir).run("public.plain")
    db.execute("UPDATE plain SET v = 10")
    assert db.execute("SELECT (SELECT count(*) FROM plain), sum(total) FROM plain_daily").fetchone() == (1, 11)


def test_retention_of_a_stored_table_freezes_nothing_while_the_source_has_the_rows(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"CALL coldfront.tier_table('_{t.daily}_stored', 'day', '30 days', retention_period => '2 years')")
    t.archiver.run(f"public._{t.daily}_stored")
    t.check("UPDATE $t SET v = 1000 WHERE ts = '2020-10-26'")


def test_another_definition_of_a_collation_makes_all_buckets_stale(bare, db):
    t = Source(bare, db, HEAP)
    db.execute("CREATE COLLATION aged (provider = icu, locale = 'de')")
    name = t.add("collated", BY_DAY("max(v::text COLLATE aged)"))
    t.refresh()
    assert computed_rows(db, f"TABLE {name}") == 0
    db.execute("UPDATE pg_collation SET colllocale = 'de-u-kn' WHERE collname = 'aged'")
    with bare.connect() as later:
        assert t.differences(later) == [] and computed_rows(later, f"TABLE {name}") == 200


def test_retention_warns_of_a_rollup_that_it_cannot_freeze(bare, db):
    db.execute("CREATE TABLE dated (ts timestamp NOT NULL, day date GENERATED ALWAYS AS (ts::date) STORED)")
    create(db, "by_day", "SELECT day, count(*) FROM dated GROUP BY 1")
    warnings = []
    db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    db.execute("CALL coldfront.tier_table('dated', 'ts', '30 days', retention_period => '2 years')")
    assert any("by_day will lose the figures" in warning for warning in warnings)


def test_no_expression_sees_a_part_of_a_day(bare, db):
    t = Source(bare, db, HEAP)
    t.check("""DELETE FROM $t; INSERT INTO $t SELECT 0, x, 1, 10 * (extract(hour FROM x AT TIME ZONE 'America/New_York') BETWEEN 8 AND 20)::int
                 FROM generate_series(timestamptz '2020-10-27 04:00Z', '2020-11-04 04:00Z', '1 hour') AS x""")
    t.add("share", "SELECT date_trunc('day', ts, 'America/New_York') AS day, 100 * sum(k) / sum(v) AS share FROM {} GROUP BY 1")
    t.check("SELECT", "UPDATE $t SET k = 2 WHERE ts = '2020-11-01 17:00Z'")


def test_a_first_refresh_within_a_statement_on_the_source(db):
    db.execute("CREATE TABLE eager (ts timestamptz, k int, v int)")
    create(db, "eager_daily", DAILY.format("eager"))
    db.execute("""CREATE FUNCTION refresh_now() RETURNS trigger LANGUAGE plpgsql AS
                  $$BEGIN CALL coldfront.refresh_rollup('eager_daily'); RETURN NEW; END$$;
                  CREATE TRIGGER refresh BEFORE INSERT ON eager FOR EACH ROW EXECUTE FUNCTION refresh_now()""")
    db.execute("INSERT INTO eager VALUES ('2020-01-01', 1, 1), ('2020-01-02', 1, 1)")
    for _ in range(2):
        assert db.execute("SELECT sum(n) FROM eager_daily").fetchone() == (2,)
        db.execute("CALL coldfront.refresh_rollup('eager_daily')")


@pytest.mark.slow
def test_a_moved_cutoff_that_reveals_a_row(bare, db):
    t = Source(bare, db, "rows")
    with sql_catalog(bare.pg) as catalog:
        table = catalog.load_table(f"public.{t}")
        row = {"id": -1, "ts": datetime(2021, 2, 1, tzinfo=UTC), "k": 1, "v": 1}
        table.append(pa.Table.from_pylist([row], table.schema().as_arrow()))
    t.check("DELETE FROM $t WHERE ts BETWEEN '2021-01-01' AND '2021-03-01'")
    db.execute(f"UPDATE coldfront.partition_config SET hot_period = {HOT_SINCE.format('2021-03-01')}")
    t.archiver.run(str(t.table))
    t.check()


def test_a_subscriber_of_all_tables_goes_on(bare, db):
    for name in "publisher", "subscriber":
        db.execute(f"CREATE DATABASE {name}")
    with bare.connect(dbname="publisher", options="-csearch_path=public") as source, bare.connect(dbname="subscriber") as target:
        for side in source, target:
            side.execute("CREATE TABLE public.t (ts timestamptz PRIMARY KEY, k int, v int)")
        source.execute("CREATE EXTENSION coldfront; CREATE PUBLICATION everything FOR ALL TABLES")
        create(source, "early", DAILY.format("t"))
        source.execute("SELECT pg_create_logical_replication_slot('everything', 'pgoutput')")
        address = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname=publisher"
        target.execute(f"CREATE SUBSCRIPTION everything CONNECTION '{address}' PUBLICATION everything WITH (create_slot = false)")
        create(source, "late", DAILY.format("t"))
        for day in 1, 2, 3:
            source.execute(f"INSERT INTO t VALUES ('2020-01-0{day}', 1, 1); UPDATE t SET v = v + 1")
            for name in "early", "late":
                source.execute(f"CALL coldfront.refresh_rollup('{name}')")
        wait_until("the rows to arrive", lambda: target.execute("SELECT sum(v) FROM public.t").fetchone() == (9,))
        target.execute("DROP SUBSCRIPTION everything")


def test_the_stored_table_follows_its_view(db):
    db.execute("CREATE SCHEMA first; CREATE SCHEMA reports; CREATE TABLE moved AS SELECT now() AS ts, 1 AS k, 1 AS v")
    create(db, "first.r", DAILY.format("moved"))
    db.execute("CALL coldfront.refresh_rollup('first.r')")
    db.execute("ALTER VIEW first.r SET SCHEMA reports; DROP SCHEMA first")
    assert db.execute("SELECT n FROM reports.r").fetchall() == [(1,)] and computed_rows(db, "TABLE reports.r") == 0


def test_the_triggers_do_not_obstruct_the_owner(bare, db):
    t = Source(bare, db, replace(HEAP, is_partitioned=True))
    db.execute("CREATE ROLE loader; GRANT CREATE ON SCHEMA public TO loader")
    for table in t, f"{t}_old", f"{t}_new":
        db.execute(f"ALTER TABLE {table} OWNER TO loader")
    t.check("SET ROLE loader; ALTER TABLE $t_old DISABLE TRIGGER ALL; DELETE FROM $t WHERE id < 9; RESET ROLE")
    t.check("SET ROLE loader; ALTER TABLE $t_old ENABLE TRIGGER ALL; DELETE FROM $t WHERE id < 19; RESET ROLE")
    t.check("SET ROLE loader; ALTER TABLE $t DETACH PARTITION $t_old; ALTER TABLE $t_old ALTER ts TYPE date; RESET ROLE")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lake", "partitions-lake"])
def test_a_loop_that_changes_the_source(bare, db, kind):
    t = Source(bare, db, kind)
    t.check("""DO $$DECLARE x record; BEGIN
                   DELETE FROM $t WHERE ts = '2020-12-10';
                   FOR x IN SELECT * FROM $t_daily LOOP DELETE FROM $t WHERE ts = x.day AND ts < '2020-10-03'; END LOOP;
               END$$""")
    assert db.execute(f"SELECT count(*) FROM {t}").fetchone() == (997,)


@pytest.mark.parametrize("kind", [HEAP, "wal"], ids=["heap", "wal"])
def test_a_cursor_holds_the_source(bare, db, kind):
    t = Source(bare, db, kind)
    db.execute(f"DELETE FROM {t} WHERE id = 5; BEGIN; DECLARE c CURSOR FOR TABLE {t.daily}; FETCH c")
    fails(db, f"TRUNCATE {t}", "55006")


def test_copy_hides_the_statistics_of_a_stored_table(bare, db):
    t = Source(bare, db, HEAP)
    db.execute(f"ANALYZE _{t.daily}_stored; ALTER TABLE {t} ENABLE ROW LEVEL SECURITY; CREATE ROLE backup IN ROLE pg_read_all_data")
    (stored,) = db.execute(f"SELECT '_{t.daily}_stored'::regclass::oid::text").fetchone()
    db.execute("SET ROLE backup")
    with db.cursor().copy("COPY pg_statistic (starelid) TO STDOUT") as copy:
        shown = {relation for (relation,) in copy.rows()}
    assert shown and stored not in shown
