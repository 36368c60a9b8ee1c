-- The schema of the deltas, and the locks, base snapshots and versions of changed rows.

CREATE SCHEMA IF NOT EXISTS coldfront_delta;
COMMENT ON SCHEMA coldfront_delta IS 'ColdFront: rows of cold relations that are not in the lake yet';
GRANT USAGE, CREATE ON SCHEMA coldfront_delta TO coldfront_admin;

-- The row locks of large statements on the "wal" write path. No query ever sees a row of this table.
-- See extension/src/delta/bulk/row_locks.rs.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.bulk_lock (
    key    bigint NOT NULL,
    bitmap bytea STORAGE PLAIN NOT NULL
) USING heap;
CREATE INDEX IF NOT EXISTS bulk_lock_key ON coldfront.bulk_lock (key);
COMMENT ON TABLE coldfront.bulk_lock IS 'Locks on the rows that large statements of open transactions have changed';
GRANT SELECT ON coldfront.bulk_lock TO coldfront_admin;

-- Dumps omit its rows: changes without a base are looked up in the files until they are drained.
CREATE TABLE IF NOT EXISTS coldfront.delta_base (
    iceberg_table text COLLATE "C" NOT NULL,
    snapshot_id   bigint
);
-- A publication of all tables includes it, and has to replicate its deletes.
ALTER TABLE coldfront.delta_base REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS delta_base_iceberg_table ON coldfront.delta_base (iceberg_table);
COMMENT ON TABLE coldfront.delta_base IS
    'Iceberg snapshots in which undrained changes found their rows; NULL for an unknown one';
GRANT SELECT ON coldfront.delta_base TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.row_version (
    relation    oid NOT NULL,
    number      bigint NOT NULL,
    first_mover bigint NOT NULL,
    versions    bytea STORAGE PLAIN NOT NULL
) USING heap;
CREATE INDEX IF NOT EXISTS row_version_number ON coldfront.row_version (relation, number DESC);
-- With the hashes, pg_read_all_data could confirm a guess of a row that a policy hides.
ALTER TABLE coldfront.row_version ENABLE ROW LEVEL SECURITY;
COMMENT ON TABLE coldfront.row_version IS 'The xmin of the rows that have moved to the lake most recently';

-- See extension/src/table/indexes/description.rs. The library reads the columns by position, and dumps omit the
-- rows.
CREATE TABLE IF NOT EXISTS coldfront.index_origin (
    index  oid PRIMARY KEY,
    file   oid NOT NULL,
    origin oid NOT NULL
) USING heap;
COMMENT ON TABLE coldfront.index_origin IS 'Indexes that the archiver has rebuilt, and the files that they replace';
