-- Sets the partition spec and the sort order of a decoupled table. NULL keeps the current one, and an empty array removes it.
-- Both are stored only in the Iceberg metadata, which all servers of a mesh share.
CREATE OR REPLACE FUNCTION coldfront._set_layout(p_schema text, p_table text, p_partition_by text[], p_sort_by text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_actions jsonb := '[]';
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF p_partition_by IS NOT NULL THEN
        -- This rejects the terms that CREATE TABLE rejects.
        PERFORM coldfront._partition_clause(p_partition_by, array_agg(name::text), array_agg(type::text))
           FROM coldfront._columns(format('coldfront_cold.%I', v_entry.foreign_table)::regclass);
        v_actions := v_actions || jsonb_build_object('partition_by', p_partition_by);
    END IF;
    IF p_sort_by IS NOT NULL THEN
        v_actions := v_actions || jsonb_build_object('sort_by', p_sort_by);
    END IF;
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, v_actions);
END
$$;
