-- The functions of lake/engine_sql.sql under pg_duckdb's names, unless pg_duckdb is installed.
--
-- duckdb.query() and iceberg_scan() return typed rows. The names that begin with jsonb_ and row_ exist for stored views
-- and their dumps: a view that was defined when those two returned jsonb keeps its function, and so its results.
DO $$
DECLARE
    v        record;
    v_is_new boolean;
BEGIN
    IF NOT coldfront._owns_schema('duckdb') THEN
        RETURN;
    END IF;
    GRANT USAGE ON SCHEMA duckdb TO coldfront_admin;
    FOR v IN SELECT * FROM (VALUES ('duckdb.jsonb_query', 'query', 'SETOF jsonb', NULL),
                                   ('duckdb.jsonb_scan', 'iceberg_scan', 'SETOF jsonb', NULL),
                                   ('duckdb.row_query', 'query', 'SETOF duckdb.row', NULL),
                                   ('duckdb.row_scan', 'iceberg_scan', 'SETOF duckdb.row', NULL),
                                   ('duckdb.query', 'query', 'SETOF duckdb.row', 'duckdb.jsonb_query'),
                                   ('pg_catalog.iceberg_scan', 'iceberg_scan', 'SETOF duckdb.row', 'duckdb.jsonb_scan'),
                                   ('duckdb.raw_query', 'raw_query', 'void', NULL))
                           AS f (name, model, result, predecessor) LOOP
        v_is_new := to_regprocedure(v.name || '(text)') IS NULL;
        EXECUTE format('CREATE OR REPLACE FUNCTION %s(%s text) RETURNS %s LANGUAGE c STRICT AS %L, %L', v.name,
                       CASE v.model WHEN 'iceberg_scan' THEN 'table_name' ELSE 'query' END, v.result,
                       'MODULE_PATHNAME', v.model || '_wrapper');
        EXECUTE format('COMMENT ON FUNCTION %1$s(text) IS %2$L; '
                       'GRANT EXECUTE ON FUNCTION %1$s(text) TO coldfront_admin',
                       v.name, format('See coldfront.%s()', v.model));
        CONTINUE WHEN NOT v_is_new;
        EXECUTE format('REVOKE EXECUTE ON FUNCTION %s(text) FROM PUBLIC', v.name);
        -- Whoever could call a function under this name before an update can also call its successor.
        EXECUTE (SELECT coalesce(string_agg(format('GRANT EXECUTE ON FUNCTION %s(text) TO %s %s', v.name,
                                                   coalesce(nullif(g.grantee, 0)::regrole::text, 'PUBLIC'),
                                                   CASE WHEN g.is_grantable THEN 'WITH GRANT OPTION' END), '; '), '')
                   FROM pg_proc AS p, aclexplode(p.proacl) AS g
                  WHERE p.oid = to_regprocedure(v.predecessor || '(text)'));
    END LOOP;
END
$$;
