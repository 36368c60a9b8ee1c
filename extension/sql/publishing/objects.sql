-- Keeps the objects of a location as the state says: finds those that are missing, damaged or unknown, points readers
-- to the last refresh, and removes what no reader needs.

-- A query that has begun on a snapshot has this long to finish after the next one.
CREATE OR REPLACE FUNCTION coldfront._published_retention() RETURNS interval
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp RETURN interval '1 hour';

CREATE OR REPLACE FUNCTION coldfront._survey_location(p_url text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ask_location(p_url, jsonb_build_object(
               'action', 'survey', 'directories', ARRAY(SELECT coldfront._published_directory(t)
                                                          FROM coldfront.publish_table AS t WHERE url = p_url)));
$$;

-- Compares the objects that a survey has found in the directory of a table with its state. With p_has_leftovers, those
-- that it does not know come from a step that has just failed, and no reader has them.
CREATE OR REPLACE FUNCTION coldfront._compare_objects(p coldfront.publish_table, p_objects jsonb,
                                                      p_has_leftovers boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET enable_nestloop = off AS $$
DECLARE
    v_names   text[] := ARRAY(SELECT name FROM jsonb_to_recordset(p_objects) AS o (name text));
    -- Only such objects are ever removed. Release 0.6.0 has left the last of these.
    v_own     text := '^[^/]+/[^/]+/(published-files/[^/]+|metadata/v\d+\.metadata\.json|metadata/version-hint\.text'
                      '|publisher\.json)$';
    v_version bigint;
    v_is_hurt boolean;
BEGIN
    IF NOT p.has_directory THEN
        IF EXISTS (SELECT FROM unnest(v_names) AS name WHERE name ~ '/metadata/[^/]+\.metadata\.json$')
           AND NOT EXISTS (SELECT FROM unnest(v_names) AS name WHERE name ~ '/(published-files/|publisher\.json$)') THEN
            PERFORM coldfront._fail_export(p.id, '55000',
                                           format('another Iceberg table is at %s', coldfront._published_url(p)),
                                           'Remove its objects, or choose another location.');
            RETURN;
        END IF;
        UPDATE coldfront.publish_table SET (has_directory, failure, failed_at) = (true, NULL, NULL) WHERE id = p.id;
    END IF;
    WITH listed AS MATERIALIZED (
             SELECT * FROM jsonb_to_recordset(p_objects) AS o (name text COLLATE "C", bytes bigint, tag text)),
         compared AS MATERIALIZED (
             SELECT name, o.kind, o.is_removed, l.bytes, l.tag, o.tag IS NULL AS is_new,
                    o.bytes IS NOT NULL AND (o.bytes IS DISTINCT FROM l.bytes OR o.tag <> l.tag) IS TRUE AS differs
               FROM (SELECT name, kind, is_removed, bytes, tag FROM coldfront.publish_object WHERE table_id = p.id) AS o
               FULL JOIN listed AS l USING (name)),
         -- These have been removed by expire-bucket. Any other is forgotten only after its deletion, because a listing
         -- of MinIO can omit it.
         gone AS (
             DELETE FROM coldfront.publish_object
              WHERE table_id = p.id
                AND (SELECT removal_error FROM coldfront.publish_location WHERE url = p.url) IS NOT NULL
                AND name = ANY (ARRAY(SELECT name FROM compared WHERE is_removed AND bytes IS NULL))),
         -- A step that has failed leaves such objects, and so does an earlier publisher, whose readers may still run.
         strays AS (
             INSERT INTO coldfront.publish_object (table_id, name, kind, bytes, is_removed, removed_at)
             SELECT p.id, name, 'stray', bytes, true, CASE WHEN p_has_leftovers THEN '-infinity'::timestamptz END
               FROM compared WHERE kind IS NULL AND name ~ v_own),
         changed AS (
             UPDATE coldfront.publish_object AS o
                SET tag = CASE WHEN NOT c.differs THEN c.tag END, is_damaged = c.differs AND o.kind <> 'pointer',
                    bytes = CASE WHEN NOT (c.differs AND o.kind = 'pointer') THEN o.bytes END
               FROM compared AS c
              WHERE (o.table_id, o.name) = (p.id, c.name) AND NOT c.is_removed AND NOT o.is_damaged
                AND o.bytes IS NOT NULL AND (c.differs OR c.is_new))
    SELECT bool_or(differs AND NOT is_removed),
           max((regexp_match(name, '/metadata/v?(\d{1,9})(-[^/]*)?(\.gz)?\.metadata\.json$'))[1]::bigint)
               FILTER (WHERE kind IS NULL OR kind = 'stray')
      INTO v_is_hurt, v_version FROM compared;
    -- Some engines take the metadata file with the highest number, whoever has written it.
    UPDATE coldfront.publish_location SET refresh = v_version WHERE url = p.url AND refresh < v_version;
    UPDATE coldfront.publish_table SET is_changed = true
     WHERE id = p.id AND NOT is_changed AND (v_is_hurt OR v_version >= (metadata ->> 'current-snapshot-id')::bigint);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._compare_location(p_url text, p_survey jsonb, p_failed bigint[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._compare_objects(t, coalesce(found.objects, '[]'), t.id = ANY (p_failed))
      FROM coldfront.publish_table AS t
      LEFT JOIN (SELECT split_part(o ->> 'name', '/', 1) || '/' || split_part(o ->> 'name', '/', 2), jsonb_agg(o)
                   FROM jsonb_array_elements(p_survey -> 'objects') AS o GROUP BY 1) AS found (directory, objects)
        ON found.directory = coldfront._published_directory(t)
     WHERE t.url = p_url;
    SELECT coldfront._follow_names(p_url);
$$;

-- Writes the pointers that are missing. The state has been committed, so no reader sees a refresh that a crash could
-- undo. publication.json comes last: each table then has the refresh that it names.
CREATE OR REPLACE FUNCTION coldfront._point_readers(p coldfront.publish_location) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_hint boolean;
    v_objects jsonb;
BEGIN
    FOREACH v_is_hint IN ARRAY '{false, true}'::boolean[] LOOP
        WITH written AS (
            UPDATE coldfront.publish_object AS o SET bytes = octet_length(c.content)
              FROM coldfront.publish_table AS t,
                   LATERAL (SELECT CASE WHEN v_is_hint THEN t.metadata ->> 'current-snapshot-id'
                                        ELSE t.metadata::text END) AS c (content)
             WHERE t.url = p.url AND o.table_id = t.id AND o.bytes IS NULL AND NOT o.is_removed
               AND (o.name LIKE '%.text') = v_is_hint
            RETURNING o.name, c.content)
        SELECT jsonb_agg(jsonb_build_array(name, content)) INTO v_objects FROM written;
        PERFORM coldfront._ask_location(p.url, jsonb_build_object('action', 'put', 'objects', v_objects))
          WHERE v_objects IS NOT NULL;
    END LOOP;
    IF NOT p.is_pointed AND p.index IS NOT NULL THEN
        PERFORM coldfront._ask_location(p.url, jsonb_build_object(
            'action', 'put', 'objects', jsonb_build_array(jsonb_build_array('publication.json', p.index::text))));
        UPDATE coldfront.publish_location
           SET (is_pointed, found_token, pointed_by) = (true, index ->> 'token', coldfront._owner_id())
         WHERE url = p.url;
    END IF;
    -- After an outage or a crash, readers have used these objects until now.
    UPDATE coldfront.publish_object SET removed_at = now()
     WHERE table_id IN (SELECT id FROM coldfront.publish_table WHERE url = p.url)
       AND removed_at > p.pointed_at AND removed_at < now() - interval '1 minute';
    -- A claim that has come during this attempt is for the next one.
    UPDATE coldfront.publish_location SET (pointed_at, is_claimed) = (now(), is_claimed AND taken < requested)
     WHERE url = p.url;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._expired_objects(p_url text) RETURNS SETOF coldfront.publish_object
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT o.* FROM coldfront.publish_location AS l JOIN coldfront.publish_table AS t USING (url)
      JOIN coldfront.publish_object AS o ON o.table_id = t.id
     WHERE url = p_url AND (o.removed_at <= least(now() - coldfront._published_retention(), l.pointed_at)
                            -- A time in the future comes from a clock that has been corrected since.
                            OR o.removed_at > now() + interval '1 hour');
$$;

CREATE OR REPLACE FUNCTION coldfront._remove_expired_objects(p coldfront.publish_location) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names text[];
    v_hints text[];
BEGIN
    -- The hints are those of withdrawn tables that still lead to a snapshot.
    SELECT coalesce(array_agg(name), '{}'),
           coalesce(array_agg(name) FILTER (WHERE name LIKE '%/version-hint.text' AND bytes IS DISTINCT FROM 0), '{}')
      INTO v_names, v_hints FROM coldfront._expired_objects(p.url);
    -- A key that cannot delete would otherwise be refused for each object in each refresh.
    IF v_names <> '{}' AND v_hints = '{}' AND p.taken = p.answered
       AND now() - p.removal_at BETWEEN '0' AND '1 hour' THEN
        RETURN;
    ELSIF v_names <> '{}' THEN
        PERFORM coldfront._ask_location(p.url, jsonb_build_object('action', 'remove', 'names', v_names));
        DELETE FROM coldfront.publish_object
         WHERE table_id IN (SELECT id FROM coldfront.publish_table WHERE url = p.url) AND name = ANY (v_names);
    END IF;
    UPDATE coldfront.publish_location SET (removal_error, removal_at) = (NULL, NULL)
     WHERE url = p.url AND removal_error IS NOT NULL;
EXCEPTION WHEN io_error OR insufficient_privilege OR invalid_authorization_specification THEN
    UPDATE coldfront.publish_location SET (removal_error, removal_at) = (SQLERRM, now()) WHERE url = p.url;
    -- The readers of a withdrawn table must not go on with its last snapshot.
    PERFORM coldfront._ask_location(p.url, jsonb_build_object('action', 'put', 'objects', hints))
       FROM (SELECT jsonb_agg(jsonb_build_array(name, '0')) FROM unnest(v_hints) AS name) AS h (hints)
      WHERE hints IS NOT NULL;
    UPDATE coldfront.publish_object SET bytes = 0
     WHERE table_id IN (SELECT id FROM coldfront.publish_table WHERE url = p.url) AND name = ANY (v_hints);
END
$$;

-- Removes the last objects of a location. If the key cannot, it is enough that publication.json names no publisher.
CREATE OR REPLACE FUNCTION coldfront._vacate_location(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_marks jsonb;
BEGIN
    PERFORM coldfront._lock_marks();
    v_marks := coldfront._ask_location(p_url, '{"action": "survey", "directories": ["runs"]}') -> 'objects';
    PERFORM coldfront._ask_location(p_url, jsonb_build_object(
        'action', 'remove', 'names', ARRAY(SELECT name FROM jsonb_to_recordset(v_marks) AS o (name text)
                                            WHERE name ~ '^runs/[0-9a-f-]{36}\.json$') || 'publication.json'::text));
EXCEPTION WHEN io_error OR insufficient_privilege OR invalid_authorization_specification THEN
    PERFORM coldfront._ask_location(p_url, '{"action": "put", "objects": [["publication.json", "{}"]]}');
END
$$;

CREATE OR REPLACE FUNCTION coldfront._sweep_location(p coldfront.publish_location) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A table that keeps failing would otherwise leave more files in each attempt.
    v_failed bigint[] := ARRAY(SELECT id FROM coldfront.publish_table
                                WHERE url = p.url AND has_directory AND (p.has_failed OR failed_at >= p.began_at));
BEGIN
    -- The tags of new objects are taken before anyone can replace those, and the leftovers of this attempt are found.
    IF v_failed <> '{}'
       OR EXISTS (SELECT FROM coldfront.publish_table AS t LEFT JOIN coldfront.publish_object AS o ON o.table_id = t.id
                   WHERE t.url = p.url
                     AND (t.is_ended OR o.tag IS NULL AND NOT o.is_removed AND NOT o.is_damaged)) THEN
        PERFORM coldfront._compare_location(p.url, coldfront._survey_location(p.url), v_failed);
    END IF;
    PERFORM coldfront._remove_expired_objects(p);
    DELETE FROM coldfront.publish_table AS t
     WHERE url = p.url AND is_ended AND NOT EXISTS (SELECT FROM coldfront.publish_object WHERE table_id = t.id);
    IF p.is_ended AND NOT EXISTS (SELECT FROM coldfront.publish_table WHERE url = p.url) THEN
        PERFORM coldfront._vacate_location(p.url);
        DELETE FROM coldfront.publish_location WHERE url = p.url;
    END IF;
END
$$;

-- Returns the objects that expire-bucket is to remove from a bucket, or with NULL from all, because the server's key
-- cannot. This and the next function run as their owner to use the state.
CREATE OR REPLACE FUNCTION coldfront._undeletable_objects(p_bucket text) RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.url || '/' || o.name
      FROM coldfront.publish_location AS l, coldfront._expired_objects(l.url) AS o
     WHERE l.removal_error IS NOT NULL AND NOT l.is_displaced AND coldfront._is_own_location(l)
       AND (SELECT coldfront._why_maybe_copy() IS NULL)
       -- This name is used again if the table returns.
       AND (o.name NOT LIKE '%/version-hint.text'
            OR (SELECT coldfront._why_withdrawn(t) FROM coldfront.publish_table AS t WHERE id = o.table_id) IS NOT NULL)
       AND EXISTS (SELECT FROM coldfront.offload_bucket AS b
                    WHERE starts_with(l.url, b.url || '/') AND b.url = coalesce(p_bucket, b.url));
$$;

CREATE OR REPLACE FUNCTION coldfront._retry_removals() RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lock_location(url) FROM coldfront.publish_location WHERE removal_error IS NOT NULL ORDER BY url;
    UPDATE coldfront.publish_location SET requested = requested + 1 WHERE removal_error IS NOT NULL;
    SELECT coldfront._wake_publisher();
$$;
