-- Converts the views of earlier releases. Tiered tables become partitioned tables. The update from 0.2.0 makes real
-- tables of the views on the write path "wal", which is where USING iceberg has put them, unless a mesh shares them:
-- its servers are updated one after the other. All other views get base tables.
DO $$
DECLARE
    v_entry record;
BEGIN
    FOR v_entry IN SELECT coldfront._view_of(v) AS view,
                          CASE WHEN NOT is_iceberg_only
                                    OR (pg_catalog.current_setting('coldfront_update.converts_views', true) = 'on'
                                        AND pg_catalog.current_setting('coldfront.real_tables')::boolean
                                        AND coldfront._write_path(foreign_table) = 'wal'
                                        AND NOT EXISTS (SELECT FROM pg_catalog.pg_publication
                                                         WHERE pubname = 'coldfront_claims')
                                        AND coldfront._conversion_obstacle(v) IS NULL)
                               THEN '_convert_view'
                               ELSE '_add_base_table' END AS function
                     FROM coldfront._views_left() AS v LOOP
        BEGIN
            PERFORM coldfront._unguarded(
                v_entry.view, pg_catalog.format('SELECT coldfront.%s(%s)', v_entry.function, v_entry.view::oid));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: could not convert the view %', v_entry.view
                USING DETAIL = SQLERRM,
                      HINT = pg_catalog.format(
                          'It can only be read. To convert it later, run ALTER TABLE %s SET ACCESS METHOD iceberg.',
                          v_entry.view);
        END;
    END LOOP;
    PERFORM pg_catalog.set_config('coldfront_update.converts_views', 'off', true);
END
$$;
