-- The state of tiered tables: their configuration, their cutoffs and the archiver's progress.

CREATE SCHEMA IF NOT EXISTS coldfront_archive;
COMMENT ON SCHEMA coldfront_archive IS 'ColdFront: the working tables of archive passes';

-- Something that an application can no longer do once its table is tiered. See tiering/assessment.sql.
DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront._loss') IS NULL THEN
        CREATE TYPE coldfront._loss AS (kind text, object text, scans bigint, problem text, hint text);
    END IF;
END
$$;

-- The lifecycle of each table. It is stored by name, because OIDs differ between servers; see lifecycle_table below.
CREATE TABLE IF NOT EXISTS coldfront.partition_config (
    schema_name          name NOT NULL,
    table_name           name NOT NULL,
    period               text NOT NULL CHECK (period IN ('monthly', 'weekly', 'daily', 'hourly')),
    -- Rows older than this are moved to Iceberg. If NULL, partitions are managed but nothing is archived.
    hot_period           interval CHECK (hot_period >= interval '0'),
    -- Rows older than this are deleted. If NULL, rows are kept forever.
    retention_period     interval CHECK (retention_period > interval '0'),
    -- The number of future periods for which partitions are created in advance.
    premake              integer NOT NULL DEFAULT 4 CHECK (premake BETWEEN 0 AND 1000),
    part_mode            text NOT NULL DEFAULT 'time' CHECK (part_mode IN ('time', 'id')),
    id_scheme            text,
    -- The epoch of the timestamp in a snowflake ID.
    id_epoch             timestamptz NOT NULL DEFAULT '2023-01-01 00:00:00+00',
    -- For LIST(key) -> RANGE(time) tables, the schema.table.column whose values each need a list partition.
    sub_partition_source text,
    -- What happens to an expired partition if the table has no hot period.
    expiration           text NOT NULL DEFAULT 'drop' CHECK (expiration IN ('drop', 'detach')),
    enabled              boolean NOT NULL DEFAULT true,
    created_at           timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name),
    CHECK ((part_mode = 'id') = (id_scheme IS NOT NULL))
);
ALTER TABLE coldfront.partition_config
    -- Set if the table is tiered by rows, and not by archiving whole partitions. It is xmin if the time of writing
    -- decides.
    ADD COLUMN IF NOT EXISTS time_column name,
    -- False if the application creates the partitions itself.
    ADD COLUMN IF NOT EXISTS makes_partitions boolean NOT NULL DEFAULT true,
    -- Whether the background worker runs the archiver for the table.
    ADD COLUMN IF NOT EXISTS is_automatic boolean NOT NULL DEFAULT false,
    -- Set when a change of the lifecycle calls for a lower cutoff. Neither an upgrade nor the clock brings rows back.
    ADD COLUMN IF NOT EXISTS restores_rows boolean NOT NULL DEFAULT false,
    -- The sort order that a new cold tier gets. Each key begins with its column in double quotes.
    ADD COLUMN IF NOT EXISTS sort_by text[],
    -- Whether the background worker stands in for an archiver of the operator that does not run. The command
    -- `register` sets it. An upgrade does not, because a pass moves and deletes rows.
    ADD COLUMN IF NOT EXISTS server_fallback boolean,
    -- Whether tier_table() has chosen the time column among several. Retention must not rely on that. It is NULL
    -- if that is unknown.
    ADD COLUMN IF NOT EXISTS is_column_guessed boolean,
    -- Whether someone has named id_epoch. Retention does not rely on the default unless the IDs bear it out.
    ADD COLUMN IF NOT EXISTS is_epoch_confirmed boolean,
    -- The unit of Unix times with which tier_table() has accepted a retention period.
    ADD COLUMN IF NOT EXISTS accepted_unit text,
    DROP CONSTRAINT IF EXISTS partition_config_id_scheme_check,
    ADD CONSTRAINT partition_config_id_scheme_check
        CHECK (id_scheme IN ('snowflake', 'uuidv7', 'seconds', 'milliseconds', 'microseconds', 'nanoseconds'));
COMMENT ON TABLE coldfront.partition_config IS
    'Lifecycle of tiered and partitioned tables, applied by coldfront-archiver';

