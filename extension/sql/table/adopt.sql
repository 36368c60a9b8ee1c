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
-- The type is NULL if there is no equivalent.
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
        ELSIF v_own IS NULL AND v_wanted IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has type %, which has no PostgreSQL equivalent',
                v_column.name, p_ref, v_column.storage
                USING ERRCODE = '0A000', HINT = 'Omit it from p_types to adopt the table without this column.';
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
                  HINT = format('To remove the relation, run %s. To change it, then adopt it again with '
                                'p_writable => true. If another server of the mesh tiers this table, write to it on '
                                'that server.', coldfront._way_out(p_entry));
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

-- p_call is the trigger function that raises the error, with its arguments.
CREATE OR REPLACE FUNCTION coldfront._make_read_only(p_foreign_table name, p_call text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(NULL,
                                format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON %s '
                                       'EXECUTE FUNCTION coldfront.%s', coldfront._cold_name(p_foreign_table), p_call));
$$;

-- Raises an error if an Iceberg table has a relation. Some catalogs ignore the case of names, so its UUID counts too,
-- unless the catalog no longer has the table under the relation's name.
CREATE OR REPLACE FUNCTION coldfront._refuse_registered(p_ref text, p_uuid text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._exclusive_lock(coldfront._database_key('coldfront_adoption:' || p_uuid));
    SELECT * INTO v_entry FROM coldfront.tiered_views
     WHERE CASE WHEN iceberg_table = p_ref THEN true
                WHEN table_uuid = p_uuid OR (lower(iceberg_table) = lower(p_ref) AND p_uuid IS NOT NULL)
                THEN p_uuid IN (SELECT uuid FROM coldfront._identify(iceberg_table)) END;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % is already registered as %.%',
            p_ref, quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '42710', HINT = 'Release it first with coldfront.release_iceberg_table().';
    END IF;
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
    v_columns    jsonb;
    v_names      text[];
    v_obstacle   text;
    v_format     text;
    v_unknown    text;
    v_nested     text[];
    v_omitted    text[];
    v_vectors    text[];
    v_checks     text[];
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_writable IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and p_writable must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._refuse_registered(v_ref, NULL);
    PERFORM coldfront._check_new_relation(p_schema, p_table), coldfront._free_lake_name(v_ref),
            coldfront._await_relocation();
    PERFORM coldfront._refuse_registered(v_ref, coldfront._lake_uuid(v_ref));
    PERFORM coldfront._adopt_kept_table(v_ref, p_writable);
    -- The cluster columns of vector indexes stay hidden.
    WITH lake AS (SELECT * FROM coldfront._lake_columns(v_ref, coalesce(p_types, '{}'))),
         vectors AS (SELECT name FROM lake
                      WHERE CASE WHEN ('_cf_vec_list_' || name, 'integer') IN (SELECT name, type FROM lake)
                                 THEN coldfront._iceberg_storage_type(type) = 'FLOAT[]' END)
    SELECT jsonb_agg(lake), array_agg(name), '{}' || array_agg(name) FILTER (WHERE is_nested), ARRAY(TABLE vectors),
           ARRAY(SELECT name FROM lake WHERE type IS NULL)
      INTO v_columns, v_names, v_nested, v_vectors, v_omitted
      FROM lake WHERE type IS NOT NULL AND name NOT IN (SELECT '_cf_vec_list_' || name FROM vectors);
    FOREACH v_unknown IN ARRAY v_omitted LOOP
        IF p_writable OR v_columns IS NULL THEN
            RAISE EXCEPTION 'coldfront: the type of column "%" of % has no PostgreSQL equivalent', v_unknown, v_ref
                USING ERRCODE = '0A000', HINT = 'Any other columns can be adopted without p_writable.';
        END IF;
        RAISE WARNING 'coldfront: column "%" of % is omitted because its type has no PostgreSQL equivalent',
            v_unknown, v_ref;
    END LOOP;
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
        IF coldfront._has_other_owner(v_ref, coldfront._lake_token(v_ref)) THEN
            RAISE EXCEPTION 'coldfront: cannot adopt % as writable because another database archives to it', v_ref
                USING ERRCODE = '55000',
                      HINT = 'Release it in that database with coldfront.release_iceberg_table(), '
                             'or adopt it without p_writable for read-only access. If that database no longer exists, '
                             'remove the table property coldfront.owner with any Iceberg client.';
        END IF;
    END IF;
    v_checks := coldfront._lake_length_checks(v_ref);
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        is_writable, table_uuid, vec_columns)
    VALUES (p_schema, p_table, v_ref, v_foreign, true, p_writable, coldfront._lake_uuid(v_ref), v_vectors);
    INSERT INTO coldfront.lake_token VALUES (v_ref, '{}', coldfront._claimant(NULL)) ON CONFLICT DO NOTHING;
    PERFORM coldfront._create_foreign_table(
        v_foreign, coldfront._column_list(v_columns, CASE WHEN NOT p_writable THEN v_checks END), v_ref,
        p_schema || '.' || p_table);
    PERFORM coldfront._unguarded(NULL, format(
                'ALTER FOREIGN TABLE %s OPTIONS (ADD padded ''true'') %s', coldfront._cold_name(v_foreign),
                string_agg(format(', ALTER %I OPTIONS (ADD nested ''true'')', n), ''))) FROM unnest(v_nested) AS n;
    PERFORM coldfront._unguarded(NULL, coldfront._default_marker(v_foreign, f ->> 'name'))
       FROM coldfront._describe_lake_table(v_ref) AS d, jsonb_array_elements(d -> 'columns') AS f
      WHERE d -> 'properties' ?| ARRAY['coldfront.initial-default.' || (f ->> 'id'),
                                       'coldfront.former-fields.' || (f ->> 'id')]
        AND f ->> 'name' = ANY (v_names);
    IF p_writable THEN
        PERFORM coldfront._construct_table(v_foreign, 'lake', coldfront._column_list(v_columns, v_checks));
        -- The readers of another program's table expect Iceberg's default, which is to have no delete files.
        PERFORM coldfront._set_lake_property(v_ref, 'coldfront.copy-on-write', 'true')
           FROM coldfront._describe_lake_table(v_ref) AS d
          WHERE NOT d -> 'properties' ?| '{write.delete.mode, write.update.mode, write.merge.mode,
                                           coldfront.copy-on-write, coldfront.history.managed, coldfront.owner}';
    ELSE
        PERFORM coldfront._create_view(v_foreign, NULL), coldfront._make_read_only(v_foreign, '_refuse_write()');
        PERFORM coldfront._share_default_privileges(v_foreign);
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.adopt_iceberg_table IS
    'Makes an Iceberg table that exists in the catalog available in PostgreSQL, by default only for reading';

