-- Older releases did not record the UUID of a relation's Iceberg table. Fetch it now if the lake is available;
-- otherwise the first write to the table records it.
DO $$
DECLARE
    v_ref   text;
    v_state text;
BEGIN
    FOR v_ref IN SELECT iceberg_table FROM coldfront.tiered_views WHERE table_uuid IS NULL LOOP
        v_state := (coldfront._error_of(pg_catalog.format('UPDATE coldfront.tiered_views '
                                                          'SET table_uuid = coldfront._lake_uuid(%1$L) '
                                                          'WHERE iceberg_table = %1$L', v_ref),
                                        '5 seconds')).state;
        -- Continue if only this table is missing.
        EXIT WHEN v_state NOT IN ('42P01', '3F000');
    END LOOP;
END
$$;
