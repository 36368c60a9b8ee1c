-- The update from 0.2.0 converts the tiered tables, and the views on the write path "wal", which is where USING iceberg has put
-- them. The servers of a mesh are updated one after the other, so the views that they share have to wait.
DO $$
DECLARE
    v_entry record;
BEGIN
    FOR v_entry IN SELECT coldfront._view_of(v) AS view, is_iceberg_only FROM coldfront.tiered_views AS v
                    WHERE pg_catalog.current_setting('coldfront_update.converts_views', true) = 'on'
                      AND (NOT is_iceberg_only OR pg_catalog.current_setting('coldfront.real_tables')::boolean AND coldfront._delta(foreign_table) IS NOT NULL)
                    ORDER BY schema_name, table_name LOOP
        BEGIN
            IF v_entry.is_iceberg_only AND EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = 'coldfront_claims') THEN
                RAISE EXCEPTION 'the other servers of the mesh may not have been updated yet';
            END IF;
            PERFORM coldfront._unguarded(pg_catalog.format('SELECT coldfront._convert_view(%s)', v_entry.view::oid));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: % remains a view', v_entry.view USING DETAIL = SQLERRM,
                HINT = pg_catalog.format('%s To convert it later, run ALTER TABLE %s SET ACCESS METHOD iceberg.',
                                         CASE WHEN v_entry.is_iceberg_only THEN 'It works as before.' ELSE 'It can only be read.' END, v_entry.view);
        END;
    END LOOP;
    PERFORM pg_catalog.set_config('coldfront_update.converts_views', 'off', true);
END
$$;
