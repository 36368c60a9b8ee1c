-- The procedures that publish tables. They record a request as a superuser, and wait until the worker has answered it.
-- See extension/src/sqlfn/publishing.rs.

CREATE OR REPLACE PROCEDURE coldfront.publish(location text, tables regclass[] DEFAULT NULL,
                                              every interval DEFAULT NULL, types jsonb DEFAULT NULL,
                                              ignore_row_security boolean DEFAULT NULL,
                                              allow_owners boolean DEFAULT NULL, take_over boolean DEFAULT false,
                                              dry_run boolean DEFAULT false)
    LANGUAGE c AS 'MODULE_PATHNAME', 'publish_wrapper';
COMMENT ON PROCEDURE coldfront.publish IS
    'Keeps a whole copy of each of the "tables" at a location in a bucket or a directory, as an Iceberg table for '
    'other engines, and returns after a refresh. Omitted arguments keep their values. At first, "every" is one minute';

CREATE OR REPLACE PROCEDURE coldfront.unpublish(location text, tables text[] DEFAULT NULL,
                                                keep_objects boolean DEFAULT false)
    LANGUAGE c AS 'MODULE_PATHNAME', 'unpublish_wrapper';
COMMENT ON PROCEDURE coldfront.unpublish IS
    'Ends the publication of the "tables", or of the whole location, and removes their objects';

-- Records a location that this database does not have yet, unless another one publishes there.
CREATE OR REPLACE FUNCTION coldfront._add_location(p_caller oid, p_url text, p_takes_over boolean, p_is_dry_run boolean)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v        coldfront.publish_location;
    v_survey jsonb;
BEGIN
    PERFORM coldfront._check_new_location(p_caller, p_url);
    v_survey := coldfront._survey_location(p_url);
    -- The location would otherwise be named under an identity that a clone is about to lose.
    IF coldfront._has_moved() AND NOT p_is_dry_run AND NOT p_takes_over THEN
        PERFORM coldfront._error_of('SELECT coldfront._compare_marks(coldfront._owner_id())', '10 seconds')
          WHERE coldfront._leaves_marks();
    END IF;
    INSERT INTO coldfront.publish_location (url, root, named_on, named_in, moved_to, mount)
    VALUES (p_url, v_survey ->> 'root', coldfront._server_id(), coldfront._database_oid(), coldfront._new_place(),
            coldfront._lister_id())
    RETURNING * INTO v;
    IF NOT p_takes_over AND NOT coldfront._may_replace_index(v, coldfront._found_index(v_survey)) THEN
        RAISE EXCEPTION 'coldfront: cannot publish at %, because another server has published there', p_url
            USING ERRCODE = '55000', HINT = coldfront._take_over_advice(p_url);
    END IF;
    PERFORM coldfront._probe_location(p_url) WHERE NOT p_is_dry_run;
END
$$;

-- Adds a table to a location, or renews the consent to it, and returns its ID.
CREATE OR REPLACE FUNCTION coldfront._add_published_table(p_caller oid, p_url text, p_table regclass,
                                                          p_ignores_policies boolean) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_class pg_class := (SELECT c FROM pg_class AS c WHERE oid = p_table);
    v       coldfront.publish_table := (SELECT t FROM coldfront.publish_table AS t
                                         WHERE url = p_url AND coldfront._published_relation(t) = p_table);
    -- What was allowed for one owner's table says nothing about another's.
    v_is_same boolean := (NOT v.is_ended AND v.owner = v_class.relowner) IS TRUE;
