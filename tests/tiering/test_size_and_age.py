"""The work of statements and passes follows what they change, however large or old a table is. `make bench WHAT=scale` has the times."""

from __future__ import annotations

import os
import re
import subprocess

import psycopg
import pytest
from archive import Archiver
from bare import Bare
from cold_indexes import Twins, files, set_size, status
from compact import Compactor
from conftest import SCRATCH
from metrics import engine_counter, scrape, total
from ports import free_port
from probe import Running, kill_engine
from recovery import iceberg_table, standby_of
from stack import wait_until
from wraparound import install_xid_skipping, skip_xids

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

METRICS = f"127.0.0.1:{free_port()}"
TIER = "CALL coldfront.tier_table('{}', time_column => 'ts', hot_period => '30 days')"


@pytest.fixture(scope="module")
def bare():
    settings = {"coldfront.drain_ms": "0", "coldfront.engine_metrics_listen": METRICS}
    with Bare(SCRATCH / f"size-and-age-{os.getpid()}", autovacuum="off", **settings) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as db:
        yield db
        db.execute("DELETE FROM coldfront.partition_config")


def tiered(bare: Bare, db, name: str, rows: int, hot: int = 100) -> Archiver:
    """The first rows are cold, and lie in two different years."""
    days = f"CASE WHEN i > {rows} THEN 0 WHEN i > {rows} / 2 THEN 100 ELSE 900 END"
    db.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, ts date, n int DEFAULT 0)")
    db.execute(f"INSERT INTO {name} SELECT i, current_date - {days} FROM generate_series(1, {rows + hot}) AS i; {TIER.format(name)}")
    archiver = Archiver(bare, bare.dir, f"-c%20coldfront.pass_batch_rows%3D{rows // 4}")
    archiver.run(f"public.{name}")
    return archiver


def plan(db, query: str) -> str:
    return "\n".join(line for (line,) in db.execute(f"EXPLAIN (ANALYZE) {query}", prepare=False))


def maintain_automatically(bare: Bare, db, name: str) -> None:
    db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
    db.execute("SELECT pg_reload_conf()")
    try:
        db.execute("UPDATE coldfront.tiered_views SET created_at = created_at - interval '1 hour' WHERE table_name = %s", [name])
        db.execute("DELETE FROM coldfront.maintenance_run; DELETE FROM coldfront.compacted_version")
        wait_until("the reload", lambda: db.execute("SELECT FROM coldfront._due_maintenance()").rowcount)
        Compactor(bare, bare.dir).call("auto")
    finally:
        db.execute("ALTER SYSTEM RESET coldfront.auto_maintenance")
        db.execute("SELECT pg_reload_conf()")


@pytest.mark.slow
def test_delete_files_are_merged_and_data_files_stay(bare, db):
    tiered(bare, db, "updated", 40_000)
    planned = lambda: {task.file.file_path: task.delete_files for task in iceberg_table(bare, "updated").scan().plan_files()}  # noqa: E731
    archived = planned().keys()
    for number in range(1, 13):
        db.execute(f"UPDATE updated SET n = n + 1 WHERE id % 5000 = {number}")
        db.execute("SELECT coldfront.drain('updated')")
    assert max(map(len, planned().values())) == 12
    maintain_automatically(bare, db, "updated")
    now = planned()
    large = [path for path in archived if path in now]
    assert len(large) >= 4 and all(len(now[path]) <= 1 for path in large)
    assert db.execute("SELECT count(*), sum(n) FROM updated").fetchone() == (40_100, 9 * 12)
    theirs = iceberg_table(bare, "updated").scan().to_arrow()
    assert (theirs.num_rows, sum(theirs["n"].to_pylist())) == (40_000, 8 * 12)


