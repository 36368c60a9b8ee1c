-- Ends the doubt of origin of a server that has inherited buckets. See lake/original.sql.
--
-- Every copy but a dump inherits the offload policies. Adding objects harms nobody, because no key is used twice.
-- Removing them waits until an administrator has said which server this is.
--
-- The functions with SECURITY DEFINER write coldfront.server_identity.

-- This server replaces none of its predecessors.
CREATE OR REPLACE FUNCTION coldfront._renounce_predecessors() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._why_maybe_copy() IS NOT NULL AND NOT coldfront._lake_is_shared() THEN
        -- A clone has the identity of its original until it gets another stamp. A template copy does not decide that.
        PERFORM coldfront._renew_directory_stamp(), coldfront._warn_of_copied_server()
          WHERE coldfront._has_moved()
            AND (coldfront._owns_any_table() OR NOT EXISTS (SELECT FROM coldfront.tiered_views));
        PERFORM coldfront._record_identity();
        UPDATE coldfront.server_identity SET originals = predecessors WHERE server = coldfront._server_id();
        PERFORM coldfront._confirm_origin();
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._succeed_predecessors() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._record_identity();
    UPDATE coldfront.server_identity SET originals = '{}' WHERE server = coldfront._server_id();
    PERFORM coldfront._confirm_origin();
    UPDATE coldfront.offload_bucket SET named_on = coldfront._server_and_place();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._name_bucket(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A server has inherited nothing in its first bucket.
    SELECT coldfront._renounce_predecessors()
     WHERE NOT EXISTS (SELECT FROM coldfront.offload_bucket) AND NOT EXISTS (SELECT FROM coldfront.publish_location)
       AND coldfront._has_private_tables_only() AND NOT coldfront._has_moved();
    INSERT INTO coldfront.offload_bucket (url, named_on) VALUES (p_url, coldfront._server_and_place())
        ON CONFLICT DO NOTHING;
$$;