BEGIN
    p_ignores_policies := coalesce(p_ignores_policies, v_is_same AND v.ignores_policies);
    PERFORM coldfront._check_publishable(p_caller, p_table, p_ignores_policies);
    IF coldfront._has_hidden_rollup(v_class) THEN
        RAISE EXCEPTION 'coldfront: cannot publish %, because it stores a rollup that its owner may not read', p_table
            USING ERRCODE = '42501', HINT = 'The owner needs SELECT on the source, without row security.';
    ELSIF v.owner <> v_class.relowner THEN
        PERFORM coldfront._withdraw_table(v.id);
        -- The error can quote the rows of the former owner.
        UPDATE coldfront.publish_table SET failure = NULL WHERE id = v.id;
    END IF;
    INSERT INTO coldfront.publish_table AS t (url, schema_name, table_name, every, owner, ignores_policies)
    SELECT p_url, nspname, v_class.relname, coalesce(coldfront._location_period(l), '1 minute'), v_class.relowner,
           p_ignores_policies
      FROM pg_namespace AS n, coldfront.publish_location AS l WHERE n.oid = v_class.relnamespace AND l.url = p_url
        ON CONFLICT (url, schema_name, table_name) DO UPDATE
       SET (owner, ignores_policies, had_policies, is_ended) = (excluded.owner, excluded.ignores_policies, false, false)
    RETURNING id INTO v.id;
    PERFORM coldfront._inherit_choices(v.id, v.is_ended IS NOT FALSE);
    RETURN v.id;
END
$$;

-- Release 0.6.0 has no publication.json, and names its publisher beside each table. A copy that is updated first must
-- not take those tables from its original.
CREATE OR REPLACE FUNCTION coldfront._refuse_former_publisher(p_url text, p_tables bigint[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_new text[] := ARRAY(SELECT coldfront._published_directory(t) FROM coldfront.publish_table AS t
                           WHERE id = ANY (p_tables) AND NOT has_directory AND NOT is_offloaded);
BEGIN
    IF v_new <> '{}' AND coldfront._ask_location(p_url, jsonb_build_object('action', 'survey', 'directories', v_new))
                         @? '$.objects[*].name ? (@ like_regex "/publisher[.]json$")' THEN
        RAISE EXCEPTION 'coldfront: cannot publish at %, because another server has published there', p_url
            USING ERRCODE = '55000', HINT = coldfront._take_over_advice(p_url);
    END IF;
END
$$;

-- A take-over removes the tables that this database does not have, and so forgets what was omitted from them.
CREATE OR REPLACE FUNCTION coldfront._require_former_tables(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront.publish_table WHERE url = p_url)
       AND coldfront._found_index(coldfront._survey_location(p_url)) ? 'omitted_columns' THEN
        RAISE EXCEPTION 'coldfront: cannot take over % without tables, because columns are omitted there', p_url
            USING ERRCODE = '55000', HINT = 'Name all its tables in the call, so that they keep those omissions.';
    END IF;
END
$$;

-- Returns the request for _is_answered(). p_tables are the ones that the caller is told about.
CREATE OR REPLACE FUNCTION coldfront._request_refresh(p_url text, p_tables bigint[]) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_table SET failed_at = NULL WHERE url = p_url AND failed_at IS NOT NULL;
    UPDATE coldfront.publish_location SET requested = requested + 1 WHERE url = p_url
    RETURNING jsonb_build_object('url', url, 'number', requested, 'tables', p_tables);
$$;

CREATE OR REPLACE FUNCTION coldfront._require_location_access(p_caller oid, p_url text, p_needs_admin boolean)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF pg_has_role(p_caller, 'coldfront_admin', 'USAGE') THEN
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM coldfront.publish_location WHERE url = p_url AND allows_owners AND NOT is_ended) THEN
        RAISE EXCEPTION 'coldfront: permission denied for location %', p_url
            USING ERRCODE = '42501',
                  HINT = format('An administrator can run CALL coldfront.publish(%L, allow_owners => true).', p_url);
    ELSIF p_needs_admin THEN
        RAISE EXCEPTION 'coldfront: only an administrator may change location % as a whole', p_url
            USING ERRCODE = '42501', HINT = 'Pass only your own tables, their types and ignore_row_security.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._request_publishing(p_caller oid, p_location text, p_tables regclass[],
                                                         p_every interval, p_types jsonb, p_ignores_policies boolean,
                                                         p_allows_owners boolean, p_takes_over boolean,
                                                         p_is_dry_run boolean) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url    text := coldfront._location_url(p_location);
    v_is_all boolean := p_takes_over OR p_allows_owners IS NOT NULL OR p_every IS NOT NULL
                        OR coalesce(cardinality(p_tables), 0) = 0 AND coalesce(p_types, '{}') = '{}';
    v_tables bigint[];
    v_other  text;
