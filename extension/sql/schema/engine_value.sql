-- The typed rows of iceberg_scan() and duckdb.query() have the type duckdb.row, and r['column'] is a duckdb.value. Both
-- convert to jsonb implicitly. See also lake/duckdb_names.sql and extension/src/pushdown/raw_calls/values.rs.

CREATE OR REPLACE FUNCTION coldfront._owns_schema(p_schema text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_depend AS d
                     JOIN pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
                    WHERE d.classid = 'pg_namespace'::regclass AND d.objid = to_regnamespace(p_schema)
                      AND d.refclassid = 'pg_extension'::regclass);
$$;

DO $$
DECLARE
    c_native   constant text := 'CREATE FUNCTION duckdb.%s RETURNS %s LANGUAGE c %s STRICT PARALLEL SAFE '
                                'AS ''MODULE_PATHNAME'', ''coldfront_value_%s''';
    c_of_jsonb constant text := 'CREATE FUNCTION duckdb._jsonb_%1$s(%2$s) RETURNS %3$s '
                                'LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS ''jsonb_%1$s''';
    -- The planner inlines these, so they qualify each name instead of pinning search_path. Their bodies are strings,
    -- because pg_upgrade would parse any other body before it has restored the casts.
    c_inlined  constant text := 'CREATE FUNCTION duckdb._%1$s(%3$s, %4$s) RETURNS %6$s '
                                'LANGUAGE sql STABLE STRICT PARALLEL SAFE '
                                'AS ''SELECT $1::pg_catalog.%5$s OPERATOR(pg_catalog.%2$s) $2::pg_catalog.%5$s''; '
                                'CREATE OPERATOR %2$s (FUNCTION = duckdb._%1$s, LEFTARG = %3$s, RIGHTARG = %4$s)';
    c_row      constant text := 'duckdb.row';
    c_value    constant text := 'duckdb.value';
    c_pair     constant text := 'duckdb.value, duckdb.value';
    c_compared constant text[] := '{int2,int4,int8,numeric,float8,text,bool,timestamptz,time,interval,uuid,bytea}';
    v_name     text;
    v_pair     text;
    v_type     text;
    v_common   text;
    v          record;
