-- Defaults of added columns that only ColdFront applies, until the compactor has written them to the older data files.
-- Other engines do not see those columns meanwhile. See defaults.rs and hidden.rs in common/lake/src/metadata/.

-- Whether a role for another Iceberg client exists. Superusers and administrators cannot be told from such clients.
CREATE OR REPLACE FUNCTION coldfront._has_other_clients() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT coldfront._lake_is_embedded() OR EXISTS (
        SELECT FROM pg_class AS c
         WHERE c.oid = 'coldfront_catalog.iceberg_tables'::regclass
           AND (EXISTS (SELECT FROM aclexplode(relacl) WHERE grantee NOT IN (relowner, 'coldfront_admin'::regrole))
                OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attacl <> '{}')
                OR EXISTS (SELECT FROM pg_auth_members
                            WHERE roleid IN ('pg_read_all_data'::regrole, 'pg_write_all_data'::regrole))));
$$;

CREATE OR REPLACE FUNCTION coldfront._has_served_endpoint() RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', '_has_served_endpoint_wrapper';

-- Whether another engine can read the lake: through the catalog, through the endpoint, or in a warehouse of its own.
-- The function runs as its owner to read the settings.
CREATE OR REPLACE FUNCTION coldfront._has_other_readers() RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._has_other_clients() OR coldfront._has_served_endpoint()
           OR coldfront._embedded_warehouse() IS DISTINCT FROM coldfront._default_warehouse();
$$;

-- Returns the statement that marks a column with such a default, or with a former type. It spares all other tables a
-- question to the engine.
CREATE OR REPLACE FUNCTION coldfront._default_marker(p_foreign_table name, p_column name) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ALTER FOREIGN TABLE %s ALTER %I OPTIONS (ADD initial_default ''true'')',
                  coldfront._cold_name(p_foreign_table), p_column);
$$;

-- Returns why a table can have no hidden column, or NULL.
CREATE OR REPLACE FUNCTION coldfront._hiding_obstacle(p_description jsonb, p_is_shared boolean) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_is_shared
                    THEN 'Another server of the mesh may run a release that would not find the values in older files.'
                WHEN p_description ->> 'format_version' <> '2'
                    THEN format('The compactor cannot fill the files later, because the table has format version %s.',
                                p_description ->> 'format_version') END;
$$;

-- Returns why the data files must get the default of a new column at once, or NULL.
CREATE OR REPLACE FUNCTION coldfront._default_obstacle(p_table regclass, p_is_shared boolean)
    RETURNS text LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(
               coldfront._hiding_obstacle(d, p_is_shared),
               CASE WHEN (coldfront._table(v)).is_adopted IS NOT FALSE
                         AND NOT current_setting('coldfront.defer_defaults')::boolean
                        THEN 'Automatic maintenance would not fill the files later, because the table was adopted.'
                    END)
      FROM coldfront._entry_of(p_table) AS v, coldfront._describe_lake_table(v.iceberg_table) AS d;
$$;

-- Returns the value that the property of a default holds. See common/core/src/default_property.rs.
CREATE OR REPLACE FUNCTION coldfront._default_bytes(p_property text) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT AS 'MODULE_PATHNAME', '_default_bytes_wrapper';

