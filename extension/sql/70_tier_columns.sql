-- Applies the column changes of a table, or of the shape of a view, to the lake and the foreign table. That happens in the same
-- transaction and under the write lock. The extension calls these functions with the DDL guards disabled.

-- Returns the storage type of each column of a relation.
CREATE OR REPLACE FUNCTION coldfront._storage_of(p_rel regclass) RETURNS TABLE (name name, storage text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.names[t."position"]::name, t.storage
      FROM (SELECT array_agg(name::text ORDER BY "position") AS names, array_agg(type ORDER BY "position") AS types
              FROM coldfront._columns(p_rel)) AS c,
           coldfront._column_types(c.names, c.types) AS t;
$$;

-- Returns the columns on which a generated column depends and which an UPDATE can set.
CREATE OR REPLACE FUNCTION coldfront._made_of(p_rel regclass, p_column name) RETURNS SETOF name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT u.attname FROM pg_attribute AS g
      JOIN pg_attrdef AS e ON (e.adrelid, e.adnum) = (g.attrelid, g.attnum)
      JOIN pg_depend AS d ON (d.classid, d.objid, d.refobjid) = ('pg_attrdef'::regclass, e.oid, g.attrelid)
      JOIN pg_attribute AS u ON (u.attrelid, u.attnum) = (d.refobjid, d.refobjsubid)
     WHERE g.attrelid = p_rel AND g.attname = p_column AND g.attgenerated <> '' AND u.attnum <> g.attnum AND u.attidentity <> 'a';
$$;

-- Returns the temporary name that a view has while its columns are being changed.
CREATE OR REPLACE FUNCTION coldfront._aside_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('coldfront_' || left(md5(p_schema || '.' || p_table), 16))::name;
$$;

-- Renames the view and removes its dependency on the tables, so that columns can be dropped or change their type.
CREATE OR REPLACE FUNCTION coldfront._tier_view_aside(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_schema, p_table);
    v_aside  name := coldfront._aside_name(p_schema, p_table);
    v_object text;
BEGIN
    -- Rules and triggers would be dropped with the view. Recreating them here could run their owner's code as a superuser.
    SELECT coalesce((SELECT object FROM coldfront._dependents(v_view::regclass) LIMIT 1), coldfront._row_type_user(v_view::regclass),
                    (SELECT format('trigger %I', tgname) FROM pg_trigger WHERE tgrelid = v_view::regclass LIMIT 1),
                    (SELECT format('rule %I', rulename) FROM pg_rewrite
                      WHERE ev_class = v_view::regclass AND rulename NOT IN ('_RETURN', 'empty_rows') LIMIT 1)) INTO v_object;
    IF v_object IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot change the columns of % because % depends on it', v_view, v_object
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    EXECUTE format('CREATE OR REPLACE VIEW %s AS %s', v_view, coldfront._query_of_nothing(v_view::regclass));
    EXECUTE format('ALTER VIEW %s RENAME TO %I', v_view, v_aside);
END
$$;

-- Creates a view with the new columns, copies the properties of the renamed view to it, and drops the renamed view.
CREATE OR REPLACE FUNCTION coldfront._tier_view_return(p_schema text, p_table text, p_query text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_schema, p_table);
    v_aside  text := format('%I.%I', p_schema, coldfront._aside_name(p_schema, p_table));
    v_item   record;
BEGIN
    EXECUTE format('CREATE VIEW %s AS %s', v_view, p_query);
    PERFORM coldfront._copy_view_properties(v_aside::regclass, v_view::regclass);
    -- Keep the sequences of the serial columns that still exist.
    FOR v_item IN SELECT s.* FROM coldfront._sequences_of(v_aside::regclass) AS s JOIN coldfront._columns(v_view::regclass) AS n ON n.name = s."column" LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, v_view, v_item."column");
    END LOOP;
    EXECUTE format('DROP VIEW %s', v_aside);
END
$$;

