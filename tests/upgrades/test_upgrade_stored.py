"""Data that older releases stored opens whole after an update. tests/data/README.md describes it."""

from __future__ import annotations

import gzip
import os
import shutil
from collections import Counter
from datetime import date
from pathlib import Path

import buckets
import cold_indexes
import lake
import psycopg
import published
import pytest
import stored
from archive import Archiver, left_overs
from bare import Bare
from compact import Compactor
from conftest import SCRATCH
from extension_objects import objects
from probe import fails
from pyiceberg.table import StaticTable
from rollup_tables import computed_rows
from stack import wait_until
from stepped_clock import set_back
from stored import change, differences
from warehouse import clone, started

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

TIERED = ["kept.events", "kept.unfinished"]
RELATIONS = {"0.1.0": ["kept.every_type", *TIERED], "0.2.0": ["kept.direct", "kept.undrained", *TIERED]}
RELATIONS["0.3.0"] = ["kept.by_rows", "kept.keyed", *RELATIONS["0.2.0"]]
RELATIONS["0.4.0"] = ["kept.expiring", "kept.indexed", "kept.defaulted", *RELATIONS["0.3.0"]]
RELATIONS["0.5.0"] = ["kept.untimed", "kept.searched", *RELATIONS["0.4.0"]]
RELATIONS["0.6.0"] = ["kept.converted", *RELATIONS["0.5.0"]]
# These tables are in the middle of their first pass, or before it.
FIRST_PASSES = dict.fromkeys(["0.5.0", "0.6.0"], ["kept.copying", "kept.skipping"])
ROLLUPS = ["kept.expiring_daily", "kept.ledger_daily", "kept.undrained_daily"]
UPDATE = "ALTER EXTENSION coldfront UPDATE"
CONVERT = "CALL coldfront.convert_older_tables()"
# These pass through the hooks of the library, which must not need objects that the database does not have yet.
HEAP_STATEMENTS = [
    "CREATE SCHEMA s", "CREATE TYPE s.mood AS ENUM ('a')", "CREATE DOMAIN s.d AS int", "CREATE TABLE s.t (id int PRIMARY KEY, m s.mood, d s.d)",
    "CREATE TABLE s.p (id int REFERENCES s.t) PARTITION BY RANGE (id)", "CREATE TABLE s.p1 PARTITION OF s.p DEFAULT", "CREATE TABLE s.l (LIKE s.t)",
    "INSERT INTO s.t VALUES (1)", "MERGE INTO s.t USING s.p ON true WHEN MATCHED THEN DELETE", "CREATE TABLE s.c AS TABLE s.t",
    "CREATE VIEW s.v AS SELECT id FROM s.t", "UPDATE s.v SET id = 2", "CREATE INDEX ON s.p (id)", "ALTER TABLE s.t ADD x int", "ALTER TABLE s.t RENAME x TO y",
    "ALTER TYPE s.mood RENAME VALUE 'a' TO 'b'", "ALTER DOMAIN s.d ADD CHECK (VALUE > 0)", "ALTER TABLE s.p RENAME TO q", "ALTER VIEW s.v RENAME TO w",
    "GRANT SELECT ON s.t TO app", "ALTER TABLE s.t OWNER TO app", "COMMENT ON TABLE s.t IS 'x'", "VACUUM ANALYZE s.t", "TRUNCATE s.t CASCADE",
    "DROP VIEW s.w", "DROP TABLE s.q", "ALTER SCHEMA s RENAME TO r", "DROP SCHEMA r CASCADE",
]  # fmt: skip
REAL_TABLE_STATEMENTS = [
    "ALTER TABLE kept.keyed ADD x int", "ALTER TABLE kept.keyed ADD x float DEFAULT random()", "ALTER TABLE kept.keyed ALTER n TYPE text",
    "ALTER TABLE kept.keyed RENAME v TO w", "CREATE INDEX ON kept.keyed (v)", "TRUNCATE kept.keyed", "DROP TABLE kept.keyed",
    "ALTER TABLE kept.by_rows SET ACCESS METHOD heap", "ALTER TABLE kept.events ADD x int", "CREATE TABLE kept.new (id int) USING iceberg",
]  # fmt: skip


def assert_equal_to_heap(db: psycopg.Connection, relations: list[str]) -> None:
    assert {relation: differences(db, relation) for relation in relations} == dict.fromkeys(relations, [])


def assert_has_current_objects(server) -> None:
    """A table that a conversion creates must not become a member of the extension, because dumps would leave it out."""
    with server.connect() as updated:
        updated.execute("CREATE DATABASE fresh")
        with server.connect(dbname="fresh") as fresh:
            fresh.execute("CREATE EXTENSION IF NOT EXISTS coldfront")
            assert [line for line in set(objects(updated)) ^ set(objects(fresh)) if not line.startswith("rights: ")] == []
        updated.execute("DROP DATABASE fresh WITH (FORCE)")