-- Records the default of a new column in the table's metadata, and hides the column from other engines.
CREATE OR REPLACE FUNCTION coldfront._defer_default(p_table regclass, p_column name, p_value text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_field  jsonb;
    v_hidden jsonb;
BEGIN
    SELECT f, coalesce((d -> 'properties' ->> 'coldfront.hidden-columns')::jsonb, '[]') INTO STRICT v_field, v_hidden
      FROM coldfront._describe_lake_table(v_entry.iceberg_table) AS d, jsonb_array_elements(d -> 'columns') AS f
     WHERE coldfront._column_of_alias(f ->> 'name') = p_column;
    PERFORM coldfront._lake_action(v_entry.iceberg_table, 'set_properties', jsonb_build_object(
        'coldfront.initial-default.' || (v_field ->> 'id'), p_value,
        'coldfront.hidden-columns', (v_hidden || v_field)::text));
    PERFORM coldfront._ddl(p_table, coldfront._default_marker(v_entry.foreign_table, p_column));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._may_have_pending_defaults(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_attribute
                    WHERE attrelid = to_regclass(coldfront._cold_name(p_entry.foreign_table)) AND NOT attisdropped
                      AND 'initial_default=true' = ANY (attfdwoptions));
$$;

-- Returns the hidden columns of a table with their Iceberg types. Other engines see one that has a stand-in with its
-- former type, and the others not at all.
CREATE OR REPLACE FUNCTION coldfront._hidden_fields(p_entry coldfront.tiered_views)
    RETURNS TABLE (quoted text, type text, has_stand_in boolean, updated_at timestamptz)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._may_have_pending_defaults(p_entry) THEN
        RETURN QUERY SELECT quote_ident(coldfront._column_of_alias(f ->> 'name')), f ->> 'type',
                            d -> 'represented' @> (f -> 'id'), to_timestamp((d ->> 'updated_ms')::bigint / 1000)
                       FROM coldfront._describe_lake_table(p_entry.iceberg_table) AS d,
                            jsonb_array_elements((d -> 'properties' ->> 'coldfront.hidden-columns')::jsonb) AS f;
    END IF;
END
$$;

-- Lists those columns, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._hidden_columns(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(quoted, ', ') FROM coldfront._hidden_fields(p_entry);
$$;

CREATE OR REPLACE FUNCTION coldfront.fill_columns(p_relation regclass) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_call';
COMMENT ON FUNCTION coldfront.fill_columns IS
    'Asks the compactor to write new and converted columns to all data files, so that other engines see them as '
    'PostgreSQL does. It returns their names, or NULL if none is hidden';

CREATE OR REPLACE FUNCTION coldfront._do_fill_columns(p_relation regclass) RETURNS text
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_columns text;
    v_all     text[];
BEGIN
    FOR v_entry IN SELECT v.* FROM coldfront.tiered_views AS v
                    WHERE coldfront._view_of(v) = ANY (p_relation || ARRAY(SELECT coldfront._leaf_tables(p_relation)))
                    ORDER BY v.iceberg_table LOOP
        v_columns := coldfront._hidden_columns(v_entry);
        CONTINUE WHEN v_columns IS NULL;
        PERFORM coldfront._set_lake_property(v_entry.iceberg_table, 'coldfront.hidden-columns.requested', 'true');
        v_all := array_remove(v_all, v_columns) || v_columns;
    END LOOP;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation % is not an Iceberg table or a tiered table', p_relation
            USING ERRCODE = '42809', HINT = 'The view coldfront.status lists those tables.';
    ELSIF v_all IS NOT NULL AND NOT current_setting('coldfront.auto_maintenance')::boolean THEN
        RAISE NOTICE 'coldfront: automatic maintenance is off, so the columns of % wait for a compactor', p_relation
            USING HINT = format('Run %s.', coldfront._compact_command(v_entry));
    END IF;
    RETURN array_to_string(v_all, ', ');
END
$$;

-- Whether the periodic drain of a table should wait for the compactor to fill its hidden columns. A drain would fill
-- them itself if it had a value that a stand-in cannot hold or, with a REST catalog, another value than the
-- default. See engine/src/txn/hidden_columns.rs.
CREATE OR REPLACE FUNCTION coldfront._drain_awaits_columns(p_relation regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT coldfront._may_have_pending_defaults(v) THEN false
                WHEN NOT (current_setting('coldfront.auto_maintenance')::boolean AND coldfront._is_self_maintained(v))
                     OR coldfront._operator_runs_compactor() THEN false
                -- The rows must not wait for a compactor that fails or never comes.
                WHEN EXISTS (SELECT FROM coldfront.maintenance_run
                              WHERE (schema_name, table_name, task) = (v.schema_name, v.table_name, 'compact')
                                AND failed)
                     OR NOT coldfront._has_other_readers() THEN false
                WHEN coldfront._lake_is_embedded()
                    THEN EXISTS (SELECT FROM coldfront._hidden_fields(v)
                                  WHERE has_stand_in AND NOT type ^@ 'timestamp'
                                    AND updated_at > now() - interval '1 hour')
                WHEN EXISTS (SELECT FROM coldfront.lake_state
                              WHERE iceberg_table = v.iceberg_table AND committed_at > now() - interval '1 hour')
                    THEN EXISTS (SELECT FROM coldfront._hidden_fields(v)
                                  WHERE NOT (has_stand_in AND type ^@ 'timestamp'))
                ELSE false END
      FROM coldfront._entry_of(p_relation) AS v;
$$;

-- Lists the columns that other programs read as NULL in some rows that have the default, or returns NULL. Earlier
-- releases did not hide such a column, and another program can append a file without it.
-- If p_next is given, it lists those whose default the commit of that metadata file could lose.
CREATE OR REPLACE FUNCTION coldfront._unwritten_defaults(p_ref text, p_next text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT string_agg(quote_ident(name), ', ')
              FROM jsonb_array_elements_text(coldfront._upkeep(jsonb_build_object(
                       'task', 'pending_defaults', 'table', p_ref, 'next', p_next,
                       'metadata', coldfront._metadata_location(p_ref)))) AS name);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._pending_defaults(p_entry coldfront.tiered_views, p_next text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unwritten_defaults(p_entry.iceberg_table, p_next)
     WHERE coldfront._may_have_pending_defaults(p_entry);
$$;

CREATE OR REPLACE FUNCTION coldfront._compact_command(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'coldfront-compactor run --task compact --table '
           || coldfront._shell_quote(format('%I.%I', p_entry.schema_name, p_entry.table_name));
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_pending_defaults(p_entry coldfront.tiered_views, p_next text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_columns text := coldfront._pending_defaults(p_entry, p_next);
BEGIN
    IF v_columns IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: other programs cannot % %.% until its data files have the default of %',
            CASE WHEN p_next IS NULL THEN 'read' ELSE 'rewrite rows of' END,
            quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name), v_columns
            USING ERRCODE = '55000',
                  DETAIL = 'Older files and snapshots get it from a table property coldfront.initial-default.*, '
                           'which must not be changed.',
                  HINT = format('Call coldfront.fill_columns(%L) and wait for automatic maintenance, or run %s.',
                                coldfront._view_of(p_entry), coldfront._compact_command(p_entry));
    END IF;
END
$$;

-- Prepares a table on the write path "lake" for being left to other programs. A copy of the database changes nothing.
CREATE OR REPLACE FUNCTION coldfront._write_defaults(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._may_have_pending_defaults(p_entry) AND coldfront._loss_of(p_entry) IS NULL
       AND NOT coldfront._has_other_owner(p_entry.iceberg_table, coldfront._lake_token(p_entry.iceberg_table))
       AND coldfront._owns_files(p_entry.iceberg_table) THEN
        PERFORM coldfront._lock_relation(coldfront._view_of(p_entry));
        PERFORM coldfront._write_lake_table(p_entry.iceberg_table, '["write_defaults"]');
    END IF;
END
$$;

-- The files that a drop keeps are those of the last commit, so it is too late to rewrite them.
CREATE OR REPLACE FUNCTION coldfront._warn_of_pending_defaults(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_columns text;
BEGIN
    v_columns := string_agg(quoted, ', ') FROM coldfront._hidden_fields(p_entry)
                  WHERE coldfront._has_other_readers() AND NOT has_stand_in;
    IF v_columns IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: the data files of % lack the default of %, which other programs do not see',
            coldfront._view_of(p_entry), v_columns USING ERRCODE = '55000';
    END IF;
    PERFORM coldfront._refuse_pending_defaults(p_entry, NULL);
EXCEPTION
    WHEN object_not_in_prerequisite_state THEN
        RAISE WARNING '%', SQLERRM
            USING HINT = 'If they need the kept files, restore the table with coldfront.undrop_table() and compact it.';
    WHEN OTHERS THEN
        NULL; -- A damaged table can be dropped too.
END
$$;

-- The part of coldfront.check() that reports such columns.
CREATE OR REPLACE FUNCTION coldfront._check_defaults(p_entry coldfront.tiered_views)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('other programs read NULL instead of the default of %s in %I.%I until the table has been compacted',
                  c, p_entry.schema_name, p_entry.table_name),
           coldfront._compact_command(p_entry)
      FROM coldfront._pending_defaults(p_entry, NULL) AS c
     WHERE c IS NOT NULL
    UNION ALL
    SELECT 'warning',
           format('other programs %s %s in %I.%I until the table has been compacted',
                  CASE WHEN has_stand_in THEN 'see the former type of' ELSE 'do not see' END,
                  string_agg(quoted, ', '), p_entry.schema_name, p_entry.table_name),
           coldfront._compact_command(p_entry)
      FROM coldfront._hidden_fields(p_entry)
     WHERE coldfront._has_other_readers()
     GROUP BY has_stand_in;
$$;

-- Whether an Iceberg table without a registry entry may have such defaults. That is a dropped table or, once a client
-- has renamed a table that may have them, any table in the warehouse. The commits of other tables need no engine.
CREATE OR REPLACE FUNCTION coldfront._may_have_kept_defaults(p_ref text, p_location text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._lake_is_embedded() AND EXISTS (
        SELECT FROM (SELECT stored_as FROM coldfront.kept_table WHERE purged_at IS NULL AND lake IS NULL
                      UNION ALL
                     SELECT iceberg_table FROM coldfront.tiered_views AS v
                      WHERE coldfront._may_have_pending_defaults(v)) AS t (ref)
         WHERE ref = p_ref
            OR coldfront._metadata_location(ref) IS NULL AND strpos(p_location, coldfront._embedded_warehouse()) > 0);
END
$$;

-- Keeps a client that has appeared later, or that logs in as a superuser, from losing a default.
CREATE OR REPLACE FUNCTION coldfront._protect_defaults() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text;
    v_columns text;
BEGIN
    IF coldfront._is_publishing() OR OLD.catalog_name <> 'ice' OR OLD.iceberg_type = 'VIEW'
       OR coldfront._own_program() IS NOT NULL THEN
        RETURN NEW;
    END IF;
    v_ref := coldfront._table_ref(OLD.table_namespace, OLD.table_name);
    PERFORM coldfront._refuse_pending_defaults(v, NEW.metadata_location) FROM coldfront.tiered_views AS v
      WHERE iceberg_table = v_ref;
    IF NOT FOUND AND coldfront._may_have_kept_defaults(v_ref, OLD.metadata_location) THEN
        v_columns := coldfront._unwritten_defaults(v_ref, NEW.metadata_location);
    END IF;
    IF v_columns IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: other programs cannot rewrite rows of % until its data files have the default of %',
            v_ref, v_columns
            USING ERRCODE = '55000',
                  HINT = 'Adopt the table as writable and call coldfront.release_iceberg_table(), which writes it.';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER protect_defaults BEFORE UPDATE ON coldfront_catalog.iceberg_tables FOR EACH ROW
    WHEN (NEW.previous_metadata_location::text OPERATOR(pg_catalog.=) OLD.metadata_location::text)
    EXECUTE FUNCTION coldfront._protect_defaults();
