-- snowflake.nextval(), for scripts that were written for the extension snowflake.

DO $$
BEGIN
    -- The schema is left to that extension if it could be installed later.
    IF pg_catalog.to_regnamespace('snowflake') IS NULL
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_available_extensions WHERE name = 'snowflake') THEN
        CREATE SCHEMA snowflake;
        COMMENT ON SCHEMA snowflake IS 'ColdFront: IDs that are unique across servers';
        GRANT USAGE ON SCHEMA snowflake TO PUBLIC;
    END IF;
    IF coldfront._owns_schema('snowflake') THEN
        -- It is SECURITY DEFINER so that callers can advance the sequence but not set it.
        CREATE OR REPLACE FUNCTION snowflake.nextval() RETURNS bigint
            LANGUAGE c SECURITY DEFINER SET search_path = pg_catalog, pg_temp
            AS 'MODULE_PATHNAME', 'snowflake_nextval_wrapper';
        COMMENT ON FUNCTION snowflake.nextval() IS
            'Returns an ID that increases with time and contains the node number';
    END IF;
END
$$;
