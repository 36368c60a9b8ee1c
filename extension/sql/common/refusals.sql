-- Raises an error for system schemas and ColdFront's own schemas, which cannot contain cold tables.
CREATE OR REPLACE FUNCTION coldfront._refuse_reserved_schema(p_schema text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_schema LIKE 'pg\_%'
       OR p_schema IN ('information_schema', 'coldfront', 'coldfront_base', 'coldfront_cold',
                       'coldfront_archive', 'duckdb') THEN
        RAISE EXCEPTION 'coldfront: cannot store tables of reserved schema % in the lake', quote_ident(p_schema)
            USING ERRCODE = '42939',
                  HINT = CASE WHEN p_schema = session_user
                              THEN format('By default, a role creates tables in the schema that has its name. '
                                          'Run ALTER ROLE %I SET search_path = public, and reconnect.',
                                          p_schema)
                              ELSE 'Use a different schema.' END;
    END IF;
END
$$;