@pytest.mark.slow
def test_archived_files_grow_to_the_target_size_after_the_recovery_window(bare, db):
    db.execute("CREATE TABLE grown (id int, ts date, noise bytea)")
    noise = "(SELECT string_agg(sha256(int8send(i * 100::bigint + n)), '') FROM generate_series(1, 50) AS n)"
    db.execute(f"INSERT INTO grown SELECT i, '2020-01-01', {noise} FROM generate_series(1, 15000) AS i; {TIER.format('grown')}")
    Archiver(bare, bare.dir, "-c%20coldfront.pass_batch_rows%3D3000").run("public.grown")
    sizes = lambda: sorted(task.file.file_size_in_bytes for task in iceberg_table(bare, "grown").scan().plan_files())  # noqa: E731
    archived, checksum = sizes(), db.execute("SELECT count(*), sum(hashbytea(noise)) FROM grown").fetchone()
    assert len(archived) >= 5 and archived[-4] > 4 << 20

    def set_property(name: str, value: int) -> None:
        db.execute(f"SELECT duckdb.raw_query($$CALL set_iceberg_table_properties(ice.public.grown, {{'{name}': '{value}'}})$$)")

    set_property("write.target-file-size-bytes", sum(archived[-4:]) + (1 << 20))
    maintain_automatically(bare, db, "grown")
    assert sizes() == archived
    set_property("coldfront.merge-archived-files-since", 1)
    maintain_automatically(bare, db, "grown")
    assert sizes()[-1] > 3 * archived[-1]
    assert db.execute("SELECT count(*), sum(hashbytea(noise)) FROM grown").fetchone() == checksum


@pytest.mark.slow
def test_an_overtaken_transaction_reads_only_the_files_that_it_needs(bare, db):
    db.execute("CREATE TABLE overtaken (id int, part int, n int DEFAULT 0) USING iceberg WITH (partition_by = 'part')")
    db.execute("INSERT INTO overtaken SELECT i, i / 10 FROM generate_series(0, 1499) AS i")
    db.execute("SELECT coldfront.drain('overtaken')")
    before = set(bare.warehouse.rglob("*.parquet"))
    db.execute("DELETE FROM overtaken WHERE id = 1499")
    db.execute("SELECT coldfront.drain('overtaken')")
    (delete_file,) = set(bare.warehouse.rglob("*.parquet")) - before
    content = delete_file.read_bytes()
    db.execute("INSERT INTO overtaken VALUES (2000, 200)")
    with bare.connect() as first, bare.connect() as second:
        for old in first, second:
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM overtaken WHERE id = 0")
        db.execute("UPDATE overtaken SET n = 1 WHERE id = 1205")
        db.execute("SELECT coldfront.drain('overtaken')")
        delete_file.write_bytes(b"damaged")
        assert first.execute("UPDATE overtaken SET n = 2 WHERE id IN (7, 1206, 2000)").rowcount == 3
        first.execute("ROLLBACK")
        delete_file.write_bytes(content)
        # With this many files, it lists all of them before it meets the changed row.
        with pytest.raises(psycopg.errors.SerializationFailure):
            second.execute("UPDATE overtaken SET n = 2 WHERE id % 10 = 5")


@pytest.mark.slow
def test_a_round_drains_the_oldest_small_backlogs():
    with Bare(SCRATCH / f"many-tables-{os.getpid()}", **{"coldfront.drain_ms": "1h", "coldfront.drain_tables": "2"}) as bare, bare.connect() as db:
        waiting = "SELECT array_agg(table_name::text ORDER BY table_name) FROM coldfront.stat_relations WHERE undrained_rows > 0"
        for number in range(6):
            db.execute(f"CREATE TABLE t{number} (id int) USING iceberg")
        for number in reversed(range(1, 6)):
            db.execute(f"INSERT INTO t{number} VALUES (1)")
        # Each of these commits starts a worker within the same round.
        for _ in range(2):
            db.execute("SET coldfront.commit_wait = 'lake'; INSERT INTO t0 VALUES (1)")
            wait_until("the worker's exit", lambda: not db.execute("SELECT FROM pg_stat_activity WHERE backend_type = 'coldfront drain'").rowcount)
            assert db.execute(waiting).fetchone() == (["t1", "t2", "t3"],)
        db.execute("ALTER SYSTEM SET coldfront.drain_ms = 100")
        db.execute("SELECT pg_reload_conf()")
        wait_until("the later rounds", lambda: db.execute(waiting).fetchone() == (None,))