BEGIN
    IF p_takes_over IS NULL OR p_is_dry_run IS NULL THEN
        RAISE EXCEPTION 'coldfront: take_over and dry_run must not be null' USING ERRCODE = '22004';
    ELSIF p_ignores_policies IS NOT NULL AND p_tables IS NULL THEN
        RAISE EXCEPTION 'coldfront: ignore_row_security needs the tables to which it applies' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._require_period('every', p_every), coldfront._require_location_access(p_caller, v_url, v_is_all);
    -- Nobody waits for a table while keeping the worker from the location.
    PERFORM coldfront._check_publishable(p_caller, t, true), coldfront._share_relation(t) FROM unnest(p_tables) AS t;
    PERFORM coldfront._lock_location_briefly(v_url);
    -- An administrator may have closed or ended the location during these waits.
    PERFORM coldfront._require_location_access(p_caller, v_url, v_is_all);
    PERFORM coldfront._add_location(p_caller, v_url, p_takes_over, p_is_dry_run)
      WHERE NOT EXISTS (SELECT FROM coldfront.publish_location WHERE url = v_url);
    v_other := coldfront._why_not_publisher(l) FROM coldfront.publish_location AS l
                WHERE url = v_url AND NOT p_takes_over;
    IF v_other IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot publish at %, because %', v_url, v_other
            USING ERRCODE = '55000', HINT = coldfront._take_over_advice(v_url);
    END IF;
    UPDATE coldfront.publish_location
       SET allows_owners = coalesce(p_allows_owners, allows_owners), is_ended = false,
           default_every = CASE WHEN default_every IS NOT NULL THEN coalesce(p_every, default_every) END
     WHERE url = v_url;
    v_tables := ARRAY(SELECT coldfront._add_published_table(p_caller, v_url, t, p_ignores_policies)
                        FROM unnest(p_tables) AS t);
    PERFORM coldfront._refuse_former_publisher(v_url, v_tables) WHERE NOT p_takes_over;
    PERFORM coldfront._follow_choices(v_url);
    PERFORM coldfront._require_former_tables(v_url) WHERE p_takes_over AND p_tables IS NULL;
    v_tables := v_tables || ARRAY(SELECT coldfront._choose_types(p_caller, v_url, coalesce(p_types, '{}')));
    UPDATE coldfront.publish_table SET every = p_every WHERE url = v_url AND p_every IS NOT NULL;
    IF p_is_dry_run THEN
        UPDATE coldfront.publish_table AS t
           SET choices = coldfront._present_choices(t, coldfront._published_relation(t)) WHERE id = ANY (v_tables);
        RAISE SQLSTATE 'CFPUB' USING DETAIL = (SELECT coalesce(jsonb_agg(to_jsonb(t) - 'state' - 'metadata'), '[]')
                                                 FROM coldfront.publish_table AS t WHERE id = ANY (v_tables));
    END IF;
    PERFORM coldfront._published_columns(relation, coldfront._present_choices(t, relation))
       FROM coldfront.publish_table AS t, coldfront._published_relation(t) AS relation
      WHERE id = ANY (v_tables) AND (metadata IS NULL OR p_types <> '{}');
    -- This can give the server a new identity, which no rollback undoes.
    PERFORM coldfront._claim_location(v_url) WHERE p_takes_over;
    RETURN coldfront._request_refresh(
        v_url, CASE WHEN v_tables <> '{}' THEN v_tables
                    ELSE ARRAY(SELECT id FROM coldfront.publish_table WHERE url = v_url) END);
-- The rollback has released the location, because the report reads all rows.
EXCEPTION WHEN SQLSTATE 'CFPUB' THEN
    GET STACKED DIAGNOSTICS v_other = PG_EXCEPTION_DETAIL;
    PERFORM coldfront._report_publishing_plan(t)
       FROM jsonb_populate_recordset(NULL::coldfront.publish_table, v_other::jsonb) AS t;
    RAISE NOTICE 'coldfront: % can be read; nothing has been changed or written', v_url;
    RETURN NULL;
END
$$;

