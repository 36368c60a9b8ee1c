-- What the worker "coldfront publishing" runs. An attempt on a location has four phases, each in its own transaction:
--
-- survey  Checks that this database may publish, and compares the objects with the state.
-- export  Performs one step, and adds the snapshots if that completes a refresh.
-- point   Points readers to the committed state.
-- sweep   Removes objects.

-- The result is not positive if the location is due. So is one whose last attempt lies in the future.
CREATE OR REPLACE FUNCTION coldfront._until_refresh(p coldfront.publish_location) RETURNS interval
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.requested = p.taken AND p.began_at <= p.ended_at AND p.ended_at <= clock_timestamp()
                THEN p.ended_at + p.pause - clock_timestamp() ELSE '0' END;
$$;

CREATE OR REPLACE FUNCTION coldfront._due_locations() RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT url FROM coldfront.publish_location AS l
     -- A server that has started, or has been promoted, must find out soon whether it is the publisher.
     WHERE coldfront._until_refresh(l) <= '0' OR pg_postmaster_start_time() BETWEEN began_at AND now()
        -- A table that readers must no longer have does not wait for the period. A failure is retried soon anyway.
        OR NOT has_failed AND EXISTS (SELECT FROM coldfront.publish_table AS t
                                       WHERE url = l.url AND metadata IS NOT NULL
                                         AND coldfront._why_withdrawn(t) IS NOT NULL)
     ORDER BY ended_at NULLS FIRST;
$$;

-- Whether DROP DATABASE would leave published tables that nothing refreshes.
CREATE OR REPLACE FUNCTION coldfront._is_publisher() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.publish_location AS l WHERE NOT is_ended AND coldfront._is_own_location(l));
$$;

CREATE OR REPLACE FUNCTION coldfront._next_refresh_ms() RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT ceil(1000 * extract(epoch FROM min(coldfront._until_refresh(l))))::bigint
      FROM coldfront.publish_location AS l;
$$;

CREATE OR REPLACE FUNCTION coldfront._location_period(p coldfront.publish_location) RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT least(min(every), p.default_every) FROM coldfront.publish_table WHERE url = p.url AND NOT is_ended;
$$;