def hot_rows_of_events(db: psycopg.Connection) -> str:
    return db.execute("SELECT format('%I >= %L', partition_column, cutoff) FROM coldfront.archive_watermark WHERE table_name = 'events'").fetchone()[0]


def manifests_without_checksums(db: psycopg.Connection) -> list[str]:
    """Examines the current snapshots of the tables that the compactor maintains."""
    locations = db.execute("SELECT coldfront._metadata_location(iceberg_table) FROM coldfront.tiered_views AS v WHERE coldfront._kind(v) <> 'read_only'")
    tables = [table for (location,) in locations if (table := StaticTable.from_metadata(location)).current_snapshot()]
    paths = [manifest.manifest_path for table in tables for manifest in table.current_snapshot().manifests(table.io)]
    assert paths
    return [path for path in paths if b"coldfront-checksum" not in Path(path).read_bytes()[:32]]


def take_over(db: psycopg.Connection, relations: list[str]) -> None:
    """An unpacked data directory is a copy, which does not own a lake outside it."""
    db.execute("SELECT coldfront.take_over_dropped_tables()")
    for relation in relations:
        db.execute("SELECT coldfront.take_over(%s, %s)", relation.split("."))


def set_drain_ms(db: psycopg.Connection, value: int) -> None:
    db.execute(f"ALTER SYSTEM SET coldfront.drain_ms = {value}")
    db.execute("SELECT pg_reload_conf()")


def before_the_update(server, db: psycopg.Connection, release: str, archiver: Archiver) -> None:
    for statement in HEAP_STATEMENTS:
        db.execute(statement)
    change(db, "kept.events", f"SELECT * FROM {{}} WHERE {hot_rows_of_events(db)}")
    for relation in RELATIONS[release][:-1]:
        for statement in ("TABLE {}", "DELETE FROM {}"):
            assert UPDATE in fails(db, statement.format(relation), "55000").diag.message_hint
    assert UPDATE in archiver.call("run", code=None).stderr
    if release == "0.1.0":
        return
    for statement in ("DROP TABLE kept.undrained", "TRUNCATE kept.undrained", "ALTER TABLE kept.direct ADD x int", "CREATE TABLE t (id int) USING iceberg"):
        assert UPDATE in fails(db, statement, "55000").diag.message_hint, statement
    assert (f"{UPDATE};",) in db.execute("SELECT remedy FROM coldfront.check()").fetchall()
    assert UPDATE in fails(db, "INSERT INTO kept.undrained (id) VALUES (1000)", "55000").diag.message_hint
    # The worker leaves the undrained rows in the delta.
    set_drain_ms(db, 200)
    trouble = "SELECT trouble FROM coldfront.stat_relations WHERE table_name = 'undrained'"
    assert UPDATE in wait_until("a drain to be refused", lambda: db.execute(trouble).fetchone()[0], tail=server.pg.log)
    set_drain_ms(db, 0)
    wait_until("the drain to end", lambda: not db.execute("SELECT 1 FROM pg_stat_activity WHERE backend_type = 'coldfront drain'").fetchall())


def use_stored_token(source: psycopg.Connection, db: psycopg.Connection) -> None:
    (token,) = source.execute("TABLE kept.token").fetchone()
    assert token.startswith("cf1-")
    db.execute(f"SET coldfront.min_watermark = '{token}'")


