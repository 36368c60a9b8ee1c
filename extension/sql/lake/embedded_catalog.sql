-- The embedded lake, whose catalog is defined in schema/embedded_catalog.sql.

-- Returns the warehouse location of the embedded lake, or NULL if a REST catalog is configured.
CREATE OR REPLACE FUNCTION coldfront._embedded_warehouse() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_embedded_warehouse_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_is_embedded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._embedded_warehouse() IS NOT NULL';

CREATE OR REPLACE FUNCTION coldfront._default_warehouse() RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_default_warehouse_wrapper';

-- The lake is either embedded, or a REST catalog, which needs both settings.
CREATE OR REPLACE FUNCTION coldfront._lake_is_configured() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_is_embedded()
        OR '' NOT IN (current_setting('coldfront.warehouse'), current_setting('coldfront.catalog_url'));
$$;
