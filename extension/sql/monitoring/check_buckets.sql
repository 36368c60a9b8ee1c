-- The part of coldfront.check() about the buckets to which files are offloaded. p_wait is NULL if the lake is
-- unavailable.

-- No server can tell its own reboot from the start of an identical clone, so this remedy is no statement either.
CREATE OR REPLACE FUNCTION coldfront._former_self_remedy(p_server text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('Make sure that this server does not run on a clone or a snapshot of that one''s volume, whose '
                  'original would lose its tables. Only if it has merely been rebooted, call '
                  'coldfront.dismiss_server(%L).', p_server);
$$;

-- Reports what a server has found in a bucket when it last left its list.
CREATE OR REPLACE FUNCTION coldfront._check_survey(p coldfront.offload_bucket)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH found AS (
        SELECT s.*, to_timestamp((last_expiry ->> 'oldest_backup_ms')::bigint / 1000) AS horizon,
               to_timestamp((last_expiry ->> 'ran_at_ms')::bigint / 1000) AS expired_at
          FROM jsonb_to_record(p.survey)
               AS s (missing_objects bigint, used_bytes bigint, unused_bytes bigint, last_expiry jsonb, place text)),
    other AS (
        SELECT server, concat(server, ' (', coalesce(o.place, 'whose place is unknown'), ')') AS title,
               to_timestamp(listed_at_ms / 1000) AS listed_at, to_timestamp(stated_at_ms / 1000) AS stated_at,
               to_timestamp(coalesce(seen_at_ms, listed_at_ms) / 1000) AS seen_at,
               -- It ran on this volume and in this place, and has written no list that this server does not know of.
               server = ANY (p.former_servers::text[]) AND o.place = found.place
               AND listed_at_ms <= coldfront._unix_ms(p.inherited_at) AS is_former_self
          FROM found, jsonb_to_recordset(p.survey -> 'other_servers')
                      AS o (server text, listed_at_ms bigint, seen_at_ms bigint, place text, stated_at_ms bigint)
         -- Each reboot leaves such a server, which matters only once it may keep much.
         WHERE unused_bytes > used_bytes / 10)
    SELECT 'error',
           format('%s lacks %s objects of this server''s tables, their earlier snapshots or dropped tables. %s',
                  p.url, missing_objects,
                  CASE WHEN p.inherited_at < horizon
                       THEN format('This server continues a state of %s, but expire-bucket has given up the backups '
                                   'before %s. Recover to a later time, or restore the objects from their versions',
                                   (p.inherited_at AT TIME ZONE 'UTC')::date, (horizon AT TIME ZONE 'UTC')::date)
                       ELSE 'Restore them from their versions or from a replica of the bucket' END),
           'coldfront-compactor verify'
      FROM found WHERE missing_objects > 0
    UNION ALL
    SELECT 'warning',
           format('%s has %s that this server no longer needs, and expire-bucket removes nothing for it, because %s. '
                  '%s', p.url, pg_size_pretty(unused_bytes), doubt, coldfront._origin_advice()),
           coldfront._origin_remedy()
      FROM found, coldfront._why_maybe_copy() AS doubt
     WHERE unused_bytes > greatest(used_bytes / 4, pg_size_bytes('1 MB')) AND doubt IS NOT NULL
    UNION ALL
    SELECT 'warning',
           format('%s has %s that this server no longer needs, and %s. Let the backup job reclaim what no backup needs',
                  p.url, pg_size_pretty(unused_bytes),
                  coalesce('expire-bucket last ran on ' || (expired_at AT TIME ZONE 'UTC')::date,
                           'expire-bucket has never run')),
           'coldfront-compactor expire-bucket --oldest-backup <day of the oldest backup>'
      FROM found
     WHERE unused_bytes > greatest(used_bytes / 4, pg_size_bytes('1 MB')) AND coldfront._why_maybe_copy() IS NULL
       AND now() - coalesce(expired_at, p.named_at) > interval '30 days'
    UNION ALL
    SELECT 'warning',
           format('the server %s has left no list in %s since %s, so its objects and those of its backups are kept. %s',
                  title, p.url, (listed_at AT TIME ZONE 'UTC')::date,
                  CASE WHEN is_former_self THEN 'It was this server before a reboot, unless this one runs on a clone '
                                                'of its volume'
                       ELSE 'It may only be stopped, and would lose its tables if it were dismissed' END),
           CASE WHEN is_former_self THEN coldfront._former_self_remedy(server)
                ELSE format('Start that server, and let its backup job run expire-bucket. Only if it is gone for good, '
                            'and has no backups that are older than those of this server, call '
                            'coldfront.dismiss_server(%L).', server) END
      FROM other WHERE p.listed_at - seen_at > interval '7 days'
    UNION ALL
    SELECT 'warning',
           format('expire-bucket has not run for the server %s since %s, so %s keeps the objects of its backups, '
                  'including those that it shares with this server',
                  title, (stated_at AT TIME ZONE 'UTC')::date, p.url),
           'Let the backup job of that server run coldfront-compactor expire-bucket.'
      FROM other WHERE p.listed_at - seen_at <= interval '7 days' AND p.listed_at - stated_at > interval '30 days';
$$;

-- Reports a server that the bucket does not know in its present state. The marks worker has an hour to change that.
CREATE OR REPLACE FUNCTION coldfront._check_own_list(p coldfront.offload_bucket)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('this server has no current list in %s%s. Without one, it offloads nothing, and expire-bucket on '
                  'another server can remove objects that it needs', p.url,
                  CASE WHEN is_off THEN ', because coldfront.mark_interval is 0' END),
           CASE WHEN is_off THEN 'Set coldfront.mark_interval to 5min, and reload the configuration.'
                ELSE 'Look for errors of the worker "coldfront marks" in the server log.' END
      FROM (SELECT current_setting('coldfront.mark_interval') = '0') AS s (is_off)
     WHERE NOT pg_is_in_recovery() AND p.error IS NULL AND p.named_at IS NOT NULL AND coldfront._can_list()
       AND (p.owner = coldfront._lister_id() AND now() - p.listed_at <= '2 days') IS NOT TRUE
       AND (is_off OR now() - pg_postmaster_start_time() > '1 hour')
    UNION ALL
    SELECT 'warning',
           format('this server is in recovery, where it leaves no list in %s, and has only reached about %s. Unless it '
                  'streams directly from the primary, expire-bucket treats it as a backup of that day', p.url, day),
           format('Let it catch up, or keep --oldest-backup of expire-bucket at %s or earlier.', day)
      FROM (SELECT (coalesce(p.listed_at, p.inherited_at) AT TIME ZONE 'UTC')::date) AS s (day)
     WHERE pg_is_in_recovery() AND now() - coalesce(p.listed_at, p.inherited_at) > '2 days';
$$;

CREATE OR REPLACE FUNCTION coldfront._check_buckets(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v       coldfront.offload_bucket;
    v_error record;
BEGIN
    FOR v IN SELECT * FROM coldfront.offload_bucket AS b
              WHERE NOT coldfront._has_left_bucket(b) AND starts_with(coldfront._embedded_warehouse(), '/')
                AND p_wait IS NOT NULL ORDER BY url LOOP
        v_error := coldfront._error_of(format('SELECT coldfront._ask_bucket(%L, %L)', v.url, jsonb_build_object(
            'action', 'newest_list', 'server', coalesce(v.server::text, 'none'))), p_wait);
        -- The server leaves such a bucket when its next list is due.
        CONTINUE WHEN CASE WHEN coalesce(v_error.state, v.error) IS NOT NULL
                           THEN coldfront._seems_unneeded(v.url, p_wait) END;
        IF v_error.state IS NOT NULL THEN
            RETURN QUERY SELECT 'error',
                                concat_ws(': ', format('the offloaded files in %s cannot be read', v.url),
                                          v_error.message, nullif(v_error.detail, '')),
                                CASE WHEN v_error.state IN ('28000', '42501')
                                     THEN coldfront._storage_secret_remedy(NULL, NULL)
                                     ELSE coalesce(nullif(v_error.hint, ''), 'Check that the store is running.') END;
            CONTINUE;
        END IF;
        CONTINUE WHEN coldfront._listing_neighbor(v) IS NOT NULL;
        RETURN QUERY SELECT 'warning',
                            format('this server could not leave its list in %s (%s). Until it can, it offloads '
                                   'nothing, and its files there are kept only for as long as the original or its '
                                   'backup needs them', v.url, coldfront._shown_error(NULL, NULL, v.error)),
                            -- No statement fits, because the store may only have failed for a moment.
                            'If this lasts, give the server a key that can write, or pass another bucket or NULL to '
                            'coldfront.offload().'
                      WHERE v.error IS NOT NULL AND NOT pg_is_in_recovery();
        RETURN QUERY SELECT * FROM coldfront._check_own_list(v);
        RETURN QUERY SELECT * FROM coldfront._check_survey(v) WHERE NOT pg_is_in_recovery();
    END LOOP;
END
$$;