@pytest.mark.slow(keep=["stack-0.1.0", "embedded"], reason="only the update of 0.1.0 runs every migration")
@pytest.mark.parametrize("kind, release", [("stack", "0.1.0"), ("stack", "0.2.0"), ("embedded", "0.2.0")])
def test_a_server_of_an_older_release_opens_whole(kind, release, tmp_path):
    relations = RELATIONS[release]
    with getattr(stored, kind)(release) as server, server.connect() as db:
        archiver = Archiver(server, tmp_path)
        before_the_update(server, db, release, archiver)
        with server.connect() as other:
            if kind == "stack":
                server.bring_up_to_date(other)  # `make up` calls this.
            else:
                other.execute(UPDATE)
        assert_has_current_objects(server)
        assert db.execute("SELECT relkind FROM pg_class WHERE oid = 'kept.events'::regclass").fetchone() == ("p",)
        assert "COPY kept._events_cold" in server.pg.tool("pg_dump", "-d", db.info.dsn).stdout
        if release != "0.1.0":
            kinds = "SELECT relkind FROM pg_class WHERE relname IN ('direct', 'undrained') ORDER BY relname"
            assert db.execute(kinds).fetchall() == [("r",), ("r",)]
            assert 'COPY coldfront_delta."kept.undrained"' in server.pg.tool("pg_dump", "-d", f"{db.info.dsn} options=-ccoldfront.dump_cold_rows=off").stdout
            use_stored_token(db, db)
            assert_equal_to_heap(db, relations)
            for relation in ("kept.undrained", "kept.events"):
                assert db.execute("SELECT coldfront.drain(%s)", [relation]).fetchone()[0] > 0
        assert_equal_to_heap(db, relations)

        # The unfinished pass is completed, and later months follow.
        cutoff = db.execute("SELECT cutoff FROM coldfront.archive_watermark WHERE table_name = 'events'").fetchone()
        for relation in TIERED:
            archiver.run(relation)
        assert left_overs(db, "kept") == []
        assert db.execute("SELECT DISTINCT cutoff >= %s FROM coldfront.archive_watermark", cutoff).fetchall() == [(True,)]
        assert_equal_to_heap(db, relations)

        for relation in relations:
            update = f"UPDATE {{}} SET {'t' if relation == 'kept.every_type' else 'v'} = 'after' WHERE id = 100"
            copy = "INSERT INTO {0} SELECT * FROM {0} WHERE id = 100"
            if (relation, release) == ("kept.events", "0.1.0"):
                # The key now covers the rows that the older release has archived.
                fails(db, copy.format(relation), "23505")
                copy = "INSERT INTO {0} (id, at, v) SELECT -id, at, v FROM {0} WHERE id = 100"
            change(db, relation, copy, update, "DELETE FROM {} WHERE id = 200")
        Compactor(server, tmp_path).call("run", "--all")
        assert_equal_to_heap(db, relations)

        assert db.execute("SELECT count(*) FROM coldfront.tiered_views WHERE table_uuid IS NULL").fetchone() == (0,)
        assert db.execute("SELECT count(*) FROM coldfront.maintenance_config").fetchone() == (1,)
        assert db.execute("SELECT has_function_privilege('app', 'coldfront.archive_status()', 'EXECUTE')").fetchone() == (True,)
        with server.connect(user="app") as app:
            assert app.execute("SELECT count(*) > 0 FROM kept.events").fetchone() == (True,)
            app.execute(f"INSERT INTO {relations[0]} (id) VALUES (-1)")
        with server.connect(user="keeper") as keeper:
            assert keeper.execute("SELECT count(*) FROM coldfront.storage_secret").fetchone() == (2 if kind == "stack" else 0,)
        db.execute(f"DROP TABLE {relations[0]}")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0"])
@pytest.mark.parametrize("kind", ["stack", "embedded"])
def test_every_form_of_table_opens_whole(kind, release, tmp_path):
    relations = RELATIONS[release]
    with getattr(stored, kind)(release) as server, server.connect() as db:
        archiver = Archiver(server, tmp_path)
        for statement in HEAP_STATEMENTS:
            db.execute(statement)
        for relation in relations[:-1]:
            assert UPDATE in fails(db, f"TABLE {relation}", "55000").diag.message_hint
        for statement in REAL_TABLE_STATEMENTS:
            assert UPDATE in fails(db, statement, "55000").diag.message_hint, statement
        hot = hot_rows_of_events(db)
        change(db, "kept.events", f"INSERT INTO {{0}} SELECT * FROM {{0}} WHERE id = 100 AND {hot}", f"UPDATE {{}} SET v = 'between' WHERE id < 10 AND {hot}")
        db.execute(UPDATE)
        assert_has_current_objects(server)
        if kind == "stack":
            assert_equal_to_heap(db, [*relations, "kept.adopted"])
            take_over(db, relations + FIRST_PASSES.get(release, []))
        db.execute("SELECT coldfront.undrop_table('kept', 'dropped')")
        assert_equal_to_heap(db, [*relations, "kept.adopted", "kept.dropped"])
        views = "SELECT table_name FROM coldfront.tiered_views AS v JOIN pg_class AS c ON c.oid = coldfront._view_of(v) WHERE relkind = 'v'"
        assert db.execute(views).fetchall() == [("adopted",)]
        change(db, "kept.dropped", "UPDATE {} SET v = 'after' WHERE id = 100")
        if release == "0.3.0":  # That release marked the widened key, and then pushed down no predicate on it.
            assert db.execute("SELECT count(*) FROM pg_attribute WHERE 'widened=true' = ANY (attfdwoptions)").fetchone() == (1,)
        with db.transaction():
            db.execute("SET LOCAL coldfront.cold_indexes = off")
            plan = "\n".join(line for (line,) in db.execute("EXPLAIN (ANALYZE, VERBOSE) SELECT v FROM kept.keyed WHERE id > 5000000000"))
        assert "Engine Files: 1\n" in plan and "Engine Files Pruned: 0" not in plan, plan
        for relation in ("kept.by_rows", "kept.keyed"):
            fails(db, f"INSERT INTO {relation} (id) VALUES (100)", "23505")
        for relation in relations:
            change(db, relation, "UPDATE {} SET v = 'after' WHERE id = 100", "DELETE FROM {} WHERE id = 102")
        for relation in ("kept.undrained", "kept.events", "kept.by_rows"):
            assert db.execute("SELECT coldfront.drain(%s)", [relation]).fetchone()[0] > 0
        archiver.call("run")
        assert left_overs(db, "kept") == []
        Compactor(server, tmp_path).call("run", "--all")
        assert_equal_to_heap(db, relations)
        if kind == "embedded":
            assert manifests_without_checksums(db) == []
        with server.connect(user="app") as app:
            assert app.execute("SELECT count(*) > 0, count(*) FILTER (WHERE id % 2 = 1) FROM kept.by_rows").fetchone() == (True, 0)


