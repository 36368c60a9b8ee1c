-- An update from release 0.2.0 converts the default warehouse at once, so that the next base backup succeeds.
DO $$
BEGIN
    IF EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout() THEN
        PERFORM coldfront._relocate_tables();
    END IF;
EXCEPTION WHEN system_error THEN
    RAISE WARNING 'coldfront: could not convert the default warehouse: %', SQLERRM
        USING HINT = 'The conversion is repeated when a session first uses cold rows, and when the server starts.';
END
$$;

-- Releases before 0.3.0 recorded an owner in a form that its base backups match too. The marks exclude those backups. A
-- server that started from a base backup writes none, because it may be a rehearsal of the update.
DO $$
BEGIN
    IF coldfront._lake_is_embedded() AND NOT coldfront._warehouse_is_in_data_directory()
       AND pg_stat_file('backup_label.old', true) IS NULL THEN
        PERFORM coldfront._mark_owner(iceberg_table)
           FROM coldfront.lake_token
          WHERE CASE WHEN noted_by = coldfront._database_id(current_database())
                     THEN coldfront._owns_files(iceberg_table) END;
    END IF;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not record the owner of the tables in the warehouse: %', SQLERRM
        USING HINT = 'Call coldfront.take_over() for each table before you start an earlier base backup '
                     'beside this server.';
END
$$;
