-- The part of coldfront.check() that reports what steps of tiering have found, beyond the failures of archive passes.

-- Skips a table that is locked, which must not hide the findings on all others.
CREATE OR REPLACE FUNCTION coldfront._unlocked_leftovers(p_table regclass) RETURNS TABLE (problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
BEGIN
    RETURN QUERY SELECT * FROM coldfront._leftovers(p_table);
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_steps() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    -- No step relies on the copy, but dumps and the views for Trino do.
    SELECT 'error',
           format('coldfront.archive_watermark has the cutoff %s for %I.%I, but the table is divided at %s',
                  w.cutoff, w.schema_name, w.table_name, bound),
           format('UPDATE coldfront.archive_watermark SET cutoff = %L WHERE schema_name = %L AND table_name = %L;',
                  bound, w.schema_name, w.table_name)
      FROM coldfront.archive_watermark AS w, coldfront._cutoff_of(w.schema_name, w.table_name) AS bound
     WHERE coldfront._is_shown(w.schema_name, w.table_name)
       AND CASE WHEN w.cutoff <> bound
                THEN NOT coldfront._is_same_key(
                    w.cutoff, bound, (coldfront._range_key(coldfront._hot_table(w.schema_name, w.table_name))).key_type)
           END
    UNION ALL
    -- The failures of an enabled lifecycle are reported as those of the archiver.
    SELECT 'warning',
           format('%I.%I is still tiered, because %s', f.schema_name, f.table_name,
                  coldfront._shown_error(f.schema_name, f.table_name, f.error)),
           format('CALL coldfront.untier_table(%L);', format('%I.%I', f.schema_name, f.table_name))
      FROM coldfront.archive_failure AS f JOIN coldfront.partition_config AS c USING (schema_name, table_name)
     WHERE NOT c.enabled AND starts_with(f.error, 'untiering failed')
       AND coldfront._is_shown(f.schema_name, f.table_name)
    UNION ALL
    SELECT 'warning',
           format('a pass over %I.%I gave up a step at %s, so the table may keep unused space: %s',
                  v.schema_name, v.table_name, date_trunc('second', s.failed_at),
                  coldfront._shown_error(v.schema_name, v.table_name, s.error)),
           format(E'-- Remove the cause. VACUUM FULL then returns the space, but locks the table.\n'
                   'DELETE FROM coldfront.skipped_step WHERE iceberg_table = %L;', iceberg_table)
      FROM coldfront.skipped_step AS s JOIN coldfront.tiered_views AS v USING (iceberg_table)
     WHERE s.failed_at > now() - interval '7 days' AND s.heap_bytes IS NULL AND NOT pg_is_in_recovery()
       AND coldfront._is_shown(v.schema_name, v.table_name)
    UNION ALL
    SELECT 'warning', f.problem, f.remedy
      FROM coldfront.partition_config AS c, coldfront._lifecycle_table(c.schema_name, c.table_name) AS t,
           coldfront._unlocked_leftovers(t) AS f
     WHERE c.time_column IS NOT NULL AND c.enabled AND NOT pg_is_in_recovery()
       AND coldfront._is_shown(c.schema_name, c.table_name);
$$;

-- Reports the failed checks that only the engine has recorded. See coldfront._refuse_destruction().
CREATE OR REPLACE FUNCTION coldfront._check_refusals() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.tiered_views) THEN
        RETURN QUERY
            SELECT 'warning',
                   format('a step refused to destroy data of %I.%I within the last week: %s',
                          v.schema_name, v.table_name, coldfront._shown_error(v.schema_name, v.table_name, f.value)),
                   'coldfront-compactor verify --checksums --row-counts --table '
                   || coldfront._shell_quote(format('%I.%I', v.schema_name, v.table_name))
              FROM jsonb_each_text(coldfront._upkeep('{"task": "failed_checks"}')) AS f
              JOIN coldfront.tiered_views AS v ON f.key = coalesce(v.table_uuid, v.iceberg_table);
    END IF;
EXCEPTION WHEN OTHERS THEN
    NULL; -- The part "engine" reports an engine that does not answer.
END
$$;