def check_stored_indexes(server, db: psycopg.Connection, release: str, stored_runs: set[Path]) -> None:
    db.execute("SET enable_seqscan = off")
    lookups = [("indexed", "id = 100"), ("indexed", "id * 2 = 42"), ("indexed", "ts = '2024-02-01 00:00+00'"), ("by_rows", "id = 100")]
    if release != "0.4.0":
        lookups += [("searched", "j @> '[100]'"), ("searched", "to_tsvector('simple', v) @@ '7'")]
    for relation, condition in lookups:
        query = f"SELECT * FROM kept.{relation}{{}} WHERE {condition}"
        assert cold_indexes.is_served(cold_indexes.usage(db, query.format(""))), query
        assert Counter(cold_indexes.text_rows(db, query.format(""))) == Counter(cold_indexes.text_rows(db, query.format("_was"))) != {}
    db.execute("RESET enable_seqscan")
    # Releases before 0.6.0 wrote another format, whose files are replaced without counting as damaged.
    runs = cold_indexes.files(server.pg, "*.run")
    assert cold_indexes.files(server.pg) == runs and len(runs) >= 4
    assert runs == stored_runs if release == "0.6.0" else all(run.stem.endswith("-v2") for run in runs)
    assert list(server.pg.data.glob("coldfront/pgsql_tmp_*/")) == []
    assert db.execute("SELECT sum(damaged_files) FROM coldfront.index_status").fetchone() == (0,)
    assert db.execute("SELECT problem FROM coldfront.check('1 min', p_verify_indexes => true) WHERE problem ~ '^index '").fetchall() == []


def check_stored_summary(server) -> None:
    """A false bound hides a cold row only if statements trust the stored summary. A session keeps the one that it has read."""
    lookup = "SELECT FROM kept.expiring WHERE id = 100"
    with server.connect() as db, db.transaction(force_rollback=True):
        db.execute("UPDATE coldfront.lake_summary SET columns = replace(columns, '180', '50')")
        assert db.execute(lookup).rowcount == 0
    with server.connect() as db:
        assert db.execute(lookup).rowcount == 1


def check_stored_rollups(db: psycopg.Connection, release: str) -> None:
    for rollup in ROLLUPS:
        (buckets,) = db.execute(f"SELECT count(*) FROM {rollup}_was").fetchone()
        # 0.4.0 could miss changes, so only its frozen buckets are trusted.
        assert (computed_rows(db, f"TABLE {rollup}") < buckets) == ("expiring" in rollup or release != "0.4.0"), rollup
    # Only the frozen buckets still count the expired rows.
    expired = "SELECT sum(rows), (SELECT count(*) FROM kept.expiring WHERE ts < '2000-01-01') FROM kept.expiring_daily WHERE day < '2000-01-01'"
    assert db.execute(expired).fetchone() == (40, 0)
    assert_equal_to_heap(db, ROLLUPS)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
