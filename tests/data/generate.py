"""Writes the archives of this directory with the programs of a release.

    COLDFRONT_PG_HOME=/checkout/of/the/release/.local/pg18 .local/venv/bin/python tests/data/generate.py VERSION [KIND…]

The kinds are embedded, stack, mesh, wal, offloaded, manifests and archive.
"""

from __future__ import annotations

import gzip
import io
import os
import shutil
import sys
import tarfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

import buckets
import cold_indexes
import first_pass
import lake
import psycopg
import stored
import type_matrix
import write_clock
from archive import Archiver, make
from bare import Bare
from mesh import Mesh
from probe import create
from stack import LOCAL, Postgres, Stack, wait_until

# A recycled WAL segment keeps its old content, which compresses badly.
SETTINGS = {**stored.SETTINGS, "wal_recycle": "off", "autovacuum": "off", "coldfront.commit_wait": "local"}
COLUMNS = "id bigint, ts timestamptz, v text, d double precision, n numeric(12,3), b bytea, j jsonb, u uuid"


def insert(first: int, last: int) -> str:
    return (
        "INSERT INTO {} SELECT i, timestamptz '2024-01-20 00:00+00' + i * interval '3 hours', nullif('größe ' || i % 9, 'größe 0'),"
        " CASE i % 7 WHEN 0 THEN 'NaN' ELSE sqrt(i) END, i / 7.0, int4send(i), jsonb_build_array(i, null), md5(i::text)::uuid"
        f" FROM generate_series({first}, {last}) AS i"
    )


def update_and_delete(db: psycopg.Connection, relation: str, remainder: int) -> None:
    stored.change(db, relation, f"UPDATE {{}} SET v = 'changed {remainder}' WHERE id % 20 = {remainder}", f"DELETE FROM {{}} WHERE id % 30 = {remainder + 1}")


def decoupled_tables(db: psycopg.Connection, version: str) -> None:
    assert db.execute("SELECT coldfront._library_version()").fetchone() == (version,), "COLDFRONT_PG_HOME has a different release"
    db.execute("CREATE SCHEMA kept")
    create(db, "kept", "direct", COLUMNS, ["month(ts)"])
    db.execute(f"CREATE TABLE kept.undrained ({COLUMNS}) USING iceberg")
    for relation in ("kept.direct", "kept.undrained"):
        db.execute(f"CREATE TABLE {relation}_was ({COLUMNS})")
        stored.change(db, relation, insert(1, 200))
        db.execute("SELECT coldfront.drain('kept.undrained')")
        update_and_delete(db, relation, 1)
    db.execute("SELECT coldfront.drain('kept.undrained')")


def tiered_table(db: psycopg.Connection, archiver: Archiver, table: str) -> str:
    make(db, "kept", table, [-4, -3, 0])
    db.execute(f"UPDATE kept.{table} SET d = d + 0")  # The lake does not keep the sign of zero.
    db.execute(f"CREATE TABLE kept.{table}_was AS TABLE kept.{table}")
    archiver.call("register", "--table", f"kept.{table}", "--hot-period", "1 month", "--premake", "0")
    return f"kept.{table}"


def forms_since_0_3_0(db: psycopg.Connection, archiver: Archiver) -> None:
    """Adds a table that is tiered by rows, a real table with a key, a read-only view and a dropped view."""
    for relation, method in (("by_rows", "heap"), ("keyed", "iceberg")):
        columns = COLUMNS.replace("id bigint", "id int PRIMARY KEY")
        db.execute(f"CREATE TABLE kept.{relation} ({columns}) USING {method}; CREATE TABLE kept.{relation}_was ({columns})")
        stored.change(db, f"kept.{relation}", insert(1, 200))
    stored.change(db, "kept.by_rows", "UPDATE {} SET ts = '2999-01-01' WHERE id > 180")
    db.execute("ALTER TABLE kept.by_rows ENABLE ROW LEVEL SECURITY; CREATE POLICY even ON kept.by_rows USING (id % 2 = 0)")
    db.execute("CALL coldfront.tier_table('kept.by_rows', time_column => 'ts', hot_period => '30 days')")
    archiver.run("kept.by_rows")
    db.execute("SELECT coldfront.set_write_path('kept', 'keyed', 'lake')")
    stored.change(db, "kept.keyed", "ALTER TABLE {} ALTER id TYPE bigint", "INSERT INTO {} (id) VALUES (1e10)")
    for relation in ("kept.by_rows", "kept.keyed"):
        update_and_delete(db, relation, 1)
        db.execute(f"ANALYZE {relation}")
    for relation in ("adopted", "dropped"):
        create(db, "kept", relation, "id bigint, v text")
        db.execute(f"CREATE TABLE kept.{relation}_was (id bigint, v text)")
        stored.change(db, f"kept.{relation}", "INSERT INTO {} SELECT id, v FROM kept.direct_was")
    db.execute("SELECT coldfront.release_iceberg_table('kept', 'adopted')")
    db.execute("SELECT coldfront.adopt_iceberg_table('kept', 'adopted')")
    db.execute("DROP TABLE kept.dropped")


