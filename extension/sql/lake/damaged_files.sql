-- Missing and damaged files of the lake.
--
-- Each server has its own copy of the default warehouse, and a standby cannot write to a table. The engine therefore
-- keeps the findings of its server, which come from statements, from the background verification and from the
-- compactor. coldfront.damaged_file has those of the primary, and says which files have been given up.

-- Returns the path under which this server has a file, which may name the default warehouse of another one.
CREATE OR REPLACE FUNCTION coldfront._own_path(p_path text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT w || substring(local FROM '^/.*/coldfront/warehouse(/.*)')
                       FROM coldfront._embedded_warehouse() AS w, regexp_replace(p_path, '^file:/+', '/') AS local
                      WHERE starts_with(w, '/') AND NOT starts_with(local, w || '/')), p_path);
$$;

CREATE OR REPLACE FUNCTION coldfront._is_local_path(p_path text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_path ~ '^(file:)?/';
$$;

-- Describes one table, or with NULL all of them, for the engine's requests about damaged files.
CREATE OR REPLACE FUNCTION coldfront._verified_tables(p_ref text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'id', coalesce(v.table_uuid, v.iceberg_table), 'table', v.iceberg_table,
               'relation', v.schema_name || '.' || v.table_name,
               'metadata', coldfront._metadata_location(v.iceberg_table),
               'reported', coalesce(d.reported, '{}'), 'discarded', coalesce(d.discarded, '{}'))), '[]')
      FROM coldfront.tiered_views AS v,
           LATERAL (SELECT array_agg(path) FILTER (WHERE NOT is_discarded AND coldfront._is_local_path(path)
                                                     AND NOT pg_is_in_recovery()),
                           array_agg(path) FILTER (WHERE is_discarded)
                      FROM coldfront.damaged_file WHERE iceberg_table = v.iceberg_table) AS d (reported, discarded)
     WHERE v.iceberg_table = p_ref OR p_ref IS NULL;
$$;

-- Like _verified_tables, for the dropped tables that the embedded catalog keeps, and for those of other clients.
CREATE OR REPLACE FUNCTION coldfront._tables_without_relation() RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'id', ref, 'table', ref, 'relation', ref, 'metadata', t.metadata_location,
               'reported', '[]'::jsonb, 'discarded', '[]'::jsonb)), '[]')
      FROM coldfront_catalog.iceberg_tables AS t, coldfront._table_ref(t.table_namespace, t.table_name) AS ref
     WHERE coldfront._lake_is_embedded() AND ref NOT IN (SELECT iceberg_table FROM coldfront.tiered_views);
$$;

-- Returns the engine's findings for one table or all, after it has checked them for at most p_limit.
CREATE OR REPLACE FUNCTION coldfront._ask_findings(p_ref text, p_limit interval, p_is_thorough boolean) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object(
        'task', 'findings', 'tables', coldfront._verified_tables(p_ref), 'is_complete', p_ref IS NULL,
        'is_thorough', p_is_thorough, 'limit_ms', (extract(epoch FROM p_limit) * 1000)::bigint));
$$;

-- Returns the faulty files of one table or all on this server. If p_wait is NULL, or if the engine does not answer
-- within that time, only coldfront.damaged_file is consulted.
CREATE OR REPLACE FUNCTION coldfront._damaged_files(p_ref text, p_wait interval)
    RETURNS SETOF coldfront.damaged_file
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   timestamptz := clock_timestamp() + p_wait;
    v_found jsonb;
BEGIN
    IF p_wait IS NOT NULL THEN
        BEGIN
            PERFORM coldfront._limit_wait(greatest(extract(epoch FROM p_wait) * 1000, 1)::integer);
            v_found := coldfront._ask_findings(p_ref, p_wait / 2, false);
            PERFORM coldfront._unlimit_wait();
        EXCEPTION WHEN query_canceled OR OTHERS THEN
            PERFORM coldfront._unlimit_wait();
            IF SQLSTATE = '57014' AND clock_timestamp() < v_end THEN
                RAISE;
            END IF;
        END;
    END IF;
    RETURN QUERY
        SELECT * FROM jsonb_populate_recordset(NULL::coldfront.damaged_file, v_found)
        UNION ALL
        -- The engine has checked the local files in the table, and a standby has its own.
        SELECT * FROM coldfront.damaged_file AS d
         WHERE (d.iceberg_table = p_ref OR p_ref IS NULL) AND NOT d.is_discarded
           AND (NOT coldfront._is_local_path(d.path) OR v_found IS NULL AND NOT pg_is_in_recovery())
           AND (v_found @> jsonb_build_array(jsonb_build_object('path', d.path))) IS NOT TRUE;
END
$$;

-- Has the engine check all its findings and, on a primary, copies those about local files to coldfront.damaged_file.
CREATE OR REPLACE FUNCTION coldfront._update_findings() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_began timestamptz := clock_timestamp();
    v_found jsonb := coldfront._ask_findings(NULL, NULL, false);
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    DELETE FROM coldfront.damaged_file AS d
     WHERE NOT d.is_discarded AND coldfront._is_local_path(d.path) AND d.found_at < v_began
       AND NOT v_found @> jsonb_build_array(to_jsonb(d) - '{is_discarded, found_at}'::text[]);
    INSERT INTO coldfront.damaged_file (iceberg_table, path, kind, problem, is_current, is_discarded)
    SELECT f.iceberg_table, f.path, f.kind, f.problem, f.is_current, false
      FROM jsonb_populate_recordset(NULL::coldfront.damaged_file, v_found) AS f
     WHERE coldfront._is_local_path(f.path)
        ON CONFLICT DO NOTHING;
