-- Missing and damaged files of the lake.

-- Replaces the findings for a table or, with p_are_discarded, marks some files as discarded.
CREATE OR REPLACE FUNCTION coldfront._record_damage(
    p_ref text, p_paths text[], p_kinds text[], p_problems text[], p_current boolean[], p_are_discarded boolean)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.damaged_file
     WHERE iceberg_table = p_ref AND NOT p_are_discarded
       AND NOT EXISTS (SELECT FROM unnest(p_paths) AS p WHERE p = path);
    INSERT INTO coldfront.damaged_file AS d (iceberg_table, path, kind, problem, is_current, is_discarded)
    SELECT p_ref, f.*, p_are_discarded FROM unnest(p_paths, p_kinds, p_problems, p_current) AS f
        ON CONFLICT (iceberg_table, path) DO UPDATE
       SET problem = excluded.problem, is_current = excluded.is_current,
           is_discarded = (d.is_discarded OR excluded.is_discarded) AND NOT excluded.is_current;
$$;

-- Returns the files of a table that are missing or have the wrong size. With p_limit, only the current snapshot is
-- searched, and for at most that long.
CREATE OR REPLACE FUNCTION coldfront._find_damage(p_ref text, p_metadata text, p_limit interval)
    RETURNS TABLE (path text, kind text, problem text, is_current boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT *
      FROM jsonb_to_recordset(coldfront._upkeep(jsonb_build_object(
               'task', 'verify', 'table', p_ref, 'metadata', p_metadata,
               'limit_ms', (extract(epoch FROM p_limit) * 1000)::bigint)))
           AS f (path text, kind text, problem text, is_current boolean);
$$;
