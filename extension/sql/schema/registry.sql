-- The registry, which has one row for each relation that stores rows in Iceberg.

CREATE TABLE IF NOT EXISTS coldfront.tiered_views (
    schema_name     name NOT NULL,
    table_name      name NOT NULL,
    -- The qualified name of the Iceberg table, with every part quoted: "ice"."lake"."orders".
    iceberg_table   text NOT NULL UNIQUE,
    -- Foreign table in schema coldfront_cold.
    foreign_table   name NOT NULL UNIQUE,
    -- The partitioned table that holds the hot rows, in the same schema; NULL for a decoupled table.
    hot_table       name CHECK ((hot_table IS NULL) = is_iceberg_only),
    is_iceberg_only boolean NOT NULL,
    is_writable     boolean NOT NULL DEFAULT true,
    created_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    -- The UUID of the Iceberg table, which is the same in every catalog; NULL until the first write records it.
    table_uuid      text,
    PRIMARY KEY (schema_name, table_name)
);
-- An earlier update in this transaction may have left trigger events pending, which would prevent ALTER TABLE.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_trigger
                WHERE tgrelid = 'coldfront.tiered_views'::pg_catalog.regclass AND tgname = 'publish_relation') THEN
        SET CONSTRAINTS coldfront.publish_relation IMMEDIATE;
        SET CONSTRAINTS coldfront.publish_relation DEFERRED;
    END IF;
END
$$;
-- The vector columns that have a cluster column in the Iceberg table.
ALTER TABLE coldfront.tiered_views ADD COLUMN IF NOT EXISTS vec_columns text[] NOT NULL DEFAULT '{}';
-- Whether a query may read a generated column in place of its expression. NULL allows that in the embedded lake, until
-- another writer is noticed. Earlier releases noticed none, so their tables start with false.
ALTER TABLE coldfront.tiered_views ADD COLUMN IF NOT EXISTS trusts_generated_columns boolean DEFAULT false;
ALTER TABLE coldfront.tiered_views ALTER trusts_generated_columns DROP DEFAULT;
COMMENT ON TABLE coldfront.tiered_views IS 'Relations that store some or all of their rows in Iceberg';
SELECT pg_catalog.pg_extension_config_dump('coldfront.tiered_views', '');
GRANT SELECT ON coldfront.tiered_views TO PUBLIC;
