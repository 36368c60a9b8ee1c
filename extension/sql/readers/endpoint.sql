-- What the clients of coldfront-endpoint see of the embedded catalog and of the published tables. See
-- docs/guides/publishing.md.
--
-- The program logs in as its client, and calls the three functions that are SECURITY DEFINER. They need that to read
-- the catalog and to ask the engine. They are safe because they change nothing, check the privileges of the session's
-- role before they touch a table, and read rows only as the table's owner.

CREATE OR REPLACE FUNCTION coldfront._is_endpoint_session() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_is_endpoint_session_wrapper';

CREATE OR REPLACE FUNCTION coldfront._may_time_travel(p_role oid, p_relation oid) RETURNS boolean
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_may_time_travel_wrapper';

-- Returns the client's role, or raises an error unless src/hooks/authentication.rs has seen it prove its password.
CREATE OR REPLACE FUNCTION coldfront._endpoint_role() RETURNS oid
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._is_endpoint_session() OR coldfront._is_restricted() THEN
        RAISE EXCEPTION 'coldfront: this session has not logged in as a client of coldfront-endpoint'
            USING ERRCODE = '28000', HINT = 'The endpoint must connect to the server directly, without a pooler.';
    END IF;
    RETURN (SELECT oid FROM pg_roles WHERE rolname = session_user);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._endpoint_has_catalog() RETURNS boolean
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._endpoint_role();
    RETURN coldfront._lake_is_embedded() OR EXISTS (SELECT FROM coldfront.publish_location);
END
$$;

-- Whether a role may read all that a table's files hold. Privileges on columns never suffice, because the files also
-- have dropped columns.
CREATE OR REPLACE FUNCTION coldfront._may_read_whole(p_role oid, p_table regclass) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_relation pg_class := (SELECT c FROM pg_class AS c WHERE oid = p_table);
    v_source   regclass;
    v_reader   oid := p_role;
BEGIN
    -- Each partition that is tiered by rows has its own Iceberg table, and is usually read through its parent.
    IF NOT has_schema_privilege(p_role, v_relation.relnamespace, 'USAGE')
       OR NOT EXISTS (SELECT FROM pg_class
                       WHERE oid = ANY (v_relation.oid || ARRAY(SELECT pg_partition_ancestors(v_relation.oid)::oid))
                         AND has_schema_privilege(p_role, relnamespace, 'USAGE')
                         AND has_table_privilege(p_role, oid, 'SELECT')) THEN
        RETURN false;
    END IF;
    -- A view reads its table with the privileges of its owner, unless it has the option security_invoker.
    IF v_relation.relkind = 'v' THEN
        SELECT coalesce(real_table, foreign_table) INTO v_source FROM coldfront._table(coldfront._entry_of(p_table));
        IF (SELECT option_value::boolean FROM pg_options_to_table(v_relation.reloptions)
             WHERE option_name = 'security_invoker') IS NOT TRUE THEN
            v_reader := v_relation.relowner;
        END IF;
        IF has_table_privilege(v_reader, v_source, 'SELECT') IS NOT TRUE THEN
            RETURN false;
        END IF;
    END IF;
    -- The policies of a parent are meant for the rows of its children too.
    RETURN NOT EXISTS (
        WITH RECURSIVE family (member) AS (
            VALUES (v_relation.oid), (v_source::oid)
            UNION
            SELECT inhparent FROM pg_inherits JOIN family ON inhrelid = member)
        SELECT FROM family
         WHERE coldfront._hides_rows_from(p_role, member)
            OR coldfront._hides_rows_from(v_reader, member));
END
$$;