def rollup(db: psycopg.Connection, name: str, source: str, oracle: str) -> None:
    """Creates a rollup, and a view of the same query over heap rows."""
    query = "SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS rows, sum(n) AS total FROM {} GROUP BY 1"
    db.execute("CALL coldfront.create_rollup(%s, %s)", [name, query.format(source)])
    db.execute(f"CREATE VIEW {name}_was AS {query.format(oracle)}")
    db.execute("CALL coldfront.refresh_rollup(%s)", [name])


def forms_since_0_4_0(db: psycopg.Connection, archiver: Archiver) -> None:
    """Adds retention by rows, rollups, built indexes and a deferred default."""
    columns = COLUMNS.replace("id bigint", "id int PRIMARY KEY")
    for relation, method in (("expiring", "heap"), ("ledger", "heap"), ("indexed", "iceberg"), ("defaulted", "iceberg")):
        db.execute(f"CREATE TABLE kept.{relation} ({columns}) USING {method}; CREATE TABLE kept.{relation}_was ({columns})")
        stored.change(db, f"kept.{relation}", insert(1, 200))

    # The periods are so long that the same rows have expired whenever a test runs.
    stored.change(db, "kept.expiring", "UPDATE {} SET ts = ts - interval '120 years' WHERE id <= 40", "UPDATE {} SET ts = '2999-01-01' WHERE id > 180")
    db.execute("CALL coldfront.tier_table('kept.expiring', time_column => 'ts', hot_period => '30 days')")
    archiver.run("kept.expiring")
    db.execute("CREATE TABLE kept.expired AS SELECT * FROM kept.expiring_was WHERE id <= 40; DELETE FROM kept.expiring_was WHERE id <= 40")
    rollup(db, "kept.expiring_daily", "kept.expiring", "(TABLE kept.expired UNION ALL TABLE kept.expiring_was) AS all_rows")
    db.execute("CALL coldfront.tier_table('kept.expiring', retention_period => '100 years')")
    archiver.run("kept.expiring")
    for source in ("kept.ledger", "kept.undrained"):
        rollup(db, f"{source}_daily", source, f"{source}_was")
    for source in ("kept.expiring", "kept.ledger"):
        update_and_delete(db, source, 1)

    db.execute("SELECT coldfront.drain('kept.indexed'), coldfront.drain('kept.defaulted')")
    # From release 0.5.0 on, a default is deferred only on request.
    db.execute("SELECT set_config(name, 'on', false) FROM pg_settings WHERE name = 'coldfront.defer_defaults'")
    stored.change(db, "kept.defaulted", "ALTER TABLE {} ADD added int DEFAULT 7", "UPDATE {} SET added = NULL WHERE id = 3")
    db.execute("SELECT coldfront.drain('kept.defaulted')")
    db.execute("CREATE INDEX indexed_by_time ON kept.indexed (ts, id); CREATE INDEX indexed_by_expression ON kept.indexed ((id * 2))")
    for index in ("indexed_pkey", "indexed_by_time", "indexed_by_expression", "by_rows_pkey"):
        cold_indexes.prewarm(db, f"kept.{index}")
    update_and_delete(db, "kept.indexed", 1)