-- Copies the owner, privileges and comments from one view to another, skipping columns that the target lacks.
CREATE OR REPLACE FUNCTION coldfront._copy_view_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT t.attname FROM pg_attribute t
                   WHERE t.attrelid = p_from AND t.attnum > 0 AND NOT t.attisdropped
                     AND (t.attacl IS NOT NULL OR col_description(p_from, t.attnum) IS NOT NULL)
                     AND NOT EXISTS (SELECT FROM pg_attribute n WHERE n.attrelid = p_to AND n.attname = t.attname AND NOT n.attisdropped)
    LOOP
        EXECUTE format('REVOKE ALL (%I) ON %s FROM PUBLIC', v_item.attname, p_from);
        EXECUTE format('COMMENT ON COLUMN %s.%I IS NULL', p_from, v_item.attname);
        FOR v_item IN SELECT v_item.attname, pg_get_userbyid(a.grantee) AS grantee FROM pg_attribute t, aclexplode(t.attacl) AS a
                       WHERE t.attrelid = p_from AND t.attname = v_item.attname AND a.grantee <> 0 LOOP
            EXECUTE format('REVOKE ALL (%I) ON %s FROM %I', v_item.attname, p_from, v_item.grantee);
        END LOOP;
    END LOOP;
    PERFORM coldfront._copy_properties(p_from, p_to);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_reserved_column(p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_reserved_column(p_name) THEN
        RAISE EXCEPTION 'coldfront: column name "%" conflicts with a system column name', p_name
            USING ERRCODE = '42939', HINT = 'The engine or PostgreSQL uses this name to identify rows. Choose a different name.';
    END IF;
END
$$;

-- Renames a column of an Iceberg table. The engine compares names case-insensitively, so a change of case takes two
-- steps. The intermediate name is random, because the engine assigns a wrong ID to a schema that follows one the table
-- had before.
CREATE OR REPLACE FUNCTION coldfront._rename_lake_column(p_ref text, p_old text, p_new text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text;
BEGIN
    FOREACH v_name IN ARRAY CASE WHEN lower(p_old COLLATE "C") = lower(p_new COLLATE "C") THEN ARRAY[gen_random_uuid()::text, p_new] ELSE ARRAY[p_new] END LOOP
        PERFORM coldfront._exec_iceberg_with_claim(p_ref,
            format('ALTER TABLE %s RENAME COLUMN %s TO %s', p_ref, coldfront._engine_ident(p_old), coldfront._engine_ident(v_name)));
        p_old := v_name;
    END LOOP;
END
$$;

-- Adds a column to an Iceberg table. DuckDB's ALTER TABLE cannot add a nested one.
CREATE OR REPLACE FUNCTION coldfront._add_lake_column(p_ref text, p_name name, p_type text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_nested jsonb := coldfront._nested_type(p_type);
BEGIN
    IF v_nested IS NOT NULL THEN
        PERFORM coldfront._write_lake_table(p_ref, jsonb_build_array(jsonb_build_object('add_nested', jsonb_build_object('name', p_name, 'type', v_nested))));
    ELSE
        PERFORM coldfront._exec_iceberg_with_claim(p_ref,
            format('ALTER TABLE %s ADD COLUMN %s %s', p_ref, coldfront._engine_ident(p_name), coldfront._iceberg_storage_type(p_type)));
    END IF;
END
$$;

-- Renames a column everywhere behind the view: in the lake, the foreign table, the delta and the maintenance settings.
CREATE OR REPLACE FUNCTION coldfront._rename_cold_column(p_entry coldfront.tiered_views, p_old name, p_new name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold  regclass := format('coldfront_cold.%I', p_entry.foreign_table)::regclass;
    v_delta regclass := coldfront._delta(p_entry.foreign_table);
BEGIN
    PERFORM coldfront._refuse_reserved_column(p_new);
    IF EXISTS (SELECT FROM coldfront._columns(v_cold) AS c WHERE lower(c.name) = lower(p_new) AND c.name <> p_old) THEN
        RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', p_new, format('%I.%I', p_entry.schema_name, p_entry.table_name)
            USING ERRCODE = '42701', HINT = 'The lake does not distinguish column names that differ only in case.';
    END IF;
    PERFORM coldfront._follow_vector_column(p_entry.iceberg_table, p_old, p_new);
    PERFORM coldfront._rename_lake_column(p_entry.iceberg_table, p_old, p_new);
    EXECUTE format('ALTER FOREIGN TABLE %s RENAME COLUMN %I TO %I', v_cold, p_old, p_new);
    IF v_delta IS NOT NULL AND coldfront._heap_part(p_entry.foreign_table) IS NULL THEN
        EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, p_old, p_new);
    END IF;
    UPDATE coldfront.archive_watermark SET partition_column = p_new
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND partition_column = p_old;
    UPDATE coldfront.maintenance_config SET sort_by = array_replace(sort_by, p_old::text, p_new::text)
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND p_old::text = ANY (sort_by);
END
$$;

-- Gives the Iceberg table and the foreign table the columns and types that p_hot has after ALTER TABLE. "filled"
-- returns the new columns that need values in existing rows. "null_checks" returns statements that fail if the table
-- has rows and any other new column has a domain that rejects NULL.
CREATE OR REPLACE FUNCTION coldfront._mirror_lake(p_ref text, p_name text, p_hot regclass, p_cold regclass,
                                                  OUT added boolean, OUT filled name[], OUT null_checks text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column  record;
    v_widened name[] := '{}';
    v_changed boolean := false;
    v_last    text;
BEGIN
    added := false;
    filled := '{}';
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_hot) AS h WHERE h.name = c.name) LOOP
        PERFORM coldfront._follow_vector_column(p_ref, v_column.name, NULL);
        IF v_last IS NULL AND NOT EXISTS (SELECT FROM coldfront._columns(p_hot) JOIN coldfront._columns(p_cold) AS c USING (name)) THEN
            -- The engine does not drop the last column, so one stays until the new ones have been added.
            v_last := gen_random_uuid();
            PERFORM coldfront._rename_lake_column(p_ref, v_column.name, v_last);
        ELSE
            PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s DROP COLUMN %s', p_ref, coldfront._engine_ident(v_column.name)));
        END IF;
        v_changed := true;
    END LOOP;
    FOR v_column IN SELECT h.* FROM coldfront._columns(p_hot) AS h JOIN coldfront._storage_of(p_hot) AS s USING (name)
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_cold) AS c WHERE c.name = h.name) ORDER BY h."position" LOOP
        IF v_column.is_virtual THEN
            RAISE EXCEPTION 'coldfront: cannot add virtual generated column "%" to %', v_column.name, p_name
                USING ERRCODE = '0A000', HINT = 'Declare the column as STORED.';
        END IF;
        IF v_column.generated AND NOT EXISTS (SELECT FROM coldfront._made_of(p_hot, v_column.name)) THEN
            RAISE EXCEPTION 'coldfront: cannot add generated column "%" to % because it does not depend on an updatable column', v_column.name, p_name
                USING ERRCODE = '0A000', HINT = 'Give it a default, or compute it in a view.';
        END IF;
        IF EXISTS (SELECT FROM coldfront._columns(p_hot) AS o WHERE lower(o.name) = lower(v_column.name) AND o.name <> v_column.name) THEN
            RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', v_column.name, p_name
                USING ERRCODE = '42701', HINT = 'The lake does not distinguish column names that differ only in case.';
        END IF;
        PERFORM coldfront._refuse_reserved_column(v_column.name);
        PERFORM coldfront._add_lake_column(p_ref, v_column.name, coldfront._declared_type(p_hot, v_column.name));
        added := true;
        IF v_column.identity OR coldfront._column_expression(p_hot, v_column.name) IS NOT NULL
           OR (SELECT typdefault IS NOT NULL FROM pg_type WHERE oid = v_column.type::regtype) THEN
            filled := filled || v_column.name;
        ELSIF (SELECT typtype = 'd' FROM pg_type WHERE oid = v_column.type::regtype) THEN
            null_checks := concat(null_checks, format('SELECT NULL::%s FROM (SELECT FROM %s LIMIT 1) AS any_row;', v_column.type, p_name));
        END IF;
    END LOOP;
    IF v_last IS NOT NULL THEN
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s DROP COLUMN %s', p_ref, coldfront._engine_ident(v_last)));
    END IF;
    FOR v_column IN SELECT h.name, h.type, n.storage, c.type AS old_type, o.storage AS old_storage, h."collation" IS DISTINCT FROM c."collation" AS other_order
                      FROM coldfront._columns(p_hot) AS h JOIN coldfront._storage_of(p_hot) AS n USING (name)
                      JOIN coldfront._columns(p_cold) AS c USING (name) JOIN coldfront._storage_of(p_cold) AS o USING (name)
                     WHERE h.type <> c.type OR h."collation" IS DISTINCT FROM c."collation" LOOP
        IF v_column.other_order THEN
            RAISE EXCEPTION 'coldfront: cannot change the collation of column "%" of % because cold rows are ordered by the current one',
                v_column.name, p_name USING ERRCODE = '0A000', HINT = 'Use a COLLATE clause in the queries that need a different collation.';
        END IF;
        IF NOT coldfront._is_promotion(v_column.old_type, v_column.type) THEN
            RAISE EXCEPTION 'coldfront: cannot change column "%" of % from % to % because its cold rows would have to be rewritten',
                v_column.name, p_name, v_column.old_type, v_column.type
                USING ERRCODE = '0A000', HINT = 'Add a column of the new type, copy the values with UPDATE, and drop the old column.';
        END IF;
        IF v_column.storage <> v_column.old_storage THEN
            PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s ALTER COLUMN %s SET DATA TYPE %s',
                p_ref, coldfront._engine_ident(v_column.name), v_column.storage));
            v_widened := v_widened || v_column.name;
        END IF;
        v_changed := true;
    END LOOP;
    IF v_changed OR added THEN
        PERFORM coldfront._alter_foreign_columns(p_hot, p_cold, v_widened);
    END IF;
    IF filled <> '{}' THEN
        -- Older snapshots would miss the values.
        PERFORM coldfront._note_cutover(p_ref, pg_current_xact_id()::text::bigint);
    END IF;