-- Whether the lake stores a column in a form that other engines would compute wrongly with: money as an integer, a
-- large numeric as text, or an array with a trailer.
CREATE OR REPLACE FUNCTION coldfront._has_misleading_type(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE used (type, modifier) AS (
        SELECT atttypid, atttypmod FROM pg_attribute WHERE attrelid = p_table AND attnum > 0
        UNION
        SELECT coalesce(a.atttypid, t.typbasetype), coalesce(a.atttypmod, t.typtypmod)
          FROM used JOIN pg_type AS t ON t.oid = type
          LEFT JOIN pg_attribute AS a ON a.attrelid = t.typrelid AND a.attnum > 0)
    SELECT EXISTS (SELECT FROM used JOIN pg_type AS t ON t.oid = type
                    WHERE type = 'money'::regtype OR t.typcategory = 'A' AND type <> 'real[]'::regtype AND typtype = 'b'
                       OR type = 'numeric'::regtype AND ((modifier - 4) >> 16 NOT BETWEEN 1 AND 38
                                                        OR (modifier - 4) & 2047 > (modifier - 4) >> 16));
$$;

-- Returns the names under which tables are served, and for each either its publication or its registry entry. Only a
-- whole table with faithful values has its own name. The lake's form of any other gets the suffix "_cold", unless that
-- name is taken.
CREATE OR REPLACE FUNCTION coldfront._served_tables(p_schema text, p_table text)
    RETURNS TABLE (schema_name text, table_name text, relation regclass, published_id bigint, iceberg_table text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT ON (schema_name, table_name) schema_name, table_name, relation, id, iceberg_table
      FROM (SELECT t.schema_name::text, t.table_name::text, coldfront._published_relation(t), t.id, NULL, 0
              FROM coldfront.publish_table AS t JOIN coldfront.publish_location AS l USING (url)
             WHERE (t.schema_name, t.table_name) = (coalesce(p_schema, t.schema_name), coalesce(p_table, t.table_name))
               AND t.metadata IS NOT NULL AND coldfront._why_withdrawn(t) IS NULL
               -- An inherited snapshot has the original's rows, which a staging copy may have masked or deleted.
               AND NOT l.is_displaced AND (pg_is_in_recovery() OR coldfront._is_own_location(l))
            UNION ALL
            SELECT v.schema_name, v.table_name || suffix, coldfront._view_of(v), NULL, v.iceberg_table, length(suffix)
              FROM coldfront.tiered_views AS v,
                   concat(CASE WHEN coldfront._kind(v) = 'read_only' THEN NULL
                               WHEN coldfront._kind(v) IN ('by_rows', 'by_partitions')
                                    OR coldfront._has_misleading_type(coldfront._view_of(v)) THEN '_cold' END) AS suffix
             WHERE v.schema_name = coalesce(p_schema, v.schema_name) AND coldfront._lake_is_embedded()
               AND (p_table IS NULL OR p_table IN (v.table_name::text, v.table_name || '_cold'))
               AND (suffix = ''
                    OR NOT EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                                    WHERE n.nspname = v.schema_name AND c.relname = v.table_name || suffix)))
           AS t (schema_name, table_name, relation, id, iceberg_table, distance)
     WHERE relation IS NOT NULL AND table_name = coalesce(p_table, table_name)
     ORDER BY schema_name, table_name, distance, id NULLS LAST;
$$;

-- Lists the tables that the client may read. An argument that is NULL matches all.
CREATE OR REPLACE FUNCTION coldfront._endpoint_tables(p_schema text, p_table text)
    RETURNS TABLE (schema_name text, table_name text)
    LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_role oid := coldfront._endpoint_role();
BEGIN
    RETURN QUERY SELECT t.schema_name, t.table_name FROM coldfront._served_tables(p_schema, p_table) AS t
                  WHERE coldfront._may_read_whole(v_role, t.relation);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._with_keys_matching(p_object jsonb, p_pattern text) RETURNS jsonb
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(key, value), '{}')
      FROM jsonb_each(nullif(p_object, 'null')) WHERE key ~ ('^(' || p_pattern || ')$');
$$;

-- Properties can hold anything, including the keys of a store, so only those that are known to be harmless are shown.
CREATE OR REPLACE FUNCTION coldfront._shown_properties(p_properties jsonb) RETURNS jsonb
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    -- Before version 1.10, the vectorized reader of Iceberg for Spark cannot decode delta encoding.
    SELECT CASE WHEN p_properties ->> 'coldfront.parquet.delta-encoding' = 'false' THEN '{}'::jsonb
                ELSE '{"read.parquet.vectorization.enabled": "false"}' END
           || coldfront._with_keys_matching(p_properties,
                  'comment|schema\.name-mapping\.default|write\.format\.default|write\.(delete|update|merge)\.mode'
                  '|read\.split\.(target-size|metadata-target-size|planning-lookback|open-file-cost)'
                  '|read\.(parquet|orc)\.vectorization\.(enabled|batch-size)');
$$;

