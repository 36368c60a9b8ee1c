-- Where the files of the default warehouse belong. See docs/internals/offloading.md. Dumps omit these tables, so that a
-- restored database never writes to the bucket of its original unasked.

-- A row is never deleted, because a stub file of an earlier snapshot or of a dropped table may still name its bucket.
CREATE TABLE IF NOT EXISTS coldfront.offload_bucket (
    url          text COLLATE "C" PRIMARY KEY,
    -- A moment after the row was committed. Once the transactions of that time have ended, all sessions know the
    -- bucket.
    named_at     timestamptz,
    named_by     xid8,
    is_known     boolean NOT NULL DEFAULT false,
    -- The name of this server's lists, and the _lister_id() that has chosen it.
    server       uuid,
    owner        text,
    -- The time of the next list, which is committed before that list is written, and that of the last one.
    planned_at   timestamptz,
    listed_at    timestamptz,
    attempted_at timestamptz,
    error        text,
    -- What the last attempt found in the bucket. See Survey in common/core/src/offload.rs.
    survey       jsonb,
    -- The time of the last list of the server that this one was copied or restored from.
    inherited_at timestamptz
);
ALTER TABLE coldfront.offload_bucket
    -- The days that expire-bucket was told to keep or to release, in Unix milliseconds.
    ADD COLUMN IF NOT EXISTS kept_days_ms bigint[] NOT NULL DEFAULT '{}',
    ADD COLUMN IF NOT EXISTS released_days_ms bigint[] NOT NULL DEFAULT '{}',
    -- A position in the WAL for each day, and how far each standby had got when it was last seen. See horizon.sql.
    ADD COLUMN IF NOT EXISTS positions jsonb NOT NULL DEFAULT '{}',
    ADD COLUMN IF NOT EXISTS standbys jsonb NOT NULL DEFAULT '[]',
    -- The arguments of the recent runs of expire-bucket, and of one before them. The default gives up nothing.
    ADD COLUMN IF NOT EXISTS requests jsonb NOT NULL DEFAULT '[{"at_ms": 0, "oldest_ms": 0, "released_ms": []}]',
    -- The names that this data directory had before its reboots.
    ADD COLUMN IF NOT EXISTS former_servers uuid[] NOT NULL DEFAULT '{}';
COMMENT ON TABLE coldfront.offload_bucket IS 'The buckets that coldfront.offload() has been given';

CREATE TABLE IF NOT EXISTS coldfront.offload_policy (
    -- Zero stands for all tables that have no policy of their own.
    relation   oid PRIMARY KEY,
    -- NULL brings the files back to the disk.
    bucket     text COLLATE "C" REFERENCES coldfront.offload_bucket,
    older_than interval,
    min_bytes  bigint NOT NULL,
    revision   uuid NOT NULL DEFAULT pg_catalog.gen_random_uuid(),
    changed_at timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE coldfront.offload_policy IS 'The arguments of the calls of coldfront.offload() that are in force';

CREATE TABLE IF NOT EXISTS coldfront.offloaded_table (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    revision      uuid NOT NULL,
    version       text,
    finished_at   timestamptz NOT NULL
);
COMMENT ON TABLE coldfront.offloaded_table IS 'The policy and the state for which each table was last offloaded';

GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.offloaded_table TO coldfront_admin;
GRANT SELECT, UPDATE ON coldfront.offload_bucket TO coldfront_admin;
GRANT SELECT ON coldfront.offload_policy TO coldfront_admin;