@pytest.mark.parametrize("kind", ["stack", "embedded"])
def test_rollups_indexes_defaults_and_retention_keep_working(kind, release, tmp_path):
    relations = ["kept.expiring", "kept.ledger", "kept.undrained", "kept.indexed", "kept.defaulted"]
    deferred = "SELECT FROM coldfront.check('1 min') WHERE problem ~ 'default of .* in kept.defaulted '"
    with getattr(stored, kind)(release) as server, server.connect() as db:
        stored_runs = cold_indexes.files(server.pg, "*.run")
        summaries = db.execute("TABLE coldfront.lake_summary ORDER BY 1").fetchall()
        # A heap table stays writable, and its rollup must learn of the change.
        change(db, "kept.ledger", "UPDATE {} SET n = -1 WHERE id = 10")
        db.execute(UPDATE)
        assert db.execute("TABLE coldfront.lake_summary ORDER BY 1").fetchall() == summaries
        check_stored_indexes(server, db, release, stored_runs)
        # Other programs can write to a REST catalog, so its summaries are not trusted by default.
        if kind == "embedded":
            check_stored_summary(server)
        check_stored_rollups(db, release)
        assert_equal_to_heap(db, relations)
        # A table in a REST catalog gets its default at once, and from 0.6.0 on other programs do not see the column.
        assert db.execute(deferred).rowcount == (kind == "embedded" and release != "0.6.0")
        if kind == "stack":
            take_over(db, RELATIONS[release] + FIRST_PASSES.get(release, []))

        for relation in ("kept.indexed", "kept.expiring"):
            fails(db, f"INSERT INTO {relation} (id, ts) VALUES (100, '2024-02-01')", "23505")
        for relation in relations:
            change(db, relation, "UPDATE {} SET n = 0 WHERE id = 100", "INSERT INTO {} (id, ts, n) VALUES (1000, '2024-01-25', 1)")
        # This row belongs to a frozen bucket, which ignores it, and the next pass removes it.
        db.execute("INSERT INTO kept.expiring (id, ts, n) SELECT id, ts, n FROM kept.expired WHERE id = 1")
        assert_equal_to_heap(db, ROLLUPS)
        Archiver(server, tmp_path).run("kept.expiring")
        for rollup in ROLLUPS:
            db.execute("CALL coldfront.refresh_rollup(%s)", [rollup])
            assert computed_rows(db, f"TABLE {rollup}") == 0
        Compactor(server, tmp_path).call("run", "--all")
        assert db.execute(deferred).rowcount == 0
        assert_equal_to_heap(db, relations + ROLLUPS)


@pytest.mark.slow
@pytest.mark.parametrize(("release", "relation"), [("0.5.0", "kept.copying"), ("0.5.0", "kept.skipping"), ("0.6.0", "kept.copying")])
def test_a_stored_first_pass_loses_no_row(release, relation, tmp_path):
    """The position of the second pass of 0.5.0 is beyond blocks that it has not copied."""
    with stored.embedded(release, **{"coldfront.first_pass_min_size": "0"}) as server, server.connect() as db:
        db.execute(UPDATE)
        # The pass copies each changed block again, so the other blocks must stay as they are.
        change(db, relation, "UPDATE {} SET v = 'after' WHERE id = 3", "DELETE FROM {} WHERE id = 7")
        Archiver(server, tmp_path).run(relation)
        assert_equal_to_heap(db, [relation])
        db.execute("SELECT coldfront.drain(%s)", [relation])
        due = db.execute(f"SELECT count(*) FROM {relation}_was WHERE id % 5 > 0").fetchone()
        assert db.execute(f'SELECT count(*) FROM coldfront_cold."{relation}"').fetchone() == due


def stored_columns(db: psycopg.Connection, relation: str) -> dict[str, str]:
    """Returns the columns that other engines see, with their types."""
    query = "SELECT coldfront._metadata_location(iceberg_table) FROM coldfront.tiered_views WHERE schema_name || '.' || table_name = %s"
    return {field.name: str(field.field_type) for field in StaticTable.from_metadata(db.execute(query, [relation]).fetchone()[0]).schema().fields}


@pytest.mark.slow
def test_hidden_and_converted_columns_are_read_and_completed(tmp_path):
    with stored.embedded("0.6.0") as server, server.connect() as db:
        db.execute(UPDATE)
        assert stored_columns(db, "kept.converted") == {"id": "int", "ts": "timestamp", "v": "string"}
        assert_equal_to_heap(db, ["kept.converted"])
        change(db, "kept.converted", "UPDATE {} SET n = n / 3, added = 8 WHERE ts < '2024-01-21 00:00+00' OR n = 0.125")
        db.execute("SELECT coldfront.drain('kept.converted')")
        Compactor(server, tmp_path).call("run", "--all")
        assert stored_columns(db, "kept.converted").items() >= {"ts": "timestamptz", "added": "int"}.items()
        assert_equal_to_heap(db, ["kept.converted"])


