-- The part of coldfront.check() that reports late rounds of background work, and the tables whose code has overrun its
-- deadline. See docs/internals/deadlines.md.

CREATE OR REPLACE FUNCTION coldfront._round_delays() RETURNS jsonb
    LANGUAGE c AS 'MODULE_PATHNAME', '_round_delays_wrapper';

-- Returns the latest overruns in this database. An unknown table or function is zero.
CREATE OR REPLACE FUNCTION coldfront._code_overruns() RETURNS jsonb
    LANGUAGE c AS 'MODULE_PATHNAME', '_code_overruns_wrapper';

CREATE OR REPLACE FUNCTION coldfront._check_overdue() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH nap (ms) AS (SELECT 1000 * setting::bigint FROM pg_settings WHERE name = 'coldfront.maintenance_naptime')
    -- A pass may keep the others waiting for 90 seconds.
    SELECT 'warning',
           format('the current round of the %s workers has lasted for %s seconds, so the tables of all databases wait '
                  'for their turn', r.job, r.delay_ms / 1000),
           format(E'-- End a worker that is stuck. If there is none, increase max_worker_processes.\n'
                   'SELECT pid, datname, backend_start, wait_event FROM pg_stat_activity WHERE backend_type = %L;',
                  'coldfront ' || r.job)
      FROM jsonb_to_recordset(coldfront._round_delays()) AS r (job text, delay_ms bigint), nap
     WHERE r.delay_ms > greatest(30 * nap.ms, 120000) AND NOT pg_is_in_recovery()
       AND current_setting('coldfront.auto_maintenance')::boolean AND coldfront._ordinary_caller() IS NULL
    UNION ALL
    -- Failed work is repeated after ten rounds, so code that has not overrun for twice as long has been repaired.
    SELECT DISTINCT 'warning',
           format('background work on %s is overdue, because %s did not return in time or ended its process',
                  coalesce(t.oid::regclass::text, format('a table of role %I', u.rolname)),
                  coalesce('function ' || p.oid::regprocedure::text, 'an expression in its definition')),
           CASE WHEN p.oid IS NULL
                -- The expression may be in an index, in statistics or in a rollup, and may only have been slow.
                THEN format(E'-- Have the owner repair the expression in one of these objects. If it only needs\n'
                             '-- more time, raise coldfront.owner_code_timeout.\n'
                             'SELECT DISTINCT pg_describe_object(classid, objid, 0)\n'
                             '  FROM pg_depend JOIN pg_class AS c ON (refclassid, refobjid) = (c.tableoid, c.oid)\n'
                             ' WHERE %s;', coalesce('c.oid = ' || t.oid, 'c.relowner = ' || u.oid))
                -- The function may be sound, may belong to another role, and may have callers that DROP does not see.
                ELSE format(E'-- Have the owner of the table repair or stop using this function. If it only needs\n'
                             '-- more time, raise coldfront.owner_code_timeout.\n'
                             'SELECT pg_get_functiondef(%s);', p.oid) END
      FROM jsonb_to_recordset(coldfront._code_overruns())
               AS o (role_id oid, table_id oid, function_id oid, age_ms bigint)
     CROSS JOIN nap
      JOIN pg_roles AS u ON u.oid = o.role_id
      LEFT JOIN pg_class AS t ON t.oid = o.table_id
      LEFT JOIN pg_proc AS p ON p.oid = o.function_id
     WHERE o.age_ms < greatest(20 * nap.ms, 60000)
       AND (t.oid IS NOT NULL OR o.table_id = 0) AND (p.oid IS NOT NULL OR o.function_id = 0)
       AND pg_has_role(coldfront._ordinary_caller(), coalesce(t.relowner, u.oid), 'USAGE') IS NOT FALSE;
$$;
