-- Dropped tables that still have their files. They stay in the catalog under another name (see lake/pending_drops.sql),
-- so relocation moves them and the orphan task of a neighboring table spares them like any other table.

CREATE OR REPLACE FUNCTION coldfront._rest_lake_key() RETURNS bytea
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_key() WHERE NOT coldfront._lake_is_embedded();
$$;

-- Returns when the background worker removes the files, or NULL if it never does.
CREATE OR REPLACE FUNCTION coldfront._purge_time(p coldfront.kept_table) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.dropped_at + coldfront._recovery_window()
     WHERE p.expires AND p.lake IS NOT DISTINCT FROM coldfront._rest_lake_key()
       AND coldfront._is_this_database(p.dropped_by) AND NOT coldfront._keeps_all_files();
$$;

CREATE OR REPLACE VIEW coldfront.dropped_tables AS
    SELECT k.schema_name, k.table_name, k.table_uuid, k.dropped_at, coldfront._purge_time(k) AS purge_after,
           k.stored_as AS iceberg_table, k.obstacle, k.error
      FROM coldfront.kept_table AS k WHERE k.purged_at IS NULL;
COMMENT ON VIEW coldfront.dropped_tables IS 'Dropped tables that still have their files';
GRANT SELECT ON coldfront.dropped_tables TO coldfront_admin;