CREATE OR REPLACE FUNCTION coldfront.release_iceberg_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_token coldfront.lake_token;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_entry := coldfront._registered(p_schema, p_table);
    IF coldfront._kind(v_entry) = 'by_partitions' THEN
        RAISE EXCEPTION
            'coldfront: cannot release tiered table %.% because its Iceberg table holds only some of its rows',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000',
                  HINT = format('To move the cold rows back to PostgreSQL, run CALL coldfront.untier_table(%L).',
                                format('%I.%I', p_schema, p_table));
    END IF;
    PERFORM coldfront._refuse_row_tiers(v_entry, 'release its Iceberg table');
    IF coldfront._loss_of(v_entry) IS NOT NULL THEN
        PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
        PERFORM coldfront._refuse_undrained(v_entry.foreign_table, format('%I.%I', p_schema, p_table));
    ELSIF coldfront._write_path(v_entry.foreign_table) = 'wal' THEN
        PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    END IF;
    PERFORM coldfront._write_defaults(v_entry);
    PERFORM coldfront._disown(v_entry.iceberg_table);
    SELECT * INTO v_token FROM coldfront.lake_token WHERE iceberg_table = v_entry.iceberg_table;
    PERFORM coldfront._dismantle_table(v_entry, false), coldfront._drop_delta(v_entry.foreign_table, false);
    -- A token that _disown has kept was deleted with the registry entry.
    INSERT INTO coldfront.lake_token SELECT (v_token).* WHERE v_token.tokens IS NOT NULL ON CONFLICT DO NOTHING;
END
$$;
COMMENT ON FUNCTION coldfront.release_iceberg_table(text, text) IS
    'Removes an Iceberg table from PostgreSQL only. It stays in the lake with all its rows';
