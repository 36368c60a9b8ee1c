-- Applies the column changes of a real table to the lake and the foreign table. That happens in the same transaction
-- and under the write lock. The extension calls these functions with the DDL guards disabled.

-- Returns the storage type of each column of a relation.
CREATE OR REPLACE FUNCTION coldfront._storage_of(p_rel regclass) RETURNS TABLE (name name, storage text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.names[t."position"]::name, t.storage
      FROM (SELECT array_agg(name::text ORDER BY "position") AS names, array_agg(type ORDER BY "position") AS types
              FROM coldfront._columns(p_rel)) AS c,
           coldfront._column_types(c.names, c.types) AS t;
$$;

CREATE OR REPLACE FUNCTION coldfront._rename_lake_column(p_ref text, p_old text, p_new text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_action(p_ref, 'alter_schema', jsonb_build_array(
        jsonb_build_object('rename', jsonb_build_object('from', p_old, 'to', p_new))));
$$;

-- Renames a column everywhere behind its table: in the lake, the foreign table and the maintenance settings.
CREATE OR REPLACE FUNCTION coldfront._rename_cold_column(p_entry coldfront.tiered_views, p_old name, p_new name)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold regclass := coldfront._foreign_table(p_entry.foreign_table);
BEGIN
    PERFORM coldfront._follow_vector_column(p_entry.iceberg_table, p_old, p_new);
    PERFORM coldfront._rename_lake_column(p_entry.iceberg_table, p_old, p_new);
    PERFORM coldfront._ddl(v_cold, format('ALTER FOREIGN TABLE %s RENAME COLUMN %I TO %I', v_cold, p_old, p_new));
    UPDATE coldfront.archive_watermark SET partition_column = p_new
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND partition_column = p_old;
    UPDATE coldfront.maintenance_config SET sort_by = array_replace(sort_by, p_old::text, p_new::text)
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND p_old::text = ANY (sort_by);
END
$$;

-- Waits for all readers and writers of a table's cold rows.
CREATE OR REPLACE FUNCTION coldfront._lock_to_redefine(p coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold regclass := coldfront._foreign_table(p.foreign_table);
BEGIN
    PERFORM coldfront._lock_relation(v_cold), coldfront._lock_changes(p.iceberg_table, v_cold),
            coldfront._claim_iceberg_lock(p.iceberg_table);
END
$$;

-- Drops the delta of a real table, after which its foreign table can be written directly. The stubs name rows by their
-- positions, which such writes change. With p_ends_snapshots, older snapshots can no longer read the table.
CREATE OR REPLACE FUNCTION coldfront._drop_stubs(p coldfront.tiered_views, p_drains boolean, p_ends_snapshots boolean)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold regclass := coldfront._foreign_table(p.foreign_table);
BEGIN
    PERFORM coldfront._lock_to_redefine(p);
    -- A token may wait for a drain of this delta.
    PERFORM coldfront._drain(v_cold) WHERE p_drains OR coldfront._owes_mark(coldfront._delta(p.foreign_table));
    -- An older snapshot would miss the stubs, which on the path "lake" never outlast a transaction.
    PERFORM coldfront._note_cutover(p.iceberg_table, pg_current_xact_id()::xid::text::bigint)
      WHERE p_ends_snapshots OR coldfront._write_path(p.foreign_table) = 'wal';
    PERFORM coldfront._drop_delta(p.foreign_table, false), coldfront._forget_drains(p.iceberg_table);
END
$$;

-- Gives the Iceberg table and the foreign table the columns and types of p_model.
CREATE OR REPLACE FUNCTION coldfront._mirror_lake(p_ref text, p_name text, p_model regclass, p_cold regclass)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column  record;
    v_changes jsonb := '[]';
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_model) AS h WHERE h.name = c.name) LOOP
        PERFORM coldfront._follow_vector_column(p_ref, v_column.name, NULL);
        v_changes := v_changes || jsonb_build_object('drop', v_column.name);
    END LOOP;
    FOR v_column IN SELECT h.*
                      FROM coldfront._columns(p_model) AS h
                      JOIN coldfront._storage_of(p_model) AS s USING (name)
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_cold) AS c WHERE c.name = h.name)
                     ORDER BY h."position" LOOP
        v_changes := v_changes || jsonb_build_object('add', jsonb_build_object(
            'name', v_column.name, 'type', coldfront._iceberg_type(coldfront._declared_type(p_model, v_column.name))));
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, n.storage, c.type AS old_type, o.storage AS old_storage
                      FROM coldfront._columns(p_model) AS h
                      JOIN coldfront._storage_of(p_model) AS n USING (name)
                      JOIN coldfront._columns(p_cold) AS c USING (name)
                      JOIN coldfront._storage_of(p_cold) AS o USING (name)
                     WHERE h.type <> c.type LOOP
        IF NOT coldfront._stores_alike(v_column.old_type, v_column.type) THEN
            RAISE EXCEPTION
                'coldfront: cannot change column "%" of % from % to % because its cold rows would have to be rewritten',
                v_column.name, p_name, v_column.old_type, v_column.type
                USING ERRCODE = '0A000',
                      HINT = 'Add a column of the new type, copy the values with UPDATE, and drop the old column.';
        END IF;
        -- Not every string type has the transforms of text.
        PERFORM coldfront._table_definition(ARRAY[v_column.name::text], ARRAY[v_column.type],
                                            coldfront._partition_terms_of(p_cold, ARRAY[v_column.name::text]), '{}')
          WHERE v_column.storage = 'VARCHAR' AND NOT coldfront._is_promotion(v_column.old_type, v_column.type);
        IF v_column.storage <> v_column.old_storage THEN
            v_changes := v_changes || jsonb_build_object('promote', jsonb_build_object(
                'name', v_column.name, 'type', coldfront._iceberg_type(v_column.type)));
        END IF;
    END LOOP;
    PERFORM coldfront._lake_action(p_ref, 'alter_schema', v_changes) WHERE v_changes <> '[]';
    PERFORM coldfront._alter_foreign_columns(p_model, p_cold);
