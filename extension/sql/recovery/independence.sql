-- Gives a copy of a database Iceberg tables of its own. The rows are read as a query sees them and written to a new
-- table, so the original's table is only read, and the result does not depend on any of its files.

-- Lets the current transaction read another warehouse. It must come before the first request to the engine.
CREATE OR REPLACE FUNCTION coldfront._read_original(p_warehouse text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_read_original_wrapper';

-- Writes the rows of a relation's foreign table to a new Iceberg table, and returns the name of that table.
CREATE OR REPLACE FUNCTION coldfront._copy_lake_table(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    v_source     regclass := coldfront._foreign_table(p_entry.foreign_table);
    v_old        text[] := parse_ident(p_entry.iceberg_table);
    v_suffix     text := left(gen_random_uuid()::text, 8);
    v_name       name := 'copy_' || v_suffix;
    v_layout     jsonb := coldfront._dumped_layout(p_entry.foreign_table);
    v_properties jsonb := coldfront._describe_lake_table(p_entry.iceberg_table) -> 'properties';
    v_ref        text := coldfront._table_ref(v_old[2], v_old[3] || '_' || v_suffix);
    v_target     regclass;
BEGIN
    -- The source is still in use, so the rows go through a second foreign table.
    PERFORM coldfront._create_foreign_table(
                v_name, string_agg(format('%I %s', name, coldfront._declared_type(v_source, name)), ', '
                                   ORDER BY "position"), v_ref, p_entry.schema_name || '.' || p_entry.table_name)
       FROM coldfront._columns(v_source);
    v_target := coldfront._foreign_table(v_name);
    v_ref := coldfront._create_restored_table(v_target, v_layout);
    PERFORM coldfront._restore_layout(v_target, v_layout);
    v_properties := coldfront._portable_properties(v_properties)
                    || jsonb_strip_nulls(jsonb_build_object('coldfront.cutoff', v_properties -> 'coldfront.cutoff'));
    PERFORM coldfront._lake_action(v_ref, 'set_properties', v_properties) WHERE v_properties <> '{}';
    -- This lets the foreign table take rows although it is not registered.
    PERFORM coldfront._changes_are_unseen(v_ref);
    -- Rows beyond the cutoff are those of an unfinished archive pass.
    PERFORM coldfront._as_owner(v_source, format(
        'INSERT INTO %s SELECT * FROM %s WHERE %s', v_target, v_source,
        CASE coldfront._kind(p_entry) WHEN 'by_partitions' THEN coldfront._is_cold_row(coldfront._view_of(p_entry))
                                      ELSE 'true' END));
    PERFORM coldfront._unguarded(v_source, format('DROP FOREIGN TABLE %s', v_target));
    RETURN v_ref;
END
$$;

-- Points a relation at the result of _copy_lake_table, which has its undrained changes too.
CREATE OR REPLACE FUNCTION coldfront._switch_lake_table(p_entry coldfront.tiered_views, p_new text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_old     text := p_entry.iceberg_table;
    v_foreign regclass := coldfront._foreign_table(p_entry.foreign_table);
    v_table   regclass := coldfront._heap_part(p_entry.foreign_table);
    v_delta   regclass := coldfront._delta(p_entry.foreign_table);
BEGIN
    IF v_table IS NOT NULL AND coldfront._kind(p_entry) <> 'by_rows' THEN
        PERFORM coldfront._remove_heap_part_rows(v_table, ARRAY(SELECT at FROM coldfront._heap_part_rows(v_table)));
    END IF;
    IF v_delta IS NOT NULL THEN
        PERFORM coldfront._as_owner(v_delta, format('DELETE FROM %s', v_delta));
    END IF;
    PERFORM coldfront._forget_drains(v_old), coldfront._forget_lake_table(v_old), coldfront._note_original(v_old);
    PERFORM coldfront._forget_catalog_row(v_old) WHERE coldfront._lake_is_embedded();
    DELETE FROM coldfront.damaged_file WHERE iceberg_table = v_old;
    DELETE FROM coldfront.newer_metadata WHERE iceberg_table = v_old;
    PERFORM coldfront._unguarded(v_foreign, format('ALTER FOREIGN TABLE %s OPTIONS (SET table_name %L)',
                                                   v_foreign, (parse_ident(p_new))[3]));
    PERFORM coldfront._drop_file_options(v_foreign);
    UPDATE coldfront.tiered_views
       SET iceberg_table = p_new, table_uuid = coldfront._lake_uuid(p_new), created_at = now(), vec_columns = '{}'
     WHERE iceberg_table = v_old;
    UPDATE coldfront.vector_config SET generation = 0
     WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name);
    -- An older snapshot would see the removed rows of the heap part twice, or the new table without rows.
    PERFORM coldfront._note_cutover(p_new, pg_current_xact_id()::xid::text::bigint);
    PERFORM coldfront._invalidate_rollups(p_new), coldfront._forget_plans(v_foreign), coldfront._forget_plans(v_table);
END
$$;

-- Searches without the index are exact, so a failure must not keep a table from becoming independent.
CREATE OR REPLACE FUNCTION coldfront._train_copied_index(p_entry coldfront.tiered_views, p_column text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_sample integer := (SELECT greatest(nlist, 20000) FROM coldfront.vector_config
                          WHERE (schema_name, table_name, column_name)
                                = (p_entry.schema_name, p_entry.table_name, p_column));
BEGIN
    CALL coldfront.vector_train(p_entry.schema_name, p_entry.table_name, p_column, p_sample => v_sample);
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not train the vector index on column "%" of %: %',
        p_column, coldfront._view_of(p_entry), SQLERRM
        USING HINT = format('Searches are exact until you run CALL coldfront.vector_train(%L, %L, %L).',
                            p_entry.schema_name, p_entry.table_name, p_column);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._make_independent(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   regclass := coldfront._view_of(p_entry);
    v_new    text;
    v_hint   text;
BEGIN
    IF coldfront._bakery_armed() THEN
        RAISE EXCEPTION 'coldfront: cannot give % its own Iceberg table while this database is in a mesh', v_view
            USING ERRCODE = '55000',
                  HINT = 'Run SELECT coldfront.mesh_leave() first. In a copy, that does not affect the member.';
    END IF;
    PERFORM coldfront._refuse_lost(p_entry, 'copy');
    PERFORM coldfront._require_space(NULL, format('copying the cold rows of %s', v_view), 0, bytes, 0, false)
       FROM coldfront._ask_cold_size(p_entry, '10 seconds') WHERE bytes > 0;
    PERFORM coldfront._require_converted(p_entry);
    PERFORM coldfront._lock_relation(coldfront._heap_part(p_entry.foreign_table)),
            coldfront._lock_relation(coldfront._foreign_table(p_entry.foreign_table));
    PERFORM coldfront._invalidate_attempts(p_entry.schema_name, p_entry.table_name);
    BEGIN
        v_new := coldfront._copy_lake_table(p_entry);
    EXCEPTION WHEN insufficient_privilege THEN
        GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
        RAISE EXCEPTION '%', SQLERRM USING ERRCODE = '42501', HINT = concat_ws(
            ' ', nullif(v_hint, ''),
            CASE WHEN coldfront._lake_is_embedded()
                 THEN 'If this database may only read its original''s warehouse, set coldfront.warehouse to another '
                      'one and repeat the call.' END);
    END;
    PERFORM coldfront._return_owner_mark(iceberg_table, noted_by)
       FROM coldfront.lake_token WHERE iceberg_table = p_entry.iceberg_table;
    PERFORM coldfront._note_template(), coldfront._switch_lake_table(p_entry, v_new);
    PERFORM coldfront._train_copied_index(p_entry, c) FROM unnest(p_entry.vec_columns) AS c;
    PERFORM coldfront._release_floor();
    RAISE NOTICE 'coldfront: % now has its own Iceberg table %', v_view, v_new;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._warn_of_copied_server() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE WARNING 'coldfront: from now on, all databases of this server count as copies'
        USING HINT = 'Call coldfront.make_independent() in the others too. If this server is the original, '
                     'call coldfront.take_over() in them instead.';
END
$$;

-- Keeps all databases of a promoted or upgraded server from taking the place of its predecessors. A rollback does not
-- undo that. In a template copy, the caller speaks only of that database.
CREATE OR REPLACE FUNCTION coldfront._end_succession() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- This database may have seen its original running when another one has not.
    v_is_copied boolean := EXISTS (SELECT FROM coldfront.lake_token JOIN coldfront.tiered_views USING (iceberg_table)
                                    WHERE split_part(noted_by, '/', 2) = coldfront._database_oid()::text
                                      AND NOT coldfront._is_this_database(noted_by));
BEGIN
    IF (v_is_copied OR EXISTS (SELECT FROM coldfront._open_predecessors() WHERE is_replaced))
       AND NOT coldfront._bakery_armed() AND coldfront._template_database() IS NULL
       AND NOT coldfront._has_locations(p_only_of_template => true)
       AND NOT EXISTS (SELECT FROM coldfront.offload_bucket AS b WHERE coldfront._listing_neighbor(b) IS NOT NULL) THEN
        PERFORM coldfront._declare_copy(coldfront._server_id()), coldfront._warn_of_copied_server();
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.make_independent(p_schema text DEFAULT NULL, p_table text DEFAULT NULL)
    RETURNS integer
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry        coldfront.tiered_views;
    v_owner        text := coldfront._owner_id();
    v_server       text := coldfront._server_id();
    v_marks        jsonb;
    v_is_elsewhere boolean;
    v_was_owner    boolean;
    v_publishes    boolean := coldfront._has_locations(p_only_of_template => false);
    v_count        integer := 0;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._await_relocation();
    IF (p_schema IS NULL) <> (p_table IS NULL) THEN
        RAISE EXCEPTION 'coldfront: p_schema and p_table must be given together'
            USING ERRCODE = '22023',
                  HINT = 'Omit both to make all tables independent, or cast the name of one table to regclass.';
    ELSIF current_setting('transaction_read_only')::boolean THEN
        RAISE EXCEPTION 'coldfront: cannot make tables independent in a read-only transaction' USING ERRCODE = '25006';
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        -- An older snapshot would not copy all rows.
        RAISE EXCEPTION 'coldfront: cannot make tables independent at this isolation level'
            USING ERRCODE = '25001', HINT = 'Run the statement in a READ COMMITTED transaction.';
    END IF;
    PERFORM coldfront._registered(p_schema, p_table) WHERE p_table IS NOT NULL;
    PERFORM coldfront._read_original(warehouse)
       FROM (SELECT DISTINCT coldfront._other_warehouse(iceberg_table) FROM coldfront.tiered_views
              WHERE p_table IS NULL OR (schema_name, table_name) = (p_schema, p_table)) AS other (warehouse);
    v_is_elsewhere := EXISTS (SELECT FROM coldfront.tiered_views
                               WHERE coldfront._other_warehouse(iceberg_table) IS NOT NULL);
    v_was_owner := coldfront._owns_any_table();
    -- The call would declare the whole server a clone, although the caller may speak only of this database.
    IF p_table IS NULL AND v_was_owner AND coldfront._has_moved() AND coldfront._template_database() IS NOT NULL
       AND (coldfront._lake_is_shared() OR v_publishes OR EXISTS (SELECT FROM coldfront.offload_bucket)) THEN
        RAISE EXCEPTION 'coldfront: cannot make this template copy independent yet, because %',
            coldfront._why_maybe_copy()
            USING ERRCODE = '55000',
                  HINT = format('If this server is a clone, make the call in database %I first. If that has no '
                                'Iceberg tables, run "UPDATE coldfront.server_identity SET template = NULL" here as '
                                'a superuser instead. Only if this server replaces the other one, first run '
                                'SELECT coldfront.take_over() here.',
                                coldfront._template_database());
    END IF;
    -- On a server that has moved, the new tables could not be written otherwise.
    PERFORM coldfront._confirm_empty_database() WHERE coldfront._defers_to_original() AND NOT v_publishes;
    -- The caller has decided that a failover or pg_upgrade was only a rehearsal.
    PERFORM coldfront._end_succession() WHERE p_table IS NULL;
    PERFORM coldfront._return_unused_tables(), coldfront._disinherit()
      WHERE p_table IS NULL AND (coldfront._lake_is_shared() OR v_is_elsewhere) AND NOT coldfront._bakery_armed();
    PERFORM coldfront._renounce_inheritance(v_server) WHERE p_table IS NULL;
    -- Any earlier, the inherited locations would have looked like this server's own.
    PERFORM coldfront._confirm_empty_database() WHERE p_table IS NULL AND v_publishes AND NOT v_was_owner;
    -- If two servers both take themselves for the original, the caller has decided that this one is the copy. A
    -- rollback does not undo that, so a call for one table, or one that a mesh will refuse, does not decide it.
    IF p_table IS NULL AND coldfront._lake_is_shared() AND v_was_owner AND NOT coldfront._bakery_armed() THEN
        PERFORM coldfront._lock_marks();
        v_marks := CASE WHEN coldfront._uses_marks() THEN coldfront._compare_marks(v_owner) ELSE '{}' END;
        IF v_marks IS NOT NULL AND (coldfront._rivals(v_marks) <> '{}' OR coldfront._has_moved()) THEN
            PERFORM coldfront._yield(v_owner, v_marks, coldfront._uses_marks()), coldfront._warn_of_copied_server();
            PERFORM coldfront._renounce_inheritance(v_server);
        END IF;
    END IF;
    -- A read-only relation follows a REST catalog, and harms nobody there.
    FOR v_entry IN SELECT * FROM coldfront.tiered_views AS v
                    WHERE CASE WHEN p_table IS NOT NULL THEN (schema_name, table_name) = (p_schema, p_table)
                               ELSE coldfront._kind(v) <> 'read_only' OR coldfront._lake_is_embedded() END
                    ORDER BY schema_name, table_name LOOP
        CONTINUE WHEN coldfront._is_own_table(v_entry);
        PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
        -- A concurrent call may have come first.
        SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = v_entry.iceberg_table;
        CONTINUE WHEN NOT FOUND;
        PERFORM coldfront._make_independent(v_entry);
        v_count := v_count + 1;
    END LOOP;
    RETURN v_count;
END
$$;
COMMENT ON FUNCTION coldfront.make_independent(text, text) IS
    'Gives a copy of a database its own Iceberg tables and files, for one table or for all, and returns the number '
    'of copied tables';

-- A table that the catalog does not show counts as this database's own if that has recorded it so.
CREATE OR REPLACE FUNCTION coldfront._is_own_table(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._other_warehouse(p_entry.iceberg_table) IS NOT NULL THEN false
                WHEN coldfront._is_inherited(p_entry.iceberg_table) THEN false
                WHEN NOT coldfront._owns_files(p_entry.iceberg_table) THEN false
                -- Another database may archive to the table of a read-only relation.
                WHEN coldfront._kind(p_entry) = 'read_only' THEN true
                ELSE NOT EXISTS (SELECT FROM coldfront._identify(p_entry.iceberg_table)
                                  WHERE coldfront._has_other_owner(p_entry.iceberg_table, token)) END;
$$;
