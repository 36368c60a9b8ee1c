-- Returns coldfront.recovery_window. The result is in seconds rather than days, so it does not depend on daylight
-- saving time.
CREATE OR REPLACE FUNCTION coldfront._recovery_window() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT make_interval(secs => extract(epoch FROM current_setting('coldfront.recovery_window')::interval));
$$;
