-- Builds a table. Its registry entry and its foreign table come first, for a new or an existing Iceberg table.
-- _construct_table then adds the real table with its delta. A read-only table gets a view instead.

-- Returns the column list of CREATE TABLE for columns in the format of create_iceberg_table(). p_checks has further
-- CHECK conditions. If it is NULL, the list has no defaults and constraints at all.
CREATE OR REPLACE FUNCTION coldfront._column_list(p_columns jsonb, p_checks text[]) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(concat_ws(' ', quote_ident(c ->> 'name'), t.declared,
                                'COLLATE ' || to_regcollation(c ->> 'collation'),
                                CASE WHEN p_checks IS NOT NULL THEN rules END), ', ' ORDER BY n)
           || array_to_string(ARRAY(SELECT format(', CHECK (%s)', unnest(p_checks))), '')
      FROM jsonb_array_elements(p_columns) WITH ORDINALITY AS e (c, n),
           coldfront._column_types(ARRAY[c ->> 'name'], ARRAY[c ->> 'type']) AS t,
           concat_ws(' ', 'GENERATED ALWAYS AS (' || (c ->> 'generated') || ') STORED', 'DEFAULT ' || (c ->> 'default'),
                     CASE WHEN (c ->> 'not_null')::boolean THEN 'NOT NULL' END,
                     format('CHECK (cardinality(%I) = ', c ->> 'name') || t.dimensions || ')') AS rules;
$$;

