-- Turns the files of a step into Iceberg snapshots, once that step has left nothing to export.

-- Returns the snapshots that stay in a table's metadata beside a new one. Iceberg's libraries reject times that go
-- back.
CREATE OR REPLACE FUNCTION coldfront._kept_snapshots(p coldfront.publish_table, p_time_ms bigint) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(snapshot ORDER BY place), '[]')
      FROM (SELECT snapshot, place,
                   lag((snapshot ->> 'timestamp-ms')::bigint, 1, p_time_ms) OVER (ORDER BY place DESC) AS replaced_ms
              FROM jsonb_array_elements(p.metadata -> 'snapshots') WITH ORDINALITY AS s (snapshot, place)
             ORDER BY place DESC LIMIT 99) AS recent
     WHERE NOT p.ends_history AND (p.metadata ->> 'last-updated-ms')::bigint < p_time_ms
       AND replaced_ms > p_time_ms - 1000 * extract(epoch FROM coldfront._published_retention());
$$;

CREATE OR REPLACE FUNCTION coldfront._published_summary(p_id bigint, p_refresh bigint) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'operation', CASE WHEN bool_or(is_removed OR kind = 'deletes' AND added_in = p_refresh)
                                 THEN 'overwrite' ELSE 'append' END,
               'total-records', coalesce(sum(row_count) FILTER (WHERE is_data), 0)::text,
               'total-data-files', (count(*) FILTER (WHERE is_data))::text,
               'total-position-deletes', coalesce(sum(row_count) FILTER (WHERE is_deletes), 0)::text,
               'total-delete-files', (count(*) FILTER (WHERE is_deletes))::text, 'total-equality-deletes', '0',
               'total-files-size', coalesce(sum(bytes) FILTER (WHERE NOT is_removed), 0)::text,
               'added-records', coalesce(sum(row_count) FILTER (WHERE is_data AND added_in = p_refresh), 0)::text,
               'added-data-files', (count(*) FILTER (WHERE is_data AND added_in = p_refresh))::text,
               'added-files-size', coalesce(sum(bytes) FILTER (WHERE added_in = p_refresh), 0)::text)
      FROM coldfront.publish_object,
           LATERAL (SELECT kind = 'data' AND NOT is_removed, kind = 'deletes' AND NOT is_removed)
               AS k (is_data, is_deletes)
     WHERE table_id = p_id AND kind IN ('data', 'deletes') AND removed_at IS NULL;
$$;