-- Ends tables, or with NULL the whole location. Returns the request to wait for, unless there is nothing to remove.
CREATE OR REPLACE FUNCTION coldfront._end_published_tables(p_url text, p_tables bigint[], p_keeps_objects boolean)
    RETURNS jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_own boolean := (SELECT coldfront._is_own_location(l) FROM coldfront.publish_location AS l WHERE url = p_url);
    v_tables bigint[] := coalesce(p_tables, ARRAY(SELECT id FROM coldfront.publish_table WHERE url = p_url));
BEGIN
    IF p_tables IS NULL AND NOT v_is_own THEN
        PERFORM coldfront._leave_location(p_url);
    ELSIF p_tables IS NULL AND p_keeps_objects THEN
        DELETE FROM coldfront.publish_location WHERE url = p_url;
    ELSIF p_keeps_objects OR NOT v_is_own THEN
        DELETE FROM coldfront.publish_table WHERE id = ANY (v_tables);
    ELSE
        UPDATE coldfront.publish_table SET is_ended = true WHERE id = ANY (v_tables);
        UPDATE coldfront.publish_location SET (is_ended, default_every) = (true, NULL)
         WHERE url = p_url AND p_tables IS NULL;
        RETURN coldfront._request_refresh(p_url, v_tables) || '{"ends": true}';
    END IF;
    RETURN NULL;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._request_unpublishing(p_caller oid, p_location text, p_tables text[],
                                                           p_keeps_objects boolean) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url    text := coldfront._location_url(p_location);
    v_tables bigint[];
    v        coldfront.publish_table;
BEGIN
    IF p_keeps_objects IS NULL THEN
        RAISE EXCEPTION 'coldfront: keep_objects must not be null' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._require_location_access(p_caller, v_url, p_tables IS NULL OR p_keeps_objects);
    PERFORM coldfront._lock_location(v_url);
    IF NOT EXISTS (SELECT FROM coldfront.publish_location WHERE url = v_url) THEN
        RAISE EXCEPTION 'coldfront: this database publishes nothing at %', v_url
            USING ERRCODE = '42704', HINT = 'The view coldfront.published_tables lists the locations.';
    ELSIF p_tables IS NULL THEN
        RETURN coldfront._end_published_tables(v_url, NULL, p_keeps_objects);
    END IF;
    FOR v IN SELECT t.* FROM unnest(p_tables) AS name, coldfront._named_table(v_url, parse_ident(name)) AS t LOOP
        IF NOT (pg_has_role(p_caller, 'coldfront_admin', 'USAGE')
                OR EXISTS (SELECT FROM pg_roles WHERE oid = v.owner AND pg_has_role(p_caller, oid, 'USAGE'))) THEN
            RAISE EXCEPTION 'coldfront: must be owner of %', coldfront._published_name(v) USING ERRCODE = '42501';
        END IF;
        v_tables := v_tables || v.id;
        UPDATE coldfront.publish_location AS l SET default_every = NULL
         WHERE url = v_url AND default_every IS NOT NULL AND pg_has_role(p_caller, 'coldfront_admin', 'USAGE')
           AND coldfront._published_relation(v) IN (SELECT coldfront._default_policy_tables(l));
        IF FOUND THEN
            RAISE NOTICE 'coldfront: new offloaded tables are no longer published at % by themselves', v_url
                USING HINT = 'Add them with coldfront.publish().';
        END IF;
    END LOOP;
    RETURN coldfront._end_published_tables(v_url, coalesce(v_tables, '{}'), p_keeps_objects);
END
$$;

