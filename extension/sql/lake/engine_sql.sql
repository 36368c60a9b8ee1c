-- Functions that let administrators run SQL directly in the engine.

CREATE OR REPLACE FUNCTION coldfront.raw_query(query text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
COMMENT ON FUNCTION coldfront.raw_query IS 'Runs engine SQL in this transaction and shows its rows in a notice';

CREATE OR REPLACE FUNCTION coldfront.query(query text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
COMMENT ON FUNCTION coldfront.query IS
    'Returns the rows of an engine query as jsonb; use r[''col''] to access a column';

CREATE OR REPLACE FUNCTION coldfront._exec_iceberg_with_claim(p_ref text, p_sql text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exec_iceberg_with_claim_wrapper';
COMMENT ON FUNCTION coldfront._exec_iceberg_with_claim IS
    'Runs an engine statement under a table''s write lock and returns the number of rows changed';

CREATE OR REPLACE FUNCTION coldfront.iceberg_scan(table_name text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
COMMENT ON FUNCTION coldfront.iceberg_scan IS
    'Returns the rows of the Iceberg table ice.namespace.table as jsonb; use r[''col''] to access a column';

CREATE OR REPLACE FUNCTION coldfront.typed_query(query text, condition text DEFAULT NULL) RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_typed_query';
COMMENT ON FUNCTION coldfront.typed_query IS
    'Returns the columns of an engine query that the column definition list names';

CREATE OR REPLACE FUNCTION coldfront.typed_scan(table_name text, condition text DEFAULT NULL) RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_typed_scan';
COMMENT ON FUNCTION coldfront.typed_scan IS
    'Returns the columns of the Iceberg table ice.namespace.table that the column definition list names';

-- The planner calls these to put run-time values into the condition of the two functions above.
CREATE OR REPLACE FUNCTION coldfront._engine_literal(anyelement) RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_engine_literal_wrapper';
CREATE OR REPLACE FUNCTION coldfront._engine_list(anyarray) RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_engine_list_wrapper';

CREATE OR REPLACE FUNCTION coldfront.ensure_pg_attached() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ensure_pg_attached_wrapper';
COMMENT ON FUNCTION coldfront.ensure_pg_attached IS
    'Lets the engine SQL of this session read PostgreSQL''s relations as pglocal.schema.table';

CREATE OR REPLACE FUNCTION coldfront._iceberg_async_active() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_iceberg_async_active_wrapper';
COMMENT ON FUNCTION coldfront._iceberg_async_active IS
    'Returns true if INSERT and COPY upload their files before they take the write lock';

-- Provide the same functions under pg_duckdb's names, unless pg_duckdb is installed.
DO $$
DECLARE
    v_returned_jsonb boolean := EXISTS (SELECT FROM pg_proc WHERE oid = to_regprocedure('duckdb.query(text)')
                                           AND prorettype = 'jsonb'::regtype);
    v_grants         text;
BEGIN
    IF NOT coldfront._owns_schema('duckdb') THEN
        RETURN;
    END IF;

    -- Whoever can call these functions now can also call them after an update, even if it replaces them.
    SELECT string_agg(format('GRANT EXECUTE ON FUNCTION %s(text) TO %s %s', n.name,
                             coalesce(nullif(g.grantee, 0)::regrole::text, 'PUBLIC'),
                             CASE WHEN g.is_grantable THEN 'WITH GRANT OPTION' END), '; ')
      INTO v_grants
      FROM (VALUES ('duckdb.query', 'duckdb.jsonb_query'), ('iceberg_scan', 'duckdb.jsonb_scan'),
                   ('duckdb.raw_query', NULL)) AS f (name, for_jsonb),
           unnest(ARRAY[f.name, f.for_jsonb]) AS n (name), pg_proc AS p, aclexplode(p.proacl) AS g
     WHERE p.oid = coalesce(to_regprocedure(n.name || '(text)'), to_regprocedure(f.name || '(text)'))
       -- A function that stays loses only the privilege of PUBLIC.
       AND n.name IS NOT NULL AND (g.grantee = 0 OR v_returned_jsonb AND n.name = f.name AND f.for_jsonb IS NOT NULL);

    -- Before release 0.4.0, two functions returned jsonb. Views keep calling them under new names, also in dumps.
    IF v_returned_jsonb THEN
        ALTER FUNCTION duckdb.query(text) RENAME TO jsonb_query;
        ALTER FUNCTION pg_catalog.iceberg_scan(text) SET SCHEMA duckdb;
        ALTER FUNCTION duckdb.iceberg_scan(text) RENAME TO jsonb_scan;
    END IF;
    CREATE OR REPLACE FUNCTION duckdb.jsonb_query(query text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
    COMMENT ON FUNCTION duckdb.jsonb_query IS 'coldfront.query()';
    CREATE OR REPLACE FUNCTION duckdb.jsonb_scan(table_name text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
    COMMENT ON FUNCTION duckdb.jsonb_scan IS 'coldfront.iceberg_scan()';

    CREATE OR REPLACE FUNCTION duckdb.raw_query(query text) RETURNS void
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
    COMMENT ON FUNCTION duckdb.raw_query IS 'coldfront.raw_query()';
    CREATE OR REPLACE FUNCTION duckdb.query(query text) RETURNS SETOF duckdb.row
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
    COMMENT ON FUNCTION duckdb.query IS 'Returns the rows of an engine query; use r[''col''] to access a column';
    CREATE OR REPLACE FUNCTION iceberg_scan(table_name text) RETURNS SETOF duckdb.row
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
    COMMENT ON FUNCTION iceberg_scan IS 'Returns the rows of an Iceberg table; use r[''col''] to access a column';

    GRANT USAGE ON SCHEMA duckdb TO coldfront_admin;
    REVOKE EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text), duckdb.jsonb_query,
        duckdb.jsonb_scan FROM PUBLIC;
    GRANT EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text), duckdb.jsonb_query,
        duckdb.jsonb_scan TO coldfront_admin;
    EXECUTE coalesce(v_grants, '');
END
$$;
