-- The part of an erasure that reaches published tables. The worker of publishing/schedule.sql exports each file with a
-- deleted row again, and removes all earlier snapshots.

-- A table may have had the rows of a relation that has since been renamed or detached.
CREATE OR REPLACE FUNCTION coldfront._erased_publications(p_table regclass) RETURNS SETOF coldfront.publish_table
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.publish_table AS t
     WHERE (t.relations || coldfront._published_relation(t)::oid)
           && ARRAY(SELECT coldfront._with_ancestors(r)::oid FROM coldfront._erased_relations(p_table) AS r);
$$;

-- A copy leaves the locations of its original alone.
CREATE OR REPLACE FUNCTION coldfront._own_erased_publications(p_table regclass) RETURNS SETOF coldfront.publish_table
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.* FROM coldfront._erased_publications(p_table) AS t JOIN coldfront.publish_location AS l USING (url)
     WHERE coldfront._is_own_location(l);
$$;

CREATE OR REPLACE FUNCTION coldfront._request_purge(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url    text;
    v_number bigint;
BEGIN
    FOR v_url IN SELECT DISTINCT url FROM coldfront._erased_publications(p_table) ORDER BY url LOOP
        PERFORM coldfront._lock_location(v_url);
        v_number := coldfront._request_refresh(v_url, '{}') ->> 'number';
        -- An error can quote a deleted row.
        UPDATE coldfront.publish_table SET (purge_request, failure) = (v_number, NULL)
         WHERE url = v_url AND id IN (SELECT id FROM coldfront._erased_publications(p_table));
        -- So can the bounds in the state of a copy, which must not go on from those objects if it takes over.
        PERFORM coldfront._withdraw_table(id) FROM coldfront._erased_publications(p_table)
          WHERE url = v_url AND id NOT IN (SELECT id FROM coldfront._own_erased_publications(p_table));
    END LOOP;
END
$$;

-- Whether the objects of a table may still have rows that an erasure is to remove.
CREATE OR REPLACE FUNCTION coldfront._awaits_purge(p coldfront.publish_table) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.purge_request IS NOT NULL OR p.ends_history
           OR EXISTS (SELECT FROM coldfront.publish_object WHERE table_id = p.id AND removed_at = '-infinity');
$$;

-- Whether no object has the deleted rows any more. A table that could not be exported again is withdrawn instead, until
-- its next refresh succeeds. If its objects cannot be removed either, this raises an error. With p_is_overdue, a
-- lock on any table of the location counts as a failure.
CREATE OR REPLACE FUNCTION coldfront._is_purged(p_table regclass, p_is_overdue boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v          coldfront.publish_table;
    v_location coldfront.publish_location;
BEGIN
    FOR v IN SELECT * FROM coldfront._own_erased_publications(p_table) ORDER BY url, id LOOP
        v_location := l FROM coldfront.publish_location AS l WHERE url = v.url;
        v := t FROM coldfront.publish_table AS t WHERE id = v.id;
        -- The first export of a neighbor can take hours.
        CONTINUE WHEN v.id IS NULL OR v.metadata IS NOT NULL AND NOT coldfront._awaits_purge(v);
        IF v_location.answered < v_location.requested
           AND (p_is_overdue AND v_location.failure ->> 'state' = '55P03' AND v_location.taken = v_location.requested
                AND v_location.began_at <= v_location.ended_at) IS NOT TRUE THEN
            PERFORM coldfront._wake_publisher() WHERE v_location.taken < v_location.requested;
            RETURN false;
        ELSIF v.purge_request IS NOT NULL OR v.ends_history THEN
            PERFORM coldfront._lock_location(v.url);
            PERFORM coldfront._withdraw_table(v.id), coldfront._request_refresh(v.url, '{}');
            RETURN false;
        ELSIF coldfront._awaits_purge(v) THEN
            RAISE EXCEPTION 'coldfront: the objects at % still have them: %', coldfront._published_url(v),
                coalesce(v_location.removal_error, v_location.failure ->> 'message', 'they have not been removed yet')
                USING ERRCODE = '58030', DETAIL = 'All other steps of the erasure are done.',
                      HINT = 'Make sure that the server can delete objects there, or run coldfront-compactor '
                             'expire-bucket. coldfront.check() reports them until they have gone.';
        END IF;
    END LOOP;
    RETURN true;
END
$$;
