-- Adopting an existing Iceberg table as a relation, and releasing a relation without changing its Iceberg table.

-- Returns the default PostgreSQL type for an engine type, or NULL if there is none. Several PostgreSQL types can share
-- one Iceberg type, so the p_types argument of adopt_iceberg_table can override the default.
CREATE OR REPLACE FUNCTION coldfront._type_of_storage(p_storage text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_storage WHEN 'BOOLEAN' THEN 'boolean'
                          WHEN 'INTEGER' THEN 'integer'
                          WHEN 'BIGINT' THEN 'bigint'
                          WHEN 'FLOAT' THEN 'real'
                          WHEN 'DOUBLE' THEN 'double precision'
                          WHEN 'DATE' THEN 'date'
                          WHEN 'TIME' THEN 'time'
                          WHEN 'TIMESTAMP' THEN 'timestamp'
                          WHEN 'TIMESTAMPTZ' THEN 'timestamptz'
                          WHEN 'VARCHAR' THEN 'text'
                          WHEN 'UUID' THEN 'uuid'
                          WHEN 'BLOB' THEN 'bytea'
                          WHEN 'FLOAT[]' THEN 'vector'
                          ELSE 'numeric' || substring(p_storage FROM '^DECIMAL(\(\d+,\d+\))$') END;
$$;

-- Returns the columns of an Iceberg table in order, with their PostgreSQL types. Nested columns (lists, structs and
-- maps) are read as jsonb, unless p_types names the array or composite type that would be stored in the same way.
CREATE OR REPLACE FUNCTION coldfront._lake_columns(p_ref text, p_types jsonb)
    RETURNS TABLE (name text, type text, not_null boolean, is_nested boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
    v_wanted text;
    v_own    text;
BEGIN
    FOR v_column IN SELECT * FROM jsonb_to_recordset(coldfront._describe_lake_table(p_ref) -> 'columns')
                                  AS (name text, storage text, required boolean) LOOP
        v_wanted := p_types ->> v_column.name;
        v_own := coldfront._type_of_storage(v_column.storage);
        is_nested := v_own IS NULL AND v_column.storage ~ '(^(STRUCT|MAP)\(|\]$)';
        IF is_nested AND coldfront._iceberg_storage_type(v_wanted) = v_column.storage THEN
            v_own := v_wanted;
            is_nested := false;
        ELSIF is_nested THEN
            v_own := 'jsonb';
        ELSIF v_own IS NULL THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has type %, which has no PostgreSQL equivalent',
                v_column.name, p_ref, v_column.storage
                USING ERRCODE = '0A000', HINT = 'Use coldfront.query() to read this table.';
        END IF;
        name := v_column.name;
        type := coalesce(v_wanted, v_own);
        not_null := v_column.required;
        -- An array or a composite type may also be stored as text.
        IF type <> v_own
           AND v_own IS DISTINCT FROM coalesce(coldfront._type_of_storage(coldfront._iceberg_storage_type(v_wanted)),
                                               'text') THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has type % and cannot be read as %',
                v_column.name, p_ref, v_column.storage, v_wanted
                USING ERRCODE = '42846', HINT = format('Omit the column from p_types to read it as %s.', v_own);
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Raises an error if the relation is read-only on this server: it was adopted that way, or another server tiers it.
CREATE OR REPLACE FUNCTION coldfront._refuse_adopted(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._kind(p_entry) = 'read_only' THEN
        RAISE EXCEPTION 'coldfront: "%.%" is adopted read-only', p_entry.schema_name, p_entry.table_name
            USING ERRCODE = '25006',
                  HINT = 'Release it with coldfront.release_iceberg_table() and adopt again with p_writable => true. '
                         'If another server of the mesh tiers this table, write to it on that server.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_write() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._refuse_adopted(v) FROM coldfront.tiered_views AS v WHERE v.foreign_table = TG_TABLE_NAME;
    RETURN NULL;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._make_read_only(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I FOR EACH STATEMENT '
                   'EXECUTE FUNCTION coldfront._refuse_write()',
                   p_foreign_table);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.adopt_iceberg_table(p_schema text, p_table text, p_namespace text DEFAULT NULL,
                                                         p_writable boolean DEFAULT false, p_types jsonb DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_namespace  text := coalesce(p_namespace, p_schema);
    v_ref        text := coldfront._table_ref(v_namespace, p_table);
    v_foreign    name := coldfront._foreign_table_name(p_schema, p_table);
    v_entry      coldfront.tiered_views;
    v_names      text[];
    v_types      text[];
    v_required   boolean[];
    v_obstacle   text;
    v_format     text;
    v_unknown    text;
    v_definition text;
    v_select     text;
    v_nested     text[];
    v_vectors    text[];
    v_column     text;
    v_check      text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_writable IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and p_writable must not be NULL' USING ERRCODE = '22004';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = v_ref;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % is already registered as %.%',
            v_ref, quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '42710', HINT = 'Release it first with coldfront.release_iceberg_table().';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table), coldfront._free_lake_name(v_ref),
            coldfront._await_relocation();
    PERFORM coldfront._adopt_kept_table(v_ref, p_writable);
    SELECT array_agg(c.name), array_agg(c.type), array_agg(c.not_null),
           coalesce(array_agg(c.name) FILTER (WHERE c.is_nested), '{}')
      INTO v_names, v_types, v_required, v_nested
      FROM coldfront._lake_columns(v_ref, coalesce(p_types, '{}')) AS c;
    -- The cluster columns of vector indexes stay hidden.
    v_vectors := ARRAY(SELECT v.name FROM unnest(v_names, v_types) WITH ORDINALITY AS v (name, type, number)
                        WHERE CASE WHEN v_types[array_position(v_names, '_cf_vec_list_' || v.name)] = 'integer'
                                   THEN coldfront._iceberg_storage_type(v.type) = 'FLOAT[]' END ORDER BY v.number);
    SELECT array_agg(c.name), array_agg(c.type), array_agg(c.not_null) INTO v_names, v_types, v_required
      FROM unnest(v_names, v_types, v_required) AS c (name, type, not_null)
     WHERE c.name NOT IN (SELECT '_cf_vec_list_' || unnest(v_vectors));
    SELECT k INTO v_unknown FROM jsonb_object_keys(p_types) AS k WHERE k <> ALL (v_names) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % has no column "%", which p_types specifies', v_ref, v_unknown
            USING ERRCODE = '42703';
    END IF;
    PERFORM coldfront._check_column_names(v_names);
    v_format := upper(coldfront._lake_property(v_ref, 'write.format.default'));
    IF v_format <> 'PARQUET' THEN
        RAISE EXCEPTION 'coldfront: cannot adopt % because its file format is %', v_ref, v_format
            USING ERRCODE = '0A000',
                  HINT = 'Set the table property write.format.default to parquet and rewrite the files '
                         'with the program that created them.';
    END IF;
    IF p_writable THEN
        v_obstacle := coalesce('has lists, structs or maps: ' || nullif(array_to_string(v_nested, ', '), ''),
                               coldfront._lake_obstacle(v_ref));
        IF v_obstacle IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: cannot adopt % as writable because it %', v_ref, v_obstacle
                USING ERRCODE = '0A000',
                      HINT = concat(
                          'Adopt it without p_writable for read-only access.',
                          CASE WHEN v_nested <> '{}'
                               THEN ' To write a list or a struct, give it an array or composite type in p_types.' END);
        END IF;
        IF coldfront._is_foreign(v_ref, coldfront._lake_token(v_ref)) THEN
            RAISE EXCEPTION 'coldfront: cannot adopt % as writable because another database archives to it', v_ref
                USING ERRCODE = '55000',
                      HINT = 'Release it in that database with coldfront.release_iceberg_table(), '
                             'or adopt it without p_writable for read-only access. If that database no longer exists, '
                             'remove the table property coldfront.owner with any Iceberg client.';
        END IF;
    END IF;
    SELECT string_agg(quote_ident(v_names[t."position"]), ', ' ORDER BY t."position"),
           string_agg(format('%I %s', v_names[t."position"], t.declared)
                      || CASE WHEN v_required[t."position"] THEN ' NOT NULL' ELSE '' END
                      || CASE WHEN t.dimensions IS NOT NULL
                              THEN format(' CHECK (cardinality(%I) = %s)', v_names[t."position"], t.dimensions)
                              ELSE '' END,
                      ', ' ORDER BY t."position")
      INTO v_select, v_definition
      FROM coldfront._column_types(v_names, v_types) AS t;
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        is_writable, table_uuid, vec_columns)
    VALUES (p_schema, p_table, v_ref, v_foreign, true, p_writable, coldfront._lake_uuid(v_ref), v_vectors);
    INSERT INTO coldfront.lake_token (iceberg_table, tokens) VALUES (v_ref, '{}') ON CONFLICT DO NOTHING;
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront '
                   'OPTIONS (namespace %L, table_name %L, relation %L, padded ''true'')',
                   v_foreign, v_definition, v_namespace, p_table, p_schema || '.' || p_table);
    FOREACH v_column IN ARRAY v_nested LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I OPTIONS (ADD nested ''true'')',
                       v_foreign, v_column);
    END LOOP;
    FOREACH v_check IN ARRAY coldfront._lake_length_checks(v_ref) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CHECK (%s)', v_foreign, v_check);
    END LOOP;
    EXECUTE format('CREATE VIEW %I.%I AS SELECT %s FROM coldfront_cold.%I', p_schema, p_table, v_select, v_foreign);
    IF p_writable THEN
        PERFORM coldfront._for_owner(format('%I.%I', p_schema, p_table)::regclass, '_add_base_table');
    ELSE
        PERFORM coldfront._make_read_only(v_foreign);
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.adopt_iceberg_table IS
    'Registers an existing Iceberg table as a read-only or writable relation';

