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

-- A warehouse such as az://container covers every spelling of its container, as in store/object_url.rs.
CREATE OR REPLACE FUNCTION coldfront._is_in_warehouse(p_file text, p_root text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_root ~ '^(az|azure)://|^(abfs|wasb)s?://[^/@]+(/|$)'
                THEN starts_with(regexp_replace(p_file, azure, '\2'), regexp_replace(p_root, azure, '\2') || '/')
                ELSE starts_with(regexp_replace(p_file, '^file:/+', '/'), p_root || '/') END
      FROM CAST('^(az|azure|abfss?|wasbs?)(://[^/@]+)(@[^/]*)?' AS text) AS azure;
$$;

-- Returns the warehouse of a table in the embedded catalog, unless it is the configured one or a default warehouse,
-- which is relocated instead. A metadata file is at <warehouse>/<namespace>/<table>/metadata/<file>, but other programs
-- can put a table anywhere.
CREATE OR REPLACE FUNCTION coldfront._other_warehouse(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(substring(file FROM '^(.*[^/:])(?:/[^/]+){4}$'), substring(file FROM '^(.*[^/:])(?:/[^/]+){2}$'))
      FROM regexp_replace(coldfront._metadata_location(p_ref), '^file:/+', '/') AS file
     WHERE NOT coldfront._is_in_warehouse(file, coldfront._embedded_warehouse())
       AND file NOT LIKE '/%/coldfront/warehouse/%';
$$;
