-- Keeps the rows of the copies in this cluster, as CREATE DATABASE ... TEMPLATE makes them. They use the files of their
-- original until it wants to remove some. A worker in each copy (src/worker/copies.rs) then makes that table
-- independent. A copy that is dropped, or that takes over before, therefore costs nothing and keeps its history.

-- Returns a database that may still need the files of a table, after all have been asked to give them up.
CREATE OR REPLACE FUNCTION coldfront._ask_copies(p_request text, p_wait_s integer, OUT database text, OUT cause text)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_ask_copies_wrapper';

-- Raises an error unless no other database of the cluster needs the files of a table any more. With p_bucket, the files
-- only move to that bucket.
CREATE OR REPLACE FUNCTION coldfront._separate_copies(p_ref text, p_uuid text DEFAULT NULL, p_bucket text DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid  text := coalesce(p_uuid, (SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref));
    -- A background worker has other work, such as drains, and asks again later.
    v_wait  integer := (SELECT CASE backend_type WHEN 'client backend' THEN 60 ELSE 5 END
                          FROM pg_stat_activity WHERE pid = pg_backend_pid());
    v       record;
    v_began timestamptz := clock_timestamp();
BEGIN
    -- The copying also gives way to the maintenance of that database, which is soon over.
    FOR v_attempt IN 1 .. 5 LOOP
        SELECT * INTO v
          FROM coldfront._ask_copies(jsonb_build_object('table', p_ref, 'uuid', v_uuid, 'bucket', p_bucket,
                                                        'owner', coldfront._owner_id())::text,
                                     coalesce(v_wait, 60));
        EXIT WHEN NOT FOUND OR v.cause NOT LIKE 'it is in use%'
                  OR clock_timestamp() - v_began > make_interval(secs => coalesce(v_wait, 60));
    END LOOP;
    IF v.database IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: the files of % stay until database % has its own: %',
            p_ref, quote_ident(v.database), regexp_replace(v.cause, '^coldfront: |\s+$', '', 'g')
            USING ERRCODE = '55000',
                  HINT = 'Try again later, run SELECT coldfront.make_independent() in that database, or drop it.';
    END IF;
END
$$;

-- Returns the other database of this cluster that a result of _owner_id() means, if any. The function runs as its owner
-- to read the server's identity.
CREATE OR REPLACE FUNCTION coldfront._neighbor_of(p_owner text) RETURNS name
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT datname FROM pg_database
     WHERE CASE WHEN oid::text = split_part(p_owner, '/', 2) AND datname <> current_database()
                THEN split_part(p_owner, '/', 1) IN (
                         SELECT split_part(known, '/', 1)
                           FROM coldfront._current_identity() AS i, unnest(i.server || i.predecessors) AS known) END;
$$;

-- Returns a database of this cluster that owns a table of this one, if any.
CREATE OR REPLACE FUNCTION coldfront._original_database() RETURNS name
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(coldfront._neighbor_of(noted_by)::text)::name
      FROM coldfront.lake_token JOIN coldfront.tiered_views USING (iceberg_table);
$$;

-- Returns a database of this cluster that owns or used to own a table of this one. This and the next function run as
-- their owner to use the server's identity.
CREATE OR REPLACE FUNCTION coldfront._template_database() RETURNS name
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(coldfront._original_database(),
                    (SELECT datname FROM pg_database WHERE oid = (coldfront._recorded_identity()).template));
$$;

CREATE OR REPLACE FUNCTION coldfront._note_template() RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.server_identity SET template = d.oid
      FROM pg_database AS d WHERE d.datname = coldfront._original_database() AND template IS DISTINCT FROM d.oid;
$$;

CREATE OR REPLACE FUNCTION coldfront._tell_former_owner(p_database oid, p_request text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_tell_former_owner_wrapper';

-- Tells the other databases that this one takes a table over from p_owner. At most one database of the cluster then
-- records itself as the owner, and all others get their own files before it removes any. Like the owner mark, that is
-- not transactional. The function runs as its owner to start the workers.
CREATE OR REPLACE FUNCTION coldfront._replace_neighbors(p_ref text, p_uuid text, p_owner text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_named  name[] := ARRAY[coldfront._neighbor_of(p_owner),
                             coldfront._neighbor_of(coldfront._marked_owner(coldfront._marked_uuid(p_ref)))];
    -- After pg_upgrade, a database only renews its own record, and leaves other writers alone.
    v_writes boolean := split_part(p_owner, '/', 2) <> split_part(coldfront._owner_id(), '/', 2)
                        AND NOT EXISTS (SELECT FROM coldfront.tiered_views AS e
                                         WHERE iceberg_table = p_ref AND coldfront._kind(e) = 'read_only');
    v        record;
    v_cause  text;
BEGIN
    IF v_named = '{NULL,NULL}' AND starts_with(p_owner || '/', coldfront._database_id(current_database()) || '/') THEN
        RETURN;
    ELSIF EXISTS (SELECT FROM pg_database WHERE datname = ANY (v_named) AND oid = 1) THEN
        RAISE EXCEPTION 'coldfront: cannot take over % from the default template database', p_ref
            USING ERRCODE = '55000', HINT = 'Give this database a table of its own instead; see coldfront.check().';
    END IF;
    -- An interrupted DROP DATABASE leaves the limit -2. The owner comes first, so that its refusal changes nothing.
    FOR v IN SELECT oid, datname, datname = ANY (v_named) IS TRUE AS is_owner FROM pg_database
              WHERE datname <> current_database() AND datconnlimit <> -2 ORDER BY is_owner DESC LOOP
        v_cause := coldfront._tell_former_owner(v.oid, jsonb_build_object(
            'table', p_ref, 'uuid', p_uuid, 'former', p_owner, 'owner', coldfront._owner_id(),
            'is_owner', v.is_owner, 'writes', v_writes)::text);
        -- An unrelated database that awaits its update must not prevent a take-over.
        IF v_cause IS NOT NULL AND (v.is_owner OR v_cause NOT LIKE '%ALTER EXTENSION%') THEN
            RAISE EXCEPTION 'coldfront: cannot take over %, because database % could not be told: %',
                p_ref, quote_ident(v.datname), regexp_replace(v_cause, '^coldfront: |\s+$', '', 'g')
                USING ERRCODE = '55000', HINT = 'Remove the cause, or try again later.';
        END IF;
    END LOOP;
END
$$;

-- Runs in each other database. The new owner's record of the former one may be outdated, so a writer replaces every
-- other writer. A database that has adopted the table only to read it neither replaces others nor is replaced by them.
CREATE OR REPLACE FUNCTION coldfront._note_new_owner(p_request jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.lake_token AS t SET noted_by = p_request ->> 'owner'
      FROM coldfront.tiered_views AS v
     WHERE v.iceberg_table = t.iceberg_table
       AND coalesce(v.table_uuid = p_request ->> 'uuid', v.iceberg_table = p_request ->> 'table')
       AND ((p_request -> 'is_owner')::boolean
            OR split_part(t.noted_by, '/', 2) = split_part(p_request ->> 'former', '/', 2)
            OR (p_request -> 'writes')::boolean AND v.table_uuid = p_request ->> 'uuid'
               AND coldfront._kind(v) <> 'read_only');
    UPDATE coldfront.kept_table SET dropped_by = p_request ->> 'owner'
     WHERE table_uuid = p_request ->> 'uuid'
       AND ((p_request -> 'is_owner')::boolean OR (p_request -> 'writes')::boolean
            OR split_part(dropped_by, '/', 2) = split_part(p_request ->> 'former', '/', 2));
$$;

-- Runs in a database that has the requested table, and returns whether another one owns that. A take-over by release
-- 0.6.0 changed only the lake, so the database asks there before it trusts its own record.
CREATE OR REPLACE FUNCTION coldfront._is_left_to_neighbor(p_ref text, p_request jsonb) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v       coldfront.lake_token := (SELECT t FROM coldfront.lake_token AS t WHERE iceberg_table = p_ref);
    v_owner text;
BEGIN
    IF NOT coldfront._is_this_database(v.noted_by) THEN
        RETURN true;
    ELSIF coldfront._other_warehouse(p_ref) IS NOT NULL THEN
        RAISE EXCEPTION 'its setting of coldfront.warehouse does not lead to the table' USING ERRCODE = '55000';
    ELSIF coldfront._lake_is_embedded() THEN
        v_owner := coldfront._marked_owner(coldfront._marked_uuid(p_ref));
    -- A database that has never had a token has adopted the table, and shares it on purpose.
    ELSIF v.tokens <> '{}' AND NOT coldfront._bakery_armed() THEN
        v_owner := p_request ->> 'owner' WHERE coldfront._has_other_owner(p_ref, coldfront._token_if_shown(p_ref));
    END IF;
    UPDATE coldfront.lake_token SET noted_by = v_owner
     WHERE iceberg_table = p_ref AND coldfront._neighbor_of(v_owner) IS NOT NULL;
    RETURN FOUND;
END
$$;

-- A transaction that has a snapshot from before the switch could not read the table afterward.
CREATE OR REPLACE FUNCTION coldfront._require_idle_database() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR v_attempt IN 1 .. 20 LOOP
        PERFORM pg_stat_clear_snapshot();
        IF NOT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database()
                          AND backend_type = 'client backend' AND backend_xmin IS NOT NULL) THEN
            RETURN;
        END IF;
        PERFORM pg_sleep(0.01);
    END LOOP;
    RAISE EXCEPTION 'it is in use' USING ERRCODE = '55006';
END
$$;

-- Runs in the copy. Returns the name of the new Iceberg table, or NULL if none is needed.
CREATE OR REPLACE FUNCTION coldfront._separate_table(p_ref text, p_request jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '500ms' AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref FOR NO KEY UPDATE;
    IF NOT FOUND OR EXISTS (SELECT FROM coldfront.offload_bucket WHERE url = p_request ->> 'bucket')
       OR coldfront._is_this_database((SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_ref))
       OR (coldfront._kind(v_entry) = 'read_only' AND NOT coldfront._lake_is_embedded()) THEN
        RETURN NULL;
    ELSIF coldfront._is_being_restored(NULL) THEN
        -- A dump with references makes a copy too, whose undrained changes may not have arrived yet.
        RAISE EXCEPTION 'it is being restored' USING ERRCODE = '55006';
    END IF;
    PERFORM coldfront._require_idle_database();
    PERFORM coldfront.make_independent(v_entry.schema_name, v_entry.table_name);
    PERFORM coldfront._require_idle_database();
    RETURN (SELECT nullif(iceberg_table, p_ref) FROM coldfront.tiered_views
             WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name));
EXCEPTION WHEN lock_not_available THEN
    RAISE EXCEPTION 'it is in use' USING ERRCODE = '55006';
WHEN disk_full OR object_in_use THEN
    RAISE;
WHEN OTHERS THEN
    -- The message goes to the roles of another database, and could quote rows.
    RAISE LOG 'coldfront: could not give % its own files in database %: %', p_ref, current_database(), SQLERRM;
    RAISE EXCEPTION 'copying has failed with %; see the server log', SQLSTATE USING ERRCODE = '55000';
END
$$;

-- Gives the result of _separate_table() the former name, which raw SQL and other engines use. The new table enters the
-- catalog only at the commit, so this needs another transaction. In a REST catalog, the original has that name.
CREATE OR REPLACE FUNCTION coldfront._keep_lake_name(p_new text, p_former text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '500ms' AS $$
DECLARE
    v_entry   coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v WHERE iceberg_table = p_new);
    v_foreign regclass := coldfront._foreign_table(v_entry.foreign_table);
    v_table   regclass := coldfront._heap_part(v_entry.foreign_table);
BEGIN
    IF NOT coldfront._lake_is_embedded() THEN
        RETURN;
    END IF;
    -- A statement may have begun since the commit. Others must not queue behind a long wait for it.
    FOR v_attempts_left IN REVERSE 60 .. 0 LOOP
        BEGIN
            PERFORM coldfront._lock_relation(coldfront._view_of(v_entry)), coldfront._lock_relation(v_table),
                    coldfront._lock_relation(v_foreign);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            IF v_attempts_left = 0 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.5);
        END;
    END LOOP;
    PERFORM coldfront._rename_lake_table(p_new, p_former, NULL, NULL);
    PERFORM coldfront._unguarded(v_foreign, format('ALTER FOREIGN TABLE %s OPTIONS (SET table_name %L)',
                                                   v_foreign, (parse_ident(p_former))[3]));
    UPDATE coldfront.lake_token SET iceberg_table = p_former WHERE iceberg_table = p_new;
    UPDATE coldfront.delta_base SET iceberg_table = p_former WHERE iceberg_table = p_new;
    DELETE FROM coldfront.lake_row_count WHERE iceberg_table = p_former;
    UPDATE coldfront.lake_row_count SET iceberg_table = p_former WHERE iceberg_table = p_new;
    DELETE FROM coldfront.lake_summary WHERE iceberg_table = p_former;
    UPDATE coldfront.lake_summary SET iceberg_table = p_former WHERE iceberg_table = p_new;
    UPDATE coldfront.tiered_views SET iceberg_table = p_former WHERE iceberg_table = p_new;
    PERFORM coldfront._forget_lake_table(p_new);
    PERFORM coldfront._note_cutover(p_former, pg_current_xact_id()::xid::text::bigint);
    PERFORM coldfront._forget_plans(v_foreign), coldfront._forget_plans(v_table);
END
$$;
