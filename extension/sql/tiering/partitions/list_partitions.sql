-- The list partitions, or branches, of a table that is tiered by partitions belong to its hot table, and lack their
-- cold rows. So does a range partition that was created below the cutoff, and a DEFAULT partition. These functions
-- refuse what would miss those rows. See extension/src/ddl/guard/list_partitions.rs.

-- Returns the condition on the list key that selects the rows of a branch, or NULL for any other relation.
CREATE OR REPLACE FUNCTION coldfront._branch_rows(p_branch regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._list_values(p_branch, attname)
      FROM pg_inherits JOIN pg_partitioned_table ON partrelid = inhparent AND partstrat = 'l'
      JOIN pg_attribute ON (attrelid, attnum) = (partrelid, partattrs[0])
     WHERE inhrelid = p_branch;
$$;

-- Returns the condition that selects the rows of a DEFAULT partition, which no present or recorded range covers.
-- Nothing tells them from the rows of an archived partition whose range is unknown, so it selects those too.
CREATE OR REPLACE FUNCTION coldfront._uncovered_rows(p_default regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH own AS (
        SELECT inhparent AS parent, archived_partitions, quote_ident(key_column) AS key,
               coldfront._branch_rows(inhparent) AS branch_rows
          FROM pg_inherits, pg_partition_root(p_default) AS t, coldfront._range_key(t),
               coldfront._entry_of(t) AS e JOIN coldfront.archive_watermark USING (schema_name, table_name)
         WHERE inhrelid = p_default),
    ranges AS (
        SELECT lower_bound, upper_bound FROM own, coldfront._archived_partitions(archived_partitions)
         WHERE branch IS NULL OR branch = coldfront._branch_values(parent)
        UNION
        SELECT lower_bound, upper_bound FROM own, coldfront._leaves(own.parent) WHERE NOT is_default),
    -- Only ranges that touch are merged, so an imperfect order of the bounds just makes the condition longer.
    marked AS (
        SELECT *, row_number() OVER w AS n, (lower_bound = lag(upper_bound) OVER w) IS NOT TRUE AS is_first
          FROM ranges WINDOW w AS (ORDER BY length(lower_bound) NULLS FIRST, lower_bound COLLATE "C")),
    merged AS (
        SELECT run, (array_agg(lower_bound ORDER BY n))[1] AS lo, (array_agg(upper_bound ORDER BY n DESC))[1] AS hi
          FROM (SELECT *, count(*) FILTER (WHERE is_first) OVER (ORDER BY n) AS run FROM marked) AS m GROUP BY run)
    SELECT coalesce(nullif(concat_ws(' AND ', branch_rows, (
               SELECT string_agg(format('(%s)', coalesce(nullif(concat_ws(
                          ' OR ', key || ' < ' || quote_literal(lo), key || ' >= ' || quote_literal(hi)), ''),
                          'false')), ' AND ' ORDER BY run)
                 FROM merged)), ''), 'true')
      FROM own;
$$;

-- Returns the condition that selects the rows of such a partition from its table, or NULL if it has no cold rows.
CREATE OR REPLACE FUNCTION coldfront._cold_branch_rows(p_branch regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_table regclass := pg_partition_root(p_branch);
    v_cold  regclass := coldfront._heap_part((coldfront._entry_of(v_table)).foreign_table);
    v_rows  text;
BEGIN
    IF v_cold IS NULL THEN
        RETURN NULL;
    END IF;
    v_rows := coldfront._branch_rows(p_branch);
    IF v_rows IS NULL AND EXISTS (SELECT FROM pg_partitioned_table WHERE partdefid = p_branch) THEN
        v_rows := coldfront._uncovered_rows(p_branch);
    ELSIF v_rows IS NULL THEN
        SELECT concat_ws(' AND ', quote_ident(key_column) || ' >= ' || quote_literal(l.lower_bound),
                         quote_ident(key_column) || ' < ' || quote_literal(own.upper_bound),
                         coldfront._branch_rows(l.branch))
          INTO v_rows
          FROM coldfront._late_partitions(v_table, ARRAY[p_branch::oid]) AS l, coldfront._range_key(v_table),
               pg_inherits, coldfront._leaves(inhparent) AS own
         WHERE inhrelid = p_branch AND own.leaf = p_branch;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        v_rows := coalesce(nullif(v_rows, ''), 'true');
    END IF;
    RETURN CASE WHEN coldfront._as_owner(v_table, format('SELECT FROM %s WHERE %s LIMIT 1', v_cold, v_rows)) > 0
                THEN v_rows END;
END
$$;

-- Says why a partition is taken to have cold rows.
CREATE OR REPLACE FUNCTION coldfront._describe_cold_branch(p_branch regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_branch IN (SELECT partdefid FROM pg_partitioned_table WHERE partstrat = 'r')
                THEN 'No present or recorded range covers them. If they are from archived partitions that were not '
                     'recorded, create a partition for their range.'
                ELSE 'They are in the cold partition of the table.' END;
$$;

-- Rejects the removal of a partition, or of its rows, while it has cold rows, which would stay.
CREATE OR REPLACE FUNCTION coldfront._refuse_leaving_rows(p_branch regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := pg_partition_root(p_branch);
    v_rows  text := coldfront._cold_branch_rows(p_branch);
BEGIN
    IF v_rows IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: partition % of % has cold rows, which this statement would leave in the table',
            p_branch, v_table
            USING ERRCODE = '55000', DETAIL = coldfront._describe_cold_branch(p_branch),
                  -- The rows of a DEFAULT partition are inferred from the records of the others.
                  HINT = format(CASE WHEN p_branch IN (SELECT partdefid FROM pg_partitioned_table WHERE partstrat = 'r')
                                     THEN 'Examine the rows of SELECT * FROM %s WHERE %s.'
                                     ELSE 'To delete all its rows, run DELETE FROM %s WHERE %s first.' END,
                                v_table, v_rows);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_cold_branch(p_branch regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ddl(t, format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', t)) FROM pg_partition_root(p_branch) AS t;
    SELECT coldfront._refuse_leaving_rows(p_branch);
$$;

-- Rejects a statement that names a partition with cold rows. Returns false if it has not looked for them: pg_partman
-- searches single partitions for the latest row, which is never a cold one, and an error would end its maintenance of
-- all tables.
CREATE OR REPLACE FUNCTION coldfront._refuse_reading_branch(p_branch regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_calls text;
    v_rows  text;
BEGIN
    -- The lines are for this function, its call, the statement, and the function that runs the statement.
    GET DIAGNOSTICS v_calls = PG_CONTEXT;
    IF split_part(v_calls, E'\n', 4) ~ '\mrun_maintenance[(]text,boolean,boolean[)]'
       AND EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_partman') THEN
        RETURN false;
    END IF;
    v_rows := coldfront._cold_branch_rows(p_branch);
    IF v_rows IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: partition % of % has cold rows, which this statement would miss',
            p_branch, pg_partition_root(p_branch)
            USING ERRCODE = '0A000', DETAIL = coldfront._describe_cold_branch(p_branch),
                  HINT = format('Name %s instead, with the condition %s. If a table is tiered by rows, its partitions '
                                'keep their cold rows.', pg_partition_root(p_branch), v_rows);
    END IF;
    RETURN true;
END
$$;

-- Rejects a dump that selects such a partition without the cold partition, or the cold partition without a branch.
-- pg_dump locks each table that it has selected, but that locks the table's partitions too. p_described has the
-- selected tables and their parents.
CREATE OR REPLACE FUNCTION coldfront._refuse_dumping_branches(p_user oid, p_described oid[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_locked oid[] := ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation');
    v        record;
BEGIN
    FOR v IN
        SELECT branch, pg_partition_root(branch) AS root, cold, cold = ANY (p_described) AS has_cold
          FROM coldfront.tiered_views AS e
          JOIN pg_namespace AS n ON n.nspname = e.schema_name
          JOIN pg_class AS h ON (h.relnamespace, h.relname) = (n.oid, e.hot_table)
          JOIN pg_partitioned_table ON partrelid = h.oid AND partstrat = 'l'
          JOIN pg_inherits ON inhparent = h.oid,
               LATERAL (SELECT inhrelid::regclass, coldfront._heap_part(e.foreign_table)) AS p (branch, cold)
         WHERE inhrelid = ANY (v_locked)
           AND CASE WHEN cold = ANY (p_described)
                    THEN inhrelid <> ALL (p_described) AND h.oid = ANY (v_locked)
                         AND has_table_privilege(p_user, h.oid, 'SELECT')
                    ELSE inhrelid = ANY (p_described) AND has_table_privilege(p_user, inhrelid, 'SELECT') END
        UNION ALL
        SELECT l.leaf, t, cold, false
          FROM coldfront.tiered_views AS e, coldfront._view_of(e) AS t, coldfront._heap_part(e.foreign_table) AS cold,
               coldfront._late_partitions(
                   CASE WHEN e.hot_table IS NOT NULL AND cold <> ALL (p_described) AND pg_partition_root(cold) = t
                             AND coldfront._relation_tree(t) && p_described THEN t END, p_described) AS l
         WHERE l.leaf = ANY (v_locked) AND has_table_privilege(p_user, l.leaf, 'SELECT')
    LOOP
        CONTINUE WHEN coldfront._cold_branch_rows(v.branch) IS NULL;
        RAISE EXCEPTION 'coldfront: partition % of % has cold rows, which this dump would %', v.branch, v.root,
            CASE WHEN v.has_cold THEN 'contain although it leaves that partition out' ELSE 'miss' END
            USING ERRCODE = '0A000',
                  DETAIL = format('The cold rows of all its partitions are in %s.', v.cold),
                  HINT = format('Pass --table-and-children=%s, or leave out all its partitions.', v.root);
    END LOOP;
END
$$;

-- Returns the regular expression with which a query of pg_dump compares a column, if any.
CREATE OR REPLACE FUNCTION coldfront._dump_pattern(p_query text, p_column text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT replace(replace(m[2], '''''', ''''), CASE m[1] WHEN 'E' THEN E'\\\\' ELSE E'\\' END, E'\\')
      FROM regexp_match(p_query, p_column || ' OPERATOR[(]pg_catalog[.]~[)] +(E?)''((?:[^'']|'''')*)''') AS m;
$$;

-- Returns what a query of pg_dump asks for: the patterns of the name and the schema, whether the table must be visible
-- in the search path, and whether its partitions are included.
CREATE OR REPLACE FUNCTION coldfront._dump_request(p_query text, OUT name text, OUT schema text, OUT needs_path boolean,
                                                   OUT has_children boolean)
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(coldfront._dump_pattern(p_query, 'c[.]relname'), ''),
           coalesce(coldfront._dump_pattern(p_query, 'n[.]nspname'), ''),
           p_query ~ 'pg_table_is_visible', p_query ~ '^WITH';
$$;

-- Returns the members of a table's tree that pg_dump finds with its query for a pattern. The cold partition has the
-- second name of _relations_for_patterns.
CREATE OR REPLACE FUNCTION coldfront._dump_matches(p_table regclass, p_cold regclass, p_query text, p_path name[])
    RETURNS SETOF oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE pattern AS MATERIALIZED (SELECT * FROM coldfront._dump_request(p_query)),
    matched AS (
        SELECT c.oid FROM pattern AS p, pg_class AS t, pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE t.oid = p_table AND c.oid = ANY (coldfront._relation_tree(p_table)) AND n.nspname ~ p.schema
           AND (c.relname ~ p.name OR (c.oid = p_cold AND (t.relname || '_cold') ~ p.name))
           AND (NOT p.needs_path
                OR c.oid = (SELECT o.oid FROM unnest(p_path) WITH ORDINALITY AS s (nspname, place)
                              JOIN pg_namespace AS m USING (nspname)
                              JOIN pg_class AS o ON (o.relnamespace, o.relname) = (m.oid, c.relname)
                             ORDER BY place LIMIT 1))
        UNION
        SELECT inhrelid FROM pattern, matched JOIN pg_inherits ON inhparent = matched.oid WHERE has_children)
    TABLE matched;
$$;

-- Rejects a dump that excludes the data of such a partition, but not that of the cold partition. The server sees the
-- query for each pattern, but not its option. A partition that is dumped needs as many patterns to select it as the
-- cold partition does, so a further one excludes its data.
CREATE OR REPLACE FUNCTION coldfront._refuse_excluded_data(p_described oid[], p_queries text[], p_paths text[])
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_excluded oid[];
    v_branch   regclass;
    v          record;
BEGIN
    FOR v IN SELECT t, cold FROM coldfront.tiered_views AS e, coldfront._view_of(e) AS t,
                                 coldfront._heap_part(e.foreign_table) AS cold
              WHERE p_queries <> '{}' AND e.hot_table IS NOT NULL AND cold = ANY (p_described)
                AND pg_partition_root(cold) = t LOOP
        v_excluded := ARRAY(
            WITH matched AS (SELECT m FROM unnest(p_queries, p_paths) AS p (query, path),
                                           coldfront._dump_matches(v.t, v.cold, query, path::name[]) AS m)
            SELECT m FROM matched WHERE m = ANY (p_described)
             GROUP BY m HAVING count(*) > (SELECT count(*) FROM matched WHERE m = v.cold));
        CONTINUE WHEN v_excluded = '{}';
        FOR v_branch IN
            -- The name of a branch's only partition does not stand for the archived ones.
            SELECT inhparent FROM pg_inherits
             WHERE inhparent = ANY (coldfront._relation_tree(v.t)) AND coldfront._branch_rows(inhparent) IS NOT NULL
             GROUP BY inhparent
            HAVING bool_and(inhrelid = ANY (v_excluded)) AND (count(*) > 1 OR inhparent = ANY (v_excluded))
            UNION ALL
            SELECT m FROM unnest(v_excluded) AS m
             WHERE NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = m) AND coldfront._branch_rows(m) IS NOT NULL
            UNION ALL
            SELECT leaf FROM coldfront._late_partitions(v.t, v_excluded)
        LOOP
            CONTINUE WHEN coldfront._cold_branch_rows(v_branch) IS NULL;
            RAISE EXCEPTION 'coldfront: partition % of % has cold rows, which this dump would contain although it '
                            'leaves the data of that partition out', v_branch, v.t
                USING ERRCODE = '0A000', DETAIL = format('The cold rows of all its partitions are in %s.', v.cold),
                      HINT = format('Also pass --exclude-table-data=%s, and export the other cold rows with COPY. To '
                                    'include the partition, match it with only one pattern.', v.cold);
        END LOOP;
    END LOOP;
END
$$;

-- Rejects a branch that the transaction has added to the tree of a relation, unless it is divided by time. No pass
-- could work on that table, so it would soon lack partitions, and the branch's old rows would go to the cold partition.
CREATE OR REPLACE FUNCTION coldfront._refuse_undivided_branch(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := pg_partition_root(p_relation);
    v       record;
BEGIN
    IF v_table IS NULL OR coldfront._kind(coldfront._entry_of(v_table)) IS DISTINCT FROM 'by_partitions' THEN
        RETURN;
    END IF;
    SELECT i.inhrelid::regclass AS branch, a.attname INTO v
      FROM pg_inherits AS tier
      JOIN pg_partitioned_table AS hot ON hot.partrelid = tier.inhrelid AND hot.partstrat = 'l'
      JOIN pg_inherits AS i ON i.inhparent = hot.partrelid AND age(i.xmin) <= 0
      JOIN pg_partitioned_table AS whole ON whole.partrelid = v_table
      JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (whole.partrelid, whole.partattrs[0])
     WHERE tier.inhparent = v_table
       AND NOT EXISTS (SELECT FROM pg_partitioned_table
                         JOIN pg_attribute ON (attrelid, attnum) = (partrelid, partattrs[0])
                        WHERE (partrelid, partstrat, partnatts, attname) = (i.inhrelid, 'r', 1, a.attname));
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: list partition % of % must be partitioned by range on column %',
            v.branch, v_table, quote_ident(v.attname)
            USING ERRCODE = '0A000', DETAIL = 'The table is tiered by partitions.',
                  HINT = format('Create it with PARTITION BY RANGE (%I).', v.attname);
    END IF;
END
$$;
