"""An application that manages its own partitions: it cannot drop an archived one in vain, and it has fast reports if they are tiered by rows."""

from __future__ import annotations

import itertools
import os
import re

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

# The bounds of seven partitions, in days before today. The fifth has the cutoff, and the last two have only hot rows.
BOUNDS = [700, 560, 420, 280, 140, 50, 20, -10]
COLUMNS = "id int NOT NULL, gone int, ts timestamptz NOT NULL, kind int, amount numeric(9,2), note text, tags text[]"
ROWS = """SELECT i, current_date - i * interval '70 minutes', i % 7, i % 1000 / 8.0, 'note ' || i % 50, ARRAY['t' || i % 3]
            FROM generate_series(1, 14000) AS i"""


@pytest.fixture(scope="module")
def bare():
    # The drain worker would complete a summary that a test has cut down.
    with Bare(SCRATCH / f"managed-{os.getpid()}", timezone="UTC", **{"coldfront.drain_ms": "0"}) as made:
        with made.connect() as db:
            db.execute("CREATE ROLE app; CREATE ROLE other; GRANT ALL ON SCHEMA public TO app, other")
        yield made


def connect(bare) -> psycopg.Connection:
    session = bare.connect(prepare_threshold=None)
    session.execute("SET ROLE app; SET search_path = public")
    session.warnings = []
    session.add_notice_handler(lambda notice: notice.severity == "WARNING" and session.warnings.append(notice.message_primary))
    return session


@pytest.fixture
def db(bare):
    with connect(bare) as session:
        yield session


def value(db, sql):
    return db.execute(sql).fetchone()[0]


def create_log(db, table: str, hot_period: str = "30 days") -> None:
    """Creates and tiers a table with ten rows in each of two old months, and a partition for all later rows."""
    db.execute(f"""CREATE TABLE {table} (day date NOT NULL) PARTITION BY RANGE (day);
                   CREATE TABLE {table}_202001 PARTITION OF {table} FOR VALUES FROM (MINVALUE) TO ('2020-02-01');
                   CREATE TABLE {table}_202002 PARTITION OF {table} FOR VALUES FROM ('2020-02-01') TO ('2020-03-01');
                   CREATE TABLE {table}_202003 PARTITION OF {table} FOR VALUES FROM ('2020-03-01') TO ('2100-01-01');
                   INSERT INTO {table} SELECT date '2020-01-22' + i FROM generate_series(0, 19) AS i""")
    db.execute(f"CALL coldfront.tier_table('{table}', hot_period => '{hot_period}', method => 'partitions')")
    db.execute(f"CALL coldfront.archive_now('{table}')")


def advised_deletion(db, statement: str) -> str:
    return re.search(r"run (DELETE .*?)\. To have", fails(db, statement, "55000").diag.message_hint)[1]


@pytest.fixture(scope="module")
def log(bare):
    with connect(bare) as session:
        create_log(session, "log")


@pytest.fixture
def trial(log, db):
    with db.transaction(force_rollback=True):
        yield db


@pytest.mark.parametrize(
    "statement",
    [
        "DROP TABLE IF EXISTS log_202002",
        "DROP TABLE public.log_202002",
        "DROP TABLE IF EXISTS absent, log_202003, log_202002 CASCADE",
        "DO $$ BEGIN EXECUTE 'DROP TABLE IF EXISTS log_202002'; EXCEPTION WHEN undefined_table THEN END $$",
        "TRUNCATE log_202002",
        "ALTER TABLE log DETACH PARTITION log_202002",
    ],
)
def test_an_archived_partition_cannot_be_removed_without_its_rows(log, db, statement):
    assert advised_deletion(db, statement) == "DELETE FROM public.log WHERE day >= '2020-02-01' AND day < '2020-03-01'"
    assert value(db, "SELECT count(*) FROM log, to_regclass('log_202003') AS hot WHERE hot IS NOT NULL") == 20


