-- What slows an archive pass down, and how long one takes.

-- Returns what a pass should wait for, or NULL. With is_urgent, the WAL would otherwise pile up on this server or be
-- missing after a failover. A standby that has the WAL but is slow to replay it may be delayed on purpose, so it only
-- slows the pass down. SECURITY DEFINER reveals no more than the name of a standby.
CREATE OR REPLACE FUNCTION coldfront._pass_brake(OUT reason text, OUT is_urgent boolean)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH standby AS (SELECT r.* FROM pg_stat_replication AS r JOIN pg_stat_activity AS a USING (pid)
                      WHERE a.datid IS NULL AND r.state IN ('catchup', 'streaming')),
    lag (reason, is_urgent, bytes) AS (
        SELECT format('standby "%s" lacks', application_name), true, pg_current_wal_lsn() - flush_lsn FROM standby
        UNION ALL
        SELECT format('standby "%s" has not replayed', application_name), false, flush_lsn - replay_lsn FROM standby
        UNION ALL
        SELECT 'the WAL archive lacks', true, count(*) * pg_size_bytes(current_setting('wal_segment_size'))
          FROM pg_ls_archive_statusdir()
         WHERE name ~ '^[0-9A-F]{24}\.ready$' AND current_setting('archive_mode') <> 'off')
    SELECT format('%s %s of WAL, which is more than coldfront.pass_max_lag', reason, pg_size_pretty(bytes)), is_urgent
      FROM lag, pg_settings
     WHERE name = 'coldfront.pass_max_lag' AND setting::bigint >= 0 AND bytes > setting::bigint * 1024 * 1024
     ORDER BY is_urgent DESC, bytes DESC LIMIT 1;
$$;

-- Describes what the first pass over a table will cost. The factors are those of docs/reference/performance.md.
CREATE OR REPLACE FUNCTION coldfront._estimate_first_pass(p_table regclass, p_method text, p_due_share float8)
    RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH size AS (
        SELECT sum(pg_total_relation_size(t)) AS total, sum(pg_table_size(t)) * p_due_share * 0.25 AS lake,
               max(pg_total_relation_size(t)) AS largest,
               p_due_share > 0.5 AND bool_or(coldfront._is_large_heap(t) AND coldfront._admits_new_heap(t)) AS copies
          FROM coldfront._leaf_tables(p_table) AS t),
    cost (bytes, bytes_per_s, wal, heap) AS (
        SELECT total * p_due_share, 25e6, 0, 0 FROM size WHERE p_method = 'partitions'
        UNION ALL
        SELECT total, 50e6, 1.7 * total * (1 - p_due_share), largest * (1 - p_due_share) FROM size
         WHERE p_method = 'rows' AND copies
        UNION ALL
        SELECT total * p_due_share, 5.5e6, 2 * total * p_due_share, 0.25 * largest * p_due_share FROM size
         WHERE p_method = 'rows' AND NOT copies)
    SELECT format('Moving them takes about %s, writes about %s of WAL, and needs about %s of free disk space besides '
                  'the WAL.',
                  make_interval(secs => ceil(bytes / bytes_per_s)), pg_size_pretty(round(wal + local_lake)::numeric),
                  pg_size_pretty(round(heap + local_lake + 1.4 * lake)::numeric))
      -- The default warehouse is on this server and in its WAL. The indexes of cold rows take somewhat more again.
      FROM size, cost,
           LATERAL (SELECT CASE coldfront._embedded_warehouse() WHEN coldfront._default_warehouse() THEN lake
                           ELSE 0 END) AS w (local_lake);
$$;

-- Extrapolates the time that a running pass by rows still needs from its progress so far. It is NULL in other cases.
-- An administrator may have no privileges on the tables, and this reads only the progress.
CREATE OR REPLACE FUNCTION coldfront._do_time_remaining(p_schema name, p_table name) RETURNS interval
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH tier AS (
        SELECT coalesce(p.bytes_before, pg_total_relation_size(t)) AS bytes, p.started_at, p.phase <> 'done' AS runs,
               -- The shares of the phases in the time of a typical pass.
               CASE WHEN p.phase IS NULL THEN 0
                    WHEN p.phase = 'copying rows' THEN 0.5 * p.next_block / greatest(p.blocks, p.next_block, 1)
                    WHEN p.phase = 'building indexes' THEN 0.6
                    WHEN p.phase = 'catching up' THEN 0.75
                    WHEN p.phase = 'verifying rows' THEN 0.8
                    WHEN p.phase = 'moving rows' AND p.rows_copied > 0 THEN 0.95
                    WHEN p.phase = 'moving rows' THEN 0.6 * p.next_block / greatest(p.blocks, p.next_block, 1)
                    WHEN p.phase = 'shrinking the heap' THEN 0.75
                    WHEN p.phase = 'rebuilding indexes' THEN 0.95
                    WHEN p.phase = 'done' THEN 1 END AS share
          FROM coldfront._leaf_tables(to_regclass(format('%I.%I', p_schema, p_table))) AS t
          LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table)
    SELECT date_trunc('second', (clock_timestamp() - min(started_at) FILTER (WHERE runs))
                                * (sum(bytes * (1 - share)) / nullif(sum(bytes * share) FILTER (WHERE runs), 0)))
      FROM tier WHERE coldfront._is_shown(p_schema, p_table);
$$;
