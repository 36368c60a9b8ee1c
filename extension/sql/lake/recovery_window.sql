-- Returns coldfront.recovery_window. The result is in seconds rather than days, so it does not depend on daylight
-- saving time.
CREATE OR REPLACE FUNCTION coldfront._recovery_window() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT make_interval(secs => extract(epoch FROM current_setting('coldfront.recovery_window')::interval));
$$;

-- A backup does not contain a warehouse outside the data directory, and only an administrator knows how long backups
-- are kept. Nothing expires there until the window has been set.
CREATE OR REPLACE FUNCTION coldfront._keeps_all_files() RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN coldfront._recovery_window() = '168 hours' AND coldfront._lake_is_shared()
                THEN EXISTS (SELECT FROM pg_settings WHERE name = 'coldfront.recovery_window' AND source = 'default')
                ELSE false END;
END
$$;

-- Returns how long the files of earlier states are kept. An interval cannot be infinite in PostgreSQL 16.
CREATE OR REPLACE FUNCTION coldfront._kept_seconds() RETURNS float8
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._keeps_all_files() THEN 'infinity'
                ELSE extract(epoch FROM coldfront._recovery_window())::float8 END;
$$;
