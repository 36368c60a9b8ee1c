-- The names of archived partitions. The archiver drops a partition once its rows are cold, so a statement that removes
-- it by its name would not reach them, and neither would a pattern of pg_dump. These functions refuse both. See
-- extension/src/ddl/drops/archived_names.rs.

CREATE OR REPLACE FUNCTION coldfront._archived_partitions(p_list jsonb)
    RETURNS TABLE (schema name, name name, lower_bound text, upper_bound text, branch text)
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM jsonb_to_recordset(p_list)
                  AS p (schema name, name name, lower_bound text, upper_bound text, branch text);
$$;

-- Identifies a list partition by its values, which stay the same when it is renamed.
CREATE OR REPLACE FUNCTION coldfront._branch_values(p_branch oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = postgres SET extra_float_digits = 3 SET bytea_output = hex AS $$
    SELECT pg_get_expr(relpartbound, 0) FROM pg_class WHERE oid = p_branch;
$$;

-- Records the partitions that a cutover is about to detach. A name that is used again stands for its last partition,
-- and its former range is kept without a name.
CREATE OR REPLACE FUNCTION coldfront._note_archived_names(p_schema name, p_table name, p_leaves oid[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH new AS (
        SELECT n.nspname, c.relname, l.lower_bound, l.upper_bound,
               CASE WHEN l.parent <> root THEN coldfront._branch_values(l.parent) END AS branch
          FROM coldfront._hot_table(p_schema, p_table) AS root, coldfront._leaves(root) AS l
          JOIN pg_class AS c ON c.oid = l.leaf
          JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE c.oid = ANY (p_leaves))
    UPDATE coldfront.archive_watermark
       SET archived_partitions = (
               SELECT jsonb_strip_nulls(jsonb_agg(p))
                 FROM (SELECT * FROM coldfront._archived_partitions(archived_partitions)
                        WHERE (schema, name) NOT IN (SELECT nspname, relname FROM new)
                           OR name IS NULL
                       UNION ALL
                       SELECT o.schema, NULL, o.lower_bound, o.upper_bound, o.branch
                         FROM coldfront._archived_partitions(archived_partitions) AS o
                         JOIN new AS n ON (n.nspname, n.relname) = (o.schema, o.name)
                        WHERE (n.lower_bound, n.upper_bound, n.branch)
                              IS DISTINCT FROM (o.lower_bound, o.upper_bound, o.branch)
                       UNION ALL TABLE new) AS p)
     WHERE (schema_name, table_name) = (p_schema, p_table);
$$;

-- Keeps the records of a tiered table with their branches while a label of an enum is renamed. Before that, their
-- values are replaced by the OID of the branch, and afterward the OID by the new values.
CREATE OR REPLACE FUNCTION coldfront._follow_renamed_label(p_cold regclass, p_is_renamed boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.archive_watermark AS w
       SET archived_partitions = (
               SELECT jsonb_strip_nulls(jsonb_agg(to_jsonb(p) || jsonb_build_object('branch', coalesce(new, branch))))
                 FROM coldfront._archived_partitions(archived_partitions) AS p
                 LEFT JOIN (SELECT CASE WHEN p_is_renamed THEN inhrelid::text ELSE listed END,
                                   CASE WHEN p_is_renamed THEN listed ELSE inhrelid::text END
                              FROM pg_inherits, coldfront._branch_values(inhrelid) AS listed
                             WHERE inhparent = coldfront._hot_table(w.schema_name, w.table_name))
                           AS b (old, new) ON old = branch)
      FROM coldfront._entry_of(p_cold) AS e
     WHERE (w.schema_name, w.table_name) = (e.schema_name, e.table_name) AND archived_partitions @? '$[*].branch';
$$;

-- Whether the recorded values of a branch of p_list include one that its enum no longer has under that name. Release
-- 0.6.0 did not follow such a change.
CREATE OR REPLACE FUNCTION coldfront._has_renamed_value(p_list oid, p_values text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_partitioned_table JOIN pg_attribute ON (attrelid, attnum) = (partrelid, partattrs[0])
          JOIN pg_type AS t ON t.oid = coldfront._base_type(format_type(atttypid, NULL))::regtype AND t.typtype = 'e',
               regexp_matches(p_values, '''((?:[^'']|'''')*)''', 'g') AS m
         WHERE partrelid = p_list
           AND replace(m[1], '''''', '''') NOT IN (SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid));
$$;

-- Forgets the partitions that a restore has brought back. p_parts has the new table and the former name of each.
CREATE OR REPLACE FUNCTION coldfront._forget_restored_names(p_schema name, p_table name, p_parts jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.archive_watermark
       SET archived_partitions = (
               SELECT jsonb_strip_nulls(jsonb_agg(p)) FROM coldfront._archived_partitions(archived_partitions) AS p
                WHERE p.name IS NULL OR (p.schema, p.name) NOT IN (
                          SELECT r.schema, r.name
                            FROM jsonb_to_recordset(p_parts) AS r (id oid, schema name, name name)
                            JOIN pg_class AS c ON (c.oid, c.relname) = (r.id, r.name)))
     WHERE (schema_name, table_name) = (p_schema, p_table);
$$;

-- Forgets the partitions that end at or below a key, once the table has no such rows.
CREATE OR REPLACE FUNCTION coldfront._forget_archived_names(p_schema name, p_table name, p_below text, p_type text)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.archive_watermark
       SET archived_partitions = (SELECT jsonb_strip_nulls(jsonb_agg(p))
                                    FROM coldfront._archived_partitions(archived_partitions) AS p
                                   WHERE coldfront._is_below(p_below, upper_bound, p_type))
     WHERE (schema_name, table_name) = (p_schema, p_table)
       AND EXISTS (SELECT FROM coldfront._archived_partitions(archived_partitions)
                    WHERE NOT coldfront._is_below(p_below, upper_bound, p_type));
$$;

-- Returns those of some range partitions of a tiered table that begin below the cutoff, with that part of their range.
-- branch is their list partition, if the table has that level. A DEFAULT partition counts as one without a beginning.
CREATE OR REPLACE FUNCTION coldfront._late_partitions(p_table regclass, p_leaves oid[])
    RETURNS TABLE (leaf regclass, branch regclass, lower_bound text, upper_bound text)
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_cutoff text := coldfront._cutoff_of(v_entry.schema_name, v_entry.table_name);
    v_type   text := (coldfront._range_key(p_table)).key_type;
BEGIN
    RETURN QUERY
        SELECT l.leaf, nullif(l.parent, v_hot)::regclass, l.lower_bound,
               CASE WHEN coldfront._is_below(l.upper_bound, v_cutoff, v_type) THEN l.upper_bound ELSE v_cutoff END
          FROM coldfront._leaves(v_hot) AS l
         WHERE CASE WHEN l.leaf = ANY (p_leaves)
                    THEN coldfront._is_below(coalesce(l.lower_bound, coldfront._key_min(v_type)), v_cutoff, v_type) END;
END
$$;

-- Returns the archived partition that had a name in one of some schemas, and its table. A schema that has been renamed
-- since is taken for that of the table. A partition that was created below the cutoff counts too, because the rows of
-- its range go to the cold partition.
CREATE OR REPLACE FUNCTION coldfront._partition_of_archived_name(p_name name, p_schemas oid[])
    RETURNS TABLE (relation regclass, schema name, lower_bound text, upper_bound text, branch text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid::regclass, coalesce(own.nspname, n.nspname), p.lower_bound, p.upper_bound, p.branch
      FROM coldfront.archive_watermark AS w
      JOIN pg_namespace AS n ON n.nspname = w.schema_name
      JOIN pg_class AS c ON (c.relnamespace, c.relname, c.relkind) = (n.oid, w.table_name, 'p')
     CROSS JOIN LATERAL (
               SELECT schema, name, lower_bound, upper_bound, branch, false AS is_present
                 FROM coldfront._archived_partitions(jsonb_path_query_array(
                          w.archived_partitions, '$[*] ? (@.name == $name)', jsonb_build_object('name', p_name)))
               UNION ALL
               SELECT s.nspname, p_name, l.lower_bound, l.upper_bound, coldfront._branch_values(l.branch), true
                 FROM pg_class AS named JOIN pg_namespace AS s ON s.oid = named.relnamespace,
                      coldfront._late_partitions(CASE WHEN pg_partition_root(named.oid) = c.oid THEN c.oid END,
                                                 ARRAY[named.oid]) AS l
                WHERE named.relname = p_name AND named.relnamespace = ANY (p_schemas) AND named.relispartition) AS p
      LEFT JOIN pg_namespace AS own ON own.nspname = p.schema
     WHERE coalesce(own.oid, n.oid) = ANY (p_schemas)
     ORDER BY array_position(p_schemas, coalesce(own.oid, n.oid)), p.is_present DESC, w.updated_at DESC
     LIMIT 1;
$$;

-- Returns the table of which a name was a partition. If a table has partitions whose names are unknown, a name also
-- counts if it differs from those of the hot ones only in its digits, and sorts before them.
CREATE OR REPLACE FUNCTION coldfront._table_of_archived_name(p_name name, p_schemas oid[]) RETURNS regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(
        (SELECT relation FROM coldfront._partition_of_archived_name(p_name, p_schemas)),
        (SELECT t.oid
           FROM coldfront.archive_watermark AS w
           JOIN pg_namespace AS n ON n.nspname = w.schema_name
           JOIN pg_class AS t ON (t.relnamespace, t.relname, t.relkind) = (n.oid, w.table_name, 'p')
          CROSS JOIN unnest(coldfront._relation_tree(t.oid)) AS member
           JOIN pg_class AS c ON c.oid = member
          WHERE NOT w.has_all_names AND c.relnamespace = ANY (p_schemas) AND c.relkind = 'r'
            AND translate(c.relname, '123456789', '000000000') = translate(p_name, '123456789', '000000000')
          GROUP BY t.oid HAVING bool_and(p_name < c.relname)
          LIMIT 1));
END
$$;

-- Returns the condition that selects the rows of an archived partition. It is NULL if its list partition is gone, which
-- can be removed only after its cold rows.
CREATE OR REPLACE FUNCTION coldfront._archived_rows(p_hot regclass, p_lower text, p_upper text, p_branch text)
    RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
    SELECT concat_ws(' AND ', quote_ident(key_column) || ' >= ' || quote_literal(p_lower),
                     format('%I < %L', key_column, p_upper),
                     CASE WHEN inhrelid IS NOT NULL THEN coldfront._list_values(inhrelid, list_column) END)
      FROM coldfront._range_key(p_hot)
      LEFT JOIN pg_inherits ON inhparent = p_hot AND coldfront._branch_values(inhrelid) = p_branch
     WHERE p_branch IS NULL OR inhrelid IS NOT NULL;
$$;

-- Raises an error if a statement that removes a partition would leave rows that were archived under its name.
-- p_existing is the relation that has the name now, if any.
CREATE OR REPLACE FUNCTION coldfront._refuse_archived_name(p_table regclass, p_name name, p_schemas oid[],
                                                           p_existing oid, p_is_drop boolean, p_is_owner boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_hot    regclass;
    v_key    record;
    v_former record;
    v_rows   text;
BEGIN
    SELECT * INTO v_former FROM coldfront._partition_of_archived_name(p_name, p_schemas) WHERE relation = p_table;
    IF NOT FOUND THEN
        IF p_existing IS NULL AND p_is_drop AND p_is_owner THEN
            RAISE WARNING 'coldfront: % may be an archived partition of %, and no rows are removed',
                quote_ident(p_name), p_table
                USING DETAIL = 'The names of some archived partitions of this table were not recorded.',
                      HINT = format('Delete the rows from %s, or give it a retention period.', p_table);
        END IF;
        RETURN;
    ELSIF p_existing IS NOT NULL AND pg_partition_root(p_existing) IS DISTINCT FROM p_table THEN
        -- Any other table has merely been given the name. If the archiver has failed to drop the original, it asks for
        -- this very statement.
        IF NOT EXISTS (SELECT FROM coldfront.archive_attempt
                        WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name)
                          AND p_existing = ANY (leaves)) THEN
            RETURN;
        ELSIF EXISTS (SELECT FROM coldfront.archive_failure
                       WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name)) THEN
            RAISE WARNING 'coldfront: the archived rows of % stay in %', p_existing::regclass, p_table;
            RETURN;
        END IF;
    END IF;
    IF NOT p_is_owner AND p_existing IS NULL THEN
        RAISE EXCEPTION 'coldfront: must be owner of table % to remove its archived partition %',
            p_table, quote_ident(p_name) USING ERRCODE = '42501';
    END IF;
    v_hot := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_key := coldfront._range_key(v_hot);
    IF EXISTS (SELECT FROM coldfront._leaves(v_hot) WHERE leaf = p_existing AND is_default) THEN
        PERFORM coldfront._refuse_leaving_rows(p_existing);
        RETURN;
    -- A new partition may have the name for a later range. One for the same range never gets the archived rows.
    ELSIF EXISTS (SELECT FROM coldfront._leaves(v_hot)
                   WHERE leaf = p_existing
                     AND NOT coldfront._is_below(lower_bound, v_former.upper_bound, v_key.key_type)) THEN
        RETURN;
    END IF;
    v_rows := coldfront._archived_rows(v_hot, v_former.lower_bound, v_former.upper_bound, v_former.branch);
    IF v_rows IS NULL THEN
        IF coldfront._has_renamed_value(v_hot, v_former.branch) THEN
            RAISE WARNING 'coldfront: % is an archived partition of %, and its rows are not removed',
                quote_ident(p_name), p_table
                USING DETAIL = 'Its list partition is unknown, because a value of an enum has been renamed.',
                      HINT = format('Delete the rows from %s, or give it a retention period.', p_table);
        END IF;
        RETURN;
    END IF;
    -- The rows may also have been restored to partitions with other names. Those of p_existing leave with it.
    IF coldfront._as_owner(p_table, format('SELECT FROM %s WHERE %s %s LIMIT 1', p_table, v_rows,
                                           'AND tableoid <> ' || p_existing)) > 0 THEN
        RAISE EXCEPTION 'coldfront: partition %.% has been archived, and this statement would leave its rows in %',
            quote_ident(v_former.schema), quote_ident(p_name), p_table
            USING ERRCODE = '55000',
                  HINT = format('To delete them, run DELETE FROM %s WHERE %s. To have old rows deleted regularly, '
                                'pass a retention_period to coldfront.tier_table().', p_table, v_rows);
    END IF;
END
$$;

-- Lists the archived partitions whose rows have returned under other names, because the records end with the tiering.
CREATE OR REPLACE FUNCTION coldfront._warn_of_lost_names(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_hot   regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_names text;
BEGIN
    SELECT string_agg(former, ', ' ORDER BY former) INTO v_names
      FROM coldfront.archive_watermark, coldfront._archived_partitions(archived_partitions) AS a,
           concat(quote_ident(a.schema), '.', quote_ident(a.name)) AS former
     WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name)
       AND CASE WHEN (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name) AND a.name IS NOT NULL
                THEN coldfront._as_owner(v_hot, format(
                         'SELECT FROM %s WHERE %s AND tableoid <> %s LIMIT 1', v_hot,
                         coalesce(coldfront._archived_rows(v_hot, lower_bound, upper_bound, branch),
                                  coldfront._has_renamed_value(v_hot, branch)::text),
                         coalesce((SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
                                    WHERE (nspname, relname) = (a.schema, a.name)), 0))) > 0 END;
    IF v_names IS NOT NULL THEN
        RAISE WARNING 'coldfront: rows of archived partitions of % are in partitions with other names',
            coldfront._view_of(p_entry)
            USING DETAIL = format('These names no longer stand for their rows: %s.', v_names),
                  HINT = 'DROP TABLE IF EXISTS with such a name keeps the rows. Rename the new partitions, or delete '
                         'the rows from the table.';
    END IF;
EXCEPTION WHEN feature_not_supported THEN
    -- It must stay possible to end the tiering of a table with a list partition that is not divided by time.
    NULL;
END
$$;

-- Rejects a dump whose patterns select or exclude an archived partition, but not the cold partition that has its rows.
-- As in _refuse_excluded_data, the options are unknown, and only the numbers of matching patterns can be compared. A
-- wildcard does not count if the dump has no part of the table, because it may be one that excludes.
CREATE OR REPLACE FUNCTION coldfront._refuse_archived_patterns(p_user oid, p_described oid[], p_queries text[],
                                                               p_paths text[])
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows text;
    v      record;
BEGIN
    FOR v IN
        WITH tiered AS MATERIALIZED (
            SELECT t, cold, coldfront._hot_table(schema_name, table_name) AS hot, archived_partitions
              FROM coldfront.tiered_views AS e JOIN coldfront.archive_watermark USING (schema_name, table_name),
                   coldfront._view_of(e) AS t, coldfront._heap_part(e.foreign_table) AS cold
             WHERE p_queries <> '{}' AND archived_partitions IS NOT NULL AND pg_partition_root(cold) = t
               AND has_any_column_privilege(p_user, t, 'SELECT')),
        pattern AS MATERIALIZED (
            SELECT t, path::name[], r.*,
                   cold IN (SELECT coldfront._dump_matches(t, cold, query, path::name[])) AS has_cold
              FROM tiered, unnest(p_queries, p_paths) AS p (query, path), coldfront._dump_request(query) AS r)
        SELECT t, cold, hot, a.*
          FROM tiered, coldfront._archived_partitions(archived_partitions) AS a
         WHERE (SELECT count(*) FILTER (WHERE is_matched) > count(*) FILTER (WHERE has_cold)
                       AND (tiered.t = ANY (p_described) OR bool_or(is_matched AND p.name = '^(' || a.name || ')$'))
                  FROM pattern AS p,
                       coalesce(has_children AND has_cold
                                OR a.name ~ p.name AND a.schema ~ p.schema AND (NOT needs_path OR a.schema = ANY (path))
                       ) AS is_matched
                 WHERE p.t = tiered.t)
           -- A name that is in use again stands for its new table.
           AND NOT EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                            WHERE (n.nspname, c.relname) = (a.schema, a.name))
    LOOP
        v_rows := coldfront._archived_rows(v.hot, v.lower_bound, v.upper_bound, v.branch);
        CONTINUE WHEN v_rows IS NULL;
        CONTINUE WHEN coldfront._as_owner(v.t, format('SELECT FROM %s WHERE %s LIMIT 1', v.cold, v_rows)) = 0;
        RAISE EXCEPTION 'coldfront: partition %.% of % has been archived, so a pattern of this dump cannot select or '
                        'exclude its rows', quote_ident(v.schema), quote_ident(v.name), v.t
            USING ERRCODE = '0A000', DETAIL = format('The cold rows of all its partitions are in %s.', v.cold),
                  HINT = format('Pass the same option for %s too, or export the rows with COPY (SELECT * FROM %s '
                                'WHERE ...). Its rows are those with %s.', v.cold, v.t, v_rows);
    END LOOP;
END
$$;