@pytest.mark.slow
@pytest.mark.parametrize("is_restored", [False, True])
def test_offloaded_and_published_files_stay_in_use(bucket_store, is_restored):
    relations, twin = ["kept.tiered", "kept.published", "kept.converted"], "SELECT id, n, v FROM kept.published_was ORDER BY id"
    with stored.offloaded("0.6.0", bucket_store) as server, server.connect() as db:
        if not is_restored:
            # Unpacking has given the cluster another identity.
            db.execute("""UPDATE coldfront.offload_bucket SET owner = coldfront._lister_id();
                          UPDATE coldfront.server_identity SET (server, predecessors) = (coldfront._server_id(), predecessors || server)""")
        db.execute(UPDATE)
        bucket_store.give_key(db)
        (location,) = db.execute("TABLE kept.location").fetchone()
        if is_restored:
            assert "another server" in str(fails(db, f"CALL coldfront.publish('{location.removesuffix('/kept/published')}')", "55000"))
            db.execute("SELECT coldfront.take_over()")
        assert set(buckets.stub_files(server.pg).values()) <= bucket_store.objects(stored.BUCKET).keys()
        assert_equal_to_heap(db, relations)
        status = "SELECT relation::text, publish::text, published_location FROM coldfront.offload_status WHERE published_at IS NOT NULL"
        assert wait_until("the first refresh", lambda: db.execute(status).fetchall(), 120, server.pg.log) == [("kept.published", "01:00:00", location)]
        assert published.read_with_duckdb(bucket_store, location) == published.read_with_pyiceberg(bucket_store, location) == db.execute(twin).fetchall()
        table = published.load(bucket_store, location)
        assert table.properties["gc.enabled"] == "false"
        assert {task.file.file_path.rpartition("/")[0] for task in table.scan().plan_files()} == {f"{location}/published-files"}

        for relation in relations:
            change(db, relation, "UPDATE {} SET v = 'after' WHERE id = 100", "DELETE FROM {} WHERE id = 102")
            db.execute("SELECT coldfront.drain(%s)", [relation])
        buckets.offload(db, stored.BUCKET, "kept.published", "publish => '1 hour'")
        # The stored lists of the bucket must protect its objects from this release's command.
        buckets.expire_bucket(server.pg, "--oldest-backup", date.today())
        assert published.read_with_duckdb(bucket_store, location) == db.execute(twin).fetchall()
        buckets.empty_caches(server.pg)
        with server.connect() as db:
            assert_equal_to_heap(db, relations)
            buckets.offload(db, None)
            with bucket_store.failing():
                assert_equal_to_heap(db, relations)


@pytest.mark.slow
def test_a_backup_from_before_the_update_keeps_its_objects(bucket_store, monkeypatch):
    """Only the stored lists say what it needs, because the server has given up its objects and its former name."""
    monkeypatch.setattr(bucket_store, "has_other_clocks", True)
    with stored.offloaded("0.6.0", bucket_store) as server:
        server.pg.stop()
        backup, needed = clone(server.pg, "backup"), set(buckets.stub_files(server.pg).values())
        server.pg.start()
        with server.connect() as db:
            former, day = db.execute("SELECT server, (listed_at AT TIME ZONE 'UTC')::date FROM coldfront.offload_bucket").fetchone()
            db.execute(UPDATE)
            bucket_store.give_key(db)
            db.execute("SELECT coldfront.take_over()")
            buckets.offload(db, None)
            db.execute("SELECT coldfront.dismiss_server(%s)", [former])
        server.pg.stop()
        later = set_back(server, -60).now().date()
        server.pg.start()
        buckets.expire_bucket(server.pg, "--oldest-backup", day)
        buckets.expire_bucket(server.pg, "--oldest-backup", later, "--keep-at", day)
        with started(backup) as db:
            db.execute(UPDATE)
            bucket_store.give_key(db, buckets.READ)
            assert_equal_to_heap(db, ["kept.tiered", "kept.published", "kept.converted"])
        buckets.expire_bucket(server.pg, "--oldest-backup", later, "--release", day)
        assert not needed & bucket_store.objects(stored.BUCKET).keys()


@pytest.mark.slow
@pytest.mark.parametrize("release", FIRST_PASSES)
def test_a_plain_dump_is_restored(release, tmp_path):
    relations = RELATIONS[release] + FIRST_PASSES[release]
    with Bare(SCRATCH / f"stored-dump-{os.getpid()}", **stored.SETTINGS) as server, server.connect() as db:
        db.execute("CREATE ROLE app; CREATE ROLE keeper")
        server.pg.tool("psql", "-d", db.info.dsn, "-v", "ON_ERROR_STOP=1", input=gzip.decompress(stored.dump(release).read_bytes()).decode())
        assert_equal_to_heap(db, relations + ROLLUPS)
        Archiver(server, tmp_path).call("run")
        for relation in relations:
            db.execute("SELECT coldfront.drain(%s) WHERE coldfront._write_path(%s) = 'wal'", [relation, relation])
            assert db.execute(f'SELECT count(*) > 0 FROM coldfront_cold."{relation}"').fetchone() == (True,), relation
        for relation in RELATIONS[release]:
            change(db, relation, "DELETE FROM {} WHERE id = 100")
        assert_equal_to_heap(db, relations)