@pytest.mark.slow
def test_many_due_partitions_are_archived_together(bare, db):
    db.execute("CREATE TABLE daily (id int, ts date NOT NULL) PARTITION BY RANGE (ts)")
    for age in range(131):
        db.execute(f"CREATE TABLE daily_{age} PARTITION OF daily FOR VALUES FROM (current_date - {age}) TO (current_date - {age} + 1)")
    db.execute("INSERT INTO daily SELECT i, current_date - i % 131 FROM generate_series(1, 1310) AS i")
    db.execute(TIER.format("daily").replace("')", "', period => 'daily', method => 'partitions')"))
    steps = "SELECT coldfront._next_cutoff('public', 'daily', (current_date - %s)::text)::date - (current_date - %s)"
    assert [db.execute(steps, [age, age]).fetchone()[0] for age in (130, 100, 60)] == [3, 2, 1]
    Archiver(bare, bare.dir).pause_at("cut_over", "run", "--table", "public.daily").kill()
    assert db.execute("""SELECT count(*), (SELECT count(*) FROM coldfront_cold."public.daily") FROM daily""").fetchone() == (1310, 30)


@pytest.mark.slow
def test_a_query_reads_only_the_manifests_of_its_files(bare, db):
    db.execute("CREATE TABLE many (id int, part int) USING iceberg WITH (partition_by = 'part')")
    db.execute("INSERT INTO many SELECT i, i FROM generate_series(1, 1100) AS i")
    db.execute("SELECT coldfront.drain('many')")
    table = iceberg_table(bare, "many")
    assert max(manifest.added_files_count for manifest in table.current_snapshot().manifests(table.io)) <= 1024
    for _ in range(2):
        assert db.execute("SELECT count(*), sum(part) FROM many WHERE id BETWEEN 549 AND 552").fetchone() == (4, 2202)
        assert "Engine Files: 4" in plan(db, "SELECT sum(part) FROM many WHERE id BETWEEN 549 AND 552")
    db.execute("DELETE FROM many WHERE id IN (1, 1100)")
    db.execute("SELECT coldfront.drain('many')")
    assert db.execute("SELECT count(*), min(id), max(id) FROM many").fetchone() == (1098, 2, 1099)
    assert len(list(iceberg_table(bare, "many").scan().plan_files())) == 1098


@pytest.mark.slow
def test_check_reports_delete_files(db):
    db.execute("CREATE TABLE riddled (id int, part int) USING iceberg WITH (partition_by = 'part')")
    db.execute("INSERT INTO riddled SELECT i, i % 50 FROM generate_series(0, 4999) AS i")
    found = "SELECT problem FROM coldfront.check() WHERE problem LIKE '%riddled%delete files%'"
    for number in range(30):
        assert number != 20 or not db.execute(found).rowcount
        db.execute(f"DELETE FROM riddled WHERE id / 50 = {number}")
        db.execute("SELECT coldfront.drain('riddled')")
    ((problem,),) = db.execute(found)
    assert "1450 delete files" in problem


@pytest.mark.slow
def test_check_reports_a_lack_of_locks_and_a_stalled_first_pass(db):
    problems = lambda: [problem for (problem,) in db.execute("SELECT problem FROM coldfront.check() WHERE part = 'scale'")]  # noqa: E731
    db.execute("CREATE TABLE stalled AS SELECT date '2020-01-01' AS ts FROM generate_series(1, 100); SET coldfront.first_pass_min_size = 0")
    db.execute(TIER.format("stalled"))
    assert problems() == []
    db.execute("UPDATE coldfront.row_pass SET advanced_at = now() - interval '2 days'")
    assert ["the first pass over public.stalled has not advanced" in problem for problem in problems()] == [True]
    db.execute("DROP TABLE stalled; CREATE TABLE wide (k int, ts date) PARTITION BY LIST (k)")
    db.execute(TIER.format("wide"))
    db.execute("; ".join(f"CREATE TABLE wide_{number} PARTITION OF wide FOR VALUES IN ({number})" for number in range(800)))
    assert ["takes about 4000 locks" in problem for problem in problems()] == [True]


