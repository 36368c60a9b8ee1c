-- Each primary leaves a daily list of the objects that it needs in each of its buckets, from which expire-bucket knows
-- what to keep. See common/lake/src/offload/retention.rs.
--
-- The lists of a server have a random name. It chooses a new one whenever it could be a copy, and if it finds a list
-- under its name that it has not planned, which must be that of a clone. No server's list then ends another's.

-- A list is made from the files of the warehouse. Under another setting, it would lack the stub files of the default
-- one, to which the database can still return. Its last list then stays in force.
CREATE OR REPLACE FUNCTION coldfront._can_list() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._embedded_warehouse() IS NOT DISTINCT FROM coldfront._default_warehouse();
$$;

-- With the host and the directory, this tells an administrator whose list it is.
CREATE OR REPLACE FUNCTION coldfront._lister_description() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('database %I%s', current_database(), ' of cluster ' || nullif(current_setting('cluster_name'), ''));
$$;

-- Adds the current position in the WAL as that of today, unless today has one.
CREATE OR REPLACE FUNCTION coldfront._with_position(p_positions jsonb) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object((coldfront._unix_ms(clock_timestamp()) / 86400000 * 86400000)::text,
                              pg_current_wal_insert_lsn()) || p_positions;
$$;

-- Gives this server a new name in a bucket. Its last one is a former self only if nothing but the mount has changed.
CREATE OR REPLACE FUNCTION coldfront._rename_lister(p_url text, p_planned_at timestamptz) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket
       SET (server, owner, planned_at, listed_at, inherited_at)
           = (gen_random_uuid(), coldfront._lister_id(), p_planned_at, NULL, coalesce(listed_at, inherited_at)),
           former_servers = CASE WHEN owner = coldfront._lister_id() THEN former_servers
                                 WHEN starts_with(owner, coldfront._owner_id() || '/') THEN former_servers || server
                                 ELSE '{}' END
     WHERE url = p_url;
$$;

-- Whether this server has given up a bucket, and has told it so.
CREATE OR REPLACE FUNCTION coldfront._has_left_bucket(p_bucket coldfront.offload_bucket) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_bucket.error IS NULL AND p_bucket.survey ->> 'used_objects' IS NOT DISTINCT FROM '0'
           AND p_bucket.survey ? 'has_left'
           AND NOT EXISTS (SELECT FROM coldfront.offload_policy WHERE bucket = p_bucket.url);
$$;

-- Whether expire-bucket has been told to pass over a bucket. That ends if the server returns to it.
CREATE OR REPLACE FUNCTION coldfront._is_forgotten(p_bucket coldfront.offload_bucket) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._has_left_bucket(p_bucket) AND p_bucket.survey ? 'is_forgotten';
$$;

-- A clone also shares this server's name in the buckets that it has left, where its backups may still need objects. The
-- server therefore leaves them again under a new name.
CREATE OR REPLACE FUNCTION coldfront._part_from_clone() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket AS b
       SET (survey, planned_at, listed_at, inherited_at)
           = (survey - '{has_left, is_untold}'::text[], NULL, NULL, coalesce(listed_at, inherited_at))
     WHERE coldfront._has_left_bucket(b) AND NOT coldfront._is_forgotten(b);
$$;

