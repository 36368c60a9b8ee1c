-- Tells expire-bucket which earlier states of this server must stay whole. See common/lake/src/offload/retention.rs.
--
-- A standby reports a position in the WAL, but no time. The server therefore notes a position on each day on which it
-- leaves a list or a horizon. The state of a standby is not older than the last of those that it has replayed.
--
-- A clone of a running machine has its original's name until both have left their next lists. A run therefore gives up
-- only what an earlier one has given up too. That is either a run of the original, or one from so long ago that the two
-- have their own names by now. The same rule makes a mistyped date harmless.

-- Returns the standbys and the slots with the positions that they still need. A slot shows only what its standby has
-- received, so one that is not connected counts as it was last seen: while its slot exists, or else for 30 days.
CREATE OR REPLACE FUNCTION coldfront._standby_positions(p_former jsonb) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH slot AS (SELECT format('the slot %s', slot_name) AS name, active_pid, restart_lsn FROM pg_replication_slots),
    connected AS (
        SELECT coalesce(s.name, concat('the standby ', r.application_name, ' at ' || r.client_addr::text)) AS name,
               r.replay_lsn AS lsn, now() AS seen_at, s.name IS NOT NULL AS has_slot
          FROM pg_stat_replication AS r LEFT JOIN slot AS s ON s.active_pid = r.pid
         WHERE r.replay_lsn IS NOT NULL),
    -- Standbys without slots can share a name. If fewer of them are connected, the slowest may be the missing one.
    former AS (
        SELECT *, row_number() OVER (PARTITION BY name ORDER BY lsn DESC, seen_at DESC) AS place
          FROM jsonb_to_recordset(p_former) AS f (name text, lsn pg_lsn, seen_at timestamptz, has_slot boolean)
         WHERE seen_at IS NOT NULL),
    absent AS (
        SELECT name, lsn, seen_at, has_slot FROM former AS f
         WHERE place > (SELECT count(*) FROM connected AS c WHERE c.name = f.name)
           AND CASE WHEN has_slot THEN name IN (SELECT name FROM slot) ELSE now() - seen_at < '30 days' END)
    SELECT coalesce(jsonb_agg(to_jsonb(a)), '[]')
      FROM (TABLE connected UNION ALL TABLE absent
            UNION ALL SELECT name, restart_lsn, NULL, true FROM slot WHERE restart_lsn IS NOT NULL) AS a;
$$;

-- A standby may be gone when expire-bucket runs, so each round of the marks worker looks for new ones. The record of a
-- known one is renewed daily.
CREATE OR REPLACE FUNCTION coldfront._note_standbys() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.offload_bucket SET standbys = coldfront._standby_positions(standbys)
     WHERE url IN (
         SELECT url FROM coldfront.offload_bucket
          WHERE EXISTS (
              WITH present AS (
                  SELECT * FROM jsonb_to_recordset(coldfront._standby_positions(standbys))
                                AS n (name text, lsn pg_lsn, seen_at timestamptz)),
              recorded AS (
                  SELECT * FROM jsonb_to_recordset(standbys) AS f (name text, lsn pg_lsn, seen_at timestamptz))
              -- A further standby may have the name of a known one.
              SELECT FROM present AS n GROUP BY n.name
              HAVING count(n.seen_at) > (SELECT count(f.seen_at) FROM recorded AS f WHERE f.name = n.name)
              UNION ALL
              SELECT FROM present AS n
               WHERE n.seen_at = now() AND NOT EXISTS (
                   SELECT FROM recorded AS f
                    WHERE f.name = n.name AND f.lsn <= n.lsn AND now() - f.seen_at BETWEEN '0' AND '1 day'))
            FOR NO KEY UPDATE SKIP LOCKED);
$$;

-- Returns the day that a standby at a position has reached, or zero if the position is before all that were noted.
CREATE OR REPLACE FUNCTION coldfront._day_at_position(p_positions jsonb, p_lsn pg_lsn) RETURNS bigint
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH noted AS (SELECT key::bigint AS day_ms, value::pg_lsn AS lsn FROM jsonb_each_text(p_positions))
    -- The clock may have been set back since.
    SELECT coalesce(min(day_ms), 0) FROM noted WHERE lsn >= (SELECT max(lsn) FROM noted WHERE lsn <= p_lsn);
$$;

-- Whether the lists would have revealed a clone that shares this server's name in a bucket. One that the server has
-- left depends on the others; see _part_from_clone().
CREATE OR REPLACE FUNCTION coldfront._would_notice_clone(p coldfront.offload_bucket) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.offload_bucket AS b
                    WHERE (b.url = p.url OR coldfront._has_left_bucket(p)) AND NOT coldfront._has_left_bucket(b)
                      AND b.owner = coldfront._lister_id() AND now() - b.planned_at <= '2 days');
$$;

-- Returns the requests that count after this run: those of the last three days, and one before them.
CREATE OR REPLACE FUNCTION coldfront._with_request(p coldfront.offload_bucket, p_oldest_ms bigint, p_at_once boolean)
    RETURNS jsonb LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH earlier AS (
        -- The clock may have been set back since.
        SELECT least(at_ms, coldfront._unix_ms(now())) AS at_ms, oldest_ms, released_ms
          FROM jsonb_to_recordset(p.requests) AS r (at_ms bigint, oldest_ms bigint, released_ms bigint[])
         WHERE NOT p_at_once)
    SELECT jsonb_agg(to_jsonb(r) ORDER BY at_ms)
      FROM (SELECT * FROM earlier
             WHERE at_ms >= ALL (SELECT at_ms FROM earlier
                                  WHERE at_ms <= coldfront._unix_ms(now() - interval '72 hours')
                                    AND coldfront._would_notice_clone(p))
            UNION ALL
            SELECT CASE WHEN p_at_once THEN 0 ELSE coldfront._unix_ms(now()) END, p_oldest_ms, p.released_days_ms) AS r;
