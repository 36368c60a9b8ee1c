-- Lets a copy, a restored backup or a standby that lost transactions continue in place of the original.

-- Returns the actions of common/core/src/write.rs that give a table the columns of p_database again. With
-- p_keeps_lake, added columns and widened types stay, because the catalog's rows may need them.
CREATE OR REPLACE FUNCTION coldfront._column_actions(p_database jsonb, p_lake jsonb, p_keeps_lake boolean) RETURNS jsonb
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH current AS (
        SELECT jsonb_path_query_first(p_database, path) AS ours, jsonb_path_query_first(p_lake, path) AS theirs
          FROM CAST('$.schemas[*] ? (@."schema-id" == $."current-schema-id")' AS jsonpath) AS path),
         merged AS (
             SELECT jsonb_agg(
                        CASE WHEN p_keeps_lake
                             THEN coalesce(t.value || jsonb_build_object('name', coalesce(o.value, t.value) -> 'name'),
                                           o.value || '{"required": false}')
                             ELSE o.value END ORDER BY o.ordinality, t.ordinality) AS fields
               FROM jsonb_array_elements((SELECT ours -> 'fields' FROM current)) WITH ORDINALITY AS o
               FULL JOIN jsonb_array_elements((SELECT theirs -> 'fields' FROM current)) WITH ORDINALITY AS t
                 ON t.value -> 'id' = o.value -> 'id'
              WHERE o.value IS NOT NULL
                 OR (p_keeps_lake
                     AND NOT (SELECT ours -> 'fields' FROM current)
                         @> jsonb_build_array(jsonb_build_object('name', t.value -> 'name'))))
    SELECT jsonb_build_array(
               jsonb_build_object('metadata',
                                  jsonb_build_object('action', 'add-schema',
                                                     'schema', ours || jsonb_build_object('fields', fields))),
               '{"metadata": {"action": "set-current-schema", "schema-id": -1}}'::jsonb)
      FROM current, merged
     WHERE fields <> theirs -> 'fields' AND ours IS NOT NULL;
$$;

-- Returns the fields of a partition spec or a sort order without the names and IDs that their writer chose.
CREATE OR REPLACE FUNCTION coldfront._anonymous_fields(p_layout jsonb) RETURNS jsonb[]
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT jsonb_array_elements(p_layout -> 'fields') - 'name' - 'field-id');
$$;

-- Returns the fields of a partition spec with names and IDs that fit the other specs of p_lake.
CREATE OR REPLACE FUNCTION coldfront._fit_partition_fields(p_spec jsonb, p_lake jsonb) RETURNS jsonb
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH known (field) AS (SELECT jsonb_path_query(p_lake, '$."partition-specs"[*].fields[*]')),
         wanted AS (
             SELECT f.value, f.ordinality, k.field AS existing,
                    f.value -> 'name' IN (SELECT field -> 'name' FROM known) AS is_name_taken,
                    greatest(999, (p_lake ->> 'last-partition-id')::integer,
                             (SELECT max((field ->> 'field-id')::integer) FROM known))
                    + count(*) FILTER (WHERE k.field IS NULL) OVER (ORDER BY f.ordinality) AS id
               FROM jsonb_array_elements(p_spec -> 'fields') WITH ORDINALITY AS f
               LEFT JOIN LATERAL (SELECT field FROM known WHERE field @> (f.value - 'name' - 'field-id') LIMIT 1) AS k
                 ON true)
    SELECT to_jsonb(ARRAY(
        SELECT coalesce(existing, value || jsonb_build_object(
                   'field-id', id, 'name', concat(value ->> 'name', CASE WHEN is_name_taken THEN '_' || id END)))
          FROM wanted ORDER BY ordinality));
$$;

-- Returns the actions that give a table the partitioning and the sort order of p_database, if its columns change or
-- the catalog lacks them. Another writer may have used their IDs for something else.
CREATE OR REPLACE FUNCTION coldfront._layout_actions(p_database jsonb, p_lake jsonb, p_changes_columns boolean)
    RETURNS jsonb
    LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v          record;
    v_id       integer;
    v_new      jsonb;
    v_added    jsonb[];
    v_defaults jsonb[];