CREATE OR REPLACE FUNCTION coldfront._note_bucket_error(p_url text, p_message text, p_detail text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket
       SET error = concat_ws(': ', regexp_replace(p_message, '^coldfront: ', ''), nullif(p_detail, '')),
           attempted_at = clock_timestamp()
     WHERE url = p_url;
    SELECT coldfront._leave_failing_bucket(p_url);
$$;

-- Whether a stub file names an object in a bucket. This sends no request to the bucket.
CREATE OR REPLACE FUNCTION coldfront._needs_bucket(p_url text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coldfront._can_list() AND coldfront._needed_objects(p_url) -> 'keys' <> '[]';
END
$$;

-- Resumes the lists in each bucket that this server has left but needs. It looks daily, or at once with p_is_urgent.
CREATE OR REPLACE FUNCTION coldfront._return_to_buckets(p_is_urgent boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url text;
BEGIN
    FOR v_url IN SELECT url FROM coldfront.offload_bucket AS b
                  WHERE coldfront._has_left_bucket(b)
                    AND (p_is_urgent OR clock_timestamp() - attempted_at NOT BETWEEN '0' AND '1 day')
                  ORDER BY url LOOP
        BEGIN
            IF coldfront._needs_bucket(v_url) THEN
                -- The server has dismissed itself, so its last list no longer counts.
                UPDATE coldfront.offload_bucket
                   SET (survey, listed_at) = (survey - 'has_left', NULL),
                       inherited_at = coalesce(CASE WHEN owner <> coldfront._lister_id() THEN listed_at END,
                                               inherited_at)
                 WHERE url = v_url;
            ELSE
                UPDATE coldfront.offload_bucket SET attempted_at = clock_timestamp() WHERE url = v_url;
                PERFORM coldfront._repeat_departure(v_url) WHERE NOT p_is_urgent;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            -- This is no fault of the bucket, and the next call tries again.
            RAISE LOG 'coldfront: could not look for files that are still in %: %', v_url, SQLERRM;
        END;
    END LOOP;
END
$$;

-- Records the time of the next list of each bucket, and returns whether _write_lists() has work. That must follow in a
-- later transaction. p_when is 'now', 'due' for the daily list, or 'needed' if an upload may be about to need one.
CREATE OR REPLACE FUNCTION coldfront._plan_lists(p_when text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         coldfront.offload_bucket;
    v_now     timestamptz := date_trunc('milliseconds', clock_timestamp());
    v_is_own  boolean;
    v_detail  text;
    v_is_due  boolean := false;
BEGIN
    IF pg_is_in_recovery() OR NOT EXISTS (SELECT FROM coldfront.offload_bucket) THEN
        RETURN false;
    END IF;
    -- The time must survive a crash. A standby chooses a name of its own when it is promoted.
    PERFORM set_config('synchronous_commit', 'local', true);
    PERFORM coldfront._note_standbys();
    IF NOT coldfront._can_list() THEN
        RETURN false;
    END IF;
    PERFORM coldfront._await_sessions(b) FROM coldfront.offload_bucket AS b;
    UPDATE coldfront.offload_bucket SET (named_at, named_by) = (clock_timestamp(), pg_current_xact_id())
     WHERE named_at IS NULL;
    PERFORM coldfront._return_to_buckets(p_when = 'now');
    FOR v IN SELECT * FROM coldfront.offload_bucket AS b
              WHERE NOT coldfront._has_left_bucket(b) AND coldfront._listing_neighbor(b) IS NULL
                AND (p_when = 'now' OR owner IS DISTINCT FROM coldfront._lister_id()
                     OR (v_now - listed_at BETWEEN '-1 hour' AND '1 day') IS NOT TRUE OR error IS NOT NULL)
                -- A failure is not repeated at once, unless the last list is nearly too old for an upload.
                AND (p_when = 'now' OR error IS NULL OR v_now - attempted_at NOT BETWEEN '0' AND '10 minutes'
                     OR p_when = 'needed' AND (v_now - listed_at BETWEEN '0' AND '36 hours') IS NOT TRUE)
              ORDER BY url FOR NO KEY UPDATE LOOP
        BEGIN
            -- The order of a server's lists is that of their times, so a clock that was set back needs a new name too.
            v_is_own := v.owner = coldfront._lister_id() AND v.planned_at < v_now + interval '1 hour';
            IF v_is_own THEN
                v_is_own := ((coldfront._ask_bucket(v.url, jsonb_build_object(
                                  'action', 'newest_list', 'server', v.server)) #>> '{}')::bigint
                             > coldfront._unix_ms(v.planned_at)) IS NOT TRUE;
                PERFORM coldfront._part_from_clone() WHERE NOT v_is_own;
            END IF;
            PERFORM coldfront._rename_lister(v.url, NULL) WHERE v_is_own IS NOT TRUE;
            UPDATE coldfront.offload_bucket
               SET (planned_at, attempted_at) = (greatest(v_now, planned_at + interval '1 millisecond'), NULL),
                   positions = coldfront._with_position(positions)
             WHERE url = v.url;
            v_is_due := true;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
            PERFORM coldfront._note_bucket_error(v.url, SQLERRM, v_detail);
        END;
    END LOOP;
    RETURN v_is_due;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._write_lists() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v            coldfront.offload_bucket;
    v_survey     jsonb;
    v_detail     text;
    v_is_settled boolean;
BEGIN
    -- A list must show the state at about its own time.
    FOR v IN SELECT * FROM coldfront.offload_bucket
              WHERE attempted_at IS NULL AND owner = coldfront._lister_id()
                AND planned_at > clock_timestamp() - interval '1 hour' AND coldfront._can_list()
              ORDER BY url FOR NO KEY UPDATE LOOP
        BEGIN
            -- Until the task offload has completed a policy, a pass or a compaction may upload by the former one.
            v_is_settled := CASE WHEN NOT EXISTS (SELECT FROM coldfront.offload_policy WHERE bucket = v.url)
                                 THEN NOT EXISTS (SELECT FROM coldfront._tables_to_offload(NULL)) END;
            v_survey := coldfront._ask_bucket(v.url, jsonb_build_object(
                'action', 'write_list', 'server', v.server, 'time_ms', coldfront._unix_ms(v.planned_at),
                'database', coldfront._lister_description()));
            -- Otherwise this server would seem to have gone silent, and its last list would be kept.
            IF v_survey ->> 'used_objects' = '0' AND v_survey ->> 'write_error' IS NULL AND v_is_settled
               AND NOT EXISTS (SELECT FROM coldfront.offload_policy WHERE bucket = v.url) THEN
                PERFORM coldfront._ask_bucket(v.url, jsonb_build_object('action', 'leave', 'server', v.server));
                v_survey := v_survey || '{"has_left": true}';
            END IF;
            UPDATE coldfront.offload_bucket
               SET (survey, error, attempted_at) = (v_survey, v_survey ->> 'write_error', clock_timestamp()),
                   listed_at = CASE WHEN v_survey ->> 'write_error' IS NULL THEN planned_at ELSE listed_at END
             WHERE url = v.url;
            PERFORM coldfront._leave_failing_bucket(v.url);
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
            PERFORM coldfront._note_bucket_error(v.url, SQLERRM, v_detail);
        END;
    END LOOP;
END
$$;

-- Returns what this server needs in a bucket now, as a List of common/lake/src/offload/lists.rs.
CREATE OR REPLACE FUNCTION coldfront._needed_objects(p_url text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ask_bucket(p_url, jsonb_build_object('action', 'needed',
                                                           'database', coldfront._lister_description()));
$$;

-- Ends the last list and the horizon of a server in all buckets.
-- If that server still runs, its next list takes this back.
CREATE OR REPLACE FUNCTION coldfront.dismiss_server(server uuid) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_server   uuid := server;
    v_request  jsonb := jsonb_build_object('action', 'dismiss', 'server', server);
    v_bucket   coldfront.offload_bucket;
    v_is_found boolean := false;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF EXISTS (SELECT FROM coldfront.offload_bucket AS b
                WHERE b.server = v_server AND owner = coldfront._lister_id() AND coldfront._can_list()) THEN
        RAISE EXCEPTION 'coldfront: cannot dismiss %, because it is this server', v_server USING ERRCODE = '22023';
    END IF;
    FOR v_bucket IN SELECT * FROM coldfront.offload_bucket LOOP
        BEGIN
            v_is_found := coldfront._ask_bucket(v_bucket.url, v_request)::boolean OR v_is_found;
        EXCEPTION WHEN OTHERS THEN
            -- A bucket that this server has given up may be gone, or need other credentials.
            IF NOT (coldfront._has_left_bucket(v_bucket) OR coldfront._is_bucket_unneeded(v_bucket.url)) THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    IF NOT v_is_found THEN
        RAISE EXCEPTION 'coldfront: no bucket of this database has a list of the server %', v_server
            USING ERRCODE = '42704', HINT = 'coldfront.check() names the servers that have gone silent.';
    END IF;
    UPDATE coldfront.offload_bucket
       SET survey = jsonb_set(survey, '{other_servers}', jsonb_path_query_array(
                        survey, '$.other_servers[*] ? (@.server != $name)', jsonb_build_object('name', v_server)));
END
$$;
COMMENT ON FUNCTION coldfront.dismiss_server IS
    'Declares that a server which has left lists in a bucket is gone, so that its objects expire with the '
    'backups of the others';