-- The table for which each lifecycle was stored, or NULL if there was none. See tiering/lifecycle_tables.sql. These
-- rows are local to this server, and the library reads the columns by position.
CREATE TABLE IF NOT EXISTS coldfront.lifecycle_table (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    relation    regclass,
    -- Identifies the call of untier_table() that has disabled the lifecycle.
    untiering   bigint,
    PRIMARY KEY (schema_name, table_name)
) USING heap;
CREATE INDEX IF NOT EXISTS lifecycle_table_relation ON coldfront.lifecycle_table (relation);
GRANT SELECT ON coldfront.lifecycle_table TO coldfront_admin;

-- Rows with the partition column below the cutoff are cold. The literal does not depend on session settings.
CREATE TABLE IF NOT EXISTS coldfront.archive_watermark (
    schema_name      name NOT NULL,
    table_name       name NOT NULL,
    partition_column name NOT NULL,
    cutoff           text NOT NULL,
    updated_at       timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name)
);
-- See tiering/partitions/archived_names.sql.
ALTER TABLE coldfront.archive_watermark
    -- The name and the bounds of each partition that has been archived, until retention has deleted its rows.
    ADD COLUMN IF NOT EXISTS archived_partitions jsonb,
    -- False if that list began later than the cold tier.
    ADD COLUMN IF NOT EXISTS has_all_names boolean NOT NULL DEFAULT false;
-- Iceberg can have copies of hot rows from the cutoff up to this bound. See tiering/foreign_rows.sql.
ALTER TABLE coldfront.archive_watermark ADD COLUMN IF NOT EXISTS copied_below text,
    -- The bounds of each range that has been restored since, with the files in it that lack the table's mark. An
    -- entry without a list stands for all files.
    ADD COLUMN IF NOT EXISTS restored_files jsonb;
COMMENT ON TABLE coldfront.archive_watermark IS 'The cutoff between cold and hot rows of each tiered table';

-- A range that is being moved to Iceberg. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.archive_attempt (
    attempt_id   bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    schema_name  name NOT NULL,
    table_name   name NOT NULL,
    lower_bound  text NOT NULL,
    upper_bound  text NOT NULL,
    -- The partitions that hold the range. A two-level tree can have several.
    leaves       oid[] NOT NULL,
    -- watching: changes are being captured.
    -- exported: Iceberg holds the range, except for the changes captured since the export.
    -- cut_over: the range is cold, and its detached partitions have yet to be dropped.
    phase        text NOT NULL CHECK (phase IN ('watching', 'exported', 'cut_over')),
    -- Identifies the table's columns at the start of the attempt.
    columns_hash text NOT NULL,
    row_count    bigint,
    snapshot_id  text,
    -- The last transaction that may have replayed changes. In a snapshot that sees it, the heap matches Iceberg.
    changed_by   xid8 NOT NULL DEFAULT pg_catalog.pg_current_xact_id(),
    started_at   timestamptz NOT NULL DEFAULT pg_catalog.now(),
    cut_over_at  timestamptz,
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.tiered_views ON UPDATE CASCADE ON DELETE CASCADE
);
-- See tiering/partitions/attempt_checks.sql.
ALTER TABLE coldfront.archive_attempt
    -- Like row_count, this is measured in the heap, and then follows the changes that are replayed.
    ADD COLUMN IF NOT EXISTS checksum numeric,
    -- Whether the copy in Iceberg was found to have both figures.
    ADD COLUMN IF NOT EXISTS is_verified boolean NOT NULL DEFAULT false,
    ADD COLUMN IF NOT EXISTS capture_edits bigint NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS seal text;
-- Two attempts would take each other's rows for leftovers.
CREATE UNIQUE INDEX IF NOT EXISTS archive_attempt_is_alone ON coldfront.archive_attempt (schema_name, table_name)
    WHERE phase <> 'cut_over';
COMMENT ON TABLE coldfront.archive_attempt IS 'Ranges that coldfront-archiver is moving to Iceberg';

SELECT pg_catalog.pg_extension_config_dump('coldfront.partition_config', '');
SELECT pg_catalog.pg_extension_config_dump('coldfront.archive_watermark', '');
GRANT SELECT ON coldfront.partition_config, coldfront.archive_watermark TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_archive TO coldfront_admin;
GRANT SELECT, INSERT, UPDATE, DELETE
    ON coldfront.partition_config, coldfront.archive_watermark, coldfront.archive_attempt
    TO coldfront_admin;

