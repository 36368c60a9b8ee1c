"""Every writer gives a table with an index small pages, so that a lookup unpacks little, and other engines read such files."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import duckdb
import psutil
import pyarrow.parquet as pq
import pytest
from bare import Bare
from cold_indexes import SETTINGS, Twins
from conftest import SCRATCH
from data_pages import PAYMENTS, page_sizes, payments
from metrics import engine_counter
from ports import free_port
from probe import engine, fails, kill_engine
from recovery import run_program
from stack import wait_until
from warehouse import findings, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# The writer notices that a page is full only after a batch of up to 2 KiB.
SMALL = 11 << 10
ROWS = 40_000


@pytest.fixture(scope="module")
def bare():
    settings = {**SETTINGS, "coldfront.first_pass_min_size": "0", "coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}
    with Bare(SCRATCH / f"small-pages-{os.getpid()}", **settings) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(options="-c coldfront.force_plan=index") as connection:
        yield connection


def paths(bare, name: str) -> list[Path]:
    with sql_catalog(bare.pg) as catalog:
        return [Path(task.file.file_path) for task in catalog.load_table(("public", name)).scan().plan_files()]


def largest_page(bare, name: str) -> int:
    return max(size for path in paths(bare, name) for sizes in page_sizes(path).values() for size in sizes)


def file_bytes(bare, name: str) -> int:
    return sum(path.stat().st_size for path in paths(bare, name))


def tier(bare, db, name: str, columns: str, rows: str) -> Twins:
    t = Twins(db, name)
    t.both(f"CREATE TABLE @ ({columns}); INSERT INTO @ {rows}; ANALYZE @")
    db.execute(f"CALL coldfront.tier_table('{name}', time_column => 'ts', hot_period => '30 days')")
    run_program(bare.pg, "archiver", "run", "--table", f"public.{name}")
    return t


def unpacked(bare, t: Twins, query: str) -> int:
    """Returns the bytes that a query unpacks, after comparing its result."""
    before = engine_counter(bare.pg, "index_unpacked_bytes")
    t.compare(query)
    return engine_counter(bare.pg, "index_unpacked_bytes") - before


@pytest.mark.slow
def test_tier_table_writes_small_pages_for_an_integer_key(bare, db):
    t = tier(bare, db, "payments", PAYMENTS, payments(ROWS))
    tier(bare, db, "keyless", PAYMENTS.replace(" PRIMARY KEY", ""), payments(ROWS))
    assert largest_page(bare, "payments") <= SMALL < 100_000 < largest_page(bare, "keyless")
    assert file_bytes(bare, "payments") <= 1.05 * file_bytes(bare, "keyless")
    (path,) = paths(bare, "payments")
    group = pq.read_metadata(path).row_group(0)
    assert (group.column(2).compression, group.column(0).compression) == ("SNAPPY", "ZSTD")

    # The first row also needs the dictionaries, and a neighbor needs nothing that is not cached.
    kill_engine(bare)
    t.compare("SELECT * FROM @ WHERE id = 1")
    assert 0 < unpacked(bare, t, "SELECT * FROM @ WHERE id = 30000") <= 6 * SMALL
    assert unpacked(bare, t, "SELECT * FROM @ WHERE id = 30001") == 0

    expected = db.execute("SELECT id, reference::text, customer, amount, state FROM payments_heap ORDER BY id").fetchall()
    query = "SELECT id, reference::text, customer, amount, state FROM read_parquet(?) ORDER BY id"
    assert duckdb.connect().execute(query, [str(path)]).fetchall() == expected
    with sql_catalog(bare.pg) as catalog:
        rows = catalog.load_table(("public", "payments")).scan().to_arrow().sort_by("id").to_pylist()
    assert [(row["id"], str(row["reference"]), row["customer"], row["amount"], row["state"]) for row in rows] == expected

    db.execute(f"INSERT INTO payments SELECT id + {ROWS}, ts, reference, customer, amount, state FROM payments_heap WHERE id <= 5000")
    run_program(bare.pg, "archiver", "run", "--table", "public.payments")
    db.execute("SELECT coldfront.drain('payments')")
    assert len(paths(bare, "payments")) > 1 and largest_page(bare, "payments") <= SMALL


@pytest.mark.slow
def test_archived_partitions_have_small_pages(bare, db):
    db.execute(f"CREATE TABLE parted ({PAYMENTS.replace(' PRIMARY KEY', '')}, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts)")
    db.execute("CREATE TABLE parted_old PARTITION OF parted FOR VALUES FROM ('2024-01-01') TO ('2024-02-01')")
    db.execute(f"INSERT INTO parted {payments(5000)}")
    db.execute("CALL coldfront.tier_table('parted', time_column => 'ts', hot_period => '30 days', method => 'partitions')")
    run_program(bare.pg, "archiver", "run", "--table", "public.parted")
    assert largest_page(bare, "parted") <= SMALL


@pytest.mark.slow
def test_drains_rewrites_and_the_compactor_write_small_pages(bare, db):
    t = Twins(db, "written").create(PAYMENTS.replace(" PRIMARY KEY", ""), payments(10_000))
    (large,) = paths(bare, "written")
    t.both("CREATE INDEX ON @ (customer)")
    t.write(f"INSERT INTO @ {payments(3000)}")
    (drained,) = set(paths(bare, "written")) - {large}
    assert max(page_sizes(drained)["reference"]) <= SMALL < max(page_sizes(large)["reference"])
    # The large row group could be copied as it is.
    run_program(bare.pg, "compactor", "run", "--table", "public.written", "--min-input-files", "2")
    (merged,) = paths(bare, "written")
    assert largest_page(bare, "written") <= SMALL
    t.both("ALTER TABLE @ ALTER customer TYPE bigint USING customer + 1")
    assert merged not in paths(bare, "written") and largest_page(bare, "written") <= SMALL
    t.compare_indexed("SELECT * FROM @ WHERE customer < 100 ORDER BY customer, id")

    db.execute(f"CREATE TABLE converted ({PAYMENTS}); INSERT INTO converted {payments(3000)}")
    db.execute("ALTER TABLE converted SET ACCESS METHOD iceberg")
    db.execute("SELECT coldfront.drain('converted')")
    assert largest_page(bare, "converted") <= SMALL


def test_a_restore_writes_small_pages_before_it_creates_the_indexes(bare, db):
    Twins(db, "dumped").create(PAYMENTS, payments(3000))
    dump, server = str(bare.pg.dir / "dumped.sql"), f"host=127.0.0.1 port={bare.pg.port} user={bare.pg.user} dbname={bare.pg.dbname}"
    bare.pg.tool("pg_dump", "-d", server, "-t", "dumped", "-f", dump)
    db.execute("DROP TABLE dumped")
    bare.pg.tool("psql", "-d", server, "-v", "ON_ERROR_STOP=1", "-f", dump)
    db.execute("SELECT coldfront.drain('dumped')")
    assert largest_page(bare, "dumped") <= SMALL


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize(
    ("name", "value", "page_max"),
    [
        ("events", "jsonb_build_object('user', hashint4(i) % 9999, 'path', '/shop/item/' || hashint4(-i) % 999, 'agent', 'Mozilla/5.0 (X11)')", 36),
        # Each text comes again after 24 KiB, so only a much larger page compresses well.
        ("echoes", "(SELECT md5(i::text) || string_agg(md5(i % 96 || '.' || j), '') FROM generate_series(1, 8) AS j)", 520),
    ],
    ids=["events", "echoes"],
)
def test_files_grow_by_at_most_a_tenth(bare, db, name, value, page_max):
    for table, key in (name, "PRIMARY KEY"), (f"{name}_keyless", ""):
        db.execute(f"CREATE TABLE {table} (id int {key}, body text) USING iceberg")
        db.execute(f"INSERT INTO {table} SELECT i, {value} FROM generate_series(1, 20000) AS i")
        db.execute("SELECT coldfront.drain(%s)", [table])
    assert file_bytes(bare, name) <= 1.1 * file_bytes(bare, f"{name}_keyless")
    assert largest_page(bare, name) <= page_max << 10


@pytest.mark.slow
def test_a_large_dictionary_is_unpacked_once(bare, db):
    rows = "SELECT i, 'https://example.com/' || md5((hashint4(i) % 4000)::text) FROM generate_series(1, 70000) AS i"
    t = Twins(db, "visits").create("id int PRIMARY KEY, url text", rows)
    kill_engine(bare)
    db.execute("SELECT coldfront.ensure_attached()")
    assert unpacked(bare, t, "SELECT * FROM @ WHERE id = 1") > 400_000
    assert 0 < unpacked(bare, t, "SELECT * FROM @ WHERE id = 60000") <= 2 * SMALL


def test_distinct_strings_get_no_dictionary(bare, db):
    t = Twins(db, "users").create("id int PRIMARY KEY, mail text", "SELECT i, hashint4(i) || '.example.com' FROM generate_series(1, 9000) AS i")
    (path,) = paths(bare, "users")
    assert not pq.read_metadata(path).row_group(0).column(1).has_dictionary_page
    t.compare_indexed("SELECT * FROM @ WHERE id = 5000")


@pytest.mark.slow
def test_a_damaged_page_fails_only_its_own_lookups(bare, db):
    t = Twins(db, "damaged").create(PAYMENTS, payments(ROWS))
    t.compare_indexed("SELECT id FROM @ WHERE id = 1")
    (path,) = paths(bare, "damaged")
    intact = path.read_bytes()
    (reference,) = db.execute("SELECT reference FROM damaged_heap WHERE id = 20000").fetchone()
    at = intact.index(reference.bytes)
    path.write_bytes(intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
    kill_engine(bare)
    t.compare("SELECT * FROM @ WHERE id = 18000")
    db.execute("DO 'DECLARE found damaged; BEGIN FOR key IN 19199..19499 LOOP SELECT * INTO STRICT found FROM damaged WHERE id = key; END LOOP; END'")
    assert path.name in str(fails(db, "SELECT * FROM damaged WHERE id = 20000", "XX001"))
    path.write_bytes(intact)
    t.compare("SELECT * FROM @ WHERE id = 20000")
    wait_until("the file to be closed", lambda: str(path) not in [file.path for file in psutil.Process(engine(bare).pid).open_files()])


@pytest.mark.slow
def test_check_advises_a_rewrite_once_it_would_pay(bare, db):
    rows = "SELECT i, repeat(encode(sha512(int4send(i)), 'hex'), 15) FROM generate_series(1, 20000) AS i"
    t = Twins(db, "loaded").create("id int, body text", rows)
    t.both("ALTER TABLE @ ADD PRIMARY KEY (id)")
    t.compare("SELECT * FROM @ WHERE id = 1")
    assert findings(db, "indexes") == []
    scattered = f"SELECT * FROM @ WHERE id = ANY ('{{{','.join(map(str, range(1, 20000, 500)))}}}') ORDER BY id"
    assert unpacked(bare, t, scattered) > 32 << 20
    ((severity, problem, remedy),) = findings(db, "indexes")
    assert severity == "warning" and problem.startswith("lookups in public.loaded are slow")
    program, *arguments = shlex.split(remedy)
    run_program(bare.pg, program.removeprefix("coldfront-"), *arguments)
    assert findings(db, "indexes") == []
    assert largest_page(bare, "loaded") <= 70 << 10
    t.compare_indexed(scattered)
