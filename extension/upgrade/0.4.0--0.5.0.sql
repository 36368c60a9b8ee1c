-- These statements adapt the objects of 0.4.0. The installation script of 0.5.0 runs after them. An update from an
-- earlier release runs them too, so they must tolerate missing objects.

-- The archiver no longer writes or removes files itself.
DROP FUNCTION IF EXISTS coldfront._fetch_arrow(text, int), coldfront._attempt_join(bigint),
                        coldfront._cold_expiry(text, text), coldfront._next_token(text);

-- This part of check() now takes a timeout.
DROP FUNCTION IF EXISTS coldfront._check_lost_table(coldfront.tiered_views);

-- In a new database, time travel needs a grant. This one keeps it open to every role that can read a table.
CREATE TABLE IF NOT EXISTS coldfront.time_travel_grant (
    relation regclass,
    grantee  regrole,
    PRIMARY KEY (relation, grantee)
) USING heap;
INSERT INTO coldfront.time_travel_grant VALUES ('-', '-') ON CONFLICT DO NOTHING;

-- The default warehouse now goes through the WAL, but the files that it already has did not.
DROP FUNCTION IF EXISTS coldfront._save_for_backup(text, timestamptz), coldfront._base_backup_start();
CREATE TABLE IF NOT EXISTS coldfront.unlogged_directory (directory text PRIMARY KEY);
DO $$
BEGIN
    IF pg_catalog.to_regclass('coldfront_catalog.iceberg_tables') IS NOT NULL THEN
        INSERT INTO coldfront.unlogged_directory
        SELECT '' FROM coldfront_catalog.iceberg_tables WHERE metadata_location LIKE '%/coldfront/warehouse/%' LIMIT 1
            ON CONFLICT DO NOTHING;
    END IF;
END
$$;