-- Tells the caller what has become of a request. A refresh that waits for a time only gets a warning, and so does each
-- failure of a request that "is_lenient".
CREATE OR REPLACE FUNCTION coldfront._report_refresh(p coldfront.publish_location, p_request jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ends    boolean := p_request ? 'ends';
    v_failure jsonb := p.failure;
    v         coldfront.publish_table;
    v_message text;
BEGIN
    IF v_ends AND NOT EXISTS (SELECT FROM coldfront.publish_table
                               WHERE url = p.url AND is_ended AND p_request -> 'tables' @> to_jsonb(id))
       AND NOT p.is_ended THEN
        RETURN;
    ELSIF v_ends THEN
        RAISE WARNING 'coldfront: the objects at % have not been removed yet: %', p.url,
            coalesce(p.failure ->> 'message', p.removal_error)
            USING HINT = 'The server keeps trying. To leave them there, repeat the call with keep_objects => true.';
        RETURN;
    END IF;
    SELECT * INTO v FROM coldfront.publish_table AS t
     WHERE url = p.url AND failure IS NOT NULL AND missing_since IS NULL AND NOT is_ended AND v_failure IS NULL
       AND (coldfront._is_awaited(t) OR p_request -> 'tables' @> to_jsonb(id))
     ORDER BY p_request -> 'tables' @> to_jsonb(id) DESC, id;
    v_failure := coalesce(v_failure, v.failure);
    IF v.id IS NOT NULL AND NOT coldfront._shows_values(v.schema_name, v.table_name) THEN
        v_failure := v_failure || '{"state": "55000", "hint": "Ask its owner to remove the cause."}';
    END IF;
    v_message := CASE WHEN v.id IS NULL
                          THEN format('could not refresh the tables at %s: %s', p.url, v_failure ->> 'message')
                      ELSE format('could not publish %s at %s: %s', coldfront._published_name(v), p.url,
                                  coldfront._shown_error(v.schema_name, v.table_name, v_failure ->> 'message')) END;
    IF v_failure -> 'waits' = 'true' THEN
        RAISE WARNING 'coldfront: %', v_message
            USING DETAIL = 'The refresh follows by itself, unless another server has run beside this one.',
                  HINT = v_failure ->> 'hint';
    ELSIF v_failure IS NOT NULL AND p_request ? 'is_lenient' THEN
        RAISE WARNING 'coldfront: %', v_message USING HINT = coalesce(v_failure ->> 'hint', 'Remove the cause.');
    ELSIF v_failure IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: %', v_message
            USING ERRCODE = v_failure ->> 'state', HINT = coalesce(v_failure ->> 'hint', 'Remove the cause.'),
                  DETAIL = 'Readers keep the last refresh. The server tries again until you call '
                           'coldfront.unpublish().';
    END IF;
    FOR v IN SELECT * FROM coldfront.publish_table AS t
              WHERE url = p.url AND p_request -> 'tables' @> to_jsonb(id) AND p.failure IS NULL AND failure IS NULL
              ORDER BY id LOOP
        v_message := coalesce(coldfront._why_withdrawn(v),
                              CASE WHEN v.missing_since IS NOT NULL THEN 'no table has this name' END);
        IF v_message IS NOT NULL THEN
            RAISE WARNING 'coldfront: % is not refreshed, because %', coldfront._published_name(v), v_message;
        ELSIF v.metadata IS NOT NULL THEN
            RAISE NOTICE 'coldfront: % is published at %', coldfront._published_name(v), coldfront._published_url(v);
        END IF;
    END LOOP;
END
$$;

-- With p_reports, it says what the caller is waiting for.
CREATE OR REPLACE FUNCTION coldfront._is_answered(p_request jsonb, p_reports boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v coldfront.publish_location := (SELECT l FROM coldfront.publish_location AS l WHERE url = p_request ->> 'url');
BEGIN
    IF v.url IS NULL OR v.requested < (p_request ->> 'number')::bigint THEN
        IF NOT p_request ? 'ends' THEN
            RAISE EXCEPTION 'coldfront: another call has ended the location %', p_request ->> 'url'
                USING ERRCODE = '55000';
        END IF;
        RETURN true;
    ELSIF v.answered >= (p_request ->> 'number')::bigint THEN
        PERFORM coldfront._report_refresh(v, p_request);
        RETURN true;
    ELSIF p_reports THEN
        RAISE NOTICE 'coldfront: %', coalesce(
            'waiting, because ' || CASE WHEN v.failure ->> 'state' = '55P03' THEN v.failure ->> 'message' END,
            (SELECT 'exporting ' || string_agg(format('%s (%s%%)', coldfront._published_name(t),
                                                      coldfront._export_progress(t)), ', ' ORDER BY id)
               FROM coldfront.publish_table AS t
              WHERE url = v.url AND remaining_rows > 0 AND p_request -> 'tables' @> to_jsonb(id)),
            'waiting for the worker that refreshes the location');
    END IF;
    RETURN false;
END
$$;
