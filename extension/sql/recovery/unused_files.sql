-- The files that dropped databases and moved tables leave in the default warehouse, and in other former warehouses.
-- src/worker/sweep.rs removes the first kind.

CREATE OR REPLACE FUNCTION coldfront._sweep_warehouse() RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '_sweep_warehouse_wrapper';
CREATE OR REPLACE FUNCTION coldfront._request_sweep() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_request_sweep_wrapper';
CREATE OR REPLACE FUNCTION coldfront._leftover_directories(OUT directory text, OUT was_dropped boolean)
    RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', '_leftover_directories_wrapper';

CREATE OR REPLACE FUNCTION coldfront._secure_copy(p_copy text, p_original text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_secure_copy_wrapper';

CREATE OR REPLACE FUNCTION coldfront.purge_unused_files() RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- No other session could see the tables that this transaction has created.
    IF EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory' AND mode = 'ShareLock'
                  AND int4send(classid::int4) || int4send(objid::int4) = 'cf_newtb') THEN
        RAISE EXCEPTION 'coldfront: cannot purge unused files in a transaction that has created or moved tables'
            USING ERRCODE = '25001', HINT = 'Commit the transaction first.';
    END IF;
    RETURN coldfront._sweep_warehouse();
END
$$;
COMMENT ON FUNCTION coldfront.purge_unused_files IS
    'Removes the directories of the default warehouse that no database of the cluster uses, regardless of the recovery '
    'window, and returns the number of files. Only a superuser may call it';

-- Returns the locations of all directories in which this database needs a file. Another Iceberg client can give a table
-- files that lie outside its own directory, so the manifests are read.
CREATE OR REPLACE FUNCTION coldfront._used_directories() RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Their files may already have other names.
    IF EXISTS (SELECT FROM coldfront._misplaced_tables(true) WHERE metadata_location LIKE '%/metadata/%') THEN
        RAISE EXCEPTION 'coldfront: some of its tables have not been relocated' USING ERRCODE = '55000';
    END IF;
    RETURN QUERY
        SELECT regexp_replace(file, '/[^/]*$', '')
          FROM coldfront._default_tables() AS t, unnest(coldfront._files_of(t.metadata_location)) AS file
        UNION
        SELECT concat(coldfront._default_warehouse(), '/', directory) FROM coldfront.former_warehouse WHERE is_pending;
END
$$;

