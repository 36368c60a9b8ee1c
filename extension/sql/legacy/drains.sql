-- Release 0.2.0 committed a drain in a REST catalog before PostgreSQL did. It listed the drain's transaction and row
-- numbers in a table property, as in 734:1-5,9, and recorded the transaction in coldfront.joint_commit.

CREATE OR REPLACE FUNCTION coldfront._legacy_drain(p_ref text, p_node integer) RETURNS text[]
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_to_array(coldfront._compare_with_catalog(p_ref) -> 'lake' -> 'properties' ->> concat_ws(
                               '.', 'coldfront.drained', nullif(p_node, 0)), ':');
$$;

-- Sets the undrained changes of a table aside if the database comes from a backup of 0.2.0, and its original has
-- drained them since. Those drains have no stamps, so the commit protocol cannot stop before them.
CREATE OR REPLACE FUNCTION coldfront._set_drained_rows_aside(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v WHERE iceberg_table = p_ref);
    v_drain text[];
BEGIN
    IF coldfront._lake_is_embedded() OR EXISTS (SELECT FROM coldfront.lake_state WHERE iceberg_table = p_ref)
       OR coldfront._has_changes(coldfront._delta(v_entry.foreign_table)) IS NOT TRUE THEN
        RETURN;
    END IF;
    BEGIN
        v_drain := coldfront._legacy_drain(p_ref, coldfront._node());
    EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
        -- A lost table can be given up only after its conversion.
        RETURN;
    END;
    IF v_drain IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.joint_commit
                                            WHERE iceberg_table = p_ref AND ordinal = 0
                                              AND settled_by = v_drain[1]::bigint) THEN
        PERFORM coldfront._set_rows_aside(v_entry, 9223372036854775807);
        PERFORM coldfront._leave_extension(c.oid) FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
          WHERE nspname = v_entry.schema_name AND relkind = 'r'
            AND starts_with(relname, left(v_entry.table_name, 40) || '_aside_');
        RAISE WARNING 'coldfront: set the undrained changes of % aside, because the original of this backup has '
                      'drained them', coldfront._view_of(v_entry)
            USING HINT = 'The table has the present rows of the lake. The changes are in a table with _aside_ in its '
                         'name.';
    END IF;
END
$$;

-- Convert deltas created by release 0.2.0, which used the domains themselves.
DO $$
DECLARE
    v_statement text;
BEGIN
    FOR v_statement IN SELECT format('ALTER TABLE %s %s', d.delta,
                                     string_agg(format('ALTER COLUMN %I TYPE %s', c.name, c.type), ', '))
                         FROM coldfront.tiered_views AS v, coldfront._delta(v.foreign_table) AS d (delta),
                              coldfront._delta_columns(d.delta, 3) AS c, pg_catalog.pg_attribute AS a
                         JOIN pg_catalog.pg_type AS t ON t.oid = a.atttypid
                        WHERE a.attrelid = d.delta AND a.attnum = c."position" AND t.typtype = 'd'
                          AND t.oid <> 'coldfront.padded_char'::regtype
                        GROUP BY d.delta LOOP
        EXECUTE v_statement;
    END LOOP;
END
$$;

-- The update completes the drains that a crash interrupted. Only these need the catalog.
DO $$
DECLARE
    v record;
BEGIN
    FOR v IN SELECT DISTINCT j.iceberg_table, coldfront._delta(t.foreign_table) AS delta, d AS drain
               FROM (SELECT * FROM coldfront.joint_commit
                      WHERE settled_by < 0 AND coldfront._wal_table(iceberg_table) IS NOT NULL OFFSET 0) AS j
               JOIN coldfront.tiered_views AS t ON t.iceberg_table = j.iceberg_table,
                    pg_catalog.unnest(ARRAY[0, coldfront._node()]) AS node,
                    coldfront._legacy_drain(j.iceberg_table, node) AS d
              WHERE d[1]::bigint = -j.settled_by LOOP
        PERFORM coldfront._as_owner(
            v.delta, format('DELETE FROM %s WHERE abs(rowid) <@ $1', v.delta),
            (SELECT range_agg(int8range(split_part(r, '-', 1)::bigint, split_part(r, '-', -1)::bigint, '[]'))
               FROM string_to_table(v.drain[2], ',') AS r));
        DELETE FROM coldfront.joint_commit WHERE iceberg_table = v.iceberg_table AND ordinal = 0;
        INSERT INTO coldfront.joint_commit (iceberg_table, ordinal, settled_by)
        VALUES (v.iceberg_table, 0, v.drain[1]::bigint);
    END LOOP;
    DELETE FROM coldfront.joint_commit WHERE settled_by IS NULL OR settled_by < 0;
END
$$;