@pytest.mark.parametrize("statement", ["DROP TABLE late", "TRUNCATE late", "ALTER TABLE log DETACH PARTITION late"])
def test_nor_can_one_that_was_created_for_late_rows(trial, statement):
    trial.execute("CREATE TABLE late PARTITION OF log FOR VALUES FROM ('2019-01-01') TO ('2019-02-01'); INSERT INTO log VALUES ('2019-01-05')")
    with trial.transaction(force_rollback=True):
        deletion = advised_deletion(trial, statement)
    assert trial.execute(deletion).rowcount == 1
    trial.execute(statement)


@pytest.mark.slow
def test_such_a_partition_does_not_prevent_untiering(db):
    create_log(db, "again")
    db.execute("CREATE TABLE late PARTITION OF again FOR VALUES FROM ('2020-02-01') TO ('2020-03-01'); INSERT INTO again VALUES ('2020-02-20')")
    db.execute("CALL coldfront.untier_table('again')")
    assert value(db, "SELECT count(*) FROM again") == 21
    db.execute("DROP TABLE again")


@pytest.mark.slow
@pytest.mark.parametrize(("start", "end", "is_referenced"), [("'2020-02-10'", "'2100-01-01'", False), ("MINVALUE", "MAXVALUE", True)])
def test_nor_does_one_across_the_cutoff(db, start, end, is_referenced):
    create_log(db, "across")
    db.execute(f"""DROP TABLE across_202003; CREATE TABLE wide PARTITION OF across FOR VALUES FROM ({start}) TO ({end});
                   INSERT INTO across VALUES ('2020-02-20'), ('2020-03-20'); ALTER TABLE across ADD PRIMARY KEY (day);
                   CREATE TABLE notes (day date REFERENCES across); INSERT INTO notes VALUES ('2020-02-20')""")
    rows, untier = db.execute("TABLE across ORDER BY 1").fetchall(), "CALL coldfront.untier_table('across')"
    steps = [untier]
    if is_referenced:
        db.execute("INSERT INTO notes VALUES ('2020-03-20')")
        drop, add = re.fullmatch(r"Run (.*), repeat this call, and then run (.*)\.", fails(db, untier, "2BP01").diag.message_hint).groups()
        steps = [drop, untier, add]
    for step in steps:
        db.execute(step)
    assert db.execute("TABLE across ORDER BY 1").fetchall() == rows and value(db, "SELECT count(*) FROM wide") == 1
    db.execute("INSERT INTO across VALUES ('2020-02-29'), ('2020-03-01')")
    fails(db, "INSERT INTO across VALUES ('2020-03-20')", "23505")
    fails(db, "DELETE FROM across WHERE day = '2020-02-20'", "23503")
    db.execute("DROP TABLE notes, across")


@pytest.mark.parametrize("start", ["'2019-01-01'", "MINVALUE"])
def test_a_partition_for_late_rows_cannot_be_read_without_them(trial, start):
    trial.execute(f"CREATE TABLE late PARTITION OF log FOR VALUES FROM ({start}) TO ('2019-02-01'); TABLE late; INSERT INTO log VALUES ('2019-01-05')")
    for statement in "TABLE late", "UPDATE late SET day = day", "DELETE FROM late", "COPY late TO STDOUT":
        with trial.transaction(force_rollback=True):
            hint = fails(trial, statement, "0A000").diag.message_hint
    assert value(trial, "SELECT count(*) FROM log WHERE " + re.search(r"condition (.*?)\. If", hint)[1]) == 1
    trial.execute("TABLE log_202003; DELETE FROM log WHERE day < '2020-01-01'; TABLE late")


def test_the_name_is_free_once_its_rows_are_deleted(log, db):
    deletion = advised_deletion(db, "DROP TABLE IF EXISTS log_202001")
    with db.transaction(force_rollback=True):
        assert db.execute(deletion).rowcount == 10
        db.execute("DROP TABLE IF EXISTS log_202001")
        fails(db, "DROP TABLE IF EXISTS log_202002", "55000")


