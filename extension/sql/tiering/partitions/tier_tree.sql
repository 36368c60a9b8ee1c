-- The tree of a tiered table:
--
--     events                partitioned by range at the cutoff
--         _events_cold      a real table, up to the cutoff
--         _events           the hot table, from the cutoff, with the partition key and the partitions that events had

CREATE OR REPLACE FUNCTION coldfront._move_cutoff(p_table oid, p_cutoff text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_move_cutoff_wrapper';

-- Moves the cutoff in both archive_watermark and the partition bounds, and publishes the change to the mesh.
CREATE OR REPLACE FUNCTION coldfront._set_cutoff(p_schema text, p_table text, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_watermark SET cutoff = p_cutoff, updated_at = now()
     WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._move_cutoff(format('%I.%I', p_schema, p_table)::regclass, p_cutoff);
    PERFORM coldfront._publish_relation(iceberg_table)
       FROM coldfront.tiered_views
      WHERE schema_name = p_schema AND table_name = p_table;
END
$$;

-- Creates an empty table that can become a tier. Only its owner has privileges on it, because the policies of the
-- tiered table do not apply to it.
CREATE OR REPLACE FUNCTION coldfront._new_tier(p_table regclass, p_name name, p_clause text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET default_tablespace = '' AS $$
DECLARE
    v_tier regclass := coldfront._create_like(p_table, p_name, p_clause);
BEGIN
    PERFORM coldfront._protect_copy(p_table, v_tier);
    RETURN v_tier;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._attach_hot_table(p_table regclass, p_hot regclass, p_cutoff text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ddl(p_table, format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (MAXVALUE)',
                                          p_table, p_hot, p_cutoff));
$$;

-- Creates the cold partition without reading the lake. The caller creates its delta.
CREATE OR REPLACE FUNCTION coldfront._add_cold_partition(p_table regclass, p_cutoff text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cold  regclass := coldfront._new_tier(
        p_table, coldfront._unused_name(v_entry.schema_name, coldfront._hot_name(v_entry.table_name || '_cold')),
        'USING iceberg');
BEGIN
    PERFORM coldfront._set_has_cold_rows(v_cold);
    PERFORM coldfront._on_heap_part(
        v_cold,
        format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (MINVALUE) TO (%L)', p_table, v_cold, p_cutoff));
    -- Without a replica identity, PostgreSQL would refuse UPDATE and DELETE if the table is published or subscribed.
    PERFORM coldfront._on_heap_part(v_cold, format('ALTER TABLE %s REPLICA IDENTITY %s', v_cold, coalesce(i, 'FULL')))
       FROM coldfront._inherited_identity(v_cold) AS i
      WHERE i IS NOT NULL
         OR NOT EXISTS (SELECT FROM pg_index WHERE indrelid = v_cold AND indisprimary AND indimmediate);
    RETURN v_cold;
END
$$;

-- pg_partman reads the partitions of the table that its configuration names, so that must be their parent. It must
-- not search the DEFAULT partition for the latest row, because that query is refused once cold rows belong there.
CREATE OR REPLACE FUNCTION coldfront._redirect_partman(p_schema name, p_from name, p_to name) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._as_owner(c.oid, format(
               'UPDATE %s SET parent_table = %L %s WHERE parent_table = %L', c.oid::regclass, p_schema || '.' || p_to,
               (SELECT ', ignore_default_data = true' FROM pg_attribute
                 WHERE (attrelid, attname) = (c.oid, 'ignore_default_data')), p_schema || '.' || p_from))
      FROM pg_extension
      JOIN pg_class AS c ON (relnamespace, relname) = (extnamespace, 'part_config')
     WHERE extname = 'pg_partman';
$$;

-- Returns the write path for a table that is tiered by partitions. In a mesh, the path "wal" takes the table's
-- write lock too, and refuses changes at REPEATABLE READ.
CREATE OR REPLACE FUNCTION coldfront._partitioned_path() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims') THEN 'lake'
                ELSE current_setting('coldfront.partitioned_write_path') END;
$$;

-- Puts the two tiers between a newly registered table and its partitions.
CREATE OR REPLACE FUNCTION coldfront._split_tiers(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_key   record := coldfront._range_key(p_table);
    v_hot   regclass;
    v_links pg_inherits[];
    v_cold  regclass;
BEGIN
    PERFORM coldfront._require_exact_definition(p_table);
    v_hot := coldfront._new_tier(p_table, v_entry.hot_table, 'PARTITION BY ' || pg_get_partkeydef(p_table));
    v_links := coldfront._hide_partitions(p_table);
    PERFORM coldfront._set_partition_key(p_table, v_key.key_column, NULL);
    PERFORM coldfront._attach_hot_table(p_table, v_hot, coldfront._key_min(v_key.key_type));
    PERFORM coldfront._reparent(v_links, v_hot);
    PERFORM coldfront._show_partitions(v_links, v_hot);
    v_cold := coldfront._add_cold_partition(p_table, coldfront._key_min(v_key.key_type));
    PERFORM coldfront._create_stubs(v_cold), coldfront._note_indexed_columns(v_cold, NULL);
    PERFORM coldfront._mark_write_path(v_entry.foreign_table, 'lake') WHERE coldfront._partitioned_path() = 'lake';
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.table_name, v_entry.hot_table);
END
$$;

-- Returns the statement that creates an index, or its constraint, on another table.
-- PostgreSQL chooses the name if it is NULL.
CREATE OR REPLACE FUNCTION coldfront._index_statement(p_index oid, p_table text, p_name name) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT coldfront._require_exact_text(indexprs, indrelid), coldfront._require_exact_text(indpred, indrelid)
      FROM pg_index WHERE indexrelid = p_index;
    SELECT coalesce((SELECT format('ALTER TABLE %s ADD %s %s',
                                   p_table, 'CONSTRAINT ' || quote_ident(p_name), pg_get_constraintdef(oid))
                       FROM pg_constraint
                      WHERE conindid = p_index AND contype IN ('p', 'u', 'x')),
                    format('%s %s ON %s %s', command, quote_ident(p_name), p_table,
                           substr(pg_get_indexdef(p_index),
                                  length(format('%s %I ON ONLY %s ', command, relname, indrelid::regclass)))))
      FROM pg_index JOIN pg_class ON oid = indexrelid,
           concat('CREATE ', CASE WHEN indisunique THEN 'UNIQUE ' END, 'INDEX') AS command
     WHERE indexrelid = p_index;
$$;

-- Returns the child of an index on the hot table.
-- If the index was created with ONLY, both tiers get their children first.
CREATE OR REPLACE FUNCTION coldfront._hot_index(p_index oid, p_hot oid, p_cold oid) RETURNS oid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tier  regclass;
    v_known oid[];
    v_child regclass;
BEGIN
    FOREACH v_tier IN ARRAY ARRAY[p_cold, p_hot] LOOP
        v_child := (SELECT inhrelid
                      FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid
                     WHERE inhparent = p_index AND indrelid = v_tier);
        CONTINUE WHEN v_child IS NOT NULL;
        v_known := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = v_tier);
        PERFORM coldfront._ddl(v_tier, coldfront._index_statement(p_index, 'ONLY ' || v_tier, NULL));
        v_child := (SELECT indexrelid FROM pg_index WHERE indrelid = v_tier AND indexrelid <> ALL (v_known));
        PERFORM coldfront._ddl(v_tier, format('ALTER INDEX %s ATTACH PARTITION %s', p_index::regclass, v_child));
    END LOOP;
    RETURN v_child;
END
$$;

-- Gives a table the indexes, constraints and statistics objects that only its hot table has, with their names
-- and comments. PostgreSQL then attaches those of the hot table, which must be the only partition and have
-- its own ones hidden.
CREATE OR REPLACE FUNCTION coldfront._lift_definition(p_hot regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off
    SET extra_float_digits = 3 AS $$
DECLARE
    v_schema name := (coldfront._entry_of(p_table)).schema_name;
    v_item   record;
BEGIN
    PERFORM coldfront._require_exact_definition(p_hot);
    FOR v_item IN
        -- PostgreSQL cannot attach the index of an exclusion constraint.
        SELECT 1 AS step,
               format('ALTER INDEX %s RENAME TO %I',
                      c.oid::regclass, coldfront._unused_name(v_schema, coldfront._hot_name(c.relname))) AS removal,
               coldfront._index_statement(c.oid, p_table::text, c.relname) AS creation,
               (SELECT format('COMMENT ON INDEX %s IS %L', c.oid::regclass, d)
                  FROM obj_description(c.oid, 'pg_class') AS d
                 WHERE d IS NOT NULL) AS comment
          FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
         WHERE indrelid = p_hot AND NOT c.relispartition AND NOT indisexclusion
        UNION ALL
        SELECT 2, NULL,
               CASE WHEN contype IN ('c', 'f')
                    THEN format('ALTER TABLE %s ADD CONSTRAINT %I %s', p_table, conname,
                                CASE contype WHEN 'c' THEN coldfront._check_definition(oid, p_table)
                                             ELSE pg_get_constraintdef(oid) END) END,
               (SELECT format('COMMENT ON CONSTRAINT %I ON %s IS %L', conname, p_table, d)
                  FROM obj_description(oid, 'pg_constraint') AS d
                 WHERE d IS NOT NULL)
          FROM pg_constraint
         WHERE conrelid = p_hot AND contype IN ('c', 'f', 'p', 'u') AND coninhcount = 0
        UNION ALL
        SELECT 3, format('DROP STATISTICS %s', name),
               left(pg_get_statisticsobjdef(oid), -length(p_hot::text)) || p_table,
               format('ALTER STATISTICS %s OWNER TO %s', name, stxowner::regrole)
          FROM pg_statistic_ext, format('%s.%I', stxnamespace::regnamespace, stxname) AS name
         WHERE stxrelid = p_hot
         ORDER BY 1
    LOOP
        PERFORM coldfront._unguarded(p_hot, concat_ws('; ', v_item.removal, v_item.creation, v_item.comment));
    END LOOP;
END
$$;

-- Makes the views, functions and publications that name the hot table name the whole table.
CREATE OR REPLACE FUNCTION coldfront._release_hot_table(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table      regclass := coldfront._view_of(p_entry);
    v_hot        regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_dependents jsonb;
    v_dependent  record;
    v_statements text[];
    v_statement  text;
BEGIN
    PERFORM coldfront._keep_schema_names();
    -- The definitions are read while the hot table has the table's name.
    PERFORM coldfront._unguarded(v_table,
                                 format('ALTER TABLE %s RENAME TO %I',
                                        v_table, 'coldfront_' || v_table::oid));
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.table_name));
    v_dependents := (SELECT jsonb_agg(d) FROM coldfront._dependents(v_hot) AS d);
    v_statements := ARRAY(SELECT format('ALTER PUBLICATION %I ADD TABLE %s %s %s', pubname, v_hot,
                                        (SELECT '(' || string_agg(quote_ident(attname), ', ') || ')'
                                           FROM pg_attribute
                                          WHERE attrelid = v_hot AND attnum = ANY (prattrs)),
                                        'WHERE (' || pg_get_expr(prqual, prrelid) || ')')
                            FROM pg_publication_rel AS r JOIN pg_publication AS p ON p.oid = prpubid
                           WHERE prrelid = v_hot
                             AND NOT EXISTS (SELECT FROM pg_publication_rel AS o
                                              WHERE (o.prpubid, o.prrelid) = (p.oid, v_table)));
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.hot_table));
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s RENAME TO %I', v_table, p_entry.table_name));
    -- Any role can create such an object, so its text is that role's code.
    FOR v_dependent IN
        SELECT * FROM jsonb_to_recordset(v_dependents) AS d (object text, owner oid, statement text, code text[])
    LOOP
        BEGIN
            IF v_dependent.statement IS NULL THEN
                RAISE feature_not_supported USING MESSAGE = 'it cannot be replaced';
            END IF;
            PERFORM coldfront._define_as(v_dependent.owner, v_dependent.statement);
            -- The parser has only checked its literals, whose types are the same as before.
            IF NOT EXISTS (SELECT FROM coldfront._dependents(v_table)
                            WHERE (object, code) = (v_dependent.object, v_dependent.code)) THEN
                RAISE feature_not_supported USING MESSAGE = 'its text would now call other functions or operators';
            END IF;
        EXCEPTION WHEN syntax_error_or_access_rule_violation OR feature_not_supported OR data_exception
                       OR integrity_constraint_violation OR plpgsql_error THEN
            RAISE EXCEPTION 'coldfront: cannot end tiering of % because % depends on %',
                v_table, v_dependent.object, v_hot
                USING ERRCODE = '2BP01',
                      DETAIL = format('Role %s could not define it again: %s.', v_dependent.owner::regrole, SQLERRM),
                      HINT = format('Drop it, or make it name %s instead.', v_table)
                             || CASE WHEN coldfront._ordinary_caller() IS NULL THEN ''
                                     ELSE ' The call may succeed for a superuser.' END;
        END;
    END LOOP;
    FOREACH v_statement IN ARRAY v_statements LOOP
        PERFORM coldfront._ddl(v_table, v_statement);
    END LOOP;
END
$$;

-- Rejects the removal of a partition if a foreign key refers to one of its rows.
CREATE OR REPLACE FUNCTION coldfront._refuse_referenced_rows(p_partition regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key   record;
    v_found boolean;
BEGIN
    FOR v_key IN SELECT p.conname, k.conrelid::regclass AS child, coldfront._reference_condition(k) AS condition
                   FROM pg_constraint AS k JOIN pg_constraint AS p ON p.oid = k.conparentid
                  WHERE k.confrelid = p_partition LOOP
        PERFORM coldfront._ddl(v_key.child, format('LOCK %s IN SHARE MODE', v_key.child));
        SELECT * INTO v_found
          FROM coldfront._read_as_owner(ARRAY[p_partition, v_key.child],
                                        format('SELECT EXISTS (SELECT FROM %s AS p JOIN %s AS c ON %s)',
                                               p_partition, v_key.child, v_key.condition)) AS r (found boolean);
        IF v_found THEN
            RAISE EXCEPTION 'coldfront: cannot remove % because foreign key % of % refers to its rows',
                p_partition, quote_ident(v_key.conname), v_key.child
                USING ERRCODE = '23503',
                      HINT = 'Delete the rows that refer to them first, or restore the cold rows of a tiered table.';
        END IF;
    END LOOP;
END
$$;

-- Reverses _split_tiers. The cold partition is dropped, unless a foreign key refers to one of its rows and they could
-- still be brought back.
CREATE OR REPLACE FUNCTION coldfront._join_tiers(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_key    pg_partitioned_table := (SELECT p FROM pg_partitioned_table AS p WHERE partrelid = v_hot);
    v_column name := (SELECT attname FROM pg_attribute WHERE (attrelid, attnum) = (v_hot, v_key.partattrs[0]));
    v_cold   regclass := coldfront._heap_part(v_entry.foreign_table);
    v_review boolean := CASE WHEN EXISTS (SELECT FROM pg_constraint WHERE confrelid = v_cold)
                             THEN coldfront._is_out_of_reach(v_entry) ELSE false END;
    v_links  pg_inherits[];
    v_local  name :=
        (SELECT min(conname) FROM pg_constraint WHERE conrelid = v_hot AND contype = 'x' AND conparentid = 0);
BEGIN
    IF v_local IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot end tiering of % because of the constraint % of %',
            p_table, quote_ident(v_local), v_hot
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    PERFORM coldfront._refuse_referenced_rows(v_cold) WHERE NOT v_review;
    PERFORM coldfront._release_references(v_cold);
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s DETACH PARTITION %s; DROP TABLE %2$s', p_table, v_cold));
    v_links := coldfront._hide_partitions(v_hot);
    PERFORM coldfront._lift_definition(v_hot, p_table);
    PERFORM coldfront._reparent(v_links, p_table);
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s DETACH PARTITION %s; DROP TABLE %2$s', p_table, v_hot));
    PERFORM coldfront._set_partition_key(p_table, v_column, v_key);
    PERFORM coldfront._show_partitions(v_links, p_table);
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.hot_table, v_entry.table_name);
    PERFORM coldfront._review_references(p_table) WHERE v_review;
END
$$;