BEGIN
    IF NOT coldfront._owns_schema('duckdb') OR to_regtype(c_value) IS NOT NULL THEN
        RETURN;
    END IF;

    EXECUTE format(c_native, '_coldfront_subscripts(internal)', 'internal', 'IMMUTABLE', 'subscripts');
    FOREACH v_name IN ARRAY ARRAY['row', 'value'] LOOP
        v_type := 'duckdb.' || v_name;
        v_pair := format('%1$s, %1$s', v_type);
        EXECUTE format('CREATE TYPE %s', v_type);
        EXECUTE format(c_native, format('_%s_in(cstring)', v_name), v_type, 'IMMUTABLE', 'in');
        EXECUTE format(c_native, format('_%s_recv(internal)', v_name), v_type, 'IMMUTABLE', 'recv');
        EXECUTE format(c_native, format('_out(%s)', v_type), 'cstring', 'IMMUTABLE', 'out');
        EXECUTE format(c_of_jsonb, 'send', v_type, 'bytea');
        EXECUTE format('CREATE TYPE %s (INPUT = duckdb._%2$s_in, OUTPUT = duckdb._out, RECEIVE = duckdb._%2$s_recv, '
                       'SEND = duckdb._jsonb_send, SUBSCRIPT = duckdb._coldfront_subscripts, LIKE = jsonb)',
                       v_type, v_name);

        EXECUTE format(c_native, format('_to_%s(jsonb)', v_name), v_type, 'IMMUTABLE', 'of_jsonb');
        EXECUTE format(c_native, format('_to_jsonb(%s)', v_type), 'jsonb', 'IMMUTABLE', 'to_jsonb');
        EXECUTE format('CREATE CAST (%1$s AS jsonb) WITH FUNCTION duckdb._to_jsonb(%1$s) AS IMPLICIT', v_type);
        EXECUTE format(c_native, format('_to_json(%s, integer, boolean)', v_type), 'json', 'IMMUTABLE', 'to_json');
        EXECUTE format('CREATE CAST (%1$s AS json) WITH FUNCTION duckdb._to_json(%1$s, integer, boolean) AS ASSIGNMENT',
                       v_type);
        -- Without this operator, r || '{}' would concatenate text.
        EXECUTE format(c_inlined, 'concat', '||', v_type, v_type, 'jsonb', 'jsonb');

        -- Sorting and grouping need operators that never return NULL, and use those of jsonb.
        FOR v IN SELECT * FROM (VALUES ('eq', '=', '='), ('lt', '<', '>'), ('le', '<=', '>='), ('gt', '>', '<'),
                                       ('ge', '>=', '<=')) AS o (name, sign, commutator) LOOP
            EXECUTE format(c_of_jsonb, v.name, v_pair, 'boolean');
            EXECUTE format('CREATE OPERATOR *%s (FUNCTION = duckdb._jsonb_%s, LEFTARG = %3$s, RIGHTARG = %3$s, '
                           'COMMUTATOR = *%s %s)', v.sign, v.name, v_type, v.commutator,
                           CASE v.name WHEN 'eq' THEN ', HASHES, MERGES' END);
        END LOOP;
        EXECUTE format(c_of_jsonb, 'cmp', v_pair, 'integer');
        EXECUTE format('CREATE OPERATOR CLASS %1$s_ops DEFAULT FOR TYPE %1$s USING btree AS OPERATOR 1 *<, '
                       'OPERATOR 2 *<=, OPERATOR 3 *=, OPERATOR 4 *>=, OPERATOR 5 *>, FUNCTION 1 duckdb._jsonb_cmp(%s)',
                       v_type, v_pair);
        EXECUTE format(c_of_jsonb, 'hash', v_type, 'integer');
        EXECUTE format('CREATE OPERATOR CLASS %1$s_ops DEFAULT FOR TYPE %1$s USING hash AS OPERATOR 1 *=, '
                       'FUNCTION 1 duckdb._jsonb_hash(%1$s)', v_type);
    END LOOP;

    COMMENT ON TYPE duckdb.row IS 'A row of iceberg_scan() or duckdb.query()';
    -- A recursive query has the types of its first term, so a row must be able to hold any jsonb.
    CREATE CAST (jsonb AS duckdb.row) WITH FUNCTION duckdb._to_row AS IMPLICIT;
    EXECUTE format(c_inlined, 'concat', '||', c_row, 'jsonb', 'jsonb', 'jsonb');
    EXECUTE format(c_inlined, 'concat', '||', 'jsonb', c_row, 'jsonb', 'jsonb');
    FOREACH v_type IN ARRAY ARRAY['int2', 'int4', 'int8', 'numeric', 'float4', 'float8', 'bool'] LOOP
        EXECUTE format('CREATE FUNCTION duckdb._row_to_%1$s(duckdb.row) RETURNS %1$s '
                       'LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE '
                       'AS ''SELECT $1::pg_catalog.jsonb::pg_catalog.%1$s''; '
                       'CREATE CAST (duckdb.row AS %1$s) WITH FUNCTION duckdb._row_to_%1$s', v_type);
    END LOOP;

    COMMENT ON TYPE duckdb.value IS 'A column of a duckdb.row';
    CREATE CAST (jsonb AS duckdb.value) WITH FUNCTION duckdb._to_value;
    EXECUTE format(c_native, '_or_null(duckdb.value)', c_value, 'IMMUTABLE', 'or_null');
    FOR v_type IN SELECT prefix || name FROM unnest(c_compared || '{float4,varchar,bpchar,date,timestamp}') AS name,
                                             unnest(ARRAY['', '_']) AS prefix
                  UNION ALL SELECT 'name' LOOP
        EXECUTE format(c_native, format('_to_%s(duckdb.value)', v_type), v_type, 'STABLE', 'cast');
        EXECUTE format('CREATE CAST (duckdb.value AS %1$s) WITH FUNCTION duckdb._to_%1$s AS ASSIGNMENT', v_type);
    END LOOP;

    EXECUTE format(c_native, '_support(internal)', 'internal', 'IMMUTABLE', 'support');
    FOR v IN SELECT * FROM (VALUES ('eq', '=', '=', 'eq'), ('ne', '<>', '<>', 'neq'),
                                   ('lt', '<', '>', 'scalarlt'), ('le', '<=', '>=', 'scalarle'),
                                   ('gt', '>', '<', 'scalargt'), ('ge', '>=', '<=', 'scalarge'))
                           AS o (name, sign, commutator, estimator) LOOP
        -- A literal without a type is a value too, and takes the type of the column with which it is compared.
        EXECUTE format(c_native, format('_%s(%s)', v.name, c_pair), 'boolean', 'STABLE SUPPORT duckdb._support',
                       v.name);
        EXECUTE format('CREATE OPERATOR %s (FUNCTION = duckdb._%s, LEFTARG = duckdb.value, RIGHTARG = duckdb.value, '
                       'COMMUTATOR = %s, RESTRICT = %ssel %s)', v.sign, v.name, v.commutator, v.estimator,
                       CASE v.name WHEN 'ne' THEN ', NEGATOR = =' END);
        FOREACH v_type IN ARRAY c_compared LOOP
            -- A cast to an integer would round the column.
            v_common := CASE WHEN v_type IN ('int2', 'int4', 'int8') THEN 'numeric' ELSE v_type END;
            EXECUTE format(c_inlined, v.name, v.sign, c_value, v_type, v_common, 'boolean');
            EXECUTE format(c_inlined, v.name, v.sign, v_type, c_value, v_common, 'boolean');
        END LOOP;
    END LOOP;
    FOR v IN SELECT * FROM (VALUES ('like', '~~'), ('not_like', '!~~'), ('ilike', '~~*'), ('not_ilike', '!~~*'))
                           AS o (name, sign) LOOP
        EXECUTE format(c_inlined, v.name, v.sign, c_value, 'text', 'text', 'boolean');
    END LOOP;
    -- PostgreSQL compares row constructors only with the operators of some B-tree class.
    EXECUTE format(c_native, format('_cmp(%s)', c_pair), 'integer', 'STABLE', 'cmp');
    CREATE OPERATOR CLASS duckdb.row_comparison_ops FOR TYPE duckdb.value USING btree AS
        OPERATOR 1 <, OPERATOR 2 <=, OPERATOR 3 =, OPERATOR 4 >=, OPERATOR 5 >, FUNCTION 1 duckdb._cmp;

    -- Every reader of a view needs these functions, whatever the default privileges are.
    FOR v IN SELECT oid::regprocedure AS function FROM pg_proc
              WHERE proargtypes::oid[] || prorettype && ARRAY[c_row, c_value]::regtype[]::oid[]
                AND proacl IS NOT NULL LOOP
        EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO PUBLIC', v.function);
    END LOOP;
END
$$;
