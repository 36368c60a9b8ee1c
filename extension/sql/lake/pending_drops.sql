-- A dropped table is removed from the lake only after PostgreSQL's commit record. The transaction adds a row here, and
-- its COMMIT callback sends the request (src/txn/drops.rs). The background worker repeats the request, in case it
-- failed, and deletes the row.
--
-- Several catalogs delete the files of every dropped table, so a table that must keep its files is renamed instead.
-- lake/dropped_tables.sql tracks those tables.

-- Returns the name of a dropped table. A recovered server knows nothing of the drop, so the name depends only on the
-- previous name and the UUID. The namespace stays the same because catalogs derive privileges from it, and because
-- SeaweedFS deletes the files of tables that have left a namespace when that namespace is dropped.
CREATE OR REPLACE FUNCTION coldfront._dropped_name(p_ref text, p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(n[2], format('%s_dropped_%s', left(stem, 22), replace(p_uuid, '-', '')))
      FROM parse_ident(p_ref) AS n, coldfront._lake_name(replace(n[3], '_' || right(p_uuid, 8), '')) AS stem;
$$;

-- Returns false if the lake does not show the table. A REST catalog's table is removed only while it has the recorded
-- token, so that must be one whose owner has been checked.
CREATE OR REPLACE FUNCTION coldfront._queue_drop(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table jsonb;
BEGIN
    PERFORM coldfront._require_sole_run(p_ref) WHERE p_purge;
    -- A REST catalog would also take the renamed table away from the other server.
    PERFORM coldfront._require_no_rival(p_ref), coldfront._require_silent_predecessor(p_ref)
      WHERE NOT p_purge AND NOT coldfront._lake_is_embedded();
    IF coldfront._lake_is_embedded() THEN
        IF p_purge THEN
            PERFORM coldfront._separate_copies(p_ref, coldfront._marked_uuid(p_ref))
              WHERE NOT coldfront._is_lost(p_ref) AND coldfront._metadata_location(p_ref) IS NOT NULL;
            PERFORM coldfront._require_unshared_files(p_ref, coldfront._metadata_location(p_ref), NULL, true);
            DELETE FROM coldfront.excused_commit WHERE table_uuid = (SELECT coldfront._marked_uuid(p_ref));
        END IF;
        INSERT INTO coldfront.pending_drop (iceberg_table, purge, table_uuid, metadata_location)
        SELECT p_ref, p_purge AND NOT coldfront._is_lost(p_ref), coldfront._marked_uuid(p_ref), m
          FROM coldfront._metadata_location(p_ref) AS m WHERE m IS NOT NULL;
    ELSE
        v_table := coldfront._describe_lake_table(p_ref);
        PERFORM coldfront._separate_copies(p_ref, v_table ->> 'uuid');
        PERFORM coldfront._require_unshared_location(p_ref, v_table ->> 'location') WHERE p_purge;
        INSERT INTO coldfront.pending_drop (iceberg_table, purge, table_uuid, token)
        SELECT p_ref, p_purge, i.uuid,
               coalesce(k.token, CASE WHEN NOT coldfront._has_other_owner(p_ref, i.token) THEN i.token END)
          FROM (SELECT v_table ->> 'uuid', coldfront._lake_token(p_ref) OFFSET 0) AS i (uuid, token)
          LEFT JOIN coldfront.kept_table AS k ON k.table_uuid = i.uuid;
    END IF;
    RETURN FOUND;
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._drop_request(p coldfront.pending_drop) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
        WHEN p.metadata_location IS NOT NULL THEN jsonb_build_object('task', 'purge', 'metadata', p.metadata_location)
        ELSE jsonb_build_object('table', p.iceberg_table, 'uuid', p.table_uuid, 'token', p.token)
             || CASE WHEN p.purge THEN jsonb_build_object('task', 'drop', 'id', p.id)
                     ELSE jsonb_build_object('task', 'rename',
                                             'to', coldfront._dropped_name(p.iceberg_table, p.table_uuid)) END END;
$$;

-- A row of the embedded catalog is renamed or deleted just before the commit, because earlier writes of the transaction
-- have given the table another metadata file by then.
CREATE OR REPLACE FUNCTION coldfront._drop_catalog_rows() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront_catalog.iceberg_tables AS t SET table_name = (parse_ident(k.stored_as))[3]
      FROM coldfront.pending_drop AS d
      JOIN coldfront.kept_table AS k USING (table_uuid),
           parse_ident(d.iceberg_table) AS n
     WHERE d.dropped_in = pg_current_xact_id() AND NOT d.purge
       AND (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3]);
    DELETE FROM coldfront.pending_drop AS d USING coldfront.kept_table AS k
     WHERE d.dropped_in = pg_current_xact_id() AND NOT d.purge AND k.table_uuid = d.table_uuid;
    WITH gone AS (DELETE FROM coldfront_catalog.iceberg_tables AS t
                   USING coldfront.pending_drop AS d, parse_ident(d.iceberg_table) AS n
                   WHERE d.dropped_in = pg_current_xact_id() AND d.metadata_location IS NOT NULL
                     AND (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3])
                  RETURNING d.id, t.metadata_location)
    UPDATE coldfront.pending_drop AS d
       -- If another client has renamed the table meanwhile, its files are still in use.
       SET purge = d.purge AND d.id IN (SELECT id FROM gone),
           metadata_location = coalesce((SELECT g.metadata_location FROM gone AS g WHERE g.id = d.id), '')
     WHERE d.dropped_in = pg_current_xact_id() AND d.metadata_location IS NOT NULL;
    DELETE FROM coldfront.pending_drop
     WHERE dropped_in = pg_current_xact_id() AND metadata_location IS NOT NULL AND NOT purge;
