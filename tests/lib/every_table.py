"""Creates a small table of every kind, each with cold rows, undrained changes where it can have them, and a heap twin."""

from __future__ import annotations

import re

import psycopg
from archive import month
from probe import create
from stack import Postgres
from stored import change

COLUMNS = "id int, ts timestamptz, v text"
HOT, UPDATED, INSERTED = {11, 12, 13, 21}, {1}, {21}
# The rows that each table has in PostgreSQL.
LEFT = {
    "wal": UPDATED | INSERTED,
    "lake": set(),
    "function_wal": UPDATED | INSERTED,
    "function_lake": set(),
    "adopted": set(),
    "read_only": set(),
    "by_rows": HOT | UPDATED,
    "parted": HOT | UPDATED,
    "by_partitions": HOT | UPDATED,
}
TIERED = ["by_rows", "parted", "by_partitions"]
# A call in a hint or a remedy.
CALL = re.compile(r"(?:SELECT|CALL) coldfront\.\w+\([^)]*\)")


def archive(server: Postgres, dbname: str = "coldfront", check: bool = True) -> None:
    server.tool("coldfront-archiver", "--dsn", f"postgres://{server.user}@127.0.0.1:{server.port}/{dbname}", "run", check=check)


def create_tables(server: Postgres, db: psycopg.Connection) -> None:
    old, begin, end = (db.execute(f"SELECT {month(offset)}::text").fetchone()[0] for offset in (-3, 0, 2))
    db.execute(f"""
        CREATE ROLE keeper IN ROLE coldfront_admin; GRANT CREATE ON SCHEMA public TO keeper; SET ROLE keeper; SET timezone = 'UTC';
        CREATE TABLE wal ({COLUMNS}, PRIMARY KEY (id)) USING iceberg;
        CREATE TABLE lake ({COLUMNS}) USING iceberg;
        CREATE TABLE by_rows ({COLUMNS}, PRIMARY KEY (id));
        CREATE TABLE parted ({COLUMNS}, PRIMARY KEY (id)) PARTITION BY LIST (id);
        CREATE TABLE parted_a PARTITION OF parted FOR VALUES IN (1, 2, 11);
        CREATE TABLE parted_b PARTITION OF parted DEFAULT;
        CREATE TABLE by_partitions ({COLUMNS}, PRIMARY KEY (id, ts)) PARTITION BY RANGE (ts);
        CREATE TABLE earlier PARTITION OF by_partitions FOR VALUES FROM ('{old}') TO (timestamp '{old}' + interval '1 month');
        CREATE TABLE recent PARTITION OF by_partitions FOR VALUES FROM ('{begin}') TO ('{end}')""")
    for table in "function_wal", "function_lake", "adopted", "read_only":
        create(db, "public", table, COLUMNS)
    changes = ["UPDATE {} SET v = 'changed' WHERE id = 1", "DELETE FROM {} WHERE id = 2", f"INSERT INTO {{}} VALUES (21, '{begin}', 'new')"]
    rows = f"SELECT i, CASE WHEN i < 10 THEN timestamptz '{old}' ELSE current_date END, 'v' FROM unnest('{{{{1,2,3,4,11,12,13}}}}'::int[]) AS i"
    for table in LEFT:
        db.execute(f"CREATE TABLE {table}_was ({COLUMNS})")
        change(db, table, f"INSERT INTO {{}} {rows}")
    for table in TIERED:
        db.execute(f"CALL coldfront.tier_table('{table}', 'ts', '40 days', method => '{'partitions' if table == 'by_partitions' else 'rows'}')")
    archive(server)
    db.execute("SELECT coldfront.drain('wal')")
    for table, path in {"lake": "lake", "function_wal": "wal", "by_partitions": "wal"}.items():
        db.execute("SELECT coldfront.set_write_path('public', %s, %s)", [table, path])
    for table in LEFT:
        change(db, table, *changes)
    # With this commit, the state before the newest one has all rows too.
    db.execute("SELECT coldfront._set_lake_property(iceberg_table, 'comment', 'last') FROM coldfront.tiered_views")
    for table in "adopted", "read_only":
        db.execute("SELECT coldfront.release_iceberg_table('public', %s)", [table])
        db.execute("SELECT coldfront.adopt_iceberg_table('public', %s, p_writable => %s)", [table, table == "adopted"])
    db.execute("SELECT coldfront._set_lake_property(iceberg_table, 'comment', 'adopted') FROM coldfront.tiered_views WHERE table_name = 'adopted'")
