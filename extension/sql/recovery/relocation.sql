-- Gives the tables of a default warehouse their new paths after the data directory or the warehouse has moved.

CREATE OR REPLACE FUNCTION coldfront._complete_file(p_name text, p_offset bigint, p_content bytea) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_complete_file_wrapper';

-- Writes the files that a restored backup of release 0.4.0 or earlier lacks.
CREATE OR REPLACE FUNCTION coldfront._settle_backup_files() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_server text := coldfront._server_id();
BEGIN
    PERFORM coldfront._complete_file(name, start_byte, content)
       FROM (SELECT * FROM coldfront.backup_file WHERE saved_on <> v_server ORDER BY name, end_byte FOR UPDATE) AS part;
    DELETE FROM coldfront.backup_file;
END
$$;

-- The delta of the relation that a row of the embedded catalog belongs to.
CREATE OR REPLACE FUNCTION coldfront._delta_of_entry(p coldfront_catalog.iceberg_tables) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._delta(foreign_table) FROM coldfront.tiered_views
     WHERE p.catalog_name = 'ice' AND iceberg_table = coldfront._table_ref(p.table_namespace, p.table_name);
$$;

-- Tables of a default warehouse that is not the current one, or that has the layout of release 0.2.0. Tables of other
-- clients are renamed with the latter; p_checks_files finds them too, at the cost of a system call for each table.
CREATE OR REPLACE FUNCTION coldfront._misplaced_tables(p_checks_files boolean)
    RETURNS SETOF coldfront_catalog.iceberg_tables
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.*
      FROM coldfront._embedded_warehouse() AS w, coldfront_catalog.iceberg_tables AS t,
           regexp_replace(t.metadata_location, '^file:/+', '/') AS path
     WHERE starts_with(w, '/') AND path LIKE '/%/coldfront/warehouse/%' AND t.iceberg_type IS DISTINCT FROM 'VIEW'
       AND CASE WHEN NOT starts_with(path, w || '/') THEN true
                WHEN w <> (SELECT coldfront._default_warehouse()) THEN false
                WHEN path ~ '-[0-9a-f]{32}/metadata/[^/]+$' THEN (SELECT coldfront._warehouse_is_in_data_directory())
                ELSE p_checks_files AND pg_stat_file(path, true) IS NULL END;
$$;

-- Whether even readers have to wait for the upkeep worker, because it has yet to write or to rename files.
CREATE OR REPLACE FUNCTION coldfront._lacks_files() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.backup_file WHERE saved_on <> (SELECT coldfront._server_id()))
        OR EXISTS (SELECT FROM coldfront._misplaced_tables(false)
                    WHERE metadata_location ~ '-[0-9a-f]{32}/metadata/[^/]+$');
$$;

CREATE OR REPLACE FUNCTION coldfront._needs_relocation() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._misplaced_tables(false));
$$;

-- Points a table at a relocated copy of p_metadata, and changes the file names in its delta in the same transaction. No
-- write lock is needed, because no statement can change the table's rows before this transaction commits.
CREATE OR REPLACE FUNCTION coldfront._relocate(p coldfront_catalog.iceberg_tables, p_metadata text,
                                               p_from text DEFAULT NULL, p_allow_missing boolean DEFAULT true)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta regclass := coldfront._delta_of_entry(p);
    v_files text[] := '{}';
    v_new   jsonb;
