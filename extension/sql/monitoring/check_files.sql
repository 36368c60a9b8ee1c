-- The parts of coldfront.check() that find lost files and incomplete restores.

-- Reports what coldfront-compactor verify has recorded, and looks for the files of the current snapshots until p_wait
-- has elapsed. p_wait is NULL if the lake is unavailable. The part "tables" reports a lost current manifest list, which
-- cannot be discarded like the other files.
CREATE OR REPLACE FUNCTION coldfront._check_files(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   timestamptz := clock_timestamp() + p_wait;
    v_entry record;
    v_limit interval;
    v_found jsonb;
BEGIN
    FOR v_entry IN SELECT iceberg_table AS ref, format('%I.%I', schema_name, table_name) AS name, v AS entry
                     FROM coldfront.tiered_views AS v
                    ORDER BY 2 LOOP
        -- A large table leaves half of the time to those after it.
        v_limit := (v_end - clock_timestamp()) / 2;
        v_found := NULL;
        IF v_limit > interval '1 ms' THEN
            BEGIN
                SELECT jsonb_agg(f) INTO v_found
                  FROM coldfront._find_damage(v_entry.ref, coldfront._metadata_location(v_entry.ref), v_limit) AS f;
            EXCEPTION WHEN OTHERS THEN
                NULL; -- The parts "lake" and "tables" report a lost metadata file and an unavailable lake.
            END;
        END IF;
        RETURN QUERY SELECT CASE WHEN f.is_current THEN 'error' ELSE 'warning' END,
                            format('%s %s of %s%s %s (%s in total). Restore such files, or %s',
                                   f.kind, f.path, CASE WHEN NOT f.is_current THEN 'an earlier snapshot of ' END,
                                   v_entry.name, f.problem, count(*) OVER (),
                                   CASE coldfront._kind(v_entry.entry)
                                       WHEN 'read_only'
                                           THEN 'remove the relation with ' || coldfront._way_out(v_entry.entry)
                                       ELSE format('give each up with coldfront-compactor discard-file --table %s '
                                                   '--file %s', coldfront._shell_quote(v_entry.name),
                                                   coldfront._shell_quote(f.path)) END),
                            'coldfront-compactor verify --table ' || coldfront._shell_quote(v_entry.name)
                       FROM (SELECT DISTINCT ON (path) *
                               FROM (SELECT * FROM jsonb_populate_recordset(NULL::coldfront.damaged_file, v_found)
                                     UNION ALL
                                     SELECT * FROM coldfront.damaged_file
                                      WHERE iceberg_table = v_entry.ref AND NOT is_discarded) AS a
                              ORDER BY path, found_at NULLS FIRST) AS f
                      WHERE NOT (f.kind = 'manifest list' AND f.is_current)
                      ORDER BY f.is_current DESC, f.path LIMIT 1;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_restore() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- pg_restore --clean cannot drop a table that has lost its registry entry.
    c_restore_again constant text := 'createdb <new database> && pg_restore --dbname <new database> <complete dump>';
BEGIN
    RETURN QUERY
        SELECT 'error', format('%s was restored without its registry entry, so it cannot be used', c.oid::regclass),
               c_restore_again
          FROM pg_class AS c
         WHERE c.relnamespace = 'coldfront_cold'::regnamespace AND c.relkind = 'f'
           AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE foreign_table = c.relname)
        UNION ALL
        SELECT 'error',
               format('%I.%I is registered, but its view or its foreign table was not restored',
                      schema_name, table_name),
               c_restore_again
          FROM coldfront.tiered_views
         WHERE to_regclass(format('%I.%I', schema_name, table_name)) IS NULL
            OR to_regclass(coldfront._cold_name(foreign_table)) IS NULL;
END
$$;

-- The engine raises its limit on open files to the hard limit, which it inherits from the server. Each session that
-- reads a cold table needs about four files.
CREATE OR REPLACE FUNCTION coldfront._check_limits() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('the hard limit of %s open files is too low for the engine to serve %s sessions', hard, sessions),
           'Set LimitNOFILE=65536 in the server''s systemd unit, or raise its ulimit -Hn, and restart the server.'
      FROM substring(pg_read_file('/proc/self/limits', true) FROM 'Max open files +\d+ +(\d+)') AS hard,
           current_setting('max_connections') AS sessions
     WHERE hard::bigint < 4 * sessions::bigint + 256 AND current_setting('coldfront.supervise') ~ 'engine';
$$;
