-- Decides what a server may do in the buckets that it has inherited from another one. See lake/original.sql.
--
-- Every copy but a dump inherits the offload policies. Adding objects harms nobody, because no key is used twice. Two
-- things do: removing objects, which waits until the doubt of origin has ended, and publishing, which replaces what
-- the original's readers see. Only a successor inherits the right to publish. A template copy would publish under its
-- own name, but an erasure in the original would not reach those rows.

-- Release 0.6.0 did not record whether a server is a copy, and an update is often rehearsed on one. A server therefore
-- keeps publishing in a bucket only if it has done so from the volume as it is mounted now.
UPDATE coldfront.server_identity SET originals = predecessors
 WHERE EXISTS (SELECT FROM coldfront.offload_bucket WHERE named_on IS NULL)
   AND pg_catalog.current_setting('coldfront.warehouse') = '';
UPDATE coldfront.offload_bucket AS b
   SET named_on = CASE WHEN b.url NOT IN (SELECT bucket FROM coldfront.offload_policy WHERE publish IS NOT NULL)
                            OR b.owner = coldfront._lister_id()
                               AND EXISTS (SELECT FROM coldfront.published_table
                                            WHERE mark ->> 'server' = b.server::text)
                       THEN coldfront._server_id() ELSE 'unknown' END
 WHERE named_on IS NULL;
UPDATE coldfront.offload_bucket
   SET named_in = (SELECT oid FROM pg_catalog.pg_database
                    WHERE datname = coalesce(coldfront._original_database(), pg_catalog.current_database()))
 WHERE named_in IS NULL;

-- Whether this database has named a bucket, on this server or on one that it succeeds. A server that has moved may be a
-- clone, and what it names belongs to the identity that it has once the doubt has ended.
CREATE OR REPLACE FUNCTION coldfront._is_own_bucket(p_url text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.offload_bucket
                    WHERE url = p_url AND named_in = coldfront._database_oid() AND coldfront._succeeds(named_on))
       AND NOT coldfront._has_moved();
$$;

-- Ends the publications that this database has inherited in a bucket. A template copy may then use the bucket like any
-- other database of its server.
CREATE OR REPLACE FUNCTION coldfront._end_inherited_publications(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.offload_policy SET publish = NULL WHERE publish IS NOT NULL AND bucket = p_url;
    IF FOUND THEN
        RAISE NOTICE 'coldfront: this database leaves the published tables in % to its original', p_url
            USING HINT = 'To publish its own rows, call coldfront.offload() with another path.';
        DELETE FROM coldfront.published_table AS t USING coldfront.tiered_views AS v
         WHERE v.iceberg_table = t.iceberg_table
           AND EXISTS (SELECT FROM coldfront._offload_policy(coldfront._view_of(v)) WHERE bucket = p_url);
    END IF;
    UPDATE coldfront.offload_bucket SET named_in = coldfront._database_oid() WHERE url = p_url;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._name_bucket(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A server has inherited nothing in its first bucket.
    SELECT coldfront._renounce_buckets()
     WHERE NOT EXISTS (SELECT FROM coldfront.offload_bucket) AND coldfront._has_private_tables_only()
       AND NOT coldfront._has_moved();
    SELECT coldfront._end_inherited_publications(url) FROM coldfront.offload_bucket
     WHERE url = p_url AND named_in <> coldfront._database_oid();
    INSERT INTO coldfront.offload_bucket (url, named_on, named_in)
    VALUES (p_url, CASE WHEN coldfront._has_moved() THEN 'undecided' ELSE coldfront._server_id() END,
            coldfront._database_oid())
        ON CONFLICT DO NOTHING;
$$;

-- Returns the bucket in which a database that publishes tables leaves its marks. See lake/run_marks.sql.
CREATE OR REPLACE FUNCTION coldfront._marks_bucket() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT b.url FROM coldfront.offload_bucket AS b
     WHERE CASE WHEN b.url IN (SELECT bucket FROM coldfront.offload_policy WHERE publish IS NOT NULL)
                THEN coldfront._can_list() AND coldfront._is_own_bucket(b.url) END
     ORDER BY b.named_at, b.url LIMIT 1;
$$;

-- Ends the doubt of origin in a server that replaces none of its predecessors, and its publications in their buckets.
-- The functions with SECURITY DEFINER in this file write coldfront.server_identity.
CREATE OR REPLACE FUNCTION coldfront._renounce_buckets() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._why_maybe_copy() IS NOT NULL AND NOT coldfront._lake_is_shared() THEN
        -- A clone has the identity of its original until it gets another stamp. A template copy does not decide that.
        PERFORM coldfront._renew_directory_stamp(), coldfront._warn_of_copied_server()
          WHERE coldfront._has_moved()
            AND (coldfront._owns_any_table() OR NOT EXISTS (SELECT FROM coldfront.tiered_views));
        PERFORM coldfront._record_identity();
        UPDATE coldfront.server_identity SET originals = predecessors WHERE server = coldfront._server_id();
        UPDATE coldfront.offload_bucket SET named_on = coldfront._server_id() WHERE named_on = 'undecided';
        PERFORM coldfront._confirm_origin();
    END IF;
    PERFORM coldfront._end_inherited_publications(url) FROM coldfront.offload_bucket
      WHERE NOT coldfront._is_own_bucket(url);
    UPDATE coldfront.offload_bucket SET named_on = 'renounced' WHERE NOT coldfront._is_own_bucket(url);
END
$$;

-- Ends the doubt of origin in a server that replaces its predecessors, and makes it the publisher of its tables. The
-- successor of an independent copy does not get the buckets that this has renounced, unless it is to publish there.
CREATE OR REPLACE FUNCTION coldfront._succeed_predecessors() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._record_identity();
    UPDATE coldfront.server_identity SET originals = '{}' WHERE server = coldfront._server_id();
    PERFORM coldfront._confirm_origin();
    UPDATE coldfront.offload_bucket SET named_on = coldfront._server_id()
     WHERE named_on <> 'renounced' OR url IN (SELECT bucket FROM coldfront.offload_policy WHERE publish IS NOT NULL);
    -- The call is made in each database, so a template copy replaces its original only if that has gone or has left
    -- it its name.
    UPDATE coldfront.offload_bucket SET named_in = coldfront._database_oid()
     WHERE named_in NOT IN (SELECT oid FROM pg_database)
        OR EXISTS (SELECT FROM coldfront.published_table WHERE publication -> 'names' ->> 0 = current_database()
                      AND starts_with(publication ->> 'location', url || '/'));
    UPDATE coldfront.published_table SET (is_claimed, is_displaced, checked_at) = (true, false, NULL);
    -- An outage of the bucket must not prevent a take-over.
    PERFORM coldfront._error_of('SELECT coldfront._warn_of_live_publisher()', '10 seconds')
      WHERE coldfront._marks_bucket() IS NOT NULL;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._warn_of_live_publisher() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_seen timestamptz := (SELECT max(coldfront._last_mark(p)) FROM coldfront._predecessors() AS p);
BEGIN
    IF v_seen > clock_timestamp() - 2 * coldfront._mark_interval() THEN
        RAISE WARNING 'coldfront: the server that has published the tables was running at %, and may still be in use',
            date_trunc('second', v_seen)
            USING DETAIL = 'From now on, other engines read the rows of this database.',
                  HINT = 'If this is a mistake, run SELECT coldfront.take_over() in that server.';
    END IF;
END
$$;
