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
-- The vector columns that have a cluster column in the Iceberg table.
ALTER TABLE coldfront.tiered_views ADD COLUMN IF NOT EXISTS vec_columns text[] NOT NULL DEFAULT '{}';
COMMENT ON TABLE coldfront.tiered_views IS 'Relations that store some or all of their rows in Iceberg';
SELECT pg_catalog.pg_extension_config_dump('coldfront.tiered_views', '');
GRANT SELECT ON coldfront.tiered_views TO PUBLIC;

-- Raises an error for system schemas and ColdFront's own schemas, which cannot contain cold tables.
CREATE OR REPLACE FUNCTION coldfront._refuse_place(p_schema text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_schema LIKE 'pg\_%' OR p_schema IN ('information_schema', 'coldfront', 'coldfront_base', 'coldfront_cold', 'coldfront_archive', 'duckdb') THEN
        RAISE EXCEPTION 'coldfront: cannot store tables of reserved schema % in the lake', quote_ident(p_schema)
            USING ERRCODE = '42939', HINT = CASE WHEN p_schema = session_user
                THEN format('By default, a role creates tables in the schema that has its name. Run ALTER ROLE %I SET search_path = public, and reconnect.', p_schema)
                ELSE 'Use a different schema.' END;
    END IF;
END
$$;
