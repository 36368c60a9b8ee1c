-- The part of coldfront.check() that verifies that each table exists in the lake, and that the archiver and the
-- compactor keep up.

-- Returns true if a table has a partition for rows with this timestamp.
CREATE OR REPLACE FUNCTION coldfront._has_partition_for(p_config coldfront.partition_config, p_at timestamptz)
    RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root  regclass := coldfront._hot_table(p_config.schema_name, p_config.table_name);
    v_type  text := (SELECT key_type FROM coldfront._range_key(v_root));
    v_found boolean;
BEGIN
    EXECUTE format('SELECT EXISTS (SELECT FROM coldfront._leaves($1) WHERE is_default OR (coalesce(lower_bound::%1$s '
                   '<= $2::%1$s, true) AND coalesce(upper_bound::%1$s > $2::%1$s, true)))', v_type)
       INTO v_found USING v_root, coldfront._key_at(p_at, v_type, p_config);
    RETURN v_found;
END
$$;

-- Reports the error that has ended the check of one table. As in _run_checks(), a lock is no fault.
CREATE OR REPLACE FUNCTION coldfront._report_unchecked(p coldfront.tiered_views, p_state text, p_error text)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_state WHEN '55P03' THEN 'warning' ELSE 'error' END,
           format('could not check %I.%I: %s', p.schema_name, p.table_name,
                  CASE p_state WHEN '55P03' THEN 'it is locked'
                               ELSE coldfront._shown_error(p.schema_name, p.table_name, p_error) END),
           'SELECT * FROM coldfront.check();';
$$;

-- Like _embedded_metadata, but returns NULL after an error or after p_wait. Another part reports such a table.
CREATE OR REPLACE FUNCTION coldfront._metadata_if_readable(p_ref text, p_wait interval) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end      timestamptz := clock_timestamp() + p_wait;
    v_metadata jsonb;
BEGIN
    PERFORM coldfront._limit_wait(greatest(extract(epoch FROM p_wait) * 1000, 1)::integer);
    BEGIN
        v_metadata := coldfront._embedded_metadata(p_ref);
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        IF SQLSTATE = '57014' AND clock_timestamp() < v_end THEN
            RAISE;
        END IF;
    END;
    PERFORM coldfront._unlimit_wait();
    RETURN v_metadata;
END
$$;