END
$$;

-- Returns how much of its offloaded files this server may read each day. A standby has the objects of its primary.
CREATE OR REPLACE FUNCTION coldfront._object_bytes_per_day() RETURNS bigint
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN pg_is_in_recovery() OR NOT EXISTS (SELECT FROM coldfront.offload_bucket) THEN 0
                ELSE pg_size_bytes(current_setting('coldfront.bucket_verification_per_day')) END;
END
$$;

-- One round of the background verification.
CREATE OR REPLACE FUNCTION coldfront._verify_some(p_period_s integer) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object('task', 'verify_some', 'tables', coldfront._verified_tables(NULL),
                                                'period_s', p_period_s));
    SELECT coldfront._upkeep(jsonb_build_object('task', 'verify_objects', 'tables', coldfront._verified_tables(NULL),
                                                'period_s', p_period_s, 'bytes_per_day', bytes))
      FROM coldfront._object_bytes_per_day() AS bytes WHERE bytes > 0;
$$;

-- Replaces the compactor's findings for a table or, with p_are_discarded, marks some files as discarded.
CREATE OR REPLACE FUNCTION coldfront._record_damage(
    p_ref text, p_paths text[], p_kinds text[], p_problems text[], p_current boolean[], p_are_discarded boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_is_in_recovery() THEN
        DELETE FROM coldfront.damaged_file
         WHERE iceberg_table = p_ref AND NOT p_are_discarded
           AND NOT EXISTS (SELECT FROM unnest(p_paths) AS p WHERE p = path);
        INSERT INTO coldfront.damaged_file AS d (iceberg_table, path, kind, problem, is_current, is_discarded)
        SELECT p_ref, f.*, p_are_discarded FROM unnest(p_paths, p_kinds, p_problems, p_current) AS f
            ON CONFLICT (iceberg_table, path) DO UPDATE
           SET problem = excluded.problem, is_current = excluded.is_current,
               is_discarded = (d.is_discarded OR excluded.is_discarded) AND NOT excluded.is_current;
    END IF;
    BEGIN
        PERFORM coldfront._limit_wait(10000);
        IF pg_is_in_recovery() THEN
            PERFORM coldfront._upkeep(jsonb_build_object('task', 'suspect', 'paths', p_paths));
        END IF;
        PERFORM coldfront._ask_findings(p_ref, '5 seconds', true);
        PERFORM coldfront._unlimit_wait();
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        -- The compactor must be able to verify files while the engine is down.
        PERFORM coldfront._unlimit_wait();
    END;
END
$$;

-- Returns the files of a table that are missing or have the wrong size. With p_limit, only the current snapshot is
-- searched, and for at most that long.
CREATE OR REPLACE FUNCTION coldfront._find_damage(p_ref text, p_metadata text, p_limit interval)
    RETURNS TABLE (path text, kind text, problem text, is_current boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT *
      FROM jsonb_to_recordset(coldfront._upkeep(jsonb_build_object(
               'task', 'verify', 'table', p_ref, 'metadata', p_metadata,
               'limit_ms', (extract(epoch FROM p_limit) * 1000)::bigint)))
           AS f (path text, kind text, problem text, is_current boolean);
$$;

CREATE OR REPLACE FUNCTION coldfront._repair_file(p_tables jsonb, p_path text, p_source text) RETURNS text
    LANGUAGE c AS 'MODULE_PATHNAME', '_repair_file_wrapper';

CREATE OR REPLACE FUNCTION coldfront.repair_file(p_path text, p_source text DEFAULT NULL) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_outcome text;
BEGIN
    IF p_path IS NULL THEN
        RAISE EXCEPTION 'coldfront: the path of the file to repair must not be null' USING ERRCODE = '22004';
    END IF;
    v_outcome := coldfront._repair_file(coldfront._verified_tables(NULL) || coldfront._tables_without_relation(),
                                        p_path, p_source);
    IF NOT pg_is_in_recovery() THEN
        DELETE FROM coldfront.damaged_file WHERE path = p_path AND NOT is_discarded;
    END IF;
    PERFORM coldfront._update_findings();
    RETURN v_outcome;
END
$$;
COMMENT ON FUNCTION coldfront.repair_file(text, text) IS
    'Replaces a missing or damaged file with the copy in "p_source", after verifying that copy. A lost stub file '
    'needs no copy. On a primary, it then sends an intact file of the default warehouse to the standbys. Reading '
    '"p_source" requires the privileges of "pg_read_server_files"';

-- Returns the call that repairs a file, or NULL if the file is in an object store.
CREATE OR REPLACE FUNCTION coldfront._repair_call(p_path text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT coldfront.repair_file(%L, %L)', coldfront._own_path(p_path),
                  CASE w WHEN coldfront._default_warehouse() THEN '<data directory of a backup or another server>'
                         ELSE '<backup of the warehouse>' END)
      FROM coldfront._embedded_warehouse() AS w
     WHERE starts_with(w, '/') AND coldfront._is_local_path(p_path);
$$;