BEGIN
    FOR v IN SELECT * FROM (VALUES ('spec', 'partition-specs', 'spec-id'),
                                   ('sort-order', 'sort-orders', 'order-id')) AS part (name, list, id),
                           jsonb_array_elements(p_database -> list) AS items (item)
              ORDER BY item -> id LOOP
        SELECT other ->> v.id INTO v_id FROM jsonb_array_elements(p_lake -> v.list) AS other
         WHERE coldfront._anonymous_fields(other) = coldfront._anonymous_fields(v.item)
         ORDER BY other -> v.id <> v.item -> v.id;
        IF NOT FOUND THEN
            -- The ID 0 is reserved for the empty order.
            SELECT CASE WHEN v.item -> 'order-id' = '0' THEN 0 ELSE max((other ->> v.id)::integer) + 1 END INTO v_id
              FROM jsonb_array_elements(p_lake -> v.list) AS other;
            v_new := jsonb_build_object(
                v.id, v_id, 'fields', CASE v.name WHEN 'spec' THEN coldfront._fit_partition_fields(v.item, p_lake)
                                                  ELSE v.item -> 'fields' END);
            p_lake := jsonb_insert(p_lake, ARRAY[v.list, '0'], v_new);
            v_added := v_added || jsonb_build_object('action', 'add-' || v.name, v.name, v_new);
        END IF;
        IF v.item -> v.id = p_database -> ('default-' || v.name || '-id') THEN
            v_defaults := v_defaults || jsonb_build_object('action', 'set-default-' || v.name, v.name || '-id', v_id);
        END IF;
    END LOOP;
    RETURN (SELECT jsonb_agg(jsonb_build_object('metadata', action)) FROM unnest(v_added || v_defaults) AS action
             WHERE p_changes_columns OR v_added IS NOT NULL);
END
$$;

