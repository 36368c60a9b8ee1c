-- Records what an erasure cannot remove, and forgets it once it has gone. monitoring/check_erasures.sql reports it.

-- Returns the table of an erasure, unless it has been dropped or untiered. The registry may lack its UUID.
CREATE OR REPLACE FUNCTION coldfront._erasure_entry(p coldfront.erasure) RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.tiered_views
     WHERE coalesce(table_uuid = p.table_uuid, iceberg_table = p.iceberg_table) LIMIT 1;
$$;

-- Whether an erasure is running, or has to be repeated.
CREATE OR REPLACE FUNCTION coldfront._is_unfinished(p coldfront.erasure) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.pid IS NOT NULL AND EXISTS (SELECT FROM coldfront._erasure_entry(p));
$$;

-- p_objects has the objects of all the table's stub files. The search later takes out those whose files have stayed.
CREATE OR REPLACE FUNCTION coldfront._begin_erasure(p_table oid, p_ref text, p_uuid text, p_directory text,
                                                    p_objects text[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.erasure AS e
    SELECT p_uuid, p_ref, schema_name, table_name, p_directory, p_table, a.pid, a.backend_start, now()
      FROM coldfront.tiered_views, pg_stat_activity AS a WHERE iceberg_table = p_ref AND a.pid = pg_backend_pid()
        ON CONFLICT (table_uuid) DO UPDATE
       SET (iceberg_table, schema_name, table_name, directory, relation, pid, backend_start)
           = (p_ref, excluded.schema_name, excluded.table_name, p_directory, p_table, excluded.pid,
              excluded.backend_start);
    -- A report of duplicates quotes keys. The next check finds those that remain.
    UPDATE coldfront.key_check
       SET (duplicates, error, version, checked)
           = ('{}', NULL, NULL, CASE WHEN checked IS NOT NULL THEN least(checked, doubtful) END)
     WHERE iceberg_table = p_ref;
    -- A bucket that the table has left still has its objects.
    INSERT INTO coldfront.erasure_remnant (table_uuid, place, kind)
    SELECT p_uuid, url, 'bucket' FROM coldfront.offload_bucket
    UNION ALL
    SELECT p_uuid, concat(warehouse, '/', directory), 'warehouse' FROM coldfront.former_warehouse
     WHERE table_uuid = p_uuid AND NOT is_pending AND warehouse IS DISTINCT FROM coldfront._embedded_warehouse()
    UNION ALL
    SELECT p_uuid, k.table_uuid, 'table' FROM coldfront.kept_table AS k, coldfront.tiered_views AS v
     WHERE v.iceberg_table = p_ref AND k.purged_at IS NULL
       AND ((k.schema_name, k.table_name) = (v.schema_name, v.table_name) OR k.iceberg_table = p_ref)
     ORDER BY 2
        ON CONFLICT (table_uuid, place) DO UPDATE SET (is_searched, checked_at) = (false, NULL);
    INSERT INTO coldfront.erased_object
    SELECT p_uuid, b.url, o.url, now()
      FROM unnest(p_objects) AS o (url)
      JOIN coldfront.offload_bucket AS b ON starts_with(o.url, b.url || '/')
        ON CONFLICT DO NOTHING;
$$;

CREATE OR REPLACE FUNCTION coldfront._note_dropped_partitions(p_uuid text, p_exist boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.erasure_remnant WHERE (table_uuid, kind) = (p_uuid, 'partitions');
    INSERT INTO coldfront.erasure_remnant (table_uuid, place, kind)
    SELECT p_uuid, 'manifests', 'partitions' WHERE p_exist;
$$;

-- Ends the erasures that this session has begun.
CREATE OR REPLACE FUNCTION coldfront._finish_erasures() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.erasure
       SET (pid, backend_start, erased_at, wal_position) = (NULL, NULL, now(), pg_current_wal_insert_lsn())
     WHERE (pid, backend_start) = (SELECT pid, backend_start FROM pg_stat_activity WHERE pid = pg_backend_pid());
$$;

-- Returns an ErasedTable of common/core/src/offload.rs.
CREATE OR REPLACE FUNCTION coldfront._erased_table(p coldfront.erasure_remnant) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'objects', ARRAY(SELECT url FROM coldfront.erased_object
                                 WHERE (table_uuid, place) = (p.table_uuid, p.place)),
               'search', CASE WHEN NOT p.is_searched THEN jsonb_build_object(
                   'uuids', e.table_uuid || ARRAY(
                       SELECT r.place FROM coldfront.erasure_remnant AS r
                        WHERE (r.table_uuid, r.kind) = (e.table_uuid, 'table')
                          AND NOT EXISTS (SELECT FROM coldfront.kept_table
                                           WHERE table_uuid = r.place AND purged_at IS NULL)
                          AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = r.place)),
                   'names', jsonb_build_array(current_database(), e.schema_name, e.table_name),
                   'directory', e.directory, 'before_ms', coldfront._unix_ms(e.erased_at)) END)
      FROM coldfront.erasure AS e WHERE e.table_uuid = p.table_uuid;
$$;

-- Brings the records of these tables in one bucket up to date, with a single listing. The caller has locked them.
CREATE OR REPLACE FUNCTION coldfront._follow_bucket(p coldfront.offload_bucket, p_uuids text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_used  jsonb := CASE WHEN coldfront._can_list() THEN coldfront._needed_objects(p.url) -> 'keys' ELSE '[]' END;
    v_found jsonb := coldfront._ask_bucket(p.url, jsonb_build_object(
        'action', 'remains', 'used', v_used, 'server', CASE WHEN p.owner = coldfront._lister_id() THEN p.server END,
        'tables', (SELECT jsonb_agg(coldfront._erased_table(r) ORDER BY array_position(p_uuids, table_uuid))
                     FROM coldfront.erasure_remnant AS r WHERE place = p.url AND table_uuid = ANY (p_uuids))));
    v       record;
BEGIN
    FOR v IN SELECT p_uuids[n] AS uuid, ARRAY(SELECT jsonb_array_elements_text(f -> 'objects')) AS urls,
                    f -> 'keepers' AS keepers
               FROM jsonb_array_elements(v_found) WITH ORDINALITY AS t (f, n) LOOP
        DELETE FROM coldfront.erased_object AS o
         WHERE (table_uuid, place) = (v.uuid, p.url)
           AND NOT EXISTS (SELECT FROM unnest(v.urls) AS u (url) WHERE u.url = o.url);
        INSERT INTO coldfront.erased_object
        SELECT v.uuid, p.url, unnest(v.urls), erased_at FROM coldfront.erasure WHERE table_uuid = v.uuid
            ON CONFLICT DO NOTHING;
        UPDATE coldfront.erasure_remnant
           SET (is_searched, checked_at, has_failed, keepers) = (true, now(), false, v.keepers),
               is_used = EXISTS (SELECT unnest(v.urls)
                                 INTERSECT
                                 SELECT p.url || '/' || jsonb_array_elements_text(v_used))
         WHERE (table_uuid, place) = (v.uuid, p.url);
        DELETE FROM coldfront.erasure_remnant WHERE (table_uuid, place) = (v.uuid, p.url) AND v.urls = '{}';
    END LOOP;
END
$$;

-- Looks for the objects with erased rows after an erasure and then daily, or at once with p_is_urgent.
CREATE OR REPLACE FUNCTION coldfront._follow_erasures(p_is_urgent boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_bucket coldfront.offload_bucket;
    v_uuids  text[];
BEGIN
    FOR v_bucket IN SELECT * FROM coldfront.offload_bucket
                     WHERE url IN (SELECT place FROM coldfront.erasure_remnant) AND NOT pg_is_in_recovery()
                     ORDER BY url LOOP
        v_uuids := ARRAY(SELECT table_uuid FROM coldfront.erasure_remnant
                          WHERE place = v_bucket.url
                            AND (p_is_urgent OR (now() - checked_at BETWEEN '-1 hour' AND
                                                 CASE WHEN has_failed THEN interval '1 hour' ELSE '1 day' END)
                                                IS NOT TRUE)
                          ORDER BY table_uuid FOR UPDATE);
        -- This statement sees an erasure that has begun while the one above was waiting.
        v_uuids := ARRAY(SELECT table_uuid FROM coldfront.erasure AS e
                          WHERE table_uuid = ANY (v_uuids) AND NOT coldfront._is_unfinished(e));
        CONTINUE WHEN v_uuids = '{}';
        BEGIN
            PERFORM coldfront._follow_bucket(v_bucket, v_uuids);
        EXCEPTION WHEN OTHERS THEN
            RAISE LOG 'coldfront: could not look for the objects with erased rows in %: %', v_bucket.url, SQLERRM;
            UPDATE coldfront.erasure_remnant SET (checked_at, has_failed) = (now(), true)
             WHERE place = v_bucket.url AND table_uuid = ANY (v_uuids);
        END;
    END LOOP;
END
$$;
