-- Ends tiering by rows without bringing the cold rows back. The heap part stays as it is and becomes a heap table, so
-- this needs no file of the lake.

-- Makes a real table a heap table once its registry entry is gone. This needs a superuser.
CREATE OR REPLACE FUNCTION coldfront._keep_heap_part(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._switch_to_heap(p_table);
    -- This changes nothing, but fails if a cursor or a deferred trigger of this session uses the table.
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s SET ACCESS METHOD heap', p_table));
    PERFORM coldfront._review_references(p_table);
END
$$;

-- Drops the cold tier of one table or partition, which the caller has locked.
CREATE OR REPLACE FUNCTION coldfront._drop_row_tier(p_table regclass, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry           coldfront.tiered_views := coldfront._entry_of(p_table);
    v_ref             text := v_entry.iceberg_table;
    v_keys            oid[] := coldfront._valid_references(p_table);
    v_spared          boolean;
    v_is_out_of_reach boolean;
    v_kept            text;
BEGIN
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref));
    PERFORM coldfront._claim_iceberg_lock(v_ref);
    v_spared := coldfront._drop_keeps_lake_table(v_ref, p_purge);
    v_is_out_of_reach := v_spared OR coldfront._is_out_of_reach(v_entry);
    IF NOT (p_purge OR v_is_out_of_reach) THEN
        -- The Iceberg table that is kept must not have rows that were deleted.
        PERFORM coldfront._drain_changes(v_ref), coldfront._warn_of_pending_defaults(v_entry);
    END IF;
    v_kept := coldfront._keep_relation(v_entry, false, p_purge) WHERE NOT v_spared;
    PERFORM coldfront._invalidate_rollups(v_ref), coldfront._drop_abandoned_indexes(p_table);
    PERFORM coldfront._note_untiering(p_table, pg_current_xact_id()::text::bigint);
    PERFORM coldfront._dismantle_table(v_entry, true);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, true), coldfront._forget_drains(v_ref);
    PERFORM coldfront._for_owner(p_table, '_remove_cold_tier');
    PERFORM coldfront._report_references(p_table, v_keys, v_is_out_of_reach);
    IF v_kept = 'kept' AND NOT p_purge THEN
        RAISE WARNING 'coldfront: the cold rows of % are no longer part of it', p_table
            USING HINT = 'To read them, adopt the Iceberg table that coldfront.dropped_tables lists.';
    END IF;
    PERFORM coldfront._drop_cold_tier(p_table::text, v_ref, v_spared, v_kept, p_purge);
END
$$;

-- Drops the cold tiers of a table or of all its partitions. If a partition is named, the lifecycle of its table stays.
CREATE OR REPLACE FUNCTION coldfront._drop_row_tiers(p_table regclass, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_own    coldfront.partition_config := coldfront._own_lifecycle(p_table);
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
    v_parts  oid[];
    v_part   regclass;
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN
        RAISE EXCEPTION 'coldfront: cannot drop the cold tier of % in a read-only transaction', p_table
            USING ERRCODE = '25006';
    END IF;
    -- A running pass would give the table a new cold tier.
    PERFORM coldfront._exclude_archiver(coldfront._configured_table(v_config)) WHERE v_config.table_name IS NOT NULL;
    v_parts := p_table::oid || ARRAY(
        SELECT unnest(ARRAY[t::oid, coldfront._foreign_table((coldfront._entry_of(t)).foreign_table)::oid])
          FROM coldfront._row_tiered_parts(p_table) AS t);
    PERFORM coldfront._lock_to_drop(VARIADIC v_parts) WHERE current_setting('lock_timeout') = '0';
    PERFORM coldfront._lock_relation(unnest(v_parts));
    FOR v_part IN SELECT coldfront._row_tiered_parts(p_table) LOOP
        PERFORM coldfront._drop_row_tier(v_part, p_purge);
    END LOOP;
    DELETE FROM coldfront.partition_config
     WHERE (schema_name, table_name) = (v_own.schema_name, v_own.table_name) AND time_column IS NOT NULL;
END
$$;
