-- Errors that many routines raise.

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

CREATE OR REPLACE FUNCTION coldfront._reject_on_standby() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE EXCEPTION 'coldfront: cannot modify cold rows on a standby'
            USING ERRCODE = '25006', HINT = 'Run the statement on the primary.';
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront._reject_on_standby IS 'Raises an error on a standby';

CREATE OR REPLACE FUNCTION coldfront._raise_obstacle(p coldfront._obstacle) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p.hint <> '' THEN
        RAISE EXCEPTION 'coldfront: %', p.problem USING ERRCODE = p.state, HINT = p.hint;
    END IF;
    RAISE EXCEPTION 'coldfront: %', p.problem USING ERRCODE = p.state;
END
$$;
