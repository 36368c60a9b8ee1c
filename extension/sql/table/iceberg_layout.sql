-- Sets the partition spec and the sort order of a decoupled table. NULL keeps the current one, and an empty array
-- removes it. Both are stored only in the Iceberg metadata, which all servers of a mesh share.
CREATE OR REPLACE FUNCTION coldfront._set_layout(p_schema text, p_table text, p_partition_by text[], p_sort_by text[])
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_actions jsonb := '[]';
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF p_partition_by IS NOT NULL THEN
        -- This rejects the terms that CREATE TABLE rejects.
        PERFORM coldfront._table_definition(array_agg(name::text), array_agg(type::text), p_partition_by, '{}')
           FROM coldfront._columns(coldfront._foreign_table(v_entry.foreign_table));
        IF (SELECT coldfront._partition_checks(p_partition_by, array_agg(name::text), array_agg(type::text)) <> '{}'
              FROM coldfront._columns(coldfront._foreign_table(v_entry.foreign_table))) THEN
            RAISE EXCEPTION 'coldfront: cannot partition existing table %.% by truncate of an integer',
                p_schema, p_table
                USING ERRCODE = '0A000', HINT = 'Use bucket(n, column), or give the term to CREATE TABLE.';
        END IF;
        v_actions := v_actions || jsonb_build_object('partition_by', p_partition_by);
    END IF;
    IF p_sort_by IS NOT NULL THEN
        v_actions := v_actions || jsonb_build_object('sort_all_by', p_sort_by);
    END IF;
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, v_actions);
END
$$;

-- Returns the terms of a partition spec or sort order that name one of the columns or, without p_matches, none of them.
-- The engine always quotes the column of a term.
CREATE OR REPLACE FUNCTION coldfront._layout_terms(p_terms jsonb, p_columns text[], p_matches boolean) RETURNS text[]
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT term FROM jsonb_array_elements_text(p_terms) WITH ORDINALITY AS t (term, n)
                  WHERE p_matches = EXISTS (SELECT FROM unnest(p_columns) AS c
                                             WHERE coldfront._engine_ident(c) = substring(term FROM '".*"'))
                  ORDER BY n);
$$;

-- Iceberg cannot drop a column that its layout names, and a column changes its type by being dropped and added. This
-- function takes the terms of such columns out of the layout. It returns the layout for _resume_layout(), or NULL if
-- there are none. p_lost lists the columns that CASCADE has dropped, whose terms go with them. So do the sort keys of a
-- tiered table, whose application does not know of them.
CREATE OR REPLACE FUNCTION coldfront._suspend_layout(p coldfront.tiered_views, p_retyped text[], p_dropped text[],
                                                     p_lost text[])
    RETURNS jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_option record;
    v_term   text;
    v_layout jsonb;
BEGIN
    IF p_retyped || p_dropped = '{}' THEN
        RETURN NULL;
    END IF;
    FOR v_option IN SELECT key, to_jsonb(coldfront._layout_terms(value, gone, false)) AS kept
                      FROM jsonb_each(coldfront._dumped_layout(p.foreign_table)),
                           coalesce(CASE WHEN key = 'sort_by' AND coldfront._kind(p) IN ('by_rows', 'by_partitions')
                                         THEN p_dropped END, p_lost) AS gone
                     WHERE coldfront._layout_terms(value, p_retyped || p_dropped, true) <> '{}' LOOP
        v_term := (coldfront._layout_terms(v_option.kept, p_dropped, true))[1];
        IF v_term IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: cannot drop column % of % because % names it', substring(v_term FROM '".*"'),
                coldfront._view_of(p), v_option.key
                USING ERRCODE = '0A000', HINT = format('Change or reset the option %s first.', v_option.key);
        END IF;
        PERFORM coldfront._write_lake_table(p.iceberg_table,
                                            jsonb_build_array(jsonb_build_object(v_option.key, '[]'::jsonb)));
        v_layout := coalesce(v_layout, '{}') || jsonb_build_object(v_option.key, v_option.kept);
    END LOOP;
    RETURN v_layout;
END
$$;

-- Restores a layout. The Iceberg table is empty if p_retyped is not empty.
CREATE OR REPLACE FUNCTION coldfront._resume_layout(p_table regclass, p_layout jsonb, p_retyped text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := (coldfront._entry_of(p_table)).iceberg_table;
    v_terms   text[] := coldfront._layout_terms(p_layout -> 'partition_by', p_retyped, true);
    v_columns record;
    v_column  record;
BEGIN
    -- A list or a struct has no order in Iceberg, so such a key is stored as text, as in CREATE TABLE.
    FOR v_column IN SELECT name, declared FROM coldfront._stored_columns(p_table)
                     WHERE name = ANY (p_retyped) AND jsonb_typeof(coldfront._iceberg_type(declared)) = 'object'
                       AND EXISTS (SELECT FROM jsonb_each(p_layout)
                                    WHERE coldfront._layout_terms(value, ARRAY[name::text], true) <> '{}') LOOP
        PERFORM coldfront._lake_action(v_ref, 'alter_schema', jsonb_build_array(
                    jsonb_build_object('drop', v_column.name), jsonb_build_object('add', as_key #> '{columns,0}')))
           FROM coldfront._table_definition(ARRAY[v_column.name::text], ARRAY[v_column.declared], '{}',
                                            ARRAY[coldfront._engine_ident(v_column.name)]) AS as_key;
    END LOOP;
    SELECT array_agg(name::text) AS names, array_agg(type) AS types INTO v_columns
      FROM coldfront._stored_columns(p_table);
    BEGIN
        PERFORM coldfront._table_definition(v_columns.names, v_columns.types, v_terms, '{}');
        PERFORM coldfront._write_lake_table(v_ref, jsonb_agg(jsonb_build_object(key, value))) FROM jsonb_each(p_layout);
    EXCEPTION WHEN invalid_parameter_value OR feature_not_supported THEN
        RAISE EXCEPTION 'coldfront: cannot keep the layout of % with the new column types', p_table
            USING ERRCODE = '0A000', DETAIL = regexp_replace(SQLERRM, '^coldfront: ', ''),
                  HINT = 'Change or reset partition_by and sort_by, before or in the same statement.';
    END;
END
$$;

-- Returns the partition terms that name one of the columns of a foreign table.
CREATE OR REPLACE FUNCTION coldfront._partition_terms_of(p_cold regclass, p_columns text[]) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT coldfront._layout_terms(coldfront._dumped_layout(relname) -> 'partition_by', p_columns, true)
              FROM pg_class WHERE oid = p_cold);
END
$$;

-- Adds the constraints that the partition terms need for columns with new types.
CREATE OR REPLACE FUNCTION coldfront._add_partition_checks(p_table regclass, p_retyped text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold  regclass := coldfront._foreign_table((coldfront._entry_of(p_table)).foreign_table);
    v_check text;
BEGIN
    FOREACH v_check IN ARRAY (SELECT coldfront._partition_checks(coldfront._partition_terms_of(v_cold, p_retyped),
                                                                 array_agg(name::text), array_agg(type))
                                FROM coldfront._stored_columns(p_table)) LOOP
        PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s ADD CHECK (%s)', p_table, v_check));
    END LOOP;
END
$$;