-- The current or last pass over each table or partition. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.row_pass (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    -- A pass that has moved most rows goes on to return their space to the file system.
    phase         text NOT NULL DEFAULT 'moving rows',
    next_block    bigint NOT NULL DEFAULT 0,
    blocks        bigint NOT NULL,
    rows_moved    bigint NOT NULL DEFAULT 0,
    bytes_before  bigint NOT NULL,
    started_at    timestamptz NOT NULL DEFAULT pg_catalog.now(),
    finished_at   timestamptz
);
ALTER TABLE coldfront.row_pass
    -- Set when no more rows are left to restore. A snapshot that sees this transaction finds all of them in the heap.
    ADD COLUMN IF NOT EXISTS settled_by bigint,
    -- The cutoff with which a pass last finished moving rows.
    ADD COLUMN IF NOT EXISTS moved_below text,
    -- What the copies of a first pass depend on, its last step, and those of the moved rows that it has copied.
    ADD COLUMN IF NOT EXISTS basis bigint,
    ADD COLUMN IF NOT EXISTS advanced_at timestamptz NOT NULL DEFAULT pg_catalog.now(),
    ADD COLUMN IF NOT EXISTS rows_copied bigint NOT NULL DEFAULT 0,
    -- How often a first pass has had to begin again after an error.
    ADD COLUMN IF NOT EXISTS failures integer NOT NULL DEFAULT 0,
    -- How many of its latest searches for changed rows in the lake were too slow to run under an exclusive lock.
    ADD COLUMN IF NOT EXISTS slow_searches integer NOT NULL DEFAULT 0,
    -- The moved rows that a VACUUM of this pass has removed, and the block down to which it has emptied the heap.
    ADD COLUMN IF NOT EXISTS rows_vacuumed bigint NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS packed_to bigint,
    -- Each step presents this number, so that it cannot act on a later pass over the same table.
    ADD COLUMN IF NOT EXISTS pass_id bigint GENERATED ALWAYS AS IDENTITY,
    -- The current wait for older snapshots, and how many have ended. See tiering/snapshot_waits.sql.
    ADD COLUMN IF NOT EXISTS horizon bigint,
    ADD COLUMN IF NOT EXISTS waiting_since timestamptz,
    ADD COLUMN IF NOT EXISTS waits integer NOT NULL DEFAULT 0,
    -- How many errors have occurred in a row at one place of the pass. See tiering/rows/lasting_errors.sql.
    ADD COLUMN IF NOT EXISTS errors integer NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS errors_at text,
    -- The heap is being shrunk so that there is room for more batches, and the moved rows for which that has been done.
    ADD COLUMN IF NOT EXISTS awaits_space boolean NOT NULL DEFAULT false,
    ADD COLUMN IF NOT EXISTS rows_shrunk bigint NOT NULL DEFAULT 0,
    -- The delta's count of changed cold rows when the pass began, and its growth since the previous pass began.
    ADD COLUMN IF NOT EXISTS cold_changes bigint,
    ADD COLUMN IF NOT EXISTS rows_drained bigint NOT NULL DEFAULT 0,
    -- The blocks up to which shrinking may extend the TOAST table, and an estimate of the due rows that the lake cannot
    -- store. See tiering/rows/leftovers.sql.
    ADD COLUMN IF NOT EXISTS toast_limit bigint,
    ADD COLUMN IF NOT EXISTS rows_unstorable bigint,
    DROP CONSTRAINT IF EXISTS row_pass_phase_check,
    ADD CONSTRAINT row_pass_phase_check
        CHECK (phase IN ('copying rows', 'building indexes', 'catching up', 'verifying rows', 'restoring rows',
                         'moving rows', 'shrinking the heap', 'rebuilding indexes', 'done'));
-- The count is unknown for the passes of earlier releases.
ALTER TABLE coldfront.row_pass ALTER cold_changes SET DEFAULT 0;
COMMENT ON TABLE coldfront.row_pass IS 'Progress of the archiver on tables that are tiered by rows';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.row_pass TO coldfront_admin;

-- The last error with which a first pass has rejected its copies of each table. It outlasts the restart of the pass, so
-- that check() can report it. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.rejected_copy (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    failed_at     timestamptz NOT NULL DEFAULT pg_catalog.now(),
    error         text NOT NULL
) USING heap;
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.rejected_copy TO coldfront_admin;

