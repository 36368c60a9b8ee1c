-- Keeps an empty mount point from being taken for a warehouse. See src/catalog/embedded/identity.rs.

-- Says why the configured directory is not the warehouse that this server has used. It is NULL if it is.
CREATE OR REPLACE FUNCTION coldfront._warehouse_problem() RETURNS text
    LANGUAGE c AS 'MODULE_PATHNAME', '_warehouse_problem_wrapper';
CREATE OR REPLACE FUNCTION coldfront._accept_warehouse() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_accept_warehouse_wrapper';

-- Returns false for the location of an object, and true for a path that cannot be examined.
CREATE OR REPLACE FUNCTION coldfront._path_exists(p_path text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_path_exists_wrapper';

CREATE OR REPLACE FUNCTION coldfront.accept_warehouse() RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._warehouse_problem() IS NULL THEN
        RETURN false;
    END IF;
    PERFORM coldfront._accept_warehouse();
    RAISE WARNING 'coldfront: this server now uses % as it is, and will refuse the disk that it had before',
        coldfront._embedded_warehouse()
        USING HINT = 'Run coldfront.check() in each database to find the tables that lack files.';
    RETURN true;
END
$$;
COMMENT ON FUNCTION coldfront.accept_warehouse IS
    'Makes this server use the warehouse directory as it is, after its disk was lost or replaced. Returns false if the '
    'server already does';

-- This belongs to the part "lake" of coldfront.check(), which keeps the tables from being reported as lost.
CREATE OR REPLACE FUNCTION coldfront._check_warehouse_identity()
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error',
           format('the warehouse %s cannot be used, because %s. %s If its disk is lost, restore what you can of the '
                  'warehouse, and run SELECT coldfront.accept_warehouse()', w, cause,
                  coalesce('Its files are still in ' || old || '.', 'Its disk may not be mounted.')),
           CASE WHEN old IS NULL THEN 'mount <device> ' || coldfront._shell_quote(w)
                ELSE format('cp -aT %s %s', coldfront._shell_quote(old), coldfront._shell_quote(w)) END
      FROM coldfront._embedded_warehouse() AS w, coldfront._warehouse_problem() AS cause,
           LATERAL (SELECT min(substring(metadata_location FROM '^/.*/coldfront/warehouse(?=/)'))
                      FROM coldfront_catalog.iceberg_tables
                     WHERE cause IS NOT NULL AND NOT starts_with(metadata_location, w || '/')
                       AND coldfront._path_exists(metadata_location)) AS former (old)
     WHERE cause IS NOT NULL;
$$;
