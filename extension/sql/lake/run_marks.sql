-- Detects clones that have all identifiers of their original, such as volume snapshots. See docs/internals/copies.md.
--
-- Each run of a primary leaves a mark with its random ID and a rising number, its beat, in the lake. The marks of all
-- runs with the same _owner_id() share one file. A beat is committed in coldfront.server_run before it is written, so
-- after a restart or a crash the database knows every mark. One that it does not know comes from another server.
--
-- A database without tables in a shared lake shares only what it publishes, and leaves its marks at such a location.

CREATE OR REPLACE FUNCTION coldfront._run_id() RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_run_id_wrapper';
CREATE OR REPLACE FUNCTION coldfront._renew_directory_stamp() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_renew_directory_stamp_wrapper';

CREATE OR REPLACE FUNCTION coldfront._mark_interval() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT current_setting('coldfront.mark_interval')::interval;
$$;

-- A physical copy has its own files if the warehouse is in the data directory. The function runs as its owner to read
-- the settings; it reveals nothing but the result.
CREATE OR REPLACE FUNCTION coldfront._lake_is_shared() RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._lake_is_configured()
       AND coldfront._embedded_warehouse() IS DISTINCT FROM coldfront._default_warehouse()
       AND NOT coldfront._warehouse_is_in_data_directory();
END
$$;

-- Whether marks protect the files of the lake.
CREATE OR REPLACE FUNCTION coldfront._uses_marks() RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._mark_interval() > '0' AND NOT pg_is_in_recovery() AND coldfront._lake_is_shared();
END
$$;

-- Whether they protect either those or published tables.
CREATE OR REPLACE FUNCTION coldfront._watches_marks() RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._mark_interval() > '0' AND NOT pg_is_in_recovery()
       AND (coldfront._lake_is_shared() OR coldfront._marks_location() IS NOT NULL);
END
$$;

-- Returns the databases that this one has recorded as the owners of its tables.
CREATE OR REPLACE FUNCTION coldfront._recorded_owners() RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT noted_by FROM coldfront.lake_token UNION SELECT dropped_by FROM coldfront.kept_table WHERE purged_at IS NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront._leaves_marks() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._watches_marks() AND (coldfront._owns_any_table() OR coldfront._marks_location() IS NOT NULL);
$$;

CREATE OR REPLACE FUNCTION coldfront._this_run() RETURNS coldfront.server_run
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.server_run WHERE (owner, run) = (SELECT coldfront._owner_id(), coldfront._run_id());
$$;