-- The last error because of which a pass over each table has left out a step. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.skipped_step (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    failed_at     timestamptz NOT NULL DEFAULT pg_catalog.now(),
    error         text NOT NULL
) USING heap;
-- The size of the heap and its TOAST table, if the pass has left most of either unused.
ALTER TABLE coldfront.skipped_step ADD COLUMN IF NOT EXISTS heap_bytes bigint;
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.skipped_step TO coldfront_admin;

-- How much space rows took in the heap, with its indexes, before they moved. See monitoring/status.sql. These rows are
-- not dumped, because the next pass measures the table again.
CREATE TABLE IF NOT EXISTS coldfront.heap_measurement (
    iceberg_table text PRIMARY KEY
        REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    rows          bigint NOT NULL CHECK (rows > 0),
    bytes         bigint NOT NULL
) USING heap;
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.heap_measurement TO coldfront_admin;

-- The tables whose last archiver pass failed, with the error. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.archive_failure (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    failed_at   timestamptz NOT NULL DEFAULT pg_catalog.now(),
    error       text NOT NULL,
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.archive_failure TO coldfront_admin;

-- When the last pass over each table ended. These rows are local to this server too.
CREATE TABLE IF NOT EXISTS coldfront.last_pass (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    finished_at timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
ALTER TABLE coldfront.last_pass ADD COLUMN IF NOT EXISTS succeeded_at timestamptz;
UPDATE coldfront.last_pass SET succeeded_at = finished_at
 WHERE succeeded_at IS NULL
   AND (schema_name, table_name) NOT IN (SELECT schema_name, table_name FROM coldfront.archive_failure);
-- What the restore of a dump has yet to bring. See dumps/restore_labels.sql.
ALTER TABLE coldfront.last_pass ADD COLUMN IF NOT EXISTS awaits_rows boolean NOT NULL DEFAULT false,
                                ADD COLUMN IF NOT EXISTS awaits_indexes boolean NOT NULL DEFAULT false;
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.last_pass TO coldfront_admin;

-- See tiering/rows/write_clock.sql. Transaction IDs mean nothing to another cluster, so these rows are not dumped.
CREATE TABLE IF NOT EXISTS coldfront.write_clock (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    noted_at    timestamptz NOT NULL,
    -- The rows below this position in the order of writing are older than noted_at.
    written     numeric NOT NULL,
    -- The hot_fraction of tier_table(), if that has chosen the position.
    fraction    float8,
    PRIMARY KEY (schema_name, table_name, noted_at),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
COMMENT ON TABLE coldfront.write_clock IS 'Transaction IDs over time, for the tables without a time column';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.write_clock TO coldfront_admin;

-- See extension/src/catalog/lake_summary.rs. The rows are derived from the lake, so they are not dumped.
CREATE TABLE IF NOT EXISTS coldfront.lake_summary (
    iceberg_table text COLLATE "C" PRIMARY KEY,
    rows          bigint NOT NULL,
    covers        text NOT NULL,
    since         bigint NOT NULL,
    columns       text NOT NULL,
    sequence      bigint NOT NULL,
    snapshot      bigint NOT NULL
);
COMMENT ON TABLE coldfront.lake_summary IS 'The row count of each cold tier, and upper bounds of its indexed columns';
-- The bounds are values of rows, which policies may hide even from pg_read_all_data.
ALTER TABLE coldfront.lake_summary ENABLE ROW LEVEL SECURITY;

-- The lifecycles of tiered tables that were dropped or renamed, under their former names. These rows are not dumped.
CREATE TABLE IF NOT EXISTS coldfront.former_lifecycle (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    -- Unlike that of the lifecycle, this is also set for a table that was tiered by partitions.
    time_column name,
    lifecycle   jsonb NOT NULL,
    ended_at    timestamptz NOT NULL DEFAULT pg_catalog.now(),
    has_warned  boolean NOT NULL DEFAULT false,
    PRIMARY KEY (schema_name, table_name)
);
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.former_lifecycle TO coldfront_admin;

-- pg_stats would show the errors, which can quote rows, to pg_read_all_data. See extension/src/hooks/permissions.rs.
ALTER TABLE coldfront.archive_failure ALTER error SET STATISTICS 0;
ALTER TABLE coldfront.rejected_copy ALTER error SET STATISTICS 0;
ALTER TABLE coldfront.skipped_step ALTER error SET STATISTICS 0;