-- Returns the committed table that the catalog has under a name.
-- Returns no row if there is none or its metadata is lost.
CREATE OR REPLACE FUNCTION coldfront._identify(p_ref text) RETURNS TABLE (uuid text, token text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._lake_is_embedded() THEN
        RETURN QUERY SELECT r ->> 'uuid', r ->> 'token'
                       FROM coldfront._upkeep(jsonb_build_object('task', 'identify', 'table', p_ref)) AS r
                      WHERE r <> 'null';
    ELSIF coldfront._metadata_location(p_ref) IS NOT NULL AND NOT coldfront._is_lost(p_ref) THEN
        RETURN QUERY SELECT coldfront._lake_uuid(p_ref), coldfront._lake_token(p_ref);
    END IF;
END
$$;

-- Returns the name that undrop_table() gives to an Iceberg table if its previous name is in use.
CREATE OR REPLACE FUNCTION coldfront._alternative_name(p_ref text, p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(n[2], n[3] || '_' || right(p_uuid, 8)) FROM parse_ident(p_ref) AS n;
$$;

-- Looks for the table that was named p_ref, under each name that a drop or an undrop can have given it since.
CREATE OR REPLACE FUNCTION coldfront._find_lake_table(p_ref text, p_uuid text, OUT ref text, OUT token text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r, i.token
      FROM unnest(ARRAY[coldfront._dropped_name(p_ref, p_uuid), p_ref,
                        coldfront._alternative_name(p_ref, p_uuid)]) AS r,
           coldfront._identify(r) AS i
     WHERE i.uuid = p_uuid LIMIT 1;
$$;

-- Renames a table within its namespace, and returns false if the catalog refuses. In a REST catalog this takes effect
-- immediately and is not rolled back.
CREATE OR REPLACE FUNCTION coldfront._rename_lake_table(p_from text, p_to text, p_uuid text, p_token text)
    RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._lake_is_embedded() THEN
        RETURN coldfront._upkeep(
            jsonb_build_object('task', 'rename', 'table', p_from, 'to', p_to, 'uuid', p_uuid, 'token', p_token));
    END IF;
    UPDATE coldfront_catalog.iceberg_tables AS t SET table_name = (parse_ident(p_to))[3] FROM parse_ident(p_from) AS n
     WHERE (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3]);
    RETURN FOUND;
END
$$;

-- Records that the table which now has a relation's Iceberg name keeps its files.
CREATE OR REPLACE FUNCTION coldfront._keep_table(p coldfront.tiered_views, p_uuid text, p_token text,
                                                 p_expires boolean, p_obstacle text)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.kept_table WHERE table_uuid = p_uuid;
    INSERT INTO coldfront.kept_table (table_uuid, schema_name, table_name, iceberg_table, stored_as, token,
                                      lake, expires, obstacle)
    VALUES (p_uuid, p.schema_name, p.table_name, p.iceberg_table, coldfront._dropped_name(p.iceberg_table, p_uuid),
            p_token, coldfront._rest_lake_key(), p_expires, p_obstacle);
$$;

-- The window begins at the commit, because every earlier recovery target still has the table.
CREATE OR REPLACE FUNCTION coldfront._start_recovery_windows() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.kept_table AS k SET dropped_at = clock_timestamp() FROM coldfront.pending_drop AS d
     WHERE d.dropped_in = pg_current_xact_id() AND d.table_uuid = k.table_uuid AND NOT d.purge;
$$;

-- Returns true if none of this database's tables uses an Iceberg name. A dropped table still has the name if its rename
-- failed or an undrop was rolled back, and is then renamed here.
CREATE OR REPLACE FUNCTION coldfront._vacate_lake_name(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
    v_name text;
BEGIN
    IF coldfront._drops_lake_table(p_ref) OR coldfront._is_being_dropped(p_ref)
            OR EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref) THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM coldfront.kept_table
                       WHERE iceberg_table = p_ref AND lake = coldfront._rest_lake_key()) THEN
        RETURN true;
    END IF;
    PERFORM coldfront._repeat_drop(d) FROM coldfront.pending_drop AS d
      WHERE iceberg_table = p_ref AND purge AND lake = coldfront._lake_key();
    SELECT * INTO v_kept FROM coldfront.kept_table
     WHERE table_uuid = (SELECT uuid FROM coldfront._identify(p_ref)) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN true;
    -- Somebody wants a table that has survived its purge.
    ELSIF NOT coldfront._is_this_database(v_kept.dropped_by) OR v_kept.purged_at IS NOT NULL
          OR (v_kept.error IS NOT NULL AND NOT v_kept.expires) THEN
        RETURN false;
    END IF;
    PERFORM coldfront._publish_pending(p_ref);
    v_name := coldfront._dropped_name(p_ref, v_kept.table_uuid);
    IF NOT coldfront._rename_lake_table(p_ref, v_name, v_kept.table_uuid, v_kept.token) THEN
        RETURN false;
    END IF;
    UPDATE coldfront.kept_table SET stored_as = v_name WHERE table_uuid = v_kept.table_uuid;
    RETURN true;
END
$$;

-- Gives the table with UUID p_uuid, which was named p_ref before it was dropped, the name p_to.
CREATE OR REPLACE FUNCTION coldfront._restore_lake_name(p_ref text, p_uuid text, p_to text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record := coldfront._find_lake_table(p_ref, p_uuid);
BEGIN
    IF v_found.ref <> p_to THEN
        PERFORM coldfront._rename_lake_table(v_found.ref, p_to, p_uuid, v_found.token);
    END IF;
    IF NOT EXISTS (SELECT FROM coldfront._identify(p_to) WHERE uuid = p_uuid) THEN
        RAISE EXCEPTION 'coldfront: could not rename Iceberg table % to %', coalesce(v_found.ref, p_ref), p_to
            USING ERRCODE = '55000', HINT = 'Check that the catalog allows this server to rename tables.';
    END IF;
END
$$;

-- Puts a relation's table back under its name in a REST catalog, if the original of this database has dropped it. A
-- table that the original created under the same name afterwards is kept as a dropped table.
CREATE OR REPLACE FUNCTION coldfront._reinstate_lake_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_other record;
    v_aside text;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views AS t
     WHERE (schema_name, table_name) = (p_schema, p_table) AND coldfront._kind(t) <> 'read_only'
       AND table_uuid IS NOT NULL;
    IF NOT FOUND THEN
        RETURN;
    ELSIF coldfront._lake_is_embedded() THEN
        PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
        RETURN;
    END IF;
    SELECT * INTO v_other FROM coldfront._identify(v_entry.iceberg_table);
    IF v_other.uuid = v_entry.table_uuid THEN
        PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
        RETURN;
    ELSIF (coldfront._find_lake_table(v_entry.iceberg_table, v_entry.table_uuid)).ref IS NULL THEN
        RETURN;
    END IF;
    -- The row lock excludes concurrent calls, and fails in a read-only transaction before the catalog is changed.
    PERFORM FROM coldfront.tiered_views WHERE iceberg_table = v_entry.iceberg_table FOR NO KEY UPDATE;
    IF v_other.uuid IS NOT NULL AND v_other.token IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot take over %.% because another program has created the Iceberg table %',
            quote_ident(p_schema), quote_ident(p_table), v_entry.iceberg_table
            USING ERRCODE = '42P07', HINT = 'Rename that table in the catalog, and try again.';
    ELSIF v_other.uuid IS NOT NULL THEN
        v_aside := coldfront._dropped_name(v_entry.iceberg_table, v_other.uuid);
        PERFORM coldfront._keep_table(v_entry, v_other.uuid, v_other.token, false,
                                      'It was created after this database was copied.');
        PERFORM coldfront._restore_lake_name(v_entry.iceberg_table, v_other.uuid, v_aside);
        RAISE WARNING 'coldfront: renamed the newer Iceberg table % to %', v_entry.iceberg_table, v_aside
            USING HINT = 'It is listed in coldfront.dropped_tables, and is kept until you purge it.';
    END IF;
    PERFORM coldfront._restore_lake_name(v_entry.iceberg_table, v_entry.table_uuid, v_entry.iceberg_table);
    PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
END
$$;

-- An adopted table is in use again, so it must not expire. If it is writable, its saved definition may become outdated.
CREATE OR REPLACE FUNCTION coldfront._adopt_kept_table(p_ref text, p_writable boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
BEGIN
    SELECT * INTO v_kept FROM coldfront.kept_table
     WHERE table_uuid = (SELECT coldfront._lake_uuid(p_ref)) AND p_ref IN (stored_as, iceberg_table);
    PERFORM coldfront._cancel_purge(v_kept.table_uuid, p_ref, NULL) WHERE FOUND;
    IF FOUND AND p_writable THEN
        INSERT INTO coldfront.lake_token
        VALUES (p_ref, array_remove(ARRAY[v_kept.token], NULL), v_kept.dropped_by)
            ON CONFLICT DO NOTHING;
        DELETE FROM coldfront.kept_table WHERE table_uuid = v_kept.table_uuid;
    END IF;
END
$$;

-- Locks and returns the dropped table that a user has named. It must belong to this database and be unused.
CREATE OR REPLACE FUNCTION coldfront._lock_kept_table(p_schema text, p_table text, p_uuid text)
    RETURNS coldfront.kept_table
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text := concat(quote_ident(p_schema), '.', quote_ident(p_table));
    v_kept coldfront.kept_table;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._await_relocation(), coldfront._notice_clone();
    SELECT (k).* INTO v_kept
      FROM (SELECT k FROM coldfront.kept_table AS k
             WHERE (schema_name, table_name) = (p_schema, p_table) AND table_uuid = coalesce(p_uuid, table_uuid)
             ORDER BY dropped_at DESC OFFSET 0) AS named
     WHERE CASE WHEN (k).purged_at IS NULL THEN true
                WHEN (k).purged_at <> now() THEN coldfront._surviving_name(k) IS NOT NULL END LIMIT 1;
    -- The transaction that dropped the table holds its write lock until it has sent the rename.
    PERFORM coldfront._claim_iceberg_lock(v_kept.iceberg_table) WHERE FOUND;
    -- The background worker locks these rows in the same order.
    PERFORM FROM coldfront.pending_drop WHERE table_uuid = v_kept.table_uuid FOR UPDATE;
    SELECT * INTO v_kept FROM coldfront.kept_table WHERE table_uuid = v_kept.table_uuid FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: dropped table % does not exist', v_name USING ERRCODE = '42P01',
            HINT = 'The dropped tables that still have their files are listed in coldfront.dropped_tables.';
    ELSIF EXISTS (SELECT FROM coldfront.pending_drop
                   WHERE table_uuid = v_kept.table_uuid AND dropped_in = pg_current_xact_id()) THEN
        RAISE EXCEPTION 'coldfront: table % was dropped in this transaction', v_name USING ERRCODE = '55000',
            HINT = 'Commit or roll back the transaction first.';
    ELSIF NOT coldfront._is_this_database(v_kept.dropped_by)
          OR v_kept.lake IS DISTINCT FROM coldfront._rest_lake_key() THEN
        RAISE EXCEPTION 'coldfront: dropped table % belongs to another database or catalog', v_name
            USING ERRCODE = '55000',
                  HINT = 'If this database replaces the other one, or the catalog has a new address, run '
                         'SELECT coldfront.take_over_dropped_tables().';
    ELSIF EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = v_kept.table_uuid) THEN
        RAISE EXCEPTION 'coldfront: the Iceberg table of dropped table % has been adopted', v_name
            USING ERRCODE = '55006', HINT = 'Release it first with coldfront.release_iceberg_table().';
    END IF;
    -- A rename takes effect at once, and the guard of a REST catalog does not see it.
    PERFORM coldfront._require_writer(v_kept.stored_as, v_kept.dropped_by) WHERE v_kept.lake IS NOT NULL;
    RETURN v_kept;
END
$$;

-- Returns the current name of a dropped table, or NULL if it is not shown or another database has taken it over.
CREATE OR REPLACE FUNCTION coldfront._locate_kept_table(p coldfront.kept_table) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.ref FROM coldfront._find_lake_table(p.iceberg_table, p.table_uuid) AS f
     WHERE CASE WHEN p.lake IS NULL THEN coldfront._is_this_database(coldfront._marked_owner(p.table_uuid)) IS NOT FALSE
                ELSE f.token IS NULL OR f.token = p.token END;
$$;

CREATE OR REPLACE FUNCTION coldfront._forget_kept_table(p_uuid text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.pending_drop WHERE table_uuid = p_uuid;
    DELETE FROM coldfront.kept_table WHERE table_uuid = p_uuid;
$$;

-- Removes a dropped table when the transaction commits. p_ref is the result of _locate_kept_table.
CREATE OR REPLACE FUNCTION coldfront._purge_kept_table(p coldfront.kept_table, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.pending_drop WHERE table_uuid = p.table_uuid;
    DELETE FROM coldfront.kept_table WHERE table_uuid = p.table_uuid AND lake IS NULL;
    PERFORM coldfront._note_purge(p.table_uuid);
    PERFORM coldfront._require_unregistered(coalesce(p_ref, p.stored_as), p.table_uuid);
    IF p_ref IS NOT NULL THEN
        PERFORM coldfront._drop_lake_table(p_ref, true);
        RETURN;
    ELSIF p.lake IS NULL THEN
        PERFORM coldfront._require_missing(p.stored_as, p.table_uuid);
        PERFORM coldfront._drop_lake_table(p.stored_as, false);
    END IF;
    RAISE NOTICE
        'coldfront: removed no files of dropped table %.%, because it is missing or another database has taken it over',
        quote_ident(p.schema_name), quote_ident(p.table_name);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.purge_dropped_table(p_schema text, p_table text, p_uuid text DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table := coldfront._lock_kept_table(p_schema, p_table, p_uuid);
    v_ref  text;
BEGIN
    IF p_uuid IS NULL AND EXISTS (SELECT FROM coldfront.dropped_tables WHERE table_uuid <> v_kept.table_uuid
                                     AND (schema_name, table_name) = (p_schema, p_table)) THEN
        RAISE EXCEPTION 'coldfront: more than one dropped table is named %.%',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P09', HINT = 'Pass the table_uuid from coldfront.dropped_tables as p_uuid.';
    END IF;
    v_ref := coldfront._locate_kept_table(v_kept);
    PERFORM coldfront._refuse_protected(v_ref, v_kept.schema_name, v_kept.table_name) WHERE v_ref IS NOT NULL;
    PERFORM coldfront._purge_kept_table(v_kept, v_ref);
    PERFORM coldfront._erase_cached_table(v_kept.table_uuid);
END
$$;
COMMENT ON FUNCTION coldfront.purge_dropped_table IS
    'Removes the files of a dropped table without waiting for the recovery window';

CREATE OR REPLACE FUNCTION coldfront._take_dropped_tables(p_from_neighbors boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._reject_on_standby(), coldfront._notice_clone();
    -- Another database of this cluster may have restored a table that it had dropped.
    SELECT coldfront._replace_neighbors(stored_as, table_uuid, dropped_by) FROM coldfront.kept_table
     WHERE purged_at IS NULL AND (p_from_neighbors OR coldfront._neighbor_of(dropped_by) IS NULL)
       AND split_part(dropped_by, '/', 2) <> split_part(coldfront._owner_id(), '/', 2);
    UPDATE coldfront.kept_table AS k SET dropped_by = coldfront._claimant(dropped_by), lake = coldfront._rest_lake_key()
     WHERE (p_from_neighbors OR coldfront._neighbor_of(k.dropped_by) IS NULL)
       AND (k.lake IS NOT DISTINCT FROM coldfront._rest_lake_key()
            OR (coldfront._find_lake_table(k.iceberg_table, k.table_uuid)).ref IS NOT NULL);
    SELECT coldfront._mark_owner(stored_as) FROM coldfront.kept_table
     WHERE lake IS NULL AND coldfront._neighbor_of(dropped_by) IS NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront.take_over_dropped_tables() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._take_dropped_tables(true)';
COMMENT ON FUNCTION coldfront.take_over_dropped_tables IS
    'Makes this database the owner of its dropped tables, so that it can restore and purge them. Call it also after '
    'changing the address of a REST catalog';

-- Returns the next tables whose recovery window has passed, or whose purge is due for a review. Their number is limited
-- because each takes a lock.
CREATE OR REPLACE FUNCTION coldfront._expired_tables() RETURNS SETOF coldfront.kept_table
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.kept_table AS k
     WHERE k.retry_at <= now()
       AND (k.purged_at IS NOT NULL
            OR (k.dropped_at <= (SELECT now() - coldfront._recovery_window()) AND coldfront._purge_time(k) <= now()))
       AND NOT EXISTS (SELECT FROM coldfront.pending_drop AS d WHERE d.table_uuid = k.table_uuid)
     LIMIT 20;
$$;

CREATE OR REPLACE FUNCTION coldfront._purge_expired_tables() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
    v_ref  text;
BEGIN
    -- Another server of a mesh may have adopted a table.
    UPDATE coldfront.kept_table SET expires = false
     WHERE expires AND table_uuid IN (SELECT table_uuid FROM coldfront.tiered_views);
    FOR v_kept IN SELECT * FROM coldfront.kept_table
                   WHERE (expires OR purged_at IS NOT NULL)
                     AND table_uuid IN (SELECT table_uuid FROM coldfront._expired_tables())
                     FOR UPDATE SKIP LOCKED LOOP
        BEGIN
            PERFORM coldfront._review_purge(v_kept) WHERE v_kept.purged_at IS NOT NULL;
            CONTINUE WHEN FOUND;
            v_ref := coldfront._locate_kept_table(v_kept);
            IF v_ref NOT IN (v_kept.stored_as, coldfront._dropped_name(v_kept.iceberg_table, v_kept.table_uuid)) THEN
                RAISE EXCEPTION 'it has been renamed to % and may be in use', v_ref USING ERRCODE = '55006';
            END IF;
            PERFORM coldfront._purge_kept_table(v_kept, v_ref);
        EXCEPTION WHEN OTHERS THEN
            UPDATE coldfront.kept_table SET error = SQLERRM, retry_at = now() + interval '5 minutes'
             WHERE table_uuid = v_kept.table_uuid;
            -- If the catalog or the engine is down, the other tables would fail too.
            EXIT WHEN SQLSTATE IN ('08001', '58000');
        END;
    END LOOP;
END
$$;