@pytest.mark.slow(keep=["0.4.0---clean"])
@pytest.mark.parametrize("how", ["--jobs=2", "--clean"])
@pytest.mark.parametrize("release", [release for release in stored.RELEASES if stored.custom_dump(release).exists()])
def test_the_dump_of_each_release_is_restored(release, how):
    """Before 0.5.0, a dump only refers to the cold rows, so it needs the lake of its server."""
    # Before 0.5.0, a dump has views. Those have become tables, which its DROP VIEW cannot replace.
    relations, is_in_place = RELATIONS[release], how == "--clean" and release >= "0.5.0"
    with stored.single_server(release) as server:
        dump = shutil.copy(stored.custom_dump(release), server.pg.dir)
        with server.connect() as db:
            db.execute(UPDATE)
            db.execute(f"DELETE FROM kept.events WHERE {hot_rows_of_events(db)}" if is_in_place else "CREATE DATABASE restored TEMPLATE template0")
            if is_in_place and release == "0.6.0":
                # This dump has the adopted table's rows, and a restore does not replace a table that ColdFront may only read.
                db.execute("SELECT coldfront.release_iceberg_table('kept', 'adopted')")
            secrets = db.execute("SELECT purpose, payload::text FROM coldfront.storage_secret").fetchall()
        with server.connect(dbname=server.pg.dbname if is_in_place else "restored") as db:
            if not is_in_place:
                db.execute("CREATE EXTENSION coldfront")
                db.cursor().executemany("INSERT INTO coldfront.storage_secret (purpose, payload) VALUES (%s, %s)", secrets)
            server.pg.tool("pg_restore", "-d", db.info.dsn, "--exit-on-error", how, *["--if-exists"] * (how == "--clean"), dump)
            if release == "0.2.0":
                # Its deltas have whole rows, which no scan reads.
                assert CONVERT in fails(db, "TABLE kept.undrained", "55000").diag.message_hint
            db.execute(CONVERT)
            assert db.execute("SELECT FROM coldfront.tiered_views AS v WHERE coldfront._awaits_conversion(v)").rowcount == 0
            assert_equal_to_heap(db, relations)
            for relation in relations:
                db.execute("SELECT coldfront.take_over(%s, %s)", relation.split("."))
            set_drain_ms(db, 200)
            for relation in relations:
                change(db, relation, "DELETE FROM {} WHERE id = 100")
            assert_equal_to_heap(db, relations)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_a_standby_replays_the_wal_of_a_release(release):
    with stored.standby(release) as server, server.connect() as db:
        logged = wait_until("the replay", lambda: {name for (name,) in db.execute("TABLE kept.files")})
        assert server.files() == logged
        db.execute("SELECT pg_promote()")
        db.execute(UPDATE)
        for relation in ("kept.direct", "kept.undrained"):
            change(db, relation, "DELETE FROM {} WHERE id = 100")
            assert_equal_to_heap(db, [relation])


def wait_for_new_links(*servers: psycopg.Connection) -> None:
    """An unpacked server is a copy, so its worker replaces the links. A writer would delay the creation of the new slots."""
    for db in servers:
        db.execute("SELECT coldfront._start_mesh_repair()")
    wait_until("the links to be repaired", lambda: not any(db.execute("SELECT coldfront._mesh_needs_repair()").fetchone()[0] for db in servers), 60)


@pytest.mark.slow(reason="the frozen SQL of earlier releases fails an assertion of PostgreSQL")
def test_a_mesh_of_the_last_release_is_updated_one_server_at_a_time():
    relations = ["kept.direct", "kept.undrained"]
    with stored.mesh(stored.RELEASES[-1]) as mesh, mesh.connect(0) as first, mesh.connect(1) as second:
        wait_until("the servers to connect", lambda: not mesh.troubles(first) and not mesh.troubles(second))
        first.execute(UPDATE)
        wait_for_new_links(first)
        first.execute(CONVERT)
        take_over(first, relations)
        change(first, "kept.direct", "UPDATE {} SET v = 'between' WHERE id < 10")
        # The second server receives these definitions before it can apply them.
        first.execute("CREATE TABLE kept.later USING iceberg AS SELECT 1 AS id")
        change(first, "kept.direct", "ALTER TABLE {} ADD x int")
        first.execute("ALTER TABLE kept.later ADD x int DEFAULT 2")
        first.execute("SELECT coldfront.drain('kept.later')")
        newest = "SELECT max(version) FROM coldfront.mesh_relations"
        wait_until("the definitions to arrive", lambda: second.execute(newest).fetchone() == first.execute(newest).fetchone())
        for statement in ("UPDATE kept.direct SET v = 'refused'", "ALTER TABLE kept.undrained ADD x int"):
            assert UPDATE in fails(second, statement, "55000").diag.message_hint
        second.execute(UPDATE)
        wait_for_new_links(first, second)
        second.execute(CONVERT)
        second.execute("SELECT coldfront._merge_relations()")
        take_over(second, relations)
        assert second.execute("TABLE kept.later").fetchall() == [(1, 2)]
        assert second.execute("UPDATE kept.direct SET x = 1").rowcount == first.execute("UPDATE kept.direct_was SET x = 1").rowcount
        assert [db.execute("SELECT coldfront.drain('kept.undrained')").fetchone() for db in (first, second)] == [(20,), (20,)]
        assert_equal_to_heap(first, [*relations, "kept.events"])
        cold = second.execute("SELECT count(*), max(ts) FROM kept.events").fetchone()
        assert cold == first.execute("SELECT count(*), max(ts) FROM kept.events_was WHERE ts <= %s", cold[1:]).fetchone() and cold[0] > 0


