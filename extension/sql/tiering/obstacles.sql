-- The obstacles to tiering a table. They are listed rather than raised, so that a dry run can name all of them.

-- Returns the error of a check, if it rejects its arguments.
CREATE OR REPLACE FUNCTION coldfront._obstacle_of(p_check text) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_detail text;
    v_hint   text;
BEGIN
    EXECUTE p_check;
EXCEPTION WHEN feature_not_supported OR data_exception OR syntax_error_or_access_rule_violation
               OR object_not_in_prerequisite_state THEN
    GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL, v_hint = PG_EXCEPTION_HINT;
    RETURN QUERY
        SELECT SQLSTATE, concat_ws('. ', regexp_replace(SQLERRM, '^coldfront: ', ''), nullif(v_detail, '')), v_hint;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._column_obstacles(p_table regclass, p_name text) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
BEGIN
    FOR v_column IN SELECT name::text, type FROM coldfront._columns(p_table) ORDER BY "position" LOOP
        RETURN QUERY SELECT *
                       FROM coldfront._obstacle_of(format('SELECT coldfront._column_types(ARRAY[%L], ARRAY[%L])',
                                                          v_column.name, v_column.type));
        CONTINUE WHEN FOUND;
        RETURN QUERY SELECT '0A000',
                            format('column %I of %s has type %s, which the lake cannot preserve',
                                   v_column.name, p_name, v_column.type), NULL
                       FROM coldfront._column_types(ARRAY[v_column.name], ARRAY[v_column.type])
                      WHERE declared <> v_column.type;
    END LOOP;
END
$$;

-- Lists the features of a partitioned table that the lake lacks, or that would silently apply to some of its rows only.
CREATE OR REPLACE FUNCTION coldfront._tier_obstacles(p_schema text, p_table text, p_root regclass)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_schema, p_table);
    v_key   name := (coldfront._range_key(p_root)).key_column;
    -- The hot table is the whole tree while a restored table is still a view.
    v_table regclass := pg_partition_root(p_root);
    v_tree  oid[] := ARRAY(SELECT relid::oid FROM pg_partition_tree(v_table));
    v_cold  regclass := coldfront._heap_part((coldfront._entry_of(v_table)).foreign_table);
BEGIN
    RETURN QUERY SELECT * FROM coldfront._column_obstacles(p_root, v_name);
    RETURN QUERY
        SELECT '0A000', format('unique index %s does not include partition column %I', i.indexrelid::regclass, v_key),
               'Add the partition column to the index. '
               'Without it, uniqueness cannot be enforced across hot and cold rows.'
          FROM pg_index AS i
         WHERE i.indrelid = ANY (v_tree) AND (i.indisunique OR i.indisexclusion)
           AND NOT EXISTS (SELECT FROM pg_attribute AS a
                            WHERE a.attrelid = i.indrelid AND a.attname = v_key AND a.attnum = ANY (i.indkey::int2[]));
    RETURN QUERY SELECT '0A000',
                        format('DEFAULT partition %s accepts rows whose column %I is NULL, which belong to no tier',
                               l.leaf, v_key),
                        format('Run ALTER TABLE %s ALTER %I SET NOT NULL.', v_name, v_key)
                   FROM coldfront._leaves(p_root) AS l, coldfront._columns(p_root) AS c
                  WHERE l.is_default AND c.name = v_key AND NOT c.not_null;
    RETURN QUERY SELECT * FROM coldfront._own_foreign_keys(array_remove(v_tree, v_table::oid), v_name);
    -- Once the table is tiered, these stop archiving only when their partition is due. See _check_archivable.
    IF NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE (schema_name, table_name) = (p_schema, p_table)) THEN
        RETURN QUERY SELECT * FROM coldfront._own_rules(v_tree, v_name);
        RETURN QUERY SELECT * FROM coldfront._own_lifecycles(v_tree, v_name);
        RETURN QUERY SELECT * FROM coldfront._publication_obstacles(v_table);
    END IF;
    RETURN QUERY
        SELECT '0A000',
               format('constraint %I exists only on %s, but would be assumed to hold for archived rows', name, v_cold),
               format('Drop it, or define it for %s.', v_name)
          FROM (SELECT conname FROM pg_constraint WHERE conrelid = v_cold AND coninhcount = 0 AND contype <> 't'
                UNION ALL
                SELECT relname
                  FROM pg_index JOIN pg_class ON oid = indexrelid
                 WHERE indrelid = v_cold AND indisunique AND NOT relispartition
                UNION ALL
                SELECT c.name
                  FROM coldfront._columns(v_cold) AS c
                  JOIN coldfront._columns(p_root) AS h USING (name)
                 WHERE c.not_null AND NOT h.not_null) AS c (name);
    RETURN QUERY
        SELECT DISTINCT ON (conname)
               '0A000',
               format('constraint %I of %s is NOT VALID, but would be assumed to hold for archived rows',
                      conname, conrelid::regclass),
               format('Run ALTER TABLE %s VALIDATE CONSTRAINT %I, or drop the constraint.', conrelid::regclass, conname)
          FROM pg_constraint AS c
         WHERE contype IN ('c', 'n', 'f') AND conrelid = ANY (v_tree) AND NOT convalidated
           -- PostgreSQL 18 also has NOT ENFORCED constraints, which are never validated.
           AND coalesce(to_jsonb(c) ->> 'conenforced', 'true') = 'true'
         ORDER BY conname, conparentid, coninhcount;
    RETURN QUERY
        SELECT '0A000', format('forced row security of partition %s would hide rows from the archiver', oid::regclass),
               format('Run ALTER TABLE %s NO FORCE ROW LEVEL SECURITY.', oid::regclass)
          FROM pg_class
         WHERE oid = ANY (v_tree) AND oid <> v_table AND relrowsecurity AND relforcerowsecurity;
    RETURN QUERY SELECT * FROM coldfront._own_triggers(
        array_remove(array_remove(v_tree, v_table::oid), v_cold::oid), v_name);
    RETURN QUERY SELECT '0A000',
                        format('subscription %I writes to %s and would be unable to modify archived rows',
                               s.subname, r.srrelid::regclass),
                        format('Replicate into %s, for example with publish_via_partition_root.', v_name)
                   FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid
                  WHERE r.srrelid = ANY (v_tree) AND r.srrelid <> v_table;
    RETURN QUERY SELECT DISTINCT '0A000',
                                 format('%s depends on partition %s, which is dropped when its rows are archived',
                                        pg_describe_object(d.classid, d.objid, 0), d.refobjid::regclass),
                                 format('Drop it, or change it to read %s.', v_name)
                   FROM pg_depend AS d
                  WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (v_tree)
                    AND d.refobjid NOT IN (v_table, p_root, coalesce(v_cold, v_table))
                    AND NOT EXISTS (SELECT FROM pg_policy AS o
                                     WHERE (o.tableoid, o.oid, o.polrelid) = (d.classid, d.objid, d.refobjid))
                    AND d.classid IN ('pg_policy'::regclass, 'pg_rewrite'::regclass, 'pg_proc'::regclass);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_tierable(p_schema text, p_table text, p_root regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._raise_obstacle(o) FROM coldfront._tier_obstacles(p_schema, p_table, p_root) AS o;
$$;