@pytest.mark.slow
@pytest.mark.privileged
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a file system needs root")
def test_check_reports_a_lack_of_inodes():
    (disk := SCRATCH / f"inodes-{os.getpid()}").mkdir(parents=True)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "nr_inodes=100,mode=777", "tmpfs", disk]).returncode != 0:
        pytest.skip("this machine does not let us mount")
    try:
        with Bare(SCRATCH / f"few-inodes-{os.getpid()}", **{"coldfront.warehouse": str(disk / "lake")}) as bare, bare.connect() as db:
            db.execute("CREATE TABLE t (id int) USING iceberg")
            for reports in 0, 1:
                assert db.execute("SELECT FROM coldfront.check() WHERE problem LIKE '%of its 100 inodes free%'").rowcount == reports
                for number in range(80):
                    (disk / str(number)).touch()
    finally:
        subprocess.run(["umount", "-l", disk], check=True)
        disk.rmdir()


@pytest.mark.slow
def test_the_instances_of_dropped_databases_close(bare, db):
    for number in range(7):
        db.execute(f"CREATE DATABASE dropped_{number}")
        with bare.connect(dbname=f"dropped_{number}") as other:
            other.execute("CREATE EXTENSION coldfront")
            other.execute("CREATE TABLE public.t (id int) USING iceberg; SELECT count(*) FROM public.t")
        db.execute(f"DROP DATABASE dropped_{number} (FORCE)")
    assert total(scrape(METRICS), "engine_instances") >= 7
    wait_until("the idle instances to close", lambda: total(scrape(METRICS), "engine_instances") <= 5, 120)


@pytest.mark.slow
def test_a_ctid_fetches_one_cold_row(bare, db):
    tiered(bare, db, "placed", 4000)
    ((cold,), (other,), (hot,)) = db.execute("SELECT ctid FROM placed WHERE id IN (7, 3000, 4050) ORDER BY id")
    with bare.connect() as second:
        assert second.execute(f"SELECT id FROM placed WHERE ctid = '{cold}'").fetchall() == [(7,)]
        assert "Engine Rows: 1\n" in plan(second, f"SELECT * FROM placed WHERE '{cold}' = ctid")
        assert not re.search("Engine Rows: [1-9]", plan(second, f"SELECT * FROM placed WHERE ctid = '{hot}'"))
        second.execute("SET plan_cache_mode = force_generic_plan; PREPARE change (tid[]) AS UPDATE placed SET n = 1 WHERE ctid = ANY ($1) RETURNING id")
        assert sorted(second.execute(f"""EXECUTE change('{{"{cold}", "{other}", "{hot}", NULL}}')""")) == [(7,), (3000,), (4050,)]
        assert second.execute("EXECUTE change(NULL)").fetchall() == []


