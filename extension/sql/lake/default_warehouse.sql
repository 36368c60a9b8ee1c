-- Keeps the default warehouse, which is inside the data directory, usable in base backups and after a move.

CREATE OR REPLACE FUNCTION coldfront._default_warehouse() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT current_setting('data_directory') || '/coldfront/warehouse';
$$;

CREATE OR REPLACE FUNCTION coldfront._complete_file(p_name text, p_offset bigint, p_content bytea) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_complete_file_wrapper';

-- When the oldest running base backup started. The second connection of pg_basebackup streams WAL for a little longer.
CREATE OR REPLACE FUNCTION coldfront._base_backup_start() RETURNS timestamptz
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN (SELECT min(a.backend_start) FROM pg_stat_get_wal_senders() AS w, pg_stat_get_activity(w.pid) AS a
             WHERE w.state = 'backup' OR a.application_name = 'pg_basebackup');
END
$$;

CREATE OR REPLACE FUNCTION coldfront._save_for_backup(p_directory text, p_since timestamptz) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c_part_bytes constant bigint := 8 * 1024 * 1024;
    v_part       record;
BEGIN
    FOR v_part IN SELECT n.name, b AS start_byte, least(b + c_part_bytes, s.size) AS end_byte
                    FROM unnest(ARRAY[p_directory, p_directory || '/data']) AS d,
                         pg_ls_dir('coldfront/warehouse/' || d, true, false) AS f,
                         concat(d, '/', f) AS n (name), pg_stat_file('coldfront/warehouse/' || n.name, true) AS s,
                         generate_series(0, s.size - 1, c_part_bytes) AS b
                   -- File times are reported in whole seconds.
                   WHERE NOT s.isdir AND s.change >= p_since - interval '2 seconds' LOOP
        CONTINUE WHEN EXISTS (SELECT FROM coldfront.backup_file
                               WHERE name = v_part.name AND end_byte = v_part.end_byte FOR KEY SHARE);
        INSERT INTO coldfront.backup_file (name, start_byte, end_byte, content)
        SELECT v_part.name, v_part.start_byte, v_part.end_byte, c
          FROM pg_read_binary_file('coldfront/warehouse/' || v_part.name, v_part.start_byte,
                                   v_part.end_byte - v_part.start_byte, true) AS c
         WHERE c IS NOT NULL
            ON CONFLICT DO NOTHING;
    END LOOP;
END
$$;

-- Writes the files that a restored backup lacks, and discards the rows that no backup needs.
CREATE OR REPLACE FUNCTION coldfront._settle_backup_files() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_server text := coldfront._server_id();
BEGIN
    PERFORM coldfront._complete_file(name, start_byte, content)
       FROM (SELECT * FROM coldfront.backup_file WHERE saved_on <> v_server ORDER BY name, end_byte FOR UPDATE) AS part;
    DELETE FROM coldfront.backup_file WHERE (SELECT coldfront._base_backup_start()) IS NULL;
END
$$;

-- The delta of the relation that a row of the embedded catalog belongs to.
CREATE OR REPLACE FUNCTION coldfront._delta_of_entry(p coldfront_catalog.iceberg_tables) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._delta(foreign_table) FROM coldfront.tiered_views
     WHERE p.catalog_name = 'ice' AND iceberg_table = coldfront._table_ref(p.table_namespace, p.table_name);
$$;

-- Follows each commit to a table with the short layout (common/lake/src/embedded/layout.rs), whichever client makes it.
-- The function runs as its owner to read files. The pattern confines it to one directory of the warehouse, and the
-- caller sees none of the content.
CREATE OR REPLACE FUNCTION coldfront._follow_catalog_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_parts text[] := regexp_match(NEW.metadata_location, '^(/.*)/([0-9a-z]{8})/[^/]+$');
BEGIN
    IF v_parts[1] = coldfront._default_warehouse() THEN
        PERFORM coldfront._save_for_backup(v_parts[2], coldfront._base_backup_start());
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_change AFTER INSERT OR UPDATE ON coldfront_catalog.iceberg_tables
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_catalog_change();
ALTER TABLE coldfront_catalog.iceberg_tables ENABLE ALWAYS TRIGGER follow_change;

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

CREATE OR REPLACE FUNCTION coldfront._needs_relocation() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._misplaced_tables(false))
        OR EXISTS (SELECT FROM coldfront.backup_file WHERE saved_on <> (SELECT coldfront._server_id()));
$$;

-- Points a table at a relocated copy of p_metadata, and changes the file names in its delta in the same transaction. No
-- write lock is needed, because no statement can read the table's files before this transaction commits.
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
        EXECUTE format('SELECT ARRAY(SELECT DISTINCT filename FROM %s WHERE filename IS NOT NULL)', v_delta)
           INTO v_files;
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
        EXECUTE format('UPDATE %s SET filename = $1 ->> filename WHERE filename <> $1 ->> filename', v_delta)
          USING v_new -> 'files';
    END IF;
    UPDATE coldfront_catalog.iceberg_tables
       SET metadata_location = v_new ->> 'metadata', previous_metadata_location = NULL
     WHERE (catalog_name, table_namespace, table_name) = (p.catalog_name, p.table_namespace, p.table_name);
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
END
$$;

CREATE OR REPLACE FUNCTION coldfront._lock_relocation() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
    SELECT pg_advisory_xact_lock(hashtextextended('coldfront_relocation', 0));
$$;

-- The statements that the background worker has to run, each in its own transaction (src/worker/upkeep.rs).
CREATE OR REPLACE FUNCTION coldfront._upkeep_tasks(p_relocates boolean) RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT coldfront.%I()', task)
      FROM (VALUES ('_record_identity', (coldfront._recorded_identity()).server <> coldfront._server_id()),
                   ('_start_mesh_repair',
                    coldfront._mesh_needs_repair() OR (p_relocates AND EXISTS (SELECT FROM coldfront.mesh_servers))),
                   ('_settle_backup_files', EXISTS (SELECT FROM coldfront.backup_file)),
                   ('_relocate_tables',
                    p_relocates
                    AND (EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout())),
                   ('_mark_inherited_tables', NOT (coldfront._current_identity()).has_marked),
                   ('_purge_expired_tables', EXISTS (SELECT FROM coldfront._expired_tables())),
                   ('_finish_drops', EXISTS (SELECT FROM coldfront.pending_drop WHERE lake = coldfront._lake_key())))
           AS t (task, is_due)
     WHERE is_due
    UNION ALL
    SELECT DISTINCT format('SELECT coldfront._shrink_indexes(%L)', table_id::oid) FROM coldfront._emptied_indexes()
     WHERE current_setting('coldfront.auto_maintenance')::boolean;
$$;