CREATE OR REPLACE FUNCTION coldfront.release_iceberg_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_entry := coldfront._registered(p_schema, p_table);
    IF coldfront._kind(v_entry) = 'by_partitions' THEN
        RAISE EXCEPTION
            'coldfront: cannot release tiered table %.% because its Iceberg table holds only some of its rows',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000', HINT = 'Use coldfront-archiver restore to move the cold rows back to PostgreSQL.';
    END IF;
    PERFORM coldfront._refuse_row_tiers(v_entry, 'release its Iceberg table');
    IF coldfront._is_lost(v_entry.iceberg_table) THEN
        PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
        PERFORM coldfront._refuse_undrained(v_entry.foreign_table, format('%I.%I', p_schema, p_table));
    ELSIF coldfront._write_path(v_entry.foreign_table) = 'wal' THEN
        PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    END IF;
    PERFORM coldfront._disown(v_entry.iceberg_table);
    -- The DDL guard allows the relation to be dropped once its registry row is gone.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF coldfront._is_real(coldfront._view_of(v_entry)) THEN
        EXECUTE format('DROP TABLE %I.%I', p_schema, p_table);
    ELSE
        PERFORM coldfront._drop_view(v_entry, 'RESTRICT', false);
    END IF;
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, false);
END
$$;
COMMENT ON FUNCTION coldfront.release_iceberg_table IS
    'Removes a relation from PostgreSQL and keeps its Iceberg table with all rows';
