-- Giving up cold rows that are out of reach, because their files are lost or belong to another database. Such a table
-- can be neither drained nor untiered, so every refusal names the same call, which keeps all rows that PostgreSQL has
-- and removes no file.

CREATE OR REPLACE FUNCTION coldfront._way_out(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE coldfront._kind(p_entry) WHEN 'read_only' THEN 'SELECT coldfront.release_iceberg_table(%L, %L)'
                                                ELSE 'SELECT coldfront.drop_iceberg_table(%L, %L, false)' END,
                  p_entry.schema_name, p_entry.table_name);
$$;

-- Whether a REST catalog has a relation's table under the name of a dropped table. It then only seems to be lost, as
-- after a recovery to a time before DROP TABLE, and take_over() brings it back.
CREATE OR REPLACE FUNCTION coldfront._was_dropped_by_original(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._lake_is_embedded() OR p_entry.table_uuid IS NULL
                     OR coldfront._kind(p_entry) = 'read_only' THEN false
                ELSE EXISTS (SELECT FROM coldfront._find_lake_table(p_entry.iceberg_table, p_entry.table_uuid)
                              WHERE ref <> p_entry.iceberg_table) END;
$$;

CREATE OR REPLACE FUNCTION coldfront._lost_hint(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._was_dropped_by_original(p_entry)
                THEN format('The catalog keeps it as a dropped table. If this database replaces the one that has '
                            'dropped it, run SELECT coldfront.take_over(%L, %L).',
                            p_entry.schema_name, p_entry.table_name)
                ELSE format('Restore its files, or see coldfront.check() for what can still be saved. To give up its '
                            'cold rows and keep those in PostgreSQL, run %s.', coldfront._way_out(p_entry)) END;
$$;

-- Describes the loss that keeps an Iceberg table from being read and drained, or returns NULL if there is none. Any
-- other file can be given up with coldfront-compactor discard-file. A store that fails or denies access proves no loss.
CREATE OR REPLACE FUNCTION coldfront._loss_of(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := p_entry.iceberg_table;
BEGIN
    IF coldfront._is_lost(v_ref) THEN
        RETURN format('its metadata file %s is missing or damaged',
                      coldfront._own_path(coldfront._metadata_location(v_ref)));
    ELSIF NOT EXISTS (SELECT FROM coldfront._identify(v_ref)) THEN
        -- A relation is bound to its table at commit, so one without a UUID may be new in this transaction.
        RETURN CASE WHEN p_entry.table_uuid IS NOT NULL THEN format('the catalog does not show %s', v_ref) END;
    END IF;
    BEGIN
        RETURN 'its manifest list '
               || (coldfront._upkeep(jsonb_build_object('task', 'lost_manifest_list', 'table', v_ref,
                                                        'metadata', coldfront._metadata_location(v_ref))) #>> '{}')
               || ' is missing or damaged';
    EXCEPTION WHEN io_error OR connection_exception OR insufficient_privilege OR invalid_authorization_specification
                   OR undefined_object OR feature_not_supported THEN
        RETURN NULL;
    END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_lost(p_entry coldfront.tiered_views, p_action text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_loss text := coldfront._loss_of(p_entry);
BEGIN
    IF v_loss IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot % %.% because %',
            p_action, quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name), v_loss
            USING ERRCODE = '58P01', HINT = coldfront._lost_hint(p_entry);
    END IF;
END
$$;

-- Returns true if the Iceberg table of a relation is lost, is not shown by its catalog, or belongs to another database.
CREATE OR REPLACE FUNCTION coldfront._is_out_of_reach(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT coldfront._has_other_owner(p_entry.iceberg_table, token)
                            OR NOT coldfront._owns_files(p_entry.iceberg_table)
                            OR coldfront._loss_of(p_entry) IS NOT NULL
                       FROM coldfront._identify(p_entry.iceberg_table)), true);
$$;

-- Empties the heap part and the delta of a table that is about to be dropped and cannot be drained. The rows go to an
-- ordinary table. Returns why the dropped table cannot be restored, or NULL if there were no changes.
CREATE OR REPLACE FUNCTION coldfront._keep_undrained_rows(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view  regclass := coldfront._view_of(p_entry);
    v_table regclass := coldfront._heap_part(p_entry.foreign_table);
    v_delta regclass := coldfront._delta(p_entry.foreign_table);
    v_class pg_class := (SELECT c FROM pg_class AS c WHERE oid = v_table);
    v_aside text := format('%I.%I', p_entry.schema_name,
                           coldfront._unused_name(p_entry.schema_name, (p_entry.table_name || '_undrained')::name));
    v_copy  text := format('INSERT INTO %s SELECT * FROM ONLY %s', v_aside, v_table);
    v_rows  tid[];
    v_stubs bigint;
BEGIN
    IF v_table IS NULL OR coldfront._has_changes(v_delta) IS NOT TRUE THEN
        RETURN NULL;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- An older snapshot would not copy all rows.
        RAISE EXCEPTION 'coldfront: cannot keep the undrained rows of % at this isolation level', v_view
            USING ERRCODE = '25001', HINT = 'Run the statement in a READ COMMITTED transaction.';
    END IF;
    v_rows := ARRAY(SELECT at FROM coldfront._heap_part_rows(v_table));
    IF v_rows <> '{}' THEN
        PERFORM coldfront._on_heap_part(
            v_table, format('CREATE TABLE %s USING heap AS TABLE ONLY %s WITH NO DATA', v_aside, v_table));
        PERFORM coldfront._ddl(v_table, format('ALTER TABLE %s OWNER TO %s', v_aside, v_class.relowner::regrole));
        PERFORM coldfront._protect_copy(v_view, v_aside::regclass);
        PERFORM coldfront._on_heap_part(v_table, format('SELECT coldfront._as_owner(%s, %L)', v_table::oid, v_copy));
        PERFORM coldfront._remove_heap_part_rows(v_table, v_rows);
        RAISE WARNING 'coldfront: moved % undrained rows of % to %', cardinality(v_rows), v_view, v_aside
            USING HINT = 'Copy the rows that are still wanted, then drop that table.';
    END IF;
    PERFORM coldfront._split_tombstones(v_delta);
    v_stubs := coldfront._as_owner(v_delta, format('DELETE FROM %s WHERE rowid <> 0', v_delta));
    PERFORM coldfront._as_owner(v_delta, format('DELETE FROM %s', v_delta));
    IF v_stubs > 0 THEN
        RAISE WARNING 'coldfront: the Iceberg table of % still has % rows that were updated or deleted', v_view, v_stubs
            USING DETAIL = 'Those changes had not been drained.';
    END IF;
    RETURN 'Its Iceberg table lacks the changes that had not been drained.';
END
$$;

-- Returns the valid foreign keys that refer to a table, or to a table of which it is a partition.
CREATE OR REPLACE FUNCTION coldfront._valid_references(p_table regclass) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT oid FROM pg_constraint
                  WHERE contype = 'f' AND convalidated AND conparentid = 0
                    AND (confrelid = p_table OR confrelid IN (SELECT pg_partition_ancestors(p_table))) ORDER BY oid);
$$;

-- Returns false if each row of a foreign key is known to have its parent.
CREATE OR REPLACE FUNCTION coldfront._may_dangle(p_key pg_constraint) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_query text;
    v_found boolean;
BEGIN
    SELECT format('SELECT EXISTS (SELECT FROM %s %s AS c WHERE %s AND NOT EXISTS (SELECT FROM %s %s AS p WHERE %s))',
                  (SELECT 'ONLY' FROM pg_class WHERE oid = p_key.conrelid AND relkind = 'r'), p_key.conrelid::regclass,
                  format('num_nulls(%s) = 0', string_agg(format('c.%I', b.attname), ', ')),
                  (SELECT 'ONLY' FROM pg_class WHERE oid = p_key.confrelid AND relkind = 'r'),
                  p_key.confrelid::regclass, coldfront._reference_condition(p_key))
      INTO v_query
      FROM pg_attribute AS b
     WHERE b.attrelid = p_key.conrelid AND b.attnum = ANY (p_key.conkey);
    SELECT * INTO v_found
      FROM coldfront._read_as_owner(ARRAY[p_key.conrelid, p_key.confrelid], v_query) AS r (found boolean);
    RETURN v_found;
EXCEPTION WHEN io_error OR data_corrupted THEN
    -- The referencing table, or another partition, has lost its files too.
    RETURN true;
END
$$;

-- Marks the foreign keys as NOT VALID whose rows have lost their parents with the cold tier of a table. The planner
-- and a restore would otherwise rely on them. This needs a superuser.
CREATE OR REPLACE FUNCTION coldfront._review_references(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key pg_constraint;
BEGIN
    FOR v_key IN SELECT * FROM pg_constraint WHERE oid = ANY (coldfront._valid_references(p_table)) LOOP
        PERFORM coldfront._ddl(v_key.conrelid, format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', v_key.conrelid::regclass));
        -- An older snapshot could miss rows that refer to the cold tier.
        IF current_setting('transaction_isolation') <> 'read committed' THEN
            RAISE EXCEPTION 'coldfront: cannot check the foreign keys that refer to % at this isolation level', p_table
                USING ERRCODE = '25001', HINT = 'Run the statement in a READ COMMITTED transaction.';
        ELSIF coldfront._may_dangle(v_key) THEN
            PERFORM coldfront._mark_not_valid(v_key.oid);
        END IF;
    END LOOP;
END
$$;

-- Reports those of the keys that _review_references has marked. They are an error if the rows could be brought back.
CREATE OR REPLACE FUNCTION coldfront._report_references(p_table regclass, p_keys oid[], p_is_out_of_reach boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key record;
BEGIN
    FOR v_key IN SELECT quote_ident(conname) AS name, conrelid::regclass AS child FROM pg_constraint
                  WHERE oid = ANY (p_keys) AND NOT convalidated ORDER BY oid LOOP
        IF NOT p_is_out_of_reach THEN
            RAISE EXCEPTION 'coldfront: cannot drop the cold tier of % because foreign key % of % refers to its rows',
                p_table, v_key.name, v_key.child
                USING ERRCODE = '23503',
                      HINT = 'Delete the rows that refer to them, or drop the foreign key, or restore the cold rows.';
        END IF;
        RAISE WARNING 'coldfront: foreign key % of % is now NOT VALID, because it may refer to cold rows of %',
            v_key.name, v_key.child, p_table
            USING HINT = format('Correct the rows that have lost their parents, and run '
                                'ALTER TABLE %s VALIDATE CONSTRAINT %s.', v_key.child, v_key.name);
    END LOOP;
END
$$;
