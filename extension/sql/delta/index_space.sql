-- Returns the space of the indexes of heap parts and deltas. After a drain, VACUUM truncates such a table, but never
-- its indexes. Rebuilding them then takes a moment, and unlike REINDEX CONCURRENTLY it waits for no snapshot and can
-- leave no invalid index behind.
--
-- The table must have no page at all. REINDEX omits dead rows without causing a recovery conflict, so a snapshot on a
-- standby that still sees such a row would silently miss it.

-- Returns the large indexes of empty tables, judging by the sizes that VACUUM has recorded. The lock can cancel
-- queries on a standby as that of a truncation does, so the same settings turn it off.
CREATE OR REPLACE FUNCTION coldfront._emptied_indexes() RETURNS TABLE (table_id regclass, index_id regclass)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.oid, i.oid
      FROM pg_class AS i
      JOIN pg_index ON indexrelid = i.oid AND indisvalid
      JOIN pg_class AS t ON t.oid = indrelid
     WHERE i.relkind = 'i' AND i.relpages > 128
       AND CASE WHEN t.relpages > 0 OR i.relpages <= 128 THEN false
                WHEN t.relnamespace = 'coldfront_delta'::regnamespace THEN true
                WHEN coldfront._is_real(t.oid)
                    THEN NOT coldfront._keeps_hot_rows((coldfront._entry_of(t.oid)).foreign_table) END
       AND coalesce((SELECT option_value FROM pg_options_to_table(t.reloptions) WHERE option_name = 'vacuum_truncate'),
                    current_setting('vacuum_truncate', true), 'on')::boolean;
$$;

-- Looks for a moment in which nobody uses the table, because others would queue behind a request for its lock.
CREATE OR REPLACE FUNCTION coldfront._shrink_indexes(p_table oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 1 AS $$
DECLARE
    v_indexes regclass[] := ARRAY(SELECT index_id FROM coldfront._emptied_indexes() WHERE table_id = p_table);
    v_index   regclass;
    v_file    oid;
BEGIN
    FOR v_attempt IN 1..10 LOOP
        BEGIN
            PERFORM coldfront._unguarded(p_table,
                                         format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE NOWAIT', oid::regclass))
               FROM pg_class WHERE oid = p_table AND pg_relation_size(p_table) = 0;
            EXIT WHEN NOT FOUND;
            -- Rows may have arrived since VACUUM. Without the guard, the indexes of the cold rows are kept.
            FOR v_index, v_file IN SELECT indexrelid, pg_relation_filenode(indexrelid)
                                     FROM pg_index
                                    WHERE indrelid = p_table AND indexrelid = ANY (v_indexes) AND indisvalid
                                      AND pg_relation_size(p_table) = 0 LOOP
                PERFORM coldfront._unguarded(p_table, format('REINDEX INDEX %s', v_index));
                PERFORM coldfront._keep_computed_keys(v_index, v_file, pg_relation_filenode(v_index));
            END LOOP;
            RETURN;
        EXCEPTION WHEN lock_not_available OR undefined_table THEN
            PERFORM pg_sleep(0.002);
        END;
    END LOOP;
END
$$;
