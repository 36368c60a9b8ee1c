-- What a step of extension/src/publishing/ reads from the state, and what it records there.

-- Returns the time of its snapshot.
CREATE OR REPLACE FUNCTION coldfront._export_step(p_url text) RETURNS timestamptz
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_export_step_wrapper';

-- Returns a Job of extension/src/publishing/state.rs for each table. Those that readers have come first. Any other
-- that has just failed is left out, or it would be tried in each step of its neighbors.
CREATE OR REPLACE FUNCTION coldfront._tables_to_export(p_url text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object(
               'id', t.id, 'relation', relation::oid::bigint, 'directory', coldfront._published_directory(t),
               'choices', t.choices, 'last_field_id', t.last_field_id, 'state', t.state,
               'key', ARRAY(SELECT attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid
                             WHERE indrelid = relation AND indisprimary AND attnum = ANY (indkey)),
               'is_visible', t.metadata IS NOT NULL, 'is_building', t.remaining_rows > 0,
               -- A short lock must not separate it from its neighbors; see _is_awaited().
               'fails_if_locked', t.owner IS NULL AND (t.failure IS NOT NULL OR is_stuck IS TRUE),
               -- The survey before this step must have followed the request too.
               'must_purge', (t.purge_request <= l.taken) IS TRUE,
               'damaged', ARRAY(SELECT coalesce(data_file, name) FROM coldfront.publish_object
                                 WHERE table_id = t.id AND is_damaged AND row_ids IS NOT NULL))
               ORDER BY t.metadata IS NULL, t.id), '[]')
      FROM coldfront.publish_location AS l JOIN coldfront.publish_table AS t USING (url),
           coldfront._published_relation(t) AS relation,
           LATERAL (SELECT l.failure ->> 'state' = '55P03'
                           AND (l.failure ->> 'since')::timestamptz < now() - interval '1 minute') AS s (is_stuck)
     WHERE url = p_url AND relation IS NOT NULL AND t.has_directory AND coldfront._why_withdrawn(t) IS NULL
       AND (t.metadata IS NOT NULL OR (now() - t.failed_at BETWEEN '0' AND least(t.every, '1 minute')) IS NOT TRUE);
$$;

CREATE OR REPLACE FUNCTION coldfront._add_published_file(p_id bigint, p_name text, p_data_file text, p_bytes bigint,
                                                         p_rows bigint, p_entry text, p_row_ids bytea) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.publish_object (table_id, name, kind, bytes, data_file, row_count, row_ids, entry)
    VALUES (p_id, p_name, CASE WHEN p_data_file IS NULL THEN 'data' ELSE 'deletes' END, p_bytes, p_data_file, p_rows,
            p_row_ids, p_entry);
$$;

-- Records an Outcome of extension/src/publishing/state.rs.
CREATE OR REPLACE FUNCTION coldfront._end_export(p_id bigint, p_outcome jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    SELECT * INTO v FROM jsonb_to_record(p_outcome) AS o (
        state jsonb, relations oid[], fields jsonb, last_field_id integer, choices jsonb, removed text[],
        remaining_rows bigint, adjusted_rows bigint, has_purged boolean, has_lost_column boolean);
    UPDATE coldfront.publish_object
       SET (is_removed, row_ids, entry) = (true, NULL, NULL),
           removed_at = CASE WHEN added_in IS NULL THEN '-infinity'::timestamptz END
     WHERE table_id = p_id AND NOT is_removed AND (name = ANY (v.removed) OR data_file = ANY (v.removed));
    UPDATE coldfront.publish_table AS t
       SET (state, fields, last_field_id, choices, remaining_rows, stepped_at, failure, failed_at)
           = (v.state, v.fields, v.last_field_id, v.choices, v.remaining_rows, now(), NULL, NULL),
           adjusted_rows = coalesce(v.adjusted_rows, t.adjusted_rows),
           relations = ARRAY(SELECT oid FROM pg_class WHERE oid = ANY (t.relations || v.relations) ORDER BY oid),
           purge_request = CASE WHEN NOT v.has_purged THEN t.purge_request END,
           ends_history = t.ends_history OR v.has_purged OR v.has_lost_column,
           is_changed = t.is_changed OR v.removed <> '{}' OR v.fields IS DISTINCT FROM t.fields
                        OR EXISTS (SELECT FROM coldfront.publish_object
                                    WHERE table_id = p_id AND entry IS NOT NULL AND added_in IS NULL)
     WHERE id = p_id;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._fail_export(p_id bigint, p_state text, p_message text, p_hint text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v coldfront.publish_table := (SELECT t FROM coldfront.publish_table AS t WHERE id = p_id);
BEGIN
    -- The message can quote a row.
    IF v.failure IS NULL THEN
        RAISE LOG 'coldfront: could not publish % at %', coldfront._published_name(v), v.url
            USING HINT = 'The view coldfront.published_tables has the reason.';
    END IF;
    UPDATE coldfront.publish_table
       SET (failure, failed_at) = (coldfront._refresh_failure(p_state, p_message, p_hint), now()) WHERE id = p_id;
END
$$;
