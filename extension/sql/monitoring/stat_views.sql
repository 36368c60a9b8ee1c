-- Monitoring views. None of them accesses the lake. An owner can lock its table for any length of time, so they leave
-- out the figures of a locked table instead of waiting for it.

CREATE OR REPLACE FUNCTION coldfront._shown_drain_trouble(p coldfront.tiered_views) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_trouble text;
BEGIN
    v_trouble := coldfront._drain_trouble(coldfront._delta(p.foreign_table));
    IF v_trouble IS NULL OR coldfront._shows_values(p.schema_name, p.table_name) THEN
        RETURN v_trouble;
    END IF;
    RETURN 'drains have been failing: ' || coldfront._shown_error(p.schema_name, p.table_name, v_trouble);
EXCEPTION WHEN lock_not_available THEN
    RETURN NULL;
END
$$;

-- Like _delta_status, but returns no row if the table is locked.
CREATE OR REPLACE FUNCTION coldfront._unlocked_delta_status(p_delta oid)
    RETURNS TABLE (rows bigint, bytes bigint, since timestamptz, drains bigint, seconds double precision)
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
BEGIN
    RETURN QUERY SELECT * FROM coldfront._delta_status(p_delta);
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END
$$;

-- One row for each relation that has a lifecycle or a cold tier. Every commit counts the cold rows of a tiered table.
-- The other statistics of the lake are from the compactor's latest run.
CREATE OR REPLACE VIEW coldfront._stat_relations AS
    SELECT coalesce(v.schema_name, a.schema_name) AS schema_name, coalesce(v.table_name, a.table_name) AS table_name,
           CASE WHEN coldfront._kind(v) IN ('by_rows', 'by_partitions') THEN 'tiered'
                WHEN v.table_name IS NOT NULL THEN 'decoupled'
                ELSE 'heap' END AS kind,
           a.cutoff, a.partitions AS hot_partitions,
           CASE WHEN v.table_name IS NULL OR coldfront._kind(v) IN ('by_rows', 'by_partitions')
                THEN coldfront._unlocked_size(pg_catalog.to_regclass(pg_catalog.format(
                         '%I.%I', coalesce(v.schema_name, a.schema_name),
                         coalesce(v.hot_table, v.table_name, a.table_name)))) END AS hot_bytes,
           d.rows AS undrained_rows, d.bytes AS undrained_bytes,
           pg_catalog.clock_timestamp() - d.since AS undrained_for,
           CASE WHEN d.rows > 0 THEN coldfront._drain_held_up_by(v.iceberg_table) END AS drain_held_up_by,
           d.drains, d.seconds AS drain_seconds, coalesce(l.rows, s.rows) AS cold_rows, s.bytes AS cold_bytes,
           s.files, s.small_files, s.delete_files, s.snapshots, s.measured_at,
           a.due AS due_partitions, a.lag AS archive_lag, a.phase AS archive_phase, m.last_run AS last_maintenance,
           nullif(pg_catalog.concat_ws('; ', a.trouble, m.trouble,
                                       coldfront._shown_drain_trouble(v)), '') AS trouble,
           v.iceberg_table
      FROM coldfront.tiered_views AS v
      FULL JOIN coldfront.archive_status() AS a ON a.schema_name = v.schema_name AND a.table_name = v.table_name
      LEFT JOIN LATERAL coldfront._unlocked_delta_status(coldfront._delta(v.foreign_table)) AS d
        ON coldfront._write_path(v.foreign_table) = 'wal'
      LEFT JOIN coldfront.maintenance_state AS s ON s.schema_name = v.schema_name AND s.table_name = v.table_name
      LEFT JOIN coldfront.lake_summary AS l ON l.iceberg_table = v.iceberg_table
      LEFT JOIN coldfront.maintenance_status() AS m ON m.schema_name = v.schema_name AND m.table_name = v.table_name
     ORDER BY 1, 2;