def forms_since_0_5_0(db: psycopg.Connection, archiver: Archiver, version: str) -> None:
    """Adds a table without a time column, GIN indexes, and two first passes that are under way."""
    columns = COLUMNS.replace("id bigint", "id int PRIMARY KEY")
    for relation, method in (("untimed", "heap"), ("searched", "iceberg")):
        db.execute(f"CREATE TABLE kept.{relation} ({columns}) USING {method}; CREATE TABLE kept.{relation}_was ({columns})")
        stored.change(db, f"kept.{relation}", insert(1, 200))
    db.execute(write_clock.tiering_call("kept.untimed", "30 days"))
    archiver.run("kept.untimed")
    write_clock.check_division(db, "kept.untimed", "30 days")
    db.execute("SELECT coldfront.drain('kept.searched')")
    for index, key in (("searched_by_json", "j"), ("searched_by_words", "to_tsvector('simple', v)")):
        db.execute(f"CREATE INDEX {index} ON kept.searched USING gin ({key})")
        cold_indexes.prewarm(db, f"kept.{index}")
    for relation in ("kept.untimed", "kept.searched"):
        update_and_delete(db, relation, 1)

    db.execute("SET coldfront.first_pass_min_size = 0; SET coldfront.pass_batch_rows = 1000")
    for relation in ("kept.copying", "kept.skipping"):
        db.execute(f"CREATE TABLE {relation} (id int PRIMARY KEY, ts timestamptz, v text); CREATE TABLE {relation}_was (LIKE {relation})")
        rows = "SELECT i, CASE i % 5 WHEN 0 THEN timestamptz '2999-01-01' ELSE '2024-01-01' END, 'row ' || i FROM generate_series(1, 2500) AS i"
        stored.change(db, relation, f"INSERT INTO {{}} {rows}")
        db.execute("CALL coldfront.tier_table(%s, time_column => 'ts', hot_period => '30 days')", [relation])
    if version == "0.5.0":
        db.execute("SELECT coldfront._for_owner('kept.copying'::regclass, '_first_pass_step')")
        # A late batch of an ordinary pass stores its position in the first pass, which has not copied those blocks.
        db.execute("SELECT coldfront._move_rows('kept.skipping', 1000)")
    else:
        first_pass.step(db, table="kept.copying")
    update_and_delete(db, "kept.copying", 1)
    passes = "SELECT next_block > 0, rows_moved > 0 FROM coldfront.row_pass WHERE phase = 'copying rows' ORDER BY iceberg_table"
    assert db.execute(passes).fetchall() == [(True, True), (version == "0.5.0", False)]
    db.execute("RESET coldfront.first_pass_min_size; RESET coldfront.pass_batch_rows")


def pending_columns(db: psycopg.Connection, relation: str) -> None:
    """Adds a table with a hidden column and two converted ones. Only its newer file has their fields."""
    columns = "id int PRIMARY KEY, ts timestamp, n numeric(8,2), v text"
    rows = "INSERT INTO {{}} SELECT i, timestamp '2024-01-20' + i * interval '3 hours', i / 7.0, md5(i::text) FROM generate_series({}, {}) AS i"
    db.execute(f"CREATE TABLE {relation} ({columns}) USING iceberg; CREATE TABLE {relation}_was ({columns})")
    stored.change(db, relation, rows.format(1, 1000))
    db.execute("SELECT coldfront.drain(%s)", [relation])
    db.execute("SET coldfront.defer_defaults = on; SET TimeZone = 'UTC'")
    stored.change(db, relation, "ALTER TABLE {} ADD added int DEFAULT 7", "ALTER TABLE {} ALTER ts TYPE timestamptz", "ALTER TABLE {} ALTER n TYPE numeric")
    db.execute("RESET coldfront.defer_defaults; RESET TimeZone")
    stored.change(db, relation, rows.format(1001, 1050), "UPDATE {} SET added = NULL, n = 0.125 WHERE id = 3")
    db.execute("SELECT coldfront.drain(%s)", [relation])
    update_and_delete(db, relation, 1)


def store_token(db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE kept.token AS SELECT coldfront.last_watermark() AS token")


def single_server(server: Bare | Stack, version: str) -> None:
    archiver = Archiver(server, server.dir)
    with server.connect() as db:
        decoupled_tables(db, version)
        db.execute("CREATE ROLE app LOGIN; CREATE ROLE keeper LOGIN; SELECT coldfront.grant_maintenance('keeper')")
        archiver.run(tiered_table(db, archiver, "events"))
        update_and_delete(db, "kept.events", 1)
        archiver.pause_at("exported", "run", "--table", tiered_table(db, archiver, "unfinished")).kill()
        update_and_delete(db, "kept.unfinished", 1)
        if version != "0.2.0":
            forms_since_0_3_0(db, archiver)
        if version not in ("0.2.0", "0.3.0"):
            forms_since_0_4_0(db, archiver)
        if version not in ("0.2.0", "0.3.0", "0.4.0"):
            forms_since_0_5_0(db, archiver, version)
        if version not in ("0.2.0", "0.3.0", "0.4.0", "0.5.0"):
            pending_columns(db, "kept.converted")
        db.execute("SELECT coldfront.grant_app_access('app'); GRANT EXECUTE ON FUNCTION coldfront.archive_status() TO app")
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name) VALUES ('kept', 'direct')")

        db.execute("SELECT coldfront.set_write_path('kept', 'events', 'wal')")
        stored.change(db, "kept.events", "INSERT INTO {0} SELECT id + 200, ts, v, d, n FROM {0} WHERE id <= 40")
        stored.change(db, "kept.undrained", insert(201, 240))
        for relation in ("kept.events", "kept.undrained"):
            update_and_delete(db, relation, 5)
        store_token(db)


