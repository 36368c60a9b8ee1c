-- Changes of type for which PostgreSQL keeps its rows and Iceberg has no promotion. The data files stay as they are,
-- and the engine converts their values when it reads them. See common/lake/src/metadata/conversions.rs.

-- Returns the columns of a real table whose values the lake still stores in another way. The Iceberg type is the new
-- one, or NULL if the change is no such conversion.
CREATE OR REPLACE FUNCTION coldfront._converted_columns(p_table regclass)
    RETURNS TABLE (name name, type text, iceberg_type text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT name, t.type,
           CASE WHEN ARRAY[o::regtype, n::regtype] @> '{timestamp, timestamptz}'
                     OR o::regtype = 'numeric'::regtype AND n::regtype = 'numeric'::regtype
                THEN coldfront._iceberg_type(n) #>> '{}' END
      FROM coldfront._stored_columns(p_table) AS t
      JOIN coldfront._columns(coldfront._foreign_table((coldfront._entry_of(p_table)).foreign_table)) AS c USING (name),
           coldfront._base_type(c.type) AS o, coldfront._base_type(t.type) AS n
     WHERE NOT coldfront._stores_alike(c.type, t.type);
$$;

-- Returns for each column that the engine cannot convert on reading the reason, or NULL if there is no such column.
-- In a mesh and in an adopted table, that is true of every change except for Iceberg's promotions.
CREATE OR REPLACE FUNCTION coldfront._conversion_obstacles(p_table regclass, p_is_shared boolean) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry       coldfront.tiered_views := coldfront._entry_of(p_table);
    v_description jsonb;
    v_reason      text;
BEGIN
    PERFORM coldfront._lock_to_redefine(v_entry);
    v_description := coldfront._describe_lake_table(v_entry.iceberg_table);
    v_reason := coalesce(coldfront._hiding_obstacle(v_description, p_is_shared),
                         CASE WHEN (coldfront._table(v_entry)).is_adopted IS NOT FALSE
                              THEN 'The files of an adopted table may store the column without its field ID, '
                                   'or with another type.' END);
    IF p_is_shared OR (coldfront._table(v_entry)).is_adopted IS NOT FALSE THEN
        RETURN (SELECT jsonb_object_agg(name, v_reason) FROM unnest(coldfront._retyped_columns(p_table)) AS name);
    END IF;
    RETURN (SELECT jsonb_object_agg(name, reason) FILTER (WHERE reason IS NOT NULL)
              FROM coldfront._converted_columns(p_table) AS c
              JOIN coldfront._columns(coldfront._foreign_table(v_entry.foreign_table)) AS o USING (name),
                   coalesce(v_reason, CASE
                       WHEN v_description -> 'conversions' ->> name = c.iceberg_type THEN NULL
                       WHEN c.iceberg_type IS DISTINCT FROM 'string'
                            OR coldfront._base_type(o.type) = 'numeric(38,38)'
                           THEN format('The lake stores %s and %s differently.', o.type, c.type)
                       ELSE 'The new type is stored as a string, which has other partitions, and partition_by names '
                            'the column or has named it.' END) AS reason);
END
$$;

-- Gives those columns their new types in the lake and in the foreign table.
CREATE OR REPLACE FUNCTION coldfront._convert_columns(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cold   regclass := coldfront._foreign_table(v_entry.foreign_table);
    v_column record;
BEGIN
    FOR v_column IN SELECT * FROM coldfront._converted_columns(p_table) WHERE iceberg_type IS NOT NULL LOOP
        -- A decimal stand-in forces a rewrite as soon as a value does not fit it, so it needs a reader.
        PERFORM coldfront._lake_action(v_entry.iceberg_table, 'alter_schema', jsonb_build_array(jsonb_build_object(
            'convert', jsonb_build_object(
                'name', v_column.name, 'type', v_column.iceberg_type,
                'keeps_stand_in', v_column.iceberg_type <> 'string' OR coldfront._has_other_readers()))));
        PERFORM coldfront._ddl(p_table,
            format('ALTER FOREIGN TABLE %s ALTER %I TYPE %s', v_cold, v_column.name, v_column.type));
        PERFORM coldfront._ddl(p_table, coldfront._default_marker(v_entry.foreign_table, v_column.name))
           FROM pg_attribute
          WHERE attrelid = v_cold AND attname = v_column.name
            AND ('initial_default=true' = ANY (attfdwoptions)) IS NOT TRUE;
    END LOOP;
END
$$;