END
$$;

-- Copies the defaults of the hot table to the view and the cold tier.
CREATE OR REPLACE FUNCTION coldfront._mirror_defaults(p_hot regclass, p_cold regclass, p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    -- Columns that are no longer generated keep their stored values.
    FOR v_item IN SELECT name FROM coldfront._columns(p_hot) AS h JOIN coldfront._columns(p_cold) AS c USING (name) WHERE c.generated AND NOT h.generated LOOP
        EXECUTE format('ALTER FOREIGN TABLE %s ALTER COLUMN %I DROP EXPRESSION', p_cold, v_item.name);
    END LOOP;
    FOR v_item IN SELECT CASE WHEN r.relation = p_view THEN 'VIEW' ELSE 'FOREIGN TABLE' END AS kind, r.relation, h.name, e.expression
                    FROM coldfront._columns(p_hot) AS h
                    CROSS JOIN unnest(ARRAY[p_cold, p_view]) AS r (relation)
                    JOIN LATERAL coldfront._columns(r.relation) AS c ON c.name = h.name
                    CROSS JOIN LATERAL coldfront._column_expression(p_hot, h.name) AS e (expression)
                   WHERE NOT h.generated AND e.expression IS DISTINCT FROM coldfront._column_expression(r.relation, c.name) LOOP
        EXECUTE format('ALTER %s %s ALTER COLUMN %I %s', v_item.kind, v_item.relation, v_item.name,
            coalesce('SET DEFAULT ' || v_item.expression, 'DROP DEFAULT'));
    END LOOP;
END
$$;

-- Returns true if a type change preserves every stored value. These are Iceberg's type promotions, in which existing
-- files are read as the wider type, and changes between types that Iceberg stores as strings.
CREATE OR REPLACE FUNCTION coldfront._is_promotion(p_from text, p_to text) RETURNS boolean
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH t AS (SELECT regexp_match(p_from, '^numeric\((\d+),(\d+)\)$')::integer[] AS n, regexp_match(p_to, '^numeric\((\d+),(\d+)\)$')::integer[] AS m,
                      regexp_match(p_from, '^character varying(?:\((\d+)\))?$') AS v, regexp_match(p_to, '^character varying(?:\((\d+)\))?$') AS w)
    SELECT (p_from, p_to) IN (('smallint', 'integer'), ('smallint', 'bigint'), ('integer', 'bigint'), ('real', 'double precision'),
                              ('text', 'character varying'))
        OR coalesce(n[1] < m[1] AND n[2] = m[2], false)
        OR v IS NOT NULL AND (p_to = 'text' OR w IS NOT NULL AND (w[1] IS NULL OR coalesce(v[1]::integer < w[1]::integer, false)))
      FROM t;
$$;

-- Gives the foreign table the columns and types of the hot table. The engine casts a filter on a widened column to each
-- file's narrower type, so such a column is marked to prevent pushdown of its filters.
CREATE OR REPLACE FUNCTION coldfront._alter_foreign_columns(p_hot regclass, p_cold regclass, p_widened name[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_column  record;
    v_actions text[] := '{}';
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_hot) AS h WHERE h.name = c.name) LOOP
        -- A generated column may already have been dropped with a column on which it depends.
        v_actions := v_actions || format('DROP COLUMN IF EXISTS %I CASCADE', v_column.name);
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, h."collation", h.generated, c.type AS old_type FROM coldfront._columns(p_hot) AS h
                      LEFT JOIN coldfront._columns(p_cold) AS c USING (name) WHERE h.type IS DISTINCT FROM c.type ORDER BY h."position" LOOP
        v_actions := v_actions || (format(CASE WHEN v_column.old_type IS NULL THEN 'ADD COLUMN %I %s%s' ELSE 'ALTER COLUMN %I TYPE %s%s' END,
            v_column.name, v_column.type, coalesce(' COLLATE ' || v_column."collation", ''))
            || CASE WHEN v_column.old_type IS NULL AND v_column.generated
                    THEN format(' GENERATED ALWAYS AS (%s) STORED', coldfront._column_expression(p_hot, v_column.name)) ELSE '' END);
    END LOOP;
    FOR v_column IN SELECT a.attname FROM pg_attribute AS a
                     WHERE a.attrelid = p_cold AND a.attname = ANY (p_widened)
                       AND NOT coalesce('widened=true' = ANY (a.attfdwoptions), false) LOOP
        v_actions := v_actions || format('ALTER COLUMN %I OPTIONS (ADD widened ''true'')', v_column.attname);
    END LOOP;
    EXECUTE format('ALTER FOREIGN TABLE %s %s', p_cold, array_to_string(v_actions, ', '));
END
$$;

-- Returns the actions that give the foreign table the NOT NULL and CHECK constraints of the hot table, each with a
-- predicate that finds violating rows.
CREATE OR REPLACE FUNCTION coldfront._constraint_changes(p_hot regclass, p_cold regclass) RETURNS TABLE (name name, is_check boolean, action text, violated_by text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.name, false, format('ALTER COLUMN %I %s NOT NULL', h.name, CASE WHEN h.not_null THEN 'SET' ELSE 'DROP' END),
           CASE WHEN h.not_null THEN format('%I IS NULL', h.name) END
      FROM coldfront._columns(p_hot) AS h JOIN coldfront._columns(p_cold) AS c USING (name) WHERE h.not_null <> c.not_null
    UNION ALL
    SELECT c.conname, true, format('DROP CONSTRAINT %I', c.conname), NULL FROM pg_constraint AS c
     WHERE c.conrelid = p_cold AND c.contype = 'c'
       AND NOT EXISTS (SELECT FROM pg_constraint AS h WHERE h.conrelid = p_hot AND h.contype = 'c' AND h.conname = c.conname)
    UNION ALL
    SELECT h.conname, true, format('ADD CONSTRAINT %I %s', h.conname, d.definition),
           CASE WHEN d.definition NOT LIKE '% NOT ENFORCED'
                THEN format('NOT (%s)', regexp_replace(d.definition, '^CHECK \((.*)\)( NO INHERIT| NOT VALID)*$', '\1')) END
      FROM pg_constraint AS h CROSS JOIN LATERAL coldfront._check_definition(h.oid, p_cold) AS d (definition)
     WHERE h.conrelid = p_hot AND h.contype = 'c'
       AND NOT EXISTS (SELECT FROM pg_constraint AS c WHERE c.conrelid = p_cold AND c.contype = 'c' AND c.conname = h.conname);
$$;

-- Returns a predicate that selects the cold rows of a relation. It is "true" for a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._is_cold_row(p_view regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT format('%I < %L::%s', w.partition_column, w.cutoff, k.type)
                       FROM pg_class AS v JOIN pg_namespace AS n ON n.oid = v.relnamespace
                       JOIN coldfront.archive_watermark AS w ON (w.schema_name, w.table_name) = (n.nspname, v.relname)
                       JOIN coldfront._columns(p_view) AS k ON k.name = w.partition_column WHERE v.oid = p_view), 'true');
$$;

-- Returns the UPDATE that sets new columns to their default or generated values in cold rows, or NULL if none is
-- needed.
CREATE OR REPLACE FUNCTION coldfront._fill_cold_columns(p_view regclass, p_hot regclass, p_columns name[]) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    -- A generated column is recomputed when one of its inputs is set.
    SELECT format('UPDATE %s SET %s', p_view,
                  string_agg(format(CASE WHEN name = ANY (p_columns) THEN '%I = DEFAULT' ELSE '%I = %1$I' END, name), ', '))
      FROM coldfront._columns(p_hot)
     WHERE NOT generated AND (name = ANY (p_columns) OR name IN (SELECT m FROM unnest(p_columns) AS c, coldfront._made_of(p_hot, c) AS m))
    HAVING count(*) > 0;
$$;

-- Validates the hot table's NOT NULL and CHECK constraints against the cold rows. This evaluates the owner's
-- expressions, so it runs as the owner, who can access cold rows only through the view.
CREATE OR REPLACE FUNCTION coldfront._check_cold_rows(p_hot regclass, p_cold regclass, p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_change record;
    v_bad    boolean;
BEGIN
    FOR v_change IN SELECT * FROM coldfront._constraint_changes(p_hot, p_cold) WHERE violated_by IS NOT NULL LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s AS %I WHERE %s)', p_view, (SELECT relname FROM pg_class WHERE oid = p_cold),
            v_change.violated_by) INTO v_bad;
        IF v_bad AND v_change.is_check THEN
            RAISE EXCEPTION 'check constraint "%" of % is violated by some cold row', v_change.name, p_view USING ERRCODE = '23514';
        ELSIF v_bad THEN
            RAISE EXCEPTION 'column "%" of cold rows of % contains null values', v_change.name, p_view USING ERRCODE = '23502';
        END IF;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._mirror_constraints(p_hot regclass, p_cold regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_action text;
BEGIN
    FOR v_action IN SELECT action FROM coldfront._constraint_changes(p_hot, p_cold) LOOP
        EXECUTE format('ALTER FOREIGN TABLE %s %s', p_cold, v_action);
    END LOOP;
    PERFORM coldfront._copy_not_null_names(p_hot, p_cold);
END
$$;

-- Propagates OWNER TO between the parts of a relation.
CREATE OR REPLACE FUNCTION coldfront._mirror_owner(p_schema text, p_table text, p_changed regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT c.oid::regclass AS relation, CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'f' THEN 'FOREIGN TABLE' ELSE 'TABLE' END AS kind,
                         pg_get_userbyid(o.relowner) AS owner
                    FROM coldfront.tiered_views AS e
                    CROSS JOIN unnest(ARRAY[format('%I.%I', e.schema_name, e.table_name), CASE WHEN e.hot_table IS NOT NULL THEN format('%I.%I', e.schema_name, e.hot_table) END,
                                            format('coldfront_cold.%I', e.foreign_table), coldfront._delta(e.foreign_table)::text, coldfront._heap_part(e.foreign_table)::text]) AS n
                    JOIN pg_class AS c ON c.oid = to_regclass(n)
                    JOIN pg_class AS o ON o.oid = p_changed AND o.relowner <> c.relowner
                   WHERE e.schema_name = p_schema AND e.table_name = p_table LOOP
        EXECUTE format('ALTER %s %s OWNER TO %I', v_item.kind, v_item.relation, v_item.owner);
    END LOOP;
    PERFORM coldfront._hand_over_sequences(format('%I.%I', p_schema, p_table)::regclass);
END
$$;

-- Transfers a view's sequences to its owner. PostgreSQL does this automatically only for tables.
CREATE OR REPLACE FUNCTION coldfront._hand_over_sequences(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item  record;
    v_owner oid := (SELECT relowner FROM pg_class WHERE oid = p_relation);
BEGIN
    FOR v_item IN SELECT s.* FROM coldfront._sequences_of(p_relation) AS s JOIN pg_class AS c ON c.oid = s.sequence AND c.relowner <> v_owner LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_item.sequence);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_item.sequence, pg_get_userbyid(v_owner));
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, p_relation, v_item."column");
    END LOOP;
END
$$;
