-- The part of coldfront.check() about the places that still have erased rows. It sends no request to a bucket. See
-- maintenance/erasure_record.sql.

CREATE OR REPLACE FUNCTION coldfront._erasure_name(p coldfront.erasure) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT format('%I.%I', schema_name, table_name) FROM coldfront._erasure_entry(p)),
                    format('%I.%I', p.schema_name, p.table_name));
$$;

-- The erasures of dropped tables have no owner.
CREATE OR REPLACE FUNCTION coldfront._is_erasure_shown(p coldfront.erasure) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ordinary_caller() IS NULL
           OR EXISTS (SELECT FROM coldfront._erasure_entry(p) AS v
                       WHERE coldfront._is_shown(v.schema_name, v.table_name));
$$;

-- Returns the statement that repeats an erasure, or NULL if its table is gone.
CREATE OR REPLACE FUNCTION coldfront._erasure_call(p coldfront.erasure) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('CALL coldfront.erase_deleted_rows(%L);',
                  CASE WHEN coldfront._view_of(v) IN (SELECT coldfront._erased_relations(p.relation))
                       THEN p.relation::regclass ELSE coldfront._view_of(v) END)
      FROM coldfront._erasure_entry(p) AS v;
$$;

-- Returns the statement by which an administrator ends a report that the server cannot verify.
CREATE OR REPLACE FUNCTION coldfront._remnant_removal(p coldfront.erasure_remnant) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('DELETE FROM coldfront.erasure_remnant WHERE (table_uuid, place) = (%L, %L);', p.table_uuid, p.place);
$$;