-- Checks a table that the catalog has.
CREATE OR REPLACE FUNCTION coldfront._check_found_table(p_entry coldfront.tiered_views, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_writable boolean := coldfront._kind(p_entry) <> 'read_only';
    v_state       text;
    v_message     text;
BEGIN
    IF v_is_writable THEN
        SELECT state, message INTO v_state, v_message FROM coldfront._error_of(
            format('SELECT coldfront._require_file_owner(%L, NULL) WHERE NOT pg_is_in_recovery()',
                   p_entry.iceberg_table), p_wait);
    END IF;
    IF v_is_writable AND v_state IS NULL THEN
        SELECT state, message INTO v_state, v_message
          FROM coldfront._error_of(format('SELECT coldfront._require_lake_owner(%L)', p_entry.iceberg_table), p_wait);
    END IF;
    IF v_state = '55000' THEN
        -- The remedies for differing commits would take the table from the original.
        RETURN QUERY SELECT * FROM coldfront._report_copy(p_entry, v_message);
    ELSE
        RETURN QUERY SELECT * FROM coldfront._check_commits(p_entry, p_wait);
    END IF;
    RETURN QUERY SELECT * FROM coldfront._check_table_access(p_entry, p_wait);
    IF v_is_writable AND v_state IS NULL THEN
        RETURN QUERY SELECT * FROM coldfront._check_growth(p_entry) WHERE NOT pg_is_in_recovery();
        RETURN QUERY SELECT * FROM coldfront._check_defaults(p_entry);
        RETURN QUERY SELECT * FROM coldfront._check_foreign_rows(p_entry, p_wait) WHERE NOT pg_is_in_recovery();
        RETURN QUERY SELECT * FROM coldfront._check_conflicts(
            format('%I.%I', p_entry.schema_name, p_entry.table_name),
            coldfront._metadata_if_readable(p_entry.iceberg_table, p_wait));
    END IF;
EXCEPTION WHEN OTHERS THEN
    RETURN QUERY SELECT * FROM coldfront._report_unchecked(p_entry, SQLSTATE, SQLERRM);
END
$$;

-- Looks up each table in the catalog, stopping once p_wait has elapsed.
CREATE OR REPLACE FUNCTION coldfront._check_lake_tables(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   timestamptz := clock_timestamp() + p_wait;
    v_began timestamptz;
    v_entry coldfront.tiered_views;
    v_lost  coldfront.tiered_views[];
    v_seen  bigint := 0;
    v_error record;
    v_gone  boolean;
BEGIN
    FOR v_entry IN SELECT * FROM coldfront.tiered_views ORDER BY schema_name, table_name LOOP
        v_error := coldfront._error_of(format('SELECT coldfront._lake_head(%L)', v_entry.iceberg_table), p_wait);
        -- The engine may have answered from its cache, so a success does not show that the file exists.
        v_gone := CASE WHEN v_error.message LIKE '%coldfront.relocate_warehouse()%' THEN false
                       WHEN v_error.state IS NULL OR v_error.state IN ('58030', 'XX001')
                           THEN coldfront._is_found_lost(v_entry, p_wait)
                       ELSE v_error.state = '42P01' END;
        IF v_gone AND coldfront._was_dropped_by_original(v_entry) THEN
            v_seen := v_seen + 1;
            RETURN QUERY SELECT 'error',
                format('the original of this database has dropped %I.%I, but the catalog still keeps its cold rows. '
                       'Take it over if this database replaces the original', v_entry.schema_name, v_entry.table_name),
                -- A line break in a name must not end the comment.
                regexp_replace(format('-- Only in the successor: SELECT coldfront.take_over(%L, %L);',
                                      v_entry.schema_name, v_entry.table_name), '[\r\n]', '\&-- ', 'g');
        ELSIF v_error.state = '42P01' THEN
            v_lost := v_lost || v_entry;
        ELSIF v_error.message LIKE '%coldfront.relocate_warehouse()%' THEN
            RETURN QUERY SELECT 'error', format('%I.%I: %s', v_entry.schema_name, v_entry.table_name, v_error.message),
                'SELECT coldfront.relocate_warehouse(''<former warehouse>'');';
        ELSIF v_gone THEN
            v_seen := v_seen + 1;
            v_began := clock_timestamp();
            RETURN QUERY SELECT * FROM coldfront._check_lost_table(v_entry, p_wait);
            -- The search for what can be saved must not keep the other losses from being reported.
            v_end := v_end + (clock_timestamp() - v_began);
        ELSIF v_error.state IN ('58030', 'XX001') THEN
            -- The files of this table cannot be read, which says nothing about the others.
            RETURN QUERY SELECT 'error',
                                concat_ws(': ', format('%I.%I', v_entry.schema_name, v_entry.table_name),
                                          v_error.message, nullif(v_error.detail, '')),
                                -- Some catalogs read the metadata file for each request, and fail without it.
                                concat_ws(' ', nullif(v_error.hint, ''),
                                          CASE WHEN NOT coldfront._lake_is_embedded()
                                               THEN 'If the files of the table are lost, drop it in the catalog, and '
                                                    'repeat this check for a way to keep the rows in PostgreSQL.' END);
        ELSIF v_error.state IS NOT NULL THEN
            RETURN QUERY SELECT 'error', concat_ws(': ', v_error.message, nullif(v_error.detail, '')), v_error.hint;
            EXIT;
        ELSE
            v_seen := v_seen + 1;
            RETURN QUERY SELECT * FROM coldfront._check_found_table(v_entry, p_wait);
        END IF;
        IF clock_timestamp() > v_end THEN
            RETURN QUERY SELECT 'warning',
                                format('the catalog is slow, so tables after %I.%I were not checked',
                                       v_entry.schema_name, v_entry.table_name),
                                'SELECT * FROM coldfront.check(''10 minutes'');';
            EXIT;
        END IF;
    END LOOP;

    -- If all tables are missing, this is probably the wrong catalog or an outdated copy of it.
    IF v_seen = 0 AND v_lost IS NOT NULL THEN
        RETURN QUERY
            SELECT 'error',
                   format(
                       'the catalog contains none of this database''s tables, such as %s; it may be the wrong catalog. '
                       'If the tables are lost, give up the cold rows of each, as in %s',
                       v_lost[1].iceberg_table, coldfront._way_out(v_lost[1])),
                   format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';',
                          current_database());
    ELSE
        RETURN QUERY SELECT 'error',
                            format('Iceberg table %s of %I.%I is missing from the catalog. '
                                   'Restore it there, or give up the cold rows and keep those in PostgreSQL',
                                   l.iceberg_table, l.schema_name, l.table_name),
                            coldfront._way_out(l) || ';'
                       FROM unnest(v_lost) AS l;
    END IF;
END
$$;

-- Finds views that do not read their table, which can result from a restore that continued after an error.
CREATE OR REPLACE FUNCTION coldfront._check_views() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error',
           format('the view %I.%I does not read its table in the lake, so its rows are missing',
                  e.schema_name, e.table_name),
           format('CREATE OR REPLACE VIEW %I.%I AS %s;',
                  e.schema_name, e.table_name, coldfront._view_query(e.schema_name, e.table_name))
      FROM coldfront.tiered_views AS e
     WHERE to_regclass(format('%I.%I', e.schema_name, e.table_name)) IS NOT NULL
       AND (coldfront._table(e)).foreign_table IS NOT NULL
       AND coldfront._kind(e) = 'read_only'
       AND NOT EXISTS (SELECT FROM pg_rewrite AS r
                         JOIN pg_depend AS d
                           ON (d.classid, d.objid, d.refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
                        WHERE r.ev_class = format('%I.%I', e.schema_name, e.table_name)::regclass
                          AND d.refobjid = (coldfront._table(e)).foreign_table)
     ORDER BY e.schema_name, e.table_name;
$$;

-- Stands in for the checks of the lake if the caller is an ordinary role, because their findings name files and
-- servers. A failure that the background work has recorded has a finding of its own.
CREATE OR REPLACE FUNCTION coldfront._check_states(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE s.state WHEN 'locked' THEN 'warning' ELSE 'error' END,
           format(CASE s.state WHEN 'damaged' THEN '%s has missing or damaged files'
                               WHEN 'locked' THEN '%s is locked, so its cold rows were not checked'
                               ELSE 'the cold rows of %s cannot be read' END, relation),
           CASE s.state WHEN 'locked' THEN 'SELECT * FROM coldfront.check();' ELSE coldfront._ask_administrator() END
      FROM coldfront.table_status(p_wait) AS s JOIN coldfront._status_tables() AS t USING (relation)
     WHERE CASE s.state WHEN 'failing' THEN coldfront._recorded_state(t.schema_name, t.table_name, t.entries) <> s.state
                        ELSE s.state IN ('damaged', 'unreachable', 'locked') END
     ORDER BY t.schema_name, t.table_name;
$$;

-- p_wait is NULL if the lake is unavailable.
CREATE OR REPLACE FUNCTION coldfront._check_tables(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config;
    v_next   timestamptz;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._check_views() WHERE coldfront._ordinary_caller() IS NULL;
    RETURN QUERY
        SELECT 'error', format('table %I.%I of an earlier release has not been converted yet', schema_name, table_name),
               'CALL coldfront.convert_older_tables();'
          FROM coldfront.tiered_views AS v
         WHERE coldfront._awaits_conversion(v) AND coldfront._is_shown(v.schema_name, v.table_name);
    IF coldfront._ordinary_caller() IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._check_states(p_wait);
    ELSIF p_wait IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._check_lake_tables(p_wait);
    END IF;
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    RETURN QUERY SELECT * FROM coldfront._check_steps();
    RETURN QUERY SELECT * FROM coldfront._report_duplicates();
    RETURN QUERY
        SELECT 'warning', format('the archiver failed on %I.%I: %s', s.schema_name, s.table_name, s.trouble),
               format('coldfront-archiver run --table %s',
                      coldfront._shell_quote(format('%I.%I', s.schema_name, s.table_name)))
          FROM coldfront.archive_status() AS s
         WHERE s.trouble IS NOT NULL AND s.enabled
        UNION ALL
        SELECT 'warning',
               format('the compactor failed on %I.%I: %s: %s', r.schema_name, r.table_name, r.task,
                      coldfront._shown_error(r.schema_name, r.table_name, r.outcome)),
               format('coldfront-compactor run --table %s --task %s',
                      coldfront._shell_quote(format('%I.%I', r.schema_name, r.table_name)), r.task)
          FROM coldfront.maintenance_run AS r
         WHERE r.failed AND coldfront._is_shown(r.schema_name, r.table_name)
        UNION ALL
        SELECT 'warning',
               format('only one transaction at a time can change or lock cold rows of %I.%I, because it uses the write '
                      'path "lake". If other engines must see each change at once, set '
                      'coldfront.partitioned_write_path to "lake" instead', v.schema_name, v.table_name),
               format('SELECT coldfront.set_write_path(%L, %L, ''wal'');', v.schema_name, v.table_name)
          FROM coldfront.tiered_views AS v, coldfront._table(v) AS t
         WHERE (t.kind, t.write_path, coldfront._partitioned_path()) = ('by_partitions', 'lake', 'wal')
           AND coldfront._is_shown(v.schema_name, v.table_name)
        UNION ALL
        SELECT 'error', format('rows of %I.%I are not reaching the lake: %s', d.schema_name, d.table_name, d.trouble),
               format('SELECT coldfront.drain(%L);', format('%I.%I', d.schema_name, d.table_name))
          FROM (SELECT v AS entry, v.*, coldfront._shown_drain_trouble(v) AS trouble
                  FROM coldfront.tiered_views AS v WHERE coldfront._is_shown(v.schema_name, v.table_name) OFFSET 0) AS d
         -- A lost table has been reported above, and no drain can succeed.
         WHERE CASE WHEN d.trouble IS NOT NULL THEN coldfront._is_found_lost(d.entry, p_wait) IS NOT TRUE END
        UNION ALL
        SELECT 'warning',
               format('changes of %I.%I have waited for a drain since %s, because process %s has an open transaction',
                      v.schema_name, v.table_name, date_trunc('second', d.since), array_to_string(h.pids, ', ')),
               'End that transaction. If long transactions always overlap, increase coldfront.lock_queue_ms.'
          FROM coldfront.tiered_views AS v, coldfront._drain_held_up_by(v.iceberg_table) AS h (pids),
               coldfront._unlocked_delta_status(CASE WHEN h.pids IS NOT NULL THEN coldfront._delta(v.foreign_table) END)
               AS d
         WHERE d.since < clock_timestamp() - 30 * nullif(current_setting('coldfront.drain_ms')::interval, '0')
           AND coldfront._is_shown(v.schema_name, v.table_name)
        UNION ALL
        SELECT 'warning',
               format('the compactor has not processed %s for a week, so files and snapshots are accumulating',
                      string_agg(format('%I.%I', v.schema_name, v.table_name), ', '
                                 ORDER BY v.schema_name, v.table_name)),
               'coldfront-compactor run --all'
          FROM coldfront.tiered_views AS v
          JOIN coldfront.maintenance_status() AS m USING (schema_name, table_name)
         WHERE m.enabled AND greatest(v.created_at, m.last_run) < now() - interval '7 days'
           AND NOT coldfront._lake_is_embedded() AND coldfront._ordinary_caller() IS NULL
        HAVING count(*) > 0;

    FOR v_config IN SELECT * FROM coldfront.partition_config
                     WHERE enabled AND time_column IS NULL AND coldfront._is_shown(schema_name, table_name)
                     ORDER BY schema_name, table_name LOOP
        v_next := now() + least(v_config.premake, 1) * ('1 ' || coldfront._period_unit(v_config.period))::interval;
        BEGIN
            IF NOT coldfront._has_partition_for(v_config, now()) THEN
                severity := 'error';
                problem := format('%I.%I has no partition for the current time, so new rows are rejected',
                                  v_config.schema_name, v_config.table_name);
            ELSIF NOT coldfront._has_partition_for(v_config, v_next) THEN
                severity := 'warning';
                problem := format('%I.%I has no partition for %s yet',
                                  v_config.schema_name, v_config.table_name, v_next::date);
            ELSE
                CONTINUE;
            END IF;
            remedy := format('coldfront-archiver run --table %s',
                             coldfront._shell_quote(format('%I.%I', v_config.schema_name, v_config.table_name)));
            RETURN NEXT;
        EXCEPTION WHEN OTHERS THEN
            CONTINUE; -- archive_status reports the problem with this table.
        END;
    END LOOP;
END
$$;