-- Reduces a table's metadata to what a reader needs. p_snapshots is 'all', 'current' or 'none'.
CREATE OR REPLACE FUNCTION coldfront._shown_metadata(p_metadata jsonb, p_snapshots text) RETURNS jsonb
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_current jsonb := CASE WHEN p_snapshots <> 'none' THEN p_metadata -> 'current-snapshot-id' END;
    v_shown   jsonb := coldfront._with_keys_matching(p_metadata,
        'format-version|table-uuid|location|last-(sequence-number|updated-ms|column-id|partition-id)|next-row-id'
        '|schemas?|current-schema-id|partition-specs?|default-spec-id|sort-orders|default-sort-order-id');
    v_counts  text := 'operation|(total|added|deleted|removed)-'
                      '(records|data-files|delete-files|files-size|position-deletes|equality-deletes)';
    v_list    text;
BEGIN
    FOREACH v_list IN ARRAY '{snapshots, snapshot-log, statistics, partition-statistics}'::text[] LOOP
        SELECT jsonb_set(v_shown, ARRAY[v_list], coalesce(jsonb_agg(
                   jsonb_set(item, '{summary}', coldfront._with_keys_matching(item -> 'summary', v_counts), false)
                   ORDER BY place), '[]'))
          INTO v_shown
          FROM jsonb_array_elements(nullif(p_metadata -> v_list, 'null')) WITH ORDINALITY AS i (item, place)
         WHERE p_snapshots = 'all' OR item -> 'snapshot-id' = v_current;
    END LOOP;
    -- DuckDB fails unless some snapshot is older than its transaction, so a lone snapshot would fail every query that a
    -- commit overtakes. It is therefore dated back by the longest time of a request. Other clients look up a time in
    -- the snapshot log, which is left empty so that they cannot be misled.
    IF p_snapshots = 'current' AND v_shown -> 'snapshots' <> '[]' THEN
        v_shown['snapshots'][0]['timestamp-ms'] := to_jsonb(v_shown['snapshots'][0]['timestamp-ms']::bigint - 30000);
        v_shown['snapshot-log'] := '[]';
    END IF;
    RETURN v_shown || jsonb_strip_nulls(jsonb_build_object(
        'current-snapshot-id', v_current,
        'properties', coldfront._shown_properties(p_metadata -> 'properties'),
        'refs', (SELECT jsonb_object_agg(key, value) FROM jsonb_each(nullif(p_metadata -> 'refs', 'null'))
                  WHERE p_snapshots = 'all' OR value -> 'snapshot-id' = v_current)));
END
$$;