CREATE OR REPLACE FUNCTION coldfront._fail_refresh(p_url text, p_failure jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_failure ->> 'state' <> '55P03'
       AND EXISTS (SELECT FROM coldfront.publish_location WHERE url = p_url AND failure IS NULL) THEN
        RAISE LOG 'coldfront: could not refresh the tables at %: %', p_url, p_failure ->> 'message';
    END IF;
    UPDATE coldfront.publish_location
       SET has_failed = true,
           failure = p_failure || jsonb_build_object('since', coalesce(
               CASE WHEN failure -> 'state' = p_failure -> 'state' THEN failure -> 'since' END, to_jsonb(now())))
     WHERE url = p_url AND NOT has_failed;
END
$$;

-- Decides when the next attempt is due. Unless someone waits for them, attempts take at most a fifth of the time.
CREATE OR REPLACE FUNCTION coldfront._end_attempt(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v            coldfront.publish_location := (SELECT l FROM coldfront.publish_location AS l WHERE url = p_url);
    v_spent      interval := least(greatest(clock_timestamp() - v.began_at, '0'), '1 hour');
    v_period     interval := coalesce(coldfront._location_period(v), '1 hour');
    v_is_locked  boolean := v.has_failed AND v.failure ->> 'state' = '55P03';
    v_tables     record;
    v_goes_on    boolean;
BEGIN
    SELECT bool_or(failure IS NOT NULL) AS has_failed,
           bool_or(failure IS NOT NULL AND coldfront._is_awaited(t)) AS is_blocked,
           bool_or(failure IS NULL AND remaining_rows > 0) AS is_building
      INTO v_tables FROM coldfront.publish_table AS t WHERE url = p_url AND missing_since IS NULL AND NOT is_ended;
    v_goes_on := v_is_locked OR (NOT v.has_failed AND v_tables.is_building AND NOT v_tables.is_blocked) IS TRUE;
    UPDATE coldfront.publish_location
       SET ended_at = clock_timestamp(), failure = CASE WHEN has_failed THEN failure END,
           answered = CASE WHEN v_goes_on THEN answered ELSE taken END,
           pause = CASE WHEN v_is_locked THEN greatest('1 second', 4 * v_spent)
                        WHEN v_goes_on AND answered < taken THEN '0'
                        WHEN v_goes_on THEN 4 * v_spent
                        WHEN has_failed OR v_tables.has_failed THEN greatest(least(v_period, '1 minute'), 4 * v_spent)
                        ELSE greatest(v_period - v_spent, 4 * v_spent) END
     WHERE url = p_url;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._abandon_refresh(p_url text, p_message text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._try_lock_location(p_url) THEN
        PERFORM coldfront._fail_refresh(p_url, coldfront._refresh_failure('58000', p_message, NULL));
        PERFORM coldfront._end_attempt(p_url);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_refresh(p_url text, p_reason text, p_waits boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_location SET is_displaced = NOT p_waits WHERE url = p_url;
    SELECT coldfront._fail_refresh(p_url,
                                   coldfront._refresh_failure('55000', p_reason, coldfront._take_over_advice(p_url))
                                   || jsonb_build_object('waits', p_waits));
$$;

-- Returns whether a survey shows no other publisher. Otherwise this database stops for good.
CREATE OR REPLACE FUNCTION coldfront._keeps_location(p coldfront.publish_location, p_survey jsonb) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._may_replace_index(p, coldfront._found_index(p_survey)) THEN
        RETURN true;
    END IF;
    UPDATE coldfront.publish_location SET named_on = 'unknown' WHERE url = p.url;
    PERFORM coldfront._refuse_refresh(p.url, 'another server has published there, or has ended it', false);
    RETURN false;
END
$$;

-- Returns whether this database may go on with a location. Otherwise it records why not.
CREATE OR REPLACE FUNCTION coldfront._admit_refresh(p coldfront.publish_location) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other  text := coldfront._why_not_publisher(p);
    v_wait   text := CASE WHEN v_other IS NULL THEN coldfront._why_publisher_waits(p) END;
    v_name   text := '("([^"]|"")+"|[a-z_][a-z0-9_]*)';
    v_survey jsonb;
    v_found  jsonb;
BEGIN
    IF coalesce(v_other, v_wait) IS NOT NULL THEN
        PERFORM coldfront._refuse_refresh(p.url, coalesce(v_other, v_wait), v_other IS NULL);
        RETURN false;
    END IF;
    PERFORM coldfront._add_offloaded_tables(p) WHERE p.default_every IS NOT NULL;
    v_survey := coldfront._survey_location(p.url);
    v_found := coldfront._found_index(v_survey);
    IF NOT coldfront._keeps_location(p, v_survey) THEN
        RETURN false;
    END IF;
    UPDATE coldfront.publish_location
       SET (root, mount, found_token, is_pointed, is_displaced)
           = (v_survey ->> 'root', coldfront._lister_id(), v_found ->> 'token', (v_found = index) IS TRUE, false),
           refresh = greatest(refresh, (regexp_match(v_found ->> 'refresh', '^\d{1,9}$'))[1]::bigint)
     WHERE url = p.url;
    -- Nobody would ever refresh the tables that only the former publisher has known.
    IF (v_found ->> 'token' IN (p.found_token, p.index ->> 'token')) IS NOT TRUE
       AND jsonb_typeof(v_found -> 'tables') = 'object' THEN
        INSERT INTO coldfront.publish_table (url, schema_name, table_name, every, is_ended)
        SELECT p.url, names[1], names[2], '1 minute', true
          FROM jsonb_path_query(v_found, '$.* ? (@.type() == "object").keyvalue().key') AS k (key),
               LATERAL (SELECT key #>> '{}') AS n (name),
               parse_ident(CASE WHEN name COLLATE "C" ~ format('^%1$s\.%1$s$', v_name) THEN name END) AS names
         WHERE names IS NOT NULL ON CONFLICT DO NOTHING;
        UPDATE coldfront.publish_table SET is_changed = true WHERE url = p.url;
        PERFORM coldfront._keep_former_omissions(p.url, v_found)
          WHERE p.is_claimed OR v_found ->> 'publisher' <> coldfront._owner_id();
        v_survey := coldfront._survey_location(p.url);
    END IF;
    PERFORM coldfront._compare_location(p.url, v_survey, '{}'), coldfront._renew_index(p.url, NULL);
    PERFORM coldfront._follow_choices(p.url);
    RETURN true;
END
$$;

-- Returns the next phase, or "busy" if a session has the location. Tables are withdrawn and objects removed even if the
-- export has failed, or a full disk keeps readers from being pointed to it.
CREATE OR REPLACE FUNCTION coldfront._run_refresh_phase(p_url text, p_phase text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v      coldfront.publish_location;
    v_next text := CASE p_phase WHEN 'export' THEN 'point' WHEN 'point' THEN 'sweep' END;
    v_time timestamptz;
    v_hint text;
BEGIN
    IF NOT coldfront._try_lock_location(p_url) THEN
        RETURN 'busy';
    END IF;
    UPDATE coldfront.publish_location SET (began_at, taken, has_failed) = (clock_timestamp(), requested, false)
     WHERE url = p_url AND p_phase = 'survey';
    SELECT * INTO v FROM coldfront.publish_location WHERE url = p_url;
    -- The location may have been forgotten and named again since the survey.
    IF v.began_at IS NULL THEN
        RETURN NULL;
    END IF;
    BEGIN
        IF p_phase = 'survey' THEN
            v_next := CASE WHEN coldfront._admit_refresh(v) THEN 'export' END;
        ELSIF p_phase = 'export' THEN
            v_time := coldfront._export_step(p_url);
            PERFORM coldfront._follow_names(p_url);
            PERFORM coldfront._complete_refresh(p_url, v_time);
        ELSIF p_phase = 'sweep' THEN
            PERFORM coldfront._sweep_location(v);
        -- Another server may have taken over during the export.
        ELSIF v.is_pointed
              OR coldfront._keeps_location(v, coldfront._ask_location(p_url, '{"action": "survey", "directories": []}'))
        THEN
            PERFORM coldfront._point_readers(v);
        ELSE
            v_next := NULL;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
        PERFORM coldfront._fail_refresh(p_url, coldfront._refresh_failure(SQLSTATE, SQLERRM, v_hint));
    END;
    PERFORM coldfront._end_attempt(p_url) WHERE v_next IS NULL;
    RETURN v_next;
END
$$;
