-- Conflicts between undrained changes, which name rows by file and position, and commits of other programs that move
-- those rows. See extension/src/delta/read_check.rs.

-- Takes the locks of a drain, and returns abs(rowid) of the changes whose rows are no longer at their positions.
CREATE OR REPLACE FUNCTION coldfront._conflicts(p_foreign_table oid) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_conflicts_wrapper';

-- Returns the rows at these positions of a file, from the base snapshots that have not expired. A row may be returned
-- more than once.
CREATE OR REPLACE FUNCTION coldfront._base_rows(p_ref text, p_file text, p_positions bigint[])
    RETURNS TABLE (file_row_number bigint, content jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_base bigint;
BEGIN
    FOR v_base IN SELECT DISTINCT snapshot_id FROM coldfront.delta_base
                   WHERE iceberg_table = p_ref AND snapshot_id IS NOT NULL LOOP
        CONTINUE WHEN NOT coldfront._lake_has_snapshot(p_ref, v_base);
        RETURN QUERY
        SELECT (r ->> 'file_row_number')::bigint,
               (SELECT jsonb_object_agg(coldfront._column_of_alias(key), value) FROM jsonb_each(r - 'file_row_number'))
          FROM coldfront._scan_lake(format('SELECT *, file_row_number FROM %s AT (VERSION => %s) '
                                           'WHERE filename = decode(unhex(%L)) AND file_row_number IN (%s)',
                                           p_ref, v_base, encode(convert_to(p_file, 'UTF8'), 'hex'),
                                           array_to_string(p_positions, ', '))) AS r;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_aside_conflicts(p_relation regclass) RETURNS regclass
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry     coldfront.tiered_views;
    v_foreign   regclass;
    v_delta     regclass;
    v_conflicts bigint[];
    v_aside     text;
    v_old_row   text;
    v_names     text[];
    v_found     jsonb[];
    v_query     text;
    v_unknown   bigint;
    v_table     regclass;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront._entry_of(p_relation) AS v WHERE coldfront._view_of(v) = p_relation;
    v_foreign := coldfront._wal_table(v_entry.iceberg_table);
    v_delta := coldfront._delta(v_entry.foreign_table);
    IF coldfront._write_path(v_entry.foreign_table) IS DISTINCT FROM 'wal' THEN
        RAISE EXCEPTION 'coldfront: relation % is not on the write path wal, so it has no undrained changes', p_relation
            USING ERRCODE = '55000';
    END IF;
    v_table := coldfront._heap_part(v_entry.foreign_table);
    PERFORM coldfront._lock_relation(v_table), coldfront._lock_relation(v_foreign);
    PERFORM coldfront._require_lake_owner(v_entry.iceberg_table);
    PERFORM coldfront._invalidate_rollups(v_entry.iceberg_table);
    v_conflicts := coldfront._conflicts(v_foreign);

    -- Release 0.2.0 recorded some local files without the scheme that the manifest has.
    -- Those changes are valid once it is added.
    IF EXISTS (SELECT
                 FROM coldfront._scan_lake(
                          format('SELECT 1 AS found FROM %s WHERE starts_with(filename, ''file://'') LIMIT 1',
                                 v_entry.iceberg_table))) THEN
        PERFORM coldfront._as_owner(v_delta, format(
            $q$UPDATE %1$s AS d SET filename = 'file://' || d.filename
                WHERE abs(d.rowid) = ANY (%2$L::bigint[]) AND starts_with(d.filename, '/')
                  AND NOT EXISTS (SELECT FROM %1$s AS o
                                   WHERE o.filename = 'file://' || d.filename
                                     AND o.file_row_number = d.file_row_number)$q$,
            v_delta, v_conflicts));
        v_conflicts := coldfront._conflicts(v_foreign);
    END IF;

    IF cardinality(v_conflicts) > 0 THEN
        IF v_table IS NOT NULL THEN
            v_delta := coldfront._take_undrained(v_table, v_conflicts, NULL);
        END IF;
        v_aside := format('%I.%I', v_entry.schema_name,
                          left(v_entry.table_name,
                               CASE WHEN octet_length(left(v_entry.table_name, 32)) > 32 THEN 8 ELSE 32 END)
                          || to_char(clock_timestamp(), '"_conflicts_"YYYYMMDDHH24MISSMS'));
        v_old_row := coldfront._unused_column(v_foreign, 'coldfront_old_row');
        v_names := ARRAY[coldfront._unused_column(v_table, 'rowid'), coldfront._unused_column(v_table, 'filename'),
                         coldfront._unused_column(v_table, 'file_row_number')];
        v_found := ARRAY(
            SELECT DISTINCT to_jsonb(b) || jsonb_build_object('filename', f.filename)
              FROM coldfront._read_as_owner(ARRAY[v_foreign], format(
                       'SELECT %I, array_agg(%I) FROM %s WHERE abs(%I) = ANY ($1) GROUP BY 1',
                       v_names[2], v_names[3], v_delta, v_names[1]), v_conflicts)
                   AS f (filename text, positions bigint[]),
                   coldfront._base_rows(v_entry.iceberg_table, f.filename, f.positions) AS b);
        v_query := format($q$
            WITH moved AS (SELECT * FROM %1$s WHERE abs(%2$I) = ANY (%3$L::bigint[])),
                 found AS (SELECT r.*
                             FROM unnest(%10$L::jsonb[]) AS j,
                                  jsonb_to_record(j) AS r (filename text, file_row_number bigint, content jsonb))
            SELECT CASE WHEN m.%2$I < 0 THEN 'DELETE' ELSE 'UPDATE' END AS %6$I,
                   jsonb_build_object('file', m.%4$I, 'position', m.%5$I) AS %7$I, found.content AS %8$I%9$s
              FROM moved AS m LEFT JOIN found ON (found.filename, found.file_row_number) = (m.%4$I, m.%5$I)$q$,
            v_delta, v_names[1], v_conflicts, v_names[2], v_names[3],
            coldfront._unused_column(v_foreign, 'coldfront_operation'),
            coldfront._unused_column(v_foreign, 'coldfront_location'), v_old_row,
            (SELECT string_agg(format(', m.%I', name), '' ORDER BY "position")
               FROM coldfront._delta_columns(v_delta, 3)), v_found);
        PERFORM coldfront._ddl(p_relation,
                               format('CREATE TABLE %s USING heap AS %s WITH NO DATA', v_aside, v_query));
        PERFORM coldfront._protect_copy(coldfront._view_of(v_entry), v_aside::regclass);
        PERFORM coldfront._as_owner_with(v_foreign, v_aside::regclass, format('INSERT INTO %s %s', v_aside, v_query));
        PERFORM coldfront._as_owner(v_foreign, format('DELETE FROM %s WHERE abs(%I) = ANY ($1)', v_delta, v_names[1]),
                                    v_conflicts);
        IF v_table IS NOT NULL THEN
            PERFORM coldfront._ddl(p_relation, format('DROP TABLE %s', v_delta));
        END IF;
        v_unknown := coldfront._count_as_owner(v_aside::regclass, format('%s WHERE %I IS NULL', v_aside, v_old_row));
        RAISE WARNING 'coldfront: % committed changes of % were moved to % and are no longer in effect',
            cardinality(v_conflicts), p_relation, v_aside
            USING DETAIL = format('The affected rows are as the other program left them. '
                                  'The old row could not be recovered for %s of the changes.',
                                  v_unknown),
                  HINT = 'Repeat the changes that are still wanted, then drop that table.';
    END IF;
    PERFORM coldfront._drain(v_foreign);
    RETURN v_aside::regclass;
END
$$;
COMMENT ON FUNCTION coldfront.set_aside_conflicts IS
    'Moves the undrained changes whose rows another program has rewritten to a new heap table, and drains the '
    'others. Returns that table, or NULL if nothing conflicts';
