-- Conflicts between undrained changes, which name rows by file and position, and commits of other programs that move
-- those rows. See extension/src/delta/read_check.rs.

-- Takes the locks of a drain, and returns abs(rowid) of the changes whose rows are no longer at their positions.
CREATE OR REPLACE FUNCTION coldfront._conflicts(p_foreign_table oid) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_conflicts_wrapper';

-- Like _conflicts, for one snapshot and without locks. NULL stands for a table without snapshots.
CREATE OR REPLACE FUNCTION coldfront._conflicts_in(p_foreign_table oid, p_snapshot bigint) RETURNS bigint[]
    LANGUAGE c AS 'MODULE_PATHNAME', '_conflicts_in_wrapper';

-- Refuses another program's commit to the embedded catalog if it would cause a conflict. It runs after the update, so
-- that the engine reads the new metadata.
CREATE OR REPLACE FUNCTION coldfront._protect_changes() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    v_entry     coldfront.tiered_views;
    v_foreign   regclass;
    v_metadata  jsonb;
    v_before    bigint;
    v_after     bigint;
    v_id        bigint;
    v_snapshot  jsonb;
    v_conflicts bigint[];
BEGIN
    IF coldfront._is_publishing() OR NEW.catalog_name <> 'ice' OR coldfront._own_program() IS NOT NULL
       OR NOT coldfront._lake_is_embedded() THEN
        RETURN NULL;
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views
     WHERE iceberg_table = coldfront._table_ref(NEW.table_namespace, NEW.table_name);
    IF coldfront._write_path(v_entry.foreign_table) IS DISTINCT FROM 'wal' THEN
        RETURN NULL;
    END IF;
    v_before := nullif(coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', OLD.metadata_location))
                       ->> 'current-snapshot-id', '-1');
    v_metadata := coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', NEW.metadata_location));
    v_after := nullif(v_metadata ->> 'current-snapshot-id', '-1');
    v_id := v_after;
    FOR v_step IN 0 .. coalesce(jsonb_array_length(v_metadata -> 'snapshots'), 0) LOOP
        -- Appends move no rows.
        IF v_before IS NULL OR v_id = v_before THEN
            RETURN NULL;
        END IF;
        v_snapshot := s FROM jsonb_array_elements(v_metadata -> 'snapshots') AS s
                       WHERE s ->> 'snapshot-id' = v_id::text;
        EXIT WHEN v_snapshot #>> '{summary,operation}' IS DISTINCT FROM 'append';
        v_id := v_snapshot ->> 'parent-snapshot-id';
    END LOOP;

    -- A writer may need the catalog's row to commit. This wait ends before it could be aborted for that deadlock.
    PERFORM set_config('lock_timeout', least(setting::integer / 2 + 1, 500)::text, true)
       FROM pg_settings
      WHERE name = 'deadlock_timeout';
    BEGIN
        IF coldfront._lock_files(v_entry.iceberg_table) THEN
            RETURN NULL;
        END IF;
    EXCEPTION WHEN lock_not_available THEN
        RAISE EXCEPTION 'coldfront: other programs cannot rewrite rows of %.% while a transaction is changing it',
            quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '55006', HINT = 'Retry when that transaction has ended and the table has been drained.';
    END;
    v_foreign := coldfront._wal_table(v_entry.iceberg_table);
    v_conflicts := coldfront._conflicts_in(v_foreign, v_after);
    -- A table that has conflicts already cannot be drained, and may be rolled back in several steps.
    IF v_conflicts = '{}' THEN
        RETURN NULL;
    ELSIF v_metadata -> 'snapshots' @> jsonb_build_array(jsonb_build_object('snapshot-id', v_before)) THEN
        IF v_conflicts <@ coldfront._conflicts_in(v_foreign, v_before) THEN
            RETURN NULL;
        END IF;
    END IF;
    RAISE EXCEPTION 'coldfront: other programs cannot rewrite rows of %.% that have undrained changes',
        quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
        USING ERRCODE = '55006',
              HINT = format('Retry after the next drain, or run SELECT coldfront.drain(%L) first.',
                            format('%I.%I', v_entry.schema_name, v_entry.table_name));
END
$$;
CREATE OR REPLACE TRIGGER check_changes AFTER UPDATE ON coldfront_catalog.iceberg_tables FOR EACH ROW
    WHEN (NEW.previous_metadata_location::text OPERATOR(pg_catalog.=) OLD.metadata_location::text)
    EXECUTE FUNCTION coldfront._protect_changes();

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
    PERFORM coldfront._require_converted(v_entry);
    v_table := coldfront._heap_part(v_entry.foreign_table);
    PERFORM coldfront._lock_relation(v_table), coldfront._lock_relation(v_foreign);
    PERFORM coldfront._require_lake_owner(v_entry.iceberg_table);
    PERFORM coldfront._invalidate_rollups(v_entry.iceberg_table);
    PERFORM coldfront._split_tombstones(v_delta);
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
        v_delta := coldfront._take_undrained(v_table, v_conflicts, NULL);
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
        PERFORM coldfront._ddl(p_relation, format('DROP TABLE %s', v_delta));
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