@pytest.mark.slow
@pytest.mark.parametrize("release", stored.RELEASES[1:])
def test_all_servers_of_a_mesh_are_updated(release):
    relations = ["kept.direct", "kept.undrained"]
    with stored.mesh(release) as mesh, mesh.connect(0) as first, mesh.connect(1) as second:
        wait_until("the servers to connect", lambda: not mesh.troubles(first) and not mesh.troubles(second))
        for db in (first, second):
            db.execute(UPDATE)
        wait_for_new_links(first, second)
        for db in (first, second):
            db.execute(CONVERT)
        described = "SELECT coldfront._merge_relations(), coldfront._describe_relation(iceberg_table) FROM coldfront.tiered_views WHERE table_name = 'direct'"
        wait_until("the definitions to agree", lambda: first.execute(described).fetchall() == second.execute(described).fetchall())
        for db in (first, second):
            assert db.execute("SELECT relkind FROM pg_class WHERE oid = 'kept.direct'::regclass").fetchone() == ("r",)
            take_over(db, relations)
        if release == "0.2.0":
            use_stored_token(first, second)
        first.execute("CREATE TABLE kept.later USING iceberg AS SELECT 1 AS id")
        assert [db.execute("SELECT coldfront.drain('kept.undrained')").fetchone() for db in (first, second)] == [(20,), (20,)]
        for relation in relations:
            assert second.execute(f"DELETE FROM {relation} WHERE id % 7 = 0").rowcount == first.execute(f"DELETE FROM {relation}_was WHERE id % 7 = 0").rowcount
        assert_equal_to_heap(first, relations)
        first.execute("SELECT coldfront.drain('kept.later')")
        assert wait_until("the new table on the second server", lambda: second.execute("TABLE kept.later").fetchall()) == [(1,)]
        assert [db.execute("SELECT problem FROM coldfront.check() WHERE part = 'mesh'").fetchall() for db in (first, second)] == [[], []]


@pytest.mark.slow
def test_the_update_handles_drains_that_only_the_lake_has():
    with stored.stack("0.2.0") as server, server.connect() as db:

        def mark_drained(table: str, value: str) -> str:
            (reference,) = db.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE table_name = %s", [table]).fetchone()
            lake.load(lake.catalog(server.environment()), reference).transaction().set_properties({"coldfront.drained": value}).commit_transaction()
            return reference

        # A crash between the two commits left the drained rows in the delta too.
        delta = 'coldfront_delta."kept.undrained"'
        db.execute(f"INSERT INTO {delta} SELECT nextval(pg_get_serial_sequence('{delta}', 'rowid')), NULL, NULL, * FROM kept.undrained_was ORDER BY id LIMIT 3")
        (last,) = db.execute('SELECT max(rowid) FROM coldfront_delta."kept.undrained"').fetchone()
        reference = mark_drained("undrained", f"9999:{last - 2}-{last - 1},{last}")
        db.execute("INSERT INTO coldfront.joint_commit VALUES (%s, 99, NULL, -9999)", [reference])
        # The original drained this table after the backup.
        mark_drained("events", "8888:1-40")
        db.execute(UPDATE)
        assert_equal_to_heap(db, ["kept.undrained"])
        db.execute("SELECT coldfront.drain('kept.undrained')")
        assert_equal_to_heap(db, ["kept.undrained"])
        assert db.execute("SELECT coldfront.drain('kept.events'), count(*) FROM pg_tables WHERE tablename LIKE 'events_aside%'").fetchone() == (0, 1)
        (aside,) = db.execute("SELECT format('kept.%I', tablename) FROM pg_tables WHERE tablename LIKE 'events_aside%'").fetchone()
        assert f"COPY {aside}" in server.pg.tool("pg_dump", "-d", db.info.dsn).stdout
        db.execute(f"DROP TABLE {aside}")