-- The functions in a view run with the privileges of its reader, and an administrator may have none on the relations or
-- their schemas. This function takes no arguments, changes nothing and runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._do_read_stat_relations() RETURNS SETOF coldfront._stat_relations
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront._stat_relations WHERE coldfront._is_shown(schema_name, table_name);
$$;

-- See common/owner_calls.sql.
CREATE OR REPLACE FUNCTION coldfront._read_stat_relations() RETURNS SETOF coldfront._stat_relations
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE VIEW coldfront.stat_relations AS SELECT * FROM coldfront._read_stat_relations();
COMMENT ON VIEW coldfront.stat_relations IS
    'Tiers, sizes, pending work and failures of every relation that ColdFront manages';

-- Sessions that hold or wait for a write lock, sessions that wait for the engine, and those of the archiver and the
-- compactor.
CREATE OR REPLACE VIEW coldfront.stat_activity AS
    WITH claims AS (SELECT l.pid, l.granted, l.waitstart, v.schema_name || '.' || v.table_name AS relation
                      FROM pg_catalog.pg_locks AS l
                      JOIN coldfront.tiered_views AS v
                        ON pg_catalog.hashtextextended('coldfront_iceberg:' || v.iceberg_table, 0)
                           = (l.classid::bigint << 32 | l.objid::bigint)
                     WHERE l.locktype = 'advisory' AND l.database = 0 AND l.objsubid = 1)
    SELECT s.pid, s.datname, s.usename, s.application_name, s.state, c.holds, c.awaits,
           CASE WHEN c.awaits IS NOT NULL THEN pg_catalog.pg_blocking_pids(s.pid) END AS blocked_by,
           s.wait_event_type = 'Extension' AS awaits_engine,
           pg_catalog.clock_timestamp() - s.xact_start AS transaction_age,
           pg_catalog.clock_timestamp() - c.since AS waiting_for, s.query
      FROM pg_catalog.pg_stat_activity AS s
      LEFT JOIN (SELECT pid, array_agg(relation ORDER BY relation) FILTER (WHERE granted) AS holds,
                        min(relation) FILTER (WHERE NOT granted) AS awaits, min(waitstart) AS since
                   FROM claims
                  GROUP BY pid) AS c ON c.pid = s.pid
     WHERE c.pid IS NOT NULL
        OR s.pid IN (SELECT coldfront._program_sessions(pg_catalog.unnest(
                         '{coldfront-archiver, coldfront-archiver auto, coldfront-compactor}'::text[])))
        OR (s.backend_type = 'client backend' AND s.state = 'active' AND s.wait_event_type = 'Extension')
     ORDER BY s.xact_start;
COMMENT ON VIEW coldfront.stat_activity IS
    'Sessions that hold or wait for the write lock of a table in the lake, or wait for the engine';
GRANT SELECT ON coldfront.stat_relations, coldfront.stat_activity TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront._pushdown_statistics(
    OUT foreign_table oid, OUT reason text, OUT scans bigint, OUT rows bigint, OUT last_seen timestamptz)
    RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', '_pushdown_statistics_wrapper';

CREATE OR REPLACE VIEW coldfront.stat_pushdown AS
    SELECT v.schema_name, v.table_name, s.reason, s.scans, s.rows, s.last_seen
      FROM coldfront._pushdown_statistics() AS s
      JOIN pg_catalog.pg_class AS c ON c.oid = s.foreign_table
      JOIN coldfront.tiered_views AS v ON v.foreign_table = c.relname
     ORDER BY s.rows DESC;
COMMENT ON VIEW coldfront.stat_pushdown IS
    'The reasons why work was not pushed down, with the rows that PostgreSQL fetched for it';
GRANT SELECT ON coldfront.stat_pushdown TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront.stat_pushdown_reset() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'stat_pushdown_reset_wrapper';
COMMENT ON FUNCTION coldfront.stat_pushdown_reset IS 'Empties coldfront.stat_pushdown for the current database';
