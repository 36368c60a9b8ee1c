-- The embedded lake, whose catalog is defined in schema/embedded_catalog.sql.

-- Returns the warehouse location of the embedded lake, or NULL if a REST catalog is configured.
CREATE OR REPLACE FUNCTION coldfront._embedded_warehouse() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_embedded_warehouse_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_is_embedded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._embedded_warehouse() IS NOT NULL';