$$;

-- Runs just before the commit, and returns the requests to send after it.
CREATE OR REPLACE FUNCTION coldfront._prepare_drops() RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._start_recovery_windows() WHERE NOT current_setting('transaction_read_only')::boolean;
    SELECT coldfront._drop_catalog_rows() WHERE coldfront._lake_is_embedded();
    SELECT jsonb_agg(jsonb_build_array(d.iceberg_table, coldfront._drop_request(d), k.obstacle))
      FROM coldfront.pending_drop AS d LEFT JOIN coldfront.kept_table AS k USING (table_uuid)
     WHERE d.dropped_in = pg_current_xact_id();
$$;

CREATE OR REPLACE FUNCTION coldfront._has_own_drops() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.pending_drop WHERE dropped_in = pg_current_xact_id_if_assigned());
$$;

CREATE OR REPLACE FUNCTION coldfront._is_being_dropped(p_ref text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.pending_drop
                    WHERE iceberg_table = p_ref AND dropped_in = pg_current_xact_id_if_assigned());
$$;

-- A copy of the database leaves the drop to the original. A table that was registered and adopted again stays, and so
-- does a table that a restored backup has taken over. For a REST catalog the engine checks that. The outcome is "done",
-- "incomplete", "not shown" or "refused". An error that may be temporary is raised.
CREATE OR REPLACE FUNCTION coldfront._repeat_drop(p coldfront.pending_drop, OUT outcome text, OUT reason text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_response jsonb;
BEGIN
    PERFORM coldfront._publish_pending(p.iceberg_table) WHERE NOT p.purge AND coldfront._is_this_database(p.dropped_by);
    PERFORM WHERE coldfront._is_this_database(p.dropped_by)
        AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = p.table_uuid)
        AND CASE WHEN p.metadata_location IS NOT NULL
                 THEN coldfront._is_this_database(coldfront._marked_owner(p.table_uuid)) END IS NOT FALSE;
    IF FOUND THEN
        PERFORM coldfront._require_unregistered(p.iceberg_table, p.table_uuid),
                coldfront._require_unshared_files(p.iceberg_table, p.metadata_location, p.table_uuid, false)
          WHERE p.purge OR p.metadata_location IS NOT NULL;
        v_response := coldfront._upkeep(coldfront._drop_request(p));
    END IF;
    outcome := coalesce(v_response ->> 'outcome', CASE v_response WHEN 'false' THEN 'incomplete' ELSE 'done' END);
    reason := v_response ->> 'reason';
EXCEPTION WHEN undefined_table THEN
    outcome := 'not shown';
END
$$;

