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

-- Returns the new Iceberg types of those columns if the engine can convert all of them, and otherwise NULL. The files
-- of an adopted table may lack the field IDs by which it would find the former values.
CREATE OR REPLACE FUNCTION coldfront._convertible_types(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
BEGIN
    IF (coldfront._table(v_entry)).is_adopted IS NOT FALSE THEN
        RETURN NULL;
    END IF;
    PERFORM coldfront._lock_to_redefine(v_entry);
    RETURN (SELECT array_agg(c.iceberg_type)
              FROM coldfront._describe_lake_table(v_entry.iceberg_table) AS d,
                   coldfront._converted_columns(p_table) AS c
            HAVING bool_and(d ->> 'format_version' = '2' AND (d -> 'conversions' ->> c.name = c.iceberg_type) IS TRUE));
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
