-- Dumps that include cold rows, and their restoration. See also src/dump/mod.rs.
--
-- Every dump refers to the original's Iceberg tables, and has the rows of the deltas. On request it also has the cold
-- rows as a query sees them. Those are restored into a new Iceberg table, so the references and the deltas are then
-- discarded. A parallel restore loads the tables in any order: _begin_restore removes what arrived before the cold
-- rows, and the conditions of _prepare_copy reject what arrives after them.

CREATE OR REPLACE FUNCTION coldfront._row_batches(p_foreign_table text) RETURNS SETOF text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_row_batches_wrapper';

-- Returns the partition spec and the sort order of a table, which only its Iceberg metadata has. The function runs as
-- its owner to reach the engine.
CREATE OR REPLACE FUNCTION coldfront._dumped_layout(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object(
               'task', 'layout', 'table', iceberg_table, 'metadata', coldfront._metadata_location(iceberg_table)))
      FROM coldfront.tiered_views WHERE foreign_table = p_foreign_table;
$$;

CREATE OR REPLACE FUNCTION coldfront._note_step(p_ref text, p_step text, p_detail jsonb DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.restore_step
    SELECT p_ref, p_step, k, p_detail
      FROM coldfront._database_key(concat('coldfront_restore:', pg_postmaster_start_time(), pg_backend_pid())) AS k,
           coldfront._share_session_lock(k)
        ON CONFLICT (iceberg_table, step) DO UPDATE SET session_key = excluded.session_key, detail = excluded.detail;
$$;

-- Returns the step that restored the cold rows of a foreign table, or NULL.
CREATE OR REPLACE FUNCTION coldfront._restored_rows(p_foreign regclass) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT detail FROM coldfront.restore_step WHERE step = 'rows' AND (detail ->> 'oid')::oid = p_foreign;
$$;

-- Removes this database's records of an Iceberg table, except for the registry and the embedded catalog.
CREATE OR REPLACE FUNCTION coldfront._forget_lake_table(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.lake_state WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.joint_commit WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.delta_base WHERE iceberg_table = p_ref;
END
$$;

-- Removes a table from the embedded catalog, and returns its metadata file.
CREATE OR REPLACE FUNCTION coldfront._forget_catalog_row(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront_catalog.iceberg_tables USING parse_ident(p_ref) AS n
     WHERE (catalog_name, table_namespace, table_name) = (n[1], n[2], n[3]) RETURNING metadata_location;
$$;

-- Runs when --clean drops a foreign table. The lake is not changed, because the dump may refer to the same files.
CREATE OR REPLACE FUNCTION coldfront._unregister_for_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._lock_relation(p_foreign);
    DELETE FROM coldfront.tiered_views WHERE foreign_table = (SELECT relname FROM pg_class WHERE oid = p_foreign)
    RETURNING * INTO v_entry;
    IF FOUND THEN
        DELETE FROM coldfront.partition_config
         WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
        DELETE FROM coldfront.restore_step WHERE iceberg_table = v_entry.iceberg_table;
        PERFORM coldfront._unguarded(t, format('DROP TABLE %s', t))
           FROM coldfront._base_table(v_entry.foreign_table) AS t
          WHERE t IS NOT NULL;
        PERFORM coldfront._drop_delta(v_entry.foreign_table, true);
        PERFORM coldfront._forget_lake_table(v_entry.iceberg_table);
        PERFORM coldfront._note_step(v_entry.iceberg_table, 'clean',
            jsonb_build_object('metadata_location', coldfront._forget_catalog_row(v_entry.iceberg_table)));
    END IF;
END
$$;

-- Runs when --clean drops a real table after it has asked to drop its foreign table.
CREATE OR REPLACE FUNCTION coldfront._drop_for_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unregister_for_restore(p_foreign);
    PERFORM coldfront._ddl(p_foreign, format('DROP FOREIGN TABLE %s', p_foreign));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_inherited_key(p_partition oid, p_name text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_constraint AS k, pg_class AS c, pg_namespace AS n, coldfront.tiered_views AS v
                    WHERE k.conrelid = p_partition AND k.conname = p_name AND k.conparentid <> 0
                      AND c.oid IN (SELECT relid FROM pg_partition_tree(pg_partition_root(k.conrelid)))
                      AND n.oid = c.relnamespace
                      AND v.schema_name = n.nspname AND c.relname IN (v.table_name, v.hot_table));
$$;

-- A table of another program can have a layout that ColdFront cannot write. Its rows are restored regardless. Any
-- other key would be another action on the table, which the author of a dump must not be able to choose.
CREATE OR REPLACE FUNCTION coldfront._restore_layout(p_foreign regclass, p_layout jsonb) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._write_lake_table(coldfront._ref_of(p_foreign), jsonb_agg(jsonb_build_object(key, value)))
       FROM jsonb_each(p_layout) WHERE key IN ('partition_by', 'sort_by') AND value <> '[]';
EXCEPTION WHEN invalid_parameter_value OR feature_not_supported OR undefined_column THEN
    RAISE WARNING 'coldfront: could not restore the partitioning and sort order of %: %', p_foreign, SQLERRM;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_name_taken(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._free_lake_name(p_ref);
    IF coldfront._lake_is_embedded() THEN
        RETURN coldfront._metadata_location(p_ref) IS NOT NULL;
    END IF;
    RETURN coldfront._lake_uuid(p_ref) IS NOT NULL;
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

-- Drops the column options that describe the files of a foreign table's former Iceberg table.
CREATE OR REPLACE FUNCTION coldfront._drop_file_options(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(p_foreign, format('ALTER FOREIGN TABLE %s ALTER %I OPTIONS (DROP %I)',
                                                   p_foreign, attname, option_name))
       FROM pg_attribute, pg_options_to_table(attfdwoptions)
      WHERE attrelid = p_foreign AND option_name IN ('nested', 'widened', 'misplaced', 'initial_default');
END
$$;

-- Creates an empty Iceberg table for a restored foreign table. It gets another name if the lake has the original.
CREATE OR REPLACE FUNCTION coldfront._create_restored_table(p_foreign regclass, p_layout jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := coldfront._ref_of(p_foreign);
    v_name  text[] := parse_ident(v_ref);
    v_names text[] := ARRAY(SELECT name::text FROM coldfront._columns(p_foreign) ORDER BY "position");
    v_types text[] := ARRAY(SELECT type FROM coldfront._columns(p_foreign) ORDER BY "position");
BEGIN
    PERFORM coldfront._create_namespace(v_name[2]);
    IF coldfront._is_name_taken(v_ref) THEN
        v_name[3] := v_name[3] || '_' || left(gen_random_uuid()::text, 8);
        v_ref := coldfront._table_ref(v_name[2], v_name[3]);
        PERFORM coldfront._unguarded(p_foreign, format('ALTER FOREIGN TABLE %s OPTIONS (SET table_name %L)',
                                                       p_foreign, v_name[3]));
    END IF;
    PERFORM coldfront._drop_file_options(p_foreign);
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._create_lake_table(v_ref, coldfront._table_definition(
        v_names, v_types, '{}', ARRAY(SELECT jsonb_array_elements_text(value) FROM jsonb_each(p_layout))), false);
    RETURN v_ref;
END
$$;

-- Raises an error unless the running restore has created the relation. Without this, replaying a dump in the original
-- database would replace or duplicate its rows.
CREATE OR REPLACE FUNCTION coldfront._refuse_existing_relation(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = coldfront._ref_of(p_foreign);
    IF (FOUND AND NOT coldfront._is_being_restored(v_entry.iceberg_table, 'tiered_views'))
       OR coldfront._restored_rows(p_foreign) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore rows into %, because the table is already in use', p_foreign
            USING ERRCODE = '55000', HINT = 'Restore the dump into an empty database, or use --clean.';
    END IF;
END
$$;

-- Detaches a restored relation from the original's Iceberg table, in the transaction that loads its cold rows.
CREATE OR REPLACE FUNCTION coldfront._begin_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign name := (SELECT relname FROM pg_class WHERE oid = p_foreign);
    v_old     text := coldfront._ref_of(p_foreign);
    v_new     text;
    v_uuid    text;
    v_layout  jsonb;
BEGIN
    PERFORM coldfront._await_relocation();
    LOCK coldfront.restore_step IN ROW EXCLUSIVE MODE;
    PERFORM coldfront._refuse_existing_relation(p_foreign), coldfront._lock_relation(p_foreign);
    IF coldfront._delta(v_foreign) IS NOT NULL THEN
        PERFORM coldfront._ddl(p_foreign, format('TRUNCATE %s', coldfront._delta(v_foreign)));
    END IF;
    PERFORM coldfront._forget_lake_table(v_old);
    PERFORM coldfront._forget_catalog_row(v_old) WHERE coldfront._is_being_restored(v_old, 'iceberg_tables');
    UPDATE coldfront.tiered_views SET table_uuid = NULL, created_at = now() WHERE foreign_table = v_foreign;
    SELECT detail INTO v_layout FROM coldfront.restore_step
     WHERE iceberg_table = v_old AND step = 'layout' AND coldfront._is_being_restored(v_old, step);
    v_new := coldfront._create_restored_table(p_foreign, v_layout);
    PERFORM coldfront._restore_layout(p_foreign, v_layout);
    v_uuid := coldfront._lake_uuid(v_new);
    UPDATE coldfront.tiered_views SET iceberg_table = v_new, table_uuid = v_uuid WHERE foreign_table = v_foreign;
    -- A partial dump may lack the registry, which a decoupled table does not need for anything but its name.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        table_uuid)
    SELECT n.nspname, c.relname, v_new, v_foreign, true, v_uuid
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace,
           pg_foreign_table AS f
     WHERE (c.relkind = 'v' OR coldfront._is_real(c.oid)) AND f.ftrelid = p_foreign
       AND format('relation=%s.%s', n.nspname, c.relname) = ANY (f.ftoptions)
       AND NOT EXISTS (SELECT FROM pg_class AS h
                        WHERE h.relkind = 'p' AND h.relnamespace = n.oid
                          AND (h.relname = coldfront._hot_name(c.relname)
                               OR h.oid IN (SELECT refobjid FROM pg_depend, pg_rewrite AS r
                                             WHERE (classid, objid) = (r.tableoid, r.oid) AND r.ev_class = c.oid)))
     -- The option does not distinguish a."b.c" from another role's "a.b".c, and only the first row is inserted.
     ORDER BY c.relowner = (SELECT relowner FROM pg_class WHERE oid = p_foreign) DESC
        ON CONFLICT DO NOTHING;
    PERFORM coldfront._note_step(v_old, 'rows',
                                 jsonb_build_object('oid', p_foreign::oid, 'iceberg_table', v_new, 'table_uuid', v_uuid,
                                                    'created_at', now(), 'statement', statement_timestamp()));
    -- This makes the rows bypass the delta.
    PERFORM coldfront._changes_are_unseen(v_new);
END
$$;

-- A parallel restore may already have created the table's triggers, which must not fire for restored rows.
CREATE OR REPLACE FUNCTION coldfront._insert_batch(p_foreign regclass, p_batch text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
DECLARE
    v_columns text :=
        (SELECT string_agg(quote_ident(name), ', ') FROM coldfront._columns(p_foreign) WHERE NOT generated);
BEGIN
    PERFORM coldfront._as_owner(p_foreign, format('INSERT INTO %s %s SELECT %s FROM unnest($1::%1$s[])',
                                                  p_foreign, '(' || v_columns || ')', v_columns), p_batch);
END
$$;

-- Consumes a row of coldfront.dumped_rows.
CREATE OR REPLACE FUNCTION coldfront._restore_batch(p_foreign_table name, p_layout jsonb, p_batch text[])
    RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign  regclass := to_regclass(coldfront._cold_name(p_foreign_table));
    v_restored jsonb := coldfront._restored_rows(v_foreign);
BEGIN
    IF v_foreign IS NULL THEN
        RAISE WARNING 'coldfront: skipping the data of %, because its foreign table was not restored', p_foreign_table;
    ELSIF p_batch IS NOT NULL THEN
        IF (v_restored ->> 'statement')::timestamptz IS DISTINCT FROM statement_timestamp() THEN
            PERFORM coldfront._begin_restore(v_foreign);
        END IF;
        PERFORM coldfront._insert_batch(v_foreign, p_batch);
    ELSIF v_restored IS NULL THEN
        PERFORM coldfront._note_step(coldfront._ref_of(v_foreign), 'layout', p_layout);
    ELSE
        PERFORM coldfront._restore_layout(v_foreign, p_layout) FROM coldfront.restore_step
          WHERE detail = v_restored AND coldfront._is_being_restored(iceberg_table, step);
    END IF;
    RETURN false;
END
$$;

-- Puts a table back into use that this database has dropped since the dump.
CREATE OR REPLACE FUNCTION coldfront._restore_dropped_table(p coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
BEGIN
    SELECT * INTO v_kept FROM coldfront.kept_table
     WHERE table_uuid = p.table_uuid AND coldfront._kind(p) <> 'read_only' FOR UPDATE;
    -- A layout announces cold rows, which get a new Iceberg table.
    IF NOT FOUND OR coldfront._is_being_restored(p.iceberg_table, 'layout') THEN
        RETURN;
    ELSIF v_kept.lake IS NULL THEN
        PERFORM coldfront._note_step(p.iceberg_table, 'clean',
                                     jsonb_build_object('metadata_location',
                                                        coldfront._forget_catalog_row(v_kept.stored_as)))
          WHERE v_kept.stored_as <> p.iceberg_table;
    ELSIF coldfront._is_this_database(v_kept.dropped_by) THEN
        PERFORM coldfront._reinstate_lake_table(p.schema_name, p.table_name);
    END IF;
    PERFORM coldfront._forget_kept_table(p.table_uuid);
EXCEPTION WHEN OTHERS THEN
    -- An error would keep all other tables out of the registry too.
    RAISE WARNING 'coldfront: could not restore the dropped Iceberg table %: %', p.iceberg_table, SQLERRM
        USING HINT = format('Run SELECT coldfront.take_over(%L, %L).', p.schema_name, p.table_name);
END
$$;

-- Consumes a dumped row of the registry, and adjusts it if the cold rows came first.
CREATE OR REPLACE FUNCTION coldfront._restores_entry(p coldfront.tiered_views) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_restored jsonb := coldfront._restored_rows((coldfront._table(p)).foreign_table);
    v_other    coldfront.tiered_views;
BEGIN
    SELECT * INTO v_other FROM coldfront.tiered_views
     WHERE foreign_table = p.foreign_table OR iceberg_table = p.iceberg_table
        OR (schema_name, table_name) = (p.schema_name, p.table_name);
    IF FOUND AND NOT coldfront._is_being_restored(p.iceberg_table, 'rows') THEN
        RAISE WARNING 'coldfront: %.% is not restored, because it conflicts with the existing table %.%',
            p.schema_name, p.table_name, v_other.schema_name, v_other.table_name;
        -- The dump's setval() would make the delta repeat its row numbers.
        PERFORM coldfront._unguarded(d, format('ALTER SEQUENCE %s RENAME TO %I',
                                               pg_get_serial_sequence(d::text, 'rowid'), 'rowid_' || gen_random_uuid()))
           FROM coldfront._delta(v_other.foreign_table) AS d
          WHERE d IS NOT NULL;
        RETURN false;
    END IF;
    PERFORM coldfront._note_step(p.iceberg_table, 'tiered_views');
    IF v_restored IS NOT NULL THEN
        INSERT INTO coldfront.tiered_views SELECT * FROM jsonb_populate_record(p, v_restored)
            ON CONFLICT (foreign_table) DO UPDATE
           SET (hot_table, is_iceberg_only, is_writable) = (p.hot_table, p.is_iceberg_only, p.is_writable),
               trusts_generated_columns = p.trusts_generated_columns;
    ELSE
        INSERT INTO coldfront.tiered_views SELECT p.*;
        PERFORM coldfront._restore_dropped_table(p);
    END IF;
    RETURN false;
END
$$;

-- Decides whether COPY stores a dumped row that describes the original's Iceberg table. Existing rows are kept.
CREATE OR REPLACE FUNCTION coldfront._restores_reference(p_table name, p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_exists boolean;
BEGIN
    IF p_table = 'iceberg_tables' THEN
        v_exists := EXISTS (SELECT FROM coldfront_catalog.iceberg_tables, parse_ident(p_ref) AS n
                             WHERE (catalog_name, table_namespace, table_name) = (n[1], n[2], n[3]))
                    -- The table was undropped after the dump.
                    OR EXISTS (SELECT FROM coldfront.tiered_views
                                WHERE coldfront._dropped_name(iceberg_table, table_uuid) = p_ref
                                  AND iceberg_table <> p_ref);
    ELSE
        EXECUTE format('SELECT EXISTS (SELECT FROM coldfront.%I WHERE iceberg_table = $1)', p_table)
           INTO v_exists USING p_ref;
    END IF;
    IF v_exists OR EXISTS (SELECT FROM coldfront.restore_step JOIN pg_foreign_table ON ftrelid = (detail ->> 'oid')::oid
                            WHERE iceberg_table = p_ref AND step = 'rows') THEN
        RETURN false;
    END IF;
    PERFORM coldfront._note_step(p_ref, p_table);
    RETURN true;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._restores_namespace(p coldfront_catalog.iceberg_namespace_properties)
    RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront_catalog.iceberg_namespace_properties SELECT p.* ON CONFLICT DO NOTHING;
    SELECT false;
$$;

CREATE OR REPLACE FUNCTION coldfront._restores_dropped_table(p_uuid text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT EXISTS (SELECT FROM coldfront.kept_table WHERE table_uuid = p_uuid)
       AND NOT EXISTS (SELECT FROM coldfront.tiered_views AS v
                        WHERE table_uuid = p_uuid AND coldfront._kind(v) <> 'read_only');
END
$$;

-- Runs before a restore copies rows into one of the extension's tables, and returns a WHERE condition for the COPY.
CREATE OR REPLACE FUNCTION coldfront._prepare_copy(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name    name := (SELECT relname FROM pg_class WHERE oid = p_table);
    v_foreign regclass := to_regclass(coldfront._cold_name(v_name));
BEGIN
    -- A rollup can be refreshed while the restore is still running.
    PERFORM coldfront._invalidate_rollups(NULL);
    IF p_table = v_foreign THEN
        PERFORM coldfront._begin_restore(v_foreign);
        RETURN NULL;
    ELSIF p_table = coldfront._base_table(v_name) THEN
        RETURN CASE WHEN coldfront._restored_rows(v_foreign) IS NULL
                    THEN format('coldfront._refuse_existing_relation(%L) IS NOT NULL', v_foreign) END;
    ELSIF p_table = coldfront._delta(v_name) THEN
        -- This waits for a concurrent _begin_restore, which truncates the delta.
        PERFORM coldfront._ddl(p_table, format('LOCK %s IN ROW EXCLUSIVE MODE', p_table));
        IF coldfront._restored_rows(v_foreign) IS NOT NULL THEN
            RETURN 'false';
        ELSIF pg_sequence_last_value(pg_get_serial_sequence(p_table::text, 'rowid')) IS NOT NULL THEN
            PERFORM coldfront._refuse_existing_relation(v_foreign);
        END IF;
        RETURN NULL;
    END IF;
    -- Calls of _begin_restore can overlap each other, but not the loading of these tables.
    LOCK coldfront.restore_step IN SHARE ROW EXCLUSIVE MODE;
    RETURN CASE
        WHEN v_name = 'dumped_rows' THEN 'coldfront._restore_batch(foreign_table, layout, batch)'
        WHEN v_name = 'tiered_views' THEN 'coldfront._restores_entry(ROW(tiered_views.*))'
        WHEN v_name = 'iceberg_namespace_properties'
            THEN 'coldfront._restores_namespace(ROW(iceberg_namespace_properties.*))'
        WHEN v_name = 'kept_table' THEN 'coldfront._restores_dropped_table(table_uuid)'
        WHEN v_name = 'iceberg_tables'
            THEN $c$catalog_name <> 'ice'
                    OR coldfront._restores_reference('iceberg_tables',
                                                     coldfront._table_ref(table_namespace, table_name))$c$
        WHEN v_name IN ('lake_token', 'joint_commit', 'lake_state')
            THEN format('coldfront._restores_reference(%L, iceberg_table)', v_name) END;
END
$$;
