-- Privileges. Only superusers and coldfront_admin may call functions that access the engine directly.

GRANT USAGE ON SCHEMA coldfront TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_cold, coldfront_base TO coldfront_admin;
GRANT USAGE ON FOREIGN SERVER coldfront TO coldfront_admin;
GRANT INSERT, DELETE, UPDATE ON coldfront.tiered_views TO coldfront_admin;

REVOKE EXECUTE ON ALL ROUTINES IN SCHEMA coldfront FROM PUBLIC;
GRANT EXECUTE ON ALL ROUTINES IN SCHEMA coldfront TO coldfront_admin;
GRANT EXECUTE ON FUNCTION coldfront._read_stat_relations(), coldfront._read_tiering_progress(), coldfront._pushdown_statistics() TO pg_monitor;
GRANT EXECUTE ON FUNCTION coldfront._iceberg_storage_type(text), coldfront._merge_moments, coldfront._merge_comoments TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront._engine_literal, coldfront._engine_list, coldfront._iceberg_async_active TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.table_size, coldfront.cold_snapshot, coldfront.stored_text TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.last_watermark(), coldfront.watermark_covers(text, text), coldfront.at_least(text), coldfront._reach_watermark(),
    coldfront.head(regclass), coldfront.head_from_catalog(regclass), coldfront.served_watermark(regclass) TO PUBLIC;
-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.snapshots, coldfront.as_of, coldfront.at_snapshot, coldfront.rollback_table,
    coldfront._table_states, coldfront._lock_for_rollback, coldfront._rollback_table, coldfront._check_past_rows TO PUBLIC;
-- pg_dump calls these to include cold rows.
GRANT EXECUTE ON FUNCTION coldfront._dumped_layout(name), coldfront._row_batches(text) TO pg_read_all_data;
-- These run as the owner of a table that is being created or altered. They confer no additional privileges.
GRANT EXECUTE ON FUNCTION coldfront._columns(regclass), coldfront._column_expression, coldfront._hot_index, coldfront._index_statement TO PUBLIC;

CREATE OR REPLACE FUNCTION coldfront.grant_app_access(p_role text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry record;
BEGIN
    FOR v_entry IN SELECT schema_name, table_name FROM coldfront.tiered_views ORDER BY 1, 2 LOOP
        EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I', v_entry.schema_name, p_role);
        EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %I.%I TO %I', v_entry.schema_name, v_entry.table_name, p_role);
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.grant_app_access IS 'Lets a role read and write every registered relation';
REVOKE EXECUTE ON FUNCTION coldfront.grant_app_access(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.grant_app_access(text) TO coldfront_admin;