-- Completes earlier drops in a REST catalog before their name is used again.
CREATE OR REPLACE FUNCTION coldfront._free_lake_name(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_being_dropped(p_ref) THEN
        RAISE EXCEPTION 'coldfront: the Iceberg table % was dropped in this transaction', p_ref
            USING ERRCODE = '42P01', HINT = 'Commit the transaction first.';
    END IF;
    PERFORM coldfront._repeat_drop(d) FROM coldfront.pending_drop AS d
      WHERE d.iceberg_table = p_ref AND d.metadata_location IS NULL AND d.lake = coldfront._lake_key();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._finish_drops() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_drop   coldfront.pending_drop;
    v_result record;
BEGIN
    FOR v_drop IN SELECT * FROM coldfront.pending_drop
                   WHERE lake = coldfront._lake_key() AND dropped_in IS DISTINCT FROM pg_current_xact_id_if_assigned()
                     AND retry_at <= now()
                     FOR UPDATE SKIP LOCKED LOOP
        BEGIN
            v_result := coldfront._repeat_drop(v_drop);
            IF NOT v_drop.purge THEN
                UPDATE coldfront.kept_table SET stored_as = iceberg_table
                 WHERE table_uuid = v_drop.table_uuid AND v_result.outcome <> 'done';
            ELSIF v_result.outcome = 'incomplete' THEN
                UPDATE coldfront.pending_drop SET error = NULL, retry_at = now() + interval '1 day'
                 WHERE id = v_drop.id;
                CONTINUE;
            ELSE
                PERFORM coldfront._settle_purge(v_drop, v_result.outcome, v_result.reason);
            END IF;
            DELETE FROM coldfront.pending_drop WHERE id = v_drop.id;
        EXCEPTION WHEN OTHERS THEN
            UPDATE coldfront.pending_drop SET error = SQLERRM WHERE id = v_drop.id;
            -- If the catalog or the engine is down, the other drops would fail too.
            EXIT WHEN SQLSTATE IN ('08001', '58000');
        END;
    END LOOP;
END
$$;

-- A REST catalog can refuse a purge after PostgreSQL has committed, can hide a table that it still has behind status
-- 404, and can restore a table that it has deleted. A purged table therefore keeps its row in coldfront.kept_table for
-- 30 days, with purged_at set. If it turns out to exist, it is an ordinary dropped table again, which does not expire.
CREATE OR REPLACE FUNCTION coldfront._purge_memory() RETURNS interval
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$SELECT interval '30 days'$$;

CREATE OR REPLACE FUNCTION coldfront._note_purge(p_uuid text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.kept_table SET (purged_at, expires, error, retry_at) = (now(), false, NULL, now())
     WHERE table_uuid = p_uuid;
$$;

-- p_reason is what coldfront.check() reports, or NULL.
CREATE OR REPLACE FUNCTION coldfront._cancel_purge(p_uuid text, p_ref text, p_reason text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.pending_drop WHERE table_uuid = p_uuid AND purge;
    UPDATE coldfront.kept_table SET (purged_at, expires, stored_as, error) = (NULL, false, p_ref, p_reason)
     WHERE table_uuid = p_uuid;
$$;

-- Returns the name under which a purged table still exists with its files, or NULL.
CREATE OR REPLACE FUNCTION coldfront._surviving_name(p coldfront.kept_table) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ref FROM coldfront._locate_kept_table(p) AS ref
     WHERE p.lake = coldfront._rest_lake_key() AND CASE WHEN ref IS NOT NULL THEN coldfront._upkeep(
               jsonb_build_object('task', 'verify', 'table', ref, 'limit_ms', 10000)) = '[]' END;
$$;

-- Looks for a purged table, and doubles the time until the next search.
CREATE OR REPLACE FUNCTION coldfront._review_purge(p coldfront.kept_table) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := CASE WHEN coldfront._is_this_database(p.dropped_by) THEN coldfront._surviving_name(p) END;
BEGIN
    IF v_ref IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = p.table_uuid) THEN
        PERFORM coldfront._cancel_purge(p.table_uuid, v_ref, 'the catalog shows the table again');
    ELSIF p.purged_at + coldfront._purge_memory() <= now() THEN
        PERFORM coldfront._forget_kept_table(p.table_uuid);
    ELSE
        UPDATE coldfront.kept_table
           SET retry_at = least(now() + (now() - purged_at), purged_at + coldfront._purge_memory())
         WHERE table_uuid = p.table_uuid;
    END IF;
END
$$;

-- Records the outcome of _repeat_drop for a purge.
CREATE OR REPLACE FUNCTION coldfront._settle_purge(p coldfront.pending_drop, p_outcome text, p_reason text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Release 0.3.0 kept no row, and neither does the removal of a table that never had a relation.
    INSERT INTO coldfront.kept_table (table_uuid, schema_name, table_name, iceberg_table, stored_as, token, lake,
                                      expires, obstacle)
    SELECT p.table_uuid, n[2], n[3], p.iceberg_table, p.iceberg_table, p.token, p.lake, false,
           'Its definition was not saved.'
      FROM parse_ident(p.iceberg_table) AS n WHERE p_outcome <> 'done' ON CONFLICT DO NOTHING;
    CASE p_outcome
        WHEN 'refused' THEN PERFORM coldfront._cancel_purge(p.table_uuid, p.iceberg_table, p_reason);
        WHEN 'not shown' THEN PERFORM coldfront._note_purge(p.table_uuid);
        WHEN 'done' THEN UPDATE coldfront.kept_table SET retry_at = purged_at + coldfront._purge_memory()
                          WHERE table_uuid = p.table_uuid AND purged_at IS NOT NULL;
    END CASE;
END
$$;

-- Lakekeeper would still rename such a table, which would take it away from other engines.
CREATE OR REPLACE FUNCTION coldfront._refuse_protected(p_ref text, p_schema name, p_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lake_is_embedded() THEN
        RETURN;
    ELSIF coldfront._upkeep(jsonb_build_object('task', 'is_protected', 'table', p_ref))::boolean THEN
        RAISE EXCEPTION 'coldfront: cannot drop the Iceberg table of %.% because the catalog protects it',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = format('Remove the protection of %s in the catalog first.', p_ref);
    END IF;
END
$$;