END
$$;

-- Returns true if a type change preserves every stored value. These are Iceberg's type promotions, in which existing
-- files are read as the wider type, and changes between types that Iceberg stores as strings.
CREATE OR REPLACE FUNCTION coldfront._is_promotion(p_from text, p_to text) RETURNS boolean
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH t AS (SELECT regexp_match(p_from, '^numeric\((\d+),(\d+)\)$')::integer[] AS n,
                      regexp_match(p_to, '^numeric\((\d+),(\d+)\)$')::integer[] AS m,
                      regexp_match(p_from, '^character varying(?:\((\d+)\))?$') AS v,
                      regexp_match(p_to, '^character varying(?:\((\d+)\))?$') AS w)
    SELECT (p_from, p_to) IN (('smallint', 'integer'), ('smallint', 'bigint'), ('integer', 'bigint'),
                              ('real', 'double precision'), ('text', 'character varying'))
        -- A numeric that does not fit a decimal is stored as a string.
        OR CASE WHEN n[1] < m[1] AND n[2] = m[2] THEN (coldfront._iceberg_storage_type(p_from) ^@ 'DECIMAL')
                                                      = (coldfront._iceberg_storage_type(p_to) ^@ 'DECIMAL')
                ELSE false END
        OR v IS NOT NULL
           AND (p_to = 'text' OR w IS NOT NULL AND (w[1] IS NULL OR coalesce(v[1]::integer < w[1]::integer, false)))
      FROM t;
$$;

-- Returns the type on which a domain is based, or any other type itself.
CREATE OR REPLACE FUNCTION coldfront._base_type(p_type text) RETURNS text
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
BEGIN
    RETURN coalesce((SELECT coldfront._base_type(format_type(typbasetype, typtypmod)) FROM pg_type
                      WHERE oid = p_type::regtype AND typtype = 'd'), p_type);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_relabeling(p_from text, p_to text) RETURNS boolean
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_is_relabeling_wrapper';

-- Returns true if the data files of one type can be read as another. A domain counts as its base type.
CREATE OR REPLACE FUNCTION coldfront._stores_alike(p_from text, p_to text) RETURNS boolean
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_from = p_to OR coldfront._is_promotion(coldfront._base_type(p_from), coldfront._base_type(p_to))
        OR coldfront._is_relabeling(p_from, p_to);
$$;

-- Gives the foreign table the columns, types and collations of p_model.
CREATE OR REPLACE FUNCTION coldfront._alter_foreign_columns(p_model regclass, p_cold regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_column  record;
    v_actions text[] := '{}';
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_model) AS h WHERE h.name = c.name) LOOP
        v_actions := v_actions || format('DROP COLUMN IF EXISTS %I CASCADE', v_column.name);
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, h."collation", c.type AS old_type
                      FROM coldfront._columns(p_model) AS h
                      LEFT JOIN coldfront._columns(p_cold) AS c USING (name)
                     WHERE (h.type, h."collation") IS DISTINCT FROM (c.type, c."collation")
                     ORDER BY h."position" LOOP
        v_actions := v_actions || format(
            CASE WHEN v_column.old_type IS NULL THEN 'ADD COLUMN %I %s%s' ELSE 'ALTER COLUMN %I TYPE %s%s' END,
            v_column.name, v_column.type, coalesce(' COLLATE ' || v_column."collation", ''));
    END LOOP;
    IF v_actions <> '{}' THEN
        PERFORM coldfront._ddl(p_cold, format('ALTER FOREIGN TABLE %s %s', p_cold, array_to_string(v_actions, ', ')));
    END IF;
END
$$;

-- Returns a predicate that selects the cold rows of a relation. It is "true" for a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._is_cold_row(p_view regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT format('%I < %L::%s', w.partition_column,
                                   coldfront._cutoff_of(w.schema_name, w.table_name), k.type)
                       FROM pg_class AS v
                       JOIN pg_namespace AS n ON n.oid = v.relnamespace
                       JOIN coldfront.archive_watermark AS w ON (w.schema_name, w.table_name) = (n.nspname, v.relname)
                       JOIN coldfront._columns(p_view) AS k ON k.name = w.partition_column
                      WHERE v.oid = p_view), 'true');
$$;

-- Propagates OWNER TO between the parts of a relation.
CREATE OR REPLACE FUNCTION coldfront._mirror_owner(p_schema text, p_table text, p_changed regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT c.oid::regclass AS relation,
                         CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'f' THEN 'FOREIGN TABLE' ELSE 'TABLE' END AS kind,
                         pg_get_userbyid(o.relowner) AS owner
                    FROM coldfront.tiered_views AS e
                   CROSS JOIN unnest(ARRAY[
                             format('%I.%I', e.schema_name, e.table_name),
                             CASE WHEN e.hot_table IS NOT NULL THEN format('%I.%I', e.schema_name, e.hot_table) END,
                             coldfront._cold_name(e.foreign_table), coldfront._delta(e.foreign_table)::text,
                             coldfront._heap_part(e.foreign_table)::text]) AS n
                    JOIN pg_class AS c ON c.oid = to_regclass(n)
                    JOIN pg_class AS o ON o.oid = p_changed AND o.relowner <> c.relowner
                   WHERE e.schema_name = p_schema AND e.table_name = p_table LOOP
        PERFORM coldfront._ddl(v_item.relation,
                               format('ALTER %s %s OWNER TO %I', v_item.kind, v_item.relation, v_item.owner));
    END LOOP;
END
$$;
