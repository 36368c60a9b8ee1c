"""A statement that rewrites a table sends its cold rows straight to new data files.

A heap table is the oracle, an ordinary role runs the statements, and PyIceberg judges what the files hold.
"""

import signal

import psycopg
import pyarrow as pa
import pytest
import test_deferred_defaults
from archive import Archiver
from probe import Running, engine_of, fails, postmaster, waits_for
from test_deferred_defaults import Twins

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
bare, t = test_deferred_defaults.bare, test_deferred_defaults.t

FORMS = ["wal", "lake", "rows", "partitions"]
COLUMNS = "id int, ts date NOT NULL, n int, price numeric(12,2), seen timestamp, v text"
HEAP_PART = """SELECT pg_relation_size(c.oid) FROM pg_class AS c JOIN pg_am AS m ON m.oid = relam
                WHERE amname = 'iceberg' AND (c.oid = 't'::regclass OR pg_partition_root(c.oid) = 't'::regclass)"""
CHECKSUM = "SELECT count(*), sum(hashtext(r::text)) FROM {0} AS r"
PAGE_BYTES = 8192


def create(t: Twins, form: str, rows: int = 500) -> None:
    """Row 0 is recent, and all others are cold."""
    clause = {"rows": "", "partitions": "PARTITION BY RANGE (ts)"}.get(form, "USING iceberg")
    t.db.execute(f"CREATE TABLE h ({COLUMNS}); CREATE TABLE t ({COLUMNS}) {clause}")
    for name, first, end in [("old", "2020-01-01", "2021-01-01"), ("new", "2021-01-01", "2100-01-01")] * (form == "partitions"):
        t.db.execute(f"CREATE TABLE {name} PARTITION OF t FOR VALUES FROM ('{first}') TO ('{end}'); ALTER TABLE {name} OWNER TO shop")
    t.both("ALTER TABLE {0} OWNER TO shop",
           f"""INSERT INTO {{0}} SELECT i, '2020-02-01', i, i / 4.0, timestamp '2020-03-01' + i * interval '3 hours', md5(i::text)
                 FROM generate_series(1, {rows}) AS i""")  # fmt: skip
    if form in ("rows", "partitions"):
        t.db.execute(f"CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '90 days', method => '{form}')")
        Archiver(t.bare, t.bare.dir).run(f"{t.schema}.t")
    else:
        t.drain()
        t.db.execute("VACUUM FULL t")
    if form == "lake":
        t.db.execute("SELECT coldfront.set_write_path(%s, 't', 'lake')", [t.schema])
    t.both("INSERT INTO {0} (id, ts, n) VALUES (0, '2090-01-01', 0)")


def rewrite(t: Twins, change: str) -> None:
    with t.db.transaction():
        t.alter(change)
        assert t.db.execute(HEAP_PART).fetchone()[0] <= PAGE_BYTES, change
        t.agree()
    t.agree()


def rejected(t: Twins, change: str, state: str, tables: str = "ht") -> None:
    for table in tables:
        fails(t.db, f"SET LOCAL ROLE shop; ALTER TABLE {table} {change}", state)


def lake_agrees(t: Twins, columns: str, first_id: int = 10) -> None:
    found = t.iceberg().scan(f"id >= {first_id}").to_arrow().sort_by("id")
    right = t.db.execute(f"SELECT {columns} FROM h WHERE id >= {first_id} ORDER BY id")
    assert list(zip(*(found[column.name].to_pylist() for column in right.description), strict=True)) == right.fetchall()


@pytest.mark.slow
@pytest.mark.postgres(17, "SET EXPRESSION")
@pytest.mark.parametrize("form", FORMS)
def test_rows_stay_cold(t: Twins, form: str) -> None:
    create(t, form)
    t.db.execute("SET TimeZone = 'America/New_York'")
    t.alter("ADD paid boolean DEFAULT true, ADD PRIMARY KEY (id, ts)")
    for number, change in enumerate((
        "ALTER price TYPE numeric",
        "ALTER n TYPE text, ALTER seen TYPE timestamptz, ALTER id TYPE bigint",
        "ALTER n TYPE int[] USING ARRAY[n::int, length(v)], DROP v, ADD v text DEFAULT 'new'",
        "ADD twice bigint GENERATED ALWAYS AS (id * 2) STORED, ADD r int DEFAULT floor(random())",
        "ALTER twice SET EXPRESSION AS (id * 3)",
    ), 1):  # fmt: skip
        t.both(f"DELETE FROM {{0}} WHERE id = {number + 10}", f"UPDATE {{0}} SET price = -price WHERE id = {number}")
        rewrite(t, change)
    t.compact()
    lake_agrees(t, "id, n, price::text, seen, v, paid, twice, r")
    assert "coldfront.rewrite" not in t.iceberg().properties
    t.alter("ADD serial int GENERATED ALWAYS AS IDENTITY")
    assert t.db.execute(HEAP_PART).fetchone()[0] <= PAGE_BYTES
    t.agree("SELECT count(DISTINCT serial), max(serial) FROM {0}")
    fails(t.db, "INSERT INTO t (id, ts) VALUES (99, '2020-02-01')", "23505")