BEGIN
    PERFORM FROM coldfront_catalog.iceberg_tables
      WHERE (catalog_name, table_namespace, table_name, metadata_location)
            = (p.catalog_name, p.table_namespace, p.table_name, p.metadata_location)
        FOR UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database AND d.datname = current_database()
                WHERE l.relation = v_delta AND l.pid IS NULL AND l.mode = 'RowExclusiveLock') THEN
        RAISE EXCEPTION 'coldfront: cannot relocate table %.% while a prepared transaction has changed its rows',
            p.table_namespace, p.table_name
            USING ERRCODE = '55006', HINT = 'Commit or roll back the prepared transaction, and reconnect.';
    ELSIF v_delta IS NOT NULL THEN
        v_files := coldfront._value_as_owner(
            v_delta, format('SELECT ARRAY(SELECT DISTINCT filename FROM %s WHERE filename IS NOT NULL)', v_delta));
    END IF;
    v_new := coldfront._upkeep(
        jsonb_build_object('task', 'relocate', 'metadata', p_metadata, 'files', v_files, 'from', p_from));
    IF v_new -> 'lost_history' <> '[]' AND p_allow_missing THEN
        RAISE WARNING 'coldfront: table %.% loses the snapshots in history file %',
            p.table_namespace, p.table_name, v_new #>> '{lost_history,0}';
    ELSIF v_new -> 'lost_history' <> '[]' THEN
        RAISE EXCEPTION 'history file % is missing or damaged', v_new #>> '{lost_history,0}' USING ERRCODE = '58030';
    END IF;
    IF v_new ->> 'metadata' <> p_metadata AND v_files <> '{}' THEN
        -- The owner can add constraints to the delta.
        PERFORM coldfront._as_owner(v_delta, format(
            'UPDATE %s SET filename = %2$L::jsonb ->> filename WHERE filename <> %2$L::jsonb ->> filename',
            v_delta, v_new -> 'files'));
    END IF;
    UPDATE coldfront_catalog.iceberg_tables
       SET metadata_location = v_new ->> 'metadata', previous_metadata_location = NULL
     WHERE (catalog_name, table_namespace, table_name) = (p.catalog_name, p.table_namespace, p.table_name);
    PERFORM coldfront._note_move(p_from, v_new ->> 'metadata', v_new -> 'lost_history' = '[]')
      WHERE p_from IS NOT NULL OR p.metadata_location LIKE '%/coldfront/warehouse/%'
                                  AND NOT coldfront._is_in_warehouse(p.metadata_location,
                                                                     coldfront._embedded_warehouse());
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_0_2_layout() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._embedded_warehouse() = coldfront._default_warehouse()
       AND coldfront._warehouse_is_in_data_directory()
       AND EXISTS (SELECT
                     FROM pg_ls_dir('coldfront/warehouse', true, false) AS n, concat('coldfront/warehouse/', n) AS d,
                          pg_ls_dir(CASE WHEN (pg_stat_file(d, true)).isdir THEN d END, true, false) AS t
                    WHERE t ~ '-[0-9a-f]{32}$');
$$;

-- A table that cannot be relocated does not affect the others.
-- coldfront.check() reports it, and the next session tries again.
CREATE OR REPLACE FUNCTION coldfront._relocate_tables() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table coldfront_catalog.iceberg_tables;
BEGIN
    -- Sessions wait here for a relocation that is in progress, however long it takes.
    PERFORM coldfront._lock_relocation();
    IF coldfront._has_0_2_layout() THEN
        PERFORM coldfront._upkeep('{"task": "shorten_names"}');
    END IF;
    FOR v_table IN SELECT * FROM coldfront._misplaced_tables(true) LOOP
        BEGIN
            PERFORM coldfront._relocate(v_table, v_table.metadata_location);
        EXCEPTION WHEN io_error OR object_in_use OR lock_not_available THEN
            RAISE WARNING 'coldfront: could not relocate table %.%: %',
                v_table.table_namespace, v_table.table_name, SQLERRM
                USING HINT = 'See coldfront.check().';
        END;
    END LOOP;
    PERFORM coldfront._end_move();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._lock_relocation() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_relocation'));
$$;

-- The statements that the background worker has to run, each in its own transaction (src/worker/upkeep.rs).
CREATE OR REPLACE FUNCTION coldfront._upkeep_tasks(p_relocates boolean) RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT coldfront.%I()', task)
      FROM (VALUES ('_record_identity', coldfront._recorded_identity() <> coldfront._current_identity()),
                   ('_start_mesh_repair',
                    coldfront._mesh_needs_repair() OR (p_relocates AND EXISTS (SELECT FROM coldfront.mesh_servers))),
                   ('_settle_backup_files', EXISTS (SELECT FROM coldfront.backup_file)),
                   ('_relocate_tables',
                    p_relocates
                    AND (EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout())),
                   ('_mark_inherited_tables', coldfront._may_confirm_succession()),
                   ('_confirm_empty_database',
                    coldfront._doubt_of_origin() IS NOT NULL AND NOT coldfront._owns_any_table()
                    AND NOT EXISTS (SELECT FROM coldfront.publish_location)),
                   -- The launcher forgets a database while that allows no connections.
                   ('_wake_publisher', EXISTS (SELECT FROM coldfront._due_locations())),
                   ('_finish_retirements', EXISTS (SELECT FROM coldfront._retired_entries())),
                   ('_purge_expired_tables',
                    EXISTS (SELECT FROM coldfront._expired_tables()) AND coldfront._doubt_of_origin() IS NULL),
                   ('_finish_drops', EXISTS (SELECT FROM coldfront.pending_drop WHERE lake = coldfront._lake_key())))
           AS t (task, is_due)
     WHERE is_due
    UNION ALL
    SELECT format('SELECT coldfront._return_unused_space(%L)', t) FROM coldfront._tables_with_unused_space() AS t
     WHERE current_setting('coldfront.auto_maintenance')::boolean;
$$;
