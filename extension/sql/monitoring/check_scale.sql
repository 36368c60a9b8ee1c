-- The part of coldfront.check() that reports the limits which a large or old database approaches, and the first passes
-- over large tables.

CREATE OR REPLACE FUNCTION coldfront._check_scale() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- Each drain adds about four files, which stay for the recovery window. Some file systems have no fixed inodes.
    SELECT 'warning',
           format('the disk of the warehouse %s has only %s of its %s inodes free. Drain less often, or shorten '
                  'coldfront.recovery_window', w.path, space[3], space[4]),
           E'ALTER SYSTEM SET coldfront.drain_ms = ''<a longer time>'';\nSELECT pg_reload_conf();'
      FROM coldfront._warehouse_space() AS w
     WHERE space[3] < space[4] / 5 AND coldfront._ordinary_caller() IS NULL
    UNION ALL
    -- A report locks each partition with its indexes, and up to four more relations if it has a cold tier.
    SELECT 'warning',
           format('a query of all partitions of %s takes about %s locks, and the server has room for about %s',
                  t, used.locks, room.locks),
           format(E'ALTER SYSTEM SET max_locks_per_transaction = %s;\n%s',
                  ceil(4.0 * used.locks / current_setting('max_connections')::integer), coldfront._restart_command())
      FROM coldfront.partition_config AS c, to_regclass(format('%I.%I', c.schema_name, c.table_name)) AS t,
           LATERAL (SELECT sum(5 + (SELECT count(*) FROM pg_index WHERE indrelid = i.inhrelid))
                      FROM pg_inherits AS i WHERE i.inhparent = t) AS used (locks),
           (SELECT current_setting('max_locks_per_transaction')::integer
                   * sum(setting::integer)
              FROM pg_settings
             WHERE name IN ('max_connections', 'max_prepared_transactions', 'max_worker_processes', 'max_wal_senders'))
               AS room (locks)
     WHERE c.time_column IS NOT NULL AND used.locks > room.locks / 2 AND coldfront._ordinary_caller() IS NULL
    UNION ALL
    -- The log of changes grows until the pass goes on.
    SELECT 'warning',
           format('the first pass over %s has not advanced since %s, and its copies take %s',
                  t, date_trunc('second', p.advanced_at),
                  pg_size_pretty((SELECT sum(pg_total_relation_size(own))
                                    FROM unnest(coldfront._first_pass_tables(t)) AS own))),
           format('coldfront-archiver run --table %s',
                  coldfront._shell_quote(format('%I.%I', l.schema_name, l.table_name)))
      FROM coldfront.row_pass AS p JOIN coldfront.tiered_views AS v USING (iceberg_table),
           coldfront._view_of(v) AS t, coldfront._row_lifecycle(t) AS l
     WHERE coldfront._is_first_pass_phase(p.phase) AND p.advanced_at < now() - interval '1 day'
       AND NOT pg_is_in_recovery() AND coldfront._is_shown(v.schema_name, v.table_name)
    UNION ALL
    -- The pass has begun again by itself, but something has changed its tables or its files.
    SELECT 'warning',
           format('the first pass over %I.%I rejected its copies at %s and began again, without a loss of rows: %s',
                  v.schema_name, v.table_name, date_trunc('second', r.failed_at),
                  coldfront._shown_error(v.schema_name, v.table_name, r.error)),
           format(E'-- Find out what has changed the copies, and report a fault if nothing has.\n'
                   'DELETE FROM coldfront.rejected_copy WHERE iceberg_table = %L;', iceberg_table)
      FROM coldfront.rejected_copy AS r JOIN coldfront.tiered_views AS v USING (iceberg_table)
     WHERE r.failed_at > now() - interval '7 days' AND NOT pg_is_in_recovery()
       AND coldfront._is_shown(v.schema_name, v.table_name);
$$;