-- Writes the manifests of a snapshot, and returns the URL of their list.
CREATE OR REPLACE FUNCTION coldfront._write_manifests(p coldfront.publish_table, p_schema jsonb, p_refresh bigint,
                                                      p_parent jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_written jsonb := coldfront._ask_location(p.url, jsonb_build_object(
        'action', 'manifests', 'snapshot', p_refresh, 'parent', p_parent,
        'table', jsonb_build_object('directory', coldfront._published_directory(p), 'schema', p_schema),
        'files', ARRAY(SELECT jsonb_build_object('entry', entry, 'added_in', added_in) FROM coldfront.publish_object
                        WHERE table_id = p.id AND entry IS NOT NULL ORDER BY added_in, name)));
BEGIN
    UPDATE coldfront.publish_object SET is_removed = true
     WHERE table_id = p.id AND kind IN ('manifest', 'pointer') AND NOT is_removed;
    INSERT INTO coldfront.publish_object (table_id, name, kind, bytes)
    SELECT p.id, name, 'manifest', bytes FROM jsonb_to_recordset(v_written) AS o (name text, bytes bigint);
    RETURN (SELECT root FROM coldfront.publish_location WHERE url = p.url) || '/' || (v_written -> -1 ->> 'name');
END
$$;

CREATE OR REPLACE FUNCTION coldfront._add_snapshot(p coldfront.publish_table, p_refresh bigint, p_time timestamptz)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_time_ms   bigint := coldfront._unix_ms(p_time);
    v_snapshots jsonb := coldfront._kept_snapshots(p, v_time_ms);
    v_parent    jsonb := v_snapshots -> -1 -> 'snapshot-id';
    v_former    jsonb := p.metadata -> 'schemas' -> -1;
    v_schema    jsonb := CASE WHEN v_former -> 'fields' = p.fields THEN v_former ELSE jsonb_build_object(
        'type', 'struct', 'fields', p.fields, 'schema-id', coalesce((v_former ->> 'schema-id')::integer + 1, 0)) END;
    v_summary   jsonb;
BEGIN
    UPDATE coldfront.publish_object SET added_in = p_refresh
     WHERE table_id = p.id AND entry IS NOT NULL AND added_in IS NULL;
    v_summary := coldfront._published_summary(p.id, p_refresh);
    v_snapshots := v_snapshots || jsonb_strip_nulls(jsonb_build_object(
        'snapshot-id', p_refresh, 'sequence-number', p_refresh, 'parent-snapshot-id', v_parent,
        'timestamp-ms', v_time_ms, 'schema-id', v_schema -> 'schema-id', 'summary', v_summary,
        'manifest-list', coldfront._write_manifests(p, v_schema, p_refresh, v_parent)));
    p.metadata := jsonb_build_object(
        'format-version', 2, 'table-uuid', coalesce(p.metadata ->> 'table-uuid', gen_random_uuid()::text),
        'location', coldfront._published_url(p), 'last-sequence-number', p_refresh, 'last-updated-ms', v_time_ms,
        'last-column-id', p.last_field_id, 'current-schema-id', v_schema -> 'schema-id',
        'schemas', ARRAY(SELECT s FROM jsonb_array_elements(p.metadata -> 'schemas') AS s
                          WHERE s <> v_schema
                            AND v_snapshots @> jsonb_build_array(jsonb_build_object('schema-id', s -> 'schema-id')))
                   || v_schema,
        'current-snapshot-id', p_refresh, 'snapshots', v_snapshots,
        'refs', jsonb_build_object('main', jsonb_build_object('snapshot-id', p_refresh, 'type', 'branch')),
        'snapshot-log', ARRAY(SELECT jsonb_build_object('snapshot-id', s -> 'snapshot-id',
                                                        'timestamp-ms', s -> 'timestamp-ms')
                                FROM jsonb_array_elements(v_snapshots) AS s))
        -- The property tells an engine that drops the table to keep its data files.
        || '{"partition-specs": [{"spec-id": 0, "fields": []}], "default-spec-id": 0, "last-partition-id": 999,
             "sort-orders": [{"order-id": 0, "fields": []}], "default-sort-order-id": 0, "metadata-log": [],
             "properties": {"gc.enabled": "false"}}';
    UPDATE coldfront.publish_table SET (metadata, is_changed) = (p.metadata, false) WHERE id = p.id;
    INSERT INTO coldfront.publish_object (table_id, name, kind)
    VALUES (p.id, coldfront._metadata_name(p), 'pointer'),
           (p.id, coldfront._published_directory(p) || '/metadata/version-hint.text', 'pointer')
        ON CONFLICT (table_id, name) DO UPDATE
       SET (kind, bytes, tag, is_removed, removed_at) = ('pointer', NULL, NULL, false, NULL);
END
$$;