def test_analyze_reads_a_bounded_part_of_the_lake(bare, db):
    db.execute("CREATE TABLE sampled (id int, part int) USING iceberg WITH (partition_by = 'part')")
    db.execute("INSERT INTO sampled SELECT i, i / 50000 FROM generate_series(0, 499999) AS i")
    db.execute("SELECT coldfront.drain('sampled')")
    # With this target, the sample is drawn from 120,000 rows, which are three of the ten files.
    db.execute("SET default_statistics_target = 1; ANALYZE sampled")
    cold = "SELECT n_distinct, reltuples FROM pg_stats JOIN pg_class ON relname = tablename"
    cold += " WHERE relname = 'public.sampled' AND attname = 'part' AND relkind = 'f'"
    assert db.execute(cold).fetchone() == (3, 500_000)
    bounds = "SELECT histogram_bounds::text::int[] FROM pg_stats WHERE tablename = 'public.sampled' AND attname = 'id'"
    assert [bound // 50_000 for bound in db.execute(bounds).fetchone()[0]] == [0, 9]


@pytest.mark.slow
def test_small_passes_refresh_the_statistics_of_cold_rows(bare, db):
    archiver = tiered(bare, db, "growing", 4000, hot=20_000)
    db.execute("ANALYZE growing; INSERT INTO growing SELECT -i, '2001-01-01' FROM generate_series(1, 2000) AS i")
    archiver.run("public.growing")
    assert db.execute("""SELECT reltuples FROM pg_class WHERE oid = 'coldfront_cold."public.growing"'::regclass""").fetchone() == (6000,)


@pytest.mark.slow
def test_filters_spare_the_scans_of_an_index_that_does_not_fit(bare, db):
    twins = Twins(db, "keyed").create("k uuid")
    set_size(db, 1)
    try:
        for first in range(0, 80_000, 10_000):
            twins.write(f"INSERT INTO @ SELECT md5(i::text)::uuid FROM generate_series({first}, {first + 9999}) AS i")
        twins.both("ALTER TABLE @ ADD PRIMARY KEY (k)")

        def has_filters() -> bool:
            twins.both("INSERT INTO @ SELECT md5(i::text)::uuid FROM generate_series(0, 79999, 9000) AS i ON CONFLICT DO NOTHING")
            return bool(files(bare.pg, "*.keys"))

        wait_until("a filter", has_filters)
        assert status(db, "keyed_pkey").percent_covered < 100
        began = engine_counter(METRICS, "statements", kind="query")
        twins.both("INSERT INTO @ SELECT md5(i::text)::uuid FROM generate_series(100001, 101000) AS i")
        assert engine_counter(METRICS, "statements", kind="query") - began < 100
        for _ in range(2):
            twins.both("INSERT INTO @ SELECT md5(i::text)::uuid FROM generate_series(1, 90000, 4999) AS i ON CONFLICT DO NOTHING")
            kill_engine(bare)
    finally:
        set_size(db, -1)


@pytest.mark.slow
def test_rows_of_a_table_that_has_outgrown_the_cache():
    settings = {"coldfront.engine_memory_limit_mb": "64", "coldfront.index_size_mb": "1", "coldfront.drain_ms": "0"}
    with Bare(SCRATCH / f"outgrown-{os.getpid()}", **settings) as bare, bare.connect() as db:
        rows = "SELECT i, md5(i::text)::uuid, md5(i || 'b')::uuid, md5(i || 'c')::uuid FROM generate_series(1, 300000) AS i"
        twins = Twins(db, "t").create("id int, a uuid, b uuid, c uuid", rows)
        twins.both("CREATE INDEX ON @ (id); ANALYZE @")
        # The file is older than the index, so its pages have up to 20,000 rows. Each lookup needs another one.
        lookups = [f"SELECT * FROM @ WHERE id = {key}" for key in range(1, 300_000, 20_011)]
        index_files = files(bare.pg)
        for query in lookups:
            assert twins.usage(query)["Rows From Pages"] == 1
            assert twins.compare_indexed(query)["Rows From Copies"] == 1
        # These lookups unpack every page, which evicts the earlier ones and leaves nothing on the disk.
        db.execute("DO 'BEGIN FOR key IN 1..300000 BY 400 LOOP PERFORM a, b, c FROM t WHERE id = key; COMMIT; END LOOP; END'")
        assert twins.usage(lookups[0])["Rows From Pages"] == 1 and files(bare.pg) == index_files
        # The pieces of a block that was verified earlier are still checked.
        for path in bare.warehouse.rglob("*.parquet"):
            content = path.read_bytes()
            with path.open("r+b") as file:
                file.write(content[:4] + content[4 : len(content) // 2].swapcase())
        errors = set()
        for query in lookups:
            try:
                twins.compare(query)
            except psycopg.Error as error:
                errors.add(error.sqlstate)
        assert errors == {"XX001"}


@pytest.mark.slow
def test_indexes_are_ready_after_a_pass_and_on_a_standby(bare, db):
    db.execute("CREATE TABLE ready AS SELECT i AS id, date '2020-01-01' AS ts FROM generate_series(1, 110000) AS i; ALTER TABLE ready ADD PRIMARY KEY (id)")
    db.execute("SET coldfront.first_pass_min_size = 0")
    db.execute(TIER.format("ready"))
    Archiver(bare, bare.dir).run("public.ready")
    assert status(db, "ready_pkey").state == "ready"
    with standby_of(bare) as standby, standby.connect() as copy:
        copy.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
        copy.execute("ALTER SYSTEM SET coldfront.maintenance_naptime = 1")
        copy.execute("SELECT pg_reload_conf()")
        wait_until("the index on the standby", lambda: status(copy, "ready_pkey").state == "ready")


@pytest.mark.slow
def test_retention_beside_a_row_lock_deletes_no_single_rows(bare, db):
    archiver = tiered(bare, db, "retained", 40_000)
    db.execute("CALL coldfront.tier_table('retained', retention_period => '1 year')")
    (position,) = db.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
    with bare.connect(autocommit=False) as locker:
        locker.execute("SELECT FROM retained WHERE id = 39000 FOR KEY SHARE")
        archiver.run("public.retained", code=None, COLDFRONT_ARCHIVER_LOCK_WAIT_S="1")
    archiver.run("public.retained")
    assert db.execute("SELECT min(id), count(*) FROM retained").fetchone() == (20_001, 20_100)
    assert db.execute("SELECT pg_current_wal_insert_lsn() - %s", [position]).fetchone()[0] < 2_000_000


def test_an_idle_pass_leaves_vacuum_alone(bare, db):
    archiver = tiered(bare, db, "vacuumed", 400, hot=50_000)
    with bare.connect() as other:
        other.execute("SET vacuum_cost_delay = 100; SET vacuum_cost_limit = 1")
        vacuum = Running(other, "VACUUM (DISABLE_PAGE_SKIPPING) vacuumed")
        wait_until("the vacuum", lambda: db.execute("SELECT FROM pg_stat_progress_vacuum").rowcount)
        try:
            archiver.run("public.vacuumed", COLDFRONT_ARCHIVER_LOCK_WAIT_S="1")
        finally:
            other.cancel()
        vacuum.fails("57014")


@pytest.mark.slow
def test_shrinking_goes_on_where_it_has_stopped(bare, db):
    db.execute("CREATE TABLE shrunk AS SELECT i AS id, current_date - CASE WHEN i < 45000 THEN 100 ELSE 0 END AS ts FROM generate_series(1, 50000) AS i")
    db.execute(TIER.format("shrunk"))
    archiver, (before,) = Archiver(bare, bare.dir), db.execute("SELECT pg_relation_size('shrunk')").fetchone()
    archiver.pause_at("packing", "run", "--table", "public.shrunk").kill()
    assert db.execute("SELECT in_phase FROM coldfront._begin_row_pass('shrunk')").fetchone() == ("shrinking the heap",)
    archiver.run("public.shrunk")
    assert db.execute("SELECT count(*), pg_relation_size('shrunk') < %s / 4 FROM shrunk", [before]).fetchone() == (50_000, True)


@pytest.mark.slow
def test_serializable_across_a_wraparound():
    with Bare(SCRATCH / f"wraparound-{os.getpid()}", autovacuum="off") as bare, bare.connect() as db:
        install_xid_skipping(bare, db)
        tiered(bare, db, "t", 20_000, hot=2000)
        for _ in range(6):
            skip_xids(bare, db)
            with bare.connect() as first, bare.connect() as second:
                for session, key in (first, 20_001), (second, 21_900):
                    session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT n FROM t WHERE id = {key}")
                for session, key in (first, 20_001), (second, 21_900):
                    session.execute(f"UPDATE t SET n = n + 1 WHERE id = {key}")
                first.execute("COMMIT")
                second.execute("COMMIT")
            db.execute("UPDATE t SET n = n + 1 WHERE id = 1")
            db.execute("SELECT coldfront.drain('t')")
        assert db.execute("SELECT count(*), sum(n) FROM t").fetchone() == (22_000, 18)