@pytest.mark.slow
@pytest.mark.parametrize("form", ["wal", "rows", "partitions"])
def test_a_rewrite_validates_constraints(t: Twins, form: str) -> None:
    create(t, form)
    t.db.execute("""SET ROLE shop; CREATE DOMAIN short AS text CHECK (VALUE <> '77');
                    CREATE TABLE parent (n numeric PRIMARY KEY); INSERT INTO parent SELECT generate_series(-1, 600); RESET ROLE""")
    t.alter("ALTER n SET NOT NULL, ADD CHECK (n >= 0), ADD UNIQUE (n, ts), ADD FOREIGN KEY (n) REFERENCES parent")
    t.both("SET ROLE shop; CREATE TABLE {0}_child (n int, ts date, FOREIGN KEY (n, ts) REFERENCES {0} (n, ts)); RESET ROLE",
           "INSERT INTO {0}_child VALUES (88, '2020-02-01')", "UPDATE {0} SET v = 'undrained' WHERE id = 1", "DELETE FROM {0} WHERE id = 2")  # fmt: skip
    change = "ALTER n TYPE numeric USING CASE id WHEN {} THEN {} ELSE n END"
    for row, value, state in (
        (77, "NULL", "23502"), (77, "-1", "23514"), (77, "78", "23505"), (77, "1", "23505"), (77, "601", "23503"), (88, "600", "23503"),
        (77, "1 / (n - 77)", "22012"),
    ):  # fmt: skip
        rejected(t, change.format(row, value), state)
    rejected(t, "ALTER id TYPE short", "23514")
    rejected(t, "ADD g int GENERATED ALWAYS AS (id % 400) STORED, ADD UNIQUE (g, ts)", "23505")
    t.agree()
    rewrite(t, change.format(77, 2))


@pytest.mark.slow
@pytest.mark.parametrize("form", ["wal", "rows", "partitions"])
def test_some_changes_rewrite_only_the_cold_rows(t: Twins, form: str) -> None:
    """PostgreSQL keeps the storage of the hot rows for these changes, as it does for a heap table."""
    create(t, form)
    t.db.execute("SET TimeZone = 'UTC'")
    t.alter("ADD third numeric(9,2) GENERATED ALWAYS AS (id / 3.0) STORED, ADD UNIQUE (price, ts)")
    t.db.execute("SET ROLE shop; CREATE TABLE moments AS SELECT seen::timestamptz FROM h; ALTER TABLE moments ADD UNIQUE (seen); RESET ROLE")
    t.alter("ADD FOREIGN KEY (seen) REFERENCES moments (seen)")
    t.both("DELETE FROM {0} WHERE id = 20", "UPDATE {0} SET price = -1 WHERE id = 2")
    storage = f"SELECT pg_relation_filenode('{'new' if form == 'partitions' else 't'}')"
    before = t.db.execute(storage).fetchone()
    rejected(t, "ALTER price TYPE numeric, ADD CHECK (price <> 50)", "23514")
    rewrite(t, "ALTER price TYPE numeric USING price::numeric, ALTER third TYPE numeric, ALTER seen TYPE timestamptz, DROP n, ADD n int DEFAULT 7")
    assert t.db.execute(storage).fetchone() == before
    lake_agrees(t, "id, price::text, third::text, seen, n")
    fails(t.db, "INSERT INTO t (ts, price) VALUES ('2020-02-01', 50)", "23505")


def test_indexes_that_are_only_rebuilt(t: Twins) -> None:
    create(t, "wal")
    t.db.execute("""CREATE FUNCTION inverse(anyelement) RETURNS int IMMUTABLE LANGUAGE plpgsql
                    AS $$BEGIN RETURN 1 / ((to_jsonb($1) ->> 'n')::int + 7); END$$""")
    t.both("CREATE INDEX ON {0} (inverse({0}))")
    rejected(t, "ALTER n TYPE int USING -n", "22012")
    t.both("DROP INDEX {0}_inverse_idx")
    for table in "ht":
        with t.bare.connect(autocommit=False) as writer:
            t.db.execute("SET lock_timeout = '100ms'")
            writer.execute(f"LOCK {t.schema}.{table} IN ROW EXCLUSIVE MODE")
            fails(t.db, f"CREATE UNIQUE INDEX CONCURRENTLY ON {table} (v)", "55P03")
    t.both("RESET lock_timeout; UPDATE {0} SET v = 'same' WHERE id IN (5, 6)")
    t.drain()
    for change in "ALTER n TYPE text", "ALTER n TYPE bigint":
        rejected(t, change, "23505")


