-- The gauges of the archiver and the compactor. They come from the database, so that they exist before the first
-- success, survive restarts and end with their table. A NULL value leaves a series as it is.

-- Returns the gauges of the tables that automatic passes visit, or else of those that the service visits.
-- The lag of a table that is locked is unknown.
CREATE OR REPLACE FUNCTION coldfront._archiver_gauges(p_is_automatic boolean)
    RETURNS TABLE (metric text, relation text, task text, value float8)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
    SELECT g.metric, n.relation, '', g.value
      FROM coldfront.partition_config AS c
      JOIN coldfront.archive_status() AS s USING (schema_name, table_name)
      LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name)
      LEFT JOIN coldfront.archive_failure AS f USING (schema_name, table_name),
           -- The archiver's counters name the table in this way, without quotes around keywords.
           LATERAL (SELECT string_agg(CASE WHEN part ~ '^[a-z_][a-z0-9_]*$' THEN part::text ELSE quote_ident(part) END,
                                      '.')
                      FROM unnest(ARRAY[schema_name, table_name]) AS part) AS n (relation),
           LATERAL (VALUES ('coldfront_archiver_last_success_timestamp_seconds',
                            extract(epoch FROM coalesce(l.succeeded_at, c.created_at))::float8),
                           ('coldfront_archiver_failed', (f.error IS NOT NULL)::integer)
                    UNION ALL
                    SELECT 'coldfront_archiver_lag_seconds',
                           CASE WHEN s.due IS NOT NULL AND isfinite(s.lag) IS NOT FALSE
                                THEN coalesce(extract(epoch FROM s.lag), 0) END
                     WHERE c.hot_period IS NOT NULL) AS g (metric, value)
     WHERE c.enabled AND NOT pg_is_in_recovery()
       AND (NOT p_is_automatic OR c.is_automatic AND NOT coldfront._is_copied_lifecycle(schema_name, table_name));
$$;

-- p_tasks are the tasks that the service's configuration schedules, or NULL for automatic maintenance.
CREATE OR REPLACE FUNCTION coldfront._compactor_gauges(p_tasks text[])
    RETURNS TABLE (metric text, relation text, task text, value float8)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH maintained AS MATERIALIZED (
        SELECT schema_name, table_name, v.created_at,
               ARRAY[compact_schedule, manifests_schedule, expire_schedule, metadata_schedule, orphans_schedule]
               AS schedules
          FROM coldfront.tiered_views AS v
          LEFT JOIN coldfront.maintenance_config AS c USING (schema_name, table_name)
         WHERE CASE WHEN p_tasks IS NULL THEN coldfront._is_self_maintained(v)
                    ELSE coalesce(c.enabled, coldfront._kind(v) <> 'read_only') END)
    SELECT g.metric, schema_name || '.' || table_name, task, g.value
      FROM maintained AS m
     CROSS JOIN unnest('{compact, rewrite-manifests, expire, metadata, orphans}'::text[], m.schedules)
                AS t (task, schedule)
      LEFT JOIN coldfront.maintenance_run AS r USING (schema_name, table_name, task),
           LATERAL (VALUES ('coldfront_compactor_last_success_timestamp_seconds',
                            extract(epoch FROM coalesce(r.succeeded_at, m.created_at))::float8),
                           ('coldfront_compactor_failed', (r.failed IS TRUE)::integer)) AS g (metric, value)
     WHERE coalesce(t.schedule <> '', task = ANY (p_tasks), true)
    UNION ALL
    -- This task has no schedule, so only its failures say something.
    SELECT 'coldfront_compactor_failed', schema_name || '.' || table_name, task, failed::integer
      FROM maintained JOIN coldfront.maintenance_run USING (schema_name, table_name) WHERE task = 'offload'
    UNION ALL
    SELECT 'coldfront_compactor_damaged_files', v.schema_name || '.' || v.table_name, 'verify', count(d.path)
      FROM coldfront.tiered_views AS v
      LEFT JOIN coldfront.damaged_file AS d ON d.iceberg_table = v.iceberg_table AND NOT d.is_discarded
     GROUP BY 2;
$$;

-- Returns coldfront.status, coldfront.published_tables and the number of problems that check() finds. Unlike the other
-- gauges, these take requests to the lake. An unknown figure has no series.
CREATE OR REPLACE FUNCTION coldfront._status_gauges()
    RETURNS TABLE (metric text, relation text, state text, value float8)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'coldfront_status_' || g.name, s.relation::text, CASE g.name WHEN 'state' THEN s.state ELSE '' END, g.value
      FROM coldfront.table_status() AS s,
           LATERAL (VALUES ('hot_period_seconds', extract(epoch FROM hot_period)::float8),
                           ('hot_rows', hot_rows), ('cold_rows', cold_rows),
                           ('hot_bytes', hot_bytes), ('cold_bytes', cold_bytes), ('saved_bytes', saved_bytes),
                           ('bucket_bytes', coldfront._bucket_bytes(s.relation, s.state)), ('state', 1),
                           ('unhealthy', (nullif(s.state, 'locked') IN ('failing', 'damaged', 'unreachable'))::integer))
               AS g (name, value)
     -- JSON has no number for an infinite hot period.
     WHERE g.value IS NOT NULL AND g.value <> 'Infinity'
    UNION ALL
    -- A table can be at several locations, of which the worst counts.
    SELECT 'coldfront_published_' || g.name, p.relation, '', max(g.value)
      FROM coldfront.published_tables AS p,
           LATERAL (VALUES ('age_seconds', extract(epoch FROM now() - refreshed_at)::float8), ('bytes', bytes),
                           ('unhealthy', (p.state NOT IN ('ok', 'exporting'))::integer)) AS g (name, value)
     WHERE g.value IS NOT NULL
     GROUP BY g.name, p.relation
    UNION ALL
    SELECT format('coldfront_status_check_%ss', severity), '', '', count(c.part)
      FROM unnest('{error, warning}'::text[]) AS s (severity)
      -- The search takes a request for each file, and object stores charge for requests.
      LEFT JOIN coldfront._run_checks('10 seconds', p_search_time => '1 second') AS c USING (severity)
     GROUP BY severity;
$$;