-- No object has the name of an omitted column.
CREATE OR REPLACE FUNCTION coldfront._column_digest(p_name text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN pg_catalog.encode(pg_catalog.sha256(pg_catalog.convert_to(p_name, 'UTF8')), 'base64');

CREATE OR REPLACE FUNCTION coldfront._omitted_columns(p_url text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(coldfront._published_name(t), digests)
      FROM coldfront.publish_table AS t,
           LATERAL (SELECT jsonb_agg(coldfront._column_digest(key) ORDER BY key) FROM jsonb_each(choices)
                     WHERE value = 'null') AS c (digests)
     WHERE url = p_url AND NOT is_ended AND digests IS NOT NULL;
$$;

-- Gives publication.json a new token if what it must say has changed. p_time is that of a refresh with new snapshots.
CREATE OR REPLACE FUNCTION coldfront._renew_index(p_url text, p_time timestamptz) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_location AS l
       SET index = next || jsonb_build_object('token', gen_random_uuid()), is_pointed = false
      FROM (SELECT jsonb_build_object(
                       'publisher', coldfront._owner_id(),
                       'refresh', CASE WHEN p_time IS NULL THEN index -> 'refresh' ELSE to_jsonb(refresh) END,
                       'time', coalesce(to_jsonb(p_time), index -> 'time'),
                       'tables', (SELECT coalesce(jsonb_object_agg(coldfront._published_name(t),
                                                                   root || '/' || coldfront._metadata_name(t)), '{}')
                                    FROM coldfront.publish_table AS t
                                   WHERE url = p_url AND metadata IS NOT NULL AND missing_since IS NULL
                                     -- A table that was missing may have returned before its refresh is complete.
                                     AND (p_time IS NOT NULL OR index -> 'tables' ? coldfront._published_name(t))))
              FROM coldfront.publish_location WHERE url = p_url) AS r (readable),
           -- A successor without the state must know all tables that have objects, or it could never remove those.
           -- It must not publish their omitted columns either, which the dump of an owner does not have.
           LATERAL (SELECT readable || jsonb_strip_nulls(jsonb_build_object(
                               'other_tables', jsonb_object_agg(coldfront._published_name(t), true),
                               'omitted_columns', coldfront._omitted_columns(p_url)))
                      FROM coldfront.publish_table AS t
                     WHERE url = p_url AND NOT readable -> 'tables' ? coldfront._published_name(t)
                       AND EXISTS (SELECT FROM coldfront.publish_object WHERE table_id = t.id)) AS n (next)
     WHERE l.url = p_url AND next IS DISTINCT FROM l.index - 'token';
$$;

-- Readers get the step of this transaction only if it has completed every table that is awaited. Any other table
-- joins those when it is complete itself.
CREATE OR REPLACE FUNCTION coldfront._complete_refresh(p_url text, p_time timestamptz) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_complete bigint[] := ARRAY(SELECT id FROM coldfront.publish_table AS t
                                  WHERE url = p_url AND stepped_at = now() AND remaining_rows = 0
                                    AND coldfront._why_withdrawn(t) IS NULL);
    v_changed  bigint[] := ARRAY(SELECT id FROM coldfront.publish_table AS t, coldfront.publish_location AS l
                                  WHERE id = ANY (v_complete) AND l.url = p_url
                                    AND (is_changed OR ends_history OR metadata IS NULL
                                         OR NOT l.index -> 'tables' ? coldfront._published_name(t)));
    v_refresh  bigint;
BEGIN
    IF EXISTS (SELECT FROM coldfront.publish_table AS t
                WHERE url = p_url AND coldfront._is_awaited(t) AND id <> ALL (v_complete)) THEN
        PERFORM coldfront._renew_index(p_url, NULL);
        RETURN;
    END IF;
    UPDATE coldfront.publish_location SET refresh = refresh + 1 WHERE url = p_url AND v_changed <> '{}'
    RETURNING refresh INTO v_refresh;
    PERFORM coldfront._add_snapshot(t, v_refresh, p_time) FROM coldfront.publish_table AS t WHERE id = ANY (v_changed);
    UPDATE coldfront.publish_object AS o SET removed_at = CASE WHEN t.ends_history THEN '-infinity' ELSE now() END
      FROM coldfront.publish_table AS t
     WHERE t.id = ANY (v_complete) AND o.table_id = t.id AND o.is_removed AND (o.removed_at IS NULL OR t.ends_history);
    UPDATE coldfront.publish_table SET (refreshed_at, ends_history) = (p_time, false) WHERE id = ANY (v_complete);
    PERFORM coldfront._renew_index(p_url, CASE WHEN v_refresh IS NOT NULL THEN p_time END);
END
$$;
