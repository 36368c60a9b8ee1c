-- The sort order of cold tiers. Writers follow the order of the Iceberg table. The lifecycle has it too, because the
-- cold tier of a partitioned table or of a partition is created later.

-- A list or a struct has no order in Iceberg.
CREATE OR REPLACE FUNCTION coldfront._is_sortable(p_table regclass, p_column name) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT jsonb_typeof(coldfront._iceberg_type(declared)) <> 'object'
              FROM coldfront._stored_columns(p_table) WHERE name = p_column);
EXCEPTION WHEN feature_not_supported THEN
    RETURN false;
END
$$;

-- Checks a list such as 'tenant, "Time" DESC', and returns its keys as the lifecycle stores them.
CREATE OR REPLACE FUNCTION coldfront._sort_keys(p_table regclass, p_list text) RETURNS text[]
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_form CONSTANT text := '\s*((?:"[^"]*")+|[^\s",.()]+)((?:\s+(?:asc|desc))?(?:\s+nulls\s+(?:first|last))?)\s*';
    v_key  record;
    v_keys text[] := '{}';
BEGIN
    IF p_list !~* format('^(\s*|%1$s(,%1$s)*)$', v_form) THEN
        RAISE EXCEPTION 'coldfront: invalid sort order "%" for %', p_list, p_table
            USING ERRCODE = '22023', HINT = 'List keys of the form column [ASC | DESC] [NULLS FIRST | LAST].';
    END IF;
    FOR v_key IN SELECT name, lower(m[2] COLLATE "C") AS options, coldfront._is_sortable(p_table, name) AS is_sortable
                   FROM regexp_matches(p_list, v_form, 'gi') AS m, CAST((parse_ident(m[1]))[1] AS name) AS name LOOP
        IF v_key.is_sortable IS NULL THEN
            RAISE EXCEPTION 'coldfront: column "%" of % does not exist', v_key.name, p_table
                USING ERRCODE = '42703', HINT = 'Write the names in sort_by as in ORDER BY, without virtual columns.';
        ELSIF NOT v_key.is_sortable THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has no order in Iceberg', v_key.name, p_table
                USING ERRCODE = '0A000', HINT = 'Sort by columns that are neither arrays nor composite values.';
        END IF;
        v_keys := v_keys || (coldfront._engine_ident(v_key.name) || v_key.options);
    END LOOP;
    RETURN v_keys;
END
$$;

-- Gives a cold tier the keys of its lifecycle, without those whose columns have gone since.
CREATE OR REPLACE FUNCTION coldfront._sort_cold_tier(p_table regclass, p_ref text, p_keys text[]) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_action(p_ref, 'sort_all_by', to_jsonb(coldfront._layout_terms(
               to_jsonb(p_keys), array_agg(name::text), true)))
      FROM coldfront._columns(p_table)
     WHERE CASE WHEN coldfront._layout_terms(to_jsonb(p_keys), ARRAY[name::text], true) <> '{}'
                THEN coldfront._is_sortable(p_table, name) END;
$$;

-- Changes the order of the existing cold tiers of a table. The compactor applies it to the files that they have.
CREATE OR REPLACE FUNCTION coldfront._change_sort_order(p_table regclass, p_keys text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE %s IN ACCESS SHARE MODE', p_table));
    PERFORM coldfront._require_lake_owner(e.iceberg_table), coldfront._sort_cold_tier(p_table, e.iceberg_table, p_keys)
       FROM coldfront._leaf_tables(p_table) AS t, coldfront._entry_of(t) AS e
      WHERE e.iceberg_table IS NOT NULL;
END
$$;

-- Keeps the lifecycle of a real table, or of its ancestor, in step with renamed and dropped columns.
CREATE OR REPLACE FUNCTION coldfront._follow_sort_columns(p_table regclass, p_renames jsonb, p_dropped text[])
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.partition_config
       SET sort_by = ARRAY(
               SELECT coalesce(coldfront._engine_ident(r.value) || substring(term FROM '[^"]*$'), term)
                 FROM unnest(coldfront._layout_terms(to_jsonb(sort_by), p_dropped, false))
                      WITH ORDINALITY AS k (term, n)
                 LEFT JOIN jsonb_each_text(p_renames) AS r
                   ON coldfront._engine_ident(r.key) = substring(term FROM '".*"')
                ORDER BY n)
     WHERE coldfront._layout_terms(to_jsonb(sort_by), p_dropped || ARRAY(SELECT jsonb_object_keys(p_renames)), true)
           <> '{}'
       AND to_regclass(format('%I.%I', schema_name, table_name))
           IN (SELECT p_table UNION ALL SELECT pg_partition_ancestors(p_table));
$$;

-- Proposes the first column of an index, if each of its many values has many rows, and then the time column. An index
-- that continues with the time column shows best how the table is read.
CREATE OR REPLACE FUNCTION coldfront._propose_sort_order(p_table regclass, p_time name) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat_ws(', ', quote_ident(a.attname), quote_ident(nullif(p_time, 'xmin')))
      FROM coldfront._leaf_tables(p_table) AS t
      JOIN pg_index AS i ON indrelid = t AND indisvalid AND indpred IS NULL
      JOIN pg_class AS c ON c.oid = t
      JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN pg_opclass AS o ON o.oid = indclass[0]
      JOIN pg_am AS m ON m.oid = opcmethod AND amname IN ('btree', 'hash')
      JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (c.oid, indkey[0]) AND a.attname <> p_time
      JOIN pg_type AS y ON y.oid = a.atttypid AND typcategory NOT IN ('B', 'D')
      LEFT JOIN pg_attribute AS b ON (b.attrelid, b.attnum) = (c.oid, indkey[1])
      LEFT JOIN pg_stats AS s ON (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, a.attname)
     GROUP BY a.attname
    HAVING coalesce(bool_or(n_distinct >= 8 OR (n_distinct < 0 AND n_distinct > -0.5)), NOT bool_and(indisunique))
       AND coldfront._is_sortable(p_table, a.attname)
     ORDER BY bool_or(b.attname = p_time) IS TRUE DESC, sum(pg_stat_get_numscans(indexrelid)) DESC, count(*) DESC,
              min(a.attnum)
     LIMIT 1;
$$;

-- Returns that proposal if the indexes leave no doubt about it. The order slows down conditions on the time alone, so
-- an index must begin with exactly its two columns, and none with the time column. Without statistics, the first
-- column might have too few or too many values.
CREATE OR REPLACE FUNCTION coldfront._choose_sort_order(p_table regclass, p_time name) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT proposal
      FROM coldfront._propose_sort_order(p_table, p_time) AS proposal, coldfront._leaf_tables(p_table) AS t
      JOIN pg_index ON indrelid = t AND indisvalid
      JOIN pg_class AS c ON c.oid = t
      JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (c.oid, indkey[0])
      LEFT JOIN pg_attribute AS b ON (b.attrelid, b.attnum) = (c.oid, indkey[1]) AND indnkeyatts > 1
      LEFT JOIN pg_stats AS s ON (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, a.attname)
     GROUP BY proposal
    HAVING bool_or(quote_ident(s.attname) || ', ' || quote_ident(b.attname) = proposal AND indpred IS NULL)
       AND NOT bool_or(a.attname = p_time);
$$;