@pytest.mark.slow
def test_savepoints_and_snapshots(t: Twins) -> None:
    create(t, "wal")
    t.db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    t.both("DELETE FROM {0} WHERE id = 20")
    rewrite(t, "ALTER n TYPE text")
    with t.db.transaction(force_rollback=True):
        rewrite(t, "ALTER n TYPE numeric USING n::int * 2")
    with pytest.raises(psycopg.errors.DivisionByZero), t.db.transaction():
        t.db.execute("ALTER TABLE t ALTER price TYPE float8 USING 1 / (id - 400)")
    t.both("UPDATE {0} SET n = 'x' WHERE id = 21")
    rewrite(t, "ALTER price TYPE text USING n || price")
    t.db.execute("COMMIT")
    lake_agrees(t, "id, n, price")
    with t.db.transaction(force_rollback=True):
        rewrite(t, "ALTER n TYPE int USING 1")
    t.agree()
    lake_agrees(t, "id, n, price")


@pytest.mark.slow
def test_an_older_snapshot_sees_no_half_of_a_rewritten_table(t: Twins) -> None:
    create(t, "partitions", 10)
    with t.bare.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT")
        rewrite(t, "ALTER n TYPE int USING n + 100")
        fails(reader, f"TABLE {t.schema}.t", "40001")


def test_a_default_can_read_its_table(t: Twins) -> None:
    t.create()
    t.both("CREATE FUNCTION {0}_sum() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT sum(id) FROM {0}); END'")
    rewrite(t, "ADD total bigint DEFAULT {0}_sum()")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("form", ["wal", "rows"])
def test_values_beyond_the_lake(t: Twins, form: str) -> None:
    create(t, form)
    change = "ALTER seen TYPE date USING CASE id WHEN 5 THEN 'infinity' ELSE seen END"
    if form == "wal":
        rejected(t, change, "22008", "t")
    else:
        rewrite(t, change)
        rewrite(t, "ALTER ts TYPE date USING CASE id WHEN 6 THEN '2095-01-01' ELSE ts END")
        rewrite(t, "ALTER ts TYPE timestamp")
    t.agree()
    lake_agrees(t, "id, ts")


@pytest.mark.slow
def test_an_interrupted_rewrite_of_a_large_table_fails(t: Twins) -> None:
    """It takes many batches. A rewrite is held at its last row, while something happens that it must not survive."""
    rows = 60_000
    create(t, "wal", rows)
    held = f"""ALTER TABLE {t.schema}.t ALTER n TYPE text
               USING CASE id WHEN {rows} THEN pg_advisory_xact_lock(1)::text END"""

    def append() -> None:
        table = t.iceberg()
        table.append(pa.Table.from_pylist([{"id": -1, "ts": 0, "n": 5}], table.schema().as_arrow()))
        t.db.execute("INSERT INTO h VALUES (-1, '1970-01-01', 5)")

    def crash() -> None:
        t.bare.pg.kill()
        t.bare.pg.start()
        t.db = t.bare.connect(options=f"-csearch_path={t.schema}", prepare_threshold=None)

    for disturb in append, lambda: engine_of(postmaster(t.bare)).send_signal(signal.SIGKILL), crash:
        with t.bare.connect() as other:
            t.db.execute("SELECT pg_advisory_lock(1)")
            running = Running(other, held)
            waits_for(t.db, running.pid, "Lock")
            disturb()
            t.db.execute("SELECT pg_advisory_unlock_all()")
            assert running.join().error
        t.agree(CHECKSUM)
    with t.db:
        t.db.execute("ALTER TABLE h ALTER n TYPE text")
        before = t.db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
        t.db.execute("ALTER TABLE t ALTER n TYPE text")
        # The new files go through the WAL, but the rows do not.
        logged = "SELECT pg_current_wal_insert_lsn() - %s - lake_bytes < pg_relation_size('h') / 4 FROM coldfront.table_size('t')"
        assert t.db.execute(logged, before).fetchone()[0]
        t.agree(CHECKSUM)
        lake_agrees(t, "id, n, v", -1)


@pytest.mark.parametrize("change", ["ALTER id TYPE numeric", "ADD r float8 DEFAULT random()", "ADD filled text DEFAULT 'x'"])
def test_the_indexes_are_ready_when_the_lock_ends(t: Twins, change: str) -> None:
    create(t, "wal")
    t.db.execute("ALTER TABLE t ADD PRIMARY KEY (id); CREATE INDEX ON t (v)")
    with t.db.transaction():
        # With another reader, a small table gets a default in its files at once.
        t.db.execute(test_deferred_defaults.OTHER_READER)
        t.db.execute(f"ALTER TABLE t {change}")
        assert t.db.execute("SELECT state FROM coldfront.index_status WHERE schema_name = current_schema").fetchall() == [("ready",)] * 2
        t.db.execute(test_deferred_defaults.NO_OTHER_READER)