-- Reads the file with the marks of an owner, or replaces it by p_text. A REST catalog grants access only to the
-- locations of tables, so the file is kept with the oldest table that it shows, which all clones have too.
CREATE OR REPLACE FUNCTION coldfront._access_marks(p_owner text, p_text text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_file jsonb := jsonb_build_object('uuid', left(encode(sha256(convert_to(p_owner, 'UTF8')), 'hex'), 32)::uuid);
    v_ref  text;
    v_left bigint;
BEGIN
    IF coldfront._marks_location() IS NOT NULL THEN
        RETURN coldfront._access_location_marks((v_file ->> 'uuid')::uuid, p_text);
    ELSIF coldfront._lake_is_embedded() THEN
        RETURN coldfront._upkeep(v_file || jsonb_build_object(
            'task', CASE WHEN p_text IS NULL THEN 'owner' ELSE 'set_owner' END, 'owner', p_text)) #>> '{}';
    END IF;
    FOR v_ref, v_left IN
        WITH owners AS MATERIALIZED (SELECT o FROM coldfront._recorded_owners() AS o
                                      WHERE coldfront._is_this_database(o) = coldfront._is_this_database(p_owner))
        SELECT ref, least(count(*) OVER (), 10) - row_number() OVER (ORDER BY is_dropped, since, ref)
          FROM (SELECT iceberg_table, noted_by, false, created_at
                  FROM coldfront.tiered_views AS v JOIN coldfront.lake_token USING (iceberg_table)
                 WHERE coldfront._kind(v) <> 'read_only'
                UNION ALL
                SELECT stored_as, dropped_by, true, dropped_at FROM coldfront.kept_table WHERE purged_at IS NULL)
               AS t (ref, owner, is_dropped, since)
         WHERE owner IN (TABLE owners) ORDER BY is_dropped, since, ref LIMIT 10
    LOOP
        BEGIN
            RETURN coldfront._upkeep(v_file || jsonb_build_object(
                'task', CASE WHEN p_text IS NULL THEN 'run_mark' ELSE 'set_run_mark' END,
                'table', v_ref, 'text', p_text)) #>> '{}';
        EXCEPTION WHEN undefined_table OR invalid_schema_name OR object_not_in_prerequisite_state THEN
            NULL; -- Another server has dropped or replaced the table.
        WHEN io_error OR data_corrupted OR feature_not_supported THEN
            -- One broken table must not stop the maintenance of all others.
            IF v_left = 0 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    RETURN NULL;
END
$$;

-- Returns the marks of an owner by the IDs of their runs.
CREATE OR REPLACE FUNCTION coldfront._read_marks(p_owner text) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_text text;
BEGIN
    v_text := coldfront._access_marks(p_owner, NULL);
    -- A power cut can leave a new file empty.
    RETURN CASE WHEN v_text IS JSON OBJECT THEN v_text::jsonb - 'coldfront-checksum' ELSE '{}' END;
EXCEPTION WHEN insufficient_privilege OR invalid_authorization_specification THEN
    -- S3 denies access to a missing object unless the client may list the bucket. And a REST catalog can drop a table
    -- whose store rejects this server.
    RETURN '{}';
END
$$;

-- A database has forgotten the runs of an extension that it has dropped, so their marks are left out.
CREATE OR REPLACE FUNCTION coldfront._own_marks(p_owner text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(key, value), '{}')
      FROM jsonb_each(coldfront._read_marks(p_owner)), pg_extension AS e
     WHERE e.extname = 'coldfront' AND value ->> 'extension' = e.oid::text;
$$;

-- Writes the most recent ones of p_marks, together with that of this run. p_state is "yielded" or NULL.
-- The owner is the one that the caller has compared, because another process may yield at any time.
CREATE OR REPLACE FUNCTION coldfront._write_marks(p_owner text, p_marks jsonb, p_state text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._access_marks(p_owner, jsonb_object_agg(key, value)::text)
      FROM (SELECT key, value
              FROM jsonb_each(p_marks || jsonb_build_object(coldfront._run_id(), jsonb_strip_nulls(jsonb_build_object(
                       'extension', (SELECT oid FROM pg_extension WHERE extname = 'coldfront'),
                       'beat', greatest((coldfront._this_run()).beat,
                                        (p_marks -> coldfront._run_id() ->> 'beat')::bigint),
                       'moved', nullif(coldfront._has_moved(), false),
                       'started_at', pg_postmaster_start_time(), 'written_at', clock_timestamp(), 'state', p_state))))
             ORDER BY key = coldfront._run_id() DESC, (value ->> 'written_at')::timestamptz DESC LIMIT 32) AS recent;
$$;

-- Records for check() why this run's mark is missing, or with NULL that it has been written.
CREATE OR REPLACE FUNCTION coldfront._note_mark_error(p_message text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_message IS NOT NULL THEN
        RAISE WARNING 'coldfront: could not leave the mark of this server in the lake: %', p_message
            USING HINT = 'Clones of this server cannot notice it until the lake is writable.';
    END IF;
    -- A clone can yield in a reader's transaction.
    IF NOT current_setting('transaction_read_only')::boolean THEN
        UPDATE coldfront.server_run SET error = p_message
         WHERE (owner, run) = (coldfront._owner_id(), coldfront._run_id()) AND error IS DISTINCT FROM p_message;
    END IF;
END
$$;

-- Like _write_marks. A full disk must not prevent the removal of files, nor read-only credentials a copy's yielding.
CREATE OR REPLACE FUNCTION coldfront._try_write_marks(p_owner text, p_marks jsonb, p_state text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._write_marks(p_owner, p_marks, p_state);
    PERFORM coldfront._note_mark_error(NULL) WHERE p_state IS NULL;
EXCEPTION WHEN io_error OR disk_full OR insufficient_privilege THEN
    PERFORM coldfront._note_mark_error(SQLERRM);
END
$$;

-- Returns the marks of other runs that this database has recorded, or that p_marks has, and that are not dismissed.
CREATE OR REPLACE FUNCTION coldfront._rivals(p_marks jsonb) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH own AS (SELECT * FROM coldfront.server_run WHERE owner = (SELECT coldfront._owner_id()))
    SELECT coalesce(jsonb_object_agg(key, value), '{}')
      FROM jsonb_each((SELECT coalesce(jsonb_object_agg(key, value), '{}') FROM own, jsonb_each(rivals)) || p_marks)
     WHERE key <> coldfront._run_id() AND key NOT IN (SELECT run FROM own)
       AND value ->> 'state' IS DISTINCT FROM 'dismissed';
$$;

-- Makes this server a copy like any other. With p_tells, the other server is left a mark that stops its removals.
CREATE OR REPLACE FUNCTION coldfront._yield(p_owner text, p_marks jsonb, p_tells boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._try_write_marks(p_owner, p_marks, 'yielded') WHERE p_tells;
    PERFORM coldfront._renew_directory_stamp() WHERE p_owner = coldfront._owner_id();
    RAISE LOG 'coldfront: this server is a clone of another one that uses the same storage, and now counts as a copy'
        USING HINT = 'See coldfront.check().';
END
$$;

-- Whether _yield() has extended the stamp of this data directory, or of the one from which it was copied.
CREATE OR REPLACE FUNCTION coldfront._has_yielded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT split_part(coldfront._server_id(), '/', 3) LIKE '%-%';
$$;

-- Reads the marks. If they show that this server is the clone, it yields and the result is NULL.
CREATE OR REPLACE FUNCTION coldfront._compare_marks(p_owner text) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_marks jsonb := coldfront._own_marks(p_owner);
    v_found record;
BEGIN
    -- Another process has yielded in the meantime.
    IF p_owner <> coldfront._owner_id() THEN
        RETURN NULL;
    END IF;
    SELECT bool_or(m.value ->> 'state' = 'dismissed' AND (r.run IS NOT NULL OR m.is_own)) AS is_dismissed,
           -- The data directory was copied during that run, which then went on.
           bool_or(NOT m.is_own AND (m.value ->> 'beat')::bigint > r.beat) AS is_behind,
           -- Both runs continue the same state. Either may be the original, so the other one stops removing files too.
           -- One that has moved waits for an administrator anyway, and must not stop a server that has stayed.
           bool_or(NOT m.is_own AND r.run IS NULL AND NOT m.value ? 'state' AND NOT coldfront._rivals('{}') ? m.key
                   AND (NOT m.value ? 'moved' OR coldfront._has_moved())
                   AND (m.value ->> 'started_at')::timestamptz < pg_postmaster_start_time()) AS is_later
      INTO v_found
      FROM (SELECT *, key = coldfront._run_id() AS is_own FROM jsonb_each(v_marks)) AS m
      LEFT JOIN coldfront.server_run AS r ON (r.owner, r.run) = (p_owner, m.key);
    IF v_found.is_dismissed THEN
        PERFORM coldfront._yield(p_owner, v_marks, false);
    ELSIF v_found.is_behind THEN
        PERFORM coldfront._yield(p_owner, v_marks, v_marks ? coldfront._run_id());
    ELSIF v_found.is_later THEN
        PERFORM coldfront._yield(p_owner, v_marks, true);
    ELSE
        RETURN v_marks;
    END IF;
    RETURN NULL;
END
$$;

-- Lets a clone yield before the background worker has read the marks. A fault of the lake is left to the caller's
-- own requests.
CREATE OR REPLACE FUNCTION coldfront._notice_clone() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._compare_marks(coldfront._owner_id())
      WHERE coldfront._uses_marks() AND coldfront._owns_any_table();
EXCEPTION WHEN io_error OR data_corrupted OR feature_not_supported OR undefined_object
               OR sqlclient_unable_to_establish_sqlconnection OR invalid_authorization_specification THEN
    NULL;
END
$$;

-- Records the next beat of this run. _leave_mark() writes it in a later transaction. Returns _watches_marks().
CREATE OR REPLACE FUNCTION coldfront._note_run() RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._leaves_marks() THEN
        -- The beat must survive a crash. A standby has another identity, and does not need it.
        PERFORM set_config('synchronous_commit', 'local', true);
        INSERT INTO coldfront.server_run AS r (run) VALUES (coldfront._run_id())
            ON CONFLICT (owner, run) DO UPDATE SET beat = r.beat + 1;
    END IF;
    RETURN coldfront._watches_marks();
END
$$;

-- Compares the marks, records those of other runs, and writes that of this one.
CREATE OR REPLACE FUNCTION coldfront._leave_mark() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_run   coldfront.server_run := coldfront._this_run();
    v_marks jsonb;
BEGIN
    IF v_run.run IS NULL OR NOT coldfront._leaves_marks() THEN
        RETURN;
    END IF;
    PERFORM set_config('synchronous_commit', 'local', true), coldfront._lock_marks();
    v_marks := coldfront._compare_marks(v_run.owner);
    IF v_marks IS NOT NULL THEN
        PERFORM coldfront._try_write_marks(v_run.owner, v_marks, NULL), coldfront._watch_predecessors();
        UPDATE coldfront.server_run
           SET compared_at = coalesce(compared_at, clock_timestamp()), rivals = coldfront._rivals(v_marks)
         WHERE (owner, run) = (v_run.owner, v_run.run);
    END IF;
END
$$;

-- Keeps the processes of this server from overwriting each other's changes to the marks.
CREATE OR REPLACE FUNCTION coldfront._lock_marks() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_marks'));
$$;

-- The task of the background worker, which visits the databases one at a time.
CREATE OR REPLACE FUNCTION coldfront._renew_mark() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_error record := coldfront._error_of('SELECT coldfront._leave_mark()', '20 seconds');
BEGIN
    IF v_error.state IS NOT NULL THEN
        PERFORM coldfront._note_mark_error(v_error.message);
    ELSIF coldfront._may_confirm_succession() THEN
        -- The upkeep worker repeats this without a time limit, and logs its errors.
        PERFORM coldfront._error_of('SELECT coldfront._mark_inherited_tables()', '1 minute');
    END IF;
END
$$;

-- Whether an original could still be writing without having left a mark since this run began.
CREATE OR REPLACE FUNCTION coldfront._awaits_marks() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._watches_marks()
       AND ((coldfront._this_run()).compared_at + coldfront._mark_interval() <= clock_timestamp()) IS NOT TRUE;
$$;

-- The same for the files of the lake.
CREATE OR REPLACE FUNCTION coldfront._is_new_run() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._uses_marks() AND coldfront._awaits_marks();
$$;

CREATE OR REPLACE FUNCTION coldfront._rival_advice() RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN 'In the copy, run SELECT coldfront.make_independent(). '
       'Afterward, or if the copy is no longer needed, run SELECT coldfront.dismiss_copies() in the original';

-- Describes the runs that _rivals() has returned, or returns NULL if there are none.
CREATE OR REPLACE FUNCTION coldfront._describe_rivals(p_rivals jsonb) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'another server with the same identifiers, such as a clone of this one''s volume, has used the lake at '
           || date_trunc('second', max((value ->> 'written_at')::timestamptz))
      FROM jsonb_each(p_rivals);
$$;

-- Raises an error if another run has written to the lake, and may need the files of a table.
CREATE OR REPLACE FUNCTION coldfront._require_no_rival(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_marks jsonb;
    v_cause text;
BEGIN
    IF NOT coldfront._uses_marks() THEN
        RETURN;
    END IF;
    v_marks := coldfront._compare_marks(coldfront._owner_id());
    PERFORM coldfront._raise_other_owner(p_ref)
       FROM coldfront.lake_token JOIN coldfront.tiered_views USING (iceberg_table)
      WHERE iceberg_table = p_ref AND NOT coldfront._is_this_database(noted_by);
    IF v_marks IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot remove files of %, because this server is a clone of its owner', p_ref
            USING ERRCODE = '55000', HINT = 'See coldfront.check().';
    END IF;
    v_cause := coalesce(coldfront._describe_rivals(coldfront._rivals(v_marks)),
                        coldfront._describe_unaccounted(coldfront._unaccounted_commit(p_ref)));
    IF v_cause IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot remove files of %, because %', p_ref, v_cause
            USING ERRCODE = '55000', HINT = coldfront._rival_advice() || '.';
    END IF;
END
$$;

-- Precedes every removal of a table's files.
CREATE OR REPLACE FUNCTION coldfront._require_sole_run(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_no_rival(p_ref), coldfront._require_original(p_ref);
$$;

CREATE OR REPLACE FUNCTION coldfront.dismiss_copies() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_owner text := coldfront._owner_id();
    v_marks jsonb;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._lock_marks(), coldfront._dismiss_commits(NULL);
    v_marks := CASE WHEN coldfront._leaves_marks() THEN coldfront._compare_marks(v_owner) ELSE '{}' END;
    IF v_marks IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot dismiss the copies of this database, because it is a copy itself'
            USING ERRCODE = '55000', HINT = 'See coldfront.check().';
    END IF;
    SELECT v_marks || jsonb_object_agg(key, value || '{"state": "dismissed"}') INTO v_marks
      FROM jsonb_each(coldfront._rivals(v_marks));
    UPDATE coldfront.server_run SET rivals = '{}' WHERE rivals <> '{}';
    PERFORM coldfront._access_marks(v_owner, v_marks::text) WHERE v_marks IS NOT NULL AND coldfront._leaves_marks();
END
$$;
COMMENT ON FUNCTION coldfront.dismiss_copies IS
    'Lets this database remove files again after it has noticed a copy, even if the copy still needs them. A clone '
    'that still takes itself for the owner becomes a copy';

-- Warns before a take-over if the owner of a table has recently left a mark.
CREATE OR REPLACE FUNCTION coldfront._warn_of_live_owner(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_seen timestamptz;
BEGIN
    IF NOT coldfront._uses_marks() THEN
        RETURN;
    END IF;
    SELECT max((value ->> 'written_at')::timestamptz) INTO v_seen
      FROM (SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_entry.iceberg_table
            UNION
            SELECT coldfront._marked_owner(p_entry.table_uuid) WHERE coldfront._lake_is_embedded()
            UNION
            -- After a failover, the two above may still name the owner's predecessor.
            (SELECT owner FROM coldfront.server_run ORDER BY began_at DESC LIMIT 2)) AS o (owner),
           jsonb_each(CASE WHEN NOT coldfront._is_this_database(o.owner) THEN coldfront._read_marks(o.owner) END)
     WHERE NOT value ? 'state' AND NOT coldfront._owns_files(p_entry.iceberg_table);
    v_seen := greatest(v_seen, coldfront._predecessor_seen_at(p_reads_marks => false));
    IF v_seen > clock_timestamp() - 2 * coldfront._mark_interval() THEN
        RAISE WARNING 'coldfront: the owner of %.% was running at %, and may still be in use',
            quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name), date_trunc('second', v_seen)
            USING DETAIL = 'From now on, this database removes the files that only the former owner needs.',
                  HINT = format('If this is a mistake, run SELECT coldfront.take_over(%L, %L) in the former owner, '
                                'and then SELECT coldfront.make_independent() here.',
                                p_entry.schema_name, p_entry.table_name);
    END IF;
END
$$;