-- Records that a table has left a warehouse. p_from is NULL for the default warehouse of any data directory.
CREATE OR REPLACE FUNCTION coldfront._note_move(p_from text, p_metadata text, p_is_complete boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_default   text := coldfront._default_warehouse();
    v_from      text := coalesce(p_from, v_default);
    v_to        text := coldfront._embedded_warehouse();
    v_directory text := regexp_replace(substr(p_metadata, length(v_to) + 2), '/[^/]+$', '');
    v_uuid      text;
BEGIN
    IF v_from = v_to THEN
        RETURN;
    END IF;
    v_uuid := coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', p_metadata)) ->> 'table-uuid';
    DELETE FROM coldfront.former_warehouse WHERE table_uuid = v_uuid AND warehouse IN (v_from, v_to);
    UPDATE coldfront.former_warehouse SET moved_to = CASE WHEN p_is_complete THEN v_to END
     WHERE table_uuid = v_uuid AND moved_to IS NOT NULL;
    INSERT INTO coldfront.former_warehouse (table_uuid, warehouse, directory, moved_to, is_pending)
    VALUES (coalesce(v_uuid, ''), v_from, v_directory, CASE WHEN p_is_complete THEN v_to END,
            v_from = v_default AND coldfront._path_exists(v_default || '/' || v_directory))
        ON CONFLICT DO NOTHING;
END
$$;

-- Has the former files of the tables that this transaction has moved removed after its commit.
CREATE OR REPLACE FUNCTION coldfront._end_move() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._request_sweep()
     WHERE EXISTS (SELECT FROM coldfront.former_warehouse WHERE is_pending AND error IS NULL);
$$;

-- Raises an error unless the new warehouse has all files of a moved table, with the content that they have here.
CREATE OR REPLACE FUNCTION coldfront._require_equal_copy(p coldfront.former_warehouse) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET coldfront.warehouse = '' AS $$
DECLARE
    v_table    coldfront_catalog.iceberg_tables;
    v_file     text;
    v_original text;
BEGIN
    IF p.moved_to IS NULL THEN
        RAISE EXCEPTION 'it has lost earlier snapshots in the move' USING ERRCODE = 'XX001';
    END IF;
    PERFORM set_config('coldfront.warehouse', p.moved_to, true);
    FOR v_table IN SELECT * FROM coldfront_catalog.iceberg_tables
                    WHERE starts_with(metadata_location, concat(p.moved_to, '/', p.directory, '/')) LOOP
        PERFORM coldfront._require_complete_copy(coldfront._table_ref(v_table.table_namespace, v_table.table_name),
                                                 v_table.metadata_location, false);
        FOR v_file IN SELECT jsonb_array_elements_text(coldfront._upkeep(
                          jsonb_build_object('task', 'added_files', 'to', v_table.metadata_location))) LOOP
            v_original := coldfront._default_warehouse() || substr(v_file, length(p.moved_to) + 1);
            -- The relocation has written new files, and an owner mark can change.
            CONTINUE WHEN (pg_stat_file(v_original, true)).isdir IS NOT FALSE
                          OR starts_with(v_file, p.moved_to || '/coldfront/');
            IF coldfront._upkeep(jsonb_build_object('task', 'digest', 'file', v_file)) #>> '{}'
               <> encode(sha256(pg_read_binary_file(v_original)), 'hex') THEN
                RAISE EXCEPTION '% differs from %', v_file, v_original USING ERRCODE = 'XX001';
            ELSIF (CASE WHEN starts_with(v_file, '/') THEN NOT coldfront._secure_copy(v_file, v_original) END) THEN
                RAISE EXCEPTION '% is no copy, but another path to %', v_file, v_original USING ERRCODE = 'XX001';
            END IF;
        END LOOP;
    END LOOP;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the catalog has no table in %/%', p.moved_to, p.directory USING ERRCODE = 'XX001';
    END IF;
END
$$;

-- Returns the locations of the directories that this database gives up, because their copies have been verified.
CREATE OR REPLACE FUNCTION coldfront._settle_moves() RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_move coldfront.former_warehouse;
BEGIN
    FOR v_move IN SELECT * FROM coldfront.former_warehouse WHERE is_pending FOR UPDATE LOOP
        BEGIN
            PERFORM coldfront._require_equal_copy(v_move);
            DELETE FROM coldfront.former_warehouse
             WHERE (table_uuid, warehouse) = (v_move.table_uuid, v_move.warehouse);
            RETURN NEXT concat(coldfront._default_warehouse(), '/', v_move.directory);
        EXCEPTION WHEN OTHERS THEN
            UPDATE coldfront.former_warehouse SET error = SQLERRM
             WHERE (table_uuid, warehouse) = (v_move.table_uuid, v_move.warehouse);
        END;
    END LOOP;
END
$$;

-- Names the former warehouses that may still have the deleted rows of a table.
CREATE OR REPLACE FUNCTION coldfront._former_warehouse_limits(p_table regclass) RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT format('an erasure does not reach the former warehouse %s, %s', f.warehouse, f.advice)
      FROM coldfront._erased_entries(p_table) AS e, coldfront._default_warehouse() AS d,
           coldfront._embedded_warehouse() AS w,
           LATERAL (SELECT warehouse, 'so remove the files of the table there, also on standbys'
                      FROM coldfront.former_warehouse WHERE table_uuid = e.table_uuid AND NOT is_pending
                    UNION ALL
                    -- This is the only trace of a move by an earlier release.
                    SELECT property, 'so remove the files of the table there, also on standbys'
                      FROM coldfront._lake_property(e.iceberg_table, 'coldfront.former-warehouse') AS property
                     WHERE property NOT LIKE '/%/coldfront/warehouse'
                    UNION ALL
                    SELECT d, 'which still has files of the table; SELECT coldfront.purge_unused_files() removes them '
                              'once no database uses them'
                      FROM coldfront._metadata_location(e.iceberg_table) AS m
                     WHERE coldfront._path_exists(d || regexp_replace(substr(m, length(w) + 1), '/[^/]+$', '')))
           AS f (warehouse, advice)
     WHERE f.warehouse IS DISTINCT FROM w;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_unused_files() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('the default warehouse has files that %s, in %s of its directories, such as %s. %s',
                  CASE WHEN l.was_dropped THEN 'a dropped database has left' ELSE 'no database uses' END,
                  count(*), min(l.directory),
                  CASE WHEN l.was_dropped
                       THEN 'Unless another database uses them, they are removed after coldfront.recovery_window; '
                            'to remove them now'
                       ELSE 'Unless you are about to move or restore tables with them, remove them' END),
           'SELECT coldfront.purge_unused_files();'
      FROM coldfront._leftover_directories() AS l
     WHERE NOT pg_is_in_recovery()
       -- A copy of the dropped database claims the directories only in the next sweep.
       AND NOT EXISTS (SELECT FROM coldfront._default_tables() AS t
                        WHERE starts_with(t.directory || '/', l.directory || '/'))
     GROUP BY l.was_dropped
    UNION ALL
    SELECT 'error',
           format('the default warehouse keeps directory %s of a table that has moved, because its copy could not be '
                  'verified: %s. Copy the files again, or give them up with DELETE FROM coldfront.former_warehouse '
                  'WHERE table_uuid = %L AND is_pending', directory, error, table_uuid),
           'SELECT coldfront.purge_unused_files();'
      FROM coldfront.former_warehouse
     WHERE is_pending AND error IS NOT NULL;
$$;
