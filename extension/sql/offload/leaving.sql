-- A server leaves a bucket that it no longer needs even if it cannot say so there, as after a change of the provider or
-- with a key that only reads. Its last list then stays in force, which can only keep too much.

-- Whether nothing of this server is in a bucket or on its way there. This sends no request to the bucket.
CREATE OR REPLACE FUNCTION coldfront._is_bucket_unneeded(p_url text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_needed jsonb;
BEGIN
    IF EXISTS (SELECT FROM coldfront.offload_policy WHERE bucket = p_url) OR NOT coldfront._can_list()
       OR EXISTS (SELECT FROM coldfront._tables_to_offload(NULL)) THEN
        RETURN false;
    END IF;
    v_needed := coldfront._needed_objects(p_url);
    RETURN v_needed -> 'keys' = '[]' AND v_needed -> 'names' = '[]';
EXCEPTION WHEN OTHERS THEN
    -- The engine or the warehouse is unavailable.
    RETURN false;
END
$$;

-- The same for a report, which cannot wait for all manifests to be read. It is false once p_wait has elapsed.
CREATE OR REPLACE FUNCTION coldfront._seems_unneeded(p_url text, p_wait interval) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end         timestamptz := clock_timestamp() + p_wait;
    v_is_unneeded boolean := false;
BEGIN
    PERFORM coldfront._limit_wait(greatest(extract(epoch FROM p_wait) * 1000, 1)::integer);
    BEGIN
        v_is_unneeded := coldfront._is_bucket_unneeded(p_url);
    EXCEPTION WHEN query_canceled THEN
        IF clock_timestamp() < v_end THEN
            RAISE;
        END IF;
    END;
    PERFORM coldfront._unlimit_wait();
    RETURN v_is_unneeded;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._leave_failing_bucket(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket
       SET (error, survey) = (NULL, '{"used_objects": 0, "used_bytes": 0, "has_left": true, "is_untold": true}')
     WHERE CASE WHEN url = p_url AND error IS NOT NULL THEN coldfront._is_bucket_unneeded(p_url) END;
$$;

-- Returns to a bucket that was never told that this server has left it, because the failure may have been an outage.
-- The next list is empty and precedes the departure, which would otherwise read as a dismissal and end the protection
-- of this server's backups. A copy must not speak for the server whose name it has inherited.
CREATE OR REPLACE FUNCTION coldfront._repeat_departure(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket SET survey = survey - '{has_left, is_untold}'::text[]
     WHERE url = p_url AND survey ? 'is_untold' AND NOT survey ? 'is_forgotten' AND owner = coldfront._lister_id();
$$;

-- Ends all requests to a bucket that is gone. Only an administrator can tell that from an outage.
CREATE OR REPLACE FUNCTION coldfront._forget_bucket(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    UPDATE coldfront.offload_bucket AS b
       SET (error, survey) = (NULL, '{"used_objects": 0, "used_bytes": 0, "has_left": true, "is_forgotten": true}')
     WHERE CASE WHEN url = p_url THEN coldfront._has_left_bucket(b) OR coldfront._is_bucket_unneeded(p_url) END;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot forget %, because this server may still need it', p_url
            USING ERRCODE = '55000',
                  HINT = 'Move its files with coldfront.offload(), and purge the dropped tables that have files there.';
    END IF;
END
$$;
