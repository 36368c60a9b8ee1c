-- Functions that let administrators run SQL directly in the engine.

CREATE OR REPLACE FUNCTION coldfront.raw_query(query text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
COMMENT ON FUNCTION coldfront.raw_query IS
    'Runs a DuckDB statement in this transaction, and shows its rows in a notice';

CREATE OR REPLACE FUNCTION coldfront.query(query text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
COMMENT ON FUNCTION coldfront.query IS
    'Returns the rows of a DuckDB query as "jsonb". Write "r[''name'']" for a column';

CREATE OR REPLACE FUNCTION coldfront._exec_iceberg_with_claim(p_ref text, p_sql text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exec_iceberg_with_claim_wrapper';
COMMENT ON FUNCTION coldfront._exec_iceberg_with_claim IS
    'Runs a DuckDB statement under the table''s write lock, and returns the number of changed rows';

CREATE OR REPLACE FUNCTION coldfront.iceberg_scan(table_name text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
COMMENT ON FUNCTION coldfront.iceberg_scan IS
    'Returns the rows of the Iceberg table "ice.namespace.table" as "jsonb". If the function is called without its '
    'schema, the columns keep their types';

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
    'Returns whether coldfront.iceberg_async_parquet is on. Any role can call it';
