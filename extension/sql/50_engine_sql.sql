-- Functions that let administrators run SQL directly in the engine.

CREATE OR REPLACE FUNCTION coldfront.raw_query(query text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
COMMENT ON FUNCTION coldfront.raw_query IS 'Runs engine SQL in this transaction and shows its rows in a notice';

CREATE OR REPLACE FUNCTION coldfront.query(query text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
COMMENT ON FUNCTION coldfront.query IS 'Returns the rows of an engine query as jsonb; use r[''col''] to access a column';

CREATE OR REPLACE FUNCTION coldfront.iceberg_scan(table_name text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
COMMENT ON FUNCTION coldfront.iceberg_scan IS 'Returns the rows of the Iceberg table ice.namespace.table as jsonb; use r[''col''] to access a column';

-- Provide the same functions under pg_duckdb's names, unless pg_duckdb is installed.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_depend AS d JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
                    WHERE d.classid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.objid = pg_catalog.to_regnamespace('duckdb')
                      AND d.refclassid = 'pg_catalog.pg_extension'::pg_catalog.regclass) THEN
        RETURN;
    END IF;

    CREATE OR REPLACE FUNCTION duckdb.raw_query(query text) RETURNS void
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
    COMMENT ON FUNCTION duckdb.raw_query IS 'coldfront.raw_query()';
    CREATE OR REPLACE FUNCTION duckdb.query(query text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
    COMMENT ON FUNCTION duckdb.query IS 'coldfront.query()';
    CREATE OR REPLACE FUNCTION iceberg_scan(table_name text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
    COMMENT ON FUNCTION iceberg_scan IS 'coldfront.iceberg_scan()';

    GRANT USAGE ON SCHEMA duckdb TO coldfront_admin;
    REVOKE EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text) FROM PUBLIC;
    GRANT EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text) TO coldfront_admin;
END
$$;
