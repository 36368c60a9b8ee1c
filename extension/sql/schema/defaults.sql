-- The functions that column defaults call. lake/server_identity.sql describes how servers and databases are identified.

CREATE OR REPLACE FUNCTION coldfront._server_id() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s/%s', system_identifier,
                  CASE WHEN pg_is_in_recovery() THEN 'standby' ELSE left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
                  coldfront._directory_stamp('.'))
      FROM pg_control_system();
$$;

CREATE OR REPLACE FUNCTION coldfront._owner_id() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(coldfront._server_id(), '/', format('/%s/', oid))
      FROM pg_database
     WHERE datname = current_database();
$$;

-- Identifies the configured lake. The function runs as its owner to read the settings, of which it reveals only a hash.
CREATE OR REPLACE FUNCTION coldfront._lake_key() RETURNS bytea
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT sha256(convert_to(
        current_setting('coldfront.catalog_url') || ' ' || current_setting('coldfront.warehouse'), 'UTF8'));
$$;