-- Returns the column list of CREATE TABLE that reproduces a relation with its valid CHECK and NOT NULL constraints.
-- Adding those later would evaluate them.
CREATE OR REPLACE FUNCTION coldfront._column_list_of(p_relation regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
    SELECT array_to_string(
        ARRAY(SELECT concat_ws(' ', quote_ident(attname), coldfront._declared_type(p_relation, attname),
                               coldfront._collate(atttypid, attcollation),
                               CASE attgenerated WHEN 's' THEN format('GENERATED ALWAYS AS (%s) STORED', e)
                                                 WHEN 'v' THEN format('GENERATED ALWAYS AS (%s) VIRTUAL', e)
                                                 ELSE 'DEFAULT ' || e END,
                               -- From PostgreSQL 18 on, NOT NULL is a constraint with a name.
                               CASE WHEN attnotnull AND current_setting('server_version_num')::integer < 180000
                                    THEN 'NOT NULL' END)
                FROM pg_attribute, coldfront._column_expression(p_relation, attname) AS e
               WHERE attrelid = p_relation AND attnum > 0 AND NOT attisdropped
                 AND (attname <> coldfront._filler_column() OR coldfront._is_real(p_relation)
                      OR (SELECT count(*) > 1 FROM coldfront._columns(p_relation)))
               ORDER BY attnum)
        || ARRAY(SELECT format('CONSTRAINT %I %s', conname, coldfront._constraint_definition(oid))
                   FROM pg_constraint
                  WHERE conrelid = p_relation AND contype IN ('c', 'n') AND convalidated), ', ');
$$;

CREATE OR REPLACE FUNCTION coldfront._create_foreign_table(p_name name, p_columns text, p_ref text, p_relation text)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(NULL, format(
               'CREATE FOREIGN TABLE %s (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L)',
               coldfront._cold_name(p_name), p_columns, n[2], n[3], p_relation))
      FROM parse_ident(p_ref) AS n;
$$;

-- Creates and registers a new Iceberg table and its foreign table. The real table needs the returned conditions,
-- because a value that the partitioning cannot represent would make every drain fail. The caller applies the sort
-- order, which is passed only because it decides how its columns are stored.
CREATE OR REPLACE FUNCTION coldfront._create_storage(p_schema text, p_table text, p_columns jsonb,
                                                     p_partition_by text[], p_sort_by text[],
                                                     OUT foreign_name name, OUT checks text[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := coldfront._table_ref(
        coldfront._lake_name(p_schema), coldfront._new_lake_name(p_schema, p_table, txid_current()));
    v_names   text[] := ARRAY(SELECT jsonb_array_elements(p_columns) ->> 'name');
    v_types   text[] := ARRAY(SELECT jsonb_array_elements(p_columns) ->> 'type');
    v_storage jsonb;
BEGIN
    PERFORM coldfront._check_column_names(v_names), coldfront._warn_of_unprotected_warehouse();
    v_storage := coldfront._table_definition(v_names, v_types, '{}' || p_partition_by, '{}' || p_sort_by);
    checks := coldfront._partition_checks('{}' || p_partition_by, v_names, v_types);
    foreign_name := coldfront._foreign_table_name(p_schema, p_table);
    PERFORM coldfront._claim_iceberg_lock(v_ref);
    PERFORM coldfront._free_lake_name(v_ref);
    PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
    PERFORM coldfront._drop_abandoned_table(v_ref);
    DELETE FROM coldfront.lake_token WHERE iceberg_table = v_ref;
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._create_lake_table(v_ref, v_storage);
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only)
    VALUES (p_schema, p_table, v_ref, foreign_name, true);
    PERFORM coldfront._create_foreign_table(foreign_name, coldfront._column_list(p_columns, NULL), v_ref,
                                            p_schema || '.' || p_table);
END
$$;

-- Returns the query for the view of a read-only table.
CREATE OR REPLACE FUNCTION coldfront._view_query(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT (SELECT format('SELECT %s FROM %s', string_agg(quote_ident(name), ', ' ORDER BY "position"), t.foreign_table)
              FROM coldfront._columns(t.foreign_table))
      FROM coldfront.tiered_views AS e, coldfront._table(e) AS t
     WHERE e.schema_name = p_schema AND e.table_name = p_table AND t.kind = 'read_only';
$$;

-- Creates the view of a read-only table. Without p_query, it shows the whole foreign table.
CREATE OR REPLACE FUNCTION coldfront._create_view(p_foreign_table name, p_query text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views v WHERE foreign_table = p_foreign_table);
BEGIN
    PERFORM coldfront._unguarded(coldfront._foreign_table(p_foreign_table), format(
        'CREATE VIEW %I.%I AS %s', v_entry.schema_name, v_entry.table_name,
        coalesce(p_query, coldfront._view_query(v_entry.schema_name, v_entry.table_name))));
END
$$;

-- Gives a registered foreign table its real table. p_columns is the column list of that table, in which names must be
-- qualified, or NULL if a statement has created it already.
CREATE OR REPLACE FUNCTION coldfront._construct_table(p_foreign_table name, p_write_path text,
                                                      p_columns text DEFAULT NULL)
    RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v WHERE foreign_table = p_foreign_table);
    v_table regclass;
BEGIN
    -- Such a table has no key at first, and a publication of all tables would refuse its updates.
    PERFORM coldfront._unguarded(oid, format(
                'CREATE TABLE %1$I.%2$I (%3$s) USING iceberg; '
                'ALTER TABLE %1$I.%2$I OWNER TO %4$s, REPLICA IDENTITY FULL',
                v_entry.schema_name, v_entry.table_name, p_columns, relowner::regrole))
       FROM pg_class WHERE oid = coldfront._foreign_table(p_foreign_table) AND p_columns IS NOT NULL;
    v_table := coalesce(coldfront._base_table(p_foreign_table), coldfront._view_of(v_entry));
    PERFORM coldfront._set_has_cold_rows(v_table), coldfront._create_stubs(v_table);
    PERFORM coldfront._mark_write_path(p_foreign_table, 'lake') WHERE p_write_path = 'lake';
    RETURN v_table;
END
$$;

-- The parts of a table that was dropped alone still have its name. They may be another role's, so they stay.
CREATE OR REPLACE FUNCTION coldfront._refuse_leftover(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.tiered_views WHERE (schema_name, table_name) = (p_schema, p_table)) THEN
        RAISE EXCEPTION 'coldfront: the cold rows of a former table %.% are still registered',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P07',
                  HINT = format('As an administrator, run SELECT coldfront.drop_iceberg_table(%L, %L, false).',
                                p_schema, p_table);
    END IF;
END
$$;

-- Gives an existing table a new Iceberg table.
CREATE OR REPLACE FUNCTION coldfront._bind_table(p_table regclass, p_partition_by text[], p_sort_by text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name    text[] := (pg_identify_object_as_address('pg_class'::regclass, p_table, 0)).object_names;
    v_storage record;
BEGIN
    PERFORM coldfront._check_new_relation(v_name[1], ''), coldfront._check_real_columns(p_table);
    PERFORM coldfront._refuse_leftover(v_name[1], v_name[2]);
    v_storage := coldfront._create_storage(
        v_name[1], v_name[2],
        jsonb_agg(jsonb_build_object('name', name, 'type', declared, 'collation', "collation") ORDER BY "position"),
        p_partition_by, p_sort_by) FROM coldfront._stored_columns(p_table);
    PERFORM coldfront._unguarded(p_table, format('ALTER TABLE %s ADD CHECK (%s)', p_table, unnest(v_storage.checks)));
    PERFORM coldfront._construct_table(v_storage.foreign_name, 'wal'), coldfront._note_indexed_columns(p_table, NULL);
END
$$;

-- Removes the registry entry and the foreign table of a decoupled table, and the view of a read-only one. A real table
-- is dropped too, unless p_keeps_table is set. The delta and the Iceberg table are left to the caller.
CREATE OR REPLACE FUNCTION coldfront._dismantle_table(p_entry coldfront.tiered_views, p_keeps_table boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := format('%I.%I', p_entry.schema_name, p_entry.table_name);
BEGIN
    PERFORM coldfront._require_converted(p_entry);
    -- The DDL guard allows the relations to be dropped once the entry is gone.
    DELETE FROM coldfront.tiered_views WHERE iceberg_table = p_entry.iceberg_table;
    IF (pg_identify_object('pg_class'::regclass, v_table, 0)).type = 'view' THEN
        PERFORM coldfront._ddl(v_table, format('DROP VIEW %s', v_table));
    ELSIF NOT p_keeps_table THEN
        PERFORM coldfront._ddl(v_table, format('DROP TABLE %s', v_table));
    END IF;
    PERFORM coldfront._ddl(NULL, format('DROP FOREIGN TABLE %s', coldfront._cold_name(p_entry.foreign_table)));
END
$$;