-- Never returns a statement, because the server may be stopped, or be the original of this copy.
CREATE OR REPLACE FUNCTION coldfront._dismissal_remedy(p_bucket text, p_server text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN bool_or(o.server = ANY (b.former_servers::text[]) AND o.place = b.survey ->> 'place'
                             AND o.listed_at_ms <= coldfront._unix_ms(b.inherited_at))
                THEN coldfront._former_self_remedy(p_server)
                ELSE format('Erase the rows on that server (%2$s). Only if it is gone for good, and has no backups '
                            'that are older than those of this server, call coldfront.dismiss_server(%1$L).',
                            p_server, coalesce(min(o.place), 'its place is unknown')) END
      FROM coldfront.offload_bucket AS b,
           jsonb_to_recordset(b.survey -> 'other_servers') AS o (server text, listed_at_ms bigint, place text)
     WHERE (b.url, o.server) = (p_bucket, p_server);
$$;

CREATE OR REPLACE FUNCTION coldfront._check_erased_objects(p coldfront.erasure_remnant, p_name text)
    RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH expiry (command) AS (SELECT 'coldfront-compactor expire-bucket --oldest-backup <day of the oldest backup>'),
         keeper AS (SELECT k.server, k.is_listed, t.listed_at, p.checked_at - t.listed_at > '7 days' AS is_silent
                      FROM jsonb_to_recordset(p.keepers) AS k (server text, listed_at_ms bigint, is_listed boolean),
                           to_timestamp(listed_at_ms / 1000) AS t (listed_at), coldfront.offload_bucket AS b
                     -- A dismissal takes the server out of the survey.
                     WHERE b.url = p.place
                       AND b.survey -> 'other_servers' @> jsonb_build_array(jsonb_build_object('server', k.server)))
    -- The limits of common/lake/src/offload/retention.rs keep an object for up to four days after its last use.
    SELECT format('%s has %s objects that may contain erased rows of %s, the first since %s; coldfront.erased_object '
                  'lists them. They can be removed once the oldest backup is from %s or later on each server that uses '
                  'the bucket, and no earlier day is kept with --keep-at',
                  p.place, count(*), p_name, (min(erased_at) AT TIME ZONE 'UTC')::date,
                  (max(erased_at) AT TIME ZONE 'UTC')::date + 5),
           (TABLE expiry)
      FROM coldfront.erased_object WHERE (table_uuid, place) = (p.table_uuid, p.place) AND p.is_searched
    HAVING count(*) > 0
    UNION ALL
    SELECT format('%s may contain erased rows of %s, but could not be searched; the server log says why. The search is '
                  'repeated hourly, and by expire-bucket. If the bucket has been deleted, run %s',
                  p.place, p_name, rtrim(coldfront._remnant_removal(p), ';')),
           (TABLE expiry)
     WHERE p.has_failed OR NOT p.is_searched
    UNION ALL
    SELECT format('the last list of the server %s, from %s, keeps erased rows of %s in %s',
                  server, (listed_at AT TIME ZONE 'UTC')::date, p_name, p.place),
           coldfront._dismissal_remedy(p.place, server)
      FROM keeper WHERE is_silent
    UNION ALL
    SELECT format('%s still uses objects in %s that may contain erased rows of %s. Drop that copy of the table, or '
                  'delete the rows there too and erase them', holder, p.place, p_name),
           format('CALL coldfront.erase_deleted_rows(%L);', p_name)
      FROM (SELECT 'the server ' || server FROM keeper, coldfront.erasure AS e
             WHERE e.table_uuid = p.table_uuid AND is_listed AND NOT is_silent AND listed_at > e.erased_at
            UNION ALL
            SELECT 'another database of this cluster' WHERE p.is_used) AS h (holder);
$$;

CREATE OR REPLACE FUNCTION coldfront._check_erased_places() RETURNS TABLE (relation text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT name, f.* FROM coldfront.erasure AS e JOIN coldfront.erasure_remnant AS r USING (table_uuid),
           coldfront._erasure_name(e) AS name,
           LATERAL (SELECT * FROM coldfront._check_erased_objects(r, name) WHERE r.kind = 'bucket'
                    UNION ALL
                    SELECT format('%s in a former warehouse has erased rows of %s. Remove its files, also on standbys, '
                                  'unless a backup or a copy needs them, and then end this report', r.place, name),
                           coldfront._remnant_removal(r)
                     WHERE CASE WHEN r.kind <> 'warehouse' THEN false
                                WHEN starts_with(r.place, '/') THEN coldfront._path_exists(r.place) ELSE true END
                    UNION ALL
                    SELECT format('the manifests of %s keep values of a dropped column, by which some files are '
                                  'partitioned. An update moves their rows to the current partitions', name),
                           format(E'UPDATE %s SET <column> = <column>;\n%s', name, call)
                      FROM coldfront._erasure_call(e) AS call WHERE r.kind = 'partitions' AND call IS NOT NULL
                    UNION ALL
                    -- The erasure then finds the objects of that table, and empties the cache.
                    SELECT format('an earlier table %I.%I, which was dropped or replaced by a restore, may have erased '
                                  'rows of %s', k.schema_name, k.table_name, name),
                           concat_ws(E'\n', format('SELECT coldfront.purge_dropped_table(%L, %L, %L);',
                                                   k.schema_name, k.table_name, k.table_uuid),
                                     coldfront._erasure_call(e))
                      FROM coldfront.kept_table AS k
                     WHERE (r.kind, r.place) = ('table', k.table_uuid) AND k.purged_at IS NULL) AS f
     WHERE NOT coldfront._is_unfinished(e) AND coldfront._is_erasure_shown(e)
     ORDER BY name, r.place;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_erased_standbys() RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s has not replayed the erasure of %s, and still has the rows in its files and its cache. %s',
                  s.standby, min(coldfront._erasure_name(e)), s.advice), s.remedy
      FROM (SELECT format('the standby %s (process %s)', quote_ident(r.application_name), r.pid), r.replay_lsn,
                   'If it is paused, resume it there. A delayed one follows after recovery_min_apply_delay',
                   'SELECT pg_catalog.pg_wal_replay_resume();'
              FROM pg_stat_replication AS r JOIN pg_stat_activity AS a USING (pid) WHERE a.datid IS NULL
            UNION ALL
            SELECT format('the standby of the replication slot %I', slot_name), restart_lsn,
                   'It may only be restarting',
                   format('Start that standby. Only if it is gone for good, wipe its disk and drop the slot %I.',
                          slot_name)
              FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)
           AS s (standby, position, advice, remedy)
      JOIN coldfront.erasure AS e ON s.position < e.wal_position
     GROUP BY s.standby, s.advice, s.remedy;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_erasures() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_owner boolean := coldfront._ordinary_caller() IS NOT NULL;
BEGIN
    -- See ERASURES in src/catalog/embedded/replay.rs. A promoted standby can have such files too.
    RETURN QUERY SELECT 'warning',
                        'the engine has not discarded its cache and indexes since this server replayed an erasure. '
                        'If that lasts, see the server log, and make sure that the engine runs and can write to its '
                        'directories', coldfront._restart_command()
                  WHERE NOT v_is_owner AND EXISTS (SELECT FROM pg_ls_dir('coldfront/erasures', true, false));
    RETURN QUERY SELECT 'warning', * FROM coldfront._check_erased_standbys() WHERE NOT v_is_owner;
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'warning',
               format('the erasure of %s has not finished, so its files or the engine''s cache may still have deleted '
                      'rows', min(coldfront._erasure_name(e))), call
          FROM coldfront.erasure AS e, coldfront._erasure_call(e) AS call
         WHERE coldfront._is_unfinished(e) AND coldfront._is_erasure_shown(e)
           AND NOT EXISTS (SELECT FROM pg_stat_activity AS a WHERE (a.pid, a.backend_start) = (e.pid, e.backend_start))
         GROUP BY call;
    IF v_is_owner THEN
        RETURN QUERY SELECT 'warning', format('a bucket or other files may still have erased rows of %s', p.relation),
                            coldfront._ask_administrator()
                       FROM coldfront._check_erased_places() AS p GROUP BY p.relation ORDER BY p.relation;
    ELSE
        RETURN QUERY SELECT 'warning', p.problem, p.remedy FROM coldfront._check_erased_places() AS p;
    END IF;
END
$$;