$$;

-- Returns what all the requests have given up.
CREATE OR REPLACE FUNCTION coldfront._confirmed_request(p_requests jsonb, OUT oldest_ms bigint,
                                                        OUT released_ms bigint[])
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH request AS (SELECT * FROM jsonb_to_recordset(p_requests) AS r (oldest_ms bigint, released_ms bigint[]))
    SELECT min(oldest_ms), ARRAY(SELECT day FROM request, unnest(released_ms) AS day
                                  GROUP BY day HAVING count(*) = jsonb_array_length(p_requests))
      FROM request;
$$;

-- Records the days that a run has taken over from servers that are gone. A server that gets a new name still has them.
CREATE OR REPLACE FUNCTION coldfront._note_kept_days(p_url text, p_days_ms bigint[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT set_config('synchronous_commit', 'local', true);
    UPDATE coldfront.offload_bucket
       SET kept_days_ms = ARRAY(SELECT unnest(kept_days_ms || p_days_ms) EXCEPT SELECT unnest(released_days_ms))
     WHERE url = p_url AND NOT p_days_ms <@ (kept_days_ms || released_days_ms);
$$;

-- Records the arguments of expire-bucket, and returns a Statement of compactor/src/offload/expire_bucket.rs for the
-- bucket, or with NULL for each one that has not been forgotten.
CREATE OR REPLACE FUNCTION coldfront._state_horizon(p_url text, p_oldest_ms bigint, p_keep_ms bigint[],
                                                    p_release_ms bigint[], p_at_once boolean DEFAULT false)
    RETURNS SETOF jsonb LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v           coldfront.offload_bucket;
    v_urls      text[];
    v_neighbor  name;
    v_confirmed record;
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM set_config('synchronous_commit', 'local', true);
    PERFORM FROM coldfront.offload_bucket ORDER BY url FOR NO KEY UPDATE;
    SELECT array_agg(url) FILTER (WHERE neighbor IS NULL), min(neighbor) INTO v_urls, v_neighbor
      FROM coldfront.offload_bucket AS b, coldfront._listing_neighbor(b) AS neighbor
     WHERE coalesce(url = p_url, NOT coldfront._is_forgotten(b));
    IF v_urls IS NULL AND v_neighbor IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: this database is a copy of database %, whose runs of expire-bucket cover it',
            quote_ident(v_neighbor)
            USING ERRCODE = '55000',
                  HINT = 'Connect to that database. If this one replaces it, call coldfront.offload() here first.';
    END IF;
    -- A backup needs all buckets, whichever this run visits.
    UPDATE coldfront.offload_bucket
       SET kept_days_ms = ARRAY(SELECT unnest(kept_days_ms) UNION SELECT unnest(p_keep_ms)),
           released_days_ms = ARRAY(SELECT unnest(released_days_ms) EXCEPT SELECT unnest(p_keep_ms));
    -- A copy must not speak under the name of its original, even where it leaves no lists.
    PERFORM coldfront._rename_lister(url, now()) FROM coldfront.offload_bucket
     WHERE url = ANY (v_urls) AND owner IS DISTINCT FROM coldfront._lister_id();
    UPDATE coldfront.offload_bucket
       SET kept_days_ms = ARRAY(SELECT unnest(kept_days_ms) EXCEPT SELECT unnest(p_release_ms)),
           released_days_ms = ARRAY(SELECT unnest(released_days_ms) UNION SELECT unnest(p_release_ms)),
           positions = coldfront._with_position(positions), standbys = coldfront._standby_positions(standbys)
     WHERE url = ANY (v_urls);
    FOR v IN UPDATE coldfront.offload_bucket AS b SET requests = coldfront._with_request(b, p_oldest_ms, p_at_once)
              WHERE url = ANY (v_urls) RETURNING * LOOP
        v_confirmed := coldfront._confirmed_request(v.requests);
        RETURN QUERY
            SELECT jsonb_build_object(
                       'url', v.url, 'server', v.server, 'standby', behind.name,
                       'has_left', coldfront._has_left_bucket(v),
                       'is_confirmed', v_confirmed.oldest_ms = p_oldest_ms
                                       AND v_confirmed.released_ms @> v.released_days_ms,
                       'would_notice_clone', coldfront._would_notice_clone(v),
                       'doubt', (SELECT ARRAY[cause, coldfront._origin_advice()]
                                   FROM coldfront._why_maybe_copy() AS cause WHERE cause IS NOT NULL),
                       'horizon', jsonb_build_object(
                           'ran_at_ms', coldfront._unix_ms(clock_timestamp()),
                           'oldest_backup_ms', coalesce(behind.day_ms, v_confirmed.oldest_ms),
                           'kept_days_ms', v.kept_days_ms, 'released_days_ms', v_confirmed.released_ms,
                           'inherited_ms', coldfront._unix_ms(v.inherited_at)))
              FROM (SELECT) AS one
              LEFT JOIN (SELECT name, day_ms
                           FROM jsonb_to_recordset(v.standbys) AS s (name text, lsn pg_lsn),
                                coldfront._day_at_position(v.positions, lsn) AS day_ms
                          WHERE day_ms < v_confirmed.oldest_ms ORDER BY day_ms LIMIT 1) AS behind ON true;
    END LOOP;
END
$$;
