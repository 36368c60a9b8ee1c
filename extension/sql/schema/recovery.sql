-- Dropped tables, damaged files, and the tables that dumps and restores use.

CREATE TABLE IF NOT EXISTS coldfront.kept_table (
    table_uuid    text PRIMARY KEY,
    schema_name   name NOT NULL,
    table_name    name NOT NULL,
    -- The names in the catalog before and after the drop. They are equal if the catalog cannot rename tables.
    iceberg_table text NOT NULL,
    stored_as     text NOT NULL,
    token         text,
    -- The _lake_key() of a REST catalog. It is NULL for the embedded lake, whose warehouse can move.
    lake          bytea,
    dropped_by    text NOT NULL DEFAULT coldfront._owner_id(),
    dropped_at    timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    -- Whether the files are removed at the end of the recovery window.
    expires       boolean NOT NULL,
    -- Why undrop_table() cannot restore the relation, or NULL if it can.
    obstacle      text,
    -- See recovery/undrop.sql.
    definition    jsonb,
    -- The error of the last attempt to remove the files.
    error         text,
    retry_at      timestamptz NOT NULL DEFAULT '-infinity'
);
-- When a REST catalog was asked to remove the table. See lake/pending_drops.sql.
ALTER TABLE coldfront.kept_table ADD COLUMN IF NOT EXISTS purged_at timestamptz;
COMMENT ON TABLE coldfront.kept_table IS 'Dropped tables that still have their files; see coldfront.dropped_tables';
SELECT pg_catalog.pg_extension_config_dump('coldfront.kept_table', '');
-- A superuser may execute the definition later, so administrators cannot write that column.
GRANT SELECT, DELETE,
    INSERT (table_uuid, schema_name, table_name, iceberg_table, stored_as, token, lake, expires, obstacle),
    UPDATE (stored_as, lake, dropped_by, expires, obstacle, error, retry_at, purged_at)
    ON coldfront.kept_table TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.damaged_file (
    iceberg_table text REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    path          text,
    kind          text NOT NULL,
    problem       text NOT NULL,
    -- Whether queries on the current snapshot need the file.
    is_current    boolean NOT NULL,
    -- Earlier snapshots refer to a discarded file until they expire, but it is no longer reported.
    is_discarded  boolean NOT NULL,
    found_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (iceberg_table, path)
);
COMMENT ON TABLE coldfront.damaged_file IS
    'Missing and damaged files, as last found by a verification on the primary';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.damaged_file TO coldfront_admin;

-- This table is always empty. On request pg_dump gets the result of query/dumped_rows.sql instead, and a restore
-- consumes the rows.
CREATE TABLE IF NOT EXISTS coldfront.dumped_rows (
    foreign_table name,
    layout        jsonb,
    batch         text[],
    CONSTRAINT restored_only_by_a_complete_script CHECK (false)
);
COMMENT ON TABLE coldfront.dumped_rows IS 'Carries cold rows and table layouts in dumps; always empty';
GRANT SELECT, INSERT ON coldfront.dumped_rows TO coldfront_admin;
SELECT pg_catalog.pg_extension_config_dump('coldfront.dumped_rows', '');

CREATE TABLE IF NOT EXISTS coldfront.restore_step (
    -- The name of the Iceberg table in the dump.
    iceberg_table text,
    -- The table into which a row was restored, or 'layout', 'rows', 'clean', 'label' or 'hot rows'.
    step          text,
    -- The key of an advisory lock that the restoring session holds until it ends.
    session_key   bigint NOT NULL,
    detail        jsonb,
    PRIMARY KEY (iceberg_table, step)
);
COMMENT ON TABLE coldfront.restore_step IS 'The parts of each cold table that were restored from a dump';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.restore_step TO coldfront_admin;