@pytest.mark.parametrize(
    "statements",
    [
        "DROP TABLE IF EXISTS log_201912, pg_temp.log_202001, information_schema.log_202001",
        "SET LOCAL search_path = ''; DROP TABLE IF EXISTS log_202001",
        "CREATE TABLE log_202001 (id int PRIMARY KEY, parent int REFERENCES log_202001); TRUNCATE log_202001; DROP TABLE log_202001",
        "CREATE TABLE log_202001 PARTITION OF log FOR VALUES FROM ('2100-01-01') TO ('2101-01-01'); DROP TABLE log_202001",
        "DROP TABLE IF EXISTS log_202001, log",
    ],
)
def test_other_uses_of_the_name_are_left_alone(trial, statements):
    trial.execute(statements)
    assert trial.warnings == []


@pytest.mark.parametrize(
    "change",
    [
        "CREATE TABLE log_202002 PARTITION OF log FOR VALUES FROM ('2020-02-01') TO ('2020-03-01')",
        "ALTER TABLE log RENAME TO journal; ALTER TABLE journal RENAME day TO at",
        "RESET ROLE; ALTER SCHEMA public RENAME TO moved; SET LOCAL search_path = moved",
        "CALL coldfront.tier_table('log', hot_period => '1 year')",
    ],
)
def test_the_name_stays_with_its_rows(trial, change):
    trial.execute(change)
    fails(trial, "DROP TABLE IF EXISTS log_202002", "55000")


def test_another_role_learns_nothing_about_the_rows(trial):
    trial.execute("DELETE FROM log; RESET ROLE; SET LOCAL ROLE other")
    fails(trial, "DROP TABLE IF EXISTS log_202002", "42501")


def test_a_name_that_was_not_recorded_gets_a_warning(trial):
    trial.execute("RESET ROLE; UPDATE coldfront.archive_watermark SET (archived_partitions, has_all_names) = (DEFAULT, DEFAULT); SET LOCAL ROLE app")
    trial.execute("DROP TABLE IF EXISTS log_202004, log_old, log_202002")
    assert trial.warnings == ["coldfront: log_202002 may be an archived partition of public.log, and no rows are removed"]


@pytest.mark.slow
def test_a_dump_keeps_the_names(bare, log):
    def client(name: str, database: str, *arguments: str) -> None:
        bare.pg.tool(name, "-d", f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname={database}", *arguments)

    file = str(bare.pg.dir / "log.dump")
    client("pg_dump", "coldfront", "--format=custom", "--table-and-children=public.log", "--file", file)
    with bare.connect() as admin:
        admin.execute("CREATE DATABASE restored")
    with bare.connect(dbname="restored") as copy:
        copy.execute("CREATE EXTENSION coldfront")
        client("pg_restore", "restored", file)
        fails(copy, "DROP TABLE IF EXISTS public.log_202002", "55000")


@pytest.mark.slow
@pytest.mark.parametrize(("role", "owner", "is_kept"), [("NONE", "other", True), ("app", "app", True), ("app", "other", False)])
def test_a_label_keeps_names_in_the_schemas_where_its_role_can_create_tables(bare, log, role, owner, is_kept):
    file, database = bare.pg.dir / "parts.sql", f"parts_{role.lower()}_{owner}"
    server = f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user}"
    bare.pg.tool("pg_dump", "-d", f"{server} dbname=coldfront", "--table-and-children=public.log", "--file", str(file))
    before, after = '"name": "log_202002", "schema": "public"', '"name": "log_202002", "schema": "parts"'
    assert before in file.read_text()
    file.write_text(f"SET ROLE {role};\n" + file.read_text().replace(before, after))
    with bare.connect() as admin:
        admin.execute(f"CREATE DATABASE {database}")
    with bare.connect(dbname=database) as copy:
        copy.execute(f"CREATE EXTENSION coldfront; GRANT ALL ON SCHEMA public TO app; CREATE SCHEMA parts AUTHORIZATION {owner}")
        bare.pg.tool("psql", "-d", f"{server} dbname={database}", "-v", "ON_ERROR_STOP=1", "--file", str(file))
        if is_kept:
            fails(copy, "DROP TABLE IF EXISTS parts.log_202002", "55000")
        else:
            copy.execute("DROP TABLE IF EXISTS parts.log_202002")


