-- In a mesh, the background worker converts the tables once the update has committed, because their new definitions are
-- published through another session. See legacy/conversion.sql.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = 'coldfront_news') THEN
        CALL coldfront.convert_older_tables();
    END IF;
    -- Releases from 0.3.0 to 0.6.0 converted the tables of an outdated backup, and left this to take_over().
    PERFORM coldfront._set_drained_rows_aside(iceberg_table) FROM coldfront.tiered_views AS v
      WHERE NOT coldfront._awaits_conversion(v);
END
$$;
