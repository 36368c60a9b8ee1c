-- What a database knows about its copies, and about its original. Dumps omit these tables.

-- See lake/run_marks.sql. A row is never deleted, because a mark may still name its run.
CREATE TABLE IF NOT EXISTS coldfront.server_run (
    owner       text DEFAULT coldfront._owner_id(),
    run         text,
    -- The highest number that a mark of this run can have.
    beat        bigint NOT NULL DEFAULT 1,
    began_at    timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    -- When the run first read the marks of the others.
    compared_at timestamptz,
    -- The marks of other runs that it has found, by their IDs.
    rivals      jsonb NOT NULL DEFAULT '{}',
    PRIMARY KEY (owner, run)
);
-- Why the run's last mark could not be written.
ALTER TABLE coldfront.server_run ADD COLUMN IF NOT EXISTS error text;
COMMENT ON TABLE coldfront.server_run IS 'The runs of the server in which this database has marked a shared lake';
GRANT SELECT, INSERT, UPDATE ON coldfront.server_run TO coldfront_admin;

-- See lake/succession.sql.
CREATE TABLE IF NOT EXISTS coldfront.predecessor (
    owner        text PRIMARY KEY,
    -- The time of its latest mark, and that of the first one which appeared while it was being watched.
    last_mark    timestamptz,
    first_mark   timestamptz,
    -- When this server last found a new mark, by its own clock.
    seen_at      timestamptz,
    -- Whether an administrator has declared that this database replaces it.
    is_dismissed boolean NOT NULL DEFAULT false
);
COMMENT ON TABLE coldfront.predecessor IS 'The marks of the servers that this one follows by failover or pg_upgrade';
GRANT SELECT, INSERT, UPDATE ON coldfront.predecessor TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.newer_metadata (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    path          text
);
COMMENT ON TABLE coldfront.newer_metadata IS
    'The newest commit to each table that this database cannot account for, as last found by the compactor';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.newer_metadata TO coldfront_admin;

-- See lake/unaccounted_commits.sql.
CREATE TABLE IF NOT EXISTS coldfront.excused_commit (
    table_uuid text COLLATE "C",
    file_name  text COLLATE "C",
    PRIMARY KEY (file_name, table_uuid)
);
COMMENT ON TABLE coldfront.excused_commit IS
    'Metadata files that an administrator has dismissed, or that the compactor has written and not committed';
GRANT SELECT, INSERT, DELETE ON coldfront.excused_commit TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.original_table (iceberg_table text PRIMARY KEY);
COMMENT ON TABLE coldfront.original_table IS
    'Tables of the original in a REST catalog that this copy no longer uses, and must not change';
GRANT SELECT, INSERT, DELETE ON coldfront.original_table TO coldfront_admin;
