-- Decides whether this database may publish at a location. See docs/internals/copies.md.
--
-- Every copy inherits the locations, and publishing there would replace what the original's readers see.
-- Only the database that has named a location publishes there, on that server or on a successor.
--
-- The functions with SECURITY DEFINER serve administrators, who have no privileges on the state.

CREATE OR REPLACE FUNCTION coldfront._wake_publisher() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_wake_publisher_wrapper';

CREATE OR REPLACE FUNCTION coldfront._is_own_location(p coldfront.publish_location) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.named_in = coldfront._database_oid() AND coldfront._succeeds(p.named_on)
           AND coalesce(place = p.moved_to, place IS NULL)
      FROM coldfront._new_place() AS place;
$$;

-- Says why a location is not this database's own, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._why_not_publisher(p coldfront.publish_location) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._is_own_location(p) THEN NULL
                WHEN p.named_on = 'unknown' THEN 'another server may be publishing there'
                WHEN p.named_in <> coldfront._database_oid() THEN 'this database is a template copy of its publisher'
                ELSE coalesce(coldfront._why_maybe_copy(), 'this server is a copy of its publisher') END;
$$;

-- Says why the publisher of a location must wait, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._why_publisher_waits(p coldfront.publish_location) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.is_claimed THEN NULL
                WHEN seen IS NOT NULL THEN coldfront._describe_predecessor(seen)
                WHEN coldfront._awaits_predecessor() AND p.mount IS DISTINCT FROM coldfront._lister_id()
                    THEN 'the server from which this one was promoted or upgraded may still be running'
                -- A clone of the volume looks like a reboot until its original has left another mark.
                WHEN p.mount IS DISTINCT FROM coldfront._lister_id() AND coldfront._leaves_marks()
                     AND coldfront._awaits_marks()
                    THEN 'this server has only just started, and cannot know yet whether it is a clone' END
      -- To wait for take_over() only leaves readers behind, whereas a staging copy would give them other rows.
      FROM coldfront._predecessor_seen_at(p_reads_marks => false, p_overlap => CASE
               WHEN p.pointed_by = coldfront._owner_id() THEN interval '1000 years'
               WHEN p.named_on <> coldfront._server_id() THEN interval '0' END) AS seen;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_over_advice(p_url text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('A copy needs another location. Only if this database replaces the publisher, stop that and run '
                  'CALL coldfront.publish(%L, take_over => true).', p_url);
$$;

-- Returns the content of publication.json from a survey. A missing or damaged file names no publisher.
CREATE OR REPLACE FUNCTION coldfront._found_index(p_survey jsonb) RETURNS jsonb
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_path_query_first((p_survey ->> 'index')::jsonb,
                                  'strict $ ? (@.token.type() == "string" && @.publisher.type() == "string")');
EXCEPTION WHEN data_exception THEN
    RETURN NULL;
END
$$;

-- Whether the next refresh may replace what publication.json has.
CREATE OR REPLACE FUNCTION coldfront._may_replace_index(p coldfront.publish_location, p_found jsonb) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.is_claimed OR p_found ->> 'token' IN (p.found_token, p.index ->> 'token') THEN true
                -- A predecessor may have ended the location at a time that its standby has not reached.
                WHEN p_found IS NULL THEN p.is_ended OR p.named_on = coldfront._server_id()
                                          OR coalesce(p.pointed_by = coldfront._owner_id(), true)
                -- An earlier file has been put back. A clone has the same identity, and so a database that has only
                -- just named the location cannot claim any.
                WHEN publisher = coldfront._owner_id() THEN (p_found -> 'refresh' < p.index -> 'refresh') IS TRUE
                -- A standby can lack the last refreshes at a location that it has inherited. Once it has published
                -- there, a predecessor that writes again has taken the location back.
                ELSE coldfront._is_this_database(publisher)
                     AND coldfront._succeeds(regexp_replace(publisher, '/\d+', ''))
                     AND p.named_on <> coldfront._server_id()
                     AND p.pointed_by IS DISTINCT FROM coldfront._owner_id() END
      FROM (SELECT p_found ->> 'publisher') AS f (publisher);
$$;

-- Returns a location in which this database leaves its marks, unless the lake has them. See lake/run_marks.sql. One
-- that has been ended counts, because a rehearsal must not remove the objects of its running original.
CREATE OR REPLACE FUNCTION coldfront._marks_location() RETURNS text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(url) FROM coldfront.publish_location AS l
     WHERE coldfront._is_own_location(l) AND NOT (coldfront._lake_is_shared() AND coldfront._owns_any_table());
$$;

-- Each location has all marks, because a copy may share only one with its original. It is enough that one answers.
CREATE OR REPLACE FUNCTION coldfront._access_location_marks(p_uuid uuid, p_text text) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_urls  text[] := ARRAY(SELECT url FROM coldfront.publish_location AS l WHERE coldfront._is_own_location(l)
                             ORDER BY url);
    v_url   text;
    v_texts text[];
BEGIN
    FOREACH v_url IN ARRAY v_urls LOOP
        BEGIN
            v_texts := v_texts || (coldfront._ask_location(
                v_url, jsonb_build_object('action', 'marks', 'uuid', p_uuid, 'text', p_text)) #>> '{}');
        EXCEPTION WHEN data_exception THEN
            v_texts := v_texts || NULL::text; -- The next mark replaces a damaged file.
        WHEN OTHERS THEN
            IF v_texts IS NULL AND v_url = v_urls[cardinality(v_urls)] THEN
                RAISE;
            END IF;
        END;
    END LOOP;
    RETURN (SELECT jsonb_object_agg(key, value ORDER BY value -> 'beat', value ? 'state')
              FROM unnest(v_texts) AS t, jsonb_each(CASE WHEN t IS JSON OBJECT THEN t::jsonb END));
END
$$;

-- What a server has named since it moved stays its own when it gets a new identity.
CREATE OR REPLACE FUNCTION coldfront._carry_locations(p_former_server text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_location
       SET (named_on, moved_to, mount) = (coldfront._server_id(), coldfront._new_place(), coldfront._lister_id())
     WHERE named_on = p_former_server AND moved_to = coldfront._place();
    UPDATE coldfront.offload_bucket SET named_on = coldfront._server_and_place()
     WHERE named_on = p_former_server || ' ' || coldfront._place();
$$;

CREATE OR REPLACE FUNCTION coldfront._claim_location(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_server text := coldfront._server_id();
BEGIN
    PERFORM coldfront._lock_location(p_url);
    UPDATE coldfront.publish_location
       SET (named_on, named_in, database_name, moved_to, is_claimed, is_displaced, requested)
           = (v_server, coldfront._database_oid(), current_database(), coldfront._new_place(), true, false,
              requested + 1)
     WHERE url = p_url;
    -- A clone that replaces its original would otherwise yield to that one's last marks later, and lose its claim.
    PERFORM coldfront._error_of('SELECT coldfront._lock_marks(), coldfront._compare_marks(coldfront._owner_id())',
                                '10 seconds') WHERE coldfront._leaves_marks();
    PERFORM coldfront._carry_locations(v_server);
    UPDATE coldfront.publish_location SET named_on = coldfront._server_id() WHERE is_claimed AND named_on = v_server;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._warn_of_live_publisher() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_seen timestamptz := (SELECT max(coldfront._last_mark(p))
                             FROM (SELECT coldfront._predecessors()
                                   UNION SELECT pointed_by FROM coldfront.publish_location) AS known (p)
                            WHERE p <> coldfront._owner_id());
BEGIN
    IF v_seen > clock_timestamp() - 2 * coldfront._mark_interval() THEN
        RAISE WARNING 'coldfront: the server that has published the tables was running at %, and may still be in use',
            date_trunc('second', v_seen)
            USING DETAIL = 'From now on, other engines read the rows of this database.',
                  HINT = 'If this is a mistake, run SELECT coldfront.take_over() in that server.';
    END IF;
END
$$;

-- The part of take_over(). That is called in each database, so a template copy replaces its original only if that has
-- gone or has left it its name. A location from a dump must be named, because a staging server has failovers too.
CREATE OR REPLACE FUNCTION coldfront._claim_locations() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_dumped text[] := ARRAY(SELECT url FROM coldfront.publish_location
                              WHERE named_on = 'unknown' AND root IS NULL AND mount IS NULL);
    v_url    text;
BEGIN
    FOREACH v_url IN ARRAY v_dumped LOOP
        RAISE NOTICE 'coldfront: the location % comes from a dump, and is not taken over', v_url
            USING HINT = coldfront._take_over_advice(v_url);
    END LOOP;
    PERFORM coldfront._claim_location(url) FROM coldfront.publish_location
      WHERE url <> ALL (v_dumped)
        AND (named_in = coldfront._database_oid() OR database_name = current_database()
             OR named_in NOT IN (SELECT oid FROM pg_database))
      ORDER BY url;
    IF FOUND THEN
        PERFORM coldfront._wake_publisher();
        -- An outage of the bucket must not prevent a take-over.
        PERFORM coldfront._error_of('SELECT coldfront._warn_of_live_publisher()', '10 seconds');
    END IF;
END
$$;

-- Forgets a location without touching its objects.
CREATE OR REPLACE FUNCTION coldfront._leave_location(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_location(p_url);
    DELETE FROM coldfront.publish_location WHERE url = p_url;
    RAISE NOTICE 'coldfront: this database leaves the published tables at % to their publisher', p_url
        USING HINT = 'To publish its own rows, call coldfront.publish() with another location.';
END
$$;

-- The part of make_independent(). With a shared lake, it comes again if the server gets a new identity.
CREATE OR REPLACE FUNCTION coldfront._renounce_inheritance(p_former_server text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.offload_bucket) OR EXISTS (SELECT FROM coldfront.publish_location) THEN
        PERFORM coldfront._renounce_predecessors();
        PERFORM coldfront._carry_locations(p_former_server);
        PERFORM coldfront._leave_location(url) FROM coldfront.publish_location AS l
          WHERE NOT coldfront._is_own_location(l) ORDER BY url;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_locations(p_only_of_template boolean) RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.publish_location
                    WHERE NOT p_only_of_template OR named_in <> coldfront._database_oid());
$$;
