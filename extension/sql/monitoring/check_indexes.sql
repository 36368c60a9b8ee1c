-- The part of coldfront.check() that concerns the indexes of cold rows.

-- Each line of a remedy is a command, so a literal must not continue on the next one.
CREATE OR REPLACE FUNCTION coldfront._one_line_literal(p_text text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_text !~ '[\n\r\t]' THEN quote_literal(p_text)
                ELSE 'E' || replace(replace(replace(btrim(quote_literal(p_text), 'E'), E'\n', '\n'), E'\r', '\r'),
                                    E'\t', '\t') END;
$$;

-- Returns the column that divides the tiers of a registered table, or NULL for an Iceberg table.
CREATE OR REPLACE FUNCTION coldfront._tier_column(p_schema name, p_table name) RETURNS name
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(w.partition_column, (coldfront._table(v)).time_column::name)
      FROM coldfront.tiered_views AS v LEFT JOIN coldfront.archive_watermark AS w USING (schema_name, table_name)
     WHERE (schema_name, table_name) = (p_schema, p_table);
$$;

-- p_wait is NULL if the lake is unavailable. An index that nobody has used is no problem.
CREATE OR REPLACE FUNCTION coldfront._check_indexes(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH reports AS MATERIALIZED (SELECT * FROM coldfront._index_reports(p_wait))
    SELECT 'warning', format('index %I of %I.%I %s', i.index_name, i.schema_name, i.table_name, f.problem), f.remedy
      FROM reports AS i,
           jsonb_to_record(i.report) AS r (state text, percent_covered numeric, last_used bigint, reason text,
                                           lacks_space boolean, evictions bigint, damaged_files bigint,
                                           omits_searches boolean),
           LATERAL (SELECT format('covers %s%% of the cold rows: %s', r.percent_covered,
                                  coalesce(r.reason, 'it was evicted for lack of space')),
                           concat(CASE WHEN r.lacks_space OR r.reason IS NULL
                                       THEN E'ALTER SYSTEM SET coldfront.index_size_mb = ''<a larger size>'';\n'
                                            'SELECT pg_reload_conf();\n' END,
                                  format('SELECT coldfront.prewarm(%L);', i.indexrelid::regclass))
                     WHERE r.last_used IS NOT NULL
                       AND (r.reason IS NOT NULL OR (r.evictions > 0 AND r.state IN ('partial', 'not built')))
                    UNION ALL
                    SELECT format('had missing or damaged files (%s since the engine started), so check the disk',
                                  r.damaged_files),
                           format('REINDEX INDEX CONCURRENTLY %s;', i.indexrelid::regclass)
                     WHERE r.damaged_files > 0
                    UNION ALL
                    -- The index may be just what the hot rows need, so there has to be a way to accept that.
                    SELECT concat('cannot cover cold rows', CASE WHEN r.omits_searches THEN ' in some columns' END,
                                  ', so queries scan them; if that is acceptable, say so in its comment'),
                           format('COMMENT ON INDEX %s IS %s;', i.indexrelid::regclass,
                                  coldfront._one_line_literal(concat_ws(' ', comment, '(hot rows only)')))
                      FROM obj_description(i.indexrelid, 'pg_class') AS comment
                     WHERE (r.state = 'unsupported' OR r.omits_searches)
                       AND coalesce(comment, '') NOT ILIKE '%hot rows only%'
                       AND NOT coldfront._is_brin_on(i.indexrelid,
                                                     coldfront._tier_column(i.schema_name, i.table_name)))
               AS f (problem, remedy)
    UNION ALL
    SELECT DISTINCT 'warning',
           format('lookups in %I.%I are slow, because some of its data files have large pages; a rewrite makes them '
                  'small, and the old files stay for the recovery window', schema_name, table_name),
           format('coldfront-compactor run --table %s --rewrite-all',
                  coldfront._shell_quote(format('%I.%I', schema_name, table_name)))
      FROM reports JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
     WHERE (report -> 'needs_small_pages')::boolean AND (coldfront._table(v)).kind <> 'read_only'
       AND NOT pg_is_in_recovery();
$$;

CREATE OR REPLACE FUNCTION coldfront._verify_index(p_index oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_verify_index_wrapper';

-- This is a second function because users' views and grants may depend on the released one.
CREATE OR REPLACE FUNCTION coldfront.check(p_wait interval, p_verify_indexes boolean)
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    v_index record;
BEGIN
    FOR v_index IN SELECT i.*, r.report
                     FROM coldfront._cold_indexes() AS i JOIN coldfront._index_reports(p_wait) AS r USING (indexrelid)
                    WHERE p_verify_indexes LOOP
        BEGIN
            IF v_index.report ->> 'state' = 'unknown' THEN
                RAISE EXCEPTION '%', v_index.report ->> 'reason';
            END IF;
            PERFORM coldfront._verify_index(v_index.leaf);
        EXCEPTION WHEN OTHERS OR assert_failure THEN
            -- The verification runs the owner's functions, which could choose the hint.
            RETURN QUERY SELECT 'error', 'indexes',
                                coldfront._one_line(format(
                                    'could not verify index %s: %s', v_index.indexrelid::regclass,
                                    coldfront._shown_error(v_index.schema_name, v_index.table_name, SQLERRM))),
                                CASE SQLSTATE WHEN '23505' THEN 'Another program may have added rows. Find them with '
                                                                'GROUP BY on the key, and delete them.'
                                              ELSE 'SELECT * FROM coldfront.index_status;' END;
        END;
    END LOOP;
    RETURN QUERY SELECT * FROM coldfront.check(p_wait);
END
$$;
COMMENT ON FUNCTION coldfront.check(interval, boolean) IS
    'Checks the installation, and can first compare the indexes with the data files, which "p_wait" does not limit. '
    'That also finds duplicates in unique indexes. For keys that PostgreSQL computes, it verifies only the checksums';
