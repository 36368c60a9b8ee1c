-- Finds the relation that a published name means now, and decides whether it may be published.

-- See Action in common/core/src/publishing/mod.rs.
CREATE OR REPLACE FUNCTION coldfront._ask_location(p_url text, p_action jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_ask_location_wrapper';

-- The worker gives way to a session that waits for this lock.
CREATE OR REPLACE FUNCTION coldfront._lock_location(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_location:' || p_url));
$$;

-- The worker serves all locations of its database, so it does not wait for one of them.
CREATE OR REPLACE FUNCTION coldfront._try_lock_location(p_url text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._try_exclusive_lock(coldfront._database_key('coldfront_location:' || p_url));
$$;

-- Locks a location for a procedure that commits next. Nobody else can refresh, close or end the location meanwhile, so
-- the rest of the transaction waits only briefly for a table or a type that a migration has locked.
CREATE OR REPLACE FUNCTION coldfront._lock_location_briefly(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_location(p_url);
    SET LOCAL lock_timeout = '5s';
END
$$;

-- Whether the other tables of a location wait for this one, so that readers get all of them as of one moment. Nobody
-- has chosen the neighbors of a table that the default offload policy has added, and any role may have created it.
CREATE OR REPLACE FUNCTION coldfront._is_awaited(p coldfront.publish_table) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.metadata IS NOT NULL AND p.missing_since IS NULL AND (p.owner IS NOT NULL OR p.failure IS NULL);
$$;

-- A byte that some engine or store might not take literally becomes "~" and two digits.
CREATE OR REPLACE FUNCTION coldfront._path_segment(p_name text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(CASE WHEN letter COLLATE "C" ~ '[A-Za-z0-9_-]' THEN letter
                           ELSE regexp_replace(upper(encode(convert_to(letter, 'UTF8'), 'hex')), '..', '~\&', 'g') END,
                      '' ORDER BY place)
      FROM string_to_table(p_name, NULL) WITH ORDINALITY AS l (letter, place);
$$;

CREATE OR REPLACE FUNCTION coldfront._published_directory(p coldfront.publish_table) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._path_segment(p.schema_name) || '/' || coldfront._path_segment(p.table_name);
$$;

CREATE OR REPLACE FUNCTION coldfront._published_name(p coldfront.publish_table) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT format('%I.%I', p.schema_name, p.table_name);
$$;

-- Returns the location of one table, which is what its readers are given.
CREATE OR REPLACE FUNCTION coldfront._published_url(p coldfront.publish_table) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(root, url) || '/' || coldfront._published_directory(p)
      FROM coldfront.publish_location WHERE url = p.url;
$$;

CREATE OR REPLACE FUNCTION coldfront._metadata_name(p coldfront.publish_table) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._published_directory(p) || '/metadata/v' || (p.metadata ->> 'current-snapshot-id')
           || '.metadata.json';
$$;

CREATE OR REPLACE FUNCTION coldfront._published_relation(p coldfront.publish_table) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE n.nspname = p.schema_name AND c.relname = p.table_name AND c.relkind IN ('r', 'p', 'm');
$$;

-- The policies of a parent are meant for the rows of its children, and those of a source for its rollups.
CREATE OR REPLACE FUNCTION coldfront._has_row_security(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE origin (relation) AS (
        SELECT p_table::oid
        UNION
        SELECT next.relation
          FROM origin AS o,
               LATERAL (SELECT inhparent FROM pg_inherits WHERE inhrelid = o.relation
                        UNION ALL
                        SELECT source FROM coldfront.rollup_view
                         WHERE o.relation IN (rollup, stored_table)) AS next (relation))
    SELECT EXISTS (SELECT FROM origin JOIN pg_class ON oid = relation WHERE relrowsecurity);
$$;

-- Whether a table has stored rows of a rollup that its owner may not read. No consent of that owner counts for them.
CREATE OR REPLACE FUNCTION coldfront._has_hidden_rollup(p pg_class) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.rollup_view
                    WHERE stored_table::oid = ANY (coldfront._relation_tree(p.oid))
                       OR stored_table IN (SELECT coldfront._with_ancestors(p.oid)))
           AND coldfront._hides_rows_from(p.relowner, p.oid);
$$;

-- Whether a table with cold rows has been dropped, and cannot be restored any more.
CREATE OR REPLACE FUNCTION coldfront._was_purged(p coldfront.publish_table) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.state -> 'leaves' @> '[{"is_real": true}]'
           AND NOT EXISTS (SELECT FROM pg_class WHERE oid = ANY (p.relations))
           AND NOT EXISTS (SELECT FROM coldfront.kept_table
                            WHERE (schema_name, table_name) = (p.schema_name, p.table_name) AND purged_at IS NULL
                              AND dropped_at >= p.refreshed_at);
$$;

-- Says why readers must not have a table, or returns NULL. A tool that rebuilds a table leaves its name unused for a
-- while, so a missing one keeps its last snapshot for a day, unless its files have been purged.
CREATE OR REPLACE FUNCTION coldfront._why_withdrawn(p coldfront.publish_table) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.is_ended THEN 'it has been unpublished'
                WHEN c.oid IS NULL
                    THEN CASE WHEN p.missing_since < now() - interval '1 day' OR p.metadata IS NULL
                                   OR coldfront._was_purged(p)
                              THEN 'no table has this name' END
                WHEN c.relowner <> p.owner THEN 'it has another owner than when it was published'
                WHEN NOT p.ignores_policies AND coldfront._has_row_security(c.oid) THEN 'it has row security'
                WHEN p.had_policies THEN 'it has had row security'
                WHEN coldfront._has_hidden_rollup(c) THEN 'it stores a rollup that its owner may not read' END
      FROM (SELECT) AS one LEFT JOIN pg_class AS c ON c.oid = coldfront._published_relation(p);
$$;

-- Takes all objects from a table, so that readers get an error instead of old rows. The next export begins anew.
CREATE OR REPLACE FUNCTION coldfront._withdraw_table(p_id bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_object SET (is_removed, removed_at, row_ids, entry) = (true, '-infinity', NULL, NULL)
     WHERE table_id = p_id AND removed_at IS DISTINCT FROM '-infinity';
    -- The definition stays, so that a choice still follows a renamed column.
    UPDATE coldfront.publish_table
       SET (metadata, refreshed_at, remaining_rows, adjusted_rows, purge_request, ends_history)
           = (NULL, NULL, 0, 0, NULL, false),
           state = state || '{"leaves": [], "merges": []}'
     WHERE id = p_id
       AND (metadata IS NOT NULL OR state -> 'leaves' <> '[]' OR purge_request IS NOT NULL OR ends_history);
$$;

CREATE OR REPLACE FUNCTION coldfront._follow_names(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.publish_table AS t
       SET missing_since = CASE WHEN missing_since IS NULL THEN now() END,
           -- Nobody has asked for this name, and the default policy will add any table that succeeds it.
           is_ended = is_ended OR (owner IS NULL AND missing_since IS NULL
                                   AND EXISTS (SELECT FROM coldfront.publish_location
                                                WHERE url = p_url AND default_every IS NOT NULL))
     WHERE url = p_url AND (missing_since IS NULL) = (coldfront._published_relation(t) IS NULL);
    UPDATE coldfront.publish_table AS t SET had_policies = true
     WHERE url = p_url AND NOT (had_policies OR ignores_policies)
       AND coldfront._has_row_security(coldfront._published_relation(t));
    SELECT coldfront._withdraw_table(id) FROM coldfront.publish_table AS t
     WHERE url = p_url AND coldfront._why_withdrawn(t) IS NOT NULL;
$$;

-- Describes an error for the state of a table or a location.
CREATE OR REPLACE FUNCTION coldfront._refresh_failure(p_state text, p_message text, p_hint text) RETURNS jsonb
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('state', p_state, 'message', regexp_replace(p_message, '^coldfront: ', ''),
                              'hint', nullif(p_hint, ''));
$$;