@pytest.mark.slow
def test_retention_releases_the_names_and_a_restore_returns_them(bare, db):
    create_log(db, "expiring")
    db.execute("CALL coldfront.tier_table('expiring', retention_period => now() - '2020-02-15')")
    for _ in range(2):
        db.execute("CALL coldfront.archive_now('expiring')")
    db.execute("DROP TABLE IF EXISTS expiring_202001")
    assert value(db, "SELECT jsonb_path_query_array(archived_partitions, '$.name') FROM coldfront.archive_watermark WHERE table_name = 'expiring'") == [
        "expiring_202002"
    ]
    with bare.connect() as admin:
        assert value(admin, "SELECT row_count FROM coldfront._restore('public', 'expiring', '-infinity')") == 10
    db.execute("DROP TABLE IF EXISTS expiring_202002")
    assert value(db, "SELECT count(*) FROM expiring") == 0


def restore(bare, table: str, start: str) -> int:
    with bare.connect() as admin:
        return value(admin, f"SELECT row_count FROM coldfront._restore('public', '{table}', '{start}')")


def layout(db, table: str) -> list:
    return db.execute(f"""SELECT relname, pg_get_expr(relpartbound, c.oid), count(*) FROM {table} AS t JOIN pg_class AS c ON c.oid = t.tableoid
                           GROUP BY 1, 2 ORDER BY 1""").fetchall()


@pytest.mark.slow
def test_a_restored_partition_without_a_lower_bound_can_be_archived_again(bare, db):
    create_log(db, "twice")
    assert restore(bare, "twice", "-infinity") == 20 and value(db, "SELECT count(*) FROM twice_202001") == 10
    db.execute("INSERT INTO twice VALUES ('2001-01-01')")
    fails(db, "DROP TABLE twice_202001", "55000")
    db.execute("CALL coldfront.archive_now('twice')")
    assert value(db, "SELECT count(*) FROM _twice") == 0
    db.execute("CALL coldfront.untier_table('twice')")
    assert [(name, rows) for name, _, rows in layout(db, "twice")] == [("twice_202001", 11), ("twice_202002", 10)]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(("start", "rows"), [("2020-03-01", 4), ("2020-05-01", 2)])
