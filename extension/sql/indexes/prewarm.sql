-- Loads cold rows into the engine's cache, or into an index.

CREATE OR REPLACE FUNCTION coldfront._prewarm(p_ref text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_prewarm_wrapper';

CREATE OR REPLACE FUNCTION coldfront._prewarm_index(p_index oid) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_prewarm_index_wrapper';

CREATE OR REPLACE FUNCTION coldfront._prewarm_index_tree(p_index regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_index  record;
    v_report jsonb;
    v_bytes  bigint;
BEGIN
    FOR v_index IN SELECT * FROM coldfront._cold_indexes()
                    WHERE leaf = p_index OR p_index IN (SELECT pg_partition_ancestors(leaf)) LOOP
        v_report := coldfront._prewarm_index(v_index.leaf);
        CONTINUE WHEN v_report ->> 'state' = 'unsupported';
        v_bytes := coalesce(v_bytes, 0) + coalesce((v_report ->> 'bytes')::bigint, 0);
        IF v_report ->> 'reason' IS NOT NULL THEN
            RAISE WARNING 'coldfront: index % does not cover all cold rows: %',
                v_index.indexrelid::regclass, v_report ->> 'reason';
        END IF;
    END LOOP;
    IF v_bytes IS NULL THEN
        RAISE EXCEPTION 'coldfront: index % cannot cover cold rows', p_index
            USING ERRCODE = 'wrong_object_type', HINT = 'Use the pg_prewarm extension for the rows in PostgreSQL.';
    END IF;
    RETURN v_bytes;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._do_prewarm(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text;
BEGIN
    IF (SELECT relkind FROM pg_class WHERE oid = p_relation) IN ('i', 'I') THEN
        RETURN coldfront._prewarm_index_tree(p_relation);
    END IF;
    SELECT iceberg_table INTO v_ref FROM coldfront._entry_of(p_relation) AS v WHERE coldfront._view_of(v) = p_relation;
    IF v_ref IS NULL THEN
        RAISE EXCEPTION 'coldfront: relation % is not an Iceberg table or a tiered table', p_relation
            USING ERRCODE = 'wrong_object_type', HINT = 'Use the pg_prewarm extension for heap tables.';
    END IF;
    RETURN coldfront._prewarm(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.prewarm IS
    'Loads the newest data files of a table into the cache, or builds the cold part of an index, and returns the '
    'number of bytes';
