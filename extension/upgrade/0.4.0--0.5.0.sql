-- These statements adapt the objects of 0.4.0. The installation script of 0.5.0 runs after them. An update from an
-- earlier release runs them too, so they must tolerate missing objects.

-- The archiver no longer writes or removes files itself.
DROP FUNCTION IF EXISTS coldfront._fetch_arrow(text, int), coldfront._attempt_join(bigint),
                        coldfront._cold_expiry(text, text), coldfront._next_token(text);

-- The engine reserves no column names any more.
DROP FUNCTION IF EXISTS coldfront._is_reserved_column(text), coldfront._refuse_reserved_column(text),
                        coldfront._keys_filter(name, text);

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

-- Retention now names the rows whose buckets it freezes.
DROP FUNCTION IF EXISTS coldfront._has_rollups(regclass), coldfront._freeze_buckets(oid, text, bigint),
                        coldfront._freeze_rollups(text, text, text);

-- 0.4.0 trusted the generated columns of rows that it had not computed.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_attribute
                WHERE attrelid = 'coldfront.tiered_views'::pg_catalog.regclass
                  AND attname = 'trusts_generated_columns') THEN
        UPDATE coldfront.tiered_views AS v SET trusts_generated_columns = false
         WHERE trusts_generated_columns IS NULL
           AND EXISTS (SELECT FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_class AS c ON c.oid = attrelid
                         JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
                        WHERE attgenerated <> '' AND (n.nspname, c.relname) IN ((v.schema_name, v.table_name),
                                                                                ('coldfront_base', v.foreign_table)));
    END IF;
END
$$;

DROP FUNCTION IF EXISTS coldfront._estimate_savings(coldfront.partition_config, name);
DROP FUNCTION IF EXISTS coldfront._row_obstacles(coldfront.partition_config);

-- tier_table() gains an argument, and keeps its privileges. The installation script supplies the body.
DO $$
DECLARE
    v_grants text := (
        SELECT pg_catalog.string_agg(pg_catalog.format('GRANT EXECUTE ON PROCEDURE coldfront.tier_table TO %s %s',
                   a.grantee::regrole, CASE WHEN a.is_grantable THEN 'WITH GRANT OPTION' END), '; ')
          FROM pg_catalog.pg_proc AS p, pg_catalog.aclexplode(p.proacl) AS a
         WHERE p.oid = pg_catalog.to_regproc('coldfront.tier_table') AND a.grantee NOT IN (0, p.proowner));
BEGIN
    DROP PROCEDURE IF EXISTS coldfront.tier_table;
    CREATE PROCEDURE coldfront.tier_table(
        relation regclass, time_column name, hot_period interval, retention_period interval, time_unit text,
        method text, period text, premake integer, dry_run boolean, sort_by text, hot_fraction float8)
        LANGUAGE sql AS '';
    IF v_grants IS NOT NULL THEN
        EXECUTE v_grants;
    END IF;
END
$$;

-- The checks of which database owns an Iceberg table have new names, because they do not concern foreign tables.
DROP FUNCTION IF EXISTS coldfront._refuse_foreign, coldfront._refuse_foreign_token, coldfront._is_foreign,
                        coldfront._raise_foreign;
