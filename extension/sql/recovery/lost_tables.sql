-- Makes a table of the embedded lake readable again after its current metadata file or manifest list was lost, for
-- example because WAL was replayed beyond the backup of the warehouse. Committed changes are given up, so this never
-- happens automatically.

-- Returns the newest state that has all its files, as the request newest_intact describes it.
CREATE OR REPLACE FUNCTION coldfront._intact_state(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found jsonb := coldfront._upkeep(jsonb_build_object(
        'task', 'newest_intact', 'metadata', coldfront._metadata_location(p_entry.iceberg_table),
        'uuid', coalesce(p_entry.table_uuid, '')));
BEGIN
    IF v_found = 'null' THEN
        RAISE EXCEPTION 'coldfront: could not find an intact state of %.% in the warehouse directory',
            quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name)
            USING ERRCODE = '58P01', HINT = coldfront._lost_hint(p_entry);
    END IF;
    RETURN v_found;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.salvage_table(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_schema, p_table);
    v_entry coldfront.tiered_views;
    v_found jsonb;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_entry := coldfront._registered(p_schema, p_table);
    PERFORM coldfront._refuse_adopted(v_entry), coldfront._await_relocation();
    PERFORM coldfront._lock_relation(coldfront._foreign_table(v_entry.foreign_table));
    IF coldfront._loss_of(v_entry) IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot salvage %, because it has lost neither its metadata file nor its manifest '
                        'list', v_name
            USING ERRCODE = '55000';
    ELSIF coldfront._metadata_location(v_entry.iceberg_table) IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot salvage %, because it is not in the embedded catalog', v_name
            USING ERRCODE = '55000', HINT = coldfront._lost_hint(v_entry);
    END IF;
    v_found := coldfront._intact_state(v_entry);
    PERFORM coldfront._relocate(t, v_found ->> 'metadata') FROM coldfront_catalog.iceberg_tables AS t
      WHERE ARRAY[t.catalog_name, t.table_namespace, t.table_name]::text[] = parse_ident(v_entry.iceberg_table);
    PERFORM coldfront._dismiss_commits(v_entry.iceberg_table);
    IF coldfront._has_rows(coldfront._delta(v_entry.foreign_table)) THEN
        PERFORM coldfront.set_aside_conflicts(v_name::regclass);
    END IF;
    RAISE WARNING 'coldfront: % was reset to an earlier state with % files; '
                  'the changes that reached the lake after that state are lost',
        v_name, jsonb_array_length(v_found -> 'files');
    RETURN v_found ->> 'metadata';
END
$$;
COMMENT ON FUNCTION coldfront.salvage_table(text, text) IS
    'Resets a table whose metadata file is lost to the newest one that the warehouse still has, and returns that '
    'file';