-- Creates the ordinary table p_aside with the rows that a FROM clause selects from a part of a table.
CREATE OR REPLACE FUNCTION coldfront._copy_aside(p_entry coldfront.tiered_views, p_from text, p_aside text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._ddl(coldfront._view_of(p_entry),
                           format('CREATE TABLE %s USING heap AS SELECT * FROM %s WITH NO DATA', p_aside, p_from));
    PERFORM coldfront._protect_copy(coldfront._view_of(p_entry), p_aside::regclass);
    PERFORM coldfront._as_owner_with(coldfront._view_of(p_entry), p_aside::regclass,
                                     format('INSERT INTO %s SELECT * FROM %s', p_aside, p_from));
END
$$;

-- Moves the undrained rows with numbers below p_below to an ordinary table for review. The original has drained them
-- since, and may have updated or deleted them.
CREATE OR REPLACE FUNCTION coldfront._set_rows_aside(p_entry coldfront.tiered_views, p_below bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta regclass := coldfront._delta(p_entry.foreign_table);
    v_aside text := format('%I.%I', p_entry.schema_name,
                           left(p_entry.table_name, 40) || to_char(now(), '"_aside_"YYYYMMDDHH24MISS'));
    v_table regclass := coldfront._heap_part(p_entry.foreign_table);
    v_rows  regclass;
BEGIN
    IF v_table IS NULL OR p_below IS NULL THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_relation(v_table), coldfront._lock_relation(coldfront._wal_table(p_entry.iceberg_table));
    v_rows := coldfront._take_earlier_rows(v_table, v_delta, p_below);
    IF coldfront._exists_as_owner(coldfront._view_of(p_entry), v_rows::text) THEN
        PERFORM coldfront._copy_aside(p_entry, v_rows::text, v_aside);
        RAISE NOTICE 'coldfront: moved undrained rows of %.% to %',
            quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name), v_aside
            USING HINT = 'The lake already contains the rows written before this copy was taken. '
                         'Check the table for later rows, then drop it.';
    END IF;
    PERFORM coldfront._ddl(v_table, format('DROP TABLE %s', v_rows));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_duplicates(p_table oid, p_index oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_duplicates_wrapper';

-- Moves rows of the heap part to an ordinary table if the lake has their keys too. The original may have inserted such
-- a key, or made a hot row old enough to be archived.
CREATE OR REPLACE FUNCTION coldfront._set_duplicates_aside(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._heap_part(p_entry.foreign_table);
    v_aside text := format('%I.%I', p_entry.schema_name,
                           left(p_entry.table_name, 36) || to_char(now(), '"_duplicates_"YYYYMMDDHH24MISS'));
    v_index pg_index;
    v_rows  tid[] := '{}';
    v_taken regclass;
BEGIN
    FOR v_index IN SELECT * FROM pg_index
                    WHERE indrelid = v_table AND indisunique AND indisready
                      AND EXISTS (SELECT FROM coldfront._heap_part_rows(v_table)) LOOP
        CONTINUE WHEN NOT coldfront._has_duplicates(v_table, v_index.indexrelid);
        IF v_index.indexprs IS NOT NULL OR v_index.indpred IS NOT NULL OR row_security_active(v_table) THEN
            RAISE EXCEPTION 'coldfront: the rows of % and those of the lake together violate unique index %',
                v_table, v_index.indexrelid::regclass
                USING ERRCODE = '23505', HINT = 'Keep the rows of the database instead, or drop the index first.';
        END IF;
        v_rows := ARRAY((SELECT coldfront._stored_ctid(shown, v_table)
                           FROM coldfront._read_as_owner(ARRAY[v_table],
                                                         coldfront._duplicates_query(v_index.indexrelid, true))
                                AS duplicates (shown tid)
                         INTERSECT SELECT at FROM coldfront._heap_part_rows(v_table))
                        UNION SELECT unnest(v_rows));
    END LOOP;
    IF v_rows <> '{}' THEN
        v_taken := coldfront._take_undrained(v_table, '{}', v_rows);
        PERFORM coldfront._copy_aside(p_entry, v_taken::text, v_aside);
        PERFORM coldfront._ddl(v_table, format('DROP TABLE %s', v_taken));
        RAISE NOTICE 'coldfront: moved rows of % to %, because the lake has rows with the same keys', v_table, v_aside
            USING HINT = 'Compare the two tables, then drop the new one.';
    END IF;
END
$$;

-- The function runs as its owner to read the timeline history; it reveals nothing but the result.
CREATE OR REPLACE FUNCTION coldfront._was_recovered_to_target() RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_read_file(format('pg_wal/%s.history', left(pg_walfile_name(pg_current_wal_lsn()), 8)), true)
           !~ '(no recovery target specified|\t)\s*$';
$$;

-- Makes the database and a REST catalog agree, by keeping the rows of one of them.
CREATE OR REPLACE FUNCTION coldfront._reconcile(p_entry coldfront.tiered_views, p_keep text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := p_entry.iceberg_table;
    v_name    text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_found   jsonb;
    v_actions jsonb;
BEGIN
    PERFORM coldfront._require_converted(p_entry) WHERE coldfront._heap_part(p_entry.foreign_table) IS NULL;
    BEGIN
        PERFORM coldfront._publish_pending(v_ref);
    EXCEPTION WHEN object_not_in_prerequisite_state OR serialization_failure OR io_error THEN
        -- Only an explicit choice replaces or discards an acknowledged commit.
        IF p_keep IS NULL THEN
            RAISE;
        END IF;
    END;
    v_found := coldfront._accept_catalog(v_ref);
    IF coalesce(v_found ->> 'standing', 'current') = 'current' THEN
        RETURN;
    ELSIF v_found ->> 'standing' = 'pending' AND p_keep IS NULL THEN
        -- Another transaction has committed in the meantime.
        RAISE EXCEPTION 'coldfront: the last commit to % is not published yet', v_name
            USING ERRCODE = '40001', HINT = 'Retry the transaction.';
    END IF;
    -- Whoever recovers to a target wants the rows of that time. In a mesh, that would undo the commits of other
    -- servers. The hot rows of a table that is tiered by rows fit only the cold rows of the same time.
    p_keep := coalesce(p_keep,
                       CASE WHEN (coldfront._was_recovered_to_target() AND NOT coldfront._bakery_armed())
                                 OR coldfront._keeps_hot_rows(p_entry.foreign_table)
                            THEN 'database'
                            -- The relation is being bound to another table, which never had its rows.
                            WHEN p_entry.table_uuid <> coldfront._lake_uuid(v_ref) THEN 'lake' END);
    IF p_keep IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot take over %, because this database and the catalog have different cold rows',
            v_name
            USING ERRCODE = '55000',
                  HINT = format('To undo the commits that this database lacks, also those of other programs and '
                                'servers, run SELECT coldfront.take_over(%L, %L, ''database''). Pass ''lake'' instead '
                                'to accept the catalog''s rows, of which some may be missing or duplicated. After a '
                                'rehearsal, undo its commits to all tables with SELECT coldfront.take_over('
                                'schema_name, table_name, ''database'') FROM coldfront.tiered_views.',
                                p_entry.schema_name, p_entry.table_name);
    END IF;
    v_actions := coldfront._column_actions(v_found -> 'database', v_found -> 'lake', p_keep = 'lake');
    IF p_keep = 'lake' THEN
        PERFORM coldfront._set_rows_aside(p_entry, (v_found ->> 'drained_below')::bigint);
        PERFORM coldfront._write_lake_table(v_ref, v_actions);
        RAISE NOTICE 'coldfront: % now has the cold rows that the catalog has', v_name;
    ELSIF v_found -> 'database' = 'null' THEN
        RAISE EXCEPTION 'coldfront: the state of % that this database had has expired', v_name
            USING ERRCODE = '55000', HINT = 'Keep the rows of the lake instead.';
    ELSE
        PERFORM coldfront._require_stopped_predecessor(v_name) WHERE v_found ->> 'standing' <> 'pending';
        -- The definition comes first, because the files of an unpublished commit may depend on it.
        PERFORM coldfront._write_lake_table(
                    v_ref, coalesce(v_actions, '[]')
                           || coldfront._layout_actions(v_found -> 'database', v_found -> 'lake',
                                                        v_actions IS NOT NULL));
        PERFORM coldfront._write_lake_table(
                    v_ref,
                    jsonb_build_array(CASE WHEN s IS NULL THEN '"truncate"'
                                           ELSE jsonb_build_object('restore', jsonb_build_object('snapshot', s)) END))
           FROM jsonb_extract_path(v_found, 'database', 'snapshots', '0') AS s;
        RAISE NOTICE 'coldfront: the catalog now has the cold rows of % that this database has', v_name;
    END IF;
    PERFORM coldfront._set_duplicates_aside(p_entry) WHERE p_keep = 'lake';
END
$$;

CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text, p_keep text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_ref   text;
    v_owner text;
    v_place text[];
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_keep NOT IN ('database', 'lake') THEN
        RAISE EXCEPTION 'coldfront: invalid value "%" for p_keep', p_keep
            USING ERRCODE = '22023', HINT = 'Valid values are "database" and "lake".';
    END IF;
    PERFORM coldfront._notice_clone();
    -- A server that has moved may write for this call, which take_over() demands first if the rows differ. Its doubt
    -- stays.
    v_place := CASE WHEN p_keep IS NOT NULL AND coldfront._defers_to_original() THEN coldfront._exchange_place() END;
    PERFORM coldfront._reinstate_lake_table(p_schema, p_table);
    PERFORM coldfront._inherit_cold_rows(p_schema, p_table);
    v_entry := coldfront._registered(p_schema, p_table);
    v_ref := v_entry.iceberg_table;
    PERFORM coldfront._warn_of_live_owner(v_entry), coldfront._invalidate_rollups(v_ref);
    v_owner := (SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = v_ref);
    IF coldfront._kind(v_entry) = 'read_only' THEN
        -- Another program writes this table, so its token is left unchanged.
        PERFORM coldfront._unbind(v_ref);
        PERFORM coldfront._publish_pending(v_ref) WHERE p_keep IS NULL;
        PERFORM coldfront._accept_catalog(v_ref);
        UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(v_ref) WHERE iceberg_table = v_ref;
        PERFORM coldfront._replace_neighbors(v_ref, v_entry.table_uuid, v_owner);
        PERFORM coldfront._take_files(v_ref, v_owner), coldfront._dismiss_commits(v_ref);
        PERFORM coldfront._exchange_place(v_place) WHERE v_place IS NOT NULL;
        RETURN;
    END IF;
    -- At commit, the relation is bound to the table that the catalog has now. This comes first, because the
    -- transaction keeps the state in which it first uses the table.
    UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE iceberg_table = v_ref AND NOT coldfront._is_lost(v_ref);
    -- Only the recorded owner may change a table in a REST catalog.
    UPDATE coldfront.lake_token SET noted_by = DEFAULT WHERE iceberg_table = v_ref;
    PERFORM coldfront._reconcile(v_entry, p_keep) WHERE NOT coldfront._lake_is_embedded();
    IF v_entry.table_uuid <> coldfront._lake_uuid(v_ref)
       AND coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref)) THEN
        RAISE EXCEPTION 'coldfront: %.% has changes that have not been drained to its former Iceberg table',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000',
                  HINT = 'Restore the previous values of coldfront.catalog_url and coldfront.warehouse, '
                         'and run coldfront.drain() first.';
    END IF;
    PERFORM coldfront._skip_used_values(v_ref) WHERE coldfront._bakery_armed();
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._give_token(v_ref);
    PERFORM coldfront._replace_neighbors(v_ref, v_entry.table_uuid, v_owner);
    PERFORM coldfront._take_files(v_ref, v_owner), coldfront._dismiss_commits(v_ref);
    PERFORM coldfront._exchange_place(v_place) WHERE v_place IS NOT NULL;
END
$$;
COMMENT ON FUNCTION coldfront.take_over(text, text, text) IS
    'Takes over a table, and keeps the rows of the "database" or of the "lake" if they differ';

CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront.take_over(p_schema, p_table, NULL)';
COMMENT ON FUNCTION coldfront.take_over(text, text) IS
    'Makes this database the owner of a table''s files, when a copy or a restored backup replaces the original. It '
    'also recovers the cold rows of a lost mesh member';

CREATE OR REPLACE FUNCTION coldfront.take_over() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- After a failover, the call is made in each database, and must not turn a template copy into the original.
    v_original name := coldfront._original_database();
BEGIN
    -- A server that has moved could not yet write the tokens to a REST catalog.
    PERFORM coldfront._reject_on_standby(), coldfront._record_place();
    PERFORM coldfront.take_over(schema_name, table_name)
       FROM coldfront.tiered_views LEFT JOIN coldfront.lake_token USING (iceberg_table)
      WHERE coldfront._neighbor_of(noted_by) IS NULL ORDER BY iceberg_table;
    PERFORM coldfront._claim_locations();
    -- Until the doubt has ended, the tables are recorded in the name of a predecessor.
    PERFORM coldfront._succeed_predecessors();
    UPDATE coldfront.lake_token SET noted_by = DEFAULT
     WHERE noted_by <> coldfront._owner_id() AND coldfront._is_this_database(noted_by);
    PERFORM coldfront._take_dropped_tables(p_from_neighbors => false);
    IF v_original IS NOT NULL THEN
        RAISE WARNING 'coldfront: this database remains a copy of database %', quote_ident(v_original)
            USING HINT = 'To replace that database, or to take tables back from it, pass the name of each table.';
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.take_over() IS 'Takes over all tables of this database, including the dropped ones';