def test_a_partial_restore_returns_whole_partitions(bare, db, start, rows):
    """In UTC, each of these partitions begins in the month before. The last one has no rows in its first months."""
    db.execute("SET timezone = 'Europe/Berlin'; CREATE TABLE local (ts timestamptz NOT NULL) PARTITION BY RANGE (ts)")
    for first, end in itertools.pairwise([1, 2, 3, 5, 12]):
        db.execute(f"CREATE TABLE local_p20200{first} PARTITION OF local FOR VALUES FROM ('2020-{first}-1') TO ('2020-{end}-1')")
    db.execute("INSERT INTO local SELECT unnest('{2020-1-1, 2020-2-1, 2020-2-29, 2020-3-1, 2020-4-30, 2020-9-9, 2020-11-30}'::timestamptz[])")
    before = layout(db, "local")
    db.execute("CALL coldfront.tier_table('local', 'ts', '30 days', method => 'partitions')")
    db.execute("CALL coldfront.archive_now('local')")
    assert restore(bare, "local", start) == rows and layout(db, "_local") == before[-rows // 2 :]
    db.execute("CALL coldfront.untier_table('local')")
    assert layout(db, "local") == before and db.warnings == []
    db.execute("DROP TABLE local")


@pytest.mark.slow
def test_a_restore_leaves_no_range_without_a_partition(bare, db):
    db.execute("CREATE TABLE gapped (day date NOT NULL) PARTITION BY RANGE (day)")
    for month in 1, 3:
        db.execute(f"CREATE TABLE gapped_{month} PARTITION OF gapped FOR VALUES FROM ('2020-{month}-1') TO ('2020-{month + 1}-1')")
        db.execute(f"INSERT INTO gapped VALUES ('2020-{month}-5')")
    db.execute("CALL coldfront.tier_table('gapped', hot_period => '30 days', method => 'partitions')")
    db.execute("CALL coldfront.archive_now('gapped')")
    assert restore(bare, "gapped", "2020-01-01") == 2
    db.execute("INSERT INTO gapped VALUES ('2020-02-05')")
    assert value(db, "SELECT count(*) FROM _gapped") == 3


@pytest.mark.slow
def test_untiering_lists_the_names_that_do_not_return(bare, db):
    db.execute("CREATE TABLE years (day date NOT NULL) PARTITION BY RANGE (day)")
    for year in 2018, 2019, 2020:
        db.execute(f"CREATE TABLE years_p{year}06 PARTITION OF years FOR VALUES FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
        db.execute(f"INSERT INTO years VALUES ('{year}-02-02'), ('{year}-06-06')")
    db.execute("CALL coldfront.tier_table('years', hot_period => '30 days', method => 'partitions')")
    db.execute("CALL coldfront.archive_now('years')")
    db.execute("CREATE TABLE years_p201806 ()")
    assert restore(bare, "years", "2020-06-01") == 1
    fails(db, "TABLE years_p202006", "42P01")
    fails(db, "DROP TABLE IF EXISTS years_p202006", "55000")
    details = []
    db.add_notice_handler(lambda notice: notice.severity == "WARNING" and details.append(notice.message_detail))
    db.execute("CALL coldfront.untier_table('years')")
    assert details == ["These names no longer stand for their rows: public.years_p201806, public.years_p202006."]
    assert db.execute("SELECT (SELECT count(*) FROM years_p201906), count(*) FROM years").fetchone() == (2, 6)


@pytest.mark.slow
def test_only_the_rows_of_the_same_list_partition_count(db):
    db.execute("CREATE TABLE sites (site text NOT NULL, day date NOT NULL) PARTITION BY LIST (site)")
    for site in "east", "west":
        db.execute(f"""CREATE TABLE {site} PARTITION OF sites FOR VALUES IN ('{site}') PARTITION BY RANGE (day);
                       CREATE TABLE {site}_2020 PARTITION OF {site} FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
                       INSERT INTO sites VALUES ('{site}', '2020-06-01')""")
    db.execute("CALL coldfront.tier_table('sites', hot_period => '30 days', method => 'partitions')")
    db.execute("CALL coldfront.archive_now('sites')")
    db.execute("ALTER TABLE east RENAME TO orient")
    db.execute(advised_deletion(db, "DROP TABLE IF EXISTS east_2020"))
    db.execute("DROP TABLE IF EXISTS east_2020")
    fails(db, "DROP TABLE IF EXISTS west_2020", "55000")
    assert db.execute("SELECT site FROM sites").fetchall() == [("west",)]


@pytest.mark.slow
def test_a_drop_that_waits_for_the_cutover_is_refused(bare, db, tmp_path):
    create_log(db, "racing", hot_period="100 years")
    db.execute("CALL coldfront.tier_table('racing', hot_period => '30 days')")
    Archiver(bare, tmp_path).pause_at("verified", "run", "--table", "public.racing").kill()
    with bare.connect() as admin, bare.connect() as watcher:
        attempt = value(admin, "SELECT attempt_id FROM coldfront.archive_attempt WHERE table_name = 'racing'")
        with admin.transaction():
            admin.execute(f"SELECT coldfront._attempt_lock({attempt}), coldfront._attempt_flip({attempt})")
            drop = Running(db, "DROP TABLE IF EXISTS racing_202001")
            waits_for(watcher, drop.pid, "Lock")
        drop.fails("55000")


@pytest.fixture(scope="module")
def tables(bare):
    """`by_rows` and `by_partitions` have the rows of `heap`. A partition of each has its columns in another order."""
    with connect(bare) as db:
        for table in "heap", "by_rows", "by_partitions":
            db.execute(f"CREATE TABLE {table} ({COLUMNS}, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts); ALTER TABLE {table} DROP gone")
            for at, (start, end) in enumerate(itertools.pairwise(BOUNDS)):
                columns = "tags text[], note text, amount numeric(9,2), kind int, ts timestamptz NOT NULL, id int NOT NULL" if at == 2 else f"LIKE {table}"
                db.execute(f"""CREATE TABLE {table}_{at} ({columns});
                               ALTER TABLE {table} ATTACH PARTITION {table}_{at} FOR VALUES FROM (current_date - {start}) TO (current_date - {end})""")
            db.execute(f"INSERT INTO {table} {ROWS}; ANALYZE {table}")
        for method in "rows", "partitions":
            db.execute(f"CALL coldfront.tier_table('by_{method}', hot_period => '90 days', method => '{method}')")
            db.execute(f"CALL coldfront.archive_now('by_{method}')")
            db.execute(f"ANALYZE by_{method}")
        db.execute("CREATE TABLE kinds AS SELECT i AS kind, 'kind ' || i AS name FROM generate_series(0, 6) AS i; ANALYZE kinds")


def rows(db, sql: str, table: str):
    found = [repr(row) for row in db.execute(sql.replace("@", table))]
    return found if "ORDER BY" in sql else sorted(found)


def nodes(db, sql: str, table: str = "by_rows") -> list[dict]:
    def below(node):
        return [node, *(inner for child in node.get("Plans", []) for inner in below(child))]

    return below(value(db, f"EXPLAIN (ANALYZE, FORMAT JSON) {sql.replace('@', table)}")[0]["Plan"])


def cold_scans(db, sql: str, table: str = "by_rows") -> list[dict]:
    """Returns the nodes that have run and that can read cold rows."""
    return [node for node in nodes(db, sql, table) if node.get("Tier") in ("cold", "both") and node["Actual Loops"]]


def fetched(db, sql: str, table: str = "by_rows") -> float:
    return sum(node["Actual Rows"] * node["Actual Loops"] for node in cold_scans(db, sql, table))


REPORTS = [
    "SELECT count(*), sum(amount), min(note), avg(kind) FROM @",
    "SELECT kind, count(*), sum(amount) FROM @ GROUP BY kind",
    "SELECT date_trunc('year', ts), max(amount) FROM @ WHERE note LIKE '%1' GROUP BY 1 HAVING count(*) > 1",
    "SELECT name, sum(amount) FROM @ JOIN kinds USING (kind) GROUP BY name",
    "SELECT kind, count(DISTINCT note) FROM @ GROUP BY ROLLUP (kind)",
    "SELECT DISTINCT note FROM @",
    "SELECT count(*) FROM @ WHERE 't1' = ANY (tags)",
    "SELECT sum(amount) FROM (SELECT * FROM @ WHERE ts < current_date - 300) AS old WHERE kind > 2",
    "SELECT kind, sum(amount) FROM @ WHERE ts >= now() - interval '300 days' GROUP BY kind",
    "SELECT count(*) FROM @ AS a JOIN @ AS b ON a.id = b.id + 1 AND a.kind = 3",
    "SELECT sum(gap) FROM (SELECT id - lag(id) OVER (PARTITION BY kind ORDER BY id) AS gap FROM @) AS gaps",
]
OTHER_READS = [
    "TABLE @",
    "SELECT t FROM @ AS t WHERE amount = 12.5",
    "SELECT id FROM @ WHERE length(note) + kind = 13",
    "SELECT id FROM @ ORDER BY amount DESC, id LIMIT 5",
    "SELECT id, name FROM @ JOIN kinds USING (kind) ORDER BY amount DESC, id LIMIT 5",
    "SELECT name, (SELECT max(amount) FROM @ AS t WHERE t.kind = k.kind) FROM kinds AS k",
    "SELECT name, count(id) FROM kinds AS k LEFT JOIN @ AS t ON t.kind = k.kind + 3 GROUP BY name",
    "SELECT right(tableoid::regclass::text, 1), count(*) FROM @ GROUP BY 1",
    "SELECT count(*) FROM ONLY @",
    "SELECT count(*) FROM (SELECT id FROM @ UNION ALL SELECT id FROM @_1) AS twice",
]


ONLY = [
    "SELECT count(*), max(id) FROM ONLY @",
    "TABLE ONLY @",
    "SELECT id FROM ONLY @ WHERE id = 5 FOR UPDATE",
    "SELECT id FROM ONLY @ ORDER BY ts LIMIT 3",
    "SELECT kind, count(*) FROM ONLY @ WHERE ts < current_date - 300 GROUP BY 1",
    "SELECT count(*), count(parent.id) FROM @ AS t LEFT JOIN ONLY @ AS parent USING (id)",
    "SELECT name FROM kinds WHERE NOT EXISTS (SELECT FROM ONLY @ AS t WHERE t.kind = kinds.kind)",
    "UPDATE ONLY @ SET kind = 9 RETURNING id",
    "DELETE FROM ONLY @ RETURNING id",
    "DELETE FROM ONLY @ WHERE ts < current_date - 300 RETURNING id",
    "DELETE FROM @ WHERE id IN (SELECT id FROM ONLY @) RETURNING id",
]


@pytest.mark.parametrize("table", ["by_rows", "by_partitions"])
@pytest.mark.parametrize("plan", ["off", "engine"])
def test_only_names_no_row_of_a_partitioned_table(tables, db, table, plan):
    with db.transaction(force_rollback=True):
        db.execute(f"SET LOCAL coldfront.force_plan = {plan}")
        for sql in ONLY:
            assert rows(db, sql, table) == rows(db, sql, "heap"), sql
        for sql in f"DELETE FROM ONLY {table}", f"MERGE INTO ONLY {table} AS t USING kinds ON t.kind = kinds.kind WHEN MATCHED THEN DELETE":
            assert db.execute(sql).rowcount == 0, sql
        assert rows(db, "SELECT count(*) FROM @", table) == rows(db, "SELECT count(*) FROM @", "heap")


@pytest.mark.parametrize("sql", REPORTS)
def test_a_report_is_pushed_down_as_with_the_other_method(tables, db, sql):
    assert rows(db, sql, "by_rows") == rows(db, sql, "heap")
    # Tiering by rows has a few more cold rows, and thus possibly more groups.
    assert fetched(db, sql) <= 1.1 * fetched(db, sql, "by_partitions") + 1


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("setting", ["coldfront.force_plan = off", "coldfront.force_plan = engine", "coldfront.whole_queries = off"])
def test_all_plans_give_the_rows_of_a_heap(tables, db, setting):
    db.execute(f"SET {setting}")
    for sql in OTHER_READS + REPORTS[:4]:
        assert rows(db, sql, "by_rows") == rows(db, sql, "heap"), sql


def test_parallel_workers_read_only_the_hot_rows(tables, db):
    db.execute("SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    assert any(node["Parallel Aware"] and node.get("Relation Name") == "by_rows_4" for node in nodes(db, REPORTS[1]))
    assert rows(db, REPORTS[1], "by_rows") == rows(db, REPORTS[1], "heap")


@pytest.mark.parametrize(
    ("condition", "partitions"),
    [
        ("ts >= current_date - 300", "234"),
        ("ts BETWEEN now() - interval '600 days' AND now() - interval '500 days'", "01"),
        ("ts < '{}'", "01"),
    ],
)
def test_the_engine_gets_only_the_partitions_that_a_report_needs(tables, db, condition, partitions):
    condition = condition.format(value(db, "SELECT current_date - 430"))
    [scan] = cold_scans(db, f"SELECT kind, sum(amount) FROM @ WHERE {condition} GROUP BY kind")
    assert scan["Tables"] == [f"by_rows_{at}" for at in partitions]


@pytest.mark.parametrize("sql", ["SELECT kind, count(*) FROM @ WHERE ts > now() - interval '80 days' GROUP BY 1", "SELECT id FROM @ ORDER BY ts DESC LIMIT 5"])
def test_a_query_on_recent_rows_asks_the_engine_nothing(tables, db, sql):
    assert [node for node in nodes(db, sql) if node.get("Engine Rows") or (node.get("Tier") == "cold" and node["Actual Loops"])] == []
    assert rows(db, sql, "by_rows") == rows(db, sql, "heap")


@pytest.mark.slow
def test_a_lookup_without_the_time_asks_only_the_partition_that_can_have_its_key(bare, tables, db):
    def asked(key):
        sql = f"SELECT * FROM @ WHERE id = {key}"
        # A session keeps the summaries that it has read.
        with connect(bare) as new:
            assert rows(new, sql, "by_rows") == rows(new, sql, "heap")
            return [node["Relation Name"] for node in nodes(new, sql) if node.get("Engine Bytes")]

    first, last = db.execute("SELECT min(id), max(id) FROM heap_2").fetchone()
    assert asked(first) == asked(last) == ["by_rows_2"]
    # A summary of an earlier release gets its lower bound, and a pass lowers that.
    with bare.connect() as admin:
        admin.execute("""UPDATE coldfront.lake_summary SET columns = regexp_replace(columns, '"least":.*?]],', '') WHERE iceberg_table ~ 'by_rows_0'""")
        assert asked(first) == ["by_rows_0", "by_rows_2"]
        admin.execute("SELECT coldfront._refresh_summary(coldfront._table_ref('public', 'by_rows_0'))")
    assert asked(first) == ["by_rows_2"]
    negate = "UPDATE by_rows SET id = -id WHERE abs(id) = 13000; UPDATE heap SET id = -id WHERE abs(id) = 13000"
    db.execute(negate)
    db.execute("CALL coldfront.archive_now('by_rows')")
    assert asked(-13000) == ["by_rows_0"]
    db.execute(negate)


def test_a_cached_plan_reads_the_partitions_that_it_did_not_expect(tables, db):
    db.execute("SET plan_cache_mode = force_generic_plan; SET app.days = 300")
    for table in "heap", "by_rows":
        db.execute(f"PREPARE {table} AS SELECT count(*), sum(amount) FROM {table} WHERE ts >= current_date - current_setting('app.days')::int")
    for days in 300, 1000, 10:
        db.execute(f"SET app.days = {days}")
        assert rows(db, "EXECUTE @", "by_rows") == rows(db, "EXECUTE @", "heap")


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE @ SET amount = 1, ts = ts + '200 days' WHERE id % 900 = 0 AND id > 5000; DELETE FROM @ WHERE id % 1000 = 1",
        "INSERT INTO @ VALUES (0, current_date - 650, 1, 'NaN')",
        "ALTER TABLE @ DETACH PARTITION @_1; DROP TABLE @_0; TRUNCATE @_2",
        "CREATE TABLE @_rest PARTITION OF @ DEFAULT; INSERT INTO @ VALUES (0, '2000-01-01', 1, 5)",
        "UPDATE kinds SET name = name || total FROM (SELECT kind, count(*) AS total FROM @ GROUP BY 1) AS t WHERE t.kind = kinds.kind",
        "DECLARE c CURSOR FOR SELECT * FROM @ WHERE amount = 12.5 AND id BETWEEN 9000 AND 9999; FETCH c; DELETE FROM @ WHERE CURRENT OF c; CLOSE c",
    ],
)
def test_a_report_sees_the_changes_of_its_transaction(tables, db, change):
    results = []
    for table in "heap", "by_rows":
        with db.transaction(force_rollback=True):
            db.execute(change.replace("@", table))
            results.append([rows(db, sql, table) for sql in (REPORTS[1], REPORTS[3])])
    assert results[0] == results[1]


def test_a_reader_needs_privileges_only_on_the_table_and_obeys_its_policy(tables, db):
    with db.transaction(force_rollback=True):
        db.execute("GRANT SELECT (kind, amount) ON heap, by_rows TO other; RESET ROLE; SET LOCAL ROLE other")
        assert rows(db, REPORTS[1], "by_rows") == rows(db, REPORTS[1], "heap") and fetched(db, REPORTS[1]) == 7
        with db.transaction(force_rollback=True):
            db.execute("SET LOCAL ROLE app; ALTER TABLE by_rows ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON by_rows USING (kind = 1); SET LOCAL ROLE other")
            assert db.execute("SELECT kind, count(*) FROM by_rows GROUP BY kind").fetchall() == [(1, 2000)]
        fails(db, "SELECT max(note) FROM by_rows", "42501")