def stop(*servers: Postgres) -> None:
    """Stops the servers with an almost empty WAL."""
    for server in servers:
        with server.connect() as db:
            (switched,) = db.execute("SELECT pg_switch_wal()").fetchone()
            released = "SELECT pg_log_standby_snapshot() IS NOT NULL AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE restart_lsn <= %s)"
            wait_until("the slots to advance", lambda db=db, sql=released, lsn=switched: db.execute(sql, [lsn]).fetchone()[0])
            db.execute("CHECKPOINT")
    for server in servers:
        server.stop()


def pack(directory: Path, kind: str, version: str) -> None:
    def without_logs(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        # The numbered .log files are part of the database of SeaweedFS.
        path = Path(member.name)
        return None if path.suffix == ".log" and not path.stem.isdigit() else member

    with tarfile.open(stored.archive(kind, version), "w:xz", preset=9) as archive:
        archive.add(directory, kind, filter=without_logs)


def embedded(version: str) -> None:
    with stored.fixed_directory(version) as directory, Bare(directory / "embedded", **SETTINGS) as bare:
        single_server(bare, version)
        if version not in ("0.2.0", "0.3.0", "0.4.0"):
            with bare.connect() as db:
                dump = bare.pg.tool("pg_dump", "-d", db.info.dsn).stdout
            stored.dump(version).write_bytes(gzip.compress(dump.encode(), mtime=0))
        stop(bare.pg)
        pack(bare.dir, "embedded", version)


def offloaded(version: str) -> None:
    """Stores a server whose files are in a bucket, and the objects of that bucket."""
    with stored.fixed_directory(version) as directory, buckets.running_store(directory) as store, Bare(directory / "offloaded", **SETTINGS) as bare:
        store.cloud.s3.create_bucket(Bucket=stored.BUCKET_NAME)
        with bare.connect() as db:
            assert db.execute("SELECT coldfront._library_version()").fetchone() == (version,), "COLDFRONT_PG_HOME has a different release"
            store.give_key(db)
            db.execute("CREATE SCHEMA kept")
            buckets.create_events(db, "kept.tiered", rows=2000)
            buckets.create_files(db, "kept.published", rows=600)
            pending_columns(db, "kept.converted")
            buckets.offload(db, stored.BUCKET)
            # The first publication is superseded, and the second has a file that is too small to be offloaded.
            buckets.offload(db, stored.BUCKET, "kept.published", "publish => '1 hour'")
            buckets.add_file(db, "kept.published", 10_000, 20)
            buckets.offload(db, stored.BUCKET, "kept.published", "publish => '1 hour'")
            db.execute("CREATE TABLE kept.location AS SELECT published_location FROM coldfront.offload_status WHERE published_location IS NOT NULL")
            update_and_delete(db, "kept.tiered", 1)
        buckets.expire_bucket(bare.pg, "--oldest-backup", "2020-01-01", at_once=False)
        stop(bare.pg)
        assert len({path.parent for path in buckets.stub_files(bare.pg)}) >= 3
        for item in store.cloud.s3.list_objects_v2(Bucket=stored.BUCKET_NAME)["Contents"]:
            path = bare.dir / "objects" / item["Key"]
            path.parent.mkdir(parents=True, exist_ok=True)
            store.cloud.s3.download_file(stored.BUCKET_NAME, item["Key"], path)
        pack(bare.dir, "offloaded", version)


def archive(version: str) -> None:
    """Dumps a stored server in the custom format."""
    with stored.single_server(version) as server, server.connect() as db:
        if version != "0.1.0":
            assert db.execute("SELECT coldfront._library_version()").fetchone() == (version,), "COLDFRONT_PG_HOME has a different release"
        dump = server.pg.dir / "dump"
        server.pg.tool("pg_dump", "-d", db.info.dsn, "--format=custom", "--compress=9", f"--file={dump}")
        shutil.copyfile(dump, stored.custom_dump(version))


def wal(version: str) -> None:
    """Stores a standby that was made before the first table, with WAL that it has received but not replayed."""
    with Bare(LOCAL / f"tests/generate-{os.getpid()}", **SETTINGS, wal_keep_size="1GB") as bare:
        standby = bare.pg.base_backup("wal/pg", "--no-sync", "--no-manifest")
        with bare.connect() as db:
            decoupled_tables(db, version)
            db.execute("CREATE TABLE kept.purged USING iceberg AS SELECT 1 AS id")
            db.execute("SELECT coldfront.drain('kept.purged')")
            db.execute("SELECT coldfront.drop_iceberg_table('kept', 'purged', true)")
            update_and_delete(db, "kept.undrained", 5)
            db.execute("CREATE TABLE kept.files (name text)")
            db.execute("INSERT INTO kept.files SELECT unnest(%s::text[])", [sorted(bare.files())])
        bare.pg.stop()
        first = min(segment.name for segment in (standby.data / "pg_wal").glob("0*"))
        for segment in (bare.pg.data / "pg_wal").glob("0" * 7 + "?" * 17):
            if segment.name >= first:
                shutil.copy(segment, standby.data / "pg_wal")
        (standby.data / "standby.signal").touch()
        pack(bare.pg.dir / "wal", "wal", version)


def stack(version: str) -> None:
    with Stack(LOCAL / f"tests/generate-{os.getpid()}", SETTINGS) as made:
        single_server(made, version)
        stop(made.pg)
        made.weed.stop()
        pack(made.dir, "stack", version)


def mesh(version: str) -> None:
    with Mesh(LOCAL / f"tests/generate-{os.getpid()}", 2, **SETTINGS) as made:
        with made.connect(0) as first, made.connect(1) as second:
            decoupled_tables(first, version)
            with made.connect(0) as direct:  # Other servers accept the token of a session that used only the write path lake.
                update_and_delete(direct, "kept.direct", 5)
                store_token(direct)
            wait_until("the second server to have the tables", lambda: second.execute('TABLE kept.direct; TABLE coldfront_delta."kept.undrained"'))
            stored.change(first, "kept.undrained", insert(201, 220))
            second.execute(insert(221, 240).format("kept.undrained"))
            first.execute(insert(221, 240).format("kept.undrained_was"))
            if version != "0.2.0":
                archiver = Archiver(made.stack, made.stack.dir)
                archiver.run(tiered_table(first, archiver, "events"))
                wait_until("the second server to have the cold tier", lambda: second.execute("TABLE kept.events").fetchall())
        stop(*made.servers)
        made.stack.weed.stop()
        pack(made.stack.dir, "mesh", version)


def manifests(version: str) -> None:
    with Stack(LOCAL / f"tests/generate-{os.getpid()}", SETTINGS) as made, made.connect() as db:
        db.execute("CREATE SCHEMA released")
        env, files = made.environment(), {}
        for transform in ("none", "identity", "truncate"):
            table = f"released.by_{transform}"
            type_matrix.create(db, table, transform)
            db.execute("SELECT coldfront.set_write_path('released', %s, 'lake')", [f"by_{transform}"])
            for keys in ((1, 2, 6, 7), (4, 12)):
                type_matrix.insert(db, table, [type_matrix.row(key) for key in keys])
            db.execute(f"DELETE FROM {table} WHERE id = 7")
            loaded = lake.catalog(env).load_table(table)
            files[f"{table}.json"] = loaded.metadata.model_dump_json().encode()
            files |= {key: lake.s3(env).get_object(Bucket=env["WAREHOUSE"], Key=key)["Body"].read() for key in lake.referenced(loaded)}
    with tarfile.open(stored.archive("manifests", version), "w:xz") as archive:
        for name, content in sorted(files.items()):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


if __name__ == "__main__":
    os.umask(0o022)
    KINDS = {"embedded": embedded, "stack": stack, "mesh": mesh, "wal": wal, "offloaded": offloaded, "manifests": manifests, "archive": archive}
    for name in sys.argv[2:] or KINDS:
        KINDS[name](sys.argv[1])
