-- The part of coldfront.check() that compares a table in a REST catalog with the commits of this database.

CREATE OR REPLACE FUNCTION coldfront._check_commits(p_entry coldfront.tiered_views, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    -- A copy cannot take over in a mesh, whose members do not hear it.
    v_doubts boolean := CASE WHEN coldfront._doubt_of_origin() IS NOT NULL THEN NOT coldfront._bakery_armed() END;
    v_call   text := format('SELECT coldfront.take_over(%L, %L', p_entry.schema_name, p_entry.table_name);
    v_found  jsonb := CASE WHEN NOT pg_is_in_recovery() THEN coldfront._compare_with_catalog(p_entry.iceberg_table) END;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._check_conflicts(v_name, v_found -> 'lake')
                  WHERE coldfront._kind(p_entry) <> 'read_only';
    RETURN QUERY SELECT * FROM coldfront._check_missed_change(p_entry, v_found -> 'database');
    IF v_found ->> 'standing' = 'pending' THEN
        -- Another attempt yields the cause.
        RETURN QUERY
            SELECT 'error',
                   format('%s has an unpublished commit of %s, which other programs do not see and '
                          'which blocks writes to the lake: %s',
                          v_name, date_trunc('second', s.committed_at),
                          coldfront._shown_error(p_entry.schema_name, p_entry.table_name, coalesce(
                              nullif(e.detail, ''), substring(e.message, 'Iceberg catalog: (.*)'), e.message))),
                   'Remove the cause; the commit is then published automatically. Otherwise '
                   || CASE WHEN v_doubts THEN E'choose:\n' || coldfront._take_over_remedy(p_entry, 'database')
                           ELSE format('run %s, ''database'');', v_call) END
              FROM coldfront._error_of(format('SELECT coldfront._publish_pending(%L)', p_entry.iceberg_table),
                                       p_wait) AS e,
                   coldfront.lake_state AS s
             WHERE e.state IS NOT NULL AND s.iceberg_table = p_entry.iceberg_table;
    ELSIF v_found ->> 'standing' <> 'current' THEN
        RETURN QUERY
            SELECT 'error',
                   format('the Iceberg table of %s %s, so writes to the lake are refused. '
                          'Keep the rows of either the ''database'' or the ''lake''',
                          v_name,
                          CASE v_found ->> 'standing' WHEN 'ahead' THEN 'has commits that this database lacks'
                                                      ELSE 'lacks commits of this database' END),
                   -- In a mesh, the rows of this database would replace the later commits of the other servers.
                   -- Elsewhere, the commits can be those of the original, or of a server that has replaced this one.
                   CASE WHEN coldfront._bakery_armed() THEN v_call || ', ''lake'');'
                        ELSE coldfront._take_over_remedy(p_entry, 'database') END;
    ELSIF v_found -> 'reserved_by' <> 'null' THEN
        -- A healthy server holds its tag only for a moment.
        PERFORM pg_sleep(1);
        RETURN QUERY
            SELECT 'warning',
                   format('rows of %s cannot be changed until %s publishes its commit', v_name,
                          coalesce('server ' || nullif(v_found -> 'reserved_by' ->> 'node', '0'), 'another server')),
                   'Start that server or promote its standby. If it is lost, '
                   || CASE WHEN v_doubts THEN E'choose:\n' || coldfront._take_over_remedy(p_entry, NULL)
                           ELSE format('call coldfront.mesh_leave(), or run %s);', v_call) END
             WHERE coldfront._compare_with_catalog(p_entry.iceberg_table) -> 'reserved_by' = v_found -> 'reserved_by';
    END IF;
END
$$;