-- Rows at or above the cutoff are copies of hot rows, which may since have been changed or deleted. PostgreSQL's scans
-- leave them out, but Iceberg's metadata cannot tell another engine to do so.
CREATE OR REPLACE FUNCTION coldfront._refuse_rows_beyond_cutoff(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_table regclass := coldfront._view_of(p_entry);
    v_rows  text;
BEGIN
    IF coldfront._kind(p_entry) = 'by_rows' THEN
        v_rows := coldfront._hidden_rows(v_table);
    ELSE
        SELECT format('FROM %s WHERE %I OPERATOR(pg_catalog.>=) %L',
                      coldfront._cold_name(p_entry.foreign_table), key_column, bound)
          INTO v_rows FROM coldfront._cold_range(p_entry);
    END IF;
    IF coldfront._as_owner(v_table, format('SELECT true %s LIMIT 1', v_rows)) > 0 THEN
        RAISE EXCEPTION 'coldfront: other engines cannot read % while Iceberg has rows beyond its cutoff', v_table
            USING ERRCODE = '55000',
                  HINT = 'Try again when the archiver has finished a pass. Rows that another program has written '
                         'there must be deleted with that program.';
    END IF;
END
$$;

-- Returns a table's metadata file and what other engines may see of it, or raises an error if they would read wrong
-- rows. The caller has locked the table.
CREATE OR REPLACE FUNCTION coldfront._state_for_readers(p_entry coldfront.tiered_views, p_shows_history boolean,
                                                        OUT location text, OUT metadata jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table     regclass := coldfront._view_of(p_entry);
    v_is_tiered boolean := coldfront._kind(p_entry) IN ('by_rows', 'by_partitions');
BEGIN
    -- The checks read the newest state, so they are repeated if a commit has replaced the one that is to be returned.
    LOOP
        location := coldfront._metadata_location(p_entry.iceberg_table);
        EXIT WHEN location IS NULL OR NOT (v_is_tiered OR coldfront._may_have_pending_defaults(p_entry));
        PERFORM coldfront._refuse_pending_defaults(p_entry, NULL);
        PERFORM coldfront._refuse_rows_beyond_cutoff(p_entry) WHERE v_is_tiered;
        EXIT WHEN location = coldfront._metadata_location(p_entry.iceberg_table);
    END LOOP;
    IF location IS NOT NULL THEN
        metadata := coldfront._upkeep(jsonb_build_object('task', 'read_metadata', 'metadata', location));
    END IF;
    IF metadata IS NULL OR metadata ->> 'table-uuid' <> p_entry.table_uuid THEN
        RAISE EXCEPTION 'coldfront: the embedded catalog does not have the Iceberg table of %', v_table
            USING ERRCODE = '55000', HINT = 'An administrator can find the cause with coldfront.check().';
    END IF;
    metadata := coldfront._shown_metadata(metadata,
        CASE WHEN coldfront._hides_lake(v_table) THEN 'none'
             -- Older snapshots have deleted rows. Those of a tiered table are not states that it has ever had.
             WHEN v_is_tiered OR NOT p_shows_history THEN 'current'
             ELSE 'all' END);
END
$$;

-- Whether a table has stub files, or is about to get them. Other engines cannot follow those. The files may be on their
-- way back, or the table may have been restored after a drop, without its policy.
CREATE OR REPLACE FUNCTION coldfront._is_offloaded(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM coldfront._offload_policy(coldfront._view_of(p_entry))
                              WHERE bucket IS NOT NULL AND NOT (coldfront._table(p_entry)).is_adopted) THEN true
                WHEN NOT EXISTS (SELECT FROM coldfront.offload_bucket) OR NOT coldfront._can_list() THEN false
                ELSE (coldfront._placement(p_entry, NULL)).offloaded > 0 END;
$$;

-- Tells a client that may read a table in PostgreSQL why it is not served under its name.
CREATE OR REPLACE FUNCTION coldfront._refuse_partial_table(p_role oid, p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v coldfront.tiered_views := (SELECT e FROM coldfront.tiered_views AS e
                                  WHERE schema_name = p_schema AND table_name = p_table);
BEGIN
    IF coldfront._lake_is_embedded() AND coldfront._may_read_whole(p_role, coldfront._view_of(v)) THEN
        RAISE EXCEPTION 'coldfront: other engines cannot read % whole, because this server has not published it',
            coldfront._view_of(v)
            USING ERRCODE = '42809',
                  HINT = format('Call coldfront.publish() for it. The table %s_cold has only its cold rows, in the '
                                'types of the lake.', p_table);
    END IF;
END
$$;

-- Returns the LoadTableResult of Iceberg's REST specification, or NULL unless the client may read such a table.
CREATE OR REPLACE FUNCTION coldfront._endpoint_load(p_schema text, p_table text) RETURNS jsonb
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_role   oid := coldfront._endpoint_role();
    v        record;
    v_entry  coldfront.tiered_views;
    v_locked regclass;
BEGIN
    -- Only a reader may wait for the lock, which keeps the tiers in place. The wait can change what the name means.
    LOOP
        SELECT * INTO v FROM coldfront._served_tables(p_schema, p_table);
        IF NOT FOUND THEN
            PERFORM coldfront._refuse_partial_table(v_role, p_schema, p_table);
            RETURN NULL;
        ELSIF NOT coldfront._may_read_whole(v_role, v.relation) THEN
            RETURN NULL;
        ELSIF v.published_id IS NOT NULL THEN
            RETURN (SELECT jsonb_build_object('metadata-location', l.root || '/' || coldfront._metadata_name(t),
                                              'config', '{}'::jsonb, 'metadata', t.metadata)
                      FROM coldfront.publish_table AS t JOIN coldfront.publish_location AS l USING (url)
                     WHERE t.id = v.published_id AND t.metadata IS NOT NULL);
        END IF;
        EXIT WHEN v_locked = v.relation;
        v_locked := v.relation;
        PERFORM coldfront._share_relation(v_locked);
    END LOOP;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = v.iceberg_table;
    IF coldfront._is_offloaded(v_entry) THEN
        RAISE EXCEPTION 'coldfront: other engines cannot read the files of %, because it is offloaded', v.relation
            USING ERRCODE = '55000',
                  HINT = 'They can read it under its own name once this server has published it; see '
                         'coldfront.publish().';
    END IF;
    RETURN (SELECT jsonb_build_object('metadata-location', location, 'config', '{}'::jsonb, 'metadata', metadata)
              FROM coldfront._state_for_readers(v_entry, coldfront._may_time_travel(v_role, v.relation)));
END
$$;
