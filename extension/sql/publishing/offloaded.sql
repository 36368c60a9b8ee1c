-- The argument "publish" of offload(), which publishes tables at BUCKET/tables/DATABASE.

CREATE OR REPLACE FUNCTION coldfront._offload_location(p_bucket text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_bucket || '/tables/' || coldfront._path_segment(current_database());
$$;

-- Returns the tables that a location with default_every gets by itself. One with row security or with a policy of its
-- own must be named.
CREATE OR REPLACE FUNCTION coldfront._default_policy_tables(p coldfront.publish_location) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT c.oid
      FROM coldfront.tiered_views AS v, coldfront._entry_policy(v.iceberg_table) AS o,
           coldfront._view_of(v) AS own, pg_class AS c
     WHERE o.relation = 0 AND starts_with(p.url, o.bucket || '/') AND c.relkind IN ('r', 'p')
       AND c.oid = CASE WHEN EXISTS (SELECT FROM coldfront.publish_table AS t
                                      WHERE (t.url, t.schema_name, t.table_name) = (p.url, v.schema_name, v.table_name)
                                        AND NOT t.is_ended)
                        THEN own ELSE coalesce(pg_partition_root(own), own) END
       AND NOT coldfront._has_row_security(c.oid);
$$;

CREATE OR REPLACE FUNCTION coldfront._add_offloaded_tables(p coldfront.publish_location) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_added bigint[];
BEGIN
    WITH added AS (
        INSERT INTO coldfront.publish_table (url, schema_name, table_name, every, is_offloaded)
        SELECT p.url, n.nspname, c.relname, p.default_every, true
          FROM coldfront._default_policy_tables(p) AS relation
          JOIN pg_class AS c ON c.oid = relation JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE NOT EXISTS (SELECT FROM coldfront.publish_table AS t
                            WHERE (t.url, t.schema_name, t.table_name) = (p.url, n.nspname, c.relname)
                              AND NOT t.is_ended)
           -- A restore enables row security only after it has loaded the rows. See _awaits_restore().
           AND NOT coldfront._is_awaited_by_client(x'63667273'::integer::oid, c.oid)
            -- A name stays for as long as its former objects cannot be removed.
            ON CONFLICT (url, schema_name, table_name) DO UPDATE
           SET (every, is_offloaded, owner, ignores_policies, had_policies, is_ended)
               = (excluded.every, true, NULL, false, false, false)
        RETURNING id)
    SELECT array_agg(id) INTO v_added FROM added;
    PERFORM coldfront._inherit_choices(id, true) FROM unnest(v_added) AS id;
END
$$;

-- Refuses a call before any file has moved. To name a table is to consent to the publication of all its rows.
CREATE OR REPLACE FUNCTION coldfront._check_offload_publishing(p_caller oid, p_bucket text, p_table regclass,
                                                               p_every interval) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url text := (SELECT min(url) FROM coldfront.publish_location
                    WHERE coldfront._lies_in(p_bucket, url) OR coldfront._lies_in(url, p_bucket || '/files')
                       OR coldfront._lies_in(url, p_bucket || '/servers'));
BEGIN
    PERFORM coldfront._require_period('publish', p_every);
    -- Readers can read below a location, and the server can delete there.
    IF v_url IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot offload to %, because it overlaps the location %', p_bucket, v_url
            USING ERRCODE = '22023', HINT = 'Choose a path that has nothing but the offloaded files.';
    ELSIF p_every IS NOT NULL AND p_bucket IS NULL THEN
        RAISE EXCEPTION 'coldfront: publish needs a bucket' USING ERRCODE = '22023';
    ELSIF p_every IS NOT NULL AND p_table IS NOT NULL THEN
        PERFORM coldfront._check_publishable(p_caller, p_table, true);
    END IF;
END
$$;

-- Ends what earlier calls have published in another bucket, and returns the requests to wait for.
CREATE OR REPLACE FUNCTION coldfront._end_former_publications(p_table regclass, p_bucket text, p_url text)
    RETURNS SETOF jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v        coldfront.publish_location;
    v_tables bigint[];
BEGIN
    FOR v IN SELECT * FROM coldfront.publish_location AS l
              WHERE coalesce(url <> p_url, NOT starts_with(url, p_bucket || '/'), true)
                AND (default_every IS NOT NULL
                     OR EXISTS (SELECT FROM coldfront.publish_table WHERE url = l.url AND is_offloaded))
              ORDER BY url LOOP
        PERFORM coldfront._lock_location(v.url);
        v_tables := ARRAY(SELECT id FROM coldfront.publish_table AS t
                           WHERE url = v.url AND is_offloaded AND NOT is_ended
                             AND (p_table IS NULL
                                  OR coldfront._published_relation(t) = ANY (coldfront._relation_tree(p_table))));
        CONTINUE WHEN v_tables = '{}' AND p_table IS NOT NULL;
        UPDATE coldfront.publish_location SET default_every = CASE WHEN p_table IS NOT NULL THEN default_every END
         WHERE url = v.url RETURNING * INTO v;
        CONTINUE WHEN NOT FOUND;
        RAISE NOTICE 'coldfront: the publication of % at % ends',
            coalesce(p_table::text, 'the offloaded tables'), v.url;
        RETURN NEXT coldfront._end_published_tables(
            v.url, CASE WHEN v.default_every IS NOT NULL OR v.allows_owners
                             OR EXISTS (SELECT FROM coldfront.publish_table WHERE url = v.url AND id <> ALL (v_tables))
                        THEN v_tables END, false);
    END LOOP;
END
$$;

-- Runs in the transaction that sets the policy, so that a canceled offload() is still carried out whole. Returns the
-- requests to wait for.
CREATE OR REPLACE FUNCTION coldfront._publish_offloaded(p_caller oid, p_table regclass, p_every interval) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_bucket text := (SELECT bucket FROM coldfront.offload_policy WHERE relation = coalesce(p_table, 0));
    v_url    text := CASE WHEN p_every IS NOT NULL THEN coldfront._offload_location(v_bucket) END;
    v_ended  jsonb[] := ARRAY(SELECT r FROM coldfront._end_former_publications(p_table, v_bucket, v_url) AS r
                               WHERE r IS NOT NULL);
    v        coldfront.publish_location;
    v_id     bigint;
    v_hint   text;
BEGIN
    IF v_url IS NULL THEN
        IF v_bucket IS NOT NULL AND (coldfront._has_other_clients() OR coldfront._has_served_endpoint())
           AND EXISTS (SELECT FROM coldfront._offloaded_entries(p_table) AS e
                        WHERE NOT EXISTS (SELECT FROM coldfront._published_copies_of(coldfront._view_of(e)))) THEN
            RAISE WARNING 'coldfront: other engines cannot read an offloaded table unless it is published'
                USING HINT = 'Repeat the call with, for example, publish => ''1 hour''.';
        END IF;
        RETURN to_jsonb(v_ended);
    END IF;
    BEGIN
        PERFORM coldfront._lock_location_briefly(v_url);
        IF NOT EXISTS (SELECT FROM coldfront.publish_location WHERE url = v_url) THEN
            -- A copy that runs a call first would occupy the location of its original.
            IF NOT EXISTS (SELECT FROM coldfront.offload_bucket
                            WHERE url = v_bucket AND named_on = coldfront._server_and_place()) THEN
                RAISE EXCEPTION 'coldfront: cannot publish at %, because this server has inherited that bucket', v_url
                    USING ERRCODE = '55000',
                          HINT = 'A copy needs another path. Only if this server replaces the other one, run '
                                 'SELECT coldfront.take_over(), and repeat the call.';
            END IF;
            PERFORM coldfront._add_location(p_caller, v_url, false, false);
        END IF;
    EXCEPTION WHEN object_not_in_prerequisite_state THEN
        GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
        RAISE WARNING '%', SQLERRM USING HINT = v_hint;
        RETURN to_jsonb(v_ended);
    END;
    UPDATE coldfront.publish_location
       SET is_ended = false, default_every = CASE WHEN p_table IS NULL THEN p_every ELSE default_every END
     WHERE url = v_url RETURNING * INTO v;
    IF p_table IS NOT NULL THEN
        v_id := coldfront._add_published_table(p_caller, v_url, p_table, coldfront._has_row_security(p_table));
        IF coldfront._has_row_security(p_table) THEN
            RAISE WARNING 'coldfront: readers of % get all rows of %, although it has row security', v_url, p_table
                USING HINT = format('To end that, run CALL coldfront.unpublish(%L, %L).', v_url, ARRAY[p_table]);
        END IF;
    END IF;
    PERFORM coldfront._add_offloaded_tables(v) WHERE p_table IS NULL;
    UPDATE coldfront.publish_table SET (every, is_offloaded) = (p_every, true)
     WHERE url = v_url AND coalesce(id = v_id, is_offloaded);
    FOR v_hint IN SELECT DISTINCT coldfront._view_of(e)::text FROM coldfront._offloaded_entries(NULL) AS e
                   WHERE p_table IS NULL AND coldfront._has_row_security(coldfront._view_of(e))
                     AND NOT EXISTS (SELECT FROM coldfront._published_copies_of(coldfront._view_of(e))) LOOP
        RAISE NOTICE 'coldfront: % is not published, because it has row security', v_hint
            USING HINT = 'To give readers all its rows, name it in a call of its own.';
    END LOOP;
    RETURN to_jsonb(v_ended || (coldfront._request_refresh(
        v_url, ARRAY(SELECT id FROM coldfront.publish_table WHERE url = v_url AND coalesce(id = v_id, is_offloaded)))
                                || '{"is_lenient": true}'));
END
$$;
