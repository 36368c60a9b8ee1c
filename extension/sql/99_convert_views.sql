-- The update from 0.2.0 converts the views on the write path "wal", which is where USING iceberg has put them. The servers of a
-- mesh are updated one after the other, so theirs have to wait.
DO $$
DECLARE
    v_view regclass;
BEGIN
    FOR v_view IN SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v
                   WHERE pg_catalog.current_setting('coldfront_update.converts_views', true) = 'on' AND pg_catalog.current_setting('coldfront.real_tables')::boolean
                     AND is_iceberg_only AND coldfront._delta(foreign_table) IS NOT NULL ORDER BY schema_name, table_name LOOP
        BEGIN
            IF EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = 'coldfront_claims') THEN
                RAISE EXCEPTION 'the other servers of the mesh may not have been updated yet';
            END IF;
            PERFORM coldfront._convert_view(v_view);
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: % remains a view', v_view
                USING DETAIL = SQLERRM, HINT = pg_catalog.format('It works as before. To convert it later, run ALTER TABLE %s SET ACCESS METHOD iceberg.', v_view);
        END;
    END LOOP;
    PERFORM pg_catalog.set_config('coldfront_update.converts_views', 'off', true);
END
$$;
