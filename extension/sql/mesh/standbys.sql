-- PostgreSQL accepts a logical subscriber as a synchronous standby. A mesh peer confirms every commit without receiving
-- its rows, so synchronous_standby_names must not match one.

-- Whether a value of synchronous_standby_names matches a subscription to server p_node. Its application name is the
-- name of the subscription, unless p_dsn sets a different one.
CREATE OR REPLACE FUNCTION coldfront._matches_peer(p_standby_names text, p_node integer, p_dsn text DEFAULT NULL)
    RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM regexp_matches(p_standby_names, '"((?:[^"]|"")*)"|([^[:space:],()"]+)', 'g') AS name,
                    regexp_match(p_dsn, '[[:<:]]application_name *= *(?:''([^'']*)''|([^ &'']+))') AS given
         WHERE lower(coalesce(name[1], name[2])) IN ('*', lower(coalesce(given[1], given[2], 'coldfront_' || p_node))));
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_synchronous_peer(p_server text, p_standby_names text, p_node integer,
                                                              p_dsn text DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._matches_peer(p_standby_names, p_node, p_dsn) THEN
        RAISE EXCEPTION 'coldfront: synchronous_standby_names of % would count a mesh peer as a synchronous standby',
            p_server
            USING ERRCODE = '55000', DETAIL = 'A peer confirms commits without receiving their rows.',
                  HINT = format('List only the names of real standbys in place of %L.', p_standby_names);
    END IF;
END
$$;

-- A peer that is disconnected now counts as soon as it returns.
CREATE OR REPLACE FUNCTION coldfront._has_synchronous_peer() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_replication_slots AS s
          LEFT JOIN pg_stat_replication AS r ON r.pid = s.active_pid
         WHERE s.slot_name ~ '^coldfront_[0-9]+_[0-9]+$'
           AND (r.sync_priority > 0
                OR coldfront._matches_peer(current_setting('synchronous_standby_names'), coldfront._node())));
$$;
