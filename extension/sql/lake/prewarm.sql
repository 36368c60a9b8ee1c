-- Loads cold rows into the engine's cache.

CREATE OR REPLACE FUNCTION coldfront._prewarm(p_ref text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_prewarm_wrapper';

CREATE OR REPLACE FUNCTION coldfront.prewarm(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text;
BEGIN
    SELECT iceberg_table INTO v_ref FROM coldfront._entry_of(p_relation) AS v WHERE coldfront._view_of(v) = p_relation;
    IF v_ref IS NULL THEN
        RAISE EXCEPTION 'coldfront: relation % is not an Iceberg table or a tiered table', p_relation
            USING ERRCODE = 'wrong_object_type', HINT = 'Use the pg_prewarm extension for heap tables.';
    END IF;
    RETURN coldfront._prewarm(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.prewarm IS
    'Loads the newest data files of a relation that fit into the engine''s cache, and returns their size in bytes';
